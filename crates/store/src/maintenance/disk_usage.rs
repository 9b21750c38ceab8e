//! How full a store's disk is, and what may still be written to it. [`DiskUsage::of`] is the one place that decides that.
//!
//! The log grows by whole segments, so a small disk runs out long before its percentages say so. Always true: as the room shrinks,
//! retention deletes first, then sends stop, and then deliveries. The rest takes the waiting messages of one segment. Moving them and
//! deleting that segment gives back at least as much, so a full disk can free itself.
//!
//! A *crowded* disk deletes the segments that it keeps only while it has space. The copies of uploaded segments go before the disk is
//! short of space. Expired unread messages go only just before sends would be refused, and only if that prevents the refusal.

use std::sync::atomic::Ordering::Relaxed;

use disk::Space;
use protocol::topic;

use super::periodic::Maintenance;
use super::retention::RetentionConfig;
use crate::consume_queue::ConsumeQueue;
use crate::error::StoreError;
use crate::waiting::{Admission, QueuePositions};

/// A disk with space for so many segments has room for everything.
const AMPLE_SEGMENTS: u64 = 3;
/// With fewer free segments, `diskSpaceWarningLevelRatio` holds between two checks too.
const LAST_SEGMENTS: u64 = 4;
/// A disk counts as crowded so many percentage points early, because other files grow between two checks.
const MARGIN_PERCENT: u8 = 1;
/// The least margin for unread messages.
const UNREAD_MARGIN_PERCENT: f64 = 0.5;
/// A disk is nearly crowded while less than this part (1/5) of it is left until then.
const NEAR_PART: u64 = 5;
/// The size of a queue is estimated from so many of its messages.
const SAMPLES: u64 = 61;

/// What was measured.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Measurement {
    /// The file systems of the log and of the queues, which may differ.
    log: Space,
    queues: Space,
    segment_bytes: u64,
    /// The bytes that are left in the segment files.
    unwritten: u64,
    /// The most bytes that wait in one segment. They are estimated only if the room is scarce.
    waiting: u64,
    /// The bytes of the segments that retention deletes as soon as the disk is crowded.
    dispensable: u64,
    /// Whether the oldest segment is uploaded and has not expired, so that its deletion loses no message.
    is_oldest_uploaded: bool,
    /// Whether waiting messages keep retention from deleting the dispensable segments.
    is_pinned: bool,
    /// Whether the log ends in its first segment, which no move can clear.
    is_in_first: bool,
}

impl Measurement {
    /// Whether few segments fit. That says nothing about a file system without a size.
    fn is_scarce(&self) -> bool {
        self.log.total > 0 && self.log.available < AMPLE_SEGMENTS * self.segment_bytes
    }

    /// How much room the log needs beside that of a send, so that retention has time. A move takes further checks.
    fn head_start(&self) -> u64 {
        self.segment_bytes / if self.waiting == 0 { 10 } else { 4 }
    }

    /// The free bytes that the log's disk must have, so that it is within a limit when the log has entered another segment.
    fn wanted_free(&self, limit_percent: f64) -> u64 {
        let capacity = (self.log.used + self.log.available) as f64;
        let above_limit = (capacity * (100.0 - limit_percent) / 100.0) as u64;
        let room = self.waiting + Admission::Send.room_left(self.segment_bytes) + self.head_start();
        (above_limit + self.segment_bytes).max(room.next_multiple_of(self.segment_bytes) + self.waiting / 2)
    }

    /// How far below the limit for sends unread messages are deleted. Another store on the disk cannot count on this one's
    /// deletions, and grows by whole segments too.
    fn unread_margin_percent(&self) -> f64 {
        let capacity = (self.log.used + self.log.available) as f64;
        UNREAD_MARGIN_PERCENT.max(100.0 * self.segment_bytes as f64 / capacity)
    }

    /// The bytes that have to be deleted until the disk has [`Self::wanted_free`].
    fn bytes_above(&self, limit_percent: f64) -> u64 {
        let of_log = self.wanted_free(limit_percent).saturating_sub(self.log.available);
        of_log.max(self.queues.above(limit_percent.ceil() as u8))
    }

    /// How far the log can grow when other files have taken so many bytes more.
    fn log_room(&self, taken: u64) -> u64 {
        let available = self.log.available.saturating_sub(taken);
        self.unwritten + available - available % self.segment_bytes
    }
}

