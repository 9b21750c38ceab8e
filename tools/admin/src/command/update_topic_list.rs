//! `updateTopicList`: creates or changes the topics that a file lists.

use anyhow::{Context, anyhow, bail};
use config::json_file;
use protocol::body::{TopicConfig, TopicConfigSerializeWrapper};

use super::changing::FORCE;
use super::config_list;
use crate::call::{Call, Command};
use crate::change::fields::{Fields, unsigned};
use crate::change::{Change, Mode, OrderConf, TopicFields, Wanted};
use crate::options::Opt;

pub(crate) const COMMAND: Command = Command {
    name: "updateTopicList",
    about: "Create or change the topics that a file lists.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").one_of(),
        Opt::value("c", "clusterName", "at every master of this cluster").one_of().or_only_cluster(),
        Opt::value("f", "filename", "a JSON list of topics, or what exportMetadata -b -t wrote").required(),
        FORCE,
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(mut call: Call<'_>) -> anyhow::Result<()> {
    let path = call.given.need("f");
    let text = std::fs::read(path).with_context(|| format!("reading {path}"))?;
    let entries = config_list::read::<TopicFields, TopicConfigSerializeWrapper>(&text, "topicConfigTable");
    let entries = entries.map_err(|reason| anyhow!("{path} is not a JSON list of topics: {reason}"))?;
    json_file::invalid_message_types(&text)
        .iter()
        .for_each(|mistake| crate::warn(&format!("{path}: {mistake}")));
    if entries.is_empty() {
        bail!("{path} lists no topic");
    }
    let changes = Vec::from_iter(entries.into_iter().map(|(config, fields)| {
        let fields = TopicFields { attributes: unsigned(config.attributes), ..fields };
        let defaults = TopicFields::of(&TopicConfig::default());
        let wanted = Wanted::new(config.topic_name, Mode::Put, fields).with_defaults(defaults);
        Change::Topic(Wanted { order_conf: OrderConf::Keep, ..wanted })
    }));
    let success = |address: &str| {
        format!("submit batch of topic config to {address} success, please check the result later.")
    };
    call.change(&changes, success).await
}
