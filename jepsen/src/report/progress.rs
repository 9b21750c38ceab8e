//! Terminal output during a run.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use workloads::workload::OpCounters;

use crate::nemesis::ActiveFaultNames;

/// Prints a permanent line over the progress line.
pub fn print_line(line: &str) {
    let mut out = std::io::stderr().lock();
    let _ = writeln!(out, "\r\x1b[K{line}");
}

/// A status line that is redrawn in place.
#[derive(Debug)]
pub struct ProgressLine {
    counters: Arc<OpCounters>,
    active_faults: ActiveFaultNames,
    started: Instant,
    time: Duration,
    last_ok: u64,
    last_at: Instant,
}

impl ProgressLine {
    /// A line for a run of this length.
    pub fn new(counters: Arc<OpCounters>, active_faults: ActiveFaultNames, time: Duration) -> Self {
        let now = Instant::now();
        Self { counters, active_faults, started: now, time, last_ok: 0, last_at: now }
    }

    /// Redraws the line.
    pub fn tick(&mut self) {
        let ok = self.counters.ok.load(Ordering::Relaxed);
        let rate = (ok - self.last_ok) as f64 / self.last_at.elapsed().as_secs_f64().max(0.001);
        (self.last_ok, self.last_at) = (ok, Instant::now());
        let (fail, unknown) =
            (self.counters.fail.load(Ordering::Relaxed), self.counters.unknown.load(Ordering::Relaxed));
        let faults = self.active_faults.summary();
        let faults = if faults.is_empty() { "none" } else { &faults };
        let mut out = std::io::stderr().lock();
        let _ = write!(
            out,
            "\r\x1b[K{:>4}/{} s  ok {ok} ({rate:.0}/s)  refused {fail}  unknown {unknown}  faults: {faults}",
            self.started.elapsed().as_secs(),
            self.time.as_secs(),
        );
        let _ = out.flush();
    }
}
