//! Counts what a broker of RocketMQ can still deliver, from RocketMQ's own requests (docs/adr/0066-drain.md).
//!
//! Always true: a count errs on the high side, and what RocketMQ does not report holds the drain back like a message.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::Context;
use diagnostics::{Consumer, GroupLag, GroupsByTopic, Undelivered};
use protocol::body::{BrokerData, ConsumerConnection, MessageModel};
use protocol::{tags, topic};

use super::make::{Make, number, status};
use super::neighbours::Holdings;
use super::queues::{self, Queues, lag};
use super::timers::Timers;
use super::{PERMISSION, go, slaves_of};
use crate::doctor::words::several;
use crate::error::AdminError;
use crate::groups;
use crate::overlap::Lookups;
use crate::session::Session;
use crate::topics::is_static;

/// The group whose offset is that of the first half message that RocketMQ may still check. Source: RocketMQ
/// `MixAll.CID_SYS_RMQ_TRANS`.
const TRANSACTION_GROUP: &str = "CID_RMQ_SYS_TRANS";
/// Source: RocketMQ 5.5.0 `TopicValidator`.
const HALF_TOPIC_OF_ROCKSDB: &str = "RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC";
/// The tag of a record in the revive log that stands for popped messages. Source: RocketMQ `PopAckConstants.CK_TAG`.
pub(super) const CHECKPOINT_TAG: &str = "ck";

/// A closed RocketMQ refuses dead letters.
pub(super) const DEAD_LETTERS_HINT: &str =
    ". If a message keeps failing, run addBroker, wait for its dead letter, and drain again";

/// The responses from which one count is made.
struct Facts<'a> {
    session: &'a Session,
    own: Holdings,
    status: BTreeMap<String, String>,
    /// By topic, those of the system included.
    queues: BTreeMap<String, Queues>,
    /// By group, if it is online.
    consumers: BTreeMap<String, ConsumerConnection>,
}

/// What a broker says about its consumers.
#[derive(Default)]
pub(super) struct Consumers {
    /// The groups of [`go::groups`].
    pub of_go: BTreeSet<String>,
    /// By `topic@group` and queue.
    pub offsets: BTreeMap<String, BTreeMap<i32, i64>>,
}

/// The count, a line for each further thing that the drain waits for, and the consumers.
pub(super) async fn count(
    session: &Session,
    address: &str,
    make: Make,
    elsewhere: &GroupsByTopic,
    timers: &mut Timers,
) -> anyhow::Result<(Undelivered, Vec<String>, Consumers)> {
    let facts = Facts::of(session, address).await?;
    let mut left = Vec::new();
    if number(&facts.status, "dispatchBehindBytes")? > 0 {
        left.push("messages that it has stored, and not yet put into their queues".to_owned());
    }
    let halves = queues::one(session, address, topic::TRANSACTION_HALF, 0).await?;
    let halves = lag(&halves, facts.offset(TRANSACTION_GROUP, topic::TRANSACTION_HALF, 0));
    if halves > 0 {
        left.push(format!("up to {}, until its next check", several(halves, "open transaction")));
    }
    if make == Make::RocketMq5 {
        left.extend(timers.left(session, &facts.own).await?);
        left.extend(facts.pops().await?);
    }
    left.extend(facts.unknown());
    let mut counted = facts.lags(elsewhere);
    counted.permission =
        facts.own.permission().with_context(|| format!("it does not report its {PERMISSION}"))?;
    counted.delayed = facts.delayed().await?;
    counted.expired_transactions = facts.messages_in(topic::TRANSACTION_CHECK_MAX_TIME);
    // Last, so that it has grown if a message has moved on during the count. An empty log ends at -1.
    counted.stored = number(&status(session, address).await?, "commitLogMaxOffset")?.max(0).unsigned_abs();
    Ok((counted, left, Consumers { of_go: go::groups(&facts.consumers), offsets: facts.own.offsets }))
}

