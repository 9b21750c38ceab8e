//! Light message queues: their names, and the properties that put a message into them
//! (docs/design/storage.md#light-queues).
//!
//! A message is stored once, in a queue of its topic, and is indexed in each light queue that `INNER_MULTI_DISPATCH`
//! names. A lite topic is the light queue `%LMQ%$parent$name`.
//!
//! Invariant: a record belongs to light queues only if its last property is [`POSITION_PROPERTY`] and holds the record's own log
//! position. So neither a copied record nor a client's properties can add a message to a light queue.

use crate::error::NameError;
use crate::properties::{self, INNER_MULTI_DISPATCH, INNER_MULTI_QUEUE_OFFSET};
use crate::topic::LMQ_PREFIX;

/// The property that holds the log position of a record in light queues. RocketMQ does not have it.
pub const POSITION_PROPERTY: &str = "__LIGHT_AT";
/// The properties that only the broker writes: it removes them from what clients send, and from copies.
pub const BROKER_PROPERTIES: [&str; 2] = [INNER_MULTI_QUEUE_OFFSET, POSITION_PROPERTY];
/// The messages of this topic delete light queues.
pub const EXPIRY_TOPIC: &str = "rmq_sys_LIGHT_EXPIRY";
/// The prefix of every lite topic's light queue.
pub const LITE_PREFIX: &str = "%LMQ%$";

/// The longest light queue name, with its prefix. In RocketMQ it is a file name.
pub const NAME_BYTES_MAX: usize = 255;
/// The longest name of a lite topic. Source: RocketMQ 5.5.0 `ProxyConfig.maxLiteTopicSize`.
pub const LITE_TOPIC_BYTES_MAX: usize = 64;
/// The maximum number of light queues per message.
pub const QUEUES_PER_MESSAGE_MAX: usize = 1_000;

/// The attribute of a parent topic: after how many minutes without a message a lite topic is deleted.
pub const EXPIRATION_ATTRIBUTE: &str = "lite.topic.expiration";
/// The attribute that makes a consumer group a *lite group*, which consumes lite topics. The value is their parent topic.
pub const BIND_TOPIC_ATTRIBUTE: &str = "lite.bind.topic";
/// The attribute of a lite group: `Shared` or `Exclusive`.
pub const SUBSCRIPTION_MODEL_ATTRIBUTE: &str = "lite.sub.model";
/// The attribute of a lite group that reads all lite topics of its parent.
pub const WILDCARD_ATTRIBUTE: &str = "lite.sub.wildcard";
/// The attribute of a lite group: how many lite topics one client may subscribe to.
pub const CLIENT_QUOTA_ATTRIBUTE: &str = "lite.sub.client.quota";
/// The attribute of a lite group: whether the offset is reset when another client takes over an exclusive subscription.
pub const RESET_AT_EVICTION_ATTRIBUTE: &str = "lite.sub.reset.offset.exclusive";
/// The attribute of a lite group: whether unsubscribing resets the offset.
pub const RESET_AT_UNSUBSCRIBE_ATTRIBUTE: &str = "lite.sub.reset.offset.unsubscribe";
/// The field with which an acknowledgement, a change of invisible time, a dead letter or a pull names a lite topic.
pub const LITE_TOPIC_FIELD: &str = "liteTopic";

/// The widths of the placeholders.
const OFFSET_DIGITS: usize = 15;
const POSITION_DIGITS: usize = 20;
/// The maximum offset in a light queue.
pub const OFFSET_MAX: u64 = 10u64.pow(OFFSET_DIGITS as u32) - 1;
const POSITION_PREFIX: &[u8] = b"\x02__LIGHT_AT\x01";

/// Whether a topic or group has the prefix of light queues.
pub fn is_light(name: &str) -> bool {
    name.starts_with(LMQ_PREFIX)
}

/// The light queue of a lite topic.
pub fn queue_of(parent: &str, lite_topic: &str) -> String {
    [LITE_PREFIX, parent, "$", lite_topic].concat()
}

/// The parent and the name of a lite topic, if the light queue is one.
pub fn lite_topic_of(queue: &str) -> Option<(&str, &str)> {
    queue.strip_prefix(LITE_PREFIX)?.split_once('$')
}

