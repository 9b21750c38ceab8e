//! Inputs to retention in Raft mode, where the leader decides for the Raft group: a replica's disk pressure and segment ages.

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
    /// Whether the current hour is listed in `deleteWhen`.
    pub is_delete_hour: bool,
    /// How full the disk is.
    pub usage: DiskUsage,
    /// Everything before this position must be deleted, expired or not, to get below the disk's limit; 0 if nothing.
    pub must_delete_before: u64,
    /// Everything before this position must be deleted to make space for the next segment; 0 if nothing.
    pub reclaim_before: u64,
    /// One periodic check deletes expired segments up to this position at most.
    pub deletion_limit: u64,
    /// The position up to which the log can grow. Includes reclaimable segments, because the leader rejects sends based
    /// on a report up to a second old.
    pub writable_until: u64,
}

impl Maintenance {
    pub(crate) fn pressure(&self) -> Result<DiskPressure, StoreError> {
        let state = &self.state;
        // Read the start before the usage, so that a concurrent deletion can only make the result too small.
        let start = state.segments.start();
        let usage = self.usage_for_retention()?;
        let config = state.retention.read().clone();
        let is_forced = config.deletes_early(usage.level());
        // Only a shortage that outlasts one check deletes early: another store on the disk may free space first.
        let is_lasting = self.shortage.lock().observe(&usage, state.now());
        let size = state.segments.segment_bytes();
        let deletion_limit = start.saturating_add(size.saturating_mul(config.segments_per_pass as u64));
        let must_delete_before = start + usage.excess_bytes.next_multiple_of(size);
        let reclaim_before = self.reclaim_before(&usage)?;
        let free_bytes = usage.log_free_bytes.saturating_add(usage.reclaimable_bytes);
        Ok(DiskPressure {
            is_delete_hour: config.delete_when.contains(&state.hooks.runtime.clock().hour()),
            usage,
            must_delete_before: if is_forced && is_lasting {
                must_delete_before.min(deletion_limit)
            } else {
                0
            },
            reclaim_before,
            // On a full disk, delete all expired segments at once. Otherwise another store on that disk would delete
            // unexpired ones before the next check.
            deletion_limit: if is_forced { u64::MAX } else { deletion_limit.max(reclaim_before) },
            writable_until: state.segments.segment_start(state.written().saturating_add(free_bytes)),
        })
    }
}

/// The end of the expired segments, up to `limit`; 0 without any. A segment's age is that of the next segment's first
/// entry, which all replicas agree on. Future and unreadable times are skipped.
pub(crate) fn expired_before(state: &StoreState, limit: u64) -> u64 {
    let (segments, now_ms) = (&state.segments, state.hooks.runtime.unix_ms());
    let expired_ms = now_ms.saturating_sub(state.retention.read().retention_ms());
    let (size, end) = (segments.segment_bytes(), state.applied());
    let starts = (segments.start() / size + 1..).map(|number| number * size);
    let starts = starts.take_while(|start| *start <= limit && *start < end);
    let times = starts
        .filter_map(|start| Some((start, segment_start_time(segments, start).filter(|ms| *ms <= now_ms)?)));
    times.take_while(|(_, ms)| *ms <= expired_ms).last().map_or(0, |(start, _)| start)
}

/// The time of the Raft entry that begins a segment, or of its first message if the segment predates Raft mode.
pub(crate) fn segment_start_time(segments: &Segments, start: u64) -> Option<i64> {
    let head = segments.read_exact(start, ENTRY_HEADER_BYTES).ok()?;
    if head[4..8] == MAGIC_ENTRY.to_be_bytes() {
        // The time is the last word of an entry's header.
        return head.last_chunk().map(|time| i64::from_be_bytes(*time));
    }
    first_store_time(segments, start).ok()?
}
