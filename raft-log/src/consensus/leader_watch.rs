//! Detects a dead leader sooner than openraft's election timeouts do.
//!
//! A dying process closes its connections and its port. So a follower that loses the leader's connection attempts a
//! handshake. If that is refused, or a proxy closes it without a response, the follower revokes the leader's lease and
//! requests pre-votes at once. A machine without power or network closes nothing and ignores probes: then the follower
//! campaigns as soon as the lease ends, without a random delay. The kernel of a busy or paused leader accepts the
//! probes, so that leader keeps its full timeout.
//!
//! Safety does not depend on this: other voters grant a pre-vote only if they have lost the leader too, and a normal
//! election follows. A leader that responds again regains its lease: see `renewed_lease`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use raft_rules::LeaderRank;

use crate::consensus::role_watch::RoleWatch;
use crate::consensus::types::{RaftHandle, RaftVote};
use crate::membership::renewed_lease::LeaseTimeouts;
use crate::membership::replica::ReplicaState;
use crate::net::handshake::{CallError, Channel, Dialer};
use crate::storage::members::Member;
use crate::storage::vote::Vote;

/// The stagger between the followers' campaigns.
const CAMPAIGN_DELAY: Duration = Duration::from_millis(25);
/// The pre-vote attempts of each follower. After that openraft's timeouts apply.
const CAMPAIGN_ROUNDS: u32 = 6;
/// How long before the end of its lease an unresponsive leader is probed.
const PROBE_WINDOW: Duration = Duration::from_millis(100);
/// The interval between two probes: a single packet may be lost.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// Covers clock and message skew: after this margin the other followers' leases have ended too.
const LEASE_MARGIN: Duration = Duration::from_millis(10);

/// What a follower learns about its leader's machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProbeResult {
    /// The machine runs, and accepts connections for the leader.
    Running,
    /// The machine runs, and the leader does not.
    Dead,
    /// No response.
    Unreachable,
}

pub(crate) struct LeaderWatch {
    pub(crate) raft: RaftHandle,
    pub(crate) replica: Arc<ReplicaState>,
    pub(crate) dialer: Dialer,
    /// How long after its last message a leader's lease lasts.
    pub(crate) lease: Duration,
    /// The shortest time from the end of a lease to an election.
    pub(crate) election_min: Duration,
}

impl LeaderWatch {
    pub(crate) async fn run(self) {
        let mut role = RoleWatch::new(&self.raft);
        // The leader that this node has campaigned against, and the leader contact time for which it has already probed.
        let (mut campaigned_against, mut probed_for) = (None, None);
        loop {
            let idle_time = self.idle_time();
            if idle_time < self.lease {
                campaigned_against = None;
            }
            let Some((vote, leader)) =
                self.current_leader().filter(|followed| campaigned_against != Some(*followed))
            else {
                tokio::select! {
                    biased;
                    changed = role.changed() => if changed.is_err() { return },
                    () = self.replica.sleep_at_least(self.lease) => {}
                }
                continue;
            };
            let last_contact = self.replica.stall_guard.last_leader_contact();
            let probe_after = self.lease.saturating_sub(PROBE_WINDOW.min(self.lease / 2));
            let pause = if probed_for == Some(last_contact) {
                self.lease
            } else {
                probe_after.saturating_sub(idle_time)
            };
            let probe_result = tokio::select! {
                biased;
                () = self.replica.leader_disconnected.notified() => self.probe_after_disconnect(leader).await,
                // This sleep ends by the next heartbeat. Restart then, so that the timer below never fires for a live leader.
                () = self.replica.sleep_at_least(Duration::from_millis(1)), if probed_for != Some(last_contact) && idle_time < probe_after => continue,
                () = tokio::time::sleep(pause) => {
                    if self.replica.stall_guard.last_leader_contact() != last_contact || probed_for == Some(last_contact) {
                        continue;
                    }
                    probed_for = Some(last_contact);
                    self.replica.leader_liveness.record_unresponsive(Vote::from(vote).term);
                    self.probe_until_lease_ends(leader).await
                }
            };
            match probe_result {
                ProbeResult::Running => continue,
                ProbeResult::Dead => {
                    tracing::info!(
                        "the process of the leader, node {leader}, has exited; starting an election"
                    );
                    self.replica.stall_guard.record_leader_dead(self.replica.runtime.now());
                    self.revoke_lease(vote, leader).await;
                }
                ProbeResult::Unreachable => {
                    tracing::info!(
                        "the machine of the leader, node {leader}, is unreachable; starting an election"
                    );
                    self.replica.renewed_lease.expire(self.replica.runtime.now());
                }
            }
            self.campaign(vote, leader).await;
            campaigned_against = Some((vote, leader));
        }
    }

