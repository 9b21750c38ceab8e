//! Rebalancing: fetches the consumer group's members from a broker, computes this member's share of the queues, and assigns
//! and revokes queues to match.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use protocol::body::{
    Body, GetConsumerListByGroupResponseBody, LockBatchRequestBody, LockBatchResponseBody, MessageModel,
    MessageQueue, UnlockBatchRequestBody,
};
use protocol::header::GetConsumerListByGroupRequestHeader;
use protocol::{RemotingCommand, RequestCode, topic};

use super::assigned_queue::AssignedQueue;
use super::failures::BackgroundTask;
use super::pull::pull_loop;
use super::{Consumer, ConsumerKind, QUEUE_CONCURRENCY};
use crate::allocation::{allocate_averagely, diff_assignment};
use crate::error::ClientError;
use crate::queue_offsets;
use crate::retry::may_be_failover;

/// The retry interval for queues that could not be assigned.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How often an orderly consumer renews its queue locks. Source: RocketMQ 5.3.3 `rocketmq.client.rebalance.lockInterval`.
const LOCK_RENEWAL_INTERVAL: Duration = Duration::from_secs(20);

/// Rebalances until stopped: every 20 s, when the broker notifies of a change, and when a route changes.
pub(crate) async fn rebalance_loop(consumer: Arc<Consumer>) {
    let mut changes = consumer.client.routes.changes();
    loop {
        changes.mark_unchanged();
        let is_done = rebalance_all(&consumer).await;
        let pause =
            if is_done { consumer.config.rebalance } else { RETRY_INTERVAL.min(consumer.config.rebalance) };
        tokio::select! {
            biased;
            () = consumer.rebalance_needed.notified() => {}
            _ = changes.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Renews the locks of orderly queues until stopped.
pub(crate) async fn renew_locks_loop(consumer: Arc<Consumer>) {
    loop {
        tokio::time::sleep(LOCK_RENEWAL_INTERVAL).await;
        let assignment: Vec<_> = consumer.assignment.lock().values().cloned().collect();
        let brokers: BTreeSet<_> =
            assignment.iter().map(|assigned| assigned.queue.broker_name.clone()).collect();
        for broker in brokers {
            let broker_queues: Vec<_> =
                assignment.iter().filter(|assigned| assigned.queue.broker_name == broker).cloned().collect();
            let queues = broker_queues.iter().map(|assigned| (*assigned.queue).clone()).collect();
            match lock_queues(&consumer, &broker, queues).await {
                Ok(granted) => {
                    for assigned in broker_queues {
                        let at = granted.contains(&*assigned.queue).then(|| consumer.client.runtime.now());
                        assigned.set_locked(at);
                    }
                }
                Err(error) => tracing::warn!(broker, %error, "failed to renew queue locks"),
            }
        }
    }
}

async fn rebalance_all(consumer: &Arc<Consumer>) -> bool {
    let topics: Vec<String> = consumer.subscriptions.read().keys().cloned().collect();
    let (mut is_done, mut failure) = (true, None);
    for topic in topics {
        match rebalance_topic(consumer, &topic).await {
            Ok(is_topic_done) => is_done &= is_topic_done,
            Err(error) => {
                tracing::debug!(group = consumer.group(), topic, %error, "failed to rebalance a topic");
                is_done = false;
                failure = Some(error);
            }
        }
    }
    match failure {
        Some(error) => {
            let is_permanent = !may_be_failover(&error);
            consumer.failures.record(BackgroundTask::Rebalance, error, is_permanent);
        }
        None => consumer.failures.clear(&BackgroundTask::Rebalance),
    }
    is_done
}

/// Assigns and revokes the queues of one topic; `false` if some could not be assigned yet.
async fn rebalance_topic(consumer: &Arc<Consumer>, topic: &str) -> Result<bool, ClientError> {
    let route = consumer.client.routes.route(topic).await?;
    let desired = match consumer.config.model {
        MessageModel::Broadcasting => route.readable.clone(),
        MessageModel::Clustering => {
            let members = fetch_members(consumer, topic).await?;
            if !members.contains(&consumer.client.id) {
                // The broker does not list this client yet. Keep the current queues until it does.
                consumer.client.heartbeat.send().await;
                return Ok(false);
            }
            allocate_averagely(&consumer.client.id, &members, &route.readable)
        }
    };
    let diff = diff_assignment(topic, &consumer.assignment.lock(), &desired);
    // An orderly consumer handles one queue at a time: `stop` can interrupt this, and a queue that is locked but not yet assigned
    // stays locked for a minute. So does a broadcasting consumer, because each revocation writes its offset file.
    let concurrency =
        if consumer.needs_lock() || consumer.local_offsets.is_some() { 1 } else { QUEUE_CONCURRENCY };
    let revoke = |queue| async move { revoke_queue(consumer, &queue).await };
    stream::iter(diff.revoked).for_each_concurrent(concurrency, revoke).await;
    let assign = |queue| async move { assign_queue(consumer, &queue, None).await };
    let mut outcomes = stream::iter(diff.added).map(assign).buffered(concurrency);
    let mut all_assigned = Ok(true);
    // One failure must not block the other queues.
    while let Some(is_assigned) = outcomes.next().await {
        all_assigned = all_assigned.and_then(|before| Ok(is_assigned? && before));
    }
    all_assigned
}

async fn fetch_members(consumer: &Consumer, topic: &str) -> Result<Vec<String>, ClientError> {
    let header = GetConsumerListByGroupRequestHeader { consumer_group: consumer.group().into() };
    let route = consumer.client.routes.route(topic).await?;
    let mut last_error = ClientError::NoQueue { topic: topic.to_owned(), what: "readable" };
    for broker in &route.data.broker_datas {
        let Ok(address) = consumer.client.replica_address(&broker.broker_name, topic).await else { continue };
        let request = RemotingCommand::request_with(RequestCode::GetConsumerListByGroup, &header);
        match consumer
            .client
            .call_with_failover(&broker.broker_name, topic, &address, request, consumer.client.call_timeout)
            .await
        {
            Ok(response) => {
                let body = GetConsumerListByGroupResponseBody::decode(&response.body)
                    .map_err(|source| ClientError::Body { peer: address, source })?;
                return Ok(body.consumer_id_list);
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Starts consuming a queue, at `from` or at the group's offset; `false` if it cannot be assigned yet.
pub(crate) async fn assign_queue(
    consumer: &Arc<Consumer>,
    queue: &MessageQueue,
    from: Option<u64>,
) -> Result<bool, ClientError> {
    if consumer.has_orderly_worker(queue) {
        // The worker of an earlier assignment still runs, and has yet to release the lock. A second one would break the order.
        return Ok(false);
    }
    let locked_at = if consumer.needs_lock() {
        let granted = lock_queues(consumer, &queue.broker_name, [queue.clone()].into()).await?;
        if !granted.contains(queue) {
            return Ok(false);
        }
        Some(consumer.client.runtime.now())
    } else {
        None
    };
    let offset = match from {
        Some(offset) => offset,
        None => start_offset(consumer, queue).await?,
    };
    let assigned = Arc::new(AssignedQueue::new(queue.clone(), offset));
    assigned.set_locked(locked_at);
    {
        let mut assignment = consumer.assignment.lock();
        if consumer.is_stopping() || assignment.contains_key(queue) {
            return Ok(true);
        }
        assignment.insert(queue.clone(), assigned.clone());
    }
    consumer.record_start_offset(queue, offset);
    tracing::debug!(group = consumer.group(), ?queue, offset, "queue assigned");
    start_pull(consumer, &assigned);
    if consumer.kind == ConsumerKind::Orderly {
        consumer.spawn_orderly_worker(assigned);
    }
    Ok(true)
}

pub(crate) fn start_pull(consumer: &Arc<Consumer>, assigned: &Arc<AssignedQueue>) {
    assigned.set_pull_task(consumer.spawn_background(pull_loop(consumer.clone(), assigned.clone())));
}

/// Stops consuming a queue, and commits its offset.
pub(crate) async fn revoke_queue(consumer: &Arc<Consumer>, queue: &MessageQueue) {
    let Some(assigned) = consumer.assignment.lock().remove(queue) else { return };
    assigned.mark_dropped();
    consumer.failures.clear(&BackgroundTask::Pull(queue.clone()));
    consumer.commit_revoked_queue(queue).await;
    tracing::debug!(group = consumer.group(), ?queue, "queue revoked");
}

async fn start_offset(consumer: &Consumer, queue: &MessageQueue) -> Result<u64, ClientError> {
    let (client, stored) = (&consumer.client, consumer.offsets.lock().get(queue));
    let stored = match (consumer.config.model, stored) {
        (_, Some(offset)) => Some(offset),
        (MessageModel::Broadcasting, None) => None,
        (MessageModel::Clustering, None) => {
            queue_offsets::fetch_committed(client, consumer.group(), queue).await?
        }
    };
    if let Some(offset) = stored {
        consumer.offsets.lock().set_confirmed(queue, offset);
        return Ok(offset);
    }
    // All messages of a retry topic are for this group, whenever they were sent.
    if topic::is_retry(&queue.topic) {
        return Ok(0);
    }
    queue_offsets::fetch(client, queue, consumer.config.initial_offset()).await
}

async fn lock_queues(
    consumer: &Consumer,
    broker: &str,
    queues: BTreeSet<MessageQueue>,
) -> Result<BTreeSet<MessageQueue>, ClientError> {
    let Some(topic) = queues.first().map(|queue| queue.topic.clone()) else { return Ok(queues) };
    let address = consumer.client.master_address(broker, &topic).await?;
    let body = LockBatchRequestBody {
        client_id: consumer.client.id.clone(),
        consumer_group: consumer.group().to_owned(),
        mq_set: queues,
        only_this_broker: false,
    };
    let request = RemotingCommand::request(RequestCode::LockBatchMq).with_body(body.encode());
    let response = consumer
        .client
        .call_with_failover(broker, &topic, &address, request, consumer.client.call_timeout)
        .await?;
    let body = LockBatchResponseBody::decode(&response.body)
        .map_err(|source| ClientError::Body { peer: address, source })?;
    Ok(body.lock_ok_mq_set)
}

/// Releases a queue lock, so that another member need not wait for its expiry. Awaits the response: a delayed request could
/// otherwise release a lock that this consumer acquires later.
pub(crate) async fn unlock_queue(consumer: &Consumer, queue: &MessageQueue) {
    let body = UnlockBatchRequestBody {
        client_id: consumer.client.id.clone(),
        consumer_group: consumer.group().to_owned(),
        mq_set: [queue.clone()].into(),
        only_this_broker: false,
    };
    let request = RemotingCommand::request(RequestCode::UnlockBatchMq).with_body(body.encode());
    if let Some(address) = consumer.client.routes.master(&queue.broker_name)
        && let Err(error) = consumer.client.call(&address, request, consumer.client.call_timeout).await
    {
        tracing::debug!(?queue, %error, "failed to release a queue lock");
    }
}
