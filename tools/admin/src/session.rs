//! Connections to brokers and name servers: one [`Session`] per run of mqadmin.
//!
//! Name servers are tried in order until one responds. Nothing is cached, because an operator needs the current state.
//!
//! A broker name is "absent" if it is down, has no master or does not respond. Lookups record those names in
//! `AbsentBrokers`, and mqadmin reports them when the command ends. A "lost" name went down without being drained.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use auth::Credentials;
use daemon::Properties;
use diagnostics::{LOST_BROKERS, LostBroker, WAITING_REPLICAS};
use futures_util::future::BoxFuture;
use jiff::tz::TimeZone;
use net::{ClientTls, Network, Resolver, Tls};
use protocol::body::{Body, BrokerData, ClusterInfo, QueueData, TopicRouteData};
use protocol::header::route_request;
use protocol::name_servers::addresses;
use protocol::trireme_fields::DOWN_BROKERS;
use protocol::{Header, RemotingCommand, RequestCode, ResponseCode, perm};
use raft_rules::GroupView;
use remoting::{ClientConfig, DiscardingHandler, RemotingClient, RemotingError};

use crate::absent_brokers::AbsentBrokers;
use crate::concurrency::{InFlightLimiter, OverloadCounter};
use crate::error::AdminError;

/// The id of a master. Source: RocketMQ `MixAll.MASTER_ID`.
pub const MASTER_ID: i64 = 0;

/// Source: RocketMQ `DefaultMQAdminExt`, 5 s, doubled for requests that make a broker search.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const NAME_SERVERS_VARIABLE: &str = "NAMESRV_ADDR";

/// Detects a hung server before its requests time out.
pub trait HangDetector: Debug + Send + Sync {
    /// Completes when the server is found to hang.
    fn wait_for_hang<'a>(&'a self, address: &'a str) -> BoxFuture<'a, ()>;
}

/// The connections of one run.
#[derive(Debug)]
pub struct Session {
    client: RemotingClient,
    name_servers: Vec<String>,
    tls: Option<ClientTls>,
    credentials: Option<Credentials>,
    /// Where `credentials` came from.
    pub(crate) credentials_file: Option<PathBuf>,
    has_sent_request: AtomicBool,
    has_response: AtomicBool,
    in_flight: InFlightLimiter,
    pub(crate) overloads: OverloadCounter,
    pub(crate) absent_brokers: AbsentBrokers,
    /// The first unreported denial: a failed authentication or authorization. Commands skip failed requests, but must not
    /// hide a denial.
    denial: Mutex<Option<AdminError>>,
    /// The time zone for printing and parsing times.
    pub zone: TimeZone,
    /// Aborts the requests to a hung server.
    pub hang_detector: Option<Arc<dyn HangDetector>>,
}

impl Session {
    /// Starts a session with these name servers (`host:port;host:port`), or those in NAMESRV_ADDR. It uses plaintext without
    /// `tls`, and does not sign without `credentials`. Must be called on a Tokio runtime.
    pub fn start(
        name_servers: Option<&str>,
        tls: Option<ClientTls>,
        credentials: Option<Credentials>,
    ) -> Self {
        let from_environment = || std::env::var(NAME_SERVERS_VARIABLE).unwrap_or_default();
        let text = name_servers.map_or_else(from_environment, str::to_owned);
        let network = Network::Tcp.with_tls(Tls { client: tls.clone(), server: None }, Tls::default());
        Self {
            client: RemotingClient::new(
                ClientConfig { credentials: credentials.clone(), ..ClientConfig::default() },
                network,
                Arc::new(DiscardingHandler),
            ),
            name_servers: addresses(&text),
            tls,
            credentials,
            credentials_file: None,
            has_sent_request: AtomicBool::new(false),
            has_response: AtomicBool::new(false),
            in_flight: InFlightLimiter::default(),
            overloads: OverloadCounter::default(),
            absent_brokers: AbsentBrokers::default(),
            denial: Mutex::default(),
            zone: runtime::time_zone(),
            hang_detector: None,
        }
    }

    /// Closes the connections.
    pub async fn stop(&self) {
        self.client.stop().await;
    }

    pub(crate) fn has_credentials(&self) -> bool {
        self.credentials.is_some()
    }

    /// The user that signs its requests.
    pub(crate) fn user(&self) -> Option<&str> {
        self.credentials.as_ref().map(Credentials::access_key)
    }

    pub(crate) fn is_connected(&self, address: &str) -> bool {
        self.client.connected(address).is_some()
    }

