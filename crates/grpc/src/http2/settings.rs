//! The client's and the server's SETTINGS.
//!
//! Source: RFC 9113, 6.5.

use bytes::{BufMut, BytesMut};

use super::frame::put_window_update;
use super::frame::{
    ErrorCode, PAYLOAD_BYTES_MIN, ProtocolViolation, WINDOW_DEFAULT, WINDOW_MAX, connection_error, kind,
    put_header,
};
use super::frame_decoder::PAYLOAD_BYTES_MAX;

/// The most concurrent calls of a connection. A consumer has one long poll per queue.
pub(super) const CALLS_MAX: usize = 10_000;
/// The receive windows of a stream and of the connection. Source: RocketMQ 5.5.0, whose stream window is the same.
pub(super) const CALL_WINDOW: i64 = 1 << 20;
pub(super) const CONNECTION_WINDOW: i64 = 4 << 20;
/// The longest headers of a call. Source: RocketMQ 5.5.0.
pub(crate) const HEADER_BYTES_MAX: usize = 8192;

/// The identifiers of the settings.
const HEADER_TABLE_SIZE: u16 = 1;
const ENABLE_PUSH: u16 = 2;
const MAX_CONCURRENT_STREAMS: u16 = 3;
const INITIAL_WINDOW_SIZE: u16 = 4;
const MAX_FRAME_SIZE: u16 = 5;
const MAX_HEADER_LIST_SIZE: u16 = 6;

/// The settings of one frame that the server needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct PeerSettings {
    pub(super) table_bytes_max: Option<u32>,
    pub(super) initial_stream_window: Option<i64>,
    pub(super) payload_bytes_max: Option<usize>,
}

impl PeerSettings {
    pub(super) fn read(payload: &[u8]) -> Result<Self, ProtocolViolation> {
        let mut settings = Self::default();
        let (entries, _) = payload.as_chunks::<6>();
        for [a, b, c, d, e, f] in entries.iter().copied() {
            let value = u32::from_be_bytes([c, d, e, f]);
            match u16::from_be_bytes([a, b]) {
                // The smallest value of a frame counts: the table must have shrunk to it in between.
                HEADER_TABLE_SIZE => {
                    let before = settings.table_bytes_max.unwrap_or(u32::MAX);
                    settings.table_bytes_max = Some(value.min(before));
                }
                ENABLE_PUSH if value > 1 => {
                    return connection_error(ErrorCode::Protocol, "invalid value of ENABLE_PUSH");
                }
                INITIAL_WINDOW_SIZE if i64::from(value) > WINDOW_MAX => {
                    return connection_error(ErrorCode::FlowControl, "a window is too large");
                }
                INITIAL_WINDOW_SIZE => settings.initial_stream_window = Some(i64::from(value)),
                MAX_FRAME_SIZE if !(PAYLOAD_BYTES_MIN..1 << 24).contains(&(value as usize)) => {
                    return connection_error(ErrorCode::Protocol, "invalid value of MAX_FRAME_SIZE");
                }
                MAX_FRAME_SIZE => settings.payload_bytes_max = Some(value as usize),
                _ => {}
            }
        }
        Ok(settings)
    }

    /// Whether these are the fixed settings of nginx's `grpc_pass`. nginx adds no header that would identify it, but gRPC
    /// libraries never set the table size to 0. Source: nginx 1.22 `ngx_http_grpc_connection_start`.
    pub(super) fn matches_nginx(&self) -> bool {
        (self.table_bytes_max, self.initial_stream_window) == (Some(0), Some(WINDOW_MAX))
    }
}

/// Writes the server's first frames: its SETTINGS, and the connection's window.
pub(super) fn put_preface(out: &mut BytesMut) {
    let settings = [
        (MAX_CONCURRENT_STREAMS, CALLS_MAX as u32),
        (INITIAL_WINDOW_SIZE, CALL_WINDOW as u32),
        (MAX_FRAME_SIZE, PAYLOAD_BYTES_MAX as u32),
        (MAX_HEADER_LIST_SIZE, HEADER_BYTES_MAX as u32),
    ];
    put_header(out, settings.len() * 6, kind::SETTINGS, 0, 0);
    for (number, value) in settings {
        out.put_u16(number);
        out.put_u32(value);
    }
    put_window_update(out, 0, (CONNECTION_WINDOW - WINDOW_DEFAULT) as u32);
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn the_last_value_counts_and_wrong_ones_are_refused() {
        let read = |entries: &[(u16, u32)]| {
            let bytes =
                |(number, value): &(u16, u32)| [&number.to_be_bytes()[..], &value.to_be_bytes()].concat();
            PeerSettings::read(&entries.iter().flat_map(bytes).collect::<Vec<_>>())
        };
        let settings = read(&[(4, 7), (1, 0), (1, 100), (5, 20_000), (4, 9), (99, 1)]).unwrap();
        let expected = PeerSettings {
            table_bytes_max: Some(0),
            initial_stream_window: Some(9),
            payload_bytes_max: Some(20_000),
        };
        assert_eq!(settings, expected);
        for (number, value, code) in [
            (2, 2, ErrorCode::Protocol),
            (4, 1 << 31, ErrorCode::FlowControl),
            (5, 16_383, ErrorCode::Protocol),
            (5, 1 << 24, ErrorCode::Protocol),
        ] {
            let refused = read(&[(number, value)]);
            assert_matches!(refused, Err(ProtocolViolation::Connection(refused, _)) if refused == code, "{number}");
        }
    }
}
