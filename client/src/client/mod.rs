//! The process as brokers see it: one client id, one set of connections, routes and heartbeats, shared by its producers
//! and consumers.

mod failover;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use net::{Network, Tls};
use parking_lot::Mutex;
use protocol::body::ConsumerData;
use protocol::{RemotingCommand, ResponseCode};
use remoting::RemotingClient;
use runtime::Runtime;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::client::failover::probe_leaders;
use crate::config::ClientConfig;
use crate::consumer::Consumer;
use crate::error::ClientError;
use crate::heartbeat::HeartbeatSender;
use crate::inbound::InboundHandler;
use crate::pending_replies::PendingReplies;
use crate::route::MASTER_ID;
use crate::routes::{REFRESH_INTERVAL_MIN, Routes};
use crate::transaction_checker::TransactionChecker;
use crate::unique_key::process_id;

/// A client. Cheap to clone; the connections close when the last clone and the last producer or consumer are gone.
///
/// A client with TLS and a user; without them, `ClientConfig::new` is enough:
///
/// ```no_run
/// # use trireme_client::{Client, ClientConfig, ClientTls, Credentials, Trust, TrustedCertificates};
/// # async fn example(password: &str) -> Result<(), Box<dyn std::error::Error>> {
/// let authority = TrustedCertificates::from_pem(&std::fs::read("ca.pem")?)?;
/// let client = Client::start(ClientConfig {
///     tls: Some(ClientTls::new(Trust::SignedBy(authority), None)),
///     credentials: Some(Credentials::new("shop", password)),
///     ..ClientConfig::new("mq1:9876;mq2:9876")
/// })?;
/// // When the application ends:
/// client.stop().await;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Client {
    inner: Arc<ClientInner>,
}

impl Client {
    /// Starts a client on this machine. Must be called on a tokio runtime, which runs its tasks.
    pub fn start(config: ClientConfig) -> Result<Self, ClientError> {
        Self::start_on(config, &Runtime::system(), &Network::Tcp)
    }

    /// Starts a client with this clock, randomness and network, for instance a simulation's.
    pub fn start_on(config: ClientConfig, runtime: &Runtime, network: &Network) -> Result<Self, ClientError> {
        Ok(Self { inner: Arc::new(ClientInner::start(config, runtime, network)?) })
    }

    /// The client id that brokers see.
    pub fn id(&self) -> &str {
        &self.inner.id
    }

    /// The route cache.
    pub fn routes(&self) -> &Routes {
        &self.inner.routes
    }

    /// Sends heartbeats to the brokers now instead of at the next interval.
    pub async fn heartbeat(&self) {
        self.inner.heartbeat.send().await;
    }

    /// Closes the connections. Stop producers and consumers first.
    pub async fn stop(&self) {
        self.inner.stop().await;
    }

    pub(crate) fn inner(&self) -> &Arc<ClientInner> {
        &self.inner
    }
}

/// The producer groups and consumer groups of one client.
#[derive(Debug, Default)]
pub(crate) struct GroupRegistry {
    /// The number of producers in each producer group.
    producers: Mutex<BTreeMap<String, usize>>,
    consumers: Mutex<BTreeMap<String, Arc<Consumer>>>,
    /// The transaction checkers, by producer group.
    checkers: Mutex<BTreeMap<String, Arc<TransactionChecker>>>,
    /// The request-reply calls that wait for a reply message.
    pub(crate) replies: PendingReplies,
}

impl GroupRegistry {
    pub(crate) fn checker(&self, group: &str) -> Option<Arc<TransactionChecker>> {
        self.checkers.lock().get(group).cloned()
    }

    pub(crate) fn consumer(&self, group: &str) -> Option<Arc<Consumer>> {
        self.consumers.lock().get(group).cloned()
    }

    pub(crate) fn producer_groups(&self) -> Vec<String> {
        self.producers.lock().keys().cloned().collect()
    }

    pub(crate) fn consumer_data(&self) -> Vec<ConsumerData> {
        self.consumers.lock().values().map(|consumer| consumer.heartbeat_data()).collect()
    }

