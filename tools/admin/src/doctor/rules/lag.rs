//! Rules about why a group's messages wait: no consumer, a blocked queue, a stuck or a slow consumer.

use std::collections::BTreeSet;

use diagnostics::{Progress, QueueLag, Throughput};
use protocol::{perm, topic};

use super::filter_wait::filter_changes;
use super::groups::is_forbidden;
use super::queue_limits::{out_of_range, unacknowledged};
use super::{Exam, Group};
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::finding::{Finding, Severity, Subject};
use crate::doctor::snapshot::{Broker, Tables};
use crate::doctor::words::{list, quoted, rate, several, span};

const HOUR_MS: i64 = 3_600_000;
/// A smaller lag is no backlog.
pub(super) const BACKLOG_MIN: i64 = 100;
/// A lag that grew by less within a minute is noise.
const GROWTH_MIN: i64 = 10;

/// One queue in which a message waits.
#[derive(Clone, Copy)]
struct Waiting<'a> {
    broker: &'a Broker,
    queue: &'a QueueLag,
    age_ms: i64,
    /// How long it has not moved while the group had consumers.
    stalled_ms: i64,
}

impl Waiting<'_> {
    /// The offset of the waiting message.
    fn offset(&self) -> i64 {
        let position = self.queue.message.as_ref().and_then(|message| message.position);
        position.map_or(self.queue.offset, |(_, offset)| offset)
    }
}

/// One group in one topic, on all brokers.
pub(super) struct Case<'a> {
    pub(super) name: &'a str,
    group: &'a Group<'a>,
    pub(super) topic: &'a str,
    pub(super) parts: &'a [(&'a Broker, &'a Tables, &'a Progress)],
    /// The queues whose lag no setting explains.
    waiting: Vec<Waiting<'a>>,
    lag: i64,
    oldest_ms: i64,
    /// Whether no broker of the topic has just restarted.
    is_settled: bool,
}

/// The newest trouble comes first: the report prints only some findings of a rule, and abandoned groups may be many.
pub(super) fn check(exam: &mut Exam<'_>) {
    let mut cases = Vec::new();
    for (name, group) in exam.groups {
        if !group.consumers.values().any(|consumer| consumer.is_broadcasting) {
            cases.extend(
                group.progress.iter().map(|(topic, parts)| Case::new(exam, (name, group), topic, parts)),
            );
        }
    }
    cases.sort_by_cached_key(Case::trouble_age);
    for case in &cases {
        let Case { name, group, topic, .. } = *case;
        out_of_range(exam, case);
        // `inconsistent-subscriptions` explains this lag. The advice for a blocked queue would skip the message that waits.
        let is_changing = filter_changes(exam.snapshot, name).iter().any(|change| change.topic == topic);
        if case.waiting.is_empty() || is_changing {
            continue;
        }
        if group.consumers.is_empty() {
            no_consumers(exam, case);
        } else if topic::is_retry(topic) && group.consumers.values().all(|one| one.is_grpc) {
            stranded_retries(exam, case);
        } else if case.is_unsubscribed() {
            unsubscribed(exam, case);
        } else if !unacknowledged(exam, case)
            && !blocked(exam, case)
            && !stuck(exam, case)
            && !slow(exam, case)
        {
            overtaken(exam, case);
        }
    }
}

