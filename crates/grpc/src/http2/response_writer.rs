//! Encodes responses into frames, subject to flow control.
//!
//! Invariant: a response is encoded directly into the send buffer. Only what does not fit the client's windows or that
//! buffer is held separately, charged to the budget. Every response has HTTP status 200, and the gRPC status in its
//! trailers.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

use super::flood_limiter::FloodLimiter;
use super::frame::{PAYLOAD_BYTES_MIN, WINDOW_DEFAULT, flag, kind, put_header};
use crate::budget::{MemoryAccount, MemoryClass, MemoryReservation};
use crate::compression;
use crate::error::GrpcStatus;
use crate::framing::{PREFIX_BYTES, encode, put};

/// The send buffer size at which responses wait.
pub(super) const QUEUED_BYTES_MAX: usize = 256 << 10;

/// `:status: 200` and `content-type: application/grpc`, HPACK-encoded. Source: RFC 7541, appendix A and 6.2.2.
const RESPONSE_HEADERS: &[u8] = b"\x88\x0f\x10\x10application/grpc";
/// `grpc-status: 0`.
const OK_TRAILERS: &[u8] = b"\0\x0bgrpc-status\x010";
/// Sets the size of the server's dynamic table to 0. Source: RFC 7541, 6.3.
const ZERO_TABLE_SIZE: u8 = 0x20;

#[derive(Debug)]
pub(super) struct SendBuffer {
    pub(super) bytes: BytesMut,
    /// The connection's send window.
    pub(super) window: i64,
    /// The client's maximum frame size.
    pub(super) payload_bytes_max: usize,
    /// Whether the next header block must start with a table size update.
    pub(super) needs_table_size_update: bool,
    account: Arc<MemoryAccount>,
    pub(super) flood_limiter: FloodLimiter,
}

impl SendBuffer {
    pub(super) fn new(account: Arc<MemoryAccount>) -> Self {
        Self {
            bytes: BytesMut::new(),
            window: WINDOW_DEFAULT,
            payload_bytes_max: PAYLOAD_BYTES_MIN,
            needs_table_size_update: false,
            account,
            flood_limiter: FloodLimiter::default(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() >= QUEUED_BYTES_MAX
    }

    /// Writes a block of headers that fits one frame.
    pub(super) fn put_headers(&mut self, stream: u32, block: &[u8], flags: u8) {
        let needs_update = std::mem::take(&mut self.needs_table_size_update);
        put_header(
            &mut self.bytes,
            block.len() + usize::from(needs_update),
            kind::HEADERS,
            flags | flag::END_HEADERS,
            stream,
        );
        if needs_update {
            self.bytes.put_u8(ZERO_TABLE_SIZE);
        }
        self.bytes.put_slice(block);
    }
}

/// The server's half of one stream.
#[derive(Debug)]
pub(super) struct ResponseState {
    /// The stream's send window.
    pub(super) window: i64,
    has_sent_headers: bool,
    /// Bytes blocked by flow control.
    pending: Bytes,
    /// Charges the memory budget for `pending`, until it is empty.
    reservation: Option<MemoryReservation>,
    /// Whether a message was dropped because buffering it exceeds the budget. The stream is then reset.
    pub(super) is_over_budget: bool,
    /// The trailers to send after `pending`.
    trailers: Option<Bytes>,
    /// Whether the last frame was written.
    pub(super) has_ended: bool,
}

impl ResponseState {
    pub(super) fn new(window: i64) -> Self {
        Self {
            window,
            has_sent_headers: false,
            pending: Bytes::new(),
            reservation: None,
            is_over_budget: false,
            trailers: None,
            has_ended: false,
        }
    }

    /// Whether the next message may be written.
    pub(super) fn is_ready(&self) -> bool {
        self.pending.is_empty() && self.trailers.is_none() && !self.has_ended && !self.is_over_budget
    }

    /// Bytes that wait for the client's windows.
    pub(super) fn pending_bytes(&self) -> usize {
        self.pending.len()
    }
}

pub(crate) struct ResponseWriter<'a> {
    stream: u32,
    response: &'a mut ResponseState,
    out: &'a mut SendBuffer,
}

impl<'a> ResponseWriter<'a> {
    pub(super) fn new(stream: u32, response: &'a mut ResponseState, out: &'a mut SendBuffer) -> Self {
        Self { stream, response, out }
    }

    pub(crate) fn write_message(&mut self, message: &impl Message) {
        self.write_headers();
        let length = message.encoded_len();
        let framed = PREFIX_BYTES + length;
        if self.response.pending.is_empty() && framed <= self.send_capacity() && !self.out.is_full() {
            put_header(&mut self.out.bytes, framed, kind::DATA, 0, self.stream);
            put(message, length, &mut self.out.bytes);
            return self.consume_windows(framed);
        }
        let reservation =
            self.response.reservation.get_or_insert_with(|| MemoryReservation::new(&self.out.account));
        if reservation.try_grow(framed, MemoryClass::Urgent).is_err() {
            self.response.is_over_budget = true;
            return;
        }
        let encoded = encode(message);
        self.response.pending = if self.response.pending.is_empty() {
            encoded
        } else {
            [&self.response.pending[..], &encoded].concat().into()
        };
        self.flush_pending();
    }

