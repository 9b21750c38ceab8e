//! Sends a message only if a local transaction succeeds: `cargo run -p trireme-client --example transaction -- 127.0.0.1:9876`.
#![allow(clippy::print_stdout, reason = "a program that shows what it does")]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tokio::sync::Mutex;
use trireme_client::{Client, ClientConfig, Decision, Error, Message, ProducerConfig, TransactionProducer};

/// No local transaction runs for longer than this.
const TRANSACTION_TIMEOUT: Duration = Duration::from_mins(5);

#[tokio::main]
async fn main() -> Result<(), Error> {
    run(&std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:9876".to_owned())).await
}

pub(crate) async fn run(name_servers: &str) -> Result<(), Error> {
    let client = Client::start(ClientConfig::new(name_servers))?;
    // Stands for a database that all producers of the group share, and that outlives them.
    let orders = Arc::new(Mutex::new(BTreeSet::new()));

    let known = orders.clone();
    let producer =
        TransactionProducer::start(&client, ProducerConfig::new("shop"), &["Orders"], move |half| {
            let known = known.clone();
            async move {
                if known.lock().await.contains(half.keys().next().unwrap_or_default()) {
                    return Decision::Commit;
                }
                // A missing order may be in a transaction of another process. After the timeout, that transaction has failed.
                let born = UNIX_EPOCH + Duration::from_millis(half.born_timestamp.unsigned_abs());
                let has_failed = born.elapsed().is_ok_and(|age| age > TRANSACTION_TIMEOUT);
                if has_failed { Decision::Rollback } else { Decision::Unknown }
            }
        })
        .await?;

    for (order, is_in_stock) in [("order-1", true), ("order-2", false)] {
        let transaction = producer.begin(Message::new("Orders", order).with_keys(&[order])).await?;
        if is_in_stock {
            orders.lock().await.insert(order);
            transaction.commit().await?;
            println!("{order} is placed");
        } else {
            transaction.rollback().await?;
            println!("{order} is refused");
        }
    }
    producer.stop().await;
    client.stop().await;
    Ok(())
}
