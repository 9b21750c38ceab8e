//! Verifies a stopped log while a restore copies it, so that the copy need not be read again.
//!
//! The scan follows the copy through the page cache. It reports nothing: it stops at the first corruption, and the
//! copy's own checks resume there.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use disk::{Disk, Segments};

use crate::error::LogError;
use crate::storage::log::recovery_checkpoints::{RecoveryCheckpoint, RecoveryCheckpoints};
use crate::storage::manifest::ManifestFile;
use crate::storage::recovery::{ScanCursor, ScanResult, next_entry};
use crate::storage::segment_scanner::{RecordValidator, SegmentScanner};

/// A scan of the source of a log that is being copied.
#[derive(Debug)]
pub struct CopyCheck {
    scanner: SegmentScanner,
    /// The cursor before `first_position`: in entries that a snapshot has replaced, or messages stored without Raft.
    purged: ScanCursor,
    /// Where the unpurged entries start.
    first_position: u64,
    /// The scan of the unpurged entries.
    scanned: ScanResult,
    checkpoints: Vec<RecoveryCheckpoint>,
    /// The position up to which the log is copied.
    copied: u64,
}

impl CopyCheck {
    /// `directory` has the Raft files of the original. `None` if they describe no log in these segments.
    pub fn new(
        disk: &dyn Disk,
        directory: &Path,
        segments: Segments,
        record_validator: RecordValidator,
    ) -> Option<Self> {
        let manifest = ManifestFile::read(disk, directory).ok()??;
        let (first_entry, start) = (manifest.start_cursor(), segments.start());
        (!manifest.is_resetting && start <= first_entry.position).then(|| Self {
            scanner: SegmentScanner {
                segments: Arc::new(segments),
                record_validator: Some(record_validator),
            },
            purged: ScanCursor::at(start),
            first_position: first_entry.position,
            scanned: ScanResult::at(first_entry),
            checkpoints: Vec::new(),
            copied: start,
        })
    }

    /// Verifies the entries and records that start in this newly copied range. After a gap in the copy, the scan stops.
    pub fn advance(&mut self, copied: Range<u64>) {
        if copied.start == self.copied {
            self.copied = copied.end;
            // The checks of the copy report what is wrong.
            drop(self.scan());
        }
    }

    fn scan(&mut self) -> Result<(), LogError> {
        self.purged = self.scanner.skip_intact(self.purged, self.copied.min(self.first_position))?;
        let segments = &self.scanner.segments;
        while self.scanned.end < self.copied
            && let Some((header, position)) = next_entry(segments, &self.scanned)?
            && position < self.copied
        {
            let segment = segments.segment_start(position);
            match self.checkpoints.last_mut().filter(|last| last.segment == segment) {
                Some(last) => last.add(&header),
                None => {
                    self.checkpoints.push(RecoveryCheckpoint::new(segment, self.scanned.cursor(), &header))
                }
            }
            self.scanned.advance(&header, position);
        }
        Ok(())
    }

    /// Saves recovery checkpoints, which let a start skip the intact entries, in `directory` of the copy, which must be durable.
    /// Returns whether everything before those entries is intact too. If so, only `find_corruption` is left to run, which reads
    /// what follows them.
    pub fn finish(self, disk: &Arc<dyn Disk>, directory: &Path) -> Result<bool, LogError> {
        let checkpoints =
            RecoveryCheckpoints::open(Arc::clone(disk), directory.join("recovery_checkpoints"))?;
        checkpoints.save_verified(&self.checkpoints)?;
        Ok(self.purged.position >= self.first_position)
    }
}
