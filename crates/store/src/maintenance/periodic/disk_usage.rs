//! How full a store's disk is, and what may still be written. [`DiskUsage::from_measurement`] alone decides that.
//!
//! The log grows by whole segments, so a small disk runs out long before its percentages say so. Invariant: as free
//! space shrinks, retention deletes first, then sends stop, then deliveries of *pending* (delayed, retried or half)
//! messages. The remaining reserve holds one segment's pending messages. Moving them to the log's end and deleting that
//! segment frees at least as much, so a full disk can recover.
//!
//! Under *disk pressure*, reclaimable segments are deleted. Copies of uploaded segments go before the disk is low on
//! space. Expired unread messages go only just before sends would be rejected, and only if that prevents it.

use std::sync::atomic::Ordering::Relaxed;

use disk::DiskSpace;
use protocol::topic;

use super::Maintenance;
use crate::consume_queue::ConsumeQueue;
use crate::error::StoreError;
use crate::maintenance::retention::RetentionConfig;
use crate::pending::{DiskAdmissionClass, QueuePositions};

/// With this many free segments, space is not scarce.
const AMPLE_SEGMENTS: u64 = 3;
/// With fewer free segments, `diskSpaceWarningLevelRatio` is also enforced between two periodic checks.
const STRICT_LIMIT_SEGMENTS: u64 = 4;
/// Disk pressure starts this many percentage points early, because other files grow between checks.
const MARGIN_PERCENT: u8 = 1;
/// Unread messages are deleted at least this many percentage points below the limit for sends.
const UNREAD_MARGIN_PERCENT: f64 = 0.5;
/// Disk pressure is near when the headroom is below this fraction (1/5) of the disk.
const HEADROOM_WARN_DIVISOR: u64 = 5;
/// The size of a queue is estimated from this many of its messages.
const SIZE_SAMPLES: u64 = 61;

#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskMeasurement {
    /// The file systems of the log and of the queues, which may differ.
    log: DiskSpace,
    queues: DiskSpace,
    segment_bytes: u64,
    /// The bytes that are allocated in segment files but not yet written.
    unwritten: u64,
    /// Upper estimate of the pending messages in one segment. Computed only if space is scarce.
    pending_bytes: u64,
    /// The bytes that retention deletes under disk pressure.
    reclaimable: u64,
    /// Whether the oldest segment is uploaded and has not expired, so that its deletion loses no message.
    is_oldest_uploaded: bool,
    /// Whether pending messages pin the reclaimable segments.
    is_pinned: bool,
    /// Whether the log ends in its first segment, so that moving pending messages cannot free it.
    is_in_first_segment: bool,
}

impl DiskMeasurement {
    /// Whether few more segments fit. False for a file system that reports no size.
    fn is_scarce(&self) -> bool {
        self.log.total > 0 && self.log.available < AMPLE_SEGMENTS * self.segment_bytes
    }

    /// Extra space that gives retention time to act before sends stop. Moving pending messages takes additional checks.
    fn retention_lead_bytes(&self) -> u64 {
        self.segment_bytes / if self.pending_bytes == 0 { 10 } else { 4 }
    }

    /// The free bytes that the log's disk needs to stay within `limit_percent` after the next segment is allocated.
    fn required_free(&self, limit_percent: f64) -> u64 {
        let capacity = (self.log.used + self.log.available) as f64;
        let above_limit = (capacity * (100.0 - limit_percent) / 100.0) as u64;
        let reserve = self.pending_bytes
            + DiskAdmissionClass::Send.reserved_bytes(self.segment_bytes)
            + self.retention_lead_bytes();
        (above_limit + self.segment_bytes)
            .max(reserve.next_multiple_of(self.segment_bytes) + self.pending_bytes / 2)
    }

    /// How far below the limit for sends unread messages are deleted. Another store on the disk cannot count on this one's
    /// deletions, and grows by whole segments too.
    fn unread_margin_percent(&self) -> f64 {
        let capacity = (self.log.used + self.log.available) as f64;
        UNREAD_MARGIN_PERCENT.max(100.0 * self.segment_bytes as f64 / capacity)
    }

    /// The bytes that have to be deleted until the disk has [`Self::required_free`].
    fn bytes_above(&self, limit_percent: f64) -> u64 {
        let log_bytes = self.required_free(limit_percent).saturating_sub(self.log.available);
        log_bytes.max(self.queues.bytes_above_percent(limit_percent.ceil() as u8))
    }

