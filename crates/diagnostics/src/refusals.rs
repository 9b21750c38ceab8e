//! Tracks the requests that a server has recently refused (docs/adr/0064). No I/O: time is an argument.
//!
//! Invariant: the table is bounded in number and size of entries. A repeated refusal allocates at most once a second.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

const ENTRIES_MAX: usize = 256;
const HOSTS_MAX: usize = 5;
/// Names and reasons are truncated to this many characters.
const TEXT_MAX: usize = 255;
const ENTRY_TTL: Duration = Duration::from_secs(600);
/// A longer pause ends a series of refusals. RocketMQ's clients repeat their rarest requests every 30 s.
const SERIES_GAP_MAX: Duration = Duration::from_secs(45);
/// One bit for each second of a minute.
const MINUTE_MASK: u64 = (1 << 60) - 1;

facts! {
    /// A series of equal refusals.
    Refusal {
        /// The class of refusal.
        kind: RefusalKind,
        /// The name of the request's code, or of the gRPC method; empty for connections.
        request: String,
        /// The name of the response's code.
        code: String,
        /// The topic of the requests; may be empty.
        topic: String,
        /// The consumer group; may be empty. For registrations, the broker name.
        group: String,
        /// The user; empty for unsigned requests.
        user: String,
        /// The missing permissions, each as a resource and an action.
        missing: Vec<(String, String)>,
        /// The IP address of the last client.
        host: String,
        /// The IP addresses of a few earlier clients.
        other_hosts: Vec<String>,
        /// The reason for a recent refusal.
        reason: String,
        /// The number of refusals.
        count: u64,
        /// The time since the last refusal.
        ago_ms: i64,
        /// The time from the first refusal to the last.
        lasted_ms: i64,
        /// How many of the last 60 seconds had a refusal.
        seconds: u32,
    }
}

/// The class of a refusal, which decides when `mqadmin doctor` reports it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalKind {
    /// Authentication or authorization failed.
    #[default]
    Login,
    /// The request was signed with its user's previous password.
    OldPassword,
    /// The request can never succeed as it is, such as a message that is too large.
    Invalid,
    /// The topic does not exist.
    UnknownTopic,
    /// The consumer group does not exist, or may not be created.
    UnknownGroup,
    /// A setting or a permission forbids the request. A client with a stale route gets a few of these.
    Disallowed,
    /// A send limit is exceeded.
    SendLimit,
    /// An acknowledgement came after the invisible time, or a transaction had ended.
    Late,
    /// The server does not know the request.
    Unsupported,
    /// A connection was closed before a request could be read.
    Connection,
    /// A server without users serves only its own machine.
    OtherMachine,
    /// A slave or a replica failed to authenticate on the replication port.
    Peer,
    /// A broker's registration conflicts with another one.
    Registration,
    /// A refusal that is expected during a start, a failover or a rebalance.
    #[serde(other)]
    Transient,
}

/// What was refused. Refusals with equal keys share an entry.
#[derive(Debug, Clone, Copy, Default, Hash)]
pub struct RefusalKey<'a> {
    /// The class of refusal.
    pub kind: RefusalKind,
    /// The name of the request's code, or of the gRPC method; empty for a connection.
    pub request: &'static str,
    /// The name of the response's code.
    pub code: &'static str,
    /// The topic that the request names, if any.
    pub topic: &'a str,
    /// The consumer group.
    pub group: &'a str,
    /// The user.
    pub user: &'a str,
    /// The missing permissions, each as a resource and an action.
    pub missing: &'a [(String, String)],
}

impl RefusalKey<'_> {
    /// A connection that was closed.
    pub const CONNECTION: Self = Self {
        kind: RefusalKind::Connection,
        request: "",
        code: "CLOSED",
        topic: "",
        group: "",
        user: "",
        missing: &[],
    };

    /// A request from another machine, to a server that serves only its own.
    pub const OTHER_MACHINE: Self =
        Self { kind: RefusalKind::OtherMachine, code: "NO_PERMISSION", ..Self::CONNECTION };
}

