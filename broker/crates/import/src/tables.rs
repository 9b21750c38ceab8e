//! The metadata tables of the new store: the source's files under `config`, and what RocketMQ keeps in RocksDB.
//!
//! Only RocketMQ reads its RocksDB. Those tables are fetched from the running broker, and wait in `import-tables.json` until it has
//! stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use config::json_file;
use config::queue_mapping::{QueueMapping, members};
use disk::{Bug, Disk, OpenMode, bak_path, planted, read_file, reject_dangling_link};
use protocol::body::{
    Body, ConsumerOffsetSerializeWrapper, DelayOffsetSerializeWrapper, SubscriptionGroupWrapper,
    TopicConfigSerializeWrapper, TopicStatsTable,
};
use protocol::json::{self, Json};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use serde::{Deserialize, Serialize};

use crate::error::{ImportError, io_error};
use crate::host::ImportHost;
use crate::queue_ends::SourceQueues;
use crate::settings::ImportSettings;
use crate::source::SourceStore;
use crate::state::{load_json, save_json};

const FETCHED_FILE: &str = "import-tables.json";
/// Tables fetched longer than this before the last message are outdated. A stopping broker still delivers delayed
/// messages for about ten seconds after it closes its port.
const FETCH_AGE_MAX_MS: i64 = 60_000;
/// The substitute for a list response without a body.
const EMPTY_LIST: &str = "[]";
pub(crate) const DELAYS_FILE: &str = "delayOffset.json";
pub(crate) const MODES_FILE: &str = "messageRequestMode.json";
const MAPPINGS_FILE: &str = "topicQueueMapping.json";

/// A table that may be in RocksDB: its name for operators, the file that Trireme reads, and the request that returns that text.
pub(crate) type TableSpec = (&'static str, &'static str, RequestCode);

const TOPICS: TableSpec = ("topics", "topics.json", RequestCode::GetAllTopicConfig);
const GROUPS: TableSpec =
    ("consumer groups", "subscriptionGroup.json", RequestCode::GetAllSubscriptionGroupConfig);
pub(crate) const OFFSETS: TableSpec =
    ("consumer offsets", "consumerOffset.json", RequestCode::GetAllConsumerOffset);
pub(crate) const USERS: TableSpec = ("users", "users.json", RequestCode::AuthListUser);
pub(crate) const ACLS: TableSpec = ("ACLs", "acls.json", RequestCode::AuthListAcl);

/// The tables that this broker has in RocksDB, and uses according to its configuration.
fn in_rocksdb(disk: &dyn Disk, settings: &ImportSettings) -> Vec<TableSpec> {
    // The operator may have removed the key from the file already. JSON files beside a RocksDB may be years old.
    let has_tables =
        settings.has_tables_in_rocksdb || has_topics_in_rocksdb(disk, &settings.config.root_dir());
    let mut tables = if has_tables { vec![TOPICS, GROUPS, OFFSETS] } else { Vec::new() };
    let is_named = |table: &TableSpec| if *table == USERS { settings.has_users } else { settings.has_acls };
    tables.extend(auth_tables(disk, settings).into_iter().filter(is_named));
    tables
}

fn has_topics_in_rocksdb(disk: &dyn Disk, root: &Path) -> bool {
    ["topics", "metadata", "rdb"].into_iter().any(|name| disk.exists(&current_file(root, name)))
}

/// Refuses an in-place start on a store whose topics are only in RocksDB. If the settings name RocksDB, JSON files may
/// be outdated, so any RocksDB of tables or queues is refused.
pub(crate) fn refuse_tables_in_rocksdb(
    disk: &dyn Disk,
    root: &Path,
    names_rocksdb: bool,
) -> Result<(), ImportError> {
    let has_queues = || {
        ["consumequeue", "consumequeue_r"].iter().any(|name| disk.exists(&root.join(name).join("CURRENT")))
    };
    let is_refused = if has_topics_in_rocksdb(disk, root) {
        names_rocksdb || !disk.exists(&root.join("config").join(TOPICS.1))
    } else {
        names_rocksdb && has_queues()
    };
    if is_refused {
        return Err(ImportError::NotImported { path: root.to_owned() });
    }
    Ok(())
}

/// The store's tables of users and ACLs. Unless the configuration names them, only the broker knows whether it uses
/// them.
fn auth_tables(disk: &dyn Disk, settings: &ImportSettings) -> Vec<TableSpec> {
    let is_enabled = !planted(Bug::ProxyUsersDropped) || settings.config.auth.authentication_enabled;
    let stored = [(USERS, "users"), (ACLS, "acls")].into_iter();
    stored
        .filter(|(_, name)| is_enabled && disk.exists(&current_file(&settings.config.root_dir(), name)))
        .map(|(table, _)| table)
        .collect()
}

