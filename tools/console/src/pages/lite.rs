//! The page of lite topics, which are lightweight subtopics of a *parent* topic. It shows a search by name, those with
//! the most lag, or a single one with its subscribers and lease owners.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use admin::concurrency::call_all;
use admin::{AdminError, lite};
use protocol::body::{GetLiteGroupInfoResponseBody, GetLiteTopicInfoResponseBody, TopicConfig};
use protocol::{RemotingCommand, RequestCode, light_queue, topic};
use serde::{Deserialize, Serialize};

use crate::console::Console;
use crate::error::ConsoleError;
use crate::http::QueryString;
use crate::response_cache::{BrokerDataGaps, RESPONSE_TIMEOUT, is_unavailable};

/// How many lagging lite topics are listed for each group.
const TOP_K: u8 = 10;
/// A field of GET_PARENT_TOPIC_INFO: a name substring in the request, and a [`LiteSearch`] as JSON in the response.
const LITE_SEARCH: &str = "liteSearch";

#[derive(Debug, Default, Serialize)]
pub(super) struct LitePage {
    /// All parent topics (message type LITE).
    parents: Vec<String>,
    /// The selected parent; `None` if there is none.
    parent: Option<String>,
    lite_topics: i64,
    /// Zero or negative if the lite topics never expire.
    expiration_minutes: i64,
    /// Why the requested lite topic name is invalid.
    invalid: Option<String>,
    /// The brokers that have the requested lite topic, or would get its next message.
    places: Vec<LiteLocation>,
    /// Each group's state in the requested lite topic, per broker.
    readers: Vec<LiteGroupRow>,
    /// The lag of each group, if no lite topic was requested.
    groups: BTreeMap<String, GroupLag>,
    /// The lite topics whose names contain the requested name.
    search: LiteSearch,
    late: BrokerDataGaps,
}

/// The result of a search for lite topics.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct LiteSearch {
    found: Vec<LiteMatch>,
    /// Whether more lite topics may match.
    is_partial: bool,
    /// The messages in the parent's lite topics that no group reads yet, whatever their names. They are no group's lag.
    pub unclaimed: u64,
}

#[derive(Debug, Deserialize, Serialize)]
struct LiteMatch {
    name: String,
    #[serde(default)]
    broker: String,
    max: i64,
    /// When the last message was stored.
    last: i64,
}

#[derive(Debug, Serialize)]
struct LiteLocation {
    broker: String,
    /// Whether new messages go to this broker.
    is_chosen: bool,
    min: i64,
    max: i64,
    /// When the last message was stored.
    last: i64,
}

#[derive(Debug, Serialize)]
struct LiteGroupRow {
    group: String,
    broker: String,
    offset: Option<i64>,
    lag: i64,
    /// When the first unconsumed message was stored.
    since: i64,
    subscribers: Vec<String>,
    holder: Option<LeaseOwner>,
}

/// The client that holds a lite topic's unacknowledged messages.
#[derive(Debug, Serialize)]
struct LeaseOwner {
    client: String,
    /// The number of unacknowledged messages.
    open: i64,
    /// When the lease expires.
    until: i64,
}

#[derive(Debug, Default, Serialize)]
struct GroupLag {
    lag: i64,
    longest: Vec<LaggingTopic>,
}

#[derive(Debug, Serialize)]
struct LaggingTopic {
    name: String,
    broker: String,
    lag: i64,
    since: i64,
}

/// One broker's part of the page.
struct BrokerLiteInfo {
    lite_topics: i64,
    expiration_minutes: i64,
    topic_info: Option<GetLiteTopicInfoResponseBody>,
    groups: Vec<GetLiteGroupInfoResponseBody>,
    search: LiteSearch,
}

/// The page for the parent `topic` (by default the first), and optionally its lite topic `name`.
pub(super) async fn show(console: &Console, query: &QueryString) -> Result<LitePage, ConsoleError> {
    let list = console.metadata.topics(&console.session).await?;
    let is_lite =
        |config: &TopicConfig| config.attributes.get(topic::MESSAGE_TYPE).is_some_and(|is| is == "LITE");
    let parents: Vec<_> = list.all.iter().filter(|known| known.configs.values().any(is_lite)).collect();
    let mut page = LitePage {
        parents: parents.iter().map(|known| known.name.clone()).collect(),
        late: list.late.clone(),
        ..LitePage::default()
    };
    let requested = query.text("topic");
    let Some(parent) = parents.into_iter().find(|known| requested.is_none_or(|name| name == known.name))
    else {
        return requested.map_or(Ok(page), |name| {
            Err(ConsoleError::NotFound { what: "LITE topic", name: name.to_owned() })
        });
    };
    page.parent = Some(parent.name.clone());
    page.invalid =
        query.text("name").and_then(|name| Some(light_queue::validate_lite_topic(name).err()?.to_string()));
    let name = query.text("name").filter(|_| page.invalid.is_none());
    let masters = console.metadata.masters(&console.session).await?;
    let responses = call_all(parent.configs.keys(), |broker| {
        let address = masters.get(broker);
        async move {
            let Some(address) = address else { return (broker, None) };
            (
                broker,
                tokio::time::timeout(
                    RESPONSE_TIMEOUT,
                    fetch_broker_info(console, address, &parent.name, name),
                )
                .await
                .ok(),
            )
        }
    });
    for (broker, response) in responses.await {
        match response {
            Some(Ok(part)) => page.add(broker, part),
            Some(Err(error)) if !is_unavailable(&error) => page.late.record_refusal(broker, &error),
            _ => page.late.record_missing(broker),
        }
    }
    for group in page.groups.values_mut() {
        group.longest.sort_by_key(|lagging| Reverse(lagging.lag));
        group.longest.truncate(TOP_K.into());
    }
    page.search.found.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(page)
}

