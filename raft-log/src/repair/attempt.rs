//! One attempt to repair a range of a running or stopped log: scans it, and fetches each corrupt [`LogItem`] (entry, padding or
//! pre-Raft record) from any member that has it.
//!
//! Invariant: a member's entry is written only if no other entry can have been committed at its position. Uncommitted tails
//! differ between members, so a valid checksum is not enough. Any of these confirms the entry, and all earlier ones:
//!
//! - the member has applied the entry;
//! - the entry's leader is the one that this node last voted for, or a later one; such a leader has every committed
//!   entry;
//! - the corrupt local header has the entry's checksum;
//! - this log's next intact entry links to that checksum.
//!
//! For a member of the group before a take-over (`--beginNewGroup`), only the last two count.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use disk::{Bug, Segments, planted};
use raft_rules::Quorum;
use runtime::Runtime;

use crate::error::LogError;
use crate::net::handshake::Dialer;
use crate::repair::peer_log::{FetchFailure, PeerLog};
use crate::storage::log::write_raw;
use crate::storage::recovery::{ScanCursor, header_at};
use crate::storage::segment_scanner::{LogItem, SegmentScanner};

/// Fills unreadable bytes that no member supplied, so that they read as corruption and not as the end of the log.
pub(crate) const LOST_FILL_BYTE: u8 = 0xff;

/// The position of the checksum in an entry header.
const CRC_OFFSET: u64 = 8;

/// The result of a repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RepairStats {
    /// Entries that were fetched.
    pub entries: u64,
    /// The bytes that were fetched.
    pub bytes: u64,
}

/// A corrupt range that no member has repaired.
#[derive(Debug)]
pub(crate) struct LogHole {
    pub(crate) range: Range<u64>,
    /// Whether it is among the *classic* records, which were stored without Raft.
    pub(crate) is_classic: bool,
    /// Why each member failed to supply it.
    pub(crate) failures: BTreeMap<u64, FetchFailure>,
}

impl LogHole {
    pub(crate) fn corruption(&self) -> raft_rules::LogCorruption {
        raft_rules::LogCorruption {
            position: self.range.start,
            is_shared: self.failures.values().any(|failure| *failure == FetchFailure::NoCopy),
        }
    }

    /// Whether waiting is pointless, because every member has responded.
    pub(crate) fn has_all_responses(&self) -> bool {
        !self.failures.values().any(|failure| matches!(failure, FetchFailure::Unreachable(_)))
    }

    /// The start of the group's log, if the hole has expired.
    pub(crate) fn expired_before(&self) -> Option<u64> {
        let deleted = self.failures.values().filter_map(|failure| match failure {
            FetchFailure::Deleted { before, is_group_wide } => Some((*before, *is_group_wide)),
            _ => None,
        });
        let deleted: Vec<(u64, bool)> = deleted.collect();
        let is_majority = Quorum::for_voters(self.failures.len() + 1).is_met_by(deleted.len())
            || planted(Bug::OnePeerExpires);
        deleted
            .into_iter()
            .filter(|(_, is_group_wide)| *is_group_wide || is_majority)
            .map(|(before, _)| before)
            .min()
    }
}

impl fmt::Display for LogHole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the log is corrupt at {}", self.range.start)?;
        self.failures.iter().try_for_each(|(node, failure)| write!(f, "; node {node} {failure}"))
    }
}

pub(crate) struct RepairAttempt<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) dialer: &'a Dialer,
    pub(crate) scanner: &'a SegmentScanner,
    pub(crate) peers: Vec<PeerLog>,
    /// The term and node of this node's vote.
    pub(crate) leader: (u64, u64),
    /// Whether this log's entries are committed. Otherwise an entry of a later leader supersedes them.
    pub(crate) is_committed: bool,
    /// Where readers found corruption. No checksum covers a classic record's header, so the scan alone may miss it.
    pub(crate) suspects: BTreeSet<u64>,
    /// `None` for a stopped log.
    pub(crate) running_log_end: Option<u64>,
    /// The attempt's number. Where the members' entries differ, it selects which one to try.
    pub(crate) attempt: usize,
}

#[derive(Default)]
struct ScanFindings {
    confirmed: Vec<LogItem>,
    /// Fetched items that may not belong to this log.
    unconfirmed: Vec<LogItem>,
    /// The cursor before the first unconfirmed item, and the members' failures there.
    first_unconfirmed: Option<(ScanCursor, BTreeMap<u64, FetchFailure>)>,
    holes: Vec<LogHole>,
}

impl ScanFindings {
    fn confirm(&mut self) {
        self.confirmed.append(&mut self.unconfirmed);
        self.first_unconfirmed = None;
    }
}

