//! Reads the journal: the write-ahead log of the timer store's changes since its manifest was written.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::record::{RecordKind, TimerRecord};

/// The records of a journal up to the first torn or corrupt one, and that record's offset.
pub(crate) fn intact_records(journal: &Bytes) -> (Vec<TimerRecord>, usize) {
    let mut records = Vec::new();
    let mut at = 0;
    while let Some(record) = TimerRecord::read(journal, at).filter(TimerRecord::is_intact) {
        at += record.bytes().len();
        records.push(record);
    }
    (records, at)
}

/// How many bytes are missing from the start of a journal: its header record, and the timers carried over from the last
/// journal. These were synced before the manifest, which covers the log up to `position`, so their loss is corruption.
/// Journals of the first release have no header.
pub(crate) fn missing_journal_bytes(journal: &Bytes, records: &[TimerRecord], position: u64) -> u64 {
    let intact_bytes: u64 = records.iter().map(|record| record.bytes().len() as u64).sum();
    let torn = journal.len() as u64 - intact_bytes;
    let Some(first) = records.first() else { return torn.max(1) };
    // The header is a checkpoint record whose key holds the size of the carried-over timers.
    let is_header = first.sort_key().is_some_and(|sort_key| sort_key.kind == RecordKind::Checkpoint);
    if let Some(carried) = <[u8; 8]>::try_from(&first.key()[..]).ok().filter(|_| is_header) {
        return (first.bytes().len() as u64 + u64::from_le_bytes(carried)).saturating_sub(intact_bytes);
    }
    let is_covered =
        |record: &TimerRecord| record.sort_key().is_some_and(|sort_key| sort_key.position <= position);
    if records.iter().all(is_covered) { torn } else { 0 }
}

pub(crate) fn journal_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:010}.journal"))
}
