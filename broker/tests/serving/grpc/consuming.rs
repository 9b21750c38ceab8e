//! gRPC consumers: receiving, acks, filters and dead letters.

use grpc::messages::*;

use super::support::{
    Duration_, GROUP, GrpcTestClient, GrpcWorld, bodies, code, followers, message, sleep_secs,
};
use super::telemetry::open_telemetry;
use crate::support::stop;

const TOPIC: &str = "T";

#[tokio::test(start_paused = true)]
async fn a_message_comes_again_when_its_time_is_over_and_only_the_last_handle_counts() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, TOPIC, "NORMAL", 2).await;
    let client = world.client(1, "c").await;
    for body in ["one", "two"] {
        client.send(message(TOPIC, body, |_| {})).await;
    }
    let first = client.receive(TOPIC, 10_000).await;
    assert_eq!(bodies(&first), ["one", "two"]);
    let (code, nothing) = client.receive_with(TOPIC, Some(10_000), |_| {}).await;
    assert_eq!((code, nothing.len()), (Code::MessageNotFound, 0));
    let (acked, extended) = (&first[0], &first[1]);
    assert_eq!((client.ack(TOPIC, acked).await, client.ack(TOPIC, acked).await), (Code::Ok, Code::Ok));
    assert_eq!(client.change_invisible(TOPIC, extended, 60_000).await, Code::Ok);
    sleep_secs(50).await;
    assert_eq!(client.receive(TOPIC, 10_000).await.len(), 0);
    let again = loop {
        let again = client.receive(TOPIC, 10_000).await;
        if !again.is_empty() {
            break again;
        }
    };
    assert_eq!((again[0].body.as_str(), again[0].attempt), (extended.body.as_str(), 2));
    assert_eq!(client.ack(TOPIC, extended).await, Code::InvalidReceiptHandle);
    assert_eq!(client.ack(TOPIC, &again[0]).await, Code::Ok);
    let garbage = super::support::Received { handle: "garbage".to_owned(), ..again[0].clone() };
    assert_eq!(client.ack(TOPIC, &garbage).await, Code::InvalidReceiptHandle);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_handle_ends_with_its_invisible_time_although_no_consumer_has_got_the_message_since() {
    for is_ordered in [false, true] {
        let world = GrpcWorld::new();
        let broker = world.start(1, &[]).await;
        world.create_topic(1, TOPIC, "NORMAL", 2).await;
        world.create_group(1, |group| group.consume_message_orderly = is_ordered).await;
        let client = world.client(1, "c").await;
        for body in ["late", "longer"] {
            client.send(message(TOPIC, body, |_| {})).await;
        }
        let mut first = client.receive(TOPIC, 10_000).await;
        first.sort_by(|one, other| one.body.cmp(&other.body));
        assert_eq!(client.change_invisible(TOPIC, &first[1], 60_000).await, Code::Ok);
        sleep_secs(11).await;
        assert_eq!(client.ack(TOPIC, &first[0]).await, Code::InvalidReceiptHandle);
        assert_eq!(client.change_invisible(TOPIC, &first[0], 60_000).await, Code::InvalidReceiptHandle);
        assert_eq!(client.ack(TOPIC, &first[1]).await, Code::Ok);
        assert_eq!(bodies(&client.receive(TOPIC, 10_000).await), ["late"]);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn tags_are_compared_by_their_text() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, TOPIC, "NORMAL", 1).await;
    let client = world.client(1, "c").await;
    // Java's hash of both is 2112.
    for tag in ["Aa", "BB", "Aa", "C"] {
        client.send(message(TOPIC, tag, |system| system.tag = Some(tag.to_owned()))).await;
    }
    let filter = |kind: FilterType, expression: &str| {
        let filter = FilterExpression { r#type: kind as i32, expression: expression.to_owned() };
        move |request: &mut ReceiveMessageRequest| request.filter_expression = Some(filter)
    };
    let (_, received) = client.receive_with(TOPIC, Some(10_000), filter(FilterType::Tag, "BB || D")).await;
    assert_eq!(bodies(&received), ["BB"]);
    let wrong = client.receive_with(TOPIC, Some(10_000), filter(FilterType::Sql, "a = = 1")).await;
    assert_eq!(wrong.0, Code::IllegalFilterExpression);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_push_consumer_keeps_its_messages_for_as_long_as_it_is_alive() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, TOPIC, "NORMAL", 1).await;
    let (slow, other) = (world.client(1, "slow").await, world.client(1, "other").await);
    for body in ["one", "two"] {
        slow.send(message(TOPIC, body, |_| {})).await;
    }
    let (_, held) = slow.receive_with(TOPIC, None, |_| {}).await;
    assert_eq!(held.len(), 2);
    // Five minutes with occasional heartbeats.
    for _ in 0..12 {
        assert_eq!(slow.heartbeat(ClientType::PushConsumer).await, Code::Ok);
        sleep_secs(25).await;
        assert_eq!(other.receive(TOPIC, 10_000).await.len(), 0);
    }
    assert_eq!(slow.ack(TOPIC, &held[0]).await, Code::Ok);
    let termination = NotifyClientTerminationRequest { group: Some(Resource::named(GROUP)) };
    let left: NotifyClientTerminationResponse = slow.call("NotifyClientTermination", &termination).await;
    assert_eq!(code(&left.status), Code::Ok);
    let (_, released) = other.receive_with(TOPIC, None, |_| {}).await;
    assert_eq!(bodies(&released), [held[1].body.as_str()]);
    // This consumer disappears without notice.
    drop(other);
    sleep_secs(200).await;
    let next = world.client(1, "next").await;
    assert_eq!(bodies(&next.receive(TOPIC, 10_000).await), [held[1].body.as_str()]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn an_ordered_group_gets_one_delivery_of_a_queue_at_a_time() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, TOPIC, "FIFO", 1).await;
    world.create_group(1, |group| group.consume_message_orderly = true).await;
    let client = world.client(1, "c").await;
    for number in 0..4 {
        client
            .send(message(TOPIC, &number.to_string(), |system| system.message_group = Some("g".to_owned())))
            .await;
    }
    let receive = async |attempt: &str| {
        let attempt = attempt.to_owned();
        let two = |request: &mut ReceiveMessageRequest| {
            (request.batch_size, request.attempt_id) = (2, Some(attempt));
        };
        client.receive_with(TOPIC, Some(30_000), two).await.1
    };
    let first = receive("a").await;
    assert_eq!(first.iter().map(|item| item.body.as_str()).collect::<Vec<_>>(), ["0", "1"]);
    assert_eq!(receive("b").await.len(), 0, "the first delivery is not answered");
    let again = receive("a").await;
    assert_eq!(bodies(&again), ["0", "1"], "the answer was lost");
    for item in [&first[0], &again[1]] {
        assert_eq!(client.ack(TOPIC, item).await, Code::Ok, "both responses have valid handles");
    }
    assert_eq!(bodies(&receive("c").await), ["2", "3"]);
    let assignment = QueryAssignmentRequest {
        topic: Some(Resource::named(TOPIC)),
        group: Some(Resource::named(GROUP)),
        endpoints: None,
    };
    let assigned: QueryAssignmentResponse = client.call("QueryAssignment", &assignment).await;
    assert_eq!(assigned.assignments[0].message_queue.as_ref().unwrap().id, 0);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_names_the_message_that_it_was() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, TOPIC, "NORMAL", 1).await;
    world.create_group(1, |group| group.retry_max_times = 1).await;
    let client = world.client(1, "c").await;
    for body in ["forwarded", "exhausted"] {
        client.send(message(TOPIC, body, |_| {})).await;
    }
    let received = client.receive(TOPIC, 10_000).await;
    let forwarded = received.iter().find(|item| item.body == "forwarded").unwrap();
    let request = ForwardMessageToDeadLetterQueueRequest {
        group: Some(Resource::named(GROUP)),
        topic: Some(Resource::named(TOPIC)),
        receipt_handle: forwarded.handle.clone(),
        ..ForwardMessageToDeadLetterQueueRequest::default()
    };
    for _ in 0..2 {
        let response: ForwardMessageToDeadLetterQueueResponse =
            client.call("ForwardMessageToDeadLetterQueue", &request).await;
        assert_eq!(code(&response.status), Code::Ok);
    }
    // The other message is delivered twice in total, which is its group's limit.
    let mut deliveries = 0;
    for _ in 0..10 {
        deliveries += client.receive(TOPIC, 10_000).await.len();
    }
    assert_eq!(deliveries, 1);
    let dead = format!("%DLQ%{GROUP}");
    let second = |request: &mut ReceiveMessageRequest| request.group = Some(Resource::named("undertakers"));
    let (_, mut dead) = client.receive_with(&dead, Some(30_000), second).await;
    dead.sort_by(|one, other| one.body.cmp(&other.body));
    assert_eq!(bodies(&dead), ["exhausted", "forwarded"]);
    for item in dead {
        let origin = item.message.system_properties.unwrap().dead_letter_queue.unwrap();
        assert_eq!((origin.topic.as_str(), origin.message_id), (TOPIC, format!("id-{}", item.body)));
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_consumer_may_keep_its_own_offset() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, TOPIC, "NORMAL", 1).await;
    let client = world.client(1, "c").await;
    for number in 0..5 {
        client.send(message(TOPIC, &number.to_string(), |_| {})).await;
    }
    let queue = || Some(MessageQueue { topic: Some(Resource::named(TOPIC)), ..MessageQueue::default() });
    let group = || Some(Resource::named(GROUP));
    let get = GetOffsetRequest { group: group(), message_queue: queue() };
    let none: GetOffsetResponse = client.call("GetOffset", &get).await;
    assert_eq!(code(&none.status), Code::OffsetNotFound);
    let mut end = QueryOffsetRequest { message_queue: queue(), ..QueryOffsetRequest::default() };
    end.query_offset_policy = QueryOffsetPolicy::End as i32;
    assert_eq!(client.call::<QueryOffsetResponse>("QueryOffset", &end).await.offset, 5);
    let pull = PullMessageRequest {
        group: group(),
        message_queue: queue(),
        offset: 3,
        batch_size: 32,
        long_polling_timeout: Some(Duration_::from_ms(1_000)),
        ..PullMessageRequest::default()
    };
    let chunks: Vec<PullMessageResponse> =
        client.0.server_streaming("PullMessage", &pull).await.unwrap().collect_all().await.unwrap();
    let mut found = Vec::new();
    for chunk in chunks {
        match chunk.content.unwrap() {
            pull_message_response::Content::Status(status) => assert_eq!(code(&Some(status)), Code::Ok),
            pull_message_response::Content::Message(message) => found.push(message.body),
            pull_message_response::Content::NextOffset(next) => assert_eq!(next, 5),
        }
    }
    assert_eq!(found, ["3", "4"]);
    let update = UpdateOffsetRequest { group: group(), message_queue: queue(), offset: 5 };
    let updated: UpdateOffsetResponse = client.call("UpdateOffset", &update).await;
    assert_eq!(code(&updated.status), Code::Ok);
    assert_eq!(client.call::<GetOffsetResponse>("GetOffset", &get).await.offset, 5);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_redelivered_message_with_another_tag_is_left_to_the_member_whose_filter_matches() {
    for is_ordered in [false, true] {
        let world = GrpcWorld::new();
        let broker = world.start(1, &[]).await;
        world.create_topic(1, TOPIC, "NORMAL", 1).await;
        world.create_group(1, |group| group.consume_message_orderly = is_ordered).await;
        let client = world.client(1, "c").await;
        let receive = async |tag: &str, attempt: &str| {
            let filter = FilterExpression { r#type: FilterType::Tag as i32, expression: tag.to_owned() };
            let change = |request: &mut ReceiveMessageRequest| {
                (request.filter_expression, request.attempt_id) = (Some(filter), Some(attempt.to_owned()));
            };
            client.receive_with(TOPIC, Some(10_000), change).await.1
        };
        client.send(message(TOPIC, "b", |system| system.tag = Some("B".to_owned()))).await;
        assert_eq!(bodies(&receive("B", "1").await), ["b"]);
        client.send(message(TOPIC, "a", |system| system.tag = Some("A".to_owned()))).await;
        sleep_secs(11).await;
        let from_a = receive("A", "2").await;
        assert_eq!(bodies(&from_a), if is_ordered { &[][..] } else { &["a"] });
        for received in &from_a {
            assert_eq!(client.ack(TOPIC, received).await, Code::Ok);
        }
        sleep_secs(11).await;
        assert!(receive("B", "3").await.iter().any(|received| received.body == "b"));
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_at_a_follower_leaves_a_message_to_the_member_with_a_wider_filter() {
    let kinds = [(FilterType::Tag, ["A", "A||B"]), (FilterType::Sql, ["TAGS = 'A'", "TAGS IN ('A', 'B')"])];
    for (kind, expressions) in kinds {
        let world = GrpcWorld::new();
        let (leader, replicas) = world.start_group(&[]).await;
        world.create_topic(leader, TOPIC, "NORMAL", 1).await;
        let mut members = Vec::new();
        for (replica, expression) in followers(leader).into_iter().zip(expressions) {
            let client = world.client(replica, &format!("c{replica}")).await;
            let filter = Some(FilterExpression { r#type: kind as i32, expression: expression.to_owned() });
            let entry = SubscriptionEntry { topic: Some(Resource::named(TOPIC)), expression: filter.clone() };
            let subscription = Subscription {
                group: Some(Resource::named(GROUP)),
                subscriptions: vec![entry],
                ..Subscription::default()
            };
            let stream = open_telemetry(&client, settings::PubSub::Subscription(subscription)).await;
            sleep_secs(1).await;
            members.push((client, filter, stream));
        }
        for tag in ["A", "B"] {
            members[0].0.send(message(TOPIC, tag, |system| system.tag = Some(tag.to_owned()))).await;
        }
        for (member, expected) in [(0, &["A"][..]), (0, &[]), (1, &["B"])] {
            let (client, filter, _) = &members[member];
            let (_, received) = client
                .receive_with(TOPIC, Some(60_000), |request| request.filter_expression = filter.clone())
                .await;
            assert_eq!(bodies(&received), expected);
        }
        for replica in replicas {
            stop(replica).await;
        }
    }
}

fn tags(expression: &str) -> Option<FilterExpression> {
    Some(FilterExpression { r#type: FilterType::Tag as i32, expression: expression.to_owned() })
}

/// The settings of a consumer with these tags, or without a subscription.
fn subscribed(expression: Option<&str>) -> settings::PubSub {
    let entry = |text| SubscriptionEntry { topic: Some(Resource::named(TOPIC)), expression: tags(text) };
    settings::PubSub::Subscription(Subscription {
        group: Some(Resource::named(GROUP)),
        subscriptions: Vec::from_iter(expression.map(entry)),
        ..Subscription::default()
    })
}

async fn receive_tags(client: &GrpcTestClient, expression: &str) -> String {
    let with_tags = |request: &mut ReceiveMessageRequest| request.filter_expression = tags(expression);
    bodies(&client.receive_with(TOPIC, Some(600_000), with_tags).await.1).join(" ")
}

#[tokio::test(start_paused = true)]
async fn a_member_waits_for_a_filter_that_another_has_named_only_in_a_receive() {
    for at_start in [None, Some("A")] {
        let world = GrpcWorld::new();
        let broker = world.start(1, &[]).await;
        world.create_topic(1, TOPIC, "NORMAL", 1).await;
        let old = world.client(1, "old").await;
        let new = world.client(1, "new").await;
        let _streams = [
            open_telemetry(&old, subscribed(at_start)).await,
            open_telemetry(&new, subscribed(at_start)).await,
        ];
        sleep_secs(1).await;
        assert_eq!(receive_tags(&old, "A").await, "");
        assert_eq!(receive_tags(&new, "A||B").await, "");
        for _ in 0..2 {
            for tag in ["A", "B"] {
                old.send(message(TOPIC, tag, |system| system.tag = Some(tag.to_owned()))).await;
            }
            assert_eq!(receive_tags(&old, "A").await, "A");
            assert_eq!(receive_tags(&old, "A").await, "");
            assert_eq!(receive_tags(&new, "A||B").await, "B");
            // Neither a heartbeat nor the stream's periodic announcement restores the filter from the settings.
            assert_eq!(new.heartbeat(ClientType::SimpleConsumer).await, Code::Ok);
            sleep_secs(35).await;
        }
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_does_not_wait_for_its_own_former_filter() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, TOPIC, "NORMAL", 1).await;
    let client = world.client(1, "c").await;
    for filter in ["A", "A||B"] {
        assert_eq!(receive_tags(&client, filter).await, "");
    }
    for tag in ["B", "A"] {
        client.send(message(TOPIC, tag, |system| system.tag = Some(tag.to_owned()))).await;
    }
    assert_eq!(receive_tags(&client, "A").await, "A");
    stop(broker).await;
}

/// Python's client sends no settings for minutes after a reconnect.
#[tokio::test(start_paused = true)]
async fn a_member_without_settings_keeps_its_filter_through_a_failover_until_it_terminates() {
    let world = GrpcWorld::new();
    let (leader, _replicas) = world.start_group(&[]).await;
    world.create_topic(leader, TOPIC, "NORMAL", 1).await;
    let others = followers(leader);
    let old = world.client(others[0], "old").await;
    let new = world.client(others[1], "new").await;
    assert_eq!(receive_tags(&old, "A").await, "");
    assert_eq!(receive_tags(&new, "A||B").await, "");
    let send_both = async || {
        for tag in ["B", "A"] {
            old.send(message(TOPIC, tag, |system| system.tag = Some(tag.to_owned()))).await;
        }
    };
    send_both().await;
    world.kill(leader);
    world.leader(&others).await;
    // The new member is busy, and only sends heartbeats.
    for _ in 0..15 {
        assert_eq!(receive_tags(&old, "A").await, "");
        assert_eq!(new.heartbeat(ClientType::SimpleConsumer).await, Code::Ok);
        sleep_secs(5).await;
    }
    assert_eq!(receive_tags(&new, "A||B").await, "A B");
    let request = grpc::messages::NotifyClientTerminationRequest { group: Some(Resource::named(GROUP)) };
    let _: grpc::messages::NotifyClientTerminationResponse =
        new.call("NotifyClientTermination", &request).await;
    send_both().await;
    assert_eq!(receive_tags(&old, "A").await, "A");
}

#[tokio::test(start_paused = true)]
async fn a_receive_with_a_filter_that_is_too_long_leaves_the_heartbeats_valid() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, TOPIC, "NORMAL", 1).await;
    let client = world.client(1, "c").await;
    let _stream = open_telemetry(&client, subscribed(Some("A"))).await;
    sleep_secs(1).await;
    assert_eq!(receive_tags(&client, &"B".repeat(65 << 10)).await, "");
    assert_eq!(client.heartbeat(ClientType::SimpleConsumer).await, Code::Ok);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_negative_number_of_retries_sets_no_limit() {
    for is_ordered in [false, true] {
        let world = GrpcWorld::new();
        let broker = world.start(1, &[]).await;
        world.create_topic(1, TOPIC, "NORMAL", 1).await;
        world
            .create_group(1, |group| {
                group.retry_max_times = -1;
                group.consume_message_orderly = is_ordered;
            })
            .await;
        let client = world.client(1, "c").await;
        client.send(message(TOPIC, "fails", |_| {})).await;
        for attempt in 1..=20 {
            assert_eq!(client.receive(TOPIC, 10_000).await[0].attempt, attempt);
            sleep_secs(11).await;
        }
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_of_another_namespace_takes_no_message_of_the_group() {
    let world = GrpcWorld::new();
    let broker = world.start(1, &[]).await;
    world.create_topic(1, TOPIC, "NORMAL", 1).await;
    let refused = (Code::Forbidden, 0);
    let node = (Code::Ok, 1);
    let mut clients = Vec::new();
    for (namespace, expected) in [("prod", node), ("", node), ("prod", node), ("test", refused)] {
        let client = world.client(1, &format!("c{}", clients.len())).await;
        client.send(message(TOPIC, &format!("m{}", clients.len()), |_| {})).await;
        let group = Some(Resource { resource_namespace: namespace.to_owned(), name: GROUP.to_owned() });
        let request =
            HeartbeatRequest { group: group.clone(), client_type: ClientType::SimpleConsumer as i32 };
        let response: HeartbeatResponse = client.call("Heartbeat", &request).await;
        assert_eq!(code(&response.status), expected.0);
        let (code, received) =
            client.receive_with(TOPIC, Some(60_000), |request| request.group = group).await;
        assert_eq!((code, received.len()), expected);
        clients.push(client);
    }
    assert_eq!(bodies(&clients[0].receive(TOPIC, 60_000).await), ["m3"]);
    stop(broker).await;
}
