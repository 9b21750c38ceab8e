//! Decides a new Raft group's initial membership from the handshake responses.
//!
//! Every member is a voter of the first configuration. So two nodes that bootstrap concurrently need overlapping majorities, and
//! the first election decides between them. An unresponsive member's store id (the random id of its data) is 0 until `admission`
//! learns the real one.

use std::collections::BTreeMap;

use raft_rules::{BootstrapPeer, BootstrapQuorum, BootstrapRefused, NameServerReport, Quorum, may_bootstrap};

use crate::error::GroupError;
use crate::net::handshake::{CallError, HandshakeRefusal, Welcome};
use crate::storage::members::Member;

/// A probed member's id, address and response. The response is `None` for this node, unless it refuses to bootstrap.
pub(crate) type ProbedMember = (u64, String, Option<Result<Welcome, CallError>>);

/// The initial members, or why the bootstrap is refused. `had_data` says whether a member had data when last seen.
pub(crate) fn initial_members(
    probed: &[ProbedMember],
    own_member: &Member,
    bootstrap: BootstrapQuorum,
    report: NameServerReport,
    had_data: impl Fn(u64) -> bool,
) -> Result<BTreeMap<u64, Member>, GroupError> {
    let to_state = |(node, _, response): &ProbedMember| match response {
        Some(Ok(welcome)) if welcome.is_formed => BootstrapPeer::Formed,
        Some(Ok(welcome)) if welcome.has_records => BootstrapPeer::HasRecords,
        Some(Ok(_)) | None => BootstrapPeer::Ready,
        Some(Err(CallError::Refused(HandshakeRefusal::AwaitsImport))) => BootstrapPeer::AwaitsImport,
        Some(Err(_)) => BootstrapPeer::Absent { had_data: had_data(*node) },
    };
    let states: Vec<BootstrapPeer> = probed.iter().map(to_state).collect();
    may_bootstrap(&states, bootstrap, report).map_err(|reason| to_group_error(reason, probed))?;
    let member = |(node, address, response): &ProbedMember| {
        let store = response
            .as_ref()
            .map_or(own_member.store, |response| response.as_ref().map_or(0, |welcome| welcome.store));
        (
            *node,
            if store == own_member.store { own_member.clone() } else { Member::new(address.clone(), store) },
        )
    };
    Ok(probed.iter().map(member).collect())
}

fn to_group_error(reason: BootstrapRefused, probed: &[ProbedMember]) -> GroupError {
    let members = probed.len();
    match reason {
        BootstrapRefused::AbsentWithData(at) => GroupError::MemberWithDataAbsent { node: probed[at].0 },
        BootstrapRefused::AlreadyFormed => GroupError::AlreadyFormed,
        BootstrapRefused::HasRecords(at) => GroupError::HasRecords { node: probed[at].0 },
        BootstrapRefused::AwaitsImport(at) => GroupError::AwaitsImport { node: probed[at].0 },
        BootstrapRefused::Absent(at) => {
            let (node, address, response) = &probed[at];
            let error = response.as_ref().and_then(|response| response.as_ref().err());
            unreachable(*node, address, error.unwrap_or(&CallError::Unexpected))
        }
        BootstrapRefused::TooFew(present) => {
            GroupError::TooFewMembers { present, members, needed: Quorum::for_voters(members).size() }
        }
        BootstrapRefused::NameMayBeTaken => GroupError::MayExistElsewhere,
    }
}

pub(crate) fn unreachable(node: u64, address: &str, error: &CallError) -> GroupError {
    GroupError::PeerUnreachable { node, address: address.to_owned(), reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn welcome(store: u128) -> Welcome {
        Welcome { store, can_lead: true, ..Welcome::default() }
    }

    fn reachable(store: u128) -> Option<Result<Welcome, CallError>> {
        Some(Ok(welcome(store)))
    }

    fn timed_out() -> Option<Result<Welcome, CallError>> {
        Some(Err(CallError::TimedOut))
    }

    fn decide(
        responses: Vec<Option<Result<Welcome, CallError>>>,
        bootstrap: BootstrapQuorum,
    ) -> Result<Vec<u128>, GroupError> {
        let own_member = Member::new("me".to_owned(), 100);
        let probed =
            responses.into_iter().zip(1..).map(|(response, node)| (node, node.to_string(), response));
        let nodes = initial_members(
            &Vec::from_iter(probed),
            &own_member,
            bootstrap,
            NameServerReport::Unknown,
            |_| false,
        )?;
        Ok(nodes.into_values().map(|node| node.store).collect())
    }

    #[test]
    fn a_majority_bootstraps_and_an_absent_member_has_no_store_yet() {
        assert_eq!(
            decide(vec![None, reachable(2), reachable(3)], BootstrapQuorum::AllMembers).unwrap(),
            [100, 2, 3]
        );
        assert_eq!(
            decide(vec![timed_out(), reachable(2), None], BootstrapQuorum::Majority).unwrap(),
            [0, 2, 100]
        );
        let error = decide(vec![timed_out(), reachable(2), None], BootstrapQuorum::AllMembers).unwrap_err();
        assert_matches!(error, GroupError::PeerUnreachable { node: 1, .. }, "{error}");
        let error = decide(vec![None, timed_out(), timed_out()], BootstrapQuorum::Majority).unwrap_err();
        assert_matches!(error, GroupError::TooFewMembers { present: 1, needed: 2, .. }, "{error}");
        // Half is no majority: the other half could do the same.
        let error = decide(vec![None, reachable(2), timed_out(), timed_out()], BootstrapQuorum::Majority)
            .unwrap_err();
        assert_matches!(error, GroupError::TooFewMembers { present: 2, needed: 3, .. }, "{error}");
    }

    #[test]
    fn one_member_of_a_group_forbids_a_second_one() {
        let formed = Some(Ok(Welcome { is_formed: true, ..welcome(3) }));
        let error = decide(vec![None, reachable(2), formed], BootstrapQuorum::Majority).unwrap_err();
        assert_matches!(error, GroupError::AlreadyFormed, "{error}");
    }

    #[test]
    fn a_group_is_not_formed_past_a_member_with_records() {
        let classic = Some(Ok(Welcome { has_records: true, ..welcome(3) }));
        let error = decide(vec![None, reachable(2), classic], BootstrapQuorum::Majority).unwrap_err();
        assert_matches!(error, GroupError::HasRecords { node: 3 }, "{error}");
    }
}