    pub(crate) fn has_consumers(&self) -> bool {
        !self.consumers.lock().is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.producers.lock().is_empty() && self.consumers.lock().is_empty()
    }
}

/// The instance name of Java's broadcasting consumers. Source: RocketMQ 5.3.3 `ClientConfig.instanceName`.
pub(crate) const DEFAULT_INSTANCE: &str = "DEFAULT";

/// The state shared by a client's clones, producers and consumers.
#[derive(Debug)]
pub(crate) struct ClientInner {
    pub(crate) id: String,
    /// The name under which broadcasting consumers store their offsets. Stable across restarts.
    pub(crate) offset_store_name: String,
    pub(crate) ip: IpAddr,
    pub(crate) runtime: Runtime,
    pub(crate) remoting: Arc<RemotingClient>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) call_timeout: Duration,
    pub(crate) heartbeat: Arc<HeartbeatSender>,
    groups: Arc<GroupRegistry>,
    /// The route refresh, the heartbeats and the leader probes. Dropping the client aborts them.
    tasks: Mutex<JoinSet<()>>,
}

impl ClientInner {
    fn start(config: ClientConfig, runtime: &Runtime, network: &Network) -> Result<Self, ClientError> {
        if config.name_servers.is_empty() {
            return Err(ClientError::NoNameServer);
        }
        let network = match config.tls.clone() {
            Some(tls) => network.with_tls(Tls { client: Some(tls), server: None }, Tls::default()),
            None => network.clone(),
        };
        let ip = network.local_ip();
        let (id, offset_store_name) = if config.client_id.is_empty() {
            let id = format!("{ip}@{}#{}", process_id(runtime), runtime.random());
            (id, format!("{ip}@{DEFAULT_INSTANCE}"))
        } else {
            (config.client_id.clone(), config.client_id.clone())
        };
        let groups = Arc::new(GroupRegistry::default());
        let remoting_config = remoting::ClientConfig {
            connect_timeout: config.connect_timeout,
            credentials: config.credentials.clone(),
            ..remoting::ClientConfig::default()
        };
        let remoting = Arc::new(RemotingClient::new(
            remoting_config,
            network,
            Arc::new(InboundHandler::new(groups.clone(), runtime.clone())),
        ));
        let routes = Arc::new(Routes::new(remoting.clone(), &config));
        let heartbeat = Arc::new(HeartbeatSender {
            client_id: id.clone(),
            remoting: remoting.clone(),
            routes: routes.clone(),
            groups: groups.clone(),
            call_timeout: config.call_timeout,
            registered: Mutex::default(),
            producer_connections: Mutex::default(),
            refused_parts: Mutex::default(),
            wakeup: Notify::new(),
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(poll_routes(routes.clone(), config.route_poll));
        tasks.spawn(heartbeat.clone().run(config.heartbeat));
        tasks.spawn(probe_leaders(remoting.clone(), routes.clone()));
        let call_timeout = config.call_timeout;
        Ok(Self {
            id,
            offset_store_name,
            ip,
            runtime: runtime.clone(),
            remoting,
            routes,
            call_timeout,
            heartbeat,
            groups,
            tasks: Mutex::new(tasks),
        })
    }

    /// Sends a request to a broker; any response code but success is an error.
    pub(crate) async fn call(
        &self,
        address: &str,
        command: RemotingCommand,
        timeout: Duration,
    ) -> Result<RemotingCommand, ClientError> {
        let response = self.remoting.call(address, command, timeout).await?;
        self.routes.mark_stale_if_forwarded(&response);
        match response.response_code() {
            Some(ResponseCode::Success) => Ok(response),
            _ => Err(refusal_error(address, response)),
        }
    }

    /// The address of a broker name's master or Raft leader; refreshes the route of `topic` if none is known.
    pub(crate) async fn master_address(&self, broker: &str, topic: &str) -> Result<String, ClientError> {
        if let Some(address) = self.routes.master(broker) {
            return Ok(address);
        }
        self.routes.refresh_rate_limited(topic, REFRESH_INTERVAL_MIN).await?;
        self.routes.master(broker).ok_or_else(|| ClientError::BrokerUnknown { broker: broker.to_owned() })
    }

    /// The address of a broker name's master or Raft leader, or else of any replica.
    pub(crate) async fn replica_address(&self, broker: &str, topic: &str) -> Result<String, ClientError> {
        match self.master_address(broker, topic).await {
            Ok(address) => Ok(address),
            Err(error) => self.routes.address(broker, MASTER_ID).ok_or(error),
        }
    }

    pub(crate) fn add_producer(&self, group: &str) {
        *self.groups.producers.lock().entry(group.to_owned()).or_default() += 1;
        self.heartbeat.wakeup.notify_one();
    }

    pub(crate) fn remove_producer(&self, group: &str) {
        let mut producers = self.groups.producers.lock();
        if let Some(count) = producers.get_mut(group) {
            *count -= 1;
            if *count == 0 {
                producers.remove(group);
            }
        }
    }

    pub(crate) fn has_producer(&self, group: &str) -> bool {
        self.groups.producers.lock().contains_key(group)
    }

    /// Registers a transaction producer; `false` if its group already has one.
    pub(crate) fn add_transaction_producer(&self, group: &str, checker: Arc<TransactionChecker>) -> bool {
        match self.groups.checkers.lock().entry(group.to_owned()) {
            Entry::Occupied(_) => return false,
            Entry::Vacant(vacant) => vacant.insert(checker),
        };
        self.add_producer(group);
        true
    }

    /// Removes a transaction producer. Brokers must stop sending it transaction checks, because they give up on a
    /// transaction after several checks without a response.
    pub(crate) fn remove_transaction_producer(&self, group: &str) {
        self.groups.checkers.lock().remove(group);
        self.remove_producer(group);
        if !self.has_producer(group) {
            self.heartbeat.unregister_oneway(group);
        }
    }

    pub(crate) fn replies(&self) -> &PendingReplies {
        &self.groups.replies
    }

    pub(crate) fn add_consumer(&self, consumer: Arc<Consumer>) {
        let replaced = self.groups.consumers.lock().insert(consumer.group().to_owned(), consumer);
        if let Some(replaced) = replaced {
            tracing::warn!(
                group = replaced.group(),
                "this client already has a consumer of the group; brokers now know only the new one. Stop the old one, or give each its own client"
            );
        }
        self.heartbeat.wakeup.notify_one();
    }

    /// Removes a consumer; `false` if a later consumer of its group has replaced it.
    pub(crate) fn remove_consumer(&self, consumer: &Consumer) -> bool {
        let mut consumers = self.groups.consumers.lock();
        let is_registered = consumers
            .get(consumer.group())
            .is_some_and(|current| std::ptr::eq(Arc::as_ptr(current), consumer));
        if is_registered {
            consumers.remove(consumer.group());
        }
        is_registered
    }

    /// Unregisters a producer group or a consumer group of this client at all brokers.
    pub(crate) async fn unregister(&self, producer_group: Option<&str>, consumer_group: Option<&str>) {
        // Leave the brokers in `registered`: another group that stops concurrently must unregister there too.
        let registered = self.heartbeat.registered.lock().clone();
        self.heartbeat.unregister(&registered, producer_group, consumer_group).await;
        self.heartbeat.wakeup.notify_one();
    }

    async fn stop(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        self.remoting.stop().await;
    }
}

pub(crate) fn refusal_error(peer: &str, response: RemotingCommand) -> ClientError {
    ClientError::Refused { peer: peer.to_owned(), code: response.code, remark: response.remark }
}

/// The minimum time between refreshes of stale routes: a replica keeps forwarding requests until the name server has
/// the new route.
const STALE_ROUTES_REFRESH_DELAY: Duration = Duration::from_millis(100);

async fn poll_routes(routes: Arc<Routes>, interval: Duration) {
    let mut next = tokio::time::Instant::now() + interval;
    loop {
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(next) => next = tokio::time::Instant::now() + interval,
            () = routes.wait_until_stale() => {}
        }
        routes.refresh_all().await;
        tokio::time::sleep(STALE_ROUTES_REFRESH_DELAY).await;
    }
}
