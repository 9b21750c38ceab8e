//! Serves pops, from the queue read to the response.
//!
//! Invariants:
//! - A pop gets one response, at its deadline at the latest.
//! - A delivery is recorded before a consumer can ack it.
//! - An ordered group's delivery is in the log before it is sent, so that no later leader gives the messages to another
//!   consumer.
//! - No queue is locked while messages are read.

mod ack;
mod dead_letters;
mod fetch;
pub(super) mod first_pop;
mod handle_check;
mod light_queues;
pub(super) mod peek;
pub(super) mod redelivery;
mod replay;
mod resets;
pub(super) mod start;
mod substitute;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use disk::{Bug, planted};
use progress::{AttemptKey, LeaseOwner};
use remoting::ResponseReservation;
use runtime::{BlockingPool, Runtime, inherit_simulated_process};
use store::MessageStore;

use super::claimed::FetchResult;
use super::delivery_owner::InFlightState;
use super::pending_pops::PendingPops;
use super::pop_result::{PopDelivery, PopResult};
use super::table::PopTable;
use super::tag_set::TagSet;
use crate::clients::{Clients, FilterSource, SubscriptionFilter};
use crate::config::LiveConfig;
use crate::consume::pull::{BacklogReadThrottle, ThrottledResponse};
use crate::error::BrokerError;
use crate::feature::clock_advance::ClockAdvance;
use crate::log::{BrokerLog, LogError};
use crate::metadata::consumer_group::{Group, GroupWriter};
use crate::metadata::consumer_offset::OffsetTable;
use crate::metadata::initial_offset::InitialOffsets;
use crate::metadata::topic::{Topic, TopicTable};
use crate::produce::SendBackService;
use crate::request::Responder;
use crate::state::Change;
use crate::stats::Stats;
use first_pop::InitMode;
use redelivery::RedeliveryHistory;

/// How long a pop without long polling scans for a matching message.
const SCAN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a pop waits for another one that reads the same queue, even if it does not wait for messages.
const BUSY_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum time that a pop waits for the object store.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(2);
/// The retry interval of a held pop whose next message only another member's filter matches: that member may leave.
const MIXED_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The retry interval while the group has used up its memory budget for unacked messages. Nothing wakes a pop when other groups
/// or topics free some.
const BUDGET_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct PopParts {
    /// The broker's name.
    pub(crate) broker: Arc<str>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) groups: Arc<GroupWriter>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) initial_offsets: Arc<InitialOffsets>,
    pub(crate) table: Arc<PopTable>,
    pub(crate) pending_pops: Arc<PendingPops>,
    pub(crate) in_flight: Arc<InFlightState>,
    pub(crate) redeliveries: Arc<RedeliveryHistory>,
    pub(crate) store: Arc<MessageStore>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) backlog_read_throttle: Arc<BacklogReadThrottle>,
    /// Stores messages that exhausted their attempts.
    pub(crate) dead_letters: Arc<SendBackService>,
    /// Threads that read messages.
    pub(crate) readers: Arc<BlockingPool>,
    /// Threads for the few acknowledgements that need their message read.
    pub(crate) workers: Arc<BlockingPool>,
    pub(crate) runtime: Runtime,
    /// How far a test has set the wall clock of `runtime` ahead.
    pub(crate) advance: ClockAdvance,
    /// Runs pops that wait for the creation of their group.
    pub(crate) tasks: tokio::runtime::Handle,
}

#[derive(Debug)]
pub(crate) struct PopService {
    pub(super) parts: PopParts,
    /// Rotates the queue that a pop reads first.
    pub(super) rotation: AtomicUsize,
}

/// A pop that passed its checks.
#[derive(Debug)]
pub(crate) struct PopRequest {
    pub(super) reply: Responder<PopResult>,
    pub(super) topic: Arc<Topic>,
    /// `None` for any queue.
    pub(super) queue: Option<u32>,
    pub(super) group: Arc<Group>,
    /// 0 only checks whether there are messages.
    pub(super) count_max: usize,
    /// How long no other consumer gets the messages.
    pub(super) invisible_ms: i64,
    /// The push consumer that will hold the messages.
    pub(super) owner: LeaseOwner,
    pub(super) init_mode: InitMode,
    pub(super) filter: Arc<SubscriptionFilter>,
    pub(super) tags: TagSet,
    /// Whether redeliveries are filtered too: gRPC clients do not check tags themselves.
    pub(super) filters_redeliveries: bool,
    pub(super) is_ordered: bool,
    /// A pop with the same id gets the same messages again.
    pub(super) attempt_id: Option<Box<str>>,
    /// The end of the long poll.
    pub(super) deadline: Instant,
    pub(super) started_at: Instant,
    /// Whether [`BacklogReadThrottle`] has already delayed this pop.
    pub(super) has_read_budget: bool,
    /// Space in the connection's send buffer, if the pop has waited for it.
    pub(super) reservation: Option<ResponseReservation>,
}

