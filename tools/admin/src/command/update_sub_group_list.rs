//! `updateSubGroupList`: creates or changes the consumer groups that a file lists.

use anyhow::{Context, anyhow, bail};
use config::json_file;
use protocol::body::{Body, SubscriptionGroupConfig, SubscriptionGroupList, SubscriptionGroupWrapper};
use protocol::{RemotingCommand, RequestCode};

use crate::call::{Call, Command};
use crate::options::Opt;

pub(crate) const COMMAND: Command = Command {
    name: "updateSubGroupList",
    about: "Create or change the consumer groups that a file lists.",
    options: &[
        Opt::broker("b", "brokerAddr", "at this broker").one_of(),
        Opt::value("c", "clusterName", "at every master of this cluster").one_of().or_only_cluster(),
        Opt::value("f", "filename", "a JSON list of groups, or what exportMetadata -b -g wrote").required(),
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let path = call.given.need("f");
    let text = std::fs::read(path).with_context(|| format!("reading {path}"))?;
    let group_config_list =
        groups(&text).map_err(|reason| anyhow!("{path} is not a JSON list of groups: {reason}"))?;
    if group_config_list.is_empty() {
        bail!("{path} lists no group");
    }
    let body = SubscriptionGroupList { group_config_list }.encode();
    // RocketMQ's tool has two sentences for this too.
    let what = if call.given.has("b") { "group config" } else { "subscription group config" };
    for address in call.masters().await? {
        let request = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroupList);
        call.session.ask(&address, request.with_body(body.clone())).await?;
        writeln!(call.out, "submit batch of {what} to {address} success, please check the result later.")?;
    }
    Ok(())
}

fn groups(text: &[u8]) -> Result<Vec<SubscriptionGroupConfig>, String> {
    if let Some(mistake) = json_file::null_numbers::<SubscriptionGroupConfig>(text).into_iter().next() {
        return Err(mistake);
    }
    if json_file::is_list(text) {
        return json_file::read(text);
    }
    Ok(json_file::read::<SubscriptionGroupWrapper>(text)?.subscription_group_table.into_values().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_and_an_export_are_taken() {
        let names = |groups: Vec<SubscriptionGroupConfig>| {
            groups.into_iter().map(|group| group.group_name).collect::<Vec<_>>()
        };
        assert_eq!(names(groups(br#"[{"groupName":"A","retryMaxTimes":3}]"#).unwrap()), ["A"]);
        let exported = br#"{"subscriptionGroupTable":{"A":{"groupName":"A"}}}"#;
        assert_eq!(names(groups(exported).unwrap()), ["A"]);
    }
}
