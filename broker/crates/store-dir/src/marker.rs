//! The names of a store's marker files, relative to its root directory. docs/store.md lists who writes and removes
//! each.

/// The owner of the store keeps this file locked.
pub const LOCK: &str = "lock";
/// The store is open, or was not closed cleanly.
pub const ABORT: &str = "abort";
/// Says whether RocketMQ, a master or a replica has written the log, and how far.
pub const CHECKPOINT: &str = "checkpoint";
/// Lets a master notice that its store is a copy.
pub const ORIGIN: &str = "origin";
/// Lets tiered storage notice that the store is a copy. Also records the machine and address where it last ran.
pub const TIERED_ORIGIN: &str = "tiered-origin";
/// The broker name under which the store was last served.
pub const BROKER_NAME: &str = "broker-name";
/// The id by which name servers identify a master's store, or the word `slave`.
pub const STORE_ID: &str = "store-id";
/// Created by an operator to accept a mismatched commit log for one start.
pub const ACCEPT_LOG: &str = "accept-log";
/// The source and the progress of `mqbroker import`.
pub const IMPORT: &str = "import.json";
/// An empty file left by imports of releases up to 0.9.0.
pub const IMPORT_LOCK: &str = "import.lock";
/// `mqbroker restore` has not finished. The file names the directory of the log.
pub const RESTORING: &str = "restoring";
/// The store was restored from an object store, and no master has rewound its consumers yet.
pub const RESTORED: &str = "restored";
/// The directory of Raft's own files.
pub const RAFT: &str = "raft";
/// `mqadmin backup` has copied the store from a replica.
pub const BACKUP: &str = "raft/backup";
/// When `mqadmin backup` last completed a backup of this broker name, in Unix milliseconds.
pub const LAST_BACKUP: &str = "last-backup";
/// A store that a new Raft group has superseded runs again, because it may have the only copy of expired messages.
pub const RESCUE: &str = "raft/rescue";
