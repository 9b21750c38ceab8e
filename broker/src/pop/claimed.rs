//! Messages that a pop has read and not delivered yet.
//!
//! Always true: no other pop gets them meanwhile. Messages that are not delivered are returned when this is dropped, whatever
//! ended the pop.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use progress::{Answer, Consumption, Delivery, FifoQueue};
use protocol::MessageError;
use protocol::message::{MessageView, patch_reconsume_times};
use store::{Download, StoreError};

use super::popped::Delivered;
use super::popper::Popper;
use super::queue::{PopQueue, QueueState};
use super::table::fifo_change;
use crate::error::BrokerError;
use crate::message::QueueRead;
use crate::state::Change;

/// A message for redelivery.
#[derive(Debug)]
pub(super) struct Again {
    pub(super) offset: u64,
    /// Its last delivery.
    pub(super) last: Delivery,
    pub(super) read: Read,
}

/// The outcome of reading a message from the log.
#[derive(Debug)]
pub(super) enum Read {
    NotYet,
    Found(Bytes),
    /// The log has deleted the message.
    Deleted,
}

/// A new message of the group, or an ordered group's next one.
#[derive(Debug)]
pub(super) struct Fresh {
    pub(super) offset: u64,
    stored_ms: i64,
    pub(super) record: Bytes,
}

impl Fresh {
    pub(super) fn new(record: Bytes) -> Result<Self, MessageError> {
        let MessageView { queue_offset: offset, store_timestamp: stored_ms, .. } =
            MessageView::parse(&record)?;
        Ok(Self { offset, stored_ms, record })
    }
}

/// The messages that a pop has taken from one queue.
#[derive(Debug)]
pub(super) struct Claimed {
    popper: Arc<Popper>,
    pub(super) queue: Arc<PopQueue>,
    pub(super) again: Vec<Again>,
    pub(super) fresh: Vec<Fresh>,
    /// The range in which new messages were read; `None` when another pop reads them.
    pub(super) read: Option<(u64, u64)>,
    is_in_order: bool,
    /// Set when the pop looks again at once, or could not read the messages: no other pop has to be woken for them.
    pub(super) is_quiet: bool,
    is_over: bool,
}

