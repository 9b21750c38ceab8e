//! Where in a queue a new consumer group starts. Its *start mark* is the end of the log when the group first appeared.

use protocol::body::ConsumeFromWhere;
use store::MessageStore;

use crate::config::Config;
use crate::store_config::read_limits;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartFrom {
    /// At the first message.
    First,
    /// At the last message before the start mark. Source: RocketMQ `PopMessageProcessor.getInitOffset`.
    Last,
    /// At the start mark.
    End,
    /// The consumer chooses in each queue, but no later than the start mark.
    ConsumerChoice,
}

impl StartFrom {
    pub(crate) fn from_consume_from_where(from: ConsumeFromWhere) -> Self {
        match from {
            ConsumeFromWhere::ConsumeFromFirstOffset | ConsumeFromWhere::ConsumeFromMinOffset => Self::First,
            ConsumeFromWhere::ConsumeFromTimestamp => Self::ConsumerChoice,
            _ => Self::End,
        }
    }

    /// Parses the value that another broker has announced.
    pub(super) fn from_name(name: &str) -> Option<Self> {
        [Self::Last, Self::End, Self::ConsumerChoice].into_iter().find(|start_from| start_from.name() == name)
    }

    /// The wire name in requests to other brokers.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Last => "last",
            Self::End => "end",
            Self::First | Self::ConsumerChoice => "chosen",
        }
    }
}

/// Whether a queue is empty, or still has the first message ever sent to it, and that is recent. A new group gets all of it.
pub(crate) fn is_first_message_recent(
    store: &MessageStore,
    config: &Config,
    topic: &str,
    queue: u32,
) -> bool {
    // Below `min` if older messages are in tiered storage.
    let readable = store.min_offset(topic, queue);
    let Some(queue) = store.find_queue(topic, queue) else { return true };
    // Messages in flight during a topic's deletion make the recreated queue start above 0.
    let min = queue.min_offset();
    let has_expired =
        |before| queue.unit(before).is_ok_and(|unit| unit.is_some_and(|unit| unit.is_message()));
    if readable < min || min.checked_sub(1).is_some_and(has_expired) {
        return false;
    }
    // Messages this near to the end of the log are assumed to be in memory.
    let in_memory_bytes = read_limits(config).in_memory_bytes;
    match queue.unit(min) {
        Ok(Some(unit)) => unit.physical_offset.saturating_add(in_memory_bytes) > store.commit_log_max(),
        Ok(None) => queue.max_offset() == 0,
        Err(_) => false,
    }
}
