//! Doctor rules about the connected members of a consumer group: their ids, their number and their subscriptions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use diagnostics::{ConsumerFacts, FilterSkip, SQL_PREFIX};
use protocol::body::TopicConfig;
use protocol::{perm, topic};

use super::filter_wait::{FilterWait, filter_changes};
use super::{ConsumerGroup, RuleContext};
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::finding::{Finding, FindingSubject};
use crate::doctor::formatting::{format_duration, format_list, pluralize};

/// A filter is suspect when it matches none of this many messages.
const UNMATCHED_MESSAGES_MIN: u32 = 10;
/// How many differing subscriptions a finding shows.
const VARIANTS_MAX: usize = 5;

pub(super) fn check(ctx: &mut RuleContext<'_>) {
    for (name, group) in ctx.groups.iter().filter(|(_, group)| !group.consumers.is_empty()) {
        check_duplicate_ids(ctx, name);
        check_local_offsets(ctx, name);
        check_subscriptions(ctx, name, group);
        check_unknown_topics(ctx, name, group);
        // The consumers of a lite group share lite topics, and need no queues.
        if group.parent.is_none() {
            check_idle_consumers(ctx, name, group);
        }
        check_unmatched_filters(ctx, name, group);
    }
    check_filter_skips(ctx);
}

/// Reports messages that a group skipped although they matched the filter of a current or just departed member.
fn check_filter_skips(ctx: &mut RuleContext<'_>) {
    let mut by_group_topic = BTreeMap::<(&str, &str), Vec<&FilterSkip>>::new();
    let skips = ctx.snapshot.broker_metadata().flat_map(|(_, metadata)| &metadata.messages.filter_skips);
    for skip in skips.filter(|skip| ctx.groups.contains_key(skip.group.as_str())) {
        by_group_topic.entry((&skip.group, &skip.topic)).or_default().push(skip);
    }
    for ((name, topic), skips) in by_group_topic {
        let from_ms = skips.iter().map(|skip| skip.oldest_stored_ms).min().unwrap_or(0);
        let ago_ms = skips.iter().map(|skip| skip.ago_ms).min().unwrap_or(0);
        let summary = "members may have skipped messages that match the filter of another member";
        let absent_filter =
            skips.iter().map(|skip| skip.absent_filter.as_ref()).reduce(Option::and).flatten();
        let cause = match absent_filter {
            Some(filter) => format!("no member has had the filter \"{filter}\" since, which is normal after a rollback or the removal of a tag"),
            None => "the filters still differed after filterChangeWaitSeconds, or one of them had no member for a while".to_owned(),
        };
        ctx.add(Warning.or_note_unless(absent_filter.is_none()), "skipped-by-old-filter", FindingSubject::group(name).in_topic(topic), summary)
            .evidence(format!("{cause}; the group skipped the last such message {} ago", format_duration(ago_ms)))
            .advice("once all consumers have a filter that matches them, the last command redelivers these messages, and all others since the first of them. Run it only when the dry run skips 0 messages: it would move a queue with an older backlog forward.")
            .mqadmin("resetOffsetByTime --dryRun", &[("-g", &name), ("-t", &topic), ("-s", &from_ms)])
            .comment_out_last()
            .mqadmin("resetOffsetByTime", &[("-g", &name), ("-t", &topic), ("-s", &from_ms)])
            .comment_out_last();
    }
}

/// Reports consumers with client-side offsets, which a restored broker cannot always rewind.
fn check_local_offsets(ctx: &mut RuleContext<'_>, name: &str) {
    let (mut brokers, mut ids) = (BTreeSet::new(), BTreeSet::new());
    for (broker, metadata) in ctx.snapshot.broker_metadata() {
        if broker.leader().is_some_and(|leader| leader.runtime.contains_key("commitLogRestoredOffset")) {
            let consumers = metadata.consumers.get(name).into_iter().flatten();
            for consumer in consumers.filter(|consumer| consumer.is_broadcasting || consumer.is_pull) {
                brokers.insert(&broker.name);
                ids.insert(&consumer.id);
            }
        }
    }
    if !ids.is_empty() {
        let summary = format!(
            "its consumers keep their own offsets, and can skip messages since the restore of {}",
            format_list(brokers.iter())
        );
        ctx.add(Note, "own-offsets-after-restore", FindingSubject::group(name), summary)
            .evidence(format!("clients: {}", format_list(ids.iter())))
            .advice("if they have offsets from before the restore, discard these offsets, and restart the consumers from the time of the restore.");
    }
}

