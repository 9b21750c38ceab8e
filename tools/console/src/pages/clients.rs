//! The connected clients of the whole cluster: consumers by group, and producers.

use std::collections::{BTreeMap, BTreeSet};

use admin::overlap::ask_all;
use protocol::body::{ProducerInfo, ProducerTableInfo};
use protocol::{RemotingCommand, RequestCode};
use serde::Serialize;

use crate::answers::{Late, is_silence};
use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::members::{self, Members};
use crate::pages::sorting::{Key, sort};
use crate::pages::topics::contains;
use crate::pages::{Rows, all_brokers, part_of};
use crate::watch::is_system_group;

/// The group of the producer inside each remoting client. Source: RocketMQ `MixAll.CLIENT_INNER_PRODUCER_GROUP`.
const INNER_PRODUCER: &str = "CLIENT_INNER_PRODUCER";

/// A group that has members.
#[derive(Debug, Serialize)]
pub(super) struct Consumers {
    name: String,
    #[serde(flatten)]
    members: Members,
}

/// The groups that may have members: all but those that had none at the last poll.
pub(super) async fn consumers(
    console: &Console,
    values: &QueryString,
) -> Result<Rows<Consumers>, ConsoleError> {
    let list = console.directory.groups(&console.session).await?;
    let mut late = list.late.clone();
    let brokers = &all_brokers(console, &*console.directory.masters(&console.session).await?);
    let is_offline =
        |name: &str| console.watched.groups.sketch(name).is_some_and(|(view, _)| view.members == Some(0));
    let is_asked =
        |name: &String| !is_system_group(name) && contains(name, values.text("text")) && !is_offline(name);
    let names = list.all.iter().map(|group| group.name.clone()).filter(is_asked);
    let part = part_of(names.collect(), values)?;
    let rows = ask_all(part.rows, |name: String| async move {
        let mut late = Late::default();
        (Consumers { members: members::of(console, &name, brokers, &mut late).await, name }, late)
    });
    let (rows, all_late): (Vec<Consumers>, Vec<Late>) = rows.await.into_iter().unzip();
    all_late.iter().for_each(|one| late.extend(one));
    Ok(Rows { total: part.total, rows, late })
}

/// One client that produces.
#[derive(Debug, Serialize)]
pub(super) struct Producer {
    id: String,
    address: String,
    language: String,
    /// The version of its library; brokers list it only for remoting clients.
    library: Option<String>,
    is_grpc: bool,
    /// Its producer groups. A gRPC client has none, and is listed under its topics.
    groups: BTreeSet<String>,
    brokers: BTreeSet<String>,
    /// The time of its last heartbeat.
    seen: i64,
}

impl Producer {
    fn new(info: &ProducerInfo) -> Self {
        let is_grpc = members::is_grpc(&info.client_id);
        Self {
            id: info.client_id.clone(),
            address: info.remote_ip.trim_start_matches('/').to_owned(),
            language: format!("{:?}", info.language),
            library: (!is_grpc).then(|| members::library(info.version)),
            is_grpc,
            groups: BTreeSet::new(),
            brokers: BTreeSet::new(),
            seen: 0,
        }
    }
}

/// The producers of all brokers, each once.
pub(super) async fn producers(
    console: &Console,
    values: &QueryString,
) -> Result<Rows<Producer>, ConsoleError> {
    let brokers = all_brokers(console, &*console.directory.masters(&console.session).await?);
    let answers = ask_all(brokers, |(broker, address)| async move {
        let (request, mut late) =
            (RemotingCommand::request(RequestCode::GetAllProducerInfo), Late::default());
        let asked =
            address.as_ref().map(|address| console.session.body_of::<ProducerTableInfo>(address, request));
        let table = console.answers.producers.ask(&broker, "", asked, &mut late).await;
        table
            .as_ref()
            .err()
            .filter(|error| !is_silence(error))
            .iter()
            .for_each(|error| late.refuse(&broker, error));
        (broker, table.unwrap_or_default(), late)
    });
    let (mut all, mut late) = (BTreeMap::<String, Producer>::new(), Late::default());
    for (broker, table, missing) in answers.await {
        late.extend(&missing);
        for (group, infos) in table.data.iter().filter(|(group, _)| *group != INNER_PRODUCER) {
            for info in infos {
                let producer = all.entry(info.client_id.clone()).or_insert_with(|| Producer::new(info));
                producer.groups.insert(group.clone());
                producer.brokers.insert(broker.clone());
                producer.seen = producer.seen.max(info.last_update_timestamp);
            }
        }
    }
    let is_asked = |producer: &Producer| {
        let mut names = [&producer.id, &producer.address].into_iter().chain(&producer.groups);
        names.any(|name| contains(name, values.text("text")))
    };
    let mut found: Vec<Producer> = all.into_values().filter(is_asked).collect();
    sort(&mut found, values, |producer, column| match column {
        "groups" => Key::text(producer.groups.first().map_or("", String::as_str)),
        "address" => Key::text(&producer.address),
        "library" => Key::text(&format!("{} {:?}", producer.language, producer.library)),
        "seen" => Key::number(producer.seen),
        _ => Key::text(&producer.id),
    });
    Ok(Rows { late, ..part_of(found, values)? })
}
