//! The rules of `mqadmin doctor` about topics: their queues, permissions and brokers.

use std::collections::{BTreeMap, BTreeSet};

use daemon::suggestion::nearest;
use protocol::body::TopicConfig;
use protocol::{perm, topic};

use super::{ConsumerGroup, RuleContext};
use crate::doctor::finding::FindingSubject;
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::formatting::{format_list, pluralize};
use crate::doctor::snapshot::{BrokerMetadata, BrokerSnapshot};
use crate::inventory::TopicKind;

/// The minimum number of recent messages in a topic for detecting a hot queue.
const HOT_MESSAGES_MIN: i64 = 100;

type TopicOnBroker<'a> = (&'a BrokerSnapshot, &'a BrokerMetadata, &'a TopicConfig);

struct ConsumedTopics<'a> {
    /// Those with a subscriber or a committed offset.
    topics: BTreeSet<&'a str>,
    /// The topics that connected consumers subscribe to.
    subscribed: BTreeSet<&'a str>,
}

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    let snapshot = ctx.snapshot;
    let server_names =
        snapshot.brokers.iter().flat_map(|broker| [broker.name.clone(), broker.cluster.clone()]).collect();
    let is_user_topic = |name: &str| TopicKind::classify(name, &server_names) == TopicKind::Application;
    let mut topics = BTreeMap::<&str, Vec<TopicOnBroker<'_>>>::new();
    for (broker, metadata) in snapshot.broker_metadata() {
        for (name, config) in metadata.topics.iter().filter(|(name, _)| is_user_topic(name)) {
            topics.entry(name).or_default().push((broker, metadata, config));
        }
    }
    let consumed = ConsumedTopics {
        topics: ctx.groups.values().flat_map(ConsumerGroup::topics).collect(),
        subscribed: ctx.groups.values().flat_map(ConsumerGroup::subscribed_topics).collect(),
    };
    for (name, configs) in topics {
        for &(broker, metadata, config) in &configs {
            check_unreadable_queues(ctx, broker, metadata, config);
            check_permission(ctx, broker, config, &configs);
        }
        check_missing_on_brokers(ctx, name, &configs);
        check_message_types(ctx, name, &configs);
        check_hot_queue(ctx, name, &configs);
        check_unconsumed(ctx, name, &consumed);
    }
}

pub(super) fn check_named_by_operator(ctx: &mut RuleContext<'_>, name: &str) {
    let mut served = ctx.snapshot.broker_metadata();
    if !served.any(|(_, metadata)| metadata.topics.contains_key(name)) {
        let cluster = &ctx.snapshot.brokers[0].cluster;
        ctx.add(Error, "unknown-topic", FindingSubject::topic(name), "exists on no broker that responded")
            .advice("check the name, or create it:")
            .mqadmin("updateTopic", &[("-c", cluster), ("-t", &name)]);
    } else if !ctx.groups.values().any(|group| group.topics().contains(name)) {
        ctx.add(
            Note,
            "topic-unconsumed",
            FindingSubject::topic(name),
            "no consumer group subscribes to it or has offsets in it",
        );
    }
}

fn recent_messages(ctx: &RuleContext<'_>, name: &str) -> i64 {
    let activity =
        ctx.snapshot.broker_metadata().filter_map(|(_, metadata)| metadata.messages.topics.get(name));
    activity.flat_map(|activity| &activity.recent).sum()
}

/// Reports a topic whose name looks mistyped: with topic auto-creation, no send fails.
fn check_unconsumed(ctx: &mut RuleContext<'_>, name: &str, consumed: &ConsumedTopics<'_>) {
    if consumed.topics.contains(name) {
        return;
    }
    let count = recent_messages(ctx, name);
    if count == 0 {
        return;
    }
    let Some(other) = consumed.subscribed.iter().find(|other| is_mistyped(name, other)) else { return };
    let is_starved = recent_messages(ctx, other) == 0;
    let has_no_recent_restart = !ctx.snapshot.brokers.iter().any(|broker| ctx.recently_restarted(broker));
    let summary =
        format!("got {} in the last minutes, but no consumer group reads it", pluralize(count, "message"));
    ctx.add(
        Warning.or_note_unless(is_starved && has_no_recent_restart),
        "topic-unconsumed",
        FindingSubject::topic(name),
        summary,
    )
    .evidence(format!(
        "consumers subscribe to {other}{}",
        if is_starved { ", which gets nothing" } else { "" }
    ))
    .advice("check the topic's name and the namespace in its producers, and in those consumers.");
}

