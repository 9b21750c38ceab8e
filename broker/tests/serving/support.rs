//! Test helpers: a broker on a free port, a remoting client, and mock name servers.

use broker::{Broker, BrokerError, Config, StartParams};
use bytes::Bytes;
use daemon::Properties;
use net::Network;
use parking_lot::Mutex;
use protocol::body::{Body, ConsumerData, HeartbeatData, ProducerData, SubscriptionData};
use protocol::header::{
    PullMessageRequestHeader, PullMessageResponseHeader, QueryConsumerOffsetRequestHeader,
    QueryConsumerOffsetResponseHeader, RegisterBrokerRequestHeader, RegisterBrokerResponseHeader,
    ResetOffsetRequestHeader, SendMessageRequestHeader, SendMessageResponseHeader,
    UpdateConsumerOffsetRequestHeader,
};
use protocol::message::MessageView;
use protocol::{Header, RemotingCommand, RequestCode, ResponseCode, Text, sys_flag};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use remoting::{ClientConfig, Connection, Handler, RemotingClient, Server, ServerConfig};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

/// Longer than any step takes, unless it hangs.
pub const WAIT_MAX: Duration = Duration::from_secs(30);

pub struct TestBroker {
    pub broker: Broker,
    pub directory: Arc<TempDir>,
    pub address: String,
    /// The network of its clients.
    network: Network,
    _keep_on_panic: KeepDirOnPanic,
}

/// Keeps a directory when a test panics: a broker that loses its files exits the process before the test can report its
/// failure.
struct KeepDirOnPanic(Arc<TempDir>);

impl Drop for KeepDirOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::mem::forget(Arc::clone(&self.0));
        }
    }
}

/// The configuration of a test's broker, with these keys added.
pub fn properties(directory: &TempDir, extra: &[(&str, &str)]) -> Properties {
    let mut properties = Properties::new();
    properties.insert("storePathRootDir", directory.path().join("store").display().to_string());
    properties.insert("bindAddress", "127.0.0.1");
    properties.insert("listenPort", "0");
    properties.insert("brokerName", "broker-a");
    properties.insert("mappedFileSizeCommitLog", (16 << 20).to_string());
    // The result of a test does not depend on the free space of the machine's disk.
    properties.insert("diskSpaceCleanForciblyRatio", "99");
    properties.insert("diskSpaceWarningLevelRatio", "99");
    for (key, value) in extra {
        properties.insert(*key, *value);
    }
    properties
}

/// The configuration of a name server that serves the other hosts of a simulated network.
pub fn open_name_server_config() -> namesrv::Config {
    let mut config = namesrv::Config::default();
    config.guard.open_to_all = true;
    config
}

/// Starts a broker in this directory, which others may use as well.
pub async fn try_start_in(
    directory: &Arc<TempDir>,
    extra: &[(&str, &str)],
) -> Result<TestBroker, BrokerError> {
    let (config, bound) = Config::parse(&properties(directory, extra))?;
    assert!(bound.unknown.is_empty(), "{:?}", bound.unknown);
    let broker = Broker::start(StartParams::new(config)).await?;
    let address = broker.local_addr().to_string();
    Ok(TestBroker::new(broker, directory, address, Network::Tcp))
}

pub async fn start_in(directory: &Arc<TempDir>, extra: &[(&str, &str)]) -> TestBroker {
    try_start_in(directory, extra).await.expect("the broker starts")
}

/// Starts a broker in a directory of its own.
pub async fn start(extra: &[(&str, &str)]) -> TestBroker {
    start_in(&Arc::new(TempDir::new().expect("a directory")), extra).await
}

impl TestBroker {
    pub fn new(broker: Broker, directory: &Arc<TempDir>, address: String, network: Network) -> Self {
        let directory = Arc::clone(directory);
        let keep_on_panic = KeepDirOnPanic(Arc::clone(&directory));
        Self { broker, directory, address, network, _keep_on_panic: keep_on_panic }
    }

    pub fn client(&self) -> Client {
        Client::with_network(self.network.clone(), &self.address)
    }

    pub async fn stop(self) -> Arc<TempDir> {
        stop(self.broker).await;
        self.directory
    }
}

