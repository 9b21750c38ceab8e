//! Encodes stored records. Physical offset, queue offset and store time are unknown until the append, when
//! `set_offsets_and_store_time` fills them in.

use std::net::SocketAddr;

use bytes::{BufMut, BytesMut};

use super::checksum::{self, CHECKSUM_BYTES};
use super::head::{MAGIC_V1, MAGIC_V2};
use super::view::{MessageView, body_crc};
use crate::error::MessageError;
use crate::properties::{PROPERTIES_BYTES_MAX, PROPERTY_SEPARATOR};
use crate::sys_flag::{BORN_HOST_V6, STORE_HOST_V6};

/// The longest topic that is stored as V1. Source: RocketMQ `MessageVersion`, `autoMessageVersionOnTopicLen`.
const TOPIC_BYTES_V1_MAX: usize = i8::MAX as usize;
/// A V2 topic's length field has 16 bits.
const TOPIC_BYTES_MAX: usize = i16::MAX as usize;
const BODY_BYTES_MAX: usize = crate::frame::FRAME_BYTES_MAX;

const QUEUE_ID_AT: usize = 12;
pub(super) const QUEUE_OFFSET_AT: usize = 20;
const PHYSICAL_OFFSET_AT: usize = 28;
pub(super) const SYS_FLAG_AT: usize = 36;
const BORN_HOST_AT: usize = 48;
/// The bytes before the body, with two IPv6 addresses.
const HEAD_BYTES_MAX: usize = BORN_HOST_AT + 20 + 8 + 20 + 4 + 8 + 4;

/// What a record is built from.
#[derive(Debug, Clone, Copy)]
pub struct MessageFields<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The queue.
    pub queue_id: i32,
    /// The application's flag.
    pub flag: i32,
    /// System bits; the encoder derives the two IPv6 bits from the hosts.
    pub sys_flag: i32,
    /// When the producer created the message, in Unix milliseconds.
    pub born_timestamp: i64,
    /// The producer's address.
    pub born_host: SocketAddr,
    /// The broker's address: it goes into the offset message id.
    pub store_host: SocketAddr,
    /// How often its consumption has failed.
    pub reconsume_times: i32,
    /// Physical offset of the half message.
    pub prepared_transaction_offset: i64,
    /// The body as received.
    pub body: &'a [u8],
    /// The producer's properties as received.
    pub properties: &'a str,
    /// The broker's own properties, stored after the producer's.
    pub broker_properties: &'a str,
}

impl<'a> MessageFields<'a> {
    /// The mandatory fields; everything else is 0 or empty.
    pub fn new(
        topic: &'a str,
        queue_id: i32,
        body: &'a [u8],
        born_host: SocketAddr,
        store_host: SocketAddr,
    ) -> Self {
        Self {
            topic,
            queue_id,
            flag: 0,
            sys_flag: 0,
            born_timestamp: 0,
            born_host,
            store_host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body,
            properties: "",
            broker_properties: "",
        }
    }

    /// Copies a stored message for another queue. The copy has only [`MessageView::properties`]; to keep all, replace
    /// them with [`MessageView::all_properties`].
    pub fn from_stored(
        original: &MessageView<'a>,
        topic: &'a str,
        queue_id: i32,
        store_host: SocketAddr,
    ) -> Self {
        Self {
            flag: original.flag,
            sys_flag: original.sys_flag,
            born_timestamp: original.born_timestamp,
            reconsume_times: original.reconsume_times,
            properties: original.properties,
            ..Self::new(topic, queue_id, original.body, original.born_host, store_host)
        }
    }

    fn is_v2(&self) -> bool {
        self.topic.len() > TOPIC_BYTES_V1_MAX
    }

    /// Whether a separator must be inserted between the producer's properties and the broker's.
    fn needs_separator(&self) -> bool {
        let (first, second) = (self.properties, self.broker_properties);
        !first.is_empty() && !second.is_empty() && !first.ends_with(PROPERTY_SEPARATOR)
    }

    fn properties_len(&self) -> usize {
        self.properties.len() + self.broker_properties.len() + usize::from(self.needs_separator())
    }
}

/// How long the record will be; refuses what does not fit its length fields.
pub fn record_len(fields: &MessageFields<'_>) -> Result<usize, MessageError> {
    if fields.topic.len() > TOPIC_BYTES_MAX {
        return Err(MessageError::TopicLength { len: fields.topic.len(), max: TOPIC_BYTES_MAX });
    }
    if fields.properties_len() > PROPERTIES_BYTES_MAX {
        return Err(MessageError::PropertiesLength {
            len: fields.properties_len(),
            max: PROPERTIES_BYTES_MAX,
        });
    }
    if fields.body.len() > BODY_BYTES_MAX {
        return Err(MessageError::BodyLength { len: fields.body.len(), max: BODY_BYTES_MAX });
    }
    let hosts = host_len(fields.born_host) + host_len(fields.store_host);
    let topic = if fields.is_v2() { 2 } else { 1 } + fields.topic.len();
    Ok(BORN_HOST_AT + hosts + 8 + 4 + 8 + 4 + fields.body.len() + topic + 2 + fields.properties_len())
}

/// Appends one record and returns its length. The body is copied once.
pub fn encode_record(fields: &MessageFields<'_>, out: &mut BytesMut) -> Result<usize, MessageError> {
    encode(fields, &[], out)
}

/// Like [`encode_record`], but adds a checksum placeholder unless the properties would become too long.
pub fn encode_with_checksum(fields: &MessageFields<'_>, out: &mut BytesMut) -> Result<usize, MessageError> {
    // Strip an old checksum: a client may resend the properties of a stored message.
    let properties = &fields.properties[checksum::prefix_len(fields.properties.as_bytes())..];
    let fields = MessageFields { properties, ..*fields };
    let checksum_fits = fields.properties_len() + CHECKSUM_BYTES <= PROPERTIES_BYTES_MAX;
    let placeholder: &[u8] = if checksum_fits { checksum::PLACEHOLDER } else { &[] };
    encode(&fields, placeholder, out)
}

