//! Commands for RocketMQ 4's accounts, which brokers store in `plain_acl.yml`. Options and output are RocketMQ 4.9.7's.
//! Each broker has its own files, so the requests go to every broker of a cluster.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use protocol::body::{Body, DataVersion, GetBrokerClusterAclConfigResponseBody, PlainAccessConfig};
use protocol::header::{
    CreateAccessConfigRequestHeader, DeleteAccessConfigRequestHeader, GetBrokerAclConfigResponseHeader,
    UpdateGlobalWhiteAddrsConfigRequestHeader,
};
use protocol::json::Json;
use protocol::{RemotingCommand, RequestCode, Text};

use crate::command_context::{Command, CommandContext};
use crate::options::Opt;
use crate::output::JsonObject;
use crate::text::format_time_seconds;

const BROKER: Opt = Opt::value("b", "brokerAddr", "at this address, or at every process of this broker name")
    .required_unless_alternative();
const CLUSTER: Opt =
    Opt::value("c", "clusterName", "at every broker of this cluster").required_unless_alternative();
const ACCOUNT: Opt = Opt::value("a", "accessKey", "name of the account").required();

pub(crate) const UPDATE: Command = Command {
    name: "updateAclConfig",
    about: "Create or change an account of RocketMQ 4 (aclEnable).",
    options: &[
        BROKER,
        CLUSTER.default_to_only_cluster(),
        ACCOUNT,
        Opt::value("s", "secretKey", "secret key").required(),
        Opt::value("w", "whiteRemoteAddress", "addresses that need no signature"),
        Opt::value("i", "defaultTopicPerm", "permission for topics not in -t: DENY, PUB, SUB or PUB|SUB"),
        Opt::value("u", "defaultGroupPerm", "permission for groups not in -g"),
        Opt::value("t", "topicPerms", "eg: topicA=DENY,topicD=SUB"),
        Opt::value("g", "groupPerms", "eg: groupD=DENY,groupD=SUB"),
        Opt::boolean("m", "admin", "whether it is an administrator (true|false) [default: false]"),
    ],
    run: |ctx| Box::pin(update(ctx)),
};

pub(crate) const DELETE: Command = Command {
    name: "deleteAclConfig",
    about: "Delete an account of RocketMQ 4.",
    options: &[BROKER, CLUSTER, ACCOUNT],
    run: |ctx| Box::pin(delete(ctx)),
};

pub(crate) const VERSION: Command = Command {
    name: "clusterAclConfigVersion",
    about: "Show when each broker's account files last changed.",
    options: &[BROKER, CLUSTER.default_to_only_cluster()],
    run: |ctx| Box::pin(versions(ctx)),
};

pub(crate) const WHITE_LIST: Command = Command {
    name: "updateGlobalWhiteAddr",
    about: "Set the addresses that need no RocketMQ 4 account.",
    options: &[
        BROKER,
        CLUSTER,
        Opt::value("g", "globalWhiteRemoteAddresses", "the complete list, eg: 10.10.103.*,192.168.0.*")
            .required(),
    ],
    run: |ctx| Box::pin(update_white_list(ctx)),
};

pub(crate) const GET: Command = Command {
    name: "getAclConfig",
    about: "Show the accounts of RocketMQ 4.",
    options: &[BROKER, CLUSTER.default_to_only_cluster()],
    run: |ctx| Box::pin(get(ctx)),
};

async fn update(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let text = |key| ctx.args.value(key).map(Text::from);
    let header = CreateAccessConfigRequestHeader {
        access_key: ctx.args.required("a").into(),
        secret_key: text("s"),
        white_remote_address: text("w"),
        admin: ctx.args.boolean("m").unwrap_or(false),
        default_topic_perm: text("i"),
        default_group_perm: text("u"),
        topic_perms: text("t"),
        group_perms: text("g"),
    };
    for address in ctx.brokers().await? {
        let request = RemotingCommand::request_with(RequestCode::UpdateAndCreateAclConfig, &header);
        ctx.session.call(&address, request).await?;
        writeln!(ctx.out, "create or update plain access config to {address} success.")?;
    }
    writeln!(ctx.out, "{}", account_summary(&header))?;
    Ok(())
}

