//! One stored record as the store sees it: checked lengths, and the fields that its queue and key index need.
//!
//! It accepts more than a client does, for instance strings that are not UTF-8: everything in the log was acknowledged,
//! and a slave stores its master's bytes unchanged. The layout is that of RocketMQ's `MessageExtEncoder`.

use std::time::Duration;

use protocol::message::{self, MAGIC_V1, MAGIC_V2, RECORD_BYTES_MIN, RecordLayout, body_crc};
use protocol::{properties, sys_flag, tags};

use crate::index::KeyHash;

const BODY_CRC_AT: usize = 8;
const QUEUE_ID_AT: usize = 12;
const QUEUE_OFFSET_AT: usize = 20;
const PHYSICAL_OFFSET_AT: usize = 28;
const SYS_FLAG_AT: usize = 36;
const BORN_HOST_AT: usize = 48;

/// This many consecutive zeros in the properties indicate a write torn by a power cut.
const ZERO_RUN_BYTES: usize = 512;
/// Longer properties are not searched for a flipped bit: the time grows with the square of their length.
const BIT_SEARCH_BYTES_MAX: usize = 2048;

/// One record, borrowed.
#[derive(Debug, Clone, Copy)]
pub struct StoredRecord<'a> {
    /// The record's bytes, exactly.
    pub bytes: &'a [u8],
    /// The queue id.
    pub queue_id: u32,
    /// The stored queue offset.
    pub queue_offset: u64,
    /// The stored physical offset.
    pub physical_offset: u64,
    pub(crate) sys_flag: i32,
    /// When it was stored, in ms.
    pub store_timestamp: i64,
    pub(crate) body: &'a [u8],
    pub(crate) topic: &'a [u8],
    /// The text of its properties, which may begin with their checksum.
    pub properties: &'a [u8],
}

