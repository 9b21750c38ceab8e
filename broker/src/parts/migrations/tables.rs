//! Reads metadata changes from a Raft log in the first release's format: JSON objects with a `kind`.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::BodyError;
use protocol::json::{Json, Value, parse};

use crate::config::Config;
use crate::log::raft::{LegacyCommand, LegacyState, QueueEnds, ReplicaAddresses};
use crate::metadata::consumer_group::{GroupChange, GroupTable};
use crate::metadata::consumer_offset::{OFFSETS_MAX, OffsetChange, OffsetCommit, OffsetTable, QueueOffsets};
use crate::metadata::topic::{TopicChange, TopicTable};
use crate::scheduled::delay::{DelayProgress, DelayProgressChange};
use crate::state::{Change, ChangeStamp, StateError, Tables};

/// The newest version of these objects.
const FORMAT_VERSION: i64 = 1;

/// Creates the tables of such a log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LegacyFormat {
    topics_max: usize,
    groups_max: usize,
}

impl LegacyFormat {
    pub(crate) fn new(config: &Config) -> Self {
        Self { topics_max: config.broker.topics_max, groups_max: config.broker.groups_max }
    }
}

impl LegacyState for LegacyFormat {
    fn tables(&self) -> Tables {
        Tables::new(vec![
            Arc::new(TopicTable::new(self.topics_max)),
            Arc::new(GroupTable::new(self.groups_max)),
            Arc::new(OffsetTable::new(OFFSETS_MAX)),
            Arc::new(DelayProgress::default()),
            Arc::new(ReplicaAddresses::default()),
        ])
    }

    fn read(&self, command: &[u8]) -> Result<LegacyCommand, StateError> {
        read(command).map_err(|error| StateError::Malformed { table: 0, reason: error.to_string() })
    }
}

fn read(command: &[u8]) -> Result<LegacyCommand, BodyError> {
    let value = JsonObject(parse(command)?);
    if value.field::<i64>("form")? > FORMAT_VERSION {
        return Err(BodyError::Member { member: "form", expected: "1" });
    }
    let kind: String = value.field("kind")?;
    let changes: Vec<Change> = match kind.as_str() {
        "putTopics" => {
            vec![
                TopicChange::Put { configs: value.field("configs")?, stamp: value.stamp()?, limit: None }
                    .into(),
            ]
        }
        "deleteTopic" => {
            let topic: String = value.field("topic")?;
            let offsets = OffsetChange::RemoveTopic { topic: topic.clone() };
            vec![TopicChange::Delete { topic, stamp: value.stamp()? }.into(), offsets.into()]
        }
        "putGroups" => {
            vec![
                GroupChange::Put { configs: value.field("configs")?, stamp: value.stamp()?, limit: None }
                    .into(),
            ]
        }
        "deleteGroup" => {
            let group: String = value.field("group")?;
            let offsets = OffsetChange::RemoveGroup { group: group.clone() };
            let mut changes = vec![GroupChange::Delete { group, stamp: value.stamp()? }.into()];
            if value.field("cleanOffsets")? {
                changes.push(offsets.into());
            }
            changes
        }
        "forbid" => {
            let (group, topic) = (value.field("group")?, value.field("topic")?);
            vec![
                GroupChange::Forbid { group, topic, bits: value.field("bits")?, stamp: value.stamp()? }
                    .into(),
            ]
        }
        "commitOffsets" => {
            let commits: Vec<Value> = value.field("commits")?;
            let commits = commits.into_iter().map(|commit| parse_commit(&JsonObject(commit)));
            vec![
                OffsetChange::Commit {
                    commits: commits.collect::<Result<_, _>>()?,
                    loss: None,
                    starts: Vec::new(),
                }
                .into(),
            ]
        }
        "resetOffsets" => {
            let (group, topic) = (value.field("group")?, value.field("topic")?);
            vec![OffsetChange::Reset { group, topic, offsets: value.by_number("offsets")? }.into()]
        }
        "takeReset" => {
            let (group, topic) = (value.field("group")?, value.field("topic")?);
            vec![OffsetChange::TakeReset { group, topic, queue: value.number("queue")? }.into()]
        }
        "cloneOffsets" => {
            let (source, target) = (value.field("source")?, value.field("target")?);
            vec![OffsetChange::Clone { source, target, topic: value.field("topic")? }.into()]
        }
        "delayProgress" => vec![DelayProgressChange { levels: value.by_number("levels")? }.into()],
        // The replicas of the new group announce themselves again.
        "announce" => Vec::new(),
        "queueEnds" => {
            let ends = QueueEnds::from([(value.field("topic")?, value.by_number("ends")?)]);
            return Ok(LegacyCommand::QueueEnds(ends));
        }
        _ => return Err(BodyError::Member { member: "kind", expected: "the name of a change" }),
    };
    Ok(LegacyCommand::Changes(changes))
}

