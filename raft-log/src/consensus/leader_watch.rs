//! Replaces a leader that is gone sooner than openraft's election timeouts do.
//!
//! A process that dies closes its connections and its port. A follower whose connection from the leader ends therefore greets the
//! leader. When the connection is refused, or a proxy closes it before the greeting is answered, the follower gives up the leader's
//! lease and asks for pre-votes at once. A machine without power or network closes nothing, and answers no probe either: there the
//! follower asks when the lease is over, instead of another random time later. The system of a leader that is only busy or paused
//! accepts the probes, and the leader keeps all of the time that openraft gives it.
//!
//! No safety rests on this. The other voters grant a pre-vote only when they have lost the leader, too, and the election that
//! follows is the usual one. A leader that is heard again gets its lease back: see `renewed_lease`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use raft_rules::Rank;

use crate::consensus::role_watch::RoleWatch;
use crate::consensus::types::{RaftHandle, RaftVote};
use crate::membership::renewed_lease::Timeouts;
use crate::membership::replica::Replica;
use crate::net::handshake::{CallError, Caller, Channel};
use crate::storage::members::Member;
use crate::storage::vote::Vote;

/// How long a follower waits for the election that another one has begun, before it begins its own.
const TURN: Duration = Duration::from_millis(25);
/// How often each follower asks for pre-votes. After that openraft's timeouts decide.
const TURNS: u32 = 6;
/// How long before the end of its lease a silent leader is probed.
const PROBING: Duration = Duration::from_millis(100);
/// The interval between two probes: a single packet may be lost.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// Clocks and messages differ by less: the other followers' leases are over, too, when this time has passed.
const MARGIN: Duration = Duration::from_millis(10);

/// What a follower learns about its leader's machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    /// The machine runs, and accepts connections for the leader.
    Running,
    /// The machine runs, and the leader does not.
    Dead,
    /// No answer.
    Silent,
}

/// Watches the leaders that this node follows.
pub(crate) struct LeaderWatch {
    pub(crate) raft: RaftHandle,
    pub(crate) replica: Arc<Replica>,
    pub(crate) caller: Caller,
    /// How long after its last message a leader's lease lasts.
    pub(crate) lease: Duration,
    /// The shortest time from the end of a lease to an election.
    pub(crate) election_min: Duration,
}

impl LeaderWatch {
    /// Runs as long as the log does.
    pub(crate) async fn run(self) {
        let mut role = RoleWatch::new(&self.raft);
        // The leader that this node has tried to replace, and the silence that a probe has explained.
        let (mut tried, mut explained) = (None, None);
        loop {
            let silence = self.silence();
            if silence < self.lease {
                tried = None;
            }
            let Some((vote, leader)) = self.followed().filter(|followed| tried != Some(*followed)) else {
                tokio::select! {
                    biased;
                    changed = role.changed() => if changed.is_err() { return },
                    () = self.replica.rest(self.lease) => {}
                }
                continue;
            };
            let last_heard = self.replica.stalls.leader_noted();
            let quiet = self.lease.saturating_sub(PROBING.min(self.lease / 2));
            let pause =
                if explained == Some(last_heard) { self.lease } else { quiet.saturating_sub(silence) };
            let found = tokio::select! {
                biased;
                () = self.replica.leader_hung_up.notified() => self.after_hang_up(leader).await,
                // A heartbeat moves the timer below before it wakes the thread.
                () = self.replica.rest(Duration::from_millis(1)), if explained != Some(last_heard) && silence < quiet => continue,
                () = tokio::time::sleep(pause) => {
                    if self.replica.stalls.leader_noted() != last_heard || explained == Some(last_heard) {
                        continue;
                    }
                    explained = Some(last_heard);
                    self.replica.leader_signs.note_silent(Vote::from(vote).term);
                    self.probe_until_lease_ends(leader).await
                }
            };
            match found {
                Found::Running => continue,
                Found::Dead => {
                    tracing::info!(
                        "the process of the leader, node {leader}, has exited; starting an election"
                    );
                    self.replica.stalls.note_leader_dead(self.replica.runtime.now());
                    self.give_up_lease(vote, leader).await;
                }
                Found::Silent => {
                    tracing::info!(
                        "the machine of the leader, node {leader}, is unreachable; starting an election"
                    );
                    self.replica.renewed_lease.end(self.replica.runtime.now());
                }
            }
            self.elect(vote, leader).await;
            tried = Some((vote, leader));
        }
    }

