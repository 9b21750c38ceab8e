//! An append-only journal of a large metadata table's changes since its file was written: `topics.json.changes`,
//! `raftState.changes` (docs/design/replication.md#saving-the-tables).
//!
//! Without it, creating 10,000 topics would take most of an hour, because each rewrites the file. A million offsets
//! would be rewritten every few seconds, although few have changed.
//!
//! ```text
//! magic, u32 checksum of the table's file, then for each change: u32 length, u32 checksum of length and change, the change
//! ```
//!
//! Invariant: a journal is valid only for the file contents whose checksum it names. Nothing is appended after a failed
//! write, or to the journal of an earlier process.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, DiskError, DiskFile, OpenMode, read_file};

const MAGIC: [u8; 8] = *b"TRICHNG1";

#[derive(Debug)]
pub(crate) struct Journal {
    disk: Arc<dyn Disk>,
    /// The table's file.
    table: PathBuf,
    path: PathBuf,
    /// A smaller table is written whole.
    table_bytes_min: u64,
    state: JournalState,
}

#[derive(Debug)]
enum JournalState {
    /// No journal exists. One can be started if the table's file is large, which `Some` indicates.
    Absent(Option<JournalBase>),
    /// The journal has `end` bytes.
    Open { file: Arc<dyn DiskFile>, base: JournalBase, end: u64 },
    /// A journal may exist, but accepts no more changes.
    Closed,
}

/// The fingerprint of the table's file that a journal continues.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JournalBase {
    checksum: u32,
    bytes: u64,
}

impl JournalBase {
    pub(crate) fn from_text(text: &[u8]) -> Self {
        Self { checksum: crc32fast::hash(text), bytes: text.len() as u64 }
    }
}

impl Journal {
    /// The journal of the table in this file. It accepts changes once that file has at least `table_bytes_min`.
    pub(crate) fn new(disk: Arc<dyn Disk>, table: &Path, table_bytes_min: u64) -> Self {
        let path = table.with_added_extension("changes");
        Self { disk, table: table.to_owned(), path, table_bytes_min, state: JournalState::Closed }
    }

    /// Returns the journaled changes, if the journal continues `base`, the fingerprint of the table's file.
    pub(crate) fn read(&mut self, base: Option<JournalBase>) -> Result<Vec<Vec<u8>>, DiskError> {
        let Self { disk, path, .. } = &*self;
        let Some(content) = read_file(&**disk, path)? else {
            self.reset_to(base);
            return Ok(Vec::new());
        };
        // The last process may have been killed before its sync, and clients see these changes from now on.
        let synced = disk.open(path, OpenMode::Write).and_then(|file| file.sync_data());
        synced.map_err(|error| DiskError::io("sync", path, error))?;
        let Some(mut rest) = base.and_then(|base| content.strip_prefix(&header(base.checksum)[..])) else {
            tracing::info!(path = %path.display(), "ignoring this journal: it belongs to another version of its metadata file");
            return Ok(Vec::new());
        };
        let changes = std::iter::from_fn(|| take_change(&mut rest)).collect();
        if !rest.is_empty() {
            tracing::warn!(path = %path.display(), bytes = rest.len(), "ignoring the torn or corrupt end of this journal");
        }
        Ok(changes)
    }

    pub(crate) fn accepts_changes(&self) -> bool {
        matches!(self.state, JournalState::Absent(Some(_)) | JournalState::Open { .. })
    }

    /// How many more bytes make the journal as large as the table's file. Rewriting that file then costs no more than
    /// the changes did.
    pub(crate) fn remaining_capacity(&self) -> usize {
        let bytes = match self.state {
            JournalState::Absent(Some(base)) => base.bytes,
            JournalState::Open { base, end, .. } => base.bytes.saturating_sub(end),
            JournalState::Absent(None) | JournalState::Closed => 0,
        };
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Accepts no more changes until the table's file is replaced. For a caller that has skipped changes.
    pub(crate) fn close(&mut self) {
        self.state = if self.exists() { JournalState::Closed } else { JournalState::Absent(None) };
    }

    /// Whether a journal may exist, with changes that the table's file is missing.
    pub(crate) fn exists(&self) -> bool {
        !matches!(self.state, JournalState::Absent(_))
    }

    /// Appends changes, durably.
    pub(crate) fn append(&mut self, changes: &[&[u8]]) -> Result<(), DiskError> {
        let failed = |error| DiskError::io("write", &self.path, error);
        let (file, base, end, mut bytes) = match std::mem::replace(&mut self.state, JournalState::Closed) {
            JournalState::Open { file, base, end } => (file, base, end, Vec::new()),
            JournalState::Absent(Some(base)) => {
                // The table may hold passwords.
                let file = self.disk.open(&self.path, OpenMode::CreatePrivate).map_err(failed)?;
                self.disk.copy_access(&self.table, &self.path).map_err(failed)?;
                (file, base, 0, header(base.checksum))
            }
            JournalState::Absent(None) | JournalState::Closed => {
                unreachable!("`append` is called only while the journal accepts changes")
            }
        };
        for change in changes {
            let length = (change.len() as u32).to_be_bytes();
            bytes.extend([&length, &checksum(length, change), *change].into_iter().flatten());
        }
        file.write_at(end, &bytes).and_then(|()| file.sync_data()).map_err(failed)?;
        if end == 0 {
            self.sync_directory().map_err(failed)?;
        }
        self.state = JournalState::Open { file, base, end: end + bytes.len() as u64 };
        Ok(())
    }

    /// Replaces the table's file by a text that has all changes, and removes the journal.
    pub(crate) fn replace_table(&mut self, text: &[u8]) -> Result<(), DiskError> {
        // After a failure the file may have either text.
        self.close();
        disk::replace_file(&*self.disk, &self.table, text)?;
        if self.exists() && self.disk.exists(&self.path) {
            // The new text may equal the one that the journal continues, so a power cut must not bring the journal back.
            let removed = self.disk.remove(&self.path).and_then(|()| self.sync_directory());
            removed.map_err(|error| DiskError::io("remove", &self.path, error))?;
        }
        self.reset_to(Some(JournalBase::from_text(text)));
        Ok(())
    }

    fn reset_to(&mut self, base: Option<JournalBase>) {
        self.state = JournalState::Absent(base.filter(|base| base.bytes >= self.table_bytes_min));
    }

    fn sync_directory(&self) -> std::io::Result<()> {
        self.path.parent().map_or(Ok(()), |directory| self.disk.sync_dir(directory))
    }
}

fn header(checksum: u32) -> Vec<u8> {
    [&MAGIC[..], &checksum.to_be_bytes()].concat()
}

/// Covers the length too, so that zeros do not parse as a change.
fn checksum(length: [u8; 4], change: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length);
    hasher.update(change);
    hasher.finalize().to_be_bytes()
}

fn take_change(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let (length, tail) = rest.split_first_chunk()?;
    let (stored_checksum, tail) = tail.split_first_chunk()?;
    let (change, tail) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    (checksum(*length, change) == *stored_checksum).then(|| {
        *rest = tail;
        change.to_vec()
    })
}
