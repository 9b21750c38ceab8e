//! The filters that the members of one consumer group have for one topic (docs/adr/0083). Pure.
//!
//! Always true: a filter holds all other members until its last member says that it leaves, or was not heard for [`IN_FORCE_FOR`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::{Bug, planted};
use protocol::body::SubscriptionData;
use protocol::tags::SUBSCRIBE_ALL;
use protocol::topic;
use serde::{Deserialize, Serialize};

use super::members::text_of;
use super::mixed_read::{Filter, MixedRead};
use super::subscription::Subscription;
use super::wanted::Wanted;

/// How long a filter holds after a client was last heard with it.
pub(super) const IN_FORCE_FOR: Duration = Duration::from_secs(60);
/// How long an ended filter, and a change that is over, are remembered. It outlasts the longest poll that began before.
const REMEMBERED_FOR: Duration = Duration::from_secs(130);
/// The most filters without a connected member.
const MEMBERLESS_MAX: usize = 32;
/// The most clients of one filter that are told apart.
const HEARD_MAX: usize = 4_096;
/// The approximate memory of each.
const HEARD_BYTES: usize = 256;
/// The most clients of one filter that the diagnostics name.
const NAMED_MAX: usize = 64;
/// Stands for the clients whose ids are not known. None of them can end a filter early.
pub(super) const ANY_CLIENT: &str = "";

/// The filters of one group for one topic.
#[derive(Debug, Clone, Default)]
pub(super) struct TopicFilters {
    known: Vec<KnownFilter>,
    /// When the wait began.
    changed_at: Option<Instant>,
    /// When they were first seen to agree again.
    agreed_at: Option<Instant>,
    /// Grows when a filter is added or returns.
    additions: u64,
}

#[derive(Debug, Clone)]
struct KnownFilter {
    text: Arc<str>,
    subscription: Arc<Subscription>,
    /// The highest that a member has sent.
    version: i64,
    /// The connections whose heartbeats name it.
    members: usize,
    /// The clients that have it without such a connection, by id.
    heard: BTreeMap<Arc<str>, Heard>,
    /// Whether it holds because it is recorded: its members may not have reached this broker yet.
    is_inherited: bool,
    /// When its last client was heard, if that has not said that it leaves.
    silent_since: Option<Instant>,
    /// When it was first seen not to hold.
    ended_at: Option<Instant>,
}

/// When a client was last known to have a filter.
#[derive(Debug, Clone, Copy)]
struct Heard {
    at: Instant,
    /// Whether a receive has carried it. Otherwise the client has only lost its connection.
    is_receiving: bool,
}

/// A filter as the record has it. Other releases read this.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RecordedFilter {
    expression_type: Option<String>,
    expression: String,
}

