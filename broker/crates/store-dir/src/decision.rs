//! The rules that decide whether a store may be opened for a purpose, and how. No I/O: `StoreFacts` is what was found
//! in its directories.

use std::path::Path;

use disk::{Bug, planted};
use raft_log::LogInfo;
use store::StoreError;

use crate::error::{StoreRefusal, UnservableStore};
use crate::facts::{RestoringLog, StoreEntry, StoreFacts, StoreLifeStage};
use crate::marker;
use crate::origin::StoreProvenance;
use crate::partial_store::{PartialStore, StoreRole};
use crate::purpose::{OpenPurpose, ReplicaIdentity, RestoreSource, ServeMode};

/// What the process that opens a store has to do.
#[derive(Debug, Clone, Default)]
pub struct StorePlan {
    /// The entries that an import or a restore deletes before it starts. It deletes nothing else.
    pub to_remove: Vec<StoreEntry>,
    /// Whether `to_remove` is a store, rather than empty or the leftovers of an interrupted run.
    pub replaces_store: bool,
    /// Whether the Raft log has the legacy on-disk format and must be converted.
    pub converts_legacy_log: bool,
    /// Warnings for the operator.
    pub warnings: Vec<&'static str>,
}

/// Returns the plan for opening a store for `purpose`, or the reason to refuse it.
pub fn decide(facts: &StoreFacts, purpose: OpenPurpose<'_>) -> Result<StorePlan, StoreRefusal> {
    match purpose {
        OpenPurpose::Restore(RestoreSource::Bucket) => decide_bucket_restore(facts),
        OpenPurpose::Restore(RestoreSource::Backup { replace }) => decide_backup_restore(facts, replace),
        _ if facts.restoring.is_some() => Err(UnservableStore::Restoring { path: facts.root.clone() }.into()),
        OpenPurpose::Serve(mode) => decide_serve(facts, mode),
        OpenPurpose::NewGroup(replica) => decide_new_group(facts, replica),
        OpenPurpose::Import(source) => decide_import(facts, source),
    }
}

fn decide_serve(facts: &StoreFacts, mode: &ServeMode) -> Result<StorePlan, StoreRefusal> {
    if facts.origin == StoreProvenance::Backup {
        return Err(UnservableStore::Backup { path: facts.root.join(marker::BACKUP) }.into());
    }
    let role = match mode {
        ServeMode::Master => StoreRole::Master,
        ServeMode::Slave => StoreRole::Slave,
        ServeMode::Replica(_) => StoreRole::Replica,
    };
    let (raft_log_info, mut plan) = (facts.raft_log_info.clone()?, StorePlan::default());
    match (&raft_log_info, mode) {
        (None, _) => plan.warnings = check_foreign_files(facts, role)?,
        (Some(raft_log_info), ServeMode::Replica(replica))
            if raft_log_info.has_voted && has_legacy_format(raft_log_info, replica) =>
        {
            return Err(UnservableStore::EarlierRelease { path: facts.root.join(marker::RAFT) }.into());
        }
        (Some(raft_log_info), ServeMode::Replica(replica)) => {
            check_raft_log_owner(facts, raft_log_info, replica)?
        }
        (Some(_), ServeMode::Master | ServeMode::Slave) => {}
    }
    check_log(facts, raft_log_info.as_ref(), role)?;
    Ok(plan)
}

fn decide_new_group(facts: &StoreFacts, replica: &ReplicaIdentity) -> Result<StorePlan, StoreRefusal> {
    let raft_log_info = facts.raft_log_info.clone()?;
    check_log(facts, raft_log_info.as_ref(), StoreRole::Replica)?;
    let raft_log_info = raft_log_info.ok_or_else(|| StoreRefusal::NoGroup { path: facts.root.clone() })?;
    check_raft_log_owner(facts, &raft_log_info, replica)?;
    Ok(StorePlan { converts_legacy_log: has_legacy_format(&raft_log_info, replica), ..StorePlan::default() })
}

