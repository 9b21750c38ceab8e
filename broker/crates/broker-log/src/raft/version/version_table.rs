//! The replicated table with a Raft group's format version.
//!
//! Invariant: changes never lower the version. Releases up to 0.9.0 keep a group's initial version in
//! `ReplicaAddresses`, and leave this table empty until an upgrade is finalized.

use std::sync::atomic::{AtomicU32, Ordering};

use config::RaftKeys;

use crate::GroupVersion;
use crate::state::{Change, Effect, StateError, Table, TableId, decode, encode};

const TABLE: TableId = TableId::GroupVersion;

const _: () = assert!(RaftKeys::GROUP_VERSION_MIN == GroupVersion::V8.0);

/// The table of the group version. Both a change and a snapshot are just the version.
#[derive(Debug)]
pub struct VersionTable(AtomicU32);

impl Default for VersionTable {
    fn default() -> Self {
        Self(AtomicU32::new(GroupVersion::FIRST.0))
    }
}

impl VersionTable {
    pub(in crate::raft) fn change_to(to: GroupVersion) -> Change {
        Change::new(TABLE, &to)
    }

    pub(in crate::raft) fn get(&self) -> GroupVersion {
        GroupVersion(self.0.load(Ordering::Acquire))
    }
}

/// The latest version that a replica with this configuration claims to read.
pub(in crate::raft) fn version_max(keys: &RaftKeys) -> GroupVersion {
    match keys.group_version_max {
        0 => GroupVersion::LATEST,
        allowed => GroupVersion(allowed).min(GroupVersion::LATEST),
    }
}

impl Table for VersionTable {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        self.0.fetch_max(check_readable(decode(TABLE, change)?)?.0, Ordering::AcqRel);
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        encode(&self.get())
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        self.0.store(check_readable(decode(TABLE, snapshot)?)?.0, Ordering::Release);
        Ok(())
    }
}

/// Refuses the version of a later release.
pub(in crate::raft) fn check_readable(found: GroupVersion) -> Result<GroupVersion, StateError> {
    if found <= GroupVersion::LATEST { Ok(found) } else { Err(StateError::GroupVersion { found }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_only_rises_and_that_of_a_later_release_is_refused() {
        let table = VersionTable::default();
        for version in [GroupVersion::V8, GroupVersion(7)] {
            table.apply(&VersionTable::change_to(version).bytes).unwrap();
            assert_eq!(table.get(), GroupVersion::V8);
        }
        let found = GroupVersion(GroupVersion::LATEST.0 + 1);
        assert_eq!(table.apply(&encode(&found)), Err(StateError::GroupVersion { found }));
        assert_eq!(table.restore(&encode(&found)), Err(StateError::GroupVersion { found }));
    }
}
