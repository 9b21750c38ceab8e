//! POP consumers hold messages while topics, groups and brokers change. Runs in simulated time.

use std::time::Duration;

use protocol::body::{BatchAck, BatchAckMessageRequestBody, BitSet, Body};
use protocol::header::{
    DeleteSubscriptionGroupRequestHeader, GetSubscriptionGroupConfigRequestHeader, PopMessageRequestHeader,
};
use protocol::{RemotingCommand, RequestCode, ResponseCode};

use crate::pop_support::{
    INVISIBLE_TIME, POP_ALL, PopParams, PoppedMessage, acknowledge, bodies, change_invisible, create_topic,
    delete_topic, has_message, parse_popped, pop, pop_header, sleep_for,
};
use crate::simulated::SimWorld;
use crate::support::{Client, stop};
use crate::test_cluster::TestCluster;

/// Longer than the period whose acks a killed broker may lose.
const PERSIST_WAIT: Duration = Duration::from_secs(6);

async fn send_all(client: &Client, bodies: &[&str]) {
    for body in bodies {
        client.send("TopicA", 0, body, "").await;
    }
}

#[tokio::test(start_paused = true)]
async fn messages_of_a_topic_that_is_made_again_reach_its_consumers() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let (client, other) = (world.client(), world.client());
    create_topic(&client, "TopicA", 1).await;
    send_all(&client, &["old0", "old1", "old2"]).await;
    let old = pop(&world, &client, POP_ALL).await;
    acknowledge(&client, &old[0]).await;
    let wait = PopParams { wait: Duration::from_secs(20), ..POP_ALL };
    let (found, ()) = tokio::join!(pop(&world, &other, wait), async {
        sleep_for(Duration::from_secs(1)).await;
        delete_topic(&client, "TopicA").await;
        create_topic(&client, "TopicA", 1).await;
        send_all(&client, &["new0", "new1", "new2"]).await;
    });
    let mut new = if found.is_empty() { pop(&world, &other, wait).await } else { found };
    for late in &old {
        assert_eq!(acknowledge(&client, late).await, 0, "an answer for a message that is gone is no error");
    }
    new.append(&mut pop(&world, &other, POP_ALL).await);
    assert_eq!(bodies(&new), [("new0", 0), ("new1", 0), ("new2", 0)]);
    sleep_for(INVISIBLE_TIME).await;
    assert_eq!(pop(&world, &other, POP_ALL).await.len(), 3, "no consumer has acknowledged them");
    stop(broker).await;
}

