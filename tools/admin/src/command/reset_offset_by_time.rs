//! `resetOffsetByTime`: resets an online or offline consumer group's offsets to a point in time.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context, ensure};
use protocol::body::{MessageQueue, ResetOffsetBody};
use protocol::light_queue;

use crate::broker_options::resolve_name;
use crate::command_context::{Command, CommandContext};
use crate::doctor::formatting::pluralize;
use crate::options::Opt;
use crate::output::JsonObject;
use crate::procedure::DRY_RUN;
use crate::reset::{ALL_QUEUES, END_OF_QUEUE_TIMESTAMP, OffsetReset, QueueReset};
use crate::text::{END_KEYWORDS, format_time_with_zone, now_millis, parse_time, truncate};
use crate::{groups, warn};

/// Timestamps that were probably meant as seconds (the years 2001 to 2286). As milliseconds they are in early 1970.
const PROBABLY_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;
/// The `-o` value that selects the offset at the time of `-s`. Source: RocketMQ
/// `AdminBrokerProcessor.resetOffsetInner`.
const BY_TIME: i64 = -1;

pub(crate) const COMMAND: Command = Command {
    name: "resetOffsetByTime",
    about: "Reset a consumer group's offsets to a point in time.",
    options: &[
        Opt::value("g", "group", "name of the group").required(),
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::value(
            "s",
            "timestamp",
            "start, end, now, an age (15m), a time (2026-11-22T19:38) or milliseconds",
        )
        .required(),
        Opt::boolean("f", "force", "whether the reset may skip unread messages (true|false)"),
        Opt::value(
            "c",
            "cluster",
            "at the brokers of this cluster; for a light queue, name its parent topic",
        ),
        Opt::broker("b", "broker", "only at this broker"),
        Opt::value("q", "queue", "with -b: only this queue"),
        Opt::value("o", "offset", "with -b and -q: this offset instead of a time"),
        DRY_RUN,
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let args = ctx.args;
    let (group, topic, input) = (args.required("g"), args.required("t"), args.required("s"));
    let timestamp = if END_KEYWORDS.contains(&input) {
        END_OF_QUEUE_TIMESTAMP
    } else {
        parse_time(input, now_millis(), &ctx.session.zone)?
    };
    let queue = args.number::<i32>("q")?.filter(|queue| *queue != ALL_QUEUES);
    let offset = args.number::<i64>("o")?.filter(|offset| *offset != BY_TIME);
    ensure!(
        if queue.is_some() { args.has("b") } else { offset.is_none() },
        "a reset of one queue needs both -b and -q; without them every queue would move to the time of -s"
    );
    let is_force = args.boolean("f").unwrap_or(true);
    // Like `end`, `now` also skips pending retries.
    let reset_time = if input == "now" && offset.is_none() { END_OF_QUEUE_TIMESTAMP } else { timestamp };
    let reset = OffsetReset { group, topic, timestamp: reset_time, is_force, cluster: args.value("c") };
    let target = match offset {
        Some(offset) => format!("offset {offset}"),
        None if timestamp == END_OF_QUEUE_TIMESTAMP => "the end".to_owned(),
        None => format_time_with_zone(timestamp, &ctx.session.zone),
    };
    if offset.is_none() && PROBABLY_SECONDS.contains(&timestamp) {
        let intended = format_time_with_zone(timestamp * 1_000, &ctx.session.zone);
        warn(&format!(
            "-s {input} looks like seconds, but counts as milliseconds: it means {target}, which is before all messages. For {intended}, use -s {timestamp}000"
        ));
    }
    if args.has(DRY_RUN.key()) {
        writeln!(ctx.out, "Dry run: group {group} would move to {target} in topic {topic}.")?;
        return dry_run(ctx, &reset, queue, offset).await;
    }
    let may_skip =
        reset_time == END_OF_QUEUE_TIMESTAMP || offset.is_some() || args.boolean("f") == Some(true);
    // A reset to the start (timestamp 0) skips nothing.
    if !may_skip && timestamp > 0 {
        refuse_skips(&ctx, &reset, queue, &target).await?;
    }
    if let (Some(broker), Some(queue)) = (args.value("b"), queue) {
        writeln!(
            ctx.out,
            "start reset consumer offset by specified, group[{group}], topic[{topic}], queueId[{queue}], \
             broker[{broker}], timestamp(string)[{input}], timestamp(long)[{timestamp}], target[{target}]"
        )?;
        let offset = reset.reset_queue(ctx.session, broker, queue, offset).await?;
        writeln!(ctx.out, "reset consumer offset to {offset}")?;
        return Ok(());
    }
    writeln!(
        ctx.out,
        "start reset consumer offset by specified, group[{group}], topic[{topic}], force[{is_force}], \
         timestamp(string)[{input}], timestamp(long)[{timestamp}], target[{target}]"
    )?;
    let new_offsets = match args.value("b") {
        // RocketMQ's tool ignores -b without -q, and so skips the backlog of the other brokers.
        Some(address) => {
            let name = resolve_name(ctx.session, address).await?;
            let new_offsets = reset.reset_queues_at_broker(ctx.session, Some(name.as_str())).await?;
            ensure!(
                !new_offsets.is_empty(),
                "broker {name} has no master, or no queue of topic {topic}: see mqadmin topicRoute"
            );
            new_offsets
        }
        None => reset.reset_all_queues(ctx.session).await?,
    };
    ctx.out.show(&table(&new_offsets), to_json_object(&new_offsets))?;
    Ok(())
}

/// The broker that `-b` names, or all brokers that the reset affects.
async fn addresses(ctx: &CommandContext<'_>, reset: &OffsetReset<'_>) -> anyhow::Result<Vec<String>> {
    Ok(match ctx.args.value("b") {
        Some(address) => vec![address.to_owned()],
        None => {
            ctx.session.brokers_of_topic(reset.cluster.unwrap_or(reset.topic)).await?.into_values().collect()
        }
    })
}

/// Fails if the reset would skip unread messages, since a time is easily mistyped. A group without offsets is exempt.
async fn refuse_skips(
    ctx: &CommandContext<'_>,
    reset: &OffsetReset<'_>,
    queue: Option<i32>,
    target: &str,
) -> anyhow::Result<()> {
    let (mut skipped, mut has_started) = (0, false);
    for address in addresses(ctx, reset).await? {
        let preview = reset.preview(ctx.session, &address, queue, None).await.context(
            "nothing was reset, because it is unknown whether that would skip unread messages (-f true allows it)",
        )?;
        skipped += preview.skipped();
        has_started |= preview.has_started();
    }
    ensure!(
        skipped == 0 || !has_started,
        "the reset to {target} would skip {} of group {}. Nothing was changed: give an earlier time, or -f true to skip them",
        pluralize(skipped, "unread message"),
        reset.group
    );
    Ok(())
}

/// Shows each queue's current and new offset, and how many messages would be redelivered or skipped.
async fn dry_run(
    ctx: CommandContext<'_>,
    reset: &OffsetReset<'_>,
    queue: Option<i32>,
    offset: Option<i64>,
) -> anyhow::Result<()> {
    let (addresses, group) = (addresses(&ctx, reset).await?, reset.group);
    let CommandContext { session, out, .. } = ctx;
    let (mut redelivered, mut skipped, mut first_deliveries) = (0, 0, 0);
    out.heading(&format!(
        "{:<32}  {:<8}  {:<16}  #newOffset\n",
        "#brokerName", "#queueId", "#currentOffset"
    ))?;
    for address in &addresses {
        let is_known = light_queue::is_light(group)
            || groups::config_at_broker(session, address, group).await?.is_some();
        ensure!(is_known, "broker {address} has no group {group}: mqadmin updateSubGroup creates it");
        let preview = reset.preview(session, address, queue, offset).await?;
        redelivered += preview.redelivered();
        first_deliveries += preview.first_deliveries();
        skipped += preview.skipped();
        for QueueReset { queue, current, new, .. } in &preview.queues {
            let current = current.unwrap_or(-1);
            let text = format!("{:<32}  {:<8}  {current:<16}  {new}\n", queue.broker_name, queue.queue_id);
            out.show(
                &text,
                JsonObject::from_body(queue).value("currentOffset", &current).value("newOffset", new),
            )?;
        }
    }
    if first_deliveries > 0 {
        writeln!(
            out,
            "The group would consume {} in queues where it has no offset yet.",
            pluralize(first_deliveries, "message")
        )?;
    }
    Ok(writeln!(
        out,
        "The group would consume {} again, and skip {skipped}.",
        pluralize(redelivered, "message")
    )?)
}

pub(super) fn to_json_object(new_offsets: &BTreeMap<MessageQueue, i64>) -> JsonObject {
    JsonObject::from_body(&ResetOffsetBody { offset_table: new_offsets.clone() })
}

pub(super) fn table(new_offsets: &BTreeMap<MessageQueue, i64>) -> String {
    let mut text = format!("{:<40}  {:<40}  {:<40}\n", "#brokerName", "#queueId", "#offset");
    for (queue, offset) in new_offsets {
        text += &format!("{:<40}  {:<40}  {offset:<40}\n", truncate(&queue.broker_name, 32), queue.queue_id);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by RocketMQ 5.3.3.
    #[test]
    fn the_table_is_rocketmqs() {
        let new_offsets = [(MessageQueue::new("TopicA", "broker-a", 3), 3)].into();
        let expected = [
            "#brokerName                               #queueId                                  #offset                                 \n",
            "broker-a                                  3                                         3                                       \n",
        ];
        assert_eq!(table(&new_offsets), expected.concat());
    }
}
