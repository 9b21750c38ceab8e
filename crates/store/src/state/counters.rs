//! Metrics: messages stored and read, and latencies. No decision depends on them, so relaxed ordering suffices.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Upper bounds of the latency buckets for puts (requests to store messages), in ms. Source: RocketMQ `StoreStatsService`.
const BUCKETS_MS: [u64; 12] = [1, 10, 50, 100, 200, 500, 1000, 2000, 3000, 4000, 5000, 10_000];

/// Upper bounds of the finer buckets used for percentiles, in µs. They include every bound of `BUCKETS_MS`.
pub const PUT_TIME_BOUNDS_MICROS: [u64; 31] = [
    50, 100, 200, 300, 500, 700, 1_000, 1_500, 2_000, 3_000, 5_000, 7_000, 10_000, 15_000, 20_000, 30_000,
    50_000, 70_000, 100_000, 150_000, 200_000, 300_000, 500_000, 700_000, 1_000_000, 2_000_000, 3_000_000,
    4_000_000, 5_000_000, 7_000_000, 10_000_000,
];

/// A put latency histogram: one bucket below each of [`PUT_TIME_BOUNDS_MICROS`], and one for the rest.
pub type PutTimes = [u64; PUT_TIME_BOUNDS_MICROS.len() + 1];

/// Sums the fine buckets into RocketMQ's.
fn to_buckets(fine: &PutTimes) -> [u64; 13] {
    let mut buckets = [0; 13];
    for (index, count) in fine.iter().enumerate() {
        let bound = PUT_TIME_BOUNDS_MICROS.get(index).map_or(u64::MAX, |bound| *bound);
        buckets[BUCKETS_MS.partition_point(|bucket| bucket * 1_000 < bound)] += count;
    }
    buckets
}

#[derive(Debug)]
pub(crate) struct Counters {
    opened: Instant,
    put_messages: AtomicU64,
    put_bytes: AtomicU64,
    put_failed: AtomicU64,
    deleted_early: AtomicU64,
    put_nanos_max: AtomicU64,
    put_buckets: [AtomicU64; PUT_TIME_BOUNDS_MICROS.len() + 1],
    get_messages: AtomicU64,
    get_found: AtomicU64,
    get_missed: AtomicU64,
    get_bytes: AtomicU64,
    get_nanos_max: AtomicU64,
    /// Start of the append in progress, in ns since `opened`, plus one; 0 if none.
    append_started: AtomicU64,
}

/// Numbers for `GET_BROKER_RUNTIME_INFO` and the metrics.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct StoreStats {
    /// Messages stored since the start.
    pub put_messages: u64,
    /// Bytes stored since the start.
    pub put_bytes: u64,
    /// Puts that were rejected or failed.
    pub put_failed: u64,
    /// The longest time from `put` to its completion.
    pub put_time_max: Duration,
    /// Puts by time to completion: <1, <10, <50, <100, <200, <500 ms, <1, <2, <3, <4, <5, <10 s, longer.
    pub put_times: [u64; 13],
    /// Put latencies in the finer buckets.
    pub put_time_histogram: PutTimes,
    /// Messages read since the start.
    pub get_messages: u64,
    /// Reads that found something.
    pub get_found: u64,
    /// Reads that found nothing.
    pub get_missed: u64,
    /// Bytes of the messages read.
    pub get_bytes: u64,
    /// The longest read.
    pub get_time_max: Duration,
    /// Bytes written and not yet visible.
    pub dispatch_lag_bytes: u64,
    /// Bytes written and not yet on the disk.
    pub flush_lag_bytes: u64,
    /// The first retained byte of the commit log.
    pub commit_log_min: u64,
    /// The end of the commit log.
    pub commit_log_max: u64,
    /// The used part of the commit log's disk, 0.0 to 1.0.
    pub commit_log_disk_ratio: f64,
    /// The used part of the consume queues' disk.
    pub consume_queue_disk_ratio: f64,
    /// Segments that were deleted before they expired, because the disk was full.
    pub deleted_early: u64,
    /// Used bytes of the commit log's disk.
    pub disk_used: u64,
    /// Size of the commit log's disk.
    pub disk_total: u64,
    /// Free bytes of the commit log's disk.
    pub disk_available: u64,
    /// Puts that wait to be appended.
    pub puts_waiting: usize,
    /// How long the current append has been running. A long one shows that the page cache is busy.
    pub current_append_duration: Duration,
}

