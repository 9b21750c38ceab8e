//! Messages as a `Stream`, against the cluster of `support`.

use protocol::{RequestCode, ResponseCode};
use trireme_client::{Error, Message, PopConfig, PopConsumer, Producer, PullConsumer, StreamExt};

use crate::support::{MockCluster, TIMEOUT, body_text, consumer_config, producer_config};

async fn cluster_with_abc() -> MockCluster {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let producer = Producer::start(&cluster.client(), producer_config("PG")).unwrap();
    for body in ["a", "b", "c"] {
        producer.send(Message::new("T", body)).await.unwrap();
    }
    cluster
}

#[tokio::test]
async fn the_stream_of_a_pull_consumer_commits_only_the_messages_before_its_last() {
    let cluster = cluster_with_abc().await;
    let consumer =
        PullConsumer::start(&cluster.client(), consumer_config("G").subscribe("T", "*")).await.unwrap();
    assert_eq!(body_text(&consumer.stream().next().await.unwrap().unwrap()), "a");
    consumer.try_commit().await.unwrap();
    assert_eq!(cluster.brokers[0].offset("G", "T", 0), Some(1));
    let rest: Vec<_> = consumer.stream().take(2).map(|message| body_text(&message.unwrap())).collect().await;
    assert_eq!(rest, ["b", "c"]);
    consumer.stop().await;
    assert_eq!(cluster.brokers[0].offset("G", "T", 0), Some(2));
}

#[tokio::test]
async fn the_stream_of_a_pop_consumer_continues_after_an_error() {
    let cluster = cluster_with_abc().await;
    let broker = &cluster.brokers[0];
    broker.refusals.lock().insert(RequestCode::PopMessage as i32, ResponseCode::NoPermission);
    let mut consumer = PopConsumer::start(&cluster.client(), PopConfig::new("G", "T")).await.unwrap();
    let mut messages = consumer.stream();
    let error: Error = messages.next().await.unwrap().unwrap_err();
    assert!(!error.is_retryable(), "{error}");
    broker.refusals.lock().clear();
    for body in ["a", "b", "c"] {
        let message = messages.next().await.unwrap().unwrap();
        assert_eq!(body_text(&message), body);
        message.ack().await.unwrap();
    }
}

#[tokio::test]
async fn a_stream_ends_when_its_client_stops() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let client = cluster.client();
    let pulling = PullConsumer::start(&client, consumer_config("G").subscribe("T", "*")).await.unwrap();
    let mut popping = PopConsumer::start(&client, PopConfig::new("P", "T")).await.unwrap();
    let counts = async { tokio::join!(pulling.stream().count(), popping.stream().count(), client.stop()) };
    tokio::time::timeout(TIMEOUT, counts).await.unwrap();
}
