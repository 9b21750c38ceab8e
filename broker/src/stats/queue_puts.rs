//! The statistics of puts into each queue: QUEUE_PUT_NUMS, QUEUE_PUT_SIZE and TOPIC_PUT_LATENCY.
//!
//! A broker may have a million queues, most of them idle. So eight queues of a topic share their windows, and snapshots that are equal
//! share their memory.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::{Mutex, RwLock};

use super::item::{StatSpan, StatSum, StatWindows, Windows};
use super::names::StatName;

/// How many queues are counted together: as many as a topic has by default.
pub(super) const QUEUES_PER_BLOCK: u32 = 8;

/// The indexes of a queue's counters.
const PUTS: usize = 0;
const MESSAGES: usize = 1;
const BYTES: usize = 2;
const MILLISECONDS: usize = 3;
type BlockCounts<T> = [[T; 4]; QUEUES_PER_BLOCK as usize];

/// The put counters of one block of a topic's queues.
#[derive(Debug, Default)]
pub struct QueuePuts {
    counts: BlockCounts<AtomicU64>,
    windows: Mutex<Windows<Option<Arc<BlockCounts<u64>>>>>,
}

impl QueuePuts {
    pub(super) fn add(&self, queue: u32, messages: u64, bytes: u64, took_ms: u64) {
        let counts = &self.counts[(queue % QUEUES_PER_BLOCK) as usize];
        for (counter, value) in [(PUTS, 1), (MESSAGES, messages), (BYTES, bytes), (MILLISECONDS, took_ms)] {
            counts[counter].fetch_add(value, Relaxed);
        }
    }

    fn sample(&self, span: StatSpan, now_ms: i64) {
        let counts = self.counts.each_ref().map(|queue| queue.each_ref().map(|count| count.load(Relaxed)));
        let mut windows = self.windows.lock();
        let same = windows.newest().flatten().find(|newest| ***newest == counts).cloned();
        windows.push(span, now_ms, Some(same.unwrap_or_else(|| Arc::new(counts))));
    }
}

/// The puts into all queues.
#[derive(Debug)]
pub struct PutsByQueue {
    index: RwLock<BlockIndex>,
    /// The most `QueuePuts`. Further queues share `overflow`, which cannot be queried.
    limit: usize,
    overflow: Arc<QueuePuts>,
}

#[derive(Debug, Default)]
struct BlockIndex {
    /// The counters of each topic, by the number of their first queue divided by `QUEUES_PER_BLOCK`.
    topics: HashMap<Box<str>, BTreeMap<u32, Arc<QueuePuts>>>,
    len: usize,
}

impl PutsByQueue {
    pub(super) fn new(limit: usize) -> Self {
        Self { index: RwLock::default(), limit, overflow: Arc::default() }
    }

    /// The counters of this queue and its neighbours, created on first use.
    pub(super) fn get_or_create(&self, topic: &str, queue: u32) -> Arc<QueuePuts> {
        self.find(topic, queue).unwrap_or_else(|| {
            let BlockIndex { topics, len } = &mut *self.index.write();
            if *len >= self.limit {
                return Arc::clone(&self.overflow);
            }
            let puts = topics.entry(topic.into()).or_default().entry(queue / QUEUES_PER_BLOCK);
            *len += usize::from(matches!(puts, Entry::Vacant(_)));
            Arc::clone(puts.or_default())
        })
    }

    fn find(&self, topic: &str, queue: u32) -> Option<Arc<QueuePuts>> {
        self.index.read().topics.get(topic)?.get(&(queue / QUEUES_PER_BLOCK)).cloned()
    }

    /// The windows of a name and key; `None` for other statistics, and for topics without a put.
    pub(super) fn windows(&self, name: StatName, key: &str) -> Option<StatWindows> {
        let (counter, (topic, queue)) = match name {
            StatName::QueuePutNums => (MESSAGES, key.rsplit_once('@')?),
            StatName::QueuePutSize => (BYTES, key.rsplit_once('@')?),
            StatName::TopicPutLatency => {
                (MILLISECONDS, key.split_once('@').map(|(queue, topic)| (topic, queue))?)
            }
            _ => return None,
        };
        let queue: u32 = queue.parse().ok()?;
        let queue_sum = |counts: &BlockCounts<u64>| {
            let counts = counts[(queue % QUEUES_PER_BLOCK) as usize];
            StatSum { value: counts[counter], times: counts[PUTS] }
        };
        let puts = self.find(topic, queue)?;
        Some(puts.windows.lock().summaries(|counts| counts.as_deref().map(queue_sum).unwrap_or_default()))
    }

    pub(super) fn sample(&self, span: StatSpan, now_ms: i64) {
        let all: Vec<_> = self.index.read().topics.values().flat_map(BTreeMap::values).cloned().collect();
        all.iter().for_each(|puts| puts.sample(span, now_ms));
    }

    pub(super) fn remove(&self, topic: &str) {
        let BlockIndex { topics, len } = &mut *self.index.write();
        *len -= topics.remove(topic).map_or(0, |puts| puts.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stats::StatSummary;

    #[test]
    fn each_queue_has_its_own_messages_bytes_and_times() {
        let puts = PutsByQueue::new(10);
        puts.get_or_create("T", 1).add(1, 5, 500, 7);
        puts.sample(StatSpan::Minute, 10_000);
        puts.get_or_create("T", 1).add(1, 3, 300, 1);
        puts.get_or_create("T", 9).add(9, 1, 1, 1);
        puts.sample(StatSpan::Minute, 20_000);
        let minute = |name, key| puts.windows(name, key).map(|windows| windows.minute);
        let summary = |sum, per_second, average| Some(StatSummary { sum, per_second, average });
        assert_eq!(minute(StatName::QueuePutNums, "T@1"), summary(8, 0.4, 4.0));
        assert_eq!(minute(StatName::QueuePutSize, "T@1"), summary(800, 40.0, 400.0));
        assert_eq!(minute(StatName::TopicPutLatency, "1@T"), summary(8, 0.4, 4.0));
        assert_eq!(minute(StatName::QueuePutNums, "T@9"), summary(1, 0.1, 1.0));
        assert_eq!(minute(StatName::QueuePutNums, "T@0"), summary(0, 0.0, 0.0));
        for key in ["U@1", "T@16", "T", "T@x"] {
            assert_eq!(minute(StatName::QueuePutNums, key), None, "{key}");
        }
        puts.remove("T");
        assert_eq!(minute(StatName::QueuePutNums, "T@1"), None);
    }

    #[test]
    fn queues_beyond_the_limit_are_counted_once_a_topic_is_deleted() {
        let puts = PutsByQueue::new(2);
        let is_counted = |topic, queue| !Arc::ptr_eq(&puts.get_or_create(topic, queue), &puts.overflow);
        assert!(is_counted("T", 0) && is_counted("T", 7) && is_counted("T", 8) && !is_counted("U", 0));
        puts.remove("T");
        assert!(is_counted("U", 0) && is_counted("V", 0) && !is_counted("W", 0));
    }

    #[test]
    fn idle_queues_keep_one_snapshot() {
        let puts = QueuePuts::default();
        puts.add(0, 1, 1, 1);
        for (now_ms, span) in
            (0..30).zip([StatSpan::Minute, StatSpan::Hour, StatSpan::Day].into_iter().cycle())
        {
            puts.sample(span, now_ms);
        }
        let windows = puts.windows.lock();
        let newest = windows.newest().flatten().next().expect("a snapshot");
        assert_eq!(Arc::strong_count(newest), 7 + 7 + 10);
    }
}
