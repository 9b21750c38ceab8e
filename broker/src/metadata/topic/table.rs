//! The topics, by name.
//!
//! Invariant: each change gives the table a new version. A replaced topic is a new `Arc`, so that code using the old
//! one sees a consistent configuration. An auto-created topic never replaces an existing one.
//!
//! Light queues (RocketMQ's LMQ) need no creation, and have neither a table entry nor a route. An ordinary topic named
//! `%LMQ%…`, created while light queues were disabled, stays ordinary. A lite topic is a light queue below a parent topic.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, OnceLock};

use disk::{Bug, planted};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use protocol::body::{
    DataVersion, TopicConfig, TopicConfigAndMappingSerializeWrapper, TopicConfigSerializeWrapper,
};
use protocol::json::Json;
use protocol::topic::MESSAGE_TYPE;
use protocol::{RemotingCommand, RequestCode, light_queue, perm, topic};
use serde::{Deserialize, Serialize};
use store::MessageStore;

use super::attributes::dedup_window_ms;
use crate::config::queue_mapping::{QueueMapping, reads_logical_queue};
use crate::config::topic_attributes::expiration_minutes;
use crate::config::{LiveConfig, json_file};
use crate::error::BrokerError;
use crate::metadata::consumer_group::require_light_queues;
use crate::metadata::consumer_offset::LIGHT_GROUP_SEPARATOR;
use crate::state::{
    Change, ChangeStamp, Effect, Persistence, StateError, Table, TableFile, TableId, as_text, decode,
    next_version, pretty, read_file,
};
use crate::stats::PutCounters;

const TABLE: TableId = TableId::Topics;

/// How many recent topic changes are tracked for incremental registrations.
const RECENT_MAX: usize = 1_024;

/// A change of the topics.
///
/// `limit` is the leader's `topicsMax`, so that all replicas add the same topics. Changes from earlier releases have
/// none, and use the local limit. `stamp` has the time and Raft term for the table's new version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum TopicChange {
    /// Adds or replaces topics.
    Put {
        #[serde(with = "as_text")]
        configs: Vec<TopicConfig>,
        stamp: ChangeStamp,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limit: Option<usize>,
    },
    /// Adds the topics that do not exist.
    Create {
        #[serde(with = "as_text")]
        configs: Vec<TopicConfig>,
        stamp: ChangeStamp,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limit: Option<usize>,
    },
    /// Deletes a topic and its queues.
    Delete { topic: String, stamp: ChangeStamp },
}

impl From<TopicChange> for Change {
    fn from(change: TopicChange) -> Self {
        Self::new(TABLE, &change)
    }
}

/// One topic, with the data that hot paths need.
#[derive(Debug)]
pub struct Topic {
    /// The topic's configuration.
    pub config: TopicConfig,
    /// The topic's send counters; set by the first send.
    pub counters: OnceLock<PutCounters>,
    dedup_window_ms: Option<i64>,
    mapping: Option<Arc<QueueMapping>>,
    is_lite: bool,
    /// Whether this represents a light queue, which is not in the table.
    is_light: bool,
}

impl Topic {
    pub(crate) fn new(config: TopicConfig) -> Self {
        let mapping = QueueMapping::of(&config).map(Arc::new);
        Self {
            dedup_window_ms: dedup_window_ms(&config.attributes),
            mapping,
            is_lite: config.attributes.get(MESSAGE_TYPE).is_some_and(|kind| kind == "LITE"),
            is_light: false,
            config,
            counters: OnceLock::new(),
        }
    }

    /// A light queue as consumers see it: a topic with one queue.
    fn light(name: &str, perm: i32) -> Self {
        Self { is_light: true, ..Self::new(TopicConfig::new(name, 1, 1, perm)) }
    }

    pub(crate) fn is_light(&self) -> bool {
        self.is_light
    }

    /// The name in statistics. Lite topics count under their parent; all other light queues share one name.
    pub(crate) fn stats_name(&self) -> &str {
        match self.is_light {
            true => light_queue::lite_topic_of(self.name()).map_or(topic::LMQ_PREFIX, |(parent, _)| parent),
            false => self.name(),
        }
    }

    /// Whether it is the parent of lite topics: `message.type=LITE`.
    pub(crate) fn is_lite(&self) -> bool {
        self.is_lite
    }

    /// The attribute `lite.topic.expiration`; -1 if it has none. With 0 or less its lite topics never expire.
    pub(crate) fn lite_expiration_minutes(&self) -> i64 {
        let value = self.config.attributes.get(light_queue::EXPIRATION_ATTRIBUTE);
        value.and_then(|value| expiration_minutes(value)).unwrap_or(-1)
    }

