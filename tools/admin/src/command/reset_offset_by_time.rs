//! `resetOffsetByTime`: takes a group to a point in time, online or not.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context, ensure};
use protocol::body::{MessageQueue, ResetOffsetBody};
use protocol::light;

use crate::broker_options::name_at;
use crate::call::{Call, Command};
use crate::doctor::words::several;
use crate::options::Opt;
use crate::output::Shown;
use crate::procedure::DRY_RUN;
use crate::reset::{ALL_QUEUES, AT_END, Reset, Step};
use crate::text::{END, front, now_millis, parse_time, time_with_zone};
use crate::{groups, warn};

/// As seconds these numbers are the years 2001 to 2286, and as milliseconds the first months of 1970.
const LIKE_SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;
/// As an offset: the one at the time of `-s`. Source: RocketMQ `AdminBrokerProcessor.resetOffsetInner`.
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
        Opt::boolean("f", "force", "whether a time may skip unread messages (true|false)"),
        Opt::value(
            "c",
            "cluster",
            "at the brokers of this cluster; for a light queue, name its parent topic",
        ),
        Opt::broker("b", "broker", "only at this broker"),
        Opt::value("q", "queue", "with -b: the one queue"),
        Opt::value("o", "offset", "with -b and -q: the offset itself"),
        DRY_RUN,
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let given = call.given;
    let (group, topic, typed) = (given.need("g"), given.need("t"), given.need("s"));
    let timestamp =
        if END.contains(&typed) { AT_END } else { parse_time(typed, now_millis(), &call.session.zone)? };
    let queue = given.number::<i32>("q")?.filter(|queue| *queue != ALL_QUEUES);
    let offset = given.number::<i64>("o")?.filter(|offset| *offset != BY_TIME);
    ensure!(
        if queue.is_some() { given.has("b") } else { offset.is_none() },
        "a reset of one queue needs both -b and -q; without them every queue would move to the time of -s"
    );
    let is_force = given.truth("f").unwrap_or(true);
    // Like the end, the present skips the waiting retries too.
    let asked = if typed == "now" && offset.is_none() { AT_END } else { timestamp };
    let reset = Reset { group, topic, timestamp: asked, is_force, cluster: given.value("c") };
    let target = match offset {
        Some(offset) => format!("offset {offset}"),
        None if timestamp == AT_END => "the end".to_owned(),
        None => time_with_zone(timestamp, &call.session.zone),
    };
    if offset.is_none() && LIKE_SECONDS.contains(&timestamp) {
        let meant = time_with_zone(timestamp * 1_000, &call.session.zone);
        warn(&format!(
            "-s {typed} looks like seconds, but counts as milliseconds: it means {target}, which is before all messages. For {meant}, use -s {timestamp}000"
        ));
    }
    if given.has(DRY_RUN.key()) {
        writeln!(call.out, "Dry run: group {group} would move to {target} in topic {topic}.")?;
        return dry_run(call, &reset, queue, offset).await;
    }
    let may_skip = asked == AT_END || offset.is_some() || given.truth("f") == Some(true);
    // The start is before all messages.
    if !may_skip && timestamp > 0 {
        refuse_skips(&call, &reset, queue, &target).await?;
    }
    if let (Some(broker), Some(queue)) = (given.value("b"), queue) {
        writeln!(
            call.out,
            "start reset consumer offset by specified, group[{group}], topic[{topic}], queueId[{queue}], \
             broker[{broker}], timestamp(string)[{typed}], timestamp(long)[{timestamp}], target[{target}]"
        )?;
        let offset = reset.one_queue(call.session, broker, queue, offset).await?;
        writeln!(call.out, "reset consumer offset to {offset}")?;
        return Ok(());
    }
    writeln!(
        call.out,
        "start reset consumer offset by specified, group[{group}], topic[{topic}], force[{is_force}], \
         timestamp(string)[{typed}], timestamp(long)[{timestamp}], target[{target}]"
    )?;
    let done = match given.value("b") {
        // RocketMQ's tool ignores -b without -q, and so skips the backlog of the other brokers.
        Some(address) => {
            let name = name_at(call.session, address).await?;
            let done = reset.queues_at(call.session, Some(name.as_str())).await?;
            ensure!(
                !done.is_empty(),
                "broker {name} has no master, or no queue of topic {topic}: see mqadmin topicRoute"
            );
            done
        }
        None => reset.all_queues(call.session).await?,
    };
    call.out.show(&table(&done), shown(&done))?;
    Ok(())
}

