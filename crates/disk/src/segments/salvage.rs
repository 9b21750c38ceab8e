//! Handles unreadable sectors: locates them, salvages the readable bytes, and tracks repair requests.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{Segment, Segments, parse_name};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::DiskError;
use crate::planted::{Bug, planted};

/// The smallest unit of loss: the kernel reads whole pages.
const PAGE_BYTES: u64 = 4096;

/// The read size while no read fails.
const READ_BYTES: u64 = 1 << 20;

/// The filler for unreadable bytes. It looks like neither the start of a record or entry, nor the end of the log.
const UNREADABLE_BYTE: u8 = 0xff;

/// The limit on pending repair requests. A reader whose request was dropped repeats it.
const REQUESTS_MAX: usize = 4096;

/// The most missing segments that are recreated. Files before a larger gap belong to another log.
const MISSING_MAX: u64 = 4096;

/// The repair state that readers share with the log's owner: the component that writes the log and fetches intact copies.
#[derive(Debug, Default)]
pub(super) struct RepairRequests {
    /// The owner can repair corruption from this position on.
    repairable_from: Option<u64>,
    /// Positions at which readers found corruption.
    requested: BTreeSet<u64>,
    /// Positions for which the owner found no intact copy.
    unrepairable: BTreeSet<u64>,
}

impl Segments {
    /// Creates the missing segments between existing ones, and extends short ones, so that the log can be opened and
    /// repaired from another copy. Returns their start positions.
    pub fn fill_gaps(disk: &dyn Disk, directory: &Path, segment_bytes: u64) -> Result<Vec<u64>, DiskError> {
        let files = disk.list(directory).into_iter().flatten();
        let mut files: Vec<(u64, u64)> =
            files.filter_map(|file| Some((parse_name(&file.name)?, file.bytes))).collect();
        files.sort_unstable();
        let is_foreign = |(start, bytes): &(u64, u64)| start % segment_bytes != 0 || *bytes > segment_bytes;
        let spanned =
            files.first().zip(files.last()).map_or(0, |(first, last)| (last.0 - first.0) / segment_bytes);
        if files.iter().any(is_foreign) || spanned > files.len() as u64 + MISSING_MAX {
            return Ok(Vec::new());
        }
        let missing = files.windows(2).flat_map(|pair| {
            // A short file counts as missing too.
            let skipped_bytes = if pair[0].1 == segment_bytes { segment_bytes } else { 0 };
            (pair[0].0 + skipped_bytes..pair[1].0).step_by(segment_bytes as usize)
        });
        let missing: Vec<u64> = missing.collect();
        for segment in missing.iter().map(|start| Segment::new(directory, *start)) {
            let created = disk.open(&segment.path, OpenMode::Create);
            created.map_err(|error| DiskError::io("create", &segment.path, error))?;
            segment.preallocate(disk, segment_bytes)?;
        }
        Ok(missing)
    }

    /// Reads within one segment, and fills unreadable bytes with `FF`, which readers detect as ordinary corruption.
    pub fn read_best_effort(&self, position: u64, len: usize) -> Result<Bytes, DiskError> {
        let error = match self.read(position, len) {
            Err(error) if error.is_unreadable() && !planted(Bug::UnreadableLogAbortsStartup) => error,
            other => return other,
        };
        let Some(segment) = self.segment_at(position) else { return Err(error) };
        salvage(&**segment.file(&*self.disk)?, position % self.segment_bytes, len)
            .map_err(|error| DiskError::io("read", &segment.path, error))
    }

    /// The unreadable parts of the segment that holds `position`, in ascending order; reads the whole segment. Empty where
    /// there is no segment.
    pub fn unreadable_ranges(&self, position: u64) -> Result<Vec<Range<u64>>, DiskError> {
        let start = self.segment_start(position);
        let Some(segment) = self.segment_at(position) else {
            self.clear_unreadable(start);
            return Ok(Vec::new());
        };
        let lost = read_skipping_unreadable(
            &**segment.file(&*self.disk)?,
            0..self.segment_bytes,
            &mut |_, _| Ok(()),
        );
        let lost = lost.map_err(|error| DiskError::io("read", &segment.path, error))?;
        if lost.is_empty() {
            self.clear_unreadable(start);
        }
        Ok(lost.into_iter().map(|part| start + part.start..start + part.end).collect())
    }

