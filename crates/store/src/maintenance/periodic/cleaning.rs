//! The check of the disk: deletes what retention decides, and refuses messages while the disk is too full.

use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use super::Maintenance;
use crate::error::{StoreError, unless_full};
use crate::maintenance::disk_usage::{DiskLevel, DiskUsage};
use crate::maintenance::retention::{RetentionDecision, RetentionView};
use crate::waiting::HeldBack;

impl Maintenance {
    /// Checks the disk's free space: deletes what has expired, and refuses messages while the disk is too full. Returns how many
    /// segments were deleted.
    pub(crate) fn clean(&self, asked: bool) -> Result<usize, StoreError> {
        let usage = self.usage_for_retention()?;
        if usage.level() == DiskLevel::OverLimit {
            // Nothing behind the last checkpoint may be deleted, and a full disk cannot wait for the next one.
            unless_full(self.checkpoint(), "a checkpoint")?;
        }
        let decision = self.decide(&usage, asked)?;
        self.set_gate(&usage);
        // A log that the caller writes needs a snapshot before a segment may go: only the caller deletes in it.
        let Some(flush) = &self.flush else { return Ok(0) };
        if let Some(before) = self.state.held_back() {
            self.state.move_waiting(HeldBack { before, reach: before, is_short: usage.is_short() });
        }
        let Some(position) = decision.delete_before else { return Ok(0) };
        if usage.is_filling() && self.state.retention.read().keeps_unread {
            self.state.tell_unconsumed_before(position);
        }
        // The copies of the messages that waited in these segments must survive a power cut.
        flush.flush()?;
        let dropped = self.drop_before(position)?;
        if dropped > 0 {
            self.state.tell_deleted(dropped, decision.early);
        }
        if dropped > 0 && !usage.takes_sends {
            self.set_gate(&self.disk_usage()?);
        }
        Ok(dropped)
    }

    fn decide(&self, usage: &DiskUsage, asked: bool) -> Result<RetentionDecision, StoreError> {
        let state = &self.state;
        let mut segments: Vec<(u64, i64)> =
            state.segments.list()?.iter().map(|info| (info.start, ms(info.modified))).collect();
        // A file was written before the next one, even if a copy or a repair gave it a later time.
        for at in (1..segments.len()).rev() {
            segments[at - 1].1 = segments[at - 1].1.min(segments[at].1);
        }
        // The owner of a log stores a checkpoint before it deletes.
        let covered = if self.flush.is_some() { self.covered() } else { u64::MAX };
        let uploaded = state.hooks.remote.as_ref().map_or(u64::MAX, |remote| remote.keep_from());
        let is_lasting = self.shortage.lock().note(usage, state.now());
        let retention = state.retention.read().clone();
        let view = RetentionView {
            now: state.hooks.runtime.unix_ms(),
            hour: state.hooks.runtime.clock().hour(),
            level: usage.level(),
            excess_bytes: if is_lasting { usage.excess_bytes } else { 0 },
            asked,
            segments: &segments,
            keep_from: state.applied().min(covered).min(uploaded),
        };
        Ok(state.decide_below_floor(&retention, view, retention.keeps_unread && !usage.is_filling()))
    }

    /// Takes messages, or refuses them because the disk is too full.
    fn set_gate(&self, usage: &DiskUsage) {
        let used_percent = if usage.takes_sends { 0 } else { usage.used_percent as u8 };
        let was = self.state.disk_full.swap(used_percent, Ordering::AcqRel);
        match (was, used_percent) {
            (0, 1..) if self.state.held_back().is_some() => tracing::error!(
                "the disk is {used_percent} % full, and its oldest segment holds delayed messages, retries or open transactions: \
                 messages are refused until those are delivered or moved, or space is freed"
            ),
            (0, 1..) => {
                tracing::error!(
                    "the disk is {used_percent} % full: messages are refused until space is freed or old ones expire. Add space, \
                     or run `mqadmin doctor` for a shorter retention. If other files fill a large disk, raise diskSpaceWarningLevelRatio and diskSpaceCleanForciblyRatio"
                )
            }
            (1.., 0) => tracing::info!("the disk has free space again; accepting messages"),
            _ => {}
        }
    }
}

fn ms(time: std::time::SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
