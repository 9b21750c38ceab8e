//! Collects the doctor's [`ClusterSnapshot`]: queries all name servers concurrently, then all brokers that they list.
//!
//! Invariant: requests go only to addresses that a name server lists, their fast ports, and their Raft groups. The
//! request count grows with the brokers, not with topics or groups, except for brokers that do not support
//! `GetDiagnostics`, such as RocketMQ's (see `fallback`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use auth::Acl;
use daemon::Properties;
use diagnostics::{
    DEPARTED_BROKERS, DISPLACED_BROKERS, Diagnostics, GROUP_VIEW, LOST_BROKERS, LostBroker,
    NAME_SERVER_FACTS, REFUSALS,
};
use futures_util::future::join_all;
use net::HostEnvironment;
use net::Resolver;
use protocol::body::{
    AclInfo, Body, BrokerData, ClusterInfo, KVTable, TopicConfigSerializeWrapper, TopicList, TopicRouteData,
};
use protocol::header::{GetKVListByNamespaceRequestHeader, ListAclsRequestHeader, route_request};
use protocol::{RemotingCommand, RequestCode, ResponseCode, perm};
use remoting::RemotingError;

use super::fallback;
use super::group_address::probe_group_address;
use super::rules::DoctorOptions;
use super::snapshot::{
    BrokerMetadata, BrokerSnapshot, ClusterSnapshot, NameServerSnapshot, NameServerState, ProcessSnapshot,
    RequestFailure, RequestFailureKind,
};
use crate::error::AdminError;
use crate::session::{MASTER_ID, Session, parse_waiting_replicas, read_body};
use crate::text::now_millis;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The delay before resampling a cluster that seems to be in a failover. An election takes less.
const RESAMPLE_DELAY: Duration = Duration::from_millis(600);
/// The maximum number of snapshots taken while the cluster seems to be in a failover or restart.
const SAMPLES_MAX: usize = 5;
/// How long a broker name counts as lost (gone without a drain) if only earlier snapshots know it.
const LOST_BROKER_TTL_MS: i64 = 600_000;
/// Per broker name, the ACLs of at most this many denied users are fetched.
const REFUSED_USERS_MAX: usize = 32;
/// The distance of a broker's fast (VIP) port below its main one. Source: RocketMQ `MixAll.brokerVIPChannel`.
const FAST_PORT_OFFSET: u16 = 2;
/// The name servers' KV namespace in which the `restart` script from `initCluster` records settings that need a restart.
const PENDING_NAMESPACE: &str = "PENDING_SETTINGS";

/// Takes a snapshot of the cluster. `previous` reveals which broker names have disappeared, if the name servers do not
/// report that.
pub async fn collect(
    session: &Session,
    options: &DoctorOptions,
    previous: Option<&ClusterSnapshot>,
) -> ClusterSnapshot {
    let mut snapshot = take_snapshot(session, options).await;
    let mut seen = BTreeSet::new();
    for samples in 1..SAMPLES_MAX {
        // During a rolling restart, each sample may catch a different server stopping. Stop once a sample shows no new
        // one.
        let seen_before = seen.len();
        seen.extend(unresponsive_servers(&snapshot).cloned());
        if !is_in_transition(&snapshot) || (samples > 1 && seen.len() == seen_before) {
            break;
        }
        tokio::time::sleep(RESAMPLE_DELAY).await;
        snapshot = take_snapshot(session, options).await;
    }
    snapshot.lost = lost_brokers(&snapshot, previous);
    snapshot
}

