//! The core of push and pull consumers: subscriptions, assigned queues, offsets and tasks.
//!
//! `rebalance` assigns the queues, `pull` fills their caches, and `concurrent`, `orderly` or the application's `poll`
//! drains them.
//!
//! Invariant: an offset is committed only when every message before it was consumed or sent back to the broker.

pub(crate) mod assigned_queue;
pub(crate) mod concurrent;
pub(crate) mod failures;
pub(crate) mod listener;
pub(crate) mod orderly;
pub(crate) mod pull;
pub(crate) mod rebalance;
pub(crate) mod send_back;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use parking_lot::{Mutex, RwLock};
use protocol::body::{
    ConsumeType, ConsumerData, ConsumerRunningInfo, MessageModel, MessageQueue, SubscriptionData,
};
use protocol::{tags, topic};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};

use crate::client::ClientInner;
use crate::config::{ConsumerConfig, ProducerConfig};
use crate::error::ClientError;
use crate::local_offsets::LocalOffsets;
use crate::offset_table::OffsetTable;
use crate::process_queue::CacheLimits;
use crate::sender::MessageSender;
use crate::{queue_offsets, subscription};
use assigned_queue::{AssignedQueue, ReadyQueues};
use failures::BackgroundFailures;
use listener::Listener;
use pull::{PullResult, PullStatus};

/// The producer group under which a consumer sends a copy of a failed message to its retry topic.
/// Source: RocketMQ 5.3.3 `MixAll.CLIENT_INNER_PRODUCER_GROUP`.
const INNER_PRODUCER_GROUP: &str = "CLIENT_INNER_PRODUCER";

/// How long `stop` waits for listeners to finish.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How many queues a commit or rebalance handles concurrently, so that they share round trips and syncs.
const QUEUE_CONCURRENCY: usize = 64;

/// How long a consumer's `stream()` waits for a message before it reports a transient failure, such as a failover.
pub(crate) const STREAM_POLL_TIMEOUT: Duration = Duration::from_secs(20);

/// How messages reach the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConsumerKind {
    /// A listener, called concurrently.
    Concurrent,
    /// A listener, called sequentially for each queue.
    Orderly,
    /// The application polls.
    Pull,
}

/// A member of a consumer group.
#[derive(Debug)]
pub(crate) struct Consumer {
    pub(crate) client: Arc<ClientInner>,
    pub(crate) config: ConsumerConfig,
    pub(crate) kind: ConsumerKind,
    pub(crate) listener: Option<Listener>,
    pub(crate) subscriptions: RwLock<BTreeMap<String, SubscriptionData>>,
    pub(crate) offsets: Mutex<OffsetTable>,
    pub(crate) assignment: Mutex<BTreeMap<MessageQueue, Arc<AssignedQueue>>>,
    pub(crate) ready_queues: ReadyQueues,
    pub(crate) failures: BackgroundFailures,
    pub(crate) rebalance_needed: Notify,
    /// Sends a copy of a failed message to the retry topic if CONSUMER_SEND_MSG_BACK fails.
    pub(crate) sender: MessageSender,
    pub(crate) consumed: AtomicU64,
    pub(crate) failed: AtomicU64,
    persist_needed: Notify,
    /// The offset files. `Some` only for a broadcasting consumer, whose offsets no broker stores.
    local_offsets: Option<Mutex<LocalOffsets>>,
    stopping: AtomicBool,
    started_ms: i64,
    /// Background tasks, which `stop` aborts at once.
    loops: Mutex<JoinSet<()>>,
    /// The tasks that call the listener. `stop` waits for them.
    workers: Mutex<JoinSet<()>>,
    /// An orderly consumer's worker for each queue. A worker may still run after its queue was revoked.
    orderly_workers: Mutex<BTreeMap<MessageQueue, AbortHandle>>,
}

