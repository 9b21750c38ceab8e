//! Units (consume queue entries) that a checkpoint stores itself ("buffers") instead of writing them out to their queues' files.
//!
//! Writing a queue's file costs three system calls and a disk page, however few units it gets. So with thousands of
//! queues a checkpoint writes out only the longest, and stores the others' units with the queue ends
//! (docs/design/storage.md#consume-queues). Invariant: a queue's buffered units all have a message, and are its last
//! units at the checkpoint.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::ConsumeQueue;
use crate::consume_queue::ends::QueueEnd;
use crate::consume_queue::tail::Tail;
use crate::consume_queue::unit::ConsumeQueueUnit;

/// A queue with this many units in memory is written out, whatever the number of queues.
pub(crate) const WRITE_OUT_UNITS: usize = 512;
/// Each checkpoint writes out at least this fraction (1/n) of the queues with unwritten units, so that an idle store
/// soon buffers none.
const WRITE_OUT_DIVISOR: usize = 32;
/// Every queue is written out once in this many checkpoints, so that no unit stays buffered until its message expires.
const ROTATION_PERIOD: usize = 256;
/// A checkpoint buffers at most this many units (about 50 MiB of memory), or `BUFFERED_PER_QUEUE` per queue if that is more.
const BUFFERED_MAX: usize = 2 << 20;
const BUFFERED_PER_QUEUE: usize = 8;

/// The buffered units of all queues, encoded. Each queue has, as LEB128 numbers: its distance from the previous
/// buffered queue in the list of ends, the count of its units, and where the message before them ends in the log. Each
/// unit has its distance from the message before, its size, and its tags code.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct UnitsInCheckpoint(pub(in crate::consume_queue) Vec<u8>);

/// What a checkpoint does with the units in memory.
#[derive(Debug, Default)]
pub(crate) struct WriteOutPlan {
    /// The units that it buffers.
    pub(crate) units: UnitsInCheckpoint,
    /// The position of the oldest message among them.
    pub(crate) oldest: Option<u64>,
    /// The queues that it has to write out.
    pub(crate) to_write: Vec<Arc<ConsumeQueue>>,
}

impl WriteOutPlan {
    /// Writes out the longest queues (at least `written_min`) and those due in the rotation for checkpoint number `turn`, and
    /// buffers the others' units. `ends[i]` is the end of `queues[i]`.
    pub(crate) fn new(
        queues: &[Arc<ConsumeQueue>],
        ends: &[QueueEnd],
        written_min: usize,
        turn: usize,
    ) -> Self {
        let lengths: Vec<usize> = queues.iter().map(|queue| queue.in_memory_units()).collect();
        let or_in_turn = |(number, is_written): (usize, bool)| {
            (number, is_written || (number + turn).is_multiple_of(ROTATION_PERIOD))
        };
        Self::from_selection(queues, ends, select_writes(&lengths, written_min).map(or_in_turn))
    }

    /// For a close that has too many queues to write: buffers every queue with fewer than `WRITE_OUT_UNITS` in memory.
    pub(crate) fn for_fast_close(queues: &[Arc<ConsumeQueue>], ends: &[QueueEnd]) -> Self {
        let lengths = queues.iter().map(|queue| queue.in_memory_units()).enumerate();
        let non_empty = lengths.filter(|(_, length)| *length > 0);
        Self::from_selection(
            queues,
            ends,
            non_empty.map(|(number, length)| (number, length >= WRITE_OUT_UNITS)),
        )
    }

    /// `chosen` yields, for each queue with unwritten units, its index in `queues` and whether to write it out.
    fn from_selection(
        queues: &[Arc<ConsumeQueue>],
        ends: &[QueueEnd],
        chosen: impl Iterator<Item = (usize, bool)>,
    ) -> Self {
        debug_assert_eq!(queues.len(), ends.len(), "each queue has its end at the same index");
        let (mut plan, mut before) = (Self::default(), 0);
        for (number, is_written) in chosen {
            let (queue, end) = (&queues[number], &ends[number]);
            let buffered =
                if is_written { None } else { queue.buffer(end, number - before, &mut plan.units.0) };
            match buffered {
                Some(first) => {
                    plan.oldest = Some(plan.oldest.map_or(first, |oldest| oldest.min(first)));
                    before = number;
                }
                None => plan.to_write.push(Arc::clone(queue)),
            }
        }
        plan
    }
}

