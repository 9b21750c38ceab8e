//! The leader completes the group. What is missing follows from the log and from the members that it names, so any new leader
//! goes on where the last one ended:
//!
//! 1. A snapshot replaces a classic store's records, which cannot be replicated entry by entry.
//! 2. The leader greets members whose store is unknown. A voter that does not answer loses its vote, and stays a member.
//! 3. Members that hold all but a few megabytes of the leader's log get their votes if they keep up, unless they are standbys.
//! 4. A change of voters that an earlier leader began and did not finish is finished.
//!
//! Always true: nothing is served while a voter's store is unknown, and such a member is only greeted. So every vote and every
//! acknowledgement comes from a known store, and a majority never waits for a member that copies the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use runtime::watch;

use crate::membership::keeping_up::keeps_up;
use crate::membership::members_with_data::HAS_DATA;
use crate::membership::replica::Replica;
use crate::net::handshake::{Caller, Channel};
use crate::status::{PeerStatus, Role, Status};
use crate::storage::members::Member;

/// How long a member may take to answer a greeting.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the leader checks what is missing.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A member that lacks no more than this gets it within moments.
const NEAR_BYTES: u64 = 16 * 1024 * 1024;
/// How long a member that holds everything waits for another one that still copies. With both, the group survives the loss of
/// one.
const TOGETHER_WITHIN: Duration = Duration::from_secs(60);

/// Changes the group through the log. A change that fails is tried again.
pub(crate) trait ChangeMembers: Send + Sync {
    /// Replaces the classic store with which the log begins by a snapshot.
    fn replace_classic_store(&self, replica: &Replica) -> impl Future<Output = ()> + Send;
    /// Notes the stores of these members.
    fn note_stores(&self, members: BTreeMap<u64, Member>) -> impl Future<Output = ()> + Send;
    /// Gives these members a vote.
    fn give_votes(&self, members: BTreeSet<u64>) -> impl Future<Output = ()> + Send;
    /// Takes the vote from these members.
    fn remove_votes(&self, members: BTreeSet<u64>) -> impl Future<Output = ()> + Send;
}

