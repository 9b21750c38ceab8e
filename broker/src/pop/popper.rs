//! Serves pops, from the queues to the client's answer.
//!
//! Always true: a pop is answered once, at its deadline at the latest. A delivered message is in its group's deliveries before a
//! consumer can acknowledge it. A delivery to an ordered group is in the log before it is sent, so that no other leader gives the
//! messages to another consumer. No queue is locked while messages are read.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, Instant};

use disk::{Bug, planted};
use progress::Holder;
use remoting::Reservation;
use runtime::{Pool, Runtime, of_process};
use store::MessageStore;

use super::claimed::Found;
use super::first_pop::Begin;
use super::owner::InFlight;
use super::popped::{Delivered, Popped};
use super::redelivery::Redeliveries;
use super::table::PopTable;
use super::tags::Tags;
use super::waiting::Waiting;
use crate::beginning::Beginnings;
use crate::client::{Clients, FilterOf, Wanted};
use crate::clock_advance::ClockAdvance;
use crate::config::LiveConfig;
use crate::consumer_group::{Group, GroupWriter};
use crate::consumer_offset::OffsetTable;
use crate::error::BrokerError;
use crate::log::{BrokerLog, LogError};
use crate::message::{BacklogReads, Delayed, SendBack};
use crate::request::Responder;
use crate::state::Change;
use crate::stats::Stats;
use crate::topic::{Topic, TopicTable};

/// How long a pop that does not wait looks for a wanted message among others.
const LOOK_MAX: Duration = Duration::from_secs(1);
/// How long a pop waits for another one that reads the same queue, even if it does not wait for messages.
const BUSY_MAX: Duration = Duration::from_secs(1);
/// The same for the object store.
const DOWNLOAD_MAX: Duration = Duration::from_secs(2);
/// How often a waiting pop looks again while its group's filter changes. Nothing wakes it when a member leaves, or the wait ends.
const MIXED_PERIOD: Duration = Duration::from_secs(1);
/// The same while its group has used up its share of the budget. Nothing wakes it when other groups or topics free some.
const BUDGET_PERIOD: Duration = Duration::from_secs(1);

/// What popping needs.
#[derive(Debug)]
pub(crate) struct PopperParts {
    /// The broker's name.
    pub(crate) broker: Arc<str>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) groups: Arc<GroupWriter>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) beginnings: Arc<Beginnings>,
    pub(crate) table: Arc<PopTable>,
    pub(crate) waiting: Arc<Waiting>,
    pub(crate) in_flight: Arc<InFlight>,
    pub(crate) redeliveries: Arc<Redeliveries>,
    pub(crate) store: Arc<MessageStore>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) backlog_reads: Arc<BacklogReads>,
    /// Stores messages that used up their attempts.
    pub(crate) dead_letters: Arc<SendBack>,
    /// Threads that read messages.
    pub(crate) readers: Arc<Pool>,
    /// Threads for the few acknowledgements that need their message read.
    pub(crate) workers: Arc<Pool>,
    pub(crate) runtime: Runtime,
    /// How far the wall clock of `runtime` is ahead of the clients' clocks.
    pub(crate) advance: ClockAdvance,
    /// Runs pops that wait for the creation of their group.
    pub(crate) tasks: tokio::runtime::Handle,
}

/// Serves pops, and the requests that ask whether a pop would find something.
#[derive(Debug)]
pub(crate) struct Popper {
    pub(super) parts: PopperParts,
    /// Rotates the queue at which a pop begins.
    pub(super) turn: AtomicUsize,
}

