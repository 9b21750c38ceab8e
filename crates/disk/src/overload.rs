//! Load shedding: decides when to reject a send that waits for the disk (docs/design/retention.md#overload). A master
//! and a Raft group share this rule.

use std::time::Duration;

/// How long a send may wait to be written. The check is periodic, so it is rejected after about 2.5 s; clients time
/// out after 3 s.
pub const SEND_WAIT_MAX: Duration = Duration::from_millis(2_440);

/// The sends that wait for a slot in a log's write pipeline.
#[derive(Debug, Clone, Copy)]
pub struct SendBacklog {
    /// How long the oldest send has waited.
    pub waited: Duration,
    /// How many batches the sends fill.
    pub batches: usize,
    /// How many batches the pipeline accepts per commit round (one sync and its replication).
    pub pipeline_slots: usize,
    /// The recent duration of a commit round. The slowest round is ignored, so that a single stall rejects nothing.
    pub commit_time: Duration,
}

impl SendBacklog {
    /// Whether to reject the oldest send. If the backlog exceeds one round, the send is rejected early when its
    /// producer may time out before the commit, or when the backlog cannot be committed in time. Younger sends then
    /// make better use of the disks.
    pub fn should_reject_oldest(&self, wait_max: Duration) -> bool {
        if self.batches <= self.pipeline_slots {
            return self.waited >= wait_max;
        }
        // A batch waits for up to two syncs, depending on when it is written. Allow 2.5 rounds.
        let slow_commit = self.commit_time * 5 / 2;
        let drain_time = self.commit_time.saturating_mul((self.batches / self.pipeline_slots) as u32);
        self.waited + slow_commit >= wait_max || drain_time > wait_max
    }
}
