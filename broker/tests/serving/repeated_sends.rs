//! A client that gets no answer sends again with the same unique key. A send that the broker knows to be such a retry is stored once.
//! Every other send is stored.

use std::time::Duration;

use bytes::BytesMut;
use net::MemoryNetwork;
use protocol::header::CreateTopicRequestHeader;
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::{RemotingCommand, RequestCode, own_fields};

use crate::simulated::World;
use crate::support::{Client, Sent, send_header, sent, stop, until};
use crate::timers::{delivered, recall, send_due};
use crate::transactions::{COMMIT, ROLLBACK, end};
use crate::trio::{CLIENTS, Trio, host, stored};

/// A send of a message with this key, as RocketMQ's clients repeat it: to another queue, and with the current time.
fn request(key: &str, attempt: i32, more: &str) -> RemotingCommand {
    let mut header = send_header("TopicA", attempt, &format!("UNIQ_KEY\u{1}{key}\u{2}{more}"));
    header.born_timestamp += i64::from(attempt);
    RemotingCommand::request_with(RequestCode::SendMessageV2, &header).with_body(key.to_owned())
}

async fn send(client: &Client, key: &str, attempt: i32) -> Sent {
    answered(&client.call(request(key, attempt, "")).await)
}

/// The retry of a client that makes a new id for each send, and says so.
fn marked(request: RemotingCommand) -> RemotingCommand {
    request.with_ext(own_fields::ID_PER_SEND, "1")
}

async fn retry(client: &Client, key: &str, attempt: i32) -> Sent {
    answered(&client.call(marked(request(key, attempt, ""))).await)
}

pub async fn update_topic(client: &Client, topic: &str, queues: i32, attributes: &str) -> RemotingCommand {
    let header = CreateTopicRequestHeader {
        topic: topic.into(),
        default_topic: "TBW102".into(),
        read_queue_nums: queues,
        write_queue_nums: queues,
        perm: 6,
        topic_filter_type: "SINGLE_TAG".into(),
        attributes: Some(attributes.into()),
        ..CreateTopicRequestHeader::default()
    };
    client.ask(RequestCode::UpdateAndCreateTopic, &header).await
}

pub async fn delete_topic(client: &Client) {
    let request = RemotingCommand::request(RequestCode::DeleteTopicInBroker).with_ext("topic", "TopicA");
    assert_eq!(client.call(request).await.code, 0);
}

pub fn answered(answer: &RemotingCommand) -> Sent {
    assert_eq!(answer.code, 0, "{:?}", answer.remark);
    sent(answer)
}

/// How many messages the queues 0 to 3 have.
pub fn count(trio: &Trio, number: usize) -> u64 {
    (0..4).map(|queue| trio.running(number).broker.parts().store.max_offset("TopicA", queue)).sum()
}

/// Sends these to the leader, which stores them, and loses its power before a client has an answer. Returns the next leader.
async fn lose_answers(trio: &mut Trio, requests: Vec<RemotingCommand>) -> usize {
    let leader = trio.leader().await;
    let (network, before) = (trio.memory().clone(), count(trio, leader));
    let messages = requests.len() as u64;
    let client = trio.client(leader);
    let connection = client.connection().await;
    network.cut_one_way(host(leader), CLIENTS);
    let calls = requests.into_iter().map(|request| connection.call(request, Duration::from_secs(3)));
    let _unanswered: Vec<_> = calls.collect();
    until("all are stored", || count(trio, leader) == before + messages).await;
    cut_power(trio, &network, leader).await
}

pub async fn cut_power(trio: &mut Trio, network: &MemoryNetwork, leader: usize) -> usize {
    network.power_off(host(leader));
    // It goes on in its dark room.
    std::mem::forget(trio.replicas[leader].take());
    trio.leader().await
}

#[tokio::test(start_paused = true)]
async fn a_message_whose_answer_died_with_the_leader_keeps_its_place() {
    let mut trio = Trio::start(&[]).await;
    let first = trio.leader().await;
    send(&trio.client(first), "before", 0).await;
    let next = lose_answers(&mut trio, vec![request("lost", 0, "")]).await;
    let client = trio.client(next);
    let again = retry(&client, "lost", 1).await;
    assert_eq!((again.queue, again.offset, count(&trio, next)), (0, 1, 2));
    assert_eq!(stored(&client).await, ["before", "lost"]);
    // That was answered. What the program sends now is a new message.
    let new = send(&client, "lost", 2).await;
    assert_eq!((new.queue, new.offset, count(&trio, next)), (2, 0, 3));
}

