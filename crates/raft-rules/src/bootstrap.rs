//! Whether a replica that belongs to no group may found one.

use std::collections::BTreeMap;

use crate::Quorum;
use crate::known_group::NameServerReport;

/// The Raft address of each standby of a group, by node. The configuration of a voter names none, so a founder learns them from the name
/// servers.
pub type Standbys = BTreeMap<u64, String>;

/// Which members must answer when a group is formed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapQuorum {
    /// Every member.
    Everybody,
    /// More than half of the members, the caller included.
    Majority,
}

/// A member of the configuration, as the founder finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapPeer {
    /// The founder itself, or a member with an empty store.
    Ready,
    /// It belongs to a group.
    Formed,
    /// It has the messages of a classic store.
    HasRecords,
    /// Its store has joined an import, and the founder does not have the imported messages.
    AwaitsImport,
    /// It does not answer.
    Absent {
        /// Whether it had data when the founder last met it.
        had_data: bool,
    },
}

/// Why no group is founded. A number is the position of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootstrapRefused {
    /// A member will come back with its data.
    DataAbsent(usize),
    /// A member belongs to a group.
    AlreadyFormed,
    /// A member has messages, and must be the founder.
    HasRecords(usize),
    /// A member waits for the imported store, which must be the founder.
    AwaitsImport(usize),
    /// Every member has to answer, and this one does not.
    Absent(usize),
    /// Only so many members answer.
    TooFew(usize),
    /// The name servers have yet to answer, or know of messages under the broker name.
    NameNotFree,
}

/// Whether a store that belongs to no group takes part in a founder's group. A store that has joined an import knows that the
/// group has messages, so it refuses a founder without any.
pub fn accepts_bootstrapper(awaits_import: bool, bootstrapper_has_data: bool) -> bool {
    !awaits_import || bootstrapper_has_data
}

/// Decides whether these members found a group.
pub fn may_bootstrap(
    members: &[BootstrapPeer],
    required: BootstrapQuorum,
    report: NameServerReport,
) -> Result<(), BootstrapRefused> {
    if let Some(at) = members.iter().position(|member| *member == BootstrapPeer::Absent { had_data: true }) {
        return Err(BootstrapRefused::DataAbsent(at));
    }
    for (at, member) in members.iter().enumerate() {
        match member {
            BootstrapPeer::Formed => return Err(BootstrapRefused::AlreadyFormed),
            BootstrapPeer::HasRecords => return Err(BootstrapRefused::HasRecords(at)),
            BootstrapPeer::Ready | BootstrapPeer::AwaitsImport | BootstrapPeer::Absent { .. } => {}
        }
    }
    if let Some(at) = members.iter().position(|member| *member == BootstrapPeer::AwaitsImport) {
        return Err(BootstrapRefused::AwaitsImport(at));
    }
    let present = members.iter().filter(|member| **member == BootstrapPeer::Ready).count();
    // The founder has the identity of a known group without its log, which an absent member may have.
    let needs_all =
        required == BootstrapQuorum::Everybody || matches!(report, NameServerReport::Committed(_));
    match members.iter().position(|member| *member != BootstrapPeer::Ready) {
        Some(at) if needs_all => Err(BootstrapRefused::Absent(at)),
        _ if !Quorum::for_voters(members.len()).is_met_by(present) => Err(BootstrapRefused::TooFew(present)),
        _ if matches!(report, NameServerReport::Pending | NameServerReport::NameTaken) => {
            Err(BootstrapRefused::NameNotFree)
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
        assert_eq!(bootstrap(&two, NameServerReport::NameTaken), Err(BootstrapRefused::NameNotFree));
        assert_eq!(
            bootstrap(&two, NameServerReport::Committed(CommitPoint::default())),
            Err(BootstrapRefused::Absent(2))
        );
        for all in [&[BootstrapPeer::Ready][..], &[BootstrapPeer::Ready; 3]] {
            assert_eq!(bootstrap(all, NameServerReport::Committed(CommitPoint::default())), Ok(()));
            assert_eq!(bootstrap(all, NameServerReport::NameTaken), Err(BootstrapRefused::NameNotFree));
            assert_eq!(bootstrap(all, NameServerReport::Pending), Err(BootstrapRefused::NameNotFree));
        }
    }
}
