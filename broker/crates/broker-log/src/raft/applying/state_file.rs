//! `raftState`: a replica's saved metadata tables, with the index of their last entry. A master's store that becomes a replica
//! first saves its tables here, without an index.
//!
//! Invariant: the tables are saved only after the log is durable up to their entry. At startup a replica loads them,
//! brings its consume queues to the same entry, and resumes after it. The file is replaced whole. For large tables, a
//! save appends the changes to a journal instead, with the same header (docs/design/replication.md#saving-the-tables).

use std::path::PathBuf;
use std::sync::Arc;

use config::Config;
use disk::{Disk, DiskError, bak_path, read_or_bak};
use raft_log::SinkError;

use crate::state::{Journal, JournalBase, SaveExtent, ShadowedTables, StateError};

const MAGIC: [u8; 8] = *b"TRST\0\0\0\x01";
const NO_INDEX: u64 = u64::MAX;
/// Magic, u64 index, u64 position, u32 checksum.
const HEADER_BYTES: usize = 8 + 8 + 8 + 4;

/// The content of the file, or of one save in its journal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SavedState {
    /// Index of the last entry that the tables contain; `None` when they are those of the classic store before the first entry.
    pub(crate) index: Option<u64>,
    /// Where that entry ends in the log, or the end of the classic store.
    pub(crate) position: u64,
    pub(crate) tables: Vec<u8>,
}

#[derive(Debug)]
pub(crate) struct LoadedState {
    pub(crate) base: SavedState,
    journaled: Vec<SavedState>,
}

impl LoadedState {
    pub(crate) fn last(&self) -> &SavedState {
        self.journaled.last().unwrap_or(&self.base)
    }

    pub(crate) fn restore(&self, tables: &ShadowedTables) -> Result<(), StateError> {
        tables.restore(&self.base.tables)?;
        tables.apply_journal(&self.journaled.iter().map(|later| &later.tables[..]).collect::<Vec<_>>())
    }
}

#[derive(Debug)]
pub(crate) struct StateFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    pub(in crate::raft) journal: Journal,
}

impl StateFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, config: &Config) -> Self {
        let path = config.root_dir().join("raftState");
        let journal = Journal::new(Arc::clone(&disk), &path, config.broker.table_journal_min.0);
        Self { disk, path, journal }
    }

    /// What was saved; `None` on a new replica.
    pub(crate) fn load(&mut self) -> Result<Option<LoadedState>, DiskError> {
        let found = read_or_bak(&*self.disk, &self.path, |bytes| {
            Some((decode(bytes)?, JournalBase::from_text(bytes)))
        })?;
        let (full, base) = found.unzip();
        let later = self.journal.read(base)?.iter().map_while(|bytes| decode(bytes)).collect();
        Ok(full.map(|full| LoadedState { base: full, journaled: later }))
    }

    /// Removes the file and its `.bak`, durably: the tables are rebuilt from the log.
    pub(crate) fn remove(&mut self) -> Result<(), DiskError> {
        self.journal.close();
        for path in [bak_path(&self.path), self.path.clone()] {
            if self.disk.exists(&path) {
                self.disk.remove(&path).map_err(|error| DiskError::io("remove", &path, error))?;
            }
        }
        let root = self.path.parent().unwrap_or(&self.path);
        self.disk.sync_dir(root).map_err(|error| DiskError::io("sync", root, error))
    }

    /// Saves the tables as of entry `index`, which ends at `position`. `put_tables` encodes into the write buffer, to
    /// avoid a copy. It may encode only the changes if the journal has capacity.
    pub(crate) fn save(
        &mut self,
        index: Option<u64>,
        position: u64,
        put_tables: impl FnOnce(&mut Vec<u8>) -> Result<SaveExtent, StateError>,
    ) -> Result<(), SinkError> {
        let mut bytes = vec![0; HEADER_BYTES];
        let extent = put_tables(&mut bytes)?;
        put_header(&mut bytes, index, position);
        Ok(match extent {
            SaveExtent::Full => self.journal.replace_table(&bytes),
            SaveExtent::Changes => self.journal.append(&[&bytes]),
        }?)
    }
}

