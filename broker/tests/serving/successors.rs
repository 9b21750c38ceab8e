//! Whatever makes a leader step down, the rank chooses the next one.

use std::time::Duration;

use protocol::header::RaftTransferLeaderRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use tokio::time::{Instant, sleep};

use crate::group_retention::fill_disk;
use crate::support::until;
use crate::trio::{Trio, host};

fn term(trio: &Trio, number: usize) -> u64 {
    trio.running(number).broker.parts().raft_log().expect("a replica").status().borrow().term
}

/// A group that replica 0 leads, in which another program has filled the disk of `full`.
async fn with_full_disk(full: usize) -> Trio {
    let trio =
        Trio::start(&[("diskSpaceCleanForciblyRatio", "85"), ("diskSpaceWarningLevelRatio", "90")]).await;
    trio.hand_over_to(0).await;
    trio.client(0).send("TopicA", 0, "first", "").await;
    sleep(Duration::from_secs(2)).await;
    fill_disk(&trio, full, 94);
    until("it notices", || trio.running(full).broker.parts().store.is_disk_full()).await;
    trio
}

async fn transfer(trio: &Trio, to: Option<usize>) -> RemotingCommand {
    let header = RaftTransferLeaderRequestHeader { node: to.map(|to| format!("n{to}").into()) };
    trio.client(0).ask(RequestCode::RaftTransferLeader, &header).await
}

#[tokio::test(start_paused = true)]
async fn a_stop_and_a_command_pass_over_a_full_disk_with_one_election() {
    for (full, healthy) in [(1, 2), (2, 1)] {
        for way in ["stop", "hurried stop", "command"] {
            let mut trio = with_full_disk(full).await;
            let before = term(&trio, healthy);
            match way {
                "stop" => trio.stop_one(0).await,
                "hurried stop" => trio.stop_one_in_a_hurry(0).await,
                _ => assert_eq!(transfer(&trio, None).await.code, 0),
            }
            sleep(Duration::from_secs(3)).await;
            assert_eq!((trio.leader().await, term(&trio, healthy)), (healthy, before + 1), "{way}");
            trio.stop().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_is_refused_if_the_leadership_would_come_back_and_a_stop_is_not() {
    let mut trio = with_full_disk(1).await;
    let before = term(&trio, 0);
    let said = transfer(&trio, Some(1)).await.remark.expect("a reason");
    assert!(said.contains("n1 cannot lead: its disk is full"), "{said}");
    trio.stop_one(2).await;
    let said = transfer(&trio, None).await.remark.expect("a reason");
    assert!(said.contains("n1 cannot lead: its disk is full") && said.contains("n2 cannot lead"), "{said}");
    assert_eq!((trio.leader().await, term(&trio, 0)), (0, before));
    trio.stop_one(0).await;
    assert_eq!(term(&trio, 1), before + 1);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_voter_does_not_delay_a_transfer() {
    for (silent, healthy) in [(1, 2), (2, 1)] {
        let trio = Trio::start(&[]).await;
        trio.hand_over_to(0).await;
        sleep(Duration::from_secs(2)).await;
        trio.memory().cut(host(0), host(silent));
        let began = Instant::now();
        assert_eq!(transfer(&trio, None).await.code, 0);
        assert_eq!(trio.leader().await, healthy);
        assert!(began.elapsed() < Duration::from_millis(150), "{:?}", began.elapsed());
        trio.memory().mend(host(0), host(silent));
        trio.stop().await;
    }
}
