//! RocketMQ's keys that are *inert* (accepted but without effect, such as its thread pools), and those that need unsupported
//! features. At startup one log line lists a file's inert keys, instead of a warning for each.

use daemon::Properties;

use self::BlockCondition::{BelowMax, FalseWith, True};

/// Keys for unsupported features, such as other authentication providers, each with the values that do not need the feature. Any
/// other value fails startup, because the operator relies on the feature.
pub const UNSUPPORTED_KEYS: &[(&str, &[&str])] = &[
    // RocketMQ loads these classes. The behaviour of its default classes is built in here.
    (
        "authenticationProvider",
        &["org.apache.rocketmq.auth.authentication.provider.DefaultAuthenticationProvider", ""],
    ),
    (
        "authenticationMetadataProvider",
        &["org.apache.rocketmq.auth.authentication.provider.LocalAuthenticationMetadataProvider", ""],
    ),
    (
        "authorizationProvider",
        &["org.apache.rocketmq.auth.authorization.provider.DefaultAuthorizationProvider", ""],
    ),
    (
        "authorizationMetadataProvider",
        &["org.apache.rocketmq.auth.authorization.provider.LocalAuthorizationMetadataProvider", ""],
    ),
    (
        "authenticationStrategy",
        &[
            "org.apache.rocketmq.auth.authentication.strategy.StatelessAuthenticationStrategy",
            "org.apache.rocketmq.auth.authentication.strategy.StatefulAuthenticationStrategy",
            "",
        ],
    ),
    (
        "authorizationStrategy",
        &[
            "org.apache.rocketmq.auth.authorization.strategy.StatelessAuthorizationStrategy",
            "org.apache.rocketmq.auth.authorization.strategy.StatefulAuthorizationStrategy",
            "",
        ],
    ),
    // With these keys RocketMQ stores data where this broker never reads it: in further directories, or in RocksDB.
    ("readOnlyCommitLogStorePaths", &[""]),
    ("timerRocksDBEnable", &["false", ""]),
    ("transRocksDBEnable", &["false", ""]),
    ("popConsumerKVServiceEnable", &["false", ""]),
    ("tlsMode", &["disabled", "permissive", ""]),
    ("enableControllerMode", &["false", ""]),
    ("enableSlaveActingMaster", &["false", ""]),
    ("duplicationEnable", &["false", ""]),
    ("rejectPullConsumerEnable", &["false", ""]),
    // RocketMQ's guide for lite topics sets this to RocksDB. Startup fails only if the store has RocksDB files.
    ("storeType", &["default", "defaultRocksDB", "default;defaultRocksDB", "defaultRocksDB;default", ""]),
    ("allAckInSyncStateSet", &["false", ""]),
    ("timerStopEnqueue", &["false", ""]),
];

/// The condition under which a key's value blocks a migration.
#[derive(Clone, Copy)]
enum BlockCondition {
    True,
    /// The value is false while another key (first field) has a given value (second field).
    FalseWith(&'static str, &'static str),
    /// The value is a number below Java's `Integer.MAX_VALUE`.
    BelowMax,
}

/// Inert keys whose effect RocketMQ's clients can notice, each with what Trireme does instead. They block a migration, but not
/// startup, because earlier releases accepted them.
const BLOCKERS: [(&str, BlockCondition, &str); 10] = [
    ("coldDataFlowControlEnable", True, "does not slow down groups that read old messages"),
    ("disableConsumeIfConsumerReadSlowly", True, "never disables a group that lags"),
    ("enableAutoInSyncReplicas", True, "does not lower the number of replicas that a send waits for"),
    (
        "enableCreateSysGroup",
        FalseWith("autoCreateSubscriptionGroup", "false"),
        "creates system groups on first use",
    ),
    (
        "enablePopMessageThreshold",
        True,
        "does not limit a group's unacknowledged messages by popInflightMessageThreshold",
    ),
    ("enableRegisterProducer", FalseWith("rejectTransactionMessage", "true"), "registers every producer"),
    ("enabledAppendPropCRC", True, "adds no checksum property to messages"),
    (
        "lockInStrictMode",
        True,
        "does not consult a master's slaves before it locks a queue for an orderly consumer",
    ),
    ("popResponseReturnActualRetryTopic", True, "redelivers popped messages under their own topic"),
    ("timerCongestNumEachSlot", BelowMax, "does not limit the timer messages that are due in one second"),
];

/// The first RocketMQ that ignores `aclEnable`.
const ACL_IGNORED_SINCE: [u32; 3] = [5, 3, 3];

