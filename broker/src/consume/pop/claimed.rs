//! Messages that a pop has *claimed* (reserved in their queue while it reads them) but not yet delivered.
//!
//! Invariant: no other pop gets claimed messages. Dropping a claim releases the undelivered ones, however the pop
//! ended.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use progress::{AckAction, Delivery, FifoQueue, PopQueueState};
use protocol::MessageError;
use protocol::message::{MessageView, patch_reconsume_times};
use store::{PendingDownload, StoreError};

use super::pop_result::PopDelivery;
use super::queue::{LiveQueueState, PopQueue};
use super::service::PopService;
use super::table::ordered_delivery_change;
use crate::consume::pull::QueueRead;
use crate::error::BrokerError;
use crate::request::pending_download;
use crate::state::Change;

#[derive(Debug)]
pub(super) struct ClaimedRedelivery {
    pub(super) offset: u64,
    /// The message's last delivery.
    pub(super) last: Delivery,
    pub(super) read: ReadState,
}

#[derive(Debug)]
pub(super) enum ReadState {
    Pending,
    Found(Bytes),
    /// Retention has deleted the message.
    Deleted,
}

/// A message that the group has never received, or an ordered group's next message.
#[derive(Debug)]
pub(super) struct ClaimedMessage {
    pub(super) offset: u64,
    stored_ms: i64,
    pub(super) record: Bytes,
}

impl ClaimedMessage {
    pub(super) fn new(record: Bytes) -> Result<Self, MessageError> {
        let MessageView { queue_offset: offset, store_timestamp: stored_ms, .. } =
            MessageView::parse(&record)?;
        Ok(Self { offset, stored_ms, record })
    }
}

/// The messages that a pop has taken from one queue.
#[derive(Debug)]
pub(super) struct QueueClaim {
    pop_service: Arc<PopService>,
    pub(super) queue: Arc<PopQueue>,
    pub(super) redeliveries: Vec<ClaimedRedelivery>,
    pub(super) fresh: Vec<ClaimedMessage>,
    /// The offset range read for new messages; `None` while another pop reads them.
    pub(super) read_range: Option<(u64, u64)>,
    is_ordered: bool,
    /// Set if the pop retries immediately or could not read the messages, so no other pop needs waking.
    pub(super) skips_wakeup: bool,
    is_finished: bool,
}

