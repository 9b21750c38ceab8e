//! Sends each line of the standard input to the topic Greetings.

mod connection;

use trireme_client::{Client, Message, Producer, ProducerConfig};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::start(connection::from_environment()?)?;
    let producer = Producer::start(&client, ProducerConfig::new("rust-writers"))?;

    for line in std::io::stdin().lines() {
        producer.send(Message::new("Greetings", line?)).await?;
    }
    producer.stop().await;
    client.stop().await;
    Ok(())
}
