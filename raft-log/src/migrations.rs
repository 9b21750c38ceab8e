//! Migrates what earlier releases left: spare segments, and logs in the legacy (first) format. A legacy log starts a
//! new group.
//!
//! Its entries have the current format. Its metadata files do not, nor does the state in system commands and snapshots, which
//! only the broker can read. So the whole log is replayed to the broker, and one snapshot in the current format then replaces all
//! entries; their bytes stay in place.
//!
//! Invariant: the manifest is replaced last, and determines a log's format. An interrupted migration can be repeated: until then
//! the entries and the old snapshot are complete, or the broker has made their content durable.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use disk::{Disk, DiskError, Segments, boot_id, read_or_bak, replace_file};
use serde::{Deserialize, Serialize};

use crate::config::RaftLogConfig;
use crate::consensus::sink::{AppliedEntry, ApplySink, SinkError, SnapshotRestore};
use crate::error::LogError;
use crate::storage::batch::Completions;
use crate::storage::codec;
use crate::storage::entry_header::{ENTRY_HEADER_BYTES, EntryId, EntryKind};
use crate::storage::log::decode_position;
use crate::storage::manifest::{Manifest, ManifestFile, ManifestSpec, check_manifest, new_store_id};
use crate::storage::members::{Member, Members, VersionedMembers};
use crate::storage::recovery::{ScanCursor, ScanResult, next_entry, scan_to_end};
use crate::storage::slot_file;
use crate::storage::snapshots::Snapshot;

/// The version of the small metadata files in the first format.
const SLOT_VERSION: u16 = 0;

/// A log in the first format; it must not be running.
#[derive(Debug)]
pub struct LegacyLog {
    disk: Arc<dyn Disk>,
    segments: Arc<Segments>,
    config: RaftLogConfig,
    manifest: Manifest,
    snapshot: Option<LegacySnapshot>,
    /// Where its entries end.
    end: ScanCursor,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct LegacySnapshot {
    last: EntryId,
    members: VersionedMembers,
    next_position: u64,
    last_crc: u32,
    first_position: u64,
    state: Vec<u8>,
}

/// Translates what the broker wrote in the first format.
pub trait TranslateLegacy {
    /// A system command (metadata change).
    fn command(&self, command: &[u8]) -> Result<Vec<u8>, SinkError>;
    /// The broker's metadata in a snapshot.
    fn state(&self, state: &[u8]) -> Result<Vec<u8>, SinkError>;
}

impl LegacyLog {
    /// Opens the log of `config` if it has the legacy format, whose manifest names the group `bare_name`, without the
    /// broker name. Reads the whole log, and fails on corruption.
    pub fn open(
        config: &RaftLogConfig,
        bare_name: &str,
        disk: &Arc<dyn Disk>,
        segments: &Arc<Segments>,
    ) -> Result<Option<Self>, LogError> {
        let manifest = ManifestFile::read(&**disk, &config.directory)?;
        let Some(manifest) = manifest.filter(|manifest| manifest.group == bare_name) else { return Ok(None) };
        let (group, node, segment_bytes) = (bare_name.to_owned(), config.node, segments.segment_bytes());
        check_manifest(&manifest, &ManifestSpec { group, node, segment_bytes, prefix_end: 0 })?;
        let snapshot = config.directory.join("snapshots").join("snapshot");
        let snapshot = if manifest.is_resetting {
            None
        } else {
            // Ignore a snapshot in the current format: an interrupted migration wrote it.
            read_or_bak(&**disk, &snapshot, |bytes| codec::decode_file::<LegacySnapshot>("snapshot", bytes))
                .ok()
                .flatten()
        };
        let durable = slot_file::read_version(&**disk, &config.directory.join("durable"), SLOT_VERSION)?;
        let durable = if manifest.is_resetting { 0 } else { decode_position(durable.as_deref()) };
        let end = scan_to_end(segments, ScanResult::at(manifest.start_cursor()), durable)?.cursor();
        let (disk, segments, config) = (Arc::clone(disk), Arc::clone(segments), config.clone());
        Ok(Some(Self { disk, segments, config, manifest, snapshot, end }))
    }

    /// The last entry; `None` if the log was in no group yet, or stopped while installing a snapshot.
    pub fn last(&self) -> Option<EntryId> {
        self.end.last.filter(|_| !self.manifest.is_resetting)
    }

