//! Per-page checksums of a Raft log, so that a disk read can verify a record without reading its whole entry.
//!
//! The files are a cache and are never synced: if a checksum is missing or differs, the entry's checksum decides.
//! Invariant: records are checksummed only as they are applied, just after the log wrote or verified them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crc_fast::{CrcAlgorithm, Digest};
use disk::{Disk, OpenMode, Segments};
use parking_lot::Mutex;

/// Log bytes per checksum.
pub(crate) const PAGE_BYTES: u64 = 4 << 10;
const CRC: CrcAlgorithm = CrcAlgorithm::Crc32Iscsi;
const CRC_BYTES: u64 = 4;
/// Log bytes whose checksums fill one page and are written together.
const WRITE_SPAN_BYTES: u64 = PAGE_BYTES / CRC_BYTES * PAGE_BYTES;
/// Log bytes covered by one file of big-endian checksums, which is named after its first position.
const FILE_SPAN_BYTES: u64 = 64 * WRITE_SPAN_BYTES;
/// Longest gap between records (entry headers, metadata changes) that is still checksummed.
const GAP_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug)]
pub(crate) struct PageChecksums {
    disk: Arc<dyn Disk>,
    segments: Arc<Segments>,
    directory: PathBuf,
    run: Mutex<Option<ContiguousRun>>,
}

/// A range of the log that was checksummed without a gap.
#[derive(Debug)]
struct ContiguousRun {
    end: u64,
    /// Running checksum of the page that holds `end`. For a partial first page it never matches.
    state: u64,
    /// Checksums of completed pages, not yet written.
    unwritten: Vec<u8>,
}

impl PageChecksums {
    pub(crate) fn new(disk: Arc<dyn Disk>, segments: Arc<Segments>, root: &Path) -> Self {
        Self { disk, segments, directory: root.join("checksums"), run: Mutex::default() }
    }

    /// Checksums the records of the next applied Raft entry, and the bytes since the previous call.
    pub(crate) fn add(&self, position: u64, records: &[u8]) {
        let mut run = self.run.lock();
        let gap = run.as_ref().and_then(|run| {
            let len = position.checked_sub(run.end).filter(|len| *len <= GAP_BYTES_MAX)?;
            // The log has just read these bytes through the same map, so this takes no system call.
            self.segments.read(run.end, len as usize).ok()
        });
        if let Some(mut ended) = run.take_if(|_| gap.is_none()) {
            self.write(&mut ended);
        }
        let run = run.get_or_insert_with(|| ContiguousRun {
            end: position,
            state: Digest::new(CRC).get_state(),
            unwritten: Vec::new(),
        });
        self.extend(run, &gap.unwrap_or_default());
        self.extend(run, records);
    }

    /// Ends the current run, because records are about to be applied without a call of `add`.
    pub(crate) fn interrupt(&self) {
        *self.run.lock() = None;
    }

    /// Whether `pages`, whole pages from `position` on, match their stored checksums.
    pub(crate) fn verify(&self, position: u64, pages: &[u8]) -> bool {
        let (path, at) = self.locate(position);
        let Ok(file) = self.disk.open(&path, OpenMode::Read) else { return false };
        let pages = pages.chunks(PAGE_BYTES as usize);
        let mut stored = vec![0; pages.len() * CRC_BYTES as usize];
        file.advise_will_need(at, stored.len());
        file.read_at(at, &mut stored).is_ok_and(|read| read == stored.len())
            && pages.flat_map(|page| (crc_fast::checksum(CRC, page) as u32).to_be_bytes()).eq(stored)
    }

    /// Removes the files of deleted segments.
    pub(crate) fn trim(&self, log_start: u64) {
        let first = log_start / FILE_SPAN_BYTES * FILE_SPAN_BYTES;
        for file in self.disk.list(&self.directory).unwrap_or_default() {
            if file.name.parse::<u64>().is_ok_and(|start| start < first)
                && let Err(error) = self.disk.remove(&self.directory.join(&file.name))
            {
                tracing::debug!(%error, name = file.name, "cannot remove an obsolete page checksum file");
            }
        }
    }

    fn extend(&self, run: &mut ContiguousRun, mut bytes: &[u8]) {
        let mut digest = Digest::new_with_init_state(CRC, run.state);
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min((PAGE_BYTES - run.end % PAGE_BYTES) as usize));
            digest.update(part);
            (run.end, bytes) = (run.end + part.len() as u64, rest);
            if run.end.is_multiple_of(PAGE_BYTES) {
                run.unwritten.extend((digest.finalize() as u32).to_be_bytes());
                digest = Digest::new(CRC);
            }
            if run.end.is_multiple_of(WRITE_SPAN_BYTES) {
                self.write(run);
            }
        }
        run.state = digest.get_state();
    }

    fn write(&self, run: &mut ContiguousRun) {
        let (path, at) = self.locate(run.end - run.unwritten.len() as u64 / CRC_BYTES * PAGE_BYTES);
        let write = || -> io::Result<()> {
            if !self.disk.exists(&path) {
                self.disk.create_dir_all_unsynced(&self.directory)?;
            }
            self.disk.open(&path, OpenMode::Create)?.write_at(at, &run.unwritten)
        };
        if !run.unwritten.is_empty()
            && let Err(error) = write()
        {
            tracing::debug!(%error, path = %path.display(), "cannot write page checksums");
        }
        run.unwritten.clear();
    }

    /// The file and offset of the checksum for the page at `position`.
    fn locate(&self, position: u64) -> (PathBuf, u64) {
        let inside = position % FILE_SPAN_BYTES;
        (self.directory.join(format!("{:020}", position - inside)), inside / PAGE_BYTES * CRC_BYTES)
    }
}
