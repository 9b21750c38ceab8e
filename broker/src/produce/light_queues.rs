//! The light queues (RocketMQ's LMQ) of a sent message (docs/design/storage.md#light-queues).
//!
//! `light_queue::append_placeholders` names the queues in properties with placeholders for the offsets, which take effect only at the end of
//! a record. So a delayed or half message carries them earlier, and its delivery moves them to the end. Invariant: the queues
//! are decided once, at the send, and no client-supplied text ends a record.

use protocol::light_queue;
use protocol::message::MessageView;
use protocol::properties::{self as names, INNER_MULTI_DISPATCH, INNER_MULTI_QUEUE_OFFSET};
use smallvec::SmallVec;

use crate::config::Config;

/// The most light queues of a broker without `enableLmqQuota`.
const QUEUES_MAX: usize = 10_000_000;
/// The properties that `light_queue::append_placeholders` appends.
pub(super) const LIGHT_QUEUE_PROPERTIES: [&str; 3] =
    [INNER_MULTI_DISPATCH, INNER_MULTI_QUEUE_OFFSET, light_queue::POSITION_PROPERTY];

pub(crate) fn light_queues_max(config: &Config) -> usize {
    if config.broker.lmq_quota { config.broker.light_queues_max } else { QUEUES_MAX }
}

/// The light queues of one message: valid, distinct, and joined by commas.
#[derive(Debug)]
pub(super) struct LightQueueNames(pub(super) String);

impl LightQueueNames {
    pub(super) fn iter(&self) -> impl Iterator<Item = &str> + Clone {
        self.0.split(',')
    }

    /// Appends the queues to the broker's added properties, for a message that goes straight to its topic.
    pub(super) fn append_to(&self, added: &mut String) {
        light_queue::append_placeholders(added, &self.iter().collect::<SmallVec<&str, 4>>());
    }

    /// Prepends the queues, for a delayed or half message. That reserves their space, so its delivery cannot exceed the size
    /// limit.
    pub(super) fn prepend_to(&self, added: &mut String) {
        let mut reserved = String::new();
        self.append_to(&mut reserved);
        added.insert_str(0, &reserved);
    }
}

/// The light queues that a record is in, will be in, or was copied from. A list stored while they were disabled does not count.
pub(super) fn light_queues_of<'a>(message: &MessageView<'a>) -> Option<&'a str> {
    accepted_light_queues(message.properties)
}

pub(super) fn accepted_light_queues(text: &str) -> Option<&str> {
    if !text.contains(light_queue::POSITION_PROPERTY) {
        return None;
    }
    names::get(text, light_queue::POSITION_PROPERTY).and_then(|_| names::get(text, INNER_MULTI_DISPATCH))
}
