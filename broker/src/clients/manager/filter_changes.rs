//! Handles *filter changes*: periods in which the members of a consumer group have different filters, as in a rolling
//! deployment. A [`MixedFilterRead`] then waits at other members' messages (docs/design/consumers.md#filters).
//! An *inherited* filter is known only from the *filter record* that the previous leader persisted.
//!
//! Invariant: while no group has a filter change, a read costs only three atomic loads here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use diagnostics::{FilterChange, FilterSkip};
use parking_lot::Mutex;
use protocol::body::SubscriptionData;
use protocol::tags::SUBSCRIBE_ALL;
use protocol::{light_queue, topic};
use store::ReadResult;

use super::Clients;
use crate::clients::consumers::ConsumerSettings;
use crate::clients::filters::mixed_read::{MixedFilterRead, MixedFilterReadResult, SkippedMessages};
use crate::clients::filters::subscription::Subscription;
use crate::clients::filters::subscription_filter::SubscriptionFilter;
use crate::clients::filters::topic_filters::{ANY_CLIENT, RequesterFilter, TopicFilters};
use crate::clients::limits::{check_client_id, check_name, check_subscription};
use crate::clients::members::filter_text_of;
use crate::clients::registry::ClientRegistry;

/// A client's receives are recorded at most this often, so that most of them need no write lock.
const RECEIVE_RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// The most pairs of group and topic whose skipped messages are remembered.
const SKIPS_MAX: usize = 4_096;
const SKIP_TTL: Duration = Duration::from_secs(24 * 3_600);

/// Filter change state that is read without the registry's lock.
#[derive(Debug, Default)]
pub(super) struct FilterChanges {
    /// Whether any group has a change. Written under the registry's write lock.
    has_any: AtomicBool,
    /// By group and topic.
    skips: Mutex<BTreeMap<(String, String), SkipRecord>>,
}

impl FilterChanges {
    pub(super) fn mark_changed(&self) {
        self.has_any.store(true, Relaxed);
    }

    fn record_skip(&self, group: &str, topic: &str, skipped: SkippedMessages, now: Instant) {
        let key = (group.to_owned(), topic.to_owned());
        let mut skips = self.skips.lock();
        let known = skips.get(&key).map(|known| &known.skipped);
        if known.is_none() && skips.len() >= SKIPS_MAX {
            return;
        }
        let cause = match skipped.absent_filter {
            Some(_) => "the last member whose filter matches them has left, or was inactive for a minute",
            None => "its members still have different filters after filterChangeWaitSeconds",
        };
        let skipped = skipped.merge(known);
        if known != Some(&skipped) {
            let stored_ms = skipped.oldest_stored_ms;
            tracing::warn!(group, topic, stored_ms, "a consumer group skips messages: {cause}");
        }
        skips.insert(key, SkipRecord { skipped, last_at: now });
    }

    /// Clears `absent_filter` where a member uses that filter again: the application still needs the skipped messages.
    fn record_returned_filters(&self, group: &str, subscriptions: &[SubscriptionData]) {
        let mut skips = self.skips.lock();
        if skips.is_empty() {
            return;
        }
        for data in subscriptions {
            if let Some(known) = skips.get_mut(&(group.to_owned(), data.topic.to_string())) {
                known.skipped.absent_filter.take_if(|absent| **absent == *filter_text_of(data));
            }
        }
    }
}

