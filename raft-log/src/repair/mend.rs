//! Repairs a part of a log, running or not: walks over it, and takes each damaged piece from any member that has it.
//!
//! Always true: a member's entry is written only if no other entry can have been committed in its place. Members' logs differ where
//! they are not committed, so a valid checksum does not show that. One of these does, also for all entries before it:
//!
//! - the member has applied it;
//! - its leader is the one that this node voted for last, or a later one, and such a leader has every committed entry;
//! - the damaged header has its checksum;
//! - this log's next sound entry names its checksum.
//!
//! For a member that a take-over has superseded, only the last two count.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use disk::{Bug, Segments, planted};
use raft_rules::Quorum;
use runtime::Runtime;

use crate::error::LogError;
use crate::net::handshake::Caller;
use crate::repair::peer_log::{Lack, PeerLog};
use crate::storage::log::write_raw;
use crate::storage::pieces::{Piece, Pieces};
use crate::storage::recovery::{Start, header_at};

/// Takes the place of unreadable bytes that no member has supplied. It stays damage, and does not look like the end of the log.
pub(crate) const LOST_BYTE: u8 = 0xff;

/// The position of the checksum in an entry header.
const CRC_AT: u64 = 8;

/// The result of a repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Repaired {
    /// Entries that were fetched.
    pub entries: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// Damage that no member has repaired.
#[derive(Debug)]
pub(crate) struct Hole {
    pub(crate) range: Range<u64>,
    /// Whether it is among a classic store's records.
    pub(crate) is_classic: bool,
    /// The answer of each member.
    pub(crate) lacks: BTreeMap<u64, Lack>,
}

impl Hole {
    /// The same for a diagnosis.
    pub(crate) fn damage(&self) -> raft_rules::Damage {
        raft_rules::Damage {
            position: self.range.start,
            is_shared: self.lacks.values().any(|lack| *lack == Lack::NoCopy),
        }
    }

    /// Whether waiting is in vain, because every member has answered.
    pub(crate) fn is_final(&self) -> bool {
        !self.lacks.values().any(|lack| matches!(lack, Lack::Silent(_)))
    }

    /// Where the group's log begins, if that is behind the hole.
    pub(crate) fn expired_before(&self) -> Option<u64> {
        let deleted = self.lacks.values().filter_map(|lack| match lack {
            Lack::Deleted { before, is_by_group } => Some((*before, *is_by_group)),
            _ => None,
        });
        let deleted: Vec<(u64, bool)> = deleted.collect();
        let is_majority =
            Quorum::of(self.lacks.len() + 1).is_met_by(deleted.len()) || planted(Bug::OnePeerExpires);
        deleted
            .into_iter()
            .filter(|(_, is_by_group)| *is_by_group || is_majority)
            .map(|(before, _)| before)
            .min()
    }
}

impl fmt::Display for Hole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the log is corrupt at {}", self.range.start)?;
        self.lacks.iter().try_for_each(|(node, lack)| write!(f, "; node {node} {lack}"))
    }
}

/// One attempt.
pub(crate) struct Mend<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) caller: &'a Caller,
    pub(crate) pieces: &'a Pieces,
    pub(crate) peers: Vec<PeerLog>,
    /// The term and node of this node's vote.
    pub(crate) leader: (u64, u64),
    /// Whether this log's entries are committed. Otherwise an entry of a later leader supersedes them.
    pub(crate) is_committed: bool,
    /// The positions at which readers found damage. No checksum covers the head of a classic store's record, so they may know better.
    pub(crate) suspects: BTreeSet<u64>,
    /// The end of the log, if it runs.
    pub(crate) running_end: Option<u64>,
    /// Counts the attempts: each prefers another one of the members' entries, where they differ.
    pub(crate) turn: usize,
}

/// What a walk has found so far.
#[derive(Default)]
struct Findings {
    confirmed: Vec<Piece>,
    /// Fetched pieces that may not be this log's.
    unconfirmed: Vec<Piece>,
    /// The walk before the first of them, and what the members said there.
    doubt: Option<(Start, BTreeMap<u64, Lack>)>,
    holes: Vec<Hole>,
}

impl Findings {
    fn confirm(&mut self) {
        self.confirmed.append(&mut self.unconfirmed);
        self.doubt = None;
    }
}

