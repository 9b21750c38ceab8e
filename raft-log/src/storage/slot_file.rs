//! A small record that is overwritten in place. The file has two slots that alternate: when a crash tears the write to one of
//! them, the other still holds the record from before.
//!
//! The file gets its full size when it is created. Overwriting it later changes no metadata, so a sync does not wait for the file
//! system's journal, which may be busy with gigabytes of the log.

use std::path::Path;
use std::sync::Arc;

use disk::{Disk, DiskError, DiskFile, OpenMode, read_file};

use crate::error::LogError;
use crate::storage::entry_header::crc32c;

/// The version of the slots and of the records in them; another one is refused.
pub(crate) const VERSION: u16 = 1;

/// The slots lie in different pages, so that no torn write reaches both.
const SLOT_BYTES: u64 = 4096;
/// The slot header, in bytes: checksum 4, version 2, length 2, sequence 8.
const HEAD_BYTES: usize = 16;
const RECORD_BYTES_MAX: usize = 240;

#[derive(Debug)]
pub(crate) struct SlotFile {
    file: Arc<dyn DiskFile>,
    path: std::path::PathBuf,
    sequence: u64,
}

#[derive(Debug)]
pub(crate) struct OpenedSlotFile {
    pub(crate) file: SlotFile,
    pub(crate) record: Option<Vec<u8>>,
}

impl SlotFile {
    /// Opens or creates the file and reads the newest record, which is durable from then on.
    pub(crate) fn open(disk: &dyn Disk, path: &Path) -> Result<OpenedSlotFile, LogError> {
        let is_new = !disk.exists(path);
        let file = disk.open(path, OpenMode::Create).map_err(|error| DiskError::io("open", path, error))?;
        let len = file.len().map_err(|error| DiskError::io("stat", path, error))?;
        if is_new || len < 2 * SLOT_BYTES {
            file.allocate(2 * SLOT_BYTES).map_err(|error| DiskError::io("allocate", path, error))?;
            file.sync_data().map_err(|error| DiskError::io("sync", path, error))?;
            if let Some(directory) = path.parent() {
                disk.sync_dir(directory).map_err(|error| DiskError::io("sync", directory, error))?;
            }
        }
        let mut newest: Option<(u64, Vec<u8>)> = None;
        let mut used = Vec::new();
        for slot in 0..2 {
            let mut bytes = vec![0; HEAD_BYTES + RECORD_BYTES_MAX];
            let read = file.read_at(slot * SLOT_BYTES, &mut bytes);
            let count = read.map_err(|error| DiskError::io("read", path, error))?;
            let Some(Slot { version, sequence, record }) = parse(&bytes[..count]) else { continue };
            if version != VERSION {
                let reason = format!("it has version {version}, but this release reads {VERSION}");
                return Err(LogError::Codec { action: "decode", what: "slot file", reason });
            }
            if newest.as_ref().is_none_or(|(newest, _)| sequence > *newest) {
                used = bytes[..HEAD_BYTES + record.len()].to_vec();
                newest = Some((sequence, record.to_vec()));
            }
        }
        if let Some((sequence, _)) = &newest {
            // After a failed sync the page cache may hold a record that the disk does not. Rewrite it unchanged to its
            // own slot, which endangers neither it nor the previous record.
            let rewritten = file.write_at(slot_offset(*sequence), &used);
            rewritten.map_err(|error| DiskError::io("rewrite", path, error))?;
            file.sync_data().map_err(|error| DiskError::io("sync", path, error))?;
        }
        let (sequence, record) = newest.map_or((0, None), |(sequence, record)| (sequence, Some(record)));
        Ok(OpenedSlotFile { file: Self { file, path: path.to_path_buf(), sequence }, record })
    }

