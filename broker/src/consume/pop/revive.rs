//! Redelivers what POP consumers had not acknowledged at the RocketMQ broker that wrote this store
//! (docs/design/consumers.md#stores-from-rocketmq).
//!
//! RocketMQ advances a group's offset at delivery. It records unacked messages in its *revive log* (a topic of pops and acks),
//! and copies them to retry topics. The leader consumes both from RocketMQ's offsets, and *reopens* each such message: marks it
//! unacked where it is stored.
//!
//! Invariant: an offset in these topics advances only after the messages before it are durably reopened.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use daemon::Tasks;
use progress::{GroupQueue, PopChangeBatch, PopQueueState, UNACKED_MAX};
use protocol::message::{MessageFields, MessageView};
use protocol::topic::REVIVE_GROUP;
use protocol::{properties as names, sys_flag, topic};
use store::{KeyQuery, MessageStore, OffsetShifts, ReadRequest, StoreError, TimeBoundary};

use super::revive_log::ReviveWindow;
use super::service::PopService;
use super::table::encode_pop_batch;
use crate::error::BrokerError;
use crate::log::{LogError, await_append, commit_changes};
use crate::metadata::consumer_offset::OffsetChange;
use crate::produce::MessageWriter;
use crate::request::{signed, unsigned};
use crate::state::{Change, TableId};

/// Between group and topic in the name of a retry topic. Source: RocketMQ `KeyBuilder`.
const RETRY_SEPARATORS: [char; 2] = ['_', '+'];
/// The limits of one [`ReviveStep`].
const STEP_REVIVE_RECORDS_MAX: u64 = 65_536;
const STEP_RETRY_MESSAGES_MAX: u64 = 4_096;
/// A step ends when it holds this many bytes of retry messages whose original is gone.
const ORPHAN_BYTES_MAX: usize = 16 << 20;
/// The most messages of one read, and the most that are compared with a retry message.
const READ_MAX: usize = 32;
/// The pause between rounds while records remain, or another broker is the leader.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// Consumes RocketMQ's revive log and POP retry topics.
struct Reviver {
    pop_service: Arc<PopService>,
    writer: Arc<MessageWriter>,
    /// Every timer message that was due before this time is delivered.
    delivered_before_ms: Box<dyn Fn() -> i64 + Send + Sync>,
}

/// The work derived from one batch of the revive log or of a retry topic.
#[derive(Debug, Default)]
struct ReviveStep {
    /// The offsets to reopen.
    to_reopen: BTreeMap<GroupQueue, BTreeSet<u64>>,
    /// Retry messages whose original is gone or in a removed queue, with the queue that gets a copy.
    orphans: Vec<(GroupQueue, Bytes)>,
    /// The offset to commit afterwards; `None` if the step has to wait.
    commit_offset: Option<u64>,
    /// Whether the batch ended at a size limit.
    is_full: bool,
}

pub(crate) fn start_reviver(
    tasks: &Tasks,
    pop_service: &Arc<PopService>,
    writer: &Arc<MessageWriter>,
    delivered_before_ms: impl Fn() -> i64 + Send + Sync + 'static,
) {
    let (pop_service, writer) = (Arc::clone(pop_service), Arc::clone(writer));
    let reviver =
        Arc::new(Reviver { pop_service, writer, delivered_before_ms: Box::new(delivered_before_ms) });
    tasks.spawn_until_stopped("pops of RocketMQ", async move {
        let mut failing = BTreeSet::new();
        loop {
            let pause = if reviver.writer.log.is_leader() {
                reviver.round(&mut failing).await
            } else {
                BUSY_INTERVAL
            };
            reviver.writer.runtime.aligned_timer().sleep(pause).await;
        }
    });
}

