//! What replicas ask each other about their machines and logs. The questions about digests are in `comparison`.

use std::time::Duration;

use raft_log::PeerStatus;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::raft::RaftReplica;
use crate::state::encode;

/// A question; it and its answer are JSON.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(in crate::raft) enum MemberRequest {
    /// The answer is the machine's wall clock.
    Clock,
    /// The answer is the member's report for retention.
    Retention,
    /// The answer is its [`raft_rules::Fitness`].
    Fitness,
    /// Asks the leader to delete what has expired, at any hour. The answer is the start of the group's log after that.
    DeleteExpired,
    /// The answer is the identity of the group, as far as the member knows it.
    Identity,
    /// The answer is its facts for a diagnosis. The log asks this: see [`raft_log::FACTS_QUERY`].
    Facts,
    /// The answer is the term of its last vote.
    Term,
    /// The answer is the term of a leader that the member would replace, because that leader does not respond on its client port.
    Complaint,
}

impl RaftReplica {
    /// The numbers of some members, in rising order.
    pub(in crate::raft) fn member_ids(&self, filter: impl Fn(&PeerStatus) -> bool) -> Vec<u64> {
        self.log.status().borrow().peers.iter().filter(|peer| filter(peer)).map(|peer| peer.node).collect()
    }

    /// `None` if the member cannot be reached, or has failed to answer.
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
