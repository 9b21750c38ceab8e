//! Sends each line of the standard input to the topic Greetings.

use client::{Client, ClientConfig, Message, Producer, ProducerConfig};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let name_servers = std::env::var("NAMESRV_ADDR").unwrap_or_else(|_| "127.0.0.1:9876".to_owned());
    let client = Client::start(ClientConfig::new(&name_servers))?;
    // The client looks for a new leader until `send_timeout` has passed.
    let send_timeout = std::time::Duration::from_secs(60);
    let config = ProducerConfig { send_timeout, ..ProducerConfig::new("rust-writers") };
    let producer = Producer::start(&client, config)?;

    for line in std::io::stdin().lines() {
        producer.send(Message::new("Greetings", line?)).await?;
    }
    producer.stop().await;
    client.stop().await;
    Ok(())
}
