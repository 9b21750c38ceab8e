//! A message stays invisible while a live consumer holds it. A delivery counts as an attempt only if it may have
//! arrived.

use std::time::Duration;

use grpc::messages::*;
use protocol::body::{Body, ConsumeStats};
use protocol::header::GetConsumeStatsRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::Instant;

use super::support::{
    Duration_, GROUP, GrpcTestClient, GrpcWorld, Received, bodies, code, followers, message, sleep_secs,
};

const TOPIC: &str = "T";
/// A size above the test client's flow-control window: the endpoint cannot finish writing unless the client reads.
const BEYOND_WINDOW: usize = 2 << 20;

/// A message whose body is `letter` repeated `bytes` times.
fn large(letter: &str, bytes: usize) -> Message {
    Message { body: letter.repeat(bytes).into(), ..message(TOPIC, letter, |_| {}) }
}

fn in_group(body: &str, group: &str) -> Message {
    message(TOPIC, body, |system| system.message_group = Some(group.to_owned()))
}

async fn push_receive(client: &GrpcTestClient) -> Vec<Received> {
    client.receive_with(TOPIC, None, |_| {}).await.1
}

/// Starts a receive and never reads its response.
async fn stalled_receive(
    client: &GrpcTestClient,
    invisible_ms: Option<i64>,
) -> grpc::ResponseStream<ReceiveMessageResponse> {
    let request = ReceiveMessageRequest {
        group: Some(Resource::named(GROUP)),
        message_queue: Some(MessageQueue { topic: Some(Resource::named(TOPIC)), ..MessageQueue::default() }),
        batch_size: 32,
        invisible_duration: invisible_ms.map(Duration_::from_ms),
        auto_renew: invisible_ms.is_none(),
        ..ReceiveMessageRequest::default()
    };
    let response = client.0.server_streaming("ReceiveMessage", &request).await.unwrap();
    sleep_secs(3).await;
    response
}

/// What `contender` receives within a minute, while `owner` sends heartbeats.
async fn receive_within_a_minute(
    contender: &GrpcTestClient,
    owner: Option<&GrpcTestClient>,
) -> Vec<Received> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while Instant::now() < deadline {
        if let Some(owner) = owner {
            owner.heartbeat(ClientType::PushConsumer).await;
        }
        let received = contender.receive(TOPIC, 10_000).await;
        if !received.is_empty() {
            return received;
        }
    }
    Vec::new()
}

#[tokio::test(start_paused = true)]
async fn heartbeats_at_any_replica_renew_a_message_until_its_consumer_dies() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, TOPIC, "NORMAL", 1).await;
    let [receiving, other] = followers(leader);
    let contender = world.client(leader, "rival").await;
    contender.send(message(TOPIC, "slow", |_| {})).await;
    assert_eq!(bodies(&push_receive(&world.client(receiving, "c").await).await), ["slow"]);
    sleep_secs(5).await;
    // Renewal does not need the endpoint that delivered the message.
    world.kill(receiving);
    for replica in [other, leader].repeat(10) {
        assert_eq!(world.client(replica, "c").await.heartbeat(ClientType::PushConsumer).await, Code::Ok);
        assert_eq!(contender.receive(TOPIC, 10_000).await.len(), 0);
        sleep_secs(5).await;
    }
    let died = Instant::now();
    assert_eq!(bodies(&receive_within_a_minute(&contender, None).await), ["slow"]);
    assert!(died.elapsed() <= Duration::from_secs(50), "{:?}", died.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_termination_at_another_replica_releases_the_messages_at_once() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, TOPIC, "NORMAL", 1).await;
    let [one, other] = followers(leader);
    let contender = world.client(leader, "rival").await;
    contender.send(message(TOPIC, "held", |_| {})).await;
    assert_eq!(bodies(&push_receive(&world.client(one, "c").await).await), ["held"]);
    let termination = NotifyClientTerminationRequest { group: Some(Resource::named(GROUP)) };
    let left: NotifyClientTerminationResponse =
        world.client(other, "c").await.call("NotifyClientTermination", &termination).await;
    assert_eq!(code(&left.status), Code::Ok);
    assert_eq!(bodies(&contender.receive(TOPIC, 10_000).await), ["held"]);
}