/// A pull consumer may commit an offset in the new topic before the first pop.
#[tokio::test(start_paused = true)]
async fn acknowledgements_from_before_a_topic_was_made_again_count_for_none_of_its_messages() {
    for is_killed in [false, true] {
        let mut world = SimWorld::new();
        let mut broker = world.start(&[]).await;
        let client = world.client();
        create_topic(&client, "TopicA", 1).await;
        send_all(&client, &["old0", "old1", "old2", "old3"]).await;
        let old = pop(&world, &client, POP_ALL).await;
        sleep_for(PERSIST_WAIT).await;
        delete_topic(&client, "TopicA").await;
        create_topic(&client, "TopicA", 1).await;
        send_all(&client, &["new0", "new1", "new2", "new3"]).await;
        assert_eq!(client.commit("G", "TopicA", 0, 1).await, 0);
        if is_killed {
            world.kill(broker).await;
            broker = world.start(&[]).await;
        }
        let client = world.client();
        for late in &old {
            acknowledge(&client, late).await;
        }
        // A group's first commit is persisted at once, so it outlasts the kill.
        assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), [("new1", 0), ("new2", 0), ("new3", 0)]);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_killed_broker_repeats_nothing_that_was_acknowledged_five_seconds_before() {
    let mut world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    create_topic(&client, "TopicA", 1).await;
    for number in 0..100 {
        client.send("TopicA", 0, &format!("m{number}"), "").await;
    }
    let slow = pop(&world, &client, PopParams { count: 1, ..POP_ALL }).await;
    change_invisible(&client, &slow[0], Duration::from_secs(3_600)).await;
    let mut count = 0;
    loop {
        let received = pop(&world, &client, POP_ALL).await;
        for message in &received {
            acknowledge(&client, message).await;
        }
        count += received.len();
        if received.is_empty() {
            break;
        }
    }
    assert_eq!(count, 99);
    sleep_for(Duration::from_secs(5)).await;
    world.kill(broker).await;
    let broker = world.start(&[]).await;
    assert_eq!(pop(&world, &world.client(), POP_ALL).await, []);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn of_what_was_popped_and_what_was_committed_the_larger_counts() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    send_all(&client, &["a", "b"]).await;
    for message in pop(&world, &client, POP_ALL).await {
        acknowledge(&client, &message).await;
    }
    send_all(&client, &["c", "d", "e"]).await;
    assert_eq!(client.commit("G", "TopicA", 0, 4).await, 0);
    let received = pop(&world, &client, POP_ALL).await;
    assert_eq!(bodies(&received), [("e", 0)]);
    acknowledge(&client, &received[0]).await;
    assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(5)));
    assert_eq!(client.commit("G", "TopicA", 0, 0).await, 0);
    assert_eq!(pop(&world, &client, POP_ALL).await, []);
    send_all(&client, &["f"]).await;
    assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), [("f", 0)]);
    assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(5)));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_notification_changes_nothing() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    send_all(&client, &["a", "b", "c", "d"]).await;
    assert!(has_message(&world, &client, "new").await);
    assert!(broker.parts().metadata.groups.get("new").is_none(), "a notification creates no group");
    assert!(broker.parts().metadata.offsets.queue_offsets("new", "TopicA").is_empty(), "and no offset");
    let ordered = |attempt| PopParams { count: 2, attempt_id: Some(attempt), ..POP_ALL };
    assert_eq!(bodies(&pop(&world, &client, ordered("one")).await), [("a", 0), ("b", 0)]);
    assert!(!has_message(&world, &client, "G").await, "the queue belongs to a consumer");
    assert_eq!(pop(&world, &client, ordered("two")).await, [], "still");
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_recreate_nothing() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    send_all(&client, &["a", "b"]).await;
    let old = pop(&world, &client, POP_ALL).await;
    let deletion = DeleteSubscriptionGroupRequestHeader { group_name: "G".into(), clean_offset: true };
    assert_eq!(client.call_with(RequestCode::DeleteSubscriptionGroup, &deletion).await.code, 0);
    for late in &old {
        assert_eq!(acknowledge(&client, late).await, 0);
    }
    let ack = |group: &str, topic: &str| BatchAck {
        consumer_group: group.into(),
        topic: topic.into(),
        pop_time: world.runtime.unix_ms(),
        bit_set: BitSet(vec![0b11]),
        ..BatchAck::default()
    };
    let acks = vec![ack("G", "TopicA"), ack("never", "never"), ack("never", "TopicA")];
    let body = BatchAckMessageRequestBody { acks, broker_name: "broker-a".into() };
    let batch = RemotingCommand::request(RequestCode::BatchAckMessage).with_body(body.encode());
    assert_eq!(client.call(batch).await.code, 0);
    sleep_for(Duration::from_secs(2)).await;
    assert!(broker.parts().metadata.groups.get("G").is_none());
    assert!(broker.parts().metadata.offsets.groups_of("TopicA").is_empty());
    assert!(broker.parts().metadata.offsets.groups_of("never").is_empty());
    // A new group of the same name gets all messages, whatever late acknowledgements of the deleted one arrive.
    assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), [("a", 0), ("b", 0)]);
    for late in &old {
        acknowledge(&client, late).await;
    }
    sleep_for(INVISIBLE_TIME).await;
    assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), [("a", 1), ("b", 1)]);
    stop(broker).await;
}

