//! The broker names to probe, and the outcomes of the attempts.
//!
//! Invariant: a broker name that an operator has closed to producers gets no message, so that `mqadmin drainBroker` sees
//! it go idle. A name that vanishes while open is probed, and fails, for as long as the *checkups* (periodic runs of
//! `mqadmin doctor`'s rules) report it as down.

use std::collections::BTreeMap;
use std::mem::{Discriminant, discriminant};
use std::time::Duration;

use protocol::perm;
use runtime::Histogram;
use serde::Serialize;
use trireme_client::{MASTER_ID, TopicRouteData};

use crate::monitor::{ChartPoint, TimeSeries};

/// The buckets of the latency histogram.
const BOUNDS_US: &[u64] =
    &[1_000, 2_000, 5_000, 10_000, 20_000, 30_000, 50_000, 100_000, 250_000, 500_000, 1_000_000];
/// A checkup that starts this long after a broker name was last in a route can tell whether it is lost or was removed.
const LOSS_DETECTION_DELAY_MS: i64 = 30_000;
/// After a denial, this many consecutive failures count as an outage rather than as slow denials.
const FAILURES_AFTER_DENIAL: u32 = 5;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ProbeOutcome {
    /// The message came back after this time.
    Success(Duration),
    /// The message came back over remoting after this time, and gRPC is not measured for this reason.
    RemotingOnly(Duration, String),
    Failure(String),
    /// The broker denied the console's user, as during a password rotation. This says nothing about availability.
    Denied(String),
    /// The gRPC endpoint failed, and has not served this console yet. It may be turned off, so this is no outage.
    NotYetServed(String),
}

/// The probe's statistics for all broker names.
#[derive(Debug, Default)]
pub(crate) struct ProbeResults {
    brokers: BTreeMap<String, BrokerProbeStats>,
    /// Per round: the slowest success in milliseconds, and the number of failures.
    rounds: TimeSeries,
}

#[derive(Debug)]
pub(crate) struct BrokerProbeStats {
    pub cluster: String,
    pub attempts: u64,
    pub failures: u64,
    /// The latencies of successful attempts.
    pub latencies: Histogram,
    is_open: bool,
    /// When it was last in a route, in Unix milliseconds.
    listed_at_ms: i64,
    /// Why the last attempt failed or was denied.
    problem: Option<String>,
    /// The variant of the last attempt's outcome. Each change is logged, so a lasting problem hides no outage.
    last_kind: Discriminant<ProbeOutcome>,
    /// The consecutive failures since a denial. The first few are ignored: no attempt can succeed while denied, so one
    /// timeout would look like a total outage.
    failures_since_denial: Option<u32>,
}

/// The results as the overview shows them.
#[derive(Debug, Serialize)]
pub(crate) struct Availability {
    brokers: Vec<BrokerAvailability>,
    points: Vec<ChartPoint>,
}

#[derive(Debug, Serialize)]
struct BrokerAvailability {
    name: String,
    is_open: bool,
    is_denied: bool,
    attempts: u64,
    failures: u64,
    problem: Option<String>,
}

impl ProbeOutcome {
    pub(super) fn from_error(problem: String, is_denial: bool) -> Self {
        if is_denial { Self::Denied(problem) } else { Self::Failure(problem) }
    }

    /// Combines this outcome over remoting with that over gRPC. A problem names its protocol.
    pub(super) fn with_grpc(self, grpc: Self) -> Self {
        use ProbeOutcome::{Denied, Failure, NotYetServed, RemotingOnly, Success};
        match (self, grpc) {
            // The endpoint delays the calls of a denied user, so their timeout is no outage.
            (Denied(problem), _) => Denied(problem),
            (Failure(remoting), Failure(grpc)) => Failure(format!("remoting: {remoting}; gRPC: {grpc}")),
            (Failure(problem), _) => Failure(format!("remoting: {problem}")),
            (_, Failure(problem)) => Failure(format!("gRPC: {problem}")),
            (Success(remoting), Success(grpc)) => Success(remoting.max(grpc)),
            // Count the success: if only the failures were counted, a short outage would look like a total one.
            (Success(elapsed), Denied(problem) | NotYetServed(problem)) => {
                RemotingOnly(elapsed, format!("gRPC is not measured: {problem}"))
            }
            (outcome @ (RemotingOnly(..) | NotYetServed(_)), _) | (_, outcome @ RemotingOnly(..)) => outcome,
        }
    }
}

impl ProbeResults {
    /// The broker names, with their counts.
    pub fn brokers(&self) -> &BTreeMap<String, BrokerProbeStats> {
        &self.brokers
    }

    /// `None` if the probe is off, or knows no broker.
    pub fn availability(&self) -> Option<Availability> {
        let brokers = self.brokers.iter().map(|(name, stats)| BrokerAvailability {
            name: name.clone(),
            is_open: stats.is_open,
            is_denied: stats.failures_since_denial.is_some(),
            attempts: stats.attempts,
            failures: stats.failures,
            problem: stats.problem.clone(),
        });
        (!self.brokers.is_empty())
            .then(|| Availability { brokers: brokers.collect(), points: self.rounds.fine_points() })
    }

