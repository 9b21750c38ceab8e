//! Doctor rules about the configuration of consumer groups on each broker.

use std::collections::BTreeMap;

use protocol::body::{FORBIDDEN_TO_READ, SubscriptionGroupConfig};
use protocol::topic;

use super::{ConsumerGroup, RuleContext};
use crate::doctor::finding::FindingSubject;
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::formatting::{format_list, pluralize};
use crate::doctor::snapshot::{BrokerMetadata, BrokerSnapshot};
use crate::groups::is_system_group;

type GroupOnBroker<'a> = (&'a BrokerSnapshot, &'a SubscriptionGroupConfig);

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    let mut groups = BTreeMap::<&str, Vec<GroupOnBroker<'_>>>::new();
    for (broker, metadata) in ctx.snapshot.broker_metadata() {
        let user_groups =
            metadata.groups.subscription_group_table.iter().filter(|(name, _)| !is_system_group(name));
        user_groups.for_each(|(name, config)| groups.entry(name).or_default().push((broker, config)));
    }
    let unused = ConsumerGroup::default();
    for (name, configs) in groups {
        let group = ctx.groups.get(name).unwrap_or(&unused);
        check_missing(ctx, name, group, &configs);
        check_disabled(ctx, name, group, &configs);
        check_config_mismatch(ctx, name, &configs);
        check_fifo_without_order(ctx, name, group, configs[0].1);
    }
}

pub(super) fn check_named_by_operator(ctx: &mut RuleContext<'_>, name: &str) {
    if !ctx
        .snapshot
        .broker_metadata()
        .any(|(_, metadata)| metadata.groups.subscription_group_table.contains_key(name))
    {
        let cluster = &ctx.snapshot.brokers[0].cluster;
        ctx.add(Error, "unknown-group", FindingSubject::group(name), "exists on no broker that responded")
            .advice("check the name, or create it:")
            .mqadmin("updateSubGroup", &[("-c", cluster), ("-g", &name)]);
    } else if !ctx.groups.contains_key(name) {
        ctx.add(
            Warning,
            "no-consumers",
            FindingSubject::group(name),
            "no consumer is connected, and the group has never consumed",
        )
        .advice("start its consumers.");
    }
}

/// Whether the broker refuses this group's reads of this topic.
pub(super) fn is_forbidden(metadata: &BrokerMetadata, group: &str, topic: &str) -> bool {
    let bits = metadata.groups.forbidden_table.as_ref().and_then(|table| table.get(group)?.get(topic));
    bits.is_some_and(|bits| bits & FORBIDDEN_TO_READ != 0)
}

