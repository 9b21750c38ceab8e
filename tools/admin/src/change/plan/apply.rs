//! Applies a [`ChangePlan`]: sends its requests to the brokers, and then to the name servers.
//!
//! Invariant: a broker name that fails gets no further request, and does not block the others.

use futures_util::future::join_all;
use protocol::body::{
    Body, CreateTopicListRequestBody, SubscriptionGroupConfig, SubscriptionGroupList, TopicConfig,
};
use protocol::header::{DeleteKVConfigRequestHeader, DeleteTopicFromNamesrvRequestHeader};
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use super::ChangePlan;
use crate::change::error::ChangeError;
use crate::change::targets::{ChangeTargets, MissedBroker, NAME_SERVER, TargetMaster};
use crate::error::AdminError;
use crate::session::Session;
use crate::topics::{self, ORDER_NAMESPACE};

/// The maximum number of topics or consumer groups per request.
const BATCH_MAX: usize = 100;

/// Where a plan was applied, and where not.
#[derive(Debug)]
#[must_use = "a broker name may have missed the change"]
pub struct ApplyOutcome {
    /// The broker names that accepted all their requests, excluding those that needed none.
    pub applied: Vec<AppliedBroker>,
    /// The broker names that missed all or part of the change.
    pub missed: Vec<MissedBroker>,
    /// The confirmed warnings, with their counts at the time of the change.
    pub impacts: Vec<String>,
    /// The parts of order configurations (RocketMQ's `orderConf`) that were written, as in `broker-a:8;broker-b:8`.
    pub(crate) order_confs: Vec<String>,
}

/// A broker name that applied a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedBroker {
    /// The broker name.
    pub broker: String,
    /// The address of its leader or master.
    pub address: String,
    /// The remarks of the responses, as `(address, remark)`.
    pub remarks: Vec<(String, String)>,
}

#[derive(Debug)]
pub(in crate::change) struct BrokerRequests {
    master: TargetMaster,
    /// The attributes here and in `topics` are diffs: `+name` sets, `-name` removes.
    pub groups: Vec<SubscriptionGroupConfig>,
    pub topics: Vec<TopicConfig>,
    /// All other requests, with their target addresses.
    pub requests: Vec<(String, RemotingCommand)>,
}

/// The name server updates, which follow the brokers'.
#[derive(Debug)]
pub(in crate::change) struct NameServerUpdates {
    cluster: Option<String>,
    is_single_broker: bool,
    pub order_confs: Vec<OrderConfUpdate>,
    /// The topics whose routes and order configurations are deleted.
    pub deleted: Vec<String>,
    /// The name servers to send those deletions to.
    route_servers: Vec<String>,
}

/// The new write queues in the order configuration of a topic.
#[derive(Debug)]
pub(in crate::change) struct OrderConfUpdate {
    pub topic: String,
    /// Whether a missing configuration is created. If the change reached the whole cluster, an existing one is also
    /// replaced, which drops the broker names not in `queues`.
    pub creates_conf: bool,
    /// The queue count by broker name.
    pub queues: Vec<(String, i32)>,
}

