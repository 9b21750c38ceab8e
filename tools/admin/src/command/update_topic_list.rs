//! `updateTopicList`: creates or changes the topics that a file lists.

use anyhow::{Context, anyhow, bail};
use config::json_file;
use protocol::body::{Body, CreateTopicListRequestBody, TopicConfig, TopicConfigSerializeWrapper};
use protocol::{RemotingCommand, RequestCode};

use crate::call::{Call, Command};
use crate::options::Opt;
use crate::topics::{added_attributes, warn_of_stranded};

pub(crate) const COMMAND: Command = Command {
    name: "updateTopicList",
    about: "Create or change the topics that a file lists.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").one_of(),
        Opt::value("c", "clusterName", "at every master of this cluster").one_of().or_only_cluster(),
        Opt::value("f", "filename", "a JSON list of topics, or what exportMetadata -b -t wrote").required(),
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let path = call.given.need("f");
    let text = std::fs::read(path).with_context(|| format!("reading {path}"))?;
    let topic_config_list =
        topics(&text).map_err(|reason| anyhow!("{path} is not a JSON list of topics: {reason}"))?;
    json_file::invalid_message_types(&text)
        .iter()
        .for_each(|mistake| crate::warn(&format!("{path}: {mistake}")));
    if topic_config_list.is_empty() {
        bail!("{path} lists no topic");
    }
    topic_config_list.iter().for_each(crate::topics::warn_of_unread_queues);
    let list = CreateTopicListRequestBody { topic_config_list };
    let body = list.encode();
    for address in call.masters().await? {
        for config in &list.topic_config_list {
            warn_of_stranded(call.session, &address, config).await;
        }
        let request = RemotingCommand::request(RequestCode::UpdateAndCreateTopicList).with_body(body.clone());
        call.session.ask(&address, request).await?;
        writeln!(
            call.out,
            "submit batch of topic config to {address} success, please check the result later."
        )?;
    }
    Ok(())
}

fn topics(text: &[u8]) -> Result<Vec<TopicConfig>, String> {
    if let Some(mistake) = json_file::null_numbers::<TopicConfig>(text).into_iter().next() {
        return Err(mistake);
    }
    if json_file::is_list(text) {
        return json_file::read(text);
    }
    let exported = json_file::read::<TopicConfigSerializeWrapper>(text)?.topic_config_table.into_values();
    Ok(exported.map(added_attributes).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_and_an_export_are_taken() {
        let listed =
            topics(br#" [{"topicName":"A","readQueueNums":2,"writeQueueNums":2},{"topicName":"B"}]"#);
        let names =
            |topics: Vec<TopicConfig>| topics.into_iter().map(|topic| topic.topic_name).collect::<Vec<_>>();
        assert_eq!(names(listed.unwrap()), ["A", "B"]);
        let exported =
            br#"{"topicConfigTable":{"A":{"topicName":"A","attributes":{"message.type":"FIFO"}}}}"#;
        let exported = topics(exported).unwrap();
        assert_eq!(exported[0].attributes["+message.type"], "FIFO");
        assert!(topics(b"nothing").is_err());
        assert!(topics(br#"[{"topicName":"A","writeQueueNums":null}]"#).is_err());
    }
}
