//! Tracks a leader's in-flight entries, and which of them delay the next batch (docs/design/replication.md#batching).
//! No I/O.
//!
//! Commit latency is a round trip plus the replicas' work on the entry: its cost. Delaying a batch during that work
//! saves some of the work; delaying it during the round trip saves nothing. So an entry counts as load only for the
//! duration of its cost.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::config::PROPOSAL_BYTES_DEFAULT;

/// The most entries in flight. Must stay below 64: after a topic's deletion, brokers expect late sends to it for that many.
const ENTRIES_MAX: usize = 48;
/// A shorter round trip is not worth a timer, so each entry counts until it is committed.
const ROUND_TRIP_MIN: Duration = Duration::from_micros(500);
/// An entry costs at least the round trip divided by this, which spreads `ENTRIES_MAX` entries over it.
const ROUND_TRIP_PARTS: u32 = 40;

/// The entries of one term that are in flight, oldest first.
#[derive(Debug, Default)]
pub(super) struct Pipeline {
    entries: VecDeque<InFlightEntry>,
    /// A moving average of the time from submission to completion.
    latency: Duration,
    /// The latencies of two recent entries that did not overlap.
    samples: [Duration; 2],
    /// When the second sample completed.
    sampled_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct InFlightEntry {
    pub(super) submitted_at: Instant,
    pub(super) proposals: usize,
    pub(super) bytes: usize,
    pub(super) is_command: bool,
}

/// The in-flight entries that delay the next batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct PipelineLoad {
    /// Entries with messages, and with metadata changes.
    pub(super) records: LaneLoad,
    pub(super) commands: LaneLoad,
    /// When the oldest entry stops counting as load; `None` if only its commit ends that.
    pub(super) drops_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LaneLoad {
    pub(super) entries: usize,
    pub(super) proposals: usize,
}

impl Pipeline {
    pub(super) fn submit(&mut self, entry: InFlightEntry) {
        debug_assert!(!self.has_large_entry(), "no entry follows a large one that is still in flight");
        self.entries.push_back(entry);
    }

    pub(super) fn complete_oldest(&mut self, now: Instant) {
        debug_assert!(!self.entries.is_empty(), "each submitted entry completes exactly once");
        let Some(entry) = self.entries.pop_front() else { return };
        let elapsed = now - entry.submitted_at;
        self.latency = (self.latency * 7 + elapsed) / 8;
        if self.sampled_at.is_none_or(|sampled_at| entry.submitted_at >= sampled_at) {
            self.samples = [self.samples[1], elapsed];
            self.sampled_at = Some(now);
        }
    }

    /// The commit latency. Ignores a single disk stall, however many entries it delayed.
    pub(super) fn commit_time(&self) -> Duration {
        self.samples[0].min(self.samples[1])
    }

    /// Whether a large entry is in flight, which no entry may follow. The consensus thread checks, writes and applies all
    /// available entries in one go, and several large ones would delay its heartbeats beyond an election timeout.
    pub(super) fn has_large_entry(&self) -> bool {
        self.entries.back().is_some_and(|entry| entry.bytes > PROPOSAL_BYTES_DEFAULT)
    }

    /// The current load. All entries count once they total `bytes_max` or commits stall: further entries would only time out with
    /// an unknown outcome.
    pub(super) fn load(&self, now: Instant, round_trip: Duration, bytes_max: usize) -> PipelineLoad {
        // The work has four stages that overlap between entries: the network and disk of the leader, and those of a follower.
        let cost = (self.latency.saturating_sub(round_trip) / 4).max(round_trip / ROUND_TRIP_PARTS);
        let is_pipelining = round_trip >= ROUND_TRIP_MIN
            && self.entries.len() < ENTRIES_MAX
            && self.entries.iter().map(|entry| entry.bytes).sum::<usize>() < bytes_max
            && self
                .entries
                .front()
                .is_none_or(|oldest| now < oldest.submitted_at + self.latency.max(round_trip) * 2);
        let mut load = PipelineLoad::default();
        for entry in self.entries.iter().filter(|entry| !is_pipelining || now < entry.submitted_at + cost) {
            let lane = if entry.is_command { &mut load.commands } else { &mut load.records };
            lane.entries += 1;
            lane.proposals += entry.proposals;
            load.drops_at = load.drops_at.or_else(|| is_pipelining.then_some(entry.submitted_at + cost));
        }
        load
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn pipeline(entries: usize, submitted_at: Instant) -> Pipeline {
        Pipeline {
            entries: vec![InFlightEntry { submitted_at, proposals: 5, bytes: 1, is_command: false }; entries]
                .into(),
            latency: MS * 18,
            ..Pipeline::default()
        }
    }

    #[test]
    fn an_entry_holds_the_next_one_back_for_its_cost_and_not_for_the_round_trip() {
        let start = Instant::now();
        let load = |ms| pipeline(1, start).load(start + MS * ms, MS * 10, 100);
        let records = LaneLoad { entries: 1, proposals: 5 };
        assert_eq!(
            load(1),
            PipelineLoad { records, drops_at: Some(start + MS * 2), ..PipelineLoad::default() }
        );
        assert_eq!(load(2), PipelineLoad::default());
    }

    #[test]
    fn commits_are_slow_after_two_slow_rounds_and_not_after_one_stall() {
        let start = Instant::now();
        let mut pipeline = pipeline(4, start);
        (0..4).for_each(|_| pipeline.complete_oldest(start + MS * 2_000));
        assert_eq!(pipeline.commit_time(), Duration::ZERO);
        pipeline.submit(InFlightEntry {
            submitted_at: start + MS * 2_000,
            proposals: 1,
            bytes: 1,
            is_command: false,
        });
        pipeline.complete_oldest(start + MS * 2_500);
        assert_eq!(pipeline.commit_time(), MS * 500);
    }

    #[test]
    fn only_an_entry_of_more_than_5_mib_stops_the_pipeline_and_only_until_it_ends() {
        let now = Instant::now();
        let mut pipeline = Pipeline::default();
        for (bytes, is_large) in [(5 << 20, false), (6 << 20, true)] {
            pipeline.submit(InFlightEntry { submitted_at: now, proposals: 1, bytes, is_command: false });
            assert_eq!(pipeline.has_large_entry(), is_large);
        }
        for is_left in [true, false] {
            pipeline.complete_oldest(now);
            assert_eq!(pipeline.has_large_entry(), is_left);
        }
    }

    #[test]
    fn all_entries_count_on_a_short_round_trip_at_the_limits_and_when_commits_stall() {
        let start = Instant::now();
        for (entries, age_ms, round_trip_ms, bytes_max) in
            [(2, 13, 0, 100), (ENTRIES_MAX, 5, 10, 100), (2, 5, 10, 2), (2, 36, 10, 100)]
        {
            let load = pipeline(entries, start).load(start + MS * age_ms, MS * round_trip_ms, bytes_max);
            let records = LaneLoad { entries, proposals: entries * 5 };
            assert_eq!(load, PipelineLoad { records, ..PipelineLoad::default() });
        }
    }
}