impl PopRequest {
    pub(super) fn is_cancelled(&self) -> bool {
        self.reply.caller().is_cancelled()
    }

    pub(super) fn waits_for(&self, queue: u32) -> bool {
        self.queue.is_none_or(|requested| requested == queue)
    }

    /// Whether the pop takes messages. A push consumer's pop for 0 messages takes only those delivered under its attempt id.
    pub(super) fn takes_messages(&self) -> bool {
        self.count_max > 0 || self.attempt_id().is_some() && self.owner.is_client()
    }

    pub(super) fn attempt_id(&self) -> Option<&str> {
        self.attempt_id.as_deref()
    }

    fn attempt_key(&self) -> Option<AttemptKey> {
        Some(AttemptKey::new(self.group_name(), self.topic.name(), self.owner, self.attempt_id()?))
    }

    pub(super) fn group_name(&self) -> &str {
        &self.group.config.group_name
    }

    fn respond(self, result: Result<PopResult, BrokerError>) -> RunResult {
        self.reply.respond(result);
        RunResult::Served
    }
}

/// Changes when a message arrives, or becomes visible early.
#[derive(Clone, Copy, PartialEq, Eq)]
struct WakeVersion {
    /// The sum of the end offsets of the requested queues.
    ends: u64,
    wake_count: u64,
}

enum RunResult {
    /// The pop found nothing, and may wait until this time.
    Hold(PopRequest, Instant),
    /// The pop has its response, or will get it.
    Served,
}

impl PopService {
    pub(crate) fn new(parts: PopParts) -> Arc<Self> {
        let pop_service = Arc::new(Self { parts, rotation: AtomicUsize::new(0) });
        pop_service.parts.pending_pops.attach(&pop_service);
        pop_service
    }

    /// Runs a pop on a reader thread. If the pool is full, the client must retry.
    pub(super) fn submit(self: &Arc<Self>, pop: PopRequest) {
        let this = Arc::clone(self);
        let refused = self
            .parts
            .readers
            .try_submit(pop.reply.caller().connection_id(), 0, pop, move |pop| this.run(pop));
        if let Err(pop) = refused {
            self.parts.pending_pops.wake_group(pop.topic.name(), pop.group_name());
            pop.reply.respond(Err(LogError::Busy.into()));
        }
    }

    fn run(self: &Arc<Self>, mut pop: PopRequest) {
        loop {
            if pop.is_cancelled() {
                // Pass the wakeup on to the other pops.
                return self.parts.pending_pops.wake_group(pop.topic.name(), pop.group_name());
            }
            if !self.parts.log.has_lease() {
                return pop.reply.respond(Err(LogError::NotLeader { leader: None }.into()));
            }
            // Sample before the read, so that `hold` detects a message that arrives in between.
            let before = self.wake_version(&pop.topic, pop.queue);
            let mut until = match self.try_serve(pop) {
                RunResult::Hold(held, until) => {
                    pop = held;
                    until
                }
                RunResult::Served => return,
            };
            if until <= self.parts.runtime.now() {
                return pop.reply.respond(Ok(PopResult::Empty));
            }
            if self.parts.table.budget.unacked_if_exhausted(pop.group_name()).is_some() {
                until = until.min(self.parts.runtime.now() + BUDGET_RETRY_INTERVAL);
            }
            match self.hold(pop, until, before) {
                Some(woken) => pop = woken,
                None => return,
            }
        }
    }

