//! The consumer groups, by name, and the topics that each is forbidden to read.
//!
//! Invariant: each change gives the table a new version. An auto-created group never replaces an existing one.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use disk::{Bug, planted};
use parking_lot::{RwLock, RwLockReadGuard};
use protocol::body::{DataVersion, FORBIDDEN_TO_READ, SubscriptionGroupConfig, SubscriptionGroupWrapper};
use protocol::json::Json;
use protocol::{RequestCode, light_queue, topic};
use serde::{Deserialize, Serialize};

use super::deletions::GroupDeletions;
use super::lite::{LiteGroup, require_light_queues};
use crate::config::LiveConfig;
use crate::state::{
    Change, ChangeStamp, Effect, Persistence, StateError, Table, TableFile, TableId, as_text, decode,
    next_version, pretty, read_file,
};

const TABLE: TableId = TableId::ConsumerGroups;

/// A change of the consumer groups.
///
/// `limit` is the leader's `groupsMax`, so that all replicas add the same groups. Changes from earlier releases have
/// none, and use the local limit. `stamp` has the time and Raft term for the table's new version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum GroupChange {
    /// Adds or replaces groups.
    Put {
        #[serde(with = "as_text")]
        configs: Vec<SubscriptionGroupConfig>,
        stamp: ChangeStamp,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limit: Option<usize>,
    },
    /// Adds the groups that do not exist.
    Create {
        #[serde(with = "as_text")]
        configs: Vec<SubscriptionGroupConfig>,
        stamp: ChangeStamp,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        limit: Option<usize>,
    },
    /// Deletes a group.
    Delete { group: String, stamp: ChangeStamp },
    /// Forbids a group to read a topic, or allows it again. `bits` are RocketMQ's forbidden flags.
    Forbid { group: String, topic: String, bits: i32, stamp: ChangeStamp },
}

impl From<GroupChange> for Change {
    fn from(change: GroupChange) -> Self {
        Self::new(TABLE, &change)
    }
}

/// One consumer group.
#[derive(Debug)]
pub struct Group {
    /// The group's configuration.
    pub config: SubscriptionGroupConfig,
    lite: Option<Box<LiteGroup>>,
    /// Whether it is named `%LMQ%…` and was never created. Such groups are not stored in the table.
    is_light: bool,
}

impl Group {
    pub(crate) fn new(config: SubscriptionGroupConfig) -> Self {
        Self { lite: LiteGroup::from_attributes(&config.attributes).map(Box::new), config, is_light: false }
    }

    fn light(name: &str) -> Self {
        Self { config: SubscriptionGroupConfig::new(name), lite: None, is_light: true }
    }

    /// The settings of a lite group: one that consumes the lite topics (light queues) below a parent topic.
    pub(crate) fn lite(&self) -> Option<&LiteGroup> {
        self.lite.as_deref()
    }

    /// Whether it is a light group: one named `%LMQ%…` that was never created.
    pub(crate) fn is_light(&self) -> bool {
        self.is_light
    }

    /// A popped message with more deliveries than this goes to the dead letter queue. Unlimited if the group's name
    /// yields no valid DLQ topic name.
    pub(crate) fn retries_max(&self) -> u32 {
        let name = &self.config.group_name;
        let is_too_long = topic::DLQ_PREFIX.len() + name.len() > topic::RETRY_OR_DLQ_LEN_MAX;
        if is_too_long || self.is_light && topic::validate_group(name).is_err() {
            return u32::MAX;
        }
        self.retry_limit(None).unsigned_abs()
    }

    /// The retry limit: the consumer's, or else the group's. A negative value counts as unset.
    pub(crate) fn retry_limit(&self, consumer_limit: Option<i32>) -> i32 {
        let mut limits = consumer_limit.into_iter().chain([self.config.retry_max_times]);
        limits.find(|limit| *limit >= 0).unwrap_or(i32::MAX)
    }

    /// The group's name in statistics. All light groups share one.
    pub(crate) fn stats_name(&self) -> &str {
        if self.is_light { topic::LMQ_PREFIX } else { &self.config.group_name }
    }

