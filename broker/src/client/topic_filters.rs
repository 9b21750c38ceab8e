//! The filters that the members of one consumer group have for one topic, and which waits for which (docs/adr/0083). Pure.
//!
//! Always true: the filters are in the order in which they appeared at this broker. Their versions say nothing about that: clients
//! raise them at each rebalance.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol::body::SubscriptionData;

use super::mixed_read::{Filter, MixedRead};
use super::subscription::Subscription;
use super::wanted::Wanted;

/// How long a change is remembered after the members agree again. It outlasts the longest poll that began before.
const REMEMBERED_FOR: Duration = Duration::from_secs(130);

/// The filters of one group for one topic.
#[derive(Debug, Clone, Default)]
pub(super) struct TopicFilters {
    /// Oldest first. At most one has no members: a member that reconnects pulls before its next heartbeat.
    known: Vec<KnownFilter>,
    /// When the members began to disagree.
    changed_at: Option<Instant>,
    /// When they were first seen to agree again.
    agreed_at: Option<Instant>,
}

#[derive(Debug, Clone)]
struct KnownFilter {
    text: Arc<str>,
    subscription: Arc<Subscription>,
    /// The highest that a member has sent.
    version: i64,
    members: usize,
    /// Whether it is certainly newer than those before it.
    is_age_known: bool,
}

/// What is known about the filter of a request's sender.
#[derive(Debug, Clone, Copy)]
pub(super) enum OwnFilter<'a> {
    /// The request carries it.
    Carried(&'a Arc<Wanted>),
    /// Its text, from a heartbeat on the same connection.
    Registered(&'a str),
    Unknown,
}

impl TopicFilters {
    /// Whether a member has this filter.
    pub(super) fn is_live(&self, text: &str) -> bool {
        self.live_subscription(text).is_some()
    }

    /// The subscription with this filter, while a member has it.
    pub(super) fn live_subscription(&self, text: &str) -> Option<&Arc<Subscription>> {
        self.live().find(|known| *known.text == *text).map(|known| &known.subscription)
    }

    /// Whether the members disagree, or did so recently.
    pub(super) fn has_changed(&self) -> bool {
        self.changed_at.is_some()
    }

    /// Since when the members disagree, while they do.
    pub(super) fn differ_since(&self) -> Option<Instant> {
        self.changed_at.filter(|_| self.live().count() > 1)
    }

    /// The approximate memory.
    pub(super) fn bytes(&self) -> usize {
        self.known.iter().map(|known| known.subscription.bytes).sum()
    }

    /// Counts one more member with this filter.
    pub(super) fn add(&mut self, text: &str, data: &SubscriptionData, now: Instant, is_age_known: bool) {
        if let Some(known) = self.known.iter_mut().find(|known| known.members > 0 && *known.text == *text) {
            known.members += 1;
            known.version = known.version.max(data.sub_version);
            return;
        }
        // A filter that returns may be an old member's that has reconnected, or that of a rollback.
        let has_returned = self.known.extract_if(.., |known| *known.text == *text).count() > 0;
        if !self.known.is_empty() && self.differ_since().is_none() {
            self.changed_at = Some(now);
            self.agreed_at = None;
        }
        self.known.push(KnownFilter {
            text: text.into(),
            subscription: Arc::new(Subscription::new(data.clone())),
            version: data.sub_version,
            members: 1,
            is_age_known: is_age_known && !has_returned,
        });
    }

    /// Counts one member less with this filter.
    pub(super) fn remove(&mut self, text: &str) {
        let Some(known) = self.known.iter_mut().find(|known| *known.text == *text) else { return };
        known.members -= 1;
        if known.members == 0 {
            self.known.retain(|known| known.members > 0 || *known.text == *text);
        }
    }

    /// Forgets a change that is long over. Returns whether any member has a filter.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        let is_over = self.has_changed() && self.differ_since().is_none();
        if is_over && *self.agreed_at.get_or_insert(now) + REMEMBERED_FOR <= now {
            self.changed_at = None;
            self.known.retain(|known| known.members > 0);
        }
        self.live().next().is_some()
    }

    /// The subscription that the group takes when its own has no member left: the one with the highest version.
    pub(super) fn successor(&self) -> Option<SubscriptionData> {
        let known = self.live().max_by_key(|known| known.version)?;
        Some(SubscriptionData { sub_version: known.version, ..known.subscription.data.clone() })
    }

    /// How a request reads during a change; `None` at other times, and if its filter is invalid.
    pub(super) fn read(&self, own: OwnFilter<'_>, wait: Duration, now: Instant) -> Option<MixedRead> {
        let waits = now < self.changed_at? + wait;
        let may_be_own = |known: &KnownFilter| match own {
            OwnFilter::Carried(wanted) => {
                known.members > 0 && known.subscription.wanted.as_ref() == Ok(wanted)
            }
            OwnFilter::Registered(text) => *known.text == *text,
            OwnFilter::Unknown => known.members > 0 || waits,
        };
        let candidates = || self.known.iter().filter(|known| may_be_own(known));
        let first_newer = match self.known.iter().position(may_be_own) {
            Some(oldest) if candidates().all(|known| known.is_age_known) => oldest + 1,
            _ => 0,
        };
        // A filter without members holds up only a sender that may have it.
        let newer = self.known[first_newer..].iter().filter(|known| known.members > 0 || may_be_own(known));
        let absent = self.known[first_newer..].iter().find(|known| known.members == 0 && !may_be_own(known));
        let absent = absent.and_then(KnownFilter::filter);
        let mut filters: Vec<Filter> = candidates().filter_map(KnownFilter::filter).collect();
        if filters.is_empty() {
            let OwnFilter::Carried(wanted) = own else { return None };
            filters.push(Filter { wanted: Arc::clone(wanted), text: None });
        }
        Some(MixedRead::new(filters, newer.filter_map(KnownFilter::filter).collect(), absent, waits))
    }

    /// The filters for whose members others may have to wait.
    pub(super) fn awaited(&self) -> impl Iterator<Item = &str> {
        let is_awaited = |(at, known): &(usize, &KnownFilter)| {
            let mut older =
                self.live().enumerate().filter(|(other_at, other)| other_at < at || !other.is_age_known);
            older.any(|(_, other)| !other.includes(known))
        };
        self.live().enumerate().filter(is_awaited).map(|(_, known)| &*known.text)
    }

    fn live(&self) -> impl Iterator<Item = &KnownFilter> {
        self.known.iter().filter(|known| known.members > 0)
    }
}

impl KnownFilter {
    /// Whether it certainly wants every message that the other one wants.
    fn includes(&self, other: &Self) -> bool {
        let tags: BTreeSet<&str> = self.text.split(" || ").collect();
        &*self.text == "*" || other.text.split(" || ").all(|tag| tags.contains(tag))
    }

    fn filter(&self) -> Option<Filter> {
        let wanted = Arc::clone(self.subscription.wanted.as_ref().ok()?);
        Some(Filter { wanted, text: Some(Arc::clone(&self.text)) })
    }
}
