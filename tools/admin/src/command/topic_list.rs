//! `topicList`: the topics that the name server knows, with `-c` also their clusters and groups.

use protocol::body::{ClusterInfo, TopicRouteData};
use protocol::topic;

use crate::call::{Call, Command};
use crate::options::Opt;
use crate::output::Shown;
use crate::overlap::Lookups;
use crate::session::reachable;
use crate::text::front;
use crate::topics;

pub(crate) const COMMAND: Command = Command {
    name: "topicList",
    about: "List all topics of the name server.",
    options: &[Opt::flag("c", "clusterModel", "also show clusters and consumer groups")],
    run: |call| Box::pin(run(call)),
};

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let topics = topics::all(call.session).await?.topic_list;
    if !call.given.has("c") {
        for topic in topics {
            call.out.show(&format!("{topic}\n"), Shown::default().text("topic", &topic))?;
        }
        return Ok(());
    }
    let info = call.session.cluster_info().await?;
    let heading = format!("{:<20}  {:<48}  {:<48}\n", "#Cluster Name", "#Topic", "#Consumer Group");
    call.out.heading(&heading)?;
    let session = call.session;
    let names = topics.iter().filter(|name| !topic::is_retry(name) && !topic::is_dlq(name));
    let mut lookups = Lookups::new(session, names, |name| async move {
        // A topic may be deleted while the command runs. Then it has neither cluster nor groups.
        let route = session.route(name).await.unwrap_or_default();
        let groups = topics::consumed_by(session, &reachable(&route), name).await.unwrap_or_default();
        (route, groups)
    });
    while let Some((name, (route, mut groups))) = lookups.next().await {
        if groups.is_empty() {
            groups.push(String::new());
        }
        for group in groups {
            let cluster = cluster_of(&info, &route);
            let shown = Shown::default().text("topic", name).text("cluster", cluster);
            let shown = if group.is_empty() { shown } else { shown.text("consumerGroup", &group) };
            call.out.show(&line(cluster, name, &group), shown)?;
        }
    }
    Ok(())
}

fn cluster_of<'a>(info: &'a ClusterInfo, route: &TopicRouteData) -> &'a str {
    let broker = route.broker_datas.first().map_or("", |broker| broker.broker_name.as_str());
    let has = |(_, names): &(&String, &std::collections::BTreeSet<String>)| names.contains(broker);
    info.cluster_addr_table.iter().find(has).map_or("", |(cluster, _)| cluster)
}

fn line(cluster: &str, topic: &str, group: &str) -> String {
    format!("{:<20}  {:<64}  {:<64}\n", front(cluster, 20), front(topic, 64), front(group, 64))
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
