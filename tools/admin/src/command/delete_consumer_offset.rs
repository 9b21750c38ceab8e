//! `deleteConsumerOffset`: has a consumer group forget a topic that it no longer reads. Trireme's own.

use anyhow::ensure;
use protocol::body::TopicList;
use protocol::{RemotingCommand, RequestCode};

use super::changing::completed;
use crate::call::{Call, Command};
use crate::change::Change;
use crate::options::Opt;

pub(crate) const COMMAND: Command = Command {
    name: "deleteConsumerOffset",
    about: "Delete a consumer group's offsets in a topic that it no longer reads.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").one_of(),
        Opt::value("c", "clusterName", "at every master of this cluster").one_of(),
        Opt::value("g", "groupName", "name of the group").required(),
        Opt::value("t", "topic", "name of the topic").required(),
        Opt::flag("", "force", "although the group has consumers or unread messages in the topic"),
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(mut call: Call<'_>) -> anyhow::Result<()> {
    let (group, topic) = (call.given.need("g"), call.given.need("t"));
    let change = Change::DeleteOffsets { group: group.to_owned(), topic: topic.to_owned() };
    let outcome = call.apply(call.plan(&[change]).await?).await?;
    call.print_harms(&outcome)?;
    let mut keeping = Vec::new();
    // RocketMQ's brokers acknowledge the request too, and keep the offsets.
    for address in outcome.applied.iter().map(|applied| applied.address.as_str()) {
        let request = RemotingCommand::request(RequestCode::QueryTopicsByConsumer).with_ext("group", group);
        let consumed: TopicList = call.session.body_of(address, request).await?;
        if consumed.topic_list.contains(topic) {
            keeping.push(address.to_owned());
        } else {
            writeln!(
                call.out,
                "delete offsets of group [{group}] in topic [{topic}] from broker [{address}] success."
            )?;
        }
    }
    completed(outcome)?;
    ensure!(
        keeping.is_empty(),
        "consumer group {group} still has offsets in topic {topic} at {}: stop its consumers of that topic, and repeat this. Only \
         Trireme's brokers delete them",
        keeping.join(", ")
    );
    Ok(())
}
