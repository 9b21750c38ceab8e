//! The attributes that a topic can have, and their values. Source: RocketMQ `TopicAttributes`. No I/O.

use protocol::light_queue;
use protocol::topic::{DEDUP_WINDOW, MESSAGE_TYPE};

use crate::json_file::MESSAGE_TYPES;

#[derive(Debug)]
enum AllowedValues {
    /// One of these words.
    Words(&'static [&'static str]),
    /// Hours, or -1 for the broker's own `fileReservedTime`.
    Hours,
    /// Seconds up to [`WINDOW_SECONDS_MAX`].
    Window,
    /// Minutes up to [`EXPIRATION_MINUTES_MAX`], or -1.
    Expiration,
}

/// The longest time for which a lite topic is kept without a message: 30 days. Source: RocketMQ 5.5.0 `TopicAttributes`.
const EXPIRATION_MINUTES_MAX: i64 = 43_200;
/// For deduplication: a week.
const WINDOW_SECONDS_MAX: i64 = 604_800;

/// One attribute.
#[derive(Debug)]
pub struct Attribute {
    name: &'static str,
    allowed: AllowedValues,
    /// Whether its value may change after the topic was created.
    pub may_change: bool,
}

static ATTRIBUTES: [Attribute; 6] = [
    Attribute { name: MESSAGE_TYPE, allowed: AllowedValues::Words(MESSAGE_TYPES), may_change: true },
    Attribute { name: "reserve.time", allowed: AllowedValues::Hours, may_change: true },
    Attribute { name: DEDUP_WINDOW, allowed: AllowedValues::Window, may_change: true },
    Attribute {
        name: light_queue::EXPIRATION_ATTRIBUTE,
        allowed: AllowedValues::Expiration,
        may_change: true,
    },
    // RocketMQ also has BatchCQ and COMPACTION, whose files this broker does not read. A new topic that requests BatchCQ gets
    // SimpleCQ.
    Attribute { name: "queue.type", allowed: AllowedValues::Words(&["SimpleCQ"]), may_change: false },
    Attribute { name: "cleanup.policy", allowed: AllowedValues::Words(&["DELETE"]), may_change: false },
];

impl Attribute {
    /// The attribute of this name, if there is one.
    pub fn find(name: &str) -> Option<&'static Self> {
        ATTRIBUTES.iter().find(|attribute| attribute.name == name)
    }

    /// The error text if `value` is invalid for this attribute.
    pub fn refusal(&self, value: &str) -> Option<String> {
        let (is_allowed, allowed) = match self.allowed {
            AllowedValues::Words(words) => (words.contains(&value), format!("one of {}", words.join(", "))),
            AllowedValues::Hours => {
                (value.parse::<i64>().is_ok_and(|hours| hours >= -1), "-1 or a number of hours".to_owned())
            }
            AllowedValues::Window => {
                (window_seconds(value).is_some(), format!("1 to {WINDOW_SECONDS_MAX} seconds, or 0 for none"))
            }
            AllowedValues::Expiration => (
                expiration_minutes(value).is_some(),
                format!("1 to {EXPIRATION_MINUTES_MAX} minutes, or -1 or 0 for never"),
            ),
        };
        (!is_allowed).then(|| format!("{} must be {allowed}", self.name))
    }
}

/// The value of `dedup.window`, if it is valid.
pub fn window_seconds(value: &str) -> Option<i64> {
    value.parse().ok().filter(|seconds| (0..=WINDOW_SECONDS_MAX).contains(seconds))
}

/// The value of `lite.topic.expiration`, if it is valid.
pub fn expiration_minutes(value: &str) -> Option<i64> {
    value.parse().ok().filter(|minutes| (-1..=EXPIRATION_MINUTES_MAX).contains(minutes))
}