/// Validates a light queue name. It allows more characters than a topic name, because MQTT derives it from any MQTT
/// topic.
pub fn validate(queue: &str) -> Result<(), NameError> {
    let is_allowed = |character: char| character != ',' && !character.is_control();
    let is_valid = queue.len() > LMQ_PREFIX.len() && is_light(queue) && queue.chars().all(is_allowed);
    if is_valid && queue.len() <= NAME_BYTES_MAX {
        Ok(())
    } else {
        Err(NameError::LightQueue(shortened(queue)))
    }
}

/// Checks the name of a lite topic.
pub fn validate_lite_topic(name: &str) -> Result<(), NameError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_valid = (1..=LITE_TOPIC_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed);
    if is_valid { Ok(()) } else { Err(NameError::LiteTopic(shortened(name))) }
}

fn shortened(name: &str) -> String {
    name.chars().take(80).collect()
}

/// Appends the properties that put a message into `queues`, with placeholders that the log's writer fills in. They must
/// stay the record's last properties. The names must be valid and distinct; a message of [`EXPIRY_TOPIC`] has none.
pub fn append_placeholders(text: &mut String, queues: &[&str]) {
    const OFFSET_PLACEHOLDER: &str = "0000000000000000";
    const POSITION_PLACEHOLDER: &str = "--------------------";
    const _: () = assert!(
        OFFSET_PLACEHOLDER.len() == OFFSET_DIGITS + 1 && POSITION_PLACEHOLDER.len() == POSITION_DIGITS
    );
    let (names, placeholder) = match queues {
        [] => ("", OFFSET_PLACEHOLDER),
        [one] => (*one, OFFSET_PLACEHOLDER),
        several => (&*several.join(","), &*OFFSET_PLACEHOLDER.repeat(several.len())),
    };
    if !names.is_empty() {
        properties::append(text, INNER_MULTI_DISPATCH, names);
    }
    properties::append(text, INNER_MULTI_QUEUE_OFFSET, placeholder);
    properties::append(text, POSITION_PROPERTY, POSITION_PLACEHOLDER);
}

/// A cheap test of whether `bytes` end with a position or its placeholder. It runs for every message.
#[inline]
fn may_have_position(bytes: &[u8]) -> bool {
    let name = POSITION_PREFIX.len() - 1;
    bytes.last_chunk::<3>().is_some_and(|end| matches!(end, [b'0'..=b'9' | b'-', b'0'..=b'9' | b'-', 2]))
        && bytes[..bytes.len() - 1]
            .iter()
            .rposition(|byte| !matches!(byte, b'0'..=b'9' | b'-'))
            .is_some_and(|at| at >= name && bytes[at - name..=at] == *POSITION_PREFIX)
}

/// Whether a record ends with the placeholder that [`append_placeholders`] writes.
#[inline]
pub fn has_offset_placeholders(record: &[u8]) -> bool {
    const END: &[u8; POSITION_PREFIX.len() + POSITION_DIGITS + 1] =
        b"\x02__LIGHT_AT\x01--------------------\x02";
    record.ends_with(END)
}

/// The values of the three trailing properties that [`append_placeholders`] appends: queues, offsets, position.
fn trailing_property_values(text: &[u8]) -> Option<(&str, &str, &str)> {
    let text = std::str::from_utf8(text).ok()?.strip_suffix(properties::PROPERTY_SEPARATOR)?;
    let mut pairs = text.rsplit(properties::PROPERTY_SEPARATOR);
    let mut value =
        |name: &str| pairs.next()?.strip_prefix(name)?.strip_prefix(properties::NAME_VALUE_SEPARATOR);
    let (position, offsets) = (value(POSITION_PROPERTY)?, value(INNER_MULTI_QUEUE_OFFSET)?);
    Some((value(INNER_MULTI_DISPATCH).unwrap_or_default(), offsets, position))
}

