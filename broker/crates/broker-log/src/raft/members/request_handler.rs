//! Serves the queries of the other members (see `member_request`).

use std::sync::Arc;

use daemon::Tasks;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use raft_log::QueryHandler;
use raft_rules::{LeaderFitness, LeaderRank, rank};
use tokio::sync::{mpsc, oneshot};

use super::member_request::MemberRequest;
use crate::raft::RaftReplica;
use crate::raft::comparison;
use crate::raft::retention;
use crate::state::encode;

/// The limit for queued requests, and for concurrent ones.
const PENDING_MAX: usize = 16;

pub(in crate::raft) fn start(tasks: &Tasks, replica: &Arc<RaftReplica>) {
    let (for_replica, pending) = mpsc::channel(PENDING_MAX);
    replica.log.set_query_handler(Arc::new(MemberRequestHandler {
        digests: comparison::handler(replica),
        for_replica,
    }));
    tasks.spawn_until_stopped("raft member queries", serve_requests(Arc::clone(replica), pending));
}

type PendingRequest = (MemberRequest, oneshot::Sender<Vec<u8>>);

/// Forwards requests to the replica through a channel. A reference would be a cycle: the replica's log owns this handler.
#[derive(Debug)]
struct MemberRequestHandler {
    digests: Arc<dyn QueryHandler>,
    for_replica: mpsc::Sender<PendingRequest>,
}

impl QueryHandler for MemberRequestHandler {
    fn handle(self: Arc<Self>, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        let Ok(request) = serde_json::from_slice(&request) else {
            return Arc::clone(&self.digests).handle(request);
        };
        let (sender, response) = oneshot::channel();
        drop(self.for_replica.try_send((request, sender)));
        Box::pin(async { response.await.unwrap_or_else(|_| encode(&None::<()>)) })
    }
}

async fn serve_requests(replica: Arc<RaftReplica>, mut pending: mpsc::Receiver<PendingRequest>) {
    let replica = &replica;
    let respond = |(request, sender): PendingRequest| async move {
        let response = match request {
            MemberRequest::DeleteExpired => encode(&retention::advance_log_start_now(replica).await.ok()),
            MemberRequest::Identity => encode(&replica.group_identity()),
            MemberRequest::Facts => encode(&replica.view().own),
            MemberRequest::Term => encode(&replica.log.vote_term()),
            MemberRequest::Clock => encode(&replica.runtime.unix_ms()),
            MemberRequest::Complaint => encode(&replica.succession.unresponsive_leader_term()),
            MemberRequest::Fitness => {
                replica.refresh_leader_obstacles();
                let rank = rank(replica.log.obstacle(), /* is_preferred */ false);
                encode(&LeaderFitness {
                    missing_bytes: replica.missing_bytes(),
                    clock_ahead_ms: replica.clock_ahead_ms(),
                    can_serve: rank >= LeaderRank::Unhealthy,
                    can_serve_reads: rank >= LeaderRank::ServesReads,
                })
            }
            MemberRequest::Retention => encode(&retention::own_report(replica).await.ok()),
        };
        drop(sender.send(response));
    };
    stream::poll_fn(|context| pending.poll_recv(context)).for_each_concurrent(PENDING_MAX, respond).await;
}
