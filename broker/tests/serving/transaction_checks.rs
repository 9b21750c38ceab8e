//! Checks of transactions: which producer gets them, and what its answer decides.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::BytesMut;
use diagnostics::{Diagnostics, LateCommit};
use protocol::header::CheckTransactionStateRequestHeader;
use protocol::message::{BatchMessage, MessageView, encode_batch_message};
use protocol::{RemotingCommand, RequestCode, topic};
use tokio::time::{Instant, sleep};

use crate::simulated::World;
use crate::support::{Client, Sent, producer, send_header, send_request, until};
use crate::transactions::{COMMIT, ROLLBACK, bodies, end, end_request, open, send_half};
use crate::trio::Trio;

const UNKNOWN: i32 = 0;
const OFTEN: [(&str, &str); 2] = [("transactionTimeOut", "3000"), ("transactionCheckInterval", "2000")];

fn checks(client: &Client) -> usize {
    client.pushes(RequestCode::CheckTransactionState)
}

/// Waits for the next check, and answers it as a checker does that finds no order.
async fn deny_next_check(client: &Client, half: &Sent) {
    answer_next_check(client, "shop", half, ROLLBACK).await;
}

async fn answer_next_check(client: &Client, client_id: &str, half: &Sent, outcome: i32) {
    let (before, began) = (checks(client), Instant::now());
    while checks(client) == before {
        assert!(began.elapsed() < Duration::from_secs(40), "no check has come");
        client.heartbeat(&producer(client_id, "PG")).await;
        sleep(Duration::from_millis(200)).await;
    }
    // Java writes "true", and C++ "1".
    let mark = if half.offset % 2 == 0 { "true" } else { "1" };
    assert_eq!(client.call(end_request(half, outcome).with_ext("fromTransactionCheck", mark)).await.code, 0);
}

fn of_checker(half: &Sent, outcome: i32) -> RemotingCommand {
    end_request(half, outcome).with_ext("fromTransactionCheck", "true")
}

/// Stays connected as a producer for this many seconds.
async fn stay(client: &Client, client_id: &str, seconds: u64) {
    for _ in 0..seconds {
        client.heartbeat(&producer(client_id, "PG")).await;
        sleep(Duration::from_secs(1)).await;
    }
}

async fn late_commits(client: &Client) -> Vec<LateCommit> {
    let response = client.call(RemotingCommand::request(RequestCode::GetDiagnostics)).await;
    serde_json::from_slice::<Diagnostics>(&response.body).unwrap().late_commits
}

#[tokio::test(start_paused = true)]
async fn after_a_checkers_rollback_nobody_is_asked_and_only_the_senders_commit_delivers_the_message_once() {
    let (_world, broker, client) = World::serving(&OFTEN).await;
    for (number, body) in ["first", "second"].into_iter().enumerate() {
        let half = send_half(&client, "TopicA", 0, body, "").await;
        deny_next_check(&client, &half).await;
        assert_eq!(client.call(of_checker(&half, COMMIT)).await.code, 0);
        stay(&client, "shop", 59).await;
        assert_eq!((open(&broker), checks(&client)), (0, number + 1));
        assert_eq!(bodies(&client, "TopicA").await.len(), number);
        for _ in 0..2 {
            assert_eq!(end(&client, &half, COMMIT).await, 0);
        }
    }
    assert_eq!(bodies(&client, "TopicA").await, ["first", "second"]);
    assert_eq!(late_commits(&client).await, []);
}

