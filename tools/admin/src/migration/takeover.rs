//! Checks what would be lost if a Trireme slave replaced its RocketMQ master now. No I/O.
//!
//! Delayed messages, timers, retries and open transactions are in the log, so a slave with the whole log has them all.

use config::migration;
use protocol::body::{SubscriptionGroupConfig, TopicConfig};
use protocol::topic;

use super::facts::{BrokerProcess, MigrationFacts};
use super::finding::{FindingLevel, MigrationFinding, format_names};
use super::replicated_state::ReplicatedState;

const SYNC_ADVICE: &str = "A slave fetches them every 10 s; if this persists, its log says why. A master with accounts must have \
                       the slave in its white list, or an account for its innerClientAuthenticationCredentials";

pub(super) fn check(facts: &MigrationFacts) -> Vec<MigrationFinding> {
    let Some(master) = facts.master() else { return Vec::new() };
    facts.trireme_slaves_of_rocketmq_master().flat_map(|slave| check_slave(master, slave)).collect()
}

fn check_slave(master: &BrokerProcess, slave: &BrokerProcess) -> Vec<MigrationFinding> {
    let mut found = compare_logs(master, slave);
    if let Some((on_master, on_slave)) = master.settings.as_ref().zip(slave.settings.as_ref()) {
        let mut on_master = migration::compared_settings(on_master, master.version.as_deref());
        // Ignore this difference: a migration step revokes the master's write permission.
        on_master.remove("brokerPermission");
        let changes = migration::setting_changes(&on_master, on_slave).into_iter();
        found.extend(changes.map(|one| {
            (if one.is_loss { FindingLevel::Blocker } else { FindingLevel::Difference }, one.text)
        }));
    }
    match master.replicated_state.as_ref().zip(slave.replicated_state.as_ref()) {
        Some((on_master, on_slave)) => found.extend(compare_state(on_master, on_slave)),
        None => found.push((FindingLevel::Unchecked, "its metadata was not compared".to_owned())),
    }
    if found.iter().all(|(level, _)| *level > FindingLevel::Unchecked) {
        found.push((
            FindingLevel::Note,
            "ready to take over: it has the master's log and metadata".to_owned(),
        ));
    }
    let finding = |(level, text)| MigrationFinding::new(level, "slave", format!("{}: {text}", slave.address));
    found.into_iter().map(finding).collect()
}

/// Compares the log ranges. The master's was fetched first, so a slave that keeps up does not appear behind.
fn compare_logs(master: &BrokerProcess, slave: &BrokerProcess) -> Vec<(FindingLevel, String)> {
    let Some((on_master, on_slave)) = master.log.as_ref().zip(slave.log.as_ref()) else {
        return vec![(FindingLevel::Unchecked, "its log was not compared".to_owned())];
    };
    let older = (on_slave.start > on_master.start).then(|| {
        format!(
            "it is missing the first {} bytes of the master's log, with their unread, delayed and transactional messages. Give it an \
             empty store with a copy of the master's completed commit log files, or use mqbroker import",
            on_slave.start - on_master.start
        )
    });
    let newer = (on_slave.end < on_master.end).then(|| {
        format!(
            "it is missing the last {} bytes of the master's log; check again when it has caught up",
            on_master.end - on_slave.end
        )
    });
    older.into_iter().chain(newer).map(|text| (FindingLevel::Blocker, text)).collect()
}

fn compare_state(on_master: &ReplicatedState, on_slave: &ReplicatedState) -> Vec<(FindingLevel, String)> {
    let mut found = Vec::new();
    let mut name = |level, what: &str, names: Vec<&String>, advice: &str| {
        if !names.is_empty() {
            found.push((
                level,
                format!("{what}: {}. {advice}", format_names(names.into_iter().map(String::as_str))),
            ));
        }
    };
    let (topics, groups) = (&on_master.topics.topic_config_table, &on_master.groups.subscription_group_table);
    let queues = |topic: &TopicConfig| (topic.read_queue_nums, topic.write_queue_nums);
    let outdated = topics.keys().filter(|name| {
        !topic::is_system(name)
            && on_slave.topics.topic_config_table.get(*name).map(queues) != topics.get(*name).map(queues)
    });
    name(FindingLevel::Blocker, "topics are missing or outdated", outdated.collect(), SYNC_ADVICE);
    let rules = |group: &SubscriptionGroupConfig| (group.consume_enable, group.retry_max_times);
    let outdated = groups.keys().filter(|name| {
        on_slave.groups.subscription_group_table.get(*name).map(rules) != groups.get(*name).map(rules)
    });
    name(FindingLevel::Blocker, "consumer groups are missing or outdated", outdated.collect(), SYNC_ADVICE);

    // The slave's offsets were fetched first, so they are higher only after a reset. A missing offset skips messages too,
    // because the group may then start at the end of the queue.
    let offsets = |is_relevant: fn(Option<i64>, i64) -> bool| {
        let differing = on_master.offsets.offset_table.iter().filter(|(key, queues)| {
            let slave_offset = |queue: &i32| on_slave.offsets.offset_table.get(*key)?.get(queue).copied();
            key.split_once('@').is_some_and(|(topic, _)| topics.contains_key(topic))
                && queues.iter().any(|(queue, offset)| {
                    *queue >= 0 && *offset >= 0 && is_relevant(slave_offset(queue), *offset)
                })
        });
        differing.map(|(key, _)| key).collect()
    };
    let skipping =
        offsets(|slave_offset, offset| slave_offset.is_none_or(|slave_offset| slave_offset > offset));
    name(FindingLevel::Blocker, "consumer offsets are missing or too high", skipping, SYNC_ADVICE);
    let repeating =
        offsets(|slave_offset, offset| slave_offset.is_some_and(|slave_offset| slave_offset < offset));
    name(
        FindingLevel::Note,
        "consumer offsets are older",
        repeating,
        "These groups would get some messages again",
    );

    let users = on_master.users.difference(&on_slave.users).collect();
    name(
        FindingLevel::Blocker,
        "users or ACLs are missing",
        users,
        "Use mqbroker import, which migrates them",
    );
    match (&on_master.accounts, &on_slave.accounts) {
        (Some(on_master), Some(on_slave)) => {
            let changes = auth::account_changes(on_master, on_slave);
            name(
                FindingLevel::Blocker,
                "accounts differ",
                changes.iter().collect(),
                "Give it the master's plain_acl.yml",
            );
        }
        (None, Some(_)) => {
            let text = "the master does not list its accounts; compare the two plain_acl.yml yourself";
            found.push((FindingLevel::Difference, text.to_owned()));
        }
        (_, None) => {}
    }
    if on_slave.is_disconnected {
        found.push((FindingLevel::Blocker, "it is not connected to the master; its log says why".to_owned()));
    }
    found
}

