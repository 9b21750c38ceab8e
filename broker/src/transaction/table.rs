//! The state of all transactions, as the log defines it.
//!
//! A message with the commit flag that names its half message commits it, and a record in RMQ_SYS_TRANS_OP_HALF_TOPIC ends those
//! that it lists. The table follows the log on every broker, so a new leader, which applies everything before it serves, knows what
//! is decided. The leader also remembers the outcomes that are on their way to the log. Always true: at most one outcome of a half
//! message gets into the log, except that the sender's own may follow a checker's rollback within the grace period.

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

use super::halves::Halves;
use super::life::{EndedBy, Life, Lives, OnEnded, Requests};
use super::op_message;
use super::table_file::{Saved, Version};
use crate::clock_advance::ClockAdvance;
use crate::error::BrokerError;
use crate::log::LogError;
use crate::state::{Change, Digest, Effect, StateError, Table, TableFile, TableId, decode};

/// The table's number in the log.
const TABLE: TableId = TableId::Transactions;
/// The most requests that wait for the same outcome.
const WAITING_MAX: usize = 64;
/// The position in the snapshot of a table that has followed every entry. `followed` itself depends on when a replica started, and
/// snapshots must be equal on all replicas. Earlier releases take this for a position, and read the log from the first open half message.
const IN_STEP: u64 = 1;

/// The changes that the log carries besides messages.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TransactionChange {
    /// Parks these half messages: their producers were asked often enough.
    GiveUp { halves: Vec<u64> },
    /// The log has deleted the half messages before this offset.
    Forget { before: u64 },
    /// An operator resumes the checks of a half message.
    Resume { half: u64 },
    /// The transactions of a classic store that becomes a replica.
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
    lives: Mutex<Lives>,
    /// Finds half messages by their positions in the log. The store owns the table through its hooks.
    store: RwLock<Weak<MessageStore>>,
    /// Everything before this position of the log is in the table.
    followed: AtomicU64,
    /// Whether the table knows everything that the log held when the store was opened. Until then `followed` does not change.
    is_caught_up: AtomicBool,
    changes: AtomicU64,
    /// The content of the file in the classic modes.
    pub(super) saved: Mutex<Saved>,
    /// Wakes the service that checks back.
    pub(crate) activity: Activity,
    pub(super) runtime: Runtime,
    advance: ClockAdvance,
}

impl TransactionTable {
    pub(crate) fn new(runtime: Runtime, advance: ClockAdvance) -> Self {
        Self { runtime, advance, ..Self::default() }
    }

    /// The monotonic clock, plus what a test has added to the wall clock.
    pub(super) fn now(&self) -> Instant {
        self.runtime.now() + self.advance.duration()
    }

