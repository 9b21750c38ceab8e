//! The requests of each page and their answers, as JSON. `show` never changes anything, and every change goes through `change`.

mod broker;
mod changes;
mod clients;
mod configuration;
mod creation;
mod dead_letter_changes;
mod dead_letters;
mod defaults;
mod delayed;
mod directory;
mod download;
mod group;
mod groups;
mod key_query;
mod leader;
mod listing;
mod lite;
mod members;
mod message_view;
mod messages;
mod overview;
mod passwords;
mod permission_changes;
mod ranges;
mod resent;
mod reset;
mod sending;
mod sorting;
mod topic;
mod topic_size;
mod topics;
mod user_changes;
mod users;

use std::collections::BTreeMap;
use std::sync::Arc;

use admin::change::{Change, Mode};
use admin::console_users::Role;
use admin::doctor::Scope;
use protocol::ResponseCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use configuration::BrokerSettings;
pub(crate) use directory::Directory;
pub(crate) use listing::Readers;
pub(crate) use resent::Resent;

use crate::answers::Late;
use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::pages::directory::Masters;
use crate::watch::{Findings, now_ms};

/// Rows of a table in one answer at most.
const ROWS_MAX: usize = 200;
/// Rows in one answer if the page does not name a number.
const ROWS: usize = 50;

/// The requests whose answers have no body or property of a message. Every other one is closed to observers, and is in the audit log.
pub(crate) const FOR_OBSERVERS: [&str; 11] = [
    "overview",
    "broker",
    "topics",
    "topic",
    "topic-size",
    "groups",
    "group",
    "lite",
    "dead-letters",
    "consumers",
    "producers",
];

/// The requests whose answers have findings, the poll of the brokers, or the polled members of groups.
const POLLED: [&str; 7] = ["overview", "broker", "topic", "groups", "group", "consumers", "configuration"];

/// Answers a page's request to read. The caller has checked that the role may make it.
pub(crate) async fn show(
    console: &Arc<Console>,
    role: Role,
    what: &str,
    values: &QueryString,
) -> Result<Vec<u8>, ConsoleError> {
    console.watched.note_asked(now_ms());
    if POLLED.contains(&what) {
        console.watched.catch_up().await;
    }
    let error = match (page(console, role, what, values).await, values.text("topic")) {
        (Ok(page), _) => return Ok(page),
        (Err(ConsoleError::Admin(error)), Some(topic)) if error.is(ResponseCode::TopicNotExist) => {
            ConsoleError::Unknown { what: "topic", name: topic.to_owned() }
        }
        (Err(error), _) => with_broker_name(console, error),
    };
    Err(unless_unlisted(console, error).await)
}

/// Adds the broker name to a network error that has the address of one of its replicas.
fn with_broker_name(console: &Console, error: ConsoleError) -> ConsoleError {
    let ConsoleError::Admin(error) = error else { return error };
    let (cluster, text) = (console.watched.cluster.read().clone(), error.to_string());
    let is_named = |address: &str| text.split(' ').any(|word| word.trim_end_matches(':') == address);
    let broker =
        cluster.brokers.iter().find(|broker| broker.replicas.iter().any(|one| is_named(&one.address)));
    match broker {
        Some(broker) => ConsoleError::at(&broker.name, error),
        None => ConsoleError::Admin(error),
    }
}

/// Replaces the error that a topic or consumer group does not exist, if a broker name that may have it has not sent its list.
async fn unless_unlisted(console: &Console, error: ConsoleError) -> ConsoleError {
    let ConsoleError::Unknown { what: what @ ("topic" | "LITE topic" | "group"), name } = error else {
        return error;
    };
    let (directory, session) = (&console.directory, &console.session);
    let late = match what {
        "group" => directory.groups(session).await.map(|list| list.late.clone()),
        _ => directory.topics(session).await.map(|list| list.late.clone()),
    };
    let mut late = late.unwrap_or_default();
    late.extend(&Late::missing(&down_brokers(console).await));
    match late.unresponsive() {
        down if down.is_empty() => ConsoleError::Unknown { what, name },
        down => ConsoleError::Unlocated { what, name, down },
    }
}

