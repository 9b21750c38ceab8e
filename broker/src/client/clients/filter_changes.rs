//! What pulls, pops and diagnostics ask about consumer groups whose filters change (docs/adr/0083).
//!
//! Always true: while no group of this broker has a change, a read costs one atomic load here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use diagnostics::{FilterChange, FilterSkip};
use parking_lot::Mutex;
use protocol::body::{MessageModel, SubscriptionData};
use store::ReadResult;

use super::Clients;
use crate::client::consumers::ConsumerGroup;
use crate::client::members::text_of;
use crate::client::mixed_read::{ForOthers, MixedRead, Skipped};
use crate::client::subscription::Subscription;
use crate::client::topic_filters::OwnFilter;
use crate::client::wanted::Wanted;

/// How long running consumers may take to register at a broker that is new to them: 30 s for a route, and 30 s for a heartbeat.
const REGISTERED_WITHIN: Duration = Duration::from_secs(60);
/// The most pairs of group and topic whose skipped messages are remembered.
const SKIPS_MAX: usize = 4_096;
/// How long they are remembered.
const SKIP_KEPT_FOR: Duration = Duration::from_secs(24 * 3_600);

/// The state beside the registry.
#[derive(Debug, Default)]
pub(super) struct FilterChanges {
    /// Whether any group has a change. Written under the registry's write lock.
    has_any: AtomicBool,
    /// Until then, the order in which filters appear does not tell their age.
    ages_unknown_until: Mutex<Option<Instant>>,
    /// By group and topic.
    skips: Mutex<BTreeMap<(String, String), Skips>>,
}

impl FilterChanges {
    pub(super) fn note_change(&self) {
        self.has_any.store(true, Relaxed);
    }

    fn note_skip(&self, group: &str, topic: &str, skipped: Skipped, now: Instant) {
        let key = (group.to_owned(), topic.to_owned());
        let mut skips = self.skips.lock();
        let known = skips.get(&key).map(|known| &known.skipped);
        if known.is_none() && skips.len() >= SKIPS_MAX {
            return;
        }
        let cause = match skipped.absent_filter {
            Some(_) => "the last member with the newer filter has left",
            None => "its members still have different filters after filterChangeWaitSeconds",
        };
        let skipped = skipped.after(known);
        if known != Some(&skipped) {
            let stored_ms = skipped.oldest_stored_ms;
            tracing::warn!(group, topic, stored_ms, "a consumer group skips messages: {cause}");
        }
        skips.insert(key, Skips { skipped, last_at: now });
    }

    /// A filter that has a member again was not rolled back, so the application misses what was skipped meanwhile.
    fn note_returns(&self, group: &str, subscriptions: &[SubscriptionData]) {
        let mut skips = self.skips.lock();
        if skips.is_empty() {
            return;
        }
        for data in subscriptions {
            if let Some(known) = skips.get_mut(&(group.to_owned(), data.topic.to_string())) {
                known.skipped.absent_filter.take_if(|absent| **absent == *text_of(data));
            }
        }
    }
}

/// The messages that a group has skipped although a member wanted them.
#[derive(Debug)]
struct Skips {
    skipped: Skipped,
    last_at: Instant,
}

/// How a request names its filter.
#[derive(Debug, Clone, Copy)]
pub(crate) enum FilterOf<'a> {
    /// It carries the filter.
    Request(&'a Arc<Wanted>),
    /// It relies on the heartbeats of this connection. That of a forwarded request has sent none.
    Connection(u64),
}

impl Clients {
    /// Whether the members of any group disagree about a filter, or did so while a request was waiting.
    pub(crate) fn has_filter_changes(&self) -> bool {
        self.filter_changes.has_any.load(Relaxed)
    }

    /// How a request reads while its group's filter changes; `None` if it reads as usual.
    pub(crate) fn mixed_read(&self, group: &str, topic: &str, filter: FilterOf<'_>) -> Option<MixedRead> {
        // The record of a light queue's message has no offset in that queue.
        if !self.has_filter_changes() || protocol::light::is_light(topic) {
            return None;
        }
        let wait = self.filter_change_wait()?;
        let registry = self.read();
        if registry.copied.get(group).is_some_and(|copied| copied.is_changing_filter) {
            let carried = if let FilterOf::Request(wanted) = filter { Some(wanted) } else { None };
            return Some(MixedRead::skipping_nothing(carried));
        }
        let group = registry.consumer_group(group)?;
        if group.settings.message_model == MessageModel::Broadcasting {
            return None;
        }
        let own = match filter {
            FilterOf::Request(wanted) => OwnFilter::Carried(wanted),
            FilterOf::Connection(number) => {
                let text = group.own.get(&number).and_then(|member| member.filters.0.get(topic));
                text.map_or(OwnFilter::Unknown, |text| OwnFilter::Registered(text))
            }
        };
        group.filters.get(topic)?.read(own, wait, self.runtime.now())
    }

