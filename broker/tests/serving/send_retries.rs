//! A client that gets no response retries with the same unique key. The broker deduplicates a send that it knows to be
//! such a retry, and stores every other send.

use std::time::Duration;

use bytes::BytesMut;
use net::MemoryNetwork;
use protocol::header::CreateTopicRequestHeader;
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::{RemotingCommand, RequestCode, trireme_fields};

use crate::simulated::SimWorld;
use crate::support::{Client, SendResult, parse_send_result, send_header, stop, wait_until};
use crate::test_cluster::{CLIENT_HOST, TestCluster, host, stored_bodies};
use crate::timers::{delivered, recall, send_timer};
use crate::transactions::{COMMIT, ROLLBACK, end_transaction};

/// A send with this unique key. As in RocketMQ's clients, each attempt has another queue and a later born time.
fn request(key: &str, attempt: i32, extra: &str) -> RemotingCommand {
    let mut header = send_header("TopicA", attempt, &format!("UNIQ_KEY\u{1}{key}\u{2}{extra}"));
    header.born_timestamp += i64::from(attempt);
    RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(key.to_owned())
}

async fn send(client: &Client, key: &str, attempt: i32) -> SendResult {
    expect_sent(&client.call(request(key, attempt, "")).await)
}

/// Marks a request as coming from a client that generates a new id for each send.
fn with_id_per_send(request: RemotingCommand) -> RemotingCommand {
    request.with_ext(trireme_fields::ID_PER_SEND, "1")
}

async fn retry(client: &Client, key: &str, attempt: i32) -> SendResult {
    expect_sent(&client.call(with_id_per_send(request(key, attempt, ""))).await)
}

pub async fn update_topic(client: &Client, topic: &str, queues: i32, attributes: &str) -> RemotingCommand {
    let header = CreateTopicRequestHeader {
        topic: topic.into(),
        default_topic: "TBW102".into(),
        read_queue_nums: queues,
        write_queue_nums: queues,
        perm: 6,
        topic_filter_type: "SINGLE_TAG".into(),
        attributes: Some(attributes.into()),
        ..CreateTopicRequestHeader::default()
    };
    client.call_with(RequestCode::UpdateAndCreateTopic, &header).await
}

pub async fn delete_topic(client: &Client) {
    let request = RemotingCommand::request(RequestCode::DeleteTopicInBroker).with_ext("topic", "TopicA");
    assert_eq!(client.call(request).await.code, 0);
}

pub fn expect_sent(response: &RemotingCommand) -> SendResult {
    assert_eq!(response.code, 0, "{:?}", response.remark);
    parse_send_result(response)
}

/// How many messages the queues 0 to 3 have.
pub fn message_count(cluster: &TestCluster, number: usize) -> u64 {
    (0..4).map(|queue| cluster.replica(number).broker.parts().store.max_offset("TopicA", queue)).sum()
}

/// The leader stores these sends and loses power before the client gets a response. Returns the next leader.
async fn lose_responses(cluster: &mut TestCluster, requests: Vec<RemotingCommand>) -> usize {
    let leader = cluster.leader().await;
    let (network, before) = (cluster.memory_network().clone(), message_count(cluster, leader));
    let messages = requests.len() as u64;
    let client = cluster.client(leader);
    let connection = client.connection().await;
    network.cut_one_way(host(leader), CLIENT_HOST);
    let calls = requests.into_iter().map(|request| connection.call(request, Duration::from_secs(3)));
    let _pending_calls: Vec<_> = calls.collect();
    wait_until("all are stored", || message_count(cluster, leader) == before + messages).await;
    cut_power(cluster, &network, leader).await
}

pub async fn cut_power(cluster: &mut TestCluster, network: &MemoryNetwork, leader: usize) -> usize {
    network.power_off(host(leader));
    // Leak the replica: it keeps running, cut off from the network, and never shuts down cleanly.
    std::mem::forget(cluster.replicas[leader].take());
    cluster.leader().await
}

#[tokio::test(start_paused = true)]
async fn a_message_whose_ack_was_lost_with_the_leader_keeps_its_offset() {
    let mut cluster = TestCluster::start(&[]).await;
    let first = cluster.leader().await;
    send(&cluster.client(first), "before", 0).await;
    let next = lose_responses(&mut cluster, vec![request("lost", 0, "")]).await;
    let client = cluster.client(next);
    let again = retry(&client, "lost", 1).await;
    assert_eq!((again.queue, again.offset, message_count(&cluster, next)), (0, 1, 2));
    assert_eq!(stored_bodies(&client).await, ["before", "lost"]);
    // The retry was acknowledged, so a further send with this key is a new message.
    let new = send(&client, "lost", 2).await;
    assert_eq!((new.queue, new.offset, message_count(&cluster, next)), (2, 0, 3));
}

