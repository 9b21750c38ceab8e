//! The FIFO queue of sends that wait for capacity in a master's flow control (`AppendWindow`), and the rule for
//! rejecting overdue ones. No I/O.
//!
//! Invariant: it holds only sends whose producer waits for a response.

use std::collections::VecDeque;
use std::time::Instant;

use disk::{SEND_WAIT_MAX, SendBacklog};

use super::append_window::WindowCapacity;

/// Limit on pending bytes, in addition to the bytes of one round (one sync).
const BYTES_MAX: u64 = 256 << 20;

/// The waiting sends, oldest first, each with its size and the time of its arrival.
pub(super) struct PendingSends<T> {
    sends: VecDeque<(T, u64, Instant)>,
    bytes: u64,
}

impl<T> PendingSends<T> {
    pub(super) fn new() -> Self {
        Self { sends: VecDeque::new(), bytes: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.sends.len()
    }

    /// Whether a new send may be written at once to a log that ends at `end`. It may already be overdue, after a stalled write.
    pub(super) fn can_write_at_once(
        &self,
        arrived_at: Instant,
        end: u64,
        capacity: WindowCapacity,
        now: Instant,
    ) -> bool {
        self.sends.is_empty() && end < capacity.limit && now < arrived_at + SEND_WAIT_MAX
    }

    pub(super) fn push(&mut self, send: T, bytes: u64, arrived_at: Instant) {
        self.bytes += bytes;
        self.sends.push_back((send, bytes, arrived_at));
    }

    /// Takes the oldest send, with the time of its arrival.
    pub(super) fn pop(&mut self) -> Option<(T, Instant)> {
        let (send, bytes, arrived_at) = self.sends.pop_front()?;
        self.bytes -= bytes;
        Some((send, arrived_at))
    }

    /// Pops the oldest send if it must be rejected. `end` is the log's end.
    pub(super) fn pop_overdue(&mut self, end: u64, capacity: WindowCapacity, now: Instant) -> Option<T> {
        let (.., arrived_at) = self.sends.front()?;
        let excess_bytes = self.bytes.saturating_sub(capacity.limit.saturating_sub(end));
        // Count two batches if the backlog exceeds one round, else one. Rounds grow with the disk's throughput, so
        // an exact count would not predict the wait.
        let batches = if self.sends.len() > 1 && excess_bytes > capacity.queued_bytes_max { 2 } else { 1 };
        let waited = now.saturating_duration_since(*arrived_at);
        let backlog = SendBacklog { waited, batches, pipeline_slots: 1, commit_time: capacity.commit_time };
        let is_late =
            backlog.should_reject_oldest(SEND_WAIT_MAX) || self.bytes > BYTES_MAX + capacity.round_bytes;
        if is_late { self.pop().map(|(send, _)| send) } else { None }
    }
}
