//! The requests and responses with which replicas compare their queue ends and metadata.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use raft_log::{QueryError, QueryHandler, RaftLog};
use runtime::Runtime;
use serde::{Deserialize, Serialize};

use crate::raft::applying::applier::Applier;
use crate::raft::integrity::evaluation::DigestResponse;
use crate::raft::integrity::tracker::{IntegrityInner, IntegrityState};
use crate::state::encode;

/// The version of what digests cover. Replicas with different ones do not compare.
const DIGEST_VERSION: u32 = 2;
/// How long a digest request waits for its entry to be applied here.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a replica may take for a digest or a snapshot of large tables.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
enum ComparisonRequest {
    /// The response is a [`DigestResponse`].
    Digest { version: u32, index: u64 },
    /// Asks the leader for an entry at which all replicas take a digest. The response is empty.
    Point,
    /// The response is an 8-byte index and the snapshot at that entry; empty unless the replica is known to be
    /// consistent.
    State,
}

pub(super) async fn fetch_digest(log: &RaftLog, node: u64, index: u64) -> DigestResponse {
    decode_digest(
        send_request(log, node, &ComparisonRequest::Digest { version: DIGEST_VERSION, index }).await,
    )
}

fn decode_digest(outcome: Result<Vec<u8>, QueryError>) -> DigestResponse {
    match outcome {
        Ok(response) => serde_json::from_slice(&response).unwrap_or(DigestResponse::Abstains),
        Err(_) => DigestResponse::NotYet,
    }
}

pub(super) async fn request_digest_point(log: &RaftLog, leader: u64) {
    drop(send_request(log, leader, &ComparisonRequest::Point).await);
}

pub(super) async fn fetch_state(log: &RaftLog, node: u64) -> Option<(u64, Vec<u8>)> {
    let response = send_request(log, node, &ComparisonRequest::State).await;
    let mut state = response
        .inspect_err(|error| tracing::debug!(node, %error, "failed to fetch the state from this replica"))
        .ok()?;
    let index = u64::from_be_bytes(*state.first_chunk()?);
    state.drain(..size_of::<u64>());
    Some((index, state))
}

async fn send_request(log: &RaftLog, node: u64, request: &ComparisonRequest) -> Result<Vec<u8>, QueryError> {
    log.query_member(node, encode(request), REQUEST_TIMEOUT).await
}

#[derive(Debug)]
pub(super) struct ComparisonHandler {
    pub(super) applier: Arc<Applier>,
    pub(super) runtime: Runtime,
}

impl QueryHandler for ComparisonHandler {
    fn handle(self: Arc<Self>, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(handle_request(Arc::clone(&self.applier), self.runtime.clone(), request))
    }
}

async fn handle_request(applier: Arc<Applier>, runtime: Runtime, request: Vec<u8>) -> Vec<u8> {
    match serde_json::from_slice(&request) {
        Ok(ComparisonRequest::Digest { version: DIGEST_VERSION, index }) => {
            encode(&digest_at(&applier, &runtime, index).await)
        }
        Ok(ComparisonRequest::Point) => {
            applier.integrity.digest_point_requested.notify_one();
            Vec::new()
        }
        Ok(ComparisonRequest::State) => {
            runtime.run_blocking(move || encode_state(&applier)).await.unwrap_or_default()
        }
        Ok(ComparisonRequest::Digest { .. }) | Err(_) => Vec::new(),
    }
}

async fn digest_at(applier: &Applier, runtime: &Runtime, index: u64) -> DigestResponse {
    let lookup = |state: &IntegrityInner| match state.digest_points.iter().find(|point| point.index >= index)
    {
        _ if state.status.state == IntegrityState::Diverged => Err(DigestResponse::Abstains),
        Some(point) if point.index == index => Ok(Arc::clone(point)),
        Some(_) => Err(DigestResponse::AlreadyPast),
        None => Err(DigestResponse::NotYet),
    };
    let mut state = applier.integrity.subscribe();
    let is_applied =
        async { drop(state.wait_for(|state| !matches!(lookup(state), Err(DigestResponse::NotYet))).await) };
    let _ = tokio::time::timeout(APPLY_TIMEOUT, is_applied).await;
    let found = lookup(&state.borrow());
    match found {
        Ok(point) => runtime
            .run_blocking(move || point.report())
            .await
            .map_or(DigestResponse::Abstains, DigestResponse::Report),
        Err(response) => response,
    }
}

fn encode_state(applier: &Applier) -> Option<Vec<u8>> {
    let is_consistent = || applier.integrity.status().state == IntegrityState::Consistent;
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
        assert_eq!(decode_digest(Err(QueryError { reason: "closed".to_owned() })), DigestResponse::NotYet);
        assert_eq!(decode_digest(Ok(encode(&DigestResponse::Abstains))), DigestResponse::Abstains);
    }
}
