//! The timer store's manifest, which lists its journal and its sorted runs. It is replaced atomically, so a crash leaves
//! either the old set of files or the new.

use std::path::{Path, PathBuf};

use disk::{Disk, DiskError};

use crate::LogRange;

/// What the first word must be: "timers", version 1.
const VERSION: u64 = u64::from_le_bytes(*b"timers\x01\0");

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Manifest {
    /// The log position after the last change that the manifest covers; the journal may have later ones.
    pub(crate) position: u64,
    /// Which timers the broker's log can still supply.
    pub(crate) range: LogRange,
    /// The number of the current journal.
    pub(crate) journal: u64,
    pub(crate) runs: Vec<RunEntry>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RunEntry {
    pub(crate) number: u64,
    pub(crate) len: u64,
    /// How many bytes were delivered.
    pub(crate) read_bytes: u64,
    /// How many records remain after `read_bytes`.
    pub(crate) records_left: u64,
    /// How many corrupt bytes were skipped, in this run or in those that it was merged from.
    pub(crate) corrupt_bytes: u64,
}

impl Manifest {
    /// Encodes 8-byte words: version, position, log range, journal, five per run, and a checksum.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let LogRange { rebuilt_from, complete_from } = self.range;
        let mut words = vec![VERSION, self.position, rebuilt_from, complete_from, self.journal];
        words.extend(
            self.runs
                .iter()
                .flat_map(|run| [run.number, run.len, run.read_bytes, run.records_left, run.corrupt_bytes]),
        );
        let mut bytes: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).collect();
        let crc = u64::from(crc32fast::hash(&bytes));
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (content, crc) = bytes.split_last_chunk::<8>()?;
        if u64::from_le_bytes(*crc) != u64::from(crc32fast::hash(content)) {
            return None;
        }
        let (words, []) = content.as_chunks::<8>() else { return None };
        let words: Vec<u64> = words.iter().map(|word| u64::from_le_bytes(*word)).collect();
        let [VERSION, position, rebuilt_from, complete_from, journal, runs @ ..] = &words[..] else {
            return None;
        };
        let range = LogRange { rebuilt_from: *rebuilt_from, complete_from: *complete_from };
        let (runs, []) = runs.as_chunks::<5>() else { return None };
        let entry = |run: &[u64; 5]| {
            let [number, len, read, left, corrupt] = *run;
            RunEntry { number, len, read_bytes: read, records_left: left, corrupt_bytes: corrupt }
        };
        Some(Self { position: *position, range, journal: *journal, runs: runs.iter().map(entry).collect() })
    }
}

pub(crate) fn path(directory: &Path) -> PathBuf {
    directory.join("manifest")
}

/// The journals and runs of a directory, with their numbers.
pub(crate) fn numbered_files(disk: &dyn Disk, directory: &Path) -> Result<Vec<(u64, PathBuf)>, DiskError> {
    let entries = disk.list(directory).map_err(|error| DiskError::io("list", directory, error))?;
    let numbered = entries.into_iter().filter_map(|entry| {
        let (number, kind) = entry.name.split_once('.')?;
        let number = number.parse().ok().filter(|_| matches!(kind, "run" | "journal"))?;
        Some((number, directory.join(&entry.name)))
    });
    Ok(numbered.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_is_read_as_it_was_written_or_not_at_all() {
        let run = |number| RunEntry { number, len: 500, read_bytes: 20, records_left: 3, corrupt_bytes: 0 };
        let range = LogRange { rebuilt_from: 4, complete_from: 2 };
        let manifest = Manifest { position: 9, range, journal: 3, runs: vec![run(1), run(2)] };
        let bytes = manifest.encode();
        assert_eq!(bytes[..8], *b"timers\x01\0");
        assert_eq!(Manifest::decode(&bytes), Some(manifest));
        for len in 0..bytes.len() {
            assert_eq!(Manifest::decode(&bytes[..len]), None);
        }
    }
}