async fn page(
    console: &Arc<Console>,
    role: Role,
    what: &str,
    values: &QueryString,
) -> Result<Vec<u8>, ConsoleError> {
    match what {
        "overview" => of_all_brokers(console, overview::show(console, role).await?).await,
        "broker" => of_all_brokers(console, broker::show(console, role, values).await?).await,
        "topics" => of_all_brokers(console, topics::show(console, values).await?).await,
        "topic" => {
            let name = values.need("name")?;
            diagnosed(
                console,
                role,
                topic::show(console, name).await?,
                Scope { topic: Some(name), group: None },
            )
            .await
        }
        "topic-size" => json(&topic_size::show(console, values.need("name")?).await?),
        "groups" => of_all_brokers(console, groups::show(console, role, values).await?).await,
        "group" => {
            let name = values.need("name")?;
            diagnosed(
                console,
                role,
                group::show(console, name).await?,
                Scope { topic: None, group: Some(name) },
            )
            .await
        }
        "reset" => json(&reset::preview(console, values).await?),
        "messages" => json(&messages::find(console, values).await?.rows),
        "search" => json(&messages::find(console, values).await?),
        "message" => json(&messages::show(console, values).await?),
        "content" => json(&messages::content(console, values).await?),
        "download" => json(&download::part(console, values).await?),
        "delayed" => of_all_brokers(console, delayed::list(console, values).await?).await,
        "lite" => of_all_brokers(console, lite::show(console, values).await?).await,
        "dead-letters" => json(&dead_letters::groups(console, values).await?),
        "open-dead-letters" => json(&dead_letters::count(console, values).await?),
        "consumers" => of_all_brokers(console, clients::consumers(console, values).await?).await,
        "producers" => json(&clients::producers(console, values).await?),
        "users" => json(&users::list(console, values).await?),
        "user" => json(&users::show(console, values.need("name")?).await?),
        "configuration" => json(&configuration::show(console, role).await?),
        _ => Err(ConsoleError::NoSuchPath { path: what.to_owned() }),
    }
}

/// Carries out a change. The caller has checked that the user may change things.
pub(crate) async fn change(
    console: &Arc<Console>,
    order: &str,
    body: &[u8],
) -> Result<Vec<u8>, ConsoleError> {
    let answer = carry_out(console, order, body).await;
    // The next request shows what was just created or deleted, also by a change that reached only some brokers.
    console.directory.forget().await;
    answer.map_err(|error| with_broker_name(console, error))
}

async fn carry_out(console: &Arc<Console>, order: &str, body: &[u8]) -> Result<Vec<u8>, ConsoleError> {
    match order {
        "reset" => json(&reset::reset(console, read(body)?).await?),
        "send" => json(&sending::send(console, read(body)?).await?),
        "redeliver" => json(&sending::redeliver(console, read(body)?).await?),
        "dead-letters/send-again" => json(&dead_letter_changes::send_again(console, read(body)?).await?),
        "dead-letters/dismiss" => json(&dead_letter_changes::dismiss(console, read(body)?).await?),
        "leader" => json(&leader::transfer(console, read(body)?).await?),
        _ => {
            let change = resource_change(console, order, body).await?;
            json(&changes::apply(console, change, read(body)?).await?)
        }
    }
}

