//! The way to the other broker names of a topic, which may run RocketMQ or an earlier release.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use diagnostics::LOST_BROKERS;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use net::Network;
use protocol::body::{Body, TopicRouteData};
use protocol::header::route_request;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::{NoRequests, RemotingClient};
use serde::de::IgnoredAny;

use crate::topic::TopicWriter;

/// How long a name server or a broker may take. A table of offsets can be large.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);
/// A name server that responds so much later than another one counts as down.
const LATER_MAX: Duration = Duration::from_secs(1);

/// Why a broker name has not done what it was asked.
#[derive(Debug)]
pub(super) enum Failure {
    /// It may respond later.
    Unavailable,
    /// It would refuse again, for this reason.
    Refused(String),
}

/// The other broker names of one topic.
#[derive(Debug)]
pub(super) struct Route {
    /// Each with the address of its master, or else of a slave.
    pub(super) addresses: BTreeMap<String, String>,
    /// Whether a further name is down.
    pub(super) lacks_name: bool,
}

/// Finds and calls other broker names.
#[derive(Debug)]
pub(crate) struct OtherNames {
    topics: Arc<TopicWriter>,
    broker: Arc<str>,
    name_servers: RemotingClient,
    brokers: RemotingClient,
}

impl OtherNames {
    pub(crate) fn new(topics: Arc<TopicWriter>, broker: Arc<str>, network: &Network) -> Arc<Self> {
        let config = topics.config.get();
        let client = |network| RemotingClient::new(config.client_config(), network, Arc::new(NoRequests));
        let (name_servers, brokers) = (client(network.clone()), client(network.among_members()));
        Arc::new(Self { topics, broker, name_servers, brokers })
    }

    /// Returns any response that is not about a passing state of the other broker.
    pub(super) async fn call(
        &self,
        address: &str,
        request: RemotingCommand,
    ) -> Result<RemotingCommand, Failure> {
        let config = self.topics.config.get();
        if config.auth.is_closed() && config.auth.credentials().is_none() {
            return Err(Failure::Refused("innerClientAuthenticationCredentials is not set".to_owned()));
        }
        let response = self.brokers.call(address, request, ANSWERED_WITHIN).await;
        let response = response.map_err(|_| Failure::Unavailable)?;
        match response.response_code() {
            Some(ResponseCode::ServiceNotAvailable | ResponseCode::SystemBusy) => Err(Failure::Unavailable),
            Some(ResponseCode::NoPermission | ResponseCode::RequestCodeNotSupported) => {
                Err(Failure::Refused(response.remark.unwrap_or_default()))
            }
            _ => Ok(response),
        }
    }

    /// The other names that a name server knows to be down, whatever their topics are.
    pub(super) async fn lost(&self) -> Option<BTreeSet<String>> {
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterInfo);
        Some(self.lost_among(&self.ask_name_servers(request).await?))
    }

    pub(super) async fn route(&self, topic: &str) -> Option<Route> {
        let responses = self.ask_name_servers(route_request(topic)).await?;
        let routes = responses.iter().filter_map(|response| TopicRouteData::decode(&response.body).ok());
        let others =
            routes.flat_map(|route| route.broker_datas).filter(|data| *data.broker_name != *self.broker);
        let addresses: BTreeMap<String, String> = others
            .filter_map(|data| Some((data.broker_name, data.broker_addrs.into_values().next()?)))
            .collect();
        let lacks_name = self.lost_among(&responses).iter().any(|name| !addresses.contains_key(name));
        Some(Route { addresses, lacks_name })
    }

    fn lost_among(&self, responses: &[RemotingCommand]) -> BTreeSet<String> {
        responses.iter().flat_map(lost_in).filter(|name| **name != *self.broker).collect()
    }

    /// The responses of the name servers that are not down; `None` if all are.
    async fn ask_name_servers(&self, request: RemotingCommand) -> Option<Vec<RemotingCommand>> {
        let request = request.with_ext(LOST_BROKERS, "true");
        let servers = self.topics.registration.answering()?;
        if servers.is_empty() {
            return Some(Vec::new());
        }
        let calls = FuturesUnordered::new();
        for server in &servers {
            calls.push(self.name_servers.call(server, request.clone(), ANSWERED_WITHIN));
        }
        let mut responses = calls.filter_map(|response| ready(response.ok()));
        let first = responses.next().await?;
        let mut all: Vec<_> = responses.take_until(tokio::time::sleep(LATER_MAX)).collect().await;
        all.insert(0, first);
        Some(all)
    }
}

/// The broker names that are down, in the response of a name server that was asked for them. RocketMQ's name servers know none.
pub(crate) fn lost_in(response: &RemotingCommand) -> Vec<String> {
    let list = response.ext_fields.get(LOST_BROKERS);
    let lost = list.and_then(|list| serde_json::from_str::<BTreeMap<String, IgnoredAny>>(list).ok());
    lost.unwrap_or_default().into_keys().collect()
}
