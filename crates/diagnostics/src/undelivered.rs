//! The response to GET_UNDELIVERED, as JSON: all that a broker name can still deliver, for `mqadmin drainBroker`.
//!
//! Always true: no limit cuts a list short, and a count errs on the high side.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ConsumerFacts;

/// The groups that consume each topic: the body of GET_UNDELIVERED and of INIT_CONSUMER_OFFSETS.
pub type GroupsByTopic = BTreeMap<String, BTreeSet<String>>;

facts! {
    /// The messages of one broker name that have not reached their consumers.
    UndeliveredMessages {
        /// Its `brokerPermission`.
        permission: i32,
        /// The sum of the ends of all its queues, after everything else was counted. A message that goes from one kind of waiting to
        /// another is stored again, so the counts miss none if this is the same as in the response before.
        stored: u64,
        /// The messages that groups have not consumed or not acknowledged.
        lags: Vec<GroupLag>,
        /// The connected consumers that keep their offsets themselves, by group. Their groups are not in `lags`.
        broadcasting: BTreeMap<String, Vec<ConsumerFacts>>,
        /// The messages that wait for a delay level, retries among them.
        delayed: u64,
        /// The messages that wait for a delivery time.
        timers: u64,
        /// The time until the last of both kinds is due; unknown for very many timers.
        last_due_in_ms: Option<i64>,
        /// The open transactions.
        transactions: u64,
        /// The transactions that were still open after their last check.
        expired_transactions: u64,
        /// The open dead letters, by group.
        dead_letters: BTreeMap<String, u64>,
        /// The messages of the topics that no group consumes, by topic.
        unread: BTreeMap<String, u64>,
    }

    /// The messages of one topic that one group may still get.
    GroupLag {
        /// The group.
        group: String,
        /// The topic; for a lite group its parent.
        topic: String,
        /// Their number.
        messages: u64,
        /// Whether a consumer of the group is connected.
        is_online: bool,
    }
}
