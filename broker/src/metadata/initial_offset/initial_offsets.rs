//! Chooses the log position at which a consumer group starts on a topic, in agreement with the topic's other broker
//! names.
//!
//! Invariant: once a group has started on any broker name, it is owed every later message in every queue of every
//! broker name. So before a new group gets its first response, each broker records the end of its log as the group's
//! start mark. When the group then consumes, the brokers persist their marks and convert them to offsets. An initial
//! offset never replaces another offset.
//!
//! A *round* is the exchange of requests that sets the marks. An *outage* is a time in which this broker name had no leader.

use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use parking_lot::Mutex;
use protocol::{RemotingCommand, light_queue, topic};
use runtime::inherit_simulated_process;
use store::TimeBoundary;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::catch_up;
use super::peer_brokers::PeerBrokers;
use super::round::{self, GROUP_START_STEP, LOG_END, MARK, ROUND_TIMEOUT, RoundResult};
use super::start_from::{StartFrom, is_first_message_recent};
use super::start_marks::StartMarks;
use crate::log::{LogError, commit_changes, fence};
use crate::metadata::consumer_group::{GroupTable, is_system_group};
use crate::metadata::consumer_offset::{GroupStart, QueueConsumer, StartChange};
use crate::metadata::topic::{Topic, TopicWriter};
use crate::request::{Caller, HandlerResult, signed, success};
use crate::state::TableId;

const PERSIST_INTERVAL: Duration = Duration::from_millis(100);

/// Decides where groups start on the topics of one broker name.
#[derive(Debug)]
pub(crate) struct InitialOffsets {
    /// Also gives access to the log, the store and the offset table.
    pub(super) topics: Arc<TopicWriter>,
    pub(super) peers: Arc<PeerBrokers>,
    groups: Arc<GroupTable>,
    marks: Mutex<StartMarks>,
    /// The start positions that the next write persists.
    unsaved: Mutex<Vec<StartChange>>,
    /// Notified when a consumer group has started.
    started: Notify,
    /// Runs background work.
    tasks: Handle,
}

impl InitialOffsets {
    pub(crate) fn start(
        topics: Arc<TopicWriter>,
        groups: Arc<GroupTable>,
        peers: Arc<PeerBrokers>,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let initial_offsets = Arc::new(Self {
            topics,
            peers,
            groups,
            marks: Mutex::default(),
            unsaved: Mutex::default(),
            started: Notify::new(),
            tasks: Handle::current(),
        });
        tasks.spawn_until_stopped("group starts", Arc::clone(&initial_offsets).persist_starts());
        tasks.spawn_until_stopped("group catch-up", catch_up::run(Arc::clone(&initial_offsets)));
        initial_offsets
    }

    /// Whether the group's start position on the topic is still open, so that its consumer has to wait for [`Self::decide_start`].
    pub(crate) fn is_start_undecided(&self, group: &str, topic: &str) -> bool {
        !self.has_started(group, topic)
            && !self.marks.lock().has_finished_round(group, topic, self.topics.runtime.now())
    }

    /// Whether start marks apply to this group and topic. Tools store no offsets, and clients read retry topics and light
    /// queues (LMQ) from the first message.
    pub(crate) fn uses_start_marks(&self, group: &str, name: &str) -> bool {
        !is_system_group(group)
            && !topic::is_retry(name)
            && !light_queue::is_light(name)
            && self.topics.table.get(name).is_some()
    }

    /// Whether a group that started on another broker name is unknown here.
    pub(super) fn has_missed_start(&self, group: &str, topic: &str) -> bool {
        self.uses_start_marks(group, topic) && !self.has_started(group, topic)
    }

    /// Determines the start of a group that started elsewhere during this broker's outage. `latest` is the outage's end.
    pub(super) async fn missed_start(&self, group: &str, topic: &str, latest: u64) -> StartChange {
        self.decide_start(group, topic).await;
        let start = self.start_of(group, topic).unwrap_or_default();
        let start = GroupStart { position: start.position.min(latest), ..start };
        StartChange::Started { group: group.to_owned(), topic: topic.to_owned(), start }
    }

    /// Sets the group's start mark, here and on the topic's other brokers.
    pub(crate) async fn decide_start(&self, group: &str, topic: &str) {
        let round = self.marks.lock().round(group, topic, self.topics.runtime.now());
        round.get_or_init(|| self.run_round(group, topic)).await;
    }

