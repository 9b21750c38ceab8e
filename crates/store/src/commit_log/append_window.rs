//! How far a master's log may run ahead of what its disk and its slave have confirmed (docs/design/retention.md#overload). Rules without I/O.
//!
//! A write reaches the page cache at once, and cannot be taken back. Without a limit, an overload makes each sync longer than the last.
//! So a sync gets what the log has lately confirmed in a second, and two such rounds may be unconfirmed.

use std::time::{Duration, Instant};

/// How long a full round should take.
const ROUND_TIME: Duration = Duration::from_secs(1);
/// The least bytes of a round, as many as a Raft group has in flight. Small syncs say little about what a disk takes.
const ROUND_BYTES_MIN: u64 = 4 << 20;
/// The least bytes of a round in an overload, which has shown what the disk takes.
const OVERLOADED_ROUND_BYTES_MIN: u64 = 1 << 20;
/// A round of up to so many bytes shows the latency of a sync.
const SMALL_ROUND_BYTES: u64 = 2 * OVERLOADED_ROUND_BYTES_MIN;
/// A slow round of up to so many bytes shows that the syncs are slow, and nothing about the disk's bandwidth.
const TINY_ROUND_BYTES: u64 = 256 << 10;
/// The bytes of a round while larger rounds take no longer than such a tiny one.
const WIDE_ROUND_BYTES: u64 = 128 << 20;
/// How long a full round should take in an overload. Two rounds and the wait before them leave a second for disks that vary.
const OVERLOADED_ROUND_TIME: Duration = Duration::from_millis(800);
/// An overload lasts this long after a send was refused.
const OVERLOAD_TTL: Duration = Duration::from_secs(5);
/// A log whose rounds are this quick is not overloaded, even if a stall has made it refuse sends.
const QUICK_ROUND_TIME: Duration = Duration::from_millis(250);
/// Shorter rounds count as this long together.
const MEASURED_TIME_MIN: Duration = Duration::from_millis(1);

/// The unconfirmed end of a log, and the pace of its last rounds.
#[derive(Debug, Default)]
pub(crate) struct AppendWindow {
    written: u64,
    /// The flush mode has confirmed the log up to here.
    flushed: u64,
    /// The last sync that has begun goes up to here.
    syncing_to: u64,
    /// No put before this position waits for the disk or the slave.
    confirmed: u64,
    round: Option<Round>,
    /// The last rounds. Each began after the end of the one before.
    samples: [Sample; 4],
    sampled_at: Option<Instant>,
    /// How long a round takes however small it is.
    latency: Duration,
    /// After a slow tiny round: the time within which a larger round shows no limit of the bandwidth. A longer or a quick round ends it.
    wide_time_max: Option<Duration>,
    /// How many sends wait for room.
    pending: usize,
    /// When a send was last refused.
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

/// What a window allows at one moment.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WindowCapacity {
    /// A send is written if the log ends before this position.
    pub(crate) limit: u64,
    pub(crate) round_bytes: u64,
    /// So many bytes wait for room without being refused early.
    pub(crate) queued_bytes_max: u64,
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
        // One stall must refuse nothing, but long and short rounds may alternate.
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
        let is_wide = self.wide_time_max.is_some_and(|time_max| elapsed <= time_max);
        let bytes_min = if is_wide { WIDE_ROUND_BYTES } else { bytes_min };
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

    /// Notes that a write, which `began` then, has moved the end of the log.
    pub(crate) fn record_write(&mut self, end: u64, started_at: Instant) {
        if self.is_idle(started_at) {
            self.samples = Default::default();
        }
        self.written = end;
        self.round.get_or_insert(Round { started_at, confirmed: self.confirmed, end });
    }

    /// Notes that a sync up to this position begins. What is written from now on belongs to the next one.
    pub(crate) fn record_sync_start(&mut self, position: u64) {
        self.syncing_to = self.syncing_to.max(position);
    }

    /// Notes that the flush mode has confirmed the log up to this position.
    pub(crate) fn record_flush(&mut self, position: u64) {
        self.flushed = position;
        self.record_sync_start(position);
    }

    /// Notes the position of the oldest put that waits for the slave, if there is one.
    pub(crate) fn confirm(&mut self, unreplicated: Option<u64>, now: Instant) {
        self.confirmed = unreplicated.map_or(self.flushed, |position| position.min(self.flushed));
        let Some(round) = self.round.take_if(|round| round.end <= self.confirmed) else { return };
        let duration = now.saturating_duration_since(round.started_at);
        let bytes = self.confirmed.saturating_sub(round.confirmed);
        // The round before has to be as slow, so that one stall does not count.
        self.latency =
            duration.min(if bytes <= SMALL_ROUND_BYTES { self.samples[0].duration } else { self.latency });
        let wide_time_max =
            if bytes <= TINY_ROUND_BYTES { Some(duration * 5 / 4) } else { self.wide_time_max };
        self.wide_time_max =
            wide_time_max.filter(|time_max| (QUICK_ROUND_TIME..=*time_max).contains(&duration));
        self.samples.rotate_right(1);
        self.samples[0] = Sample { duration, bytes };
        self.sampled_at = Some(now);
        if self.written > self.confirmed {
            self.round = Some(Round { started_at: now, confirmed: self.confirmed, end: self.written });
        }
    }

    /// Notes how many sends wait for room, and the time if others have just been refused.
    pub(crate) fn set_pending(&mut self, pending: usize, rejected_at: Option<Instant>) {
        self.pending = pending;
        self.rejected_at = rejected_at.or(self.rejected_at);
    }

    pub(crate) fn pending(&self) -> usize {
        self.pending
    }

    /// Whether a send that waits may be written now.
    pub(crate) fn can_admit(&self, now: Instant) -> bool {
        self.pending > 0 && self.written < self.capacity(now).limit
    }

    /// Rounds say nothing about a log that has had nothing to do since.
    fn is_idle(&self, now: Instant) -> bool {
        self.round.is_none() && self.sampled_at.is_none_or(|sampled_at| now > sampled_at + ROUND_TIME)
    }
}

#[cfg(test)]
#[path = "append_window_tests.rs"]
mod tests;
