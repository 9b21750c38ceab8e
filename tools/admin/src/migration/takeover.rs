//! What would be lost if a Trireme slave replaced its RocketMQ master now. Pure.
//!
//! Delayed messages, timers, retries and open transactions are in the log, so a slave with the whole log has them all.

use config::moving;
use protocol::body::{SubscriptionGroupConfig, TopicConfig};
use protocol::topic;

use super::facts::{Facts, Process};
use super::finding::{Finding, Level, some_of};
use super::holdings::Holdings;

const FETCHES: &str = "A slave fetches them every 10 s; if this stays, its log says why. A master with accounts must have \
                       the slave in its white list, or an account for its innerClientAuthenticationCredentials";

pub(super) fn examine(facts: &Facts) -> Vec<Finding> {
    let Some(master) = facts.master() else { return Vec::new() };
    facts.successors().flat_map(|slave| of_slave(master, slave)).collect()
}

fn of_slave(master: &Process, slave: &Process) -> Vec<Finding> {
    let mut found = log(master, slave);
    if let Some((theirs, ours)) = master.keys.as_ref().zip(slave.keys.as_ref()) {
        let mut theirs = moving::compared(theirs, master.version.as_deref());
        // One of the steps revokes the master's write permission.
        theirs.remove("brokerPermission");
        let changes = moving::changes(&theirs, ours).into_iter();
        found.extend(
            changes.map(|one| (if one.is_loss { Level::Blocker } else { Level::Difference }, one.text)),
        );
    }
    match master.holdings.as_ref().zip(slave.holdings.as_ref()) {
        Some((theirs, ours)) => found.extend(tables(theirs, ours)),
        None => found.push((Level::Unchecked, "its tables were not compared".to_owned())),
    }
    if found.iter().all(|(level, _)| *level > Level::Unchecked) {
        found.push((Level::Note, "ready to take over: it has the master's log and tables".to_owned()));
    }
    let finding = |(level, text)| Finding::new(level, "slave", format!("{}: {text}", slave.address));
    found.into_iter().map(finding).collect()
}

/// The master was asked first, so a slave that keeps up is not behind.
fn log(master: &Process, slave: &Process) -> Vec<(Level, String)> {
    let Some((theirs, ours)) = master.log.as_ref().zip(slave.log.as_ref()) else {
        return vec![(Level::Unchecked, "its log was not compared".to_owned())];
    };
    let older = (ours.start > theirs.start).then(|| {
        format!(
            "it lacks the first {} bytes of the master's log, with their unread, delayed and transactional messages. Give it an \
             empty store with a copy of the master's completed commit log files, or use mqbroker import",
            ours.start - theirs.start
        )
    });
    let newer = (ours.end < theirs.end).then(|| {
        format!(
            "it lacks the last {} bytes of the master's log; check again when it has caught up",
            theirs.end - ours.end
        )
    });
    older.into_iter().chain(newer).map(|text| (Level::Blocker, text)).collect()
}

fn tables(theirs: &Holdings, ours: &Holdings) -> Vec<(Level, String)> {
    let mut found = Vec::new();
    let mut name = |level, what: &str, names: Vec<&String>, advice: &str| {
        if !names.is_empty() {
            found.push((
                level,
                format!("{what}: {}. {advice}", some_of(names.into_iter().map(String::as_str))),
            ));
        }
    };
    let (topics, groups) = (&theirs.topics.topic_config_table, &theirs.groups.subscription_group_table);
    let queues = |topic: &TopicConfig| (topic.read_queue_nums, topic.write_queue_nums);
    let lacking = topics.keys().filter(|name| {
        !topic::is_system(name)
            && ours.topics.topic_config_table.get(*name).map(queues) != topics.get(*name).map(queues)
    });
    name(Level::Blocker, "topics are missing or outdated", lacking.collect(), FETCHES);
    let rules = |group: &SubscriptionGroupConfig| (group.consume_enable, group.retry_max_times);
    let lacking = groups.keys().filter(|name| {
        ours.groups.subscription_group_table.get(*name).map(rules) != groups.get(*name).map(rules)
    });
    name(Level::Blocker, "consumer groups are missing or outdated", lacking.collect(), FETCHES);

    // The slave was asked first, so its offset is higher only after a reset. A group without one may begin at the end.
    let offsets = |matters: fn(Option<i64>, i64) -> bool| {
        let differing = theirs.offsets.offset_table.iter().filter(|(key, queues)| {
            let own = |queue: &i32| ours.offsets.offset_table.get(*key)?.get(queue).copied();
            key.split_once('@').is_some_and(|(topic, _)| topics.contains_key(topic))
                && queues
                    .iter()
                    .any(|(queue, offset)| *queue >= 0 && *offset >= 0 && matters(own(queue), *offset))
        });
        differing.map(|(key, _)| key).collect()
    };
    let skipping = offsets(|own, offset| own.is_none_or(|own| own > offset));
    name(Level::Blocker, "consumer offsets are missing or too high", skipping, FETCHES);
    let repeating = offsets(|own, offset| own.is_some_and(|own| own < offset));
    name(Level::Note, "consumer offsets are older", repeating, "These groups would get some messages again");

    let users = theirs.users.difference(&ours.users).collect();
    name(Level::Blocker, "users or ACLs are missing", users, "Use mqbroker import, which takes them along");
    match (&theirs.accounts, &ours.accounts) {
        (Some(theirs), Some(ours)) => {
            let changes = auth::account_changes(theirs, ours);
            name(
                Level::Blocker,
                "accounts differ",
                changes.iter().collect(),
                "Give it the master's plain_acl.yml",
            );
        }
        (None, Some(_)) => {
            let text = "the master does not list its accounts; compare the two plain_acl.yml yourself";
            found.push((Level::Difference, text.to_owned()));
        }
        (_, None) => {}
    }
    if ours.is_cut_off {
        found.push((Level::Blocker, "it is not connected to the master; its log says why".to_owned()));
    }
    found
}

