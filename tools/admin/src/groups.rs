//! Queries about consumer groups, at one broker or merged across brokers.

use std::collections::BTreeMap;

use protocol::body::{
    Body, ConsumeStats, ConsumerConnection, ConsumerRunningInfo, GroupRetryPolicy, SubscriptionGroupConfig,
    SubscriptionGroupWrapper,
};
use protocol::header::{
    GetConsumeStatsRequestHeader, GetConsumerConnectionListRequestHeader, GetConsumerRunningInfoRequestHeader,
};
use protocol::json::Value;
use protocol::{RemotingCommand, RequestCode, ResponseCode, topic, trireme_fields};

use crate::concurrency::{BatchedLookups, call_all};
use crate::error::AdminError;
use crate::session::{Session, broker_addresses, preferred_address};
use crate::{lite, text};

/// The addresses, by broker name, of the brokers that serve a group. Tries in order: the route of its retry topic, the route of
/// `fallback` (a topic or cluster), the route of its parent topic if it consumes lite topics, and the brokers that configure it.
pub async fn brokers(
    session: &Session,
    group: &str,
    fallback: Option<&str>,
) -> Result<BTreeMap<String, String>, AdminError> {
    match session.route(&topic::retry_topic(group)).await {
        Err(error) if error.has_code(ResponseCode::TopicNotExist) => match fallback {
            Some(topic) => session.brokers_of_topic(topic).await,
            None => match lite::parent_topics_by_lite_group(session).await.get(group) {
                Some(parent) => session.brokers_of_topic(parent).await,
                None => brokers_with_config(session, group).await,
            },
        },
        route => Ok(broker_addresses(&route?)),
    }
}

async fn brokers_with_config(session: &Session, group: &str) -> Result<BTreeMap<String, String>, AdminError> {
    let mut found = BTreeMap::new();
    for (name, broker) in session.cluster_info().await?.broker_addr_table {
        if let Some(address) = preferred_address(&broker)
            && config_at_broker(session, &address, group).await?.is_some()
        {
            found.insert(name, address);
        }
    }
    if found.is_empty() {
        return Err(AdminError::GroupUnknown {
            group: group.to_owned(),
            retry_topic: topic::retry_topic(group),
        });
    }
    Ok(found)
}

/// The group's configuration at one broker. Fetches all groups, because the single-group request would create it.
pub(crate) async fn config_at_broker(
    session: &Session,
    address: &str,
    group: &str,
) -> Result<Option<SubscriptionGroupConfig>, AdminError> {
    Ok(configs_at_broker(session, address).await?.remove(group))
}

/// The configurations of all groups at one broker, by name.
pub async fn configs_at_broker(
    session: &Session,
    address: &str,
) -> Result<BTreeMap<String, SubscriptionGroupConfig>, AdminError> {
    let request = RemotingCommand::request(RequestCode::GetAllSubscriptionGroupConfig);
    Ok(session.fetch_body::<SubscriptionGroupWrapper>(address, request).await?.subscription_group_table)
}

/// The offsets of a group at one broker, in one topic or in all that it consumes.
pub async fn stats_at_broker(
    session: &Session,
    address: &str,
    group: &str,
    topic: Option<&str>,
) -> Result<ConsumeStats, AdminError> {
    let header = GetConsumeStatsRequestHeader {
        consumer_group: group.into(),
        topic: topic.map(Into::into),
        topic_list: None,
    };
    let request = RemotingCommand::request_with(RequestCode::GetConsumeStats, &header);
    session.fetch_body(address, request.with_ext(trireme_fields::COMMITTED_OFFSETS, "true")).await
}

/// The offsets of a group, merged from all `brokers` (addresses by broker name).
pub async fn stats(
    session: &Session,
    brokers: &BTreeMap<String, String>,
    group: &str,
    topic: Option<&str>,
) -> Result<ConsumeStats, AdminError> {
    let mut all = ConsumeStats::default();
    for broker_stats in
        call_all(brokers.values(), |address| stats_at_broker(session, address, group, topic)).await
    {
        let broker_stats = broker_stats?;
        all.offset_table.extend(broker_stats.offset_table);
        all.consume_tps += broker_stats.consume_tps;
    }
    Ok(all)
}

/// The members of a group at one broker.
pub async fn connection_at_broker(
    session: &Session,
    address: &str,
    group: &str,
) -> Result<ConsumerConnection, AdminError> {
    let header = GetConsumerConnectionListRequestHeader { consumer_group: group.into() };
    let request = RemotingCommand::request_with(RequestCode::GetConsumerConnectionList, &header);
    session.fetch_body(address, request).await
}

/// Like [`connection_at_broker`], but returns `None` instead of an error for a group without members.
pub(crate) async fn members_at_broker(
    session: &Session,
    address: &str,
    group: &str,
) -> Result<Option<ConsumerConnection>, AdminError> {
    match connection_at_broker(session, address, group).await {
        Err(error) if error.has_code(ResponseCode::ConsumerNotOnline) => Ok(None),
        response => response.map(Some),
    }
}

/// The number of a group's members at one broker.
pub async fn member_count(session: &Session, address: &str, group: &str) -> Result<usize, AdminError> {
    Ok(members_at_broker(session, address, group).await?.map_or(0, |members| members.connection_set.len()))
}

/// The members of all these groups at one broker; `None` for a group without any.
pub(crate) async fn connections_at_broker(
    session: &Session,
    address: &str,
    groups: &SubscriptionGroupWrapper,
) -> Result<BTreeMap<String, Option<ConsumerConnection>>, AdminError> {
    let lookups = BatchedLookups::new(session, groups.subscription_group_table.keys(), |group| {
        members_at_broker(session, address, group)
    });
    Ok(lookups.try_collect().await?.into_iter().map(|(group, members)| (group.clone(), members)).collect())
}

