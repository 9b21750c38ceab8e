//! A checksum over a record except its body, stored at the start of its properties
//! (docs/design/storage.md#every-read-is-verified).
//!
//! The format is `\x01#\x01`, the record's position, `\x01`, the CRC, and `\x02`. RocketMQ's brokers and clients skip
//! it as a malformed property.
//!
//! Invariant: a checksum applies only to the record whose position it names. So a checksum that any release has copied
//! into another record is ignored.

use std::ops::Range;

use data_encoding::HEXLOWER;

use super::encode::{QUEUE_OFFSET_AT, SYS_FLAG_AT};

/// Reserves space for the checksum, until [`fill_checksum`] overwrites it.
pub(super) const PLACEHOLDER: &[u8; CHECKSUM_BYTES] = b"\x01#\x01----------\x01--------\x02";
/// The bytes that the checksum adds to a record.
pub const CHECKSUM_BYTES: usize = 23;

/// The hexadecimal digits of the position's lowest 40 bits, and those of the CRC.
const POSITION_DIGITS: Range<usize> = 3..13;
const CRC_DIGITS: Range<usize> = 14..22;

/// Where the parts of a record are.
#[derive(Debug, Clone)]
pub struct RecordLayout {
    /// The body, which has a checksum of its own.
    pub body: Range<usize>,
    /// Where the properties begin.
    pub properties_at: usize,
}

/// Whether the properties of a stored record begin with a checksum for this position.
#[inline]
pub fn has_checksum(properties: &[u8], position: u64) -> bool {
    let name = 1..CRC_DIGITS.start;
    properties.len() >= CHECKSUM_BYTES && properties[name.clone()] == format_position(position)[name]
}

/// Fills in the checksum of the record at `position`, if it has a placeholder. No other field may change afterwards,
/// except the queue offset.
pub fn fill_checksum(record: &mut [u8], parts: &RecordLayout, position: u64) {
    if record[parts.properties_at..].starts_with(PLACEHOLDER) {
        let text = format_checksum(position, record_crc(record, parts));
        record[parts.properties_at..][..CHECKSUM_BYTES].copy_from_slice(&text);
    }
}

/// Verifies the checksum that [`has_checksum`] has found. A single flipped bit in the CRC digits is tolerated: then
/// only the checksum is corrupt.
pub fn matches_checksum(record: &[u8], parts: &RecordLayout, position: u64) -> bool {
    let stored = &record[parts.properties_at..][..CHECKSUM_BYTES];
    let expected = format_checksum(position, record_crc(record, parts));
    let wrong_bits =
        |range: Range<usize>| range.map(|at| (stored[at] ^ expected[at]).count_ones()).sum::<u32>();
    *stored == expected || (wrong_bits(0..CHECKSUM_BYTES) == 1 && wrong_bits(CRC_DIGITS) == 1)
}

/// The length of a leading checksum, for any position, or of its placeholder; otherwise 0.
#[inline]
pub(super) fn prefix_len(properties: &[u8]) -> usize {
    match properties.first_chunk::<CHECKSUM_BYTES>() {
        Some([1, between @ .., 2]) if !between.contains(&2) => CHECKSUM_BYTES,
        _ => 0,
    }
}

/// The CRC leaves out the body and the two offsets. A reader knows both offsets, and corrects them.
fn record_crc(record: &[u8], parts: &RecordLayout) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&record[..QUEUE_OFFSET_AT]);
    crc.update(&record[SYS_FLAG_AT..parts.body.start]);
    crc.update(&record[parts.body.end..parts.properties_at]);
    crc.update(&record[parts.properties_at + CHECKSUM_BYTES..]);
    crc.finalize()
}

#[inline]
fn format_checksum(position: u64, crc: u32) -> [u8; CHECKSUM_BYTES] {
    let mut text = format_position(position);
    HEXLOWER.encode_mut(&crc.to_be_bytes(), &mut text[CRC_DIGITS]);
    text
}

/// The placeholder with only the position filled in.
#[inline]
fn format_position(position: u64) -> [u8; CHECKSUM_BYTES] {
    let mut text = *PLACEHOLDER;
    HEXLOWER.encode_mut(&position.to_be_bytes()[3..], &mut text[POSITION_DIGITS]);
    text
}
