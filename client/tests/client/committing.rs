//! What a pull consumer commits, and what is redelivered, against the mock cluster.

use std::ops::Range;
use std::time::Duration;

use protocol::header::PullMessageRequestHeader;
use trireme_client::{
    ConsumeFromWhere, ConsumerConfig, Message, MessageModel, MessageQueue, Network, Producer, PullConsumer,
    RequestCode,
};

use crate::support::{
    MockCluster, NEVER, TIMEOUT, child_client, child_command, consumer_config, producer_config, wait_until,
};

/// A cluster whose topic T has one queue with so many messages.
async fn cluster_with(messages: usize) -> MockCluster {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    send(&cluster, messages).await;
    cluster
}

async fn send(cluster: &MockCluster, messages: usize) {
    let producer = Producer::start(&cluster.client(), producer_config("PG")).unwrap();
    for _ in 0..messages {
        producer.send(Message::new("T", "m")).await.unwrap();
    }
}

fn batches_of_four() -> ConsumerConfig {
    ConsumerConfig { pull_batch: 4, ..consumer_config("G").subscribe("T", "*") }
}

async fn start(cluster: &MockCluster, config: ConsumerConfig) -> PullConsumer {
    PullConsumer::start(&cluster.client(), config).await.unwrap()
}

async fn expect_batch(consumer: &PullConsumer, offsets: Range<u64>) {
    let batch = consumer.try_poll(TIMEOUT).await.unwrap();
    assert_eq!(Vec::from_iter(batch.iter().map(|message| message.queue_offset)), Vec::from_iter(offsets));
}

fn committed(cluster: &MockCluster) -> Option<i64> {
    cluster.brokers[0].offset("G", "T", 0)
}

fn queue() -> MessageQueue {
    MessageQueue::new("T", "broker-a", 0)
}

#[tokio::test]
async fn a_batch_comes_again_after_its_consumer_was_killed() {
    if let Some(client) = child_client() {
        let consumer = PullConsumer::start(&client, batches_of_four()).await.unwrap();
        expect_batch(&consumer, 0..4).await;
        expect_batch(&consumer, 4..8).await;
        std::fs::write("polled", "").unwrap();
        return std::future::pending().await;
    }
    let (cluster, directory) = (cluster_with(8).await, tempfile::tempdir().unwrap());
    let mut child = child_command(
        "committing::a_batch_comes_again_after_its_consumer_was_killed",
        &cluster.name_server(),
    );
    let mut child = child.current_dir(&directory).spawn().unwrap();
    wait_until("it has the second batch", || directory.path().join("polled").exists()).await;
    wait_until("it has committed", || committed(&cluster) >= Some(4)).await;
    child.kill().await.unwrap();
    // Remove the killed member now, without waiting for the broker to notice its closed connection.
    cluster.brokers[0].members.lock().clear();
    expect_batch(&start(&cluster, batches_of_four()).await, 4..8).await;
}

#[tokio::test]
async fn a_stop_commits_the_last_batch_only_after_a_commit() {
    for auto_commit in [true, false] {
        let cluster = cluster_with(8).await;
        let config = || ConsumerConfig { auto_commit, ..batches_of_four() };
        let consumer = start(&cluster, config()).await;
        expect_batch(&consumer, 0..4).await;
        expect_batch(&consumer, 4..8).await;
        consumer.stop().await;
        assert_eq!(committed(&cluster), auto_commit.then_some(4));

        let consumer = start(&cluster, config()).await;
        let first = if auto_commit { 4 } else { 0 };
        expect_batch(&consumer, first..first + 4).await;
        consumer.try_commit().await.unwrap();
        consumer.stop().await;
        assert_eq!(committed(&cluster), Some(first as i64 + 4));
    }
}

#[tokio::test]
async fn a_new_group_that_starts_at_the_end_gets_its_first_batch_again() {
    let cluster = cluster_with(3).await;
    let config = || ConsumerConfig {
        from_where: ConsumeFromWhere::ConsumeFromLastOffset,
        hold_max: TIMEOUT / 2,
        ..batches_of_four()
    };
    let consumer = start(&cluster, config()).await;
    wait_until("it has the queue", || !consumer.assignment().is_empty()).await;
    send(&cluster, 1).await;
    expect_batch(&consumer, 3..4).await;
    consumer.stop().await;
    expect_batch(&start(&cluster, config()).await, 3..4).await;
}

