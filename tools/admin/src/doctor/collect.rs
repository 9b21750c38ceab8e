//! Takes a snapshot: asks all name servers, then all brokers that they list, each concurrently.
//!
//! Always true: requests go only to addresses that a name server lists, to their fast ports, and to their Raft groups. Their number
//! grows with the brokers, not with topics or groups, except for brokers without diagnostics (`fallback`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use auth::Acl;
use daemon::Properties;
use diagnostics::{
    DEPARTED_BROKERS, DISPLACED_BROKERS, Diagnostics, GROUP_VIEW, LOST_BROKERS, LostBroker,
    NAME_SERVER_FACTS, REFUSALS,
};
use futures_util::future::join_all;
use net::Environment;
use net::Resolver;
use protocol::body::{
    AclInfo, Body, BrokerData, ClusterInfo, KVTable, TopicConfigSerializeWrapper, TopicList, TopicRouteData,
};
use protocol::header::{GetKVListByNamespaceRequestHeader, ListAclsRequestHeader, route_request};
use protocol::{RemotingCommand, RequestCode, ResponseCode, perm};
use remoting::RemotingError;

use super::fallback;
use super::group_address::try_address;
use super::rules::Options;
use super::snapshot::{Broker, Failure, FailureKind, NameServer, Process, Routes, Snapshot, Tables};
use crate::error::AdminError;
use crate::session::{MASTER_ID, Session, read_body, waiting_in};
use crate::text::now_millis;

/// How long a server may take to respond.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before a cluster that seems to be in a failover is asked again. An election takes less.
const NEXT_LOOK_AFTER: Duration = Duration::from_millis(600);
/// The most times that such a cluster is asked.
const LOOKS_MAX: usize = 5;
/// How long a broker name is missed if only earlier snapshots know it.
const MISSED_MS: i64 = 600_000;
/// The most refused users whose rules are fetched from one broker name.
const REFUSED_USERS_MAX: usize = 32;
/// The distance of a broker's fast (VIP) port below its main one. Source: RocketMQ `MixAll.brokerVIPChannel`.
const FAST_PORT_BELOW: u16 = 2;
/// Where the script `restart` of a generated cluster records the settings that wait for a restart.
const PENDING_NAMESPACE: &str = "PENDING_SETTINGS";

/// Asks the cluster. The `previous` snapshot shows which broker names have disappeared, where the name servers do not say so.
pub async fn collect(session: &Session, options: &Options, previous: Option<&Snapshot>) -> Snapshot {
    let mut snapshot = look(session, options).await;
    let mut seen = BTreeSet::new();
    for looks in 1..LOOKS_MAX {
        // During a rolling restart each look may catch another server as it stops. One that is down twice is down.
        let known = seen.len();
        seen.extend(suspects(&snapshot).cloned());
        if !is_changing(&snapshot) || (looks > 1 && seen.len() == known) {
            break;
        }
        tokio::time::sleep(NEXT_LOOK_AFTER).await;
        snapshot = look(session, options).await;
    }
    snapshot.lost = lost(&snapshot, previous);
    snapshot
}

fn lost(snapshot: &Snapshot, previous: Option<&Snapshot>) -> BTreeMap<String, LostBroker> {
    let routes = snapshot.name_servers.iter().filter_map(|server| server.routes.as_ref().ok());
    let reported: Vec<_> = routes.filter_map(|routes| routes.lost.clone()).collect();
    let mut lost: BTreeMap<String, LostBroker> = match previous.filter(|_| reported.is_empty()) {
        None => reported.into_iter().flatten().collect(),
        Some(previous) => {
            let as_lost = |broker: &Broker| LostBroker {
                address: broker.address().to_owned(),
                ..LostBroker::default()
            };
            let listed = previous.brokers.iter().map(|broker| (broker.name.clone(), as_lost(broker)));
            let aged = previous.lost.clone().into_iter().chain(listed).map(|(name, lost)| {
                (name, LostBroker { ago_ms: lost.ago_ms + snapshot.at_ms - previous.at_ms, ..lost })
            });
            aged.filter(|(_, lost)| lost.ago_ms < MISSED_MS).collect()
        }
    };
    snapshot.brokers.iter().for_each(|broker| _ = lost.remove(&broker.name));
    lost
}

