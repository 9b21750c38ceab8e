//! Retention never deletes a pending message: the broker moves it forward in the log, or refuses sends. All but the
//! slave's test run in simulated time.

use std::io::IoSlice;
use std::sync::Arc;
use std::time::Duration;

use broker::Broker;
use disk::{Disk, Segments};
use doubles::{MemDisk, sample};
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, topic};
use store::{KeyQuery, MessageStore, PinnedSegments};

use crate::lite_groups as lite;
use crate::pending_messages::send_back;
use crate::pop_support::{
    POP_ALL, PopParams, PoppedMessage, acknowledge, bodies, change_invisible, parse_popped, pop, pop_header,
};
use crate::simulated::SimWorld;
use crate::support::{
    Client, PairingNameServer, SendResult, producer_heartbeat, send_request, start, stop, wait_until,
};
use crate::test_cluster::TestCluster;
use crate::timers::{recall, send_timer};
use crate::transactions::{COMMIT, ROLLBACK, end_transaction, send_half};

const SEGMENT_BYTES: u64 = 256 << 10;
const LEVEL_2: &str = "DELAY\u{1}2\u{2}";
const DELETE_ANY_HOUR: (&str, &str) =
    ("deleteWhen", "00;01;02;03;04;05;06;07;08;09;10;11;12;13;14;15;16;17;18;19;20;21;22;23");
/// Segments expire immediately, and delay level 2 is ten minutes.
pub const RETENTION_KEYS: [(&str, &str); 7] = [
    DELETE_ANY_HOUR,
    ("fileReservedTime", "0"),
    ("mappedFileSizeCommitLog", "262144"),
    ("mappedFileSizeConsumeQueue", "6000"),
    ("cleanResourceInterval", "500"),
    ("messageDelayLevel", "1s 10m"),
    ("cleanFileForciblyEnable", "true"),
];
/// Only a full disk makes retention delete.
const LONG_RETENTION: (&str, &str) = ("fileReservedTime", "72");

