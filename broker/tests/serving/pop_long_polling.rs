//! POP long polling: a held pop gets a message as soon as there is one, even if other consumers are waiting or have
//! disconnected.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use protocol::header::{PopMessageRequestHeader, SendMessageRequestHeader};
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::{RemotingCommand, RequestCode};

use crate::pop_support::{
    POP_ALL, PopParams, acknowledge, bodies, change_invisible, parse_popped, pop, pop_header, sleep_for,
};
use crate::simulated::SimWorld;
use crate::support::{send_header, stop};
use crate::test_cluster::TestCluster;

const LONG_POLL: PopParams<'static> = PopParams { wait: Duration::from_secs(20), ..POP_ALL };

#[tokio::test(start_paused = true)]
async fn the_next_consumer_gets_what_a_disconnected_one_was_waiting_for() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let (disconnecting, remaining, sender) = (world.client(), world.client(), world.client());
    sender.send("TopicA", 0, "first", "").await;
    acknowledge(&sender, &pop(&world, &sender, POP_ALL).await[0]).await;
    let started = world.runtime.unix_ms();
    let (_, found, ()) = tokio::join!(
        async {
            let header = pop_header(world.runtime.unix_ms(), LONG_POLL);
            let pending_call = disconnecting.call_with(RequestCode::PopMessage, &header);
            tokio::time::timeout(Duration::from_secs(1), pending_call).await.expect_err("there is nothing");
            disconnecting.connection().await.close();
        },
        async {
            sleep_for(Duration::from_millis(100)).await;
            pop(&world, &remaining, LONG_POLL).await
        },
        async {
            sleep_for(Duration::from_millis(1_001)).await;
            sender.send("TopicA", 0, "second", "").await;
        }
    );
    assert_eq!((bodies(&found), (world.runtime.unix_ms() - started) / 1_000), (vec![("second", 0)], 1));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_pop_from_before_a_message_became_invisible_gets_it_when_it_is_visible() {
    let world = SimWorld::new();
    let broker = world.start(&[]).await;
    let (first, second, sender) = (world.client(), world.client(), world.client());
    sender.send("TopicA", 0, "old", "").await;
    acknowledge(&sender, &pop(&world, &sender, POP_ALL).await[0]).await;
    let started = world.runtime.unix_ms();
    let (received, again, ()) = tokio::join!(
        async {
            let received = pop(&world, &first, LONG_POLL).await;
            change_invisible(&first, &received[0], Duration::from_secs(3)).await;
            received
        },
        async {
            sleep_for(Duration::from_millis(100)).await;
            pop(&world, &second, LONG_POLL).await
        },
        async {
            sleep_for(Duration::from_secs(1)).await;
            sender.send("TopicA", 0, "new", "").await;
        }
    );
    assert_eq!((bodies(&received), bodies(&again)), (vec![("new", 0)], vec![("new", 1)]));
    assert_eq!((world.runtime.unix_ms() - started) / 1_000, 4);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn one_matching_message_after_many_others_comes_at_once() {
    let world = SimWorld::new();
    let keys = [("mappedFileSizeCommitLog", "16777216"), ("maxMessageSize", "4194304")];
    let broker = world.start(&keys).await;
    let client = world.client();
    for _ in 0..3 {
        let header = SendMessageRequestHeader { batch: Some(true), ..send_header("TopicA", 0, "") };
        let mut batch = BytesMut::new();
        for _ in 0..6_000 {
            let message = BatchMessage { flag: 0, body: b"other", properties: "TAGS\u{1}A\u{2}" };
            encode_batch_message(&message, &mut batch).expect("a batch");
        }
        let request = RemotingCommand::request_with(RequestCode::SendBatchMessage, &header);
        assert_eq!(client.call(request.with_body(batch.freeze())).await.code, 0);
    }
    client.send("TopicA", 0, "wanted", "TAGS\u{1}B\u{2}").await;
    for params in [PopParams { tags: "B", ..POP_ALL }, PopParams { group: "H", tags: "B", ..LONG_POLL }] {
        let started = world.runtime.unix_ms();
        assert_eq!(bodies(&pop(&world, &client, params).await), [("wanted", 0)]);
        assert!(world.runtime.unix_ms() - started < 1_000);
    }
    stop(broker).await;
}

/// The leader has no connection to a follower's client. The follower reports the disconnect, and returns any message
/// that was in flight.
#[tokio::test(start_paused = true)]
async fn what_a_follower_cannot_deliver_is_available_to_others_at_once() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let sender = cluster.replica(leader).client();
    sender.send("TopicA", 0, "first", "").await;
    let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis() as i64;
    let first = parse_popped(
        &sender.call_with(RequestCode::PopMessage, &pop_header(now_ms(), POP_ALL)).await,
        POP_ALL,
    );
    acknowledge(&sender, &first[0]).await;
    let disconnecting = cluster.replica((leader + 1) % 3).client();
    // Longer than any poll, so that the next consumer gets the message only if it is returned.
    let header = PopMessageRequestHeader { invisible_time: 3_600_000, ..pop_header(now_ms(), LONG_POLL) };
    let pending_call = disconnecting.call_with(RequestCode::PopMessage, &header);
    tokio::time::timeout(Duration::from_millis(300), pending_call).await.expect_err("there is nothing");
    disconnecting.connection().await.close();
    sleep_for(Duration::from_millis(50)).await;
    sender.send("TopicA", 0, "second", "").await;
    let found = parse_popped(
        &sender.call_with(RequestCode::PopMessage, &pop_header(now_ms(), LONG_POLL)).await,
        LONG_POLL,
    );
    assert_eq!(bodies(&found)[0].0, "second");
    cluster.stop().await;
}
