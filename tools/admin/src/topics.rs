//! Requests about topics: their configuration at a broker, and their list and order configurations at the name server.
//!
//! An order configuration, such as `broker-a:4;broker-b:4`, fixes the queues that producers of an ordered topic use.

use std::collections::BTreeMap;

use config::queue_mapping;
use daemon::suggestion;
use protocol::body::{KVTable, TopicConfig, TopicConfigSerializeWrapper, TopicList, TopicStatsTable};
use protocol::header::{
    CreateTopicRequestHeader, DeleteKVConfigRequestHeader, GetKVConfigRequestHeader,
    GetKVConfigResponseHeader, GetKVListByNamespaceRequestHeader, GetTopicConfigRequestHeader,
    GetTopicStatsInfoRequestHeader, PutKVConfigRequestHeader, QueryTopicConsumeByWhoRequestHeader,
};
use protocol::{RemotingCommand, RequestCode, ResponseCode, perm, topic};

use crate::error::AdminError;
use crate::session::Session;
use crate::text;

/// Where the name server keeps the queues of ordered topics. Source: RocketMQ `NamesrvUtil`.
pub const ORDER_NAMESPACE: &str = "ORDER_TOPIC_CONFIG";

/// All topics that the name server knows. Also records the broker names that are down, which may have more topics.
pub async fn all(session: &Session) -> Result<TopicList, AdminError> {
    session.cluster_info().await?;
    fetch_list(session).await
}

async fn fetch_list(session: &Session) -> Result<TopicList, AdminError> {
    let request = RemotingCommand::request(RequestCode::GetAllTopicListFromNameServer);
    session.fetch_name_server_body(request).await
}

/// An error suffix that suggests the closest topic name; empty if none is close.
pub(crate) async fn hint(session: &Session, unknown: &str) -> String {
    let known = fetch_list(session).await.map(|list| list.topic_list).unwrap_or_default();
    suggestion::hint(unknown, known.iter().map(String::as_str))
}

/// Prefixes each attribute with `+`, as requests require. Source: RocketMQ `AttributeUtil.alterCurrentAttributes`.
pub(crate) fn with_plus_prefixed_attributes(topic: TopicConfig) -> TopicConfig {
    let attributes =
        topic.attributes.iter().map(|(name, value)| (format!("+{name}"), value.clone())).collect();
    TopicConfig { attributes, ..topic }
}

/// Whether the topic belongs to the system, at Trireme or at RocketMQ. Source: RocketMQ 5.5.0 `TopicValidator`.
pub(crate) fn is_system(name: &str) -> bool {
    topic::is_system(name) || name.starts_with("RMQ_SYS_ROCKSDB_TRANS_")
}

/// Whether producers choose the queue by a key, so that a change of the queues moves keys.
pub(crate) fn is_ordered(config: &TopicConfig) -> bool {
    config.order
        || config.attributes.get(topic::MESSAGE_TYPE).is_some_and(|kind| kind == "FIFO" || kind == "LITE")
}

/// Whether this is a RocketMQ static topic: each of its logical queues is mapped to one broker name.
pub(crate) fn is_static(config: &TopicConfig) -> bool {
    config.attributes.contains_key(queue_mapping::ATTRIBUTE)
}

/// The topic as the broker has it; `None` when it has none.
pub(crate) async fn config_at_broker(
    session: &Session,
    address: &str,
    topic: &str,
) -> Result<Option<TopicConfig>, AdminError> {
    let header = GetTopicConfigRequestHeader { topic: topic.into() };
    let request = RemotingCommand::request_with(RequestCode::GetTopicConfig, &header);
    match session.fetch_body(address, request).await {
        Ok(config) => Ok(Some(config)),
        Err(error) if error.has_code(ResponseCode::TopicNotExist) => Ok(None),
        // RocketMQ 4 does not support the request, and a user who may create a topic may not be allowed to read it.
        Err(AdminError::Refused { .. }) => Ok(configs_at_broker(session, address).await?.remove(topic)),
        Err(error) => Err(error),
    }
}

