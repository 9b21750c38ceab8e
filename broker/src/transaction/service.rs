//! Looks after open transactions while this broker leads: checks back with their producers, parks them after the configured number
//! of checks that reached one, and writes the records for a Java broker.
//!
//! Always true: a half message is read when it has been open for a second, at each check, and when it is parked.
//! Transactions that end at once are never read. A new leader starts counting the checks again.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use protocol::message::MessageView;
use protocol::{properties as names, topic};
use runtime::{Next, Work, Worker};
use store::AHEAD_REQUESTS;

use super::end::Transactions;
use super::java;
use super::moves::began_ms;
use super::parking::Parking;
use super::questions::Questions;
use super::rounds::{Due, Rounds, STEP, time_left};
use super::table::TransactionChange;
use crate::catch_up::{CatchUp, DueWork};
use crate::config::{Config, LiveConfig};
use crate::consumer_offset::OffsetTable;
use crate::delivery::{UNUSED_PERIOD, WAITING_PERIOD, is_paused};
use crate::error::BrokerError;
use crate::feature::Service;
use crate::log::LogError;

/// How often the service runs while transactions begin, or something is in progress.
const TICK: Duration = Duration::from_millis(200);
/// The age at which a half message is first read: most have ended by then.
const LOOK_AFTER: Duration = Duration::from_secs(1);
/// A new leader sends no check for so long, because it does not know yet which senders are connected to its followers.
const FOLLOWERS_REPORT_WITHIN: Duration = Duration::from_secs(3);
/// How long senders may need to find a new leader: remoting clients fetch their routes, and send their heartbeats, every 30 s.
const SENDERS_RETURN_WITHIN: Duration = Duration::from_secs(60);
/// The most half messages that are read in one step. If there are more, the next step follows at once.
const READ_MAX: usize = 1_000;
/// No producer is spared for longer, whatever its message says: a clock cannot count to every number of seconds.
const IMMUNITY_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
/// The delay before a failed attempt to check or park a half message is repeated.
const RETRY: Duration = Duration::from_secs(1);

/// The running service.
#[derive(Debug)]
pub(crate) struct CheckService {
    worker: Worker,
    catch_up: CatchUp,
    transactions: Arc<Transactions>,
    config: Arc<LiveConfig>,
}

impl CheckService {
    /// Starts the service.
    pub(crate) fn start(
        questions: &Arc<Questions>,
        offsets: &Arc<OffsetTable>,
        config: &Arc<LiveConfig>,
    ) -> Result<Self, BrokerError> {
        let transactions = Arc::clone(&questions.transactions);
        let runtime = &transactions.writer.runtime;
        let now = runtime.now();
        let checks = Checks {
            transactions: Arc::clone(&transactions),
            questions: Arc::clone(questions),
            offsets: Arc::clone(offsets),
            config: Arc::clone(config),
            java_due: now,
            rounds: Rounds::new(now),
            looked_until: 0,
            parking: Parking::new(&transactions),
            settling: Arc::default(),
            forgetting: Arc::default(),
            leads_since: None,
            catches_up: false,
            has_more: false,
        };
        let catch_up = CatchUp::default();
        let worker =
            runtime.spawn("transaction-check", transactions.table.activity.wake(), catch_up.watch(checks));
        let failed = |source| BrokerError::Threads { what: "transactions", source: Arc::new(source) };
        Ok(Self { worker: worker.map_err(failed)?, catch_up, transactions, config: Arc::clone(config) })
    }
}

impl Service for CheckService {
    fn catch_up(&self) -> BoxFuture<'static, ()> {
        self.catch_up.wait(&self.worker)
    }

    /// Stops, and lists the last transactions for a Java broker that may take over the store.
    fn stop(self: Box<Self>) -> BoxFuture<'static, ()> {
        let runtime = self.transactions.writer.runtime.clone();
        let stop = move || {
            self.worker.stop();
            if self.transactions.writer.log.is_leader() {
                java::list_committed(&self.transactions, self.config.get().broker.transaction_op_bytes_max);
            }
        };
        Box::pin(async move { runtime.blocking(stop).await })
    }
}

struct Checks {
    transactions: Arc<Transactions>,
    questions: Arc<Questions>,
    offsets: Arc<OffsetTable>,
    config: Arc<LiveConfig>,
    /// When the records for a Java broker are written next.
    java_due: Instant,
    rounds: Rounds,
    /// Every open half message before this offset is scheduled.
    looked_until: u64,
    parking: Parking,
    /// Whether a fence is in flight that settles unknown outcomes.
    settling: Arc<AtomicBool>,
    /// Whether a change is in flight that forgets deleted half messages.
    forgetting: Arc<AtomicBool>,
    /// When this broker began to lead, and the offset behind the half messages that it had then.
    leads_since: Option<(Instant, u64)>,
    /// Whether the next step also makes the checks that the schedule's precision would put off.
    catches_up: bool,
    /// Whether the last step has left something that is due.
    has_more: bool,
}

