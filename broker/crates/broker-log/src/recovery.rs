//! Why a log may have lost its tail (docs/design/consumers.md#when-the-log-loses-its-end).

use store_dir::StoreProvenance;

/// Where a log that starts to serve comes from. The broker corrects consumer offsets accordingly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryKind {
    /// A master starts on the store that it last ran on.
    Restart,
    /// A slave starts. Its master's log may be ahead.
    Slave,
    /// No master has marked the store as its own: it was imported, written by RocketMQ, or is new.
    Import,
    /// The store is a copy, was a slave's, or has started a new Raft group. The original may have continued.
    Copy,
    /// An operator has declared that the store replaces a later one: it is a backup, or a copy that starts a new group.
    Restore,
    /// The Raft group takes its broker name from another group, whose offsets consumers may hold.
    Succession,
    /// A majority of the group has lost unsynced entries, from both log and metadata.
    PowerCut,
}

impl From<StoreProvenance> for RecoveryKind {
    fn from(origin: StoreProvenance) -> Self {
        match origin {
            StoreProvenance::Original => Self::Restart,
            StoreProvenance::Unmarked => Self::Import,
            StoreProvenance::Copy => Self::Copy,
            StoreProvenance::Restored | StoreProvenance::Backup => Self::Restore,
        }
    }
}
