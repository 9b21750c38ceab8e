//! Static topics: maps a topic's logical queues to this broker's physical queues (docs/adr/0047-static-topics.md).
//! No I/O.
//!
//! Invariant: a logical queue is one physical queue from offset 0 on, so only queue ids are translated, never offsets.
//! Source of the JSON forms: RocketMQ `TopicQueueMappingDetail`, `TopicQueueMappingInfo`, `LogicQueueMappingItem`.

use std::collections::{BTreeMap, BTreeSet};

use protocol::body::TopicConfig;
use protocol::json::Value;
use protocol::{RemotingCommand, broker_name};
use serde::{Deserialize, Serialize};

/// The topic attribute that holds the mapping. Only UPDATE_AND_CREATE_STATIC_TOPIC sets it.
pub const ATTRIBUTE: &str = "static.mapping";
/// The maximum number of logical queues per topic. A name server refuses a whole registration that has a mapping of more than 64
/// KiB.
pub const QUEUES_MAX: i32 = 1_024;
/// The maximum number of static topics per broker. A name server rejects a registration that takes its total beyond 4,096.
pub const TOPICS_MAX: usize = 256;

/// The first client version that reads the mappings in routes. Source: RocketMQ `MQVersion.V5_0_0`.
const STATIC_TOPIC_CLIENT_VERSION: i32 = 413;
const SCOPE_BYTES_MAX: usize = 127;

/// The part of a static topic that one broker has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueMapping {
    /// Grows with each change of the topic.
    pub epoch: i64,
    /// Names the set of brokers that share the logical queues.
    pub scope: String,
    /// The number of logical queues on all brokers.
    pub total: i32,
    /// Logical queue → physical queue.
    pub queues: BTreeMap<i32, i32>,
}

/// Why a mapping is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum MappingError {
    #[error("its mapping has no valid {0}")]
    Malformed(&'static str),
    #[error(
        "logical queue {0} moves between brokers, and remapping is not supported; create a new static topic on the target brokers"
    )]
    Remapped(i32),
    #[error("it has {0} logical queues, expected 1 to {QUEUES_MAX}")]
    Queues(i64),
    #[error("the broker has {TOPICS_MAX} static topics already; delete one")]
    Topics,
    #[error("epoch {new} is older than {known}; read the mapping again")]
    Epoch { new: i64, known: i64 },
    #[error("its scope is {0}, and cannot be changed")]
    Scope(String),
    #[error("the mapping is for broker {0}; send it there")]
    OtherBroker(String),
}

impl QueueMapping {
    /// The mapping of a topic, if it is static.
    pub fn of(config: &TopicConfig) -> Option<Self> {
        serde_json::from_str(config.attributes.get(ATTRIBUTE)?).ok()
    }

    /// Stores this mapping in the topic's attributes.
    pub fn store_in_topic(&self, config: &mut TopicConfig) {
        let text = serde_json::to_string(self).expect("numbers and strings always serialize");
        config.attributes.insert(ATTRIBUTE.to_owned(), text);
    }

    /// Reads RocketMQ's `TopicQueueMappingDetail`.
    pub fn from_detail(detail: &Value) -> Result<Self, MappingError> {
        let number =
            |of: &Value, name| of.field(name).and_then(Value::as_i64).ok_or(MappingError::Malformed(name));
        let total = number(detail, "totalQueues")?;
        let total = id_in_range(total, QUEUES_MAX + 1)
            .filter(|total| *total > 0)
            .ok_or(MappingError::Queues(total))?;
        let scope =
            detail.field("scope").and_then(Value::as_str).filter(|scope| scope.len() <= SCOPE_BYTES_MAX);
        let scope = scope.ok_or(MappingError::Malformed("scope"))?.to_owned();
        let mut queues = BTreeMap::new();
        for (logical, items) in members(detail.field("hostedQueues")) {
            let logical = logical.as_i64().and_then(|id| id_in_range(id, total));
            let (Some(logical), Value::Array(items)) = (logical, items) else {
                return Err(MappingError::Malformed("hostedQueues"));
            };
            let [item] = items.as_slice() else { return Err(MappingError::Remapped(logical)) };
            let is_from_start = number(item, "logicOffset")? == 0 && number(item, "startOffset")? == 0;
            if !is_from_start || item.field("bname") != detail.field("bname") {
                return Err(MappingError::Remapped(logical));
            }
            let physical = id_in_range(number(item, "queueId")?, protocol::topic::QUEUES_MAX);
            queues.insert(logical, physical.ok_or(MappingError::Malformed("queueId"))?);
        }
        Self { epoch: number(detail, "epoch")?, scope, total, queues }.checked()
    }

