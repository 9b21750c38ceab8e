//! Listeners that return a `Result`, and dead letters, against the cluster of `support`.

use std::sync::atomic::Ordering;

use trireme_client::{
    ConsumeOutcome, ConsumerConfig, Delivery, Message, MessageModel, Producer, PushConsumer, fallible,
};

use crate::support::{BodyRecorder, MockCluster, body_text, consumer_config, producer_config, wait_until};

async fn cluster_with(bodies: &[&'static str]) -> MockCluster {
    let cluster = MockCluster::start(1, &[("T", 1), ("%RETRY%G", 1)]);
    let producer = Producer::start(&cluster.client(), producer_config("PG")).unwrap();
    for body in bodies {
        producer.send(Message::new("T", *body)).await.unwrap();
    }
    cluster
}

#[tokio::test]
async fn a_message_comes_again_after_an_error_of_its_listener() {
    let (cluster, seen) = (cluster_with(&["1", "x"]).await, BodyRecorder::default());
    let recorder = seen.clone();
    let listener = fallible(move |messages: Delivery| {
        recorder.record(&messages);
        async move { body_text(&messages[0]).parse::<u8>().map(drop) }
    });
    let config = ConsumerConfig { reconsume_times_max: 1, ..consumer_config("G").subscribe("T", "*") };
    let consumer = PushConsumer::start_concurrent(&cluster.client(), config, listener).await.unwrap();
    wait_until("it has failed too often", || !cluster.brokers[0].records("%DLQ%G").is_empty()).await;
    consumer.stop().await;
    assert_eq!(seen.sorted(), ["1", "x", "x"]);
}

#[tokio::test]
async fn a_dead_letter_skips_its_retries_with_every_kind_of_listener() {
    let kinds =
        [MessageModel::Clustering, MessageModel::Broadcasting].map(|model| [(model, false), (model, true)]);
    for (&(model, is_orderly), is_refused) in
        kinds.as_flattened().iter().flat_map(|kind| [(kind, false), (kind, true)])
    {
        let (cluster, seen) = (cluster_with(&["bad", "good"]).await, BodyRecorder::default());
        let (broker, client, recorder) = (&cluster.brokers[0], cluster.client(), seen.clone());
        broker.refuses_send_back.store(is_refused, Ordering::SeqCst);
        let listener = fallible(move |messages: Delivery| {
            recorder.record(&messages);
            let is_bad = messages[0].body == "bad";
            async move {
                Ok::<_, String>(if is_bad { ConsumeOutcome::DEAD_LETTER } else { ConsumeOutcome::Success })
            }
        });
        let directory = tempfile::tempdir().unwrap();
        let config = ConsumerConfig {
            model,
            offset_directory: directory.path().into(),
            ..consumer_config("G").subscribe("T", "*")
        };
        let consumer = if is_orderly {
            PushConsumer::start_orderly(&client, config, listener).await.unwrap()
        } else {
            PushConsumer::start_concurrent(&client, config, listener).await.unwrap()
        };
        let queue = trireme_client::MessageQueue::new("T", "broker-a", 0);
        wait_until("both are consumed", || consumer.offset(&queue) == Some(2)).await;
        consumer.stop().await;
        let case = format!("{model:?}, orderly: {is_orderly}, refused: {is_refused}");
        assert_eq!(seen.sorted(), ["bad", "good"], "{case}");
        assert_eq!(Vec::from_iter(broker.records("%DLQ%G").iter().map(body_text)), ["bad"], "{case}");
        assert!(broker.records("%RETRY%G").is_empty(), "{case}");
    }
}

#[tokio::test]
async fn the_level_minus_one_makes_no_dead_letter_of_an_orderly_or_broadcast_message() {
    for is_orderly in [true, false] {
        let (cluster, seen) = (cluster_with(&["m"]).await, BodyRecorder::default());
        let (client, recorder, directory) = (cluster.client(), seen.clone(), tempfile::tempdir().unwrap());
        let listener = move |messages: Delivery| {
            recorder.record(&messages);
            let is_first = recorder.count() == 1;
            async move {
                if is_first { ConsumeOutcome::Later { delay_level: -1 } } else { ConsumeOutcome::Success }
            }
        };
        let config = ConsumerConfig {
            offset_directory: directory.path().into(),
            ..consumer_config("G").subscribe("T", "*")
        };
        let consumer = if is_orderly {
            PushConsumer::start_orderly(&client, config, listener).await.unwrap()
        } else {
            let config = ConsumerConfig { model: MessageModel::Broadcasting, ..config };
            PushConsumer::start_concurrent(&client, config, listener).await.unwrap()
        };
        let queue = trireme_client::MessageQueue::new("T", "broker-a", 0);
        wait_until("it is consumed", || consumer.offset(&queue) == Some(1)).await;
        consumer.stop().await;
        assert_eq!(seen.count(), if is_orderly { 2 } else { 1 });
        assert!(cluster.brokers[0].records("%DLQ%G").is_empty());
    }
}

#[tokio::test]
async fn the_consumer_still_decides_the_return_type_of_a_listener() {
    let cluster = cluster_with(&["m"]).await;
    let (sender, mut outcomes) = tokio::sync::mpsc::unbounded_channel();
    let listener = move |_| {
        let (outcome_sender, outcome_receiver) = tokio::sync::oneshot::channel();
        sender.send(outcome_sender).unwrap();
        async { outcome_receiver.await.unwrap() }
    };
    let consumer =
        PushConsumer::start_orderly(&cluster.client(), consumer_config("G").subscribe("T", "*"), listener)
            .await
            .unwrap();
    outcomes.recv().await.unwrap().send(().into()).unwrap();
    consumer.stop().await;
    assert_eq!(cluster.brokers[0].offset("G", "T", 0), Some(1));
}
