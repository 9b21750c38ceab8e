//! A consumer group's initial offsets, and the queue locks of orderly consumers across a restart.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use broker::{Broker, Config, StartParams};
use daemon::Properties;
use disk::Disk;
use doubles::MemDisk;
use namesrv::NameServer;
use protocol::body::{
    Body, ConsumeFromWhere, ConsumeStats, ConsumeType, ConsumerData, LockBatchRequestBody,
    LockBatchResponseBody, MessageModel, MessageQueue,
};
use protocol::header::{DeleteSubscriptionGroupRequestHeader, QueryConsumerOffsetRequestHeader};
use protocol::{RemotingCommand, RequestCode};
use tokio::time::Instant;

use crate::pop_support::{create_topic, sleep_for};
use crate::simulated::{CLIENT, MASTER, SimWorld, copy_dir};
use crate::support::{Client, consumer_heartbeat, open_name_server_config, stop};
use crate::test_cluster::TestCluster;

const SECOND: Duration = Duration::from_secs(1);
const LOCKS: &str = "/store/config/orderLocks.json";

async fn send(client: &Client, queue: i32, count: usize) {
    for _ in 0..count {
        client.send("TopicA", queue, "body", "").await;
    }
}

/// Sends three messages to a queue and expires the first. A group without an offset then starts where its consumer
/// chooses.
async fn send_old_messages(client: &Client, queue: i32) {
    send(client, queue, 1).await;
    for _ in 0..5 {
        client.send("Filler", 0, &"x".repeat(30_000), "").await;
    }
    sleep_for(60 * SECOND).await;
    assert_eq!(client.call(RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)).await.code, 0);
    send(client, queue, 2).await;
    assert_eq!(client.pull("TOOLS_CONSUMER", "TopicA", queue, 0).await.min, 1);
}

/// A group's stored offset in queue 0. Queries on a new connection, because only a connection that has queried can get
/// an initial offset.
async fn stored_offset(world: &SimWorld, group: &str) -> Option<i64> {
    world.client().query_offset(group, "TopicA", Some(false)).await.1
}

async fn join(client: &Client, group: &str, change: impl FnOnce(&mut ConsumerData)) {
    let mut data = consumer_heartbeat(group, group, "TopicA", "*", 1);
    change(&mut data.consumer_data_set[0]);
    client.heartbeat(&data).await;
}