/// What the stop of a drained broker does to gRPC clients. A broker does not tell whether it has a proxy or such clients.
pub(super) fn notes_on_stop(broker: &BrokerData, make: Make) -> impl Iterator<Item = &'static str> {
    let proxy = "Note: if it runs with --enable-proxy, the endpoint of its gRPC clients ends with it. Before you stop it, restart \
                 them with the endpoint of a RocketMQ proxy that runs by itself. Trireme's endpoint serves them only after the \
                 last broker of RocketMQ has stopped.";
    let slaves = "Note: stop its slaves first. Without their master, they give POP and gRPC consumers old messages again and again.";
    let has_slaves = slaves_of(broker).next().is_some();
    [Some(proxy), has_slaves.then_some(slaves)].into_iter().flatten().filter(move |_| make == Make::RocketMq5)
}

impl<'a> Facts<'a> {
    async fn of(session: &'a Session, address: &str) -> Result<Self, AdminError> {
        let status = status(session, address).await?;
        let own = Holdings::of(session, address).await?;
        // A topic that was shrunk may have messages in queues that it no longer has.
        let mut ids = BTreeMap::<&str, BTreeSet<i32>>::new();
        for (name, config) in own.topics.iter().chain(&own.system_topics) {
            ids.entry(name).or_default().extend(0..config.read_queue_nums);
        }
        for (key, offsets) in &own.offsets {
            if let Some(ids) = key.split_once('@').and_then(|(name, _)| ids.get_mut(name)) {
                ids.extend(offsets.keys());
            }
        }
        let lookups =
            Lookups::new(session, &ids, |(name, ids)| queues::of(session, address, name, ids.clone()));
        let found = lookups.all().await?.into_iter();
        let queues = found.map(|((name, _), queues)| ((*name).to_owned(), queues)).collect();
        let consumers = consumers(session, &own).await?;
        Ok(Self { session, own, status, queues, consumers })
    }

    fn offset(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        self.own.offsets.get(&format!("{topic}@{group}"))?.get(&queue).copied()
    }

    fn lag_of(&self, group: &str, topic: &str) -> u64 {
        let queues = self.queues.get(topic).into_iter().flatten();
        queues.map(|(id, queue)| lag(queue, self.offset(group, topic, *id))).sum()
    }

    fn messages_in(&self, topic: &str) -> u64 {
        self.queues.get(topic).into_iter().flatten().map(|(_, queue)| lag(queue, None)).sum()
    }

    /// The part of the count that is about consumer groups.
    fn lags(&self, elsewhere: &GroupsByTopic) -> Undelivered {
        let mut counted = Undelivered::default();
        let mut consuming = elsewhere.clone();
        for (name, group) in self.own.offsets.keys().filter_map(|key| key.split_once('@')) {
            // A deleted group keeps its offsets.
            if self.own.groups.subscription_group_table.contains_key(group) {
                consuming.entry(name.to_owned()).or_default().insert(group.to_owned());
            }
        }
        for (group, members) in &self.consumers {
            let is_broadcasting = members.message_model == Some(MessageModel::Broadcasting);
            for name in members.subscription_table.keys() {
                consuming.entry(name.clone()).or_default().extend((!is_broadcasting).then(|| group.clone()));
            }
            if is_broadcasting {
                counted.broadcasting.insert(group.clone(), broadcasting(members));
            }
        }
        for name in self.own.topics.keys().filter(|name| self.messages_in(name) > 0) {
            if let Some(group) = name.strip_prefix(topic::DLQ_PREFIX) {
                let open = self.lag_of(topic::DEAD_LETTERS_GROUP, name);
                counted.dead_letters.extend((open > 0).then(|| (group.to_owned(), open)));
            } else if !consuming.contains_key(name) {
                match self.group_of_retries(name) {
                    // The group has stopped before its first retry.
                    Some(group) => drop(consuming.insert(name.clone(), [group.clone()].into())),
                    None => drop(counted.unread.insert(name.clone(), self.messages_in(name))),
                }
            }
        }
        for (name, groups) in consuming.iter().filter(|(name, _)| !topic::is_internal(name)) {
            let lags = groups.iter().map(|group| GroupLag {
                group: group.clone(),
                topic: name.clone(),
                messages: self.lag_of(group, name),
                is_online: self.consumers.contains_key(group),
            });
            counted.lags.extend(lags.filter(|lag| lag.messages > 0));
        }
        counted
    }

