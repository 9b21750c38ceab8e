//! Rules about the connected consumers of a group: their ids, their number and their subscriptions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use diagnostics::{Consumer, FilterSkip, SQL_PREFIX};
use protocol::body::TopicConfig;
use protocol::{perm, topic};

use super::filter_wait::{FilterWait, filter_changes};
use super::{Exam, Group};
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::finding::{Finding, Subject};
use crate::doctor::words::{list, several, span};

/// A filter is suspect when it matches none of this many messages.
const UNMATCHED_MIN: u32 = 10;
/// The most variants of subscriptions that a finding shows.
const VARIANTS_MAX: usize = 5;

pub(super) fn check(exam: &mut Exam<'_>) {
    for (name, group) in exam.groups.iter().filter(|(_, group)| !group.consumers.is_empty()) {
        duplicates(exam, name);
        own_offsets(exam, name);
        disagreement(exam, name, group);
        unknown_topics(exam, name, group);
        // The consumers of a lite group share lite topics, and need no queues.
        if group.parent.is_none() {
            too_many(exam, name, group);
        }
        unmatched(exam, name, group);
    }
    skipped(exam);
}

/// Reports the messages that a group has skipped although a member wanted them, or had just left.
fn skipped(exam: &mut Exam<'_>) {
    let mut found = BTreeMap::<(&str, &str), Vec<&FilterSkip>>::new();
    let skips = exam.snapshot.served().flat_map(|(_, tables)| &tables.messages.filter_skips);
    for skip in skips.filter(|skip| exam.groups.contains_key(skip.group.as_str())) {
        found.entry((&skip.group, &skip.topic)).or_default().push(skip);
    }
    for ((name, topic), skips) in found {
        let from_ms = skips.iter().map(|skip| skip.oldest_stored_ms).min().unwrap_or(0);
        let ago_ms = skips.iter().map(|skip| skip.ago_ms).min().unwrap_or(0);
        let summary = "members may have skipped messages that the filter of another member wants";
        let absent = skips.iter().map(|skip| skip.absent_filter.as_ref()).reduce(Option::and).flatten();
        let cause = match absent {
            Some(filter) => format!("no member has had the filter \"{filter}\" since, which is normal after a rollback or the removal of a tag"),
            None => "the filters still differed after filterChangeWaitSeconds, or one of them had no member for a while".to_owned(),
        };
        exam.add(Warning.once(absent.is_none()), "skipped-by-old-filter", Subject::group(name).in_topic(topic), summary)
            .evidence(format!("{cause}; the group passed the last such message {} ago", span(ago_ms)))
            .advice("once all consumers have a filter that wants them, the last command brings the messages back, and repeats all others since the first of them. Run it only when the dry run skips 0 messages: it would move a queue with an older backlog forward.")
            .mqadmin("resetOffsetByTime --dryRun", &[("-g", &name), ("-t", &topic), ("-s", &from_ms)])
            .commented_out()
            .mqadmin("resetOffsetByTime", &[("-g", &name), ("-t", &topic), ("-s", &from_ms)])
            .commented_out();
    }
}

/// Names the consumers that a restored broker cannot always move back.
fn own_offsets(exam: &mut Exam<'_>, name: &str) {
    let (mut brokers, mut ids) = (BTreeSet::new(), BTreeSet::new());
    for (broker, tables) in exam.snapshot.served() {
        if broker.leader().is_some_and(|leader| leader.runtime.contains_key("commitLogRestoredOffset")) {
            let consumers = tables.consumers.get(name).into_iter().flatten();
            for consumer in consumers.filter(|consumer| consumer.is_broadcasting || consumer.is_pull) {
                brokers.insert(&broker.name);
                ids.insert(&consumer.id);
            }
        }
    }
    if !ids.is_empty() {
        let summary = format!(
            "its consumers keep their own offsets, and can skip messages since the restore of {}",
            list(brokers.iter())
        );
        exam.add(Note, "own-offsets-after-restore", Subject::group(name), summary)
            .evidence(format!("clients: {}", list(ids.iter())))
            .advice("if they have offsets from before the restore, restart them without those, from the time of the restore.");
    }
}