    /// How far the log can grow if other files take another `taken` bytes.
    fn log_free_bytes(&self, taken: u64) -> u64 {
        let available = self.log.available.saturating_sub(taken);
        self.unwritten + available - available % self.segment_bytes
    }
}

/// The highest retention threshold that a disk's usage exceeds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskLevel {
    /// Expired segments are deleted in the hours of `deleteWhen`.
    #[default]
    Normal,
    /// Above `diskMaxUsedSpaceRatio`: expired segments are deleted at any hour.
    Filling,
    /// Above `diskSpaceCleanForciblyRatio`: the oldest segments are deleted early, if `cleanFileForciblyEnable` allows it.
    OverLimit,
}

/// How full a disk is, and what may still be written.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct DiskUsage {
    /// The usage of the log's or the queues' file system, whichever is fuller.
    pub used_percent: f64,
    /// The usage, not counting reclaimable segments.
    net_used_percent: f64,
    /// The thresholds of `Filling` and `OverLimit`. Both drop just below the current usage when the log runs out of segments.
    filling_percent: u8,
    limit_percent: u8,
    /// The bytes that have to be deleted until the disk is no longer over its limit.
    pub excess_bytes: u64,
    /// The bytes to delete to end disk pressure.
    pub bytes_to_reclaim: u64,
    /// `bytes_to_reclaim` as if no message were unread. Pending messages are moved out of these bytes early.
    pub(in crate::maintenance) early_bytes_to_reclaim: u64,
    /// The bytes that can be written before the disk needs the space of unread messages.
    pub headroom_bytes: u64,
    /// The bytes that retention can be relied on to delete under disk pressure.
    pub(in crate::maintenance) reclaimable_bytes: u64,
    /// Disk pressure is near when `headroom_bytes` is below this.
    pub(in crate::maintenance) headroom_warn_bytes: u64,
    /// The bytes that can be written before messages are deleted early or rejected.
    pub spare_bytes: u64,
    /// The bytes by which the log can grow until no further segment fits.
    pub log_free_bytes: u64,
    /// Whether the usage is at most `diskSpaceWarningLevelRatio`.
    pub accepts_sends: bool,
    /// Whether a send leaves enough space to move pending messages out of the oldest segment.
    pub has_reserve_for_pending: bool,
    /// Whether there is space for an [`DiskAdmissionClass::Delivery`].
    pub accepts_deliveries: bool,
}