    /// The retention in tiered storage, from the attribute `reserve.time`.
    pub(crate) fn reserved_hours(&self) -> Option<u64> {
        self.config.attributes.get("reserve.time")?.parse().ok().filter(|hours| *hours > 0)
    }

    /// The topic's name.
    pub fn name(&self) -> &str {
        &self.config.topic_name
    }

    /// The number of queues that may be read; their ids are below it.
    pub fn read_queues(&self) -> u32 {
        queues(self.config.read_queue_nums)
    }

    /// The number of queues that may be written; their ids are below it.
    pub fn write_queues(&self) -> u32 {
        queues(self.config.write_queue_nums)
    }

    /// The number of all queues; their ids are below it.
    pub fn queues(&self) -> u32 {
        self.read_queues().max(self.write_queues())
    }

    /// Maps a queue to one that survives the topic's shrinking, in which a read-only queue is about to be removed. Static
    /// topics are exempt: their consumers ignore the queue counts.
    pub(crate) fn queue_after_shrinking(&self, queue: u32) -> u32 {
        let counts = [self.read_queues(), self.write_queues()].into_iter();
        match counts.filter(|count| *count > 0 && self.mapping.is_none()).min() {
            Some(count) if self.has_priorities() => queue.min(count - 1),
            Some(count) => queue % count,
            None => queue,
        }
    }

    /// The attribute `message.type`: the kind of messages accepted from gRPC clients.
    pub(crate) fn message_type(&self) -> Option<&str> {
        self.config.attributes.get(MESSAGE_TYPE).map(String::as_str)
    }

    /// The attribute `dedup.window`: for how long messages with equal unique keys are deduplicated.
    pub(crate) fn dedup_window_ms(&self) -> Option<i64> {
        self.dedup_window_ms
    }

    /// The logical queues on this broker, if this is a static topic.
    pub(crate) fn mapping(&self) -> Option<&Arc<QueueMapping>> {
        self.mapping.as_ref()
    }

    /// Maps a static topic's logical queue to its physical queue. The identity for other topics.
    pub(crate) fn physical_queue(&self, logical: i32) -> Result<i32, BrokerError> {
        let Some(mapping) = &self.mapping else { return Ok(logical) };
        let elsewhere =
            || BrokerError::LogicalQueueElsewhere { topic: self.name().to_owned(), queue: logical };
        mapping.queues.get(&logical).copied().ok_or_else(elsewhere)
    }

    /// Whether this is a priority topic, where the queue id is the message's priority.
    pub(crate) fn has_priorities(&self) -> bool {
        self.message_type() == Some("PRIORITY")
    }

    /// Whether it may be read.
    pub fn is_readable(&self) -> bool {
        perm::is_readable(self.config.perm)
    }

    /// Whether it may be written.
    pub fn is_writable(&self) -> bool {
        perm::is_writable(self.config.perm)
    }
}

/// Limits a number of queues to what a topic can have: a file or an old store may contain any number.
fn queues(configured: i32) -> u32 {
    u32::try_from(configured.min(topic::QUEUES_MAX)).unwrap_or(0)
}

/// A snapshot of the topics. Clones share the topics.
#[derive(Debug, Clone, Default)]
pub struct TopicMap {
    topics: HashMap<Box<str>, Arc<Topic>>,
    version: DataVersion,
    /// Counts the topics that this process has added or replaced.
    revision: u64,
    /// The topics changed by the latest revisions.
    recent: VecDeque<Box<str>>,
}

impl TopicMap {
    /// A topic.
    pub fn get(&self, name: &str) -> Option<&Arc<Topic>> {
        self.topics.get(name)
    }

    /// The number of topics.
    pub fn len(&self) -> usize {
        self.topics.len()
    }