/// For each nonzero count of unwritten units in `lengths`: its index, and whether to write that queue out.
fn select_writes(lengths: &[usize], written_min: usize) -> impl Iterator<Item = (usize, bool)> {
    // Indexed by length: first the number of such queues, then how many of them to write out.
    let mut counts = [0; WRITE_OUT_UNITS];
    let is_short = |length: &&usize| (1..WRITE_OUT_UNITS).contains(*length);
    lengths.iter().filter(is_short).for_each(|length| counts[*length] += 1);
    let short_queues: usize = counts.iter().sum();
    let units: usize = lengths.iter().filter(is_short).sum();
    let mut queues_left = written_min.max(short_queues / WRITE_OUT_DIVISOR);
    let mut units_left = units.saturating_sub(BUFFERED_MAX.max(short_queues * BUFFERED_PER_QUEUE));
    for (length, count) in counts.iter_mut().enumerate().skip(1).rev() {
        *count = queues_left.max(units_left.div_ceil(length)).min(*count);
        queues_left = queues_left.saturating_sub(*count);
        units_left = units_left.saturating_sub(*count * length);
    }
    lengths.iter().enumerate().filter(|(_, length)| **length > 0).map(move |(number, length)| {
        let Some(count) = counts.get_mut(*length) else { return (number, true) };
        let is_written = *count > 0;
        *count = count.saturating_sub(1);
        (number, is_written)
    })
}

impl ConsumeQueue {
    /// Encodes the unwritten units up to `end`, and returns the first message's position. Adds nothing and returns
    /// `None` if startup could not append them to the queue's files.
    fn buffer(&self, end: &QueueEnd, distance: usize, out: &mut Vec<u8>) -> Option<u64> {
        let tail = self.tail.read();
        let count = usize::try_from(end.end.checked_sub(tail.start)?).ok()?;
        let last = tail.units.get(count.checked_sub(1)?)?;
        // A queue that starts above offset 0 has no files until its first write-out.
        let follows_files = tail.start == 0 || tail.log_end_before > 0;
        if !follows_files || last.end() != end.log_end || self.is_corrupt() {
            return None;
        }
        let start = out.len();
        [distance as u64, count as u64, tail.log_end_before]
            .into_iter()
            .for_each(|number| put_varint(out, number));
        let mut before = tail.log_end_before;
        for unit in tail.units.range(..count) {
            let Some(gap) = unit.physical_offset.checked_sub(before).filter(|_| unit.is_message()) else {
                out.truncate(start);
                return None;
            };
            // Zigzag encoding, because a tag's hash is a signed 32-bit number.
            let tags = (unit.tags_code << 1 ^ unit.tags_code >> 63) as u64;
            [gap, u64::from(unit.bytes), tags].into_iter().for_each(|number| put_varint(out, number));
            before = unit.end();
        }
        self.has_units_in_checkpoint.store(true, Ordering::Release);
        tail.units.front().map(|unit| unit.physical_offset)
    }
}