impl ChangePlan {
    /// Applies the plan to all broker names concurrently. Fails only if a confirmation is missing, and then changes
    /// nothing.
    pub async fn apply(self, session: &Session, is_confirmed: bool) -> Result<ApplyOutcome, ChangeError> {
        let Self { warnings, mut missed, mut broker_requests, name_servers, .. } = self;
        let impacts =
            Vec::from_iter(warnings.into_iter().filter(|item| item.needs_confirmation).map(|item| item.text));
        if !impacts.is_empty() && !is_confirmed {
            return Err(ChangeError::Unconfirmed { warnings: impacts });
        }
        broker_requests.retain(|broker_requests| !broker_requests.is_empty());
        let sent = join_all(Vec::from_iter(
            broker_requests.iter().map(|broker_requests| broker_requests.send(session)),
        ))
        .await;
        let mut applied = Vec::new();
        let mut refusing_brokers = Vec::new();
        for (BrokerRequests { master: TargetMaster { broker, address, .. }, .. }, (has_topics, sent)) in
            broker_requests.into_iter().zip(sent)
        {
            refusing_brokers.extend((!has_topics).then(|| broker.clone()));
            match sent {
                Ok(remarks) => applied.push(AppliedBroker { broker, address, remarks }),
                Err(error) => missed.push(MissedBroker { broker, error }),
            }
        }
        // Update the name servers last: brokers that still had a deleted topic would register it again.
        let (mut order_confs, is_complete) = (Vec::new(), missed.is_empty());
        let name_server_result = async {
            for order in &name_servers.order_confs {
                order_confs.extend(
                    name_servers.write_order_conf(session, order, &refusing_brokers, is_complete).await?,
                );
            }
            if applied.is_empty() { Ok(()) } else { name_servers.delete_routes(session).await }
        };
        if let Err(error) = name_server_result.await {
            // Planning may have listed the name server as missed already.
            missed.retain(|item| item.broker != NAME_SERVER);
            missed.push(MissedBroker { broker: NAME_SERVER.to_owned(), error });
        }
        Ok(ApplyOutcome { applied, missed, impacts, order_confs })
    }

    /// The topic of the last request, for a command that prints it.
    pub(crate) fn last_topic(&self) -> Option<&TopicConfig> {
        self.broker_requests.iter().rev().find_map(|broker_requests| broker_requests.topics.last())
    }

    /// The consumer group of the last request, for a command that prints it.
    pub(crate) fn last_group(&self) -> Option<&SubscriptionGroupConfig> {
        self.broker_requests.iter().rev().find_map(|broker_requests| broker_requests.groups.last())
    }
}

impl ApplyOutcome {
    /// The broker names that applied the change, or an error if any missed it.
    pub fn into_result(self) -> Result<Vec<AppliedBroker>, ChangeError> {
        if self.missed.is_empty() {
            return Ok(self.applied);
        }
        let applied = self.applied.into_iter().map(|applied| applied.broker).collect();
        Err(ChangeError::Incomplete { applied, missed: self.missed })
    }
}

impl BrokerRequests {
    pub fn new(master: &TargetMaster) -> Self {
        Self { master: master.clone(), groups: Vec::new(), topics: Vec::new(), requests: Vec::new() }
    }

    pub fn push(&mut self, request: RemotingCommand) {
        self.requests.push((self.master.address.clone(), request));
    }

    fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.topics.is_empty() && self.requests.is_empty()
    }

    /// Sends all requests. Returns whether the topic changes may have been applied, and the responses' remarks. If they
    /// may, the order configuration must be written too, because a rerun would see no difference.
    async fn send(&self, session: &Session) -> (bool, Result<Vec<(String, String)>, AdminError>) {
        match self.send_configs(session).await {
            Ok(()) => (true, self.send_requests(session).await),
            Err(error) => (error.is_unavailable(), Err(error)),
        }
    }

    /// Sends consumer groups before topics, because consumers start as soon as their topics exist.
    async fn send_configs(&self, session: &Session) -> Result<(), AdminError> {
        for groups in self.groups.chunks(BATCH_MAX) {
            let list = SubscriptionGroupList { group_config_list: groups.to_vec() }.encode();
            let list =
                RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroupList).with_body(list);
            self.send_list(session, list, groups, group_request).await?;
        }
        for topics in self.topics.chunks(BATCH_MAX) {
            let list = CreateTopicListRequestBody { topic_config_list: topics.to_vec() }.encode();
            let list = RemotingCommand::request(RequestCode::UpdateAndCreateTopicList).with_body(list);
            self.send_list(session, list, topics, topics::create_or_update_request).await?;
        }
        Ok(())
    }

    async fn send_requests(&self, session: &Session) -> Result<Vec<(String, String)>, AdminError> {
        let mut remarks = Vec::new();
        for (address, request) in &self.requests {
            let remark = session.call(address, request.clone()).await?.remark.filter(|text| !text.is_empty());
            remarks.extend(remark.map(|text| (address.clone(), text)));
        }
        remarks.dedup();
        Ok(remarks)
    }

    /// Sends a batch request, or single requests to older RocketMQ releases.
    async fn send_list<C>(
        &self,
        session: &Session,
        list: RemotingCommand,
        configs: &[C],
        single: fn(&C) -> RemotingCommand,
    ) -> Result<(), AdminError> {
        if configs.len() > 1 {
            match session.call(&self.master.address, list).await {
                Err(error) if error.has_code(ResponseCode::RequestCodeNotSupported) => {}
                response => return response.map(drop),
            }
        }
        for config in configs {
            session.call(&self.master.address, single(config)).await?;
        }
        Ok(())
    }
}

