//! Examines a stopped log: where its intact entries end, and whether that is the real end.
//!
//! The durable watermark (the saved end of the synced bytes) is rarely synced itself, so a power cut can roll it back. A bad
//! entry after it is a torn write or corruption. It counts as torn only if it has the zeros of a lost write, and no later intact
//! entry, commit index or applied state says otherwise.

use std::sync::Arc;

use disk::{Bug, Disk, Segments, boot_id, planted};
use raft_rules::{LogEnd, PeerFacts, ReplicaFacts};

use crate::config::{ENTRY_BYTES_MAX, RaftLogConfig};
use crate::error::LogError;
use crate::membership::group_file::GroupFile;
use crate::membership::vote_eligibility::{PreviousRun, VoteEligibility};
use crate::repair::attempt::{LOST_FILL_BYTE, SegmentRepair};
use crate::storage::codec;
use crate::storage::entry_header::{
    ENTRY_HEADER_BYTES, ENTRY_HEADER_MAGIC, EntryHeader, EntryId, EntryKind, FILLER_BYTES, is_one_bit_off,
};
use crate::storage::log::decode_position;
use crate::storage::log::recovery_checkpoints::RecoveryCheckpoints;
use crate::storage::manifest::{Manifest, ManifestFile};
use crate::storage::members::{Member, Members};
use crate::storage::recovery::{ScanCursor, ScanResult, scan_to_end, skip_filler};
use crate::storage::segment_scanner::SegmentScanner;
use crate::storage::slot_file::{OpenedSlotFile, SlotFile};
use crate::storage::snapshots::{Snapshot, SnapshotStore};
use crate::storage::vote::VoteFile;

/// The least that a disk writes at once.
const SECTOR_BYTES: u64 = 512;

/// How far after a bad entry to search for an intact one: enough to pass the largest entry.
const SEARCH_BYTES: u64 = ENTRY_BYTES_MAX;
/// The search distance after zeros, with which every log ends. Each start reads this much.
const SEARCH_AFTER_ZEROS_BYTES: u64 = 1024 * 1024;

/// A bad entry that may have been acknowledged.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CorruptEntry {
    pub(crate) position: u64,
    /// The log extended at least to here.
    pub(crate) known_log_end: u64,
    /// Whether the whole entry had been synced.
    pub(crate) is_durable: bool,
    /// Whether it is committed. Then it is never dropped.
    pub(crate) is_committed: bool,
}

#[derive(Debug)]
pub(crate) struct StoppedLog<'a> {
    config: &'a RaftLogConfig,
    disk: &'a Arc<dyn Disk>,
    pub(crate) scanner: SegmentScanner,
    pub(crate) manifest: Manifest,
    /// The intact entries before the first bad one.
    pub(crate) scanned: ScanResult,
    /// The term and node of the vote.
    pub(crate) leader: (u64, u64),
    durable: u64,
    committed: Option<EntryId>,
    /// Whether the machine went down under ASYNC_FLUSH. What was not durable may be lost everywhere, and the node does not vote.
    lost_power: bool,
    /// The membership at the end of the entries that the scan skipped.
    skipped_members: Option<Members>,
}

