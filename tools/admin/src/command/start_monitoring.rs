//! `startMonitoring`: prints each consumer group's lag and stuck members every minute.
//!
//! The lines go to standard output. RocketMQ's tool writes them to its client log.

use std::collections::BTreeMap;
use std::time::Duration;

use protocol::body::{ConsumeStats, MessageQueue, OffsetWrapper};
use protocol::topic;

use crate::command_context::{Command, CommandContext};
use crate::output::JsonObject;
use crate::running_info::{is_same_subscription, stuck_queues};
use crate::session::Session;
use crate::text::now_millis;
use crate::{groups, offsets, topics};

pub(crate) const COMMAND: Command = Command {
    name: "startMonitoring",
    about: "Report lagging and stuck consumer groups every minute.",
    options: &[],
    run: |ctx| Box::pin(run(ctx)),
};

/// Source: RocketMQ `MonitorConfig.roundInterval`.
const ROUND_INTERVAL: Duration = Duration::from_secs(60);
const SEPARATOR: &str = "=========================================";

/// A consumer group's lag in one topic. Source: RocketMQ `UndoneMsgs`.
#[derive(Debug, Default, PartialEq)]
struct UndoneMessages {
    total: i64,
    /// The largest lag of any queue.
    single_queue: i64,
    /// Time between the last message that was consumed and the newest one.
    delay_ms: i64,
}

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    loop {
        ctx.out.heading(&format!("[MONITOR] {SEPARATOR}beginRound\n"))?;
        for name in topics::all(ctx.session).await?.topic_list.iter().filter(|name| topic::is_retry(name)) {
            // An error about one group must not hide the others.
            if let Ok(lines) = group_report(ctx.session, name).await {
                for (text, json) in lines {
                    ctx.out.show(&text, json)?;
                }
            }
        }
        ctx.out.heading(&format!("[MONITOR] {SEPARATOR}endRound\n"))?;
        ctx.out.flush()?;
        ctx.session.warn_of_denial();
        ctx.session.absent_brokers.warn_if_any();
        tokio::time::sleep(ROUND_INTERVAL).await;
    }
}

/// Fails for a group without connected members.
async fn group_report(session: &Session, retry_topic: &str) -> anyhow::Result<Vec<(String, JsonObject)>> {
    let group = &retry_topic[topic::RETRY_PREFIX.len()..];
    let brokers = session.brokers_of_topic(retry_topic).await?;
    let connection = groups::connection(session, &brokers, group).await?;
    let stats = groups::stats(session, &brokers, group, None).await?;
    let mut lines = Vec::new();
    for (topic, queues) in by_topic(&stats) {
        let mut undone = UndoneMessages::default();
        for (queue, offsets) in queues {
            let newest = match brokers.get(&queue.broker_name).filter(|_| offsets.last_timestamp > 0) {
                Some(address) => newest_store_time(session, address, queue, offsets.broker_offset).await,
                None => None,
            };
            undone.add(offsets, newest);
        }
        lines.push(undone.report(group, topic));
    }
    let mut members = Vec::new();
    for member in connection.connection_set {
        for address in brokers.values() {
            let info = groups::running_info(session, address, group, &member.client_id, false).await;
            if let Ok(info) = info {
                members.push((member.client_id.clone(), info));
                break;
            }
        }
    }
    let notify = |event: &str| {
        let text =
            format!("[MONITOR]  [NOTIFY] reportConsumerRunningInfo: ConsumerGroup: {group}, {event}\n");
        (text, JsonObject::default().text("consumerGroup", group).text("notify", event))
    };
    if !is_same_subscription(&members) {
        lines.push(notify("Subscription different"));
    }
    let now = now_millis();
    for (client, info) in &members {
        let stuck = stuck_queues(client, info, now).into_iter();
        lines.extend(stuck.map(|(_, line)| notify(&format!("ClientId: {client}, {}", line.trim_end()))));
    }
    Ok(lines)
}

fn by_topic(stats: &ConsumeStats) -> BTreeMap<&str, Vec<(&MessageQueue, &OffsetWrapper)>> {
    let mut by_topic: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for (queue, offsets) in &stats.offset_table {
        by_topic.entry(&queue.topic).or_default().push((queue, offsets));
    }
    by_topic
}

async fn newest_store_time(session: &Session, address: &str, queue: &MessageQueue, end: i64) -> Option<i64> {
    let pulled = offsets::pull(session, address, queue, "*", end - 1, 1).await.ok()?;
    pulled.messages.first().map(|message| message.store_timestamp)
}

impl UndoneMessages {
    fn add(&mut self, offsets: &OffsetWrapper, newest: Option<i64>) {
        let lag = offsets.lag().max(0);
        self.total += lag;
        self.single_queue = self.single_queue.max(lag);
        self.delay_ms = self.delay_ms.max(newest.map_or(0, |newest| newest - offsets.last_timestamp));
    }

    fn report(&self, group: &str, topic: &str) -> (String, JsonObject) {
        let Self { total, single_queue, delay_ms } = self;
        let text = format!(
            "[MONITOR] reportUndoneMsgs: UndoneMsgs [consumerGroup={group}, topic={topic}, undoneMsgsTotal={total}, \
             undoneMsgsSingleMQ={single_queue}, undoneMsgsDelayTimeMills={delay_ms}]\n"
        );
        let json = JsonObject::default()
            .text("consumerGroup", group)
            .text("topic", topic)
            .value("undoneMsgsTotal", total)
            .value("undoneMsgsSingleMQ", single_queue)
            .value("undoneMsgsDelayTimeMills", delay_ms);
        (text, json)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undone_messages_are_summed_over_the_queues() {
        let offsets = |broker_offset, consumer_offset, last_timestamp| OffsetWrapper {
            broker_offset,
            consumer_offset,
            last_timestamp,
            pull_offset: 0,
            ..OffsetWrapper::default()
        };
        let mut undone = UndoneMessages::default();
        undone.add(&offsets(10, 4, 1_000), Some(1_500));
        undone.add(&offsets(3, 5, 0), None);
        undone.add(&offsets(2, 1, 900), Some(1_000));
        assert_eq!(undone, UndoneMessages { total: 7, single_queue: 6, delay_ms: 500 });
        assert!(
            undone.report("CG", "T").0.contains("UndoneMsgs [consumerGroup=CG, topic=T, undoneMsgsTotal=7, ")
        );
    }
}
