//! Bootstrapping a Raft group from a classic store. No message, topic or offset is lost, whatever happens during the
//! bootstrap.

use disk::Disk;
use protocol::body::{Body, LockBatchRequestBody, LockBatchResponseBody, MessageQueue};
use protocol::{RemotingCommand, RequestCode};

use crate::members::voter_count;
use crate::support::{Client, wait_until};
use crate::test_cluster::TestCluster;

const MESSAGES: i64 = 20;

/// Sends messages to a topic of a classic broker, and commits a group's offset.
async fn fill(cluster: &TestCluster, from: i64) {
    let classic = cluster.start_classic(0).await;
    let client = classic.client();
    for number in from..from + MESSAGES {
        client.send("TopicA", 0, &number.to_string(), "").await;
    }
    client.register_consumer("c1", "Billing", "TopicA", "*").await;
    assert_eq!(client.commit("Billing", "TopicA", 0, from + 7).await, 0);
    classic.stop().await;
}

async fn assert_messages_and_offset(client: &Client, messages: i64, offset: i64) {
    assert_eq!(client.query_offset("Billing", "TopicA", None).await, (0, Some(offset)));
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
    let mut cluster = TestCluster::unstarted(&[]);
    fill(&cluster, 0).await;
    // Start twice as the only running replica, then as a classic broker that stores more messages.
    for _ in 0..2 {
        cluster.start_replica(0).await;
        assert!(!cluster.is_leader(0).await);
        cluster.stop_replica(0).await;
    }
    fill(&cluster, MESSAGES).await;
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    assert_eq!(cluster.leader().await, 0);
    assert_messages_and_offset(&cluster.client(0), 2 * MESSAGES, MESSAGES + 7).await;
    // Once the other replicas have copied everything, the first one can stop.
    wait_until("all have the queue and vote", || {
        let has_queue = |number| {
            cluster.replica(number).broker.parts().store.max_offset("TopicA", 0) >= 2 * MESSAGES as u64
        };
        (0..3).all(has_queue) && voter_count(&cluster, 0) == 3
    })
    .await;
    cluster.transfer_leader_to(1).await;
    cluster.stop_replica(0).await;
    let leader = cluster.leader().await;
    cluster.client(leader).send("TopicA", 0, "40", "").await;
    assert_messages_and_offset(&cluster.client(leader), 2 * MESSAGES + 1, MESSAGES + 7).await;
    cluster.start_replica(0).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_keeps_the_locks_of_the_master_that_it_is_bootstrapped_from() {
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
    let mut cluster = TestCluster::unstarted(&[]);
    let classic = cluster.start_classic(0).await;
    classic.client().send("TopicA", 0, "first", "").await;
    assert!(gets_lock(classic.client(), "c1").await);
    classic.stop().await;
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    assert!(!gets_lock(cluster.client(cluster.leader().await), "c2").await);
    wait_until("all vote", || voter_count(&cluster, 0) == 3).await;
    cluster.transfer_leader_to(1).await;
    assert!(!gets_lock(cluster.client(1), "c2").await, "the other replicas have the lock too");
    assert!(gets_lock(cluster.client(1), "c1").await);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn an_empty_raft_directory_does_not_cost_a_classic_store_its_messages() {
    let mut cluster = TestCluster::unstarted(&[]);
    fill(&cluster, 0).await;
    cluster.disk(0).create_dir_all(&cluster.root(0).join("raft")).expect("made");
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    assert_messages_and_offset(&cluster.client(cluster.leader().await), MESSAGES, 7).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn replicas_that_joined_an_import_form_no_group_without_the_imported_one() {
    for joined in [&[1, 2][..], &[1], &[2]] {
        let mut cluster = TestCluster::unstarted(&[]);
        fill(&cluster, 0).await;
        joined.iter().for_each(|number| join_import(&cluster, *number));
        for number in 1..3 {
            cluster.start_replica(number).await;
        }
        assert_waits_for_import(&cluster).await;
        cluster.start_replica(0).await;
        assert_messages_and_offset(&cluster.client(cluster.leader().await), MESSAGES, 7).await;
        wait_until("all vote", || voter_count(&cluster, 0) == 3).await;
        // A store that has copied the import is an ordinary member.
        cluster.stop_replica(0).await;
        cluster.stop_replica(joined[0]).await;
        cluster.start_replica(joined[0]).await;
        assert_messages_and_offset(&cluster.client(cluster.leader().await), MESSAGES, 7).await;
        cluster.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_joined_store_waits_while_the_imported_machine_runs_without_its_volume() {
    let mut cluster = TestCluster::unstarted(&[]);
    join_import(&cluster, 1);
    for number in 0..3 {
        cluster.start_replica(number).await;
    }
    assert_waits_for_import(&cluster).await;
    cluster.stop_replica(0).await;
    cluster.wipe_disk(0);
    fill(&cluster, 0).await;
    cluster.start_replica(0).await;
    assert_messages_and_offset(&cluster.client(cluster.leader().await), MESSAGES, 7).await;
    cluster.stop().await;
}

fn join_import(cluster: &TestCluster, number: usize) {
    cluster.disk(number).create_dir_all(&cluster.root(number)).expect("made");
    disk::replace_file(cluster.disk(number), &cluster.root(number).join("import.json"), b"{}")
        .expect("written");
}

async fn assert_waits_for_import(cluster: &TestCluster) {
    tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    for number in 1..3 {
        let status = cluster.client(number).call(RemotingCommand::request(RequestCode::RaftStatus)).await;
        let why = String::from_utf8_lossy(&status.body);
        assert!(why.contains("waits for the imported store"), "n{number}: {why}");
    }
}
