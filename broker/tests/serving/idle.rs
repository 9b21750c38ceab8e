//! An idle broker's background tasks sleep. New work must still be served as promptly as on a busy broker.

use std::time::Duration;

use protocol::header::PullMessageRequestHeader;
use protocol::{RequestCode, sys_flag};
use tokio::time::{Instant, sleep};

use crate::pop_support::{POP_ALL, PopParams, bodies, change_invisible, pop};
use crate::simulated::SimWorld;
use crate::support::{Client, producer_heartbeat, pull_header, stop, wait_until};
use crate::test_cluster::TestCluster;
use crate::timers::send_timer;
use crate::transactions::send_half;

/// Long enough for all background tasks to go idle. Each ends at a different phase of their poll intervals.
const IDLE_PERIODS: [Duration; 3] = [ms(3_010), ms(4_330), ms(12_670)];

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn assert_took(started: Instant, min_ms: u64, late_ms: u64) {
    let took = started.elapsed();
    assert!((ms(min_ms)..=ms(min_ms + late_ms)).contains(&took), "{took:?} instead of {min_ms} ms");
}

async fn pull_for(client: &Client, offset: i64, suspend_timeout_millis: i64) -> i32 {
    let sys_flag = sys_flag::pull::SUBSCRIPTION | sys_flag::pull::SUSPEND;
    let header = PullMessageRequestHeader {
        sys_flag,
        suspend_timeout_millis,
        ..pull_header("G", "TopicA", 0, offset)
    };
    client.pull_with(&header).await.code
}

#[tokio::test(start_paused = true)]
async fn delayed_messages_come_in_time_after_an_idle_period() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    client.send("TopicA", 0, "first", "").await;
    for (offset, idle_period) in (1..).step_by(3).zip(IDLE_PERIODS) {
        for (offset, level, delay_ms) in [(offset, 1, 1_000), (offset + 1, 2, 5_000)] {
            sleep(idle_period).await;
            let started = Instant::now();
            client.send("TopicA", 0, "level", &format!("DELAY\u{1}{level}\u{2}")).await;
            client.pull_until_found("G", "TopicA", 0, offset).await;
            assert_took(started, delay_ms, 20);
        }
        sleep(idle_period).await;
        let started = Instant::now();
        send_timer(&client, &format!("timer {offset}"), world.now_plus_ms(1_700)).await;
        client.pull_until_found("G", "TopicA", 0, offset + 2).await;
        assert_took(started, 1_700, 20);
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_set_forward_while_idle_is_noticed_within_a_second() {
    let (world, broker, client) = SimWorld::start_serving(&[("fileReservedTime", "72")]).await;
    client.send("TopicA", 0, "first", "").await;
    client.send("TopicA", 0, "level", "DELAY\u{1}5\u{2}").await;
    send_timer(&client, "timer", world.now_plus_ms(60_000)).await;
    sleep(IDLE_PERIODS[0]).await;
    world.runtime.set_wall_clock_forward(60_000);
    let started = Instant::now();
    client.pull_until_found("G", "TopicA", 0, 2).await;
    assert_took(started, 0, 1_020);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_short_poll_ends_in_time_alongside_a_long_one() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    client.send("TopicA", 0, "first", "").await;
    let other = world.client();
    for idle_period in IDLE_PERIODS {
        sleep(idle_period).await;
        let poll = async |client, after_ms, wait_ms| {
            sleep(ms(after_ms)).await;
            let started = Instant::now();
            assert_eq!(pull_for(client, 1, wait_ms as i64).await, 19);
            assert_took(started, wait_ms, 60);
        };
        tokio::join!(poll(&client, 0, 3_300), poll(&other, 1_100, 130));
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_pop_that_has_waited_long_gets_a_message_as_soon_as_it_is_visible_again() {
    let (world, broker, client) = SimWorld::start_serving(&[]).await;
    let other = world.client();
    client.send("TopicA", 0, "again", "").await;
    let mut held = pop(&world, &client, POP_ALL).await;
    for times in 1..=3 {
        let change_visibility = async {
            sleep(ms(2_330)).await;
            let started = Instant::now();
            change_invisible(&client, &held[0], ms(130)).await;
            started
        };
        let (again, started) =
            tokio::join!(pop(&world, &other, PopParams { wait: ms(20_000), ..POP_ALL }), change_visibility);
        assert_eq!(bodies(&again), [("again", times)]);
        assert_took(started, 130, 60);
        held = again;
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn the_first_transaction_is_checked_in_time() {
    for idle_period in IDLE_PERIODS {
        let (_world, broker, client) = SimWorld::start_serving(&[("transactionTimeOut", "1500")]).await;
        client.heartbeat(&producer_heartbeat("p", "PG")).await;
        client.send("TopicA", 0, "first", "").await;
        sleep(idle_period).await;
        let started = Instant::now();
        send_half(&client, "TopicA", 0, "open", "").await;
        wait_until("it is checked", || client.push_count(RequestCode::CheckTransactionState) > 0).await;
        assert_took(started, 1_500, 250);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn followers_get_a_buffered_offset_soon_after_an_idle_period() {
    let cluster = TestCluster::start(&[]).await;
    let leader = cluster.leader().await;
    let (client, follower) = (cluster.client(leader), cluster.replica((leader + 1) % 3).broker.parts());
    for _ in IDLE_PERIODS {
        client.send("TopicA", 0, "message", "").await;
    }
    for (offset, idle_period) in (1..).zip(IDLE_PERIODS) {
        sleep(idle_period).await;
        let started = Instant::now();
        cluster.replica(leader).broker.parts().metadata.offsets.buffer(
            "CID_ONSAPI_OWNER",
            "TopicA",
            0,
            offset,
        );
        wait_until("it is replicated", || {
            follower.metadata.offsets.get("CID_ONSAPI_OWNER", "TopicA", 0) == Some(offset)
        })
        .await;
        assert_took(started, 0, 450);
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_that_was_idle_delivers_in_time() {
    let cluster = TestCluster::start(&[]).await;
    cluster.client(cluster.leader().await).send("TopicA", 0, "first", "").await;
    for offset in 1..=3 {
        let leader = cluster.leader().await;
        let started = Instant::now();
        cluster.client(leader).send("TopicA", 0, "level", "DELAY\u{1}2\u{2}").await;
        sleep(IDLE_PERIODS[0]).await;
        cluster.transfer_leader_to((leader + 1) % 3).await;
        cluster.client((leader + 1) % 3).pull_until_found("G", "TopicA", 0, offset).await;
        assert_took(started, 5_000, 100);
        sleep(IDLE_PERIODS[0]).await;
    }
    cluster.stop().await;
}
