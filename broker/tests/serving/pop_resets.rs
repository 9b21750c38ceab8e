//! Offset resets and clones of POP groups that have pending retries.

use std::time::Duration;

use broker::Broker;
use protocol::RequestCode;
use protocol::header::{CloneGroupOffsetRequestHeader, ResetOffsetRequestHeader};

use crate::pop_support::{
    POP_ALL, PopParams, PoppedMessage, acknowledge, bodies, change_invisible, parse_popped, pop, pop_header,
    sleep_for,
};
use crate::simulated::SimWorld;
use crate::support::{Client, reset_header, stop};
use crate::test_cluster::TestCluster;

const SECOND: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(100);

/// Leaves "hard" waiting for its retry, and "early" and "late" acknowledged. Also returns a timestamp between "early"
/// and "late".
async fn with_retry() -> (SimWorld, Broker, Client, i64) {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    client.send("TopicA", 0, "hard", "").await;
    client.send("TopicA", 0, "early", "").await;
    sleep_for(2 * SECOND).await;
    let between = world.now_plus_ms(-1_000);
    client.send("TopicA", 0, "late", "").await;
    let received = pop(&world, &client, POP_ALL).await;
    change_invisible(&client, &received[0], RETRY_DELAY).await;
    ack_all(&client, &received[1..]).await;
    sleep_for(3 * SECOND).await;
    (world, broker, client, between)
}

async fn ack_all(client: &Client, messages: &[PoppedMessage]) {
    for message in messages {
        assert_eq!(acknowledge(client, message).await, 0);
    }
}

async fn reset(client: &Client, timestamp: i64, offset: Option<i64>) {
    let queue_id = if offset.is_some() { 0 } else { -1 };
    let header = ResetOffsetRequestHeader { timestamp, queue_id, offset, ..reset_header("G", "TopicA") };
    assert_eq!(client.call_with(RequestCode::InvokeBrokerToResetOffset, &header).await.code, 0);
    sleep_for(Duration::from_millis(5)).await;
}

async fn clone_to(client: &Client, target: &str) {
    let header = CloneGroupOffsetRequestHeader {
        src_group: "G".into(),
        dest_group: target.into(),
        topic: Some("TopicA".into()),
        offline: true,
    };
    assert_eq!(client.call_with(RequestCode::CloneGroupOffset, &header).await.code, 0);
}

#[tokio::test(start_paused = true)]
async fn a_replay_keeps_an_older_retry_with_its_attempts_and_its_time_also_through_kills() {
    for (is_killed_before, is_killed_after) in [(false, false), (true, false), (false, true)] {
        let (mut world, mut broker, mut client, between) = with_retry().await;
        if is_killed_before {
            sleep_for(10 * SECOND).await;
            world.kill(broker).await;
            broker = world.start(&[]).await;
            client = world.client();
        }
        reset(&client, between, None).await;
        if is_killed_after {
            world.kill(broker).await;
            broker = world.start(&[]).await;
            client = world.client();
        }
        let replayed = pop(&world, &client, POP_ALL).await;
        assert_eq!(bodies(&replayed), [("late", 0)]);
        ack_all(&client, &replayed).await;
        sleep_for(RETRY_DELAY).await;
        assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), [("hard", 1)]);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_reset_to_the_end_or_past_the_position_skips_a_retry() {
    // In the first case, the queue has had no message since the time of the replay.
    for (is_to_end, has_backlog, retries) in [(false, false, 1), (true, false, 0), (false, true, 0)] {
        let (world, broker, client, _) = with_retry().await;
        if has_backlog {
            client.send("TopicA", 0, "backlog", "").await;
        }
        sleep_for(2 * SECOND).await;
        reset(&client, if is_to_end { -1 } else { world.now_plus_ms(-1_000) }, None).await;
        sleep_for(RETRY_DELAY).await;
        assert_eq!(pop(&world, &client, POP_ALL).await.len(), retries);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_that_pulls_again_is_reset_like_any_other() {
    let (_world, broker, client, _) = with_retry().await;
    client.register_consumer("c1", "G", "TopicA", "*").await;
    client.call_with(RequestCode::PullMessage, &crate::support::pull_header("G", "TopicA", 0, 0)).await;
    reset(&client, 0, Some(2)).await;
    assert_eq!(broker.parts().metadata.offsets.pending_reset("G", "TopicA", 0), Some(2));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_replay_keeps_the_message_that_blocks_an_ordered_group_and_an_offset_skips_it() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    let ordered = PopParams { attempt_id: Some(""), ..POP_ALL };
    client.send("TopicA", 0, "hard", "").await;
    change_invisible(&client, &pop(&world, &client, ordered).await[0], RETRY_DELAY).await;
    sleep_for(2 * SECOND).await;
    client.send("TopicA", 0, "late", "").await;
    reset(&client, world.now_plus_ms(-1_000), None).await;
    assert_eq!(pop(&world, &client, ordered).await, []);
    sleep_for(RETRY_DELAY).await;
    assert_eq!(bodies(&pop(&world, &client, ordered).await), [("hard", 1), ("late", 0)]);
    reset(&client, 0, Some(1)).await;
    assert_eq!(bodies(&pop(&world, &client, ordered).await), [("late", 0)]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_clone_gets_the_position_and_the_retries_whether_it_has_popped_or_not() {
    let (world, broker, client, _) = with_retry().await;
    client.send("TopicA", 0, "new", "").await;
    ack_all(&client, &pop(&world, &client, PopParams { group: "Used", ..POP_ALL }).await).await;
    sleep_for(3 * SECOND).await;
    for group in ["Fresh", "Used"] {
        clone_to(&client, group).await;
        let received = pop(&world, &client, PopParams { group, ..POP_ALL }).await;
        assert_eq!(bodies(&received), [("new", 0)], "{group}");
        ack_all(&client, &received).await;
    }
    sleep_for(RETRY_DELAY).await;
    for group in ["Fresh", "Used"] {
        assert_eq!(
            bodies(&pop(&world, &client, PopParams { group, ..POP_ALL }).await),
            [("hard", 1)],
            "{group}"
        );
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_knows_the_replay_and_the_receipt_of_an_older_message() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let client = cluster.replica(leader).client();
    for body in ["held", "early", "late"] {
        client.send("TopicA", 0, body, "").await;
    }
    let pop_all = async || {
        parse_popped(
            &client.call_with(RequestCode::PopMessage, &pop_header(cluster.now_ms(), POP_ALL)).await,
            POP_ALL,
        )
    };
    let first = pop_all().await;
    ack_all(&client, &first[1..]).await;
    reset(&client, 0, Some(2)).await;
    cluster.transfer_leader_to((leader + 1) % 3).await;
    let replayed = pop_all().await;
    assert_eq!(bodies(&replayed), [("late", 0)]);
    ack_all(&client, &replayed).await;
    ack_all(&client, &first[..1]).await;
    sleep_for(RETRY_DELAY).await;
    assert_eq!(pop_all().await, []);
    cluster.stop().await;
}
