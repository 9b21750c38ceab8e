//! A Raft group under overload: batching and load shedding.

use std::time::Duration;

use futures_util::future::join_all;
use protocol::body::{Body, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::sleep;

use crate::pop_support::{POP_ALL, PopParams, pop_header};
use crate::support::{Client, commit_request, send_request};
use crate::test_cluster::TestCluster;

const TOPIC: &str = "TopicA";
const SECOND: Duration = Duration::from_secs(1);

/// Starts a Raft group, stores one message, and returns a client of the leader.
async fn start() -> (TestCluster, Client) {
    let cluster = TestCluster::start(&[]).await;
    let client = cluster.client(cluster.leader().await);
    client.send(TOPIC, 0, "first", "").await;
    (cluster, client)
}

fn slow_down(cluster: &TestCluster, sync: Duration) {
    (0..3).for_each(|number| cluster.runtime(number).delay_steps(sync));
}

async fn status(client: &Client) -> RaftStatusBody {
    let response = client.call(RemotingCommand::request(RequestCode::RaftStatus)).await;
    RaftStatusBody::decode(&response.body).expect("a status")
}

/// Sends 400 KB messages at this interval without waiting for responses. Returns the response codes.
async fn send_paced(client: &Client, count: u32, interval: Duration) -> Vec<i32> {
    let body = "x".repeat(400_000);
    let send = async |number| {
        sleep(interval * number).await;
        client.call(send_request(TOPIC, 0, &body, "")).await.code
    };
    join_all((0..count).map(send)).await
}

/// Restores the disks' speed, and returns how many messages were stored after the first.
async fn stored_count(cluster: &TestCluster, client: &Client) -> usize {
    slow_down(cluster, Duration::ZERO);
    sleep(5 * SECOND).await;
    client.send(TOPIC, 0, "last", "").await.offset as usize - 1
}

fn count(codes: &[i32], expected: ResponseCode) -> usize {
    codes.iter().filter(|code| expected == **code).count()
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_group_acknowledges_what_it_stores_and_refuses_the_rest() {
    let (cluster, client) = start().await;
    slow_down(&cluster, Duration::from_millis(400));
    let codes = send_paced(&client, 400, Duration::from_millis(20)).await;
    let stored = stored_count(&cluster, &client).await;
    let acknowledged = count(&codes, ResponseCode::Success);
    assert!(stored >= 60 && acknowledged * 10 >= stored * 9, "{acknowledged} of {stored} are acknowledged");
    assert_eq!(stored + count(&codes, ResponseCode::ServiceNotAvailable), codes.len());
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_burst_that_the_disks_take_in_time_is_acknowledged_whole() {
    let (cluster, client) = start().await;
    slow_down(&cluster, Duration::from_millis(100));
    assert_eq!(send_paced(&client, 50, Duration::ZERO).await, [0; 50]);
    slow_down(&cluster, Duration::ZERO);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stall_refuses_the_sends_that_wait_and_keeps_one_way_sends() {
    let (cluster, client) = start().await;
    slow_down(&cluster, 4 * SECOND);
    let one_way = async {
        sleep(SECOND / 2).await;
        client.oneway(send_request(TOPIC, 0, "one way", "")).await;
    };
    let (codes, ()) = tokio::join!(send_paced(&client, 20, Duration::from_millis(20)), one_way);
    let refused = count(&codes, ResponseCode::ServiceNotAvailable);
    assert!(refused > 0, "{codes:?}");
    assert_eq!(stored_count(&cluster, &client).await, codes.len() - refused + 1);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn commits_of_offsets_between_sends_share_their_entries() {
    let (cluster, client) = start().await;
    client.pull("G", TOPIC, 0, 0).await;
    slow_down(&cluster, Duration::from_millis(20));
    let before = status(&client).await.last;
    let requests = (0..500).flat_map(|_| [send_request(TOPIC, 0, "m", ""), commit_request("G", TOPIC, 0, 1)]);
    let responses = join_all(requests.map(|request| client.call(request))).await;
    assert!(responses.iter().all(|response| response.code == 0));
    let entries = status(&client).await.last - before;
    assert!(entries < 50, "{entries} entries");
    slow_down(&cluster, Duration::ZERO);
    assert_eq!(client.query_offset("G", TOPIC, None).await, (0, Some(1)));
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_first_pulls_of_a_group_create_it_once() {
    let (cluster, client) = start().await;
    let grows_by = async |group: &str, pulls| {
        let before = status(&client).await.last_position;
        let pulled = join_all((0..pulls).map(|_| client.pull(group, TOPIC, 0, 0))).await;
        assert!(pulled.iter().all(|pulled| pulled.code == 0));
        status(&client).await.last_position - before
    };
    let single_bytes = grows_by("One", 1).await;
    let many_bytes = grows_by("Many", 50).await;
    assert!(many_bytes < 3 * single_bytes, "{many_bytes} bytes, and {single_bytes} for one pull");
    cluster.stop().await;
}

/// Together, the responses exceed a connection's output buffer limit.
#[tokio::test(start_paused = true)]
async fn one_large_message_reaches_many_groups_through_the_link_of_a_follower() {
    let (cluster, client) = start().await;
    let follower = (cluster.leader().await + 1) % 3;
    let groups = Vec::from_iter((0..40).map(|number| &*format!("Group{number}").leak()));
    for (queue, is_ordered) in [(1, false), (2, true)] {
        let pop = async |group: &'static str| {
            let order = is_ordered.then_some("attempt");
            let params =
                PopParams { group, topic: TOPIC, queue, attempt_id: order, wait: 20 * SECOND, ..POP_ALL };
            cluster
                .client(follower)
                .call_with(RequestCode::PopMessage, &pop_header(cluster.now_ms(), params))
                .await
        };
        let send = async {
            sleep(SECOND).await;
            client.send(TOPIC, queue, &"x".repeat(3 << 20), "").await;
        };
        let (responses, ()) = tokio::join!(join_all(groups.iter().copied().map(pop)), send);
        let complete = responses.iter().filter(|response| response.body.len() > 3 << 20).count();
        assert_eq!(complete, groups.len(), "ordered: {is_ordered}");
    }
    cluster.stop().await;
}
