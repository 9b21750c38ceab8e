//! `group list` and `group describe`, for consumer groups.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use daemon::suggestion;
use jiff::tz::TimeZone;
use protocol::body::{ALL_LITE_TOPICS, ConsumeStats, SubscriptionGroupConfig};
use protocol::topic;

use super::brokers::QueriedBrokers;
use super::table::{fields, section, table};
use super::{NONE, attributes_cell, count, list_cell, or_unknown, resource_json, setting_cell, time_cell};
use crate::command_context::{Command, CommandContext};
use crate::concurrency::BatchedLookups;
use crate::dead_letters::DeadLetterQueue;
use crate::doctor::formatting::format_list;
use crate::error::AdminError;
use crate::groups::{self, is_system_group};
use crate::inventory::{GroupMembers, Member, QueueProgress, Resource, TopicProgress, fetch_offset_sums};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::session::Session;

pub(crate) const LIST: Command = Command {
    name: "group list",
    about: "List the consumer groups with their lag.",
    options: &[Opt::flag("a", "all", "also system groups")],
    run: |ctx| Box::pin(list(ctx)),
};

pub(crate) const DESCRIBE: Command = Command {
    name: "group describe",
    about: "Show a consumer group's settings, members and lag.",
    options: &[Opt::value("g", "group", "name of the consumer group").required()],
    run: |ctx| Box::pin(describe(ctx)),
};

type Group = Resource<SubscriptionGroupConfig>;

/// By broker address and consumer group: the offsets, summed over each topic's queues.
type OffsetSums = BTreeMap<String, BTreeMap<String, ConsumeStats>>;

/// What both commands show of a group. A value is `None` if no broker has returned it.
struct GroupSummary<'a> {
    group: &'a Group,
    member_count: Option<usize>,
    /// Retries included.
    lag: Option<i64>,
    topics: BTreeMap<String, TopicProgress>,
}

struct GroupDescription<'a> {
    summary: GroupSummary<'a>,
    members: GroupMembers,
    queues: Vec<QueueProgress>,
    /// Those that are neither resent nor dismissed; `None` if no broker has returned them.
    dead_letters: Option<i64>,
}

async fn list(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (brokers, mut all) = fetch_groups(ctx.session).await?;
    all.retain(|group| ctx.args.has("a") || !is_system_group(&group.name));
    let sums = fetch_sums(&brokers).await?;
    let lookups = BatchedLookups::new(ctx.session, &all, |group| GroupSummary::fetch(&brokers, &sums, group));
    let summaries = lookups.try_collect().await?;
    let rows = summaries.iter().map(|(_, summary)| summary.row());
    ctx.out.heading(&table(["GROUP", "ENABLED", "MEMBERS", "LAG", "TOPICS"], rows))?;
    for (_, summary) in &summaries {
        ctx.out.show("", summary.json())?;
    }
    Ok(())
}

async fn describe(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let name = ctx.args.required("g");
    let (brokers, all) = fetch_groups(ctx.session).await?;
    let Some(group) = all.iter().find(|group| group.name == name) else {
        let hint = suggestion::hint(name, all.iter().map(|group| group.name.as_str()));
        bail!("consumer group {name} was not found (see mqadmin group list){hint}");
    };
    let description = GroupDescription::fetch(&brokers, group).await?;
    Ok(ctx.out.show(&description.text(&ctx.session.zone), description.json())?)
}

/// Fetches all groups, because the request for a single one would create it.
async fn fetch_groups(session: &Session) -> anyhow::Result<(QueriedBrokers<'_>, Vec<Group>)> {
    let brokers = QueriedBrokers::new(session, session.cluster_info().await?.broker_addr_table.values());
    let lists = brokers
        .query_requiring_response(async |address| groups::configs_at_broker(session, address).await)
        .await?;
    Ok((brokers, Resource::merge(&lists)))
}

