//! Tests of push and pull consumers, against the cluster of `support`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::{BodyRecorder, MockCluster, TIMEOUT, body_text, consumer_config, wait_until};
use parking_lot::Mutex;
use protocol::body::{
    Body, CMResult, ConsumeMessageDirectlyResult, ConsumerRunningInfo, GetConsumerStatusBody, ResetOffsetBody,
};
use protocol::header::{
    ConsumeMessageDirectlyResultRequestHeader, GetConsumerRunningInfoRequestHeader,
    GetConsumerStatusRequestHeader, ResetOffsetRequestHeader,
};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use trireme_client::{
    Client, ConsumeFromWhere, ConsumeOutcome, ConsumerConfig, Message, MessageModel, MessageQueue, Producer,
    ProducerConfig, PullConsumer, PullStatus, PushConsumer, Which,
};

async fn send(cluster: &MockCluster, bodies: impl IntoIterator<Item = String>) {
    let producer = Producer::start(&cluster.client(), ProducerConfig::new("PG")).unwrap();
    for body in bodies {
        producer.send(Message::new("T", body)).await.unwrap();
    }
}

fn numbered(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|n| format!("{n:04}")).collect()
}

/// A concurrent consumer that records its messages.
async fn start_recording_consumer(
    client: &Client,
    config: ConsumerConfig,
    seen: &BodyRecorder,
) -> PushConsumer {
    let seen = seen.clone();
    PushConsumer::start_concurrent(client, config, move |delivery| {
        seen.record(&delivery);
        async { ConsumeOutcome::Success }
    })
    .await
    .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_message_is_consumed_and_its_offset_sent() {
    let cluster = MockCluster::start(2, &[("T", 4)]);
    send(&cluster, numbered(0..100)).await;
    let (client, seen) = (cluster.client(), BodyRecorder::default());
    let consumer = start_recording_consumer(&client, consumer_config("CG").subscribe("T", "*"), &seen).await;
    wait_until("the old ones are consumed", || seen.count() == 100).await;
    send(&cluster, numbered(100..200)).await;
    wait_until("the new ones are consumed", || seen.count() == 200).await;
    consumer.stop().await;
    assert_eq!(seen.sorted(), numbered(0..200));
    let consumed_offsets =
        cluster.brokers.iter().flat_map(|broker| (0..4).map(|id| broker.offset("CG", "T", id).unwrap()));
    assert_eq!(consumed_offsets.sum::<i64>(), 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_resumes_where_its_group_stopped() {
    let cluster = MockCluster::start(1, &[("T", 4)]);
    send(&cluster, numbered(0..50)).await;
    let first = BodyRecorder::default();
    let consumer =
        start_recording_consumer(&cluster.client(), consumer_config("CG").subscribe("T", "*"), &first).await;
    wait_until("all are consumed", || first.count() == 50).await;
    consumer.stop().await;
    send(&cluster, numbered(50..60)).await;
    let second = BodyRecorder::default();
    let consumer =
        start_recording_consumer(&cluster.client(), consumer_config("CG").subscribe("T", "*"), &second).await;
    wait_until("the rest is consumed", || second.count() == 10).await;
    consumer.stop().await;
    assert_eq!(second.sorted(), numbered(50..60));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_starts_at_the_configured_offset() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    send(&cluster, numbered(0..5)).await;
    let seen = BodyRecorder::default();
    let config =
        ConsumerConfig { from_where: ConsumeFromWhere::ConsumeFromLastOffset, ..consumer_config("CG") };
    let consumer = start_recording_consumer(&cluster.client(), config.subscribe("T", "*"), &seen).await;
    wait_until("the queue is ours", || consumer.queues().iter().any(|queue| queue.topic == "T")).await;
    send(&cluster, numbered(5..8)).await;
    wait_until("the new ones are consumed", || seen.count() == 3).await;
    consumer.stop().await;
    assert_eq!(seen.sorted(), numbered(5..8));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_subscribed_tags_are_consumed_even_when_their_hashes_collide() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let producer = Producer::start(&cluster.client(), ProducerConfig::new("PG")).unwrap();
    // "Aa" and "BB" have the same Java hash.
    for tag in ["Aa", "BB", "C", "Aa", "D"] {
        producer.send(Message::new("T", tag).with_tag(tag)).await.unwrap();
    }
    let seen = BodyRecorder::default();
    let consumer =
        start_recording_consumer(&cluster.client(), consumer_config("CG").subscribe("T", "Aa || D"), &seen)
            .await;
    wait_until("the wanted ones are consumed", || seen.count() == 3).await;
    wait_until("the offset passes what was filtered", || cluster.brokers[0].offset("CG", "T", 0) == Some(5))
        .await;
    consumer.stop().await;
    assert_eq!(seen.sorted(), ["Aa", "Aa", "D"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_are_rebalanced_when_a_member_joins_and_when_it_leaves() {
    let cluster = MockCluster::start(2, &[("T", 4)]);
    let seen = BodyRecorder::default();
    let first =
        start_recording_consumer(&cluster.client(), consumer_config("CG").subscribe("T", "*"), &seen).await;
    let topic_queues = |consumer: &PushConsumer| -> BTreeSet<MessageQueue> {
        consumer.queues().into_iter().filter(|queue| queue.topic == "T").collect()
    };
    wait_until("the first has all", || topic_queues(&first).len() == 8).await;
    let second =
        start_recording_consumer(&cluster.client(), consumer_config("CG").subscribe("T", "*"), &seen).await;
    wait_until("they share", || topic_queues(&first).len() == 4 && topic_queues(&second).len() == 4).await;
    assert!(topic_queues(&first).is_disjoint(&topic_queues(&second)));
    send(&cluster, numbered(0..80)).await;
    wait_until("all are consumed", || seen.count() >= 80).await;
    second.stop().await;
    wait_until("the first has all again", || topic_queues(&first).len() == 8).await;
    send(&cluster, numbered(80..100)).await;
    let distinct = || seen.all().into_iter().collect::<BTreeSet<_>>().len();
    wait_until("all are consumed", || distinct() == 100).await;
    first.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_message_is_retried_under_its_own_topic_until_it_is_dead_lettered() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let tries = Arc::new(Mutex::new(BTreeMap::<String, Vec<i32>>::new()));
    let recorder = tries.clone();
    let config = ConsumerConfig { reconsume_times_max: 3, ..consumer_config("CG") };
    let consumer =
        PushConsumer::start_concurrent(&cluster.client(), config.subscribe("T", "*"), move |delivery| {
            let mut outcome = ConsumeOutcome::Success;
            for message in delivery.iter() {
                assert_eq!(message.topic, "T");
                recorder.lock().entry(body_text(message)).or_default().push(message.reconsume_times);
                if message.body == "bad" || (message.body == "shy" && message.reconsume_times < 2) {
                    outcome = ConsumeOutcome::LATER;
                }
            }
            async move { outcome }
        })
        .await
        .unwrap();
    send(&cluster, ["good", "shy", "bad"].map(str::to_owned)).await;
    wait_until("the bad one is dead", || cluster.brokers[0].records("%DLQ%CG").len() == 1).await;
    wait_until("the retries are consumed", || cluster.brokers[0].offset("CG", "%RETRY%CG", 0) == Some(5))
        .await;
    consumer.stop().await;
    let tries = tries.lock();
    assert_eq!(tries["good"], [0]);
    assert_eq!(tries["shy"], [0, 1, 2]);
    assert_eq!(tries["bad"], [0, 1, 2, 3]);
    assert_eq!(cluster.brokers[0].offset("CG", "T", 0), Some(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_whose_send_back_is_refused_is_sent_as_a_copy() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    cluster.brokers[0].refuses_send_back.store(true, Ordering::SeqCst);
    let times = Arc::new(Mutex::new(Vec::new()));
    let recorder = times.clone();
    let consumer = PushConsumer::start_concurrent(
        &cluster.client(),
        consumer_config("CG").subscribe("T", "*"),
        move |delivery| {
            recorder.lock().push((delivery[0].topic.clone(), delivery[0].reconsume_times));
            let outcome = if delivery[0].reconsume_times == 0 {
                ConsumeOutcome::LATER
            } else {
                ConsumeOutcome::Success
            };
            async move { outcome }
        },
    )
    .await
    .unwrap();
    send(&cluster, ["again".to_owned()]).await;
    wait_until("it came again", || times.lock().len() == 2).await;
    consumer.stop().await;
    assert_eq!(*times.lock(), [("T".to_owned(), 0), ("T".to_owned(), 1)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_orderly_queue_keeps_its_order_across_failures() {
    let cluster = MockCluster::start(1, &[("T", 2)]);
    let producer = Producer::start(&cluster.client(), ProducerConfig::new("PG")).unwrap();
    for n in 0..40 {
        producer.send_ordered(Message::new("T", format!("{n:04}")), |_| n % 2).await.unwrap();
    }
    let (seen, busy) =
        (Arc::new(Mutex::new(BTreeMap::<i32, Vec<String>>::new())), Arc::new(AtomicUsize::new(0)));
    let (recorder, has_failed) = (seen.clone(), Arc::new(AtomicBool::new(false)));
    let consumer = PushConsumer::start_orderly(
        &cluster.client(),
        consumer_config("CG").subscribe("T", "*"),
        move |delivery| {
            let (recorder, has_failed, busy) = (recorder.clone(), has_failed.clone(), busy.clone());
            async move {
                assert!(busy.fetch_add(1, Ordering::SeqCst) < 2, "one call a queue at a time");
                tokio::task::yield_now().await;
                busy.fetch_sub(1, Ordering::SeqCst);
                if delivery[0].body == "0010" && !has_failed.swap(true, Ordering::SeqCst) {
                    return ConsumeOutcome::LATER;
                }
                recorder.lock().entry(delivery[0].queue_id).or_default().push(body_text(&delivery[0]));
                ConsumeOutcome::Success
            }
        },
    )
    .await
    .unwrap();
    wait_until("all are consumed", || seen.lock().values().map(Vec::len).sum::<usize>() == 40).await;
    for (queue, bodies) in &*seen.lock() {
        let expected: Vec<_> =
            (0..40).filter(|n| n % 2 == *queue as usize).map(|n| format!("{n:04}")).collect();
        assert_eq!(*bodies, expected);
    }
    let queue = MessageQueue::new("T", "broker-a", 0);
    assert!(cluster.brokers[0].lock_owner("CG", &queue).is_some());
    consumer.stop().await;
    wait_until("the lock is given back", || cluster.brokers[0].lock_owner("CG", &queue).is_none()).await;
    assert_eq!(cluster.brokers[0].offset("CG", "T", 0), Some(20));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orderly_messages_that_fail_too_often_unblock_their_queue() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    send(&cluster, ["stuck", "free"].map(str::to_owned)).await;
    let seen = BodyRecorder::default();
    let recorder = seen.clone();
    let config = ConsumerConfig { reconsume_times_max: 2, ..consumer_config("CG") };
    let consumer =
        PushConsumer::start_orderly(&cluster.client(), config.subscribe("T", "*"), move |delivery| {
            recorder.record(&delivery);
            let outcome =
                if delivery[0].body == "stuck" { ConsumeOutcome::LATER } else { ConsumeOutcome::Success };
            async move { outcome }
        })
        .await
        .unwrap();
    wait_until("the queue goes on", || seen.all().contains(&"free".to_owned())).await;
    consumer.stop().await;
    assert_eq!(seen.all()[..3], ["stuck", "stuck", "stuck"]);
    assert_eq!(cluster.brokers[0].records("%DLQ%CG").len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcasting_gives_everything_to_everyone_and_keeps_offsets_in_a_file() {
    let cluster = MockCluster::start(1, &[("T", 2)]);
    let directory = tempfile::tempdir().unwrap();
    send(&cluster, numbered(0..20)).await;
    let config = |name: &str| ConsumerConfig {
        model: MessageModel::Broadcasting,
        offset_directory: directory.path().join(name),
        ..consumer_config("CG").subscribe("T", "*")
    };
    let client = |name: &str| {
        let address = cluster.client().routes().name_servers()[0].clone();
        let config = trireme_client::ClientConfig {
            client_id: name.to_owned(),
            ..trireme_client::ClientConfig::new(&address)
        };
        Client::start(config).unwrap()
    };
    let (one, other) = (BodyRecorder::default(), BodyRecorder::default());
    let first = start_recording_consumer(&client("one"), config("one"), &one).await;
    let second = start_recording_consumer(&client("other"), config("other"), &other).await;
    wait_until("both have all", || one.count() == 20 && other.count() == 20).await;
    first.stop().await;
    second.stop().await;
    send(&cluster, numbered(20..25)).await;
    let again = BodyRecorder::default();
    let first = start_recording_consumer(&client("one"), config("one"), &again).await;
    wait_until("the rest is consumed", || again.count() == 5).await;
    first.stop().await;
    assert_eq!(again.sorted(), numbered(20..25));
    assert_eq!(cluster.brokers[0].offset("CG", "T", 0), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_is_not_pulled_while_its_cache_is_full() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    send(&cluster, numbered(0..200)).await;
    let (gate, seen) = (Arc::new(tokio::sync::Semaphore::new(0)), BodyRecorder::default());
    let (permits, recorder) = (gate.clone(), seen.clone());
    let config =
        ConsumerConfig { cached_messages_max: 10, pull_batch: 5, concurrency: 2, ..consumer_config("CG") };
    let client = cluster.client();
    let consumer = PushConsumer::start_concurrent(&client, config.subscribe("T", "*"), move |delivery| {
        let (permits, recorder) = (permits.clone(), recorder.clone());
        async move {
            permits.acquire().await.unwrap().forget();
            recorder.record(&delivery);
            ConsumeOutcome::Success
        }
    })
    .await
    .unwrap();
    let request_header = GetConsumerRunningInfoRequestHeader {
        consumer_group: "CG".into(),
        client_id: client.id().into(),
        jstack_enable: false,
    };
    let queue = MessageQueue::new("T", "broker-a", 0);
    let cached = async || {
        let member = cluster.brokers[0].members.lock()["CG"][client.id()].clone();
        let request = RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &request_header);
        let response = member.call(request, TIMEOUT).await.unwrap();
        ConsumerRunningInfo::decode(&response.body)
            .unwrap()
            .mq_table
            .get(&queue)
            .map_or(0, |info| info.cached_msg_count)
    };
    let filled = async {
        while cached().await < 10 {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, filled).await.unwrap();
    assert!(cached().await <= 10);
    gate.add_permits(1000);
    wait_until("all are consumed", || seen.count() == 200).await;
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumption_continues_after_a_failover() {
    let mut cluster = MockCluster::start(1, &[("T", 2)]);
    send(&cluster, numbered(0..10)).await;
    let seen = BodyRecorder::default();
    let consumer =
        start_recording_consumer(&cluster.client(), consumer_config("CG").subscribe("T", "*"), &seen).await;
    wait_until("the first ones are consumed", || seen.count() == 10).await;
    let store = cluster.brokers[0].store.clone();
    cluster.kill(0).await;
    cluster.add("broker-a", store);
    send(&cluster, numbered(10..20)).await;
    let distinct = || seen.all().into_iter().collect::<BTreeSet<_>>().len();
    wait_until("the rest is consumed", || distinct() == 20).await;
    wait_until("the new broker knows the consumer", || cluster.brokers[1].members.lock().contains_key("CG"))
        .await;
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offset_that_the_broker_has_lost_is_corrected() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    send(&cluster, numbered(0..10)).await;
    cluster.brokers[0].expire("T", 0, 6);
    let seen = BodyRecorder::default();
    let consumer =
        start_recording_consumer(&cluster.client(), consumer_config("CG").subscribe("T", "*"), &seen).await;
    wait_until("what is left is consumed", || seen.count() == 4).await;
    consumer.stop().await;
    assert_eq!(seen.sorted(), numbered(6..10));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tools_can_inspect_a_consumer_and_reset_its_offsets() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    send(&cluster, numbered(0..10)).await;
    let (client, seen) = (cluster.client(), BodyRecorder::default());
    let consumer = start_recording_consumer(&client, consumer_config("CG").subscribe("T", "*"), &seen).await;
    wait_until("all are consumed", || seen.count() == 10).await;
    let queue = MessageQueue::new("T", "broker-a", 0);
    wait_until("the offset follows the listener", || consumer.offset(&queue) == Some(10)).await;
    let member = cluster.brokers[0].members.lock()["CG"][client.id()].clone();

    let header = GetConsumerStatusRequestHeader { topic: "T".into(), group: "CG".into(), client_addr: None };
    let request = RemotingCommand::request_with(RequestCode::GetConsumerStatusFromClient, &header);
    let status = GetConsumerStatusBody::decode(&member.call(request, TIMEOUT).await.unwrap().body).unwrap();
    assert_eq!(status.message_queue_table[&queue], 10);

    let header = ResetOffsetRequestHeader {
        group: "CG".into(),
        topic: "T".into(),
        queue_id: -1,
        offset: None,
        timestamp: 0,
        is_force: true,
    };
    let body = ResetOffsetBody { offset_table: [(queue, 7)].into() };
    let reset = RemotingCommand::request_with(RequestCode::ResetConsumerClientOffset, &header)
        .with_body(body.encode());
    member.oneway(reset).unwrap();
    wait_until("the last ones come again", || seen.count() == 13).await;
    assert_eq!(seen.all()[10..].iter().collect::<BTreeSet<_>>(), numbered(7..10).iter().collect());

    let header = ConsumeMessageDirectlyResultRequestHeader {
        consumer_group: "CG".into(),
        broker_name: Some("broker-a".into()),
        ..ConsumeMessageDirectlyResultRequestHeader::default()
    };
    let record = cluster.brokers[0].store.clone();
    let record = {
        let store = record.lock();
        store.record("T", 0, 3)
    };
    let directly =
        RemotingCommand::request_with(RequestCode::ConsumeMessageDirectly, &header).with_body(record);
    let response = member.call(directly, TIMEOUT).await.unwrap();
    let result = ConsumeMessageDirectlyResult::decode(&response.body).unwrap();
    assert_eq!(result.consume_result, Some(CMResult::CrSuccess));
    assert_eq!(seen.all()[13], "0003");

    let unknown = member.call(RemotingCommand::request(RequestCode::PullMessage), TIMEOUT).await.unwrap();
    assert_eq!(unknown.response_code(), Some(ResponseCode::RequestCodeNotSupported));
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_consumer_shares_its_topic_and_commits_what_was_polled() {
    let cluster = MockCluster::start(1, &[("T", 4)]);
    send(&cluster, numbered(0..50)).await;
    let consumer =
        PullConsumer::start(&cluster.client(), consumer_config("CG").subscribe("T", "*")).await.unwrap();
    let mut bodies = Vec::new();
    while bodies.len() < 50 {
        let messages = consumer.poll(TIMEOUT).await;
        assert!(!messages.is_empty(), "polled in vain after {}", bodies.len());
        bodies.extend(messages.iter().map(body_text));
    }
    assert!(consumer.poll(Duration::from_millis(20)).await.is_empty());
    consumer.stop().await;
    bodies.sort();
    assert_eq!(bodies, numbered(0..50));
    let consumed_offsets: i64 = (0..4).map(|id| cluster.brokers[0].offset("CG", "T", id).unwrap()).sum();
    assert_eq!(consumed_offsets, 50);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_consumer_with_assigned_queues_can_seek_and_commit_manually() {
    let cluster = MockCluster::start(1, &[("T", 2)]);
    let producer = Producer::start(&cluster.client(), ProducerConfig::new("PG")).unwrap();
    for n in 0..10 {
        producer.send_ordered(Message::new("T", format!("{n:04}")), |_| 0).await.unwrap();
    }
    let config = ConsumerConfig { auto_commit: false, ..consumer_config("CG") };
    let consumer = PullConsumer::start(&cluster.client(), config).await.unwrap();
    let queue = MessageQueue::new("T", "broker-a", 0);
    assert!(consumer.seek(&queue, 5).is_err());
    consumer.assign([queue.clone()]).await.unwrap();
    consumer.seek(&queue, 7).unwrap();
    let mut bodies = Vec::new();
    while bodies.last().map(String::as_str) != Some("0009") {
        bodies.extend(consumer.poll(TIMEOUT).await.iter().map(body_text));
    }
    assert!(bodies.ends_with(&numbered(7..10)));
    consumer.commit().await;
    assert_eq!(consumer.consumed(&queue).await.unwrap(), Some(10));
    assert_eq!(consumer.offset(&queue, Which::End).await.unwrap(), 10);
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_pull_reads_any_offset() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    send(&cluster, numbered(0..10)).await;
    let consumer = PullConsumer::start(&cluster.client(), consumer_config("CG")).await.unwrap();
    let queue = MessageQueue::new("T", "broker-a", 0);
    let found = consumer.pull(&queue, 4, 3, None).await.unwrap();
    assert_eq!((found.status, found.next_offset, found.offset_max), (PullStatus::Found, 7, 10));
    assert_eq!(found.messages.iter().map(body_text).collect::<Vec<_>>(), numbered(4..7));
    let none = consumer.pull(&queue, 10, 3, None).await.unwrap();
    assert_eq!((none.status, none.next_offset), (PullStatus::NoNewMessage, 10));
    let moved = consumer.pull(&queue, 99, 3, None).await.unwrap();
    assert_eq!((moved.status, moved.next_offset), (PullStatus::OffsetIllegal, 10));
    consumer.stop().await;
}

/// Whether consumers may read a topic at `broker-a`; producers may always write it.
async fn set_readable(cluster: &MockCluster, client: &Client, topic: &str, is_readable: bool) {
    cluster.namesrv.set_topic(topic, "broker-a", 1, if is_readable { 6 } else { 2 });
    client.routes().refresh(topic).await.unwrap();
}

fn has_topic(consumer: &PushConsumer, topic: &str) -> bool {
    consumer.queues().iter().any(|queue| queue.topic == topic)
}

/// A broadcasting consumer that starts at the end, so that it misses messages if it loses its offset.
fn broadcasting(directory: &tempfile::TempDir) -> ConsumerConfig {
    ConsumerConfig {
        model: MessageModel::Broadcasting,
        from_where: ConsumeFromWhere::ConsumeFromLastOffset,
        offset_directory: directory.path().to_owned(),
        ..consumer_config("CG").subscribe("T", "*").subscribe("U", "*")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broadcasting_member_resumes_a_queue_that_comes_back() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (client, directory, seen) = (cluster.client(), tempfile::tempdir().unwrap(), BodyRecorder::default());
    let consumer = start_recording_consumer(&client, broadcasting(&directory), &seen).await;
    wait_until("the queue is ours", || has_topic(&consumer, "T")).await;
    send(&cluster, numbered(0..5)).await;
    let queue = MessageQueue::new("T", "broker-a", 0);
    wait_until("the first ones are consumed", || consumer.offset(&queue) == Some(5)).await;
    set_readable(&cluster, &client, "T", false).await;
    wait_until("the queue is gone", || !has_topic(&consumer, "T")).await;
    send(&cluster, numbered(5..8)).await;
    set_readable(&cluster, &client, "T", true).await;
    wait_until("the rest is consumed", || seen.count() == 8).await;
    consumer.stop().await;
    assert_eq!(seen.sorted(), numbered(0..8));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broadcasting_member_without_a_name_gets_what_was_sent_while_it_was_away() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (directory, seen) = (tempfile::tempdir().unwrap(), BodyRecorder::default());
    let client = cluster.client();
    let consumer = start_recording_consumer(&client, broadcasting(&directory), &seen).await;
    wait_until("the queue is ours", || has_topic(&consumer, "T")).await;
    send(&cluster, numbered(0..5)).await;
    wait_until("the first ones are consumed", || seen.count() == 5).await;
    consumer.stop().await;
    send(&cluster, numbered(5..8)).await;
    let (next, again) = (cluster.client(), BodyRecorder::default());
    assert_ne!(next.id(), client.id(), "towards brokers each client has its own id");
    let consumer = start_recording_consumer(&next, broadcasting(&directory), &again).await;
    wait_until("the rest is consumed", || again.count() == 3).await;
    consumer.stop().await;
    assert_eq!(again.sorted(), numbered(5..8));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broadcasting_member_keeps_its_initial_offset_before_its_first_message() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (client, directory, seen) = (cluster.client(), tempfile::tempdir().unwrap(), BodyRecorder::default());
    // No offset is learned from a pull, because the broker holds it until the queue is gone.
    let config = ConsumerConfig { hold_max: TIMEOUT, ..broadcasting(&directory) };
    let consumer = start_recording_consumer(&client, config, &seen).await;
    wait_until("the queue is ours", || has_topic(&consumer, "T")).await;
    set_readable(&cluster, &client, "T", false).await;
    wait_until("the queue is gone", || !has_topic(&consumer, "T")).await;
    send(&cluster, numbered(0..3)).await;
    set_readable(&cluster, &client, "T", true).await;
    wait_until("all are consumed", || seen.count() == 3).await;
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_file_of_a_broadcasting_member_keeps_revoked_queues() {
    let cluster = MockCluster::start(1, &[("T", 1), ("U", 1)]);
    let (directory, seen) = (tempfile::tempdir().unwrap(), BodyRecorder::default());
    let named = || {
        let address = cluster.client().routes().name_servers()[0].clone();
        let config = trireme_client::ClientConfig {
            client_id: "one".to_owned(),
            ..trireme_client::ClientConfig::new(&address)
        };
        Client::start(config).unwrap()
    };
    let client = named();
    set_readable(&cluster, &client, "U", false).await;
    let consumer = start_recording_consumer(&client, broadcasting(&directory), &seen).await;
    wait_until("the queue is ours", || has_topic(&consumer, "T")).await;
    send(&cluster, numbered(0..5)).await;
    let offset = |topic: &str| consumer.offset(&MessageQueue::new(topic, "broker-a", 0));
    wait_until("the first ones are consumed", || offset("T") == Some(5)).await;
    set_readable(&cluster, &client, "T", false).await;
    wait_until("the queue is gone", || !has_topic(&consumer, "T")).await;
    // Consume another queue after the first was revoked, so that the file is written again.
    set_readable(&cluster, &client, "U", true).await;
    wait_until("the other queue is ours", || has_topic(&consumer, "U")).await;
    let producer = Producer::start(&cluster.client(), ProducerConfig::new("PG")).unwrap();
    producer.send(Message::new("U", "other")).await.unwrap();
    wait_until("the other queue went on", || offset("U") == Some(1)).await;
    consumer.stop().await;
    send(&cluster, numbered(5..8)).await;
    cluster.namesrv.set_topic("T", "broker-a", 1, 6);
    let again = BodyRecorder::default();
    let consumer = start_recording_consumer(&named(), broadcasting(&directory), &again).await;
    wait_until("the rest is consumed", || again.count() == 3).await;
    consumer.stop().await;
    assert_eq!(again.sorted(), numbered(5..8));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_of_one_client_that_stop_together_all_leave() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (client, seen) = (cluster.client(), BodyRecorder::default());
    let first = start_recording_consumer(&client, consumer_config("CG1").subscribe("T", "*"), &seen).await;
    let second = start_recording_consumer(&client, consumer_config("CG2").subscribe("T", "*"), &seen).await;
    tokio::join!(first.stop(), second.stop());
    wait_until("both groups are left", || {
        let members = cluster.brokers[0].members.lock();
        members.values().all(|members| !members.contains_key(client.id()))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_orderly_queue_is_not_reassigned_while_its_listener_still_runs() {
    let cluster = MockCluster::start(1, &[("T", 1), ("U", 1)]);
    send(&cluster, numbered(0..5)).await;
    let (client, gate, seen) =
        (cluster.client(), Arc::new(tokio::sync::Semaphore::new(0)), BodyRecorder::default());
    let (busy, busy_max) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let (permits, recorder, calls, calls_max) = (gate.clone(), seen.clone(), busy.clone(), busy_max.clone());
    let config = consumer_config("CG").subscribe("T", "*").subscribe("U", "*");
    let consumer = PushConsumer::start_orderly(&client, config, move |delivery| {
        let (permits, recorder, calls, calls_max) =
            (permits.clone(), recorder.clone(), calls.clone(), calls_max.clone());
        async move {
            calls_max.fetch_max(calls.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            permits.acquire().await.unwrap().forget();
            recorder.record(&delivery);
            calls.fetch_sub(1, Ordering::SeqCst);
            ConsumeOutcome::Success
        }
    })
    .await
    .unwrap();
    wait_until("the listener is called", || busy.load(Ordering::SeqCst) == 1).await;
    for topic in ["T", "U"] {
        set_readable(&cluster, &client, topic, false).await;
    }
    wait_until("the queues are gone", || !has_topic(&consumer, "T") && !has_topic(&consumer, "U")).await;
    for topic in ["T", "U"] {
        set_readable(&cluster, &client, topic, true).await;
    }
    // Topics are rebalanced in order, so a consumer that has U has already checked T.
    wait_until("queues are shared again", || has_topic(&consumer, "U")).await;
    assert!(!has_topic(&consumer, "T"), "taken while its listener runs");
    gate.add_permits(1000);
    wait_until("the rest is consumed", || seen.all().contains(&"0004".to_owned())).await;
    assert_eq!(busy_max.load(Ordering::SeqCst), 1);
    let queue = MessageQueue::new("T", "broker-a", 0);
    assert!(cluster.brokers[0].lock_owner("CG", &queue).is_some(), "the lock is ours as long as the queue");
    consumer.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_that_were_lost_in_flight_are_sent_again_by_a_consumer_that_leaves() {
    let cluster = MockCluster::start(1, &[("T", 2)]);
    let broker = &cluster.brokers[0];
    broker.drops_oneway_offsets.store(true, Ordering::SeqCst);
    let producer = Producer::start(&cluster.client(), ProducerConfig::new("PG")).unwrap();
    for n in 0..10 {
        producer.send_ordered(Message::new("T", format!("{n:04}")), |_| n % 2).await.unwrap();
    }
    let consumer = PullConsumer::start(&cluster.client(), consumer_config("CG")).await.unwrap();
    let queue = |id| MessageQueue::new("T", "broker-a", id);
    consumer.assign([queue(0), queue(1)]).await.unwrap();
    let mut polled = 0;
    while polled < 10 {
        polled += consumer.poll(TIMEOUT).await.len();
    }
    assert!(consumer.poll(Duration::ZERO).await.is_empty());
    wait_until("the offsets are lost", || *broker.lost_offsets.lock() == [(0, 5), (1, 5)].into()).await;
    assert_eq!(broker.offset("CG", "T", 0), None);
    consumer.assign([queue(1)]).await.unwrap();
    assert_eq!(broker.offset("CG", "T", 0), Some(5));
    consumer.stop().await;
    assert_eq!(broker.offset("CG", "T", 1), Some(5));
}
