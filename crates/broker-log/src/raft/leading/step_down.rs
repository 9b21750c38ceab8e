//! The one way in which a leader gives up the leadership (docs/adr/0030). `raft_rules::successors` has the rule.
//!
//! Always true: the voters are asked for their ranks before the transfer pauses the leader, so that asking delays no request.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use raft_log::{GroupError, PeerStatus};
use raft_rules::{Candidate, Fitness, Quorum, Rank, Reason, rank, successors};
use tokio::time::{Instant, timeout, timeout_at};

use crate::raft::members::questions::Question;
use crate::raft::replica::RaftReplica;

/// Once an ideal successor has responded, the other voters get this long to show a higher rank. A silent one must not delay the usual
/// transfer.
const OTHERS_WITHIN: Duration = Duration::from_millis(25);

/// How long a voter may take to tell its rank, and how long a transfer may take. Each usually takes some milliseconds.
fn time_limits(reason: Reason) -> (Duration, Duration) {
    let seconds = Duration::from_secs;
    match reason {
        Reason::Obstacle(_) | Reason::Command => (seconds(2), seconds(3)),
        Reason::Stopping => (seconds(1), seconds(2)),
        Reason::Preference | Reason::OldVersion => (seconds(2), seconds(1)),
    }
}

impl RaftReplica {
    /// Transfers the leadership to the voter `to`, or to the best one, if that voter suits the reason. Returns false if this replica
    /// stays the leader because no voter does. For a command that is an error, unless there is no other voter.
    pub(in crate::raft) async fn step_down(
        &self,
        reason: Reason,
        to: Option<u64>,
    ) -> Result<bool, GroupError> {
        if !self.is_raft_leader() {
            return Ok(true);
        }
        let (rank_within, transfer_within) = time_limits(reason);
        let own = rank(self.log.obstacle(), false);
        let quorum = Quorum::of(self.members(|member| member.is_voter).len());
        let choose = |others: &[Candidate]| successors(reason, own, others, quorum);
        let mut others = self.candidates(to)?;
        let is_settled = |others: &[Candidate]| choose(others).first().is_some_and(Candidate::is_ideal);
        self.ask_for_ranks(&mut others, rank_within, is_settled).await;

        let mut outcome = if reason == Reason::Command { refusal(own, &others) } else { Ok(false) };
        for successor in choose(&others) {
            if reason == Reason::Preference {
                self.succession.preferred_transfers.fetch_add(1, Ordering::Relaxed);
            }
            match self.transfer_leadership(successor.node, to.is_some(), transfer_within).await {
                Ok(()) => return Ok(true),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// The voter `to`, or all other voters, before they are asked.
    fn candidates(&self, to: Option<u64>) -> Result<Vec<Candidate>, GroupError> {
        let is_wanted = |member: &PeerStatus| {
            member.is_voter && member.node != self.number && to.is_none_or(|to| to == member.node)
        };
        let (nodes, preferred) = (self.members(is_wanted), self.preferred());
        if let Some(to) = to.filter(|_| nodes.is_empty()) {
            return Err(GroupError::Refused(format!("n{to} is not a voter of this group")));
        }
        let candidate = |node| Candidate {
            node,
            lag_entries: self.lag_entries_of(node),
            is_preferred: preferred.contains(&node),
            ..Candidate::default()
        };
        Ok(nodes.into_iter().map(candidate).collect())
    }

    /// Completes the candidates with their responses, until all have responded or the choice is settled.
    async fn ask_for_ranks(
        &self,
        others: &mut [Candidate],
        within: Duration,
        is_settled: impl Fn(&[Candidate]) -> bool,
    ) {
        let near = others.iter().enumerate().filter(|(_, other)| !other.is_far_behind());
        let mut asked: FuturesUnordered<_> =
            near.map(|(at, other)| self.ask_for_rank(*other, within).map(move |other| (at, other))).collect();
        let mut deadline = Instant::now() + within + OTHERS_WITHIN;
        while let Ok(Some((at, other))) = timeout_at(deadline, asked.next()).await {
            others[at] = other;
            // All lags are of one moment, or they could not be compared.
            others.iter_mut().for_each(|other| other.lag_entries = self.lag_entries_of(other.node));
            if is_settled(others) {
                deadline = deadline.min(Instant::now() + OTHERS_WITHIN);
            }
        }
    }

    /// The voter's broker has to respond too, because its log runs on while the network threads hang.
    async fn ask_for_rank(&self, other: Candidate, within: Duration) -> Candidate {
        let (fitness, is_healthy) = tokio::join!(
            biased;
            self.ask::<Fitness>(other.node, Question::Fitness, within),
            timeout(within, self.log.is_healthy(other.node)),
        );
        let is_deposed = *self.succession.deposed.lock() == Some(other.node);
        Candidate { fitness: fitness.filter(|_| !is_deposed), is_healthy: is_healthy == Ok(true), ..other }
    }

    fn lag_entries_of(&self, node: u64) -> u64 {
        let status = self.log.status();
        let status = status.borrow();
        let matched = status.peers.iter().find(|peer| peer.node == node).and_then(|peer| peer.matched);
        let entries = |last: Option<u64>| last.map_or(0, |last| last + 1);
        entries(status.last).saturating_sub(entries(matched))
    }
}

/// The outcome of a command that finds no successor.
fn refusal(own: Rank, others: &[Candidate]) -> Result<bool, GroupError> {
    let why = |other: &Candidate| Some(format!("n{} cannot lead: {}", other.node, other.refusal(own)?));
    let reasons = Vec::from_iter(others.iter().filter_map(why));
    if reasons.is_empty() { Ok(false) } else { Err(GroupError::Refused(reasons.join(". "))) }
}
