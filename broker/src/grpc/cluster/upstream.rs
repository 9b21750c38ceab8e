//! How a gRPC endpoint reaches one broker name: through a replica in this process, or a [`Link`] to a remote one.
//!
//! Invariant: the link goes to the leader or master (broker id 0) if that is reachable, or else to another replica or a slave.
//! A broker name that is down costs one connection attempt per second, however many calls need it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use grpc::messages::{Code, Status};
use parking_lot::{Mutex, RwLock};
use protocol::{RemotingCommand, ResponseCode};
use runtime::{abort_on_panic, inherit_simulated_process};

use super::super::status::CallResult;
use super::LocalBroker;
use super::link::{CONTROL_TIMEOUT, Link, LinkDialer, LinkError};
use super::name_servers::{LookupResult, NameServerClient};
use crate::request::Caller;
use crate::request::endpoint_link::has_leader;

const RECONNECT_BACKOFF: Duration = Duration::from_secs(1);
/// How often an open link is pinged, and after how many pings its dropped clients are removed.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PINGS_PER_PRUNE: u64 = 30;
/// How often the name servers are queried for a new leader while a ping is pending.
const LEADER_LOOKUP_INTERVAL: Duration = Duration::from_millis(500);
/// How long sends avoid a broker name after SERVICE_NOT_AVAILABLE, as from a full disk.
const SEND_AVOIDANCE_MS: i64 = 5_000;
/// The id of a master, or of a leader. Source: RocketMQ `MixAll.MASTER_ID`.
const MASTER_ID: i64 = 0;

#[derive(Debug)]
pub(in crate::grpc) struct Upstream {
    name: Arc<str>,
    /// Its brokers in this process, slaves last.
    replicas: Vec<LocalBroker>,
    /// The addresses that a name server has listed last, by broker id.
    addresses: Mutex<BTreeMap<i64, String>>,
    link: RwLock<Option<Arc<Link>>>,
    /// Why the last attempt to open a link failed, and when.
    failure: Mutex<Option<(LinkError, Instant)>>,
    /// Held while opening a link.
    connecting: tokio::sync::Mutex<()>,
    is_connecting_in_background: AtomicBool,
    /// Until when sends prefer other broker names; 0 if they never did.
    avoided_until_ms: AtomicI64,
    dialer: Arc<LinkDialer>,
    name_servers: Arc<NameServerClient>,
}

impl Upstream {
    pub(super) fn new(
        name: Arc<str>,
        mut replicas: Vec<LocalBroker>,
        dialer: &Arc<LinkDialer>,
        name_servers: &Arc<NameServerClient>,
    ) -> Arc<Self> {
        replicas.sort_by_key(|replica| replica.is_slave);
        Arc::new(Self {
            name,
            replicas,
            addresses: Mutex::default(),
            link: RwLock::default(),
            failure: Mutex::default(),
            connecting: tokio::sync::Mutex::default(),
            is_connecting_in_background: AtomicBool::new(false),
            avoided_until_ms: AtomicI64::new(0),
            dialer: Arc::clone(dialer),
            name_servers: Arc::clone(name_servers),
        })
    }

    pub(in crate::grpc) fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub(super) fn replicas(&self) -> &[LocalBroker] {
        &self.replicas
    }

    /// A usable replica in this process, whose metadata can be read directly.
    pub(in crate::grpc) fn replica(&self) -> Option<&LocalBroker> {
        self.replicas.iter().find(|replica| replica.is_usable())
    }

    /// The local broker that gets the requests; `None` if they go over the link. The link bypasses a slave. If it finds a
    /// leader, it also bypasses a leaderless replica that has refused requests, which may be partitioned.
    pub(super) fn serving_local_broker(self: &Arc<Self>) -> Option<&LocalBroker> {
        let replica = self.replica()?;
        let is_bypassed = if replica.is_slave {
            let is_own = |address: &String| **address == *replica.parts.identity.advertised;
            !self.addresses.lock().values().all(is_own) && self.may_connect()
        } else {
            self.is_avoided() && !has_leader(&*replica.parts.log) && self.is_linked_to_leader()
        };
        (!is_bypassed).then_some(replica)
    }

