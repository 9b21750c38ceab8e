//! The first and next offset of each light queue (RocketMQ's LMQ), and their encoding for files and Raft snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::light_queue;
use runtime::hash_u64;

use super::memtable::LightUnit;
use super::sharded_map::ShardedMap;
use crate::consume_queue::ConsumeQueueUnit;

/// Approximate encoded size of a queue, excluding its name.
const ENCODED_BYTES: usize = 32;

/// One light queue. After it expires, the next message starts a new queue of the same name.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LightQueue {
    /// The position of the queue's first message, which may have been deleted.
    pub first_position: u64,
    /// The offset of the first message.
    pub first: u64,
    /// The offset that the next message will have.
    pub end: u64,
    /// Where in the log its last message begins.
    pub last_position: u64,
    /// The store time of the last message.
    pub last_time_ms: i64,
    /// The number of the run (index file, or memtable until it is written) that holds the queue's newest entry; 0 if none.
    pub(super) run: u32,
    /// The size of the last message; 0 if it predates this process.
    pub(super) last_bytes: u32,
}

impl LightQueue {
    /// The index entry of the last message, without its tags code, if its size is known.
    pub(crate) fn last_unit(&self) -> Option<LightUnit> {
        let unit =
            ConsumeQueueUnit { physical_offset: self.last_position, bytes: self.last_bytes, tags_code: 0 };
        (self.last_bytes > 0).then(|| LightUnit { offset: self.end - 1, unit })
    }
}

/// All light queues at one position of the log. A clone is cheap.
#[derive(Debug, Clone, Default)]
pub struct LightEnds {
    queues: ShardedMap<LightQueue>,
    /// The number of lite topics (light queues below a parent topic) of each parent.
    parents: Arc<BTreeMap<Box<str>, usize>>,
    /// A hash of all names and ends, which replicas compare.
    hash: u64,
    /// The wrapping sum of all queues' ends.
    offsets: u64,
    /// The approximate size of the encoding.
    bytes: usize,
}

impl LightEnds {
    /// The number of queues.
    pub fn len(&self) -> usize {
        self.queues.len()
    }

    /// Whether there is no queue.
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// The queue with this name.
    pub fn get(&self, name: &str) -> Option<&LightQueue> {
        self.queues.get(name)
    }

    /// All queues.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &LightQueue)> {
        self.queues.iter()
    }

    /// The queues of one shard; see [`ShardedMap::SHARD_RANGE`].
    pub fn shard(&self, number: usize) -> impl Iterator<Item = (&Arc<str>, &LightQueue)> {
        self.queues.shard(number)
    }

    /// The number of lite topics of each parent topic.
    pub fn parents(&self) -> &BTreeMap<Box<str>, usize> {
        &self.parents
    }

    /// A hash of all names and ends, and the sum of the ends. Both are 0 without queues.
    pub fn digest(&self) -> (u64, u64) {
        (self.hash, self.offsets)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes a queue, which is all zeros if it is new. Returns the shared name.
    pub(super) fn update(&mut self, name: &str, apply: impl FnOnce(&mut LightQueue)) -> Arc<str> {
        let (shared, queue) = self.queues.get_or_insert_with(name, LightQueue::default);
        let (shared, before) = (Arc::clone(shared), queue.end);
        apply(queue);
        let after = queue.end;
        self.update_totals(name, before, after);
        shared
    }

    pub(super) fn remove(&mut self, name: &str) {
        if let Some(removed) = self.queues.remove(name) {
            self.update_totals(name, removed.end, 0);
        }
    }

    /// Updates the totals. An end of 0 means no queue.
    fn update_totals(&mut self, name: &str, before: u64, after: u64) {
        let name_hash = hash_u64(u64::from(crc32fast::hash(name.as_bytes())));
        let hash = |end: u64| if end == 0 { 0 } else { hash_u64(name_hash.wrapping_add(end)) };
        self.hash = self.hash.wrapping_sub(hash(before)).wrapping_add(hash(after));
        self.offsets = self.offsets.wrapping_sub(before).wrapping_add(after);
        if before > 0 && after > 0 {
            return;
        }
        let step: isize = if before == 0 { 1 } else { -1 };
        self.bytes = self.bytes.wrapping_add_signed(step * (name.len() + ENCODED_BYTES) as isize);
        let Some((parent, _)) = light_queue::lite_topic_of(name) else { return };
        let parents = Arc::make_mut(&mut self.parents);
        match parents.get_mut(parent) {
            Some(1) if after == 0 => drop(parents.remove(parent)),
            Some(count) => *count = count.wrapping_add_signed(step),
            None => drop(parents.insert(parent.into(), 1)),
        }
    }

    /// Encodes all queues for a snapshot, without the machine-local run numbers.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.bytes);
        self.iter().for_each(|(name, queue)| encode(name, &LightQueue { run: 0, ..*queue }, out));
    }

    /// Reads what `encode` wrote.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut ends = Self::default();
        ends.merge_encoded(bytes).map(|()| ends)
    }

    /// Merges encoded queues, which replace those of the same name.
    pub(super) fn merge_encoded(&mut self, mut bytes: &[u8]) -> Option<()> {
        while !bytes.is_empty() {
            let name = take_name(&mut bytes)?;
            let mut numbers = [0; 6];
            for number in &mut numbers {
                *number = take_varint(&mut bytes)?;
            }
            let [first_position, first, end, span, time, run] = numbers;
            let (last_position, run) = (first_position.checked_add(span)?, u32::try_from(run).ok()?);
            let read = LightQueue {
                first_position,
                first,
                end,
                last_position,
                last_time_ms: time as i64,
                run,
                last_bytes: 0,
            };
            if end == 0 {
                self.remove(name);
            } else {
                self.update(name, |queue| *queue = read);
            }
        }
        Some(())
    }
}

impl<'a> FromIterator<(&'a str, LightQueue)> for LightEnds {
    /// Collects queues whose messages are not in this log.
    fn from_iter<I: IntoIterator<Item = (&'a str, LightQueue)>>(queues: I) -> Self {
        let mut ends = Self::default();
        for (name, queue) in queues {
            ends.update(name, |new| *new = LightQueue { run: 0, last_bytes: 0, ..queue });
        }
        ends
    }
}

/// Encodes the name and six varints. An all-zero queue is a tombstone.
pub(super) fn encode(name: &str, queue: &LightQueue, out: &mut Vec<u8>) {
    put_name(name, out);
    let LightQueue { first_position, first, end, last_position, last_time_ms, run, .. } = *queue;
    for mut number in
        [first_position, first, end, last_position - first_position, last_time_ms as u64, run.into()]
    {
        while number >= 0x80 {
            out.push(number as u8 | 0x80);
            number >>= 7;
        }
        out.push(number as u8);
    }
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let len = bytes.iter().take(10).position(|byte| *byte < 0x80)? + 1;
    Some(bytes.split_off(..len)?.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
}

const _: () = assert!(light_queue::NAME_BYTES_MAX <= u8::MAX as usize, "one byte has the length of a name");

pub(super) fn put_name(name: &str, out: &mut Vec<u8>) {
    out.push(name.len() as u8);
    out.extend_from_slice(name.as_bytes());
}

pub(super) fn take_name<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let len = usize::from(*bytes.split_off_first()?);
    std::str::from_utf8(bytes.split_off(..len)?).ok()
}
