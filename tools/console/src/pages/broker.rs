//! The page of one broker name: its processes, traffic, events and topics.

use std::collections::BTreeMap;

use admin::console_users::ConsoleRole;
use admin::inventory::{TopicKind, TopicStatistics};
use serde::Serialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::monitor::{BrokerEvent, BrokerView, ChartPoint, PageFindings};
use crate::pages::overview::{TieredProcess, group_addresses, tiered, topic_count};
use crate::pages::sorting::{SortKey, sort};
use crate::pages::topics::cluster_and_broker_names;
use crate::pages::{PagedRows, paginate};

#[derive(Debug, Serialize)]
pub(super) struct BrokerPage {
    broker: BrokerView,
    #[serde(flatten)]
    findings: PageFindings,
    events: Vec<BrokerEvent>,
    /// Messages in and out per second, for the last 15 minutes.
    recent: Vec<ChartPoint>,
    day: Vec<ChartPoint>,
    /// The processes with tiered storage.
    tiered: Vec<TieredProcess>,
    /// The address that leads to any replica of a Raft group, by broker name.
    group_addresses: BTreeMap<String, String>,
    /// The applications' topics, without system, retry and dead-letter topics.
    #[serde(flatten)]
    topics: PagedRows<TopicRow>,
}

/// A topic, with its statistics at this broker if these are known.
#[derive(Debug, Serialize)]
struct TopicRow {
    name: String,
    #[serde(flatten)]
    statistics: Option<TopicStatistics>,
}

pub(super) async fn show(
    console: &Console,
    role: ConsoleRole,
    query: &QueryString,
) -> Result<BrokerPage, ConsoleError> {
    let (name, monitor) = (query.require("name")?, &console.monitor);
    let cluster = monitor.current_cluster()?;
    let unknown = || ConsoleError::NotFound { what: "broker", name: name.to_owned() };
    let broker = cluster.brokers.iter().find(|broker| broker.name == name).ok_or_else(unknown)?.clone();
    let (_, late) = topic_count(console, &cluster).await;
    let names = cluster_and_broker_names(console);
    let topics = monitor
        .topics
        .topics_of_broker(name)
        .into_iter()
        .filter(|(name, _)| TopicKind::classify(name, &names) == TopicKind::Application);
    let mut topics: Vec<TopicRow> = topics.map(|(name, statistics)| TopicRow { name, statistics }).collect();
    sort(&mut topics, query, |topic, column| SortKey::for_topic(&topic.name, topic.statistics, column));
    let series = monitor.traffic.lock().get(name).cloned().unwrap_or_default();
    let checkup = monitor.checkup.read().clone();
    let mut events = monitor.events.lock().latest();
    events.retain(|event| event.broker == name);
    Ok(BrokerPage {
        broker,
        findings: checkup.map(|checkup| checkup.for_broker(name, role)).unwrap_or_default(),
        events,
        recent: series.fine_points(),
        day: series.day(),
        tiered: tiered(console).into_iter().filter(|process| process.broker == name).collect(),
        group_addresses: group_addresses(console),
        topics: PagedRows { late, ..paginate(topics, query)? },
    })
}