#[tokio::test(start_paused = true)]
async fn an_object_that_a_program_sends_again_and_again_is_stored_each_time() {
    let mut trio = Trio::start(&[]).await;
    let leader = trio.leader().await;
    let client = trio.client(leader);
    for attempt in 0..3 {
        send(&client, "loop", attempt).await;
    }
    // Also from another connection, and when several are in progress.
    let other = trio.client(leader);
    tokio::join!(send(&client, "loop", 3), send(&client, "loop", 3), send(&other, "loop", 3));
    assert_eq!(count(&trio, leader), 6);
    let network = trio.memory().clone();
    let next = cut_power(&mut trio, &network, leader).await;
    send(&trio.client(next), "loop", 0).await;
    assert_eq!(count(&trio, next), 7);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_comes_back_during_its_send_gets_the_place_of_the_first_attempt() {
    let trio = Trio::start(&[]).await;
    let leader = trio.leader().await;
    send(&trio.client(leader), "before", 0).await;
    for (key, comes_back_late) in [("soon", false), ("late", true)] {
        let before = count(&trio, leader);
        let followers = [(leader + 1) % 3, (leader + 2) % 3];
        followers.iter().for_each(|follower| trio.memory().cut(host(leader), host(*follower)));
        let first_client = trio.client(leader);
        let connection = first_client.connection().await;
        let call = connection.call(request(key, 0, ""), Duration::from_secs(3));
        tokio::time::sleep(Duration::from_millis(20)).await;
        connection.close();
        drop(call);
        tokio::time::sleep(Duration::from_millis(5)).await;
        let mend = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            followers.iter().for_each(|follower| trio.memory().mend(host(leader), host(*follower)));
        };
        let client = trio.client(leader);
        let again = if comes_back_late {
            mend.await;
            until("it is stored", || count(&trio, leader) == before + 1).await;
            send(&client, key, 1).await
        } else {
            tokio::join!(send(&client, key, 1), mend).0
        };
        assert_eq!((again.queue, count(&trio, leader)), (0, before + 1), "{key}");
    }
    trio.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_the_disks_stalled_for_longer_than_a_client_waits_keeps_its_place() {
    // A disk that hangs needs threads of its own.
    let trio = Trio::start_here(&[("flushDiskType", "SYNC_FLUSH")]).await;
    let leader = trio.leader().await;
    let client = trio.client(leader);
    send(&client, "before", 0).await;
    let stall = |are_stalled| (0..3).for_each(|number| trio.disk(number).stall_syncs(are_stalled));
    stall(true);
    let first = client.call(request("held up", 0, "")).await;
    let free = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        stall(false);
    };
    let (again, ()) = tokio::join!(client.call(request("held up", 1, "")), free);
    assert_ne!(first.code, 0, "its outcome is not known in time");
    let again = answered(&again);
    assert_eq!((again.queue, again.offset, count(&trio, leader)), (0, 1, 2));
    let new = send(&client, "held up", 2).await;
    assert_eq!((new.queue, count(&trio, leader)), (2, 3));
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn messages_of_all_kinds_keep_their_places() {
    let mut trio = Trio::start(&[]).await;
    let leader = trio.leader().await;
    send(&trio.client(leader), "before", 0).await;
    let batch = |attempt| {
        let mut body = BytesMut::new();
        for key in ["b0", "b1", "b2"] {
            let properties = format!("UNIQ_KEY\u{1}{key}\u{2}");
            let message = BatchMessage { flag: 0, body: key.as_bytes(), properties: &properties };
            encode_batch_message(&message, &mut body).expect("short");
        }
        let header = send_header("TopicA", attempt, "");
        RemotingCommand::request_with(RequestCode::SendBatchMessage, &header).with_body(body.freeze())
    };
    let all = |attempt| {
        [
            request("delayed", attempt, "DELAY\u{1}5\u{2}"),
            request("timed", attempt, "TIMER_DELAY_SEC\u{1}60\u{2}"),
            request("half", attempt, "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}PG\u{2}"),
            batch(attempt),
        ]
    };
    let network = trio.memory().clone();
    let mut firsts = Vec::new();
    for request in all(0) {
        firsts.push(answered(&trio.client(leader).call(request).await));
    }
    // For the next leader it is as if nothing had been answered.
    let next = cut_power(&mut trio, &network, leader).await;
    let client = trio.client(next);
    for (request, first) in all(1).into_iter().zip(firsts) {
        let again = answered(&client.call(marked(request)).await);
        assert_eq!((again.queue, again.offset), (first.queue, first.offset));
        assert_eq!(positions(&again.id), positions(&first.id));
    }
}

/// The physical offsets in the ids, whose other half names the broker.
pub fn positions(ids: &str) -> Vec<&str> {
    ids.split(',').map(|id| &id[16..]).collect()
}

#[tokio::test(start_paused = true)]
async fn a_killed_master_knows_what_it_may_not_have_answered() {
    let mut world = World::new();
    let broker = world.start(&[]).await;
    let first = send(&world.client(), "lost", 0).await;
    world.kill(broker).await;
    let broker = world.start(&[]).await;
    let again = retry(&world.client(), "lost", 1).await;
    assert_eq!((again.queue, again.offset, again.id), (first.queue, first.offset, first.id));
    let new = send(&world.client(), "lost", 2).await;
    assert_eq!(new.queue, 2);
    stop(broker).await;
    // Everything was answered before the stop.
    let broker = world.start(&[]).await;
    assert_eq!(retry(&world.client(), "lost", 3).await.queue, 3);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_killed_leader_that_leads_again_looks_behind_what_it_had_saved() {
    let peers = format!("n0-{}:40911", crate::simulated::MASTER);
    let keys = [
        ("enableDLegerCommitLog", "true"),
        ("dLegerGroup", "broker-a"),
        ("dLegerSelfId", "n0"),
        ("dLegerPeers", peers.as_str()),
        ("mappedFileSizeCommitLog", "6291456"),
    ];
    let mut world = World::new();
    let broker = world.start(&keys).await;
    let first = send(&world.client(), "lost", 0).await;
    // The broker saves every two seconds how far its log is applied.
    tokio::time::sleep(Duration::from_secs(5)).await;
    world.kill(broker).await;
    // The simulated tasks of a log end during the next wait.
    tokio::time::sleep(Duration::from_millis(1)).await;
    let broker = world.start(&keys).await;
    let again = retry(&world.client(), "lost", 1).await;
    assert_eq!((again.queue, again.offset, again.id), (first.queue, first.offset, first.id));
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_broker_may_store_every_attempt() {
    let mut trio = Trio::start(&[("mergeRepeatedSends", "false")]).await;
    let next = lose_answers(&mut trio, vec![request("lost", 0, "")]).await;
    assert_eq!(retry(&trio.client(next), "lost", 1).await.queue, 1);
    assert_eq!(count(&trio, next), 2);
}

#[tokio::test(start_paused = true)]
async fn an_object_that_a_program_sends_before_and_after_a_change_of_leaders_is_stored_twice() {
    let mut trio = Trio::start(&[]).await;
    let first = trio.leader().await;
    send(&trio.client(first), "transferred", 0).await;
    let second = (first + 1) % 3;
    trio.hand_over_to(second).await;
    send(&trio.client(second), "transferred", 0).await;
    send(&trio.client(second), "killed", 0).await;
    let network = trio.memory().clone();
    let client = cut_power(&mut trio, &network, second).await;
    let client = trio.client(client);
    send(&client, "killed", 0).await;
    assert_eq!(stored(&client).await, ["transferred", "transferred", "killed", "killed"]);
}

#[tokio::test(start_paused = true)]
async fn a_send_with_other_properties_is_no_retry() {
    let mut world = World::new();
    let broker = world.start(&[]).await;
    let others = [
        "TAGS\u{1}paid\u{2}",
        "KEYS\u{1}k\u{2}",
        "own\u{1}1\u{2}",
        "DELAY\u{1}1\u{2}",
        "TIMER_DELAY_MS\u{1}500\u{2}",
    ];
    for number in 0..others.len() {
        send(&world.client(), &number.to_string(), 0).await;
    }
    answered(&world.client().call(request("shuffled", 0, "a\u{1}1\u{2}b\u{1}2\u{2}")).await);
    world.kill(broker).await;
    let broker = world.start(&[]).await;
    let client = world.client();
    for (number, more) in others.iter().enumerate() {
        answered(&client.call(marked(request(&number.to_string(), 0, more))).await);
    }
    answered(&client.call(marked(request("shuffled", 0, "b\u{1}2\u{2}a\u{1}1\u{2}"))).await);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(stored(&client).await, ["0", "1", "2", "3", "4", "shuffled", "0", "1", "2", "4", "3"]);
    stop(broker).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_is_stored_when_its_first_copy_can_no_longer_be_delivered() {
    let mut world = World::new();
    let broker = world.start(&[]).await;
    let client = world.client();
    let half = |key| request(key, 0, "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}PG\u{2}");
    let due_ms = world.in_ms(20_000);
    send(&client, "deleted", 0).await;
    let rolled_back = answered(&client.call(half("rolled back")).await);
    let asked_about = answered(&client.call(half("asked about")).await);
    let handle = send_due(&client, "recalled", due_ms).await;
    world.kill(broker).await;
    let broker = world.start(&[]).await;
    let client = world.client();
    assert_eq!((end(&client, &rolled_back, ROLLBACK).await, recall(&client, &handle).await.0), (0, 0));
    delete_topic(&client).await;
    retry(&client, "deleted", 0).await;
    assert_eq!(end(&client, &answered(&client.call(marked(half("rolled back"))).await), COMMIT).await, 0);
    let due = format!("DUE\u{1}{due_ms}\u{2}TIMER_DELIVER_MS\u{1}{due_ms}\u{2}");
    answered(&client.call(marked(request("recalled", 0, &due))).await);
    tokio::time::sleep(Duration::from_secs(21)).await;
    assert_eq!(delivered(&client, 0).await, ["deleted", "rolled back", "recalled"]);
    // The answer to a check may be a rollback that is still on its way.
    assert_ne!(answered(&client.call(marked(half("asked about"))).await).offset, asked_about.offset);
    stop(broker).await;
}
