//! Consumers whose application makes a mistake: a listener that panics, and two consumers of one group in one client.

use trireme_client::{ConsumeOutcome, Delivery, Message, Producer, PullConsumer, PushConsumer};

use crate::support::{BodyRecorder, MockCluster, consumer_config, producer_config, wait_until};

#[tokio::test]
async fn a_message_comes_again_after_a_panic_of_its_listener() {
    for is_orderly in [false, true] {
        let cluster = MockCluster::start(1, &[("T", 1), ("%RETRY%G", 1)]);
        let (client, seen) = (cluster.client(), BodyRecorder::default());
        let producer = Producer::start(&client, producer_config("PG")).unwrap();
        producer.send(Message::new("T", "m")).await.unwrap();
        let recorder = seen.clone();
        let listener = move |messages: Delivery| {
            recorder.record(&messages);
            let is_retry = recorder.count() > 1;
            async move {
                assert!(is_retry, "the listener panics at the first delivery");
                ConsumeOutcome::Success
            }
        };
        let config = consumer_config("G").subscribe("T", "*");
        let consumer = if is_orderly {
            PushConsumer::start_orderly(&client, config, listener).await.unwrap()
        } else {
            PushConsumer::start_concurrent(&client, config, listener).await.unwrap()
        };
        wait_until("it is redelivered", || seen.count() == 2).await;
        consumer.stop().await;
        assert_eq!(cluster.brokers[0].offset("G", "T", 0), Some(1), "orderly: {is_orderly}");
    }
}

#[tokio::test]
async fn a_consumer_stays_in_its_group_when_the_one_that_it_replaced_ends() {
    for is_dropped in [false, true] {
        let cluster = MockCluster::start(1, &[("T", 1)]);
        let (broker, client) = (&cluster.brokers[0], cluster.client());
        let old = PullConsumer::start(&client, consumer_config("G").subscribe("T", "*")).await.unwrap();
        let new = PullConsumer::start(&client, consumer_config("G").subscribe("T", "*")).await.unwrap();
        if is_dropped {
            drop(old);
        } else {
            old.stop().await;
        }

        // Like a restarted broker, this one learns its members from the next heartbeat.
        broker.members.lock().clear();
        client.heartbeat().await;
        let is_member =
            broker.members.lock().get("G").is_some_and(|members| members.contains_key(client.id()));
        assert!(is_member, "dropped: {is_dropped}");
        new.stop().await;
    }
}
