//! Helpers for pre-encoded requests, and minimal parsing of their responses.
//!
//! The generator must not be the bottleneck, so a request has a ten-digit `opaque` (its id) that is overwritten in
//! place, and a response is scanned for two fields only.

use std::sync::LazyLock;

use bytes::{Buf, BytesMut};
use memchr::memmem::Finder;
use protocol::header::EndTransactionRequestHeader;
use protocol::{RemotingCommand, RequestCode, frame, sys_flag};

/// The two fields read from every response.
static OPAQUE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"opaque\":"));
static CODE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"code\":"));
/// The fields with the offsets of a half message.
static QUEUE_OFFSET: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"queueOffset\":\""));
static MESSAGE_ID: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"msgId\":\""));

/// The producers' group.
pub const GROUP: &str = "BENCH_P";
/// Opaques start here, so that every one has ten digits.
pub const OPAQUE_FIRST: i32 = 1_000_000_000;

/// Fills `digits` with a number and its leading zeros.
pub fn write_decimal(mut number: u32, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// The queue offset and physical offset of a half message, which its commit must name.
pub struct HalfMessage {
    queue_offset: i64,
    physical_offset: i64,
}

impl HalfMessage {
    /// Reads the offsets from a send response. The message id ends with the physical offset.
    fn from_header(header: &[u8]) -> anyhow::Result<Self> {
        let queue_offset = number_after(header, &QUEUE_OFFSET)?;
        let id = MESSAGE_ID.find(header).map(|at| at + MESSAGE_ID.needle().len());
        let id = id.and_then(|at| header[at..].split(|byte| *byte == b'"').next()).unwrap_or_default();
        let digits = std::str::from_utf8(&id[id.len().saturating_sub(16)..])?;
        Ok(Self { queue_offset, physical_offset: i64::from_str_radix(digits, 16)? })
    }

    /// Appends the commit request for this half message.
    pub fn commit(&self, number: u32, out: &mut BytesMut) {
        frame::encode(&self.commit_request(number), out);
    }

    /// Builds the commit request for this half message.
    pub fn commit_request(&self, number: u32) -> RemotingCommand {
        let header = EndTransactionRequestHeader {
            topic: None,
            producer_group: GROUP.into(),
            tran_state_table_offset: self.queue_offset,
            commit_log_offset: self.physical_offset,
            commit_or_rollback: sys_flag::TRANSACTION_COMMIT,
            from_transaction_check: false,
            msg_id: "7F000001000A18B4AAC29A2B3C4D0000".into(),
            transaction_id: None,
        };
        let mut command = RemotingCommand::request_with(RequestCode::EndTransaction, &header);
        command.opaque = OPAQUE_FIRST + number as i32;
        command
    }
}

/// The fields of a reply that the generator reads.
pub struct Reply {
    /// Its request's opaque, less `OPAQUE_FIRST`.
    pub number: u32,
    /// Whether its code is that of success.
    pub ok: bool,
    /// The offsets of a stored half (uncommitted transactional) message.
    pub half: Option<HalfMessage>,
    /// The full response, if it is not a success.
    pub refusal: Option<RemotingCommand>,
}

/// Takes one complete response off `buffer`, if there is one. `is_half` tells whether the request with a given number
/// was a half message.
pub fn take_reply(buffer: &mut BytesMut, is_half: impl Fn(u32) -> bool) -> anyhow::Result<Option<Reply>> {
    if buffer.len() < 8 {
        return Ok(None);
    }
    let length = u32::from_be_bytes(buffer[..4].try_into()?) as usize;
    if buffer.len() < 4 + length {
        return Ok(None);
    }
    let header_len = (u32::from_be_bytes(buffer[4..8].try_into()?) & 0x00ff_ffff) as usize;
    let header = &buffer[8..8 + header_len];
    let number = (number_after(header, &OPAQUE)? - i64::from(OPAQUE_FIRST)) as u32;
    let ok = number_after(header, &CODE)? == 0;
    let half = if ok && is_half(number) { Some(HalfMessage::from_header(header)?) } else { None };
    if !ok {
        return Ok(Some(Reply { number, ok, half, refusal: frame::decode(buffer)? }));
    }
    buffer.advance(4 + length);
    Ok(Some(Reply { number, ok, half, refusal: None }))
}

fn number_after(header: &[u8], key: &Finder<'_>) -> anyhow::Result<i64> {
    let at = key.find(header).ok_or_else(|| anyhow::anyhow!("a response is missing a field"))?
        + key.needle().len();
    let digits = header[at..].iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'-').count();
    Ok(std::str::from_utf8(&header[at..at + digits])?.parse()?)
}
