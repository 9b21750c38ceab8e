//! `docs/design/retention.md#overload`

use std::time::Duration;

use futures_util::future::join_all;
use protocol::ResponseCode;

use crate::fixture::*;

everywhere!(
    a_stall_of_two_seconds_refuses_no_send in pair_pop,
    a_send_that_waits_too_long_is_refused_and_not_stored in raft_grpc,
);

/// Three times what a broker has in flight at first.
const SENDS: u64 = 48;
const BYTES: usize = 256 << 10;

/// Sends all messages at once, while the disks stall for `stall`. Returns the response codes.
async fn send_during_stall(cluster: &TestCluster, stall: Duration) -> Vec<Option<i32>> {
    let delay =
        |delay| cluster.machines(BROKER_A).iter().for_each(|machine| machine.runtime().delay_steps(delay));
    delay(stall);
    let recover = async {
        tokio::time::sleep(stall).await;
        delay(Duration::ZERO);
    };
    tokio::join!(biased; recover, join_all((0..SENDS).map(|_| cluster.send_filler(BROKER_A, BYTES)))).1
}

fn stored(cluster: &TestCluster) -> u64 {
    cluster
        .leader(BROKER_A)
        .and_then(|leader| leader.broker())
        .expect("a leader")
        .store
        .max_offset("Elsewhere", 0)
}

async fn a_stall_of_two_seconds_refuses_no_send(cell: MatrixCell) {
    let cluster = cell.start().await;
    let codes = send_during_stall(&cluster, Duration::from_secs(2)).await;
    assert!(codes.iter().all(|code| *code == Some(0)), "{codes:?}");
}

async fn a_send_that_waits_too_long_is_refused_and_not_stored(cell: MatrixCell) {
    let cluster = cell.start().await;
    let before = stored(&cluster);
    let codes = send_during_stall(&cluster, Duration::from_secs(4)).await;
    let refused =
        codes.iter().filter(|code| **code == Some(ResponseCode::ServiceNotAvailable as i32)).count() as u64;
    assert!(refused >= SENDS / 2, "{codes:?}");
    sleep_secs(10).await;
    assert!(stored(&cluster) - before <= SENDS - refused, "{codes:?}");
    cluster.send("later").await;
}
