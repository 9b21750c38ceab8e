//! Removes damaged segments of a log that does not run, when no other member has them any more: their messages have expired.

use std::sync::Arc;

use disk::{Disk, Segments};

use crate::config::RaftLogConfig;
use crate::error::{GroupError, LogError};
use crate::storage::manifest::{Manifest, ManifestFile};
use crate::storage::snapshots::SnapshotStore;

/// Lets a log that does not run begin at the last segment boundary up to `before` for which it has a snapshot, as retention would. Fails if it has
/// none.
pub fn expire_stopped(
    config: &RaftLogConfig,
    disk: &Arc<dyn Disk>,
    segments: &Arc<Segments>,
    before: u64,
) -> Result<(), GroupError> {
    let (directory, spec) = (&config.directory, config.manifest_spec(segments.segment_bytes()));
    let mut file = ManifestFile::open(&config.runtime, &**disk, directory, &spec, segments)?;
    let manifest = file.manifest.clone();
    let snapshots = SnapshotStore::open(Arc::clone(disk), directory.join("snapshots"), false)?;
    let boundary = snapshots.boundary_before(before);
    let Some(boundary) = boundary.filter(|found| found.next_position > manifest.first_position) else {
        return Err(GroupError::Deleted { before });
    };
    // In this order: a log may begin only behind a snapshot, and segments go only when the log begins behind them.
    snapshots.advance(Arc::clone(&boundary))?;
    let first_position = boundary.next_position;
    let (purged, purged_crc) = (boundary.last, boundary.last_crc);
    file.replace(&**disk, Manifest { purged, purged_crc, first_position, ..manifest })?;
    segments.drop_before(first_position).map_err(LogError::from)?;
    snapshots.drop_boundaries(first_position)?;
    Ok(())
}
