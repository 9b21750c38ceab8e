//! `topic list` and `topic describe`.

use std::collections::BTreeSet;

use anyhow::bail;
use jiff::tz::TimeZone;
use protocol::body::{BrokerData, TopicConfig};
use protocol::topic::MESSAGE_TYPE;
use protocol::{ResponseCode, perm};

use super::brokers::QueriedBrokers;
use super::table::{fields, section, table};
use super::{NONE, attributes_cell, count, list_cell, or_unknown, resource_json, setting_cell, time_cell};
use crate::command_context::{Command, CommandContext};
use crate::concurrency::BatchedLookups;
use crate::doctor::formatting::format_list;
use crate::error::AdminError;
use crate::inventory::{QueueOffsets, Resource, TopicKind, TopicProgress, TopicStatistics};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::{groups, topics};

pub(crate) const LIST: Command = Command {
    name: "topic list",
    about: "List the topics.",
    options: &[Opt::flag("a", "all", "also system, retry and dead-letter topics")],
    run: |ctx| Box::pin(list(ctx)),
};

pub(crate) const DESCRIBE: Command = Command {
    name: "topic describe",
    about: "Show a topic's settings, queues and consumer groups.",
    options: &[
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::flag("a", "all", "also system consumer groups"),
    ],
    run: |ctx| Box::pin(describe(ctx)),
};

struct TopicDescription {
    topic: Resource<TopicConfig>,
    /// `None` if no broker has returned its offsets.
    statistics: Option<TopicStatistics>,
    queues: Vec<QueueOffsets>,
    consumers: Vec<ConsumingGroup>,
}

/// A consumer group of the topic. A value is `None` if no broker has returned it.
struct ConsumingGroup {
    name: String,
    members: Option<usize>,
    progress: Option<TopicProgress>,
}

/// Takes one request for each broker name, however many topics there are.
async fn list(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let session = ctx.session;
    let registered = session.cluster_info().await?.broker_addr_table;
    let brokers = QueriedBrokers::new(session, registered.values());
    let lists = brokers
        .query_requiring_response(async |address| topics::configs_at_broker(session, address).await)
        .await?;
    let names_of = |broker: &BrokerData| [broker.cluster.clone(), broker.broker_name.clone()];
    let server_names = registered.values().flat_map(names_of).collect();
    let mut all = Resource::merge(&lists);
    if !ctx.args.has("a") {
        all.retain(|topic| TopicKind::classify(&topic.name, &server_names) == TopicKind::Application);
    }
    ctx.out.heading(&table(["TOPIC", "TYPE", "QUEUES", "PERM", "BROKERS"], all.iter().map(list_row)))?;
    for topic in &all {
        ctx.out.show("", resource_json("topic", topic))?;
    }
    Ok(())
}

fn list_row(topic: &Resource<TopicConfig>) -> [String; 5] {
    let configs = || topic.configs.values();
    let write_queues: i64 = configs().map(|config| i64::from(config.write_queue_nums)).sum();
    let read_queues: i64 = configs().map(|config| i64::from(config.read_queue_nums)).sum();
    let read_note =
        if read_queues == write_queues { String::new() } else { format!(" ({read_queues} read)") };
    [
        topic.name.clone(),
        list_cell(BTreeSet::from_iter(configs().map(message_type))),
        format!("{write_queues}{read_note}"),
        list_cell(BTreeSet::from_iter(configs().map(|config| perm::text(config.perm)))),
        format_list(topic.configs.keys()),
    ]
}

fn message_type(config: &TopicConfig) -> String {
    config.attributes.get(MESSAGE_TYPE).map_or(NONE, String::as_str).to_owned()
}

async fn describe(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (session, name) = (ctx.session, ctx.args.required("t"));
    let route = match session.route(name).await {
        Err(error) if error.has_code(ResponseCode::TopicNotExist) => {
            bail!("topic {name} was not found (see mqadmin topic list){}", topics::hint(session, name).await)
        }
        route => route?,
    };
    let brokers = QueriedBrokers::new(session, &route.broker_datas);
    let configs = brokers
        .query_requiring_response(async |address| topics::config_at_broker(session, address, name).await);
    let configs = configs.await?.into_iter().filter_map(|(broker, config)| Some((broker, config?))).collect();
    let topic = Resource { name: name.to_owned(), configs };
    if topic.configs.is_empty() {
        bail!("topic {name} has a route, but no broker in it has the topic");
    }
    let stats = brokers.query(async |address| topics::stats_at_broker(session, address, name).await).await?;
    let description = TopicDescription {
        topic,
        statistics: stats.values().map(TopicStatistics::from_table).reduce(TopicStatistics::merge),
        queues: QueueOffsets::list(&stats),
        consumers: consumers(&brokers, name, ctx.args.has("a")).await?,
    };
    Ok(ctx.out.show(&description.text(&session.zone), description.json())?)
}

