//! The transaction checks that a leader queues until producers have capacity, and the producers connected to its
//! followers. No I/O; time is an argument.
//!
//! The body of TAKE_TRANSACTION_CHECKS has a line for each [`CheckOffer`].

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::check_backlog::CheckBacklog;
use super::check_schedule::DueCheck;
use crate::clients::Client;
use crate::produce::{ClientHash, OriginMatch, ProducerOrigin};

/// The most groups and producers at followers for which checks are kept.
const RECIPIENTS_MAX: usize = 10_000;
/// How long a follower's producers count as connected after its last fetch. A follower fetches every second.
const OFFER_TTL: Duration = Duration::from_secs(5);
const SEPARATOR: char = '\u{1}';
/// The client id of every RocketMQ proxy. Source: RocketMQ `ClusterTransactionService.TRANS_HEARTBEAT_CLIENT_ID`.
const PROXY_ID: &str = "rmq-proxy-producer-client";

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct CheckRecipient {
    pub(super) group: Box<str>,
    /// `None` for any producer of the group.
    pub(super) producer: Option<ProducerOrigin>,
}

impl CheckRecipient {
    pub(super) fn new(group: &str, producer: Option<ProducerOrigin>) -> Self {
        Self { group: group.into(), producer }
    }
}

/// A group or a producer that a follower can send checks to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CheckOffer {
    pub(super) recipient: CheckRecipient,
    /// The user of that producer.
    pub(super) user: Arc<str>,
    /// Whether it can accept a batch of checks now.
    pub(super) has_capacity: bool,
}

impl CheckOffer {
    pub(super) fn for_group(group: &str) -> Self {
        Self { recipient: CheckRecipient::new(group, None), user: "".into(), has_capacity: true }
    }

    pub(super) fn parse(line: &str) -> Self {
        let parse_producer = || {
            let mut parts = line.split(SEPARATOR);
            let group = parts.next()?.into();
            let client = Some(ClientHash::parse(parts.next()?)?);
            let producer = Some(ProducerOrigin { client, address: parts.next()?.parse().ok()? });
            let has_capacity = parts.next()?.parse().ok()?;
            Some(Self {
                recipient: CheckRecipient { group, producer },
                has_capacity,
                user: parts.next()?.into(),
            })
        };
        parse_producer().unwrap_or_else(|| Self::for_group(line))
    }
}

impl Display for CheckOffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { recipient: CheckRecipient { group, producer }, user, has_capacity } = self;
        match producer {
            Some(ProducerOrigin { client: Some(client), address }) => {
                write!(
                    f,
                    "{group}{SEPARATOR}{client}{SEPARATOR}{address}{SEPARATOR}{has_capacity}{SEPARATOR}{user}"
                )
            }
            _ => f.write_str(group),
        }
    }
}

#[derive(Debug)]
struct FollowerFetch {
    at: Instant,
    /// The follower's producers with their users, by group.
    producers: HashMap<Box<str>, Vec<(ProducerOrigin, Arc<str>)>>,
}

/// A leader's check backlogs, and its followers' last fetches.
#[derive(Debug, Default)]
pub(super) struct PendingChecks {
    pub(super) backlogs: HashMap<CheckRecipient, CheckBacklog>,
    /// By the follower's connection id.
    fetches: BTreeMap<u64, FollowerFetch>,
}

impl PendingChecks {
    /// Replaces the producers of a follower. The checks of producers that have left are dropped until the next round.
    pub(super) fn record_fetch(&mut self, follower: u64, offers: &[CheckOffer], now: Instant) {
        let mut fetch = FollowerFetch { at: now, producers: HashMap::new() };
        for CheckOffer { recipient: CheckRecipient { group, producer }, user, .. } in offers {
            if let Some(producer) = producer {
                fetch.producers.entry(group.clone()).or_default().push((*producer, user.clone()));
            }
        }
        self.fetches.insert(follower, fetch);
        self.fetches.retain(|_, fetch| now < fetch.at + OFFER_TTL);
        let producers = self.fetches.values().flat_map(|fetch| fetch.producers.values().flatten());
        let offered: HashSet<&ProducerOrigin> = producers.map(|(producer, _)| producer).collect();
        self.backlogs.retain(|recipient, backlog| {
            backlog.local_client.is_some() || recipient.producer.is_none_or(|one| offered.contains(&one))
        });
    }

