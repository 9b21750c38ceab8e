//! Decides whether a replica that belongs to no Raft group may bootstrap one. A *store* is a replica's data on disk.

use std::collections::BTreeMap;

use crate::Quorum;
use crate::known_group::NameServerReport;

/// The Raft address of each standby (a replica that never votes), by node id. A voter's configuration lists no standbys, so a
/// bootstrapper learns them from the name servers.
pub type Standbys = BTreeMap<u64, String>;

/// Which members must respond for a group to be bootstrapped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapQuorum {
    /// Every member.
    AllMembers,
    /// More than half of the members, the caller included.
    Majority,
}

/// A configured member, as the bootstrapping replica sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapPeer {
    /// The bootstrapper itself, or a member with an empty store.
    Ready,
    /// Already belongs to a group.
    Formed,
    /// Has messages that it stored without Raft.
    HasRecords,
    /// Ran `mqbroker import --join`, so it waits for the member that imported RocketMQ's messages, which is not the caller.
    AwaitsImport,
    /// Does not respond.
    Absent {
        /// Whether it had data at the last contact.
        had_data: bool,
    },
}

/// Why no group is bootstrapped. Except in `TooFew`, a number is an index into the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapRefused {
    /// An absent member has data.
    AbsentWithData(usize),
    /// A member belongs to a group.
    AlreadyFormed,
    /// A member has messages, so it must be the bootstrapper.
    HasRecords(usize),
    /// A member waits for the imported store, which must be the bootstrapper.
    AwaitsImport(usize),
    /// Every member must respond, and this one does not.
    Absent(usize),
    /// Only this many members respond.
    TooFew(usize),
    /// The name servers have not responded yet, or know of messages under the broker name.
    NameMayBeTaken,
}

/// Whether a store without a group joins a bootstrapper's group. A store that awaits an import knows that the group has
/// messages, so it refuses a bootstrapper without any.
pub fn accepts_bootstrapper(awaits_import: bool, bootstrapper_has_data: bool) -> bool {
    !awaits_import || bootstrapper_has_data
}

/// Decides whether `members` may bootstrap a group. `report` is what the name servers know of an earlier one.
pub fn may_bootstrap(
    members: &[BootstrapPeer],
    required: BootstrapQuorum,
    report: NameServerReport,
) -> Result<(), BootstrapRefused> {
    if let Some(at) = members.iter().position(|member| *member == BootstrapPeer::Absent { had_data: true }) {
        return Err(BootstrapRefused::AbsentWithData(at));
    }
    for (index, member) in members.iter().enumerate() {
        match member {
            BootstrapPeer::Formed => return Err(BootstrapRefused::AlreadyFormed),
            BootstrapPeer::HasRecords => return Err(BootstrapRefused::HasRecords(index)),
            BootstrapPeer::Ready | BootstrapPeer::AwaitsImport | BootstrapPeer::Absent { .. } => {}
        }
    }
    if let Some(at) = members.iter().position(|member| *member == BootstrapPeer::AwaitsImport) {
        return Err(BootstrapRefused::AwaitsImport(at));
    }
    let present = members.iter().filter(|member| **member == BootstrapPeer::Ready).count();
    // With a known commit the group has existed before, and an absent member may have its log.
    let needs_all =
        required == BootstrapQuorum::AllMembers || matches!(report, NameServerReport::Committed(_));
    match members.iter().position(|member| *member != BootstrapPeer::Ready) {
        Some(at) if needs_all => Err(BootstrapRefused::Absent(at)),
        _ if !Quorum::for_voters(members.len()).is_met_by(present) => Err(BootstrapRefused::TooFew(present)),
        _ if matches!(report, NameServerReport::Pending | NameServerReport::NameTaken) => {
            Err(BootstrapRefused::NameMayBeTaken)
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::CommitPoint;

    #[test]
    fn no_group_is_bootstrapped_under_a_name_that_has_messages() {
        let bootstrap =
            |members: &[BootstrapPeer], report| may_bootstrap(members, BootstrapQuorum::Majority, report);
        let two = [BootstrapPeer::Ready, BootstrapPeer::Ready, BootstrapPeer::Absent { had_data: false }];
        assert_eq!(bootstrap(&two, NameServerReport::Unknown), Ok(()));
        assert_eq!(bootstrap(&two, NameServerReport::NameTaken), Err(BootstrapRefused::NameMayBeTaken));
        assert_eq!(
            bootstrap(&two, NameServerReport::Committed(CommitPoint::default())),
            Err(BootstrapRefused::Absent(2))
        );
        for all in [&[BootstrapPeer::Ready][..], &[BootstrapPeer::Ready; 3]] {
            assert_eq!(bootstrap(all, NameServerReport::Committed(CommitPoint::default())), Ok(()));
            assert_eq!(bootstrap(all, NameServerReport::NameTaken), Err(BootstrapRefused::NameMayBeTaken));
            assert_eq!(bootstrap(all, NameServerReport::Pending), Err(BootstrapRefused::NameMayBeTaken));
        }
    }
}
