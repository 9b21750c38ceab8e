//! `resetOffsetByTime`: takes a group to a point in time, online or not.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::ensure;
use protocol::body::{ALL_LITE_TOPICS, MessageQueue, ResetOffsetBody, TopicOffset};
use protocol::light;

use crate::broker_options::name_at;
use crate::call::{Call, Command};
use crate::doctor::words::several;
use crate::options::Opt;
use crate::output::Shown;
use crate::overlap::Lookups;
use crate::procedure::DRY_RUN;
use crate::reset::{ALL_QUEUES, AT_END, Position, Reset};
use crate::session::reachable;
use crate::text::{END, front, now_millis, parse_time, time_with_zone};
use crate::{groups, offsets, topics, warn};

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
        Opt::boolean("f", "force", "allow offsets to move forward too (true|false) [default: true]"),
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
        return preview(call, &reset, queue, offset).await;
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
            ensure!(!done.is_empty(), "broker {name} has no queue of topic {topic}: see mqadmin topicRoute");
            done
        }
        None => reset.all_queues(call.session).await?,
    };
    call.out.show(&table(&done), shown(&done))?;
    Ok(())
}

/// Shows the position and the new offset of each queue, and what the group would consume again or skip.
async fn preview(
    call: Call<'_>,
    reset: &Reset<'_>,
    only_queue: Option<i32>,
    offset: Option<i64>,
) -> anyhow::Result<()> {
    let Call { session, given, out } = call;
    let Reset { group, topic, .. } = *reset;
    let addresses = match given.value("b") {
        Some(address) => vec![address.to_owned()],
        None => reachable(&session.route(reset.cluster.unwrap_or(topic)).await?).into_values().collect(),
    };
    let mut repeated = 0;
    let mut skipped = 0;
    out.heading(&format!(
        "{:<32}  {:<8}  {:<16}  #newOffset\n",
        "#brokerName", "#queueId", "#currentOffset"
    ))?;
    for address in &addresses {
        let is_known = light::is_light(group) || groups::known_at(session, address, group).await?.is_some();
        ensure!(is_known, "broker {address} has no group {group}: mqadmin updateSubGroup creates it");
        let stats = groups::stats_at(session, address, group, Some(topic)).await?;
        let is_lite = stats.offset_table.keys().any(|queue| queue.queue_id == ALL_LITE_TOPICS);
        ensure!(!is_lite, "--dryRun cannot show all lite topics of {topic}: see mqadmin getLiteGroupInfo");
        // A broker that applies resets itself ignores -f.
        let may_skip = reset.is_force
            || session.settings_of(address).await?.get("useServerSideResetOffset") == Some("true");
        let mut queues = topics::stats_at(session, address, topic).await?.offset_table;
        queues.retain(|queue, _| only_queue.is_none_or(|only| only == queue.queue_id));
        ensure!(
            !queues.is_empty(),
            "broker {address} has no such queue of topic {topic}: see mqadmin topicStatus"
        );
        let mut popped = reset.pop_positions(session, address).await?;
        // The reset of one queue names an offset, which skips the message that blocks an ordered group.
        popped.retain(|_, position| !position.is_ordered || only_queue.is_none());
        let mut lookups = Lookups::new(session, &queues, |(queue, kept)| async move {
            let committed = offsets::consumed(session, address, group, queue).await?;
            let wanted = match offset {
                Some(offset) => kept_offset(offset, kept)?,
                None => reset.target(session, address, queue).await?,
            };
            anyhow::Ok((committed, wanted))
        });
        while let Some(((queue, kept), found)) = lookups.next().await {
            let (committed, wanted) = found?;
            let position = popped.get(&queue.queue_id).copied().or_else(|| committed.map(Position::at));
            let current = position.map(|position| position.next);
            let new = current.filter(|_| !may_skip).map_or(wanted, |current| current.min(wanted));
            let from =
                Position { next: current.unwrap_or(0).max(kept.min_offset), ..position.unwrap_or_default() };
            repeated += from.repeated(new);
            skipped += from.skipped(new, may_skip && reset.timestamp == AT_END && new >= kept.max_offset);
            let current = current.unwrap_or(-1);
            let text = format!("{:<32}  {:<8}  {current:<16}  {new}\n", queue.broker_name, queue.queue_id);
            out.show(&text, Shown::body(queue).value("currentOffset", &current).value("newOffset", &new))?;
        }
    }
    Ok(writeln!(out, "The group would consume {} again, and skip {skipped}.", several(repeated, "message"))?)
}

/// The nearest offset that the queue still has.
fn kept_offset(offset: i64, kept: &TopicOffset) -> anyhow::Result<i64> {
    let max = kept.max_offset;
    ensure!((0..=max + 1).contains(&offset), "offset {offset} is outside the queue, which ends at {max}");
    Ok(offset.max(kept.min_offset).min(max))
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
