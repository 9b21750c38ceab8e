//! Decides which handshakes this node accepts. The *caller* is the node that connects.
//!
//! Invariant: once this node belongs to a Raft group, only a caller that proves membership of that group can change anything
//! here. An unknown peer learns neither the group's name nor a store id. The proof is a store id, the random id of a node's data,
//! which only members learn: the caller's own, if this node knows it as a member's; or this node's, for a member that joined
//! while this node was away. A node whose bootstrap failed belongs to no group yet: it reveals its id to a leader, like an empty
//! store.

use raft_rules::{LeaderRank, LogContent, accepts_bootstrapper};

use crate::membership::log_content::{log_content, uncommitted_content};
use crate::membership::replica::ReplicaState;
use crate::net::handshake::{Channel, HandshakeRefusal, Hello, Welcome};
use crate::status::Exclusion;
use crate::storage::entry_header::{EntryId, FORMAT_VERSION};

pub(crate) fn check_hello(hello: &Hello, replica: &ReplicaState) -> Result<Welcome, HandshakeRefusal> {
    let manifest = replica.log.manifest();
    if hello.group != manifest.group {
        return Err(HandshakeRefusal::UnknownPeer);
    }
    if hello.format != FORMAT_VERSION {
        return Err(HandshakeRefusal::Format { caller: hello.format, peer: FORMAT_VERSION });
    }
    if hello.segment_bytes != manifest.segment_bytes {
        return Err(HandshakeRefusal::SegmentBytes {
            caller: hello.segment_bytes,
            peer: manifest.segment_bytes,
        });
    }
    // A caller with this node's store id is this node.
    let is_itself = hello.from_store == manifest.store;
    if hello.to != manifest.node {
        return Err(if is_itself {
            HandshakeRefusal::SelfConnection
        } else {
            HandshakeRefusal::WrongNode { requested: hello.to }
        });
    }
    let (is_formed, known_store) = {
        let members = replica.members.read();
        (!members.is_empty(), members.get(&hello.from).map(|member| member.store))
    };
    let is_known = known_store.is_some_and(|store| store != 0 && store == hello.from_store);
    let knows_own_store = hello.to_store != 0 && hello.to_store == manifest.store;
    if !is_itself && let Some(response) = check_take_over(hello, replica, is_known, knows_own_store) {
        return response;
    }
    // A node without a group trusts every caller; otherwise a store id must prove membership.
    let is_trusted = !is_formed || is_known || knows_own_store || is_itself;
    // A caller that names an earlier store of this node belongs to a group. One that names this store may merely be
    // bootstrapping.
    // `acked` is set if the caller has data.
    if hello.acked.is_some() || (hello.to_store != 0 && !knows_own_store) {
        replica.record_member_has_data(hello.from, true);
    }
    // The caller expects another store at this address: this disk was wiped or replaced.
    if is_trusted && hello.to_store != 0 && !knows_own_store {
        replica.exclude(Exclusion::StoreReplaced);
        return Err(HandshakeRefusal::StoreReplaced);
    }
    if hello.channel != Channel::Handshake {
        match known_store {
            // A joining member replays old memberships first. A take-over may have given the leader a new store id since.
            Some(_) if knows_own_store && (!replica.is_member() || replica.is_standby(manifest.node)) => {}
            // This node may have missed that the caller's store was replaced. If the caller is the old store instead,
            // it is missing the committed entry that removed its vote, so Raft does not elect it.
            Some(store) if knows_own_store && store != 0 => {}
            // Store id 0 means unknown. The caller may have won a bootstrap race, or joined just after it.
            Some(0)
                if knows_own_store
                    && log_content(&replica.log).is_some_and(LogContent::accepts_competing_bootstrapper) => {}
            // A member with an unknown store id may come from another group. But while this node holds only its own
            // first entry, its bootstrap may have failed, so it accepts every caller.
            Some(0) if replica.log.last().is_some_and(|last| last.index > 0) => {
                return Err(HandshakeRefusal::CallerUnknown);
            }
            Some(0) => {}
            Some(store) if store != hello.from_store => return Err(HandshakeRefusal::CallerReplaced),
            Some(_) | None if !is_trusted => return Err(HandshakeRefusal::UnknownPeer),
            Some(_) | None => {}
        }
    }
    let may_be_bootstrapping = hello.channel == Channel::Handshake && hello.to_store == 0 && !is_itself;
    if may_be_bootstrapping && !accepts_bootstrapper(replica.awaits_import(), hello.acked.is_some()) {
        return Err(HandshakeRefusal::AwaitsImport);
    }
    if should_yield_bootstrap(hello, replica) {
        // Report only entry 0, so that a leader of any release admits this store, and overwrites its blank entries too.
        let first = EntryId { term: 0, node: manifest.node, index: 0 };
        return Ok(Welcome { store: manifest.store, is_formed, last: Some(first), ..Welcome::default() });
    }
    if !is_trusted {
        // A caller that wants to bootstrap a group of this name must learn that one exists.
        return Ok(Welcome { is_formed, ..Welcome::default() });
    }
    let acked = replica.acked.get(hello.from_store);
    // `hello.acked` is a real index only if the caller knows this store's id.
    if knows_own_store && !is_itself {
        replica.detect_lost_entries(hello.from, hello.acked);
    }
    // Two replicas that copy a leader's store must not bootstrap without it while it is down.
    let is_copying = replica.leader_being_copied().is_some_and(|leader| leader != hello.from);
    Ok(Welcome {
        store: manifest.store,
        is_formed: is_formed || is_copying,
        has_records: replica.log.has_only_pre_raft_records(),
        last: replica.log.last(),
        acked,
        can_lead: replica.rank() >= LeaderRank::Healthy,
    })
}

