//! Rules about single messages: those that cannot be read or keep failing, dead letters, and transactions that stay open or are committed too late.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use diagnostics::{LateCommit, OpenTransactions, Parked, Progress, Retry};
use protocol::body::SubscriptionGroupConfig;
use protocol::topic;

use super::Exam;
use crate::doctor::finding::Severity::{Error, Warning};
use crate::doctor::finding::{Finding, Subject};
use crate::doctor::snapshot::{Broker, Tables};
use crate::doctor::words::{several, span};

/// A message that has failed so often does not fail by chance.
const POISON_FAILURES: u32 = 3;
/// The most poison messages of one group that are reported.
const POISON_MAX: usize = 3;
/// Dead letters, copies of expired transactions and late commits are news for so long.
const NEWS_MS: i64 = 3_600_000;

pub(super) fn check(exam: &mut Exam<'_>) {
    let mut retries = BTreeMap::<&str, Vec<(&Broker, &Tables, &Retry)>>::new();
    let mut letters = BTreeMap::<&str, Vec<&Parked>>::new();
    for (broker, tables) in exam.snapshot.served() {
        let messages = &tables.messages;
        messages
            .retries
            .iter()
            .for_each(|retry| retries.entry(&retry.group).or_default().push((broker, tables, retry)));
        messages
            .dead_letters
            .iter()
            .for_each(|(group, parked)| letters.entry(group).or_default().push(parked));
        messages.progress.iter().for_each(|progress| read_errors(exam, broker, progress));
        messages.transactions.iter().for_each(|open| transactions(exam, broker, open));
        messages.expired_transactions.iter().for_each(|parked| expired_transactions(exam, broker, parked));
    }
    late_commits(exam);
    for mut of_group in retries.into_values() {
        of_group.sort_by_key(|(.., retry)| Reverse(retry.failures));
        // A message that was delivered twice has two series of retries.
        let mut seen = BTreeSet::new();
        of_group.retain(|(.., retry)| seen.insert(retry.message.id.as_str()));
        of_group
            .into_iter()
            .take(POISON_MAX)
            .for_each(|(broker, tables, retry)| poison(exam, broker, tables, retry));
    }
    let mut letters = Vec::from_iter(letters);
    letters.sort_by_key(|(_, parked)| parked.iter().map(|parked| parked.latest_ago_ms).min());
    letters.into_iter().for_each(|(group, parked)| dead_letters(exam, group, &parked));
}

fn poison(exam: &mut Exam<'_>, broker: &Broker, tables: &Tables, retry: &Retry) {
    let (message, group) = (&retry.message, retry.group.as_str());
    let Some(config) = tables.groups.subscription_group_table.get(group) else { return };
    let subject = Subject {
        queue: message.position.map(|(queue, _)| queue),
        ..Subject::group(group).in_topic(&message.topic).at(&broker.name)
    };
    let offset = message.position.map(|(_, offset)| format!("offset {offset}, ")).unwrap_or_default();
    let client = retry.holder.as_ref().map(|client| format!(", client {client}")).unwrap_or_default();
    let summary =
        format!("poison message {} keeps failing ({offset}attempt {}{client})", message.id, retry.failures);
    let pops = exam.groups.get(group).is_some_and(super::Group::pops);
    let finding =
        exam.add(Warning.once(retry.failures >= POISON_FAILURES), "poison-message", subject, summary);
    finding.evidence(match config.retry_max_times {
        ..0 => "it is retried without end, unless the consumer sets a limit".to_owned(),
        max => format!("it is dead-lettered after {max} retries, unless the consumer sets another limit"),
    });
    match message.position {
        Some(position) => finding.show_message(broker, &message.topic, position),
        None => finding.mqadmin("queryMsgByUniqueKey", &[("-t", &message.topic), ("-i", &message.id)]),
    };
    finding.advice("look at the message, and fix the consumer.");
    if pops && let Ok(retry_max_times) = i32::try_from(retry.failures.saturating_sub(1)) {
        finding
            .advice("look at the message, and fix the consumer. The last command dead-letters this and all other messages of the group after as many attempts.")
            .put_group(broker, &SubscriptionGroupConfig { retry_max_times, ..config.clone() });
    }
}

fn read_errors(exam: &mut Exam<'_>, broker: &Broker, progress: &Progress) {
    let failed = progress.queues.iter().find_map(|queue| Some((queue.queue, queue.read_error.as_ref()?)));
    let Some((queue, error)) = failed else { return };
    let (group, topic) = (Some(progress.group.as_str()), Some(progress.topic.as_str()));
    let subject = Subject { group, topic, queue: Some(queue), ..Subject::broker(&broker.name) };
    exam.add(Error, "read-fails", subject, "the broker cannot read the group's next message")
        .evidence(error)
        .advice("after a restore, wait until the broker has rebuilt its queues. Otherwise check its disk and its log.")
        .mqadmin("topicStatus", &[("-t", &progress.topic)]);
}

