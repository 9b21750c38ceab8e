//! The file `flushed`, which says up to where a running store has synced its log.
//!
//! A start after a crash writes the end of the log again, because a sync may have failed. With this file it begins at the mark, and not at
//! the checkpoint, which may be hundreds of megabytes earlier.
//!
//! Always true: the mark is never ahead of a sync that succeeded. The file itself is never synced: if it is old, torn or missing, a start
//! only takes longer.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, DiskError, OpenMode, read_file};

const NAME: &str = "flushed";
/// How often the mark moves while a segment is filled.
const STEPS_PER_SEGMENT: u64 = 128;

/// Writes the mark.
#[derive(Debug)]
pub(crate) struct FlushMarker {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    step_bytes: u64,
    recorded: u64,
}

impl FlushMarker {
    pub(crate) fn new(disk: Arc<dyn Disk>, root: &Path, segment_bytes: u64) -> Self {
        Self { disk, path: root.join(NAME), step_bytes: segment_bytes / STEPS_PER_SEGMENT, recorded: 0 }
    }

    /// Notes that a sync up to `position` has succeeded.
    pub(crate) fn record(&mut self, position: u64) {
        // The first mark shows that the log has messages before a checkpoint does.
        if position.abs_diff(self.recorded) >= self.step_bytes || (self.recorded == 0 && position > 0) {
            self.recorded = position;
            // After an error an older mark or none stays.
            let _ = self
                .disk
                .open(&self.path, OpenMode::Create)
                .and_then(|file| file.write_at(0, &encode(position)));
        }
    }

    /// Reads the mark of the last run; 0 if there is none.
    pub(crate) fn read(disk: &dyn Disk, root: &Path) -> u64 {
        read_file(disk, &root.join(NAME)).ok().flatten().and_then(|bytes| decode(&bytes)).unwrap_or_default()
    }

    /// Reads the mark, and removes it. The caller syncs `root` before the log is written again: a
    /// recovery may cut the log below the mark.
    pub(crate) fn take(disk: &dyn Disk, root: &Path) -> Result<u64, DiskError> {
        let path = root.join(NAME);
        if !disk.exists(&path) {
            return Ok(0);
        }
        let position = Self::read(disk, root);
        disk.remove(&path).map_err(|error| DiskError::io("remove", &path, error))?;
        Ok(position)
    }
}

/// The position 8, and its checksum 4.
fn encode(position: u64) -> Vec<u8> {
    let position = position.to_be_bytes();
    [&position[..], &crc32fast::hash(&position).to_be_bytes()].concat()
}

fn decode(bytes: &[u8]) -> Option<u64> {
    let position = u64::from_be_bytes(*bytes.first_chunk()?);
    (encode(position) == bytes).then_some(position)
}

#[cfg(test)]
mod tests {
    use doubles::MemDisk;

    use super::*;

    #[test]
    fn a_marker_counts_for_one_start_and_a_corrupt_one_for_none() {
        let (disk, root) = (MemDisk::new(), Path::new("/"));
        let mut marker = FlushMarker::new(Arc::new(disk.clone()), root, 1_280);
        [100, 105].into_iter().for_each(|position| marker.record(position));
        assert_eq!([(); 2].map(|()| FlushMarker::take(&disk, root).unwrap()), [100, 0]);
        marker.record(200);
        disk.corrupt(&root.join(NAME), 1);
        assert_eq!(FlushMarker::take(&disk, root).unwrap(), 0);
    }
}
