//! Tests of SQL92 subscriptions and of the errors that a poll reports, against the cluster of `support`.

use std::assert_matches;
use std::time::Duration;

use protocol::header::PullMessageRequestHeader;
use protocol::message::MessageFields;
use protocol::{RequestCode, ResponseCode, sys_flag};
use trireme_client::{
    Client, ClientConfig, ClientError, ConsumeOutcome, ConsumerConfig, Message, PopConfig, PopConsumer,
    Producer, PullConsumer, PushConsumer,
};

use crate::support::{
    MockBroker, MockCluster, NEVER, TIMEOUT, body_text, consumer_config, producer_config, wait_until,
};

#[tokio::test]
async fn a_condition_reaches_the_broker_as_sql92_also_a_new_leader() {
    let mut cluster = MockCluster::start(1, &[("T", 1)]);
    let _consumer = PullConsumer::start(&cluster.client(), consumer_config("G").subscribe_sql("T", "a > 1"))
        .await
        .unwrap();
    let broker = cluster.fail_over().await;
    let pulls = || broker.requests::<PullMessageRequestHeader>(RequestCode::LitePullMessage);
    wait_until("it pulls", || !pulls().is_empty()).await;
    let pull = pulls().remove(0);
    assert_eq!(
        (pull.expression_type.as_deref(), pull.subscription.as_deref()),
        (Some("SQL92"), Some("a > 1"))
    );
}

#[tokio::test]
async fn a_consumer_does_not_start_with_a_condition_that_any_broker_refuses() {
    let cluster = MockCluster::start(2, &[("T", 1)]);
    let refusal = ResponseCode::SubscriptionParseFailed;
    cluster.brokers[1].refusals.lock().insert(RequestCode::CheckClientConfig as i32, refusal);
    let client = cluster.client();
    let error =
        PullConsumer::start(&client, consumer_config("G").subscribe_sql("T", "a >")).await.unwrap_err();
    assert_eq!(error.response_code(), Some(refusal));
    PopConsumer::start(&client, PopConfig::new("G", "T").with_sql("a >")).await.unwrap_err();
}

#[tokio::test]
async fn a_refusal_ends_a_poll_and_the_consumer_recovers() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (broker, client) = (&cluster.brokers[0], cluster.client());
    broker.refusals.lock().insert(RequestCode::LitePullMessage as i32, ResponseCode::NoPermission);
    let consumer = PullConsumer::start(&client, consumer_config("G").subscribe("T", "*")).await.unwrap();
    let error = consumer.try_poll(Duration::MAX).await.unwrap_err();
    assert_eq!(error.response_code(), Some(ResponseCode::NoPermission));
    broker.refusals.lock().clear();
    Producer::start(&client, producer_config("PG")).unwrap().send(Message::new("T", "m")).await.unwrap();
    assert_eq!(body_text(&consumer.poll(TIMEOUT).await[0]), "m");
    assert!(consumer.try_poll(Duration::ZERO).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_refused_commit_is_reported_and_the_next_one_stores_the_offset() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (broker, client) = (&cluster.brokers[0], cluster.client());
    Producer::start(&client, producer_config("PG")).unwrap().send(Message::new("T", "m")).await.unwrap();
    let config = ConsumerConfig { auto_commit: false, ..consumer_config("G").subscribe("T", "*") };
    let consumer = PullConsumer::start(&client, config).await.unwrap();
    assert_eq!(consumer.poll(TIMEOUT).await.len(), 1);
    broker.refusals.lock().insert(RequestCode::UpdateConsumerOffset as i32, ResponseCode::NoPermission);
    let error = consumer.try_commit().await.unwrap_err();
    assert_eq!(error.response_code(), Some(trireme_client::ResponseCode::NoPermission));
    broker.refusals.lock().clear();
    consumer.try_commit().await.unwrap();
    assert_eq!(broker.offset("G", "T", 0), Some(1));
}

/// A consumer of T without request timeouts or periodic commits.
async fn waiting_consumer(cluster: &MockCluster) -> PullConsumer {
    let client = ClientConfig { call_timeout: NEVER, ..ClientConfig::new(&cluster.name_server()) };
    let config = ConsumerConfig { persist: NEVER, ..consumer_config("G").subscribe("T", "*") };
    PullConsumer::start(&Client::start(client).unwrap(), config).await.unwrap()
}

fn count(broker: &MockBroker, code: RequestCode) -> usize {
    broker.received.lock().iter().filter(|request| request.request_code() == Some(code)).count()
}

#[tokio::test]
async fn a_consumer_fetches_the_offsets_of_its_new_queues_concurrently() {
    let cluster = MockCluster::start(1, &[("T", 8)]);
    let (broker, code) = (&cluster.brokers[0], RequestCode::QueryConsumerOffset);
    *broker.ignored_code.lock() = Some(code);
    let _consumer = waiting_consumer(&cluster).await;
    wait_until("it has asked for all offsets", || count(broker, code) == 8).await;
}

