//! `resetOffsetByTime`: takes a group to a point in time, online or not.

use std::collections::BTreeMap;

use anyhow::ensure;
use protocol::body::{MessageQueue, ResetOffsetBody};

use crate::broker_options::name_at;
use crate::call::{Call, Command};
use crate::options::Opt;
use crate::output::Shown;
use crate::reset::{AT_END, Reset};
use crate::text::{END, front, now_millis, parse_time};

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
        Opt::value("c", "cluster", "at the brokers of this cluster or of this parent topic"),
        Opt::broker("b", "broker", "only at this broker"),
        Opt::value("q", "queue", "with -b: the one queue"),
        Opt::value("o", "offset", "with -b and -q: the offset itself"),
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let given = call.given;
    let (group, topic, typed) = (given.need("g"), given.need("t"), given.need("s"));
    let timestamp =
        if END.contains(&typed) { AT_END } else { parse_time(typed, now_millis(), &call.session.zone)? };
    ensure!(
        (given.has("b") && given.has("q")) || !(given.has("q") || given.has("o")),
        "a reset of one queue needs both -b and -q; without them every queue would move to the time of -s"
    );
    let is_force = given.truth("f").unwrap_or(true);
    let reset = Reset { group, topic, timestamp, is_force, cluster: given.value("c") };
    if let (Some(broker), Some(queue)) = (given.value("b"), given.number::<i32>("q")?) {
        writeln!(
            call.out,
            "start reset consumer offset by specified, group[{group}], topic[{topic}], queueId[{queue}], \
             broker[{broker}], timestamp(string)[{typed}], timestamp(long)[{timestamp}]"
        )?;
        let offset = reset.one_queue(call.session, broker, queue, given.number("o")?).await?;
        writeln!(call.out, "reset consumer offset to {offset}")?;
        return Ok(());
    }
    writeln!(
        call.out,
        "start reset consumer offset by specified, group[{group}], topic[{topic}], force[{is_force}], \
         timestamp(string)[{typed}], timestamp(long)[{timestamp}]"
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

/// The same for `--json`.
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
