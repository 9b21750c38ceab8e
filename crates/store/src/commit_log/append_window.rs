//! Flow control on a master: limits how far the log may run ahead of what the disk and the slave have confirmed
//! (docs/design/retention.md#overload). No I/O.
//!
//! Writes reach the page cache at once and cannot be undone, so without a limit an overload makes each sync longer than
//! the last. A round is one sync, including the slave's ack. It is sized to one second of recent throughput, and two
//! rounds may be unconfirmed.

use std::time::{Duration, Instant};

/// Target duration of a full round.
const ROUND_TIME: Duration = Duration::from_secs(1);
/// Minimum round size, equal to a Raft group's in-flight limit. Small syncs say little about the disk's bandwidth.
const ROUND_BYTES_MIN: u64 = 4 << 20;
/// Minimum round size in an overload, when the bandwidth is known.
const OVERLOADED_ROUND_BYTES_MIN: u64 = 1 << 20;
/// A round up to this size measures sync latency.
const SMALL_ROUND_BYTES: u64 = 2 * OVERLOADED_ROUND_BYTES_MIN;
/// A slow round up to this size indicates slow syncs, not low bandwidth.
const TINY_ROUND_BYTES: u64 = 256 << 10;
/// Minimum round size while large rounds take no longer than tiny ones: latency, not bandwidth, is then the limit.
const LATENCY_BOUND_ROUND_BYTES: u64 = 128 << 20;
/// Target duration of a round in an overload. Two rounds plus queueing leave a second of margin for disk jitter.
const OVERLOADED_ROUND_TIME: Duration = Duration::from_millis(800);
/// An overload lasts this long after a send was rejected.
const OVERLOAD_TTL: Duration = Duration::from_secs(5);
/// A log whose rounds are this quick is not overloaded, even if a stall has made it reject sends.
const QUICK_ROUND_TIME: Duration = Duration::from_millis(250);
/// Lower bound on the total sampled time.
const MEASURED_TIME_MIN: Duration = Duration::from_millis(1);

/// Tracks the unconfirmed tail of a log and the throughput of recent rounds.
#[derive(Debug, Default)]
pub(crate) struct AppendWindow {
    written: u64,
    /// The log is synced (SYNC_FLUSH) or written (ASYNC_FLUSH) up to here.
    flushed: u64,
    /// Target position of the last sync that started.
    syncing_to: u64,
    /// No message before this position waits for the disk or the slave.
    confirmed: u64,
    round: Option<Round>,
    /// The most recent rounds, which do not overlap.
    samples: [Sample; 4],
    sampled_at: Option<Instant>,
    /// How long a round takes however small it is.
    latency: Duration,
    /// Set by a slow tiny round: larger rounds within this time are not bandwidth-limited. Cleared by a longer or a
    /// quick round.
    latency_bound_time_max: Option<Duration>,
    /// Number of sends waiting for capacity.
    pending: usize,
    rejected_at: Option<Instant>,
}

/// The round that is being measured: it ends when the log is confirmed up to `end`.
#[derive(Debug, Clone, Copy)]
struct Round {
    started_at: Instant,
    confirmed: u64,
    end: u64,
}

/// A round that has ended.
#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    duration: Duration,
    bytes: u64,
}

/// The window's current limits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WindowCapacity {
    /// A send is written if the log ends before this position.
    pub(crate) limit: u64,
    /// The target size of a round.
    pub(crate) round_bytes: u64,
    /// This many bytes may wait for capacity without early rejection.
    pub(crate) queued_bytes_max: u64,
    /// The expected duration of a round.
    pub(crate) commit_time: Duration,
}

impl AppendWindow {
    /// The window of a log that is confirmed up to its end.
    pub(crate) fn new(end: u64) -> Self {
        Self { written: end, flushed: end, syncing_to: end, confirmed: end, ..Self::default() }
    }

