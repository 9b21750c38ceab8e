//! Tests of POP and FIFO groups, against the cluster of `support`.

use std::assert_matches;
use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::header::{AckMessageRequestHeader, ChangeInvisibleTimeRequestHeader, PopMessageRequestHeader};
use protocol::message::MessageFields;
use protocol::{RequestCode, ResponseCode, sys_flag, trireme_fields};
use trireme_client::{
    ClientError, Error, Message, MessageQueue, PopConfig, PopConsumer, Producer, ProducerConfig, Received,
};

use crate::support::{
    CHANGED_AT, MockBroker, MockCluster, POPPED_AT, TIMEOUT, body_text, producer_config, wait_until,
};

async fn start(cluster: &MockCluster, config: PopConfig) -> (Producer, PopConsumer) {
    let producer = Producer::start(&cluster.client(), producer_config("PG")).unwrap();
    (producer, PopConsumer::start(&cluster.client(), config).await.unwrap())
}

fn bodies(messages: &[Received]) -> Vec<String> {
    messages.iter().map(|message| body_text(message)).collect()
}

/// The topic and the receipt of each acknowledgement.
fn acks(broker: &MockBroker) -> Vec<String> {
    let acks = broker.requests::<AckMessageRequestHeader>(RequestCode::AckMessage);
    acks.iter().map(|ack| format!("{}: {}", ack.topic, ack.extra_info)).collect()
}

fn pops(broker: &MockBroker) -> Vec<PopMessageRequestHeader> {
    broker.requests(RequestCode::PopMessage)
}

fn store(broker: &MockBroker, body: &str, sys_flag: i32, properties: &str) {
    let fields = MessageFields::new("T", 0, body.as_bytes(), broker.address(), broker.address());
    broker.append(&MessageFields { sys_flag, properties, ..fields });
}

#[tokio::test]
async fn broker_names_take_turns_and_each_gets_the_acknowledgements_of_its_messages() {
    let cluster = MockCluster::start(2, &[("T", 1)]);
    let (producer, mut consumer) = start(&cluster, PopConfig::new("G", "T")).await;
    for number in 0..8 {
        producer.send(Message::new("T", number.to_string())).await.unwrap();
    }
    for expected in [["0", "2"], ["1", "3"], ["4", "6"], ["5", "7"]] {
        let messages = consumer.receive(2, TIMEOUT).await.unwrap();
        assert_eq!(bodies(&messages), expected);
        messages[1].ack().await.unwrap();
    }
    let receipt = |start, offset| format!("T: {start} {POPPED_AT} 60000 0 0 broker-b 0 {offset}");
    assert_eq!(acks(&cluster.brokers[1]), [receipt(0, 1), receipt(2, 3)]);
}

#[tokio::test]
async fn a_waiting_receive_gets_a_message_of_any_broker_name_without_polling() {
    let cluster = MockCluster::start(2, &[("T", 1)]);
    let (producer, mut consumer) = start(&cluster, PopConfig::new("G", "T")).await;
    assert!(consumer.receive(1, Duration::ZERO).await.unwrap().is_empty());
    let (received, _) = tokio::join!(consumer.receive(1, TIMEOUT), async {
        wait_until("it waits", || {
            cluster.brokers.iter().all(|broker| !broker.held_notifications.lock().is_empty())
        })
        .await;
        producer.send_to(Message::new("T", "news"), &MessageQueue::new("T", "broker-b", 0)).await.unwrap()
    });
    assert_eq!(bodies(&received.unwrap()), ["news"]);
    assert_eq!(pops(&cluster.brokers[0]).len(), 1);
}

#[tokio::test]
async fn the_messages_of_a_cancelled_receive_go_to_the_next() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (broker, client) = (&cluster.brokers[0], cluster.client());
    let mut consumer = PopConsumer::start(&client, PopConfig::new("G", "T")).await.unwrap();
    store(broker, "kept", 0, "");
    client.routes().route("T").await.unwrap();
    tokio::select! {
        biased;
        _ = consumer.receive(1, TIMEOUT) => panic!("a pop takes a round trip"),
        () = std::future::ready(()) => {}
    }
    wait_until("the broker has handed it out", || pops(broker).len() == 1).await;
    assert_eq!(bodies(&consumer.receive(1, TIMEOUT).await.unwrap()), ["kept"]);
}

