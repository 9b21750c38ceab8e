//! Whether a replica that belongs to no group may found one.

use std::collections::BTreeMap;

use crate::Quorum;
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
    /// The name servers have yet to answer, or know of messages under the broker name.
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
    // The founder has the identity of a known group without its log, which an absent member may have.
    let needs_all = bootstrap == Bootstrap::Everybody || matches!(witness, Witness::Saw(_));
    match members.iter().position(|member| *member != Founder::Ready) {
        Some(at) if needs_all => Err(NotFounded::Absent(at)),
        _ if !Quorum::of(members.len()).is_met_by(present) => Err(NotFounded::TooFew(present)),
        _ if matches!(witness, Witness::Awaited | Witness::Taken) => Err(NotFounded::Witnessed),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::Mark;

    #[test]
    fn no_group_is_founded_under_a_name_that_has_messages() {
        let found = |members: &[Founder], witness| may_found(members, Bootstrap::Majority, witness);
        let two = [Founder::Ready, Founder::Ready, Founder::Absent { had_data: false }];
        assert_eq!(found(&two, Witness::Nothing), Ok(()));
        assert_eq!(found(&two, Witness::Taken), Err(NotFounded::Witnessed));
        assert_eq!(found(&two, Witness::Saw(Mark::default())), Err(NotFounded::Absent(2)));
        for all in [&[Founder::Ready][..], &[Founder::Ready; 3]] {
            assert_eq!(found(all, Witness::Saw(Mark::default())), Ok(()));
            assert_eq!(found(all, Witness::Taken), Err(NotFounded::Witnessed));
            assert_eq!(found(all, Witness::Awaited), Err(NotFounded::Witnessed));
        }
    }
}
