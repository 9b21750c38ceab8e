//! `topicClusterList`: the clusters that have a topic.

use std::collections::BTreeSet;

use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::output::JsonObject;

pub(crate) const COMMAND: Command = Command {
    name: "topicClusterList",
    about: "List the clusters that have a topic.",
    options: &[Opt::value("t", "topic", "name of the topic").required()],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let route = ctx.session.route(ctx.args.required("t")).await?;
    let clusters: BTreeSet<String> = route.broker_datas.into_iter().map(|broker| broker.cluster).collect();
    for cluster in clusters {
        ctx.out.show(&format!("{cluster}\n"), JsonObject::default().text("cluster", &cluster))?;
    }
    Ok(())
}
