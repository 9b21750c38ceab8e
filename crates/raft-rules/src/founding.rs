//! Whether a replica that belongs to no group may found one.

use std::collections::BTreeMap;

use crate::known_group::Witness;

/// The Raft address of each standby of a group, by node. The configuration of a voter names none, so a founder learns them from the name
/// servers.
pub type Standbys = BTreeMap<u64, String>;

/// Which members must answer when a group is formed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bootstrap {
    /// Every member.
    Everybody,
    /// More than half of the members, the caller included.
    Majority,
}

/// A member of the configuration, as the founder finds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Founder {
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
pub enum NotFounded {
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
    /// The name servers have yet to answer, or know a group whose messages an absent member may have.
    Witnessed,
}

/// Whether a store that belongs to no group takes part in a founder's group. A store that has joined an import knows that the
/// group has messages, so it refuses a founder without any.
pub fn welcomes_founder(awaits_import: bool, founder_has_data: bool) -> bool {
    !awaits_import || founder_has_data
}

/// Decides whether these members found a group.
pub fn may_found(members: &[Founder], bootstrap: Bootstrap, witness: Witness) -> Result<(), NotFounded> {
    if let Some(at) = members.iter().position(|member| *member == Founder::Absent { had_data: true }) {
        return Err(NotFounded::DataAbsent(at));
    }
    for (at, member) in members.iter().enumerate() {
        match member {
            Founder::Formed => return Err(NotFounded::AlreadyFormed),
            Founder::HasRecords => return Err(NotFounded::HasRecords(at)),
            Founder::Ready | Founder::AwaitsImport | Founder::Absent { .. } => {}
        }
    }
    if let Some(at) = members.iter().position(|member| *member == Founder::AwaitsImport) {
        return Err(NotFounded::AwaitsImport(at));
    }
    let present = members.iter().filter(|member| **member == Founder::Ready).count();
    match (bootstrap, members.iter().position(|member| *member != Founder::Ready)) {
        (Bootstrap::Everybody, Some(at)) => Err(NotFounded::Absent(at)),
        _ if present <= members.len() / 2 => Err(NotFounded::TooFew(present)),
        _ if witness == Witness::Awaited => Err(NotFounded::Witnessed),
        (_, Some(_)) if witness != Witness::Nothing => Err(NotFounded::Witnessed),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_name_is_founded_again_only_by_all_of_its_members() {
        let found = |members: &[Founder], witness| may_found(members, Bootstrap::Majority, witness);
        let two = [Founder::Ready, Founder::Ready, Founder::Absent { had_data: false }];
        assert_eq!(found(&two, Witness::Nothing), Ok(()));
        assert_eq!(found(&two, Witness::Taken), Err(NotFounded::Witnessed));
        for all in [&[Founder::Ready][..], &[Founder::Ready; 3]] {
            assert_eq!(found(all, Witness::Taken), Ok(()));
            assert_eq!(found(all, Witness::Awaited), Err(NotFounded::Witnessed));
        }
    }
}
