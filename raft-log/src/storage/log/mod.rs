//! The local log: segments, the position of each entry, and the metadata files.
//!
//! Invariant: entries are contiguous, and each holds the checksum of the previous one; every replica has the same bytes
//! at the same position; `purge` only hides entries from replication, and only retention removes segments. One thread
//! appends at a time, any thread reads.

mod append;
mod open;
pub(crate) mod recovery_checkpoints;
mod tail;

use std::io::IoSlice;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use disk::{Bug, Disk, Segments, planted};
use parking_lot::{Mutex, RwLock};
use runtime::Runtime;

use crate::error::LogError;
use crate::stage_latencies::StageLatencies;
use crate::storage::codec;
use crate::storage::entry::StoredEntry;
use crate::storage::entry_header::{EntryHeader, EntryId};
use crate::storage::flush::Flusher;
use crate::storage::index::PositionIndex;
use crate::storage::log::recovery_checkpoints::RecoveryCheckpoints;
use crate::storage::manifest::{Manifest, ManifestFile, new_store_id};
use crate::storage::recovery::{ScanCursor, header_at, skip_filler};
use crate::storage::slot_file::SlotFile;
use crate::storage::vote::{Vote, VoteFile};

pub(crate) use open::{LogOptions, decode_position};
pub(crate) use tail::LogTail;

/// Reads skip the checksum in this much of the log's tail, until `require_checksums_on_read` is called.
const UNVERIFIED_TAIL_BYTES: u64 = 64 * 1024 * 1024;
/// An entry older than this, as after an election, is verified even in the tail.
const UNVERIFIED_AGE_MAX_MS: u64 = 500;

#[derive(Debug)]
pub(crate) struct LocalLog {
    node: u64,
    runtime: Runtime,
    disk: Arc<dyn Disk>,
    segments: Arc<Segments>,
    /// Holds the log's identity and start. Locked while it is replaced and synced.
    manifest_file: Mutex<ManifestFile>,
    /// The manifest's content, for readers that must not wait for a sync.
    manifest: RwLock<Manifest>,
    vote: VoteFile,
    committed: Mutex<(SlotFile, Option<EntryId>)>,
    /// The log's durable end, for the next start.
    pub(super) durable_watermark: Arc<Mutex<SlotFile>>,
    /// Where the log starts and ends, and its in-memory index.
    pub(super) tail: RwLock<LogTail>,
    /// Entries before this position are checked when they are read, however new they are.
    verify_below: AtomicU64,
    pub(super) flusher: Flusher,
    pub(crate) latencies: Arc<StageLatencies>,
    pub(super) checkpoints: RecoveryCheckpoints,
    /// The machine went down while the log ran in ASYNC_FLUSH, and may have lost entries that were acknowledged.
    pub(crate) lost_power: bool,
    /// Copying a leader's raw bytes was interrupted: the snapshot that came before them must not be used.
    pub(crate) is_copy_interrupted: bool,
}

/// Where a log continues when a snapshot replaces it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ResetPoint {
    pub(crate) last: EntryId,
    pub(crate) last_crc: u32,
    pub(crate) next_position: u64,
    /// Whether the segments hold everything before `next_position`, copied from the leader.
    pub(crate) is_copied: bool,
}

impl LocalLog {
    pub(crate) fn segments(&self) -> &Arc<Segments> {
        &self.segments
    }

    pub(crate) fn manifest(&self) -> Manifest {
        self.manifest.read().clone()
    }

    /// The last entry, or the last purged one when there is none.
    pub(crate) fn last(&self) -> Option<EntryId> {
        self.tail.read().last
    }

    /// The last entry that a snapshot has replaced.
    pub(crate) fn purged(&self) -> Option<EntryId> {
        self.tail.read().purged
    }

    /// Whether the segments hold classic records (stored without Raft, up to `prefix_end`), and no entry yet.
    pub(crate) fn has_only_pre_raft_records(&self) -> bool {
        self.manifest.read().prefix_end > 0 && self.last().is_none()
    }

