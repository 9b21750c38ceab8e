//! Handlers for the lock and unlock requests of orderly consumers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use parking_lot::Mutex;
use protocol::body::{
    Body, LockBatchRequestBody, LockBatchResponseBody, MessageQueue, UnlockBatchRequestBody,
};
use protocol::{RequestCode, broker_name, light_queue};
use runtime::Runtime;
use tokio::sync::oneshot;

use super::file::LockFile;
use super::order_locks::{LockChange, LockQueue, OrderLocks};
use super::predecessor_lease::PredecessorLease;
use super::renewal_buffer::{LockBatch, RenewalBuffer};
use crate::clients::{check_client_id, check_name};
use crate::error::BrokerError;
use crate::log::{BrokerLog, wait_for_change};
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, success};

/// The most locks of one client: more queues than a topic can have.
const LOCKS_PER_CLIENT_MAX: usize = 100_000;

#[derive(Debug)]
pub(crate) struct LockRequests {
    locks: Arc<OrderLocks>,
    log: Arc<dyn BrokerLog>,
    /// `None` in a Raft group and on a slave.
    file: Option<Arc<LockFile>>,
    runtime: Runtime,
    /// Stays empty without Raft.
    renewals: Mutex<RenewalBuffer>,
    /// `None` without Raft.
    predecessor_lease: Option<Arc<PredecessorLease>>,
}

impl LockRequests {
    /// `leader_lease` is the duration of a Raft leader's lease.
    pub(crate) fn start(
        locks: Arc<OrderLocks>,
        log: Arc<dyn BrokerLog>,
        file: Option<Arc<LockFile>>,
        leader_lease: Duration,
        runtime: Runtime,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let predecessor_lease = log
            .is_raft_replica()
            .then(|| PredecessorLease::start(leader_lease, log.leadership(), runtime.clone(), tasks));
        Arc::new(Self { locks, log, file, runtime, renewals: Mutex::default(), predecessor_lease })
    }

    /// Returns false if the request must go through the log. A master's log is in memory, and its file skips renewals itself.
    fn renew_in_memory(&self, batch: &LockBatch, now_ms: i64) -> bool {
        self.log.is_raft_replica() && self.renewals.lock().try_renew(&self.locks, batch, now_ms)
    }

    /// Removes the queues whose owner may have made a renewal that never reached the log. So a new leader extends each lock,
    /// but only as far as such a renewal could have.
    fn remove_extended_locks(&self, batch: &mut LockBatch, now_ms: i64) {
        let Some(lease) = &self.predecessor_lease else { return };
        let lease_end_ms = lease.end_ms(&self.log.leadership().borrow());
        let lost_ms = lease_end_ms.max(self.renewals.lock().failed_ms);
        let LockBatch { group, client, queues } = batch;
        queues.retain(|queue| !self.locks.may_have_lost_renewal(group, queue, client, lost_ms, now_ms));
    }

    fn check_client_limit(&self, batch: &LockBatch) -> Result<(), BrokerError> {
        // Consumers renew their locks with the same request; those are counted already.
        let new = self.locks.count_not_owned(&batch.group, &batch.queues, &batch.client);
        if self.locks.lock_count(&batch.client) + new > LOCKS_PER_CLIENT_MAX {
            return Err(BrokerError::LimitReached { what: "locks of one client", max: LOCKS_PER_CLIENT_MAX });
        }
        Ok(())
    }

    /// Commits a lock change together with the buffered renewals, and waits for the lock file if there is one.
    async fn commit(&self, change: LockChange) -> Result<(), BrokerError> {
        let (sender, outcome) = oneshot::channel();
        let proposal = {
            // The mutex is held while proposing, so that proposals reach the log in the order of their ids.
            let mut renewals = self.renewals.lock();
            let (proposal, changes) = renewals.prepare(&self.locks, change);
            self.log.propose(&changes, Box::new(move |result| drop(sender.send(result))));
            proposal
        };
        let outcome = wait_for_change(outcome).await;
        outcome.inspect_err(|_| self.renewals.lock().failed_ms = self.runtime.unix_ms())?;
        self.renewals.lock().record_applied(proposal);
        if let Some(file) = &self.file {
            file.wait_until_written().await;
        }
        Ok(())
    }

