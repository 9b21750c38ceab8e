//! When a replica that `preferredLeaderIds` names is due to lead.
//!
//! As in DLedger a leader keeps the leadership if it is preferred itself, and transfers it only to a replica that has nearly caught
//! up. After each attempt the leader waits, longer each time, so that a preferred replica that fails does not take the leadership and
//! lose it all day.

use std::time::{Duration, Instant};

/// A target that lacks more entries than this is not near. Under load a healthy replica lacks a few. DLedger allows 1,000.
pub(crate) const NEAR_ENTRIES_MAX: u64 = 64;
/// How long a target must have been near.
const NEAR_FOR: Duration = Duration::from_secs(5);
/// How long a leader waits after an attempt; twice as long after the next, up to the maximum.
const REST_MIN: Duration = Duration::from_secs(60);
const REST_MAX: Duration = Duration::from_secs(3_600);

/// The replicas that should lead, as the current leader sees them.
#[derive(Debug)]
pub struct Preference {
    /// Most preferred first.
    wanted: Vec<u64>,
    /// The target that is near, and since when.
    near: Option<(u64, Instant)>,
    /// The time of the last attempt, and how long to wait after it.
    tried: Option<(Instant, Duration)>,
}

impl Preference {
    /// `wanted` begins with the most preferred replica.
    pub fn new(wanted: Vec<u64>) -> Self {
        Self { wanted, near: None, tried: None }
    }

    /// The replica that should take over from `me` now. `lacks` says how many entries a voter lacks, if `me` leads and knows it.
    pub fn target(&mut self, me: u64, lacks: impl Fn(u64) -> Option<u64>, now: Instant) -> Option<u64> {
        let is_near = |node: &u64| lacks(*node).is_some_and(|entries| entries <= NEAR_ENTRIES_MAX);
        let near = self.wanted.iter().copied().find(is_near).filter(|_| !self.wanted.contains(&me));
        let since = |target| match self.near {
            Some((known, since)) if known == target => since,
            _ => now,
        };
        self.near = near.map(|target| (target, since(target)));
        let is_resting = self.tried.is_some_and(|(tried, rest)| now < tried + rest);
        let (target, since) = self.near?;
        (now >= since + NEAR_FOR && !is_resting).then_some(target)
    }

    /// Notes an attempt. An attempt long after the previous one starts again with the shortest wait.
    pub fn note_try(&mut self, now: Instant) {
        let rest = match self.tried {
            Some((tried, rest)) if now < tried + 2 * rest => (2 * rest).min(REST_MAX),
            _ => REST_MIN,
        };
        (self.tried, self.near) = (Some((now, rest)), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// How many entries each of three voters lacks.
    type Lacks = [Option<u64>; 3];

    const ALL_NEAR: Lacks = [Some(0), Some(0), Some(10)];

    /// Checks once a second, and returns the second of the first target, and the target.
    fn watch(preference: &mut Preference, from: Instant, seconds: u32, lacks: Lacks) -> Option<(u32, u64)> {
        let lacks = |node: u64| lacks[node as usize];
        (0..seconds).find_map(|second| Some((second, preference.target(0, lacks, from + second * SECOND)?)))
    }

    #[test]
    fn the_most_wanted_that_has_been_near_for_a_while_is_to_lead() {
        let start = Instant::now();
        assert_eq!(watch(&mut Preference::new(vec![2, 1]), start, 60, ALL_NEAR), Some((5, 2)));
        let second_is_near = [Some(0), Some(0), Some(100)];
        assert_eq!(watch(&mut Preference::new(vec![2, 1]), start, 60, second_is_near), Some((5, 1)));
        let nobody_is = [Some(0), Some(0), None];
        assert_eq!(watch(&mut Preference::new(vec![2]), start, 60, nobody_is), None);
    }

    #[test]
    fn a_replica_that_fell_behind_begins_anew() {
        let (start, mut preference) = (Instant::now(), Preference::new(vec![2]));
        assert_eq!(watch(&mut preference, start, 4, ALL_NEAR), None);
        assert_eq!(preference.target(0, |_| Some(500), start + 4 * SECOND), None);
        assert_eq!(watch(&mut preference, start + 5 * SECOND, 60, ALL_NEAR), Some((5, 2)));
    }

    #[test]
    fn a_leader_that_is_preferred_itself_and_a_follower_do_nothing() {
        let start = Instant::now();
        assert_eq!(watch(&mut Preference::new(vec![2, 0]), start, 60, ALL_NEAR), None);
        let follower = [None; 3];
        assert_eq!(watch(&mut Preference::new(vec![2]), start, 60, follower), None);
    }

    #[test]
    fn a_lead_that_comes_back_again_and_again_is_offered_ever_more_seldom() {
        let (mut now, mut preference) = (Instant::now(), Preference::new(vec![2]));
        let mut waits = Vec::new();
        for _ in 0..8 {
            let (seconds, _) = watch(&mut preference, now, 10_000, ALL_NEAR).expect("offered");
            waits.push(seconds);
            now += seconds * SECOND;
            preference.note_try(now);
        }
        assert_eq!(waits, [5, 60, 120, 240, 480, 960, 1_920, 3_600]);
        // After a day the attempts begin anew.
        now += 24 * 3_600 * SECOND;
        assert_eq!(watch(&mut preference, now, 60, ALL_NEAR), Some((5, 2)));
        preference.note_try(now + 5 * SECOND);
        assert_eq!(watch(&mut preference, now + 5 * SECOND, 100, ALL_NEAR), Some((60, 2)));
    }
}
