//! How far the log can still grow. It grows by whole segments, so a small disk runs out long before its percentages say so.
//!
//! Always true: as the room shrinks, retention deletes first, then sends stop, and then deliveries. The rest takes the waiting
//! messages of one segment. Moving them and deleting that segment gives back at least as much, so a full disk can free itself.

use std::sync::atomic::Ordering::Relaxed;

use disk::Space;
use protocol::topic;

use super::periodic::Maintenance;
use super::retention::RetentionConfig;
use crate::consume_queue::ConsumeQueue;
use crate::error::StoreError;
use crate::waiting::Admission;

/// A disk with space for so many segments has room for everything.
const AMPLE_SEGMENTS: u64 = 3;
/// The size of a queue is estimated from so many of its messages.
const SAMPLES: u64 = 61;

/// The room of a log whose disk has space for few segments.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogRoom {
    segment_bytes: u64,
    /// The bytes that are left in the segment files, and on the disk.
    unwritten: u64,
    available: u64,
    /// The most bytes that wait in one segment.
    waiting: u64,
    /// Whether the log ends in its first segment, which no move can clear.
    is_in_first: bool,
}

impl LogRoom {
    /// Whether an append of this kind leaves enough for those that free space.
    pub(crate) fn admits(self, admission: Admission) -> bool {
        match admission {
            Admission::Send => self.spare_for_sends() >= self.segment_bytes / 2,
            Admission::Delivery => self.is_in_first || self.spare(self.available) >= self.segment_bytes / 4,
            Admission::Move => true,
        }
    }

    fn needs_deletion(self) -> bool {
        // As late as still leaves retention time before sends stop. A move takes further checks.
        let lead = self.segment_bytes / if self.waiting == 0 { 10 } else { 4 };
        self.spare_for_sends() < self.segment_bytes / 2 + lead
    }

    /// The timers' files grow after a send, and must not take the space of a segment that was counted.
    fn spare_for_sends(self) -> u64 {
        self.spare(self.available.saturating_sub(self.waiting / 2))
    }

    fn spare(self, available: u64) -> u64 {
        (self.unwritten + available - available % self.segment_bytes).saturating_sub(self.waiting)
    }
}

impl Maintenance {
    /// Measures the room; `None` if it is ample, or the file system has no size.
    pub(crate) fn log_room(&self) -> Result<Option<LogRoom>, StoreError> {
        let state = &self.state;
        let (Space { total, available, .. }, segment_bytes) =
            (self.space_of_log()?, state.segments.segment_bytes());
        if total == 0 || available >= AMPLE_SEGMENTS * segment_bytes {
            return Ok(None);
        }
        let topics = [topic::SCHEDULE, topic::TIMER, topic::TRANSACTION_HALF, topic::POP_COPIES];
        let queues = topics.iter().flat_map(|name| state.queues.of_topic(name));
        let stored: u64 = queues.map(|queue| estimated_bytes(&queue)).sum();
        let behind_floor = state.written().saturating_sub(state.last_floor.load(Relaxed));
        let unwritten = state.segments.end().saturating_sub(state.written());
        Ok(Some(LogRoom {
            segment_bytes,
            unwritten,
            available,
            waiting: stored.min(behind_floor).min(segment_bytes),
            is_in_first: state.written() <= state.segments.start() + segment_bytes,
        }))
    }

    /// The settings for a disk of this usage. One that leaves the log too little room is just above its limits for a deletion.
    fn limits(&self, space: &Space) -> Result<RetentionConfig, StoreError> {
        let mut limits = self.state.retention.read().clone();
        if self.log_room()?.is_some_and(LogRoom::needs_deletion) {
            let exceeded = ((space.used_ratio() * 100.0).ceil() as u8).saturating_sub(1);
            limits.used_percent_max = limits.used_percent_max.min(exceeded);
            limits.used_percent_forced = limits.used_percent_forced.min(exceeded);
        }
        Ok(limits)
    }

    /// Measures the disk for a check of retention, when deleted segments have given back the space that it needs.
    pub(super) fn space_for_retention(&self) -> Result<(Space, RetentionConfig), StoreError> {
        if self.log_room()?.is_some() {
            self.state.last_floor.store(self.state.applied().min(self.state.waiting_from()), Relaxed);
        }
        self.release_if_short()?;
        let space = self.fuller_space()?;
        Ok((space, self.limits(&space)?))
    }

    /// If the disk is so full that messages would be deleted early or refused, deleted segments give all their space back now.
    pub(super) fn release_if_short(&self) -> Result<(), StoreError> {
        let space = self.fuller_space()?;
        if self.limits(&space)?.is_short(space.used_ratio()) {
            self.state.segments.release_now();
        }
        Ok(())
    }
}

/// The bytes of a queue's messages in the log.
fn estimated_bytes(queue: &ConsumeQueue) -> u64 {
    let min = queue.min_offset();
    let count = queue.max_offset().saturating_sub(min);
    let samples = count.min(SAMPLES);
    let units = (0..samples).filter_map(|sample| queue.unit(min + sample * count / samples).ok()?);
    units.map(|unit| u64::from(unit.bytes)).sum::<u64>().saturating_mul(count) / samples.max(1)
}