    /// Whether there is no topic.
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// All topics, in no order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Topic>> {
        self.topics.values()
    }

    /// The version of the table.
    pub fn version(&self) -> &DataVersion {
        &self.version
    }

    /// The current revision, to pass to [`Self::changed_since`] later.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The topics added or replaced since `revision`; `None` if that history is gone.
    pub(crate) fn changed_since(&self, revision: u64) -> Option<impl Iterator<Item = &Arc<Topic>>> {
        let count = usize::try_from(self.revision.checked_sub(revision)?).ok()?;
        Some(self.recent.range(self.recent.len().checked_sub(count)?..).filter_map(|name| self.get(name)))
    }

    /// The topics in RocketMQ's format, for files, slaves and tools.
    pub fn body(&self) -> TopicConfigSerializeWrapper {
        let configs = self.iter().map(|topic| (topic.name().to_owned(), topic.config.clone()));
        TopicConfigSerializeWrapper { topic_config_table: configs.collect(), data_version: self.version }
    }

    fn apply(&mut self, change: &TopicChange, own_limit: usize) {
        // `planted` is false except in builds with deliberate bugs, which the fault tests must catch.
        let effective_limit =
            |limit: &Option<usize>| limit.filter(|_| !planted(Bug::LocalLimitDecides)).unwrap_or(own_limit);
        match change {
            TopicChange::Put { configs, stamp, limit } => {
                self.put(configs.iter(), effective_limit(limit), *stamp)
            }
            TopicChange::Create { configs, stamp, limit } => {
                let missing: Vec<_> =
                    configs.iter().filter(|config| self.get(&config.topic_name).is_none()).collect();
                self.put(missing.into_iter(), effective_limit(limit), *stamp);
            }
            TopicChange::Delete { topic, stamp } => {
                if self.topics.remove(topic.as_str()).is_some() {
                    self.version = next_version(&self.version, *stamp);
                }
            }
        }
    }

    /// Adds or replaces topics; beyond `limit`, new ones are ignored.
    fn put<'a>(&mut self, configs: impl Iterator<Item = &'a TopicConfig>, limit: usize, stamp: ChangeStamp) {
        let mut is_changed = false;
        for config in configs {
            let known = self.topics.get(config.topic_name.as_str());
            let fits = known.is_some() || self.topics.len() < limit;
            if fits && known.is_none_or(|known| known.config != *config) {
                let topic = Arc::new(Topic::new(config.clone()));
                self.topics.insert(config.topic_name.as_str().into(), topic);
                if self.recent.len() == RECENT_MAX {
                    self.recent.pop_front();
                }
                self.recent.push_back(config.topic_name.as_str().into());
                self.revision += 1;
                is_changed = true;
            }
        }
        if is_changed {
            self.version = next_version(&self.version, stamp);
        }
    }
}

impl From<TopicConfigSerializeWrapper> for TopicMap {
    fn from(body: TopicConfigSerializeWrapper) -> Self {
        let entry = |config: TopicConfig| (config.topic_name.as_str().into(), Arc::new(Topic::new(config)));
        Self {
            topics: body.topic_config_table.into_values().map(entry).collect(),
            version: body.data_version,
            ..Self::default()
        }
    }
}

/// The topics of one broker.
#[derive(Debug)]
pub struct TopicTable {
    topics: RwLock<TopicMap>,
    limit: usize,
    /// The static topics of RocketMQ's file, until `topics.json` is loaded.
    imported_mappings: Mutex<BTreeMap<String, QueueMapping>>,
}

impl TopicTable {
    /// An empty table for at most `limit` topics.
    pub fn new(limit: usize) -> Self {
        Self::with_mappings(limit, BTreeMap::new())
    }

    pub(crate) fn with_mappings(limit: usize, mappings: BTreeMap<String, QueueMapping>) -> Self {
        Self { topics: RwLock::default(), limit, imported_mappings: Mutex::new(mappings) }
    }

    /// The physical queue for the queue id in a read or offset request.
    pub(crate) fn resolve_queue(
        &self,
        request: &RemotingCommand,
        topic: &str,
        id: i32,
    ) -> Result<i32, BrokerError> {
        let topic = reads_logical_queue(request).then(|| self.get(topic)).flatten();
        topic.map_or(Ok(id), |topic| topic.physical_queue(id))
    }

    /// A topic.
    pub fn get(&self, name: &str) -> Option<Arc<Topic>> {
        self.topics.read().get(name).cloned()
    }