    /// The broker names to probe now, each with its cluster.
    pub(super) fn targets(&self) -> Vec<(String, String)> {
        let open = self.brokers.iter().filter(|(_, stats)| stats.is_open);
        open.map(|(name, stats)| (name.clone(), stats.cluster.clone())).collect()
    }

    /// Updates the broker names from the route of a topic that every broker has.
    pub(super) fn record_route(&mut self, route: &TopicRouteData, now: i64) {
        let permissions = route.queue_datas.iter().map(|queues| (&queues.broker_name, queues.perm));
        let permissions = BTreeMap::from_iter(permissions);
        for broker in &route.broker_datas {
            let is_writable = permissions.get(&broker.broker_name).is_some_and(|own| perm::is_writable(*own));
            let new = || BrokerProbeStats::new(&broker.cluster, is_writable);
            let stats = self.brokers.entry(broker.broker_name.clone()).or_insert_with(new);
            stats.listed_at_ms = now;
            // A name server may drop the write permission of a name without a master. That does not mean an operator
            // closed it.
            if broker.broker_addrs.contains_key(&MASTER_ID) {
                stats.is_open = is_writable;
            }
        }
    }

    /// Adds the broker names (with their clusters) that a checkup found down, and drops those that an operator removed.
    pub(super) fn record_lost(&mut self, lost: &BTreeMap<&str, &str>, checked_at: i64) {
        self.brokers.retain(|name, stats| {
            checked_at < stats.listed_at_ms + LOSS_DETECTION_DELAY_MS || lost.contains_key(&**name)
        });
        for (name, cluster) in lost {
            self.brokers.entry((*name).to_owned()).or_insert_with(|| BrokerProbeStats::new(cluster, true));
        }
    }

    /// Records the outcomes, by broker name, of the attempts that started at `at`.
    pub(super) fn record_round(
        &mut self,
        at: i64,
        outcomes: impl IntoIterator<Item = (String, ProbeOutcome)>,
    ) {
        let mut round = ChartPoint(at, ChartPoint::UNKNOWN, 0.0);
        for (broker, outcome) in outcomes {
            let Some(stats) = self.brokers.get_mut(&broker) else { continue };
            if let (ProbeOutcome::Failure(_), Some(failures)) = (&outcome, &mut stats.failures_since_denial) {
                *failures += 1;
                if *failures < FAILURES_AFTER_DENIAL {
                    continue;
                }
            }
            match outcome {
                ProbeOutcome::Success(elapsed) | ProbeOutcome::RemotingOnly(elapsed, _) => {
                    round.1 = round.1.max(elapsed.as_secs_f32() * 1_000.0);
                }
                ProbeOutcome::Failure(_) => round.2 += 1.0,
                ProbeOutcome::Denied(_) | ProbeOutcome::NotYetServed(_) => {}
            }
            stats.record(&broker, outcome);
        }
        self.rounds.add(round);
    }
}

impl BrokerProbeStats {
    fn new(cluster: &str, is_open: bool) -> Self {
        let (cluster, latencies) = (cluster.to_owned(), Histogram::new(BOUNDS_US));
        Self {
            cluster,
            attempts: 0,
            failures: 0,
            latencies,
            is_open,
            listed_at_ms: 0,
            problem: None,
            last_kind: discriminant(&ProbeOutcome::Success(Duration::ZERO)),
            failures_since_denial: None,
        }
    }

    fn record(&mut self, broker: &str, outcome: ProbeOutcome) {
        self.failures_since_denial = matches!(outcome, ProbeOutcome::Denied(_)).then_some(0);
        let kind = discriminant(&outcome);
        let is_remoting_only = matches!(outcome, ProbeOutcome::RemotingOnly(..));
        let problem = match outcome {
            ProbeOutcome::Success(elapsed) => {
                self.attempts += 1;
                self.latencies.record(elapsed);
                None
            }
            ProbeOutcome::RemotingOnly(elapsed, problem) => {
                self.attempts += 1;
                self.latencies.record(elapsed);
                Some(problem)
            }
            ProbeOutcome::Failure(problem) => {
                self.attempts += 1;
                self.failures += 1;
                Some(problem)
            }
            ProbeOutcome::Denied(problem) | ProbeOutcome::NotYetServed(problem) => Some(problem),
        };
        match &problem {
            _ if kind == self.last_kind => {}
            Some(problem) if is_remoting_only => {
                tracing::warn!(broker, %problem, "the probe covers only remoting")
            }
            Some(problem) => tracing::warn!(broker, %problem, "the probe fails"),
            None => tracing::info!(broker, "the probe succeeds again"),
        }
        self.last_kind = kind;
        self.problem = problem;
    }
}

#[cfg(test)]
mod tests {
    use trireme_client::{BrokerData, QueueData};

    use super::*;

