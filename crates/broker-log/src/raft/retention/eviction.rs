//! A full follower without which nothing commits evicts its oldest segments, before the group can delete them.
//!
//! Waiting messages hold those segments, and move only by new entries, for which this disk has no room. Always true: a majority has
//! stored what is evicted, without this replica, and a running voter has it now.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use disk::{Disk, OpenHow, read_whole};
use store_dir::mark;

use super::decision::Reports;
use super::deletion::delete_up_to;
use crate::OperationError;
use crate::raft::replica::RaftReplica;

/// Has the position and its complement, because a voter that is down cannot be asked after a restart. Without it less is evicted.
const FILE: &str = "replicated";

/// What this replica knows of the others' copies.
#[derive(Debug, Default)]
pub(super) struct Eviction {
    /// A majority has stored the segments before this position, without this replica. `None` until the file was read.
    replicated_before: Option<u64>,
}

impl Eviction {
    /// Learns from the reports, and evicts if the group needs that. Returns whether it has.
    pub(super) async fn run(
        &mut self,
        replica: &RaftReplica,
        reports: &Reports,
    ) -> Result<bool, OperationError> {
        let limit = self.learn(replica, reports).await.min(replica.store.not_uploaded_from());
        let before = replica.segments.segment_start(reports.eviction().min(limit));
        if before <= replica.segments.start().max(replica.log_start.get()) {
            return Ok(false);
        }
        tracing::warn!(
            before,
            "this disk is full, and the group needs this replica: deleting its oldest segments, which other replicas have. It \
             cannot lead until the waiting messages in them have moved"
        );
        replica.log_start.evicted_before.store(before, Ordering::Relaxed);
        let deleted = delete_up_to(replica, before).await;
        replica.log_start.notify();
        Ok(deleted? > 0)
    }

    /// Returns the new `replicated_before`.
    async fn learn(&mut self, replica: &RaftReplica, reports: &Reports) -> u64 {
        let disk = Arc::clone(replica.directory.disk());
        let directory = replica.config.get().root_dir().join(mark::RAFT);
        let known = if let Some(known) = self.replicated_before {
            known
        } else {
            let (disk, directory) = (Arc::clone(&disk), directory.clone());
            replica.runtime.blocking(move || read(&*disk, &directory)).await.unwrap_or(0)
        };
        let position = replica.segments.segment_start(reports.stored_by_others(known));
        if position != known
            && let Err(error) = replica.runtime.blocking(move || write(&*disk, &directory, position)).await
        {
            tracing::debug!(%error, position, "cannot save how far other replicas have stored the log");
        }
        *self.replicated_before.insert(position)
    }
}

fn read(disk: &dyn Disk, directory: &Path) -> Option<u64> {
    let bytes = read_whole(disk, &directory.join(FILE)).ok()??;
    let position = u64::from_be_bytes(*bytes.first_chunk()?);
    (bytes == encode(position)).then_some(position)
}

/// Writes in place, which a full disk allows.
fn write(disk: &dyn Disk, directory: &Path, position: u64) -> io::Result<()> {
    let file = disk.open(&directory.join(FILE), OpenHow::Create)?;
    file.write_at(0, &encode(position))?;
    file.sync_data()?;
    disk.sync_dir(directory)
}

fn encode(position: u64) -> Vec<u8> {
    [position, !position].map(u64::to_be_bytes).concat()
}

#[cfg(test)]
mod tests {
    use disk::MemDisk;

    use super::*;

    #[test]
    fn the_position_outlives_a_power_cut_and_a_damaged_one_is_not_used() {
        let (disk, root) = (MemDisk::new(), Path::new("/"));
        assert_eq!(read(&disk, root), None);
        write(&disk, root, 700).unwrap();
        disk.crash();
        assert_eq!(read(&disk, root), Some(700));
        disk.open(&root.join(FILE), OpenHow::Write).unwrap().write_at(0, &[1]).unwrap();
        assert_eq!(read(&disk, root), None);
    }
}
