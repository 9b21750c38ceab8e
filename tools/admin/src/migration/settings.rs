//! Checks a RocketMQ broker's settings with Trireme's own configuration parser. No I/O.

use config::migration::ROCKETMQ_DEFAULTS;
use config::safe_defaults::{data_loss_risk, safe_replacement};
use config::{Config, UNSUPPORTED_KEYS};
use daemon::{DaemonError, Properties};

use super::facts::MigrationFacts;
use super::finding::{FindingLevel, MigrationFinding};
use super::mode::BrokerMode;
use crate::text;

const LIGHT_QUEUES_BLOCKER: &str = "enableLmq=true: Trireme serves light message queues, but migrates neither RocketMQ's nor the \
                            offsets in lmqConsumerOffset.json, and refuses a store that has any";
const TIERED_BLOCKER: &str = "messageStorePlugIn: Trireme has tiered storage in its own format, does not migrate what RocketMQ \
                      uploaded, and refuses a store whose tieredStoreMetadata.json lists any of it";

/// The findings of all RocketMQ processes of a broker name. A finding that applies to only some of them lists those.
pub(super) fn check(facts: &MigrationFacts) -> Vec<MigrationFinding> {
    let rocketmq_processes = facts.processes.iter().filter(|process| !process.is_trireme());
    let per_process: Vec<_> = rocketmq_processes
        .filter_map(|process| {
            let findings = check_process(
                process.settings.as_ref()?,
                BrokerMode::detect(facts),
                process.version.as_deref(),
            );
            Some((&*process.address, findings))
        })
        .collect();
    let mut findings: Vec<&MigrationFinding> = Vec::new();
    for finding in per_process.iter().flat_map(|(_, process_findings)| process_findings) {
        if !findings.contains(&finding) {
            findings.push(finding);
        }
    }
    let with_location = |finding: &MigrationFinding| {
        let at: Vec<_> = per_process
            .iter()
            .filter(|(_, process_findings)| process_findings.contains(finding))
            .map(|(address, _)| *address)
            .collect();
        let location =
            if at.len() < per_process.len() { format!(" (at {})", at.join(", ")) } else { String::new() };
        MigrationFinding { message: format!("{}{location}", finding.message), ..finding.clone() }
    };
    findings.into_iter().map(with_location).collect()
}

fn check_process(keys: &Properties, mode: BrokerMode, version: Option<&str>) -> Vec<MigrationFinding> {
    let keys: Properties = keys.iter().filter(|(key, _)| !mode.handles_key(key)).collect();
    let invalid = match Config::parse(&keys) {
        Ok(_) => Vec::new(),
        Err(DaemonError::ConfigInvalid(invalid)) => invalid,
        Err(error) => return vec![MigrationFinding::new(FindingLevel::Unchecked, "key", error.to_string())],
    };
    let trireme = Config::default();
    let mut findings = Vec::new();
    let mut add = |level, message| findings.push(MigrationFinding::new(level, "key", message));
    for invalid in &invalid {
        let setting = display_setting(&invalid.key, &invalid.value);
        add(
            FindingLevel::Blocker,
            format!("{setting} aborts Trireme's startup (allowed: {})", invalid.allowed),
        );
    }
    if keys.get("enableLmq").is_some_and(|value| value.trim().eq_ignore_ascii_case("true")) {
        add(FindingLevel::Blocker, LIGHT_QUEUES_BLOCKER.to_owned());
    }
    if keys.get("messageStorePlugIn").is_some_and(|value| value.contains("tieredstore")) {
        add(FindingLevel::Blocker, TIERED_BLOCKER.to_owned());
    }
    let blockers = config::migration_blockers(&keys, version);
    blockers.iter().for_each(|blocker| add(FindingLevel::Blocker, blocker.clone()));
    let is_reported = |key: &str| {
        invalid.iter().any(|invalid| invalid.key == key)
            || blockers.iter().any(|blocker| blocker.split('=').next() == Some(key))
    };
    for (key, value) in keys.iter().filter(|(key, _)| !is_reported(key)) {
        if let Some(data_loss_risk) = data_loss_risk(key, value) {
            let advice = match safe_replacement(key, value) {
                Some(safe) => format!("write {key}={safe} in Trireme's file"),
                None => "leave the key out of Trireme's file, whose default is safe".to_owned(),
            };
            add(FindingLevel::Note, format!("with {key}={value}, {data_loss_risk}: {advice}"));
            continue;
        }
        let mut defaults = text::properties(ROCKETMQ_DEFAULTS).filter(|(name, _)| *name == key);
        // In RocketMQ's list of defaults, `*` matches any value.
        let default = defaults.find(|(_, default)| *default == "*" || default.eq_ignore_ascii_case(value));
        match (trireme.value(key), default) {
            (Some(trireme), Some((_, default)))
                if default != "*" && !trireme.is_empty() && !trireme.eq_ignore_ascii_case(value) =>
            {
                add(
                    FindingLevel::Note,
                    format!(
                        "{} is RocketMQ's default; Trireme's is {trireme}, unless the file sets it",
                        display_setting(key, value)
                    ),
                );
            }
            // Skip `UNSUPPORTED_KEYS`: Trireme already behaves as their allowed values demand.
            (None, None)
                if !value.is_empty()
                    && UNSUPPORTED_KEYS.iter().all(|(unsupported, _)| *unsupported != key) =>
            {
                add(
                    FindingLevel::Difference,
                    format!("{} has no effect in Trireme", display_setting(key, value)),
                );
            }
            _ => {}
        }
    }
    findings
}