pub(crate) fn has_users_checked_only_by_proxy(
    disk: &dyn Disk,
    settings: &ImportSettings,
    fetched: Option<&FetchedTables>,
) -> bool {
    let has_users = in_rocksdb(disk, settings).contains(&USERS)
        || fetched.is_some_and(|fetched| fetched.files.contains_key(USERS.1));
    has_users && !settings.config.auth.requires_authentication()
}

/// The file that marks a RocksDB. It names another manifest after each start of RocketMQ.
fn current_file(root: &Path, name: &str) -> PathBuf {
    root.join("config").join(name).join("CURRENT")
}

/// The contents of RocksDB's `CURRENT` files, which identify a run of RocketMQ.
pub(crate) fn run_id(disk: &dyn Disk, root: &Path) -> Result<String, ImportError> {
    let (directory, mut run) = (root.join("config"), Vec::new());
    let entries = if disk.exists(&directory) {
        disk.list(&directory).map_err(io_error("list", &directory))?
    } else {
        Vec::new()
    };
    for entry in entries {
        run.extend(read_file(disk, &current_file(root, &entry.name))?.unwrap_or_default());
    }
    Ok(String::from_utf8_lossy(&run).into_owned())
}

/// What the running broker has returned.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FetchedTables {
    at_ms: i64,
    /// The `run_id` of the RocketMQ process that ended with these tables; `None` unless they were fetched until its end.
    #[serde(default)]
    last_of: Option<String>,
    /// The texts of files, by name.
    files: BTreeMap<String, String>,
    /// Present if the topics are in RocksDB, where the consume queues may be too.
    pub(crate) queues: Option<SourceQueues>,
}

