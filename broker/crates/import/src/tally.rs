//! Per-queue counts and checksums, to compare the source's log with the new store's queues.
//!
//! They are compared after each *round* (a part of one segment) of the copy, while its bytes are in memory, so the last run reads
//! only what it copies.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use protocol::message::MessageView;
use protocol::sys_flag;
use serde::{Deserialize, Serialize};
use store::{ConsumeQueue, MessageStore};

use crate::dledger::u64_at;
use crate::error::ImportError;

/// The most consume queue units in one read.
const UNITS_MAX: u64 = 4096;
/// The byte offset of a message's queue offset field.
pub(crate) const QUEUE_OFFSET_AT: usize = 20;

/// A value for each queue of each topic.
pub(crate) type ByQueue<T> = BTreeMap<String, BTreeMap<u32, T>>;

/// The messages of one queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QueueTally {
    pub(crate) count: u64,
    /// The sum of the CRC-32s of the whole messages.
    pub(crate) checksum: u64,
    /// How many are not at their stored queue offset, because RocketMQ assigned an offset twice.
    pub(crate) moved: u64,
    /// The queue's max offset in the new store.
    pub(crate) end: u64,
    /// The log offset at which the last message ends.
    pub(crate) log_end: u64,
    /// Whether the messages start at queue offset 0. Earlier ones then belong to a deleted topic.
    pub(crate) is_from_zero: bool,
    /// How many messages in the log belong to a deleted topic of the same name.
    #[serde(default)]
    pub(crate) replaced: u64,
}

impl QueueTally {
    /// The tally of the queue that replaces this one.
    fn restarted(&self) -> Self {
        Self { is_from_zero: true, replaced: self.replaced + self.count, ..Self::default() }
    }

    fn add(&mut self, message: &[u8]) {
        self.count += 1;
        self.checksum = self.checksum.wrapping_add(u64::from(crc32fast::hash(message)));
    }
}

/// The messages that one round has read from the source.
#[derive(Debug, Default)]
pub(crate) struct CopyRound(ByQueue<QueueTally>);

impl CopyRound {
    pub(crate) fn has_queue_of(&self, message: &MessageView<'_>) -> bool {
        has_queue_of(&self.0, message)
    }

    pub(crate) fn add(&mut self, message: &MessageView<'_>) {
        if !has_consume_queue_entry(message) {
            return;
        }
        let queues = match self.0.get_mut(message.topic) {
            Some(queues) => queues,
            None => self.0.entry(message.topic.to_owned()).or_default(),
        };
        let tally = queues.entry(message.queue_id.cast_unsigned()).or_default();
        if message.queue_offset == 0 {
            *tally = tally.restarted();
        }
        tally.add(message.bytes);
        tally.log_end = message.physical_offset + message.bytes.len() as u64;
    }

    /// Compares the round, which covers `range` inside the last segment of the store at `path`, and adds it to the totals.
    pub(crate) fn compare(
        self,
        store: &MessageStore,
        path: &Path,
        range: Range<u64>,
        totals: &mut ByQueue<QueueTally>,
    ) -> Result<(), ImportError> {
        let ends = self.0.values().flat_map(BTreeMap::values).map(|tally| tally.log_end);
        let Some(end) = ends.max() else { return Ok(()) };
        let log = store.read_log(range.start, (end - range.start) as usize)?;
        for (topic, queues) in self.0 {
            for (queue_id, read) in queues {
                let queue = store.queue(&topic, queue_id)?;
                let found = last_messages(&queue, read.count, &log, range.start)?;
                if (found.count, found.checksum) != (read.count, read.checksum) {
                    let difference = format!(
                        "between the offsets {} and {} the source's log has {} messages with checksum {:x}, and the new queue {} with {:x}",
                        range.start, range.end, read.count, read.checksum, found.count, found.checksum
                    );
                    return Err(ImportError::Mismatch { path: path.to_owned(), topic, queue_id, difference });
                }
                let total = totals.entry(topic.clone()).or_default().entry(queue_id).or_default();
                let before = if read.is_from_zero { total.restarted() } else { *total };
                *total = QueueTally {
                    count: before.count + read.count,
                    checksum: before.checksum.wrapping_add(read.checksum),
                    moved: before.moved + found.moved,
                    end: queue.max_offset(),
                    log_end: read.log_end,
                    is_from_zero: before.is_from_zero,
                    replaced: before.replaced + read.replaced,
                };
            }
        }
        Ok(())
    }
}

pub(crate) fn has_queue_of(tallies: &ByQueue<QueueTally>, message: &MessageView<'_>) -> bool {
    tallies.get(message.topic).is_some_and(|queues| queues.contains_key(&message.queue_id.cast_unsigned()))
}

pub(crate) fn has_consume_queue_entry(message: &MessageView<'_>) -> bool {
    let transaction = sys_flag::transaction(message.sys_flag);
    transaction != sys_flag::TRANSACTION_PREPARED && transaction != sys_flag::TRANSACTION_ROLLBACK
}

/// Up to `count` of the last messages of a queue, as far as they lie in `log`, which begins at `start`.
fn last_messages(
    queue: &ConsumeQueue,
    count: u64,
    log: &[u8],
    start: u64,
) -> Result<QueueTally, ImportError> {
    let (mut found, mut units, mut to) = (QueueTally::default(), Vec::new(), queue.max_offset());
    while found.count < count && to > queue.min_offset() {
        let from = to.saturating_sub((count - found.count).min(UNITS_MAX)).max(queue.min_offset());
        units.clear();
        while from + (units.len() as u64) < to {
            let known = units.len();
            queue.units(from + known as u64, (to - from) as usize - known, &mut units)?;
            if units.len() == known {
                return Ok(found);
            }
        }
        for (offset, unit) in (from..).zip(&units).filter(|(_, unit)| unit.is_message()) {
            let at = unit.physical_offset.checked_sub(start).map(|at| at as usize);
            let Some(message) = at.and_then(|at| log.get(at..)?.get(..unit.bytes as usize)) else {
                return Ok(found);
            };
            found.add(message);
            found.moved += u64::from(u64_at(message, QUEUE_OFFSET_AT) != Some(offset));
        }
        to = from;
    }
    Ok(found)
}
