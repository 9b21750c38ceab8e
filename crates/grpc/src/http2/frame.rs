//! The HTTP/2 frame format: constants, error codes, and the frames that the server writes.
//!
//! Source: RFC 9113, 4.1, 6 and 7.

use bytes::{BufMut, BytesMut};

/// A frame header: length (3 bytes), type (1), flags (1) and stream id (4).
pub(super) const HEADER_BYTES: usize = 9;
/// The longest payload that every peer accepts.
pub(super) const PAYLOAD_BYTES_MIN: usize = 1 << 14;
/// The largest flow-control window.
pub(super) const WINDOW_MAX: i64 = (1 << 31) - 1;
/// The initial flow-control window of a stream or a connection, until the peer changes it.
pub(super) const WINDOW_DEFAULT: i64 = 65_535;

/// Frame types.
pub(super) mod kind {
    pub(in crate::http2) const DATA: u8 = 0;
    pub(in crate::http2) const HEADERS: u8 = 1;
    pub(in crate::http2) const PRIORITY: u8 = 2;
    pub(in crate::http2) const RST_STREAM: u8 = 3;
    pub(in crate::http2) const SETTINGS: u8 = 4;
    pub(in crate::http2) const PUSH_PROMISE: u8 = 5;
    pub(in crate::http2) const PING: u8 = 6;
    pub(in crate::http2) const GOAWAY: u8 = 7;
    pub(in crate::http2) const WINDOW_UPDATE: u8 = 8;
    pub(in crate::http2) const CONTINUATION: u8 = 9;
}

/// Flags of frames.
pub(super) mod flag {
    pub(in crate::http2) const ACK: u8 = 0x1;
    pub(in crate::http2) const END_STREAM: u8 = 0x1;
    pub(in crate::http2) const END_HEADERS: u8 = 0x4;
    pub(in crate::http2) const PADDED: u8 = 0x8;
    pub(in crate::http2) const PRIORITY: u8 = 0x20;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u32)]
pub(crate) enum ErrorCode {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Cancel = 8,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// A client's protocol error, and its scope.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProtocolViolation {
    /// One stream.
    #[error("{1:?} on stream {0}")]
    Stream(u32, ErrorCode),
    /// The connection.
    #[error("{0:?}: {1}")]
    Connection(ErrorCode, &'static str),
}

pub(super) fn connection_error<T>(code: ErrorCode, what: &'static str) -> Result<T, ProtocolViolation> {
    Err(ProtocolViolation::Connection(code, what))
}

/// The minimum growth of a buffer; fits a short response with its headers and trailers.
const GROWTH_BYTES_MIN: usize = 512;

/// Writes a frame header, and reserves space for a payload of `length` bytes.
pub(super) fn put_header(out: &mut BytesMut, length: usize, kind: u8, flags: u8, stream: u32) {
    if out.capacity() - out.len() < HEADER_BYTES + length {
        out.reserve((HEADER_BYTES + length).max(GROWTH_BYTES_MIN));
    }
    // No payload that the server writes is longer than 2^24 bytes.
    let [_, a, b, c] = (length as u32).to_be_bytes();
    let [d, e, f, g] = stream.to_be_bytes();
    out.put_slice(&[a, b, c, kind, flags, d, e, f, g]);
}

pub(super) fn put_reset(out: &mut BytesMut, stream: u32, code: ErrorCode) {
    put_header(out, 4, kind::RST_STREAM, 0, stream);
    out.put_u32(code as u32);
}

/// Writes a GOAWAY: streams after `last` will not be served.
pub(super) fn put_go_away(out: &mut BytesMut, last: u32, code: ErrorCode) {
    put_header(out, 8, kind::GOAWAY, 0, 0);
    out.put_u32(last);
    out.put_u32(code as u32);
}

pub(super) fn put_ping(out: &mut BytesMut, flags: u8, payload: [u8; 8]) {
    put_header(out, 8, kind::PING, flags, 0);
    out.put_slice(&payload);
}

pub(super) fn put_window_update(out: &mut BytesMut, stream: u32, bytes: u32) {
    put_header(out, 4, kind::WINDOW_UPDATE, 0, stream);
    out.put_u32(bytes);
}
