//! Learns which responses the other end of the connection has read: it answers a PING only after the frames before it.
//!
//! Always true: a response has arrived only if a PING behind it was answered, and the client had not cancelled its call by then. At
//! most one such PING is in flight, and a busy connection sends ten in a second.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::ConnectionState;
use crate::call::ReadReceipt;
use crate::http2::frame::put_ping;
use crate::http2::settings::CALLS_MAX;

/// The payload of these pings.
pub(in crate::http2) const RECEIPT_PING: [u8; 8] = *b"read it?";
/// The shortest time between two of them.
const PING_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The responses that are written, and not known to be read.
#[derive(Debug, Default)]
pub(in crate::http2) struct ReadReceiptTracker {
    /// Those before the PING that is in flight, with their streams.
    pinged: Vec<(u32, ReadReceipt)>,
    /// Those that wait for the next one.
    written: Vec<(u32, ReadReceipt)>,
    /// The streams that the client has cancelled after their end.
    cancelled: BTreeSet<u32>,
    next_ping_at: Option<Instant>,
}

impl ReadReceiptTracker {
    /// Notes a response that has ended, if the service still wants to know of its arrival.
    pub(in crate::http2) fn add(&mut self, stream: u32, read_receipt: ReadReceipt) {
        if read_receipt.is_awaited() && self.written.len() < CALLS_MAX {
            self.written.push((stream, read_receipt));
        }
    }

    /// The client has given a call up while its response was on the way.
    pub(in crate::http2) fn cancel(&mut self, stream: u32) {
        if !self.is_empty() && self.cancelled.len() < 2 * CALLS_MAX {
            self.cancelled.insert(stream);
        }
    }

    /// The client has answered the PING.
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
    /// Writes a PING behind the responses that wait for one, now or soon.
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
