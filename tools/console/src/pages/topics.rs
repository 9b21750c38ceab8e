//! The list of topics: filtered and cut here, so that a page with ten thousand topics is no larger than any other.

use std::collections::BTreeSet;
use std::sync::Arc;

use admin::overlap::ask_all;
use admin::topics;
use protocol::body::{TopicConfig, TopicStatsTable};
use protocol::topic::MESSAGE_TYPE;
use protocol::{perm, topic};
use serde::Serialize;

use crate::answers::Late;
use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::directory::Known;
use crate::pages::sorting::{Key, sort};
use crate::pages::{Rows, part_of};
use crate::watch::Statistics;

/// What a topic is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    /// Made by and for applications.
    Own,
    Retry,
    Dead,
    System,
}

impl Kind {
    /// `own_names` are those of clusters and brokers, which have a topic each.
    pub fn of(name: &str, own_names: &BTreeSet<String>) -> Self {
        match name {
            _ if own_names.contains(name.trim_end_matches(&format!("_{}", topic::REPLY_SUFFIX))) => {
                Self::System
            }
            _ if topic::is_retry(name) => Self::Retry,
            _ if topic::is_dlq(name) => Self::Dead,
            _ if topic::is_system(name) => Self::System,
            _ => Self::Own,
        }
    }
}

/// One line of the list.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    name: String,
    kind: Kind,
    /// `NORMAL`, `FIFO`, `DELAY`, `TRANSACTION`, or empty when none was chosen.
    message_type: String,
    read_queues: i32,
    write_queues: i32,
    perm: String,
    brokers: Vec<String>,
    /// Whether these differ in their queues or type. The values above are those of the first.
    is_mixed: bool,
    /// Messages in its queues; `None` if no broker answered.
    kept: Option<i64>,
    /// Messages in a second.
    rate: f64,
    /// When the last message was stored.
    last: i64,
}

pub(super) async fn show(console: &Console, values: &QueryString) -> Result<Rows<Row>, ConsoleError> {
    let list = console.directory.topics(&console.session).await?;
    let names = own_names(console);
    let mut found: Vec<_> = list.all.iter().filter(|topic| is_asked(&topic.name, &names, values)).collect();
    sort(&mut found, values, |topic, column| {
        key(topic, console.watched.topics.statistics(&topic.name), column)
    });
    let mut part = part_of(found, values)?;
    part.late = list.late.clone();
    let mut rows = ask_all(part.rows.into_iter().cloned(), |topic| with_statistics(console, topic)).await;
    // The last poll has chosen the rows, and their statistics are newer.
    sort(&mut rows, values, |(topic, statistics, _), column| key(topic, *statistics, column));
    let rows = rows.into_iter().map(|(topic, statistics, late)| {
        part.late.extend(&late);
        row(topic, statistics, &names)
    });
    Ok(Rows { rows: rows.collect(), total: part.total, late: part.late })
}

fn key(topic: &Known<TopicConfig>, statistics: Option<Statistics>, column: &str) -> Key {
    match column {
        "queues" => Key::number(topic.config().write_queue_nums),
        "type" => Key::text(topic.config().attributes.get(MESSAGE_TYPE).map_or("", String::as_str)),
        "brokers" => Key::number(topic.at.len()),
        _ => Key::of_topic(&topic.name, statistics, column),
    }
}

/// The names of clusters and brokers.
pub(super) fn own_names(console: &Console) -> BTreeSet<String> {
    let view = console.watched.cluster.read().clone();
    view.brokers.iter().flat_map(|broker| [broker.cluster.clone(), broker.name.clone()]).collect()
}

/// Whether the topic has the wanted kind, and the wanted part in its name, in upper or lower case.
fn is_asked(name: &str, own_names: &BTreeSet<String>, values: &QueryString) -> bool {
    let kind = match values.text("kind") {
        Some("all") => None,
        Some("retry") => Some(Kind::Retry),
        Some("dead") => Some(Kind::Dead),
        Some("system") => Some(Kind::System),
        _ => Some(Kind::Own),
    };
    kind.is_none_or(|kind| kind == Kind::of(name, own_names)) && contains(name, values.text("text"))
}

