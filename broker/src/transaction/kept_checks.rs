//! The checks that a leader keeps until producers have room for them, and the producers of its followers: pure, time is an argument.
//!
//! The body of TAKE_TRANSACTION_CHECKS has a line for each [`Offer`].

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::{self, Display};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::backlog::Backlog;
use super::rounds::Due;
use crate::client::Client;
use crate::message::{ClientHash, Closeness, Origin};

/// The most groups and producers at followers for which checks are kept.
const ADDRESSEES_MAX: usize = 10_000;
/// How long the producers of a follower count after its last fetch. It fetches every second.
const OFFERED_FOR: Duration = Duration::from_secs(5);
/// Separates the parts of a line.
const SEPARATOR: char = '\u{1}';
/// The client id of every proxy of RocketMQ. Source: RocketMQ `ClusterTransactionService.TRANS_HEARTBEAT_CLIENT_ID`.
const PROXY_ID: &str = "rmq-proxy-producer-client";

/// Who is to get a check.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Addressee {
    pub(super) group: Box<str>,
    /// `None` for any producer of the group.
    pub(super) producer: Option<Origin>,
}

impl Addressee {
    pub(super) fn new(group: &str, producer: Option<Origin>) -> Self {
        Self { group: group.into(), producer }
    }
}

/// A group or a producer that a follower can send checks to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Offer {
    pub(super) addressee: Addressee,
    /// The user of that producer.
    pub(super) user: Arc<str>,
    /// Whether it can take a portion of checks now.
    pub(super) has_room: bool,
}

impl Offer {
    /// The offer of a group that has room.
    pub(super) fn of_group(group: &str) -> Self {
        Self { addressee: Addressee::new(group, None), user: "".into(), has_room: true }
    }

    pub(super) fn parse(line: &str) -> Self {
        let of_producer = || {
            let mut parts = line.split(SEPARATOR);
            let group = parts.next()?.into();
            let client = Some(ClientHash::parse(parts.next()?)?);
            let producer = Some(Origin { client, address: parts.next()?.parse().ok()? });
            let has_room = parts.next()?.parse().ok()?;
            Some(Self { addressee: Addressee { group, producer }, has_room, user: parts.next()?.into() })
        };
        of_producer().unwrap_or_else(|| Self::of_group(line))
    }
}

impl Display for Offer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { addressee: Addressee { group, producer }, user, has_room } = self;
        match producer {
            Some(Origin { client: Some(client), address }) => {
                write!(
                    f,
                    "{group}{SEPARATOR}{client}{SEPARATOR}{address}{SEPARATOR}{has_room}{SEPARATOR}{user}"
                )
            }
            _ => f.write_str(group),
        }
    }
}

/// The last fetch of one follower.
#[derive(Debug)]
struct Fetch {
    at: Instant,
    /// Its producers with their users, by group.
    producers: HashMap<Box<str>, Vec<(Origin, Arc<str>)>>,
}

/// What a leader keeps.
#[derive(Debug, Default)]
pub(super) struct KeptChecks {
    pub(super) backlogs: HashMap<Addressee, Backlog>,
    /// By the number of the follower's connection.
    fetches: BTreeMap<u64, Fetch>,
}

impl KeptChecks {
    /// Replaces the producers of a follower. The checks of producers that have left are dropped, and come again in the next round.
    pub(super) fn note_fetch(&mut self, follower: u64, offers: &[Offer], now: Instant) {
        let mut fetch = Fetch { at: now, producers: HashMap::new() };
        for Offer { addressee: Addressee { group, producer }, user, .. } in offers {
            if let Some(producer) = producer {
                fetch.producers.entry(group.clone()).or_default().push((*producer, user.clone()));
            }
        }
        self.fetches.insert(follower, fetch);
        self.fetches.retain(|_, fetch| now < fetch.at + OFFERED_FOR);
        let producers = self.fetches.values().flat_map(|fetch| fetch.producers.values().flatten());
        let offered: HashSet<&Origin> = producers.map(|(producer, _)| producer).collect();
        self.backlogs.retain(|addressee, backlog| {
            backlog.here.is_some() || addressee.producer.is_none_or(|one| offered.contains(&one))
        });
    }

    /// The producers of a group at followers, with their users, in the order of their addresses.
    pub(super) fn producers(&self, group: &str, now: Instant) -> Vec<(Origin, Arc<str>)> {
        let recent = self.fetches.values().filter(|fetch| now < fetch.at + OFFERED_FOR);
        let mut producers =
            Vec::from_iter(recent.filter_map(|fetch| fetch.producers.get(group)).flatten().cloned());
        producers.sort_unstable_by_key(|(producer, _)| producer.address);
        producers
    }

    /// Keeps a check until its producer has room. `here` is the producer, if it is connected to the leader. `is_of_grpc` says whether
    /// a gRPC client has sent the half message.
    pub(super) fn keep(&mut self, addressee: Addressee, here: Option<Client>, due: Due, is_of_grpc: bool) {
        if here.is_some() || self.backlogs.len() < ADDRESSEES_MAX || self.backlogs.contains_key(&addressee) {
            let backlog = self.backlogs.entry(addressee).or_default();
            // The leader does not see the protocol of a client behind a proxy or a follower.
            let direct = here.as_ref().filter(|client| &*client.client_id != PROXY_ID);
            backlog.is_grpc = direct.map_or(is_of_grpc, |client| !client.channel.rebalances());
            backlog.here = here;
            backlog.add(due);
        }
    }

    /// Returns a check that was taken and not sent.
    pub(super) fn put_back(&mut self, addressee: &Addressee, due: Due) {
        if let Some(backlog) = self.backlogs.get_mut(addressee) {
            backlog.add(due);
        }
    }