    /// The initial offset of a pull consumer whose group has no offset in the queue. With `None` the consumer chooses,
    /// and its next max-offset query is capped at the group's start position.
    pub(crate) fn initial_pull_offset(
        &self,
        QueueConsumer { group, topic, queue, caller }: QueueConsumer<'_>,
    ) -> Option<i64> {
        let TopicWriter { table, offsets, store, config, runtime, .. } = &*self.topics;
        if let Some(newest_offset) = offsets.newest_offset(group, topic, queue) {
            return Some(newest_offset);
        }
        let exists = store.find_queue(topic, queue).is_some() || table.get(topic).is_some();
        if exists && is_first_message_recent(store, &config.get(), topic, queue) {
            return Some(0);
        }
        if !self.uses_start_marks(group, topic) {
            return None;
        }
        let min = store.min_offset(topic, queue);
        let end = self
            .position(group, topic)
            .map_or(min, |position| self.queue_end_at_position(position, topic, queue));
        if end <= min {
            return Some(signed(min));
        }
        self.marks.lock().set_query_cap(caller.address(), topic, queue, signed(end), runtime.now());
        None
    }

    /// Caps `offset`, the result of a max-offset or by-timestamp query, as arranged by [`Self::initial_pull_offset`].
    pub(crate) fn clamp_queried_offset(&self, caller: &Caller, topic: &str, queue: u32, offset: i64) -> i64 {
        let end = self.marks.lock().take_query_cap(caller.address(), topic, queue, self.topics.runtime.now());
        end.map_or(offset, |end| end.min(offset))
    }

    /// The initial offset of a queue for [`StartFrom::End`], if the group has a start position.
    pub(crate) fn offset_at_start_mark(&self, group: &str, topic: &str, queue: u32) -> Option<i64> {
        let position = self.position(group, topic)?;
        Some(self.initial_offset(StartFrom::End, Some(position), topic, queue))
    }

    /// Starts the group here and on the topic's other brokers.
    pub(crate) fn start_group(&self, group: &str, topic: &Topic, start_from: StartFrom) {
        let needs_round =
            start_from == StartFrom::ConsumerChoice && self.is_start_undecided(group, topic.name());
        self.start_locally(group, topic, start_from);
        let mut marked = self.marks.lock().end_round(group, topic.name());
        if (needs_round || !marked.is_empty()) && self.uses_start_marks(group, topic.name()) {
            let (peers, store) = (Arc::clone(&self.peers), Arc::clone(&self.topics.store));
            let (group, topic) = (group.to_owned(), topic.name().to_owned());
            self.tasks.spawn(inherit_simulated_process(async move {
                // The consumer has not queried its offset here, or did so long ago.
                if marked.is_empty() {
                    marked = round::request_marks(&peers, &store, &group, &topic).await.marked;
                }
                round::announce(&peers, &marked, &group, &topic, start_from).await;
            }));
        }
    }

    /// Called before a commit is buffered. A group's first commit starts it, unless a pull has.
    pub(crate) fn start_on_commit(&self, group: &str, topic: &Topic) {
        if !self.topics.offsets.has_offsets(group, topic.name()) {
            self.start_group(group, topic, StartFrom::ConsumerChoice);
        }
    }

    /// Starts a new group at the end of a topic, for a consumer that may be assigned none of its queues and so never pulls.
    pub(crate) fn start_new_group_at_end(self: &Arc<Self>, group: &str, topic: String) {
        if self.topics.offsets.has_offsets(group, &topic) || !self.uses_start_marks(group, &topic) {
            return;
        }
        let (this, group) = (Arc::clone(self), group.to_owned());
        self.tasks.spawn(inherit_simulated_process(async move {
            if this.is_start_undecided(&group, &topic) {
                this.decide_start(&group, &topic).await;
            }
            if let Some(topic) = this.topics.table.get(&topic).filter(|_| this.topics.log.has_lease()) {
                this.start_group(&group, &topic, StartFrom::End);
            }
        }));
    }

    /// Whether a new group with this `start_from` gets all messages of a queue.
    pub(crate) fn starts_at_first_message(&self, start_from: StartFrom, topic: &str, queue: u32) -> bool {
        let config = self.topics.config.get();
        match start_from {
            StartFrom::First => true,
            StartFrom::Last if !config.broker.pop_young_from_start => false,
            StartFrom::Last | StartFrom::End | StartFrom::ConsumerChoice => {
                is_first_message_recent(&self.topics.store, &config, topic, queue)
            }
        }
    }

