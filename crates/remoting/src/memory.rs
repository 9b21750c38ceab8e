//! One connection is bounded by its limits; ten thousand that each hold a little less would still take more than any machine has.
//! So each kind is also counted for all connections of a server together. A connection that holds much has to wait: nothing more
//! is read from it until its requests are finished, while others go on. Small amounts are not counted: every connection may have
//! them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use protocol::RemotingCommand;

use crate::limits::ConnectionLimits;

/// An unfinished frame up to this length is not counted: a read of small messages leaves as much.
const PARTIAL_FRAME_BYTES_FREE: usize = 8 * 1024;

/// A body or header from this length on is counted until it is dropped. Counting costs an allocation, which would slow down
/// shorter ones.
const REQUEST_BYTES_MIN: usize = 4 * 1024;

/// The memory of all connections of one server, or of one client.
#[derive(Debug, Default)]
pub(crate) struct MemoryTotals {
    partial_frame_bytes: AtomicUsize,
    /// Connections whose unfinished frame is counted.
    partial_frames: AtomicUsize,
    request_bytes: AtomicUsize,
    reply_bytes: AtomicUsize,
}

impl MemoryTotals {
    /// Notes that a connection holds `now` bytes of replies instead of `before`. Returns the total of all connections.
    pub(crate) fn update_replies(&self, before: usize, now: usize) -> usize {
        if now >= before {
            self.reply_bytes.fetch_add(now - before, Ordering::Relaxed) + now - before
        } else {
            self.reply_bytes.fetch_sub(before - now, Ordering::Relaxed) - (before - now)
        }
    }
}

/// The memory of one connection.
#[derive(Debug)]
pub(crate) struct InboundMemory {
    shared: Arc<MemoryTotals>,
    partial_frame_bytes: usize,
    requests: Arc<RequestMemory>,
}

#[derive(Debug)]
struct RequestMemory {
    shared: Arc<MemoryTotals>,
    bytes: AtomicUsize,
}

/// A part of a request. The count goes down when its last slice is dropped.
struct TrackedBytes {
    bytes: Bytes,
    requests: Arc<RequestMemory>,
}

impl AsRef<[u8]> for TrackedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for TrackedBytes {
    fn drop(&mut self) {
        self.requests.bytes.fetch_sub(self.bytes.len(), Ordering::Relaxed);
        self.requests.shared.request_bytes.fetch_sub(self.bytes.len(), Ordering::Relaxed);
    }
}

impl InboundMemory {
    pub(crate) fn new(shared: Arc<MemoryTotals>) -> Self {
        let requests = Arc::new(RequestMemory { shared: shared.clone(), bytes: AtomicUsize::new(0) });
        Self { shared, partial_frame_bytes: 0, requests }
    }

    /// Notes how much the connection's buffer holds now; false when the connection has to be closed, see
    /// [`InboundMemory::fits_fair_share`].
    pub(crate) fn update_partial_frame(&mut self, buffered: usize, limits: &ConnectionLimits) -> bool {
        let bytes = if buffered > PARTIAL_FRAME_BYTES_FREE { buffered } else { 0 };
        if bytes > self.partial_frame_bytes {
            self.shared.partial_frame_bytes.fetch_add(bytes - self.partial_frame_bytes, Ordering::Relaxed);
        } else if bytes < self.partial_frame_bytes {
            self.shared.partial_frame_bytes.fetch_sub(self.partial_frame_bytes - bytes, Ordering::Relaxed);
        }
        match (self.partial_frame_bytes, bytes) {
            (0, 1..) => _ = self.shared.partial_frames.fetch_add(1, Ordering::Relaxed),
            (1.., 0) => _ = self.shared.partial_frames.fetch_sub(1, Ordering::Relaxed),
            _ => {}
        }
        self.partial_frame_bytes = bytes;
        self.fits_fair_share(limits)
    }

    /// Whether the connection may keep its unfinished frame: as long as the total is within its limit, and then if it holds no
    /// more than its share. So the connections that hold the most are closed, and not the newest one.
    pub(crate) fn fits_fair_share(&self, limits: &ConnectionLimits) -> bool {
        if self.partial_frame_bytes == 0
            || self.shared.partial_frame_bytes.load(Ordering::Relaxed) <= limits.partial_frame_bytes_max
        {
            return true;
        }
        let frames = self.shared.partial_frames.load(Ordering::Relaxed).max(1);
        self.partial_frame_bytes <= limits.partial_frame_bytes_max / frames
    }

