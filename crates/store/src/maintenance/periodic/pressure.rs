//! What the disk and the ages of the segments ask of retention, where a group decides on it (Raft mode).

use disk::Segments;
use protocol::message::{ENTRY_HEADER_BYTES, MAGIC_ENTRY};

use super::Maintenance;
use crate::error::StoreError;
use crate::recovery::startup::first_time;
use crate::state::StoreState;

/// The state of a replica's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskPressure {
    /// Whether it is one of the hours of `deleteWhen`.
    pub is_hour: bool,
    /// Whether the disk is so full that expired segments go at any hour.
    pub is_due: bool,
    /// Whether it is so full that messages are deleted early or refused.
    pub is_short: bool,
    /// Everything before this position has to go, expired or not, for the disk to have room again; 0 if nothing.
    pub needed_before: u64,
    /// One check deletes expired segments up to this position at most.
    pub pass_end: u64,
    /// How many bytes can be written before it is short.
    pub room_bytes: u64,
    /// Whether it has no space for another segment.
    pub is_full: bool,
}

impl Maintenance {
    pub(crate) fn pressure(&self) -> Result<DiskPressure, StoreError> {
        let state = &self.state;
        let ((space, config), log) = (self.space_for_retention()?, self.space_of_log()?);
        let used_ratio = space.used_ratio();
        let is_above = |percent: u8| used_ratio * 100.0 > f64::from(percent);
        let is_forced = config.forced_enabled && is_above(config.used_percent_forced);
        let is_lasting = self.shortage.lock().note(&config, used_ratio, state.now());
        let (start, size) = (state.segments.start(), state.segments.segment_bytes());
        let pass_end = start.saturating_add(size.saturating_mul(config.segments_per_pass as u64));
        let needed_before = start + space.above(config.used_percent_forced).next_multiple_of(size);
        let limit_bytes = (log.used + log.available) / 100 * u64::from(config.limit_percent());
        Ok(DiskPressure {
            is_hour: config.delete_when.contains(&state.hooks.runtime.clock().hour()),
            is_due: is_forced || is_above(config.used_percent_max),
            is_short: config.is_short(used_ratio),
            needed_before: if is_forced && is_lasting { needed_before.min(pass_end) } else { 0 },
            // Another store on a full disk would delete unexpired segments before the next check.
            pass_end: if is_forced { u64::MAX } else { pass_end },
            room_bytes: limit_bytes.saturating_sub(log.used),
            is_full: log.available < size,
        })
    }
}

/// The end of the expired segments, up to `limit`; 0 without any. A segment is as old as the first entry of the next one, which is the same on
/// every replica. A time in the future, or one that cannot be read, says nothing: the next one counts.
pub(crate) fn expired_before(state: &StoreState, limit: u64) -> u64 {
    let (segments, now_ms) = (&state.segments, state.hooks.runtime.unix_ms());
    let reserved_ms = i64::try_from(state.retention.read().reserved_hours.saturating_mul(3_600_000));
    let expired_ms = now_ms.saturating_sub(reserved_ms.unwrap_or(i64::MAX));
    let (size, end) = (segments.segment_bytes(), state.applied());
    let starts = (segments.start() / size + 1..).map(|number| number * size);
    let starts = starts.take_while(|start| *start <= limit && *start < end);
    let times =
        starts.filter_map(|start| Some((start, time_of(segments, start).filter(|ms| *ms <= now_ms)?)));
    times.take_while(|(_, ms)| *ms <= expired_ms).last().map_or(0, |(start, _)| start)
}

/// The time of the entry that begins a segment, or of its first message if a classic store wrote it.
fn time_of(segments: &Segments, start: u64) -> Option<i64> {
    let head = segments.read(start, ENTRY_HEADER_BYTES).ok()?;
    if head[4..8] == MAGIC_ENTRY.to_be_bytes() {
        // The time is the last word of an entry's header.
        return head.last_chunk().map(|time| i64::from_be_bytes(*time));
    }
    first_time(segments, start).ok()?
}
