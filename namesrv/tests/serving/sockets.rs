//! A name server as brokers, clients and tools see it: through real sockets.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use auth::Credentials;
use daemon::Properties;
use disk::RealDisk;
use namesrv::{Config, NameServer, NamesrvError, RAFT_GROUP};
use net::{ClientTls, Network, Tls};
use protocol::body::{
    Body, DataVersion, RegisterBrokerBody, TopicConfig, TopicConfigSerializeWrapper, TopicRouteData,
};
use protocol::header::{
    GetRouteInfoRequestHeader, PutKVConfigRequestHeader, RegisterBrokerRequestHeader,
    UnRegisterBrokerRequestHeader,
};
use protocol::json::Json;
use protocol::message::body_crc;
use protocol::{Bytes, RemotingCommand, RequestCode, ResponseCode};
use remoting::{ClientConfig, Connection, DiscardingHandler, Handler, RemotingClient, Server, ServerConfig};
use runtime::Runtime;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

/// Far longer than anything here takes; reached only when something is broken.
const TIMEOUT: Duration = Duration::from_secs(100);

const ROUTE_BARE: &str = r#"{"brokerDatas":[{"brokerAddrs":{0:"10.0.0.1:10911",1:"10.0.0.2:10911"},"brokerName":"broker-a","cluster":"DefaultCluster","enableActingMaster":false}],"filterServerTable":{},"queueDatas":[{"brokerName":"broker-a","perm":6,"readQueueNums":8,"topicSysFlag":0,"writeQueueNums":8}]}"#;

fn start(config: Config) -> Result<NameServer, NamesrvError> {
    NameServer::start(config, &Runtime::system(), &Network::Tcp, Arc::new(RealDisk))
}

struct TestServer {
    directory: TempDir,
    server: NameServer,
}

impl TestServer {
    async fn new() -> Self {
        Self::with("").await
    }

    async fn with(extra: &str) -> Self {
        Self::at(tempfile::tempdir().unwrap(), extra).await
    }

    async fn at(directory: TempDir, extra: &str) -> Self {
        let server = start(config(directory.path(), extra)).unwrap();
        Self { directory, server }
    }

    fn peer(&self) -> TestClient {
        self.peer_with(None)
    }

    /// A peer that signs its requests.
    fn signed(&self, user: &str, password: &str) -> TestClient {
        self.peer_with(Some(Credentials::new(user, password)))
    }

    fn peer_with(&self, credentials: Option<Credentials>) -> TestClient {
        let config = ClientConfig { credentials, ..ClientConfig::default() };
        TestClient {
            client: RemotingClient::new(config, Network::Tcp, Arc::new(DiscardingHandler)),
            address: self.server.local_addr().to_string(),
        }
    }
}

fn config(directory: &Path, extra: &str) -> Config {
    let mut config = Config::default();
    let text = format!(
        "bindAddress=127.0.0.1\nlistenPort=0\nkvConfigPath={0}/kv/kvConfig.json\nconfigStorePath={0}/namesrv.conf\n{extra}",
        directory.display()
    );
    let bound = config.update(&Properties::parse(&text).unwrap()).unwrap();
    assert!(bound.unknown.is_empty(), "{bound:?}");
    config
}

/// A peer with one connection.
struct TestClient {
    client: RemotingClient,
    address: String,
}

impl TestClient {
    async fn call(&self, command: RemotingCommand) -> RemotingCommand {
        self.client.call(&self.address, command, TIMEOUT).await.unwrap()
    }