/// Formats `key=value`, hiding possible passwords. Only a number or boolean of one of RocketMQ's own keys is known to be safe.
fn display_setting(key: &str, value: &str) -> String {
    let is_rocketmq_key = text::properties(ROCKETMQ_DEFAULTS).any(|(name, _)| name == key);
    if is_rocketmq_key && (value.parse::<f64>().is_ok() || value.parse::<bool>().is_ok()) {
        return format!("{key}={value}");
    }
    Config::without_secrets(&Properties::from_iter([(key, value)]))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::super::facts::BrokerProcess;
    use super::*;

    fn findings_for(text: &str) -> Vec<(FindingLevel, String)> {
        let findings = check_process(&text::properties(text).collect(), BrokerMode::Classic, Some("V5_3_3"));
        findings.into_iter().map(|finding| (finding.level, finding.message)).collect()
    }

    #[test]
    fn pops_in_rocksdb_block_a_migration() {
        let [(level, message)] = &findings_for("popConsumerKVServiceEnable=true")[..] else {
            panic!("one finding")
        };
        assert!(*level == FindingLevel::Blocker && message.contains("exportPopRecord"), "{message}");
    }

    #[test]
    fn a_key_that_only_one_of_the_two_honours_blocks_a_migration() {
        for keys in ["aclEnable=true", "enablePopMessageThreshold=true"] {
            assert_matches!(&findings_for(keys)[..], [(FindingLevel::Blocker, message)] if message.starts_with(keys), "{keys}");
        }
        assert_eq!(findings_for("defaultMessageRequestMode=POP"), []);
    }

    #[test]
    fn segments_that_rocketmq_uploaded_block_a_migration() {
        let keys =
            "messageStorePlugIn=org.apache.rocketmq.tieredstore.TieredMessageStore\nobjectStoreBucket=cold";
        assert_eq!(findings_for(keys), [(FindingLevel::Blocker, TIERED_BLOCKER.to_owned())]);
    }

    #[test]
    fn rocketmqs_defaults_cause_only_notes() {
        let defaults =
            ROCKETMQ_DEFAULTS.lines().filter(|line| !line.ends_with('*')).collect::<Vec<_>>().join("\n");
        let found = findings_for(&defaults);
        assert!(found.iter().all(|(level, _)| *level == FindingLevel::Note), "{found:#?}");
        assert!(
            found
                .iter()
                .any(|(_, message)| message.starts_with("enablePropertyFilter=false is RocketMQ's default"))
        );
    }

    #[test]
    fn a_key_that_rocketmq_5_5_1_has_added_is_a_difference_only_if_it_is_set() {
        assert_eq!(
            findings_for("batchDeleteTopicMaxRate=10.0\nmetricsExportOtelMemoryMode=IMMUTABLE_DATA"),
            []
        );
        let expected = "batchDeleteTopicMaxRate=2.0 has no effect in Trireme".to_owned();
        assert_eq!(findings_for("batchDeleteTopicMaxRate=2.0"), [(FindingLevel::Difference, expected)]);
    }

    #[test]
    fn a_value_that_loses_messages_is_named_with_what_it_loses() {
        for setting in ["flushDiskType=ASYNC_FLUSH", "cleanFileForciblyEnable=true", "fileReservedTime=48"] {
            let [(FindingLevel::Note, message)] = &findings_for(setting)[..] else {
                panic!("one note for {setting}")
            };
            assert!(message.contains(setting) && message.contains("leave the key out"), "{message}");
        }
        let [(_, longer)] = &findings_for("fileReservedTime=500")[..] else { panic!("one note") };
        assert!(longer.contains("write fileReservedTime=+500"), "{longer}");
    }

    #[test]
    fn a_key_is_refused_ignored_or_applied_as_by_the_broker() {
        let found = findings_for(
            "enableLmq=true\ntransientStorePoolEnable=true\ndeleteWhen=05\nsendMessageThreadPoolNums=9\nmyKey=1",
        );
        let expected = [
            (FindingLevel::Blocker, LIGHT_QUEUES_BLOCKER),
            (FindingLevel::Difference, "transientStorePoolEnable=true has no effect in Trireme"),
            (FindingLevel::Difference, "myKey=*** has no effect in Trireme"),
        ];
        assert!(
            found.len() == 3
                && expected.iter().all(|(level, text)| found.contains(&(*level, (*text).to_owned()))),
            "{found:#?}"
        );
    }

    #[test]
    fn no_password_is_shown() {
        let found = findings_for(
            "objectStoreSecretKey=hunter2\nourPlugInKey=hunter2\ninitAuthenticationUser={hunter2\ninnerClientAuthenticationCredentials=hunter2",
        );
        assert!(
            !found.is_empty() && found.iter().all(|(_, message)| !message.contains("hunter2")),
            "{found:#?}"
        );
    }

    #[test]
    fn a_finding_of_one_slave_names_it() {
        let process = |address: &str, keys| BrokerProcess {
            address: address.to_owned(),
            settings: Some(text::properties(keys).collect()),
            ..BrokerProcess::default()
        };
        let facts = MigrationFacts {
            processes: vec![process("m:1", "a=1"), process("s:1", "a=1\nb=2")],
            ..MigrationFacts::default()
        };
        let messages: Vec<_> = check(&facts).into_iter().map(|finding| finding.message).collect();
        assert_eq!(messages, ["a=*** has no effect in Trireme", "b=*** has no effect in Trireme (at s:1)"]);
    }
}