/// The messages that a group skipped although a member's filter matched them.
#[derive(Debug)]
struct SkipRecord {
    skipped: SkippedMessages,
    last_at: Instant,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum FilterSource<'a> {
    /// A pop carries the filter.
    Pop(&'a Arc<SubscriptionFilter>),
    /// A pull carries the filter. The number is its connection id.
    Pull(&'a Arc<SubscriptionFilter>, u64),
    /// The heartbeats on the connection with this id have the filter. A forwarded request's connection has no heartbeats.
    Connection(u64),
}

impl Clients {
    /// Whether the members of any group disagree about a filter, or did so while a request was waiting.
    pub(crate) fn has_filter_changes(&self) -> bool {
        self.sync_filter_record();
        self.filter_changes.has_any.load(Relaxed)
    }

    /// How a request reads while its group's filter changes; `None` if it reads as usual.
    pub(crate) fn mixed_read(
        &self,
        group: &str,
        topic: &str,
        source: FilterSource<'_>,
    ) -> Option<MixedFilterRead> {
        // A stored record does not contain its offset in a light queue.
        if !self.has_filter_changes() || light_queue::is_light(topic) || topic::is_retry(topic) {
            return None;
        }
        let wait = self.filter_change_wait()?;
        let registry = self.read();
        // Another replica reports a change that the leader has not persisted: the write may lag, or omit this group for its size.
        if registry.copied.get(group).is_some_and(|copied| copied.is_changing_filter)
            && !registry.filters.application_filters(group).any(TopicFilters::is_inherited)
        {
            let carried = match source {
                FilterSource::Pop(request_filter) | FilterSource::Pull(request_filter, _) => {
                    Some(request_filter)
                }
                FilterSource::Connection(_) => None,
            };
            return Some(MixedFilterRead::skipping_nothing(carried));
        }
        if registry.broadcasts(group) {
            return None;
        }
        let registered = |connection_id| registry.member_filter_text(group, topic, connection_id);
        let own = match source {
            FilterSource::Pull(request_filter, connection_id)
                if registered(connection_id) == Some(SUBSCRIBE_ALL) =>
            {
                RequesterFilter::Narrowed(request_filter)
            }
            FilterSource::Pop(request_filter) | FilterSource::Pull(request_filter, _) => {
                RequesterFilter::Carried(request_filter)
            }
            FilterSource::Connection(connection_id) => {
                registered(connection_id).map_or(RequesterFilter::Unknown, RequesterFilter::Registered)
            }
        };
        registry.filters.get(group, topic)?.mixed_read(own, wait, self.runtime.now())
    }

    /// How a pull on this connection reads a retry topic while the members' topics differ; `None` if it reads as usual.
    pub(crate) fn mixed_retry_read(
        &self,
        group: &str,
        topic: &str,
        connection_id: u64,
        request_filter: &Arc<SubscriptionFilter>,
    ) -> Option<MixedFilterRead> {
        if !self.has_filter_changes() || !topic::is_retry(topic) {
            return None;
        }
        let (wait, registry) = (self.filter_change_wait()?, self.read());
        let own = registry
            .member_filter_text(group, topic, connection_id)
            .map_or(RequesterFilter::Unknown, RequesterFilter::Registered);
        registry
            .filters
            .get(group, topic)?
            .mixed_read(own, wait, self.runtime.now())?
            .for_retry_topic(request_filter)
    }

    /// The settings and topics of the member on this connection, while other members of its group have other topics.
    pub(in crate::clients) fn member_topics_if_group_differs(
        &self,
        group: &str,
        connection_id: u64,
    ) -> Option<(ConsumerSettings, Vec<String>)> {
        let registry = self.read();
        registry.filters.get(group, &topic::retry_topic(group))?.disagreeing_since()?;
        let member = registry.consumer_group(group)?.member_info.get(&connection_id)?;
        Some((member.settings, member.filters.0.keys().cloned().collect()))
    }

    /// The subscription of the member on this connection; `None` unless its group has a filter change.
    pub(crate) fn subscription_during_filter_change(
        &self,
        group: &str,
        topic: &str,
        connection_id: u64,
    ) -> Option<Arc<Subscription>> {
        self.mixed_read(group, topic, FilterSource::Connection(connection_id))?;
        let registry = self.read();
        let text = registry.member_filter_text(group, topic, connection_id)?;
        registry.filters.get(group, topic)?.connected_subscription(text).cloned()
    }

    /// The group's current filter, if no connected member uses the filter of `data` any more.
    pub(crate) fn replacement_for_unused_filter(
        &self,
        group: &str,
        data: &SubscriptionData,
    ) -> Option<Arc<SubscriptionFilter>> {
        let registry = self.read();
        if registry
            .filters
            .get(group, &data.topic)
            .is_some_and(|filters| filters.is_used_by_connected_member(&filter_text_of(data)))
        {
            return None;
        }
        registry.subscription(group, &data.topic)?.1?.filter.clone().ok()
    }

    /// Applies a mixed read, and records its skips. Returns the message at which it stopped.
    pub(crate) fn apply_mixed_filter_read(
        &self,
        group: &str,
        topic: &str,
        mixed: &MixedFilterRead,
        read: &mut ReadResult,
    ) -> Option<Bytes> {
        let MixedFilterReadResult { stopped_at, skipped } = mixed.apply(read);
        if let Some(skipped) = skipped {
            self.filter_changes.record_skip(group, topic, skipped, self.runtime.now());
        }
        stopped_at
    }

    /// Called when an operator has reset a group's offsets in a whole topic.
    pub(crate) fn clear_filter_skips(&self, group: &str, topic: &str) {
        self.filter_changes.skips.lock().remove(&(group.to_owned(), topic.to_owned()));
    }

    pub(crate) fn pending_filter_changes(&self) -> Vec<FilterChange> {
        self.sync_filter_record();
        let registry = self.read();
        let changed = registry.filters.changed().filter(|(group, ..)| !registry.broadcasts(group));
        let waits = changed.filter_map(|(group, topic, filters)| {
            let remaining = self.remaining_wait(filters)?;
            Some(FilterChange {
                group: group.to_owned(),
                topic: topic.to_owned(),
                left_ms: i64::try_from(remaining.as_millis()).ok(),
                awaited: filters.widest_filters().map(str::to_owned).collect(),
                receivers: filters.receivers(),
            })
        });
        waits.collect()
    }

    /// Whether the group's connected members are waiting to agree on a filter, here or at another replica whose member
    /// list this one copied at startup.
    pub(in crate::clients) fn is_waiting_for_filter_agreement(&self, name: &str) -> bool {
        let registry = self.read();
        let waits = |filters: &TopicFilters| {
            filters.connected_members_differ() && self.remaining_wait(filters).is_some()
        };
        registry.copied.get(name).is_some_and(|copied| copied.is_changing_filter)
            || (!registry.broadcasts(name) && registry.filters.application_filters(name).any(waits))
    }

    /// The groups that have skipped messages which a member's filter matched.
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

    pub(in crate::clients) fn set_member_filters(
        &self,
        group: &str,
        connection_id: u64,
        subscriptions: &[SubscriptionData],
    ) {
        self.filter_changes.record_returned_filters(group, subscriptions);
        let mut registry = self.registry.write();
        registry.set_member_filters(group, connection_id, subscriptions, self.runtime.now());
        self.notify_filter_change(&mut registry);
    }

    /// Records the filter of a receive. Only a gRPC endpoint knows the id of its client.
    pub(crate) fn record_receive(
        &self,
        group: &str,
        client: Option<&str>,
        data: impl FnOnce() -> SubscriptionData,
    ) {
        if self.filter_change_wait().is_none() {
            return;
        }
        let data = data();
        let (topic, id) = (&data.topic, client.unwrap_or(ANY_CLIENT));
        let checked = check_subscription(&data)
            .and_then(|()| check_client_id(id))
            .and_then(|()| check_name("consumerGroup", group));
        if checked.is_err() || topic::is_retry(topic) || light_queue::is_light(topic) {
            return;
        }
        let (text, now) = (filter_text_of(&data), self.runtime.now());
        let registry = self.read();
        let known = registry.filters.get(group, topic);
        let received_at = known.and_then(|filters| filters.received_at(&text, id));
        // Recording an anonymous receive would keep a connected member's filter in effect after it unregisters.
        let is_unchanged = received_at.is_some_and(|at| now < at + RECEIVE_RECORD_INTERVAL)
            || (client.is_none() && known.is_some_and(|filters| filters.is_used_by_connected_member(&text)));
        if is_unchanged || !registry.has_capacity_for_filters(std::slice::from_ref(&data)) {
            return;
        }
        drop(registry);
        let kind = data.expression_type.as_deref().unwrap_or_default();
        if received_at.is_none() && SubscriptionFilter::parse(kind, &data.sub_string).is_err() {
            return;
        }
        self.filter_changes.record_returned_filters(group, std::slice::from_ref(&data));
        let mut registry = self.registry.write();
        registry.filters.update(group, topic, |filters| filters.record_receive(&text, &data, id, now));
        self.notify_filter_change(&mut registry);
    }

    /// Ends the filters of a client that unregisters, unless other clients use them.
    pub(in crate::clients) fn remove_client_filters(&self, group: &str, client: &str) {
        let mut registry = self.registry.write();
        registry.filters.remove_client(group, client);
        self.notify_filter_change(&mut registry);
    }

    /// Expires the filters of the groups with a change. After the grace period, every running member has had time to reach this
    /// leader. So the previous leader's filters expire too, unless some member is still known only from another replica.
    pub(in crate::clients) fn expire_changed_filters(&self, has_grace_period_ended: bool) {
        self.sync_filter_record();
        let now = self.runtime.now();
        let ClientRegistry { filters, copied, .. } = &mut *self.registry.write();
        if has_grace_period_ended {
            filters.clear_inherited(now, |group, _| copied.get(group).is_none());
        }
        filters.expire_changed(now);
        filters.is_dirty = false;
    }

    pub(super) fn expire_filter_changes(&self) {
        self.sync_filter_record();
        let now = self.runtime.now();
        self.filter_changes.skips.lock().retain(|_, skips| now < skips.last_at + SKIP_TTL);
        let mut registry = self.registry.write();
        registry.filters.expire_unchanged(now);
        let has_any = registry.filters.has_filter_change() || registry.copied.has_filter_changes();
        self.filter_changes.has_any.store(has_any, Relaxed);
    }

    fn remaining_wait(&self, filters: &TopicFilters) -> Option<Duration> {
        filters.remaining_wait(self.filter_change_wait()?, self.runtime.now())
    }

    /// `filterChangeWaitSeconds`; `None` if it is 0. An unlimited wait overflows `i64` milliseconds.
    pub(super) fn filter_change_wait(&self) -> Option<Duration> {
        Some(self.config.get().broker.filter_change_wait.duration()).filter(|wait| !wait.is_zero())
    }
}
