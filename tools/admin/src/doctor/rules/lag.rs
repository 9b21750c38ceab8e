//! Doctor rules that explain consumer lag: no consumer, a blocked queue, a stuck or a slow consumer.
//!
//! Time thresholds are multiples of `patience_ms`: how long a stall may last before it is reported (20 s by default).

use std::collections::BTreeSet;

use diagnostics::{GroupProgress, QueueLag, Throughput};
use protocol::{perm, topic};

use super::filter_wait::filter_changes;
use super::groups::is_forbidden;
use super::queue_limits::{check_offset_range, check_unacked_limit};
use super::{ConsumerGroup, RuleContext};
use crate::doctor::finding::Severity::{Error, Note, Warning};
use crate::doctor::finding::{Finding, FindingSubject, Severity};
use crate::doctor::formatting::{format_duration, format_list, format_rate, pluralize, shell_quote};
use crate::doctor::snapshot::{BrokerMetadata, BrokerSnapshot};

const HOUR_MS: i64 = 3_600_000;
pub(super) const BACKLOG_MESSAGES_MIN: i64 = 100;
/// A lag that grew by fewer messages within a minute is noise.
const LAG_GROWTH_MIN: i64 = 10;

#[derive(Clone, Copy)]
struct LaggingQueue<'a> {
    broker: &'a BrokerSnapshot,
    queue: &'a QueueLag,
    age_ms: i64,
    /// How long the offset has not advanced while the group had consumers.
    stalled_ms: i64,
}

impl LaggingQueue<'_> {
    /// The offset of the first unconsumed message.
    fn offset(&self) -> i64 {
        let position = self.queue.message.as_ref().and_then(|message| message.position);
        position.map_or(self.queue.offset, |(_, offset)| offset)
    }
}

/// The lag of one consumer group in one topic, on all brokers.
pub(super) struct GroupTopicLag<'a> {
    pub(super) name: &'a str,
    group: &'a ConsumerGroup<'a>,
    pub(super) topic: &'a str,
    pub(super) per_broker: &'a [(&'a BrokerSnapshot, &'a BrokerMetadata, &'a GroupProgress)],
    /// The lagging queues, except those that a permission or setting keeps the group from reading.
    lagging: Vec<LaggingQueue<'a>>,
    lag: i64,
    oldest_ms: i64,
    has_no_recent_restart: bool,
}

/// Reports the most recent stalls first: only a few findings per rule are printed, and there may be many abandoned
/// groups.
pub(super) fn check(ctx: &mut RuleContext<'_>) {
    let mut cases = Vec::new();
    for (name, group) in ctx.groups {
        if !group.consumers.values().any(|consumer| consumer.is_broadcasting) {
            cases.extend(
                group
                    .progress
                    .iter()
                    .map(|(topic, per_broker)| GroupTopicLag::new(ctx, name, group, topic, per_broker)),
            );
        }
    }
    cases.sort_by_cached_key(GroupTopicLag::stall_sort_key);
    for group_lag in &cases {
        let GroupTopicLag { name, group, topic, .. } = *group_lag;
        check_offset_range(ctx, group_lag);
        // While members have different filters, the rule `inconsistent-subscriptions` explains the lag. The advice for a
        // blocked queue would skip a message that one of them needs.
        let is_changing = filter_changes(ctx.snapshot, name).iter().any(|change| change.topic == topic);
        if group_lag.lagging.is_empty() || is_changing {
            continue;
        }
        if group.consumers.is_empty() {
            report_no_consumers(ctx, group_lag);
        } else if topic::is_retry(topic) && group.consumers.values().all(|consumer| consumer.is_grpc) {
            report_stranded_retries(ctx, group_lag);
        } else if group_lag.is_unsubscribed() {
            report_unsubscribed(ctx, group_lag);
        } else if !check_unacked_limit(ctx, group_lag)
            && !check_blocked(ctx, group_lag)
            && !check_stuck(ctx, group_lag)
            && !check_slow(ctx, group_lag)
        {
            check_long_held_message(ctx, group_lag);
        }
    }
}