    /// The queue count of the retry topic, capped because an old store may contain an invalid one.
    pub(crate) fn retry_queues(&self) -> i32 {
        self.config.retry_queue_nums.min(topic::QUEUES_MAX)
    }

    /// The percentage of pops that try high-priority messages first. The remaining pops prevent starvation. Source:
    /// RocketMQ 5.5.0 `SubscriptionGroupAttributes`.
    pub(crate) fn priority_percent(&self) -> u32 {
        self.config.attributes.get("priority.factor").and_then(|percent| percent.parse().ok()).unwrap_or(100)
    }
}

/// Topic → forbidden bits, by group.
type ForbiddenTopics = BTreeMap<String, BTreeMap<String, i32>>;

/// A snapshot of the consumer groups. Clones share the groups.
#[derive(Debug, Clone, Default)]
pub struct GroupSet {
    groups: HashMap<Box<str>, Arc<Group>>,
    forbidden: ForbiddenTopics,
    version: DataVersion,
}

impl GroupSet {
    /// A group.
    pub fn get(&self, name: &str) -> Option<&Arc<Group>> {
        self.groups.get(name)
    }

    /// The number of groups.
    pub fn len(&self) -> usize {
        self.groups.len()
    }

    /// Whether there is no group.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Group>> {
        self.groups.values()
    }

    /// The names of all groups, sorted.
    pub fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.groups.keys().map(|name| name.to_string()).collect();
        names.sort_unstable();
        names
    }

    /// The version of the table.
    pub fn version(&self) -> &DataVersion {
        &self.version
    }

    /// Whether the group must not read the topic. A lite topic is forbidden if its parent topic is.
    pub fn is_forbidden(&self, group: &str, topic: &str) -> bool {
        let topic = || light_queue::lite_topic_of(topic).map_or(topic, |(parent, _)| parent);
        !self.forbidden.is_empty() && self.forbidden_bits(group, topic()) & FORBIDDEN_TO_READ != 0
    }

    /// The forbidden bits of a group for a topic.
    pub fn forbidden_bits(&self, group: &str, topic: &str) -> i32 {
        self.forbidden.get(group).and_then(|topics| topics.get(topic)).copied().unwrap_or(0)
    }

    /// The number of pairs of a group and a forbidden topic.
    pub fn forbidden_count(&self) -> usize {
        self.forbidden.values().map(BTreeMap::len).sum()
    }

    /// The groups in RocketMQ's format, for files, slaves and tools.
    pub fn body(&self) -> SubscriptionGroupWrapper {
        let configs =
            self.groups.values().map(|group| (group.config.group_name.clone(), group.config.clone()));
        SubscriptionGroupWrapper {
            subscription_group_table: configs.collect(),
            forbidden_table: Some(self.forbidden.clone()),
            data_version: self.version,
        }
    }

    fn apply(&mut self, change: &GroupChange, own_limit: usize) {
        // `planted` is false except in builds with deliberate bugs, which the fault tests must catch.
        let effective_limit =
            |limit: &Option<usize>| limit.filter(|_| !planted(Bug::LocalLimitDecides)).unwrap_or(own_limit);
        let (is_changed, stamp) = match change {
            GroupChange::Put { configs, stamp, limit } => {
                (self.put(configs.iter(), effective_limit(limit)), stamp)
            }
            GroupChange::Create { configs, stamp, limit } => {
                let missing: Vec<_> =
                    configs.iter().filter(|config| self.get(&config.group_name).is_none()).collect();
                (self.put(missing.into_iter(), effective_limit(limit)), stamp)
            }
            GroupChange::Delete { group, stamp } => {
                let existed = self.groups.remove(group.as_str()).is_some();
                (existed | self.forbidden.remove(group).is_some(), stamp)
            }
            GroupChange::Forbid { group, topic, bits, stamp } => (self.forbid(group, topic, *bits), stamp),
        };
        if is_changed {
            self.version = next_version(&self.version, *stamp);
        }
    }

    /// Adds or replaces groups; beyond `limit`, new ones are ignored.
    fn put<'a>(&mut self, configs: impl Iterator<Item = &'a SubscriptionGroupConfig>, limit: usize) -> bool {
        let mut is_changed = false;
        for config in configs {
            let known = self.groups.get(config.group_name.as_str());
            let fits = known.is_some() || self.groups.len() < limit;
            if fits && known.is_none_or(|known| known.config != *config) {
                let group = Arc::new(Group::new(config.clone()));
                self.groups.insert(config.group_name.as_str().into(), group);
                is_changed = true;
            }
        }
        is_changed
    }

    /// Sets the forbidden bits; 0 allows everything.
    fn forbid(&mut self, group: &str, topic: &str, bits: i32) -> bool {
        if self.forbidden_bits(group, topic) == bits {
            return false;
        }
        let topics = self.forbidden.entry(group.to_owned()).or_default();
        if bits == 0 {
            topics.remove(topic);
        } else {
            topics.insert(topic.to_owned(), bits);
        }
        if topics.is_empty() {
            self.forbidden.remove(group);
        }
        true
    }
}

