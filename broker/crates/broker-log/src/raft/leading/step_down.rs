//! Every voluntary leadership transfer goes through here (docs/design/replication.md#who-should-lead).
//! [`successors`] chooses by [`LeaderRank`]: how fit each voter is to lead.
//!
//! Invariant: the voters' ranks are fetched before the leader pauses, so that the poll delays no request.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use raft_log::{GroupError, PeerStatus};
use raft_rules::{LeaderFitness, LeaderRank, Quorum, TransferCandidate, TransferReason, rank, successors};
use tokio::time::{Instant, timeout, timeout_at};

use crate::raft::RaftReplica;
use crate::raft::members::member_request::MemberRequest;

/// Once an ideal successor has responded, the other voters get this long to report a higher rank. An unresponsive one
/// must not delay the transfer.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(25);

/// The timeouts of the rank query and of the transfer. Each usually takes milliseconds.
fn timeouts(reason: TransferReason) -> (Duration, Duration) {
    let seconds = Duration::from_secs;
    match reason {
        TransferReason::Obstacle(_) | TransferReason::Command => (seconds(2), seconds(3)),
        TransferReason::Stopping => (seconds(1), seconds(2)),
        TransferReason::Preference | TransferReason::OldVersion => (seconds(2), seconds(1)),
    }
}

impl RaftReplica {
    /// Transfers leadership to the voter `to`, or to the best one, if it is eligible for this `reason`. Returns false
    /// if no voter is. For an operator's command that is an error, unless there is no other voter.
    pub(in crate::raft) async fn step_down(
        &self,
        reason: TransferReason,
        to: Option<u64>,
    ) -> Result<bool, GroupError> {
        if !self.is_raft_leader() {
            return Ok(true);
        }
        let (rank_timeout, transfer_timeout) = timeouts(reason);
        let own = rank(self.log.obstacle(), /* is_preferred */ false);
        let quorum = Quorum::for_voters(self.member_ids(|member| member.is_voter).len());
        let choose = |others: &[TransferCandidate]| successors(reason, own, others, quorum);
        let mut others = self.candidates(to)?;
        let is_settled = |others: &[TransferCandidate]| {
            choose(others).first().is_some_and(TransferCandidate::is_healthy_and_caught_up)
        };
        self.fetch_ranks(&mut others, rank_timeout, is_settled).await;

        let mut outcome = if reason == TransferReason::Command { refusal(own, &others) } else { Ok(false) };
        for successor in choose(&others) {
            if reason == TransferReason::Preference {
                self.succession.preferred_transfers.fetch_add(1, Ordering::Relaxed);
            }
            match self.transfer_leadership(successor.node, to.is_some(), transfer_timeout).await {
                Ok(()) => return Ok(true),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// The voter `to`, or all other voters, without their ranks yet.
    fn candidates(&self, to: Option<u64>) -> Result<Vec<TransferCandidate>, GroupError> {
        let is_candidate = |member: &PeerStatus| {
            member.is_voter && member.node != self.node_id && to.is_none_or(|to| to == member.node)
        };
        let (nodes, preferred) = (self.member_ids(is_candidate), self.preferred_leaders());
        if let Some(to) = to.filter(|_| nodes.is_empty()) {
            return Err(GroupError::Refused(format!("n{to} is not a voter of this group")));
        }
        let candidate = |node| TransferCandidate {
            node,
            lag_entries: self.follower_lag_entries(node),
            is_preferred: preferred.contains(&node),
            ..TransferCandidate::default()
        };
        Ok(nodes.into_iter().map(candidate).collect())
    }

    /// Completes the candidates with their responses, until all have responded or the choice is settled.
    async fn fetch_ranks(
        &self,
        others: &mut [TransferCandidate],
        time_limit: Duration,
        is_settled: impl Fn(&[TransferCandidate]) -> bool,
    ) {
        let caught_up = others.iter().enumerate().filter(|(_, other)| !other.is_far_behind());
        let mut requests: FuturesUnordered<_> = caught_up
            .map(|(at, other)| self.fetch_rank(*other, time_limit).map(move |other| (at, other)))
            .collect();
        let mut deadline = Instant::now() + time_limit + STRAGGLER_TIMEOUT;
        while let Ok(Some((at, other))) = timeout_at(deadline, requests.next()).await {
            others[at] = other;
            // Refresh all lags together, so that they are comparable.
            others.iter_mut().for_each(|other| other.lag_entries = self.follower_lag_entries(other.node));
            if is_settled(others) {
                deadline = deadline.min(Instant::now() + STRAGGLER_TIMEOUT);
            }
        }
    }

    /// Queries the voter's broker (`Fitness`) as well as its Raft log, which alone keeps running if the broker hangs.
    async fn fetch_rank(&self, other: TransferCandidate, time_limit: Duration) -> TransferCandidate {
        let (fitness, is_healthy) = tokio::join!(
            biased;
            self.query_member::<LeaderFitness>(other.node, MemberRequest::Fitness, time_limit),
            timeout(time_limit, self.log.is_healthy(other.node)),
        );
        let is_deposed = *self.succession.deposed_leader.lock() == Some(other.node);
        TransferCandidate {
            fitness: fitness.filter(|_| !is_deposed),
            is_healthy: is_healthy == Ok(true),
            ..other
        }
    }

    fn follower_lag_entries(&self, node: u64) -> u64 {
        let status = self.log.status();
        let status = status.borrow();
        let matched = status.peers.iter().find(|peer| peer.node == node).and_then(|peer| peer.matched);
        let entries = |last: Option<u64>| last.map_or(0, |last| last + 1);
        entries(status.last).saturating_sub(entries(matched))
    }
}

/// The outcome of an operator's transfer that finds no successor.
fn refusal(own: LeaderRank, others: &[TransferCandidate]) -> Result<bool, GroupError> {
    let describe =
        |other: &TransferCandidate| Some(format!("n{} cannot lead: {}", other.node, other.refusal(own)?));
    let reasons = Vec::from_iter(others.iter().filter_map(describe));
    if reasons.is_empty() { Ok(false) } else { Err(GroupError::Refused(reasons.join(". "))) }
}
