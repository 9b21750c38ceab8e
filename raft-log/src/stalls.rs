//! Tells the log's owner what is stalled: this process, its disk, or its leader.

use std::time::Duration;

use disk::SyncPace;
use runtime::Durations;

use crate::raft_log::RaftLog;

impl RaftLog {
    /// How long the log has been stalled, as by a disk that hangs. Meanwhile it cannot learn who leads.
    pub fn stalled_for(&self) -> Duration {
        let now = self.replica.runtime.now();
        let by_vote = self.replica.vote_sync_began.lock().map_or(Duration::ZERO, |began| now - began);
        self.replica.stalls.stalled_for(now).max(by_vote)
    }

    /// How long a sync of this node takes at present, up to a few seconds.
    pub fn sync_time(&self) -> Duration {
        self.replica.sync_time()
    }

    /// How the log's syncs go now.
    pub fn sync_pace(&self) -> SyncPace {
        self.replica.log.sync_pace()
    }

    /// How long entries have stayed in each stage of the log, with its name.
    pub fn stages(&self) -> [(&'static str, Durations); 5] {
        self.replica.log.stages.read()
    }

    /// Whether this process was stalled for a moment, and may be reading messages that came meanwhile.
    pub fn may_read_late(&self) -> bool {
        self.replica.stalls.may_read_late(self.replica.runtime.now())
    }

    /// Whether the leader of this term stopped sending to this member without a leadership transfer: it is frozen, cut off or dead.
    /// Only the last such term is known.
    pub fn leader_went_silent(&self, term: u64) -> bool {
        self.replica.leader_signs.went_silent(term)
    }
}