    /// The leader that this node follows, and its vote. `None` on a standby (non-voter).
    fn current_leader(&self) -> Option<(RaftVote, u64)> {
        if self.replica.is_standby(self.replica.node) {
            return None;
        }
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|leader| *leader != self.replica.node)?;
        Some((metrics.vote, leader))
    }

    fn idle_time(&self) -> Duration {
        self.replica.stall_guard.leader_idle_time(self.replica.runtime.now())
    }

    /// Finds out why the leader's connection ended. Sends a handshake, because a proxy accepts connections for a dead
    /// process too, and may dial it only when bytes arrive. An unresponsive machine is probed again before the lease
    /// ends.
    async fn probe_after_disconnect(&self, leader: u64) -> ProbeResult {
        let member = self.replica.members.read().get(&leader).cloned();
        let Some(member) = member else { return ProbeResult::Running };
        // A handshake that names no store id (the random id of the leader's data) has no effect on the leader.
        let member = Member { store: 0, ..member };
        let handshake_result =
            self.dialer.connect(leader, &member, Channel::Handshake, None, self.lease / 3).await;
        let Err(CallError::Io(error)) = handshake_result else { return ProbeResult::Running };
        // A live leader at its connection limit also closes new connections, but keeps those that it opened.
        let has_exited = is_disconnect(&error) && !self.replica.leader_liveness.is_connected(leader);
        if has_exited || error.kind() == io::ErrorKind::ConnectionRefused {
            ProbeResult::Dead
        } else {
            ProbeResult::Running
        }
    }

    async fn probe_until_lease_ends(&self, leader: u64) -> ProbeResult {
        let mut probes = Vec::new();
        loop {
            let remaining = (self.lease + LEASE_MARGIN).saturating_sub(self.idle_time());
            if remaining.is_zero() {
                return ProbeResult::Unreachable;
            }
            probes.push(Box::pin(self.probe(leader)));
            let pause = tokio::time::sleep(remaining.min(PROBE_INTERVAL));
            tokio::select! {
                biased;
                (probe_result, ..) = select_all(&mut probes) => return probe_result,
                () = pause => {}
            }
        }
    }

    async fn probe(&self, leader: u64) -> ProbeResult {
        let member = self.replica.members.read().get(&leader).cloned();
        let Some(member) = member else { return ProbeResult::Running };
        let address = self.dialer.addresses.get(&leader).unwrap_or(&member.address);
        match tokio::time::timeout(self.lease, self.dialer.network.probe(address)).await {
            Ok(Ok(())) => ProbeResult::Running,
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => ProbeResult::Dead,
            Ok(Err(_)) | Err(_) => ProbeResult::Unreachable,
        }
    }

    /// Makes this node grant pre-votes despite the leader's lease, until the next contact from the leader.
    async fn revoke_lease(&self, vote: RaftVote, leader: u64) {
        let timeouts = LeaseTimeouts { lease: self.lease, election: self.lease + self.election_min };
        self.replica.renewed_lease.revoke(vote.into(), timeouts, self.replica.runtime.now());
        // openraft drops the lease on a leadership transfer. Naming the dead leader as the target elects nobody.
        let revoked = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader, None)).await;
        if let Err(error) = revoked {
            tracing::debug!(%error, "openraft has stopped");
        }
    }

    /// Requests pre-votes until there is a new leader. The followers take turns, and an unhealthy one skips the first
    /// round.
    async fn campaign(&self, lost_vote: RaftVote, leader: u64) {
        let mut followers = self.replica.voters.read().clone().unwrap_or_default();
        followers.remove(&leader);
        let Some(slot) = followers.iter().position(|voter| *voter == self.replica.node) else { return };
        let slot = if self.replica.rank() >= LeaderRank::Healthy { slot } else { slot + followers.len() };
        tokio::time::sleep(CAMPAIGN_DELAY * slot as u32).await;
        for _ in 0..CAMPAIGN_ROUNDS {
            let is_election_over = self.current_leader().is_none_or(|(vote, _)| vote != lost_vote);
            if is_election_over
                || !self.may_campaign_early()
                || self.raft.trigger().elect(true).await.is_err()
            {
                return;
            }
            tokio::time::sleep(CAMPAIGN_DELAY * followers.len() as u32).await;
        }
    }

    /// Whether this node need not wait for openraft's timeouts.
    fn may_campaign_early(&self) -> bool {
        let replica = &self.replica;
        replica.rank() >= LeaderRank::Unhealthy && replica.may_campaign() && !replica.may_have_missed_leader()
    }
}

fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe | NotConnected)
}
