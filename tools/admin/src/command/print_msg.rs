//! `printMsg`: prints the messages of a topic, queue after queue.

use protocol::body::MessageQueue;

use super::print_msg_by_queue::{QueuePrintRange, print_range};
use crate::command_context::{Command, CommandContext};
use crate::offsets;
use crate::options::Opt;
use crate::text::{now_millis, parse_time};

pub(crate) const COMMAND: Command = Command {
    name: "printMsg",
    about: "Print the messages of a topic.",
    options: &[
        Opt::value("t", "topic", "name of the topic").required(),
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
        Opt::boolean("d", "printBody", "whether to print bodies (true|false) [default: true]"),
        Opt::value("l", "lmqParentTopic", "for a light queue: use the route of this parent topic"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let args = ctx.args;
    let time =
        |key: &str| args.value(key).map(|text| parse_time(text, now_millis(), &ctx.session.zone)).transpose();
    let (from, to) = (time("b")?, time("e")?);
    let topic = args.required("t");
    let route = ctx.session.route(args.value("l").unwrap_or(topic)).await?;
    let addresses = crate::session::broker_addresses(&route);
    for queue in offsets::readable_queues(topic, &route) {
        let Some(address) = addresses.get(&queue.broker_name) else { continue };
        let range = offset_range(&ctx, address, &queue, from, to).await?;
        let (from, to, name) = (range.from, range.to, offsets::queue_text(&queue));
        ctx.out.heading(&format!("minOffset={from}, maxOffset={to}, {name}\n"))?;
        print_range(&mut ctx, address, &queue, &range).await?;
        ctx.out.heading("--------------------------------------------------------\n")?;
    }
    Ok(())
}

pub(super) async fn offset_range(
    ctx: &CommandContext<'_>,
    address: &str,
    queue: &MessageQueue,
    from: Option<i64>,
    to: Option<i64>,
) -> anyhow::Result<QueuePrintRange> {
    Ok(QueuePrintRange {
        from: match from {
            Some(time) => offsets::at_time(ctx.session, address, queue, time).await?,
            None => offsets::min(ctx.session, address, queue).await?,
        },
        to: match to {
            Some(time) => offsets::at_time(ctx.session, address, queue, time).await?,
            None => offsets::max(ctx.session, address, queue).await?,
        },
        show_messages: true,
        show_body: ctx.args.boolean("d").unwrap_or(true),
        counts: None,
    })
}
