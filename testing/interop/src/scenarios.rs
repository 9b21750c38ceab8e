//! The lists of driver scenarios that rows run.

/// Independent scenarios, which run side by side in one JVM.
pub(crate) const CONCURRENT: &[&str] = &[
    "orderly-locks",
    "rebalance",
    "retry-dlq",
    "delay",
    "transactions",
    "timer",
    "sync",
    "bodies",
    "auto-create",
    "async",
    "one-way",
    "batch",
    "fast-port",
    "refusals",
    "push",
    "tags",
    "sql",
    "broadcast",
    "long-poll",
    "from-where",
    "lite-subscribe",
    "lite-assign",
    "request-reply",
    "trace",
    "namespace",
    "strategies",
    "pause",
    "from-timestamp",
    "ordered",
    "push-orderly",
    "orderly-suspend",
    "retry-once",
    "dlq-at-once",
    "admin-cluster",
    "admin-topics",
    "admin-groups",
    "admin-clients",
    "admin-namesrv",
    "admin-messages",
    "admin-offsets",
    "admin-offline-offsets",
];

/// Scenarios that restart or reconfigure the servers, one after the other.
pub(crate) const SEQUENTIAL: &[&str] =
    &["admin-config", "admin-write-perm", "namesrv-restart", "restart-clean", "restart-kill"];

/// Scenarios for a broker and a name server of different implementations.
pub(crate) const MIXED_CONCURRENT: &[&str] = &[
    "sync",
    "auto-create",
    "push",
    "push-orderly",
    "broadcast",
    "rebalance",
    "retry-dlq",
    "lite-subscribe",
    "admin-cluster",
    "admin-topics",
    "admin-groups",
    "admin-clients",
    "admin-namesrv",
];

/// Sequential scenarios for a broker and a name server of different implementations.
pub(crate) const MIXED_SEQUENTIAL: &[&str] = &["admin-write-perm", "namesrv-restart", "restart-clean"];

pub(crate) const QUICK: &[&str] = &[
    "request-reply",
    "rebalance",
    "retry-dlq",
    "delay",
    "transactions",
    "timer",
    "sync",
    "async",
    "one-way",
    "batch",
    "refusals",
    "push",
    "tags",
    "sql",
    "broadcast",
    "lite-subscribe",
    "lite-assign",
    "push-orderly",
    "admin-cluster",
    "admin-topics",
    "admin-clients",
    "admin-messages",
    "admin-offsets",
];

/// The [`QUICK`] scenarios that RocketMQ's own tests do not cover.
pub(crate) const NOT_IN_SUITE: &[&str] = &[
    "request-reply",
    "retry-dlq",
    "refusals",
    "lite-subscribe",
    "lite-assign",
    "admin-cluster",
    "admin-topics",
    "admin-clients",
    "admin-messages",
    "admin-offsets",
];

/// Scenarios of the Go client, side by side.
pub(crate) const GO_SCENARIOS: &[&str] = &[
    "go-send",
    "go-batch",
    "go-order",
    "go-delay",
    "go-tags",
    "go-push",
    "go-broadcast",
    "go-orderly",
    "go-pull",
    "go-retry-dlq",
    "go-request",
    "go-admin",
    "go-transactions",
    "go-timer",
    "go-sql",
];

/// The Go client's scenarios for a Raft group. Comma-separated names run concurrently.
pub(crate) const GO_IN_A_GROUP: &[&str] = &[
    "go-send,go-batch,go-order,go-delay,go-tags,go-push,go-broadcast,go-orderly,go-pull,go-retry-dlq,go-request,go-admin,go-transactions,go-timer,go-sql",
    "go-leader-kill",
    "go-rolling-restart",
];

/// Every kind of message on a master with a slave, then with a master that dies in the middle.
pub(crate) const KINDS_IN_A_PAIR: &[&str] =
    &["push,delay,transactions,timer,sql", "transactions-leader-kill", "timer-leader-kill"];
pub(crate) const GO_KINDS_IN_A_PAIR: &[&str] =
    &["go-push,go-delay,go-transactions,go-timer,go-sql", "go-leader-kill"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quick_scenarios_are_some_of_all() {
        for name in QUICK.iter().chain(NOT_IN_SUITE).chain(MIXED_CONCURRENT) {
            assert!(CONCURRENT.contains(name), "{name}");
        }
        for name in MIXED_SEQUENTIAL {
            assert!(SEQUENTIAL.contains(name), "{name}");
        }
    }

    #[test]
    fn a_group_serves_the_go_client_all_that_a_single_master_does() {
        assert_eq!(GO_IN_A_GROUP[0], GO_SCENARIOS.join(","));
    }
}
