//! Reads each broker name's metadata before a change.
//!
//! Invariant: each metadata table (topics, consumer groups, users, …) is read once per broker name, however many
//! resources change.

use std::collections::{BTreeMap, BTreeSet};

use config::{SEND_LIMITS, SendLimits};
use daemon::{ConfigValue, Properties};
use futures_util::future::join_all;
use protocol::body::{AclInfo, Body, SubscriptionGroupConfig, TopicConfig, UserInfo};
use protocol::{RemotingCommand, RequestCode, ResponseCode, topic};

use super::error::ChangeError;
use super::fields::AclRule;
use super::plan_builder::user::{UserAccount, username_in_subject};
use super::targets::{ChangeTargets, MissedBroker, TargetMaster};
use crate::error::AdminError;
use crate::session::{Session, read_body};
use crate::{export, groups, topics};

#[derive(Debug, Clone, Default)]
pub(crate) struct TableSelection {
    pub topics: bool,
    /// A single topic to read if `topics` is false.
    pub topic: Option<String>,
    pub groups: bool,
    pub users: bool,
    pub rules: bool,
    pub send_limits: bool,
    /// Treats a table that the user may not read as empty. A white list or ACL rule may allow the write but not the
    /// read.
    pub treats_denied_as_empty: bool,
}

impl TableSelection {
    pub fn all() -> Self {
        Self { topics: true, groups: true, users: true, rules: true, send_limits: true, ..Self::default() }
    }
}

/// The metadata of the broker names that responded, and the names that did not.
#[derive(Debug)]
pub(crate) struct ClusterState {
    pub brokers: Vec<BrokerResourceState>,
    pub missed: Vec<MissedBroker>,
}

/// The metadata of one broker name. Unselected tables are empty.
#[derive(Debug)]
pub(crate) struct BrokerResourceState {
    pub master: TargetMaster,
    pub topics: BTreeMap<String, TopicConfig>,
    pub system_topics: BTreeSet<String>,
    /// By topic with an order configuration (RocketMQ's `orderConf`): this broker name's queue count at each name server,
    /// or `None` where the configuration is missing.
    pub order_queues: BTreeMap<String, Vec<Option<i32>>>,
    pub groups: BTreeMap<String, SubscriptionGroupConfig>,
    pub users: BTreeMap<String, UserAccount>,
    /// By address: the master's limits, then each slave's. Empty for a RocketMQ broker.
    pub send_limits: Vec<(String, SendLimits)>,
    /// The permission error, if a table was treated as empty.
    pub denial: Option<AdminError>,
}

impl ClusterState {
    /// Reads all broker names concurrently. Fails if none can be read.
    pub async fn read(
        session: &Session,
        targets: &ChangeTargets,
        tables: &TableSelection,
    ) -> Result<Self, ChangeError> {
        let reads = Vec::from_iter(
            targets.masters.iter().map(|master| BrokerResourceState::read(session, master, tables)),
        );
        let (mut states, mut missed) = (Vec::new(), Vec::new());
        for (master, read) in targets.masters.iter().zip(join_all(reads).await) {
            match read {
                Ok(read) => states.push(read),
                Err(error) => missed.push(MissedBroker { broker: master.broker.clone(), error }),
            }
        }
        for broker in &targets.down {
            missed.push(MissedBroker {
                broker: broker.clone(),
                error: AdminError::BrokerUnknown { broker: broker.clone() },
            });
        }
        if states.is_empty() {
            return Err(missed.into_iter().next().map_or(ChangeError::NoBroker, |first| first.error.into()));
        }
        Ok(Self { brokers: states, missed })
    }

    /// Application topics. Excludes retry and dead letter topics, which belong to their consumer group, and static
    /// topics, which only RocketMQ's tool creates.
    pub fn topic_names(&self) -> BTreeSet<&str> {
        let is_system = |name: &str| self.brokers.iter().any(|state| state.system_topics.contains(name));
        let all = self
            .brokers
            .iter()
            .flat_map(|state| &state.topics)
            .filter(|(_, config)| !topics::is_static(config));
        let names = all.map(|(name, _)| name.as_str());
        names.filter(|name| !topic::is_retry(name) && !topic::is_dlq(name) && !is_system(name)).collect()
    }

    pub fn group_names(&self) -> BTreeSet<&str> {
        let names = self.brokers.iter().flat_map(|state| state.groups.keys().map(String::as_str));
        names.filter(|name| !groups::is_reserved_group(name)).collect()
    }

    pub fn user_names(&self) -> BTreeSet<&str> {
        self.brokers.iter().flat_map(|state| state.users.keys().map(String::as_str)).collect()
    }
}

