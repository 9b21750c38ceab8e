//! The impact of changing a topic or consumer group at one broker name (docs/adr/0115-the-broker-judges-harm.md).
//!
//! Invariant: counts err on the high side.

use std::collections::BTreeMap;
use std::ops::Range;

use serde::{Deserialize, Serialize};

/// A field with a [`UsageQuery`] as JSON, in QUERY_TOPIC_CONSUME_BY_WHO (for a topic) or QUERY_TOPICS_BY_CONSUMER (for
/// a group). A broker that supports it echoes it, and the response body is then a [`ResourceUsage`].
pub const USAGE: &str = "usage";

/// A random number sent with [`USAGE`]. Requests with the same number share one scan of the pending messages.
pub const USAGE_SCAN_ID: &str = "usageScanId";

/// The change that a tool plans.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UsageQuery {
    /// The topic or group is deleted.
    Deletion,
    /// Consumers can no longer read these queues of the topic.
    HiddenQueues(Range<u32>),
    /// A consumer group of lite topics (LMQ) is reset. It has no offsets that a tool could compare.
    LiteReset {
        /// The parent topic, or one lite topic.
        topic: String,
        /// The time to reset to, in Unix milliseconds.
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
        /// The unhandled dead letters of a group.
        dead_letters: u64,
        /// The messages that wait for a delay level or a delivery time. For a consumer group, these are its retries.
        delayed: u64,
        /// The open transactions of a topic.
        transactions: u64,
        /// Whether the scan timed out, so that the counts may be too low.
        is_partial: bool,
        /// The ids of the connected consumers, by group.
        consumers: BTreeMap<String, Vec<String>>,
        /// The age of a topic's last message.
        last_send_ago_ms: Option<i64>,
    }
}