fn parse_commit(value: &JsonObject) -> Result<OffsetCommit, BodyError> {
    Ok(OffsetCommit {
        group: value.field("group")?,
        topic: value.field("topic")?,
        queue: value.number("queue")?,
        offset: value.field("offset")?,
    })
}

/// An object. A missing member reads as `null`.
struct JsonObject(Value);

impl JsonObject {
    fn field<T: Json>(&self, name: &'static str) -> Result<T, BodyError> {
        T::read(self.0.get(name).cloned().unwrap_or(Value::Null))
    }

    fn number(&self, name: &'static str) -> Result<u32, BodyError> {
        narrow(name, self.field(name)?)
    }

    fn by_number(&self, name: &'static str) -> Result<QueueOffsets, BodyError> {
        let wide: BTreeMap<i64, i64> = self.field(name)?;
        wide.into_iter().map(|(key, value)| Ok((narrow(name, key)?, value))).collect()
    }

    fn stamp(&self) -> Result<ChangeStamp, BodyError> {
        let stamp = Self(self.field("stamp")?);
        Ok(ChangeStamp { at_ms: stamp.field("at")?, term: stamp.field("stateVersion")? })
    }
}

fn narrow(member: &'static str, wide: i64) -> Result<u32, BodyError> {
    u32::try_from(wide).map_err(|_| BodyError::Member { member, expected: "a 32-bit number" })
}

#[cfg(test)]
#[path = "store_tests.rs"]
mod store_tests;

#[cfg(test)]
#[path = "../../../tests/stores/unpack.rs"]
mod unpack;

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn changes(text: &str) -> Vec<Change> {
        match read(text.as_bytes()).unwrap() {
            LegacyCommand::Changes(changes) => changes,
            LegacyCommand::QueueEnds(ends) => panic!("{ends:?}"),
        }
    }

    #[test]
    fn each_change_of_the_legacy_format_is_one_of_todays() {
        let stamp = ChangeStamp { at_ms: 5, term: 2 };
        let parse_change =
            |rest: &str| changes(&format!(r#"{{"form":1,{rest},"stamp":{{"at":5,"stateVersion":2}}}}"#));
        let (group, topic) = ("G".to_owned(), "T".to_owned());
        assert_eq!(
            parse_change(r#""kind":"deleteTopic","topic":"T""#),
            [
                TopicChange::Delete { topic: topic.clone(), stamp }.into(),
                OffsetChange::RemoveTopic { topic: topic.clone() }.into()
            ]
        );
        let deleted = Change::from(GroupChange::Delete { group: group.clone(), stamp });
        let kept = parse_change(r#""kind":"deleteGroup","group":"G","cleanOffsets":false"#);
        assert_eq!(kept, std::slice::from_ref(&deleted));
        assert_eq!(
            parse_change(r#""kind":"deleteGroup","group":"G","cleanOffsets":true"#),
            [deleted, OffsetChange::RemoveGroup { group: group.clone() }.into()]
        );
        assert_eq!(
            parse_change(r#""kind":"forbid","group":"G","topic":"T","bits":1"#),
            [GroupChange::Forbid { group: group.clone(), topic: topic.clone(), bits: 1, stamp }.into()]
        );
        let commit = OffsetChange::commit("G", "T", 3, 9);
        let commits = r#""kind":"commitOffsets","commits":[{"group":"G","topic":"T","queue":3,"offset":9}]"#;
        assert_eq!(parse_change(commits), [commit.into()]);
        assert_eq!(
            parse_change(r#""kind":"resetOffsets","group":"G","topic":"T","offsets":{0:1,"2":3}"#),
            [OffsetChange::Reset {
                group: group.clone(),
                topic: topic.clone(),
                offsets: [(0, 1), (2, 3)].into()
            }
            .into()]
        );
        assert_eq!(
            parse_change(r#""kind":"takeReset","group":"G","topic":"T","queue":1"#),
            [OffsetChange::TakeReset { group: group.clone(), topic, queue: 1 }.into()]
        );
        assert_eq!(
            parse_change(r#""kind":"cloneOffsets","source":"G","target":"H""#),
            [OffsetChange::Clone { source: group, target: "H".to_owned(), topic: None }.into()]
        );
        assert_eq!(
            parse_change(r#""kind":"delayProgress","levels":{3:7}"#),
            [DelayProgressChange { levels: [(3, 7)].into() }.into()]
        );
        assert_eq!(parse_change(r#""kind":"announce","node":1,"address":"a:1""#), []);
    }

    #[test]
    fn what_no_release_wrote_is_refused() {
        let state = LegacyFormat { topics_max: 1, groups_max: 1 };
        for text in ["", "{}", r#"{"form":2,"kind":"announce"}"#, r#"{"form":1,"kind":"other"}"#] {
            assert_matches!(state.read(text.as_bytes()), Err(StateError::Malformed { .. }), "{text}");
        }
    }
}