impl BrokerResourceState {
    async fn read(
        session: &Session,
        master: &TargetMaster,
        tables: &TableSelection,
    ) -> Result<Self, AdminError> {
        let mut state = Self {
            master: master.clone(),
            topics: BTreeMap::new(),
            system_topics: BTreeSet::new(),
            order_queues: BTreeMap::new(),
            groups: BTreeMap::new(),
            users: BTreeMap::new(),
            send_limits: Vec::new(),
            denial: None,
        };
        match state.read_tables(session, tables).await {
            Err(error) if tables.treats_denied_as_empty && error.has_code(ResponseCode::NoPermission) => {
                session.take_denial();
                state.denial = Some(error);
            }
            read => read?,
        }
        Ok(state)
    }

    async fn read_tables(&mut self, session: &Session, tables: &TableSelection) -> Result<(), AdminError> {
        let address = &self.master.address;
        if tables.topics {
            let (all, system) = export::all_topics(session, address).await?;
            (self.topics, self.system_topics) = (all.topic_config_table, system);
        } else if let Some(name) = &tables.topic {
            self.topics.extend(
                topics::config_at_broker(session, address, name).await?.map(|config| (name.clone(), config)),
            );
        }
        if tables.groups {
            self.groups = groups::configs_at_broker(session, address).await?;
        }
        if tables.users {
            let users: Vec<UserInfo> = fetch_list(session, address, RequestCode::AuthListUser).await?;
            self.users =
                users.into_iter().map(|user| (user.username.clone(), UserAccount::from_info(user))).collect();
        }
        if tables.rules {
            for acl in fetch_list::<AclInfo>(session, address, RequestCode::AuthListAcl).await? {
                let name =
                    acl.subject.as_deref().and_then(username_in_subject).unwrap_or_default().to_owned();
                let rules = AclRule::from_acl(acl).into_iter().map(|rule| (rule.key(), rule));
                self.users.entry(name).and_modify(|account| account.rules = rules.collect());
            }
        }
        if tables.send_limits {
            let settings = session.fetch_settings(address).await?;
            self.system_topics.extend(settings.get("msgTraceTopicName").map(str::to_owned));
            self.send_limits = read_send_limits(session, &self.master, &settings).await?;
        }
        Ok(())
    }

    /// The queue count in a topic's order configuration, if it differs from `writeQueueNums`. `None` if any name server
    /// lists `writeQueueNums`: the other name servers have then only missed a change.
    pub(crate) fn custom_order_queue_count(&self, config: &TopicConfig) -> Option<i32> {
        let listed = self.order_queues.get(&config.topic_name).filter(|_| config.order)?;
        listed[0].filter(|_| !listed.contains(&Some(config.write_queue_nums)))
    }
}

/// Fetches users or ACLs. An empty list has no response body, and RocketMQ rejects the request while authentication is
/// off.
async fn fetch_list<T>(session: &Session, address: &str, code: RequestCode) -> Result<Vec<T>, AdminError>
where
    Vec<T>: Body,
{
    let response = match session.call(address, RemotingCommand::request(code)).await {
        Err(error)
            if error.has_code(ResponseCode::RequestCodeNotSupported)
                || error.has_code(ResponseCode::SystemError) =>
        {
            let has_users =
                session.fetch_settings(address).await?.get("authenticationEnabled") == Some("true");
            return if has_users { Err(error) } else { Ok(Vec::new()) };
        }
        response => response?,
    };
    if response.body.is_empty() { Ok(Vec::new()) } else { read_body(address, &response) }
}

/// Reads the send limits of a master and its slaves, which have their own limits and may be promoted. In a Raft group
/// only the leader is read: a follower's list may be stale, and would overwrite the group's.
async fn read_send_limits(
    session: &Session,
    master: &TargetMaster,
    master_settings: &Properties,
) -> Result<Vec<(String, SendLimits)>, AdminError> {
    let limits_in = |settings: &Properties| settings.get(SEND_LIMITS).and_then(SendLimits::parse);
    let Some(limits) = limits_in(master_settings) else { return Ok(Vec::new()) };
    let mut all = vec![(master.address.clone(), limits)];
    if master_settings.get("enableDLegerCommitLog") == Some("true") {
        return Ok(all);
    }
    for address in &master.replicas {
        match session.fetch_settings(address).await {
            // A slave that has just stopped must not block the change at its master.
            Err(error) if error.is_unavailable() => {}
            settings => all.extend(limits_in(&settings?).map(|limits| (address.clone(), limits))),
        }
    }
    Ok(all)
}