    /// A route with these broker names, each with its permission and the id of its only process.
    fn route(brokers: &[(&str, i32, i64)]) -> TopicRouteData {
        let mut route = TopicRouteData::default();
        for &(name, perm, id) in brokers {
            let broker_name = name.to_owned();
            route.queue_datas.push(QueueData {
                broker_name: broker_name.clone(),
                perm,
                ..QueueData::default()
            });
            let broker_addrs = [(id, format!("{name}:1"))].into();
            route.broker_datas.push(BrokerData { broker_name, broker_addrs, ..BrokerData::default() });
        }
        route
    }

    fn targets(results: &ProbeResults) -> Vec<String> {
        results.targets().into_iter().map(|(name, _)| name).collect()
    }

    #[test]
    fn a_closed_name_is_left_alone_and_one_without_a_master_is_not() {
        let mut results = ProbeResults::default();
        results.record_route(&route(&[("a", 6, 0), ("b", 6, 0), ("c", 4, 0)]), 1_000);
        assert_eq!(targets(&results), ["a", "b"]);
        results.record_route(&route(&[("a", 4, 0), ("b", 4, 1), ("c", 6, 0)]), 2_000);
        assert_eq!(targets(&results), ["b", "c"]);
    }

    #[test]
    fn a_name_that_vanishes_is_probed_until_a_checkup_no_longer_reports_it_lost() {
        let mut results = ProbeResults::default();
        results.record_route(&route(&[("open", 6, 0), ("retired", 4, 0)]), 100_000);
        results.record_lost(&BTreeMap::new(), 101_000);
        assert_eq!(targets(&results), ["open"]);
        results.record_lost(&[("open", "C"), ("retired", "C"), ("unseen", "C")].into(), 200_000);
        assert_eq!(targets(&results), ["open", "unseen"]);
        results.record_lost(&BTreeMap::new(), 300_000);
        assert!(results.availability().is_none());
    }

    #[test]
    fn a_denial_is_shown_and_counts_neither_as_a_success_nor_as_a_failure() {
        let mut results = ProbeResults::default();
        results.record_route(&route(&[("a", 6, 0)]), 0);
        let success = ProbeOutcome::Success(Duration::from_millis(250));
        let outcomes =
            [success, ProbeOutcome::Failure("down".to_owned()), ProbeOutcome::Denied("who?".to_owned())];
        for (at, outcome) in (1..).zip(outcomes) {
            results.record_round(at, [("a".to_owned(), outcome)]);
        }
        let expected = serde_json::json!({
            "brokers": [{"name": "a", "is_open": true, "is_denied": true, "attempts": 2, "failures": 1, "problem": "who?"}],
            "points": [[1, 250.0, 0.0], [2, null, 1.0], [3, null, 0.0]],
        });
        assert_eq!(serde_json::json!(results.availability()), expected);
    }

    #[test]
    fn an_attempt_fails_if_either_protocol_fails_and_names_that_protocol() {
        use ProbeOutcome::{Denied, Failure, NotYetServed, RemotingOnly, Success};
        let ms = Duration::from_millis;
        let failure = |text: &str| Failure(text.to_owned());
        let denied = || Denied("who?".to_owned());
        let not_yet_served = || NotYetServed("off".to_owned());
        for (remoting, grpc, expected) in [
            (Success(ms(2)), Success(ms(5)), Success(ms(5))),
            (Success(ms(2)), failure("down"), failure("gRPC: down")),
            (failure("down"), Success(ms(5)), failure("remoting: down")),
            (failure("down"), failure("slow"), failure("remoting: down; gRPC: slow")),
            (failure("down"), denied(), failure("remoting: down")),
            (denied(), failure("slow"), denied()),
            (Success(ms(2)), denied(), RemotingOnly(ms(2), "gRPC is not measured: who?".to_owned())),
            (failure("down"), not_yet_served(), failure("remoting: down")),
            (Success(ms(2)), not_yet_served(), RemotingOnly(ms(2), "gRPC is not measured: off".to_owned())),
        ] {
            assert_eq!(remoting.with_grpc(grpc), expected);
        }
    }

    #[test]
    fn a_timeout_between_denials_is_no_outage_and_a_series_of_failures_is() {
        let mut results = ProbeResults::default();
        results.record_route(&route(&[("a", 6, 0)]), 0);
        let mut counts_after = |outcome| {
            results.record_round(1, [("a".to_owned(), outcome)]);
            (results.brokers["a"].attempts, results.brokers["a"].failures)
        };
        assert_eq!(counts_after(ProbeOutcome::Denied("who?".to_owned())), (0, 0));
        assert_eq!(counts_after(ProbeOutcome::Failure("slow".to_owned())), (0, 0));
        assert_eq!(counts_after(ProbeOutcome::Success(Duration::ZERO)), (1, 0));
        assert_eq!(counts_after(ProbeOutcome::Failure("down".to_owned())), (2, 1));
        counts_after(ProbeOutcome::Denied("who?".to_owned()));
        let failures = [(); 6].map(|()| counts_after(ProbeOutcome::Failure("down".to_owned())).1);
        assert_eq!(failures, [1, 1, 1, 1, 2, 3]);
    }
}