impl Reviver {
    /// Takes one step in each queue that has records left. Returns the pause before the next round. Failures of the queues in
    /// `failing` are logged already.
    async fn round(self: &Arc<Self>, failing: &mut BTreeSet<GroupQueue>) -> Duration {
        let mut pause = IDLE_INTERVAL;
        for source in self.sources() {
            match self.step(&source).await {
                Ok(is_full) => {
                    failing.remove(&source);
                    pause = pause.min(if is_full { Duration::ZERO } else { BUSY_INTERVAL });
                }
                Err(error) if failing.insert(source.clone()) => {
                    let topic = &*source.topic;
                    tracing::warn!(topic, %error, "failed to redeliver messages that were popped at RocketMQ; will retry");
                }
                Err(_) => {}
            }
        }
        pause
    }

    /// The queues with unprocessed records, each with the group whose offset tracks it.
    fn sources(&self) -> Vec<GroupQueue> {
        let (store, mut sources) = (&self.writer.store, Vec::new());
        for topic in store.topics() {
            let groups = if topic.starts_with(protocol::topic::REVIVE_PREFIX) {
                vec![REVIVE_GROUP]
            } else {
                self.groups_of_retry_topic(&topic)
            };
            for group in groups {
                sources.extend(store.queues_of(&topic).iter().filter_map(|queue| {
                    let source =
                        GroupQueue { group: group.into(), topic: (*topic).into(), queue: queue.queue_id() };
                    (self.next_offset(&source) < queue.max_offset()).then_some(source)
                }));
            }
        }
        sources.sort_unstable();
        sources
    }

