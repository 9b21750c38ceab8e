//! The endpoint's view of the cluster: broker names, the connections to them, and topic routes (docs/adr/0041).
//!
//! Invariant: a request goes to a replica in this process if that can serve or forward it, and otherwise over the
//! *link*, the one shared connection to that broker name. A request that stays in the process waits for no other process.

mod groups;
mod link;
mod local_broker;
mod name_servers;
mod route_cache;
mod topic_route;
mod upstream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use futures_util::FutureExt;
use futures_util::future::Either;
use grpc::messages::Code;
use net::Network;
use parking_lot::{Mutex, RwLock};
use protocol::RemotingCommand;
use runtime::Runtime;

use self::groups::GroupCache;
use self::link::LinkDialer;
pub(crate) use self::local_broker::{LocalBroker, LocalBrokerParts};
use self::name_servers::NameServerClient;
use self::route_cache::RouteCache;
pub(super) use self::topic_route::{RouteEntry, TopicRoute};
pub(super) use self::upstream::Upstream;
use super::status::{CallResult, UNKNOWN_BROKER, refused};
use crate::config::LiveConfig;
use crate::request::Caller;

/// The brokers that an endpoint serves.
#[derive(Debug)]
pub(super) struct ClusterView {
    /// The broker names with a replica in this process.
    local: Vec<Arc<Upstream>>,
    /// The other broker names that a name server has listed.
    remote: RwLock<BTreeMap<Arc<str>, Arc<Upstream>>>,
    /// When the name servers were last queried for all broker names.
    listed_at: Mutex<Option<Instant>>,
    name_servers: Arc<NameServerClient>,
    routes: RouteCache,
    groups: GroupCache,
    dialer: Arc<LinkDialer>,
    config: Arc<LiveConfig>,
    runtime: Runtime,
}

impl ClusterView {
    /// Must be called on the runtime that serves connections.
    pub(super) fn new(
        brokers: Vec<LocalBroker>,
        config: Arc<LiveConfig>,
        runtime: Runtime,
        network: &Network,
    ) -> Arc<Self> {
        let mut configs = brokers.iter().map(|broker| &broker.parts.config);
        let with_name_servers = configs.find(|config| !config.get().name_servers().is_empty());
        let name_servers = Arc::new(NameServerClient::new(with_name_servers.unwrap_or(&config), network));
        let dialer = Arc::new(LinkDialer::new(&config.get(), runtime.clone(), network));
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for broker in brokers {
            by_name.entry(Arc::clone(&broker.parts.identity.broker)).or_default().push(broker);
        }
        let local =
            by_name.into_iter().map(|(name, replicas)| Upstream::new(name, replicas, &dialer, &name_servers));
        Arc::new(Self {
            local: local.collect(),
            remote: RwLock::default(),
            listed_at: Mutex::default(),
            name_servers,
            routes: RouteCache::default(),
            groups: GroupCache::default(),
            dialer,
            config,
            runtime,
        })
    }

    /// The brokers of this process; none in `mqproxy`.
    pub(super) fn local_brokers(&self) -> impl Iterator<Item = &LocalBroker> {
        self.local.iter().flat_map(|upstream| upstream.replicas())
    }

    /// Sends a client's request to a broker name and returns the response, whatever its code. The request is in flight
    /// on return, unless a link must be opened first. Dropping the future cancels it.
    pub(super) fn call<'a>(
        self: &'a Arc<Self>,
        broker: &str,
        command: RemotingCommand,
        caller: Caller,
    ) -> impl Future<Output = CallResult<RemotingCommand>> + use<'a> {
        let local = self.local.iter().find(|upstream| **upstream.name() == *broker);
        if let Some((upstream, replica)) = local
            .filter(|upstream| !upstream.needs_remote_address())
            .and_then(|upstream| Some((upstream, upstream.serving_local_broker()?)))
        {
            return Either::Left(upstream.call_local(replica, command, caller));
        }
        Either::Right(match self.find(broker).filter(|upstream| !upstream.needs_remote_address()) {
            Some(upstream) => upstream.call_remote(command, caller),
            None => self.discover_and_call(broker.to_owned(), command, caller).boxed(),
        })
    }

    /// Looks up the broker, then sends the request. A receipt handle or transaction id may name a broker that this endpoint
    /// has not used yet, or the master of a local slave.
    async fn discover_and_call(
        self: &Arc<Self>,
        broker: String,
        command: RemotingCommand,
        caller: Caller,
    ) -> CallResult<RemotingCommand> {
        if let Some(topic) = command.ext_fields.get("topic") {
            // The lookup records the brokers' addresses even if it returns an error.
            let _ = self.current_route(topic).await;
        }
        match self.find(&broker) {
            Some(upstream) => match upstream.serving_local_broker() {
                Some(replica) => upstream.call_local(replica, command, caller).await,
                None => upstream.call_remote(command, caller).await,
            },
            // Clients treat an unknown broker as a permanent error, and would not retry their ack.
            None if self.name_servers.are_unreachable() => refused(
                Code::InternalServerError,
                format!("cannot look up broker {broker}: no name server is reachable"),
            ),
            None => refused(UNKNOWN_BROKER, format!("no name server lists the broker {broker}")),
        }
    }

    pub(super) fn find(&self, name: &str) -> Option<Arc<Upstream>> {
        let local = self.local.iter().find(|upstream| **upstream.name() == *name);
        local.cloned().or_else(|| self.remote.read().get(name).cloned())
    }

    /// Records the addresses that a name server lists for a broker name.
    fn update_addresses(&self, name: &str, addresses: &BTreeMap<i64, String>) -> Arc<Upstream> {
        let upstream = self.find(name).unwrap_or_else(|| {
            let new = || Upstream::new(name.into(), Vec::new(), &self.dialer, &self.name_servers);
            Arc::clone(self.remote.write().entry(name.into()).or_insert_with(new))
        });
        upstream.set_addresses(addresses);
        upstream
    }

    /// All known broker names, those of this process first.
    fn known_brokers(&self) -> Vec<Arc<Upstream>> {
        self.local.iter().chain(self.remote.read().values()).cloned().collect()
    }

    /// The broker names that clients register at: those of this cluster and of all routes in use, unless down.
    pub(super) async fn reachable_brokers(self: &Arc<Self>) -> Vec<Arc<Upstream>> {
        self.list_brokers().await;
        let mut brokers = self.known_brokers();
        brokers.retain(Upstream::may_be_reachable);
        brokers
    }

    pub(super) fn client_closed(&self, connection_id: u64) {
        self.known_brokers().iter().for_each(|upstream| upstream.client_closed(connection_id));
    }

    pub(super) async fn stop(&self) {
        self.dialer.stop().await;
        self.name_servers.stop().await;
    }
}
