//! `config/topicQueueMapping.json`, where RocketMQ keeps its static topics. This broker keeps them in its topics: it reads the file
//! when it starts on RocketMQ's store, and a classic broker writes it, so that RocketMQ can open the store again.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use disk::{Disk, read_or_bak, replace_file};
use parking_lot::Mutex;
use protocol::json::{self, Json, Value};

use super::table::TopicTable;
use crate::config::Config;
use crate::config::queue_mapping::{QueueMapping, members};
use crate::error::BrokerError;
use crate::state::pretty;

/// The member with the mappings, by topic.
const MAPPINGS: &str = "topicQueueMappingInfoMap";

/// The file of one broker.
#[derive(Debug)]
pub(crate) struct MappingFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    broker: Arc<str>,
    /// RocketMQ cannot open the store of a replica.
    is_written: bool,
    writing: Mutex<()>,
}

impl MappingFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, config: &Config, broker: Arc<str>) -> Self {
        let path = config.root_dir().join("config/topicQueueMapping.json");
        Self { disk, path, broker, is_written: !config.raft.enabled, writing: Mutex::default() }
    }

    /// The mappings by topic. One that this broker cannot serve is an error: consumers would not find some of its queues.
    pub(crate) fn read(&self) -> Result<BTreeMap<String, QueueMapping>, BrokerError> {
        let parse = |text: &[u8]| {
            if text.trim_ascii().is_empty() { Some(Value::Null) } else { json::parse(text).ok() }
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
        let mappings = members(file.as_ref().and_then(|file| file.get(MAPPINGS)));
        if mappings.is_empty() {
            return Ok(BTreeMap::new());
        }
        // Earlier releases deleted topics without their mappings.
        let topics = read_or_bak(&*self.disk, &self.path.with_file_name("topics.json"), parse).ok().flatten();
        let topics = topics.as_ref().and_then(|file| file.get("topicConfigTable"));
        let exists = |topic: &Value| {
            topics.is_none_or(|topics| topic.as_str().is_some_and(|name| topics.get(name).is_some()))
        };
        mappings.iter().filter(|(topic, _)| exists(topic)).map(read).collect()
    }

    /// Writes the mappings of these topics, if there are or were any. This broker does not depend on the file, so a failure is
    /// only logged.
    pub(crate) fn write(&self, topics: &TopicTable) {
        if !self.is_written {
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
        let version = json::parse(&version).expect("this broker wrote it");
        let file =
            Value::Object(vec![(text("dataVersion"), version), (text(MAPPINGS), Value::Object(details))]);
        if let Err(error) = replace_file(&*self.disk, &self.path, &pretty(&file.to_json())) {
            tracing::warn!(%error, "the static topics were not written for RocketMQ; the next start tries again");
        }
    }
}
