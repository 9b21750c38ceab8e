//! Decides which callers this node talks to.
//!
//! Always true: once this node belongs to a group, only a caller that proves that it belongs to the same group can change
//! anything here. A stranger learns neither the group's name nor the identity of a store. The proof is an identity that only
//! members get: the caller's own, if this node knows it as a member's; or this node's, for a member that joined while this
//! node was away. A founder whose attempt has failed belongs to no group yet: a leader learns its identity, as that of an empty store.

use raft_rules::{LogContent, Rank, welcomes_founder};

use crate::membership::log_content::{log_content, uncommitted_content};
use crate::membership::replica::Replica;
use crate::net::handshake::{Channel, Hello, Refusal, Welcome};
use crate::status::Outcast;
use crate::storage::entry_header::{EntryId, FORMAT_VERSION};

/// Judges a caller's first frame.
pub(crate) fn judge(hello: &Hello, replica: &Replica) -> Result<Welcome, Refusal> {
    let manifest = replica.log.manifest();
    if hello.group != manifest.group {
        return Err(Refusal::Stranger);
    }
    if hello.format != FORMAT_VERSION {
        return Err(Refusal::Format { ours: hello.format, theirs: FORMAT_VERSION });
    }
    if hello.segment_bytes != manifest.segment_bytes {
        return Err(Refusal::SegmentBytes { ours: hello.segment_bytes, theirs: manifest.segment_bytes });
    }
    // Only this node calls with this store as its own.
    let is_itself = hello.from_store == manifest.store;
    if hello.to != manifest.node {
        return Err(if is_itself { Refusal::Itself } else { Refusal::Node { asked: hello.to } });
    }
    let (is_formed, known_store) = {
        let members = replica.members.read();
        (!members.is_empty(), members.get(&hello.from).map(|member| member.store))
    };
    let is_known = known_store.is_some_and(|store| store != 0 && store == hello.from_store);
    let knows_us = hello.to_store != 0 && hello.to_store == manifest.store;
    if !is_itself && let Some(answer) = after_take_over(hello, replica, is_known, knows_us) {
        return answer;
    }
    let is_trusted = !is_formed || is_known || knows_us || is_itself;
    // A caller that names an earlier store of this node belongs to a group. One that names this store may only try to form one.
    if hello.acked.is_some() || (hello.to_store != 0 && !knows_us) {
        replica.note_member(hello.from, true);
    }
    if is_trusted && hello.to_store != 0 && !knows_us {
        replica.cast_out(Outcast::StoreReplaced);
        return Err(Refusal::StoreReplaced);
    }
    if hello.channel != Channel::Greeting {
        match known_store {
            // A new member that copies the log meets old members first. The leader may have begun a new group since.
            Some(_) if knows_us && (!replica.is_member() || replica.is_standby(manifest.node)) => {}
            // This node may have missed that the caller's store was replaced. If instead the caller is the replaced store, it lacks
            // the committed entry that took its vote, and Raft does not elect it.
            Some(store) if knows_us && store != 0 => {}
            // The caller may have won a race to found the group, or may have joined just after it.
            Some(0) if knows_us && log_content(&replica.log).is_some_and(LogContent::accepts_rival) => {}
            // A member whose store the group does not know yet may have been in another group. But while this node holds no
            // more than its own first entry, its attempt to form a group may have failed, and it talks to every caller.
            Some(0) if replica.log.last().is_some_and(|last| last.index > 0) => {
                return Err(Refusal::CallerUnknown);
            }
            Some(0) => {}
            Some(store) if store != hello.from_store => return Err(Refusal::CallerReplaced),
            Some(_) | None if !is_trusted => return Err(Refusal::Stranger),
            Some(_) | None => {}
        }
    }
    let may_be_founder = hello.channel == Channel::Greeting && hello.to_store == 0 && !is_itself;
    if may_be_founder && !welcomes_founder(replica.awaits_import(), hello.acked.is_some()) {
        return Err(Refusal::AwaitsImport);
    }
    if gives_way(hello, replica) {
        // Leaders of every release admit a store whose log ends with entry 0. Their entries replace this node's blank ones too.
        let first = EntryId { term: 0, node: manifest.node, index: 0 };
        return Ok(Welcome { store: manifest.store, is_formed, last: Some(first), ..Welcome::default() });
    }
    if !is_trusted {
        // A caller that wants to form a group of this name must learn that there is one.
        return Ok(Welcome { is_formed, ..Welcome::default() });
    }
    let acked = replica.acked.of(hello.from_store);
    // Only a caller that knows which store it calls can have looked up what that store acknowledged to it.
    if knows_us && !is_itself {
        replica.compare_acked(hello.from, hello.acked);
    }
    // Two replicas that copy a store must not form a group without it while its leader is down.
    let is_copying = replica.copies_from().is_some_and(|leader| leader != hello.from);
    Ok(Welcome {
        store: manifest.store,
        is_formed: is_formed || is_copying,
        has_records: replica.log.has_records_of_its_own(),
        last: replica.log.last(),
        acked,
        can_lead: replica.rank() >= Rank::Healthy,
    })
}

