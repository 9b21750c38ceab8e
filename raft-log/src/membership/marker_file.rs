//! Marker files for the remaining work of a take-over, which restarts a Raft group from one store
//! (docs/design/membership.md#take-over). Earlier releases ignore them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use disk::{Disk, DiskError};

use crate::error::LogError;
use crate::storage::slot_file::{OpenedSlotFile, SlotFile};

/// Set after a take-over until the whole log is verified. Meanwhile no reader skips corruption, and the superseded members supply
/// repairs. The file holds the position verified so far.
pub(crate) const TAKE_OVER_CHECK_MARKER: &str = "log_check";
/// Set while the store that superseded this one still checks its log.
pub(crate) const REPAIR_DUTY_MARKER: &str = "repair_duty";

/// A marker file. The default has no disk, and is not set.
#[derive(Debug, Default)]
pub(crate) struct MarkerFile {
    file: Option<(Arc<dyn Disk>, PathBuf)>,
    is_set: AtomicBool,
}

impl MarkerFile {
    pub(crate) fn open(disk: Arc<dyn Disk>, directory: &Path, name: &str) -> Self {
        let path = directory.join(name);
        Self { is_set: disk.exists(&path).into(), file: Some((disk, path)) }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    /// Opens the file, which holds one small record; `None` if the marker is not set.
    pub(crate) fn read(&self) -> Option<Result<OpenedSlotFile, LogError>> {
        let (disk, path) = self.file.as_ref().filter(|_| self.is_set())?;
        Some(SlotFile::open(&**disk, path))
    }

    /// Sets the marker durably, with position 0 as its record. After an error it stays set in memory.
    pub(crate) fn set(&self) -> Result<(), LogError> {
        self.is_set.store(true, Ordering::Relaxed);
        let Some(OpenedSlotFile { mut file, .. }) = self.read().transpose()? else { return Ok(()) };
        Ok(file.write(&0_u64.to_be_bytes(), true)?)
    }

    /// The removal is not synced: if a power cut undoes it, the next start finds the work done.
    pub(crate) fn clear(&self) -> Result<(), LogError> {
        let was_set = self.is_set.swap(false, Ordering::Relaxed);
        let Some((disk, path)) = self.file.as_ref().filter(|_| was_set) else { return Ok(()) };
        Ok(disk.remove(path).map_err(|error| DiskError::io("remove", path, error))?)
    }
}
