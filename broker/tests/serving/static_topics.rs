//! Static topics: logical queues whose ids differ from those of the physical ones.

use std::path::Path;

use disk::Disk;
use protocol::body::{Body, RegisterBrokerBody, TopicConfigAndQueueMapping};
use protocol::json::{self, Json};
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use crate::members::voter_count;
use crate::support::{
    Client, RecordingNameServer, commit_request, parse_pull_result, parse_send_result, pull_header,
    send_request, start, wait_until,
};
use crate::test_cluster::TestCluster;

/// The broker name that clients use for logical queues.
const LOGICAL: &str = "__syslo__global__";
/// This broker has the logical queues 1 and 4 of six.
const QUEUES: [i32; 2] = [1, 4];
const FILE: &str = "config/topicQueueMapping.json";

/// The mapping of the topic `S`, as RocketMQ writes it. The physical queues are numbered in the order of `logical`.
fn mapping_detail(epoch: i64, logical: &[i32]) -> String {
    let item = |(physical, logical)| {
        format!(
            r#"{logical}:[{{"bname":"broker-a","gen":0,"logicOffset":0,"queueId":{physical},"startOffset":0}}]"#
        )
    };
    let queues = logical.iter().enumerate().map(item).collect::<Vec<_>>().join(",");
    format!(
        r#"{{"bname":"broker-a","epoch":{epoch},"hostedQueues":{{{queues}}},"scope":"__global__","topic":"S","totalQueues":6}}"#
    )
}

fn topic_request(code: RequestCode, topic: &str) -> RemotingCommand {
    let fields = [
        ("topic", topic),
        ("defaultTopic", "TBW102"),
        ("readQueueNums", "3"),
        ("writeQueueNums", "3"),
        ("perm", "6"),
        ("topicFilterType", "SINGLE_TAG"),
        ("order", "false"),
    ];
    fields
        .into_iter()
        .fold(RemotingCommand::request(code), |request, (key, value)| request.with_ext(key, value))
}

/// Creates or updates a static topic. The error is the refusal's remark.
async fn put(client: &Client, topic: &str, detail: String) -> Result<(), String> {
    let response =
        client.call(topic_request(RequestCode::UpdateAndCreateStaticTopic, topic).with_body(detail)).await;
    if response.code == 0 { Ok(()) } else { Err(response.remark.unwrap_or_default()) }
}

async fn call(client: &Client, code: RequestCode) -> RemotingCommand {
    let response = client.call(topic_request(code, "S")).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
    response
}

async fn is_static(client: &Client) -> bool {
    let response = call(client, RequestCode::GetTopicConfig).await;
    TopicConfigAndQueueMapping::decode(&response.body).expect("a topic").mapping_detail.is_some()
}

async fn logical_bodies(client: &Client, queue: i32) -> Vec<String> {
    let pull = RemotingCommand::request_with(RequestCode::PullMessage, &pull_header("G", "S", queue, 0));
    let pulled = parse_pull_result(&client.call(pull.with_ext("bname", LOGICAL)).await);
    pulled.messages.into_iter().map(|message| message.body).collect()
}

/// The offset in the response to this request for a logical queue.
async fn logical_offset(client: &Client, code: RequestCode, queue: i32) -> Option<i64> {
    let request = topic_request(code, "S").with_ext("consumerGroup", "G").with_ext("bname", LOGICAL);
    let request =
        request.with_ext("queueId", &queue.to_string()).with_ext("timestamp", &i64::MAX.to_string());
    client.call(request).await.ext_fields.get("offset")?.parse().ok()
}

/// Sends "a" to logical queue 1, "b" and "c" to logical queue 4, and commits offset 1 there.
async fn fill(client: &Client) {
    for (queue, body, offset) in [(1, "a", 0), (4, "b", 0), (4, "c", 1)] {
        let sent = client.send("S", queue, body, "").await;
        assert_eq!((sent.queue, sent.offset), (queue, offset));
    }
    // The pull creates the group.
    assert_eq!(logical_bodies(client, 1).await, ["a"]);
    assert_eq!(client.call(commit_request("G", "S", 4, 1).with_ext("bname", LOGICAL)).await.code, 0);
}

