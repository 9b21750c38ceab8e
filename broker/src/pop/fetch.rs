//! Finds messages for a pop.
//!
//! A queue is locked to claim its messages, and again to deliver them; in between they are read. The leader
//! builds its state of a queue from the log's tables, when a request first needs it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use parking_lot::MutexGuard;
use progress::{Claim, Consumption, Deliveries, Delivery, Persisted, QueueName};
use store::{GetStatus, PropertiesFilter, ReadRequest, ReadResult, TagsFilter};

use super::claimed::{Again, Claimed, Found, Fresh, Read};
use super::popper::{Pop, Popper, asked_queues};
use super::queue::{PopQueue, QueueState};
use crate::client::{MixedRead, Wanted, records};
use crate::error::BrokerError;
use crate::request::{fits_response, unsigned};
use crate::store_config::read_limits;

/// The most reads of one pop that find no wanted message. Then other pops get their turn on the reader threads.
const LOOKS_MAX: usize = 16;

/// A pop's request to one queue.
pub(super) struct QueueFetch<'a> {
    pop: &'a Pop,
    /// `None` unless the group's filter changes.
    mixed: Option<&'a MixedRead>,
    queue: &'a Arc<PopQueue>,
    /// The offset of the first message that the log still has.
    min: u64,
    /// The same with the copies of messages that have moved forward.
    kept_from: u64,
    /// The offset of the next message.
    end: u64,
    now_ms: i64,
    /// The most messages.
    room: usize,
    /// No further message is read once this many bytes were.
    bytes_max: usize,
    /// The bytes that the response has from other queues.
    bytes_used: usize,
}

/// Whether a turn is among so many percent of all, which are spread evenly. Source: Knuth, "The Art of Computer Programming" 3, 6.4.
fn is_among(turn: u32, percent: u32) -> bool {
    const GOLDEN_RATIO: u32 = 0x9e37_79b9;
    (u64::from(turn.wrapping_mul(GOLDEN_RATIO)) * 100) >> u32::BITS < u64::from(percent)
}

impl Popper {
    /// Takes messages for a pop, from one queue after the other.
    pub(super) fn look(
        self: &Arc<Self>,
        pop: &Pop,
        mixed: Option<&MixedRead>,
        now_ms: i64,
    ) -> Result<Found, BrokerError> {
        self.parts.table.count_dormant(now_ms);
        let mut found = Found::default();
        let queues = pop.topic.read_queues();
        let first = self.turn.fetch_add(1, Relaxed) as u32;
        let config = self.parts.config.get();
        // The number of a queue is the priority of its messages.
        let is_by_priority = pop.topic.has_priorities() && is_among(first, pop.group.priority_percent());
        let order = (0..queues).map(|number| match (is_by_priority, config.broker.is_priority_ascending) {
            (true, true) => queues - 1 - number,
            (true, false) => number,
            (false, _) => first.wrapping_add(number) % queues,
        });
        let chosen: Vec<u32> = pop.queue.map_or_else(|| order.collect(), |queue| vec![queue]);
        // A push consumer processes the messages of an ordered response one after the other, and its responses concurrently.
        let takes_one_queue = pop.is_ordered && pop.held_by.is_client();
        let bytes_max = read_limits(&config).memory_bytes_max;
        for id in chosen {
            // The first message always fits.
            let room = if found.bytes >= bytes_max { 0 } else { pop.count_max.saturating_sub(found.count) };
            if room == 0 || takes_one_queue && found.count > 0 {
                break;
            }
            let begin = || self.begin(pop, id);
            let Some(queue) = self.queue(pop.group_name(), pop.topic.name(), id, Some(&begin), now_ms)?
            else {
                // Topic or group were deleted a moment ago.
                found.has_more = true;
                continue;
            };
            let store = &self.parts.store;
            let (min, end) = (store.min_offset(pop.topic.name(), id), store.max_offset(pop.topic.name(), id));
            let kept_from = min.min(self.first_copied(pop.topic.name(), id));
            let asked = QueueFetch {
                pop,
                mixed,
                queue: &queue,
                min,
                kept_from,
                end,
                now_ms,
                room,
                bytes_max: bytes_max - found.bytes,
                bytes_used: found.bytes,
            };
            let taken = if pop.is_ordered {
                self.take_in_order(&asked, &mut found)
            } else {
                self.take(&asked, &mut found)
            };
            found.unless_remote(taken)?;
        }
        Ok(found)
    }

    /// The offset of a queue's first message that may have a copy; `u64::MAX` without any.
    pub(super) fn first_copied(&self, topic: &str, queue: u32) -> u64 {
        self.parts.table.copies.first_copied(self.parts.store.queue_positions(), topic, queue)
    }

