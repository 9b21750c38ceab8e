//! Send requests, encoded once per topic and patched for each send.
//!
//! Encoding a request would cost more than everything else that a producer does; patching overwrites a few digits.

use std::time::Duration;

use auth::Credentials;
use bytes::BytesMut;
use memchr::memmem;
use protocol::header::SendMessageRequestHeader;
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::{Header, RemotingCommand, RequestCode, frame, sys_flag};

use super::stamp::{KEY_DIGITS, MessageStamp};
use crate::frames::{GROUP, OPAQUE_FIRST, write_decimal};

/// The placeholder key. It cannot occur in a body, which has only letters.
const KEY: &str = "00000000000000000000000000000000";
const _: () = assert!(KEY.len() == KEY_DIGITS);
/// A placeholder as wide as the largest queue id.
const QUEUE: i32 = 99_999;
const QUEUE_DIGITS: usize = 5;
const OPAQUE_DIGITS: usize = 10;

/// The parameters of each send request.
#[derive(Debug, Clone, Default)]
pub(crate) struct RequestShape {
    /// Message body size, in bytes.
    pub(crate) size: usize,
    /// Messages per request.
    pub(crate) batch: u32,
    /// Whether the request gets no response.
    pub(crate) is_one_way: bool,
    /// Whether each message is a transaction.
    pub(crate) is_half: bool,
    /// How long after the send the broker delivers the message.
    pub(crate) delay: Option<Duration>,
}

impl RequestShape {
    /// The delay in microseconds; 0 without one.
    pub(crate) fn delay_us(&self) -> u64 {
        self.delay.unwrap_or_default().as_micros() as u64
    }
}

/// The encoded request for one topic.
#[derive(Debug)]
pub(crate) struct SendTemplate {
    bytes: Vec<u8>,
    opaque_at: usize,
    queue_at: usize,
    keys_at: Vec<usize>,
}

impl SendTemplate {
    /// Encodes the request as the Java client does, with a JSON header.
    pub(crate) fn new(topic: &str, shape: &RequestShape) -> anyhow::Result<Self> {
        let mut properties = format!("UNIQ_KEY\u{1}{KEY}\u{2}WAIT\u{1}true\u{2}");
        if shape.is_half {
            properties.push_str(&format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}{GROUP}\u{2}"));
        }
        if let Some(delay) = shape.delay {
            properties.push_str(&format!("TIMER_DELAY_MS\u{1}{}\u{2}", delay.as_millis()));
        }
        let mut body = BytesMut::from(&letters(shape.size)[..]);
        let is_batch = shape.batch > 1;
        if is_batch {
            let message = BatchMessage { flag: 0, body: &body.split(), properties: &properties };
            for _ in 0..shape.batch {
                encode_batch_message(&message, &mut body)?;
            }
            properties = "WAIT\u{1}true\u{2}".to_owned();
        }
        let header = SendMessageRequestHeader {
            producer_group: GROUP.into(),
            topic: topic.into(),
            default_topic: "TBW102".into(),
            default_topic_queue_nums: 8,
            queue_id: QUEUE,
            sys_flag: if shape.is_half { sys_flag::TRANSACTION_PREPARED } else { 0 },
            born_timestamp: 1_700_000_000_000,
            properties: Some(properties.as_str().into()),
            reconsume_times: Some(0),
            unit_mode: Some(false),
            batch: Some(is_batch),
            ..SendMessageRequestHeader::default()
        };
        let code = if is_batch { RequestCode::SendBatchMessage } else { RequestCode::SendMessageV2 };
        Ok(Self::encode(code, &header, body, shape.is_one_way))
    }

    fn encode(code: RequestCode, header: &impl Header, body: BytesMut, is_one_way: bool) -> Self {
        let mut command = RemotingCommand::request_with(code, header).with_body(body);
        command.opaque = OPAQUE_FIRST;
        if is_one_way {
            command.mark_oneway();
        }
        let mut encoded = BytesMut::new();
        frame::encode(&command, &mut encoded);
        let after = |text: &str| {
            memmem::find(&encoded, text.as_bytes()).expect("an encoded send has this field") + text.len()
        };
        let opaque_at = after("\"opaque\":");
        let queue_at = after(&format!("\"e\":\"{QUEUE}")) - QUEUE_DIGITS;
        let keys_at = memmem::find_iter(&encoded, KEY).collect();
        Self { bytes: encoded.to_vec(), opaque_at, queue_at, keys_at }
    }