impl QueueClaim {
    /// The caller must have claimed the messages in the queue's state. `is_ordered` is set for an ordered group.
    pub(super) fn new(pop_service: &Arc<PopService>, queue: &Arc<PopQueue>, is_ordered: bool) -> Self {
        Self {
            pop_service: Arc::clone(pop_service),
            queue: Arc::clone(queue),
            redeliveries: Vec::new(),
            fresh: Vec::new(),
            read_range: None,
            is_ordered,
            skips_wakeup: false,
            is_finished: false,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.redeliveries.iter().filter(|redelivery| matches!(redelivery.read, ReadState::Found(_))).count()
            + self.fresh.len()
    }

    /// Whether its new messages are far from the end of the queue.
    fn is_backlog(&self) -> bool {
        let (Some(first), Some((from, to))) = (self.fresh.first(), self.read_range) else { return false };
        let parts = &self.pop_service.parts;
        parts.backlog_read_throttle.is_backlog(QueueRead {
            first: &first.record,
            bytes: self.fresh.iter().map(|fresh| fresh.record.len()).sum(),
            offsets: to.saturating_sub(from),
            offsets_left: parts
                .store
                .max_offset(&self.queue.name.topic, self.queue.name.queue)
                .saturating_sub(to),
        })
    }

    pub(super) fn bytes(&self) -> usize {
        let sizes = self
            .redeliveries
            .iter()
            .map(|redelivery| if let ReadState::Found(record) = &redelivery.read { record.len() } else { 0 });
        sizes.chain(self.fresh.iter().map(|fresh| fresh.record.len())).sum()
    }

    /// Whether any message was claimed or skipped.
    fn has_progress(&self) -> bool {
        !self.redeliveries.is_empty()
            || !self.fresh.is_empty()
            || self.read_range.is_some_and(|(from, to)| to > from)
    }

    fn popped_ms(&self) -> i64 {
        let redelivery =
            self.redeliveries.iter().map(|redelivery| redelivery.last.popped_ms.saturating_add(1));
        redelivery.chain(self.fresh.iter().map(|fresh| fresh.stored_ms)).max().unwrap_or(0)
    }

    /// Applies `change` unless the queue's state is obsolete, and wakes the next pop if messages remain.
    fn finish(&mut self, change: impl FnOnce(&mut Self, &mut LiveQueueState)) {
        debug_assert!(!self.is_finished, "a claim is delivered or released only once");
        self.is_finished = true;
        let (pop_service, queue) = (Arc::clone(&self.pop_service), Arc::clone(&self.queue));
        let parts = &pop_service.parts;
        let has_progress = self.has_progress();
        let end = parts.store.max_offset(&queue.name.topic, queue.name.queue);
        let mut state = queue.lock();
        if state.is_obsolete {
            return;
        }
        debug_assert!(!self.is_ordered || state.is_claimed, "an ordered queue stays claimed during a read");
        change(self, &mut state);
        let end = parts.table.budget.end_within_budget(&queue, &mut state, end);
        let has_more = state.pop_state.has_available(None, parts.runtime.unix_ms(), end);
        parts.table.mark_dirty(&queue, &mut state);
        drop(state);
        if has_more && has_progress && !self.skips_wakeup {
            parts.pending_pops.wake(&queue.name.topic, &queue.name.group, queue.name.queue);
        }
    }

    fn deliver(mut self, attempt: Option<&str>, delivered: &mut PopDelivery) -> Option<Change> {
        let visible_ms = delivered.popped_ms.saturating_add(delivered.invisible_ms);
        let mut change = None;
        self.finish(|claim, state| {
            if claim.is_ordered {
                change = claim.deliver_in_order(state, attempt, visible_ms, delivered);
            } else {
                claim.deliver_unordered(state, visible_ms, delivered);
            }
        });
        change
    }

    fn deliver_unordered(
        &mut self,
        state: &mut LiveQueueState,
        visible_ms: i64,
        delivered: &mut PopDelivery,
    ) {
        let PopQueueState::Ordinary(deliveries) = &mut state.pop_state else { return };
        let popped_ms = delivered.popped_ms;
        let mut offsets = Vec::with_capacity(self.count());
        for ClaimedRedelivery { offset, last, read } in self.redeliveries.drain(..) {
            match read {
                ReadState::Found(record) if deliveries.redeliver(offset, last, popped_ms, visible_ms) => {
                    delivered.add(with_reconsume_times(&record, last.attempts()), last.attempts());
                    delivered.has_uncounted_redelivery |= last.attempts() == 0;
                    offsets.push(offset);
                }
                ReadState::Found(_) => {}
                ReadState::Pending => deliveries.release_claim(offset, last),
                ReadState::Deleted => drop(deliveries.acknowledge(offset, last.popped_ms)),
            }
        }
        for fresh in self.fresh.drain(..) {
            if deliveries.deliver(fresh.offset, popped_ms, visible_ms) {
                delivered.add(fresh.record, 0);
                offsets.push(fresh.offset);
            }
        }
        if let Some((_, to)) = self.read_range.take() {
            deliveries.end_read(to);
        }
        if !delivered.owner.is_unnamed() {
            offsets.iter().for_each(|offset| deliveries.set_owner(*offset, delivered.owner));
        }
        delivered.offsets.push((self.queue.name.queue, offsets));
    }

    /// Returns the change that logs the delivery, and with it the group's consumer offset.
    fn deliver_in_order(
        &mut self,
        state: &mut LiveQueueState,
        attempt: Option<&str>,
        visible_ms: i64,
        delivered: &mut PopDelivery,
    ) -> Option<Change> {
        state.is_claimed = false;
        let PopQueueState::Ordered(fifo) = &mut state.pop_state else { return None };
        // Late acknowledgements may have arrived during the read.
        let first_unacked = fifo.first_unacked();
        self.fresh.retain(|fresh| fresh.offset >= first_unacked);
        let offsets: Vec<u64> = self.fresh.iter().map(|fresh| fresh.offset).collect();
        if offsets.is_empty() {
            return None;
        }
        let was_unacked = |offset: &u64| fifo.last.find(*offset).is_some_and(|message| !message.is_done);
        let is_uncounted =
            |offset: &u64| fifo.last.next_count(*offset, 0, fifo.is_same_attempt(attempt)) == 0;
        delivered.has_uncounted_redelivery |=
            offsets.iter().any(|offset| was_unacked(offset) && is_uncounted(offset));
        fifo.deliver(attempt, delivered.owner, &offsets, delivered.popped_ms, visible_ms);
        let counts = fifo.last.messages.iter().map(|message| message.count);
        for (ClaimedMessage { record, .. }, count) in self.fresh.drain(..).zip(counts) {
            delivered.add(if count == 0 { record } else { with_reconsume_times(&record, count) }, count);
        }
        delivered.offsets.push((self.queue.name.queue, offsets));
        Some(ordered_delivery_change(&self.queue.name, fifo))
    }

    /// Acks the first `done` messages, which are dead-lettered. The others become visible after `retry_ms`.
    pub(super) fn finish_dead_letters(mut self, done: usize, retry_ms: i64) {
        let now_ms = self.pop_service.parts.runtime.unix_ms();
        self.finish(|claim, state| {
            state.is_claimed &= !claim.is_ordered;
            for (number, redelivery) in claim.redeliveries.iter().enumerate() {
                let action = if number < done { AckAction::Done } else { AckAction::RetryAfter(retry_ms) };
                state.pop_state.apply_ack(redelivery.offset, redelivery.last.popped_ms, action, now_ms);
            }
        });
    }

    /// Releases the messages for the next pop.
    fn release(&mut self) {
        self.finish(|claim, state| {
            state.is_claimed &= !claim.is_ordered;
            let to =
                claim.read_range.take().map(|(_, to)| claim.fresh.first().map_or(to, |first| first.offset));
            match &mut state.pop_state {
                PopQueueState::Ordinary(deliveries) if !claim.is_ordered => {
                    for redelivery in &claim.redeliveries {
                        match redelivery.read {
                            ReadState::Deleted => {
                                deliveries.acknowledge(redelivery.offset, redelivery.last.popped_ms);
                            }
                            ReadState::Pending | ReadState::Found(_) => {
                                deliveries.release_claim(redelivery.offset, redelivery.last)
                            }
                        }
                    }
                    if let Some(to) = to {
                        deliveries.end_read(to);
                    }
                }
                // No message before this offset matches the filter.
                PopQueueState::Ordered(delivery) if claim.is_ordered => {
                    if let Some(to) = to.filter(|to| *to > delivery.first_unacked()) {
                        *delivery = FifoQueue::new(to);
                    }
                }
                PopQueueState::Ordinary(_) | PopQueueState::Ordered(_) => {}
            }
        });
    }
}

impl Drop for QueueClaim {
    fn drop(&mut self) {
        if !self.is_finished {
            self.release();
        }
    }
}

/// What a pop has found so far.
#[derive(Debug, Default)]
pub(super) struct FetchResult {
    claims: Vec<QueueClaim>,
    pub(super) count: usize,
    pub(super) bytes: usize,
    /// The number of available messages in the visited queues.
    pub(super) rest_count: u64,
    /// Whether another pop is reading one of the queues.
    pub(super) is_busy: bool,
    /// Whether no visited message matched, and there are more to visit.
    pub(super) has_more: bool,
    /// The download from the object store that a queue's next messages wait for.
    pub(super) download: Option<PendingDownload>,
    /// The object store's error for one of the queues.
    pub(super) failure: Option<BrokerError>,
    /// New messages that only another member's filter matches, with their queue ids.
    pub(super) left_for_others: Vec<(u32, Bytes)>,
}

impl FetchResult {
    /// Stores an object store error, a pending download or a pending repair, because these block only some messages. Returns any
    /// other error.
    pub(super) fn defer_remote_error<T: Default>(
        &mut self,
        read: Result<T, BrokerError>,
    ) -> Result<T, BrokerError> {
        let download = read.as_ref().err().and_then(pending_download);
        match read {
            Err(_) if download.is_some() => self.download = download,
            Err(error @ BrokerError::Store(StoreError::Remote { .. })) => self.failure = Some(error),
            read => return read,
        }
        Ok(T::default())
    }

