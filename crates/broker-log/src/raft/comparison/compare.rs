//! The tasks that compare this replica's state with that of the other voters.
//!
//! All replicas take a digest after the first entry of a term, and after each entry with a replica's address. The leader announces
//! its address again whenever a comparison is due, so that the log needs no entry that an earlier release cannot read.

use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::answer::{Answers, ask_digest, ask_point};
use super::rebuild::rebuild;
use crate::change;
use crate::raft::integrity::point::Point;
use crate::raft::integrity::standing::{Known, Standing};
use crate::raft::integrity::verdict::{Answer, Report, Verdict, Waited, judge, judge_standby};
use crate::raft::replica::RaftReplica;

/// The time between two comparisons.
const PERIOD: Duration = Duration::from_secs(30);
/// The least time between two comparisons that replicas ask for, and between two questions about one.
const AGAIN_AFTER: Duration = Duration::from_millis(200);
/// How long a comparison waits for a voter that is down or behind.
const PATIENCE: Duration = Duration::from_secs(5);
/// How soon an unchecked replica asks for a comparison again.
const ASKS_AGAIN_AFTER: Duration = Duration::from_secs(2);
/// The longest pause before a rebuild, for a replica that differs again after each one.
const REBUILDS_APART_MAX: Duration = Duration::from_secs(60);

/// What answers the other replicas' questions about this one's state.
pub(in crate::raft) fn answers(replica: &RaftReplica) -> Arc<dyn raft_log::Answering> {
    Arc::new(Answers { applier: Arc::clone(&replica.applier), runtime: replica.runtime.clone() })
}

/// Starts the tasks.
pub(in crate::raft) fn start(tasks: &Tasks, replica: &Arc<RaftReplica>) {
    tasks.until_stopped("raft digest points", keep_proposing_points(Arc::clone(replica)));
    tasks.until_stopped("raft digest requests", keep_asking_for_points(Arc::clone(replica)));
    tasks.until_stopped("raft digests", keep_comparing(Arc::clone(replica)));
}

