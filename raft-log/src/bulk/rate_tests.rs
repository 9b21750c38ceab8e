//! Tests the controller against a model of a network card with one queue, in 1 ms steps.

use std::ops::Range;

use super::*;

const MS: Duration = Duration::from_millis(1);
const RESPONSE_BYTES: usize = 256 << 10;
/// The second in which every replay begins.
const REPLAY_START_SECOND: u32 = 7;

/// Consumers that each have one pull in flight.
#[derive(Debug, Clone, Copy)]
struct Replay {
    /// The card's bytes per second, by time in milliseconds.
    nic_rate: fn(u32) -> f64,
    consumers: usize,
    /// What a consumer needs between a response and its next pull.
    pause_ms: f64,
}

const SATURATED_NIC: Replay = Replay { nic_rate: |_| 50e6, consumers: 64, pause_ms: 0.0 };
const FAST_NIC: Replay = Replay { nic_rate: |_| 1250e6, ..SATURATED_NIC };
const SLOW_CONSUMERS: Replay = Replay { consumers: 4, pause_ms: 20.0, ..FAST_NIC };

/// The latency of a send on an idle card, if there is a send at this time. Both are in milliseconds.
type Sends<'a> = &'a dyn Fn(u32) -> Option<u32>;

#[derive(Default)]
struct ReplayStats {
    responses: u32,
    sorted_latencies_ms: Vec<u32>,
}

impl ReplayStats {
    fn percentile_ms(&self, percent: usize) -> u32 {
        self.sorted_latencies_ms[(self.sorted_latencies_ms.len() - 1) * percent / 100]
    }
}

impl Replay {
    /// Returns the statistics of these seconds.
    fn run(self, seconds: &Range<u32>, sends: Sends<'_>) -> ReplayStats {
        let start = Instant::now();
        let mut rate = BulkRateController::default();
        let mut pulls_due_ms = VecDeque::from(vec![f64::from(REPLAY_START_SECOND * 1000); self.consumers]);
        let mut commits = VecDeque::new();
        let mut nic_free_ms = 0.0;
        let mut debt_bytes = 0.0;
        let mut outcome = ReplayStats::default();
        for ms in 0..seconds.end * 1000 {
            let now = start + MS * ms;
            let is_measured = seconds.contains(&(ms / 1000));
            nic_free_ms = f64::max(nic_free_ms, ms.into());
            debt_bytes =
                rate.limit(now).map_or(0.0, |limit| f64::max(debt_bytes, -limit / 1e3) - limit / 1e3);
            while (debt_bytes <= 0.0 || rate.limit(now).is_none())
                && pulls_due_ms.pop_front_if(|due| *due <= f64::from(ms)).is_some()
            {
                rate.record_read(now, RESPONSE_BYTES);
                debt_bytes += RESPONSE_BYTES as f64;
                nic_free_ms += RESPONSE_BYTES as f64 / (self.nic_rate)(ms) * 1e3;
                pulls_due_ms.push_back(nic_free_ms + self.pause_ms);
                outcome.responses += u32::from(is_measured);
            }
            commits.extend(sends(ms).map(|idle_ms| (ms, nic_free_ms.ceil() as u32 + idle_ms)));
            while let Some((sent_ms, _)) = commits.pop_front_if(|(_, due_ms)| *due_ms <= ms) {
                rate.record_commit(now, CommitSample { latency: MS * (ms - sent_ms), sends: 1, bytes: 1000 });
                outcome.sorted_latencies_ms.extend(is_measured.then_some(ms - sent_ms));
            }
        }
        outcome.sorted_latencies_ms.sort_unstable();
        outcome
    }

    /// The replay's rate over its rate without sends, and so without a limit.
    fn share(self, seconds: Range<u32>, sends: Sends<'_>) -> f64 {
        f64::from(self.run(&seconds, sends).responses) / f64::from(self.run(&seconds, &|_| None).responses)
    }

    #[track_caller]
    fn assert_serves_both(self, seconds: Range<u32>, sends: Sends<'_>) {
        let alone = Self { consumers: 0, ..self }.run(&seconds, sends);
        let with_replay = self.run(&seconds, sends);
        for (percent, factor) in [(50, 3), (99, 5)] {
            let ms = with_replay.percentile_ms(percent);
            assert!(ms <= factor * alone.percentile_ms(percent), "the p{percent} is {ms} ms");
        }
        let share = self.share(seconds, sends);
        assert!(share >= 0.8, "the replay gets {share}");
    }
}