    /// All topics, as long as the guard is held.
    pub fn read(&self) -> RwLockReadGuard<'_, TopicMap> {
        self.topics.read()
    }

    /// The most topics in the table.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Replaces all topics; returns whether the version differed.
    fn replace(&self, body: TopicConfigSerializeWrapper) -> bool {
        let mut topics = self.topics.write();
        let differs = topics.version != body.data_version;
        *topics = TopicMap { revision: topics.revision + 1, ..body.into() };
        differs
    }

    /// A topic of the table, or a light queue. A light queue that has messages can be read even if light queues are disabled. A lite
    /// topic has the permissions of its parent.
    pub(crate) fn get_or_light(
        &self,
        name: &str,
        store: &MessageStore,
        config: &LiveConfig,
    ) -> Option<Arc<Topic>> {
        let known = self.get(name);
        if known.is_some() || !light_queue::is_light(name) || self.check_light_name(name, store).is_err() {
            return known;
        }
        if require_light_queues(&config.get()).is_err() && store.light().get(name).is_none() {
            return None;
        }
        let perm = match light_queue::lite_topic_of(name) {
            Some((parent, _)) => self.get(parent)?.config.perm,
            None => perm::READ,
        };
        Some(Arc::new(Topic::light(name, perm)))
    }

    /// Checks that consumers could read a light queue of this name, and keep offsets in it.
    pub(crate) fn check_light_name(&self, name: &str, store: &MessageStore) -> Result<(), BrokerError> {
        light_queue::validate(name)?;
        let allowed = if name.contains(LIGHT_GROUP_SEPARATOR) {
            "a name without @%LMQ%"
        } else if self.get(name).is_some() || store.find_queue(name, 0).is_some() {
            "a name that no ordinary topic has; delete that topic first"
        } else {
            return Ok(());
        };
        Err(BrokerError::Parameter { name: "light queue", value: name.to_owned(), allowed })
    }
}

/// The light queue that a request addresses with its `liteTopic` field, if any.
pub(crate) fn addressed_lite_queue(
    request: &RemotingCommand,
    parent: &str,
) -> Result<Option<String>, BrokerError> {
    let name = request.ext_fields.get(light_queue::LITE_TOPIC_FIELD).filter(|name| !name.is_empty());
    let Some(name) = name else { return Ok(None) };
    // Authorization checked only the parent, so the request must not be able to name another topic.
    topic::validate(parent)?;
    light_queue::validate_lite_topic(name)?;
    Ok(Some(light_queue::queue_of(parent, name)))
}

impl Table for TopicTable {
    fn id(&self) -> TableId {
        TABLE
    }

    fn deleted_topic(&self, change: &[u8]) -> Option<String> {
        match decode(TABLE, change).ok()? {
            TopicChange::Delete { topic, .. } => Some(topic),
            _ => None,
        }
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let change: TopicChange = decode(TABLE, change)?;
        let mut topics = self.topics.write();
        let before = topics.version;
        topics.apply(&change, self.limit);
        let mut effects = Vec::new();
        if let TopicChange::Delete { topic, .. } = change {
            // Even if the topic is unknown, because its queues may still exist.
            effects.push(Effect::QueuesDeleted { topic });
        }
        if topics.version != before {
            effects.push(Effect::TopicsChanged);
        }
        Ok(effects)
    }

    fn snapshot(&self) -> Vec<u8> {
        // Serialize outside the lock: a change waiting for it would block every send.
        let body = self.topics.read().body();
        body.to_json().to_vec()
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        self.replace(read_file(TABLE, snapshot)?);
        Ok(())
    }