    /// Overwrites the older slot. With `is_durable` the record is on the disk when this returns.
    pub(crate) fn write(&mut self, record: &[u8], is_durable: bool) -> Result<(), DiskError> {
        assert!(record.len() <= RECORD_BYTES_MAX, "a record must fit into its slot");
        let sequence = self.sequence + 1;
        let mut bytes = [0; HEAD_BYTES + RECORD_BYTES_MAX];
        bytes[4..6].copy_from_slice(&VERSION.to_be_bytes());
        bytes[6..8].copy_from_slice(&(record.len() as u16).to_be_bytes());
        bytes[8..16].copy_from_slice(&sequence.to_be_bytes());
        bytes[HEAD_BYTES..HEAD_BYTES + record.len()].copy_from_slice(record);
        let used = &mut bytes[..HEAD_BYTES + record.len()];
        let crc = crc32c(&used[4..]);
        used[..4].copy_from_slice(&crc.to_be_bytes());
        self.file
            .write_at(slot_offset(sequence), used)
            .map_err(|error| DiskError::io("write", &self.path, error))?;
        if is_durable {
            self.file.sync_data().map_err(|error| DiskError::io("sync", &self.path, error))?;
        }
        self.sequence = sequence;
        Ok(())
    }
}

fn slot_offset(sequence: u64) -> u64 {
    (sequence % 2) * SLOT_BYTES
}

/// The newest record of a file in this version, which may be an earlier one. A missing file is not created.
pub(crate) fn read_version(disk: &dyn Disk, path: &Path, version: u16) -> Result<Option<Vec<u8>>, DiskError> {
    let bytes = read_file(disk, path)?.unwrap_or_default();
    let slots = bytes.chunks(SLOT_BYTES as usize).take(2).filter_map(parse);
    let newest = slots.filter(|slot| slot.version == version).max_by_key(|slot| slot.sequence);
    Ok(newest.map(|slot| slot.record.to_vec()))
}

/// Whether the file has a record of any version.
pub(crate) fn is_written(disk: &dyn Disk, path: &Path) -> Result<bool, DiskError> {
    let bytes = read_file(disk, path)?.unwrap_or_default();
    Ok(bytes.chunks(SLOT_BYTES as usize).any(|slot| parse(slot).is_some()))
}

struct Slot<'a> {
    version: u16,
    sequence: u64,
    record: &'a [u8],
}

/// Reads a slot; `None` when it was never written or is torn.
fn parse(bytes: &[u8]) -> Option<Slot<'_>> {
    let (head, rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    let number = |at: usize| u16::from_be_bytes([head[at], head[at + 1]]);
    let record = rest.get(..usize::from(number(6)))?;
    let sequence =
        u64::from_be_bytes([head[8], head[9], head[10], head[11], head[12], head[13], head[14], head[15]]);
    let crc = u32::from_be_bytes([head[0], head[1], head[2], head[3]]);
    let is_intact = sequence > 0 && crc == crc32c(&bytes[4..HEAD_BYTES + record.len()]);
    is_intact.then_some(Slot { version: number(4), sequence, record })
}

#[cfg(test)]
mod tests {
    use super::*;
    use doubles::MemDisk;

    #[test]
    fn a_crash_while_a_slot_is_overwritten_leaves_the_record_before_or_the_new_one() {
        for seed in 0..60 {
            for step in 0..3 {
                let disk = MemDisk::new();
                let path = Path::new("/vote");
                let OpenedSlotFile { mut file, record } = SlotFile::open(&disk, path).unwrap();
                assert_eq!(record, None);
                file.write(b"one", true).unwrap();
                file.write(b"two", true).unwrap();
                disk.power_off_after(step);
                let is_done = file.write(b"three", true).is_ok();
                disk.crash_with(seed);
                let found = SlotFile::open(&disk, path).unwrap().record.unwrap();
                assert!(found == b"three" || (!is_done && found == b"two"), "seed {seed} step {step}");
            }
        }
    }

    #[test]
    fn a_record_whose_sync_failed_is_durable_once_it_was_read() {
        for failures in 1..=2 {
            let disk = MemDisk::new();
            let path = Path::new("/vote");
            let mut file = SlotFile::open(&disk, path).unwrap().file;
            file.write(b"one", true).unwrap();
            disk.fail_sync(1);
            file.write(b"two", true).unwrap_err();
            for _ in 1..failures {
                disk.fail_sync(1);
                SlotFile::open(&disk, path).unwrap_err();
            }
            assert_eq!(SlotFile::open(&disk, path).unwrap().record.unwrap(), b"two");
            disk.crash();
            assert_eq!(SlotFile::open(&disk, path).unwrap().record.unwrap(), b"two");
        }
    }
}
