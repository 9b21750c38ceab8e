//! One file of a `MemDisk`: its visible bytes, its durable bytes, and the unsynced changes between them.

use std::ops::Range;
use std::time::SystemTime;

use bytes::{Bytes, BytesMut};

use super::faults::Rng;

/// The unit in which a write can be torn.
const SECTOR_BYTES: u64 = 512;
/// The unit that can be written without reading it first.
const BLOCK_BYTES: u64 = 4096;
/// The unit in which the two versions of a file share memory.
const PAGE_BYTES: usize = 4096;

/// A change that was made but not synced.
#[derive(Debug, Clone)]
pub(crate) enum FileChange {
    Write { position: u64, bytes: Bytes },
    SetLen(u64),
    Zero { position: u64, len: u64 },
}

/// The bytes of a file. What was never written takes no memory: a segment has its full size from the beginning.
#[derive(Debug, Clone, Default)]
pub(crate) struct Content {
    /// A page that is short or missing continues with zeros.
    pages: Vec<Bytes>,
    len: usize,
}

impl Content {
    /// The size of the file.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The bytes of a range, in chunks.
    pub(crate) fn read(&self, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];
        pages_of(range).flat_map(move |(number, part)| {
            let page = self.pages.get(number).map_or(&[][..], |page| &page[..]);
            let written = page.get(part.start..part.end.min(page.len())).unwrap_or_default();
            [written, &ZEROS[..part.len() - written.len()]]
        })
    }

    /// Whole pages are not copied.
    fn write(&mut self, start: usize, mut bytes: Bytes) {
        let end = start + bytes.len();
        self.len = self.len.max(end);
        self.pages.resize(self.pages.len().max(end.div_ceil(PAGE_BYTES)), Bytes::new());
        for (number, part) in pages_of(start..end) {
            let chunk = bytes.split_to(part.len());
            if chunk.len() == PAGE_BYTES {
                self.pages[number] = chunk;
            } else {
                self.edit(number, part, |old| old.copy_from_slice(&chunk));
            }
        }
    }

    /// Changes a part of a page, which is copied first if it is shared.
    fn edit(&mut self, number: usize, part: Range<usize>, change: impl FnOnce(&mut [u8])) {
        self.pages.resize(self.pages.len().max(number + 1), Bytes::new());
        let mut page = BytesMut::from(std::mem::take(&mut self.pages[number]));
        page.resize(page.len().max(part.end), 0);
        change(&mut page[part]);
        self.pages[number] = page.freeze();
    }

    fn zero(&mut self, range: Range<usize>) {
        for (number, part) in pages_of(range.start..range.end.min(self.pages.len() * PAGE_BYTES)) {
            if part.len() == PAGE_BYTES {
                self.pages[number] = Bytes::new();
            } else {
                self.edit(number, part, |old| old.fill(0));
            }
        }
    }
}

/// The numbers of the pages that a range touches, and its part of each.
fn pages_of(range: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    let Range { start, end } = range;
    let numbers = if start < end { start / PAGE_BYTES..end.div_ceil(PAGE_BYTES) } else { 0..0 };
    numbers.map(move |number| {
        let first = number * PAGE_BYTES;
        (number, start.saturating_sub(first)..PAGE_BYTES.min(end - first))
    })
}

/// One file.
#[derive(Debug)]
pub(crate) struct Inode {
    pub(crate) visible: Content,
    durable: Content,
    unsynced: Vec<FileChange>,
    /// Ranges that cannot be read until they are written again.
    unreadable: Vec<Range<u64>>,
    pub(crate) modified: SystemTime,
}

impl Inode {
    pub(crate) fn empty(now: SystemTime) -> Self {
        let (visible, durable) = Default::default();
        Self { visible, durable, unsynced: Vec::new(), unreadable: Vec::new(), modified: now }
    }

    /// Loses a range of bytes, as a dying disk does.
    pub(crate) fn make_unreadable(&mut self, range: Range<u64>) {
        self.unreadable.push(range);
    }

    /// Whether all of a range can be read.
    pub(crate) fn is_readable(&self, range: &Range<u64>) -> bool {
        !self.unreadable.iter().any(|unreadable| unreadable.start < range.end && range.start < unreadable.end)
    }

    /// Whether a range can be written: a lost range is replaced as a whole, or in whole blocks.
    pub(crate) fn is_writable(&self, range: &Range<u64>) -> bool {
        let splits_block = |at: u64| {
            !at.is_multiple_of(BLOCK_BYTES)
                && self.unreadable.iter().any(|unreadable| unreadable.start < at && at < unreadable.end)
        };
        !splits_block(range.start) && !splits_block(range.end)
    }

    pub(crate) fn change(&mut self, change: FileChange, now: SystemTime) {
        if let FileChange::Write { position, bytes } = &change {
            let end = position + bytes.len() as u64;
            let rests = self.unreadable.iter().flat_map(|unreadable| {
                [unreadable.start..unreadable.end.min(*position), unreadable.start.max(end)..unreadable.end]
            });
            self.unreadable = rests.filter(|rest| !rest.is_empty()).collect();
        }
        apply(&mut self.visible, &change);
        self.unsynced.push(change);
        self.modified = now;
    }

    pub(crate) fn sync(&mut self) {
        for change in self.unsynced.drain(..) {
            apply(&mut self.durable, &change);
        }
    }

    /// Simulates a failed sync on Linux, which marks the pages clean: the bytes stay visible, but never become durable.
    pub(crate) fn discard_unsynced(&mut self) {
        self.unsynced.clear();
    }

    /// Flips a bit in both the visible and the durable bytes.
    pub(crate) fn corrupt(&mut self, position: u64) {
        let at = position as usize;
        for content in [&mut self.visible, &mut self.durable] {
            if at < content.len {
                let in_page = at % PAGE_BYTES;
                content.edit(at / PAGE_BYTES, in_page..in_page + 1, |byte| byte[0] ^= 0x40);
            }
        }
    }

    /// Discards all unsynced changes or, with an `rng`, randomly drops, tears or keeps each one.
    pub(crate) fn crash(&mut self, rng: Option<&mut Rng>) {
        let unsynced = std::mem::take(&mut self.unsynced);
        if let Some(rng) = rng {
            for change in &unsynced {
                match (rng.below(3), change) {
                    (0, _) => {}
                    (1, FileChange::Write { position, bytes }) => {
                        tear(&mut self.durable, *position, bytes, rng)
                    }
                    _ => apply(&mut self.durable, change),
                }
            }
        }
        self.visible = self.durable.clone();
    }
}

fn apply(content: &mut Content, change: &FileChange) {
    match change {
        FileChange::Write { position, bytes } => content.write(*position as usize, bytes.clone()),
        FileChange::SetLen(len) => {
            content.zero(*len as usize..content.len);
            content.len = *len as usize;
        }
        FileChange::Zero { position, len } => content.zero(*position as usize..(*position + *len) as usize),
    }
}

/// Keeps some sectors of a write.
fn tear(content: &mut Content, position: u64, new: &Bytes, rng: &mut Rng) {
    let mut at = 0;
    while at < new.len() {
        let sector_end = ((position + at as u64) / SECTOR_BYTES + 1) * SECTOR_BYTES;
        let end = ((sector_end - position) as usize).min(new.len());
        if rng.below(2) == 0 {
            content.write(position as usize + at, new.slice(at..end));
        }
        at = end;
    }
}
