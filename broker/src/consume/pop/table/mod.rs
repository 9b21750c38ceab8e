//! The unacked deliveries of all POP groups, by queue.
//!
//! The leader has the whole state in memory (`live`). The log gets the consumer offsets, as for pulls, and only those
//! messages that stay unacked for over a second (`persisted`). So a prompt ack writes nothing.
//!
//! Invariant: a group's consumer offset is its first unacked message, and only an operator moves it back. Deleting a
//! topic or group deletes its state in the same change.
//!
//! Lock order: `live`, one queue, `persisted`.

pub(super) mod budget;
pub(super) mod position;
pub(super) mod retention_pin;

use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use disk::{Bug, planted};
use parking_lot::{Mutex, RwLock};
use progress::{
    AckAction, Delivery, FifoQueue, GroupQueue, ITEMS_PER_CHANGE, PersistedQueue, PersistedQueues, PopChange,
    PopChangeBatch, PopQueueState,
};
use protocol::RequestCode;

use super::alarms::VisibilityAlarms;
use super::copies::CopyIndex;
use super::queue::{LiveQueueState, PopQueue};
use crate::config::Config;
use crate::error::BrokerError;
use crate::metadata::consumer_offset::{OffsetTable, is_topic_or_lite_child};
use crate::request::{signed, unsigned};
use crate::state::{
    Change, DeletedObject, Effect, Persistence, StateError, Table, TableFile, TableId, decode, encode,
};
use budget::UnackedBudget;

const TABLE: TableId = TableId::Pops;
/// The most pairs of consumer group and queue in the leader's state.
const QUEUES_MAX: usize = 1_000_000;
/// How often unacked messages are written to the log.
const LOG_INTERVAL_MS: i64 = 1_000;
/// A delivery is logged only if it stays unacked for this long.
const LOG_DELAY_MS: i64 = 1_000;
/// How often the table looks for queues that are no longer popped.
const SWEEP_INTERVAL_MS: i64 = 60_000;
/// A queue is idle after this time without a pop.
const IDLE_TIMEOUT_MS: i64 = 60_000;

type Queues = HashMap<u32, Arc<PopQueue>>;
type Topics = HashMap<Box<str>, Queues>;

#[derive(Debug, Default)]
struct LiveQueues {
    groups: HashMap<Box<str>, Topics>,
    count: usize,
    /// Incremented by each deletion and leader change, which invalidate state loaded from the log before.
    generation: u64,
}

impl LiveQueues {
    fn remove(&mut self, mut should_remove: impl FnMut(&Arc<PopQueue>) -> bool) {
        for topics in self.groups.values_mut() {
            for queues in topics.values_mut() {
                queues.retain(|_, queue| !should_remove(queue));
            }
            topics.retain(|_, queues| !queues.is_empty());
        }
        self.groups.retain(|_, topics| !topics.is_empty());
        self.count = self.groups.values().flat_map(HashMap::values).map(HashMap::len).sum();
    }
}

#[derive(Debug)]
pub(crate) struct PopTable {
    pub(super) offsets: Arc<OffsetTable>,
    /// The leader's state.
    live: RwLock<LiveQueues>,
    /// The replicated state.
    pub(super) persisted: Mutex<PersistedQueues>,
    /// Queues that have changed since the last [`Self::take_buffered`].
    pub(super) dirty: Mutex<Vec<Arc<PopQueue>>>,
    /// Queues with changes that the log may still need.
    pub(super) awaiting_log: Mutex<Vec<Arc<PopQueue>>>,
    pub(super) alarms: VisibilityAlarms,
    pub(super) budget: UnackedBudget,
    pub(super) copies: CopyIndex,
    logged_ms: AtomicI64,
    swept_ms: AtomicI64,
    /// The number of changes to `persisted`, so that an unchanged file is not rewritten.
    revision: AtomicU64,
    is_stopping: AtomicBool,
    /// Set from the start of a leadership transfer until the next flush.
    is_transferring: AtomicBool,
}

/// The number of deletions and leader changes. A queue that was loaded at an older value is stale, and is not added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TableGeneration(u64);

