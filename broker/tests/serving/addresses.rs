//! The addresses that real name servers give to clients, and clients that reach a follower through the group address.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use doubles::MemDisk;
use namesrv::NameServer;
use net::Network;
use protocol::body::{Body, BrokerData, ClusterInfo, ConsumerConnection, TopicRouteData};
use protocol::header::{RegisterBrokerRequestHeader, ZONE_NAME, route_request};
use protocol::{RemotingCommand, RequestCode, trireme_fields};
use runtime::Runtime;

use crate::simulated::START_MS;
use crate::support::{
    Client, open_name_server_config, parse_send_result, producer_heartbeat, reset_header, send_header,
    wait_until_async,
};
use crate::test_cluster::{TestCluster, host};

const NAME_SERVER: &str = "10.0.0.101:9876";
const EXTERNAL_NAME_SERVER: &str = "10.0.0.101:9877";
const OTHER_NAME_SERVER: &str = "10.0.0.102:9876";
const GROUP_ADDRESS: (&str, &str) = ("raftGroupAddress", "group:10911");

type Addresses = BTreeMap<i64, String>;

fn name_server(cluster: &TestCluster, number: usize) -> NameServer {
    let mut config = open_name_server_config();
    config.netty.external_listen_port = 9877;
    config.namesrv.raft_group_second_name_enable = true;
    let network = Network::Memory { network: cluster.memory_network().clone(), host: host(100 + number) };
    NameServer::start(config, &Runtime::simulated(9, START_MS), &network, Arc::new(MemDisk::new())).unwrap()
}

/// Starts a name server and a Raft group with leader n1 and topic `T`.
async fn start(extra: &[(&'static str, &'static str)]) -> (TestCluster, NameServer) {
    let cluster = TestCluster::unstarted(&[&[("namesrvAddr", NAME_SERVER)][..], extra].concat());
    let name_server_handle = name_server(&cluster, 0);
    let cluster = cluster.start_all().await;
    cluster.transfer_leader_to(1).await;
    cluster.client(1).send("T", 0, "creates the topic", "").await;
    (cluster, name_server_handle)
}

/// The route request of a stock RocketMQ client.
fn stock_request() -> RemotingCommand {
    RemotingCommand::request(RequestCode::GetRouteInfoByTopic).with_ext("topic", "T")
}

async fn brokers(cluster: &TestCluster, server: &str, request: RemotingCommand) -> Vec<BrokerData> {
    let response = Client::with_network(cluster.network(), server).call(request).await;
    TopicRouteData::decode(&response.body).map(|route| route.broker_datas).unwrap_or_default()
}

fn addresses(pairs: &[(i64, &str)]) -> Addresses {
    pairs.iter().map(|(id, address)| (*id, (*address).to_owned())).collect()
}

/// Waits until the route has these addresses for its first broker name.
async fn wait_for_route(
    cluster: &TestCluster,
    server: &str,
    request: RemotingCommand,
    pairs: &[(i64, &str)],
) {
    wait_until_async(&format!("{server} shows {pairs:?}"), async || {
        let brokers = brokers(cluster, server, request.clone()).await;
        brokers.first().map(|broker| broker.broker_addrs.clone()).unwrap_or_default() == addresses(pairs)
    })
    .await;
}

async fn update(client: &Client, text: &str) {
    let response = client
        .call(RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(text.to_owned()))
        .await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
}

const N0: &str = "10.0.0.1:10911";
const N1: &str = "10.0.0.2:10911";
const N2: &str = "10.0.0.3:10911";
const WITH_GROUP: [(i64, &str); 4] = [(0, GROUP_ADDRESS.1), (1, N0), (2, N1), (3, N2)];
const WITH_LEADER: [(i64, &str); 3] = [(0, N1), (1, N0), (3, N2)];