pub async fn sleep_secs(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

fn world_with_disk_of(segments: u64) -> SimWorld {
    let mut world = SimWorld::new();
    let disk = MemDisk::with_clock(Arc::clone(world.runtime.clock()));
    disk.set_capacity(Some(segments * SEGMENT_BYTES));
    world.disk = Arc::new(disk);
    world
}

fn position(sent: &SendResult) -> u64 {
    OffsetMessageId::parse(&sent.id).expect("an offset message id").physical_offset
}

/// Sends ordinary messages, slowly enough for retention, until the log has grown by `segments`. Panics if one is
/// refused.
pub async fn fill(client: &Client, store: &MessageStore, segments: u64) {
    let (end, body) = (store.commit_log_max() + segments * store.segment_bytes(), store.segment_bytes() / 10);
    while store.commit_log_max() < end {
        client.send("Other", 0, &"x".repeat(body as usize), "").await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The first word of each body in queue 0.
async fn first_words(client: &Client, topic: &str) -> Vec<String> {
    let (mut found, mut offset) = (Vec::new(), 0);
    loop {
        let pulled = client.pull("G", topic, 0, offset).await;
        let words = pulled.bodies().into_iter().filter_map(|body| body.split(' ').next());
        found.extend(words.map(str::to_owned));
        if pulled.next <= offset {
            return found;
        }
        offset = pulled.next;
    }
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{n:03}")).collect()
}

/// Sends pending messages of each kind, due in ten minutes, and a timer that it recalls. Returns two half messages.
pub async fn send_each_kind(client: &Client, now_ms: i64) -> [SendResult; 2] {
    client.send("TopicA", 0, "retry", "").await;
    send_back(client).await;
    for body in numbers(40) {
        client.send("Levels", 0, &body, LEVEL_2).await;
    }
    send_timer(client, "timer", now_ms + 600_000).await;
    let recalled = send_timer(client, "recalled", now_ms + 600_000).await;
    assert_eq!(recall(client, &recalled).await.0, 0);
    [send_half(client, "Paid", 0, "committed", "").await, send_half(client, "Paid", 0, "dropped", "").await]
}

/// Asserts that the messages of `send_each_kind` are delivered although the first segment was deleted.
async fn expect_each_kind(client: &Client, half_messages: &[SendResult; 2]) {
    expect_each_kind_after(client, half_messages, &[]).await;
}

/// Like `expect_each_kind`, for a log that still has the `retained` messages of `TopicA`.
pub async fn expect_each_kind_after(
    client: &Client,
    [committed, dropped]: &[SendResult; 2],
    retained: &[&str],
) {
    for (half, decision) in [(committed, COMMIT), (dropped, ROLLBACK), (committed, COMMIT), (dropped, COMMIT)]
    {
        assert_eq!(end_transaction(client, half, decision).await, 0);
    }
    assert_eq!(first_words(client, "Paid").await, ["committed"]);
    assert_eq!(first_words(client, "Levels").await, [""; 0], "it is not time yet");
    sleep_secs(600).await;
    assert_eq!(first_words(client, "Levels").await, numbers(40));
    assert_eq!(first_words(client, "TopicA").await, [retained, &["timer"]].concat());
    assert_eq!(first_words(client, "%RETRY%G").await, ["retry"]);
}

#[tokio::test(start_paused = true)]
async fn pending_messages_outlive_expiry_and_a_full_disk_again_and_again() {
    for (retention, segments) in [(RETENTION_KEYS[1], 5), (LONG_RETENTION, 130)] {
        let (mut world, keys) = (world_with_disk_of(64), [&RETENTION_KEYS[..], &[retention]].concat());
        let broker = world.start(&keys).await;
        let (client, store) = (world.client(), &broker.parts().store);
        let half_messages = send_each_kind(&client, world.now_plus_ms(0)).await;
        fill(&client, store, segments).await;
        sleep_secs(10).await;
        assert!(store.commit_log_min() > segments / 2 * SEGMENT_BYTES, "retention continues: {retention:?}");
        world.kill(broker).await;
        // The log alone must be enough to recover.
        world.disk.remove_dir_all("/store/timers".as_ref()).expect("there were timers");
        let broker = world.start(&keys).await;
        expect_each_kind(&world.client(), &half_messages).await;
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_away_for_longer_than_the_retention_delivers_only_what_is_still_pending() {
    let mut cluster = TestCluster::start_with_slow_heartbeats(
        &[&RETENTION_KEYS[..2], &RETENTION_KEYS[4..], &[("mappedFileSizeCommitLog", "5246976")]].concat(),
    )
    .await;
    cluster.transfer_leader_to(0).await;
    let client = cluster.client(0);
    let half_messages = send_each_kind(&client, cluster.now_ms()).await;
    let recalled = send_timer(&client, "recalled-meanwhile", cluster.now_ms() + 300_000).await;
    send_timer(&client, "due-meanwhile", cluster.now_ms() + 10_000).await;
    let ended = send_half(&client, "Paid", 0, "ended-meanwhile", "").await;
    sleep_secs(3).await;
    cluster.stop_replica(2).await;
    assert_eq!(
        (recall(&client, &recalled).await.0, end_transaction(&client, &ended, ROLLBACK).await),
        (0, 0)
    );
    sleep_secs(15).await;
    let store = &cluster.replica(0).broker.parts().store;
    fill(&client, store, 2).await;
    sleep_secs(10).await;
    assert!(store.commit_log_min() > 0);
    cluster.start_replica(2).await;
    sleep_secs(10).await;
    cluster.transfer_leader_to(2).await;
    assert_eq!(cluster.replica(2).broker.parts().transaction.table.open_count(), half_messages.len() as u64);
    expect_each_kind(&cluster.client(2), &half_messages).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_recalled_timer_does_not_hold_the_retention_pins_of_the_followers() {
    let cluster =
        TestCluster::start_with_slow_heartbeats(&[&RETENTION_KEYS[..2], &RETENTION_KEYS[4..]].concat()).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    let recalled = send_timer(&client, "recalled", cluster.now_ms() + 3_000).await;
    assert_eq!(recall(&client, &recalled).await.0, 0);
    sleep_secs(6).await;
    let store = |number| &cluster.replica(number).broker.parts().store;
    fill(&client, store(leader), 2).await;
    sleep_secs(20).await;
    assert!((0..3).all(|number| store(number).commit_log_min() > 0));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_flipped_bit_in_a_consume_queue_does_not_lift_the_retention_pin() {
    let world = world_with_disk_of(64);
    let broker = world.start(&RETENTION_KEYS).await;
    let (client, store) = (world.client(), &broker.parts().store);
    let half = send_half(&client, "Paid", 0, "committed", "").await;
    store.write_out_queues().expect("written");
    stop(broker).await;
    let broker = world.start(&RETENTION_KEYS).await;
    let (client, store) = (world.client(), &broker.parts().store);
    sleep_secs(1).await;
    let path = format!("/store/consumequeue/{}/0/{:020}", topic::TRANSACTION_HALF, 0);
    let units = world.disk.open(path.as_ref(), disk::OpenMode::Write).expect("the queue has a file");
    units.write_at(3, &[1]).expect("written");
    fill(&client, store, 3).await;
    sleep_secs(20).await;
    assert!(store.commit_log_min() > 0, "retention continues");
    assert_eq!(end_transaction(&client, &half, COMMIT).await, 0);
    assert_eq!(first_words(&client, "Paid").await, ["committed"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_level_keeps_its_order_when_only_its_head_has_moved() {
    let world = SimWorld::new();
    let keys = [&RETENTION_KEYS[..], &[LONG_RETENTION]].concat();
    let broker = world.start(&keys).await;
    let (client, store) = (world.client(), &broker.parts().store);
    // Timers that are due earlier delay the moved messages.
    for n in 0..5_000 {
        send_timer(&client, &n.to_string(), world.now_plus_ms(500_000)).await;
    }
    for (n, body) in numbers(200).iter().enumerate() {
        if n == 100 {
            fill(&client, store, 20).await;
            store.move_pending_before(store.commit_log_max());
            sleep_secs(1).await;
            assert_eq!(broker.parts().scheduled.delay_progress.get(2), Some(100));
        }
        client.send("Levels", 0, body, LEVEL_2).await;
    }
    stop(broker).await;
    sleep_secs(700).await;
    let broker = world.start(&keys).await;
    sleep_secs(5).await;
    assert_eq!(first_words(&world.client(), "Levels").await, numbers(200));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_log_of_timers_does_not_grow_and_they_do_not_keep_what_follows() {
    let (world, broker, client) = SimWorld::start_serving(&RETENTION_KEYS).await;
    let store = &broker.parts().store;
    for body in numbers(100) {
        client
            .send("Later", 0, &format!("{body} {}", "x".repeat(10_000)), "TIMER_DELAY_SEC\u{1}900\u{2}")
            .await;
    }
    let sent = store.commit_log_max();
    sleep_secs(100).await;
    assert_eq!((store.commit_log_min(), store.commit_log_max()), (0, sent));
    fill(&client, store, 20).await;
    sleep_secs(100).await;
    let end = store.commit_log_max();
    assert!(
        end - store.commit_log_min() < 10 * SEGMENT_BYTES,
        "at most twice the timers, and the last segment"
    );
    sleep_secs(100).await;
    assert_eq!(store.commit_log_max(), end);
    stop(broker).await;
    let broker = world.start(&[&RETENTION_KEYS[..], &[LONG_RETENTION]].concat()).await;
    sleep_secs(600).await;
    assert_eq!(first_words(&world.client(), "Later").await, numbers(100));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_full_of_pending_messages_refuses_sends_delivers_all_and_recovers() {
    for is_timer in [false, true] {
        let world = world_with_disk_of(64);
        let broker = world.start(&[&RETENTION_KEYS[..], &[LONG_RETENTION]].concat()).await;
        let (client, store) = (world.client(), &broker.parts().store);
        let mut count = 0;
        loop {
            // The due times are shuffled, so no segment becomes free by itself.
            let timer = format!("TIMER_DELAY_SEC\u{1}{}\u{2}", 600 + count * 37 % 100);
            let response = client
                .call(send_request("Later", 0, &"x".repeat(10_000), if is_timer { &timer } else { LEVEL_2 }))
                .await;
            if response.code != 0 {
                assert!(response.remark.is_some_and(|remark| remark.contains("disk is full")));
                break;
            }
            count += 1;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let end = store.commit_log_max();
        sleep_secs(60).await;
        assert_eq!((store.commit_log_min(), store.commit_log_max()), (0, end), "nothing is deleted or moved");
        sleep_secs(900).await;
        assert_eq!(store.max_offset("Later", 0), count, "timers: {is_timer}");
        client.send("Later", 0, "accepted", "").await;
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_between_two_checks_of_the_disk_leaves_space_for_a_move() {
    let world = world_with_disk_of(64);
    let broker = world
        .start(&[&RETENTION_KEYS[..], &[LONG_RETENTION, ("cleanResourceInterval", "60000")]].concat())
        .await;
    let client = world.client();
    client.send("Levels", 0, "level", LEVEL_2).await;
    while client.call(send_request("Other", 0, &"x".repeat(30_000), "")).await.code == 0 {}
    sleep_secs(300).await;
    client.send("Other", 0, "accepted", "").await;
    sleep_secs(300).await;
    assert_eq!(first_words(&client, "Levels").await, ["level"]);
    stop(broker).await;
}

/// Shrinks the disks to `free_bytes` of free space, and sends until a send is refused.
async fn exhaust_disks(client: &Client, disks: &[&MemDisk], free_bytes: u64, body_bytes: usize) {
    for disk in disks {
        disk.set_capacity(Some(disk.space("/".as_ref()).expect("measured").used + free_bytes));
    }
    while client.call(send_request("Other", 0, &"x".repeat(body_bytes), "")).await.code == 0 {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_with_less_than_a_free_segment_frees_itself_although_the_oldest_has_pending_messages() {
    for free_bytes in [0, SEGMENT_BYTES * 9 / 10] {
        let mut world = SimWorld::new();
        let disk = MemDisk::with_clock(Arc::clone(world.runtime.clock()));
        world.disk = Arc::new(disk.clone());
        let broker = world
            .start(&[&RETENTION_KEYS[..], &[LONG_RETENTION, ("diskSpaceCleanForciblyRatio", "85")]].concat())
            .await;
        let client = world.client();
        let half_messages = send_each_kind(&client, world.now_plus_ms(0)).await;
        fill(&client, &broker.parts().store, 20).await;
        exhaust_disks(&client, &[&disk], free_bytes, 3_000).await;
        sleep_secs(30).await;
        client.send("Other", 0, "accepted", "").await;
        expect_each_kind(&client, &half_messages).await;
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_with_less_than_a_free_segment_frees_itself_although_the_oldest_has_pending_messages() {
    for free_bytes in [0, 2 << 20] {
        let keys = [("mappedFileSizeCommitLog", "5246976"), ("diskSpaceCleanForciblyRatio", "85")];
        let cluster = TestCluster::start_with_slow_heartbeats(&[&RETENTION_KEYS[3..], &keys].concat()).await;
        let leader = cluster.leader().await;
        let client = cluster.client(leader);
        let half_messages = send_each_kind(&client, cluster.now_ms()).await;
        fill(&client, &cluster.replica(leader).broker.parts().store, 4).await;
        exhaust_disks(&client, &[0, 1, 2].map(|number| cluster.disk(number)), free_bytes, 200_000).await;
        sleep_secs(30).await;
        client.send("Other", 0, "accepted", "").await;
        expect_each_kind(&client, &half_messages).await;
        cluster.stop().await;
    }
}

/// Delay properties by message number: timers in due order, shuffled timers, and a delay level.
const DELAYS: [fn(u64) -> String; 3] = [
    |_| "TIMER_DELAY_SEC\u{1}60\u{2}".to_owned(),
    |number| format!("TIMER_DELAY_SEC\u{1}{}\u{2}", 60 + number * 37 % 60),
    |_| LEVEL_2.to_owned(),
];
const SMALL_SEGMENTS: [(&str, &str); 2] =
    [("mappedFileSizeCommitLog", "1048576"), ("messageDelayLevel", "1s 1m")];

/// Sends delayed messages until one is refused. Fails unless all are delivered and sends are accepted again.
async fn check_recovery_from_full_disk(
    client: &Client,
    store: &MessageStore,
    delay: fn(u64) -> String,
) -> Result<(), String> {
    let (mut count, body) = (0, "x".repeat(store.segment_bytes() as usize / 35));
    while client.call(send_request("Later", 0, &body, &delay(count))).await.code == 0 {
        count += 1;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(count > 10, "{count}");
    for _ in 0..30 {
        sleep_secs(10).await;
        if store.max_offset("Later", 0) == count
            && client.call(send_request("Other", 0, "x", "")).await.code == 0
        {
            return Ok(());
        }
    }
    let (arrived, log) = (store.max_offset("Later", 0), store.commit_log_min()..store.commit_log_max());
    let free = (
        store.disk_usage().expect("measured").log_free_bytes,
        store.stats().expect("measured").disk_available,
    );
    Err(format!("{:?}: {arrived} of {count} arrived, the log is {log:?}, {free:?} are free", delay(1)))
}

#[tokio::test(start_paused = true)]
async fn a_small_disk_full_of_delayed_messages_delivers_them_and_recovers() {
    let mut stuck = Vec::new();
    // The space reserve takes one segment.
    for quarters in sample(4, [16, 19, 22, 25, 32, 43, 60]) {
        for delay in DELAYS {
            let world = world_with_disk_of(quarters);
            let broker = world.start(&[&RETENTION_KEYS[..], &DISK_LIMITS, &SMALL_SEGMENTS].concat()).await;
            let freed = check_recovery_from_full_disk(&world.client(), &broker.parts().store, delay).await;
            stuck.extend(freed.err().map(|state| format!("{quarters} quarters, {state}")));
            stop(broker).await;
        }
    }
    assert!(stuck.is_empty(), "{stuck:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_group_whose_small_disks_are_full_of_delayed_messages_delivers_them_and_recovers() {
    for delay in DELAYS {
        let keys = [SMALL_SEGMENTS[1], ("mappedFileSizeCommitLog", "5246976")];
        let cluster =
            TestCluster::start_with_slow_heartbeats(&[&RETENTION_KEYS[3..], &DISK_LIMITS, &keys].concat())
                .await;
        (0..3).for_each(|number| cluster.disk(number).set_capacity(Some(30 << 20)));
        let leader = cluster.leader().await;
        assert_eq!(
            check_recovery_from_full_disk(
                &cluster.client(leader),
                &cluster.replica(leader).broker.parts().store,
                delay
            )
            .await,
            Ok(())
        );
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_takes_no_further_segment_below_its_limit_deletes_only_then_and_refuses_no_send() {
    for has_timer in [false, true] {
        // Three segments and the reserve fill 81 % of the disk.
        let mut world = SimWorld::new();
        let disk = MemDisk::with_clock(Arc::clone(world.runtime.clock()));
        disk.set_capacity(Some(5_200_000));
        world.disk = Arc::new(disk);
        let broker = world.start(&[&RETENTION_KEYS[..], &DISK_LIMITS, &SMALL_SEGMENTS].concat()).await;
        let (client, store) = (world.client(), &broker.parts().store);
        if has_timer {
            send_timer(&client, "timer", world.now_plus_ms(200_000)).await;
        }
        while store.commit_log_max() < 8 << 20 {
            client.send("Other", 0, &"x".repeat(30_000), "").await;
            tokio::time::sleep(Duration::from_millis(500)).await;
            assert!(store.commit_log_min() == 0 || store.commit_log_max() > 2 << 20, "there was room");
        }
        sleep_secs(100).await;
        assert_eq!(store.max_offset("TopicA", 0), u64::from(has_timer));
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_index_rebuild_that_meets_a_full_disk_continues_when_there_is_space() {
    let (mut world, keys) = (
        SimWorld::new(),
        [&RETENTION_KEYS[..], &[LONG_RETENTION, ("cleanFileForciblyEnable", "false")]].concat(),
    );
    let disk = MemDisk::with_clock(Arc::clone(world.runtime.clock()));
    world.disk = Arc::new(disk.clone());
    let broker = world.start(&keys).await;
    let (client, properties) = (world.client(), format!("KEYS\u{1}{}\u{2}", numbers(1_000).join(" ")));
    for _ in 0..30 {
        client.send("TopicA", 0, "x", &properties).await;
    }
    stop(broker).await;
    disk.remove_dir_all("/store/keyindex".as_ref()).expect("there was an index");
    disk.remove("/store/reserve".as_ref()).expect("there was a reserve");
    disk.set_capacity(Some(disk.space("/".as_ref()).expect("measured").used + 100_000));
    let broker = world.start(&keys).await;
    let query = KeyQuery { topic: "TopicA", key: "007", count_max: 64, begin: 0, end: i64::MAX };
    let found = || broker.parts().store.query(&query).expect("a result").messages.len();
    sleep_secs(5).await;
    assert!(found() < 30);
    disk.set_capacity(None);
    sleep_secs(5).await;
    assert_eq!(found(), 30);
    stop(broker).await;
}

/// A simulation whose disk has this store's log up to `position` in the second segment, as after a crash.
fn world_with_log_before(store: &MessageStore, position: u64) -> SimWorld {
    let world = SimWorld::new();
    world.disk.create_dir_all("/store/config".as_ref()).expect("a root directory");
    let segments =
        Segments::open(world.disk.clone(), "/store/commitlog".into(), SEGMENT_BYTES).expect("a log");
    for (from, to) in [(0, SEGMENT_BYTES), (SEGMENT_BYTES, position)] {
        let bytes = store.read_log(from, (to - from) as usize).expect("readable");
        segments.write_at(from, &[IoSlice::new(&bytes)]).expect("written");
    }
    world
}

#[tokio::test(start_paused = true)]
async fn a_transaction_ends_once_after_a_crash_between_the_two_steps_of_its_move() {
    let keys = [&RETENTION_KEYS[..], &[LONG_RETENTION]].concat();
    let (_world, broker, client) = SimWorld::start_serving(&keys).await;
    let store = &broker.parts().store;
    let half = send_half(&client, "Paid", 0, "half", "").await;
    fill(&client, store, 1).await;
    store.move_pending_before(SEGMENT_BYTES);
    sleep_secs(1).await;
    let ended_at = store.queue_positions().needed_from(topic::TRANSACTION_OP_HALF, 0, 0);
    let world = world_with_log_before(store, ended_at);
    stop(broker).await;
    let broker = world.start(&keys).await;
    let client = world.client();
    sleep_secs(1).await;
    assert_eq!(broker.parts().transaction.table.open_count(), 1);
    client.send("Paid", 0, "plain", "").await;
    assert_eq!(end_transaction(&client, &half, COMMIT).await, 0);
    assert_eq!(first_words(&client, "Paid").await, ["plain", "half"]);
    assert_eq!(broker.parts().transaction.table.open_count(), 0);
    stop(broker).await;
}

/// The numbers of open and of parked transactions.
async fn open_and_parked(broker: &Broker, client: &Client) -> (u64, i64) {
    let response = client.call(RemotingCommand::request(RequestCode::GetDiagnostics)).await;
    let diagnostics: diagnostics::Diagnostics = serde_json::from_slice(&response.body).expect("diagnostics");
    let parked = diagnostics.messages.expect("a master reports them").expired_transactions;
    (broker.parts().transaction.table.open_count(), parked.map_or(0, |parked| parked.count))
}

#[tokio::test(start_paused = true)]
async fn a_parked_transaction_ends_once_after_a_crash_at_any_step_of_its_move() {
    let keys = [&RETENTION_KEYS[..], &[LONG_RETENTION]].concat();
    let (_world, broker, client) =
        SimWorld::start_serving(&[&keys[..], &[("transactionCheckMax", "1")]].concat()).await;
    let store = &broker.parts().store;
    client.heartbeat(&producer_heartbeat("p", "PG")).await;
    let half = send_half(&client, "Paid", 0, "half", "").await;
    sleep_secs(120).await;
    assert_eq!(open_and_parked(&broker, &client).await, (0, 1));
    fill(&client, store, 1).await;
    store.move_pending_before(SEGMENT_BYTES);
    sleep_secs(1).await;
    let position = |topic, offset| store.queue_positions().needed_from(topic, 0, offset);
    for (crashed_at, expected) in [
        (position(topic::TRANSACTION_HALF, 1), (0, 1)),
        (position(topic::TRANSACTION_CHECK_MAX_TIME, 1), (1, 0)),
        (position(topic::TRANSACTION_OP_HALF, 0), (0, 1)),
        (store.commit_log_max(), (0, 1)),
    ] {
        let world = world_with_log_before(store, crashed_at);
        let (broker, client) = (world.start(&keys).await, world.client());
        sleep_secs(1).await;
        assert_eq!(open_and_parked(&broker, &client).await, expected, "at {crashed_at}");
        client.send("Paid", 0, "plain", "").await;
        assert_eq!(end_transaction(&client, &half, COMMIT).await, 0);
        assert_eq!(first_words(&client, "Paid").await, ["plain", "half"]);
        assert_eq!(open_and_parked(&broker, &client).await, (0, 0));
        stop(broker).await;
    }
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_popped_message_is_kept_for_its_redelivery_and_not_for_ever() {
    for is_fetched in [true, false] {
        let (world, broker, client) = SimWorld::start_serving(&RETENTION_KEYS).await;
        let store = &broker.parts().store;
        client.send("TopicA", 0, "failed", "").await;
        change_invisible(&client, &pop(&world, &client, POP_ALL).await[0], Duration::from_secs(300)).await;
        sleep_secs(3).await;
        fill(&client, store, 3).await;
        sleep_secs(300).await;
        assert_eq!(store.commit_log_min(), 0);
        if is_fetched {
            let again = pop(&world, &client, POP_ALL).await;
            assert_eq!(bodies(&again), [("failed", 1)]);
            assert_eq!(acknowledge(&client, &again[0]).await, 0);
        }
        sleep_secs(if is_fetched { 5 } else { 60 }).await;
        assert!(store.commit_log_min() > 0);
        stop(broker).await;
    }
}

/// The default disk watermarks and retention time.
const DISK_LIMITS: [(&str, &str); 3] =
    [LONG_RETENTION, ("diskSpaceCleanForciblyRatio", "85"), ("diskSpaceWarningLevelRatio", "90")];
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// Sends ordinary messages until this topic has a message. Retention must delete nothing before that.
async fn fill_until_dead_letter(client: &Client, store: &MessageStore, topic: &str) {
    while store.max_offset(topic, 0) == 0 {
        assert_eq!(store.commit_log_min(), 0, "{topic}");
        client.send("Other", 0, &"x".repeat(SEGMENT_BYTES as usize / 10), "").await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Sends ordinary messages until retention has deleted the first segment.
async fn fill_until_deleted(client: &Client, store: &MessageStore) {
    while store.commit_log_min() == 0 {
        fill(client, store, 1).await;
        sleep_secs(2).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pop_retry_moves_forward_on_a_full_disk_and_keeps_its_time_its_count_and_its_receipt() {
    let (mut world, keys) = (world_with_disk_of(64), [&RETENTION_KEYS[..], &DISK_LIMITS].concat());
    let broker = world.start(&keys).await;
    let (client, store) = (world.client(), &broker.parts().store);
    for body in ["failed", "slow", "done"] {
        client.send("TopicA", 0, body, "").await;
    }
    let received = pop(&world, &client, POP_ALL).await;
    change_invisible(&client, &received[0], RETRY_DELAY).await;
    change_invisible(&client, &received[1], RETRY_DELAY).await;
    assert_eq!(acknowledge(&client, &received[2]).await, 0);
    fill(&client, store, 130).await;
    assert!(store.min_offset(topic::POPPED_MESSAGE_COPIES, 0) > 0, "the copies have moved too");
    assert_eq!(client.call(RemotingCommand::request(RequestCode::CleanUnusedTopic)).await.code, 0);
    world.kill(broker).await;
    let broker = world.start(&keys).await;
    let client = world.client();
    assert_eq!(acknowledge(&client, &received[1]).await, 0);
    assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), [], "it is not time yet");
    tokio::time::sleep(RETRY_DELAY).await;
    assert_eq!(bodies(&pop(&world, &client, PopParams { group: "Other", ..POP_ALL }).await), []);
    let again = pop(&world, &client, POP_ALL).await;
    assert_eq!((bodies(&again), again[0].offset), (vec![("failed", 1)], 0));
    assert_eq!(acknowledge(&client, &again[0]).await, 0);
    sleep_secs(20).await;
    assert_eq!(bodies(&pop(&world, &client, POP_ALL).await), []);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_pop_retry_of_a_light_queue_outlives_expiry_and_is_a_dead_letter_on_a_full_disk() {
    let light = [("enableLmq", "true"), ("enableMultiDispatch", "true")];
    let (shared, long) = ("%DLQ%CID_RMQ_SYS_SHARED", &*"g".repeat(255).leak());
    for (group, dead_letters) in
        [("G", "%DLQ%G"), ("%LMQ%G", "%DLQ%%LMQ%G"), ("%LMQ%device@1", shared), (long, shared)]
    {
        let world = world_with_disk_of(64);
        let broker = world.start(&[&RETENTION_KEYS[..], &DISK_LIMITS[1..], &light].concat()).await;
        let (client, store) = (world.client(), &broker.parts().store);
        let params = PopParams { topic: "%LMQ%a", group, ..POP_ALL };
        client.send("TopicA", 0, "failed", "INNER_MULTI_DISPATCH\u{1}%LMQ%a\u{2}").await;
        change_invisible(&client, &pop(&world, &client, params).await[0], RETRY_DELAY / 60).await;
        fill(&client, store, 3).await;
        sleep_secs(10).await;
        let again = pop(&world, &client, params).await;
        assert_eq!(bodies(&again), [("failed", 1)]);
        change_invisible(&client, &again[0], RETRY_DELAY).await;
        fill_until_dead_letter(&client, store, dead_letters).await;
        let dead = client.pull("G", dead_letters, 0, 0).await;
        assert_eq!(dead.bodies(), ["failed"]);
        assert_eq!(dead.messages[0].property("ORIGIN_GROUP"), (dead_letters == shared).then_some(group));
        fill_until_deleted(&client, store).await;
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_retry_of_an_ordered_group_is_kept_although_the_next_message_is_in_its_segment() {
    let world = world_with_disk_of(64);
    let broker = world.start(&[&RETENTION_KEYS[..], &DISK_LIMITS[1..]].concat()).await;
    let (client, store) = (world.client(), &broker.parts().store);
    for body in ["failed", "next"] {
        client.send("TopicA", 0, body, "").await;
    }
    change_invisible(
        &client,
        &pop(&world, &client, PopParams { attempt_id: Some(""), count: 1, ..POP_ALL }).await[0],
        RETRY_DELAY,
    )
    .await;
    fill_until_dead_letter(&client, store, "%DLQ%G").await;
    assert_eq!(first_words(&client, "%DLQ%G").await, ["failed"]);
    fill_until_deleted(&client, store).await;
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_pop_retry_on_full_disks_reaches_the_next_leader_or_else_the_dead_letter_queue() {
    async fn pop_at(cluster: &TestCluster, client: &Client, params: PopParams<'_>) -> Vec<PoppedMessage> {
        parse_popped(
            &client.call_with(RequestCode::PopMessage, &pop_header(cluster.now_ms(), params)).await,
            params,
        )
    }
    for (order, moves) in [(None, true), (Some(""), false)] {
        let keys = [("mappedFileSizeCommitLog", "5246976")];
        let mut cluster =
            TestCluster::start_with_slow_heartbeats(&[&RETENTION_KEYS[3..], &DISK_LIMITS, &keys].concat())
                .await;
        cluster.transfer_leader_to(0).await;
        // The leader's own disk has space.
        (1..3).for_each(|number| cluster.disk(number).set_capacity(Some(80 << 20)));
        let (client, params) = (cluster.client(0), PopParams { attempt_id: order, ..POP_ALL });
        client.send("TopicA", 0, "failed", "").await;
        change_invisible(&client, &pop_at(&cluster, &client, params).await[0], RETRY_DELAY / 10).await;
        fill_until_deleted(&client, &cluster.replica(0).broker.parts().store).await;
        cluster.stop_replica(0).await;
        tokio::time::sleep(RETRY_DELAY / 10).await;
        let client = cluster.client(cluster.leader().await);
        let again = pop_at(&cluster, &client, params).await;
        if moves {
            assert_eq!(bodies(&again), [("failed", 1)]);
        } else {
            assert_eq!((again.len(), first_words(&client, "%DLQ%G").await), (0, vec!["failed".to_owned()]));
        }
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_in_a_segment_that_retention_does_not_need_yet_is_no_dead_letter_and_pauses_no_group() {
    let (world, broker, client) =
        SimWorld::start_serving(&[&RETENTION_KEYS[..], &[LONG_RETENTION]].concat()).await;
    let (store, ordered) = (&broker.parts().store, PopParams { attempt_id: Some(""), count: 1, ..POP_ALL });
    client.send("Levels", 0, "level", LEVEL_2).await;
    fill(&client, store, 1).await;
    for body in ["failed", "next"] {
        client.send("TopicA", 0, body, "").await;
    }
    fill(&client, store, 24).await;
    change_invisible(&client, &pop(&world, &client, ordered).await[0], Duration::from_secs(1)).await;
    store.move_pending(PinnedSegments { before: SEGMENT_BYTES, horizon: u64::MAX, is_low_on_space: true });
    sleep_secs(2).await;
    assert_eq!(broker.parts().scheduled.delay_progress.get(2), Some(1), "the first segment is cleared");
    assert_eq!(bodies(&pop(&world, &client, ordered).await), [("failed", 1)]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_group_that_keeps_failing_in_the_oldest_segment_stops_no_send_and_loses_no_retry() {
    let world = world_with_disk_of(64);
    let broker = world.start(&[&RETENTION_KEYS[..], &DISK_LIMITS].concat()).await;
    let (client, store) = (world.client(), &broker.parts().store);
    for body in numbers(600) {
        client.send("TopicA", 0, &body, "").await;
    }
    let mut failed = 0;
    while store.commit_log_min() == 0 {
        for message in pop(&world, &client, PopParams { count: 1, ..POP_ALL }).await {
            change_invisible(&client, &message, RETRY_DELAY).await;
            failed += 1;
        }
        client.send("Other", 0, &"x".repeat(32_000), "").await;
        tokio::time::sleep(Duration::from_millis(230)).await;
    }
    tokio::time::sleep(RETRY_DELAY).await;
    while let count @ 1.. = pop(&world, &client, POP_ALL).await.len() {
        failed -= count;
    }
    assert_eq!(failed, 0);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_disk_full_of_pop_retries_dead_letters_the_oldest_and_takes_sends() {
    let world = world_with_disk_of(64);
    let broker = world.start(&[&RETENTION_KEYS[..], &DISK_LIMITS].concat()).await;
    let (client, store) = (world.client(), &broker.parts().store);
    while store.commit_log_min() == 0 {
        client.send("TopicA", 0, &"x".repeat(30_000), "").await;
        change_invisible(&client, &pop(&world, &client, POP_ALL).await[0], RETRY_DELAY * 6).await;
        sleep_secs(1).await;
    }
    sleep_secs(120).await;
    client.send("Other", 0, "accepted", "").await;
    tokio::time::sleep(RETRY_DELAY * 6).await;
    let (dead, mut retried) = (store.max_offset("%DLQ%G", 0), 0);
    while let count @ 1.. = pop(&world, &client, POP_ALL).await.len() {
        retried += count as u64;
    }
    assert!(dead > 0 && retried > 0, "{dead} dead letters, {retried} retries");
    assert_eq!(dead + retried, store.max_offset("TopicA", 0));
    stop(broker).await;
}

/// Starts a broker with a small disk and a wildcard lite group, and sends these messages.
async fn serving_lite(keys: &[(&str, &str)], bodies: &[&str]) -> (SimWorld, Broker, Client) {
    let world = world_with_disk_of(64);
    let broker = world.start(&[&RETENTION_KEYS[..], &lite::LMQ_ENABLED, keys].concat()).await;
    let client = world.client();
    lite::create(&client, &[("+lite.sub.wildcard", "true")]).await;
    lite::send(&client, bodies).await;
    (world, broker, client)
}

#[tokio::test(start_paused = true)]
async fn a_lite_retry_outlives_expiry_and_a_restart_and_is_not_kept_for_ever() {
    // The lite topic expires after 600 s.
    for (delay, is_fetched, deleted_after) in [(200, true, 5), (200, false, 65), (6_000, false, 420)] {
        let (mut world, broker, client) = serving_lite(&[], &["a0", "a1"]).await;
        lite::retry_after(&client, &lite::receive(&client, "x", 1).await[0], Duration::from_secs(delay))
            .await;
        fill(&client, &broker.parts().store, 3).await;
        world.kill(broker).await;
        let broker = world.start(&[&RETENTION_KEYS[..], &lite::LMQ_ENABLED].concat()).await;
        sleep_secs(200).await;
        assert_eq!(broker.parts().store.commit_log_min(), 0);
        if is_fetched {
            assert_eq!(lite::consume(&world.client(), "x").await, ["a0", "a1"]);
        }
        sleep_secs(deleted_after).await;
        assert!(broker.parts().store.commit_log_min() > 0, "{delay} s");
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn lite_retries_on_full_disks_become_dead_letters_in_order_and_their_lite_topic_continues() {
    let keys =
        [&RETENTION_KEYS[3..], &DISK_LIMITS, &lite::LMQ_ENABLED, &[("mappedFileSizeCommitLog", "5246976")]]
            .concat();
    let mut cluster = TestCluster::start_with_slow_heartbeats(&keys).await;
    cluster.transfer_leader_to(0).await;
    (1..3).for_each(|number| cluster.disk(number).set_capacity(Some(80 << 20)));
    let client = cluster.client(0);
    lite::create(&client, &[("+lite.sub.wildcard", "true")]).await;
    lite::send(&client, &["a0", "a1", "a2"]).await;
    let received = lite::receive(&client, "x", 3).await;
    lite::retry_after(&client, &received[0], RETRY_DELAY).await;
    assert!(lite::acknowledge(&client, &received[1]).await);
    fill_until_deleted(&client, &cluster.replica(0).broker.parts().store).await;
    cluster.stop_replica(0).await;
    let client = cluster.client(cluster.leader().await);
    assert_eq!(first_words(&client, "%DLQ%L").await, ["a0", "a2"]);
    lite::send(&client, &["a3"]).await;
    assert_eq!(lite::consume(&client, "x").await, ["a3"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_lite_group_in_the_oldest_segment_stops_no_send_and_gets_no_dead_letter() {
    let (_world, broker, client) = serving_lite(&DISK_LIMITS, &["a"; 700]).await;
    let store = &broker.parts().store;
    while store.commit_log_min() == 0 {
        let received = lite::receive(&client, "x", 1).await;
        client.send("Other", 0, &"x".repeat(32_000), "").await;
        tokio::time::sleep(Duration::from_millis(230)).await;
        for item in &received {
            assert!(lite::acknowledge(&client, item).await);
        }
    }
    assert_eq!(store.max_offset("%DLQ%L", 0), 0);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn batches_in_progress_of_ordered_and_lite_groups_hold_no_segment() {
    let (world, broker, client) = serving_lite(&[], &["a0", "a1"]).await;
    let (store, ordered) = (&broker.parts().store, PopParams { attempt_id: Some(""), ..POP_ALL });
    for body in numbers(2) {
        client.send("TopicA", 0, &body, "").await;
    }
    // Retention waits for the checkpoint at 10 s, which must fall within the invisible time.
    sleep_secs(7).await;
    let (batch, got) = (pop(&world, &client, ordered).await, lite::receive(&client, "x", 2).await);
    fill(&client, store, 2).await;
    sleep_secs(2).await;
    assert!(store.commit_log_min() > 0);
    client.send("TopicA", 0, "next", "").await;
    lite::send(&client, &["a2"]).await;
    for (popped, got) in batch.iter().zip(&got) {
        assert!(lite::receive(&client, "x", 1).await.is_empty());
        assert!(lite::acknowledge(&client, got).await);
        acknowledge(&client, popped).await;
    }
    sleep_secs(10).await;
    assert_eq!(bodies(&pop(&world, &client, ordered).await), [("next", 0)]);
    assert_eq!(lite::consume(&client, "x").await, ["a2"]);
    assert_eq!((store.max_offset("%DLQ%G", 0), store.max_offset("%DLQ%L", 0)), (0, 0));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn the_next_messages_do_not_overtake_dead_letters_that_a_consumer_still_holds() {
    let (world, broker, client) = serving_lite(&DISK_LIMITS, &["a0"]).await;
    let (store, ordered) = (&broker.parts().store, PopParams { attempt_id: Some(""), ..POP_ALL });
    client.send("TopicA", 0, "failed", "").await;
    fill(&client, store, 2).await;
    let receive =
        async || (pop(&world, &client, ordered).await.len(), lite::receive(&client, "x", 1).await.len());
    assert_eq!(receive().await, (1, 1));
    sleep_secs(61).await;
    assert_eq!(receive().await, (1, 1));
    client.send("TopicA", 0, "next", "").await;
    lite::send(&client, &["a1"]).await;
    store.move_pending(PinnedSegments {
        before: SEGMENT_BYTES,
        horizon: SEGMENT_BYTES,
        is_low_on_space: true,
    });
    sleep_secs(5).await;
    assert_eq!((store.max_offset("%DLQ%G", 0), store.max_offset("%DLQ%L", 0)), (1, 1));
    assert_eq!(receive().await, (0, 0));
    sleep_secs(61).await;
    assert_eq!(receive().await, (1, 1));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_paused_lite_group_gets_newer_messages_and_continues_if_nothing_is_deleted() {
    let (_world, broker, client) = serving_lite(&DISK_LIMITS, &["a0", "a1"]).await;
    fill(&client, &broker.parts().store, 2).await;
    let received = lite::receive(&client, "x", 1).await;
    lite::retry_after(&client, &received[0], RETRY_DELAY).await;
    broker.parts().store.move_pending(PinnedSegments {
        before: SEGMENT_BYTES,
        horizon: SEGMENT_BYTES,
        is_low_on_space: true,
    });
    sleep_secs(1).await;
    assert!(lite::acknowledge(&client, &received[0]).await);
    lite::send(&client, &["b0"]).await;
    assert_eq!(lite::consume(&client, "x").await, ["b0"]);
    sleep_secs(5).await;
    assert_eq!(lite::consume(&client, "x").await, ["a1"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn refused_sends_do_not_wait_for_the_first_delivery_of_a_lite_message() {
    let (_world, broker, client) = serving_lite(&DISK_LIMITS, &["a0"]).await;
    let received = lite::receive(&client, "x", 1).await;
    assert_eq!(lite::bodies(&received), ["a0"]);
    lite::retry_after(&client, &received[0], RETRY_DELAY).await;
    while client.call(send_request("Other", 0, &"x".repeat(32_000), "")).await.code == 0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    sleep_secs(3).await;
    client.send("Other", 0, "accepted", "").await;
    assert_eq!(first_words(&client, "%DLQ%L").await, ["a0"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_delivers_a_delayed_message_that_the_leaders_disk_has_corrupted() {
    let cluster = TestCluster::start_with_slow_heartbeats(&[("messageDelayLevel", "1s 10s")]).await;
    let leader = cluster.leader().await;
    let client = cluster.client(leader);
    let body = "x".repeat(1_000);
    let sent = client.send("Levels", 0, &body, LEVEL_2).await;
    sleep_secs(2).await;
    cluster
        .disk(leader)
        .corrupt(&cluster.root(leader).join(format!("commitlog/{:020}", 0)), position(&sent) + 500);
    sleep_secs(30).await;
    assert_eq!(first_words(&cluster.client(cluster.leader().await), "Levels").await, [body]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slave_keeps_pending_messages_until_its_master_has_moved_them() {
    let (_name_server, names) = PairingNameServer::listen();
    let keys = [&RETENTION_KEYS[..], &[("namesrvAddr", &names), ("maxMessageSize", "32768")]].concat();
    let master = start(&[&keys[..], &[LONG_RETENTION]].concat()).await;
    let slave_keys = [&keys[..], &[("brokerRole", "SLAVE"), ("brokerId", "1")]].concat();
    let slave = start(&slave_keys).await;
    let (client, store) = (master.client(), &slave.broker.parts().store);
    let half = send_half(&client, "Paid", 0, "half", "").await;
    wait_until("the slave has it", || store.first_pending_position() == position(&half)).await;
    fill(&client, &master.broker.parts().store, 1).await;
    wait_until("it pins the slave's log", || store.pinned_before().is_some()).await;
    assert_eq!(store.commit_log_min(), 0);
    // The slave requests the move with its next metadata fetch.
    let deleted = async {
        while store.commit_log_min() == 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), deleted).await.expect("the master moves it");
    assert_eq!(slave.broker.parts().transaction.table.open_count(), 1);
    assert_eq!(master.broker.parts().store.commit_log_min(), 0);
    slave.stop().await;
    master.stop().await;
}