    /// Looks for messages. If there are none, returns the pop with the time until which it may wait.
    fn try_serve(self: &Arc<Self>, mut pop: PopRequest) -> RunResult {
        // Drop the reservation unless this run responds, so that it blocks no other response.
        let reservation = pop.reservation.take();
        // Topic and group may have changed by now. If the topic is gone the pop waits, because a new one of that name may be
        // created.
        let Some(topic) = self.topic(pop.topic.name()) else {
            let until = pop.deadline;
            return RunResult::Hold(pop, until);
        };
        pop.topic = topic;
        // A test may advance the clock, and extends only the leases that are in the table by then.
        let _no_jump = self.parts.advance.block_jumps();
        let now_ms = self.parts.runtime.unix_ms();
        if !pop.takes_messages() {
            return match self.has_messages(&pop, now_ms) {
                Ok(false) => {
                    let until = pop.deadline;
                    RunResult::Hold(pop, until)
                }
                Ok(true) => pop.respond(Ok(PopResult::Available)),
                Err(error) => pop.respond(Err(error)),
            };
        }
        let Some(group) = self.parts.groups.find(pop.group_name()) else {
            return pop.respond(Ok(PopResult::Empty));
        };
        pop.group = group;
        if self.is_past_expired_queue(&pop) {
            self.reset_to_light_queue_start(pop);
            return RunResult::Served;
        }
        let Some(pop) = self.prepare_group_start(pop) else { return RunResult::Served };
        let Some(pop) = self.apply_resets(pop, now_ms) else { return RunResult::Served };
        // A retry with a known attempt id must get its earlier messages, not new ones.
        match self.replay(&pop, now_ms) {
            Ok(None) => {}
            Ok(Some((popped, changes))) => {
                // Pass a possible wakeup on to the other pops.
                self.parts.pending_pops.wake_group(pop.topic.name(), pop.group_name());
                self.respond_when_logged(pop.reply, popped, &changes, reservation);
                return RunResult::Served;
            }
            Err(error) => return pop.respond(Err(error)),
        }
        let mixed =
            self.parts.clients.mixed_read(pop.group_name(), pop.topic.name(), FilterSource::Pop(&pop.filter));
        let mut fetched = match self.fetch(&pop, mixed.as_ref(), now_ms) {
            Ok(fetched) => fetched,
            Err(error) => return pop.respond(Err(error)),
        };
        if fetched.count > 0 {
            match reservation.or_else(|| pop.reply.caller().channel().reserve(fetched.bytes)) {
                Some(reservation) if reservation.must_wait() => {
                    self.resubmit_when_reserved(pop, fetched, reservation)
                }
                reservation if self.try_acquire_read_budget(&pop, &fetched) => {
                    self.deliver(PopRequest { reservation, ..pop }, fetched, now_ms);
                }
                _ => self.resubmit_when_budgeted(pop, fetched),
            }
            return RunResult::Served;
        }
        if fetched.has_more && self.parts.runtime.now() < pop.deadline.max(pop.started_at + SCAN_TIMEOUT) {
            // Yield the reader thread, and then resume at the same offset.
            fetched.release_quietly();
            self.submit(pop);
            return RunResult::Served;
        }
        if let Some(download) = fetched.download.take() {
            let (this, topic, group) = (Arc::clone(self), Arc::clone(&pop.topic), Arc::clone(&pop.group));
            self.parts.tasks.spawn(inherit_simulated_process(async move {
                download.wait().await;
                this.parts.pending_pops.wake_group(topic.name(), &group.config.group_name);
            }));
            let until = pop.deadline.max(pop.started_at + DOWNLOAD_TIMEOUT);
            return RunResult::Hold(pop, until);
        } else if let Some(error) = fetched.failure.take() {
            return pop.respond(Err(error));
        }
        let mut until =
            if fetched.is_busy { pop.deadline.max(pop.started_at + BUSY_TIMEOUT) } else { pop.deadline };
        if mixed.is_some_and(|mixed| mixed.waits) {
            until = until.min(self.parts.runtime.now() + MIXED_RETRY_INTERVAL);
            let left_for_others = std::mem::take(&mut fetched.left_for_others);
            // The other pops need the queues that this one has claimed.
            drop(fetched);
            left_for_others
                .iter()
                .for_each(|(queue, record)| self.parts.pending_pops.wake_other_member(&pop, *queue, record));
        }
        RunResult::Hold(pop, until)
    }

    fn try_acquire_read_budget(&self, pop: &PopRequest, fetched: &FetchResult) -> bool {
        pop.has_read_budget
            || !fetched.is_backlog()
            || self.parts.backlog_read_throttle.budget().try_acquire(fetched.bytes)
    }

    /// Reruns a pop when its congested connection has buffer space. Its messages are released meanwhile, so no invisible time
    /// elapses.
    fn resubmit_when_reserved(
        self: &Arc<Self>,
        pop: PopRequest,
        fetched: FetchResult,
        mut reservation: ResponseReservation,
    ) {
        drop(fetched);
        // A consumer on another connection can have the messages at once.
        self.parts.pending_pops.wake_group(pop.topic.name(), pop.group_name());
        let this = Arc::clone(self);
        self.parts.tasks.spawn(inherit_simulated_process(async move {
            let deadline = pop.deadline.max(pop.started_at + BUSY_TIMEOUT);
            match tokio::time::timeout_at(deadline.into(), reservation.wait_until_granted()).await {
                Ok(()) => this.submit(PopRequest { reservation: Some(reservation), ..pop }),
                Err(_) => pop.reply.respond(Ok(PopResult::Empty)),
            }
        }));
    }