#[tokio::test]
async fn a_message_that_cannot_be_decoded_is_reported_and_blocks_only_an_ordered_queue() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let broker = &cluster.brokers[0];
    for (body, flag) in [("before", 0), ("not zlib", sys_flag::COMPRESSED), ("after", 0)] {
        store(broker, body, flag, "");
    }
    for (config, expected_rest) in
        [(PopConfig::new("G", "T"), &["after"][..]), (PopConfig::new("FIFO", "T").ordered(), &[])]
    {
        let (_, mut consumer) = start(&cluster, config).await;
        assert_eq!(bodies(&consumer.receive(32, TIMEOUT).await.unwrap()), ["before"]);
        assert_matches!(consumer.receive(32, TIMEOUT).await, Err(Error::Undecodable { .. }));
        assert_eq!(bodies(&consumer.receive(32, Duration::ZERO).await.unwrap()), expected_rest);
    }
    assert!(acks(broker).is_empty());
}

#[tokio::test]
async fn a_message_from_rocketmqs_retry_topic_is_acknowledged_there_with_its_latest_receipt() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let broker = &cluster.brokers[0];
    store(broker, "again", 0, &format!("POP_CK\u{1}4 {POPPED_AT} 60000 2 1 broker-a 0 5\u{2}"));
    store(broker, "copied", 0, "POP_CK\u{1}4 77 60000 2 1 broker-a 0 5\u{2}");
    let mut messages = start(&cluster, PopConfig::new("G", "T")).await.1.receive(2, TIMEOUT).await.unwrap();
    messages[0].change_invisible_time(Duration::from_secs(9)).await.unwrap();
    for message in &messages {
        message.ack().await.unwrap();
    }
    let expected = [
        format!("%RETRY%G_T: 5 {CHANGED_AT} 9000 3 1 broker-a 0 5"),
        format!("T: 0 {POPPED_AT} 60000 0 0 broker-a 0 1"),
    ];
    assert_eq!(acks(broker), expected);
}

#[tokio::test]
async fn an_acknowledgement_without_effect_and_a_refused_pop_are_errors() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let broker = &cluster.brokers[0];
    store(broker, "slow", 0, "");
    let (_, mut consumer) = start(&cluster, PopConfig::new("G", "T")).await;
    let messages = consumer.receive(1, TIMEOUT).await.unwrap();
    *broker.response_flag.lock() = Some(trireme_fields::WITHOUT_EFFECT);
    let error = messages[0].ack().await.unwrap_err();
    assert_matches!(error, Error::ReceiptExpired { .. });
    assert!(
        error.to_string().contains("already acknowledged, its invisible time ran out, or the leader changed")
    );
    broker.refusals.lock().insert(RequestCode::PopMessage as i32, ResponseCode::NoPermission);
    assert_matches!(
        consumer.receive(1, TIMEOUT).await,
        Err(Error::Client(ClientError::Refused { code: 16, .. }))
    );
}

#[tokio::test]
async fn a_broker_name_that_is_down_is_an_error_only_while_the_others_have_nothing() {
    let mut cluster = MockCluster::start(2, &[("T", 1)]);
    let (_, mut consumer) = start(&cluster, PopConfig::new("G", "T")).await;
    cluster.kill(0).await;
    store(&cluster.brokers[1], "served", 0, "");
    assert_eq!(bodies(&consumer.receive(1, TIMEOUT).await.unwrap()), ["served"]);
    assert_matches!(consumer.receive(1, Duration::ZERO).await, Err(Error::Client(ClientError::Remoting(_))));
}

