//! What replicas ask each other about their states, and the answers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use raft_log::{Answering, AskError, RaftLog};
use runtime::Runtime;
use serde::{Deserialize, Serialize};

use crate::raft::applying::apply::Applier;
use crate::raft::integrity::standing::{Known, Standing};
use crate::raft::integrity::verdict::Answer;
use crate::state::encode;

/// The version of what digests cover. Replicas with different ones do not compare.
const DIGEST_VERSION: u32 = 2;
/// How long a question waits for an entry that is not applied here yet.
const APPLIED_WITHIN: Duration = Duration::from_secs(1);
/// How long a replica may take for a digest or a snapshot of large tables.
const ANSWERED_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
enum ComparisonQuestion {
    /// The answer is an [`Answer`].
    Digest { version: u32, index: u64 },
    /// Asks the leader for an entry at which all replicas take a digest. The answer is empty.
    Point,
    /// The answer is an index, in 8 bytes, and the snapshot after that entry; empty from a replica that may not be right itself.
    State,
}

/// Asks a voter for its digest at `index`.
pub(super) async fn ask_digest(log: &RaftLog, node: u64, index: u64) -> Answer {
    digest_of(ask(log, node, &ComparisonQuestion::Digest { version: DIGEST_VERSION, index }).await)
}

fn digest_of(outcome: Result<Vec<u8>, AskError>) -> Answer {
    match outcome {
        Ok(answer) => serde_json::from_slice(&answer).unwrap_or(Answer::Abstains),
        Err(_) => Answer::NotYet,
    }
}

/// Asks the leader for a point of comparison.
pub(super) async fn ask_point(log: &RaftLog, leader: u64) {
    drop(ask(log, leader, &ComparisonQuestion::Point).await);
}

/// Asks a voter for its state, and the index of the last entry in it.
pub(super) async fn ask_state(log: &RaftLog, node: u64) -> Option<(u64, Vec<u8>)> {
    let answer = ask(log, node, &ComparisonQuestion::State).await;
    let mut state = answer
        .inspect_err(|error| tracing::debug!(node, %error, "failed to fetch the state from this replica"))
        .ok()?;
    let index = u64::from_be_bytes(*state.first_chunk()?);
    state.drain(..size_of::<u64>());
    Some((index, state))
}

async fn ask(log: &RaftLog, node: u64, question: &ComparisonQuestion) -> Result<Vec<u8>, AskError> {
    log.ask_member(node, encode(question), ANSWERED_WITHIN).await
}

/// Answers the other replicas.
#[derive(Debug)]
pub(super) struct Answers {
    pub(super) applier: Arc<Applier>,
    pub(super) runtime: Runtime,
}

impl Answering for Answers {
    fn answer(self: Arc<Self>, question: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(answer(Arc::clone(&self.applier), self.runtime.clone(), question))
    }
}

async fn answer(applier: Arc<Applier>, runtime: Runtime, question: Vec<u8>) -> Vec<u8> {
    match serde_json::from_slice(&question) {
        Ok(ComparisonQuestion::Digest { version: DIGEST_VERSION, index }) => {
            encode(&digest_at(&applier, &runtime, index).await)
        }
        Ok(ComparisonQuestion::Point) => {
            applier.integrity.point_wanted.notify_one();
            Vec::new()
        }
        Ok(ComparisonQuestion::State) => runtime.blocking(move || state(&applier)).await.unwrap_or_default(),
        Ok(ComparisonQuestion::Digest { .. }) | Err(_) => Vec::new(),
    }
}

async fn digest_at(applier: &Applier, runtime: &Runtime, index: u64) -> Answer {
    let look = |known: &Known| match known.points.iter().find(|point| point.index >= index) {
        _ if known.status.standing == Standing::Diverged => Err(Answer::Abstains),
        Some(point) if point.index == index => Ok(Arc::clone(point)),
        Some(_) => Err(Answer::Passed),
        None => Err(Answer::NotYet),
    };
    let mut known = applier.integrity.subscribe();
    let is_applied =
        async { drop(known.wait_for(|known| !matches!(look(known), Err(Answer::NotYet))).await) };
    let _ = tokio::time::timeout(APPLIED_WITHIN, is_applied).await;
    let found = look(&known.borrow());
    match found {
        Ok(point) => runtime.blocking(move || point.report()).await.map_or(Answer::Abstains, Answer::Report),
        Err(answer) => answer,
    }
}

fn state(applier: &Applier) -> Option<Vec<u8>> {
    let is_consistent = || applier.integrity.status().standing == Standing::Consistent;
    let (index, frozen) = is_consistent().then(|| applier.freeze()).flatten().filter(|_| is_consistent())?;
    let mut state = frozen.encode().ok()?;
    state.splice(..0, index.to_be_bytes());
    Some(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An abstention counts towards the majority that lets an unchecked replica serve.
    #[test]
    fn a_voter_that_closes_the_connection_does_not_abstain() {
        assert_eq!(digest_of(Err(AskError { reason: "closed".to_owned() })), Answer::NotYet);
        assert_eq!(digest_of(Ok(encode(&Answer::Abstains))), Answer::Abstains);
    }
}