/// The refusals of one server.
#[derive(Debug, Default)]
pub struct RefusalTable {
    /// Keyed by the hash of the [`RefusalKey`].
    entries: BTreeMap<u64, RefusalSeries>,
    totals: BTreeMap<(&'static str, &'static str), u64>,
}

/// One series of equal refusals.
#[derive(Debug)]
struct RefusalSeries {
    /// The strings and the count; `report` fills in the rest.
    refusal: Refusal,
    /// The latest first.
    hosts: VecDeque<IpAddr>,
    first_at: Instant,
    last_at: Instant,
    /// One bit per second that had a refusal; the lowest is the second of `last_at`.
    second_bits: u64,
}

impl RefusalTable {
    /// Records that a request of this host was refused.
    pub fn record(&mut self, refused: RefusalKey<'_>, host: IpAddr, reason: &dyn Display, now: Instant) {
        *self.totals.entry((refused.request, refused.code)).or_default() += 1;
        let mut hasher = DefaultHasher::new();
        refused.hash(&mut hasher);
        let key = hasher.finish();
        // The doctor warns of an old password only after sustained use, and its only user may be a periodic job.
        let gap_max = if refused.kind == RefusalKind::OldPassword { ENTRY_TTL } else { SERIES_GAP_MAX };
        if self.entries.get(&key).is_none_or(|known| now.saturating_duration_since(known.last_at) > gap_max) {
            self.entries.remove(&key);
            self.evict_if_full(now);
        }
        self.entries.entry(key).or_insert_with(|| RefusalSeries::new(refused, now)).add(host, reason, now);
    }

    /// The refusals of the last minutes.
    pub fn recent(&self, now: Instant) -> Vec<Refusal> {
        let entries = self.entries.values();
        let recent = entries.filter(|entry| now.saturating_duration_since(entry.last_at) < ENTRY_TTL);
        recent.map(|entry| entry.report(now)).collect()
    }

    /// The number of refusals since the start, by request and code. Neither label is client-supplied.
    pub fn totals(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        self.totals.iter().map(|(&(request, code), &count)| (request, code, count))
    }

    /// Evicts the least active entry from a full table, so that a client that invents names cannot displace a lasting
    /// problem.
    fn evict_if_full(&mut self, now: Instant) {
        if self.entries.len() < ENTRIES_MAX {
            return;
        }
        let victim = self
            .entries
            .iter()
            .min_by_key(|(_, entry)| (entry.last_minute_bits(now).count_ones(), entry.last_at));
        if let Some(key) = victim.map(|(key, _)| *key) {
            self.entries.remove(&key);
        }
    }
}

impl RefusalSeries {
    fn new(refused: RefusalKey<'_>, now: Instant) -> Self {
        let refusal = Refusal {
            kind: refused.kind,
            request: refused.request.to_owned(),
            code: refused.code.to_owned(),
            topic: truncated(refused.topic),
            group: truncated(refused.group),
            user: truncated(refused.user),
            // Drop long names: a truncated one would name another resource.
            missing: refused
                .missing
                .iter()
                .filter(|(resource, _)| resource.len() <= TEXT_MAX)
                .cloned()
                .collect(),
            ..Refusal::default()
        };
        Self { refusal, hosts: VecDeque::new(), first_at: now, last_at: now, second_bits: 0 }
    }

    fn add(&mut self, host: IpAddr, reason: &dyn Display, now: Instant) {
        let (bits, host) = (self.last_minute_bits(now), host.to_canonical());
        if bits & 1 == 0 {
            self.refusal.reason = truncated(&reason.to_string());
        }
        (self.second_bits, self.last_at) = (bits | 1, self.last_at.max(now));
        self.refusal.count += 1;
        self.hosts.retain(|known| *known != host);
        self.hosts.truncate(HOSTS_MAX - 1);
        self.hosts.push_front(host);
    }