#[tokio::test]
async fn acks_and_ordered_pops_continue_at_a_new_leader_and_the_lost_attempt_is_repeated() {
    let mut cluster = MockCluster::start(1, &[("T", 1)]);
    let (producer, mut consumer) = start(&cluster, PopConfig::new("G", "T").ordered()).await;
    producer.send_fifo(Message::new("T", "before"), "g").await.unwrap();
    let before = consumer.receive(1, TIMEOUT).await.unwrap();
    let old = cluster.brokers[0].clone();
    old.refusals.lock().insert(RequestCode::PopMessage as i32, ResponseCode::SystemError);
    consumer.receive(1, Duration::ZERO).await.unwrap_err();
    let new = cluster.fail_over().await;
    before[0].ack().await.unwrap();
    producer.send_fifo(Message::new("T", "after"), "g").await.unwrap();
    assert_eq!(bodies(&consumer.receive(1, TIMEOUT).await.unwrap()), ["after"]);
    assert_eq!(acks(&new).len(), 1);
    let (old, new) = (pops(&old), pops(&new));
    assert!(new[0].order && new[0].attempt_id == old[1].attempt_id && old[0].attempt_id != old[1].attempt_id);
}

#[tokio::test]
async fn a_group_has_the_queue_of_the_5x_clients_also_while_another_broker_has_no_master() {
    let cluster = MockCluster::start(2, &[("T", 4)]);
    cluster.namesrv.set_no_master("broker-a");
    let producer = Producer::start(&cluster.client(), producer_config("PG")).unwrap();
    // Guava's hash maps this group to the last of eight queues.
    let sent = producer.send_fifo(Message::new("T", "m"), "customer-4711-eu-west").await.unwrap();
    assert_eq!(sent.queue, MessageQueue::new("T", "broker-b", 3));
    assert_eq!(
        cluster.brokers[1].records("T")[0].properties.get("__SHARDINGKEY"),
        Some("customer-4711-eu-west")
    );
}

#[tokio::test]
async fn a_fifo_send_creates_no_topic() {
    let cluster = MockCluster::start(1, &[("TBW102", 8)]);
    let producer = Producer::start(&cluster.client(), producer_config("PG")).unwrap();
    assert_eq!(producer.queues("New").await.unwrap().len(), 4);
    assert_matches!(
        producer.send_fifo(Message::new("New", "m"), "g").await,
        Err(ClientError::NoRoute { .. })
    );
}

#[tokio::test]
async fn a_receive_waits_for_its_topic_and_fails_if_that_stays_missing() {
    let cluster = MockCluster::start(1, &[]);
    let (_, mut consumer) = start(&cluster, PopConfig::new("G", "T")).await;
    let missing = consumer.receive(1, Duration::ZERO).await;
    assert_matches!(missing, Err(Error::Client(ClientError::NoRoute { .. })));
    let (received, ()) = tokio::join!(consumer.receive(1, TIMEOUT), async {
        wait_until("it has asked in vain", || cluster.namesrv.route_requests.load(Ordering::SeqCst) >= 2)
            .await;
        cluster.brokers[0].create_topic("T", 1);
        store(&cluster.brokers[0], "first", 0, "");
    });
    assert_eq!(bodies(&received.unwrap()), ["first"]);
}

#[tokio::test]
async fn a_tag_that_only_has_the_hash_of_a_subscribed_one_is_filtered_out() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    for tag in ["BB", "Aa"] {
        store(&cluster.brokers[0], tag, 0, &format!("TAGS\u{1}{tag}\u{2}"));
    }
    let (_, mut consumer) = start(&cluster, PopConfig::new("G", "T").with_tags("Aa")).await;
    assert_eq!(bodies(&consumer.receive(32, TIMEOUT).await.unwrap()), ["Aa"]);
    assert_eq!(acks(&cluster.brokers[0]), [format!("T: 0 {POPPED_AT} 60000 0 0 broker-a 0 0")]);
}

#[tokio::test]
async fn a_redelivered_message_with_another_tag_stays_unacked_and_blocks_only_an_ordered_queue() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    for (body, tag) in [("before", "A"), ("other", "B"), ("after", "A")] {
        store(&cluster.brokers[0], body, 0, &format!("TAGS\u{1}{tag}\u{2}"));
    }
    for (config, expected) in [
        (PopConfig::new("G", "T"), &["before", "after"][..]),
        (PopConfig::new("FIFO", "T").ordered(), &["before"]),
    ] {
        let (_, mut consumer) = start(&cluster, config.with_tags("A")).await;
        assert_eq!(bodies(&consumer.receive(32, TIMEOUT).await.unwrap()), expected);
    }
    assert!(acks(&cluster.brokers[0]).is_empty());
}