fn duplicates(exam: &mut Exam<'_>, name: &str) {
    let mut found = BTreeMap::<&str, Vec<&Consumer>>::new();
    for (broker, tables) in exam.snapshot.served() {
        let mut by_id = BTreeMap::<&str, Vec<&Consumer>>::new();
        let consumers = tables.consumers.get(name).into_iter().flatten();
        consumers.for_each(|consumer| by_id.entry(&consumer.id).or_default().push(consumer));
        for (id, at_leader) in by_id.into_iter().filter(|(_, same)| same.len() > 1) {
            // One client has a second connection to the replica to which the group's address leads it, but to no other.
            let reports = broker.processes.iter().filter_map(|process| process.diagnostics.as_ref());
            let at_replicas = reports.filter_map(|report| report.consumers.get(name));
            let at_replicas =
                at_replicas.map(|all| all.iter().filter(|one| one.id == id).collect::<Vec<_>>());
            let known = std::iter::once(at_leader).chain(at_replicas).filter(|same| !same.is_empty());
            found.extend(known.min_by_key(Vec::len).filter(|same| same.len() > 1).map(|same| (id, same)));
        }
    }
    for (id, same) in found {
        // After a reconnect the broker may still have the old connection, which sends no more heartbeats.
        let newest_ms = same.iter().filter_map(|consumer| consumer.joined_ms).min().unwrap_or(i64::MAX);
        let alive = same.iter().filter(|consumer| consumer.silent_ms <= newest_ms).count();
        let heard = same.iter().filter(|consumer| consumer.silent_ms < 35_000).count();
        let shares_queues = same.iter().any(|consumer| !consumer.is_broadcasting);
        let severity = if alive > 1 && shares_queues { Error } else { Warning.once(heard > 1) };
        let summary = format!(
            "{} consumers have the client id {id}: they take the same queues, and other queues get no consumer",
            same.len()
        );
        exam.add(severity, "duplicate-client-id", Subject::group(name), summary)
            .evidence(format!("connected from {}", list(same.iter().map(|consumer| &consumer.address))))
            .advice("give each process its own instance name (setInstanceName, or -Drocketmq.client.name), and restart it.")
            .mqadmin("consumerConnection", &[("-g", &name)]);
    }
}

/// Reports members that differ, together with the waits that this causes.
fn disagreement<'a>(exam: &mut Exam<'a>, name: &str, group: &Group<'a>) {
    let waits = FilterWait::all(exam.snapshot, name, group);
    let retries_wait =
        filter_changes(exam.snapshot, name).iter().any(|change| topic::is_retry(&change.topic));
    if let Some(finding) = inconsistent(exam, name, group) {
        if retries_wait {
            finding.evidence("a retry waits until a member with its topic is assigned the retry queue");
        }
        for wait in &waits {
            finding.severity = finding.severity.max(wait.severity());
            wait.explain(finding);
        }
        return;
    }
    // A gRPC client that has reconnected names its filter only in its receives, and a filter outlasts a member that was killed.
    for wait in &waits {
        let subject = Subject::group(name).in_topic(wait.topic);
        let summary = "its members wait for each other, because their filters differ";
        wait.explain(exam.add(wait.severity(), "inconsistent-subscriptions", subject, summary));
    }
}