fn lost_brokers(
    snapshot: &ClusterSnapshot,
    previous: Option<&ClusterSnapshot>,
) -> BTreeMap<String, LostBroker> {
    let server_state = snapshot.name_servers.iter().filter_map(|server| server.server_state.as_ref().ok());
    let reported: Vec<_> = server_state.filter_map(|server_state| server_state.lost.clone()).collect();
    let mut lost: BTreeMap<String, LostBroker> = match previous.filter(|_| reported.is_empty()) {
        None => reported.into_iter().flatten().collect(),
        Some(previous) => {
            let as_lost = |broker: &BrokerSnapshot| LostBroker {
                address: broker.address().to_owned(),
                ..LostBroker::default()
            };
            let listed = previous.brokers.iter().map(|broker| (broker.name.clone(), as_lost(broker)));
            let aged = previous.lost.clone().into_iter().chain(listed).map(|(name, lost)| {
                (name, LostBroker { ago_ms: lost.ago_ms + snapshot.at_ms - previous.at_ms, ..lost })
            });
            aged.filter(|(_, lost)| lost.ago_ms < LOST_BROKER_TTL_MS).collect()
        }
    };
    snapshot.brokers.iter().for_each(|broker| _ = lost.remove(&broker.name));
    lost
}

/// The addresses that did not respond, and the broker names whose leader did not.
fn unresponsive_servers(snapshot: &ClusterSnapshot) -> impl Iterator<Item = &String> {
    let name_servers = snapshot.name_servers.iter().filter(|server| server.server_state.is_err());
    let names = snapshot
        .brokers
        .iter()
        .filter(|broker| broker.metadata.is_none() || !broker.failed_checks.is_empty());
    let processes = snapshot.brokers.iter().flat_map(|broker| broker.unreachable.keys());
    name_servers.map(|server| &server.address).chain(names.map(|broker| &broker.name)).chain(processes)
}

/// Whether the snapshot may have caught a failover, a shutdown or a registration halfway.
fn is_in_transition(snapshot: &ClusterSnapshot) -> bool {
    let server_state = snapshot.name_servers.iter().filter_map(|server| server.server_state.as_ref().ok());
    let mut server_state = server_state.map(|server_state| (&server_state.brokers, &server_state.topics));
    let first = server_state.next();
    let is_in_transition = |broker: &BrokerSnapshot| {
        let group_address_failure =
            broker.bad_group_address.as_ref().and_then(|bad| bad.responder.as_ref().err());
        broker.unreachable.values().chain(group_address_failure).any(RequestFailure::may_be_shutdown)
            || broker.processes.iter().any(|process| process.fast_port_address.is_some())
            || broker.forwarding_failures().next().is_some()
            || (broker.unreachable.is_empty()
                && (broker.metadata.is_none() || !broker.failed_checks.is_empty()))
    };
    // Only the brokers know how long a name server has been down, and they need a moment to notice it.
    let mut failures = snapshot.name_servers.iter().filter_map(|server| server.server_state.as_ref().err());
    failures.any(RequestFailure::may_be_shutdown)
        || server_state.any(|other| Some(other) != first)
        || snapshot.brokers.iter().any(is_in_transition)
}

async fn take_snapshot(session: &Session, options: &DoctorOptions) -> ClusterSnapshot {
    let addresses = session.resolve_name_servers().await.unwrap_or_default();
    let responses = join_all(addresses.iter().map(|address| query_name_server(session, address))).await;
    let name_servers: Vec<NameServerSnapshot> = addresses
        .iter()
        .cloned()
        .zip(responses)
        .map(|(address, server_state)| NameServerSnapshot { address, server_state })
        .collect();
    let mut listed = BTreeMap::<&str, Vec<&BrokerData>>::new();
    for server_state in name_servers.iter().filter_map(|server| server.server_state.as_ref().ok()) {
        server_state.brokers.iter().for_each(|(name, data)| listed.entry(name).or_default().push(data));
    }
    let mut brokers = join_all(listed.values().map(|entries| query_broker(session, entries, options))).await;
    let server_state = name_servers.iter().filter_map(|server| server.server_state.as_ref().ok());
    // Processes whose broker id another process has taken.
    let displaced: BTreeMap<&String, &String> =
        server_state.flat_map(|server_state| &server_state.displaced).collect();
    let responses =
        join_all(displaced.keys().map(|address| query_process(ServerClient { session, address }))).await;
    for (name, response) in displaced.into_values().zip(responses) {
        if let (Some(broker), Ok((process, _))) =
            (brokers.iter_mut().find(|broker| broker.name == *name), response)
        {
            broker.displaced.push(process);
        }
    }
    let is_in_pod = HostEnvironment::detect() == HostEnvironment::Kubernetes;
    ClusterSnapshot { name_servers, brokers, lost: BTreeMap::new(), at_ms: now_millis(), is_in_pod }
}