    /// The popping groups whose POP retry topic has this name. A group that has switched to pulls or ordered pops must
    /// not be rewound.
    ///
    /// `%RETRY%a_b_c` may belong to `a` or `a_b`, or to a pulling group `a_b_c`. RocketMQ gives the owner an offset in
    /// it, but may have stopped before persisting that.
    fn groups_of_retry_topic<'a>(&self, name: &'a str) -> Vec<&'a str> {
        let parts = &self.pop_service.parts;
        let Some(rest) = name.strip_prefix(topic::RETRY_PREFIX) else { return Vec::new() };
        let splits = rest.match_indices(RETRY_SEPARATORS).map(|(at, _)| (&rest[..at], &rest[at + 1..]));
        let has_offset = |group: &str| parts.offsets.get(group, name, 0).is_some();
        let has_owner =
            || splits.clone().any(|(group, _)| has_offset(group)) || parts.groups.table.get(rest).is_some();
        let popping = splits.clone().filter(|(group, topic)| self.pops_unordered(group, topic));
        popping.map(|(group, _)| group).filter(|group| has_offset(group) || !has_owner()).collect()
    }

    /// Whether the group has made an unordered pop from the topic under this leader.
    fn pops_unordered(&self, group: &str, topic: &str) -> bool {
        let parts = &self.pop_service.parts;
        let queues = parts.topics.get(topic).map_or(0, |topic| topic.read_queues());
        (0..queues).filter_map(|id| parts.table.find(group, topic, id)).any(|queue| {
            let state = queue.lock();
            state.has_consumer && matches!(state.pop_state, PopQueueState::Ordinary(_))
        })
    }

    fn next_offset(&self, GroupQueue { group, topic, queue }: &GroupQueue) -> u64 {
        let committed = self.pop_service.parts.offsets.get(group, topic, *queue);
        // The revive group commits the last processed offset, not the next one.
        let next = committed.map_or(0, |offset| offset.saturating_add(i64::from(&**group == REVIVE_GROUP)));
        unsigned(next).max(self.writer.store.min_offset(topic, *queue))
    }

    /// Returns whether the next step can follow at once.
    async fn step(self: &Arc<Self>, source: &GroupQueue) -> Result<bool, BrokerError> {
        let (runtime, log) = (&self.writer.runtime, &self.writer.log);
        let (this, name) = (Arc::clone(self), source.clone());
        let ReviveStep { mut to_reopen, mut orphans, commit_offset, is_full } =
            runtime.run_blocking(move || this.read(&name)).await?;
        let Some(commit_offset) = commit_offset else { return Ok(false) };
        let parts = &self.pop_service.parts;
        let exists = |name: &GroupQueue| {
            parts.groups.table.get(&name.group).is_some() && parts.topics.get(&name.topic).is_some()
        };
        to_reopen.retain(|name, _| exists(name));
        orphans.retain(|(name, _)| exists(name));
        // Check first, because a retried step would store its copies again.
        to_reopen
            .keys()
            .chain(orphans.iter().map(|(name, _)| name))
            .try_for_each(|name| self.check_queue(name))?;
        for (name, record) in orphans {
            let offset = self.copy(&name, &record).await?;
            to_reopen.entry(name).or_default().insert(offset);
        }
        let has_reopened = !to_reopen.is_empty();
        for (name, offsets) in to_reopen {
            let this = Arc::clone(self);
            let changes = runtime.run_blocking(move || this.reopen(&name, &offsets)).await?;
            if !changes.is_empty() {
                commit_changes(&**log, &changes).await?;
            }
        }
        if has_reopened {
            let log = Arc::clone(log);
            runtime
                .run_blocking(move || log.persist_tables(&[TableId::Pops, TableId::ConsumerOffsets]))
                .await?;
        }
        let commit = OffsetChange::commit(&source.group, &source.topic, source.queue, signed(commit_offset));
        commit_changes(&**log, &[commit.into()]).await?;
        // A full offset table ignores the commit, and the step is then repeated.
        Ok(is_full && self.next_offset(source) >= commit_offset)
    }

    fn read(&self, source: &GroupQueue) -> Result<ReviveStep, BrokerError> {
        let (from, mut step) = (self.next_offset(source), ReviveStep::default());
        if &*source.group != REVIVE_GROUP {
            let mut end = from;
            while !step.is_full {
                let before = end;
                end = self.for_each_record(source, end..end + READ_MAX as u64, |record| {
                    self.add_retry(source, record, &mut step);
                })?;
                if end == before {
                    break;
                }
                let orphan_bytes: usize = step.orphans.iter().map(|(_, record)| record.len()).sum();
                step.is_full = end >= from + STEP_RETRY_MESSAGES_MAX || orphan_bytes >= ORPHAN_BYTES_MAX;
            }
            return Ok(ReviveStep { commit_offset: Some(end), ..step });
        }
        // After a stop, the acks of the last checkpoints (pop records) are still pending timer messages.
        let has_timers = self.writer.store.max_offset(topic::TIMER, 0) > 0;
        let now_ms = if has_timers { (self.delivered_before_ms)() } else { self.writer.runtime.unix_ms() };
        let mut window = ReviveWindow::default();
        let end = self.for_each_record(source, from..from + STEP_REVIVE_RECORDS_MAX, |record| {
            if let Err(error) = window.add(record) {
                let (queue_id, offset) = (source.queue, record.queue_offset);
                tracing::error!(queue_id, offset, %error, "skipping an unknown record of RocketMQ's revive log");
            }
        })?;
        step.is_full = end >= from + STEP_REVIVE_RECORDS_MAX;
        let undecided = window.first_undecided((!step.is_full).then_some(now_ms)).unwrap_or(end);
        // A full window cannot wait for more acknowledgements.
        let decided = undecided.max(if step.is_full { from + STEP_REVIVE_RECORDS_MAX / 2 } else { from });
        for (name, offset) in logical_offsets(&self.writer.store, window.unacknowledged(decided))? {
            let one = offset..offset.saturating_add(1);
            if original_topic(&name).is_some() {
                self.for_each_record(&name, one, |record| self.add_retry(&name, record, &mut step))?;
            } else if self.is_readable(&name.topic, name.queue) {
                step.to_reopen.entry(name).or_default().insert(offset);
            } else {
                self.for_each_record(&name, one, |record| {
                    step.orphans.push((
                        GroupQueue { queue: 0, ..name.clone() },
                        Bytes::copy_from_slice(record.bytes),
                    ));
                })?;
            }
        }
        Ok(ReviveStep { commit_offset: (decided > from).then(|| decided - 1), ..step })
    }

    /// Passes the records at these offsets to `visit`. Returns the offset after the last one that the queue has.
    fn for_each_record(
        &self,
        name: &GroupQueue,
        offsets: std::ops::Range<u64>,
        mut visit: impl FnMut(&MessageView<'_>),
    ) -> Result<u64, BrokerError> {
        let (store, topic, queue_id) = (&self.writer.store, &*name.topic, name.queue);
        let end = offsets.end.min(store.max_offset(topic, queue_id));
        let mut next = offsets.start.max(store.min_offset(topic, queue_id));
        while next < end {
            let read = store.read(&ReadRequest {
                topic,
                queue_id,
                queue_offset: next,
                count_max: READ_MAX.min((end - next) as usize),
                bytes_max: None,
                tags: None,
                properties: None,
            })?;
            read.slices
                .iter()
                .flat_map(|slice| MessageView::iter(slice))
                .flatten()
                .for_each(|one| visit(&one));
            if read.next_begin_offset <= next {
                break;
            }
            next = read.next_begin_offset;
        }
        Ok(next)
    }

    /// Adds a message of a retry topic to the step: its original, or else the message itself.
    fn add_retry(&self, retries: &GroupQueue, retry: &MessageView<'_>, step: &mut ReviveStep) {
        let Some(topic) = original_topic(retries) else { return };
        // Without this property, the message is a pull consumer's send-back.
        if retry.property(names::FIRST_POP_TIME).is_none()
            || self.pop_service.parts.topics.get(topic).is_none()
        {
            return;
        }
        let name = |queue| GroupQueue { group: retries.group.clone(), topic: topic.into(), queue };
        match self.original(topic, retry).filter(|(queue, _)| self.is_readable(topic, *queue)) {
            Some((queue, offset)) => drop(step.to_reopen.entry(name(queue)).or_default().insert(offset)),
            None => step.orphans.push((name(0), Bytes::copy_from_slice(retry.bytes))),
        }
    }

    /// Whether consumers still get this queue. RocketMQ's retry topics also deliver the messages of a queue that was removed.
    fn is_readable(&self, topic: &str, queue: u32) -> bool {
        self.pop_service.parts.topics.get(topic).is_some_and(|topic| queue < topic.read_queues())
    }

    /// The queue and offset of the message that RocketMQ copied. The copy does not name them, but has the same unique key.
    fn original(&self, topic: &str, retry: &MessageView<'_>) -> Option<(u32, u64)> {
        let (store, key) = (&self.writer.store, retry.property(names::UNIQ_KEY)?);
        let hits =
            store.query(&KeyQuery { topic, key, count_max: READ_MAX, begin: 0, end: i64::MAX }).ok()?;
        hits.messages.iter().find_map(|bytes| {
            let message = MessageView::parse(bytes).ok()?;
            let is_same = (message.born_timestamp, message.body) == (retry.born_timestamp, retry.body);
            let id = u32::try_from(message.queue_id).ok().filter(|_| is_same)?;
            Some((
                id,
                store.logical_offset_of(&*store.find_queue(topic, id)?, message.physical_offset).ok()??,
            ))
        })
    }

    /// Fails if messages of this queue cannot be reopened yet.
    fn check_queue(&self, GroupQueue { group, topic, queue }: &GroupQueue) -> Result<(), BrokerError> {
        let table = &self.pop_service.parts.table;
        let is_full = table.find(group, topic, *queue).is_some_and(|queue| match &queue.lock().pop_state {
            PopQueueState::Ordinary(deliveries) => deliveries.unacked_count() >= UNACKED_MAX,
            PopQueueState::Ordered(_) => false,
        });
        if is_full {
            return Err(BrokerError::LimitReached { what: "unacked messages of a queue", max: UNACKED_MAX });
        }
        Ok(())
    }

    /// Stores a retry message in its topic again, where other groups get it too. Returns its offset.
    async fn copy(&self, name: &GroupQueue, record: &[u8]) -> Result<u64, BrokerError> {
        let retry = MessageView::parse(record)?;
        let properties = retry.all_properties();
        let copy = MessageFields {
            sys_flag: retry.sys_flag & !sys_flag::TRANSACTION_ROLLBACK,
            reconsume_times: 0,
            ..self.writer.copy_fields(&retry, &properties, &name.topic, name.queue)
        };
        Ok(await_append(|done| self.writer.append_message(&copy, false, done)).await?.queue_offset)
    }

    /// Marks these messages as unacked, unless their topic or group is deleted or the group is being reset. Returns the
    /// changes to replicate.
    fn reopen(&self, name: &GroupQueue, offsets: &BTreeSet<u64>) -> Result<Vec<Change>, BrokerError> {
        let (parts, GroupQueue { group, topic, queue: id }) = (&self.pop_service.parts, name);
        let stored = offsets.range(parts.store.min_offset(topic, *id)..);
        let (expired, now_ms) = (offsets.len() - stored.clone().count(), parts.runtime.unix_ms());
        if expired > 0 {
            tracing::warn!(%group, %topic, expired, "messages that were popped at RocketMQ have expired unacknowledged");
        }
        if expired == offsets.len() || parts.offsets.pending_reset(group, topic, *id).is_some() {
            return Ok(Vec::new());
        }
        // RocketMQ may have stopped before it saved the group's first offset. Any later start could skip messages.
        let initial_offset = || parts.store.min_offset(topic, *id);
        let Some(queue) = self.pop_service.load_queue(group, topic, *id, Some(&initial_offset), now_ms)?
        else {
            return Ok(Vec::new());
        };
        let mut state = queue.lock();
        if state.is_obsolete || state.is_claimed {
            return Err(LogError::Busy.into());
        }
        parts.table.reconcile_offset(&queue, &mut state);
        state.offset_before_rewind = state.offset_before_rewind.max(state.pop_state.first_unacked());
        let deliveries = state.pop_state.make_unordered();
        let count = stored.filter(|offset| deliveries.reopen(**offset, now_ms)).count();
        let (mut batch, first_unacked) = (PopChangeBatch::new(0), signed(deliveries.first_unacked()));
        batch.add_deliveries(name, deliveries, parts.table.persisted_queue(name).as_ref(), now_ms);
        let mut changes = encode_pop_batch(batch);
        changes.push(OffsetChange::commit(group, topic, *id, first_unacked).into());
        parts.offsets.buffer(group, topic, *id, first_unacked);
        state.last_used_ms = now_ms;
        parts.table.mark_dirty(&queue, &mut state);
        drop(state);
        parts.pending_pops.wake(topic, group, *id);
        tracing::info!(%group, %topic, queue_id = id, count, "redelivering messages that were popped at RocketMQ");
        Ok(changes)
    }
}