fn inconsistent<'e>(exam: &'e mut Exam<'_>, name: &str, group: &Group<'_>) -> Option<&'e mut Finding> {
    type Variant<'a> = (bool, &'a BTreeMap<String, String>);
    let mut variants = BTreeMap::<Variant<'_>, Vec<&Consumer>>::new();
    for consumer in group.consumers.values().filter(|consumer| !consumer.subscriptions.is_empty()) {
        variants.entry((consumer.is_broadcasting, &consumer.subscriptions)).or_default().push(consumer);
    }
    let mut variants: Vec<_> = variants.into_iter().collect();
    // The majority is taken to be right; among equals, the one that was there first.
    variants
        .sort_by_key(|(_, members)| Reverse((members.len(), members.iter().map(|one| one.joined_ms).max())));
    let [((usual_broadcasts, usual), most), others @ ..] = &variants[..] else { return None };
    let (_, odd) = others.first()?;
    let ids = |members: &[&Consumer]| list(members.iter().map(|consumer| &consumer.id));
    let differences = |(broadcasts, own): Variant<'_>| {
        let topics: BTreeSet<&String> = own.keys().chain(usual.keys()).collect();
        let of_topics = topics.into_iter().filter_map(|topic| match (own.get(topic), usual.get(topic)) {
            (Some(own), Some(usual)) if own == usual => None,
            (Some(own), Some(usual)) => Some(format!("filters {topic} by \"{own}\" instead of \"{usual}\"")),
            (Some(_), None) => Some(format!("also subscribes to {topic}")),
            (None, _) => Some(format!("does not subscribe to {topic}")),
        });
        let model = if broadcasts { "broadcasts" } else { "does not broadcast" };
        list((broadcasts != *usual_broadcasts).then(|| model.to_owned()).into_iter().chain(of_topics))
    };
    let filters_differ = others.iter().any(|((_, own), _)| {
        own.iter().any(|(topic, filter)| usual.get(topic).is_some_and(|other| other != filter))
    });
    // Consumers that choose their topics themselves leave no queue unassigned.
    let is_assigned = !group.pops() && group.consumers.values().any(|consumer| !consumer.is_pull);
    let severity = if filters_differ || is_assigned { Error } else { Warning };
    let summary = format!("inconsistent subscriptions: client {} {}", ids(odd), differences(others[0].0));
    let finding = exam.add(severity, "inconsistent-subscriptions", Subject::group(name), summary);
    let filters = list(usual.iter().map(|(topic, filter)| format!("{topic} \"{filter}\"")));
    finding.evidence(format!("{} ({}): {filters}", several(most.len(), "other client"), ids(most)));
    for (variant, members) in others.iter().skip(1).take(VARIANTS_MAX) {
        finding.evidence(format!("client {} {}", ids(members), differences(*variant)));
    }
    finding
        .advice("the group skips or never gets messages. Give all its consumers the same subscriptions, or move those that differ to a group of their own.")
        .mqadmin("consumerStatus", &[("-g", &name), ("-i", &odd[0].id)]);
    Some(finding)
}

fn unknown_topics(exam: &mut Exam<'_>, name: &str, group: &Group<'_>) {
    let snapshot = exam.snapshot;
    if snapshot.served().count() < snapshot.brokers.len() {
        return;
    }
    for topic in group.subscribed() {
        if !topic.starts_with(protocol::topic::LMQ_PREFIX)
            && snapshot.served().all(|(_, tables)| !tables.topics.contains_key(topic))
        {
            exam.add(
                Warning,
                "unknown-topic",
                Subject::group(name).in_topic(topic),
                "its consumers subscribe to a topic that does not exist",
            )
            .advice("correct the name in the consumers, or create the topic:")
            .mqadmin("updateTopic", &[("-c", &snapshot.brokers[0].cluster), ("-t", &topic)]);
        }
    }
}