#[tokio::test]
async fn the_rest_of_an_ordered_delivery_waits_for_the_acknowledgement_of_its_first_part() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (broker, client) = (&cluster.brokers[0], cluster.client());
    let mut consumer = PopConsumer::start(&client, PopConfig::new("G", "T").ordered()).await.unwrap();
    for body in ["0", "1", "2", "3"] {
        store(broker, body, 0, "");
    }
    client.routes().route("T").await.unwrap();
    tokio::select! {
        biased;
        _ = consumer.receive(16, TIMEOUT) => panic!("a pop takes a round trip"),
        () = std::future::ready(()) => {}
    }
    let first = consumer.receive(2, TIMEOUT).await.unwrap();
    assert_eq!(bodies(&first), ["0", "1"]);
    first[1].ack().await.unwrap();
    assert!(consumer.receive(1, Duration::ZERO).await.unwrap().is_empty());
    let (second, acknowledged) = tokio::join!(consumer.receive(1, TIMEOUT), first[0].ack());
    acknowledged.unwrap();
    assert_eq!(bodies(&second.unwrap()), ["2"]);
    assert!(consumer.receive(1, Duration::ZERO).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_receive_fails_without_a_panic_when_the_runtime_of_its_tasks_has_shut_down() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (_, mut consumer) = start(&cluster, PopConfig::new("G", "T")).await;
    let on_other_runtime = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        assert!(runtime.block_on(consumer.receive(1, Duration::ZERO)).unwrap().is_empty());
        consumer
    });
    let received = on_other_runtime.await.unwrap().receive(1, TIMEOUT).await;
    assert_matches!(received, Err(Error::Client(ClientError::Stopped)));
}

/// A message group that Guava's hash maps to the last of eight queues.
const LAST_OF_EIGHT: &str = "customer-4711-eu-west";

#[tokio::test]
async fn message_groups_stay_in_their_queues_while_a_broker_name_is_absent_from_the_route() {
    let mut cluster = MockCluster::start(2, &[("T", 4)]);
    let client = cluster.client();
    let producer = Producer::start(&client, producer_config("PG")).unwrap();
    let short_timeout = ProducerConfig { send_timeout: Duration::from_millis(50), ..producer_config("PG") };
    let short_timeout = Producer::start(&client, short_timeout).unwrap();
    let send = async |producer: &Producer, group: &str| {
        producer.send_fifo(Message::new("T", "m"), group).await.ok().map(|sent| sent.queue)
    };
    let mut group_queues = Vec::new();
    for group in ["g0", "g1", "g2", "g3", "g4", "g5", LAST_OF_EIGHT] {
        group_queues.push((group, send(&producer, group).await.unwrap()));
    }
    cluster.kill(1).await;
    cluster.namesrv.remove_topic("T", "broker-b");
    client.routes().refresh("T").await.unwrap();
    for (group, queue) in &group_queues {
        match queue.broker_name.as_str() {
            "broker-a" => assert_eq!(send(&producer, group).await.as_ref(), Some(queue)),
            _ => assert_eq!(send(&short_timeout, group).await, None),
        }
    }
    cluster.fail_over().await.create_topic("T", 4);
    for (group, queue) in group_queues {
        assert_eq!(send(&producer, group).await, Some(queue));
    }
}

