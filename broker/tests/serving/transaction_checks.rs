//! Transaction checks: which producer gets them, and what its reply decides.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::BytesMut;
use diagnostics::{Diagnostics, LateCommit};
use protocol::header::CheckTransactionStateRequestHeader;
use protocol::message::{BatchMessage, MessageView, encode_batch_message};
use protocol::{RemotingCommand, RequestCode, topic};
use tokio::time::{Instant, sleep};

use crate::simulated::SimWorld;
use crate::support::{Client, SendResult, producer_heartbeat, send_header, send_request, wait_until};
use crate::test_cluster::TestCluster;
use crate::transactions::{
    COMMIT, ROLLBACK, bodies, end_request, end_transaction, open_transactions, send_half,
};

const UNKNOWN: i32 = 0;
const FAST_CHECKS: [(&str, &str); 2] = [("transactionTimeOut", "3000"), ("transactionCheckInterval", "2000")];

fn check_count(client: &Client) -> usize {
    client.push_count(RequestCode::CheckTransactionState)
}

/// Waits for the next transaction check and replies with a rollback.
async fn roll_back_next_check(client: &Client, half: &SendResult) {
    respond_to_next_check(client, "shop", half, ROLLBACK).await;
}

async fn respond_to_next_check(client: &Client, client_id: &str, half: &SendResult, outcome: i32) {
    let (before, started) = (check_count(client), Instant::now());
    while check_count(client) == before {
        assert!(started.elapsed() < Duration::from_secs(40), "no check has come");
        client.heartbeat(&producer_heartbeat(client_id, "PG")).await;
        sleep(Duration::from_millis(200)).await;
    }
    // Java writes "true", and C++ "1".
    let marker = if half.offset % 2 == 0 { "true" } else { "1" };
    assert_eq!(
        client.call(end_request(half, outcome).with_ext("fromTransactionCheck", marker)).await.code,
        0
    );
}

fn check_response(half: &SendResult, outcome: i32) -> RemotingCommand {
    end_request(half, outcome).with_ext("fromTransactionCheck", "true")
}

/// Stays connected as a producer for this many seconds.
async fn heartbeat_for(client: &Client, client_id: &str, seconds: u64) {
    for _ in 0..seconds {
        client.heartbeat(&producer_heartbeat(client_id, "PG")).await;
        sleep(Duration::from_secs(1)).await;
    }
}

async fn late_commits(client: &Client) -> Vec<LateCommit> {
    let response = client.call(RemotingCommand::request(RequestCode::GetDiagnostics)).await;
    serde_json::from_slice::<Diagnostics>(&response.body).unwrap().late_commits
}

#[tokio::test(start_paused = true)]
async fn after_a_checkers_rollback_no_check_is_sent_and_only_the_senders_commit_delivers_the_message_once() {
    let (_world, broker, client) = SimWorld::start_serving(&FAST_CHECKS).await;
    for (number, body) in ["first", "second"].into_iter().enumerate() {
        let half = send_half(&client, "TopicA", 0, body, "").await;
        roll_back_next_check(&client, &half).await;
        assert_eq!(client.call(check_response(&half, COMMIT)).await.code, 0);
        heartbeat_for(&client, "shop", 59).await;
        assert_eq!((open_transactions(&broker), check_count(&client)), (0, number + 1));
        assert_eq!(bodies(&client, "TopicA").await.len(), number);
        for _ in 0..2 {
            assert_eq!(end_transaction(&client, &half, COMMIT).await, 0);
        }
    }
    assert_eq!(bodies(&client, "TopicA").await, ["first", "second"]);
    assert_eq!(late_commits(&client).await, []);
}

