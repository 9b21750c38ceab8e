//! The page of one consumer group: its offset and assigned member for each queue, and the forms that change it.

use std::collections::BTreeMap;

use admin::change::{self, GroupFields, ResourceChange, WriteMode};
use admin::concurrency::call_all;
use admin::groups;
use admin::inventory::{GroupMembers, QueueProgress};
use protocol::body::{ALL_LITE_TOPICS, SubscriptionGroupConfig};
use protocol::topic;
use serde::{Deserialize, Serialize};

use crate::console::Console;
use crate::error::ConsoleError;
use crate::monitor::{ChartPoint, GroupView};
use crate::pages::dead_letters::count_open_dead_letters;
use crate::pages::lite::search_lite_topics;
use crate::pages::members;
use crate::pages::metadata_cache::MasterAddresses;
use crate::pages::topic::NameForm;
use crate::pages::topics::fetch_topic_stats;
use crate::response_cache::BrokerDataGaps;

#[derive(Debug, Serialize)]
pub(super) struct GroupPage {
    name: String,
    is_enabled: bool,
    is_ordered: bool,
    may_broadcast: bool,
    retry_max: i32,
    retry_queues: i32,
    /// The editable settings by broker name, because they may differ.
    brokers: BTreeMap<String, GroupSettings>,
    view: Option<GroupView>,
    /// Lag and consume rate for the last 15 minutes.
    recent: Vec<ChartPoint>,
    day: Vec<ChartPoint>,
    queues: Vec<QueueProgress>,
    #[serde(flatten)]
    members: GroupMembers,
    /// For a group that consumes lite topics (subtopics of a parent topic): the messages in lite topics that no group reads yet.
    unclaimed: u64,
    /// The number of dead letters.
    dead: i64,
    /// The dead letters that are neither resent nor dismissed.
    dead_open: i64,
    late: BrokerDataGaps,
}

/// The configuration of the group at one broker.
#[derive(Debug, Serialize)]
struct GroupSettings {
    is_enabled: bool,
    is_ordered: bool,
    may_broadcast: bool,
    retry_max: i32,
}

impl GroupSettings {
    fn from_config(config: &SubscriptionGroupConfig) -> Self {
        Self {
            is_enabled: config.consume_enable,
            is_ordered: config.consume_message_orderly,
            may_broadcast: config.consume_broadcast_enable,
            retry_max: config.retry_max_times,
        }
    }
}

pub(super) async fn show(console: &Console, name: &str) -> Result<GroupPage, ConsoleError> {
    let session = &console.session;
    let list = console.metadata.groups_refreshed_if_missing(session, name).await?;
    let unknown = || ConsoleError::NotFound { what: "group", name: name.to_owned() };
    let group = list.find(name).ok_or_else(unknown)?;
    let masters = console.metadata.masters(session).await?;
    let mut late = list.late.clone();
    // Include brokers that host the group but currently have no master.
    let brokers = masters
        .keys()
        .chain(group.configs.keys())
        .map(|broker| (broker.clone(), masters.get(broker).cloned()));
    let brokers: BTreeMap<String, Option<String>> = brokers.collect();
    let members = members::fetch(console, name, &brokers, &mut late).await;
    let requests = Vec::from_iter(brokers.iter().map(|(broker, address)| {
        (
            broker.clone(),
            address.as_ref().map(|address| groups::stats_at_broker(session, address, name, None)),
        )
    }));
    // One broker's error does not hide the other responses.
    let stats = console.responses.groups.fetch_all(name, requests, &mut late).await;
    let queues = QueueProgress::list(stats.iter().map(|(broker, stats)| (broker, &**stats)), &members);
    let (view, series) = console.monitor.groups.get(name).unzip();
    let series = series.unwrap_or_default();
    let (dead, dead_open) = dead_letters(console, name).await;
    let unclaimed = unclaimed(console, &masters, &queues, &late).await;
    let config = group.config();
    Ok(GroupPage {
        name: name.to_owned(),
        is_enabled: config.consume_enable,
        is_ordered: config.consume_message_orderly,
        may_broadcast: config.consume_broadcast_enable,
        retry_max: config.retry_max_times,
        retry_queues: config.retry_queue_nums,
        brokers: group
            .configs
            .iter()
            .map(|(broker, config)| (broker.clone(), GroupSettings::from_config(config)))
            .collect(),
        view,
        recent: series.fine_points(),
        day: series.day(),
        queues,
        members,
        unclaimed,
        dead,
        dead_open,
        late,
    })
}

/// Counts the messages that no group reads yet in the lite topics below this group's parent topic.
async fn unclaimed(
    console: &Console,
    masters: &MasterAddresses,
    queues: &[QueueProgress],
    late: &BrokerDataGaps,
) -> u64 {
    let parents = queues.iter().filter(|queue| queue.id == ALL_LITE_TOPICS && !late.contains(&queue.broker));
    let counts = call_all(Vec::from_iter(parents), |queue| async move {
        let search = search_lite_topics(console, masters.get(&queue.broker)?, &queue.topic, "").await.ok()?;
        Some(search.unclaimed)
    });
    counts.await.into_iter().flatten().sum()
}

/// The number of messages in a group's dead-letter topic, and of the open ones.
async fn dead_letters(console: &Console, group: &str) -> (i64, i64) {
    let name = topic::dlq_topic(group);
    let dlq = console.metadata.topics(&console.session).await.ok().and_then(|list| list.find(&name));
    let brokers: Vec<String> = dlq.into_iter().flat_map(|dlq| dlq.configs.into_keys()).collect();
    let (stats, late) = fetch_topic_stats(console, &name, &brokers).await;
    let open = count_open_dead_letters(console, &stats, &late).await;
    let queues = stats.iter().flat_map(|(_, stats)| stats.offset_table.values());
    (queues.map(|queue| queue.max_offset - queue.min_offset).sum(), open)
}

/// The values of a group that a form sends. An absent one does not change.
#[derive(Debug, Deserialize)]
pub(super) struct GroupForm {
    name: String,
    #[serde(flatten)]
    everywhere: GroupValues,
    /// Per-broker overrides, by broker name.
    #[serde(default)]
    brokers: BTreeMap<String, GroupValues>,
}

#[derive(Debug, Deserialize)]
struct GroupValues {
    is_enabled: Option<bool>,
    is_ordered: Option<bool>,
    may_broadcast: Option<bool>,
    retry_max: Option<i32>,
}

impl GroupValues {
    fn into_fields(self) -> GroupFields {
        GroupFields {
            consume_enable: self.is_enabled,
            consume_message_orderly: self.is_ordered,
            consume_broadcast_enable: self.may_broadcast,
            retry_max_times: self.retry_max,
            ..GroupFields::default()
        }
    }
}

pub(super) fn change(form: GroupForm, mode: WriteMode) -> ResourceChange {
    let mut fields = form.everywhere.into_fields();
    fields.brokers =
        form.brokers.into_iter().map(|(broker, values)| (broker, values.into_fields())).collect();
    ResourceChange::Group(change::ResourceSpec::new(form.name, mode, fields))
}

/// The change that deletes a group with its offsets, retries and dead letters.
pub(super) fn deletion(group: NameForm) -> ResourceChange {
    ResourceChange::DeleteGroup { name: group.name, keeps_offsets: false }
}
