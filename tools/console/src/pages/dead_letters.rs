//! Lists the consumer groups that have dead letters, and counts the *open* ones: those neither resent nor dismissed.

use std::sync::Arc;

use admin::concurrency::call_all;
use admin::dead_letters::{self, DeadLetterQueue};
use protocol::body::TopicStatsTable;
use protocol::topic;
use serde::Serialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::ranges::QueueCursor;
use crate::pages::sorting::{SortKey, sort};
use crate::pages::topics::{contains_ignore_case, fetch_topic_stats, statistics};
use crate::pages::{PagedRows, all_brokers, down_brokers, paginate};
use crate::response_cache::BrokerDataGaps;

/// A group with dead letters.
#[derive(Debug, Serialize)]
pub(super) struct DeadLetterRow {
    group: String,
    topic: String,
    count: i64,
    /// The dead letters that are neither resent nor dismissed.
    open: i64,
    /// When the last message became a dead letter.
    last: i64,
}

pub(super) async fn groups(
    console: &Console,
    query: &QueryString,
) -> Result<PagedRows<DeadLetterRow>, ConsoleError> {
    let list = console.metadata.topics(&console.session).await?;
    let matches_query = |name: &str| topic::is_dlq(name) && contains_ignore_case(name, query.text("text"));
    let mut found: Vec<_> = list.all.iter().filter(|topic| matches_query(&topic.name)).collect();
    sort(&mut found, query, |topic, column| {
        SortKey::for_topic(&topic.name, console.monitor.topics.statistics(&topic.name), column)
    });
    let mut part = paginate(found, query)?;
    part.late = list.late.clone();
    part.late.extend(&BrokerDataGaps::missing(&down_brokers(console).await));
    let rows = call_all(part.rows.into_iter().cloned(), |topic| async move {
        let brokers: Vec<String> = topic.configs.into_keys().collect();
        let (stats, late) = fetch_topic_stats(console, &topic.name, &brokers).await;
        let statistics = statistics(console, &topic.name, &stats);
        let open = count_open_dead_letters(console, &stats, &late).await;
        (topic.name, statistics, open, late)
    });
    let mut rows = rows.await;
    sort(&mut rows, query, |(name, statistics, ..), column| SortKey::for_topic(name, *statistics, column));
    let rows = rows.into_iter().map(|(name, statistics, open, late)| {
        part.late.extend(&late);
        let (group, statistics) =
            (name.trim_start_matches(topic::DLQ_PREFIX).to_owned(), statistics.unwrap_or_default());
        DeadLetterRow { group, topic: name, count: statistics.message_count, open, last: statistics.last }
    });
    Ok(PagedRows { rows: rows.collect(), total: part.total, late: part.late })
}

/// The number of open dead letters in these queues. If a broker's first open offset is unavailable, all its dead
/// letters count.
pub(super) async fn count_open_dead_letters(
    console: &Console,
    stats: &[(String, Arc<TopicStatsTable>)],
    late: &BrokerDataGaps,
) -> i64 {
    let masters = console.metadata.masters(&console.session).await.unwrap_or_default();
    let mut open = 0;
    for (broker, stats) in stats {
        for (queue, offsets) in &stats.offset_table {
            let position = match masters.get(broker).filter(|_| !late.contains(broker)) {
                Some(address) => {
                    dead_letters::first_open_offset(&console.session, address, queue).await.unwrap_or(0)
                }
                None => 0,
            };
            open +=
                console.resent.count_not_resent(queue, position.max(offsets.min_offset)..offsets.max_offset);
        }
    }
    open
}

/// The count that a dialog shows before it resends or dismisses dead letters.
#[derive(Debug, Default, Serialize)]
pub(super) struct OpenCount {
    /// The dead letters that are neither resent nor dismissed.
    open: i64,
    /// The end offsets of the count. The dialog's change stops there, so that it covers only what was shown.
    before: QueueCursor,
    /// The broker names that are down or did not respond, and so are not counted.
    late: BrokerDataGaps,
}

/// Counts the open dead letters of a `group`: all, or those `before` an offset in some of its queues.
pub(super) async fn count(console: &Console, query: &QueryString) -> Result<OpenCount, ConsoleError> {
    let (group, before) = (query.require("group")?, QueueCursor::from_query(query, "before")?);
    let is_bounded = query.text("before").is_some();
    let mut brokers =
        all_brokers(console, &*console.metadata.fresh_or_cached_masters(&console.session).await?);
    brokers.retain(|broker, _| !is_bounded || before.brokers().any(|named| named == broker));
    let responses = call_all(brokers, |(broker, master)| async move {
        let Some(address) = master else { return (broker, None) };
        (broker, Some(DeadLetterQueue::fetch_all(&console.session, &address, group).await))
    });
    let mut count = OpenCount::default();
    for (broker, response) in responses.await {
        match response {
            Some(Ok(queues)) => {
                for DeadLetterQueue { queue, open, .. } in queues {
                    let bound = if is_bounded { before.get(&queue) } else { Some(open.end) };
                    let end = bound.unwrap_or(0).min(open.end);
                    count.open += console.resent.count_not_resent(&queue, open.start..end);
                    count.before.set(&queue, end);
                }
            }
            Some(Err(error)) if !error.is_unavailable() => return Err(error.into()),
            _ => count.late.record_missing(&broker),
        }
    }
    Ok(count)
}