/// The addresses that did not respond, and the broker names whose leader did not.
fn suspects(snapshot: &Snapshot) -> impl Iterator<Item = &String> {
    let name_servers = snapshot.name_servers.iter().filter(|server| server.routes.is_err());
    let names = snapshot.brokers.iter().filter(|broker| broker.tables.is_none() || !broker.gaps.is_empty());
    let processes = snapshot.brokers.iter().flat_map(|broker| broker.unreachable.keys());
    name_servers.map(|server| &server.address).chain(names.map(|broker| &broker.name)).chain(processes)
}

/// Whether the snapshot may have caught a failover, a shutdown or a registration halfway.
fn is_changing(snapshot: &Snapshot) -> bool {
    let routes = snapshot.name_servers.iter().filter_map(|server| server.routes.as_ref().ok());
    let mut routes = routes.map(|routes| (&routes.brokers, &routes.topics));
    let first = routes.next();
    let is_changing = |broker: &Broker| {
        let of_address = broker.bad_address.as_ref().and_then(|bad| bad.reached.as_ref().err());
        broker.unreachable.values().chain(of_address).any(Failure::may_be_shutdown)
            || broker.processes.iter().any(|process| process.fast_address.is_some())
            || broker.unable_to_forward().next().is_some()
            || (broker.unreachable.is_empty() && (broker.tables.is_none() || !broker.gaps.is_empty()))
    };
    // Brokers need a moment to notice that a name server has stopped, and only they know since when it is down.
    let mut failures = snapshot.name_servers.iter().filter_map(|server| server.routes.as_ref().err());
    failures.any(Failure::may_be_shutdown)
        || routes.any(|other| Some(other) != first)
        || snapshot.brokers.iter().any(is_changing)
}

async fn look(session: &Session, options: &Options) -> Snapshot {
    let addresses = session.each_name_server().await.unwrap_or_default();
    let responses = join_all(addresses.iter().map(|address| routes(session, address))).await;
    let name_servers: Vec<NameServer> = addresses
        .iter()
        .cloned()
        .zip(responses)
        .map(|(address, routes)| NameServer { address, routes })
        .collect();
    let mut listed = BTreeMap::<&str, Vec<&BrokerData>>::new();
    for routes in name_servers.iter().filter_map(|server| server.routes.as_ref().ok()) {
        routes.brokers.iter().for_each(|(name, data)| listed.entry(name).or_default().push(data));
    }
    let mut brokers = join_all(listed.values().map(|entries| broker(session, entries, options))).await;
    let routes = name_servers.iter().filter_map(|server| server.routes.as_ref().ok());
    let displaced: BTreeMap<&String, &String> = routes.flat_map(|routes| &routes.displaced).collect();
    let responses = join_all(displaced.keys().map(|address| process(Server { session, address }))).await;
    for (name, response) in displaced.into_values().zip(responses) {
        if let (Some(broker), Ok((process, _))) = (brokers.iter_mut().find(|one| one.name == *name), response)
        {
            broker.displaced.push(process);
        }
    }
    let is_in_pod = Environment::here() == Environment::Kubernetes;
    Snapshot { name_servers, brokers, lost: BTreeMap::new(), at_ms: now_millis(), is_in_pod }
}

