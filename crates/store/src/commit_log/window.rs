//! How far a master's log may run ahead of what its disk and its slave have confirmed (docs/adr/0112-overload.md). Rules without I/O.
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
const OVERLOAD_LASTS: Duration = Duration::from_secs(5);
/// A log whose rounds are this quick is not overloaded, even if a stall has made it refuse sends.
const QUICK_ROUND: Duration = Duration::from_millis(250);
/// Shorter rounds count as this long together.
const MEASURED_MIN: Duration = Duration::from_millis(1);

/// The unconfirmed end of a log, and the pace of its last rounds.
#[derive(Debug, Default)]
pub(super) struct Window {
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
    sampled: Option<Instant>,
    /// How long a round takes however small it is.
    latency: Duration,
    /// After a slow tiny round: the time within which a larger round shows no limit of the bandwidth. A longer or a quick round ends it.
    wide_within: Option<Duration>,
    /// How many sends wait for room.
    waiting: usize,
    /// When a send was last refused.
    refused: Option<Instant>,
}

/// The round that is being measured: it ends when the log is confirmed up to `end`.
#[derive(Debug, Clone, Copy)]
struct Round {
    began: Instant,
    confirmed: u64,
    end: u64,
}

/// A round that has ended.
#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    took: Duration,
    bytes: u64,
}

/// What a window allows at one moment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Room {
    /// A send is written if the log ends before this position.
    pub(super) limit: u64,
    pub(super) round_bytes: u64,
    /// So many bytes wait for room without being refused early.
    pub(super) kept_bytes: u64,
    pub(super) commit_time: Duration,
}

impl Window {
    /// The window of a log that is confirmed up to its end.
    pub(super) fn at(end: u64) -> Self {
        Self { written: end, flushed: end, syncing_to: end, confirmed: end, ..Self::default() }
    }

    pub(super) fn room(&self, now: Instant) -> Room {
        let samples = if self.is_idle(now) { Default::default() } else { self.samples };
        let mut times = samples.map(|sample| sample.took);
        times.sort_unstable();
        // One stall must refuse nothing, but long and short rounds may alternate.
        let [.., took, _slowest] = times;
        // A single round can seem far too quick: a slave acknowledges in bursts, and another sync may have done its work.
        let bytes: f64 = samples.iter().map(|sample| sample.bytes as f64).sum();
        let bytes_per_second = bytes / times.iter().sum::<Duration>().max(MEASURED_MIN).as_secs_f64();
        let is_overloaded =
            took > QUICK_ROUND && self.refused.is_some_and(|refused| now < refused + OVERLOAD_LASTS);
        let (round_time, bytes_min) = if is_overloaded {
            (OVERLOADED_ROUND_TIME, OVERLOADED_ROUND_BYTES_MIN)
        } else {
            (ROUND_TIME, ROUND_BYTES_MIN)
        };
        let running_for =
            self.round.map_or(Duration::ZERO, |round| now.saturating_duration_since(round.began));
        let is_wide = self.wide_within.is_some_and(|within| running_for <= within);
        let bytes_min = if is_wide { WIDE_ROUND_BYTES } else { bytes_min };
        // No round is quicker than the latency. With a shorter goal, each round would get fewer bytes than the last.
        let round_time = round_time.max(self.latency * 3 / 2);
        let round_bytes = ((bytes_per_second * round_time.as_secs_f64()) as u64).max(bytes_min);
        // In an overload half a round keeps the disk busy, because new sends follow it at once.
        let (kept_bytes, commit_time) =
            if is_overloaded { (round_bytes / 2, took.max(ROUND_TIME)) } else { (round_bytes, took) };
        // Rounds of equal size keep the disks of a master and its slave busy at the same time.
        let limit =
            self.syncing_to.min(self.confirmed.saturating_add(round_bytes)).saturating_add(round_bytes);
        Room { limit, round_bytes, kept_bytes, commit_time }
    }

    /// Notes that a write, which `began` then, has moved the end of the log.
    pub(super) fn wrote(&mut self, end: u64, began: Instant) {
        if self.is_idle(began) {
            self.samples = Default::default();
        }
        self.written = end;
        self.round.get_or_insert(Round { began, confirmed: self.confirmed, end });
    }

    /// Notes that a sync up to this position begins. What is written from now on belongs to the next one.
    pub(super) fn syncs_to(&mut self, position: u64) {
        self.syncing_to = self.syncing_to.max(position);
    }

    /// Notes that the flush mode has confirmed the log up to this position.
    pub(super) fn flushed(&mut self, position: u64) {
        self.flushed = position;
        self.syncs_to(position);
    }

    /// Notes the position of the oldest put that waits for the slave, if there is one.
    pub(super) fn confirm(&mut self, unreplicated: Option<u64>, now: Instant) {
        self.confirmed = unreplicated.map_or(self.flushed, |position| position.min(self.flushed));
        let Some(round) = self.round.take_if(|round| round.end <= self.confirmed) else { return };
        let took = now.saturating_duration_since(round.began);
        let bytes = self.confirmed.saturating_sub(round.confirmed);
        // The round before has to be as slow, so that one stall does not count.
        self.latency = took.min(if bytes <= SMALL_ROUND_BYTES { self.samples[0].took } else { self.latency });
        let wide_within = if bytes <= TINY_ROUND_BYTES { Some(took * 5 / 4) } else { self.wide_within };
        self.wide_within = wide_within.filter(|within| (QUICK_ROUND..=*within).contains(&took));
        self.samples.rotate_right(1);
        self.samples[0] = Sample { took, bytes };
        self.sampled = Some(now);
        if self.written > self.confirmed {
            self.round = Some(Round { began: now, confirmed: self.confirmed, end: self.written });
        }
    }

    /// Notes how many sends wait for room, and the time if others have just been refused.
    pub(super) fn note_waiting(&mut self, waiting: usize, refused: Option<Instant>) {
        self.waiting = waiting;
        self.refused = refused.or(self.refused);
    }

    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Whether a send that waits may be written now.
    pub(super) fn lets_one_in(&self, now: Instant) -> bool {
        self.waiting > 0 && self.written < self.room(now).limit
    }

    /// Rounds say nothing about a log that has had nothing to do since.
    fn is_idle(&self, now: Instant) -> bool {
        self.round.is_none() && self.sampled.is_none_or(|sampled| now > sampled + ROUND_TIME)
    }
}

#[cfg(test)]
#[path = "window_tests.rs"]
mod tests;
