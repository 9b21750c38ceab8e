//! An independent parser of one stored message, so that the code under test does not verify its own files.

use crate::history::Response;
use crate::workload::body;

/// Magic of a record, version 1 and 2.
pub(super) const RECORD_MAGICS: [u32; 2] = [0xdaa3_20a7, 0xdaa3_20ab];

/// One message, as far as checkers care.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    /// The topic.
    pub topic: String,
    /// The queue id.
    pub queue: u32,
    /// The queue offset.
    pub offset: u64,
    /// The physical offset stored in the record.
    pub physical: u64,
    /// The value in the body, or [`Response::GARBLED`].
    pub value: u64,
}

/// Reads the parts of a record that checkers need. The layout is RocketMQ's, big-endian; `None` if its lengths do not fit.
pub(super) fn parse(record: &[u8]) -> Option<StoredMessage> {
    parse_with_properties(record).map(|(message, _)| message)
}

fn parse_with_properties(record: &[u8]) -> Option<(StoredMessage, &[u8])> {
    let sys_flag = u32_at(record, 36)?;
    let born_host_bytes = if sys_flag & 0x10 == 0 { 8 } else { 20 };
    let store_host_bytes = if sys_flag & 0x20 == 0 { 8 } else { 20 };
    let body_length_at = 48 + born_host_bytes + 8 + store_host_bytes + 4 + 8;
    let body_length = u32_at(record, body_length_at)? as usize;
    let body_bytes = record.get(body_length_at + 4..body_length_at + 4 + body_length)?;
    let topic_at = body_length_at + 4 + body_length;
    let (topic_length, topic_at) = if u32_at(record, 4)? == RECORD_MAGICS[0] {
        (usize::from(*record.get(topic_at)?), topic_at + 1)
    } else {
        (usize::from(u16::from_be_bytes([*record.get(topic_at)?, *record.get(topic_at + 1)?])), topic_at + 2)
    };
    let topic = std::str::from_utf8(record.get(topic_at..topic_at + topic_length)?).ok()?;
    let message = StoredMessage {
        topic: topic.to_owned(),
        queue: u32_at(record, 12)?,
        offset: u64_at(record, 20)?,
        physical: u64_at(record, 28)?,
        value: body::decode(body_bytes).unwrap_or(Response::GARBLED),
    };
    Some((message, record.get(topic_at + topic_length + 2..).unwrap_or_default()))
}

/// The records of a pull's body, back to back; `None` if they do not fit it.
pub fn records(body: &[u8]) -> Option<Vec<StoredMessage>> {
    split_records(body)?.into_iter().map(parse).collect()
}

/// The light queues of a message, each with its offset there.
type LightOffsets = Vec<(String, u64)>;

/// Like [`records`], with the light queues and offsets from each record's properties.
pub fn light_records(body: &[u8]) -> Option<Vec<(StoredMessage, LightOffsets)>> {
    let with_offsets = |record| {
        let (message, properties) = parse_with_properties(record)?;
        let properties = std::str::from_utf8(properties).ok()?;
        let list = |name: &str| {
            let value =
                properties.split('\u{2}').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('\u{1}'));
            value.unwrap_or_default().split(',')
        };
        let light_offsets = list("INNER_MULTI_DISPATCH").zip(list("INNER_MULTI_QUEUE_OFFSET"));
        Some((
            message,
            light_offsets
                .filter_map(|(name, offset)| Some((name.to_owned(), offset.parse().ok()?)))
                .collect(),
        ))
    };
    split_records(body)?.into_iter().map(with_offsets).collect()
}

/// The bytes of each record of a pull's body; `None` if they do not fit it.
pub fn split_records(body: &[u8]) -> Option<Vec<&[u8]>> {
    let mut records = Vec::new();
    let mut at = 0;
    while at < body.len() {
        let size = u32_at(body, at)? as usize;
        let record = body.get(at..at + size).filter(|record| record.len() >= 8)?;
        records.push(record);
        at += size;
    }
    Some(records)
}

/// The big-endian number at `at`; 0 past the end.
pub(super) fn u32_or_zero(bytes: &[u8], at: usize) -> u32 {
    u32_at(bytes, at).unwrap_or(0)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}
