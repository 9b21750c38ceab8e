//! Flipped bits and unreadable blocks of one disk, tracked so that undetected ones can be undone.

use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use disk::{Disk, OpenMode};
use doubles::MemDisk;

/// The size of an unreadable area.
pub const BLOCK_BYTES: u64 = 4_096;
/// This many bytes before a flipped bit are compared to see whether it is still there.
const CONTEXT_BYTES: u64 = 32;

/// The corruption on a disk, oldest first.
#[derive(Debug, Default)]
pub(super) struct DiskCorruption(Vec<CorruptSpot>);

#[derive(Debug)]
enum CorruptSpot {
    /// `bytes` ends with the corrupt byte.
    Flipped { path: PathBuf, context: Range<u64>, bytes: Bytes },
    /// `bytes` is the block's original content.
    Lost { path: PathBuf, block: Range<u64>, bytes: Bytes },
}

impl DiskCorruption {
    /// Flips a bit, unless it cannot be read anyway.
    pub(super) fn flip_bit(&mut self, disk: &MemDisk, path: &Path, position: u64) {
        let context = position.saturating_sub(CONTEXT_BYTES)..position + 1;
        if read_range(disk, path, &context).is_some() {
            disk.corrupt(path, position);
            let flipped =
                |bytes| CorruptSpot::Flipped { path: path.to_owned(), context: context.clone(), bytes };
            self.0.extend(read_range(disk, path, &context).map(flipped));
        }
    }

    /// Makes the block with this position unreadable.
    pub(super) fn lose_block(&mut self, disk: &MemDisk, path: &Path, position: u64) {
        let start = position / BLOCK_BYTES * BLOCK_BYTES;
        let block = start..(start + BLOCK_BYTES).min(disk.metadata(path).map_or(start, |file| file.bytes));
        if let Some(bytes) = read_range(disk, path, &block) {
            disk.make_unreadable(path, block.clone());
            self.0.push(CorruptSpot::Lost { path: path.to_owned(), block, bytes });
        }
    }

    /// Undoes the corruption that has not been repaired.
    pub(super) fn undo(&mut self, disk: &MemDisk) {
        for spot in self.0.drain(..).rev() {
            match spot {
                CorruptSpot::Flipped { path, context, bytes }
                    if read_range(disk, &path, &context) == Some(bytes.clone()) =>
                {
                    disk.corrupt(&path, context.end - 1);
                }
                CorruptSpot::Lost { path, block, bytes } if read_range(disk, &path, &block).is_none() => {
                    let file = disk.open(&path, OpenMode::Write);
                    let _ = file
                        .and_then(|file| file.write_at(block.start, &bytes).and_then(|()| file.sync_data()));
                }
                CorruptSpot::Flipped { .. } | CorruptSpot::Lost { .. } => {}
            }
        }
    }
}

/// Bytes of a file; `None` if the disk does not return all of them.
pub fn read_range(disk: &MemDisk, path: &Path, range: &Range<u64>) -> Option<Bytes> {
    let mut bytes = vec![0; range.end.checked_sub(range.start)? as usize];
    let count = disk.open(path, OpenMode::Read).ok()?.read_at(range.start, &mut bytes).ok()?;
    (count == bytes.len()).then(|| bytes.into())
}
