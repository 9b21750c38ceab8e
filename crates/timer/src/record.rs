//! The timer store's record format, which is the same in the journal, in memory and in a sorted run. Sizes are in bytes.
//!
//! ```text
//! crc32 of all that follows 4 | length of key and body 4 | length of key 2 | kind 1 | 0 | due time 8 | position 8 | key | body
//! ```

use bytes::Bytes;

use crate::TimerError;

/// The bytes before the key.
pub(crate) const HEADER_BYTES: usize = 28;

/// The bytes of the checksum, which covers all that follows.
pub(crate) const CRC_BYTES: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RecordKind {
    /// A recall: cancels the earlier timers with this due time and key. With a body, it cancels only one, with that
    /// fingerprint.
    Cancel = 0,
    /// A message to be delivered.
    Timer = 1,
    /// Journal only: timers up to this sort key were delivered. The body has
    /// `DeliveredRange::added_up_to_position`, and the positions of the recalls that have cancelled their one timer.
    Delivered = 2,
    /// Journal only: the log was read up to this position. The body has the `LogRange`.
    Checkpoint = 3,
}

/// The delivery order: by due time, then recalls first, then by log position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SortKey {
    pub(crate) due_ms: i64,
    pub(crate) kind: RecordKind,
    pub(crate) position: u64,
}

/// An encoded record.
#[derive(Debug, Clone)]
pub(crate) struct TimerRecord(Bytes);

impl TimerRecord {
    pub(crate) fn new(sort_key: SortKey, key: &[u8], body: &[u8]) -> Result<Self, TimerError> {
        let too_large = || TimerError::TooLarge { key: key.len(), message: body.len() };
        let key_bytes = u16::try_from(key.len()).map_err(|_| too_large())?;
        let bytes = i32::try_from(key.len() + body.len()).map_err(|_| too_large())?;
        let mut out = Vec::with_capacity(HEADER_BYTES + key.len() + body.len());
        out.extend_from_slice(&[0; 4]);
        out.extend_from_slice(&bytes.to_le_bytes());
        out.extend_from_slice(&key_bytes.to_le_bytes());
        out.extend_from_slice(&[sort_key.kind as u8, 0]);
        out.extend_from_slice(&sort_key.due_ms.to_le_bytes());
        out.extend_from_slice(&sort_key.position.to_le_bytes());
        out.extend_from_slice(key);
        out.extend_from_slice(body);
        let crc = crc32fast::hash(&out[4..]);
        out[..4].copy_from_slice(&crc.to_le_bytes());
        Ok(Self(out.into()))
    }

    /// The record at `at`, without checking its CRC; see [`TimerRecord::is_intact`].
    pub(crate) fn read(bytes: &Bytes, at: usize) -> Option<Self> {
        let (_, len) = parse_header(bytes, at)?;
        Some(Self(bytes.slice(at..at + len)))
    }

    /// Whether the record matches its checksum.
    pub(crate) fn is_intact(&self) -> bool {
        crc32fast::hash(&self.0[CRC_BYTES..]) == self.crc()
    }

    pub(crate) fn crc(&self) -> u32 {
        u32::from_le_bytes([self.0[0], self.0[1], self.0[2], self.0[3]])
    }

    pub(crate) fn sort_key(&self) -> Option<SortKey> {
        parse_header(&self.0, 0).map(|(sort_key, _)| sort_key)
    }

    pub(crate) fn key(&self) -> Bytes {
        self.0.slice(HEADER_BYTES..self.body_start())
    }

    pub(crate) fn body(&self) -> Bytes {
        self.0.slice(self.body_start()..)
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    fn body_start(&self) -> usize {
        HEADER_BYTES + usize::from(u16::from_le_bytes([self.0[8], self.0[9]]))
    }
}

/// The sort key and total length of the record at `at`; `None` if the header is implausible.
pub(crate) fn parse_header(bytes: &[u8], at: usize) -> Option<(SortKey, usize)> {
    let rest = bytes.get(at..)?;
    let (header, _) = rest.split_first_chunk::<HEADER_BYTES>()?;
    let word = |from: usize| <[u8; 8]>::try_from(&header[from..from + 8]).ok();
    let body = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
    let key = u16::from_le_bytes([header[8], header[9]]);
    let kind = match header[10..12] {
        [0, 0] => RecordKind::Cancel,
        [1, 0] => RecordKind::Timer,
        [2, 0] => RecordKind::Delivered,
        [3, 0] => RecordKind::Checkpoint,
        _ => return None,
    };
    let len = HEADER_BYTES + body as usize;
    let sort_key =
        SortKey { due_ms: i64::from_le_bytes(word(12)?), kind, position: u64::from_le_bytes(word(20)?) };
    (len <= rest.len() && u32::from(key) <= body).then_some((sort_key, len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_a_record_are_those_of_version_1() {
        let sort_key = SortKey { due_ms: 0x0102, kind: RecordKind::Timer, position: 7 };
        let record = TimerRecord::new(sort_key, b"key", b"body").unwrap();
        let rest = [7, 0, 0, 0, 3, 0, 1, 0, 2, 1, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!(record.bytes()[4..28], rest);
        assert_eq!(&record.bytes()[28..], b"keybody");
        assert!(record.is_intact());
        assert_eq!(
            (record.sort_key(), &record.key()[..], &record.body()[..]),
            (Some(sort_key), &b"key"[..], &b"body"[..])
        );
    }

    #[test]
    fn a_torn_record_is_absent_or_fails_its_checksum() {
        let sort_key = SortKey { due_ms: 5, kind: RecordKind::Cancel, position: 7 };
        let record = TimerRecord::new(sort_key, b"key", b"").unwrap();
        for len in 0..record.bytes().len() {
            let torn = Bytes::copy_from_slice(&record.bytes()[..len]);
            assert!(TimerRecord::read(&torn, 0).is_none());
            let mut zeroed = record.bytes().to_vec();
            zeroed[len..].fill(0);
            let zeroed = Bytes::from(zeroed);
            assert!(TimerRecord::read(&zeroed, 0).is_none_or(|read| !read.is_intact()), "{len}");
        }
    }
}
