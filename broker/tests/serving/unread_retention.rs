//! Without a fixed `fileReservedTime`, unread messages and open dead letters outlive their expiry while the disks have space.

use std::sync::Arc;

use broker::Broker;
use diagnostics::{Diagnostics, UnreadMessages};
use disk::{Disk, OpenMode};
use doubles::MemDisk;
use protocol::topic::DEAD_LETTERS_GROUP;
use protocol::{RemotingCommand, RequestCode};

use crate::group_retention::fill_disk;
use crate::lite_groups as lite;
use crate::pop_support::create_topic;
use crate::retention_pin::{fill, sleep_secs};
use crate::simulated::SimWorld;
use crate::support::{Client, stop};
use crate::test_cluster::TestCluster;

const SEGMENT_BYTES: u64 = 65_536;
const WEEKEND_MS: i64 = 80 * 3_600_000;
const DELETE_ANY_HOUR: (&str, &str) =
    ("deleteWhen", "0;1;2;3;4;5;6;7;8;9;10;11;12;13;14;15;16;17;18;19;20;21;22;23");
/// Segments expire immediately, but the `+` retains unread messages, as by default.
const KEYS: [(&str, &str); 5] = [
    DELETE_ANY_HOUR,
    ("fileReservedTime", "+0"),
    ("mappedFileSizeConsumeQueue", "6000"),
    ("enableLmq", "true"),
    ("enableMultiDispatch", "true"),
];

/// Creates the group, and stores its offset in queue 0.
async fn commit(client: &Client, group: &str, topic: &str, offset: i64) {
    let create = RemotingCommand::request(RequestCode::GetSubscriptionGroupConfig).with_ext("group", group);
    assert_eq!(client.call(create).await.code, 0);
    assert_eq!(client.commit(group, topic, 0, offset).await, 0);
}

async fn call_ok(client: &Client, request: RemotingCommand) {
    let response = client.call(request).await;
    assert_eq!(response.code, 0, "{:?}", response.remark);
}

async fn set(client: &Client, text: &'static str) {
    call_ok(client, RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(text)).await;
}

async fn disk_facts(client: &Client) -> diagnostics::DiskFacts {
    let response = client.call(RemotingCommand::request(RequestCode::GetDiagnostics)).await;
    serde_json::from_slice::<Diagnostics>(&response.body).expect("diagnostics").disk
}

fn names(readers: &[UnreadMessages]) -> Vec<String> {
    readers.iter().map(|reader| format!("{} {}", reader.group, reader.topic)).collect()
}

/// Writes two more segments, and returns whether retention then keeps the earlier ones.
async fn is_retained(broker: &Broker, client: &Client) -> bool {
    let store = &broker.parts().store;
    let (start, end) = (store.commit_log_min(), store.commit_log_max());
    fill(client, store, 2).await;
    sleep_secs(60).await;
    assert!(store.commit_log_min() == start || store.commit_log_min() > end);
    store.commit_log_min() == start
}

