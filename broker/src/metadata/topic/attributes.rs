//! The attributes of a topic, and how a request changes them. Source: RocketMQ `TopicAttributes`,
//! `AttributeUtil.alterCurrentAttributes`.

use std::collections::BTreeMap;

use protocol::topic::{DEDUP_WINDOW, MESSAGE_TYPE};

use crate::config::queue_mapping;
use crate::config::topic_attributes::{Attribute, window_seconds};
use crate::error::BrokerError;

pub(crate) type Attributes = BTreeMap<String, String>;

/// Parses the changes in a request header: `+key=value` sets an attribute, `-key` removes one, separated by commas.
pub(crate) fn parse(text: &str) -> Result<Attributes, BrokerError> {
    let mut changes = Attributes::new();
    for change in text.split(',').map(str::trim).filter(|change| !change.is_empty()) {
        let (key, value) = match change.split_once('=') {
            Some((key, value)) if key.len() > 1 && key.starts_with('+') && !value.is_empty() => (key, value),
            None if change.len() > 1 && change.starts_with('-') => (change, ""),
            Some(_) | None => {
                return Err(invalid(change, "expected +key=value or -key, separated by commas"));
            }
        };
        if changes.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(invalid(change, "the key appears twice"));
        }
    }
    Ok(changes)
}

/// Applies changes, whose keys start with `+` or `-`. `current` is `None` for a new topic.
pub(crate) fn alter(current: Option<&Attributes>, changes: &Attributes) -> Result<Attributes, BrokerError> {
    let mut altered = current.cloned().unwrap_or_default();
    for (change, value) in changes {
        let key = change.trim_start_matches(['+', '-']);
        if key == queue_mapping::ATTRIBUTE {
            // A tool may send back what it has read.
            if altered.get(key) == Some(value) {
                continue;
            }
            return Err(invalid(key, "only RocketMQ's mqadmin updateStaticTopic sets it"));
        }
        let attribute = Attribute::find(key).ok_or_else(|| unsupported(key))?;
        // Batches are stored as ordinary messages. Record that, or a RocketMQ broker that opens the store would look
        // for them in its batch consume queues.
        let value =
            if (key, value.as_str()) == ("queue.type", "BatchCQ") { "SimpleCQ" } else { value.as_str() };
        let is_new_value =
            current.is_some_and(|current| current.get(key).is_some_and(|current| current != value));
        if is_new_value && !attribute.may_change {
            return Err(invalid(change, "it cannot be changed after the topic was created"));
        }
        if change.starts_with('-') {
            altered.remove(key);
            continue;
        }
        if let Some(reason) = attribute.refusal(value) {
            return Err(invalid(value, &reason));
        }
        altered.insert(key.to_owned(), value.to_owned());
    }
    Ok(altered)
}

/// Refuses changes that give a topic the message type `MIXED`. Source: RocketMQ 5.3.3 `AdminBrokerProcessor.updateAndCreateTopic`.
pub(crate) fn refuse_mixed(changes: &Attributes) -> Result<(), BrokerError> {
    match changes
        .iter()
        .find(|(change, value)| change.trim_start_matches('+') == MESSAGE_TYPE && *value == "MIXED")
    {
        Some((_, value)) => {
            Err(invalid(value, "MIXED message type is not supported. Set enableMixedMessageType=true"))
        }
        None => Ok(()),
    }
}

pub(crate) fn dedup_window_ms(attributes: &Attributes) -> Option<i64> {
    window_seconds(attributes.get(DEDUP_WINDOW)?)
        .filter(|seconds| *seconds > 0)
        .map(|seconds| seconds * 1_000)
}

fn unsupported(key: &str) -> BrokerError {
    invalid(
        key,
        "unsupported key; expected message.type, reserve.time, dedup.window, lite.topic.expiration, queue.type or cleanup.policy",
    )
}

fn invalid(attribute: &str, reason: &str) -> BrokerError {
    BrokerError::Attribute { attribute: attribute.chars().take(64).collect(), reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attributes<const N: usize>(pairs: [(&str, &str); N]) -> Attributes {
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
    }

    #[test]
    fn attributes_are_added_changed_and_removed() {
        let current = attributes([("message.type", "NORMAL"), ("reserve.time", "5")]);
        let changes = parse("+message.type=FIFO, -reserve.time").unwrap();
        assert_eq!(alter(Some(&current), &changes).unwrap(), attributes([("message.type", "FIFO")]));
        assert_eq!(alter(Some(&current), &parse("").unwrap()).unwrap(), current);
        assert_eq!(alter(None, &parse("+queue.type=SimpleCQ").unwrap()).unwrap().len(), 1);
    }

    #[test]
    fn a_topic_for_batches_is_an_ordinary_one() {
        let (changes, ordinary) =
            (parse("+queue.type=BatchCQ").unwrap(), attributes([("queue.type", "SimpleCQ")]));
        assert_eq!(alter(None, &changes).unwrap(), ordinary);
        assert_eq!(alter(Some(&ordinary), &changes).unwrap(), ordinary);
    }

    #[test]
    fn malformed_and_unsupported_attributes_are_refused() {
        for text in ["+novalue", "message.type=FIFO", "+=FIFO", "-", "+message.type=FIFO,+message.type=FIFO"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
        for text in [
            "+color=red",
            "+static.mapping={}",
            "-static.mapping",
            "+message.type=ODD",
            "+queue.type=RocksDBCQ",
            "+cleanup.policy=COMPACTION",
            "+reserve.time=-2",
            "+dedup.window=-1",
            "+dedup.window=1m",
            "+dedup.window=604801",
        ] {
            assert!(alter(None, &parse(text).unwrap()).is_err(), "{text}");
        }
    }
}
