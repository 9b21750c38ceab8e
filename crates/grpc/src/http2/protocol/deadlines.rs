//! Ends the calls that take too long. A *slot* is a stream's index in the stream table.
//!
//! Invariant: a call ends when its `grpc-timeout` expires. A stalled call (an unfinished request or an unread response)
//! also ends after [`STALL_TIMEOUT`], or after [`SHORT_STALL_TIMEOUT`] under memory pressure or during shutdown.
//!
//! Calls have no timers and read no clock: the connection scans all of them when the first is due.

use std::cmp::Reverse;
use std::time::Duration;

use tokio::time::Instant;

use super::{ConnectionState, ShutdownPhase};
use crate::error::GrpcError;
use crate::http2::frame::ErrorCode;

/// How long a client may take for a request, or for one message of a response.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Replaces [`STALL_TIMEOUT`] under memory pressure and during shutdown.
pub(in crate::http2) const SHORT_STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How often stalled calls are checked.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two scans of all calls.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);

impl ConnectionState {
    /// Schedules a scan by [`Self::advance_clock_to`] for `at`, unless an earlier one is due.
    pub(in crate::http2) fn schedule_check(&mut self, at: Instant) {
        if self.next_check_at.is_none_or(|due| at < due) {
            let at = at.max(self.now + CHECK_INTERVAL_MIN);
            self.next_check_at = Some(self.next_check_at.map_or(at, |due| due.min(at)));
        }
    }

    pub(in crate::http2) fn schedule_stall_check(&mut self) {
        self.schedule_check(self.now + STALL_CHECK_INTERVAL);
    }

    /// Whether a client that does not read or write gets only [`SHORT_STALL_TIMEOUT`].
    pub(in crate::http2) fn has_short_stall_timeout(&self) -> bool {
        self.phase != ShutdownPhase::Open || self.env.account.must_drop_stalled_calls()
    }

    /// Updates the time, and ends expired calls.
    pub(in crate::http2) fn advance_clock_to(&mut self, now: Instant) {
        self.now = now;
        if self.next_check_at.take_if(|due| *due <= now).is_none() {
            return;
        }
        match self.phase {
            ShutdownPhase::GoingAway { until } if until <= now => self.send_final_go_away(),
            ShutdownPhase::GoingAway { until } => self.schedule_check(until),
            ShutdownPhase::Open | ShutdownPhase::Draining => {}
        }
        let mut stalled: Vec<_> =
            self.streams.occupied_slots().into_iter().filter_map(|slot| self.check_deadline(slot)).collect();
        // Abort the calls that hold the most memory first.
        stalled.sort_unstable();
        for (_, slot) in stalled {
            if !self.has_short_stall_timeout() {
                break;
            }
            let error =
                if self.phase == ShutdownPhase::Open { GrpcError::OverBudget } else { GrpcError::Stopping };
            self.abort(slot, error);
        }
        if self.env.account.must_drop_stalled_calls() {
            self.streams.shrink();
        }
    }

    /// Ends the call if it has expired. If it has stalled for [`SHORT_STALL_TIMEOUT`], returns its buffered bytes and slot.
    fn check_deadline(&mut self, slot: u32) -> Option<(Reverse<usize>, u32)> {
        let (now, stream) = (self.now, self.streams.get_mut(slot)?);
        let (deadline, bytes) = (stream.deadline, stream.stalled_bytes());
        stream.stalled_since = bytes.map(|_| stream.stalled_since.unwrap_or(now));
        let stalled = stream.stalled_since.map_or(Duration::ZERO, |since| now - since);
        if deadline.is_some_and(|deadline| deadline <= now) {
            self.abort(slot, GrpcError::DeadlineExceeded);
            return None;
        }
        if stalled >= STALL_TIMEOUT {
            self.abort(slot, GrpcError::Stalled { seconds: STALL_TIMEOUT.as_secs() });
            return None;
        }
        deadline.into_iter().for_each(|deadline| self.schedule_check(deadline));
        let bytes = bytes?;
        self.schedule_stall_check();
        (stalled >= SHORT_STALL_TIMEOUT).then_some((Reverse(bytes), slot))
    }

    /// Aborts a call with a status, or with a reset if a message is partly written.
    fn abort(&mut self, slot: u32, error: GrpcError) {
        let Some(stream) = self.streams.get_mut(slot) else { return };
        if stream.response.is_ready() {
            return self.refuse_call(slot, error);
        }
        // gRPC's clients read these as RESOURCE_EXHAUSTED and CANCELLED.
        let code = if matches!(error, GrpcError::OverBudget) {
            ErrorCode::EnhanceYourCalm
        } else {
            ErrorCode::Cancel
        };
        let id = stream.id;
        self.cancel(id, code);
    }
}
