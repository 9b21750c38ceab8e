//! The controller beside a model of a network card with one queue, in steps of a millisecond.

use std::ops::Range;

use super::*;

const MS: Duration = Duration::from_millis(1);
const RESPONSE_BYTES: usize = 256 << 10;
/// The second in which every replay begins.
const BEGIN: u32 = 7;

/// Consumers that each have one pull in flight.
#[derive(Debug, Clone, Copy)]
struct Replay {
    /// The bytes a second that the card carries at a time in milliseconds.
    card: fn(u32) -> f64,
    consumers: usize,
    /// What a consumer needs between a response and its next pull.
    pause_ms: f64,
}

const FULL_CARD: Replay = Replay { card: |_| 50e6, consumers: 64, pause_ms: 0.0 };
const FAST_CARD: Replay = Replay { card: |_| 1250e6, ..FULL_CARD };
const SLOW_CONSUMERS: Replay = Replay { consumers: 4, pause_ms: 20.0, ..FAST_CARD };

/// The latency of a send on an idle card, if there is a send at this time. Both are in milliseconds.
type Sends<'a> = &'a dyn Fn(u32) -> Option<u32>;

#[derive(Default)]
struct Outcome {
    responses: u32,
    sorted_latencies_ms: Vec<u32>,
}

impl Outcome {
    fn percentile_ms(&self, percent: usize) -> u32 {
        self.sorted_latencies_ms[(self.sorted_latencies_ms.len() - 1) * percent / 100]
    }
}

impl Replay {
    /// Returns what has happened during these seconds.
    fn run(self, seconds: &Range<u32>, sends: Sends<'_>) -> Outcome {
        let start = Instant::now();
        let mut rate = BulkRate::default();
        let mut pulls_due_ms = VecDeque::from(vec![f64::from(BEGIN * 1000); self.consumers]);
        let mut commits = VecDeque::new();
        let mut card_free_ms = 0.0;
        let mut debt_bytes = 0.0;
        let mut outcome = Outcome::default();
        for ms in 0..seconds.end * 1000 {
            let now = start + MS * ms;
            let is_measured = seconds.contains(&(ms / 1000));
            card_free_ms = f64::max(card_free_ms, ms.into());
            debt_bytes =
                rate.limit(now).map_or(0.0, |limit| f64::max(debt_bytes, -limit / 1e3) - limit / 1e3);
            while (debt_bytes <= 0.0 || rate.limit(now).is_none())
                && pulls_due_ms.pop_front_if(|due| *due <= f64::from(ms)).is_some()
            {
                rate.note_read(now, RESPONSE_BYTES);
                debt_bytes += RESPONSE_BYTES as f64;
                card_free_ms += RESPONSE_BYTES as f64 / (self.card)(ms) * 1e3;
                pulls_due_ms.push_back(card_free_ms + self.pause_ms);
                outcome.responses += u32::from(is_measured);
            }
            commits.extend(sends(ms).map(|idle_ms| (ms, card_free_ms.ceil() as u32 + idle_ms)));
            while let Some((sent_ms, _)) = commits.pop_front_if(|(_, due_ms)| *due_ms <= ms) {
                rate.note_commit(now, Commit { latency: MS * (ms - sent_ms), sends: 1, bytes: 1000 });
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
        let beside = self.run(&seconds, sends);
        for (percent, factor) in [(50, 3), (99, 5)] {
            let ms = beside.percentile_ms(percent);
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
        |ms| if runtime::mix(u64::from(ms / 400)).is_multiple_of(4) { 25 } else { 2 },
        |ms| 4 + (runtime::mix(u64::from(ms / 70)) % 40) as u32,
        |ms| 4 + 200_u32.saturating_sub(ms % 1000),
        |ms| 2 + ms / 1000,
        |_| 40,
    ];
    for (number, disk) in disks.into_iter().enumerate() {
        for replay in [SLOW_CONSUMERS, FULL_CARD, FAST_CARD] {
            for (from_ms, end) in [(0, BEGIN + 10), (9000, 45)] {
                let latency_ms = |ms| if ms < from_ms { 2 } else { disk(ms) };
                let share = replay.share(BEGIN..end, &|ms| (ms % 5 == 0).then(|| latency_ms(ms)));
                assert!(share >= 0.8, "disk {number} from {from_ms} ms, {replay:?}: {share}");
            }
        }
    }
}

#[test]
fn sends_stay_fast_beside_a_replay_that_gets_most_of_the_card() {
    FULL_CARD.assert_serves_both(10..120, &|_| Some(4));
    FULL_CARD.assert_serves_both(10..45, &|_| Some(12));
    FULL_CARD.assert_serves_both(10..45, &|ms| (ms % 10 == 0).then_some(4));
    FULL_CARD.assert_serves_both(10..45, &|ms| Some(if ms % 1000 < 125 { 13 } else { 4 }));
    FAST_CARD.assert_serves_both(10..45, &|_| Some(2));
}

/// Heartbeats wait in the same queue, and the shortest election timeout is 150 ms by default.
#[test]
fn the_beginning_of_a_replay_causes_no_election() {
    for replay in [FULL_CARD, FAST_CARD] {
        let outcome = Replay { consumers: 4000, ..replay }.run(&(BEGIN..12), &|_| Some(4));
        assert!(outcome.percentile_ms(100) < 75, "{} ms", outcome.percentile_ms(100));
    }
}

#[test]
fn the_queue_that_producers_find_during_a_replay_does_not_become_the_usual_latency() {
    for consumers in [64, 400] {
        Replay { consumers, ..FULL_CARD }.assert_serves_both(18..30, &|ms| (ms > 10_000).then_some(4));
    }
}

#[test]
fn the_rate_follows_a_capacity_that_changes() {
    let falling = Replay { card: |ms| if ms < 10_000 { 200e6 } else { 50e6 }, ..FULL_CARD };
    falling.assert_serves_both(14..30, &|_| Some(4));
    let rising = Replay { card: |ms| if ms < 10_000 { 50e6 } else { 200e6 }, ..FULL_CARD };
    rising.assert_serves_both(14..30, &|_| Some(4));
}

#[test]
fn a_slow_period_that_has_ended_before_a_replay_is_not_the_usual_latency() {
    FULL_CARD.assert_serves_both(10..30, &|ms| Some(if (2000..3000).contains(&ms) { 200 } else { 4 }));
}

#[test]
fn a_latency_that_was_learned_in_a_slow_period_is_measured_again() {
    for slow_ms in [30, 500] {
        FULL_CARD.assert_serves_both(BEGIN + 33..55, &|ms| Some(if ms < 7000 { slow_ms } else { 4 }));
    }
}

#[test]
fn a_replay_without_sends_or_after_the_last_one_has_the_whole_card() {
    assert_eq!(FULL_CARD.run(&(10..20), &|_| None).responses as usize, 500_000_000 / RESPONSE_BYTES);
    assert!(FULL_CARD.share(BEGIN..15, &|ms| (ms % 500 == 0).then_some(4)) > 0.99);
    assert!(FULL_CARD.share(12..15, &|ms| (ms < 10_000).then_some(4)) > 0.99);
}

#[test]
fn a_new_leader_with_rare_sends_learns_their_latency_within_seconds() {
    let share =
        FAST_CARD.share(BEGIN + 6..BEGIN + 16, &|ms| (ms > BEGIN * 1000 && ms % 80 == 0).then_some(4));
    assert!(share > 0.8, "{share}");
}
