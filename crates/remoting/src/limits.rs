//! The limits of one connection: everything that a peer can make grow has a limit here.

use std::time::Duration;

use runtime::memory::budget;

/// A peer that sends a long frame more slowly than this is closed: 256 kbit/s.
pub const FRAME_BYTES_PER_SECOND: usize = 32 * 1024;

/// Limits of one connection, the same for both ends.
#[derive(Debug, Clone)]
pub struct ConnectionLimits {
    /// A connection on which neither side has written for this long is closed. Source: RocketMQ 5.3.3
    /// `serverChannelMaxIdleTimeSeconds` and `clientChannelMaxIdleTimeSeconds`, 120 s.
    pub idle_max: Duration,
    /// The connection is closed when the peer reads nothing for this long.
    pub stall_max: Duration,
    /// With more unread bytes than this, a server reads nothing more from that client. A client keeps reading its responses.
    pub pause_bytes: usize,
    /// With more unread bytes than this, the connection is closed.
    pub queued_bytes_max: usize,
    /// When all connections of a server together have more unread bytes than this, the connection that gets more of them is
    /// closed. Those of connections with fewer than `pause_bytes` do not count, nor do mapped files.
    pub total_queued_bytes_max: usize,
    /// The time for a whole frame; a frame of which many bytes have arrived gets more, at [`FRAME_BYTES_PER_SECOND`].
    pub frame_time_max: Duration,
    /// When the unfinished frames of all connections of a server together are larger than this, the connections that hold more
    /// than their share are closed.
    pub partial_frame_bytes_max: usize,
    /// With more bytes of requests in memory than this, nothing more is read from that peer.
    pub request_bytes_max: usize,
    /// The same for all connections of a server together: then those with requests in memory wait.
    pub total_request_bytes_max: usize,
    /// How many requests may wait for a reply; with more, nothing is read until some are answered.
    pub pending_requests_max: usize,
    /// How many of this side's calls may wait for the peer's answers. Source: RocketMQ 5.3.3 `clientAsyncSemaphoreValue`,
    /// 65535.
    pub calls_max: usize,
}

impl ConnectionLimits {
    /// The defaults, with smaller totals in a process that has little memory.
    pub fn for_available_memory() -> Self {
        let defaults = Self::default();
        Self {
            total_queued_bytes_max: budget(defaults.total_queued_bytes_max),
            partial_frame_bytes_max: budget(defaults.partial_frame_bytes_max),
            total_request_bytes_max: budget(defaults.total_request_bytes_max),
            ..defaults
        }
    }
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            idle_max: Duration::from_secs(120),
            stall_max: Duration::from_secs(30),
            pause_bytes: 1 << 20,
            queued_bytes_max: 64 << 20,
            total_queued_bytes_max: 512 << 20,
            frame_time_max: Duration::from_secs(30),
            partial_frame_bytes_max: 256 << 20,
            request_bytes_max: 64 << 20,
            total_request_bytes_max: 512 << 20,
            pending_requests_max: 65_536,
            calls_max: 65_535,
        }
    }
}
