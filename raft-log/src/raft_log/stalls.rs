//! Tells the broker what is stalled: this process, its disk, or its leader.

use std::time::Duration;

use disk::SyncLatency;
use runtime::HistogramSnapshot;

use crate::raft_log::RaftLog;

impl RaftLog {
    /// How long the log has been stalled, as by a disk that hangs. Meanwhile it cannot learn who leads.
    pub fn stall_duration(&self) -> Duration {
        let now = self.replica.runtime.now();
        let vote_stall =
            self.replica.vote_sync_started_at.lock().map_or(Duration::ZERO, |started_at| now - started_at);
        self.replica.stall_guard.stall_duration(now).max(vote_stall).max(self.replica.stage_stall(now))
    }

    /// How long a sync of this node takes at present, up to a few seconds.
    pub fn sync_time(&self) -> Duration {
        self.replica.sync_time()
    }

    /// The current latency of the log's syncs.
    pub fn recent_sync_latency(&self) -> SyncLatency {
        self.replica.log.recent_sync_latency()
    }

    /// The latency histogram of each stage of the log, by name.
    pub fn latencies(&self) -> [(&'static str, HistogramSnapshot); 5] {
        self.replica.log.latencies.read()
    }

    /// Whether this process was stalled for a moment, and may be reading stale requests that arrived meanwhile.
    pub fn is_recovering_from_stall(&self) -> bool {
        self.replica.stall_guard.is_recovering_from_stall(self.replica.runtime.now())
    }

    /// Whether the leader of this term stopped sending to this member without a leadership transfer: it is frozen,
    /// partitioned or dead. Only the last such term is known.
    pub fn leader_was_unresponsive(&self, term: u64) -> bool {
        self.replica.leader_liveness.was_unresponsive(term)
    }
}
