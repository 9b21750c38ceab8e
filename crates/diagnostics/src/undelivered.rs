//! The JSON response to GET_UNDELIVERED: all that a broker name can still deliver, for `mqadmin drainBroker`.
//!
//! Invariant: no list is truncated, and counts err on the high side.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ConsumerFacts;

/// The consumer groups of each topic: the body of GET_UNDELIVERED and of INIT_CONSUMER_OFFSETS.
pub type GroupsByTopic = BTreeMap<String, BTreeSet<String>>;

facts! {
    /// The messages of one broker name that have not reached their consumers.
    UndeliveredMessages {
        /// The `brokerPermission`.
        permission: i32,
        /// The sum of all queues' end offsets, read after the other counts. A message that changes state, such as a due timer, is
        /// stored again, so the counts are complete if this is unchanged since the previous response.
        stored: u64,
        /// The messages that groups have not consumed or not acknowledged.
        lags: Vec<GroupLag>,
        /// The connected broadcasting consumers, by group. Their groups are not in `lags`.
        broadcasting: BTreeMap<String, Vec<ConsumerFacts>>,
        /// The messages that wait for a delay level, including retries.
        delayed: u64,
        /// The messages that wait for a delivery time.
        timers: u64,
        /// The time until the last delayed or timer message is due; unknown for very many timers.
        last_due_in_ms: Option<i64>,
        /// The open transactions.
        transactions: u64,
        /// The transactions that were still open after their last check.
        expired_transactions: u64,
        /// The unhandled dead letters, by consumer group.
        dead_letters: BTreeMap<String, u64>,
        /// The messages of the topics that no group consumes, by topic.
        unread: BTreeMap<String, u64>,
    }

    /// The messages of one topic that one group may still get.
    GroupLag {
        /// The group.
        group: String,
        /// The topic; for a consumer group of light queues (LMQ), their parent.
        topic: String,
        /// The number of messages.
        messages: u64,
        /// Whether a consumer of the group is connected.
        is_online: bool,
    }
}
