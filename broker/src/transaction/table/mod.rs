//! The state of all transactions, derived from the log.
//!
//! A message with the commit flag commits the half message that it names, and a record in RMQ_SYS_TRANS_OP_HALF_TOPIC
//! ends those that it lists. Every broker applies the log to its table, so a new leader knows what is decided before it
//! serves. The leader also tracks in-flight outcomes.
//!
//! Invariant: at most one *outcome* (commit or rollback) per half message is logged. The exception is a rollback in response
//! to a transaction check: it is *revocable*, so the sender's own outcome may follow within a grace period.

mod file;
mod grace_period;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use disk::{Bug, planted};
use parking_lot::{Mutex, MutexGuard, RwLock};
use protocol::message::MessageView;
use protocol::{properties as names, topic};
use runtime::{Activity, Runtime};
use serde::{Deserialize, Serialize};
use store::{Arrival, ConsumeQueue, MessageStore};

use super::half_message_set::HalfMessageSet;
use super::java::is_rocketmq_check_copy;
use super::op_message;
use super::state::{EndWaiters, EndedBy, OnEnded, TransactionState, TransactionStates};
use crate::error::BrokerError;
use crate::feature::clock_advance::ClockAdvance;
use crate::log::LogError;
use crate::request::unsigned;
use crate::state::{Change, Digest, Effect, StateError, Table, TableFile, TableId, decode};
use file::{EncodedTable, PersistedVersions};

const TABLE: TableId = TableId::Transactions;
const WAITERS_MAX: usize = 64;
/// The sentinel position in a caught-up table's snapshot. `applied_position` itself depends on when a replica
/// started, and snapshots must be equal on all replicas. Earlier releases read this as a position, and replay from the
/// first open half message.
const UP_TO_DATE_POSITION: u64 = 1;

/// The changes that the log carries besides messages.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TransactionChange {
    /// *Parks* these half messages at `transactionCheckMax`: they stay undecided, and get no more checks.
    GiveUp { halves: Vec<u64> },
    /// The log has deleted the half messages before this offset.
    Forget { before: u64 },
    /// An operator resumes the checks of a half message.
    Resume { half: u64 },
    /// The transactions of a master's store that becomes a replica. Only earlier releases log this.
    Inherit { halves: Vec<u8> },
}

impl From<TransactionChange> for Change {
    fn from(change: TransactionChange) -> Self {
        Self::new(TABLE, &change)
    }
}

/// The transactions of one broker.
#[derive(Debug, Default)]
pub struct TransactionTable {
    states: Mutex<TransactionStates>,
    /// Finds half messages by their log positions. Weak, because the store's hooks own the table.
    store: RwLock<Weak<MessageStore>>,
    /// Everything before this position of the log is in the table.
    applied_position: AtomicU64,
    /// Whether the startup replay has finished. Until then `applied_position` does not change.
    is_caught_up: AtomicBool,
    revision: AtomicU64,
    /// The content of the table's file on a master or slave.
    persisted: Mutex<PersistedVersions>,
    /// Wakes the service that sends transaction checks.
    pub(crate) activity: Activity,
    pub(super) runtime: Runtime,
    clock_advance: ClockAdvance,
}

impl TransactionTable {
    pub(crate) fn new(runtime: Runtime, clock_advance: ClockAdvance) -> Self {
        Self { runtime, clock_advance, ..Self::default() }
    }

    /// The monotonic clock, plus what a test has added to the wall clock.
    pub(super) fn now(&self) -> Instant {
        self.runtime.now() + self.clock_advance.duration()
    }

