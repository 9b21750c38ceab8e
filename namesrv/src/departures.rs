//! Tracks how broker processes recently left the route table. `mqadmin doctor` needs this because a crashed process
//! cannot report it. No I/O.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use diagnostics::DepartedBroker;

/// The most addresses tracked.
const ADDRESSES_MAX: usize = 256;
/// The most dropouts (departures without unregistering) tracked per address.
const DROPOUTS_MAX: usize = 20;
/// How long a departure is reported. No planned stop takes longer: this is the limit of `handOverWaitTimeSeconds`.
const DEPARTURE_TTL: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DepartureReason {
    Unregistered,
    ConnectionClosed,
    Unresponsive,
}

impl DepartureReason {
    /// The reason, for the log.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Unregistered => "it unregistered",
            Self::ConnectionClosed => "its connection closed",
            Self::Unresponsive => "it was unresponsive for too long",
        }
    }
}

/// The departures, by address.
#[derive(Debug, Default)]
pub(crate) struct Departures(BTreeMap<String, DepartureHistory>);

#[derive(Debug)]
struct DepartureHistory {
    broker: String,
    last: (DepartureReason, Instant),
    /// When the process left without unregistering, latest first.
    dropouts: VecDeque<Instant>,
}

impl Departures {
    pub(crate) fn add(&mut self, broker: &str, address: &str, reason: DepartureReason, now: Instant) {
        let mut dropouts = self.0.remove(address).map(|known| known.dropouts).unwrap_or_default();
        if reason != DepartureReason::Unregistered {
            dropouts.push_front(now);
            dropouts.truncate(DROPOUTS_MAX);
        }
        if self.0.len() == ADDRESSES_MAX {
            let oldest = self.0.iter().min_by_key(|(_, known)| known.last.1).map(|(key, _)| key.clone());
            self.0.remove(&oldest.unwrap_or_default());
        }
        self.0.insert(
            address.to_owned(),
            DepartureHistory { broker: broker.to_owned(), last: (reason, now), dropouts },
        );
    }

    /// Removes the history of a broker name's processes.
    pub(crate) fn remove(&mut self, broker: &str) {
        self.0.retain(|_, known| known.broker != broker);
    }

    /// The addresses that have left within the last hour.
    pub(crate) fn recent(&self, now: Instant) -> BTreeMap<&str, DepartedBroker> {
        let ago_ms = |at: &Instant| {
            let ago = now.saturating_duration_since(*at);
            (ago < DEPARTURE_TTL).then_some(ago.as_millis() as i64)
        };
        let recent = self.0.iter().filter_map(
            |(address, DepartureHistory { broker, last: (reason, at), dropouts })| {
                let departed = DepartedBroker {
                    broker: broker.clone(),
                    unregistered_ago_ms: (*reason == DepartureReason::Unregistered).then_some(ago_ms(at)?),
                    dropouts_ago_ms: dropouts.iter().filter_map(ago_ms).collect(),
                };
                Some((address.as_str(), departed))
            },
        );
        recent.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unregistration_is_no_dropout_and_counts_until_the_next_one() {
        let (mut departures, start) = (Departures::default(), Instant::now());
        let mut leave = |reason, second| {
            let now = start + Duration::from_secs(second);
            departures.add("a", "h:1", reason, now);
            let departed = departures.recent(now).remove("h:1").unwrap();
            (departed.unregistered_ago_ms, departed.dropouts_ago_ms)
        };
        assert_eq!(leave(DepartureReason::ConnectionClosed, 0), (None, vec![0]));
        assert_eq!(leave(DepartureReason::Unregistered, 1), (Some(0), vec![1_000]));
        assert_eq!(leave(DepartureReason::Unresponsive, 3), (None, vec![0, 3_000]));
        assert!(departures.recent(start + DEPARTURE_TTL * 2).is_empty());
    }

    #[test]
    fn the_latest_addresses_and_dropouts_are_kept_up_to_their_limits() {
        let (mut departures, mut now) = (Departures::default(), Instant::now());
        for port in 0..ADDRESSES_MAX * 2 {
            now += Duration::from_millis(1);
            departures.add("a", "often:1", DepartureReason::ConnectionClosed, now);
            departures.add("b", &format!("once:{port}"), DepartureReason::ConnectionClosed, now);
        }
        let recent = departures.recent(now);
        assert_eq!((recent.len(), recent["often:1"].dropouts_ago_ms.len()), (ADDRESSES_MAX, DROPOUTS_MAX));
        assert!(!recent.contains_key("once:0"));
    }
}
