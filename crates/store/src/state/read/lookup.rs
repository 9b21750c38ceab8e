//! Finds single messages: by physical offset, by offset in a queue, by time, by key.

use std::collections::HashSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::cold_reads::READ_AHEAD_REQUESTS;
use super::key_scope::{FileSelector, KeyScope};
use super::verified::VerifiedRead;
use super::verified_queue::{QueueSlot, VerifiedQueue};
use crate::commit_log::{IndexedProperties, LogReader, RECORD_HEAD_BYTES, StoredRecord, store_timestamp};
use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit};
use crate::error::StoreError;
use crate::index::{IndexQuery, KeyHash, TimeSpan};
use crate::state::StoreState;

/// At most this many messages are compared in one query: a very common key must not stall the broker.
const COMPARED_MAX: usize = 65_536;
/// The index has no sizes, so this much of each record is prefetched.
const ESTIMATED_RECORD_BYTES: u64 = 1_536;

/// Which message a search by time returns if several, or none, have exactly that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum TimeBoundary {
    /// The first message stored at or after the time; the end of the queue when there is none.
    #[default]
    Lower,
    /// The last message stored at or before the time; the start of the queue when there is none.
    Upper,
}

impl TimeBoundary {
    /// Whether a search for `timestamp` continues after a message stored at `stored`, which is `None` if retention
    /// removed it.
    pub(crate) fn is_before(self, stored: Option<i64>, timestamp: i64) -> bool {
        stored.is_none_or(|stored| stored < timestamp || (self == Self::Upper && stored == timestamp))
    }

    /// The result of a search that ended at `found`, in a queue that begins at `min`.
    pub(crate) fn offset(self, found: u64, min: u64) -> u64 {
        match self {
            Self::Lower => found,
            Self::Upper => found.saturating_sub(1).max(min),
        }
    }
}

/// Cached search for the log's first retained message. A Raft log may begin with many entries without messages.
#[derive(Debug, Default)]
pub(crate) struct FirstMessageCache {
    log_start: u64,
    scanned_to: u64,
    stored_at: Option<i64>,
}

/// A query by key.
#[derive(Debug, Clone, Copy)]
pub struct KeyQuery<'a> {
    /// The topic.
    pub topic: &'a str,
    /// A word of `KEYS`, or the unique key.
    pub key: &'a str,
    /// The most messages to return.
    pub count_max: usize,
    /// Stored at or after, in ms.
    pub begin: i64,
    /// Stored at or before, in ms.
    pub end: i64,
}

impl KeyQuery<'_> {
    /// The hash of topic and key.
    pub fn hash(&self) -> u64 {
        KeyHash::for_topic(self.topic).hash_key(self.key)
    }

    /// Whether the record matches the query's topic, key and time range.
    pub fn matches(&self, message: &[u8]) -> bool {
        StoredRecord::parse(message).is_some_and(|record| {
            record.topic == self.topic.as_bytes()
                && (self.begin..=self.end).contains(&record.store_timestamp)
                && IndexedProperties::parse(record.properties).has_key(self.key)
        })
    }
}

/// What a query found.
#[derive(Debug, Clone, Default)]
pub struct KeyResult {
    /// The records, newest first.
    pub messages: Vec<Bytes>,
    /// The store time of the newest indexed message.
    pub index_timestamp: i64,
    /// The physical offset of the newest indexed message.
    pub index_offset: u64,
    /// If the query reached its limit of index files, the position before which a follow-up query must search.
    pub next_before: Option<u64>,
}

impl StoreState {
    /// The visible message that starts at a physical offset, if any.
    pub(crate) fn message_at(&self, position: u64) -> Result<Option<Bytes>, StoreError> {
        VerifiedRead::new(self).message_at(position)
    }

    /// The message at an offset of a queue. One that is corrupt beyond repair counts as missing.
    pub(crate) fn message_in_queue(
        &self,
        queue: &ConsumeQueue,
        offset: u64,
    ) -> Result<Option<Bytes>, StoreError> {
        let Some(unit) = self.unit(queue, offset)? else { return Ok(None) };
        self.message_of(queue, offset, unit)
    }

    fn message_of(
        &self,
        queue: &ConsumeQueue,
        offset: u64,
        unit: ConsumeQueueUnit,
    ) -> Result<Option<Bytes>, StoreError> {
        match VerifiedQueue::new(self, queue, VerifiedRead::new(self)).message(offset, &[unit])? {
            QueueSlot::Message(message) => Ok(Some(message)),
            QueueSlot::Missing { .. } => Ok(None),
        }
    }

    pub(crate) fn store_time(&self, queue: &ConsumeQueue, offset: u64) -> Result<Option<i64>, StoreError> {
        let Some(unit) = self.unit(queue, offset)? else { return Ok(None) };
        self.time_of(self.message_of(queue, offset, unit)?, unit.physical_offset)
    }

    /// A message's store time. For a lost message, falls back to the unverified bytes at `position`, because `None`
    /// would sort before all others.
    fn time_of(&self, message: Option<Bytes>, position: u64) -> Result<Option<i64>, StoreError> {
        let head =
            match message.map_or_else(|| self.segments.read_best_effort(position, RECORD_HEAD_BYTES), Ok) {
                Err(_) if position < self.segments.start() => return Ok(None),
                head => head?,
            };
        Ok(store_timestamp(&head).filter(|stored| *stored >= 0))
    }

    /// The store time in the head of a unit's record, which may be corrupt. `None` if it cannot be read.
    fn unverified_time(&self, unit: ConsumeQueueUnit) -> Option<i64> {
        if unit.end() > self.applied() {
            return None;
        }
        store_timestamp(&self.segments.read_cached_or_exact(unit.physical_offset, RECORD_HEAD_BYTES).ok()?)
    }

