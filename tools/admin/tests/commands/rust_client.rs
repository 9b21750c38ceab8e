//! Calls of the Rust client that its own mock broker cannot verify.

use std::time::Duration;

use trireme_client::{
    Admin, Client, ClientConfig, ConsumeOutcome, ConsumerConfig, Message, PopConfig, PopConsumer, Producer,
    ProducerConfig, PushConsumer, StreamExt,
};

use crate::cli_fixture::{CliFixture, eventually};

/// A broker whose topic `orders` has the message `old`, and a client.
fn start() -> (CliFixture, Client) {
    let cli = CliFixture::start(&["a"], &[("initPopOffsetByCheckMsgInMem", "false")]);
    cli.create_topic("orders", 1);
    cli.succeed("produce orders", b"old\n");
    eventually("the message is in its queue", || cli.succeed("tail orders -e", b"") == "old\n");
    let config = ClientConfig::new(&cli.name_server.local_addr().to_string());
    let client = cli.runtime.block_on(async { Client::start(config) }).unwrap();
    (cli, client)
}

#[test]
fn a_message_is_found_by_its_unique_key() {
    let (cli, client) = start();
    let sent = cli.runtime.block_on(async {
        let producer = Producer::start(&client, ProducerConfig::new("shop")).unwrap();
        producer.send(Message::new("orders", "new")).await.unwrap()
    });
    let admin = Admin::new(&client);
    let bodies = |key: &str| {
        let found = cli.runtime.block_on(admin.query_by_unique_key("orders", key)).unwrap();
        Vec::from_iter(found.into_iter().map(|message| message.body))
    };
    eventually("the message is found", || bodies(sent.message_id()) == ["new"]);
    assert!(bodies("unknown").is_empty());
    cli.runtime.block_on(client.stop());
}

#[test]
fn a_pop_consumer_that_starts_at_the_end_first_gets_the_last_message() {
    let (cli, client) = start();
    cli.succeed("updateSubGroup billing", b"");
    cli.succeed("produce orders", b"last\n");
    eventually("both messages are stored", || cli.succeed("tail orders -e", b"") == "old\nlast\n");
    let runtime = &cli.runtime;
    let config = PopConfig::new("billing", "orders").starting_at_end();
    let mut consumer = runtime.block_on(PopConsumer::start(&client, config)).unwrap();
    let received = runtime.block_on(consumer.receive(8, Duration::from_secs(100))).unwrap();
    assert_eq!(received[0].body, "last");
    runtime.block_on(client.stop());
}

#[test]
fn a_consumer_is_among_the_connections_of_its_group() {
    let (cli, client) = start();
    let runtime = &cli.runtime;
    let config = ConsumerConfig::new("billing").subscribe("orders", "*");
    let starting = PushConsumer::start_concurrent(&client, config, async |_| ConsumeOutcome::Success);
    let consumer = runtime.block_on(starting).unwrap();
    let admin = Admin::new(&client);
    let address = cli.brokers[0].local_addr().to_string();
    let members = |group| runtime.block_on(admin.consumer_connection_at(&address, group));
    eventually("the consumer is listed", || {
        members("billing").is_ok_and(|group| group.connection_set.len() == 1)
    });
    assert!(members("audit").is_err());
    runtime.block_on(async {
        consumer.stop().await;
        client.stop().await;
    });
}

#[test]
fn a_popped_message_becomes_a_dead_letter_and_its_ordered_queue_continues() {
    let (cli, client) = start();
    cli.succeed("updateSubGroup billing", b"");
    cli.succeed("produce orders", b"next\n");
    cli.runtime.block_on(async {
        let config = PopConfig::new("billing", "orders").ordered();
        let mut consumer = PopConsumer::start(&client, config).await.unwrap();
        let mut messages = consumer.stream();
        messages.next().await.unwrap().unwrap().dead_letter().await.unwrap();
        assert_eq!(messages.next().await.unwrap().unwrap().body, "next");
        client.stop().await;
    });
    eventually("the dead letter is stored", || cli.succeed("tail %DLQ%billing -e", b"") == "old\n");
}
