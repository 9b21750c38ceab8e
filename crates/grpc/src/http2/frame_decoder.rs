//! Splits a client's byte stream into frames.
//!
//! Invariant: DATA payloads are passed on as they arrive, and ignored frames are skipped. So at most one short frame
//! and one header block are buffered. Source: RFC 9113, 3.4, 4 and 6.

use bytes::{Buf, Bytes, BytesMut};

use super::frame::{ErrorCode, HEADER_BYTES, ProtocolViolation, connection_error, flag, kind};
use super::settings::PeerSettings;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The longest payload that the server accepts, so that most messages come in one frame.
pub(super) const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// The longest encoded header block.
const BLOCK_BYTES_MAX: usize = 32 << 10;
/// The size of the priority fields.
const PRIORITY_BYTES: usize = 5;

/// A frame, or a chunk of a DATA frame's payload.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame {
    Data {
        stream: u32,
        bytes: Bytes,
        /// The flow-control size, including padding.
        window: u32,
        is_end: bool,
    },
    Headers {
        stream: u32,
        block: BytesMut,
        is_end: bool,
    },
    Reset {
        stream: u32,
        /// False for NO_ERROR, with which some clients reset every completed stream.
        is_error: bool,
    },
    Settings(PeerSettings),
    Ping([u8; 8]),
    Pong([u8; 8]),
    WindowUpdate {
        stream: u32,
        bytes: u32,
    },
    /// An incomplete header block.
    PartialHeaders,
    /// Nothing that the server needs.
    Ignored,
}

#[derive(Debug, Clone, Copy)]
struct FrameHeader {
    length: usize,
    kind: u8,
    flags: u8,
    stream: u32,
}