impl FetchedTables {
    /// Fetches the tables and saves them in `target`. The log is copied up to `copied`, so an unlisted topic with
    /// earlier messages counts as deleted. Queues take one request per topic, so they are refetched only when the
    /// topics change.
    pub(crate) fn refresh(
        &mut self,
        disk: &dyn Disk,
        target: &Path,
        host: &dyn ImportHost,
        settings: &ImportSettings,
        now_ms: i64,
        copied: u64,
    ) -> Result<(), ImportError> {
        let (tables, mut unnamed) = (in_rocksdb(disk, settings), auth_tables(disk, settings));
        unnamed.retain(|table| !tables.contains(table));
        if tables.is_empty() && unnamed.is_empty() {
            return Ok(());
        }
        let broker = RunningBroker { host, address: &settings.config.identity().advertised };
        let mut files = BTreeMap::new();
        for (table, file, code) in tables {
            files.insert(file.to_owned(), broker.text(table, RemotingCommand::request(code))?);
        }
        for (table, file, code) in unnamed {
            match broker.text(table, RemotingCommand::request(code)) {
                Ok(text) if text != EMPTY_LIST => drop(files.insert(file.to_owned(), text)),
                Err(error) if self.files.contains_key(file) => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        if let Some(topics) = files.get(TOPICS.1).filter(|topics| self.files.get(TOPICS.1) != Some(topics)) {
            self.queues = Some(broker.queues(topics)?);
        }
        self.queues.iter_mut().for_each(|queues| queues.dispatched = copied);
        (self.files, self.at_ms) = (files, now_ms);
        let path = target.join(FETCHED_FILE);
        if !disk.exists(&path) && !disk.exists(&bak_path(&path)) {
            // The file may hold passwords. Replacements keep this mode.
            disk.open(&path, OpenMode::CreatePrivate).map_err(io_error("create", &path))?;
        }
        save_json(disk, &path, self)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Records that the broker has stopped, and that the tables were refreshed until then.
    pub(crate) fn close(
        mut self,
        disk: &dyn Disk,
        target: &Path,
        settings: &ImportSettings,
    ) -> Result<(), ImportError> {
        if self.is_empty() {
            return Ok(());
        }
        self.last_of = Some(run_id(disk, &settings.config.root_dir())?);
        save_json(disk, &target.join(FETCHED_FILE), &self)
    }

    /// Fails if the stopped broker may have changed its tables since the fetch. It stored its last message at `last_ms`.
    pub(crate) fn check_is_final(
        &self,
        disk: &dyn Disk,
        settings: &ImportSettings,
        last_ms: i64,
    ) -> Result<(), ImportError> {
        let is_last = self.last_of == Some(run_id(disk, &settings.config.root_dir())?)
            && last_ms - self.at_ms <= FETCH_AGE_MAX_MS;
        if is_last { Ok(()) } else { Err(ImportError::TablesOutdated) }
    }

    /// The tables that an earlier run has saved; `None` if the broker has none in RocksDB.
    pub(crate) fn load(
        disk: &dyn Disk,
        target: &Path,
        settings: &ImportSettings,
    ) -> Result<Option<Self>, ImportError> {
        let tables = in_rocksdb(disk, settings);
        let fetched: Self = load_json(disk, &target.join(FETCHED_FILE))?.unwrap_or_default();
        match tables.iter().find(|(_, file, _)| !fetched.files.contains_key(*file)) {
            Some((table, ..)) => Err(ImportError::NotFetched { table }),
            None => {
                let mut stored = tables.into_iter().chain(auth_tables(disk, settings));
                Ok(stored.any(|(_, file, _)| fetched.files.contains_key(file)).then_some(fetched))
            }
        }
    }
}

pub(crate) struct RunningBroker<'a> {
    pub(crate) host: &'a dyn ImportHost,
    pub(crate) address: &'a str,
}

impl RunningBroker<'_> {
    pub(crate) fn body(&self, table: &'static str, request: RemotingCommand) -> Result<Bytes, ImportError> {
        let response = self.host.call(self.address, request).map_err(|reason| self.error(table, reason))?;
        let remark = response.remark.clone().unwrap_or_default();
        if config::is_denied_response(&response) {
            return Err(ImportError::Denied { table, address: self.address.to_owned(), remark });
        }
        if ResponseCode::Success != response.code {
            return Err(self.error(table, format!("code {}: {remark}", response.code)));
        }
        Ok(response.body)
    }

    fn text(&self, table: &'static str, request: RemotingCommand) -> Result<String, ImportError> {
        let body = self.body(table, request)?;
        let body = if body.is_empty() { EMPTY_LIST.as_bytes() } else { &body };
        json::parse(body).map_err(|error| self.error(table, error))?;
        String::from_utf8(body.to_vec()).map_err(|error| self.error(table, error))
    }

    fn queues(&self, topics: &str) -> Result<SourceQueues, ImportError> {
        const TABLE: &str = "queue offsets";
        let topics = TopicConfigSerializeWrapper::decode(topics.as_bytes())
            .map_err(|error| self.error(TOPICS.0, error))?;
        let mut queues = SourceQueues::default();
        for topic in topics.topic_config_table.into_keys() {
            let request = RemotingCommand::request(RequestCode::GetTopicStatsInfo).with_ext("topic", &topic);
            let stats = TopicStatsTable::decode(self.text(TABLE, request)?.as_bytes())
                .map_err(|error| self.error(TABLE, error))?;
            let ends = stats.offset_table.into_iter().filter_map(|(queue, offsets)| {
                Some((u32::try_from(queue.queue_id).ok()?, u64::try_from(offsets.max_offset).ok()?))
            });
            // An empty queue may just be waiting for dispatch, so it does not count as deleted.
            queues.ends.insert(topic, ends.filter(|(_, end)| *end > 0).collect());
        }
        Ok(queues)
    }

    fn error(&self, table: &'static str, reason: impl ToString) -> ImportError {
        ImportError::Fetch { table, address: self.address.to_owned(), reason: reason.to_string() }
    }
}

/// Refuses the files under `config` if some cannot be found, or if a broker would not start on them.
pub(crate) fn check_tables(
    disk: &dyn Disk,
    settings: &ImportSettings,
    source: &SourceStore,
) -> Result<(), ImportError> {
    let (directory, fetched) = (settings.config.root_dir().join("config"), in_rocksdb(disk, settings));
    reject_dangling_link(disk, &directory)?;
    let entries = if disk.exists(&directory) {
        disk.list(&directory).map_err(io_error("list", &directory))?
    } else {
        Vec::new()
    };
    entries.iter().try_for_each(|entry| reject_dangling_link(disk, &directory.join(&entry.name)))?;
    // RocketMQ writes its topics before it stores a message.
    if entries.is_empty() && fetched.is_empty() && !source.segments.is_empty() {
        let what = "it is missing or empty, although the log has messages. Mount it, or restore its files";
        return Err(ImportError::Unsupported { path: directory, what });
    }
    let path = |name: &str| fetched.iter().all(|table| table.1 != name).then(|| directory.join(name));
    let topics: Option<TopicConfigSerializeWrapper> = read_table(disk, path(TOPICS.1), json_file::read)?;
    read_table::<SubscriptionGroupWrapper>(disk, path(GROUPS.1), json_file::read)?;
    read_table::<ConsumerOffsetSerializeWrapper>(disk, path(OFFSETS.1), json_file::read)?;
    read_table::<DelayOffsetSerializeWrapper>(disk, path(DELAYS_FILE), json_file::read)?;
    let parse = json_file::read::<json::Value>;
    read_table(disk, path(MODES_FILE), parse)?;
    let file = read_table(disk, path(MAPPINGS_FILE), parse)?;
    for (topic, detail) in members(file.as_ref().and_then(|file| file.get("topicQueueMappingInfoMap"))) {
        let topic = topic.as_str().unwrap_or_default();
        if topics.as_ref().is_none_or(|topics| topics.topic_config_table.contains_key(topic))
            && let Err(error) = QueueMapping::from_detail(detail)
        {
            let reason = format!("static topic {topic}: {error}");
            return Err(ImportError::Table { path: directory.join(MAPPINGS_FILE), reason });
        }
    }
    Ok(())
}

/// A table as a broker reads it: from the file, or else from its backup. `None` if both are missing or empty.
fn read_table<T>(
    disk: &dyn Disk,
    path: Option<PathBuf>,
    parse: impl Fn(&[u8]) -> Result<T, String>,
) -> Result<Option<T>, ImportError> {
    let Some(path) = path else { return Ok(None) };
    let mut parse_error = None;
    for name in [path.clone(), bak_path(&path)] {
        let whole = read_file(disk, &name)?.unwrap_or_default();
        let text = whole.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&whole);
        if !text.trim_ascii().is_empty() {
            match parse(text) {
                Ok(table) => return Ok(Some(table)),
                Err(reason) => parse_error = parse_error.or(Some(reason)),
            }
        }
    }
    parse_error.map_or(Ok(None), |reason| Err(ImportError::Table { path, reason }))
}

