//! Counts a RocketMQ broker's undelivered messages for `drainBroker`, using only RocketMQ's requests
//! (docs/design/membership.md#draining-a-name).
//!
//! Invariant: a count errs on the high side, and anything that RocketMQ does not report blocks the drain.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::Context;
use diagnostics::{ConsumerFacts, GroupLag, GroupsByTopic, UndeliveredMessages};
use protocol::body::{BrokerData, ConsumerConnection, MessageModel};
use protocol::{tags, topic};

use super::broker_kind::{BrokerKind, fetch_runtime_stats, status_number};
use super::other_brokers::BrokerState;
use super::queues::{self, QueueRanges, lag};
use super::timers::TimerCounter;
use super::{PERMISSION_KEY, go_consumers, slave_addresses};
use crate::concurrency::BatchedLookups;
use crate::doctor::formatting::pluralize;
use crate::error::AdminError;
use crate::groups;
use crate::session::Session;
use crate::topics::is_static;

/// The system group whose offset points to the first half message that RocketMQ may still check. Source: RocketMQ
/// `MixAll.CID_SYS_RMQ_TRANS`.
const TRANSACTION_GROUP: &str = "CID_RMQ_SYS_TRANS";
/// Source: RocketMQ 5.5.0 `TopicValidator`.
const ROCKSDB_HALF_TOPIC: &str = "RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC";
/// The tag of a checkpoint: the revive log's record of popped messages. Source: RocketMQ `PopAckConstants.CK_TAG`.
pub(super) const CHECKPOINT_TAG: &str = "ck";

/// Advice for messages that keep failing: a RocketMQ broker that is closed to producers refuses dead letters.
pub(super) const DEAD_LETTERS_HINT: &str =
    ". If a message keeps failing, run addBroker, wait for its dead letter, and drain again";

struct RocketMqFacts<'a> {
    session: &'a Session,
    state: BrokerState,
    status: BTreeMap<String, String>,
    /// By topic, including system topics.
    queues: BTreeMap<String, QueueRanges>,
    /// By group, if it is online.
    consumers: BTreeMap<String, ConsumerConnection>,
}

#[derive(Default)]
pub(super) struct ConsumerState {
    /// The groups with Go remoting consumers, from [`go_consumers::groups`].
    pub go_groups: BTreeSet<String>,
    /// By `topic@group` and queue.
    pub offsets: BTreeMap<String, BTreeMap<i32, i64>>,
}

/// Returns the count, a line for each other thing that the drain waits for, and the consumers. `elsewhere` has the groups
/// that consume each topic on the other broker names.
pub(super) async fn count(
    session: &Session,
    address: &str,
    broker_kind: BrokerKind,
    elsewhere: &GroupsByTopic,
    timers: &mut TimerCounter,
) -> anyhow::Result<(UndeliveredMessages, Vec<String>, ConsumerState)> {
    let facts = RocketMqFacts::fetch(session, address).await?;
    let mut remaining = Vec::new();
    if status_number(&facts.status, "dispatchBehindBytes")? > 0 {
        remaining.push("messages that it has stored, and not yet dispatched to their queues".to_owned());
    }
    let half_messages = queues::fetch_range(session, address, topic::TRANSACTION_HALF, 0).await?;
    let half_messages = lag(&half_messages, facts.offset(TRANSACTION_GROUP, topic::TRANSACTION_HALF, 0));
    if half_messages > 0 {
        remaining
            .push(format!("up to {}, until its next check", pluralize(half_messages, "open transaction")));
    }
    if broker_kind == BrokerKind::RocketMq5 {
        remaining.extend(timers.pending_timers_line(session, &facts.state).await?);
        remaining.extend(facts.pending_pops_line().await?);
    }
    remaining.extend(facts.uncountable_lines());
    let mut undelivered = facts.lags(elsewhere);
    undelivered.permission =
        facts.state.permission().with_context(|| format!("it does not report its {PERMISSION_KEY}"))?;
    undelivered.delayed = facts.count_delayed().await?;
    undelivered.expired_transactions = facts.message_count(topic::TRANSACTION_CHECK_MAX_TIME);
    // Read this last, so that it has grown if a message moved to another topic during the count. An empty log ends at
    // -1.
    undelivered.stored = status_number(&fetch_runtime_stats(session, address).await?, "commitLogMaxOffset")?
        .max(0)
        .unsigned_abs();
    Ok((
        undelivered,
        remaining,
        ConsumerState { go_groups: go_consumers::groups(&facts.consumers), offsets: facts.state.offsets },
    ))
}