    /// The filter of the member on this connection, while its pulls are mixed reads.
    pub(crate) fn filter_in_change(
        &self,
        group: &str,
        topic: &str,
        connection_id: u64,
    ) -> Option<Arc<Subscription>> {
        self.mixed_read(group, topic, FilterOf::Connection(connection_id))?;
        let registry = self.read();
        let group = registry.consumer_group(group)?;
        let text = group.own.get(&connection_id)?.filters.0.get(topic)?;
        group.filters.get(topic)?.live_subscription(text).cloned()
    }

    /// The group's present filter, if that of this subscription has no member left.
    pub(crate) fn successor_of_filter(&self, group: &str, data: &SubscriptionData) -> Option<Arc<Wanted>> {
        let registry = self.read();
        let filters = registry.consumer_group(group).and_then(|group| group.filters.get(&data.topic));
        if filters.is_some_and(|filters| filters.is_live(&text_of(data))) {
            return None;
        }
        registry.subscription(group, &data.topic)?.1?.wanted.clone().ok()
    }

    /// Applies a mixed read, and records what it skips. Returns the message before which it has stopped.
    pub(crate) fn apply_mixed(
        &self,
        group: &str,
        topic: &str,
        mixed: &MixedRead,
        read: &mut ReadResult,
    ) -> Option<Bytes> {
        let ForOthers { stopped_at, skipped } = mixed.apply(read);
        if let Some(skipped) = skipped {
            self.filter_changes.note_skip(group, topic, skipped, self.runtime.now());
        }
        stopped_at
    }

    /// Called when an operator has reset a group's offsets in a whole topic.
    pub(crate) fn forget_skips(&self, group: &str, topic: &str) {
        self.filter_changes.skips.lock().remove(&(group.to_owned(), topic.to_owned()));
    }

    /// Called when consumers that are already running may register here next, in any order.
    pub(crate) fn expect_running_consumers(&self) {
        *self.filter_changes.ages_unknown_until.lock() = Some(self.runtime.now() + REGISTERED_WITHIN);
    }

    /// The groups that wait for their members to agree.
    pub(crate) fn waiting_filter_changes(&self) -> Vec<FilterChange> {
        self.read().consumer_groups().flat_map(|(name, group)| self.waits_of(name, group)).collect()
    }

    /// Whether this group does, here or at a peer from which members are copied.
    pub(in crate::client) fn waits_for_filters(&self, name: &str) -> bool {
        let registry = self.read();
        registry.copied.get(name).is_some_and(|copied| copied.is_changing_filter)
            || registry.consumer_group(name).is_some_and(|group| !self.waits_of(name, group).is_empty())
    }

    /// The groups that have skipped messages despite their wait.
    pub(crate) fn filter_skips(&self) -> Vec<FilterSkip> {
        let skips = self.filter_changes.skips.lock();
        let reported = skips.iter().map(|((group, topic), skips)| FilterSkip {
            group: group.clone(),
            topic: topic.clone(),
            oldest_stored_ms: skips.skipped.oldest_stored_ms,
            absent_filter: skips.skipped.absent_filter.as_deref().map(str::to_owned),
            ago_ms: self.runtime.now().saturating_duration_since(skips.last_at).as_millis() as i64,
        });
        reported.collect()
    }

    /// Records a member's own filters.
    pub(in crate::client) fn describe(
        &self,
        group: &str,
        connection_id: u64,
        subscriptions: &[SubscriptionData],
    ) {
        let now = self.runtime.now();
        let is_age_known = self.filter_changes.ages_unknown_until.lock().is_none_or(|until| until <= now);
        self.filter_changes.note_returns(group, subscriptions);
        let mut registry = self.registry.write();
        registry.describe(group, connection_id, subscriptions, now, is_age_known);
        if registry.consumer_group(group).is_some_and(|group| group.has_changed_filters()) {
            self.filter_changes.note_change();
        }
    }

    pub(super) fn expire_filter_changes(&self) {
        let now = self.runtime.now();
        self.filter_changes.skips.lock().retain(|_, skips| now < skips.last_at + SKIP_KEPT_FOR);
        let mut registry = self.registry.write();
        self.filter_changes.has_any.store(registry.expire_filters(now), Relaxed);
    }

    fn waits_of<C>(&self, name: &str, group: &ConsumerGroup<C>) -> Vec<FilterChange> {
        let wait =
            self.filter_change_wait().filter(|_| group.settings.message_model != MessageModel::Broadcasting);
        let waits = group.filters.iter().filter_map(|(topic, filters)| {
            let left = (filters.differ_since()? + wait?).checked_duration_since(self.runtime.now())?;
            Some(FilterChange {
                group: name.to_owned(),
                topic: topic.clone(),
                awaited: filters.awaited().map(str::to_owned).collect(),
                left_ms: left.as_millis() as i64,
            })
        });
        waits.collect()
    }

    fn filter_change_wait(&self) -> Option<Duration> {
        Some(self.config.get().broker.filter_change_wait.duration()).filter(|wait| !wait.is_zero())
    }
}