/// The configurations of all topics at one broker, by name.
pub async fn configs_at_broker(
    session: &Session,
    address: &str,
) -> Result<BTreeMap<String, TopicConfig>, AdminError> {
    let request = RemotingCommand::request(RequestCode::GetAllTopicConfig);
    Ok(session.fetch_body::<TopicConfigSerializeWrapper>(address, request).await?.topic_config_table)
}

pub(crate) fn create_or_update_request(config: &TopicConfig) -> RemotingCommand {
    let attributes: Vec<String> = config
        .attributes
        .iter()
        .map(|(name, value)| if value.is_empty() { name.clone() } else { format!("{name}={value}") })
        .collect();
    let header = CreateTopicRequestHeader {
        topic: config.topic_name.as_str().into(),
        default_topic: topic::AUTO_CREATE_TEMPLATE.into(),
        read_queue_nums: config.read_queue_nums,
        write_queue_nums: config.write_queue_nums,
        perm: config.perm,
        topic_filter_type: config.topic_filter_type.name().into(),
        topic_sys_flag: config.topic_sys_flag,
        order: config.order,
        attributes: (!attributes.is_empty()).then(|| attributes.join(",").into()),
        force: None,
    };
    RemotingCommand::request_with(RequestCode::UpdateAndCreateTopic, &header)
}

/// Checks, without changing anything, that these masters and all name servers respond and accept the user, so that a
/// topic deletion does not stop halfway. Returns where to delete the route and order configuration: at the name
/// servers, or through a master that forwards to them.
pub(crate) async fn precheck_deletion(
    session: &Session,
    masters: &[String],
    topic: &str,
) -> Result<Vec<String>, AdminError> {
    for address in masters {
        session.call(address, RemotingCommand::request(RequestCode::GetSystemTopicListFromBroker)).await?;
    }
    // Probe by deleting a key that no topic can have. That needs the same permission as deleting a route.
    let key = format!("check before deleting {topic}").into();
    let header = DeleteKVConfigRequestHeader { namespace: ORDER_NAMESPACE.into(), key };
    let probe = RemotingCommand::request_with(RequestCode::DeleteKvConfig, &header);
    let name_servers = session.name_servers()?;
    for address in name_servers {
        let Err(error) = session.call(address, probe.clone()).await else { continue };
        // A name server knows only the users in its configuration. For other super users, a broker forwards the request.
        let Some(master) = masters.first().filter(|_| error.is_denial()) else { return Err(error) };
        return match session.call(master, probe).await {
            Ok(_) => {
                session.take_denial();
                Ok(vec![master.clone()])
            }
            Err(refusal) if refusal.has_code(ResponseCode::RequestCodeNotSupported) => Err(error),
            Err(refusal) => Err(refusal),
        };
    }
    Ok(name_servers.to_vec())
}

/// The offsets of a topic at one broker.
pub async fn stats_at_broker(
    session: &Session,
    address: &str,
    topic: &str,
) -> Result<TopicStatsTable, AdminError> {
    let header = GetTopicStatsInfoRequestHeader { topic: topic.into() };
    session.fetch_body(address, RemotingCommand::request_with(RequestCode::GetTopicStatsInfo, &header)).await
}

/// The groups that consume a topic, from the first of its brokers.
pub(crate) async fn consumer_groups(
    session: &Session,
    brokers: &BTreeMap<String, String>,
    topic: &str,
) -> Result<Vec<String>, AdminError> {
    let Some(address) = brokers.values().next() else { return Ok(Vec::new()) };
    consumer_groups_at_broker(session, address, topic).await
}

/// The groups that are online for a topic at one broker, or have offsets in it.
pub async fn consumer_groups_at_broker(
    session: &Session,
    address: &str,
    topic: &str,
) -> Result<Vec<String>, AdminError> {
    let header = QueryTopicConsumeByWhoRequestHeader { topic: topic.into() };
    let request = RemotingCommand::request_with(RequestCode::QueryTopicConsumeByWho, &header);
    let groups: protocol::body::GroupList = session.fetch_body(address, request).await?;
    Ok(groups.group_list.into_iter().collect())
}

