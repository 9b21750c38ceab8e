//! The settings and filters that each member of a consumer group reports in its heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;

use diagnostics::filter_text;
use protocol::body::SubscriptionData;
use protocol::topic;

use super::consumers::ConsumerSettings;

/// The approximate memory of one subscription, excluding its strings.
const ENTRY_BYTES: usize = 96;

/// One connection of a consumer.
#[derive(Debug, Clone)]
pub(crate) struct MemberInfo {
    /// When it joined its group, in milliseconds since 1970.
    pub(crate) joined_ms: i64,
    pub(crate) settings: ConsumerSettings,
    pub(crate) filters: MemberFilters,
}

/// A member's filter text for each topic. The retry topic's entry lists the member's other topics. Clones share their
/// memory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MemberFilters(pub(super) Arc<BTreeMap<String, String>>);

impl MemberFilters {
    pub(super) fn from_subscriptions(subscriptions: &[SubscriptionData]) -> Self {
        Self(Arc::new(subscriptions.iter().map(|data| (data.topic.clone(), filter_text_of(data))).collect()))
    }

    /// The filters that the application set: all but the retry topic's.
    pub(crate) fn application_filters(&self) -> BTreeMap<String, String> {
        let application_filters = self.0.iter().filter(|(topic, _)| !topic::is_retry(topic));
        application_filters.map(|(topic, filter)| (topic.clone(), filter.clone())).collect()
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.iter().map(|(topic, filter)| ENTRY_BYTES + topic.len() + filter.len()).sum()
    }
}

/// Normalizes a member's subscriptions for comparison. Clients subscribe to their retry topic with `*` and pass each
/// retry to whatever listener they have, so the retry filter lists the member's topics instead of tags.
pub(super) fn comparable_subscriptions(
    group: &str,
    subscriptions: &[SubscriptionData],
) -> Vec<SubscriptionData> {
    let (retries, mut own): (Vec<_>, Vec<_>) =
        subscriptions.iter().cloned().partition(|data| topic::is_retry(&data.topic));
    let topic = topic::retry_topic(group);
    if !own.is_empty() && retries.iter().any(|data| data.topic == topic) {
        let sub_string = Vec::from_iter(own.iter().map(|data| data.topic.as_str())).join(" || ");
        own.push(SubscriptionData { topic, sub_string, ..SubscriptionData::default() });
    }
    own
}

/// The text by which filters are compared.
pub(super) fn filter_text_of(data: &SubscriptionData) -> String {
    filter_text(data.is_tag(), &data.sub_string)
}