fn check_missing(
    ctx: &mut RuleContext<'_>,
    name: &str,
    group: &ConsumerGroup<'_>,
    configs: &[GroupOnBroker<'_>],
) {
    let (topics, (_, config)) = (group.topics(), configs[0]);
    for (broker, metadata) in ctx
        .snapshot
        .broker_metadata()
        .filter(|(_, metadata)| !metadata.groups.subscription_group_table.contains_key(name))
    {
        let local_topics: Vec<&str> =
            topics.iter().copied().filter(|topic| metadata.topics.contains_key(*topic)).collect();
        let is_in_same_cluster = configs.iter().any(|(owner, _)| owner.cluster == broker.cluster);
        if local_topics.is_empty() && !(topics.is_empty() && is_in_same_cluster) {
            continue;
        }
        let stored: i64 = local_topics
            .iter()
            .filter_map(|topic| metadata.messages.topics.get(*topic))
            .map(|activity| activity.stored)
            .sum();
        let (severity, effect) = match broker.setting("autoCreateSubscriptionGroup") {
            Some(false) if local_topics.is_empty() => (Warning, "its consumers will be refused there"),
            Some(false) => (Error, "its consumers are refused there"),
            _ if config.consume_message_orderly => {
                (Warning, "its first consumer creates it there without ordered consumption")
            }
            _ => (
                Warning.or_note_unless(stored > 0 && group.consumers.is_empty()),
                "its first consumer creates it there with default settings",
            ),
        };
        let finding = ctx.add(
            severity,
            "group-missing",
            FindingSubject::group(name).on_broker(&broker.name),
            format!("the group is missing on this broker: {effect}"),
        );
        finding
            .evidence(format!("it exists on {}", format_list(configs.iter().map(|(owner, _)| &owner.name))));
        if stored > 0 {
            finding.evidence(format!(
                "{} of {} stored there",
                pluralize(stored, "message"),
                format_list(&local_topics)
            ));
        }
        finding.advice("create it:").suggest_update_group(broker, config);
    }
}

fn check_disabled(
    ctx: &mut RuleContext<'_>,
    name: &str,
    group: &ConsumerGroup<'_>,
    configs: &[GroupOnBroker<'_>],
) {
    let is_in_use = !group.consumers.is_empty()
        || group.progress.values().flatten().any(|(.., progress)| progress.lag > 0);
    let severity = if is_in_use { Error } else { Warning };
    let disabled: Vec<&GroupOnBroker<'_>> =
        configs.iter().filter(|(_, config)| !config.consume_enable).collect();
    if !disabled.is_empty() {
        let summary = format!(
            "consumption is disabled on {}",
            format_list(disabled.iter().map(|(broker, _)| &broker.name))
        );
        let finding = ctx
            .add(severity, "group-disabled", FindingSubject::group(name), summary)
            .advice("unless that is intended, enable it:");
        for (broker, config) in disabled {
            finding.suggest_update_group(
                broker,
                &SubscriptionGroupConfig { consume_enable: true, ..(*config).clone() },
            );
        }
    }
    let broadcasts = group.consumers.values().any(|consumer| consumer.is_broadcasting);
    let refusing: Vec<&GroupOnBroker<'_>> =
        configs.iter().filter(|(_, config)| broadcasts && !config.consume_broadcast_enable).collect();
    if !refusing.is_empty() {
        let summary = format!(
            "its consumers broadcast, which is disabled on {}",
            format_list(refusing.iter().map(|(broker, _)| &broker.name))
        );
        let finding =
            ctx.add(Error, "group-disabled", FindingSubject::group(name), summary).advice("allow it:");
        for (broker, config) in refusing {
            finding.suggest_update_group(
                broker,
                &SubscriptionGroupConfig { consume_broadcast_enable: true, ..(*config).clone() },
            );
        }
    }
    for (topic, per_broker) in &group.progress {
        for (broker, ..) in per_broker.iter().filter(|(_, metadata, _)| is_forbidden(metadata, name, topic)) {
            ctx.add(
                severity,
                "group-disabled",
                FindingSubject::group(name).in_topic(topic).on_broker(&broker.name),
                "the group is forbidden to read this topic",
            )
            .advice("lift the ban with updateAndGetGroupReadForbidden of RocketMQ's admin API.");
        }
    }
}

fn check_config_mismatch(ctx: &mut RuleContext<'_>, name: &str, configs: &[GroupOnBroker<'_>]) {
    let behaviour =
        |config: &SubscriptionGroupConfig| (config.consume_message_orderly, config.retry_max_times);
    let count = |config| configs.iter().filter(|(_, other)| behaviour(other) == behaviour(config)).count();
    // Prefer the ordered configuration: an auto-created group is unordered.
    let majority = configs
        .iter()
        .map(|(_, config)| *config)
        .max_by_key(|config| (config.consume_message_orderly, count(config)));
    let Some(majority) = majority.filter(|majority| count(majority) < configs.len()) else { return };
    let finding =
        ctx.add(Warning, "group-differs", FindingSubject::group(name), "its settings differ between brokers");
    finding.advice("make them equal, for example with:");
    for (broker, config) in configs {
        let (is_ordered, retries) = behaviour(config);
        finding.evidence(format!(
            "{}: consumeMessageOrderly={is_ordered}, retryMaxTimes={retries}",
            broker.name
        ));
        if behaviour(config) != behaviour(majority) {
            finding.suggest_update_group(broker, majority);
        }
    }
}

/// gRPC consumers get messages in order only if their group has `consumeMessageOrderly`.
fn check_fifo_without_order(
    ctx: &mut RuleContext<'_>,
    name: &str,
    group: &ConsumerGroup<'_>,
    config: &SubscriptionGroupConfig,
) {
    if config.consume_message_orderly || !group.consumers.values().any(|consumer| consumer.is_grpc) {
        return;
    }
    for (topic, per_broker) in &group.progress {
        let kind =
            per_broker[0].1.topics.get(*topic).and_then(|config| config.attributes.get(topic::MESSAGE_TYPE));
        if kind.is_some_and(|kind| kind == "FIFO") {
            let ordered = SubscriptionGroupConfig { consume_message_orderly: true, ..config.clone() };
            let finding = ctx.add(
                Note,
                "fifo-without-order",
                FindingSubject::group(name).in_topic(topic),
                "consumes a FIFO topic without ordering",
            );
            finding.advice("if the order matters:");
            per_broker.iter().for_each(|(broker, ..)| _ = finding.suggest_update_group(broker, &ordered));
        }
    }
}