#[tokio::test(start_paused = true)]
async fn a_checkers_rollback_is_final_after_a_minute_and_a_later_commit_is_reported() {
    let (_world, _broker, client) = World::serving(&[]).await;
    let half = send_half(&client, "TopicA", 0, "too slow", "").await;
    deny_next_check(&client, &half).await;
    stay(&client, "shop", 61).await;
    for _ in 0..2 {
        client.oneway(end_request(&half, COMMIT)).await;
        sleep(Duration::from_secs(1)).await;
    }
    let late = late_commits(&client).await;
    let named = Vec::from_iter(late.iter().map(|one| (&*one.id, &*one.topic, &*one.offset_id)));
    assert_eq!(named, [("too slow", "TopicA", &*half.id)]);
    assert_eq!(bodies(&client, "TopicA").await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn the_senders_commit_counts_while_its_checkers_rollback_is_on_its_way_to_the_log() {
    let trio = Trio::start(&[]).await;
    let client = trio.client(trio.leader().await);
    let half = send_half(&client, "TopicA", 0, "slow", "").await;
    let commit = || client.call(end_request(&half, COMMIT));
    tokio::join!(biased; client.call(of_checker(&half, ROLLBACK)), commit(), commit());
    assert_eq!(bodies(&client, "TopicA").await, ["slow"]);
    trio.stop().await;
}

/// RocketMQ reads this record as an ordinary rollback, and later releases must find the flag in it.
#[tokio::test(start_paused = true)]
async fn a_checkers_rollback_is_stored_as_rocketmqs_record_with_a_flag() {
    let (_world, broker, client) = World::serving(&[]).await;
    let half = send_half(&client, "TopicA", 0, "failed", "").await;
    assert_eq!(client.call(of_checker(&half, ROLLBACK)).await.code, 0);
    let record = broker.parts().store.message_in_queue(topic::TRANSACTION_OP_HALF, 0, 0).unwrap().unwrap();
    let record = MessageView::parse(&record).unwrap();
    assert_eq!((record.flag, record.body, record.properties), (1, &b"0"[..], "TAGS\u{1}d\u{2}"));
}

/// Transactions that a checker has rolled back. The sender has since committed the first and rolled back the second.
async fn denied_transactions(client: &Client) -> Vec<Sent> {
    let mut halves = Vec::new();
    for body in ["committed", "failed", "slow", "too slow"] {
        let half = send_half(client, "TopicA", 0, body, "").await;
        assert_eq!(client.call(of_checker(&half, ROLLBACK)).await.code, 0);
        halves.push(half);
    }
    assert_eq!(end(client, &halves[0], COMMIT).await, 0);
    assert_eq!(end(client, &halves[1], ROLLBACK).await, 0);
    halves
}

async fn assert_rollbacks_are_remembered(client: &Client, halves: &[Sent], denied_at: Instant) {
    stay(client, "shop", 10).await;
    assert_eq!(client.call(of_checker(&halves[3], COMMIT)).await.code, 0);
    for half in &halves[..3] {
        assert_eq!(end(client, half, COMMIT).await, 0);
    }
    stay(client, "shop", 61 - denied_at.elapsed().as_secs()).await;
    assert_eq!(end(client, &halves[3], COMMIT).await, 0);
    assert_eq!(bodies(client, "TopicA").await, ["committed", "slow"]);
    assert_eq!(checks(client), 0);
}

#[tokio::test(start_paused = true)]
async fn a_restart_keeps_a_checkers_rollback_and_the_rest_of_its_minute() {
    let (mut world, broker, client) = World::serving(&OFTEN).await;
    let halves = denied_transactions(&client).await;
    let denied_at = Instant::now();
    sleep(Duration::from_secs(20)).await;
    world.kill(broker).await;
    let _broker = world.start(&OFTEN).await;
    assert_rollbacks_are_remembered(&world.client(), &halves, denied_at).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_keeps_a_checkers_rollback_and_the_rest_of_its_minute() {
    for restarts in [false, true] {
        let mut trio = Trio::start(&OFTEN).await;
        let next = (trio.leader().await + 1) % 3;
        let halves = denied_transactions(&trio.client(next)).await;
        let denied_at = Instant::now();
        sleep(Duration::from_secs(10)).await;
        if restarts {
            trio.stop_one(next).await;
            trio.start_again(next).await;
        }
        trio.hand_over_to(next).await;
        assert_rollbacks_are_remembered(&trio.client(next), &halves, denied_at).await;
        trio.stop().await;
    }
}

/// The producer has one thread and a queue, as Java's has, and needs longer for all checks than `transactionCheckMax` rounds take.
#[tokio::test(start_paused = true)]
async fn a_busy_producer_gets_checks_as_fast_as_it_answers_and_no_transaction_is_given_up() {
    const OPEN: usize = 700;
    for distance in 0..2 {
        let trio = Trio::start(&[OFTEN[0], OFTEN[1], ("transactionCheckMax", "2")]).await;
        let leader = trio.leader().await;
        let sender = trio.client(leader);
        let mut halves = Vec::new();
        for number in 0..OPEN {
            halves.push(send_half(&sender, "TopicA", 0, &number.to_string(), "").await);
        }
        let client = trio.client((leader + distance) % 3);
        let (mut queue, mut answered) = (VecDeque::new(), 0);
        let began = Instant::now();
        while answered < OPEN {
            assert!(began.elapsed() < Duration::from_secs(60), "only {answered} checks have come");
            client.heartbeat(&producer("shop", "PG")).await;
            queue.extend(
                client.pushed_all(RequestCode::CheckTransactionState).drain(answered + queue.len()..),
            );
            assert!(queue.len() <= 2 * 256, "{} checks wait at the producer", queue.len());
            for check in queue.drain(..queue.len().min(10)) {
                let header: CheckTransactionStateRequestHeader = check.header().unwrap();
                client.oneway(of_checker(&halves[header.tran_state_table_offset as usize], COMMIT)).await;
                answered += 1;
            }
            sleep(Duration::from_millis(200)).await;
        }
        let store = &trio.running(leader).broker.parts().store;
        until("all arrive", || store.max_offset("TopicA", 0) == OPEN as u64).await;
        assert_eq!((checks(&client), store.max_offset(topic::TRANSACTION_CHECK_MAX_TIME, 0)), (OPEN, 0));
        trio.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_producer_that_never_answers_is_asked_about_every_transaction_before_one_is_given_up() {
    let (_world, broker, client) = World::serving(&[OFTEN[0], OFTEN[1], ("transactionCheckMax", "2")]).await;
    for number in 0..600 {
        send_half(&client, "TopicA", 0, &number.to_string(), "").await;
    }
    stay(&client, "shop", 40).await;
    let all = client.pushed_all(RequestCode::CheckTransactionState);
    let first = all[..600].iter().map(|check| MessageView::parse(&check.body).unwrap().queue_offset);
    assert_eq!((BTreeSet::from_iter(first).len(), all.len(), open(&broker)), (600, 1_200, 0));
}

/// The sender is connected to the leader and to a follower, and each connection gets the checks of every second half message.
#[tokio::test(start_paused = true)]
async fn a_check_without_an_answer_is_repeated_while_its_producer_answers_others() {
    for slow in 0..2 {
        let trio = Trio::start(&[("transactionTimeOut", "1000"), ("transactionCheckInterval", "4000")]).await;
        let leader = trio.leader().await;
        let both = [trio.client(leader), trio.client((leader + 1) % 3)];
        for client in &both {
            stay(client, "shop", 2).await;
        }
        let asked = || {
            let all = both.iter().flat_map(|client| client.pushed_all(RequestCode::CheckTransactionState));
            Vec::from_iter(all.map(|check| MessageView::parse(&check.body).unwrap().queue_offset as usize))
        };
        let mut halves = vec![send_half(&both[0], "TopicA", 0, "lost", "").await];
        until("it is checked", || asked() == [0]).await;
        let (began, mut answered) = (Instant::now(), BTreeSet::from([0]));
        while asked().iter().filter(|half| **half == 0).count() < 2 {
            assert!(began.elapsed() < Duration::from_secs(7), "the check is not repeated");
            let number = halves.len();
            halves.push(send_half(&both[0], "TopicA", 0, &number.to_string(), "").await);
            if number % 2 != slow {
                assert_eq!(end(&both[0], &halves[number], COMMIT).await, 0);
            }
            for half in asked().into_iter().filter(|half| answered.insert(*half)) {
                both[0].oneway(of_checker(&halves[half], COMMIT)).await;
            }
            sleep(Duration::from_millis(200)).await;
        }
        assert!(answered.len() > 2);
        trio.stop().await;
    }
}

/// Behind the proxy, a gRPC client sends no answer for an unknown outcome. Java's remoting client is only silent when it is busy.
#[tokio::test(start_paused = true)]
async fn a_silent_proxy_of_rocketmq_gets_all_checks_of_a_round_only_for_grpc_clients() {
    const PROXY: &str = "rmq-proxy-producer-client";
    const OF_GRPC: &str = "__BORNHOST\u{1}shop-1\u{2}";
    for (id, mark, distance, expected) in
        [(PROXY, OF_GRPC, 0, 600), (PROXY, OF_GRPC, 1, 600), (PROXY, "", 0, 256), ("shop", OF_GRPC, 0, 256)]
    {
        let trio = Trio::start(&[]).await;
        let leader = trio.leader().await;
        let (sender, client) = (trio.client(leader), trio.client((leader + distance) % 3));
        client.heartbeat(&producer(id, "TopicA")).await;
        let properties = format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}TopicA\u{2}{mark}");
        for _ in 0..600 {
            let request = send_request("TopicA", 0, "unpaid", &properties).with_ext("a", "TopicA");
            assert_eq!(sender.call(request.with_ext("f", "4")).await.code, 0);
        }
        sleep(Duration::from_secs(15)).await;
        assert_eq!(checks(&client), expected, "{id}, {mark}, {distance}");
        trio.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_senders_own_rollback_is_final_and_a_repeated_commit_is_not_late() {
    let (_world, broker, client) = World::serving(&[]).await;
    let kept = send_half(&client, "TopicA", 0, "kept", "").await;
    let dropped = send_half(&client, "TopicA", 0, "dropped", "").await;
    for _ in 0..3 {
        client.oneway(end_request(&kept, COMMIT)).await;
        client.oneway(end_request(&dropped, ROLLBACK)).await;
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!((open(&broker), late_commits(&client).await), (0, vec![]));
    assert_eq!(bodies(&client, "TopicA").await, ["kept"]);
}

#[tokio::test(start_paused = true)]
async fn only_the_sender_is_asked_while_it_is_connected_to_any_replica() {
    for distance in 0..2 {
        let trio = Trio::start(&OFTEN).await;
        let first = trio.leader().await;
        let others = trio.clients();
        for (number, other) in others.iter().enumerate() {
            other.heartbeat(&producer(&format!("billing-{number}"), "PG")).await;
        }
        let sender = trio.client((first + distance) % 3);
        sender.heartbeat(&producer("shop", "PG")).await;
        let half = send_half(&sender, "TopicA", 0, "a", "").await;
        let is_asked_again = async |sender: &Client, times| {
            for _ in 0..times {
                answer_next_check(sender, "shop", &half, UNKNOWN).await;
            }
            assert_eq!(others.iter().map(checks).sum::<usize>(), 0);
        };
        is_asked_again(&sender, 2).await;
        trio.hand_over_to((first + 2) % 3).await;
        is_asked_again(&sender, 2).await;
        // The same client on another connection.
        let moved = trio.client((first + 1 - distance) % 3);
        moved.heartbeat(&producer("shop", "PG")).await;
        sender.connection().await.close();
        is_asked_again(&moved, 1).await;
        moved.connection().await.close();
        until("another producer is asked", || others.iter().map(checks).sum::<usize>() > 0).await;
        trio.stop().await;
    }
}

/// Two open transactions, each of a sender that loses its connection.
async fn halves_of_two_senders(connect: impl Fn() -> Client) -> Vec<Sent> {
    let mut halves = Vec::new();
    for id in ["shop", "crashed"] {
        let sender = connect();
        sender.heartbeat(&producer(id, "PG")).await;
        halves.push(send_half(&sender, "TopicA", 0, id, "").await);
        sender.connection().await.close();
    }
    halves
}

async fn assert_senders_have_a_minute_to_return(connect: impl Fn() -> Client, halves: &[Sent]) {
    let (other, sender) = (connect(), connect());
    stay(&other, "billing", 50).await;
    assert_eq!(checks(&other), 0);
    answer_next_check(&sender, "shop", &halves[0], COMMIT).await;
    stay(&other, "billing", 3).await;
    assert_eq!(checks(&other) + checks(&sender), 2, "the transaction of the crashed sender is checked too");
    assert_eq!(bodies(&other, "TopicA").await, ["shop"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_asks_no_other_producer_before_the_sender_can_have_found_it() {
    let trio = Trio::start(&[]).await;
    let first = trio.leader().await;
    let next = (first + 1) % 3;
    let halves = halves_of_two_senders(|| trio.client(first)).await;
    trio.hand_over_to(next).await;
    assert_senders_have_a_minute_to_return(|| trio.client(next), &halves).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_broker_asks_no_other_producer_before_the_sender_can_have_returned() {
    let (mut world, broker, _client) = World::serving(&[]).await;
    let halves = halves_of_two_senders(|| world.client()).await;
    world.kill(broker).await;
    let _broker = world.start(&[]).await;
    assert_senders_have_a_minute_to_return(|| world.client(), &halves).await;
}

#[tokio::test(start_paused = true)]
async fn a_sender_that_crashes_under_a_new_leader_is_not_waited_for() {
    let (world, _broker, other) = World::serving(&[]).await;
    halves_of_two_senders(|| world.client()).await;
    stay(&other, "shop-2", 8).await;
    assert_eq!(checks(&other), 2);
}

#[tokio::test(start_paused = true)]
async fn a_sender_whose_heartbeat_follows_its_send_is_known_by_its_connection() {
    let (world, _broker, sender) = World::serving(&OFTEN).await;
    let other = world.client();
    other.heartbeat(&producer("billing", "PG")).await;
    let half = send_half(&sender, "TopicA", 0, "first", "").await;
    sender.heartbeat(&producer("shop", "PG")).await;
    for _ in 0..3 {
        answer_next_check(&sender, "shop", &half, UNKNOWN).await;
    }
    assert_eq!((checks(&other), end(&sender, &half, COMMIT).await), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_stand_in_for_a_stuck_sender_can_commit_and_its_rollback_leaves_the_decision_to_the_sender() {
    for distance in 0..2 {
        let trio = Trio::start(&OFTEN).await;
        let at = (trio.leader().await + distance) % 3;
        let (sender, other) = (trio.client(at), trio.client(at));
        sender.heartbeat(&producer("shop", "PG")).await;
        let saved = send_half(&sender, "TopicA", 0, "saved", "").await;
        answer_next_check(&other, "billing", &saved, COMMIT).await;
        let doubted = send_half(&sender, "TopicA", 0, "doubted", "").await;
        answer_next_check(&other, "billing", &doubted, ROLLBACK).await;
        stay(&other, "billing", 15).await;
        assert_eq!(checks(&other), 2);
        answer_next_check(&sender, "shop", &doubted, COMMIT).await;
        assert_eq!(bodies(&other, "TopicA").await, ["saved", "doubted"]);
        trio.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_senders_rollback_ends_the_checks_although_a_stand_in_was_asked_too() {
    for distance in 0..2 {
        let trio = Trio::start(&OFTEN).await;
        let leader = trio.leader().await;
        let (sender, other) = (trio.client(leader), trio.client(leader));
        sender.heartbeat(&producer("shop", "PG")).await;
        let half = send_half(&sender, "TopicA", 0, "failed", "").await;
        // On another connection, the sender is known only by its client id.
        let moved = trio.client((leader + distance) % 3);
        moved.heartbeat(&producer("shop", "PG")).await;
        sender.connection().await.close();
        answer_next_check(&other, "shop-2", &half, UNKNOWN).await;
        assert_eq!(moved.call(of_checker(&half, ROLLBACK)).await.code, 0);
        assert_eq!(other.call(of_checker(&half, COMMIT)).await.code, 0);
        assert_eq!(bodies(&other, "TopicA").await, [""; 0]);
        trio.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stand_in_is_asked_after_three_answers_of_a_sender_whose_checker_throws() {
    let (world, _broker, sender) = World::serving(&OFTEN).await;
    let other = world.client();
    other.heartbeat(&producer("shop-2", "PG")).await;
    sender.heartbeat(&producer("shop", "PG")).await;
    let half = send_half(&sender, "TopicA", 0, "saved", "").await;
    for _ in 0..3 {
        answer_next_check(&sender, "shop", &half, UNKNOWN).await;
    }
    answer_next_check(&other, "shop-2", &half, COMMIT).await;
    assert_eq!((checks(&sender), checks(&other)), (4, 1));
    assert_eq!(bodies(&other, "TopicA").await, ["saved"]);
}

#[tokio::test(start_paused = true)]
async fn the_producers_of_all_replicas_take_turns_when_the_sender_is_gone() {
    let trio = Trio::start(&OFTEN).await;
    let (sender, others) = (trio.client(trio.leader().await), trio.clients());
    for (number, other) in others.iter().enumerate() {
        other.heartbeat(&producer(&format!("shop-{number}"), "PG")).await;
    }
    sender.heartbeat(&producer("shop", "PG")).await;
    send_half(&sender, "TopicA", 0, "saved", "").await;
    sender.connection().await.close();
    until("every producer is asked", || others.iter().all(|other| checks(other) > 0)).await;
    assert!(others.iter().map(checks).sum::<usize>() <= 4);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_committed_message_that_a_consumer_passes_on_arrives_at_once() {
    let (_world, broker, client) = World::serving(&[]).await;
    client.heartbeat(&producer("shop", "PG")).await;
    let half = send_half(&client, "TopicA", 0, "order", "").await;
    assert_eq!(end(&client, &half, COMMIT).await, 0);
    let committed = client.pull("G", "TopicA", 0, 0).await.messages.remove(0).properties;
    assert!(!committed.contains("__SENDER") && !committed.contains("TRAN_MSG"), "{committed}");
    // RocketMQ and 0.9.0 keep the property, and Java's client sets the flag of a half message for whatever has it.
    let marked = format!("{committed}TRAN_MSG\u{1}true\u{2}");
    for (group, properties, flag) in [("PG", &committed, "0"), ("shipping", &marked, "4")] {
        let passed_on = |code, kind: &str, properties: &str| {
            let mut header = send_header(&format!("{kind}-{group}"), 0, properties);
            header.producer_group = group.into();
            RemotingCommand::request_with(code, &header)
        };
        let single = |kind, properties: &str| {
            passed_on(RequestCode::SendMessageV2, kind, properties).with_ext("f", flag).with_body("order")
        };
        let mut body = BytesMut::new();
        encode_batch_message(&BatchMessage { flag: 0, body: b"order", properties }, &mut body).unwrap();
        for (kind, request) in [
            ("Single", single("Single", properties)),
            ("Batch", passed_on(RequestCode::SendBatchMessage, "Batch", "").with_body(body.freeze())),
            ("Delayed", single("Delayed", &format!("{properties}DELAY\u{1}1\u{2}"))),
        ] {
            assert_eq!(client.call(request).await.code, 0);
            let found = client.pull_found("G", &format!("{kind}-{group}"), 0, 0).await;
            assert_eq!((found.bodies(), found.messages[0].property("PGROUP")), (vec!["order"], Some("PG")));
        }
    }
    assert_eq!(open(&broker), 0);
}
