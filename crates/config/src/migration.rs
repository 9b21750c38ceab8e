//! Compares the settings of a RocketMQ broker with those of its replacement, for `mqbroker import` and
//! `mqadmin checkMigration`.
//!
//! Invariant: no compared setting is a secret, so their values may be printed and stored.

use std::collections::BTreeMap;

use daemon::{ConfigSection, Properties};

use crate::inert::ignores_acl_enable;
use crate::safe_defaults::{data_loss_risk, safe_replacement};
use crate::{BrokerRole, Config, FlushDiskType};

/// The defaults of RocketMQ's releases, as lines of `key=value`.
pub const ROCKETMQ_DEFAULTS: &str = include_str!("rocketmq_defaults.txt");

/// The keys that are compared in addition to the replicated ones (see [`Config::is_shared`]).
const ALSO_COMPARED: [&str; 5] =
    ["aclEnable", "authenticationEnabled", "authorizationEnabled", "brokerRole", "mappedFileSizeCommitLog"];

/// A setting with which the new broker would differ from RocketMQ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingChange {
    /// Whether the change could lose messages, or weakens durability or access control.
    pub is_loss: bool,
    /// What would change, and what to do.
    pub text: String,
}

/// Selects the keys of a running RocketMQ broker that are compared. `version` is its `brokerVersionDesc`.
pub fn compared_settings(keys: &Properties, version: Option<&str>) -> BTreeMap<String, String> {
    let config = Config::default();
    let is_on = |key| keys.get(key).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"));
    let is_compared = |key: &str| match key {
        "aclEnable" => !ignores_acl_enable(version),
        // In these modes the role is elected.
        "brokerRole" => !is_on("enableDLegerCommitLog") && !is_on("enableControllerMode"),
        _ => ALSO_COMPARED.contains(&key) || (config.is_shared(key) && config.tiered.get(key).is_none()),
    };
    let keys = keys.iter().filter(|(key, _)| is_compared(key));
    keys.map(|(key, value)| (key.to_owned(), value.trim().to_owned())).collect()
}

/// What changes if a broker with the keys `target` replaces one with the [`compared_settings`] `source`. Differing defaults do
/// not count, unless RocketMQ's default can lose messages.
pub fn setting_changes(source: &BTreeMap<String, String>, target: &Properties) -> Vec<SettingChange> {
    let (defaults, mut new) = (Config::default(), Config::default());
    for (key, value) in target.iter() {
        set(&mut new, key, value);
    }
    let change = |(key, value): (&String, &String)| {
        let (mut old, own) = (new.clone(), new.value(key)?);
        if set(&mut old, key, value) && old.value(key)? == own {
            return None;
        }
        let setting = format!("{key}={value}");
        if let Some(loss) = loss(&old, &new) {
            let form =
                safe_replacement(key, value).map(|safe| format!(", as {key}={safe}")).unwrap_or_default();
            let text = format!(
                "with {key}={own}, {loss}: add RocketMQ's {setting} to the file{form}. If you want the change, make it after the migration"
            );
            return Some(SettingChange { is_loss: true, text });
        }
        if let Some(data_loss_risk) = data_loss_risk(key, value) {
            let text = format!(
                "with RocketMQ's {setting}, {data_loss_risk}; the new broker does not use that value"
            );
            return Some(SettingChange { is_loss: false, text });
        }
        let are_defaults = defaults.value(key)? == own
            && ROCKETMQ_DEFAULTS
                .lines()
                .any(|line| line == setting || line.strip_suffix("=*") == Some(key.as_str()));
        let text = format!("RocketMQ's {setting} would become {own}; to keep it, set it in the file");
        (!are_defaults && key != "brokerRole").then_some(SettingChange { is_loss: false, text })
    };
    source.iter().filter_map(change).collect()
}

/// Returns false if the key is unknown or its value is invalid.
fn set(config: &mut Config, key: &str, value: &str) -> bool {
    let sections: [&mut dyn ConfigSection; 4] =
        [&mut config.broker, &mut config.store, &mut config.auth, &mut config.raft];
    let outcome = sections.into_iter().find_map(|section| section.set(key, value));
    config.record_retention_sign(key, value);
    matches!(outcome, Some(Ok(())))
}

