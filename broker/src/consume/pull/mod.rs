//! Serves pulls, from the queue read to the response. `long_polling` holds the pulls that wait.
//!
//! Invariants:
//! - A valid pull gets one response, with its offset fields, at its deadline at the latest.
//! - The offset that a pull commits is buffered for the log when the pull arrives, not when it is woken.
//! - A read that may wait for the disk runs on a reader thread.

mod backlog_throttle;
mod check;
mod codes;
mod filter_memory;
mod first_pull;
mod long_polling;
mod requests;
mod response;

pub(crate) use backlog_throttle::{BacklogReadThrottle, QueueRead, ThrottledResponse};
pub(crate) use check::filter_from_request;
pub(crate) use long_polling::LongPolling;
pub(crate) use requests::handlers;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use progress::{GroupMessageModel, OffsetProvenance, ResetAction};
use protocol::header::PullMessageRequestHeader;
use protocol::{ResponseCode, sys_flag};
use runtime::{BlockingPool, Runtime, inherit_simulated_process};
use store::{GetStatus, MessageStore, PropertiesFilter, ReadRequest, ReadResult, StoreError, TagsFilter};
use tokio::runtime::Handle;

use crate::clients::{Clients, FilterSource, Subscription, SubscriptionFilter};
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::log::{BrokerLog, LogError, MissingOffsetPolicy, fence};
use crate::metadata::consumer_group::{Group, GroupWriter};
use crate::metadata::consumer_offset::{OffsetChange, OffsetTable, QueueConsumer};
use crate::metadata::initial_offset::InitialOffsets;
use crate::metadata::topic::{Topic, TopicTable};
use crate::request::{Caller, DOWNLOADS_MAX, ReplicaClient, Responder, pending_download, unsigned};
use crate::state::Change;
use crate::stats::Stats;
use check::MATCH_ALL;
use codes::{code_on_slave, response_code};
use filter_memory::{FilterMemory, FilterMemoryPermit};
use response::PullResult;

/// A pull this many messages before its queue's end may need pages that are no longer in memory.
const COLD_LAG_MESSAGES: u64 = 8_192;
/// A pull this many bytes before the log's end may also need the disk.
const COLD_LAG_BYTES: u64 = 128 << 20;
/// The longest wait of a pull at a slave whose queue ends before the requested offset.
const HOLD_BEYOND_END_MAX: Duration = Duration::from_secs(1);
/// The longest wait of a pull before a message that only another member's filter matches. Nothing wakes it when that member
/// leaves.
const HOLD_BLOCKED_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct PullServiceParts {
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) groups: Arc<GroupWriter>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) initial_offsets: Arc<InitialOffsets>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) replicas: ReplicaClient,
    pub(crate) store: Arc<MessageStore>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) backlog_read_throttle: Arc<BacklogReadThrottle>,
    pub(crate) long_polling: Arc<LongPolling>,
    /// Threads that read what may no longer be in memory.
    pub(crate) cold_reads: Arc<BlockingPool>,
    pub(crate) runtime: Runtime,
    /// Runs pulls that wait for the log, or for the creation of their group.
    pub(crate) tasks: Handle,
}

#[derive(Debug)]
pub(crate) struct PullService {
    pub(crate) parts: PullServiceParts,
    /// One lock per client whose subscriptions are being fetched. Keyed by address, because a follower's clients share
    /// its connection.
    subscription_fetches: Mutex<HashMap<SocketAddr, Arc<tokio::sync::Mutex<()>>>>,
    pub(crate) filter_memory: FilterMemory,
}

/// A pull that passed its checks, with everything that is needed to run it now or later.
#[derive(Debug)]
pub(crate) struct PullRequest {
    pub(crate) reply: Responder<PullResult>,
    pub(crate) topic: Arc<Topic>,
    pub(crate) queue: u32,
    pub(crate) group: Arc<Group>,
    /// The first requested offset, as the client sent it.
    pub(crate) offset: i64,
    pub(crate) count_max: usize,
    pub(crate) bytes_max: Option<usize>,
    pub(crate) filter: Arc<SubscriptionFilter>,
    /// The memory of a long filter expression that the pull carries.
    pub(crate) _filter_permit: Option<FilterMemoryPermit>,
    /// The subscription whose counters include this pull.
    pub(crate) subscription: Option<Arc<Subscription>>,
    /// The offset to commit for the group, if the request carries one.
    pub(crate) commit: Option<i64>,
    /// The end of the long poll; `None` if the pull does not wait.
    pub(crate) hold_until: Option<Instant>,
    /// Whether this replica is known to have applied all that another may have shown to consumers.
    pub(crate) has_passed_read_barrier: bool,
    /// Whether its next message is for a member with another filter, so that new messages are of no use to it.
    pub(crate) is_blocked_by_other_filter: bool,
    /// The log position of its light queue's start when the pull arrived. A lite topic may expire and be recreated
    /// while it waits.
    pub(crate) light_first_position: Option<u64>,
    /// How often it has waited for the object store.
    pub(crate) downloads: u8,
}