#[tokio::test(start_paused = true)]
async fn a_graceful_shutdown_uses_up_no_attempt_and_a_crash_does() {
    for is_ordered in [false, true] {
        let world = GrpcWorld::new();
        let (leader, _replicas) = world.start_group(&[]).await;
        world.create_topic(leader, TOPIC, "NORMAL", 1).await;
        world
            .create_group(leader, |group| {
                (group.retry_max_times, group.consume_message_orderly) = (1, is_ordered)
            })
            .await;
        let contender = world.client(leader, "rival").await;
        contender.send(message(TOPIC, "held", |_| {})).await;
        let attempts = |received: Vec<Received>| Vec::from_iter(received.iter().map(|item| item.attempt));
        for replica in 1..=3 {
            let client = world.client(replica, &format!("c{replica}")).await;
            assert_eq!(attempts(push_receive(&client).await), [1]);
            let termination = async {
                sleep_secs(1).await;
                let request = NotifyClientTerminationRequest { group: Some(Resource::named(GROUP)) };
                client.call::<NotifyClientTerminationResponse>("NotifyClientTermination", &request).await
            };
            // Python's client leaves its receive open.
            let (left_open, left) = tokio::join!(push_receive(&client), termination);
            assert_eq!((attempts(left_open), code(&left.status)), (vec![], Code::Ok));
        }
        assert_eq!(attempts(push_receive(&world.client(leader, "crashes").await).await), [1]);
        sleep_secs(20).await;
        assert_eq!(attempts(receive_within_a_minute(&contender, None).await), [2]);
    }
}

pub async fn shut_down(client: &GrpcTestClient) {
    let request = NotifyClientTerminationRequest { group: Some(Resource::named(GROUP)) };
    let left: NotifyClientTerminationResponse = client.call("NotifyClientTermination", &request).await;
    assert_eq!(code(&left.status), Code::Ok);
    sleep_secs(1).await;
}