#[tokio::test]
async fn keys_stay_at_a_broker_name_that_is_down_until_it_is_forgotten_also_for_a_new_client() {
    let mut cluster = MockCluster::start(2, &[("T", 4)]);
    let earlier = cluster.client();
    earlier.routes().refresh("T").await.unwrap();
    cluster.kill(1).await;
    cluster.namesrv.remove_topic("T", "broker-b");
    *cluster.namesrv.extra_field.lock() = Some((trireme_fields::DOWN_BROKERS, "broker-b:4"));
    let client = cluster.client();
    let producer = Producer::start(&client, producer_config("PG")).unwrap();
    let short_timeout = ProducerConfig { send_timeout: Duration::from_millis(50), ..producer_config("PG") };
    let short_timeout = Producer::start(&client, short_timeout).unwrap();
    let message = || Message::new("T", "m");
    assert!(short_timeout.send_fifo(message(), LAST_OF_EIGHT).await.is_err());
    assert!(short_timeout.send_ordered(message(), |queues| queues.len() - 1).await.is_err());
    let sent = producer.send_ordered(message(), |queues| queues.len() - 5).await.unwrap();
    assert_eq!(sent.queue, MessageQueue::new("T", "broker-a", 3));
    for _ in 0..8 {
        producer.send_oneway(message()).await.unwrap();
    }

    *cluster.namesrv.extra_field.lock() = Some((trireme_fields::FORGOTTEN_BROKERS, r#"["broker-b"]"#));
    for client in [&client, &earlier] {
        client.routes().refresh("T").await.unwrap();
        let producer = Producer::start(client, producer_config("PG")).unwrap();
        assert_eq!(producer.send_fifo(message(), LAST_OF_EIGHT).await.unwrap().queue.broker_name, "broker-a");
    }
}

#[tokio::test]
async fn a_broker_name_loses_its_message_groups_when_the_topic_is_missing_or_it_was_drained() {
    for is_drained in [false, true] {
        let cluster = MockCluster::start(2, &[("T", 4)]);
        let client = cluster.client();
        client.routes().refresh("T").await.unwrap();
        if is_drained {
            cluster.namesrv.set_topic("T", "broker-b", 4, protocol::perm::READ);
            client.routes().refresh("T").await.unwrap();
        } else {
            let missing = ResponseCode::TopicNotExist;
            cluster.brokers[1].refusals.lock().insert(RequestCode::GetTopicConfig as i32, missing);
        }
        cluster.namesrv.remove_topic("T", "broker-b");
        client.routes().refresh("T").await.unwrap();
        let producer = Producer::start(&client, producer_config("PG")).unwrap();
        let sent = producer.send_fifo(Message::new("T", "m"), LAST_OF_EIGHT).await.unwrap();
        assert_eq!(sent.queue.broker_name, "broker-a");
    }
}

/// The broker name that gets the group [`LAST_OF_EIGHT`] with the newest route; `None` if the send fails.
async fn broker_of_last_group(client: &trireme_client::Client) -> Option<String> {
    client.routes().refresh("T").await.unwrap();
    let producer = Producer::start(client, producer_config("PG")).unwrap();
    let sent = producer.send_fifo(Message::new("T", "m"), LAST_OF_EIGHT).await;
    sent.ok().map(|sent| sent.queue.broker_name)
}

#[tokio::test]
async fn another_broker_at_the_address_of_an_absent_name_does_not_take_its_message_groups_away() {
    let mut cluster = MockCluster::start(1, &[("T", 4)]);
    let other = cluster.add("broker-c", std::sync::Arc::default());
    other.refusals.lock().insert(RequestCode::GetTopicConfig as i32, ResponseCode::TopicNotExist);
    other.refusals.lock().insert(RequestCode::SendMessageV2 as i32, ResponseCode::MessageIllegal);
    cluster.namesrv.set_master("broker-b", &other.address().to_string());
    cluster.namesrv.set_topic("T", "broker-b", 4, 6);
    let client = cluster.client();
    client.routes().refresh("T").await.unwrap();
    cluster.namesrv.remove_topic("T", "broker-b");
    client.routes().refresh("T").await.unwrap();
    let short_timeout = ProducerConfig { send_timeout: Duration::from_millis(500), ..producer_config("PG") };
    let short_timeout = Producer::start(&client, short_timeout).unwrap();
    assert!(short_timeout.send_fifo(Message::new("T", "m"), LAST_OF_EIGHT).await.is_err());
    assert!(cluster.bodies().is_empty());
}

#[tokio::test]
async fn a_slave_that_acts_as_master_keeps_the_message_groups_and_a_drained_master_does_not() {
    let mut cluster = MockCluster::start(2, &[("T", 4)]);
    cluster.namesrv.has_acting_masters.store(true, Ordering::SeqCst);
    let client = cluster.client();
    assert_eq!(broker_of_last_group(&client).await.as_deref(), Some("broker-b"));
    let slave = cluster.add("broker-b", cluster.brokers[1].store.clone());
    slave.refusals.lock().insert(RequestCode::SendMessageV2 as i32, ResponseCode::MessageIllegal);
    cluster.namesrv.set_topic("T", "broker-b", 4, protocol::perm::READ);
    assert_eq!(broker_of_last_group(&client).await, None);
    cluster.namesrv.set_master("broker-b", &cluster.brokers[1].address().to_string());
    assert_eq!(broker_of_last_group(&client).await.as_deref(), Some("broker-a"));
}

#[tokio::test]
async fn a_redelivered_message_is_not_acknowledged_for_the_hash_of_its_tag() {
    for (reconsume_times, response_flag) in [(1, None), (0, Some(trireme_fields::REDELIVERED))] {
        let cluster = MockCluster::start(1, &[("T", 1)]);
        let broker = &cluster.brokers[0];
        let fields = MessageFields::new("T", 0, b"other", broker.address(), broker.address());
        broker.append(&MessageFields { reconsume_times, properties: "TAGS\u{1}BB\u{2}", ..fields });
        store(broker, "own", 0, "TAGS\u{1}Aa\u{2}");
        *broker.response_flag.lock() = response_flag;
        let (_, mut consumer) = start(&cluster, PopConfig::new("G", "T").with_tags("Aa")).await;
        assert_eq!(bodies(&consumer.receive(32, TIMEOUT).await.unwrap()), ["own"]);
        assert!(acks(broker).is_empty());
    }
}

#[tokio::test]
async fn the_rest_of_an_ordered_delivery_is_returned_with_its_first_part() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (broker, client) = (&cluster.brokers[0], cluster.client());
    let mut consumer = PopConsumer::start(&client, PopConfig::new("G", "T").ordered()).await.unwrap();
    for body in ["0", "1", "2"] {
        store(broker, body, 0, "");
    }
    client.routes().route("T").await.unwrap();
    tokio::select! {
        biased;
        _ = consumer.receive(16, TIMEOUT) => panic!("a pop takes a round trip"),
        () = std::future::ready(()) => {}
    }
    let mut first = consumer.receive(1, TIMEOUT).await.unwrap().remove(0);
    for seconds in [600, 0] {
        first.change_invisible_time(Duration::from_secs(seconds)).await.unwrap();
    }
    let changes =
        broker.requests::<ChangeInvisibleTimeRequestHeader>(RequestCode::ChangeMessageInvisibleTime);
    let changes: Vec<_> = changes.iter().map(|change| (change.offset, change.invisible_time)).collect();
    assert_eq!(changes, [(0, 600_000), (0, 0), (1, 0), (2, 0)]);
    first.ack().await.unwrap();
    assert!(consumer.receive(1, Duration::ZERO).await.unwrap().is_empty());
}

#[tokio::test]
async fn the_rest_of_an_ordered_delivery_follows_an_acknowledgement_within_a_shorter_time() {
    let cluster = MockCluster::start(1, &[("T", 1)]);
    let (broker, client) = (&cluster.brokers[0], cluster.client());
    let mut consumer = PopConsumer::start(&client, PopConfig::new("G", "T").ordered()).await.unwrap();
    for body in ["0", "1", "2"] {
        store(broker, body, 0, "");
    }
    client.routes().route("T").await.unwrap();
    tokio::select! {
        biased;
        _ = consumer.receive(16, TIMEOUT) => panic!("a pop takes a round trip"),
        () = std::future::ready(()) => {}
    }
    let mut first = consumer.receive(1, TIMEOUT).await.unwrap().remove(0);
    first.change_invisible_time(Duration::from_secs(20)).await.unwrap();
    let changes =
        broker.requests::<ChangeInvisibleTimeRequestHeader>(RequestCode::ChangeMessageInvisibleTime);
    assert_eq!(changes.len(), 3);
    first.ack().await.unwrap();
    assert_eq!(bodies(&consumer.receive(16, Duration::ZERO).await.unwrap()), ["1", "2"]);
}
