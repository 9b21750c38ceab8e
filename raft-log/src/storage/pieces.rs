//! Checks any part of the segments, without an index. They consist of pieces: entries, the fillers at their ends, and before the
//! first entry the records of a classic store. Every segment begins with a piece.

use std::sync::Arc;

use bytes::Bytes;
use disk::Segments;
use memchr::memmem;

use crate::error::LogError;
use crate::storage::entry_header::{ENTRY_HEADER_MAGIC, EntryHeader, FILLER_BYTES, filler, is_filler};
use crate::storage::recovery::{Start, header_at};

/// Whether these bytes are exactly one sound record of a classic store, at this position of its log.
pub type IsRecord = fn(&[u8], u64) -> bool;

/// A larger size is damaged.
const PIECE_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// How much a search reads at a time.
const SEARCH_BYTES: u64 = 256 * 1024;

/// The magic follows the size.
const MAGIC_AT: u64 = 4;

/// A sound piece.
#[derive(Debug, Clone)]
pub(crate) struct Piece {
    pub(crate) position: u64,
    /// Of a filler only its two words.
    pub(crate) bytes: Bytes,
    /// The header, if it is an entry.
    pub(crate) header: Option<EntryHeader>,
    /// Where a walk goes on.
    pub(crate) next: Start,
}

impl Piece {
    pub(crate) fn is_record(&self) -> bool {
        self.header.is_none() && self.bytes.len() > FILLER_BYTES
    }
}

/// The pieces of one log.
#[derive(Debug, Clone)]
pub(crate) struct Pieces {
    pub(crate) segments: Arc<Segments>,
    /// Without it no record is sound.
    pub(crate) is_record: Option<IsRecord>,
}

impl Pieces {
    /// The end of the segment that holds `position`.
    pub(crate) fn segment_end(&self, position: u64) -> u64 {
        self.segments.segment_start(position) + self.segments.segment_bytes()
    }

    /// The length of the piece that begins with these two words, if it can lie at `position`.
    pub(crate) fn claimed(&self, head: &[u8], position: u64) -> Option<usize> {
        let len =
            if is_filler(head) { FILLER_BYTES } else { u32::from_be_bytes(*head.first_chunk()?) as usize };
        let len_max = (self.segment_end(position) - position).min(PIECE_BYTES_MAX);
        (FILLER_BYTES..=len_max as usize).contains(&len).then_some(len)
    }

    /// These bytes, of this log or another member's, if they are a sound piece that continues the walk.
    pub(crate) fn check(&self, bytes: Bytes, here: Start) -> Option<Piece> {
        let position = here.position;
        let filler = self.filler(here);
        if bytes == filler.bytes {
            return Some(filler);
        }
        let end = position + bytes.len() as u64;
        if let Ok(header) = EntryHeader::check(&bytes) {
            let piece = Piece { position, bytes, header: Some(header), next: Start::behind(&header) };
            return here.is_continued_by(&header, position).then_some(piece);
        }
        let is_record =
            here.last.is_none() && self.is_record.is_some_and(|is_record| is_record(&bytes, position));
        is_record.then(|| Piece { position, bytes, header: None, next: Start::at(end) })
    }

    /// The filler that would end the segment here.
    pub(crate) fn filler(&self, here: Start) -> Piece {
        let (position, end) = (here.position, self.segment_end(here.position));
        let bytes = Bytes::copy_from_slice(&filler(end - position));
        Piece { position, bytes, header: None, next: Start { position: end, ..here } }
    }

    /// The next piece of this log, if it is sound.
    pub(crate) fn at(&self, here: Start) -> Result<Option<Piece>, LogError> {
        let position = here.position;
        if !(self.segments.start()..self.segments.end()).contains(&position) {
            return Ok(None);
        }
        if self.segment_end(position) - position < FILLER_BYTES as u64 {
            return Ok(Some(self.filler(here)));
        }
        let head = self.segments.salvage(position, FILLER_BYTES)?;
        let Some(len) = self.claimed(&head, position) else { return Ok(None) };
        Ok(self.check(self.segments.salvage(position, len)?, here))
    }

    /// Walks over sound pieces until `to` is reached. It stops before that only at damage.
    pub(crate) fn pass(&self, mut here: Start, to: u64) -> Result<Start, LogError> {
        while here.position < to
            && let Some(piece) = self.at(here)?
        {
            here = piece.next;
        }
        Ok(here)
    }

    /// The same for a short walk, which leaves the page cache to other readers.
    pub(crate) fn pass_once(&self, mut here: Start, to: u64) -> Result<Start, LogError> {
        let mut rest = Bytes::new();
        while here.position < to
            && let Some(piece) = self.take_piece(&mut rest, here, to)
        {
            here = piece.next;
            if here.position >= self.segment_end(piece.position) {
                rest.clear();
            }
        }
        // This tells damage from an error.
        self.pass(here, to)
    }

    /// Takes the next piece from the bytes that were read ahead. If they are too few, reads on to `to` at least.
    fn take_piece(&self, rest: &mut Bytes, here: Start, to: u64) -> Option<Piece> {
        let position = here.position;
        let fill = |rest: &mut Bytes, len: usize| {
            if rest.len() < len {
                let wanted = len.max((to.min(self.segment_end(position)) - position) as usize);
                let more = self.segments.read_once(position + rest.len() as u64, wanted - rest.len()).ok()?;
                *rest = if rest.is_empty() { more } else { [&rest[..], &more[..]].concat().into() };
            }
            Some(())
        };
        fill(rest, FILLER_BYTES)?;
        let len = self.claimed(&rest[..FILLER_BYTES], position)?;
        fill(rest, len)?;
        self.check(rest.split_to(len), here)
    }

    /// The first sound entry that begins between two positions. An entry names its position under its checksum, so the old
    /// content of a file that release 0.4.0 has reused has none.
    pub(crate) fn find_entry(&self, from: u64, to: u64) -> Result<Option<EntryHeader>, LogError> {
        let magic = ENTRY_HEADER_MAGIC.to_be_bytes();
        let (mut at, to) = (from.max(self.segments.start()), to.min(self.segments.end()));
        while at < to {
            let end = (at + SEARCH_BYTES).min(to).min(self.segment_end(at));
            let read_to = (end + MAGIC_AT + 3).min(self.segment_end(at));
            let bytes = self.segments.salvage(at, (read_to - at) as usize)?;
            for found in memmem::find_iter(bytes.get(MAGIC_AT as usize..).unwrap_or_default(), &magic) {
                let position = at + found as u64;
                if header_at(&self.segments, position)?.is_some_and(|header| header.position == position)
                    && let Some(Piece { header: Some(header), .. }) = self.at(Start::at(position))?
                {
                    return Ok(Some(header));
                }
            }
            at = end;
        }
        Ok(None)
    }

    /// Where a walk can go on in the segment of the damage at which it has stopped, and whether the damage is among a classic
    /// store's records. Those may have been damaged before any other member copied them.
    pub(crate) fn behind_damage(&self, here: Start, to: u64) -> Result<(Start, bool), LogError> {
        let to = to.min(self.segment_end(here.position));
        let next = self.find_entry(here.position + 1, to)?;
        let is_classic = here.last.is_none()
            && header_at(&self.segments, here.position)?.is_none()
            && next.is_none_or(|next| next.id.index == 0);
        Ok((Start::at(next.map_or(to, |next| next.position)), is_classic))
    }
}