impl PullRequest {
    pub(crate) fn is_cancelled(&self) -> bool {
        self.reply.caller().is_cancelled()
    }

    pub(crate) fn consumer(&self) -> QueueConsumer<'_> {
        let (group, caller) = (&self.group.config.group_name, self.reply.caller());
        QueueConsumer { group, topic: self.topic.name(), queue: self.queue, caller }
    }
}

type PullFn = fn(&Arc<PullService>, PullRequest);

impl PullService {
    pub(crate) fn new(parts: PullServiceParts) -> Arc<Self> {
        let puller = Arc::new(Self {
            parts,
            subscription_fetches: Mutex::default(),
            filter_memory: FilterMemory::default(),
        });
        puller.parts.long_polling.attach(&puller);
        puller
    }

    /// Creates the pull's group first where that is allowed.
    pub(crate) fn pull(self: &Arc<Self>, header: PullMessageRequestHeader, reply: Responder<PullResult>) {
        if let Some(group) = self.parts.groups.find(&header.consumer_group) {
            return self.check_and_start(header, group, reply);
        }
        let this = Arc::clone(self);
        self.parts.tasks.spawn(inherit_simulated_process(async move {
            match this.parts.groups.get_or_create(&header.consumer_group).await {
                Ok(group) => this.check_and_start(header, group, reply),
                Err(error) => reply.respond(Err(error)),
            }
        }));
    }

    fn check_and_start(
        self: &Arc<Self>,
        header: PullMessageRequestHeader,
        group: Arc<Group>,
        reply: Responder<PullResult>,
    ) {
        match self.check(&header, Arc::clone(&group), reply) {
            Ok(pull) => self.start(pull),
            Err((
                BrokerError::SubscriptionOutdated { .. } | BrokerError::SubscriptionUnknown { .. },
                reply,
            )) => {
                let this = Arc::clone(self);
                self.parts.tasks.spawn(inherit_simulated_process(async move {
                    this.fetch_subscriptions_and_start(header, group, reply).await
                }));
            }
            Err((error, reply)) => reply.respond(Err(error)),
        }
    }

    /// Fetches a client's subscriptions, once for all its waiting pulls, when they are newer than its last heartbeat.
    /// Otherwise the pulls would be refused for up to 30 s. A starting replica first waits for its peers'
    /// subscriptions.
    async fn fetch_subscriptions_and_start(
        self: Arc<Self>,
        header: PullMessageRequestHeader,
        group: Arc<Group>,
        reply: Responder<PullResult>,
    ) {
        if let Err(error) = self.parts.clients.wait_for_consumers_of_peers().await {
            return reply.respond(Err(error));
        }
        let name = &group.config.group_name;
        let client = reply.caller().clone();
        let fetch_lock = Arc::clone(self.subscription_fetches.lock().entry(client.address()).or_default());
        let fetch_guard = fetch_lock.lock().await;
        let known = self.parts.clients.read().subscription(name, &header.topic);
        let known = known.and_then(|(_, subscription)| subscription);
        if known.is_some_and(|known| known.data.sub_version < header.sub_version) {
            self.parts.clients.fetch_subscriptions(name, &client, &self.parts.replicas).await;
        }
        drop(fetch_guard);
        self.subscription_fetches.lock().remove(&client.address());
        match self.check(&header, Arc::clone(&group), reply) {
            Ok(pull) => self.start(pull),
            Err((error, reply)) => reply.respond(Err(error)),
        }
    }

