//! The marker file `flushed`, which records how far a running store has synced its log.
//!
//! Crash recovery rewrites the log's tail, because a sync may have failed. The marker lets it start there instead of at
//! the checkpoint, which may be hundreds of megabytes earlier.
//!
//! Invariant: the marker is never ahead of a successful sync. The file itself is never synced: if it is stale, torn or
//! missing, startup only takes longer.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, DiskError, OpenMode, read_file};

const NAME: &str = "flushed";
/// Marker updates per segment.
const STEPS_PER_SEGMENT: u64 = 128;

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

    /// Records a successful sync up to `position`.
    pub(crate) fn record(&mut self, position: u64) {
        // The first marker shows that the log has messages even before the first checkpoint.
        if position.abs_diff(self.recorded) >= self.step_bytes || (self.recorded == 0 && position > 0) {
            self.recorded = position;
            // On error an older marker, or none, remains.
            let _ = self
                .disk
                .open(&self.path, OpenMode::Create)
                .and_then(|file| file.write_at(0, &encode(position)));
        }
    }

    /// Reads the previous run's marker; 0 if there is none.
    pub(crate) fn read(disk: &dyn Disk, root: &Path) -> u64 {
        read_file(disk, &root.join(NAME)).ok().flatten().and_then(|bytes| decode(&bytes)).unwrap_or_default()
    }

    /// Reads and removes the marker. The caller must sync `root` before writing the log again, because recovery may
    /// truncate below the marker.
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

/// The position (8 bytes) and its CRC (4 bytes).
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
