//! Decides from the members' answers which of them the group begins with.
//!
//! Every member becomes a voter of the first configuration. So two nodes that form the group at the same time need majorities
//! that overlap, and Raft's first election decides between them. A member that did not answer has no known store yet: see
//! `admission`.

use std::collections::BTreeMap;

use raft_rules::{Bootstrap, Founder, NotFounded, Quorum, Witness, may_found};

use crate::error::GroupError;
use crate::net::handshake::{CallError, Refusal, Welcome};
use crate::storage::members::Member;

/// A member that was greeted: its number, its address and its answer; `None` for this node, unless it refuses itself as a founder.
pub(crate) type Asked = (u64, String, Option<Result<Welcome, CallError>>);

/// The members that the group begins with, or why it cannot be formed. `had_data` says whether a member had data when it was last seen.
pub(crate) fn first_members(
    asked: &[Asked],
    me: &Member,
    (bootstrap, witness): (Bootstrap, Witness),
    had_data: impl Fn(u64) -> bool,
) -> Result<BTreeMap<u64, Member>, GroupError> {
    let founder = |(node, _, answer): &Asked| match answer {
        Some(Ok(welcome)) if welcome.is_formed => Founder::Formed,
        Some(Ok(welcome)) if welcome.has_records => Founder::HasRecords,
        Some(Ok(_)) | None => Founder::Ready,
        Some(Err(CallError::Refused(Refusal::AwaitsImport))) => Founder::AwaitsImport,
        Some(Err(_)) => Founder::Absent { had_data: had_data(*node) },
    };
    let founders: Vec<Founder> = asked.iter().map(founder).collect();
    may_found(&founders, bootstrap, witness).map_err(|why| refusal(why, asked))?;
    let member = |(node, address, answer): &Asked| {
        let store =
            answer.as_ref().map_or(me.store, |answer| answer.as_ref().map_or(0, |welcome| welcome.store));
        (*node, if store == me.store { me.clone() } else { Member::new(address.clone(), store) })
    };
    Ok(asked.iter().map(member).collect())
}

fn refusal(why: NotFounded, asked: &[Asked]) -> GroupError {
    let members = asked.len();
    match why {
        NotFounded::DataAbsent(at) => GroupError::DataAbsent { node: asked[at].0 },
        NotFounded::AlreadyFormed => GroupError::AlreadyFormed,
        NotFounded::HasRecords(at) => GroupError::HasRecords { node: asked[at].0 },
        NotFounded::AwaitsImport(at) => GroupError::AwaitsImport { node: asked[at].0 },
        NotFounded::Absent(at) => {
            let (node, address, answer) = &asked[at];
            let error = answer.as_ref().and_then(|answer| answer.as_ref().err());
            unreachable(*node, address, error.unwrap_or(&CallError::Unexpected))
        }
        NotFounded::TooFew(present) => {
            GroupError::TooFewMembers { present, members, needed: Quorum::of(members).size() }
        }
        NotFounded::Witnessed => GroupError::Witnessed,
    }
}

pub(crate) fn unreachable(node: u64, address: &str, error: &CallError) -> GroupError {
    GroupError::PeerUnreachable { node, address: address.to_owned(), reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn welcome(store: u128) -> Welcome {
        Welcome { store, can_lead: true, ..Welcome::default() }
    }

    fn here(store: u128) -> Option<Result<Welcome, CallError>> {
        Some(Ok(welcome(store)))
    }

    fn gone() -> Option<Result<Welcome, CallError>> {
        Some(Err(CallError::TimedOut))
    }

    fn decide(
        answers: Vec<Option<Result<Welcome, CallError>>>,
        bootstrap: Bootstrap,
    ) -> Result<Vec<u128>, GroupError> {
        let me = Member::new("me".to_owned(), 100);
        let asked = answers.into_iter().zip(1..).map(|(answer, node)| (node, node.to_string(), answer));
        let nodes = first_members(&Vec::from_iter(asked), &me, (bootstrap, Witness::Nothing), |_| false)?;
        Ok(nodes.into_values().map(|node| node.store).collect())
    }

    #[test]
    fn a_majority_founds_and_who_is_absent_has_no_store_yet() {
        assert_eq!(decide(vec![None, here(2), here(3)], Bootstrap::Everybody).unwrap(), [100, 2, 3]);
        assert_eq!(decide(vec![gone(), here(2), None], Bootstrap::Majority).unwrap(), [0, 2, 100]);
        let error = decide(vec![gone(), here(2), None], Bootstrap::Everybody).unwrap_err();
        assert!(matches!(error, GroupError::PeerUnreachable { node: 1, .. }), "{error}");
        let error = decide(vec![None, gone(), gone()], Bootstrap::Majority).unwrap_err();
        assert!(matches!(error, GroupError::TooFewMembers { present: 1, needed: 2, .. }), "{error}");
        // Half is no majority: the other half could do the same.
        let error = decide(vec![None, here(2), gone(), gone()], Bootstrap::Majority).unwrap_err();
        assert!(matches!(error, GroupError::TooFewMembers { present: 2, needed: 3, .. }), "{error}");
    }

    #[test]
    fn one_member_of_a_group_forbids_a_second_one() {
        let formed = Some(Ok(Welcome { is_formed: true, ..welcome(3) }));
        let error = decide(vec![None, here(2), formed], Bootstrap::Majority).unwrap_err();
        assert!(matches!(error, GroupError::AlreadyFormed), "{error}");
    }

    #[test]
    fn a_group_is_not_formed_past_a_member_with_records() {
        let classic = Some(Ok(Welcome { has_records: true, ..welcome(3) }));
        let error = decide(vec![None, here(2), classic], Bootstrap::Majority).unwrap_err();
        assert!(matches!(error, GroupError::HasRecords { node: 3 }), "{error}");
    }
}
