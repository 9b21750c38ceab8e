//! The manifest holds the log's group, node, segment size and start. It is a small file that is replaced atomically;
//! the previous version stays as `.bak`.
//!
//! It also holds the random *store id*: a wiped replica returns with a new one, so the group does not mistake it for the old
//! voter. The boot id in it tells a machine crash from a process crash.

use std::ops::Range;
use std::path::{Path, PathBuf};

use disk::{Disk, Segments, boot_id, read_or_bak, replace_file};
use runtime::Runtime;
use serde::{Deserialize, Serialize};

use crate::error::LogError;
use crate::storage::codec;
use crate::storage::entry_header::{EntryId, FORMAT_VERSION};
use crate::storage::log::decode_position;
use crate::storage::recovery::ScanCursor;
use crate::storage::slot_file;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) format: u8,
    pub(crate) group: String,
    pub(crate) node: u64,
    /// This store's random id; generated at creation, and again when it starts a new group.
    pub(crate) store: u128,
    pub(crate) segment_bytes: u64,
    /// The end of the *classic* records, which were stored before the Raft group was formed; 0 if none.
    pub(crate) prefix_end: u64,
    /// Everything up to this entry is purged: replication does not see it any more, and a snapshot covers it.
    pub(crate) purged: Option<EntryId>,
    /// The checksum of the last purged entry, to which the next entry links.
    pub(crate) purged_crc: u32,
    /// The position of the first unpurged entry.
    pub(crate) first_position: u64,
    /// The log is being replaced as a whole, and the content of the segments must not be used.
    pub(crate) is_resetting: bool,
    /// The machine's boot id when this log was last appended to.
    pub(crate) boot_id: String,
    /// Whether a power cut loses nothing that was acknowledged. Set when the log was closed and everything flushed, and from the
    /// start with SYNC_FLUSH.
    pub(crate) is_clean: bool,
}

#[derive(Debug)]
pub(crate) struct ManifestFile {
    path: PathBuf,
    pub(crate) manifest: Manifest,
}

/// A summary of the log in a directory. The broker reads it first, to report a wrong directory in its own terms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogInfo {
    /// The group's name.
    pub group: String,
    /// The node's id in the group.
    pub node: u64,
    /// The segment size.
    pub segment_bytes: u64,
    /// Whether its node ever voted: it belongs to a group, or was about to form one.
    pub has_voted: bool,
    /// The positions that were on the disk and not purged. After a power cut there may have been more.
    pub durable: Range<u64>,
    /// Whether a snapshot is replacing the log; then no position is durable.
    pub is_resetting: bool,
}

impl LogInfo {
    /// Reads the summary; `None` if there is no log in the directory.
    pub fn read(disk: &dyn Disk, directory: &Path) -> Result<Option<Self>, LogError> {
        let Some(manifest) = ManifestFile::read(disk, directory)? else { return Ok(None) };
        let Manifest { group, node, segment_bytes, first_position, is_resetting, .. } = manifest;
        let watermark = slot_file::read_version(disk, &directory.join("durable"), slot_file::VERSION)?;
        let durable = first_position..if is_resetting { 0 } else { decode_position(watermark.as_deref()) };
        let has_voted = slot_file::is_written(disk, &directory.join("vote"))?;
        Ok(Some(Self { group, node, segment_bytes, has_voted, durable, is_resetting }))
    }
}

/// The properties of a new manifest, against which an old one is checked.
#[derive(Debug, Clone)]
pub(crate) struct ManifestSpec {
    pub(crate) group: String,
    pub(crate) node: u64,
    pub(crate) segment_bytes: u64,
    pub(crate) prefix_end: u64,
}