/// Accepts a directory that is empty, or holds an import of `source` that no broker has used.
fn decide_import(facts: &StoreFacts, source: &Path) -> Result<StorePlan, StoreRefusal> {
    let (mut to_remove, path) =
        ([facts.root_entries.clone()?, facts.log_entries.clone()?].concat(), facts.root.clone());
    to_remove.retain(|entry| !entry.name.starts_with(marker::IMPORT) && entry.name != marker::IMPORT_LOCK);
    if !facts.import_source.as_ref().map_or(to_remove.is_empty(), |known| known == source) {
        return Err(StoreRefusal::NoImport { path });
    }
    if facts.usage == StoreLifeStage::Served {
        return Err(StoreRefusal::ImportServed { path });
    }
    Ok(StorePlan { to_remove, ..StorePlan::default() })
}

/// Requires empty directories, except for the leftovers of an interrupted restore.
fn decide_bucket_restore(facts: &StoreFacts) -> Result<StorePlan, StoreRefusal> {
    const ROOT_KEY: &str = "storePathRootDir";
    let (root_entries, log_entries) = (facts.root_entries.clone()?, facts.log_entries.clone()?);
    if let Some(entry) = root_entries.first().filter(|_| facts.restoring.is_none()) {
        return Err(StoreRefusal::NotEmpty {
            path: facts.root.clone(),
            name: entry.name.clone(),
            key: ROOT_KEY,
        });
    }
    if let Some(entry) =
        log_entries.first().filter(|_| facts.restoring != Some(RestoringLog::ConfiguredDirectory))
    {
        let key = if facts.log.starts_with(&facts.root) { ROOT_KEY } else { "storePathCommitLog" };
        return Err(StoreRefusal::NotEmpty { path: facts.log.clone(), name: entry.name.clone(), key });
    }
    Ok(StorePlan { to_remove: [root_entries, log_entries].concat(), ..StorePlan::default() })
}

/// Deletes an existing store only with `replace`, and never a directory that is not a store.
fn decide_backup_restore(facts: &StoreFacts, replace: bool) -> Result<StorePlan, StoreRefusal> {
    let (mut to_remove, path) = (facts.root_entries.clone()?, facts.root.clone());
    let is_store = facts.usage > StoreLifeStage::Prepared || facts.was_opened || facts.restoring.is_some();
    if !is_store && !to_remove.is_empty() {
        return Err(StoreRefusal::NoStore { path });
    }
    to_remove.extend(facts.log_entries.clone()?.into_iter().filter(StoreEntry::is_segment));
    let replaces_store = !to_remove.is_empty() && facts.restoring != Some(RestoringLog::ConfiguredDirectory);
    if replaces_store && !replace {
        return Err(StoreRefusal::HasStore { path });
    }
    Ok(StorePlan { to_remove, replaces_store, ..StorePlan::default() })
}

/// Refuses a RocketMQ store whose messages or metadata this broker cannot read. Returns warnings.
fn check_foreign_files(facts: &StoreFacts, role: StoreRole) -> Result<Vec<&'static str>, UnservableStore> {
    let (rocketmq_files, mut warnings) = (&facts.rocketmq_files, Vec::new());
    // Only until Trireme has imported or served the store.
    if facts.usage <= StoreLifeStage::Foreign {
        if let Some(path) = rocketmq_files.dledger.clone() {
            return Err(UnservableStore::DLedger { path });
        }
        if rocketmq_files.has_controller_files {
            if role == StoreRole::Replica {
                return Err(UnservableStore::Controller { path: facts.root.clone() });
            }
            // The operator has chosen this store's role, as for any master or slave. Earlier releases opened it too.
            warnings.push(
                "opening the store of a RocketMQ broker in controller mode in place; unless it was the last master's, it may be \
                 missing committed messages (docs/deploy/move-in.md)",
            );
        }
        if rocketmq_files.has_users_in_rocksdb {
            warnings.push(
                "RocketMQ's users and ACLs are in RocksDB, which this broker does not read: create them again, or migrate this store \
                 with mqbroker import (docs/deploy/move-in.md)",
            );
        }
    }
    rocketmq_files.table_in_rocksdb.clone().map_or(Ok(warnings), Err)
}