async fn query_name_server(session: &Session, address: &str) -> Result<NameServerState, RequestFailure> {
    let server = ServerClient { session, address };
    let header = GetKVListByNamespaceRequestHeader { namespace: PENDING_NAMESPACE.into() };
    let (info, topics, pending) = tokio::join!(
        server
            .call(RemotingCommand::request(RequestCode::GetBrokerClusterInfo).with_ext(LOST_BROKERS, "true")),
        server.get::<TopicList>(RequestCode::GetAllTopicListFromNameServer),
        server
            .fetch_body::<KVTable>(RemotingCommand::request_with(RequestCode::GetKvListByNamespace, &header)),
    );
    let response = info?;
    let info: ClusterInfo = server.decode(&response)?;
    // Every broker has the topic that is named after its cluster, and `wipeWritePerm` changes all topics of a broker.
    let route = |cluster: &String| server.fetch_body::<TopicRouteData>(route_request(cluster));
    let queues = join_all(info.cluster_addr_table.keys().map(route)).await;
    let queues = queues.into_iter().flatten().flat_map(|route| route.queue_datas);
    let read_only = queues.filter(|queues| perm::is_readable(queues.perm) && !perm::is_writable(queues.perm));
    let departed = response.ext_fields.get(DEPARTED_BROKERS);
    let refusals = response.ext_fields.get(REFUSALS);
    let displaced = response.ext_fields.get(DISPLACED_BROKERS);
    Ok(NameServerState {
        facts: response.ext_fields.get(NAME_SERVER_FACTS).and_then(|facts| serde_json::from_str(facts).ok()),
        waiting_replicas: parse_waiting_replicas(&response),
        pending_settings: pending.map(|pending| pending.table).unwrap_or_default(),
        displaced: displaced.and_then(|displaced| serde_json::from_str(displaced).ok()).unwrap_or_default(),
        refusals: refusals.and_then(|refusals| serde_json::from_str(refusals).ok()).unwrap_or_default(),
        brokers: info.broker_addr_table,
        lost: response.ext_fields.get(LOST_BROKERS).and_then(|lost| serde_json::from_str(lost).ok()),
        departed: departed.and_then(|departed| serde_json::from_str(departed).ok()).unwrap_or_default(),
        topics: topics.ok().map(|list| list.topic_list.into_iter().collect()),
        read_only: read_only.map(|queues| queues.broker_name).collect(),
    })
}

