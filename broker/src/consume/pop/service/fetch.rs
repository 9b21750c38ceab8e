//! Finds messages for a pop.
//!
//! A queue is locked to *claim* (reserve) its messages, and again to deliver them; in between they are read. The leader builds a
//! queue's state from the replicated state when a request first needs it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::MutexGuard;
use progress::{Deliveries, Delivery, GroupQueue, PersistedQueue, PopClaim, PopQueueState};
use store::{GetStatus, PropertiesFilter, ReadRequest, ReadResult, TagsFilter};

use super::{PopRequest, PopService, requested_queues};
use crate::clients::{MixedFilterRead, SubscriptionFilter, split_records};
use crate::consume::pop::claimed::{ClaimedMessage, ClaimedRedelivery, FetchResult, QueueClaim, ReadState};
use crate::consume::pop::queue::{LiveQueueState, PopQueue};
use crate::error::BrokerError;
use crate::request::{fits_response, unsigned};
use crate::store_config::read_limits;

/// The most reads of one pop that match no message, before it yields the reader thread.
const EMPTY_READS_MAX: usize = 16;

/// A pop's request to one queue.
pub(super) struct QueueFetch<'a> {
    pop: &'a PopRequest,
    /// Set while the group's members have different filters: the read stops at a message that only another member wants.
    mixed: Option<&'a MixedFilterRead>,
    queue: &'a Arc<PopQueue>,
    /// The offset of the first message that the log still has.
    min: u64,
    /// Like `min`, but including messages that retention has copied and then deleted.
    retained_from: u64,
    end: u64,
    now_ms: i64,
    count_max: usize,
    /// Reading stops after this many bytes.
    bytes_max: usize,
    /// The bytes that the response has from other queues.
    bytes_used: usize,
}

/// Selects `percent` of all turns, spread evenly. Source: Knuth, "The Art of Computer Programming" 3, 6.4.
fn is_sampled(turn: u32, percent: u32) -> bool {
    const GOLDEN_RATIO: u32 = 0x9e37_79b9;
    (u64::from(turn.wrapping_mul(GOLDEN_RATIO)) * 100) >> u32::BITS < u64::from(percent)
}

/// The last delivered message in the persisted state of a queue.
struct LastDelivery {
    offset: u64,
    popped_ms: i64,
}

impl PopService {
    /// Takes messages for a pop, from one queue after the other.
    pub(super) fn fetch(
        self: &Arc<Self>,
        pop: &PopRequest,
        mixed: Option<&MixedFilterRead>,
        now_ms: i64,
    ) -> Result<FetchResult, BrokerError> {
        self.parts.table.count_unacked_of_unloaded_queues(now_ms);
        let mut fetched = FetchResult::default();
        let queues = pop.topic.read_queues();
        let first = self.rotation.fetch_add(1, Relaxed) as u32;
        let config = self.parts.config.get();
        // A queue's id is the priority of its messages.
        let is_by_priority = pop.topic.has_priorities() && is_sampled(first, pop.group.priority_percent());
        let order = (0..queues).map(|number| match (is_by_priority, config.broker.is_priority_ascending) {
            (true, true) => queues - 1 - number,
            (true, false) => number,
            (false, _) => first.wrapping_add(number) % queues,
        });
        let chosen: Vec<u32> = pop.queue.map_or_else(|| order.collect(), |queue| vec![queue]);
        // An ordered push consumer processes a response sequentially, but several responses concurrently.
        let takes_one_queue = pop.is_ordered && pop.owner.is_client();
        let bytes_max = read_limits(&config).memory_bytes_max;
        for id in chosen {
            // The first message always fits.
            let count_max =
                if fetched.bytes >= bytes_max { 0 } else { pop.count_max.saturating_sub(fetched.count) };
            if count_max == 0 || takes_one_queue && fetched.count > 0 {
                break;
            }
            let initial_offset = || self.initial_offset(pop, id);
            let Some(queue) =
                self.load_queue(pop.group_name(), pop.topic.name(), id, Some(&initial_offset), now_ms)?
            else {
                // The topic or the group has just been deleted.
                fetched.has_more = true;
                continue;
            };
            let store = &self.parts.store;
            let (min, end) = (store.min_offset(pop.topic.name(), id), store.max_offset(pop.topic.name(), id));
            let retained_from = min.min(self.first_copied_offset(pop.topic.name(), id));
            let fetch = QueueFetch {
                pop,
                mixed,
                queue: &queue,
                min,
                retained_from,
                end,
                now_ms,
                count_max,
                bytes_max: bytes_max - fetched.bytes,
                bytes_used: fetched.bytes,
            };
            let result = if pop.is_ordered {
                self.claim_ordered(&fetch, &mut fetched)
            } else {
                self.claim_unordered(&fetch, &mut fetched)
            };
            fetched.defer_remote_error(result)?;
        }
        Ok(fetched)
    }

