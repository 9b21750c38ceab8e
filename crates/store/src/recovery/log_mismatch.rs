//! Checks that a commit log belongs to the store's root directory, which may be on another volume.
//!
//! RocketMQ and earlier releases reject extra files in the log's directory, so it cannot hold an identity file. Instead
//! the log is compared with the position and store time of the checkpoint's last message.
//!
//! Invariant: nothing is written or created here. Corruption is not a mismatch, unless it looks exactly like an older
//! copy.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use disk::{Disk, DiskError, OpenMode};

use super::checkpoint::CheckpointFile;
use crate::commit_log::store_times::CLOCK_TOLERANCE_MS;
use crate::commit_log::{FlushMarker, LogFile, RECORD_HEAD_BYTES, StoredRecord, list_files};
use crate::config::StoreConfig;
use crate::error::StoreError;

/// How far around the checkpoint's last message the log is searched for another one: twice the default size limit of a message.
const SEARCHED_BYTES: u64 = 8 << 20;

/// How a log differs from the one that the root directory describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the error texts document the variants and their fields")]
pub enum LogMismatch {
    #[error("is missing or empty")]
    Empty,
    #[error("ends before offset {position}, as an older copy does")]
    Truncated { position: u64 },
    #[error("starts at offset {start}, after the last known message at {position}")]
    StartsTooLate { start: u64, position: u64 },
    #[error("has a different message at offset {position}, as the log of another broker does")]
    DifferentMessage { position: u64 },
    #[error("has messages, although the store was closed without any")]
    UnexpectedMessages,
}

/// The positions that the files of a log cover; `None` if it has no files.
pub fn log_extent(disk: &dyn Disk, directory: &Path) -> Result<Option<Range<u64>>, StoreError> {
    let files = list_files(disk, directory)?;
    Ok(files.first().zip(files.last()).map(|(first, last)| first.start..last.start + last.bytes.max(1)))
}

/// The durable log position in the last checkpoint of the store under `root`; 0 if unknown.
pub fn checkpoint_position(disk: &Arc<dyn Disk>, root: &Path) -> Result<u64, StoreError> {
    Ok(CheckpointFile::new(Arc::clone(disk), root).load()?.position.unwrap_or_default())
}

/// Whether the checkpoint under `root` says that a Raft group wrote the log.
pub fn is_raft_log(disk: &Arc<dyn Disk>, root: &Path) -> Result<bool, StoreError> {
    Ok(CheckpointFile::new(Arc::clone(disk), root).load()?.is_raft_log)
}

/// Compares the log of a store that is not open with its checkpoint. RocketMQ's checkpoints provide only a timestamp.
pub fn log_mismatch(disk: &Arc<dyn Disk>, config: &StoreConfig) -> Result<Option<LogMismatch>, StoreError> {
    let directory = config.commit_log_directory();
    let checkpoint = CheckpointFile::new(Arc::clone(disk), &config.root).load()?;
    let (position, last_record) = (checkpoint.position.unwrap_or_default(), checkpoint.last_record);
    let files = list_files(&**disk, &directory)?;
    let (Some(first), Some(last)) = (files.first(), files.last()) else {
        let had_messages = position > checkpoint.log_start
            || checkpoint.timestamp > 0
            || (checkpoint.position.is_some() && FlushMarker::read(&**disk, &config.root) > 0);
        return Ok(had_messages.then_some(LogMismatch::Empty));
    };
    // Only checked outside the root directory: a log inside it was put there by an operator.
    if checkpoint.is_closed && checkpoint.position == Some(0) && !directory.starts_with(&config.root) {
        let head = read(&**disk, &directory, first, first.start..first.start + RECORD_HEAD_BYTES as u64)?;
        return Ok(head.iter().any(|byte| *byte != 0).then_some(LogMismatch::UnexpectedMessages));
    }
    if checkpoint.timestamp == 0 || last_record >= position {
        return Ok(None);
    }
    // Retention deletes nothing after the checkpoint.
    if position < first.start {
        return Ok(Some(LogMismatch::StartsTooLate { start: first.start, position }));
    }
    // A single file may have been truncated; then only the configuration knows its size.
    let segment_bytes = if files.len() > 1 { first.bytes } else { config.segment_bytes };
    if last_record >= last.start + last.bytes.max(segment_bytes) {
        return Ok(Some(LogMismatch::Truncated { position }));
    }
    let Some(file) = files.iter().find(|file| (file.start..file.start + file.bytes).contains(&last_record))
    else {
        return Ok(None);
    };
    let last_message = LastMessage { range: last_record..position, timestamp: checkpoint.timestamp };
    match last_message.compare(&**disk, &directory, file) {
        Err(error) if error.is_unreadable() => Ok(None),
        compared => Ok(compared?),
    }
}

/// The last message before a checkpoint.
struct LastMessage {
    /// Starts at the message and contains no other.
    range: Range<u64>,
    /// Its store time, or that of an earlier message if the clock was adjusted between them.
    timestamp: i64,
}

impl LastMessage {
    fn compare(
        &self,
        disk: &dyn Disk,
        directory: &Path,
        file: &LogFile,
    ) -> Result<Option<LogMismatch>, DiskError> {
        let Range { start, end } = self.range;
        let expected = read(disk, directory, file, start..end.min(start + SEARCHED_BYTES))?;
        if StoredRecord::parse(&expected).is_some_and(|record| self.matches_store_time(&record)) {
            return Ok(None);
        }
        let from = start.saturating_sub(SEARCHED_BYTES).max(file.start);
        let around = read(disk, directory, file, from..start + SEARCHED_BYTES)?;
        let record_at = |at: usize| {
            let record = StoredRecord::parse(&around[at..])?;
            (record.physical_offset == from + at as u64 && record.is_intact()).then_some(record)
        };
        let mut records = (0..around.len()).filter_map(record_at);
        let found = records.find(|record| record.physical_offset + record.bytes.len() as u64 > start);
        if found.is_some_and(|record| record.physical_offset < end) {
            return Ok(Some(LogMismatch::DifferentMessage { position: start }));
        }
        let is_unwritten = around.iter().skip((start - from) as usize).all(|byte| *byte == 0);
        Ok(is_unwritten.then_some(LogMismatch::Truncated { position: end }))
    }

    /// Tolerates one flipped bit, because the record has not been verified.
    fn matches_store_time(&self, record: &StoredRecord<'_>) -> bool {
        (self.timestamp - CLOCK_TOLERANCE_MS..=self.timestamp).contains(&record.store_timestamp)
            || (self.timestamp ^ record.store_timestamp).count_ones() == 1
    }
}

/// Reads these positions of the log, as far as the file has them.
fn read(disk: &dyn Disk, directory: &Path, file: &LogFile, range: Range<u64>) -> Result<Vec<u8>, DiskError> {
    let path = file.path_in(directory);
    let mut bytes = vec![0; (range.end.min(file.start + file.bytes) - range.start) as usize];
    let opened = disk.open(&path, OpenMode::Read);
    let read = opened.and_then(|opened| opened.read_at(range.start - file.start, &mut bytes));
    bytes.truncate(read.map_err(|error| DiskError::io("read", &path, error))?);
    Ok(bytes)
}