/// Queries all processes of a broker name. `entries` has each name server's entry for that name.
async fn query_broker(session: &Session, entries: &[&BrokerData], options: &DoctorOptions) -> BrokerSnapshot {
    let listed: Vec<(&i64, &String)> = entries.iter().flat_map(|entry| &entry.broker_addrs).collect();
    let addresses: BTreeSet<&String> = listed.iter().map(|(_, address)| *address).collect();
    let responses = join_all(
        addresses
            .iter()
            .map(|address| query_listed_process(ServerClient { session, address }, &entries[0].broker_name)),
    )
    .await;
    let mut broker = BrokerSnapshot {
        cluster: entries[0].cluster.clone(),
        name: entries[0].broker_name.clone(),
        ..BrokerSnapshot::default()
    };
    for (address, response) in addresses.into_iter().zip(responses) {
        match response {
            Ok((process, failed_checks)) => {
                let is_listed_master = listed.contains(&(&MASTER_ID, address));
                broker.processes.push(ProcessSnapshot { is_listed_master, ..process });
                broker.failed_checks.extend(failed_checks);
            }
            Err(failure) => _ = broker.unreachable.insert(address.clone(), failure),
        }
    }
    let statuses = broker.processes.iter().filter_map(|process| process.raft.as_ref());
    let peers = statuses.flat_map(|status| &status.peers).filter(|peer| !peer.broker_address.is_empty());
    let standbys = peers.filter(|peer| peer.is_standby && broker.replica(&peer.node).is_none());
    let standbys: BTreeSet<&str> = standbys.map(|peer| peer.broker_address.as_str()).collect();
    let unlisted =
        standbys.into_iter().filter(|standby| listed.iter().all(|(_, address)| address != standby));
    // Ignore failures: the rules detect an unresponsive standby from its leader's status.
    let responses = join_all(unlisted.map(|address| query_process(ServerClient { session, address }))).await;
    broker.processes.extend(responses.into_iter().flatten().map(|(process, _)| process));
    let address = broker.leader().map(|leader| leader.address.clone());
    if let Some(leader) =
        broker.processes.iter_mut().find(|process| Some(&process.address) == address.as_ref())
    {
        match fetch_metadata(session, leader, options).await {
            Ok(metadata) => broker.metadata = Some(metadata),
            Err(failure) => broker.failed_checks.push(format!("topics and groups: {}", failure.text)),
        }
    }
    broker.bad_group_address = probe_group_address(session, &broker).await;
    broker.acls = fetch_refused_user_acls(session, &broker).await;
    broker
}

/// The ACLs of the users who were denied a permission. Unreadable ACLs are omitted.
async fn fetch_refused_user_acls(session: &Session, broker: &BrokerSnapshot) -> BTreeMap<String, Acl> {
    let Some(leader) = broker.leader() else { return BTreeMap::new() };
    let server = ServerClient { session, address: &leader.address };
    let mut users = BTreeSet::new();
    for diagnostics in broker.processes.iter().filter_map(|process| process.diagnostics.as_ref()) {
        users.extend(
            diagnostics
                .refusals
                .iter()
                .filter(|refusal| !refusal.missing.is_empty())
                .map(|refusal| refusal.user.clone()),
        );
    }
    let acls = join_all(users.into_iter().take(REFUSED_USERS_MAX).map(|user| fetch_acl(server, user))).await;
    acls.into_iter().flatten().collect()
}

/// Uses AUTH_LIST_ACL: for a deleted user, AUTH_GET_ACL fails with the same code as if the doctor itself were denied.
async fn fetch_acl(server: ServerClient<'_>, user: String) -> Option<(String, Acl)> {
    let subject = format!("User:{user}");
    let header =
        ListAclsRequestHeader { subject_filter: Some(subject.as_str().into()), resource_filter: None };
    let response =
        server.call(RemotingCommand::request_with(RequestCode::AuthListAcl, &header)).await.ok()?;
    let listed: Vec<AclInfo> =
        if response.body.is_empty() { Vec::new() } else { server.decode(&response).ok()? };
    let user_acl = listed.iter().find(|acl| acl.subject.as_ref() == Some(&subject));
    Some((user, user_acl.map(Acl::from_info).transpose().ok()?.unwrap_or_default()))
}

/// Queries a process of broker `name`. If the main port closes the connection, as it does at `connectionsMax`, tries
/// the fast port, which has its own limit.
async fn query_listed_process(
    server: ServerClient<'_>,
    name: &str,
) -> Result<(ProcessSnapshot, Vec<String>), RequestFailure> {
    match query_process(server).await {
        Err(failure) if failure.kind == RequestFailureKind::Closed => {
            Box::pin(query_fast_port(server, name)).await.ok_or(failure)
        }
        outcome => outcome,
    }
}