pub(crate) type ConfigFiles = BTreeMap<String, Vec<u8>>;

/// The files for the directory `config` of the new store, and the names of the topics.
pub(crate) fn read_tables(
    disk: &dyn Disk,
    source: &Path,
    fetched: Option<&FetchedTables>,
) -> Result<(ConfigFiles, BTreeSet<String>), ImportError> {
    let (from, mut files) = (source.join("config"), ConfigFiles::new());
    let entries =
        if disk.exists(&from) { disk.list(&from).map_err(io_error("list", &from))? } else { Vec::new() };
    for entry in entries.into_iter().filter(|entry| !entry.is_directory) {
        files.extend(read_file(disk, &from.join(&entry.name))?.map(|content| (entry.name, content)));
    }
    for (name, text) in fetched.iter().flat_map(|fetched| &fetched.files) {
        files.remove(&format!("{name}.bak"));
        files.insert(name.clone(), text.clone().into_bytes());
    }
    let topics = topic_names(&files).ok_or_else(|| ImportError::Malformed {
        path: from.join(TOPICS.1),
        expected: "RocketMQ's topics in JSON",
    })?;
    Ok((files, topics))
}

pub(crate) fn write_tables(disk: &dyn Disk, target: &Path, files: &ConfigFiles) -> Result<(), ImportError> {
    let to = target.join("config");
    if disk.exists(&to) {
        disk.remove_dir_all(&to).map_err(io_error("remove", &to))?;
    }
    disk.create_dir_all(&to).map_err(io_error("create", &to))?;
    for (name, content) in files {
        let (path, how) =
            (to.join(name), if name == USERS.1 { OpenMode::CreatePrivate } else { OpenMode::CreateNew });
        let written =
            disk.open(&path, how).and_then(|file| file.write_at(0, content).and_then(|()| file.sync_data()));
        written.map_err(io_error("write", &path))?;
    }
    disk.sync_dir(&to).map_err(io_error("sync", &to))
}

/// A table as a broker reads it: from the file, or else from its backup.
pub(crate) fn table<T: Json>(files: &ConfigFiles, name: &str) -> Option<T> {
    [name, &format!("{name}.bak")].into_iter().find_map(|name| json_file::read(files.get(name)?).ok())
}

/// Empty if neither `topics.json` nor its backup exists, and `None` if they are unreadable.
fn topic_names(files: &ConfigFiles) -> Option<BTreeSet<String>> {
    let topics: Option<TopicConfigSerializeWrapper> = table(files, TOPICS.1);
    let names = topics.map(|topics| topics.topic_config_table.into_keys().collect());
    names.or_else(|| {
        [TOPICS.1, "topics.json.bak"].iter().all(|name| !files.contains_key(*name)).then(BTreeSet::new)
    })
}