/// What is known about the filter of a request's sender.
#[derive(Debug, Clone, Copy)]
pub(super) enum OwnFilter<'a> {
    /// The request carries it.
    Carried(&'a Arc<Wanted>),
    /// The request carries it, and the heartbeats on its connection name `*`. Those of a pull consumer always do.
    Narrowed(&'a Arc<Wanted>),
    /// Its text, from a heartbeat on the same connection.
    Registered(&'a str),
    Unknown,
}

impl TopicFilters {
    /// Whether a connected member has this filter.
    pub(super) fn is_live(&self, text: &str) -> bool {
        self.live_subscription(text).is_some()
    }

    /// The subscription with this filter, while a connected member has it.
    pub(super) fn live_subscription(&self, text: &str) -> Option<&Arc<Subscription>> {
        self.live().find(|known| *known.text == *text).map(|known| &known.subscription)
    }

    /// When a client's receive last carried this filter.
    pub(super) fn received_at(&self, text: &str, client: &str) -> Option<Instant> {
        let heard = self.known.iter().find(|known| *known.text == *text)?.heard.get(client)?;
        heard.is_receiving.then_some(heard.at)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Whether the members disagree, or did so recently.
    pub(super) fn has_changed(&self) -> bool {
        self.changed_at.is_some()
    }

    /// Since when the members disagree, while they do.
    pub(super) fn differ_since(&self) -> Option<Instant> {
        self.changed_at.filter(|_| self.holding().count() > 1)
    }

    /// Numbers of which one changes when the record does.
    pub(super) fn revision(&self) -> (u64, usize) {
        (self.additions, self.holding().count())
    }

    /// Whether members that are connected here disagree.
    pub(super) fn differ_here(&self) -> bool {
        self.live().count() > 1
    }

    pub(super) fn is_inherited(&self) -> bool {
        self.known.iter().any(|known| known.is_inherited)
    }

    /// The approximate memory.
    pub(super) fn bytes(&self) -> usize {
        self.known.iter().map(|known| known.subscription.bytes + known.heard.len() * HEARD_BYTES).sum()
    }

    /// Counts one more member with this filter. A filter that the client had on a former connection no longer holds for it.
    pub(super) fn add(&mut self, text: &str, data: &SubscriptionData, client: &str, now: Instant) {
        for known in self.known.iter_mut().filter(|known| client != ANY_CLIENT && *known.text != *text) {
            if known.heard.get(client).is_some_and(|heard| !heard.is_receiving) {
                known.heard.remove(client);
            }
        }
        let known = self.hold(text, data, now);
        if known.members == 0 && known.subscription.data != *data {
            known.subscription = Arc::new(Subscription::new(data.clone()));
        }
        known.members += 1;
        known.version = known.version.max(data.sub_version);
    }

    /// Counts one member less with this filter. `silent` has its id, and when it was last seen, unless it has given the filter up.
    pub(super) fn remove(&mut self, text: &str, silent: Option<(&str, Instant)>) {
        let Some(known) = self.known.iter_mut().find(|known| *known.text == *text) else { return };
        known.members -= 1;
        silent.into_iter().for_each(|(client, at)| known.hear(client, Heard { at, is_receiving: false }));
    }

    /// Records that a client's receive has carried this filter, in place of its earlier one.
    pub(super) fn hear(&mut self, text: &str, data: &SubscriptionData, client: &str, now: Instant) {
        let others = self.known.iter_mut().filter(|known| client != ANY_CLIENT && *known.text != *text);
        others.for_each(|known| _ = known.heard.remove(client));
        self.hold(text, data, now).hear(client, Heard { at: now, is_receiving: true });
    }

    /// Forgets a client that says that it leaves.
    pub(super) fn forget(&mut self, client: &str) {
        if client != ANY_CLIENT {
            self.known.iter_mut().for_each(|known| _ = known.heard.remove(client));
        }
    }

    /// What the next leader has to know; `None` while the members agree.
    pub(super) fn record(&self) -> Option<Vec<RecordedFilter>> {
        let recorded = self.holding().map(|known| RecordedFilter {
            expression_type: known.subscription.data.expression_type.clone(),
            expression: known.subscription.data.sub_string.clone(),
        });
        self.differ_since().map(|_| recorded.collect())
    }

    /// Makes these filters hold, in place of those that were inherited before.
    pub(super) fn inherit(&mut self, topic: &str, recorded: &[RecordedFilter], now: Instant) {
        let mut texts = BTreeSet::new();
        for filter in recorded {
            let data = SubscriptionData {
                topic: topic.to_owned(),
                sub_string: filter.expression.clone(),
                expression_type: filter.expression_type.clone(),
                ..SubscriptionData::default()
            };
            let known = self.hold(&text_of(&data), &data, now);
            known.is_inherited = true;
            texts.insert(Arc::clone(&known.text));
        }
        self.known.iter_mut().for_each(|known| known.is_inherited = texts.contains(&known.text));
    }

    /// Ends the filters of silent clients, and forgets filters and a change that are long over.
    pub(super) fn expire(&mut self, now: Instant) {
        for known in &mut self.known {
            let silent = known
                .heard
                .extract_if(.., |_, heard| heard.at + IN_FORCE_FOR <= now)
                .map(|(_, heard)| heard.at)
                .max();
            if known.members == 0 {
                known.silent_since = known.silent_since.max(silent);
            }
            if !known.holds() {
                known.ended_at.get_or_insert(now);
            }
        }
        self.known.retain(|known| known.ended_at.is_none_or(|at| now < at + REMEMBERED_FOR));
        let is_over = self.has_changed() && self.differ_since().is_none();
        if is_over && *self.agreed_at.get_or_insert(now) + REMEMBERED_FOR <= now {
            self.changed_at = None;
        }
    }

    /// The subscription that the group takes when its own has no member left: the one with the highest version.
    pub(super) fn successor(&self) -> Option<SubscriptionData> {
        let known = self.live().max_by_key(|known| known.version)?;
        Some(SubscriptionData { sub_version: known.version, ..known.subscription.data.clone() })
    }

    /// What is left of the wait; `None` if the members agree, or if it is over.
    pub(super) fn wait_left(&self, wait: Duration, now: Instant) -> Option<Duration> {
        wait.checked_sub(now.saturating_duration_since(self.differ_since()?))
    }

    /// How a request reads during a change; `None` at other times, and if its filter is invalid.
    pub(super) fn read(&self, own: OwnFilter<'_>, wait: Duration, now: Instant) -> Option<MixedRead> {
        let waits = now.saturating_duration_since(self.changed_at?) < wait;
        let is_recent = |at: Instant| now < at + REMEMBERED_FOR;
        let may_be_own = |known: &KnownFilter| match own {
            OwnFilter::Carried(wanted) | OwnFilter::Narrowed(wanted) => {
                known.holds() && known.subscription.wanted.as_ref() == Ok(wanted)
            }
            OwnFilter::Registered(text) => *known.text == *text,
            // A member that reconnects pulls before its next heartbeat.
            OwnFilter::Unknown => known.holds() || (waits && known.silent_since.is_some_and(is_recent)),
        };
        let mut filters = Vec::new();
        let mut holding = Vec::new();
        let mut ended = Vec::new();
        let is_narrowed = matches!(own, OwnFilter::Narrowed(_));
        for known in self.known.iter().filter(|known| !(is_narrowed && &*known.text == SUBSCRIBE_ALL)) {
            if may_be_own(known) {
                filters.extend(known.filter());
            }
            // A filter that has ended holds up only a sender that may have it.
            if known.holds() || may_be_own(known) {
                holding.extend(known.filter());
            } else {
                ended.extend(known.filter());
            }
        }
        if filters.is_empty() {
            let (OwnFilter::Carried(wanted) | OwnFilter::Narrowed(wanted)) = own else { return None };
            filters.push(Filter { wanted: Arc::clone(wanted), text: None, is_of_retries: false });
        }
        let mut read = MixedRead::new(filters, holding, ended, waits);
        read.relies_on_record = self.holding().any(|known| known.members == 0 && known.heard.is_empty());
        Some(read)
    }

    /// The widest filters: no other filter includes one of them.
    pub(super) fn widest(&self) -> impl Iterator<Item = &str> {
        let is_included = |known: &KnownFilter| {
            self.holding().any(|other| other.text != known.text && other.includes(known))
        };
        self.holding().filter(move |known| !is_included(known)).map(|known| &*known.text)
    }

    /// The filters that hold, each with the first clients that have named it in their receives.
    pub(super) fn receivers(&self) -> BTreeMap<String, BTreeSet<String>> {
        let of_filter = |known: &KnownFilter| {
            let receiving =
                known.heard.iter().filter(|(id, heard)| heard.is_receiving && &***id != ANY_CLIENT);
            (known.text.to_string(), receiving.take(NAMED_MAX).map(|(id, _)| id.to_string()).collect())
        };
        self.holding().map(of_filter).collect()
    }

    /// Finds or adds a filter, which the caller then makes hold. A second filter begins the wait. One that returns during a change
    /// continues it, so a canary that keeps crashing cannot prolong it.
    fn hold(&mut self, text: &str, data: &SubscriptionData, now: Instant) -> &mut KnownFilter {
        let found = self.known.iter().position(|known| *known.text == *text);
        if let Some(at) = found.filter(|at| self.known[*at].holds()) {
            return &mut self.known[at];
        }
        self.additions += 1;
        if self.holding().next().is_some() {
            self.agreed_at = None;
            // A deployment may follow one whose old members have left without a word, so only connected members continue a wait.
            if !self.has_changed() || (found.is_none() && !self.differ_here()) {
                self.changed_at = Some(now);
            }
        }
        if let Some(at) = found {
            self.known.remove(at);
        } else if self.known.len() - self.live().count() >= MEMBERLESS_MAX {
            let ended = self.known.iter().position(|known| !known.holds());
            let evicted = ended.or_else(|| self.known.iter().position(|known| known.members == 0));
            self.known.remove(evicted.expect("some have no members"));
        }
        self.known.push(KnownFilter {
            text: text.into(),
            subscription: Arc::new(Subscription::new(data.clone())),
            version: data.sub_version,
            members: 0,
            heard: BTreeMap::new(),
            is_inherited: false,
            silent_since: None,
            ended_at: None,
        });
        self.known.last_mut().expect("it was just added")
    }

    fn live(&self) -> impl Iterator<Item = &KnownFilter> {
        self.known.iter().filter(|known| known.members > 0)
    }

    fn holding(&self) -> impl Iterator<Item = &KnownFilter> {
        self.known.iter().filter(|known| known.holds())
    }
}

impl KnownFilter {
    fn holds(&self) -> bool {
        let is_remembered = self.is_inherited || !self.heard.is_empty();
        self.members > 0 || (is_remembered && !planted(Bug::FilterEndsWithConnection))
    }

    fn hear(&mut self, client: &str, heard: Heard) {
        let has_room = self.heard.len() < HEARD_MAX || self.heard.contains_key(client);
        let last = self.heard.entry(if has_room { client } else { ANY_CLIENT }.into()).or_insert(heard);
        last.at = last.at.max(heard.at);
        last.is_receiving |= heard.is_receiving;
    }

    /// Whether it certainly wants every message that the other one wants.
    fn includes(&self, other: &Self) -> bool {
        let tags: BTreeSet<&str> = self.text.split(" || ").collect();
        &*self.text == SUBSCRIBE_ALL || other.text.split(" || ").all(|tag| tags.contains(tag))
    }

    fn filter(&self) -> Option<Filter> {
        let wanted = Arc::clone(self.subscription.wanted.as_ref().ok()?);
        let is_of_retries = topic::is_retry(&self.subscription.data.topic);
        Some(Filter { wanted, text: Some(Arc::clone(&self.text)), is_of_retries })
    }
}
