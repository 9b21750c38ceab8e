//! Messages that wait for an operator: open dead letters, and parked transactions.

use serde::{Deserialize, Serialize};

use crate::MessageSummary;

facts! {
    /// A topic in which messages wait for an operator.
    ParkedMessages {
        /// Their number.
        count: i64,
        /// The latest one; without an id if it is only in the object store.
        latest: MessageSummary,
        /// Its id by its position in the commit log.
        latest_offset_id: String,
        /// Its age.
        latest_ago_ms: i64,
        /// Whether they are transactions that the broker knows to be undecided. Otherwise they are copies, which may be outdated.
        is_undecided: bool,
    }

    /// The response to GET_MESSAGE_STATES about `TRANS_CHECK_MAX_TIME_TOPIC`: some parked transactions, in the order of the log.
    ParkedTransactions {
        /// They have had all their checks, and are still undecided.
        transactions: Vec<ParkedTransaction>,
        /// The offset in the half queue at which the list continues.
        next: Option<u64>,
    }

    /// A transaction that has had all its checks.
    ParkedTransaction {
        /// The id that its producer gave the message.
        id: String,
        /// The topic that the message was sent to.
        topic: String,
        /// The group of its producer.
        producer_group: String,
        /// The offset message id of its half message.
        offset_id: String,
        /// The offset of that message in the half queue.
        queue_offset: u64,
        /// The time since the broker stored that message.
        age_ms: i64,
    }
}
