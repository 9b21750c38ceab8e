//! The commands for lite topics: cheap queues below a parent topic, which a *lite group* consumes. Options and columns are
//! RocketMQ 5.5.0's.
//!
//! Invariant: a failing broker gets RocketMQ's error line, and the command fails only after printing the other brokers.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use anyhow::{Context, ensure};
use jiff::tz::TimeZone;
use protocol::body::{Body, GetLiteClientInfoResponseBody, GetLiteGroupInfoResponseBody, LiteLagInfo};
use protocol::header::{GetLiteClientInfoRequestHeader, TriggerLiteDispatchRequestHeader};
use protocol::{RemotingCommand, RequestCode, light_queue};

use crate::command_context::{Command, CommandContext};
use crate::error::AdminError;
use crate::lite;
use crate::options::Opt;
use crate::output::JsonObject;
use crate::text::{format_time_millis, now_millis, truncate};

const PARENT: Opt = Opt::value("p", "parentTopic", "name of the parent topic").required();
const GROUP: Opt = Opt::value("g", "group", "name of the lite group").required();

pub(crate) const BROKER_INFO: Command = Command {
    name: "getBrokerLiteInfo",
    about: "Show the numbers of light queues and lite subscriptions of brokers.",
    options: &[
        Opt::broker("b", "brokerAddr", "of this broker").required_unless_alternative(),
        Opt::value("c", "cluster", "of every master of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
        Opt::flag("d", "showDetail", "also show the parent topics and their groups"),
    ],
    run: |ctx| Box::pin(broker_info(ctx)),
};

pub(crate) const PARENT_INFO: Command = Command {
    name: "getParentTopicInfo",
    about: "Show the expiration, the number of lite topics and the groups of a parent topic.",
    options: &[PARENT],
    run: |ctx| Box::pin(parent_info(ctx)),
};

pub(crate) const TOPIC_INFO: Command = Command {
    name: "getLiteTopicInfo",
    about: "Show the broker, offsets and subscribers of a lite topic.",
    options: &[
        PARENT,
        Opt::value("l", "liteTopic", "name of the lite topic").required(),
        Opt::flag("s", "showClientId", "also list the subscribers"),
    ],
    run: |ctx| Box::pin(topic_info(ctx)),
};

pub(crate) const CLIENT_INFO: Command = Command {
    name: "getLiteClientInfo",
    about: "Show the subscriptions of a lite consumer.",
    options: &[
        PARENT,
        GROUP,
        Opt::value("c", "clientId", "id of the client").required(),
        Opt::flag("s", "showDetail", "also list its lite topics, at most 1000"),
    ],
    run: |ctx| Box::pin(client_info(ctx)),
};

pub(crate) const GROUP_INFO: Command = Command {
    name: "getLiteGroupInfo",
    about: "Show the lag of a lite group, and the lite topics with the most lag.",
    options: &[
        PARENT,
        GROUP,
        Opt::value("l", "liteTopic", "only in this lite topic"),
        Opt::value("k", "topK", "lite topics per broker in each ranking, at most 100 [default: 20]"),
    ],
    run: |ctx| Box::pin(group_info(ctx)),
};

pub(crate) const DISPATCH: Command = Command {
    name: "triggerLiteDispatch",
    about: "Make brokers check for undelivered messages of a lite group.",
    options: &[
        PARENT,
        GROUP,
        Opt::value("c", "clientId", "for this client; Trireme checks for all clients of the group"),
        Opt::broker_name("b", "brokerName", "only at this broker"),
    ],
    run: |ctx| Box::pin(dispatch(ctx)),
};

/// Source: RocketMQ 5.5.0 `GetLiteClientInfoRequestHeader.maxCount`.
const LITE_TOPICS_MAX: i32 = 1_000;
/// Source: RocketMQ 5.5.0 `GetLiteGroupInfoSubCommand`.
const DEFAULT_TOP_K: i32 = 20;

#[derive(Default)]
struct FirstError(Option<anyhow::Error>);

impl FirstError {
    /// Unwraps a response, or records its error and prints the error line.
    fn check<T>(
        &mut self,
        ctx: &mut CommandContext<'_>,
        broker: &str,
        response: Result<T, AdminError>,
    ) -> std::io::Result<Option<T>> {
        match response {
            Ok(body) => Ok(Some(body)),
            Err(error) => {
                self.0.get_or_insert_with(|| error.into());
                writeln!(ctx.out, "[{broker}] error.").map(|()| None)
            }
        }
    }

    fn into_result(self) -> anyhow::Result<()> {
        self.0.map_or(Ok(()), Err)
    }
}

async fn broker_info(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    const WIDTHS: [usize; 9] = [30, 17, 10, 14, 20, 17, 15, 18, 15];
    const TITLES: [&str; 9] = [
        "#Broker",
        "#Store Type",
        "#Max LMQ",
        "#Current LMQ",
        "#SubscriptionCount",
        "#OrderInfoCount",
        "#CQTableSize",
        "#OffsetTableSize",
        "#eventMapSize",
    ];
    let (masters, mut first_error) = (ctx.masters().await?, FirstError::default());
    ctx.out.heading(&row(WIDTHS, TITLES.map(str::to_owned), "\n"))?;
    for address in masters {
        let response = lite::fetch_broker_info(ctx.session, &address).await;
        let Some(info) = first_error.check(&mut ctx, &address, response)? else { continue };
        let cells = [
            address.clone(),
            info.store_type.clone(),
            info.max_lmq_num.to_string(),
            info.current_lmq_num.to_string(),
            info.lite_subscription_count.to_string(),
            info.order_info_count.to_string(),
            info.cq_table_size.to_string(),
            info.offset_table_size.to_string(),
            info.event_map_size.to_string(),
        ];
        let mut text = row(WIDTHS, cells, "\n");
        if ctx.args.has("d") {
            text += &format!("Topic Meta: {}\n", String::from_utf8_lossy(&info.topic_meta.encode()));
            text += &format!("Group Meta: {}\n\n", String::from_utf8_lossy(&info.group_meta.encode()));
        }
        ctx.out.show(&text, JsonObject::from_body(&info).text("brokerAddr", &address))?;
    }
    first_error.into_result()
}

async fn parent_info(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    const WIDTHS: [usize; 5] = [50, 8, 14, 14, 100];
    const TITLES: [&str; 5] = ["#Broker Name", "#TTL", "#Lite Count", "#LMQ NUM", "#GROUPS"];
    let (parent, brokers, mut first_error) =
        (ctx.args.required("p"), brokers(&ctx).await?, FirstError::default());
    ctx.out.heading(&format!("Parent Topic Info: [{parent}]\n"))?;
    ctx.out.heading(&row(WIDTHS, TITLES.map(str::to_owned), " \n"))?;
    for (broker, address) in brokers {
        let response = lite::fetch_parent_info(ctx.session, &address, parent).await;
        let Some(info) = first_error.check(&mut ctx, &broker, response)? else { continue };
        let cells = [
            truncate(&broker, 40).to_owned(),
            info.ttl.to_string(),
            info.lite_topic_count.to_string(),
            info.lmq_num.to_string(),
            info.groups.clone().map_or_else(|| "null".to_owned(), java_list),
        ];
        ctx.out.show(&row(WIDTHS, cells, " \n"), JsonObject::from_body(&info).text("brokerName", &broker))?;
    }
    first_error.into_result()
}

async fn topic_info(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    const WIDTHS: [usize; 6] = [50, 14, 14, 30, 12, 18];
    const TITLES: [&str; 6] =
        ["#Broker Name", "#MinOffset", "#MaxOffset", "#LastUpdate", "#Sharding", "#SubClientCount"];
    let (parent, name) = (ctx.args.required("p"), ctx.args.required("l"));
    let (brokers, mut first_error) = (brokers(&ctx).await?, FirstError::default());
    ctx.out.heading(&format!(
        "Lite Topic Info: [{parent}] [{name}] [{}]\n",
        light_queue::queue_of(parent, name)
    ))?;
    ctx.out.heading(&row(WIDTHS, TITLES.map(str::to_owned), " \n"))?;
    for (broker, address) in brokers {
        let response = lite::fetch_topic_info(ctx.session, &address, parent, name).await;
        let Some(info) = first_error.check(&mut ctx, &broker, response)? else { continue };
        let cells = [
            truncate(&broker, 40).to_owned(),
            info.topic_offset.min_offset.to_string(),
            info.topic_offset.max_offset.to_string(),
            time_or(info.topic_offset.last_update_timestamp, "-", &ctx.session.zone),
            info.sharding_to_broker.to_string(),
            info.subscriber.len().to_string(),
        ];
        let mut text = row(WIDTHS, cells, " \n");
        if ctx.args.has("s") {
            text += &java_list(
                info.subscriber
                    .iter()
                    .map(|subscriber| format!("{}@{}", subscriber.client_id, subscriber.group)),
            );
            text.push('\n');
        }
        ctx.out.show(&text, JsonObject::from_body(&info).text("brokerName", &broker))?;
    }
    first_error.into_result()
}

async fn client_info(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    const WIDTHS: [usize; 4] = [30, 20, 30, 30];
    const TITLES: [&str; 4] = ["#Broker", "#LiteTopicCount", "#LastAccessTime", "#LastConsumeTime"];
    let [parent, group, client] = ["p", "g", "c"].map(|key| ctx.args.required(key));
    let (brokers, mut first_error) = (brokers(&ctx).await?, FirstError::default());
    ctx.out.heading(&format!("Lite Client Info: [{parent}] [{group}] [{client}]\n"))?;
    ctx.out.heading(&row(WIDTHS, TITLES.map(str::to_owned), " \n"))?;
    let header = GetLiteClientInfoRequestHeader {
        parent_topic: parent.into(),
        group: group.into(),
        client_id: client.into(),
        max_count: LITE_TOPICS_MAX,
    };
    for (broker, address) in brokers {
        let request = RemotingCommand::request_with(RequestCode::GetLiteClientInfo, &header);
        let response = ctx.session.fetch_body::<GetLiteClientInfoResponseBody>(&address, request).await;
        let Some(info) = first_error.check(&mut ctx, &broker, response)? else { continue };
        let cells = [
            broker.clone(),
            if info.lite_topic_count > 0 { info.lite_topic_count.to_string() } else { "N/A".to_owned() },
            time_or(info.last_access_time, "N/A", &ctx.session.zone),
            time_or(info.last_consume_time, "N/A", &ctx.session.zone),
        ];
        let mut text = row(WIDTHS, cells, " \n");
        if let Some(names) = info.lite_topic_set.clone().filter(|_| ctx.args.has("s")) {
            text += &format!("Lite Topics: {}\n\n", java_list(names));
        }
        ctx.out.show(&text, JsonObject::from_body(&info).text("brokerName", &broker))?;
    }
    first_error.into_result()
}

async fn group_info(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    const WIDTHS: [usize; 5] = [50, 16, 16, 16, 30];
    const TITLES: [&str; 5] = ["#Broker Name", "#BrokerOffset", "#ConsumeOffset", "#LagCount", "#LastUpdate"];
    let (parent, group, zone) = (ctx.args.required("p"), ctx.args.required("g"), &ctx.session.zone);
    let lite_topic = ctx.args.value("l").filter(|name| !name.is_empty());
    let top_k = ctx.args.number("k")?.unwrap_or(DEFAULT_TOP_K);
    let (brokers, mut first_error, mut all) = (brokers(&ctx).await?, FirstError::default(), Vec::new());
    ctx.out.heading(&format!("Lite Group Info: [{group}] [{parent}]\n"))?;
    if lite_topic.is_some() {
        ctx.out.heading(&row(WIDTHS, TITLES.map(str::to_owned), "\n"))?;
    }
    for (broker, address) in brokers {
        let response = lite::fetch_group_info(ctx.session, &address, group, lite_topic, top_k).await;
        let Some(info) = first_error.check(&mut ctx, &broker, response)? else { continue };
        let [end, offset, lag, last] = match &info.lite_topic_offset_wrapper {
            Some(offsets) => [
                offsets.broker_offset.to_string(),
                offsets.consumer_offset.to_string(),
                offsets.lag().to_string(),
                time_or(offsets.last_timestamp, "-", zone),
            ],
            None => ["-"; 4].map(str::to_owned),
        };
        let line = lite_topic.map(|_| row(WIDTHS, [broker.clone(), end, offset, lag, last], "\n"));
        ctx.out.show(&line.unwrap_or_default(), JsonObject::from_body(&info).text("brokerName", &broker))?;
        all.push(info);
    }
    // Without any response, a total of 0 would read as "no lag".
    if !all.is_empty() {
        ctx.out.heading(&totals(&all, now_millis()))?;
        if lite_topic.is_none() {
            ctx.out.heading(&rankings(&all, zone))?;
        }
    }
    first_error.into_result()
}

fn totals(all: &[GetLiteGroupInfoResponseBody], now_ms: i64) -> String {
    let lag: i64 = all.iter().map(|info| info.total_lag_count.max(0)).sum();
    let times = all.iter().map(|info| info.earliest_unconsumed_timestamp).filter(|ms| *ms > 0);
    let oldest_ms = times.fold(now_ms, i64::min);
    let ago = (now_ms - oldest_ms) / 1_000;
    format!("Total Lag Count: {lag}\nMin Unconsumed Timestamp: {oldest_ms} ({ago} s ago)\n\n")
}

fn rankings(all: &[GetLiteGroupInfoResponseBody], zone: &TimeZone) -> String {
    const WIDTHS: [usize; 4] = [6, 40, 12, 30];
    const TITLES: [&str; 4] = ["NO", "Lite Topic", "Lag Count", "UnconsumedTimestamp"];
    let mut longest: Vec<_> = all.iter().flat_map(|info| info.lag_count_top_k.iter().flatten()).collect();
    longest.sort_by_key(|info| Reverse(info.lag_count));
    let mut oldest: Vec<_> = all.iter().flat_map(|info| info.lag_timestamp_top_k.iter().flatten()).collect();
    oldest.sort_by_key(|info| info.earliest_unconsumed_timestamp);
    let table = |ranking: Vec<&LiteLagInfo>| {
        let lines = (1_u32..).zip(ranking).map(|(rank, info)| {
            let since = time_or(info.earliest_unconsumed_timestamp, "-", zone);
            row(WIDTHS, [rank.to_string(), info.lite_topic.clone(), info.lag_count.to_string(), since], "\n")
        });
        row(WIDTHS, TITLES.map(str::to_owned), "\n") + &lines.collect::<String>()
    };
    format!(
        "------TopK by lag count-----\n{}\n------TopK by lag time------\n{}",
        table(longest),
        table(oldest)
    )
}

async fn dispatch(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (parent, group, only) = (ctx.args.required("p"), ctx.args.required("g"), ctx.args.value("b"));
    let (mut brokers, mut first_error) = (brokers(&ctx).await?, FirstError::default());
    brokers.retain(|name, _| only.is_none_or(|only| only == name));
    ensure!(!brokers.is_empty(), "-b selects no broker of {parent}: see mqadmin topicRoute");
    ctx.out.heading(&format!("Group And Topic Info: [{group}] [{parent}]\n\n"))?;
    let client_id = ctx.args.value("c").map(Into::into);
    let header = TriggerLiteDispatchRequestHeader { group: group.into(), client_id };
    for (broker, address) in brokers {
        let request = RemotingCommand::request_with(RequestCode::TriggerLiteDispatch, &header);
        let error = ctx.session.call(&address, request).await.err();
        let result = if error.is_none() { "dispatched" } else { "error" };
        let json = JsonObject::default().text("brokerName", &broker).text("result", result);
        ctx.out.show(&format!("{broker:<30} {result:<12}\n"), json)?;
        first_error.0 = first_error.0.or_else(|| error.map(Into::into));
    }
    first_error.into_result()
}

/// The address of each broker of the parent topic, by its name.
async fn brokers(ctx: &CommandContext<'_>) -> anyhow::Result<BTreeMap<String, String>> {
    let parent = ctx.args.required("p");
    ctx.session.brokers_of_topic(parent).await.with_context(|| format!("topic {parent}"))
}

fn row<const N: usize>(widths: [usize; N], cells: [String; N], end: &str) -> String {
    let padded: Vec<String> =
        cells.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
    padded.join(" ") + end
}

fn java_list(items: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(items).join(", "))
}

fn time_or(ms: i64, none: &str, zone: &TimeZone) -> String {
    if ms > 0 { format_time_millis(ms, zone) } else { none.to_owned() }
}