    async fn request(
        &self,
        code: RequestCode,
        fields: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> RemotingCommand {
        let request = RemotingCommand::request(code).with_body(body);
        self.call(fields.iter().fold(request, |request, (key, value)| request.with_ext(key, value))).await
    }

    async fn register(&self, command: RemotingCommand) {
        let response = self.call(command).await;
        assert_eq!(response.code, ResponseCode::Success, "{:?}", response.remark);
    }

    async fn route(&self, topic: &str, version: i32) -> RemotingCommand {
        let header = GetRouteInfoRequestHeader { topic: topic.into(), accept_standard_json_only: None };
        let mut request = RemotingCommand::request_with(RequestCode::GetRouteInfoByTopic, &header);
        request.version = version;
        self.call(request).await
    }

    /// Ids of the route's first broker; none when there is no route.
    async fn ids(&self, topic: &str) -> Vec<i64> {
        let response = self.route(topic, 479).await;
        if response.code == ResponseCode::TopicNotExist {
            return Vec::new();
        }
        let route = TopicRouteData::decode(&response.body).unwrap();
        route.broker_datas[0].broker_addrs.keys().copied().collect()
    }

    async fn wait_for_ids(&self, topic: &str, expected: &[i64]) {
        let deadline = Instant::now() + TIMEOUT;
        while self.ids(topic).await != expected {
            assert!(Instant::now() < deadline, "ids of {topic} never became {expected:?}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}

fn body(names: &[&str], version: DataVersion) -> RegisterBrokerBody {
    let mut body = RegisterBrokerBody::default();
    body.topic_config_serialize_wrapper.data_version = version;
    body.topic_config_serialize_wrapper.topic_config_table = topics(names);
    body
}

fn topics(names: &[&str]) -> BTreeMap<String, TopicConfig> {
    names.iter().map(|name| ((*name).to_owned(), TopicConfig::new(*name, 8, 8, 6))).collect()
}

fn version(state_version: i64) -> DataVersion {
    DataVersion { counter: 1, state_version, timestamp: 1_700_000_000_000 }
}

fn header(id: i64, host: u8) -> RegisterBrokerRequestHeader {
    RegisterBrokerRequestHeader {
        broker_name: "broker-a".into(),
        broker_addr: format!("10.0.0.{host}:10911").into(),
        cluster_name: "DefaultCluster".into(),
        ha_server_addr: format!("10.0.0.{host}:10912").into(),
        broker_id: id,
        enable_acting_master: Some(false),
        ..RegisterBrokerRequestHeader::default()
    }
}

fn registration(header: &RegisterBrokerRequestHeader, body: Bytes) -> RemotingCommand {
    let header =
        RegisterBrokerRequestHeader { body_crc32: i32::try_from(body_crc(&body)).unwrap(), ..header.clone() };
    RemotingCommand::request_with(RequestCode::RegisterBroker, &header).with_body(body)
}

fn classic(id: i64, host: u8) -> RemotingCommand {
    registration(&header(id, host), body(&["TopicA", "TBW102"], version(0)).encode())
}

fn raft(id: i64, host: u8, term: i64) -> RemotingCommand {
    registration(&header(id, host), body(&["TopicA", "TBW102"], version(term)).encode())
        .with_ext(RAFT_GROUP, "true")
}

#[tokio::test]
async fn every_client_gets_the_route_in_the_json_that_it_reads() {
    let namesrv = TestServer::new().await;
    let peer = namesrv.peer();
    peer.register(classic(0, 1)).await;
    let slave = peer.call(classic(1, 2)).await;
    assert_eq!(slave.ext_fields.get("masterAddr"), Some("10.0.0.1:10911"));
    assert_eq!(slave.ext_fields.get("haServerAddr"), Some("10.0.0.1:10912"));
    let standard = ROUTE_BARE.replace("{0:", "{\"0\":").replace(",1:", ",\"1\":");
    for _ in 0..2 {
        assert_eq!(peer.route("TopicA", 400).await.body, ROUTE_BARE);
        assert_eq!(peer.route("TopicA", 401).await.body, standard);
    }
    let mut route_query = RemotingCommand::request(RequestCode::GetRouteInfoByTopic)
        .with_ext("topic", "TopicA")
        .with_ext("acceptStandardJsonOnly", "true");
    route_query.version = 121;
    assert_eq!(peer.call(route_query).await.body, standard);
    let cluster = peer.request(RequestCode::GetBrokerClusterInfo, &[], "").await;
    assert_eq!(
        cluster.body,
        r#"{"brokerAddrTable":{"broker-a":{"brokerAddrs":{0:"10.0.0.1:10911",1:"10.0.0.2:10911"},"brokerName":"broker-a","cluster":"DefaultCluster","enableActingMaster":false}},"clusterAddrTable":{"DefaultCluster":["broker-a"]}}"#
    );
    let unknown = peer.route("TopicB", 479).await;
    assert_eq!(unknown.code, ResponseCode::TopicNotExist);
    let remark = unknown.remark.unwrap();
    assert!(remark.starts_with("No topic route info in name server for the topic: TopicB\n"), "{remark}");
}

#[tokio::test]
async fn with_authentication_only_brokers_register_and_only_administrators_write() {
    let namesrv = TestServer::with(
        "authenticationEnabled=true\n\
         innerClientAuthenticationCredentials={\"accessKey\":\"broker\",\"secretKey\":\"broker-secret\"}\n\
         initAuthenticationUser={\"username\":\"admin\",\"password\":\"admin-secret\"}",
    )
    .await;
    let (outsider, broker) = (namesrv.peer(), namesrv.signed("broker", "broker-secret"));
    let (guesser, admin) = (namesrv.signed("broker", "guess"), namesrv.signed("admin", "admin-secret"));
    for intruder in [&outsider, &guesser] {
        assert_eq!(intruder.call(classic(0, 9)).await.code, ResponseCode::NoPermission);
    }
    broker.register(classic(0, 1)).await;
    assert_eq!(outsider.ids("TopicA").await, [0], "routes need no signature");
    let unregistration = UnRegisterBrokerRequestHeader {
        broker_name: "broker-a".into(),
        broker_addr: "10.0.0.1:10911".into(),
        cluster_name: "DefaultCluster".into(),
        broker_id: 0,
    };
    let unregistration = RemotingCommand::request_with(RequestCode::UnregisterBroker, &unregistration);
    assert_eq!(outsider.call(unregistration).await.code, ResponseCode::NoPermission);
    let value = [("namespace", "n"), ("key", "k"), ("value", "v")];
    for (peer, code) in [
        (&outsider, ResponseCode::NoPermission),
        (&broker, ResponseCode::NoPermission),
        (&admin, ResponseCode::Success),
    ] {
        assert_eq!(peer.request(RequestCode::PutKvConfig, &value, "").await.code, code);
    }
    let shown = admin.request(RequestCode::GetNamesrvConfig, &[], "").await;
    assert!(!String::from_utf8_lossy(&shown.body).contains("secret"));
    assert_eq!(outsider.ids("TopicA").await, [0]);
}

#[tokio::test]
async fn a_changed_registration_invalidates_cached_routes() {
    let namesrv = TestServer::new().await;
    let peer = namesrv.peer();
    peer.register(classic(0, 1)).await;
    assert_eq!(peer.ids("TopicA").await, [0]);
    peer.register(classic(1, 2)).await;
    assert_eq!(peer.ids("TopicA").await, [0, 1]);
    let unregistration = UnRegisterBrokerRequestHeader {
        broker_name: "broker-a".into(),
        broker_addr: "10.0.0.2:10911".into(),
        cluster_name: "DefaultCluster".into(),
        broker_id: 1,
    };
    peer.register(RemotingCommand::request_with(RequestCode::UnregisterBroker, &unregistration)).await;
    assert_eq!(peer.ids("TopicA").await, [0]);
}

#[tokio::test]
async fn register_bodies_are_read_compressed_bare_and_absent() {
    let namesrv = TestServer::new().await;
    let peer = namesrv.peer();
    let compressed = RegisterBrokerRequestHeader { compressed: true, ..header(0, 1) };
    let content = body(&["Packed", "TBW102"], version(0)).encode_compressed();
    peer.register(registration(&compressed, content)).await;
    assert_eq!(peer.ids("Packed").await, [0]);

    let bare = TopicConfigSerializeWrapper {
        data_version: version(1),
        topic_config_table: topics(&["Bare", "TBW102"]),
    };
    let mut old = registration(&header(0, 1), bare.encode());
    old.version = 36;
    peer.register(old).await;
    assert_eq!(peer.ids("Bare").await, [0]);

    peer.register(registration(
        &RegisterBrokerRequestHeader { broker_name: "b".into(), ..header(0, 3) },
        Bytes::new(),
    ))
    .await;
    let cluster = peer.request(RequestCode::GetBrokerClusterInfo, &[], "").await;
    assert!(String::from_utf8_lossy(&cluster.body).contains(r#"["b","broker-a"]"#));
}

#[tokio::test]
async fn a_compressed_body_is_detected_without_the_header_flag() {
    let namesrv = TestServer::new().await;
    let peer = namesrv.peer();
    let recorded = Bytes::from_static(include_bytes!("../golden/register-5.3.3-compressed.bin"));
    peer.register(registration(&RegisterBrokerRequestHeader { compressed: false, ..header(0, 1) }, recorded))
        .await;
    let route = TopicRouteData::decode(&peer.route("TBW102", 479).await.body).unwrap();
    assert_eq!((route.queue_datas[0].read_queue_nums, route.queue_datas[0].perm), (8, 7));
    let list = peer.request(RequestCode::GetAllTopicListFromNameServer, &[], "").await;
    assert_eq!(protocol::body::TopicList::decode(&list.body).unwrap().topic_list.len(), 13);
}

#[tokio::test]
async fn a_hundred_thousand_topics_with_long_names_register_in_one_compressed_body() {
    let namesrv = TestServer::new().await;
    let peer = namesrv.peer();
    let names: Vec<String> =
        (0..100_000).map(|number| format!("{}{number:06}", "topic_".repeat(20))).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let content = body(&names, version(0)).encode_compressed();
    let compressed = RegisterBrokerRequestHeader { compressed: true, ..header(0, 1) };
    peer.register(registration(&compressed, content)).await;
    assert_eq!(peer.ids(names[99_999]).await, [0]);
}

#[tokio::test]
async fn a_corrupt_body_is_refused() {
    let namesrv = TestServer::new().await;
    let peer = namesrv.peer();
    let mut corrupt = classic(0, 1);
    corrupt.body = Bytes::from([&corrupt.body[..], b" "].concat());
    let response = peer.call(corrupt).await;
    assert_eq!((response.code, response.remark.as_deref()), (1, Some("crc32 not match")));
    for content in ["{", "[]", "{\"topicConfigSerializeWrapper\":7}"] {
        let response = peer.call(registration(&header(0, 1), Bytes::from(content))).await;
        assert_eq!(response.code, ResponseCode::SystemError, "{content}");
    }
    let packed = RegisterBrokerRequestHeader { compressed: true, ..header(0, 1) };
    assert_eq!(
        peer.call(registration(&packed, Bytes::from("no zlib"))).await.code,
        ResponseCode::SystemError
    );
    let single = registration(&header(0, 1), body(&["Single"], version(0)).encode());
    assert_eq!(peer.call(single).await.remark.as_deref(), Some("register broker failed"));
    assert_eq!(namesrv.server.broker_count(), 0);
}

#[tokio::test]
async fn a_broker_whose_connection_closes_is_removed_at_once() {
    let namesrv = TestServer::new().await;
    let (master, slave, client) = (namesrv.peer(), namesrv.peer(), namesrv.peer());
    master.register(classic(0, 1)).await;
    slave.register(classic(1, 2)).await;
    master.client.stop().await;
    client.wait_for_ids("TopicA", &[1]).await;
    slave.client.stop().await;
    client.wait_for_ids("TopicA", &[]).await;
}

#[tokio::test]
async fn a_raft_group_has_an_id_0_from_the_moment_its_leader_dies() {
    let namesrv = TestServer::new().await;
    let (leader, second, third, client) = (namesrv.peer(), namesrv.peer(), namesrv.peer(), namesrv.peer());
    leader.register(raft(0, 1, 3)).await;
    second.register(raft(1, 2, 3)).await;
    third.register(raft(2, 3, 3)).await;
    assert_eq!(client.ids("TopicA").await, [0, 1, 2]);
    leader.client.stop().await;
    client.wait_for_ids("TopicA", &[0, 2]).await;
    let stale = third.call(raft(0, 3, 2)).await;
    assert_eq!(stale.code, ResponseCode::Success, "an older term is ignored, not refused");
    assert_eq!(client.ids("TopicA").await, [0, 2]);
    third.register(raft(0, 3, 4)).await;
    let route = TopicRouteData::decode(&client.route("TopicA", 479).await.body).unwrap();
    assert_eq!(route.broker_datas[0].broker_addrs[&0], "10.0.0.3:10911");
    assert_eq!(route.broker_datas[0].broker_addrs[&1], "10.0.0.2:10911");
    assert_eq!(route.queue_datas[0].perm, 6);
}

#[tokio::test]
async fn an_unresponsive_broker_is_removed_and_its_connection_closed() {
    let namesrv = TestServer::with("scanNotActiveBrokerInterval=5").await;
    let (broker, client) = (namesrv.peer(), namesrv.peer());
    let header = RegisterBrokerRequestHeader { heartbeat_timeout_millis: Some(20), ..header(0, 1) };
    broker.register(registration(&header, body(&["TopicA", "TBW102"], version(0)).encode())).await;
    client.wait_for_ids("TopicA", &[]).await;
    let deadline = Instant::now() + TIMEOUT;
    while broker.client.connected(&broker.address).is_some() {
        assert!(Instant::now() < deadline, "the connection stays open");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test]
async fn data_version_heartbeat_and_member_group_requests_are_served() {
    let namesrv = TestServer::new().await;
    let peer = namesrv.peer();
    let broker_fields = [
        ("brokerName", "broker-a"),
        ("brokerAddr", "10.0.0.1:10911"),
        ("clusterName", "DefaultCluster"),
        ("brokerId", "0"),
    ];
    let before = peer.request(RequestCode::QueryDataVersion, &broker_fields, version(0).encode()).await;
    assert_eq!((before.ext_fields.get("changed"), before.body.len()), (Some("true"), 0));
    peer.register(classic(0, 1)).await;
    let same = peer.request(RequestCode::QueryDataVersion, &broker_fields, version(0).encode()).await;
    assert_eq!(same.ext_fields.get("changed"), Some("false"));
    assert_eq!(same.body, r#"{"counter":1,"stateVersion":0,"timestamp":1700000000000}"#);
    let other = peer.request(RequestCode::QueryDataVersion, &broker_fields, version(1).encode()).await;
    assert_eq!(other.ext_fields.get("changed"), Some("true"));
    assert_eq!(
        peer.request(RequestCode::BrokerHeartbeat, &broker_fields, "").await.code,
        ResponseCode::Success
    );
    let group = peer.request(RequestCode::GetBrokerMemberGroup, &broker_fields, "").await;
    assert_eq!(
        group.body,
        r#"{"brokerMemberGroup":{"brokerAddrs":{0:"10.0.0.1:10911"},"brokerName":"broker-a","cluster":"DefaultCluster"}}"#
    );
}

#[tokio::test]
async fn tools_list_delete_register_and_protect_topics() {
    let namesrv = TestServer::new().await;
    let peer = namesrv.peer();
    peer.register(classic(0, 1)).await;
    let list = peer.request(RequestCode::GetAllTopicListFromNameServer, &[], "").await;
    assert_eq!(list.body, r#"{"topicList":["TBW102","TopicA"]}"#);
    let cluster = peer.request(RequestCode::GetTopicsByCluster, &[("cluster", "DefaultCluster")], "").await;
    assert_eq!(cluster.body, r#"{"topicList":["TBW102","TopicA"]}"#);
    let system = peer.request(RequestCode::GetSystemTopicListFromNs, &[], "").await;
    assert_eq!(system.body, r#"{"brokerAddr":"10.0.0.1:10911","topicList":["DefaultCluster","broker-a"]}"#);
    for code in [
        RequestCode::GetUnitTopicList,
        RequestCode::GetHasUnitSubTopicList,
        RequestCode::GetHasUnitSubUnunitTopicList,
    ] {
        assert_eq!(peer.request(code, &[], "").await.body, r#"{"topicList":[]}"#);
    }
    let wiped = peer.request(RequestCode::WipeWritePermOfBroker, &[("brokerName", "broker-a")], "").await;
    assert_eq!(wiped.ext_fields.get("wipeTopicCount"), Some("2"));
    let route = TopicRouteData::decode(&peer.route("TopicA", 479).await.body).unwrap();
    assert_eq!(route.queue_datas[0].perm, 4);
    let added = peer.request(RequestCode::AddWritePermOfBroker, &[("brokerName", "broker-a")], "").await;
    assert_eq!(added.ext_fields.get("addTopicCount"), Some("2"));
    assert_eq!(peer.route("TopicA", 479).await.body, route_with_perm(&route, 6));
    peer.register(
        RemotingCommand::request(RequestCode::RegisterTopicInNamesrv)
            .with_ext("topic", "Made")
            .with_body(route.encode()),
    )
    .await;
    assert_eq!(peer.ids("Made").await, [0]);
    peer.request(RequestCode::DeleteTopicInNamesrv, &[("topic", "Made"), ("clusterName", "elsewhere")], "")
        .await;
    assert_eq!(peer.ids("Made").await, [0]);
    peer.request(RequestCode::DeleteTopicInNamesrv, &[("topic", "Made")], "").await;
    assert_eq!(peer.ids("Made").await, [0; 0]);
}

fn route_with_perm(route: &TopicRouteData, perm: i32) -> Bytes {
    let mut route = route.clone();
    route.queue_datas[0].perm = perm;
    route.to_json_as(protocol::json::Dialect::Standard)
}

#[tokio::test]
async fn the_kv_configuration_survives_a_restart_and_feeds_order_topics() {
    let namesrv = TestServer::with("orderMessageEnable=true").await;
    let peer = namesrv.peer();
    peer.register(classic(0, 1)).await;
    assert!(!String::from_utf8_lossy(&peer.route("TopicA", 479).await.body).contains("orderTopicConf"));
    let put = PutKVConfigRequestHeader {
        namespace: "ORDER_TOPIC_CONFIG".into(),
        key: "TopicA".into(),
        value: "broker-a:8".into(),
    };
    peer.register(RemotingCommand::request_with(RequestCode::PutKvConfig, &put)).await;
    let route = peer.route("TopicA", 479).await.body;
    assert!(String::from_utf8_lossy(&route).contains(r#""orderTopicConf":"broker-a:8""#));
    let TestServer { directory, server } = namesrv;
    server.stop().await;

    let namesrv = TestServer::at(directory, "").await;
    let peer = namesrv.peer();
    let key = [("namespace", "ORDER_TOPIC_CONFIG"), ("key", "TopicA")];
    let value = peer.request(RequestCode::GetKvConfig, &key, "").await;
    assert_eq!(value.ext_fields.get("value"), Some("broker-a:8"));
    let list = peer.request(RequestCode::GetKvListByNamespace, &key, "").await;
    assert_eq!(list.body, r#"{"table":{"TopicA":"broker-a:8"}}"#);
    let registered = peer.call(classic(0, 1)).await;
    assert_eq!(registered.body, r#"{"table":{"TopicA":"broker-a:8"}}"#);
    assert_eq!(peer.request(RequestCode::DeleteKvConfig, &key, "").await.code, ResponseCode::Success);
    let value = peer.request(RequestCode::GetKvConfig, &key, "").await;
    assert_eq!(value.code, ResponseCode::QueryNotFound);
    assert_eq!(value.remark.as_deref(), Some("No config item, Namespace: ORDER_TOPIC_CONFIG Key: TopicA"));
    let nowhere = peer.request(RequestCode::GetKvListByNamespace, &[("namespace", "N")], "").await;
    assert_eq!(nowhere.code, ResponseCode::QueryNotFound);
    let text = std::fs::read_to_string(namesrv.directory.path().join("kv/kvConfig.json")).unwrap();
    assert!(text.contains("ORDER_TOPIC_CONFIG"), "{text}");
}

#[tokio::test]
async fn the_configuration_is_read_updated_and_persisted() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("namesrv.conf");
    std::fs::write(&file, "# ours\nenableTopicList=true\n").unwrap();
    let namesrv = TestServer::at(directory, "").await;
    let peer = namesrv.peer();
    let shown = peer.request(RequestCode::GetNamesrvConfig, &[], "").await;
    let shown = Properties::parse(&String::from_utf8_lossy(&shown.body)).unwrap();
    assert_eq!((shown.get("enableTopicList"), shown.get("listenPort")), (Some("true"), Some("0")));

    let changed =
        peer.request(RequestCode::UpdateNamesrvConfig, &[], "enableTopicList=false\nnobody=1").await;
    assert_eq!(changed.code, ResponseCode::Success, "{:?}", changed.remark);
    let list = peer.request(RequestCode::GetSystemTopicListFromNs, &[], "").await;
    assert_eq!((list.code, list.remark.as_deref()), (1, Some("disable")));
    assert!(std::fs::read_to_string(&file).unwrap().starts_with("# ours\nenableTopicList=false\n"));

    for local in ["kvConfigPath=/tmp/x", "logDirectory=/tmp/x", "listenPort=1"] {
        let forbidden = peer.request(RequestCode::UpdateNamesrvConfig, &[], local).await;
        assert_eq!(forbidden.code, ResponseCode::NoPermission, "{local}");
    }
    let wrong = "supportActingMaster=x\nenableAllTopicList=y";
    let wrong = peer.request(RequestCode::UpdateNamesrvConfig, &[], wrong).await;
    assert_eq!(wrong.code, ResponseCode::SystemError);
    assert!(wrong.remark.unwrap().starts_with("2 wrong configuration values: "));
    let list = peer.request(RequestCode::GetAllTopicListFromNameServer, &[], "").await;
    assert_eq!(list.code, ResponseCode::Success, "nothing of a wrong change was taken");
}

#[tokio::test]
async fn invalid_requests_get_a_response_and_one_way_requests_do_not() {
    let namesrv = TestServer::new().await;
    let peer = namesrv.peer();
    let mut unknown = RemotingCommand::request(RequestCode::SendMessage);
    unknown.code = 31_999;
    let response = peer.call(unknown).await;
    assert_eq!((response.code, response.remark.as_deref()), (3, Some(" request type 31999 not supported")));
    let elsewhere = peer.request(RequestCode::SendMessage, &[], "").await;
    assert_eq!(elsewhere.code, ResponseCode::RequestCodeNotSupported);
    for code in [RequestCode::GetRouteInfoByTopic, RequestCode::RegisterBroker, RequestCode::PutKvConfig] {
        assert_eq!(peer.request(code, &[], "").await.code, ResponseCode::SystemError);
    }
    let connection = peer.client.connect(&peer.address).await.unwrap();
    connection.oneway(classic(0, 1)).unwrap();
    peer.wait_for_ids("TopicA", &[0]).await;
}

#[tokio::test]
async fn noise_closes_its_own_connection_and_nothing_else() {
    let namesrv = TestServer::new().await;
    let peer = namesrv.peer();
    peer.register(classic(0, 1)).await;
    for noise in [&[0xff; 64][..], b"GET / HTTP/1.1\r\n\r\n", &[0, 0, 0, 8, 0, 0, 0, 200, 1, 2, 3, 4]] {
        let mut stream = TcpStream::connect(&peer.address).await.unwrap();
        stream.write_all(noise).await.unwrap();
        let end = tokio::time::timeout(TIMEOUT, stream.read(&mut [0; 16])).await.expect("closed in time");
        assert_matches!(end, Ok(0) | Err(_), "{noise:?} was answered");
    }
    assert_eq!(peer.ids("TopicA").await, [0]);
}

#[tokio::test]
async fn a_name_server_that_waits_for_brokers_says_so() {
    let namesrv = TestServer::with("needWaitForService=true\nwaitSecondsForService=3600").await;
    let response = namesrv.peer().route("TopicA", 479).await;
    assert_eq!((response.code, response.remark.as_deref()), (1, Some("name server not ready")));
    let namesrv = TestServer::with("needWaitForService=true\nwaitSecondsForService=0").await;
    assert_eq!(namesrv.peer().route("TopicA", 479).await.code, ResponseCode::TopicNotExist);
}

/// A broker's own port, which receives the name server's notifications.
struct NotificationSink(mpsc::UnboundedSender<RemotingCommand>);

impl Handler for NotificationSink {
    fn handle(&self, _: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        requests.drain(..).for_each(|request| self.0.send(request).unwrap());
    }
}

#[tokio::test]
async fn members_are_notified_of_a_new_smallest_id_when_the_configuration_says_so() {
    let namesrv = TestServer::with("notifyMinBrokerIdChanged=true").await;
    let (sender, mut notifications) = mpsc::unbounded_channel();
    let listen = ServerConfig::new(([127, 0, 0, 1], 0).into());
    let port = Server::bind(listen, &Network::Tcp, Arc::new(NotificationSink(sender))).unwrap();
    let (master, slave) = (namesrv.peer(), namesrv.peer());
    master.register(classic(0, 1)).await;
    let address = port.local_addr().to_string();
    let header = RegisterBrokerRequestHeader { broker_addr: address.clone().into(), ..header(1, 2) };
    slave.register(registration(&header, body(&["TopicA", "TBW102"], version(0)).encode())).await;
    master.client.stop().await;
    let notification = tokio::time::timeout(TIMEOUT, notifications.recv()).await.unwrap().unwrap();
    assert_eq!(notification.code, RequestCode::NotifyMinBrokerIdChange);
    assert!(notification.is_oneway());
    assert_eq!(notification.ext_fields.get("minBrokerId"), Some("1"));
    assert_eq!(notification.ext_fields.get("minBrokerAddr"), Some(address.as_str()));
    assert_eq!(notification.ext_fields.get("offlineBrokerAddr"), Some("10.0.0.1:10911"));
}

#[tokio::test]
async fn metrics_are_served_when_enabled() {
    let namesrv = TestServer::with(
        "metricsExporterType=PROM\nmetricsPromExporterHost=127.0.0.1\nmetricsPromExporterPort=0",
    )
    .await;
    namesrv.peer().register(classic(0, 1)).await;
    let mut stream = TcpStream::connect(namesrv.server.metrics_addr().unwrap()).await.unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    assert!(text.contains("rocketmq_namesrv_requests_total{request_code=\"REGISTER_BROKER\"} 1\n"), "{text}");
    let described = include_str!("../../../docs/metrics.md");
    for line in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let name = line.split(' ').next().unwrap();
        assert!(described.contains(name), "docs/metrics.md does not describe {name}");
    }
}

/// Whether a remoting client and a metrics scraper each get a response.
async fn is_served(namesrv: &TestServer, tls: Option<ClientTls>) -> [bool; 2] {
    let network = Network::Tcp.with_tls(Tls { client: tls, server: None }, Tls::default());
    let client = RemotingClient::new(ClientConfig::default(), network.clone(), Arc::new(DiscardingHandler));
    let request = RemotingCommand::request(RequestCode::GetNamesrvConfig);
    let response = client.call(&namesrv.server.local_addr().to_string(), request, TIMEOUT).await;
    let page = async {
        let address = namesrv.server.metrics_addr().unwrap().to_string();
        let (mut reader, mut writer) = network.connect(&address).await?.into_split();
        writer.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").await?;
        let mut text = String::new();
        reader.read_to_string(&mut text).await?;
        std::io::Result::Ok(text)
    };
    [response.is_ok(), page.await.is_ok_and(|text| text.contains("rocketmq_namesrv_requests_total"))]
}

#[tokio::test]
async fn each_mode_of_tls_takes_the_connections_that_it_names_on_every_port() {
    for (mode, plain, tls) in
        [("disabled", true, false), ("permissive", true, true), ("enforcing", false, true)]
    {
        let metrics =
            "metricsExporterType=PROM\nmetricsPromExporterHost=127.0.0.1\nmetricsPromExporterPort=0";
        let namesrv = TestServer::with(&format!("{metrics}\ntls.server.mode={mode}")).await;
        assert_eq!(is_served(&namesrv, None).await, [plain; 2], "{mode}, plain");
        assert_eq!(is_served(&namesrv, Some(ClientTls::trusting_everybody())).await, [tls; 2], "{mode}, TLS");
    }
}

#[tokio::test]
async fn a_taken_port_and_files_that_cannot_be_used_are_one_clear_line() {
    let namesrv = TestServer::new().await;
    let taken = namesrv.server.local_addr().port();
    let directory = tempfile::tempdir().unwrap();
    let line = |error: namesrv::NamesrvError| {
        let line = error.to_string();
        assert!(!line.contains('\n'), "{line}");
        line
    };
    let config_at = |extra: &str| config(directory.path(), extra);
    let error = start(config_at(&format!("listenPort={taken}"))).unwrap_err();
    assert!(line(error).contains(&format!("cannot listen on 127.0.0.1:{taken}: ")));

    std::fs::write(directory.path().join("file"), "").unwrap();
    let path = directory.path().join("file/kvConfig.json");
    let error = start(config_at(&format!("kvConfigPath={}", path.display()))).unwrap_err();
    let text = line(error);
    assert!(text.contains("kvConfigPath") && text.contains("file/kvConfig.json"), "{text}");

    let path = directory.path().join("damaged.json");
    std::fs::write(&path, "{\"configTable\":").unwrap();
    let error = start(config_at(&format!("kvConfigPath={}", path.display()))).unwrap_err();
    let text = line(error);
    assert!(text.contains("kvConfigPath") && text.contains("damaged.json"), "{text}");

    let path = directory.path().join("damaged.json").display().to_string();
    let tls = format!("tls.test.mode.enable=false\ntls.server.certPath={path}\ntls.server.keyPath={path}");
    let text = line(start(config_at(&tls)).unwrap_err());
    assert!(text.contains(&format!("tls.server.certPath={path}: ")), "{text}");
}
