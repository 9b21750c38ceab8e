//! Loss epochs: a consumer that keeps running while the log loses its tail gets every message that is acknowledged
//! afterwards.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use disk::Disk;
use protocol::body::{ConsumeType, MessageModel};
use protocol::header::ResetOffsetRequestHeader;
use protocol::topic::PROBE_GROUP;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use tempfile::TempDir;

use crate::stores::{single_replica_keys, start_new_group};
use crate::support::{
    Client, TestBroker, consumer_heartbeat, properties, pull_header, reset_header, start, start_in,
    wait_until, wait_until_async,
};
use crate::test_cluster::{TestCluster, free_port};

pub async fn send(client: &Client, count: usize, body: &str) {
    for _ in 0..count {
        client.send("TopicA", 0, body, "").await;
    }
}

/// Pulls from this offset to the end of the queue, as clients do, and counts the messages "new".
pub async fn count_new_from(client: &Client, group: &str, mut offset: i64) -> usize {
    let mut count = 0;
    loop {
        let pulled = client.pull(group, "TopicA", 0, offset).await;
        if pulled.code == 19 {
            return count;
        }
        assert_matches!(pulled.code, 0 | 20 | 21, "{}", pulled.remark);
        count += pulled.bodies().into_iter().filter(|body| *body == "new").count();
        offset = pulled.next;
    }
}

fn copy(from: &Path, to: &Path) {
    let status = std::process::Command::new("cp").arg("-a").arg(from.join(".")).arg(to).status();
    assert!(status.expect("cp runs").success());
}

/// Starts a master or a single-replica Raft group, and waits until it serves.
async fn start_and_wait_for_leader(directory: &Arc<TempDir>, keys: &[(&str, &str)]) -> TestBroker {
    let node = start_in(directory, keys).await;
    let client = node.client();
    wait_until_async("it leads", async || client.query_offset("G", "TopicA", Some(false)).await.0 != 14)
        .await;
    node
}