/// Stops a broker and asserts that its store is freed. Leaked stores would exhaust a laptop's memory.
pub async fn stop(broker: Broker) {
    let store = Arc::downgrade(&broker.parts().store);
    broker.stop().await.expect("the broker stops cleanly");
    // Let the broker's last tasks end.
    tokio::task::yield_now().await;
    wait_until("the store of the stopped broker is freed", || store.strong_count() == 0).await;
}

/// Records the requests that the broker sends to a client, and responds with success.
#[derive(Debug, Default)]
pub struct PushRecorder {
    requests: Mutex<Vec<RemotingCommand>>,
    response_body: Mutex<Bytes>,
}

impl Handler for PushRecorder {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..) {
            if !request.is_oneway() {
                let response = RemotingCommand::response(ResponseCode::Success);
                connection.send(response.with_body(self.response_body.lock().clone()).answers(&request));
            }
            self.requests.lock().push(request);
        }
    }
}

pub fn commit_request(group: &str, topic: &str, queue_id: i32, commit_offset: i64) -> RemotingCommand {
    let header = UpdateConsumerOffsetRequestHeader {
        consumer_group: group.into(),
        topic: topic.into(),
        queue_id,
        commit_offset,
    };
    RemotingCommand::request_with(RequestCode::UpdateConsumerOffset, &header)
}

/// One client process.
pub struct Client {
    remoting: RemotingClient,
    pub recorder: Arc<PushRecorder>,
    address: String,
}

impl Client {
    pub fn new(address: &str) -> Self {
        Self::with_network(Network::Tcp, address)
    }

    pub fn with_network(network: Network, address: &str) -> Self {
        Self::with_config(network, address, ClientConfig::default())
    }

    /// A client that signs its requests.
    pub fn signed(address: &str, user: &str, password: &str) -> Self {
        Self::signed_on(Network::Tcp, address, user, password)
    }

    /// A client on this network that signs its requests.
    pub fn signed_on(network: Network, address: &str, user: &str, password: &str) -> Self {
        let credentials = Some(auth::Credentials::new(user, password));
        Self::with_config(network, address, ClientConfig { credentials, ..ClientConfig::default() })
    }

    fn with_config(network: Network, address: &str, config: ClientConfig) -> Self {
        let recorder = Arc::new(PushRecorder::default());
        let remoting = RemotingClient::new(config, network, Arc::clone(&recorder) as Arc<dyn Handler>);
        Self { remoting, recorder, address: address.to_owned() }
    }

    pub async fn call(&self, command: RemotingCommand) -> RemotingCommand {
        self.remoting.call(&self.address, command, WAIT_MAX).await.expect("an answer")
    }

    pub async fn call_with<H: Header>(&self, code: RequestCode, header: &H) -> RemotingCommand {
        self.call(RemotingCommand::request_with(code, header)).await
    }

    /// Commits an offset and returns the response code.
    pub async fn commit(&self, group: &str, topic: &str, queue_id: i32, offset: i64) -> i32 {
        self.call(commit_request(group, topic, queue_id, offset)).await.code
    }

    /// The response code, and the group's offset in queue 0 of a topic.
    pub async fn query_offset(
        &self,
        group: &str,
        topic: &str,
        set_zero_if_not_found: Option<bool>,
    ) -> (i32, Option<i64>) {
        let header = QueryConsumerOffsetRequestHeader {
            consumer_group: group.into(),
            topic: topic.into(),
            queue_id: 0,
            set_zero_if_not_found,
        };
        let response = self.call_with(RequestCode::QueryConsumerOffset, &header).await;
        (
            response.code,
            response.header::<QueryConsumerOffsetResponseHeader>().ok().map(|header| header.offset),
        )
    }

    pub async fn oneway(&self, command: RemotingCommand) {
        self.remoting.oneway(&self.address, command).await.expect("sent");
    }

    pub async fn connection(&self) -> Arc<Connection> {
        self.remoting.connect(&self.address).await.expect("connected")
    }

    pub fn set_response_body(&self, body: Bytes) {
        *self.recorder.response_body.lock() = body;
    }

    /// All requests with this code that the broker sent.
    pub fn pushed_requests(&self, code: RequestCode) -> Vec<RemotingCommand> {
        self.recorder.requests.lock().iter().filter(|request| code == request.code).cloned().collect()
    }