    pub(crate) fn capacity(&self, now: Instant) -> WindowCapacity {
        let samples = if self.is_idle(now) { Default::default() } else { self.samples };
        let mut times = samples.map(|sample| sample.duration);
        times.sort_unstable();
        // Use the second slowest round: one stall must reject nothing, but long and short rounds may alternate.
        let [.., duration, _slowest] = times;
        // A single round can seem far too quick: a slave acknowledges in bursts, and another sync may have done its work.
        let bytes: f64 = samples.iter().map(|sample| sample.bytes as f64).sum();
        let bytes_per_second = bytes / times.iter().sum::<Duration>().max(MEASURED_TIME_MIN).as_secs_f64();
        let is_overloaded = duration > QUICK_ROUND_TIME
            && self.rejected_at.is_some_and(|rejected_at| now < rejected_at + OVERLOAD_TTL);
        let (round_time, bytes_min) = if is_overloaded {
            (OVERLOADED_ROUND_TIME, OVERLOADED_ROUND_BYTES_MIN)
        } else {
            (ROUND_TIME, ROUND_BYTES_MIN)
        };
        let elapsed =
            self.round.map_or(Duration::ZERO, |round| now.saturating_duration_since(round.started_at));
        let is_latency_bound = self.latency_bound_time_max.is_some_and(|time_max| elapsed <= time_max);
        let bytes_min = if is_latency_bound { LATENCY_BOUND_ROUND_BYTES } else { bytes_min };
        // No round is quicker than the latency. With a shorter goal, each round would get fewer bytes than the last.
        let round_time = round_time.max(self.latency * 3 / 2);
        let round_bytes = ((bytes_per_second * round_time.as_secs_f64()) as u64).max(bytes_min);
        // In an overload half a round keeps the disk busy, because new sends follow it at once.
        let (queued_bytes_max, commit_time) =
            if is_overloaded { (round_bytes / 2, duration.max(ROUND_TIME)) } else { (round_bytes, duration) };
        // Rounds of equal size keep the disks of a master and its slave busy at the same time.
        let limit =
            self.syncing_to.min(self.confirmed.saturating_add(round_bytes)).saturating_add(round_bytes);
        WindowCapacity { limit, round_bytes, queued_bytes_max, commit_time }
    }

    /// Records a write that extended the log to `end`.
    pub(crate) fn record_write(&mut self, end: u64, started_at: Instant) {
        if self.is_idle(started_at) {
            self.samples = Default::default();
        }
        self.written = end;
        self.round.get_or_insert(Round { started_at, confirmed: self.confirmed, end });
    }

    /// Records the start of a sync up to `position`. Later writes belong to the next sync.
    pub(crate) fn record_sync_start(&mut self, position: u64) {
        self.syncing_to = self.syncing_to.max(position);
    }

    /// Records that the log is synced (SYNC_FLUSH) or written (ASYNC_FLUSH) up to `position`.
    pub(crate) fn record_flush(&mut self, position: u64) {
        self.flushed = position;
        self.record_sync_start(position);
    }

    /// Advances the confirmed position. `unreplicated` is the position of the oldest message that waits for the slave.
    pub(crate) fn confirm(&mut self, unreplicated: Option<u64>, now: Instant) {
        self.confirmed = unreplicated.map_or(self.flushed, |position| position.min(self.flushed));
        let Some(round) = self.round.take_if(|round| round.end <= self.confirmed) else { return };
        let duration = now.saturating_duration_since(round.started_at);
        let bytes = self.confirmed.saturating_sub(round.confirmed);
        // The latency rises only if the previous round was as slow, so that one stall does not count.
        self.latency =
            duration.min(if bytes <= SMALL_ROUND_BYTES { self.samples[0].duration } else { self.latency });
        let latency_bound_time_max =
            if bytes <= TINY_ROUND_BYTES { Some(duration * 5 / 4) } else { self.latency_bound_time_max };
        self.latency_bound_time_max =
            latency_bound_time_max.filter(|time_max| (QUICK_ROUND_TIME..=*time_max).contains(&duration));
        self.samples.rotate_right(1);
        self.samples[0] = Sample { duration, bytes };
        self.sampled_at = Some(now);
        if self.written > self.confirmed {
            self.round = Some(Round { started_at: now, confirmed: self.confirmed, end: self.written });
        }
    }

    /// Records the number of pending sends, and the time if any were just rejected.
    pub(crate) fn set_pending(&mut self, pending: usize, rejected_at: Option<Instant>) {
        self.pending = pending;
        self.rejected_at = rejected_at.or(self.rejected_at);
    }

    pub(crate) fn pending(&self) -> usize {
        self.pending
    }

    /// Whether a pending send may be written.
    pub(crate) fn can_admit(&self, now: Instant) -> bool {
        self.pending > 0 && self.written < self.capacity(now).limit
    }

    /// Whether the log has been idle so long that the samples are stale.
    fn is_idle(&self, now: Instant) -> bool {
        self.round.is_none() && self.sampled_at.is_none_or(|sampled_at| now > sampled_at + ROUND_TIME)
    }
}

#[cfg(test)]
#[path = "append_window_tests.rs"]
mod tests;