impl RepairAttempt<'_> {
    /// Durably repairs `from` to `to`, within one segment. Returns what was repaired, and the remaining holes.
    pub(crate) async fn run(
        mut self,
        from: ScanCursor,
        to: u64,
    ) -> Result<(RepairStats, Vec<LogHole>), LogError> {
        let ScanFindings { confirmed, holes, .. } = self.scan(from, to).await?;
        let entries = confirmed.iter().filter(|item| item.header.is_some()).count() as u64;
        let bytes = confirmed.iter().map(|item| item.bytes.len() as u64).sum();
        let segments = Arc::clone(&self.scanner.segments);
        let mut patches = BTreeMap::from([(segments.segment_start(from.position), Vec::new())]);
        for LogItem { position, bytes, .. } in confirmed {
            patches.entry(segments.segment_start(position)).or_default().push((position, bytes));
        }
        let repair = SegmentRepair {
            segments,
            scanned: from.position..to,
            holes: holes.iter().map(|hole| hole.range.clone()).collect(),
            running_log_end: self.running_log_end,
        };
        let write = move || patches.into_iter().try_for_each(|(start, patches)| repair.write(start, patches));
        // A stopped log is written in place, so the task that serves its bytes must not read meanwhile.
        if self.running_log_end.is_some() { self.runtime.run_blocking(write).await } else { write() }?;
        Ok((RepairStats { entries, bytes }, holes))
    }

    async fn scan(&mut self, mut cursor: ScanCursor, to: u64) -> Result<ScanFindings, LogError> {
        let mut findings = ScanFindings::default();
        while cursor.position < to || findings.first_unconfirmed.is_some() {
            debug_assert!(
                findings.first_unconfirmed.is_none() == findings.unconfirmed.is_empty(),
                "the scan can return to the start of its unconfirmed items"
            );
            if findings.first_unconfirmed.is_none() {
                cursor = self.skip_intact(cursor, to).await?;
                if cursor.position >= to {
                    break;
                }
            }
            let local = self.scanner.item_at(cursor)?;
            if let Some(local) = local.as_ref().filter(|local| !local.is_classic_record()) {
                if local.header.is_some() {
                    findings.confirm();
                }
                cursor = local.next;
                continue;
            }
            let (item, failures) = self.fetch(cursor, local.as_ref()).await?;
            let is_superseded = failures.values().any(|failure| *failure == FetchFailure::Superseded);
            cursor = match item {
                Some((item, is_certain)) => {
                    let next = item.next;
                    findings.first_unconfirmed.get_or_insert((cursor, failures));
                    findings.unconfirmed.push(item);
                    if is_certain {
                        findings.confirm();
                    }
                    next
                }
                None => {
                    if is_superseded {
                        findings.confirm();
                    }
                    findings.unconfirmed.clear();
                    let (cursor, failures) = findings.first_unconfirmed.take().unwrap_or((cursor, failures));
                    self.record_hole(cursor, to, failures, &mut findings.holes).await?
                }
            };
        }
        Ok(findings)
    }

    /// Scans to the next corrupt or suspected item.
    async fn skip_intact(&self, mut cursor: ScanCursor, to: u64) -> Result<ScanCursor, LogError> {
        let (scanner, suspects) = (self.scanner.clone(), self.suspects.clone());
        let skip_intact = move || {
            while cursor.position < to
                && let Some(item) = scanner.item_at(cursor)?
                && !(item.is_classic_record() && suspects.contains(&cursor.position))
            {
                cursor = item.next;
            }
            Ok(cursor)
        };
        self.runtime.run_blocking(skip_intact).await
    }

    async fn record_hole(
        &self,
        cursor: ScanCursor,
        to: u64,
        failures: BTreeMap<u64, FetchFailure>,
        holes: &mut Vec<LogHole>,
    ) -> Result<ScanCursor, LogError> {
        let (scanner, to) = (self.scanner.clone(), to.max(cursor.position + 1));
        let (mut next, is_classic) =
            self.runtime.run_blocking(move || scanner.skip_corruption(cursor, to)).await?;
        if is_classic && let Some(suspect) = self.suspects.range(cursor.position + 1..).next() {
            next.position = next.position.min(*suspect);
        }
        debug_assert!(next.position > cursor.position, "a hole is never empty, so the scan advances");
        holes.push(LogHole { range: cursor.position..next.position, is_classic, failures });
        Ok(next)
    }

    /// Fetches the item at `cursor`; a copy equal to `suspected` does not count. Returns the item, whether it certainly
    /// belongs to this log, and the members' failures.
    async fn fetch(
        &mut self,
        cursor: ScanCursor,
        suspected: Option<&LogItem>,
    ) -> Result<(Option<(LogItem, bool)>, BTreeMap<u64, FetchFailure>), LogError> {
        let (mut failures, mut uncertain) = (BTreeMap::new(), Vec::new());
        // A segment's end padding needs no fetch if the next segment's first entry links to the last one here.
        let filler = self.scanner.filler(cursor);
        if cursor.last.is_some()
            && self.scanner.item_at(filler.next)?.is_some_and(|next| next.header.is_some())
        {
            return Ok((Some((filler, true)), failures));
        }
        for at in 0..self.peers.len() {
            let failure = match self.peers[at].fetch_item(self.dialer, self.scanner, cursor).await {
                Err(failure) => failure,
                Ok((item, _)) if suspected.is_some_and(|local| local.bytes == item.bytes) => {
                    FetchFailure::NoCopy
                }
                Ok((item, is_applied)) => {
                    let header = item.header.filter(|_| self.peers[at].is_current_member());
                    let leader = header.map(|header| (header.id.term, header.id.node));
                    let is_same = self.matches_local_remains(&item)?;
                    if leader > Some(self.leader) && !self.is_committed && !is_same {
                        FetchFailure::Superseded
                    } else if is_applied || is_same || leader >= Some(self.leader) {
                        // Try this member first for the next item.
                        self.peers[..=at].rotate_right(1);
                        return Ok((Some((item, true)), failures));
                    } else {
                        uncertain.push(item);
                        FetchFailure::MayDiffer
                    }
                }
            };
            // A node may be listed twice, with its new and its superseded store. Keep the more informative failure.
            let weight = |failure: &FetchFailure| {
                (
                    !matches!(failure, FetchFailure::RetiredUnreachable(_)),
                    !matches!(failure, FetchFailure::Unreachable(_)),
                )
            };
            let node = self.peers[at].node;
            if failures.get(&node).is_none_or(|known| weight(known) < weight(&failure)) {
                failures.insert(node, failure);
            }
        }
        let is_superseded = failures.values().any(|failure| *failure == FetchFailure::Superseded);
        let chosen = self.attempt.checked_rem(uncertain.len()).filter(|_| !is_superseded);
        Ok((chosen.map(|at| (uncertain.swap_remove(at), false)), failures))
    }

    /// Whether the remains of the local entry match the fetched one: by checksum, or else by id and timestamp.
    fn matches_local_remains(&self, item: &LogItem) -> Result<bool, LogError> {
        let segments = &self.scanner.segments;
        let Some(header) =
            item.header.filter(|_| (segments.start()..segments.end()).contains(&item.position))
        else {
            return Ok(false);
        };
        let local = header_at(segments, item.position)?;
        // `salvage` reads even unreadable bytes, as `FF`.
        Ok(segments.read_best_effort(item.position + CRC_OFFSET, 4)? == header.crc.to_be_bytes()[..]
            || local.is_some_and(|local| (local.id, local.timestamp) == (header.id, header.timestamp)))
    }
}