fn check_duplicate_ids(ctx: &mut RuleContext<'_>, name: &str) {
    let mut duplicates = BTreeMap::<&str, Vec<&ConsumerFacts>>::new();
    for (broker, metadata) in ctx.snapshot.broker_metadata() {
        let mut by_id = BTreeMap::<&str, Vec<&ConsumerFacts>>::new();
        let consumers = metadata.consumers.get(name).into_iter().flatten();
        consumers.for_each(|consumer| by_id.entry(&consumer.id).or_default().push(consumer));
        for (id, at_leader) in by_id.into_iter().filter(|(_, connections)| connections.len() > 1) {
            // A single client has two connections to the replica behind the Raft group's load-balanced address, so count at
            // the replica with the fewest.
            let reports = broker.processes.iter().filter_map(|process| process.diagnostics.as_ref());
            let at_replicas = reports.filter_map(|report| report.consumers.get(name));
            let at_replicas =
                at_replicas.map(|all| all.iter().filter(|one| one.id == id).collect::<Vec<_>>());
            let per_replica =
                std::iter::once(at_leader).chain(at_replicas).filter(|connections| !connections.is_empty());
            duplicates.extend(
                per_replica
                    .min_by_key(Vec::len)
                    .filter(|connections| connections.len() > 1)
                    .map(|connections| (id, connections)),
            );
        }
    }
    for (id, connections) in duplicates {
        // After a reconnect the broker may still have the old connection, which sends no more heartbeats. `joined_ms` and
        // `silent_ms` are the times since the join and the last heartbeat.
        let newest_ms =
            connections.iter().filter_map(|consumer| consumer.joined_ms).min().unwrap_or(i64::MAX);
        let alive = connections.iter().filter(|consumer| consumer.silent_ms <= newest_ms).count();
        // Clients send a heartbeat every 30 s.
        let recently_active = connections.iter().filter(|consumer| consumer.silent_ms < 35_000).count();
        let shares_queues = connections.iter().any(|consumer| !consumer.is_broadcasting);
        let severity =
            if alive > 1 && shares_queues { Error } else { Warning.or_note_unless(recently_active > 1) };
        let summary = format!(
            "{} consumers have the client id {id}: they take the same queues, and other queues get no consumer",
            connections.len()
        );
        ctx.add(severity, "duplicate-client-id", FindingSubject::group(name), summary)
            .evidence(format!("connected from {}", format_list(connections.iter().map(|consumer| &consumer.address))))
            .advice("give each process its own instance name (setInstanceName, or -Drocketmq.client.name), and restart it.")
            .mqadmin("consumerConnection", &[("-g", &name)]);
    }
}

/// Reports differing subscriptions, and the stalls that they cause.
fn check_subscriptions<'a>(ctx: &mut RuleContext<'a>, name: &str, group: &ConsumerGroup<'a>) {
    let waits = FilterWait::for_group(ctx.snapshot, name, group);
    let retries_wait = filter_changes(ctx.snapshot, name).iter().any(|change| topic::is_retry(&change.topic));
    if let Some(finding) = report_inconsistent_subscriptions(ctx, name, group) {
        if retries_wait {
            finding.evidence(
                "a retry waits until the retry queue is assigned to a member that subscribes to its topic",
            );
        }
        for wait in &waits {
            finding.severity = finding.severity.max(wait.severity());
            wait.explain(finding);
        }
        return;
    }
    // Members can wait for each other although their subscriptions look equal: a reconnected gRPC client sends its filter
    // only in receive requests, and the broker remembers the filter of a killed member.
    for wait in &waits {
        let subject = FindingSubject::group(name).in_topic(wait.topic);
        let summary = "its members wait for each other, because their filters differ";
        wait.explain(ctx.add(wait.severity(), "inconsistent-subscriptions", subject, summary));
    }
}

