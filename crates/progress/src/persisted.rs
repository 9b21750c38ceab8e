//! The POP state of consumer groups as the replicated log persists it, and the changes that update it.
//!
//! The log gets deltas. Each offset range of a delta lists its unacked messages; all others in it are done (acked or
//! skipped). So a range may be applied twice. A lost range corrupts nothing either: later ranges, which then leave a gap,
//! are ignored, and the leader resends whatever [`PersistedQueues`] is missing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Deliveries, Delivery, FifoQueue, LeaseOwner, PopQueueState};

/// The limit on runs and ranges in one change: about 64 KiB.
pub const ITEMS_PER_CHANGE: usize = 1_000;
/// A receipt handle is assumed to be out of use after this time.
const RECEIPT_TTL_MS: i64 = 24 * 60 * 60 * 1_000;

/// Identifies a queue as one consumer group consumes it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupQueue {
    /// The group.
    pub group: Box<str>,
    /// The topic.
    pub topic: Box<str>,
    /// The queue id.
    pub queue: u32,
}

/// Adjacent messages with the same [`Delivery`]: the first offset, their number, and the delivery's fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct DeliveryRun(
    u64,
    u64,
    i64,
    i64,
    u32,
    bool,
    #[serde(default, skip_serializing_if = "LeaseOwner::is_unnamed")] LeaseOwner,
);

impl DeliveryRun {
    fn end(&self) -> u64 {
        self.0.saturating_add(self.1)
    }

    fn delivery(&self) -> Delivery {
        Delivery { popped_ms: self.2, visible_ms: self.3, count: self.4, is_back: self.5, held_by: self.6 }
    }
}

fn runs(open: impl Iterator<Item = (u64, Delivery)>) -> Vec<DeliveryRun> {
    let mut runs: Vec<DeliveryRun> = Vec::new();
    for (offset, delivery) in open {
        match runs.last_mut().filter(|last| last.end() == offset && last.delivery() == delivery) {
            Some(last) => last.1 += 1,
            None => {
                let Delivery { popped_ms, visible_ms, count, is_back, held_by } = delivery;
                runs.push(DeliveryRun(offset, 1, popped_ms, visible_ms, count, is_back, held_by));
            }
        }
    }
    runs
}

fn messages(runs: &[DeliveryRun]) -> impl Iterator<Item = (u64, Delivery)> + '_ {
    runs.iter().flat_map(|run| (run.0..run.end()).map(|offset| (offset, run.delivery())))
}

/// A range of offsets: the messages in `open` are unacked, and the others are done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct OffsetRange {
    from: u64,
    to: u64,
    open: Vec<DeliveryRun>,
}

/// The changes in one queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueDelta {
    queue: GroupQueue,
    /// When the group was created or reset.
    since_ms: i64,
    /// Everything before this offset is done.
    begin: u64,
    parts: Vec<OffsetRange>,
}

/// The persisted deliveries of one queue to an unordered consumer group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "SerializedDeliveries", into = "SerializedDeliveries")]
pub struct PersistedDeliveries {
    /// The offset of the first message that was never delivered.
    pub next: u64,
    /// When the group was created or reset. Acks of deliveries up to this time are ignored.
    pub since_ms: i64,
    /// The unacked messages before `next`.
    pub open: BTreeMap<u64, Delivery>,
}

/// [`PersistedDeliveries`] in snapshots and files. The first release listed each message separately, in `out`.
#[derive(Debug, Default, Serialize, Deserialize)]
struct SerializedDeliveries {
    next: u64,
    #[serde(default)]
    since_ms: i64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    out: Vec<(u64, Delivery)>,
    #[serde(default)]
    runs: Vec<DeliveryRun>,
}

impl From<SerializedDeliveries> for PersistedDeliveries {
    fn from(SerializedDeliveries { next, since_ms, out, runs }: SerializedDeliveries) -> Self {
        Self { next, since_ms, open: out.into_iter().chain(messages(&runs)).collect() }
    }
}

impl From<PersistedDeliveries> for SerializedDeliveries {
    fn from(PersistedDeliveries { next, since_ms, open }: PersistedDeliveries) -> Self {
        Self { next, since_ms, out: Vec::new(), runs: runs(open.into_iter()) }
    }
}

impl PersistedDeliveries {
    fn apply(&mut self, delta: QueueDelta) {
        let QueueDelta { since_ms, begin: start, parts, .. } = delta;
        if since_ms < self.since_ms {
            // The change was in flight when the group's offset was reset.
            return;
        }
        if since_ms > self.since_ms {
            *self = Self { since_ms, ..Self::default() };
        }
        self.next = self.next.max(start);
        self.remove_range(0, start);
        for OffsetRange { from, to, open } in parts {
            // Ignore a range after a gap: its messages are redelivered, unless the leader resends the missing range.
            if from <= self.next {
                self.remove_range(from, to);
                self.open.extend(messages(&open).filter(|(offset, _)| (from..to).contains(offset)));
                self.next = self.next.max(to);
            }
        }
    }

