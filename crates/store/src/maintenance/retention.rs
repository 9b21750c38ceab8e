//! The retention settings, and the decision which segments to delete. No I/O.
//!
//! Maintenance calls [`decide`] at each periodic disk check, and deletes accordingly.

use std::time::{Duration, Instant};

use super::expiry::ExpiryBounds;
use super::periodic::disk_usage::{DiskLevel, DiskUsage};
use crate::config::ConfigViolation;

/// A shortage continues for this many checks after sends were rejected, because the resulting dip in usage is
/// temporary.
const REJECTION_TTL_CHECKS: u32 = 4;

/// Retention keys of the broker's configuration. Source: RocketMQ 5.3.3 `MessageStoreConfig`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionConfig {
    /// `deleteWhen`, 4: the hours of the local day in which expired segments are deleted.
    pub delete_when: Vec<u8>,
    /// `fileReservedTime`, 72: hours that a segment is retained after its last write.
    pub reserved_hours: u64,
    /// Whether expired segments with unread messages stay while the disk has space. True unless the user set a fixed
    /// time.
    pub retains_unread: bool,
    /// `diskMaxUsedSpaceRatio`, 75 %: above it, expired segments are deleted at any hour.
    pub delete_expired_above_percent: u8,
    /// `diskSpaceCleanForciblyRatio`, 85 %: above it, the oldest segments are deleted before they expire.
    pub delete_early_above_percent: u8,
    /// `diskSpaceWarningLevelRatio`, 90 %: above it, messages are rejected.
    pub reject_sends_above_percent: u8,
    /// `cleanFileForciblyEnable`, true.
    pub is_forced_cleaning_enabled: bool,
    /// `deleteFileBatchMax`, 10: segments deleted in one pass. On a full disk or at an operator's request, all
    /// expired segments are deleted.
    pub segments_per_pass: usize,
}

impl Default for RetentionConfig {
    fn default() -> Self {
        Self {
            delete_when: vec![4],
            reserved_hours: 72,
            retains_unread: true,
            delete_expired_above_percent: 75,
            delete_early_above_percent: 85,
            reject_sends_above_percent: 90,
            is_forced_cleaning_enabled: true,
            segments_per_pass: 10,
        }
    }
}

impl RetentionConfig {
    /// Returns all invalid values.
    pub fn validate(&self) -> Vec<ConfigViolation> {
        let mut violations = Vec::new();
        for hour in self.delete_when.iter().filter(|hour| **hour > 23) {
            violations.push(ConfigViolation {
                key: "deleteWhen",
                value: u64::from(*hour),
                expected: "hours from 0 to 23",
            });
        }
        for (key, percent) in [
            ("diskMaxUsedSpaceRatio", self.delete_expired_above_percent),
            ("diskSpaceCleanForciblyRatio", self.delete_early_above_percent),
            ("diskSpaceWarningLevelRatio", self.reject_sends_above_percent),
        ] {
            if !(1..=100).contains(&percent) {
                violations.push(ConfigViolation {
                    key,
                    value: u64::from(percent),
                    expected: "from 1 to 100",
                });
            }
        }
        if self.segments_per_pass == 0 {
            violations.push(ConfigViolation { key: "deleteFileBatchMax", value: 0, expected: "at least 1" });
        }
        violations
    }

    /// `fileReservedTime` in ms.
    pub(super) fn retention_ms(&self) -> i64 {
        i64::try_from(self.reserved_hours.saturating_mul(3_600_000)).unwrap_or(i64::MAX)
    }

    /// Whether unexpired segments are deleted at this level.
    pub(super) fn deletes_early(&self, level: DiskLevel) -> bool {
        self.is_forced_cleaning_enabled && level == DiskLevel::OverLimit
    }
}

/// Tracks how long the disk has been short of space.
///
/// Other stores on the disk delete their expired segments at their next check. Until then this one deletes nothing that
/// has not expired.
#[derive(Debug)]
pub(crate) struct SpaceShortage {
    /// The time between two checks.
    interval: Duration,
    /// No shortage starts before this time, so that another replica that started simultaneously can delete first.
    earliest: Instant,
    since: Option<Instant>,
    /// The last check that found a shortage, and whether a later one found none.
    last_low_at: Instant,
    has_dipped: bool,
    /// When a lasting shortage last made this store reject messages.
    rejected_at: Option<Instant>,
}