    /// Whether a follower can serve a pull: it has a committed message at that offset, and needs nothing from the leader. The
    /// leader handles new groups, initial offsets, missing subscriptions, resets, messages skipped during a filter change, and
    /// offset checks after a data loss.
    pub(crate) fn can_serve_locally(&self, header: &PullMessageRequestHeader, caller: &Caller) -> bool {
        let (Ok(queue), Ok(offset)) = (u32::try_from(header.queue_id), u64::try_from(header.queue_offset))
        else {
            return false;
        };
        let consumer = QueueConsumer { group: &header.consumer_group, topic: &header.topic, queue, caller };
        let (store, topic) = (&self.parts.store, header.topic.as_str());
        let is_in_range = match store.find_queue(topic, queue) {
            Some(queue) => (queue.min_offset()..queue.max_offset()).contains(&offset),
            None => offset < store.max_offset(topic, queue) && offset >= store.min_offset(topic, queue),
        };
        let commits = header.sys_flag & sys_flag::pull::COMMIT_OFFSET != 0;
        let (clients, connection_id) = (&self.parts.clients, caller.connection_id());
        let mixed = clients
            .mixed_read(consumer.group, topic, FilterSource::Connection(connection_id))
            .or_else(|| clients.mixed_retry_read(consumer.group, topic, connection_id, &MATCH_ALL));
        is_in_range
            && mixed.is_none_or(|mixed| !mixed.needs_leader())
            && (header.sys_flag & sys_flag::pull::SUBSCRIPTION != 0
                || self.parts.clients.read().subscription(&header.consumer_group, topic).is_some())
            && self.parts.groups.find(&header.consumer_group).is_some()
            && self.parts.offsets.pending_reset(&header.consumer_group, topic, queue).is_none()
            && (self.parts.offsets.get(&header.consumer_group, topic, queue).is_some()
                || !self.parts.offsets.first_pulls.is_expected(consumer))
            && (self.parts.offsets.loss_epoch_position(store).is_none() || self.parts.log.is_leader())
            && matches!(
                self.provenance(consumer, header.queue_offset, commits),
                Ok(OffsetProvenance::Trusted)
            )
    }

    /// The first run of a pull: responds with a pending reset, or else buffers its commit and reads.
    fn start(self: &Arc<Self>, pull: PullRequest) {
        let parts = &self.parts;
        // Only a leader with a valid lease checks, resets and commits offsets. Other replicas just read.
        if parts.log.has_lease() {
            let (group, topic, queue) = (&pull.group.config.group_name, pull.topic.name(), pull.queue);
            match self.provenance(pull.consumer(), pull.offset, pull.commit.is_some()) {
                Ok(OffsetProvenance::Trusted) => {}
                Ok(OffsetProvenance::NewlyVerified(owner)) => {
                    if pull.commit.is_some_and(|commit| commit <= pull.offset) {
                        parts.offsets.trust_commits_after_data_loss(&parts.store, pull.consumer());
                    }
                    if let Some(change) =
                        parts.offsets.record_verified_reader(pull.consumer(), owner, pull.offset)
                    {
                        return self.propose_and_restart(change, pull);
                    }
                }
                Ok(OffsetProvenance::Lost(to)) => {
                    let (client, from) = (pull.reply.caller().address(), pull.offset);
                    tracing::warn!(group, %client, topic, queue, from, to, "resetting a consumer's offset: it may refer to lost messages");
                    return self.respond_with_reset(pull, to);
                }
                Err(error) => return pull.reply.respond(Err(error.into())),
            }
            match parts.offsets.reset_action(group, topic, queue, pull.offset) {
                Some(ResetAction::Move(to)) => return self.respond_with_reset(pull, to),
                Some(ResetAction::End) => {
                    let ended =
                        OffsetChange::TakeReset { group: group.clone(), topic: topic.to_owned(), queue };
                    // The offset that it carries may be from before the reset.
                    return self.propose_and_restart(ended.into(), PullRequest { commit: None, ..pull });
                }
                None => {}
            }
            self.record_first_offset(&pull);
            let membership = || parts.clients.message_model(group, pull.reply.caller());
            if let Some(offset) = pull.commit
                && parts
                    .offsets
                    .accepts_commit(&parts.store, pull.consumer(), membership, offset)
                    .unwrap_or(false)
            {
                parts.offsets.buffer(group, topic, queue, offset);
            }
        }
        if self.is_cold_read(&pull) { self.run_on_reader(pull, Self::run) } else { self.run(pull) }
    }

    /// Checks whether an offset may predate a data loss. `commits` identifies a push consumer, whose pull may arrive
    /// before its heartbeat.
    fn provenance(
        &self,
        consumer: QueueConsumer<'_>,
        offset: i64,
        commits: bool,
    ) -> Result<OffsetProvenance, StoreError> {
        let PullServiceParts { offsets, store, clients, .. } = &self.parts;
        let membership = || match clients.message_model(consumer.group, consumer.caller) {
            GroupMessageModel::Unknown if commits => GroupMessageModel::Clustering,
            known => known,
        };
        offsets.provenance(store, consumer, membership, offset)
    }