    /// The leader that this node follows, and its vote. A standby replaces no leader.
    fn followed(&self) -> Option<(RaftVote, u64)> {
        if self.replica.is_standby(self.replica.node) {
            return None;
        }
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let leader = metrics.current_leader.filter(|leader| *leader != self.replica.node)?;
        Some((metrics.vote, leader))
    }

    fn silence(&self) -> Duration {
        self.replica.stalls.silence(self.replica.runtime.now())
    }

    /// Finds out why a connection from the leader ended. A proxy accepts connections for a dead process too, and some connect to it
    /// only when bytes arrive, so this sends a greeting. A machine that does not answer is probed again before the lease ends.
    async fn after_hang_up(&self, leader: u64) -> Found {
        let member = self.replica.members.read().get(&leader).cloned();
        let Some(member) = member else { return Found::Running };
        // A greeting that names no store changes nothing at the leader.
        let member = Member { store: 0, ..member };
        let greeted = self.caller.connect(leader, &member, Channel::Greeting, None, self.lease / 3).await;
        let Err(CallError::Io(error)) = greeted else { return Found::Running };
        // A live leader closes a new connection too when its port is full, but keeps those that it has opened.
        let is_gone = is_close(&error) && !self.replica.leader_signs.is_connected(leader);
        if is_gone || error.kind() == io::ErrorKind::ConnectionRefused { Found::Dead } else { Found::Running }
    }

    /// Probes a silent leader until its lease is over.
    async fn probe_until_lease_ends(&self, leader: u64) -> Found {
        let mut probes = Vec::new();
        loop {
            let left = (self.lease + MARGIN).saturating_sub(self.silence());
            if left.is_zero() {
                return Found::Silent;
            }
            probes.push(Box::pin(self.probe(leader)));
            let pause = tokio::time::sleep(left.min(PROBE_INTERVAL));
            tokio::select! {
                biased;
                (found, ..) = select_all(&mut probes) => return found,
                () = pause => {}
            }
        }
    }

    async fn probe(&self, leader: u64) -> Found {
        let member = self.replica.members.read().get(&leader).cloned();
        let Some(member) = member else { return Found::Running };
        let address = self.caller.addresses.get(&leader).unwrap_or(&member.address);
        match tokio::time::timeout(self.lease, self.caller.network.probe(address)).await {
            Ok(Ok(())) => Found::Running,
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Found::Dead,
            Ok(Err(_)) | Err(_) => Found::Silent,
        }
    }

    /// Until the leader is heard again, this node grants its pre-vote in spite of the leader's lease.
    async fn give_up_lease(&self, vote: RaftVote, leader: u64) {
        let timeouts = Timeouts { lease: self.lease, election: self.lease + self.election_min };
        self.replica.renewed_lease.give_up(vote.into(), timeouts, self.replica.runtime.now());
        // openraft does this for a leader that hands over; the request names a node that will not be elected by it.
        let given_up = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader, None)).await;
        if let Err(error) = given_up {
            tracing::debug!(%error, "openraft has stopped");
        }
    }

    /// Asks for pre-votes until there is another leader. The followers take turns, and one whose machine is unhealthy leaves the
    /// first round to the others.
    async fn elect(&self, lost: RaftVote, leader: u64) {
        let mut followers = self.replica.voters.read().clone().unwrap_or_default();
        followers.remove(&leader);
        let Some(turn) = followers.iter().position(|voter| *voter == self.replica.node) else { return };
        let turn = if self.replica.rank() >= Rank::Healthy { turn } else { turn + followers.len() };
        tokio::time::sleep(TURN * turn as u32).await;
        for _ in 0..TURNS {
            let is_over = self.followed().is_none_or(|(vote, _)| vote != lost);
            if is_over || !self.is_eager() || self.raft.trigger().elect(true).await.is_err() {
                return;
            }
            tokio::time::sleep(TURN * followers.len() as u32).await;
        }
    }

    /// Whether this node need not wait for openraft's timeouts.
    fn is_eager(&self) -> bool {
        let replica = &self.replica;
        replica.rank() >= Rank::Unhealthy && replica.may_campaign() && !replica.may_have_missed_leader()
    }
}

/// Whether the other end has closed or reset the connection.
fn is_close(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, NotConnected, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe | NotConnected)
}
