//! The broker's statistics: by name and key (VIEW_BROKER_STATS_DATA), totals by day, and rates of the last minutes.

mod by_name;
mod counters;
mod day_totals;
mod disk_forecast;
pub(crate) mod disk_watch;
pub(crate) mod history;
mod item;
pub(crate) mod last_backup;
pub(crate) mod lite_lag;
mod names;
mod put_latency;
mod queue_puts;
mod refusals;
mod throughput;
mod traffic;

pub use by_name::StatsByName;
pub use counters::{PutCounters, ReadCounters};
pub use day_totals::{DayTotals, MessageTotals};
pub use disk_forecast::DiskForecast;
pub use item::{StatItem, StatSpan, StatSummary, StatWindows};
pub use names::StatName;
pub use put_latency::PutLatency;
pub(crate) use refusals::{RefusalRecorder, RequestNames};
pub use throughput::{Rates, ThroughputCounts, ThroughputMeter};
pub use traffic::{IncomingTraffic, MessageType, SIZE_BOUNDS, TopicTraffic, Traffic};

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;

use history::DiagnosticHistory;
use queue_puts::{PutsByQueue, QUEUES_PER_BLOCK};

/// The number of queues whose counters a topic holds directly. Counters of further queues are looked up by name, so that a topic
/// with very many queues costs no memory for those that producers do not use.
const CACHED_QUEUES_MAX: u32 = 1_024;

/// The most keys of each statistic.
const KEYS_MAX: usize = 200_000;

/// All statistics of one broker.
#[derive(Debug)]
pub struct Stats {
    /// Statistics by name and key.
    pub by_name: StatsByName,
    /// The put statistics of each queue.
    by_queue: PutsByQueue,
    /// BROKER_PUT_NUMS and BROKER_GET_NUMS, held directly for the hot paths.
    put: Arc<StatItem>,
    read: Arc<StatItem>,
    /// The messages that producers send, by topic and type.
    pub incoming: IncomingTraffic,
    /// Forecasts when the disk is full.
    pub disk: DiskForecast,
    /// Rates of the last minutes.
    pub throughput: ThroughputMeter,
    /// Times of puts in the last minute.
    pub put_latency: PutLatency,
    /// Totals by day.
    pub day_totals: Mutex<DayTotals>,
    /// The samples for diagnostics.
    pub(crate) history: DiagnosticHistory,
}

/// The messages that one send has stored in a queue, and how long that took.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PutSample {
    pub(crate) queue: u32,
    pub(crate) message_type: MessageType,
    pub(crate) messages: u64,
    pub(crate) bytes: u64,
    pub(crate) took: Duration,
}

impl Stats {
    /// Empty statistics.
    pub fn new(cluster: &str) -> Self {
        let by_name = StatsByName::new(KEYS_MAX);
        Self {
            put: by_name.item(StatName::BrokerPutNums, cluster),
            read: by_name.item(StatName::BrokerGetNums, cluster),
            by_name,
            by_queue: PutsByQueue::new(KEYS_MAX),
            incoming: IncomingTraffic::default(),
            disk: DiskForecast::default(),
            throughput: ThroughputMeter::default(),
            put_latency: PutLatency::default(),
            day_totals: Mutex::default(),
            history: DiagnosticHistory::default(),
        }
    }

    /// Counts messages that were stored in a queue of a topic. The topic's counters are looked up once.
    pub(crate) fn count_put(
        &self,
        counters: &OnceLock<PutCounters>,
        topic: &str,
        queues: u32,
        sample: PutSample,
    ) {
        let PutSample { queue, message_type, messages, bytes, took } = sample;
        let counters = counters.get_or_init(|| self.put_counters(topic, queues));
        counters.traffic.add(message_type, messages, bytes);
        counters.messages.add(messages, 1);
        counters.bytes.add(bytes, 1);
        self.put.add(messages, 1);
        let took_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        match counters.queues.get((queue / QUEUES_PER_BLOCK) as usize) {
            Some(puts) => puts.add(queue, messages, bytes, took_ms),
            None => self.by_queue.get_or_create(topic, queue).add(queue, messages, bytes, took_ms),
        }
    }

    fn put_counters(&self, topic: &str, queues: u32) -> PutCounters {
        let cached = (0..queues.min(CACHED_QUEUES_MAX)).step_by(QUEUES_PER_BLOCK as usize);
        PutCounters {
            messages: self.by_name.item(StatName::TopicPutNums, topic),
            bytes: self.by_name.item(StatName::TopicPutSize, topic),
            traffic: self.incoming.get_or_create(topic),
            queues: cached.map(|queue| self.by_queue.get_or_create(topic, queue)).collect(),
        }
    }

    /// The windows of a name and key, if anything was counted there.
    pub(crate) fn windows(&self, name: StatName, key: &str) -> Option<StatWindows> {
        self.by_name.find(name, key).map(|item| item.windows()).or_else(|| self.by_queue.windows(name, key))
    }

    pub(crate) fn sample(&self, span: StatSpan, now_ms: i64) {
        self.by_name.sample(span, now_ms);
        self.by_queue.sample(span, now_ms);
    }

    /// Counts a message that a group failed to consume, and that went from `topic` to the group's dead letter queue.
    pub(crate) fn count_dead_letter(&self, topic: &str, group: &str) {
        self.by_name.add(StatName::DlqPutNums, &format!("{}@{group}", protocol::topic::dlq_topic(group)), 1);
        self.by_name.add(StatName::SendBackToDlqTimes, &format!("{topic}@{group}"), 1);
    }

    pub(crate) fn remove(&self, name: &str) {
        self.by_name.remove(name);
        self.by_queue.remove(name);
        self.incoming.remove(name);
    }

    /// Counts messages that a group read. The counters of a subscription are looked up once. `from_disk` means that the messages
    /// were no longer in memory.
    pub(crate) fn count_read(
        &self,
        counters: Option<&OnceLock<ReadCounters>>,
        topic: &str,
        group: &str,
        messages: u64,
        bytes: u64,
        from_disk: bool,
    ) {
        self.read.add(messages, 1);
        let key = || format!("{topic}@{group}");
        let find = || ReadCounters {
            messages: self.by_name.item(StatName::GroupGetNums, &key()),
            bytes: self.by_name.item(StatName::GroupGetSize, &key()),
        };
        match counters {
            Some(counters) => counters.get_or_init(find).add(messages, bytes),
            None => {
                self.by_name.add(StatName::GroupGetNums, &key(), messages);
                self.by_name.add(StatName::GroupGetSize, &key(), bytes);
            }
        }
        if from_disk {
            self.by_name.add(StatName::GroupGetFromDiskNums, &key(), messages);
            self.by_name.add(StatName::GroupGetFromDiskSize, &key(), bytes);
        }
    }
}