#[tokio::test]
async fn a_queue_that_leaves_in_the_middle_of_a_batch_is_not_committed_later() {
    let cluster = cluster_with(8).await;
    let consumer = start(&cluster, ConsumerConfig { subscriptions: Vec::new(), ..batches_of_four() }).await;
    consumer.assign([queue()]).await.unwrap();
    expect_batch(&consumer, 0..4).await;
    expect_batch(&consumer, 4..8).await;
    consumer.assign([]).await.unwrap();
    assert!(consumer.poll(Duration::ZERO).await.is_empty());
    consumer.try_commit().await.unwrap();
    assert_eq!(committed(&cluster), Some(4));
    consumer.assign([queue()]).await.unwrap();
    expect_batch(&consumer, 4..8).await;
}

#[tokio::test]
async fn the_poll_after_a_seek_does_not_commit_the_batch_before_it() {
    let cluster = cluster_with(4).await;
    let consumer = start(&cluster, batches_of_four()).await;
    expect_batch(&consumer, 0..4).await;
    consumer.seek(&queue(), 2).unwrap();
    expect_batch(&consumer, 2..4).await;
    consumer.stop().await;
    assert_eq!(committed(&cluster), Some(2));
}

#[tokio::test]
async fn a_consumer_that_never_polls_leaves_the_offset_that_the_application_has_set() {
    let cluster = cluster_with(8).await;
    let consumer = start(&cluster, ConsumerConfig { persist: NEVER, ..batches_of_four() }).await;
    let pulls = || cluster.brokers[0].requests::<PullMessageRequestHeader>(RequestCode::LitePullMessage);
    wait_until("it has fetched messages", || pulls().len() > 1).await;
    let pulled = consumer.pull(&queue(), 0, 6, None).await.unwrap();
    consumer.set_consumed(&queue(), pulled.next_offset).await.unwrap();
    consumer.stop().await;
    assert_eq!(committed(&cluster), Some(6));
}

fn broadcasting() -> ConsumerConfig {
    ConsumerConfig {
        model: MessageModel::Broadcasting,
        persist: NEVER,
        ..ConsumerConfig::new("G").subscribe("T", "*")
    }
}

#[tokio::test]
async fn a_broadcasting_consumer_skips_nothing_in_any_working_directory() {
    if let Some(client) = child_client() {
        let consumer = PullConsumer::start(&client, broadcasting()).await.unwrap();
        let batch = consumer.try_poll(TIMEOUT).await.unwrap();
        std::fs::write("first", batch[0].queue_offset.to_string()).unwrap();
        return consumer.try_commit().await.unwrap();
    }
    let cluster = cluster_with(3).await;
    let [home, a, b, c] = [(); 4].map(|()| tempfile::tempdir().unwrap());
    // A client of 0.10.0 has left this file.
    let folder = a.path().join(format!(".rocketmq_offsets/{}@DEFAULT/G", Network::Tcp.local_ip()));
    std::fs::create_dir_all(&folder).unwrap();
    let offsets = r#"{"offsetTable":{{"brokerName":"broker-a","queueId":0,"topic":"T"}:3}}"#;
    std::fs::write(folder.join("offsets.json"), offsets).unwrap();
    // One consumer moves twice. Then each directory acts as a separate process.
    for (directory, first) in [(&a, "3"), (&b, "4"), (&c, "5"), (&a, "4"), (&b, "5"), (&c, "6")] {
        send(&cluster, 1).await;
        let test = "committing::a_broadcasting_consumer_skips_nothing_in_any_working_directory";
        let mut child = child_command(test, &cluster.name_server());
        assert!(child.env("HOME", home.path()).current_dir(directory).status().await.unwrap().success());
        assert_eq!(std::fs::read_to_string(directory.path().join("first")).unwrap(), first);
    }
}

#[tokio::test]
async fn a_broadcasting_consumer_saves_its_initial_offset_at_once() {
    let (cluster, directory) = (cluster_with(3).await, tempfile::tempdir().unwrap());
    let client = trireme_client::ClientConfig {
        client_id: "c".into(),
        ..trireme_client::ClientConfig::new(&cluster.name_server())
    };
    let config = ConsumerConfig { offset_directory: directory.path().into(), ..broadcasting() };
    let _consumer =
        PullConsumer::start(&trireme_client::Client::start(client).unwrap(), config).await.unwrap();
    let saved = || std::fs::read_to_string(directory.path().join("c/G/offsets.json"));
    wait_until("it has saved the offset", || saved().is_ok_and(|text| text.ends_with(":3}}"))).await;
}
