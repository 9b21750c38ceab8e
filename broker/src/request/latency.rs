//! Request latency by code and outcome, for the metrics page. Source of the bounds and labels: RocketMQ
//! `RemotingMetricsManager`.
//!
//! Collected only while the page is served. A success costs one clock read and three additions; any other outcome also
//! locks its request code's entry.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use protocol::ResponseCode;
use runtime::{Histogram, HistogramSnapshot, Runtime};

/// RocketMQ's bounds, and five more between 10 ms and 1 s, where latency targets lie.
const BOUNDS_US: &[u64] = &[
    1_000, 3_000, 5_000, 7_000, 10_000, 20_000, 30_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_000_000, 3_000_000,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RpcOutcome {
    pub(crate) response: i32,
    pub(crate) is_long_polling: bool,
    pub(crate) is_oneway: bool,
}

const SUCCESS: RpcOutcome =
    RpcOutcome { response: ResponseCode::Success.number(), is_long_polling: false, is_oneway: false };

#[derive(Debug)]
struct CodeLatency {
    success: Histogram,
    others: Mutex<BTreeMap<RpcOutcome, Histogram>>,
}

impl Default for CodeLatency {
    fn default() -> Self {
        Self { success: Histogram::new(BOUNDS_US), others: Mutex::default() }
    }
}

#[derive(Debug)]
pub(crate) struct RpcLatency {
    codes: HashMap<i32, CodeLatency>,
    runtime: Runtime,
}

#[derive(Debug)]
pub(super) struct LatencyTimer {
    latency: Arc<RpcLatency>,
    started: Instant,
}

impl RpcLatency {
    pub(crate) fn new(codes: impl IntoIterator<Item = i32>, runtime: Runtime) -> Self {
        Self { codes: codes.into_iter().map(|code| (code, CodeLatency::default())).collect(), runtime }
    }

    pub(super) fn start_timer(self: &Arc<Self>) -> LatencyTimer {
        LatencyTimer { latency: Arc::clone(self), started: self.runtime.now() }
    }

    /// The durations of each code and outcome that occurred.
    pub(crate) fn read(&self) -> Vec<(i32, RpcOutcome, HistogramSnapshot)> {
        let mut all = Vec::new();
        for (code, code_latency) in &self.codes {
            all.push((*code, SUCCESS, code_latency.success.snapshot()));
            let others = code_latency.others.lock();
            all.extend(others.iter().map(|(outcome, durations)| (*code, *outcome, durations.snapshot())));
        }
        all.retain(|(_, _, durations)| durations.count() > 0);
        all.sort_unstable_by_key(|(code, outcome, _)| (*code, *outcome));
        all
    }
}

impl LatencyTimer {
    pub(super) fn end(&self, code: i32, outcome: RpcOutcome) {
        let Some(code_latency) = self.latency.codes.get(&code) else { return };
        let took = self.latency.runtime.now().saturating_duration_since(self.started);
        if outcome == SUCCESS {
            code_latency.success.record(took);
        } else {
            // There are at most as many outcomes as response codes, which this broker defines.
            code_latency
                .others
                .lock()
                .entry(outcome)
                .or_insert_with(|| Histogram::new(BOUNDS_US))
                .record(took);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_request_is_counted_once_under_its_code_and_outcome() {
        let latency = Arc::new(RpcLatency::new([11], Runtime::system()));
        let timer = latency.start_timer();
        timer.end(11, SUCCESS);
        timer.end(11, RpcOutcome { response: 19, is_long_polling: true, is_oneway: false });
        timer.end(12, SUCCESS);
        let read = latency.read();
        let counts: Vec<_> = read.iter().map(|(code, outcome, _)| (*code, outcome.response)).collect();
        assert_eq!(counts, [(11, 0), (11, 19)]);
    }

    #[test]
    fn durations_fall_into_the_buckets_of_rocketmq_and_those_between_them() {
        let histogram = CodeLatency::default().success;
        for micros in [0, 1_000, 1_001, 30_000, 3_000_000, 3_000_001] {
            histogram.record(std::time::Duration::from_micros(micros));
        }
        let counts: Vec<_> = histogram.snapshot().buckets.iter().map(|(_, count)| *count).collect();
        assert_eq!(counts, [2, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, 1]);
    }
}
