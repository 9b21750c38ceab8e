//! Sends a message over TLS, as a user. The servers' certificates must be signed by the authority in `ca.pem`:
//! `MQ_USER=shop MQ_PASSWORD=… cargo run -p trireme-client --example secure -- mq1:9876 ca.pem`.
#![allow(clippy::print_stdout, reason = "a program that shows what it does")]

use std::error::Error;

use trireme_client::{
    Client, ClientConfig, ClientTls, Credentials, Message, Producer, ProducerConfig, Trust,
    TrustedCertificates,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name_servers, path] = &arguments[..] else {
        return Err("usage: secure NAME_SERVERS CA_FILE".into());
    };
    let variable = |name| std::env::var(name).map_err(|_| format!("set the environment variable {name}"));
    let user = Credentials::new(variable("MQ_USER")?, &variable("MQ_PASSWORD")?);
    let authority = std::fs::read(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    run(name_servers, &authority, user).await
}

pub(crate) async fn run(
    name_servers: &str,
    authority: &[u8],
    user: Credentials,
) -> Result<(), Box<dyn Error>> {
    let trust = Trust::SignedBy(TrustedCertificates::from_pem(authority)?);
    let client = Client::start(ClientConfig {
        // For servers that demand a certificate of the client, pass an `Identity::from_pem` instead of `None`.
        tls: Some(ClientTls::new(trust, None)),
        credentials: Some(user),
        ..ClientConfig::new(name_servers)
    })?;
    let producer = Producer::start(&client, ProducerConfig::new("shop"))?;
    let sent = producer.send(Message::new("Orders", "confidential")).await?;
    println!("sent {}", sent.message_id());
    producer.stop().await;
    client.stop().await;
    Ok(())
}
