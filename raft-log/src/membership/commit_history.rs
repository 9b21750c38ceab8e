//! Tracks on a follower when it last had everything that its leader had committed. The leader's lag metric is gone when it is
//! needed most: after the leader is lost.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::status::Freshness;

/// Beyond this, every second sample is dropped, which can only overestimate the lag.
const SAMPLES_MAX: usize = 4096;
/// The longest lag, and the longest pause between heartbeats, of a member that counts as current.
const CURRENT_LAG_MAX: Duration = Duration::from_secs(1);

/// The commit indexes received from leaders, ascending, each with the last time at which it was the highest.
#[derive(Debug, Default)]
pub(crate) struct CommitHistory {
    samples: VecDeque<(u64, Instant)>,
    contact: Option<ContactPeriod>,
}

/// The latest run of leader messages without a long gap.
#[derive(Debug, Clone, Copy)]
struct ContactPeriod {
    first: Instant,
    last: Instant,
}

impl CommitHistory {
    /// Records a leader's commit index. A message queued behind entries may carry an older index than the heartbeats.
    pub(crate) fn record(&mut self, committed: u64, applied: Option<u64>, now: Instant) {
        let unbroken = self.contact.filter(|contact| now <= contact.last + CURRENT_LAG_MAX);
        self.contact =
            Some(ContactPeriod { first: unbroken.map_or(now, |contact| contact.first), last: now });
        let samples = &mut self.samples;
        match samples.back_mut() {
            Some((highest, _)) if *highest > committed => {}
            Some((highest, at)) if *highest == committed => *at = now,
            _ => samples.push_back((committed, now)),
        }
        while samples.get(1).is_some_and(|(index, _)| Some(*index) <= applied) {
            samples.pop_front();
        }
        if samples.len() > SAMPLES_MAX {
            *samples = samples.iter().copied().step_by(2).collect();
        }
    }

    /// The last time at which nothing after `applied` was committed; `None` if that was before the first message.
    pub(crate) fn caught_up_at(&self, applied: u64) -> Option<Instant> {
        self.samples.iter().take_while(|(index, _)| *index <= applied).last().map(|(_, at)| *at)
    }

    pub(crate) fn freshness(&self, applied: Option<u64>, now: Instant) -> Freshness {
        let Some(contact) = self.contact else { return Freshness::Unknown };
        let caught_up_at = applied.and_then(|applied| self.caught_up_at(applied));
        let was_current = |time: Instant| caught_up_at.is_some_and(|at| time <= at + CURRENT_LAG_MAX);
        if now > contact.last + CURRENT_LAG_MAX {
            return if was_current(contact.last) { Freshness::Disconnected } else { Freshness::Unknown };
        }
        // The first heartbeats after a pause may be as old as the pause, so they prove nothing.
        let is_proven = caught_up_at.is_some_and(|at| at >= contact.first + CURRENT_LAG_MAX);
        if is_proven && was_current(now) { Freshness::Current } else { Freshness::CatchingUp }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_as_old_as_the_last_message_whose_entries_it_has() {
        let (mut history, started_at) = (CommitHistory::default(), Instant::now());
        let at = |second| started_at + Duration::from_secs(second);
        for (committed, second) in [(10, 1), (10, 2), (20, 60), (15, 61), (30, 62)] {
            history.record(committed, Some(10), at(second));
        }
        let expected = [None, Some(at(2)), Some(at(2)), Some(at(60)), Some(at(62))];
        assert_eq!([9, 10, 19, 20, 30].map(|applied| history.caught_up_at(applied)), expected);
    }

    #[test]
    fn a_member_that_applies_nothing_keeps_few_samples_and_its_age() {
        let (mut history, started_at) = (CommitHistory::default(), Instant::now());
        (0..100_000)
            .for_each(|index| history.record(index, Some(0), started_at + Duration::from_millis(index)));
        assert!(history.samples.len() <= SAMPLES_MAX);
        assert_eq!(history.caught_up_at(0), Some(started_at));
    }

    #[test]
    fn a_member_is_current_only_while_steady_heartbeats_name_what_it_has_applied() {
        use Freshness::{CatchingUp, Current, Disconnected, Unknown};
        let mut history = CommitHistory::default();
        let started_at = Instant::now();
        for (ms, heartbeat, applied, expected) in [
            (0, None, 10, Unknown),
            (0, Some(10), 10, CatchingUp),
            (1_000, Some(10), 10, Current),
            (1_500, Some(20), 10, Current),
            (2_100, Some(20), 10, CatchingUp),
            (4_000, None, 10, Unknown),
            (4_000, None, 20, Disconnected),
            (9_000, Some(20), 20, CatchingUp),
            (10_000, Some(30), 20, CatchingUp),
            (10_000, None, 30, Current),
        ] {
            let now = started_at + Duration::from_millis(ms);
            heartbeat.into_iter().for_each(|committed| history.record(committed, Some(applied), now));
            assert_eq!(history.freshness(Some(applied), now), expected, "at {ms} ms");
        }
    }
}
