//! Decides what the disk is asked for when records are not in the page cache.
//!
//! A volume limits both bytes and requests. One queue among many gets only its own records, many at a time. Where many readers want
//! records of the same part of the log, that part is read whole. Always true: this is advice, and changes the result of no read.

use std::collections::BTreeMap;
use std::ops::Range;

use disk::Segments;
use parking_lot::Mutex;

use crate::consume_queue::{ConsumeQueue, ConsumeQueueUnit};

/// Records with no more than this between them are read together: one fetch for all costs a third of one fetch for each.
pub(super) const GAP_BYTES: u64 = 16 << 10;

/// The limits of what is asked for ahead of one consumer.
const AHEAD_UNITS: usize = 1_024;
const AHEAD_REQUESTS: usize = 64;
const AHEAD_BYTES: u64 = 4 << 20;

/// A part of the log is read whole for so many readers. With 3,000 IOPS and 125 MiB/s, that takes as long as two requests of each.
const PART_BYTES: u64 = 1 << 20;
const READERS_MIN: u32 = 12;
/// The readers of so many parts are remembered.
const PARTS_MAX: usize = 16_384;

/// The recent reads from the disk.
#[derive(Debug, Default)]
pub(crate) struct ColdReads {
    /// By the start of a part: a bit for each of its readers. Some share a bit.
    readers: Mutex<BTreeMap<u64, u64>>,
}

impl ColdReads {
    /// Asks for the records of a queue from an offset on. Returns the offset behind the last of them.
    pub(super) fn ask_ahead(&self, segments: &Segments, queue: &ConsumeQueue, from: u64) -> u64 {
        let mut units = Vec::new();
        let _met_by_the_read = queue.units(from, AHEAD_UNITS, &mut units);
        let (mut ranges, mut bytes, mut next) = (Vec::<Range<u64>>::new(), 0, from);
        // The units are not verified.
        let log = segments.start()..segments.end();
        let is_plausible =
            |unit: &&ConsumeQueueUnit| unit.is_message() && log.contains(&unit.physical_offset);
        for unit in units.iter().take_while(is_plausible) {
            let last = ranges
                .last()
                .filter(|last| (last.end..=last.end + GAP_BYTES).contains(&unit.physical_offset));
            let near_end = last.map(|last| last.end);
            bytes += unit.end() - near_end.unwrap_or(unit.physical_offset);
            if bytes > AHEAD_BYTES || ranges.len() == AHEAD_REQUESTS {
                break;
            }
            match ranges.last_mut().filter(|_| near_end.is_some()) {
                Some(last) => last.end = unit.end(),
                None => ranges.push(unit.physical_offset..unit.end()),
            }
            next += 1;
        }
        let reader = queue
            .topic()
            .bytes()
            .fold(u64::from(queue.queue_id()), |hash, byte| runtime::mix(hash) ^ u64::from(byte));
        for range in ranges {
            self.ask(segments, range, reader);
        }
        next
    }

    /// Asks for some bytes on behalf of the reader with this number.
    pub(super) fn ask(&self, segments: &Segments, range: Range<u64>, reader: u64) {
        let part = (range.start / PART_BYTES * PART_BYTES).max(segments.segment_start(range.start));
        if self.count_reader(part, reader) {
            segments.will_read(part, PART_BYTES as usize);
        }
        segments.will_read(range.start, (range.end - range.start) as usize);
    }

    /// Returns whether the part has enough readers now. Its count then begins again.
    fn count_reader(&self, part: u64, reader: u64) -> bool {
        let mut parts = self.readers.lock();
        if parts.len() == PARTS_MAX {
            parts.clear();
        }
        let readers = parts.entry(part).or_default();
        *readers |= 1_u64 << (runtime::mix(reader) % u64::from(u64::BITS));
        readers.count_ones() >= READERS_MIN && parts.remove(&part).is_some()
    }
}
