//! The popped messages that retention has to keep, and where they lie in the log: themselves, or as copies.

use std::collections::BTreeMap;
use std::sync::Arc;

use progress::{Consumption, Delivery, Persisted, QueueName};
use protocol::topic::POP_COPIES;
use store::QueuePositions;

use super::in_progress::is_in_progress;
use super::table::PopTable;
use crate::request::unsigned;

/// A message is kept for so long after its invisible time. Then it is an ordinary message, like one in a retry topic: its group
/// may have no consumer any more.
const FETCHED_WITHIN_MS: i64 = 60_000;
/// No invisible time keeps the log for longer after a delivery.
const KEPT_MAX_MS: i64 = 24 * 60 * 60 * 1_000;

/// A message that waits for its redelivery to one group.
#[derive(Debug)]
pub(super) struct Retry {
    pub(super) name: Arc<QueueName>,
    pub(super) is_ordered: bool,
    pub(super) offset: u64,
    pub(super) last: Delivery,
    /// The offset of its copy, if it has moved.
    pub(super) copy: Option<u64>,
    pub(super) position: u64,
}

/// The messages of one queue that will be delivered to a group again unless they are acknowledged.
struct OpenQueue {
    is_ordered: bool,
    open: Vec<(u64, Delivery)>,
    /// The first message that was never delivered.
    next: u64,
}

/// Whether retention still keeps a message for the delivery after this one.
pub(crate) fn is_waiting(last: &Delivery, now_ms: i64) -> bool {
    now_ms < kept_until_ms(last).saturating_add(FETCHED_WITHIN_MS)
}

/// The end of the invisible time, as far as retention respects it.
pub(super) fn kept_until_ms(last: &Delivery) -> i64 {
    last.visible_ms.min(last.popped_ms.saturating_add(KEPT_MAX_MS))
}

/// Whether a consumer has returned the message, or has got it more than once.
pub(super) fn has_failed(last: &Delivery) -> bool {
    last.is_back || last.count > 1
}

impl PopTable {
    /// The position of the first message that waits for a redelivery; 0 if the log cannot be read now.
    pub(super) fn waiting_from(&self, queues: &dyn QueuePositions, now_ms: i64) -> u64 {
        let firsts = self.retries_before(queues, u64::MAX, 1, now_ms);
        firsts.iter().map(|retry| retry.position).min().unwrap_or(u64::MAX)
    }

    /// The retries before a position of the log: of each queue the first `count_max` that have moved, and as many that have not.
    pub(super) fn retries_before(
        &self,
        queues: &dyn QueuePositions,
        before: u64,
        count_max: usize,
        now_ms: i64,
    ) -> Vec<Retry> {
        let unreadable = self.copies.first_unreadable(queues).map(|(copy, _)| copy);
        let mut retries = Vec::new();
        for (name, OpenQueue { is_ordered, mut open, next }) in self.open_queues(now_ms) {
            let (min, name) = (queues.offsets(&name.topic, name.queue).start, Arc::new(name));
            let of_original = |offset| queues.needed_from(&name.topic, name.queue, offset);
            let of_copy = |copy| queues.needed_from(POP_COPIES, 0, copy);
            let copies = self.copies.look(queues, &name.topic, name.queue, |copies| Some(copies.clone()));
            let (copies, mut moved) = (copies.unwrap_or_default(), BTreeMap::new());
            open.retain(|&(offset, last)| {
                // A copy that precedes its original belongs to a deleted topic of the same name.
                let copy =
                    copies.get(&offset).filter(|copy| offset < min || of_copy(**copy) > of_original(offset));
                let copy = copy.or_else(|| unreadable.as_ref().filter(|_| offset < min));
                moved.extend(copy.map(|copy| (*copy, (offset, last))));
                copy.is_none() && offset >= min
            });
            // A first delivery counts only when the group has left its segment: otherwise a slow group at the start of the log would
            // hold all of its backlog, whatever `cleanFileForciblyEnable` says. An ordered group is here only after a failure.
            let reached = queues.segment_start(of_original(next));
            let (left, ahead) =
                open.split_at(open.partition_point(|(offset, _)| of_original(*offset) < reached));
            let retry = |(offset, last), copy: Option<u64>| {
                let position = copy.map_or_else(|| of_original(offset), of_copy);
                (position < before).then(|| Retry {
                    name: Arc::clone(&name),
                    is_ordered,
                    offset,
                    last,
                    copy,
                    position,
                })
            };
            let originals =
                left.iter().chain(ahead.iter().filter(|(_, last)| is_ordered || has_failed(last)));
            retries.extend(originals.map_while(|open| retry(*open, None)).take(count_max));
            retries
                .extend(moved.into_iter().map_while(|(copy, open)| retry(open, Some(copy))).take(count_max));
        }
        retries
    }

    /// The queues with waiting messages. The leader's own state counts, which the log gets a second later.
    fn open_queues(&self, now_ms: i64) -> BTreeMap<QueueName, OpenQueue> {
        let mut all = BTreeMap::new();
        let mut set = |name: &QueueName,
                       is_ordered,
                       next,
                       open: &mut dyn Iterator<Item = (u64, Delivery)>| {
            let committed = self.offsets.get(&name.group, &name.topic, name.queue).map_or(0, unsigned);
            let waits = |(offset, last): &(u64, Delivery)| *offset >= committed && is_waiting(last, now_ms);
            let open: Vec<_> = open.filter(waits).collect();
            if open.is_empty() || (is_ordered && is_in_progress(open.iter().map(|(_, last)| *last), now_ms)) {
                all.remove(name);
            } else {
                all.insert(name.clone(), OpenQueue { is_ordered, open, next });
            }
        };
        for (name, kept) in &self.kept.lock().0 {
            set(name, matches!(kept, Persisted::Ordered(_)), kept.delivered_to(), &mut kept.open());
        }
        for queue in [&self.noted, &self.watched].into_iter().flat_map(|changed| changed.lock().clone()) {
            let state = queue.lock();
            if !state.is_gone {
                let is_ordered = matches!(state.consumption, Consumption::Ordered(_));
                set(
                    &queue.name,
                    is_ordered,
                    state.consumption.handed_out(),
                    &mut state.consumption.all_open(),
                );
            }
        }
        all
    }
}
