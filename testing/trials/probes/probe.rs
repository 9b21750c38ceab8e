//! The probe for our own client. `measure-failover` says what a probe does.
#![allow(clippy::print_stdout, reason = "printing is what this program is for")]

use std::time::Duration;

use trireme_client::{
    Client, ClientConfig, ConsumeOutcome, ConsumerConfig, Message, Producer, ProducerConfig, PushConsumer,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let topic = std::env::args().nth(1).ok_or("usage: failover_probe TOPIC")?;
    let client = Client::start(ClientConfig::new(&std::env::var("NAMESRV_ADDR")?))?;
    let config = ConsumerConfig::new(format!("{topic}-readers")).subscribe(&topic, "*");
    let _consumer = PushConsumer::start_concurrent(&client, config, |messages| async move {
        for message in messages.iter() {
            println!("got {}", String::from_utf8_lossy(&message.body));
        }
        ConsumeOutcome::Success
    })
    .await?;
    let producer = Producer::start(&client, ProducerConfig::new(format!("{topic}-writers")))?;
    for number in 0..u64::MAX {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let body = format!("{topic} {number}");
        match producer.send(Message::new(&topic, body.clone())).await {
            Ok(_) => println!("sent {body}"),
            Err(error) => println!("failed {body} {error}"),
        }
    }
    Ok(())
}