#[tokio::test(start_paused = true)]
async fn a_short_job_continues_where_it_first_pulled_and_its_lag_shows() {
    let (world, broker, job) = SimWorld::start_serving(&[]).await;
    send_old_messages(&job, 0).await;
    assert_eq!(job.query_offset("G", "TopicA", None).await.0, 22);
    assert_eq!(job.pull("G", "TopicA", 0, 3).await.code, 19);
    send(&job, 0, 2).await;
    // A later pull says nothing about what is consumed.
    assert_eq!(job.pull("G", "TopicA", 0, 5).await.code, 19);
    assert_eq!(stored_offset(&world, "G").await, Some(3));
    let request = RemotingCommand::request(RequestCode::GetConsumeStats).with_ext("consumerGroup", "G");
    let stats = ConsumeStats::decode(&job.call(request).await.body).expect("a body");
    assert_eq!(stats.offset_table[&MessageQueue::new("TopicA", "broker-a", 0)].lag(), 2);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn consumers_that_do_not_rely_on_their_groups_offset_get_none() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    send_old_messages(&client, 0).await;
    join(&client, "Broadcast", |data| data.message_model = MessageModel::Broadcasting).await;
    join(&client, "OwnOffsets", |data| data.consume_type = ConsumeType::ConsumeActively).await;
    for group in ["Broadcast", "TOOLS_CONSUMER", "CID_RMQ_SYS_TOOL"] {
        client.query_offset(group, "TopicA", None).await;
    }
    for group in ["Broadcast", "OwnOffsets", "NoHeartbeat", "TOOLS_CONSUMER", "CID_RMQ_SYS_TOOL"] {
        // A tool queries on another connection.
        assert_eq!(stored_offset(&world, group).await, None);
        assert_eq!(client.pull(group, "TopicA", 0, 1).await.code, 0);
        assert_eq!(stored_offset(&world, group).await, None, "{group}");
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_first_pull_records_no_illegal_offset_and_replaces_no_commit() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    send_old_messages(&client, 0).await;
    client.query_offset("G", "TopicA", None).await;
    for illegal in [-1, 9] {
        assert_eq!(client.pull("G", "TopicA", 0, illegal).await.code, 21);
        assert_eq!(stored_offset(&world, "G").await, None);
    }
    client.pull("G", "TopicA", 0, 0).await;
    assert_eq!(stored_offset(&world, "G").await, Some(1));

    client.query_offset("H", "TopicA", None).await;
    broker.parts().metadata.offsets.buffer("H", "TopicA", 0, 2);
    client.pull("H", "TopicA", 0, 3).await;
    assert_eq!(stored_offset(&world, "H").await, Some(2));
    stop(broker).await;
}

/// After a failover or a crash, the first pull that a broker sees may follow prefetched messages.
#[tokio::test(start_paused = true)]
async fn a_push_consumer_that_has_queried_elsewhere_gets_no_later_offset_than_it_would_start_at() {
    use ConsumeFromWhere::{ConsumeFromFirstOffset, ConsumeFromLastOffset, ConsumeFromTimestamp};
    for (is_old, from, expected) in [
        (true, ConsumeFromLastOffset, Some(2)),
        (true, ConsumeFromFirstOffset, Some(1)),
        (true, ConsumeFromTimestamp, None),
        (false, ConsumeFromLastOffset, Some(0)),
    ] {
        let (world, broker, client) = SimWorld::start_serving(&[]).await;
        if is_old {
            send_old_messages(&client, 0).await
        } else {
            send(&client, 0, 3).await
        }
        join(&client, "G", |data| data.consume_from_where = from).await;
        client.pull("G", "TopicA", 0, 2).await;
        assert_eq!(stored_offset(&world, "G").await, expected, "{from:?} {is_old}");
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_group_that_has_started_in_an_idle_queue_gets_no_old_messages_of_the_next() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    send_old_messages(&client, 1).await;
    assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(0)));
    client.pull("G", "TopicA", 0, 0).await;
    assert_eq!(client.query_offset("G", "TopicA", Some(false)).await, (0, Some(0)));
    let next = QueryConsumerOffsetRequestHeader {
        consumer_group: "G".into(),
        topic: "TopicA".into(),
        queue_id: 1,
        set_zero_if_not_found: None,
    };
    assert_eq!(client.call_with(RequestCode::QueryConsumerOffset, &next).await.code, 22);
    stop(broker).await;
}

/// The offset in the response to this request for queue 1.
async fn offset_in_second_queue(client: &Client, code: RequestCode) -> Option<i64> {
    let request = RemotingCommand::request(code).with_ext("consumerGroup", "G").with_ext("topic", "TopicA");
    client.call(request.with_ext("queueId", "1")).await.ext_fields.get("offset")?.parse().ok()
}

