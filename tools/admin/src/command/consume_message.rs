//! `consumeMessage`: prints a topic's messages without committing offsets.

use anyhow::bail;
use protocol::body::MessageQueue;

use crate::command_context::{Command, CommandContext};
use crate::message_text::{format_message_line, to_json_object};
use crate::offsets::{self, PullStatus, queue_text};
use crate::options::Opt;
use crate::text::{now_millis, parse_time};

pub(crate) const COMMAND: Command = Command {
    name: "consumeMessage",
    about: "Print messages of a topic.",
    options: &[
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::broker_name("b", "brokerName", "only from this broker"),
        Opt::value("i", "queueId", "only from this queue, with -b"),
        Opt::value("o", "offset", "start offset, with -b and -i"),
        Opt::value("g", "consumerGroup", "accepted for compatibility; no offset is committed"),
        Opt::value(
            "s",
            "beginTimestamp",
            "earliest store time: an age (15m), a time (2026-11-22T19:38) or milliseconds",
        ),
        Opt::value(
            "e",
            "endTimestamp",
            "latest store time: an age (15m), a time (2026-11-22T19:38) or milliseconds",
        ),
        Opt::value("c", "MessageNumber", "maximum messages per queue [default: 128]"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

/// The default limit per queue. Source: RocketMQ `ConsumeMessageCommand`.
const MESSAGES_MAX: i64 = 128;

struct PrintRange {
    offset: Option<i64>,
    from: Option<i64>,
    to: Option<i64>,
    count: i64,
    /// Whether the operator named the queue.
    is_one_queue: bool,
}

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (args, now) = (ctx.args, now_millis());
    let time = |key: &str| args.value(key).map(|text| parse_time(text, now, &ctx.session.zone)).transpose();
    let range = PrintRange {
        offset: args.number("o")?,
        from: time("s")?,
        to: time("e")?,
        count: args.number("c")?.unwrap_or(MESSAGES_MAX),
        is_one_queue: args.has("i"),
    };
    let queue: Option<i32> = args.number("i")?;
    range.validate(args.has("b"), queue.is_some(), now)?;
    let topic = args.required("t");
    let route = ctx.session.route(topic).await?;
    let addresses = crate::session::broker_addresses(&route);
    let mut has_queue = false;
    for message_queue in offsets::readable_queues(topic, &route) {
        let is_selected = args.value("b").is_none_or(|broker| broker == message_queue.broker_name)
            && queue.is_none_or(|queue| queue == message_queue.queue_id);
        if let Some(address) = addresses.get(&message_queue.broker_name).filter(|_| is_selected) {
            has_queue = true;
            print_queue(&mut ctx, address, &message_queue, &range).await?;
        }
    }
    if !has_queue {
        bail!("topic {topic} has no such queue");
    }
    Ok(())
}

impl PrintRange {
    /// The line for a queue that has more messages than were printed. The typo "oldler" is RocketMQ's.
    fn truncation_line(&self, queue: &MessageQueue) -> String {
        match self.is_one_queue {
            true => format!("The oldler {} message will be provided", self.count),
            false => {
                format!("The older {} message of the {} queue will be provided", self.count, queue.queue_id)
            }
        }
    }

    fn validate(&self, has_broker: bool, has_queue: bool, now: i64) -> anyhow::Result<()> {
        if self.count <= 0 {
            bail!("Please input a positive messageNumber!");
        }
        if has_queue && !has_broker {
            bail!("Please set the brokerName before queueId!");
        }
        if self.offset.is_some() && !has_queue {
            bail!("Please set queueId before offset!");
        }
        if self.from.is_some_and(|from| from > now) {
            bail!("Please set the beginTimestamp before now!");
        }
        if self.to.is_some_and(|to| to > now) {
            bail!("Please set the endTimestamp before now!");
        }
        if self.from.zip(self.to).is_some_and(|(from, to)| from > to) {
            bail!("Please make sure that the beginTimestamp is less than or equal to the endTimestamp");
        }
        Ok(())
    }
}

async fn print_queue(
    ctx: &mut CommandContext<'_>,
    address: &str,
    queue: &MessageQueue,
    range: &PrintRange,
) -> anyhow::Result<()> {
    let session = ctx.session;
    let mut from = offsets::min(session, address, queue).await?;
    let mut to = offsets::max(session, address, queue).await?;
    if let Some(time) = range.from {
        from = offsets::at_time(session, address, queue, time).await?;
    }
    if let Some(time) = range.to {
        to = offsets::at_time(session, address, queue, time).await?;
    }
    if let Some(offset) = range.offset {
        if offset > to {
            ctx.out.heading(&format!("{} no matched msg, offset={offset}\n", queue_text(queue)))?;
            return Ok(());
        }
        from = offset.max(from);
    }
    if to - from > range.count {
        ctx.out.heading(&(range.truncation_line(queue) + "\n"))?;
        to = from + range.count - 1;
    }
    print_from(ctx, address, queue, from, to).await
}

/// Prints the messages from one offset to another, both included.
async fn print_from(
    ctx: &mut CommandContext<'_>,
    address: &str,
    queue: &MessageQueue,
    from: i64,
    to: i64,
) -> anyhow::Result<()> {
    let mut offset = from;
    while offset <= to {
        let pulled = offsets::pull(ctx.session, address, queue, "*", offset, to - offset + 1).await?;
        let (name, status) = (queue_text(queue), pulled.status.name());
        match pulled.status {
            PullStatus::Found => {
                ctx.out.heading("Consume ok\n")?;
                for message in &pulled.messages {
                    ctx.out.show(
                        &format_message_line(&queue.broker_name, message, true),
                        to_json_object(message),
                    )?;
                }
            }
            PullStatus::NoMatchedMessage => {
                ctx.out.heading(&format!("{name} no matched msg. status={status}, offset={offset}\n"))?;
            }
            PullStatus::NoNewMessage | PullStatus::OffsetIllegal => {
                ctx.out.heading(&format!("{name} print msg finished. status={status}, offset={offset}\n"))?;
                return Ok(());
            }
        }
        if pulled.next_offset <= offset {
            bail!("{name}: a pull at offset {offset} did not advance; run the command again");
        }
        offset = pulled.next_offset;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_options_get_rocketmqs_errors() {
        let check = |range: PrintRange, has_broker, has_queue| {
            range.validate(has_broker, has_queue, 100).err().map(|error| error.to_string())
        };
        let range = |offset, from, to, count| PrintRange { offset, from, to, count, is_one_queue: false };
        assert_eq!(check(range(None, None, None, 1), false, false), None);
        assert_eq!(
            check(range(None, None, None, 0), false, false).unwrap(),
            "Please input a positive messageNumber!"
        );
        assert_eq!(
            check(range(None, None, None, 1), false, true).unwrap(),
            "Please set the brokerName before queueId!"
        );
        assert_eq!(
            check(range(Some(1), None, None, 1), true, false).unwrap(),
            "Please set queueId before offset!"
        );
        assert!(check(range(None, Some(101), None, 1), false, false).is_some());
        assert!(check(range(None, None, Some(101), 1), false, false).is_some());
        assert!(check(range(None, Some(50), Some(40), 1), false, false).is_some());
    }
}