impl Mend<'_> {
    /// Repairs what it can from `from` to `to`, which lie in one segment, durably. Returns that, and what it cannot.
    pub(crate) async fn run(mut self, from: Start, to: u64) -> Result<(Repaired, Vec<Hole>), LogError> {
        let Findings { confirmed, holes, .. } = self.walk(from, to).await?;
        let entries = confirmed.iter().filter(|piece| piece.header.is_some()).count() as u64;
        let bytes = confirmed.iter().map(|piece| piece.bytes.len() as u64).sum();
        let segments = Arc::clone(&self.pieces.segments);
        let mut patches = BTreeMap::from([(segments.segment_start(from.position), Vec::new())]);
        for Piece { position, bytes, .. } in confirmed {
            patches.entry(segments.segment_start(position)).or_default().push((position, bytes));
        }
        let repair = SegmentRepair {
            segments,
            walked: from.position..to,
            holes: holes.iter().map(|hole| hole.range.clone()).collect(),
            running_end: self.running_end,
        };
        let write = move || patches.into_iter().try_for_each(|(start, patches)| repair.write(start, patches));
        // A log that does not run is written in place, so the task that serves its bytes must not read meanwhile.
        if self.running_end.is_some() { self.runtime.blocking(write).await } else { write() }?;
        Ok((Repaired { entries, bytes }, holes))
    }

    async fn walk(&mut self, mut here: Start, to: u64) -> Result<Findings, LogError> {
        let mut found = Findings::default();
        while here.position < to || found.doubt.is_some() {
            if found.doubt.is_none() {
                here = self.pass(here, to).await?;
                if here.position >= to {
                    break;
                }
            }
            let own = self.pieces.at(here)?;
            if let Some(own) = own.as_ref().filter(|own| !own.is_record()) {
                if own.header.is_some() {
                    found.confirm();
                }
                here = own.next;
                continue;
            }
            let (piece, lacks) = self.fetch(here, own.as_ref()).await?;
            let is_superseded = lacks.values().any(|lack| *lack == Lack::Superseded);
            here = match piece {
                Some((piece, is_certain)) => {
                    let next = piece.next;
                    found.doubt.get_or_insert((here, lacks));
                    found.unconfirmed.push(piece);
                    if is_certain {
                        found.confirm();
                    }
                    next
                }
                None => {
                    if is_superseded {
                        found.confirm();
                    }
                    found.unconfirmed.clear();
                    let (here, lacks) = found.doubt.take().unwrap_or((here, lacks));
                    self.leave_hole(here, to, lacks, &mut found.holes).await?
                }
            };
        }
        Ok(found)
    }

    /// Walks up to the next damaged or suspected piece.
    async fn pass(&self, mut here: Start, to: u64) -> Result<Start, LogError> {
        let (pieces, suspects) = (self.pieces.clone(), self.suspects.clone());
        let pass = move || {
            while here.position < to
                && let Some(piece) = pieces.at(here)?
                && !(piece.is_record() && suspects.contains(&here.position))
            {
                here = piece.next;
            }
            Ok(here)
        };
        self.runtime.blocking(pass).await
    }

    /// Notes a hole, and returns where the walk goes on.
    async fn leave_hole(
        &self,
        here: Start,
        to: u64,
        lacks: BTreeMap<u64, Lack>,
        holes: &mut Vec<Hole>,
    ) -> Result<Start, LogError> {
        let (pieces, to) = (self.pieces.clone(), to.max(here.position + 1));
        let (mut next, is_classic) = self.runtime.blocking(move || pieces.behind_damage(here, to)).await?;
        if is_classic && let Some(suspect) = self.suspects.range(here.position + 1..).next() {
            next.position = next.position.min(*suspect);
        }
        holes.push(Hole { range: here.position..next.position, is_classic, lacks });
        Ok(next)
    }

    /// Asks the members for the piece at `here`, other than a `suspected` record. Returns it and whether it is certainly this log's,
    /// and the answers that were not.
    async fn fetch(
        &mut self,
        here: Start,
        suspected: Option<&Piece>,
    ) -> Result<(Option<(Piece, bool)>, BTreeMap<u64, Lack>), LogError> {
        let (mut lacks, mut uncertain) = (BTreeMap::new(), Vec::new());
        let filler = self.pieces.filler(here);
        if here.last.is_some() && self.pieces.at(filler.next)?.is_some_and(|next| next.header.is_some()) {
            return Ok((Some((filler, true)), lacks));
        }
        for at in 0..self.peers.len() {
            let lack = match self.peers[at].piece(self.caller, self.pieces, here).await {
                Err(lack) => lack,
                Ok((piece, _)) if suspected.is_some_and(|own| own.bytes == piece.bytes) => Lack::NoCopy,
                Ok((piece, is_applied)) => {
                    let header = piece.header.filter(|_| self.peers[at].is_of_group());
                    let leader = header.map(|header| (header.id.term, header.id.node));
                    let is_same = self.has_checksum_of(&piece)?;
                    if leader > Some(self.leader) && !self.is_committed && !is_same {
                        Lack::Superseded
                    } else if is_applied || is_same || leader >= Some(self.leader) {
                        // The next piece is asked of this member first.
                        self.peers[..=at].rotate_right(1);
                        return Ok((Some((piece, true)), lacks));
                    } else {
                        uncertain.push(piece);
                        Lack::Differs
                    }
                }
            };
            // A node is asked for its new store and for a superseded one, and runs at most one of them.
            let weight = |lack: &Lack| (!matches!(lack, Lack::Gone(_)), !matches!(lack, Lack::Silent(_)));
            let node = self.peers[at].node;
            if lacks.get(&node).is_none_or(|known| weight(known) < weight(&lack)) {
                lacks.insert(node, lack);
            }
        }
        let is_superseded = lacks.values().any(|lack| *lack == Lack::Superseded);
        let chosen = self.turn.checked_rem(uncertain.len()).filter(|_| !is_superseded);
        Ok((chosen.map(|at| (uncertain.swap_remove(at), false)), lacks))
    }

    /// Whether what is left of this log's entry shows that it is the member's. If the checksum itself is damaged, the id does.
    fn has_checksum_of(&self, piece: &Piece) -> Result<bool, LogError> {
        let segments = &self.pieces.segments;
        let Some(header) =
            piece.header.filter(|_| (segments.start()..segments.end()).contains(&piece.position))
        else {
            return Ok(false);
        };
        let own = header_at(segments, piece.position)?;
        Ok(segments.salvage(piece.position + CRC_AT, 4)? == header.crc.to_be_bytes()[..]
            || own.is_some_and(|own| (own.id, own.timestamp) == (header.id, header.timestamp)))
    }
}

