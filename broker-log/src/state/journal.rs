//! The changes of a large table since its file was written, in a second file: `topics.json.changes`.
//!
//! A new topic is on the disk before any client sees it, and writing 10,000 topics for each new one would take most of an hour. So the
//! change is appended here, and the table's file follows within seconds and at a stop (docs/adr/0034).
//!
//! ```text
//! magic, u32 checksum of the table's file, then for each change: u32 length, u32 checksum of length and change, the change
//! ```
//!
//! Always true: a journal counts only beside the text whose checksum it names. Nothing is appended behind a write that failed, or to
//! the journal of an earlier process.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, DiskError, DiskFile, OpenHow, read_whole};

/// "TRICHNG" and the version of the format.
const MAGIC: [u8; 8] = *b"TRICHNG1";
/// A smaller table is written whole: that takes no longer than the sync.
const LARGE_BYTES: usize = 64 << 10;

/// The journal of one table.
#[derive(Debug)]
pub(crate) struct Journal {
    disk: Arc<dyn Disk>,
    /// The table's file.
    table: PathBuf,
    path: PathBuf,
    state: State,
}

#[derive(Debug)]
enum State {
    /// There is no journal. One can begin if the table's file is large: this is its checksum.
    Absent(Option<u32>),
    /// The journal has so many bytes.
    Open(Arc<dyn DiskFile>, u64),
    /// There may be a journal, which takes no more changes.
    Closed,
}

/// What a journal has to know of the text in the table's file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Base {
    checksum: u32,
    bytes: usize,
}

impl Base {
    pub(crate) fn of(text: &[u8]) -> Self {
        Self { checksum: crc32fast::hash(text), bytes: text.len() }
    }

    fn large(self) -> Option<u32> {
        (self.bytes >= LARGE_BYTES).then_some(self.checksum)
    }
}

impl Journal {
    /// Opens the journal of the table in this file, which was found with the text `base`. Returns the changes that follow that text.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        table: &Path,
        base: Option<Base>,
    ) -> Result<(Self, Vec<Vec<u8>>), DiskError> {
        let path = table.with_added_extension("changes");
        let Some(content) = read_whole(&*disk, &path)? else {
            let state = State::Absent(base.and_then(Base::large));
            return Ok((Self { disk, table: table.to_owned(), path, state }, Vec::new()));
        };
        // The last process may have been killed before its sync, and clients see these changes from now on.
        let synced = disk.open(&path, OpenHow::Write).and_then(|file| file.sync_data());
        synced.map_err(|error| DiskError::io("sync", &path, error))?;
        let changes = base.and_then(|base| content.strip_prefix(&head(base.checksum)[..])).map(changes);
        if changes.is_none() {
            tracing::info!(path = %path.display(), "this file is ignored: its table was written again since");
        }
        Ok((Self { disk, table: table.to_owned(), path, state: State::Closed }, changes.unwrap_or_default()))
    }

    /// Whether `append` may be called.
    pub(crate) fn takes_changes(&self) -> bool {
        matches!(self.state, State::Absent(Some(_)) | State::Open(..))
    }

    /// Whether the table's file may lack changes that the journal has.
    pub(crate) fn exists(&self) -> bool {
        !matches!(self.state, State::Absent(_))
    }

    /// Appends changes, durably.
    pub(crate) fn append(&mut self, changes: &[&[u8]]) -> Result<(), DiskError> {
        let failed = |error| DiskError::io("write", &self.path, error);
        let (file, end, mut bytes) = match std::mem::replace(&mut self.state, State::Closed) {
            State::Open(file, end) => (file, end, Vec::new()),
            State::Absent(Some(checksum)) => {
                // The table may hold passwords.
                let file = self.disk.open(&self.path, OpenHow::CreatePrivate).map_err(failed)?;
                self.disk.copy_access(&self.table, &self.path).map_err(failed)?;
                (file, 0, head(checksum))
            }
            State::Absent(None) | State::Closed => unreachable!("this journal takes no changes"),
        };
        for change in changes {
            let length = (change.len() as u32).to_be_bytes();
            bytes.extend([&length, &checksum(length, change), *change].into_iter().flatten());
        }
        file.write_at(end, &bytes).and_then(|()| file.sync_data()).map_err(failed)?;
        if end == 0 {
            self.sync_name().map_err(failed)?;
        }
        self.state = State::Open(file, end + bytes.len() as u64);
        Ok(())
    }

    /// Replaces the table's file by a text that has all changes, and removes the journal.
    pub(crate) fn replace_table(&mut self, text: &[u8]) -> Result<(), DiskError> {
        let existed = self.exists();
        // After a failure the file may have either text.
        self.state = if existed { State::Closed } else { State::Absent(None) };
        disk::replace_file(&*self.disk, &self.table, text)?;
        if existed && self.disk.exists(&self.path) {
            // The new text may equal the one that the journal continues, so a power cut must not bring the journal back.
            let removed = self.disk.remove(&self.path).and_then(|()| self.sync_name());
            removed.map_err(|error| DiskError::io("remove", &self.path, error))?;
        }
        self.state = State::Absent(Base::of(text).large());
        Ok(())
    }

    fn sync_name(&self) -> std::io::Result<()> {
        self.path.parent().map_or(Ok(()), |directory| self.disk.sync_dir(directory))
    }
}

fn head(checksum: u32) -> Vec<u8> {
    [&MAGIC[..], &checksum.to_be_bytes()].concat()
}

/// It covers the length, so that zeros are no change.
fn checksum(length: [u8; 4], change: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length);
    hasher.update(change);
    hasher.finalize().to_be_bytes()
}

/// The changes up to the first one that is torn.
fn changes(mut rest: &[u8]) -> Vec<Vec<u8>> {
    let next = || {
        let (length, behind) = rest.split_first_chunk()?;
        let (claimed, behind) = behind.split_first_chunk()?;
        let (change, behind) = behind.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        rest = behind;
        (checksum(*length, change) == *claimed).then(|| change.to_vec())
    };
    std::iter::from_fn(next).collect()
}
