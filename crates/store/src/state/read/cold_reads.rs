//! Read-ahead for records that are not in the page cache.
//!
//! A volume limits both bandwidth and IOPS. A single queue prefetches only its own records, many at a time. When many
//! readers need the same 1 MiB "part" of the log, it is prefetched whole. Invariant: prefetching is advisory and never
//! changes a read's result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crate::commit_log::PAGE_BYTES;
use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit};
use crate::state::StoreState;

/// Records with no more than this between them are read together: one fetch for all costs a third of one fetch for each.
pub(super) const MERGED_GAP_BYTES_MAX: u64 = 16 << 10;

/// The most disk requests that one reader's read-ahead issues.
pub const READ_AHEAD_REQUESTS: usize = 64;
/// Further limits on one reader's read-ahead. A unit is a consume queue entry.
const READ_AHEAD_UNITS: usize = 1_024;
const READ_AHEAD_BYTES: u64 = 4 << 20;
const READ_AHEAD_PARTS: usize = 16;
/// A longer range ends at a multiple of this. Otherwise each pull of a dense backlog would add a request of its own small size.
const STEP_BYTES: u64 = 128 << 10;

/// With 3,000 IOPS and 125 MiB/s, reading one part takes as long as `PART_REQUESTS` small requests.
const PART_BYTES: u64 = 1 << 20;
const PART_REQUESTS: f64 = 24.0;
/// A part is read whole only for at least this many queues or lookups.
const READERS_MIN: usize = 12;
/// Readers within this distance find each other's parts in the page cache.
const NEAR_BYTES: u64 = 256 << 20;
/// Readers and parts are evicted after about this time.
const TRACKING_TTL: Duration = Duration::from_secs(2);

/// The recent reads from the disk.
#[derive(Debug, Default)]
pub(crate) struct ColdReads {
    /// By a hash of the queue's name.
    readers: BTreeMap<u64, ColdReader>,
    /// By page number: the first reader with a request that ends in it.
    first_readers: BTreeMap<u64, u64>,
    /// By part number: the pages that lookups (reads of single messages) have read.
    lookups: BTreeMap<u64, BTreeSet<u64>>,
    /// The parts that were prefetched whole.
    prefetched_parts: BTreeSet<u64>,
    expires_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct ColdReader {
    position: u64,
    requests_per_part: f64,
    seen_at: Instant,
}

impl ColdReads {
    /// How many of a reader's requests reach the disk. The queues of a topic that is written in bursts share their pages.
    fn count_unshared(&mut self, queue_hash: u64, requests: &[Range<u64>]) -> usize {
        let pages = requests.iter().map(|request| request.end.div_ceil(PAGE_BYTES));
        pages.filter(|page| *self.first_readers.entry(*page).or_insert(queue_hash) == queue_hash).count()
    }

    /// Records a reader. Returns whether whole parts would serve it and its neighbours faster than separate requests.
    fn add_reader(&mut self, queue_hash: u64, reader: ColdReader) -> bool {
        self.readers.insert(queue_hash, reader);
        let near =
            self.readers.values().filter(|other| other.position.abs_diff(reader.position) <= NEAR_BYTES);
        let mut requests = 0.0;
        near.zip(1..).any(|(other, count): (_, usize)| {
            requests += other.requests_per_part;
            count >= READERS_MIN && requests >= PART_REQUESTS
        })
    }

    /// Records a lookup. Returns whether its part should be prefetched whole.
    fn add_lookup(&mut self, position: u64, now: Instant) -> bool {
        self.expire(now);
        let pages = self.lookups.entry(position / PART_BYTES).or_default();
        pages.insert(position / PAGE_BYTES);
        pages.len() >= READERS_MIN
    }

    fn expire(&mut self, now: Instant) {
        if self.expires_at.is_none_or(|at| at <= now) {
            self.expires_at = Some(now + TRACKING_TTL);
            self.readers.retain(|_, reader| now < reader.seen_at + TRACKING_TTL);
            self.first_readers.clear();
            self.lookups.clear();
            self.prefetched_parts.clear();
        }
    }
}

impl StoreState {
    /// Prefetches a queue's records from `from` on. Returns the middle offset, which triggers the next read-ahead.
    pub(super) fn read_ahead(&self, queue: &ConsumeQueue, from: u64) -> u64 {
        let mut units = Vec::new();
        let _reported_by_the_read = queue.units(from, READ_AHEAD_UNITS, &mut units);
        let records = units.iter().take_while(|unit| unit.is_message()).map(ConsumeQueueUnit::range);
        let (requests, mut count) = merge(records);
        if self.has_many_readers(queue, &requests) {
            let part_of = |unit: &ConsumeQueueUnit| unit.physical_offset / PART_BYTES;
            let parts = units[..count].chunk_by(|left, right| part_of(left) == part_of(right));
            count = 0;
            for units in parts.take(READ_AHEAD_PARTS) {
                self.prefetch_part(part_of(&units[0]));
                count += units.len();
            }
        } else {
            requests.into_iter().for_each(|request| self.prefetch_range(request));
        }
        let (middle, end) = (from + count as u64 / 2, from + count as u64);
        queue.read_ahead_at.store(if end < queue.max_offset() { middle } else { u64::MAX }, Relaxed);
        middle
    }

