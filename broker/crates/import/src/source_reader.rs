//! Reads and validates the source's log entry by entry, and returns it as a plain commit log with the same offsets.
//!
//! Invariant: the log ends only where there is no evidence that it continues. Neither RocketMQ nor DLedger erases what
//! it truncates, so bytes after the end are not corruption by themselves. From a running broker, only committed or
//! flushed entries are read.

use disk::Disk;
use protocol::message::{FILLER_BYTES_MIN, MAGIC_FILLER, MAGIC_V1, MAGIC_V2, MessageView};
use serde::{Deserialize, Serialize};

use crate::controller;
use crate::dledger::{self, DLedgerHeader, HEADER_BYTES, u32_at};
use crate::error::ImportError;
use crate::log_position::LogPosition;
use crate::settings::ImportSettings;
use crate::source::{SourceMode, SourceStore, read_at};

/// How much is read at once; a longer entry is read whole.
const CHUNK_BYTES: usize = 1 << 20;
/// The largest message that the store accepts.
const ENTRY_BYTES_MAX: usize = 16 << 20;
/// This many bytes at the start of an entry identify it: they hold its term, index, body checksum and store time.
const HEAD_BYTES: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SourceCursor {
    /// Where the next entry begins.
    pub(crate) position: u64,
    /// The previous entry.
    pub(crate) last: Option<SourceEntry>,
}

/// An entry of DLedger, or a message of a plain commit log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SourceEntry {
    position: u64,
    bytes: usize,
    /// The CRC of the first [`HEAD_BYTES`].
    head: u32,
    term: u64,
    pub(crate) index: Option<u64>,
    /// The store time of the entry's message, or of the previous one.
    pub(crate) stored_ms: i64,
}

impl SourceCursor {
    pub(crate) fn at(position: u64) -> Self {
        Self { position, last: None }
    }

    /// The offset after the last entry.
    pub(crate) fn end(&self) -> u64 {
        self.last.map_or(0, |last| last.position + last.bytes as u64)
    }

    /// Whether the source still has the last entry, or has deleted nothing after it.
    pub(crate) fn is_still_in_source(
        &self,
        disk: &dyn Disk,
        source: &SourceStore,
    ) -> Result<bool, ImportError> {
        let Some(last) = self.last.filter(|last| last.position >= source.start()) else {
            return Ok(self.position >= source.start());
        };
        let Some(file) = source.segment(last.position) else { return Ok(false) };
        let head = read_at(disk, &file.path, last.position - file.start, last.bytes.min(HEAD_BYTES))?;
        Ok(crc32fast::hash(&head) == last.head)
    }

    pub(crate) fn log_position(
        &self,
        disk: &dyn Disk,
        source: &SourceStore,
        settings: &ImportSettings,
    ) -> Result<LogPosition, ImportError> {
        let term = match source.mode {
            SourceMode::Controller => controller::epoch_at(disk, &settings.epoch_file, self.position)?,
            SourceMode::Classic | SourceMode::DLedger { .. } => self.last.map_or(0, |last| last.term),
        };
        Ok(LogPosition { term, offset: self.end() })
    }
}

#[expect(clippy::large_enum_variant, reason = "a box would cost an allocation for each message")]
enum ReadStep<'a> {
    /// An entry. A DLedger entry may have no message.
    Entry(SourceEntry, Option<MessageView<'a>>),
    /// The unused rest of the file.
    Filler,
    /// The item has this size, and is only partly buffered.
    NeedsMore(usize),
    /// An entry of a running broker that may still change.
    Unsettled,
    /// No entry that continues the log.
    Invalid(String),
}

pub(crate) struct SourceReader<'a> {
    disk: &'a dyn Disk,
    source: &'a SourceStore,
    pub(crate) cursor: SourceCursor,
    /// The end of the last filler, the padding at the end of a file. A cursor before this is inside it.
    filled_to: u64,
    /// Where a stopped broker left bytes after the end of its log.
    pub(crate) trailing_bytes_at: Option<u64>,
}

impl<'a> SourceReader<'a> {
    pub(crate) fn new(disk: &'a dyn Disk, source: &'a SourceStore, cursor: SourceCursor) -> Self {
        Self { disk, source, cursor, filled_to: 0, trailing_bytes_at: None }
    }

    /// Whether a later scan can resume at the cursor.
    pub(crate) fn is_between_entries(&self) -> bool {
        self.cursor.position >= self.filled_to
    }