    /// The first request with this code that the broker sent.
    pub fn first_push(&self, code: RequestCode) -> RemotingCommand {
        let requests = self.recorder.requests.lock();
        requests.iter().find(|request| code == request.code).expect("it was pushed").clone()
    }

    pub fn push_count(&self, code: RequestCode) -> usize {
        self.recorder.requests.lock().iter().filter(|request| code == request.code).count()
    }

    /// Sends a message and asserts success.
    pub async fn send(&self, topic: &str, queue: i32, body: &str, properties: &str) -> SendResult {
        let response = self.call(send_request(topic, queue, body, properties)).await;
        assert_eq!(response.code, 0, "{:?}", response.remark);
        parse_send_result(&response)
    }

    /// Pulls without waiting.
    pub async fn pull(&self, group: &str, topic: &str, queue: i32, offset: i64) -> PullResult {
        self.pull_with(&pull_header(group, topic, queue, offset)).await
    }

    pub async fn pull_with(&self, header: &PullMessageRequestHeader) -> PullResult {
        parse_pull_result(&self.call_with(RequestCode::PullMessage, header).await)
    }

    /// Pulls until there is a message.
    pub async fn pull_until_found(&self, group: &str, topic: &str, queue: i32, offset: i64) -> PullResult {
        let header = PullMessageRequestHeader {
            sys_flag: sys_flag::pull::SUBSCRIPTION | sys_flag::pull::SUSPEND,
            suspend_timeout_millis: 5_000,
            ..pull_header(group, topic, queue, offset)
        };
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let found = self.pull_with(&header).await;
            if found.code == 0 {
                return found;
            }
            assert!(Instant::now() < deadline, "nothing arrived in {topic}: {found:?}");
        }
    }

    pub async fn heartbeat(&self, data: &HeartbeatData) {
        let response =
            self.call(RemotingCommand::request(RequestCode::HeartBeat).with_body(data.encode())).await;
        assert_eq!(response.code, 0, "{:?}", response.remark);
    }

    pub async fn register_consumer(&self, client_id: &str, group: &str, topic: &str, expression: &str) {
        self.heartbeat(&consumer_heartbeat(client_id, group, topic, expression, 1)).await;
    }
}

pub fn send_header(topic: &str, queue: i32, properties: &str) -> SendMessageRequestHeader {
    SendMessageRequestHeader {
        producer_group: "PG".into(),
        topic: topic.into(),
        default_topic: "TBW102".into(),
        default_topic_queue_nums: 4,
        queue_id: queue,
        born_timestamp: 1_700_000_000_000,
        properties: (!properties.is_empty()).then(|| Text::from(properties)),
        ..SendMessageRequestHeader::default()
    }
}

pub fn send_request(topic: &str, queue: i32, body: &str, properties: &str) -> RemotingCommand {
    let header = send_header(topic, queue, properties);
    RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(body.to_owned())
}

/// The response to a send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SendResult {
    pub id: String,
    pub queue: i32,
    pub offset: i64,
    pub transaction_id: Option<String>,
}

pub fn parse_send_result(response: &RemotingCommand) -> SendResult {
    let header: SendMessageResponseHeader = response.header().expect("the header of a send's answer");
    assert_eq!(response.ext_fields.get("MSG_REGION"), Some("DefaultRegion"));
    assert_eq!(response.ext_fields.get("TRACE_ON"), Some("true"));
    SendResult {
        id: header.msg_id.into(),
        queue: header.queue_id,
        offset: header.queue_offset,
        transaction_id: header.transaction_id.map(String::from),
    }
}

/// Resets all queues to their earliest offset.
pub fn reset_header(group: &str, topic: &str) -> ResetOffsetRequestHeader {
    ResetOffsetRequestHeader {
        group: group.into(),
        topic: topic.into(),
        queue_id: -1,
        offset: None,
        timestamp: 0,
        is_force: true,
    }
}

pub fn pull_header(group: &str, topic: &str, queue: i32, offset: i64) -> PullMessageRequestHeader {
    PullMessageRequestHeader {
        consumer_group: group.into(),
        topic: topic.into(),
        queue_id: queue,
        queue_offset: offset,
        max_msg_nums: 32,
        sys_flag: sys_flag::pull::SUBSCRIPTION,
        subscription: Some("*".into()),
        ..PullMessageRequestHeader::default()
    }
}