/// The highest limit for deletions that a disk has passed.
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
    /// The usage of the fuller one of the file systems of log and queues.
    pub used_percent: f64,
    /// The usage without the segments that retention is about to delete for it. They make no disk short of space.
    lasting_percent: f64,
    /// The usages at which the levels begin. A disk that leaves the log too little room is just above both.
    filling_percent: u8,
    limit_percent: u8,
    /// The bytes that have to be deleted until the disk is no longer over its limit.
    pub excess_bytes: u64,
    /// The bytes that have to be deleted until the disk is no longer crowded.
    pub crowding_bytes: u64,
    /// The bytes that would have to be deleted if no unread message were at stake. Waiting messages leave them early.
    pub(super) early_crowding_bytes: u64,
    /// The bytes that can be written before the disk needs the space of unread messages.
    pub uncrowded_bytes: u64,
    /// The bytes that retention can be counted on to delete as soon as the disk is crowded.
    pub(super) dispensable_bytes: u64,
    /// The disk is nearly crowded with fewer of those bytes than this.
    pub(super) near_bytes: u64,
    /// The bytes that can be written before the disk is short of space.
    pub spare_bytes: u64,
    /// The bytes by which the log can grow until no further segment fits.
    pub log_room: u64,
    /// Whether the usage is at most `diskSpaceWarningLevelRatio`.
    pub takes_sends: bool,
    /// Whether a send leaves the space that waiting messages need to get out of the oldest segment.
    pub takes_sends_beside_waiting: bool,
    /// Whether there is room for an [`Admission::Delivery`].
    pub takes_deliveries: bool,
}

impl DiskUsage {
    pub(crate) fn of(disk: &Measurement, config: &RetentionConfig) -> Self {
        let Measurement { log, queues, segment_bytes, unwritten, waiting, dispensable, is_in_first, .. } =
            *disk;
        let fuller = if queues.used_ratio() > log.used_ratio() { queues } else { log };
        let used_percent = fuller.used_ratio() * 100.0;
        let refused_percent = f64::from(config.used_percent_refused);

        let room =
            |taken| if disk.is_scarce() { disk.log_room(taken).saturating_sub(waiting) } else { u64::MAX };
        // The timers' files grow after a send, and must not take the space of a segment that was counted.
        let room_for_sends = room(waiting / 2);
        let left_by_sends = Admission::Send.room_left(segment_bytes);
        // Retention begins as late as still leaves it time before sends stop.
        let is_running_out = room_for_sends < left_by_sends + disk.head_start();
        let percent_max =
            if is_running_out { (used_percent.ceil() as u8).saturating_sub(1) } else { u8::MAX };
        let limit_percent = config.used_percent_forced.min(percent_max);

        let short_percent = limit_percent.min(config.used_percent_refused);
        // The segment that a move has begun may alone exceed the limit of a small disk.
        let written = fuller.used.saturating_sub(unwritten) as f64;
        let written_max = (fuller.used + fuller.available) as f64 * refused_percent.midpoint(100.0) / 100.0;
        let takes_deliveries = written <= written_max
            && (is_in_first || room(0) >= Admission::Delivery.room_left(segment_bytes));

        let early_percent = f64::from(
            config.used_percent_forced.min(config.used_percent_refused).saturating_sub(MARGIN_PERCENT),
        );
        let early_crowding_bytes = disk.bytes_above(early_percent);
        // A ring buffer deletes any segment at its limit, so unread messages gain nothing beyond it.
        let spares_unread = config.keeps_unread && !config.forced_enabled;
        let late_percent = early_percent.max(refused_percent - disk.unread_margin_percent());
        let unread_percent = if spares_unread { late_percent } else { early_percent };
        let unread_crowding_bytes = disk.bytes_above(unread_percent);
        let may_lose_unread = spares_unread && !disk.is_oldest_uploaded;
        // A deletion is also worthwhile if it only lets deliveries continue.
        let needed_percent = if takes_deliveries { refused_percent } else { refused_percent.midpoint(100.0) };
        let is_futile = may_lose_unread && percent_without(fuller, dispensable) > needed_percent;
        let crowding_bytes = if is_futile {
            0
        } else if may_lose_unread {
            unread_crowding_bytes
        } else {
            early_crowding_bytes
        };

        // A disk that has become too full for deliveries does not count on retention any more.
        let dispensable_bytes =
            if takes_deliveries && !disk.is_pinned && !is_futile { dispensable } else { 0 };
        let lasting_percent = |space| percent_without(space, dispensable_bytes);
        let is_in_last_segments =
            lasting_percent(log) > refused_percent && log.available < LAST_SEGMENTS * segment_bytes;
        Self {
            used_percent,
            lasting_percent: lasting_percent(fuller),
            filling_percent: config.used_percent_max.min(percent_max),
            limit_percent,
            excess_bytes: fuller.above(limit_percent),
            crowding_bytes,
            early_crowding_bytes,
            uncrowded_bytes: if unread_crowding_bytes == 0 {
                log.available - disk.wanted_free(unread_percent)
            } else {
                0
            },
            dispensable_bytes,
            near_bytes: (log.used + log.available) / NEAR_PART + segment_bytes,
            spare_bytes: ((log.used + log.available) / 100 * u64::from(short_percent))
                .saturating_sub(log.used),
            log_room: disk.log_room(0),
            takes_sends: lasting_percent(fuller) <= refused_percent,
            takes_sends_beside_waiting: room_for_sends >= left_by_sends && !is_in_last_segments,
            takes_deliveries,
        }
    }