    /// Locks the states, after finalizing the rollbacks whose grace periods are over. Reads the clock only if there is
    /// such a period.
    pub(super) fn lock_states(&self) -> MutexGuard<'_, TransactionStates> {
        let mut states = self.states.lock();
        states.finalize_rollbacks(|until| until <= self.now());
        states
    }

    /// Applies a message that became visible. Most do not concern transactions.
    pub(crate) fn on_arrival(&self, arrival: &Arrival<'_>) {
        let end = arrival.physical_offset + u64::from(arrival.bytes);
        let name = &**arrival.queue.topic();
        // The common prefix of the half topic and the op topic.
        if arrival.committed_half_offset.is_some() || name.starts_with("RMQ_SYS_TRANS_") {
            self.states.lock().last_change_position = end;
            self.apply_arrival(arrival, name);
        }
        // Store last, so that a reader of `applied_position` finds everything before it in the table.
        if self.is_caught_up.load(Ordering::Relaxed) {
            self.applied_position.store(end, Ordering::Release);
        }
    }

    fn apply_arrival(&self, arrival: &Arrival<'_>, name: &str) {
        if let Some(position) = arrival.committed_half_offset {
            if self.record_commit(position).is_none() {
                self.record_commit_of_expired(arrival.physical_offset, position);
            }
        } else if name == topic::TRANSACTION_HALF {
            self.on_half_arrival(arrival.queue, arrival.queue_offset);
        } else if name == topic::TRANSACTION_OP_HALF
            && let Some(record) = self.message_at(arrival.physical_offset)
            && let Ok(message) = MessageView::parse(&record)
        {
            let ended = self.store().map(|store| op_message::ended_offsets(&store, &message));
            ended
                .into_iter()
                .flatten()
                .for_each(|offset| self.record_revocable_end(offset, self.grace_end(&message)));
        }
    }

    fn on_half_arrival(&self, queue: &ConsumeQueue, offset: u64) {
        let mut states = self.states.lock();
        if offset > states.half_messages.next_offset() {
            // A replicated log may start at any offset.
            states.remove_before(queue.min_offset().min(offset));
        }
        states.half_messages.record_arrival(offset);
        self.activity.signal();
        self.revision.fetch_add(1, Ordering::Relaxed);
    }

    /// Applies a commit of the half message at this position. Returns the half message's queue offset.
    pub(super) fn record_commit(&self, position: u64) -> Option<u64> {
        if planted(Bug::TransactionOutcomeUnreplicated) {
            return None;
        }
        let half = self.half_offset_at_position(position);
        match half {
            Some(offset) => self.record_end(offset),
            None => tracing::debug!(position, "a half message was deleted before its commit was seen"),
        }
        half
    }

    /// Applies a commit whose half message this replica has already deleted. A property of the commit has its queue offset.
    fn record_commit_of_expired(&self, position: u64, half_position: u64) {
        let is_expired = self.store().is_some_and(|store| half_position < store.commit_log_min());
        let named = self.message_at(position).filter(|_| is_expired).and_then(|record| {
            MessageView::parse(&record).ok()?.property(names::TRANSACTION_PREPARED_QUEUE_OFFSET)?.parse().ok()
        });
        if let Some(offset) = named.filter(|offset| *offset < self.states.lock().half_messages.next_offset())
        {
            self.record_end(offset);
        }
    }

    /// Applies a logged outcome of this half message.
    pub(super) fn record_end(&self, offset: u64) {
        self.record_revocable_end(offset, None);
    }

    fn record_revocable_end(&self, offset: u64, grace_end: Option<Instant>) {
        let mut states = self.lock_states();
        states.record_end(offset, grace_end);
        self.revision.fetch_add(1, Ordering::Relaxed);
        let waiters =
            if states.unknown().contains(&offset) { states.stop_ending(offset).others } else { Vec::new() };
        drop(states);
        notify_all(waiters, &Ok(EndedBy::Another));
    }

    /// Parks a transaction without a change in the log.
    pub(super) fn park(&self, offset: u64) {
        self.states.lock().park(offset);
        self.revision.fetch_add(1, Ordering::Relaxed);
    }

    /// The offset of the half message at a position of the log.
    fn half_offset_at_position(&self, position: u64) -> Option<u64> {
        let store = self.store()?;
        // While the queue's files are corrupt, use the offset that is stored in the message.
        let own = || Some(MessageView::parse(&store.message_at(position).ok()??).ok()?.queue_offset);
        store
            .logical_offset_of(&*store.find_queue(topic::TRANSACTION_HALF, 0)?, position)
            .unwrap_or_else(|_| own())
    }

    pub(super) fn store(&self) -> Option<Arc<MessageStore>> {
        self.store.read().upgrade()
    }

    pub(super) fn message_at(&self, position: u64) -> Option<bytes::Bytes> {
        self.store()?.message_at(position).ok().flatten()
    }

    /// Starts to end a transaction, and returns whether this request is the first. If so, the caller appends the
    /// outcome and calls [`Self::finish_end`], which responds to all requests.
    pub(super) fn start_end(&self, offset: u64, is_check_response: bool, done: OnEnded) -> bool {
        let mut states = self.lock_states();
        let may_end = states.may_end(offset, is_check_response);
        let result = match states.waiters(offset) {
            Some(requests) if requests.others.len() < WAITERS_MAX => {
                requests.others.push(done);
                return planted(Bug::CommitTwice);
            }
            Some(_) => Err(LogError::Busy.into()),
            None if may_end => {
                states.start_ending(
                    offset,
                    EndWaiters { first: Some(done), is_check_response, others: Vec::new() },
                );
                return true;
            }
            None => Ok(EndedBy::Another),
        };
        drop(states);
        done(result);
        false
    }

    /// Records the result of appending an outcome, and responds to the waiting requests.
    pub(super) fn finish_end(&self, offset: u64, outcome: AppendOutcome, result: &Result<(), BrokerError>) {
        let mut states = self.states.lock();
        let EndWaiters { first, others: waiters, is_check_response } = states.stop_ending(offset);
        // Otherwise the table already has the outcome from the log.
        if outcome == AppendOutcome::Stored && planted(Bug::TransactionOutcomeUnreplicated) {
            states.half_messages.record_end(offset);
        }
        // The outcome may have appeared in the log meanwhile.
        if outcome == AppendOutcome::Unknown && states.may_end(offset, is_check_response) {
            states.start_unknown_outcome(offset, is_check_response);
            self.activity.signal();
        }
        drop(states);
        notify_all(first, &result.clone().map(|()| EndedBy::This));
        notify_all(waiters, &result.clone().map(|()| EndedBy::Another));
    }

    pub(super) fn timed_out_outcomes(&self) -> Vec<u64> {
        self.states.lock().unknown().iter().copied().collect()
    }

    /// Drops these unknown outcomes once all earlier log entries are applied: those still missing will never be in the log.
    pub(super) fn resolve_timed_out_outcomes(&self, unknown: &[u64]) {
        let waiters = self.remove_unknown(|offset| unknown.contains(&offset));
        notify_all(waiters, &Err(LogError::Busy.into()));
    }

    /// Fails the requests that wait for unknown outcomes. The new leader knows from the log which took effect.
    pub(super) fn leadership_lost(&self) {
        let waiters = self.remove_unknown(|_| true);
        notify_all(waiters, &Err(LogError::NotLeader { leader: None }.into()));
    }

    fn remove_unknown(&self, should_remove: impl Fn(u64) -> bool) -> Vec<OnEnded> {
        let mut states = self.states.lock();
        let removed =
            Vec::from_iter(states.unknown().iter().copied().filter(|offset| should_remove(*offset)));
        removed.into_iter().flat_map(|offset| states.stop_ending(offset).others).collect()
    }

    pub(crate) fn open_from(&self, offset: u64, count_max: usize) -> Vec<u64> {
        self.states.lock().half_messages.open_from(offset, count_max)
    }

    /// The first half message that retention must keep: an open, revocable or unseen one from `offset` on, or a parked
    /// one from `parked_from` on.
    pub(super) fn first_retained_offset(&self, offset: u64, parked_from: u64) -> u64 {
        let states = self.lock_states();
        let first = states.min_with_first_revocable(offset, states.half_messages.open_from(offset, 1).pop());
        let first = first.unwrap_or_else(|| states.half_messages.next_offset().max(offset));
        states.half_messages.parked_from(parked_from, 1).pop().map_or(first, |parked| parked.min(first))
    }

    /// Like [`Self::start_end`], for a half message that is moved or discarded; false if it has an outcome, or one is
    /// in flight.
    pub(super) fn start_move_or_discard(&self, offset: u64) -> bool {
        let mut states = self.states.lock();
        let is_free = matches!(
            states.get(offset),
            TransactionState::Unseen | TransactionState::Open(_) | TransactionState::Parked
        );
        if is_free {
            states.start_ending(offset, EndWaiters::default());
        }
        is_free
    }

    /// Whether the transaction is open, with no outcome in flight.
    pub(super) fn needs_check(&self, offset: u64) -> bool {
        matches!(self.states.lock().get(offset), TransactionState::Open(_))
    }

    /// Whether the transaction is neither ended nor parked.
    pub(crate) fn is_open(&self, offset: u64) -> bool {
        self.states.lock().half_messages.is_open(offset)
    }

    /// Whether a request can still end the transaction. A check response cannot override a revocable rollback.
    pub(super) fn may_end(&self, offset: u64, is_check_response: bool) -> bool {
        self.lock_states().may_end(offset, is_check_response)
    }

    pub(crate) fn is_undecided(&self, offset: u64) -> bool {
        self.states.lock().half_messages.is_undecided(offset)
    }

    /// The first half message from `offset` on that its sender can still end.
    pub(super) fn first_undecided(&self, offset: u64) -> Option<u64> {
        let states = self.lock_states();
        states.min_with_first_revocable(offset, states.half_messages.first_undecided(offset))
    }

    /// Whether a Java broker (RocketMQ) may have written a newer copy of the half message that a producer names.
    pub(super) fn may_have_java_copies(&self, offset: u64) -> bool {
        !self.may_end(offset, false) && self.first_undecided(offset).is_some()
    }

    /// The number of open transactions.
    pub fn open_count(&self) -> u64 {
        self.states.lock().half_messages.counts().0
    }

    /// Changes the half messages directly; only during startup.
    pub(super) fn with_half_messages<R>(&self, change: impl FnOnce(&mut HalfMessageSet) -> R) -> R {
        debug_assert!(
            !self.is_caught_up.load(Ordering::Relaxed),
            "only the startup replay changes the set directly"
        );
        self.revision.fetch_add(1, Ordering::Relaxed);
        change(&mut self.states.lock().half_messages)
    }

    pub(super) fn attach(&self, store: &Arc<MessageStore>) {
        self.is_caught_up.store(false, Ordering::Relaxed);
        self.states.lock().finalize_rollbacks(|_| true);
        *self.store.write() = Arc::downgrade(store);
    }

    pub(super) fn mark_caught_up(&self, position: u64) {
        self.applied_position.store(position, Ordering::Release);
        self.is_caught_up.store(true, Ordering::Relaxed);
    }

    /// Everything before this position of the log is in the table.
    pub(super) fn applied_position(&self) -> u64 {
        self.applied_position.load(Ordering::Acquire)
    }

    /// Whether the table was restored from a snapshot that covers all of the log before it.
    pub(super) fn is_snapshot_up_to_date(&self) -> bool {
        self.applied_position() == UP_TO_DATE_POSITION
    }

    fn change_count(&self) -> u64 {
        self.revision.load(Ordering::Relaxed)
    }

    fn is_flushed(&self, position: u64) -> bool {
        self.store().is_none_or(|store| position <= store.flushed())
    }

    fn encode(&self) -> EncodedTable {
        // Read the position first: content beyond it is harmless in a replay, missing content is not.
        let applied_position = self.applied_position();
        let TransactionStates { half_messages, last_change_position, .. } = &*self.states.lock();
        EncodedTable {
            text: half_messages.encode(applied_position),
            first_open: half_messages.first_open(),
            until: applied_position.max(*last_change_position),
        }
    }

    pub(super) fn decode(&self, bytes: &[u8]) -> Result<(), StateError> {
        let (applied_position, half_messages) = HalfMessageSet::decode(bytes).map_err(malformed)?;
        self.leadership_lost();
        let mut states = self.states.lock();
        states.half_messages = half_messages;
        states.last_change_position = applied_position;
        drop(states);
        self.applied_position.store(applied_position, Ordering::Release);
        self.revision.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    /// Whether the checks of this half message have ended without an outcome.
    pub(super) fn is_parked(&self, offset: u64) -> bool {
        self.lock_states().half_messages.is_parked(offset)
    }

    /// The number of parked transactions, and the offset of the last one; `None` if there are none.
    pub(crate) fn parked(&self) -> Option<(u64, u64)> {
        let half_messages = &self.lock_states().half_messages;
        Some((half_messages.counts().1, half_messages.last_parked()?))
    }

    pub(crate) fn parked_from(&self, offset: u64, count_max: usize) -> Vec<u64> {
        self.lock_states().half_messages.parked_from(offset, count_max)
    }

    /// The first open or parked half messages from `offset` on.
    pub(crate) fn undecided_from(&self, offset: u64, count_max: usize) -> Vec<u64> {
        let all = &self.lock_states().half_messages;
        let mut offsets = [all.open_from(offset, count_max), all.parked_from(offset, count_max)].concat();
        offsets.sort_unstable();
        offsets.truncate(count_max);
        offsets
    }

    /// The half message of a copy in TRANS_CHECK_MAX_TIME_TOPIC, unless it is deleted or RocketMQ has ended it.
    pub(super) fn half_offset_of_parked_copy(&self, copy: &MessageView<'_>) -> Option<u64> {
        if is_rocketmq_check_copy(copy) {
            None
        } else {
            self.half_offset_at_position(unsigned(copy.prepared_transaction_offset))
        }
    }

    /// Parks the half message whose copy is at this position. A slave receives no changes of this table, so it relies
    /// on the copies.
    pub(super) fn park_original_of_copy(&self, position: u64) {
        let record = self.message_at(position);
        let copy = record.as_deref().and_then(|record| MessageView::parse(record).ok());
        if let Some(half) = copy.and_then(|copy| self.half_offset_of_parked_copy(&copy)) {
            self.park(half);
        }
    }
}