/// Warnings about what stopping a drained broker does to gRPC clients. A broker does not report whether it has a proxy
/// or such clients.
pub(super) fn shutdown_warnings(
    broker: &BrokerData,
    broker_kind: BrokerKind,
) -> impl Iterator<Item = &'static str> {
    let proxy = "Note: if it runs with --enable-proxy, the endpoint of its gRPC clients stops with it. Before you stop it, restart \
                 them with the endpoint of a standalone RocketMQ proxy. Trireme's endpoint serves them only after the \
                 last RocketMQ broker has stopped.";
    let slaves = "Note: stop its slaves first. Without their master, they keep redelivering old messages to POP and gRPC consumers.";
    let has_slaves = slave_addresses(broker).next().is_some();
    [Some(proxy), has_slaves.then_some(slaves)]
        .into_iter()
        .flatten()
        .filter(move |_| broker_kind == BrokerKind::RocketMq5)
}

impl<'a> RocketMqFacts<'a> {
    async fn fetch(session: &'a Session, address: &str) -> Result<Self, AdminError> {
        let status = fetch_runtime_stats(session, address).await?;
        let state = BrokerState::fetch(session, address).await?;
        // A topic that was shrunk may have messages in queues that it no longer has.
        let mut ids = BTreeMap::<&str, BTreeSet<i32>>::new();
        for (name, config) in state.topics.iter().chain(&state.system_topics) {
            ids.entry(name).or_default().extend(0..config.read_queue_nums);
        }
        for (key, offsets) in &state.offsets {
            if let Some(ids) = key.split_once('@').and_then(|(name, _)| ids.get_mut(name)) {
                ids.extend(offsets.keys());
            }
        }
        let lookups = BatchedLookups::new(session, &ids, |(name, ids)| {
            queues::fetch_ranges(session, address, name, ids.clone())
        });
        let found = lookups.try_collect().await?.into_iter();
        let queues = found.map(|((name, _), queues)| ((*name).to_owned(), queues)).collect();
        let consumers = consumers(session, &state).await?;
        Ok(Self { session, state, status, queues, consumers })
    }

    fn offset(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        self.state.offsets.get(&format!("{topic}@{group}"))?.get(&queue).copied()
    }

    fn group_lag(&self, group: &str, topic: &str) -> u64 {
        let queues = self.queues.get(topic).into_iter().flatten();
        queues.map(|(id, queue)| lag(queue, self.offset(group, topic, *id))).sum()
    }

    fn message_count(&self, topic: &str) -> u64 {
        self.queues.get(topic).into_iter().flatten().map(|(_, queue)| lag(queue, None)).sum()
    }

    /// Counts the consumer groups' lags, the dead letters, and the messages that no group consumes.
    fn lags(&self, elsewhere: &GroupsByTopic) -> UndeliveredMessages {
        let mut undelivered = UndeliveredMessages::default();
        let mut groups_by_topic = elsewhere.clone();
        for (name, group) in self.state.offsets.keys().filter_map(|key| key.split_once('@')) {
            // A deleted group keeps its offsets.
            if self.state.groups.subscription_group_table.contains_key(group) {
                groups_by_topic.entry(name.to_owned()).or_default().insert(group.to_owned());
            }
        }
        for (group, members) in &self.consumers {
            let is_broadcasting = members.message_model == Some(MessageModel::Broadcasting);
            for name in members.subscription_table.keys() {
                groups_by_topic
                    .entry(name.clone())
                    .or_default()
                    .extend((!is_broadcasting).then(|| group.clone()));
            }
            if is_broadcasting {
                undelivered.broadcasting.insert(group.clone(), broadcasting_consumers(members));
            }
        }
        for name in self.state.topics.keys().filter(|name| self.message_count(name) > 0) {
            if let Some(group) = name.strip_prefix(topic::DLQ_PREFIX) {
                let open = self.group_lag(topic::DEAD_LETTERS_GROUP, name);
                undelivered.dead_letters.extend((open > 0).then(|| (group.to_owned(), open)));
            } else if !groups_by_topic.contains_key(name) {
                match self.retry_topic_group(name) {
                    // The group has stopped before its first retry.
                    Some(group) => drop(groups_by_topic.insert(name.clone(), [group.clone()].into())),
                    None => drop(undelivered.unread.insert(name.clone(), self.message_count(name))),
                }
            }
        }
        for (name, groups) in groups_by_topic.iter().filter(|(name, _)| !topic::is_internal(name)) {
            let lags = groups.iter().map(|group| GroupLag {
                group: group.clone(),
                topic: name.clone(),
                messages: self.group_lag(group, name),
                is_online: self.consumers.contains_key(group),
            });
            undelivered.lags.extend(lags.filter(|lag| lag.messages > 0));
        }
        undelivered
    }