    /// Handles a request from another broker name (see `round`). A slave refuses it: its copy of the offsets may be stale.
    pub(crate) fn respond(&self, request: &RemotingCommand, group: &str, topic: &str) -> HandlerResult {
        let TopicWriter { table, log, runtime, .. } = &*self.topics;
        if !log.has_lease() {
            return Err(LogError::NotLeader { leader: None }.into());
        }
        let Some(local_topic) = table.get(topic).filter(|_| self.uses_start_marks(group, topic)) else {
            return Ok(success());
        };
        let has_started = self.has_started(group, topic);
        let start = self.start_of(group, topic);
        let (step, end) = (request.ext_fields.get(GROUP_START_STEP).unwrap_or_default(), self.end_of_log());
        match StartFrom::from_name(step) {
            // Another broker announced the group first, or a restart lost the mark.
            Some(_) if self.marks.lock().unused(group, topic).is_none() => {}
            Some(start_from) => {
                // The log drops the offsets of a group that does not exist here.
                let start_from =
                    if self.groups.get(group).is_some() { start_from } else { StartFrom::ConsumerChoice };
                self.start_locally(group, &local_topic, start_from);
                self.marks.lock().end_round(group, topic);
            }
            None if step == MARK && !has_started => {
                let queried = request.ext_fields.get(LOG_END).and_then(|position| position.parse().ok());
                let position = end.position.min(queried.unwrap_or(u64::MAX));
                self.marks.lock().set(group, topic, GroupStart { position, ..end }, runtime.now());
            }
            None => {}
        }
        let age_ms = start.map(|start| end.unix_ms.saturating_sub(start.unix_ms));
        Ok(round::response(has_started, age_ms, end.position))
    }

    /// Makes `starts` durable, along with all initial offsets buffered so far.
    pub(crate) async fn persist(&self, starts: Vec<StartChange>) -> Result<(), LogError> {
        let log = Arc::clone(&self.topics.log);
        for chunk in StartChange::pack(starts) {
            commit_changes(&*log, &[chunk]).await?;
        }
        fence(&*log).await?;
        self.topics.runtime.run_blocking(move || log.persist_table_changes(TableId::ConsumerOffsets)).await
    }

    /// Persists each start at once. A group whose start is lost in a crash would start again, at a later end.
    async fn persist_starts(self: Arc<Self>) {
        loop {
            self.started.notified().await;
            let starts = std::mem::take(&mut *self.unsaved.lock());
            if let Err(error) = self.persist(starts).await {
                tracing::debug!(%error, "failed to persist the start positions of new consumer groups");
            }
            tokio::time::sleep(PERSIST_INTERVAL).await;
        }
    }

    fn has_started(&self, group: &str, topic: &str) -> bool {
        let offsets = &self.topics.offsets;
        offsets.has_offsets(group, topic) || offsets.group_start(group, topic).is_some()
    }

    /// The persisted start of a group, or else its mark.
    fn start_of(&self, group: &str, topic: &str) -> Option<GroupStart> {
        self.topics.offsets.group_start(group, topic).or_else(|| self.marks.lock().get(group, topic))
    }

    /// The position of the log from which the group is owed messages, if that is known.
    fn position(&self, group: &str, topic: &str) -> Option<u64> {
        Some(self.start_of(group, topic)?.position)
    }

    fn end_of_log(&self) -> GroupStart {
        let store = &self.topics.store;
        GroupStart { unix_ms: store.unix_ms(), position: store.applied() }
    }

    /// Queries the topic's other broker names, and sets this broker's mark. Returns the addresses of the peers that set theirs.
    async fn run_round(&self, group: &str, topic: &str) -> Vec<String> {
        // Read both before the requests: if a peer responds that the group has not started, it had not started at this
        // position.
        let end = self.end_of_log();
        let outage_end = self.topics.offsets.outage().map(|outage| outage.position);
        let responses = if self.uses_start_marks(group, topic) {
            round::request_marks(&self.peers, &self.topics.store, group, topic).await
        } else {
            RoundResult::default()
        };
        let mark = if responses.has_started {
            let earlier = self.marks.lock().unused(group, topic);
            match (earlier, responses.started_ms) {
                // This broker was marked before the group started: that mark is still right.
                (Some(earlier), started_ms) if started_ms.is_none_or(|ms| precedes_round(earlier, ms)) => {
                    return responses.marked;
                }
                // This broker missed the start: find the position by its time.
                (_, Some(unix_ms)) => {
                    GroupStart { position: self.position_at(topic, unix_ms).await, unix_ms }
                }
                // The start time is unknown, so the group may skip nothing.
                (_, None) => GroupStart::default(),
            }
        } else if responses.is_incomplete {
            // Unless this broker was down, its peers have announced every group that has started.
            GroupStart { position: outage_end.unwrap_or(end.position), ..end }
        } else {
            end
        };
        if !self.has_started(group, topic) {
            if mark.position < end.position {
                tracing::warn!(
                    group,
                    topic,
                    position = mark.position,
                    "a consumer group may have started on another broker name while this one was down or unreachable; it gets the \
                     messages from this log position on. If another broker name is permanently gone, run mqadmin forgetBroker"
                );
            }
            self.marks.lock().set(group, topic, mark, self.topics.runtime.now());
        }
        responses.marked
    }

