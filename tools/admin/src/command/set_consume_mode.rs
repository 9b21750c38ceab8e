//! `setConsumeMode`: sets whether a consumer group consumes a topic with PULL or POP.

use anyhow::bail;
use protocol::body::{Body, SetMessageRequestModeRequestBody};
use protocol::{RemotingCommand, RequestCode};

use crate::command_context::{Command, CommandContext};
use crate::doctor::formatting::pluralize;
use crate::groups;
use crate::options::Opt;

pub(crate) const COMMAND: Command = Command {
    name: "setConsumeMode",
    about: "Set a consumer group's mode for a topic: PULL or POP.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").required_unless_alternative(),
        Opt::value("c", "clusterName", "at every master of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
        Opt::value("t", "topicName", "name of the topic").required(),
        Opt::value("g", "groupName", "name of the consumer group").required(),
        Opt::value("m", "mode", "PULL or POP").required(),
        Opt::value("q", "popShareQueueNum", "how many more queues each consumer pops from, 0 for all"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let mode = ctx.args.required("m").to_uppercase();
    if !matches!(mode.as_str(), "PULL" | "POP") {
        bail!("invalid mode {mode}: expected PULL or POP");
    }
    let body = SetMessageRequestModeRequestBody {
        consumer_group: ctx.args.required("g").to_owned(),
        topic: ctx.args.required("t").to_owned(),
        pop_share_queue_num: ctx.args.number("q")?.unwrap_or(0),
        mode,
    };
    let request = RemotingCommand::request(RequestCode::SetMessageRequestMode).with_body(body.encode());
    let masters = ctx.masters().await?;
    if body.mode == "PULL" {
        warn_of_redeliveries(&mut ctx, &masters, &body).await?;
    }
    for address in masters {
        ctx.session.call(&address, request.clone()).await?;
        writeln!(ctx.out, "set consume mode to {address} success.")?;
    }
    let SetMessageRequestModeRequestBody { consumer_group, mode, pop_share_queue_num, topic } = body;
    writeln!(
        ctx.out,
        "topic[{topic}] group[{consumer_group}] consume mode[{mode}] popShareQueueNum[{pop_share_queue_num}]"
    )?;
    Ok(())
}

/// Warns that switching to pull redelivers acknowledged messages: a POP group's committed offset stays at its oldest
/// unacked message.
async fn warn_of_redeliveries(
    ctx: &mut CommandContext<'_>,
    masters: &[String],
    body: &SetMessageRequestModeRequestBody,
) -> anyhow::Result<()> {
    let mut redelivered = 0;
    for address in masters {
        // A broker may refuse this for a group that has never consumed.
        let stats =
            groups::stats_at_broker(ctx.session, address, &body.consumer_group, Some(&body.topic)).await;
        let queues = stats.unwrap_or_default().offset_table.into_values();
        redelivered += queues.filter_map(|offsets| offsets.acknowledged).sum::<i64>();
    }
    if redelivered > 0 {
        writeln!(
            ctx.out,
            "A PULL consumer will get {} again, because it starts at the oldest unacknowledged one. \
             To avoid that, keep the group in POP mode until mqadmin consumerProgress shows no lag.",
            pluralize(redelivered, "acknowledged message")
        )?;
    }
    Ok(())
}