    pub(super) fn take_next(&mut self, addressee: &Addressee) -> Option<Due> {
        self.backlogs.get_mut(addressee)?.take_next()
    }

    /// Makes room at the producer that has answered, on all its connections: they lead to one queue.
    pub(super) fn note_answer(&mut self, group: &str, checker: &Origin, half: u64, now: Instant) {
        let mut backlogs = Vec::from_iter(self.backlogs.iter_mut().filter(|(to, _)| *to.group == *group));
        let mut asked = Vec::from_iter(
            backlogs.iter().filter_map(|(to, backlog)| Some((to.producer, backlog.sent_at(half)?))),
        );
        // A stand-in may have got the same check.
        let closeness = |producer: &Option<Origin>| producer.map(|producer| checker.closeness(&producer));
        let closest = asked.iter().map(|(producer, _)| closeness(producer)).max();
        asked.retain(|(producer, _)| Some(closeness(producer)) == closest);
        backlogs.retain(|(to, _)| {
            let mut known = asked.iter().map(|(producer, _)| *producer).chain([Some(*checker)]);
            known.any(|producer| is_same_producer(producer, to.producer))
        });
        let sent_at = asked.iter().map(|(_, at)| *at).min();
        if sent_at.is_some() || backlogs.iter_mut().any(|(_, backlog)| backlog.take_overdue()) {
            backlogs.into_iter().for_each(|(_, backlog)| backlog.note_answer(half, sent_at, now));
        }
    }
}

/// Whether two connections lead to one producer. `None` stands for the checks that any producer of the group may get.
fn is_same_producer(one: Option<Origin>, other: Option<Origin>) -> bool {
    let (Some(one), Some(other)) = (one, other) else { return one == other };
    let is_other_proxy =
        one.client == Some(ClientHash::of(PROXY_ID)) && one.address.ip() != other.address.ip();
    one.closeness(&other) >= Closeness::SameConnection && !is_other_proxy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_at_a_follower_counts_until_it_leaves_or_the_follower_falls_silent() {
        let origin = Origin { client: Some(ClientHash::of("shop")), address: "[::1]:7".parse().unwrap() };
        let addressee = Addressee { group: "PG".into(), producer: Some(origin) };
        let offers = [
            Offer { addressee: addressee.clone(), user: "u".into(), has_room: false },
            Offer::of_group("PG"),
        ];
        assert!(offers.iter().all(|offer| Offer::parse(&offer.to_string()) == *offer));
        let (mut kept, now) = (KeptChecks::default(), Instant::now());
        kept.note_fetch(1, &offers, now);
        assert_eq!(kept.producers("PG", now), [(origin, "u".into())]);
        assert_eq!([kept.producers("other", now), kept.producers("PG", now + OFFERED_FOR)], [[], []]);
        (1..=2).for_each(|half| kept.keep(addressee.clone(), None, Due { half, asked: 0 }, false));
        kept.note_fetch(2, &[], now);
        assert_eq!(kept.take_next(&addressee), Some(Due { half: 1, asked: 0 }));
        kept.note_fetch(1, &[], now);
        assert_eq!(kept.take_next(&addressee), None);
    }

    const INTERVAL: Duration = Duration::from_secs(30);

    fn origin(id: &str, address: &str) -> Origin {
        Origin { client: Some(ClientHash::of(id)), address: address.parse().unwrap() }
    }

    fn send(kept: &mut KeptChecks, to: Origin, half: u64, now: Instant) {
        let addressee = Addressee::new("PG", Some(to));
        kept.keep(addressee.clone(), None, Due { half, asked: 0 }, false);
        assert!(kept.take_next(&addressee).is_some());
        kept.backlogs.get_mut(&addressee).unwrap().note_sent(half, now);
    }

    fn is_awaited(kept: &mut KeptChecks, half: u64, now: Instant) -> bool {
        kept.backlogs.values_mut().for_each(|backlog| backlog.expire(now, INTERVAL));
        kept.backlogs.values().any(|backlog| backlog.sent_at(half).is_some())
    }

    #[test]
    fn only_the_answers_to_earlier_checks_prolong_the_wait_for_a_check() {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let (one, other) = (origin("shop", "10.0.0.1:1"), origin("shop", "10.0.0.1:2"));
        for (answered, waits) in
            [("overdue", true), ("earlier", true), ("later", false), ("never sent", false)]
        {
            let mut kept = KeptChecks::default();
            match answered {
                "overdue" => send(&mut kept, other, 1, at(0)),
                "earlier" => send(&mut kept, other, 1, at(29)),
                _ => {}
            }
            send(&mut kept, one, 0, at(30));
            assert!(is_awaited(&mut kept, 0, at(30)));
            if answered == "later" {
                send(&mut kept, other, 1, at(31));
            }
            kept.note_answer("PG", &other, 1, at(50));
            assert_eq!(is_awaited(&mut kept, 0, at(60)), waits, "{answered}");
            kept.note_answer("PG", &other, 1, at(70));
            assert!(!is_awaited(&mut kept, 0, at(80)), "{answered}, repeated");
        }
    }

    #[test]
    fn the_answers_through_one_proxy_say_nothing_about_another() {
        let (mut kept, now) = (KeptChecks::default(), Instant::now());
        let (slow, quick) = (origin(PROXY_ID, "10.0.0.1:1"), origin(PROXY_ID, "10.0.0.2:1"));
        send(&mut kept, slow, 0, now);
        send(&mut kept, quick, 1, now + INTERVAL / 3);
        kept.note_answer("PG", &quick, 1, now + INTERVAL / 2);
        assert!(is_awaited(&mut kept, 0, now + INTERVAL / 2) && !is_awaited(&mut kept, 0, now + INTERVAL));
    }
}