impl<'a> Case<'a> {
    fn new(
        exam: &Exam<'_>,
        (name, group): (&'a str, &'a Group<'a>),
        topic: &'a str,
        parts: &'a [(&'a Broker, &'a Tables, &'a Progress)],
    ) -> Self {
        let connected_ms =
            group.consumers.values().filter_map(|consumer| consumer.joined_ms).max().unwrap_or(i64::MAX);
        let mut waiting = Vec::new();
        for &(broker, tables, progress) in parts {
            let config = tables.topics.get(topic).filter(|config| perm::is_readable(config.perm));
            let may_read = broker.setting("brokerPermission").is_none_or(perm::is_readable)
                && tables
                    .groups
                    .subscription_group_table
                    .get(name)
                    .is_some_and(|config| config.consume_enable)
                && !is_forbidden(tables, name, topic);
            let readable =
                config.filter(|_| may_read).map_or(0, |config| config.read_queue_nums.unsigned_abs());
            waiting.extend(progress.queues.iter().filter(|queue| queue.queue < readable).filter_map(
                |queue| {
                    Some(Waiting {
                        broker,
                        queue,
                        age_ms: queue.age_ms?,
                        stalled_ms: queue.stalled_ms.min(connected_ms),
                    })
                },
            ));
        }
        Self {
            name,
            group,
            topic,
            parts,
            lag: parts.iter().map(|(.., progress)| progress.lag).sum(),
            oldest_ms: waiting.iter().map(|one| one.age_ms).max().unwrap_or(0),
            waiting,
            is_settled: parts.iter().all(|(broker, ..)| !exam.is_settling(broker)),
        }
    }

    pub(super) fn subject(&self) -> Subject<'a> {
        Subject::group(self.name).in_topic(self.topic)
    }

    fn subject_of(&self, waiting: &Waiting<'a>) -> Subject<'a> {
        self.subject().at(&waiting.broker.name).queue(waiting.queue.queue)
    }

    /// For how long its messages have not moved. Among equals, the time since it last consumed one, and the age of the oldest: a
    /// broker that has restarted has seen no group move.
    fn trouble_age(&self) -> (Option<i64>, Option<i64>, i64) {
        let stalled_ms = self.waiting.iter().map(|one| one.stalled_ms).max();
        (stalled_ms, self.parts.iter().map(|(.., progress)| progress.idle_ms).min(), self.oldest_ms)
    }

    fn is_unsubscribed(&self) -> bool {
        let mut consumers = self.group.consumers.values();
        !topic::is_retry(self.topic)
            && consumers
                .all(|one| !one.subscriptions.is_empty() && !one.subscriptions.contains_key(self.topic))
    }

    /// Messages a second that are stored and consumed.
    fn rates(&self, of: fn(&Progress) -> &Throughput) -> (f64, f64) {
        let known = self.parts.iter().map(|(.., progress)| of(progress)).filter(|known| known.ms > 0);
        known.fold((0.0, 0.0), |(produced, consumed), known| {
            let seconds = known.ms as f64 / 1_000.0;
            (produced + known.produced as f64 / seconds, consumed + known.consumed as f64 / seconds)
        })
    }

    /// When retention reaches the oldest waiting message, if that ages by `aging` seconds a second.
    fn overtaken_in_ms(&self, aging: f64) -> Option<i64> {
        let left_ms = |one: &Waiting<'_>| {
            Some(one.broker.retention_hours(self.topic)?.checked_mul(HOUR_MS)? - one.age_ms)
        };
        self.waiting.iter().filter_map(left_ms).min().map(|ms| (ms.max(0) as f64 / aging) as i64)
    }

    fn lag_text(&self) -> String {
        format!("lag {}, the oldest message has waited {}", self.lag, span(self.oldest_ms))
    }

    /// `message 7F00… (offset 812, attempt 7, client 10.0.0.7@4711)`.
    fn message_text(&self, waiting: &Waiting<'_>) -> String {
        let id = waiting
            .queue
            .message
            .as_ref()
            .map_or_else(|| "a message".to_owned(), |message| format!("message {}", message.id));
        // A push consumer retries an ordered message by itself, and the broker sees only the first delivery.
        let attempt = waiting
            .queue
            .attempt
            .filter(|attempt| *attempt > 1)
            .map(|attempt| format!(", attempt {attempt}"));
        let client = self.holder(waiting).map(|client| format!(", client {client}"));
        format!(
            "{id} (offset {}{}{})",
            waiting.offset(),
            attempt.unwrap_or_default(),
            client.unwrap_or_default()
        )
    }

    fn holder(&self, waiting: &Waiting<'a>) -> Option<&'a str> {
        let only = self.group.consumers.keys().next().filter(|_| self.group.consumers.len() == 1);
        waiting.queue.holder.as_deref().or_else(|| only.copied())
    }

    /// Reports a message that a consumer has had for this long.
    fn report_hang<'e>(
        &self,
        exam: &'e mut Exam<'_>,
        severity: Severity,
        waiting: &Waiting<'a>,
        ms: i64,
    ) -> &'e mut Finding {
        let summary = format!(
            "stuck for {} at {}, which was delivered and is not acknowledged",
            span(ms),
            self.message_text(waiting)
        );
        let finding = exam.add(severity, "consumer-stuck", self.subject_of(waiting), summary);
        finding.advice("a consumer hangs in this message, or does not acknowledge or commit. Restart it: the message is then delivered again.");
        self.inspect(finding, waiting);
        finding.show_message(waiting.broker, self.topic, (waiting.queue.queue, waiting.offset()))
    }

    /// Adds the command that shows what a consumer does.
    fn inspect(&self, finding: &mut Finding, waiting: &Waiting<'a>) {
        match self.holder(waiting) {
            Some(client) => finding.mqadmin("consumerStatus", &[("-g", &self.name), ("-i", &client)]),
            None => {
                finding.mqadmin("consumerProgress", &[("-g", &self.name), ("-t", &self.topic), ("-s", &true)])
            }
        };
    }
}

