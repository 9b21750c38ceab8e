//! Raft snapshots. They hold no messages, only the *system state* (the broker's metadata), the members, and where the log
//! continues. One is taken at each segment boundary, so that retention can remove whole segments.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, DiskError, create_and_sync_dir, read_or_bak, replace_file};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, Serializer};

use crate::error::LogError;
use crate::storage::codec;
use crate::storage::entry_header::EntryId;
use crate::storage::members::VersionedMembers;

/// A snapshot, in the form of its file and of the frames to another member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    /// The last entry that it covers; `None` when nothing was applied, and such a snapshot is never saved.
    pub(crate) last: Option<EntryId>,
    /// The checksum of the last entry, to which the next entry links.
    pub(crate) last_crc: u32,
    pub(crate) members: VersionedMembers,
    /// The position of the next entry.
    pub(crate) next_position: u64,
    /// A new replica copies the segments' raw bytes from here to `next_position`; equal to it when there are none to copy.
    pub(crate) first_position: u64,
    /// The encoded system state.
    #[serde(serialize_with = "serialize_as_bytes")]
    pub(crate) state: Vec<u8>,
}

/// Encodes like a sequence, but without serde's call for each byte.
fn serialize_as_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// The system state at one position of the log, not encoded yet. Encoding takes time in proportion to the state's size, so it
/// runs on a thread for which neither elections nor proposals wait.
pub type SystemState = Box<dyn FnOnce() -> Result<Vec<u8>, Box<dyn Error + Send + Sync>> + Send + Sync>;

pub(crate) struct UnencodedSnapshot {
    /// Everything but the state, which is empty.
    pub(crate) head: Snapshot,
    pub(crate) state: SystemState,
}

impl fmt::Debug for UnencodedSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnencodedSnapshot").field("last", &self.head.last).finish_non_exhaustive()
    }
}

impl UnencodedSnapshot {
    /// Encodes the state; may take seconds.
    pub(crate) fn encode(self) -> Result<Snapshot, LogError> {
        let state = (self.state)().map_err(LogError::Sink)?;
        Ok(Snapshot { state, ..self.head })
    }
}

/// The current snapshot, and those at segment boundaries that retention may need later.
#[derive(Debug)]
pub(crate) struct SnapshotStore {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    current: Mutex<Option<Arc<Snapshot>>>,
    /// Held while the current snapshot is replaced, so that retention's older snapshot never replaces a newer one from a leader.
    saving: Mutex<()>,
    /// The snapshot files, by the start of the segment that follows them.
    boundaries: Mutex<BTreeMap<u64, PathBuf>>,
}

impl SnapshotStore {
    /// Opens the directory; with `discard`, removes what is there.
    pub(crate) fn open(disk: Arc<dyn Disk>, directory: PathBuf, discard: bool) -> Result<Self, LogError> {
        if discard && disk.exists(&directory) {
            disk.remove_dir_all(&directory).map_err(|error| DiskError::io("remove", &directory, error))?;
        }
        create_and_sync_dir(&*disk, &directory)?;
        let current = read_or_bak(&*disk, &current_path(&directory), parse)?;
        let mut boundaries = BTreeMap::new();
        for entry in disk.list(&directory).map_err(|error| DiskError::io("list", &directory, error))? {
            if let Some(position) =
                entry.name.strip_prefix("boundary-").and_then(|digits| digits.parse().ok())
            {
                boundaries.insert(position, directory.join(&entry.name));
            }
        }
        Ok(Self {
            disk,
            directory,
            current: Mutex::new(current),
            saving: Mutex::new(()),
            boundaries: Mutex::new(boundaries),
        })
    }

    pub(crate) fn current(&self) -> Option<Arc<Snapshot>> {
        self.current.lock().clone()
    }

    /// Makes a snapshot the current one, durably.
    pub(crate) fn save(&self, snapshot: &Arc<Snapshot>) -> Result<(), LogError> {
        let _saving = self.saving.lock();
        self.replace(snapshot)
    }

    /// Makes a snapshot the current one, durably, unless the current one covers as much. Returns the current one.
    pub(crate) fn advance(&self, snapshot: Arc<Snapshot>) -> Result<Arc<Snapshot>, LogError> {
        let _saving = self.saving.lock();
        match self.current().filter(|current| current.last >= snapshot.last) {
            Some(current) => Ok(current),
            None => self.replace(&snapshot).map(|()| snapshot),
        }
    }

    fn replace(&self, snapshot: &Arc<Snapshot>) -> Result<(), LogError> {
        self.write(&current_path(&self.directory), snapshot)?;
        *self.current.lock() = Some(snapshot.clone());
        Ok(())
    }

    pub(crate) fn save_boundary_snapshot(&self, snapshot: &Snapshot) -> Result<(), LogError> {
        let position = snapshot.next_position;
        let path = self.directory.join(format!("boundary-{position:020}"));
        self.write(&path, snapshot)?;
        self.boundaries.lock().insert(position, path);
        Ok(())
    }

    /// The newest readable snapshot at a boundary up to `position`.
    pub(crate) fn boundary_snapshot_before(&self, position: u64) -> Option<Arc<Snapshot>> {
        let paths: Vec<PathBuf> =
            self.boundaries.lock().range(..=position).rev().map(|(_, path)| path.clone()).collect();
        let read = |path: &PathBuf| read_or_bak(&*self.disk, path, parse).ok().flatten();
        paths.iter().find_map(read)
    }

    pub(crate) fn largest_bytes(&self) -> u64 {
        self.disk.list(&self.directory).iter().flatten().map(|file| file.bytes).max().unwrap_or(0)
    }

    pub(crate) fn drop_boundary_snapshots(&self, position: u64) -> Result<(), LogError> {
        let mut boundaries = self.boundaries.lock();
        let retained = boundaries.split_off(&(position + 1));
        for path in std::mem::replace(&mut *boundaries, retained).into_values() {
            self.disk.remove(&path).map_err(|error| DiskError::io("remove", &path, error))?;
        }
        Ok(())
    }

    fn write(&self, path: &Path, snapshot: &Snapshot) -> Result<(), LogError> {
        assert!(snapshot.last.is_some(), "a saved snapshot must cover an entry");
        Ok(replace_file(&*self.disk, path, &codec::encode_file("snapshot", snapshot)?)?)
    }
}

fn parse(bytes: &[u8]) -> Option<Arc<Snapshot>> {
    codec::decode_file("snapshot", bytes).map(Arc::new)
}

fn current_path(directory: &Path) -> PathBuf {
    directory.join("snapshot")
}
