//! Some client libraries misread error responses, so the broker fails each request in the way that is safe for its
//! client.

use std::time::Duration;

use protocol::header::{
    ConsumerSendMsgBackRequestHeader, CreateTopicRequestHeader, QueryConsumerOffsetRequestHeader,
};
use protocol::{LanguageCode, RemotingCommand, RequestCode};
use tokio::time::{Instant, sleep, timeout};

use crate::admin::create_topic_header;
use crate::simulated::SimWorld;
use crate::support::{Client, send_request, stop};
use crate::test_cluster::{TestCluster, host};

/// A client's language and version.
type ClientVersion = (LanguageCode, i32);

const GO: ClientVersion = (LanguageCode::Go, 317);
const CPP: ClientVersion = (LanguageCode::Cpp, 335);
const JAVA_4: ClientVersion = (LanguageCode::Java, 407);
const JAVA_5: ClientVersion = (LanguageCode::Java, 413);

fn with_client_version((language, version): ClientVersion, request: RemotingCommand) -> RemotingCommand {
    RemotingCommand { language, version, ..request }
}

/// The response code, or `None` if the broker withholds its response for 20 s.
async fn code(client: &Client, library: ClientVersion, request: RemotingCommand) -> Option<i32> {
    let response = timeout(Duration::from_secs(20), client.call(with_client_version(library, request))).await;
    response.ok().map(|response| response.code)
}

fn send_back(offset: i64) -> RemotingCommand {
    let header =
        ConsumerSendMsgBackRequestHeader { group: "G".into(), offset, delay_level: 1, ..Default::default() };
    RemotingCommand::request_with(RequestCode::ConsumerSendMsgBack, &header)
}

fn query(topic: &str) -> RemotingCommand {
    let header = QueryConsumerOffsetRequestHeader {
        consumer_group: "G".into(),
        topic: topic.into(),
        ..Default::default()
    };
    RemotingCommand::request_with(RequestCode::QueryConsumerOffset, &header)
}

fn members() -> RemotingCommand {
    RemotingCommand::request(RequestCode::GetConsumerListByGroup).with_ext("consumerGroup", "G")
}

/// Starts a Raft group with leader n0 and one message, and returns that message's log position.
async fn start() -> (TestCluster, i64) {
    let cluster = TestCluster::start(&[]).await;
    cluster.transfer_leader_to(0).await;
    let client = cluster.client(0);
    client.send("T", 0, "fails once", "").await;
    let position = client.pull_until_found("G", "T", 0, 0).await.messages[0].physical_offset;
    (cluster, position as i64)
}