    fn new_shadow_for_snapshots(&self) -> Option<Arc<dyn Table>> {
        Some(Arc::new(Self::new(self.limit)))
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

impl TableFile for TopicTable {
    fn name(&self) -> &'static str {
        "topics.json"
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        Some(RequestCode::GetAllTopicConfig)
    }

    fn persistence(&self) -> Persistence {
        Persistence::WriteAhead
    }

    fn text_after_changes(&self, changes: &[&[u8]]) -> Result<Option<Vec<u8>>, StateError> {
        let mut topics = self.topics.read().clone();
        let before = topics.version;
        for change in changes {
            topics.apply(&decode(TABLE, change)?, self.limit);
        }
        Ok((topics.version != before).then(|| pretty(&topics.body().to_json())))
    }

    fn text(&self) -> Vec<u8> {
        pretty(&self.snapshot())
    }

    fn revision(&self) -> u64 {
        self.topics.read().version.counter.unsigned_abs()
    }

    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        let body: TopicConfigAndMappingSerializeWrapper = read_file(TABLE, text)?;
        let (mut topic_config_table, data_version) = (body.topic_config_table, body.data_version);
        let mut mappings = std::mem::take(&mut *self.imported_mappings.lock());
        // A RocketMQ master sends its static topics separately.
        for (topic, detail) in body.topic_queue_mapping_detail_map {
            match QueueMapping::from_detail(&detail) {
                Ok(mapping) => drop(mappings.insert(topic, mapping)),
                Err(_) if *self.read().version() == data_version => {}
                Err(error) => tracing::error!(topic, "serving a static topic as an ordinary topic: {error}"),
            }
        }
        for (topic, mapping) in mappings {
            let is_older = |config: &&mut TopicConfig| {
                QueueMapping::of(config).is_none_or(|own| own.epoch < mapping.epoch)
            };
            if let Some(config) = topic_config_table.get_mut(&topic).filter(is_older) {
                mapping.store_in_topic(config);
            }
        }
        let differs = self.replace(TopicConfigSerializeWrapper { data_version, topic_config_table });
        // Warn only on a change or the first load: a slave loads its master's topics every few seconds.
        if differs || self.read().revision == 1 {
            [json_file::invalid_message_types(text), json_file::null_numbers::<TopicConfig>(text)]
                .iter()
                .flatten()
                .for_each(|problem| tracing::warn!("topics.json: {problem}"));
        }
        Ok(differs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: ChangeStamp = ChangeStamp { at_ms: 5, term: 2 };

    fn apply(table: &TopicTable, change: TopicChange) -> Vec<Effect> {
        table.apply(&Change::from(change).bytes).unwrap()
    }

    fn put(names: &[&str], queues: i32) -> TopicChange {
        let configs = names.iter().map(|name| TopicConfig::new(*name, queues, queues, 6)).collect();
        TopicChange::Put { configs, stamp: STAMP, limit: None }
    }

    #[test]
    fn only_a_real_change_moves_the_version_and_causes_a_registration() {
        let table = TopicTable::new(10);
        assert_eq!(apply(&table, put(&["T"], 4)), [Effect::TopicsChanged]);
        assert_eq!((table.read().version().timestamp, table.read().version().state_version), (5, 2));
        assert_eq!(apply(&table, put(&["T"], 4)), []);
        assert_eq!(table.read().version().counter, 1);
        apply(&table, put(&["T"], 8));
        assert_eq!(table.get("T").map(|topic| topic.queues()), Some(8));
        let delete = TopicChange::Delete { topic: "T".into(), stamp: STAMP };
        let deleted = Effect::QueuesDeleted { topic: "T".into() };
        assert_eq!(apply(&table, delete.clone()), [deleted.clone(), Effect::TopicsChanged]);
        assert_eq!(apply(&table, delete), [deleted]);
        assert_eq!(table.read().version().counter, 3);
    }

    #[test]
    fn an_impossible_queue_count_is_clamped() {
        let table = TopicTable::new(10);
        apply(&table, put(&["T"], i32::MAX));
        assert_eq!(table.get("T").map(|topic| topic.queues()), Some(65_536));
        apply(&table, put(&["T"], -1));
        assert_eq!(table.get("T").map(|topic| topic.queues()), Some(0));
    }

    #[test]
    fn an_auto_created_topic_does_not_replace_an_administrators() {
        let table = TopicTable::new(10);
        apply(&table, put(&["T"], 8));
        let configs = vec![TopicConfig::new("T", 1, 1, 6), TopicConfig::new("U", 1, 1, 6)];
        apply(&table, TopicChange::Create { configs, stamp: STAMP, limit: None });
        assert_eq!(table.get("T").map(|topic| topic.queues()), Some(8));
        assert_eq!(table.get("U").map(|topic| topic.queues()), Some(1));
    }

    #[test]
    fn the_leaders_limit_decides_on_every_replica() {
        for own_limit in [1, 2, 9] {
            let table = TopicTable::new(own_limit);
            let configs = ["A", "B", "C"].map(|name| TopicConfig::new(name, 1, 1, 6)).into();
            apply(&table, TopicChange::Put { configs, stamp: STAMP, limit: Some(2) });
            assert_eq!(["A", "B", "C"].map(|name| table.get(name).is_some()), [true, true, false]);
        }
    }

    #[test]
    fn the_table_stops_at_its_limit_but_existing_topics_still_change() {
        let table = TopicTable::new(2);
        apply(&table, put(&["A", "B", "C"], 1));
        assert_eq!(table.read().len(), 2);
        assert!(table.get("C").is_none());
        apply(&table, put(&["A"], 9));
        assert_eq!(table.get("A").map(|topic| topic.read_queues()), Some(9));
    }

    #[test]
    fn the_file_is_written_ahead_and_only_when_something_changes() {
        let table = TopicTable::new(10);
        let change = Change::from(put(&["T"], 4));
        let text = table.text_after_changes(&[&change.bytes]).unwrap().expect("something changes");
        assert!(table.get("T").is_none(), "it is not visible yet");
        table.apply(&change.bytes).unwrap();
        assert_eq!(table.text(), text);
        assert_eq!(table.text_after_changes(&[&change.bytes]).unwrap(), None);
        let other = TopicTable::new(10);
        assert!(other.load(&text).unwrap());
        assert!(!other.load(&text).unwrap(), "the same version says the same");
        assert_eq!(other.read().body(), table.read().body());
    }
}