impl<'a> StoppedLog<'a> {
    /// Reads what startup would read. `None` if there is no log, or it is being replaced.
    pub(crate) fn open(
        config: &'a RaftLogConfig,
        disk: &'a Arc<dyn Disk>,
        segments: &Arc<Segments>,
    ) -> Result<Option<Self>, LogError> {
        let (directory, spec) = (&config.directory, config.manifest_spec(segments.segment_bytes()));
        if planted(Bug::CorruptionTruncatesLog) || !disk.exists(directory) {
            return Ok(None);
        }
        let manifest = ManifestFile::open(&config.runtime, &**disk, directory, &spec, segments)?.manifest;
        if manifest.is_resetting {
            return Ok(None);
        }
        let OpenedSlotFile { record: watermark, .. } = SlotFile::open(&**disk, &directory.join("durable"))?;
        let OpenedSlotFile { record: committed, .. } = SlotFile::open(&**disk, &directory.join("committed"))?;
        let mut scanned = ScanResult::at(manifest.start_cursor());
        RecoveryCheckpoints::open(disk.clone(), directory.join("recovery_checkpoints"))?
            .advance(segments, &mut scanned)?;
        Ok(Some(Self {
            config,
            disk,
            scanner: SegmentScanner { segments: segments.clone(), record_validator: config.record_validator },
            leader: VoteFile::open(&**disk, &directory.join("vote"))?
                .get()
                .map_or((0, 0), |vote| vote.leader()),
            durable: decode_position(watermark.as_deref()).max(scanned.end),
            committed: committed.map(|bytes| codec::decode("commit index", &bytes)).transpose()?,
            lost_power: !manifest.is_clean && manifest.boot_id != boot_id(&**disk),
            manifest,
            scanned,
            skipped_members: None,
        }))
    }

    /// Skips the scan ahead to the last segment with a snapshot, for a caller that needs only the members.
    pub(crate) fn skip_to_last_boundary(&mut self) -> Result<(), LogError> {
        let boundary =
            self.snapshots()?.boundary_snapshot_before(self.scanner.segments.end().saturating_sub(1));
        if let Some(boundary) = boundary.filter(|boundary| boundary.next_position > self.scanned.end) {
            let Snapshot { last, last_crc, next_position: position, ref members, .. } = *boundary;
            self.scanned = ScanResult::at(ScanCursor { last, last_crc, position });
            self.skipped_members = Some(members.members.clone());
        }
        Ok(())
    }

    /// Scans to the first bad entry. Returns it, unless it is just the end of the log.
    pub(crate) fn find_corruption(&mut self) -> Result<Option<CorruptEntry>, LogError> {
        let segments = &self.scanner.segments;
        let scanned = std::mem::replace(&mut self.scanned, ScanResult::at(ScanCursor::at(0)));
        self.scanned = scan_to_end(segments, scanned, 0)?;
        let (end, position) = (self.scanned.end, skip_filler(segments, self.scanned.end)?);
        let is_durable = end < self.durable;
        // A store that has never voted has acknowledged nothing.
        if !is_durable && (self.leader.0 == 0 || planted(Bug::CorruptionTakenForTornWrite)) {
            return Ok(None);
        }
        let later_entry = self.intact_entry_after(position)?;
        let is_written = is_durable || later_entry.is_some() || self.is_complete_write(position)?;
        // The broker saves its state only after the log is durable.
        let is_applied = end < self.config.applied_end;
        let is_in_commit_index = self.committed.map(|id| id.index) > self.scanned.last.map(|id| id.index);
        if !(is_durable || is_applied || (!self.lost_power && (is_written || is_in_commit_index))) {
            return Ok(None);
        }
        let later_entry = later_entry.map_or(0, |later_entry| ScanCursor::after(&later_entry).position);
        Ok(Some(CorruptEntry {
            position,
            known_log_end: self.durable.max(self.config.applied_end).max(later_entry).max(position + 1),
            is_durable,
            is_committed: is_written
                && (is_applied || (is_in_commit_index && (is_durable || !self.lost_power))),
        }))
    }

    pub(crate) fn durable(&self) -> u64 {
        self.durable
    }

    /// The latest membership in the intact entries, including those past corruption up to `known_log_end`; or else the
    /// snapshot's.
    pub(crate) fn members(&self, known_log_end: u64) -> Result<Members, LogError> {
        Ok(self.scan_remainder(known_log_end)?.0)
    }