/// The response to a pull.
#[derive(Debug, Clone)]
pub struct PullResult {
    pub code: i32,
    pub remark: String,
    pub next: i64,
    pub min: i64,
    pub max: i64,
    pub suggested_broker_id: i64,
    pub messages: Vec<Message>,
}

#[derive(Debug, Clone)]
pub struct Message {
    pub topic: String,
    pub body: String,
    pub physical_offset: u64,
    pub reconsume_times: i32,
    pub properties: String,
}

impl Message {
    pub fn property(&self, name: &str) -> Option<&str> {
        protocol::properties::get(&self.properties, name)
    }
}

impl PullResult {
    pub fn bodies(&self) -> Vec<&str> {
        self.messages.iter().map(|message| message.body.as_str()).collect()
    }
}

pub fn parse_pull_result(response: &RemotingCommand) -> PullResult {
    let remark = response.remark.clone().unwrap_or_default();
    let offsets: Option<PullMessageResponseHeader> = response.header().ok();
    if [0, 19, 20, 21].contains(&response.code) {
        assert!(offsets.is_some(), "all four offsets travel with code {}", response.code);
    }
    let offsets = offsets.unwrap_or_default();
    let messages = parse_messages(&response.body);
    PullResult {
        code: response.code,
        remark,
        next: offsets.next_begin_offset,
        min: offsets.min_offset,
        max: offsets.max_offset,
        suggested_broker_id: offsets.suggest_which_broker_id,
        messages,
    }
}

pub fn parse_messages(body: &[u8]) -> Vec<Message> {
    let read = |view: MessageView<'_>| {
        view.verify_crc().expect("the body is what its checksum says");
        Message {
            topic: view.topic.to_owned(),
            body: String::from_utf8_lossy(view.body).into_owned(),
            physical_offset: view.physical_offset,
            reconsume_times: view.reconsume_times,
            properties: view.properties.to_owned(),
        }
    };
    MessageView::iter(body).map(|view| read(view.expect("whole records"))).collect()
}

pub fn consumer_heartbeat(
    client_id: &str,
    group: &str,
    topic: &str,
    expression: &str,
    version: i64,
) -> HeartbeatData {
    let subscription = SubscriptionData::of_tags(topic, expression, version).expect("a tag expression");
    let retry = SubscriptionData::of_tags(format!("%RETRY%{group}"), "*", version).expect("all");
    HeartbeatData {
        client_id: client_id.to_owned(),
        consumer_data_set: vec![ConsumerData {
            group_name: group.to_owned(),
            subscription_data_set: vec![subscription, retry],
            ..ConsumerData::default()
        }],
        ..HeartbeatData::default()
    }
}

pub fn producer_heartbeat(client_id: &str, group: &str) -> HeartbeatData {
    HeartbeatData {
        client_id: client_id.to_owned(),
        producer_data_set: vec![ProducerData { group_name: group.to_owned() }],
        ..HeartbeatData::default()
    }
}

