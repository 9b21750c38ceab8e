//! Adapts the bulk read rate to the producers' commit latency. No I/O.
//!
//! Commits are grouped into samples. A sample is slow if even its fastest commit took much longer than the baseline: a
//! standing queue delays every commit, while a large response or disk jitter delays only some.
//!
//! The rate has three phases. In `Start` it doubles until a sample is slow. In `Drain` it is at its minimum until a
//! commit is fast again. In `Probe` it starts a little below the rate at which commits became slow, and rises until the
//! next slow sample.
//!
//! Invariant: there is no limit while no producer sends, and the rate stays above the write rate. Latency that persists
//! at the minimum rate becomes the baseline, so the rate stays low only if that helps.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The minimum rate, in bytes per second, is this plus twice the write rate.
const RATE_MIN: f64 = 1e6;
/// After a pause, reads start this far above the minimum rate.
const RATE_START: f64 = 8e6;
/// A higher rate counts as unlimited.
const RATE_MAX: f64 = 1e11;
/// The time in which `Probe` regains the rate at which commits were slow. The rate plateaus there, then accelerates.
const RECOVERY_TIME: Duration = Duration::from_millis(600);
/// The minimum duration and number of sends of a sample.
const SAMPLE_DURATION_MIN: Duration = Duration::from_millis(100);
const SAMPLE_SENDS: usize = 4;
/// Readers are idle after this time without a read, and producers after this time without a sample.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The baseline latency is the third highest of this many samples: it covers ordinary disk jitter, but no single stall.
const BASELINE_SAMPLES: usize = 64;
const BASELINE_RANK: usize = 3;
/// When reads start, baseline samples this many times slower than all recent ones are dropped as stale.
const STALE_BASELINE_FACTOR: u32 = 4;
const RECENT_SAMPLES: usize = 8;
/// How often the baseline is remeasured during long reads: it may stem from a past slow period.
const REMEASURE_INTERVAL: Duration = Duration::from_secs(30);
/// A commit is slow if it exceeds the baseline by 50%, and by at least this much.
const SLOWDOWN_MIN: Duration = Duration::from_millis(2);
/// The factor by which the read peak decays per sample.
const READ_PEAK_DECAY: f64 = 0.9;
/// The write rate is a moving average over about this many samples.
const WRITE_RATE_SAMPLES: f64 = 4.0;
/// A sample joins the baseline while the rate is below this share of the *capacity*, the rate at which commits became slow.
const BASELINE_SHARE: f64 = 0.9;
/// Divides the exponent of the curve of `Probe`, which therefore starts at 0.8 of the capacity.
const PROBE_DAMPING: f64 = 3.0;

/// Sends that were committed together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommitSample {
    pub(crate) latency: Duration,
    pub(crate) sends: usize,
    pub(crate) bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct BulkRateController {
    /// `None` before the first read.
    phase: Option<RatePhase>,
    sample: Option<LatencySample>,
    last_sample: Option<Instant>,
    last_read: Option<Instant>,
    last_fast_commit: Option<Instant>,
    /// The latencies of the last samples that reads cannot have slowed.
    baseline: VecDeque<Duration>,
    /// The time since the reads started or `baseline` was cleared.
    time_with_reads: Duration,
    /// The recent peak of the reads and the average of the writes, in bytes a second.
    read_peak: f64,
    write_rate: f64,
}

#[derive(Debug, Clone, Copy)]
enum RatePhase {
    Start { since: Instant },
    Drain { capacity: f64, since: Instant },
    Probe { capacity: f64, since: Instant },
}

#[derive(Debug)]
struct LatencySample {
    started_at: Instant,
    latency_min: Duration,
    sends: usize,
    written_bytes: usize,
    read_bytes: usize,
}

impl LatencySample {
    fn new(started_at: Instant) -> Self {
        Self { started_at, latency_min: Duration::MAX, sends: 0, written_bytes: 0, read_bytes: 0 }
    }

    fn is_complete(&self, now: Instant) -> bool {
        now >= self.started_at + SAMPLE_DURATION_MIN && self.sends >= SAMPLE_SENDS
    }
}

impl BulkRateController {
    /// In bytes a second; `None` for no limit.
    pub(super) fn limit(&self, now: Instant) -> Option<f64> {
        let is_needed = is_recent(self.last_sample, now) && is_recent(self.last_read, now);
        let rate = self.rate(self.phase.filter(|_| is_needed)?);
        (rate < RATE_MAX).then_some(rate)
    }

