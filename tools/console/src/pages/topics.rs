//! The list of topics. It is filtered and paged on the server, so that ten thousand topics do not enlarge the response.

use std::collections::BTreeSet;
use std::sync::Arc;

use admin::concurrency::call_all;
use admin::inventory::{Resource, TopicKind, TopicStatistics};
use admin::topics;
use protocol::body::{TopicConfig, TopicStatsTable};
use protocol::perm;
use protocol::topic::MESSAGE_TYPE;
use serde::Serialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::sorting::{SortKey, sort};
use crate::pages::{PagedRows, paginate};
use crate::response_cache::BrokerDataGaps;

#[derive(Debug, Serialize)]
pub(super) struct TopicRow {
    name: String,
    kind: TopicKind,
    /// `NORMAL`, `FIFO`, `DELAY`, `TRANSACTION`, or empty when none was chosen.
    message_type: String,
    read_queues: i32,
    write_queues: i32,
    perm: String,
    brokers: Vec<String>,
    /// Whether the brokers differ in queue counts or message type. The fields above are the first broker's.
    is_mixed: bool,
    /// `None` if no broker responded.
    #[serde(rename = "kept")]
    message_count: Option<i64>,
    /// Messages stored per second.
    rate: f64,
    /// When the last message was stored.
    last: i64,
}

pub(super) async fn show(
    console: &Console,
    query: &QueryString,
) -> Result<PagedRows<TopicRow>, ConsoleError> {
    let list = console.metadata.topics(&console.session).await?;
    let names = cluster_and_broker_names(console);
    let mut found: Vec<_> =
        list.all.iter().filter(|topic| matches_query(&topic.name, &names, query)).collect();
    sort(&mut found, query, |topic, column| {
        key(topic, console.monitor.topics.statistics(&topic.name), column)
    });
    let mut part = paginate(found, query)?;
    part.late = list.late.clone();
    let mut rows = call_all(part.rows.into_iter().cloned(), |topic| with_statistics(console, topic)).await;
    // The rows were selected by polled statistics, so sort them again by the fresh ones.
    sort(&mut rows, query, |(topic, statistics, _), column| key(topic, *statistics, column));
    let rows = rows.into_iter().map(|(topic, statistics, late)| {
        part.late.extend(&late);
        row(topic, statistics, &names)
    });
    Ok(PagedRows { rows: rows.collect(), total: part.total, late: part.late })
}

fn key(topic: &Resource<TopicConfig>, statistics: Option<TopicStatistics>, column: &str) -> SortKey {
    match column {
        "queues" => SortKey::number(topic.config().write_queue_nums),
        "type" => SortKey::text(topic.config().attributes.get(MESSAGE_TYPE).map_or("", String::as_str)),
        "brokers" => SortKey::number(topic.configs.len()),
        _ => SortKey::for_topic(&topic.name, statistics, column),
    }
}

/// The names of clusters and brokers.
pub(super) fn cluster_and_broker_names(console: &Console) -> BTreeSet<String> {
    let view = console.monitor.cluster.read().clone();
    view.brokers.iter().flat_map(|broker| [broker.cluster.clone(), broker.name.clone()]).collect()
}

/// Whether the topic has the requested `kind`, and its name contains `text`, ignoring case.
fn matches_query(name: &str, cluster_and_broker_names: &BTreeSet<String>, query: &QueryString) -> bool {
    let kind = match query.text("kind") {
        Some("all") => None,
        Some("retry") => Some(TopicKind::Retry),
        Some("dead") => Some(TopicKind::Dead),
        Some("system") => Some(TopicKind::System),
        _ => Some(TopicKind::Application),
    };
    kind.is_none_or(|kind| kind == TopicKind::classify(name, cluster_and_broker_names))
        && contains_ignore_case(name, query.text("text"))
}