async fn assert_filled(client: &Client) {
    assert_eq!(logical_offset(client, RequestCode::QueryConsumerOffset, 4).await, Some(1));
    assert_eq!(logical_offset(client, RequestCode::GetMaxOffset, 1).await, Some(1));
    assert_eq!(logical_offset(client, RequestCode::GetMaxOffset, 4).await, Some(2));
    assert_eq!(logical_offset(client, RequestCode::SearchOffsetByTimestamp, 4).await, Some(2));
    assert_eq!(logical_bodies(client, 1).await, ["a"]);
    assert_eq!(logical_bodies(client, 4).await, ["b", "c"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn logical_queues_are_registered_and_served_and_older_clients_see_the_physical_ones() {
    let (names, _server, address) = RecordingNameServer::listen("127.0.0.1:0");
    let node = start(&[("namesrvAddr", &address)]).await;
    let client = node.client();
    put(&client, "S", mapping_detail(7, &QUEUES)).await.expect("created");
    // rocketmq-streams updates its state topics like ordinary ones.
    call(&client, RequestCode::UpdateAndCreateTopic).await;
    let last = names.requests.lock().iter().rfind(|item| RequestCode::RegisterBroker == item.code).cloned();
    let body = RegisterBrokerBody::decode(&last.expect("a registration").body).expect("a body");
    assert_eq!(
        body.topic_config_serialize_wrapper.topic_queue_mapping_info_map["S"].to_json(),
        r#"{"bname":"broker-a","currIdMap":{"1":0,"4":1},"dirty":false,"epoch":7,"scope":"__global__","topic":"S","totalQueues":6}"#
    );
    fill(&client).await;
    assert_filled(&client).await;

    assert!(ResponseCode::NotLeaderForQueue == client.call(send_request("S", 0, "x", "")).await.code);
    assert_eq!(logical_offset(&client, RequestCode::GetMaxOffset, 0).await, None);
    let from_4_9 = RemotingCommand { version: 407, ..send_request("S", 1, "d", "") };
    for physical in [from_4_9, send_request("S", 1, "e", "").with_ext("lo", "false")] {
        assert_eq!(parse_send_result(&client.call(physical).await).queue, 1);
    }
    assert_eq!(client.pull("G", "S", 1, 0).await.bodies(), ["b", "c", "d", "e"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_static_topic_gets_no_queues_that_are_not_logical_ones() {
    let node = start(&[]).await;
    let client = node.client();
    put(&client, "S", mapping_detail(1, &QUEUES)).await.expect("created");
    let topic = async || {
        let response = call(&client, RequestCode::GetTopicConfig).await;
        let topic = TopicConfigAndQueueMapping::decode(&response.body).expect("a topic");
        (topic.read_queue_nums, topic.write_queue_nums, topic.perm, topic.mapping_detail.is_some())
    };
    let (read, write, ..) = topic().await;
    // As rocketmq-streams sends it to each of two broker names.
    let update = topic_request(RequestCode::UpdateAndCreateTopic, "S").with_ext("perm", "4");
    assert_eq!(
        client.call(update.with_ext("readQueueNums", "8").with_ext("writeQueueNums", "8")).await.code,
        0
    );
    assert_eq!(topic().await, (read, write, 4, true));
    let list = r#"{"topicConfigList":[{"topicName":"S","readQueueNums":1,"writeQueueNums":8,"perm":6}]}"#;
    let resize = RemotingCommand::request(RequestCode::UpdateAndCreateTopicList).with_body(list);
    assert_eq!(client.call(resize).await.code, 0);
    assert_eq!(topic().await, (read, write, 6, true));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_without_a_queue_goes_to_a_logical_one() {
    let node = start(&[]).await;
    let client = node.client();
    put(&client, "S", mapping_detail(1, &QUEUES)).await.expect("created");
    for _ in 0..6 {
        client.send("S", -1, "any", "").await;
    }
    for queue in QUEUES {
        assert_eq!(logical_bodies(&client, queue).await.len(), 3);
    }
    node.stop().await;
}

/// Creates the ordinary topic `S` with as many queues as `QUEUES` maps.
async fn create_with_two_queues(client: &Client) {
    let request = topic_request(RequestCode::UpdateAndCreateTopic, "S");
    let request = request.with_ext("readQueueNums", "2").with_ext("writeQueueNums", "2");
    assert_eq!(client.call(request).await.code, 0);
}

#[tokio::test(start_paused = true)]
async fn a_stale_file_does_not_make_a_recreated_topic_static() {
    let cluster = TestCluster::unstarted(&[]);
    let (disk, path) = (cluster.disk(0), cluster.root(0).join(FILE));
    let node = cluster.start_classic(0).await;
    put(&node.client(), "S", mapping_detail(1, &QUEUES)).await.expect("created");
    let slave_file = disk::read_file(disk, &path).expect("read").expect("a file");
    call(&node.client(), RequestCode::DeleteTopicInBroker).await;
    create_with_two_queues(&node.client()).await;
    node.stop().await;

    // A slave adopts its master's topics without writing the file.
    disk::replace_file(disk, &path, &slave_file).expect("written");
    let node = cluster.start_classic(0).await;
    assert!(!is_static(&node.client()).await);
    call(&node.client(), RequestCode::UpdateAndCreateTopic).await;
    node.stop().await;

    // An earlier release leaves RocketMQ's file as it is. The topic now has a third queue.
    write_file(disk, &path, &mapping_detail(1, &QUEUES));
    let node = cluster.start_classic(0).await;
    assert!(!is_static(&node.client()).await);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_static_topic_grows_and_a_remapping_is_refused_with_a_reason() {
    let cluster = TestCluster::unstarted(&[]);
    let node = cluster.start_classic(0).await;
    let client = node.client();
    put(&client, "S", mapping_detail(7, &QUEUES)).await.expect("created");
    fill(&client).await;
    for (detail, reason) in [
        (
            mapping_detail(8, &QUEUES).replace("4:[", r#"4:[{"bname":"broker-b"},"#),
            "remapping is not supported",
        ),
        (mapping_detail(8, &[4, 1]), "remapping is not supported"),
        (mapping_detail(6, &QUEUES), "epoch 6 is older than 7"),
        (mapping_detail(8, &[1, 4, 5, 0]), "no valid queueId"),
        (mapping_detail(8, &QUEUES).replace("broker-a", "broker-b"), "is for broker broker-b"),
    ] {
        let error = put(&client, "S", detail).await.expect_err(reason);
        assert!(error.contains(reason), "{error}");
    }
    put(&client, "S", mapping_detail(8, &[1, 4, 5])).await.expect("extended");
    assert_eq!(client.send("S", 5, "f", "").await.queue, 5);
    assert_filled(&client).await;
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_broker_has_no_more_static_topics_than_name_servers_take() {
    let cluster = TestCluster::unstarted(&[]);
    let node = cluster.start_classic(0).await;
    let client = node.client();
    for number in 0..256 {
        put(&client, &format!("S{number}"), mapping_detail(7, &[])).await.expect("created");
    }
    assert!(
        put(&client, "S", mapping_detail(7, &[])).await.expect_err("too many").contains("256 static topics")
    );
    put(&client, "S0", mapping_detail(8, &QUEUES)).await.expect("extended");
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn static_topics_come_from_rocketmqs_file_and_go_back_into_it() {
    let cluster = TestCluster::unstarted(&[]);
    let (disk, path) = (cluster.disk(0), cluster.root(0).join(FILE));
    let node = cluster.start_classic(0).await;
    create_with_two_queues(&node.client()).await;
    node.stop().await;
    assert!(!disk.exists(&path), "a store without static topics has no such file");

    write_file(
        disk,
        &path,
        &mapping_detail(7, &QUEUES).replace(r#""logicOffset":0"#, r#""logicOffset":10000"#),
    );
    let refusal =
        cluster.try_start_from(0, &classic_keys(&cluster)).await.err().expect("remapped").to_string();
    assert!(
        refusal.contains("topicQueueMapping.json: static topic S") && refusal.contains("remapping"),
        "{refusal}"
    );

    write_file(disk, &path, &mapping_detail(7, &QUEUES));
    let node = cluster.start_classic(0).await;
    fill(&node.client()).await;
    put(&node.client(), "S", mapping_detail(8, &[1, 4, 5])).await.expect("extended");
    let file = json::parse(&disk::read_file(disk, &path).expect("read").expect("a file")).expect("JSON");
    let item = ["topicQueueMappingInfoMap", "S", "hostedQueues", "5"]
        .iter()
        .try_fold(&file, |value, name| value.get(name));
    assert!(String::from_utf8_lossy(&item.expect("queue 5").to_json()).contains(r#""queueId":2"#));
    node.stop().await;

    let node = cluster.start_classic(0).await;
    assert_filled(&node.client()).await;
    call(&node.client(), RequestCode::DeleteTopicInBroker).await;
    call(&node.client(), RequestCode::UpdateAndCreateTopic).await;
    node.stop().await;
    let node = cluster.start_classic(0).await;
    assert!(!is_static(&node.client()).await, "the mapping went with its topic");
    node.stop().await;
}

fn write_file(disk: &dyn Disk, path: &Path, detail: &str) {
    let text = format!(r#"{{"topicQueueMappingInfoMap":{{"S":{detail}}}}}"#);
    disk::replace_file(disk, path, text.as_bytes()).expect("written");
}

fn classic_keys(cluster: &TestCluster) -> daemon::Properties {
    let mut keys = cluster.properties(0);
    keys.insert("enableDLegerCommitLog", "false");
    keys
}

#[tokio::test(start_paused = true)]
async fn every_replica_serves_logical_queues_also_after_a_failover_and_a_power_cut() {
    let mut cluster = TestCluster::start(&[]).await;
    let first = cluster.leader().await;
    let follower = cluster.client((first + 1) % 3);
    put(&follower, "S", mapping_detail(7, &QUEUES)).await.expect("created");
    fill(&follower).await;
    for client in cluster.clients() {
        assert_filled(&client).await;
    }
    cluster.stop_replica(first).await;
    assert_filled(&cluster.client(cluster.leader().await)).await;
    cluster.start_replica(first).await;
    cluster.cut_power().await;
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    assert_filled(&cluster.client(cluster.leader().await)).await;
    cluster.stop().await;
}

/// The bootstrapping replica's metadata reaches the others as a snapshot.
#[tokio::test(start_paused = true)]
async fn a_group_that_is_bootstrapped_on_rocketmqs_store_has_its_static_topics_on_every_replica() {
    let mut cluster = TestCluster::unstarted(&[]);
    let node = cluster.start_classic(0).await;
    create_with_two_queues(&node.client()).await;
    node.client().send("Other", 0, "x", "").await;
    node.stop().await;
    write_file(cluster.disk(0), &cluster.root(0).join(FILE), &mapping_detail(7, &QUEUES));
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    fill(&cluster.client(cluster.leader().await)).await;
    wait_until("all vote", || voter_count(&cluster, 0) == 3).await;
    cluster.transfer_leader_to(1).await;
    cluster.stop_replica(0).await;
    assert_filled(&cluster.client(cluster.leader().await)).await;
    cluster.start_replica(0).await;
    cluster.stop().await;
}