async fn fetch_sums(brokers: &QueriedBrokers<'_>) -> Result<OffsetSums, AdminError> {
    let session = brokers.session;
    let earlier_denial = session.take_denial();
    let request = async |address: &str| {
        Ok(fetch_offset_sums(session, address).await.map(|sums| (address.to_owned(), sums)))
    };
    let sums = brokers.query(request).await?;
    // The sums need a permission for the whole cluster. Without it each group is queried, so this denial hides nothing.
    session.take_denial();
    earlier_denial.into_iter().for_each(|denial| session.record_denial(denial));
    Ok(sums.into_values().flatten().collect())
}

impl<'a> GroupSummary<'a> {
    fn new(group: &'a Group, member_count: Option<usize>, stats: &BTreeMap<String, ConsumeStats>) -> Self {
        let topics = TopicProgress::by_topic(stats.values());
        let lag = (!stats.is_empty()).then(|| topics.values().map(|progress| progress.lag).sum());
        Self { group, member_count, lag, topics }
    }

    async fn fetch(
        brokers: &QueriedBrokers<'_>,
        sums: &OffsetSums,
        group: &'a Group,
    ) -> Result<Self, AdminError> {
        let request = async |address: &str| match sums.get(address).and_then(|sums| sums.get(&group.name)) {
            Some(stats) => Ok(stats.clone()),
            None => groups::stats_at_broker(brokers.session, address, &group.name, None).await,
        };
        let stats = brokers.query(request).await?;
        Ok(Self::new(group, brokers.member_count(&group.name).await?, &stats))
    }

    fn row(&self) -> [String; 5] {
        let topics = format_list(self.topics.keys().filter(|name| !topic::is_retry(name)));
        [
            self.group.name.clone(),
            list_cell(BTreeSet::from_iter(self.group.configs.values().map(|config| config.consume_enable))),
            or_unknown(self.member_count),
            or_unknown(self.lag),
            or_unknown(self.lag.map(|_| if topics.is_empty() { NONE } else { topics.as_str() })),
        ]
    }

    fn json(&self) -> JsonObject {
        let topics = self.topics.iter().map(|(name, progress)| {
            JsonObject::default()
                .text("topic", name)
                .value("lag", &progress.lag)
                .value("lastTimestamp", &progress.consumed_to)
        });
        resource_json("consumerGroup", self.group)
            .value("memberCount", &self.member_count.map(count))
            .value("lag", &self.lag)
            .list("topics", topics)
    }
}

impl<'a> GroupDescription<'a> {
    async fn fetch(brokers: &QueriedBrokers<'_>, group: &'a Group) -> Result<Self, AdminError> {
        let (session, name) = (brokers.session, group.name.as_str());
        let connections =
            brokers.query(async |address| groups::members_at_broker(session, address, name).await).await?;
        let mut members = GroupMembers::default();
        for (broker, connection) in &connections {
            let Some(connection) = connection else { continue };
            members.add_broker(session, brokers.address(broker).as_deref(), name, connection).await;
        }
        let stats = brokers
            .query(async |address| groups::stats_at_broker(session, address, name, None).await)
            .await?;
        let dead =
            brokers.query(async |address| DeadLetterQueue::fetch_all(session, address, name).await).await?;
        let open_dead_letters = dead.values().flatten().map(|queue| queue.open.end - queue.open.start).sum();
        let mut queues = QueueProgress::list(&stats, &members);
        queues.sort_by(|one, other| one.topic.cmp(&other.topic));
        Ok(Self {
            summary: GroupSummary::new(
                group,
                (!connections.is_empty()).then_some(members.members.len()),
                &stats,
            ),
            members,
            queues,
            dead_letters: (!dead.is_empty()).then_some(open_dead_letters),
        })
    }

    fn text(&self, zone: &TimeZone) -> String {
        let queue_headings = ["TOPIC", "BROKER", "QUEUE", "OFFSET", "END", "LAG", "IN FLIGHT", "MEMBER"];
        self.summary_text()
            + &section(["TOPIC", "FILTER", "LAG", "CONSUMED UP TO"], self.topic_rows(zone))
            + &section(["MEMBER", "ADDRESS", "CLIENT", "QUEUES"], self.members.members.iter().map(member_row))
            + &section(queue_headings, self.queues.iter().map(queue_row))
    }

