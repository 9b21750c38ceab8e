//! Lite groups: consumer groups that consume the lite topics below one parent topic, which their attributes name.

use std::collections::BTreeMap;

use protocol::{light_queue, topic};

use crate::config::Config;
use crate::error::BrokerError;

/// Source: RocketMQ 5.5.1 `SubscriptionGroupAttributes`.
const CLIENT_QUOTA_DEFAULT: usize = 2_000;
/// RocketMQ's limit on pending events per client. It has no effect here.
const EVENTS_MAX: &str = "lite.sub.client.max.event.cnt";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LiteGroup {
    /// The topic whose lite topics it consumes.
    pub(crate) parent: String,
    /// Whether a lite topic has at most one subscriber in the group.
    pub(crate) is_exclusive: bool,
    /// Whether it consumes all lite topics of its parent.
    pub(crate) is_wildcard: bool,
    /// The most lite topics of one client; `usize::MAX` for no limit.
    pub(crate) client_quota: usize,
    /// Whether the offset goes back to the first message when an exclusive subscriber is replaced.
    pub(crate) resets_at_eviction: bool,
    /// Whether the offset goes back to the first message when a client unsubscribes.
    pub(crate) resets_at_unsubscribe: bool,
}

impl LiteGroup {
    /// `None` unless the attributes name a parent. An invalid value, which can only come from a file, counts as absent.
    pub(super) fn from_attributes(attributes: &BTreeMap<String, String>) -> Option<Self> {
        let parent =
            attributes.get(light_queue::BIND_TOPIC_ATTRIBUTE).filter(|parent| !parent.is_empty())?.clone();
        let is =
            |key: &str, word: &str| attributes.get(key).is_some_and(|value| value.eq_ignore_ascii_case(word));
        let quota = attributes.get(light_queue::CLIENT_QUOTA_ATTRIBUTE).and_then(|value| parse_quota(value));
        Some(Self {
            parent,
            is_exclusive: is(light_queue::SUBSCRIPTION_MODEL_ATTRIBUTE, "Exclusive"),
            // RocketMQ treats any value as true.
            is_wildcard: attributes.contains_key(light_queue::WILDCARD_ATTRIBUTE)
                && !is(light_queue::WILDCARD_ATTRIBUTE, "false"),
            client_quota: quota.unwrap_or(CLIENT_QUOTA_DEFAULT),
            resets_at_eviction: is(light_queue::RESET_AT_EVICTION_ATTRIBUTE, "true"),
            resets_at_unsubscribe: is(light_queue::RESET_AT_UNSUBSCRIBE_ATTRIBUTE, "true"),
        })
    }
}

fn parse_quota(value: &str) -> Option<usize> {
    if value == "-1" { Some(usize::MAX) } else { value.parse().ok() }
}

/// Checks an attribute that a request sets. Only `lite.*` attributes have rules.
pub(super) fn check_attribute(key: &str, value: &str) -> Result<(), BrokerError> {
    let is_flag = value.eq_ignore_ascii_case("true") || value.eq_ignore_ascii_case("false");
    let (name, is_valid, allowed) = match key {
        light_queue::BIND_TOPIC_ATTRIBUTE => {
            (light_queue::BIND_TOPIC_ATTRIBUTE, topic::validate(value).is_ok(), "the name of a topic")
        }
        light_queue::SUBSCRIPTION_MODEL_ATTRIBUTE => (
            light_queue::SUBSCRIPTION_MODEL_ATTRIBUTE,
            matches!(value, "Shared" | "Exclusive"),
            "Shared or Exclusive",
        ),
        light_queue::CLIENT_QUOTA_ATTRIBUTE => (
            light_queue::CLIENT_QUOTA_ATTRIBUTE,
            parse_quota(value).is_some(),
            "0 or more, or -1 for no limit",
        ),
        light_queue::RESET_AT_EVICTION_ATTRIBUTE => {
            (light_queue::RESET_AT_EVICTION_ATTRIBUTE, is_flag, "true or false")
        }
        light_queue::RESET_AT_UNSUBSCRIBE_ATTRIBUTE => {
            (light_queue::RESET_AT_UNSUBSCRIBE_ATTRIBUTE, is_flag, "true or false")
        }
        EVENTS_MAX => (EVENTS_MAX, value.parse::<u64>().is_ok_and(|count| count >= 10), "10 or more"),
        _ if key == light_queue::WILDCARD_ATTRIBUTE || !key.starts_with("lite.") => return Ok(()),
        _ => {
            let allowed = "lite.bind.topic, lite.sub.model, lite.sub.wildcard, lite.sub.client.quota, \
                           lite.sub.client.max.event.cnt, lite.sub.reset.offset.exclusive or \
                           lite.sub.reset.offset.unsubscribe";
            return Err(BrokerError::Parameter { name: "group attribute", value: truncated(key), allowed });
        }
    };
    if is_valid { Ok(()) } else { Err(BrokerError::Parameter { name, value: truncated(value), allowed }) }
}

fn truncated(text: &str) -> String {
    text.chars().take(64).collect()
}

pub(crate) fn require_light_queues(config: &Config) -> Result<(), BrokerError> {
    if !(config.broker.lmq && config.broker.multi_dispatch) {
        return Err(BrokerError::LightQueuesDisabled);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lite(more: &[(&str, &str)]) -> LiteGroup {
        let pairs = more.iter().chain(&[(light_queue::BIND_TOPIC_ATTRIBUTE, "P")]);
        LiteGroup::from_attributes(
            &pairs.map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        )
        .unwrap()
    }

    #[test]
    fn false_is_no_wildcard_and_minus_one_is_no_quota() {
        assert_eq!(LiteGroup::from_attributes(&BTreeMap::new()), None);
        assert_eq!((lite(&[]).is_wildcard, lite(&[]).client_quota), (false, 2_000));
        assert!(
            lite(&[(light_queue::WILDCARD_ATTRIBUTE, "*")]).is_wildcard
                && !lite(&[(light_queue::WILDCARD_ATTRIBUTE, "false")]).is_wildcard
        );
        assert_eq!(lite(&[(light_queue::CLIENT_QUOTA_ATTRIBUTE, "-1")]).client_quota, usize::MAX);
    }
}
