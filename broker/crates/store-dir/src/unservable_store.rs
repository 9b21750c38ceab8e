//! Detects RocketMQ files that this broker cannot read: DLedger logs, controller state and RocksDB metadata.

use std::path::{Path, PathBuf};

use disk::Disk;

use crate::error::UnservableStore;

/// RocksDB has a file of this name in each of its directories.
const ROCKSDB: &str = "CURRENT";
/// A broker in controller mode has these in its store, unless other paths are configured.
const CONTROLLER_FILES: [&str; 2] = ["epochFileCheckpoint", "brokerIdentity"];
/// RocketMQ's metadata tables: the RocksDB directory of each, and the JSON file that this broker reads.
const TABLES: [(&str, &str); 3] = [
    ("topics", "topics.json"),
    ("subscriptionGroups", "subscriptionGroup.json"),
    ("consumerOffsets", "consumerOffset.json"),
];

#[derive(Debug, Clone)]
pub(crate) struct ForeignFiles {
    pub(crate) dledger: Option<PathBuf>,
    pub(crate) has_controller_files: bool,
    pub(crate) has_users_in_rocksdb: bool,
    /// The first table that exists in RocksDB but not as a JSON file.
    pub(crate) table_in_rocksdb: Option<UnservableStore>,
}

impl ForeignFiles {
    pub(crate) fn read(disk: &dyn Disk, root: &Path) -> Self {
        Self {
            dledger: dledger(disk, root),
            has_controller_files: CONTROLLER_FILES.iter().all(|name| disk.exists(&root.join(name))),
            has_users_in_rocksdb: disk.exists(&root.join("config/users").join(ROCKSDB)),
            table_in_rocksdb: table_in_rocksdb(disk, root),
        }
    }
}

fn table_in_rocksdb(disk: &dyn Disk, root: &Path) -> Option<UnservableStore> {
    let tables = root.join("config");
    TABLES.into_iter().find_map(|(table, file)| {
        // Consume queues can be rebuilt from the log. But if they are in RocksDB and `topics.json` is missing, so are
        // the topics.
        let queues = (file == "topics.json").then(|| root.join("consumequeue"));
        let mut in_rocksdb = [tables.join(table), tables.join("metadata")].into_iter().chain(queues);
        let path = in_rocksdb.find(|path| disk.exists(&path.join(ROCKSDB)))?;
        let has_file = [file, &format!("{file}.bak")].iter().any(|name| disk.exists(&tables.join(name)));
        (!has_file).then(|| UnservableStore::RocksDb { path, config: tables.clone(), table, file })
    })
}

/// The directory in which DLedger keeps its log, if it has written anything.
fn dledger(disk: &dyn Disk, root: &Path) -> Option<PathBuf> {
    let has_data = |path: &PathBuf| {
        let data = disk.list(&path.join("data")).or_else(|_| disk.list(path));
        data.is_ok_and(|entries| !entries.is_empty())
    };
    let entries = disk.list(root).unwrap_or_default().into_iter();
    let named = entries.filter(|entry| entry.is_directory && entry.name.starts_with("dledger-"));
    named.map(|entry| root.join(entry.name)).find(has_data)
}
