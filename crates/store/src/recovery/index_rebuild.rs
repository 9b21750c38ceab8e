//! Builds the index again from the log when its files are missing, damaged or another broker's.
//!
//! Messages that a start dispatches again go into the index as always. This work adds the messages before them, which may be
//! hundreds of gigabytes: it reads them at a limited pace while the store serves, and seals them into files of their own.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use runtime::{Next, Work};

use crate::commit_log::{IndexedProperties, LogReader, Record};
use crate::error::StoreError;
use crate::index::{Entry, KeyHash, TimeSpan};
use crate::state::StoreState;

/// How much of the log is read at once, and how long the disk is left to other work then: at most 400 MiB a second.
const STEP_BYTES: u64 = 8 << 20;
const REST: Duration = Duration::from_millis(20);
/// The pause while another replica repairs the log, or the disk is full.
const BLOCKED_REST: Duration = Duration::from_secs(1);

/// The work.
pub(crate) struct IndexRebuild {
    state: Arc<StoreState>,
    /// The part of the log that is not read yet.
    position: u64,
    end: u64,
    entries: Vec<Entry>,
    times: Option<TimeSpan>,
}

impl IndexRebuild {
    /// Clears the index, and begins to build it again for the log before `end`.
    pub(crate) fn begin(state: &Arc<StoreState>, end: u64) -> Result<Self, StoreError> {
        if let Some(index) = &state.index {
            index.clear()?;
        }
        state.is_index_complete.store(false, Ordering::Release);
        let position = state.segments.start();
        if position < end {
            disk::reached(disk::Rare::IndexRebuild);
            tracing::warn!(from = position, to = end, "rebuilding the index from the log");
        }
        Ok(Self { state: state.clone(), position, end, entries: Vec::new(), times: None })
    }

    /// Whether the work can continue later after this error.
    pub(crate) fn outlasts(error: &StoreError) -> bool {
        matches!(error, StoreError::RepairPending { .. }) || error.is_full()
    }

    /// Indexes the next part of the log; false when all of it is in the index.
    pub(crate) fn advance(&mut self) -> Result<bool, StoreError> {
        let state = Arc::clone(&self.state);
        let Some(index) = &state.index else { return Ok(false) };
        let is_work = self.position < self.end || !self.entries.is_empty();
        // Entries that a full disk has refused come first, so that they do not pile up.
        if self.position < self.end && self.entries.len() < index.run_max() {
            self.read()?;
        }
        let is_done = self.position >= self.end;
        if is_done || self.entries.len() >= index.run_max() {
            index.add_sealed(&mut self.entries, self.times.unwrap_or(TimeSpan::ALWAYS))?;
            self.entries.clear();
            self.times = None;
        }
        if is_done {
            state.is_index_complete.store(true, Ordering::Release);
            if is_work {
                tracing::info!(to = self.position, "index rebuilt");
            }
        }
        Ok(!is_done)
    }

    fn read(&mut self) -> Result<(), StoreError> {
        // Retention may have removed files meanwhile.
        self.position = self.position.max(self.state.segments.start());
        let limit = self.end.min(self.position.saturating_add(STEP_BYTES));
        let mut reader = LogReader::new(&self.state.segments, self.position, self.end).over_lost();
        let (entries, times) = (&mut self.entries, &mut self.times);
        let walked = reader.walk(&mut |record| {
            let is_next = record.physical_offset < limit;
            if is_next {
                add(record, entries, times);
            }
            Ok(is_next)
        });
        if let Err(StoreError::RepairPending { .. }) = walked {
            self.position = reader.position();
        }
        walked?;
        // Where nothing sound follows, the walk stops before the limit.
        self.position = if reader.position() < limit { self.end } else { reader.position() };
        Ok(())
    }
}

fn add(record: &Record<'_>, entries: &mut Vec<Entry>, times: &mut Option<TimeSpan>) {
    if record.is_indexed() {
        let topic = KeyHash::of_topic(record.topic_text());
        let physical_offset = record.physical_offset;
        IndexedProperties::of(record.properties)
            .each_key(topic, |hash| entries.push(Entry { hash, physical_offset }));
        let stored = TimeSpan::at(record.store_timestamp);
        *times = Some(times.map_or(stored, |times| times.with(stored)));
    }
}

impl Work for IndexRebuild {
    fn step(&mut self, _now: Instant) -> Next {
        match self.advance() {
            Ok(true) => Next::At(self.state.now() + REST),
            Ok(false) => Next::Done,
            Err(error) if Self::outlasts(&error) => Next::At(self.state.now() + BLOCKED_REST),
            // The next start begins again.
            Err(error) => {
                tracing::error!(%error, "failed to rebuild the index; it stays incomplete");
                Next::Done
            }
        }
    }
}
