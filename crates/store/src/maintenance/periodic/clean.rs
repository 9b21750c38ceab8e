//! The periodic disk check: applies retention, and rejects messages while the disk is too full.
//!
//! *Pending* messages (delayed, awaiting a retry, or half) pin their segments until they are moved to the log's end.
//! *Disk pressure* means that the disk needs the space of segments that would otherwise be retained.

use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use super::Maintenance;
use super::pressure::expired_before;
use crate::error::{StoreError, ignore_disk_full};
use crate::maintenance::periodic::disk_usage::{DiskLevel, DiskUsage};
use crate::maintenance::retention::RetentionInput;
use crate::pending::PinnedSegments;

impl Maintenance {
    /// Runs the check, and returns how many segments were deleted. `is_manual` means that an operator requested it.
    pub(crate) fn clean(&self, is_manual: bool) -> Result<usize, StoreError> {
        let (state, usage) = (&self.state, self.usage_for_retention()?);
        if usage.early_bytes_to_reclaim > 0 || usage.level() == DiskLevel::OverLimit {
            // Nothing after the last checkpoint may be deleted, and a full disk cannot wait for the next one.
            ignore_disk_full(self.checkpoint(), "a checkpoint")?;
        }
        if !(usage.accepts_sends && usage.has_reserve_for_pending) {
            // An absent slave must not block sends.
            state.slaves_need_from.store(u64::MAX, Ordering::Relaxed);
        }
        let (config, segments) = (state.retention.read().clone(), self.segment_times()?);
        let mut view = RetentionInput { is_manual, ..self.view(&usage, &segments) };
        // A Raft replica (no `flush`) uses the timestamps in its log, not the files' modification times.
        let expired_before = || match self.flush {
            Some(_) => view.expired_before(&config).min(view.retain_from),
            None => expired_before(state, view.retain_from),
        };
        state
            .retained_expired_end
            .store(if config.retains_unread { expired_before() } else { 0 }, Ordering::Relaxed);
        // What disk pressure deletes depends on how much has expired.
        view.reclaim_before = self.reclaim_before(&self.disk_usage()?)?;
        let decision = state.decide_with_pin(&config, &mut view);
        // Measure again: the decision has updated how much is reclaimable.
        let usage = self.disk_usage()?;
        self.update_write_gate(&usage);
        self.unread_risk.lock().update(state, &config, &usage);
        self.move_pending_early(&usage);
        // On a replica only the Raft log deletes segments, because it needs a snapshot first.
        let Some(flush) = &self.flush else {
            if view.reclaim_before > 0 && state.reclaimable_bytes() > 0 {
                state.on_disk_pressure.get().inspect(|callback| (callback.0)());
            }
            return Ok(0);
        };
        if let Some(before) = state.pinned_before() {
            state.move_pending(PinnedSegments {
                before,
                horizon: before,
                is_low_on_space: usage.is_low_on_space(),
            });
        }
        let Some(position) = decision.delete_before else { return Ok(0) };
        if position > view.unread_from {
            state.report_unread_deletion(position);
        }
        // The moved copies of these segments' pending messages must survive a power cut.
        flush.flush()?;
        let dropped = self.drop_before(position)?;
        if dropped > 0 {
            state.report_deleted(dropped, decision.unexpired_segments);
        }
        if dropped > 0 && !usage.accepts_sends {
            self.update_write_gate(&self.disk_usage()?);
        }
        Ok(dropped)
    }

    /// Moves pending messages out of expired segments whose space will soon be needed. Unread messages are deleted so
    /// late that a move started only then could block sends.
    fn move_pending_early(&self, usage: &DiskUsage) {
        let (state, segments) = (&self.state, &self.state.segments);
        // Later checks may delete up to here.
        let horizon = state.retained_expired_end.load(Ordering::Relaxed);
        let needed_bytes = usage.early_bytes_to_reclaim.next_multiple_of(segments.segment_bytes());
        let before = horizon.min(segments.start() + needed_bytes);
        let is_early = usage.accepts_sends && state.pinned_before().is_none();
        if is_early && before > segments.start() && state.first_pending_position() < before {
            state.move_pending(PinnedSegments { before, horizon, is_low_on_space: false });
        }
    }

    /// Where each segment begins, and when it was last written, in ms.
    fn segment_times(&self) -> Result<Vec<(u64, i64)>, StoreError> {
        let mut segments: Vec<(u64, i64)> =
            self.state.segments.list()?.iter().map(|info| (info.start, to_unix_ms(info.modified))).collect();
        // A file was written before the next one, even if a copy or a repair gave it a later time.
        for at in (1..segments.len()).rev() {
            segments[at - 1].1 = segments[at - 1].1.min(segments[at].1);
        }
        Ok(segments)
    }

    /// The input of a periodic decision, without `unread_from` and `reclaim_before`.
    fn view<'a>(&self, usage: &DiskUsage, segments: &'a [(u64, i64)]) -> RetentionInput<'a> {
        let state = &self.state;
        // A replica stores a checkpoint itself before it deletes.
        let checkpoint_position = if self.flush.is_some() { self.checkpoint_position() } else { u64::MAX };
        let uploaded = state.hooks.remote.as_ref().map_or(u64::MAX, |remote| remote.retain_from());
        let is_lasting = self.shortage.lock().observe(usage, state.now());
        RetentionInput {
            now: state.hooks.runtime.unix_ms(),
            hour: state.hooks.runtime.clock().hour(),
            level: usage.level(),
            excess_bytes: if is_lasting { usage.excess_bytes } else { 0 },
            is_manual: false,
            segments,
            retain_from: state.applied().min(checkpoint_position).min(uploaded),
            unread_from: u64::MAX,
            uploaded_before: state.uploaded_before(),
            reclaim_before: 0,
        }
    }

    fn update_write_gate(&self, usage: &DiskUsage) {
        let used_percent = if usage.accepts_sends { 0 } else { usage.used_percent as u8 };
        let was = self.state.disk_full_percent.swap(used_percent, Ordering::AcqRel);
        match (was, used_percent) {
            (0, 1..) if self.state.pinned_before().is_some() => tracing::error!(
                "the disk is {used_percent} % full, and its oldest segment holds delayed messages, retries or open transactions: \
                 messages are refused until they are delivered or moved, or space is freed"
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

fn to_unix_ms(time: std::time::SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