    fn remove_range(&mut self, from: u64, to: u64) {
        while let Some((offset, _)) = self.open.range(from..to.max(from)).next() {
            let offset = *offset;
            self.open.remove(&offset);
        }
    }
}

/// The persisted POP state of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PersistedQueue {
    /// The unacked messages of an unordered group.
    Ordinary(PersistedDeliveries),
    /// The last delivery to an ordered group.
    Ordered(FifoQueue),
}

impl PersistedQueue {
    /// The offset after the last delivered message.
    pub fn delivered_end(&self) -> u64 {
        match self {
            Self::Ordinary(persisted) => persisted.next,
            Self::Ordered(queue) => queue.end(),
        }
    }

    /// The messages that are not done, with their last delivery.
    pub fn unacked(&self) -> Box<dyn Iterator<Item = (u64, Delivery)> + '_> {
        self.unacked_from(0)
    }

    /// The unacked messages from this offset on, with their last delivery.
    pub fn unacked_from(&self, from: u64) -> Box<dyn Iterator<Item = (u64, Delivery)> + '_> {
        match self {
            Self::Ordinary(persisted) => {
                Box::new(persisted.open.range(from..).map(|(offset, last)| (*offset, *last)))
            }
            Self::Ordered(queue) => Box::new(queue.unacked().filter(move |(offset, _)| *offset >= from)),
        }
    }
}

/// A change of [`PersistedQueues`].
#[derive(Debug, Serialize, Deserialize)]
pub enum PopChange {
    /// Replaces the state of these queues; `None` removes it.
    Keep {
        /// Each queue with its new state.
        queues: Vec<(GroupQueue, Option<PersistedQueue>)>,
    },
    /// Applies deltas to these queues.
    Differ {
        /// The delta of each queue.
        queues: Vec<QueueDelta>,
    },
    /// Truncates these queues, after the log has lost its tail.
    Cut {
        /// Each queue with its end.
        queues: Vec<(GroupQueue, u64)>,
    },
}

/// The persisted POP state of all queues.
#[derive(Debug, Default)]
pub struct PersistedQueues(pub BTreeMap<GroupQueue, PersistedQueue>);

impl PersistedQueues {
    /// Applies a change of the log.
    pub fn apply(&mut self, change: PopChange) {
        match change {
            PopChange::Keep { queues } => {
                for (name, persisted) in queues {
                    match persisted {
                        Some(persisted) => drop(self.0.insert(name, persisted)),
                        None => drop(self.0.remove(&name)),
                    }
                }
            }
            PopChange::Differ { queues } => {
                for delta in queues {
                    let persisted = self.0.entry(delta.queue.clone());
                    let persisted =
                        persisted.or_insert_with(|| PersistedQueue::Ordinary(PersistedDeliveries::default()));
                    if let PersistedQueue::Ordered(_) = persisted {
                        *persisted = PersistedQueue::Ordinary(PersistedDeliveries::default());
                    }
                    if let PersistedQueue::Ordinary(deliveries) = persisted {
                        deliveries.apply(delta);
                    }
                }
            }
            PopChange::Cut { queues } => {
                for (name, end) in queues {
                    match self.0.get_mut(&name) {
                        Some(PersistedQueue::Ordinary(persisted)) => {
                            persisted.next = persisted.next.min(end);
                            drop(persisted.open.split_off(&end));
                        }
                        Some(PersistedQueue::Ordered(delivery)) => delivery.truncate(end),
                        None => {}
                    }
                }
            }
        }
    }
}

/// Collects size-limited changes for the log. Each change is valid even if the later ones are lost.
#[derive(Debug, Default)]
pub struct PopChangeBatch {
    changes: Vec<PopChange>,
    replacements: Vec<(GroupQueue, Option<PersistedQueue>)>,
    deltas: Vec<QueueDelta>,
    items: usize,
    log_delay_ms: i64,
}

impl PopChangeBatch {
    /// A batch that logs a first delivery only once it is `log_delay_ms` old.
    pub fn new(log_delay_ms: i64) -> Self {
        Self { log_delay_ms, ..Self::default() }
    }

    /// Adds the part of a queue's state that the log is missing. An idle ordered queue that `is_unused` is removed from
    /// the log instead. Returns true if nothing more needs logging until the queue changes.
    pub fn add(
        &mut self,
        name: &GroupQueue,
        consumption: &mut PopQueueState,
        persisted: &PersistedQueues,
        is_unused: bool,
        now_ms: i64,
    ) -> bool {
        let (logged, is_idle) = (persisted.0.get(name), consumption.is_idle());
        match consumption {
            PopQueueState::Ordinary(deliveries) => {
                self.add_deliveries(name, deliveries, logged, now_ms);
                is_idle
            }
            PopQueueState::Ordered(queue) => {
                let desired = (!is_unused || !is_idle).then(|| PersistedQueue::Ordered(queue.clone()));
                let is_logged = logged == desired.as_ref();
                if !is_logged {
                    self.add_replacement(name, desired);
                }
                is_logged
            }
        }
    }