    /// Whether the log starts with classic records that no snapshot covers yet.
    pub(crate) fn starts_with_classic_store(&self) -> bool {
        self.manifest.read().prefix_end > 0 && self.purged().is_none()
    }

    /// Whether the log holds this entry, or a snapshot covers it.
    pub(crate) fn contains(&self, id: EntryId) -> Result<bool, LogError> {
        Ok(self.purged() >= Some(id) || self.header(id.index)?.is_some_and(|found| found.id == id))
    }

    /// Where the last entry ends.
    pub(crate) fn end(&self) -> u64 {
        self.tail.read().end
    }

    /// Reads the entries of `range` that are not purged, in order: as many as `bytes_max` allows, and at least one. `convert`
    /// turns each into the caller's type.
    pub(crate) fn read<T>(
        &self,
        range: Range<u64>,
        bytes_max: usize,
        convert: impl Fn(StoredEntry) -> Result<T, LogError>,
    ) -> Result<Vec<T>, LogError> {
        let tail = self.tail.read();
        let (Some(first), Some(last)) = (tail.first, tail.last) else { return Ok(Vec::new()) };
        let (start, end) = (range.start.max(first), range.end.min(last.index + 1));
        let mut entries = Vec::new();
        if start >= end {
            return Ok(entries);
        }
        let newest_from = tail.end.saturating_sub(UNVERIFIED_TAIL_BYTES.min(self.segments.segment_bytes()));
        let checked_below = newest_from.max(self.verify_below.load(Ordering::Relaxed));
        let (mut index, mut position) = tail
            .index
            .at_or_before(start)
            .ok_or_else(|| self.corruption_error(&tail, tail.first_position))?;
        let (mut bytes_left, now_ms) = (bytes_max, self.runtime.unix_ms().unsigned_abs());
        while index < end {
            position = skip_filler(&self.segments, position)?;
            let header = self.header_at(&tail, position, index)?;
            if index >= start {
                let total = header.total_bytes as usize;
                if total > bytes_left && !entries.is_empty() {
                    break;
                }
                bytes_left = bytes_left.saturating_sub(total);
                let bytes = self.entry_bytes(&tail, position, total)?;
                // Bytes that were just written are in memory; older ones come from a disk.
                if position < checked_below || now_ms.abs_diff(header.timestamp) > UNVERIFIED_AGE_MAX_MS {
                    EntryHeader::check(&bytes).inspect_err(|_| _ = self.segments.request_repair(position))?;
                }
                entries.push(convert(StoredEntry::new(header, bytes)?)?);
            }
            position += u64::from(header.total_bytes);
            index += 1;
        }
        Ok(entries)
    }

    pub(crate) fn require_checksums_on_read(&self) {
        self.verify_below.store(self.end(), Ordering::Relaxed);
    }

    /// About how many bytes lie between the entry `index` and the end of the log, and that end.
    pub(crate) fn distance_to_end(&self, index: u64) -> (u64, u64) {
        let tail = self.tail.read();
        let position = tail.index.at_or_before(index).map_or(tail.end, |(_, position)| position);
        (tail.end.saturating_sub(position), tail.end)
    }

    /// The header of the entry `index`; `None` when the entry is purged or does not exist.
    pub(crate) fn header(&self, index: u64) -> Result<Option<EntryHeader>, LogError> {
        let tail = self.tail.read();
        self.find(&tail, index)
    }

    /// The last entry at or before `index` that changed the members, unless it is purged.
    pub(crate) fn members_at(&self, index: u64) -> Result<Option<StoredEntry>, LogError> {
        let tail = self.tail.read();
        let Some(position) = tail.index.membership_at(index) else { return Ok(None) };
        let Some(header) = header_at(&self.segments, position)? else {
            return Err(self.corruption_error(&tail, position));
        };
        let bytes = self.entry_bytes(&tail, position, header.total_bytes as usize)?;
        StoredEntry::new(EntryHeader::check(&bytes)?, bytes).map(Some)
    }

