//! The bulk read budget throttles only consumers with a backlog. Runs in simulated time.

use std::time::Duration;

use diagnostics::Diagnostics;
use protocol::{RemotingCommand, RequestCode, sys_flag};
use tokio::time::{Instant, sleep};

use crate::pop_support::{POP_ALL, PopParams, acknowledge, parse_popped, pop_header};
use crate::simulated::SimWorld;
use crate::support::{Client, pull_header, stop};
use crate::test_cluster::TestCluster;

const FIXED_RATE: [(&str, &str); 1] = [("raftBulkReadBytesPerSecond", "1000000")];
/// The number of 100 kB messages. All but the last MiB is backlog, which takes just over four seconds at the fixed
/// rate.
const MESSAGES: i64 = 58;

async fn fill(client: &Client) {
    for _ in 0..MESSAGES {
        client.send("TopicA", 0, &"x".repeat(100_000), "").await;
    }
    sleep(Duration::from_secs(2)).await;
}

async fn start_filled(settings: &[(&'static str, &'static str)]) -> (TestCluster, Client) {
    let cluster = TestCluster::start(settings).await;
    cluster.transfer_leader_to(0).await;
    let client = cluster.client(0);
    fill(&client).await;
    (cluster, client)
}

async fn pull_from(client: &Client, group: &str, mut offset: i64) -> Duration {
    let started = Instant::now();
    while offset < MESSAGES {
        let pulled = client.pull(group, "TopicA", 0, offset).await;
        assert!(!pulled.bodies().is_empty());
        offset = pulled.next;
    }
    started.elapsed()
}

async fn slowed_groups(client: &Client) -> Vec<String> {
    let response = client.call(RemotingCommand::request(RequestCode::GetDiagnostics)).await;
    Vec::from_iter(serde_json::from_slice::<Diagnostics>(&response.body).unwrap().slowed_groups)
}

#[tokio::test(start_paused = true)]
async fn a_backlog_is_read_at_the_fixed_rate_while_a_consumer_near_the_end_does_not_wait() {
    let (cluster, client) = start_filled(&FIXED_RATE).await;
    let near_the_end = async {
        sleep(Duration::from_secs(1)).await;
        pull_from(&client, "near", MESSAGES - 10).await
    };
    let (far, near) = tokio::join!(pull_from(&client, "far", 0), near_the_end);
    assert!(far.as_secs() == 4 && near.as_millis() < 100, "{far:?}, {near:?}");
    assert_eq!(slowed_groups(&client).await, ["far"]);
    let turn_off =
        RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body("raftBulkReadBytesPerSecond=-1");
    assert_eq!(client.call(turn_off).await.code, 0);
    assert_eq!(pull_from(&client, "far", 0).await.as_secs(), 0);
    sleep(Duration::from_secs(31)).await;
    assert!(slowed_groups(&client).await.is_empty());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_delayed_pop_gets_each_message_once_with_its_whole_invisible_time() {
    for order in [None, Some("")] {
        let (cluster, client) = start_filled(&FIXED_RATE).await;
        let params = PopParams { attempt_id: order, ..POP_ALL };
        let started = Instant::now();
        let mut next = 0;
        while next < MESSAGES {
            let response =
                client.call_with(RequestCode::PopMessage, &pop_header(cluster.now_ms(), params)).await;
            let popped_ms: i64 = response.ext_fields.get("popTime").expect("messages").parse().unwrap();
            assert!(cluster.runtime(0).unix_ms() - popped_ms < 50);
            for message in parse_popped(&response, params) {
                assert_eq!((message.offset, message.reconsume_times), (next, 0));
                assert_eq!(acknowledge(&client, &message).await, 0);
                next += 1;
            }
        }
        assert_eq!(started.elapsed().as_secs(), 4);
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_takes_its_share_of_the_same_budget() {
    let (cluster, client) = start_filled(&FIXED_RATE).await;
    let backup = async {
        for _ in 0..2 {
            assert_eq!(client.call(RemotingCommand::request(RequestCode::ReserveBulkRead)).await.code, 0);
        }
    };
    assert_eq!(tokio::join!(pull_from(&client, "G", 0), backup).0.as_secs(), 6);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_replay_without_sends_and_one_at_a_classic_broker_are_not_delayed() {
    let (cluster, client) = start_filled(&[]).await;
    assert!(pull_from(&client, "G", 0).await.as_millis() < 200);
    cluster.stop().await;
    let (_world, broker, client) = SimWorld::start_serving(&[
        FIXED_RATE[0],
        ("maxMessageSize", "131072"),
        ("mappedFileSizeCommitLog", "1048576"),
    ])
    .await;
    fill(&client).await;
    assert!(pull_from(&client, "G", 0).await.as_millis() < 200);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_limits_its_bulk_reads_only_while_it_forwards_sends() {
    let (cluster, _) = start_filled(&[]).await;
    let follower = cluster.client(1);
    let read = async || {
        sleep(Duration::from_secs(2)).await;
        let started = Instant::now();
        for _ in 0..16 {
            assert_eq!(follower.call(RemotingCommand::request(RequestCode::ReserveBulkRead)).await.code, 0);
        }
        started.elapsed()
    };
    let send = async {
        for _ in 0..300 {
            follower.send("TopicA", 1, "x", "").await;
            sleep(Duration::from_millis(10)).await;
        }
    };
    // The rate starts low, and rises because sends stay fast.
    let with_sends = tokio::join!(read(), send).0;
    assert!((300..600).contains(&with_sends.as_millis()), "{with_sends:?}");
    let without_sends = read().await;
    assert!(without_sends.as_millis() < 150, "{without_sends:?}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_delayed_response_does_not_outlast_the_leadership() {
    let (cluster, client) = start_filled(&[("raftBulkReadBytesPerSecond", "1000")]).await;
    client.pull("G", "TopicA", 0, 0).await;
    let mut header = pull_header("G", "TopicA", 0, 2);
    header.sys_flag |= sys_flag::pull::SUSPEND;
    header.suspend_timeout_millis = 15_000;
    let started = Instant::now();
    let transfer = async {
        sleep(Duration::from_secs(2)).await;
        cluster.transfer_leader_to(1).await;
    };
    assert_eq!(tokio::join!(client.pull_with(&header), transfer).0.next, 4);
    assert_eq!(started.elapsed().as_secs(), 2);
    cluster.stop().await;
}
