//! The endpoint's requests to the name servers.
//!
//! Invariant: a name server that is down delays a lookup by [`HEDGE_DELAY`], and only once, because the last one to
//! succeed is queried first.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use net::Network;
use protocol::body::{Body, ClusterInfo, TopicRouteData};
use protocol::header::route_request;
use protocol::trireme_fields::{DOWN_BROKERS, FORGOTTEN_BROKERS};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::{DiscardingHandler, RemotingClient};
use runtime::inherit_simulated_process;

use super::{ClusterView, Upstream};
use crate::config::LiveConfig;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// After this time without a result, the next name server is queried too.
const HEDGE_DELAY: Duration = Duration::from_millis(100);
const BROKER_LIST_TTL: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) enum LookupResult<T> {
    Found(T),
    /// No name server knows it, or none is configured.
    Unknown,
    /// No name server responded; holds the reason.
    Failed(String),
}

/// A name server's information on broker names missing from a route.
#[derive(Debug, Default)]
pub(super) struct AbsentBrokers {
    /// Removed with `mqadmin forgetBroker`.
    pub(super) forgotten: BTreeSet<String>,
    /// The write queue counts of broker names that are down, such as `broker-a:8;broker-b:4`.
    pub(super) down: String,
}

#[derive(Debug)]
pub(super) struct NameServerClient {
    /// Holds the name servers' addresses, which may change.
    config: Arc<LiveConfig>,
    pub(super) network: Network,
    client: RemotingClient,
    /// The index of the last name server to succeed.
    preferred: AtomicUsize,
    is_failing: AtomicBool,
}

impl NameServerClient {
    pub(super) fn new(config: &Arc<LiveConfig>, network: &Network) -> Self {
        Self {
            config: Arc::clone(config),
            network: network.clone(),
            client: RemotingClient::new(
                config.get().client_config(),
                network.clone(),
                Arc::new(DiscardingHandler),
            ),
            preferred: AtomicUsize::new(0),
            is_failing: AtomicBool::new(false),
        }
    }

    /// Whether no name server responded to the last request.
    pub(super) fn are_unreachable(&self) -> bool {
        self.is_failing.load(Relaxed)
    }

    /// The route of a topic, and the broker names missing from it.
    pub(super) async fn route(&self, topic: &str) -> (LookupResult<TopicRouteData>, AbsentBrokers) {
        let mut absent = AbsentBrokers::default();
        let record_absent = |response: &RemotingCommand| {
            let names = response.ext_fields.get(FORGOTTEN_BROKERS);
            absent.forgotten = names.and_then(|names| serde_json::from_str(names).ok()).unwrap_or_default();
            absent.down = response.ext_fields.get(DOWN_BROKERS).unwrap_or_default().to_owned();
        };
        let request = route_request(topic).with_ext(FORGOTTEN_BROKERS, "true").with_ext(DOWN_BROKERS, "true");
        (self.look_up(request, record_absent).await, absent)
    }

    pub(super) async fn brokers(&self) -> LookupResult<ClusterInfo> {
        self.look_up(RemotingCommand::request(RequestCode::GetBrokerClusterInfo), |_| {}).await
    }

    async fn addresses(&self) -> Vec<String> {
        self.config.get().resolve_name_servers(&self.network).await
    }

    /// `inspect` sees each response, up to the one with the result.
    async fn look_up<T: Body>(
        &self,
        request: RemotingCommand,
        mut inspect: impl FnMut(&RemotingCommand),
    ) -> LookupResult<T> {
        let addresses = &self.addresses().await;
        let (first, count) = (self.preferred.load(Relaxed), addresses.len());
        let request = &request;
        let query = |attempt: usize| async move {
            if attempt > 0 {
                tokio::time::sleep(HEDGE_DELAY * attempt as u32).await;
            }
            let index = (first + attempt) % count;
            (index, self.client.call(&addresses[index], request.clone(), RESPONSE_TIMEOUT).await)
        };
        let mut queries: FuturesUnordered<_> = (0..count).map(query).collect();
        let (mut is_unknown, mut failure) = (count == 0, String::new());
        while let Some((index, response)) = queries.next().await {
            let reason = match response.inspect(&mut inspect) {
                Ok(response) if ResponseCode::Success == response.code => match T::decode(&response.body) {
                    Ok(found) => {
                        self.preferred.store(index, Relaxed);
                        self.is_failing.store(false, Relaxed);
                        return LookupResult::Found(found);
                    }
                    Err(error) => error.to_string(),
                },
                Ok(response) if ResponseCode::TopicNotExist == response.code => {
                    is_unknown = true;
                    continue;
                }
                Ok(response) => response.remark.unwrap_or_default(),
                Err(error) => error.to_string(),
            };
            failure = format!("name server {}: {reason}", addresses[index]);
        }
        if !self.is_failing.swap(!is_unknown, Relaxed) && !is_unknown {
            tracing::warn!(
                reason = failure,
                "no name server is reachable; the gRPC endpoint uses its cached routes"
            );
        }
        if is_unknown { LookupResult::Unknown } else { LookupResult::Failed(failure) }
    }

    pub(super) async fn stop(&self) {
        self.client.stop().await;
    }
}

impl ClusterView {
    /// Learns the broker names of this endpoint's cluster. Waits only for the first list, or while no broker is known.
    pub(super) async fn list_brokers(self: &Arc<Self>) {
        let is_unknown = |local: &Arc<Upstream>| local.replica().is_none() && local.needs_remote_address();
        let is_empty = self.local.iter().all(is_unknown) && self.remote.read().is_empty();
        let now = self.runtime.now();
        let is_first = {
            let mut listed_at = self.listed_at.lock();
            if !is_empty && listed_at.is_some_and(|at| now < at + BROKER_LIST_TTL) {
                return;
            }
            listed_at.replace(now).is_none()
        };
        let cluster = Arc::clone(self);
        let listing = tokio::spawn(inherit_simulated_process(async move {
            let LookupResult::Found(ClusterInfo { broker_addr_table, .. }) =
                cluster.name_servers.brokers().await
            else {
                return;
            };
            let config = cluster.config.get();
            for (name, broker) in &broker_addr_table {
                // `mqproxy` belongs to no cluster, so it accepts every broker name.
                let is_own = cluster.local.is_empty() || broker.cluster == config.broker.cluster_name;
                if is_own || cluster.find(name).is_some() {
                    cluster.update_addresses(name, &broker.broker_addrs);
                }
            }
        }));
        if is_empty || is_first && !self.name_servers.are_unreachable() {
            // If the task was aborted, the next call retries.
            let _ = listing.await;
        }
    }
}