impl NameServerUpdates {
    pub fn new(targets: &ChangeTargets) -> Self {
        let ChangeTargets { cluster, is_single_broker, .. } = targets.clone();
        Self {
            cluster,
            is_single_broker,
            order_confs: Vec::new(),
            deleted: Vec::new(),
            route_servers: Vec::new(),
        }
    }

    /// Checks that all name servers respond and accept the session's user, so that a deletion does not stop halfway.
    pub async fn prepare(
        &mut self,
        session: &Session,
        broker_requests: &[BrokerRequests],
    ) -> Result<(), ChangeError> {
        if let Some((topic, first)) = self.deleted.first().zip(broker_requests.first()) {
            let servers =
                topics::precheck_deletion(session, std::slice::from_ref(&first.master.address), topic).await;
            self.route_servers = servers.map_err(ChangeError::RouteNotDeletable)?;
        }
        Ok(())
    }

    async fn delete_routes(&self, session: &Session) -> Result<(), AdminError> {
        for topic in &self.deleted {
            let cluster_name = self.cluster.as_deref().map(Into::into);
            let route = DeleteTopicFromNamesrvRequestHeader { topic: topic.as_str().into(), cluster_name };
            let order =
                DeleteKVConfigRequestHeader { namespace: ORDER_NAMESPACE.into(), key: topic.as_str().into() };
            for address in &self.route_servers {
                session
                    .call(address, RemotingCommand::request_with(RequestCode::DeleteTopicInNamesrv, &route))
                    .await?;
                session
                    .call(address, RemotingCommand::request_with(RequestCode::DeleteKvConfig, &order))
                    .await?;
            }
        }
        Ok(())
    }

    /// Writes the queue counts of all but `refusing_brokers`, and returns the part of the order configuration that it
    /// wrote.
    async fn write_order_conf(
        &self,
        session: &Session,
        order: &OrderConfUpdate,
        refusing_brokers: &[String],
        is_complete: bool,
    ) -> Result<Option<String>, AdminError> {
        let mut conf = match topics::order_conf(session, &order.topic).await {
            Ok(_) if order.creates_conf && is_complete && !self.is_single_broker => String::new(),
            Ok(Some(existing)) => existing,
            existing if order.creates_conf => existing?.unwrap_or_default(),
            _ => return Ok(None),
        };
        let mut written = String::new();
        for (broker, queues) in &order.queues {
            if !refusing_brokers.contains(broker) {
                let broker = if self.is_single_broker {
                    session.broker_name_of_address(broker).await?
                } else {
                    broker.clone()
                };
                written = topics::with_broker_queues(&written, &broker, *queues);
                conf = topics::with_broker_queues(&conf, &broker, *queues);
            }
        }
        if !written.is_empty() {
            topics::put_kv_config(session, ORDER_NAMESPACE, &order.topic, &conf).await?;
        }
        Ok((!written.is_empty()).then_some(written))
    }
}

fn group_request(config: &SubscriptionGroupConfig) -> RemotingCommand {
    RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup).with_body(config.encode())
}