    fn summary_text(&self) -> String {
        let GroupSummary { group, member_count, lag, .. } = self.summary;
        let mut lines = vec![
            ("Group", group.name.clone()),
            ("Brokers", list_cell(group.configs.keys())),
            ("Enabled", setting_cell(group, |config| config.consume_enable)),
            ("Ordered", setting_cell(group, |config| config.consume_message_orderly)),
            ("May broadcast", setting_cell(group, |config| config.consume_broadcast_enable)),
            ("Max retries", setting_cell(group, |config| config.retry_max_times)),
            ("Attributes", setting_cell(group, |config| attributes_cell(&config.attributes))),
            ("Members", or_unknown(member_count)),
            ("Lag", or_unknown(lag)),
            ("Open dead letters", or_unknown(self.dead_letters)),
        ];
        if !self.members.model.is_empty() {
            lines.push(("Message model", self.members.model.clone()));
        }
        let disputed = Vec::from_iter(self.members.topics_with_differing_filters());
        if !disputed.is_empty() {
            lines.push(("Subscriptions", format!("differ between members in {}", list_cell(disputed))));
        }
        fields(lines)
    }

    /// The topics in which the group has offsets, or to which its members subscribe.
    fn topic_rows(&self, zone: &TimeZone) -> Vec<[String; 4]> {
        let (topics, subscriptions) = (&self.summary.topics, &self.members.subscriptions);
        let subscribed = subscriptions.keys().filter(|name| !topic::is_retry(name));
        let row = |name: &String| {
            let progress = topics.get(name);
            [
                name.clone(),
                list_cell(subscriptions.get(name)),
                list_cell(progress.map(|progress| progress.lag)),
                list_cell(progress.map(|progress| time_cell(progress.consumed_to, zone))),
            ]
        };
        BTreeSet::from_iter(topics.keys().chain(subscribed)).into_iter().map(row).collect()
    }

    fn json(&self) -> JsonObject {
        let members = self.members.members.iter().map(|member| {
            JsonObject::default()
                .text("clientId", &member.id)
                .text("clientAddr", &member.address)
                .text("language", &member.language)
                .value("version", &member.library)
                .value("grpc", &member.is_grpc)
                .value("pop", &member.pops)
                .value("subscriptions", &member.subscriptions)
        });
        let queues = self.queues.iter().map(|queue| {
            JsonObject::default()
                .text("topic", &queue.topic)
                .text("brokerName", &queue.broker)
                .value("queueId", &queue.id)
                .value("consumerOffset", &queue.consumed)
                .value("brokerOffset", &queue.end)
                .value("lag", &queue.lag)
                .value("inFlight", &queue.in_flight)
                .value("clientId", &queue.member)
        });
        self.summary
            .json()
            .value("openDeadLetters", &self.dead_letters)
            .value("messageModel", &Some(self.members.model.clone()).filter(|model| !model.is_empty()))
            .list("members", members)
            .list("queues", queues)
    }
}

fn member_row(member: &Member) -> [String; 4] {
    let protocol = if member.is_grpc { "gRPC" } else { "remoting" };
    let version = member.library.as_ref().map(|version| format!(" {version}")).unwrap_or_default();
    [
        member.id.clone(),
        member.address.clone(),
        format!("{}{version} {protocol}", member.language),
        if member.pops { "any".to_owned() } else { or_unknown(member.queues) },
    ]
}

fn queue_row(queue: &QueueProgress) -> [String; 8] {
    [
        queue.topic.clone(),
        queue.broker.clone(),
        if queue.id == ALL_LITE_TOPICS { "lite".to_owned() } else { queue.id.to_string() },
        queue.consumed.to_string(),
        queue.end.to_string(),
        queue.lag.to_string(),
        queue.in_flight.to_string(),
        list_cell(&queue.member),
    ]
}