    pub(super) fn record_read(&mut self, now: Instant, bytes: usize) {
        if !is_recent(self.last_read, now) {
            self.phase = Some(RatePhase::Start { since: now });
            let recent = self.baseline.iter().take(RECENT_SAMPLES).copied().fold(SLOWDOWN_MIN, Duration::max);
            self.baseline.retain(|latency| *latency <= recent * STALE_BASELINE_FACTOR);
        }
        self.last_read = Some(now);
        if let Some(sample) = &mut self.sample {
            sample.read_bytes += bytes;
        }
    }

    pub(super) fn record_commit(&mut self, now: Instant, commit: CommitSample) {
        self.sample.take_if(|sample| now > sample.started_at + IDLE_TIMEOUT);
        // Complete the sample before adding this commit, so that a burst of commits after a stall lands in one sample, where only
        // the fastest counts.
        if let Some(sample) = self.sample.take_if(|sample| sample.is_complete(now)) {
            self.record_sample(now, &sample);
        }
        let sample = self.sample.get_or_insert_with(|| LatencySample::new(now));
        sample.latency_min = sample.latency_min.min(commit.latency);
        sample.sends += commit.sends;
        sample.written_bytes += commit.bytes;
        if !self.is_slow(commit.latency) {
            self.last_fast_commit = Some(now);
            if let Some(RatePhase::Drain { capacity, .. }) = self.phase {
                self.phase = Some(RatePhase::Probe { capacity, since: now });
            }
        }
    }

    fn record_sample(&mut self, now: Instant, sample: &LatencySample) {
        let seconds = (now - sample.started_at).as_secs_f64();
        self.last_sample = Some(now);
        self.read_peak = (self.read_peak * READ_PEAK_DECAY).max(sample.read_bytes as f64 / seconds);
        self.write_rate += (sample.written_bytes as f64 / seconds - self.write_rate) / WRITE_RATE_SAMPLES;
        let latency = sample.latency_min;
        let Some(phase) = self.phase.filter(|_| is_recent(self.last_read, now)) else {
            self.time_with_reads = Duration::ZERO;
            return self.record_baseline(latency);
        };
        self.time_with_reads += now - sample.started_at;
        if self.time_with_reads >= REMEASURE_INTERVAL {
            self.time_with_reads = Duration::ZERO;
            self.baseline.clear();
        }
        let rate = self.rate(phase);
        let is_slow = self.is_slow(latency);
        match phase {
            // Any queue has drained by now, so reads do not cause this latency.
            RatePhase::Drain { since, .. } if now >= since + latency * 2 => self.record_baseline(latency),
            RatePhase::Drain { .. } => {}
            _ if is_slow => {
                self.phase = Some(RatePhase::Drain { capacity: rate.min(self.read_peak), since: now })
            }
            // Sample here too: a slightly higher baseline ends each `Drain` before it is measured.
            RatePhase::Probe { capacity, .. } if rate < capacity * BASELINE_SHARE => {
                self.record_baseline(latency)
            }
            RatePhase::Start { .. } | RatePhase::Probe { .. } => {}
        }
    }

    fn record_baseline(&mut self, latency: Duration) {
        self.baseline.push_front(latency);
        self.baseline.truncate(BASELINE_SAMPLES);
    }

    /// Without enough baseline samples all but the fastest commits are slow, which holds reads at the minimum rate.
    fn is_slow(&self, latency: Duration) -> bool {
        let covers = |baseline: &&Duration| latency <= **baseline + (**baseline / 2).max(SLOWDOWN_MIN);
        latency > SLOWDOWN_MIN
            && self.baseline.iter().filter(covers).take(BASELINE_RANK).count() < BASELINE_RANK
    }

    fn rate(&self, phase: RatePhase) -> f64 {
        // The rate rises only with fast commits, so it overshoots little while a slow sample is being taken.
        let age =
            |since| self.last_fast_commit.map_or(Duration::ZERO, |at| at.saturating_duration_since(since));
        let rate_min = RATE_MIN + 2.0 * self.write_rate;
        match phase {
            RatePhase::Start { since } => {
                (rate_min + RATE_START) * age(since).div_duration_f64(SAMPLE_DURATION_MIN).exp2()
            }
            RatePhase::Drain { .. } => rate_min,
            // As in TCP's CUBIC.
            RatePhase::Probe { capacity, since } => {
                let factor =
                    ((age(since).div_duration_f64(RECOVERY_TIME) - 1.0).powi(3) / PROBE_DAMPING).exp2();
                (capacity.max(rate_min) * factor).max(rate_min)
            }
        }
    }
}

fn is_recent(event: Option<Instant>, now: Instant) -> bool {
    event.is_some_and(|at| now <= at + IDLE_TIMEOUT)
}

#[cfg(test)]
#[path = "rate_tests.rs"]
mod tests;