    /// The level of this disk.
    pub fn level(&self) -> DiskLevel {
        self.level_with(0.0)
    }

    /// The level to report after `reported`. It falls only two points below its limit: usage that stays near a limit would
    /// otherwise cross it all day.
    pub fn level_after(&self, reported: DiskLevel) -> DiskLevel {
        self.level().max(self.level_with(2.0).min(reported))
    }

    /// Whether the disk is so full that messages are deleted early or refused.
    pub fn is_short(&self) -> bool {
        self.level() == DiskLevel::OverLimit || !self.takes_sends
    }

    /// Whether the disk has passed any of its limits.
    pub fn is_filling(&self) -> bool {
        self.level() > DiskLevel::Normal || self.is_short()
    }

    /// The level at a usage that is so many percentage points higher.
    fn level_with(&self, points: f64) -> DiskLevel {
        if self.lasting_percent + points > f64::from(self.limit_percent) {
            DiskLevel::OverLimit
        } else if self.used_percent + points > f64::from(self.filling_percent) {
            DiskLevel::Filling
        } else {
            DiskLevel::Normal
        }
    }
}

impl Maintenance {
    /// Measures the disk.
    pub(crate) fn disk_usage(&self) -> Result<DiskUsage, StoreError> {
        Ok(DiskUsage::of(&self.measure()?, &self.state.retention.read()))
    }

    /// The same for a check of retention, when deleted segments have given back the space that it needs.
    pub(super) fn usage_for_retention(&self) -> Result<DiskUsage, StoreError> {
        if self.measure()?.is_scarce() {
            self.state.last_floor.store(self.state.applied().min(self.state.waiting_from()), Relaxed);
        }
        self.release_if_short()?;
        self.disk_usage()
    }

    /// The position before which the log has to go for the disk to be crowded no longer; 0 if it is not.
    pub(super) fn crowded_before(&self, usage: &DiskUsage) -> Result<u64, StoreError> {
        if usage.crowding_bytes == 0 {
            return Ok(0);
        }
        // In this order, a deletion that runs meanwhile makes the need too small, and never too large.
        let (start, unreleased) = self.state.segments.start_and_unreleased();
        Ok(match self.disk_usage()?.crowding_bytes.saturating_sub(unreleased) {
            0 => 0,
            bytes => start + bytes.next_multiple_of(self.state.segments.segment_bytes()),
        })
    }

    /// If the disk is so full that messages would be deleted early or refused, deleted segments give all their space back now.
    pub(super) fn release_if_short(&self) -> Result<(), StoreError> {
        let disk = Measurement { dispensable: 0, ..self.measure()? };
        let is_short = DiskUsage::of(&disk, &self.state.retention.read()).is_short();
        if is_short {
            self.state.segments.release_now();
        }
        Ok(())
    }

    fn measure(&self) -> Result<Measurement, StoreError> {
        let state = &self.state;
        let segment_bytes = state.segments.segment_bytes();
        let mut disk = Measurement {
            log: self.space_of_log()?,
            queues: self.space_of_queues()?,
            segment_bytes,
            unwritten: state.segments.end().saturating_sub(state.written()),
            waiting: 0,
            dispensable: state.dispensable_bytes(),
            is_oldest_uploaded: state.is_tiered()
                && state.spared_before.load(Relaxed) <= state.segments.start(),
            is_pinned: state.pinned_before().is_some(),
            is_in_first: state.written() <= state.segments.start() + segment_bytes,
        };
        if disk.is_scarce() {
            let topics = [
                topic::SCHEDULE,
                topic::TIMER,
                topic::TRANSACTION_HALF,
                topic::TRANSACTION_CHECK_MAX_TIME,
                topic::POP_COPIES,
            ];
            let queues = topics.iter().flat_map(|name| state.queues.of_topic(name));
            let stored: u64 = queues.map(|queue| estimated_bytes(&queue)).sum();
            let after_floor = state.written().saturating_sub(state.last_floor.load(Relaxed));
            disk.waiting = stored.min(after_floor).min(segment_bytes);
        }
        Ok(disk)
    }
}

