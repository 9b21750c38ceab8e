//! Persists bounds on the offsets that consumers may have seen before the sync, so that offsets lost in a power cut are
//! never reissued.
//!
//! With ASYNC_FLUSH a message is readable before it is synced. So each queue that is read at its tail has a bound some
//! way ahead, and this file is synced before any offset beyond it is exposed. After a power cut queues resume at their
//! bounds; after a process kill nothing is lost, and the bounds are ignored. The file also holds the queue ends that a
//! slave received from its master.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, DiskError, read_or_bak, replace_file};

use super::ends::{take_u32, take_u64};
use crate::error::StoreError;

/// "TRIBOUND" and the version of the format.
const MAGIC: [u8; 9] = *b"TRIBOUND1";
const CRC_BYTES: usize = 4;

/// Bounds by topic and queue.
pub(crate) type QueueBounds = BTreeMap<(Arc<str>, u32), u64>;

/// The content of the file.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct OffsetBounds {
    /// `Disk::boot_and_mount_id` when `exposed` was written. If it has changed, unsynced messages may be lost.
    pub(crate) boot_and_mount_id: Option<u128>,
    /// Consumers may have seen offsets below these bounds. Some of them may belong to lost messages.
    pub(crate) exposed: QueueBounds,
    /// Offsets below these bounds were issued, whatever the log contains.
    pub(crate) issued: QueueBounds,
}

#[derive(Debug)]
pub(crate) struct OffsetBoundsFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl OffsetBoundsFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, root: &Path) -> Self {
        Self { disk, path: root.join("offsetbounds") }
    }

    /// Reads the file; without one there are no bounds.
    pub(crate) fn load(&self) -> Result<OffsetBounds, StoreError> {
        match read_or_bak(&*self.disk, &self.path, decode) {
            Err(DiskError::BothCopiesCorrupt { path }) => {
                tracing::error!(path = %path.display(), "the offset bounds file is corrupt; offsets that consumers have seen may be reused");
                Ok(OffsetBounds::default())
            }
            bounds => Ok(bounds?.unwrap_or_default()),
        }
    }

    /// Replaces the file, durably.
    pub(crate) fn store(&self, bounds: &OffsetBounds) -> Result<(), StoreError> {
        Ok(replace_file(&*self.disk, &self.path, &encode(bounds))?)
    }
}

fn encode(bounds: &OffsetBounds) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.push(u8::from(bounds.boot_and_mount_id.is_some()));
    bytes.extend_from_slice(&bounds.boot_and_mount_id.unwrap_or_default().to_be_bytes());
    for part in [&bounds.exposed, &bounds.issued] {
        bytes.extend_from_slice(&(part.len() as u32).to_be_bytes());
        for ((topic, queue_id), bound) in part {
            bytes.extend_from_slice(&(topic.len() as u32).to_be_bytes());
            bytes.extend_from_slice(topic.as_bytes());
            bytes.extend_from_slice(&queue_id.to_be_bytes());
            bytes.extend_from_slice(&bound.to_be_bytes());
        }
    }
    bytes.extend_from_slice(&crc32fast::hash(&bytes).to_be_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<OffsetBounds> {
    let (content, crc) = bytes.split_last_chunk::<CRC_BYTES>()?;
    if crc32fast::hash(content) != u32::from_be_bytes(*crc) {
        return None;
    }
    let (has_boot_and_mount_id, rest) = content.strip_prefix(&MAGIC)?.split_first()?;
    let (boot_and_mount_id, mut rest) = rest.split_first_chunk()?;
    let boot_and_mount_id = (*has_boot_and_mount_id == 1).then_some(u128::from_be_bytes(*boot_and_mount_id));
    let (exposed, issued) = (take_bounds(&mut rest)?, take_bounds(&mut rest)?);
    Some(OffsetBounds { boot_and_mount_id, exposed, issued })
}

fn take_bounds(rest: &mut &[u8]) -> Option<QueueBounds> {
    let mut bounds = QueueBounds::new();
    for _ in 0..take_u32(rest)? {
        let topic_len = take_u32(rest)? as usize;
        let (topic, after) = rest.split_at_checked(topic_len)?;
        *rest = after;
        let queue_id = take_u32(rest)?;
        let bound = take_u64(rest)?;
        bounds.insert((Arc::from(std::str::from_utf8(topic).ok()?), queue_id), bound);
    }
    Some(bounds)
}

#[cfg(test)]
mod tests {
    use doubles::MemDisk;

    use super::*;

    #[test]
    fn bounds_are_read_as_stored_and_a_corrupt_file_yields_none() {
        let disk = MemDisk::new();
        let file = OffsetBoundsFile::new(Arc::new(disk.clone()), Path::new("/"));
        assert_eq!(file.load().unwrap(), OffsetBounds::default());
        let bounds = |names: &[(&str, u32, u64)]| -> QueueBounds {
            names.iter().map(|(topic, queue, bound)| ((Arc::from(*topic), *queue), *bound)).collect()
        };
        for boot_and_mount_id in [None, Some(7)] {
            let (exposed, issued) = (bounds(&[("Bäume", 3, 500), ("A", 0, 1)]), bounds(&[("A", 1, 9)]));
            let stored = OffsetBounds { boot_and_mount_id, exposed, issued };
            file.store(&stored).unwrap();
            assert_eq!(file.load().unwrap(), stored);
        }
        for path in ["/offsetbounds", "/offsetbounds.bak"] {
            disk.corrupt(path.as_ref(), 30);
        }
        assert_eq!(file.load().unwrap(), OffsetBounds::default());
    }
}
