//! Whether a running broker is alive, for the service manager's watchdog and for liveness checks.
//!
//! Only failures that a restart may fix count. A replica without a leader is alive, and so is one that copies its Raft group's
//! log or waits for an operator.

use std::sync::Arc;
use std::time::Duration;

use crate::parts::BrokerParts;

/// An append that has been running for this long counts as stalled.
const APPEND_STALL_MAX: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Probes the broker for each liveness check. Never returns.
pub(crate) async fn serve_checks(parts: Arc<BrokerParts>) {
    parts.health.serve_probes(|| probe(&parts)).await;
}

/// Returns when the log's threads have run, the locks that requests take were free, and no append hangs.
pub(crate) async fn probe(parts: &Arc<BrokerParts>) {
    if let Some(log) = parts.raft_log() {
        log.ping().await;
    }
    let task_parts = Arc::clone(parts);
    let take_locks = move || {
        drop(task_parts.metadata.topics.read());
        drop(task_parts.metadata.groups.read());
        drop(task_parts.clients.connected.read());
    };
    parts.runtime.run_blocking(take_locks).await;
    while parts.store.current_append_duration() > APPEND_STALL_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
