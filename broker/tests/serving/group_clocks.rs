//! A replica whose clock differs from those of its group neither leads nor delivers anything early.

use std::time::Duration;

use protocol::body::{Body, LockBatchResponseBody};
use protocol::header::RaftTransferLeaderRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::sleep;

use crate::support::wait_until_async;
use crate::test_cluster::TestCluster;
use crate::timers::{delivered, send_timer};

const HOUR_MS: i64 = 3_600_000;
const SETTLE_TIME: Duration = Duration::from_secs(15);

#[tokio::test(start_paused = true)]
async fn a_machine_that_boots_with_a_wrong_clock_leads_only_when_the_clock_is_right() {
    for wrong_ms in [8 * HOUR_MS, -8 * HOUR_MS] {
        let cluster = TestCluster::unstarted(&[("preferredLeaderIds", "n0")]);
        cluster.set_clock_forward(0, wrong_ms);
        let cluster = cluster.start_all().await;
        sleep(SETTLE_TIME).await;
        let header = RaftTransferLeaderRequestHeader { node: Some("n0".into()) };
        let response = cluster.client(1).call_with(RequestCode::RaftTransferLeader, &header).await;
        assert!(response.remark.is_some_and(|remark| remark.contains("n0 cannot lead: its clock differs")));
        assert!(!cluster.is_leader(0).await);
        cluster.set_clock_forward(0, -wrong_ms);
        sleep(SETTLE_TIME).await;
        assert!(cluster.is_leader(0).await);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_clock_jumps_delivers_no_timer_early() {
    let cluster = TestCluster::start(&[]).await;
    cluster.transfer_leader_to(1).await;
    cluster.client(1).send("TopicA", 0, "first", "").await;
    send_timer(&cluster.client(1), "later", cluster.now_ms() + 60_000).await;
    cluster.set_clock_forward(1, 8 * HOUR_MS);
    sleep(SETTLE_TIME).await;
    assert_eq!(delivered(&cluster.client(cluster.leader().await), 0).await, ["first"]);
    sleep(4 * SETTLE_TIME).await;
    assert_eq!(delivered(&cluster.client(cluster.leader().await), 0).await, ["first", "later"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_clock_jumps_gives_a_locked_queue_to_no_other_consumer() {
    let cluster = TestCluster::start(&[]).await;
    cluster.transfer_leader_to(1).await;
    let gets_lock = async |client: &str| {
        let queue = r#"{"brokerName":"broker-a","queueId":0,"topic":"T"}"#;
        let body = format!(r#"{{"clientId":"{client}","consumerGroup":"G","mqSet":[{queue}]}}"#);
        let response =
            cluster.client(1).call(RemotingCommand::request(RequestCode::LockBatchMq).with_body(body)).await;
        !LockBatchResponseBody::decode(&response.body).unwrap().lock_ok_mq_set.is_empty()
    };
    assert!(gets_lock("first").await);
    cluster.set_clock_forward(1, 8 * HOUR_MS);
    assert!(!gets_lock("second").await && gets_lock("first").await);
    sleep(SETTLE_TIME).await;
    assert!(!gets_lock("second").await, "nor does the next leader");
    sleep(4 * SETTLE_TIME).await;
    assert!(gets_lock("second").await, "the lock has expired");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn of_two_replicas_that_start_without_the_third_the_one_with_the_plausible_clock_leads() {
    for wrong_ms in [8 * HOUR_MS, -8 * HOUR_MS] {
        let mut cluster = TestCluster::start(&[]).await;
        cluster.client(cluster.leader().await).send("TopicA", 0, "first", "").await;
        send_timer(&cluster.client(0), "later", cluster.now_ms() + HOUR_MS).await;
        for number in [2, 0, 1] {
            cluster.stop_replica(number).await;
        }
        cluster.set_clock_forward(1, wrong_ms);
        for number in [1, 0] {
            cluster.start_replica(number).await;
        }
        wait_until_async("it leads", async || cluster.is_leader(0).await).await;
        sleep(SETTLE_TIME).await;
        assert!(cluster.is_leader(0).await);
        assert_eq!(delivered(&cluster.client(0), 0).await, ["first"]);
        cluster.stop().await;
    }
}