async fn consumers(
    brokers: &QueriedBrokers<'_>,
    topic: &str,
    with_system: bool,
) -> Result<Vec<ConsumingGroup>, AdminError> {
    let session = brokers.session;
    let lists =
        brokers.query(async |address| topics::consumer_groups_at_broker(session, address, topic).await);
    let mut names = BTreeSet::from_iter(lists.await?.into_values().flatten());
    names.retain(|name| with_system || !groups::is_system_group(name));
    let lookups = BatchedLookups::new(session, &names, |name| ConsumingGroup::fetch(brokers, name, topic));
    Ok(lookups.try_collect().await?.into_iter().map(|(_, group)| group).collect())
}

impl ConsumingGroup {
    async fn fetch(brokers: &QueriedBrokers<'_>, name: &str, topic: &str) -> Result<Self, AdminError> {
        let request =
            async |address: &str| groups::stats_at_broker(brokers.session, address, name, Some(topic)).await;
        let stats = brokers.query(request).await?;
        let mut progress = TopicProgress::default();
        for offsets in stats.values().flat_map(|stats| stats.offset_table.values()) {
            progress.add_queue(offsets);
        }
        let members = brokers.member_count(name).await?;
        Ok(Self { name: name.to_owned(), members, progress: (!stats.is_empty()).then_some(progress) })
    }
}

impl TopicDescription {
    fn text(&self, zone: &TimeZone) -> String {
        let Self { topic, statistics, queues, consumers } = self;
        let summary = fields([
            ("Topic", topic.name.clone()),
            ("Brokers", list_cell(topic.configs.keys())),
            ("Type", setting_cell(topic, message_type)),
            ("Write queues per broker", setting_cell(topic, |config| config.write_queue_nums)),
            ("Read queues per broker", setting_cell(topic, |config| config.read_queue_nums)),
            ("Permission", setting_cell(topic, |config| perm::text(config.perm))),
            ("Ordered", setting_cell(topic, topics::is_ordered)),
            ("Attributes", setting_cell(topic, |config| attributes_cell(&config.attributes))),
            ("Messages", or_unknown(statistics.map(|statistics| statistics.message_count))),
            // The groups need the same permission as the offsets, so without those an empty list proves nothing.
            ("Consumer groups", or_unknown(statistics.map(|_| consumers.len()))),
        ]);
        let consumers = consumers.iter().map(|group| {
            [
                group.name.clone(),
                or_unknown(group.members),
                or_unknown(group.progress.map(|progress| progress.lag)),
                or_unknown(group.progress.map(|progress| time_cell(progress.consumed_to, zone))),
            ]
        });
        let queues = queues.iter().map(|queue| {
            let QueueOffsets { broker, id, min, max, last } = queue;
            [broker.clone(), id.to_string(), min.to_string(), max.to_string(), time_cell(*last, zone)]
        });
        summary
            + &section(["GROUP", "MEMBERS", "LAG", "CONSUMED UP TO"], consumers)
            + &section(["BROKER", "QUEUE", "MIN OFFSET", "MAX OFFSET", "LAST MESSAGE"], queues)
    }

    fn json(&self) -> JsonObject {
        let consumers = self.consumers.iter().map(|group| {
            JsonObject::default()
                .text("consumerGroup", &group.name)
                .value("memberCount", &group.members.map(count))
                .value("lag", &group.progress.map(|progress| progress.lag))
                .value("lastTimestamp", &group.progress.map(|progress| progress.consumed_to))
        });
        let queues = self.queues.iter().map(|queue| {
            JsonObject::default()
                .text("brokerName", &queue.broker)
                .value("queueId", &queue.id)
                .value("minOffset", &queue.min)
                .value("maxOffset", &queue.max)
                .value("lastUpdateTimestamp", &queue.last)
        });
        resource_json("topic", &self.topic)
            .value("messageCount", &self.statistics.map(|statistics| statistics.message_count))
            .list("consumerGroups", consumers)
            .list("queues", queues)
    }
}