impl ManifestFile {
    /// Reads the manifest, or creates one if the segments hold nothing but classic records.
    pub(crate) fn open(
        runtime: &Runtime,
        disk: &dyn Disk,
        directory: &Path,
        spec: &ManifestSpec,
        segments: &Segments,
    ) -> Result<Self, LogError> {
        let path = path_in(directory);
        if let Some(manifest) = Self::read(disk, directory)? {
            let mut file = Self { path, manifest };
            if !slot_file::is_written(disk, &directory.join("vote"))? {
                file.rename(disk, spec)?;
            }
            check_manifest(&file.manifest, spec)?;
            // No group has adopted this classic store yet, and it has grown since.
            if spec.prefix_end > 0 && spec.prefix_end != file.manifest.prefix_end {
                let (prefix_end, first_position) = (spec.prefix_end, spec.prefix_end);
                let manifest = Manifest { prefix_end, first_position, ..file.manifest.clone() };
                file.replace(disk, manifest)?;
            }
            return Ok(file);
        }
        if let Some(position) = first_written_after(segments, spec.prefix_end)? {
            return Err(LogError::ManifestLost { path, position });
        }
        let manifest = Manifest {
            format: FORMAT_VERSION,
            group: spec.group.clone(),
            node: spec.node,
            store: new_store_id(runtime),
            segment_bytes: spec.segment_bytes,
            prefix_end: spec.prefix_end,
            purged: None,
            purged_crc: 0,
            first_position: spec.prefix_end,
            is_resetting: false,
            boot_id: boot_id(disk),
            is_clean: true,
        };
        let mut file = Self { path, manifest: manifest.clone() };
        file.replace(disk, manifest)?;
        Ok(file)
    }

    /// Takes group and node from the configuration as long as the node has not voted: no other node knows the log by its name
    /// yet, and the name may have been a typo.
    fn rename(&mut self, disk: &dyn Disk, spec: &ManifestSpec) -> Result<(), LogError> {
        let (group, node) = (spec.group.clone(), spec.node);
        let renamed = Manifest { group, node, ..self.manifest.clone() };
        if renamed == self.manifest { Ok(()) } else { self.replace(disk, renamed) }
    }

    pub(crate) fn read(disk: &dyn Disk, directory: &Path) -> Result<Option<Manifest>, LogError> {
        Ok(read_or_bak(disk, &path_in(directory), |bytes| codec::decode_file("manifest", bytes))?)
    }

    /// Durably replaces a stopped log's manifest, and also its backup, which is the fallback for a corrupt one.
    pub(crate) fn replace_with_backup(
        disk: &dyn Disk,
        directory: &Path,
        manifest: Manifest,
    ) -> Result<(), LogError> {
        let mut file = Self { path: path_in(directory), manifest: manifest.clone() };
        file.replace(disk, manifest.clone())?;
        file.replace(disk, manifest)
    }

    /// Replaces the manifest, durably.
    pub(crate) fn replace(&mut self, disk: &dyn Disk, manifest: Manifest) -> Result<(), LogError> {
        replace_file(disk, &self.path, &codec::encode_file("manifest", &manifest)?)?;
        self.manifest = manifest;
        Ok(())
    }
}

impl Manifest {
    /// The cursor before the first unpurged entry.
    pub(crate) fn start_cursor(&self) -> ScanCursor {
        ScanCursor { last: self.purged, last_crc: self.purged_crc, position: self.first_position }
    }
}

fn path_in(directory: &Path) -> PathBuf {
    directory.join("manifest")
}

/// The position of the first bytes written after `position`, if any.
fn first_written_after(segments: &Segments, position: u64) -> Result<Option<u64>, LogError> {
    let start = position.max(segments.start());
    let next_segment = segments.segment_start(start) + segments.segment_bytes();
    for candidate in [start, next_segment] {
        let left = segments.segment_bytes() - candidate % segments.segment_bytes();
        if candidate < segments.end()
            && segments.read(candidate, left.min(8) as usize)?.iter().any(|byte| *byte != 0)
        {
            return Ok(Some(candidate));
        }
    }
    Ok(None)
}