    /// The size of each request.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Appends a request. The messages of a batch get consecutive sequences, starting with the stamp's.
    pub(crate) fn write(&self, number: u32, queue: u32, mut stamp: MessageStamp, out: &mut BytesMut) {
        let at = out.len();
        out.extend_from_slice(&self.bytes);
        let frame = &mut out[at..];
        write_decimal(OPAQUE_FIRST as u32 + number, &mut frame[self.opaque_at..][..OPAQUE_DIGITS]);
        write_decimal(queue, &mut frame[self.queue_at..][..QUEUE_DIGITS]);
        for key_at in &self.keys_at {
            frame[*key_at..][..KEY_DIGITS].copy_from_slice(&stamp.digits());
            stamp.sequence = stamp.sequence.wrapping_add(1);
        }
    }

    /// Like [`Self::write`], but signs the request.
    pub(crate) fn write_signed(
        &self,
        number: u32,
        queue: u32,
        stamp: MessageStamp,
        credentials: &Credentials,
        out: &mut BytesMut,
    ) -> anyhow::Result<()> {
        let mut unsigned = BytesMut::with_capacity(self.bytes.len());
        self.write(number, queue, stamp, &mut unsigned);
        if let Some(mut command) = frame::decode(&mut unsigned)? {
            credentials.sign(&mut command);
            frame::encode(&command, out);
        }
        Ok(())
    }
}

/// A pseudo-random body, so that compression in links or file systems does not skew the results.
fn letters(count: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let letter = |_| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        b'a' + (state >> 33) as u8 % 26
    };
    (0..count).map(letter).collect()
}

#[cfg(test)]
mod tests {
    use protocol::message::batch_messages;
    use protocol::properties;

    use super::*;

    const STAMP: MessageStamp = MessageStamp { run: 7, producer: 1, due: 1_000, sequence: 41 };

    fn written(shape: &RequestShape) -> RemotingCommand {
        let mut out = BytesMut::new();
        SendTemplate::new("T", shape).unwrap().write(12, 345, STAMP, &mut out);
        let command = frame::decode(&mut out).unwrap().unwrap();
        assert!(out.is_empty());
        command
    }

    #[test]
    fn a_request_has_its_number_queue_and_stamp() {
        let shape = RequestShape {
            size: 100,
            batch: 1,
            delay: Some(Duration::from_secs(2)),
            ..RequestShape::default()
        };
        let command = written(&shape);
        assert_eq!((command.opaque, command.body.len()), (OPAQUE_FIRST + 12, 100));
        let header: SendMessageRequestHeader = command.header().unwrap();
        let text = header.properties.unwrap();
        assert_eq!((header.queue_id, header.batch), (345, Some(false)));
        assert_eq!(MessageStamp::read(properties::get(&text, "UNIQ_KEY").unwrap()), Some(STAMP));
        assert_eq!(properties::get(&text, "TIMER_DELAY_MS"), Some("2000"));
    }

    #[test]
    fn the_messages_of_a_batch_have_keys_of_their_own() {
        let command =
            written(&RequestShape { size: 10, batch: 3, is_one_way: true, ..RequestShape::default() });
        assert!(command.is_oneway());
        assert_eq!(command.request_code(), Some(RequestCode::SendBatchMessage));
        let sequences = batch_messages(&command.body).map(|message| {
            let message = message.unwrap();
            assert_eq!(message.body.len(), 10);
            MessageStamp::read(properties::get(message.properties, "UNIQ_KEY").unwrap()).unwrap().sequence
        });
        assert_eq!(sequences.collect::<Vec<_>>(), [41, 42, 43]);
    }

    #[test]
    fn a_signature_covers_what_was_stamped() {
        let credentials = Credentials::new("user", "secret");
        let mut out = BytesMut::new();
        let template =
            SendTemplate::new("T", &RequestShape { size: 10, batch: 1, ..RequestShape::default() }).unwrap();
        template.write_signed(12, 345, STAMP, &credentials, &mut out).unwrap();
        let command = frame::decode(&mut out).unwrap().unwrap();
        assert!(auth::SigningKey::new("secret").verify_request(&command));
        assert_eq!(command.opaque, OPAQUE_FIRST + 12);
    }
}