impl<'a> GroupTopicLag<'a> {
    fn new(
        ctx: &RuleContext<'_>,
        name: &'a str,
        group: &'a ConsumerGroup<'a>,
        topic: &'a str,
        per_broker: &'a [(&'a BrokerSnapshot, &'a BrokerMetadata, &'a GroupProgress)],
    ) -> Self {
        let connected_ms =
            group.consumers.values().filter_map(|consumer| consumer.joined_ms).max().unwrap_or(i64::MAX);
        let mut lagging = Vec::new();
        for &(broker, metadata, progress) in per_broker {
            let config = metadata.topics.get(topic).filter(|config| perm::is_readable(config.perm));
            let may_read = broker.setting("brokerPermission").is_none_or(perm::is_readable)
                && metadata
                    .groups
                    .subscription_group_table
                    .get(name)
                    .is_some_and(|config| config.consume_enable)
                && !is_forbidden(metadata, name, topic);
            let readable =
                config.filter(|_| may_read).map_or(0, |config| config.read_queue_nums.unsigned_abs());
            lagging.extend(progress.queues.iter().filter(|queue| queue.queue < readable).filter_map(
                |queue| {
                    Some(LaggingQueue {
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
            per_broker,
            lag: per_broker.iter().map(|(.., progress)| progress.lag).sum(),
            oldest_ms: lagging.iter().map(|lagging_queue| lagging_queue.age_ms).max().unwrap_or(0),
            lagging,
            has_no_recent_restart: per_broker.iter().all(|(broker, ..)| !ctx.recently_restarted(broker)),
        }
    }

    pub(super) fn subject(&self) -> FindingSubject<'a> {
        FindingSubject::group(self.name).in_topic(self.topic)
    }

    fn subject_of(&self, lagging: &LaggingQueue<'a>) -> FindingSubject<'a> {
        self.subject().on_broker(&lagging.broker.name).queue(lagging.queue.queue)
    }

    /// A sort key: the stall time, then the time since the last consumption, then the oldest message's age. Ties occur
    /// after a restart, when the broker has seen no group advance.
    fn stall_sort_key(&self) -> (Option<i64>, Option<i64>, i64) {
        let stalled_ms = self.lagging.iter().map(|lagging_queue| lagging_queue.stalled_ms).max();
        (stalled_ms, self.per_broker.iter().map(|(.., progress)| progress.idle_ms).min(), self.oldest_ms)
    }

    fn is_unsubscribed(&self) -> bool {
        let mut consumers = self.group.consumers.values();
        !topic::is_retry(self.topic)
            && consumers.all(|consumer| {
                !consumer.subscriptions.is_empty() && !consumer.subscriptions.contains_key(self.topic)
            })
    }

    /// The produce and consume rates, in messages per second.
    fn rates(&self, select: fn(&GroupProgress) -> &Throughput) -> (f64, f64) {
        let throughput = self
            .per_broker
            .iter()
            .map(|(.., progress)| select(progress))
            .filter(|throughput| throughput.ms > 0);
        throughput.fold((0.0, 0.0), |(produced, consumed), throughput| {
            let seconds = throughput.ms as f64 / 1_000.0;
            (produced + throughput.produced as f64 / seconds, consumed + throughput.consumed as f64 / seconds)
        })
    }

    /// The time until the oldest unconsumed message expires, if its age grows by `aging` seconds per second.
    fn expires_in_ms(&self, aging: f64) -> Option<i64> {
        let remaining_ms = |lagging_queue: &LaggingQueue<'_>| {
            Some(
                lagging_queue.broker.retention_hours(self.topic)?.checked_mul(HOUR_MS)?
                    - lagging_queue.age_ms,
            )
        };
        self.lagging.iter().filter_map(remaining_ms).min().map(|ms| (ms.max(0) as f64 / aging) as i64)
    }

    fn lag_text(&self) -> String {
        format!("lag {}, the oldest message has waited {}", self.lag, format_duration(self.oldest_ms))
    }

    /// `message 7F00… (offset 812, attempt 7, client 10.0.0.7@4711)`.
    fn message_text(&self, lagging: &LaggingQueue<'_>) -> String {
        let id = lagging
            .queue
            .message
            .as_ref()
            .map_or_else(|| "a message".to_owned(), |message| format!("message {}", message.id));
        // A push consumer retries an ordered message by itself, and the broker sees only the first delivery.
        let attempt = lagging
            .queue
            .attempt
            .filter(|attempt| *attempt > 1)
            .map(|attempt| format!(", attempt {attempt}"));
        let client = self.owning_client(lagging).map(|client| format!(", client {client}"));
        format!(
            "{id} (offset {}{}{})",
            lagging.offset(),
            attempt.unwrap_or_default(),
            client.unwrap_or_default()
        )
    }

    fn owning_client(&self, lagging: &LaggingQueue<'a>) -> Option<&'a str> {
        let only = self.group.consumers.keys().next().filter(|_| self.group.consumers.len() == 1);
        lagging.queue.holder.as_deref().or_else(|| only.copied())
    }

    /// Reports a delivered message that has been unacknowledged for `ms`.
    fn report_stuck_message<'e>(
        &self,
        ctx: &'e mut RuleContext<'_>,
        severity: Severity,
        lagging: &LaggingQueue<'a>,
        ms: i64,
    ) -> &'e mut Finding {
        let summary = format!(
            "stuck for {} at {}, which was delivered and is not acknowledged",
            format_duration(ms),
            self.message_text(lagging)
        );
        let finding = ctx.add(severity, "consumer-stuck", self.subject_of(lagging), summary);
        finding.advice("a consumer hangs while processing this message, or does not acknowledge or commit. Restart it: the message is then delivered again.");
        self.suggest_inspection(finding, lagging);
        finding.suggest_query_message(lagging.broker, self.topic, lagging.queue.queue, lagging.offset())
    }

    fn suggest_inspection(&self, finding: &mut Finding, lagging: &LaggingQueue<'a>) {
        match self.owning_client(lagging) {
            Some(client) => finding.mqadmin("consumerStatus", &[("-g", &self.name), ("-i", &client)]),
            None => {
                finding.mqadmin("consumerProgress", &[("-g", &self.name), ("-t", &self.topic), ("-s", &true)])
            }
        };
    }
}

fn retention_text(expires_in_ms: i64) -> String {
    match expires_in_ms {
        0 => "its oldest unconsumed messages have expired, and can be deleted at any time".to_owned(),
        ms => format!(
            "its oldest unconsumed messages expire in {}: they can then be deleted",
            format_duration(ms)
        ),
    }
}

fn report_no_consumers(ctx: &mut RuleContext<'_>, group_lag: &GroupTopicLag<'_>) {
    // A pull or POP consumer may be consuming without sending heartbeats, and then looks disconnected.
    if group_lag.rates(|progress| &progress.recent).1 > 0.0 && group_lag.oldest_ms < ctx.patience_ms / 2 {
        return;
    }
    let is_persistent = group_lag.has_no_recent_restart
        && group_lag.lagging.iter().any(|lagging_queue| lagging_queue.stalled_ms >= ctx.patience_ms / 2);
    // Nothing is consumed, so the oldest message ages by one second per second.
    let expires_in_ms = group_lag.expires_in_ms(1.0);
    let severity = if expires_in_ms.is_some_and(|ms| ms < HOUR_MS / 2) { Error } else { Warning };
    let summary = format!("no consumers are connected; {}", group_lag.lag_text());
    let finding =
        ctx.add(severity.or_note_unless(is_persistent), "no-consumers", group_lag.subject(), summary);
    expires_in_ms.into_iter().for_each(|ms| _ = finding.evidence(retention_text(ms)));
    let popped = group_lag.per_broker.iter().filter(|(.., progress)| progress.is_pop);
    let queues = popped.flat_map(|(.., progress)| &progress.queues);
    let acknowledged: i64 =
        queues.map(|queue| (queue.max - queue.offset.max(queue.min) - queue.lag).max(0)).sum();
    if acknowledged > 0 {
        finding.evidence(format!(
            "the group uses POP; a pull consumer would get {} again",
            pluralize(acknowledged, "acknowledged message")
        ));
    }
    finding
        .advice("start its consumers. Only if the group is no longer used, delete it:")
        .mqadmin("consumerProgress", &[("-g", &group_lag.name), ("-t", &group_lag.topic)])
        .last_resort(&format!(
            "mqadmin deleteSubGroup -c {} -g {} --force",
            shell_quote(&group_lag.lagging[0].broker.cluster),
            shell_quote(group_lag.name)
        ));
}

fn report_unsubscribed(ctx: &mut RuleContext<'_>, group_lag: &GroupTopicLag<'_>) {
    // Offsets outlive a subscription that was dropped on purpose.
    let is_recent = group_lag.oldest_ms < 24 * HOUR_MS
        && group_lag.lagging.iter().any(|lagging_queue| lagging_queue.stalled_ms >= ctx.patience_ms);
    let summary =
        format!("none of its consumers subscribes to this topic any more; {}", group_lag.lag_text());
    ctx.add(Warning.or_note_unless(is_recent && group_lag.has_no_recent_restart), "topic-unsubscribed", group_lag.subject(), summary)
        .evidence(format!("they subscribe to {}", format_list(group_lag.group.subscribed_topics())))
        .advice("restore the subscription. Only if the group no longer needs this topic, delete its offsets there, which keep the log from expiring:")
        .last_resort(&format!(
            "mqadmin deleteConsumerOffset -c {} -g {} -t {} --force",
            shell_quote(&group_lag.lagging[0].broker.cluster),
            shell_quote(group_lag.name),
            shell_quote(group_lag.topic)
        ));
}

fn report_stranded_retries(ctx: &mut RuleContext<'_>, group_lag: &GroupTopicLag<'_>) {
    let is_persistent = group_lag.has_no_recent_restart
        && group_lag.lagging.iter().any(|lagging_queue| lagging_queue.stalled_ms >= ctx.patience_ms);
    let summary = format!(
        "all consumers use gRPC, and only a remoting consumer reads these retries; {}",
        group_lag.lag_text()
    );
    ctx.add(Error.or_note_unless(is_persistent), "queue-not-consumed", group_lag.subject(), summary)
        .advice("run one remoting push consumer of the group, with the same subscriptions, until this lag is 0. Stop the gRPC consumers meanwhile, or its rebalance may assign the retry queue to one of them.")
        .mqadmin("consumerProgress", &[("-g", &group_lag.name), ("-t", &group_lag.topic)]);
}

/// Reports ordered queues that are blocked by one message; false if there are none.
fn check_blocked(ctx: &mut RuleContext<'_>, group_lag: &GroupTopicLag<'_>) -> bool {
    let patience_ms = ctx.patience_ms;
    // An ordered queue that nobody has popped from is just waiting for a consumer, not blocked.
    let is_held = |queue: &QueueLag| queue.is_ordered && (queue.holder.is_some() || queue.attempt.is_some());
    let blocked = group_lag
        .lagging
        .iter()
        .filter(|lagging_queue| is_held(lagging_queue.queue) && lagging_queue.stalled_ms >= patience_ms);
    let blocked: Vec<&LaggingQueue<'_>> = blocked.collect();
    for lagging in &blocked {
        let (queue, stalled) = (lagging.queue, format_duration(lagging.stalled_ms));
        if let Some(disconnected) =
            queue.holder.as_deref().filter(|owner| !group_lag.group.consumers.contains_key(owner))
        {
            let summary = format!(
                "blocked for {stalled} by the lock of client {disconnected}, which is no longer connected"
            );
            ctx.add(Warning.or_note_unless(group_lag.has_no_recent_restart), "blocked-queue", group_lag.subject_of(lagging), summary)
                .advice("the lock expires a minute after its last renewal. Stop consumers gracefully, so that they release their locks.");
            continue;
        }
        let summary = format!("blocked for {stalled} by {}", group_lag.message_text(lagging));
        let finding = ctx.add(
            Error.or_note_unless(group_lag.has_no_recent_restart),
            "blocked-queue",
            group_lag.subject_of(lagging),
            summary,
        );
        finding
            .evidence(format!("the group consumes in order; the lag of this queue is {}", queue.lag))
            .advice("the consumer fails or hangs on this message. Look at the message, and fix the consumer. The last command skips the message for good; afterwards, restart the consumer if it hangs.")
            .suggest_query_message(lagging.broker, group_lag.topic, queue.queue, lagging.offset())
            .suggest_offset_reset(lagging.broker, group_lag.name, group_lag.topic, queue.queue, lagging.offset() + 1);
    }
    !blocked.is_empty()
}

/// Reports stalled lag; false if the group is only slow.
fn check_stuck(ctx: &mut RuleContext<'_>, group_lag: &GroupTopicLag<'_>) -> bool {
    let patience_ms = ctx.patience_ms;
    let old = || group_lag.lagging.iter().filter(|lagging_queue| lagging_queue.age_ms >= patience_ms * 3 / 4);
    // A consumer that is only slow leaves some queues stalled, but advances in others whose messages are just as old.
    if old().next().is_none() || old().any(|lagging_queue| lagging_queue.queue.stalled_ms < patience_ms / 2) {
        return false;
    }
    let is_idle = group_lag.per_broker.iter().all(|(.., progress)| progress.idle_ms >= patience_ms);
    let stalled = group_lag.lagging.iter().filter(|lagging_queue| lagging_queue.stalled_ms >= patience_ms);
    // The rule `poison-message` covers a popped message that awaits its next attempt.
    let is_retried = |queue: &QueueLag| {
        queue.attempt > Some(1) && queue.lag == queue.in_flight && group_lag.lag < LAG_GROWTH_MIN
    };
    // `held` are the queues with messages that were delivered, but not acknowledged.
    let (unfetched, held): (Vec<&LaggingQueue<'_>>, Vec<_>) = stalled
        .filter(|lagging_queue| !is_retried(lagging_queue.queue))
        .partition(|lagging_queue| lagging_queue.queue.in_flight == 0);
    let longest = |queues: &[&LaggingQueue<'_>]| {
        queues.iter().map(|lagging_queue| lagging_queue.stalled_ms).max().unwrap_or(0)
    };
    if let Some(&lagging) = held.iter().max_by_key(|lagging_queue| lagging_queue.stalled_ms) {
        let is_pop = group_lag.group.uses_pop();
        let commits_itself = !is_pop && group_lag.group.consumers.values().any(|consumer| consumer.is_pull);
        // How long the stall may last before it is more than a note.
        let limit_ms = match () {
            () if is_pop
                && lagging.queue.holder.is_none()
                && unfetched.is_empty()
                && group_lag.lag < LAG_GROWTH_MIN =>
            {
                patience_ms * 15
            }
            () if commits_itself || group_lag.lag == 1 => patience_ms * 3,
            () if is_idle => patience_ms,
            () => patience_ms * 3 / 2,
        };
        let is_fully_stalled = is_idle && group_lag.lag > 1;
        let severity = if is_fully_stalled && lagging.stalled_ms >= limit_ms * 3 { Error } else { Warning };
        let severity =
            severity.or_note_unless(group_lag.has_no_recent_restart && lagging.stalled_ms >= limit_ms);
        let finding = group_lag.report_stuck_message(ctx, severity, lagging, lagging.stalled_ms);
        finding.evidence(format!(
            "{}; {} stalled",
            group_lag.lag_text(),
            pluralize(held.len() + unfetched.len(), "queue")
        ));
        if is_fully_stalled {
            finding.evidence("the group consumes nothing of this topic");
        }
        if is_pop {
            return true;
        }
    }
    if let Some(&first) = unfetched.first() {
        // Consumers learn of new queues only at their next route refresh and rebalance.
        let limit_ms =
            if is_idle && !topic::is_retry(group_lag.topic) { patience_ms } else { patience_ms * 5 / 2 };
        let causes = ["inconsistent-subscriptions", "duplicate-client-id", "group-disabled"];
        let cause = ctx.findings.iter().find(|finding| {
            finding.group.as_deref() == Some(group_lag.name) && causes.contains(&finding.rule)
        });
        let cause = cause.map(|finding| finding.rule);
        let severity = if cause.is_some() { Warning } else { Error };
        let queues: BTreeSet<_> = unfetched
            .iter()
            .map(|lagging_queue| (&lagging_queue.broker.name, lagging_queue.queue.queue))
            .collect();
        let queues = format_list(queues.iter().map(|(broker, queue)| format!("{broker}/{queue}")));
        let summary = format!(
            "consumers are connected, but none has fetched from {queues} for {}",
            format_duration(longest(&unfetched))
        );
        let finding = ctx.add(
            severity.or_note_unless(group_lag.has_no_recent_restart && longest(&unfetched) >= limit_ms),
            "queue-not-consumed",
            group_lag.subject(),
            summary,
        );
        finding
            .evidence(group_lag.lag_text())
            .evidence(format!("consumers: {}", format_list(group_lag.group.consumers.keys())));
        finding.advice(cause.map_or_else(
            || "a consumer is suspended, has stopped polling, or cannot reach the broker. Check its log, and restart it.".to_owned(),
            |rule| format!("this is caused by the group's finding {rule}."),
        ));
        group_lag.suggest_inspection(finding, first);
    }
    true
}

/// Reports a group that advances, but too slowly; false if it keeps up.
fn check_slow(ctx: &mut RuleContext<'_>, group_lag: &GroupTopicLag<'_>) -> bool {
    let patience_ms = ctx.patience_ms;
    if group_lag.oldest_ms < patience_ms * 3 / 4 {
        return false;
    }
    let (minute, recent) =
        (group_lag.rates(|progress| &progress.minute), group_lag.rates(|progress| &progress.recent));
    let growth: i64 = group_lag
        .per_broker
        .iter()
        .map(|(.., progress)| progress.minute.produced - progress.minute.consumed)
        .sum();
    let (produced, consumed) = minute;
    let grows = |(produced, consumed): (f64, f64)| produced > consumed * 1.1;
    let is_established = group_lag
        .group
        .consumers
        .values()
        .any(|consumer| consumer.joined_ms.is_none_or(|ms| ms >= patience_ms));
    let is_confirmed = group_lag.has_no_recent_restart && is_established;
    let finding = if grows(minute) && grows(recent) && growth >= LAG_GROWTH_MIN {
        let expires_in_ms = group_lag.expires_in_ms(1.0 - consumed / produced);
        let severity = if expires_in_ms.is_some_and(|ms| ms < HOUR_MS / 2) { Error } else { Warning };
        let summary = format!(
            "slower than its producers: it consumes {} of {}; {}",
            format_rate(consumed),
            format_rate(produced),
            group_lag.lag_text()
        );
        let finding =
            ctx.add(severity.or_note_unless(is_confirmed), "slow-consumers", group_lag.subject(), summary);
        expires_in_ms.into_iter().for_each(|ms| _ = finding.evidence(retention_text(ms)));
        finding
    } else if group_lag.lag >= BACKLOG_MESSAGES_MIN {
        let catch_up_rate = recent.1 - recent.0;
        let catch_up_ms =
            (catch_up_rate > 0.0).then(|| (group_lag.lag as f64 * 1_000.0 / catch_up_rate) as i64);
        let outlook = catch_up_ms.map_or_else(
            || "it is not catching up".to_owned(),
            |ms| format!("it catches up in about {}", format_duration(ms)),
        );
        let is_far_behind =
            group_lag.oldest_ms >= patience_ms * 30 && catch_up_ms.is_none_or(|ms| ms >= patience_ms * 30);
        let severity = if is_far_behind && is_confirmed { Warning } else { Note };
        ctx.add(severity, "backlog", group_lag.subject(), format!("{}; {outlook}", group_lag.lag_text()))
    } else {
        return false;
    };
    let consumers = group_lag.group.consumers.len();
    let queues: i32 = group_lag
        .per_broker
        .iter()
        .filter_map(|(_, metadata, _)| metadata.topics.get(group_lag.topic))
        .map(|config| config.read_queue_nums)
        .sum();
    finding.evidence(format!("{} for {}", pluralize(consumers, "consumer"), pluralize(queues, "queue")));
    let worst = group_lag
        .lagging
        .iter()
        .max_by_key(|lagging_queue| lagging_queue.queue.lag)
        .filter(|lagging_queue| queues > 1 && lagging_queue.queue.lag * 10 >= group_lag.lag * 8);
    if let Some(lagging_queue) = worst {
        finding.evidence(format!(
            "most of the lag is in {}/{}: {}",
            lagging_queue.broker.name, lagging_queue.queue.queue, lagging_queue.queue.lag
        ));
    }
    finding
        .advice("add consumers or consumer threads, or speed up what they wait for. This shows the lag of each queue and its client:")
        .mqadmin("consumerProgress", &[("-g", &group_lag.name), ("-t", &group_lag.topic), ("-s", &true)]);
    true
}

/// Reports a popped message that stays unacknowledged while later ones are acknowledged.
fn check_long_held_message(ctx: &mut RuleContext<'_>, group_lag: &GroupTopicLag<'_>) {
    let has_later_acks = |queue: &QueueLag| queue.max - queue.offset > 2 * queue.lag;
    let held = group_lag.lagging.iter().filter(|lagging_queue| {
        lagging_queue.queue.held_ms >= ctx.patience_ms * 3 / 2 && has_later_acks(lagging_queue.queue)
    });
    if let Some(lagging) = held.max_by_key(|lagging_queue| lagging_queue.queue.held_ms) {
        group_lag.report_stuck_message(
            ctx,
            Warning.or_note_unless(group_lag.has_no_recent_restart),
            lagging,
            lagging.queue.held_ms,
        );
    }
}
