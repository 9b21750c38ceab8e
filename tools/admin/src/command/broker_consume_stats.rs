//! `brokerConsumeStats`: the lag of every consumer group at one broker.

use std::collections::{BTreeMap, BTreeSet};

use jiff::tz::TimeZone;
use protocol::body::{ConsumeStatsList, MessageQueue, OffsetWrapper};
use protocol::header::GetConsumeStatsInBrokerHeader;
use protocol::{RemotingCommand, RequestCode, trireme_fields};

use crate::command_context::{Command, CommandContext};
use crate::concurrency::BatchedLookups;
use crate::options::Opt;
use crate::output::JsonObject;
use crate::text::{format_time_seconds, truncate};

pub(crate) const COMMAND: Command = Command {
    name: "brokerConsumeStats",
    about: "Show the offsets and lag of a broker's consumer groups.",
    options: &[
        Opt::broker("b", "brokerAddr", "the broker").required(),
        Opt::value("t", "timeoutMillis", "accepted for compatibility; no effect"),
        Opt::value("l", "level", "only queues with at least this lag"),
        Opt::boolean("o", "order", "only ordered topics (true|false)"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let header = GetConsumeStatsInBrokerHeader { is_order: ctx.args.boolean("o").unwrap_or_default() };
    let request = RemotingCommand::request_with(RequestCode::GetBrokerConsumeStats, &header)
        .with_ext(trireme_fields::COMMITTED_OFFSETS, "true");
    let (session, address) = (ctx.session, ctx.args.required("b"));
    let list: ConsumeStatsList = session.fetch_body(address, request).await?;
    let level = ctx.args.number("l")?.unwrap_or(0);
    let untimed =
        rows(&list).into_iter().filter(|(_, queue, offsets)| lags_without_timestamp(queue, offsets));
    let queues: BTreeSet<&MessageQueue> = untimed.map(|(_, queue, _)| queue).collect();
    let mut lookups =
        BatchedLookups::new(session, queues, |queue| crate::offsets::min(session, address, queue));
    let mut min_offsets = BTreeMap::new();
    while let Some((queue, min)) = lookups.next().await {
        min_offsets.insert(queue, min.unwrap_or(0));
    }
    ctx.out.show(&table(&list, &min_offsets, level, &ctx.session.zone), JsonObject::from_body(&list))?;
    Ok(())
}

fn rows(list: &ConsumeStatsList) -> Vec<(&String, &MessageQueue, &OffsetWrapper)> {
    let groups = list.consume_stats_list.iter().flatten();
    let rows = groups.flat_map(|(group, all)| {
        all.iter()
            .flat_map(|stats| stats.offset_table.iter())
            .map(move |(queue, offsets)| (group, queue, offsets))
    });
    rows.collect()
}

/// Whether a queue lags but has no last-consumed timestamp. The last consumed message has then expired, or is in
/// an unavailable object store.
fn lags_without_timestamp(queue: &MessageQueue, offsets: &OffsetWrapper) -> bool {
    queue.queue_id >= 0 && offsets.lag() > 0 && offsets.consumer_offset > 0 && offsets.last_timestamp <= 0
}

fn table(
    list: &ConsumeStatsList,
    min_offsets: &BTreeMap<&MessageQueue, i64>,
    level: i64,
    zone: &TimeZone,
) -> String {
    let mut text = format!(
        "{:<64}  {:<64}  {:<32}  {:<4}  {:<20}  {:<20}  {:<20}  {}\n",
        "#Topic",
        "#Group",
        "#Broker Name",
        "#QID",
        "#Broker Offset",
        "#Consumer Offset",
        "#Diff",
        "#LastTime"
    );
    for (group, queue, offsets) in rows(list) {
        let diff = offsets.lag();
        let last = match offsets.last_timestamp {
            _ if diff < level => continue,
            time @ 1.. => format_time_seconds(time, zone),
            _ if min_offsets.get(queue).is_some_and(|min| *min < offsets.consumer_offset) => "N/A".to_owned(),
            // As in RocketMQ, omit a queue that retains no consumed message.
            _ => continue,
        };
        text += &format!(
            "{:<64}  {:<64}  {:<32}  {:<4}  {:<20}  {:<20}  {diff:<20}  {last}\n",
            truncate(&queue.topic, 64),
            truncate(group, 64),
            truncate(&queue.broker_name, 32),
            queue.queue_id,
            offsets.broker_offset,
            offsets.consumer_offset,
        );
    }
    text + &format!("\nDiff Total: {}\n", list.total_diff)
}

#[cfg(test)]
mod tests {
    use protocol::body::ConsumeStats;

    use super::*;

    /// Printed by RocketMQ 5.3.3.
    #[test]
    fn the_table_is_rocketmqs() {
        let offsets = OffsetWrapper {
            broker_offset: 2,
            consumer_offset: 2,
            last_timestamp: 1_795_376_324_140,
            pull_offset: 2,
            ..OffsetWrapper::default()
        };
        let stats = ConsumeStats {
            offset_table: [(MessageQueue::new("TopicA", "broker-a", 1), offsets)].into(),
            ..ConsumeStats::default()
        };
        let list = ConsumeStatsList {
            consume_stats_list: vec![[("CG".to_owned(), vec![stats])].into()],
            ..ConsumeStatsList::default()
        };
        let expected = [
            "#Topic                                                            #Group                                                            #Broker Name                      #QID  #Broker Offset        #Consumer Offset      #Diff                 #LastTime\n",
            "TopicA                                                            CG                                                                broker-a                          1     2                     2                     0                     2026-11-22 19:38:44\n",
            "\n",
            "Diff Total: 0\n",
        ];
        assert_eq!(table(&list, &BTreeMap::new(), 0, &TimeZone::UTC), expected.concat());
        assert_eq!(
            table(&list, &BTreeMap::new(), 1, &TimeZone::UTC),
            [expected[0], expected[2], expected[3]].concat()
        );
    }

    #[test]
    fn a_lag_without_a_time_has_a_line_unless_the_consumed_messages_have_expired() {
        let queue = MessageQueue::new("T", "b", 0);
        let offsets = OffsetWrapper { broker_offset: 5, consumer_offset: 2, ..OffsetWrapper::default() };
        assert!(lags_without_timestamp(&queue, &offsets));
        let stats =
            ConsumeStats { offset_table: [(queue.clone(), offsets)].into(), ..ConsumeStats::default() };
        let list = ConsumeStatsList {
            consume_stats_list: vec![[("CG".to_owned(), vec![stats])].into()],
            ..ConsumeStatsList::default()
        };
        for (min, expected) in [(1, "T CG b 0 5 2 3 N/A"), (2, "")] {
            let text = table(&list, &[(&queue, min)].into(), 0, &TimeZone::UTC);
            assert_eq!(Vec::from_iter(text.lines().nth(1).unwrap().split_whitespace()).join(" "), expected);
        }
    }
}
