//! What can go wrong in a timer store.

use std::path::PathBuf;

use disk::DiskError;
use thiserror::Error;

/// Why an operation of a timer store failed.
#[derive(Debug, Error)]
pub enum TimerError {
    /// The disk failed. After a failed sync the store must be reopened.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// There are timer files, but no manifest.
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
    /// Whether the disk is full. Nothing was lost, and the call can be retried when there is free space.
    pub fn is_full(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_full())
    }

    /// Whether the manifest is missing or corrupt, so that the store must be rebuilt from the log.
    pub fn is_manifest_lost(&self) -> bool {
        matches!(self, Self::ManifestMissing { .. } | Self::Disk(DiskError::BothCopiesCorrupt { .. }))
    }
}
