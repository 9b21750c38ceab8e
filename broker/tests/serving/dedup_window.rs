//! A topic with the attribute `dedup.window` stores each unique key once, as long as the first copy is still
//! deliverable.

use std::time::Duration;

use broker::Broker;
use bytes::BytesMut;
use futures_util::future::join_all;
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::sleep;

use crate::send_retries::{cut_power, delete_topic, expect_sent, message_count, positions, update_topic};
use crate::simulated::SimWorld;
use crate::support::{Client, SendResult, send_header, send_request, stop};
use crate::test_cluster::{TestCluster, stored_bodies};
use crate::timers::{delivered, recall, send_timer};
use crate::transactions::{COMMIT, ROLLBACK, end_transaction, send_half};

const SECOND: Duration = Duration::from_secs(1);

async fn make_topic(client: &Client) {
    let response = update_topic(client, "TopicA", 4, "+dedup.window=60").await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
}

/// Starts a broker whose `TopicA` has a deduplication window.
async fn with_window(extra: &[(&str, &str)]) -> (SimWorld, Broker, Client) {
    let (world, broker, client) = SimWorld::start_serving(extra).await;
    make_topic(&client).await;
    (world, broker, client)
}

fn request(key: &str, queue: i32, extra: &str) -> RemotingCommand {
    send_request("TopicA", queue, key, &format!("UNIQ_KEY\u{1}{key}\u{2}{extra}"))
}

async fn send(client: &Client, key: &str, queue: i32) -> SendResult {
    expect_sent(&client.call(request(key, queue, "")).await)
}

async fn send_batch(client: &Client, keys: &[&str]) -> SendResult {
    let mut body = BytesMut::new();
    for key in keys {
        let properties = if key.is_empty() { String::new() } else { format!("UNIQ_KEY\u{1}{key}\u{2}") };
        let message = BatchMessage { flag: 0, body: key.as_bytes(), properties: &properties };
        encode_batch_message(&message, &mut body).expect("short");
    }
    let batch = RemotingCommand::request_with(RequestCode::SendBatchMessage, &send_header("TopicA", 0, ""));
    expect_sent(&client.call(batch.with_body(body.freeze())).await)
}

#[tokio::test(start_paused = true)]
async fn a_key_is_recognised_although_many_later_messages_name_it_among_their_keys() {
    let (_world, _broker, client) = with_window(&[]).await;
    let first = send(&client, "order", 0).await;
    for event in 0..70 {
        expect_sent(&client.call(request(&format!("event{event}"), 0, "KEYS\u{1}order\u{2}")).await);
    }
    assert_eq!(send(&client, "order", 0).await.offset, first.offset);
}

#[tokio::test(start_paused = true)]
async fn different_messages_whose_generated_ids_collide_are_both_stored() {
    let world = SimWorld::new();
    let _broker = world.start(&[]).await;
    let client = world.client();
    make_topic(&client).await;
    let id = "UNIQ_KEY\u{1}010242AC1100020001056F4A2B00000007\u{2}";
    let mut offsets = Vec::new();
    for body in ["one", "other", "one", "other"] {
        offsets.push(expect_sent(&client.call(send_request("TopicA", 0, body, id)).await).offset);
    }
    assert_eq!(offsets, [0, 1, 0, 1]);
}