/// The broker that `-b` names, or all of the reset.
async fn addresses(call: &Call<'_>, reset: &Reset<'_>) -> anyhow::Result<Vec<String>> {
    Ok(match call.given.value("b") {
        Some(address) => vec![address.to_owned()],
        None => call.session.brokers_of(reset.cluster.unwrap_or(reset.topic)).await?.into_values().collect(),
    })
}

/// Fails if a time, which is easily mistyped, would skip unread messages. A new group may begin at any time.
async fn refuse_skips(
    call: &Call<'_>,
    reset: &Reset<'_>,
    queue: Option<i32>,
    target: &str,
) -> anyhow::Result<()> {
    let (mut skipped, mut has_begun) = (0, false);
    for address in addresses(call, reset).await? {
        let preview = reset.preview(call.session, &address, queue, None).await.context(
            "nothing was reset, because it is unknown whether that would skip unread messages (-f true allows it)",
        )?;
        skipped += preview.skipped();
        has_begun |= preview.has_begun();
    }
    ensure!(
        skipped == 0 || !has_begun,
        "the reset to {target} would skip {} of group {}. Nothing was changed: give an earlier time, or -f true to skip them",
        several(skipped, "unread message"),
        reset.group
    );
    Ok(())
}

/// Shows the position and the new offset of each queue, and what the group would consume again or skip.
async fn dry_run(
    call: Call<'_>,
    reset: &Reset<'_>,
    queue: Option<i32>,
    offset: Option<i64>,
) -> anyhow::Result<()> {
    let (addresses, group) = (addresses(&call, reset).await?, reset.group);
    let Call { session, out, .. } = call;
    let (mut repeated, mut skipped, mut first) = (0, 0, 0);
    out.heading(&format!(
        "{:<32}  {:<8}  {:<16}  #newOffset\n",
        "#brokerName", "#queueId", "#currentOffset"
    ))?;
    for address in &addresses {
        let is_known = light::is_light(group) || groups::known_at(session, address, group).await?.is_some();
        ensure!(is_known, "broker {address} has no group {group}: mqadmin updateSubGroup creates it");
        let preview = reset.preview(session, address, queue, offset).await?;
        repeated += preview.repeated();
        first += preview.first_deliveries();
        skipped += preview.skipped();
        for Step { queue, current, new, .. } in &preview.steps {
            let current = current.unwrap_or(-1);
            let text = format!("{:<32}  {:<8}  {current:<16}  {new}\n", queue.broker_name, queue.queue_id);
            out.show(&text, Shown::body(queue).value("currentOffset", &current).value("newOffset", new))?;
        }
    }
    if first > 0 {
        writeln!(
            out,
            "The group would consume {} in queues where it has no offset yet.",
            several(first, "message")
        )?;
    }
    Ok(writeln!(out, "The group would consume {} again, and skip {skipped}.", several(repeated, "message"))?)
}

/// The queues with their new offsets, for `--json`.
pub(super) fn shown(done: &BTreeMap<MessageQueue, i64>) -> Shown {
    Shown::body(&ResetOffsetBody { offset_table: done.clone() })
}

/// The queues with their new offsets.
pub(super) fn table(done: &BTreeMap<MessageQueue, i64>) -> String {
    let mut text = format!("{:<40}  {:<40}  {:<40}\n", "#brokerName", "#queueId", "#offset");
    for (queue, offset) in done {
        text += &format!("{:<40}  {:<40}  {offset:<40}\n", front(&queue.broker_name, 32), queue.queue_id);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by RocketMQ 5.3.3.
    #[test]
    fn the_table_is_rocketmqs() {
        let done = [(MessageQueue::new("TopicA", "broker-a", 3), 3)].into();
        let expected = [
            "#brokerName                               #queueId                                  #offset                                 \n",
            "broker-a                                  3                                         3                                       \n",
        ];
        assert_eq!(table(&done), expected.concat());
    }
}