fn retention_text(overtaken_in_ms: i64) -> String {
    match overtaken_in_ms {
        0 => "retention has overtaken it: its oldest messages can be deleted at any time".to_owned(),
        ms => format!("retention overtakes it in {}: unconsumed messages can then be deleted", span(ms)),
    }
}

fn no_consumers(exam: &mut Exam<'_>, case: &Case<'_>) {
    // A consumer that pulls or pops needs no heartbeat.
    if case.rates(|progress| &progress.recent).1 > 0.0 && case.oldest_ms < exam.patience_ms / 2 {
        return;
    }
    let is_lasting = case.is_settled && case.waiting.iter().any(|one| one.stalled_ms >= exam.patience_ms / 2);
    let overtaken_in_ms = case.overtaken_in_ms(1.0);
    let severity = if overtaken_in_ms.is_some_and(|ms| ms < HOUR_MS / 2) { Error } else { Warning };
    let summary = format!("no consumers are connected; {}", case.lag_text());
    let finding = exam.add(severity.once(is_lasting), "no-consumers", case.subject(), summary);
    overtaken_in_ms.into_iter().for_each(|ms| _ = finding.evidence(retention_text(ms)));
    let popped = case.parts.iter().filter(|(.., progress)| progress.is_pop);
    let queues = popped.flat_map(|(.., progress)| &progress.queues);
    let acknowledged: i64 =
        queues.map(|queue| (queue.max - queue.offset.max(queue.min) - queue.lag).max(0)).sum();
    if acknowledged > 0 {
        finding.evidence(format!(
            "the group pops; a consumer that pulls would get {} again",
            several(acknowledged, "acknowledged message")
        ));
    }
    finding
        .advice("start its consumers. Only if the group is no longer used, delete it:")
        .mqadmin("consumerProgress", &[("-g", &case.name), ("-t", &case.topic)])
        .last_resort(&format!(
            "mqadmin deleteSubGroup -c {} -g {} --force",
            quoted(&case.waiting[0].broker.cluster),
            quoted(case.name)
        ));
}

fn unsubscribed(exam: &mut Exam<'_>, case: &Case<'_>) {
    // Offsets outlive a subscription that was dropped on purpose.
    let is_news =
        case.oldest_ms < 24 * HOUR_MS && case.waiting.iter().any(|one| one.stalled_ms >= exam.patience_ms);
    let summary = format!("none of its consumers subscribes to this topic any more; {}", case.lag_text());
    exam.add(Warning.once(is_news && case.is_settled), "topic-unsubscribed", case.subject(), summary)
        .evidence(format!("they subscribe to {}", list(case.group.subscribed())))
        .advice("restore the subscription. Only if the group no longer needs this topic, delete its offsets there, which keep the log:")
        .last_resort(&format!(
            "mqadmin deleteConsumerOffset -c {} -g {} -t {} --force",
            quoted(&case.waiting[0].broker.cluster),
            quoted(case.name),
            quoted(case.topic)
        ));
}

fn stranded_retries(exam: &mut Exam<'_>, case: &Case<'_>) {
    let is_lasting = case.is_settled && case.waiting.iter().any(|one| one.stalled_ms >= exam.patience_ms);
    let summary = format!(
        "all consumers use gRPC, and only a remoting consumer reads these retries; {}",
        case.lag_text()
    );
    exam.add(Error.once(is_lasting), "queue-not-consumed", case.subject(), summary)
        .advice("run one remoting push consumer of the group, with the same subscriptions, until this lag is 0. Stop the gRPC consumers meanwhile, or its rebalance may assign the retry queue to one of them.")
        .mqadmin("consumerProgress", &[("-g", &case.name), ("-t", &case.topic)]);
}