    async fn wait_for_predecessor_lease(&self) {
        let Some(lease) = &self.predecessor_lease else { return };
        let remaining = lease.remaining(&self.log.leadership().borrow());
        if !remaining.is_zero() {
            tokio::time::sleep(remaining).await;
        }
    }
}

/// The handlers start on the network thread, so a lock request cannot overtake a one-way unlock on the same connection.
pub(crate) fn handlers(locks: &Arc<LockRequests>) -> Vec<HandlerSpec> {
    vec![
        HandlerSpec::new(RequestCode::LockBatchMq, Access::Change, Runner::eager_task(locks, lock))
            .with_custom_broker_name_check(foreign_broker_name),
        HandlerSpec::new(RequestCode::UnlockBatchMq, Access::Change, Runner::eager_task(locks, unlock))
            .with_custom_broker_name_check(foreign_broker_name),
    ]
}

/// The first broker name in the request that is not this broker's. Lock and unlock requests have the same body.
fn foreign_broker_name(request: &Request, broker: &str) -> Option<String> {
    let queues = LockBatchRequestBody::decode(request.body()).ok()?.mq_set;
    queues
        .into_iter()
        .filter(|queue| !light_queue::is_light(&queue.topic))
        .map(|queue| queue.broker_name)
        .find(|name| broker_name::is_for_other_broker(name, broker))
}

/// LOCK_BATCH_MQ: responds with the queues that the client now owns.
async fn lock(service: Arc<LockRequests>, request: Request) -> HandlerResult {
    let LockBatchRequestBody { consumer_group, client_id, mut mq_set, .. } =
        LockBatchRequestBody::decode(request.body())?;
    let mut batch = checked_batch(consumer_group, client_id, &mq_set)?;
    let at_ms = service.runtime.unix_ms();
    if !service.renew_in_memory(&batch, at_ms) {
        service.check_client_limit(&batch)?;
        service.remove_extended_locks(&mut batch, at_ms);
        let (group, client) = (batch.group.clone(), batch.client.clone());
        service.commit(batch.into_lock(at_ms)).await?;
        mq_set.retain(|queue| service.locks.is_owner(&group, &lock_queue(queue), &client, at_ms));
    }
    Ok(success().with_body(LockBatchResponseBody { lock_ok_mq_set: mq_set }.encode()))
}

/// UNLOCK_BATCH_MQ: releases the client's locks.
async fn unlock(service: Arc<LockRequests>, request: Request) -> HandlerResult {
    let body = UnlockBatchRequestBody::decode(request.body())?;
    let batch = checked_batch(body.consumer_group, body.client_id, &body.mq_set)?;
    service.commit(batch.into_unlock()).await?;
    // A deposed leader does not know of this unlock, and would take the client's next lock request for a renewal.
    service.wait_for_predecessor_lease().await;
    Ok(success())
}

/// Limits the length of the names that are stored with every lock, in memory and in snapshots.
fn checked_batch(
    group: String,
    client: String,
    queues: &BTreeSet<MessageQueue>,
) -> Result<LockBatch, BrokerError> {
    check_client_id(&client)?;
    check_name("consumerGroup", &group)?;
    for queue in queues {
        check_name("topic", &queue.topic)?;
        check_name("brokerName", &queue.broker_name)?;
    }
    Ok(LockBatch { group, client, queues: queues.iter().map(lock_queue).collect() })
}

fn lock_queue(queue: &MessageQueue) -> LockQueue {
    LockQueue {
        topic: queue.topic.as_str().into(),
        broker: queue.broker_name.as_str().into(),
        queue: queue.queue_id,
    }
}
