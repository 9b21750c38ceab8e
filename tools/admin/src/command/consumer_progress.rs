//! `consumerProgress`: the lag of consumer groups.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use protocol::body::{ConsumeStats, ConsumeType, ConsumerConnection, MessageQueue, OffsetWrapper};
use protocol::{ResponseCode, topic};

use crate::command_context::{Command, CommandContext};
use crate::concurrency::BatchedLookups;
use crate::error::AdminError;
use crate::options::Opt;
use crate::output::JsonObject;
use crate::session::Session;
use crate::text::{format_time_seconds, java_fixed, truncate};
use crate::{groups, lite, topics, version};

pub(crate) const COMMAND: Command = Command {
    name: "consumerProgress",
    about: "Show the offsets and lag of consumer groups.",
    options: &[
        Opt::value("g", "groupName", "only this group, queue by queue"),
        Opt::value("t", "topicName", "only this topic"),
        Opt::boolean("s", "showClientIP", "also show which client has the queue (true|false)"),
        Opt::value(
            "c",
            "cluster",
            "query the brokers of this cluster; for a light queue, name its parent topic",
        ),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    match ctx.args.value("g") {
        Some(group) => one_group(ctx, group).await,
        None => all_groups(ctx).await,
    }
}

async fn one_group(ctx: CommandContext<'_>, group: &str) -> anyhow::Result<()> {
    let topic = ctx.args.value("t");
    let brokers = match ctx.args.value("c") {
        Some(cluster) => ctx.session.brokers_of_topic(cluster).await?,
        None => groups::brokers(ctx.session, group, topic).await?,
    };
    let stats = groups::stats(ctx.session, &brokers, group, topic).await?;
    let clients = match ctx.args.boolean("s") {
        Some(true) => Some(client_ips_by_queue(&ctx, &brokers, group).await),
        _ => None,
    };
    let text = table(&stats, clients.as_ref(), &ctx.session.zone);
    ctx.out.show(&text, JsonObject::from_body(&stats).text("consumerGroup", group))?;
    Ok(())
}

/// The IP address of the client assigned to each queue. Unresponsive clients are omitted.
async fn client_ips_by_queue(
    ctx: &CommandContext<'_>,
    brokers: &BTreeMap<String, String>,
    group: &str,
) -> BTreeMap<MessageQueue, String> {
    let mut client_ips = BTreeMap::new();
    for address in brokers.values() {
        let Ok(connection) = groups::connection_at_broker(ctx.session, address, group).await else {
            continue;
        };
        for member in connection.connection_set {
            let response = groups::running_info(ctx.session, address, group, &member.client_id, false).await;
            let Ok(info) = response else { continue };
            let ip = member.client_id.split('@').next().unwrap_or_default().to_owned();
            client_ips.extend(info.mq_table.into_keys().map(|queue| (queue, ip.clone())));
        }
    }
    client_ips
}

fn table(stats: &ConsumeStats, clients: Option<&BTreeMap<MessageQueue, String>>, zone: &TimeZone) -> String {
    let ip_header = clients.map_or_else(String::new, |_| format!("{:<20} ", "#Client IP"));
    let mut text = format!(
        "{:<64}  {:<32}  {:<4}  {:<20}  {:<20}  {ip_header}{:<20} {:<20}{}\n",
        "#Topic",
        "#Broker Name",
        "#QID",
        "#Broker Offset",
        "#Consumer Offset",
        "#Diff",
        "#Inflight",
        "#LastTime"
    );
    let (mut diff_total, mut inflight_total) = (0, 0);
    for (queue, offsets) in &stats.offset_table {
        let (diff, inflight) = (offsets.lag(), offsets.in_flight());
        diff_total += diff;
        inflight_total += inflight;
        let last = match offsets.last_timestamp {
            0 => "N/A".to_owned(),
            millis => format_time_seconds(millis, zone),
        };
        let ip = clients.map_or_else(String::new, |clients| {
            format!("{:<20} ", clients.get(queue).map_or("N/A", String::as_str))
        });
        text += &format!(
            "{:<64}  {:<32}  {:<4}  {:<20}  {:<20}  {ip}{diff:<20} {inflight:<20} {last}\n",
            truncate(&queue.topic, 64),
            truncate(&queue.broker_name, 32),
            queue.queue_id,
            offsets.broker_offset,
            offsets.consumer_offset,
        );
    }
    text + &format!(
        "\nConsume TPS: {}\nConsume Diff Total: {diff_total}\nConsume Inflight Total: {inflight_total}\n",
        java_fixed(stats.consume_tps, 2)
    )
}

async fn all_groups(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    ctx.out.heading(&format!(
        "{:<64}  {:<6}  {:<24} {:<5}  {:<14}  {:<7}  #Diff Total\n",
        "#Group", "#Count", "#Version", "#Type", "#Model", "#TPS"
    ))?;
    let names = topics::all(ctx.session).await?.topic_list.into_iter();
    let by_retry_topic = |name: String| Some((name.strip_prefix(topic::RETRY_PREFIX)?.to_owned(), name));
    let mut routes: BTreeMap<String, String> = names.filter_map(by_retry_topic).collect();
    // A group that consumes lite topics may have no retry topic, so route it by its parent topic.
    routes.extend(lite::parent_topics_by_lite_group(ctx.session).await);
    let mut is_empty = true;
    let session = ctx.session;
    let mut lookups = BatchedLookups::new(session, &routes, |(group, name)| progress(session, group, name));
    while let Some(((group, _), progress)) = lookups.next().await {
        // An error about one group must not hide the others.
        let Ok((stats, connection)) = progress else { continue };
        let json = JsonObject::default()
            .text("consumerGroup", group)
            .value("members", &connection.connection_set)
            .value("consumeTps", &stats.consume_tps)
            .value("diffTotal", &diff_total(&stats));
        ctx.out.show(&group_line(group, &stats, &connection), json)?;
        is_empty = false;
    }
    if is_empty {
        ctx.session.fail_on_denial()?;
    }
    Ok(())
}

/// The offsets and the members of a consumer group, at the brokers of this topic.
async fn progress(
    session: &Session,
    group: &str,
    topic: &str,
) -> Result<(ConsumeStats, ConsumerConnection), AdminError> {
    let brokers = session.brokers_of_topic(topic).await?;
    let (stats, connection) = tokio::join!(
        groups::stats(session, &brokers, group, None),
        groups::connection(session, &brokers, group),
    );
    let connection = match connection {
        Err(error) if error.has_code(ResponseCode::ConsumerNotOnline) => ConsumerConnection::default(),
        connection => connection?,
    };
    Ok((stats?, connection))
}

fn diff_total(stats: &ConsumeStats) -> i64 {
    stats.offset_table.values().map(OffsetWrapper::lag).sum()
}

fn group_line(group: &str, stats: &ConsumeStats, connection: &ConsumerConnection) -> String {
    let members = &connection.connection_set;
    let oldest = members.iter().map(|member| member.version).min();
    let kind = match connection.consume_type.filter(|_| !members.is_empty()) {
        Some(ConsumeType::ConsumeActively) => "PULL",
        Some(ConsumeType::ConsumePassively | ConsumeType::ConsumePop) => "PUSH",
        None => "",
    };
    let model = connection.message_model.filter(|_| !members.is_empty()).map_or("", |model| model.name());
    let diff = diff_total(stats);
    #[expect(clippy::cast_possible_truncation, reason = "the column shows whole messages per second")]
    let tps = stats.consume_tps as i64;
    format!(
        "{:<64}  {:<6}  {:<24} {kind:<5}  {model:<14}  {tps:<7}  {diff}\n",
        truncate(group, 64),
        members.len(),
        oldest.map_or_else(|| "OFFLINE".to_owned(), version::name),
    )
}

#[cfg(test)]
mod tests {
    use protocol::body::{Connection, MessageModel};

    use super::*;

    fn stats() -> ConsumeStats {
        let offsets = |broker_offset, last_timestamp| OffsetWrapper {
            broker_offset,
            consumer_offset: broker_offset,
            last_timestamp,
            pull_offset: broker_offset,
            ..OffsetWrapper::default()
        };
        ConsumeStats {
            consume_tps: 0.13,
            offset_table: [
                (MessageQueue::new("TopicA", "broker-a", 0), offsets(0, 0)),
                (MessageQueue::new("TopicA", "broker-a", 1), offsets(2, 1_795_376_324_140)),
            ]
            .into(),
        }
    }

    /// Printed by RocketMQ 5.3.3.
    #[test]
    fn the_queues_of_a_group_are_rocketmqs_table() {
        let expected = [
            "#Topic                                                            #Broker Name                      #QID  #Broker Offset        #Consumer Offset      #Diff                #Inflight           #LastTime\n",
            "TopicA                                                            broker-a                          0     0                     0                     0                    0                    N/A\n",
            "TopicA                                                            broker-a                          1     2                     2                     0                    0                    2026-11-22 19:38:44\n",
            "\n",
            "Consume TPS: 0.13\n",
            "Consume Diff Total: 0\n",
            "Consume Inflight Total: 0\n",
        ];
        assert_eq!(table(&stats(), None, &TimeZone::UTC), expected.concat());
    }

    /// Printed by RocketMQ 5.3.3.
    #[test]
    fn the_clients_have_a_column_on_request() {
        let clients = [(MessageQueue::new("TopicA", "broker-a", 0), "192.0.2.2".to_owned())].into();
        let text = table(&stats(), Some(&clients), &TimeZone::UTC);
        let mut lines = text.lines();
        assert_eq!(
            lines.next().unwrap(),
            "#Topic                                                            #Broker Name                      #QID  #Broker Offset        #Consumer Offset      #Client IP           #Diff                #Inflight           #LastTime"
        );
        assert_eq!(
            lines.next().unwrap(),
            "TopicA                                                            broker-a                          0     0                     0                     192.0.2.2            0                    0                    N/A"
        );
        assert!(lines.next().unwrap().contains("  N/A                  0 "));
    }

    /// Printed by RocketMQ 5.3.3.
    #[test]
    fn a_group_of_the_list_is_rocketmqs_line() {
        let connection = ConsumerConnection {
            connection_set: vec![Connection { version: 479, ..Connection::default() }],
            consume_type: Some(ConsumeType::ConsumePassively),
            message_model: Some(MessageModel::Clustering),
            ..ConsumerConnection::default()
        };
        assert_eq!(
            group_line("CG", &stats(), &connection),
            "CG                                                                1       V5_3_3                   PUSH   CLUSTERING      0        0\n"
        );
        assert_eq!(
            group_line("TOOLS_CONSUMER", &ConsumeStats::default(), &ConsumerConnection::default()),
            "TOOLS_CONSUMER                                                    0       OFFLINE                                         0        0\n"
        );
    }
}