    /// The offset of a queue's first message that retention may have copied; `u64::MAX` without any.
    pub(super) fn first_copied_offset(&self, topic: &str, queue: u32) -> u64 {
        self.parts.table.copies.first_copied_offset(self.parts.store.queue_positions(), topic, queue)
    }

    fn claim_unordered(
        self: &Arc<Self>,
        fetch: &QueueFetch<'_>,
        fetched: &mut FetchResult,
    ) -> Result<(), BrokerError> {
        let QueueFetch { queue, now_ms, end, .. } = *fetch;
        let claim = {
            let Some(mut state) = self.lock_for_claim(fetch, fetched) else { return Ok(()) };
            let deliveries = state.pop_state.make_unordered();
            // Skip what retention has deleted. Unacked messages with a copy stay.
            deliveries.ack_before(fetch.retained_from);
            deliveries.advance(fetch.min);
            let end = self.parts.table.budget.end_within_budget(queue, &mut state, end);
            let deliveries = state.pop_state.make_unordered();
            fetched.rest_count += deliveries.available(now_ms, end);
            deliveries.claim(now_ms, end, fetch.count_max)
        };
        let PopClaim { redeliveries: due, first_new_offset: from, is_busy } = claim;
        fetched.is_busy |= is_busy;
        if due.is_empty() && from.is_none() {
            return Ok(());
        }
        let mut claimed = QueueClaim::new(self, queue, false);
        claimed.read_range = from.map(|from| (from, from));
        let retries_max = fetch.pop.group.retries_max();
        let (dead, due): (Vec<_>, Vec<_>) =
            due.into_iter().partition(|(_, last)| last.attempts() > retries_max);
        claimed.redeliveries = unread_redeliveries(due);
        if !dead.is_empty() {
            let mut exhausted = QueueClaim::new(self, queue, false);
            exhausted.redeliveries = unread_redeliveries(dead);
            fetched.defer_remote_error(self.move_to_dead_letters(fetch.pop, exhausted))?;
        }
        let bytes = fetched.defer_remote_error(self.read_redeliveries(&mut claimed, Some(fetch)))?;
        let has_left_for_others = fetch.mixed.is_some_and(|mixed| leave_redeliveries(mixed, &mut claimed));
        if bytes < fetch.bytes_max {
            let read = self.read_new(fetch, &mut claimed, fetched);
            fetched.defer_remote_error(read)?;
        }
        claimed.skips_wakeup |=
            claimed.count() == 0 && (has_left_for_others || fetched.waits_for_object_store());
        fetched.add(claimed);
        Ok(())
    }

    /// Claims messages for an ordered group from the first unacked one, unless a consumer still holds any.
    fn claim_ordered(
        self: &Arc<Self>,
        fetch: &QueueFetch<'_>,
        fetched: &mut FetchResult,
    ) -> Result<(), BrokerError> {
        let QueueFetch { queue, now_ms, end, .. } = *fetch;
        let retries_max = fetch.pop.group.retries_max();
        let (from, exhausted, unacked) = {
            let Some(mut state) = self.lock_for_claim(fetch, fetched) else { return Ok(()) };
            let fifo = state.pop_state.make_ordered();
            if fifo.last.visible_ms() > now_ms {
                self.parts.table.mark_dirty(queue, &mut state);
                return Ok(());
            }
            let from = fifo.first_unacked().max(fetch.min);
            // Retention replaced these by copies before the group became ordered.
            let moved = fetch.retained_from..fetch.min;
            let exhausted = fifo
                .unacked()
                .filter(|(offset, last)| last.attempts() > retries_max || moved.contains(offset));
            let exhausted: Vec<(u64, Delivery)> = exhausted.collect();
            if from >= end {
                return Ok(());
            }
            let unacked = fifo.unacked().map(|(offset, _)| offset).filter(|offset| *offset >= from);
            let unacked: Vec<u64> = unacked.take(fetch.count_max).collect();
            state.is_claimed = true;
            (from, exhausted, unacked)
        };
        let mut claimed = QueueClaim::new(self, queue, true);
        if !exhausted.is_empty() {
            claimed.redeliveries = unread_redeliveries(exhausted);
            fetched.is_busy = true;
            return self.move_to_dead_letters(fetch.pop, claimed);
        }
        claimed.read_range = Some((from, from));
        let read = self
            .read_new(fetch, &mut claimed, fetched)
            .and_then(|()| self.read_unacked(fetch, &unacked, &mut claimed));
        if read.is_err() {
            // Otherwise the queue would skip the unacked messages as filtered out.
            (claimed.read_range, claimed.skips_wakeup) = (None, true);
        }
        read?;
        fetched.rest_count += end.saturating_sub(from);
        fetched.add(claimed);
        Ok(())
    }