/// Appends one record whose properties start with `placeholder`.
fn encode(fields: &MessageFields<'_>, placeholder: &[u8], out: &mut BytesMut) -> Result<usize, MessageError> {
    let len = record_len(fields)? + placeholder.len();
    out.reserve(len);
    let start = out.len();
    let mut head = [0; HEAD_BYTES_MAX];
    let mut remaining = &mut head[..];
    let rest = &mut remaining;
    put(rest, &(len as u32).to_be_bytes());
    put(rest, &(if fields.is_v2() { MAGIC_V2 } else { MAGIC_V1 }).to_be_bytes());
    put(rest, &body_crc(fields.body).to_be_bytes());
    put(rest, &fields.queue_id.to_be_bytes());
    put(rest, &fields.flag.to_be_bytes());
    put(rest, &[0; 8 + 8]); // queue offset, physical offset
    put(rest, &sys_flag(fields).to_be_bytes());
    put(rest, &fields.born_timestamp.to_be_bytes());
    put_host(rest, fields.born_host);
    put(rest, &[0; 8]); // store timestamp
    put_host(rest, fields.store_host);
    put(rest, &fields.reconsume_times.to_be_bytes());
    put(rest, &fields.prepared_transaction_offset.to_be_bytes());
    put(rest, &(fields.body.len() as i32).to_be_bytes());
    let unused = remaining.len();
    out.put_slice(&head[..HEAD_BYTES_MAX - unused]);
    out.put_slice(fields.body);
    if fields.is_v2() {
        out.put_u16(fields.topic.len() as u16);
    } else {
        out.put_u8(fields.topic.len() as u8);
    }
    out.put_slice(fields.topic.as_bytes());
    out.put_u16((placeholder.len() + fields.properties_len()) as u16);
    out.put_slice(placeholder);
    out.put_slice(fields.properties.as_bytes());
    if fields.needs_separator() {
        out.put_u8(PROPERTY_SEPARATOR as u8);
    }
    out.put_slice(fields.broker_properties.as_bytes());
    assert_eq!(out.len() - start, len, "record_len and encode_record describe one layout");
    Ok(len)
}

fn put(rest: &mut &mut [u8], bytes: &[u8]) {
    let (here, remaining) = std::mem::take(rest).split_at_mut(bytes.len());
    here.copy_from_slice(bytes);
    *rest = remaining;
}

/// Fills in the fields that only the log knows. `record` begins at the record's first byte; it may be longer.
pub fn set_offsets_and_store_time(
    record: &mut [u8],
    queue_offset: u64,
    physical_offset: u64,
    store_timestamp: i64,
) {
    let sys_flag = i32::from_be_bytes(record[SYS_FLAG_AT..SYS_FLAG_AT + 4].try_into().expect("four bytes"));
    let store_timestamp_at = BORN_HOST_AT + if sys_flag & BORN_HOST_V6 == 0 { 8 } else { 20 };
    record[QUEUE_OFFSET_AT..QUEUE_OFFSET_AT + 8].copy_from_slice(&queue_offset.to_be_bytes());
    record[PHYSICAL_OFFSET_AT..PHYSICAL_OFFSET_AT + 8].copy_from_slice(&physical_offset.to_be_bytes());
    record[store_timestamp_at..store_timestamp_at + 8].copy_from_slice(&store_timestamp.to_be_bytes());
}

/// Overwrites a record's queue id and queue offset.
pub fn patch_queue_position(record: &mut [u8], queue_id: i32, queue_offset: u64) {
    record[QUEUE_ID_AT..QUEUE_ID_AT + 4].copy_from_slice(&queue_id.to_be_bytes());
    record[QUEUE_OFFSET_AT..QUEUE_OFFSET_AT + 8].copy_from_slice(&queue_offset.to_be_bytes());
}

/// Reads only the physical offset of a record.
pub fn physical_offset(record: &[u8]) -> Option<u64> {
    let bytes = record.get(PHYSICAL_OFFSET_AT..)?.first_chunk()?;
    Some(u64::from_be_bytes(*bytes))
}

/// Sets how often a stored message was delivered before.
pub fn patch_reconsume_times(record: &mut [u8], times: u32) {
    let sys_flag = i32::from_be_bytes(record[SYS_FLAG_AT..SYS_FLAG_AT + 4].try_into().expect("four bytes"));
    let host = |flag| if sys_flag & flag == 0 { 8 } else { 20 };
    let at = BORN_HOST_AT + host(BORN_HOST_V6) + 8 + host(STORE_HOST_V6);
    record[at..at + 4].copy_from_slice(&times.to_be_bytes());
}

fn sys_flag(fields: &MessageFields<'_>) -> i32 {
    let born = if fields.born_host.is_ipv6() { BORN_HOST_V6 } else { 0 };
    let store = if fields.store_host.is_ipv6() { STORE_HOST_V6 } else { 0 };
    fields.sys_flag & !(BORN_HOST_V6 | STORE_HOST_V6) | born | store
}

fn host_len(host: SocketAddr) -> usize {
    if host.is_ipv6() { 20 } else { 8 }
}

fn put_host(rest: &mut &mut [u8], host: SocketAddr) {
    match host {
        SocketAddr::V4(host) => put(rest, &host.ip().octets()),
        SocketAddr::V6(host) => put(rest, &host.ip().octets()),
    }
    put(rest, &u32::from(host.port()).to_be_bytes());
}

#[cfg(test)]
#[path = "encode_tests.rs"]
mod tests;
