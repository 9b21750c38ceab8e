//! The tasks that compare this replica's queue ends and metadata with those of the other voters.
//!
//! All replicas take a digest at the same *points*: a term's first entry, and each entry that announces a replica's
//! address. The leader adds a point by announcing its address again: earlier releases can read such an entry.

use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::rebuild::rebuild;
use super::rpc::{ComparisonHandler, fetch_digest, request_digest_point};
use crate::commit_changes;
use crate::raft::RaftReplica;
use crate::raft::integrity::digest_point::DigestPoint;
use crate::raft::integrity::evaluation::{
    ComparisonResult, DigestReport, DigestResponse, PollProgress, evaluate, evaluate_standby,
};
use crate::raft::integrity::tracker::{IntegrityInner, IntegrityState};

const COMPARE_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum interval between requested comparisons, and between polls within one.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long a comparison waits for a voter that is down or behind.
const VOTER_TIMEOUT: Duration = Duration::from_secs(5);
/// How soon an unchecked replica requests another point.
const POINT_REQUEST_INTERVAL: Duration = Duration::from_secs(2);
/// The longest backoff before a rebuild, for a replica that keeps diverging.
const REBUILD_BACKOFF_MAX: Duration = Duration::from_secs(60);

pub(in crate::raft) fn handler(replica: &RaftReplica) -> Arc<dyn raft_log::QueryHandler> {
    Arc::new(ComparisonHandler { applier: Arc::clone(&replica.applier), runtime: replica.runtime.clone() })
}

pub(in crate::raft) fn start(tasks: &Tasks, replica: &Arc<RaftReplica>) {
    tasks.spawn_until_stopped("raft digest points", run_point_proposer(Arc::clone(replica)));
    tasks.spawn_until_stopped("raft digest requests", run_point_requester(Arc::clone(replica)));
    tasks.spawn_until_stopped("raft digests", run_digest_comparison(Arc::clone(replica)));
}

