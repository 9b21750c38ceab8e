//! On the leader, sends transaction checks to producers. After `transactionCheckMax` checks it *parks* a transaction: it stays
//! undecided and gets no more checks. Also writes the records that a Java broker (RocketMQ) needs to take over the store.
//!
//! Invariant: a half message is read when it has been open for a second, at each check, and when it is parked.
//! Transactions that end at once are never read. A new leader restarts the check count.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use protocol::message::MessageView;
use protocol::{properties as names, topic};
use runtime::{NextStep, Work, Worker};
use store::READ_AHEAD_REQUESTS;

use super::check_schedule::{CheckSchedule, DueCheck, STEP, time_left};
use super::checker::TransactionChecker;
use super::java;
use super::service::TransactionService;
use super::service::moves::start_time_ms;
use super::service::parking::TransactionParker;
use super::table::TransactionChange;
use crate::config::{Config, LiveConfig};
use crate::error::BrokerError;
use crate::feature::BackgroundService;
use crate::feature::catch_up::{CatchUpWaiters, DueWork};
use crate::log::LogError;
use crate::metadata::consumer_offset::OffsetTable;
use crate::scheduled::delivery::{IDLE_POLL_INTERVAL, PENDING_POLL_INTERVAL, is_paused_leader};

/// How often the service runs while half messages arrive or work is in progress.
const TICK: Duration = Duration::from_millis(200);
/// The age at which a half message is first read: most have ended by then.
const FIRST_READ_DELAY: Duration = Duration::from_secs(1);
/// A new leader delays its first check by this long, until its followers have reported their producers.
const FOLLOWER_REPORT_DELAY: Duration = Duration::from_secs(3);
/// How long senders may need to find a new leader: remoting clients fetch their routes, and send their heartbeats, every 30 s.
const SENDER_RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// The most half messages that are read in one step. If there are more, the next step follows at once.
const READ_MAX: usize = 1_000;
/// The cap on a message's check immunity time, so that time arithmetic cannot overflow.
const IMMUNITY_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
/// The delay before a failed attempt to check or park a half message is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct CheckService {
    worker: Worker,
    catch_up: CatchUpWaiters,
    transactions: Arc<TransactionService>,
    config: Arc<LiveConfig>,
}

impl CheckService {
    pub(crate) fn start(
        transaction_checker: &Arc<TransactionChecker>,
        offsets: &Arc<OffsetTable>,
        config: &Arc<LiveConfig>,
    ) -> Result<Self, BrokerError> {
        let transactions = Arc::clone(&transaction_checker.transactions);
        let runtime = &transactions.writer.runtime;
        let now = runtime.now();
        let checks = CheckWorker {
            transactions: Arc::clone(&transactions),
            transaction_checker: Arc::clone(transaction_checker),
            offsets: Arc::clone(offsets),
            config: Arc::clone(config),
            rocketmq_records_due: now,
            schedule: CheckSchedule::new(now),
            scheduled_until: 0,
            parking: TransactionParker::new(&transactions),
            is_resolving: Arc::default(),
            is_removing: Arc::default(),
            leader_since: None,
            is_catching_up: false,
            has_more: false,
        };
        let catch_up = CatchUpWaiters::default();
        let worker =
            runtime.spawn("transaction-check", transactions.table.activity.wake(), catch_up.watch(checks));
        let failed = |source| BrokerError::Threads { what: "transactions", source: Arc::new(source) };
        Ok(Self { worker: worker.map_err(failed)?, catch_up, transactions, config: Arc::clone(config) })
    }
}

impl BackgroundService for CheckService {
    fn catch_up(&self) -> BoxFuture<'static, ()> {
        self.catch_up.wait(&self.worker)
    }

    /// Stops, and lists the last transactions for a Java broker that may take over the store.
    fn stop(self: Box<Self>) -> BoxFuture<'static, ()> {
        let runtime = self.transactions.writer.runtime.clone();
        let stop = move || {
            self.worker.stop();
            if self.transactions.writer.log.is_leader() {
                java::append_committed_lists(
                    &self.transactions,
                    self.config.get().broker.transaction_op_bytes_max,
                );
            }
        };
        Box::pin(async move { runtime.run_blocking(stop).await })
    }
}