/// Waits until an asynchronous condition holds.
pub async fn wait_until_async(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + WAIT_MAX;
    while !condition().await {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until a condition holds.
pub async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_MAX;
    while !condition() {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A name server that only records the requests, except lookups.
#[derive(Debug, Default)]
pub struct RecordingNameServer {
    pub requests: Mutex<Vec<RemotingCommand>>,
    /// Whether it advertises support for incremental registrations.
    pub supports_incremental: AtomicBool,
}

/// A name server that gives slaves the address of their master.
#[derive(Debug, Default)]
pub struct PairingNameServer {
    master: Mutex<RegisterBrokerResponseHeader>,
}

impl PairingNameServer {
    /// Starts the server and returns it with its address.
    pub fn listen() -> (Server, String) {
        let config = ServerConfig {
            drain_max: Duration::from_millis(200),
            ..ServerConfig::new("127.0.0.1:0".parse().expect("an address"))
        };
        let server = Server::bind(config, &Network::Tcp, Arc::new(Self::default()) as Arc<dyn Handler>)
            .expect("a port");
        let address = server.local_addr().to_string();
        (server, address)
    }
}

impl Handler for PairingNameServer {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..) {
            let mut response = RemotingCommand::response(ResponseCode::Success);
            if RequestCode::RegisterBroker == request.code {
                let broker: RegisterBrokerRequestHeader = request.header().expect("a header");
                let mut master = self.master.lock();
                if broker.broker_id == 0 {
                    master.master_addr = Some(broker.broker_addr);
                    master.ha_server_addr = Some(broker.ha_server_addr);
                } else {
                    response = response.with_header(&*master);
                }
            }
            connection.send(response.answers(&request));
        }
    }
}

impl RecordingNameServer {
    /// Starts the server on TCP. Also returns its bound address.
    pub fn listen(address: &str) -> (Arc<Self>, Server, String) {
        Self::listen_on(&Network::Tcp, address)
    }

    /// Starts the server on this network. Also returns its bound address.
    pub fn listen_on(network: &Network, address: &str) -> (Arc<Self>, Server, String) {
        let this = Arc::new(Self::default());
        let config = ServerConfig {
            drain_max: Duration::from_millis(200),
            ..ServerConfig::new(address.parse().expect("an address"))
        };
        let server = Server::bind(config, network, Arc::clone(&this) as Arc<dyn Handler>).expect("a port");
        let local_address = server.local_addr().to_string();
        (this, server, local_address)
    }

    pub fn count(&self, code: RequestCode) -> usize {
        self.requests.lock().iter().filter(|request| code == request.code).count()
    }

    /// Whether the last registration names this topic.
    pub fn has_topic(&self, topic: &str) -> bool {
        let requests = self.requests.lock();
        let last = requests.iter().rev().find(|request| RequestCode::RegisterBroker == request.code);
        last.is_some_and(|request| {
            let body = protocol::body::RegisterBrokerBody::decode(&request.body).expect("a register body");
            body.topic_config_serialize_wrapper.topic_config_table.contains_key(topic)
        })
    }
}

impl Handler for RecordingNameServer {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..) {
            let mut response = RemotingCommand::response(ResponseCode::Success).answers(&request);
            if self.supports_incremental.load(Ordering::Relaxed) {
                response.ext_fields.insert(protocol::trireme_fields::SUPPORTS_INCREMENTAL, "true");
            }
            let lookups = [RequestCode::GetRouteInfoByTopic, RequestCode::GetBrokerClusterInfo];
            if lookups.iter().all(|code| *code != request.code) {
                self.requests.lock().push(request);
            }
            connection.send(response);
        }
    }
}

/// Creates a CA and a broker certificate in this directory, and returns the config keys that name them.
pub fn member_tls_keys(directory: &TempDir) -> Vec<(&'static str, &'static str)> {
    let mut params = CertificateParams::new([]).expect("parameters");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let (key, member_key) = (KeyPair::generate().expect("a key"), KeyPair::generate().expect("a key"));
    let authority = params.self_signed(&key).expect("signed").pem();
    let issuer = Issuer::new(params, key);
    let signed =
        CertificateParams::new(["broker".to_owned()]).expect("parameters").signed_by(&member_key, &issuer);
    // Leak the paths, because the config keys are `'static`.
    let put = |name: &str, text: String| -> &'static str {
        let path = directory.path().join(name);
        std::fs::write(&path, text).expect("written");
        path.display().to_string().leak()
    };
    vec![
        ("tls.test.mode.enable", "false"),
        ("tls.server.certPath", put("server.pem", signed.expect("signed").pem())),
        ("tls.server.keyPath", put("server.key", member_key.serialize_pem())),
        ("tls.replication.trustCertPath", put("ca.pem", authority)),
    ]
}

/// Sends these bytes without TLS, and returns everything received until the connection closes.
pub async fn plaintext_response(network: &Network, address: &str, bytes: &[u8]) -> Vec<u8> {
    let (mut reader, mut writer) = network.connect(address).await.expect("connected").into_split();
    writer.write_all(bytes).await.expect("sent");
    let mut response = Vec::new();
    let read = tokio::time::timeout(WAIT_MAX, reader.read_to_end(&mut response));
    // The port may also reset the connection.
    let _ = read.await.expect("the port closes the connection");
    response
}
