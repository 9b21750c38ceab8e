//! `getBrokerConfig`: the configuration of one broker, or of all of a cluster.

use std::collections::BTreeMap;

use protocol::{RemotingCommand, RequestCode};

use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::session::{MASTER_ID, Session};
use crate::text::{properties, property_lines};

pub(crate) const COMMAND: Command = Command {
    name: "getBrokerConfig",
    about: "Show the configuration of a broker.",
    options: &[
        Opt::broker("b", "brokerAddr", "of this broker").required_unless_alternative(),
        Opt::value("c", "clusterName", "of every broker of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

/// Shown as the master of slaves that have none. Source: RocketMQ `CommandUtil.NO_MASTER_PLACEHOLDER`.
const NO_MASTER: &str = "NO_MASTER";

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    if let Some(address) = ctx.args.value("b") {
        let config = fetch_config(ctx.session, address).await?;
        let text = format!("============{address}============\n{}\n", property_lines(&config));
        ctx.out.show(&text, to_json_object("brokerAddr", address, &config))?;
        return Ok(());
    }
    for broker in ctx.session.cluster(ctx.args.value("c").unwrap_or_default()).await? {
        let master = broker.broker_addrs.get(&MASTER_ID);
        for (id, address) in &broker.broker_addrs {
            let heading = match (*id, master) {
                (MASTER_ID, _) => format!("============Master: {address}============"),
                (_, master) => {
                    let master = master.map_or(NO_MASTER, String::as_str);
                    format!("============My Master: {master}=====Slave: {address}============")
                }
            };
            let config = fetch_config(ctx.session, address).await?;
            ctx.out.show(
                &format!("{heading}\n{}\n", property_lines(&config)),
                to_json_object("brokerAddr", address, &config),
            )?;
        }
    }
    Ok(())
}

async fn fetch_config(session: &Session, address: &str) -> anyhow::Result<String> {
    let response = session.call(address, RemotingCommand::request(RequestCode::GetBrokerConfig)).await?;
    Ok(String::from_utf8_lossy(&response.body).into_owned())
}

/// A server's properties for `--json`. `server` is the JSON key of its address.
pub(super) fn to_json_object(server: &str, address: &str, config: &str) -> JsonObject {
    let keys = properties(config).map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()));
    JsonObject::default().text(server, address).value("config", &keys.collect::<BTreeMap<_, _>>())
}