impl From<SubscriptionGroupWrapper> for GroupSet {
    fn from(body: SubscriptionGroupWrapper) -> Self {
        let entry = |config: SubscriptionGroupConfig| {
            (config.group_name.as_str().into(), Arc::new(Group::new(config)))
        };
        Self {
            groups: body.subscription_group_table.into_values().map(entry).collect(),
            forbidden: body.forbidden_table.unwrap_or_default(),
            version: body.data_version,
        }
    }
}

/// The consumer groups of one broker.
#[derive(Debug)]
pub struct GroupTable {
    groups: RwLock<GroupSet>,
    /// The groups that this leader is deleting or has deleted. Not replicated.
    pub(super) deletions: GroupDeletions,
    limit: usize,
}

impl GroupTable {
    /// An empty table for at most `limit` groups.
    pub fn new(limit: usize) -> Self {
        Self { groups: RwLock::default(), deletions: GroupDeletions::default(), limit }
    }

    /// A group.
    pub fn get(&self, name: &str) -> Option<Arc<Group>> {
        self.groups.read().get(name).cloned()
    }

    /// All groups, as long as the guard is held.
    pub fn read(&self) -> RwLockReadGuard<'_, GroupSet> {
        self.groups.read()
    }

    /// The most groups in the table.
    pub fn limit(&self) -> usize {
        self.limit
    }

    fn replace(&self, text: &[u8]) -> Result<bool, StateError> {
        let body: SubscriptionGroupWrapper = read_file(TABLE, text)?;
        let mut groups = self.groups.write();
        let differs = groups.version != body.data_version;
        *groups = body.into();
        Ok(differs)
    }

    /// Looks up a group, falling back to a light group: one named `%LMQ%…`, of which only the offsets are stored. MQTT
    /// has one per client.
    pub(crate) fn get_or_light(&self, name: &str, config: &LiveConfig) -> Option<Arc<Group>> {
        self.get(name).or_else(|| {
            let is_light = light_queue::is_light(name)
                && light_queue::validate(name).is_ok()
                && require_light_queues(&config.get()).is_ok();
            is_light.then(|| Arc::new(Group::light(name)))
        })
    }

    /// Whether this group's offsets may be proposed. A light group needs no creation, so it may resume once its deletion ends.
    pub(crate) fn accepts_offsets(&self, group: &str) -> bool {
        let in_flight = self.deletions.in_flight(group);
        in_flight.is_none_or(|in_flight| {
            in_flight == 0 && (self.get(group).is_some() || light_queue::is_light(group))
        })
    }
}