    /// Whether requests were sent and no response was seen, which suggests wrong settings.
    pub(crate) fn has_no_responses(&self) -> bool {
        self.has_sent_request.load(Relaxed) && !self.has_response.load(Relaxed)
    }

    /// All name servers.
    pub fn name_servers(&self) -> Result<&[String], AdminError> {
        if self.name_servers.is_empty() { Err(AdminError::NoNameServer) } else { Ok(&self.name_servers) }
    }

    /// All name servers, with each host name that has several addresses expanded.
    pub(crate) async fn resolve_name_servers(&self) -> Result<Vec<String>, AdminError> {
        Ok(resolve_servers(Resolver::System, self.name_servers()?).await)
    }

    /// The configuration for a producer or consumer of the same cluster.
    pub fn client_config(&self) -> Result<trireme_client::ClientConfig, AdminError> {
        let name_servers = self.name_servers()?.join(";");
        self.has_sent_request.store(true, Relaxed);
        Ok(trireme_client::ClientConfig {
            tls: self.tls.clone(),
            credentials: self.credentials.clone(),
            ..trireme_client::ClientConfig::new(&name_servers)
        })
    }

    /// Sends a request. Any response code but success is an error.
    pub async fn call(&self, address: &str, command: RemotingCommand) -> Result<RemotingCommand, AdminError> {
        ensure_success(address, self.call_allowing_error_code(address, command).await?)
    }

    /// Sends a request, and returns the response whatever its code.
    pub async fn call_allowing_error_code(
        &self,
        address: &str,
        command: RemotingCommand,
    ) -> Result<RemotingCommand, AdminError> {
        self.has_sent_request.store(true, Relaxed);
        let _permit = self.in_flight.acquire(address).await;
        let (started_at, request_code) = (Instant::now(), command.code);
        let pending = self.client.call_after_lookup(address, command, RESPONSE_TIMEOUT);
        let response = match &self.hang_detector {
            None => pending.await,
            Some(detector) => tokio::select! {
                biased;
                () = detector.wait_for_hang(address) => Err(match self.client.connected(address) {
                    Some(connection) => RemotingError::Timeout { peer: connection.peer() },
                    None => RemotingError::ConnectTimeout { address: address.to_owned(), waited: started_at.elapsed() },
                }),
                response = pending => response,
            },
        };
        self.overloads.record(address, started_at, &response);
        let response = response
            .inspect_err(|error| self.absent_brokers.record_unresponsive(address, request_code, error))?;
        if ResponseCode::ServiceNotAvailable == response.code || ResponseCode::SystemBusy == response.code {
            self.absent_brokers.record_unresponsive(
                address,
                request_code,
                &AdminError::refused(address, response.clone()),
            );
        } else {
            self.absent_brokers.record_response(
                address,
                request_code,
                ResponseCode::Success == response.code,
            );
        }
        self.has_response.store(true, Relaxed);
        if auth::is_denied_response(&response) {
            self.record_denial(AdminError::refused(address, response.clone()));
        }
        Ok(response)
    }

    pub(crate) fn record_denial(&self, denial: AdminError) {
        self.denial.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(denial);
    }

