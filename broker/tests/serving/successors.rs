//! Whatever makes a leader step down, the best-ranked replica succeeds it.

use std::time::Duration;

use protocol::header::RaftTransferLeaderRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::{Instant, sleep};

use crate::group_retention::fill_disk;
use crate::support::wait_until;
use crate::test_cluster::{TestCluster, host};

fn term(cluster: &TestCluster, number: usize) -> u64 {
    cluster.replica(number).broker.parts().raft_log().expect("a replica").status().borrow().term
}

/// Starts a Raft group with leader n0, and fills the disk of replica `full`.
async fn with_full_disk(full: usize) -> TestCluster {
    let cluster =
        TestCluster::start(&[("diskSpaceCleanForciblyRatio", "85"), ("diskSpaceWarningLevelRatio", "90")])
            .await;
    cluster.transfer_leader_to(0).await;
    cluster.client(0).send("TopicA", 0, "first", "").await;
    sleep(Duration::from_secs(2)).await;
    fill_disk(&cluster, full, 94);
    wait_until("it notices", || cluster.replica(full).broker.parts().store.is_disk_full()).await;
    cluster
}

async fn transfer(cluster: &TestCluster, to: Option<usize>) -> RemotingCommand {
    let header = RaftTransferLeaderRequestHeader { node: to.map(|to| format!("n{to}").into()) };
    cluster.client(0).call_with(RequestCode::RaftTransferLeader, &header).await
}

#[tokio::test(start_paused = true)]
async fn a_stop_and_a_command_pass_over_a_full_disk_with_one_election() {
    for (full, healthy) in [(1, 2), (2, 1)] {
        for way in ["stop", "hurried stop", "command"] {
            let mut cluster = with_full_disk(full).await;
            let before = term(&cluster, healthy);
            match way {
                "stop" => cluster.stop_replica(0).await,
                "hurried stop" => cluster.stop_replica_hurried(0).await,
                _ => assert_eq!(transfer(&cluster, None).await.code, 0),
            }
            sleep(Duration::from_secs(3)).await;
            assert_eq!((cluster.leader().await, term(&cluster, healthy)), (healthy, before + 1), "{way}");
            cluster.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_is_refused_if_the_leadership_would_come_back_and_a_stop_is_not() {
    let mut cluster = with_full_disk(1).await;
    let before = term(&cluster, 0);
    let remark = transfer(&cluster, Some(1)).await.remark.expect("a reason");
    assert!(remark.contains("n1 cannot lead: its disk is full"), "{remark}");
    cluster.stop_replica(2).await;
    let remark = transfer(&cluster, None).await.remark.expect("a reason");
    assert!(
        remark.contains("n1 cannot lead: its disk is full") && remark.contains("n2 cannot lead"),
        "{remark}"
    );
    assert_eq!((cluster.leader().await, term(&cluster, 0)), (0, before));
    cluster.stop_replica(0).await;
    assert_eq!(term(&cluster, 1), before + 1);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_voter_does_not_delay_a_transfer() {
    for (unreachable, healthy) in [(1, 2), (2, 1)] {
        let cluster = TestCluster::start(&[]).await;
        cluster.transfer_leader_to(0).await;
        sleep(Duration::from_secs(2)).await;
        cluster.memory_network().cut(host(0), host(unreachable));
        let started = Instant::now();
        assert_eq!(transfer(&cluster, None).await.code, 0);
        assert_eq!(cluster.leader().await, healthy);
        assert!(started.elapsed() < Duration::from_millis(150), "{:?}", started.elapsed());
        cluster.memory_network().repair(host(0), host(unreachable));
        cluster.stop().await;
    }
}