    /// Takes messages for an ordinary group: redeliveries, and new ones.
    fn take(self: &Arc<Self>, asked: &QueueFetch<'_>, found: &mut Found) -> Result<(), BrokerError> {
        let QueueFetch { queue, now_ms, end, .. } = *asked;
        let claim = {
            let Some(mut state) = self.lock_to_take(asked, found) else { return Ok(()) };
            let deliveries = state.consumption.ordinary();
            deliveries.done_before(asked.kept_from);
            deliveries.advance(asked.min);
            let end = self.parts.table.budget.visible_end(queue, &mut state, end);
            let deliveries = state.consumption.ordinary();
            found.rest += deliveries.available(now_ms, end);
            deliveries.claim(now_ms, end, asked.room)
        };
        let Claim { again, from, is_busy } = claim;
        found.is_busy |= is_busy;
        if again.is_empty() && from.is_none() {
            return Ok(());
        }
        let mut taken = Claimed::new(self, queue, false);
        taken.read = from.map(|from| (from, from));
        let retries_max = asked.pop.group.retries_max();
        let (dead, again): (Vec<_>, Vec<_>) =
            again.into_iter().partition(|(_, last)| last.attempts() > retries_max);
        taken.again = again.into_iter().map(not_read).collect();
        if !dead.is_empty() {
            let mut tried_out = Claimed::new(self, queue, false);
            tried_out.again = dead.into_iter().map(not_read).collect();
            found.unless_remote(self.move_to_dead_letters(asked.pop, tried_out))?;
        }
        let bytes = found.unless_remote(self.read_again(&mut taken, Some(asked)))?;
        let has_left = asked.mixed.is_some_and(|mixed| leave_redeliveries(mixed, &mut taken));
        if bytes < asked.bytes_max {
            let read = self.read_new(asked, &mut taken, found);
            found.unless_remote(read)?;
        }
        taken.is_quiet |= taken.count() == 0 && (has_left || found.waits_for_object_store());
        found.add(taken);
        Ok(())
    }

    /// Takes messages for an ordered group: everything from the first message on that is not done, unless a consumer still holds
    /// one.
    fn take_in_order(self: &Arc<Self>, asked: &QueueFetch<'_>, found: &mut Found) -> Result<(), BrokerError> {
        let QueueFetch { queue, now_ms, end, .. } = *asked;
        let retries_max = asked.pop.group.retries_max();
        let (from, tried_out, open) = {
            let Some(mut state) = self.lock_to_take(asked, found) else { return Ok(()) };
            let fifo = state.consumption.ordered();
            if fifo.last.visible_ms() > now_ms {
                self.parts.table.note(queue, &mut state);
                return Ok(());
            }
            let from = fifo.first_open().max(asked.min);
            // These have moved before the group began to consume in order.
            let moved = asked.kept_from..asked.min;
            let tried_out =
                fifo.open().filter(|(offset, last)| last.attempts() > retries_max || moved.contains(offset));
            let tried_out: Vec<(u64, Delivery)> = tried_out.collect();
            if from >= end {
                return Ok(());
            }
            let open = fifo.open().map(|(offset, _)| offset).filter(|offset| *offset >= from);
            let open: Vec<u64> = open.take(asked.room).collect();
            state.is_taken = true;
            (from, tried_out, open)
        };
        let mut taken = Claimed::new(self, queue, true);
        if !tried_out.is_empty() {
            taken.again = tried_out.into_iter().map(not_read).collect();
            found.is_busy = true;
            return self.move_to_dead_letters(asked.pop, taken);
        }
        taken.read = Some((from, from));
        let read =
            self.read_new(asked, &mut taken, found).and_then(|()| self.read_open(asked, &open, &mut taken));
        if read.is_err() {
            // Otherwise the queue would skip the open messages as unwanted.
            (taken.read, taken.is_quiet) = (None, true);
        }
        read?;
        found.rest += end.saturating_sub(from);
        found.add(taken);
        Ok(())
    }

    /// Ends the delivery at the first open message that the pop's filter has left out: an earlier pop wanted it. Such a message is
    /// delivered alone, because a consumer that withholds it also withholds those behind it, which would lose their attempts.
    fn read_open(
        &self,
        asked: &QueueFetch<'_>,
        open: &[u64],
        taken: &mut Claimed,
    ) -> Result<(), BrokerError> {
        let QueueName { topic, queue, .. } = &asked.queue.name;
        let to = taken.read.map_or(0, |(_, to)| to);
        for &offset in open.iter().filter(|offset| **offset < to) {
            if let Err(at) = taken.fresh.binary_search_by_key(&offset, |fresh| fresh.offset)
                && let Some(record) = self.message(topic, *queue, offset)?
            {
                taken.fresh.insert(at, Fresh::new(record)?);
                taken.fresh.truncate(at.max(1));
                break;
            }
        }
        Ok(())
    }