#[tokio::test(start_paused = true)]
async fn a_group_holds_the_queues_that_it_has_not_reached_and_a_tool_or_a_deleted_group_holds_none() {
    let (_world, broker, client) = SimWorld::start_serving(&KEYS).await;
    create_topic(&client, "TopicA", 2).await;
    commit(&client, "G", "TopicA", 0).await;
    commit(&client, "TOOLS_CONSUMER", "TopicA", 0).await;
    commit(&client, "CID_RMQ_SYS_OTHER", "TopicA", 0).await;
    client.send("TopicA", 1, "in a new queue", "").await;
    assert!(is_retained(&broker, &client).await);
    let delete = RemotingCommand::request(RequestCode::DeleteSubscriptionGroup);
    call_ok(&client, delete.with_ext("groupName", "G").with_ext("cleanOffset", "false")).await;
    assert!(!is_retained(&broker, &client).await);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn retries_and_open_dead_letters_stay_although_no_offset_names_them() {
    for (topic, reader) in [("%RETRY%G", "G"), ("%DLQ%G", DEAD_LETTERS_GROUP)] {
        let (_world, broker, client) = SimWorld::start_serving(&KEYS).await;
        create_topic(&client, "TopicA", 1).await;
        commit(&client, "G", "TopicA", 0).await;
        create_topic(&client, topic, 1).await;
        client.send(topic, 0, "failed", "").await;
        assert!(is_retained(&broker, &client).await);
        assert_eq!(names(&disk_facts(&client).await.held_by), [format!("{reader} {topic}")]);
        commit(&client, reader, topic, 1).await;
        assert!(!is_retained(&broker, &client).await);
        stop(broker).await;
    }
}

#[tokio::test(start_paused = true)]
async fn lite_groups_hold_their_unread_messages() {
    let (_world, broker, client) = SimWorld::start_serving(&KEYS).await;
    lite::create(&client, &[]).await;
    lite::subscribe(&client, "c1", &["a"]).await;
    lite::send(&client, &["a1"]).await;
    assert_eq!(lite::consume(&client, "c1").await, ["a1"]);
    lite::send(&client, &["a2"]).await;
    assert!(is_retained(&broker, &client).await);
    lite::subscribe(&client, "c1", &["a"]).await;
    assert_eq!(lite::consume(&client, "c1").await, ["a2"]);
    assert!(!is_retained(&broker, &client).await);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn no_pending_message_moves_out_of_a_segment_that_unread_messages_hold() {
    let (_world, broker, client) = SimWorld::start_serving(&KEYS).await;
    client.send("TopicA", 0, "unread", "").await;
    commit(&client, "G", "TopicA", 0).await;
    client.send("Levels", 0, "in two hours", "DELAY\u{1}18\u{2}").await;
    let pin = broker.parts().store.first_pending_position();
    assert!(is_retained(&broker, &client).await);
    assert_eq!(broker.parts().store.first_pending_position(), pin);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_group_stops_no_send_and_is_named_when_it_loses_messages() {
    let mut world = SimWorld::new();
    let disk = MemDisk::with_clock(Arc::clone(world.runtime.clock()));
    world.disk = Arc::new(disk.clone());
    let broker = world.start(&[&KEYS[..], &[("cleanResourceInterval", "500")]].concat()).await;
    let (client, store) = (world.client(), &broker.parts().store);
    client.send("TopicA", 0, "unread", "").await;
    commit(&client, "G", "TopicA", 0).await;
    fill(&client, store, 1).await;
    let capacity = disk.space("/".as_ref()).unwrap().used + 400 * SEGMENT_BYTES;
    disk.set_capacity(Some(capacity));
    fill(&client, store, 250).await;
    let facts = disk_facts(&client).await;
    assert_eq!(store.commit_log_min(), 0);
    assert!(
        facts.full_in_ms.is_none_or(|ms| ms > 30 * 60_000),
        "the log is no cause for a forecast: {facts:?}"
    );
    fill(&client, store, 200).await;
    assert!(store.commit_log_min() > 0);
    assert_eq!(names(&disk_facts(&client).await.lost_by), ["G TopicA"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_retention_that_is_set_at_run_time_deletes_unread_messages() {
    let (_world, broker, client) = SimWorld::start_serving(&KEYS).await;
    client.send("TopicA", 0, "unread", "").await;
    commit(&client, "G", "TopicA", 0).await;
    set(&client, "fileReservedTime=0").await;
    assert!(!is_retained(&broker, &client).await);
    set(&client, "-fileReservedTime=").await;
    client.send("TopicA", 0, "unread, after an offset below the queue's start", "").await;
    assert!(is_retained(&broker, &client).await);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_slave_that_is_missing_the_offsets_of_its_master_deletes_nothing() {
    let (world, broker, client) = SimWorld::start_serving(&[("fileReservedTime", "72")]).await;
    fill(&client, &broker.parts().store, 3).await;
    stop(broker).await;
    let slave = world.start(&[&KEYS[..], &[("brokerRole", "SLAVE"), ("brokerId", "1")]].concat()).await;
    sleep_secs(60).await;
    assert_eq!(slave.parts().store.commit_log_min(), 0);
    stop(slave).await;
}

#[tokio::test(start_paused = true)]
async fn messages_that_tiered_storage_keeps_longer_do_not_hold_the_log() {
    for (hours, is_pinned) in [("0", true), ("72", false)] {
        let keys =
            [&crate::tiered_reads::TIERED[..], &KEYS, &[("tieredStoreFileReservedTime", hours)]].concat();
        let (_world, broker, client) = SimWorld::start_serving(&keys).await;
        client.send("TopicA", 0, "unread", "").await;
        commit(&client, "G", "TopicA", 0).await;
        assert_eq!(is_retained(&broker, &client).await, is_pinned);
        assert_eq!(client.pull("G", "TopicA", 0, 0).await.bodies(), ["unread"]);
        stop(broker).await;
    }
}

/// A Raft group with the default retention, 80 hours after it filled three segments. `G` has read the first.
async fn group_after_a_weekend() -> TestCluster {
    let cluster = TestCluster::start(&[("mappedFileSizeCommitLog", "5246976"), DELETE_ANY_HOUR]).await;
    cluster.transfer_leader_to(0).await;
    for _ in 0..17 {
        cluster.client(0).send("TopicA", 0, &"x".repeat(1_000_000), "").await;
    }
    commit(&cluster.client(0), "G", "TopicA", 6).await;
    sleep_secs(5).await;
    (0..3).for_each(|number| cluster.set_clock_forward(number, WEEKEND_MS));
    sleep_secs(90).await;
    assert_eq!(first_offsets(&cluster), [5; 3]);
    cluster
}

fn first_offsets(cluster: &TestCluster) -> [u64; 3] {
    [0, 1, 2].map(|number| cluster.replica(number).broker.parts().store.min_offset("TopicA", 0))
}

#[tokio::test(start_paused = true)]
async fn a_raft_group_keeps_unread_messages_across_leaders_until_the_default_is_set() {
    let mut cluster = group_after_a_weekend().await;
    for number in 0..3 {
        cluster.stop_replica(number).await;
        cluster.start_replica(number).await;
        sleep_secs(30).await;
    }
    let client = cluster.client(cluster.leader().await);
    call_ok(&client, RemotingCommand::request(RequestCode::DeleteExpiredCommitLog)).await;
    assert_eq!(first_offsets(&cluster), [5; 3]);
    assert_eq!(names(&disk_facts(&client).await.held_by), ["G TopicA"]);
    set(&client, "fileReservedTime=72").await;
    sleep_secs(40).await;
    assert_eq!(first_offsets(&cluster), [15; 3]);
    set(&client, "fileReservedTime=+72").await;
    sleep_secs(5).await;
    assert!((0..3).all(|number| cluster.replica(number).broker.parts().config.get().keeps_unread()));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn one_follower_above_the_watermark_gets_the_unread_segment_that_it_needs_and_no_other() {
    let cluster = group_after_a_weekend().await;
    fill_disk(&cluster, (cluster.leader().await + 1) % 3, 80);
    sleep_secs(40).await;
    assert_eq!(first_offsets(&cluster), [10; 3]);
    assert_eq!(names(&disk_facts(&cluster.client(cluster.leader().await)).await.lost_by), ["G TopicA"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn followers_that_other_files_fill_cost_unread_messages_only_when_the_leader_needs_their_space() {
    let cluster = group_after_a_weekend().await;
    let leader = cluster.leader().await;
    let leave_free = |bytes: u64| {
        for disk in [1, 2].map(|nth| cluster.disk((leader + nth) % 3)) {
            disk.set_capacity(Some(disk.space("/".as_ref()).unwrap().used + bytes));
        }
    };
    for nth in [1, 2] {
        let other =
            cluster.disk((leader + nth) % 3).open("/other".as_ref(), OpenMode::Create).expect("a file");
        other.set_len(16 << 30).expect("the disk has no limit");
    }
    leave_free(30 << 20);
    sleep_secs(40).await;
    assert_eq!(first_offsets(&cluster), [5; 3]);
    leave_free(1 << 20);
    sleep_secs(40).await;
    assert_eq!(first_offsets(&cluster), [10; 3]);
    cluster.client(leader).send("TopicA", 0, &"x".repeat(1_000_000), "").await;
    cluster.stop().await;
}