    /// Merges this mapping with its predecessor `known`. Queues are never removed: one that only `known` has is retained.
    pub fn after(mut self, known: &Self, is_forced: bool) -> Result<Self, MappingError> {
        if self.epoch < known.epoch && !is_forced {
            return Err(MappingError::Epoch { new: self.epoch, known: known.epoch });
        }
        if self.scope != known.scope {
            return Err(MappingError::Scope(known.scope.clone()));
        }
        for (&logical, &physical) in &known.queues {
            if *self.queues.entry(logical).or_insert(physical) != physical {
                return Err(MappingError::Remapped(logical));
            }
        }
        self.total = self.total.max(known.total);
        self.checked()
    }

    /// The logical queue that maps to this physical one.
    pub fn logical(&self, physical: i32) -> Option<i32> {
        self.queues.iter().find(|(_, known)| **known == physical).map(|(logical, _)| *logical)
    }

    /// RocketMQ's `TopicQueueMappingInfo`, for name servers.
    pub fn info(&self, topic: &str, broker: &str) -> Value {
        Value::Object(self.info_members(topic, broker))
    }

    /// RocketMQ's `TopicQueueMappingDetail`, for its tools and its broker.
    pub fn detail(&self, topic: &str, broker: &str) -> Value {
        let item = |physical: i32| {
            let numbers = [
                ("endOffset", -1),
                ("gen", 0),
                ("logicOffset", 0),
                ("queueId", physical),
                ("startOffset", 0),
                ("timeOfEnd", -1),
                ("timeOfStart", -1),
            ];
            let numbers = numbers.map(|(name, number)| (text(name), Value::Integer(number.into())));
            Value::Array(vec![Value::Object(
                [(text("bname"), text(broker))].into_iter().chain(numbers).collect(),
            )])
        };
        let mut members = self.info_members(topic, broker);
        members.push((text("hostedQueues"), self.by_logical_queue(item)));
        Value::Object(members)
    }

    fn info_members(&self, topic: &str, broker: &str) -> Vec<(Value, Value)> {
        vec![
            (text("bname"), text(broker)),
            (text("currIdMap"), self.by_logical_queue(|physical| Value::Integer(physical.into()))),
            (text("dirty"), Value::Bool(false)),
            (text("epoch"), Value::Integer(self.epoch)),
            (text("scope"), text(&self.scope)),
            (text("topic"), text(topic)),
            (text("totalQueues"), Value::Integer(self.total.into())),
        ]
    }

    /// A JSON object keyed by logical queue. The keys are quoted, because some clients read only standard JSON.
    fn by_logical_queue(&self, value: impl Fn(i32) -> Value) -> Value {
        let member =
            |(logical, physical): (&i32, &i32)| (Value::String(logical.to_string()), value(*physical));
        Value::Object(self.queues.iter().map(member).collect())
    }

    /// Rejects two logical queues in one physical queue: they would share its consumer offsets.
    fn checked(self) -> Result<Self, MappingError> {
        let physical: BTreeSet<_> = self.queues.values().collect();
        if physical.len() == self.queues.len() { Ok(self) } else { Err(MappingError::Malformed("queueId")) }
    }
}

/// Whether a request to read a queue, or about its offsets, names a logical queue.
pub fn reads_logical_queue(request: &RemotingCommand) -> bool {
    let name = request.ext_fields.get_bytes(broker_name::FIELD);
    name.is_some_and(|name| name.starts_with(broker_name::LOGICAL_PREFIX.as_bytes()))
}

/// Whether a send to a static topic names a logical queue. The broker name cannot tell: a send has the real one or none. Older
/// clients see physical queues in routes. Newer clients address a physical queue with `lo=false`, as RocketMQ's brokers do among
/// themselves.
pub fn sends_to_logical_queue(request: &RemotingCommand) -> bool {
    request.version >= STATIC_TOPIC_CLIENT_VERSION && request.ext_fields.get("lo") != Some("false")
}

/// The members of a JSON object; empty for any other value.
pub fn members(object: Option<&Value>) -> &[(Value, Value)] {
    match object {
        Some(Value::Object(members)) => members,
        _ => &[],
    }
}

