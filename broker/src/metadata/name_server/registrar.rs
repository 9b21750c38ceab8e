//! Registers the broker, with one task per name server: at startup, every 30 s, after each change of topics or
//! addresses, and after a lost connection. It unregisters at shutdown, and when a name server leaves `namesrvAddr`.
//!
//! Invariant: an unresponsive name server delays only its own registration.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use daemon::{Shutdown, Tasks};
use diagnostics::GROUP_STANDBYS;
use futures_util::future::join_all;
use net::Network;
use protocol::header::{
    RegisterBrokerRequestHeader, RegisterBrokerResponseHeader, UnRegisterBrokerRequestHeader, ZONE_NAME,
};
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use remoting::{Connection, Handler, RemotingClient, RemotingError};
use runtime::Runtime;

use super::body::{EncodedBody, RegistrationBody, RegistrationState};
use super::group_report::{claim_text, run_group_reports, standbys_text};
use super::name_claim::NameClaim;
use super::outage::RegistrationOutage;
use crate::config::{Identity, LiveConfig};
use crate::log::{BrokerLog, Registration};
use crate::metadata::shared_config::SharedConfig;
use crate::metadata::topic::{RegistrationBarrier, TopicTable};
use crate::stats::Stats;

/// Topic changes within this time share one registration.
const DEBOUNCE: Duration = Duration::from_millis(2);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The limits of the configured period. Source: RocketMQ `BrokerController.start`.
const INTERVAL_MIN: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// How often the addresses of the name servers are compared with the last lookup.
const DNS_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long unregistering may take, and a last registration before it.
const UNREGISTER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum RegistrationError {
    #[error("refused with code {code}: {remark}")]
    Refused { code: i32, remark: String },
    #[error(transparent)]
    NoResponse(#[from] RemotingError),
}

pub(crate) struct RegistrarParts {
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) shared_config: Arc<SharedConfig>,
    pub(crate) identity: Identity,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) log: Arc<dyn BrokerLog>,
    /// Through it, others `request` a registration, and wait until one with their ticket has finished.
    pub(crate) barrier: Arc<RegistrationBarrier>,
    /// A master's claim to its broker name; `None` for a slave and a Raft replica.
    pub(crate) claim: Option<NameClaim>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) network: Network,
    pub(crate) runtime: Runtime,
}

pub(crate) struct Registrar {
    parts: RegistrarParts,
    client: RemotingClient,
    body: RegistrationBody,
    disconnect_handler: Arc<DisconnectHandler>,
}

/// What the broker last registered at a name server that accepts incremental registrations.
#[derive(Debug, Clone, Copy)]
struct LastRegistration {
    state: RegistrationState,
    /// The count of topic changes that the name server has.
    revision: u64,
    /// The disconnect count at that time. A new connection may lead to another name server.
    disconnects: u64,
    /// When the next full registration is due: an operator may have changed or deleted topics at the name server.
    full_due_at: Instant,
}

/// Requests a new registration when a connection to a name server is lost: a restarted name server knows nothing about this
/// broker. It refuses the name server's requests, which are liveness probes or NOTIFY_MIN_BROKER_ID_CHANGE.
#[derive(Debug)]
struct DisconnectHandler {
    barrier: Arc<RegistrationBarrier>,
    count: AtomicU64,
}

impl Handler for DisconnectHandler {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..).filter(|request| !request.is_oneway()) {
            let mut refusal = RemotingCommand::response(ResponseCode::RequestCodeNotSupported);
            if self.barrier.is_broker_name_taken() {
                refusal.ext_fields.insert(trireme_fields::NAME_TAKEN, "true");
            }
            connection.send(refusal.answers(&request));
        }
    }

    fn closed(&self, _connection: &Arc<Connection>) {
        self.count.fetch_add(1, Relaxed);
        self.barrier.request();
    }
}

impl Registrar {
    /// Starts one registration task per name server. The [`RegistrationBarrier`] reports completed registrations.
    pub(crate) fn start(tasks: &Tasks, parts: RegistrarParts) {
        let disconnect_handler =
            Arc::new(DisconnectHandler { barrier: Arc::clone(&parts.barrier), count: AtomicU64::new(0) });
        let client = RemotingClient::new(
            parts.config.get().client_config(),
            parts.network.clone(),
            Arc::clone(&disconnect_handler) as _,
        );
        let body = RegistrationBody::new(Arc::clone(&parts.topics), Arc::clone(&parts.identity.broker));
        let registrar = Arc::new(Self { parts, client, body, disconnect_handler });
        tasks.spawn("registration", |shutdown| registrar.follow_name_servers(shutdown));
    }