#[cfg(test)]
mod tests {
    use auth::PlainAcl;
    use protocol::body::Body;

    use super::*;
    use crate::text;

    fn process() -> Process {
        let holdings = Holdings {
            topics: Body::decode(br#"{"topicConfigTable":{"T":{"topicName":"T"}}}"#).unwrap(),
            groups: Body::decode(br#"{"subscriptionGroupTable":{"G":{"groupName":"G"}}}"#).unwrap(),
            offsets: Body::decode(br#"{"offsetTable":{"T@G":{0:15},"Deleted@G":{0:1}}}"#).unwrap(),
            accounts: Some(
                PlainAcl::parse("accounts:\n- accessKey: operator\n  secretKey: 12345678\n")
                    .unwrap()
                    .listed(),
            ),
            users: ["bob".to_owned()].into(),
            is_cut_off: false,
        };
        let keys = Some(text::properties("fileReservedTime=720\naclEnable=true").collect());
        Process { keys, log: Some(100..900), holdings: Some(holdings), ..Process::default() }
    }

    fn holdings(process: &mut Process) -> &mut Holdings {
        process.holdings.as_mut().unwrap()
    }

    fn set_offset(process: &mut Process, offset: i64) {
        holdings(process).offsets.offset_table = [("T@G".to_owned(), [(0, offset)].into())].into();
    }

    #[test]
    fn a_slave_that_keeps_up_with_a_busy_master_is_ready() {
        let (mut master, mut slave) = (process(), Process { log: Some(0..950), ..process() });
        master.keys.as_mut().unwrap().insert("brokerPermission", "4");
        set_offset(&mut slave, 14);
        let found = of_slave(&master, &slave);
        assert!(found.iter().all(|finding| finding.level == Level::Note), "{found:#?}");
        assert!(found.last().unwrap().message.contains("ready to take over"));
    }

    #[test]
    fn whatever_a_slave_lacks_stops_the_takeover() {
        let stops = |said: &str, change: fn(&mut Process)| {
            let mut slave = process();
            change(&mut slave);
            let found = of_slave(&process(), &slave);
            let is_said =
                matches!(&found[..], [one] if one.level <= Level::Unchecked && one.message.contains(said));
            assert!(is_said, "{said}: {found:#?}");
        };
        stops("the first 400 bytes", |slave| slave.log = Some(500..900));
        stops("the last 1 bytes", |slave| slave.log = Some(100..899));
        stops("log was not compared", |slave| slave.log = None);
        stops("fileReservedTime=720", |slave| slave.keys.as_mut().unwrap().insert("fileReservedTime", "72"));
        stops("without an account", |slave| slave.keys.as_mut().unwrap().insert("aclEnable", "false"));
        stops("outdated: T.", |slave| holdings(slave).topics.topic_config_table.clear());
        stops("outdated: G.", |slave| holdings(slave).groups.subscription_group_table.clear());
        stops("too high: T@G.", |slave| holdings(slave).offsets.offset_table.clear());
        stops("too high: T@G.", |slave| set_offset(slave, 16));
        stops("account operator", |slave| holdings(slave).accounts = Some(PlainAcl::default().listed()));
        stops("missing: bob", |slave| holdings(slave).users.clear());
        stops("not connected", |slave| holdings(slave).is_cut_off = true);
        stops("tables were not compared", |slave| slave.holdings = None);
    }
}
