//! More requests than a Raft group can serve one by one, or at all.

use std::time::Duration;

use futures_util::future::join_all;
use protocol::body::{Body, RaftStatusBody};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use tokio::time::sleep;

use crate::popping::{ANY, Ask, request};
use crate::support::{Client, commit_request, send_request};
use crate::trio::Trio;

const TOPIC: &str = "TopicA";
const SECOND: Duration = Duration::from_secs(1);

/// A group whose topic has one message, and a client of its leader.
async fn start() -> (Trio, Client) {
    let trio = Trio::start(&[]).await;
    let client = trio.client(trio.leader().await);
    client.send(TOPIC, 0, "first", "").await;
    (trio, client)
}

fn slow_down(trio: &Trio, sync: Duration) {
    (0..3).for_each(|number| trio.runtime(number).delay_steps(sync));
}

async fn status(client: &Client) -> RaftStatusBody {
    let answer = client.call(RemotingCommand::request(RequestCode::RaftStatus)).await;
    RaftStatusBody::decode(&answer.body).expect("a status")
}

/// Sends messages of 400 KB without waiting for their responses, and returns the codes of these.
async fn offer(client: &Client, count: u32, apart: Duration) -> Vec<i32> {
    let body = "x".repeat(400_000);
    let send = async |number| {
        sleep(apart * number).await;
        client.call(send_request(TOPIC, 0, &body, "")).await.code
    };
    join_all((0..count).map(send)).await
}

/// Heals the disks, and returns how many messages the group has stored after its first one.
async fn stored(trio: &Trio, client: &Client) -> usize {
    slow_down(trio, Duration::ZERO);
    sleep(5 * SECOND).await;
    client.send(TOPIC, 0, "last", "").await.offset as usize - 1
}

fn count(codes: &[i32], wanted: ResponseCode) -> usize {
    codes.iter().filter(|code| wanted == **code).count()
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_group_acknowledges_what_it_stores_and_refuses_the_rest() {
    let (trio, client) = start().await;
    slow_down(&trio, Duration::from_millis(400));
    let codes = offer(&client, 400, Duration::from_millis(20)).await;
    let stored = stored(&trio, &client).await;
    let acknowledged = count(&codes, ResponseCode::Success);
    assert!(stored >= 60 && acknowledged * 10 >= stored * 9, "{acknowledged} of {stored} are acknowledged");
    assert_eq!(stored + count(&codes, ResponseCode::ServiceNotAvailable), codes.len());
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_burst_that_the_disks_take_in_time_is_acknowledged_whole() {
    let (trio, client) = start().await;
    slow_down(&trio, Duration::from_millis(100));
    assert_eq!(offer(&client, 50, Duration::ZERO).await, [0; 50]);
    slow_down(&trio, Duration::ZERO);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_stall_refuses_the_sends_that_wait_and_keeps_one_way_sends() {
    let (trio, client) = start().await;
    slow_down(&trio, 4 * SECOND);
    let one_way = async {
        sleep(SECOND / 2).await;
        client.oneway(send_request(TOPIC, 0, "one way", "")).await;
    };
    let (codes, ()) = tokio::join!(offer(&client, 20, Duration::from_millis(20)), one_way);
    let refused = count(&codes, ResponseCode::ServiceNotAvailable);
    assert!(refused > 0, "{codes:?}");
    assert_eq!(stored(&trio, &client).await, codes.len() - refused + 1);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn commits_of_offsets_between_sends_share_their_entries() {
    let (trio, client) = start().await;
    client.pull("G", TOPIC, 0, 0).await;
    slow_down(&trio, Duration::from_millis(20));
    let before = status(&client).await.last;
    let requests = (0..500).flat_map(|_| [send_request(TOPIC, 0, "m", ""), commit_request("G", TOPIC, 0, 1)]);
    let answers = join_all(requests.map(|request| client.call(request))).await;
    assert!(answers.iter().all(|answer| answer.code == 0));
    let entries = status(&client).await.last - before;
    assert!(entries < 50, "{entries} entries");
    slow_down(&trio, Duration::ZERO);
    assert_eq!(client.offset("G", TOPIC, None).await, (0, Some(1)));
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn the_first_pulls_of_a_group_create_it_once() {
    let (trio, client) = start().await;
    let grows_by = async |group: &str, pulls| {
        let before = status(&client).await.last_position;
        let pulled = join_all((0..pulls).map(|_| client.pull(group, TOPIC, 0, 0))).await;
        assert!(pulled.iter().all(|pulled| pulled.code == 0));
        status(&client).await.last_position - before
    };
    let for_one = grows_by("One", 1).await;
    let for_many = grows_by("Many", 50).await;
    assert!(for_many < 3 * for_one, "{for_many} bytes, and {for_one} for one pull");
    trio.stop().await;
}

/// Together the responses exceed what may wait in a connection.
#[tokio::test(start_paused = true)]
async fn one_large_message_reaches_many_groups_through_the_link_of_a_follower() {
    let (trio, client) = start().await;
    let follower = (trio.leader().await + 1) % 3;
    let groups = Vec::from_iter((0..40).map(|number| &*format!("Group{number}").leak()));
    for (queue, is_ordered) in [(1, false), (2, true)] {
        let pop = async |group: &'static str| {
            let order = is_ordered.then_some("attempt");
            let ask = Ask { group, topic: TOPIC, queue, order, wait: 20 * SECOND, ..ANY };
            trio.client(follower).ask(RequestCode::PopMessage, &request(trio.now_ms(), ask)).await
        };
        let send = async {
            sleep(SECOND).await;
            client.send(TOPIC, queue, &"x".repeat(3 << 20), "").await;
        };
        let (answers, ()) = tokio::join!(join_all(groups.iter().copied().map(pop)), send);
        let whole = answers.iter().filter(|answer| answer.body.len() > 3 << 20).count();
        assert_eq!(whole, groups.len(), "ordered: {is_ordered}");
    }
    trio.stop().await;
}
