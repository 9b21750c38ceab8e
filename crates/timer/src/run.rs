//! A sorted run: an immutable file of timer records in delivery order, which is read sequentially.
//!
//! Corrupt bytes are skipped and counted, so that one bad sector does not block all later timers.

use std::io::ErrorKind;
use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk::{Disk, DiskError, OpenMode};

use crate::manifest::RunEntry;
use crate::range_checksums::RangeChecksums;
use crate::record::{CRC_BYTES, HEADER_BYTES, SortKey, TimerRecord};

/// Up to this record length, a direct CRC is cheaper than [`RangeChecksums`].
const DIRECT_CRC_BYTES_MAX: usize = 2048;

/// A run and its read cursor. Each clone has its own cursor.
#[derive(Debug, Clone)]
pub(crate) struct SortedRun {
    pub(crate) number: u64,
    /// The whole file, memory-mapped on a real disk.
    bytes: Bytes,
    at: usize,
    /// How many records are left.
    records_left: u64,
    /// How many corrupt bytes were skipped.
    corrupt_bytes: u64,
    /// The record at `at`; `None` at the end.
    head: Option<(SortKey, TimerRecord)>,
    /// Created at the first corruption.
    checksums: Option<Arc<RangeChecksums>>,
}

impl SortedRun {
    /// Opens a run as a manifest describes it. Missing bytes count as corrupt.
    pub(crate) fn open(disk: &dyn Disk, directory: &Path, entry: RunEntry) -> Result<Self, DiskError> {
        let RunEntry { number, len, read_bytes: read, records_left: left, corrupt_bytes: corrupt } = entry;
        let path = path(directory, number);
        // `salvage` reads unreadable bytes as `FF`, so that a bad sector loses only its own records.
        let map = || {
            let file = disk.open(&path, OpenMode::Read)?;
            disk::salvage(&*file, 0, len.min(file.len()?) as usize)
        };
        let bytes = match map() {
            Err(error) if error.kind() == ErrorKind::NotFound => Bytes::new(),
            mapped => mapped.map_err(|error| DiskError::io("map", &path, error))?,
        };
        let missing = len - bytes.len() as u64;
        if missing > 0 {
            tracing::error!(run = number, missing, "a timer file is missing or truncated");
        }
        let at = bytes.len().min(read as usize);
        let mut run = Self {
            number,
            bytes,
            at,
            records_left: left,
            corrupt_bytes: corrupt + missing,
            head: None,
            checksums: None,
        };
        run.seek_intact();
        Ok(run)
    }

    /// Whether the store still needs the run, for its records or for its count of corrupt bytes.
    pub(crate) fn is_needed(&self) -> bool {
        self.head.is_some() || self.corrupt_bytes > 0
    }

    pub(crate) fn next_sort_key(&self) -> Option<SortKey> {
        self.head.as_ref().map(|(sort_key, _)| *sort_key)
    }

    pub(crate) fn take(&mut self) -> Option<(SortKey, TimerRecord)> {
        let taken = self.head.take()?;
        self.at += taken.1.bytes().len();
        self.records_left = self.records_left.saturating_sub(1);
        self.seek_intact();
        Some(taken)
    }

    pub(crate) fn remaining_bytes(&self) -> u64 {
        (self.bytes.len() - self.at) as u64
    }

    pub(crate) fn entry(&self) -> RunEntry {
        let (len, read) = (self.bytes.len() as u64, self.at as u64);
        RunEntry {
            number: self.number,
            len,
            read_bytes: read,
            records_left: self.records_left,
            corrupt_bytes: self.corrupt_bytes,
        }
    }

    fn seek_intact(&mut self) {
        debug_assert!(self.head.is_none(), "the previous record was taken");
        debug_assert!(self.at <= self.bytes.len(), "the cursor stays within the file");
        let from = self.at;
        while self.at < self.bytes.len() {
            if let Some(record) = self.intact_record() {
                self.head = record.sort_key().map(|sort_key| (sort_key, record));
                break;
            }
            self.at = possible_start(&self.bytes, self.at + 1);
        }
        if self.head.is_none() {
            // The count included the corrupt records.
            self.records_left = 0;
        }
        if self.at > from {
            let bytes = self.at - from;
            self.corrupt_bytes += bytes as u64;
            tracing::error!(run = self.number, from, bytes, "skipping corrupt timers on disk");
        }
    }

    /// The record that begins at `at`, if its checksum is right.
    fn intact_record(&mut self) -> Option<TimerRecord> {
        let record = TimerRecord::read(&self.bytes, self.at)?;
        let end = self.at + record.bytes().len();
        let is_intact = match &mut self.checksums {
            Some(checksums) if record.bytes().len() > DIRECT_CRC_BYTES_MAX => {
                let found = Arc::make_mut(checksums).crc_of(&self.bytes, self.at + CRC_BYTES, end);
                record.crc() == found
            }
            _ => record.is_intact(),
        };
        if !is_intact && self.checksums.is_none() {
            self.checksums = Some(Arc::new(RangeChecksums::new(self.at)));
        }
        is_intact.then_some(record)
    }
}

/// The first offset from `at` on where a record can start. Skips runs of zeros, because a header is never all zeros.
fn possible_start(bytes: &[u8], at: usize) -> usize {
    let zeros = bytes[at..].iter().position(|byte| *byte != 0);
    zeros.map_or(bytes.len(), |zeros| at + zeros.saturating_sub(HEADER_BYTES - 1))
}

/// Merges several runs and a memtable in delivery order.
#[derive(Debug)]
pub(crate) struct MergeIter<T: Iterator<Item = (SortKey, TimerRecord)>> {
    pub(crate) runs: Vec<SortedRun>,
    table: Peekable<T>,
    /// The sort key of the last record taken.
    last: Option<SortKey>,
}

impl<T: Iterator<Item = (SortKey, TimerRecord)>> MergeIter<T> {
    pub(crate) fn new(runs: Vec<SortedRun>, table: T) -> Self {
        Self { runs, table: table.peekable(), last: None }
    }

    /// Takes the next record, if it is due at `now_ms`. Skips duplicates.
    pub(crate) fn next_due(&mut self, now_ms: i64) -> Option<(SortKey, TimerRecord)> {
        loop {
            let taken = self.take_due(now_ms)?;
            if self.last.replace(taken.0) != Some(taken.0) {
                return Some(taken);
            }
        }
    }

    fn take_due(&mut self, now_ms: i64) -> Option<(SortKey, TimerRecord)> {
        let heads = self.runs.iter().enumerate().filter_map(|(nth, run)| Some((run.next_sort_key()?, nth)));
        match (heads.min(), self.table.peek()) {
            (Some((sort_key, nth)), other) if other.is_none_or(|(other, _)| sort_key < *other) => {
                if sort_key.due_ms <= now_ms { self.runs[nth].take() } else { None }
            }
            _ => self.table.next_if(|(sort_key, _)| sort_key.due_ms <= now_ms),
        }
    }

    /// How many bytes of the runs could not be read so far.
    pub(crate) fn corrupt_bytes(&self) -> u64 {
        corrupt_bytes(&self.runs)
    }
}

/// How many bytes of these runs could not be read so far.
pub(crate) fn corrupt_bytes(runs: &[SortedRun]) -> u64 {
    runs.iter().map(|run| run.corrupt_bytes).sum()
}

pub(crate) fn path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:010}.run"))
}
