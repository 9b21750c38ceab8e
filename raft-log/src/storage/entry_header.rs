//! The header of each log entry.
//!
//! It starts like any RocketMQ commit-log record (total size, magic), so that one reader can scan every log.
//! All numbers are big-endian. The body belongs to the proposer, and is not read here.
//!
//! ```text
//!  0 u32 total size, header and body     16 u64 index          48 u32 count of records in the body
//!  4 u32 magic                           24 u64 term           52 u32 checksum of the entry before
//!  8 u32 crc32c of bytes 12..total       32 u64 leader's node  56 u64 store timestamp, ms, leader's clock
//! 12 u8 version, u8 kind, u16 zero       40 u64 own position   64 body
//! ```

use crate::error::LogError;

/// The size of an entry header.
pub const ENTRY_HEADER_BYTES: usize = 64;

/// The magic of an entry header ("TRIR"); no message and no filler of RocketMQ has it.
pub const ENTRY_HEADER_MAGIC: u32 = 0x5452_4952;

/// The position of the kind in an entry header.
pub const ENTRY_KIND_OFFSET: usize = 13;

/// The magic of the filler (padding) at a segment's end. Source: RocketMQ 5.3.3 `CommitLog.BLANK_MAGIC_CODE`.
pub const FILLER_MAGIC: u32 = 0xCBD4_3194;

/// The length of a filler's size and magic; this much space always remains after an entry. Source: RocketMQ 5.3.3
/// `CommitLog.END_FILE_MIN_BLANK_LENGTH`.
pub const FILLER_BYTES: usize = 8;

/// The version of the entries; a member with another one is refused.
pub const FORMAT_VERSION: u8 = 1;

const CRC_START: usize = 12;
const _: () = assert!(ENTRY_HEADER_BYTES == 56 + 8, "the store timestamp is the last word");

/// The kind of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// A new leader's first entry; without a body.
    Blank,
    /// A batch of records as the proposers encoded them.
    Records,
    /// A change of the group's members; its body belongs to this crate.
    Membership,
    /// One command of the broker, such as a metadata change.
    System,
}

impl EntryKind {
    /// The kind's byte in an entry header.
    pub const fn number(self) -> u8 {
        match self {
            Self::Blank => 0,
            Self::Records => 1,
            Self::Membership => 2,
            Self::System => 3,
        }
    }

    fn from_number(number: u8) -> Option<Self> {
        match number {
            0 => Some(Self::Blank),
            1 => Some(Self::Records),
            2 => Some(Self::Membership),
            3 => Some(Self::System),
            _ => None,
        }
    }
}

/// Identifies an entry: the leader that appended it, and its index in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
pub struct EntryId {
    /// The leader's term.
    pub term: u64,
    /// The leader's node.
    pub node: u64,
    /// The index in the log.
    pub index: u64,
}

/// An entry header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryHeader {
    /// Size of entry header and body.
    pub total_bytes: u32,
    /// Checksum of everything after this field.
    pub crc: u32,
    /// The kind of the entry.
    pub kind: EntryKind,
    /// The entry's term, leader and index.
    pub id: EntryId,
    /// Where the entry header starts in the log.
    pub position: u64,
    /// How many records the body holds.
    pub count: u32,
    /// The checksum of the entry before; 0 for the first of a log.
    pub previous_crc: u32,
    /// The leader's clock when it appended, in milliseconds.
    pub timestamp: u64,
}

impl EntryHeader {
    /// Encodes the header for a body given in parts, and sets `total_bytes` and `crc`.
    pub fn encode<'a>(&mut self, body: impl Iterator<Item = &'a [u8]> + Clone) -> [u8; ENTRY_HEADER_BYTES] {
        let body_bytes: usize = body.clone().map(<[u8]>::len).sum();
        let total = ENTRY_HEADER_BYTES + body_bytes;
        assert!(u32::try_from(total).is_ok(), "oversized proposals are refused before they are encoded");
        self.total_bytes = total as u32;
        let mut bytes = [0; ENTRY_HEADER_BYTES];
        bytes[0..4].copy_from_slice(&self.total_bytes.to_be_bytes());
        bytes[4..8].copy_from_slice(&ENTRY_HEADER_MAGIC.to_be_bytes());
        bytes[12] = FORMAT_VERSION;
        bytes[ENTRY_KIND_OFFSET] = self.kind.number();
        bytes[16..24].copy_from_slice(&self.id.index.to_be_bytes());
        bytes[24..32].copy_from_slice(&self.id.term.to_be_bytes());
        bytes[32..40].copy_from_slice(&self.id.node.to_be_bytes());
        bytes[40..48].copy_from_slice(&self.position.to_be_bytes());
        bytes[48..52].copy_from_slice(&self.count.to_be_bytes());
        bytes[52..56].copy_from_slice(&self.previous_crc.to_be_bytes());
        bytes[56..64].copy_from_slice(&self.timestamp.to_be_bytes());
        let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
        digest.update(&bytes[CRC_START..]);
        for part in body {
            digest.update(part);
        }
        self.crc = digest.finalize() as u32;
        bytes[8..12].copy_from_slice(&self.crc.to_be_bytes());
        bytes
    }

    /// Reads an entry header without its body; `None` when these bytes are not one.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let head: &[u8; ENTRY_HEADER_BYTES] = bytes.first_chunk()?;
        let is_entry =
            read_u32(head, 4) == ENTRY_HEADER_MAGIC && head[12] == FORMAT_VERSION && head[14..16] == [0, 0];
        let total = read_u32(head, 0);
        if !is_entry || (total as usize) < ENTRY_HEADER_BYTES {
            return None;
        }
        Some(Self {
            total_bytes: total,
            crc: read_u32(head, 8),
            kind: EntryKind::from_number(head[ENTRY_KIND_OFFSET])?,
            id: EntryId { index: read_u64(head, 16), term: read_u64(head, 24), node: read_u64(head, 32) },
            position: read_u64(head, 40),
            count: read_u32(head, 48),
            previous_crc: read_u32(head, 52),
            timestamp: read_u64(head, 56),
        })
    }

    /// Reads and checks a whole entry, body included.
    pub fn check(bytes: &[u8]) -> Result<Self, LogError> {
        let Some(header) = Self::decode(bytes) else { return Err(LogError::EntryUnreadable) };
        let matches = header.total_bytes as usize == bytes.len() && crc32c(&bytes[CRC_START..]) == header.crc;
        if matches {
            Ok(header)
        } else {
            Err(LogError::EntryChecksum { index: header.id.index, position: header.position })
        }
    }
}

pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

/// Whether these bytes differ from an intact entry by at most one bit, outside its size and magic. A torn write does not look
/// like that.
pub(crate) fn is_one_bit_off(bytes: &[u8]) -> bool {
    /// The Castagnoli polynomial, reflected.
    const POLYNOMIAL: u32 = 0x82F6_3B78;
    let Some(head) = bytes.first_chunk::<ENTRY_HEADER_BYTES>() else { return false };
    let difference = crc32c(&bytes[CRC_START..]) ^ read_u32(head, 8);
    // How each bit changes the checksum, from the last one backwards.
    let changes = std::iter::successors(Some(POLYNOMIAL), |crc| Some((crc >> 1) ^ (POLYNOMIAL * (crc & 1))));
    difference.count_ones() <= 1
        || changes.take(8 * (bytes.len() - CRC_START)).any(|change| change == difference)
}

/// The filler's two words for a segment that has `left` bytes left.
pub(crate) fn filler(left: u64) -> [u8; FILLER_BYTES] {
    let mut bytes = [0; FILLER_BYTES];
    bytes[..4].copy_from_slice(&(left as u32).to_be_bytes());
    bytes[4..].copy_from_slice(&FILLER_MAGIC.to_be_bytes());
    bytes
}

pub(crate) fn is_filler(bytes: &[u8]) -> bool {
    bytes.len() >= FILLER_BYTES && bytes[4..8] == FILLER_MAGIC.to_be_bytes()
}

/// Where an entry of `total` bytes starts when the log ends at `end`: there, or in the next segment after a filler.
/// Follows RocketMQ's rule, so that its readers agree: an entry leaves space for a filler.
pub(crate) fn entry_position(end: u64, total: u64, segment_bytes: u64) -> u64 {
    let left = segment_bytes - end % segment_bytes;
    if total + FILLER_BYTES as u64 > left && left < segment_bytes { end + left } else { end }
}

fn read_u32(bytes: &[u8; ENTRY_HEADER_BYTES], at: usize) -> u32 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

fn read_u64(bytes: &[u8; ENTRY_HEADER_BYTES], at: usize) -> u64 {
    u64::from(read_u32(bytes, at)) << 32 | u64::from(read_u32(bytes, at + 4))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn header(kind: EntryKind) -> EntryHeader {
        let id = EntryId { term: 7, node: 2, index: 41 };
        let (position, timestamp) = (0x1_0000_0203, 1_700_000_000_000);
        EntryHeader {
            total_bytes: 0,
            crc: 0,
            kind,
            id,
            position,
            count: 3,
            previous_crc: 0xdead_beef,
            timestamp,
        }
    }

    #[test]
    fn the_bytes_of_an_entry_header_never_change() {
        let mut header = header(EntryKind::Records);
        let bytes = header.encode([b"ab".as_slice(), b"c"].into_iter());
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            format!(
                "00000043{}{:08x}01010000{}{}{}{}{}deadbeef{}",
                "54524952",
                header.crc,
                "0000000000000029",
                "0000000000000007",
                "0000000000000002",
                "0000000100000203",
                "00000003",
                "0000018bcfe56800",
            )
        );
        assert_eq!(header.crc, crc32c(&[&bytes[12..], b"abc"].concat()));
    }

    #[test]
    fn crc32c_is_the_castagnoli_one() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
    }

    #[test]
    fn an_entry_that_leaves_no_space_for_a_filler_goes_to_the_next_segment() {
        assert_eq!(entry_position(0, 92, 100), 0);
        assert_eq!(entry_position(0, 93, 100), 0, "an entry at a segment's start has no better place");
        assert_eq!(entry_position(30, 62, 100), 30);
        assert_eq!(entry_position(30, 63, 100), 100);
        assert_eq!(entry_position(100, 64, 100), 100);
    }

    proptest! {
        #[test]
        fn what_was_encoded_is_decoded_and_any_flipped_bit_is_found(
            body in proptest::collection::vec(any::<u8>(), 0..300), at in any::<prop::sample::Index>(), bit in 0..8_u8,
        ) {
            let mut written = header(EntryKind::System);
            let mut bytes = written.encode([body.as_slice()].into_iter()).to_vec();
            bytes.extend_from_slice(&body);
            prop_assert_eq!(EntryHeader::check(&bytes).unwrap(), written);
            let at = at.index(bytes.len());
            bytes[at] ^= 1 << bit;
            prop_assert!(EntryHeader::check(&bytes).is_err() && is_one_bit_off(&bytes));
        }

        #[test]
        fn no_bytes_make_decoding_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = EntryHeader::check(&bytes);
            let _ = is_filler(&bytes);
        }
    }
}