async fn run_point_proposer(replica: Arc<RaftReplica>) {
    loop {
        let _ = tokio::time::timeout(
            COMPARE_INTERVAL,
            replica.applier.integrity.digest_point_requested.notified(),
        )
        .await;
        if replica.log.status().borrow().ready {
            if let Err(error) =
                commit_changes(&*replica, &[replica.address_announcement(replica.group_identity())]).await
            {
                tracing::debug!(%error, "failed to start a comparison of digests");
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

/// Requests a comparison early while this replica is unchecked (not yet compared) or disputed (differs, without a majority).
async fn run_point_requester(replica: Arc<RaftReplica>) {
    let integrity = &replica.applier.integrity;
    let mut state = integrity.subscribe();
    let is_waiting = |state: &IntegrityInner| {
        matches!(state.status.state, IntegrityState::Unchecked | IntegrityState::Disputed)
            && !state.is_comparing
    };
    while state.wait_for(is_waiting).await.is_ok() {
        // The first entry of a term, which triggers a digest anyway, may be in flight.
        tokio::time::sleep(RETRY_DELAY).await;
        let leader = replica.log.status().borrow().leader;
        match leader.filter(|_| is_waiting(&state.borrow())) {
            Some(leader) if leader == replica.node_id => integrity.digest_point_requested.notify_one(),
            Some(leader) if replica.log.is_nearly_caught_up() => {
                request_digest_point(&replica.log, leader).await
            }
            Some(_) | None => continue,
        }
        tokio::time::sleep(POINT_REQUEST_INTERVAL).await;
    }
}

async fn run_digest_comparison(replica: Arc<RaftReplica>) {
    let integrity = &replica.applier.integrity;
    let mut state = integrity.subscribe();
    let (mut compared, mut backoff) = (None, Duration::ZERO);
    loop {
        let latest = |state: &IntegrityInner| state.digest_points.back().map(|point| point.index);
        let has_work = |state: &IntegrityInner, compared: Option<u64>| {
            state.status.state == IntegrityState::Diverged || latest(state) > compared
        };
        let Ok((integrity_state, point)) = state
            .wait_for(|state| has_work(state, compared))
            .await
            .map(|state| (state.status.state, state.digest_points.back().cloned()))
        else {
            return;
        };
        if integrity_state == IntegrityState::Diverged {
            rebuild(&replica, backoff).await;
            backoff = (backoff * 2).clamp(Duration::from_secs(1), REBUILD_BACKOFF_MAX);
        } else if let Some(point) = point {
            compared = Some(point.index);
            integrity.set_comparing(true);
            tokio::select! {
                biased;
                () = async { drop(state.wait_for(|state| has_work(state, compared)).await) } => {}
                () = compare(&replica, &point) => {}
            }
            integrity.set_comparing(false);
            if integrity.status().state == IntegrityState::Consistent {
                backoff = Duration::ZERO;
            }
        }
    }
}

async fn compare(replica: &RaftReplica, point: &Arc<DigestPoint>) {
    let (integrity, index, hashed) = (&replica.applier.integrity, point.index, Arc::clone(point));
    let own = match replica.runtime.run_blocking(move || hashed.report()).await {
        Ok(own) => own,
        Err(error) => {
            tracing::error!(index, %error, "failed to compute the digest of this replica's metadata; rebuilding it");
            return replica.stop_serving();
        }
    };
    match poll_voters(replica, index, &own).await {
        Some(ComparisonResult::Differs { node, differences: parts }) if integrity.descends_from(point) => {
            tracing::error!(
                index,
                differs = parts.join(", "),
                from = format!("n{node}"),
                "this replica has diverged from its group: it stops serving, and rebuilds its consume queues and metadata"
            );
            replica.stop_serving();
        }
        Some(ComparisonResult::Outranked { node, differences: parts }) if integrity.descends_from(point) => {
            tracing::error!(
                index,
                differs = parts.join(", "),
                from = format!("n{node}"),
                "this replica differs from another one, and there is no majority for either: it stops serving, and keeps its \
                 state. Start or upgrade the remaining replica, or remove it from the group"
            );
            integrity.mark_disputed();
            replica.owner.leadership_changed();
        }
        Some(result @ (ComparisonResult::Agrees | ComparisonResult::Unopposed)) => {
            integrity.record_pass(point, &own, result == ComparisonResult::Agrees, replica.runtime.unix_ms());
        }
        Some(ComparisonResult::Differs { .. } | ComparisonResult::Outranked { .. }) | None => {
            tracing::debug!(index, "the comparison of digests is inconclusive")
        }
    }
}

async fn poll_voters(replica: &RaftReplica, index: u64, own: &DigestReport) -> Option<ComparisonResult> {
    let deadline = tokio::time::Instant::now() + VOTER_TIMEOUT;
    loop {
        let others = replica.log.other_voters();
        let decide = |responses: &[_], progress| match replica.is_standby() {
            true => evaluate_standby(own, responses, others.len(), progress),
            false => evaluate(replica.node_id, own, responses, others.len() + 1, progress),
        };
        let fetch = |&node: &u64| async move { (node, fetch_digest(&replica.log, node, index).await) };
        let mut requests: FuturesUnordered<_> = others.iter().map(fetch).collect();
        let mut responses = Vec::new();
        let until = deadline.max(tokio::time::Instant::now() + POINT_REQUEST_INTERVAL);
        while let Ok(Some(response)) = tokio::time::timeout_at(until, requests.next()).await {
            responses.push(response);
            if let Some(result) = decide(&responses, PollProgress::InProgress) {
                return Some(result);
            }
        }
        let is_late = tokio::time::Instant::now() >= deadline;
        let result =
            decide(&responses, if is_late { PollProgress::TimedOut } else { PollProgress::AllPolled });
        if result.is_some()
            || is_late
            || responses.iter().any(|(_, response)| *response == DigestResponse::AlreadyPast)
        {
            return result;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

impl RaftReplica {
    fn stop_serving(&self) {
        self.applier.suspend();
        // Releases the held pulls, whose retries go to the leader.
        self.owner.leadership_changed();
    }
}
