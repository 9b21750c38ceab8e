//! When a replica demands that its peers prove the brokers' password (docs/adr/0110-peers-prove-the-password.md).
//!
//! Always true: it does so from group version 8 on. A replica that began empty does so too, until it has caught up with a group of
//! an earlier version: the tables that it passes on the way do not say which version the group has now.

use std::sync::Arc;
use std::time::Duration;

use raft_log::Freshness;

use crate::raft::replica::RaftReplica;
use crate::raft::version::version_table::version_max;
use crate::{BrokerLog, GroupVersion};

/// How often a replica looks at the version of its group.
const PERIOD: Duration = Duration::from_secs(1);

impl RaftReplica {
    /// Tells the log whether proofs are due.
    pub(in crate::raft) async fn review_proofs(&self) {
        let is_held = version_max(&self.config.get().raft) < GroupVersion::V8;
        let version = self.group_version();
        // A new group has no version until its first leader has set one.
        let is_known = version >= GroupVersion::V7 && self.freshness() == Freshness::Current;
        let are_due = version >= GroupVersion::V8 || (self.log.are_proofs_due() && !is_held && !is_known);
        if let Err(error) = self.log.set_proofs_due(are_due).await {
            tracing::warn!(%error, "failed to record whether peers have to prove the brokers' password");
        }
    }
}

/// Runs until it is dropped.
pub(in crate::raft) async fn keep_reviewing(replica: Arc<RaftReplica>) {
    loop {
        replica.runtime.grid().sleep(PERIOD).await;
        replica.review_proofs().await;
    }
}