impl PopTable {
    /// An empty table for a broker with this much memory. Its groups' consumer offsets are buffered in `offsets`.
    pub(crate) fn new(offsets: &Arc<OffsetTable>, memory_bytes: u64) -> Self {
        Self {
            offsets: Arc::clone(offsets),
            live: RwLock::default(),
            persisted: Mutex::default(),
            dirty: Mutex::default(),
            awaiting_log: Mutex::default(),
            alarms: VisibilityAlarms::default(),
            budget: UnackedBudget::new(memory_bytes),
            copies: CopyIndex::default(),
            logged_ms: AtomicI64::new(0),
            swept_ms: AtomicI64::new(0),
            revision: AtomicU64::new(0),
            is_stopping: AtomicBool::new(false),
            is_transferring: AtomicBool::new(false),
        }
    }

    pub(super) fn generation(&self) -> TableGeneration {
        TableGeneration(self.live.read().generation)
    }

    /// The leader's state of a queue, if it is loaded.
    pub(super) fn find(&self, group: &str, topic: &str, queue: u32) -> Option<Arc<PopQueue>> {
        self.live.read().groups.get(group)?.get(topic)?.get(&queue).cloned()
    }

    /// Whether the group has popped from the topic under this leader.
    pub(crate) fn has_group_popped(&self, group: &str, topic: &str) -> bool {
        self.live.read().groups.get(group).is_some_and(|topics| topics.contains_key(topic))
    }

    /// The topics and queue ids from which a group pops.
    pub(super) fn queues_of(&self, group: &str) -> BTreeSet<(Box<str>, u32)> {
        let mut queues: BTreeSet<(Box<str>, u32)> = BTreeSet::new();
        if let Some(topics) = self.live.read().groups.get(group) {
            let live = topics.iter().flat_map(|(topic, ids)| ids.keys().map(|id| (topic.clone(), *id)));
            queues.extend(live);
        }
        let first = GroupQueue { group: group.into(), topic: "".into(), queue: 0 };
        let persisted = self.persisted.lock();
        let persisted = persisted.0.range(first..).take_while(|(name, _)| &*name.group == group);
        queues.extend(persisted.map(|(name, _)| (name.topic.clone(), name.queue)));
        queues
    }

    pub(super) fn persisted_queue(&self, name: &GroupQueue) -> Option<PersistedQueue> {
        self.persisted.lock().0.get(name).cloned()
    }

    /// Adds a queue, or returns the one that another thread added; `None` if `generation` is outdated.
    pub(super) fn add(
        &self,
        generation: TableGeneration,
        name: GroupQueue,
        pop_state: PopQueueState,
        now_ms: i64,
    ) -> Result<Option<Arc<PopQueue>>, BrokerError> {
        let mut live = self.live.write();
        if live.generation != generation.0 {
            return Ok(None);
        }
        if live.count >= QUEUES_MAX {
            return Err(BrokerError::LimitReached {
                what: "queues that consumers pop from",
                max: QUEUES_MAX,
            });
        }
        let topics = live.groups.entry(name.group.clone()).or_default();
        let queues = topics.entry(name.topic.clone()).or_default();
        if let Some(queue) = queues.get(&name.queue) {
            return Ok(Some(Arc::clone(queue)));
        }
        let queue = Arc::new(PopQueue::new(name, pop_state, now_ms));
        queues.insert(queue.name.queue, Arc::clone(&queue));
        live.count += 1;
        Ok(Some(queue))
    }

    /// Replaces the state of a queue whose group's offset is reset. No pop takes messages from it until the caller clears
    /// `is_claimed` and `is_resetting`. `None` if another reset is in progress.
    pub(super) fn replace_for_reset(
        &self,
        name: GroupQueue,
        pop_state: PopQueueState,
        now_ms: i64,
    ) -> Option<Arc<PopQueue>> {
        let mut live = self.live.write();
        let topics = live.groups.entry(name.group.clone()).or_default();
        let queues = topics.entry(name.topic.clone()).or_default();
        if let Some(before) = queues.get(&name.queue) {
            let mut before = before.lock();
            if before.is_resetting {
                return None;
            }
            before.is_obsolete = true;
        }
        let queue = Arc::new(PopQueue::new(name, pop_state, now_ms));
        let mut state = queue.lock();
        (state.is_claimed, state.is_resetting) = (true, true);
        drop(state);
        let is_new = queues.insert(queue.name.queue, Arc::clone(&queue)).is_none();
        live.count += usize::from(is_new);
        Some(queue)
    }