impl DiskUsage {
    pub(crate) fn from_measurement(disk: &DiskMeasurement, config: &RetentionConfig) -> Self {
        let DiskMeasurement {
            log,
            queues,
            segment_bytes,
            unwritten,
            pending_bytes,
            reclaimable,
            is_in_first_segment,
            ..
        } = *disk;
        let fuller = if queues.used_ratio() > log.used_ratio() { queues } else { log };
        let used_percent = fuller.used_ratio() * 100.0;
        let reject_percent = f64::from(config.reject_sends_above_percent);

        let free_after = |taken| {
            if disk.is_scarce() { disk.log_free_bytes(taken).saturating_sub(pending_bytes) } else { u64::MAX }
        };
        // The index files of timer messages grow after a send, and could leave no space for a further segment.
        let free_for_sends = free_after(pending_bytes / 2);
        let send_reserve = DiskAdmissionClass::Send.reserved_bytes(segment_bytes);
        // Start retention as late as possible, but early enough to act before sends stop.
        let is_running_out = free_for_sends < send_reserve + disk.retention_lead_bytes();
        let percent_max =
            if is_running_out { (used_percent.ceil() as u8).saturating_sub(1) } else { u8::MAX };
        let limit_percent = config.delete_early_above_percent.min(percent_max);

        let low_space_percent = limit_percent.min(config.reject_sends_above_percent);
        // Count only written bytes: on a small disk, the segment allocated for moved messages may alone exceed the limit.
        let written = fuller.used.saturating_sub(unwritten) as f64;
        let written_max = (fuller.used + fuller.available) as f64 * reject_percent.midpoint(100.0) / 100.0;
        let accepts_deliveries = written <= written_max
            && (is_in_first_segment
                || free_after(0) >= DiskAdmissionClass::Delivery.reserved_bytes(segment_bytes));

        let early_percent = f64::from(
            config
                .delete_early_above_percent
                .min(config.reject_sends_above_percent)
                .saturating_sub(MARGIN_PERCENT),
        );
        let early_bytes_to_reclaim = disk.bytes_above(early_percent);
        // Forced cleaning deletes any segment at its limit, so unread messages gain nothing beyond it.
        let retains_unread = config.retains_unread && !config.is_forced_cleaning_enabled;
        let late_percent = early_percent.max(reject_percent - disk.unread_margin_percent());
        let unread_percent = if retains_unread { late_percent } else { early_percent };
        let unread_bytes_to_reclaim = disk.bytes_above(unread_percent);
        let may_lose_unread = retains_unread && !disk.is_oldest_uploaded;
        // A deletion is also worthwhile if it only lets deliveries continue.
        let needed_percent = if accepts_deliveries { reject_percent } else { reject_percent.midpoint(100.0) };
        let is_futile = may_lose_unread && percent_without(fuller, reclaimable) > needed_percent;
        let bytes_to_reclaim = if is_futile {
            0
        } else if may_lose_unread {
            unread_bytes_to_reclaim
        } else {
            early_bytes_to_reclaim
        };

        // Once the disk is too full for deliveries, reclaimable segments no longer count as free.
        let reclaimable_bytes =
            if accepts_deliveries && !disk.is_pinned && !is_futile { reclaimable } else { 0 };
        let net_used_percent = |space| percent_without(space, reclaimable_bytes);
        let is_in_last_segments =
            net_used_percent(log) > reject_percent && log.available < STRICT_LIMIT_SEGMENTS * segment_bytes;
        Self {
            used_percent,
            net_used_percent: net_used_percent(fuller),
            filling_percent: config.delete_expired_above_percent.min(percent_max),
            limit_percent,
            excess_bytes: fuller.bytes_above_percent(limit_percent),
            bytes_to_reclaim,
            early_bytes_to_reclaim,
            headroom_bytes: if unread_bytes_to_reclaim == 0 {
                log.available - disk.required_free(unread_percent)
            } else {
                0
            },
            reclaimable_bytes,
            headroom_warn_bytes: (log.used + log.available) / HEADROOM_WARN_DIVISOR + segment_bytes,
            spare_bytes: ((log.used + log.available) / 100 * u64::from(low_space_percent))
                .saturating_sub(log.used),
            log_free_bytes: disk.log_free_bytes(0),
            accepts_sends: net_used_percent(fuller) <= reject_percent,
            has_reserve_for_pending: free_for_sends >= send_reserve && !is_in_last_segments,
            accepts_deliveries,
        }
    }

    /// The level of this disk.
    pub fn level(&self) -> DiskLevel {
        self.level_with(0.0)
    }

    /// The level to report after `reported`, with two percentage points of hysteresis against flapping.
    pub fn level_after(&self, reported: DiskLevel) -> DiskLevel {
        self.level().max(self.level_with(2.0).min(reported))
    }

    /// Whether the disk is so full that messages are deleted early or rejected.
    pub fn is_low_on_space(&self) -> bool {
        self.level() == DiskLevel::OverLimit || !self.accepts_sends
    }

    /// Whether the usage exceeds any threshold.
    pub fn is_filling(&self) -> bool {
        self.level() > DiskLevel::Normal || self.is_low_on_space()
    }

    /// The level at a usage that is `points` percentage points higher.
    fn level_with(&self, points: f64) -> DiskLevel {
        if self.net_used_percent + points > f64::from(self.limit_percent) {
            DiskLevel::OverLimit
        } else if self.used_percent + points > f64::from(self.filling_percent) {
            DiskLevel::Filling
        } else {
            DiskLevel::Normal
        }
    }
}

impl Maintenance {
    pub(crate) fn disk_usage(&self) -> Result<DiskUsage, StoreError> {
        Ok(DiskUsage::from_measurement(&self.measure()?, &self.state.retention.read()))
    }

    /// Like `disk_usage`, but first releases deleted segments' space if the disk needs it.
    pub(in crate::maintenance) fn usage_for_retention(&self) -> Result<DiskUsage, StoreError> {
        if self.measure()?.is_scarce() {
            self.state
                .last_known_pending_position
                .store(self.state.applied().min(self.state.first_pending_position()), Relaxed);
        }
        self.free_dropped_if_low_on_space()?;
        self.disk_usage()
    }

    /// The position before which the log must be deleted to end disk pressure; 0 without pressure.
    pub(in crate::maintenance) fn reclaim_before(&self, usage: &DiskUsage) -> Result<u64, StoreError> {
        if usage.bytes_to_reclaim == 0 {
            return Ok(0);
        }
        // Read the start before the usage, so that a concurrent deletion can only make the result too small.
        let (start, unreleased) = self.state.segments.start_and_unreleased_bytes();
        Ok(match self.disk_usage()?.bytes_to_reclaim.saturating_sub(unreleased) {
            0 => 0,
            bytes => start + bytes.next_multiple_of(self.state.segments.segment_bytes()),
        })
    }