/// Starts a Raft group that records a data loss after three messages, as after a restore. The tests assume that its
/// consumers had read five more.
async fn start_after_loss() -> TestCluster {
    let cluster = TestCluster::start(&[]).await;
    send(&cluster.client(0), 3, "old").await;
    let next = (cluster.leader().await + 1) % 3;
    cluster.replica(next).broker.parts().raft_log().expect("a replica").record_data_loss().expect("recorded");
    cluster.transfer_leader_to(next).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_group_that_switches_to_sync_flush_after_a_power_cut_skips_nothing() {
    let mut cluster = TestCluster::start(&[("flushDiskType", "ASYNC_FLUSH")]).await;
    send(&cluster.client(0), 3, "old").await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    cluster.cut_power().await;
    cluster.set_config("flushDiskType", "SYNC_FLUSH");
    let cluster = cluster.start_all().await;
    let client = cluster.client(cluster.leader().await);
    send(&client, 10, "new").await;
    assert_eq!(count_new_from(&client, "G", 8).await, 10);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_serves_nothing_until_it_has_recorded_a_loss() {
    let cluster =
        TestCluster::start(&[("mappedFileSizeCommitLog", "6291456"), ("cleanFileForciblyEnable", "false")])
            .await;
    cluster.transfer_leader_to(0).await;
    let (client, large) = (cluster.client(0), "x".repeat(3_050_000));
    send(&client, 3, "old").await;
    client.send("Other", 0, &"x".repeat(4_000_000), "").await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    let disks = [0, 1, 2].map(|number| cluster.disk(number));
    disks
        .iter()
        .for_each(|disk| disk.set_capacity(Some(disk.space("/".as_ref()).expect("measured").used + 500_000)));
    // These sends leave the last segment enough space for a leader's first entry, but not for a metadata change.
    tokio::join!(client.send("Other", 0, &large, ""), client.send("Other", 0, &large, ""));
    let logs = [0, 1, 2].map(|number| cluster.replica(number).broker.parts().raft_log().expect("a replica"));
    wait_until("no disk has room", || logs.iter().all(|log| !log.has_space())).await;
    logs[1].record_data_loss().expect("recorded");
    logs[0].transfer_leader(1, Duration::from_secs(2)).await.expect("elected");
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(logs[1].status().borrow().ready && !cluster.is_leader(1).await);
    assert_ne!(cluster.client(1).call(RemotingCommand::request(RequestCode::Ready)).await.code, 0);

    disks.iter().for_each(|disk| disk.set_capacity(None));
    tokio::time::sleep(Duration::from_secs(15)).await;
    let client = cluster.client(cluster.leader().await);
    send(&client, 10, "new").await;
    assert_eq!(count_new_from(&client, "G", 8).await, 10);
    drop(logs);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn after_a_loss_each_consumer_without_a_stored_offset_is_moved() {
    let cluster = start_after_loss().await;
    let leader = cluster.leader().await;
    send(&cluster.client(leader), 10, "new").await;
    let members = [leader, leader, (leader + 1) % 3, (leader + 1) % 3].map(|number| cluster.client(number));
    for member in &members {
        assert_eq!(count_new_from(member, "G", 8).await, 10);
    }
    let mut heartbeat = consumer_heartbeat("c1", "G", "TopicA", "*", 1);
    heartbeat.consumer_data_set[0].message_model = MessageModel::Broadcasting;
    members[0].heartbeat(&heartbeat).await;
    assert_eq!(members[0].pull("G", "TopicA", 0, 13).await.code, 19, "its heartbeat does not move it again");
    let next = (leader + 1) % 3;
    cluster.transfer_leader_to(next).await;
    let again = cluster.client(next);
    again.heartbeat(&heartbeat).await;
    assert_eq!(again.pull("G", "TopicA", 0, 13).await.code, 19, "nor does the next leader");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn no_consumer_skips_a_message_if_it_returns_days_after_a_loss() {
    use ConsumeType::{ConsumeActively as Pull, ConsumePassively as Push};
    let cluster = start_after_loss().await;
    let leader = cluster.leader().await;
    // Group, consume type, stored offset before the loss, and whether the consumer commits.
    let cases = [
        ("push", Push, Some(2), true),
        ("silent-push", Push, Some(2), false),
        ("push-without-offset", Push, None, true),
        ("lite-pull", Pull, Some(3), true),
        ("suspended-lite-pull", Pull, Some(2), false),
        ("job", Pull, None, false),
        ("job-with-first-pull", Pull, Some(0), false),
    ];
    let join = async |at, group, consume_type| {
        let (client, mut heartbeat) = (cluster.client(at), consumer_heartbeat("c1", group, "TopicA", "*", 1));
        heartbeat.consumer_data_set[0].consume_type = consume_type;
        cluster.client(leader).heartbeat(&heartbeat).await;
        client.heartbeat(&heartbeat).await;
        client
    };
    for (group, consume_type, stored, ..) in cases {
        let client = join(leader, group, consume_type).await;
        if let Some(stored) = stored {
            assert_eq!(client.commit(group, "TopicA", 0, stored).await, 0);
        }
    }
    cluster.client(leader).pull("before-heartbeat", "TopicA", 0, 0).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    (0..3).for_each(|number| cluster.set_clock_forward(number, 60 * 3_600_000));
    tokio::time::sleep(Duration::from_secs(90)).await;
    send(&cluster.client(leader), 10, "new").await;
    for (group, consume_type, _, commits) in cases {
        let client = join(leader, group, consume_type).await;
        if commits {
            assert_eq!(client.commit(group, "TopicA", 0, 8).await, 0);
        }
        assert_eq!(count_new_from(&client, group, 8).await, 10, "{group}");
        for commit in [13, 500] {
            assert_eq!(client.commit(group, "TopicA", 0, commit).await, 0);
            assert_eq!(client.query_offset(group, "TopicA", Some(false)).await.1, Some(13), "{group}");
        }
        assert_eq!(client.commit(group, "TopicA", 0, 5).await, 0);
        let late_member = join((leader + 1) % 3, group, consume_type).await;
        assert_eq!(
            count_new_from(&late_member, group, 11).await,
            8,
            "{group} continues at its committed offset"
        );
    }
    let resumed = cluster.client(leader);
    assert_eq!(resumed.commit("before-heartbeat", "TopicA", 0, 8).await, 0);
    let mut header = pull_header("before-heartbeat", "TopicA", 0, 8);
    (header.sys_flag, header.commit_offset) = (header.sys_flag | sys_flag::pull::COMMIT_OFFSET, 8);
    let moved = resumed.pull_with(&header).await;
    assert_eq!((moved.code, moved.next), (21, 3));
    let lost_offset = join(leader, "lost-offset", Push).await;
    lost_offset.query_offset("lost-offset", "TopicA", None).await;
    assert_eq!(count_new_from(&lost_offset, "lost-offset", 13).await, 10);
    let (broadcaster, mut heartbeat) =
        (cluster.client(leader), consumer_heartbeat("c2", "prices", "TopicA", "*", 1));
    heartbeat.consumer_data_set[0].message_model = MessageModel::Broadcasting;
    broadcaster.heartbeat(&heartbeat).await;
    assert_eq!(count_new_from(&broadcaster, "prices", 8).await, 10);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn after_a_loss_the_probe_reads_at_the_offset_of_its_send() {
    let cluster = start_after_loss().await;
    let client = cluster.client(cluster.leader().await);
    send(&client, 10, "new").await;
    assert_eq!(client.pull("G", "TopicA", 0, 12).await.code, 21);
    assert_eq!(client.pull(PROBE_GROUP, "TopicA", 0, 12).await.code, 0);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_master_notices_that_its_store_was_restored_and_remembers_that_after_a_restart() {
    let node = start(&[]).await;
    send(&node.client(), 3, "old").await;
    let (directory, backup) = (node.stop().await, TempDir::new().expect("a directory"));
    copy(directory.path(), backup.path());
    let node = start_in(&directory, &[]).await;
    send(&node.client(), 5, "lost").await;
    assert_eq!(node.client().pull("G", "TopicA", 0, 6).await.code, 0, "a restart is no restore");
    node.stop().await;
    std::fs::remove_dir_all(directory.path().join("store")).expect("removed");
    copy(backup.path(), directory.path());
    let node = start_in(&directory, &[]).await;
    send(&node.client(), 10, "new").await;
    assert_eq!(count_new_from(&node.client(), "G", 8).await, 10);
    node.stop().await;
    let node = start_in(&directory, &[]).await;
    assert_eq!(count_new_from(&node.client(), "Late", 8).await, 10);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_master_notices_that_a_store_without_messages_was_restored() {
    let (directory, backup) = (start(&[]).await.stop().await, Arc::new(TempDir::new().expect("a directory")));
    copy(directory.path(), backup.path());
    let node = start_in(&backup, &[]).await;
    send(&node.client(), 10, "new").await;
    for (group, offset) in [("G", 8), ("H", 1)] {
        assert_eq!(count_new_from(&node.client(), group, offset).await, 10);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_is_bootstrapped_on_a_restored_classic_store_skips_no_new_message() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let keys = single_replica_keys(&peers);
    let node = start(&keys[..3]).await;
    send(&node.client(), 3, "old").await;
    let (directory, backup) = (node.stop().await, Arc::new(TempDir::new().expect("a directory")));
    copy(directory.path(), backup.path());
    let node = start_and_wait_for_leader(&backup, &keys).await;
    let client = node.client();
    send(&client, 10, "new").await;
    assert_eq!(count_new_from(&client, "G", 8).await, 10);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_slave_that_takes_over_skips_no_new_message() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let replica_keys = single_replica_keys(&peers);
    let master_keys = &replica_keys[..3];
    for (keys, has_gap) in [(master_keys, false), (&replica_keys, false), (&replica_keys, true)] {
        let node = start(master_keys).await;
        send(&node.client(), 3, "old").await;
        node.client().register_consumer("c1", "G", "TopicA", "*").await;
        let as_slave = [master_keys, &[("brokerRole", "SLAVE"), ("brokerId", "1")]].concat();
        let slave = start_in(&node.stop().await, &as_slave).await;
        if has_gap {
            // The master has reported a later end of the queue.
            slave
                .broker
                .parts()
                .store
                .record_master_queue_ends(vec![("TopicA".into(), 0, 8)])
                .expect("noted");
        }
        assert_eq!(slave.client().commit("G", "TopicA", 0, 8).await, 0);
        let node = start_and_wait_for_leader(&slave.stop().await, keys).await;
        let client = node.client();
        send(&client, 10, "new").await;
        assert_eq!(client.query_offset("G", "TopicA", Some(false)).await.1, Some(3));
        assert_eq!(count_new_from(&client, "G", 8).await, 10);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_never_met_the_lagging_slave_skips_no_new_message_after_its_promotion() {
    let node = start(&[]).await;
    send(&node.client(), 3, "old").await;
    let slave = start_in(&node.stop().await, &[("brokerRole", "SLAVE"), ("brokerId", "1")]).await;
    let node = start_and_wait_for_leader(&slave.stop().await, &[]).await;
    send(&node.client(), 10, "new").await;
    assert_eq!(count_new_from(&node.client(), "G", 8).await, 10);
    assert_eq!(node.client().pull("H", "TopicA", 0, 3).await.code, 0, "it has read nothing that was lost");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_is_bootstrapped_on_a_slaves_store_continues_its_idle_queues() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let keys = single_replica_keys(&peers);
    let node = start(&keys[..3]).await;
    send(&node.client(), 3, "old").await;
    let as_slave = [&keys[..3], &[("brokerRole", "SLAVE"), ("brokerId", "1")]].concat();
    let slave = start_in(&node.stop().await, &as_slave).await;
    slave.broker.parts().store.record_master_queue_ends(vec![("TopicA".into(), 1, 100)]).expect("noted");
    let node = start_and_wait_for_leader(&slave.stop().await, &keys).await;
    let client = node.client();
    assert_eq!(client.send("TopicA", 1, "new", "").await.offset, 100);
    assert_eq!(client.pull("G", "TopicA", 1, 100).await.bodies(), ["new"]);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn on_a_moved_store_a_broadcasting_consumer_starts_at_the_end_that_it_queries() {
    let node = start(&[]).await;
    send(&node.client(), 3, "old").await;
    let (directory, moved) = (node.stop().await, Arc::new(TempDir::new().expect("a directory")));
    copy(directory.path(), moved.path());
    let node = start_in(&moved, &[]).await;
    send(&node.client(), 10, "new").await;
    for (id, queries_end, expected) in [("starts", true, 0), ("has kept running", false, 10)] {
        let (client, mut heartbeat) = (node.client(), consumer_heartbeat(id, "G", "TopicA", "*", 1));
        heartbeat.consumer_data_set[0].message_model = MessageModel::Broadcasting;
        client.heartbeat(&heartbeat).await;
        if queries_end {
            let end = RemotingCommand::request(RequestCode::GetMaxOffset).with_ext("topic", "TopicA");
            assert_eq!(client.call(end.with_ext("queueId", "0")).await.ext_fields.get("offset"), Some("13"));
        }
        assert_eq!(count_new_from(&client, "G", 13).await, expected, "{id}");
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_has_lost_its_offsets_skips_nothing_if_it_queries_the_end_before_a_heartbeat() {
    let cluster = start_after_loss().await;
    let leader = cluster.leader().await;
    send(&cluster.client(leader), 10, "new").await;
    for (group, uses_group_offset, expected) in [("G", true, 10), ("Broadcasting", false, 0)] {
        let client = cluster.client(leader);
        if uses_group_offset {
            assert_eq!(client.query_offset(group, "TopicA", Some(false)).await.1, None);
        }
        let end = RemotingCommand::request(RequestCode::GetMaxOffset).with_ext("topic", "TopicA");
        assert_eq!(client.call(end.with_ext("queueId", "0")).await.ext_fields.get("offset"), Some("13"));
        assert_eq!(count_new_from(&client, group, 13).await, expected, "{group}");
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_is_moved_back_although_another_one_has_taken_its_queue_meanwhile() {
    let cluster = start_after_loss().await;
    let leader = cluster.leader().await;
    let (first, late) = (cluster.client(leader), cluster.client(leader));
    send(&first, 10, "new").await;
    first.register_consumer("c1", "G", "TopicA", "*").await;
    assert_eq!(first.pull("G", "TopicA", 0, 3).await.code, 0);
    assert_eq!(first.commit("G", "TopicA", 0, 5).await, 0);
    assert_eq!(late.commit("G", "TopicA", 0, 8).await, 0);
    assert_eq!(count_new_from(&late, "G", 8).await, 8, "it continues where the first one stopped");
    tokio::time::sleep(Duration::from_secs(150)).await;
    assert_eq!(
        count_new_from(&cluster.client((leader + 1) % 3), "G", 8).await,
        8,
        "later, and at a follower"
    );
    let next = (leader + 1) % 3;
    cluster.transfer_leader_to(next).await;
    assert_eq!(count_new_from(&cluster.client(next), "G", 8).await, 8, "at the next leader");
    assert_eq!(count_new_from(&first, "G", 8).await, 8, "the former leader does not vouch for its readers");
    assert_eq!(first.commit("G", "TopicA", 0, 13).await, 0);
    assert_eq!(first.query_offset("G", "TopicA", Some(false)).await.1, Some(13));
    cluster.stop().await;
}

/// Moving Java's lite pull consumer back changes only its pull offset, not the offset that it commits.
#[tokio::test(start_paused = true)]
async fn a_consumer_that_was_moved_back_commits_no_more_than_it_has_read_since() {
    let cluster = start_after_loss().await;
    let client = cluster.client(cluster.leader().await);
    client.register_consumer("c1", "G", "TopicA", "*").await;
    assert_eq!(client.commit("G", "TopicA", 0, 2).await, 0);
    for (sent, from, commit, stored) in [(0, 8, 8, 2), (10, 3, 8, 2), (0, 13, 9, 9), (0, 13, 8, 8)] {
        send(&client, sent, "new").await;
        assert_eq!(count_new_from(&client, "G", from).await, sent);
        assert_eq!(client.commit("G", "TopicA", 0, commit).await, 0);
        assert_eq!(client.query_offset("G", "TopicA", Some(false)).await.1, Some(stored));
    }
    let mut header = pull_header("G", "TopicA", 0, 13);
    (header.sys_flag, header.commit_offset) = (header.sys_flag | sys_flag::pull::COMMIT_OFFSET, 20);
    assert_eq!(client.call_with(RequestCode::PullMessage, &header).await.code, 19);
    assert_eq!(client.query_offset("G", "TopicA", Some(false)).await.1, Some(8), "nor in a pull");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_old_commit_of_a_consumer_that_was_moved_back_does_not_count_although_it_has_prefetched_more() {
    let cluster = start_after_loss().await;
    let client = cluster.client(cluster.leader().await);
    send(&client, 10, "new").await;
    // Group, offset it is moved back from, its commits, expected stored offset. Each has prefetched up to 13.
    let cases: [(_, _, &[i64], _); 5] = [
        ("G", 8, &[2, 6, 6, 7, 8], 2),
        ("H", 13, &[13, 13], 2),
        ("I", 20, &[13], 13),
        ("J", 8, &[9], 9),
        ("K", 5, &[20, 9], 2),
    ];
    for (group, from, commits, stored) in cases {
        client.register_consumer("c1", group, "TopicA", "*").await;
        assert_eq!(client.commit(group, "TopicA", 0, 2).await, 0);
        assert_eq!(count_new_from(&client, group, from).await, 10);
        for commit in commits {
            assert_eq!(client.commit(group, "TopicA", 0, *commit).await, 0);
        }
        assert_eq!(client.query_offset(group, "TopicA", Some(false)).await.1, Some(stored), "{group}");
    }
    client.register_consumer("c1", "P", "TopicA", "*").await;
    assert_eq!(client.commit("P", "TopicA", 0, 2).await, 0);
    for (offset, commit, code) in [(8, 8, 21), (2, 2, 0), (13, 5, 19)] {
        let mut header = pull_header("P", "TopicA", 0, offset);
        (header.sys_flag, header.commit_offset) = (header.sys_flag | sys_flag::pull::COMMIT_OFFSET, commit);
        assert_eq!(client.call_with(RequestCode::PullMessage, &header).await.code, code);
    }
    assert_eq!(
        client.query_offset("P", "TopicA", Some(false)).await.1,
        Some(5),
        "a push consumer follows the move"
    );
    let restarted = cluster.client(cluster.leader().await);
    assert_eq!(restarted.query_offset("G", "TopicA", Some(false)).await.1, Some(2));
    assert_eq!(client.commit("G", "TopicA", 0, 7).await, 0);
    assert_eq!(
        restarted.query_offset("G", "TopicA", Some(false)).await.1,
        Some(2),
        "the old process still has its own"
    );
    assert_eq!(count_new_from(&restarted, "G", 2).await, 10);
    assert_eq!(restarted.commit("G", "TopicA", 0, 8).await, 0);
    assert_eq!(
        restarted.query_offset("G", "TopicA", Some(false)).await.1,
        Some(8),
        "a new process has no old commit"
    );
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn after_a_loss_a_tool_can_store_the_end_that_it_has_queried() {
    let cluster = start_after_loss().await;
    let leader = cluster.leader().await;
    let (tool, member) = (cluster.client(leader), cluster.client(leader));
    send(&tool, 10, "new").await;
    tool.register_consumer("c1", "G", "TopicA", "*").await;
    assert_eq!(member.query_offset("G", "TopicA", Some(false)).await.1, None);
    assert_eq!(tool.commit("G", "TopicA", 0, 2).await, 0);
    for (client, stored) in [(&member, 2), (&tool, 13)] {
        let end = RemotingCommand::request(RequestCode::GetMaxOffset).with_ext("topic", "TopicA");
        assert_eq!(client.call(end.with_ext("queueId", "0")).await.ext_fields.get("offset"), Some("13"));
        assert_eq!(client.commit("G", "TopicA", 0, 13).await, 0);
        assert_eq!(tool.query_offset("G", "TopicA", Some(false)).await.1, Some(stored));
    }
    cluster.stop().await;
}

/// An imported store with three messages, whose group G has this offset in this topic.
async fn import_with_offset(keys: &[(&str, &str)], topic: &str, offset: i64) -> Arc<TempDir> {
    let node = start(keys).await;
    send(&node.client(), 3, "old").await;
    node.client().register_consumer("c1", "G", "TopicA", "*").await;
    let directory = node.stop().await;
    let store = directory.path().join("store");
    let offsets = format!(r#"{{"offsetTable":{{"{topic}@G":{{0:{offset}}}}}}}"#);
    std::fs::write(store.join("config/consumerOffset.json"), offsets).expect("written");
    std::fs::write(store.join("import.json"), "{}").expect("written");
    std::fs::remove_file(store.join("origin")).expect("removed");
    directory
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_with_offsets_beyond_its_log_skips_no_new_message() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let replica_keys = single_replica_keys(&peers);
    for keys in [&replica_keys[..3], &replica_keys] {
        let node =
            start_and_wait_for_leader(&import_with_offset(&replica_keys[..3], "TopicA", 8).await, keys).await;
        let client = node.client();
        send(&client, 10, "new").await;
        assert_eq!(count_new_from(&client, "G", 8).await, 10);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pending_reset_beyond_the_end_of_a_restored_log_skips_no_new_message() {
    let node = start(&[]).await;
    send(&node.client(), 3, "old").await;
    let (directory, backup) = (node.stop().await, Arc::new(TempDir::new().expect("a directory")));
    copy(directory.path(), backup.path());
    let node = start_in(&directory, &[]).await;
    let client = node.client();
    send(&client, 5, "lost").await;
    client.register_consumer("c1", "G", "TopicA", "*").await;
    let to_end = ResetOffsetRequestHeader { timestamp: -1, ..reset_header("G", "TopicA") };
    assert_eq!(client.call_with(RequestCode::InvokeBrokerToResetOffset, &to_end).await.code, 0);
    node.stop().await;
    copy(&directory.path().join("store/config"), &backup.path().join("store/config"));
    let node = start_in(&backup, &[]).await;
    send(&node.client(), 10, "new").await;
    assert_eq!(node.client().query_offset("G", "TopicA", None).await, (0, Some(3)));
    assert_eq!(count_new_from(&node.client(), "G", 8).await, 10);
    node.stop().await;
}

/// Otherwise the first delayed messages would count as delivered.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_not_bootstrapped_with_delay_progress_beyond_its_log() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let keys = single_replica_keys(&peers);
    let directory = import_with_offset(&keys[..3], "TopicA", 3).await;
    std::fs::write(directory.path().join("store/config/delayOffset.json"), r#"{"offsetTable":{1:30}}"#)
        .expect("written");
    let node = start_and_wait_for_leader(&directory, &keys).await;
    let client = node.client();
    client.send("TopicA", 0, "new", "DELAY\u{1}1\u{2}").await;
    wait_until_async("it is delivered", async || count_new_from(&client, "G", 3).await == 1).await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_with_the_offset_of_a_deleted_topic_moves_no_consumer() {
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let replica_keys = single_replica_keys(&peers);
    for keys in [&replica_keys[..3], &replica_keys] {
        let node =
            start_and_wait_for_leader(&import_with_offset(&replica_keys[..3], "Deleted", 8).await, keys)
                .await;
        let client = node.client();
        send(&client, 10, "new").await;
        assert_eq!(count_new_from(&client, "G", 8).await, 5);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_master_notices_a_snapshot_of_its_last_run_that_was_copied_over_its_files() {
    let directory = Arc::new(TempDir::new().expect("a directory"));
    let node = start_in(&directory, &[]).await;
    send(&node.client(), 3, "old").await;
    let origin = directory.path().join("store").join("origin");
    let snapshot = std::fs::read(&origin).expect("a master has the file");
    node.stop().await;
    std::fs::write(&origin, snapshot).expect("written in place");
    let node = start_in(&directory, &[]).await;
    send(&node.client(), 10, "new").await;
    assert_eq!(count_new_from(&node.client(), "G", 8).await, 10);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_consumer_without_a_heartbeat_continues_on_a_new_connection() {
    let cluster = start_after_loss().await;
    let leader = cluster.leader().await;
    let first = cluster.client(leader);
    send(&first, 5, "new").await;
    assert_eq!(count_new_from(&first, "G", 3).await, 5);
    assert_eq!(cluster.client(leader).pull("G", "TopicA", 0, 8).await.code, 21, "this is another member");
    first.connection().await.close();
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(cluster.client(leader).pull("G", "TopicA", 0, 8).await.code, 19);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_has_read_past_a_restored_log_gets_every_new_message() {
    let directory = Arc::new(TempDir::new().expect("a directory"));
    let peers = format!("n0-127.0.0.1:{}", free_port());
    let keys = single_replica_keys(&peers);
    let node = start_and_wait_for_leader(&directory, &keys).await;
    let client = node.client();
    for _ in 0..3 {
        client.send("TopicA", 0, "old", "").await;
    }
    client.register_consumer("c1", "G", "TopicA", "*").await;
    assert_eq!(client.commit("G", "TopicA", 0, 2).await, 0);
    node.stop().await;
    // Treat this store as the backup. The lost Raft group had continued, and its consumers reached offset 8.
    start_new_group(&directory, &properties(&directory, &keys)).await;
    let node = start_and_wait_for_leader(&directory, &keys).await;
    let client = node.client();
    for _ in 0..10 {
        client.send("TopicA", 0, "new", "").await;
    }
    node.stop().await;
    let node = start_and_wait_for_leader(&directory, &keys).await;
    let client = node.client();
    assert_eq!(client.commit("G", "TopicA", 0, 8).await, 0);
    for (group, stored) in [("G", 2), ("WithoutOffset", 3)] {
        let moved = client.pull(group, "TopicA", 0, 8).await;
        assert_eq!((moved.code, moved.next), (21, stored));
        assert_eq!(client.pull(group, "TopicA", 0, stored).await.messages.len() as i64, 13 - stored);
        assert_eq!(client.pull(group, "TopicA", 0, 8).await.messages.len(), 5, "it is moved once");
    }
    for from in [1, 8] {
        assert_eq!(
            client.pull("Behind", "TopicA", 0, from).await.next,
            13,
            "it has read nothing that was lost"
        );
    }
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_broadcasting_consumer_that_queries_the_end_after_it_was_moved_skips_nothing() {
    let cluster = start_after_loss().await;
    let leader = cluster.leader().await;
    send(&cluster.client(leader), 10, "new").await;
    let end = async |client: &Client| {
        let request = RemotingCommand::request(RequestCode::GetMaxOffset).with_ext("topic", "TopicA");
        let response = client.call(request.with_ext("queueId", "0")).await;
        response.ext_fields.get("offset").unwrap().parse::<i64>().unwrap()
    };
    for (group, at, has_heartbeat) in
        [("G", leader, true), ("H", leader, false), ("I", (leader + 1) % 3, true)]
    {
        let (client, mut heartbeat) =
            (cluster.client(at), consumer_heartbeat(group, group, "TopicA", "*", 1));
        heartbeat.consumer_data_set[0].message_model = MessageModel::Broadcasting;
        if has_heartbeat {
            client.heartbeat(&heartbeat).await;
        }
        assert_eq!(client.pull(group, "TopicA", 0, 8).await.code, 21);
        assert_eq!(end(&cluster.client(at)).await, 13, "another client gets the end");
        assert_eq!(count_new_from(&client, group, end(&client).await).await, 10, "{group}");
        assert_eq!(end(&client).await, 13, "{group} has continued");
    }
    cluster.stop().await;
}