/// Fills in the placeholders: the offset that `next` returns for each light queue, and the record's position. Offsets
/// are unpadded, as in RocketMQ; leading zeros in the position take up the slack.
pub fn fill_placeholders(text: &mut [u8], position: u64, mut next: impl FnMut(&str) -> u64) {
    let Some((queues, reserved, _)) =
        trailing_property_values(text).filter(|_| has_offset_placeholders(text))
    else {
        return;
    };
    let mut end = Vec::with_capacity(reserved.len() + POSITION_PREFIX.len() + POSITION_DIGITS);
    let mut digits = itoa::Buffer::new();
    for queue in queues.split(',') {
        let offset = if queue.is_empty() { 0 } else { next(queue).min(OFFSET_MAX) };
        end.extend_from_slice(digits.format(offset).as_bytes());
        end.push(b',');
    }
    end.pop();
    let Some(unused) = reserved.len().checked_sub(end.len()) else { return };
    end.extend_from_slice(POSITION_PREFIX);
    let position = digits.format(position);
    end.resize(end.len() + unused + POSITION_DIGITS - position.len(), b'0');
    end.extend_from_slice(position.as_bytes());
    let to = text.len() - 1;
    text[to - end.len()..to].copy_from_slice(&end);
}

/// The light queues of the record with these properties, each with the record's offset there. `None` unless the properties
/// hold this position.
#[inline]
pub fn queue_offsets(text: &[u8], position: u64) -> Option<impl Iterator<Item = (&str, u64)>> {
    if !may_have_position(text) {
        return None;
    }
    let (queues, offsets, _) =
        trailing_property_values(text).filter(|(.., at)| at.parse() == Ok(position))?;
    // A corrupt offset becomes 0, which the index appends at the end of its queue.
    let offsets = offsets.split(',').map(|offset| offset.parse().unwrap_or(0)).chain(std::iter::repeat(0));
    Some(queues.split(',').zip(offsets).filter(|(queue, _)| is_light(queue) && queue.len() <= NAME_BYTES_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stamped(queues: &[&str], offset: u64, position: u64) -> String {
        let mut text = String::from("KEYS\x01k");
        append_placeholders(&mut text, queues);
        let mut bytes = text.into_bytes();
        assert!(has_offset_placeholders(&bytes) && queue_offsets(&bytes, 0).is_none());
        fill_placeholders(&mut bytes, position, |_| offset);
        assert!(!has_offset_placeholders(&bytes));
        String::from_utf8(bytes).unwrap()
    }

    #[test]
    fn offsets_are_written_as_rocketmq_writes_them() {
        for (offset, written) in [(0, "0,0"), (OFFSET_MAX, "999999999999999,999999999999999")] {
            let text = stamped(&["%LMQ%a", "%LMQ%b"], offset, u64::MAX);
            assert_eq!(properties::get(&text, INNER_MULTI_QUEUE_OFFSET), Some(written));
            assert_eq!(properties::get(&text, "KEYS"), Some("k"));
            let found: Vec<_> = queue_offsets(text.as_bytes(), u64::MAX).unwrap().collect();
            assert_eq!(found, [("%LMQ%a", offset), ("%LMQ%b", offset)]);
        }
    }

    #[test]
    fn a_copy_at_another_position_is_in_no_light_queue() {
        assert!(queue_offsets(stamped(&["%LMQ%a"], 3, 100).as_bytes(), 200).is_none());
        assert!(
            queue_offsets(b"INNER_MULTI_DISPATCH\x01%LMQ%a\x02INNER_MULTI_QUEUE_OFFSET\x0100\x02", 0)
                .is_none()
        );
    }

    #[test]
    fn an_expiry_is_marked_and_in_no_light_queue() {
        assert_eq!(queue_offsets(stamped(&[], 0, 7).as_bytes(), 7).map(Iterator::count), Some(0));
    }

    #[test]
    fn names_have_limits() {
        assert_eq!(lite_topic_of(&queue_of("P", "a")), Some(("P", "a")));
        assert!(validate("%LMQ%home%room 1%温度").is_ok() && validate_lite_topic(&"a".repeat(64)).is_ok());
        for name in ["a", "%LMQ%", "%LMQ%a,b", "%LMQ%a\x01", &format!("%LMQ%{}", "a".repeat(251))] {
            assert!(validate(name).is_err(), "{name}");
        }
        for name in ["", "x.y", "a$b", &"a".repeat(65)] {
            assert!(validate_lite_topic(name).is_err(), "{name}");
        }
    }
}
