//! Rebuilds consume queues from the log when their files are missing or corrupt, or a write to a full disk was lost.
//!
//! One rate-limited scan serves all queues while the store runs. New files are built beside the old ones and replace
//! them when complete. Until then a queue serves what it still has, and its newest units (entries) stay in memory.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::startup::trim_queue;
use crate::commit_log::dispatch::{build_unit, has_consume_queue_entry};
use crate::commit_log::{IndexedProperties, LogReader, StoredRecord};
use crate::consume_queue::{ConsumeQueue, OffsetSource, QueueEnd};
use crate::error::StoreError;
use crate::state::StoreState;
use crate::state::group_commit::IN_MEMORY_UNITS_MAX;

const STEP_BYTES: u64 = 8 << 20;

#[derive(Debug)]
pub(crate) struct QueueRebuild {
    state: Arc<StoreState>,
    /// By topic and queue id.
    queues: HashMap<Arc<str>, BTreeMap<u32, RebuiltQueue>>,
    /// The part of the log that is not read yet.
    position: u64,
    end: u64,
}

#[derive(Debug)]
struct RebuiltQueue {
    corrupt: Arc<ConsumeQueue>,
    queue: ConsumeQueue,
    /// The end of the part to rebuild.
    target: QueueEnd,
    /// A message's offset in the queue minus the offset in its record. Nonzero if the log has duplicate offsets.
    shift: u64,
}

impl QueueRebuild {
    /// Starts rebuilding all corrupt queues; `None` if there are none.
    pub(crate) fn start(state: &Arc<StoreState>) -> Option<Self> {
        let corrupt = state.queues.filter(|queue| queue.is_corrupt());
        if corrupt.is_empty() {
            return None;
        }
        let mut rebuild = Self { state: state.clone(), queues: HashMap::new(), position: 0, end: 0 };
        disk::record_coverage(disk::RareBranch::QueueRebuild);
        tracing::warn!(queues = corrupt.len(), "rebuilding corrupt queues from the log");
        for queue in corrupt {
            rebuild.add(queue, 0);
        }
        Some(rebuild)
    }

    /// Adds a queue to the rebuild, and restarts the scan at the start of the log.
    fn add(&mut self, corrupt: Arc<ConsumeQueue>, shift: u64) {
        let (target, queue) = (corrupt.written_end(), self.state.queues.create_for_rebuild(&corrupt));
        self.position = self.state.segments.start();
        self.end = self.end.max(target.log_end);
        let queues = self.queues.entry(corrupt.topic().clone()).or_default();
        queues.insert(corrupt.queue_id(), RebuiltQueue { corrupt, queue, target, shift });
    }

    /// Reads the next part of the log; false when all queues are rebuilt. After `RepairPending` it can be called again.
    pub(crate) fn advance(&mut self) -> Result<bool, StoreError> {
        // Retention may have removed files meanwhile.
        self.position = self.position.max(self.state.segments.start());
        let limit = self.end.min(self.position.saturating_add(STEP_BYTES));
        let mut reader =
            LogReader::new(&self.state.segments, self.position, self.end).repair_or_skip_corrupt();
        let (queues, delay_levels) = (&self.queues, &self.state.config.delay_levels);
        let walked = reader.walk(&mut |record| {
            let is_in_step = record.physical_offset < limit;
            let rebuilt = queues.get(record.topic_text()).and_then(|queues| queues.get(&record.queue_id));
            if let Some(rebuilt) = rebuilt.filter(|_| is_in_step) {
                rebuilt.extend(record, delay_levels)?;
            }
            Ok(is_in_step)
        });
        walked.inspect_err(|_| self.position = reader.position())?;
        // The walk stops before the limit if no intact record follows.
        self.position = if reader.position() < limit { self.end } else { reader.position() };
        if self.position < self.end {
            return Ok(true);
        }
        let retries = self.finish()?;
        for (queue, shift) in retries {
            self.add(queue, shift);
        }
        Ok(!self.queues.is_empty())
    }

    /// Replaces the old files by the new ones. Returns the queues that have to be built once more, and their shift.
    fn finish(&mut self) -> Result<Vec<(Arc<ConsumeQueue>, u64)>, StoreError> {
        let mut retries = Vec::new();
        for rebuilt in std::mem::take(&mut self.queues).into_values().flat_map(BTreeMap::into_values) {
            rebuilt.queue.finish_replay()?;
            let (end, target) = (rebuilt.queue.current_end(), rebuilt.target.end);
            // The last message is there but the queue is short: expired messages had duplicate offsets. Retry with a shift.
            if end.log_end == rebuilt.target.log_end && end.end < target && rebuilt.shift == 0 {
                retries.push((rebuilt.corrupt, target - end.end));
                continue;
            }
            rebuilt.install()?;
            trim_queue(&self.state.segments, &rebuilt.corrupt)?;
        }
        Ok(retries)
    }
}

impl RebuiltQueue {
    fn extend(
        &self,
        record: &StoredRecord<'_>,
        delay_levels: &[std::time::Duration],
    ) -> Result<(), StoreError> {
        if record.physical_offset >= self.target.log_end
            || !has_consume_queue_entry(record, OffsetSource::RecoveryScan)
        {
            return Ok(());
        }
        let properties = IndexedProperties::parse(record.properties);
        let unit = build_unit(record, &properties, &self.queue, delay_levels);
        self.queue.extend(record.queue_offset + self.shift, unit, OffsetSource::RecoveryScan)?;
        if self.queue.in_memory_units() >= IN_MEMORY_UNITS_MAX / 8 { self.queue.write_out() } else { Ok(()) }
    }

    /// Replaces the corrupt queue's files. The last messages may be lost, but their offsets are not reissued.
    fn install(&self) -> Result<(), StoreError> {
        let target = self.target.end;
        if self.queue.max_offset() == 0 {
            self.queue.clear_and_set_end(target)?;
        } else {
            self.queue.skip_to(target)?;
        }
        self.queue.write_out()?;
        self.queue.truncate(target)?;
        self.queue.sync()?;
        self.corrupt.replace_files(&self.queue)?;
        let (topic, queue_id) = (self.corrupt.topic(), self.corrupt.queue_id());
        tracing::info!(%topic, queue_id, end = target, "queue rebuilt from the log");
        self.queue.delete()?;
        // Otherwise a power cut brings the empty directory back, and no later startup removes it.
        self.corrupt.sync_topic_directory()
    }
}