/// Runs as long as the log does.
pub(crate) async fn run(
    group: impl ChangeMembers,
    replica: Arc<Replica>,
    caller: Caller,
    mut status: watch::Receiver<Status>,
) {
    let mut first_ready = None;
    let mut was_changing = false;
    loop {
        let Ok(seen) = status.wait_for(|status| has_work(status, &replica)).await.map(|seen| seen.clone())
        else {
            return;
        };
        if replica.log.begins_with_classic_store() && replica.applied.index().is_some() {
            group.replace_classic_store(&replica).await;
        }
        // Before the first entry of its term is committed, a leader cannot change the members.
        if replica.blank_term() == seen.term {
            look_for_absent(&group, &replica, &caller, &seen).await;
            let now = replica.runtime.now();
            let due = due_votes(&seen.peers, &mut first_ready, now, |index| {
                replica.log.distance_to_end(index + 1).0
            });
            let votes = keeping_up(due, &replica, &caller, &status).await;
            // The leader that begins a change of voters also ends it, and at once.
            let is_left_half = replica.is_changing_voters() && std::mem::replace(&mut was_changing, true);
            if !votes.is_empty() {
                tracing::info!(members = ?votes, "promoting learners that have caught up");
            }
            if !votes.is_empty() || is_left_half {
                group.give_votes(votes).await;
            }
            was_changing &= replica.is_changing_voters();
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn has_work(status: &Status, replica: &Replica) -> bool {
    status.role == Role::Leader
        && (replica.log.begins_with_classic_store()
            || replica.is_changing_voters()
            || status.peers.iter().any(awaits_vote)
            || replica.members.read().values().any(|member| member.store == 0))
}

fn awaits_vote(peer: &PeerStatus) -> bool {
    !peer.is_voter && !peer.is_standby
}

/// The members that get a vote now. `behind` says how many bytes follow an entry.
///
/// An even number of voters survives no more losses than one voter less. So members get their votes together, unless one of them
/// takes too long.
fn due_votes(
    peers: &[PeerStatus],
    first_ready: &mut Option<Instant>,
    now: Instant,
    behind: impl Fn(u64) -> u64,
) -> BTreeSet<u64> {
    let voters = peers.iter().filter(|peer| peer.is_voter).count();
    let living = peers.iter().filter(|peer| awaits_vote(peer) && peer.is_alive == Some(true));
    let (ready, copying): (Vec<_>, Vec<_>) =
        living.partition(|peer| peer.matched.is_some_and(|index| behind(index) <= NEAR_BYTES));
    if ready.is_empty() {
        *first_ready = None;
        return BTreeSet::new();
    }
    let waits_since = *first_ready.get_or_insert(now);
    let is_odd = (voters + ready.len()) % 2 == 1;
    if !copying.is_empty() && !is_odd && now.saturating_duration_since(waits_since) < TOGETHER_WITHIN {
        return BTreeSet::new();
    }
    *first_ready = None;
    ready.into_iter().map(|peer| peer.node).collect()
}

/// Those of the members that keep up. A majority could need any new voter at once.
async fn keeping_up(
    due: BTreeSet<u64>,
    replica: &Replica,
    caller: &Caller,
    status: &watch::Receiver<Status>,
) -> BTreeSet<u64> {
    let answers = join_all(due.iter().map(|node| keeps_up(replica, caller, status.clone(), *node))).await;
    // An operator may have made one a standby meanwhile.
    let peers = status.borrow().peers.clone();
    let awaits = |node: u64| peers.iter().any(|peer| peer.node == node && awaits_vote(peer));
    due.into_iter()
        .zip(answers)
        .filter(|(node, is_up)| *is_up && awaits(*node))
        .map(|(node, _)| node)
        .collect()
}

/// The members whose store is unknown.
fn without_store(replica: &Replica) -> BTreeMap<u64, Member> {
    let members = replica.members.read();
    let unknown = members.iter().filter(|(_, member)| member.store == 0);
    unknown.map(|(id, member)| (*id, member.clone())).collect()
}

async fn look_for_absent(group: &impl ChangeMembers, replica: &Replica, caller: &Caller, status: &Status) {
    let mut absent = without_store(replica);
    if absent.is_empty() {
        return;
    }
    let asked = absent.iter().map(|(id, member)| async move {
        let answer = caller.connect(*id, member, Channel::Greeting, Some(HAS_DATA), ANSWER_TIMEOUT).await;
        (*id, member.address.clone(), answer)
    });
    let mut found = BTreeMap::new();
    for (id, address, answer) in join_all(asked).await {
        match answer {
            Ok((_, welcome)) if welcome.has_records => {
                tracing::error!(
                    node = id,
                    "this member holds messages of its own and cannot join: keep its store, and run mqadmin doctor"
                );
            }
            // Entry 0 is left behind by an attempt to form a group; later entries were committed by another group.
            Ok((_, welcome)) if welcome.store == 0 || welcome.last.is_some_and(|last| last.index > 0) => {
                tracing::error!(
                    node = id,
                    "this member cannot join, because its store may hold the messages of another group: move its store away, and keep it"
                );
            }
            Ok((_, welcome)) => {
                found.insert(id, Member::new(address, welcome.store));
            }
            Err(error) => tracing::debug!(node = id, %error, "a member is still absent"),
        }
    }
    absent.retain(|id, _| !found.contains_key(id));
    let voters: BTreeSet<u64> =
        status.peers.iter().filter(|peer| peer.is_voter).map(|peer| peer.node).collect();
    let silent: BTreeSet<u64> = absent.into_keys().filter(|id| voters.contains(id)).collect();
    if !found.is_empty() {
        tracing::info!(members = ?found.keys(), "adding members that were absent when the group was formed");
        group.note_stores(found).await;
    }
    if !silent.is_empty() {
        tracing::warn!(members = ?silent, "forming the group without these members; they join when they start");
        group.remove_votes(silent).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A voter, or a live member without a vote that lacks this many bytes.
    fn peers(voters: u64, lacking: &[Option<u64>]) -> Vec<PeerStatus> {
        let peer = |node, is_voter, matched| PeerStatus {
            node,
            address: String::new(),
            is_voter,
            is_standby: false,
            matched,
            is_alive: Some(true),
        };
        let others = lacking.iter().zip(voters + 1..).map(|(lacks, node)| peer(node, false, *lacks));
        (1..=voters).map(|node| peer(node, true, Some(0))).chain(others).collect()
    }

    fn votes(peers: &[PeerStatus], waited: Duration) -> Vec<u64> {
        let now = Instant::now() + waited;
        let mut first_ready = now.checked_sub(waited);
        due_votes(peers, &mut first_ready, now, |bytes| bytes).into_iter().collect()
    }

    #[test]
    fn a_member_gets_its_vote_when_it_has_the_bytes_however_few_entries_they_are() {
        let near = Some(NEAR_BYTES);
        assert_eq!(votes(&peers(2, &[near]), Duration::ZERO), [3]);
        assert!(votes(&peers(2, &[Some(NEAR_BYTES + 1)]), Duration::ZERO).is_empty());
        assert!(votes(&peers(2, &[None]), Duration::ZERO).is_empty(), "it has nothing");
        let mut gone = peers(2, &[near]);
        gone[2].is_alive = Some(false);
        assert!(votes(&gone, Duration::ZERO).is_empty(), "a majority could need it");
    }

    #[test]
    fn a_standby_gets_no_vote_and_no_member_waits_for_it() {
        let mut members = peers(1, &[Some(0), Some(0), None]);
        members[2..].iter_mut().for_each(|peer| peer.is_standby = true);
        assert_eq!(votes(&members, Duration::ZERO), [2]);
    }

    #[test]
    fn two_members_of_a_new_group_get_their_votes_together_unless_one_takes_too_long() {
        let near = Some(0);
        assert_eq!(votes(&peers(1, &[near, near]), Duration::ZERO), [2, 3]);
        assert!(votes(&peers(1, &[near, None]), Duration::ZERO).is_empty());
        assert_eq!(votes(&peers(1, &[near, None]), TOGETHER_WITHIN), [2]);
        let mut gone = peers(1, &[near, None]);
        gone[2].is_alive = Some(false);
        assert_eq!(votes(&gone, Duration::ZERO), [2]);
        assert_eq!(votes(&peers(2, &[near, None]), Duration::ZERO), [3], "three voters are better than two");
    }
}
