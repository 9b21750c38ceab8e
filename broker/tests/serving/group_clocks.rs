//! A replica whose clock differs from those of its group neither leads nor delivers anything early.

use std::time::Duration;

use protocol::body::{Body, LockBatchResponseBody};
use protocol::header::RaftTransferLeaderRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::sleep;

use crate::support::until_asked;
use crate::timers::{delivered, send_due};
use crate::trio::Trio;

const HOUR_MS: i64 = 3_600_000;
const A_WHILE: Duration = Duration::from_secs(15);

#[tokio::test(start_paused = true)]
async fn a_machine_that_boots_with_a_wrong_clock_leads_only_when_the_clock_is_right() {
    for wrong_ms in [8 * HOUR_MS, -8 * HOUR_MS] {
        let trio = Trio::unstarted(&[("preferredLeaderIds", "n0")]);
        trio.set_clock_forward(0, wrong_ms);
        let trio = trio.started().await;
        sleep(A_WHILE).await;
        let header = RaftTransferLeaderRequestHeader { node: Some("n0".into()) };
        let answer = trio.client(1).ask(RequestCode::RaftTransferLeader, &header).await;
        assert!(answer.remark.is_some_and(|said| said.contains("n0 cannot lead: its clock differs")));
        assert!(!trio.leads(0).await);
        trio.set_clock_forward(0, -wrong_ms);
        sleep(A_WHILE).await;
        assert!(trio.leads(0).await);
        trio.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_clock_jumps_delivers_no_timer_early() {
    let trio = Trio::start(&[]).await;
    trio.hand_over_to(1).await;
    trio.client(1).send("TopicA", 0, "first", "").await;
    send_due(&trio.client(1), "later", trio.now_ms() + 60_000).await;
    trio.set_clock_forward(1, 8 * HOUR_MS);
    sleep(A_WHILE).await;
    assert_eq!(delivered(&trio.client(trio.leader().await), 0).await, ["first"]);
    sleep(4 * A_WHILE).await;
    assert_eq!(delivered(&trio.client(trio.leader().await), 0).await, ["first", "later"]);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_clock_jumps_gives_a_locked_queue_to_no_other_consumer() {
    let trio = Trio::start(&[]).await;
    trio.hand_over_to(1).await;
    let gets_lock = async |client: &str| {
        let queue = r#"{"brokerName":"broker-a","queueId":0,"topic":"T"}"#;
        let body = format!(r#"{{"clientId":"{client}","consumerGroup":"G","mqSet":[{queue}]}}"#);
        let response =
            trio.client(1).call(RemotingCommand::request(RequestCode::LockBatchMq).with_body(body)).await;
        !LockBatchResponseBody::decode(&response.body).unwrap().lock_ok_mq_set.is_empty()
    };
    assert!(gets_lock("first").await);
    trio.set_clock_forward(1, 8 * HOUR_MS);
    assert!(!gets_lock("second").await && gets_lock("first").await);
    sleep(A_WHILE).await;
    assert!(!gets_lock("second").await, "nor does the next leader");
    sleep(4 * A_WHILE).await;
    assert!(gets_lock("second").await, "the lock has expired");
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn of_two_replicas_that_start_without_the_third_the_one_with_the_plausible_clock_leads() {
    for wrong_ms in [8 * HOUR_MS, -8 * HOUR_MS] {
        let mut trio = Trio::start(&[]).await;
        trio.client(trio.leader().await).send("TopicA", 0, "first", "").await;
        send_due(&trio.client(0), "later", trio.now_ms() + HOUR_MS).await;
        for number in [2, 0, 1] {
            trio.stop_one(number).await;
        }
        trio.set_clock_forward(1, wrong_ms);
        for number in [1, 0] {
            trio.start_again(number).await;
        }
        until_asked("it leads", async || trio.leads(0).await).await;
        sleep(A_WHILE).await;
        assert!(trio.leads(0).await);
        assert_eq!(delivered(&trio.client(0), 0).await, ["first"]);
        trio.stop().await;
    }
}
