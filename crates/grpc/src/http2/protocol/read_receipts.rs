//! Detects which responses the peer has read: it acknowledges a PING only after reading the frames before it.
//!
//! Invariant: a response counts as read only if a later PING was acknowledged, and its call was not cancelled by then.
//! At most one such PING is in flight, and at most ten are sent per second.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::ConnectionState;
use crate::call::ReadReceipt;
use crate::http2::frame::put_ping;
use crate::http2::settings::CALLS_MAX;

/// The payload of a read receipt PING.
pub(in crate::http2) const RECEIPT_PING: [u8; 8] = *b"read it?";
const PING_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The responses that are written, and not known to be read.
#[derive(Debug, Default)]
pub(in crate::http2) struct ReadReceiptTracker {
    /// The responses written before the PING in flight, by stream id.
    pinged: Vec<(u32, ReadReceipt)>,
    /// The responses that wait for the next PING.
    written: Vec<(u32, ReadReceipt)>,
    /// The streams that the client has cancelled after their end.
    cancelled: BTreeSet<u32>,
    next_ping_at: Option<Instant>,
}

impl ReadReceiptTracker {
    /// Tracks a finished response, if the service still holds its receipt.
    pub(in crate::http2) fn add(&mut self, stream: u32, read_receipt: ReadReceipt) {
        if read_receipt.is_held_by_service() && self.written.len() < CALLS_MAX {
            self.written.push((stream, read_receipt));
        }
    }

    /// Records that the client cancelled a call whose response was in flight.
    pub(in crate::http2) fn cancel(&mut self, stream: u32) {
        if !self.is_empty() && self.cancelled.len() < 2 * CALLS_MAX {
            self.cancelled.insert(stream);
        }
    }

    /// Handles the PING's ack.
    pub(in crate::http2) fn on_pong(&mut self) {
        for (stream, read_receipt) in std::mem::take(&mut self.pinged) {
            if !self.cancelled.contains(&stream) {
                read_receipt.mark_read();
            }
        }
        let pending = self.written.iter().map(|(stream, _)| *stream);
        self.cancelled = pending.filter(|stream| self.cancelled.contains(stream)).collect();
    }

    fn is_empty(&self) -> bool {
        self.pinged.is_empty() && self.written.is_empty()
    }
}

impl ConnectionState {
    /// Writes or schedules a PING after the responses that wait for one.
    pub(in crate::http2) fn ping_for_receipts(&mut self) {
        let ReadReceiptTracker { pinged, written, next_ping_at, .. } = &mut self.read_receipts;
        if written.is_empty() || !pinged.is_empty() {
            return;
        }
        if let Some(at) = next_ping_at.filter(|at| self.now < *at) {
            return self.schedule_check(at);
        }
        (*pinged, *next_ping_at) = (std::mem::take(written), Some(self.now + PING_INTERVAL_MIN));
        put_ping(&mut self.out.bytes, 0, RECEIPT_PING);
    }
}