    /// Runs one task per configured name server. A configuration change requests a registration, which wakes this loop.
    async fn follow_name_servers(self: Arc<Self>, shutdown: Shutdown) {
        let mut registration_requests = self.parts.barrier.subscribe();
        let mut running = BTreeMap::<String, Tasks>::new();
        loop {
            drop(registration_requests.borrow_and_update());
            let config = self.parts.config.get();
            let is_by_dns = config.broker.name_servers_by_dns;
            let desired = tokio::select! {
                biased;
                desired = config.resolve_name_servers(&self.parts.network) => desired,
                () = shutdown.requested() => Vec::new(),
            };
            let is_stopping = shutdown.is_requested();
            let desired = if is_stopping { Vec::new() } else { desired };
            if is_by_dns {
                self.parts.barrier.set_servers(&desired);
            }
            let removed: Vec<_> = running.extract_if(.., |server, _| !desired.contains(server)).collect();
            join_all(removed.iter().map(|(_, tasks)| tasks.stop(UNREGISTER_TIMEOUT * 3))).await;
            if is_stopping {
                return;
            }
            if !removed.is_empty() {
                // The list may still have the same name server under another address.
                self.parts.barrier.request();
            }
            if let Some(replica) = self.parts.log.replica() {
                if is_by_dns && running.is_empty() {
                    replica.mark_name_servers_pending(&desired);
                }
                replica.retain_name_servers(&desired);
            }
            for server in desired {
                running.entry(server).or_insert_with_key(|server| {
                    let (tasks, registrar, server) = (Tasks::new(), Arc::clone(&self), server.clone());
                    let (reporter, report_server) = (Arc::clone(&self), server.clone());
                    tasks.spawn_until_stopped(format!("report to {server}"), async move {
                        run_group_reports(&reporter.parts, &reporter.client, &report_server).await;
                    });
                    let name = format!("register at {server}");
                    tasks.spawn(name, |shutdown| async move { registrar.run(&server, shutdown).await });
                    tasks
                });
            }
            tokio::select! {
                biased;
                () = shutdown.requested() => {}
                _ = registration_requests.changed() => {}
                () = async { self.parts.runtime.aligned_timer().sleep(DNS_CHECK_INTERVAL).await }, if is_by_dns => {}
            }
        }
    }

    async fn run(&self, server: &str, shutdown: Shutdown) {
        let mut registration_requests = self.parts.barrier.subscribe();
        let (mut outage, mut last) = (RegistrationOutage::new(self.parts.runtime.now()), None);
        let mut is_listed = false;
        let mut is_registered_without_messages = self.parts.barrier.awaits_first_message();
        let mut address = self.parts.config.get().advertised(&self.parts.identity);
        loop {
            drop(registration_requests.borrow_and_update());
            let ticket = self.parts.barrier.start_registration();
            let current = self.parts.config.get().advertised(&self.parts.identity);
            if current != address {
                // Unregister first: RocketMQ 4's name server removes the broker id regardless of its address.
                self.unregister(server, &address).await;
                (address, last) = (current, None);
            }
            let has_no_messages = self.parts.barrier.awaits_first_message();
            let registered = tokio::select! {
                biased;
                () = shutdown.requested() => break,
                registered = self.register_unless_unlisted(server, &address, last, &mut is_listed) => registered,
            };
            last = registered.as_ref().ok().copied().flatten();
            let is_responding = registered.is_ok();
            is_registered_without_messages &= has_no_messages || !is_responding;
            self.log_reachability(server, registered.map(drop), &mut outage);
            self.parts.barrier.finish_registration(server, ticket, is_responding);
            let wait = match last {
                Some(last) => {
                    last.full_due_at.saturating_duration_since(self.parts.runtime.now()).min(self.interval())
                }
                None if is_responding => self.interval(),
                None => RETRY_DELAY,
            };
            tokio::select! {
                biased;
                () = shutdown.requested() => break,
                _ = registration_requests.changed(), if is_responding => tokio::time::sleep(DEBOUNCE).await,
                () = tokio::time::sleep(wait) => {}
            }
        }
        if is_registered_without_messages && !self.parts.barrier.awaits_first_message() {
            // Shutdown came before the first message was reported. Report it, or another store could take the name and
            // hide it.
            _ = tokio::time::timeout(UNREGISTER_TIMEOUT, self.register(server, &address, last)).await;
        }
        self.parts.stats.history.failing_name_servers.lock().remove(server);
        self.parts.claim.iter().for_each(|claim| claim.record_response(server, None));
        self.unregister(server, &address).await;
    }

