//! `exportMetrics`: writes a sizing report on a cluster's brokers to a file.

use std::collections::{BTreeMap, BTreeSet};

use protocol::body::{BrokerStatsData, KVTable, SubscriptionGroupWrapper};
use protocol::header::ViewBrokerStatsDataRequestHeader;
use protocol::{RemotingCommand, RequestCode, topic};

use super::stats_all::day_total;
use crate::command_context::{Command, CommandContext};
use crate::concurrency::BatchedLookups;
use crate::export::{self, user_groups, user_topics};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::session::Session;
use crate::text::properties;
use crate::{groups, version};

pub(crate) const COMMAND: Command = Command {
    name: "exportMetrics",
    about: "Export the metrics of a cluster's brokers to a file.",
    options: &[
        Opt::value("c", "clusterName", "name of the cluster").required().default_to_only_cluster(),
        Opt::value("f", "filePath", "directory of metrics.json [default: /tmp/rocketmq/export]"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

/// The RocketMQ version in the report, as an ordinal of `MQVersion`: the one whose protocol Trireme implements.
const VERSION: i32 = 479;

/// Messages per second and per day, for one broker or in total.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct BrokerLoad {
    tps: [f64; 4],
    day: [i64; 4],
}

/// The JSON keys of the four counts: incoming, outgoing, transactional and delayed messages.
const TPS: [&str; 4] = ["normalInTps", "normalOutTps", "transInTps", "scheduleInTps"];
const TOTAL_TPS: [&str; 4] =
    ["totalNormalInTps", "totalNormalOutTps", "totalTransInTps", "totalScheduleInTps"];
const DAY: [&str; 4] = ["normalOneDayInNum", "normalOneDayOutNum", "transOneDayInNum", "scheduleOneDayInNum"];

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (mut total, mut report) = (BrokerLoad::default(), JsonObject::default());
    for broker in ctx.session.cluster(ctx.args.required("c")).await? {
        let Some(address) = &ctx.session.master_address(&broker) else { continue };
        let (load, broker_json) = broker_report(ctx.session, address).await?;
        total.add(&load);
        report = report.object(&broker.broker_name, broker_json);
    }
    let totals = JsonObject::default()
        .object("totalOneDayNum", total.day_json())
        .object("totalTps", total.tps_json(TOTAL_TPS));
    let content = JsonObject::default().object("evaluateReport", report).object("totalData", totals);
    export::write(&mut ctx, "metrics.json", content)
}

async fn broker_report(session: &Session, address: &str) -> anyhow::Result<(BrokerLoad, JsonObject)> {
    let request = RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo);
    let stats = session.fetch_body::<KVTable>(address, request).await?.table;
    let response = session.call(address, RemotingCommand::request(RequestCode::GetBrokerConfig)).await?;
    let config = String::from_utf8_lossy(&response.body);
    let groups = user_groups(session, address).await?;
    let topics = user_topics(session, address, false).await?.topic_config_table;
    let transactions = fetch_put_stats(session, address, topic::TRANSACTION_HALF).await;
    let delayed = fetch_put_stats(session, address, topic::SCHEDULE).await;
    let load = compute_load(&stats, &transactions, &delayed);

    let copy_stat = |json: JsonObject, name: &str| {
        stats.get(name).iter().fold(json, |json, value| json.text(name, value))
    };
    let threads = properties(&config).find(|(key, _)| key.trim() == "clientCallbackExecutorThreads");
    let environment =
        threads.iter().fold(JsonObject::default(), |json, (_, value)| json.text("cpuNum", value.trim()));
    let disk = copy_stat(copy_stat(JsonObject::default(), "commitLogDiskRatio"), "consumeQueueDiskRatio");
    let size = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
    let mut quota = JsonObject::default()
        .object("diskRatio", disk)
        .value("groupSize", &size(groups.subscription_group_table.len()));
    if let Some(bytes) = stats.get("putMessageAverageSize") {
        quota = quota.text("messageAverageSize", bytes);
    }
    let quota = quota
        .object("oneDayNum", load.day_json())
        .value("topicSize", &size(topics.len()))
        .object("tps", load.tps_json(TPS));
    let versions = JsonObject::default()
        .value("clientInfo", &clients(session, address, &groups).await)
        .text("rocketmqVersion", &version::name(VERSION));
    let json = JsonObject::default()
        .object("runtimeEnv", copy_stat(environment, "totalMemKBytes"))
        .object("runtimeQuota", quota)
        .object("runtimeVersion", versions);
    Ok((load, json))
}

