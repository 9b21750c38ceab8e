//! Converts a classic store (a master's) into the start of a Raft group's log.

use std::sync::Arc;

use config::Config;
use disk::{Bug, Disk, planted};
use store::{StoreError, StoreHooks};
use store_dir::{StoreRefusal, WritableStoreDir, marker};

use crate::local::StateFiles;
use crate::raft::applying::state_file::StateFile;
use crate::state::{SaveExtent, Tables};
use crate::{LogOwner, OperationError, RecoveryKind, ReplicaError, StoreKind};

/// Turns a classic store into a replica's in place: recovers it as a master would, and saves its metadata in the replica's
/// format. Returns the end of the store. Each start repeats this until a group has adopted the store, because a master may have
/// used it in between.
pub(in crate::raft) fn convert_classic_store(
    config: &Config,
    directory: &WritableStoreDir,
    hooks: &StoreHooks,
    tables: &Arc<Tables>,
    owner: &dyn LogOwner,
) -> Result<u64, OperationError> {
    let disk = directory.disk();
    if !disk.exists(&config.commit_log_dir()) {
        return Ok(0);
    }
    let classic = directory.open_store(hooks.clone());
    let classic = classic.map_err(|error| match error {
        StoreError::RaftOwnedLog { position } => {
            StoreRefusal::RaftFilesLost { path: config.root_dir().join(marker::RAFT), position }.into()
        }
        error => OperationError::from(error),
    })?;
    let end = classic.commit_log_max();
    if end > 0 {
        StateFiles::open(Arc::clone(disk), config, Arc::clone(tables), Arc::clone(&classic))?;
        owner.store_opened(&classic, StoreKind::Classic)?;
        // After a power cut, a queue may have yet to skip the offsets of lost messages. A Raft log cannot record that, so
        // consumers are rewound as for a copy of a store.
        let recovery = match (RecoveryKind::from(directory.facts().origin), classic.resolve_offset_gaps()?) {
            (RecoveryKind::Restart | RecoveryKind::Import, true) => RecoveryKind::Copy,
            (recovery, _) => recovery,
        };
        let mut changes = owner.reconcile(&classic, recovery);
        changes.extend(owner.changes_from_classic_store(&classic));
        tables.apply(&changes).map_err(ReplicaError::from_state_error)?;
    }
    classic.close()?;
    if end > 0 && !planted(Bug::ClassicMetadataNotPersisted) {
        persist_classic_tables(config, disk, tables, end)?;
        tracing::info!(end, "converting a classic store to a replica");
    }
    Ok(end)
}

/// The replicas of a new group must start identical, so none loads metadata from its own files.
pub(in crate::raft) fn warn_about_ignored_metadata_files(config: &Config, disk: &dyn Disk) {
    for file in ["topics.json", "subscriptionGroup.json"] {
        let path = config.root_dir().join("config").join(file);
        if disk.exists(&path) {
            tracing::warn!(
                "{} is ignored, unless this replica becomes the first leader of a new group. To bootstrap a group with it, copy it to \
                 every replica",
                path.display()
            );
        }
    }
}

pub(in crate::raft) fn persist_classic_tables(
    config: &Config,
    disk: &Arc<dyn Disk>,
    tables: &Tables,
    position: u64,
) -> Result<(), OperationError> {
    let put_tables = |out: &mut Vec<u8>| {
        out.extend(tables.snapshot());
        Ok(SaveExtent::Full)
    };
    let saved = StateFile::new(Arc::clone(disk), config).save(None, position, put_tables);
    Ok(saved.map_err(ReplicaError::from_state_error)?)
}
