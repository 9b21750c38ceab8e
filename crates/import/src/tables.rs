//! The tables of the new store: the source's files under `config`, and what RocketMQ keeps in RocksDB.
//!
//! Only RocketMQ reads its RocksDB. Those tables are fetched from the running broker, and wait in `import-tables.json` until it has
//! stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use disk::{Disk, OpenHow, bak_path, read_whole};
use protocol::body::{Body, TopicConfigSerializeWrapper, TopicStatsTable};
use protocol::json;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use serde::{Deserialize, Serialize};

use crate::error::{ImportError, failed};
use crate::host::Host;
use crate::queue_ends::SourceQueues;
use crate::settings::Settings;
use crate::state::{load_json, save_json};

const FETCHED_FILE: &str = "import-tables.json";

/// A table that may be in RocksDB: its name for operators, the file that Trireme reads, and the request that returns that text.
type Table = (&'static str, &'static str, RequestCode);

const TOPICS: Table = ("topics", "topics.json", RequestCode::GetAllTopicConfig);
const GROUPS: Table =
    ("consumer groups", "subscriptionGroup.json", RequestCode::GetAllSubscriptionGroupConfig);
const OFFSETS: Table = ("consumer offsets", "consumerOffset.json", RequestCode::GetAllConsumerOffset);
const USERS: Table = ("users", "users.json", RequestCode::AuthListUser);
const ACLS: Table = ("ACLs", "acls.json", RequestCode::AuthListAcl);

/// The tables that this broker has in RocksDB.
fn in_rocksdb(disk: &dyn Disk, settings: &Settings) -> Vec<Table> {
    let (directory, auth) = (settings.config.root_dir().join("config"), &settings.config.auth);
    let has = |name: &str| disk.exists(&directory.join(name).join("CURRENT"));
    // The operator may have removed the key from the file already.
    let has_tables = settings.has_tables_in_rocksdb
        || (["topics", "metadata", "rdb"].into_iter().any(has) && !disk.exists(&directory.join(TOPICS.1)));
    let mut tables = if has_tables { vec![TOPICS, GROUPS, OFFSETS] } else { Vec::new() };
    tables.extend((auth.authentication_enabled && has("users")).then_some(USERS));
    tables.extend((auth.authorization_enabled && has("acls")).then_some(ACLS));
    tables
}

/// What the running broker has returned.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Fetched {
    pub(crate) at_ms: i64,
    /// The texts of files, by name.
    files: BTreeMap<String, String>,
    /// Present if the topics are in RocksDB: then the consume queues may be there too.
    pub(crate) queues: Option<SourceQueues>,
}

impl Fetched {
    /// Fetches the tables and saves them in `target`. The broker has dispatched its log up to `dispatched`. The queues take a request
    /// for each topic, and are fetched again only when the topics have changed.
    pub(crate) fn renew(
        &mut self,
        (disk, target): (&dyn Disk, &Path),
        (host, settings): (&dyn Host, &Settings),
        now_ms: i64,
        dispatched: u64,
    ) -> Result<(), ImportError> {
        let tables = in_rocksdb(disk, settings);
        if tables.is_empty() {
            return Ok(());
        }
        let broker = RunningBroker { host, address: &settings.config.identity().advertised };
        let mut files = BTreeMap::new();
        for (table, file, code) in tables {
            files.insert(file.to_owned(), broker.text(table, RemotingCommand::request(code))?);
        }
        if let Some(topics) = files.get(TOPICS.1).filter(|topics| self.files.get(TOPICS.1) != Some(topics)) {
            self.queues = Some(broker.queues(topics, dispatched)?);
        }
        (self.files, self.at_ms) = (files, now_ms);
        let path = target.join(FETCHED_FILE);
        if !disk.exists(&path) && !disk.exists(&bak_path(&path)) {
            // Its replacements keep this mode. It may hold passwords.
            disk.open(&path, OpenHow::CreatePrivate).map_err(failed("create", &path))?;
        }
        save_json(disk, &path, self)
    }

    /// The tables that an earlier run has saved; `None` if the broker has none in RocksDB.
    pub(crate) fn load(
        disk: &dyn Disk,
        target: &Path,
        settings: &Settings,
    ) -> Result<Option<Self>, ImportError> {
        let tables = in_rocksdb(disk, settings);
        let fetched: Self = load_json(disk, &target.join(FETCHED_FILE))?.unwrap_or_default();
        match tables.iter().find(|(_, file, _)| !fetched.files.contains_key(*file)) {
            Some((table, ..)) => Err(ImportError::NotFetched { table }),
            None => Ok((!tables.is_empty()).then_some(fetched)),
        }
    }
}