/// A pop that passed its checks.
#[derive(Debug)]
pub(crate) struct Pop {
    pub(super) reply: Responder<Popped>,
    pub(super) topic: Arc<Topic>,
    /// One queue, or any.
    pub(super) queue: Option<u32>,
    pub(super) group: Arc<Group>,
    /// The most messages; 0 only asks whether there are any.
    pub(super) count_max: usize,
    /// How long no other consumer gets the messages.
    pub(super) invisible_ms: i64,
    /// The push consumer that will hold the messages.
    pub(super) held_by: Holder,
    /// Where a new group begins.
    pub(super) begin: Begin,
    pub(super) wanted: Arc<Wanted>,
    pub(super) tags: Tags,
    /// Whether redeliveries are filtered too: clients that speak gRPC compare no tags themselves.
    pub(super) filters_all: bool,
    pub(super) is_ordered: bool,
    /// A pop with the same id gets the same messages again.
    pub(super) attempt_id: Option<Box<str>>,
    /// Until when it waits for a message.
    pub(super) deadline: Instant,
    /// The time of its arrival.
    pub(super) began: Instant,
    /// Whether it has waited for the budget for bulk reads.
    pub(super) has_turn: bool,
    /// The room on its connection, if it has waited for that.
    pub(super) room: Option<Reservation>,
}

impl Pop {
    /// Whether the client's connection is closed.
    pub(super) fn is_gone(&self) -> bool {
        self.reply.caller().is_gone()
    }

    /// Whether a message of this queue is one that it looks for.
    pub(super) fn waits_for(&self, queue: u32) -> bool {
        self.queue.is_none_or(|asked| asked == queue)
    }

    /// Whether it takes messages, and does not only ask for them. A push consumer's pop for no messages takes only the
    /// delivery that its attempt id repeats.
    pub(super) fn takes(&self) -> bool {
        self.count_max > 0 || self.attempt_id().is_some() && self.held_by.is_client()
    }

    pub(super) fn attempt_id(&self) -> Option<&str> {
        self.attempt_id.as_deref()
    }

    pub(super) fn group_name(&self) -> &str {
        &self.group.config.group_name
    }

    fn served(self, outcome: Result<Popped, BrokerError>) -> Looked {
        self.reply.answer(outcome);
        Looked::IsServed
    }
}

/// The outcome of one run of a pop.
enum Looked {
    /// It found nothing, and may wait until this time.
    Holds(Pop, Instant),
    /// It is answered, or will be.
    IsServed,
}

impl Popper {
    pub(crate) fn new(parts: PopperParts) -> Arc<Self> {
        let popper = Arc::new(Self { parts, turn: AtomicUsize::new(0) });
        popper.parts.waiting.attach(&popper);
        popper
    }

    /// Runs a pop on a reader thread. When too many wait there, the client has to repeat it.
    pub(super) fn start(self: &Arc<Self>, pop: Pop) {
        let there = Arc::clone(self);
        let refused =
            self.parts.readers.try_do(pop.reply.caller().number(), 0, pop, move |pop| there.run(pop));
        if let Err(pop) = refused {
            self.parts.waiting.wake_group(pop.topic.name(), pop.group_name());
            pop.reply.answer(Err(LogError::Busy.into()));
        }
    }

    fn run(self: &Arc<Self>, mut pop: Pop) {
        loop {
            if pop.is_gone() {
                // The message that woke it is available to the others.
                return self.parts.waiting.wake_group(pop.topic.name(), pop.group_name());
            }
            if !self.parts.log.has_lease() {
                return pop.reply.answer(Err(LogError::NotLeader { leader: None }.into()));
            }
            let before = self.signs(&pop.topic, pop.queue);
            let mut until = match self.find_for(pop) {
                Looked::Holds(back, until) => {
                    pop = back;
                    until
                }
                Looked::IsServed => return,
            };
            if until <= self.parts.runtime.now() {
                return pop.reply.answer(Ok(Popped::None));
            }
            if self.parts.table.budget.used_up_by(pop.group_name()).is_some() {
                until = until.min(self.parts.runtime.now() + BUDGET_PERIOD);
            }
            match self.hold(pop, until, before) {
                Some(again) => pop = again,
                None => return,
            }
        }
    }

