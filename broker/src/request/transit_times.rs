//! Detects forwarded requests that were delayed in transit to the leader.
//!
//! During a partition, TCP buffers what was sent and delivers it later; the client may meanwhile have sent a newer
//! request to another broker. The offset between two processes' clocks changes slowly, so a request is late if its
//! apparent transit time exceeds the fastest on its connection. If all are late for a while, a clock has changed.

use std::collections::HashMap;
use std::time::Instant;

use parking_lot::Mutex;
use protocol::{RemotingCommand, trireme_fields};

/// A request that takes this much longer than the fastest one may have been overtaken by others from its client.
const LATE_MS: u64 = 200;
/// The client of a request that is this late no longer waits, and may have sent it again.
const TOO_LATE_MS: u64 = 2_000;

/// Delayed requests arrive in one burst when the link recovers. So lateness that lasts this long means that a clock has
/// changed.
const CLOCK_CHANGED_MS: i64 = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeliness {
    OnTime,
    Late,
    TooLate,
}

/// The transit times of forwarded requests. The follower stamps them, and the leader classifies them.
#[derive(Debug)]
pub(super) struct TransitTimes {
    /// The origin of this process's timestamps.
    epoch: Instant,
    connections: Mutex<HashMap<u64, ConnectionTransit>>,
}

/// The transit times of one connection, in milliseconds, including the clock offset.
#[derive(Debug)]
struct ConnectionTransit {
    fastest: i64,
    /// Since when all requests have been late, and the shortest transit time among them.
    late: Option<(i64, i64)>,
}

impl TransitTimes {
    pub(super) fn new(now: Instant) -> Self {
        Self { epoch: now, connections: Mutex::default() }
    }

    pub(super) fn stamp(&self, command: &mut RemotingCommand, now: Instant) {
        command.ext_fields.insert_i64(trireme_fields::SENT_AT_MS, self.ms(now));
    }

    pub(super) fn classify(&self, connection: u64, command: &RemotingCommand, now: Instant) -> Timeliness {
        let sent_at =
            command.ext_fields.get(trireme_fields::SENT_AT_MS).and_then(|time| time.parse::<i64>().ok());
        let Some(sent_at) = sent_at else { return Timeliness::OnTime };
        let now = self.ms(now);
        let transit_ms = now.saturating_sub(sent_at);
        let mut connections = self.connections.lock();
        let ConnectionTransit { fastest, late } =
            connections.entry(connection).or_insert(ConnectionTransit { fastest: transit_ms, late: None });
        *fastest = transit_ms.min(*fastest);
        let timeliness = match transit_ms.abs_diff(*fastest) {
            TOO_LATE_MS.. => Timeliness::TooLate,
            LATE_MS.. => Timeliness::Late,
            _ => {
                *late = None;
                return Timeliness::OnTime;
            }
        };
        let (since, fastest_late) = late.get_or_insert((now, transit_ms));
        *fastest_late = transit_ms.min(*fastest_late);
        if now.saturating_sub(*since) >= CLOCK_CHANGED_MS {
            *fastest = *fastest_late;
            *late = None;
        }
        timeliness
    }

    pub(super) fn remove(&self, connection: u64) {
        self.connections.lock().remove(&connection);
    }

    fn ms(&self, now: Instant) -> i64 {
        i64::try_from(now.saturating_duration_since(self.epoch).as_millis()).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use protocol::RequestCode;

    use super::*;

    #[test]
    fn a_forwarded_request_is_late_if_it_travels_longer_than_usual_for_its_connection() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        // The leader's process is ten seconds older.
        let (leader, follower) = (TransitTimes::new(at(0)), TransitTimes::new(at(10_000)));
        let timeliness = |sent, arrived| {
            let mut command = RemotingCommand::request(RequestCode::UpdateConsumerOffset);
            follower.stamp(&mut command, at(sent));
            leader.classify(7, &command, at(arrived))
        };
        assert_eq!(timeliness(11_000, 11_005), Timeliness::OnTime, "the first one");
        assert_eq!(timeliness(12_000, 12_001), Timeliness::OnTime);
        assert_eq!(timeliness(13_000, 13_150), Timeliness::OnTime);
        let after_a_cut = [14_000, 19_000, 19_999].map(|sent| timeliness(sent, 20_000));
        assert_eq!(after_a_cut, [Timeliness::TooLate, Timeliness::Late, Timeliness::OnTime]);
        // The follower's machine slept for a minute, and its clock too.
        let after_sleep = [0, 500, 1_000, 1_500].map(|ms| timeliness(30_000 + ms, 90_000 + ms));
        assert_eq!(after_sleep[..3], [Timeliness::TooLate; 3]);
        assert_eq!(after_sleep[3], Timeliness::OnTime);
        // A clock that is slow by a thousandth.
        for second in 100..2_000 {
            assert_ne!(timeliness(second * 999, second * 1_000 + 60_000), Timeliness::TooLate);
        }
        leader.remove(7);
        assert_eq!(timeliness(21_000, 3_000_000), Timeliness::OnTime, "another connection");
        let unmarked = RemotingCommand::request(RequestCode::UpdateConsumerOffset);
        assert_eq!(
            leader.classify(7, &unmarked, at(4_000_000)),
            Timeliness::OnTime,
            "an older release forwards it"
        );
    }
}