#[test]
fn commits_that_jitter_or_become_slower_for_another_reason_do_not_hold_a_replay_back() {
    let disks: [fn(u32) -> u32; 7] = [
        |ms| if ms % 1000 < 125 { 11 } else { 2 },
        |ms| if ms % 120 < 60 { 11 } else { 2 },
        |ms| if runtime::hash_u64(u64::from(ms / 400)).is_multiple_of(4) { 25 } else { 2 },
        |ms| 4 + (runtime::hash_u64(u64::from(ms / 70)) % 40) as u32,
        |ms| 4 + 200_u32.saturating_sub(ms % 1000),
        |ms| 2 + ms / 1000,
        |_| 40,
    ];
    for (number, disk) in disks.into_iter().enumerate() {
        for replay in [SLOW_CONSUMERS, SATURATED_NIC, FAST_NIC] {
            for (from_ms, end) in [(0, REPLAY_START_SECOND + 10), (9000, 45)] {
                let latency_ms = |ms| if ms < from_ms { 2 } else { disk(ms) };
                let share =
                    replay.share(REPLAY_START_SECOND..end, &|ms| (ms % 5 == 0).then(|| latency_ms(ms)));
                assert!(share >= 0.8, "disk {number} from {from_ms} ms, {replay:?}: {share}");
            }
        }
    }
}

#[test]
fn sends_stay_fast_during_a_replay_that_gets_most_of_the_bandwidth() {
    SATURATED_NIC.assert_serves_both(10..120, &|_| Some(4));
    SATURATED_NIC.assert_serves_both(10..45, &|_| Some(12));
    SATURATED_NIC.assert_serves_both(10..45, &|ms| (ms % 10 == 0).then_some(4));
    SATURATED_NIC.assert_serves_both(10..45, &|ms| Some(if ms % 1000 < 125 { 13 } else { 4 }));
    FAST_NIC.assert_serves_both(10..45, &|_| Some(2));
}

/// Heartbeats wait in the same queue, and the shortest election timeout is 150 ms by default.
#[test]
fn the_start_of_a_replay_causes_no_election() {
    for replay in [SATURATED_NIC, FAST_NIC] {
        let outcome = Replay { consumers: 4000, ..replay }.run(&(REPLAY_START_SECOND..12), &|_| Some(4));
        assert!(outcome.percentile_ms(100) < 75, "{} ms", outcome.percentile_ms(100));
    }
}

#[test]
fn the_queue_that_producers_find_during_a_replay_does_not_become_the_baseline() {
    for consumers in [64, 400] {
        Replay { consumers, ..SATURATED_NIC }.assert_serves_both(18..30, &|ms| (ms > 10_000).then_some(4));
    }
}

#[test]
fn the_rate_follows_a_capacity_that_changes() {
    let falling = Replay { nic_rate: |ms| if ms < 10_000 { 200e6 } else { 50e6 }, ..SATURATED_NIC };
    falling.assert_serves_both(14..30, &|_| Some(4));
    let rising = Replay { nic_rate: |ms| if ms < 10_000 { 50e6 } else { 200e6 }, ..SATURATED_NIC };
    rising.assert_serves_both(14..30, &|_| Some(4));
}

#[test]
fn a_slow_period_that_has_ended_before_a_replay_is_not_the_baseline() {
    SATURATED_NIC.assert_serves_both(10..30, &|ms| Some(if (2000..3000).contains(&ms) { 200 } else { 4 }));
}

#[test]
fn a_latency_that_was_learned_in_a_slow_period_is_measured_again() {
    for slow_ms in [30, 500] {
        SATURATED_NIC.assert_serves_both(REPLAY_START_SECOND + 33..55, &|ms| {
            Some(if ms < 7000 { slow_ms } else { 4 })
        });
    }
}

#[test]
fn a_replay_without_sends_or_after_the_last_one_has_the_whole_bandwidth() {
    assert_eq!(SATURATED_NIC.run(&(10..20), &|_| None).responses as usize, 500_000_000 / RESPONSE_BYTES);
    assert!(SATURATED_NIC.share(REPLAY_START_SECOND..15, &|ms| (ms % 500 == 0).then_some(4)) > 0.99);
    assert!(SATURATED_NIC.share(12..15, &|ms| (ms < 10_000).then_some(4)) > 0.99);
}

#[test]
fn a_new_leader_with_rare_sends_learns_their_latency_within_seconds() {
    let share = FAST_NIC.share(REPLAY_START_SECOND + 6..REPLAY_START_SECOND + 16, &|ms| {
        (ms > REPLAY_START_SECOND * 1000 && ms % 80 == 0).then_some(4)
    });
    assert!(share > 0.8, "{share}");
}
