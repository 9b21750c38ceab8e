//! The keys of a RocketMQ broker, judged by the tables with which Trireme's broker reads its file. Pure.

use config::moving::ROCKETMQ_DEFAULTS;
use config::safe_defaults::{replacement, risk};
use config::{Config, PROMISES};
use daemon::{DaemonError, Properties};

use super::facts::Facts;
use super::finding::{Finding, Level};
use super::mode::Mode;
use crate::text;

const LIGHT_QUEUES: &str = "enableLmq=true: Trireme serves light message queues, but takes over neither RocketMQ's nor the \
                            offsets in lmqConsumerOffset.json, and refuses a store that has any";
const TIERED: &str = "messageStorePlugIn: Trireme has tiered storage in a format of its own, does not take over what RocketMQ \
                      uploaded, and refuses a store whose tieredStoreMetadata.json lists any of it";

/// The findings of all RocketMQ processes of a broker name. One that only some of them have names them.
pub(super) fn examine(facts: &Facts) -> Vec<Finding> {
    let theirs = facts.processes.iter().filter(|process| !process.is_trireme());
    let of_each: Vec<_> = theirs
        .filter_map(|process| {
            let findings = of_process(process.keys.as_ref()?, Mode::of(facts), process.version.as_deref());
            Some((&*process.address, findings))
        })
        .collect();
    let mut findings: Vec<&Finding> = Vec::new();
    for finding in of_each.iter().flat_map(|(_, own)| own) {
        if !findings.contains(&finding) {
            findings.push(finding);
        }
    }
    let located = |finding: &Finding| {
        let at: Vec<_> =
            of_each.iter().filter(|(_, own)| own.contains(finding)).map(|(address, _)| *address).collect();
        let place = if at.len() < of_each.len() { format!(" (at {})", at.join(", ")) } else { String::new() };
        Finding { message: format!("{}{place}", finding.message), ..finding.clone() }
    };
    findings.into_iter().map(located).collect()
}

fn of_process(keys: &Properties, mode: Mode, version: Option<&str>) -> Vec<Finding> {
    let keys: Properties = keys.iter().filter(|(key, _)| !mode.replaces(key)).collect();
    let wrong = match Config::parse(&keys) {
        Ok(_) => Vec::new(),
        Err(DaemonError::ConfigWrong(wrong)) => wrong,
        Err(error) => return vec![Finding::new(Level::Unchecked, "key", error.to_string())],
    };
    let own = Config::default();
    let mut findings = Vec::new();
    let mut add = |level, message| findings.push(Finding::new(level, "key", message));
    for wrong in &wrong {
        let setting = shown(&wrong.key, &wrong.value);
        add(Level::Blocker, format!("{setting} ends Trireme's start (allowed: {})", wrong.allowed));
    }
    if keys.get("enableLmq").is_some_and(|value| value.trim().eq_ignore_ascii_case("true")) {
        add(Level::Blocker, LIGHT_QUEUES.to_owned());
    }
    if keys.get("messageStorePlugIn").is_some_and(|value| value.contains("tieredstore")) {
        add(Level::Blocker, TIERED.to_owned());
    }
    let blockers = config::blockers(&keys, version);
    blockers.iter().for_each(|blocker| add(Level::Blocker, blocker.clone()));
    let is_named = |key: &str| {
        wrong.iter().any(|wrong| wrong.key == key)
            || blockers.iter().any(|blocker| blocker.split('=').next() == Some(key))
    };
    for (key, value) in keys.iter().filter(|(key, _)| !is_named(key)) {
        if let Some(risk) = risk(key, value) {
            let advice = match replacement(key, value) {
                Some(safe) => format!("write {key}={safe} in Trireme's file"),
                None => "leave the key out of Trireme's file, whose default is safe".to_owned(),
            };
            add(Level::Note, format!("with {key}={value}, {risk}: {advice}"));
            continue;
        }
        let mut defaults = text::properties(ROCKETMQ_DEFAULTS).filter(|(known, _)| *known == key);
        let default = defaults.find(|(_, default)| *default == "*" || default.eq_ignore_ascii_case(value));
        match (own.value(key), default) {
            (Some(own), Some((_, default)))
                if default != "*" && !own.is_empty() && !own.eq_ignore_ascii_case(value) =>
            {
                add(
                    Level::Note,
                    format!(
                        "{} is RocketMQ's default; Trireme's is {own}, unless the file sets it",
                        shown(key, value)
                    ),
                );
            }
            // Trireme does by itself what an allowed value of a promise asks for.
            (None, None) if !value.is_empty() && PROMISES.iter().all(|(promise, _)| *promise != key) => {
                add(Level::Difference, format!("{} has no effect in Trireme", shown(key, value)));
            }
            _ => {}
        }
    }
    findings
}

