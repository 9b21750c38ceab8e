//! Compaction: merges several sorted runs of timers into one, in chunks, while deliveries continue.

use std::iter::{Empty, empty};
use std::path::Path;

use disk::Disk;

use crate::TimerError;
use crate::append_file::AppendFile;
use crate::manifest::RunEntry;
use crate::record::{SortKey, TimerRecord};
use crate::run::{self, MergeIter, SortedRun};

/// How many runs of similar size are merged.
const FAN_IN: usize = 8;

/// The number of size levels that cover a `u64`. Each level's runs are eight times as large as those below.
const LEVELS: u32 = u64::BITS / FAN_IN.ilog2() + 1;

/// How many bytes one step copies and syncs.
const CHUNK_BYTES: u64 = 4 << 20;

/// How many delivered records one step skips.
const CHUNK_RECORDS: usize = 50_000;

#[derive(Debug)]
pub(crate) struct Merge {
    /// The input runs, with cursors of their own, because the store delivers from the same runs meanwhile.
    inputs: MergeIter<Empty<(SortKey, TimerRecord)>>,
    number: u64,
    output: AppendFile,
    /// How many records were copied.
    copied: u64,
    /// The highest sort key delivered since the merge started. Records up to it are obsolete.
    delivered: Option<SortKey>,
    /// The new run, once it is written.
    merged: Option<SortedRun>,
}

impl Merge {
    /// Starts to merge `inputs` into a new run with this file number.
    pub(crate) fn start(
        disk: &dyn Disk,
        directory: &Path,
        number: u64,
        inputs: Vec<SortedRun>,
    ) -> Result<Self, TimerError> {
        let output = AppendFile::create(disk, run::path(directory, number))?;
        let inputs = MergeIter::new(inputs, empty());
        Ok(Self { inputs, number, output, copied: 0, delivered: None, merged: None })
    }

    /// Records that the store has consumed the input runs up to this sort key.
    pub(crate) fn record_delivered(&mut self, through: SortKey) {
        self.delivered = self.delivered.max(Some(through));
    }

    /// Does one step, and returns whether there is more. It first copies all records, then skips in the copy what was
    /// delivered meanwhile.
    pub(crate) fn step(&mut self, disk: &dyn Disk, directory: &Path) -> Result<bool, TimerError> {
        let Some(merged) = &mut self.merged else {
            let has_more = self.copy()?;
            // Sync each chunk, because one sync of gigabytes takes seconds.
            self.output.sync()?;
            if !has_more {
                let entry = RunEntry {
                    number: self.number,
                    len: self.output.len(),
                    read_bytes: 0,
                    records_left: self.copied,
                    corrupt_bytes: self.inputs.corrupt_bytes(),
                };
                self.merged = Some(SortedRun::open(disk, directory, entry)?);
            }
            return Ok(true);
        };
        for _ in 0..CHUNK_RECORDS {
            if merged.next_sort_key().is_none_or(|sort_key| Some(sort_key) > self.delivered) {
                return Ok(false);
            }
            merged.take();
        }
        Ok(true)
    }

    fn copy(&mut self) -> Result<bool, TimerError> {
        let end = self.output.len() + CHUNK_BYTES;
        while self.output.len() < end {
            let Some((sort_key, record)) = self.inputs.next_due(i64::MAX) else { return Ok(false) };
            if Some(sort_key) > self.delivered {
                self.output.push(record.bytes())?;
                self.copied += 1;
            }
        }
        Ok(true)
    }

    /// Where the new run is written.
    pub(crate) fn path(&self) -> &Path {
        self.output.path()
    }

    /// Whether the run was an input.
    pub(crate) fn has_input(&self, run: &SortedRun) -> bool {
        self.inputs.runs.iter().any(|input| input.number == run.number)
    }

    /// The new run, positioned after the delivered records. Call this when `step` has no more to do.
    pub(crate) fn finish(self) -> Option<SortedRun> {
        debug_assert!(self.merged.is_some(), "a merge replaces its inputs only after it has copied them");
        self.merged
    }
}

/// The runs to merge next: `FAN_IN` of one level, or a single run that is mostly delivered and wastes space. `unit` is
/// the size of the smallest runs.
pub(crate) fn choose(runs: &[SortedRun], unit: u64) -> Option<Vec<SortedRun>> {
    let size = |run: &SortedRun| (run.remaining_bytes() / unit).max(1).ilog(FAN_IN as u64);
    for level in 0..LEVELS {
        let same_level: Vec<&SortedRun> = runs.iter().filter(|run| size(run) == level).collect();
        if same_level.len() >= FAN_IN {
            return Some(same_level.into_iter().take(FAN_IN).cloned().collect());
        }
    }
    let is_mostly_delivered = |run: &&SortedRun| {
        let (read, left) = (run.entry().read_bytes, run.remaining_bytes());
        left > 0 && read > unit && read / 3 > left
    };
    runs.iter().find(is_mostly_delivered).map(|run| vec![run.clone()])
}
