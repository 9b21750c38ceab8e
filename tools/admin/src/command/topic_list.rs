//! `topicList`: the topics that the name server knows, with `-c` also their clusters and groups.

use protocol::body::{ClusterInfo, TopicRouteData};
use protocol::topic;

use crate::command_context::{Command, CommandContext};
use crate::concurrency::BatchedLookups;
use crate::options::Opt;
use crate::output::JsonObject;
use crate::session::broker_addresses;
use crate::text::truncate;
use crate::topics;

pub(crate) const COMMAND: Command = Command {
    name: "topicList",
    about: "List all topics of the name server.",
    options: &[Opt::flag("c", "clusterModel", "also show clusters and consumer groups")],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let topics = topics::all(ctx.session).await?.topic_list;
    if !ctx.args.has("c") {
        for topic in topics {
            ctx.out.show(&format!("{topic}\n"), JsonObject::default().text("topic", &topic))?;
        }
        return Ok(());
    }
    let info = ctx.session.cluster_info().await?;
    let heading = format!("{:<20}  {:<48}  {:<48}\n", "#Cluster Name", "#Topic", "#Consumer Group");
    ctx.out.heading(&heading)?;
    let session = ctx.session;
    let names = topics.iter().filter(|name| !topic::is_retry(name) && !topic::is_dlq(name));
    let mut lookups = BatchedLookups::new(session, names, |name| async move {
        // A topic may be deleted while the command runs. Then it has neither cluster nor groups.
        let route = session.route(name).await.unwrap_or_default();
        let groups =
            topics::consumer_groups(session, &broker_addresses(&route), name).await.unwrap_or_default();
        (route, groups)
    });
    while let Some((name, (route, mut groups))) = lookups.next().await {
        if groups.is_empty() {
            groups.push(String::new());
        }
        for group in groups {
            let cluster = cluster_of(&info, &route);
            let json = JsonObject::default().text("topic", name).text("cluster", cluster);
            let json = if group.is_empty() { json } else { json.text("consumerGroup", &group) };
            ctx.out.show(&line(cluster, name, &group), json)?;
        }
    }
    Ok(())
}

fn cluster_of<'a>(info: &'a ClusterInfo, route: &TopicRouteData) -> &'a str {
    let broker = route.broker_datas.first().map_or("", |broker| broker.broker_name.as_str());
    let has_broker = |(_, names): &(&String, &std::collections::BTreeSet<String>)| names.contains(broker);
    info.cluster_addr_table.iter().find(has_broker).map_or("", |(cluster, _)| cluster)
}

fn line(cluster: &str, topic: &str, group: &str) -> String {
    format!("{:<20}  {:<64}  {:<64}\n", truncate(cluster, 20), truncate(topic, 64), truncate(group, 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by RocketMQ 5.3.3.
    #[test]
    fn a_topic_without_consumers_is_rocketmqs_line() {
        let expected = format!("DefaultCluster        TopicO2{}\n", " ".repeat(57 + 2 + 64));
        assert_eq!(line("DefaultCluster", "TopicO2", ""), expected);
    }
}
