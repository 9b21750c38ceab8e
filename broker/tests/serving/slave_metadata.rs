//! The metadata that a slave copies from its master, when masters respond late, refuse it or are replaced.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use broker::{Broker, Config, StartParams};
use daemon::Properties;
use parking_lot::Mutex;
use protocol::body::{Body, KVTable, MessageQueue, TopicConfig, TopicConfigAndMappingSerializeWrapper};
use protocol::body::{TopicOffset, TopicStatsTable};
use protocol::header::{
    GetTopicStatsInfoRequestHeader, RegisterBrokerResponseHeader, UpdateConsumerOffsetRequestHeader,
};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::{Connection, Handler, Server, ServerConfig};

use crate::pop_support::sleep_for;
use crate::simulated::SimWorld;
use crate::support::{Client, send_request, stop};

const SLAVE: [(&str, &str); 3] =
    [("brokerRole", "SLAVE"), ("brokerId", "1"), ("namesrvAddr", "10.0.0.9:9876")];

/// A mock master without an HA port: a slave gets its metadata, but not its log.
#[derive(Debug, Default)]
struct FakeMaster {
    /// The offset of the group `G` in the topic `T`.
    offset: AtomicI64,
    log_end: u64,
    /// Whether to ignore queries about the topic `U`.
    is_unresponsive: AtomicBool,
    query_count: AtomicUsize,
}

/// A mock name server that gives slaves the current master's address.
#[derive(Debug, Default)]
struct FakeNameServer {
    master: Mutex<&'static str>,
}

fn listen(world: &SimWorld, address: &str, handler: Arc<dyn Handler>) -> Server {
    let host: IpAddr = address.split(':').next().expect("a host").parse().expect("an address");
    let config = ServerConfig::new(address.parse().expect("an address"));
    Server::bind(config, &world.host(host), handler).expect("a port")
}