#[cfg(test)]
mod tests {
    use auth::PlainAcl;
    use protocol::body::Body;

    use super::*;
    use crate::text;

    fn process() -> BrokerProcess {
        let replicated_state = ReplicatedState {
            topics: Body::decode(br#"{"topicConfigTable":{"T":{"topicName":"T"}}}"#).unwrap(),
            groups: Body::decode(br#"{"subscriptionGroupTable":{"G":{"groupName":"G"}}}"#).unwrap(),
            offsets: Body::decode(br#"{"offsetTable":{"T@G":{0:15},"Deleted@G":{0:1}}}"#).unwrap(),
            accounts: Some(
                PlainAcl::parse("accounts:\n- accessKey: operator\n  secretKey: 12345678\n")
                    .unwrap()
                    .to_response_body(),
            ),
            users: ["bob".to_owned()].into(),
            is_disconnected: false,
        };
        let keys = Some(text::properties("fileReservedTime=720\naclEnable=true").collect());
        BrokerProcess {
            settings: keys,
            log: Some(100..900),
            replicated_state: Some(replicated_state),
            ..BrokerProcess::default()
        }
    }

    fn replicated_state(process: &mut BrokerProcess) -> &mut ReplicatedState {
        process.replicated_state.as_mut().unwrap()
    }

    fn set_offset(process: &mut BrokerProcess, offset: i64) {
        replicated_state(process).offsets.offset_table = [("T@G".to_owned(), [(0, offset)].into())].into();
    }

    #[test]
    fn a_slave_that_keeps_up_with_a_busy_master_is_ready() {
        let (mut master, mut slave) = (process(), BrokerProcess { log: Some(0..950), ..process() });
        master.settings.as_mut().unwrap().insert("brokerPermission", "4");
        set_offset(&mut slave, 14);
        let found = check_slave(&master, &slave);
        assert!(found.iter().all(|finding| finding.level == FindingLevel::Note), "{found:#?}");
        assert!(found.last().unwrap().message.contains("ready to take over"));
    }

    #[test]
    fn anything_missing_on_a_slave_blocks_the_takeover() {
        let assert_blocks = |expected: &str, change: fn(&mut BrokerProcess)| {
            let mut slave = process();
            change(&mut slave);
            let found = check_slave(&process(), &slave);
            let is_reported = matches!(&found[..], [one] if one.level <= FindingLevel::Unchecked && one.message.contains(expected));
            assert!(is_reported, "{expected}: {found:#?}");
        };
        assert_blocks("the first 400 bytes", |slave| slave.log = Some(500..900));
        assert_blocks("the last 1 bytes", |slave| slave.log = Some(100..899));
        assert_blocks("log was not compared", |slave| slave.log = None);
        assert_blocks("fileReservedTime=720", |slave| {
            slave.settings.as_mut().unwrap().insert("fileReservedTime", "72")
        });
        assert_blocks("without an account", |slave| {
            slave.settings.as_mut().unwrap().insert("aclEnable", "false")
        });
        assert_blocks("outdated: T.", |slave| replicated_state(slave).topics.topic_config_table.clear());
        assert_blocks("outdated: G.", |slave| {
            replicated_state(slave).groups.subscription_group_table.clear()
        });
        assert_blocks("too high: T@G.", |slave| replicated_state(slave).offsets.offset_table.clear());
        assert_blocks("too high: T@G.", |slave| set_offset(slave, 16));
        assert_blocks("account operator", |slave| {
            replicated_state(slave).accounts = Some(PlainAcl::default().to_response_body())
        });
        assert_blocks("missing: bob", |slave| replicated_state(slave).users.clear());
        assert_blocks("not connected", |slave| replicated_state(slave).is_disconnected = true);
        assert_blocks("metadata was not compared", |slave| slave.replicated_state = None);
    }
}
