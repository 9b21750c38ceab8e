//! Schedules the store's periodic work on two threads: timeouts of puts (requests to store messages), and maintenance.

use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::{Bug, planted};
use runtime::{NextStep, Work};

use super::periodic::{CHECK_BATCH_QUEUES, Maintenance};
use crate::commit_log::{AppendQueue, CommitLogAppender};
use crate::consume_queue::WRITE_OUT_UNITS;
use crate::error::StoreError;
use crate::state::StoreState;

/// How often timeouts are checked while puts may be waiting.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How often timeouts are checked when idle, unless a configured timeout is shorter.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often unused files are closed.
const CLOSE_INTERVAL: Duration = Duration::from_secs(60);

/// While the log grows fast, the pause after a checkpoint is this multiple of its duration, up to a maximum. Longer
/// pauses lengthen crash recovery.
const CHECKPOINT_BACKOFF_FACTOR: u32 = 20;
const CHECKPOINT_BACKOFF_MAX: Duration = Duration::from_secs(3);

/// The pause between batches of queue file checks after startup.
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// The pause between rebuild steps, which leaves the disk to other work, and the pause after a failed step.
const REBUILD_INTERVAL: Duration = Duration::from_millis(20);
const REBUILD_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Times out puts. Runs on its own thread, because maintenance may block on the same slow disk as the puts.
pub(crate) struct TimeoutWork {
    state: Arc<StoreState>,
    /// `None` on a Raft replica, where no put waits in the store.
    queue: Option<Arc<AppendQueue<CommitLogAppender>>>,
    /// The end of the log at the last step.
    written: u64,
}

impl TimeoutWork {
    pub(crate) fn new(state: Arc<StoreState>, queue: Option<Arc<AppendQueue<CommitLogAppender>>>) -> Self {
        Self { state, queue, written: 0 }
    }
}

impl Work for TimeoutWork {
    fn step(&mut self, now: Instant) -> NextStep {
        let Some(queue) = &self.queue else { return NextStep::OnWake };
        // Pick up puts that their caller meant to append itself, and has not yet.
        queue.wake_if_pending();
        let has_grown = std::mem::replace(&mut self.written, self.state.written()) != self.written;
        if self.state.time_out_puts(now) || (has_grown && self.state.puts_may_wait()) {
            return NextStep::At(now + TIMEOUT_CHECK_INTERVAL);
        }
        let timeout = self.state.config.sync_flush_timeout.min(self.state.config.slave_timeout);
        NextStep::At(now + timeout.clamp(TIMEOUT_CHECK_INTERVAL, IDLE_INTERVAL))
    }
}

pub(crate) struct MaintenanceWork {
    state: Arc<StoreState>,
    maintenance: Arc<Maintenance>,
    write_out_at: Instant,
    checkpoint_at: Instant,
    /// No checkpoint is stored before this time, however much the log has grown.
    earliest_checkpoint_at: Instant,
    clean_at: Instant,
    /// `None` once the files of all queues are checked.
    queue_check_at: Option<Instant>,
    /// When to look for corrupt queues or continue their rebuild.
    rebuild_at: Instant,
    close_at: Instant,
}

impl MaintenanceWork {
    pub(crate) fn new(state: Arc<StoreState>, maintenance: Arc<Maintenance>, now: Instant) -> Self {
        let (write_out_at, checkpoint_at) =
            (now + state.config.queue_flush_interval, now + state.config.checkpoint_interval);
        let close_at = now + CLOSE_INTERVAL;
        // The disk is checked at once: it may be full already.
        Self {
            state,
            maintenance,
            write_out_at,
            checkpoint_at,
            earliest_checkpoint_at: now,
            clean_at: now,
            queue_check_at: Some(now + QUEUE_CHECK_INTERVAL),
            rebuild_at: now,
            close_at,
        }
    }

    fn clean_if_due(&mut self, now: Instant) -> Result<(), StoreError> {
        // A burst can fill a small disk between two periodic checks.
        let is_requested = self.state.take_retention_check_request() && self.state.reclaimable_bytes() > 0;
        if now < self.clean_at && !is_requested {
            return Ok(());
        }
        self.clean_at = now + self.state.config.clean_interval;
        self.maintenance.clean(false).map(|_| ())
    }

    fn write_out_if_due(&mut self, now: Instant) -> Result<(), StoreError> {
        if now < self.write_out_at {
            return Ok(());
        }
        self.write_out_at = now + self.state.config.queue_flush_interval;
        self.maintenance.write_out_large_queues(WRITE_OUT_UNITS)?;
        self.state.raise_exposed_offset_bounds()?;
        self.maintenance.prepare_segment()
    }

    fn checkpoint_if_due(&mut self, now: Instant) -> Result<(), StoreError> {
        let config = &self.state.config;
        let is_over_bytes = now >= self.earliest_checkpoint_at
            && self.maintenance.uncheckpointed_bytes() >= config.checkpoint_bytes;
        if now < self.checkpoint_at && !is_over_bytes {
            return Ok(());
        }
        let stored = self.maintenance.checkpoint();
        let end = self.state.now();
        let backoff = end.saturating_duration_since(now) * CHECKPOINT_BACKOFF_FACTOR;
        self.earliest_checkpoint_at =
            (end + backoff.min(CHECKPOINT_BACKOFF_MAX)).max(now + config.queue_flush_interval);
        self.checkpoint_at = now + config.checkpoint_interval;
        stored
    }

    fn check_queues_if_due(&mut self, now: Instant) {
        if self.queue_check_at.is_some_and(|at| at <= now) {
            let has_more = self.maintenance.check_queue_batch(CHECK_BATCH_QUEUES);
            self.queue_check_at = has_more.then(|| self.state.now() + QUEUE_CHECK_INTERVAL);
        }
    }

    fn rebuild_if_due(&mut self, now: Instant) {
        if now < self.rebuild_at {
            return;
        }
        self.rebuild_at = match self.maintenance.rebuild_step() {
            Ok(true) => self.state.now() + REBUILD_INTERVAL,
            // Nothing to rebuild now. Check again together with the next queue flush, which saves a wake-up.
            Ok(false) => self.write_out_at,
            Err(error) => {
                tracing::error!(%error, "failed to rebuild corrupt queues; will retry");
                self.state.now() + REBUILD_RETRY_DELAY
            }
        };
    }

    fn close_if_due(&mut self, now: Instant) {
        if now >= self.close_at || self.state.queues.is_open_file_limit_reached() {
            self.close_at = now + CLOSE_INTERVAL;
            self.state.queues.close_unused(now);
        }
    }
}

impl Work for MaintenanceWork {
    /// A step that fails because the disk is full is repeated when it is due again; any other failure is fatal.
    fn step(&mut self, now: Instant) -> NextStep {
        let results = [self.clean_if_due(now), self.write_out_if_due(now), self.checkpoint_if_due(now)];
        if let Some(error) = results
            .into_iter()
            .filter_map(Result::err)
            .find(|error| !error.is_full() || planted(Bug::FullDiskIsFatal))
        {
            self.state.fail(&error);
            return NextStep::Done;
        }
        self.close_if_due(now);
        self.check_queues_if_due(now);
        self.rebuild_if_due(now);
        let times = [self.write_out_at, self.checkpoint_at, self.clean_at, self.close_at, self.rebuild_at];
        let next = times.into_iter().min().unwrap_or(now);
        NextStep::At(self.queue_check_at.map_or(next, |at| at.min(next)))
    }
}