    /// The group that reads this retry topic, unless it was deleted. For POP, a topic name follows the group.
    fn retry_topic_group(&self, name: &str) -> Option<&String> {
        let name = name.strip_prefix(topic::RETRY_PREFIX)?;
        let is_rest = |rest: &str| rest.is_empty() || rest.starts_with(['_', '+']);
        let groups = self.state.groups.subscription_group_table.keys();
        groups.filter(|group| name.strip_prefix(*group).is_some_and(is_rest)).max_by_key(|group| group.len())
    }

    /// Counts the delayed messages. The status omits a delay level until RocketMQ has read its first message, so the
    /// end offsets come from the queues.
    async fn count_delayed(&self) -> anyhow::Result<u64> {
        let levels =
            self.state.settings.get("messageDelayLevel").unwrap_or_default().split_whitespace().count();
        let levels =
            queues::fetch_ranges(self.session, &self.state.address, topic::SCHEDULE, 0..levels.try_into()?)
                .await?;
        let delivered = |id: i32| {
            let offsets = self.status.get(&format!("scheduleMessageOffset_{}", id + 1))?;
            offsets.split_once(',')?.0.parse().ok()
        };
        Ok(levels.iter().map(|(id, queue)| lag(queue, delivered(*id))).sum())
    }

    /// A line if popped messages may be redelivered. RocketMQ commits a message's offset when it is popped; a timer
    /// later writes a checkpoint to the revive log.
    async fn pending_pops_line(&self) -> anyhow::Result<Option<String>> {
        for (name, queues) in self.queues.iter().filter(|(name, _)| name.starts_with(topic::REVIVE_PREFIX)) {
            for (&id, queue) in queues {
                let next =
                    self.offset(topic::REVIVE_GROUP, name, id).map_or(0, |done| done.saturating_add(1));
                if self.has_checkpoint(name, id, next.max(queue.start)..queue.end).await? {
                    return Ok(Some(format!("popped messages that it may deliver again{DEAD_LETTERS_HINT}")));
                }
            }
        }
        Ok(None)
    }

    /// Whether these revive log records include a checkpoint. The revive group's offset stays at the last checkpoint,
    /// so later acknowledgements are not lag.
    async fn has_checkpoint(
        &self,
        name: &str,
        queue_id: i32,
        mut records: Range<i64>,
    ) -> anyhow::Result<bool> {
        while !records.is_empty() {
            let units =
                queues::fetch_units(self.session, &self.state.address, name, queue_id, records.start).await?;
            if units.iter().any(|unit| unit.tags_code == tags::tags_code(CHECKPOINT_TAG)) {
                return Ok(true);
            }
            records.start += i64::try_from(units.len())?;
        }
        Ok(false)
    }

    /// A line for each kind of message that the broker may have, but no request can count.
    fn uncountable_lines(&self) -> Vec<String> {
        let is_on = |key| self.state.settings.get(key) == Some("true");
        let mut kinds = Vec::new();
        if is_on("popConsumerKVServiceInit") {
            kinds.push(
                "popped messages in RocksDB: set popConsumerKVServiceEnable=false, run RocketMQ's mqadmin exportPopRecord, and then \
                 set popConsumerKVServiceInit=false"
                    .to_owned(),
            );
        }
        if self.message_count(ROCKSDB_HALF_TOPIC) > 0 {
            kinds.push(
                "open transactions in RocksDB: set transWriteOriginTransHalfEnable=true, and wait until the older ones have expired"
                    .to_owned(),
            );
        }
        if is_on("enableLmq") {
            kinds.push(
                "messages in light queues and lite topics: set enableLmq=false when their consumers have finished".to_owned(),
            );
        }
        let topics = self.state.topics.iter();
        let statics = topics.filter(|(name, config)| is_static(config) && self.message_count(name) > 0);
        kinds.extend(statics.map(|(name, _)| {
            format!("messages of the static topic {name}: delete it there when its consumers have finished")
        }));
        kinds.iter().map(|kind| format!("an unknown number of {kind}")).collect()
    }
}

/// The members of each group that is online. The broker does not see those behind a proxy.
pub(super) async fn consumers(
    session: &Session,
    state: &BrokerState,
) -> Result<BTreeMap<String, ConsumerConnection>, AdminError> {
    let found = groups::connections_at_broker(session, &state.address, &state.groups).await?;
    Ok(found.into_iter().filter_map(|(group, members)| Some((group, members?))).collect())
}

/// The members of a broadcasting group. All get the same subscriptions, because RocketMQ keeps only one set per group.
fn broadcasting_consumers(members: &ConsumerConnection) -> Vec<ConsumerFacts> {
    let subscriptions =
        members.subscription_table.iter().map(|(name, data)| (name.clone(), data.sub_string.clone()));
    let consumers = members.connection_set.iter().map(|connection| ConsumerFacts {
        id: connection.client_id.clone(),
        subscriptions: subscriptions.clone().collect(),
        ..ConsumerFacts::default()
    });
    consumers.collect()
}
