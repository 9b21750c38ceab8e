//! The rule: once a consumer group has begun a topic, it gets every later message, in every queue and on every broker name.
//!
//! Always true: a group passes only messages before a mark, and a mark is set only while the group has begun on no name. Without a mark,
//! a queue in which the group has no offset begins at its first message. A first offset replaces no other one.

use std::sync::Arc;

use parking_lot::Mutex;
use protocol::body::ConsumeFromWhere;
use protocol::{RemotingCommand, light, topic};
use runtime::of_process;
use store::MessageStore;
use tokio::runtime::Handle;

use super::marks::Marks;
use super::other_names::{Failure, OtherNames};
use super::steps::{
    ASKS_TOO, AT_END, AT_LAST, BEGIN, HAS_BEGUN, LOG_END, MARK, MARKED_WITHIN, mark_if_new, step_request,
};
use crate::config::Config;
use crate::consumer_group::{GroupTable, is_system_group};
use crate::consumer_offset::Consumer;
use crate::log::LogError;
use crate::request::{Answer, Caller, signed, success};
use crate::store_config::read_limits;
use crate::topic::{Topic, TopicWriter};

/// Where a new group wants to begin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// At the first message.
    First,
    /// At the last message before its mark. Source: RocketMQ `PopMessageProcessor.getInitOffset`.
    Last,
    /// At its mark.
    End,
}

impl Place {
    /// What a push consumer's heartbeat says; `None` for a time, which it does not name.
    pub(crate) fn of(from: ConsumeFromWhere) -> Option<Self> {
        match from {
            ConsumeFromWhere::ConsumeFromFirstOffset | ConsumeFromWhere::ConsumeFromMinOffset => {
                Some(Self::First)
            }
            ConsumeFromWhere::ConsumeFromTimestamp => None,
            _ => Some(Self::End),
        }
    }
}

/// Decides where groups begin the topics of one broker name.
#[derive(Debug)]
pub(crate) struct Beginnings {
    topics: Arc<TopicWriter>,
    groups: Arc<GroupTable>,
    others: Arc<OtherNames>,
    marks: Mutex<Marks>,
    /// Runs what no request waits for.
    tasks: Handle,
}

impl Beginnings {
    pub(crate) fn new(
        topics: Arc<TopicWriter>,
        groups: Arc<GroupTable>,
        others: Arc<OtherNames>,
    ) -> Arc<Self> {
        Arc::new(Self { topics, groups, others, marks: Mutex::default(), tasks: Handle::current() })
    }

    /// Whether the other broker names have to be asked before the group may begin here.
    pub(crate) fn is_undecided(&self, group: &str, topic: &str) -> bool {
        !self.topics.offsets.has_any(group, topic)
            && !self.marks.lock().is_fresh(group, topic, self.topics.runtime.now())
    }

    /// Whether the rule holds for a group and a topic. Tools keep no position, and clients read retries and light queues from their
    /// first messages.
    pub(crate) fn covers(&self, group: &str, name: &str) -> bool {
        !is_system_group(group)
            && !topic::is_retry(name)
            && !light::is_light(name)
            && self.topics.table.get(name).is_some()
    }

    /// Has all broker names of the topic mark the ends of their logs, if the group has begun on none.
    pub(crate) async fn decide(&self, group: &str, topic: &str) {
        let now = self.topics.runtime.now();
        if !self.covers(group, topic) {
            return self.marks.lock().add(group, topic, self.topics.store.applied(), now);
        }
        let round = self.marks.lock().round(group, topic, now);
        let ask = async || {
            let _unmarked_in_doubt = tokio::time::timeout(MARKED_WITHIN, self.ask_names(group, topic)).await;
            if self.is_undecided(group, topic) {
                tracing::info!(
                    group,
                    topic,
                    "a consumer group has begun on another broker name, or a broker name or name server does not respond; \
                     it passes no message here on a guess"
                );
            }
        };
        round.get_or_init(ask).await;
    }

