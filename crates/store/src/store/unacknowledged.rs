//! Estimates which messages at the log's tail a crashed broker may not have acknowledged.

use std::ops::Range;

use disk::Segments;

use super::MessageStore;
use crate::commit_log::{LogReader, next_record_after};
use crate::error::StoreError;

/// A send waits about this long for its outcome, in milliseconds.
const SEND_TIMEOUT_MS: i64 = 2_500;
/// The initial and the maximum number of log bytes to scan.
const SCAN_BYTES: Range<u64> = 1 << 20..64 << 20;

impl MessageStore {
    /// The start of the messages before `position` that the last run may not have acknowledged; `position` after a
    /// clean close.
    pub fn unacknowledged_before(&self, position: u64) -> Result<u64, StoreError> {
        if self.is_after_crash { search(&self.state.segments, position, SCAN_BYTES) } else { Ok(position) }
    }
}

/// A position before `end` that precedes all messages stored within `SEND_TIMEOUT_MS` of the newest one, as far as the scan
/// reaches. It may include some older ones.
fn search(segments: &Segments, end: u64, read: Range<u64>) -> Result<u64, StoreError> {
    let mut bytes = read.start;
    loop {
        let from = end.saturating_sub(bytes).max(segments.start());
        let is_all = from == segments.start() || bytes >= read.end;
        let from =
            if from == segments.start() { Some(from) } else { next_record_after(segments, from, end)? };
        if let Some(from) = from {
            // Two messages that were stored at least `SEND_TIMEOUT_MS` apart; none is newer than the second by more than that.
            let mut spaced = [(from, i64::MIN); 2];
            LogReader::new(segments, from, end).skip_corrupt().walk(&mut |record| {
                if record.store_timestamp >= spaced[1].1.saturating_add(SEND_TIMEOUT_MS) {
                    spaced = [spaced[1], (record.physical_offset, record.store_timestamp)];
                }
                Ok(true)
            })?;
            if is_all || spaced[0].1 != i64::MIN {
                return Ok(spaced[0].0);
            }
        } else if is_all {
            return Ok(end);
        }
        bytes *= 4;
    }
}

#[cfg(test)]
mod tests {
    use std::io::IoSlice;
    use std::sync::Arc;

    use bytes::BytesMut;
    use doubles::MemDisk;
    use protocol::message::{MessageFields, encode_record, set_offsets_and_store_time};

    use super::*;

    const SCAN_BYTES: Range<u64> = 1_000..64_000;

    /// A log of messages with a body of 100 bytes each, and where each of them begins.
    fn log_of(times: impl Iterator<Item = i64>) -> (Segments, Vec<u64>, u64) {
        let segments = Segments::open(Arc::new(MemDisk::new()), "/log".into(), 1 << 20).unwrap();
        let host = "127.0.0.1:1".parse().unwrap();
        let body = [7; 100];
        let (mut end, mut positions) = (0, Vec::new());
        for time in times {
            let mut record = BytesMut::new();
            encode_record(&MessageFields::new("T", 0, &body, host, host), &mut record).unwrap();
            set_offsets_and_store_time(&mut record, 0, end, time);
            segments.write_at(end, &[IoSlice::new(&record)]).unwrap();
            positions.push(end);
            end += record.len() as u64;
        }
        (segments, positions, end)
    }

    #[test]
    fn the_messages_of_the_last_seconds_are_found_wherever_they_start() {
        // One message each 100 ms: 25 of them are young enough.
        let (segments, positions, end) = log_of((0..200).map(|nth| 1_000_000 + nth * 100));
        for (len, end) in [(200, end), (150, positions[150]), (60, positions[60])] {
            let from = search(&segments, end, SCAN_BYTES).unwrap();
            let first = positions.binary_search(&from).expect("a message begins there");
            assert!((len - 51..=len - 26).contains(&first), "{first} of {len}");
        }
        for len in [0, 1, 20] {
            assert_eq!(
                search(&segments, positions[len], SCAN_BYTES).unwrap(),
                0,
                "all {len} messages are young"
            );
        }
    }

    #[test]
    fn a_clock_that_was_set_back_does_not_make_the_search_endless() {
        let times = (0..800).map(|nth| if nth < 700 { 9_000_000 } else { 1_000_000 + nth });
        let (segments, positions, end) = log_of(times);
        let from = search(&segments, end, SCAN_BYTES).unwrap();
        assert!(positions.contains(&from) && end - from <= SCAN_BYTES.end, "{from}");
    }
}