async fn keep_proposing_points(replica: Arc<RaftReplica>) {
    loop {
        let _ = tokio::time::timeout(PERIOD, replica.applier.integrity.point_wanted.notified()).await;
        if replica.log.status().borrow().ready {
            if let Err(error) = change(&*replica, &[replica.announcement_of(replica.group_identity())]).await
            {
                tracing::debug!(%error, "failed to start a comparison of digests");
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
    }
}

/// An unchecked or disputed replica does not wait for the next period.
async fn keep_asking_for_points(replica: Arc<RaftReplica>) {
    let integrity = &replica.applier.integrity;
    let mut known = integrity.subscribe();
    let is_waiting = |known: &Known| {
        matches!(known.status.standing, Standing::Unchecked | Standing::Disputed) && !known.is_comparing
    };
    while known.wait_for(is_waiting).await.is_ok() {
        // The first entry of a term may be on its way.
        tokio::time::sleep(AGAIN_AFTER).await;
        let leader = replica.log.status().borrow().leader;
        match leader.filter(|_| is_waiting(&known.borrow())) {
            Some(leader) if leader == replica.number => integrity.point_wanted.notify_one(),
            Some(leader) if replica.log.is_near_leader() => ask_point(&replica.log, leader).await,
            Some(_) | None => continue,
        }
        tokio::time::sleep(ASKS_AGAIN_AFTER).await;
    }
}

async fn keep_comparing(replica: Arc<RaftReplica>) {
    let integrity = &replica.applier.integrity;
    let mut known = integrity.subscribe();
    let (mut compared, mut pause) = (None, Duration::ZERO);
    loop {
        let latest = |known: &Known| known.points.back().map(|point| point.index);
        let has_work = |known: &Known, compared: Option<u64>| {
            known.status.standing == Standing::Diverged || latest(known) > compared
        };
        let Ok((standing, point)) = known
            .wait_for(|known| has_work(known, compared))
            .await
            .map(|known| (known.status.standing, known.points.back().cloned()))
        else {
            return;
        };
        if standing == Standing::Diverged {
            rebuild(&replica, pause).await;
            pause = (pause * 2).clamp(Duration::from_secs(1), REBUILDS_APART_MAX);
        } else if let Some(point) = point {
            compared = Some(point.index);
            integrity.set_comparing(true);
            tokio::select! {
                biased;
                () = async { drop(known.wait_for(|known| has_work(known, compared)).await) } => {}
                () = compare(&replica, &point) => {}
            }
            integrity.set_comparing(false);
            if integrity.status().standing == Standing::Consistent {
                pause = Duration::ZERO;
            }
        }
    }
}

/// Compares the state at one point, and acts on the verdict.
async fn compare(replica: &RaftReplica, point: &Arc<Point>) {
    let (integrity, index, hashed) = (&replica.applier.integrity, point.index, Arc::clone(point));
    let own = match replica.runtime.blocking(move || hashed.report()).await {
        Ok(own) => own,
        Err(error) => {
            tracing::error!(index, %error, "this replica has no digest of its tables: it rebuilds them");
            return replica.stop_serving();
        }
    };
    match verdict(replica, index, &own).await {
        Some(Verdict::Differs { node, parts }) if integrity.has(point) => {
            tracing::error!(
                index,
                differs = parts.join(", "),
                from = format!("n{node}"),
                "this replica has diverged from its group: it stops serving, and rebuilds its consume queues and tables"
            );
            replica.stop_serving();
        }
        Some(Verdict::Outranked { node, parts }) if integrity.has(point) => {
            tracing::error!(
                index,
                differs = parts.join(", "),
                from = format!("n{node}"),
                "this replica differs from another one, and there is no majority for either: it stops serving, and keeps its \
                 state. Start or upgrade the remaining replica, or remove it from the group"
            );
            integrity.dispute();
            replica.owner.leadership_changes();
        }
        Some(verdict @ (Verdict::Agrees | Verdict::Unopposed)) => {
            integrity.pass(point, &own, verdict == Verdict::Agrees, replica.runtime.unix_ms());
        }
        Some(Verdict::Differs { .. } | Verdict::Outranked { .. }) | None => {
            tracing::debug!(index, "the comparison of digests is inconclusive")
        }
    }
}

/// Asks the other voters until their answers allow a verdict, or never will.
async fn verdict(replica: &RaftReplica, index: u64, own: &Report) -> Option<Verdict> {
    let give_up = tokio::time::Instant::now() + PATIENCE;
    loop {
        let others = replica.log.other_voters();
        let judge = |answers: &[_], waited| match replica.is_standby() {
            true => judge_standby(own, answers, others.len(), waited),
            false => judge((replica.number, own), answers, others.len() + 1, waited),
        };
        let ask = |&node: &u64| async move { (node, ask_digest(&replica.log, node, index).await) };
        let mut asked: FuturesUnordered<_> = others.iter().map(ask).collect();
        let mut answers = Vec::new();
        let until = give_up.max(tokio::time::Instant::now() + ASKS_AGAIN_AFTER);
        while let Ok(Some(answer)) = tokio::time::timeout_at(until, asked.next()).await {
            answers.push(answer);
            if let Some(verdict) = judge(&answers, Waited::ForSome) {
                return Some(verdict);
            }
        }
        let is_late = tokio::time::Instant::now() >= give_up;
        let verdict = judge(&answers, if is_late { Waited::Enough } else { Waited::ForAll });
        if verdict.is_some() || is_late || answers.iter().any(|(_, answer)| *answer == Answer::Passed) {
            return verdict;
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

impl RaftReplica {
    fn stop_serving(&self) {
        self.applier.suspend();
        // Waiting pulls are answered, and go to the leader when they come again.
        self.owner.leadership_changes();
    }
}