/// Searches the lite topics of a parent at one broker. The result is partial if the broker has no search.
pub(super) async fn search_lite_topics(
    console: &Console,
    address: &str,
    parent: &str,
    text: &str,
) -> Result<LiteSearch, AdminError> {
    let request = RemotingCommand::request(RequestCode::GetParentTopicInfo).with_ext("topic", parent);
    let response = console.session.call(address, request.with_ext(LITE_SEARCH, text)).await?;
    let search = response.ext_fields.get(LITE_SEARCH).and_then(|json| serde_json::from_str(json).ok());
    Ok(search.unwrap_or_else(|| LiteSearch { is_partial: true, ..LiteSearch::default() }))
}

async fn fetch_broker_info(
    console: &Console,
    address: &str,
    parent: &str,
    name: Option<&str>,
) -> Result<BrokerLiteInfo, AdminError> {
    let session = &console.session;
    let info = lite::fetch_parent_info(session, address, parent).await?;
    let topic_info = match name {
        Some(name) => Some(lite::fetch_topic_info(session, address, parent, name).await?),
        None => None,
    };
    let is_here =
        topic_info.as_ref().is_none_or(|one| one.sharding_to_broker || one.topic_offset.max_offset > 0);
    let groups: BTreeSet<String> = info.groups.filter(|_| is_here).unwrap_or_default();
    let groups = call_all(groups, |group| async move {
        lite::fetch_group_info(session, address, &group, name, TOP_K.into()).await
    });
    Ok(BrokerLiteInfo {
        lite_topics: info.lite_topic_count,
        expiration_minutes: info.ttl,
        topic_info: topic_info.filter(|_| is_here),
        groups: groups.await.into_iter().collect::<Result<_, _>>()?,
        search: search_lite_topics(console, address, parent, name.unwrap_or_default()).await?,
    })
}

impl LitePage {
    fn add(&mut self, broker: &str, part: BrokerLiteInfo) {
        self.lite_topics += part.lite_topics;
        self.expiration_minutes = part.expiration_minutes;
        self.search.unclaimed += part.search.unclaimed;
        self.search.is_partial |= part.search.is_partial;
        self.search
            .found
            .extend(part.search.found.into_iter().map(|one| LiteMatch { broker: broker.to_owned(), ..one }));
        let Some(topic_info) = part.topic_info else {
            part.groups.into_iter().for_each(|info| self.add_lag(broker, info));
            return;
        };
        self.places.push(LiteLocation {
            broker: broker.to_owned(),
            is_chosen: topic_info.sharding_to_broker,
            min: topic_info.topic_offset.min_offset,
            max: topic_info.topic_offset.max_offset,
            last: topic_info.topic_offset.last_update_timestamp,
        });
        for info in part.groups {
            let subscribers = topic_info.subscriber.iter().filter(|one| one.group == info.group);
            self.readers.push(LiteGroupRow {
                subscribers: subscribers.map(|one| one.client_id.clone()).collect(),
                group: info.group,
                broker: broker.to_owned(),
                offset: info.lite_topic_offset_wrapper.map(|offsets| offsets.consumer_offset),
                lag: info.total_lag_count.max(0),
                since: info.earliest_unconsumed_timestamp,
                holder: info.holder.map(|one| LeaseOwner {
                    client: one.client_id,
                    open: one.open,
                    until: one.until_timestamp,
                }),
            });
        }
    }

    fn add_lag(&mut self, broker: &str, info: GetLiteGroupInfoResponseBody) {
        let group = self.groups.entry(info.group).or_default();
        group.lag += info.total_lag_count.max(0);
        group.longest.extend(info.lag_count_top_k.into_iter().flatten().map(|one| LaggingTopic {
            name: one.lite_topic,
            broker: broker.to_owned(),
            lag: one.lag_count,
            since: one.earliest_unconsumed_timestamp,
        }));
    }
}