/// Reports the ordered queues that wait for one message; false if there are none.
fn blocked(exam: &mut Exam<'_>, case: &Case<'_>) -> bool {
    let patience_ms = exam.patience_ms;
    // An ordered queue that no consumer has popped from waits for its turn, and not for a message.
    let is_held = |queue: &QueueLag| queue.is_ordered && (queue.holder.is_some() || queue.attempt.is_some());
    let blocked = case.waiting.iter().filter(|one| is_held(one.queue) && one.stalled_ms >= patience_ms);
    let blocked: Vec<&Waiting<'_>> = blocked.collect();
    for waiting in &blocked {
        let (queue, stalled) = (waiting.queue, span(waiting.stalled_ms));
        if let Some(gone) =
            queue.holder.as_deref().filter(|holder| !case.group.consumers.contains_key(holder))
        {
            let summary =
                format!("blocked for {stalled} by the lock of client {gone}, which is no longer connected");
            exam.add(Warning.once(case.is_settled), "blocked-queue", case.subject_of(waiting), summary)
                .advice("the lock expires a minute after its last renewal. Stop consumers gracefully, so that they release their locks.");
            continue;
        }
        let summary = format!("blocked for {stalled} by {}", case.message_text(waiting));
        let finding =
            exam.add(Error.once(case.is_settled), "blocked-queue", case.subject_of(waiting), summary);
        finding
            .evidence(format!("the group consumes in order; the lag of this queue is {}", queue.lag))
            .advice("the consumer fails on this message or hangs in it. Look at the message, and fix the consumer. The last command skips the message for good; restart a consumer that hangs after it.")
            .show_message(waiting.broker, case.topic, (queue.queue, waiting.offset()))
            .move_to(waiting.broker, (case.name, case.topic, queue.queue), waiting.offset() + 1);
    }
    !blocked.is_empty()
}

