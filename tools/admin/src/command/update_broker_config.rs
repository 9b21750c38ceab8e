//! `updateBrokerConfig`: changes one key of a running broker.

use anyhow::bail;
use protocol::{RemotingCommand, RequestCode};

use crate::call::{Call, Command};
use crate::options::Opt;

pub(crate) const COMMAND: Command = Command {
    name: "updateBrokerConfig",
    about: "Change a setting of a broker.",
    options: &[
        Opt::broker("b", "brokerAddr", "of this broker").one_of(),
        Opt::value("c", "clusterName", "of every master of this cluster").one_of(),
        Opt::boolean("a", "updateAllBroker", "with -c: of its slaves too (true|false)"),
        Opt::value("k", "key", "the key").required(),
        Opt::value("v", "value", "its new value"),
        Opt::flag("", "unset", "instead of -v: return to the value that the broker was started with"),
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let key = call.given.need("k");
    let body = match (call.given.value("v"), call.given.has("unset")) {
        (Some(value), false) => format!("{key}={value}\n"),
        (None, true) => format!("-{key}=\n"),
        _ => bail!("give either a value with -v, or --unset"),
    };
    let addresses = match call.given.truth("a") {
        Some(true) => call.brokers().await?,
        _ => call.masters().await?,
    };
    for address in addresses {
        let request = RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(body.clone());
        let answer = call.session.ask(&address, request).await?;
        writeln!(call.out, "update broker config success, {address}")?;
        // The remark names the keys that are in force and those that wait for the next start. RocketMQ's broker sends none.
        if let Some(remark) = answer.remark {
            writeln!(call.out, "{remark}")?;
        }
    }
    Ok(())
}
