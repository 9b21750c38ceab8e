//! A Raft group with replicas in different zones. Runs in simulated time.

use std::time::Duration;

use futures_util::future::join_all;
use net::LinkDelay;
use tokio::time::{Instant, sleep};

use crate::test_cluster::{TestCluster, host};

const ONE_WAY_DELAY: Duration = Duration::from_millis(15);

#[tokio::test(start_paused = true)]
async fn a_send_takes_one_round_trip_alongside_other_sends() {
    let cluster = TestCluster::start(&[]).await;
    cluster.transfer_leader_to(0).await;
    for (from, to) in [(0, 1), (1, 0), (0, 2), (2, 0)] {
        cluster.memory_network().set_link_delay_between(
            host(from),
            host(to),
            Some(LinkDelay { delay_min: ONE_WAY_DELAY, delay_max: ONE_WAY_DELAY }),
        );
    }
    let client = cluster.client(0);
    client.send("TopicA", 0, "creates the topic", "").await;
    sleep(Duration::from_secs(2)).await;
    let send_at = async |ms: u64| {
        sleep(Duration::from_millis(ms)).await;
        let started = Instant::now();
        client.send("TopicA", 0, "x", "").await;
        started.elapsed()
    };
    let alone = send_at(0).await;
    let bursts =
        (0..200).map(|number| number / 20 * 100 + if number % 20 < 15 { 0 } else { number % 20 - 12 });
    let slowest = join_all(bursts.map(send_at)).await.into_iter().max().unwrap();
    assert!(alone >= ONE_WAY_DELAY * 2 && slowest < alone * 13 / 10, "{slowest:?}, and {alone:?} alone");
    cluster.stop().await;
}
