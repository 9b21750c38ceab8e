//! `deleteConsumerOffset`: deletes a consumer group's offsets in a topic that it no longer reads. Trireme only.

use anyhow::ensure;
use protocol::body::TopicList;
use protocol::{RemotingCommand, RequestCode};

use crate::change::ResourceChange;
use crate::command_context::apply_changes::ensure_applied_everywhere;
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;

pub(crate) const COMMAND: Command = Command {
    name: "deleteConsumerOffset",
    about: "Delete a consumer group's offsets in a topic that it no longer reads.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").required_unless_alternative(),
        Opt::value("c", "clusterName", "at every master of this cluster").required_unless_alternative(),
        Opt::value("g", "groupName", "name of the group").required(),
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::flag("", "force", "even if the group has consumers or unread messages in the topic"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (group, topic) = (ctx.args.required("g"), ctx.args.required("t"));
    let change = ResourceChange::DeleteOffsets { group: group.to_owned(), topic: topic.to_owned() };
    let outcome = ctx.apply(ctx.plan(&[change]).await?).await?;
    ctx.print_impacts(&outcome)?;
    let mut still_present_at = Vec::new();
    // Verify the deletion: RocketMQ's brokers acknowledge the request but keep the offsets.
    for address in outcome.applied.iter().map(|applied| applied.address.as_str()) {
        let request = RemotingCommand::request(RequestCode::QueryTopicsByConsumer).with_ext("group", group);
        let consumed: TopicList = ctx.session.fetch_body(address, request).await?;
        if consumed.topic_list.contains(topic) {
            still_present_at.push(address.to_owned());
        } else {
            writeln!(
                ctx.out,
                "delete offsets of group [{group}] in topic [{topic}] from broker [{address}] success."
            )?;
        }
    }
    ensure_applied_everywhere(outcome)?;
    ensure!(
        still_present_at.is_empty(),
        "consumer group {group} still has offsets in topic {topic} at {}: stop its consumers of that topic, and try again. Only \
         Trireme's brokers delete them",
        still_present_at.join(", ")
    );
    Ok(())
}