    /// Gives the group an offset in each queue in which it has none, unless its consumers choose their own.
    fn start_locally(&self, group: &str, topic: &Topic, start_from: StartFrom) {
        let (offsets, name) = (&self.topics.offsets, topic.name());
        let is_new = !self.has_started(group, name);
        if start_from != StartFrom::ConsumerChoice {
            let position = self.position(group, name);
            for queue in
                (0..topic.read_queues()).filter(|queue| offsets.newest_offset(group, name, *queue).is_none())
            {
                offsets.buffer_if_absent(
                    group,
                    name,
                    queue,
                    self.initial_offset(start_from, position, name, queue),
                );
            }
        }
        // Without a mark, the group is owed all messages in this broker's other queues.
        let mark = self.marks.lock().take(group, name);
        let start = mark.or_else(|| is_new.then(|| GroupStart { position: 0, ..self.end_of_log() }));
        if let Some(start) = start.filter(|_| self.uses_start_marks(group, name)) {
            let (group, topic) = (group.to_owned(), name.to_owned());
            self.unsaved.lock().push(StartChange::Started { group, topic, start });
            self.started.notify_one();
        }
    }

    fn initial_offset(&self, start_from: StartFrom, position: Option<u64>, topic: &str, queue: u32) -> i64 {
        let TopicWriter { offsets, store, .. } = &*self.topics;
        let min = store.min_offset(topic, queue);
        let Some(position) = position.filter(|_| !self.starts_at_first_message(start_from, topic, queue))
        else {
            return signed(min);
        };
        let skipped = self
            .queue_end_at_position(position, topic, queue)
            .saturating_sub(u64::from(start_from == StartFrom::Last));
        // The group may have started before a restore, and have lost its offsets with it.
        let first_new = offsets.first_offset_since_loss(store, topic, queue).unwrap_or(skipped);
        signed(skipped.min(first_new).max(min))
    }

    /// A queue's end offset at a log position; its first offset if that is unknown.
    fn queue_end_at_position(&self, position: u64, topic: &str, queue: u32) -> u64 {
        let store = &self.topics.store;
        let end =
            store.queue_end_at(topic, queue, position).ok().filter(|_| position >= store.commit_log_min());
        end.unwrap_or_else(|| store.min_offset(topic, queue))
    }

    /// The position of the topic's first message since this time, or the end of the log. It is 0 if a queue cannot be read.
    async fn position_at(&self, topic: &str, unix_ms: i64) -> u64 {
        let queues = self.topics.table.get(topic).map_or(0, |topic| topic.read_queues());
        let (store, topic) = (Arc::clone(&self.topics.store), topic.to_owned());
        let end = store.applied();
        let in_queue = move |queue| {
            let offset = store.offset_by_time(&topic, queue, unix_ms, TimeBoundary::Lower).ok()?;
            if offset >= store.max_offset(&topic, queue) {
                return Some(end);
            }
            Some(store.find_queue(&topic, queue)?.unit(offset).ok()??.physical_offset)
        };
        let search = move || (0..queues).map(|queue| in_queue(queue).unwrap_or(0)).fold(end, u64::min);
        self.topics.runtime.run_blocking(search).await
    }
}

/// Whether a mark was set during or before the round of queries that started the group at `round_ms`. A later round, which
/// could not reach the group's first broker, sets a mark that is too late.
fn precedes_round(mark: GroupStart, round_ms: i64) -> bool {
    mark.unix_ms.saturating_sub(round_ms) < ROUND_TIMEOUT.as_millis() as i64
}