    /// Looks for messages. If there are none, returns the pop with the time until which it may wait.
    fn find_for(self: &Arc<Self>, mut pop: Pop) -> Looked {
        // A pop that does not answer now must not keep other responses waiting.
        let room = pop.room.take();
        // Topic and group may have changed by now. If the topic is gone the pop waits, because a new one of that name may be
        // created.
        let Some(topic) = self.topic(pop.topic.name()) else {
            let until = pop.deadline;
            return Looked::Holds(pop, until);
        };
        pop.topic = topic;
        // A lease that began before a jump of the clock must be in the table by then.
        let _no_jump = self.parts.advance.hold();
        let now_ms = self.parts.runtime.unix_ms();
        if !pop.takes() {
            return match self.is_there(&pop, now_ms) {
                Ok(false) => {
                    let until = pop.deadline;
                    Looked::Holds(pop, until)
                }
                Ok(true) => pop.served(Ok(Popped::There)),
                Err(error) => pop.served(Err(error)),
            };
        }
        let Some(group) = self.parts.groups.find(pop.group_name()) else {
            return pop.served(Ok(Popped::None));
        };
        pop.group = group;
        if self.has_outlived_its_queue(&pop) {
            self.begin_light_queue_again(pop);
            return Looked::IsServed;
        }
        let Some(pop) = self.prepare_beginning(pop) else { return Looked::IsServed };
        let Some(pop) = self.send_to_resets(pop, now_ms) else { return Looked::IsServed };
        match self.repeat(&pop, now_ms) {
            Ok(None) => {}
            Ok(Some((popped, changes))) => {
                // The message that may have woken it is available to the others.
                self.parts.waiting.wake_group(pop.topic.name(), pop.group_name());
                self.answer_when_logged(pop.reply, popped, &changes, room);
                return Looked::IsServed;
            }
            Err(error) => return pop.served(Err(error)),
        }
        let mixed =
            self.parts.clients.mixed_read(pop.group_name(), pop.topic.name(), FilterOf::Pop(&pop.wanted));
        let mut found = match self.look(&pop, mixed.as_ref(), now_ms) {
            Ok(found) => found,
            Err(error) => return pop.served(Err(error)),
        };
        if found.count > 0 {
            match room.or_else(|| pop.reply.caller().channel().reserve(found.bytes)) {
                Some(room) if room.must_wait() => self.start_with_room(pop, found, room),
                room if self.is_within_budget(&pop, &found) => {
                    self.hand_over(Pop { room, ..pop }, found, now_ms);
                }
                _ => self.start_in_turn(pop, found),
            }
            return Looked::IsServed;
        }
        if found.has_more && self.parts.runtime.now() < pop.deadline.max(pop.began + LOOK_MAX) {
            // Other pops get their turn on the reader threads, and this one then continues at the same offset.
            found.go_on();
            self.start(pop);
            return Looked::IsServed;
        }
        if let Some(download) = found.download.take() {
            let (there, topic, group) = (Arc::clone(self), Arc::clone(&pop.topic), Arc::clone(&pop.group));
            self.parts.tasks.spawn(of_process(async move {
                download.ended().await;
                there.parts.waiting.wake_group(topic.name(), &group.config.group_name);
            }));
            let until = pop.deadline.max(pop.began + DOWNLOAD_MAX);
            return Looked::Holds(pop, until);
        } else if let Some(error) = found.failure.take() {
            return pop.served(Err(error));
        }
        let mut until = if found.is_busy { pop.deadline.max(pop.began + BUSY_MAX) } else { pop.deadline };
        if mixed.is_some_and(|mixed| mixed.waits) {
            until = until.min(self.parts.runtime.now() + MIXED_PERIOD);
            let left = std::mem::take(&mut found.left);
            // The other pops need the queues that this one has claimed.
            drop(found);
            left.iter().for_each(|(queue, record)| self.parts.waiting.pass_on(&pop, *queue, record));
        }
        Looked::Holds(pop, until)
    }

    fn is_within_budget(&self, pop: &Pop, found: &Found) -> bool {
        pop.has_turn || !found.is_backlog() || self.parts.backlog_reads.budget().try_take(found.bytes)
    }

    /// Runs a pop again when its congested connection has room. It keeps no message meanwhile, so no invisible time passes.
    fn start_with_room(self: &Arc<Self>, pop: Pop, found: Found, mut room: Reservation) {
        drop(found);
        // A consumer on another connection can have the messages at once.
        self.parts.waiting.wake_group(pop.topic.name(), pop.group_name());
        let there = Arc::clone(self);
        self.parts.tasks.spawn(of_process(async move {
            let deadline = pop.deadline.max(pop.began + BUSY_MAX);
            match tokio::time::timeout_at(deadline.into(), room.until_due()).await {
                Ok(()) => there.start(Pop { room: Some(room), ..pop }),
                Err(_) => pop.reply.answer(Ok(Popped::None)),
            }
        }));
    }

