//! Prepends segments to a log, for a replica that fetches lost segments from a peer.
//!
//! Invariant: a segment gets its final name only when all its bytes are durable. Opening the log removes staged
//! segments.

use std::path::PathBuf;
use std::sync::Arc;

use super::rewrite::REPAIRED_EXTENSION;
use super::{Segment, Segments};
use crate::disk::{DiskFile, OpenMode};
use crate::error::DiskError;

/// The file of a segment that is not yet a part of its log.
#[derive(Debug, Clone)]
pub struct StagedSegment {
    start: u64,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
}

impl StagedSegment {
    /// The position of its first byte.
    pub fn start(&self) -> u64 {
        self.start
    }

    /// Writes at a log position and syncs at once, because many unsynced bytes would delay the log's own syncs.
    pub fn write_at(&self, position: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let written = self.file.write_at(position - self.start, bytes).and_then(|()| self.file.sync_data());
        written.map_err(|error| DiskError::io("write", &self.path, error))
    }
}

impl Segments {
    /// Creates the file for the segment that begins at `start`.
    pub fn stage(&self, start: u64) -> Result<StagedSegment, DiskError> {
        let path = Segment::new(&self.directory, start).path.with_extension(REPAIRED_EXTENSION);
        let failed = |error| DiskError::io("create", &path, error);
        self.check_free_space()?;
        let file = self.disk.open(&path, OpenMode::Create).map_err(failed)?;
        file.allocate(self.segment_bytes).map_err(failed)?;
        Ok(StagedSegment { start, path, file })
    }

    /// Removes the file of a staged segment.
    pub fn discard(&self, staged: &StagedSegment) -> Result<(), DiskError> {
        self.disk.remove(&staged.path).map_err(|error| DiskError::io("remove", &staged.path, error))
    }

    /// Makes a segment the first one, durably. It must end where the log begins.
    pub fn prepend(&self, staged: &StagedSegment) -> Result<(), DiskError> {
        let _directory_lock = self.directory_lock.lock();
        if self.start() == self.end() || staged.start + self.segment_bytes != self.start() {
            return Err(self.out_of_range(staged.start, self.segment_bytes));
        }
        let segment = Segment::new(&self.directory, staged.start);
        let renamed = self.disk.rename(&staged.path, &segment.path);
        renamed.map_err(|error| DiskError::io("rename", &staged.path, error))?;
        let mut list = self.segment_list.write();
        list.start = staged.start;
        list.files.push_front(Arc::new(segment));
        drop(list);
        self.sync_directory()
    }
}