#[tokio::test(start_paused = true)]
async fn an_object_that_a_program_sends_again_and_again_is_stored_each_time() {
    let mut cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    for attempt in 0..3 {
        send(&client, "loop", attempt).await;
    }
    // Sends from another connection, and concurrent sends, are stored too.
    let other = cluster.client(leader);
    tokio::join!(send(&client, "loop", 3), send(&client, "loop", 3), send(&other, "loop", 3));
    assert_eq!(message_count(&cluster, leader), 6);
    let network = cluster.memory_network().clone();
    let next = cut_power(&mut cluster, &network, leader).await;
    send(&cluster.client(next), "loop", 0).await;
    assert_eq!(message_count(&cluster, next), 7);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_comes_back_during_its_send_gets_the_offset_of_the_first_attempt() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    send(&cluster.client(leader), "before", 0).await;
    for (key, comes_back_late) in [("soon", false), ("late", true)] {
        let before = message_count(&cluster, leader);
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        followers.iter().for_each(|follower| cluster.memory_network().cut(host(leader), host(*follower)));
        let first_client = cluster.client(leader);
        let connection = first_client.connection().await;
        let call = connection.call(request(key, 0, ""), Duration::from_secs(3));
        tokio::time::sleep(Duration::from_millis(20)).await;
        connection.close();
        drop(call);
        tokio::time::sleep(Duration::from_millis(5)).await;
        let heal = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            followers
                .iter()
                .for_each(|follower| cluster.memory_network().repair(host(leader), host(*follower)));
        };
        let client = cluster.client(leader);
        let again = if comes_back_late {
            heal.await;
            wait_until("it is stored", || message_count(&cluster, leader) == before + 1).await;
            send(&client, key, 1).await
        } else {
            tokio::join!(send(&client, key, 1), heal).0
        };
        assert_eq!((again.queue, message_count(&cluster, leader)), (0, before + 1), "{key}");
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_the_disks_stalled_for_longer_than_a_client_waits_keeps_its_offset() {
    // Runs in real time, because a stalled disk blocks threads.
    let cluster = TestCluster::start_local(&[("flushDiskType", "SYNC_FLUSH")]).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    send(&client, "before", 0).await;
    let stall = |are_stalled| (0..3).for_each(|number| cluster.disk(number).stall_syncs(are_stalled));
    stall(true);
    let first = client.call(request("held up", 0, "")).await;
    let free = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        stall(false);
    };
    let (again, ()) = tokio::join!(client.call(request("held up", 1, "")), free);
    assert_ne!(first.code, 0, "its outcome is not known in time");
    let again = expect_sent(&again);
    assert_eq!((again.queue, again.offset, message_count(&cluster, leader)), (0, 1, 2));
    let new = send(&client, "held up", 2).await;
    assert_eq!((new.queue, message_count(&cluster, leader)), (2, 3));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn messages_of_all_kinds_keep_their_offsets() {
    let mut cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    send(&cluster.client(leader), "before", 0).await;
    let batch = |attempt| {
        let mut body = BytesMut::new();
        for key in ["b0", "b1", "b2"] {
            let properties = format!("UNIQ_KEY\u{1}{key}\u{2}");
            let message = BatchMessage { flag: 0, body: key.as_bytes(), properties: &properties };
            encode_batch_message(&message, &mut body).expect("short");
        }
        let header = send_header("TopicA", attempt, "");
        RemotingCommand::request_with(RequestCode::SendBatchMessage, &header).with_body(body.freeze())
    };
    let all = |attempt| {
        [
            request("delayed", attempt, "DELAY\u{1}5\u{2}"),
            request("timed", attempt, "TIMER_DELAY_SEC\u{1}60\u{2}"),
            request("half", attempt, "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}PG\u{2}"),
            batch(attempt),
        ]
    };
    let network = cluster.memory_network().clone();
    let mut first_results = Vec::new();
    for request in all(0) {
        first_results.push(expect_sent(&cluster.client(leader).call(request).await));
    }
    // The next leader cannot know that these sends were acknowledged.
    let next = cut_power(&mut cluster, &network, leader).await;
    let client = cluster.client(next);
    for (request, first) in all(1).into_iter().zip(first_results) {
        let again = expect_sent(&client.call(with_id_per_send(request)).await);
        assert_eq!((again.queue, again.offset), (first.queue, first.offset));
        assert_eq!(positions(&again.id), positions(&first.id));
    }
}

/// The physical offsets in a list of offset message ids, without the broker's address.
pub fn positions(ids: &str) -> Vec<&str> {
    ids.split(',').map(|id| &id[16..]).collect()
}

#[tokio::test(start_paused = true)]
async fn a_killed_master_knows_what_it_may_not_have_acknowledged() {
    let mut world = SimWorld::new();
    let broker = world.start(&[]).await;
    let first = send(&world.client(), "lost", 0).await;
    world.kill(broker).await;
    let broker = world.start(&[]).await;
    let again = retry(&world.client(), "lost", 1).await;
    assert_eq!((again.queue, again.offset, again.id), (first.queue, first.offset, first.id));
    let new = send(&world.client(), "lost", 2).await;
    assert_eq!(new.queue, 2);
    stop(broker).await;
    // A clean stop leaves no send unacknowledged.
    let broker = world.start(&[]).await;
    assert_eq!(retry(&world.client(), "lost", 3).await.queue, 3);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_killed_leader_that_leads_again_scans_past_its_persisted_position() {
    let peers = format!("n0-{}:40911", crate::simulated::MASTER);
    let keys = [
        ("enableDLegerCommitLog", "true"),
        ("dLegerGroup", "broker-a"),
        ("dLegerSelfId", "n0"),
        ("dLegerPeers", peers.as_str()),
        ("mappedFileSizeCommitLog", "6291456"),
    ];
    let mut world = SimWorld::new();
    let broker = world.start(&keys).await;
    let first = send(&world.client(), "lost", 0).await;
    // The broker persists its applied position every two seconds.
    tokio::time::sleep(Duration::from_secs(5)).await;
    world.kill(broker).await;
    // Let the old log's simulated tasks end.
    tokio::time::sleep(Duration::from_millis(1)).await;
    let broker = world.start(&keys).await;
    let again = retry(&world.client(), "lost", 1).await;
    assert_eq!((again.queue, again.offset, again.id), (first.queue, first.offset, first.id));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_broker_may_store_every_attempt() {
    let mut cluster = TestCluster::start(&[("mergeRepeatedSends", "false")]).await;
    let next = lose_responses(&mut cluster, vec![request("lost", 0, "")]).await;
    assert_eq!(retry(&cluster.client(next), "lost", 1).await.queue, 1);
    assert_eq!(message_count(&cluster, next), 2);
}

#[tokio::test(start_paused = true)]
async fn an_object_that_a_program_sends_before_and_after_a_change_of_leaders_is_stored_twice() {
    let mut cluster = TestCluster::start(&[]).await;
    let first = cluster.leader().await;
    send(&cluster.client(first), "transferred", 0).await;
    let second = (first + 1) % 3;
    cluster.transfer_leader_to(second).await;
    send(&cluster.client(second), "transferred", 0).await;
    send(&cluster.client(second), "killed", 0).await;
    let network = cluster.memory_network().clone();
    let client = cut_power(&mut cluster, &network, second).await;
    let client = cluster.client(client);
    send(&client, "killed", 0).await;
    assert_eq!(stored_bodies(&client).await, ["transferred", "transferred", "killed", "killed"]);
}

#[tokio::test(start_paused = true)]
async fn a_send_with_other_properties_is_no_retry() {
    let mut world = SimWorld::new();
    let broker = world.start(&[]).await;
    let others = [
        "TAGS\u{1}paid\u{2}",
        "KEYS\u{1}k\u{2}",
        "own\u{1}1\u{2}",
        "DELAY\u{1}1\u{2}",
        "TIMER_DELAY_MS\u{1}500\u{2}",
    ];
    for number in 0..others.len() {
        send(&world.client(), &number.to_string(), 0).await;
    }
    expect_sent(&world.client().call(request("shuffled", 0, "a\u{1}1\u{2}b\u{1}2\u{2}")).await);
    world.kill(broker).await;
    let broker = world.start(&[]).await;
    let client = world.client();
    for (number, extra) in others.iter().enumerate() {
        expect_sent(&client.call(with_id_per_send(request(&number.to_string(), 0, extra))).await);
    }
    expect_sent(&client.call(with_id_per_send(request("shuffled", 0, "b\u{1}2\u{2}a\u{1}1\u{2}"))).await);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(stored_bodies(&client).await, ["0", "1", "2", "3", "4", "shuffled", "0", "1", "2", "4", "3"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_is_stored_when_its_first_copy_can_no_longer_be_delivered() {
    let mut world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    let half = |key| request(key, 0, "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}PG\u{2}");
    let due_ms = world.now_plus_ms(20_000);
    send(&client, "deleted", 0).await;
    let rolled_back = expect_sent(&client.call(half("rolled back")).await);
    let checked = expect_sent(&client.call(half("asked about")).await);
    let handle = send_timer(&client, "recalled", due_ms).await;
    world.kill(broker).await;
    let broker = world.start(&[]).await;
    let client = world.client();
    assert_eq!(
        (end_transaction(&client, &rolled_back, ROLLBACK).await, recall(&client, &handle).await.0),
        (0, 0)
    );
    delete_topic(&client).await;
    retry(&client, "deleted", 0).await;
    assert_eq!(
        end_transaction(
            &client,
            &expect_sent(&client.call(with_id_per_send(half("rolled back"))).await),
            COMMIT
        )
        .await,
        0
    );
    let due = format!("DUE\u{1}{due_ms}\u{2}TIMER_DELIVER_MS\u{1}{due_ms}\u{2}");
    expect_sent(&client.call(with_id_per_send(request("recalled", 0, &due))).await);
    tokio::time::sleep(Duration::from_secs(21)).await;
    assert_eq!(delivered(&client, 0).await, ["deleted", "rolled back", "recalled"]);
    // The reply to a transaction check may be a rollback that is still in flight.
    assert_ne!(expect_sent(&client.call(with_id_per_send(half("asked about"))).await).offset, checked.offset);
    stop(broker).await;
}