impl Counters {
    pub(crate) fn new(now: Instant) -> Self {
        let zero = || AtomicU64::new(0);
        Self {
            opened: now,
            put_messages: zero(),
            put_bytes: zero(),
            put_failed: zero(),
            deleted_early: zero(),
            put_nanos_max: zero(),
            put_buckets: std::array::from_fn(|_| zero()),
            get_messages: zero(),
            get_found: zero(),
            get_missed: zero(),
            get_bytes: zero(),
            get_nanos_max: zero(),
            append_started: zero(),
        }
    }

    pub(crate) fn record_stored(&self, messages: u64, bytes: u64) {
        self.put_messages.fetch_add(messages, Ordering::Relaxed);
        self.put_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn record_rejected(&self) {
        self.put_failed.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn record_deleted_early(&self, files: u64) {
        self.deleted_early.fetch_add(files, Ordering::Relaxed);
    }

    pub(crate) fn record_completed(&self, took: Duration) {
        let bucket = PUT_TIME_BOUNDS_MICROS.partition_point(|bound| u128::from(*bound) <= took.as_micros());
        self.put_buckets[bucket].fetch_add(1, Ordering::Relaxed);
        update_max(&self.put_nanos_max, took);
    }

    pub(crate) fn record_read(&self, messages: usize, bytes: usize, took: Duration) {
        if messages > 0 {
            self.get_found.fetch_add(1, Ordering::Relaxed);
            self.get_messages.fetch_add(messages as u64, Ordering::Relaxed);
            self.get_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        } else {
            self.get_missed.fetch_add(1, Ordering::Relaxed);
        }
        update_max(&self.get_nanos_max, took);
    }

    pub(crate) fn record_append_start(&self, now: Instant) {
        let since =
            u64::try_from(now.saturating_duration_since(self.opened).as_nanos()).unwrap_or(u64::MAX - 1);
        self.append_started.store(since + 1, Ordering::Relaxed);
    }

    pub(crate) fn record_append_end(&self) {
        self.append_started.store(0, Ordering::Relaxed);
    }

    pub(crate) fn current_append_duration(&self, now: Instant) -> Duration {
        match self.append_started.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            started => {
                let since = now.saturating_duration_since(self.opened);
                since.saturating_sub(Duration::from_nanos(started - 1))
            }
        }
    }

    /// The counters' values; all other fields are left at their defaults.
    pub(crate) fn stats(&self, now: Instant) -> StoreStats {
        let value = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let put_time_histogram = std::array::from_fn(|bucket| value(&self.put_buckets[bucket]));
        StoreStats {
            put_messages: value(&self.put_messages),
            put_bytes: value(&self.put_bytes),
            put_failed: value(&self.put_failed),
            deleted_early: value(&self.deleted_early),
            put_time_max: Duration::from_nanos(value(&self.put_nanos_max)),
            put_times: to_buckets(&put_time_histogram),
            put_time_histogram,
            get_messages: value(&self.get_messages),
            get_found: value(&self.get_found),
            get_missed: value(&self.get_missed),
            get_bytes: value(&self.get_bytes),
            get_time_max: Duration::from_nanos(value(&self.get_nanos_max)),
            current_append_duration: self.current_append_duration(now),
            ..StoreStats::default()
        }
    }
}

fn update_max(max: &AtomicU64, took: Duration) {
    let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
    // A new maximum is rare, and a load is cheaper than a contended write.
    if max.load(Ordering::Relaxed) < nanos {
        max.fetch_max(nanos, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rocketmqs_buckets_are_sums_of_the_finer_ones() {
        for bound in BUCKETS_MS {
            assert!(PUT_TIME_BOUNDS_MICROS.contains(&(bound * 1_000)), "{bound} ms");
        }
        let counters = Counters::new(Instant::now());
        for took in [0, 999, 1_000, 9_999, 10_000, 4_999_999, 5_000_000, 10_000_000, 60_000_000] {
            counters.record_completed(Duration::from_micros(took));
        }
        assert_eq!(counters.stats(Instant::now()).put_times, [2, 2, 1, 0, 0, 0, 0, 0, 0, 0, 1, 1, 2]);
    }
}