/// Java's `PlainAccessConfig.toString`, which leaves the secret out.
fn account_summary(account: &CreateAccessConfigRequestHeader) -> String {
    let text = |text: &Option<Text>| text.as_deref().unwrap_or("null").to_owned();
    let list = |list: &Option<Text>| {
        list.as_deref().map_or_else(|| "null".to_owned(), |list| java_list(list.split(',')))
    };
    format!(
        "PlainAccessConfig{{accessKey='{}', whiteRemoteAddress='{}', admin={}, defaultTopicPerm='{}', defaultGroupPerm='{}', \
         topicPerms={}, groupPerms={}}}",
        account.access_key,
        text(&account.white_remote_address),
        account.admin,
        text(&account.default_topic_perm),
        text(&account.default_group_perm),
        list(&account.topic_perms),
        list(&account.group_perms),
    )
}

fn java_list<'a>(list: impl Iterator<Item = &'a str>) -> String {
    let words: Vec<&str> = list.filter(|word| !word.trim().is_empty()).collect();
    format!("[{}]", words.join(", "))
}

async fn delete(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let access_key = ctx.args.required("a");
    let mut may_exist = false;
    for address in ctx.brokers().await? {
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterAclConfig);
        let acl_config =
            ctx.session.fetch_body::<GetBrokerClusterAclConfigResponseBody>(&address, request).await;
        may_exist |= !acl_config.is_ok_and(|acl_config| {
            acl_config.plain_access_configs.iter().all(|account| account.access_key != access_key)
        });
        let header = DeleteAccessConfigRequestHeader { access_key: access_key.into() };
        let request = RemotingCommand::request_with(RequestCode::DeleteAclConfig, &header);
        ctx.session.call(&address, request).await?;
        writeln!(ctx.out, "delete plain access config account from {address} success.")?;
    }
    if !may_exist {
        crate::warn(&format!("account {access_key} does not exist"));
    }
    writeln!(ctx.out, "account's accesskey is:{access_key}")?;
    Ok(())
}

async fn update_white_list(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let header = UpdateGlobalWhiteAddrsConfigRequestHeader {
        global_white_addrs: ctx.args.required("g").into(),
        acl_file_full_path: None,
    };
    for address in ctx.brokers().await? {
        let request = RemotingCommand::request_with(RequestCode::UpdateGlobalWhiteAddrsConfig, &header);
        ctx.session.call(&address, request).await?;
        writeln!(ctx.out, "update global white remote addresses to {address} success.")?;
    }
    Ok(())
}

async fn versions(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let names = [
        "#Cluster Name",
        "#Broker Name",
        "#Broker Addr",
        "#AclFilePath",
        "#AclConfigVersionNum",
        "#AclLastUpdateTime",
    ];
    ctx.out.heading(&row(names))?;
    for address in ctx.brokers().await? {
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterAclInfo);
        let response: GetBrokerAclConfigResponseHeader = ctx.session.fetch_header(&address, request).await?;
        for (path, version) in acl_file_versions(&response)? {
            let text = version_row(&response, &path, &version, &ctx.session.zone);
            let json =
                JsonObject::from_body(&version).text("path", &path).text("brokerAddr", &response.broker_addr);
            ctx.out.show(&text, json.text("brokerName", &response.broker_name))?;
        }
    }
    Ok(())
}

/// The version of each ACL file. Brokers before 4.9.3 have one file, which their response does not name.
fn acl_file_versions(
    response: &GetBrokerAclConfigResponseHeader,
) -> anyhow::Result<BTreeMap<String, DataVersion>> {
    match &response.all_acl_file_version {
        Some(all) => Ok(BTreeMap::from_json(all.as_bytes())?),
        None => Ok([(String::new(), DataVersion::decode(response.version.as_bytes())?)].into()),
    }
}