#[tokio::test(start_paused = true)]
async fn a_checkers_rollback_is_final_after_a_minute_and_a_later_commit_is_reported() {
    let (_world, _broker, client) = SimWorld::start_serving(&[]).await;
    let half = send_half(&client, "TopicA", 0, "too slow", "").await;
    roll_back_next_check(&client, &half).await;
    heartbeat_for(&client, "shop", 61).await;
    for _ in 0..2 {
        client.oneway(end_request(&half, COMMIT)).await;
        sleep(Duration::from_secs(1)).await;
    }
    let late = late_commits(&client).await;
    let named = Vec::from_iter(late.iter().map(|item| (&*item.id, &*item.topic, &*item.offset_id)));
    assert_eq!(named, [("too slow", "TopicA", &*half.id)]);
    assert_eq!(bodies(&client, "TopicA").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn the_senders_commit_counts_while_its_checkers_rollback_is_in_flight_to_the_log() {
    let cluster = TestCluster::start(&[]).await;
    let client = cluster.client(cluster.leader().await);
    let half = send_half(&client, "TopicA", 0, "slow", "").await;
    let commit = || client.call(end_request(&half, COMMIT));
    tokio::join!(biased; client.call(check_response(&half, ROLLBACK)), commit(), commit());
    assert_eq!(bodies(&client, "TopicA").await, ["slow"]);
    cluster.stop().await;
}

/// RocketMQ reads this record as an ordinary rollback, and later releases must find the flag in it.
#[tokio::test(start_paused = true)]
async fn a_checkers_rollback_is_stored_as_rocketmqs_record_with_a_flag() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    let half = send_half(&client, "TopicA", 0, "failed", "").await;
    assert_eq!(client.call(check_response(&half, ROLLBACK)).await.code, 0);
    let record = broker.parts().store.message_in_queue(topic::TRANSACTION_OP_HALF, 0, 0).unwrap().unwrap();
    let record = MessageView::parse(&record).unwrap();
    assert_eq!((record.flag, record.body, record.properties), (1, &b"0"[..], "TAGS\u{1}d\u{2}"));
}

/// Four transactions that a checker has rolled back. The sender has since committed the first and rolled back the
/// second.
async fn rolled_back_by_checker(client: &Client) -> Vec<SendResult> {
    let mut half_messages = Vec::new();
    for body in ["committed", "failed", "slow", "too slow"] {
        let half = send_half(client, "TopicA", 0, body, "").await;
        assert_eq!(client.call(check_response(&half, ROLLBACK)).await.code, 0);
        half_messages.push(half);
    }
    assert_eq!(end_transaction(client, &half_messages[0], COMMIT).await, 0);
    assert_eq!(end_transaction(client, &half_messages[1], ROLLBACK).await, 0);
    half_messages
}

async fn assert_rollbacks_are_remembered(
    client: &Client,
    half_messages: &[SendResult],
    rolled_back_at: Instant,
) {
    heartbeat_for(client, "shop", 10).await;
    assert_eq!(client.call(check_response(&half_messages[3], COMMIT)).await.code, 0);
    for half in &half_messages[..3] {
        assert_eq!(end_transaction(client, half, COMMIT).await, 0);
    }
    heartbeat_for(client, "shop", 61 - rolled_back_at.elapsed().as_secs()).await;
    assert_eq!(end_transaction(client, &half_messages[3], COMMIT).await, 0);
    assert_eq!(bodies(client, "TopicA").await, ["committed", "slow"]);
    assert_eq!(check_count(client), 0);
}

#[tokio::test(start_paused = true)]
async fn a_restart_keeps_a_checkers_rollback_and_the_rest_of_its_minute() {
    let (mut world, broker, client) = SimWorld::start_serving(&FAST_CHECKS).await;
    let half_messages = rolled_back_by_checker(&client).await;
    let rolled_back_at = Instant::now();
    sleep(Duration::from_secs(20)).await;
    world.kill(broker).await;
    let _broker = world.start(&FAST_CHECKS).await;
    assert_rollbacks_are_remembered(&world.client(), &half_messages, rolled_back_at).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_keeps_a_checkers_rollback_and_the_rest_of_its_minute() {
    for restarts in [false, true] {
        let mut cluster = TestCluster::start(&FAST_CHECKS).await;
        let next = (cluster.leader().await + 1) % 3;
        let half_messages = rolled_back_by_checker(&cluster.client(next)).await;
        let rolled_back_at = Instant::now();
        sleep(Duration::from_secs(10)).await;
        if restarts {
            cluster.stop_replica(next).await;
            cluster.start_replica(next).await;
        }
        cluster.transfer_leader_to(next).await;
        assert_rollbacks_are_remembered(&cluster.client(next), &half_messages, rolled_back_at).await;
        cluster.stop().await;
    }
}

/// Like Java's, this producer has one checker thread and a queue. All checks together take it longer than
/// `transactionCheckMax` rounds.
#[tokio::test(start_paused = true)]
async fn a_busy_producer_gets_checks_as_fast_as_it_responds_and_no_transaction_is_given_up() {
    const OPEN: usize = 700;
    for distance in 0..2 {
        let cluster =
            TestCluster::start(&[FAST_CHECKS[0], FAST_CHECKS[1], ("transactionCheckMax", "2")]).await;
        let leader = cluster.leader().await;
        let sender = cluster.client(leader);
        let mut half_messages = Vec::new();
        for number in 0..OPEN {
            half_messages.push(send_half(&sender, "TopicA", 0, &number.to_string(), "").await);
        }
        let client = cluster.client((leader + distance) % 3);
        let (mut queue, mut responded) = (VecDeque::new(), 0);
        let started = Instant::now();
        while responded < OPEN {
            assert!(started.elapsed() < Duration::from_secs(60), "only {responded} checks have come");
            client.heartbeat(&producer_heartbeat("shop", "PG")).await;
            queue.extend(
                client.pushed_requests(RequestCode::CheckTransactionState).drain(responded + queue.len()..),
            );
            assert!(queue.len() <= 2 * 256, "{} checks wait at the producer", queue.len());
            for check in queue.drain(..queue.len().min(10)) {
                let header: CheckTransactionStateRequestHeader = check.header().unwrap();
                client
                    .oneway(check_response(&half_messages[header.tran_state_table_offset as usize], COMMIT))
                    .await;
                responded += 1;
            }
            sleep(Duration::from_millis(200)).await;
        }
        let store = &cluster.replica(leader).broker.parts().store;
        wait_until("all arrive", || store.max_offset("TopicA", 0) == OPEN as u64).await;
        assert_eq!((check_count(&client), store.max_offset(topic::TRANSACTION_CHECK_MAX_TIME, 0)), (OPEN, 0));
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_producer_that_never_responds_gets_a_check_of_every_transaction_before_one_is_given_up() {
    let (_world, broker, client) =
        SimWorld::start_serving(&[FAST_CHECKS[0], FAST_CHECKS[1], ("transactionCheckMax", "2")]).await;
    for number in 0..600 {
        send_half(&client, "TopicA", 0, &number.to_string(), "").await;
    }
    heartbeat_for(&client, "shop", 40).await;
    let all = client.pushed_requests(RequestCode::CheckTransactionState);
    let first = all[..600].iter().map(|check| MessageView::parse(&check.body).unwrap().queue_offset);
    assert_eq!((BTreeSet::from_iter(first).len(), all.len(), open_transactions(&broker)), (600, 1_200, 0));
}

/// The sender is connected to the leader and to a follower, and each connection gets the checks of every second half message.
#[tokio::test(start_paused = true)]
async fn a_check_without_a_response_is_repeated_while_its_producer_responds_to_others() {
    for slow in 0..2 {
        let cluster =
            TestCluster::start(&[("transactionTimeOut", "1000"), ("transactionCheckInterval", "4000")]).await;
        let leader = cluster.leader().await;
        let both = [cluster.client(leader), cluster.client((leader + 1) % 3)];
        for client in &both {
            heartbeat_for(client, "shop", 2).await;
        }
        let checked = || {
            let all =
                both.iter().flat_map(|client| client.pushed_requests(RequestCode::CheckTransactionState));
            Vec::from_iter(all.map(|check| MessageView::parse(&check.body).unwrap().queue_offset as usize))
        };
        let mut half_messages = vec![send_half(&both[0], "TopicA", 0, "lost", "").await];
        wait_until("it is checked", || checked() == [0]).await;
        let (started, mut responded) = (Instant::now(), BTreeSet::from([0]));
        while checked().iter().filter(|half| **half == 0).count() < 2 {
            assert!(started.elapsed() < Duration::from_secs(7), "the check is not repeated");
            let number = half_messages.len();
            half_messages.push(send_half(&both[0], "TopicA", 0, &number.to_string(), "").await);
            if number % 2 != slow {
                assert_eq!(end_transaction(&both[0], &half_messages[number], COMMIT).await, 0);
            }
            for half in checked().into_iter().filter(|half| responded.insert(*half)) {
                both[0].oneway(check_response(&half_messages[half], COMMIT)).await;
            }
            sleep(Duration::from_millis(200)).await;
        }
        assert!(responded.len() > 2);
        cluster.stop().await;
    }
}

/// Behind the proxy, a gRPC client does not reply if the outcome is unknown. Java's remoting client fails to reply only
/// when it is busy.
#[tokio::test(start_paused = true)]
async fn an_unresponsive_proxy_of_rocketmq_gets_all_checks_of_a_round_only_for_grpc_clients() {
    const PROXY: &str = "rmq-proxy-producer-client";
    const GRPC_PROPERTY: &str = "__BORNHOST\u{1}shop-1\u{2}";
    for (id, marker, distance, expected) in [
        (PROXY, GRPC_PROPERTY, 0, 600),
        (PROXY, GRPC_PROPERTY, 1, 600),
        (PROXY, "", 0, 256),
        ("shop", GRPC_PROPERTY, 0, 256),
    ] {
        let cluster = TestCluster::start(&[]).await;
        let leader = cluster.leader().await;
        let (sender, client) = (cluster.client(leader), cluster.client((leader + distance) % 3));
        client.heartbeat(&producer_heartbeat(id, "TopicA")).await;
        let properties = format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}TopicA\u{2}{marker}");
        for _ in 0..600 {
            let request = send_request("TopicA", 0, "unpaid", &properties).with_ext("a", "TopicA");
            assert_eq!(sender.call(request.with_ext("f", "4")).await.code, 0);
        }
        sleep(Duration::from_secs(15)).await;
        assert_eq!(check_count(&client), expected, "{id}, {marker}, {distance}");
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_senders_own_rollback_is_final_and_a_repeated_commit_is_not_late() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    let committed = send_half(&client, "TopicA", 0, "kept", "").await;
    let dropped = send_half(&client, "TopicA", 0, "dropped", "").await;
    for _ in 0..3 {
        client.oneway(end_request(&committed, COMMIT)).await;
        client.oneway(end_request(&dropped, ROLLBACK)).await;
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!((open_transactions(&broker), late_commits(&client).await), (0, vec![]));
    assert_eq!(bodies(&client, "TopicA").await, ["kept"]);
}

#[tokio::test(start_paused = true)]
async fn only_the_sender_gets_checks_while_it_is_connected_to_any_replica() {
    for distance in 0..2 {
        let cluster = TestCluster::start(&FAST_CHECKS).await;
        let first = cluster.leader().await;
        let others = cluster.clients();
        for (number, other) in others.iter().enumerate() {
            other.heartbeat(&producer_heartbeat(&format!("billing-{number}"), "PG")).await;
        }
        let sender = cluster.client((first + distance) % 3);
        sender.heartbeat(&producer_heartbeat("shop", "PG")).await;
        let half = send_half(&sender, "TopicA", 0, "a", "").await;
        let assert_checked_again = async |sender: &Client, times| {
            for _ in 0..times {
                respond_to_next_check(sender, "shop", &half, UNKNOWN).await;
            }
            assert_eq!(others.iter().map(check_count).sum::<usize>(), 0);
        };
        assert_checked_again(&sender, 2).await;
        cluster.transfer_leader_to((first + 2) % 3).await;
        assert_checked_again(&sender, 2).await;
        // The sender reconnects through another replica.
        let moved = cluster.client((first + 1 - distance) % 3);
        moved.heartbeat(&producer_heartbeat("shop", "PG")).await;
        sender.connection().await.close();
        assert_checked_again(&moved, 1).await;
        moved.connection().await.close();
        wait_until("another producer is asked", || others.iter().map(check_count).sum::<usize>() > 0).await;
        cluster.stop().await;
    }
}

/// Two open transactions, each of a sender that loses its connection.
async fn half_messages_of_two_senders(connect: impl Fn() -> Client) -> Vec<SendResult> {
    let mut half_messages = Vec::new();
    for id in ["shop", "crashed"] {
        let sender = connect();
        sender.heartbeat(&producer_heartbeat(id, "PG")).await;
        half_messages.push(send_half(&sender, "TopicA", 0, id, "").await);
        sender.connection().await.close();
    }
    half_messages
}

async fn assert_senders_have_a_minute_to_return(connect: impl Fn() -> Client, half_messages: &[SendResult]) {
    let (other, sender) = (connect(), connect());
    heartbeat_for(&other, "billing", 50).await;
    assert_eq!(check_count(&other), 0);
    respond_to_next_check(&sender, "shop", &half_messages[0], COMMIT).await;
    heartbeat_for(&other, "billing", 3).await;
    assert_eq!(
        check_count(&other) + check_count(&sender),
        2,
        "the transaction of the crashed sender is checked too"
    );
    assert_eq!(bodies(&other, "TopicA").await, ["shop"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_checks_with_no_other_producer_before_the_sender_can_have_found_it() {
    let cluster = TestCluster::start(&[]).await;
    let first = cluster.leader().await;
    let next = (first + 1) % 3;
    let half_messages = half_messages_of_two_senders(|| cluster.client(first)).await;
    cluster.transfer_leader_to(next).await;
    assert_senders_have_a_minute_to_return(|| cluster.client(next), &half_messages).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_broker_checks_with_no_other_producer_before_the_sender_can_have_returned() {
    let (mut world, broker, _client) = SimWorld::start_serving(&[]).await;
    let half_messages = half_messages_of_two_senders(|| world.client()).await;
    world.kill(broker).await;
    let _broker = world.start(&[]).await;
    assert_senders_have_a_minute_to_return(|| world.client(), &half_messages).await;
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_crashes_under_a_new_leader_is_not_waited_for() {
    let (world, _broker, other) = SimWorld::start_serving(&[]).await;
    half_messages_of_two_senders(|| world.client()).await;
    heartbeat_for(&other, "shop-2", 8).await;
    assert_eq!(check_count(&other), 2);
}

#[tokio::test(start_paused = true)]
async fn a_sender_whose_heartbeat_follows_its_send_is_known_by_its_connection() {
    let (world, _broker, sender) = SimWorld::start_serving(&FAST_CHECKS).await;
    let other = world.client();
    other.heartbeat(&producer_heartbeat("billing", "PG")).await;
    let half = send_half(&sender, "TopicA", 0, "first", "").await;
    sender.heartbeat(&producer_heartbeat("shop", "PG")).await;
    for _ in 0..3 {
        respond_to_next_check(&sender, "shop", &half, UNKNOWN).await;
    }
    assert_eq!((check_count(&other), end_transaction(&sender, &half, COMMIT).await), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_substitute_for_a_stuck_sender_can_commit_and_its_rollback_leaves_the_decision_to_the_sender() {
    for distance in 0..2 {
        let cluster = TestCluster::start(&FAST_CHECKS).await;
        let at = (cluster.leader().await + distance) % 3;
        let (sender, other) = (cluster.client(at), cluster.client(at));
        sender.heartbeat(&producer_heartbeat("shop", "PG")).await;
        let saved = send_half(&sender, "TopicA", 0, "saved", "").await;
        respond_to_next_check(&other, "billing", &saved, COMMIT).await;
        let in_doubt = send_half(&sender, "TopicA", 0, "doubted", "").await;
        respond_to_next_check(&other, "billing", &in_doubt, ROLLBACK).await;
        heartbeat_for(&other, "billing", 15).await;
        assert_eq!(check_count(&other), 2);
        respond_to_next_check(&sender, "shop", &in_doubt, COMMIT).await;
        assert_eq!(bodies(&other, "TopicA").await, ["saved", "doubted"]);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_senders_rollback_ends_the_checks_although_a_substitute_got_a_check_too() {
    for distance in 0..2 {
        let cluster = TestCluster::start(&FAST_CHECKS).await;
        let leader = cluster.leader().await;
        let (sender, other) = (cluster.client(leader), cluster.client(leader));
        sender.heartbeat(&producer_heartbeat("shop", "PG")).await;
        let half = send_half(&sender, "TopicA", 0, "failed", "").await;
        // On another connection, the sender is known only by its client id.
        let moved = cluster.client((leader + distance) % 3);
        moved.heartbeat(&producer_heartbeat("shop", "PG")).await;
        sender.connection().await.close();
        respond_to_next_check(&other, "shop-2", &half, UNKNOWN).await;
        assert_eq!(moved.call(check_response(&half, ROLLBACK)).await.code, 0);
        assert_eq!(other.call(check_response(&half, COMMIT)).await.code, 0);
        assert_eq!(bodies(&other, "TopicA").await, [""; 0]);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_substitute_gets_a_check_after_three_responses_of_a_sender_whose_checker_throws() {
    let (world, _broker, sender) = SimWorld::start_serving(&FAST_CHECKS).await;
    let other = world.client();
    other.heartbeat(&producer_heartbeat("shop-2", "PG")).await;
    sender.heartbeat(&producer_heartbeat("shop", "PG")).await;
    let half = send_half(&sender, "TopicA", 0, "saved", "").await;
    for _ in 0..3 {
        respond_to_next_check(&sender, "shop", &half, UNKNOWN).await;
    }
    respond_to_next_check(&other, "shop-2", &half, COMMIT).await;
    assert_eq!((check_count(&sender), check_count(&other)), (4, 1));
    assert_eq!(bodies(&other, "TopicA").await, ["saved"]);
}

#[tokio::test(start_paused = true)]
async fn the_producers_of_all_replicas_take_turns_when_the_sender_is_gone() {
    let cluster = TestCluster::start(&FAST_CHECKS).await;
    let (sender, others) = (cluster.client(cluster.leader().await), cluster.clients());
    for (number, other) in others.iter().enumerate() {
        other.heartbeat(&producer_heartbeat(&format!("shop-{number}"), "PG")).await;
    }
    sender.heartbeat(&producer_heartbeat("shop", "PG")).await;
    send_half(&sender, "TopicA", 0, "saved", "").await;
    sender.connection().await.close();
    wait_until("every producer is asked", || others.iter().all(|other| check_count(other) > 0)).await;
    assert!(others.iter().map(check_count).sum::<usize>() <= 4);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_committed_message_that_a_consumer_passes_on_arrives_at_once() {
    let (_world, broker, client) = SimWorld::start_serving(&[]).await;
    client.heartbeat(&producer_heartbeat("shop", "PG")).await;
    let half = send_half(&client, "TopicA", 0, "order", "").await;
    assert_eq!(end_transaction(&client, &half, COMMIT).await, 0);
    let committed = client.pull("G", "TopicA", 0, 0).await.messages.remove(0).properties;
    assert!(!committed.contains("__SENDER") && !committed.contains("TRAN_MSG"), "{committed}");
    // RocketMQ and release 0.9.0 keep `TRAN_MSG`, and Java's client flags any message with it as a half message.
    let marked = format!("{committed}TRAN_MSG\u{1}true\u{2}");
    for (group, properties, flag) in [("PG", &committed, "0"), ("shipping", &marked, "4")] {
        let forwarded = |code, kind: &str, properties: &str| {
            let mut header = send_header(&format!("{kind}-{group}"), 0, properties);
            header.producer_group = group.into();
            RemotingCommand::request_with(code, &header)
        };
        let single = |kind, properties: &str| {
            forwarded(RequestCode::SendMessageV2, kind, properties).with_ext("f", flag).with_body("order")
        };
        let mut body = BytesMut::new();
        encode_batch_message(&BatchMessage { flag: 0, body: b"order", properties }, &mut body).unwrap();
        for (kind, request) in [
            ("Single", single("Single", properties)),
            ("Batch", forwarded(RequestCode::SendBatchMessage, "Batch", "").with_body(body.freeze())),
            ("Delayed", single("Delayed", &format!("{properties}DELAY\u{1}1\u{2}"))),
        ] {
            assert_eq!(client.call(request).await.code, 0);
            let found = client.pull_until_found("G", &format!("{kind}-{group}"), 0, 0).await;
            assert_eq!((found.bodies(), found.messages[0].property("PGROUP")), (vec!["order"], Some("PG")));
        }
    }
    assert_eq!(open_transactions(&broker), 0);
}
