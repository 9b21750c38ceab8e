//! The fence before a read. While full disks keep every entry from committing, the leader asks the voters for their terms instead, so
//! that consumers can still start and drain (docs/adr/0003).
//!
//! Always true: the voters are asked after the read has arrived, and each response belongs to its own question. No clock is involved.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft_rules::Quorum;
use store::Admission;

use crate::raft::members::questions::Question;
use crate::raft::replica::RaftReplica;
use crate::{BrokerLog, Leadership, LogError, OnApplied};

const CONFIRMED_WITHIN: Duration = Duration::from_secs(1);
const WAITING_MAX: usize = 10_000;

impl RaftReplica {
    /// Calls `done` when this replica is known to lead, and has applied everything that was acknowledged before this call.
    pub fn fence_read(&self, done: OnApplied) {
        if self.follower_without_room(Admission::Move).is_none() {
            return self.fence(done);
        }
        if self.appends.unconfirmed_reads.lock().len() >= WAITING_MAX {
            return done(Err(LogError::Busy));
        }
        self.appends.unconfirmed_reads.lock().push(done);
        self.appends.read_arrived.notify_one();
    }
}

/// Runs until it is dropped.
pub(in crate::raft) async fn confirm_reads(replica: Arc<RaftReplica>) {
    loop {
        replica.appends.read_arrived.notified().await;
        let reads = std::mem::take(&mut *replica.appends.unconfirmed_reads.lock());
        let leads = tokio::time::timeout(CONFIRMED_WITHIN, still_leads(&replica)).await == Ok(true);
        for done in reads {
            // The log may commit again by now.
            if leads { done(Ok(())) } else { replica.fence(done) }
        }
    }
}

async fn still_leads(replica: &RaftReplica) -> bool {
    let Leadership::Leads { term } = replica.state.current() else { return false };
    let voters = replica.log.committed_voters();
    if voters != replica.members(|member| member.is_voter) {
        // During a change of the members, a majority of these is no quorum.
        return false;
    }
    let is_in_term = |&node: &u64| async move {
        if node == replica.number {
            return replica.log.vote_term() == term;
        }
        replica.ask(node, Question::Term, CONFIRMED_WITHIN).await == Some(term)
    };
    let answers: FuturesUnordered<_> = voters.iter().map(is_in_term).collect();
    let majority = Quorum::of(voters.len()).size();
    let confirming = answers.filter(|confirms| ready(*confirms)).take(majority).count().await;
    confirming == majority && replica.log.has_applied_committed()
}