    /// Replays the whole log to the sink, which has to make it durable before `replace_files` is called.
    pub fn replay(&self, sink: &mut dyn ApplySink, translate: &dyn TranslateLegacy) -> Result<(), LogError> {
        let last = self.last().ok_or(LogError::NoGroup)?;
        let mut applied = sink.checkpoint();
        if applied == Some(last.index) {
            return Ok(());
        }
        let failed = LogError::Sink;
        match &self.snapshot {
            Some(snapshot) if applied < Some(snapshot.last.index) => {
                let state = translate.state(&snapshot.state).map_err(failed)?;
                let (last, next_position) = (snapshot.last, snapshot.next_position);
                let first_position = self.segments.start().min(next_position);
                sink.restore(SnapshotRestore { state: &state, last, first_position, next_position })
                    .map_err(failed)?;
                applied = Some(last.index);
            }
            None if self.manifest.purged.is_some_and(|purged| applied < Some(purged.index)) => {
                let purged = self.manifest.purged.map_or(0, |purged| purged.index);
                return Err(LogError::SnapshotMissing { purged });
            }
            Some(_) | None => {}
        }
        let mut scan = ScanResult::at(self.manifest.start_cursor());
        while let Some((header, position)) = next_entry(&self.segments, &scan)? {
            scan.advance(&header, position);
            if Some(header.id.index) <= applied {
                continue;
            }
            let mut body =
                self.segments.read(position, header.total_bytes as usize)?.slice(ENTRY_HEADER_BYTES..);
            if header.kind == EntryKind::System {
                body = translate.command(&body).map_err(failed)?.into();
            }
            let entry = AppliedEntry {
                kind: header.kind,
                id: header.id,
                position,
                body_position: position + ENTRY_HEADER_BYTES as u64,
                end: position + u64::from(header.total_bytes),
                body,
                count: header.count,
                timestamp: header.timestamp,
            };
            sink.apply(entry, Completions::default()).map_err(failed)?;
        }
        Ok(())
    }

    /// Writes the log's files in the current format: one snapshot with this state replaces all entries, and this node is the only
    /// member. `start_new_group` does the rest.
    pub fn replace_files(self, state: Vec<u8>) -> Result<(), LogError> {
        let last = self.last().ok_or(LogError::NoGroup)?;
        let Self { disk, segments, config, manifest, end, .. } = self;
        let (node, store) = (config.node, new_store_id(&config.runtime));
        let nodes = BTreeMap::from([(node, Member::new(config.address.clone(), store))]);
        let members = Members { voters: vec![BTreeSet::from([node])], nodes };
        let snapshot = Snapshot {
            last: Some(last),
            last_crc: end.last_crc,
            members: VersionedMembers { id: Some(last), members },
            next_position: end.position,
            first_position: segments.start().min(end.position),
            state,
        };
        segments.sync(segments.start(), end.position)?;
        let snapshots = config.directory.join("snapshots");
        remove_others(&*disk, &config.directory, &["manifest", "manifest.bak", "snapshots"])?;
        remove_others(&*disk, &snapshots, &["snapshot", "snapshot.bak"])?;
        replace_file(&*disk, &snapshots.join("snapshot"), &codec::encode_file("snapshot", &snapshot)?)?;
        let manifest = Manifest {
            group: config.group,
            store,
            // Retention removes everything before this position without a snapshot for each segment.
            prefix_end: end.position,
            purged: Some(last),
            purged_crc: end.last_crc,
            first_position: end.position,
            boot_id: boot_id(&*disk),
            is_clean: true,
            ..manifest
        };
        ManifestFile::replace_with_backup(&*disk, &config.directory, manifest)
    }
}

/// Release 0.4.0 kept expired files for reuse, and left them behind when it was killed.
pub(crate) fn remove_spare_segments(disk: &dyn Disk, segments: &Segments) {
    let spares = segments.directory().with_added_extension("spare");
    if disk.exists(&spares)
        && let Err(error) = disk.remove_dir_all(&spares)
    {
        tracing::warn!(path = %spares.display(), %error, "failed to delete expired segment files; delete this directory");
    }
}

fn remove_others(disk: &dyn Disk, directory: &Path, retained: &[&str]) -> Result<(), LogError> {
    if !disk.exists(directory) {
        return Ok(disk
            .create_dir_all(directory)
            .map_err(|error| DiskError::io("create", directory, error))?);
    }
    for entry in disk.list(directory).map_err(|error| DiskError::io("list", directory, error))? {
        if retained.contains(&entry.name.as_str()) {
            continue;
        }
        let path = directory.join(&entry.name);
        let removed = if entry.is_directory { disk.remove_dir_all(&path) } else { disk.remove(&path) };
        removed.map_err(|error| DiskError::io("remove", &path, error))?;
    }
    Ok(disk.sync_dir(directory).map_err(|error| DiskError::io("sync", directory, error))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::flush::FlushMode;
    use crate::test_replica::TestReplica;

    #[tokio::test]
    async fn a_start_removes_the_spare_segments_of_an_earlier_release() {
        let replica = TestReplica::new(1);
        replica.write_log(BTreeMap::new(), 3);
        let spares = Path::new("/commitlog.spare");
        replica.disk.create_dir_all(spares).unwrap();
        replace_file(&replica.disk, &spares.join(format!("{:020}", 0)), b"expired").unwrap();
        let _running = replica.start(FlushMode::Sync).await.unwrap();
        assert!(!replica.disk.exists(spares));
    }
}