    /// Proposes the change that records a consumer's first pull after a data loss or reset, then restarts the pull.
    fn propose_and_restart(self: &Arc<Self>, change: Change, pull: PullRequest) {
        let this = Arc::clone(self);
        let done = Box::new(move |outcome: Result<(), LogError>| match outcome {
            Ok(()) => this.run_on_reader(pull, Self::start),
            Err(error) => pull.reply.respond(Err(error.into())),
        });
        self.parts.log.propose(&[change], done);
    }

    /// Runs a pull that was woken or has expired. It gets its response now, whatever the read finds.
    pub(crate) fn run_woken(self: &Arc<Self>, mut pull: PullRequest) {
        pull.hold_until = None;
        self.run(pull);
    }

    /// Runs a pull on a reader thread. If the pool is full, the client must retry.
    pub(crate) fn run_on_reader(self: &Arc<Self>, pull: PullRequest, run: PullFn) {
        let this = Arc::clone(self);
        let refused =
            self.parts
                .cold_reads
                .try_submit(pull.reply.caller().connection_id(), 0, pull, move |pull| run(&this, pull));
        if let Err(pull) = refused {
            pull.reply.respond(Err(LogError::Busy.into()));
        }
    }

    fn run(self: &Arc<Self>, mut pull: PullRequest) {
        if pull.is_cancelled() {
            return;
        }
        loop {
            let mixed = self.update_filter(&mut pull);
            let mut read =
                match self.read(&pull, mixed.as_ref().map_or(&pull.filter, |mixed| &mixed.read_filter)) {
                    Ok(read) => read,
                    Err(error) => return self.fail_or_download(pull, error),
                };
            let QueueConsumer { group, topic, .. } = pull.consumer();
            let stop = mixed.and_then(|mixed| {
                self.parts.clients.apply_mixed_filter_read(group, topic, &mixed, &mut read)
            });
            pull.is_blocked_by_other_filter =
                stop.is_some() && read.next_begin_offset == unsigned(pull.offset);
            let mut code = if pull.is_blocked_by_other_filter {
                ResponseCode::PullNotFound
            } else {
                response_code(read.status, pull.offset)
            };
            // Before correcting the consumer's offset, rule out that this replica is merely behind.
            if code == ResponseCode::PullOffsetMoved {
                match self.parts.log.missing_offset_policy() {
                    MissingOffsetPolicy::MayBeAhead
                        if !pull.has_passed_read_barrier && read.status != GetStatus::OffsetTooSmall =>
                    {
                        return self.run_after_read_barrier(pull);
                    }
                    MissingOffsetPolicy::MasterMayHaveIt { is_connected } => {
                        code = code_on_slave(read.status, is_connected);
                        read.next_begin_offset = unsigned(pull.offset);
                    }
                    // A gap after the messages in tiered storage. PULL_OFFSET_MOVED would make the consumer drop its prefetched
                    // messages.
                    _ if (read.min_offset + 1..read.next_begin_offset).contains(&unsigned(pull.offset)) => {
                        code = ResponseCode::PullRetryImmediately;
                    }
                    MissingOffsetPolicy::Invalid | MissingOffsetPolicy::MayBeAhead => {}
                }
            }
            let Some(mut deadline) = pull.hold_until.filter(|_| code == ResponseCode::PullNotFound) else {
                return self.respond_with_read(pull, read, code);
            };
            if read.status == GetStatus::OffsetOverflowBadly {
                // Only a slave gets here. Its master may be back soon, so the consumer should retry there.
                deadline = deadline.min(self.parts.runtime.now() + HOLD_BEYOND_END_MAX);
            } else if pull.is_blocked_by_other_filter {
                deadline = deadline.min(self.parts.runtime.now() + HOLD_BLOCKED_MAX);
            }
            match self.hold(pull, deadline, read) {
                Some(again) => pull = again,
                None => return,
            }
        }
    }

    /// Responds with a read's error, or reruns the pull after its messages are downloaded from the object store.
    fn fail_or_download(self: &Arc<Self>, mut pull: PullRequest, error: BrokerError) {
        let Some(download) = pending_download(&error).filter(|_| pull.downloads < DOWNLOADS_MAX) else {
            return pull.reply.respond(Err(error));
        };
        pull.downloads += 1;
        let (downloaded, this) = (download.wait(), Arc::clone(self));
        self.parts.tasks.spawn(inherit_simulated_process(async move {
            downloaded.await;
            this.run_on_reader(pull, Self::run);
        }));
    }

