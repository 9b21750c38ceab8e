//! Queries between replicas about their machines and logs. Digest queries are in `comparison`.

use std::time::Duration;

use raft_log::PeerStatus;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::raft::RaftReplica;
use crate::state::encode;

/// A query. Requests and responses are JSON.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(in crate::raft) enum MemberRequest {
    /// Returns the member's wall clock.
    Clock,
    /// Returns the member's disk usage and expired segments.
    Retention,
    /// Returns the member's [`raft_rules::LeaderFitness`].
    Fitness,
    /// Makes the leader delete expired segments, regardless of `deleteWhen`. Returns the group's new log start.
    DeleteExpired,
    /// Returns the group's id and generation, as the member knows it.
    Identity,
    /// Returns the member's state, to diagnose why a group does not serve. The Raft log sends this: see
    /// [`raft_log::FACTS_QUERY`].
    Facts,
    /// Returns the term of the member's last vote.
    Term,
    /// Returns the term of a leader whose client port does not respond to the member.
    Complaint,
}

impl RaftReplica {
    pub(in crate::raft) fn member_ids(&self, filter: impl Fn(&PeerStatus) -> bool) -> Vec<u64> {
        self.log.status().borrow().peers.iter().filter(|peer| filter(peer)).map(|peer| peer.node).collect()
    }

    /// `None` if the member is unreachable, or fails to respond.
    pub(in crate::raft) async fn query_member<T: DeserializeOwned>(
        &self,
        node: u64,
        request: MemberRequest,
        timeout: Duration,
    ) -> Option<T> {
        let response = self.log.query_member(node, encode(&request), timeout).await.ok()?;
        serde_json::from_slice::<Option<T>>(&response).ok()?
    }
}