impl<'a> StoredRecord<'a> {
    /// Parses the record at the front of `bytes`; `None` if its lengths are inconsistent. Verifies no checksum.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let len = read_u32(bytes, 0)? as usize;
        let magic = read_u32(bytes, 4)?;
        if len < RECORD_BYTES_MIN || len > bytes.len() || (magic != MAGIC_V1 && magic != MAGIC_V2) {
            return None;
        }
        let bytes = &bytes[..len];
        let flag = read_u32(bytes, SYS_FLAG_AT)? as i32;
        let (store_timestamp_at, body_len_at) = (store_timestamp_at(flag), body_len_at(flag));
        // RocketMQ's clients stop decoding at a port above 65535.
        let ports = [store_timestamp_at - 4, body_len_at - 16];
        if ports.iter().any(|at| read_u32(bytes, *at).is_none_or(|port| port > u32::from(u16::MAX))) {
            return None;
        }
        let (body, rest) = split_field(bytes.get(body_len_at + 4..)?, read_u32(bytes, body_len_at)? as i32)?;
        let (topic, rest) = if magic == MAGIC_V1 {
            let (len, rest) = rest.split_first_chunk::<1>()?;
            split_field(rest, i32::from(len[0] as i8))?
        } else {
            let (len, rest) = rest.split_first_chunk::<2>()?;
            split_field(rest, i32::from(i16::from_be_bytes(*len)))?
        };
        let (len, rest) = rest.split_first_chunk::<2>()?;
        let (properties, rest) = split_field(rest, i32::from(i16::from_be_bytes(*len)))?;
        if !rest.is_empty() {
            return None;
        }
        Some(Self {
            bytes,
            queue_id: read_u32(bytes, QUEUE_ID_AT)?,
            queue_offset: read_u64(bytes, QUEUE_OFFSET_AT)?,
            physical_offset: read_u64(bytes, PHYSICAL_OFFSET_AT)?,
            sys_flag: flag,
            store_timestamp: read_u64(bytes, store_timestamp_at)? as i64,
            body,
            topic,
            properties,
        })
    }

    /// Whether the record is uncorrupted, as far as its checksums and its topic can tell.
    pub fn is_intact(&self) -> bool {
        self.has_intact_body() && (!self.has_checksum() || self.matches_checksum())
    }

    /// Whether either checksum shows that the record was fully written, even if it was corrupted later.
    pub(crate) fn was_fully_written(&self) -> bool {
        self.has_intact_body() || (self.has_checksum() && self.matches_checksum() && !has_zero_run(self.body))
    }

    fn has_intact_body(&self) -> bool {
        let has_topic = !self.topic.is_empty() && !self.topic.contains(&0);
        has_topic && body_crc_of(self.bytes) == Some(body_crc(self.body))
    }

    /// Whether it has a checksum for its head and its properties. The records of RocketMQ and of releases up to 0.9.0 have none.
    fn has_checksum(&self) -> bool {
        message::has_checksum(self.properties, self.physical_offset)
    }

    fn matches_checksum(&self) -> bool {
        message::matches_checksum(self.bytes, &self.parts(), self.physical_offset)
    }

    fn parts(&self) -> RecordLayout {
        let body_at = body_len_at(self.sys_flag) + 4;
        let properties_at = self.bytes.len() - self.properties.len();
        RecordLayout { body: body_at..body_at + self.body.len(), properties_at }
    }

    /// Whether the stored position differs from `position` by at most one flipped bit.
    pub(crate) fn position_matches_within_one_bit(&self, position: u64) -> bool {
        (self.physical_offset ^ position).count_ones() <= 1
    }

    /// Whether the properties, which may have no checksum, contain a run of zeros like a torn write. The store rejects
    /// such properties from producers, because recovery could not tell the two apart.
    pub(crate) fn has_zero_run(&self) -> bool {
        has_zero_run(self.properties)
    }

    /// Whether the properties end in a zero byte, which indicates a torn write. Only used for a log's last record.
    pub(crate) fn ends_in_zero(&self) -> bool {
        !self.properties.is_empty() && self.bytes.last() == Some(&0)
    }

    /// The topic; empty when it is not UTF-8, because no queue has an empty name.
    pub fn topic_text(&self) -> &'a str {
        std::str::from_utf8(self.topic).unwrap_or_default()
    }

    /// Whether the message is in a consume queue: half and rolled back messages are in none.
    pub(crate) fn has_consume_queue_entry(&self) -> bool {
        let transaction = sys_flag::transaction(self.sys_flag);
        transaction != sys_flag::TRANSACTION_PREPARED && transaction != sys_flag::TRANSACTION_ROLLBACK
    }

    /// The position of the half message that this record commits, unless the record is a redelivery.
    pub(crate) fn committed_half_offset(&self) -> Option<u64> {
        if sys_flag::transaction(self.sys_flag) != sys_flag::TRANSACTION_COMMIT {
            return None;
        }
        let store_host = if self.sys_flag & sys_flag::STORE_HOST_V6 == 0 { 8 } else { 20 };
        let reconsume_times_at = store_timestamp_at(self.sys_flag) + 8 + store_host;
        let is_first_delivery = read_u32(self.bytes, reconsume_times_at) == Some(0);
        if is_first_delivery { read_u64(self.bytes, reconsume_times_at + 4) } else { None }
    }

    /// The hash of the record's tags.
    pub fn tags_code(&self) -> i64 {
        IndexedProperties::parse(self.properties).tags_hash()
    }

    /// Whether the record's tags are corrupt, given the `tags_code` from its consume queue: one flipped bit in the
    /// properties explains the mismatch, and one in the code does not. In doubt the queue is blamed and the message is
    /// kept. Always false for checksummed properties.
    pub(crate) fn has_corrupt_tags(&self, tags_code: i64) -> bool {
        // A code of 0 proves nothing: a lost write also reads as zeros.
        let is_hash = tags_code != 0 && i32::try_from(tags_code).is_ok();
        let is_possible = is_hash && self.properties.len() <= BIT_SEARCH_BYTES_MAX;
        if !is_possible || self.has_checksum() || (self.tags_code() ^ tags_code).count_ones() <= 1 {
            return false;
        }
        let mut properties = self.properties.to_vec();
        (0..properties.len() * 8).any(|bit| {
            properties[bit / 8] ^= 1 << (bit % 8);
            let is_text = std::str::from_utf8(&properties).is_ok();
            let explains =
                is_text && StoredRecord { properties: &properties, ..*self }.tags_code() == tags_code;
            properties[bit / 8] ^= 1 << (bit % 8);
            explains
        })
    }

    /// Calls `visit` with the hash of each key, as [`KeyQuery::hash`](crate::KeyQuery::hash) computes it.
    pub fn for_each_key(&self, visit: impl FnMut(u64)) {
        IndexedProperties::parse(self.properties).for_each_key(KeyHash::for_topic(self.topic_text()), visit);
    }

    /// Whether it can be found by key.
    pub(crate) fn has_key_index_entries(&self) -> bool {
        sys_flag::transaction(self.sys_flag) != sys_flag::TRANSACTION_ROLLBACK
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct IndexedProperties<'a> {
    tags: Option<&'a str>,
    keys: Option<&'a str>,
    unique_key: Option<&'a str>,
    /// The unique key of the delayed message that this one deletes.
    deleted_key: Option<&'a str>,
    delay: Option<&'a str>,
}

