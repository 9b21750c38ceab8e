//! The filters that the members of one consumer group use for one topic (docs/design/consumers.md#filters). No I/O.
//!
//! While members have different filters (a *change*), a read stops at a message that only another member's filter matches.
//! This *wait* is limited by `filterChangeWaitSeconds`.
//!
//! Invariant: a filter stays *in effect* until its last member unregisters or has not been seen for [`FILTER_TTL`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::{Bug, planted};
use protocol::body::SubscriptionData;
use protocol::tags::SUBSCRIBE_ALL;
use protocol::topic;
use serde::{Deserialize, Serialize};

use super::mixed_read::{MemberFilter, MixedFilterRead};
use super::subscription::Subscription;
use super::subscription_filter::SubscriptionFilter;
use crate::clients::members::filter_text_of;

/// How long a filter stays in effect after a client was last seen with it.
pub(in crate::clients) const FILTER_TTL: Duration = Duration::from_secs(60);
/// How long an expired filter and a finished change are remembered. Outlasts any long poll that started earlier.
const HISTORY_TTL: Duration = Duration::from_secs(130);
/// The most filters without a connected member.
const MEMBERLESS_MAX: usize = 32;
const SEEN_CLIENTS_MAX: usize = 4_096;
const SEEN_CLIENT_BYTES: usize = 256;
const REPORTED_CLIENTS_MAX: usize = 64;
/// The placeholder for clients whose ids are unknown. Their filters can only time out.
pub(in crate::clients) const ANY_CLIENT: &str = "";

#[derive(Debug, Clone, Default)]
pub(in crate::clients) struct TopicFilters {
    known: Vec<KnownFilter>,
    /// When the members began to disagree, which starts the wait.
    changed_at: Option<Instant>,
    /// When the members were first seen to agree again.
    agreed_at: Option<Instant>,
    /// Incremented when a filter is added or reactivated.
    additions: u64,
}

#[derive(Debug, Clone)]
struct KnownFilter {
    text: Arc<str>,
    subscription: Arc<Subscription>,
    /// The highest subscription version that a member has sent.
    version: i64,
    /// The number of connections whose heartbeats have this filter.
    members: usize,
    /// The clients that use this filter without such a connection, by id.
    last_seen: BTreeMap<Arc<str>, LastSeen>,
    /// Whether it was loaded as a [`RecordedFilter`]: its members may not have reached this broker yet.
    is_inherited: bool,
    /// When its last client was seen, if that client timed out instead of unregistering.
    idle_since: Option<Instant>,
    /// When `expire` first found it no longer in effect.
    ended_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct LastSeen {
    at: Instant,
    /// Whether a receive request carried the filter. Otherwise the client has only lost its connection.
    is_receiving: bool,
}

/// A filter in the *filter record*, which a leader persists for its successor. Other releases read this format.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::clients) struct RecordedFilter {
    expression_type: Option<String>,
    expression: String,
}