    /// Releases the space of deleted segments at once if the disk is low on space.
    pub(in crate::maintenance) fn free_dropped_if_low_on_space(&self) -> Result<(), StoreError> {
        let disk = DiskMeasurement { reclaimable: 0, ..self.measure()? };
        let is_low_on_space =
            DiskUsage::from_measurement(&disk, &self.state.retention.read()).is_low_on_space();
        if is_low_on_space {
            self.state.segments.free_dropped_segments_now();
        }
        Ok(())
    }

    fn measure(&self) -> Result<DiskMeasurement, StoreError> {
        let state = &self.state;
        let segment_bytes = state.segments.segment_bytes();
        let mut disk = DiskMeasurement {
            log: self.log_space()?,
            queues: self.queue_space()?,
            segment_bytes,
            unwritten: state.segments.end().saturating_sub(state.written()),
            pending_bytes: 0,
            reclaimable: state.reclaimable_bytes(),
            is_oldest_uploaded: state.is_tiered()
                && state.retained_expired_end.load(Relaxed) <= state.segments.start(),
            is_pinned: state.pinned_before().is_some(),
            is_in_first_segment: state.written() <= state.segments.start() + segment_bytes,
        };
        if disk.is_scarce() {
            let topics = [
                topic::SCHEDULE,
                topic::TIMER,
                topic::TRANSACTION_HALF,
                topic::TRANSACTION_CHECK_MAX_TIME,
                topic::POPPED_MESSAGE_COPIES,
            ];
            let queues = topics.iter().flat_map(|name| state.queues.topic_queues(name));
            let stored: u64 = queues.map(|queue| estimated_bytes(&queue)).sum();
            let after_pin = state.written().saturating_sub(state.last_known_pending_position.load(Relaxed));
            disk.pending_bytes = stored.min(after_pin).min(segment_bytes);
        }
        Ok(disk)
    }
}

/// The used percentage of a file system after `bytes` are deleted.
fn percent_without(space: DiskSpace, bytes: u64) -> f64 {
    let freed = bytes.min(space.used);
    DiskSpace { used: space.used - freed, available: space.available + freed, ..space }.used_ratio() * 100.0
}

/// Estimates the total size of a queue's messages by sampling.
fn estimated_bytes(queue: &ConsumeQueue) -> u64 {
    let min = queue.min_offset();
    let count = queue.max_offset().saturating_sub(min);
    let samples = count.min(SIZE_SAMPLES);
    let units = (0..samples).filter_map(|sample| queue.unit(min + sample * count / samples).ok()?);
    units.map(|unit| u64::from(unit.bytes)).sum::<u64>().saturating_mul(count) / samples.max(1)
}

#[cfg(test)]
pub(in crate::maintenance) mod tests {
    use super::DiskLevel::{Filling, Normal, OverLimit};
    use super::*;

    fn measured(used: u64, total: u64) -> DiskMeasurement {
        let log = DiskSpace { total, available: total - used, used };
        DiskMeasurement {
            log,
            queues: log,
            segment_bytes: 100,
            unwritten: 0,
            pending_bytes: 0,
            reclaimable: 0,
            is_oldest_uploaded: false,
            is_pinned: false,
            is_in_first_segment: false,
        }
    }

    /// A large disk with the default limits.
    pub(crate) fn usage(used_ratio: f64) -> DiskUsage {
        DiskUsage::from_measurement(
            &measured((used_ratio * 1e6).round() as u64, 1_000_000),
            &RetentionConfig::default(),
        )
    }

    #[test]
    fn a_large_disk_deletes_first_and_then_refuses_sends_and_then_deliveries() {
        for (used_ratio, expected) in [
            (0.75, (Normal, true, true)),
            (0.85, (Filling, true, true)),
            (0.90, (OverLimit, true, true)),
            (0.95, (OverLimit, false, true)),
            (0.96, (OverLimit, false, false)),
        ] {
            let usage = usage(used_ratio);
            assert_eq!(
                (usage.level(), usage.accepts_sends, usage.accepts_deliveries),
                expected,
                "{used_ratio}"
            );
        }
    }