    /// Whether the local broker is a slave or unusable, and no remote address is known yet.
    pub(super) fn needs_remote_address(&self) -> bool {
        self.replicas.first().is_some_and(|replica| replica.is_slave || !replica.is_usable())
            && self.addresses.lock().is_empty()
    }

    /// Whether a request can be expected to be served without waiting for a connection or an election.
    pub(in crate::grpc) fn is_ready(self: &Arc<Self>) -> bool {
        match self.serving_local_broker() {
            Some(replica) => has_leader(&*replica.parts.log),
            None => self.is_linked_to_leader(),
        }
    }

    /// Whether messages that may go to any broker name should go to this one.
    pub(super) fn accepts_sends(self: &Arc<Self>) -> bool {
        !self.is_avoided() && self.is_ready()
    }

    /// Whether the broker name is local, has a link, or was not tried yet.
    pub(super) fn may_be_reachable(self: &Arc<Self>) -> bool {
        self.replica().is_some() || self.may_connect()
    }

    /// Why the broker name is unusable although it is up.
    pub(super) fn refusal(&self) -> Option<Status> {
        let failure = self.failure.lock();
        failure
            .as_ref()
            .filter(|(error, _)| error.needs_operator())
            .map(|(error, _)| self.link_error_status(error))
    }

    /// Whether it has ever accepted a link. A later refusal may then come from another server that has taken its address.
    pub(super) fn has_ever_connected(&self) -> bool {
        self.link.read().is_some()
    }

    /// Makes sends avoid the broker name after SERVICE_NOT_AVAILABLE.
    fn observe_response(&self, response: &RemotingCommand) {
        if ResponseCode::ServiceNotAvailable == response.code {
            self.avoided_until_ms.store(self.dialer.runtime.unix_ms() + SEND_AVOIDANCE_MS, Relaxed);
        }
    }

    fn is_avoided(&self) -> bool {
        let until = self.avoided_until_ms.load(Relaxed);
        // The upper bound ends the wait after a clock rollback.
        until != 0 && (1..=SEND_AVOIDANCE_MS).contains(&(until - self.dialer.runtime.unix_ms()))
    }

    pub(super) fn set_addresses(&self, addresses: &BTreeMap<i64, String>) {
        // Resolve now: a follower's address is first needed at a failover, when DNS may be down too.
        addresses.values().for_each(|address| self.name_servers.network.resolver().prefetch(address));
        let mut known = self.addresses.lock();
        if addresses.get(&MASTER_ID).is_some_and(|master| known.get(&MASTER_ID) != Some(master)) {
            // The refusal came from another address.
            self.failure.lock().take_if(|(error, _)| error.needs_operator());
        }
        // A master that is down keeps its address: the link returns to it before a name server lists it again.
        let master =
            known.remove(&MASTER_ID).filter(|master| !addresses.values().any(|other| other == master));
        *known = master.map(|master| (MASTER_ID, master)).into_iter().chain(addresses.clone()).collect();
    }

