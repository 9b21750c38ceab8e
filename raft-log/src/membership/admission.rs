//! The leader's task that brings members into the Raft group. The remaining steps follow from the log and its membership, so any
//! new leader can resume them:
//!
//! 1. A snapshot replaces a classic store (messages written without Raft), which cannot be replicated entry by entry.
//!
//! 2. The leader probes members whose store id (the random id of their data) is unknown. An unresponsive voter becomes a learner.
//!
//! 3. Learners that keep up, within a few megabytes of the leader, are promoted, unless they are standbys, which never vote.
//!
//! 4. A joint configuration left by an earlier leader is completed.
//!
//! Invariant: nothing is served while a voter's store id is unknown, and such a member gets only handshakes. So every
//! vote and ack comes from a known store, and a quorum never waits for a member that copies the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use runtime::watch;

use crate::membership::member_progress::is_keeping_up;
use crate::membership::members_with_data::CALLER_HAS_DATA;
use crate::membership::replica::ReplicaState;
use crate::net::handshake::{Channel, Dialer};
use crate::status::{PeerStatus, Role, Status};
use crate::storage::members::Member;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A learner within this lag catches up in moments.
const PROMOTION_LAG_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// How long a caught-up learner waits for another that is still copying. Only with both does the group tolerate a
/// failure.
const JOINT_PROMOTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Membership changes through the log. The caller retries a failed change.
pub(crate) trait ChangeMembers: Send + Sync {
    /// Replaces the classic store at the start of the log by a snapshot.
    fn replace_classic_store(&self, replica: &ReplicaState) -> impl Future<Output = ()> + Send;
    /// Records the store ids of these members.
    fn record_stores(&self, members: BTreeMap<u64, Member>) -> impl Future<Output = ()> + Send;
    fn add_voters(&self, members: BTreeSet<u64>) -> impl Future<Output = ()> + Send;
    fn remove_voters(&self, members: BTreeSet<u64>) -> impl Future<Output = ()> + Send;
}

