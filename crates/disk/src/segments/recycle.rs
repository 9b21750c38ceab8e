//! Reuses the files of dropped segments for new ones (docs/adr/0053). A sync of blocks that were written before changes no
//! metadata, so it does not wait for the file system's journal.
//!
//! Always true: a file is reused only when no reader holds bytes of it and it has no second name. Up to a little behind its last
//! write a reused file has the bytes that a new one would have, and so has all of it once the log has moved on. After a power cut,
//! old bytes can follow the durable end: the owner of the log must recognise them, and truncate.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use super::rewrite::WrittenMeanwhile;
use super::{Segment, Segments, parse_name};
use crate::disk::{Disk, DiskFile, OpenHow};
use crate::error::DiskError;
use crate::rare::{Rare, reached};

/// A write that ends inside an old block makes the kernel read that block first. So writes are padded to whole blocks.
pub(super) const BLOCK_BYTES: u64 = 4096;
/// So many zeros at least follow the last write: readers of a log look at two words to see that it ends.
const END_BYTES: u64 = 8;

static ZEROS: [u8; 64 * 1024] = [0; 64 * 1024];

/// Files that wait to be reused. They have a directory of their own beside that of the segments, which no earlier release reads.
#[derive(Debug)]
pub(super) struct Spares {
    directory: PathBuf,
    max: usize,
    files: VecDeque<Spare>,
    /// Whether the files are those of the last run. They are not reused: a crash may have left them a second name.
    are_left_over: bool,
}

#[derive(Debug)]
pub(super) struct Spare {
    path: PathBuf,
    /// What it was: readers may still hold this.
    segment: Arc<Segment>,
}

impl Spares {
    /// The spare files beside a directory of segments.
    pub(super) fn beside(disk: &dyn Disk, segments: &Path) -> Self {
        let directory = segments.with_added_extension("spare");
        let entries = disk.list(&directory).into_iter().flatten();
        let files = entries.filter(|entry| parse_name(&entry.name).is_some()).map(|entry| {
            let path = directory.join(entry.name);
            Spare { segment: Arc::new(Segment::at(path.clone())), path }
        });
        Self { max: 0, files: files.collect(), are_left_over: true, directory }
    }
}

impl Segments {
    /// Keeps the files of up to `max` dropped segments for reuse, and removes those beyond that. Only for a log whose entries name
    /// their own position under their checksum.
    pub fn keep_spares(&self, max: usize) {
        let _naming = self.naming.lock();
        let surplus = {
            let mut spares = self.spares.lock();
            // A file that an operator has removed takes space as long as it is open.
            spares.files.retain(|spare| self.disk.exists(&spare.path));
            let kept =
                if std::mem::take(&mut spares.are_left_over) { 0 } else { max.min(spares.files.len()) };
            spares.max = max;
            spares.files.split_off(kept)
        };
        surplus.into_iter().for_each(|spare| self.remove_spare(spare));
    }

    /// Removes all spare files.
    pub(super) fn remove_spares(&self) {
        let files = std::mem::take(&mut self.spares.lock().files);
        files.into_iter().for_each(|spare| self.remove_spare(spare));
    }

    /// Renames a dropped segment to a spare file, if another one is wanted besides `renamed` others.
    pub(super) fn rename_to_spare(
        &self,
        start: u64,
        segment: &Arc<Segment>,
        renamed: usize,
    ) -> Option<Spare> {
        let spares = self.spares.lock();
        let path = Segment::named(&spares.directory, start).path;
        // The target of a link is the operator's. The rename fails where the segments have a file system of their own.
        let is_kept = spares.files.len() + renamed < spares.max
            && !self.disk.is_link(&segment.path)
            && segment.file(&*self.disk).is_ok()
            && self.disk.create_dir_all(&spares.directory).is_ok()
            && self.disk.rename(&segment.path, &path).is_ok();
        is_kept.then(|| Spare { path, segment: segment.clone() })
    }

    /// Allows the reuse of files whose old names are durably gone.
    pub(super) fn add_spares(&self, renamed: Vec<Spare>) {
        self.spares.lock().files.extend(renamed);
    }