    /// The producers of a group at followers, with their users, in the order of their addresses.
    pub(super) fn producers(&self, group: &str, now: Instant) -> Vec<(ProducerOrigin, Arc<str>)> {
        let recent = self.fetches.values().filter(|fetch| now < fetch.at + OFFER_TTL);
        let mut producers =
            Vec::from_iter(recent.filter_map(|fetch| fetch.producers.get(group)).flatten().cloned());
        producers.sort_unstable_by_key(|(producer, _)| producer.address);
        producers
    }

    /// Queues a check until its producer has capacity. `local_client` is the producer, if connected to the leader.
    /// `is_grpc_sender` says whether a gRPC client sent the half message.
    pub(super) fn enqueue(
        &mut self,
        recipient: CheckRecipient,
        local_client: Option<Client>,
        due: DueCheck,
        is_grpc_sender: bool,
    ) {
        if local_client.is_some()
            || self.backlogs.len() < RECIPIENTS_MAX
            || self.backlogs.contains_key(&recipient)
        {
            let backlog = self.backlogs.entry(recipient).or_default();
            // The leader does not see the protocol of a client behind a proxy or a follower.
            let direct = local_client.as_ref().filter(|client| &*client.client_id != PROXY_ID);
            backlog.is_grpc = direct.map_or(is_grpc_sender, |client| !client.channel.rebalances());
            backlog.local_client = local_client;
            backlog.add(due);
        }
    }

    /// Puts back a check that was taken but not sent.
    pub(super) fn requeue(&mut self, recipient: &CheckRecipient, due: DueCheck) {
        if let Some(backlog) = self.backlogs.get_mut(recipient) {
            backlog.add(due);
        }
    }

    pub(super) fn take_next(&mut self, recipient: &CheckRecipient) -> Option<DueCheck> {
        self.backlogs.get_mut(recipient)?.take_next()
    }

    /// Frees capacity on all connections of the producer that responded: they share one queue in the client.
    pub(super) fn record_response(&mut self, group: &str, checker: &ProducerOrigin, half: u64, now: Instant) {
        let mut backlogs = Vec::from_iter(self.backlogs.iter_mut().filter(|(to, _)| *to.group == *group));
        let mut in_flight = Vec::from_iter(
            backlogs.iter().filter_map(|(to, backlog)| Some((to.producer, backlog.sent_at(half)?))),
        );
        // Another producer of the group may have received the same check.
        let match_level =
            |producer: &Option<ProducerOrigin>| producer.map(|producer| checker.match_level(&producer));
        let closest = in_flight.iter().map(|(producer, _)| match_level(producer)).max();
        in_flight.retain(|(producer, _)| Some(match_level(producer)) == closest);
        backlogs.retain(|(to, _)| {
            let mut known = in_flight.iter().map(|(producer, _)| *producer).chain([Some(*checker)]);
            known.any(|producer| is_same_producer(producer, to.producer))
        });
        let sent_at = in_flight.iter().map(|(_, at)| *at).min();
        if sent_at.is_some() || backlogs.iter_mut().any(|(_, backlog)| backlog.take_overdue()) {
            backlogs.into_iter().for_each(|(_, backlog)| backlog.record_response(half, sent_at, now));
        }
    }
}

