//! `exportMetadata`: writes topics and consumer groups into a file, which `updateTopicList` and `updateSubGroupList` read.

use std::collections::BTreeMap;

use protocol::body::{SubscriptionGroupConfig, TopicConfig};

use crate::command_context::{Command, CommandContext};
use crate::export::{self, user_groups, user_topics};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::text::now_millis;

pub(crate) const COMMAND: Command = Command {
    name: "exportMetadata",
    about: "Export topics and consumer groups to a file.",
    options: &[
        Opt::value("c", "clusterName", "of this cluster: queue counts are summed over its brokers")
            .required_unless_alternative()
            .default_to_only_cluster(),
        Opt::broker("b", "brokerAddr", "of this broker").required_unless_alternative(),
        Opt::value("f", "filePath", "directory of the file [default: /tmp/rocketmq/export]"),
        Opt::flag("t", "topic", "only topics"),
        Opt::flag("g", "subscriptionGroup", "only consumer groups"),
        Opt::flag("s", "specialTopic", "retry and dead letter topics too"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(mut ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let (with_topics, with_groups) = (!ctx.args.has("g") || ctx.args.has("t"), !ctx.args.has("t"));
    let mut topics = BTreeMap::new();
    let mut groups = BTreeMap::new();
    for address in ctx.masters().await? {
        let found = user_topics(ctx.session, &address, ctx.args.has("s")).await?;
        found.topic_config_table.into_values().for_each(|topic| add_topic(&mut topics, topic));
        let found = user_groups(ctx.session, &address).await?;
        found.subscription_group_table.into_values().for_each(|group| add_group(&mut groups, group));
    }
    let mut content = JsonObject::default().value("exportTime", &now_millis());
    if with_groups {
        content = content.value("subscriptionGroupTable", &groups);
    }
    if with_topics {
        content = content.value("topicConfigTable", &topics);
    }
    let name = match (with_topics, with_groups) {
        (true, true) => "metadata.json",
        (true, false) => "topic.json",
        _ => "subscriptionGroup.json",
    };
    export::write(&mut ctx, name, content)
}

fn add_topic(topics: &mut BTreeMap<String, TopicConfig>, mut topic: TopicConfig) {
    if let Some(existing) = topics.get(&topic.topic_name) {
        topic.read_queue_nums += existing.read_queue_nums;
        topic.write_queue_nums += existing.write_queue_nums;
    }
    topics.insert(topic.topic_name.clone(), topic);
}

fn add_group(groups: &mut BTreeMap<String, SubscriptionGroupConfig>, mut group: SubscriptionGroupConfig) {
    if let Some(existing) = groups.get(&group.group_name) {
        group.retry_queue_nums += existing.retry_queue_nums;
    }
    groups.insert(group.group_name.clone(), group);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_of_several_brokers_are_summed() {
        let mut topics = BTreeMap::new();
        add_topic(&mut topics, TopicConfig::new("T", 4, 8, 6));
        add_topic(&mut topics, TopicConfig::new("T", 1, 1, 6));
        assert_eq!((topics["T"].read_queue_nums, topics["T"].write_queue_nums), (5, 9));
    }
}