impl Consumer {
    /// Joins the group and starts to consume.
    pub(crate) async fn start(
        client: Arc<ClientInner>,
        config: ConsumerConfig,
        kind: ConsumerKind,
        listener: Option<Listener>,
    ) -> Result<Arc<Self>, ClientError> {
        let consumer = Arc::new(Self::new(client, config, kind, listener)?);
        let client = &consumer.client;
        for subscription in &consumer.heartbeat_data().subscription_data_set {
            subscription::check(client, consumer.group(), subscription).await?;
        }
        client.add_consumer(consumer.clone());
        let topics: Vec<String> = consumer.subscriptions.read().keys().cloned().collect();
        for topic in &topics {
            // Heartbeats go only to brokers in cached routes. A missing route is fetched later.
            if let Err(error) = client.routes.route(topic).await {
                tracing::debug!(topic, %error, "failed to fetch a route at startup");
            }
        }
        client.heartbeat.send().await;
        consumer.spawn_background(rebalance::rebalance_loop(consumer.clone()));
        consumer.spawn_background(persist_loop(consumer.clone()));
        if consumer.needs_lock() {
            consumer.spawn_background(rebalance::renew_locks_loop(consumer.clone()));
        }
        if kind == ConsumerKind::Concurrent {
            for _ in 0..consumer.config.concurrency.max(1) {
                consumer.spawn_worker(concurrent::consume_loop(consumer.clone()));
            }
        }
        Ok(consumer)
    }

    fn new(
        client: Arc<ClientInner>,
        config: ConsumerConfig,
        kind: ConsumerKind,
        listener: Option<Listener>,
    ) -> Result<Self, ClientError> {
        topic::validate_group(&config.group)?;
        let now = client.runtime.unix_ms();
        let mut subscriptions = BTreeMap::new();
        for (topic, expression) in &config.subscriptions {
            subscriptions.insert(topic.clone(), subscription::parse(topic, expression, now)?);
        }
        if config.model == MessageModel::Clustering && kind != ConsumerKind::Pull {
            let retry = topic::retry_topic(&config.group);
            let all = SubscriptionData::of_tags(&retry, tags::SUBSCRIBE_ALL, now)?;
            subscriptions.insert(retry, all);
        }
        let mut offsets = OffsetTable::default();
        let file = (config.model == MessageModel::Broadcasting)
            .then(|| LocalOffsets::open(&config, &client.offset_store_name, &mut offsets))
            .transpose()?;
        let sender = MessageSender::new(client.clone(), ProducerConfig::new(INNER_PRODUCER_GROUP));
        Ok(Self {
            client,
            kind,
            listener,
            subscriptions: RwLock::new(subscriptions),
            offsets: Mutex::new(offsets),
            assignment: Mutex::default(),
            ready_queues: ReadyQueues::default(),
            failures: BackgroundFailures::default(),
            rebalance_needed: Notify::new(),
            sender,
            consumed: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            persist_needed: Notify::new(),
            local_offsets: file.map(Mutex::new),
            stopping: AtomicBool::new(false),
            started_ms: now,
            loops: Mutex::default(),
            workers: Mutex::default(),
            orderly_workers: Mutex::default(),
            config,
        })
    }

    /// Leaves the group: takes no more messages, lets listeners finish, persists the offsets.
    pub(crate) async fn stop(self: &Arc<Self>) {
        if self.stopping.swap(true, Ordering::AcqRel) {
            return;
        }
        let mut loops = std::mem::take(&mut *self.loops.lock());
        loops.shutdown().await;
        self.ready_queues.close();
        let assignment: Vec<_> = self.assignment.lock().values().cloned().collect();
        assignment.iter().for_each(|assigned| assigned.worker_wakeup.notify_one());
        let mut workers = std::mem::take(&mut *self.workers.lock());
        let finished = async { while workers.join_next().await.is_some() {} };
        if tokio::time::timeout(STOP_TIMEOUT, finished).await.is_err() {
            tracing::warn!(group = self.group(), "listeners did not finish in time");
            workers.shutdown().await;
        }
        self.persist(/* await_ack */ true).await;
        // Leave only after the commit, so that the next owners of the queues resume at these offsets.
        self.assignment.lock().clear();
        if self.client.remove_consumer(self) {
            self.client.unregister(None, Some(self.group())).await;
        }
    }

    /// Aborts all tasks, for a handle that was dropped without `stop`.
    pub(crate) fn abort(&self) {
        self.stopping.store(true, Ordering::Release);
        self.loops.lock().abort_all();
        self.workers.lock().abort_all();
        self.ready_queues.close();
        self.client.remove_consumer(self);
    }