/// How the result of a walk is written.
pub(crate) struct SegmentRepair {
    pub(crate) segments: Arc<Segments>,
    pub(crate) walked: Range<u64>,
    pub(crate) holes: Vec<Range<u64>>,
    pub(crate) running_end: Option<u64>,
}

impl SegmentRepair {
    /// Writes pieces into the segment that begins at `start`. A copy replaces it if it has readers, or parts that the disk cannot read.
    pub(crate) fn write(&self, start: u64, patches: Vec<(u64, Bytes)>) -> Result<(), LogError> {
        let segments = &*self.segments;
        if patches.is_empty() && !self.holes.is_empty() {
            return Ok(());
        }
        let lost =
            if segments.unreadable().is_some() { segments.unreadable_parts(start)? } else { Vec::new() };
        if lost.is_empty() && self.running_end.is_none() {
            patches.iter().try_for_each(|(position, bytes)| write_raw(segments, *position, bytes))?;
            if !patches.is_empty() {
                segments.sync(start, start + 1)?;
            }
            return Ok(());
        }
        let filled = lost.into_iter().filter_map(|part| {
            Some((part.start, Bytes::from(vec![self.fill_of(&part)?; (part.end - part.start) as usize])))
        });
        let parts: Vec<(u64, Bytes)> = filled.chain(patches).collect();
        let parts: Vec<(u64, &[u8])> =
            parts.iter().map(|(position, bytes)| (*position, &bytes[..])).collect();
        Ok(segments.repair_parts(&parts)?)
    }

    /// What an unreadable part gets where no piece is written; `None` for entries that may change.
    fn fill_of(&self, part: &Range<u64>) -> Option<u8> {
        let end = part.end.min(self.running_end.unwrap_or(u64::MAX));
        let is_walked = self.walked.start <= part.start && end <= self.walked.end;
        if self.holes.iter().any(|hole| hole.start < part.end && part.start < hole.end) {
            Some(LOST_BYTE)
        } else if is_walked || end <= part.start {
            Some(0)
        } else {
            self.running_end.is_none().then_some(LOST_BYTE)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_one_peer_has_deleted_by_itself_has_not_expired() {
        let deleted = |is_by_group| Lack::Deleted { before: 4_096, is_by_group };
        let expired = |one, other| {
            Hole { range: 0..100, is_classic: false, lacks: [(2, one), (3, other)].into() }.expired_before()
        };
        assert_eq!(expired(deleted(false), Lack::Silent(String::new())), None);
        assert_eq!(expired(deleted(true), Lack::Silent(String::new())), Some(4_096));
        assert_eq!(expired(deleted(false), deleted(false)), Some(4_096));
    }
}