/// The key with its value, unless that may be a password: any text may be one, and any value of a plug-in's key.
fn shown(key: &str, value: &str) -> String {
    let is_rocketmqs = text::properties(ROCKETMQ_DEFAULTS).any(|(known, _)| known == key);
    if is_rocketmqs && (value.parse::<f64>().is_ok() || value.parse::<bool>().is_ok()) {
        return format!("{key}={value}");
    }
    Config::without_secrets(&Properties::from_iter([(key, value)]))
}

#[cfg(test)]
mod tests {
    use super::super::facts::Process;
    use super::*;

    fn found(text: &str) -> Vec<(Level, String)> {
        let findings = of_process(&text::properties(text).collect(), Mode::Classic, Some("V5_3_3"));
        findings.into_iter().map(|finding| (finding.level, finding.message)).collect()
    }

    #[test]
    fn pops_in_rocksdb_block_a_move() {
        let [(level, message)] = &found("popConsumerKVServiceEnable=true")[..] else { panic!("one finding") };
        assert!(*level == Level::Blocker && message.contains("exportPopRecord"), "{message}");
    }

    #[test]
    fn a_key_that_only_one_of_the_two_obeys_blocks_a_move() {
        for keys in ["aclEnable=true", "enablePopMessageThreshold=true"] {
            assert!(
                matches!(&found(keys)[..], [(Level::Blocker, message)] if message.starts_with(keys)),
                "{keys}"
            );
        }
        assert_eq!(found("defaultMessageRequestMode=POP"), []);
    }

    #[test]
    fn what_rocketmq_uploaded_blocks_a_move() {
        let keys =
            "messageStorePlugIn=org.apache.rocketmq.tieredstore.TieredMessageStore\nobjectStoreBucket=cold";
        assert_eq!(found(keys), [(Level::Blocker, TIERED.to_owned())]);
    }

    #[test]
    fn rocketmqs_defaults_cause_only_notes() {
        let defaults =
            ROCKETMQ_DEFAULTS.lines().filter(|line| !line.ends_with('*')).collect::<Vec<_>>().join("\n");
        let found = found(&defaults);
        assert!(found.iter().all(|(level, _)| *level == Level::Note), "{found:#?}");
        assert!(
            found
                .iter()
                .any(|(_, message)| message.starts_with("enablePropertyFilter=false is RocketMQ's default"))
        );
    }

    #[test]
    fn a_key_that_rocketmq_5_5_1_has_added_is_a_difference_only_if_it_is_set() {
        assert_eq!(found("batchDeleteTopicMaxRate=10.0\nmetricsExportOtelMemoryMode=IMMUTABLE_DATA"), []);
        let expected = "batchDeleteTopicMaxRate=2.0 has no effect in Trireme".to_owned();
        assert_eq!(found("batchDeleteTopicMaxRate=2.0"), [(Level::Difference, expected)]);
    }

    #[test]
    fn a_value_that_loses_messages_is_named_with_what_it_loses() {
        for setting in ["flushDiskType=ASYNC_FLUSH", "cleanFileForciblyEnable=true", "fileReservedTime=48"] {
            let [(Level::Note, message)] = &found(setting)[..] else { panic!("one note for {setting}") };
            assert!(message.contains(setting) && message.contains("leave the key out"), "{message}");
        }
        let [(_, longer)] = &found("fileReservedTime=500")[..] else { panic!("one note") };
        assert!(longer.contains("write fileReservedTime=+500"), "{longer}");
    }

    #[test]
    fn a_key_is_refused_ignored_or_obeyed_as_the_broker_does_it() {
        let found = found(
            "enableLmq=true\ntransientStorePoolEnable=true\ndeleteWhen=05\nsendMessageThreadPoolNums=9\nmyKey=1",
        );
        let expected = [
            (Level::Blocker, LIGHT_QUEUES),
            (Level::Difference, "transientStorePoolEnable=true has no effect in Trireme"),
            (Level::Difference, "myKey=*** has no effect in Trireme"),
        ];
        assert!(
            found.len() == 3
                && expected.iter().all(|(level, text)| found.contains(&(*level, (*text).to_owned()))),
            "{found:#?}"
        );
    }

    #[test]
    fn no_password_is_shown() {
        let found = found(
            "objectStoreSecretKey=hunter2\nourPlugInKey=hunter2\ninitAuthenticationUser={hunter2\ninnerClientAuthenticationCredentials=hunter2",
        );
        assert!(
            !found.is_empty() && found.iter().all(|(_, message)| !message.contains("hunter2")),
            "{found:#?}"
        );
    }

    #[test]
    fn a_finding_of_one_slave_names_it() {
        let process = |address: &str, keys| Process {
            address: address.to_owned(),
            keys: Some(text::properties(keys).collect()),
            ..Process::default()
        };
        let facts =
            Facts { processes: vec![process("m:1", "a=1"), process("s:1", "a=1\nb=2")], ..Facts::default() };
        let messages: Vec<_> = examine(&facts).into_iter().map(|finding| finding.message).collect();
        assert_eq!(messages, ["a=*** has no effect in Trireme", "b=*** has no effect in Trireme (at s:1)"]);
    }
}