pub(crate) fn check_manifest(manifest: &Manifest, spec: &ManifestSpec) -> Result<(), LogError> {
    let pairs = [
        ("format", manifest.format.to_string(), FORMAT_VERSION.to_string()),
        ("group", manifest.group.clone(), spec.group.clone()),
        ("node", manifest.node.to_string(), spec.node.to_string()),
        ("segment size", manifest.segment_bytes.to_string(), spec.segment_bytes.to_string()),
    ];
    for (what, found, expected) in pairs {
        if found != expected {
            return Err(LogError::Mismatch { what, found, expected });
        }
    }
    Ok(())
}

/// Generates a random store id, never 0. Members trust a peer that knows it.
pub(crate) fn new_store_id(runtime: &Runtime) -> u128 {
    (u128::from(runtime.random()) << 64 | u128::from(runtime.random())).max(1)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::IoSlice;
    use std::sync::Arc;

    use doubles::MemDisk;

    use super::*;
    use crate::storage::slot_file::SlotFile;

    fn spec() -> ManifestSpec {
        ManifestSpec { group: "g".to_owned(), node: 1, segment_bytes: 4096, prefix_end: 100 }
    }

    fn open(disk: &MemDisk, spec: &ManifestSpec) -> Result<ManifestFile, LogError> {
        let segments = segments(disk);
        ManifestFile::open(&Runtime::system(), disk, Path::new("/"), spec, &segments)
    }

    #[test]
    fn a_manifest_of_another_group_node_or_segment_size_is_refused_with_both_values() {
        let disk = MemDisk::new();
        let created = open(&disk, &spec()).unwrap().manifest;
        assert_eq!(open(&disk, &spec()).unwrap().manifest, created);
        SlotFile::open(&disk, Path::new("/vote")).unwrap().file.write(b"vote", true).unwrap();
        let wrong = [
            ManifestSpec { group: "h".to_owned(), ..spec() },
            ManifestSpec { node: 2, ..spec() },
            ManifestSpec { segment_bytes: 8192, ..spec() },
        ];
        for spec in wrong {
            assert_matches!(open(&disk, &spec), Err(LogError::Mismatch { .. }));
        }
    }

    fn segments(disk: &MemDisk) -> Segments {
        Segments::open(Arc::new(disk.clone()), "/commitlog".into(), 4096).unwrap()
    }

    #[test]
    fn a_log_whose_manifest_is_lost_is_not_taken_for_an_empty_one() {
        let disk = MemDisk::new();
        segments(&disk).write_at(0, &[IoSlice::new(&[7; 100])]).unwrap();
        let empty = ManifestSpec { prefix_end: 0, ..spec() };
        assert_matches!(open(&disk, &empty), Err(LogError::ManifestLost { position: 0, .. }));
        open(&disk, &spec()).unwrap();
        // The classic store has grown since, and is still a classic one.
        assert_eq!(
            open(&disk, &ManifestSpec { prefix_end: 200, ..spec() }).unwrap().manifest.first_position,
            200
        );
        assert_eq!(open(&disk, &empty).unwrap().manifest.prefix_end, 200);
    }

    #[test]
    fn a_name_that_was_mistyped_at_the_first_start_can_be_corrected() {
        let disk = MemDisk::new();
        let created =
            open(&disk, &ManifestSpec { group: "h".to_owned(), node: 2, ..spec() }).unwrap().manifest;
        let corrected = open(&disk, &spec()).unwrap().manifest;
        assert_eq!(corrected, Manifest { group: "g".to_owned(), node: 1, ..created });
        assert_eq!(LogInfo::read(&disk, Path::new("/")).unwrap().unwrap().node, 1);
        assert!(open(&disk, &ManifestSpec { segment_bytes: 8192, ..spec() }).is_err());
    }

    #[test]
    fn two_stores_have_two_identities() {
        let identity = || open(&MemDisk::new(), &spec()).unwrap().manifest.store;
        assert_ne!(identity(), identity());
    }
}