async fn routes(session: &Session, address: &str) -> Result<Routes, Failure> {
    let server = Server { session, address };
    let header = GetKVListByNamespaceRequestHeader { namespace: PENDING_NAMESPACE.into() };
    let (info, topics, pending) = tokio::join!(
        server
            .ask(RemotingCommand::request(RequestCode::GetBrokerClusterInfo).with_ext(LOST_BROKERS, "true")),
        server.get::<TopicList>(RequestCode::GetAllTopicListFromNameServer),
        server.body::<KVTable>(RemotingCommand::request_with(RequestCode::GetKvListByNamespace, &header)),
    );
    let response = info?;
    let info: ClusterInfo = server.decode(&response)?;
    // Every broker has the topic that is named after its cluster, and `wipeWritePerm` changes all topics of a broker.
    let route = |cluster: &String| server.body::<TopicRouteData>(route_request(cluster));
    let queues = join_all(info.cluster_addr_table.keys().map(route)).await;
    let queues = queues.into_iter().flatten().flat_map(|route| route.queue_datas);
    let read_only = queues.filter(|queues| perm::is_readable(queues.perm) && !perm::is_writable(queues.perm));
    let departed = response.ext_fields.get(DEPARTED_BROKERS);
    let refusals = response.ext_fields.get(REFUSALS);
    let displaced = response.ext_fields.get(DISPLACED_BROKERS);
    Ok(Routes {
        facts: response.ext_fields.get(NAME_SERVER_FACTS).and_then(|facts| serde_json::from_str(facts).ok()),
        waiting: waiting_in(&response),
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

/// Asks all processes of a broker name. `entries` has what each name server lists.
async fn broker(session: &Session, entries: &[&BrokerData], options: &Options) -> Broker {
    let listed: Vec<(&i64, &String)> = entries.iter().flat_map(|entry| &entry.broker_addrs).collect();
    let addresses: BTreeSet<&String> = listed.iter().map(|(_, address)| *address).collect();
    let responses = join_all(
        addresses.iter().map(|address| listed_process(Server { session, address }, &entries[0].broker_name)),
    )
    .await;
    let mut broker = Broker {
        cluster: entries[0].cluster.clone(),
        name: entries[0].broker_name.clone(),
        ..Broker::default()
    };
    for (address, response) in addresses.into_iter().zip(responses) {
        match response {
            Ok((process, gaps)) => {
                let is_listed_master = listed.contains(&(&MASTER_ID, address));
                broker.processes.push(Process { is_listed_master, ..process });
                broker.gaps.extend(gaps);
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
    // The rules find a standby that does not respond in the status of its leader.
    let responses = join_all(unlisted.map(|address| process(Server { session, address }))).await;
    broker.processes.extend(responses.into_iter().flatten().map(|(process, _)| process));
    let address = broker.leader().map(|leader| leader.address.clone());
    if let Some(leader) =
        broker.processes.iter_mut().find(|process| Some(&process.address) == address.as_ref())
    {
        match tables(session, leader, options).await {
            Ok(tables) => broker.tables = Some(tables),
            Err(failure) => broker.gaps.push(format!("topics and groups: {}", failure.text)),
        }
    }
    broker.bad_address = try_address(session, &broker).await;
    broker.acls = acls_of_refused(session, &broker).await;
    broker
}

/// The rules of the users who have lacked a permission. A user whose rules cannot be read is left out.
async fn acls_of_refused(session: &Session, broker: &Broker) -> BTreeMap<String, Acl> {
    let Some(leader) = broker.leader() else { return BTreeMap::new() };
    let server = Server { session, address: &leader.address };
    let mut users = BTreeSet::new();
    for known in broker.processes.iter().filter_map(|process| process.diagnostics.as_ref()) {
        users.extend(known.refusals.iter().filter(|one| !one.missing.is_empty()).map(|one| one.user.clone()));
    }
    let acls = join_all(users.into_iter().take(REFUSED_USERS_MAX).map(|user| acl_of(server, user))).await;
    acls.into_iter().flatten().collect()
}

/// AUTH_GET_ACL would fail for a deleted user, with the code that says that the doctor itself is refused.
async fn acl_of(server: Server<'_>, user: String) -> Option<(String, Acl)> {
    let subject = format!("User:{user}");
    let header =
        ListAclsRequestHeader { subject_filter: Some(subject.as_str().into()), resource_filter: None };
    let response = server.ask(RemotingCommand::request_with(RequestCode::AuthListAcl, &header)).await.ok()?;
    let listed: Vec<AclInfo> =
        if response.body.is_empty() { Vec::new() } else { server.decode(&response).ok()? };
    let own = listed.iter().find(|acl| acl.subject.as_ref() == Some(&subject));
    Some((user, own.map(Acl::read).transpose().ok()?.unwrap_or_default()))
}

/// A process of this broker name. A port at its `connectionsMax` closes new connections, and the fast port has a limit of its own.
async fn listed_process(server: Server<'_>, name: &str) -> Result<(Process, Vec<String>), Failure> {
    match process(server).await {
        Err(failure) if failure.kind == FailureKind::Closed => {
            Box::pin(at_fast_port(server, name)).await.ok_or(failure)
        }
        outcome => outcome,
    }
}

async fn at_fast_port(server: Server<'_>, name: &str) -> Option<(Process, Vec<String>)> {
    let (host, port) = server.address.rsplit_once(':')?;
    let fast = format!("{host}:{}", port.parse::<u16>().ok()?.checked_sub(FAST_PORT_BELOW)?);
    let (found, gaps) = process(Server { session: server.session, address: &fast }).await.ok()?;
    // Another process may have that port.
    let has = |key: &str, value: &str| found.settings.get(key).is_some_and(|own| own == value);
    let is_same = has("brokerName", name) && has("listenPort", port);
    is_same.then(|| (Process { address: server.address.to_owned(), fast_address: Some(fast), ..found }, gaps))
}

/// One process, and what it did not tell.
async fn process(server: Server<'_>) -> Result<(Process, Vec<String>), Failure> {
    let began_ms = now_millis();
    let (runtime, settings, raft, ha, (diagnostics, ended_ms)) = tokio::join!(
        server.get::<KVTable>(RequestCode::GetBrokerRuntimeInfo),
        server.ask(RemotingCommand::request(RequestCode::GetBrokerConfig)),
        server.ask(RemotingCommand::request(RequestCode::RaftStatus).with_ext(GROUP_VIEW, "true")),
        server.get(RequestCode::GetBrokerHaStatus),
        async { (server.ask(RemotingCommand::request(RequestCode::GetDiagnostics)).await, now_millis()) },
    );
    let (runtime, settings) = (runtime?.table, settings?);
    let settings = Properties::parse(&String::from_utf8_lossy(&settings.body)).unwrap_or_default();
    let mut process = Process {
        address: server.address.to_owned(),
        runtime,
        settings: settings.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        ha: ha.ok(),
        ..Process::default()
    };
    // A broker outside a Raft group refuses the request, and so does RocketMQ's.
    match raft {
        Ok(response) => {
            process.raft = server.decode(&response).ok();
            process.view =
                response.ext_fields.get(GROUP_VIEW).and_then(|view| serde_json::from_str(view).ok());
        }
        Err(failure)
            if matches!(
                failure.kind,
                FailureKind::Down | FailureKind::Closed | FailureKind::Unreachable | FailureKind::TimedOut
            ) =>
        {
            return Err(failure);
        }
        Err(_) => {}
    }
    let malformed = |error: serde_json::Error| Failure { kind: FailureKind::Other, text: error.to_string() };
    let mut gaps = Vec::new();
    match diagnostics
        .and_then(|response| serde_json::from_slice::<Diagnostics>(&response.body).map_err(malformed))
    {
        Ok(diagnostics) => {
            process.clock_ahead_ms = Some((diagnostics.now_ms - ended_ms, diagnostics.now_ms - began_ms));
            process.diagnostics = Some(diagnostics);
        }
        Err(failure) if failure.kind == FailureKind::Unsupported => process.is_without_diagnostics = true,
        Err(failure) => gaps.push(format!("diagnostics: {}", failure.text)),
    }
    let now_ms = process.diagnostics.as_ref().map_or(ended_ms, |diagnostics| diagnostics.now_ms);
    let first_message_ms = process.statistic("earliestMessageTimeStamp").unwrap_or(0);
    let restart_ms =
        process.statistic::<i64>("bootTimestamp").filter(|at_ms| (1..*at_ms).contains(&first_message_ms));
    process.restarted_ms = restart_ms.map(|at_ms| now_ms - at_ms);
    Ok((process, gaps))
}

/// Asks the leader for its tables, and moves the state of its messages there.
async fn tables(session: &Session, leader: &mut Process, options: &Options) -> Result<Tables, Failure> {
    let messages = leader.diagnostics.as_mut().and_then(|diagnostics| diagnostics.messages.take());
    let server = Server { session, address: leader.fast_address.as_ref().unwrap_or(&leader.address) };
    let (topics, groups) = tokio::join!(
        server.get::<TopicConfigSerializeWrapper>(RequestCode::GetAllTopicConfig),
        server.get(RequestCode::GetAllSubscriptionGroupConfig),
    );
    let mut tables = Tables { topics: topics?.topic_config_table, groups: groups?, ..Tables::default() };
    match (&leader.diagnostics, messages) {
        (Some(diagnostics), Some(messages)) => {
            (tables.consumers, tables.messages) = (diagnostics.consumers.clone(), messages);
        }
        _ => Box::pin(fallback::complete(server, leader, &mut tables, options)).await?,
    }
    Ok(tables)
}

/// One server, with a short timeout.
#[derive(Clone, Copy)]
pub(super) struct Server<'a> {
    pub session: &'a Session,
    pub address: &'a str,
}

impl Server<'_> {
    /// Any response, a refusal too.
    pub async fn exchange(self, request: RemotingCommand) -> Result<RemotingCommand, Failure> {
        Resolver::System.await_first_lookups(&[self.address]).await;
        match tokio::time::timeout(TIMEOUT, self.session.exchange(self.address, request)).await {
            Ok(response) => response.map_err(|error| failure(&error)),
            Err(_) if !self.session.is_connected(self.address) => {
                let text = format!("cannot connect to {} within {} s", self.address, TIMEOUT.as_secs());
                Err(Failure { kind: FailureKind::Unreachable, text })
            }
            Err(_) => {
                let text = format!("{} did not respond within {} s", self.address, TIMEOUT.as_secs());
                Err(Failure { kind: FailureKind::TimedOut, text })
            }
        }
    }

    pub async fn ask(self, request: RemotingCommand) -> Result<RemotingCommand, Failure> {
        self.success(self.exchange(request).await?)
    }

    pub fn success(self, response: RemotingCommand) -> Result<RemotingCommand, Failure> {
        if ResponseCode::Success == response.code {
            return Ok(response);
        }
        Err(failure(&AdminError::refused(self.address, response)))
    }

    pub fn decode<B: Body>(self, response: &RemotingCommand) -> Result<B, Failure> {
        read_body(self.address, response).map_err(|error| failure(&error))
    }

    pub async fn body<B: Body>(self, request: RemotingCommand) -> Result<B, Failure> {
        self.decode(&self.ask(request).await?)
    }

    async fn get<B: Body>(self, code: RequestCode) -> Result<B, Failure> {
        self.body(RemotingCommand::request(code)).await
    }
}

fn failure(error: &AdminError) -> Failure {
    let kind = match error {
        AdminError::Remoting(RemotingError::Closed { .. }) => FailureKind::Closed,
        AdminError::Remoting(RemotingError::ConnectTimeout { .. }) => FailureKind::Unreachable,
        AdminError::Remoting(RemotingError::Timeout { .. }) => FailureKind::TimedOut,
        AdminError::Remoting(_) => FailureKind::Down,
        _ if error.is(ResponseCode::ServiceNotAvailable) => FailureKind::Down,
        _ if error.is_denial() => FailureKind::Denied,
        _ if error.is(ResponseCode::RequestCodeNotSupported) => FailureKind::Unsupported,
        _ => FailureKind::Other,
    };
    Failure { kind, text: error.to_string() }
}
