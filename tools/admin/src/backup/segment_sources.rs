//! A backup's `sources.json`, which records the store's file behind each segment, so that a later backup can hard-link
//! unchanged ones (docs/design/membership.md#shared-segments). A restore does not use it.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

pub(super) const FILE: &str = "sources.json";
pub(super) const FORMAT: u32 = 1;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SegmentSources {
    pub format: u32,
    /// Tells brokers of one name apart: the cluster, plus the Raft group id or store path.
    pub owner: String,
    /// Whether `--keep` made the backup, and so may delete it.
    #[serde(rename = "isOfSeries")]
    pub in_series: bool,
    /// Keyed by start position.
    pub segments: BTreeMap<u64, BackupSegment>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct BackupSegment {
    /// The segment's line in `SHA256SUMS`.
    pub checksum_line: String,
    /// The source file's version before the copy; `None` if only part of the file was copied.
    pub source: Option<FileVersion>,
}

/// Identifies a file's content without reading it. The kernel sets ctime at every write, and no program can set it
/// back. The device number is omitted, because it can change when a volume is reattached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FileVersion {
    inode: u64,
    pub bytes: u64,
    /// The ctime, in seconds and nanoseconds.
    changed: (i64, i64),
    modified: (i64, i64),
}

impl FileVersion {
    /// `None` on a file system with whole-second timestamps, where two versions can have the same ctime.
    pub fn from_metadata(file: &Metadata) -> Option<Self> {
        (file.ctime_nsec() != 0).then(|| Self {
            inode: file.ino(),
            bytes: file.len(),
            changed: (file.ctime(), file.ctime_nsec()),
            modified: (file.mtime(), file.mtime_nsec()),
        })
    }
}

impl SegmentSources {
    /// Reads the backup's `sources.json`. `None` if the backup is of another broker than `owner`, or if a broker has
    /// started on the directory, which makes it a store.
    pub fn read(backup: &Path, owner: &str) -> Option<Self> {
        let sources: Self = serde_json::from_slice(&fs::read(backup.join(FILE)).ok()?).ok()?;
        let is_store = backup.join(store_dir::marker::LOCK).try_exists().ok()?;
        (sources.format == FORMAT && sources.owner == owner && !is_store).then_some(sources)
    }
}