    /// The group that reads this retry topic, unless it was deleted. For POP, a topic name follows the group.
    fn group_of_retries(&self, name: &str) -> Option<&String> {
        let name = name.strip_prefix(topic::RETRY_PREFIX)?;
        let is_rest = |rest: &str| rest.is_empty() || rest.starts_with(['_', '+']);
        let groups = self.own.groups.subscription_group_table.keys();
        groups.filter(|group| name.strip_prefix(*group).is_some_and(is_rest)).max_by_key(|group| group.len())
    }

    /// The status lacks a delay level until RocketMQ has looked at its first message, so the ends are those of the queues.
    async fn delayed(&self) -> anyhow::Result<u64> {
        let levels =
            self.own.settings.get("messageDelayLevel").unwrap_or_default().split_whitespace().count();
        let levels =
            queues::of(self.session, &self.own.address, topic::SCHEDULE, 0..levels.try_into()?).await?;
        let delivered = |id: i32| {
            let offsets = self.status.get(&format!("scheduleMessageOffset_{}", id + 1))?;
            offsets.split_once(',')?.0.parse().ok()
        };
        Ok(levels.iter().map(|(id, queue)| lag(queue, delivered(*id))).sum())
    }

    /// RocketMQ commits the offset of a message when it is popped. A timer then brings a checkpoint into the revive log.
    async fn pops(&self) -> anyhow::Result<Option<String>> {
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

    /// The revive group's offset stays at the last checkpoint, so the acknowledgements after that are no lag.
    async fn has_checkpoint(
        &self,
        name: &str,
        queue_id: i32,
        mut records: Range<i64>,
    ) -> anyhow::Result<bool> {
        while !records.is_empty() {
            let units = queues::units(self.session, &self.own.address, name, queue_id, records.start).await?;
            if units.iter().any(|unit| unit.tags_code == tags::tags_code(CHECKPOINT_TAG)) {
                return Ok(true);
            }
            records.start += i64::try_from(units.len())?;
        }
        Ok(false)
    }

    /// A line for each kind of message that it may have, and that no request counts.
    fn unknown(&self) -> Vec<String> {
        let is_on = |key| self.own.settings.get(key) == Some("true");
        let mut kinds = Vec::new();
        if is_on("popConsumerKVServiceInit") {
            kinds.push(
                "popped messages in RocksDB: set popConsumerKVServiceEnable=false, run RocketMQ's mqadmin exportPopRecord, and then \
                 set popConsumerKVServiceInit=false"
                    .to_owned(),
            );
        }
        if self.messages_in(HALF_TOPIC_OF_ROCKSDB) > 0 {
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
        let topics = self.own.topics.iter();
        let statics = topics.filter(|(name, config)| is_static(config) && self.messages_in(name) > 0);
        kinds.extend(statics.map(|(name, _)| {
            format!("messages of the static topic {name}: delete it there when its consumers have finished")
        }));
        kinds.iter().map(|kind| format!("an unknown number of {kind}")).collect()
    }
}

/// The members of each group that is online. The broker does not see those behind a proxy.
pub(super) async fn consumers(
    session: &Session,
    own: &Holdings,
) -> Result<BTreeMap<String, ConsumerConnection>, AdminError> {
    let found = groups::connections_at(session, &own.address, &own.groups).await?;
    Ok(found.into_iter().filter_map(|(group, members)| Some((group, members?))).collect())
}

/// RocketMQ keeps one set of subscriptions for all members of a group.
fn broadcasting(members: &ConsumerConnection) -> Vec<Consumer> {
    let subscriptions =
        members.subscription_table.iter().map(|(name, data)| (name.clone(), data.sub_string.clone()));
    let consumers = members.connection_set.iter().map(|connection| Consumer {
        id: connection.client_id.clone(),
        subscriptions: subscriptions.clone().collect(),
        ..Consumer::default()
    });
    consumers.collect()
}
