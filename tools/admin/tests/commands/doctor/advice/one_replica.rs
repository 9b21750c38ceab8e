//! A member whose store is corrupt, or is not the store that its group knows.

use std::net::TcpListener;
use std::sync::Arc;

use broker::Broker;
use doubles::MemDisk;

use super::{ALL_REPLICAS, GroupFixture};

/// Asserts that n2 votes again: the group serves every message without n0.
async fn assert_n2_is_back(mut group: GroupFixture) {
    group.send(1).await;
    group.stop(&[0]).await;
    assert!(group.lost_messages().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_gets_no_repair_copies_the_log_from_the_majority() {
    let mut group = GroupFixture::serving().await;
    group.stop(&[2]).await;
    group.corrupt(2, 1);
    group.remove_checkpoints(2);
    // n2's outgoing requests get no response, while the leader's requests still reach it.
    let unresponsive = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
    let [n0, n1] = unresponsive.each_ref().map(|listener| listener.local_addr().unwrap());
    let peers = &mut group.params[2].config.raft.peers;
    *peers = format!("n0-{n0};n1-{n1};{}", peers.rsplit_once(';').unwrap().1);
    group.start(&[2]);
    let finding = group
        .await_finding("replica-needs-operator", &["n2 runs and waits for a repair", "corrupt at"])
        .await;
    assert!(!finding.to_string().contains("Only if"), "{finding}");
    group.follow_advice(&finding).await;
    group.send(1).await;
    assert!(group.lost_messages().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn corruption_that_a_majority_shares_is_repaired_when_the_third_replica_starts() {
    let mut group = GroupFixture::serving().await;
    group.stop(&ALL_REPLICAS).await;
    group.corrupt(0, 1);
    group.corrupt(1, 1);
    group.start(&[0, 1]);
    group.await_any_finding(&["start n2", "--salvage"]).await;
    group.start(&[2]);
    assert_n2_is_back(group).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_the_store_of_another_group_joins_without_it() {
    let mut other = GroupFixture::serving().await;
    other.stop(&ALL_REPLICAS).await;
    let mut group = GroupFixture::serving().await;
    group.stop(&[2]).await;
    group.params[2].disk = other.copy_disk(2);
    group.start(&[2]);
    group.await_finding("replica-needs-operator", &["n2 is refused", "move this store away"]).await;
    group.stop(&[2]).await;
    group.params[2].disk = Arc::new(MemDisk::new());
    group.start(&[2]);
    assert_n2_is_back(group).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_a_classic_store_joins_without_it() {
    let other = GroupFixture::new();
    let start = other.cluster.start_params("broker-a", &[]);
    let classic = Broker::start(start.clone()).await.unwrap();
    other.succeed(&format!("updateTopic -b {} -t own", classic.local_addr())).await;
    other.succeed("sendMessage -t own -p mine").await;
    classic.stop().await.unwrap();
    let mut group = GroupFixture::serving().await;
    group.stop(&[2]).await;
    group.params[2].disk = start.disk;
    group.start(&[2]);
    let finding = group.await_finding("replica-needs-operator", &["replica n2"]).await;
    group.follow_advice(&finding).await;
    assert_n2_is_back(group).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_store_that_no_leader_can_admit_gets_its_volume_back() {
    let mut group = GroupFixture::serving().await;
    group.stop(&[1, 2]).await;
    let volume = std::mem::replace(&mut group.params[2].disk, Arc::new(MemDisk::new()));
    group.start(&[2]);
    group.await_finding("no-quorum", &["start n1", "restart n2 with the right volume"]).await;
    group.stop(&[2]).await;
    group.params[2].disk = volume;
    group.start(&[1, 2]);
    assert_n2_is_back(group).await;
}
