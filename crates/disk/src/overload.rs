//! When a log refuses a send that waits for its disks (docs/design/retention.md#overload): the one rule of a master and a Raft group, without I/O.

use std::time::Duration;

/// How long a send may wait to be written. A log looks often enough to refuse it after about 2.5 s; clients give up after 3 s.
pub const SEND_WAIT_MAX: Duration = Duration::from_millis(2_440);

/// The sends that wait for a place in the pipeline of a log.
#[derive(Debug, Clone, Copy)]
pub struct SendBacklog {
    /// How long the oldest one has waited.
    pub waited: Duration,
    /// How many batches they fill.
    pub batches: usize,
    /// How many batches the log takes in one round.
    pub pipeline_slots: usize,
    /// How long a round has lately taken. The slowest one does not count, so that one stall refuses nothing.
    pub commit_time: Duration,
}

impl SendBacklog {
    /// Whether to refuse the oldest send. While more sends wait than one round takes, younger ones make better use of the disks: its
    /// producer may give up before the commit, or the disks cannot take all of them in time.
    pub fn should_reject_oldest(&self, wait_max: Duration) -> bool {
        if self.batches <= self.pipeline_slots {
            return self.waited >= wait_max;
        }
        // A batch waits for one sync or for two, depending on the moment of its write.
        let slow_commit = self.commit_time * 5 / 2;
        let all_committed = self.commit_time.saturating_mul((self.batches / self.pipeline_slots) as u32);
        self.waited + slow_commit >= wait_max || all_committed > wait_max
    }
}