fn version_row(
    response: &GetBrokerAclConfigResponseHeader,
    path: &str,
    version: &DataVersion,
    zone: &TimeZone,
) -> String {
    let (counter, time) = (version.counter.to_string(), format_time_seconds(version.timestamp, zone));
    row([&response.cluster_name, &response.broker_name, &response.broker_addr, path, &counter, &time])
}

fn row([cluster, broker, address, path, counter, time]: [&str; 6]) -> String {
    format!("{cluster:<16}  {broker:<22}  {address:<22}  {path:<20}  {counter:<22}  {time:<22}\n")
}

async fn get(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    for address in ctx.brokers().await? {
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterAclConfig);
        let config: GetBrokerClusterAclConfigResponseBody = ctx.session.fetch_body(&address, request).await?;
        ctx.out
            .show(&acl_config_text(&config), JsonObject::from_body(&config).text("brokerAddr", &address))?;
    }
    Ok(())
}

fn acl_config_text(acl_config: &GetBrokerClusterAclConfigResponseBody) -> String {
    let white_list = java_list(acl_config.global_white_addrs.iter().map(String::as_str));
    let accounts: String = acl_config.plain_access_configs.iter().map(account_text).collect();
    format!("\n{:<20}: {white_list}\n\naccounts:\n{accounts}", "globalWhiteRemoteAddresses")
}

fn account_text(account: &PlainAccessConfig) -> String {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let list = |list: &Option<Vec<String>>| {
        list.as_ref().map_or_else(String::new, |list| java_list(list.iter().map(String::as_str)))
    };
    let members = [
        ("accessKey", account.access_key.clone()),
        ("secretKey", account.secret_key.reveal().to_owned()),
        ("whiteRemoteAddress", text(&account.white_remote_address)),
        ("admin", account.admin.to_string()),
        ("defaultTopicPerm", text(&account.default_topic_perm)),
        ("defaultGroupPerm", text(&account.default_group_perm)),
        ("topicPerms", list(&account.topic_perms)),
        ("groupPerms", list(&account.group_perms)),
    ];
    members.iter().map(|(name, value)| format!("  {name:<18}: {value}\n")).collect::<String>() + "\n"
}

#[cfg(test)]
mod tests {
    use protocol::Secret;

    use super::*;

    #[test]
    fn accounts_are_shown_as_rocketmq_shows_them() {
        let config = PlainAccessConfig {
            access_key: "RocketMQ".to_owned(),
            secret_key: Secret::new("12345678"),
            topic_perms: Some(vec!["topicA=DENY".to_owned(), "topicB=PUB|SUB".to_owned()]),
            ..PlainAccessConfig::default()
        };
        let acl_config = GetBrokerClusterAclConfigResponseBody {
            global_white_addrs: vec!["10.10.103.*".to_owned(), "192.168.0.*".to_owned()],
            plain_access_configs: vec![config],
        };
        let text = acl_config_text(&acl_config);
        assert!(text.starts_with("\nglobalWhiteRemoteAddresses: [10.10.103.*, 192.168.0.*]\n\naccounts:\n  accessKey         : RocketMQ\n"));
        assert!(text.contains("  whiteRemoteAddress: \n  admin             : false\n"), "{text}");
        assert!(
            text.contains("  topicPerms        : [topicA=DENY, topicB=PUB|SUB]\n  groupPerms        : \n\n"),
            "{text}"
        );
    }

    #[test]
    fn versions_of_old_and_new_brokers_are_read() {
        let version = DataVersion { counter: 3, ..DataVersion::default() };
        let old_header = GetBrokerAclConfigResponseHeader {
            version: Text::from(&*String::from_utf8_lossy(&version.encode())),
            ..GetBrokerAclConfigResponseHeader::default()
        };
        assert_eq!(acl_file_versions(&old_header).unwrap(), [(String::new(), version)].into());
        let all = BTreeMap::from([("/conf/plain_acl.yml".to_owned(), version)]);
        let all_text = Some(Text::from(&*String::from_utf8_lossy(&all.to_json())));
        assert_eq!(
            acl_file_versions(&GetBrokerAclConfigResponseHeader {
                all_acl_file_version: all_text,
                ..old_header
            })
            .unwrap(),
            all
        );
    }
}
