//! The light queues of a sent message (docs/design/storage.md#light-queues).
//!
//! A message gets what `light::reserve` appends when it is accepted. If it has to wait, for its time or its commit, other properties
//! follow, so that it is in no light queue yet; its delivery moves them to the end. Always true: the decision is made once, at the
//! send, and no text from a client ends a record.

use protocol::light_queue;
use protocol::message::MessageView;
use protocol::properties::{self as names, INNER_MULTI_DISPATCH, INNER_MULTI_QUEUE_OFFSET};
use smallvec::SmallVec;

use crate::config::Config;

/// The most light queues of a broker without `enableLmqQuota`.
const QUEUES_MAX: usize = 10_000_000;
/// The properties that `light::reserve` appends.
pub(super) const RESERVED_PROPERTIES: [&str; 3] =
    [INNER_MULTI_DISPATCH, INNER_MULTI_QUEUE_OFFSET, light_queue::POSITION_PROPERTY];

/// The most light queues that a broker may have.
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

    /// Adds them to the properties that the broker appends, for a message that goes straight to its topic.
    pub(super) fn append_to(&self, added: &mut String) {
        light_queue::reserve(added, &self.iter().collect::<SmallVec<&str, 4>>());
    }

    /// The same for a message that waits. It takes the room that it needs later, so its delivery cannot fail for lack of it.
    pub(super) fn prepend_to(&self, added: &mut String) {
        let mut reserved = String::new();
        self.append_to(&mut reserved);
        added.insert_str(0, &reserved);
    }
}

/// The light queues that a record is in, will be in, or was copied from. A list that was stored while light queues were disabled does
/// not count.
pub(super) fn light_queues_of<'a>(message: &MessageView<'a>) -> Option<&'a str> {
    accepted_queues(message.properties)
}

pub(super) fn accepted_queues(text: &str) -> Option<&str> {
    if !text.contains(light_queue::POSITION_PROPERTY) {
        return None;
    }
    names::get(text, light_queue::POSITION_PROPERTY).and_then(|_| names::get(text, INNER_MULTI_DISPATCH))
}
