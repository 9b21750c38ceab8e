//! Prints the messages of the topic Greetings until it is interrupted.
#![allow(clippy::print_stdout, reason = "printing is what this program is for")]

mod connection;

use trireme_client::{Client, ConsumeFromWhere, ConsumeOutcome, ConsumerConfig, PushConsumer};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::start(connection::from_environment()?)?;
    let config = ConsumerConfig {
        from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
        ..ConsumerConfig::new("rust-readers").subscribe("Greetings", "*")
    };
    let consumer = PushConsumer::start_concurrent(&client, config, |messages| async move {
        for message in messages.iter() {
            println!("{}", String::from_utf8_lossy(&message.body));
        }
        ConsumeOutcome::Success
    })
    .await?;

    tokio::signal::ctrl_c().await?;
    consumer.stop().await;
    client.stop().await;
    Ok(())
}
