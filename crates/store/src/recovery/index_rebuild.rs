//! Rebuilds the key index from the log when its files are missing, corrupt or another broker's.
//!
//! Messages that startup replays are indexed as usual. This task indexes the earlier ones, possibly hundreds of
//! gigabytes, at a limited rate while the store serves, and writes them to separate index files.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use runtime::{NextStep, Work};

use crate::commit_log::{IndexedProperties, LogReader, StoredRecord};
use crate::error::StoreError;
use crate::index::{IndexEntry, KeyHash, TimeSpan};
use crate::state::StoreState;

/// The log bytes per step, and the pause after it: at most 400 MiB a second.
const STEP_BYTES: u64 = 8 << 20;
const STEP_INTERVAL: Duration = Duration::from_millis(20);
/// The pause while another replica repairs the log, or the disk is full.
const BLOCKED_BACKOFF: Duration = Duration::from_secs(1);

pub(crate) struct IndexRebuild {
    state: Arc<StoreState>,
    /// The part of the log that is not read yet.
    position: u64,
    end: u64,
    entries: Vec<IndexEntry>,
    times: Option<TimeSpan>,
}

impl IndexRebuild {
    /// Clears the index and starts rebuilding it for the log before `end`.
    pub(crate) fn start(state: &Arc<StoreState>, end: u64) -> Result<Self, StoreError> {
        if let Some(index) = &state.index {
            index.clear()?;
        }
        state.is_index_complete.store(false, Ordering::Release);
        let position = state.segments.start();
        if position < end {
            disk::record_coverage(disk::RareBranch::IndexRebuild);
            tracing::warn!(from = position, to = end, "rebuilding the index from the log");
        }
        Ok(Self { state: state.clone(), position, end, entries: Vec::new(), times: None })
    }

    pub(crate) fn is_retryable(error: &StoreError) -> bool {
        matches!(error, StoreError::RepairPending { .. }) || error.is_full()
    }

    /// Indexes the next part of the log; false when all of it is in the index.
    pub(crate) fn advance(&mut self) -> Result<bool, StoreError> {
        let state = Arc::clone(&self.state);
        let Some(index) = &state.index else { return Ok(false) };
        let has_work = self.position < self.end || !self.entries.is_empty();
        // Write entries left over from a full disk first, so that they do not pile up.
        if self.position < self.end && self.entries.len() < index.memory_entries_max() {
            self.read()?;
        }
        let is_done = self.position >= self.end;
        if is_done || self.entries.len() >= index.memory_entries_max() {
            index.write_index_file(&mut self.entries, self.times.unwrap_or(TimeSpan::ALL))?;
            self.entries.clear();
            self.times = None;
        }
        if is_done {
            state.is_index_complete.store(true, Ordering::Release);
            if has_work {
                tracing::info!(to = self.position, "index rebuilt");
            }
        }
        Ok(!is_done)
    }

    fn read(&mut self) -> Result<(), StoreError> {
        // Retention may have removed files meanwhile.
        self.position = self.position.max(self.state.segments.start());
        let limit = self.end.min(self.position.saturating_add(STEP_BYTES));
        let mut reader =
            LogReader::new(&self.state.segments, self.position, self.end).repair_or_skip_corrupt();
        let (entries, times) = (&mut self.entries, &mut self.times);
        let walked = reader.walk(&mut |record| {
            let is_in_step = record.physical_offset < limit;
            if is_in_step {
                add(record, entries, times);
            }
            Ok(is_in_step)
        });
        if let Err(StoreError::RepairPending { .. }) = walked {
            self.position = reader.position();
        }
        walked?;
        // The reader stops before the limit if no intact record follows.
        self.position = if reader.position() < limit { self.end } else { reader.position() };
        Ok(())
    }
}

fn add(record: &StoredRecord<'_>, entries: &mut Vec<IndexEntry>, times: &mut Option<TimeSpan>) {
    if record.has_key_index_entries() {
        let topic = KeyHash::for_topic(record.topic_text());
        let physical_offset = record.physical_offset;
        IndexedProperties::parse(record.properties)
            .for_each_key(topic, |hash| entries.push(IndexEntry { hash, physical_offset }));
        let stored = TimeSpan::at(record.store_timestamp);
        *times = Some(times.map_or(stored, |times| times.union(stored)));
    }
}

impl Work for IndexRebuild {
    fn step(&mut self, _now: Instant) -> NextStep {
        match self.advance() {
            Ok(true) => NextStep::At(self.state.now() + STEP_INTERVAL),
            Ok(false) => NextStep::Done,
            Err(error) if Self::is_retryable(&error) => NextStep::At(self.state.now() + BLOCKED_BACKOFF),
            // The next startup retries.
            Err(error) => {
                tracing::error!(%error, "failed to rebuild the index; it stays incomplete");
                NextStep::Done
            }
        }
    }
}
