//! When a replica that `preferredLeaderIds` names is due to lead: rules without I/O.
//!
//! As in DLedger a leader keeps the leadership if it is preferred itself, and transfers it only to a replica that has nearly caught
//! up. After each attempt the leader waits, longer each time, so that a preferred replica that fails does not take the leadership and
//! lose it all day.

use std::time::{Duration, Instant};

use raft_log::{Role, Status};

/// A target that lacks more entries than this is not near. Under load a healthy replica lacks a few. DLedger allows 1,000.
const BEHIND_MAX: u64 = 64;
/// How long a target must have been near.
const NEAR_FOR: Duration = Duration::from_secs(5);
/// How long a leader waits after an attempt; twice as long after the next, up to the maximum.
const REST_MIN: Duration = Duration::from_secs(60);
const REST_MAX: Duration = Duration::from_secs(3_600);

/// The replicas that should lead, as the current leader sees them.
#[derive(Debug)]
pub(super) struct Preference {
    /// Most preferred first.
    wanted: Vec<u64>,
    /// The target that is near, and since when.
    near: Option<(u64, Instant)>,
    /// The time of the last attempt, and how long to wait after it.
    tried: Option<(Instant, Duration)>,
}

impl Preference {
    pub(super) fn new(wanted: Vec<u64>) -> Self {
        Self { wanted, near: None, tried: None }
    }

    /// The replica that should take over now, if this node leads and is not preferred itself.
    pub(super) fn target(&mut self, status: &Status, me: u64, now: Instant) -> Option<u64> {
        let leads = status.role == Role::Leader && status.ready;
        let near = if leads && !self.wanted.contains(&me) { self.nearest(status) } else { None };
        let since = |target| match self.near {
            Some((known, since)) if known == target => since,
            _ => now,
        };
        self.near = near.map(|target| (target, since(target)));
        let is_resting = self.tried.is_some_and(|(tried, rest)| now < tried + rest);
        let (target, since) = self.near?;
        (now >= since + NEAR_FOR && !is_resting).then_some(target)
    }

    /// The most preferred of the replicas that are near.
    fn nearest(&self, status: &Status) -> Option<u64> {
        let is_near = |wanted: &&u64| {
            let peer = status.peers.iter().find(|peer| peer.node == **wanted && peer.is_voter);
            let matched = peer.and_then(|peer| peer.matched);
            matched.is_some_and(|matched| matched + BEHIND_MAX >= status.last.unwrap_or(0))
        };
        self.wanted.iter().find(is_near).copied()
    }

    /// Notes an attempt. An attempt long after the previous one starts again with the shortest wait.
    pub(super) fn note_try(&mut self, now: Instant) {
        let rest = match self.tried {
            Some((tried, rest)) if now < tried + 2 * rest => (2 * rest).min(REST_MAX),
            _ => REST_MIN,
        };
        (self.tried, self.near) = (Some((now, rest)), None);
    }
}

#[cfg(test)]
mod tests {
    use raft_log::PeerStatus;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn status(leads: bool, matched: [Option<u64>; 3]) -> Status {
        let peer = |(node, matched): (usize, Option<u64>)| PeerStatus {
            node: node as u64,
            address: String::new(),
            is_voter: true,
            is_standby: false,
            matched,
            is_alive: None,
        };
        Status {
            role: if leads { Role::Leader } else { Role::Follower },
            term: 3,
            leader: Some(0),
            ready: leads,
            may_not_vote: false,
            outcast: None,
            committed: Some(1_000),
            applied: Some(1_000),
            applied_position: 0,
            last: Some(1_000),
            last_position: 0,
            first_position: 0,
            peers: matched.into_iter().enumerate().map(peer).collect(),
        }
    }

    fn all_near() -> Status {
        status(true, [Some(1_000), Some(1_000), Some(990)])
    }

    /// Checks once a second, and returns the second of the first target, and the target.
    fn watch(
        preference: &mut Preference,
        from: Instant,
        seconds: u32,
        status: &Status,
    ) -> Option<(u32, u64)> {
        (0..seconds).find_map(|second| Some((second, preference.target(status, 0, from + second * SECOND)?)))
    }

    #[test]
    fn the_most_wanted_that_has_been_near_for_a_while_is_to_lead() {
        let start = Instant::now();
        assert_eq!(watch(&mut Preference::new(vec![2, 1]), start, 60, &all_near()), Some((5, 2)));
        let second_is_near = status(true, [Some(1_000), Some(1_000), Some(900)]);
        assert_eq!(watch(&mut Preference::new(vec![2, 1]), start, 60, &second_is_near), Some((5, 1)));
        let nobody_is = status(true, [Some(1_000), Some(1_000), None]);
        assert_eq!(watch(&mut Preference::new(vec![2]), start, 60, &nobody_is), None);
    }

    #[test]
    fn a_replica_that_fell_behind_begins_anew() {
        let (start, mut preference) = (Instant::now(), Preference::new(vec![2]));
        assert_eq!(watch(&mut preference, start, 4, &all_near()), None);
        let far = status(true, [Some(1_000), Some(1_000), Some(500)]);
        assert_eq!(preference.target(&far, 0, start + 4 * SECOND), None);
        assert_eq!(watch(&mut preference, start + 5 * SECOND, 60, &all_near()), Some((5, 2)));
    }

    #[test]
    fn a_leader_that_is_preferred_itself_and_a_follower_do_nothing() {
        let start = Instant::now();
        assert_eq!(watch(&mut Preference::new(vec![2, 0]), start, 60, &all_near()), None);
        let follower = status(false, [None, None, None]);
        assert_eq!(watch(&mut Preference::new(vec![2]), start, 60, &follower), None);
    }

    #[test]
    fn a_lead_that_comes_back_again_and_again_is_offered_ever_more_seldom() {
        let (mut now, mut preference) = (Instant::now(), Preference::new(vec![2]));
        let mut waits = Vec::new();
        for _ in 0..8 {
            let (seconds, _) = watch(&mut preference, now, 10_000, &all_near()).expect("offered");
            waits.push(seconds);
            now += seconds * SECOND;
            preference.note_try(now);
        }
        assert_eq!(waits, [5, 60, 120, 240, 480, 960, 1_920, 3_600]);
        // After a day the attempts begin anew.
        now += 24 * 3_600 * SECOND;
        assert_eq!(watch(&mut preference, now, 60, &all_near()), Some((5, 2)));
        preference.note_try(now + 5 * SECOND);
        assert_eq!(watch(&mut preference, now + 5 * SECOND, 100, &all_near()), Some((60, 2)));
    }
}