    /// Locks a queue if a pop may take messages from it now. Otherwise `found` gets the reason.
    fn lock_to_take<'a>(
        &self,
        asked: &QueueFetch<'a>,
        found: &mut Found,
    ) -> Option<MutexGuard<'a, QueueState>> {
        let QueueFetch { queue, now_ms, .. } = *asked;
        let mut state = queue.lock();
        if state.is_gone || state.is_taken {
            found.has_more |= state.is_gone;
            found.is_busy |= state.is_taken;
            return None;
        }
        (state.used_ms, state.has_consumer) = (now_ms, true);
        let wanted = &asked.pop.wanted;
        if state.filter.as_ref() != Some(wanted) {
            state.filter = wanted.is_small().then(|| Arc::clone(wanted));
        }
        self.parts.table.agree(queue, &mut state);
        let next = state.consumption.handed_out().max(asked.min);
        state.pause =
            state.pause.filter(|pause| next < pause.before_offset && self.parts.runtime.now() < pause.until);
        state.pause.is_none().then_some(state)
    }

    /// Reads messages for redelivery and returns their bytes. For a pop, it stops when the response is full.
    pub(super) fn read_again(
        &self,
        taken: &mut Claimed,
        asked: Option<&QueueFetch<'_>>,
    ) -> Result<usize, BrokerError> {
        let QueueName { topic, queue, .. } = &taken.queue.name;
        if taken.again.len() > 1 {
            self.parts.store.will_read(topic, *queue, taken.again.iter().map(|again| again.offset));
        }
        let mut bytes = 0;
        for again in &mut taken.again {
            if asked.is_some_and(|asked| bytes >= asked.bytes_max) {
                break;
            }
            let record = self.message(topic, *queue, again.offset).inspect_err(|_| taken.is_quiet = true)?;
            let more = record.as_ref().map_or(0, Bytes::len);
            if asked.is_some_and(|asked| !fits_response(asked.bytes_used + bytes, more)) {
                break;
            }
            bytes += more;
            again.read = record.map_or(Read::Deleted, Read::Found);
        }
        Ok(bytes)
    }

    /// Reads new messages until one is wanted.
    fn read_new(
        &self,
        asked: &QueueFetch<'_>,
        taken: &mut Claimed,
        found: &mut Found,
    ) -> Result<(), BrokerError> {
        let Some((from, mut at)) = taken.read else { return Ok(()) };
        let room = asked.room.saturating_sub(taken.count()).max(1);
        for _ in 0..LOOKS_MAX {
            if at >= asked.end || !taken.fresh.is_empty() {
                break;
            }
            let QueueName { group, topic, queue } = &asked.queue.name;
            let mut read = self.read(asked, at, room)?;
            if !fits_response(asked.bytes_used + taken.bytes(), read.bytes) {
                break;
            }
            let stop =
                asked.mixed.and_then(|mixed| self.parts.clients.apply_mixed(group, topic, mixed, &mut read));
            for record in records(&read.slices).filter(|record| asked.pop.tags.matches(record)) {
                taken.fresh.push(Fresh::new(record)?);
            }
            if read.next_begin_offset <= at {
                found.left.extend(stop.map(|record| (*queue, record)));
                return Ok(());
            }
            at = read.next_begin_offset;
            taken.read = Some((from, at));
        }
        found.has_more |= at < asked.end && taken.fresh.is_empty();
        Ok(())
    }

    fn read(&self, asked: &QueueFetch<'_>, offset: u64, count_max: usize) -> Result<ReadResult, BrokerError> {
        let wanted = asked.mixed.map_or(&asked.pop.wanted, |mixed| &mixed.wanted);
        let tags = |tags_code: i64| wanted.matches_tags(tags_code);
        let by_properties = wanted.reads_messages().then(|| Arc::clone(wanted) as Arc<dyn PropertiesFilter>);
        let mut read = self.read_queue(&ReadRequest {
            topic: asked.pop.topic.name(),
            queue_id: asked.queue.name.queue,
            queue_offset: offset,
            count_max,
            bytes_max: None,
            tags: matches!(**wanted, Wanted::Tags(_)).then_some(&tags as &TagsFilter<'_>),
            properties: by_properties.as_ref(),
        })?;
        if matches!(read.status, GetStatus::OffsetOverflowOne | GetStatus::OffsetOverflowBadly) {
            read.next_begin_offset = offset;
        }
        Ok(read)
    }

    /// Whether a pop would find something. This changes nothing: it neither creates the group, nor takes a queue from a consumer.
    pub(super) fn is_there(&self, pop: &Pop, now_ms: i64) -> Result<bool, BrokerError> {
        self.parts.table.count_dormant(now_ms);
        let (group, topic) = (pop.group_name(), pop.topic.name());
        if self.has_outlived_its_queue(pop) {
            return Ok(self.parts.store.max_offset(topic, 0) > 0);
        }
        for id in asked_queues(&pop.topic, pop.queue) {
            let end = self.parts.store.max_offset(topic, id);
            let committed = self.parts.offsets.get(group, topic, id).map(unsigned);
            let is_there = if let Some(queue) = self.parts.table.find(group, topic, id) {
                let mut state = queue.lock();
                self.parts.table.agree(&queue, &mut state);
                let end = self.parts.table.budget.visible_end(&queue, &mut state, end);
                state.consumption.has_some(pop.attempt_id(), now_ms, end)
            } else {
                let name = QueueName { group: group.into(), topic: topic.into(), queue: id };
                match self.known(&name, committed)? {
                    Some(mut known) => known.has_some(pop.attempt_id(), now_ms, end),
                    None => self.parts.store.min_offset(topic, id) < end,
                }
            };
            if is_there {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The leader's state of a group's queue. A new group begins at `begin`; without `begin` the result is `None`,
    /// and also if the topic or the group does not exist.
    pub(super) fn queue(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
        begin: Option<&dyn Fn() -> u64>,
        now_ms: i64,
    ) -> Result<Option<Arc<PopQueue>>, BrokerError> {
        let table = &self.parts.table;
        loop {
            if let Some(queue) = table.find(group, topic, queue) {
                return Ok(Some(queue));
            }
            let era = table.era();
            if self.topic(topic).is_none() || self.parts.groups.find(group).is_none() {
                return Ok(None);
            }
            let name = QueueName { group: group.into(), topic: topic.into(), queue };
            let committed = self.parts.offsets.get(group, topic, queue).map(unsigned);
            let consumption = match (self.known(&name, committed)?, begin) {
                (Some(known), _) => known,
                // Deliveries of a deleted group of the same name no longer count.
                (None, Some(begin)) => Consumption::Ordinary(Deliveries::at(begin(), now_ms - 1)),
                (None, None) => return Ok(None),
            };
            if let Some(queue) = table.add(era, name, consumption, now_ms)? {
                // The log must know from now on where the group begins.
                table.note(&queue, &mut queue.lock());
                return Ok(Some(queue));
            }
        }
    }

    /// A queue's state in the log's tables: of the popped and the committed offset, the larger counts.
    pub(super) fn known(
        &self,
        name: &QueueName,
        committed: Option<u64>,
    ) -> Result<Option<Consumption>, BrokerError> {
        let kept = match self.parts.table.kept(name) {
            Some(Persisted::Ordinary(kept)) => {
                let last = kept.open.last_key_value().map(|(offset, last)| (*offset, last.popped_ms));
                let is_right = self.is_of_queue(name, kept.next, last)?;
                is_right.then(|| Consumption::Ordinary(Deliveries::kept(kept.next, kept.since_ms, kept.open)))
            }
            Some(Persisted::Ordered(fifo)) => {
                let message = fifo.end().checked_sub(1).map(|offset| (offset, fifo.last.popped_ms));
                let message = message.filter(|(_, popped_ms)| *popped_ms > 0);
                let is_right = self.is_of_queue(name, fifo.end(), message)?;
                is_right.then_some(Consumption::Ordered(fifo))
            }
            None => None,
        };
        Ok(match (kept, committed) {
            (Some(mut kept), committed) => {
                kept.done_before(committed.unwrap_or(0));
                Some(kept)
            }
            (None, Some(committed)) => Some(Consumption::Ordinary(Deliveries::at(committed, 0))),
            (None, None) => None,
        })
    }

    /// Whether deliveries belong to this queue, and not to one of a deleted topic of the same name.
    fn is_of_queue(
        &self,
        name: &QueueName,
        next: u64,
        last: Option<(u64, i64)>,
    ) -> Result<bool, BrokerError> {
        if next > self.parts.store.max_offset(&name.topic, name.queue) {
            return Ok(false);
        }
        last.map_or(Ok(true), |(offset, popped_ms)| self.is_older(&name.topic, name.queue, offset, popped_ms))
    }

    /// Whether the message at this offset was stored before a pop at this time. True for a message that the log has deleted.
    pub(super) fn is_older(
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

/// Gives back the redeliveries that are for members with another filter; returns whether there were any. A remoting client would
/// acknowledge them unseen.
fn leave_redeliveries(mixed: &MixedRead, taken: &mut Claimed) -> bool {
    let mut has_left = false;
    for again in &mut taken.again {
        if let Read::Found(record) = &again.read
            && mixed.stops_at(record)
        {
            has_left = true;
            again.read = Read::NotYet;
        }
    }
    has_left
}

fn not_read((offset, last): (u64, Delivery)) -> Again {
    Again { offset, last, read: Read::NotYet }
}
