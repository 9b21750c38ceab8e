//! What can go wrong in a timer store.

use std::path::PathBuf;

use disk::DiskError;
use thiserror::Error;

/// A timer store could not do what it was asked for.
#[derive(Debug, Error)]
pub enum TimerError {
    /// The disk failed. After a failed sync the store must be opened anew.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// There are timers, but the file that says which of them count is gone.
    #[error("{} holds timers, but no manifest", directory.display())]
    ManifestMissing {
        /// The store's directory.
        directory: PathBuf,
    },
    /// A key or a message is longer than a record can hold.
    #[error("a timer's key has {key} bytes (at most 65535) and its message {message} (at most 2147483647)")]
    TooLarge {
        /// The key's length.
        key: usize,
        /// The message's length.
        message: usize,
    },
}

impl TimerError {
    /// Whether the disk is full: nothing was lost, and the call can be made again when there is room.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_full())
    }

    /// Whether the file that says which timers count is lost or damaged: only the log can tell what was there.
    pub fn is_manifest_lost(&self) -> bool {
        matches!(self, Self::ManifestMissing { .. } | Self::Disk(DiskError::BothCopiesCorrupt { .. }))
    }
}