    /// Adopts the committed offset if it is larger: a pull consumer or a tool may have committed it.
    pub(super) fn reconcile_offset(&self, queue: &Arc<PopQueue>, state: &mut LiveQueueState) {
        let GroupQueue { group, topic, queue: id } = &queue.name;
        let Some(committed) = self.offsets.get(group, topic, *id).map(unsigned) else { return };
        let first_unacked = state.pop_state.first_unacked();
        match committed.cmp(&first_unacked) {
            // The commit predates a rewind. Adopting it would ack the messages that are to be redelivered.
            Ordering::Greater if committed <= state.offset_before_rewind => {
                self.offsets.buffer(group, topic, *id, signed(first_unacked));
            }
            Ordering::Greater => state.pop_state.ack_before(committed),
            Ordering::Less => self.mark_dirty(queue, state),
            Ordering::Equal => {}
        }
    }

    /// Records a change of a queue, whose state the caller has locked.
    pub(super) fn mark_dirty(&self, queue: &Arc<PopQueue>, state: &mut LiveQueueState) {
        self.budget.count(queue, state);
        if let Some(due_ms) = state.pop_state.next_due_ms() {
            self.set_alarm(queue, state, due_ms);
        }
        if !std::mem::replace(&mut state.is_dirty, true) {
            self.dirty.lock().push(Arc::clone(queue));
            self.offsets.activity.signal();
        }
    }

    /// Schedules a check of a queue for this time, unless an earlier one is scheduled.
    fn set_alarm(&self, queue: &Arc<PopQueue>, state: &mut LiveQueueState, due_ms: i64) {
        if due_ms < state.alarm_ms {
            state.alarm_ms = due_ms;
            self.alarms.set(queue, due_ms);
        }
    }

    /// Takes the queues in which a message may have become visible.
    pub(super) fn take_due(&self, now_ms: i64) -> Vec<Arc<PopQueue>> {
        let mut due = self.alarms.take_due(now_ms);
        due.retain(|queue| {
            let mut state = queue.lock();
            state.alarm_ms = i64::MAX;
            if let PopQueueState::Ordinary(deliveries) = &mut state.pop_state {
                // Called only to expire invisible times.
                deliveries.available(now_ms, 0);
            }
            if let Some(next_ms) = state.pop_state.next_due_ms().filter(|next_ms| *next_ms > now_ms) {
                self.set_alarm(queue, &mut state, next_ms);
            }
            !state.is_obsolete
        });
        due
    }

    /// Takes a bounded batch of changes for the log. Also buffers consumer offsets, so the caller must take those afterwards.
    pub(crate) fn take_buffered(&self, now_ms: i64) -> Vec<Change> {
        // Callers of `mark_dirty` lock `dirty` while holding a queue's lock, so release it before locking the queues.
        let dirty = std::mem::take(&mut *self.dirty.lock());
        let mut awaiting_log = self.awaiting_log.lock();
        for queue in dirty {
            let mut state = queue.lock();
            debug_assert!(state.is_dirty, "a queue is in the dirty list once, and only while flagged");
            state.is_dirty = false;
            if !state.is_obsolete {
                let GroupQueue { group, topic, queue: id } = &queue.name;
                let is_bug_planted = planted(Bug::PoppedIsDone);
                let done = if is_bug_planted {
                    state.pop_state.delivered_end()
                } else {
                    state.pop_state.first_unacked()
                };
                // Never move the offset back: a pull consumer or a tool may have committed a larger one.
                self.offsets.buffer_if_greater(group, topic, *id, signed(done));
                if !std::mem::replace(&mut state.is_awaiting_log, true) {
                    awaiting_log.push(Arc::clone(&queue));
                }
            }
        }
        if !awaiting_log.is_empty() {
            self.offsets.activity.signal();
        }
        let is_stopping = self.is_transferring.swap(false, Relaxed) || self.is_stopping.load(Relaxed);
        if now_ms.abs_diff(self.logged_ms.load(Relaxed)) < LOG_INTERVAL_MS.unsigned_abs() && !is_stopping {
            return Vec::new();
        }
        self.logged_ms.store(now_ms, Relaxed);
        if now_ms.abs_diff(self.swept_ms.load(Relaxed)) >= SWEEP_INTERVAL_MS.unsigned_abs() {
            self.swept_ms.store(now_ms, Relaxed);
            self.sweep(now_ms);
        }
        // Before a stop or transfer, log even the newest deliveries, so that the next leader repeats none.
        let mut batch = PopChangeBatch::new(if is_stopping { 0 } else { LOG_DELAY_MS });
        awaiting_log.retain(|queue| {
            let (mut state, name) = (queue.lock(), &queue.name);
            debug_assert!(state.is_awaiting_log, "a queue awaits the log only while flagged");
            // After a reset, the next pop replaces this state.
            let is_finished = state.is_obsolete
                || self.offsets.pending_reset(&name.group, &name.topic, name.queue).is_some();
            let is_unused = now_ms - state.last_used_ms >= IDLE_TIMEOUT_MS;
            state.is_awaiting_log = !is_finished
                && !batch.add(name, &mut state.pop_state, &self.persisted.lock(), is_unused, now_ms);
            state.is_awaiting_log
        });
        encode_pop_batch(batch)
    }