#[tokio::test]
async fn an_orderly_consumer_that_stops_while_it_takes_queues_leaves_at_most_one_locked() {
    let cluster = MockCluster::start(1, &[("T", 8)]);
    let (broker, code) = (&cluster.brokers[0], RequestCode::QueryConsumerOffset);
    *broker.ignored_code.lock() = Some(code);
    let client =
        Client::start(ClientConfig { call_timeout: NEVER, ..ClientConfig::new(&cluster.name_server()) });
    let listen = |_| async { ConsumeOutcome::Success };
    let consumer =
        PushConsumer::start_orderly(&client.unwrap(), consumer_config("G").subscribe("T", "*"), listen)
            .await
            .unwrap();
    wait_until("it has locked a queue", || count(broker, code) > 0).await;
    consumer.stop().await;
    assert_eq!(count(broker, RequestCode::LockBatchMq), 1);
}

#[tokio::test]
async fn a_commit_sends_the_offsets_of_all_queues_at_once_and_waits_for_the_responses() {
    let cluster = MockCluster::start(1, &[("T", 8)]);
    let (broker, code) = (&cluster.brokers[0], RequestCode::UpdateConsumerOffset);
    for queue_id in 0..8 {
        broker.append(&MessageFields::new("T", queue_id, b"m", broker.address(), broker.address()));
    }
    let consumer = waiting_consumer(&cluster).await;
    for _ in 0..8 {
        assert_eq!(consumer.poll(TIMEOUT).await.len(), 1);
    }
    *broker.ignored_code.lock() = Some(code);
    tokio::select! {
        biased;
        outcome = consumer.try_commit() => panic!("the commit ended without a response: {outcome:?}"),
        () = wait_until("it has sent all offsets", || count(broker, code) == 8) => {}
    }
}

#[tokio::test]
async fn a_message_that_cannot_be_decoded_is_reported_and_not_committed() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let broker = &cluster.brokers[0];
    let fields = MessageFields::new("T", 0, b"not zlib", broker.address(), broker.address());
    broker.append(&MessageFields { sys_flag: sys_flag::COMPRESSED, ..fields });
    let consumer =
        PullConsumer::start(&cluster.client(), consumer_config("G").subscribe("T", "*")).await.unwrap();
    assert_matches!(consumer.try_poll(TIMEOUT).await, Err(ClientError::Message(_)));
    consumer.stop().await;
    assert_eq!(broker.offset("G", "T", 0).unwrap_or_default(), 0);
}

#[tokio::test]
async fn a_missing_topic_and_a_dead_broker_are_errors_when_no_message_came() {
    let mut cluster = MockCluster::start(1, &[("T", 1)]);
    let missing = PullConsumer::start(&cluster.client(), consumer_config("G1").subscribe("Missing", "*"))
        .await
        .unwrap();
    let cut_off =
        PullConsumer::start(&cluster.client(), consumer_config("G2").subscribe("T", "*")).await.unwrap();
    cluster.kill(0).await;
    let failure = async |consumer: &PullConsumer| loop {
        if let Err(error) = consumer.try_poll(Duration::from_millis(10)).await {
            break error;
        }
    };
    let errors =
        tokio::time::timeout(TIMEOUT, async { (failure(&missing).await, failure(&cut_off).await) }).await;
    assert_matches!(errors, Ok((ClientError::NoRoute { .. }, ClientError::Remoting(_))));
}

#[tokio::test]
async fn a_consumer_without_permission_does_not_hide_the_other_groups_of_its_client() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (broker, client) = (&cluster.brokers[0], cluster.client());
    *broker.forbidden_group.lock() = Some("Bad");
    let _bad = PullConsumer::start(&client, consumer_config("Bad").subscribe("T", "*")).await.unwrap();
    let producer = Producer::start(&client, producer_config("PG")).unwrap();
    let good = PullConsumer::start(&client, consumer_config("Good").subscribe("T", "*")).await.unwrap();
    assert!(broker.producer(|group, _| group == "PG").is_some());
    producer.send(Message::new("T", "m")).await.unwrap();
    assert_eq!(body_text(&good.try_poll(TIMEOUT).await.unwrap()[0]), "m");
    producer.stop().await;
    assert!(broker.producer(|group, _| group == "PG").is_none());
}

#[tokio::test]
async fn a_poll_reports_a_refused_heartbeat_until_the_broker_accepts_it() {
    for has_other_member in [false, true] {
        let cluster = MockCluster::start(1, &[("T", 2)]);
        let broker = &cluster.brokers[0];
        let join = async || {
            PullConsumer::start(&cluster.client(), consumer_config("G").subscribe("T", "*")).await.unwrap()
        };
        let _other = if has_other_member { Some(join().await) } else { None };
        *broker.forbidden_group.lock() = Some("G");
        let consumer = join().await;
        for timeout in [TIMEOUT, Duration::ZERO] {
            let error = consumer.try_poll(timeout).await.unwrap_err();
            assert_eq!(error.response_code(), Some(ResponseCode::NoPermission));
        }
        *broker.forbidden_group.lock() = None;
        let recovered = async { while consumer.try_poll(Duration::from_millis(10)).await.is_err() {} };
        tokio::time::timeout(TIMEOUT, recovered).await.unwrap();
    }
}