/// Whether two names differ only in their namespace or by a typo. A difference only in digits is assumed to be intended.
fn is_mistyped(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|name| name.rsplit('%').next().unwrap_or(name));
    let letters = |name: &str| name.replace(|letter: char| letter.is_ascii_digit(), "");
    let is_near = || one.len().abs_diff(other.len()) <= 2 && nearest(one, [other]).is_some();
    one == other || (is_near() && letters(one) != letters(other))
}

fn check_unreadable_queues(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    metadata: &BrokerMetadata,
    config: &TopicConfig,
) {
    let (name, read, write) = (config.topic_name.as_str(), config.read_queue_nums, config.write_queue_nums);
    let activity = metadata.messages.topics.get(name);
    if write > read {
        let stranded = activity.map_or(0, |activity| activity.unreadable);
        let summary = format!(
            "has {write} write queues but {read} read queues: no consumer gets the messages of queues {read} to {}",
            write - 1
        );
        let finding = ctx.add(
            if stranded > 0 { Error } else { Warning },
            "unreadable-queues",
            FindingSubject::topic(name).on_broker(&broker.name),
            summary,
        );
        if stranded > 0 {
            finding.evidence(format!("{} stored there", pluralize(stranded, "message")));
        }
        finding
            .advice("make all queues readable:")
            .suggest_update_topic(broker, &TopicConfig { read_queue_nums: write, ..config.clone() });
    } else if activity.is_some_and(|activity| activity.unreadable > 0) {
        let progress = metadata.messages.progress.iter().filter(|progress| progress.topic == name);
        let queues =
            progress.flat_map(|progress| progress.queues.iter().map(move |queue| (&progress.group, queue)));
        let undrained: Vec<_> = queues
            .filter(|(_, queue)| queue.age_ms.is_some() && queue.queue >= read.unsigned_abs())
            .collect();
        let Some(last) = undrained.iter().filter_map(|(_, queue)| i32::try_from(queue.queue).ok()).max()
        else {
            return;
        };
        let summary = format!("was shrunk to {read} read queues before the others were drained");
        let lags = undrained
            .iter()
            .map(|(group, queue)| format!("{} in queue {} for {group}", queue.lag, queue.queue));
        ctx.add(Error, "unreadable-queues", FindingSubject::topic(name).on_broker(&broker.name), summary)
            .evidence(format!("unconsumed: {}", format_list(lags)))
            .advice("make the queues readable until they are drained:")
            .suggest_update_topic(broker, &TopicConfig { read_queue_nums: last + 1, ..config.clone() });
    }
}

fn check_permission(
    ctx: &mut RuleContext<'_>,
    broker: &BrokerSnapshot,
    config: &TopicConfig,
    all: &[TopicOnBroker<'_>],
) {
    let is_writable = |config: &TopicConfig| perm::is_writable(config.perm) && config.write_queue_nums > 0;
    let (severity, effect) = if !perm::is_readable(config.perm) {
        (Error, "consumers cannot read it")
    } else if perm::is_writable(config.perm) {
        return;
    } else if all.iter().any(|(.., other)| is_writable(other)) {
        (Warning, "producers cannot send to it there")
    } else {
        (Error, "producers cannot send to it")
    };
    let subject = FindingSubject::topic(&config.topic_name).on_broker(&broker.name);
    ctx.add(
        severity,
        "topic-permission",
        subject,
        format!("{effect}: its permission is {}", perm::text(config.perm)),
    )
    .advice("unless that is intended, allow reading and writing:")
    .suggest_update_topic(
        broker,
        &TopicConfig { perm: config.perm | perm::READ | perm::WRITE, ..config.clone() },
    );
}

fn check_missing_on_brokers(ctx: &mut RuleContext<'_>, name: &str, configs: &[TopicOnBroker<'_>]) {
    let is_missing = |(broker, metadata): &(&BrokerSnapshot, &BrokerMetadata)| {
        !metadata.topics.contains_key(name)
            && configs.iter().any(|(owner, ..)| owner.cluster == broker.cluster)
            && broker.setting("brokerPermission").is_none_or(perm::is_writable)
    };
    let missing_on: Vec<&BrokerSnapshot> =
        ctx.snapshot.broker_metadata().filter(is_missing).map(|(broker, _)| broker).collect();
    if missing_on.is_empty() {
        return;
    }
    let (having, without) = (
        format_list(configs.iter().map(|(broker, ..)| &broker.name)),
        format_list(missing_on.iter().map(|broker| &broker.name)),
    );
    let finding = ctx.add(
        Warning,
        "topic-on-some-brokers",
        FindingSubject::topic(name),
        format!("is on {having}, but not on {without}"),
    );
    finding.advice(
        "unless that is intended, create it there. For an ordered topic, that moves keys to other queues, and needs --force.",
    );
    missing_on.iter().for_each(|broker| _ = finding.suggest_update_topic(broker, configs[0].2));
}