    /// Removes queues that were not popped for a while, if the consumer offset is all that is left of their state.
    fn sweep(&self, now_ms: i64) {
        let is_finished = |queue: &Arc<PopQueue>| {
            let mut state = queue.lock();
            let is_idle = state.pop_state.is_idle();
            if now_ms - state.last_used_ms < IDLE_TIMEOUT_MS || !is_idle || state.is_claimed || state.is_dirty
            {
                return false;
            }
            let GroupQueue { group, topic, queue: id } = &queue.name;
            let committed = self.offsets.get(group, topic, *id).map(unsigned);
            let is_committed = committed == Some(state.pop_state.first_unacked())
                && self.persisted_queue(&queue.name).is_none();
            if !is_committed {
                // A consumer or a tool has committed an older offset since, or the log still has obsolete deliveries.
                state.is_dirty = true;
                self.dirty.lock().push(Arc::clone(queue));
            }
            state.is_obsolete = is_committed;
            is_committed
        };
        self.live.write().remove(is_finished);
    }

    /// Called when this broker stops: from now on the log gets every change at once, so that the next leader repeats nothing.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Relaxed);
    }

    /// Makes the next flush log every change without delay, before a leadership transfer.
    pub(crate) fn log_all_at_next_flush(&self) {
        self.is_transferring.store(true, Relaxed);
    }

    pub(crate) fn leadership_changed(&self) {
        self.dirty.lock().clear();
        self.awaiting_log.lock().clear();
        self.alarms.clear();
        self.remove(|_| true);
    }

    pub(super) fn remove(&self, should_remove: impl Fn(&GroupQueue) -> bool) {
        let mut live = self.live.write();
        live.generation += 1;
        live.remove(|queue| {
            let should_remove = should_remove(&queue.name);
            if should_remove {
                queue.lock().is_obsolete = true;
            }
            should_remove
        });
    }

    /// Calls `f` with the leader's state of a queue, or else the replicated one: whether it is ordered, the offset after the last
    /// delivered message, and the unacked messages.
    pub(super) fn with_queue<T>(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
        f: impl FnOnce(bool, u64, Box<dyn Iterator<Item = (u64, Delivery)> + '_>) -> T,
    ) -> Option<T> {
        if let Some(live) = self.find(group, topic, queue) {
            let pop_state = &live.lock().pop_state;
            let is_ordered = matches!(pop_state, PopQueueState::Ordered(_));
            return Some(f(is_ordered, pop_state.delivered_end(), pop_state.all_unacked()));
        }
        let all = self.persisted.lock();
        let persisted = all.0.get(&GroupQueue { group: group.into(), topic: topic.into(), queue })?;
        Some(f(
            matches!(persisted, PersistedQueue::Ordered(_)),
            persisted.delivered_end(),
            persisted.unacked(),
        ))
    }

    pub(super) fn persisted_removal_changes(
        &self,
        should_remove: impl Fn(&GroupQueue) -> bool,
    ) -> Vec<Change> {
        let mut batch = PopChangeBatch::default();
        self.persisted
            .lock()
            .0
            .keys()
            .filter(|name| should_remove(name))
            .for_each(|name| batch.add_replacement(name, None));
        encode_pop_batch(batch)
    }

    /// Changes that truncate the state of each queue to the queue's end.
    pub(crate) fn truncation_changes(&self, end: impl Fn(&str, u32) -> i64) -> Vec<Change> {
        let beyond_end = |(name, persisted): (&GroupQueue, &PersistedQueue)| {
            let end = u64::try_from(end(&name.topic, name.queue)).unwrap_or(0);
            // A lite topic may have expired and been recreated.
            let is_lite = name.topic.starts_with(protocol::light_queue::LITE_PREFIX);
            (persisted.delivered_end() > end).then(|| (name.clone(), if is_lite { 0 } else { end }))
        };
        let beyond_end: Vec<(GroupQueue, u64)> =
            self.persisted.lock().0.iter().filter_map(beyond_end).collect();
        beyond_end
            .chunks(ITEMS_PER_CHANGE)
            .map(|queues| encode_pop_change(&PopChange::Cut { queues: queues.to_vec() }))
            .collect()
    }

    /// Extends a group's leases by `ms`, as its consumers would have done meanwhile. For tests that advance the clock.
    pub(crate) fn extend_leases(&self, group: &str, ms: i64) {
        for (topic, id) in self.queues_of(group) {
            let Some(queue) = self.find(group, &topic, id) else { continue };
            let mut state = queue.lock();
            let leased = state.pop_state.all_unacked().filter(|(_, last)| last.held_by.is_client());
            for (offset, last) in leased.collect::<Vec<_>>() {
                state.pop_state.apply_ack(
                    offset,
                    last.popped_ms,
                    AckAction::Renew(ms, last.held_by),
                    last.visible_ms,
                );
                self.mark_dirty(&queue, &mut state);
            }
        }
    }
}

