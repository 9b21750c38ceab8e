//! Whether a store may be used for a purpose, and how: rules without I/O.

use std::path::Path;

use disk::{Bug, planted};
use raft_log::LogLabel;
use store::StoreError;

use crate::error::{ForeignStore, Refusal};
use crate::facts::{Entry, Facts, RestoringLog, Usage};
use crate::half_store::{HalfStore, Role};
use crate::mark;
use crate::origin::Origin;
use crate::purpose::{Mode, Purpose, Replica, Source};

/// What the owner of a store has to do.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// What an import or a restore deletes to begin anew. It deletes nothing else.
    pub removes: Vec<Entry>,
    /// Whether that is a store, rather than nothing, or what an interrupted run has left.
    pub replaces_store: bool,
    /// Whether the Raft log has the first format, and is converted first.
    pub converts_log: bool,
    /// What the operator should know.
    pub warnings: Vec<&'static str>,
}

/// Refuses a store for this purpose, or says what is to be done with it.
pub fn decide(facts: &Facts, purpose: Purpose<'_>) -> Result<Plan, Refusal> {
    match purpose {
        Purpose::Restore(Source::Bucket) => restore_from_bucket(facts),
        Purpose::Restore(Source::Backup { replace }) => restore_from_backup(facts, replace),
        _ if facts.restoring.is_some() => Err(ForeignStore::Restoring { path: facts.root.clone() }.into()),
        Purpose::Serve(mode) => serve(facts, mode),
        Purpose::BeginGroup(replica) => begin_group(facts, replica),
        Purpose::Import(source) => import(facts, source),
    }
}

fn serve(facts: &Facts, mode: &Mode) -> Result<Plan, Refusal> {
    if facts.origin == Origin::Backup {
        return Err(ForeignStore::Backup { path: facts.root.join(mark::BACKUP) }.into());
    }
    let role = match mode {
        Mode::Master => Role::Master,
        Mode::Slave => Role::Slave,
        Mode::Replica(_) => Role::Replica,
    };
    let (label, mut plan) = (facts.label.clone()?, Plan::default());
    match (&label, mode) {
        (None, _) => plan.warnings = check_foreign_files(facts, role)?,
        (Some(label), Mode::Replica(replica)) if label.has_voted && has_first_format(label, replica) => {
            return Err(ForeignStore::EarlierRelease { path: facts.root.join(mark::RAFT) }.into());
        }
        (Some(label), Mode::Replica(replica)) => check_label(facts, label, replica)?,
        (Some(_), Mode::Master | Mode::Slave) => {}
    }
    check_log(facts, label.as_ref(), role)?;
    Ok(plan)
}

fn begin_group(facts: &Facts, replica: &Replica) -> Result<Plan, Refusal> {
    let label = facts.label.clone()?;
    check_log(facts, label.as_ref(), Role::Replica)?;
    let label = label.ok_or_else(|| Refusal::NoGroup { path: facts.root.clone() })?;
    check_label(facts, &label, replica)?;
    Ok(Plan { converts_log: has_first_format(&label, replica), ..Plan::default() })
}

/// Takes a directory that is empty, or holds an import of this source which no broker has used.
fn import(facts: &Facts, source: &Path) -> Result<Plan, Refusal> {
    let (mut removes, path) = ([facts.in_root.clone()?, facts.in_log.clone()?].concat(), facts.root.clone());
    removes.retain(|entry| !entry.name.starts_with(mark::IMPORT) && entry.name != mark::IMPORT_LOCK);
    if !facts.import_source.as_ref().map_or(removes.is_empty(), |known| known == source) {
        return Err(Refusal::NoImport { path });
    }
    if facts.usage == Usage::Served {
        return Err(Refusal::ImportServed { path });
    }
    Ok(Plan { removes, ..Plan::default() })
}

/// Deletes only what an interrupted restore has left.
fn restore_from_bucket(facts: &Facts) -> Result<Plan, Refusal> {
    const ROOT_KEY: &str = "storePathRootDir";
    let (in_root, in_log) = (facts.in_root.clone()?, facts.in_log.clone()?);
    if let Some(entry) = in_root.first().filter(|_| facts.restoring.is_none()) {
        return Err(Refusal::NotEmpty { path: facts.root.clone(), name: entry.name.clone(), key: ROOT_KEY });
    }
    if let Some(entry) = in_log.first().filter(|_| facts.restoring != Some(RestoringLog::Configured)) {
        let key = if facts.log.starts_with(&facts.root) { ROOT_KEY } else { "storePathCommitLog" };
        return Err(Refusal::NotEmpty { path: facts.log.clone(), name: entry.name.clone(), key });
    }
    Ok(Plan { removes: [in_root, in_log].concat(), ..Plan::default() })
}