fn put_header(bytes: &mut [u8], index: Option<u64>, position: u64) {
    let index = index.unwrap_or(NO_INDEX);
    let (header, tables) = bytes.split_at_mut(HEADER_BYTES);
    let checksum = checksum(index, position, tables);
    let parts = [&MAGIC[..], &index.to_be_bytes(), &position.to_be_bytes(), &checksum.to_be_bytes()];
    header.copy_from_slice(&parts.concat());
}

fn decode(bytes: &[u8]) -> Option<SavedState> {
    let (header, tables) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let long = |at: usize| Some(u64::from_be_bytes(*header.get(at..)?.first_chunk()?));
    let (index, position) = (long(8)?, long(16)?);
    let stored_checksum = u32::from_be_bytes(*header.get(24..)?.first_chunk()?);
    let is_intact = header[..8] == MAGIC && checksum(index, position, tables) == stored_checksum;
    let index = (index != NO_INDEX).then_some(index);
    is_intact.then(|| SavedState { index, position, tables: tables.to_vec() })
}

fn checksum(index: u64, position: u64, tables: &[u8]) -> u32 {
    let mut checksum = crc32fast::Hasher::new();
    checksum.update(&index.to_be_bytes());
    checksum.update(&position.to_be_bytes());
    checksum.update(tables);
    // Masked as in messages, whose checksum is a positive number in Java.
    checksum.finalize() & 0x7FFF_FFFF
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use doubles::MemDisk;

    use super::*;
    use crate::state::test_table::config_at;

    fn file_on(disk: &MemDisk) -> StateFile {
        disk.create_dir_all(Path::new("/store")).expect("a directory");
        StateFile::new(Arc::new(disk.clone()), &config_at("/store"))
    }

    fn save(file: &mut StateFile, state: &SavedState, extent: SaveExtent) -> Result<(), SinkError> {
        file.save(state.index, state.position, |out| {
            out.extend_from_slice(&state.tables);
            Ok(extent)
        })
    }

    #[test]
    fn a_power_cut_leaves_a_file_and_all_later_saves_at_least_up_to_the_last_finished_one() {
        for seed in doubles::sample(7, 0..100) {
            let disk = MemDisk::new();
            let (mut file, mut finished) = (file_on(&disk), None);
            disk.power_off_after(seed % 50);
            for index in 0..8 {
                let (extent, bytes) =
                    if index % 4 == 0 { (SaveExtent::Full, 70_000) } else { (SaveExtent::Changes, 900) };
                let state = SavedState { index: Some(index), position: 0, tables: vec![7; bytes] };
                if save(&mut file, &state, extent).is_err() {
                    break;
                }
                finished = Some(index);
            }
            disk.crash_with(seed);
            let loaded = file_on(&disk).load().expect("readable");
            let saves =
                loaded.iter().flat_map(|loaded| std::iter::once(&loaded.base).chain(&loaded.journaled));
            let indexes: Vec<u64> = saves.filter_map(|state| state.index).collect();
            assert!(indexes.last().copied() >= finished, "seed {seed}: {indexes:?}");
            assert!(
                indexes.iter().zip(0..).all(|(index, at)| *index == indexes[0] + at && index % 4 == at),
                "seed {seed}: {indexes:?}"
            );
        }
    }

    #[test]
    fn the_last_save_is_loaded_and_a_corrupt_file_is_rejected() {
        let mut file = file_on(&MemDisk::new());
        assert!(file.load().expect("readable").is_none());
        let classic = SavedState { index: None, position: 4096, tables: b"tables".to_vec() };
        let state = SavedState { index: Some(7), ..classic.clone() };
        for state in [&classic, &state] {
            save(&mut file, state, SaveExtent::Full).expect("kept");
            assert_eq!(file.load().expect("readable").expect("saved").last(), state);
        }
        let mut bytes = [&[0; HEADER_BYTES][..], &state.tables].concat();
        put_header(&mut bytes, state.index, state.position);
        assert_eq!(decode(&bytes), Some(state.clone()));
        for bit in 0..bytes.len() * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(decode(&bytes), Some(state.clone()), "bit {bit} went unnoticed");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
    }
}
