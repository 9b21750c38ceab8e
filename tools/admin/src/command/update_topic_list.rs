//! `updateTopicList`: creates or changes the topics that a file lists.

use anyhow::{Context, anyhow, bail};
use config::json_file;
use protocol::body::{TopicConfig, TopicConfigSerializeWrapper};

use super::config_list;
use crate::change::fields::{ResourceFields, parse_prefixed_attributes};
use crate::change::{OrderConfMode, ResourceChange, ResourceSpec, TopicFields, WriteMode};
use crate::command_context::apply_changes::FORCE;
use crate::command_context::{Command, CommandContext};
use crate::options::Opt;

pub(crate) const COMMAND: Command = Command {
    name: "updateTopicList",
    about: "Create or change the topics that a file lists.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").required_unless_alternative(),
        Opt::value("c", "clusterName", "at every master of this cluster")
            .required_unless_alternative()
            .default_to_only_cluster(),
        Opt::value("f", "filename", "a JSON list of topics, or what exportMetadata -b -t wrote").required(),
        FORCE,
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let path = ctx.args.required("f");
    let text = std::fs::read(path).with_context(|| format!("reading {path}"))?;
    let entries = config_list::read::<TopicFields, TopicConfigSerializeWrapper>(&text, "topicConfigTable");
    let entries = entries.map_err(|reason| anyhow!("{path} is not a JSON list of topics: {reason}"))?;
    json_file::invalid_message_types(&text).iter().for_each(|error| crate::warn(&format!("{path}: {error}")));
    if entries.is_empty() {
        bail!("{path} lists no topic");
    }
    let changes = Vec::from_iter(entries.into_iter().map(|(config, fields)| {
        let fields = TopicFields { attributes: parse_prefixed_attributes(config.attributes), ..fields };
        let defaults = TopicFields::from_config(&TopicConfig::default());
        let spec = ResourceSpec::new(config.topic_name, WriteMode::Put, fields).with_defaults(defaults);
        ResourceChange::Topic(ResourceSpec { order_conf: OrderConfMode::Keep, ..spec })
    }));
    let success = |address: &str| {
        format!("submit batch of topic config to {address} success, please check the result later.")
    };
    ctx.apply_changes(&changes, success).await
}