    pub(super) fn is_backlog(&self) -> bool {
        self.claims.iter().any(QueueClaim::is_backlog)
    }

    /// The longest throttling delay at which each of the backlogs still shrinks.
    pub(super) fn delay_max(&self) -> Option<Duration> {
        let delays = self.claims.iter().filter(|claim| claim.is_backlog()).filter_map(|claim| {
            let (from, to) = claim.read_range?;
            let parts = &claim.pop_service.parts;
            parts.backlog_read_throttle.delay_max(
                &parts.store,
                &claim.queue.name.topic,
                claim.queue.name.queue,
                to.saturating_sub(from),
            )
        });
        delays.min()
    }

    pub(super) fn waits_for_object_store(&self) -> bool {
        self.download.is_some() || self.failure.is_some()
    }

    pub(super) fn add(&mut self, claim: QueueClaim) {
        self.bytes += claim.bytes();
        self.count += claim.count();
        self.claims.push(claim);
    }

    /// Releases all claims without waking other pops, because this one retries immediately.
    pub(super) fn release_quietly(mut self) {
        self.claims.iter_mut().for_each(|claim| claim.skips_wakeup = true);
    }

    /// The pop time, which identifies this delivery: at least each new message's store time, and later than any earlier
    /// delivery.
    pub(super) fn popped_ms(&self, now_ms: i64) -> i64 {
        self.claims.iter().map(QueueClaim::popped_ms).max().unwrap_or(0).max(now_ms)
    }

    /// Delivers all messages. Returns the changes that must be in the log first.
    pub(super) fn deliver(self, attempt: Option<&str>, delivered: &mut PopDelivery) -> Vec<Change> {
        let changes = self.claims.into_iter().filter_map(|claim| claim.deliver(attempt, delivered)).collect();
        delivered.rest_count = self.rest_count.saturating_sub(delivered.messages.len() as u64);
        changes
    }
}

/// A copy of a message with the number of its earlier deliveries.
pub(crate) fn with_reconsume_times(record: &[u8], count: u32) -> Bytes {
    let mut copy = BytesMut::from(record);
    patch_reconsume_times(&mut copy, count);
    copy.freeze()
}
