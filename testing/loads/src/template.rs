//! A send request that is encoded once and patched ("stamped") for each send.
//!
//! The generator must not be the bottleneck, so the request's ten-digit opaque, unique key and queue digit are
//! overwritten in place.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{SystemTime, UNIX_EPOCH};

use bench::frames::{GROUP, OPAQUE_FIRST, write_decimal};
use bytes::BytesMut;
use data_encoding::HEXUPPER;
use memchr::memmem;
use protocol::header::SendMessageRequestHeader;
use protocol::{RemotingCommand, RequestCode, frame, sys_flag};

/// The unique key before stamping. Its last 24 digits become the template's creation time, its number, and the
/// message's number.
const KEY: &str = "7F00000100000000000000000000000F";
const KEY_STAMPED: usize = 8;

/// One send request, ready to be stamped.
pub(crate) struct SendTemplate {
    bytes: Vec<u8>,
    opaque_at: usize,
    queue_at: usize,
    nth_at: usize,
    key_at: usize,
    stamped: u32,
}

impl SendTemplate {
    /// A V2 send as the Java client writes it: JSON header, auto-created topic, and a distinct UNIQ_KEY per message.
    /// The property `nth` cycles through 0 to 9 within each queue.
    pub(crate) fn send(topic: &str, body_bytes: usize, is_half: bool) -> Self {
        Self::send_with(topic, body_bytes, is_half, "")
    }

    /// Like [`Self::send`], with `more` properties.
    pub(crate) fn send_with(topic: &str, body_bytes: usize, is_half: bool, more: &str) -> Self {
        let mut properties = format!("UNIQ_KEY\u{1}{KEY}\u{2}WAIT\u{1}true\u{2}nth\u{1}0\u{2}{more}");
        if is_half {
            properties.push_str(&format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{GROUP}\u{2}"));
        }
        let header = SendMessageRequestHeader {
            producer_group: GROUP.into(),
            topic: topic.into(),
            default_topic: "TBW102".into(),
            default_topic_queue_nums: 8,
            queue_id: 9,
            sys_flag: if is_half { sys_flag::TRANSACTION_PREPARED } else { 0 },
            born_timestamp: 1_700_000_000_000,
            flag: 0,
            properties: Some(properties.as_str().into()),
            reconsume_times: Some(0),
            unit_mode: Some(false),
            max_reconsume_times: None,
            batch: Some(false),
            broker_name: None,
        };
        let mut command = RemotingCommand::request_with(RequestCode::SendMessageV2, &header)
            .with_body(vec![b'x'; body_bytes]);
        command.opaque = OPAQUE_FIRST;
        let mut out = BytesMut::new();
        frame::encode(&command, &mut out);
        let mut bytes = out.to_vec();
        let opaque_at = memmem::find(&bytes, b"\"opaque\":").expect("an encoded header has an opaque") + 9;
        let queue_at = memmem::find(&bytes, b"\"e\":\"9\"").expect("an encoded send has a queue id") + 5;
        let nth = b"nth\\u0001";
        let nth_at = memmem::find(&bytes, nth).expect("the property is there") + nth.len();
        let key_at = memmem::find(&bytes, KEY.as_bytes()).expect("the key is there");
        static TEMPLATES: AtomicU32 = AtomicU32::new(0);
        let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u32;
        let own = format!("{started:08X}{:08X}", TEMPLATES.fetch_add(1, Relaxed));
        bytes[key_at + 8..key_at + 24].copy_from_slice(own.as_bytes());
        Self { bytes, opaque_at, queue_at, nth_at, key_at, stamped: 0 }
    }

    /// The offset of `text` in each request, for callers that overwrite it.
    pub(crate) fn position_of(&self, text: &str) -> Option<usize> {
        memmem::find(&self.bytes, text.as_bytes())
    }

    /// Appends one request to `out`; `rotation` selects its queue.
    pub(crate) fn stamp(&mut self, number: u32, rotation: usize, out: &mut BytesMut) {
        let at = out.len();
        out.extend_from_slice(&self.bytes);
        write_decimal(OPAQUE_FIRST as u32 + number, &mut out[at + self.opaque_at..at + self.opaque_at + 10]);
        out[at + self.queue_at] = b'0' + (rotation % 8) as u8;
        out[at + self.nth_at] = b'0' + (rotation / 8 % 10) as u8;
        let key_end = at + self.key_at + KEY.len();
        HEXUPPER.encode_mut(&self.stamped.to_be_bytes(), &mut out[key_end - KEY_STAMPED..key_end]);
        self.stamped = self.stamped.wrapping_add(1);
    }
}