    /// The transactions, after the rollbacks whose grace periods are over have become final. Only such a period reads the clock.
    pub(super) fn current(&self) -> MutexGuard<'_, Lives> {
        let mut lives = self.lives.lock();
        lives.make_final(|until| until <= self.now());
        lives
    }

    /// Follows a message that became visible. Most do not concern transactions.
    pub(crate) fn arrived(&self, arrival: &Arrival<'_>) {
        let end = arrival.physical_offset + u64::from(arrival.bytes);
        let name = &**arrival.queue.topic();
        // The names of both topics begin like this; few others do.
        if arrival.committed_half.is_some() || name.starts_with("RMQ_SYS_TRANS_") {
            self.lives.lock().relevant_until = end;
            self.follow(arrival, name);
        }
        // Last, so that a reader of `followed` finds everything before it in the table.
        if self.is_caught_up.load(Ordering::Relaxed) {
            self.followed.store(end, Ordering::Release);
        }
    }

    fn follow(&self, arrival: &Arrival<'_>, name: &str) {
        if let Some(position) = arrival.committed_half {
            if self.committed(position).is_none() {
                self.committed_expired(arrival.physical_offset, position);
            }
        } else if name == topic::TRANSACTION_HALF {
            self.half_arrived(arrival.queue, arrival.queue_offset);
        } else if name == topic::TRANSACTION_OP_HALF
            && let Some(record) = self.message_at(arrival.physical_offset)
            && let Ok(message) = MessageView::parse(&record)
        {
            let ended = self.store().map(|store| op_message::ended(&store, &message));
            ended.into_iter().flatten().for_each(|offset| self.ended_until(offset, self.grace_end(&message)));
        }
    }

    fn half_arrived(&self, queue: &ConsumeQueue, offset: u64) {
        let mut lives = self.lives.lock();
        if offset > lives.halves.next() {
            // A copy of a log may begin anywhere.
            lives.forget_before(queue.min_offset().min(offset));
        }
        lives.halves.arrived(offset);
        self.activity.note();
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    /// The log has a message that commits the half message at this position. Returns the half message's queue offset.
    pub(super) fn committed(&self, position: u64) -> Option<u64> {
        if planted(Bug::TransactionsUnfollowed) {
            return None;
        }
        let half = self.half_at(position);
        match half {
            Some(offset) => self.ended(offset),
            None => tracing::debug!(position, "a half message was deleted before its commit was seen"),
        }
        half
    }

    /// The commit at this position refers to a half message that retention has deleted here, earlier than on the leader. Such a commit
    /// names the half message's offset.
    fn committed_expired(&self, position: u64, half_position: u64) {
        let is_expired = self.store().is_some_and(|store| half_position < store.commit_log_min());
        let named = self.message_at(position).filter(|_| is_expired).and_then(|record| {
            MessageView::parse(&record).ok()?.property(names::TRANSACTION_PREPARED_QUEUE_OFFSET)?.parse().ok()
        });
        if let Some(offset) = named.filter(|offset| *offset < self.lives.lock().halves.next()) {
            self.ended(offset);
        }
    }

    /// The log has an outcome of this half message.
    pub(super) fn ended(&self, offset: u64) {
        self.ended_until(offset, None);
    }

    fn ended_until(&self, offset: u64, grace_end: Option<Instant>) {
        let mut lives = self.current();
        lives.ended(offset, grace_end);
        self.changes.fetch_add(1, Ordering::Relaxed);
        let waiting =
            if lives.unknown().contains(&offset) { lives.stop_ending(offset).waiting } else { Vec::new() };
        drop(lives);
        answer_all(waiting, &Ok(EndedBy::Another));
    }

    /// Parks a transaction without a change in the log.
    pub(super) fn park(&self, offset: u64) {
        self.lives.lock().park(offset);
        self.changes.fetch_add(1, Ordering::Relaxed);
    }

    /// The offset of the half message at a position of the log.
    pub(super) fn half_at(&self, position: u64) -> Option<u64> {
        let store = self.store()?;
        // While the queue's files are damaged, the offset that the message bears stands for its place.
        let own = || Some(MessageView::parse(&store.message_at(position).ok()??).ok()?.queue_offset);
        store.place_of(&*store.find_queue(topic::TRANSACTION_HALF, 0)?, position).unwrap_or_else(|_| own())
    }

    pub(super) fn store(&self) -> Option<Arc<MessageStore>> {
        self.store.read().upgrade()
    }

    pub(super) fn message_at(&self, position: u64) -> Option<bytes::Bytes> {
        self.store()?.message_at(position).ok().flatten()
    }

    /// Begins to end a transaction, and returns whether this request is the first. That one puts the outcome into the log and
    /// calls `end`, which answers all requests.
    pub(super) fn begin(&self, offset: u64, answers_check: bool, done: OnEnded) -> bool {
        let mut lives = self.current();
        let may_end = lives.may_end(offset, answers_check);
        let answer = match lives.requests(offset) {
            Some(requests) if requests.waiting.len() < WAITING_MAX => {
                requests.waiting.push(done);
                return planted(Bug::CommitTwice);
            }
            Some(_) => Err(LogError::Busy.into()),
            None if may_end => {
                lives
                    .begin_ending(offset, Requests { first: Some(done), answers_check, waiting: Vec::new() });
                return true;
            }
            None => Ok(EndedBy::Another),
        };
        drop(lives);
        done(answer);
        false
    }

    /// Takes the log's answer for an outcome.
    pub(super) fn end(&self, offset: u64, outcome: Outcome, answer: &Result<(), BrokerError>) {
        let mut lives = self.lives.lock();
        let Requests { first, waiting, answers_check } = lives.stop_ending(offset);
        // Otherwise the table already has the outcome from the log.
        if outcome == Outcome::Kept && planted(Bug::TransactionsUnfollowed) {
            lives.halves.ended(offset);
        }
        // The outcome may have appeared in the log meanwhile.
        if outcome == Outcome::Unknown && lives.may_end(offset, answers_check) {
            lives.begin_unknown(offset, answers_check);
            self.activity.note();
        }
        drop(lives);
        answer_all(first, &answer.clone().map(|()| EndedBy::This));
        answer_all(waiting, &answer.clone().map(|()| EndedBy::Another));
    }

    /// The outcomes of which the log could not say whether it has them.
    pub(super) fn unknown(&self) -> Vec<u64> {
        self.lives.lock().unknown().iter().copied().collect()
    }

    /// Drops these unknown outcomes. A fence has passed since, so everything before it is in force: outcomes that are still
    /// missing will never be in the log.
    pub(super) fn settle(&self, unknown: &[u64]) {
        let waiting = self.forget_unknown(|offset| unknown.contains(&offset));
        answer_all(waiting, &Err(LogError::Busy.into()));
    }

    /// Another broker leads, and knows from the log which outcomes it has. Nothing was done for the requests that still wait.
    pub(super) fn leadership_lost(&self) {
        let waiting = self.forget_unknown(|_| true);
        answer_all(waiting, &Err(LogError::NotLeader { leader: None }.into()));
    }

    fn forget_unknown(&self, is_meant: impl Fn(u64) -> bool) -> Vec<OnEnded> {
        let mut lives = self.lives.lock();
        let meant = Vec::from_iter(lives.unknown().iter().copied().filter(|offset| is_meant(*offset)));
        meant.into_iter().flat_map(|offset| lives.stop_ending(offset).waiting).collect()
    }

    /// The first open half messages from `offset` on.
    pub(crate) fn open_from(&self, offset: u64, count_max: usize) -> Vec<u64> {
        self.lives.lock().halves.open_from(offset, count_max)
    }

    /// The first half message that the log must keep. That is one from `offset` on that is open, in its grace period or not known
    /// yet, or one from `parked_from` on that is parked.
    pub(super) fn first_needed(&self, offset: u64, parked_from: u64) -> u64 {
        let lives = self.current();
        let first = lives.first_revocable_or(offset, lives.halves.open_from(offset, 1).pop());
        let first = first.unwrap_or_else(|| lives.halves.next().max(offset));
        lives.halves.parked_from(parked_from, 1).pop().map_or(first, |parked| parked.min(first))
    }

    /// Like `begin`, for a half message that moves or is discarded; false if it has an outcome, or one is in flight.
    pub(super) fn begin_move(&self, offset: u64) -> bool {
        let mut lives = self.lives.lock();
        let is_free = matches!(lives.of(offset), Life::Unseen | Life::Open(_) | Life::Parked);
        if is_free {
            lives.begin_ending(offset, Requests::default());
        }
        is_free
    }

    /// Whether to check back about this half message.
    pub(super) fn is_asked_about(&self, offset: u64) -> bool {
        matches!(self.lives.lock().of(offset), Life::Open(_))
    }

    /// Whether it is neither ended nor parked.
    pub(crate) fn is_open(&self, offset: u64) -> bool {
        self.lives.lock().halves.is_open(offset)
    }

    /// Whether a checker, or else its sender, can still end it.
    pub(super) fn may_end(&self, offset: u64, answers_check: bool) -> bool {
        self.current().may_end(offset, answers_check)
    }

    /// Whether it has no outcome.
    pub(crate) fn is_undecided(&self, offset: u64) -> bool {
        self.lives.lock().halves.is_undecided(offset)
    }

    /// The first half message from `offset` on that its sender can still end.
    pub(super) fn first_undecided(&self, offset: u64) -> Option<u64> {
        let lives = self.current();
        lives.first_revocable_or(offset, lives.halves.first_undecided(offset))
    }

    /// Whether a Java broker may have written a newer copy of the half message that a producer names.
    pub(super) fn may_have_copies(&self, offset: u64) -> bool {
        !self.may_end(offset, false) && self.first_undecided(offset).is_some()
    }

    /// The number of open transactions.
    pub fn open(&self) -> u64 {
        self.lives.lock().halves.counts().0
    }

    /// Changes the half messages directly; only during a start.
    pub(super) fn with_halves<R>(&self, change: impl FnOnce(&mut Halves) -> R) -> R {
        self.changes.fetch_add(1, Ordering::Relaxed);
        change(&mut self.lives.lock().halves)
    }

    /// Sets the store in which half messages are found, once it is open.
    pub(super) fn attach(&self, store: &Arc<MessageStore>) {
        self.is_caught_up.store(false, Ordering::Relaxed);
        self.lives.lock().make_final(|_| true);
        *self.store.write() = Arc::downgrade(store);
    }

    /// The table knows everything that the log held when the store was opened.
    pub(super) fn caught_up(&self, position: u64) {
        self.followed.store(position, Ordering::Release);
        self.is_caught_up.store(true, Ordering::Relaxed);
    }

    /// Everything before this position of the log is in the table.
    pub(super) fn followed(&self) -> u64 {
        self.followed.load(Ordering::Acquire)
    }

    /// Whether the table was restored from a snapshot that lacks nothing of the log before it.
    pub(super) fn is_in_step(&self) -> bool {
        self.followed() == IN_STEP
    }

    pub(super) fn change_count(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    pub(super) fn is_flushed(&self, position: u64) -> bool {
        self.store().is_none_or(|store| position <= store.flushed())
    }

    pub(super) fn encode(&self) -> Version {
        // Read first: content beyond this position does no harm when the log is read again, missing content would.
        let followed = self.followed();
        let Lives { halves, relevant_until, .. } = &*self.lives.lock();
        Version {
            text: halves.encode(followed),
            first_open: halves.first_open(),
            until: followed.max(*relevant_until),
        }
    }

    /// Replaces the whole state by what `encode` wrote.
    pub(super) fn decode(&self, bytes: &[u8]) -> Result<(), StateError> {
        let (followed, halves) = Halves::decode(bytes).map_err(malformed)?;
        self.leadership_lost();
        let mut lives = self.lives.lock();
        lives.halves = halves;
        lives.relevant_until = followed;
        drop(lives);
        self.followed.store(followed, Ordering::Release);
        self.changes.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

fn malformed(error: std::io::Error) -> StateError {
    StateError::Malformed { table: TABLE.number(), reason: error.to_string() }
}

/// Whether the log has stored a transaction's commit or rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The log has stored the commit or rollback.
    Kept,
    /// The log does not have it, and never will.
    Refused,
    /// It is not known yet.
    Unknown,
}

fn answer_all(waiting: impl IntoIterator<Item = OnEnded>, answer: &Result<EndedBy, BrokerError>) {
    for done in waiting {
        done(answer.clone());
    }
}

impl Table for TransactionTable {
    fn id(&self) -> TableId {
        TABLE
    }

    fn apply(&self, change: &[u8]) -> Result<Vec<Effect>, StateError> {
        let change: TransactionChange = decode(TABLE, change)?;
        let mut lives = self.lives.lock();
        match change {
            TransactionChange::GiveUp { halves } => halves.into_iter().for_each(|half| lives.park(half)),
            TransactionChange::Resume { half } => lives.halves.resume(half),
            TransactionChange::Forget { before } => lives.forget_before(before),
            TransactionChange::Inherit { halves } => {
                lives.halves.merge(&Halves::decode(&halves).map_err(malformed)?.1);
            }
        }
        self.changes.fetch_add(1, Ordering::Relaxed);
        Ok(Vec::new())
    }

    fn snapshot(&self) -> Vec<u8> {
        let position = if self.is_caught_up.load(Ordering::Relaxed) { IN_STEP } else { self.followed() };
        self.lives.lock().halves.encode(position)
    }

    /// Without the position up to which this broker has followed the log.
    fn digest(&self) -> Digest {
        self.lives.lock().halves.digest()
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
