//! `exportConfigs`: writes a cluster's size and its brokers' main settings to a file.

use std::collections::BTreeMap;

use protocol::{RemotingCommand, RequestCode};

use crate::command_context::{Command, CommandContext};
use crate::export;
use crate::options::Opt;
use crate::output::JsonObject;
use crate::text::properties;

pub(crate) const COMMAND: Command = Command {
    name: "exportConfigs",
    about: "Export the configuration of a cluster's brokers to a file.",
    options: &[
        Opt::value("c", "clusterName", "name of the cluster").required().default_to_only_cluster(),
        Opt::value("f", "filePath", "directory of configs.json [default: /tmp/rocketmq/export]"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

/// Source: RocketMQ 5.3.3 `ExportConfigsCommand`.
const KEYS: &[&str] = &[
    "brokerClusterName",
    "brokerId",
    "brokerName",
    "brokerRole",
    "fileReservedTime",
    "filterServerNums",
    "flushDiskType",
    "maxMessageSize",
    "messageDelayLevel",
    "msgTraceTopicName",
    "slaveReadEnable",
    "traceOn",
    "traceTopicEnable",
    "useTLS",
    "autoCreateTopicEnable",
    "autoCreateSubscriptionGroup",
];

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (mut configs, mut masters, mut slaves) = (BTreeMap::new(), 0, 0);
    for broker in ctx.session.cluster(ctx.args.required("c")).await? {
        let Some(address) = &ctx.session.master_address(&broker) else { continue };
        masters += 1;
        slaves += i64::try_from(broker.broker_addrs.len()).unwrap_or(i64::MAX) - 1;
        let request = RemotingCommand::request(RequestCode::GetBrokerConfig);
        let response = ctx.session.call(address, request).await?;
        configs.insert(broker.broker_name, exported_settings(&String::from_utf8_lossy(&response.body)));
    }
    let name_servers = i64::try_from(ctx.session.name_servers()?.len()).unwrap_or(i64::MAX);
    let scale: BTreeMap<String, i64> =
        [("masterBrokerSize", masters), ("namesrvSize", name_servers), ("slaveBrokerSize", slaves)]
            .map(|(name, count)| (name.to_owned(), count))
            .into();
    let content = JsonObject::default().value("brokerConfigs", &configs).value("clusterScale", &scale);
    export::write(&mut ctx, "configs.json", content)
}

fn exported_settings(config: &str) -> BTreeMap<String, String> {
    let pairs = properties(config).map(|(key, value)| (key.trim().to_owned(), value.trim().to_owned()));
    pairs.filter(|(key, _)| KEYS.contains(&key.as_str())).collect()
}