    /// Logs and records when a name server becomes unreachable, and when that ends.
    fn log_reachability(
        &self,
        server: &str,
        registered: Result<(), RegistrationError>,
        outage: &mut RegistrationOutage,
    ) {
        let now = self.parts.runtime.now();
        let failing = &self.parts.stats.history.failing_name_servers;
        let Err(error) = registered else {
            if let Some(duration) = outage.end(now) {
                tracing::info!(server, seconds = duration.as_secs(), "registered at this name server again");
                failing.lock().remove(server);
            }
            return;
        };
        let failure = outage.record_failure(now);
        if failure.is_first {
            failing.lock().insert(server.to_owned(), (self.parts.runtime.unix_ms(), error.to_string()));
        }
        if failure.needs_warning {
            tracing::warn!(server, %error, "registration at name server failed; retrying every {RETRY_DELAY:?}");
        } else if failure.is_first {
            tracing::info!(server, %error, "waiting for the name server; retrying every {RETRY_DELAY:?}");
        }
    }

    /// The time until the next registration. It is short for a slave that needs its master's address.
    fn interval(&self) -> Duration {
        let period = self.parts.config.get().broker.register_period.duration();
        let period = period.clamp(INTERVAL_MIN, INTERVAL_MAX);
        if self.parts.log.slave().is_some_and(crate::log::SlaveRole::needs_master_address) {
            RETRY_DELAY.min(period)
        } else {
            period
        }
    }

    /// Registers, unless the replica must stay out of the routes: it is a standby (a non-voter at a remote site, to which
    /// clients should not be sent), a later generation of its Raft group has retired it, or another group owns its broker name.
    async fn register_unless_unlisted(
        &self,
        server: &str,
        address: &str,
        last: Option<LastRegistration>,
        is_listed: &mut bool,
    ) -> Result<Option<LastRegistration>, RegistrationError> {
        let is_unlisted = self.parts.log.replica().is_some_and(|replica| {
            replica.is_standby() || replica.is_retired() || replica.would_duplicate_running_group()
        });
        if !is_unlisted {
            *is_listed = true;
            return self.register(server, address, last).await;
        }
        if std::mem::take(is_listed) {
            self.unregister(server, address).await;
        }
        Ok(None)
    }

    /// Registers incrementally if possible, or else in full. Returns the name server's new state if it supports
    /// incremental registrations.
    async fn register(
        &self,
        server: &str,
        address: &str,
        last: Option<LastRegistration>,
    ) -> Result<Option<LastRegistration>, RegistrationError> {
        let runtime = &self.parts.runtime;
        let (state, disconnects) = (self.current_state(), self.disconnect_handler.count.load(Relaxed));
        let mut last = last.filter(|last| (last.state, last.disconnects) == (state, disconnects));
        // Send the changes first even if a full registration is due. A full one under a new version replaces the name
        // server's entries, which undoes `wipeWritePerm`.
        let changes = last.and_then(|last| self.body.incremental(state, last.revision));
        let due_full_body = match last.take_if(|last| runtime.now() >= last.full_due_at) {
            Some(_) => Some(self.body.full(state, runtime).await),
            None => None,
        };
        if let Some(body) = changes
            && let Some(revision) = self.send(server, address, state, body, true).await?
            && let Some(last) = last
        {
            return Ok(Some(LastRegistration { revision, ..last }));
        }
        let (before, state) = (state, self.current_state());
        let full = match due_full_body.filter(|_| state == before) {
            Some(full) => full,
            None => self.body.full(state, runtime).await,
        };
        let revision = self.send(server, address, state, full, false).await?;
        Ok(revision.map(|revision| LastRegistration {
            state,
            revision,
            disconnects,
            full_due_at: runtime.now() + self.interval(),
        }))
    }

    fn current_state(&self) -> RegistrationState {
        let permission = self.parts.config.get().broker.broker_permission;
        RegistrationState { role: self.parts.log.registration(), permission }
    }