    /// Gives a spare file the name of the segment at `start`. The caller syncs the directory.
    pub(super) fn reuse_spare(&self, start: u64) -> Option<Segment> {
        let is_free = |spare: &Spare| {
            Arc::strong_count(&spare.segment) == 1
                && spare.segment.file(&*self.disk).is_ok_and(|file| file.is_reusable())
        };
        let spare = {
            let mut spares = self.spares.lock();
            let index = spares.files.iter().position(|spare| !spares.are_left_over && is_free(spare))?;
            spares.files.remove(index)?
        };
        let path = Segment::named(&self.directory, start).path;
        let first_block = BLOCK_BYTES.min(self.segment_bytes);
        let reuse = || {
            let file = self.disk.open(&spare.path, OpenHow::Write)?;
            write_zeros(&*file, 0, first_block)?;
            file.sync_data()?;
            self.disk.rename(&spare.path, &path)?;
            io::Result::Ok(file)
        };
        match reuse() {
            Ok(file) => {
                reached(Rare::SegmentReused);
                Some(Segment { path, file: OnceLock::from(file), old_from: AtomicU64::new(first_block) })
            }
            Err(error) => {
                tracing::warn!(path = %spare.path.display(), %error, "cannot reuse this file; creating a new segment");
                self.remove_spare(spare);
                None
            }
        }
    }

    /// Writes to a segment. In a reused file, zeros replace the old bytes before the write, and those up to the end of its last block.
    pub(super) fn write_into(
        &self,
        segment: &Segment,
        position: u64,
        slices: &[IoSlice<'_>],
        meanwhile: Option<&WrittenMeanwhile>,
    ) -> Result<(), DiskError> {
        let (start, at) = (self.segment_start(position), position % self.segment_bytes);
        let end = at + slices.iter().map(|slice| slice.len() as u64).sum::<u64>();
        let old_from = segment.old_from.load(Ordering::Relaxed);
        let padded = (end + END_BYTES).next_multiple_of(BLOCK_BYTES).min(self.segment_bytes);
        let is_padded = padded > old_from;
        if let Some(meanwhile) = meanwhile {
            let from = at.min(old_from);
            meanwhile.note(start + from, if is_padded { padded } else { end } - from);
        }
        let file = segment.file(&*self.disk)?;
        let write = || {
            if !is_padded {
                return file.write_vectored_at(at, slices);
            }
            write_zeros(&**file, old_from, at)?;
            let padding = IoSlice::new(&ZEROS[..(padded - end) as usize]);
            file.write_vectored_at(at, &[slices, &[padding]].concat())?;
            segment.old_from.store(padded, Ordering::Relaxed);
            Ok(())
        };
        write().map_err(|error| DiskError::io("write", &segment.path, error))
    }

    /// Zeroes the old bytes at the end of the segment before `start`, so that replicas have equal files.
    pub(super) fn finish_before(
        &self,
        start: u64,
        meanwhile: Option<&WrittenMeanwhile>,
    ) -> Result<(), DiskError> {
        let Some(segment) = start.checked_sub(1).and_then(|last| self.segment_at(last)) else {
            return Ok(());
        };
        let old_from = segment.old_from.load(Ordering::Relaxed);
        if old_from < self.segment_bytes {
            if let Some(meanwhile) = meanwhile {
                meanwhile.note(start - self.segment_bytes + old_from, self.segment_bytes - old_from);
            }
            write_zeros(&**segment.file(&*self.disk)?, old_from, self.segment_bytes)
                .map_err(|error| DiskError::io("write", &segment.path, error))?;
            segment.old_from.store(u64::MAX, Ordering::Relaxed);
        }
        Ok(())
    }

    fn remove_spare(&self, Spare { path, segment }: Spare) {
        let is_open = segment.file(&*self.disk).is_ok();
        // The directory is not synced: a name that a power cut brings back is removed again.
        match self.disk.remove(&path) {
            Ok(()) => self.release_later(is_open.then_some(segment)),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot remove a spare segment file")
            }
        }
    }
}

fn write_zeros(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    (from..to)
        .step_by(ZEROS.len())
        .try_for_each(|at| file.write_at(at, &ZEROS[..ZEROS.len().min((to - at) as usize)]))
}

#[cfg(test)]
#[path = "recycle_tests.rs"]
mod tests;