    /// Counts a request until everything of it is dropped.
    pub(crate) fn track_request(&self, request: &mut RemotingCommand) {
        if request.body.len() >= REQUEST_BYTES_MIN {
            request.body = self.track_bytes(std::mem::take(&mut request.body));
        }
        if request.ext_fields.bytes_held() >= REQUEST_BYTES_MIN {
            request.ext_fields.replace_decoded(|decoded| self.track_bytes(decoded));
        }
    }

    fn track_bytes(&self, bytes: Bytes) -> Bytes {
        self.requests.bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        self.shared.request_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
        Bytes::from_owner(TrackedBytes { bytes, requests: self.requests.clone() })
    }

    /// Whether more requests may be read: the connection is within its limit, and when the total is not, it holds nothing itself.
    pub(crate) fn has_space(&self, limits: &ConnectionLimits) -> bool {
        let own = self.requests.bytes.load(Ordering::Relaxed);
        own == 0
            || (own < limits.request_bytes_max
                && self.shared.request_bytes.load(Ordering::Relaxed) < limits.total_request_bytes_max)
    }

    /// Whether so many connections sent one request each that waiting does not help.
    pub(crate) fn is_exhausted(&self, limits: &ConnectionLimits) -> bool {
        self.shared.request_bytes.load(Ordering::Relaxed) > limits.total_request_bytes_max.saturating_mul(2)
    }
}

impl Drop for InboundMemory {
    fn drop(&mut self) {
        self.shared.partial_frame_bytes.fetch_sub(self.partial_frame_bytes, Ordering::Relaxed);
        self.shared.partial_frames.fetch_sub(usize::from(self.partial_frame_bytes > 0), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use protocol::RequestCode;

    use super::*;

    const MIB: usize = 1 << 20;

    fn limits() -> ConnectionLimits {
        ConnectionLimits {
            partial_frame_bytes_max: 5 * MIB,
            request_bytes_max: 4 * MIB,
            total_request_bytes_max: 6 * MIB,
            ..ConnectionLimits::default()
        }
    }

    fn request(bytes: usize) -> RemotingCommand {
        RemotingCommand::request(RequestCode::SendMessageV2).with_body(vec![7; bytes])
    }

    #[test]
    fn above_the_total_the_largest_partial_frames_are_closed() {
        let (shared, limits) = (Arc::default(), limits());
        let new = || InboundMemory::new(Arc::clone(&shared));
        let (mut largest, mut moderate, mut small) = (new(), new(), new());
        assert!(largest.update_partial_frame(4 * MIB, &limits), "there is room");
        assert!(
            small.update_partial_frame(PARTIAL_FRAME_BYTES_FREE, &limits) && small.partial_frame_bytes == 0
        );
        assert!(moderate.update_partial_frame(MIB + 1, &limits), "it holds less than its share");
        assert!(!largest.fits_fair_share(&limits) && small.fits_fair_share(&limits));
        drop(largest);
        assert!(moderate.update_partial_frame(5 * MIB, &limits), "what the other held is free again");
        assert!(moderate.update_partial_frame(10, &limits));
        let load = |count: &AtomicUsize| count.load(Ordering::Relaxed);
        assert_eq!((load(&shared.partial_frame_bytes), load(&shared.partial_frames)), (0, 0));
    }

    #[test]
    fn a_thousand_partial_frames_stay_below_the_total_limit() {
        let (shared, limits) = (Arc::default(), limits());
        let mut frames: Vec<InboundMemory> = Vec::new();
        for _ in 0..1_000 {
            let mut frame = InboundMemory::new(Arc::clone(&shared));
            if frame.update_partial_frame(MIB, &limits) {
                frames.push(frame);
            }
            frames.retain(|frame| frame.fits_fair_share(&limits));
        }
        assert!(shared.partial_frame_bytes.load(Ordering::Relaxed) <= limits.partial_frame_bytes_max);
    }

    #[test]
    fn a_request_is_counted_until_its_last_slice_is_dropped() {
        let (shared, limits) = (Arc::default(), limits());
        let (one, two) = (InboundMemory::new(Arc::clone(&shared)), InboundMemory::new(Arc::clone(&shared)));
        let mut large = request(5 * MIB);
        one.track_request(&mut large);
        assert!(!one.has_space(&limits) && two.has_space(&limits));
        let slice = large.body.slice(..1);
        drop(large);
        assert!(!one.has_space(&limits));
        drop(slice);
        assert!(one.has_space(&limits));
        let (mut first, mut second) = (request(3 * MIB), request(3 * MIB));
        one.track_request(&mut first);
        two.track_request(&mut second);
        assert!(!one.has_space(&limits) && !two.has_space(&limits), "together they are too many");
        assert!(InboundMemory::new(shared).has_space(&limits), "who holds nothing may bring something");
    }
}
