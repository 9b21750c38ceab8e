//! The groups that have dead letters, and the numbers of the open ones. `dead_letter_changes` resends and dismisses them.

use std::sync::Arc;

use admin::dead_letters::{self, DeadLetters};
use admin::overlap::ask_all;
use protocol::body::TopicStatsTable;
use protocol::topic;
use serde::Serialize;

use crate::answers::Late;
use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::ranges::Cursor;
use crate::pages::sorting::{Key, sort};
use crate::pages::topics::{contains, statistics, stats_of};
use crate::pages::{Rows, all_brokers, down_brokers, part_of};

/// A group with dead letters.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    group: String,
    topic: String,
    count: i64,
    /// Those of them that are neither resent nor dismissed.
    open: i64,
    /// When the last message became a dead letter.
    last: i64,
}

pub(super) async fn groups(console: &Console, values: &QueryString) -> Result<Rows<Row>, ConsoleError> {
    let list = console.directory.topics(&console.session).await?;
    let is_asked = |name: &str| topic::is_dlq(name) && contains(name, values.text("text"));
    let mut found: Vec<_> = list.all.iter().filter(|topic| is_asked(&topic.name)).collect();
    sort(&mut found, values, |topic, column| {
        Key::of_topic(&topic.name, console.watched.topics.statistics(&topic.name), column)
    });
    let mut part = part_of(found, values)?;
    part.late = list.late.clone();
    part.late.extend(&Late::missing(&down_brokers(console).await));
    let rows = ask_all(part.rows.into_iter().cloned(), |topic| async move {
        let brokers: Vec<String> = topic.at.into_keys().collect();
        let (stats, late) = stats_of(console, &topic.name, &brokers).await;
        let statistics = statistics(console, &topic.name, &stats);
        let open = count_open(console, &stats, &late).await;
        (topic.name, statistics, open, late)
    });
    let mut rows = rows.await;
    sort(&mut rows, values, |(name, statistics, ..), column| Key::of_topic(name, *statistics, column));
    let rows = rows.into_iter().map(|(name, statistics, open, late)| {
        part.late.extend(&late);
        let (group, statistics) =
            (name.trim_start_matches(topic::DLQ_PREFIX).to_owned(), statistics.unwrap_or_default());
        Row { group, topic: name, count: statistics.kept, open, last: statistics.last }
    });
    Ok(Rows { rows: rows.collect(), total: part.total, late: part.late })
}

/// The number of open dead letters in these queues. If a broker does not tell its position, all of its dead letters count.
pub(super) async fn count_open(
    console: &Console,
    stats: &[(String, Arc<TopicStatsTable>)],
    late: &Late,
) -> i64 {
    let masters = console.directory.masters(&console.session).await.unwrap_or_default();
    let mut open = 0;
    for (broker, stats) in stats {
        for (queue, kept) in &stats.offset_table {
            let position = match masters.get(broker).filter(|_| !late.has(broker)) {
                Some(address) => dead_letters::position(&console.session, address, queue).await.unwrap_or(0),
                None => 0,
            };
            open += console.resent.count_unsent(queue, position.max(kept.min_offset)..kept.max_offset);
        }
    }
    open
}

/// What a dialog says before it resends or dismisses dead letters.
#[derive(Debug, Default, Serialize)]
pub(super) struct OpenCount {
    /// The dead letters that are neither resent nor dismissed.
    open: i64,
    /// The offsets before which they were counted. The dialog's change ends there, so that it covers what was shown.
    before: Cursor,
    /// The broker names that are not counted.
    late: Late,
}

/// Counts the open dead letters of a `group`: all, or those `before` an offset in some of its queues.
pub(super) async fn count(console: &Console, values: &QueryString) -> Result<OpenCount, ConsoleError> {
    let (group, before) = (values.need("group")?, Cursor::of(values, "before")?);
    let is_bounded = values.text("before").is_some();
    let mut brokers = all_brokers(console, &*console.directory.latest_masters(&console.session).await?);
    brokers.retain(|broker, _| !is_bounded || before.brokers().any(|named| named == broker));
    let responses = ask_all(brokers, |(broker, master)| async move {
        let Some(address) = master else { return (broker, None) };
        (broker, Some(DeadLetters::at(&console.session, &address, group).await))
    });
    let mut count = OpenCount::default();
    for (broker, response) in responses.await {
        match response {
            Some(Ok(queues)) => {
                for DeadLetters { queue, open, .. } in queues {
                    let bound = if is_bounded { before.get(&queue) } else { Some(open.end) };
                    let end = bound.unwrap_or(0).min(open.end);
                    count.open += console.resent.count_unsent(&queue, open.start..end);
                    count.before.set(&queue, end);
                }
            }
            Some(Err(error)) if !error.is_silence() => return Err(error.into()),
            _ => count.late.note(&broker, 0),
        }
    }
    Ok(count)
}