fn text(text: &str) -> Value {
    Value::String(text.to_owned())
}

fn id_in_range(id: i64, end: i32) -> Option<i32> {
    i32::try_from(id).ok().filter(|id| (0..end).contains(id))
}

#[cfg(test)]
mod tests {
    use protocol::json::{Json, parse};

    use super::*;

    /// What `mqadmin updateStaticTopic` of RocketMQ 5.0.0 sends.
    const DETAIL: &str = r#"{"bname":"a","currIdMap":{},"dirty":false,"epoch":7,"hostedQueues":{
        1:[{"bname":"a","endOffset":-1,"gen":0,"logicOffset":0,"queueId":0,"startOffset":0,"timeOfEnd":-1,"timeOfStart":-1}],
        3:[{"bname":"a","endOffset":-1,"gen":0,"logicOffset":0,"queueId":1,"startOffset":0,"timeOfEnd":-1,"timeOfStart":-1}]
        },"scope":"__global__","topic":"T","totalQueues":5}"#;

    fn read(text: &str) -> Result<QueueMapping, MappingError> {
        QueueMapping::from_detail(&parse(text.as_bytes()).unwrap())
    }

    #[test]
    fn a_mapping_is_the_same_as_an_attribute_and_in_rocketmqs_form() {
        let mapping = read(DETAIL).unwrap();
        assert_eq!((mapping.epoch, mapping.total, &mapping.queues), (7, 5, &[(1, 0), (3, 1)].into()));
        assert_eq!((mapping.logical(1), mapping.logical(2)), (Some(3), None));
        let mut config = TopicConfig::new("T", 2, 2, 6);
        mapping.store_in_topic(&mut config);
        assert_eq!(QueueMapping::of(&config).as_ref(), Some(&mapping));
        assert_eq!(QueueMapping::from_detail(&mapping.detail("T", "a")), Ok(mapping));
    }

    #[test]
    fn a_queue_that_was_or_will_be_elsewhere_is_refused() {
        for (old, new) in [
            (r#"1:[{"bname":"a""#, r#"1:[{"bname":"b"},{"bname":"a""#),
            (r#"1:[{"bname":"a""#, r#"1:[{"bname":"b""#),
            (r#""logicOffset":0,"queueId":0"#, r#""logicOffset":10000,"queueId":0"#),
        ] {
            assert_eq!(read(&DETAIL.replace(old, new)), Err(MappingError::Remapped(1)), "{new}");
        }
    }

    #[test]
    fn numbers_out_of_range_and_shared_queues_are_refused() {
        let changed = |old, new| read(&DETAIL.replace(old, new));
        assert_eq!(changed(r#"Queues":5"#, r#"Queues":1025"#), Err(MappingError::Queues(1025)));
        assert_eq!(changed(r#"Queues":5"#, r#"Queues":3"#), Err(MappingError::Malformed("hostedQueues")));
        assert_eq!(changed(r#""queueId":1"#, r#""queueId":0"#), Err(MappingError::Malformed("queueId")));
        assert_eq!(changed(r#""queueId":1"#, r#""queueId":-1"#), Err(MappingError::Malformed("queueId")));
    }

    #[test]
    fn a_later_mapping_adds_queues_and_moves_none() {
        let known = read(DETAIL).unwrap();
        let next = |epoch, queues: &[(i32, i32)]| QueueMapping {
            epoch,
            total: 7,
            queues: queues.iter().copied().collect(),
            ..known.clone()
        };
        assert_eq!(next(8, &[(5, 2)]).after(&known, false), Ok(next(8, &[(1, 0), (3, 1), (5, 2)])));
        assert_eq!(next(6, &[]).after(&known, false), Err(MappingError::Epoch { new: 6, known: 7 }));
        assert_eq!(next(8, &[(1, 2)]).after(&known, true), Err(MappingError::Remapped(1)));
        assert_eq!(next(8, &[(5, 0)]).after(&known, true), Err(MappingError::Malformed("queueId")));
    }

    #[test]
    fn the_largest_mapping_fits_into_a_registration() {
        let queues = (0..QUEUES_MAX).map(|logical| (logical, 60_000 + logical)).collect();
        let largest =
            QueueMapping { epoch: i64::MIN, scope: "\0".repeat(SCOPE_BYTES_MAX), total: QUEUES_MAX, queues };
        assert!(largest.info(&"T".repeat(255), &"b".repeat(512)).to_json().len() < 64 << 10);
    }
}
