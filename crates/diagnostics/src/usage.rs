//! What a change of a topic or consumer group would cost at one broker name (docs/adr/0115-the-broker-judges-harm.md).
//!
//! Always true: a count errs on the high side.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A field with a [`UsageQuery`] as JSON: of QUERY_TOPIC_CONSUME_BY_WHO for its topic, and of QUERY_TOPICS_BY_CONSUMER for its
/// group. A broker that knows the field repeats it in the response, whose body is then the [`ResourceUsage`].
pub const USAGE: &str = "usage";

/// A field beside [`USAGE`], with a random number. Requests with the same number share one scan of the waiting messages.
pub const USAGE_SCAN_ID: &str = "usageScanId";

/// The change that a tool plans.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UsageQuery {
    /// The topic or group is deleted.
    Deletion,
    /// Consumers can no longer read these queues of the topic.
    HiddenQueues(Range<u32>),
    /// A lite group is reset. It has no offsets that a tool could compare.
    LiteReset {
        /// Its parent, or one lite topic.
        topic: String,
        /// Where it continues, in milliseconds since 1970.
        time_ms: i64,
    },
}

facts! {
    /// The messages and clients that a change affects.
    ResourceUsage {
        /// The unread messages, by consumer group.
        unread: BTreeMap<String, u64>,
        /// The messages of a topic that no consumer group reads.
        unclaimed: u64,
        /// The messages that a reset delivers again.
        repeated: u64,
        /// The retries of a group that are due.
        retries: u64,
        /// The open dead letters of a group.
        dead_letters: u64,
        /// The messages that wait for a delay level or a delivery time. Those of a group are its retries.
        delayed: u64,
        /// The open transactions of a topic.
        transactions: u64,
        /// Whether the time for the search ran out, so that the counts may be too low.
        is_partial: bool,
        /// The ids of the connected consumers, by group.
        consumers: BTreeMap<String, Vec<String>>,
        /// The age of a topic's last message.
        last_send_ago_ms: Option<i64>,
    }
}