struct CheckWorker {
    transactions: Arc<TransactionService>,
    transaction_checker: Arc<TransactionChecker>,
    offsets: Arc<OffsetTable>,
    config: Arc<LiveConfig>,
    /// When the records for a Java broker are written next.
    rocketmq_records_due: Instant,
    schedule: CheckSchedule,
    /// Every open half message before this offset is scheduled.
    scheduled_until: u64,
    parking: TransactionParker,
    /// Whether `resolve_timed_out_outcomes` is waiting for the log.
    is_resolving: Arc<AtomicBool>,
    /// Whether a change that removes deleted half messages is in flight.
    is_removing: Arc<AtomicBool>,
    /// When this broker became leader, and the end of the half queue at that time.
    leader_since: Option<(Instant, u64)>,
    /// Whether the next step also runs the checks that the schedule rounds up to later.
    is_catching_up: bool,
    /// Whether work was still due after the last step.
    has_more: bool,
}

impl Work for CheckWorker {
    /// The schedule runs on the monotonic clock, plus what a test has added to the wall clock.
    fn step(&mut self, now: Instant) -> NextStep {
        let advance = self.transactions.writer.clock_advance.duration();
        let is_active = self.transactions.table.activity.is_recent(now);
        let pause = self.check(now + advance, is_active);
        self.has_more = pause.is_zero();
        NextStep::At(now + pause)
    }
}

impl DueWork for CheckWorker {
    fn discard_cached_times(&mut self, _now: Instant) {
        self.is_catching_up = true;
    }

    fn has_caught_up(&self, _now: Instant) -> bool {
        !self.has_more
    }
}

