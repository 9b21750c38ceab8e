//! Collects the counters every second into the totals, the time series and the progress lines.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::Arc;

use anyhow::ensure;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::connection::Connection;
use super::counters::Counters;
use super::load::DRAIN_TIMEOUT_US;
use super::processes::ProcessMonitor;
use super::timeline::Timeline;
use super::unix_micros;
use crate::results::{FORMAT, Latency, LatencySummary, Machine, RefusalCount, RunResults, SecondStats};

const SECOND_US: u64 = 1_000_000;
/// How often to check for the last messages after the measurement ends.
const POLL_INTERVAL_US: u64 = 20_000;

/// What a run has counted so far.
#[derive(Debug)]
pub(super) struct Observer {
    timeline: Arc<Timeline>,
    /// One for each thread.
    thread_counters: Vec<Arc<Mutex<Counters>>>,
    /// Swapped with a thread's counters, so that the thread never waits for the summing.
    spare: Counters,
    total: Counters,
    /// Messages acknowledged within the measured time, whenever they were scheduled.
    acknowledged: u64,
    /// Messages received within the measured time, whenever they were scheduled.
    received: u64,
    series: Vec<SecondStats>,
    collected_at: u64,
    shows_progress: bool,
    has_consumers: bool,
}

impl Observer {
    pub(super) fn new(
        timeline: Arc<Timeline>,
        thread_counters: Vec<Arc<Mutex<Counters>>>,
        has_consumers: bool,
        shows_progress: bool,
    ) -> Self {
        Self {
            timeline,
            thread_counters,
            spare: Counters::default(),
            total: Counters::default(),
            acknowledged: 0,
            received: 0,
            series: Vec::new(),
            collected_at: 0,
            shows_progress,
            has_consumers,
        }
    }

    /// Observes until the producers are done and every message is received, or until that times out.
    pub(super) async fn observe(
        &mut self,
        producers: &[JoinHandle<Connection>],
        delay_us: u64,
        processes: &mut [&mut ProcessMonitor],
    ) {
        let (mut has_started, mut has_ended) = (false, false);
        loop {
            let now = self.timeline.now();
            if !has_started && now >= self.timeline.start() {
                processes.iter_mut().for_each(|processes| processes.start_measurement());
                has_started = true;
            }
            let next = if has_ended { now + POLL_INTERVAL_US } else { (now / SECOND_US + 1) * SECOND_US };
            tokio::time::sleep_until(self.timeline.instant(next).into()).await;
            let (now, end) = (self.timeline.now(), self.timeline.end());
            if has_started && !has_ended {
                processes.iter_mut().for_each(|processes| processes.read());
            }
            has_ended = now >= end;
            // Check before collecting, so that the counters of finished producers are complete.
            let has_finished_sending = has_ended && producers.iter().all(JoinHandle::is_finished);
            self.collect(now);
            let counts = &self.total.counts;
            let has_received_all = !self.has_consumers || counts.received >= counts.sent;
            if has_finished_sending && (has_received_all || now >= end + delay_us + DRAIN_TIMEOUT_US) {
                return;
            }
        }
    }

    /// The results, except for what the caller fills in: settings, brokers, the longest gap, and timer lateness.
    pub(super) fn into_results(
        self,
        processes: ProcessMonitor,
        own: ProcessMonitor,
    ) -> anyhow::Result<RunResults> {
        let (timeline, total) = (self.timeline, self.total);
        let seconds = timeline.end().saturating_sub(timeline.start()) as f64 / SECOND_US as f64;
        ensure!(seconds > 0.0, "the run was interrupted before the measurement started");
        let refusals = total.refusals.into_iter();
        Ok(RunResults {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_unix_ms: (unix_micros() + timeline.start()).saturating_sub(timeline.now()) / 1_000,
            machine: Machine::detect(),
            settings: BTreeMap::new(),
            brokers: Vec::new(),
            seconds,
            acknowledged_per_second: self.acknowledged as f64 / seconds,
            received_per_second: self.received as f64 / seconds,
            counts: total.counts,
            refusals: refusals
                .map(|(code, one)| RefusalCount { code, count: one.count, remark: one.remark })
                .collect(),
            longest_silence_us: 0,
            send: Latency(total.send),
            end_to_end: self.has_consumers.then_some(Latency(total.end_to_end)),
            late: None,
            series: self.series,
            processes: processes.into_usage(),
            generator: own.into_usage().remove(0),
        })
    }

    /// Adds what was counted since the last time.
    fn collect(&mut self, now: u64) {
        let mut interval = Counters::default();
        for counters in &self.thread_counters {
            std::mem::swap(&mut *counters.lock(), &mut self.spare);
            interval.add(&self.spare);
            self.spare.clear();
        }
        self.total.add(&interval);
        let (start, until) = (self.timeline.start(), now.min(self.timeline.end()));
        let since = self.collected_at;
        self.collected_at = now;
        if until <= since {
            return;
        }
        let seconds = (until - since) as f64 / SECOND_US as f64;
        let second = SecondStats {
            at: until.saturating_sub(start) as f64 / SECOND_US as f64,
            acknowledged_per_second: interval.acknowledged as f64 / seconds,
            received_per_second: interval.received as f64 / seconds,
            send: summary(&interval.send),
            end_to_end: summary(&interval.end_to_end),
        };
        let is_measured = since >= start;
        if is_measured {
            self.acknowledged += interval.acknowledged;
            self.received += interval.received;
            self.series.push(second);
        }
        if self.shows_progress {
            // The run goes on when standard error is closed.
            let _ = writeln!(std::io::stderr(), "{}", self.line(&second, is_measured));
        }
    }

    fn line(&self, second: &SecondStats, is_measured: bool) -> String {
        let when = if is_measured { format!("{:.0} s", second.at) } else { "warm-up".to_owned() };
        let mut line = format!("{when:>8}");
        let mut add = |name: &str, rate: f64, latency: &LatencySummary| {
            line.push_str(&format!("  {name} {rate:>8.0} msg/s"));
            if is_measured {
                let [p50, p99, max] =
                    [latency.p50_us, latency.p99_us, latency.max_us].map(|us| us as f64 / 1e3);
                line.push_str(&format!("  p50 {p50:>7.3}  p99 {p99:>7.3}  max {max:>7.3} ms"));
            }
        };
        add("acknowledged", second.acknowledged_per_second, &second.send);
        if self.has_consumers {
            add("received", second.received_per_second, &second.end_to_end);
        }
        line
    }
}

fn summary(latencies: &Histogram<u64>) -> LatencySummary {
    LatencySummary {
        p50_us: latencies.value_at_quantile(0.5),
        p99_us: latencies.value_at_quantile(0.99),
        max_us: latencies.max(),
    }
}
