//! Queue state that the log does not contain: the ends of fully expired queues, and which queues were deleted.
//!
//! Invariant: a queue is left out only if RocketMQ had dispatched its last message, and no longer has it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use disk::{Disk, OpenMode, reject_dangling_link};
use protocol::message::MessageView;
use protocol::topic;
use serde::{Deserialize, Serialize};
use store::{ConsumeQueueUnit, MessageStore, UNIT_BYTES};

use crate::error::{ImportError, io_error};
use crate::source::{SourceStore, numbered_files, read_at};
use crate::tally::{ByQueue, QueueTally, has_consume_queue_entry};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SourceQueues {
    /// The max offset of each queue.
    pub(crate) ends: ByQueue<u64>,
    /// RocketMQ had dispatched every message that ends at or before this log offset.
    pub(crate) dispatched: u64,
    /// Whether an unlisted queue is known to be empty. A crash may lose a queue's files, and a running broker lists
    /// only the queues that its topics have now.
    pub(crate) is_complete: bool,
}

impl SourceQueues {
    /// Reads the directory `consumequeue` of a stopped broker, whose log ends at `log_end`.
    pub(crate) fn read(disk: &dyn Disk, source: &SourceStore, log_end: u64) -> Result<Self, ImportError> {
        let mut queues = Self { is_complete: source.is_clean, ..Self::default() };
        let root = source.root.join("consumequeue");
        for topic in directories(disk, &root)? {
            for name in directories(disk, &root.join(&topic))? {
                let Ok(queue_id) = name.parse() else { continue };
                if let Some((end, last)) = last_unit(disk, &root.join(&topic).join(name), log_end)? {
                    queues.ends.entry(topic.clone()).or_default().insert(queue_id, end);
                    queues.dispatched = queues.dispatched.max(if last.is_message() { last.end() } else { 0 });
                }
            }
        }
        Ok(queues)
    }

    pub(crate) fn end(&self, topic: &str, queue_id: u32) -> Option<u64> {
        self.ends.get(topic)?.get(&queue_id).copied()
    }

    /// Removes the deleted queues from the store and the totals, and adds the expired ones to the store. `topics` are those that the
    /// broker has. Returns the topics that were left out.
    pub(crate) fn apply(
        &self,
        store: &MessageStore,
        topics: &BTreeSet<String>,
        totals: &mut ByQueue<QueueTally>,
        warn: impl Fn(&str),
    ) -> Result<Vec<String>, ImportError> {
        for (topic, queues) in totals.iter_mut().filter(|(topic, _)| !topic::is_system(topic)) {
            queues.retain(|queue_id, tally| {
                let is_deleted = self
                    .end(topic, *queue_id)
                    .map_or_else(|| self.is_complete || !topics.contains(topic), |end| end == 0);
                let is_left_out = is_deleted && tally.log_end <= self.dispatched;
                if is_left_out && topics.contains(topic) {
                    warn(&format!(
                        "{} messages of queue {queue_id} of topic {topic} are left out, because RocketMQ no longer has that queue. If \
                         the topic was not deleted and recreated, let RocketMQ rebuild its queues, and import into an empty directory",
                        tally.count
                    ));
                }
                !is_left_out
            });
        }
        let deleted: Vec<String> =
            totals.extract_if(.., |_, queues| queues.is_empty()).map(|(topic, _)| topic).collect();
        store.delete_topics(&deleted.iter().map(String::as_str).collect::<Vec<_>>())?;
        let mut ends: ByQueue<i64> = BTreeMap::new();
        let mut set = |topic: &String, queue_id, end: u64| {
            ends.entry(topic.clone()).or_default().insert(queue_id, end.cast_signed())
        };
        for (topic, queues) in &self.ends {
            for (queue_id, end) in queues.iter().filter(|(_, end)| **end > 0) {
                set(topic, *queue_id, *end);
            }
        }
        for (topic, queues) in totals.iter() {
            for queue_id in queues.keys() {
                set(topic, *queue_id, store.max_offset(topic, *queue_id));
            }
        }
        store.set_queue_ends(&ends)?;
        Ok(deleted)
    }
}

/// Whether RocketMQ assigned queue offset 0 twice: this message has it, but the queue starts with an earlier message.
/// False for a deleted and recreated queue.
pub(crate) fn repeats_offset_zero(
    disk: &dyn Disk,
    source: &SourceStore,
    message: &MessageView<'_>,
) -> Result<bool, ImportError> {
    if message.queue_offset != 0 || !has_consume_queue_entry(message) {
        return Ok(false);
    }
    let directory = source.root.join(format!("consumequeue/{}/{}", message.topic, message.queue_id));
    let files = numbered_files(disk, &directory)?;
    let Some(first) = files.first() else { return Ok(false) };
    let unit = <[u8; UNIT_BYTES as usize]>::try_from(read_at(disk, &first.path, 0, UNIT_BYTES as usize)?);
    let unit = unit.ok().map(|bytes| ConsumeQueueUnit::decode(&bytes));
    Ok(unit.is_some_and(|unit| unit.is_message() && unit.physical_offset < message.physical_offset))
}

fn directories(disk: &dyn Disk, path: &Path) -> Result<Vec<String>, ImportError> {
    let entries =
        if disk.exists(path) { disk.list(path).map_err(io_error("list", path))? } else { Vec::new() };
    // A queue on an unmounted disk would look deleted.
    for entry in entries.iter().filter(|entry| !entry.is_directory) {
        reject_dangling_link(disk, &path.join(&entry.name))?;
    }
    Ok(entries.into_iter().filter(|entry| entry.is_directory).map(|entry| entry.name).collect())
}

/// The max offset of the queue in a directory, and its last unit (entry). A truncation leaves units after the end of the log.
fn last_unit(
    disk: &dyn Disk,
    directory: &Path,
    log_end: u64,
) -> Result<Option<(u64, ConsumeQueueUnit)>, ImportError> {
    for numbered in numbered_files(disk, directory)?.iter().rev() {
        let file = disk.open(&numbered.path, OpenMode::Read).map_err(io_error("open", &numbered.path))?;
        let (mut low, mut high, mut last) = (0, numbered.bytes / UNIT_BYTES, None);
        while low < high {
            let (middle, mut bytes) = (low.midpoint(high), [0; UNIT_BYTES as usize]);
            file.read_at(middle * UNIT_BYTES, &mut bytes).map_err(io_error("read", &numbered.path))?;
            let unit = ConsumeQueueUnit::decode(&bytes);
            if unit.is_hole() || (unit.is_message() && unit.end() <= log_end) {
                (low, last) = (middle + 1, Some(unit));
            } else {
                high = middle;
            }
        }
        if let Some(last) = last {
            return Ok(Some((numbered.start / UNIT_BYTES + low, last)));
        }
    }
    Ok(None)
}