/// RocketMQ's proxy differs from its client: it queries the group first, sends a zero or no `bornTime`, and appends a
/// field to receipts.
#[tokio::test(start_paused = true)]
async fn rocketmqs_proxy_is_served() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    let header = GetSubscriptionGroupConfigRequestHeader { group: "G".into() };
    assert_eq!(client.call_with(RequestCode::GetSubscriptionGroupConfig, &header).await.code, 0);
    assert!(broker.parts().metadata.groups.get("G").is_some());
    send_all(&client, &["a", "b"]).await;
    let params = PopParams { count: 1, wait: Duration::from_secs(5), ..POP_ALL };
    let zero = PopMessageRequestHeader { born_time: 0, ..pop_header(0, params) };
    let first = parse_popped(&client.call_with(RequestCode::PopMessage, &zero).await, params);
    let mut missing = RemotingCommand::request_with(RequestCode::PopMessage, &zero);
    missing.ext_fields.remove("bornTime");
    let second = parse_popped(&client.call(missing).await, params);
    assert_eq!((bodies(&first), bodies(&second)), (vec![("a", 0)], vec![("b", 0)]));
    for message in first.into_iter().chain(second) {
        let receipt = format!("{} 1234", message.receipt);
        assert_eq!(acknowledge(&client, &PoppedMessage { receipt, ..message }).await, 0);
    }
    sleep_for(INVISIBLE_TIME).await;
    assert_eq!(pop(&world, &client, POP_ALL).await, []);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn after_its_last_try_a_message_is_a_dead_letter_and_the_next_ones_come() {
    for order in [None, Some("")] {
        let world = SimWorld::new();
        let broker = world.start(&[]).await;
        let client = world.client();
        let config = protocol::body::SubscriptionGroupConfig {
            retry_max_times: 1,
            ..protocol::body::SubscriptionGroupConfig::new("G")
        };
        let group = RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup);
        assert_eq!(client.call(group.with_body(config.encode())).await.code, 0);
        send_all(&client, &["bad", "good"]).await;
        let one = PopParams { count: 1, attempt_id: order, ..POP_ALL };
        for times in 0..2 {
            assert_eq!(bodies(&pop(&world, &client, one).await), [("bad", times)]);
            sleep_for(INVISIBLE_TIME).await;
        }
        let wait = PopParams { wait: Duration::from_secs(5), ..one };
        assert_eq!(bodies(&pop(&world, &client, wait).await), [("good", 0)], "{order:?}");
        assert_eq!(pop(&world, &client, one).await, []);
        sleep_for(Duration::from_secs(1)).await;
        let dead = client.pull("other", "%DLQ%G", 0, 0).await;
        assert_eq!(dead.bodies(), ["bad"]);
        assert_eq!(dead.messages[0].reconsume_times, 2);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_consumer_keeps_its_queues_when_its_assignment_is_unknown() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    client.register_consumer("c1", "G", "TopicA", "*").await;
    let query = protocol::body::QueryAssignmentRequestBody {
        client_id: "c1".into(),
        consumer_group: "G".into(),
        topic: "TopicA".into(),
        ..protocol::body::QueryAssignmentRequestBody::default()
    };
    let request = RemotingCommand::request(RequestCode::QueryAssignment).with_body(query.encode());
    let response = client.call(request).await;
    assert_eq!(response.code, ResponseCode::Success as i32);
    let body = protocol::body::QueryAssignmentResponseBody::decode(&response.body).expect("a body");
    assert_eq!(body.message_queue_assignments, None);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_change_of_leaders_keeps_the_end_of_a_pop_whatever_the_consumers_clock() {
    let cluster = TestCluster::start(&[]).await;
    send_all(&cluster.client(0), &["a"]).await;
    let params = PopParams { tags: "other", wait: Duration::from_secs(5), ..POP_ALL };
    for (ahead_ms, expected_ms) in [(0, 5_000), (1_000, 5_000), (10_000, 5_000), (-1_000, 4_000)] {
        // The consumer polls the leader, the next leader, and the third replica.
        for distance in 0..3 {
            let leader = cluster.leader().await;
            let client = cluster.client((leader + distance) % 3);
            let header = pop_header(cluster.now_ms() + ahead_ms, params);
            let started = tokio::time::Instant::now();
            let (response, ()) = tokio::join!(client.call_with(RequestCode::PopMessage, &header), async {
                tokio::time::sleep(Duration::from_secs(3)).await;
                cluster.transfer_leader_to((leader + 1) % 3).await;
            });
            let took_ms = started.elapsed().as_millis();
            assert_eq!(parse_popped(&response, params), []);
            assert!(took_ms.abs_diff(expected_ms) < 500, "{ahead_ms} ms ahead, at {distance}: {took_ms} ms");
        }
    }
    cluster.stop().await;
}
