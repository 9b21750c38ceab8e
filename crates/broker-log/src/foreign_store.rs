//! Stores that this broker must not open: their content has another format, or belongs to another broker.
//!
//! Always true: a refused start has changed nothing. A broker that opened such a store would serve it as an empty one, or
//! overwrite files that their owner still needs. A store that this broker has already taken over is its own, whatever else lies
//! there.

use std::path::{Path, PathBuf};

use config::{Config, number_of};
use disk::{Disk, read_whole};
use raft_log::LogLabel;

use super::error::OperationError;
use super::half_store::HalfStore;
use super::local::RESTORING_MARK;
use super::raft::{BACKUP_MARK, DIRECTORY};

/// Where a checkpoint of this broker has its mark, and the prefix of the mark in every version. RocketMQ leaves these bytes zero.
const MARK_AT: usize = 2048;
const MARK: &[u8] = b"TRIREME";
/// RocksDB has a file of this name in each of its directories.
const ROCKSDB: &str = "CURRENT";
/// A broker in controller mode keeps these in its store, unless its keys name other paths.
const CONTROLLER_FILES: [&str; 2] = ["epochFileCheckpoint", "brokerIdentity"];
/// RocketMQ's tables: their directories in RocksDB, and the files that this broker reads.
const TABLES: [(&str, &str); 3] = [
    ("topics", "topics.json"),
    ("subscriptionGroups", "subscriptionGroup.json"),
    ("consumerOffsets", "consumerOffset.json"),
];

/// Why a store is refused, and what to do about it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the texts say it, and the fields are the names in them")]
pub enum ForeignStore {
    #[error(
        "{} holds messages of RocketMQ's DLedger, which must be imported: run mqbroker import with this configuration file on \
         the group's last leader, and what it prints on the other replicas (docs/migration.md). For a new, empty group, change \
         storePathRootDir",
        path.display()
    )]
    DLedger { path: PathBuf },
    #[error(
        "{} is the store of a RocketMQ broker in controller mode, and may lack committed messages: run mqbroker import with this \
         configuration file on the last master, and what it prints on the slaves (docs/migration.md). To use this store in \
         place, start it once as a single master",
        path.display()
    )]
    Controller { path: PathBuf },
    #[error(
        "{} is a RocksDB of RocketMQ, which this broker does not read: run mqbroker import --follow beside the running \
         RocketMQ broker (docs/migration.md), or write it to {file} with RocketMQ's mqadmin rocksDBConfigToJson -p {} -t {table} -e {}",
        path.display(), config.display(), config.join(file).display()
    )]
    RocksDb { path: PathBuf, config: PathBuf, table: &'static str, file: &'static str },
    #[error(
        "{} was written by an earlier release, and its group must be recreated: stop all replicas, the leader last, run mqbroker --beginNewGroup with the leader's file, and empty the stores of the others before they start (docs/operations.md)",
        path.display()
    )]
    EarlierRelease { path: PathBuf },
    #[error(
        "{} belongs to replica n{found}, and dLegerSelfId says {self_id}: correct dLegerSelfId, or storePathRootDir",
        path.display()
    )]
    OtherReplica { path: PathBuf, found: u64, self_id: String },
    #[error(
        "{} marks this store as a backup, which must not join its old group: run mqbroker --beginNewGroup to restore the group from it, or empty the store (docs/operations.md, Back up and restore)",
        path.display()
    )]
    Backup { path: PathBuf },
    #[error(
        "the restore of {} has not finished: wait for it, or run mqbroker restore again with this configuration file",
        path.display()
    )]
    Restoring { path: PathBuf },
    #[error(transparent)]
    Half(HalfStore),
}

/// Checks the store that this configuration would open.
pub(super) fn check(config: &Config, disk: &dyn Disk) -> Result<(), OperationError> {
    let root = config.root_dir();
    if disk.exists(&root.join(RESTORING_MARK)) {
        return Err(ForeignStore::Restoring { path: root }.into());
    }
    let raft = root.join(DIRECTORY);
    if disk.exists(&raft.join(BACKUP_MARK)) {
        return Err(ForeignStore::Backup { path: raft.join(BACKUP_MARK) }.into());
    }
    let label = LogLabel::read(disk, &raft)?;
    if let Some(label) = &label {
        return if config.raft.enabled { check_replica(config, raft, label) } else { Ok(()) };
    }
    if let Some(path) = dledger(disk, &root)
        && !has_our_mark(disk, &root)?
    {
        return Err(ForeignStore::DLedger { path }.into());
    }
    if CONTROLLER_FILES.iter().all(|name| disk.exists(&root.join(name))) && !has_our_mark(disk, &root)? {
        if config.raft.enabled {
            return Err(ForeignStore::Controller { path: root }.into());
        }
        // The operator has chosen this store's role, as for a classic one. Earlier releases opened it too.
        tracing::warn!(
            "opening the store of a RocketMQ broker in controller mode in place; unless it was the last master's, it may lack \
             committed messages (docs/migration.md)"
        );
    }
    let tables = root.join("config");
    if disk.exists(&tables.join("users").join(ROCKSDB)) && !has_our_mark(disk, &root)? {
        tracing::warn!(
            "RocketMQ's users and ACLs are in RocksDB, which this broker does not read: create them again, or move this store in \
             with mqbroker import (docs/migration.md)"
        );
    }
    for (table, file) in TABLES {
        // Consume queues alone are rebuilt from the log. Where they are in RocksDB, topics that no file lists are there, too.
        let queues = (file == "topics.json").then(|| root.join("consumequeue"));
        let mut in_rocksdb = [tables.join(table), tables.join("metadata")].into_iter().chain(queues);
        let path = in_rocksdb.find(|path| disk.exists(&path.join(ROCKSDB)));
        let is_there = |file: String| disk.exists(&tables.join(file));
        if let Some(path) = path
            && !is_there(file.to_owned())
            && !is_there(format!("{file}.bak"))
        {
            return Err(ForeignStore::RocksDb { path, config: tables, table, file }.into());
        }
    }
    Ok(())
}