    /// Sends one registration. Returns the body's revision if the name server accepted it and supports incremental
    /// ones.
    async fn send(
        &self,
        server: &str,
        address: &str,
        state: RegistrationState,
        body: EncodedBody,
        is_incremental: bool,
    ) -> Result<Option<u64>, RegistrationError> {
        let (config, identity) = (self.parts.config.get(), &self.parts.identity);
        let Registration { broker_id, own_id, term } = state.role;
        let header = RegisterBrokerRequestHeader {
            broker_name: (&*identity.broker).into(),
            broker_addr: address.into(),
            cluster_name: (&*identity.cluster).into(),
            ha_server_addr: (&*identity.ha_advertised).into(),
            broker_id,
            heartbeat_timeout_millis: None,
            enable_acting_master: Some(false),
            compressed: body.is_compressed,
            body_crc32: 0,
        };
        let mut request =
            RemotingCommand::request_with(RequestCode::RegisterBroker, &header).with_body(body.bytes);
        if term.is_some() {
            // With these, Trireme's name servers let another replica stand in for broker id 0; RocketMQ's ignore them
            // (docs/design/membership.md#who-owns-a-broker-name).
            request.ext_fields.insert(trireme_fields::RAFT_GROUP, "true");
            request.ext_fields.insert_i64(trireme_fields::REPLICA_ID, own_id);
        }
        if let Some(replica) = self.parts.log.replica()
            && let Some(claim) = replica.claim()
        {
            request.ext_fields.insert(trireme_fields::GROUP_CLAIM, &claim_text(Some(claim)));
            request.ext_fields.insert(GROUP_STANDBYS, &standbys_text(&replica.standbys()));
        }
        let group_zone = self.parts.shared_config.group_zone();
        let mut fields = vec![
            (trireme_fields::EXTERNAL_ADDRESS, &config.broker.external_address),
            (ZONE_NAME, group_zone.as_ref().map_or(&config.broker.zone, |zone| &zone.name)),
        ];
        // A group address is a load balancer's or a virtual IP, which clients use instead of the leader's own.
        if !self.parts.barrier.is_group_address_withdrawn() {
            fields.push((trireme_fields::GROUP_ADDRESS, &config.raft.group_address));
            fields.push((trireme_fields::GROUP_EXTERNAL_ADDRESS, &config.raft.group_external_address));
        }
        for (field, value) in fields {
            if !value.trim().is_empty() {
                request.ext_fields.insert(field, value.trim());
            }
        }
        let field = if is_incremental {
            trireme_fields::IS_INCREMENTAL
        } else {
            trireme_fields::SUPPORTS_INCREMENTAL
        };
        request.ext_fields.insert(field, "true");
        let timeout = config.broker.register_timeout.duration();
        let response = match &self.parts.claim {
            Some(claim) => check_accepted(self.claim_name(claim, server, request, timeout).await?)?,
            None => self.call(server, request, timeout).await?,
        };
        if let Some(slave) = self.parts.log.slave()
            && let Ok(master_info) = response.header::<RegisterBrokerResponseHeader>()
        {
            let (master, ha) = (master_info.master_addr.as_deref(), master_info.ha_server_addr.as_deref());
            slave.set_master_addresses(master.unwrap_or_default(), ha.unwrap_or_default());
        }
        Ok(response.ext_fields.contains(trireme_fields::SUPPORTS_INCREMENTAL).then_some(body.revision))
    }

    /// Registers a master. If another store owned the name, the name server reports it, and accepts only a second
    /// request that confirms the replacement.
    async fn claim_name(
        &self,
        claim: &NameClaim,
        server: &str,
        mut request: RemotingCommand,
        timeout: Duration,
    ) -> Result<RemotingCommand, RemotingError> {
        claim.add_to_request(&mut request);
        loop {
            let response = self.client.call(server, request.clone(), timeout).await;
            let field =
                response.as_ref().ok().and_then(|reply| reply.ext_fields.get(trireme_fields::PREVIOUS_STORE));
            let is_new = field != request.ext_fields.get(trireme_fields::PREVIOUS_STORE);
            let Some(previous) = field.filter(|_| is_new) else {
                claim.record_response(server, response.as_ref().ok());
                return response;
            };
            claim
                .start_epoch_for_replaced_store(server, previous.parse().unwrap_or(0), &self.parts.log)
                .await;
            request.ext_fields.insert(trireme_fields::PREVIOUS_STORE, previous);
        }
    }

    async fn unregister(&self, server: &str, address: &str) {
        let identity = &self.parts.identity;
        let header = UnRegisterBrokerRequestHeader {
            broker_name: (&*identity.broker).into(),
            broker_addr: address.into(),
            cluster_name: (&*identity.cluster).into(),
            broker_id: self.parts.log.registration().broker_id,
        };
        let request = RemotingCommand::request_with(RequestCode::UnregisterBroker, &header);
        if let Err(error) = self.call(server, request, UNREGISTER_TIMEOUT).await {
            tracing::info!(server, %error, "failed to unregister at name server; the registration will expire");
        }
    }

    async fn call(
        &self,
        server: &str,
        request: RemotingCommand,
        timeout: Duration,
    ) -> Result<RemotingCommand, RegistrationError> {
        check_accepted(self.client.call(server, request, timeout).await?)
    }
}

fn check_accepted(response: RemotingCommand) -> Result<RemotingCommand, RegistrationError> {
    if ResponseCode::Success == response.code {
        return Ok(response);
    }
    Err(RegistrationError::Refused { code: response.code, remark: response.remark.unwrap_or_default() })
}