    /// Ends the response with trailers.
    pub(crate) fn finish(&mut self, status: GrpcStatus, text: &str) {
        if self.response.is_over_budget {
            return;
        }
        self.write_headers();
        self.response.trailers = Some(match (status, text) {
            (GrpcStatus::Ok, "") => Bytes::from_static(OK_TRAILERS),
            _ => trailers(status, text),
        });
        self.flush_pending();
    }

    /// Writes pending bytes, as far as flow control allows.
    pub(super) fn flush_pending(&mut self) {
        while !self.response.pending.is_empty() {
            let count = self.response.pending.len().min(self.send_capacity());
            if count == 0 || self.out.is_full() {
                return;
            }
            put_header(&mut self.out.bytes, count, kind::DATA, 0, self.stream);
            self.out.bytes.put_slice(&self.response.pending.split_to(count));
            self.consume_windows(count);
        }
        self.response.reservation = None;
        if let Some(trailers) = self.response.trailers.take() {
            self.out.put_headers(self.stream, &trailers, flag::END_STREAM);
            self.out.flood_limiter.credit_response_frame();
            self.response.has_ended = true;
        }
    }

    /// Writes the response headers once; a client may wait for them before it continues.
    pub(crate) fn write_headers(&mut self) {
        if !self.response.has_sent_headers {
            self.response.has_sent_headers = true;
            self.out.put_headers(self.stream, RESPONSE_HEADERS, 0);
        }
    }

    /// The longest DATA payload that may be sent now.
    fn send_capacity(&self) -> usize {
        let window = self.response.window.min(self.out.window).max(0);
        usize::try_from(window).unwrap_or(usize::MAX).min(self.out.payload_bytes_max)
    }

    fn consume_windows(&mut self, bytes: usize) {
        self.response.window -= bytes as i64;
        self.out.window -= bytes as i64;
        self.out.flood_limiter.credit_response_frame();
    }
}

/// The header block that ends a response.
fn trailers(status: GrpcStatus, text: &str) -> Bytes {
    let mut block = BytesMut::new();
    let mut put_field = |name: &str, value: &str| {
        block.put_u8(0);
        for text in [name, value] {
            put_length(&mut block, text.len());
            block.put_slice(text.as_bytes());
        }
    };
    put_field("grpc-status", &(status as i32).to_string());
    if !text.is_empty() {
        let text = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
        put_field("grpc-message", &percent_encoded(text));
    }
    if status == GrpcStatus::Unimplemented {
        put_field("grpc-accept-encoding", compression::ACCEPTED_ENCODINGS);
    }
    block.freeze()
}

/// The longest `grpc-message`. Percent-encoding at most triples it, and the result must fit one frame.
const TEXT_BYTES_MAX: usize = 4096;
const _: () = assert!(3 * TEXT_BYTES_MAX + 100 < PAYLOAD_BYTES_MIN);

/// Writes a string's length as an HPACK integer. Source: RFC 7541, 5.1.
fn put_length(out: &mut BytesMut, length: usize) {
    if length < 127 {
        return out.put_u8(length as u8);
    }
    out.put_u8(127);
    let mut rest = length - 127;
    while rest >= 128 {
        out.put_u8((rest % 128) as u8 | 0x80);
        rest /= 128;
    }
    out.put_u8(rest as u8);
}

/// Source: gRPC, "gRPC over HTTP2", `Status-Message`.
fn percent_encoded(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for byte in text.bytes() {
        if matches!(byte, b' '..=b'~') && byte != b'%' {
            out.push(char::from(byte));
        } else {
            out.push_str(&format!("%{byte:02X}"));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http2::hpack::HpackDecoder;

    #[test]
    fn a_status_text_is_printable() {
        assert_eq!(percent_encoded("100% ü\n"), "100%25 %C3%BC%0A");
    }

    #[test]
    fn headers_can_be_read() {
        let read = |block: &[u8]| {
            let mut fields = Vec::new();
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            let add = |name: &[u8], value: &[u8], (): &mut ()| fields.push(text(name) + "=" + &text(value));
            HpackDecoder::default().decode(block, add).unwrap();
            fields.join(" ")
        };
        assert_eq!(read(RESPONSE_HEADERS), ":status=200 content-type=application/grpc");
        assert_eq!(read(OK_TRAILERS), "grpc-status=0");
        assert_eq!(read(&[ZERO_TABLE_SIZE]), "");
        for length in [1, 126, 127, 128, 254, 255, 300, 4096, 9000] {
            let text = "x".repeat(length);
            let expected = format!("grpc-status=13 grpc-message={}", &text[..length.min(TEXT_BYTES_MAX)]);
            assert_eq!(read(&trailers(GrpcStatus::Internal, &text)), expected);
        }
    }
}
