//! Removes a stopped log's corrupt segments once they have expired on the other members.

use std::sync::Arc;

use disk::{Disk, Segments};

use crate::config::RaftLogConfig;
use crate::error::{GroupError, LogError};
use crate::storage::manifest::{Manifest, ManifestFile};
use crate::storage::snapshots::SnapshotStore;

/// Expires a stopped log up to the last segment boundary at or before `before` that has a snapshot, as retention would.
/// Fails if there is none.
pub fn expire_stopped_log(
    config: &RaftLogConfig,
    disk: &Arc<dyn Disk>,
    segments: &Arc<Segments>,
    before: u64,
) -> Result<(), GroupError> {
    let (directory, spec) = (&config.directory, config.manifest_spec(segments.segment_bytes()));
    let mut file = ManifestFile::open(&config.runtime, &**disk, directory, &spec, segments)?;
    let manifest = file.manifest.clone();
    let snapshots = SnapshotStore::open(Arc::clone(disk), directory.join("snapshots"), false)?;
    let boundary = snapshots.boundary_snapshot_before(before);
    let Some(boundary) = boundary.filter(|found| found.next_position > manifest.first_position) else {
        return Err(GroupError::Deleted { before });
    };
    // Order matters: a log may start only after a snapshot, and segments are deleted only once the log starts after
    // them.
    snapshots.advance(Arc::clone(&boundary))?;
    let first_position = boundary.next_position;
    let (purged, purged_crc) = (boundary.last, boundary.last_crc);
    file.replace(&**disk, Manifest { purged, purged_crc, first_position, ..manifest })?;
    segments.drop_before(first_position).map_err(LogError::from)?;
    snapshots.drop_boundary_snapshots(first_position)?;
    Ok(())
}
