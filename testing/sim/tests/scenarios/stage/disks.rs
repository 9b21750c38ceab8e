//! How full the disks of the first broker name are, and how old its log is.

use std::path::Path;
use std::time::Duration;

use disk::{Disk, OpenHow};
use sim::world::{Machine, SEGMENT_BYTES};

use super::{FIRST, ORDERS, Site, pass};

/// The size of every broker's disk.
pub(super) const CAPACITY: u64 = 2 << 30;
/// Within this many seconds every broker has checked its disk, and acted on it.
const CHECKED: u64 = 25;
const DAY_MS: i64 = 24 * 3_600_000;
/// The default of `deleteWhen`.
const DELETION_HOUR: i64 = 4;

impl Site {
    /// Lets a file of another program take so much that this percentage of each disk is used, and the brokers notice it.
    pub async fn fill_disks(&self, percent: u64) {
        self.fill_disks_to(CAPACITY * percent / 100).await;
    }

    /// Fills each disk to half a segment below this percentage.
    pub async fn fill_disks_almost(&self, percent: u64) {
        self.fill_disks_to(CAPACITY * percent / 100 - SEGMENT_BYTES / 2).await;
    }

    /// Fills each disk until it needs the space of one segment with unread messages.
    pub async fn crowd_disks(&self) {
        self.fill_disks_to(CAPACITY * 895 / 1_000 - SEGMENT_BYTES / 2).await;
    }

    /// Fills only the disk of the leader or master, to half a segment above this percentage.
    pub async fn overfill_leader(&self, percent: u64) {
        fill(self.leader(FIRST).expect("a leader"), CAPACITY * percent / 100 + SEGMENT_BYTES / 2);
        pass(CHECKED).await;
    }

    async fn fill_disks_to(&self, bytes: u64) {
        self.machines(FIRST).iter().for_each(|machine| fill(machine, bytes));
        pass(CHECKED).await;
    }

    /// Leaves each disk the space of so many segments, beside the broker's other files.
    pub fn shrink_disks(&self, segments: u64) {
        for disk in self.machines(FIRST).iter().map(Machine::disk) {
            let log = disk.list(&FIRST.commit_log()).expect("a log").len() as u64 * SEGMENT_BYTES;
            let used = disk.space(Path::new("/")).expect("a disk").used;
            disk.set_capacity(Some(used - log + segments * SEGMENT_BYTES + SEGMENT_BYTES / 10));
        }
    }

    /// Sends messages of another topic until all earlier messages are in finished segments. Returns a position after those.
    pub async fn finish_segment(&self) -> u64 {
        let end =
            |name| self.leader(name).and_then(Machine::broker).expect("a leader").store.commit_log_max();
        let next = (end(FIRST) / SEGMENT_BYTES + 1) * SEGMENT_BYTES;
        for name in self.running_names() {
            while end(name) <= next {
                assert_eq!(self.send_elsewhere(name, SEGMENT_BYTES as usize / 2).await, Some(0));
            }
        }
        pass(1).await;
        next
    }

    /// Lets more than the default retention time pass, until this hour of the day.
    pub async fn skip_days_until(&self, hour: i64) {
        let then = (self.now_ms() / DAY_MS + 4) * DAY_MS + hour * 3_600_000;
        self.skip(Duration::from_millis((then - self.now_ms()).unsigned_abs()));
        pass(CHECKED).await;
    }

    /// Lets so many hours pass, in steps that a master's tiered storage believes.
    pub async fn skip_in_steps(&self, hours: u64) {
        for passed in (0..hours).step_by(20) {
            self.skip(Duration::from_hours((hours - passed).min(20)));
            pass(CHECKED).await;
        }
    }

    /// Lets all messages expire, until the hour at which brokers delete. Returns a position after them.
    pub async fn expire(&self) -> u64 {
        let position = self.finish_segment().await;
        self.skip_days_until(DELETION_HOUR).await;
        position
    }

    /// Lets retention delete the first messages of the topic's queues. A new consumer group then begins at their ends.
    pub async fn age_orders(&self) {
        self.send_to(ORDERS, "expired-1 expired-2 expired-3 expired-4").await;
        self.expect_deleted(self.expire().await).await;
    }

    /// The first position of each broker's log.
    fn log_starts(&self) -> Vec<u64> {
        let brokers = self.machines(FIRST).iter().filter_map(Machine::broker);
        brokers.map(|broker| broker.store.commit_log_min()).collect()
    }

    /// Waits until every broker has deleted the log before this position.
    pub async fn expect_deleted(&self, position: u64) {
        let is_deleted = async || self.log_starts().iter().all(|start| *start >= position);
        super::until("every broker has deleted the segments", is_deleted).await;
    }

    /// Checks that every broker keeps the segment that ends at this position.
    pub async fn expect_kept(&self, position: u64) {
        pass(CHECKED).await;
        let starts = self.log_starts();
        assert!(starts.iter().all(|start| *start < position), "the logs begin at {starts:?}");
    }
}

/// Lets a file of another program take so much that so many bytes of a machine's disk are used.
fn fill(machine: &Machine, bytes: u64) {
    let disk = machine.disk();
    let file = disk.open(Path::new("/other"), OpenHow::Create).expect("a file");
    file.set_len(0).expect("it shrinks");
    let used = disk.space(Path::new("/")).expect("a disk").used;
    file.set_len(bytes.saturating_sub(used)).expect("the disk has the space");
}
