//! One topic: its queues, its consumer groups, and changes of the topic.

use std::collections::{BTreeMap, BTreeSet};

use admin::change::{self, Change, Mode, TopicFields};
use protocol::body::{GroupList, TopicConfig};
use protocol::header::QueryTopicConsumeByWhoRequestHeader;
use protocol::topic::MESSAGE_TYPE;
use protocol::{RemotingCommand, RequestCode, perm};
use serde::{Deserialize, Serialize};

use crate::answers::Late;
use crate::console::Console;
use crate::error::ConsoleError;
use crate::pages::topics::{Kind, own_names, statistics, stats_of};
use crate::watch::{Point, TopicLag};

#[derive(Debug, Serialize)]
pub(super) struct Topic {
    name: String,
    kind: Kind,
    message_type: String,
    read_queues: i32,
    write_queues: i32,
    perm: String,
    is_ordered: bool,
    /// What can be changed, by broker: they may differ.
    brokers: BTreeMap<String, Settings>,
    rate: f64,
    /// Messages stored and consumed a second: the last quarter of an hour, and the last day.
    recent: Vec<Point>,
    day: Vec<Point>,
    queues: Vec<Queue>,
    groups: Vec<Consumer>,
    /// The brokers whose part is old or missing.
    late: Late,
}

/// The configuration of the topic at one broker.
#[derive(Debug, PartialEq, Serialize)]
struct Settings {
    read_queues: i32,
    write_queues: i32,
    is_readable: bool,
    is_writable: bool,
    message_type: String,
    is_ordered: bool,
}

impl Settings {
    fn of(config: &TopicConfig) -> Self {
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

#[derive(Debug, Serialize)]
struct Queue {
    broker: String,
    id: i32,
    min: i64,
    max: i64,
    /// When the last message was stored.
    last: i64,
}

/// A group that consumes the topic.
#[derive(Debug, Serialize)]
struct Consumer {
    name: String,
    /// Its lag; `None` before the first poll.
    #[serde(flatten)]
    lag: Option<TopicLag>,
    members: Option<usize>,
}

pub(super) async fn show(console: &Console, name: &str) -> Result<Topic, ConsoleError> {
    let list = console.directory.topics_with(&console.session, name).await?;
    let unknown = || ConsoleError::Unknown { what: "topic", name: name.to_owned() };
    let known = list.find(name).ok_or_else(unknown)?;
    let brokers: Vec<String> = known.at.keys().cloned().collect();
    let (stats, mut late) = stats_of(console, name, &brokers).await;
    // A broker that has never sent its list may have the topic too.
    for broker in list.late.unresponsive().iter().filter(|broker| !list.late.has_old_data(broker)) {
        late.note(broker, 0);
    }
    let queues = stats.iter().flat_map(|(broker, stats)| {
        stats.offset_table.iter().map(|(queue, offset)| Queue {
            broker: broker.clone(),
            id: queue.queue_id,
            min: offset.min_offset,
            max: offset.max_offset,
            last: offset.last_update_timestamp,
        })
    });
    let mut queues: Vec<Queue> = queues.collect();
    queues.sort_by(|one, other| (&one.broker, one.id).cmp(&(&other.broker, other.id)));
    let groups = consumers(console, name, &brokers, &mut late).await;
    let (config, series) = (known.config(), console.watched.topics.series(name));
    Ok(Topic {
        name: name.to_owned(),
        kind: Kind::of(name, &own_names(console)),
        message_type: config.attributes.get(MESSAGE_TYPE).cloned().unwrap_or_default(),
        read_queues: config.read_queue_nums,
        write_queues: config.write_queue_nums,
        perm: perm::text(config.perm),
        is_ordered: config.order,
        brokers: known.at.iter().map(|(broker, config)| (broker.clone(), Settings::of(config))).collect(),
        rate: statistics(console, name, &stats).unwrap_or_default().rate,
        recent: series.fine(),
        day: series.day(),
        queues,
        groups: groups.into_iter().map(|group| consumer(console, group, name)).collect(),
        late,
    })
}

/// The groups that consume a topic, as these brokers know them.
async fn consumers(console: &Console, topic: &str, brokers: &[String], late: &mut Late) -> BTreeSet<String> {
    let masters = console.directory.masters(&console.session).await.unwrap_or_default();
    let header = QueryTopicConsumeByWhoRequestHeader { topic: topic.into() };
    let request = || RemotingCommand::request_with(RequestCode::QueryTopicConsumeByWho, &header);
    let asked = Vec::from_iter(brokers.iter().map(|broker| {
        let asked =
            masters.get(broker).map(|address| console.session.body_of::<GroupList>(address, request()));
        (broker.clone(), asked)
    }));
    let lists = console.answers.consumers.ask_each(topic, asked, late).await;
    lists.iter().flat_map(|(_, list)| list.group_list.iter().cloned()).collect()
}

fn consumer(console: &Console, group: String, topic: &str) -> Consumer {
    let seen = console.watched.groups.view(&group);
    let members = seen.as_ref().and_then(|view| view.members);
    let lag = seen.and_then(|view| view.topics.into_iter().find(|lag| lag.topic == topic));
    Consumer { name: group, lag, members }
}

/// The values of a topic that a form sends. An absent one does not change.
#[derive(Debug, Deserialize)]
pub(super) struct Wanted {
    name: String,
    /// `NORMAL`, `FIFO`, `DELAY` or `TRANSACTION`; only for a new topic.
    #[serde(default)]
    message_type: String,
    #[serde(flatten)]
    everywhere: Values,
    /// The values for single brokers, by broker name.
    #[serde(default)]
    brokers: BTreeMap<String, Values>,
}

#[derive(Debug, Deserialize)]
struct Values {
    /// Queues to write. Consumers keep reading at least as many as before, so that no message is hidden.
    queues: Option<i32>,
    read_queues: Option<i32>,
    write_queues: Option<i32>,
    is_readable: Option<bool>,
    is_writable: Option<bool>,
}

impl Values {
    fn fields(self) -> TopicFields {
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

/// The change that creates or updates a topic.
pub(super) fn change(wanted: Wanted, mode: Mode) -> Change {
    let mut fields = wanted.everywhere.fields();
    fields.brokers = wanted.brokers.into_iter().map(|(broker, values)| (broker, values.fields())).collect();
    if !wanted.message_type.is_empty() {
        fields.attributes.insert(MESSAGE_TYPE.to_owned(), Some(wanted.message_type));
    }
    Change::Topic(change::Wanted::new(wanted.name, mode, fields))
}

#[derive(Debug, Deserialize)]
pub(super) struct Named {
    pub name: String,
}

/// The change that deletes a topic with its messages.
pub(super) fn deletion(topic: Named) -> Change {
    Change::DeleteTopic { name: topic.name }
}