/// The order configuration of a topic.
pub async fn order_conf(session: &Session, topic: &str) -> Result<Option<String>, AdminError> {
    let header = GetKVConfigRequestHeader { namespace: ORDER_NAMESPACE.into(), key: topic.into() };
    match session.call_name_server(RemotingCommand::request_with(RequestCode::GetKvConfig, &header)).await {
        Err(error) if error.has_code(ResponseCode::QueryNotFound) => Ok(None),
        response => {
            let header: GetKVConfigResponseHeader = response?
                .header()
                .map_err(|source| AdminError::Header { peer: "the name server".to_owned(), source })?;
            Ok(header.value.map(String::from))
        }
    }
}

pub(crate) async fn order_confs_at_name_server(
    session: &Session,
    address: &str,
) -> Result<BTreeMap<String, String>, AdminError> {
    let header = GetKVListByNamespaceRequestHeader { namespace: ORDER_NAMESPACE.into() };
    let request = RemotingCommand::request_with(RequestCode::GetKvListByNamespace, &header);
    match session.fetch_body::<KVTable>(address, request).await {
        Err(error) if error.has_code(ResponseCode::QueryNotFound) => Ok(BTreeMap::new()),
        response => Ok(response?.table),
    }
}

/// Writes a key-value configuration entry at every name server.
pub async fn put_kv_config(
    session: &Session,
    namespace: &str,
    key: &str,
    value: &str,
) -> Result<(), AdminError> {
    let header =
        PutKVConfigRequestHeader { namespace: namespace.into(), key: key.into(), value: value.into() };
    for address in session.name_servers()? {
        session.call(address, RemotingCommand::request_with(RequestCode::PutKvConfig, &header)).await?;
    }
    Ok(())
}

/// An order configuration with one broker name's queue count replaced.
pub fn with_broker_queues(conf: &str, broker: &str, queues: i32) -> String {
    let mut parts: Vec<String> = conf
        .split(';')
        .filter(|part| !part.is_empty() && part.split(':').next() != Some(broker))
        .map(str::to_owned)
        .collect();
    parts.push(format!("{broker}:{queues}"));
    parts.sort();
    parts.join(";")
}

pub(crate) fn order_conf_queue_count(conf: &str, broker: &str) -> i32 {
    let entry = conf.split(';').filter_map(|part| part.split_once(':')).find(|(name, _)| *name == broker);
    entry.and_then(|(_, queues)| queues.parse().ok()).unwrap_or(0)
}

/// Formats a topic like Java's `toString`.
pub fn config_text(config: &TopicConfig) -> String {
    format!(
        "TopicConfig [topicName={}, readQueueNums={}, writeQueueNums={}, perm={}, topicFilterType={}, \
         topicSysFlag={}, order={}, attributes={}]",
        config.topic_name,
        config.read_queue_nums,
        config.write_queue_nums,
        perm::text(config.perm),
        config.topic_filter_type.name(),
        config.topic_sys_flag,
        config.order,
        text::java_map(&config.attributes),
    )
}

/// Parses `+a=b,+c=d,-e`. The sign stays in the name, as the broker expects.
pub fn parse_attributes(input: &str) -> BTreeMap<String, String> {
    let parts = input.split(',').map(str::trim).filter(|part| !part.is_empty());
    parts
        .map(|part| part.split_once('=').unwrap_or((part, "")))
        .map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by RocketMQ 5.3.3 for `mqadmin updateTopic`.
    #[test]
    fn a_topic_is_shown_as_rocketmqs() {
        let mut config = TopicConfig::new("TopicF", 8, 8, 6);
        config.attributes = parse_attributes("+message.type=FIFO");
        assert_eq!(
            config_text(&config),
            "TopicConfig [topicName=TopicF, readQueueNums=8, writeQueueNums=8, perm=RW-, \
             topicFilterType=SINGLE_TAG, topicSysFlag=0, order=false, attributes={+message.type=FIFO}]"
        );
    }

    #[test]
    fn one_brokers_part_of_an_order_configuration_is_replaced() {
        assert_eq!(with_broker_queues("", "a", 4), "a:4");
        assert_eq!(with_broker_queues("b:2;a:8", "a", 4), "a:4;b:2");
    }
}