impl Claimed {
    /// The caller has claimed the messages, for an ordered group if `is_in_order`.
    pub(super) fn new(popper: &Arc<Popper>, queue: &Arc<PopQueue>, is_in_order: bool) -> Self {
        Self {
            popper: Arc::clone(popper),
            queue: Arc::clone(queue),
            again: Vec::new(),
            fresh: Vec::new(),
            read: None,
            is_in_order,
            is_quiet: false,
            is_over: false,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.again.iter().filter(|again| matches!(again.read, Read::Found(_))).count() + self.fresh.len()
    }

    /// Whether its new messages are far from the end of the queue.
    fn is_backlog(&self) -> bool {
        let (Some(first), Some((from, to))) = (self.fresh.first(), self.read) else { return false };
        let parts = &self.popper.parts;
        parts.backlog_reads.is_backlog(QueueRead {
            first: &first.record,
            bytes: self.fresh.iter().map(|fresh| fresh.record.len()).sum(),
            offsets: to.saturating_sub(from),
            offsets_left: parts
                .store
                .max_offset(&self.queue.name.topic, self.queue.name.queue)
                .saturating_sub(to),
        })
    }

    /// The bytes of the messages that were read.
    pub(super) fn bytes(&self) -> usize {
        let again = self
            .again
            .iter()
            .map(|again| if let Read::Found(record) = &again.read { record.len() } else { 0 });
        again.chain(self.fresh.iter().map(|fresh| fresh.record.len())).sum()
    }

    /// Whether any message was processed.
    fn has_progress(&self) -> bool {
        !self.again.is_empty() || !self.fresh.is_empty() || self.read.is_some_and(|(from, to)| to > from)
    }

    fn popped_ms(&self) -> i64 {
        let again = self.again.iter().map(|again| again.last.popped_ms.saturating_add(1));
        again.chain(self.fresh.iter().map(|fresh| fresh.stored_ms)).max().unwrap_or(0)
    }

    /// Changes the queue, unless it is gone, and wakes the next pop if messages are left for it.
    fn end(&mut self, change: impl FnOnce(&mut Self, &mut QueueState)) {
        self.is_over = true;
        let (popper, queue) = (Arc::clone(&self.popper), Arc::clone(&self.queue));
        let parts = &popper.parts;
        let has_progress = self.has_progress();
        let end = parts.store.max_offset(&queue.name.topic, queue.name.queue);
        let mut state = queue.lock();
        if state.is_gone {
            return;
        }
        change(self, &mut state);
        let end = parts.table.budget.visible_end(&queue, &mut state, end);
        let has_more = state.consumption.has_some(None, parts.runtime.unix_ms(), end);
        parts.table.note(&queue, &mut state);
        drop(state);
        if has_more && has_progress && !self.is_quiet {
            parts.waiting.wake(&queue.name.topic, &queue.name.group, queue.name.queue);
        }
    }

    /// Delivers these messages to the pop's consumer.
    fn deliver(mut self, attempt: Option<&str>, delivered: &mut Delivered) -> Option<Change> {
        let visible_ms = delivered.popped_ms.saturating_add(delivered.invisible_ms);
        let mut change = None;
        self.end(|taken, state| {
            if taken.is_in_order {
                change = taken.deliver_in_order(state, attempt, visible_ms, delivered);
            } else {
                taken.deliver_ordinary(state, visible_ms, delivered);
            }
        });
        change
    }

    fn deliver_ordinary(&mut self, state: &mut QueueState, visible_ms: i64, delivered: &mut Delivered) {
        let Consumption::Ordinary(deliveries) = &mut state.consumption else { return };
        let popped_ms = delivered.popped_ms;
        let mut offsets = Vec::with_capacity(self.count());
        for Again { offset, last, read } in self.again.drain(..) {
            match read {
                Read::Found(record) if deliveries.deliver_again(offset, last, popped_ms, visible_ms) => {
                    delivered.add(delivered_again(&record, last.attempts()), last.attempts());
                    delivered.has_uncounted |= last.attempts() == 0;
                    offsets.push(offset);
                }
                Read::Found(_) => {}
                Read::NotYet => deliveries.give_back(offset, last),
                Read::Deleted => drop(deliveries.acknowledge(offset, last.popped_ms)),
            }
        }
        for fresh in self.fresh.drain(..) {
            if deliveries.deliver(fresh.offset, popped_ms, visible_ms) {
                delivered.add(fresh.record, 0);
                offsets.push(fresh.offset);
            }
        }
        if let Some((_, to)) = self.read.take() {
            deliveries.end_read(to);
        }
        if !delivered.held_by.is_unnamed() {
            offsets.iter().for_each(|offset| deliveries.hold(*offset, delivered.held_by));
        }
        delivered.offsets.push((self.queue.name.queue, offsets));
    }

    /// The change contains the delivery, and with it the group's consumer offset.
    fn deliver_in_order(
        &mut self,
        state: &mut QueueState,
        attempt: Option<&str>,
        visible_ms: i64,
        delivered: &mut Delivered,
    ) -> Option<Change> {
        state.is_taken = false;
        let Consumption::Ordered(fifo) = &mut state.consumption else { return None };
        // Late acknowledgements may have arrived while this was read.
        let first_open = fifo.first_open();
        self.fresh.retain(|fresh| fresh.offset >= first_open);
        let offsets: Vec<u64> = self.fresh.iter().map(|fresh| fresh.offset).collect();
        if offsets.is_empty() {
            return None;
        }
        let was_open = |offset: &u64| fifo.last.find(*offset).is_some_and(|message| !message.is_done);
        let is_uncounted = |offset: &u64| fifo.last.next_count((*offset, 0), fifo.is_of(attempt)) == 0;
        delivered.has_uncounted |= offsets.iter().any(|offset| was_open(offset) && is_uncounted(offset));
        fifo.deliver((attempt, delivered.held_by), &offsets, delivered.popped_ms, visible_ms);
        let counts = fifo.last.messages.iter().map(|message| message.count);
        for (Fresh { record, .. }, count) in self.fresh.drain(..).zip(counts) {
            delivered.add(if count == 0 { record } else { delivered_again(&record, count) }, count);
        }
        delivered.offsets.push((self.queue.name.queue, offsets));
        Some(fifo_change(&self.queue.name, fifo))
    }

    /// Marks the first `done` messages, which are in the dead letter queue, as done. The others become visible after `retry_ms`.
    pub(super) fn end_dead_letters(mut self, done: usize, retry_ms: i64) {
        let now_ms = self.popper.parts.runtime.unix_ms();
        self.end(|taken, state| {
            state.is_taken &= !taken.is_in_order;
            for (number, again) in taken.again.iter().enumerate() {
                let answer = if number < done { Answer::Done } else { Answer::After(retry_ms) };
                state.consumption.answer(again.offset, again.last.popped_ms, answer, now_ms);
            }
        });
    }

    /// Returns the messages, so that the next pop may take them.
    fn give_back(&mut self) {
        self.end(|taken, state| {
            state.is_taken &= !taken.is_in_order;
            let to = taken.read.take().map(|(_, to)| taken.fresh.first().map_or(to, |first| first.offset));
            match &mut state.consumption {
                Consumption::Ordinary(deliveries) if !taken.is_in_order => {
                    for again in &taken.again {
                        match again.read {
                            Read::Deleted => {
                                deliveries.acknowledge(again.offset, again.last.popped_ms);
                            }
                            Read::NotYet | Read::Found(_) => deliveries.give_back(again.offset, again.last),
                        }
                    }
                    if let Some(to) = to {
                        deliveries.end_read(to);
                    }
                }
                // No message before this offset is wanted.
                Consumption::Ordered(delivery) if taken.is_in_order => {
                    if let Some(to) = to.filter(|to| *to > delivery.first_open()) {
                        *delivery = FifoQueue::at(to);
                    }
                }
                Consumption::Ordinary(_) | Consumption::Ordered(_) => {}
            }
        });
    }
}

impl Drop for Claimed {
    fn drop(&mut self) {
        if !self.is_over {
            self.give_back();
        }
    }
}

/// What a pop has found so far.
#[derive(Debug, Default)]
pub(super) struct Found {
    taken: Vec<Claimed>,
    /// The number of messages.
    pub(super) count: usize,
    pub(super) bytes: usize,
    /// The number of available messages in the visited queues.
    pub(super) rest: u64,
    /// Whether another pop reads one of the queues now.
    pub(super) is_busy: bool,
    /// Whether no visited message is wanted, and there are more to visit.
    pub(super) has_more: bool,
    /// The download that a queue's next messages wait for.
    pub(super) download: Option<Download>,
    /// Why the object store does not give those of a queue.
    pub(super) failure: Option<BrokerError>,
    /// The new messages that the pop has left to members with another filter, with their queues.
    pub(super) left: Vec<(u32, Bytes)>,
}

impl Found {
    /// Keeps an error of the object store, or a pending repair: these hold up only some messages. Returns any other.
    pub(super) fn unless_remote<T: Default>(
        &mut self,
        read: Result<T, BrokerError>,
    ) -> Result<T, BrokerError> {
        let download = read.as_ref().err().and_then(BrokerError::download);
        match read {
            Err(_) if download.is_some() => self.download = download,
            Err(error @ BrokerError::Store(StoreError::Remote { .. })) => self.failure = Some(error),
            read => return read,
        }
        Ok(T::default())
    }