/// What is known about the filter of a request's sender.
#[derive(Debug, Clone, Copy)]
pub(in crate::clients) enum RequesterFilter<'a> {
    /// The request carries the filter.
    Carried(&'a Arc<SubscriptionFilter>),
    /// The request carries the filter, but the connection's heartbeats subscribe to `*`, as a pull consumer's always do.
    Narrowed(&'a Arc<SubscriptionFilter>),
    /// The filter's text, from a heartbeat on the same connection.
    Registered(&'a str),
    Unknown,
}

/// A member that disconnected without unregistering, and when it was last seen.
#[derive(Debug, Clone, Copy)]
pub(in crate::clients) struct SeenMember<'a> {
    pub(in crate::clients) client_id: &'a str,
    pub(in crate::clients) at: Instant,
}

impl TopicFilters {
    pub(in crate::clients) fn is_used_by_connected_member(&self, text: &str) -> bool {
        self.connected_subscription(text).is_some()
    }

    /// The subscription with this filter, while a connected member has it.
    pub(in crate::clients) fn connected_subscription(&self, text: &str) -> Option<&Arc<Subscription>> {
        self.live().find(|known| *known.text == *text).map(|known| &known.subscription)
    }

    /// When a client's receive last carried this filter.
    pub(in crate::clients) fn received_at(&self, text: &str, client: &str) -> Option<Instant> {
        let seen = self.known.iter().find(|known| *known.text == *text)?.last_seen.get(client)?;
        seen.is_receiving.then_some(seen.at)
    }

    pub(in crate::clients) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Whether the members disagree, or did so recently.
    pub(in crate::clients) fn has_filter_change(&self) -> bool {
        self.changed_at.is_some()
    }

    /// When the members began to disagree; `None` if they agree now.
    pub(in crate::clients) fn disagreeing_since(&self) -> Option<Instant> {
        self.changed_at.filter(|_| self.in_effect().count() > 1)
    }

    /// A value that changes whenever the filter record would.
    pub(in crate::clients) fn revision(&self) -> (u64, usize) {
        (self.additions, self.in_effect().count())
    }

    pub(in crate::clients) fn connected_members_differ(&self) -> bool {
        self.live().count() > 1
    }

    pub(in crate::clients) fn is_inherited(&self) -> bool {
        self.known.iter().any(|known| known.is_inherited)
    }

    pub(in crate::clients) fn bytes(&self) -> usize {
        self.known
            .iter()
            .map(|known| known.subscription.bytes + known.last_seen.len() * SEEN_CLIENT_BYTES)
            .sum()
    }

    /// Adds a member with this filter, and drops any other filter that the client had on an earlier connection.
    pub(in crate::clients) fn add(
        &mut self,
        text: &str,
        data: &SubscriptionData,
        client: &str,
        now: Instant,
    ) {
        for known in self.known.iter_mut().filter(|known| client != ANY_CLIENT && *known.text != *text) {
            if known.last_seen.get(client).is_some_and(|seen| !seen.is_receiving) {
                known.last_seen.remove(client);
            }
        }
        let known = self.activate(text, data, now);
        if known.members == 0 && known.subscription.data != *data {
            known.subscription = Arc::new(Subscription::new(data.clone()));
        }
        known.members += 1;
        known.version = known.version.max(data.sub_version);
    }

    /// Removes a member from this filter. `last_seen` is `None` if the member unregistered or replaced the filter.
    pub(in crate::clients) fn remove(&mut self, text: &str, last_seen: Option<SeenMember<'_>>) {
        let Some(known) = self.known.iter_mut().find(|known| *known.text == *text) else { return };
        known.members -= 1;
        if let Some(SeenMember { client_id, at }) = last_seen {
            known.record_seen(client_id, LastSeen { at, is_receiving: false });
        }
    }

    /// Records the filter of a client's receive, replacing its earlier one.
    pub(in crate::clients) fn record_receive(
        &mut self,
        text: &str,
        data: &SubscriptionData,
        client: &str,
        now: Instant,
    ) {
        let others = self.known.iter_mut().filter(|known| client != ANY_CLIENT && *known.text != *text);
        others.for_each(|known| _ = known.last_seen.remove(client));
        self.activate(text, data, now).record_seen(client, LastSeen { at: now, is_receiving: true });
    }

    pub(in crate::clients) fn remove_client(&mut self, client: &str) {
        if client != ANY_CLIENT {
            self.known.iter_mut().for_each(|known| _ = known.last_seen.remove(client));
        }
    }

    /// The filters to persist for the next leader; `None` while the members agree.
    pub(in crate::clients) fn to_record(&self) -> Option<Vec<RecordedFilter>> {
        let recorded = self.in_effect().map(|known| RecordedFilter {
            expression_type: known.subscription.data.expression_type.clone(),
            expression: known.subscription.data.sub_string.clone(),
        });
        self.disagreeing_since().map(|_| recorded.collect())
    }

    pub(in crate::clients) fn inherit(&mut self, topic: &str, recorded: &[RecordedFilter], now: Instant) {
        let mut texts = BTreeSet::new();
        for filter in recorded {
            let data = SubscriptionData {
                topic: topic.to_owned(),
                sub_string: filter.expression.clone(),
                expression_type: filter.expression_type.clone(),
                ..SubscriptionData::default()
            };
            let known = self.activate(&filter_text_of(&data), &data, now);
            known.is_inherited = true;
            texts.insert(Arc::clone(&known.text));
        }
        self.known.iter_mut().for_each(|known| known.is_inherited = texts.contains(&known.text));
    }

    /// Ends the filters of idle clients, and removes history older than [`HISTORY_TTL`].
    pub(in crate::clients) fn expire(&mut self, now: Instant) {
        for known in &mut self.known {
            let last_seen = known
                .last_seen
                .extract_if(.., |_, seen| seen.at + FILTER_TTL <= now)
                .map(|(_, seen)| seen.at)
                .max();
            if known.members == 0 {
                known.idle_since = known.idle_since.max(last_seen);
            }
            if !known.is_in_effect() {
                known.ended_at.get_or_insert(now);
            }
        }
        self.known.retain(|known| known.ended_at.is_none_or(|at| now < at + HISTORY_TTL));
        let is_over = self.has_filter_change() && self.disagreeing_since().is_none();
        if is_over && *self.agreed_at.get_or_insert(now) + HISTORY_TTL <= now {
            self.changed_at = None;
        }
    }

    /// The connected members' subscription with the highest version. It replaces a group subscription that no member uses.
    pub(in crate::clients) fn newest_connected_subscription(&self) -> Option<SubscriptionData> {
        let known = self.live().max_by_key(|known| known.version)?;
        Some(SubscriptionData { sub_version: known.version, ..known.subscription.data.clone() })
    }

    /// `None` if the members agree or the wait is over.
    pub(in crate::clients) fn remaining_wait(&self, wait: Duration, now: Instant) -> Option<Duration> {
        wait.checked_sub(now.saturating_duration_since(self.disagreeing_since()?))
    }

    /// How a request reads during a change; `None` at other times, and if its filter is invalid.
    pub(in crate::clients) fn mixed_read(
        &self,
        own: RequesterFilter<'_>,
        wait: Duration,
        now: Instant,
    ) -> Option<MixedFilterRead> {
        let waits = now.saturating_duration_since(self.changed_at?) < wait;
        let is_recent = |at: Instant| now < at + HISTORY_TTL;
        let may_be_own = |known: &KnownFilter| match own {
            RequesterFilter::Carried(matcher) | RequesterFilter::Narrowed(matcher) => {
                known.is_in_effect() && known.subscription.filter.as_ref() == Ok(matcher)
            }
            RequesterFilter::Registered(text) => *known.text == *text,
            // A member that reconnects pulls before its next heartbeat.
            RequesterFilter::Unknown => {
                known.is_in_effect() || (waits && known.idle_since.is_some_and(is_recent))
            }
        };
        let mut filters = Vec::new();
        let mut in_effect = Vec::new();
        let mut ended = Vec::new();
        let is_narrowed = matches!(own, RequesterFilter::Narrowed(_));
        for known in self.known.iter().filter(|known| !(is_narrowed && &*known.text == SUBSCRIBE_ALL)) {
            if may_be_own(known) {
                filters.extend(known.to_member_filter());
            }
            // An ended filter counts only if the requester may still be using it.
            if known.is_in_effect() || may_be_own(known) {
                in_effect.extend(known.to_member_filter());
            } else {
                ended.extend(known.to_member_filter());
            }
        }
        if filters.is_empty() {
            let (RequesterFilter::Carried(matcher) | RequesterFilter::Narrowed(matcher)) = own else {
                return None;
            };
            filters.push(MemberFilter { matcher: Arc::clone(matcher), text: None, is_retry_filter: false });
        }
        let mut read = MixedFilterRead::new(filters, in_effect, ended, waits);
        read.relies_on_inherited =
            self.in_effect().any(|known| known.members == 0 && known.last_seen.is_empty());
        Some(read)
    }

    /// The filters in effect that are not a subset of another one.
    pub(in crate::clients) fn widest_filters(&self) -> impl Iterator<Item = &str> {
        let is_included = |known: &KnownFilter| {
            self.in_effect().any(|other| other.text != known.text && other.includes(known))
        };
        self.in_effect().filter(move |known| !is_included(known)).map(|known| &*known.text)
    }

    /// The filters in effect, each with the ids of some clients whose receives carried it.
    pub(in crate::clients) fn receivers(&self) -> BTreeMap<String, BTreeSet<String>> {
        let filter_receivers = |known: &KnownFilter| {
            let receiving =
                known.last_seen.iter().filter(|(id, seen)| seen.is_receiving && &***id != ANY_CLIENT);
            (
                known.text.to_string(),
                receiving.take(REPORTED_CLIENTS_MAX).map(|(id, _)| id.to_string()).collect(),
            )
        };
        self.in_effect().map(filter_receivers).collect()
    }

    /// Finds or adds a filter, which the caller must then put into effect. A second filter starts the wait. A filter
    /// that returns during a change does not restart it, so a crash-looping canary cannot prolong it.
    fn activate(&mut self, text: &str, data: &SubscriptionData, now: Instant) -> &mut KnownFilter {
        let found = self.known.iter().position(|known| *known.text == *text);
        if let Some(at) = found.filter(|at| self.known[*at].is_in_effect()) {
            return &mut self.known[at];
        }
        self.additions += 1;
        if self.in_effect().next().is_some() {
            self.agreed_at = None;
            // The old members of a previous deployment may have vanished without unregistering, so a new filter
            // restarts the wait unless connected members disagree.
            if !self.has_filter_change() || (found.is_none() && !self.connected_members_differ()) {
                self.changed_at = Some(now);
            }
        }
        if let Some(at) = found {
            self.known.remove(at);
        } else if self.known.len() - self.live().count() >= MEMBERLESS_MAX {
            let ended = self.known.iter().position(|known| !known.is_in_effect());
            let evicted = ended.or_else(|| self.known.iter().position(|known| known.members == 0));
            self.known.remove(evicted.expect("at least one filter has no members"));
        }
        self.known.push(KnownFilter {
            text: text.into(),
            subscription: Arc::new(Subscription::new(data.clone())),
            version: data.sub_version,
            members: 0,
            last_seen: BTreeMap::new(),
            is_inherited: false,
            idle_since: None,
            ended_at: None,
        });
        self.known.last_mut().expect("it was just added")
    }

    fn live(&self) -> impl Iterator<Item = &KnownFilter> {
        self.known.iter().filter(|known| known.members > 0)
    }

    fn in_effect(&self) -> impl Iterator<Item = &KnownFilter> {
        self.known.iter().filter(|known| known.is_in_effect())
    }
}

impl KnownFilter {
    fn is_in_effect(&self) -> bool {
        let is_remembered = self.is_inherited || !self.last_seen.is_empty();
        self.members > 0 || (is_remembered && !planted(Bug::FilterEndsWithConnection))
    }

    fn record_seen(&mut self, client: &str, seen: LastSeen) {
        let has_capacity = self.last_seen.len() < SEEN_CLIENTS_MAX || self.last_seen.contains_key(client);
        let last =
            self.last_seen.entry(if has_capacity { client } else { ANY_CLIENT }.into()).or_insert(seen);
        last.at = last.at.max(seen.at);
        last.is_receiving |= seen.is_receiving;
    }

    /// Whether this filter certainly matches every message that `other` matches.
    fn includes(&self, other: &Self) -> bool {
        let tags: BTreeSet<&str> = self.text.split(" || ").collect();
        &*self.text == SUBSCRIBE_ALL || other.text.split(" || ").all(|tag| tags.contains(tag))
    }

    fn to_member_filter(&self) -> Option<MemberFilter> {
        let matcher = Arc::clone(self.subscription.filter.as_ref().ok()?);
        let is_retry_filter = topic::is_retry(&self.subscription.data.topic);
        Some(MemberFilter { matcher, text: Some(Arc::clone(&self.text)), is_retry_filter })
    }
}