    /// Ends the delivery at the first unacked message that this pop's filter rejects but an earlier pop's matched. Such a message
    /// is delivered alone, because later ones would be withheld with it and use up attempts.
    fn read_unacked(
        &self,
        fetch: &QueueFetch<'_>,
        unacked: &[u64],
        claim: &mut QueueClaim,
    ) -> Result<(), BrokerError> {
        let GroupQueue { topic, queue, .. } = &fetch.queue.name;
        let to = claim.read_range.map_or(0, |(_, to)| to);
        for &offset in unacked.iter().filter(|offset| **offset < to) {
            if let Err(at) = claim.fresh.binary_search_by_key(&offset, |fresh| fresh.offset)
                && let Some(record) = self.message(topic, *queue, offset)?
            {
                claim.fresh.insert(at, ClaimedMessage::new(record)?);
                claim.fresh.truncate(at.max(1));
                break;
            }
        }
        Ok(())
    }

    /// Locks a queue if a pop may claim from it now. Otherwise records the reason in `fetched`.
    fn lock_for_claim<'a>(
        &self,
        fetch: &QueueFetch<'a>,
        fetched: &mut FetchResult,
    ) -> Option<MutexGuard<'a, LiveQueueState>> {
        let QueueFetch { queue, now_ms, .. } = *fetch;
        let mut state = queue.lock();
        if state.is_obsolete || state.is_claimed {
            fetched.has_more |= state.is_obsolete;
            fetched.is_busy |= state.is_claimed;
            return None;
        }
        (state.last_used_ms, state.has_consumer) = (now_ms, true);
        let filter = &fetch.pop.filter;
        if state.filter.as_ref() != Some(filter) {
            state.filter = filter.is_small_enough_to_cache().then(|| Arc::clone(filter));
        }
        self.parts.table.reconcile_offset(queue, &mut state);
        let next = state.pop_state.delivered_end().max(fetch.min);
        state.pause =
            state.pause.filter(|pause| next < pause.before_offset && self.parts.runtime.now() < pause.until);
        state.pause.is_none().then_some(state)
    }

    /// Reads messages for redelivery and returns their bytes. For a pop, it stops when the response is full.
    pub(super) fn read_redeliveries(
        &self,
        claim: &mut QueueClaim,
        fetch: Option<&QueueFetch<'_>>,
    ) -> Result<usize, BrokerError> {
        let GroupQueue { topic, queue, .. } = &claim.queue.name;
        if claim.redeliveries.len() > 1 {
            self.parts.store.prefetch(
                topic,
                *queue,
                claim.redeliveries.iter().map(|redelivery| redelivery.offset),
            );
        }
        let mut bytes = 0;
        for redelivery in &mut claim.redeliveries {
            if fetch.is_some_and(|fetch| bytes >= fetch.bytes_max) {
                break;
            }
            let record =
                self.message(topic, *queue, redelivery.offset).inspect_err(|_| claim.skips_wakeup = true)?;
            let more = record.as_ref().map_or(0, Bytes::len);
            if fetch.is_some_and(|fetch| !fits_response(fetch.bytes_used + bytes, more)) {
                break;
            }
            bytes += more;
            redelivery.read = record.map_or(ReadState::Deleted, ReadState::Found);
        }
        Ok(bytes)
    }

    /// Reads until a message matches.
    fn read_new(
        &self,
        fetch: &QueueFetch<'_>,
        claim: &mut QueueClaim,
        fetched: &mut FetchResult,
    ) -> Result<(), BrokerError> {
        let Some((from, mut at)) = claim.read_range else { return Ok(()) };
        let count_max = fetch.count_max.saturating_sub(claim.count()).max(1);
        for _ in 0..EMPTY_READS_MAX {
            if at >= fetch.end || !claim.fresh.is_empty() {
                break;
            }
            let GroupQueue { group, topic, queue } = &fetch.queue.name;
            let mut read = self.read(fetch, at, count_max)?;
            if !fits_response(fetch.bytes_used + claim.bytes(), read.bytes) {
                break;
            }
            let stop = fetch
                .mixed
                .and_then(|mixed| self.parts.clients.apply_mixed_filter_read(group, topic, mixed, &mut read));
            for record in split_records(&read.slices).filter(|record| fetch.pop.tags.matches(record)) {
                claim.fresh.push(ClaimedMessage::new(record)?);
            }
            if read.next_begin_offset <= at {
                fetched.left_for_others.extend(stop.map(|record| (*queue, record)));
                return Ok(());
            }
            at = read.next_begin_offset;
            claim.read_range = Some((from, at));
        }
        fetched.has_more |= at < fetch.end && claim.fresh.is_empty();
        Ok(())
    }

    fn read(&self, fetch: &QueueFetch<'_>, offset: u64, count_max: usize) -> Result<ReadResult, BrokerError> {
        let filter = fetch.mixed.map_or(&fetch.pop.filter, |mixed| &mixed.read_filter);
        let tags = |tags_code: i64| filter.matches_tags(tags_code);
        let by_properties =
            filter.needs_whole_message().then(|| Arc::clone(filter) as Arc<dyn PropertiesFilter>);
        let mut read = self.read_queue(&ReadRequest {
            topic: fetch.pop.topic.name(),
            queue_id: fetch.queue.name.queue,
            queue_offset: offset,
            count_max,
            bytes_max: None,
            tags: matches!(**filter, SubscriptionFilter::Tags(_)).then_some(&tags as &TagsFilter<'_>),
            properties: by_properties.as_ref(),
        })?;
        if matches!(read.status, GetStatus::OffsetOverflowOne | GetStatus::OffsetOverflowBadly) {
            read.next_begin_offset = offset;
        }
        Ok(read)
    }

    /// Whether a pop would find something. This changes nothing: it neither creates the group, nor takes a queue from a consumer.
    pub(super) fn has_messages(&self, pop: &PopRequest, now_ms: i64) -> Result<bool, BrokerError> {
        self.parts.table.count_unacked_of_unloaded_queues(now_ms);
        let (group, topic) = (pop.group_name(), pop.topic.name());
        if self.is_past_expired_queue(pop) {
            return Ok(self.parts.store.max_offset(topic, 0) > 0);
        }
        for id in requested_queues(&pop.topic, pop.queue) {
            let end = self.parts.store.max_offset(topic, id);
            let committed = self.parts.offsets.get(group, topic, id).map(unsigned);
            let has_messages = if let Some(queue) = self.parts.table.find(group, topic, id) {
                let mut state = queue.lock();
                self.parts.table.reconcile_offset(&queue, &mut state);
                let end = self.parts.table.budget.end_within_budget(&queue, &mut state, end);
                state.pop_state.has_available(pop.attempt_id(), now_ms, end)
            } else {
                let name = GroupQueue { group: group.into(), topic: topic.into(), queue: id };
                match self.load_state(&name, committed)? {
                    Some(mut loaded) => loaded.has_available(pop.attempt_id(), now_ms, end),
                    None => self.parts.store.min_offset(topic, id) < end,
                }
            };
            if has_messages {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Finds or loads the leader's state of a group's queue. `None` if the topic or group does not exist, or if the
    /// group is new and there is no `initial_offset`.
    pub(in crate::consume::pop) fn load_queue(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
        initial_offset: Option<&dyn Fn() -> u64>,
        now_ms: i64,
    ) -> Result<Option<Arc<PopQueue>>, BrokerError> {
        let table = &self.parts.table;
        loop {
            if let Some(queue) = table.find(group, topic, queue) {
                return Ok(Some(queue));
            }
            let generation = table.generation();
            if self.topic(topic).is_none() || self.parts.groups.find(group).is_none() {
                return Ok(None);
            }
            let name = GroupQueue { group: group.into(), topic: topic.into(), queue };
            let committed = self.parts.offsets.get(group, topic, queue).map(unsigned);
            let pop_state = match (self.load_state(&name, committed)?, initial_offset) {
                (Some(loaded), _) => loaded,
                // Deliveries of a deleted group of the same name no longer count.
                (None, Some(initial_offset)) => {
                    PopQueueState::Ordinary(Deliveries::new(initial_offset(), now_ms - 1))
                }
                (None, None) => return Ok(None),
            };
            if let Some(queue) = table.add(generation, name, pop_state, now_ms)? {
                // The log must record the group's initial offset.
                table.mark_dirty(&queue, &mut queue.lock());
                return Ok(Some(queue));
            }
        }
    }

    /// Builds a queue's state from the replicated state. The larger of the popped and the committed offset wins.
    pub(super) fn load_state(
        &self,
        name: &GroupQueue,
        committed: Option<u64>,
    ) -> Result<Option<PopQueueState>, BrokerError> {
        let persisted = match self.parts.table.persisted_queue(name) {
            Some(PersistedQueue::Ordinary(persisted)) => {
                let last = persisted
                    .open
                    .last_key_value()
                    .map(|(offset, last)| LastDelivery { offset: *offset, popped_ms: last.popped_ms });
                let is_valid = self.belongs_to_queue(name, persisted.next, last)?;
                is_valid.then(|| {
                    PopQueueState::Ordinary(Deliveries::from_persisted(
                        persisted.next,
                        persisted.since_ms,
                        persisted.open,
                    ))
                })
            }
            Some(PersistedQueue::Ordered(fifo)) => {
                let message = fifo
                    .end()
                    .checked_sub(1)
                    .map(|offset| LastDelivery { offset, popped_ms: fifo.last.popped_ms });
                let message = message.filter(|last| last.popped_ms > 0);
                let is_valid = self.belongs_to_queue(name, fifo.end(), message)?;
                is_valid.then_some(PopQueueState::Ordered(fifo))
            }
            None => None,
        };
        Ok(match (persisted, committed) {
            (Some(mut persisted), committed) => {
                persisted.ack_before(committed.unwrap_or(0));
                Some(persisted)
            }
            (None, Some(committed)) => Some(PopQueueState::Ordinary(Deliveries::new(committed, 0))),
            (None, None) => None,
        })
    }

    /// Whether persisted deliveries belong to this queue, and not to a deleted topic of the same name.
    fn belongs_to_queue(
        &self,
        name: &GroupQueue,
        next: u64,
        last: Option<LastDelivery>,
    ) -> Result<bool, BrokerError> {
        if next > self.parts.store.max_offset(&name.topic, name.queue) {
            return Ok(false);
        }
        last.map_or(Ok(true), |LastDelivery { offset, popped_ms }| {
            self.was_stored_before(&name.topic, name.queue, offset, popped_ms)
        })
    }

    /// Whether the message at this offset was stored before a pop at this time. True for a message that retention has deleted.
    pub(super) fn was_stored_before(
        &self,
        topic: &str,
        queue: u32,
        offset: u64,
        popped_ms: i64,
    ) -> Result<bool, BrokerError> {
        let stored_ms = self.parts.store.store_time(topic, queue, offset)?;
        Ok(stored_ms.is_none_or(|stored_ms| stored_ms <= popped_ms))
    }
}

/// Releases the redeliveries that are for members with another filter; returns whether there were any. A remoting
/// client would ack them unprocessed.
fn leave_redeliveries(mixed: &MixedFilterRead, claim: &mut QueueClaim) -> bool {
    let mut has_left_for_others = false;
    for redelivery in &mut claim.redeliveries {
        if let ReadState::Found(record) = &redelivery.read
            && mixed.must_leave_to_other_member(record)
        {
            has_left_for_others = true;
            redelivery.read = ReadState::Pending;
        }
    }
    has_left_for_others
}

fn unread_redeliveries(deliveries: impl IntoIterator<Item = (u64, Delivery)>) -> Vec<ClaimedRedelivery> {
    deliveries
        .into_iter()
        .map(|(offset, last)| ClaimedRedelivery { offset, last, read: ReadState::Pending })
        .collect()
}
