//! Compares the settings of a broker name with those of the others in its cluster. No I/O.
//!
//! Invariant: if a setting that replicas share has a value that no other broker name has, `addBroker` either copies the
//! others' value or reports it. Nothing is copied to a name in use, because a shorter retention would delete its messages.

use std::collections::BTreeSet;

use config::safe_defaults::{data_loss_risk, safe_replacement};
use config::{Config, SEND_LIMITS};
use daemon::Properties;

use super::PERMISSION_KEY;

/// `addBroker` sets these in separate steps.
const SEPARATELY_SET_KEYS: [&str; 2] = [PERMISSION_KEY, SEND_LIMITS];
/// Settings that only the configuration file has, but that should match.
const FILE_ONLY_KEYS: [&str; 6] = [
    "aclEnable",
    "authenticationEnabled",
    "authorizationEnabled",
    "localAdminOnly",
    "messageStorePlugIn",
    "tls.server.mode",
];
/// Settings that an operator changes temporarily, for one incident.
const NEVER_COPIED_KEYS: [&str; 2] = ["tieredStoreAcceptLoss", "timerStopDequeue"];

#[derive(Debug, Default)]
pub(super) struct SettingDifferences {
    pub copied: Properties,
    /// A sentence about each difference that is not copied.
    pub notes: Vec<String>,
}

/// Decides which values to copy: none if `keeps_own_values`, else each that the others agree on, that replaces a default, needs no
/// restart, and risks no message loss.
pub(super) fn compare(
    own: &Properties,
    others: &[&Properties],
    keeps_own_values: bool,
) -> SettingDifferences {
    let (defaults, mut differences) = (Config::default(), SettingDifferences::default());
    let black_list = Vec::from_iter(own.get("configBlackList").unwrap_or_default().split(';').map(str::trim));
    for (key, value) in own.iter().filter(|(key, _)| !SEPARATELY_SET_KEYS.contains(key)) {
        let other_values = BTreeSet::from_iter(others.iter().filter_map(|other| other.get(key)));
        let is_same = other_values.contains(value);
        let advised = |other: &str| safe_replacement(key, other).unwrap_or_else(|| other.to_owned());
        let other_values = BTreeSet::from_iter(other_values.into_iter().map(advised));
        if other_values.is_empty()
            || is_same
            || other_values.contains(value)
            || !(defaults.is_shared(key) || FILE_ONLY_KEYS.contains(&key))
        {
            continue;
        }
        let is_default = defaults.value(key).as_deref() == Some(value);
        if let Some((other, data_loss_risk)) =
            other_values.iter().find_map(|other| Some((other, data_loss_risk(key, other)?)))
        {
            let current = if is_default { "the safe default".to_owned() } else { format!("{key}={value}") };
            differences
                .notes
                .push(format!("others have {key}={other}, with which {data_loss_risk}: it keeps {current}"));
            continue;
        }
        let is_dynamic =
            defaults.is_shared(key) && defaults.applies_without_restart(key) && !black_list.contains(&key);
        let may_copy = is_dynamic && is_default && !keeps_own_values && !NEVER_COPIED_KEYS.contains(&key);
        match &Vec::from_iter(other_values)[..] {
            // A RocketMQ broker may have a value that is invalid here.
            [agreed]
                if may_copy && defaults.with(&Properties::from_iter([(key, agreed.as_str())])).is_ok() =>
            {
                differences.copied.insert(key, agreed.as_str());
            }
            other_values => {
                let how = if is_dynamic {
                    "run mqadmin updateBrokerConfig"
                } else {
                    "edit its file and restart it"
                };
                let other_values = other_values.join(" or ");
                differences.notes.push(format!(
                    "the others have {key}={other_values}, and it has {key}={value}: to change that, {how}"
                ));
            }
        }
    }
    differences
}