    /// The latest membership, and what this replica would report for a diagnosis if it ran.
    pub(crate) fn facts(&self, known_log_end: u64) -> Result<(Members, ReplicaFacts), LogError> {
        let ((members, last), directory) = (self.scan_remainder(known_log_end)?, &self.config.directory);
        let peer = |(node, member): (&u64, &Member)| PeerFacts {
            node: *node,
            address: member.address.clone(),
            is_member: true,
            is_voter: members.voters.last().is_some_and(|voters| voters.contains(node)),
            ..PeerFacts::default()
        };
        let eligibility = SlotFile::open(&**self.disk, &directory.join("vote_eligibility"))?;
        let mut facts = ReplicaFacts {
            node: self.config.node,
            identity: GroupFile::open(self.disk.clone(), directory).identity(),
            last: last.map(LogEnd::from),
            may_lack_entries: self.lost_power
                || VoteEligibility::open(eligibility, PreviousRun::Member)?.is_missing_entries(),
            peers: members.nodes.iter().map(peer).collect(),
            ..self.config.facts.clone()
        };
        facts.add_configured(self.config.peer_addresses.clone());
        Ok((members, facts))
    }

    /// The latest membership, and the last intact entry.
    fn scan_remainder(&self, known_log_end: u64) -> Result<(Members, Option<EntryId>), LogError> {
        let mut last = self.scanned.last;
        let (mut newest, mut position) = (self.scanned.index.membership_at(u64::MAX), self.scanned.end);
        while let Some(header) = self.scanner.find_entry(position, known_log_end)? {
            let mut cursor = ScanCursor::at(header.position);
            while let Some(item) = self.scanner.item_at(cursor)? {
                if item.header.is_some_and(|header| header.kind == EntryKind::Membership) {
                    newest = Some(item.position);
                }
                last = last.max(item.header.map(|header| header.id));
                cursor = item.next;
            }
            position = cursor.position;
        }
        if let Some(position) = newest
            && let Some(item) =
                self.scanner.item_at(ScanCursor::at(position))?.filter(|item| item.header.is_some())
        {
            return Ok((codec::decode("members", &item.bytes[ENTRY_HEADER_BYTES..])?, last));
        }
        if let Some(members) = &self.skipped_members {
            return Ok((members.clone(), last));
        }
        Ok((
            self.snapshots()?.current().map(|snapshot| snapshot.members.members.clone()).unwrap_or_default(),
            last,
        ))
    }

    pub(crate) fn snapshots(&self) -> Result<SnapshotStore, LogError> {
        SnapshotStore::open(self.disk.clone(), self.config.directory.join("snapshots"), false)
    }

    /// Persists that this node may be missing acknowledged entries, so that it does not vote.
    pub(crate) fn record_missing_entries(&self) -> Result<(), LogError> {
        let file = SlotFile::open(&**self.disk, &self.config.directory.join("vote_eligibility"))?;
        Ok(VoteEligibility::open(file, PreviousRun::LostEntries).map(drop)?)
    }

    /// Makes the next start read the whole log.
    pub(crate) fn remove_checkpoints(&self) -> Result<(), LogError> {
        let directory = &self.config.directory;
        // Save the watermark first: the checkpoints also show how far the log is durable.
        SlotFile::open(&**self.disk, &directory.join("durable"))?
            .file
            .write(&self.durable.to_be_bytes(), true)?;
        RecoveryCheckpoints::open(self.disk.clone(), directory.join("recovery_checkpoints"))?.remove_all()
    }

    /// Removes everything from `end` on, durably.
    pub(crate) fn truncate(&self, end: u64) -> Result<(), LogError> {
        let (segments, directory) = (&self.scanner.segments, &self.config.directory);
        SlotFile::open(&**self.disk, &directory.join("durable"))?.file.write(&end.to_be_bytes(), true)?;
        if (segments.start()..segments.end()).contains(&end) {
            self.make_readable(end)?;
            segments.truncate(end)?;
        }
        Ok(())
    }

    /// Turns the unreadable parts of the segment at `position` into ordinary corruption.
    pub(crate) fn make_readable(&self, position: u64) -> Result<(), LogError> {
        let segments = self.scanner.segments.clone();
        let start = segments.segment_start(position);
        SegmentRepair { segments, scanned: 0..0, holes: Vec::new(), running_log_end: None }
            .write(start, Vec::new())
    }

