//! The JSON endpoints behind the pages. `show` never changes anything, and every change goes through `change`.

mod broker;
mod changes;
mod clients;
mod configuration;
mod creation;
mod dead_letter_changes;
mod dead_letters;
mod defaults;
mod delayed;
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
mod metadata_cache;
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

use admin::change::{ResourceChange, WriteMode};
use admin::console_users::ConsoleRole;
use admin::doctor::FindingScope;
use protocol::ResponseCode;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use configuration::BrokerSettings;
pub(crate) use listing::ReadPermits;
pub(crate) use metadata_cache::MetadataCache;
pub(crate) use resent::ResentDeadLetters;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::monitor::{PageFindings, now_ms};
use crate::pages::metadata_cache::MasterAddresses;
use crate::response_cache::BrokerDataGaps;

/// The most table rows in one response.
const ROWS_MAX: usize = 200;
const ROWS_DEFAULT: usize = 50;

/// The endpoints that reveal no message body or property. All others are audited, and denied to the `observer` role.
pub(crate) const OBSERVER_ENDPOINTS: [&str; 11] = [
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

/// The endpoints that show results of the background polls, and so wait for fresh ones.
const POLLED_ENDPOINTS: [&str; 7] =
    ["overview", "broker", "topic", "groups", "group", "consumers", "configuration"];

/// Serves a read request. The caller has checked that the role may make it.
pub(crate) async fn show(
    console: &Arc<Console>,
    role: ConsoleRole,
    endpoint: &str,
    query: &QueryString,
) -> Result<Vec<u8>, ConsoleError> {
    console.monitor.record_page_request(now_ms());
    if POLLED_ENDPOINTS.contains(&endpoint) {
        console.monitor.wait_for_fresh_polls().await;
    }
    let error = match (dispatch_read(console, role, endpoint, query).await, query.text("topic")) {
        (Ok(page), _) => return Ok(page),
        (Err(ConsoleError::Admin(error)), Some(topic)) if error.has_code(ResponseCode::TopicNotExist) => {
            ConsoleError::NotFound { what: "topic", name: topic.to_owned() }
        }
        (Err(error), _) => with_broker_name(console, error),
    };
    Err(qualify_not_found(console, error).await)
}

/// Adds the broker name to a network error that has the address of one of its replicas.
fn with_broker_name(console: &Console, error: ConsoleError) -> ConsoleError {
    let ConsoleError::Admin(error) = error else { return error };
    let (cluster, text) = (console.monitor.cluster.read().clone(), error.to_string());
    let is_named = |address: &str| text.split(' ').any(|word| word.trim_end_matches(':') == address);
    let broker =
        cluster.brokers.iter().find(|broker| broker.replicas.iter().any(|one| is_named(&one.address)));
    match broker {
        Some(broker) => ConsoleError::for_broker(&broker.name, error),
        None => ConsoleError::Admin(error),
    }
}

/// Turns "not found" into "unavailable" if a broker name that may have the topic or group has not responded.
async fn qualify_not_found(console: &Console, error: ConsoleError) -> ConsoleError {
    let ConsoleError::NotFound { what: what @ ("topic" | "LITE topic" | "group"), name } = error else {
        return error;
    };
    let (metadata, session) = (&console.metadata, &console.session);
    let late = match what {
        "group" => metadata.groups(session).await.map(|list| list.late.clone()),
        _ => metadata.topics(session).await.map(|list| list.late.clone()),
    };
    let mut late = late.unwrap_or_default();
    late.extend(&BrokerDataGaps::missing(&down_brokers(console).await));
    match late.unresponsive() {
        down if down.is_empty() => ConsoleError::NotFound { what, name },
        down => ConsoleError::ResourceUnavailable { what, name, down },
    }
}

async fn dispatch_read(
    console: &Arc<Console>,
    role: ConsoleRole,
    endpoint: &str,
    query: &QueryString,
) -> Result<Vec<u8>, ConsoleError> {
    match endpoint {
        "overview" => with_down_brokers(console, overview::show(console, role).await?).await,
        "broker" => with_down_brokers(console, broker::show(console, role, query).await?).await,
        "topics" => with_down_brokers(console, topics::show(console, query).await?).await,
        "topic" => {
            let name = query.require("name")?;
            with_findings(
                console,
                role,
                topic::show(console, name).await?,
                FindingScope { topic: Some(name), group: None },
            )
            .await
        }
        "topic-size" => json(&topic_size::show(console, query.require("name")?).await?),
        "groups" => with_down_brokers(console, groups::show(console, role, query).await?).await,
        "group" => {
            let name = query.require("name")?;
            with_findings(
                console,
                role,
                group::show(console, name).await?,
                FindingScope { topic: None, group: Some(name) },
            )
            .await
        }
        "reset" => json(&reset::preview(console, query).await?),
        "messages" => json(&messages::find(console, query).await?.rows),
        "search" => json(&messages::find(console, query).await?),
        "message" => json(&messages::show(console, query).await?),
        "content" => json(&messages::content(console, query).await?),
        "download" => json(&download::next_chunk(console, query).await?),
        "delayed" => with_down_brokers(console, delayed::list(console, query).await?).await,
        "lite" => with_down_brokers(console, lite::show(console, query).await?).await,
        "dead-letters" => json(&dead_letters::groups(console, query).await?),
        "open-dead-letters" => json(&dead_letters::count(console, query).await?),
        "consumers" => with_down_brokers(console, clients::consumers(console, query).await?).await,
        "producers" => json(&clients::producers(console, query).await?),
        "users" => json(&users::list(console, query).await?),
        "user" => json(&users::show(console, query.require("name")?).await?),
        "configuration" => json(&configuration::show(console, role).await?),
        _ => Err(ConsoleError::NoSuchPath { path: endpoint.to_owned() }),
    }
}

/// Serves a change request. The caller has checked that the user may make changes.
pub(crate) async fn change(
    console: &Arc<Console>,
    endpoint: &str,
    body: &[u8],
) -> Result<Vec<u8>, ConsoleError> {
    let response = dispatch_change(console, endpoint, body).await;
    // Invalidate even after an error, because the change may have reached some brokers.
    console.metadata.invalidate().await;
    response.map_err(|error| with_broker_name(console, error))
}

async fn dispatch_change(
    console: &Arc<Console>,
    endpoint: &str,
    body: &[u8],
) -> Result<Vec<u8>, ConsoleError> {
    match endpoint {
        "reset" => json(&reset::reset(console, parse_json(body)?).await?),
        "send" => json(&sending::send(console, parse_json(body)?).await?),
        "redeliver" => json(&sending::redeliver(console, parse_json(body)?).await?),
        "dead-letters/send-again" => {
            json(&dead_letter_changes::resend_dead_letters(console, parse_json(body)?).await?)
        }
        "dead-letters/dismiss" => json(&dead_letter_changes::dismiss(console, parse_json(body)?).await?),
        "leader" => json(&leader::transfer(console, parse_json(body)?).await?),
        _ => {
            let change = resource_change(console, endpoint, body).await?;
            json(&changes::apply(console, change, parse_json(body)?).await?)
        }
    }
}

/// The change of a topic, consumer group, user or permission that a request describes.
async fn resource_change(
    console: &Console,
    endpoint: &str,
    body: &[u8],
) -> Result<ResourceChange, ConsoleError> {
    Ok(match endpoint {
        "topic/create" => topic::change(parse_json(body)?, WriteMode::Create),
        "topic" => topic::change(parse_json(body)?, WriteMode::Update),
        "topic/delete" => topic::deletion(parse_json(body)?),
        "group/create" => group::change(parse_json(body)?, WriteMode::Create),
        "group" => group::change(parse_json(body)?, WriteMode::Update),
        "group/delete" => group::deletion(parse_json(body)?),
        "user/create" => user_changes::creation(parse_json(body)?)?,
        "user" => user_changes::update(console, parse_json(body)?).await?,
        "user/drop-former-password" => user_changes::former_password_drop(console, parse_json(body)?)?,
        "user/delete" => user_changes::deletion(console, parse_json(body)?).await?,
        "permission/create" => permission_changes::creation(console, parse_json(body)?).await?,
        "permission" => permission_changes::update(console, parse_json(body)?).await?,
        "permission/delete" => permission_changes::deletion(parse_json(body)?),
        _ => return Err(ConsoleError::NoSuchPath { path: endpoint.to_owned() }),
    })
}

/// A page as JSON, with the findings of `mqadmin doctor` that concern it.
async fn with_findings(
    console: &Console,
    role: ConsoleRole,
    page: impl Serialize,
    scope: FindingScope<'_>,
) -> Result<Vec<u8>, ConsoleError> {
    #[derive(Serialize)]
    struct WithFindings<T> {
        #[serde(flatten)]
        page: T,
        #[serde(flatten)]
        findings: PageFindings,
    }
    with_down_brokers(console, WithFindings { page, findings: console.monitor.findings_for(scope, role) })
        .await
}

/// A page as JSON, with the broker names that are down. The browser reports their data as missing, unless the page's
/// `late` field, which lists stale and missing data, is more specific.
async fn with_down_brokers(console: &Console, page: impl Serialize) -> Result<Vec<u8>, ConsoleError> {
    #[derive(Serialize)]
    struct WithDownBrokers<T> {
        #[serde(flatten)]
        page: T,
        down_brokers: Vec<String>,
    }
    let masters = console.metadata.masters(&console.session).await;
    json(&WithDownBrokers { page, down_brokers: masterless(console, masters.ok()) })
}

pub(crate) fn json(value: &impl Serialize) -> Result<Vec<u8>, ConsoleError> {
    serde_json::to_vec(value).map_err(|error| ConsoleError::MalformedBody(error.to_string()))
}

pub(crate) fn parse_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, ConsoleError> {
    serde_json::from_slice(body).map_err(|error| ConsoleError::MalformedBody(error.to_string()))
}

/// Every broker name, with its master's address if it has one.
///
/// Name servers stop listing a broker name that is down, but remember it until `forgetBroker`. The down names from the last
/// doctor run are added too, because that run queries all name servers, and one may have restarted.
fn all_brokers(console: &Console, masters: &MasterAddresses) -> BTreeMap<String, Option<String>> {
    let (masterless, checkup) = (console.metadata.masterless(), console.monitor.last_checkup.read().clone());
    let lost = checkup.iter().flat_map(|checkup| checkup.snapshot.lost_brokers());
    masters
        .keys()
        .chain(&masterless)
        .chain(lost)
        .map(|name| (name.clone(), masters.get(name).cloned()))
        .collect()
}

/// The broker names that currently have no master; empty if no name server has ever responded.
async fn down_brokers(console: &Console) -> Vec<String> {
    masterless(console, console.metadata.fresh_or_cached_masters(&console.session).await.ok())
}

fn masterless(console: &Console, masters: Option<Arc<MasterAddresses>>) -> Vec<String> {
    let all = masters.map(|masters| all_brokers(console, &masters)).unwrap_or_default();
    all.into_iter().filter(|(_, master)| master.is_none()).map(|(name, _)| name).collect()
}

/// One page of a table.
#[derive(Debug, Serialize)]
struct PagedRows<T> {
    /// The number of rows on all pages.
    total: usize,
    rows: Vec<T>,
    late: BrokerDataGaps,
}

/// At most `count` rows, starting at row `from`; both are query parameters.
fn paginate<T>(mut all: Vec<T>, query: &QueryString) -> Result<PagedRows<T>, ConsoleError> {
    let (from, count) = (query.number("from")?.unwrap_or(0), query.number("count")?.unwrap_or(ROWS_DEFAULT));
    let total = all.len();
    let rows = all.drain(from.min(total)..).take(count.min(ROWS_MAX)).collect();
    Ok(PagedRows { total, rows, late: BrokerDataGaps::default() })
}