impl UnitsInCheckpoint {
    /// Decodes the buffered tails, each with its queue's index in `ends`. Stops at bytes that do not match `ends`.
    pub(in crate::consume_queue) fn tails<'a>(
        &'a self,
        ends: &'a [QueueEnd],
    ) -> impl Iterator<Item = (usize, Tail)> + 'a {
        let (mut rest, mut number) = (&self.0[..], 0_usize);
        std::iter::from_fn(move || {
            number = number.checked_add(usize::try_from(take_varint(&mut rest)?).ok()?)?;
            let (count, log_end_before) = (take_varint(&mut rest)?, take_varint(&mut rest)?);
            let start = ends.get(number)?.end.checked_sub(count)?;
            let mut units = VecDeque::with_capacity(usize::try_from(count).ok()?.min(WRITE_OUT_UNITS));
            let mut before = log_end_before;
            for _ in 0..count {
                let (gap, bytes, tags) =
                    (take_varint(&mut rest)?, take_varint(&mut rest)?, take_varint(&mut rest)?);
                let unit = ConsumeQueueUnit {
                    physical_offset: before.checked_add(gap)?,
                    bytes: u32::try_from(bytes).ok()?,
                    tags_code: (tags >> 1) as i64 ^ -((tags & 1) as i64),
                };
                before = unit.end();
                units.push_back(unit);
            }
            Some((number, Tail { units, ..Tail::new(start, log_end_before) }))
        })
    }
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = rest.split_off_first()?;
        number |= u64::from(byte & 0x7F) << shift;
        if *byte < 0x80 {
            return Some(number);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use doubles::MemDisk;
    use proptest::prelude::*;

    use super::super::extend::OffsetSource;
    use super::*;
    use crate::consume_queue::open_files::OpenFiles;

    fn written(lengths: &[usize], written_min: usize) -> Vec<usize> {
        select_writes(lengths, written_min)
            .filter(|(_, is_written)| *is_written)
            .map(|(number, _)| number)
            .collect()
    }

    #[test]
    fn the_longest_queues_are_written_out() {
        assert_eq!(written(&[1, 0, 7, 3, 7], 4), [0, 2, 3, 4]);
        assert_eq!(written(&[1, 0, 7, 3, 7], 2), [2, 4]);
        assert_eq!(written(&[1, 0, 7, 3, 7], 1), [2]);
        assert_eq!(written(&[1, WRITE_OUT_UNITS, 7, 3, 70_000], 1), [1, 2, 4]);
        assert_eq!(written(&[1; 3_200], 1).len(), 100);
    }

    #[test]
    fn the_buffered_units_have_a_limit() {
        for (queues, length) in [(10_000, 500), (80_000, 40), (800_000, 20)] {
            let buffered = (queues - written(&vec![length; queues], 1).len()) * length;
            let limit = BUFFERED_MAX.max(queues * BUFFERED_PER_QUEUE);
            assert!(buffered <= limit && buffered + length > limit, "{buffered} units of {queues} queues");
        }
    }

    proptest! {
        #[test]
        fn a_start_finds_the_units_that_were_buffered(
            sizes in prop::collection::vec(prop::collection::vec((0..1u64 << 40, 1..1u32 << 24, any::<i64>()), 0..5), 0..8),
        ) {
            let mut queues = Vec::new();
            for (queue_id, sizes) in (0..).zip(&sizes) {
                let (disk, open_files) = (Arc::new(MemDisk::new()), Arc::new(OpenFiles::new(1, u64::MAX)));
                let queue = ConsumeQueue::new(disk, "/T/0".into(), 400, open_files, Arc::from("T"), queue_id);
                for (offset, (gap, bytes, tags_code)) in (0..).zip(sizes.iter().copied()) {
                    let unit = ConsumeQueueUnit { physical_offset: queue.log_end() + gap, bytes, tags_code };
                    queue.extend(offset, unit, OffsetSource::LocalAppend).unwrap();
                }
                queues.push(Arc::new(queue));
            }
            let ends: Vec<QueueEnd> = queues.iter().map(|queue| queue.current_end()).collect();
            let plan = WriteOutPlan::new(&queues, &ends, 0, 1);
            let found: Vec<_> = plan.units.tails(&ends).map(|(number, tail)| (number, tail.units)).collect();
            let all = queues.iter().map(|queue| queue.tail.read().units.clone()).enumerate();
            prop_assert_eq!(found, all.filter(|(_, units)| !units.is_empty()).collect::<Vec<_>>());
            prop_assert!(plan.to_write.is_empty());
        }
    }
}
