//! What the disk and the ages of the segments ask of retention, where a group decides on it (Raft mode).

use disk::Segments;
use protocol::message::{ENTRY_HEADER_BYTES, MAGIC_ENTRY};

use super::Maintenance;
use crate::error::StoreError;
use crate::maintenance::periodic::disk_usage::DiskUsage;
use crate::recovery::startup::first_store_time;
use crate::state::StoreState;

/// The state of a replica's disk.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct DiskPressure {
    /// Whether it is one of the hours of `deleteWhen`.
    pub is_delete_hour: bool,
    /// How full the disk is.
    pub usage: DiskUsage,
    /// Everything before this position has to go, expired or not, for the disk to have room again; 0 if nothing.
    pub forced_before: u64,
    /// Everything before this position has to go for the disk to take its next segment; 0 if nothing.
    pub reclaim_before: u64,
    /// One periodic check deletes expired segments up to this position at most.
    pub pass_end: u64,
    /// The position up to which the log can grow. It counts the segments that will go on the way, because a leader
    /// refuses sends by a report that is up to a second old.
    pub writable_until: u64,
}

impl Maintenance {
    pub(crate) fn pressure(&self) -> Result<DiskPressure, StoreError> {
        let state = &self.state;
        // In this order, a deletion that runs meanwhile makes the need too small, and never too large.
        let start = state.segments.start();
        let usage = self.usage_for_retention()?;
        let config = state.retention.read().clone();
        let is_forced = config.deletes_early(usage.level());
        let is_lasting = self.shortage.lock().observe(&usage, state.now());
        let size = state.segments.segment_bytes();
        let pass_end = start.saturating_add(size.saturating_mul(config.segments_per_pass as u64));
        let forced_before = start + usage.excess_bytes.next_multiple_of(size);
        let reclaim_before = self.reclaim_before(&usage)?;
        let free_bytes = usage.log_free_bytes.saturating_add(usage.reclaimable_bytes);
        Ok(DiskPressure {
            is_delete_hour: config.delete_when.contains(&state.hooks.runtime.clock().hour()),
            usage,
            forced_before: if is_forced && is_lasting { forced_before.min(pass_end) } else { 0 },
            reclaim_before,
            // Another store on a full disk would delete unexpired segments before the next check.
            pass_end: if is_forced { u64::MAX } else { pass_end.max(reclaim_before) },
            writable_until: state.segments.segment_start(state.written().saturating_add(free_bytes)),
        })
    }
}

/// The end of the expired segments, up to `limit`; 0 without any. A segment is as old as the first entry of the next one, which is the same on
/// every replica. A time in the future, or one that cannot be read, says nothing: the next one counts.
pub(crate) fn expired_before(state: &StoreState, limit: u64) -> u64 {
    let (segments, now_ms) = (&state.segments, state.hooks.runtime.unix_ms());
    let expired_ms = now_ms.saturating_sub(state.retention.read().reserved_ms());
    let (size, end) = (segments.segment_bytes(), state.applied());
    let starts = (segments.start() / size + 1..).map(|number| number * size);
    let starts = starts.take_while(|start| *start <= limit && *start < end);
    let times = starts
        .filter_map(|start| Some((start, segment_start_time(segments, start).filter(|ms| *ms <= now_ms)?)));
    times.take_while(|(_, ms)| *ms <= expired_ms).last().map_or(0, |(start, _)| start)
}

/// The time of the entry that begins a segment, or of its first message if a classic store wrote it.
pub(crate) fn segment_start_time(segments: &Segments, start: u64) -> Option<i64> {
    let head = segments.read_exact(start, ENTRY_HEADER_BYTES).ok()?;
    if head[4..8] == MAGIC_ENTRY.to_be_bytes() {
        // The time is the last word of an entry's header.
        return head.last_chunk().map(|time| i64::from_be_bytes(*time));
    }
    first_store_time(segments, start).ok()?
}
