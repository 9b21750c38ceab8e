//! Rebalancing: the brokers list the members of the group, `allocation` computes each member's queues, and this module
//! takes and gives up queues.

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

use super::assigned::Assigned;
use super::failures::Work;
use super::pull::pull_on;
use super::{Consumer, Kind, QUEUES_AT_ONCE};
use crate::allocation::{allocate_averagely, difference};
use crate::error::ClientError;
use crate::queue_offsets;
use crate::retry::may_be_failover;

/// How soon queues that could not be taken are tried again.
const RETRY_PERIOD: Duration = Duration::from_secs(1);

/// How often granted locks are renewed. Source: RocketMQ 5.3.3 `rocketmq.client.rebalance.lockInterval`.
const LOCK_EVERY: Duration = Duration::from_secs(20);

/// Rebalances until stopped: every 20 s, when the broker notifies of a change, and when a route changes.
pub(crate) async fn run(consumer: Arc<Consumer>) {
    let mut changes = consumer.core.routes.changes();
    loop {
        changes.mark_unchanged();
        let is_done = rebalance_all(&consumer).await;
        let pause =
            if is_done { consumer.config.rebalance } else { RETRY_PERIOD.min(consumer.config.rebalance) };
        tokio::select! {
            biased;
            () = consumer.rebalance_soon.notified() => {}
            _ = changes.changed() => {}
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Renews the locks of orderly queues until stopped.
pub(crate) async fn lock_on(consumer: Arc<Consumer>) {
    loop {
        tokio::time::sleep(LOCK_EVERY).await;
        let assignment: Vec<_> = consumer.assignment.lock().values().cloned().collect();
        let brokers: BTreeSet<_> =
            assignment.iter().map(|assigned| assigned.queue.broker_name.clone()).collect();
        for broker in brokers {
            let of_broker: Vec<_> =
                assignment.iter().filter(|assigned| assigned.queue.broker_name == broker).cloned().collect();
            let queues = of_broker.iter().map(|assigned| (*assigned.queue).clone()).collect();
            match lock(&consumer, &broker, queues).await {
                Ok(granted) => {
                    for assigned in of_broker {
                        let at = granted.contains(&*assigned.queue).then(|| consumer.core.runtime.now());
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
                tracing::debug!(group = consumer.group(), topic, %error, "topic not rebalanced");
                is_done = false;
                failure = Some(error);
            }
        }
    }
    match failure {
        Some(error) => {
            let is_lasting = !may_be_failover(&error);
            consumer.failures.note(Work::Rebalance, error, is_lasting);
        }
        None => consumer.failures.clear(&Work::Rebalance),
    }
    is_done
}

/// Takes and gives up queues of one topic; `false` if some could not be taken yet.
async fn rebalance_topic(consumer: &Arc<Consumer>, topic: &str) -> Result<bool, ClientError> {
    let route = consumer.core.routes.route(topic).await?;
    let wanted = match consumer.config.model {
        MessageModel::Broadcasting => route.readable.clone(),
        MessageModel::Clustering => {
            let members = members(consumer, topic).await?;
            if !members.contains(&consumer.core.id) {
                // The broker does not know this client yet. It keeps its queues until the broker does.
                consumer.core.heartbeat.send().await;
                return Ok(false);
            }
            allocate_averagely(&consumer.core.id, &members, &route.readable)
        }
    };
    let change = difference(topic, &consumer.assignment.lock(), &wanted);
    // A stop can interrupt this, and a queue that is locked but not taken yet stays locked for a minute. Each queue that a
    // broadcasting consumer gives up writes its file.
    let at_once = if consumer.needs_lock() || consumer.file.is_some() { 1 } else { QUEUES_AT_ONCE };
    let give_up = |queue| async move { give_up(consumer, &queue).await };
    stream::iter(change.lost).for_each_concurrent(at_once, give_up).await;
    let take = |queue| async move { take(consumer, &queue, None).await };
    let mut outcomes = stream::iter(change.gained).map(take).buffered(at_once);
    let mut all_taken = Ok(true);
    // One failure does not keep the other queues from being taken.
    while let Some(taken) = outcomes.next().await {
        all_taken = all_taken.and_then(|before| Ok(taken? && before));
    }
    all_taken
}

async fn members(consumer: &Consumer, topic: &str) -> Result<Vec<String>, ClientError> {
    let header = GetConsumerListByGroupRequestHeader { consumer_group: consumer.group().into() };
    let route = consumer.core.routes.route(topic).await?;
    let mut last = ClientError::NoQueue { topic: topic.to_owned(), what: "readable" };
    for broker in &route.data.broker_datas {
        let Ok(address) = consumer.core.replica(&broker.broker_name, topic).await else { continue };
        let request = RemotingCommand::request_with(RequestCode::GetConsumerListByGroup, &header);
        let names = (broker.broker_name.as_str(), topic);
        match consumer.core.ask_or_successor(names, &address, request, consumer.core.call_timeout).await {
            Ok(answer) => {
                let body = GetConsumerListByGroupResponseBody::decode(&answer.body)
                    .map_err(|source| ClientError::Body { peer: address, source })?;
                return Ok(body.consumer_id_list);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Begins to consume a queue, at `from` or at the group's offset; `false` if it cannot be taken yet.
pub(crate) async fn take(
    consumer: &Arc<Consumer>,
    queue: &MessageQueue,
    from: Option<u64>,
) -> Result<bool, ClientError> {
    if consumer.is_at_work(queue) {
        // Two workers would break the order, and the earlier one has yet to release its lock.
        return Ok(false);
    }
    let locked_at = if consumer.needs_lock() {
        let granted = lock(consumer, &queue.broker_name, [queue.clone()].into()).await?;
        if !granted.contains(queue) {
            return Ok(false);
        }
        Some(consumer.core.runtime.now())
    } else {
        None
    };
    let offset = match from {
        Some(offset) => offset,
        None => start_offset(consumer, queue).await?,
    };
    let assigned = Arc::new(Assigned::new(queue.clone(), offset));
    assigned.set_locked(locked_at);
    {
        let mut assignment = consumer.assignment.lock();
        if consumer.is_stopping() || assignment.contains_key(queue) {
            return Ok(true);
        }
        assignment.insert(queue.clone(), assigned.clone());
    }
    consumer.begin(queue, offset);
    tracing::debug!(group = consumer.group(), ?queue, offset, "queue taken");
    start_pull(consumer, &assigned);
    if consumer.kind == Kind::Orderly {
        consumer.work_in_order(assigned);
    }
    Ok(true)
}

/// Starts to pull, or starts again at another offset.
pub(crate) fn start_pull(consumer: &Arc<Consumer>, assigned: &Arc<Assigned>) {
    assigned.set_pulling(consumer.run(pull_on(consumer.clone(), assigned.clone())));
}

/// Stops consuming a queue and sends its offset.
pub(crate) async fn give_up(consumer: &Arc<Consumer>, queue: &MessageQueue) {
    let Some(assigned) = consumer.assignment.lock().remove(queue) else { return };
    assigned.drop_queue();
    consumer.failures.clear(&Work::Pull(queue.clone()));
    consumer.leave(queue).await;
    tracing::debug!(group = consumer.group(), ?queue, "queue given up");
}

/// Where consumption of a queue begins.
async fn start_offset(consumer: &Consumer, queue: &MessageQueue) -> Result<u64, ClientError> {
    let (core, known) = (&consumer.core, consumer.offsets.lock().get(queue));
    let known = match (consumer.config.model, known) {
        (_, Some(offset)) => Some(offset),
        (MessageModel::Broadcasting, None) => None,
        (MessageModel::Clustering, None) => queue_offsets::consumed(core, consumer.group(), queue).await?,
    };
    if let Some(offset) = known {
        consumer.offsets.lock().learn(queue, offset);
        return Ok(offset);
    }
    // All messages of a retry topic are for this group, whenever they were sent.
    if topic::is_retry(&queue.topic) {
        return Ok(0);
    }
    queue_offsets::of(core, queue, consumer.config.beginning()).await
}

async fn lock(
    consumer: &Consumer,
    broker: &str,
    queues: BTreeSet<MessageQueue>,
) -> Result<BTreeSet<MessageQueue>, ClientError> {
    let Some(topic) = queues.first().map(|queue| queue.topic.clone()) else { return Ok(queues) };
    let address = consumer.core.master(broker, &topic).await?;
    let body = LockBatchRequestBody {
        client_id: consumer.core.id.clone(),
        consumer_group: consumer.group().to_owned(),
        mq_set: queues,
        only_this_broker: false,
    };
    let request = RemotingCommand::request(RequestCode::LockBatchMq).with_body(body.encode());
    let answer = consumer
        .core
        .ask_or_successor((broker, &topic), &address, request, consumer.core.call_timeout)
        .await?;
    let body = LockBatchResponseBody::decode(&answer.body)
        .map_err(|source| ClientError::Body { peer: address, source })?;
    Ok(body.lock_ok_mq_set)
}

/// Releases a lock, so that another member need not wait until it runs out. Waits for the answer: after it the lock can be
/// requested again without being released by this request.
pub(crate) async fn unlock(consumer: &Consumer, queue: &MessageQueue) {
    let body = UnlockBatchRequestBody {
        client_id: consumer.core.id.clone(),
        consumer_group: consumer.group().to_owned(),
        mq_set: [queue.clone()].into(),
        only_this_broker: false,
    };
    let request = RemotingCommand::request(RequestCode::UnlockBatchMq).with_body(body.encode());
    if let Some(address) = consumer.core.routes.master(&queue.broker_name)
        && let Err(error) = consumer.core.ask(&address, request, consumer.core.call_timeout).await
    {
        tracing::debug!(?queue, %error, "lock not given back");
    }
}
