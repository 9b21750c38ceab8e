//! The bytes of one file of a `MemDisk`: those that a program sees, those on the platter, and the changes in between.

use std::ops::Range;
use std::time::SystemTime;

use crate::faults::Chance;

/// The unit in which a write can be torn.
const SECTOR_BYTES: u64 = 512;
/// The unit that can be written without reading it first.
const BLOCK_BYTES: u64 = 4096;

/// A change that was made but not synced.
#[derive(Debug, Clone)]
pub(crate) enum Change {
    Write { position: u64, bytes: Vec<u8> },
    SetLen(u64),
    Zero { position: u64, len: u64 },
}

/// The bytes of a file. Zeros behind the last write take no memory: a segment has its full size from the beginning.
#[derive(Debug, Clone, Default)]
pub(crate) struct Content {
    written: Vec<u8>,
    len: usize,
}

impl Content {
    /// The size of the file.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Fills `buffer` with the bytes from `start` on.
    pub(crate) fn copy_to(&self, start: usize, buffer: &mut [u8]) {
        let written = self.written.get(start..).unwrap_or_default();
        let (head, zeros) = buffer.split_at_mut(written.len().min(buffer.len()));
        head.copy_from_slice(&written[..head.len()]);
        zeros.fill(0);
    }

    /// The bytes up to `end`, to change them.
    fn up_to(&mut self, end: usize) -> &mut [u8] {
        if self.written.len() < end {
            self.written.resize(end, 0);
        }
        self.len = self.len.max(end);
        &mut self.written[..end]
    }
}

/// One file.
#[derive(Debug)]
pub(crate) struct Inode {
    pub(crate) seen: Content,
    durable: Content,
    unsynced: Vec<Change>,
    /// Ranges that cannot be read until they are written again.
    lost: Vec<Range<u64>>,
    pub(crate) modified: SystemTime,
}

impl Inode {
    pub(crate) fn empty(now: SystemTime) -> Self {
        let (seen, durable) = Default::default();
        Self { seen, durable, unsynced: Vec::new(), lost: Vec::new(), modified: now }
    }

    /// Loses a range of bytes, as a dying disk does.
    pub(crate) fn lose(&mut self, range: Range<u64>) {
        self.lost.push(range);
    }

    /// Whether all of a range can be read.
    pub(crate) fn is_readable(&self, range: &Range<u64>) -> bool {
        !self.lost.iter().any(|lost| lost.start < range.end && range.start < lost.end)
    }

    /// Whether a range can be written: a lost range is replaced as a whole, or in whole blocks.
    pub(crate) fn is_writable(&self, range: &Range<u64>) -> bool {
        let splits_block = |at: u64| {
            !at.is_multiple_of(BLOCK_BYTES) && self.lost.iter().any(|lost| lost.start < at && at < lost.end)
        };
        !splits_block(range.start) && !splits_block(range.end)
    }

    pub(crate) fn change(&mut self, change: Change, now: SystemTime) {
        if let Change::Write { position, bytes } = &change {
            let end = position + bytes.len() as u64;
            let rests = self
                .lost
                .iter()
                .flat_map(|lost| [lost.start..lost.end.min(*position), lost.start.max(end)..lost.end]);
            self.lost = rests.filter(|rest| !rest.is_empty()).collect();
        }
        apply(&mut self.seen, &change);
        self.unsynced.push(change);
        self.modified = now;
    }

    pub(crate) fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            apply(&mut self.durable, &change);
        }
    }

    /// A failed sync on Linux marks the pages clean: the program still sees the bytes, the platter never gets them.
    pub(crate) fn forget_unsynced(&mut self) {
        self.unsynced.clear();
    }

    /// Changes a byte of what is durable and seen, as a dying disk does.
    pub(crate) fn damage(&mut self, position: u64) {
        let at = position as usize;
        for content in [&mut self.seen, &mut self.durable] {
            if at < content.len {
                content.up_to(at + 1)[at] ^= 0x40;
            }
        }
    }

    /// Loses unsynced changes: all of them, or by chance some whole and some in part.
    pub(crate) fn crash(&mut self, chance: Option<&mut Chance>) {
        let unsynced = std::mem::take(&mut self.unsynced);
        if let Some(chance) = chance {
            for change in &unsynced {
                match (chance.below(3), change) {
                    (0, _) => {}
                    (1, Change::Write { position, bytes }) => {
                        tear(&mut self.durable, *position, bytes, chance)
                    }
                    _ => apply(&mut self.durable, change),
                }
            }
        }
        self.seen = self.durable.clone();
    }
}

fn apply(content: &mut Content, change: &Change) {
    match change {
        Change::Write { position, bytes } => {
            let start = *position as usize;
            content.up_to(start + bytes.len())[start..].copy_from_slice(bytes);
        }
        Change::SetLen(len) => {
            content.len = *len as usize;
            content.written.truncate(content.len);
        }
        Change::Zero { position, len } => {
            let end = ((*position + *len) as usize).min(content.written.len());
            let start = (*position as usize).min(end);
            content.written[start..end].fill(0);
        }
    }
}

/// Keeps some sectors of a write.
fn tear(content: &mut Content, position: u64, new: &[u8], chance: &mut Chance) {
    let mut at = 0;
    while at < new.len() {
        let sector_end = ((position + at as u64) / SECTOR_BYTES + 1) * SECTOR_BYTES;
        let end = ((sector_end - position) as usize).min(new.len());
        if chance.below(2) == 0 {
            apply(content, &Change::Write { position: position + at as u64, bytes: new[at..end].to_vec() });
        }
        at = end;
    }
}