impl Work for Checks {
    /// The schedule runs on the monotonic clock, plus what a test has added to the wall clock.
    fn step(&mut self, now: Instant) -> Next {
        let advance = self.transactions.writer.advance.duration();
        let is_active = self.transactions.table.activity.is_recent(now);
        let pause = self.check(now + advance, is_active);
        self.has_more = pause.is_zero();
        Next::At(now + pause)
    }
}

impl DueWork for Checks {
    fn look_again(&mut self, _now: Instant) {
        self.catches_up = true;
    }

    fn has_caught_up(&self, _now: Instant) -> bool {
        !self.has_more
    }
}

impl Checks {
    /// Does what is due, and returns the time until the next step.
    fn check(&mut self, now: Instant, is_active: bool) -> Duration {
        let due_by = if std::mem::take(&mut self.catches_up) { now + STEP } else { now };
        if !self.transactions.writer.log.is_leader() {
            if self.leads_since.take().is_some() {
                self.rounds = Rounds::new(now);
                self.looked_until = 0;
                self.questions.forget();
                self.transactions.table.leadership_lost();
            }
            return if is_active || is_paused(&*self.transactions.writer.log) { TICK } else { UNUSED_PERIOD };
        }
        let next_half = || self.transactions.table.current().halves.next();
        let (leads_since, _) = *self.leads_since.get_or_insert_with(|| (now, next_half()));
        if !self.transactions.writer.log.has_lease() {
            // Another leader may have ended the transactions that are open here.
            return TICK;
        }
        let config = self.config.get();
        self.settle_unknown();
        self.forget_deleted();
        self.take_resumed(now);
        let writer = &self.transactions.writer;
        // A test that advances the clock expects its check at once.
        let waits = writer.log.has_peers() && !writer.advance.can_move();
        let not_before = if waits { leads_since + FOLLOWERS_REPORT_WITHIN } else { now };
        let looked_at = self.look_at_new(&config, now, not_before).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read open transactions; will retry");
            0
        });
        let interval = config.broker.transaction_check_interval.duration();
        self.questions.kept.lock().backlogs.values_mut().for_each(|backlog| backlog.expire(now, interval));
        self.ask_due(&config, due_by, now);
        let holds_back = self.questions.send_kept(now).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to send a transaction check; will retry");
            true
        });
        self.tend_parked(&config, now);
        if now >= self.java_due && !self.transactions.writer.log.has_peers() {
            self.java_due = now + config.broker.transaction_op_interval.duration();
            java::list_committed(&self.transactions, config.broker.transaction_op_bytes_max);
            java::note_offsets(&self.transactions, &self.offsets);
        }
        let pause = if is_active || holds_back { TICK } else { self.rest() };
        match self.rounds.next_due() {
            _ if looked_at == READ_MAX => Duration::ZERO,
            Some(next) if next <= due_by => Duration::ZERO,
            Some(next) => (next - now).min(pause),
            None => pause,
        }
    }

    /// The longest pause of a leader while no transaction begins.
    fn rest(&self) -> Duration {
        let Transactions { table, writer, .. } = &*self.transactions;
        if !table.unknown().is_empty() || !table.open_from(self.looked_until, 1).is_empty() {
            TICK
        } else if writer.store.max_offset(topic::TRANSACTION_HALF, 0) > 0 {
            WAITING_PERIOD
        } else {
            UNUSED_PERIOD
        }
    }

    /// An outcome is unknown when no majority answered in time. If the log has it, it is in force after a fence.
    fn settle_unknown(&self) {
        let transactions = &self.transactions;
        let unknown = transactions.table.unknown();
        // Without other replicas the log shows everything that it accepted, sooner or later.
        if unknown.is_empty() || !transactions.writer.log.has_peers() {
            return;
        }
        if self.settling.swap(true, Relaxed) {
            return;
        }
        let (table, settling) = (Arc::clone(&transactions.table), Arc::clone(&self.settling));
        transactions.writer.log.fence(Box::new(move |outcome| {
            if outcome.is_ok() {
                table.settle(&unknown);
            }
            settling.store(false, Relaxed);
        }));
    }

    /// Half messages that the log has deleted can never be committed.
    fn forget_deleted(&self) {
        let transactions = &self.transactions;
        let min = transactions.writer.store.min_offset(topic::TRANSACTION_HALF, 0);
        let Some(first) = transactions.table.first_undecided(0).filter(|first| *first < min) else { return };
        if self.forgetting.swap(true, Relaxed) {
            return;
        }
        let open = transactions.table.current().halves.open_before(min);
        let (there, forgetting) = (Arc::clone(transactions), Arc::clone(&self.forgetting));
        let done = Box::new(move |outcome: Result<(), LogError>| {
            if outcome.is_ok() && open > 0 {
                tracing::error!(open, first, "retention deleted open transactions");
                there.counters.expired.fetch_add(open, Relaxed);
            }
            forgetting.store(false, Relaxed);
        });
        transactions.writer.log.propose(&[TransactionChange::Forget { before: min }.into()], done);
    }

    fn take_resumed(&mut self, now: Instant) {
        let resumed = std::mem::take(&mut self.transactions.table.current().resumed);
        for half in resumed {
            self.rounds.add(Due { half, asked: 0 }, now);
        }
    }

    /// Schedules the first checks of new half messages. Returns the number of half messages that it read.
    fn look_at_new(
        &mut self,
        config: &Config,
        now: Instant,
        not_before: Instant,
    ) -> Result<usize, BrokerError> {
        let transactions = &self.transactions;
        let (store, now_ms) = (&transactions.writer.store, transactions.writer.runtime.unix_ms());
        let mut looked_at = 0;
        // A parked one is read too, because a crash may have interrupted its move.
        let undecided = transactions.table.undecided_from(self.looked_until, READ_MAX);
        let will_read = |next: &&[u64]| store.will_read(topic::TRANSACTION_HALF, 0, next.iter().copied());
        for &half in undecided.chunks(AHEAD_REQUESTS).inspect(will_read).flatten() {
            looked_at += 1;
            let Some(record) = store.message_in_queue(topic::TRANSACTION_HALF, 0, half)? else {
                self.looked_until = half + 1;
                continue;
            };
            let message = MessageView::parse(&record)?;
            transactions.end_if_copied(&message)?;
            let age_ms = now_ms.saturating_sub(began_ms(&message));
            if (0..LOOK_AFTER.as_millis() as i64).contains(&age_ms) {
                return Ok(0);
            }
            let wait = time_left(age_ms, immunity(&message, config));
            if transactions.table.is_open(half) {
                self.rounds.add(Due { half, asked: asked_by_java(&message) }, not_before.max(now + wait));
            }
            self.looked_until = half + 1;
        }
        Ok(looked_at)
    }

    fn ask_due(&mut self, config: &Config, due_by: Instant, now: Instant) {
        let table = Arc::clone(&self.transactions.table);
        let (mut failed, mut last_error) = (0, None);
        let store = Arc::clone(&self.transactions.writer.store);
        let will_read = |next: &&[Due]| {
            let open = next.iter().map(|due| due.half).filter(|half| table.is_asked_about(*half));
            store.will_read(topic::TRANSACTION_HALF, 0, open);
        };
        let all_due = self.rounds.take_due(due_by, READ_MAX);
        for mut due in all_due.chunks(AHEAD_REQUESTS).inspect(will_read).flatten().copied() {
            let Some(was_sent) = self.questions.end_round(due) else {
                self.rounds.add(due, now + STEP);
                continue;
            };
            due.asked += u32::from(was_sent);
            if table.is_asked_about(due.half) {
                if let Err(error) = self.ask(due, config, now) {
                    self.rounds.add(due, now + RETRY);
                    (failed, last_error) = (failed + 1, Some(error));
                }
            } else if table.is_open(due.half) {
                // An outcome is on its way and may fail, so the check is only postponed.
                self.rounds.add(due, now + RETRY);
            }
        }
        if let Some(error) = last_error {
            tracing::warn!(failed, %error, "failed to check open transactions; will retry");
        }
    }

    fn ask(&mut self, due: Due, config: &Config, now: Instant) -> Result<(), BrokerError> {
        let transactions = &self.transactions;
        let record = transactions.writer.store.message_in_queue(topic::TRANSACTION_HALF, 0, due.half)?;
        let Some(record) = record else { return Ok(()) };
        if transactions.writer.purges.covers(&record) {
            transactions.discard(due.half)?;
            // The log may refuse the outcome.
            self.rounds.add(due, now + RETRY);
            return Ok(());
        }
        if due.asked >= config.broker.transaction_check_max {
            return self.parking.begin(&record, due.half);
        }
        let interval = config.broker.transaction_check_interval.duration();
        let wait = FOLLOWERS_REPORT_WITHIN + SENDERS_RETURN_WITHIN.min(2 * interval);
        let inherited = self.leads_since.filter(|(_, next_half)| due.half < *next_half);
        let awaits_sender_until = inherited.map(|(since, _)| since + wait).filter(|until| now < *until);
        self.questions.ask(&record, due, awaits_sender_until.is_some())?;
        let again = now + interval;
        self.rounds.add(due, awaits_sender_until.map_or(again, |until| until.min(again)));
        Ok(())
    }

    fn tend_parked(&mut self, config: &Config, now: Instant) {
        for half in self.parking.finish() {
            self.rounds.add(Due { half, asked: config.broker.transaction_check_max }, now + RETRY);
        }
        if let Err(error) = self.parking.discard_purged() {
            tracing::warn!(%error, "failed to end the parked transactions of deleted topics; will retry");
        }
    }
}

/// How long after its half message a producer is not asked.
fn immunity(half: &MessageView<'_>, config: &Config) -> Duration {
    let own =
        half.property(names::CHECK_IMMUNITY_TIME_IN_SECONDS).and_then(|seconds| seconds.trim().parse().ok());
    own.map_or_else(|| config.broker.transaction_timeout.duration(), Duration::from_secs).min(IMMUNITY_MAX)
}

/// How often a Java broker has already checked back: it writes the number into its copy of the half message.
fn asked_by_java(half: &MessageView<'_>) -> u32 {
    half.property(names::TRANSACTION_CHECK_TIMES).and_then(|times| times.parse().ok()).unwrap_or(0)
}