    #[test]
    fn a_disk_without_space_for_another_segment_does_the_same_below_its_percentages() {
        for (unwritten, expected) in [
            (60, (Normal, true, true)),
            (50, (OverLimit, true, true)),
            (25, (OverLimit, false, true)),
            (24, (OverLimit, false, false)),
        ] {
            let usage = DiskUsage::from_measurement(
                &DiskMeasurement { unwritten, ..measured(200, 290) },
                &RetentionConfig::default(),
            );
            assert_eq!((usage.level(), usage.has_reserve_for_pending, usage.accepts_deliveries), expected);
            assert_eq!(usage.log_free_bytes, unwritten);
        }
    }

    #[test]
    fn a_disk_reclaims_space_when_its_next_segment_would_come_within_a_point_of_its_limit() {
        for (disk, bytes_to_reclaim) in [
            (measured(770_000, 1_000_000), 0),
            (measured(839_900, 1_000_000), 0),
            (measured(840_000, 1_000_000), 100),
            (measured(300, 500), 0),
            (measured(400, 500), 80),
            (DiskMeasurement { pending_bytes: 20, ..measured(300, 500) }, 0),
        ] {
            let usage = DiskUsage::from_measurement(&disk, &RetentionConfig::default());
            assert_eq!(
                (usage.bytes_to_reclaim, usage.is_low_on_space()),
                (bytes_to_reclaim, false),
                "{disk:?}"
            );
        }
        // A disk without space to move its pending messages is low on space too.
        let disk = DiskMeasurement { pending_bytes: 60, ..measured(300, 500) };
        let usage = DiskUsage::from_measurement(&disk, &RetentionConfig::default());
        assert_eq!((usage.bytes_to_reclaim, usage.is_low_on_space()), (30, true));
    }

    #[test]
    fn unread_messages_are_deleted_only_if_that_keeps_sends_accepted() {
        let config = RetentionConfig { is_forced_cleaning_enabled: false, ..RetentionConfig::default() };
        for (used, reclaimable, is_oldest_uploaded, bytes_to_reclaim) in [
            (870_000, 20_000, false, 0),
            (894_900, 20_000, false, 0),
            (895_000, 20_000, false, 100),
            (915_000, 20_000, false, 20_100),
            (925_000, 20_000, false, 0),
            (970_000, 10_000, false, 0),
            (970_000, 40_000, false, 75_100),
            (990_000, 500_000, false, 95_100),
            (870_000, 20_000, true, 30_100),
            (925_000, 20_000, true, 85_100),
        ] {
            for is_pinned in [false, true] {
                let disk = DiskMeasurement {
                    reclaimable,
                    is_oldest_uploaded,
                    is_pinned,
                    ..measured(used, 1_000_000)
                };
                assert_eq!(
                    DiskUsage::from_measurement(&disk, &config).bytes_to_reclaim,
                    bytes_to_reclaim,
                    "{disk:?}"
                );
            }
        }
    }

    #[test]
    fn unread_messages_leave_a_segment_to_another_store_on_a_small_disk() {
        let config = RetentionConfig { is_forced_cleaning_enabled: false, ..RetentionConfig::default() };
        for (used, bytes_to_reclaim) in [(4_300, 0), (4_400, 100)] {
            let disk = DiskMeasurement { reclaimable: 1_000, ..measured(used, 5_000) };
            assert_eq!(
                DiskUsage::from_measurement(&disk, &config).bytes_to_reclaim,
                bytes_to_reclaim,
                "{disk:?}"
            );
        }
    }

    #[test]
    fn reclaimable_segments_count_as_free_while_the_disk_accepts_deliveries() {
        for (used, reclaimable, expected) in [
            (920_000, 100_000, (Filling, true)),
            (920_000, 30_000, (OverLimit, true)),
            (920_000, 10_000, (OverLimit, false)),
            (960_000, 500_000, (OverLimit, false)),
        ] {
            let disk = DiskMeasurement { reclaimable, ..measured(used, 1_000_000) };
            let usage = DiskUsage::from_measurement(&disk, &RetentionConfig::default());
            assert_eq!((usage.level(), usage.accepts_sends), expected, "{disk:?}");
        }
    }

    #[test]
    fn a_reported_level_starts_at_its_limit_and_ends_a_little_below() {
        let mut level = Normal;
        for (used_ratio, expected) in [
            (0.75, Normal),
            (0.755, Filling),
            (0.74, Filling),
            (0.86, OverLimit),
            (0.84, OverLimit),
            (0.829, Filling),
            (0.73, Normal),
            (0.99, OverLimit),
            (0.10, Normal),
        ] {
            level = usage(used_ratio).level_after(level);
            assert_eq!(level, expected, "{used_ratio}");
        }
    }
}