    /// Reruns a pop when [`BacklogReadThrottle`] allows. Its messages are released meanwhile, so no invisible time elapses.
    fn resubmit_when_budgeted(self: &Arc<Self>, pop: PopRequest, fetched: FetchResult) {
        let delayed = ThrottledResponse {
            caller: pop.reply.caller().clone(),
            bytes: fetched.bytes,
            deadline: Some(pop.deadline),
            delay_max: fetched.delay_max(),
        };
        drop(fetched);
        let this = Arc::clone(self);
        let group = Arc::clone(&pop.group);
        self.parts.tasks.spawn(inherit_simulated_process(async move {
            this.parts.backlog_read_throttle.wait(&group.config.group_name, delayed).await;
            this.submit(PopRequest { has_read_budget: true, ..pop });
        }));
    }

    /// Holds a pop. Returns it if a message has arrived or become visible since `before`.
    fn hold(&self, mut pop: PopRequest, until: Instant, before: WakeVersion) -> Option<PopRequest> {
        pop.reply.mark_held();
        let (topic, group, queue) = (Arc::clone(&pop.topic), Arc::clone(&pop.group), pop.queue);
        let group_name = group.config.group_name.as_str();
        let id = match self.parts.pending_pops.hold(topic.name(), group_name, until, pop) {
            Ok(id) => id,
            Err(pop) => {
                pop.reply.respond(Ok(PopResult::TooManyHeld));
                return None;
            }
        };
        if self.wake_version(&topic, queue) == before {
            None
        } else {
            self.parts.pending_pops.take(topic.name(), group_name, id)
        }
    }

    fn wake_version(&self, topic: &Topic, queue: Option<u32>) -> WakeVersion {
        let queues = requested_queues(topic, queue);
        let ends = queues.map(|queue| self.parts.store.max_offset(topic.name(), queue)).sum();
        WakeVersion { ends, wake_count: self.parts.pending_pops.wake_count() }
    }

    /// Responds with the messages; for an ordered group, after the delivery is in the log.
    fn deliver(self: &Arc<Self>, pop: PopRequest, fetched: FetchResult, now_ms: i64) {
        if pop.is_cancelled() {
            // Dropping `fetched` releases its messages.
            return;
        }
        let PopRequest { invisible_ms, owner, is_ordered, .. } = pop;
        let popped_ms = fetched.popped_ms(now_ms);
        let mut delivered =
            PopDelivery { popped_ms, invisible_ms, owner, is_ordered, ..PopDelivery::default() };
        let changes: Vec<Change> = fetched.deliver(pop.attempt_id(), &mut delivered);
        if delivered.messages.is_empty() {
            // All of them were acknowledged, or deleted, while they were read.
            return self.submit(pop);
        }
        if pop.filters_redeliveries {
            delivered.withhold_other_tags(&pop.tags);
        }
        if delivered.messages.is_empty() {
            return self.respond_when_logged(pop.reply, PopResult::Empty, &changes, None);
        }
        self.parts.stats.count_read(
            None,
            pop.topic.stats_name(),
            pop.group.stats_name(),
            delivered.messages.len() as u64,
            delivered.bytes as u64,
            false,
        );
        self.record_attempt(&pop, &delivered);
        self.respond_when_logged(pop.reply, PopResult::Messages(delivered), &changes, pop.reservation);
    }

    fn respond_when_logged(
        &self,
        reply: Responder<PopResult>,
        popped: PopResult,
        changes: &[Change],
        reservation: Option<ResponseReservation>,
    ) {
        // Only ordered deliveries have changes. Commit them first, so that the next leader knows their owner.
        if changes.is_empty() || planted(Bug::OrderUnlogged) {
            return reply.respond(Ok(popped));
        }
        let done = Box::new(move |result: Result<(), LogError>| {
            reply.respond(result.map(|()| popped).map_err(Into::into));
            drop(reservation);
        });
        self.parts.log.propose(changes, done);
    }
}

/// The given queue, or all readable queues for `None`.
pub(super) fn requested_queues(topic: &Topic, queue: Option<u32>) -> std::ops::Range<u32> {
    queue.map_or_else(|| 0..topic.read_queues(), |queue| queue..queue + 1)
}