    /// The log is durable up to this position.
    pub(crate) fn durable(&self) -> u64 {
        self.flusher.synced()
    }

    pub(crate) fn recent_sync_latency(&self) -> disk::SyncLatency {
        self.flusher.sync_latency()
    }

    /// The cursor before the first unpurged entry.
    pub(crate) fn start_cursor(&self) -> ScanCursor {
        let tail = self.tail.read();
        ScanCursor { last: tail.purged, last_crc: tail.purged_crc, position: tail.first_position }
    }

    /// The cursor after the last entry.
    pub(crate) fn end_cursor(&self) -> ScanCursor {
        let tail = self.tail.read();
        ScanCursor { last: tail.last, last_crc: tail.last_crc, position: tail.end }
    }

    /// Raw bytes of the log, shared and not copied, inside one segment and below the log's end.
    pub(crate) fn read_raw(&self, position: u64, len: usize) -> Result<Bytes, LogError> {
        let left = self.segments.segment_bytes() - position % self.segments.segment_bytes();
        let len = (len as u64).min(left).min(self.end().saturating_sub(position));
        Ok(self.segments.read(position, len as usize)?)
    }

    /// Truncates the log after `last`. Never removes a committed entry, whatever a leader sends.
    pub(crate) fn truncate_after(&self, last: Option<EntryId>) -> Result<(), LogError> {
        if planted(Bug::ConflictNotTruncated) {
            return Ok(());
        }
        let from = last.map_or(0, |last| last.index + 1);
        if let Some(committed) = self.committed().filter(|committed| from <= committed.index) {
            return Err(LogError::CommittedConflict { from, committed: committed.index });
        }
        let (truncate_at, crc) = {
            let tail = self.tail.read();
            let next = last.map_or(0, |last| last.index + 1).max(tail.first.unwrap_or(0));
            if !tail.contains(next) {
                return Ok(());
            }
            match last.map_or(Ok(None), |last| self.find(&tail, last.index))? {
                Some(last_retained) => {
                    (last_retained.position + u64::from(last_retained.total_bytes), last_retained.crc)
                }
                None => (tail.first_position, tail.purged_crc),
            }
        };
        disk::record_coverage(disk::RareBranch::LogTruncation);
        // Flush first, so that no pending sync moves the watermark past the truncation point afterwards.
        self.flusher.flush()?;
        // Lower checkpoints and watermark before truncating, or after a crash the gap would look like corruption.
        let _guard = self.checkpoints.remove_from(truncate_at)?;
        self.durable_watermark.lock().write(&truncate_at.to_be_bytes(), true)?;
        self.segments.truncate(truncate_at)?;
        self.flusher.rewind(truncate_at);
        let mut tail = self.tail.write();
        tail.index.truncate_after(last.map(|last| last.index));
        tail.last = last.or(tail.purged);
        tail.last_crc = crc;
        tail.end = truncate_at;
        if tail.first.is_some_and(|first| last.is_none_or(|last| last.index < first)) {
            tail.first = None;
        }
        Ok(())
    }

    /// Hides entries up to `up_to` from replication; their bytes stay. Syncs nothing, because it runs on openraft's
    /// thread: after a crash the entries are visible again, unless `save_purged` was called.
    pub(crate) fn purge(&self, up_to: EntryId) -> Result<(), LogError> {
        if self.purged() >= Some(up_to) {
            return Ok(());
        }
        let mut tail = self.tail.write();
        let found = self.find(&tail, up_to.index)?;
        // The next entry may begin in the next segment, and retention may soon remove this one.
        let (position, crc) = match found {
            Some(found) => {
                (skip_filler(&self.segments, found.position + u64::from(found.total_bytes))?, found.crc)
            }
            None => (tail.end, tail.last_crc),
        };
        let is_emptied = tail.last.is_none_or(|last| last.index <= up_to.index);
        tail.index.purge_before(up_to.index + 1, position, is_emptied);
        (tail.purged, tail.purged_crc, tail.first_position) = (Some(up_to), crc, position);
        if is_emptied {
            tail.index.clear();
            (tail.first, tail.last, tail.last_crc) = (None, Some(up_to), crc);
        } else {
            tail.first = Some(up_to.index + 1);
        }
        Ok(())
    }

