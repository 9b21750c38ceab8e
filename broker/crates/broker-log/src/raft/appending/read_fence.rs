//! The barrier before a linearizable read. It normally commits an entry. While full disks prevent that, the leader confirms its
//! leadership by polling the voters' terms instead, so that consumers can still start and drain
//! (docs/design/replication.md#reads-at-the-leader).
//!
//! Invariant: the poll starts after the read arrives, and each response is matched to its request. No clock is
//! involved.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft_rules::Quorum;
use store::DiskAdmissionClass;

use crate::raft::RaftReplica;
use crate::raft::members::member_request::MemberRequest;
use crate::{BrokerLog, Leadership, LogError, OnApplied};

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
const PENDING_MAX: usize = 10_000;

impl RaftReplica {
    /// Calls `done` when this replica is known to lead, and has applied everything that was acknowledged before this call.
    pub fn fence_read(&self, done: OnApplied) {
        // `Move` is the class of append that is refused last as a disk fills up.
        if self.follower_without_space(DiskAdmissionClass::Move).is_none() {
            return self.fence(done);
        }
        if self.append_state.unconfirmed_reads.lock().len() >= PENDING_MAX {
            return done(Err(LogError::Busy));
        }
        self.append_state.unconfirmed_reads.lock().push(done);
        self.append_state.read_arrived.notify_one();
    }
}

pub(in crate::raft) async fn confirm_reads(replica: Arc<RaftReplica>) {
    loop {
        replica.append_state.read_arrived.notified().await;
        let reads = std::mem::take(&mut *replica.append_state.unconfirmed_reads.lock());
        let is_leader = tokio::time::timeout(CONFIRM_TIMEOUT, confirm_leadership(&replica)).await == Ok(true);
        for done in reads {
            // Without a confirmation, try an entry: the log may be able to commit again.
            if is_leader { done(Ok(())) } else { replica.fence(done) }
        }
    }
}

async fn confirm_leadership(replica: &RaftReplica) -> bool {
    let Leadership::Leader { term } = replica.leader_state.current() else { return false };
    let voters = replica.log.committed_voters();
    if voters != replica.member_ids(|member| member.is_voter) {
        // During a membership change, a majority of these voters is not a quorum.
        return false;
    }
    let is_in_term = |&node: &u64| async move {
        if node == replica.node_id {
            return replica.log.vote_term() == term;
        }
        replica.query_member(node, MemberRequest::Term, CONFIRM_TIMEOUT).await == Some(term)
    };
    let responses: FuturesUnordered<_> = voters.iter().map(is_in_term).collect();
    let majority = Quorum::for_voters(voters.len()).size();
    let confirming = responses.filter(|confirms| ready(*confirms)).take(majority).count().await;
    confirming == majority && replica.log.has_applied_committed()
}