fn report_inconsistent_subscriptions<'e>(
    ctx: &'e mut RuleContext<'_>,
    name: &str,
    group: &ConsumerGroup<'_>,
) -> Option<&'e mut Finding> {
    // Whether a consumer broadcasts, and its filters by topic.
    type Variant<'a> = (bool, &'a BTreeMap<String, String>);
    let mut variants = BTreeMap::<Variant<'_>, Vec<&ConsumerFacts>>::new();
    for consumer in group.consumers.values().filter(|consumer| !consumer.subscriptions.is_empty()) {
        variants.entry((consumer.is_broadcasting, &consumer.subscriptions)).or_default().push(consumer);
    }
    let mut variants: Vec<_> = variants.into_iter().collect();
    // Assume that the majority is right; in a tie, the variant that joined first.
    variants
        .sort_by_key(|(_, members)| Reverse((members.len(), members.iter().map(|one| one.joined_ms).max())));
    let [((majority_broadcasts, majority), majority_members), others @ ..] = &variants[..] else {
        return None;
    };
    let (_, minority) = others.first()?;
    let ids = |members: &[&ConsumerFacts]| format_list(members.iter().map(|consumer| &consumer.id));
    let differences = |(broadcasts, subscriptions): Variant<'_>| {
        let topics: BTreeSet<&String> = subscriptions.keys().chain(majority.keys()).collect();
        let topic_differences =
            topics.into_iter().filter_map(|topic| match (subscriptions.get(topic), majority.get(topic)) {
                (Some(subscriptions), Some(majority)) if subscriptions == majority => None,
                (Some(subscriptions), Some(majority)) => {
                    Some(format!("filters {topic} by \"{subscriptions}\" instead of \"{majority}\""))
                }
                (Some(_), None) => Some(format!("also subscribes to {topic}")),
                (None, _) => Some(format!("does not subscribe to {topic}")),
            });
        let model = if broadcasts { "broadcasts" } else { "does not broadcast" };
        format_list(
            (broadcasts != *majority_broadcasts)
                .then(|| model.to_owned())
                .into_iter()
                .chain(topic_differences),
        )
    };
    let filters_differ = others.iter().any(|((_, subscriptions), _)| {
        subscriptions.iter().any(|(topic, filter)| majority.get(topic).is_some_and(|other| other != filter))
    });
    // Only push consumers with assigned queues leave queues unconsumed when their topics differ.
    let is_assigned = !group.uses_pop() && group.consumers.values().any(|consumer| !consumer.is_pull);
    let severity = if filters_differ || is_assigned { Error } else { Warning };
    let summary =
        format!("inconsistent subscriptions: client {} {}", ids(minority), differences(others[0].0));
    let finding = ctx.add(severity, "inconsistent-subscriptions", FindingSubject::group(name), summary);
    let filters = format_list(majority.iter().map(|(topic, filter)| format!("{topic} \"{filter}\"")));
    finding.evidence(format!(
        "{} ({}): {filters}",
        pluralize(majority_members.len(), "other client"),
        ids(majority_members)
    ));
    for (variant, members) in others.iter().skip(1).take(VARIANTS_MAX) {
        finding.evidence(format!("client {} {}", ids(members), differences(*variant)));
    }
    finding
        .advice("the group skips or never gets messages. Give all its consumers the same subscriptions, or move those that differ to a group of their own.")
        .mqadmin("consumerStatus", &[("-g", &name), ("-i", &minority[0].id)]);
    Some(finding)
}

fn check_unknown_topics(ctx: &mut RuleContext<'_>, name: &str, group: &ConsumerGroup<'_>) {
    let snapshot = ctx.snapshot;
    if snapshot.broker_metadata().count() < snapshot.brokers.len() {
        return;
    }
    for topic in group.subscribed_topics() {
        if !topic.starts_with(protocol::topic::LMQ_PREFIX)
            && snapshot.broker_metadata().all(|(_, metadata)| !metadata.topics.contains_key(topic))
        {
            ctx.add(
                Warning,
                "unknown-topic",
                FindingSubject::group(name).in_topic(topic),
                "its consumers subscribe to a topic that does not exist",
            )
            .advice("correct the name in the consumers, or create the topic:")
            .mqadmin("updateTopic", &[("-c", &snapshot.brokers[0].cluster), ("-t", &topic)]);
        }
    }
}