/// The guarantee that `new` loses compared to `old`, as text for the operator. They differ in one setting.
fn loss(old: &Config, new: &Config) -> Option<&'static str> {
    let (old_store, new_store) = (&old.store, &new.store);
    let losses = [
        (new_store.file_reserved.0 < old_store.file_reserved.0, "messages would expire earlier"),
        (
            old_store.clean_forcibly != new_store.clean_forcibly && new_store.clean_forcibly,
            "a full disk would delete unread messages",
        ),
        (
            old_store.flush_disk_type == FlushDiskType::SyncFlush
                && new_store.flush_disk_type == FlushDiskType::AsyncFlush,
            "a power cut could lose acknowledged messages",
        ),
        (
            (old_store.broker_role, new_store.broker_role)
                == (BrokerRole::SyncMaster, BrokerRole::AsyncMaster)
                && !new.raft.enabled,
            "sends would no longer wait for a slave",
        ),
        (
            old_store.commit_log_segment != new_store.commit_log_segment,
            "the existing commit log files would have the wrong size",
        ),
        (old.delay_levels() != new.delay_levels(), "delayed messages would be delivered at other times"),
        (old_store.timers && !new_store.timers, "timer messages would not be delivered"),
        (
            new.broker.transaction_check_max < old.broker.transaction_check_max,
            "open transactions would be discarded earlier",
        ),
        (
            old.auth.requires_authentication() && !new.auth.requires_authentication(),
            "clients would be served without an account",
        ),
        (old.auth.authorization_enabled && !new.auth.authorization_enabled, "every user could do everything"),
    ];
    losses.into_iter().find_map(|(is_lost, what)| is_lost.then_some(what))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether each change is a loss.
    fn loss_flags(source: &str, target: &str, version: &str) -> Vec<bool> {
        let [source, target] = [source, target].map(|text| Properties::parse(text).unwrap());
        setting_changes(&compared_settings(&source, Some(version)), &target)
            .iter()
            .map(|change| change.is_loss)
            .collect()
    }

    #[test]
    fn a_setting_that_protects_messages_must_not_be_dropped() {
        for setting in [
            "fileReservedTime=720",
            "brokerRole=SYNC_MASTER",
            "mappedFileSizeCommitLog=1048576",
            "messageDelayLevel=1s 2h",
            "transactionCheckMax=100",
            "aclEnable=true",
            "authenticationEnabled=true",
            "authorizationEnabled=true",
        ] {
            assert_eq!(loss_flags(setting, "", "V4_9_7"), [true], "{setting}");
            assert!(loss_flags(setting, setting, "V4_9_7").is_empty(), "{setting}");
        }
        assert_eq!(
            loss_flags("cleanFileForciblyEnable=false", "cleanFileForciblyEnable=true", "V4_9_7"),
            [true]
        );
        assert_eq!(loss_flags("flushDiskType=SYNC_FLUSH", "flushDiskType=ASYNC_FLUSH", "V4_9_7"), [true]);
    }

    #[test]
    fn a_value_of_rocketmq_that_loses_messages_is_reported_and_not_advised() {
        for setting in ["flushDiskType=ASYNC_FLUSH", "cleanFileForciblyEnable=true", "fileReservedTime=72"] {
            let source = compared_settings(&Properties::parse(setting).unwrap(), None);
            let [change] = &setting_changes(&source, &Properties::new())[..] else {
                panic!("one change for {setting}")
            };
            assert!(!change.is_loss && change.text.ends_with("does not use that value"), "{change:?}");
        }
    }

    #[test]
    fn a_longer_retention_is_advised_in_the_form_that_keeps_unread_messages() {
        let first_text = |source: &str, target: &str| {
            let [source, target] = [source, target].map(|text| Properties::parse(text).unwrap());
            setting_changes(&compared_settings(&source, None), &target).remove(0).text
        };
        assert!(first_text("fileReservedTime=720", "").contains("as fileReservedTime=+720"));
        for source in ["fileReservedTime=720", "fileReservedTime=48"] {
            assert!(
                first_text(source, "fileReservedTime=+720").ends_with("does not use that value"),
                "{source}"
            );
        }
    }

    #[test]
    fn other_changes_are_reported_and_block_nothing() {
        for (source, target) in [
            ("autoCreateTopicEnable=false", ""),
            ("fileReservedTime=72", "fileReservedTime=720"),
            ("flushDiskType=ASYNC_FLUSH", "flushDiskType=SYNC_FLUSH"),
            ("aclEnable=true", "authenticationEnabled=true"),
        ] {
            assert_eq!(loss_flags(source, target, "V4_9_7"), [false], "{source}");
        }
    }

    #[test]
    fn defaults_addresses_roles_and_secrets_are_no_changes() {
        let is_safe = |line: &&str| {
            line.split_once('=').is_none_or(|(key, value)| data_loss_risk(key, value).is_none())
        };
        for line in ROCKETMQ_DEFAULTS.lines().filter(is_safe) {
            assert!(loss_flags(&line.replace('*', "20"), "", "V4_9_7").is_empty(), "{line}");
        }
        for (source, target) in [
            ("listenPort=1\nbrokerRole=SYNC_MASTER", "brokerRole=SLAVE"),
            ("brokerRole=SYNC_MASTER", "enableDLegerCommitLog=true"),
            ("aclEnable=true\nobjectStoreSecretKey=a\ninitAuthenticationUser=b", ""),
        ] {
            assert!(loss_flags(source, target, "V5_3_3").is_empty(), "{source}");
        }
    }
}