    /// Reruns a pull after a read barrier. A follower may apply and expose an entry before its leader does, and a consumer that
    /// then continues at the leader must not be told that its offset is invalid.
    fn run_after_read_barrier(self: &Arc<Self>, mut pull: PullRequest) {
        let this = Arc::clone(self);
        self.parts.tasks.spawn(inherit_simulated_process(async move {
            match fence(&*this.parts.log).await {
                Ok(()) => {
                    pull.has_passed_read_barrier = true;
                    this.run(pull);
                }
                Err(error) => pull.reply.respond(Err(error.into())),
            }
        }));
    }

    /// Holds a pull. Returns it if its queue has grown meanwhile.
    fn hold(&self, mut pull: PullRequest, deadline: Instant, read: ReadResult) -> Option<PullRequest> {
        pull.reply.mark_held();
        let (topic, queue, offset) = (Arc::clone(&pull.topic), pull.queue, unsigned(pull.offset));
        let is_blocked_by_other_filter = pull.is_blocked_by_other_filter;
        let id = match self.parts.long_polling.hold(deadline, pull) {
            Ok(id) => id,
            Err(pull) => {
                self.respond_with_read(*pull, read, ResponseCode::PullNotFound);
                return None;
            }
        };
        // Recheck after holding: a message that arrived since the read did not wake this pull.
        let has_grown =
            !is_blocked_by_other_filter && self.parts.store.max_offset(topic.name(), queue) > offset;
        if has_grown { self.parts.long_polling.take(topic.name(), queue, id) } else { None }
    }

    fn read(&self, pull: &PullRequest, filter: &Arc<SubscriptionFilter>) -> Result<ReadResult, BrokerError> {
        let tags = |tags_code: i64| filter.matches_tags(tags_code);
        let by_properties =
            filter.needs_whole_message().then(|| Arc::clone(filter) as Arc<dyn PropertiesFilter>);
        // A light queue may start above the offset at which its consumer waited. A slave may be missing its start.
        let light = (pull.topic.is_light() && self.parts.log.is_leader()).then(|| self.parts.store.light());
        let first = light.and_then(|light| light.get(pull.topic.name())).map_or(0, |queue| queue.first);
        let request = ReadRequest {
            topic: pull.topic.name(),
            queue_id: pull.queue,
            queue_offset: unsigned(pull.offset).max(first),
            count_max: pull.count_max,
            bytes_max: pull.bytes_max,
            tags: matches!(**filter, SubscriptionFilter::Tags(_)).then_some(&tags as &TagsFilter<'_>),
            properties: by_properties.as_ref(),
        };
        let read = self.parts.store.read(&request)?;
        // An offset below zero is too small, however small the queue's first offset is.
        let is_negative = pull.offset < 0 && read.max_offset > 0;
        let has_expired = pull.offset > 0
            && pull.light_first_position.is_some()
            && pull.light_first_position != self.light_first_position(&pull.topic);
        if is_negative || has_expired {
            // Java 4's orderly consumer pulls at -1 after a timeout of its offset query, and commits the offset in the response.
            let stored = self.parts.offsets.get(&pull.group.config.group_name, pull.topic.name(), pull.queue);
            let stored = stored.map(unsigned).filter(|stored| is_negative && *stored <= read.max_offset);
            return Ok(ReadResult {
                status: GetStatus::OffsetTooSmall,
                next_begin_offset: stored.unwrap_or(0).max(read.min_offset),
                slices: Vec::new(),
                count: 0,
                bytes: 0,
                ..read
            });
        }
        Ok(read)
    }

    /// The log position where a light queue starts; `None` for an empty one, and for any other topic.
    pub(crate) fn light_first_position(&self, topic: &Topic) -> Option<u64> {
        if topic.is_light() { Some(self.parts.store.light().get(topic.name())?.first_position) } else { None }
    }

    /// Whether a read may wait for the disk: it is far behind the end of the queue or log, or in a light queue.
    fn is_cold_read(&self, pull: &PullRequest) -> bool {
        let store = &self.parts.store;
        if pull.topic.is_light() {
            return true;
        }
        let Some(queue) = store.find_queue(pull.topic.name(), pull.queue) else { return false };
        let (offset, end) = (unsigned(pull.offset), queue.max_offset());
        if offset >= end {
            return false;
        }
        if end - offset > COLD_LAG_MESSAGES || offset < queue.min_offset() {
            return true;
        }
        match queue.unit(offset) {
            Ok(Some(unit)) => unit.physical_offset.saturating_add(COLD_LAG_BYTES) < store.commit_log_max(),
            Ok(None) => false,
            Err(_) => true,
        }
    }
}