    /// Takes the first denial since the last call. The caller must report it if it matters.
    pub(crate) fn take_denial(&self) -> Option<AdminError> {
        self.denial.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Fails if a request was denied. For commands whose empty output would look like an idle cluster.
    pub(crate) fn fail_on_denial(&self) -> Result<(), AdminError> {
        self.take_denial().map_or(Ok(()), Err)
    }

    pub(crate) fn warn_of_denial(&self) {
        if let Some(denial) = self.take_denial() {
            crate::warn(&format!("the result may be incomplete: {denial}{}", self.denial_advice()));
        }
    }

    /// A suffix for a denial message that says which credentials were used.
    pub(crate) fn denial_advice(&self) -> String {
        if !self.has_credentials() {
            return " (mqadmin found no credentials in conf/tools.yml under ROCKETMQ_HOME)".to_owned();
        }
        let origin = |file: &PathBuf| format!(" (mqadmin took its credentials from {})", file.display());
        self.credentials_file.as_ref().map(origin).unwrap_or_default()
    }

    /// Sends a request, and decodes the response body.
    pub async fn fetch_body<B: Body>(
        &self,
        address: &str,
        command: RemotingCommand,
    ) -> Result<B, AdminError> {
        read_body(address, &self.call(address, command).await?)
    }

    /// Sends a request, and decodes the response header.
    pub async fn fetch_header<H: Header>(
        &self,
        address: &str,
        command: RemotingCommand,
    ) -> Result<H, AdminError> {
        let response = self.call(address, command).await?;
        response.header().map_err(|source| AdminError::Header { peer: address.to_owned(), source })
    }

    /// Tries the name servers in order until one responds.
    pub async fn call_name_server(&self, command: RemotingCommand) -> Result<RemotingCommand, AdminError> {
        let (address, response) = self.call_name_server_allowing_error_code(command).await?;
        ensure_success(address, response)
    }

    async fn call_name_server_allowing_error_code(
        &self,
        command: RemotingCommand,
    ) -> Result<(&str, RemotingCommand), AdminError> {
        let mut last = AdminError::NoNameServer;
        for address in self.name_servers()? {
            match self.call_allowing_error_code(address, command.clone()).await {
                Ok(response) => return Ok((address, response)),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Queries the name servers, and decodes the response body.
    pub async fn fetch_name_server_body<B: Body>(&self, command: RemotingCommand) -> Result<B, AdminError> {
        read_body("the name server", &self.call_name_server(command).await?)
    }

    /// The route of a topic. Records its absent broker names, even if no route remains.
    pub async fn route(&self, topic: &str) -> Result<TopicRouteData, AdminError> {
        let (address, response) = self.route_response(topic).await?;
        self.absent_brokers.record_down(parse_lost_brokers(&response).into_keys());
        let route: TopicRouteData = read_body("the name server", &ensure_success(address, response)?)?;
        self.absent_brokers.record_addresses(&route.broker_datas);
        Ok(route)
    }

    /// Like [`Self::route`], but records no absent names: the caller retries until its brokers respond.
    pub(crate) async fn route_ignoring_absent(&self, topic: &str) -> Result<TopicRouteData, AdminError> {
        let route: TopicRouteData = self.fetch_name_server_body(route_request(topic)).await?;
        self.absent_brokers.record_addresses(&route.broker_datas);
        Ok(route)
    }

    /// The broker names that are down, and had this topic.
    pub(crate) async fn lost_brokers_with_topic(
        &self,
        topic: &str,
    ) -> Result<BTreeMap<String, LostBroker>, AdminError> {
        Ok(parse_lost_brokers(&self.route_response(topic).await?.1))
    }

    async fn route_response(&self, topic: &str) -> Result<(&str, RemotingCommand), AdminError> {
        self.call_name_server_allowing_error_code(route_request(topic).with_ext(LOST_BROKERS, "true")).await
    }

    /// The route for mapping keys to queues. For an ordered topic, it includes the write queues of broker names that
    /// are down.
    pub async fn route_with_down_queues(&self, topic: &str) -> Result<TopicRouteData, AdminError> {
        let response = self.call_name_server(route_request(topic).with_ext(DOWN_BROKERS, "true")).await?;
        let mut route: TopicRouteData = read_body("the name server", &response)?;
        let down = response.ext_fields.get(DOWN_BROKERS).unwrap_or_default();
        for (name, queues) in down.split(';').filter_map(|part| part.split_once(':')) {
            route.queue_datas.retain(|listed| listed.broker_name != name);
            route.queue_datas.push(QueueData {
                broker_name: name.to_owned(),
                write_queue_nums: queues.parse().unwrap_or(0),
                perm: perm::WRITE,
                ..QueueData::default()
            });
        }
        Ok(route)
    }

    /// The address of each broker that has a topic, by broker name: the master's, or a slave's if it has no master.
    pub async fn brokers_of_topic(&self, topic: &str) -> Result<BTreeMap<String, String>, AdminError> {
        Ok(broker_addresses(&self.route(topic).await?))
    }

    /// All clusters and brokers. Records the absent broker names.
    pub async fn cluster_info(&self) -> Result<ClusterInfo, AdminError> {
        Ok(self.cluster_info_with_lost_names(None).await?.0)
    }

    /// The brokers of one cluster or of all, and the broker names that are down.
    pub(crate) async fn cluster_info_with_lost_names(
        &self,
        cluster: Option<&str>,
    ) -> Result<(ClusterInfo, Vec<String>), AdminError> {
        let response = self.call_name_server(lost_brokers_request()).await?;
        let mut lost = parse_lost_brokers(&response);
        lost.retain(|_, lost| {
            cluster.is_none_or(|cluster| lost.cluster == cluster || lost.cluster.is_empty())
        });
        self.absent_brokers.record_down(lost.keys().cloned());
        let mut info: ClusterInfo = read_body("the name server", &response)?;
        if let Some(cluster) = cluster {
            let brokers = cluster_brokers(&info, cluster)?.into_iter();
            info.broker_addr_table = brokers.map(|broker| (broker.broker_name.clone(), broker)).collect();
        }
        self.absent_brokers.record_addresses(info.broker_addr_table.values());
        Ok((info, lost.into_keys().collect()))
    }

    /// The registered brokers, for looking up a single one. Records no absent names.
    pub(crate) async fn registered_brokers(&self) -> Result<BTreeMap<String, BrokerData>, AdminError> {
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterInfo);
        Ok(self.fetch_name_server_body::<ClusterInfo>(request).await?.broker_addr_table)
    }

    /// The broker names that went down without being drained. They are in no route and no cluster. RocketMQ's name server knows none.
    pub(crate) async fn lost_brokers(&self) -> Result<BTreeMap<String, LostBroker>, AdminError> {
        Ok(parse_lost_brokers(&self.call_name_server(lost_brokers_request()).await?))
    }

    pub(crate) async fn fetch_settings(&self, address: &str) -> Result<Properties, AdminError> {
        let response = self.call(address, RemotingCommand::request(RequestCode::GetBrokerConfig)).await?;
        Ok(Properties::parse(&String::from_utf8_lossy(&response.body)).unwrap_or_default())
    }

    /// The brokers of a cluster, by name.
    pub async fn cluster(&self, cluster: &str) -> Result<Vec<BrokerData>, AdminError> {
        Ok(self
            .cluster_info_with_lost_names(Some(cluster))
            .await?
            .0
            .broker_addr_table
            .into_values()
            .collect())
    }

    /// The masters of one cluster, or of all.
    pub async fn masters<'a>(&self, cluster: impl Into<Option<&'a str>>) -> Result<Vec<String>, AdminError> {
        let brokers = self.cluster_info_with_lost_names(cluster.into()).await?.0.broker_addr_table;
        Ok(brokers.values().filter_map(|broker| self.master_address(broker)).collect())
    }

    /// The master's address. Without a master, records the broker name as absent.
    pub(crate) fn master_address(&self, broker: &BrokerData) -> Option<String> {
        let master = broker.broker_addrs.get(&MASTER_ID).cloned();
        self.absent_brokers.record_down(master.is_none().then(|| broker.broker_name.clone()));
        master
    }

    /// Every broker process of one cluster or of all, masters before their slaves.
    pub async fn replicas<'a>(&self, cluster: impl Into<Option<&'a str>>) -> Result<Vec<String>, AdminError> {
        let brokers = self.cluster_info_with_lost_names(cluster.into()).await?.0.broker_addr_table;
        Ok(brokers.into_values().flat_map(|broker| broker.broker_addrs.into_values()).collect())
    }

    /// The address for a broker name: the master's, or a slave's if it has no master.
    pub async fn address_of_broker(&self, broker: &str) -> Result<String, AdminError> {
        let found = self.registered_brokers().await?.get(broker).and_then(preferred_address);
        found.ok_or_else(|| AdminError::BrokerUnknown { broker: broker.to_owned() })
    }

    /// The name of the broker with this address.
    pub async fn broker_name_of_address(&self, address: &str) -> Result<String, AdminError> {
        let has_address = |broker: &BrokerData| broker.broker_addrs.values().any(|known| known == address);
        let found =
            self.registered_brokers().await?.into_values().find(has_address).map(|broker| broker.broker_name);
        found.ok_or_else(|| AdminError::BrokerUnknown { broker: address.to_owned() })
    }
}

async fn resolve_servers(resolver: Resolver<'_>, addresses: &[String]) -> Vec<String> {
    resolver.await_first_lookups(addresses).await;
    let mut all = Vec::new();
    for address in addresses {
        let servers = resolver.server_addresses(address).await;
        all.extend(if servers.len() > 1 { servers } else { vec![address.clone()] });
    }
    all
}

/// The name server request for all brokers, including the names that are down.
pub(crate) fn lost_brokers_request() -> RemotingCommand {
    RemotingCommand::request(RequestCode::GetBrokerClusterInfo).with_ext(LOST_BROKERS, "true")
}

pub(crate) fn parse_lost_brokers(response: &RemotingCommand) -> BTreeMap<String, LostBroker> {
    response.ext_fields.get(LOST_BROKERS).and_then(|lost| serde_json::from_str(lost).ok()).unwrap_or_default()
}

/// The Raft status of the replicas that cannot serve yet, from the response to [`lost_brokers_request`].
pub(crate) fn parse_waiting_replicas(response: &RemotingCommand) -> Vec<GroupView> {
    let reports = response
        .ext_fields
        .get(WAITING_REPLICAS)
        .and_then(|all| serde_json::from_str::<Vec<String>>(all).ok());
    reports.iter().flatten().filter_map(|report| serde_json::from_str(report).ok()).collect()
}

/// The credentials in a `tools.yml`, if the file exists.
pub(crate) fn read_credentials(path: &Path) -> Option<Credentials> {
    // Continue unsigned. If a server then denies the request, this line explains why.
    let report_error = |error: &dyn Display| {
        crate::print_stderr(&format!("{} is ignored: {error}\n", path.display()));
        None
    };
    match std::fs::read(path) {
        Ok(bytes) => Credentials::from_tools_file(bytes).unwrap_or_else(|error| report_error(&error)),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => report_error(&error),
    }
}

fn ensure_success(peer: &str, response: RemotingCommand) -> Result<RemotingCommand, AdminError> {
    if response.code == ResponseCode::Success.number() {
        Ok(response)
    } else {
        Err(AdminError::refused(peer, response))
    }
}

/// Decodes a response body.
pub fn read_body<B: Body>(peer: &str, response: &RemotingCommand) -> Result<B, AdminError> {
    B::decode(&response.body).map_err(|source| AdminError::Body { peer: peer.to_owned(), source })
}

/// The address of each broker in a route: the master's, or a slave's if it has no master.
pub fn broker_addresses(route: &TopicRouteData) -> BTreeMap<String, String> {
    let entry = |broker: &BrokerData| Some((broker.broker_name.clone(), preferred_address(broker)?));
    route.broker_datas.iter().filter_map(entry).collect()
}

/// The master's address, or else that of the slave with the lowest id.
pub(crate) fn preferred_address(broker: &BrokerData) -> Option<String> {
    broker.broker_addrs.get(&MASTER_ID).or_else(|| broker.broker_addrs.values().next()).cloned()
}

fn cluster_brokers(info: &ClusterInfo, cluster: &str) -> Result<Vec<BrokerData>, AdminError> {
    match info.cluster_addr_table.get(cluster) {
        Some(names) => {
            Ok(names.iter().filter_map(|name| info.broker_addr_table.get(name).cloned()).collect())
        }
        None => Err(AdminError::ClusterUnknown {
            cluster: cluster.to_owned(),
            known: info.cluster_addr_table.keys().map(String::as_str).collect::<Vec<_>>().join(", "),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_name_of_several_servers_is_replaced_by_their_addresses() {
        let network = net::MemoryNetwork::new(1);
        let hosts = [1, 2, 3].map(|number| std::net::IpAddr::from([10, 0, 0, number]));
        network.set_dns_record("one", &hosts[..1]);
        network.set_dns_record("two", &hosts[1..]);
        let servers =
            resolve_servers(Resolver::Memory(&network, hosts[0]), &addresses("one:1;two:2;none:3")).await;
        assert_eq!(servers, ["one:1", "10.0.0.2:2", "10.0.0.3:2", "none:3"]);
    }

    #[test]
    fn tools_sign_with_a_file_that_any_editor_saved() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let text = "accessKey: rocketmq2\r\nsecretKey: 12345678\r\n";
        let utf16 = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        // The comment is in GBK.
        let commented = [b"# \xb9\xdc\xc0\xed\xd4\xb1\n", text.as_bytes()].concat();
        for file in [text.into(), format!("\u{feff}{text}").into_bytes(), utf16, commented] {
            std::fs::write(&path, &file).unwrap();
            let credentials = read_credentials(&path).unwrap();
            assert_eq!(credentials.access_key(), "rocketmq2", "{:?}", String::from_utf8_lossy(&file));
        }
    }

    #[test]
    fn name_servers_are_separated_by_semicolons() {
        assert_eq!(addresses(" a:1; b:2 ;;"), ["a:1", "b:2"]);
        assert!(addresses("").is_empty());
    }

    #[test]
    fn the_error_for_an_unknown_cluster_lists_those_that_exist() {
        let info = ClusterInfo {
            cluster_addr_table: [("C1".to_owned(), ["b".to_owned()].into())].into(),
            ..ClusterInfo::default()
        };
        let error = cluster_brokers(&info, "C2").unwrap_err();
        assert_eq!(error.to_string(), "cluster C2 is unknown to the name server; known: C1");
    }

    #[test]
    fn a_broker_without_master_is_reached_through_its_first_slave() {
        let mut broker = BrokerData { broker_name: "b".to_owned(), ..BrokerData::default() };
        broker.broker_addrs.insert(2, "two".to_owned());
        broker.broker_addrs.insert(1, "one".to_owned());
        assert_eq!(preferred_address(&broker).as_deref(), Some("one"));
        broker.broker_addrs.insert(MASTER_ID, "zero".to_owned());
        assert_eq!(preferred_address(&broker).as_deref(), Some("zero"));
    }
}