/// Reports lag that does not move; false if the group is only slow.
fn stuck(exam: &mut Exam<'_>, case: &Case<'_>) -> bool {
    let patience_ms = exam.patience_ms;
    let old = || case.waiting.iter().filter(|one| one.age_ms >= patience_ms * 3 / 4);
    // A slow consumer leaves some queues alone for a long time, but moves in others that are just as old.
    if old().next().is_none() || old().any(|one| one.queue.stalled_ms < patience_ms / 2) {
        return false;
    }
    let is_idle = case.parts.iter().all(|(.., progress)| progress.idle_ms >= patience_ms);
    let stalled = case.waiting.iter().filter(|one| one.stalled_ms >= patience_ms);
    // A popped message that waits for its next attempt is the subject of `poison-message`.
    let is_retried =
        |queue: &QueueLag| queue.attempt > Some(1) && queue.lag == queue.in_flight && case.lag < GROWTH_MIN;
    let (unfetched, held): (Vec<&Waiting<'_>>, Vec<_>) =
        stalled.filter(|one| !is_retried(one.queue)).partition(|one| one.queue.in_flight == 0);
    let longest = |queues: &[&Waiting<'_>]| queues.iter().map(|one| one.stalled_ms).max().unwrap_or(0);
    if let Some(&waiting) = held.iter().max_by_key(|one| one.stalled_ms) {
        let is_pop = case.group.pops();
        let commits_itself = !is_pop && case.group.consumers.values().any(|consumer| consumer.is_pull);
        let limit_ms = match () {
            () if is_pop
                && waiting.queue.holder.is_none()
                && unfetched.is_empty()
                && case.lag < GROWTH_MIN =>
            {
                patience_ms * 15
            }
            () if commits_itself || case.lag == 1 => patience_ms * 3,
            () if is_idle => patience_ms,
            () => patience_ms * 3 / 2,
        };
        let is_total = is_idle && case.lag > 1;
        let severity = if is_total && waiting.stalled_ms >= limit_ms * 3 { Error } else { Warning };
        let severity = severity.once(case.is_settled && waiting.stalled_ms >= limit_ms);
        let finding = case.report_hang(exam, severity, waiting, waiting.stalled_ms);
        finding.evidence(format!(
            "{}; {} stalled",
            case.lag_text(),
            several(held.len() + unfetched.len(), "queue")
        ));
        if is_total {
            finding.evidence("the group consumes nothing of this topic");
        }
        if is_pop {
            return true;
        }
    }
    if let Some(&first) = unfetched.first() {
        // Consumers learn of new queues with their next routes and their next rebalance.
        let limit_ms =
            if is_idle && !topic::is_retry(case.topic) { patience_ms } else { patience_ms * 5 / 2 };
        let causes = ["inconsistent-subscriptions", "duplicate-client-id", "group-disabled"];
        let cause = exam
            .findings
            .iter()
            .find(|one| one.group.as_deref() == Some(case.name) && causes.contains(&one.rule));
        let cause = cause.map(|finding| finding.rule);
        let severity = if cause.is_some() { Warning } else { Error };
        let queues: BTreeSet<_> = unfetched.iter().map(|one| (&one.broker.name, one.queue.queue)).collect();
        let queues = list(queues.iter().map(|(broker, queue)| format!("{broker}/{queue}")));
        let summary = format!(
            "consumers are connected, but none has fetched from {queues} for {}",
            span(longest(&unfetched))
        );
        let finding = exam.add(
            severity.once(case.is_settled && longest(&unfetched) >= limit_ms),
            "queue-not-consumed",
            case.subject(),
            summary,
        );
        finding
            .evidence(case.lag_text())
            .evidence(format!("consumers: {}", list(case.group.consumers.keys())));
        finding.advice(cause.map_or_else(
            || "a consumer is suspended, has stopped polling, or cannot reach the broker. Check its log, and restart it.".to_owned(),
            |rule| format!("this follows from the group's finding {rule}."),
        ));
        case.inspect(finding, first);
    }
    true
}

/// Reports a lag that moves, but too slowly; false if there is none.
fn slow(exam: &mut Exam<'_>, case: &Case<'_>) -> bool {
    let patience_ms = exam.patience_ms;
    if case.oldest_ms < patience_ms * 3 / 4 {
        return false;
    }
    let (minute, recent) = (case.rates(|progress| &progress.minute), case.rates(|progress| &progress.recent));
    let growth: i64 =
        case.parts.iter().map(|(.., progress)| progress.minute.produced - progress.minute.consumed).sum();
    let (produced, consumed) = minute;
    let grows = |(produced, consumed): (f64, f64)| produced > consumed * 1.1;
    let is_established =
        case.group.consumers.values().any(|one| one.joined_ms.is_none_or(|ms| ms >= patience_ms));
    let is_certain = case.is_settled && is_established;
    let finding = if grows(minute) && grows(recent) && growth >= GROWTH_MIN {
        let overtaken_in_ms = case.overtaken_in_ms(1.0 - consumed / produced);
        let severity = if overtaken_in_ms.is_some_and(|ms| ms < HOUR_MS / 2) { Error } else { Warning };
        let summary = format!(
            "slower than its producers: it consumes {} of {}; {}",
            rate(consumed),
            rate(produced),
            case.lag_text()
        );
        let finding = exam.add(severity.once(is_certain), "slow-consumers", case.subject(), summary);
        overtaken_in_ms.into_iter().for_each(|ms| _ = finding.evidence(retention_text(ms)));
        finding
    } else if case.lag >= BACKLOG_MIN {
        let gain = recent.1 - recent.0;
        let catch_up_ms = (gain > 0.0).then(|| (case.lag as f64 * 1_000.0 / gain) as i64);
        let outlook = catch_up_ms.map_or_else(
            || "it is not catching up".to_owned(),
            |ms| format!("it catches up in about {}", span(ms)),
        );
        let is_far =
            case.oldest_ms >= patience_ms * 30 && catch_up_ms.is_none_or(|ms| ms >= patience_ms * 30);
        let severity = if is_far && is_certain { Warning } else { Note };
        exam.add(severity, "backlog", case.subject(), format!("{}; {outlook}", case.lag_text()))
    } else {
        return false;
    };
    let consumers = case.group.consumers.len();
    let queues: i32 = case
        .parts
        .iter()
        .filter_map(|(_, tables, _)| tables.topics.get(case.topic))
        .map(|config| config.read_queue_nums)
        .sum();
    finding.evidence(format!("{} for {}", several(consumers, "consumer"), several(queues, "queue")));
    let worst = case
        .waiting
        .iter()
        .max_by_key(|one| one.queue.lag)
        .filter(|one| queues > 1 && one.queue.lag * 10 >= case.lag * 8);
    if let Some(one) = worst {
        finding.evidence(format!(
            "most of the lag is in {}/{}: {}",
            one.broker.name, one.queue.queue, one.queue.lag
        ));
    }
    finding
        .advice("add consumers or consumer threads, or speed up what they wait for. The lag of each queue and its client:")
        .mqadmin("consumerProgress", &[("-g", &case.name), ("-t", &case.topic), ("-s", &true)]);
    true
}

/// Reports a popped message that a consumer keeps holding while it finishes later ones.
fn overtaken(exam: &mut Exam<'_>, case: &Case<'_>) {
    let is_overtaken = |queue: &QueueLag| queue.max - queue.offset > 2 * queue.lag;
    let held = case
        .waiting
        .iter()
        .filter(|one| one.queue.held_ms >= exam.patience_ms * 3 / 2 && is_overtaken(one.queue));
    if let Some(waiting) = held.max_by_key(|one| one.queue.held_ms) {
        case.report_hang(exam, Warning.once(case.is_settled), waiting, waiting.queue.held_ms);
    }
}