    /// The next chunk from the cursor on, within one file; `None` at the end. Calls `on_message` for each message in
    /// it.
    pub(crate) fn next(
        &mut self,
        on_message: &mut impl FnMut(&MessageView<'_>),
    ) -> Result<Option<Vec<u8>>, ImportError> {
        let start = self.cursor.position;
        if !self.is_between_entries() {
            let len = (self.filled_to - start).min(CHUNK_BYTES as u64);
            self.cursor.position += len;
            return Ok(Some(vec![0; len as usize]));
        }
        let Some(file) = self.source.segment(start) else { return self.end(None).map(|()| None) };
        let remaining = (file.start + self.source.segment_bytes - start) as usize;
        let mut bytes = read_at(self.disk, &file.path, start - file.start, remaining.min(CHUNK_BYTES))?;
        let mut at = 0;
        while at < remaining {
            match self.step(&bytes[at..], remaining - at) {
                ReadStep::Entry(entry, message) => {
                    message.iter().for_each(&mut *on_message);
                    // Padding of the same size replaces a DLedger header, so that the message keeps its offset.
                    if entry.index.is_some() {
                        bytes[at..at + HEADER_BYTES].copy_from_slice(&store::PADDING_RECORD);
                    }
                    at += entry.bytes;
                    self.cursor = SourceCursor { position: start + at as u64, last: Some(entry) };
                }
                ReadStep::Filler => {
                    bytes.truncate(at);
                    bytes.extend(
                        ((remaining - at) as u32).to_be_bytes().into_iter().chain(MAGIC_FILLER.to_be_bytes()),
                    );
                    (self.cursor.position, self.filled_to) =
                        (start + bytes.len() as u64, start + remaining as u64);
                    return Ok(Some(bytes));
                }
                _ if at > 0 => break,
                ReadStep::NeedsMore(len) => {
                    bytes = read_at(self.disk, &file.path, start - file.start, len)?;
                    if bytes.len() < len {
                        return Err(self
                            .source
                            .corruption_error(start, "the file ends inside this entry".to_owned()));
                    }
                }
                ReadStep::Unsettled => return Ok(None),
                ReadStep::Invalid(reason) => {
                    let is_all_zero = bytes.iter().all(|byte| *byte == 0);
                    return self.end((!is_all_zero).then_some(reason)).map(|()| None);
                }
            }
        }
        bytes.truncate(at);
        Ok(Some(bytes))
    }

    /// Parses the item at the cursor; its file has `remaining` more bytes.
    fn step<'b>(&self, bytes: &'b [u8], remaining: usize) -> ReadStep<'b> {
        let (Some(first), Some(second)) = (u32_at(bytes, 0), u32_at(bytes, 4)) else {
            return need_more(FILLER_BYTES_MIN, remaining);
        };
        match (self.cursor.position >= self.source.dledger_from, first, second) {
            (true, dledger::MAGIC_BLANK, len) | (false, len, MAGIC_FILLER) if len as usize == remaining => {
                // On a running broker, a filler is final only once the next file exists.
                let is_last = self.cursor.position + remaining as u64 == self.source.files_end();
                if self.source.is_running && is_last { ReadStep::Unsettled } else { ReadStep::Filler }
            }
            (true, dledger::MAGIC, len) | (false, len, MAGIC_V1 | MAGIC_V2) if len as usize > bytes.len() => {
                need_more(len as usize, remaining)
            }
            (true, dledger::MAGIC, len) => self.dledger_entry(&bytes[..len as usize]),
            (false, len, MAGIC_V1 | MAGIC_V2) => self.classic_entry(&bytes[..len as usize]),
            _ => ReadStep::Invalid(format!("unknown entry, which starts with {first:08x} {second:08x}")),
        }
    }

    fn dledger_entry<'b>(&self, bytes: &'b [u8]) -> ReadStep<'b> {
        let Some(DLedgerHeader { size, index, term, position, body_size }) = DLedgerHeader::decode(bytes)
        else {
            return ReadStep::Invalid(format!(
                "an entry of {} bytes is shorter than its header",
                bytes.len()
            ));
        };
        let last = self.cursor.last;
        if position != self.cursor.position || size - HEADER_BYTES as u32 != body_size {
            return ReadStep::Invalid(format!(
                "entry {index} claims offset {position}, {size} bytes and a body of {body_size}"
            ));
        }
        if let Some(SourceEntry { index: Some(before), term: term_before, .. }) = last
            && (index.checked_sub(1) != Some(before) || term < term_before)
        {
            return ReadStep::Invalid(format!(
                "entry {index} of term {term} follows entry {before} of term {term_before}"
            ));
        }
        if self.source.is_running
            && matches!(self.source.mode, SourceMode::DLedger { committed, .. } if committed < Some(index))
        {
            return ReadStep::Unsettled;
        }
        // A new leader may append an empty entry.
        let body = Some(&bytes[HEADER_BYTES..]).filter(|body| !body.is_empty());
        match body.map(|body| message_at(body, position + HEADER_BYTES as u64)).transpose() {
            Ok(message) => ReadStep::Entry(
                SourceEntry { term, index: Some(index), ..self.entry(bytes, message.as_ref()) },
                message,
            ),
            Err(reason) => ReadStep::Invalid(format!("entry {index}: {reason}")),
        }
    }

    fn classic_entry<'b>(&self, bytes: &'b [u8]) -> ReadStep<'b> {
        let is_growing = self.source.is_running
            && self.cursor.position + self.source.segment_bytes >= self.source.files_end();
        match message_at(bytes, self.cursor.position) {
            // No checksum covers the properties of a message that is being written.
            Ok(message) if is_growing && !(1..self.source.flushed_ms).contains(&message.store_timestamp) => {
                ReadStep::Unsettled
            }
            Ok(message) => ReadStep::Entry(self.entry(bytes, Some(&message)), Some(message)),
            Err(reason) => ReadStep::Invalid(reason),
        }
    }

    fn entry(&self, bytes: &[u8], message: Option<&MessageView<'_>>) -> SourceEntry {
        let before = self.cursor.last.map_or(0, |last| last.stored_ms);
        SourceEntry {
            position: self.cursor.position,
            bytes: bytes.len(),
            head: crc32fast::hash(&bytes[..bytes.len().min(HEAD_BYTES)]),
            term: 0,
            index: None,
            stored_ms: message.map_or(before, |message| message.store_timestamp),
        }
    }

    /// Decides whether the log ends at the cursor, where no entry continues it. `fault` describes the bytes there, unless all are
    /// zero.
    fn end(&mut self, fault: Option<String>) -> Result<(), ImportError> {
        let position = self.cursor.position;
        match self.evidence_of_more(fault.is_some())? {
            Some(proof) => {
                let fault = fault.unwrap_or_else(|| "there is no entry".to_owned());
                Err(self.source.corruption_error(position, format!("{fault}, and {proof}")))
            }
            None => {
                self.trailing_bytes_at = fault.map(|_| position).filter(|_| !self.source.is_running);
                Ok(())
            }
        }
    }

    fn evidence_of_more(&self, has_bytes: bool) -> Result<Option<String>, ImportError> {
        let (source, SourceCursor { position, last }) = (self.source, self.cursor);
        if position + source.segment_bytes < source.files_end() {
            return Ok(Some("the log continues in the next file".to_owned()));
        }
        if source.is_running {
            return Ok(None);
        }
        Ok(match &source.mode {
            SourceMode::DLedger { directory, committed } => {
                let next = last.and_then(|last| last.index).map_or(0, |index| index + 1);
                let term = last.map_or(0, |last| last.term);
                match committed.filter(|committed| *committed >= next) {
                    Some(committed) => Some(format!("the entries up to {committed} are committed")),
                    None => dledger::is_indexed(self.disk, directory, next, position, term)?
                        .then(|| format!("DLedger's index has entry {next}")),
                }
            }
            SourceMode::Controller if source.confirmed_offset > position => {
                Some(format!("the log is confirmed up to offset {}", source.confirmed_offset))
            }
            // A former master truncates its log, also after it was flushed.
            SourceMode::Controller if !has_bytes => None,
            _ if last.map_or(0, |last| last.stored_ms) < source.flushed_ms => {
                Some("the checkpoint says that later messages were flushed".to_owned())
            }
            SourceMode::Classic if has_bytes && source.is_clean => {
                Some("the broker was shut down gracefully".to_owned())
            }
            SourceMode::Classic | SourceMode::Controller => None,
        })
    }
}

fn need_more(len: usize, remaining: usize) -> ReadStep<'static> {
    let len_max = remaining.min(ENTRY_BYTES_MAX);
    if len <= len_max {
        ReadStep::NeedsMore(len)
    } else {
        ReadStep::Invalid(format!("an entry claims {len} bytes, and at most {len_max} fit"))
    }
}

/// The intact message that fills these bytes, which lie at `position`.
fn message_at(bytes: &[u8], position: u64) -> Result<MessageView<'_>, String> {
    let message = MessageView::parse(bytes).map_err(|error| error.to_string())?;
    message.verify_crc().map_err(|error| error.to_string())?;
    if message.bytes.len() != bytes.len() || message.physical_offset != position {
        let (len, claimed) = (message.bytes.len(), message.physical_offset);
        return Err(format!("the message claims {len} bytes at offset {claimed}"));
    }
    if message.queue_id < 0 || message.topic.is_empty() || message.topic.contains(['\0', '/']) {
        return Err(format!("the message claims queue {} of topic {:?}", message.queue_id, message.topic));
    }
    Ok(message)
}
