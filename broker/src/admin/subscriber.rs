//! Gathers a consumer group's [`progress::GroupQueueOffsets`] in a topic, from which tools, metrics and diagnostics compute
//! lag.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use progress::{ConsumerLag, GroupQueueOffsets};
use protocol::topic::DEAD_LETTERS_GROUP;

use crate::clients::Subscription;
use crate::consume::pop::PopPosition;
use crate::metadata::initial_offset::is_first_message_recent;
use crate::parts::BrokerParts;
use crate::request::signed;

/// A consumer group that pulls or pops one topic.
pub(crate) struct Subscriber<'a> {
    parts: &'a BrokerParts,
    group: &'a str,
    topic: &'a str,
    pub(crate) subscription: Option<Arc<Subscription>>,
    /// Whether its members keep their offsets themselves, so that the stored ones mean nothing.
    pub(crate) is_broadcasting: bool,
}

impl<'a> Subscriber<'a> {
    pub(crate) fn new(parts: &'a BrokerParts, group: &'a str, topic: &'a str) -> Self {
        let subscription = parts
            .clients
            .connected
            .read()
            .subscription(group, topic)
            .and_then(|(_, subscription)| subscription);
        Self {
            parts,
            group,
            topic,
            subscription,
            is_broadcasting: parts.clients.connected.is_broadcasting(group, topic, &parts.metadata.offsets),
        }
    }

    /// The POP position in a queue, if the group has unacked messages there and has not since pulled past them.
    pub(crate) fn pop_position(&self, queue: u32) -> Option<PopPosition> {
        let position = self.parts.consume.pop.table.position(self.group, self.topic, queue)?;
        let pulled = self.subscription.as_ref().and_then(|subscription| subscription.pulled.get(queue));
        (!self.is_broadcasting && pulled < Some(position.next)).then_some(position)
    }

    pub(crate) fn position_and_lag(&self, queue: u32) -> (GroupQueueOffsets, ConsumerLag) {
        let Self { parts, group, topic, .. } = *self;
        let committed = parts
            .metadata
            .offsets
            .get(group, topic, queue)
            .filter(|offset| *offset >= 0 && !self.is_broadcasting);
        let pulled = self.subscription.as_ref().and_then(|subscription| subscription.pulled.get(queue));
        let pulled = pulled.filter(|_| parts.metadata.offsets.pending_reset(group, topic, queue).is_none());
        let popped = parts.consume.pop.table.progress(group, topic, queue);
        let position = GroupQueueOffsets {
            min: signed(parts.store.min_offset(topic, queue)),
            max: signed(parts.store.max_offset(topic, queue)),
            committed,
            fetched: pulled.max(popped.map(|popped| popped.delivered_end)),
            acknowledged: popped.map_or(0, |popped| popped.acknowledged),
        };
        let starts_at_min = || {
            !self.is_broadcasting && is_first_message_recent(&parts.store, &parts.config.get(), topic, queue)
        };
        (position, position.lag(starts_at_min))
    }
}

/// The topics in which a group has offsets, or to which its members subscribe.
pub(crate) fn topics_of(parts: &BrokerParts, group: &str) -> BTreeSet<String> {
    let mut topics = parts.metadata.offsets.consumed_topics(group);
    if let Some(members) = parts.clients.connected.read().consumer_group(group) {
        topics.extend(members.subscriptions.keys().map(|topic| topic.to_string()));
    }
    topics
}

/// The offsets of a queue's unhandled dead letters: those that an operator has neither resent nor dismissed.
pub(crate) fn unhandled_offsets(parts: &BrokerParts, topic: &str, queue: u32) -> Range<i64> {
    let position = parts.metadata.offsets.get(DEAD_LETTERS_GROUP, topic, queue).unwrap_or(0);
    let min = signed(parts.store.min_offset(topic, queue));
    let max = signed(parts.store.max_offset(topic, queue));
    position.max(min).min(max)..max
}
