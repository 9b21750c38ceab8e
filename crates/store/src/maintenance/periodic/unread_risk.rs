//! Early warning that unread messages may be deleted: they expire soon, and the disk will soon need their space.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::pressure::segment_start_time;
use crate::maintenance::periodic::disk_usage::DiskUsage;
use crate::maintenance::retention::RetentionConfig;
use crate::pending::QueuePositions;
use crate::state::StoreState;

/// A message expires soon in the last part (1/3) of its retention.
const EXPIRY_SOON_DIVISOR: i64 = 3;
/// The pause between searches for unread messages: a multiple of the last search's duration, with a minimum.
const SEARCH_BACKOFF_FACTOR: u32 = 100;
const SEARCH_BACKOFF_MIN: Duration = Duration::from_secs(60);

/// Keeps `StoreState::is_unread_at_risk` up to date.
#[derive(Debug, Default)]
pub(super) struct UnreadRisk {
    next_search_at: Option<Instant>,
}

impl UnreadRisk {
    /// Searches the consumer offsets only if disk usage and the log's age do not rule out a risk.
    pub(super) fn update(&mut self, state: &StoreState, config: &RetentionConfig, usage: &DiskUsage) {
        let (segments, started_at) = (&state.segments, state.now());
        let old_ms = state.hooks.runtime.unix_ms()
            - config.retention_ms() / EXPIRY_SOON_DIVISOR * (EXPIRY_SOON_DIVISOR - 1);
        let is_old = |start: u64| {
            let end = start.saturating_add(segments.segment_bytes());
            end < state.applied() && segment_start_time(segments, end).is_some_and(|ms| ms <= old_ms)
        };
        // Consumed segments before the first unread one are reclaimed first.
        let is_near =
            |read_bytes: u64| usage.headroom_bytes.saturating_add(read_bytes) < usage.headroom_warn_bytes;
        let start = segments.start();
        if !(config.retains_unread && is_near(0) && (state.is_tiered() || is_old(start))) {
            state.is_unread_at_risk.store(false, Relaxed);
            self.next_search_at = None;
        } else if self.next_search_at.is_none_or(|until| started_at >= until) {
            let first = state.first_unread_segment();
            // A message that is only in tiered storage has an unknown age, so it counts as at risk.
            let is_at_risk = first < start || (is_near(first - start) && is_old(first));
            state.is_unread_at_risk.store(is_at_risk, Relaxed);
            let ended = state.now();
            self.next_search_at =
                Some(ended + ((ended - started_at) * SEARCH_BACKOFF_FACTOR).max(SEARCH_BACKOFF_MIN));
        }
    }
}