impl SpaceShortage {
    pub(crate) fn new(opened: Instant, interval: Duration) -> Self {
        Self {
            interval,
            earliest: opened + interval,
            since: None,
            last_low_at: opened,
            has_dipped: false,
            rejected_at: None,
        }
    }

    /// Records a disk check. Returns whether a shortage has lasted from one check to the next.
    pub(crate) fn observe(&mut self, usage: &DiskUsage, now: Instant) -> bool {
        if usage.level() < DiskLevel::OverLimit {
            self.has_dipped = true;
            return false;
        }
        // A dip between two periodic checks, as after this store's own deletion, ends no shortage.
        let continues = now <= self.last_low_at + self.interval * 3 / 2
            || self.rejected_at.is_some_and(|at| now <= at + self.interval * REJECTION_TTL_CHECKS);
        if std::mem::take(&mut self.has_dipped) && !continues {
            self.since = None;
        }
        self.last_low_at = now;
        let since = *self.since.get_or_insert_with(|| now.max(self.earliest));
        // The next check counts although it may come a little early.
        let has_lasted = now >= since + (self.interval - self.interval / 20);
        if has_lasted && !usage.accepts_sends {
            self.rejected_at = Some(now);
        }
        has_lasted
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct RetentionInput<'a> {
    /// Now, in ms.
    pub now: i64,
    /// The hour of the local day.
    pub hour: u8,
    pub level: DiskLevel,
    /// Bytes to delete until the usage is at most `delete_early_above_percent`; 0 while the [`SpaceShortage`] is new.
    pub excess_bytes: u64,
    /// An operator requested an immediate deletion (`DELETE_EXPIRED_COMMITLOG`).
    pub is_manual: bool,
    /// Segments in order: where each begins, and when it was last written, in ms.
    pub segments: &'a [(u64, i64)],
    /// Bytes from here on must never be deleted: they are not yet visible, checkpointed or uploaded, or are still needed.
    pub retain_from: u64,
    /// The first segment with an unread message.
    pub unread_from: u64,
    /// Earlier segments are in tiered storage.
    pub uploaded_before: u64,
    /// Earlier segments must be deleted to make space for the next one.
    pub reclaim_before: u64,
}

impl RetentionInput<'_> {
    /// The end of the expired segments; 0 without any.
    pub(super) fn expired_before(&self, config: &RetentionConfig) -> u64 {
        let is_expired = |pair: &&[(u64, i64)]| self.now >= pair[0].1.saturating_add(config.retention_ms());
        self.segments.windows(2).take_while(is_expired).last().map_or(0, |pair| pair[1].0)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RetentionDecision {
    /// Delete the segments before this position.
    pub delete_before: Option<u64>,
    /// How many of them have not expired: they are deleted because the disk is full.
    pub unexpired_segments: usize,
}

pub(crate) fn decide(config: &RetentionConfig, view: RetentionInput<'_>) -> RetentionDecision {
    let forced = config.deletes_early(view.level);
    let first = view.segments.first().map_or(0, |segment| segment.0);
    let ends = || view.segments.iter().skip(1).map(|segment| segment.0);
    let deletion_limit = ends().take(config.segments_per_pass).next_back().unwrap_or(0);
    // Delete all expired segments at once on a full disk, or another store there would delete unexpired ones meanwhile.
    // Likewise on request, because the operator may restore a longer retention before the next pass.
    let batch_end = if forced || view.is_manual { u64::MAX } else { deletion_limit.max(view.reclaim_before) };
    let expired_before = view.expired_before(config);
    let expiry = ExpiryBounds {
        expired_before: expired_before.min(batch_end),
        is_due: view.is_manual || view.level > DiskLevel::Normal || config.delete_when.contains(&view.hour),
        unread_from: view.unread_from,
        uploaded_before: view.uploaded_before,
        reclaim_before: view.reclaim_before,
    };
    // Segments that have not expired are deleted only as far as the disk needs it; RocketMQ deletes a whole batch.
    let excess_end = ends().find(|end| end - first >= view.excess_bytes).unwrap_or(u64::MAX);
    let must_delete_before = if forced && view.excess_bytes > 0 { excess_end.min(deletion_limit) } else { 0 };
    let before = expiry.delete_before().max(must_delete_before).min(view.retain_from);
    let deleted = || ends().take_while(|end| *end <= before);
    RetentionDecision {
        delete_before: deleted().last(),
        unexpired_segments: deleted().filter(|end| *end > expired_before).count(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::maintenance::periodic::disk_usage::tests::usage;

    const HOUR: i64 = 3_600_000;
    const NOW: i64 = 1_000 * HOUR;
    const VIEW: RetentionInput<'_> = RetentionInput {
        now: NOW,
        hour: 9,
        level: DiskLevel::Normal,
        excess_bytes: 0,
        is_manual: false,
        segments: &[],
        retain_from: u64::MAX,
        unread_from: u64::MAX,
        uploaded_before: 0,
        reclaim_before: 0,
    };

    /// Segments of 100 bytes with these ages in hours.
    fn segments(ages: &[i64]) -> Vec<(u64, i64)> {
        ages.iter().enumerate().map(|(at, age)| (at as u64 * 100, NOW - age * HOUR)).collect()
    }

    fn decided(ages: &[i64], hour: u8, used_ratio: f64) -> (Option<u64>, bool) {
        let segments = segments(ages);
        let view = RetentionInput {
            hour,
            level: usage(used_ratio).level(),
            excess_bytes: u64::MAX,
            is_manual: false,
            segments: &segments,
            ..VIEW
        };
        let decision = decide(&RetentionConfig::default(), view);
        (decision.delete_before, usage(used_ratio).accepts_sends)
    }

    /// Each check has its time in ms since the start, the used part of the disk, and whether the shortage has lasted.
    fn assert_shortage(checks: &[(u64, f64, bool)]) {
        let opened = Instant::now();
        let mut shortage = SpaceShortage::new(opened, Duration::from_secs(10));
        for &(ms, used_ratio, has_lasted) in checks {
            let now = opened + Duration::from_millis(ms);
            assert_eq!(shortage.observe(&usage(used_ratio), now), has_lasted, "at {ms} ms");
        }
    }

    #[test]
    fn each_shortage_counts_from_the_next_check_on() {
        assert_shortage(&[(10_000, 0.88, false), (11_500, 0.88, false), (19_990, 0.88, true)]);
        assert_shortage(&[(10_000, 0.88, false), (20_000, 0.86, true), (30_000, 0.86, true)]);
        assert_shortage(&[(10_000, 0.88, false), (20_000, 0.84, false), (30_000, 0.86, false)]);
    }

    #[test]
    fn neither_a_dip_between_two_checks_nor_a_late_check_ends_a_shortage() {
        let checks =
            [(10_000, 0.88, false), (10_100, 0.84, false), (20_000, 0.88, true), (90_000, 0.88, true)];
        assert_shortage(&checks);
    }

    #[test]
    fn only_a_store_whose_wait_has_just_ended_in_a_refusal_does_not_wait_again() {
        for (peak, has_refused) in [(0.89, false), (0.91, true)] {
            let checks = [
                (10_000, 0.88, false),
                (20_000, peak, true),
                (30_000, 0.84, false),
                (40_000, 0.88, has_refused),
                (50_000, 0.84, false),
                (70_000, 0.88, false),
            ];
            assert_shortage(&checks);
        }
        let checks = [(10_000, 0.91, false), (20_000, 0.84, false), (30_000, 0.88, false)];
        assert_shortage(&checks);
    }

    #[test]
    fn a_shortage_at_the_start_outlasts_the_first_check_of_a_replica() {
        let checks = [(0, 0.88, false), (10_000, 0.88, false), (20_000, 0.88, true)];
        assert_shortage(&checks);
    }

    #[test]
    fn retention_follows_the_table() {
        // ages in hours, hour of the day, used part of the disk => deleted before, writable
        type Case = (&'static [i64], u8, f64, Option<u64>, bool);
        let cases: &[Case] = &[
            (&[100, 90, 80, 10], 4, 0.10, Some(300), true),
            (&[100, 90, 80, 10], 5, 0.10, None, true),
            (&[100, 90, 80, 10], 5, 0.75, None, true),
            (&[100, 90, 80, 10], 5, 0.76, Some(300), true),
            (&[71, 60, 50], 4, 0.76, None, true),
            (&[72, 60, 50], 4, 0.76, Some(100), true),
            (&[3, 2, 1], 5, 0.85, None, true),
            (&[3, 2, 1], 5, 0.86, Some(200), true),
            (&[3, 2, 1], 5, 0.90, Some(200), true),
            (&[3, 2, 1], 5, 0.91, Some(200), false),
            (&[100], 4, 0.99, None, false),
            (&[], 4, 0.99, None, false),
            (&[100, 10, 100, 1], 4, 0.10, Some(100), true),
        ];
        for (ages, hour, used, before, writable) in cases {
            assert_eq!(decided(ages, *hour, *used), (*before, *writable), "{ages:?} at {hour} with {used}");
        }
    }

    #[test]
    fn one_pass_deletes_no_more_than_the_batch() {
        assert_eq!(decided(&[100; 30], 4, 0.1).0, Some(1000));
        assert_eq!(decided(&[1; 30], 4, 0.99).0, Some(1000));
    }

    #[test]
    fn a_full_disk_loses_all_expired_segments_in_one_pass() {
        assert_eq!(decided(&[[100; 20], [1; 20]].concat(), 9, 0.99).0, Some(2000));
    }

    #[test]
    fn a_disk_under_pressure_gets_all_that_it_needs_in_one_pass() {
        let segments = segments(&[100; 30]);
        let view = RetentionInput { segments: &segments, unread_from: 0, reclaim_before: 1_500, ..VIEW };
        assert_eq!(decide(&RetentionConfig::default(), view).delete_before, Some(1_500));
    }

    #[test]
    fn pinned_segments_stay_even_when_the_disk_is_full() {
        let segments = segments(&[100, 100, 100]);
        let mut view = RetentionInput {
            hour: 4,
            level: usage(0.99).level(),
            excess_bytes: u64::MAX,
            is_manual: true,
            segments: &segments,
            retain_from: 150,
            ..VIEW
        };
        assert_eq!(decide(&RetentionConfig::default(), view).delete_before, Some(100));
        view.retain_from = 0;
        assert_eq!(decide(&RetentionConfig::default(), view).delete_before, None);
    }

    #[test]
    fn no_more_is_deleted_early_than_the_disk_needs() {
        let segments = segments(&[200, 3, 2, 1, 0]);
        for (excess_bytes, before) in [(1, 100), (100, 100), (101, 200), (250, 300), (10_000, 400)] {
            let view = RetentionInput {
                hour: 9,
                level: usage(0.87).level(),
                excess_bytes,
                is_manual: false,
                segments: &segments,
                ..VIEW
            };
            assert_eq!(
                decide(&RetentionConfig::default(), view).delete_before,
                Some(before),
                "{excess_bytes}"
            );
        }
    }

    #[test]
    fn segments_deleted_early_are_counted_separately_from_expired_ones() {
        let segments = segments(&[200, 100, 3, 2, 0]);
        let view = RetentionInput {
            hour: 9,
            level: usage(0.87).level(),
            excess_bytes: 300,
            is_manual: false,
            segments: &segments,
            ..VIEW
        };
        let decision = decide(&RetentionConfig::default(), view);
        assert_eq!((decision.delete_before, decision.unexpired_segments), (Some(300), 1));
    }

    #[test]
    fn an_operator_can_delete_expired_segments_at_any_hour() {
        let segments = segments(&[100, 1]);
        let view = RetentionInput {
            hour: 9,
            level: usage(0.1).level(),
            excess_bytes: 0,
            is_manual: true,
            segments: &segments,
            ..VIEW
        };
        assert_eq!(decide(&RetentionConfig::default(), view).delete_before, Some(100));
    }

    #[test]
    fn without_forced_cleaning_a_full_disk_keeps_what_has_not_expired() {
        let config = RetentionConfig { is_forced_cleaning_enabled: false, ..RetentionConfig::default() };
        let segments = segments(&[3, 2, 1]);
        let view = RetentionInput {
            hour: 9,
            level: usage(0.95).level(),
            excess_bytes: u64::MAX,
            is_manual: false,
            segments: &segments,
            ..VIEW
        };
        assert_eq!(decide(&config, view), RetentionDecision { delete_before: None, unexpired_segments: 0 });
    }

    #[test]
    fn one_request_deletes_all_expired_segments_also_without_forced_cleaning() {
        let config = RetentionConfig { is_forced_cleaning_enabled: false, ..RetentionConfig::default() };
        let segments = segments(&[[100; 20], [1; 20]].concat());
        for used_ratio in [0.1, 0.8, 0.95] {
            let view = RetentionInput {
                hour: 9,
                level: usage(used_ratio).level(),
                excess_bytes: u64::MAX,
                is_manual: true,
                segments: &segments,
                ..VIEW
            };
            assert_eq!(
                decide(&config, view),
                RetentionDecision { delete_before: Some(2000), unexpired_segments: 0 }
            );
        }
    }
}
