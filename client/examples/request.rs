//! Sends a request and prints a consumer's reply: `cargo run -p trireme-client --example request -- 127.0.0.1:9876`.
#![allow(clippy::print_stdout, reason = "a program that shows what it does")]

use std::sync::Arc;
use std::time::Duration;

use trireme_client::{
    Client, ClientConfig, ConsumeFromWhere, ConsumeOutcome, ConsumerConfig, Error, Message, Producer,
    ProducerConfig, PushConsumer,
};

#[tokio::main]
async fn main() -> Result<(), Error> {
    run(&std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9876".to_owned())).await
}

pub(crate) async fn run(name_servers: &str) -> Result<(), Error> {
    let client = Client::start(ClientConfig::new(name_servers))?;
    let producer = Arc::new(Producer::start(&client, ProducerConfig::new("echo"))?);

    let config = ConsumerConfig {
        from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
        ..ConsumerConfig::new("echo-service").subscribe("Echo", "*")
    };
    let replier = producer.clone();
    let service = PushConsumer::start_concurrent(&client, config, move |requests| {
        let replier = replier.clone();
        async move {
            for request in requests.iter() {
                // A retry would come after the requester's timeout.
                if let Err(error) = replier.reply(request, request.body.to_ascii_uppercase()).await {
                    println!("no reply sent: {error}");
                }
            }
            ConsumeOutcome::Success
        }
    })
    .await?;

    let reply = producer.request(Message::new("Echo", "hello"), Duration::from_secs(30)).await?;
    println!("{}", String::from_utf8_lossy(&reply.body));
    service.stop().await;
    client.stop().await;
    Ok(())
}
