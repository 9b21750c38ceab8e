//! The queues, groups and times on which the workload `lite` and its checker agree.

use std::ops::Range;

/// The numbers of the lite topics whose parent has no expiration.
pub const NON_EXPIRING: Range<u32> = 0..24;
/// The numbers of those that expire.
pub const EXPIRING: Range<u32> = 100..124;
/// The number of the plain light queue.
pub const PLAIN: u32 = 200;

/// The invisible time of a pop.
pub const INVISIBLE_MS: u64 = 6_000;
/// The longest invisible time that a consumer requests.
pub const INVISIBLE_MAX_MS: u64 = 9_000;
/// How long a heartbeat extends a push consumer's lease.
pub const LEASE_MS: u64 = 50_000;
/// The lease that a new leader grants to a push consumer's earlier delivery.
pub const INHERITED_LEASE_MS: u64 = 60_000;
/// `retryMaxTimes` of the group of push consumers.
pub const RETRIES_MAX: usize = 1;
/// The shortest `lite.topic.expiration`.
pub const EXPIRATION_MS: u64 = 60_000;
/// `liteTtlCheckInterval`.
pub const EXPIRY_CHECK_MS: u64 = 200;
/// `liteSubscriptionCheckTimeoutMills`.
pub const SUBSCRIPTION_TIMEOUT_MS: u64 = 70_000;

/// How the clients of a group share lite topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionModel {
    /// Any subscriber gets the next delivery.
    Shared,
    /// A new subscriber evicts the others.
    Exclusive,
    /// Each client reads all lite topics.
    Wildcard,
}

/// A lite group.
#[derive(Debug)]
pub struct LiteGroup {
    /// The group's name.
    pub name: &'static str,
    /// How the clients share lite topics.
    pub model: SubscriptionModel,
    /// The lite topics of the group's parent topic.
    pub queues: Range<u32>,
    /// How many clients it has at a time.
    pub clients: u32,
    /// Whether the clients are push consumers. Only those have leases, dead-letter messages, and exhaust attempts.
    pub is_push: bool,
}

/// All groups. A history names them by their index.
pub static GROUPS: [LiteGroup; 6] = [
    LiteGroup {
        name: "LiteShared",
        model: SubscriptionModel::Shared,
        queues: NON_EXPIRING,
        clients: 2,
        is_push: false,
    },
    LiteGroup {
        name: "LiteExclusive",
        model: SubscriptionModel::Exclusive,
        queues: NON_EXPIRING,
        clients: 3,
        is_push: false,
    },
    LiteGroup {
        name: "LiteWildcard",
        model: SubscriptionModel::Wildcard,
        queues: NON_EXPIRING,
        clients: 2,
        is_push: false,
    },
    LiteGroup {
        name: "ExpiringShared",
        model: SubscriptionModel::Shared,
        queues: EXPIRING,
        clients: 1,
        is_push: false,
    },
    LiteGroup {
        name: "ExpiringWildcard",
        model: SubscriptionModel::Wildcard,
        queues: EXPIRING,
        clients: 1,
        is_push: false,
    },
    LiteGroup {
        name: "LitePush",
        model: SubscriptionModel::Wildcard,
        queues: NON_EXPIRING,
        clients: 4,
        is_push: true,
    },
];

/// The broker settings that the workload needs.
pub fn broker_keys() -> Vec<(&'static str, String)> {
    vec![
        ("enableLmq", "true".to_owned()),
        ("enableMultiDispatch", "true".to_owned()),
        ("minLiteTTl", "2000".to_owned()),
        ("liteTtlCheckInterval", EXPIRY_CHECK_MS.to_string()),
        ("liteSubscriptionCheckTimeoutMills", SUBSCRIPTION_TIMEOUT_MS.to_string()),
        ("liteSubscriptionCheckInterval", "5000".to_owned()),
    ]
}