/// Checks that a replica's store belongs to this replica.
fn check_replica(config: &Config, path: PathBuf, label: &LogLabel) -> Result<(), OperationError> {
    let keys = &config.raft;
    // A replica that has not voted yet has nothing to lose, and a mistyped id may still be corrected.
    if !label.has_voted {
        return Ok(());
    }
    // Only logs in the first format carry the bare name of their group.
    if label.group == keys.group {
        return Err(ForeignStore::EarlierRelease { path }.into());
    }
    if number_of(&keys.self_id).is_some_and(|number| number != label.node) {
        let self_id = keys.self_id.clone();
        return Err(ForeignStore::OtherReplica { path, found: label.node, self_id }.into());
    }
    Ok(())
}

/// The directory in which DLedger keeps its log, if it has written anything.
fn dledger(disk: &dyn Disk, root: &Path) -> Option<PathBuf> {
    let is_full = |path: &PathBuf| {
        let data = disk.list(&path.join("data")).or_else(|_| disk.list(path));
        data.is_ok_and(|entries| !entries.is_empty())
    };
    let entries = disk.list(root).unwrap_or_default().into_iter();
    let named = entries.filter(|entry| entry.is_directory && entry.name.starts_with("dledger-"));
    named.map(|entry| root.join(entry.name)).find(is_full)
}

/// Whether this broker has already served the store in a classic mode.
pub fn has_our_mark(disk: &dyn Disk, root: &Path) -> Result<bool, OperationError> {
    let checkpoint = read_whole(disk, &root.join("checkpoint"));
    let checkpoint = checkpoint.map_err(|error| OperationError::Disk(std::sync::Arc::new(error)))?;
    Ok(checkpoint.is_some_and(|bytes| bytes.get(MARK_AT..).is_some_and(|mark| mark.starts_with(MARK))))
}

#[cfg(test)]
mod tests {
    use disk::{MemDisk, replace_file};

    use super::*;

    fn disk_with(files: &[&str]) -> MemDisk {
        let disk = MemDisk::new();
        for file in files {
            let path = Path::new("/store").join(file);
            disk.create_dir_all(path.parent().unwrap()).unwrap();
            replace_file(&disk, &path, b"bytes").unwrap();
        }
        disk
    }

    /// The error for these files in the classic modes, and in Raft mode.
    fn said(disk: &MemDisk) -> [Option<String>; 2] {
        [false, true].map(|enabled| {
            let mut config = Config::default();
            config.store.root_dir = "/store".to_owned();
            config.raft.enabled = enabled;
            let error = check(&config, disk).err()?;
            let text = error.to_string();
            assert!(!text.contains('\n') && text.contains("/store"), "{text}");
            Some(text)
        })
    }

    #[test]
    fn a_store_of_javas_dledger_is_not_begun_on() {
        let files = ["dledger-n0/data/00000000000000000000", "consumequeue/T/0/00000000000000000000"];
        for said in said(&disk_with(&files)) {
            assert!(said.is_some_and(|text| text.contains("dledger-n0") && text.contains("mqbroker import")));
        }
        let empty = disk_with(&["commitlog/00000000000000000000"]);
        empty.create_dir_all(Path::new("/store/dledger-n0/data")).unwrap();
        assert_eq!(said(&empty), [None, None], "DLedger wrote nothing");
    }

    #[test]
    fn a_store_that_this_broker_has_served_stays_its_own() {
        let disk = disk_with(&["dledger-n0/data/00000000000000000000"]);
        let checkpoint = [&[0; MARK_AT][..], b"TRIREME9"].concat();
        replace_file(&disk, Path::new("/store/checkpoint"), &checkpoint).unwrap();
        assert_eq!(said(&disk), [None, None]);
    }

    #[test]
    fn tables_in_rocksdb_are_not_taken_for_empty_ones() {
        let said = |files: &[&str]| said(&disk_with(files)).map(|said| said.unwrap_or_default());
        for text in said(&["config/topics/CURRENT"]) {
            assert!(text.ends_with("-p /store/config -t topics -e /store/config/topics.json"), "{text}");
        }
        for text in said(&["config/metadata/CURRENT", "config/topics.json", "config/consumerOffset.json.bak"])
        {
            assert!(text.contains("subscriptionGroup.json"), "{text}");
        }
        assert!(said(&["consumequeue/CURRENT"]).iter().all(|text| text.contains("topics.json")));
        let written = ["config/topics/CURRENT", "consumequeue/CURRENT", "config/topics.json"];
        assert_eq!(said(&written), ["", ""], "they were written to files");
    }

    #[test]
    fn a_store_of_controller_mode_becomes_a_replicas_only_after_it_has_served_as_a_classic_one() {
        let disk = disk_with(&["epochFileCheckpoint", "brokerIdentity", "commitlog/00000000000000000000"]);
        let [classic, replica] = said(&disk);
        assert_eq!(classic, None);
        assert!(
            replica.is_some_and(|text| text.contains("controller mode") && text.contains("mqbroker import"))
        );
        let checkpoint = [&[0; MARK_AT][..], b"TRIREME9"].concat();
        replace_file(&disk, Path::new("/store/checkpoint"), &checkpoint).unwrap();
        assert_eq!(said(&disk), [None, None]);
    }
}
