//! Handlers for the lock and unlock requests of orderly consumers.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::body::{
    Body, LockBatchRequestBody, LockBatchResponseBody, MessageQueue, UnlockBatchRequestBody,
};
use protocol::{RequestCode, broker_name, light_queue};
use runtime::Runtime;

use super::file::LockFile;
use super::order_locks::{LockChange, LockQueue, OrderLocks};
use crate::clients::{check_client_id, check_name};
use crate::error::BrokerError;
use crate::log::{BrokerLog, commit_changes};
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, success};

/// The most locks of one client: more queues than a topic can have.
const LOCKS_PER_CLIENT_MAX: usize = 100_000;

#[derive(Debug, Clone)]
pub(crate) struct LockRequests {
    pub(crate) locks: Arc<OrderLocks>,
    pub(crate) log: Arc<dyn BrokerLog>,
    /// `None` in a Raft group and on a slave.
    pub(crate) file: Option<Arc<LockFile>>,
    pub(crate) runtime: Runtime,
}

impl LockRequests {
    /// Commits a lock change, and waits for the lock file if there is one.
    async fn change(&self, lock_change: LockChange) -> Result<(), BrokerError> {
        commit_changes(&*self.log, &[lock_change.into()]).await?;
        if let Some(file) = &self.file {
            file.wait_until_written().await;
        }
        Ok(())
    }
}

pub(crate) fn handlers(locks: &LockRequests) -> Vec<HandlerSpec> {
    vec![
        HandlerSpec::new(RequestCode::LockBatchMq, Access::Change, Runner::task(locks, lock))
            .with_custom_broker_name_check(foreign_broker_name),
        HandlerSpec::new(RequestCode::UnlockBatchMq, Access::Change, Runner::task(locks, unlock))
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
async fn lock(service: LockRequests, request: Request) -> HandlerResult {
    let LockBatchRequestBody { consumer_group: group, client_id: client, mut mq_set, .. } =
        LockBatchRequestBody::decode(request.body())?;
    check(&group, &client, &mq_set)?;
    let queues: Vec<LockQueue> = mq_set.iter().map(lock_queue).collect();
    // Consumers renew their locks with the same request; those are counted already.
    let new = service.locks.count_not_owned(&group, &queues, &client);
    if service.locks.lock_count(&client) + new > LOCKS_PER_CLIENT_MAX {
        return Err(BrokerError::LimitReached { what: "locks of one client", max: LOCKS_PER_CLIENT_MAX });
    }
    let at_ms = service.runtime.unix_ms();
    let lock_change = LockChange::Lock { group: group.clone(), client: client.clone(), queues, at_ms };
    service.change(lock_change).await?;
    mq_set.retain(|queue| service.locks.is_owner(&group, &lock_queue(queue), &client, at_ms));
    Ok(success().with_body(LockBatchResponseBody { lock_ok_mq_set: mq_set }.encode()))
}

/// UNLOCK_BATCH_MQ: releases the client's locks.
async fn unlock(service: LockRequests, request: Request) -> HandlerResult {
    let body = UnlockBatchRequestBody::decode(request.body())?;
    check(&body.consumer_group, &body.client_id, &body.mq_set)?;
    let queues = body.mq_set.iter().map(lock_queue).collect();
    let unlock_change = LockChange::Unlock { group: body.consumer_group, client: body.client_id, queues };
    service.change(unlock_change).await?;
    Ok(success())
}

/// Limits the length of the names that are stored with every lock, in memory and in snapshots.
fn check(group: &str, client: &str, queues: &BTreeSet<MessageQueue>) -> Result<(), BrokerError> {
    check_client_id(client)?;
    check_name("consumerGroup", group)?;
    for queue in queues {
        check_name("topic", &queue.topic)?;
        check_name("brokerName", &queue.broker_name)?;
    }
    Ok(())
}

fn lock_queue(queue: &MessageQueue) -> LockQueue {
    LockQueue {
        topic: queue.topic.as_str().into(),
        broker: queue.broker_name.as_str().into(),
        queue: queue.queue_id,
    }
}