    /// A later intact entry shortly after `position`, or at the start of a later segment.
    fn intact_entry_after(&self, position: u64) -> Result<Option<EntryHeader>, LogError> {
        let segments = &self.scanner.segments;
        let is_zeroed = self.bytes(position, FILLER_BYTES as u64)?.iter().all(|byte| *byte == 0);
        let search_bytes = if is_zeroed { SEARCH_AFTER_ZEROS_BYTES } else { SEARCH_BYTES };
        let later =
            (self.scanner.segment_end(position)..segments.end()).step_by(segments.segment_bytes() as usize);
        for (from, len) in [(position + 1, search_bytes)].into_iter().chain(later.map(|start| (start, 1))) {
            let header = self.scanner.find_entry(from, from + len)?;
            if header.is_some_and(|header| Some(header.id) > self.scanned.last) {
                return Ok(header);
            }
        }
        Ok(None)
    }

    /// Whether `position` holds an unreadable page, or the expected next entry without the signs of a torn write.
    fn is_complete_write(&self, position: u64) -> Result<bool, LogError> {
        let head = self.bytes(position, ENTRY_HEADER_BYTES as u64)?;
        let Some(head) = head.first_chunk::<ENTRY_HEADER_BYTES>() else { return Ok(false) };
        if head[..FILLER_BYTES] == [LOST_FILL_BYTE; FILLER_BYTES] {
            return Ok(true);
        }
        let (index, crc) = (self.scanned.last.map_or(0, |last| last.index + 1), self.scanned.last_crc);
        // Two of these identify the entry: its magic, its own position, and its index with the previous checksum.
        let field_matches = [
            head[4..8] == ENTRY_HEADER_MAGIC.to_be_bytes(),
            head[40..48] == position.to_be_bytes(),
            head[16..24] == index.to_be_bytes() && head[52..56] == crc.to_be_bytes(),
        ];
        if field_matches.into_iter().filter(|is_present| *is_present).count() < 2 {
            return Ok(false);
        }
        // Rule out a flipped bit first: a message may contain zeros, and a corrupt size may reach into those after the log.
        let total = u64::from(u32::from_be_bytes([head[0], head[1], head[2], head[3]]));
        for len in (0..32).map(|bit| total ^ (1 << bit)).filter(|len| *len <= SEARCH_BYTES) {
            let mut bytes = self.bytes(position, len.max(4))?.to_vec();
            bytes[..4].copy_from_slice(&(len as u32).to_be_bytes());
            if EntryHeader::check(&bytes).is_ok() {
                return Ok(true);
            }
        }
        let bytes = self.bytes(position, total.clamp(ENTRY_HEADER_BYTES as u64, SEARCH_BYTES))?;
        if is_one_bit_off(&bytes)
            || (planted(Bug::TornWriteTakenForCorruption) && self.scanner.segments.start() > 0)
        {
            return Ok(true);
        }
        let (first, rest) =
            bytes.split_at(bytes.len().min((SECTOR_BYTES - position % SECTOR_BYTES) as usize));
        let end = &bytes[bytes.len() - FILLER_BYTES..];
        let mut parts = rest.chunks(SECTOR_BYTES as usize).chain([first, end]);
        Ok(!parts.any(|part| part.iter().all(|byte| *byte == 0)))
    }

    /// Up to `len` bytes, as far as the segment has them. Unreadable ones read as `FF`.
    fn bytes(&self, position: u64, len: u64) -> Result<bytes::Bytes, LogError> {
        let segments = &self.scanner.segments;
        let is_present = (segments.start()..segments.end()).contains(&position);
        let left = if is_present { self.scanner.segment_end(position) - position } else { 0 };
        Ok(segments.read_best_effort(position, len.min(left) as usize)?)
    }
}