fn malformed(error: std::io::Error) -> StateError {
    StateError::Malformed { table: TABLE.number(), reason: error.to_string() }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AppendOutcome {
    /// The log has stored the commit or rollback.
    Stored,
    /// The log does not have it, and never will.
    Refused,
    /// It is not known yet.
    Unknown,
}

fn notify_all(waiters: impl IntoIterator<Item = OnEnded>, result: &Result<EndedBy, BrokerError>) {
    for done in waiters {
        done(result.clone());
    }
}

impl Table for TransactionTable {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let change: TransactionChange = decode(TABLE, change)?;
        let mut states = self.states.lock();
        match change {
            TransactionChange::GiveUp { halves: half_messages } => {
                half_messages.into_iter().for_each(|half| states.park(half))
            }
            TransactionChange::Resume { half } => states.half_messages.resume(half),
            TransactionChange::Forget { before } => states.remove_before(before),
            TransactionChange::Inherit { halves: half_messages } => {
                states.half_messages.merge(&HalfMessageSet::decode(&half_messages).map_err(malformed)?.1);
            }
        }
        self.revision.fetch_add(1, Ordering::Relaxed);
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        let position = if self.is_caught_up.load(Ordering::Relaxed) {
            UP_TO_DATE_POSITION
        } else {
            self.applied_position()
        };
        self.states.lock().half_messages.encode(position)
    }

    /// Excludes the applied position, which differs between replicas.
    fn digest(&self) -> Digest {
        self.states.lock().half_messages.digest()
    }

    fn restore(&self, snapshot: &[u8]) -> Result<(), StateError> {
        self.decode(snapshot)
    }

    fn file(&self) -> Option<&dyn TableFile> {
        Some(self)
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