    /// A position that could not be read, until its segment is repaired.
    pub fn unreadable_position(&self) -> Option<u64> {
        let position = self.unreadable.load(Ordering::Relaxed);
        (position != u64::MAX).then_some(position)
    }

    /// Sets the position from which the log's owner can repair corruption; `None` if it cannot.
    pub fn set_repairable(&self, from: Option<u64>) {
        self.repairs.lock().repairable_from = from;
    }

    /// Reports corruption to the log's owner. Returns whether it is repairable, in which case a reader must not skip
    /// it.
    pub fn request_repair(&self, position: u64) -> bool {
        let mut repairs = self.repairs.lock();
        let is_repairable = repairs.repairable_from.is_some_and(|from| position >= from)
            && !repairs.unrepairable.contains(&position);
        if is_repairable && repairs.requested.len() < REQUESTS_MAX {
            repairs.requested.insert(position);
        }
        is_repairable
    }

    /// Records that the log's owner cannot repair the corruption at this position.
    pub fn mark_unrepairable(&self, position: u64) {
        self.repairs.lock().unrepairable.insert(position);
    }

    /// The first position whose repair is requested.
    pub fn first_repair_request(&self) -> Option<u64> {
        self.repairs.lock().requested.first().copied()
    }

    /// Takes the request for the first position.
    pub fn take_repair_request(&self) -> Option<u64> {
        self.repairs.lock().requested.pop_first()
    }

    /// Takes all requests.
    pub fn take_repair_requests(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.repairs.lock().requested)
    }

    /// Clears the unreadable position, if it is in the segment at `start`.
    pub(super) fn clear_unreadable(&self, start: u64) {
        if let Some(position) = self.unreadable_position()
            && self.segment_start(position) == start
        {
            let orderings = (Ordering::Relaxed, Ordering::Relaxed);
            let _ = self.unreadable.compare_exchange(position, u64::MAX, orderings.0, orderings.1);
        }
    }

    /// Records where a read failed, so that a repair can find it.
    pub(super) fn record_read_error(&self, position: u64, error: DiskError) -> DiskError {
        if error.is_unreadable() {
            self.unreadable.fetch_min(position, Ordering::Relaxed);
        }
        error
    }
}

/// A file's bytes, as far as the disk can read them. Unreadable ones are `FF`.
pub fn salvage(file: &dyn DiskFile, position: u64, len: usize) -> io::Result<Bytes> {
    match file.read_bytes(position, len) {
        Err(error) if is_data_loss(&error) => {}
        read => return read,
    }
    let mut bytes = vec![UNREADABLE_BYTE; len];
    read_skipping_unreadable(file, position..position + len as u64, &mut |at, read| {
        let at = (at - position) as usize;
        bytes[at..at + read.len()].copy_from_slice(read);
        Ok(())
    })?;
    Ok(bytes.into())
}

/// Reads a range of a file in chunks, and returns the unreadable parts.
pub(super) fn read_skipping_unreadable(
    file: &dyn DiskFile,
    range: Range<u64>,
    on_chunk: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>,
) -> io::Result<Vec<Range<u64>>> {
    let mut lost: Vec<Range<u64>> = Vec::new();
    let mut buffer = vec![0; READ_BYTES.min(range.end - range.start) as usize];
    let (mut at, mut step) = (range.start, READ_BYTES);
    while at < range.end {
        // Align the steps to pages, so that no readable byte is discarded.
        let end = (at / step * step + step).min(range.end);
        let bytes = &mut buffer[..(end - at) as usize];
        match file.read_at(at, bytes) {
            Ok(count) if count == bytes.len() => on_chunk(at, bytes)?,
            Err(error) if !is_data_loss(&error) => return Err(error),
            _ if step > PAGE_BYTES => {
                step = PAGE_BYTES;
                continue;
            }
            _ => match lost.last_mut().filter(|last| last.end == at) {
                Some(last) => last.end = end,
                None => lost.push(at..end),
            },
        }
        at = end;
        if at.is_multiple_of(READ_BYTES) {
            step = READ_BYTES;
        }
    }
    Ok(lost)
}

/// Whether the error means that the disk lost the bytes, or that another program truncated the file.
pub(crate) fn is_data_loss(error: &io::Error) -> bool {
    use rustix::io::Errno;
    error.kind() == io::ErrorKind::UnexpectedEof
        || Errno::from_io_error(error).is_some_and(|errno| crate::platform::DATA_LOSS_ERRNOS.contains(&errno))
}