impl CheckWorker {
    /// Does what is due, and returns the time until the next step.
    fn check(&mut self, now: Instant, is_active: bool) -> Duration {
        let due_by = if std::mem::take(&mut self.is_catching_up) { now + STEP } else { now };
        if !self.transactions.writer.log.is_leader() {
            if self.leader_since.take().is_some() {
                self.schedule = CheckSchedule::new(now);
                self.scheduled_until = 0;
                self.transaction_checker.clear();
                self.transactions.table.leadership_lost();
            }
            return if is_active || is_paused_leader(&*self.transactions.writer.log) {
                TICK
            } else {
                IDLE_POLL_INTERVAL
            };
        }
        let next_half = || self.transactions.table.lock_states().half_messages.next_offset();
        let (leader_since, _) = *self.leader_since.get_or_insert_with(|| (now, next_half()));
        if !self.transactions.writer.log.has_lease() {
            // Another leader may have ended the transactions that are open here.
            return TICK;
        }
        let config = self.config.get();
        self.resolve_timed_out_outcomes();
        self.remove_deleted();
        self.schedule_resumed(now);
        let writer = &self.transactions.writer;
        // A test that advances the clock expects its check at once.
        let waits_for_followers = writer.log.is_raft_replica() && !writer.clock_advance.is_test_clock();
        let not_before = if waits_for_followers { leader_since + FOLLOWER_REPORT_DELAY } else { now };
        let read_count = self.schedule_new(&config, now, not_before).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read open transactions; will retry");
            0
        });
        let interval = config.broker.transaction_check_interval.duration();
        self.transaction_checker
            .pending
            .lock()
            .backlogs
            .values_mut()
            .for_each(|backlog| backlog.expire(now, interval));
        self.check_due(&config, due_by, now);
        let is_backpressured = self.transaction_checker.send_pending(now).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to send a transaction check; will retry");
            true
        });
        self.maintain_parked(&config, now);
        if now >= self.rocketmq_records_due && !self.transactions.writer.log.is_raft_replica() {
            self.rocketmq_records_due = now + config.broker.transaction_op_interval.duration();
            java::append_committed_lists(&self.transactions, config.broker.transaction_op_bytes_max);
            java::update_offsets(&self.transactions, &self.offsets);
        }
        let pause = if is_active || is_backpressured { TICK } else { self.idle_interval() };
        debug_assert!(read_count <= READ_MAX, "a step reads at most one batch of half messages");
        match self.schedule.next_due() {
            _ if read_count == READ_MAX => Duration::ZERO,
            Some(next) if next <= due_by => Duration::ZERO,
            Some(next) => (next - now).min(pause),
            None => pause,
        }
    }

    /// The longest pause of a leader while no half message arrives.
    fn idle_interval(&self) -> Duration {
        let TransactionService { table, writer, .. } = &*self.transactions;
        if !table.timed_out_outcomes().is_empty() || !table.open_from(self.scheduled_until, 1).is_empty() {
            TICK
        } else if writer.store.max_offset(topic::TRANSACTION_HALF, 0) > 0 {
            PENDING_POLL_INTERVAL
        } else {
            IDLE_POLL_INTERVAL
        }
    }

    /// Resolves the commits and rollbacks whose append timed out. A *fence* waits until all earlier entries are applied.
    fn resolve_timed_out_outcomes(&self) {
        let transactions = &self.transactions;
        let unknown = transactions.table.timed_out_outcomes();
        // Without other replicas, the log eventually applies everything that it accepted.
        if unknown.is_empty() || !transactions.writer.log.is_raft_replica() {
            return;
        }
        if self.is_resolving.swap(true, Relaxed) {
            return;
        }
        let (table, is_resolving) = (Arc::clone(&transactions.table), Arc::clone(&self.is_resolving));
        transactions.writer.log.fence(Box::new(move |outcome| {
            if outcome.is_ok() {
                table.resolve_timed_out_outcomes(&unknown);
            }
            is_resolving.store(false, Relaxed);
        }));
    }

    /// Removes the transactions whose half messages retention has deleted. They can never be committed.
    fn remove_deleted(&self) {
        let transactions = &self.transactions;
        let min = transactions.writer.store.min_offset(topic::TRANSACTION_HALF, 0);
        let Some(first) = transactions.table.first_undecided(0).filter(|first| *first < min) else { return };
        if self.is_removing.swap(true, Relaxed) {
            return;
        }
        let open = transactions.table.lock_states().half_messages.count_open_before(min);
        let (task_transactions, is_removing) = (Arc::clone(transactions), Arc::clone(&self.is_removing));
        let done = Box::new(move |outcome: Result<(), LogError>| {
            if outcome.is_ok() && open > 0 {
                tracing::error!(open, first, "retention deleted open transactions");
                task_transactions.counters.expired.fetch_add(open, Relaxed);
            }
            is_removing.store(false, Relaxed);
        });
        transactions.writer.log.propose(&[TransactionChange::Forget { before: min }.into()], done);
    }

    fn schedule_resumed(&mut self, now: Instant) {
        let resumed = std::mem::take(&mut self.transactions.table.lock_states().resumed);
        for half in resumed {
            self.schedule.add(DueCheck { half, check_count: 0 }, now);
        }
    }

    /// Schedules the first checks of new half messages. Returns the number of half messages that it read.
    fn schedule_new(
        &mut self,
        config: &Config,
        now: Instant,
        not_before: Instant,
    ) -> Result<usize, BrokerError> {
        let transactions = &self.transactions;
        let (store, now_ms) = (&transactions.writer.store, transactions.writer.runtime.unix_ms());
        let mut read_count = 0;
        // Parked half messages are read too, because a crash may have interrupted their move to the end of the log.
        let undecided = transactions.table.undecided_from(self.scheduled_until, READ_MAX);
        let prefetch = |next: &&[u64]| store.prefetch(topic::TRANSACTION_HALF, 0, next.iter().copied());
        for &half in undecided.chunks(READ_AHEAD_REQUESTS).inspect(prefetch).flatten() {
            read_count += 1;
            let Some(record) = store.message_in_queue(topic::TRANSACTION_HALF, 0, half)? else {
                self.scheduled_until = half + 1;
                continue;
            };
            let message = MessageView::parse(&record)?;
            transactions.end_if_moved(&message)?;
            let age_ms = now_ms.saturating_sub(start_time_ms(&message));
            if (0..FIRST_READ_DELAY.as_millis() as i64).contains(&age_ms) {
                return Ok(0);
            }
            let wait = time_left(age_ms, immunity(&message, config));
            if transactions.table.is_open(half) {
                self.schedule.add(
                    DueCheck { half, check_count: java_check_count(&message) },
                    not_before.max(now + wait),
                );
            }
            self.scheduled_until = half + 1;
        }
        Ok(read_count)
    }

    fn check_due(&mut self, config: &Config, due_by: Instant, now: Instant) {
        let table = Arc::clone(&self.transactions.table);
        let (mut failed, mut last_error) = (0, None);
        let store = Arc::clone(&self.transactions.writer.store);
        let prefetch = |next: &&[DueCheck]| {
            let open = next.iter().map(|due| due.half).filter(|half| table.needs_check(*half));
            store.prefetch(topic::TRANSACTION_HALF, 0, open);
        };
        let all_due = self.schedule.take_due(due_by, READ_MAX);
        for mut due in all_due.chunks(READ_AHEAD_REQUESTS).inspect(prefetch).flatten().copied() {
            let Some(was_sent) = self.transaction_checker.end_previous_check(due) else {
                self.schedule.add(due, now + STEP);
                continue;
            };
            due.check_count += u32::from(was_sent);
            if table.needs_check(due.half) {
                if let Err(error) = self.check_one(due, config, now) {
                    self.schedule.add(due, now + RETRY_DELAY);
                    (failed, last_error) = (failed + 1, Some(error));
                }
            } else if table.is_open(due.half) {
                // An outcome is in flight and may fail, so the check is only postponed.
                self.schedule.add(due, now + RETRY_DELAY);
            }
        }
        if let Some(error) = last_error {
            tracing::warn!(failed, %error, "failed to check open transactions; will retry");
        }
    }

    fn check_one(&mut self, due: DueCheck, config: &Config, now: Instant) -> Result<(), BrokerError> {
        let transactions = &self.transactions;
        let record = transactions.writer.store.message_in_queue(topic::TRANSACTION_HALF, 0, due.half)?;
        let Some(record) = record else { return Ok(()) };
        if transactions.writer.purges.is_of_deleted_topic(&record) {
            transactions.discard(due.half)?;
            // Its topic was deleted. Retry later, in case the log refuses the rollback.
            self.schedule.add(due, now + RETRY_DELAY);
            return Ok(());
        }
        if due.check_count >= config.broker.transaction_check_max {
            return self.parking.start(&record, due.half);
        }
        let interval = config.broker.transaction_check_interval.duration();
        let wait = FOLLOWER_REPORT_DELAY + SENDER_RECONNECT_TIMEOUT.min(2 * interval);
        let inherited = self.leader_since.filter(|(_, next_half)| due.half < *next_half);
        let awaits_sender_until = inherited.map(|(since, _)| since + wait).filter(|until| now < *until);
        self.transaction_checker.enqueue_check(&record, due, awaits_sender_until.is_some())?;
        let again = now + interval;
        self.schedule.add(due, awaits_sender_until.map_or(again, |until| until.min(again)));
        Ok(())
    }

    fn maintain_parked(&mut self, config: &Config, now: Instant) {
        for half in self.parking.finish() {
            self.schedule
                .add(DueCheck { half, check_count: config.broker.transaction_check_max }, now + RETRY_DELAY);
        }
        if let Err(error) = self.parking.discard_parked_of_deleted_topics() {
            tracing::warn!(%error, "failed to end the parked transactions of deleted topics; will retry");
        }
    }
}

/// The delay from a half message to its first check.
fn immunity(half: &MessageView<'_>, config: &Config) -> Duration {
    let own =
        half.property(names::CHECK_IMMUNITY_TIME_IN_SECONDS).and_then(|seconds| seconds.trim().parse().ok());
    own.map_or_else(|| config.broker.transaction_timeout.duration(), Duration::from_secs).min(IMMUNITY_MAX)
}

/// The number of checks that a Java broker has sent. It writes that number into its copy of the half message.
fn java_check_count(half: &MessageView<'_>) -> u32 {
    half.property(names::TRANSACTION_CHECK_TIMES).and_then(|times| times.parse().ok()).unwrap_or(0)
}