impl<'a> IndexedProperties<'a> {
    /// Parses the properties in one pass. The last of repeated properties wins, as in Java's map.
    pub(crate) fn parse(properties: &'a [u8]) -> Self {
        let mut indexed = Self::default();
        for (name, value) in properties::utf8_parts(properties).flat_map(properties::iter) {
            match name {
                properties::TAGS => indexed.tags = Some(value),
                properties::KEYS => indexed.keys = Some(value),
                properties::UNIQ_KEY => indexed.unique_key = Some(value),
                properties::TIMER_DEL_UNIQKEY => {
                    indexed.deleted_key = Some(value.split_once('+').map_or(value, |(_topic, key)| key));
                }
                properties::DELAY => indexed.delay = Some(value),
                _ => {}
            }
        }
        indexed
    }

    /// The tags code for the consume queue: the hash of the tags, or the due time in a delay level's queue.
    pub(crate) fn tags_code(
        &self,
        is_delay_level_queue: bool,
        store_timestamp: i64,
        delay_levels: &[Duration],
    ) -> i64 {
        if is_delay_level_queue && let Some(level) = self.delay_level(delay_levels.len()) {
            let delay = delay_levels[level - 1].as_millis();
            return store_timestamp.saturating_add(i64::try_from(delay).unwrap_or(i64::MAX));
        }
        self.tags_hash()
    }

    pub(crate) fn tags_hash(&self) -> i64 {
        self.tags.map_or(0, tags::tags_code)
    }

    /// The 1-based delay level, capped at `level_max`.
    fn delay_level(&self, level_max: usize) -> Option<usize> {
        let level: i32 = self.delay?.trim().parse().ok()?;
        let level = usize::try_from(level).ok()?.min(level_max);
        (level > 0).then_some(level)
    }

    /// Calls `visit` with the hash of each key of the message.
    pub(crate) fn for_each_key(&self, topic: KeyHash, mut visit: impl FnMut(u64)) {
        if let Some(key) = self.unique_key {
            visit(topic.hash_key(key));
        }
        if let Some(key) = self.deleted_key.filter(|key| self.unique_key != Some(key)) {
            visit(topic.hash_key(key));
        }
        for key in self.keys.into_iter().flat_map(properties::keys) {
            visit(topic.hash_key(key));
        }
    }

    /// Whether the message can be found by this key.
    pub(crate) fn has_key(&self, key: &str) -> bool {
        self.unique_key == Some(key)
            || self.deleted_key == Some(key)
            || self.keys.into_iter().flat_map(properties::keys).any(|candidate| candidate == key)
    }
}