/// The keys of a RocketMQ broker that would change its clients' behaviour after a migration, each with its remedy.
/// `version` is its `brokerVersionDesc`, such as `V5_3_3`.
pub fn migration_blockers(keys: &Properties, version: Option<&str>) -> Vec<String> {
    let is = |key: &str, expected: &str| {
        keys.get(key).is_some_and(|value| value.trim().eq_ignore_ascii_case(expected))
    };
    let blocker = |(key, matters, instead): (&str, BlockCondition, &str)| {
        let value = keys.get(key)?.trim();
        let (matters, safe_value) = match matters {
            True => (is(key, "true"), "false"),
            FalseWith(other, its_value) => (is(key, "false") && is(other, its_value), "true"),
            BelowMax => (value.parse::<i32>().is_ok_and(|limit| limit < i32::MAX), "2147483647"),
        };
        matters.then(|| {
            format!("{key}={value} has no effect: Trireme {instead}. To accept that, set it to {safe_value}")
        })
    };
    let mut found: Vec<String> = BLOCKERS.into_iter().filter_map(blocker).collect();
    if is("aclEnable", "true") && ignores_acl_enable(version) {
        found.push(
            "aclEnable=true is ignored by this release of RocketMQ, and Trireme would enforce the accounts of plain_acl.yml: set it \
             to false"
                .to_owned(),
        );
    }
    found
}

/// Whether the RocketMQ broker with this `brokerVersionDesc` is known to ignore `aclEnable`.
pub(crate) fn ignores_acl_enable(version: Option<&str>) -> bool {
    let numbers = version.unwrap_or_default().trim_start_matches('V').split('_');
    numbers.map_while(|number| number.parse::<u32>().ok()).ge(ACL_IGNORED_SINCE)
}

pub(crate) fn unsupported_key_advice(key: &str) -> &'static str {
    match key {
        "enableControllerMode" => {
            "not supported: a Raft group replaces it. Stop the master, run mqbroker import with its file, and replace the \
             controller's keys by enableDLegerCommitLog, dLegerGroup, dLegerPeers and dLegerSelfId; see docs/deploy/move-in.md"
        }
        "popConsumerKVServiceEnable" => {
            "not supported: it makes RocketMQ store unacknowledged messages in RocksDB. Set it to false there with \
             updateBrokerConfig, then run RocketMQ's mqadmin exportPopRecord. For a new store, remove the key"
        }
        "readOnlyCommitLogStorePaths" => {
            "not supported: run mqbroker import with this file, which reads all directories. For a new store, remove the key"
        }
        _ => "not supported by this release: remove the key",
    }
}

const INERT_KEYS: &str = include_str!("inert_keys.txt");

/// RocketMQ's keys without effect here, from `keys_without_effect.txt`.
pub fn keys_without_effect() -> Vec<&'static str> {
    INERT_KEYS.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_line_has_one_key_and_no_key_is_repeated() {
        let keys = keys_without_effect();
        for key in &keys {
            assert!(key.chars().all(|c| c.is_ascii_alphanumeric()), "{key:?}");
        }
        assert_eq!(keys.iter().collect::<BTreeSet<_>>().len(), keys.len());
        assert!(keys.contains(&"rocketmqHome") && keys.contains(&"wakeFlushWhenPutMessage"));
    }

    #[test]
    fn no_key_of_rocketmq_is_unknown() {
        let (config, inert) = (crate::Config::default(), keys_without_effect());
        let defaults = Properties::parse(crate::migration::ROCKETMQ_DEFAULTS).unwrap();
        let keys = defaults.iter().map(|(key, _)| key);
        let unknown = Vec::from_iter(keys.filter(|key| config.value(key).is_none() && !inert.contains(key)));
        assert_eq!(unknown, [""; 0]);
    }

    #[test]
    fn a_key_blocks_a_migration_only_where_clients_would_notice() {
        let found =
            |key, value, version| migration_blockers(&Properties::from_iter([(key, value)]), version).len();
        for (key, matters, _) in BLOCKERS {
            assert!(keys_without_effect().contains(&key), "{key}");
            let (values, other) = match matters {
                True => (["TRUE", "false"], None),
                FalseWith(other, value) => (["false", "true"], Some((other, value))),
                BelowMax => (["1000", "2147483647"], None),
            };
            let count =
                |value| migration_blockers(&[(key, value)].into_iter().chain(other).collect(), None).len();
            assert_eq!(values.map(count), [1, 0], "{key}");
        }
        assert_eq!(found("enableRegisterProducer", "false", None), 0);
        let versions = [None, Some("V4_9_7"), Some("V5_3_2"), Some("V5_3_3"), Some("V5_10_0_SNAPSHOT")];
        assert_eq!(versions.map(|version| found("aclEnable", "true", version)), [0, 0, 0, 1, 1]);
    }
}