    /// Runs a pop again when the budget for bulk reads allows it. It keeps no message meanwhile, so no invisible time passes.
    fn start_in_turn(self: &Arc<Self>, pop: Pop, found: Found) {
        let delayed = Delayed {
            caller: pop.reply.caller().clone(),
            bytes: found.bytes,
            deadline: Some(pop.deadline),
            pace: found.pace(),
        };
        drop(found);
        let there = Arc::clone(self);
        let group = Arc::clone(&pop.group);
        self.parts.tasks.spawn(of_process(async move {
            there.parts.backlog_reads.wait(&group.config.group_name, delayed).await;
            there.start(Pop { has_turn: true, ..pop });
        }));
    }

    /// Holds a pop. Returns it if something has happened since `before`.
    fn hold(&self, mut pop: Pop, until: Instant, before: (u64, u64)) -> Option<Pop> {
        pop.reply.note_held();
        let (topic, group, queue) = (Arc::clone(&pop.topic), Arc::clone(&pop.group), pop.queue);
        let names = (topic.name(), group.config.group_name.as_str());
        let id = match self.parts.waiting.hold(names, until, pop) {
            Ok(id) => id,
            Err(pop) => {
                pop.reply.answer(Ok(Popped::Full));
                return None;
            }
        };
        if self.signs(&topic, queue) == before { None } else { self.parts.waiting.take(names, id) }
    }

    /// Numbers that change when a message arrives, or becomes visible early.
    fn signs(&self, topic: &Topic, queue: Option<u32>) -> (u64, u64) {
        let queues = asked_queues(topic, queue);
        let ends = queues.map(|queue| self.parts.store.max_offset(topic.name(), queue)).sum();
        (ends, self.parts.waiting.wakes())
    }

    /// Answers with the messages; for an ordered group after the log has the delivery.
    fn hand_over(self: &Arc<Self>, pop: Pop, found: Found, now_ms: i64) {
        if pop.is_gone() {
            // The messages that it found are returned to the others.
            return;
        }
        let Pop { invisible_ms, held_by, is_ordered, .. } = pop;
        let popped_ms = found.popped_ms(now_ms);
        let mut delivered =
            Delivered { popped_ms, invisible_ms, held_by, is_ordered, ..Delivered::default() };
        let changes: Vec<Change> = found.deliver(pop.attempt_id(), &mut delivered);
        if delivered.messages.is_empty() {
            // All of them were acknowledged, or deleted, while they were read.
            return self.start(pop);
        }
        if pop.filters_all {
            delivered.withhold_others(&pop.tags);
        }
        if delivered.messages.is_empty() {
            return self.answer_when_logged(pop.reply, Popped::None, &changes, None);
        }
        let who = (pop.topic.counted_as(), pop.group.counted_as());
        self.parts.stats.count_got(
            None,
            who,
            (delivered.messages.len() as u64, delivered.bytes as u64),
            false,
        );
        self.note_attempt(&pop, &delivered);
        self.answer_when_logged(pop.reply, Popped::Messages(delivered), &changes, pop.room);
    }

    fn answer_when_logged(
        &self,
        reply: Responder<Popped>,
        popped: Popped,
        changes: &[Change],
        room: Option<Reservation>,
    ) {
        if changes.is_empty() || planted(Bug::OrderUnlogged) {
            return reply.answer(Ok(popped));
        }
        let done = Box::new(move |outcome: Result<(), LogError>| {
            reply.answer(outcome.map(|()| popped).map_err(Into::into));
            drop(room);
        });
        self.parts.log.propose(changes, done);
    }
}

/// One queue, or all readable ones.
pub(super) fn asked_queues(topic: &Topic, queue: Option<u32>) -> std::ops::Range<u32> {
    queue.map_or_else(|| 0..topic.read_queues(), |queue| queue..queue + 1)
}
