//! Revokes other users' access to a store. New files are created without it, but a store may come from an earlier
//! release, from RocketMQ, or from a copy.
//!
//! Invariant: the root directory keeps its mode, because it may be a home directory or a mount point. So does a log
//! directory that holds anything but segments.

use disk::{Disk, revoke_world_access};

use crate::facts::{StoreEntry, StoreFacts};
use crate::marker;

/// The entries besides the log that hold messages, keys or passwords. A name also covers its journal and its `.bak`.
const CONFIDENTIAL: [&str; 7] =
    ["config", "keyindex", "light", marker::RAFT, "raftState", "tiered", "timers"];

pub(crate) fn restrict_permissions(disk: &dyn Disk, facts: &StoreFacts) {
    let is_confidential =
        |entry: &&StoreEntry| entry.name.split('.').next().is_some_and(|stem| CONFIDENTIAL.contains(&stem));
    for entry in facts.root_entries.iter().flatten().filter(is_confidential) {
        revoke_world_access(disk, &entry.path);
    }
    let log_entries = facts.log_entries.as_deref().unwrap_or_default();
    let has_only_segments = !log_entries.is_empty() && log_entries.iter().all(StoreEntry::is_segment);
    // Prefer the directory: changing a segment's mode makes the next backup copy it again.
    let is_restricted = has_only_segments && revoke_world_access(disk, &facts.log);
    for segment in log_entries.iter().filter(|entry| entry.is_segment()) {
        if !is_restricted || disk.is_link(&segment.path) {
            revoke_world_access(disk, &segment.path);
        }
    }
}