impl Table for GroupTable {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let change = decode(TABLE, change)?;
        self.groups.write().apply(&change, self.limit);
        Ok(match change {
            GroupChange::Delete { group, .. } => vec![Effect::GroupDeleted { group }],
            GroupChange::Put { .. } | GroupChange::Create { .. } | GroupChange::Forbid { .. } => Vec::new(),
        })
    }

    fn snapshot(&self) -> Vec<u8> {
        self.groups.read().body().to_json().to_vec()
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        self.replace(snapshot).map(drop)
    }

    fn new_shadow_for_snapshots(&self) -> Option<Arc<dyn Table>> {
        Some(Arc::new(Self::new(self.limit)))
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

impl TableFile for GroupTable {
    fn name(&self) -> &'static str {
        "subscriptionGroup.json"
    }

    fn slave_sync_request_code(&self) -> Option<RequestCode> {
        Some(RequestCode::GetAllSubscriptionGroupConfig)
    }

    fn persistence(&self) -> Persistence {
        Persistence::WriteAhead
    }

    fn text_after_changes(&self, changes: &[&[u8]]) -> Result<Option<Vec<u8>>, StateError> {
        let mut groups = self.groups.read().clone();
        let before = groups.version;
        for change in changes {
            groups.apply(&decode(TABLE, change)?, self.limit);
        }
        Ok((groups.version != before).then(|| pretty(&groups.body().to_json())))
    }

    fn text(&self) -> Vec<u8> {
        pretty(&self.snapshot())
    }

    fn revision(&self) -> u64 {
        self.groups.read().version.counter.unsigned_abs()
    }

    fn load(&self, text: &[u8]) -> Result<bool, StateError> {
        self.replace(text)
    }
}

/// The groups that every broker has. Source: RocketMQ `SubscriptionGroupManager.init`.
const SYSTEM_GROUPS: [&str; 7] = [
    "TOOLS_CONSUMER",
    "FILTERSRV_CONSUMER",
    "SELF_TEST_C_GROUP",
    "CID_ONS-HTTP-PROXY",
    "CID_ONSAPI_PULL",
    "CID_ONSAPI_PERMISSION",
    "CID_ONSAPI_OWNER",
];

/// The configurations of the groups that every broker has.
pub fn system_groups() -> Vec<SubscriptionGroupConfig> {
    let named = |name: &str| SubscriptionGroupConfig {
        group_name: name.into(),
        ..SubscriptionGroupConfig::default()
    };
    SYSTEM_GROUPS.map(named).into()
}

/// Whether a group belongs to tools or to the broker, and to no application.
pub(crate) fn is_system_group(name: &str) -> bool {
    name.starts_with(protocol::topic::SYSTEM_GROUP_PREFIX) || SYSTEM_GROUPS.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: ChangeStamp = ChangeStamp { at_ms: 5, term: 0 };

    fn apply(table: &GroupTable, change: GroupChange) {
        table.apply(&Change::from(change).bytes).unwrap();
    }

    #[test]
    fn the_bans_of_rocketmq_and_of_earlier_releases_hold() {
        let table = GroupTable::new(10);
        table
            .replace(br#"{"forbiddenTable":{"G":{"Java":4,"Old":1,"Write":2}},"subscriptionGroupTable":{}}"#)
            .unwrap();
        assert_eq!(
            ["Java", "Old", "Write"].map(|topic| table.read().is_forbidden("G", topic)),
            [true, true, false]
        );
    }

    #[test]
    fn a_ban_is_removed_with_its_group_or_when_the_topic_is_allowed_again() {
        let table = GroupTable::new(100);
        let forbid = |bits| GroupChange::Forbid { group: "G".into(), topic: "T".into(), bits, stamp: STAMP };
        apply(&table, GroupChange::Create { configs: system_groups(), stamp: STAMP, limit: None });
        apply(&table, forbid(1));
        assert!(table.read().is_forbidden("G", "T"));
        assert!(!table.read().is_forbidden("G", "U"));
        apply(&table, forbid(0));
        assert!(table.read().forbidden.is_empty());
        apply(&table, forbid(1));
        apply(&table, GroupChange::Delete { group: "G".into(), stamp: STAMP });
        assert!(!table.read().is_forbidden("G", "T"));
        assert_eq!(table.revision(), 5);
    }

    #[test]
    fn a_repeated_configuration_changes_nothing() {
        let table = GroupTable::new(100);
        for _ in 0..2 {
            apply(&table, GroupChange::Put { configs: system_groups(), stamp: STAMP, limit: None });
        }
        assert_eq!(table.revision(), 1);
        assert!(table.get("TOOLS_CONSUMER").is_some());
        let copy = GroupTable::new(100);
        copy.restore(&table.snapshot()).unwrap();
        assert_eq!(copy.read().body(), table.read().body());
    }
}
