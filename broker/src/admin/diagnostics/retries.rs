//! Diagnostics of messages held outside their topics: retries, dead letters and open transactions.
//!
//! All are read from the store, so a failover does not change the report.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use diagnostics::{MessageFacts, MessageSummary, OpenTransactions, ParkedMessages, RetriedMessage};
use protocol::message::MessageView;
use protocol::{properties, topic};

use super::budgeted_reader::{BudgetedReader, describe};
use super::parked_transactions;
use crate::admin::subscriber::unhandled_offsets;
use crate::config::DelayLevels;
use crate::parts::BrokerParts;
use crate::request::{signed, unsigned};

/// A message with fewer failed deliveries is not reported.
pub(super) const FAILURES_MIN: u32 = 2;
/// The most retries of one group in a response, for POP and for send-backs each.
const GROUP_RETRIES_MAX: usize = 3;
const LEVEL_READS_MAX: i64 = 128;
const RETRY_QUEUE_READS_MAX: i64 = 8;
/// The most open transactions that are read.
const TRANSACTIONS_MAX: usize = 500;

/// Adds retries, dead letters and transactions. `messages.progress` must already be filled in.
pub(super) fn report(parts: &BrokerParts, reader: &mut BudgetedReader<'_>, messages: &mut MessageFacts) {
    let now_ms = parts.runtime.unix_ms();
    messages.transactions = transactions(parts, reader, now_ms);
    messages.expired_transactions = parked_transactions::summary(parts, reader, now_ms);
    for name in parts.store.topics() {
        if let Some(group) = name.strip_prefix(topic::DLQ_PREFIX)
            && let Some(dead_letters) = parked_summary(parts, reader, &name, now_ms)
        {
            messages.dead_letters.insert(group.to_owned(), dead_letters);
        }
    }
    let sent_back = sent_back_retries(parts, &mut BudgetedReader::new(parts), messages);
    messages.retries.extend(sent_back);
}

/// Keeps the few items with the most failures.
pub(super) fn retain_worst<T>(items: &mut Vec<T>, failures: impl Fn(&T) -> u32) {
    items.sort_by_key(|item| Reverse(failures(item)));
    items.truncate(GROUP_RETRIES_MAX);
}

/// The messages that pull consumers sent back for a retry. They wait in a delay level, or in their group's retry topic.
fn sent_back_retries(
    parts: &BrokerParts,
    reader: &mut BudgetedReader<'_>,
    messages: &MessageFacts,
) -> Vec<RetriedMessage> {
    let mut pending = Vec::new();
    // Later attempts have higher levels.
    for level in (1..=parts.produce.writer.delay_levels.max()).rev() {
        let queue = DelayLevels::queue(level);
        let end = signed(parts.store.max_offset(topic::SCHEDULE, queue));
        let delivered = parts.scheduled.delay_progress.get(level).unwrap_or(0);
        pending.extend(
            (delivered.max(end - LEVEL_READS_MAX)..end).map(|offset| (topic::SCHEDULE, queue, offset)),
        );
    }
    for progress in messages.progress.iter().filter(|progress| topic::is_retry(&progress.topic)) {
        for lag in &progress.queues {
            let offsets = lag.offset.max(lag.min).max(lag.max - RETRY_QUEUE_READS_MAX)..lag.max;
            pending.extend(offsets.map(|offset| (progress.topic.as_str(), lag.queue, offset)));
        }
    }
    let mut groups = BTreeMap::<String, Vec<(RetriedMessage, String)>>::new();
    for (retry, origin) in
        pending.into_iter().filter_map(|(name, queue, offset)| reader.read(name, queue, offset, as_retry)?)
    {
        groups.entry(retry.group.clone()).or_default().push((retry, origin));
    }
    let mut all = Vec::new();
    for mut retries in groups.into_values() {
        retain_worst(&mut retries, |(retry, _)| retry.failures);
        for (mut retry, origin) in retries {
            retry.message.position = reader.origin(&retry.message.topic, &origin);
            all.push(retry);
        }
    }
    all
}

/// Parses a retry and its original's id; `None` unless it has failed often enough.
fn as_retry(message: &MessageView<'_>) -> Option<(RetriedMessage, String)> {
    let failures = u32::try_from(message.reconsume_times).ok().filter(|count| *count >= FAILURES_MIN)?;
    let target = if message.topic == topic::SCHEDULE {
        message.property(properties::REAL_TOPIC)?
    } else {
        message.topic
    };
    let group = target.strip_prefix(topic::RETRY_PREFIX)?.to_owned();
    let origin = message.property(properties::ORIGIN_MESSAGE_ID).unwrap_or_default().to_owned();
    Some((RetriedMessage { group, message: describe(message), failures, holder: None }, origin))
}

/// Summarizes the messages of a single-queue topic, such as a dead letter topic, that no operator has handled yet.
pub(super) fn parked_summary(
    parts: &BrokerParts,
    reader: &mut BudgetedReader<'_>,
    name: &str,
    now_ms: i64,
) -> Option<ParkedMessages> {
    let Range { start: min, end: max } = unhandled_offsets(parts, name, 0);
    let last = (min < max).then_some(max - 1)?;
    if parts.store.find_queue(name, 0).is_some_and(|queue| signed(queue.min_offset()) >= max) {
        // Diagnostics download no messages from tiered storage. The object's index has the message's time, but not its id.
        let stored_ms = parts.store.store_time(name, 0, unsigned(last)).ok()??;
        return Some(ParkedMessages {
            count: max - min,
            latest: MessageSummary { topic: name.to_owned(), ..MessageSummary::default() },
            latest_ago_ms: now_ms - stored_ms,
            ..ParkedMessages::default()
        });
    }
    reader.read(name, 0, last, |message| ParkedMessages {
        count: max - min,
        ..describe_latest(message, now_ms)
    })
}

/// Describes the latest of some messages that wait for an operator.
pub(super) fn describe_latest(message: &MessageView<'_>, now_ms: i64) -> ParkedMessages {
    ParkedMessages {
        latest: describe(message),
        latest_offset_id: message.offset_message_id().text(),
        latest_ago_ms: now_ms - message.store_timestamp,
        ..ParkedMessages::default()
    }
}

fn transactions(parts: &BrokerParts, reader: &mut BudgetedReader<'_>, now_ms: i64) -> Vec<OpenTransactions> {
    let mut all = BTreeMap::<(String, String), OpenTransactions>::new();
    for offset in parts.transaction.table.open_from(0, TRANSACTIONS_MAX) {
        let half = reader.read(topic::TRANSACTION_HALF, 0, signed(offset), |half| OpenTransactions {
            producer_group: half.property(properties::PRODUCER_GROUP).unwrap_or_default().to_owned(),
            count: 0,
            oldest: describe(half),
            age_ms: now_ms - half.store_timestamp,
        });
        if let Some(half) = half {
            all.entry((half.producer_group.clone(), half.oldest.topic.clone())).or_insert(half).count += 1;
        }
    }
    all.into_values().collect()
}