/// Whether another member with data requests this store's id, and this node has only attempted a bootstrap.
fn should_yield_bootstrap(hello: &Hello, replica: &ReplicaState) -> bool {
    let seeks_store = hello.channel == Channel::Handshake && hello.to_store == 0 && hello.acked.is_some();
    let is_other_member = hello.from != replica.node && replica.members.read().contains_key(&hello.from);
    let may_yield =
        |content: LogContent| content.may_be_overwritten(replica.eligibility.is_missing_entries());
    seeks_store && is_other_member && uncommitted_content(&replica.log).is_some_and(may_yield)
}

/// The response if a take-over (`--beginNewGroup`) has superseded this node or the caller; otherwise `None`.
fn check_take_over(
    hello: &Hello,
    replica: &ReplicaState,
    is_known: bool,
    knows_own_store: bool,
) -> Option<Result<Welcome, HandshakeRefusal>> {
    let group = &replica.group_file;
    let superseded = || Some(Err(HandshakeRefusal::Superseded { generation: group.latest_generation() }));
    match (hello.channel, group.superseded_by()) {
        (Channel::Retire { generation } | Channel::Repair { generation }, _)
            if knows_own_store || group.had_store_id(hello.to_store) =>
        {
            let supplies_repairs = matches!(hello.channel, Channel::Repair { .. })
                && knows_own_store
                && group.identity().is_retired_by(generation)
                && generation >= group.latest_generation();
            replica.retire_if_superseded_by(generation);
            // Other retired members relay the generation too. Only the node that took over knows whether it needs repairs.
            if !is_known {
                replica.repair_duty.record_successor_contact(supplies_repairs);
            }
            let welcome = Welcome { store: hello.to_store, is_formed: true, ..Welcome::default() };
            if supplies_repairs { Some(Ok(welcome)) } else { superseded() }
        }
        (Channel::Retire { .. } | Channel::Repair { .. }, _) => Some(Err(HandshakeRefusal::UnknownPeer)),
        _ if group.has_superseded(hello.from_store) => superseded(),
        (_, None) => None,
        _ if is_known => superseded(),
        // Empty replicas must not bootstrap a group beside the new generation.
        (Channel::Handshake, Some(_)) => Some(Ok(Welcome { is_formed: true, ..Welcome::default() })),
        (_, Some(_)) => Some(Err(HandshakeRefusal::UnknownPeer)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::membership::vote_eligibility::PreviousRun;
    use crate::storage::members::Member;
    use crate::storage::vote::Vote;
    use crate::test_replica::TestReplica;

    /// Node 2 of a group, which knows node 1 by its store 7.
    fn formed() -> ReplicaState {
        let replica = TestReplica::new(2).replica(PreviousRun::Member);
        replica.members.write().insert(1, Member::new(String::new(), 7));
        replica
    }

    fn hello(
        replica: &ReplicaState,
        (from, from_store): (u64, u128),
        to_store: u128,
        channel: Channel,
    ) -> Hello {
        let manifest = replica.log.manifest();
        Hello {
            format: FORMAT_VERSION,
            segment_bytes: manifest.segment_bytes,
            group: manifest.group,
            from,
            from_store,
            to: manifest.node,
            to_store,
            channel,
            acked: None,
        }
    }

    #[test]
    fn a_caller_that_does_not_know_whom_it_calls_does_not_confirm_that_nothing_is_missing() {
        let replica = formed();
        *replica.voters.write() = Some([1, 2].into());
        check_hello(&hello(&replica, (1, 7), 0, Channel::Handshake), &replica).unwrap();
        assert!(replica.eligibility.awaits_confirmation());
        let store = replica.log.manifest().store;
        check_hello(&hello(&replica, (1, 7), store, Channel::Handshake), &replica).unwrap();
        assert!(replica.eligibility.may_vote());
    }

    #[test]
    fn a_node_that_calls_itself_learns_it_at_its_own_address_and_at_that_of_another() {
        let replica = formed();
        let store = replica.log.manifest().store;
        let to_itself = hello(&replica, (2, store), 0, Channel::Handshake);
        assert_eq!(check_hello(&to_itself, &replica).unwrap().store, store);
        assert_eq!(
            check_hello(&Hello { to: 3, ..to_itself.clone() }, &replica),
            Err(HandshakeRefusal::SelfConnection)
        );
        let other = Hello { to: 3, from_store: 9, ..to_itself };
        assert_eq!(check_hello(&other, &replica), Err(HandshakeRefusal::WrongNode { requested: 3 }));
    }

    #[test]
    fn a_replica_that_copies_a_store_forms_no_group_without_its_leader() {
        let replica = TestReplica::new(2).replica(PreviousRun::New);
        let is_group_known = |from| {
            check_hello(&hello(&replica, (from, 9), 0, Channel::Handshake), &replica).unwrap().is_formed
        };
        assert!(!is_group_known(1) && !is_group_known(3));
        replica.log.save_vote(Vote { term: 1, node: 1, is_committed: true }).unwrap();
        assert!(is_group_known(3) && replica.is_formed());
        // The leader may have lost its record of this member, and adds it again.
        assert!(!is_group_known(1));
    }

    #[test]
    fn a_caller_with_a_store_that_this_log_does_not_name_yet_is_served_if_it_knows_this_store() {
        let replica = formed();
        let store = replica.log.manifest().store;
        let renewed = hello(&replica, (1, 8), store, Channel::Append);
        check_hello(&renewed, &replica).unwrap();
        replica.members.write().insert(2, Member::new(String::new(), store));
        check_hello(&renewed, &replica).unwrap();
        assert_eq!(
            check_hello(&Hello { to_store: 0, ..renewed }, &replica),
            Err(HandshakeRefusal::CallerReplaced)
        );
    }

    #[test]
    fn only_a_caller_that_knows_this_store_and_a_later_generation_retires_it() {
        let replica = formed();
        let store = replica.log.manifest().store;
        let retire = |generation, store| {
            check_hello(&hello(&replica, (9, 9), store, Channel::Retire { generation }), &replica)
        };
        assert_eq!(retire(5, 0), Err(HandshakeRefusal::UnknownPeer));
        assert_eq!(retire(5, 4), Err(HandshakeRefusal::UnknownPeer));
        assert_eq!(retire(0, store), Err(HandshakeRefusal::Superseded { generation: 0 }));
        assert_eq!(replica.exclusion(), None);
        assert_eq!(retire(5, store), Err(HandshakeRefusal::Superseded { generation: 5 }));
        assert_eq!(replica.exclusion(), Some(Exclusion::Retired { generation: 5 }));
        let member_hello = hello(&replica, (1, 7), store, Channel::Append);
        assert_eq!(check_hello(&member_hello, &replica), Err(HandshakeRefusal::Superseded { generation: 5 }));
    }

    #[test]
    fn a_retired_store_supplies_repairs_only_to_the_latest_generation_and_until_that_has_checked_its_log() {
        let replica = formed();
        let store = replica.log.manifest().store;
        let call = |from, to_store, channel| {
            let response = check_hello(&hello(&replica, from, to_store, channel), &replica);
            (
                response.map(drop),
                replica.repair_duty.is_active(replica.runtime.now() + Duration::from_secs(60)),
            )
        };
        let (repair, retire) = (Channel::Repair { generation: 5 }, Channel::Retire { generation: 5 });
        let superseded = Err(HandshakeRefusal::Superseded { generation: 5 });
        assert_eq!(call((9, 9), 0, repair), (Err(HandshakeRefusal::UnknownPeer), false));
        assert_eq!(call((9, 9), 4, repair), (Err(HandshakeRefusal::UnknownPeer), false));
        assert_eq!(replica.exclusion(), None);
        assert_eq!(call((9, 9), store, repair), (Ok(()), true));
        assert_eq!(replica.exclusion(), Some(Exclusion::Retired { generation: 5 }));
        assert_eq!(call((1, 7), store, retire), (superseded.clone(), true));
        assert_eq!(call((9, 9), store, retire), (superseded.clone(), false));
        assert_eq!(call((8, 8), store, Channel::Repair { generation: 4 }), (superseded, false));
    }

    #[test]
    fn an_unknown_peer_changes_nothing_and_learns_nothing() {
        let replica = formed();
        let store = replica.log.manifest().store;
        for channel in [Channel::Append, Channel::Control] {
            for unknown_peer in [(1, 8), (9, 9)] {
                assert!(check_hello(&hello(&replica, unknown_peer, 0, channel), &replica).is_err());
                assert!(check_hello(&hello(&replica, unknown_peer, 5, channel), &replica).is_err());
            }
            // A member by its own store, and one that joined while this node was away and got the identity from the leader.
            check_hello(&hello(&replica, (1, 7), 0, channel), &replica).unwrap();
            check_hello(&hello(&replica, (9, 9), store, channel), &replica).unwrap();
        }
        let welcome = check_hello(&hello(&replica, (9, 9), 0, Channel::Handshake), &replica).unwrap();
        assert_eq!(welcome, Welcome { is_formed: true, ..Welcome::default() });
        let other = Hello { group: "other".to_owned(), ..hello(&replica, (1, 7), 0, Channel::Handshake) };
        assert_eq!(check_hello(&other, &replica), Err(HandshakeRefusal::UnknownPeer));
    }
}