pub(crate) struct SegmentRepair {
    pub(crate) segments: Arc<Segments>,
    pub(crate) scanned: Range<u64>,
    pub(crate) holes: Vec<Range<u64>>,
    pub(crate) running_log_end: Option<u64>,
}

impl SegmentRepair {
    /// Writes patches into the segment at `start`. If it has readers or unreadable parts, a patched copy replaces the
    /// file.
    pub(crate) fn write(&self, start: u64, patches: Vec<(u64, Bytes)>) -> Result<(), LogError> {
        let segments = &*self.segments;
        debug_assert!(
            patches.iter().all(|(position, _)| segments.segment_start(*position) == start),
            "all patches lie in the segment that is synced"
        );
        if patches.is_empty() && !self.holes.is_empty() {
            return Ok(());
        }
        let unreadable = if segments.unreadable_position().is_some() {
            segments.unreadable_ranges(start)?
        } else {
            Vec::new()
        };
        if unreadable.is_empty() && self.running_log_end.is_none() {
            patches.iter().try_for_each(|(position, bytes)| write_raw(segments, *position, bytes))?;
            if !patches.is_empty() {
                segments.sync(start, start + 1)?;
            }
            return Ok(());
        }
        let filled = unreadable.into_iter().filter_map(|part| {
            Some((part.start, Bytes::from(vec![self.fill_byte(&part)?; (part.end - part.start) as usize])))
        });
        let parts: Vec<(u64, Bytes)> = filled.chain(patches).collect();
        let parts: Vec<(u64, &[u8])> =
            parts.iter().map(|(position, bytes)| (*position, &bytes[..])).collect();
        Ok(segments.repair_ranges(&parts)?)
    }

    /// The fill for an unreadable part that no patch covers; `None` for entries that may change.
    fn fill_byte(&self, part: &Range<u64>) -> Option<u8> {
        let end = part.end.min(self.running_log_end.unwrap_or(u64::MAX));
        let is_scanned = self.scanned.start <= part.start && end <= self.scanned.end;
        if self.holes.iter().any(|hole| hole.start < part.end && part.start < hole.end) {
            Some(LOST_FILL_BYTE)
        } else if is_scanned || end <= part.start {
            Some(0)
        } else {
            self.running_log_end.is_none().then_some(LOST_FILL_BYTE)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_one_peer_has_deleted_by_itself_has_not_expired() {
        let deleted = |is_group_wide| FetchFailure::Deleted { before: 4_096, is_group_wide };
        let expired = |one, other| {
            LogHole { range: 0..100, is_classic: false, failures: [(2, one), (3, other)].into() }
                .expired_before()
        };
        assert_eq!(expired(deleted(false), FetchFailure::Unreachable(String::new())), None);
        assert_eq!(expired(deleted(true), FetchFailure::Unreachable(String::new())), Some(4_096));
        assert_eq!(expired(deleted(false), deleted(false)), Some(4_096));
    }
}