pub(crate) async fn run(
    group: impl ChangeMembers,
    replica: Arc<ReplicaState>,
    dialer: Dialer,
    mut status: watch::Receiver<Status>,
) {
    let mut ready_since = None;
    let mut was_changing = false;
    loop {
        let Ok(current) =
            status.wait_for(|status| has_work(status, &replica)).await.map(|current| current.clone())
        else {
            return;
        };
        if replica.log.starts_with_classic_store() && replica.applied.index().is_some() {
            group.replace_classic_store(&replica).await;
        }
        // Before the first entry of its term is committed, a leader cannot change the members.
        if replica.applied_blank_term() == current.term {
            probe_absent_members(&group, &replica, &dialer, &current).await;
            let now = replica.runtime.now();
            let due = due_promotions(&current.peers, &mut ready_since, now, |index| {
                replica.log.distance_to_end(index + 1).0
            });
            let promoted = filter_keeping_up(due, &replica, &dialer, &status).await;
            // A leader completes its own joint configuration at once, so one that is seen twice is stuck.
            let is_joint_config_stuck =
                replica.is_changing_voters() && std::mem::replace(&mut was_changing, true);
            if !promoted.is_empty() {
                tracing::info!(members = ?promoted, "promoting learners that have caught up");
            }
            if !promoted.is_empty() || is_joint_config_stuck {
                group.add_voters(promoted).await;
            }
            was_changing &= replica.is_changing_voters();
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn has_work(status: &Status, replica: &ReplicaState) -> bool {
    status.role == Role::Leader
        && (replica.log.starts_with_classic_store()
            || replica.is_changing_voters()
            || status.peers.iter().any(awaits_promotion)
            || replica.members.read().values().any(|member| member.store == 0))
}

fn awaits_promotion(peer: &PeerStatus) -> bool {
    !peer.is_voter && !peer.is_standby
}

/// The learners to promote now. `lag_bytes` gives the bytes after an index.
///
/// An even number of voters tolerates no more failures than the odd number below it. So learners are promoted together, unless
/// one takes too long.
fn due_promotions(
    peers: &[PeerStatus],
    ready_since: &mut Option<Instant>,
    now: Instant,
    lag_bytes: impl Fn(u64) -> u64,
) -> BTreeSet<u64> {
    let voters = peers.iter().filter(|peer| peer.is_voter).count();
    let alive = peers.iter().filter(|peer| awaits_promotion(peer) && peer.is_alive == Some(true));
    let (ready, copying): (Vec<_>, Vec<_>) =
        alive.partition(|peer| peer.matched.is_some_and(|index| lag_bytes(index) <= PROMOTION_LAG_BYTES_MAX));
    if ready.is_empty() {
        *ready_since = None;
        return BTreeSet::new();
    }
    let waits_since = *ready_since.get_or_insert(now);
    let is_odd = (voters + ready.len()) % 2 == 1;
    if !copying.is_empty() && !is_odd && now.saturating_duration_since(waits_since) < JOINT_PROMOTION_TIMEOUT
    {
        return BTreeSet::new();
    }
    *ready_since = None;
    ready.into_iter().map(|peer| peer.node).collect()
}

/// Retains the members that keep up with the leader: a quorum could need any new voter at once.
async fn filter_keeping_up(
    due: BTreeSet<u64>,
    replica: &ReplicaState,
    dialer: &Dialer,
    status: &watch::Receiver<Status>,
) -> BTreeSet<u64> {
    let responses =
        join_all(due.iter().map(|node| is_keeping_up(replica, dialer, status.clone(), *node))).await;
    // An operator may have made one a standby meanwhile.
    let peers = status.borrow().peers.clone();
    let awaits = |node: u64| peers.iter().any(|peer| peer.node == node && awaits_promotion(peer));
    due.into_iter()
        .zip(responses)
        .filter(|(node, is_up)| *is_up && awaits(*node))
        .map(|(node, _)| node)
        .collect()
}

fn members_with_unknown_store(replica: &ReplicaState) -> BTreeMap<u64, Member> {
    let members = replica.members.read();
    let unknown = members.iter().filter(|(_, member)| member.store == 0);
    unknown.map(|(id, member)| (*id, member.clone())).collect()
}

async fn probe_absent_members(
    group: &impl ChangeMembers,
    replica: &ReplicaState,
    dialer: &Dialer,
    status: &Status,
) {
    let mut absent = members_with_unknown_store(replica);
    if absent.is_empty() {
        return;
    }
    let probes = absent.iter().map(|(id, member)| async move {
        let response =
            dialer.connect(*id, member, Channel::Handshake, Some(CALLER_HAS_DATA), RESPONSE_TIMEOUT).await;
        (*id, member.address.clone(), response)
    });
    let mut found = BTreeMap::new();
    for (id, address, response) in join_all(probes).await {
        match response {
            Ok((_, welcome)) if welcome.has_records => {
                tracing::error!(
                    node = id,
                    "this member holds messages of its own and cannot join: keep its store, and run mqadmin doctor"
                );
            }
            // Entry 0 is left by a bootstrap attempt; later entries were committed by another group.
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
    let unresponsive: BTreeSet<u64> = absent.into_keys().filter(|id| voters.contains(id)).collect();
    if !found.is_empty() {
        tracing::info!(members = ?found.keys(), "adding members that were absent when the group was formed");
        group.record_stores(found).await;
    }
    if !unresponsive.is_empty() {
        tracing::warn!(members = ?unresponsive, "forming the group without these members; they join when they start");
        group.remove_voters(unresponsive).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Voters, then live learners with these lags in bytes.
    fn peers(voters: u64, lags: &[Option<u64>]) -> Vec<PeerStatus> {
        let peer = |node, is_voter, matched| PeerStatus {
            node,
            address: String::new(),
            is_voter,
            is_standby: false,
            matched,
            is_alive: Some(true),
        };
        let others = lags.iter().zip(voters + 1..).map(|(lag, node)| peer(node, false, *lag));
        (1..=voters).map(|node| peer(node, true, Some(0))).chain(others).collect()
    }

    fn votes(peers: &[PeerStatus], waited: Duration) -> Vec<u64> {
        let now = Instant::now() + waited;
        let mut first_ready = now.checked_sub(waited);
        due_promotions(peers, &mut first_ready, now, |bytes| bytes).into_iter().collect()
    }

    #[test]
    fn a_member_gets_its_vote_when_it_has_the_bytes_however_few_entries_they_are() {
        let near = Some(PROMOTION_LAG_BYTES_MAX);
        assert_eq!(votes(&peers(2, &[near]), Duration::ZERO), [3]);
        assert!(votes(&peers(2, &[Some(PROMOTION_LAG_BYTES_MAX + 1)]), Duration::ZERO).is_empty());
        assert!(votes(&peers(2, &[None]), Duration::ZERO).is_empty(), "it has nothing");
        let mut dead = peers(2, &[near]);
        dead[2].is_alive = Some(false);
        assert!(votes(&dead, Duration::ZERO).is_empty(), "a majority could need it");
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
        assert_eq!(votes(&peers(1, &[near, None]), JOINT_PROMOTION_TIMEOUT), [2]);
        let mut dead = peers(1, &[near, None]);
        dead[2].is_alive = Some(false);
        assert_eq!(votes(&dead, Duration::ZERO), [2]);
        assert_eq!(votes(&peers(2, &[near, None]), Duration::ZERO), [3], "three voters are better than two");
    }
}
