//! Finds and calls the other broker names, which may run RocketMQ.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use diagnostics::{LOST_BROKERS, LostBroker};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use net::Network;
use parking_lot::Mutex;
use protocol::body::{Body, ClusterInfo, TopicRouteData};
use protocol::header::route_request;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::{DiscardingHandler, RemotingClient};

use crate::metadata::topic::TopicWriter;

/// The timeout for a name server or a broker. An offset table can be large.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A name server that responds this much later than the first counts as down.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a consumer waits for the name servers.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) enum PeerError {
    /// The failure may be transient.
    Unavailable,
    /// The failure is permanent, for this reason.
    Refused(String),
}

#[derive(Debug)]
pub(super) struct PeerRoute {
    /// Broker name → the address of its master, or else of a slave.
    pub(super) addresses: BTreeMap<String, String>,
    /// Whether another broker name is, or may be, down and therefore missing from `addresses`.
    pub(super) is_incomplete: bool,
}

#[derive(Debug, Default)]
pub(super) struct ClusterBrokers {
    /// The names that have a master, each with its address.
    pub(super) running: BTreeMap<String, String>,
    /// The names known to have no master, each with a lower bound on its downtime in milliseconds.
    pub(super) absent: BTreeMap<String, i64>,
}

#[derive(Debug)]
pub(crate) struct PeerBrokers {
    topics: Arc<TopicWriter>,
    broker: Arc<str>,
    name_servers: RemotingClient,
    brokers: RemotingClient,
    /// The addresses last received from the name servers, by broker name.
    last_known: Mutex<BTreeMap<String, String>>,
}

impl PeerBrokers {
    pub(crate) fn new(topics: Arc<TopicWriter>, broker: Arc<str>, network: &Network) -> Arc<Self> {
        let config = topics.config.get();
        let client =
            |network| RemotingClient::new(config.client_config(), network, Arc::new(DiscardingHandler));
        let (name_servers, brokers) = (client(network.clone()), client(network.among_members()));
        Arc::new(Self { topics, broker, name_servers, brokers, last_known: Mutex::default() })
    }

    /// Sends a request. Busy, unavailable, denied and unsupported responses become errors.
    pub(super) async fn call(
        &self,
        address: &str,
        request: RemotingCommand,
    ) -> Result<RemotingCommand, PeerError> {
        let config = self.topics.config.get();
        if config.auth.requires_authentication() && config.auth.credentials().is_none() {
            return Err(PeerError::Refused("innerClientAuthenticationCredentials is not set".to_owned()));
        }
        let response = self.brokers.call(address, request, RESPONSE_TIMEOUT).await;
        let response = response.map_err(|_| PeerError::Unavailable)?;
        match response.response_code() {
            Some(ResponseCode::ServiceNotAvailable | ResponseCode::SystemBusy) => Err(PeerError::Unavailable),
            Some(ResponseCode::NoPermission | ResponseCode::RequestCodeNotSupported) => {
                Err(PeerError::Refused(response.remark.unwrap_or_default()))
            }
            _ => Ok(response),
        }
    }

    pub(super) async fn fetch_body<B: Body + Send + 'static>(
        &self,
        address: &str,
        request: RemotingCommand,
    ) -> Result<B, PeerError> {
        let response = self.call(address, request).await?;
        if ResponseCode::Success != response.code {
            return Err(PeerError::Unavailable);
        }
        let decode = move || B::decode(&response.body).map_err(|error| PeerError::Refused(error.to_string()));
        self.topics.runtime.run_blocking(decode).await
    }

    /// The other broker names that a name server knows to be down, regardless of topic.
    pub(super) async fn down_brokers(&self) -> Option<BTreeSet<String>> {
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterInfo);
        Some(
            self.parse_down_brokers(&self.query_name_servers(request).await?)
                .into_iter()
                .map(|(name, _)| name)
                .collect(),
        )
    }

    /// Queries the name servers for the cluster's other broker names. Returns `None` if none responds.
    pub(super) async fn cluster_brokers(&self) -> Option<ClusterBrokers> {
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterInfo);
        let responses = self.query_name_servers(request).await?;
        let cluster = self.topics.config.get().broker.cluster_name.clone();
        let mut names = ClusterBrokers::default();
        for info in responses.iter().filter_map(|response| ClusterInfo::decode(&response.body).ok()) {
            for (name, mut data) in info.broker_addr_table {
                if data.cluster != cluster || *name == *self.broker {
                    continue;
                }
                if let Some(master) = data.broker_addrs.remove(&0) {
                    names.running.insert(name, master);
                } else {
                    names.absent.insert(name, 0);
                }
            }
        }
        for (name, lost) in self.parse_down_brokers(&responses) {
            if lost.cluster.is_empty() || lost.cluster == cluster {
                let absent_ms = names.absent.entry(name).or_insert(lost.ago_ms);
                *absent_ms = lost.ago_ms.min(*absent_ms);
            }
        }
        self.last_known.lock().clone_from(&names.running);
        Some(names)
    }

    /// The route of a topic; if no name server responds, all broker names last known.
    pub(super) async fn route_or_last_known(&self, topic: &str) -> PeerRoute {
        let route = tokio::time::timeout(ROUTE_TIMEOUT, self.route(topic)).await.ok().flatten();
        route.unwrap_or_else(|| PeerRoute { addresses: self.last_known.lock().clone(), is_incomplete: true })
    }

    pub(super) async fn route(&self, topic: &str) -> Option<PeerRoute> {
        let responses = self.query_name_servers(route_request(topic)).await?;
        let routes = responses.iter().filter_map(|response| TopicRouteData::decode(&response.body).ok());
        let other_brokers =
            routes.flat_map(|route| route.broker_datas).filter(|data| *data.broker_name != *self.broker);
        let addresses: BTreeMap<String, String> = other_brokers
            .filter_map(|data| Some((data.broker_name, data.broker_addrs.into_values().next()?)))
            .collect();
        let is_incomplete =
            self.parse_down_brokers(&responses).iter().any(|(name, _)| !addresses.contains_key(name));
        self.last_known.lock().extend(addresses.clone());
        Some(PeerRoute { addresses, is_incomplete })
    }

    /// The other names that these responses list as down. RocketMQ's name servers list none.
    fn parse_down_brokers(&self, responses: &[RemotingCommand]) -> Vec<(String, LostBroker)> {
        let lists = responses.iter().filter_map(|response| response.ext_fields.get(LOST_BROKERS));
        let lists = lists.filter_map(|list| serde_json::from_str::<BTreeMap<String, LostBroker>>(list).ok());
        lists.flatten().filter(|(name, _)| **name != *self.broker).collect()
    }

    /// The responses of the name servers that are not down; `None` if all are.
    async fn query_name_servers(&self, request: RemotingCommand) -> Option<Vec<RemotingCommand>> {
        let request = request.with_ext(LOST_BROKERS, "true");
        let servers = self.topics.registration.responsive_servers()?;
        if servers.is_empty() {
            return Some(Vec::new());
        }
        let calls = FuturesUnordered::new();
        for server in &servers {
            calls.push(self.name_servers.call(server, request.clone(), RESPONSE_TIMEOUT));
        }
        let mut responses = calls.filter_map(|response| ready(response.ok()));
        let first = responses.next().await?;
        let mut all: Vec<_> = responses.take_until(tokio::time::sleep(STRAGGLER_TIMEOUT)).collect().await;
        all.insert(0, first);
        Some(all)
    }
}