/// Whether two connections lead to one producer. `None` stands for the checks that any producer of the group may get.
fn is_same_producer(one: Option<ProducerOrigin>, other: Option<ProducerOrigin>) -> bool {
    let (Some(one), Some(other)) = (one, other) else { return one == other };
    let is_other_proxy =
        one.client == Some(ClientHash::new(PROXY_ID)) && one.address.ip() != other.address.ip();
    one.match_level(&other) >= OriginMatch::SameConnection && !is_other_proxy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_at_a_follower_counts_until_it_leaves_or_the_follower_stops_fetching() {
        let origin =
            ProducerOrigin { client: Some(ClientHash::new("shop")), address: "[::1]:7".parse().unwrap() };
        let recipient = CheckRecipient { group: "PG".into(), producer: Some(origin) };
        let offers = [
            CheckOffer { recipient: recipient.clone(), user: "u".into(), has_capacity: false },
            CheckOffer::for_group("PG"),
        ];
        assert!(offers.iter().all(|offer| CheckOffer::parse(&offer.to_string()) == *offer));
        let (mut pending, now) = (PendingChecks::default(), Instant::now());
        pending.record_fetch(1, &offers, now);
        assert_eq!(pending.producers("PG", now), [(origin, "u".into())]);
        assert_eq!([pending.producers("other", now), pending.producers("PG", now + OFFER_TTL)], [[], []]);
        (1..=2).for_each(|half| {
            pending.enqueue(recipient.clone(), None, DueCheck { half, check_count: 0 }, false)
        });
        pending.record_fetch(2, &[], now);
        assert_eq!(pending.take_next(&recipient), Some(DueCheck { half: 1, check_count: 0 }));
        pending.record_fetch(1, &[], now);
        assert_eq!(pending.take_next(&recipient), None);
    }

    const INTERVAL: Duration = Duration::from_secs(30);

    fn origin(id: &str, address: &str) -> ProducerOrigin {
        ProducerOrigin { client: Some(ClientHash::new(id)), address: address.parse().unwrap() }
    }

    fn send(pending: &mut PendingChecks, to: ProducerOrigin, half: u64, now: Instant) {
        let recipient = CheckRecipient::new("PG", Some(to));
        pending.enqueue(recipient.clone(), None, DueCheck { half, check_count: 0 }, false);
        assert!(pending.take_next(&recipient).is_some());
        pending.backlogs.get_mut(&recipient).unwrap().record_sent(half, now);
    }

    fn is_awaited(pending: &mut PendingChecks, half: u64, now: Instant) -> bool {
        pending.backlogs.values_mut().for_each(|backlog| backlog.expire(now, INTERVAL));
        pending.backlogs.values().any(|backlog| backlog.sent_at(half).is_some())
    }

    #[test]
    fn only_responses_to_earlier_checks_extend_the_timeout_of_a_check() {
        let started = Instant::now();
        let at = |seconds| started + Duration::from_secs(seconds);
        let (one, other) = (origin("shop", "10.0.0.1:1"), origin("shop", "10.0.0.1:2"));
        for (responded_to, waits) in
            [("overdue", true), ("earlier", true), ("later", false), ("never sent", false)]
        {
            let mut pending = PendingChecks::default();
            match responded_to {
                "overdue" => send(&mut pending, other, 1, at(0)),
                "earlier" => send(&mut pending, other, 1, at(29)),
                _ => {}
            }
            send(&mut pending, one, 0, at(30));
            assert!(is_awaited(&mut pending, 0, at(30)));
            if responded_to == "later" {
                send(&mut pending, other, 1, at(31));
            }
            pending.record_response("PG", &other, 1, at(50));
            assert_eq!(is_awaited(&mut pending, 0, at(60)), waits, "{responded_to}");
            pending.record_response("PG", &other, 1, at(70));
            assert!(!is_awaited(&mut pending, 0, at(80)), "{responded_to}, repeated");
        }
    }

    #[test]
    fn responses_through_one_proxy_do_not_count_for_another() {
        let (mut pending, now) = (PendingChecks::default(), Instant::now());
        let (slow, quick) = (origin(PROXY_ID, "10.0.0.1:1"), origin(PROXY_ID, "10.0.0.2:1"));
        send(&mut pending, slow, 0, now);
        send(&mut pending, quick, 1, now + INTERVAL / 3);
        pending.record_response("PG", &quick, 1, now + INTERVAL / 2);
        assert!(
            is_awaited(&mut pending, 0, now + INTERVAL / 2) && !is_awaited(&mut pending, 0, now + INTERVAL)
        );
    }
}
