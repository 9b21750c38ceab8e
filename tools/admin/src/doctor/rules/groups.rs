//! Rules about the configuration of consumer groups on each broker.

use std::collections::BTreeMap;

use protocol::body::{FORBIDDEN_TO_READ, SubscriptionGroupConfig};
use protocol::topic;

use super::{Exam, Group};
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::finding::Subject;
use crate::doctor::snapshot::{Broker, Tables};
use crate::doctor::words::{list, several};
use crate::groups::is_system_group;

/// A group on one broker.
type Held<'a> = (&'a Broker, &'a SubscriptionGroupConfig);

pub(super) fn check(exam: &mut Exam<'_>) {
    let mut groups = BTreeMap::<&str, Vec<Held<'_>>>::new();
    for (broker, tables) in exam.snapshot.served() {
        let own = tables.groups.subscription_group_table.iter().filter(|(name, _)| !is_system_group(name));
        own.for_each(|(name, config)| groups.entry(name).or_default().push((broker, config)));
    }
    let unused = Group::default();
    for (name, held) in groups {
        let group = exam.groups.get(name).unwrap_or(&unused);
        missing(exam, name, group, &held);
        disabled(exam, name, group, &held);
        differing(exam, name, &held);
        unordered(exam, name, group, held[0]);
    }
}

/// For a group that the operator has named.
pub(super) fn check_asked(exam: &mut Exam<'_>, name: &str) {
    if !exam.snapshot.served().any(|(_, tables)| tables.groups.subscription_group_table.contains_key(name)) {
        let cluster = &exam.snapshot.brokers[0].cluster;
        exam.add(Error, "unknown-group", Subject::group(name), "exists on no broker that responded")
            .advice("check the name, or create it:")
            .mqadmin("updateSubGroup", &[("-c", cluster), ("-g", &name)]);
    } else if !exam.groups.contains_key(name) {
        exam.add(
            Warning,
            "no-consumers",
            Subject::group(name),
            "no consumer is connected, and the group has never consumed",
        )
        .advice("start its consumers.");
    }
}

/// Whether the broker refuses this group's reads of this topic.
pub(super) fn is_forbidden(tables: &Tables, group: &str, topic: &str) -> bool {
    let bits = tables.groups.forbidden_table.as_ref().and_then(|table| table.get(group)?.get(topic));
    bits.is_some_and(|bits| bits & FORBIDDEN_TO_READ != 0)
}