/// True if `part` is `None`.
pub(super) fn contains_ignore_case(name: &str, part: Option<&str>) -> bool {
    part.is_none_or(|part| name.to_lowercase().contains(&part.trim().to_lowercase()))
}

/// Fetches a topic's current statistics; `None` if no broker responded.
async fn with_statistics(
    console: &Console,
    topic: Resource<TopicConfig>,
) -> (Resource<TopicConfig>, Option<TopicStatistics>, BrokerDataGaps) {
    let brokers: Vec<String> = topic.configs.keys().cloned().collect();
    let (stats, late) = fetch_topic_stats(console, &topic.name, &brokers).await;
    let statistics = statistics(console, &topic.name, &stats);
    (topic, statistics, late)
}

/// Sums the brokers' responses. Uses the polled rate if there is one, to match the topic's chart.
pub(super) fn statistics(
    console: &Console,
    topic: &str,
    stats: &[(String, Arc<TopicStatsTable>)],
) -> Option<TopicStatistics> {
    let sum =
        stats.iter().map(|(_, stats)| TopicStatistics::from_table(stats)).reduce(TopicStatistics::merge)?;
    Some(TopicStatistics { rate: console.monitor.topics.statistics(topic).unwrap_or(sum).rate, ..sum })
}

fn row(
    topic: Resource<TopicConfig>,
    statistics: Option<TopicStatistics>,
    cluster_and_broker_names: &BTreeSet<String>,
) -> TopicRow {
    let (config, TopicStatistics { rate, last, .. }) = (topic.config(), statistics.unwrap_or_default());
    let shown = |one: &TopicConfig| {
        (one.read_queue_nums, one.write_queue_nums, one.attributes.get(MESSAGE_TYPE).cloned())
    };
    TopicRow {
        is_mixed: topic.configs.values().any(|one| shown(one) != shown(config)),
        kind: TopicKind::classify(&topic.name, cluster_and_broker_names),
        message_type: config.attributes.get(MESSAGE_TYPE).cloned().unwrap_or_default(),
        read_queues: config.read_queue_nums,
        write_queues: config.write_queue_nums,
        perm: perm::text(config.perm),
        brokers: topic.configs.keys().cloned().collect(),
        name: topic.name,
        message_count: statistics.map(|statistics| statistics.message_count),
        rate,
        last,
    }
}

/// A topic's offsets at each of `brokers` that has it, and the brokers whose offsets are stale or missing.
pub(super) async fn fetch_topic_stats(
    console: &Console,
    topic: &str,
    brokers: &[String],
) -> (Vec<(String, Arc<TopicStatsTable>)>, BrokerDataGaps) {
    let masters = console.metadata.masters(&console.session).await.unwrap_or_default();
    let request = Vec::from_iter(brokers.iter().map(|broker| {
        let request =
            masters.get(broker).map(|address| topics::stats_at_broker(&console.session, address, topic));
        (broker.clone(), request)
    }));
    let mut late = BrokerDataGaps::default();
    // A broker without this topic refuses the request.
    let found = console.responses.topics.fetch_all(topic, request, &mut late).await;
    (found, late)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_shows_application_topics_unless_others_are_requested() {
        let cluster_and_broker_names = ["broker-a".to_owned()].into();
        let matches_query =
            |name, query| matches_query(name, &cluster_and_broker_names, &QueryString::parse(query));
        assert!(!matches_query("broker-a", "") && !matches_query("broker-a_REPLY_TOPIC", ""));
        assert!(
            matches_query("Orders", "")
                && matches_query("Orders", "text=ORD")
                && !matches_query("Orders", "text=x")
        );
        assert!(
            !matches_query("%RETRY%g", "")
                && matches_query("%RETRY%g", "kind=retry")
                && matches_query("%RETRY%g", "kind=all")
        );
        assert!(
            !matches_query("SCHEDULE_TOPIC_XXXX", "") && matches_query("SCHEDULE_TOPIC_XXXX", "kind=system")
        );
    }
}