/// The members of a group, from the first of these brokers that has any.
pub async fn connection(
    session: &Session,
    brokers: &BTreeMap<String, String>,
    group: &str,
) -> Result<ConsumerConnection, AdminError> {
    let mut last = Err(AdminError::BrokerUnknown { broker: topic::retry_topic(group) });
    for address in brokers.values() {
        last = connection_at_broker(session, address, group).await;
        if last.as_ref().is_ok_and(|connection| !connection.connection_set.is_empty()) {
            break;
        }
    }
    last
}

/// The running info of one member, through a broker to which it is connected.
pub async fn running_info(
    session: &Session,
    address: &str,
    group: &str,
    client_id: &str,
    with_stacks: bool,
) -> Result<ConsumerRunningInfo, AdminError> {
    let header = GetConsumerRunningInfoRequestHeader {
        consumer_group: group.into(),
        client_id: client_id.into(),
        jstack_enable: with_stacks,
    };
    let request = RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header);
    session.fetch_body(address, request).await
}

/// Whether RocketMQ uses this group internally. Source: RocketMQ 5.3.3 `MixAll.isSysConsumerGroup` and `MixAll`'s group names.
pub fn is_system_group(group: &str) -> bool {
    const NAMES: [&str; 9] = [
        "TOOLS_CONSUMER",
        "SCHEDULE_CONSUMER",
        "FILTERSRV_CONSUMER",
        "__MONITOR_CONSUMER",
        "SELF_TEST_C_GROUP",
        "CID_ONS-HTTP-PROXY",
        "CID_ONSAPI_PERMISSION",
        "CID_ONSAPI_OWNER",
        "CID_ONSAPI_PULL",
    ];
    group.starts_with(topic::SYSTEM_GROUP_PREFIX) || NAMES.contains(&group)
}

/// Whether exports and resource files leave this group out: a system group, or another name that RocketMQ reserves. Lists show
/// the latter, because an application that names no group uses one. Source: RocketMQ 5.3.3
/// `DefaultMQAdminExtImpl.SYSTEM_GROUP_SET`.
pub(crate) fn is_reserved_group(group: &str) -> bool {
    const NAMES: [&str; 5] = [
        "DEFAULT_CONSUMER",
        "DEFAULT_PRODUCER",
        "CLIENT_INNER_PRODUCER",
        "SELF_TEST_P_GROUP",
        "CID_DefaultHeartBeatSyncerTopic",
    ];
    is_system_group(group) || NAMES.contains(&group)
}

/// Formats a group like Java's `toString`.
pub fn config_text(config: &SubscriptionGroupConfig) -> String {
    format!(
        "SubscriptionGroupConfig{{groupName={}, consumeEnable={}, consumeFromMinEnable={}, \
         consumeBroadcastEnable={}, consumeMessageOrderly={}, retryQueueNums={}, retryMaxTimes={}, \
         groupRetryPolicy={}, brokerId={}, whichBrokerWhenConsumeSlowly={}, notifyConsumerIdsChangedEnable={}, \
         groupSysFlag={}, consumeTimeoutMinute={}, subscriptionDataSet={}, attributes={}}}",
        config.group_name,
        config.consume_enable,
        config.consume_from_min_enable,
        config.consume_broadcast_enable,
        config.consume_message_orderly,
        config.retry_queue_nums,
        config.retry_max_times,
        policy_text(&config.group_retry_policy),
        config.broker_id,
        config.which_broker_when_consume_slowly,
        config.notify_consumer_ids_changed_enable,
        config.group_sys_flag,
        config.consume_timeout_minute,
        json_or_null(config.subscription_data_set.as_ref()),
        text::java_map(&config.attributes),
    )
}

fn json_or_null(value: Option<&Value>) -> String {
    value.map_or_else(|| "null".to_owned(), |value| String::from_utf8_lossy(&value.encode()).into_owned())
}

/// Formats a retry policy like Java's `toString`.
pub fn policy_text(policy: &GroupRetryPolicy) -> String {
    format!(
        "GroupRetryPolicy{{type={}, exponentialRetryPolicy={}, customizedRetryPolicy={}}}",
        policy.kind.name(),
        json_or_null(policy.exponential_retry_policy.as_ref()),
        json_or_null(policy.customized_retry_policy.as_ref()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by RocketMQ 5.3.3 for `mqadmin updateSubGroup`.
    #[test]
    fn a_group_is_shown_as_rocketmqs() {
        let config = SubscriptionGroupConfig {
            consume_from_min_enable: false,
            consume_broadcast_enable: false,
            ..SubscriptionGroupConfig::new("CG")
        };
        assert_eq!(
            config_text(&config),
            "SubscriptionGroupConfig{groupName=CG, consumeEnable=true, consumeFromMinEnable=false, \
             consumeBroadcastEnable=false, consumeMessageOrderly=false, retryQueueNums=1, retryMaxTimes=16, \
             groupRetryPolicy=GroupRetryPolicy{type=CUSTOMIZED, exponentialRetryPolicy=null, \
             customizedRetryPolicy=null}, brokerId=0, whichBrokerWhenConsumeSlowly=1, \
             notifyConsumerIdsChangedEnable=true, groupSysFlag=0, consumeTimeoutMinute=15, \
             subscriptionDataSet=null, attributes={}}"
        );
    }
}