#[tokio::test(start_paused = true)]
async fn a_group_without_a_majority_sends_no_error_that_a_client_misreads() {
    let (cluster, position) = start().await;
    for (one, other) in [(0, 1), (0, 2), (1, 2)] {
        cluster.memory_network().cut(host(one), host(other));
    }
    for client in cluster.clients() {
        for (library, request) in [(GO, send_back(position)), (JAVA_4, query("T")), (GO, members())] {
            assert_eq!(code(&client, library, request.clone()).await, None);
            assert_eq!(code(&client, JAVA_5, request).await, Some(14));
        }
        let started = Instant::now();
        let response = client.call(with_client_version(CPP, query("T"))).await;
        assert_eq!((response.code, response.ext_fields.get("offset")), (0, Some("-2")));
        assert!(started.elapsed() < Duration::from_secs(5), "C++ skips the queue after a timeout");
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn leader_and_follower_withhold_only_failures_that_can_pass() {
    let (cluster, position) = start().await;
    for client in cluster.clients() {
        assert_eq!(code(&client, GO, send_back(position).with_ext("group", "Unknown")).await, None);
        assert_eq!(code(&client, GO, send_back(1 << 40)).await, Some(1), "the message does not exist");
        assert_eq!(code(&client, GO, send_back(position)).await, Some(0));
        assert_eq!(code(&client, GO, members()).await, Some(1), "the group has no members");
        for library in [JAVA_4, CPP] {
            assert_eq!(code(&client, library, query("T")).await, Some(0));
            assert_eq!(code(&client, library, query("Other")).await, Some(22));
        }
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_send_back_of_go_follows_a_frozen_leader_to_its_successor() {
    let (cluster, position) = start().await;
    let client = cluster.client(1);
    client.send("T", 0, "connects the follower to its leader", "").await;
    [1, 2].into_iter().for_each(|other| cluster.memory_network().cut(host(0), host(other)));
    assert_eq!(code(&client, GO, send_back(position)).await, Some(0));
    assert_eq!(client.pull_until_found("G", "%RETRY%G", 0, 0).await.bodies(), ["fails once"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_offset_query_of_java_4_outlasts_three_seconds_without_a_leader() {
    let (cluster, _) = start().await;
    let client = cluster.client(0);
    [1, 2].into_iter().for_each(|other| cluster.memory_network().cut(host(0), host(other)));
    sleep(Duration::from_secs(2)).await;
    let heal = async {
        sleep(Duration::from_secs(3)).await;
        [1, 2].into_iter().for_each(|other| cluster.memory_network().repair(host(0), host(other)));
    };
    assert_eq!(tokio::join!(code(&client, JAVA_4, query("T")), heal).0, Some(0));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_withheld_response_does_not_delay_a_shutdown() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    assert_eq!(code(&client, GO, send_back(0)).await, None);
    let started = Instant::now();
    stop(broker).await;
    assert!(started.elapsed() < Duration::from_secs(2), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_consumer_that_pulls_without_an_offset_is_moved_to_that_of_its_group() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    for body in ["consumed", "waiting"] {
        client.send("T", 0, body, "").await;
    }
    assert_eq!(client.pull("G", "T", 0, -1).await.next, 0);
    assert_eq!(client.commit("G", "T", 0, 1).await, 0);
    let moved = client.pull("G", "T", 0, -1).await;
    assert_eq!((moved.code, moved.next), (21, 1));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_limit_refuses_the_sends_of_go_before_they_time_out() {
    let (_world, broker, client) = SimWorld::start_serving(&[("sendLimits", "topic:T,messages=10")]).await;
    client.send("T", 0, "creates the topic", "").await;
    let started = Instant::now();
    let sends = (0..100).map(|_| code(&client, GO, send_request("T", 0, "x", "")));
    let codes = futures_util::future::join_all(sends).await;
    let stored = codes.iter().filter(|code| **code == Some(0)).count() as u64;
    assert!((1..30).contains(&stored) && started.elapsed() < Duration::from_secs(1), "{codes:?}");
    assert_eq!(broker.parts().store.max_offset("T", 0), stored + 1);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_read_only_topic_takes_a_message_that_is_sent_back() {
    let (cluster, position) = start().await;
    let client = cluster.client(0);
    for (topic, level) in [("%DLQ%G", "-1"), ("%RETRY%G", "1")] {
        let header = CreateTopicRequestHeader { perm: protocol::perm::READ, ..create_topic_header(topic, 1) };
        assert_eq!(client.call_with(RequestCode::UpdateAndCreateTopic, &header).await.code, 0);
        assert_eq!(code(&client, GO, send_back(position).with_ext("delayLevel", level)).await, Some(0));
        assert_eq!(client.pull_until_found("G", topic, 0, 0).await.bodies(), ["fails once"]);
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn go_gets_a_response_if_its_group_can_have_no_retry_topic() {
    let (cluster, position) = start().await;
    let (client, group) = (cluster.client(0), "g".repeat(255));
    client.pull_until_found(&group, "T", 0, 0).await;
    assert_eq!(code(&client, GO, send_back(position).with_ext("group", &group)).await, Some(29));
    cluster.stop().await;
}