/// Whether a name has a part, whatever the case.
pub(super) fn contains(name: &str, part: Option<&str>) -> bool {
    part.is_none_or(|part| name.to_lowercase().contains(&part.trim().to_lowercase()))
}

/// A topic with its statistics as they are now; `None` if no broker answered.
async fn with_statistics(
    console: &Console,
    topic: Known<TopicConfig>,
) -> (Known<TopicConfig>, Option<Statistics>, Late) {
    let brokers: Vec<String> = topic.at.keys().cloned().collect();
    let (stats, late) = stats_of(console, &topic.name, &brokers).await;
    let statistics = statistics(console, &topic.name, &stats);
    (topic, statistics, late)
}

/// The sum of the brokers' answers. The rate is that of the topic's chart, once it has one.
pub(super) fn statistics(
    console: &Console,
    topic: &str,
    stats: &[(String, Arc<TopicStatsTable>)],
) -> Option<Statistics> {
    let sum = stats.iter().map(|(_, stats)| Statistics::of(stats)).reduce(Statistics::and)?;
    Some(Statistics { rate: console.watched.topics.statistics(topic).unwrap_or(sum).rate, ..sum })
}

fn row(topic: Known<TopicConfig>, statistics: Option<Statistics>, own_names: &BTreeSet<String>) -> Row {
    let (config, Statistics { rate, last, .. }) = (topic.config(), statistics.unwrap_or_default());
    let shown = |one: &TopicConfig| {
        (one.read_queue_nums, one.write_queue_nums, one.attributes.get(MESSAGE_TYPE).cloned())
    };
    Row {
        is_mixed: topic.at.values().any(|one| shown(one) != shown(config)),
        kind: Kind::of(&topic.name, own_names),
        message_type: config.attributes.get(MESSAGE_TYPE).cloned().unwrap_or_default(),
        read_queues: config.read_queue_nums,
        write_queues: config.write_queue_nums,
        perm: perm::text(config.perm),
        brokers: topic.at.keys().cloned().collect(),
        name: topic.name,
        kept: statistics.map(|statistics| statistics.kept),
        rate,
        last,
    }
}

/// The offsets of a topic at each of these brokers that has it, and the brokers whose offsets are old or missing.
pub(super) async fn stats_of(
    console: &Console,
    topic: &str,
    brokers: &[String],
) -> (Vec<(String, Arc<TopicStatsTable>)>, Late) {
    let masters = console.directory.masters(&console.session).await.unwrap_or_default();
    let asked = Vec::from_iter(brokers.iter().map(|broker| {
        let asked = masters.get(broker).map(|address| topics::stats_at(&console.session, address, topic));
        (broker.clone(), asked)
    }));
    let mut late = Late::default();
    // A broker without this topic refuses the request.
    let found = console.answers.topics.ask_each(topic, asked, &mut late).await;
    (found, late)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_shows_applications_topics_unless_asked_for_others() {
        let own_names = ["broker-a".to_owned()].into();
        let is_asked = |name, query| is_asked(name, &own_names, &QueryString::parse(query));
        assert!(!is_asked("broker-a", "") && !is_asked("broker-a_REPLY_TOPIC", ""));
        assert!(is_asked("Orders", "") && is_asked("Orders", "text=ORD") && !is_asked("Orders", "text=x"));
        assert!(
            !is_asked("%RETRY%g", "")
                && is_asked("%RETRY%g", "kind=retry")
                && is_asked("%RETRY%g", "kind=all")
        );
        assert!(!is_asked("SCHEDULE_TOPIC_XXXX", "") && is_asked("SCHEDULE_TOPIC_XXXX", "kind=system"));
    }
}