impl FakeMaster {
    fn respond(&self, request: &RemotingCommand) -> Option<RemotingCommand> {
        let success = RemotingCommand::response(ResponseCode::Success);
        Some(match request.request_code()? {
            RequestCode::GetAllTopicConfig => {
                let config = |name: &str| (name.to_owned(), TopicConfig::new(name, 1, 1, 6));
                let topic_config_table = ["T", "U", "Static"].map(config).into();
                let mapping = r#"{"bname":"a","epoch":1,"scope":"s","totalQueues":4,
                    "hostedQueues":{3:[{"bname":"a","logicOffset":0,"queueId":0,"startOffset":0}]}}"#;
                let mapping = protocol::json::parse(mapping.as_bytes()).expect("JSON");
                let topics = TopicConfigAndMappingSerializeWrapper {
                    topic_config_table,
                    topic_queue_mapping_detail_map: [("Static".to_owned(), mapping)].into(),
                    ..Default::default()
                };
                success.with_body(topics.encode())
            }
            RequestCode::GetTopicStatsInfo => {
                let header: GetTopicStatsInfoRequestHeader = request.header().expect("a header");
                if &*header.topic == "U" {
                    self.query_count.fetch_add(1, Ordering::Relaxed);
                    if self.is_unresponsive.load(Ordering::Relaxed) {
                        return None;
                    }
                }
                let end = TopicOffset { max_offset: 7, ..TopicOffset::default() };
                let offset_table = [(MessageQueue::new(&*header.topic, "broker-a", 0), end)].into();
                success.with_body(TopicStatsTable { offset_table, ..Default::default() }.encode())
            }
            RequestCode::GetAllConsumerOffset => match self.offset.load(Ordering::Relaxed) {
                -1 => success.with_body(r#"{"offsetTable":{}}"#),
                offset => success.with_body(format!(r#"{{"offsetTable":{{"T@G":{{0:{offset}}}}}}}"#)),
            },
            RequestCode::UpdateConsumerOffset => {
                let header: UpdateConsumerOffsetRequestHeader = request.header().expect("a header");
                self.offset.store(header.commit_offset, Ordering::Relaxed);
                success
            }
            RequestCode::GetAllSubscriptionGroupConfig => {
                success.with_body(r#"{"subscriptionGroupTable":{"G":{"groupName":"G"}}}"#)
            }
            RequestCode::GetBrokerRuntimeInfo => {
                let table = [("commitLogMaxOffset".to_owned(), self.log_end.to_string())].into();
                success.with_body(KVTable { table }.encode())
            }
            RequestCode::GetAllDelayOffset => success.with_body("{}"),
            _ => RemotingCommand::response(ResponseCode::RequestCodeNotSupported),
        })
    }
}

impl Handler for FakeMaster {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..) {
            if let Some(response) = self.respond(&request) {
                connection.send(response.answers(&request));
            }
        }
    }
}

impl Handler for FakeNameServer {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        for request in requests.drain(..) {
            let master = *self.master.lock();
            let header = RegisterBrokerResponseHeader {
                master_addr: Some(format!("{master}:10911").into()),
                ha_server_addr: Some(format!("{master}:10912").into()),
            };
            let response = RemotingCommand::response(ResponseCode::Success).with_header(&header);
            connection.send(response.answers(&request));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_slave_of_rocketmq_takes_over_its_static_topics() {
    let world = SimWorld::new();
    let _name_server =
        listen(&world, "10.0.0.9:9876", Arc::new(FakeNameServer { master: Mutex::new("10.0.0.5") }));
    let _master = listen(&world, "10.0.0.5:10911", Arc::new(FakeMaster::default()));
    let slave = world.start(&SLAVE).await;
    sleep_for(Duration::from_secs(60)).await;
    stop(slave).await;
    let promoted = world.start(&[]).await;
    let sent = world.client().send("Static", 3, "next", "").await;
    assert_eq!((sent.queue, sent.offset), (3, 7));
    stop(promoted).await;
}

#[tokio::test(start_paused = true)]
async fn a_slave_accepts_a_deletion_and_keeps_what_its_master_still_has() {
    let world = SimWorld::new();
    let _name_server =
        listen(&world, "10.0.0.9:9876", Arc::new(FakeNameServer { master: Mutex::new("10.0.0.5") }));
    let _master = listen(&world, "10.0.0.5:10911", Arc::new(FakeMaster::default()));
    let slave = world.start(&SLAVE).await;
    sleep_for(Duration::from_secs(30)).await;
    for code in [RequestCode::DeleteTopicInBroker, RequestCode::DeleteSubscriptionGroup] {
        let request = RemotingCommand::request(code).with_ext("topic", "T").with_ext("groupName", "G");
        assert_eq!(world.client().call(request).await.code, 0, "{code}");
    }
    assert!(
        slave.parts().metadata.topics.get("T").is_some() && slave.parts().metadata.groups.get("G").is_some()
    );
    stop(slave).await;
}

#[tokio::test(start_paused = true)]
async fn a_master_that_leaves_one_query_pending_is_queried_again_where_its_queues_end() {
    let world = SimWorld::new();
    let names = Arc::new(FakeNameServer { master: Mutex::new("10.0.0.5") });
    let master = Arc::new(FakeMaster { is_unresponsive: AtomicBool::new(true), ..FakeMaster::default() });
    let _name_server = listen(&world, "10.0.0.9:9876", names);
    let _master = listen(&world, "10.0.0.5:10911", Arc::clone(&master) as Arc<dyn Handler>);
    let slave = world.start(&SLAVE).await;
    sleep_for(Duration::from_secs(60)).await;
    assert!(master.query_count.load(Ordering::Relaxed) > 0);
    master.is_unresponsive.store(false, Ordering::Relaxed);
    sleep_for(Duration::from_secs(60)).await;
    stop(slave).await;
    // The promoted slave must not reuse an offset that consumers have seen.
    let promoted = world.start(&[]).await;
    let client = world.client();
    for topic in ["T", "U"] {
        assert_eq!(client.send(topic, 0, "next", "").await.offset, 7, "{topic}");
    }
    stop(promoted).await;
}

#[tokio::test(start_paused = true)]
async fn a_slave_drops_the_offsets_of_a_master_that_another_one_has_replaced() {
    let world = SimWorld::new();
    let names = Arc::new(FakeNameServer { master: Mutex::new("10.0.0.5") });
    let _name_server = listen(&world, "10.0.0.9:9876", Arc::clone(&names) as Arc<dyn Handler>);
    // The slave waits for the log of the first master before it adopts that master's offsets.
    let first = FakeMaster { offset: 7.into(), log_end: 1_000, ..FakeMaster::default() };
    let _first = listen(&world, "10.0.0.5:10911", Arc::new(first));
    let _second =
        listen(&world, "10.0.0.6:10911", Arc::new(FakeMaster { offset: 3.into(), ..FakeMaster::default() }));
    let slave = world.start(&SLAVE).await;
    sleep_for(Duration::from_secs(60)).await;
    let client = world.client();
    assert_eq!(client.query_offset("G", "T", Some(false)).await.1, None);
    *names.master.lock() = "10.0.0.6";
    sleep_for(Duration::from_secs(120)).await;
    assert_eq!(client.query_offset("G", "T", Some(false)).await.1, Some(3));
    stop(slave).await;
}

#[tokio::test(start_paused = true)]
async fn a_master_that_returns_takes_over_the_offsets_that_were_committed_at_its_slave() {
    let world = SimWorld::new();
    let _name_server =
        listen(&world, "10.0.0.9:9876", Arc::new(FakeNameServer { master: Mutex::new("10.0.0.5") }));
    let master = Arc::new(FakeMaster { offset: 3.into(), ..FakeMaster::default() });
    let _master = listen(&world, "10.0.0.5:10911", Arc::clone(&master) as Arc<dyn Handler>);
    let slave = world.start(&SLAVE).await;
    sleep_for(Duration::from_secs(30)).await;
    let (client, hosts) =
        (world.client(), ("10.0.0.1".parse().expect("a host"), "10.0.0.5".parse().expect("a host")));
    let both =
        async || (master.offset.load(Ordering::Relaxed), client.query_offset("G", "T", Some(false)).await.1);
    world.network.cut_one_way(hosts.0, hosts.1);
    assert_eq!(client.commit("G", "T", 0, 6).await, 0);
    sleep_for(Duration::from_secs(30)).await;
    assert_eq!(both().await, (3, Some(6)));
    world.network.repair(hosts.0, hosts.1);
    sleep_for(Duration::from_secs(30)).await;
    assert_eq!(both().await, (6, Some(6)));
    // An operator resets the group at the master.
    master.offset.store(1, Ordering::Relaxed);
    sleep_for(Duration::from_secs(30)).await;
    assert_eq!(both().await, (1, Some(1)));
    stop(slave).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_slave_sends_its_offsets_unless_the_master_has_reset_the_group() {
    // -1 stands for no offset.
    for (before, at_master, expected) in [(3, 3, 6), (3, 4, 4), (3, 1, 1), (-1, -1, 0), (3, -1, 0)] {
        let world = SimWorld::new();
        let _name_server =
            listen(&world, "10.0.0.9:9876", Arc::new(FakeNameServer { master: Mutex::new("10.0.0.5") }));
        let master = Arc::new(FakeMaster { offset: before.into(), ..FakeMaster::default() });
        let _master = listen(&world, "10.0.0.5:10911", Arc::clone(&master) as Arc<dyn Handler>);
        let slave = world.start(&SLAVE).await;
        sleep_for(Duration::from_secs(30)).await;
        let hosts = ("10.0.0.1".parse().expect("a host"), "10.0.0.5".parse().expect("a host"));
        world.network.cut_one_way(hosts.0, hosts.1);
        assert_eq!(world.client().commit("G", "T", 0, 6).await, 0);
        stop(slave).await;
        master.offset.store(at_master, Ordering::Relaxed);
        world.network.repair(hosts.0, hosts.1);
        sleep_for(Duration::from_secs(1)).await;
        let slave = world.start(&SLAVE).await;
        sleep_for(Duration::from_secs(30)).await;
        let at_slave = world.client().query_offset("G", "T", Some(false)).await.1;
        assert_eq!((master.offset.load(Ordering::Relaxed), at_slave), (expected, Some(expected)));
        stop(slave).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slave_rewinds_an_offset_that_its_master_has_deleted() {
    let world = SimWorld::new();
    let _name_server =
        listen(&world, "10.0.0.9:9876", Arc::new(FakeNameServer { master: Mutex::new("10.0.0.5") }));
    let master = Arc::new(FakeMaster { offset: 6.into(), ..FakeMaster::default() });
    let _master = listen(&world, "10.0.0.5:10911", Arc::clone(&master) as Arc<dyn Handler>);
    let slave = world.start(&SLAVE).await;
    sleep_for(Duration::from_secs(30)).await;
    assert_eq!(world.client().query_offset("G", "T", Some(false)).await.1, Some(6));
    master.offset.store(-1, Ordering::Relaxed);
    sleep_for(Duration::from_secs(30)).await;
    assert_eq!(world.client().query_offset("G", "T", Some(false)).await.1, Some(0));
    stop(slave).await;
}

/// A broker on another machine than the slave, and a client on that machine.
pub async fn start_real_master(world: &SimWorld, host: &str, extra: &[(&str, &str)]) -> (Broker, Client) {
    let root = format!("/{host}");
    let own = [
        ("storePathRootDir", &*root),
        ("brokerIP1", host),
        ("mappedFileSizeCommitLog", "65536"),
        ("openToAll", "true"),
    ];
    let keys: Properties = own.iter().chain(extra).copied().collect();
    let network = world.host(host.parse().expect("a host"));
    let client = Client::with_network(network.clone(), &format!("{host}:10911"));
    let (disk, runtime) = (Arc::clone(&world.disk), world.runtime.clone());
    let start =
        StartParams { disk, runtime, network, ..StartParams::new(Config::parse(&keys).expect("valid").0) };
    (Broker::start(start).await.expect("a broker"), client)
}

#[tokio::test(start_paused = true)]
async fn a_slave_neither_copies_nor_acknowledges_the_log_of_another_broker() {
    let misconfigured = [&SLAVE[..], &[("haMasterAddress", "10.0.0.6:10912")]].concat();
    // How many of its own master's messages the slave has copied, and how many it has not.
    for (copied, later) in [(0, 0), (0, 2), (2, 0), (2, 2)] {
        let world = SimWorld::new();
        let _name_server =
            listen(&world, "10.0.0.9:9876", Arc::new(FakeNameServer { master: Mutex::new("10.0.0.5") }));
        let (own, at_own) = start_real_master(&world, "10.0.0.5", &[]).await;
        let (_other, at_other) =
            start_real_master(&world, "10.0.0.6", &[("brokerRole", "SYNC_MASTER")]).await;
        let slave = world.start(&SLAVE).await;
        for _ in 0..copied {
            at_own.send("T", 0, "own", "").await;
        }
        sleep_for(Duration::from_secs(5)).await;
        stop(slave).await;
        let end = own.parts().store.commit_log_max();
        for _ in 0..later {
            at_own.send("T", 0, "own", "").await;
        }
        let slave = world.start(&misconfigured).await;
        // With equal message sizes, the records of both logs start at the same positions.
        for _ in 0..30 {
            assert_ne!(at_other.call(send_request("T", 0, "its", "")).await.code, 0, "{copied} {later}");
            sleep_for(Duration::from_secs(1)).await;
        }
        assert!(slave.parts().masters_refused() > 0);
        assert_eq!(slave.parts().store.commit_log_max(), end, "{copied} {later}");
        stop(slave).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slave_leaves_another_broker_once_its_master_responds_and_after_each_restart() {
    let world = SimWorld::new();
    let misconfigured = [&SLAVE[..], &[("haMasterAddress", "10.0.0.6:10912")]].concat();
    let _name_server =
        listen(&world, "10.0.0.9:9876", Arc::new(FakeNameServer { master: Mutex::new("10.0.0.5") }));
    let (_other, at_other) = start_real_master(&world, "10.0.0.6", &[("brokerRole", "SYNC_MASTER")]).await;
    let is_acknowledged = async || {
        sleep_for(Duration::from_secs(15)).await;
        at_other.call(send_request("T", 0, "another", "")).await.code == 0
    };
    let slave = world.start(&misconfigured).await;
    is_acknowledged().await;
    assert!(is_acknowledged().await, "a master that cannot be asked is followed");
    let (_own, at_own) = start_real_master(&world, "10.0.0.5", &[]).await;
    at_own.send("T", 0, &"own".repeat(1_000), "").await;
    assert!(!is_acknowledged().await);
    stop(slave).await;
    let slave = world.start(&misconfigured).await;
    assert!(!is_acknowledged().await);
    stop(slave).await;
}

#[tokio::test(start_paused = true)]
async fn a_slave_needs_no_credentials_for_a_master_that_has_it_in_the_white_list() {
    for (hosts, has_tables) in [("10.0.0.*", true), ("10.0.0.5", false)] {
        let world = SimWorld::new();
        let file = format!("globalWhiteRemoteAddresses:\n- {hosts}\n");
        world.disk.create_dir_all("/conf".as_ref()).expect("created");
        disk::replace_file(&*world.disk, "/conf/acl.yml".as_ref(), file.as_bytes()).expect("written");
        let mut keys = vec![("aclEnable", "true"), ("plainAclFile", "/conf/acl.yml")];
        // Outside the white list, the slave gets the log only with `haTrustedSlaves`.
        keys.extend((!has_tables).then_some(("haTrustedSlaves", "10.0.0.1")));
        let _name_server =
            listen(&world, "10.0.0.9:9876", Arc::new(FakeNameServer { master: Mutex::new("10.0.0.5") }));
        let (_master, client) = start_real_master(&world, "10.0.0.5", &keys).await;
        // In the second round the slave has a message to compare with its master. A refusal must not be mistaken for a
        // different log.
        for count in 1..=2 {
            client.send("T", 0, "body", "").await;
            let slave = world.start(&[&SLAVE[..], &keys].concat()).await;
            sleep_for(Duration::from_secs(30)).await;
            let parts = slave.parts();
            assert_eq!(
                (parts.store.max_offset("T", 0), parts.metadata.topics.get("T").is_some()),
                (count, has_tables)
            );
            stop(slave).await;
        }
    }
}
