//! The operations on lite topics and light queues. Their sends are ordinary ones, with the number of a light queue as their queue.

use serde::{Deserialize, Serialize};

/// What a client of light queues asks for. A process is one client of one group.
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
    /// Take messages of the client's lite topics. The operation includes a repetition with the same attempt id.
    Pop {
        /// The number of the group.
        group: usize,
    },
    /// Answer that a message of the client's last pop is done.
    Acknowledge {
        /// The message's position in the log.
        position: u64,
    },
    /// Have such a message hidden for this long from now on.
    Hide {
        /// The message's position in the log.
        position: u64,
        /// How long.
        hidden_ms: u64,
        /// Whether this applies to the whole delivery of its lite topic.
        is_suspension: bool,
    },
    /// Have such a message moved to the dead letter queue.
    GiveUp {
        /// The message's position in the log.
        position: u64,
    },
    /// Confirm the delivery of such a message, and renew all of the client's leases.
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
        /// First offset wanted.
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
