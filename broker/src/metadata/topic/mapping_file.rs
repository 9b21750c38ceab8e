//! `config/topicQueueMapping.json`, where RocketMQ stores the queue mappings of static topics. This broker stores them in topic
//! attributes. It reads the file when it starts on RocketMQ's store, and without Raft writes it, for a rollback to RocketMQ.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use disk::{Disk, read_or_bak, replace_file};
use parking_lot::Mutex;
use protocol::json::{self, Json, Value};
use store_dir::WritableStoreDir;

use super::table::TopicTable;
use crate::config::Config;
use crate::config::queue_mapping::{QueueMapping, members};
use crate::error::BrokerError;
use crate::state::pretty;

const MAPPINGS_KEY: &str = "topicQueueMappingInfoMap";
const TOPICS_KEY: &str = "topicConfigTable";
/// A field that only Trireme writes. Only its presence matters.
const TRIREME_MARKER_KEY: &str = "writtenByTrireme";

#[derive(Debug)]
pub(crate) struct MappingFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    broker: Arc<str>,
    /// False for a Raft replica, whose store RocketMQ cannot open.
    should_write: bool,
    writing: Mutex<()>,
}

impl MappingFile {
    pub(crate) fn new(directory: &WritableStoreDir, config: &Config, broker: Arc<str>) -> Self {
        let path = config.root_dir().join("config/topicQueueMapping.json");
        Self {
            disk: Arc::clone(directory.disk()),
            path,
            broker,
            should_write: !config.raft.enabled,
            writing: Mutex::default(),
        }
    }

    /// Reads the mappings by topic. One that this broker cannot serve is an error: consumers would not find some of its queues.
    ///
    /// If RocketMQ wrote the file, `convert` may correct its mappings, given the topics of `topics.json`.
    pub(crate) fn read(
        &self,
        convert: impl FnOnce(&mut BTreeMap<String, QueueMapping>, &Value),
    ) -> Result<BTreeMap<String, QueueMapping>, BrokerError> {
        let parse = |text: &[u8]| {
            if text.trim_ascii().is_empty() {
                Some(Value::Null)
            } else {
                crate::config::json_file::read(text).ok()
            }
        };
        let file = read_or_bak(&*self.disk, &self.path, parse)
            .map_err(|error| BrokerError::Disk(Arc::new(error)))?;
        let read = |(topic, detail): &(Value, Value)| {
            let topic = topic.as_str().unwrap_or_default().to_owned();
            match QueueMapping::from_detail(detail) {
                Ok(mapping) => Ok((topic, mapping)),
                Err(source) => Err(BrokerError::MappingFile { path: self.path.clone(), topic, source }),
            }
        };
        let mappings = members(file.as_ref().and_then(|file| file.get(MAPPINGS_KEY)));
        if mappings.is_empty() {
            return Ok(BTreeMap::new());
        }
        let topics = read_or_bak(&*self.disk, &self.path.with_file_name("topics.json"), parse).ok().flatten();
        let Some(topics) = topics.filter(|file| file.get(TOPICS_KEY).is_some()) else {
            return mappings.iter().map(read).collect();
        };
        // A `topics.json` newer than our own file already contains the mappings. A slave does not keep this file up to
        // date.
        let is_own = file.as_ref().is_some_and(|file| file.get(TRIREME_MARKER_KEY).is_some());
        if is_own && file.as_ref().map(version_of) < Some(version_of(&topics)) {
            return Ok(BTreeMap::new());
        }
        // A mapping means nothing without its topic.
        let config = |topic: &str| topics.get(TOPICS_KEY)?.get(topic);
        let known = mappings.iter().filter(|(topic, _)| topic.as_str().and_then(config).is_some());
        let mut mappings: BTreeMap<_, _> = known.map(read).collect::<Result<_, _>>()?;
        if let Some(topics) = topics.get(TOPICS_KEY).filter(|_| !is_own) {
            convert(&mut mappings, topics);
        }
        Ok(mappings)
    }

    /// Writes the mappings of these topics, if there are or were any. This broker does not depend on the file, so a failure is
    /// only logged.
    pub(crate) fn write(&self, topics: &TopicTable) {
        if !self.should_write {
            return;
        }
        let text = |text: &str| Value::String(text.to_owned());
        let _writing = self.writing.lock();
        let (version, mut details) = {
            let topics = topics.read();
            let details = topics.iter().filter_map(|topic| {
                Some((text(topic.name()), topic.mapping()?.detail(topic.name(), &self.broker)))
            });
            (topics.version().to_json(), details.collect::<Vec<_>>())
        };
        if details.is_empty() && !self.disk.exists(&self.path) {
            return;
        }
        details.sort_by(|(one, _), (other, _)| one.as_str().cmp(&other.as_str()));
        let version = json::parse(&version).expect("the version was just encoded as JSON");
        let file = Value::Object(vec![
            (text("dataVersion"), version),
            (text(TRIREME_MARKER_KEY), Value::Bool(true)),
            (text(MAPPINGS_KEY), Value::Object(details)),
        ]);
        if let Err(error) = replace_file(&*self.disk, &self.path, &pretty(&file.to_json())) {
            tracing::warn!(%error, "failed to write the static topic mappings for RocketMQ; the next start tries again");
        }
    }
}

/// The time and the counter of a file's `dataVersion`.
fn version_of(file: &Value) -> [Option<i64>; 2] {
    ["timestamp", "counter"].map(|name| file.get("dataVersion")?.get(name)?.as_i64())
}
