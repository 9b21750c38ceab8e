//! `updateTopicPerm`: changes whether a topic may be read and written.

use protocol::body::TopicRouteData;

use crate::change::{ResourceChange, ResourceSpec, TopicFields, WriteMode};
use crate::command_context::apply_changes::{FORCE, ensure_applied_everywhere};
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::topics::config_text;

pub(crate) const COMMAND: Command = Command {
    name: "updateTopicPerm",
    about: "Change the permission of a topic.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").required_unless_alternative(),
        Opt::value("c", "clusterName", "at every master of this cluster").required_unless_alternative(),
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::value("p", "perm", "permission: 2 write, 4 read, 6 both").required(),
        FORCE,
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (topic, perm) = (ctx.args.required("t"), ctx.args.required_number("p")?);
    let route = ctx.session.route(topic).await?;
    let fields = TopicFields { perm: Some(perm), ..TopicFields::default() };
    let plan =
        ctx.plan(&[ResourceChange::Topic(ResourceSpec::new(topic, WriteMode::Update, fields))]).await?;
    let config = plan.last_topic().filter(|_| ctx.args.has("b")).map(config_text);
    let outcome = ctx.apply(plan).await?;
    for address in outcome.applied.iter().map(|applied| &applied.address) {
        match perm_at_address(&route, address) {
            Some(before) if before == perm => writeln!(ctx.out, "new perm equals to the old one!")?,
            before => {
                let from = before.map(|before| format!(" from {before}")).unwrap_or_default();
                writeln!(ctx.out, "update topic perm{from} to {perm} in {address} success.")?;
                config.iter().try_for_each(|config| writeln!(ctx.out, "{config}."))?;
            }
        }
    }
    ensure_applied_everywhere(outcome)
}

fn perm_at_address(route: &TopicRouteData, address: &str) -> Option<i32> {
    let broker = route
        .broker_datas
        .iter()
        .find(|broker| broker.broker_addrs.values().any(|listed| listed == address))?;
    route.queue_datas.iter().find(|queues| queues.broker_name == broker.broker_name).map(|queues| queues.perm)
}
