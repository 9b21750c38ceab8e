//! `updateBrokerConfig`: changes one key of a running broker.

use anyhow::bail;
use protocol::{RemotingCommand, RequestCode};

use crate::command_context::{Command, CommandContext};
use crate::options::Opt;

pub(crate) const COMMAND: Command = Command {
    name: "updateBrokerConfig",
    about: "Change a setting of a broker.",
    options: &[
        Opt::broker("b", "brokerAddr", "of this broker").required_unless_alternative(),
        Opt::value("c", "clusterName", "of every master of this cluster").required_unless_alternative(),
        Opt::boolean("a", "updateAllBroker", "with -c: of its slaves too (true|false)"),
        Opt::value("k", "key", "the key").required(),
        Opt::value("v", "value", "its new value"),
        Opt::flag("", "unset", "instead of -v: return to the value that the broker was started with"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let key = ctx.args.required("k");
    let body = match (ctx.args.value("v"), ctx.args.has("unset")) {
        (Some(value), false) => format!("{key}={value}\n"),
        (None, true) => format!("-{key}=\n"),
        _ => bail!("give either a value with -v, or --unset"),
    };
    let addresses = match ctx.args.boolean("a") {
        Some(true) => ctx.brokers().await?,
        _ => ctx.masters().await?,
    };
    for address in addresses {
        let request = RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(body.clone());
        let response = ctx.session.call(&address, request).await?;
        writeln!(ctx.out, "update broker config success, {address}")?;
        // The remark lists the applied keys and those that need a restart. RocketMQ sends none.
        if let Some(remark) = response.remark {
            writeln!(ctx.out, "{remark}")?;
        }
    }
    Ok(())
}