#[tokio::test(start_paused = true)]
async fn equal_keys_are_stored_once_within_the_window_also_after_a_stop_and_a_kill() {
    let mut world = SimWorld::new();
    let broker = world.start(&[]).await;
    make_topic(&world.client()).await;
    let first = send(&world.client(), "a", 0).await;
    let other = send_request("TopicA", 1, "another body", "UNIQ_KEY\u{1}a\u{2}TAGS\u{1}t\u{2}");
    assert_eq!(expect_sent(&world.client().call(other).await), first);
    stop(broker).await;
    let broker = world.start(&[]).await;
    assert_eq!(send(&world.client(), "a", 2).await, first);
    expect_sent(&world.client().call(request("b", 0, "KEYS\u{1}c\u{2}")).await);
    world.kill(broker).await;
    let broker = world.start(&[]).await;
    let client = world.client();
    sleep(50 * SECOND).await;
    for key in ["a", "b", "c"] {
        send(&client, key, 0).await;
    }
    assert_eq!(stored_bodies(&client).await, ["a", "b", "c"], "a word of KEYS is no unique key");
    sleep(11 * SECOND).await;
    for key in ["a", "c", "a"] {
        send(&client, key, 0).await;
    }
    assert_eq!(stored_bodies(&client).await, ["a", "b", "c", "a"]);
    for _ in 0..2 {
        client.send("TopicB", 0, "a", "UNIQ_KEY\u{1}a\u{2}").await;
    }
    assert_eq!(broker.parts().store.max_offset("TopicB", 0), 2, "another topic has no window");
    assert_eq!(update_topic(&client, "TopicA", 4, "-dedup.window").await.code, 0);
    assert_eq!(send(&client, "a", 0).await.offset, 4);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn equal_keys_in_flight_are_stored_once_and_a_client_keeps_its_order() {
    let mut cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    make_topic(&cluster.client(leader)).await;
    sleep(SECOND).await;
    let keys: Vec<String> = (0..40).map(|number| format!("k{number}")).collect();
    let send_all = async |client: Client| {
        let connection = client.connection().await;
        let twice = keys.iter().flat_map(|key| [key, key]);
        let calls: Vec<_> = twice.map(|key| connection.call(request(key, 0, ""), 10 * SECOND)).collect();
        let responses = join_all(calls).await.into_iter();
        responses.map(|response| expect_sent(&response.expect("an answer")).offset).collect::<Vec<_>>()
    };
    let expected: Vec<i64> = (0..40).flat_map(|offset| [offset, offset]).collect();
    for offsets in join_all(cluster.clients().into_iter().map(send_all)).await {
        assert_eq!(offsets, expected);
    }
    sleep(20 * SECOND).await;
    let network = cluster.memory_network().clone();
    let next = cut_power(&mut cluster, &network, leader).await;
    assert_eq!(send_all(cluster.client(next)).await, expected);
    assert_eq!((stored_bodies(&cluster.client(next)).await, message_count(&cluster, next)), (keys, 40));
}

#[tokio::test(start_paused = true)]
async fn a_key_whose_producer_sets_wait_false_is_stored_once() {
    let (_world, broker, client) = with_window(&[("flushDiskType", "SYNC_FLUSH")]).await;
    let send_without_wait = || client.call(request("a", 0, "WAIT\u{1}false\u{2}"));
    let (one, other) = tokio::join!(send_without_wait(), send_without_wait());
    assert_eq!(expect_sent(&one), expect_sent(&other));
    assert_eq!(stored_bodies(&client).await, ["a"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_stores_the_keys_that_are_new() {
    let (_world, broker, client) = with_window(&[]).await;
    let first = send_batch(&client, &["a", "b"]).await;
    assert_eq!(send_batch(&client, &["a", "b"]).await, first);
    let mixed = send_batch(&client, &["b", "c", "", "c", "a", "", "d"]).await;
    assert_eq!(stored_bodies(&client).await, ["a", "b", "c", "", "", "d"]);
    let (first, mixed) = (positions(&first.id), positions(&mixed.id));
    assert_eq!((mixed.len(), mixed[0], mixed[3], mixed[4]), (7, first[1], mixed[1], first[0]));
    assert_eq!(send(&client, "d", 1).await.offset, 5);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_is_stored_again_when_its_topic_or_its_queue_is_gone() {
    let (_world, broker, client) = with_window(&[]).await;
    send(&client, "plain", 0).await;
    let delayed = || client.call(request("delayed", 0, "DELAY\u{1}1\u{2}"));
    for _ in 0..2 {
        expect_sent(&delayed().await);
        expect_sent(&delayed().await);
        sleep(2 * SECOND).await;
    }
    assert_eq!(stored_bodies(&client).await, ["plain", "delayed"]);
    delete_topic(&client).await;
    make_topic(&client).await;
    send(&client, "other", 0).await;
    send(&client, "plain", 0).await;
    expect_sent(&delayed().await);
    send(&client, "last", 3).await;
    assert_eq!(update_topic(&client, "TopicA", 1, "").await.code, 0);
    send(&client, "last", 0).await;
    sleep(2 * SECOND).await;
    assert_eq!(stored_bodies(&client).await, ["other", "plain", "last", "delayed"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_is_stored_again_when_its_segment_has_expired() {
    let (_world, broker, client) = with_window(&[]).await;
    send(&client, "a", 0).await;
    for _ in 0..10 {
        client.send("TopicB", 0, &"x".repeat(20_000), "").await;
    }
    sleep(10 * SECOND).await;
    let store = &broker.parts().store;
    store.clean(true).expect("it deletes");
    assert!(store.commit_log_min() > 0);
    assert_eq!(send(&client, "a", 0).await.offset, 1);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_timer_is_stored_once_unless_it_was_recalled_or_deleted() {
    let (world, broker, client) = with_window(&[]).await;
    let due_ms = world.now_plus_ms(5_000);
    let handle = send_timer(&client, "twice", due_ms).await;
    assert_eq!(send_timer(&client, "twice", due_ms + 1).await, handle);
    assert_eq!(recall(&client, &send_timer(&client, "recalled", due_ms).await).await.0, 0);
    send_timer(&client, "deleted", due_ms).await;
    let deletes = format!("TIMER_DELIVER_MS\u{1}{due_ms}\u{2}TIMER_DEL_UNIQKEY\u{1}deleted\u{2}");
    expect_sent(&client.call(request("the deletion", 0, &deletes)).await);
    for key in ["recalled", "deleted", "recalled", "deleted"] {
        send_timer(&client, key, due_ms).await;
    }
    sleep(6 * SECOND).await;
    assert_eq!(delivered(&client, 0).await, ["twice", "recalled", "deleted"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn of_transactions_with_one_key_the_first_commit_is_delivered() {
    let (_world, broker, client) = with_window(&[]).await;
    let half = || send_half(&client, "TopicA", 0, "deal", "");
    // The rollback of a producer is a one-way request, and may arrive after its next send.
    let half_messages = [half().await, half().await, half().await];
    for (half, decision) in half_messages.iter().zip([ROLLBACK, COMMIT, COMMIT]) {
        assert_eq!(end_transaction(&client, half, decision).await, 0);
    }
    assert_eq!(end_transaction(&client, &half().await, COMMIT).await, 0);
    assert_eq!(stored_bodies(&client).await, ["deal"]);
    assert_eq!(broker.parts().transaction.table.open_count(), 0);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn duplicates_that_are_committed_together_all_end() {
    let (_world, broker, client) = with_window(&[]).await;
    // The keys are cached by then, so only the duplicates need a search.
    sleep(2 * SECOND).await;
    let half_messages = join_all((0..9).map(|_| send_half(&client, "TopicA", 0, "deal", ""))).await;
    assert_eq!(end_transaction(&client, &half_messages[0], COMMIT).await, 0);
    assert_eq!(
        join_all(half_messages[1..].iter().map(|half| end_transaction(&client, half, COMMIT))).await,
        [0; 8]
    );
    assert_eq!(stored_bodies(&client).await, ["deal"]);
    assert_eq!(broker.parts().transaction.table.open_count(), 0);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_is_not_acknowledged_as_replicated_without_a_slave() {
    let (_world, broker, client) = with_window(&[("brokerRole", "SYNC_MASTER")]).await;
    for _ in 0..2 {
        assert_eq!(client.call(request("a", 0, "")).await.code, ResponseCode::SlaveNotAvailable.number());
    }
    assert_eq!(stored_bodies(&client).await, ["a"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_window_that_would_not_be_kept_is_refused() {
    let world = SimWorld::new();
    let broker = world.start(&[("messageIndexEnable", "false")]).await;
    for (topic, attributes, expected_text) in [
        ("TopicA", "+dedup.window=soon", "1 to 604800 seconds"),
        ("%RETRY%G", "+dedup.window=60", "on purpose"),
        ("TopicA", "+dedup.window=60", "messageIndexEnable"),
    ] {
        let remark = update_topic(&world.client(), topic, 1, attributes).await.remark.unwrap_or_default();
        assert!(remark.contains(expected_text), "{remark}");
    }
    stop(broker).await;
}