pub(super) fn encode_pop_change(change: &PopChange) -> Change {
    Change::new(TABLE, change)
}

/// The change that logs the last delivery of a FIFO queue, and with it the group's consumer offset.
pub(super) fn ordered_delivery_change(name: &GroupQueue, queue: &FifoQueue) -> Change {
    encode_pop_change(&PopChange::Keep {
        queues: vec![(name.clone(), Some(PersistedQueue::Ordered(queue.clone())))],
    })
}

pub(super) fn encode_pop_batch(batch: PopChangeBatch) -> Vec<Change> {
    batch.into_changes().iter().map(encode_pop_change).collect()
}

impl Table for PopTable {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        self.persisted.lock().apply(decode(TABLE, change)?);
        self.revision.fetch_add(1, Relaxed);
        Ok(Vec::new())
    }

    fn remove_deleted(&self, deleted: DeletedObject<'_>) {
        if planted(Bug::PopsOutliveTopics) {
            return;
        }
        let should_remove = |name: &GroupQueue| match deleted {
            DeletedObject::Topic(topic) | DeletedObject::Offsets(topic) => {
                is_topic_or_lite_child(&name.topic, topic)
            }
            DeletedObject::Group(group) => &*name.group == group,
        };
        self.remove(should_remove);
        let persisted = &mut self.persisted.lock().0;
        let before = persisted.len();
        persisted.retain(|name, _| !should_remove(name));
        self.revision.fetch_add(u64::from(persisted.len() != before), Relaxed);
    }

    fn snapshot(&self) -> Vec<u8> {
        encode(&self.persisted.lock().0.iter().collect::<Vec<_>>())
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        let persisted: Vec<(GroupQueue, PersistedQueue)> = decode(TABLE, snapshot)?;
        self.persisted.lock().0 = persisted.into_iter().collect();
        self.revision.fetch_add(1, Relaxed);
        Ok(())
    }

    fn new_shadow_for_snapshots(&self) -> Option<Arc<dyn Table>> {
        // Changes and snapshots of this table use neither consumer offsets nor the budget.
        Some(Arc::new(Self::new(&Arc::new(OffsetTable::new(0)), 0)))
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

/// RocketMQ has no such file: it keeps this state in a topic.
impl TableFile for PopTable {
    fn name(&self) -> &'static str {
        "popDeliveries.json"
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        None
    }

    fn is_optional(&self) -> bool {
        true
    }

    fn persistence(&self) -> Persistence {
        Persistence::Periodic
    }

    /// Short, so that a crash redelivers few acked messages.
    fn flush_interval(&self, _: &Config) -> Duration {
        Duration::from_secs(2)
    }

    fn text(&self) -> Vec<u8> {
        self.snapshot()
    }

    fn revision(&self) -> u64 {
        self.revision.load(Relaxed)
    }

    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        self.restore(text)?;
        Ok(true)
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