async fn query_fast_port(server: ServerClient<'_>, name: &str) -> Option<(ProcessSnapshot, Vec<String>)> {
    let (host, port) = server.address.rsplit_once(':')?;
    let fast = format!("{host}:{}", port.parse::<u16>().ok()?.checked_sub(FAST_PORT_OFFSET)?);
    let (found, failed_checks) =
        query_process(ServerClient { session: server.session, address: &fast }).await.ok()?;
    // Another process may have that port.
    let has = |key: &str, value: &str| found.settings.get(key).is_some_and(|setting| setting == value);
    let is_same = has("brokerName", name) && has("listenPort", port);
    is_same.then(|| {
        (
            ProcessSnapshot { address: server.address.to_owned(), fast_port_address: Some(fast), ..found },
            failed_checks,
        )
    })
}

/// Also returns a text for each query that failed.
async fn query_process(server: ServerClient<'_>) -> Result<(ProcessSnapshot, Vec<String>), RequestFailure> {
    let started_ms = now_millis();
    let (runtime, settings, raft, ha, (diagnostics, ended_ms)) = tokio::join!(
        server.get::<KVTable>(RequestCode::GetBrokerRuntimeInfo),
        server.call(RemotingCommand::request(RequestCode::GetBrokerConfig)),
        server.call(RemotingCommand::request(RequestCode::RaftStatus).with_ext(GROUP_VIEW, "true")),
        server.get(RequestCode::GetBrokerHaStatus),
        async { (server.call(RemotingCommand::request(RequestCode::GetDiagnostics)).await, now_millis()) },
    );
    let (runtime, settings) = (runtime?.table, settings?);
    let settings = Properties::parse(&String::from_utf8_lossy(&settings.body)).unwrap_or_default();
    let mut process = ProcessSnapshot {
        address: server.address.to_owned(),
        runtime,
        settings: settings.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        ha: ha.ok(),
        ..ProcessSnapshot::default()
    };
    // A broker outside a Raft group refuses `RaftStatus`, and so does RocketMQ.
    match raft {
        Ok(response) => {
            process.raft = server.decode(&response).ok();
            process.view =
                response.ext_fields.get(GROUP_VIEW).and_then(|view| serde_json::from_str(view).ok());
        }
        Err(failure)
            if matches!(
                failure.kind,
                RequestFailureKind::Down
                    | RequestFailureKind::Closed
                    | RequestFailureKind::Unreachable
                    | RequestFailureKind::TimedOut
            ) =>
        {
            return Err(failure);
        }
        Err(_) => {}
    }
    let malformed = |error: serde_json::Error| RequestFailure {
        kind: RequestFailureKind::Other,
        text: error.to_string(),
    };
    let mut failed_checks = Vec::new();
    match diagnostics
        .and_then(|response| serde_json::from_slice::<Diagnostics>(&response.body).map_err(malformed))
    {
        Ok(diagnostics) => {
            process.clock_ahead_ms = Some((diagnostics.now_ms - ended_ms, diagnostics.now_ms - started_ms));
            process.diagnostics = Some(diagnostics);
        }
        Err(failure) if failure.kind == RequestFailureKind::Unsupported => {
            process.diagnostics_unsupported = true
        }
        Err(failure) => failed_checks.push(format!("diagnostics: {}", failure.text)),
    }
    let now_ms = process.diagnostics.as_ref().map_or(ended_ms, |diagnostics| diagnostics.now_ms);
    let first_message_ms = process.runtime_stat("earliestMessageTimeStamp").unwrap_or(0);
    let restart_ms =
        process.runtime_stat::<i64>("bootTimestamp").filter(|at_ms| (1..*at_ms).contains(&first_message_ms));
    process.restarted_ago_ms = restart_ms.map(|at_ms| now_ms - at_ms);
    Ok((process, failed_checks))
}

