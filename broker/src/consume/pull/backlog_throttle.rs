//! Throttles responses to consumers that read a backlog, so that their disk reads do not slow Raft commits (docs/adr/0009). The
//! process has one [`BulkBudget`] of read bandwidth: a fixed rate, or one that drops when commits get slow.
//!
//! Invariant: a consumer near the end of its queue is never delayed, and no delay reaches the client's timeout. A broker without
//! Raft delays nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use protocol::message::MessageView;
use raft_log::{BulkBudget, BulkLimit};
use runtime::Runtime;
use store::MessageStore;

use crate::config::Config;
use crate::log::BrokerLog;
use crate::request::Caller;

/// A queue has a backlog if this many bytes follow a response whose first message is at least [`BACKLOG_AGE_MS`] old.
const BACKLOG_BYTES: u64 = 1 << 20;
const BACKLOG_AGE_MS: i64 = 1_000;
/// A response may be delayed for as long as its request would wait for a message, within these limits.
const WAIT_LIMIT_MIN: Duration = Duration::from_secs(1);
const WAIT_LIMIT_MAX: Duration = Duration::from_secs(8);
/// How often a delayed response checks whether its client has left, or the leader has changed.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A consumer group counts as slowed once its delays total this threshold, until it has had none for [`SLOWED_TTL`].
const SLOWED_THRESHOLD: Duration = Duration::from_secs(1);
const SLOWED_TTL: Duration = Duration::from_secs(30);
const GROUPS_MAX: usize = 1_000;

/// One queue's part of a response.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueRead<'a> {
    /// Bytes that start with the first message.
    pub(crate) first: &'a [u8],
    pub(crate) bytes: usize,
    /// The number of offsets read, including those that a filter rejected.
    pub(crate) offsets: u64,
    pub(crate) offsets_left: u64,
}

#[derive(Debug)]
pub(crate) struct ThrottledResponse {
    pub(crate) caller: Caller,
    pub(crate) bytes: usize,
    /// The end of the request's long poll.
    pub(crate) deadline: Option<Instant>,
    pub(crate) delay_max: Option<Duration>,
}

#[derive(Debug)]
pub(crate) struct BacklogReadThrottle {
    budget: Arc<BulkBudget>,
    log: Arc<dyn BrokerLog>,
    runtime: Runtime,
    delayed_us: AtomicU64,
    groups: Mutex<BTreeMap<String, GroupDelay>>,
}

#[derive(Debug)]
struct GroupDelay {
    total: Duration,
    last: Instant,
}

impl BacklogReadThrottle {
    pub(crate) fn new(
        budget: Arc<BulkBudget>,
        log: Arc<dyn BrokerLog>,
        config: &Config,
        runtime: Runtime,
    ) -> Self {
        let reads = Self { budget, log, runtime, delayed_us: AtomicU64::new(0), groups: Mutex::default() };
        // The default must not replace the setting of another broker in this process.
        if config.raft.bulk_read_bytes_per_second != 0 {
            reads.set_limit(config);
        }
        reads
    }

    /// Applies `raftBulkReadBytesPerSecond` to the process.
    pub(crate) fn set_limit(&self, config: &Config) {
        self.budget.set_limit(match u64::try_from(config.raft.bulk_read_bytes_per_second) {
            Ok(0) => BulkLimit::FollowsCommitLatency,
            Ok(bytes) => BulkLimit::Fixed(bytes),
            Err(_) => BulkLimit::Off,
        });
    }

    pub(crate) fn budget(&self) -> &Arc<BulkBudget> {
        &self.budget
    }

    /// Whether the consumer is far from the end of this queue. The rest of the queue is estimated from the response.
    pub(crate) fn is_backlog(&self, read: QueueRead<'_>) -> bool {
        let is_old = |first: MessageView<'_>| {
            self.runtime.unix_ms().saturating_sub(first.store_timestamp) >= BACKLOG_AGE_MS
        };
        self.log.replica().is_some()
            && read.offsets_left.saturating_mul(read.bytes as u64) / read.offsets.max(1) >= BACKLOG_BYTES
            && MessageView::iter(read.first).next().is_some_and(|first| first.is_ok_and(is_old))
    }

    /// The longest delay at which the backlog still shrinks: two thirds of the time in which the queue got its last `offsets`
    /// messages. `None` under an operator's fixed rate.
    pub(crate) fn delay_max(
        &self,
        store: &MessageStore,
        topic: &str,
        queue: u32,
        offsets: u64,
    ) -> Option<Duration> {
        if !self.budget.follows_commit_latency() {
            return None;
        }
        let stored_ms = store
            .store_time(topic, queue, store.max_offset(topic, queue).checked_sub(offsets + 1)?)
            .ok()??;
        Some(Duration::from_millis(self.runtime.unix_ms().abs_diff(stored_ms)) * 2 / 3)
    }

    /// Waits for a response's share of the budget. Returns early, without using the budget, if the client leaves or the
    /// leadership changes.
    pub(crate) async fn wait(&self, group: &str, response: ThrottledResponse) {
        let started = self.runtime.now();
        let time_left = response.deadline.map_or(Duration::ZERO, |deadline| deadline - started);
        let wait_max =
            time_left.clamp(WAIT_LIMIT_MIN, WAIT_LIMIT_MAX).min(response.delay_max.unwrap_or(Duration::MAX));
        let was_leader = self.log.is_leader();
        let interrupted = async {
            while !response.caller.is_cancelled() && self.log.is_leader() == was_leader {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = interrupted => {}
            () = self.budget.acquire(response.bytes, wait_max) => {}
        }
        let now = self.runtime.now();
        self.delayed_us.fetch_add((now - started).as_micros() as u64, Relaxed);
        let mut groups = self.groups.lock();
        if let Some(delays) = groups.get_mut(group).filter(|delays| now < delays.last + SLOWED_TTL) {
            *delays = GroupDelay { total: delays.total + (now - started), last: now };
            return;
        }
        groups.retain(|_, delays| now < delays.last + SLOWED_TTL);
        if groups.len() < GROUPS_MAX {
            groups.insert(group.to_owned(), GroupDelay { total: now - started, last: now });
        }
    }

    /// Waits for the budget for one chunk of a backup.
    pub(crate) async fn wait_for_backup(&self) {
        self.budget.acquire(diagnostics::BULK_READ_BYTES, WAIT_LIMIT_MIN).await;
    }

    /// The sum of the delays of all responses to consumers.
    pub(crate) fn delayed_ms(&self) -> u64 {
        self.delayed_us.load(Relaxed) / 1_000
    }

    pub(crate) fn slowed_groups(&self) -> BTreeSet<String> {
        let now = self.runtime.now();
        let is_slowed =
            |delays: &GroupDelay| delays.total >= SLOWED_THRESHOLD && now < delays.last + SLOWED_TTL;
        self.groups
            .lock()
            .iter()
            .filter(|(_, delays)| is_slowed(delays))
            .map(|(group, _)| group.clone())
            .collect()
    }
}