    /// Continues the read-ahead for a consumer that has read these offsets, even if all were in the page cache.
    pub(super) fn continue_read_ahead(&self, queue: &ConsumeQueue, read: Range<u64>) {
        if read.contains(&queue.read_ahead_at.load(Relaxed)) {
            self.read_ahead(queue, read.end);
        }
    }

    /// Prefetches records that will be read one by one, if there are several and the first is not cached.
    pub(crate) fn prefetch_records(&self, mut records: impl Iterator<Item = Range<u64>>) {
        if let (Some(first), Some(second)) = (records.next(), records.next())
            && first.start < self.applied()
            && matches!(self.segments.read_cached(first.start, 1), Ok(None))
        {
            let (requests, _) = merge([first, second].into_iter().chain(records));
            requests.into_iter().for_each(|request| self.prefetch_range(request));
        }
    }

    /// Records a lookup that missed the page cache.
    pub(super) fn record_uncached_lookup(&self, position: u64) {
        let is_one_of_many = self.cold_reads.lock().add_lookup(position, self.now());
        if is_one_of_many {
            self.prefetch_part(position / PART_BYTES);
        }
    }

    fn has_many_readers(&self, queue: &ConsumeQueue, requests: &[Range<u64>]) -> bool {
        let [first, .., last] = requests else { return false };
        let parts = last.start.saturating_sub(first.start).max(PART_BYTES) as f64 / PART_BYTES as f64;
        let queue_hash = queue
            .topic()
            .bytes()
            .fold(u64::from(queue.queue_id()), |hash, byte| runtime::hash_u64(hash) ^ u64::from(byte));
        let (mut reads, seen_at) = (self.cold_reads.lock(), self.now());
        reads.expire(seen_at);
        let requests_per_part = reads.count_unshared(queue_hash, &requests[1..]) as f64 / parts;
        reads.add_reader(queue_hash, ColdReader { position: first.start, requests_per_part, seen_at })
    }

    fn prefetch_part(&self, part: u64) {
        let is_new = self.cold_reads.lock().prefetched_parts.insert(part);
        if is_new {
            self.prefetch_range(part * PART_BYTES..(part + 1).saturating_mul(PART_BYTES));
        }
    }

    /// The range may come from a corrupt consume queue entry, and may reach into the next segment.
    fn prefetch_range(&self, range: Range<u64>) {
        let (mut from, to) = (range.start, range.end.min(self.applied()));
        while from < to {
            self.segments.advise_will_need(from, (to - from) as usize);
            from = self.segments.segment_start(from) + self.segments.segment_bytes();
        }
    }
}

/// Merges the leading records into disk requests. Also returns how many records those cover.
fn merge(records: impl Iterator<Item = Range<u64>>) -> (Vec<Range<u64>>, usize) {
    let (mut requests, mut bytes, mut count) = (Vec::<Range<u64>>::new(), 0, 0);
    for record in records {
        let is_full = requests.len() == READ_AHEAD_REQUESTS;
        let near = requests
            .last_mut()
            .filter(|last| record.start.checked_sub(last.end).is_some_and(|gap| gap <= MERGED_GAP_BYTES_MAX));
        bytes += record.end - near.as_ref().map_or(record.start, |last| last.end);
        match near {
            _ if bytes > READ_AHEAD_BYTES => break,
            Some(last) => last.end = record.end,
            None if is_full => break,
            None => requests.push(record),
        }
        count += 1;
    }
    if let [only] = &mut requests[..]
        && only.end - only.start > STEP_BYTES
    {
        only.end = only.end.checked_next_multiple_of(STEP_BYTES).unwrap_or(only.end);
    }
    (requests, count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dense_backlog_is_prefetched_in_large_steps_and_a_sparse_one_by_its_records() {
        let every = |distance: u64| merge((0..1_000).map(|nth| nth * distance..nth * distance + 1_000));
        let (dense, count) = every(1_100);
        assert_eq!((dense.len(), &dense[0], count), (1, &(0..9 * STEP_BYTES), 1_000));
        let (sparse, count) = every(100_000);
        assert_eq!((sparse.len(), &sparse[63], count), (64, &(6_300_000..6_301_000), 64));
    }

    #[test]
    fn readers_that_share_their_pages_count_once() {
        let mut reads = ColdReads::default();
        let mut count = |queue_hash, at: u64| {
            reads.count_unshared(queue_hash, &[at, at + PART_BYTES].map(|start| start..start + 200))
        };
        assert_eq!([count(1, 0), count(2, 200), count(3, PAGE_BYTES), count(1, 0)], [2, 0, 2, 2]);
    }

    #[test]
    fn parts_are_read_whole_only_while_many_readers_nearby_want_much_of_them() {
        let started_at = Instant::now();
        for (others, requests_per_part, position, seconds, is_whole) in [
            (11, 2.0, 0, 0, true),
            (10, 9.0, 0, 0, false),
            (99, 0.1, 0, 0, false),
            (99, 2.0, 2 * NEAR_BYTES, 0, false),
            (99, 2.0, 0, 5, false),
        ] {
            let (mut reads, other) =
                (ColdReads::default(), ColdReader { position: 0, requests_per_part, seen_at: started_at });
            for queue_hash in 0..others {
                reads.add_reader(queue_hash, other);
            }
            let reader = ColdReader { position, seen_at: started_at + Duration::from_secs(seconds), ..other };
            reads.expire(reader.seen_at);
            assert_eq!(reads.add_reader(others, reader), is_whole, "{others} beside {reader:?}");
        }
    }
}