#[tokio::test(start_paused = true)]
async fn only_a_push_consumer_that_queries_the_end_chooses_for_the_other_queues() {
    use ConsumeFromWhere::{ConsumeFromFirstOffset, ConsumeFromLastOffset, ConsumeFromTimestamp};
    use ConsumeType::{ConsumeActively, ConsumePassively};
    for (kind, from, expected) in [
        (ConsumePassively, ConsumeFromLastOffset, Some(3)),
        (ConsumePassively, ConsumeFromFirstOffset, None),
        (ConsumePassively, ConsumeFromTimestamp, None),
        (ConsumeActively, ConsumeFromLastOffset, None),
    ] {
        let (world, broker, client) = SimWorld::start_serving(&[]).await;
        send_old_messages(&client, 1).await;
        join(&client, "G", |data| (data.consume_type, data.consume_from_where) = (kind, from)).await;
        assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(0)));
        client.pull("G", "TopicA", 0, 0).await;
        send(&client, 1, 2).await;
        let other = world.client();
        assert_eq!(
            offset_in_second_queue(&other, RequestCode::QueryConsumerOffset).await,
            expected,
            "{kind:?} {from:?}"
        );
        // A member that starts at the end gets the max offset from when its group started. Other requests get the
        // current one.
        assert_eq!(offset_in_second_queue(&client, RequestCode::GetMaxOffset).await, Some(5));
        if expected.is_none() {
            assert_eq!(offset_in_second_queue(&other, RequestCode::GetMaxOffset).await, Some(3));
        }
        assert_eq!(offset_in_second_queue(&other, RequestCode::GetMaxOffset).await, Some(5));
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_adds_a_topic_starts_it_although_it_is_assigned_no_queue() {
    let (world, broker, old) = SimWorld::start_serving(&[]).await;
    send_old_messages(&old, 1).await;
    let new = world.client();
    for (client, id, topics) in [(&old, "old", &["Filler"][..]), (&new, "new", &["Filler", "TopicA"][..])] {
        let mut data = consumer_heartbeat(id, "G", "%RETRY%G", "*", 1);
        let member = &mut data.consumer_data_set[0];
        member.consume_from_where = ConsumeFromWhere::ConsumeFromLastOffset;
        for topic in topics {
            let mut topic_data = consumer_heartbeat(id, "G", topic, "*", 1).consumer_data_set.remove(0);
            member.subscription_data_set.append(&mut topic_data.subscription_data_set);
        }
        assert_eq!(broker.parts().metadata.offsets.len(), 0);
        client.heartbeat(&data).await;
        sleep_for(SECOND).await;
    }
    send(&old, 1, 2).await;
    sleep_for(60 * SECOND).await;
    assert_eq!(offset_in_second_queue(&world.client(), RequestCode::QueryConsumerOffset).await, Some(3));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_broker_remembers_across_a_kill_where_a_group_started_in_its_unread_queues() {
    let (mut world, broker, client) = SimWorld::start_serving(&[]).await;
    send_old_messages(&client, 1).await;
    client.query_offset("G", "TopicA", None).await;
    client.pull("G", "TopicA", 0, 0).await;
    sleep_for(SECOND).await;
    send(&client, 1, 2).await;
    world.kill(broker).await;
    let (broker, client) = (world.start(&[]).await, world.client());
    assert_eq!(offset_in_second_queue(&client, RequestCode::QueryConsumerOffset).await, None);
    assert_eq!(offset_in_second_queue(&client, RequestCode::GetMaxOffset).await, Some(3));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_query_without_a_pull_starts_no_group() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    send_old_messages(&client, 1).await;
    assert_eq!(offset_in_second_queue(&client, RequestCode::QueryConsumerOffset).await, None);
    send(&client, 1, 2).await;
    sleep_for(11 * SECOND).await;
    assert_eq!(broker.parts().metadata.offsets.len(), 0);
    assert_eq!(offset_in_second_queue(&client, RequestCode::QueryConsumerOffset).await, None);
    assert_eq!(offset_in_second_queue(&client, RequestCode::GetMaxOffset).await, Some(5));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_leaves_a_first_pull_to_its_leader() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    send(&cluster.client(leader), 0, 3).await;
    let job = cluster.client((leader + 1) % 3);
    // The group exists, so that the follower could serve the pull.
    job.pull("G", "TopicA", 0, 3).await;
    sleep_for(SECOND).await;
    assert_eq!(job.query_offset("G", "TopicA", Some(false)).await.0, 22);
    assert_eq!(job.pull("G", "TopicA", 0, 1).await.next, 3);
    job.pull("G", "TopicA", 0, 3).await;
    sleep_for(2 * SECOND).await;
    cluster.transfer_leader_to((leader + 2) % 3).await;
    assert_eq!(job.query_offset("G", "TopicA", None).await, (0, Some(1)));
    cluster.stop().await;
}

fn machine(number: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 1, number))
}

fn name_server(world: &SimWorld) -> NameServer {
    let disk = Arc::new(MemDisk::new());
    NameServer::start(open_name_server_config(), &world.runtime, &world.host(machine(100)), disk)
        .expect("it starts")
}

