//! The upper bound for what a Raft group deletes: every missing message has expired, or a majority of the voters was over its limit.
//!
//! The bound comes from the disks and the true time, not from what the replicas report.

use std::collections::BTreeMap;

use disk::{Disk, DiskSpace};

use crate::world::{BrokerGroup, SEGMENT_BYTES, SimCluster};

/// The tolerance for clock jumps and drift, and for first sampling a segment some time after its creation.
const CLOCK_SKEW_MAX_MS: i64 = 60_000;
const HOUR_MS: i64 = 3_600_000;

/// The disk of a running replica that may delete early.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaDisk {
    pub(super) space: DiskSpace,
    /// `diskSpaceCleanForciblyRatio`.
    limit_percent: u8,
    log_start: u64,
}

impl ReplicaDisk {
    pub(super) fn for_replica(cluster: &SimCluster, group: BrokerGroup, number: u8) -> Option<Self> {
        let machine = cluster.machine(number);
        let broker = machine.broker_of(group).filter(|broker| broker.config.get().store.clean_forcibly)?;
        Some(Self {
            space: machine.disk().space(&group.commit_log()).ok()?,
            limit_percent: broker.config.get().store.disk_clean_forcibly as u8,
            log_start: broker.store.commit_log_min(),
        })
    }

    /// The position up to which this disk may need a deletion; 0 if it is below its limit.
    pub(super) fn needed_before(self) -> u64 {
        let DiskSpace { used, available, .. } = self.space;
        let capacity = used + available;
        // A small disk is at its limit when fewer than two further segments fit.
        let limit = capacity / 100 * u64::from(self.limit_percent);
        let limit = limit.min(capacity.saturating_sub(2 * SEGMENT_BYTES));
        match used.saturating_sub(limit) {
            0 => 0,
            // The log may get another segment before the next sample.
            excess => self.log_start + excess.next_multiple_of(SEGMENT_BYTES) + SEGMENT_BYTES,
        }
    }
}

/// What one group may have deleted so far.
#[derive(Debug, Default)]
pub(super) struct DeletionBound {
    allowed_before: u64,
    /// When each segment was first seen, by its position.
    first_seen_ms: BTreeMap<u64, i64>,
    pub(super) finding: Option<String>,
}

impl DeletionBound {
    /// Samples the group. Must be called more often than its retention runs.
    pub(super) fn sample(&mut self, cluster: &SimCluster, group: BrokerGroup, now_ms: i64) {
        let disks = cluster.brokers().map(|number| ReplicaDisk::for_replica(cluster, group, number));
        self.record_disks(&Vec::from_iter(disks));
        for broker in cluster.machines().filter_map(|machine| machine.broker_of(group)) {
            let reserved_ms = broker.config.get().store.file_reserved.0 as i64 * HOUR_MS;
            self.record_log_end(broker.store.commit_log_max(), now_ms, reserved_ms);
            if broker.has_lease() {
                self.record_log_start(broker.store.commit_log_min());
            }
        }
    }

    fn record_disks(&mut self, voters: &[Option<ReplicaDisk>]) {
        let needs = voters.iter().map(|disk| disk.map_or(0, ReplicaDisk::needed_before));
        let mut needs = Vec::from_iter(needs);
        needs.sort_unstable_by(|a, b| b.cmp(a));
        self.allowed_before = self.allowed_before.max(needs[voters.len() / 2]);
    }

    fn record_log_end(&mut self, end: u64, now_ms: i64, reserved_ms: i64) {
        self.first_seen_ms.entry(end - end % SEGMENT_BYTES).or_insert(now_ms);
        let expired_ms = now_ms + CLOCK_SKEW_MAX_MS - reserved_ms;
        if let Some((position, _)) =
            self.first_seen_ms.iter().rfind(|(_, first_seen_ms)| **first_seen_ms <= expired_ms)
        {
            self.allowed_before = self.allowed_before.max(*position);
        }
    }

    fn record_log_start(&mut self, start: u64) {
        if start > self.allowed_before && self.finding.is_none() {
            self.finding = Some(format!(
                "deletion: the log from {} to {start} is gone, although it has not expired and no majority needed its space",
                self.allowed_before
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(percent: u64) -> ReplicaDisk {
        let [used, available, total] = [percent, 100 - percent, 100].map(|count| count * SEGMENT_BYTES);
        ReplicaDisk { space: DiskSpace { used, available, total }, limit_percent: 85, log_start: 0 }
    }

    #[test]
    fn a_group_may_delete_only_what_has_expired_or_what_a_majority_needs() {
        for (percents, age_ms, deleted, is_allowed) in [
            ([Some(7), Some(7), Some(99)], 0, 1, false),
            ([Some(7), None, Some(99)], 0, 1, false),
            ([Some(87), None, Some(99)], 0, 2, true),
            ([Some(87), None, Some(99)], 0, 4, false),
            ([Some(7); 3], HOUR_MS / 2, 5, false),
            ([Some(7); 3], HOUR_MS, 5, true),
        ] {
            let mut bound = DeletionBound::default();
            bound.record_disks(&percents.map(|percent| percent.map(disk)));
            bound.record_log_end(5 * SEGMENT_BYTES, 0, HOUR_MS);
            bound.record_log_end(5 * SEGMENT_BYTES, age_ms, HOUR_MS);
            bound.record_log_start(deleted * SEGMENT_BYTES);
            assert_eq!(bound.finding.is_none(), is_allowed, "{percents:?}, {age_ms} ms, {deleted} segments");
        }
    }
}