    /// Where a pull consumer begins a queue in which its group has no offset. With `None` it chooses, and the end that it then asks for
    /// is that of the mark.
    pub(crate) fn offset_for(&self, Consumer { group, topic, queue, caller }: Consumer<'_>) -> Option<i64> {
        let TopicWriter { table, offsets, store, config, runtime, .. } = &*self.topics;
        // The order matters: a beginning notes the offsets, and then removes its mark.
        let mark = self.marks.lock().get(group, topic);
        if let Some(noted) = offsets.newest(group, topic, queue) {
            return Some(noted);
        }
        let exists = store.find_queue(topic, queue).is_some() || table.get(topic).is_some();
        if exists && is_young(store, &config.get(), topic, queue) {
            return Some(0);
        }
        if !self.covers(group, topic) {
            return None;
        }
        let Some(position) = mark else { return Some(signed(store.min_offset(topic, queue))) };
        let end = signed(self.end_at(position, topic, queue));
        self.marks.lock().add_end(caller.address(), (topic, queue), end, runtime.now());
        None
    }

    /// The response to a client that asks for the end of a queue, or for a time, where the queue has `offset`.
    pub(crate) fn limit_asked(&self, caller: &Caller, queue: (&str, u32), offset: i64) -> i64 {
        let end = self.marks.lock().take_end(caller.address(), queue, self.topics.runtime.now());
        end.map_or(offset, |end| end.min(offset))
    }

    /// The offset at which a group would begin a queue with [`Place::End`], while it has a mark.
    pub(crate) fn marked_end(&self, group: &str, topic: &str, queue: u32) -> Option<i64> {
        let mark = self.marks.lock().get(group, topic)?;
        Some(self.first_offset(Place::End, Some(mark), topic, queue))
    }

    /// Gives the group an offset in each queue in which it has none, here and on the other names that have a mark.
    pub(crate) fn begin(&self, group: &str, topic: &Topic, place: Place) {
        let has_mark = self.marks.lock().get(group, topic.name()).is_some();
        self.begin_here(group, topic, place);
        let step = match place {
            Place::First => return,
            Place::Last => AT_LAST,
            Place::End => AT_END,
        };
        if has_mark && self.covers(group, topic.name()) {
            let (others, request) = (Arc::clone(&self.others), step_request(group, topic.name(), step));
            let topic = topic.name().to_owned();
            self.tasks.spawn(of_process(async move {
                for address in others.route(&topic).await?.addresses.into_values() {
                    // A name that misses this asks when a consumer arrives.
                    drop(others.call(&address, request.clone()).await);
                }
                Some(())
            }));
        }
    }

    /// Begins a topic at the end for a consumer that may be assigned none of its queues, unless its group has begun.
    pub(crate) fn begin_unassigned(self: &Arc<Self>, group: &str, topic: String) {
        if self.topics.offsets.has_any(group, &topic) || !self.covers(group, &topic) {
            return;
        }
        let (there, group) = (Arc::clone(self), group.to_owned());
        self.tasks.spawn(of_process(async move {
            if there.is_undecided(&group, &topic) {
                there.decide(&group, &topic).await;
            }
            if let Some(topic) = there.topics.table.get(&topic).filter(|_| there.topics.log.has_lease()) {
                there.begin(&group, &topic, Place::End);
            }
        }));
    }

    /// Whether a new group that wants to begin at this place gets all messages of a queue.
    pub(crate) fn begins_at_first(&self, place: Place, topic: &str, queue: u32) -> bool {
        let config = self.topics.config.get();
        match place {
            Place::First => true,
            Place::Last if !config.broker.pop_young_from_start => false,
            Place::Last | Place::End => is_young(&self.topics.store, &config, topic, queue),
        }
    }

    /// Responds to a notification with [`BEGIN`]. A slave cannot: its copy of the offsets may be old.
    pub(crate) fn respond(&self, request: &RemotingCommand, group: &str, topic: &str) -> Answer {
        let TopicWriter { table, offsets, store, log, runtime, .. } = &*self.topics;
        if !log.has_lease() {
            return Err(LogError::NotLeader { leader: None }.into());
        }
        let (fields, end) = (&request.ext_fields, store.applied());
        let has_begun = offsets.has_any(group, topic);
        match (fields.get(BEGIN), table.get(topic)) {
            (Some(MARK), Some(_)) if !has_begun => {
                let asked: Option<u64> = fields.get(LOG_END).and_then(|position| position.parse().ok());
                self.marks.lock().add(group, topic, asked.map_or(end, |asked| asked.min(end)), runtime.now());
            }
            (Some(AT_END), Some(known)) => self.follow(group, &known, Place::End),
            (Some(AT_LAST), Some(known)) => self.follow(group, &known, Place::Last),
            _ => {}
        }
        let response = success().with_ext(HAS_BEGUN, &has_begun.to_string());
        Ok(response.with_ext(LOG_END, &end.to_string()).with_ext(ASKS_TOO, "true"))
    }

