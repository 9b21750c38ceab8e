//! The operations on lite topics and light queues. Their sends are ordinary ones, with the number of a light queue as their queue.

use serde::{Deserialize, Serialize};

/// A request about light queues. Each process is one client of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LightCall {
    /// Change the client's set of lite topics.
    Subscribe {
        /// The number of the group.
        group: usize,
        /// What happens with the set.
        action: SubscriptionAction,
        /// The lite topics.
        queues: Vec<u32>,
    },
    /// Pop from the client's lite topics. The operation includes a retry with the same attempt id.
    Pop {
        /// The number of the group.
        group: usize,
    },
    /// Acknowledge a message of the client's last pop.
    Acknowledge {
        /// The message's position in the log.
        position: u64,
    },
    /// Change the invisible time of a popped message.
    Hide {
        /// The message's position in the log.
        position: u64,
        /// The new invisible time, from now.
        hidden_ms: u64,
        /// Whether this applies to the whole delivery of its lite topic.
        is_suspension: bool,
    },
    /// Move a popped message to the dead letter queue.
    GiveUp {
        /// The message's position in the log.
        position: u64,
    },
    /// Confirm the delivery of a popped message, and renew all of the client's leases.
    Renew {
        /// The message's position in the log.
        position: u64,
    },
    /// End the leases of a push consumer that terminates.
    Release,
    /// Read the whole dead letter queue of a group.
    DeadLetters {
        /// The number of the group.
        group: usize,
    },
    /// Read the plain light queue. A process begins at offset 0, and continues where the broker tells it to.
    Pull {
        /// The first requested offset.
        from: u64,
        /// Which replica was asked.
        node: u32,
    },
    /// Ask a replica at which position its log begins.
    LogStart {
        /// The replica.
        node: u32,
    },
}

/// What a request does with a client's set of lite topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SubscriptionAction {
    /// PARTIAL_ADD, which evicts the other clients of an exclusive group.
    Add,
    /// PARTIAL_REMOVE.
    Remove,
    /// COMPLETE_ADD, which evicts no client.
    Replace,
    /// COMPLETE_REMOVE.
    Leave,
}

/// A message as a pop or a pull of a light queue returned it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LightMessage {
    /// The number of its light queue.
    pub queue: u32,
    /// Its offset there.
    pub offset: u64,
    /// Its position in the log.
    pub position: u64,
    /// Its value.
    pub value: u64,
}