/// Fetches topics and consumer groups from the leader, and moves `Diagnostics::messages` into the result.
async fn fetch_metadata(
    session: &Session,
    leader: &mut ProcessSnapshot,
    options: &DoctorOptions,
) -> Result<BrokerMetadata, RequestFailure> {
    let messages = leader.diagnostics.as_mut().and_then(|diagnostics| diagnostics.messages.take());
    let server =
        ServerClient { session, address: leader.fast_port_address.as_ref().unwrap_or(&leader.address) };
    let (topics, groups) = tokio::join!(
        server.get::<TopicConfigSerializeWrapper>(RequestCode::GetAllTopicConfig),
        server.get(RequestCode::GetAllSubscriptionGroupConfig),
    );
    let mut metadata =
        BrokerMetadata { topics: topics?.topic_config_table, groups: groups?, ..BrokerMetadata::default() };
    match (&leader.diagnostics, messages) {
        (Some(diagnostics), Some(messages)) => {
            (metadata.consumers, metadata.messages) = (diagnostics.consumers.clone(), messages);
        }
        _ => Box::pin(fallback::fill_metadata(server, leader, &mut metadata, options)).await?,
    }
    Ok(metadata)
}

/// Sends requests to one server, with a short timeout.
#[derive(Clone, Copy)]
pub(super) struct ServerClient<'a> {
    pub session: &'a Session,
    pub address: &'a str,
}

impl ServerClient<'_> {
    /// Returns the response, whatever its code.
    pub async fn exchange(self, request: RemotingCommand) -> Result<RemotingCommand, RequestFailure> {
        Resolver::System.await_first_lookups(&[self.address]).await;
        match tokio::time::timeout(
            REQUEST_TIMEOUT,
            self.session.call_allowing_error_code(self.address, request),
        )
        .await
        {
            Ok(response) => response.map_err(|error| classify_error(&error)),
            Err(_) if !self.session.is_connected(self.address) => {
                let text =
                    format!("cannot connect to {} within {} s", self.address, REQUEST_TIMEOUT.as_secs());
                Err(RequestFailure { kind: RequestFailureKind::Unreachable, text })
            }
            Err(_) => {
                let text = format!("{} did not respond within {} s", self.address, REQUEST_TIMEOUT.as_secs());
                Err(RequestFailure { kind: RequestFailureKind::TimedOut, text })
            }
        }
    }

    pub async fn call(self, request: RemotingCommand) -> Result<RemotingCommand, RequestFailure> {
        self.require_success(self.exchange(request).await?)
    }

    pub fn require_success(self, response: RemotingCommand) -> Result<RemotingCommand, RequestFailure> {
        if ResponseCode::Success == response.code {
            return Ok(response);
        }
        Err(classify_error(&AdminError::refused(self.address, response)))
    }

    pub fn decode<B: Body>(self, response: &RemotingCommand) -> Result<B, RequestFailure> {
        read_body(self.address, response).map_err(|error| classify_error(&error))
    }

    pub async fn fetch_body<B: Body>(self, request: RemotingCommand) -> Result<B, RequestFailure> {
        self.decode(&self.call(request).await?)
    }

    async fn get<B: Body>(self, code: RequestCode) -> Result<B, RequestFailure> {
        self.fetch_body(RemotingCommand::request(code)).await
    }
}

fn classify_error(error: &AdminError) -> RequestFailure {
    let kind = match error {
        AdminError::Remoting(RemotingError::Closed { .. }) => RequestFailureKind::Closed,
        AdminError::Remoting(RemotingError::ConnectTimeout { .. }) => RequestFailureKind::Unreachable,
        AdminError::Remoting(RemotingError::Timeout { .. }) => RequestFailureKind::TimedOut,
        AdminError::Remoting(_) => RequestFailureKind::Down,
        _ if error.has_code(ResponseCode::ServiceNotAvailable) => RequestFailureKind::Down,
        _ if error.is_denial() => RequestFailureKind::Denied,
        _ if error.has_code(ResponseCode::RequestCodeNotSupported) => RequestFailureKind::Unsupported,
        _ => RequestFailureKind::Other,
    };
    RequestFailure { kind, text: error.to_string() }
}
