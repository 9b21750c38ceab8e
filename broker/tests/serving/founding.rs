//! A classic store becomes the first replica of a group. No message, topic or offset is lost, whatever happens in between.

use disk::Disk;
use protocol::body::{Body, LockBatchRequestBody, LockBatchResponseBody, MessageQueue};
use protocol::{RemotingCommand, RequestCode};

use crate::members::voters;
use crate::support::{Client, until};
use crate::trio::Trio;

const MESSAGES: i64 = 20;

/// Sends messages to a topic of a classic broker, and commits a group's offset.
async fn fill(trio: &Trio, from: i64) {
    let classic = trio.start_classic(0).await;
    let client = classic.client();
    for number in from..from + MESSAGES {
        client.send("TopicA", 0, &number.to_string(), "").await;
    }
    client.consume("c1", "Billing", "TopicA", "*").await;
    assert_eq!(client.commit("Billing", "TopicA", 0, from + 7).await, 0);
    classic.stop().await;
}

async fn assert_has(client: &Client, messages: i64, offset: i64) {
    assert_eq!(client.offset("Billing", "TopicA", None).await, (0, Some(offset)));
    let (mut bodies, mut next) = (Vec::new(), 0);
    while (bodies.len() as i64) < messages {
        let pulled = client.pull("G", "TopicA", 0, next).await;
        assert_eq!(pulled.code, 0, "{next}: {}", pulled.remark);
        bodies.extend(pulled.messages.into_iter().map(|message| message.body));
        next = bodies.len() as i64;
    }
    assert_eq!(bodies, (0..messages).map(|number| number.to_string()).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn a_classic_store_keeps_its_messages_topics_and_offsets_whatever_it_is_started_as_before_its_group_is_there()
 {
    let mut trio = Trio::unstarted(&[]);
    fill(&trio, 0).await;
    // Twice as the only running replica, then as a single broker again, which stores more messages.
    for _ in 0..2 {
        trio.start_again(0).await;
        assert!(!trio.leads(0).await);
        trio.stop_one(0).await;
    }
    fill(&trio, MESSAGES).await;
    for number in 0..3 {
        trio.start_again(number).await;
    }
    assert_eq!(trio.leader().await, 0);
    assert_has(&trio.client(0), 2 * MESSAGES, MESSAGES + 7).await;
    // The other replicas copy all of it, so that the first one is not needed any more.
    until("all have the queue and vote", || {
        let has_queue =
            |number| trio.running(number).broker.parts().store.max_offset("TopicA", 0) >= 2 * MESSAGES as u64;
        (0..3).all(has_queue) && voters(&trio, 0) == 3
    })
    .await;
    trio.hand_over_to(1).await;
    trio.stop_one(0).await;
    let leader = trio.leader().await;
    trio.client(leader).send("TopicA", 0, "40", "").await;
    assert_has(&trio.client(leader), 2 * MESSAGES + 1, MESSAGES + 7).await;
    trio.start_again(0).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_keeps_the_locks_of_the_master_that_it_begins_with() {
    let gets_lock = async |client: Client, id: &str| {
        let body = LockBatchRequestBody {
            client_id: id.into(),
            consumer_group: "G".into(),
            mq_set: [MessageQueue::new("TopicA", "broker-a", 0)].into(),
            only_this_broker: false,
        };
        let request = RemotingCommand::request(RequestCode::LockBatchMq).with_body(body.encode());
        let response = client.call(request).await;
        assert_eq!(response.code, 0, "{:?}", response.remark);
        !LockBatchResponseBody::decode(&response.body).expect("a body").lock_ok_mq_set.is_empty()
    };
    let mut trio = Trio::unstarted(&[]);
    let classic = trio.start_classic(0).await;
    classic.client().send("TopicA", 0, "first", "").await;
    assert!(gets_lock(classic.client(), "c1").await);
    classic.stop().await;
    for number in 0..3 {
        trio.start_again(number).await;
    }
    assert!(!gets_lock(trio.client(trio.leader().await), "c2").await);
    until("all vote", || voters(&trio, 0) == 3).await;
    trio.hand_over_to(1).await;
    assert!(!gets_lock(trio.client(1), "c2").await, "the other replicas have the lock too");
    assert!(gets_lock(trio.client(1), "c1").await);
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_directory_of_a_replica_without_a_word_in_it_does_not_cost_a_classic_store_its_messages() {
    let mut trio = Trio::unstarted(&[]);
    fill(&trio, 0).await;
    trio.disk(0).create_dir_all(&trio.root(0).join("raft")).expect("made");
    for number in 0..3 {
        trio.start_again(number).await;
    }
    assert_has(&trio.client(trio.leader().await), MESSAGES, 7).await;
    trio.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_that_joined_an_import_form_no_group_without_the_imported_one() {
    for joined in [&[1, 2][..], &[1], &[2]] {
        let mut trio = Trio::unstarted(&[]);
        fill(&trio, 0).await;
        joined.iter().for_each(|number| join_import(&trio, *number));
        for number in 1..3 {
            trio.start_again(number).await;
        }
        assert_waits_for_import(&trio).await;
        trio.start_again(0).await;
        assert_has(&trio.client(trio.leader().await), MESSAGES, 7).await;
        until("all vote", || voters(&trio, 0) == 3).await;
        // A store that has copied the import is an ordinary member.
        trio.stop_one(0).await;
        trio.stop_one(joined[0]).await;
        trio.start_again(joined[0]).await;
        assert_has(&trio.client(trio.leader().await), MESSAGES, 7).await;
        trio.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_joined_store_waits_while_the_imported_machine_runs_without_its_volume() {
    let mut trio = Trio::unstarted(&[]);
    join_import(&trio, 1);
    for number in 0..3 {
        trio.start_again(number).await;
    }
    assert_waits_for_import(&trio).await;
    trio.stop_one(0).await;
    trio.empty_disk_of(0);
    fill(&trio, 0).await;
    trio.start_again(0).await;
    assert_has(&trio.client(trio.leader().await), MESSAGES, 7).await;
    trio.stop().await;
}

fn join_import(trio: &Trio, number: usize) {
    trio.disk(number).create_dir_all(&trio.root(number)).expect("made");
    disk::replace_file(trio.disk(number), &trio.root(number).join("import.json"), b"{}").expect("written");
}

async fn assert_waits_for_import(trio: &Trio) {
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    for number in 1..3 {
        let status = trio.client(number).call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        let why = String::from_utf8_lossy(&status.body);
        assert!(why.contains("waits for the imported store"), "n{number}: {why}");
    }
}