    pub(super) fn is_backlog(&self) -> bool {
        self.taken.iter().any(Claimed::is_backlog)
    }

    /// The longest delay with which each of its backlogs still shrinks.
    pub(super) fn pace(&self) -> Option<Duration> {
        let paces = self.taken.iter().filter(|taken| taken.is_backlog()).filter_map(|taken| {
            let (from, to) = taken.read?;
            let parts = &taken.popper.parts;
            parts.backlog_reads.pace(
                &parts.store,
                &taken.queue.name.topic,
                taken.queue.name.queue,
                to.saturating_sub(from),
            )
        });
        paces.min()
    }

    /// Whether the object store holds up some messages.
    pub(super) fn waits_for_object_store(&self) -> bool {
        self.download.is_some() || self.failure.is_some()
    }

    pub(super) fn add(&mut self, taken: Claimed) {
        self.bytes += taken.bytes();
        self.count += taken.count();
        self.taken.push(taken);
    }

    /// Returns everything without waking other pops, because this one looks again at once.
    pub(super) fn go_on(mut self) {
        self.taken.iter_mut().for_each(|taken| taken.is_quiet = true);
    }

    /// The time that identifies this delivery: no message is younger, and no earlier delivery of one has the same time.
    pub(super) fn popped_ms(&self, now_ms: i64) -> i64 {
        self.taken.iter().map(Claimed::popped_ms).max().unwrap_or(0).max(now_ms)
    }

    /// Delivers all messages. Returns the changes that must be in the log first.
    pub(super) fn deliver(self, attempt: Option<&str>, delivered: &mut Delivered) -> Vec<Change> {
        let changes = self.taken.into_iter().filter_map(|taken| taken.deliver(attempt, delivered)).collect();
        delivered.rest = self.rest.saturating_sub(delivered.messages.len() as u64);
        changes
    }
}

/// A copy of a message with the number of its earlier deliveries.
pub(crate) fn delivered_again(record: &[u8], count: u32) -> Bytes {
    let mut copy = BytesMut::from(record);
    patch_reconsume_times(&mut copy, count);
    copy.freeze()
}
