//! Sends two FIFO message groups and pops each in its order: `cargo run -p trireme-client --example fifo -- 127.0.0.1:9876`.
#![allow(clippy::print_stdout, reason = "a program that shows what it does")]

use std::time::Duration;

use trireme_client::{
    Admin, Client, ClientConfig, ClientError, Error, Message, PopConfig, PopConsumer, Producer,
    ProducerConfig, TopicConfig,
};

#[tokio::main]
async fn main() -> Result<(), Error> {
    run(&std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9876".to_owned())).await
}

pub(crate) async fn run(name_servers: &str) -> Result<(), Error> {
    let client = Client::start(ClientConfig::new(name_servers))?;
    // The number of queues decides where a group goes, so a FIFO send creates no topic.
    let admin = Admin::new(&client);
    admin
        .create_topic("DefaultCluster", &TopicConfig::new("Shipments", 8, 8, /* read and write */ 6))
        .await?;
    for _ in 0..100 {
        match admin.topic_route("Shipments").await {
            Err(ClientError::NoRoute { .. }) => tokio::time::sleep(Duration::from_millis(100)).await,
            _ => break,
        }
    }

    let producer = Producer::start(&client, ProducerConfig::new("warehouse"))?;
    for step in ["packed", "shipped", "delivered"] {
        for order in ["order-1", "order-2"] {
            producer.send_fifo(Message::new("Shipments", format!("{order} is {step}")), order).await?;
        }
    }

    let mut consumer = PopConsumer::start(&client, PopConfig::new("tracking", "Shipments").ordered()).await?;
    let mut count = 0;
    while count < 6 {
        for message in consumer.receive(16, Duration::from_secs(20)).await? {
            println!("{}", String::from_utf8_lossy(&message.body));
            message.ack().await?;
            count += 1;
        }
    }
    producer.stop().await;
    client.stop().await;
    Ok(())
}
