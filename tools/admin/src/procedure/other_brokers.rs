//! Fetches the state of a cluster's broker names other than the one being added or drained, and which consumer groups
//! consume which topics there.

use std::collections::{BTreeMap, BTreeSet};

use config::queue_mapping;
use daemon::Properties;
use diagnostics::GroupsByTopic;
use protocol::body::{BrokerData, ConsumerOffsetSerializeWrapper, SubscriptionGroupWrapper, TopicConfig};
use protocol::{RemotingCommand, RequestCode, light_queue, perm, topic};

use super::PERMISSION_KEY;
use crate::error::AdminError;
use crate::export::{all_topics, user_groups};
use crate::session::{Session, preferred_address};

pub(super) struct BrokerState {
    pub address: String,
    pub settings: Properties,
    /// Without system topics.
    pub topics: BTreeMap<String, TopicConfig>,
    pub system_topics: BTreeMap<String, TopicConfig>,
    /// Without system groups.
    pub groups: SubscriptionGroupWrapper,
    /// By `topic@group` and queue.
    pub offsets: BTreeMap<String, BTreeMap<i32, i64>>,
}

impl BrokerState {
    pub async fn fetch(session: &Session, address: &str) -> Result<Self, AdminError> {
        let (mut all, system) = all_topics(session, address).await?;
        // RocketMQ has the mapping of a static topic in a table of its own.
        for name in all.topic_queue_mapping_detail_map.keys() {
            if let Some(config) = all.topic_config_table.get_mut(name) {
                config.attributes.entry(queue_mapping::ATTRIBUTE.to_owned()).or_default();
            }
        }
        let (system_topics, topics) =
            all.topic_config_table.into_iter().partition(|(name, _)| system.contains(name));
        let groups = user_groups(session, address).await?;
        let request = RemotingCommand::request(RequestCode::GetAllConsumerOffset);
        let offsets: ConsumerOffsetSerializeWrapper = session.fetch_body(address, request).await?;
        Ok(Self {
            address: address.to_owned(),
            settings: session.fetch_settings(address).await?,
            topics,
            system_topics,
            groups,
            offsets: offsets.offset_table,
        })
    }

    pub fn permission(&self) -> Option<i32> {
        self.settings.get(PERMISSION_KEY)?.parse().ok()
    }

    /// Whether it has other topics than those for retries and dead letters.
    pub fn has_application_topics(&self) -> bool {
        self.topics.keys().any(|name| !topic::is_retry(name) && !topic::is_dlq(name))
    }

    pub fn is_open(&self) -> bool {
        self.permission().is_none_or(perm::is_writable)
    }
}

#[derive(Default)]
pub(super) struct OtherBrokers {
    pub by_name: BTreeMap<String, BrokerState>,
    /// A sentence for each broker name that could not be queried.
    pub failures: Vec<String>,
}

impl OtherBrokers {
    pub async fn fetch(session: &Session, broker: &BrokerData) -> Result<Self, AdminError> {
        let mut all = Self::default();
        let (info, lost) = session.cluster_info_with_lost_names(Some(&broker.cluster)).await?;
        for other in info.broker_addr_table.into_values() {
            let Some(address) = preferred_address(&other).filter(|_| other.broker_name != broker.broker_name)
            else {
                continue;
            };
            match BrokerState::fetch(session, &address).await {
                Ok(state) => drop(all.by_name.insert(other.broker_name, state)),
                Err(error) => all
                    .failures
                    .push(format!("{} did not report its consumer groups: {error}", other.broker_name)),
            }
        }
        all.failures.extend(lost.iter().map(|name| {
            format!("{name} is down, and may have consumer groups that the others do not: start it, or run mqadmin forgetBroker -b {name}")
        }));
        Ok(all)
    }

    /// The groups that consume each topic on any of these brokers.
    pub fn groups_by_topic(&self) -> GroupsByTopic {
        let mut all = GroupsByTopic::new();
        for BrokerState { topics, groups, offsets, .. } in self.by_name.values() {
            for (name, group) in offsets.keys().filter_map(|key| key.split_once('@')) {
                // A deleted group may keep its offsets. Light queues (LMQ) and their groups have no metadata entries.
                if light_queue::is_light(name)
                    || (topics.contains_key(name) && groups.subscription_group_table.contains_key(group))
                {
                    all.entry(name.to_owned()).or_default().insert(group.to_owned());
                }
            }
        }
        all
    }

    /// The topics of the brokers that are open to producers.
    pub fn topics(&self) -> BTreeSet<&str> {
        self.by_name
            .values()
            .filter(|state| state.is_open())
            .flat_map(|state| state.topics.keys())
            .map(String::as_str)
            .collect()
    }
}