/// Maps popped messages (queue, RocketMQ's stored offset, pop time) to their offsets in this store. Where RocketMQ assigned an
/// offset twice, all candidates are returned for redelivery.
pub(crate) fn logical_offsets(
    store: &MessageStore,
    popped: impl Iterator<Item = (GroupQueue, u64, i64)>,
) -> Result<Vec<(GroupQueue, u64)>, StoreError> {
    let mut by_queue: BTreeMap<GroupQueue, (BTreeSet<u64>, i64)> = BTreeMap::new();
    for (name, offset, popped_ms) in popped {
        let (offsets, last_ms) = by_queue.entry(name).or_default();
        offsets.insert(offset);
        *last_ms = popped_ms.max(*last_ms);
    }
    let mut resolved = Vec::new();
    for (name, (offsets, last_ms)) in by_queue {
        let shifts = match store.find_queue(&name.topic, name.queue) {
            Some(queue) => {
                let end = store.offset_by_time(&name.topic, name.queue, last_ms, TimeBoundary::Lower)?;
                store.offset_shifts_near(&queue, end)?
            }
            None => OffsetShifts::default(),
        };
        let candidates: BTreeSet<u64> =
            offsets.into_iter().flat_map(|offset| shifts.candidates(offset)).collect();
        resolved.extend(candidates.into_iter().map(|logical_offset| (name.clone(), logical_offset)));
    }
    Ok(resolved)
}

/// The topic whose messages a group retries in this queue, if it belongs to a POP retry topic.
fn original_topic(name: &GroupQueue) -> Option<&str> {
    name.topic.strip_prefix(topic::RETRY_PREFIX)?.strip_prefix(&*name.group)?.strip_prefix(RETRY_SEPARATORS)
}