/// The usage of a file system when so many bytes are deleted.
fn percent_without(space: Space, bytes: u64) -> f64 {
    let freed = bytes.min(space.used);
    Space { used: space.used - freed, available: space.available + freed, ..space }.used_ratio() * 100.0
}

/// The bytes of a queue's messages in the log.
fn estimated_bytes(queue: &ConsumeQueue) -> u64 {
    let min = queue.min_offset();
    let count = queue.max_offset().saturating_sub(min);
    let samples = count.min(SAMPLES);
    let units = (0..samples).filter_map(|sample| queue.unit(min + sample * count / samples).ok()?);
    units.map(|unit| u64::from(unit.bytes)).sum::<u64>().saturating_mul(count) / samples.max(1)
}

#[cfg(test)]
pub(super) mod tests {
    use super::DiskLevel::{Filling, Normal, OverLimit};
    use super::*;

    fn measured(used: u64, total: u64) -> Measurement {
        let log = Space { total, available: total - used, used };
        Measurement {
            log,
            queues: log,
            segment_bytes: 100,
            unwritten: 0,
            waiting: 0,
            dispensable: 0,
            is_oldest_uploaded: false,
            is_pinned: false,
            is_in_first: false,
        }
    }

    /// A large disk with the default limits.
    pub(crate) fn usage(used_ratio: f64) -> DiskUsage {
        DiskUsage::of(&measured((used_ratio * 1e6).round() as u64, 1_000_000), &RetentionConfig::default())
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
            assert_eq!((usage.level(), usage.takes_sends, usage.takes_deliveries), expected, "{used_ratio}");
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
            let usage =
                DiskUsage::of(&Measurement { unwritten, ..measured(200, 290) }, &RetentionConfig::default());
            assert_eq!((usage.level(), usage.takes_sends_beside_waiting, usage.takes_deliveries), expected);
            assert_eq!(usage.log_room, unwritten);
        }
    }

    #[test]
    fn a_disk_is_crowded_when_its_next_segment_would_come_within_a_point_of_its_limit() {
        for (disk, crowding_bytes) in [
            (measured(770_000, 1_000_000), 0),
            (measured(839_900, 1_000_000), 0),
            (measured(840_000, 1_000_000), 100),
            (measured(300, 500), 0),
            (measured(400, 500), 80),
            (Measurement { waiting: 20, ..measured(300, 500) }, 0),
        ] {
            let usage = DiskUsage::of(&disk, &RetentionConfig::default());
            assert_eq!((usage.crowding_bytes, usage.is_short()), (crowding_bytes, false), "{disk:?}");
        }
        // A disk that has no room to move its waiting messages is short of space too.
        let disk = Measurement { waiting: 60, ..measured(300, 500) };
        let usage = DiskUsage::of(&disk, &RetentionConfig::default());
        assert_eq!((usage.crowding_bytes, usage.is_short()), (30, true));
    }

    #[test]
    fn unread_messages_go_only_if_that_keeps_sends_accepted() {
        let config = RetentionConfig { forced_enabled: false, ..RetentionConfig::default() };
        for (used, dispensable, is_oldest_uploaded, crowding_bytes) in [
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
                let disk =
                    Measurement { dispensable, is_oldest_uploaded, is_pinned, ..measured(used, 1_000_000) };
                assert_eq!(DiskUsage::of(&disk, &config).crowding_bytes, crowding_bytes, "{disk:?}");
            }
        }
    }

    #[test]
    fn unread_messages_leave_a_segment_to_another_store_on_a_small_disk() {
        let config = RetentionConfig { forced_enabled: false, ..RetentionConfig::default() };
        for (used, crowding_bytes) in [(4_300, 0), (4_400, 100)] {
            let disk = Measurement { dispensable: 1_000, ..measured(used, 5_000) };
            assert_eq!(DiskUsage::of(&disk, &config).crowding_bytes, crowding_bytes, "{disk:?}");
        }
    }

    #[test]
    fn segments_that_are_about_to_go_make_no_disk_short_while_it_takes_deliveries() {
        for (used, dispensable, expected) in [
            (920_000, 100_000, (Filling, true)),
            (920_000, 30_000, (OverLimit, true)),
            (920_000, 10_000, (OverLimit, false)),
            (960_000, 500_000, (OverLimit, false)),
        ] {
            let disk = Measurement { dispensable, ..measured(used, 1_000_000) };
            let usage = DiskUsage::of(&disk, &RetentionConfig::default());
            assert_eq!((usage.level(), usage.takes_sends), expected, "{disk:?}");
        }
    }

    #[test]
    fn a_reported_level_begins_at_its_limit_and_ends_a_little_below() {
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
