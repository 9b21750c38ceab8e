//! How a log has come to its present end (docs/design/consumers.md#when-the-log-loses-its-end).

use store_dir::StoreProvenance;

/// What is known of a log that begins to serve. Its owner decides from this what happens to the progress of consumers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryKind {
    /// A master starts on the store that it last ran on.
    Restart,
    /// A slave starts. Its master's log may well be ahead.
    Slave,
    /// No master has marked the store as its own: it was imported, taken over from RocketMQ, or is new.
    Import,
    /// The store is a copy, was a slave's, or has taken its group over. Nothing in it says whether the original went on.
    Copy,
    /// An operator has declared that the store replaces a later one: it is a backup, or a copy that begins a new group.
    Restore,
    /// The group takes its broker name from another one, whose offsets consumers may hold.
    Succession,
    /// A majority of a group has lost entries that were not on its disks yet. Its tables have lost the same entries.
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