    pub(crate) fn group(&self) -> &str {
        &self.config.group
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Spawns a task that `stop` aborts.
    pub(crate) fn spawn_background(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        spawn(&self.loops, task)
    }

    /// Spawns a task that may run application code, and that `stop` waits for.
    pub(crate) fn spawn_worker(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        spawn(&self.workers, task)
    }

    pub(crate) fn spawn_orderly_worker(self: &Arc<Self>, assigned: Arc<AssignedQueue>) {
        let queue = (*assigned.queue).clone();
        let worker = self.spawn_worker(orderly::consume_loop(self.clone(), assigned));
        self.orderly_workers.lock().insert(queue, worker);
    }

    /// Whether an orderly queue's worker is still running, even if the queue was revoked.
    pub(crate) fn has_orderly_worker(&self, queue: &MessageQueue) -> bool {
        let mut workers = self.orderly_workers.lock();
        workers.retain(|_, worker| !worker.is_finished());
        workers.contains_key(queue)
    }

    pub(crate) fn needs_lock(&self) -> bool {
        self.kind == ConsumerKind::Orderly && self.config.model == MessageModel::Clustering
    }

    /// Whether an orderly queue may be consumed now.
    pub(crate) fn may_consume(&self, assigned: &AssignedQueue, now: Instant) -> bool {
        !self.needs_lock() || assigned.is_locked(now)
    }

    /// Whether offsets advance without the application's `commit`.
    fn is_auto_commit(&self) -> bool {
        self.kind != ConsumerKind::Pull || self.config.auto_commit
    }

    /// Records that consumption of a queue starts at `offset`.
    pub(crate) fn record_start_offset(&self, queue: &MessageQueue, offset: u64) {
        // A broadcasting consumer persists the offset at once. After a revocation or a crash before the first message, it
        // would otherwise restart at the queue's new end, and skip the messages in between.
        if self.local_offsets.is_some() && self.is_auto_commit() {
            self.offsets.lock().advance(queue, offset);
            self.persist_needed.notify_one();
        }
    }

    pub(crate) fn cache_limits(&self) -> CacheLimits {
        CacheLimits {
            messages_max: self.config.cached_messages_max,
            bytes_max: self.config.cached_bytes_max,
            // Orderly consumption leaves no holes, so the span is the number of messages.
            span_max: if self.kind == ConsumerKind::Concurrent {
                self.config.cached_span_max
            } else {
                u64::MAX
            },
        }
    }

    /// The subscription to a topic. Defaults to all messages, for queues that the application assigned manually.
    pub(crate) fn subscription(&self, topic: &str) -> SubscriptionData {
        self.subscriptions.read().get(topic).cloned().unwrap_or_else(|| SubscriptionData {
            topic: topic.to_owned(),
            sub_string: tags::SUBSCRIBE_ALL.to_owned(),
            ..SubscriptionData::default()
        })
    }

    /// The offset that a pull request also commits, if any.
    pub(crate) fn offset_to_commit(&self, queue: &MessageQueue) -> Option<u64> {
        let is_stored_at_broker =
            self.config.model == MessageModel::Clustering && self.kind != ConsumerKind::Pull;
        if is_stored_at_broker { self.offsets.lock().get(queue).filter(|offset| *offset > 0) } else { None }
    }

    /// Applies a pull's result, unless the queue was revoked or reset meanwhile. `reset_count` is from the time of the pull.
    pub(crate) fn apply_pull_result(
        &self,
        assigned: &Arc<AssignedQueue>,
        reset_count: u64,
        result: PullResult,
    ) {
        let mut state = assigned.state.lock();
        if assigned.is_dropped() || state.reset_count != reset_count {
            return;
        }
        let next = result.next_offset;
        state.next_pull_offset = next;
        state.suggested_broker_id = result.suggested_broker_id;
        if result.status == PullStatus::OffsetIllegal {
            tracing::warn!(queue = ?assigned.queue, next, min = result.offset_min, max = result.offset_max, "pull offset is out of range");
            state.process_queue.reset(next);
            state.reset_count += 1;
            drop(state);
            self.offsets.lock().reset(&assigned.queue, next);
            return;
        }
        let added = state.process_queue.put(result.messages);
        state.process_queue.skip_to(next);
        // With an empty cache no listener will advance the offset, so move it past filtered messages here.
        let may_commit = self.is_auto_commit() && state.process_queue.is_empty();
        // Hold the `state` lock, so that this cannot overwrite a concurrent offset reset.
        if let Some(offset) = state.process_queue.commit_offset().filter(|_| may_commit) {
            self.offsets.lock().advance(&assigned.queue, offset);
        }
        drop(state);
        if added > 0 {
            match self.kind {
                ConsumerKind::Orderly => assigned.worker_wakeup.notify_one(),
                ConsumerKind::Concurrent => {
                    self.ready_queues.push(assigned, added.div_ceil(self.config.consume_batch_max.max(1)))
                }
                ConsumerKind::Pull => self.ready_queues.push(assigned, 1),
            }
        }
    }

    /// Marks messages as consumed, and advances the offset.
    pub(crate) fn mark_consumed(&self, assigned: &AssignedQueue, offsets: impl IntoIterator<Item = u64>) {
        let mut state = assigned.state.lock();
        let commit = state.process_queue.complete(offsets);
        state.last_consume_ms = self.client.runtime.unix_ms();
        // Hold the `state` lock, so that this cannot overwrite a concurrent offset reset, which drops these messages.
        if let Some(commit) = commit.filter(|_| !assigned.is_dropped()) {
            self.offsets.lock().advance(&assigned.queue, commit);
        }
        drop(state);
        assigned.pull_wakeup.notify_one();
    }

    /// Resets each queue to its offset in `offsets`. Ignores queues that are not assigned to this consumer.
    pub(crate) fn reset(self: &Arc<Self>, offsets: &BTreeMap<MessageQueue, u64>) {
        for (queue, offset) in offsets {
            let assigned = self.assignment.lock().get(queue).cloned();
            if let Some(assigned) = assigned {
                assigned.reset(*offset);
                self.offsets.lock().reset(queue, *offset);
                rebalance::start_pull(self, &assigned);
            }
        }
    }

    /// Sends changed offsets to the brokers, or writes them to the file. With `await_ack`, waits for the responses, and
    /// also resends offsets that were sent one-way: those may have been lost, and this may be the last chance.
    pub(crate) async fn try_persist(self: &Arc<Self>, await_ack: bool) -> Result<(), ClientError> {
        let unsent = {
            let offsets = self.offsets.lock();
            if await_ack { offsets.unconfirmed() } else { offsets.dirty() }
        };
        if unsent.is_empty() {
            return Ok(());
        }
        if self.local_offsets.is_some() {
            if self.client.runtime.is_simulated() {
                // A deterministic simulation runs on one thread, so write inline.
                return self.save_local_offsets();
            }
            let consumer = self.clone();
            // The file is written completely even if the caller stops waiting.
            let saved = tokio::task::spawn_blocking(move || consumer.save_local_offsets()).await;
            return saved.unwrap_or(Err(ClientError::Stopped));
        }
        let failed = &Mutex::new(BTreeMap::new());
        let send = |(queue, offset): (MessageQueue, u64)| async move {
            // Further requests to a failed broker would only time out as well.
            let has_failed = failed.lock().contains_key(&queue.broker_name);
            if !has_failed && let Err(error) = self.send_offset(&queue, offset, await_ack).await {
                failed.lock().entry(queue.broker_name).or_insert(error);
            }
        };
        stream::iter(unsent).for_each_concurrent(QUEUE_CONCURRENCY, send).await;
        failed.lock().pop_first().map_or(Ok(()), |(_, error)| Err(error))
    }

    /// Like [`Self::try_persist`], but logs a failure. The next call sends those offsets again.
    pub(crate) async fn persist(self: &Arc<Self>, await_ack: bool) {
        if let Err(error) = self.try_persist(await_ack).await {
            tracing::warn!(group = self.group(), %error, "failed to commit offsets");
        }
    }

    /// Sends one offset. Without `await_ack`, success means only that it was sent.
    async fn send_offset(
        &self,
        queue: &MessageQueue,
        offset: u64,
        await_ack: bool,
    ) -> Result<(), ClientError> {
        queue_offsets::commit(&self.client, self.group(), queue, offset, await_ack).await?;
        let mut offsets = self.offsets.lock();
        if await_ack {
            offsets.confirm(queue, offset);
        } else {
            offsets.mark_sent(queue, offset);
        }
        Ok(())
    }

    /// Commits the offset of a revoked queue, and removes it from the table.
    pub(crate) async fn commit_revoked_queue(self: &Arc<Self>, queue: &MessageQueue) {
        if self.local_offsets.is_some() {
            // Keep a broadcasting consumer's offset: only its file knows where to resume.
            self.persist(/* await_ack */ true).await;
            return;
        }
        let unconfirmed = self.offsets.lock().unconfirmed();
        if let Some((queue, offset)) = unconfirmed.into_iter().find(|(other, _)| other == queue)
            && let Err(error) = self.send_offset(&queue, offset, /* await_ack */ true).await
        {
            tracing::debug!(?queue, offset, %error, "failed to commit the offset of a revoked queue");
        }
        self.offsets.lock().remove(queue);
    }

    /// Writes the offset file. Offsets are read under the file's lock, so the last write has the latest.
    fn save_local_offsets(&self) -> Result<(), ClientError> {
        let Some(file) = &self.local_offsets else { return Ok(()) };
        let file = file.lock();
        let (all, dirty) = {
            let offsets = self.offsets.lock();
            (offsets.all(), offsets.dirty())
        };
        file.save(&all)?;
        let mut offsets = self.offsets.lock();
        dirty.iter().for_each(|(queue, offset)| offsets.confirm(queue, *offset));
        Ok(())
    }

    /// The consumer's part of a heartbeat.
    pub(crate) fn heartbeat_data(&self) -> ConsumerData {
        ConsumerData {
            consume_from_where: self.config.from_where,
            consume_type: self.consume_type(),
            group_name: self.config.group.clone(),
            message_model: self.config.model,
            subscription_data_set: self.subscriptions.read().values().cloned().collect(),
            unit_mode: false,
        }
    }

    /// The consumer's state, as `mqadmin consumerStatus` shows it.
    pub(crate) fn running_info(&self) -> ConsumerRunningInfo {
        let now = self.client.runtime.now();
        let assignment: Vec<_> = self.assignment.lock().values().cloned().collect();
        let mq_table = assignment.iter().map(|assigned| {
            let committed = self.offsets.lock().get(&assigned.queue);
            ((*assigned.queue).clone(), assigned.info(committed, now))
        });
        let properties = [
            ("PROP_CONSUME_TYPE", self.consume_type().name().to_owned()),
            ("PROP_CONSUMEORDERLY", (self.kind == ConsumerKind::Orderly).to_string()),
            ("PROP_THREADPOOL_CORE_SIZE", self.config.concurrency.to_string()),
            ("PROP_NAMESERVER_ADDR", self.client.routes.name_servers().join(";")),
            ("PROP_CONSUMER_START_TIMESTAMP", self.started_ms.to_string()),
            ("PROP_CLIENT_VERSION", "V5_3_3".to_owned()),
        ];
        let counts = [
            ("consumed", self.consumed.load(Ordering::Relaxed)),
            ("failed", self.failed.load(Ordering::Relaxed)),
        ];
        ConsumerRunningInfo {
            mq_table: mq_table.collect(),
            properties: properties.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            subscription_set: self.subscriptions.read().values().cloned().collect(),
            user_consumer_info: counts.map(|(name, count)| (name.to_owned(), count.to_string())).into(),
            ..ConsumerRunningInfo::default()
        }
    }

    fn consume_type(&self) -> ConsumeType {
        if self.kind == ConsumerKind::Pull {
            ConsumeType::ConsumeActively
        } else {
            ConsumeType::ConsumePassively
        }
    }
}

fn spawn(tasks: &Mutex<JoinSet<()>>, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
    let mut tasks = tasks.lock();
    while tasks.try_join_next().is_some() {}
    tasks.spawn(task)
}

async fn persist_loop(consumer: Arc<Consumer>) {
    loop {
        let _ = tokio::time::timeout(consumer.config.persist, consumer.persist_needed.notified()).await;
        consumer.persist(/* await_ack */ false).await;
    }
}