    async fn ask_names(&self, group: &str, topic: &str) {
        let Some(route) = self.others.route(topic).await.filter(|route| !route.lacks_name) else { return };
        let names = Vec::from_iter(route.addresses.into_values().map(Some).chain([None]));
        let call =
            |address: &Option<String>, request| self.ask_name(address.clone(), request, (group, topic));
        mark_if_new(&names, (group, topic), call).await;
    }

    /// Asks the name at an address, or else this one. A name that would begin a remoting group without asking has no say: a new group
    /// may have begun there a moment ago, and would get all old messages here.
    async fn ask_name(
        &self,
        address: Option<String>,
        request: RemotingCommand,
        (group, topic): (&str, &str),
    ) -> Option<RemotingCommand> {
        let Some(address) = address else { return self.respond(&request, group, topic).ok() };
        match self.others.call(&address, request).await {
            Ok(response) if response.ext_fields.contains(ASKS_TOO) => Some(response),
            Ok(_) | Err(Failure::Refused(_)) => Some(success()),
            Err(Failure::Unavailable) => None,
        }
    }

    /// Turns a mark into offsets, which outlast a restart and keep the group's messages from retention.
    fn follow(&self, group: &str, topic: &Topic, place: Place) {
        let has_mark = self.marks.lock().get(group, topic.name()).is_some();
        if has_mark && self.groups.get(group).is_some() {
            self.begin_here(group, topic, place);
        }
    }

    fn begin_here(&self, group: &str, topic: &Topic, place: Place) {
        let (offsets, name) = (&self.topics.offsets, topic.name());
        let mark = self.marks.lock().get(group, name);
        for queue in (0..topic.read_queues()).filter(|queue| offsets.newest(group, name, *queue).is_none()) {
            offsets.note_first(group, name, queue, self.first_offset(place, mark, name, queue));
        }
        self.marks.lock().remove(group, name);
    }

    fn first_offset(&self, place: Place, mark: Option<u64>, topic: &str, queue: u32) -> i64 {
        let TopicWriter { offsets, store, .. } = &*self.topics;
        let min = store.min_offset(topic, queue);
        let Some(position) = mark.filter(|_| !self.begins_at_first(place, topic, queue)) else {
            return signed(min);
        };
        let passed = self.end_at(position, topic, queue).saturating_sub(u64::from(place == Place::Last));
        // The group may have begun before a restore, and have lost its offsets with it.
        let first_new = offsets.first_since_restore(store, topic, queue).unwrap_or(passed);
        signed(passed.min(first_new).max(min))
    }

    /// The end that a queue had at a position of the log; its first offset if that is not known.
    fn end_at(&self, position: u64, topic: &str, queue: u32) -> u64 {
        let store = &self.topics.store;
        let end =
            store.queue_end_at(topic, queue, position).ok().filter(|_| position >= store.commit_log_min());
        end.unwrap_or_else(|| store.min_offset(topic, queue))
    }
}

/// Whether a queue holds all messages that it ever had, and the first one is recent.
pub(crate) fn is_young(store: &MessageStore, config: &Config, topic: &str, queue: u32) -> bool {
    let readable = store.min_offset(topic, queue);
    let Some(queue) = store.find_queue(topic, queue) else { return true };
    // Messages in flight during the deletion of a topic make the next queue of that name begin above 0.
    let min = queue.min_offset();
    let has_expired =
        |before| queue.unit(before).is_ok_and(|unit| unit.is_some_and(|unit| unit.is_message()));
    if readable < min || min.checked_sub(1).is_some_and(has_expired) {
        return false;
    }
    // Messages this near to the end of the log are assumed to be in memory.
    let memory_span = read_limits(config).memory_span;
    match queue.unit(min) {
        Ok(Some(unit)) => unit.physical_offset.saturating_add(memory_span) > store.commit_log_max(),
        Ok(None) => queue.max_offset() == 0,
        Err(_) => false,
    }
}
