//! Doctor rules about lite topics (cheap queues below a parent topic) and the *lite groups* that consume them: required
//! broker settings, parent topics, lag, and quotas.

use std::collections::BTreeMap;

use diagnostics::LiteLag;
use protocol::body::TopicConfig;
use protocol::{light_queue, topic};

use super::RuleContext;
use crate::doctor::finding::FindingSubject;
use crate::doctor::finding::Severity::{Error, Warning};
use crate::doctor::formatting::{format_duration, format_list, pluralize};
use crate::doctor::snapshot::{BrokerMetadata, BrokerSnapshot};

/// The broker settings that lite topics need to be true.
const REQUIRED_KEYS: [&str; 2] = ["enableLmq", "enableMultiDispatch"];
const QUOTA_WARNING_PERCENT: u64 = 90;

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    let mut lags = BTreeMap::<&str, Vec<(&BrokerSnapshot, &LiteLag)>>::new();
    for (broker, metadata) in ctx.snapshot.broker_metadata() {
        check_enabled(ctx, broker, metadata);
        lite_groups_with_parents(metadata)
            .for_each(|(group, parent)| check_binding(ctx, broker, metadata, group, parent));
        check_quotas(ctx, broker, metadata);
        for (group, lag) in &metadata.messages.lite.groups {
            lags.entry(group).or_default().push((broker, lag));
        }
    }
    for (group, per_broker) in lags {
        check_no_clients(ctx, group, &per_broker);
    }
}

pub(super) fn lite_groups_with_parents(metadata: &BrokerMetadata) -> impl Iterator<Item = (&str, &str)> {
    metadata.groups.subscription_group_table.iter().filter_map(|(name, config)| {
        let parent =
            config.attributes.get(light_queue::BIND_TOPIC_ATTRIBUTE).filter(|parent| !parent.is_empty())?;
        Some((name.as_str(), parent.as_str()))
    })
}

fn is_parent(config: &TopicConfig) -> bool {
    config.attributes.get(topic::MESSAGE_TYPE).is_some_and(|kind| kind == "LITE")
}

fn check_enabled(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot, metadata: &BrokerMetadata) {
    let parents = metadata.topics.iter().filter(|(_, config)| is_parent(config));
    let parents = parents.map(|(name, _)| format!("topic {name}"));
    let dependents: Vec<String> =
        parents.chain(lite_groups_with_parents(metadata).map(|(name, _)| format!("group {name}"))).collect();
    let disabled_keys: Vec<&str> =
        REQUIRED_KEYS.into_iter().filter(|key| broker.setting(key) == Some(false)).collect();
    if dependents.is_empty() || disabled_keys.is_empty() {
        return;
    }
    let causes = disabled_keys.iter().map(|key| format!("{key} is false"));
    let summary = format!("refuses lite messages and lite consumers: {}", format_list(causes));
    let finding = ctx.add(Error, "lite-unavailable", FindingSubject::broker(&broker.name), summary);
    finding.evidence(format!("needed by {}", format_list(dependents))).advice("enable them:");
    disabled_keys.iter().for_each(|key| _ = finding.suggest_setting(broker.address(), key, true));
}

fn check_binding(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    metadata: &BrokerMetadata,
    group: &str,
    parent: &str,
) {
    let subject = FindingSubject::group(group).in_topic(parent).on_broker(&broker.name);
    let is_elsewhere = || ctx.snapshot.broker_metadata().any(|(_, other)| other.topics.contains_key(parent));
    match metadata.topics.get(parent) {
        Some(config) if is_parent(config) => {}
        Some(_) => {
            let summary = format!(
                "its {} is not a LITE topic, so it gets no messages",
                light_queue::BIND_TOPIC_ATTRIBUTE
            );
            ctx.add(Error, "lite-parent", subject, summary)
                .advice(
                    "use a group that is bound to a topic with message.type=LITE. This lists the broker's:",
                )
                .mqadmin("getBrokerLiteInfo -d", &[("-b", &broker.address())]);
        }
        // The rule `topic-on-some-brokers` covers this, or the broker that has the topic did not respond.
        None if is_elsewhere() || ctx.snapshot.broker_metadata().count() < ctx.snapshot.brokers.len() => {}
        None => {
            let attribute = format!("+{}=LITE", topic::MESSAGE_TYPE);
            ctx.add(
                Warning,
                "lite-parent",
                subject,
                format!("its {} does not exist", light_queue::BIND_TOPIC_ATTRIBUTE),
            )
            .advice("delete the group, or create the topic:")
            .mqadmin("updateTopic", &[("-b", &broker.address()), ("-t", &parent), ("-a", &attribute)]);
        }
    }
}

fn check_quotas(ctx: &mut RuleContext<'_>, broker: &BrokerSnapshot, metadata: &BrokerMetadata) {
    let lite = &metadata.messages.lite;
    let has_queue_quota = broker.setting("enableLmqQuota") == Some(true);
    for (used, max, what, key, alternative) in [
        (
            lite.queues,
            lite.queues_max,
            "light queues and lite topics",
            has_queue_quota.then_some("maxLmqConsumeQueueNum"),
            "let lite topics expire (lite.topic.expiration), delete unused light queues (deleteTopic)",
        ),
        (
            lite.subscriptions,
            lite.subscriptions_max,
            "lite subscriptions",
            Some("maxLiteSubscriptionCount"),
            "let clients unsubscribe from the lite topics that they have finished",
        ),
    ] {
        if used == 0 || used.saturating_mul(100) < max.saturating_mul(QUOTA_WARNING_PERCENT) {
            continue;
        }
        let (severity, when) = if used >= max { (Error, "") } else { (Warning, " at the limit") };
        let summary = format!("has {used} of at most {max} {what}; it refuses new ones{when}");
        let finding = ctx.add(severity, "lite-quota", FindingSubject::broker(&broker.name), summary);
        match key {
            Some(key) => finding.advice(format!("{alternative}, or raise the limit:")).suggest_setting(
                broker.address(),
                key,
                used.max(max).saturating_mul(2),
            ),
            None => finding.advice(format!("{alternative}, or add brokers.")),
        };
    }
}

fn check_no_clients(ctx: &mut RuleContext<'_>, group: &str, per_broker: &[(&BrokerSnapshot, &LiteLag)]) {
    let Some(oldest_ms) = per_broker.iter().filter_map(|(_, lag)| lag.age_ms).max() else { return };
    if per_broker.iter().any(|(_, lag)| lag.clients > 0) {
        return;
    }
    let messages: u64 = per_broker.iter().map(|(_, lag)| lag.messages).sum();
    let lite_topics: u64 = per_broker.iter().map(|(_, lag)| lag.lite_topics).sum();
    let is_persistent = oldest_ms >= ctx.patience_ms / 2
        && per_broker.iter().all(|(broker, _)| !ctx.recently_restarted(broker));
    let summary = format!(
        "no lite consumer has a subscription; lag {messages} in {}, the oldest message has waited {}",
        pluralize(lite_topics, "lite topic"),
        format_duration(oldest_ms)
    );
    let parent = per_broker[0].1.parent.as_str();
    ctx.add(
        Warning.or_note_unless(is_persistent),
        "lite-no-clients",
        FindingSubject::group(group).in_topic(parent),
        summary,
    )
    .advice("start its consumers: a lite topic expires with its unread messages. This lists the lite topics with lag:")
    .mqadmin("getLiteGroupInfo", &[("-p", &parent), ("-g", &group)]);
}