impl FrameHeader {
    fn has_flag(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// A DATA frame whose payload has not fully arrived.
#[derive(Debug)]
struct PartialData {
    stream: u32,
    remaining: usize,
    padding: usize,
    is_end: bool,
}

/// A header block that awaits a CONTINUATION frame.
#[derive(Debug)]
struct PartialBlock {
    stream: u32,
    bytes: BytesMut,
    is_end: bool,
}

#[derive(Debug, Default)]
pub(super) struct FrameDecoder {
    has_preface: bool,
    has_settings: bool,
    data: Option<PartialData>,
    /// The remaining bytes of an ignored payload, or of padding.
    bytes_to_skip: usize,
    block: Option<Box<PartialBlock>>,
}

impl FrameDecoder {
    /// Takes the next frame off the front; `None` when more bytes are needed.
    pub(super) fn next(&mut self, bytes: &mut BytesMut) -> Result<Option<Frame>, ProtocolViolation> {
        if self.bytes_to_skip > 0 {
            let count = self.bytes_to_skip.min(bytes.len());
            bytes.advance(count);
            self.bytes_to_skip -= count;
        }
        if self.data.is_some() {
            return Ok(self.read_data(bytes));
        }
        if !self.has_preface && !self.read_preface(bytes)? {
            return Ok(None);
        }
        let Some([a, b, c, kind, flags, d, e, f, g]) = bytes.first_chunk::<HEADER_BYTES>().copied() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes([0, a, b, c]) as usize;
        let header = FrameHeader { length, kind, flags, stream: u32::from_be_bytes([d & 0x7f, e, f, g]) };
        self.check(&header)?;
        match kind {
            kind::DATA => self.start_data(&header, bytes),
            kind::HEADERS | kind::CONTINUATION | kind::SETTINGS | kind::PING => {
                self.read_whole_frame(&header, bytes)
            }
            kind::RST_STREAM | kind::WINDOW_UPDATE => self.read_whole_frame(&header, bytes),
            // PRIORITY, GOAWAY, and extension frames.
            _ => {
                bytes.advance(HEADER_BYTES);
                self.bytes_to_skip = length;
                if kind == kind::PRIORITY && length != PRIORITY_BYTES {
                    return Err(ProtocolViolation::Stream(header.stream, ErrorCode::FrameSize));
                }
                Ok(Some(Frame::Ignored))
            }
        }
    }

    /// The memory of an incomplete header block.
    pub(super) fn bytes(&self) -> usize {
        self.block.as_ref().map_or(0, |block| block.bytes.capacity())
    }

    fn read_preface(&mut self, bytes: &mut BytesMut) -> Result<bool, ProtocolViolation> {
        let count = bytes.len().min(PREFACE.len());
        if bytes[..count] != PREFACE[..count] {
            return connection_error(ErrorCode::Protocol, "invalid HTTP/2 connection preface");
        }
        self.has_preface = count == PREFACE.len();
        if self.has_preface {
            bytes.advance(count);
        }
        Ok(self.has_preface)
    }

    fn check(&mut self, header: &FrameHeader) -> Result<(), ProtocolViolation> {
        let FrameHeader { length, kind, stream, .. } = *header;
        if length > PAYLOAD_BYTES_MAX {
            return connection_error(ErrorCode::FrameSize, "a frame is longer than the server's limit");
        }
        if !self.has_settings && (kind != kind::SETTINGS || header.has_flag(flag::ACK)) {
            return connection_error(ErrorCode::Protocol, "the first frame is not SETTINGS");
        }
        match &self.block {
            Some(block) if kind != kind::CONTINUATION || block.stream != stream => {
                return connection_error(ErrorCode::Protocol, "a frame interrupts a header block");
            }
            None if kind == kind::CONTINUATION => {
                return connection_error(ErrorCode::Protocol, "CONTINUATION without HEADERS");
            }
            _ => {}
        }
        let (is_wrong_length, needs_stream) = match kind {
            kind::DATA | kind::HEADERS | kind::CONTINUATION => (false, Some(true)),
            // Its length is checked later, because a wrong one ends only the stream.
            kind::PRIORITY => (false, Some(true)),
            kind::RST_STREAM => (length != 4, Some(true)),
            kind::WINDOW_UPDATE => (length != 4, None),
            kind::SETTINGS if header.has_flag(flag::ACK) => (length != 0, Some(false)),
            kind::SETTINGS => (length % 6 != 0, Some(false)),
            kind::PING => (length != 8, Some(false)),
            kind::GOAWAY => (length < 8, Some(false)),
            kind::PUSH_PROMISE => return connection_error(ErrorCode::Protocol, "PUSH_PROMISE from a client"),
            _ => (false, None),
        };
        if needs_stream.is_some_and(|needs| needs != (stream != 0)) {
            return connection_error(ErrorCode::Protocol, "invalid stream id for the frame type");
        }
        if is_wrong_length {
            return connection_error(ErrorCode::FrameSize, "a frame has the wrong length");
        }
        self.has_settings = true;
        Ok(())
    }

    fn start_data(
        &mut self,
        header: &FrameHeader,
        bytes: &mut BytesMut,
    ) -> Result<Option<Frame>, ProtocolViolation> {
        let FrameHeader { length, stream, .. } = *header;
        let is_padded = header.has_flag(flag::PADDED);
        let is_end = header.has_flag(flag::END_STREAM);
        if !is_padded {
            bytes.advance(HEADER_BYTES);
            self.data = Some(PartialData { stream, remaining: length, padding: 0, is_end });
            return Ok(self.read_data(bytes));
        }
        if length == 0 {
            return connection_error(ErrorCode::FrameSize, "padding without a length");
        }
        let Some(padding) = bytes.get(HEADER_BYTES).map(|padding| usize::from(*padding)) else {
            return Ok(None);
        };
        if padding >= length {
            return connection_error(ErrorCode::Protocol, "more padding than payload");
        }
        bytes.advance(HEADER_BYTES + 1);
        let remaining = length - 1 - padding;
        // The pad length byte counts towards flow control too.
        self.data = Some(PartialData { stream, remaining, padding: padding + 1, is_end });
        Ok(self.read_data(bytes))
    }

    /// The next chunk of a DATA payload. Only the last carries END_STREAM.
    fn read_data(&mut self, bytes: &mut BytesMut) -> Option<Frame> {
        let data = self.data.as_mut()?;
        if data.remaining > 0 && bytes.is_empty() {
            return None;
        }
        let part = bytes.split_to(data.remaining.min(bytes.len())).freeze();
        data.remaining -= part.len();
        let (stream, is_last) = (data.stream, data.remaining == 0);
        let padding = if is_last { data.padding } else { 0 };
        let is_end = is_last && data.is_end;
        if is_last {
            self.data = None;
            // The pad length byte was already read.
            self.bytes_to_skip = padding.saturating_sub(1);
        }
        // A frame is shorter than 4 GiB.
        let window = (part.len() + padding) as u32;
        Some(Frame::Data { stream, bytes: part, window, is_end })
    }

    fn read_whole_frame(
        &mut self,
        header: &FrameHeader,
        bytes: &mut BytesMut,
    ) -> Result<Option<Frame>, ProtocolViolation> {
        let is_block = matches!(header.kind, kind::HEADERS | kind::CONTINUATION);
        let before = self.block.as_ref().map_or(0, |block| block.bytes.len());
        if header.length + before > BLOCK_BYTES_MAX {
            return connection_error(
                ErrorCode::EnhanceYourCalm,
                "a header block or control frame is too long",
            );
        }
        if bytes.len() < HEADER_BYTES + header.length {
            return Ok(None);
        }
        bytes.advance(HEADER_BYTES);
        let payload = bytes.split_to(header.length);
        if is_block {
            return self.read_header_block(header, payload).map(Some);
        }
        let stream = header.stream;
        Ok(Some(match (header.kind, header.has_flag(flag::ACK)) {
            (kind::SETTINGS, true) => Frame::Ignored,
            (kind::SETTINGS, false) => Frame::Settings(PeerSettings::read(&payload)?),
            (kind::PING, is_ack) => {
                let payload = payload.first_chunk().copied().unwrap_or_default();
                if is_ack { Frame::Pong(payload) } else { Frame::Ping(payload) }
            }
            (kind::RST_STREAM, _) => Frame::Reset { stream, is_error: payload[..] != [0; 4] },
            _ => {
                let bytes =
                    u32::from_be_bytes(payload.first_chunk().copied().unwrap_or_default()) & 0x7fff_ffff;
                Frame::WindowUpdate { stream, bytes }
            }
        }))
    }

    /// Decodes a HEADERS or CONTINUATION frame.
    fn read_header_block(
        &mut self,
        header: &FrameHeader,
        mut payload: BytesMut,
    ) -> Result<Frame, ProtocolViolation> {
        let has_end = header.has_flag(flag::END_HEADERS);
        if let Some(mut partial) = self.block.take() {
            partial.bytes.extend_from_slice(&payload);
            let PartialBlock { stream, is_end, .. } = *partial;
            if !has_end {
                self.block = Some(partial);
                return Ok(Frame::PartialHeaders);
            }
            return Ok(Frame::Headers { stream, block: partial.bytes, is_end });
        }
        let mut padding = 0;
        if header.has_flag(flag::PADDED) {
            if payload.is_empty() {
                return connection_error(ErrorCode::FrameSize, "padding without a length");
            }
            padding = usize::from(payload.get_u8());
        }
        let priority = if header.has_flag(flag::PRIORITY) { PRIORITY_BYTES } else { 0 };
        if payload.len() < padding + priority {
            return connection_error(ErrorCode::Protocol, "more padding than payload");
        }
        payload.advance(priority);
        payload.truncate(payload.len() - padding);
        let (stream, is_end) = (header.stream, header.has_flag(flag::END_STREAM));
        if has_end {
            return Ok(Frame::Headers { stream, block: payload, is_end });
        }
        // Copy, so that the partial block does not pin the read buffer.
        self.block = Some(Box::new(PartialBlock { stream, bytes: BytesMut::from(&payload[..]), is_end }));
        Ok(Frame::PartialHeaders)
    }
}