/// Whether another member with data asks for this store's identity, and this node has only tried to found the group.
fn gives_way(hello: &Hello, replica: &Replica) -> bool {
    let seeks_store = hello.channel == Channel::Greeting && hello.to_store == 0 && hello.acked.is_some();
    let is_other_member = hello.from != replica.node && replica.members.read().contains_key(&hello.from);
    let may_give_way = |content: LogContent| content.gives_way(replica.eligibility.lacks_entries());
    seeks_store && is_other_member && uncommitted_content(&replica.log).is_some_and(may_give_way)
}

/// The answer to a call that crosses a take-over; `None` for any other.
fn after_take_over(
    hello: &Hello,
    replica: &Replica,
    is_known: bool,
    knows_us: bool,
) -> Option<Result<Welcome, Refusal>> {
    let group = &replica.group;
    let superseded = || Some(Err(Refusal::Superseded { generation: group.latest_generation() }));
    match (hello.channel, group.superseded_by()) {
        (Channel::Retire { generation } | Channel::Repair { generation }, _)
            if knows_us || group.was(hello.to_store) =>
        {
            let supplies_repairs = matches!(hello.channel, Channel::Repair { .. })
                && knows_us
                && group.identity().is_retired_by(generation)
                && generation >= group.latest_generation();
            replica.learn_of_generation(generation);
            // The other retired members pass the news on too. Only the store that has taken over knows what it needs.
            if !is_known {
                replica.repair_duty.note_call(supplies_repairs);
            }
            let welcome = Welcome { store: hello.to_store, is_formed: true, ..Welcome::default() };
            if supplies_repairs { Some(Ok(welcome)) } else { superseded() }
        }
        (Channel::Retire { .. } | Channel::Repair { .. }, _) => Some(Err(Refusal::Stranger)),
        _ if group.has_superseded(hello.from_store) => superseded(),
        (_, None) => None,
        _ if is_known => superseded(),
        // Empty replicas must not found a group beside the new generation.
        (Channel::Greeting, Some(_)) => Some(Ok(Welcome { is_formed: true, ..Welcome::default() })),
        (_, Some(_)) => Some(Err(Refusal::Stranger)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::membership::vote_eligibility::Past;
    use crate::storage::members::Member;
    use crate::storage::vote::Vote;
    use crate::test_replica::TestReplica;

    /// Node 2 of a group, which knows node 1 by its store 7.
    fn formed() -> Replica {
        let replica = TestReplica::new(2).replica(Past::Member);
        replica.members.write().insert(1, Member::new(String::new(), 7));
        replica
    }

    fn hello(replica: &Replica, (from, from_store): (u64, u128), to_store: u128, channel: Channel) -> Hello {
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
        judge(&hello(&replica, (1, 7), 0, Channel::Greeting), &replica).unwrap();
        assert!(replica.eligibility.is_asking());
        let store = replica.log.manifest().store;
        judge(&hello(&replica, (1, 7), store, Channel::Greeting), &replica).unwrap();
        assert!(replica.eligibility.may_vote());
    }

    #[test]
    fn a_node_that_calls_itself_learns_it_at_its_own_address_and_at_that_of_another() {
        let replica = formed();
        let store = replica.log.manifest().store;
        let to_itself = hello(&replica, (2, store), 0, Channel::Greeting);
        assert_eq!(judge(&to_itself, &replica).unwrap().store, store);
        assert_eq!(judge(&Hello { to: 3, ..to_itself.clone() }, &replica), Err(Refusal::Itself));
        let other = Hello { to: 3, from_store: 9, ..to_itself };
        assert_eq!(judge(&other, &replica), Err(Refusal::Node { asked: 3 }));
    }

    #[test]
    fn a_replica_that_copies_a_store_forms_no_group_without_its_leader() {
        let replica = TestReplica::new(2).replica(Past::New);
        let is_group_known =
            |from| judge(&hello(&replica, (from, 9), 0, Channel::Greeting), &replica).unwrap().is_formed;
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
        judge(&renewed, &replica).unwrap();
        replica.members.write().insert(2, Member::new(String::new(), store));
        judge(&renewed, &replica).unwrap();
        assert_eq!(judge(&Hello { to_store: 0, ..renewed }, &replica), Err(Refusal::CallerReplaced));
    }

    #[test]
    fn only_a_caller_that_knows_this_store_and_a_later_generation_retires_it() {
        let replica = formed();
        let store = replica.log.manifest().store;
        let retire = |generation, store| {
            judge(&hello(&replica, (9, 9), store, Channel::Retire { generation }), &replica)
        };
        assert_eq!(retire(5, 0), Err(Refusal::Stranger));
        assert_eq!(retire(5, 4), Err(Refusal::Stranger));
        assert_eq!(retire(0, store), Err(Refusal::Superseded { generation: 0 }));
        assert_eq!(replica.outcast(), None);
        assert_eq!(retire(5, store), Err(Refusal::Superseded { generation: 5 }));
        assert_eq!(replica.outcast(), Some(Outcast::Retired { generation: 5 }));
        let of_member = hello(&replica, (1, 7), store, Channel::Append);
        assert_eq!(judge(&of_member, &replica), Err(Refusal::Superseded { generation: 5 }));
    }

    #[test]
    fn a_retired_store_supplies_repairs_only_to_the_latest_generation_and_until_that_has_checked_its_log() {
        let replica = formed();
        let store = replica.log.manifest().store;
        let call = |from, to_store, channel| {
            let answer = judge(&hello(&replica, from, to_store, channel), &replica);
            (answer.map(drop), replica.repair_duty.lasts(replica.runtime.now() + Duration::from_secs(60)))
        };
        let (repair, retire) = (Channel::Repair { generation: 5 }, Channel::Retire { generation: 5 });
        let superseded = Err(Refusal::Superseded { generation: 5 });
        assert_eq!(call((9, 9), 0, repair), (Err(Refusal::Stranger), false));
        assert_eq!(call((9, 9), 4, repair), (Err(Refusal::Stranger), false));
        assert_eq!(replica.outcast(), None);
        assert_eq!(call((9, 9), store, repair), (Ok(()), true));
        assert_eq!(replica.outcast(), Some(Outcast::Retired { generation: 5 }));
        assert_eq!(call((1, 7), store, retire), (superseded.clone(), true));
        assert_eq!(call((9, 9), store, retire), (superseded.clone(), false));
        assert_eq!(call((8, 8), store, Channel::Repair { generation: 4 }), (superseded, false));
    }

    #[test]
    fn a_stranger_moves_nothing_and_learns_nothing() {
        let replica = formed();
        let store = replica.log.manifest().store;
        for channel in [Channel::Append, Channel::Control] {
            for stranger in [(1, 8), (9, 9)] {
                assert!(judge(&hello(&replica, stranger, 0, channel), &replica).is_err());
                assert!(judge(&hello(&replica, stranger, 5, channel), &replica).is_err());
            }
            // A member by its own store, and one that joined while this node was away and got the identity from the leader.
            judge(&hello(&replica, (1, 7), 0, channel), &replica).unwrap();
            judge(&hello(&replica, (9, 9), store, channel), &replica).unwrap();
        }
        let welcome = judge(&hello(&replica, (9, 9), 0, Channel::Greeting), &replica).unwrap();
        assert_eq!(welcome, Welcome { is_formed: true, ..Welcome::default() });
        let other = Hello { group: "other".to_owned(), ..hello(&replica, (1, 7), 0, Channel::Greeting) };
        assert_eq!(judge(&other, &replica), Err(Refusal::Stranger));
    }
}