    /// Makes the purge durable, so that the segments below may be removed.
    pub(crate) fn save_purged(&self) -> Result<(), LogError> {
        let (purged, purged_crc, first_position) = {
            let tail = self.tail.read();
            (tail.purged, tail.purged_crc, tail.first_position)
        };
        self.change_manifest(|manifest| Manifest { purged, purged_crc, first_position, ..manifest })
    }

    /// Prepares an empty log for a copy of a leader's raw bytes. The manifest says so until the copy is complete.
    pub(crate) fn start_raw_copy(&self) -> Result<(), LogError> {
        assert!(self.last().is_none(), "only an empty log is filled by copying");
        let empty = Manifest {
            is_resetting: true,
            purged: None,
            purged_crc: 0,
            first_position: 0,
            prefix_end: 0,
            ..self.manifest()
        };
        self.replace_manifest(empty)?;
        self.clear(0)
    }

    /// Whether the segments hold everything up to `next_position`, copied since `start_raw_copy`.
    pub(crate) fn is_copied(&self, next_position: u64) -> bool {
        self.manifest().is_resetting
            && self.segments.start() < next_position
            && self.segments.end() >= next_position
    }

    /// Restarts the log after a snapshot. The manifest records the new start before the old bytes are removed, so a
    /// crash in between does not leave an empty log, which would vote as if it had never acknowledged anything.
    pub(crate) fn reset(&self, reset: ResetPoint) -> Result<(), LogError> {
        let updated = Manifest {
            is_resetting: !reset.is_copied,
            purged: Some(reset.last),
            purged_crc: reset.last_crc,
            first_position: reset.next_position,
            ..self.manifest()
        };
        // With `is_resetting` persisted, recovery finishes clearing the segments after a crash.
        self.replace_manifest(updated.clone())?;
        if !reset.is_copied {
            self.clear(reset.next_position)?;
            self.replace_manifest(Manifest { is_resetting: false, ..updated })?;
        }
        self.flusher.restart_at(reset.next_position);
        let mut tail = self.tail.write();
        (tail.purged, tail.purged_crc, tail.first_position) =
            (Some(reset.last), reset.last_crc, reset.next_position);
        (tail.last, tail.last_crc, tail.end) = (Some(reset.last), reset.last_crc, reset.next_position);
        Ok(())
    }

    /// Persists and returns a new random id for this replica's data, so that no member recognises it.
    pub(crate) fn renew_store_id(&self) -> Result<u128, LogError> {
        let store = new_store_id(&self.runtime);
        self.change_manifest(|manifest| Manifest { store, ..manifest })?;
        Ok(store)
    }

    fn replace_manifest(&self, manifest: Manifest) -> Result<(), LogError> {
        self.change_manifest(|_| manifest)
    }

    fn change_manifest(&self, change: impl FnOnce(Manifest) -> Manifest) -> Result<(), LogError> {
        let mut file = self.manifest_file.lock();
        let changed = change(file.manifest.clone());
        if changed == file.manifest {
            // An unchanged manifest is not written, so that a start succeeds on a full disk.
            return Ok(());
        }
        file.replace(&*self.disk, changed.clone())?;
        *self.manifest.write() = changed;
        Ok(())
    }

    /// Removes all segments; the log continues at `position`.
    fn clear(&self, position: u64) -> Result<(), LogError> {
        self.flusher.flush()?;
        let _guard = self.checkpoints.remove_from(0)?;
        self.durable_watermark.lock().write(&0_u64.to_be_bytes(), true)?;
        self.segments.clear()?;
        self.flusher.restart_at(position);
        let mut tail = self.tail.write();
        *tail = LogTail {
            index: PositionIndex::default(),
            first: None,
            last: None,
            last_crc: 0,
            end: position,
            purged: None,
            purged_crc: 0,
            first_position: position,
        };
        Ok(())
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.vote.get()
    }