fn dead_letters(exam: &mut Exam<'_>, group: &str, all: &[&Parked]) {
    let Some(parked) = all.iter().min_by_key(|parked| parked.latest_ago_ms) else { return };
    let count: i64 = all.iter().map(|parked| parked.count).sum();
    let name = topic::dlq_topic(group);
    let is_consumed = exam.groups.values().any(|other| other.subscribed().contains(name.as_str()));
    let mut summary =
        format!("{}, the latest {} ago", several(count, "dead letter"), span(parked.latest_ago_ms));
    if !parked.latest.id.is_empty() {
        summary += &format!(": message {}", parked.latest.id);
    }
    let subject = Subject::group(group).in_topic(&parked.latest.topic);
    exam.add(Warning.once(parked.latest_ago_ms < NEWS_MS && !is_consumed), "dead-letters", subject, summary)
        .evidence(format!("they failed every attempt, are kept in {name}, and are neither resent nor dismissed"))
        .advice("list them, and fix the consumer. Then add --resend or --dismiss to the command, or use the console's page Dead letters.")
        .mqadmin("deadLetters", &[("-g", &group)]);
}

/// Why a producer that is sending may still count as not connected. These are bugs of the clients.
const RECONNECTING_PRODUCERS: &str = "after a broker restart, a gRPC producer can send and still get no checks: those for Go and Python \
                                      for five minutes or more, and those for C# and Rust until they restart";

fn transactions(exam: &mut Exam<'_>, broker: &Broker, open: &OpenTransactions) {
    if open.age_ms < exam.patience_ms / 2 {
        return;
    }
    let (group, oldest) = (&open.producer_group, &open.oldest);
    let mut diagnostics = broker.processes.iter().filter_map(|process| process.diagnostics.as_ref());
    let has_producer = diagnostics.clone().any(|known| known.producer_groups.contains(group));
    let has_failed_over =
        diagnostics.any(|known| known.replication.failover_ago_ms.is_some_and(|ms| ms < exam.patience_ms));
    let facts = format!(
        "{}, the oldest for {}: message {}",
        several(open.count, "open transaction"),
        span(open.age_ms),
        oldest.id
    );
    let subject = Subject::topic(&oldest.topic).at(&broker.name);
    if !has_producer {
        // A new producer registers with its first heartbeat after its first send.
        let is_certain =
            open.age_ms >= exam.patience_ms * 7 / 4 && !has_failed_over && !exam.is_settling(broker);
        exam.add(Warning.once(is_certain), "open-transactions", subject, format!("{facts}; no producer of group {group} is connected"))
            .evidence(RECONNECTING_PRODUCERS)
            .advice(format!("consumers get these messages only after a commit. Start a producer of group {group} with a transaction checker, or restart one that is running. The broker asks a remoting producer only after it has sent a message."));
    } else if open.age_ms >= exam.patience_ms * 6 {
        exam.add(Warning, "open-transactions", subject, format!("{facts}; the producers of group {group} neither commit nor roll back"))
            .advice("their transaction checker fails or returns UNKNOWN. After transactionCheckMax checks the broker stops asking.")
            .mqadmin("producerConnection", &[("-g", group), ("-t", &oldest.topic)]);
    }
}

fn expired_transactions(exam: &mut Exam<'_>, broker: &Broker, parked: &Parked) {
    let summary = format!(
        "{} still open after the last check, the latest {} ago: message {}",
        several(parked.count, "transaction"),
        span(parked.latest_ago_ms),
        parked.latest.id
    );
    let subject = Subject::topic(&parked.latest.topic).at(&broker.name);
    let severity = Warning.once(parked.is_undecided || parked.latest_ago_ms < NEWS_MS);
    let finding = exam.add(severity, "expired-transactions", subject, summary);
    if parked.is_undecided {
        finding
            .evidence("consumers do not get these messages, and the broker no longer asks their producers");
        return advise_deciding(finding, broker);
    }
    finding
        .advice(format!(
            "fix the producers' transaction checker, and resume the checks of each message in {}:",
            topic::TRANSACTION_CHECK_MAX_TIME
        ))
        .mqadmin("resumeCheckHalfMessage", &[("-i", &parked.latest_offset_id)]);
}

/// Adds the advice for the parked transactions of a broker name.
pub(super) fn advise_deciding(finding: &mut Finding, broker: &Broker) {
    finding
        .advice("fix the producers' transaction checker, and resume the checks. Add --dryRun to list the transactions, or --dismiss to roll them back:")
        .mqadmin("resumeCheckHalfMessage --all", &[("-b", &broker.name)]);
}

/// A former leader still knows the late commits that it has got.
fn late_commits(exam: &mut Exam<'_>) {
    let mut all = BTreeMap::<(&str, &str), Vec<&LateCommit>>::new();
    for (broker, _, known) in exam.snapshot.diagnosed() {
        for commit in &known.late_commits {
            all.entry((&broker.name, &commit.topic)).or_default().push(commit);
        }
    }
    for ((broker, topic), mut commits) in all {
        commits.sort_by_key(|commit| commit.ago_ms);
        let mut seen = BTreeSet::new();
        commits.retain(|commit| seen.insert(commit.offset_id.as_str()));
        let LateCommit { id, ago_ms, .. } = commits[0];
        let summary = format!(
            "{} came after a rollback and had no effect, the latest {} ago: message {id}",
            several(commits.len(), "commit"),
            span(*ago_ms)
        );
        let ids: Vec<&str> = commits.iter().rev().map(|commit| commit.offset_id.as_str()).collect();
        exam.add(Warning.once(*ago_ms < NEWS_MS), "late-commits", Subject::topic(topic).at(broker), summary)
            .evidence("consumers do not get these messages. The broker's log names each one, also those that are no longer listed here")
            .advice("the producer's checker must return UNKNOWN while its local transaction may still commit. The command delivers a copy of each message, so run it only once:")
            .mqadmin("queryMsgById", &[("-t", &topic), ("-i", &ids.join(",")), ("-s", &true)])
            .commented_out();
    }
}