/// The change of a topic, consumer group, user or permission that a request describes.
async fn resource_change(console: &Console, order: &str, body: &[u8]) -> Result<Change, ConsoleError> {
    Ok(match order {
        "topic/create" => topic::change(read(body)?, Mode::Create),
        "topic" => topic::change(read(body)?, Mode::Update),
        "topic/delete" => topic::deletion(read(body)?),
        "group/create" => group::change(read(body)?, Mode::Create),
        "group" => group::change(read(body)?, Mode::Update),
        "group/delete" => group::deletion(read(body)?),
        "user/create" => user_changes::creation(read(body)?)?,
        "user" => user_changes::update(console, read(body)?).await?,
        "user/drop-former-password" => user_changes::former_password_drop(console, read(body)?)?,
        "user/delete" => user_changes::deletion(console, read(body)?).await?,
        "permission/create" => permission_changes::creation(console, read(body)?).await?,
        "permission" => permission_changes::update(console, read(body)?).await?,
        "permission/delete" => permission_changes::deletion(read(body)?),
        _ => return Err(ConsoleError::NoSuchPath { path: order.to_owned() }),
    })
}

/// A page as JSON, with the findings that concern it.
async fn diagnosed(
    console: &Console,
    role: Role,
    page: impl Serialize,
    scope: Scope<'_>,
) -> Result<Vec<u8>, ConsoleError> {
    #[derive(Serialize)]
    struct Diagnosed<T> {
        #[serde(flatten)]
        page: T,
        #[serde(flatten)]
        findings: Findings,
    }
    of_all_brokers(console, Diagnosed { page, findings: console.watched.findings_of(scope, role) }).await
}

/// A page as JSON, with the broker names that are down. No server knows what these would add to it, so the browser says that their
/// data are missing, unless the page's `late` says more.
async fn of_all_brokers(console: &Console, page: impl Serialize) -> Result<Vec<u8>, ConsoleError> {
    #[derive(Serialize)]
    struct WithDown<T> {
        #[serde(flatten)]
        page: T,
        down_brokers: Vec<String>,
    }
    let masters = console.directory.masters(&console.session).await;
    json(&WithDown { page, down_brokers: masterless(console, masters.ok()) })
}

/// A value as JSON.
pub(crate) fn json(value: &impl Serialize) -> Result<Vec<u8>, ConsoleError> {
    serde_json::to_vec(value).map_err(|error| ConsoleError::Body(error.to_string()))
}

/// Parses a value from JSON.
pub(crate) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, ConsoleError> {
    serde_json::from_slice(body).map_err(|error| ConsoleError::Body(error.to_string()))
}

/// Every broker name with its master's address, also those that have no master at the moment. A name that is down has left the name
/// servers' lists. They remember it until `forgetBroker`, and the checkup asks all of them, for when the first one has restarted.
fn all_brokers(console: &Console, masters: &Masters) -> BTreeMap<String, Option<String>> {
    let (masterless, checkup) = (console.directory.masterless(), console.watched.last_checkup.read().clone());
    let lost = checkup.iter().flat_map(|checkup| checkup.snapshot.lost_brokers());
    masters
        .keys()
        .chain(&masterless)
        .chain(lost)
        .map(|name| (name.clone(), masters.get(name).cloned()))
        .collect()
}

/// The broker names that have no master now; none if no name server has ever answered.
async fn down_brokers(console: &Console) -> Vec<String> {
    masterless(console, console.directory.latest_masters(&console.session).await.ok())
}

fn masterless(console: &Console, masters: Option<Arc<Masters>>) -> Vec<String> {
    let all = masters.map(|masters| all_brokers(console, &masters)).unwrap_or_default();
    all.into_iter().filter(|(_, master)| master.is_none()).map(|(name, _)| name).collect()
}

/// The part of a list that a page shows.
#[derive(Debug, Serialize)]
struct Rows<T> {
    /// The number of all rows.
    total: usize,
    rows: Vec<T>,
    /// The brokers whose part is old or missing.
    late: Late,
}

/// The rows from `from` on, `count` at most.
fn part_of<T>(mut all: Vec<T>, values: &QueryString) -> Result<Rows<T>, ConsoleError> {
    let (from, count) = (values.number("from")?.unwrap_or(0), values.number("count")?.unwrap_or(ROWS));
    let total = all.len();
    let rows = all.drain(from.min(total)..).take(count.min(ROWS_MAX)).collect();
    Ok(Rows { total, rows, late: Late::default() })
}