    /// Stages the vote that is saved next. Returns whether saving needs a sync.
    pub(crate) fn stage_vote(&self, vote: Vote) -> bool {
        self.vote.stage(vote)
    }

    /// Saves a vote; durable when it returns.
    pub(crate) fn save_vote(&self, vote: Vote) -> Result<(), LogError> {
        self.vote.save(vote)
    }

    /// A vote that this node must have given, but that its file is missing. A leader's entries are accepted only once
    /// its term is durable here, so a log with a later term than the vote shows that the vote was lost or rolled back.
    pub(crate) fn lost_vote(&self) -> Option<Vote> {
        let last = self.last()?;
        let saved = self.vote().map_or(0, |vote| vote.term);
        (saved < last.term).then_some(Vote { term: last.term, node: last.node, is_committed: true })
    }

    /// The last committed entry, as far as this node knows.
    pub(crate) fn committed(&self) -> Option<EntryId> {
        self.committed.lock().1
    }

    /// Saves the commit index without a sync. If a power cut loses it, some entries are applied again.
    pub(crate) fn save_committed(&self, committed: Option<EntryId>) -> Result<(), LogError> {
        let mut state = self.committed.lock();
        if let Some(id) = &committed {
            match state.0.write(&codec::encode("commit index", id)?, false) {
                // The next save replaces this one.
                Err(error) if error.is_full() => {}
                result => result?,
            }
        }
        state.1 = committed;
        Ok(())
    }

    pub(crate) fn has_space_for(&self, bytes: u64) -> bool {
        self.disk.space(self.segments.directory()).is_ok_and(|space| space.available >= bytes)
    }

    pub(crate) fn flush(&self) -> Result<u64, LogError> {
        Ok(self.flusher.flush()?)
    }

    /// Flushes everything and records a clean shutdown.
    pub(crate) fn close(&self) -> Result<(), LogError> {
        self.flush()?;
        self.save_purged()?;
        self.save_checkpoints()?;
        self.change_manifest(|manifest| Manifest { is_clean: true, ..manifest })
    }

    fn find(&self, tail: &LogTail, target: u64) -> Result<Option<EntryHeader>, LogError> {
        if !tail.contains(target) {
            return Ok(None);
        }
        let Some((mut index, mut position)) = tail.index.at_or_before(target) else {
            return Err(self.corruption_error(tail, tail.first_position));
        };
        loop {
            position = skip_filler(&self.segments, position)?;
            let header = self.header_at(tail, position, index)?;
            if index == target {
                return Ok(Some(header));
            }
            position += u64::from(header.total_bytes);
            index += 1;
        }
    }

    fn header_at(&self, tail: &LogTail, position: u64, index: u64) -> Result<EntryHeader, LogError> {
        match header_at(&self.segments, position)? {
            Some(header) if header.id.index == index && header.position == position => Ok(header),
            _ => Err(self.corruption_error(tail, position)),
        }
    }

    /// The bytes of an entry; an unreadable entry counts as corrupt.
    fn entry_bytes(&self, tail: &LogTail, position: u64, total: usize) -> Result<Bytes, LogError> {
        match self.segments.read(position, total) {
            Err(error) if error.is_unreadable() => Err(self.corruption_error(tail, position)),
            read => Ok(read?),
        }
    }

    fn corruption_error(&self, tail: &LogTail, position: u64) -> LogError {
        self.segments.request_repair(position);
        LogError::Corrupt { position, durable: tail.end }
    }
}

/// Writes raw bytes of another member's log at the same position.
pub(crate) fn write_raw(segments: &Segments, position: u64, bytes: &[u8]) -> Result<(), LogError> {
    Ok(segments.write_at(position, &[IoSlice::new(bytes)])?)
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
