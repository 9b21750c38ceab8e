//! The page of one topic: its queues, its consumer groups, and the forms that change it.

use std::collections::{BTreeMap, BTreeSet};

use admin::change::{self, ResourceChange, TopicFields, WriteMode};
use admin::inventory::{QueueOffsets, TopicKind};
use admin::topics::consumer_groups_at_broker;
use protocol::body::TopicConfig;
use protocol::perm;
use protocol::topic::MESSAGE_TYPE;
use serde::{Deserialize, Serialize};

use crate::console::Console;
use crate::error::ConsoleError;
use crate::monitor::{ChartPoint, TopicLag};
use crate::pages::topics::{cluster_and_broker_names, fetch_topic_stats, statistics};
use crate::response_cache::BrokerDataGaps;

#[derive(Debug, Serialize)]
pub(super) struct TopicPage {
    name: String,
    kind: TopicKind,
    message_type: String,
    read_queues: i32,
    write_queues: i32,
    perm: String,
    is_ordered: bool,
    /// The editable settings by broker name, because they may differ.
    brokers: BTreeMap<String, TopicSettings>,
    rate: f64,
    /// Messages stored and consumed per second, for the last 15 minutes.
    recent: Vec<ChartPoint>,
    day: Vec<ChartPoint>,
    queues: Vec<QueueOffsets>,
    groups: Vec<ConsumerRow>,
    late: BrokerDataGaps,
}

/// The configuration of the topic at one broker.
#[derive(Debug, PartialEq, Serialize)]
struct TopicSettings {
    read_queues: i32,
    write_queues: i32,
    is_readable: bool,
    is_writable: bool,
    message_type: String,
    is_ordered: bool,
}

impl TopicSettings {
    fn from_config(config: &TopicConfig) -> Self {
        Self {
            read_queues: config.read_queue_nums,
            write_queues: config.write_queue_nums,
            is_readable: perm::is_readable(config.perm),
            is_writable: perm::is_writable(config.perm),
            message_type: config.attributes.get(MESSAGE_TYPE).cloned().unwrap_or_default(),
            is_ordered: config.order,
        }
    }
}

/// A group that consumes the topic.
#[derive(Debug, Serialize)]
struct ConsumerRow {
    name: String,
    /// `None` before the first poll.
    #[serde(flatten)]
    lag: Option<TopicLag>,
    members: Option<usize>,
}

pub(super) async fn show(console: &Console, name: &str) -> Result<TopicPage, ConsoleError> {
    let list = console.metadata.topics_refreshed_if_missing(&console.session, name).await?;
    let unknown = || ConsoleError::NotFound { what: "topic", name: name.to_owned() };
    let resource = list.find(name).ok_or_else(unknown)?;
    let brokers: Vec<String> = resource.configs.keys().cloned().collect();
    let (stats, mut late) = fetch_topic_stats(console, name, &brokers).await;
    // A broker that has never sent its list may have the topic too.
    for broker in list.late.unresponsive().iter().filter(|broker| !list.late.has_stale_data(broker)) {
        late.record_missing(broker);
    }
    let queues = QueueOffsets::list(stats.iter().map(|(broker, stats)| (broker, &**stats)));
    let groups = consumers(console, name, &brokers, &mut late).await;
    let (config, series) = (resource.config(), console.monitor.topics.series(name));
    Ok(TopicPage {
        name: name.to_owned(),
        kind: TopicKind::classify(name, &cluster_and_broker_names(console)),
        message_type: config.attributes.get(MESSAGE_TYPE).cloned().unwrap_or_default(),
        read_queues: config.read_queue_nums,
        write_queues: config.write_queue_nums,
        perm: perm::text(config.perm),
        is_ordered: config.order,
        brokers: resource
            .configs
            .iter()
            .map(|(broker, config)| (broker.clone(), TopicSettings::from_config(config)))
            .collect(),
        rate: statistics(console, name, &stats).unwrap_or_default().rate,
        recent: series.fine_points(),
        day: series.day(),
        queues,
        groups: groups.into_iter().map(|group| consumer(console, group, name)).collect(),
        late,
    })
}

/// The groups that consume a topic, as these brokers know them.
async fn consumers(
    console: &Console,
    topic: &str,
    brokers: &[String],
    late: &mut BrokerDataGaps,
) -> BTreeSet<String> {
    let masters = console.metadata.masters(&console.session).await.unwrap_or_default();
    let fetch = Vec::from_iter(brokers.iter().map(|broker| {
        let fetch =
            masters.get(broker).map(|address| consumer_groups_at_broker(&console.session, address, topic));
        (broker.clone(), fetch)
    }));
    let lists = console.responses.consumers.fetch_all(topic, fetch, late).await;
    lists.iter().flat_map(|(_, list)| list.iter().cloned()).collect()
}

fn consumer(console: &Console, group: String, topic: &str) -> ConsumerRow {
    let group_view = console.monitor.groups.view(&group);
    let members = group_view.as_ref().and_then(|view| view.members);
    let lag = group_view.and_then(|view| view.topics.into_iter().find(|lag| lag.topic == topic));
    ConsumerRow { name: group, lag, members }
}

/// The values of a topic that a form sends. An absent one does not change.
#[derive(Debug, Deserialize)]
pub(super) struct TopicForm {
    name: String,
    /// `NORMAL`, `FIFO`, `DELAY` or `TRANSACTION`; only for a new topic.
    #[serde(default)]
    message_type: String,
    #[serde(flatten)]
    everywhere: TopicValues,
    /// Per-broker overrides, by broker name.
    #[serde(default)]
    brokers: BTreeMap<String, TopicValues>,
}

#[derive(Debug, Deserialize)]
struct TopicValues {
    /// The number of write queues. The read queues never shrink with it, so that no message is hidden.
    queues: Option<i32>,
    read_queues: Option<i32>,
    write_queues: Option<i32>,
    is_readable: Option<bool>,
    is_writable: Option<bool>,
}

impl TopicValues {
    fn into_fields(self) -> TopicFields {
        TopicFields {
            queues: self.queues,
            read_queue_nums: self.read_queues,
            write_queue_nums: self.write_queues,
            readable: self.is_readable,
            writable: self.is_writable,
            ..TopicFields::default()
        }
    }
}

pub(super) fn change(form: TopicForm, mode: WriteMode) -> ResourceChange {
    let mut fields = form.everywhere.into_fields();
    fields.brokers =
        form.brokers.into_iter().map(|(broker, values)| (broker, values.into_fields())).collect();
    if !form.message_type.is_empty() {
        fields.attributes.insert(MESSAGE_TYPE.to_owned(), Some(form.message_type));
    }
    ResourceChange::Topic(change::ResourceSpec::new(form.name, mode, fields))
}

#[derive(Debug, Deserialize)]
pub(super) struct NameForm {
    pub name: String,
}

/// The change that deletes a topic with its messages.
pub(super) fn deletion(topic: NameForm) -> ResourceChange {
    ResourceChange::DeleteTopic { name: topic.name }
}