    /// The store time of the message at `position`, adjusted for clock rollbacks.
    pub(crate) fn monotonic_store_time_at(&self, position: u64) -> Result<Option<i64>, StoreError> {
        let stored = self.time_of(self.message_at(position)?, position)?;
        Ok(stored.map(|stored| self.clock_rollbacks.read().search_time(position, stored)))
    }

    /// The store time of the log's first retained message.
    pub(crate) fn earliest_log_time(&self) -> Result<Option<i64>, StoreError> {
        let (start, end) = (self.segments.start(), self.applied());
        let mut first = self.first_message.lock();
        if first.log_start != start {
            *first = FirstMessageCache { log_start: start, scanned_to: start, stored_at: None };
        }
        if first.stored_at.is_none() && first.scanned_to < end {
            let mut reader = LogReader::new(&self.segments, first.scanned_to, end).skip_corrupt();
            reader.walk(&mut |message| {
                first.stored_at = Some(message.store_timestamp);
                Ok(false)
            })?;
            first.scanned_to = reader.position();
        }
        Ok(first.stored_at)
    }

    /// The first offset of a message stored at or after the time (LOWER), or after it (UPPER).
    pub(crate) fn search_by_time(
        &self,
        queue: &ConsumeQueue,
        timestamp: i64,
        boundary: TimeBoundary,
    ) -> Result<u64, StoreError> {
        let is_before = |unit: ConsumeQueueUnit, stored: Option<i64>| {
            let adjust = |stored| self.clock_rollbacks.read().search_time(unit.physical_offset, stored);
            boundary.is_before(stored.map(adjust), timestamp)
        };
        // Verifying a message reads its body, and on a replica its whole Raft entry. So search the records' heads first.
        let estimate = self.bisect(queue, &[], |_, unit| Ok(is_before(unit, self.unverified_time(unit))))?;
        // The two messages around a correct estimate confirm it. If corruption has misled it, this search continues.
        self.bisect(queue, &[estimate.saturating_sub(1), estimate], |offset, unit| {
            let message = self.message_of(queue, offset, unit)?;
            Ok(is_before(unit, self.time_of(message, unit.physical_offset)?))
        })
    }

    /// Binary search for the offset after the last message that `is_before` accepts. It tests the `guesses` first.
    fn bisect(
        &self,
        queue: &ConsumeQueue,
        guesses: &[u64],
        is_before: impl Fn(u64, ConsumeQueueUnit) -> Result<bool, StoreError>,
    ) -> Result<u64, StoreError> {
        let (mut high, mut low) = (queue.max_offset(), queue.min_offset());
        while low < high {
            let guess = guesses.iter().copied().find(|guess| (low..high).contains(guess));
            let middle = guess.unwrap_or(low + (high - low) / 2);
            // An offset without a message counts as the next message.
            let (mut offset, mut unit) = (middle, self.unit(queue, middle)?);
            if unit.is_none() {
                offset = queue.skip_hole(middle)?;
                unit = self.unit(queue, offset)?;
            }
            if offset < high && unit.map_or(Ok(true), |unit| is_before(offset, unit))? {
                low = offset + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    /// Messages by key, newest first. With `sent_to` it may omit messages that their producers sent to other topics.
    pub(crate) fn query(
        &self,
        query: &KeyQuery<'_>,
        sent_to: Option<KeyHash>,
        scope: &KeyScope,
    ) -> Result<KeyResult, StoreError> {
        let mut files = FileSelector::new(scope, &self.queues, query.topic);
        let Some(index) = self.index.as_ref().filter(|_| !files.is_empty()) else {
            return Ok(KeyResult::default());
        };
        let (mut messages, mut candidates, mut seen) = (Vec::new(), Vec::new(), HashSet::new());
        let mut compared = Ok(());
        let times = TimeSpan { first: query.begin, last: query.end };
        let index_query = IndexQuery { hash: query.hash(), sent_to, times, before: scope.positions.end };
        index.find(index_query, &mut |file| files.choose(file), &mut |position| {
            if messages.len() >= query.count_max || seen.len() >= COMPARED_MAX {
                return ControlFlow::Break(());
            }
            candidates.extend(seen.insert(position).then_some(position));
            if candidates.len() == READ_AHEAD_REQUESTS.min(query.count_max - messages.len()) {
                compared = self.matching(query, &candidates).map(|found| messages.extend(found));
                candidates.clear();
            }
            let needs_more = compared.is_ok() && messages.len() < query.count_max;
            if needs_more { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        compared?;
        messages.extend(self.matching(query, &candidates)?);
        let (index_timestamp, index_offset) = index.newest();
        Ok(KeyResult { messages, index_timestamp, index_offset, next_before: files.next_before() })
    }

    fn matching(&self, query: &KeyQuery<'_>, positions: &[u64]) -> Result<Vec<Bytes>, StoreError> {
        self.prefetch_records(positions.iter().map(|at| *at..at.saturating_add(ESTIMATED_RECORD_BYTES)));
        let mut messages = Vec::new();
        for position in positions {
            messages.extend(self.message_at(*position)?.filter(|message| query.matches(message)));
        }
        Ok(messages)
    }

    /// The consume queue entry at an offset, if it points to a retained message.
    pub(crate) fn unit(
        &self,
        queue: &ConsumeQueue,
        offset: u64,
    ) -> Result<Option<ConsumeQueueUnit>, StoreError> {
        if offset < queue.min_offset() || offset >= queue.max_offset() {
            return Ok(None);
        }
        match queue.unit(offset)? {
            Some(unit) if unit.is_unwritten() => Err(queue.mark_corrupt()),
            unit => Ok(unit.filter(ConsumeQueueUnit::is_message)),
        }
    }
}
