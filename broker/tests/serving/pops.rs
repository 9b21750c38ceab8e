//! Consumers that pop messages and acknowledge each one, on simulated time.

use std::time::Duration;

use broker::Broker;
use protocol::body::{
    BatchAck, BatchAckMessageRequestBody, BitSet, Body, ConsumeStats, SetMessageRequestModeRequestBody,
};
use protocol::header::{PeekMessageRequestHeader, PopMessageResponseHeader};
use protocol::message::MessageView;
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};

use crate::pop_support::{
    INVISIBLE_TIME, POP_ALL, PopParams, acknowledge, bodies, change_invisible, has_message, parse_popped,
    pop, pop_header, sleep_for,
};
use crate::simulated::SimWorld;
use crate::support::{Client, reset_header, stop};

async fn start() -> (SimWorld, Broker, Client) {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    (world, broker, client)
}

#[tokio::test(start_paused = true)]
async fn a_message_that_is_not_acknowledged_in_time_comes_again_from_any_queue() {
    let (world, broker, client) = start().await;
    for (queue, body) in [(0, "a"), (1, "b"), (1, "c")] {
        client.send("TopicA", queue, body, "").await;
    }
    let first = pop(&world, &client, POP_ALL).await;
    assert_eq!(bodies(&first), [("a", 0), ("b", 0), ("c", 0)]);
    assert_eq!(pop(&world, &client, POP_ALL).await, []);
    let b = first.iter().find(|message| message.body == "b").expect("it came");
    assert_eq!(acknowledge(&client, b).await, 0);
    sleep_for(INVISIBLE_TIME).await;
    let second = pop(&world, &client, POP_ALL).await;
    assert_eq!(bodies(&second), [("a", 1), ("c", 1)]);
    for late in &first {
        assert_eq!(acknowledge(&client, late).await, 0, "too late, and no error");
    }
    sleep_for(INVISIBLE_TIME).await;
    let third = pop(&world, &client, POP_ALL).await;
    assert_eq!(bodies(&third), [("a", 2), ("c", 2)]);
    for message in &third {
        acknowledge(&client, message).await;
    }
    sleep_for(INVISIBLE_TIME * 2).await;
    assert_eq!(pop(&world, &client, POP_ALL).await, []);
    assert_eq!(client.query_offset("G", "TopicA", None).await, (0, Some(1)));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_pop_waits_for_a_new_message_and_for_one_that_becomes_visible() {
    let (world, broker, client) = start().await;
    client.send("TopicA", 0, "old", "").await;
    let old = pop(&world, &client, POP_ALL).await;
    let wait = PopParams { wait: Duration::from_secs(30), ..POP_ALL };
    let other = world.client();
    let started = world.runtime.unix_ms();
    let (found, ()) = tokio::join!(pop(&world, &client, wait), async {
        sleep_for(Duration::from_secs(2)).await;
        other.send("TopicA", 3, "new", "").await;
    });
    assert_eq!((bodies(&found), (world.runtime.unix_ms() - started) / 1_000), (vec![("new", 0)], 2));
    acknowledge(&client, &found[0]).await;
    let found = pop(&world, &client, wait).await;
    assert_eq!((bodies(&found), (world.runtime.unix_ms() - started) / 1_000), (vec![("old", 1)], 10));
    // When a consumer returns the message, the next one does not wait for the end of its invisible time.
    let (again, ()) = tokio::join!(pop(&world, &client, wait), async {
        sleep_for(Duration::from_secs(1)).await;
        change_invisible(&other, &found[0], Duration::ZERO).await;
    });
    assert_eq!((bodies(&again), (world.runtime.unix_ms() - started) / 1_000), (vec![("old", 2)], 11));
    change_invisible(&client, &again[0], Duration::from_secs(20)).await;
    assert_eq!(bodies(&pop(&world, &client, wait).await), [("old", 3)]);
    assert_eq!((world.runtime.unix_ms() - started) / 1_000, 31);
    acknowledge(&client, &old[0]).await;
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn an_ordered_group_advances_in_a_queue_when_every_message_is_done() {
    let (world, broker, client) = start().await;
    for body in ["a", "b", "c", "d"] {
        client.send("TopicA", 0, body, "").await;
    }
    let two = PopParams { count: 2, attempt_id: Some(""), ..POP_ALL };
    let first = pop(&world, &client, two).await;
    assert_eq!(bodies(&first), [("a", 0), ("b", 0)]);
    acknowledge(&client, &first[0]).await;
    assert_eq!(pop(&world, &client, two).await, [], "b is not done");
    let wait = PopParams { wait: Duration::from_secs(30), ..two };
    let started = world.runtime.unix_ms();
    let other = world.client();
    let (next, ()) = tokio::join!(pop(&world, &client, wait), async {
        sleep_for(Duration::from_secs(1)).await;
        acknowledge(&other, &first[1]).await;
    });
    assert_eq!((bodies(&next), (world.runtime.unix_ms() - started) / 1_000), (vec![("c", 0), ("d", 0)], 1));
    // The consumer got no response and retries with the same attempt id.
    let named = PopParams { attempt_id: Some("attempt"), ..two };
    sleep_for(INVISIBLE_TIME).await;
    assert_eq!(bodies(&pop(&world, &client, named).await), [("c", 1), ("d", 1)]);
    assert_eq!(bodies(&pop(&world, &client, named).await), [("c", 1), ("d", 1)]);
    assert_eq!(pop(&world, &client, PopParams { attempt_id: Some("other"), ..two }).await, []);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn every_copy_of_a_pop_gets_the_same_handles_and_none_takes_anything_from_their_owner() {
    for order in [None, Some("")] {
        let (world, broker, client) = start().await;
        for body in ["a", "b", "c"] {
            client.send("TopicA", 0, body, "").await;
        }
        let two = PopParams { count: 2, attempt_id: order, ..POP_ALL };
        let attempt = async |id: &str| {
            let mut header = pop_header(world.runtime.unix_ms(), two);
            (header.attempt_id, header.held_by) = (Some(id.into()), Some("c".into()));
            parse_popped(&client.call_with(RequestCode::PopMessage, &header).await, two)
        };
        let first = attempt("1").await;
        assert_eq!(bodies(&first), [("a", 0), ("b", 0)]);
        sleep_for(INVISIBLE_TIME * 3 / 4).await;
        assert_eq!(attempt("1").await, first);

        // One of the two responses is not written, and the first invisible time passes.
        let lines: String = first
            .iter()
            .map(|item| progress::ReceiptHandle::parse(&item.receipt).expect("a handle").id)
            .map(|id| format!("{} 0 {} {} 0 TopicA\n", id.popped_ms, id.queue, id.offset))
            .collect();
        let unwritten = RemotingCommand::request(RequestCode::HeldMessages).with_ext("leaseAction", "return");
        let unwritten = unwritten.with_ext("consumerGroup", "G").with_ext("heldBy", "c");
        assert_eq!(client.call(unwritten.with_body(lines.into_bytes())).await.code, 0);
        sleep_for(INVISIBLE_TIME / 2).await;
        assert_eq!(attempt("1").await, first);

        for message in &first {
            acknowledge(&client, message).await;
        }
        assert_eq!(attempt("1").await, [], "a late copy");
        assert_eq!(bodies(&attempt("2").await), [("c", 0)]);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_slow_messages_keep_their_time_and_none_that_is_done_comes_again() {
    let (world, broker, client) = start().await;
    for body in ["slow", "done", "done too"] {
        client.send("TopicA", 0, body, "").await;
    }
    let received = pop(&world, &client, POP_ALL).await;
    change_invisible(&client, &received[0], Duration::from_secs(60)).await;
    acknowledge(&client, &received[1]).await;
    acknowledge(&client, &received[2]).await;
    sleep_for(Duration::from_secs(15)).await;
    stop(broker).await;
    let broker = world.start(&[]).await;
    assert_eq!(pop(&world, &client, POP_ALL).await, []);
    sleep_for(Duration::from_secs(50)).await;
    assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), [("slow", 1)]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_reset_starts_anew_and_earlier_receipts_count_no_more() {
    let (world, broker, client) = start().await;
    for body in ["a", "b", "c"] {
        client.send("TopicA", 0, body, "").await;
    }
    let before = pop(&world, &client, POP_ALL).await;
    acknowledge(&client, &before[1]).await;
    let reset = protocol::header::ResetOffsetRequestHeader {
        queue_id: 0,
        offset: Some(1),
        ..reset_header("G", "TopicA")
    };
    assert_eq!(client.call_with(RequestCode::InvokeBrokerToResetOffset, &reset).await.code, 0);
    sleep_for(Duration::from_millis(5)).await;
    let after = pop(&world, &client, POP_ALL).await;
    assert_eq!(bodies(&after), [("b", 0), ("c", 0)]);
    acknowledge(&client, &before[2]).await;
    sleep_for(INVISIBLE_TIME).await;
    assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), [("a", 1), ("b", 1), ("c", 1)]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_of_acknowledgements_and_a_notification_without_a_pop() {
    let (world, broker, client) = start().await;
    for body in ["a", "b", "c"] {
        client.send("TopicA", 0, body, "").await;
    }
    assert!(has_message(&world, &client, "G").await, "there are three");
    assert!(has_message(&world, &client, "G").await, "asking takes nothing");
    let received = pop(&world, &client, POP_ALL).await;
    assert!(!has_message(&world, &client, "G").await);
    let words: Vec<&str> = received[0].receipt.split(' ').collect();
    let ack = BatchAck {
        consumer_group: "G".into(),
        topic: "TopicA".into(),
        pop_time: words[1].parse().expect("a time"),
        bit_set: BitSet(vec![0b101]),
        ..BatchAck::default()
    };
    let body = BatchAckMessageRequestBody { acks: vec![ack], broker_name: "broker-a".into() };
    let request = RemotingCommand::request(RequestCode::BatchAckMessage).with_body(body.encode());
    assert_eq!(client.call(request).await.code, 0);
    sleep_for(INVISIBLE_TIME).await;
    assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), [("b", 1)]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn names_that_a_broker_would_keep_have_a_length() {
    let (world, broker, client) = start().await;
    client.send("TopicA", 0, "a", "").await;
    let long = "x".repeat(2_000);
    let params = PopParams { attempt_id: Some(&long), ..POP_ALL };
    let pop = pop_header(world.runtime.unix_ms(), params);
    assert_eq!(
        client.call_with(RequestCode::PopMessage, &pop).await.code,
        ResponseCode::InvalidParameter as i32
    );
    for (topic, group) in [("TopicA", &*long), (&*long, "G")] {
        let mode = SetMessageRequestModeRequestBody {
            topic: topic.to_owned(),
            consumer_group: group.to_owned(),
            ..SetMessageRequestModeRequestBody::default()
        };
        let set = RemotingCommand::request(RequestCode::SetMessageRequestMode).with_body(mode.encode());
        assert_eq!(client.call(set).await.code, ResponseCode::InvalidParameter as i32);
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_peek_shows_what_a_pop_would_get_and_takes_nothing() {
    let (world, broker, client) = start().await;
    for body in ["a", "b", "c"] {
        client.send("TopicA", 0, body, "").await;
    }
    let request = |group: &str, queue_id, max_msg_nums| PeekMessageRequestHeader {
        topic: "TopicA".into(),
        queue_id,
        max_msg_nums,
        consumer_group: group.into(),
    };
    let peek = async |queue_id, count| {
        let response = client.call_with(RequestCode::PeekMessage, &request("G", queue_id, count)).await;
        let header: PopMessageResponseHeader = response.header().expect("a header");
        let view = |view: Result<MessageView<'_>, _>| {
            let view = view.expect("whole records");
            (String::from_utf8_lossy(view.body).into_owned(), view.reconsume_times)
        };
        let bodies: Vec<(String, i32)> = MessageView::iter(&response.body).map(view).collect();
        (response.code, response.remark.unwrap_or_default(), header.rest_num, bodies)
    };
    let message = |body: &str, times| (body.to_owned(), times);
    let unknown = client.call_with(RequestCode::PeekMessage, &request("Unknown", -1, 32)).await;
    assert_eq!(unknown.code, ResponseCode::SubscriptionGroupNotExist as i32);
    let first = pop(&world, &client, PopParams { count: 1, ..POP_ALL }).await;
    assert_eq!(bodies(&first), [("a", 0)]);
    let rest = vec![message("b", 0), message("c", 0)];
    for _ in 0..2 {
        assert_eq!(peek(-1, 32).await, (0, "FOUND".to_owned(), 2, rest.clone()));
    }
    assert_eq!(peek(0, 1).await, (0, "FOUND".to_owned(), 2, rest[..1].to_vec()));
    let nothing = (ResponseCode::PullNotFound as i32, "NO_MESSAGE_IN_QUEUE".to_owned(), 0, Vec::new());
    assert_eq!(peek(1, 32).await, nothing);
    sleep_for(INVISIBLE_TIME).await;
    let all = vec![message("b", 0), message("c", 0), message("a", 1)];
    assert_eq!(peek(-1, 32).await, (0, "FOUND".to_owned(), 3, all));
    assert_eq!(pop(&world, &client, POP_ALL).await.len(), 3);
    assert_eq!(peek(-1, 32).await, nothing);
    let rolled_back = client.call(RemotingCommand::request(RequestCode::PopRollback)).await;
    assert_eq!(rolled_back.code, ResponseCode::Success as i32);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn one_unacked_delivery_is_a_lag_of_one_for_tools_that_subtract_offsets() {
    let (world, broker, client) = start().await;
    for body in ["open", "b", "c", "d"] {
        client.send("TopicA", 0, body, "").await;
    }
    for message in &pop(&world, &client, POP_ALL).await[1..] {
        assert_eq!(acknowledge(&client, message).await, 0);
    }
    let stock = RemotingCommand::request(RequestCode::GetConsumeStats).with_ext("consumerGroup", "G");
    let own = stock.clone().with_ext(trireme_fields::COMMITTED_OFFSETS, "true");
    for (request, expected) in [(stock, 3), (own, 0)] {
        let stats = ConsumeStats::decode(&client.call(request).await.body).expect("a body");
        let offsets =
            stats.offset_table.values().find(|offsets| offsets.broker_offset == 4).expect("the queue");
        assert_eq!((offsets.consumer_offset, offsets.lag(), offsets.in_flight()), (expected, 1, 1));
    }
    stop(broker).await;
}