/// Fills in the checksum placeholder, if any, once the record's other fields are final.
#[inline]
pub(crate) fn fill_checksum(record: &mut [u8], position: u64) {
    if let Some(parts) = StoredRecord::parse(record).map(|record| record.parts()) {
        message::fill_checksum(record, &parts, position);
    }
}

/// The checksum of the body of the record whose first bytes are given.
pub(crate) fn body_crc_of(head: &[u8]) -> Option<u32> {
    read_u32(head, BODY_CRC_AT)
}

/// The store time of the record whose first bytes are given.
pub(crate) fn store_timestamp(head: &[u8]) -> Option<i64> {
    let flag = read_u32(head, SYS_FLAG_AT)? as i32;
    read_u64(head, store_timestamp_at(flag)).map(|timestamp| timestamp as i64)
}

/// This many bytes of a record contain its store time, whatever the size of its addresses.
pub(crate) const RECORD_HEAD_BYTES: usize = BORN_HOST_AT + 20 + 8;
const _: () = assert!(RECORD_HEAD_BYTES <= RECORD_BYTES_MIN, "every record has a head");

/// The field's offset in a record with this `sysFlag`. A host takes 8 bytes with IPv4, and 20 with IPv6.
fn store_timestamp_at(flag: i32) -> usize {
    BORN_HOST_AT + if flag & sys_flag::BORN_HOST_V6 == 0 { 8 } else { 20 }
}

fn body_len_at(flag: i32) -> usize {
    let store_host = if flag & sys_flag::STORE_HOST_V6 == 0 { 8 } else { 20 };
    // Store time, store host, reconsume times, prepared transaction offset.
    store_timestamp_at(flag) + 8 + store_host + 4 + 8
}

pub(crate) fn queue_offset(record: &[u8]) -> Option<u64> {
    read_u64(record, QUEUE_OFFSET_AT)
}

/// Overwrites a record's queue offset. No checksum covers it.
pub(crate) fn set_queue_offset(record: &mut [u8], offset: u64) {
    record[QUEUE_OFFSET_AT..QUEUE_OFFSET_AT + 8].copy_from_slice(&offset.to_be_bytes());
}

pub(crate) fn set_physical_offset(record: &mut [u8], position: u64) {
    record[PHYSICAL_OFFSET_AT..PHYSICAL_OFFSET_AT + 8].copy_from_slice(&position.to_be_bytes());
}

/// The properties of a record; no other field is checked.
pub(crate) fn properties_of(record: &[u8]) -> Option<&[u8]> {
    let at = body_len_at(read_u32(record, SYS_FLAG_AT)? as i32);
    let body = usize::try_from(read_u32(record, at)? as i32).ok()?;
    let rest = record.get((at + 4).checked_add(body)?..)?;
    let topic = if read_u32(record, 4)? == MAGIC_V1 {
        1 + usize::from(*rest.first()?)
    } else {
        2 + usize::from(u16::from_be_bytes(*rest.first_chunk()?))
    };
    let (len, properties) = rest.get(topic..)?.split_first_chunk()?;
    properties.get(..usize::from(u16::from_be_bytes(*len)))
}

fn split_field(bytes: &[u8], len: i32) -> Option<(&[u8], &[u8])> {
    bytes.split_at_checked(usize::try_from(len).ok()?)
}