fn missing(exam: &mut Exam<'_>, name: &str, group: &Group<'_>, held: &[Held<'_>]) {
    let (topics, (_, config)) = (group.topics(), held[0]);
    for (broker, tables) in
        exam.snapshot.served().filter(|(_, one)| !one.groups.subscription_group_table.contains_key(name))
    {
        let here: Vec<&str> =
            topics.iter().copied().filter(|topic| tables.topics.contains_key(*topic)).collect();
        let is_neighbour = held.iter().any(|(holder, _)| holder.cluster == broker.cluster);
        if here.is_empty() && !(topics.is_empty() && is_neighbour) {
            continue;
        }
        let stored: i64 =
            here.iter().filter_map(|topic| tables.messages.topics.get(*topic)).map(|used| used.stored).sum();
        let (severity, effect) = match broker.setting("autoCreateSubscriptionGroup") {
            Some(false) if here.is_empty() => (Warning, "its consumers will be refused there"),
            Some(false) => (Error, "its consumers are refused there"),
            _ if config.consume_message_orderly => {
                (Warning, "its first consumer creates it there without order")
            }
            _ => (
                Warning.once(stored > 0 && group.consumers.is_empty()),
                "its first consumer creates it there with default settings",
            ),
        };
        let finding = exam.add(
            severity,
            "group-missing",
            Subject::group(name).at(&broker.name),
            format!("the group is missing on this broker: {effect}"),
        );
        finding.evidence(format!("it exists on {}", list(held.iter().map(|(holder, _)| &holder.name))));
        if stored > 0 {
            finding.evidence(format!("{} of {} stored there", several(stored, "message"), list(&here)));
        }
        finding.advice("create it:").put_group(broker, config);
    }
}

fn disabled(exam: &mut Exam<'_>, name: &str, group: &Group<'_>, held: &[Held<'_>]) {
    let is_wanted =
        !group.consumers.is_empty() || group.progress.values().flatten().any(|(.., one)| one.lag > 0);
    let severity = if is_wanted { Error } else { Warning };
    let disabled: Vec<&Held<'_>> = held.iter().filter(|(_, config)| !config.consume_enable).collect();
    if !disabled.is_empty() {
        let summary =
            format!("consumption is disabled on {}", list(disabled.iter().map(|(broker, _)| &broker.name)));
        let finding = exam
            .add(severity, "group-disabled", Subject::group(name), summary)
            .advice("unless that is intended, enable it:");
        for (broker, config) in disabled {
            finding.put_group(broker, &SubscriptionGroupConfig { consume_enable: true, ..(*config).clone() });
        }
    }
    let broadcasts = group.consumers.values().any(|consumer| consumer.is_broadcasting);
    let refusing: Vec<&Held<'_>> =
        held.iter().filter(|(_, config)| broadcasts && !config.consume_broadcast_enable).collect();
    if !refusing.is_empty() {
        let summary = format!(
            "its consumers broadcast, which is disabled on {}",
            list(refusing.iter().map(|(broker, _)| &broker.name))
        );
        let finding = exam.add(Error, "group-disabled", Subject::group(name), summary).advice("allow it:");
        for (broker, config) in refusing {
            finding.put_group(
                broker,
                &SubscriptionGroupConfig { consume_broadcast_enable: true, ..(*config).clone() },
            );
        }
    }
    for (topic, parts) in &group.progress {
        for (broker, ..) in parts.iter().filter(|(_, tables, _)| is_forbidden(tables, name, topic)) {
            exam.add(
                severity,
                "group-disabled",
                Subject::group(name).in_topic(topic).at(&broker.name),
                "the group is forbidden to read this topic",
            )
            .advice("lift the ban with updateAndGetGroupReadForbidden of RocketMQ's admin API.");
        }
    }
}

fn differing(exam: &mut Exam<'_>, name: &str, held: &[Held<'_>]) {
    let behaviour =
        |config: &SubscriptionGroupConfig| (config.consume_message_orderly, config.retry_max_times);
    let count = |config| held.iter().filter(|(_, other)| behaviour(other) == behaviour(config)).count();
    // A broker that creates a group by itself does so without order.
    let usual = held
        .iter()
        .map(|(_, config)| *config)
        .max_by_key(|config| (config.consume_message_orderly, count(config)));
    let Some(usual) = usual.filter(|usual| count(usual) < held.len()) else { return };
    let finding =
        exam.add(Warning, "group-differs", Subject::group(name), "its settings differ between brokers");
    finding.advice("make them equal, for example so:");
    for (broker, config) in held {
        let (is_ordered, retries) = behaviour(config);
        finding.evidence(format!(
            "{}: consumeMessageOrderly={is_ordered}, retryMaxTimes={retries}",
            broker.name
        ));
        if behaviour(config) != behaviour(usual) {
            finding.put_group(broker, usual);
        }
    }
}

/// gRPC consumers get messages in order only if their group says so.
fn unordered(exam: &mut Exam<'_>, name: &str, group: &Group<'_>, (_, config): Held<'_>) {
    if config.consume_message_orderly || !group.consumers.values().any(|consumer| consumer.is_grpc) {
        return;
    }
    for (topic, parts) in &group.progress {
        let kind =
            parts[0].1.topics.get(*topic).and_then(|config| config.attributes.get(topic::MESSAGE_TYPE));
        if kind.is_some_and(|kind| kind == "FIFO") {
            let ordered = SubscriptionGroupConfig { consume_message_orderly: true, ..config.clone() };
            let finding = exam.add(
                Note,
                "fifo-without-order",
                Subject::group(name).in_topic(topic),
                "consumes a FIFO topic without order",
            );
            finding.advice("if the order matters:");
            parts.iter().for_each(|(broker, ..)| _ = finding.put_group(broker, &ordered));
        }
    }
}