    /// Adds the whole state of a queue.
    pub fn add_replacement(&mut self, name: &GroupQueue, persisted: Option<PersistedQueue>) {
        self.replacements.push((name.clone(), persisted));
        // A replacement usually has at most 32 messages: those of one ordered delivery.
        if self.replacements.len() * 32 >= ITEMS_PER_CHANGE {
            self.finish_change();
        }
    }

    /// Adds a delta, split across changes as needed.
    fn add_delta(&mut self, name: &GroupQueue, since_ms: i64, start: u64, parts: Vec<OffsetRange>) {
        let empty = QueueDelta { queue: name.clone(), since_ms, begin: start, parts: Vec::new() };
        let mut next = empty.clone();
        for mut part in parts {
            loop {
                let free_items = ITEMS_PER_CHANGE.saturating_sub(self.items + 1);
                if free_items > 0 && part.open.len() <= free_items {
                    break;
                }
                let overflow = part.open.split_off(free_items.min(part.open.len()));
                if let Some(boundary) = overflow.first().map(|run| run.0) {
                    let rest = OffsetRange { from: boundary, to: part.to, open: overflow };
                    next.parts.push(OffsetRange { to: boundary, ..std::mem::replace(&mut part, rest) });
                }
                self.deltas.push(std::mem::replace(&mut next, empty.clone()));
                self.finish_change();
            }
            self.items += 1 + part.open.len();
            debug_assert!(self.items <= ITEMS_PER_CHANGE, "a range is split to fit into its change");
            next.parts.push(part);
        }
        self.items += 1;
        self.deltas.push(next);
        if self.items >= ITEMS_PER_CHANGE {
            self.finish_change();
        }
    }

    fn finish_change(&mut self) {
        let (replacements, deltas) =
            (std::mem::take(&mut self.replacements), std::mem::take(&mut self.deltas));
        if !replacements.is_empty() {
            self.changes.push(PopChange::Keep { queues: replacements });
        }
        if !deltas.is_empty() {
            self.changes.push(PopChange::Differ { queues: deltas });
        }
        self.items = 0;
    }

    /// The changes, in their order.
    pub fn into_changes(mut self) -> Vec<PopChange> {
        self.finish_change();
        self.changes
    }

    /// Adds the deliveries to an unordered group that the log does not have yet.
    pub fn add_deliveries(
        &mut self,
        name: &GroupQueue,
        deliveries: &mut Deliveries,
        persisted: Option<&PersistedQueue>,
        now_ms: i64,
    ) {
        let since_ms = deliveries.since_ms();
        let logged = match persisted {
            Some(PersistedQueue::Ordinary(logged)) if logged.since_ms == since_ms => Some(logged),
            Some(_) | None => None,
        };
        let start = deliveries.first_unacked();
        let from = logged.map_or(start, |logged| logged.next.max(start));
        // Skip recent first deliveries: fast consumers ack them before a failover could happen. Later offsets are
        // younger still, unless an earlier leader delivered them.
        let has_acked_ahead = deliveries.has_acked_ahead_from(from);
        let is_recent = |delivery: &Delivery| {
            !has_acked_ahead
                && delivery.count == 1
                && !delivery.is_back
                // A delivery in the future was made before a clock rollback.
                && (now_ms - self.log_delay_ms + 1..=now_ms).contains(&delivery.popped_ms)
        };
        let first_recent = deliveries.unacked_from(from).find(|(_, delivery)| is_recent(delivery));
        let to = first_recent.map_or_else(|| deliveries.next(), |(offset, _)| offset).max(from);
        if deliveries.unacked_from(start).next().is_none_or(|(offset, _)| offset >= to) {
            // Nothing unacked needs logging. The consumer offset suffices, plus `since_ms` while stale receipts may
            // exist.
            deliveries.record_logged(from);
            let is_needed = since_ms > now_ms - RECEIPT_TTL_MS;
            if is_needed && logged.is_none_or(|logged| !logged.open.is_empty()) {
                self.add_delta(name, since_ms, start, Vec::new());
            } else if !is_needed && persisted.is_some() {
                self.add_replacement(name, None);
            }
            return;
        }
        let is_logged =
            |offset, delivery| logged.and_then(|logged| logged.open.get(&offset)).copied() == delivery;
        let mut parts: Vec<OffsetRange> = Vec::new();
        for offset in deliveries.unlogged(from, is_logged) {
            match parts.last_mut().filter(|last| last.to == offset) {
                Some(last) => last.to += 1,
                None => parts.push(OffsetRange { from: offset, to: offset + 1, open: Vec::new() }),
            }
        }
        if from < to {
            parts.push(OffsetRange { from, to, open: Vec::new() });
        }
        debug_assert!(
            parts.windows(2).all(|two| two[0].to <= two[1].from),
            "the ranges of a delta ascend and do not overlap"
        );
        for part in &mut parts {
            part.open = runs(deliveries.unacked_from(part.from).take_while(|(offset, _)| *offset < part.to));
        }
        deliveries.record_logged(to);
        if !parts.is_empty() || logged.is_none() {
            self.add_delta(name, since_ms, start, parts);
        }
    }
}

#[cfg(test)]
#[path = "persisted_tests.rs"]
mod tests;