#[tokio::test(start_paused = true)]
async fn a_message_that_hangs_every_new_consumer_becomes_a_dead_letter_and_the_next_one_does_not() {
    for is_ordered in [false, true] {
        let world = GrpcWorld::new();
        let broker = world.start(1, &[]).await;
        world.create_topic(1, TOPIC, "NORMAL", 1).await;
        world
            .create_group(1, |group| {
                group.retry_max_times = 1;
                group.consume_message_orderly = is_ordered;
            })
            .await;
        let producer = world.client(1, "producer").await;
        for body in ["hangs", "next"] {
            producer.send(message(TOPIC, body, |_| {})).await;
        }
        for (pod, attempt) in [1, 1, 1, 1, 2].into_iter().enumerate() {
            let client = world.client(1, &format!("pod{pod}")).await;
            let received = push_receive(&client).await;
            let received = Vec::from_iter(received.iter().map(|item| (item.body.as_str(), item.attempt)));
            assert_eq!(received, [("hangs", attempt), ("next", 1)], "{is_ordered} {pod}");
            shut_down(&client).await;
        }
        let received = push_receive(&world.client(1, "last").await).await;
        assert_eq!((bodies(&received), received[0].attempt), (vec!["next"], 1));
        sleep_secs(1).await;
        assert_eq!(broker.parts().store.max_offset(&format!("%DLQ%{GROUP}"), 0), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn rolling_restarts_that_pass_a_message_through_many_consumers_use_up_no_attempt() {
    let world = GrpcWorld::new();
    let _broker = world.start(1, &[]).await;
    world.create_topic(1, TOPIC, "NORMAL", 1).await;
    world.create_group(1, |group| group.retry_max_times = 0).await;
    let producer = world.client(1, "producer").await;
    producer.send(message(TOPIC, "slow", |_| {})).await;
    for release in 0..3 {
        let mut pods = Vec::new();
        for pod in 0..10 {
            let client = world.client(1, &format!("pod{release}-{pod}")).await;
            assert_eq!(client.heartbeat(ClientType::PushConsumer).await, Code::Ok);
            pods.push(client);
        }
        for client in pods {
            assert_eq!(Vec::from_iter(push_receive(&client).await.iter().map(|item| item.attempt)), [1]);
            shut_down(&client).await;
        }
    }
    assert_eq!(bodies(&push_receive(&world.client(1, "last").await).await), ["slow"]);
}

#[tokio::test(start_paused = true)]
async fn an_ordered_queue_continues_when_the_leader_dies_with_an_acknowledgement() {
    // Before and after the endpoint has confirmed the delivery.
    for held_seconds in [0, 25] {
        let world = GrpcWorld::new();
        let (leader, _replicas) = world.start_group(&[]).await;
        world.create_topic(leader, TOPIC, "FIFO", 1).await;
        world.create_group(leader, |group| group.consume_message_orderly = true).await;
        let [one, other] = followers(leader);
        let (receiving, acknowledging) = (world.client(one, "c").await, world.client(other, "c").await);
        receiving.send(in_group("first", "g")).await;
        let first = push_receive(&receiving).await;
        receiving.send(in_group("second", "g")).await;
        sleep_secs(held_seconds).await;
        assert_eq!(acknowledging.ack(TOPIC, &first[0]).await, Code::Ok);
        world.kill(leader);
        world.leader(&[one, other]).await;
        let again = receive_within_a_minute(&receiving, Some(&receiving)).await;
        assert!(bodies(&again).contains(&"second"), "{held_seconds}: {:?}", bodies(&again));
    }
}

#[tokio::test(start_paused = true)]
async fn a_delivery_that_is_lost_with_a_follower_is_not_renewed() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, TOPIC, "NORMAL", 1).await;
    let [one, other] = followers(leader);
    let contender = world.client(leader, "rival").await;
    contender.send(large("x", BEYOND_WINDOW)).await;
    let _stalled = stalled_receive(&world.client(one, "c").await, None).await;
    world.kill(one);
    assert_eq!(receive_within_a_minute(&contender, Some(&world.client(other, "c").await)).await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_was_not_completely_written_comes_again_at_once_as_the_same_attempt() {
    for (is_ordered, invisible_ms) in
        [(false, None), (false, Some(600_000)), (true, None), (true, Some(600_000))]
    {
        let world = GrpcWorld::new();
        let (leader, _replicas) = world.start_group(&[]).await;
        world.create_topic(leader, TOPIC, "NORMAL", 1).await;
        world
            .create_group(leader, |group| {
                (group.retry_max_times, group.consume_message_orderly) = (0, is_ordered)
            })
            .await;
        let contender = world.client(leader, "rival").await;
        contender.send(large("x", BEYOND_WINDOW)).await;
        for replica in [leader, followers(leader)[0]] {
            // This closes the connection too.
            drop(stalled_receive(&world.client(replica, "c").await, invisible_ms).await);
        }
        let attempts: Vec<i32> =
            contender.receive(TOPIC, 10_000).await.iter().map(|item| item.attempt).collect();
        assert_eq!(attempts, [1], "{is_ordered} {invisible_ms:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspended_delivery_is_no_attempt() {
    for is_ordered in [false, true] {
        let world = GrpcWorld::new();
        let _broker = world.start(1, &[]).await;
        world.create_topic(1, TOPIC, "NORMAL", 1).await;
        world.create_group(1, |group| group.consume_message_orderly = is_ordered).await;
        let client = world.client(1, "c").await;
        client.send(message(TOPIC, "m", |_| {})).await;
        for (attempt, suspend) in [(1, true), (1, false), (2, true), (2, false), (3, false)] {
            let received = client.receive(TOPIC, 10_000).await.remove(0);
            assert_eq!(received.attempt, attempt, "{is_ordered}");
            let request = ChangeInvisibleDurationRequest {
                group: Some(Resource::named(GROUP)),
                topic: Some(Resource::named(TOPIC)),
                receipt_handle: received.handle,
                invisible_duration: Some(Duration_::from_ms(1_000)),
                suspend: Some(suspend),
                ..ChangeInvisibleDurationRequest::default()
            };
            // A repeated call changes nothing more.
            for _ in 0..2 {
                let changed: ChangeInvisibleDurationResponse =
                    client.call("ChangeInvisibleDuration", &request).await;
                assert_eq!(code(&changed.status), Code::Ok);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn large_redeliveries_fit_through_a_follower() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, TOPIC, "NORMAL", 1).await;
    let client = world.client(followers(leader)[0], "c").await;
    let mut first = Vec::new();
    for letter in ["a", "b", "c", "d", "e", "f"] {
        client.send(large(letter, 3 << 20)).await;
        first.extend(client.receive(TOPIC, 600_000).await);
    }
    for item in &first {
        assert_eq!(client.change_invisible(TOPIC, item, 0).await, Code::Ok);
    }
    let mut attempts = Vec::new();
    for _ in &first {
        attempts.extend(client.receive(TOPIC, 600_000).await.iter().map(|item| item.attempt));
    }
    assert_eq!(attempts, [2; 6]);
}

#[tokio::test(start_paused = true)]
async fn a_message_beyond_four_mebibytes_has_a_response_of_its_own() {
    let world = GrpcWorld::new();
    let _broker = world.start(1, &[("maxTransferBytesOnMessageInMemory", "8388608")]).await;
    world.create_topic(1, TOPIC, "NORMAL", 1).await;
    let client = world.client(1, "c").await;
    for item in [large("a", 1), large("b", 4_190_000), large("c", 2), large("d", 3)] {
        client.send(item).await;
    }
    for lengths in [&[1][..], &[4_190_000], &[2, 3]] {
        let received = client.receive(TOPIC, 600_000).await;
        assert_eq!(received.iter().map(|item| item.body.len()).collect::<Vec<_>>(), lengths);
        assert!(received.iter().all(|item| item.attempt == 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_push_consumer_gets_each_ordered_queue_in_a_response_of_its_own() {
    let world = GrpcWorld::new();
    let _broker = world.start(1, &[]).await;
    world.create_topic(1, TOPIC, "FIFO", 8).await;
    world.create_group(1, |group| group.consume_message_orderly = true).await;
    let client = world.client(1, "c").await;
    for number in 0..32 {
        client.send(in_group(&number.to_string(), &format!("group-{}", number % 16))).await;
    }
    let receive = async |attempt: usize| {
        client.receive_with(TOPIC, None, |request| request.attempt_id = Some(attempt.to_string())).await.1
    };
    let mut count = 0;
    for attempt in 0..8 {
        let received = receive(attempt).await;
        let queue_of = |item: &Received| item.message.system_properties.as_ref().unwrap().queue_id;
        assert!(received.iter().all(|item| queue_of(item) == queue_of(&received[0])));
        assert!(received.iter().map(|item| item.body.parse::<u32>().unwrap()).is_sorted());
        assert_eq!(bodies(&receive(attempt).await), bodies(&received), "a lost response is repeated");
        count += received.len();
    }
    assert_eq!(count, 32);
}

#[tokio::test(start_paused = true)]
async fn the_lag_leaves_out_acknowledged_messages_also_after_a_failover() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, TOPIC, "NORMAL", 1).await;
    let client = world.client(leader, "c").await;
    for number in 0..10 {
        client.send(message(TOPIC, &number.to_string(), |_| {})).await;
    }
    for item in &client.receive(TOPIC, 600_000).await[1..] {
        assert_eq!(client.ack(TOPIC, item).await, Code::Ok);
    }
    client.send(message(TOPIC, "new", |_| {})).await;
    sleep_secs(3).await;
    let progress = async |replica| {
        let header =
            GetConsumeStatsRequestHeader { consumer_group: GROUP.into(), topic: None, topic_list: None };
        let request = RemotingCommand::request_with(RequestCode::GetConsumeStats, &header);
        let stats = ConsumeStats::decode(&world.call_remoting(replica, request).await.unwrap().body).unwrap();
        stats.offset_table.values().map(|offsets| (offsets.lag(), offsets.in_flight())).collect::<Vec<_>>()
    };
    assert_eq!(progress(leader).await, [(2, 1)]);
    world.kill(leader);
    assert_eq!(progress(world.leader(&followers(leader)).await).await, [(2, 1)]);
}