    /// Passes a client's request to one of its brokers in this process.
    pub(super) fn call_local<'a>(
        &'a self,
        replica: &'a LocalBroker,
        command: RemotingCommand,
        caller: Caller,
    ) -> impl Future<Output = CallResult<RemotingCommand>> + use<'a> {
        replica.dispatcher.call(command, caller).map(|response| {
            let response =
                response.ok_or_else(|| Status::new(Code::InternalServerError, "the request failed"))?;
            self.observe_response(&response);
            Ok(response)
        })
    }

    /// Sends a client's request over the link, which is opened first if necessary.
    pub(super) fn call_remote(
        self: Arc<Self>,
        command: RemotingCommand,
        caller: Caller,
    ) -> BoxFuture<'static, CallResult<RemotingCommand>> {
        if let Some(link) = self.current_link() {
            let observe = move |response: &CallResult<_>| {
                response.iter().for_each(|response| self.observe_response(response))
            };
            return link.call(command, caller).inspect(observe).boxed();
        }
        async move {
            let response = self.connect().await?.call(command, caller).await?;
            self.observe_response(&response);
            Ok(response)
        }
        .boxed()
    }

    /// Waits for the link, if requests need one: only requests on an open link keep their order.
    pub(in crate::grpc) async fn wait_for_connection(self: &Arc<Self>) {
        if self.serving_local_broker().is_none() && self.may_connect() {
            // On failure, each request reports the error.
            let _ = self.connect().await;
        }
    }

    /// Sends the endpoint's own request to the remote leader or master, with the brokers' credentials.
    pub(in crate::grpc) async fn query(
        self: &Arc<Self>,
        mut command: RemotingCommand,
    ) -> CallResult<RemotingCommand> {
        let failed = |reason: &dyn std::fmt::Display| {
            Status::new(Code::InternalServerError, format!("broker {}: {reason}", self.name))
        };
        if let Some(replica) = self.serving_local_broker() {
            let response = replica.dispatcher.forwarder().call_leader(command);
            let response = tokio::time::timeout(CONTROL_TIMEOUT, response).await.ok().flatten();
            return response.ok_or_else(|| failed(&"no leader is reachable"));
        }
        let link = self.connect().await?;
        self.dialer.sign(&mut command);
        link.connection.call(command, CONTROL_TIMEOUT).await.map_err(|error| failed(&error))
    }

    pub(super) fn client_closed(&self, connection_id: u64) {
        self.replicas.iter().for_each(|replica| replica.dispatcher.client_closed(connection_id));
        self.current_link().iter().for_each(|link| link.client_closed(connection_id));
    }

    fn current_link(&self) -> Option<Arc<Link>> {
        self.link.read().as_ref().filter(|link| !link.connection.is_closed()).cloned()
    }

    fn is_linked_to_leader(self: &Arc<Self>) -> bool {
        let link = self.current_link();
        if link.is_none() {
            self.connect_in_background();
        }
        link.is_some_and(|link| link.has_leader())
    }

    /// False while the last attempt to open a link has failed.
    fn may_connect(self: &Arc<Self>) -> bool {
        let has_failed = self.failure.lock().is_some();
        if has_failed {
            self.connect_in_background();
        }
        !has_failed
    }

    fn connect_in_background(self: &Arc<Self>) {
        if self.recent_failure().is_some() || self.is_connecting_in_background.swap(true, Relaxed) {
            return;
        }
        let upstream = Arc::clone(self);
        tokio::spawn(inherit_simulated_process(async move {
            // `connect` logs and records a failure.
            let _ = upstream.connect().await;
            upstream.is_connecting_in_background.store(false, Relaxed);
        }));
    }

    fn recent_failure(&self) -> Option<LinkError> {
        let failure = self.failure.lock();
        let (error, at) = failure.as_ref()?;
        (self.dialer.runtime.now() < *at + RECONNECT_BACKOFF).then(|| error.clone())
    }

    async fn connect(self: &Arc<Self>) -> CallResult<Arc<Link>> {
        if let Some(link) = self.current_link() {
            return Ok(link);
        }
        let _connecting = self.connecting.lock().await;
        if let Some(link) = self.current_link() {
            return Ok(link);
        }
        if let Some(error) = self.recent_failure() {
            return Err(self.link_error_status(&error));
        }
        let opened = self.open_any().await;
        let failure = opened.as_ref().err().map(|error| (error.clone(), self.dialer.runtime.now()));
        let had_failed = std::mem::replace(&mut *self.failure.lock(), failure).is_some();
        let broker = &*self.name;
        match opened {
            Ok(link) => {
                tracing::info!(broker, address = link.address, "the gRPC endpoint is connected to a broker");
                *self.link.write() = Some(Arc::clone(&link));
                let monitor = monitor_link(Arc::downgrade(self), Arc::clone(&link));
                tokio::spawn(inherit_simulated_process(abort_on_panic("link to a broker", monitor)));
                Ok(link)
            }
            Err(error) => {
                if !had_failed {
                    tracing::warn!(broker, %error, "the gRPC endpoint cannot use a broker; will retry");
                }
                Err(self.link_error_status(&error))
            }
        }
    }

    /// Tries the addresses in the order of their ids. The error is that of the first one.
    async fn open_any(&self) -> Result<Arc<Link>, LinkError> {
        let mut first_error = None;
        for address in self.other_addresses() {
            match self.dialer.open(&self.name, &address).await {
                Ok(link) => return Ok(link),
                Err(error) if error.needs_operator() && first_error.is_none() => return Err(error),
                Err(error) => _ = first_error.get_or_insert(error),
            }
        }
        Err(first_error.unwrap_or(LinkError::NoAddress))
    }

    /// The addresses of its brokers in other processes, in the order of their ids.
    fn other_addresses(&self) -> Vec<String> {
        let is_local =
            |address: &String| self.replicas.iter().any(|own| *own.parts.identity.advertised == **address);
        self.addresses.lock().values().filter(|address| !is_local(address)).cloned().collect()
    }

    /// Opens a link to the remote broker with the lowest id, if `link` goes elsewhere. Requests in flight on the old link
    /// still complete.
    async fn follow_leader(&self, link: &Link) -> Option<Arc<Link>> {
        let first = self.other_addresses().into_iter().next().filter(|first| *first != link.address)?;
        let _connecting = self.connecting.lock().await;
        let better = self.dialer.open(&self.name, &first).await.ok()?;
        let mut current = self.link.write();
        // A link that has closed meanwhile may have a successor already.
        let is_current = current.as_deref().is_some_and(|current| std::ptr::eq(current, link));
        is_current.then(|| Arc::clone(current.insert(better)))
    }

    /// Returns a link to a new leader, once `link` is unresponsive and the name servers list a successor.
    async fn replace_if_unresponsive(&self, link: &Link) -> Arc<Link> {
        loop {
            tokio::time::sleep(LEADER_LOOKUP_INTERVAL).await;
            if link.has_responded() {
                continue;
            }
            if let LookupResult::Found(listed) = self.name_servers.brokers().await
                && let Some(broker) = listed.broker_addr_table.get(&*self.name)
            {
                self.set_addresses(&broker.broker_addrs);
            }
            if let Some(successor) = self.follow_leader(link).await {
                return successor;
            }
        }
    }

    fn link_error_status(&self, error: &LinkError) -> Status {
        let reason = format!("broker {} is unavailable: {error}", self.name);
        if error.needs_operator() {
            return Status::new(Code::Unsupported, reason);
        }
        let reason =
            format!("{reason}. If it is permanently gone, run mqadmin forgetBroker -b {}", self.name);
        Status::new(Code::InternalServerError, reason)
    }
}

/// Pings a link and follows the leader, until the link closes. A replaced link stays usable until its connection is
/// idle. An unresponsive one is closed, so its calls fail and are retried at the successor.
async fn monitor_link(upstream: Weak<Upstream>, mut link: Arc<Link>) {
    let mut _previous = None;
    for pings in 1_u64.. {
        tokio::time::sleep(PING_INTERVAL).await;
        let Some(upstream) = upstream.upgrade() else { return };
        let successor = tokio::select! {
            biased;
            () = link.ping() => None,
            successor = upstream.replace_if_unresponsive(&link) => Some(successor),
        };
        if let Some(successor) = successor {
            std::mem::replace(&mut link, successor).connection.close();
        }
        if link.connection.is_closed() {
            return;
        }
        if pings.is_multiple_of(PINGS_PER_PRUNE) {
            link.prune();
        }
        if let Some(better) = upstream.follow_leader(&link).await {
            _previous = Some(std::mem::replace(&mut link, better));
        }
    }
}