#[tokio::test(start_paused = true)]
async fn stock_clients_get_the_group_address_and_our_programs_the_leader() {
    let (cluster, _name_server) = start(&[GROUP_ADDRESS]).await;
    wait_for_route(&cluster, NAME_SERVER, route_request("T"), &WITH_LEADER).await;
    for server in [NAME_SERVER, EXTERNAL_NAME_SERVER] {
        let route = brokers(&cluster, server, stock_request()).await;
        assert_eq!(route.len(), 1, "no second name");
        assert_eq!(route[0].broker_addrs, addresses(&WITH_GROUP));
    }
    cluster.transfer_leader_to(2).await;
    wait_for_route(&cluster, NAME_SERVER, route_request("T"), &[(0, N2), (1, N0), (2, N1)]).await;
    assert_eq!(brokers(&cluster, NAME_SERVER, stock_request()).await[0].broker_addrs, addresses(&WITH_GROUP));
    for (number, role) in [(1, trireme_fields::FOLLOWER), (2, trireme_fields::LEADER)] {
        let response = cluster.client(number).call(RemotingCommand::request(RequestCode::Ready)).await;
        assert_eq!(response.ext_fields.get(trireme_fields::ROLE), Some(role));
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_for_another_group_is_refused_and_a_send_is_stored() {
    use RequestCode as Code;
    let (cluster, _name_server) = start(&[GROUP_ADDRESS]).await;
    let is_refused = async |request| {
        let remark = cluster.client(0).call(request).await.remark.unwrap_or_default();
        remark.contains("Correct raftGroupAddress")
    };
    for (name, is_other) in
        [("broker-a", false), ("broker-a@follower", false), ("__syslo__global__", false), ("broker-ab", true)]
    {
        let send = RemotingCommand::request_with(Code::SendMessageV2, &send_header("T", 0, ""));
        let send = send.with_ext("n", name).with_ext("bname", name).with_body("body".to_owned());
        assert_eq!(cluster.client(0).call(send).await.code, 0);
        for code in
            [Code::QueryConsumerOffset, Code::GetMaxOffset, Code::ConsumerSendMsgBack, Code::AckMessage]
        {
            let request = RemotingCommand::request(code).with_ext("bname", name);
            assert_eq!(is_refused(request).await, is_other, "{code:?} for {name}");
        }
        let queues = format!(r#"{{"mqSet":[{{"brokerName":"{name}","queueId":0,"topic":"T"}}]}}"#);
        let acks = format!(r#"{{"acks":[],"brokerName":"{name}"}}"#);
        for (code, body) in [(Code::LockBatchMq, queues), (Code::BatchAckMessage, acks)] {
            let request = RemotingCommand::request(code).with_body(body);
            assert_eq!(is_refused(request).await, is_other, "{code:?} for {name}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn any_broker_name_will_do_for_a_light_queue_and_for_a_group_without_an_address() {
    for (keys, topic) in [(&[GROUP_ADDRESS][..], "%LMQ%T"), (&[], "T")] {
        let (cluster, _name_server) = start(keys).await;
        let fields = [("bname", "another"), ("topic", topic), ("queueId", "0")];
        let request = RemotingCommand::request(RequestCode::GetMaxOffset);
        let request =
            fields.into_iter().fold(request, |request, (field, value)| request.with_ext(field, value));
        let response = cluster.client(0).call(request).await;
        assert_eq!(response.code, 0, "{:?}", response.remark);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_address_that_another_broker_name_has_is_not_published() {
    let (cluster, _name_server) = start(&[GROUP_ADDRESS]).await;
    wait_for_route(&cluster, NAME_SERVER, stock_request(), &WITH_GROUP).await;
    let header = RegisterBrokerRequestHeader {
        broker_name: "broker-b".into(),
        broker_addr: GROUP_ADDRESS.1.into(),
        cluster_name: "DefaultCluster".into(),
        ..RegisterBrokerRequestHeader::default()
    };
    let other = Client::with_network(cluster.network(), NAME_SERVER);
    assert_eq!(other.call_with(RequestCode::RegisterBroker, &header).await.code, 0);
    assert_eq!(
        brokers(&cluster, NAME_SERVER, stock_request()).await[0].broker_addrs,
        addresses(&WITH_LEADER)
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_consumer_with_a_backlog_at_a_follower_gets_a_reset() {
    let (cluster, _name_server) = start(&[GROUP_ADDRESS]).await;
    let client = cluster.client(1);
    client.send("T", 0, "second", "").await;
    client.register_consumer("c1", "G", "T", "*").await;
    assert_eq!(client.commit("G", "T", 0, 1).await, 0);
    assert_eq!(
        client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset_header("G", "T")).await.code,
        0
    );
    let offsets = &cluster.replica(0).broker.parts().metadata.offsets;
    wait_until_async("the follower has the reset", async || offsets.pending_reset("G", "T", 0).is_some())
        .await;
    let pulled = cluster.client(0).pull("G", "T", 0, 1).await;
    assert_eq!((pulled.code, pulled.next), (21, 0));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_stops_serves_until_its_producers_have_a_route_to_the_leader() {
    let (mut cluster, _name_server) = start(&[GROUP_ADDRESS]).await;
    let client = cluster.client(0);
    client.heartbeat(&producer_heartbeat("p@1", "PG")).await;
    let stopping = tokio::spawn(cluster.replicas[0].take().unwrap().stop());
    wait_for_route(&cluster, NAME_SERVER, stock_request(), &WITH_LEADER).await;
    // A client refreshes its routes this often.
    tokio::time::sleep(Duration::from_secs(30)).await;
    client.send("T", 0, "over the old connection", "").await;
    let ready = client.call(RemotingCommand::request(RequestCode::Ready)).await;
    assert_eq!(ready.code, 0, "a balancer would cut the connection: {:?}", ready.remark);
    stopping.await.unwrap();
    wait_for_route(&cluster, NAME_SERVER, stock_request(), &[(0, GROUP_ADDRESS.1), (2, N1), (3, N2)]).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_stops_with_the_virtual_ip_reports_unready_after_its_producers_have_left() {
    let (mut cluster, _name_server) = start(&[("raftGroupAddress", N0)]).await;
    // n0's machine holds the group address as a virtual IP, and the replica advertises another IP.
    cluster.stop_replica(0).await;
    cluster.set_config("brokerIP1", "10.0.0.50");
    cluster.start_replica(0).await;
    let client = cluster.client(0);
    let ready = async || client.call(RemotingCommand::request(RequestCode::Ready)).await;
    wait_until_async("the replica is ready", async || ready().await.code == 0).await;
    client.heartbeat(&producer_heartbeat("p@1", "PG")).await;
    let stopping = tokio::spawn(cluster.replicas[0].take().unwrap().stop());
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(ready().await.code, 0);
    let idle = client.connection().await;
    wait_until_async("the idle connection is closed", async || idle.is_closed()).await;
    assert_ne!(ready().await.code, 0);
    // The time that keepalived needs to move the IP.
    tokio::time::sleep(Duration::from_secs(4)).await;
    client.send("T", 0, "before the address leaves", "").await;
    stopping.await.unwrap();
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_the_virtual_ip_does_not_wait_for_it_to_leave() {
    // The second address is that of a balancer on the replica's machine.
    for address in ["10.0.0.50:10911", "10.0.0.1:20911"] {
        let (mut cluster, _name_server) = start(&[("raftGroupAddress", address)]).await;
        let started = tokio::time::Instant::now();
        cluster.stop_replica(0).await;
        assert!(started.elapsed() < Duration::from_secs(5), "{address}");
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_port_of_the_name_server_decides_between_inner_and_external_addresses() {
    let (cluster, _name_server) = start(&[GROUP_ADDRESS]).await;
    for number in 0..3 {
        update(&cluster.client(number), &format!("externalAddress=out:{}", number + 1)).await;
    }
    let with_leader = [(0, "out:2"), (1, "out:1"), (3, "out:3")];
    wait_for_route(&cluster, EXTERNAL_NAME_SERVER, stock_request(), &with_leader).await;
    for client in cluster.clients() {
        update(&client, "raftGroupExternalAddress=out:9").await;
    }
    wait_for_route(
        &cluster,
        EXTERNAL_NAME_SERVER,
        stock_request(),
        &[(0, "out:9"), (1, "out:1"), (2, "out:2"), (3, "out:3")],
    )
    .await;
    wait_for_route(&cluster, EXTERNAL_NAME_SERVER, route_request("T"), &with_leader).await;
    wait_for_route(&cluster, NAME_SERVER, stock_request(), &WITH_GROUP).await;
    for (server, pairs) in [(EXTERNAL_NAME_SERVER, with_leader), (NAME_SERVER, WITH_LEADER)] {
        let request = RemotingCommand::request(RequestCode::GetBrokerClusterInfo);
        let info =
            ClusterInfo::decode(&Client::with_network(cluster.network(), server).call(request).await.body)
                .unwrap();
        assert_eq!(info.broker_addr_table["broker-a"].broker_addrs, addresses(&pairs));
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn name_servers_and_the_advertised_address_change_at_run_time() {
    let (cluster, _name_server) = start(&[]).await;
    let _other = name_server(&cluster, 1);
    for client in cluster.clients() {
        update(&client, &format!("namesrvAddr={OTHER_NAME_SERVER}")).await;
    }
    wait_for_route(&cluster, OTHER_NAME_SERVER, stock_request(), &WITH_LEADER).await;
    wait_for_route(&cluster, NAME_SERVER, stock_request(), &[]).await;
    for line in ["brokerIP1=mapped", "listenPort=32768"] {
        update(&cluster.client(1), line).await;
    }
    wait_for_route(&cluster, OTHER_NAME_SERVER, stock_request(), &[(0, "mapped:32768"), (1, N0), (3, N2)])
        .await;
    // The leader still listens on its old address, and followers forward there.
    cluster.client(0).send("T", 0, "forwarded", "").await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_keeps_its_zone_through_a_failover_and_a_restart_of_the_name_server() {
    for preferred in ["n1", ""] {
        let mut cluster =
            TestCluster::unstarted(&[("namesrvAddr", NAME_SERVER), ("preferredLeaderIds", preferred)]);
        let name_server_handle = name_server(&cluster, 0);
        for (number, zone) in ["az0", "az1", "az2"].into_iter().enumerate() {
            cluster.set_config("rocketmq.zone", zone);
            cluster.start_replica(number).await;
        }
        cluster.transfer_leader_to(1).await;
        cluster.client(1).send("T", 0, "creates the topic", "").await;
        let in_zone = |zone: &str| stock_request().with_ext("__ZONE_MODE", "true").with_ext(ZONE_NAME, zone);
        wait_for_route(&cluster, NAME_SERVER, in_zone("az1"), &WITH_LEADER).await;
        cluster.stop_replica(1).await;
        name_server_handle.stop().await;
        let _name_server = name_server(&cluster, 0);
        tokio::time::sleep(Duration::from_secs(40)).await;
        for zone in ["az0", "az1", "az2"] {
            let brokers = brokers(&cluster, NAME_SERVER, in_zone(zone)).await;
            assert_eq!(brokers.is_empty(), zone != "az1", "{zone} {preferred}");
        }
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_keeps_its_zone_through_a_failover_in_its_first_second() {
    let mut cluster = TestCluster::unstarted(&[("namesrvAddr", NAME_SERVER)]);
    let (_name_server, zones) = (name_server(&cluster, 0), ["az0", "az1", "az2"]);
    for (number, zone) in zones.into_iter().enumerate() {
        cluster.set_config("rocketmq.zone", zone);
        cluster.start_replica(number).await;
    }
    let first = cluster.leader().await;
    cluster.client(first).send("T", 0, "creates the topic", "").await;
    cluster.stop_replica(first).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    let in_zone = stock_request().with_ext("__ZONE_MODE", "true").with_ext(ZONE_NAME, zones[first]);
    assert!(!brokers(&cluster, NAME_SERVER, in_zone).await.is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_without_a_preferred_leader_moves_to_the_zone_of_a_transfer() {
    let (cluster, _name_server) = start(&[GROUP_ADDRESS, ("rocketmq.zone", "az1")]).await;
    wait_for_route(&cluster, NAME_SERVER, route_request("T"), &WITH_LEADER).await;
    update(&cluster.client(2), "rocketmq.zone=az2").await;
    let in_zone = |zone: &str| stock_request().with_ext("__ZONE_MODE", "true").with_ext(ZONE_NAME, zone);
    assert_eq!(brokers(&cluster, NAME_SERVER, in_zone("az1")).await.len(), 1);
    assert_eq!(brokers(&cluster, NAME_SERVER, in_zone("az2")).await.len(), 0);
    cluster.transfer_leader_to(2).await;
    wait_for_route(&cluster, NAME_SERVER, in_zone("az2"), &WITH_GROUP).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_takes_the_new_zone_of_a_home_that_no_longer_leads() {
    let (mut cluster, _name_server) = start(&[GROUP_ADDRESS, ("rocketmq.zone", "az1")]).await;
    let in_zone = |zone: &str| stock_request().with_ext("__ZONE_MODE", "true").with_ext(ZONE_NAME, zone);
    wait_for_route(&cluster, NAME_SERVER, in_zone("az1"), &WITH_GROUP).await;
    for zone in ["az2", ""] {
        cluster.stop_replica(1).await;
        cluster.set_config("rocketmq.zone", zone);
        cluster.start_replica(1).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        for requested in ["az1", "az2"] {
            let brokers = brokers(&cluster, NAME_SERVER, in_zone(requested)).await;
            assert_eq!(brokers.is_empty(), requested != zone, "{requested} {zone}");
        }
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_reply_reaches_a_requester_that_is_connected_only_to_a_follower() {
    let (cluster, _name_server) = start(&[GROUP_ADDRESS]).await;
    let (requester, responder) = (cluster.client(0), cluster.client(2));
    requester.heartbeat(&producer_heartbeat("asking@1", "PG")).await;
    let reply_to = |client: &str| {
        let header =
            send_header("DefaultCluster_REPLY_TOPIC", 0, &format!("REPLY_TO_CLIENT\u{1}{client}\u{2}"));
        RemotingCommand::request_with(RequestCode::SendReplyMessageV2, &header).with_body("a reply")
    };
    wait_until_async("the leader knows its followers", async || {
        responder.call(reply_to("asking@1")).await.code == 0
    })
    .await;
    parse_send_result(&responder.call(reply_to("asking@1")).await);
    assert_eq!(requester.push_count(RequestCode::PushReplyMessageToClient), 2);
    assert_eq!(requester.first_push(RequestCode::PushReplyMessageToClient).body, "a reply");
    assert_eq!(responder.call(reply_to("nobody@1")).await.code, 1);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_consumer_with_two_connections_is_one_member_and_stays_when_one_closes() {
    let (cluster, _name_server) = start(&[GROUP_ADDRESS]).await;
    let (direct, through_group) = (cluster.client(1), cluster.client(1));
    let members = async || {
        let request = RemotingCommand::request(RequestCode::GetConsumerConnectionList);
        let response = direct.call(request.with_ext("consumerGroup", "G")).await;
        ConsumerConnection::decode(&response.body).unwrap().connection_set.len()
    };
    for client in [&direct, &through_group] {
        client.register_consumer("c@1", "G", "T", "*").await;
    }
    assert_eq!(members().await, 1);
    let notified = direct.push_count(RequestCode::NotifyConsumerIdsChanged);
    through_group.connection().await.close();
    wait_until_async("the close is seen", async || {
        direct.push_count(RequestCode::NotifyConsumerIdsChanged) > notified
    })
    .await;
    assert_eq!(members().await, 1);
    cluster.stop().await;
}