fn message_type(config: &TopicConfig) -> &str {
    config.attributes.get(topic::MESSAGE_TYPE).map_or("NORMAL", String::as_str)
}

fn check_message_types(ctx: &mut RuleContext<'_>, name: &str, configs: &[TopicOnBroker<'_>]) {
    let count = |kind: &str| configs.iter().filter(|(.., config)| message_type(config) == kind).count();
    let Some(majority) =
        configs.iter().map(|(.., config)| message_type(config)).max_by_key(|kind| count(kind))
    else {
        return;
    };
    if count(majority) == configs.len() {
        return;
    }
    let per_broker = format_list(
        configs.iter().map(|(broker, _, config)| format!("{} on {}", message_type(config), broker.name)),
    );
    let finding = ctx.add(
        Warning,
        "topic-differs",
        FindingSubject::topic(name),
        format!("its message type differs between brokers: {per_broker}"),
    );
    finding.advice("choose one type, such as that of most brokers:");
    for (broker, _, config) in configs.iter().filter(|(.., config)| message_type(config) != majority) {
        let attributes = [(topic::MESSAGE_TYPE.to_owned(), majority.to_owned())].into();
        finding.suggest_update_topic(broker, &TopicConfig { attributes, ..(*config).clone() });
    }
}

fn check_hot_queue(ctx: &mut RuleContext<'_>, name: &str, configs: &[TopicOnBroker<'_>]) {
    let recent = configs
        .iter()
        .filter_map(|(broker, metadata, _)| Some((*broker, &metadata.messages.topics.get(name)?.recent)));
    let recent = recent
        .flat_map(|(broker, counts)| (0..).zip(counts).map(move |(queue, count)| (broker, queue, *count)));
    let total: i64 = recent.clone().map(|(.., count)| count).sum();
    let queues: i64 = configs.iter().map(|(.., config)| i64::from(config.write_queue_nums)).sum();
    let Some((broker, queue, count)) = recent.max_by_key(|(.., count)| *count) else { return };
    // A priority topic has one queue per priority, so an uneven load is expected.
    if total < HOT_MESSAGES_MIN || queues < 2 || message_type(configs[0].2) == "PRIORITY" {
        return;
    }
    let percent = count * 100 / total;
    // A hot queue gets three times its even share, bounded to between 50 % and 90 % of all messages.
    if percent < (300 / queues).clamp(50, 90) {
        return;
    }
    let progress = ctx
        .groups
        .iter()
        .filter_map(|(group, consumer_group)| Some((*group, consumer_group.progress.get(name)?)));
    let lags = progress.filter_map(|(group, per_broker)| {
        let (.., progress) = per_broker.iter().find(|(other, ..)| other.name == broker.name)?;
        let lag =
            progress.queues.iter().find(|lag| lag.queue == queue && lag.age_ms >= Some(ctx.patience_ms))?;
        Some(format!("{group} by {}", pluralize(lag.lag, "message")))
    });
    let lags: Vec<String> = lags.collect();
    let severity = Warning.or_note_unless(
        (percent >= 80 || !lags.is_empty())
            && !ctx.snapshot.brokers.iter().any(|one| ctx.recently_restarted(one)),
    );
    let summary = format!(
        "hot queue: it got {percent} % of the topic's last {total} messages, as one of {queues} queues"
    );
    let finding = ctx.add(
        severity,
        "hot-queue",
        FindingSubject::topic(name).on_broker(&broker.name).queue(queue),
        summary,
    );
    if !lags.is_empty() {
        finding.evidence(format!("groups that lag in it: {}", format_list(lags)));
    }
    finding
        .advice("its producers use one sharding key or message group for most messages. Choose a key with more values; more queues do not help.")
        .mqadmin("topicStatus", &[("-t", &name)]);
}