struct RunningBroker<'a> {
    host: &'a dyn Host,
    address: &'a str,
}

impl RunningBroker<'_> {
    fn text(&self, table: &'static str, request: RemotingCommand) -> Result<String, ImportError> {
        let response = self.host.call(self.address, request).map_err(|reason| self.error(table, reason))?;
        if ResponseCode::Success != response.code {
            return Err(
                self.error(table, format!("code {}: {}", response.code, response.remark.unwrap_or_default()))
            );
        }
        // A broker without users or ACLs returns no body.
        let body = if response.body.is_empty() { &b"[]"[..] } else { &response.body };
        json::parse(body).map_err(|error| self.error(table, error))?;
        String::from_utf8(body.to_vec()).map_err(|error| self.error(table, error))
    }

    fn queues(&self, topics: &str, dispatched: u64) -> Result<SourceQueues, ImportError> {
        const TABLE: &str = "offsets of the queues";
        let topics = TopicConfigSerializeWrapper::decode(topics.as_bytes())
            .map_err(|error| self.error(TOPICS.0, error))?;
        let mut queues = SourceQueues { dispatched, ..SourceQueues::default() };
        for topic in topics.topic_config_table.into_keys() {
            let request = RemotingCommand::request(RequestCode::GetTopicStatsInfo).with_ext("topic", &topic);
            let stats = TopicStatsTable::decode(self.text(TABLE, request)?.as_bytes())
                .map_err(|error| self.error(TABLE, error))?;
            let ends = stats.offset_table.into_iter().filter_map(|(queue, offsets)| {
                Some((u32::try_from(queue.queue_id).ok()?, u64::try_from(offsets.max_offset).ok()?))
            });
            queues.ends.insert(topic, ends.collect());
        }
        Ok(queues)
    }

    fn error(&self, table: &'static str, reason: impl ToString) -> ImportError {
        ImportError::Fetch { table, address: self.address.to_owned(), reason: reason.to_string() }
    }
}

/// Replaces the directory `config` of the new store, durably. Returns the names of the topics.
pub(crate) fn write_tables(
    disk: &dyn Disk,
    source: &Path,
    target: &Path,
    fetched: Option<&Fetched>,
) -> Result<BTreeSet<String>, ImportError> {
    let (from, to) = (source.join("config"), target.join("config"));
    let mut files = BTreeMap::new();
    let entries =
        if disk.exists(&from) { disk.list(&from).map_err(failed("list", &from))? } else { Vec::new() };
    for entry in entries.into_iter().filter(|entry| !entry.is_directory) {
        files.extend(read_whole(disk, &from.join(&entry.name))?.map(|content| (entry.name, content)));
    }
    for (name, text) in fetched.iter().flat_map(|fetched| &fetched.files) {
        files.remove(&format!("{name}.bak"));
        files.insert(name.clone(), text.clone().into_bytes());
    }
    let topics = topic_names(&files).ok_or_else(|| ImportError::Malformed {
        path: from.join(TOPICS.1),
        expected: "RocketMQ's topics in JSON",
    })?;
    if disk.exists(&to) {
        disk.remove_dir_all(&to).map_err(failed("remove", &to))?;
    }
    disk.create_dir_all(&to).map_err(failed("create", &to))?;
    for (name, content) in files {
        let (path, how) =
            (to.join(&name), if name == USERS.1 { OpenHow::CreatePrivate } else { OpenHow::CreateNew });
        let written =
            disk.open(&path, how).and_then(|file| file.write_at(0, &content).and_then(|()| file.sync_data()));
        written.map_err(failed("write", &path))?;
    }
    disk.sync_dir(&to).map_err(failed("sync", &to))?;
    Ok(topics)
}

/// The topics as a broker reads them: from the file, or else from its backup. A broker that never had a topic has neither.
fn topic_names(files: &BTreeMap<String, Vec<u8>>) -> Option<BTreeSet<String>> {
    let texts: Vec<_> =
        [TOPICS.1, "topics.json.bak"].into_iter().filter_map(|name| files.get(name)).collect();
    let topics = texts.iter().find_map(|text| TopicConfigSerializeWrapper::decode(text).ok());
    let names = topics.map(|topics| topics.topic_config_table.into_keys().collect());
    names.or_else(|| texts.is_empty().then(BTreeSet::new))
}
