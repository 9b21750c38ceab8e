//! The samples from which diagnostics tell how long a condition has lasted. Callers pass in the time.
//!
//! Invariant: all of this is in memory and local to the process, and no send or pull touches it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;

use daemon::tls::TlsFiles;
use diagnostics::Throughput;
use parking_lot::Mutex;

use super::lite_lag::LiteLagCache;

/// The samples retained per subscription: a minute at the usual interval.
const TOTALS_MAX: usize = 7;
/// This many samples may be only a second apart, so that a new subscription soon has rates.
const FIRST_TOTALS: usize = 3;
const TOTALS_INTERVAL_MS: i64 = 9_000;
/// The latest rate spans at least this time, in which clients commit their offsets once.
const RECENT_MS: i64 = 6_000;

#[derive(Debug, Default)]
pub(crate) struct DiagnosticHistory {
    pub(crate) machine: Mutex<MachineHistory>,
    pub(crate) queues: Mutex<QueueHistory>,
    /// The last scan of the lags in lite topics (light queues below a parent topic).
    pub(crate) lite_lags: LiteLagCache,
    /// For each name server at which registration fails: since when, and the first error.
    pub(crate) failing_name_servers: Mutex<BTreeMap<String, (i64, String)>>,
    /// The TLS files, once they are watched for changes.
    pub(crate) tls: OnceLock<TlsFiles>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ReplicationProblem {
    Leaderless,
    Down(String),
    Lagging(String),
    WithoutSlave,
    WithoutMaster,
}

/// Replication and the disk, sampled every second.
#[derive(Debug, Default)]
pub(crate) struct MachineHistory {
    /// Since when each current problem has lasted.
    pub(crate) problems: BTreeMap<ReplicationProblem, i64>,
    /// The last Raft index at the previous sample.
    pub(crate) last_index: i64,
    /// The match index of each follower at the previous sample.
    pub(crate) matched: BTreeMap<String, i64>,
    /// The end of the commit log at the previous sample.
    pub(crate) log_end: u64,
    /// For each failing task, by the text that describes its impact: since when it fails, and the last error.
    pub(crate) failing_tasks: BTreeMap<&'static str, (i64, String)>,
    pub(crate) had_slave: bool,
    /// For each health reason to give up leadership: how often that happened, and when last.
    pub(crate) health_transfers: BTreeMap<&'static str, (u64, i64)>,
    /// How long a write or sync had been waiting for the disk at each of the last samples.
    pub(crate) disk_waits_ms: VecDeque<i64>,
}

/// Queues and consumer offsets, sampled every ten seconds and for each request for diagnostics.
#[derive(Debug, Default)]
pub(crate) struct QueueHistory {
    pub(crate) sampled_ms: Option<i64>,
    /// By group and topic.
    pub(crate) subscriptions: BTreeMap<(String, String), SubscriptionHistory>,
    /// The ends of each topic's queues at two earlier times, the older first.
    pub(crate) ends: [BTreeMap<String, Vec<i64>>; 2],
    pub(crate) ends_sampled_ms: i64,
}

/// One group's progress in one topic.
#[derive(Debug, Default)]
pub(crate) struct SubscriptionHistory {
    /// For each queue: the number of consumed messages, and the time of the first sample with that number.
    pub(crate) queues: Vec<(i64, i64)>,
    /// The group's filter, and how many messages it had received when the filter was first seen.
    pub(crate) filter: Option<(String, u64)>,
    /// Time, stored messages and consumed messages, the oldest first.
    totals: VecDeque<(i64, i64, i64)>,
}

impl SubscriptionHistory {
    /// Records the consumed messages of each queue, and the sum of the queues' ends.
    pub(crate) fn sample(&mut self, consumed: &[i64], produced: i64, now_ms: i64) {
        let is_reset = consumed.len() != self.queues.len()
            || consumed.iter().zip(&self.queues).any(|(now, (before, _))| now < before);
        if is_reset {
            self.totals.clear();
        }
        self.queues.resize(consumed.len(), (-1, now_ms));
        for (entry, now) in self.queues.iter_mut().zip(consumed).filter(|(entry, now)| entry.0 != **now) {
            *entry = (*now, now_ms);
        }
        let interval_ms = if self.totals.len() < FIRST_TOTALS { 1_000 } else { TOTALS_INTERVAL_MS };
        if self.totals.back().is_none_or(|(at_ms, ..)| now_ms - at_ms >= interval_ms) {
            if self.totals.len() == TOTALS_MAX {
                self.totals.pop_front();
            }
            self.totals.push_back((now_ms, produced, consumed.iter().sum()));
        }
    }

    /// The throughput of the last minute and of the last seconds, up to the latest sample.
    pub(crate) fn throughput(&self, produced: i64, now_ms: i64) -> [Throughput; 2] {
        let consumed: i64 = self.queues.iter().map(|(consumed, _)| consumed).sum();
        let oldest = self.totals.front();
        let recent = self.totals.iter().rev().find(|(at_ms, ..)| now_ms - at_ms >= RECENT_MS).or(oldest);
        [oldest, recent].map(|since| {
            since.map_or_else(Throughput::default, |since| Throughput {
                ms: now_ms - since.0,
                produced: produced - since.1,
                consumed: consumed - since.2,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_keeps_the_time_of_its_last_progress_and_a_reset_restarts_the_rates() {
        let mut history = SubscriptionHistory::default();
        for step in 0..20 {
            history.sample(&[5, step * 10], step * 100, step * 10_000);
        }
        assert_eq!(history.queues, [(5, 0), (190, 190_000)]);
        let [minute, recent] = history.throughput(1_900, 190_000);
        assert_eq!(minute, Throughput { ms: 60_000, produced: 600, consumed: 60 });
        assert_eq!(recent, Throughput { ms: 10_000, produced: 100, consumed: 10 });
        history.sample(&[0, 0], 2_000, 200_000);
        assert_eq!(history.throughput(2_000, 200_000)[0], Throughput::default());
    }
}