fn check_idle_consumers(ctx: &mut RuleContext<'_>, name: &str, group: &ConsumerGroup<'_>) {
    let snapshot = ctx.snapshot;
    let is_ordered = || {
        let mut configs = snapshot
            .broker_metadata()
            .filter_map(|(_, metadata)| metadata.groups.subscription_group_table.get(name));
        configs.any(|config| config.consume_message_orderly)
    };
    let count = group.consumers.values().filter(|consumer| !consumer.is_broadcasting).count();
    if count < 2
        || (group.uses_pop() && !is_ordered())
        || snapshot.broker_metadata().count() < snapshot.brokers.len()
    {
        return;
    }
    let topic_configs = |topic| {
        snapshot
            .broker_metadata()
            .filter_map(move |(broker, metadata)| Some((broker, metadata.topics.get::<str>(topic)?)))
    };
    let queues = |topic| {
        let readable = topic_configs(topic).filter(|(_, config)| perm::is_readable(config.perm));
        readable.map(|(_, config)| config.read_queue_nums.unsigned_abs() as usize).sum::<usize>()
    };
    // Each topic's queues go to the first consumers, so the topic with the most queues decides how many are idle.
    let Some((queues_max, topic)) =
        group.subscribed_topics().into_iter().map(|topic| (queues(topic), topic)).max()
    else {
        return;
    };
    if !(1..count).contains(&queues_max) {
        return;
    }
    let summary = format!(
        "more consumers than queues: {count} consumers share {}, which leaves {} idle",
        pluralize(queues_max, "queue"),
        count - queues_max
    );
    let finding =
        ctx.add(Warning, "more-consumers-than-queues", FindingSubject::group(name).in_topic(topic), summary);
    if !group.uses_pop() {
        finding.evidence(format!(
            "idle with the default allocation: {}",
            format_list(group.consumers.keys().skip(queues_max))
        ));
    }
    finding.advice(
        "run fewer consumers, or add queues. The keys of an ordered topic then move, which needs --force.",
    );
    let queues_per_broker = i32::try_from(count.div_ceil(topic_configs(topic).count())).unwrap_or(i32::MAX);
    for (broker, config) in
        topic_configs(topic).filter(|(_, config)| config.read_queue_nums < queues_per_broker)
    {
        let write_queue_nums = queues_per_broker.max(config.write_queue_nums);
        finding.suggest_update_topic(
            broker,
            &TopicConfig { read_queue_nums: write_queue_nums, write_queue_nums, ..config.clone() },
        );
    }
}

fn check_unmatched_filters(ctx: &mut RuleContext<'_>, name: &str, group: &ConsumerGroup<'_>) {
    for (topic, per_broker) in &group.progress {
        let has_messages = per_broker.iter().filter(|(_, metadata, _)| {
            metadata.messages.topics.get(*topic).is_some_and(|activity| activity.stored > 0)
        });
        let Some(all) = has_messages.map(|(.., one)| one.unmatched.as_ref()).collect::<Option<Vec<_>>>()
        else {
            continue;
        };
        let Some(filter) = all.first().map(|one| &one.filter) else { continue };
        let sampled: u32 = all.iter().map(|one| one.sampled).sum();
        let tags: BTreeSet<&str> = all.iter().flat_map(|one| &one.tags).map(String::as_str).collect();
        let is_sql = filter.starts_with(SQL_PREFIX);
        // Look for a typo: wrong letter case, or a separator other than `||`.
        let mut words = filter.split(['|', ',', ';', ' ']).filter(|word| !is_sql && !word.is_empty());
        let is_typo = words.any(|word| tags.iter().any(|tag| tag.eq_ignore_ascii_case(word)));
        let has_no_recent_restart = per_broker.iter().all(|(broker, ..)| !ctx.recently_restarted(broker));
        let severity =
            Warning.or_note_unless(is_typo || (sampled >= UNMATCHED_MESSAGES_MIN && has_no_recent_restart));
        let summary = format!(
            "the filter \"{filter}\" matches nothing: none of the latest {}",
            pluralize(sampled, "message")
        );
        let finding =
            ctx.add(severity, "filter-matches-nothing", FindingSubject::group(name).in_topic(topic), summary);
        if !is_sql {
            let shown = |tag: &&str| if tag.is_empty() { "no tag".to_owned() } else { format!("\"{tag}\"") };
            finding.evidence(format!("their tags: {}", format_list(tags.iter().map(shown))));
        }
        let hint = if is_sql {
            "property names and values are case-sensitive"
        } else {
            "tags are case-sensitive and separated by ||"
        };
        finding
            .advice(format!("correct the filter in the consumers: {hint}. Then rewind the group, if it needs the skipped messages:"))
            .mqadmin("resetOffsetByTime", &[("-g", &name), ("-t", topic), ("-s", &0)])
            .comment_out_last();
    }
}
