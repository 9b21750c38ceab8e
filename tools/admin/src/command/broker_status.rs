//! `brokerStatus`: the runtime statistics of one broker, or of a cluster's brokers.

use std::collections::BTreeMap;

use protocol::body::KVTable;
use protocol::{RemotingCommand, RequestCode};

use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::output::JsonObject;

pub(crate) const COMMAND: Command = Command {
    name: "brokerStatus",
    about: "Show the runtime statistics of a broker.",
    options: &[
        Opt::broker("b", "brokerAddr", "of this broker").required_unless_alternative(),
        Opt::value("c", "clusterName", "of every broker of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let shows_address = !ctx.args.has("b");
    for address in ctx.brokers().await? {
        let request = RemotingCommand::request(RequestCode::GetBrokerRuntimeInfo);
        let stats: KVTable = ctx.session.fetch_body(&address, request).await?;
        let text = lines(shows_address.then_some(address.as_str()), &stats.table);
        ctx.out.show(&text, JsonObject::from_body(&stats.table).text("brokerAddr", &address))?;
    }
    Ok(())
}

fn lines(address: Option<&str>, stats: &BTreeMap<String, String>) -> String {
    let prefix = address.map_or_else(String::new, |address| format!("{address:<24} "));
    stats.iter().map(|(key, value)| format!("{prefix}{key:<32}: {value}\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by RocketMQ 5.3.3.
    #[test]
    fn a_metric_is_rocketmqs_line() {
        let stats = [
            ("ackThreadPoolQueueHeadWaitTimeMills".to_owned(), "0".to_owned()),
            ("bootTimestamp".to_owned(), "1".to_owned()),
        ]
        .into();
        assert_eq!(
            lines(None, &stats),
            "ackThreadPoolQueueHeadWaitTimeMills: 0\nbootTimestamp                   : 1\n"
        );
        assert_eq!(
            lines(Some("127.0.0.1:20911"), &stats).lines().nth(1),
            Some("127.0.0.1:20911          bootTimestamp                   : 1")
        );
    }
}