/// Starts the master of `broker-<number>` and waits for its registration.
async fn start_master(world: &SimWorld, number: u8, disk: &Arc<MemDisk>) -> (Broker, Client) {
    let keys = Properties::from_iter([
        ("storePathRootDir", "/store".to_owned()),
        ("brokerName", format!("broker-{number}")),
        ("brokerIP1", machine(number).to_string()),
        ("namesrvAddr", format!("{}:9876", machine(100))),
        ("mappedFileSizeCommitLog", "65536".to_owned()),
        ("maxMessageSize", "32768".to_owned()),
        ("fileReservedTime", "0".to_owned()),
        ("openToAll", "true".to_owned()),
    ]);
    let (config, _) = Config::parse(&keys).expect("a configuration");
    let start = StartParams {
        disk: Arc::clone(disk) as _,
        runtime: world.runtime.clone(),
        network: world.host(machine(number)),
        ..StartParams::new(config)
    };
    let broker = Broker::start(start).await.expect("it starts");
    sleep_for(SECOND).await;
    (broker, Client::with_network(world.host(CLIENT), &format!("{}:10911", machine(number))))
}

#[tokio::test(start_paused = true)]
async fn name_servers_that_hang_give_a_new_group_no_old_messages() {
    let world = SimWorld::new();
    let _name_servers = [100, 101].map(|number| {
        let (network, disk) = (world.host(machine(number)), Arc::new(MemDisk::new()));
        NameServer::start(open_name_server_config(), &world.runtime, &network, disk).expect("it starts")
    });
    let broker = world.start(&[("namesrvAddr", "10.0.1.100:9876;10.0.1.101:9876")]).await;
    let client = world.client();
    send_old_messages(&client, 0).await;
    world.network.cut(MASTER, machine(100));
    assert_eq!(client.query_offset("New", "TopicA", None).await, (22, None));
    world.network.cut(MASTER, machine(101));
    assert_eq!(client.query_offset("G", "TopicA", None).await, (22, None));
    assert_eq!(initial_offset(&client, "G").await, 3);
    stop(broker).await;
}

/// The initial offset in queue 0 of a consumer that starts at the end.
async fn initial_offset(client: &Client, group: &str) -> i64 {
    if let (_, Some(stored)) = client.query_offset(group, "TopicA", None).await {
        return stored;
    }
    let request = RemotingCommand::request(RequestCode::GetMaxOffset).with_ext("topic", "TopicA");
    let response = client.call(request.with_ext("queueId", "0")).await;
    response.ext_fields.get("offset").and_then(|offset| offset.parse().ok()).expect("an offset")
}

/// Starts two broker names, each with old messages at offsets 1 and 2 of queue 0.
async fn two_brokers_with_old_messages(world: &SimWorld, disks: &[Arc<MemDisk>; 2]) -> [(Broker, Client); 2] {
    let names = [start_master(world, 1, &disks[0]).await, start_master(world, 2, &disks[1]).await];
    for (_, client) in &names {
        send_old_messages(client, 0).await;
    }
    sleep_for(SECOND).await;
    names
}