    /// The seconds of the minute before `now` that had a refusal.
    fn last_minute_bits(&self, now: Instant) -> u64 {
        let second = |at: Instant| at.saturating_duration_since(self.first_at).as_secs();
        (self.second_bits << second(now).saturating_sub(second(self.last_at)).min(60)) & MINUTE_MASK
    }

    fn report(&self, now: Instant) -> Refusal {
        let ms = |from: Instant, to: Instant| to.saturating_duration_since(from).as_millis() as i64;
        Refusal {
            host: self.hosts.front().map(IpAddr::to_string).unwrap_or_default(),
            other_hosts: self.hosts.iter().skip(1).map(IpAddr::to_string).collect(),
            ago_ms: ms(self.last_at, now),
            lasted_ms: ms(self.first_at, self.last_at),
            seconds: self.last_minute_bits(now).count_ones(),
            ..self.refusal.clone()
        }
    }
}

fn truncated(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn for_topic(topic: &str) -> RefusalKey<'_> {
        RefusalKey { request: "SEND_MESSAGE", code: "MESSAGE_ILLEGAL", topic, ..RefusalKey::default() }
    }

    #[test]
    fn a_series_counts_its_seconds_and_its_latest_hosts_and_ends_after_a_pause() {
        let (mut table, start) = (RefusalTable::default(), Instant::now());
        let at = |ms: u64| start + Duration::from_millis(ms);
        for step in 0..20 {
            table.record(
                for_topic("orders"),
                [10, 0, 0, step].into(),
                &"too large",
                at(u64::from(step) * 500),
            );
        }
        let [series] = &table.recent(at(10_000))[..] else { panic!("one entry") };
        assert_eq!((series.count, series.seconds, series.lasted_ms, series.ago_ms), (20, 10, 9_500, 500));
        assert_eq!((&*series.host, series.other_hosts.len()), ("10.0.0.19", HOSTS_MAX - 1));
        assert_eq!(table.recent(at(65_000))[0].seconds, 4);
        table.record(for_topic("orders"), [10, 0, 0, 1].into(), &"too large", at(65_000));
        assert_eq!((table.recent(at(65_000))[0].count, table.recent(at(65_000))[0].lasted_ms), (1, 0));
        assert_eq!(table.recent(at(65_000) + ENTRY_TTL), []);
        assert_eq!(Vec::from_iter(table.totals()), [("SEND_MESSAGE", "MESSAGE_ILLEGAL", 21)]);
    }

    #[test]
    fn the_series_of_a_replaced_password_lasts_across_the_pauses_of_a_periodic_job() {
        let (mut table, start) = (RefusalTable::default(), Instant::now());
        let refused = RefusalKey { kind: RefusalKind::OldPassword, ..for_topic("orders") };
        let mut lasted_ms = |minute: u64| {
            let now = start + Duration::from_secs(60 * minute);
            table.record(refused, [10, 0, 0, 1].into(), &"wrong signature", now);
            table.recent(now)[0].lasted_ms
        };
        assert_eq!([0, 5, 60].map(&mut lasted_ms), [0, 300_000, 0]);
    }

    #[test]
    fn arbitrary_names_are_limited_in_number_and_size_and_evict_no_persistent_refusal() {
        let (mut table, start, host) = (RefusalTable::default(), Instant::now(), IpAddr::from([10, 0, 0, 1]));
        let (later, long) = (start + Duration::from_secs(1), "x".repeat(1_000));
        table.record(for_topic("orders"), host, &"too large", start);
        table.record(for_topic("orders"), host, &"too large", later);
        for number in 0..1_000 {
            table.record(for_topic(&format!("{number}{long}")), host, &long, later);
        }
        let recent = table.recent(later);
        assert_eq!(recent.len(), ENTRIES_MAX);
        assert!(
            recent.iter().all(|refusal| refusal.topic.len() <= TEXT_MAX && refusal.reason.len() <= TEXT_MAX)
        );
        assert!(recent.iter().any(|refusal| refusal.topic == "orders"));
    }
}