/// Deletes a store if the operator has asked for that, and never a directory with other files.
fn restore_from_backup(facts: &Facts, replace: bool) -> Result<Plan, Refusal> {
    let (mut removes, path) = (facts.in_root.clone()?, facts.root.clone());
    let is_store = facts.usage > Usage::Prepared || facts.was_opened || facts.restoring.is_some();
    if !is_store && !removes.is_empty() {
        return Err(Refusal::NoStore { path });
    }
    removes.extend(facts.in_log.clone()?.into_iter().filter(Entry::is_segment));
    let replaces_store = !removes.is_empty() && facts.restoring != Some(RestoringLog::Configured);
    if replaces_store && !replace {
        return Err(Refusal::HasStore { path });
    }
    Ok(Plan { removes, replaces_store, ..Plan::default() })
}

/// Refuses a store of RocketMQ whose messages or tables this broker would miss. Returns warnings.
fn check_foreign_files(facts: &Facts, role: Role) -> Result<Vec<&'static str>, ForeignStore> {
    let (foreign, mut warnings) = (&facts.foreign, Vec::new());
    if facts.usage <= Usage::Foreign {
        if let Some(path) = foreign.dledger.clone() {
            return Err(ForeignStore::DLedger { path });
        }
        if foreign.has_controller {
            if role == Role::Replica {
                return Err(ForeignStore::Controller { path: facts.root.clone() });
            }
            // The operator has chosen this store's role, as for a classic one. Earlier releases opened it too.
            warnings.push(
                "opening the store of a RocketMQ broker in controller mode in place; unless it was the last master's, it may lack \
                 committed messages (docs/migration.md)",
            );
        }
        if foreign.has_users_in_rocksdb {
            warnings.push(
                "RocketMQ's users and ACLs are in RocksDB, which this broker does not read: create them again, or move this store \
                 in with mqbroker import (docs/migration.md)",
            );
        }
    }
    foreign.table_in_rocksdb.clone().map_or(Ok(warnings), Err)
}

/// Only logs in the first format carry the bare name of their group.
fn has_first_format(label: &LogLabel, replica: &Replica) -> bool {
    label.group == replica.group
}

/// Checks that a Raft log belongs to this replica.
fn check_label(facts: &Facts, label: &LogLabel, replica: &Replica) -> Result<(), Refusal> {
    let path = facts.root.join(mark::RAFT);
    // A replica that has not voted yet has nothing to lose, and a mistyped name may still be corrected.
    if label.has_voted && label.node != replica.node {
        return Err(
            ForeignStore::OtherReplica { path, found: label.node, self_id: replica.self_id.clone() }.into()
        );
    }
    if label.has_voted && label.group != replica.log_name && !has_first_format(label, replica) {
        let (found, expected) = (label.group.clone(), replica.log_name.clone());
        return Err(Refusal::OtherLog {
            path,
            what: "group",
            found,
            expected,
            keys: "dLegerGroup and brokerName",
        });
    }
    if label.segment_bytes != replica.segment_bytes {
        let (found, expected) = (label.segment_bytes.to_string(), replica.segment_bytes.to_string());
        return Err(Refusal::OtherLog {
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
fn check_log(facts: &Facts, label: Option<&LogLabel>, role: Role) -> Result<(), Refusal> {
    facts.links.clone()?;
    if facts.accepts_log || planted(Bug::HalfStoreStarts) {
        return Ok(());
    }
    let (halves, root, log) = (facts.halves.clone()?, facts.root.clone(), facts.log.clone());
    // A new slave may begin with files of its master's log. Inside the root directory they show that this is mounted.
    let is_seeded = role == Role::Slave && log.starts_with(&root);
    if facts.usage == Usage::Unused && halves.extent.is_some() && !is_seeded {
        return Err(ForeignStore::Half(HalfStore::Root { log, root, role }).into());
    }
    if let Some(mismatch) = halves.mismatch(label) {
        return Err(ForeignStore::Half(HalfStore::Log { log, root, mismatch, role }).into());
    }
    let position = halves.checked;
    // A replica may have been killed before its first checkpoint with entries of the group.
    let is_after_checkpoint = |label: &LogLabel| {
        facts.has_own_checkpoint && !label.durable.is_empty() && position == label.durable.start
    };
    match role {
        _ if !halves.is_of_group && !label.is_some_and(is_after_checkpoint) => Ok(()),
        Role::Master | Role::Slave => Err(StoreError::GroupLog { position }.into()),
        Role::Replica if label.is_none() && halves.extent.is_some() => {
            Err(Refusal::RaftFilesLost { path: root.join(mark::RAFT), position })
        }
        Role::Replica => Ok(()),
    }
}