/// Starts G with a pull consumer at the end of queue 0.
async fn start_group(client: &Client) {
    let offset = initial_offset(client, "G").await;
    assert_eq!((offset, client.pull("G", "TopicA", 0, offset).await.code), (3, 19));
    sleep_for(SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn a_name_that_was_unreachable_starts_a_group_when_the_group_started_elsewhere() {
    let world = SimWorld::new();
    let _name_server = name_server(&world);
    let [(first, at_first), (second, at_second)] =
        two_brokers_with_old_messages(&world, &Default::default()).await;
    // The connection exists, so the query arrives when the link returns.
    initial_offset(&at_first, "Other").await;
    world.network.cut(machine(1), machine(2));
    start_group(&at_first).await;
    send(&at_second, 0, 2).await;
    sleep_for(5 * SECOND).await;
    world.network.repair(machine(1), machine(2));
    sleep_for(5 * SECOND).await;
    assert_eq!(initial_offset(&at_second, "G").await, 3);
    stop(first).await;
    stop(second).await;
}

#[tokio::test(start_paused = true)]
async fn a_name_that_was_unreachable_skips_nothing_after_both_names_have_restarted() {
    let (world, disks) = (SimWorld::new(), Default::default());
    let _name_server = name_server(&world);
    let [(first, at_first), (second, at_second)] = two_brokers_with_old_messages(&world, &disks).await;
    world.network.refuse(machine(1), machine(2));
    start_group(&at_first).await;
    send(&at_second, 0, 2).await;
    world.network.repair(machine(1), machine(2));
    stop(first).await;
    let (first, _) = start_master(&world, 1, &disks[0]).await;
    stop(second).await;
    let (second, at_second) = start_master(&world, 2, &disks[1]).await;
    stop(first).await;
    assert_eq!(initial_offset(&at_second, "G").await, 3);
    stop(second).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_started_under_an_earlier_release_gets_all_messages_of_its_next_name() {
    let (world, disks) = (SimWorld::new(), Default::default());
    let _name_server = name_server(&world);
    let [(first, at_first), (second, _)] = two_brokers_with_old_messages(&world, &disks).await;
    join(&at_first, "G", |_| ()).await;
    // Such a group has offsets, and no record of its start.
    first.parts().metadata.offsets.buffer("G", "TopicA", 0, 3);
    stop(second).await;
    sleep_for(SECOND).await;
    let (second, at_second) = start_master(&world, 2, &disks[1]).await;
    assert_eq!(initial_offset(&at_second, "G").await, 1);
    stop(first).await;
    stop(second).await;
}

#[tokio::test(start_paused = true)]
async fn a_name_that_has_missed_a_start_does_not_make_a_third_name_skip() {
    let world = SimWorld::new();
    let _name_server = name_server(&world);
    let [(first, at_first), (second, at_second)] =
        two_brokers_with_old_messages(&world, &Default::default()).await;
    let (third, at_third) = start_master(&world, 3, &Arc::default()).await;
    send_old_messages(&at_third, 0).await;
    sleep_for(SECOND).await;
    [2, 3].into_iter().for_each(|other| world.network.refuse(machine(1), machine(other)));
    start_group(&at_first).await;
    send(&at_third, 0, 2).await;
    [2, 3].into_iter().for_each(|other| world.network.repair(machine(1), machine(other)));
    sleep_for(20 * SECOND).await;
    start_group(&at_second).await;
    assert_eq!(initial_offset(&at_third, "G").await, 3);
    for broker in [first, second, third] {
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_that_starts_with_a_commit_skips_nothing_while_that_name_is_down() {
    let world = SimWorld::new();
    let _name_server = name_server(&world);
    let [(first, at_first), (second, at_second)] =
        two_brokers_with_old_messages(&world, &Default::default()).await;
    join(&at_first, "G", |_| ()).await;
    assert_eq!(at_first.commit("G", "TopicA", 0, 3).await, 0);
    sleep_for(SECOND).await;
    stop(first).await;
    send(&at_second, 0, 2).await;
    assert_eq!(initial_offset(&at_second, "G").await, 3);
    stop(second).await;
}

#[tokio::test(start_paused = true)]
async fn a_name_that_is_killed_just_after_a_group_has_started_elsewhere_skips_nothing() {
    let (world, disks) = (SimWorld::new(), Default::default());
    let _name_server = name_server(&world);
    let [(first, at_first), (second, at_second)] = two_brokers_with_old_messages(&world, &disks).await;
    start_group(&at_first).await;
    send(&at_second, 0, 2).await;
    let after_kill = Arc::new(MemDisk::new());
    copy_dir(&*disks[1], &*after_kill, Path::new("/store"));
    stop(second).await;
    let (second, at_second) = start_master(&world, 2, &after_kill).await;
    stop(first).await;
    assert_eq!(initial_offset(&at_second, "G").await, 3);
    stop(second).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_started_during_an_outage_may_still_choose_the_first_message() {
    let (world, disks) = (SimWorld::new(), Default::default());
    let _name_server = name_server(&world);
    let [(first, at_first), (second, _)] = two_brokers_with_old_messages(&world, &disks).await;
    stop(second).await;
    start_group(&at_first).await;
    let (second, at_second) = start_master(&world, 2, &disks[1]).await;
    send(&at_second, 0, 2).await;
    assert_eq!(second.parts().metadata.offsets.len(), 0);
    assert_eq!(at_second.query_offset("G", "TopicA", None).await, (22, None));
    assert_eq!(initial_offset(&at_second, "G").await, 3);
    stop(first).await;
    stop(second).await;
}

/// Registers group G for TopicA and commits an offset.
async fn consume(client: &Client) {
    create_topic(client, "TopicA", 2).await;
    join(client, "G", |_| ()).await;
    assert_eq!(client.commit("G", "TopicA", 0, 0).await, 0);
}

#[tokio::test(start_paused = true)]
async fn only_the_groups_that_have_consumed_a_topic_get_start_offsets_on_its_next_broker_name() {
    let world = SimWorld::new();
    let _name_server = name_server(&world);
    let (first, at_first) = start_master(&world, 1, &Arc::new(MemDisk::new())).await;
    let (second, at_second) = start_master(&world, 2, &Arc::new(MemDisk::new())).await;
    consume(&at_first).await;
    join(&at_first, "Broadcast", |data| data.message_model = MessageModel::Broadcasting).await;
    join(&at_first, "Deleted", |_| ()).await;
    for group in ["Deleted", "TOOLS_CONSUMER"] {
        assert_eq!(at_first.commit(group, "TopicA", 0, 0).await, 0);
    }
    let deletion = DeleteSubscriptionGroupRequestHeader { group_name: "Deleted".into(), clean_offset: false };
    assert_eq!(at_first.call_with(RequestCode::DeleteSubscriptionGroup, &deletion).await.code, 0);

    create_topic(&at_second, "TopicA", 3).await;
    let offsets = &second.parts().metadata.offsets;
    assert_eq!(Vec::from_iter(offsets.groups_of("TopicA")), ["G"]);
    assert_eq!(offsets.queue_offsets("G", "TopicA"), [(0, 0), (1, 0), (2, 0)].into());
    assert!(
        second.parts().metadata.groups.get("G").is_some()
            && second.parts().metadata.groups.get("Deleted").is_none()
    );

    // Once the topic has old messages, a topic update seeds no more groups.
    send_old_messages(&at_second, 0).await;
    join(&at_first, "Late", |_| ()).await;
    assert_eq!(at_first.commit("Late", "TopicA", 0, 0).await, 0);
    create_topic(&at_second, "TopicA", 3).await;
    assert_eq!(Vec::from_iter(offsets.groups_of("TopicA")), ["G"]);
    stop(first).await;
    stop(second).await;
}

#[tokio::test(start_paused = true)]
async fn a_broker_name_that_is_down_delays_no_topic_and_is_queried_when_it_returns() {
    let world = SimWorld::new();
    let _name_server = name_server(&world);
    let disk = Arc::new(MemDisk::new());
    let (first, at_first) = start_master(&world, 1, &disk).await;
    let (second, at_second) = start_master(&world, 2, &Arc::new(MemDisk::new())).await;
    consume(&at_first).await;
    stop(first).await;
    let started = Instant::now();
    create_topic(&at_second, "TopicA", 2).await;
    assert!(started.elapsed() < SECOND);
    send_old_messages(&at_second, 0).await;
    let (first, _) = start_master(&world, 1, &disk).await;
    sleep_for(15 * SECOND).await;
    assert_eq!(at_second.query_offset("G", "TopicA", None).await, (0, Some(1)));
    stop(first).await;
    stop(second).await;
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_a_send_creates_on_another_broker_name_gets_start_offsets() {
    let world = SimWorld::new();
    let _name_server = name_server(&world);
    let (first, at_first) = start_master(&world, 1, &Arc::new(MemDisk::new())).await;
    let (second, at_second) = start_master(&world, 2, &Arc::new(MemDisk::new())).await;
    consume(&at_first).await;
    send(&at_second, 0, 3).await;
    sleep_for(SECOND).await;
    assert_eq!(at_second.query_offset("G", "TopicA", Some(false)).await, (0, Some(0)));
    stop(first).await;
    stop(second).await;
}

#[tokio::test(start_paused = true)]
async fn many_groups_get_offsets_in_many_added_queues() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    create_topic(&client, "TopicA", 1).await;
    let offsets = &broker.parts().metadata.offsets;
    (0..200).for_each(|group| offsets.buffer(&format!("G{group}"), "TopicA", 0, 0));
    create_topic(&client, "TopicA", 100).await;
    assert_eq!(offsets.len(), 20_000);
    stop(broker).await;
}

fn lock_request(code: RequestCode, client_id: &str, queue: i32) -> RemotingCommand {
    let body = LockBatchRequestBody {
        client_id: client_id.into(),
        consumer_group: "G".into(),
        mq_set: [MessageQueue::new("TopicA", "broker-a", queue)].into(),
        only_this_broker: false,
    };
    RemotingCommand::request(code).with_body(body.encode())
}

/// Whether a client gets the lock of a queue.
pub async fn try_lock(world: &SimWorld, client_id: &str, queue: i32) -> bool {
    let response = world.client().call(lock_request(RequestCode::LockBatchMq, client_id, queue)).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    !LockBatchResponseBody::decode(&response.body).expect("a body").lock_ok_mq_set.is_empty()
}

#[tokio::test(start_paused = true)]
async fn a_lock_outlasts_a_restart_unless_it_was_released_or_has_expired() {
    for is_killed in [false, true] {
        let (mut world, broker, client) = SimWorld::start_serving(&[]).await;
        assert!(try_lock(&world, "first", 0).await && try_lock(&world, "first", 1).await);
        // Only queue 0 is renewed.
        for _ in 0..5 {
            sleep_for(20 * SECOND).await;
            assert!(try_lock(&world, "first", 0).await);
        }
        assert!(try_lock(&world, "first", 2).await && try_lock(&world, "first", 3).await);
        assert_eq!(client.call(lock_request(RequestCode::UnlockBatchMq, "first", 3)).await.code, 0);
        if is_killed {
            world.kill(broker).await;
        } else {
            stop(broker).await;
        }
        let broker = world.start(&[]).await;
        for (queue, is_free) in [(0, false), (1, true), (2, false), (3, true)] {
            assert_eq!(try_lock(&world, "second", queue).await, is_free, "{queue}");
        }
        assert!(try_lock(&world, "first", 0).await);
        stop(broker).await;
        sleep_for(61 * SECOND).await;
        let broker = world.start(&[]).await;
        assert!(try_lock(&world, "second", 0).await);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_that_is_not_written_still_holds_for_as_long_as_its_client_trusts_it() {
    let (mut world, broker, _) = SimWorld::start_serving(&[]).await;
    let file = |world: &SimWorld| disk::read_file(&*world.disk, Path::new(LOCKS)).expect("readable");
    assert_eq!(file(&world), None);
    assert!(try_lock(&world, "first", 0).await);
    let saved = file(&world);
    sleep_for(24 * SECOND).await;
    assert!(try_lock(&world, "first", 0).await && !try_lock(&world, "second", 0).await);
    assert_eq!(file(&world), saved);
    world.kill(broker).await;
    let broker = world.start(&[]).await;
    sleep_for(30 * SECOND).await;
    assert!(!try_lock(&world, "second", 0).await);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_keeps_no_consumer_from_its_lock_and_saves_it_later() {
    let disk = Arc::new(MemDisk::new());
    let mut world = SimWorld { disk: Arc::clone(&disk) as Arc<dyn Disk>, ..SimWorld::new() };
    let broker = world.start(&[]).await;
    disk.set_capacity(Some(0));
    assert!(try_lock(&world, "first", 0).await && !try_lock(&world, "second", 0).await);
    disk.set_capacity(None);
    sleep_for(6 * SECOND).await;
    world.kill(broker).await;
    let broker = world.start(&[]).await;
    assert!(!try_lock(&world, "second", 0).await);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn the_locks_that_release_0_10_saved_are_read_and_a_corrupt_file_stops_no_start() {
    let saved = r#"{"locks":[["G",{"topic":"TopicA","broker":"broker-a","queue":0},["first",1767225600000]]],"swept_ms":0}"#;
    for (text, is_free) in [(saved, false), (&saved[..40], true)] {
        let (world, broker, _) = SimWorld::start_serving(&[]).await;
        stop(broker).await;
        disk::replace_file(&*world.disk, Path::new(LOCKS), text.as_bytes()).expect("written");
        let broker = world.start(&[]).await;
        assert_eq!(try_lock(&world, "second", 0).await, is_free);
        stop(broker).await;
    }
}