pub(super) fn read_u32(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(super) fn read_u64(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn has_zero_run(bytes: &[u8]) -> bool {
    bytes.len() >= ZERO_RUN_BYTES && bytes.split(|byte| *byte != 0).any(|zeros| zeros.len() >= ZERO_RUN_BYTES)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use bytes::BytesMut;
    use proptest::prelude::*;
    use protocol::message::{MessageFields, MessageView, encode_record};

    use super::*;

    fn record(topic: &str, body: &[u8], properties: &str, host: &str) -> BytesMut {
        let host: SocketAddr = host.parse().unwrap();
        let mut fields = MessageFields::new(topic, 3, body, host, host);
        fields.properties = properties;
        let mut out = BytesMut::new();
        encode_record(&fields, &mut out).unwrap();
        out
    }

    #[test]
    fn a_record_torn_by_a_power_cut_is_not_intact() {
        let properties = format!("a\u{1}{}\u{2}", "x".repeat(2000));
        let whole = record("TopicA", b"body", &properties, "1.2.3.4:5");
        assert!(StoredRecord::parse(&whole).unwrap().is_intact());
        for (from, len, has_zero_run) in [(300, 511, false), (300, 512, true), (300, 1500, true)] {
            let mut torn = whole.clone();
            torn[from..from + len].fill(0);
            assert_eq!(StoredRecord::parse(&torn).unwrap().has_zero_run(), has_zero_run, "{len} zeros");
        }
        let mut no_topic = whole.clone();
        let topic_at = 88 + 4 + 1;
        no_topic[topic_at..topic_at + 6].fill(0);
        assert!(!StoredRecord::parse(&no_topic).unwrap().is_intact());
        let mut other_body = whole;
        other_body[88] ^= 1;
        assert!(!StoredRecord::parse(&other_body).unwrap().is_intact());
    }

    #[test]
    fn a_message_that_commits_a_transaction_names_its_half_message() {
        for host in ["127.0.0.1:10911", "[::1]:10911"] {
            let host: SocketAddr = host.parse().unwrap();
            let mut fields = MessageFields::new("TopicA", 0, b"body", host, host);
            fields.prepared_transaction_offset = 4711;
            let committing = [(8, 0, Some(4711)), (9, 0, Some(4711))];
            for (flag, attempts, expected) in
                [(0, 0, None), (4, 0, None), (12, 0, None), (8, 1, None)].into_iter().chain(committing)
            {
                (fields.sys_flag, fields.reconsume_times) = (flag, attempts);
                let mut out = BytesMut::new();
                encode_record(&fields, &mut out).unwrap();
                assert_eq!(
                    StoredRecord::parse(&out).unwrap().committed_half_offset(),
                    expected,
                    "flag {flag}"
                );
                assert_eq!(
                    MessageView::parse(&out).unwrap().committed_half_offset(),
                    expected,
                    "flag {flag}"
                );
            }
        }
    }

    proptest! {
        #[test]
        fn a_record_reads_as_protocol_reads_it(
            topic in "[a-zA-Z]{1,200}", body in prop::collection::vec(any::<u8>(), 0..300),
            properties in "[a-z]{0,40}", is_v6: bool,
        ) {
            let host = if is_v6 { "[::1]:10911" } else { "127.0.0.1:10911" };
            let bytes = record(&topic, &body, &properties, host);
            let view = MessageView::parse(&bytes).unwrap();
            let parsed = StoredRecord::parse(&bytes).unwrap();
            prop_assert_eq!(parsed.topic_text(), view.topic);
            prop_assert_eq!(parsed.properties, view.property_bytes);
            prop_assert_eq!((parsed.body, parsed.bytes), (view.body, view.bytes));
            prop_assert_eq!(i64::from(parsed.queue_id), i64::from(view.queue_id));
            prop_assert_eq!(store_timestamp(&bytes), Some(view.store_timestamp));
            prop_assert_eq!(properties_of(&bytes), Some(view.properties.as_bytes()));
            prop_assert!(parsed.is_intact());
        }

        #[test]
        fn random_bytes_make_no_record_and_no_panic(
            mut bytes in prop::collection::vec(any::<u8>(), 0..400), is_v2: bool, flag: u8,
        ) {
            if bytes.len() > 91 {
                let len = bytes.len() as u32;
                bytes[..4].copy_from_slice(&len.to_be_bytes());
                bytes[4..8].copy_from_slice(&(if is_v2 { MAGIC_V2 } else { MAGIC_V1 }).to_be_bytes());
                bytes[36..40].copy_from_slice(&u32::from(flag).to_be_bytes());
            }
            let _ = properties_of(&bytes);
            if let Some(record) = StoredRecord::parse(&bytes) {
                let _ = (record.is_intact(), record.has_zero_run(), record.ends_in_zero(), IndexedProperties::parse(record.properties));
            }
        }
    }
}
