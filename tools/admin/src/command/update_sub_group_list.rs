//! `updateSubGroupList`: creates or changes the consumer groups that a file lists.

use anyhow::{Context, anyhow, bail};
use protocol::body::SubscriptionGroupWrapper;

use super::config_list;
use crate::change::fields::parse_prefixed_attributes;
use crate::change::{GroupFields, ResourceChange, ResourceSpec, WriteMode};
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;

pub(crate) const COMMAND: Command = Command {
    name: "updateSubGroupList",
    about: "Create or change the consumer groups that a file lists.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").required_unless_alternative(),
        Opt::value("c", "clusterName", "at every master of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
        Opt::value("f", "filename", "a JSON list of groups, or what exportMetadata -b -g wrote").required(),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let path = ctx.args.required("f");
    let text = std::fs::read(path).with_context(|| format!("reading {path}"))?;
    let entries = config_list::read::<GroupFields, SubscriptionGroupWrapper>(&text, "subscriptionGroupTable");
    let entries = entries.map_err(|reason| anyhow!("{path} is not a JSON list of groups: {reason}"))?;
    if entries.is_empty() {
        bail!("{path} lists no group");
    }
    let changes = Vec::from_iter(entries.into_iter().map(|(config, fields)| {
        let fields = GroupFields { attributes: parse_prefixed_attributes(config.attributes), ..fields };
        ResourceChange::Group(ResourceSpec::new(config.group_name, WriteMode::Put, fields))
    }));
    // RocketMQ's wording also differs between `-b` and `-c`.
    let what = if ctx.args.has("b") { "group config" } else { "subscription group config" };
    let success = |address: &str| {
        format!("submit batch of {what} to {address} success, please check the result later.")
    };
    ctx.apply_changes(&changes, success).await
}
