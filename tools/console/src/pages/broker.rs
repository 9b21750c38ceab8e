//! One broker name: its processes, its traffic, its events and its topics.

use std::collections::BTreeMap;

use admin::console_users::Role;
use serde::Serialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::overview::{TieredProcess, group_addresses, tiered, topic_count};
use crate::pages::sorting::{Key, sort};
use crate::pages::topics::{Kind, own_names};
use crate::pages::{Rows, part_of};
use crate::watch::{BrokerView, Event, Findings, Point, Statistics};

#[derive(Debug, Serialize)]
pub(super) struct Broker {
    broker: BrokerView,
    #[serde(flatten)]
    findings: Findings,
    events: Vec<Event>,
    /// Messages a second in and out: the last quarter of an hour, and the last day.
    recent: Vec<Point>,
    day: Vec<Point>,
    tiered: Vec<TieredProcess>,
    group_addresses: BTreeMap<String, String>,
    /// The applications' topics.
    #[serde(flatten)]
    topics: Rows<Topic>,
}

/// A topic, with its statistics at this broker if these are known.
#[derive(Debug, Serialize)]
struct Topic {
    name: String,
    #[serde(flatten)]
    statistics: Option<Statistics>,
}

pub(super) async fn show(
    console: &Console,
    role: Role,
    values: &QueryString,
) -> Result<Broker, ConsoleError> {
    let (name, watched) = (values.need("name")?, &console.watched);
    let cluster = watched.current_cluster()?;
    let unknown = || ConsoleError::Unknown { what: "broker", name: name.to_owned() };
    let broker = cluster.brokers.iter().find(|broker| broker.name == name).ok_or_else(unknown)?.clone();
    let (_, late) = topic_count(console, &cluster).await;
    let names = own_names(console);
    let topics = watched.topics.at(name).into_iter().filter(|(name, _)| Kind::of(name, &names) == Kind::Own);
    let mut topics: Vec<Topic> = topics.map(|(name, statistics)| Topic { name, statistics }).collect();
    sort(&mut topics, values, |topic, column| Key::of_topic(&topic.name, topic.statistics, column));
    let series = watched.traffic.lock().get(name).cloned().unwrap_or_default();
    let checkup = watched.checkup.read().clone();
    let mut events = watched.events.lock().latest();
    events.retain(|event| event.broker == name);
    Ok(Broker {
        broker,
        findings: checkup.map(|checkup| checkup.of_broker(name, role)).unwrap_or_default(),
        events,
        recent: series.fine(),
        day: series.day(),
        tiered: tiered(console).into_iter().filter(|process| process.broker == name).collect(),
        group_addresses: group_addresses(console),
        topics: Rows { late, ..part_of(topics, values)? },
    })
}