/// A topic's send statistics; zeros if the broker has none.
async fn fetch_put_stats(session: &Session, address: &str, topic: &str) -> BrokerStatsData {
    let header =
        ViewBrokerStatsDataRequestHeader { stats_name: "TOPIC_PUT_NUMS".into(), stats_key: topic.into() };
    let request = RemotingCommand::request_with(RequestCode::ViewBrokerStatsData, &header);
    session.fetch_body(address, request).await.unwrap_or_default()
}

fn compute_load(
    stats: &BTreeMap<String, String>,
    transactions: &BrokerStatsData,
    delayed: &BrokerStatsData,
) -> BrokerLoad {
    // Three space-separated rates; the first covers the last ten seconds.
    let rate =
        |key: &str| stats.get(key).and_then(|text| text.split(' ').next()?.parse().ok()).unwrap_or(0.0);
    let total = |key: &str| stats.get(key).and_then(|text| text.parse::<i64>().ok()).unwrap_or_default();
    let yesterday = |direction: &str| {
        total(&format!("msg{direction}TotalTodayMorning"))
            - total(&format!("msg{direction}TotalYesterdayMorning"))
    };
    BrokerLoad {
        tps: [
            rate("putTps"),
            rate("getTransferredTps"),
            transactions.stats_minute.tps,
            delayed.stats_minute.tps,
        ],
        day: [yesterday("Put"), yesterday("Get"), day_total(transactions), day_total(delayed)],
    }
}

async fn clients(session: &Session, address: &str, groups: &SubscriptionGroupWrapper) -> Vec<String> {
    let mut found = BTreeSet::new();
    let names = groups.subscription_group_table.keys();
    let mut lookups =
        BatchedLookups::new(session, names, |group| groups::connection_at_broker(session, address, group));
    while let Some((_, connection)) = lookups.next().await {
        let Ok(connection) = connection else { continue };
        let client = |member: &protocol::body::Connection| {
            format!("{}%{}", member.language.name(), version::name(member.version))
        };
        found.extend(connection.connection_set.iter().map(client));
    }
    found.into_iter().collect()
}

impl BrokerLoad {
    fn add(&mut self, other: &Self) {
        self.tps.iter_mut().zip(other.tps).for_each(|(total, value)| *total += value);
        self.day.iter_mut().zip(other.day).for_each(|(total, value)| *total += value);
    }

    fn tps_json(&self, names: [&str; 4]) -> JsonObject {
        names.iter().zip(&self.tps).fold(JsonObject::default(), |json, (name, tps)| json.value(name, tps))
    }

    fn day_json(&self) -> JsonObject {
        DAY.iter().zip(&self.day).fold(JsonObject::default(), |json, (name, count)| json.value(name, count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_load_is_the_last_ten_seconds_and_yesterday() {
        let stats = [
            ("putTps", "1.5 0.5 0.1"),
            ("getTransferredTps", "2.0 0.0 0.0"),
            ("msgPutTotalTodayMorning", "12"),
            ("msgPutTotalYesterdayMorning", "5"),
        ];
        let stats = stats.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let none = BrokerStatsData::default();
        let load = compute_load(&stats, &none, &none);
        assert_eq!(load, BrokerLoad { tps: [1.5, 2.0, 0.0, 0.0], day: [7, 0, 0, 0] });
        let mut total = load;
        total.add(&load);
        assert_eq!(total.day[0], 14);
    }
}