/// Only logs in the legacy format record the group's name alone, without the broker name.
fn has_legacy_format(raft_log_info: &LogInfo, replica: &ReplicaIdentity) -> bool {
    raft_log_info.group == replica.group
}

fn check_raft_log_owner(
    facts: &StoreFacts,
    raft_log_info: &LogInfo,
    replica: &ReplicaIdentity,
) -> Result<(), StoreRefusal> {
    let path = facts.root.join(marker::RAFT);
    // A replica that has not voted yet has nothing to lose, and a mistyped name may still be corrected.
    if raft_log_info.has_voted && raft_log_info.node != replica.node {
        return Err(UnservableStore::OtherReplica {
            path,
            found: raft_log_info.node,
            self_id: replica.self_id.clone(),
        }
        .into());
    }
    if raft_log_info.has_voted
        && raft_log_info.group != replica.log_name
        && !has_legacy_format(raft_log_info, replica)
    {
        let (found, expected) = (raft_log_info.group.clone(), replica.log_name.clone());
        return Err(StoreRefusal::OtherLog {
            path,
            what: "group",
            found,
            expected,
            keys: "dLegerGroup and brokerName",
        });
    }
    if raft_log_info.segment_bytes != replica.segment_bytes {
        let (found, expected) = (raft_log_info.segment_bytes.to_string(), replica.segment_bytes.to_string());
        return Err(StoreRefusal::OtherLog {
            path,
            what: "segment size",
            found,
            expected,
            keys: "mappedFileSizeCommitLog",
        });
    }
    Ok(())
}

/// Checks that the commit log belongs to the root directory, and that a broker in this role can read it.
fn check_log(
    facts: &StoreFacts,
    raft_log_info: Option<&LogInfo>,
    role: StoreRole,
) -> Result<(), StoreRefusal> {
    facts.dangling_link_check.clone()?;
    if facts.has_accept_log_marker || planted(Bug::HalfStoreStarts) {
        return Ok(());
    }
    let (log_facts, root, log) = (facts.log_facts.clone()?, facts.root.clone(), facts.log.clone());
    // A new slave may be seeded with its master's segments. If they are inside the root directory, it must be mounted.
    let is_seeded = role == StoreRole::Slave && log.starts_with(&root);
    if facts.usage == StoreLifeStage::Unused && log_facts.extent.is_some() && !is_seeded {
        return Err(UnservableStore::PartialStore(PartialStore::Root { log, root, role }).into());
    }
    if let Some(mismatch) = log_facts.mismatch(raft_log_info) {
        return Err(UnservableStore::PartialStore(PartialStore::Log { log, root, mismatch, role }).into());
    }
    let position = log_facts.checkpoint_position;
    // A replica may have been killed before its first checkpoint that covers Raft entries.
    let is_after_checkpoint = |raft_log_info: &LogInfo| {
        facts.has_trireme_checkpoint
            && !raft_log_info.durable.is_empty()
            && position == raft_log_info.durable.start
    };
    match role {
        _ if !log_facts.is_raft_log && !raft_log_info.is_some_and(is_after_checkpoint) => Ok(()),
        StoreRole::Master | StoreRole::Slave => Err(StoreError::RaftOwnedLog { position }.into()),
        StoreRole::Replica if raft_log_info.is_none() && log_facts.extent.is_some() => {
            Err(StoreRefusal::RaftFilesLost { path: root.join(marker::RAFT), position })
        }
        StoreRole::Replica => Ok(()),
    }
}
