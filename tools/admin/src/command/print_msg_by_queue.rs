//! `printMsgByQueue`: prints the messages of one queue, or counts them by tag.

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::bail;
use protocol::body::MessageQueue;

use super::print_msg::offset_range;
use crate::command_context::{Command, CommandContext};
use crate::message_text::{format_message_line, to_json_object};
use crate::offsets::{self, PullStatus};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::text::{now_millis, parse_time};

pub(crate) const COMMAND: Command = Command {
    name: "printMsgByQueue",
    about: "Print the messages of a queue, or count them by tag.",
    options: &[
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::broker_name("a", "brokerName", "the broker").required(),
        Opt::value("i", "queueId", "the queue").required(),
        Opt::value("c", "charsetName", "character set of the bodies (UTF-8)"),
        Opt::value("s", "subExpression", "only these tags: TagA || TagB"),
        Opt::value(
            "b",
            "beginTimestamp",
            "earliest store time: an age (15m), a time (2026-11-22T19:38) or milliseconds",
        ),
        Opt::value(
            "e",
            "endTimestamp",
            "latest store time: an age (15m), a time (2026-11-22T19:38) or milliseconds",
        ),
        Opt::boolean("p", "print msg", "whether to print messages (true|false) [default: false]"),
        Opt::boolean("d", "printBody", "whether to print bodies (true|false) [default: false]"),
        Opt::boolean("f", "calculate", "whether to count by tag (true|false) [default: false]"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

#[derive(Debug)]
pub(super) struct QueuePrintRange {
    /// First offset.
    pub from: i64,
    /// Offset after the last.
    pub to: i64,
    pub show_messages: bool,
    pub show_body: bool,
    /// Messages by tag, when they are to be counted.
    pub counts: Option<RefCell<BTreeMap<String, i64>>>,
}

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let args = ctx.args;
    let time =
        |key: &str| args.value(key).map(|text| parse_time(text, now_millis(), &ctx.session.zone)).transpose();
    let (from, to) = (time("b")?, time("e")?);
    let queue = MessageQueue::new(args.required("t"), args.required("a"), args.required_number("i")?);
    let address = ctx.session.address_of_broker(&queue.broker_name).await?;
    let range = QueuePrintRange {
        show_messages: args.boolean("p").unwrap_or_default(),
        show_body: args.boolean("d").unwrap_or_default(),
        counts: args.boolean("f").unwrap_or_default().then(RefCell::default),
        ..offset_range(&ctx, &address, &queue, from, to).await?
    };
    print_range(&mut ctx, &address, &queue, &range).await?;
    if let Some(counts) = range.counts {
        let counts = counts.into_inner();
        ctx.out.show(&tag_lines(&counts), JsonObject::default().value("tags", &counts))?;
    }
    Ok(())
}

pub(super) async fn print_range(
    ctx: &mut CommandContext<'_>,
    address: &str,
    queue: &MessageQueue,
    range: &QueuePrintRange,
) -> anyhow::Result<()> {
    let expression = ctx.args.value("s").unwrap_or("*");
    let mut offset = range.from;
    while offset < range.to {
        let pulled =
            offsets::pull(ctx.session, address, queue, expression, offset, range.to - offset).await?;
        match pulled.status {
            PullStatus::Found | PullStatus::NoMatchedMessage => {}
            PullStatus::NoNewMessage | PullStatus::OffsetIllegal => return Ok(()),
        }
        for message in &pulled.messages {
            if let Some(counts) = &range.counts {
                let tag = message.tags().unwrap_or_default().to_owned();
                *counts.borrow_mut().entry(tag).or_default() += 1;
            }
            if range.show_messages {
                let text = format_message_line(&queue.broker_name, message, range.show_body);
                ctx.out.show(&text, to_json_object(message))?;
            }
        }
        if pulled.next_offset <= offset {
            bail!(
                "{}: a pull at offset {offset} did not advance; run the command again",
                offsets::queue_text(queue)
            );
        }
        offset = pulled.next_offset;
    }
    Ok(())
}

fn tag_lines(counts: &BTreeMap<String, i64>) -> String {
    let mut sorted: Vec<_> = counts.iter().collect();
    sorted.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    sorted.iter().map(|(tag, count)| format!("Tag: {tag:<30} Count: {count}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by RocketMQ 5.3.3.
    #[test]
    fn tags_are_counted_in_rocketmqs_lines() {
        let counts = [("TagA".to_owned(), 1), ("TagB".to_owned(), 2)].into();
        assert_eq!(
            tag_lines(&counts),
            "Tag: TagB                           Count: 2\nTag: TagA                           Count: 1\n"
        );
    }
}