fn too_many(exam: &mut Exam<'_>, name: &str, group: &Group<'_>) {
    let snapshot = exam.snapshot;
    let is_ordered = || {
        let mut configs =
            snapshot.served().filter_map(|(_, tables)| tables.groups.subscription_group_table.get(name));
        configs.any(|config| config.consume_message_orderly)
    };
    let count = group.consumers.values().filter(|consumer| !consumer.is_broadcasting).count();
    if count < 2 || (group.pops() && !is_ordered()) || snapshot.served().count() < snapshot.brokers.len() {
        return;
    }
    let holders = |topic| {
        snapshot.served().filter_map(move |(broker, tables)| Some((broker, tables.topics.get::<str>(topic)?)))
    };
    let queues = |topic| {
        let readable = holders(topic).filter(|(_, config)| perm::is_readable(config.perm));
        readable.map(|(_, config)| config.read_queue_nums.unsigned_abs() as usize).sum::<usize>()
    };
    // Each topic's queues go to the first consumers, so those beyond the widest topic have nothing at all.
    let Some((most, topic)) = group.subscribed().into_iter().map(|topic| (queues(topic), topic)).max() else {
        return;
    };
    if !(1..count).contains(&most) {
        return;
    }
    let summary = format!(
        "more consumers than queues: {count} consumers share {}, which leaves {} idle",
        several(most, "queue"),
        count - most
    );
    let finding =
        exam.add(Warning, "more-consumers-than-queues", Subject::group(name).in_topic(topic), summary);
    if !group.pops() {
        finding.evidence(format!(
            "idle with the default allocation: {}",
            list(group.consumers.keys().skip(most))
        ));
    }
    finding.advice(
        "run fewer consumers, or add queues. The keys of an ordered topic then move, which needs --force.",
    );
    let each = i32::try_from(count.div_ceil(holders(topic).count())).unwrap_or(i32::MAX);
    for (broker, config) in holders(topic).filter(|(_, config)| config.read_queue_nums < each) {
        let write_queue_nums = each.max(config.write_queue_nums);
        finding.put_topic(
            broker,
            &TopicConfig { read_queue_nums: write_queue_nums, write_queue_nums, ..config.clone() },
        );
    }
}

fn unmatched(exam: &mut Exam<'_>, name: &str, group: &Group<'_>) {
    for (topic, parts) in &group.progress {
        let has_messages = parts
            .iter()
            .filter(|(_, tables, _)| tables.messages.topics.get(*topic).is_some_and(|used| used.stored > 0));
        let Some(all) = has_messages.map(|(.., one)| one.unmatched.as_ref()).collect::<Option<Vec<_>>>()
        else {
            continue;
        };
        let Some(filter) = all.first().map(|one| &one.filter) else { continue };
        let sampled: u32 = all.iter().map(|one| one.sampled).sum();
        let tags: BTreeSet<&str> = all.iter().flat_map(|one| &one.tags).map(String::as_str).collect();
        let is_sql = filter.starts_with(SQL_PREFIX);
        // Another case, or another separator than `||`.
        let mut words = filter.split(['|', ',', ';', ' ']).filter(|word| !is_sql && !word.is_empty());
        let is_typo = words.any(|word| tags.iter().any(|tag| tag.eq_ignore_ascii_case(word)));
        let is_settled = parts.iter().all(|(broker, ..)| !exam.is_settling(broker));
        let severity = Warning.once(is_typo || (sampled >= UNMATCHED_MIN && is_settled));
        let summary = format!(
            "the filter \"{filter}\" matches nothing: none of the latest {}",
            several(sampled, "message")
        );
        let finding =
            exam.add(severity, "filter-matches-nothing", Subject::group(name).in_topic(topic), summary);
        if !is_sql {
            let shown = |tag: &&str| if tag.is_empty() { "no tag".to_owned() } else { format!("\"{tag}\"") };
            finding.evidence(format!("they have: {}", list(tags.iter().map(shown))));
        }
        let hint = if is_sql {
            "property names and values are case-sensitive"
        } else {
            "tags are case-sensitive and separated by ||"
        };
        finding
            .advice(format!("correct the filter in the consumers: {hint}. Then rewind the group, if it needs the skipped messages:"))
            .mqadmin("resetOffsetByTime", &[("-g", &name), ("-t", topic), ("-s", &0)])
            .commented_out();
    }
}
