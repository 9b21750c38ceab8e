//! `deleteTopic`: deletes a topic at all masters of a cluster, then at the name servers.

use protocol::ResponseCode;

use crate::change::ResourceChange;
use crate::command_context::apply_changes::ensure_applied_everywhere;
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::{topics, warn};

pub(crate) const COMMAND: Command = Command {
    name: "deleteTopic",
    about: "Delete a topic from its brokers and the name servers.",
    options: &[
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::value("c", "clusterName", "from this cluster").required(),
        Opt::flag("", "force", "even if it is in use or has unread messages"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (topic, cluster) = (ctx.args.required("t"), ctx.args.required("c"));
    let is_missing = match ctx.session.route(topic).await {
        Ok(route) => route.broker_datas.iter().all(|broker| broker.cluster != cluster),
        Err(error) => error.has_code(ResponseCode::TopicNotExist),
    };
    let plan = ctx.plan(&[ResourceChange::DeleteTopic { name: topic.to_owned() }]).await?;
    let outcome = ctx.apply(plan).await?;
    ctx.print_impacts(&outcome)?;
    ensure_applied_everywhere(outcome)?;
    // A light queue (LMQ) has no route.
    if is_missing && !protocol::light_queue::is_light(topic) {
        let hint = topics::hint(ctx.session, topic).await;
        warn(&format!("topic {topic} does not exist in cluster {cluster}{hint}"));
    }
    writeln!(ctx.out, "delete topic [{topic}] from cluster [{cluster}] success.")?;
    writeln!(ctx.out, "delete topic [{topic}] from NameServer success.")?;
    Ok(())
}
