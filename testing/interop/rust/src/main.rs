//! Drives RocketMQ's client for Rust: `rust-client ENDPOINT`. Prints lines as `scripts/client.py` does.

use std::error::Error;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::message::MessageBuilder;
use rocketmq::model::transaction::{Transaction, TransactionResolution};
use rocketmq::{Producer, SimpleConsumer};

const WAIT_MAX: Duration = Duration::from_secs(60);

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

fn options() -> ClientOption {
    let mut options = ClientOption::default();
    options.set_access_url(std::env::args().nth(1).expect("an endpoint"));
    options.set_enable_tls(false);
    options
}

/// A producer that commits every transaction that the broker checks.
async fn producer() -> Outcome<Producer> {
    let mut topics = ProducerOption::default();
    topics.set_topics(vec!["GrpcNormal", "GrpcFifo", "GrpcDelay", "GrpcTransaction"]);
    let mut producer = Producer::new_transaction_producer(
        topics,
        options(),
        Box::new(|_, _| TransactionResolution::COMMIT),
    )?;
    producer.start().await?;
    Ok(producer)
}

fn message(topic: &str, body: &str) -> MessageBuilder {
    MessageBuilder::builder().set_topic(topic).set_body(body.into()).set_tag("rust")
}

/// Receives and acknowledges at least `count` messages, and returns their bodies.
async fn consume(group: &str, topic: &str, count: usize) -> Outcome<Vec<String>> {
    let mut subscription = SimpleConsumerOption::default();
    subscription.set_topics(vec![topic]);
    subscription.set_consumer_group(group);
    let mut consumer = SimpleConsumer::new(subscription, options())?;
    consumer.start().await?;
    let (end, mut bodies) = (Instant::now() + WAIT_MAX, Vec::new());
    while bodies.len() < count {
        check(Instant::now() < end, &bodies)?;
        for message in consumer.receive(topic, &FilterExpression::new(FilterType::Tag, "rust")).await? {
            consumer.ack(&message).await?;
            bodies.push(String::from_utf8(message.body().to_vec())?);
        }
    }
    Ok(bodies)
}

fn check(holds: bool, got: &[String]) -> Outcome {
    if holds { Ok(()) } else { Err(format!("got {got:?}").into()) }
}

fn numbers() -> Vec<String> {
    (10..30).map(|number| number.to_string()).collect()
}

/// Of the 5.x clients, only this one sends several messages in one call.
async fn receive() -> Outcome {
    let messages =
        numbers().iter().map(|body| message("GrpcNormal", body).build()).collect::<Result<_, _>>()?;
    let receipts = producer().await?.batch_send(messages).await?;
    let mut got = consume("rust-receive", "GrpcNormal", receipts.len()).await?;
    got.sort();
    check(got == numbers(), &got)
}

async fn ordered() -> Outcome {
    let producer = producer().await?;
    for body in numbers() {
        producer.send(message("GrpcFifo", &body).set_message_group("rust").build()?).await?;
    }
    let got = consume("grpc-fifo", "GrpcFifo", numbers().len()).await?;
    check(got == numbers(), &got)
}

async fn delayed() -> Outcome {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).map(|since| since.as_secs() as i64);
    let due = now()? + 3;
    producer().await?.send(message("GrpcDelay", "later").set_delivery_timestamp(due).build()?).await?;
    let got = consume("rust-delay", "GrpcDelay", 1).await?;
    check(got == ["later"] && now()? >= due, &got)
}

async fn transactions() -> Outcome {
    let producer = producer().await?;
    let begin = async |body| {
        producer
            .send_transaction_message(message("GrpcTransaction", body).enable_transaction().build()?)
            .await
    };
    begin("rolled back").await?.rollback().await?;
    begin("committed").await?.commit().await?;
    let _open = begin("asked").await?;
    let mut got = consume("rust-transaction", "GrpcTransaction", 2).await?;
    got.sort();
    check(got == ["asked", "committed"], &got)
}

async fn play(name: &str, scenario: impl Future<Output = Outcome>) {
    let began = Instant::now();
    match scenario.await {
        Ok(()) => println!("OK {name} {}", began.elapsed().as_millis()),
        Err(error) => {
            println!("FAILED {name} {} {}", began.elapsed().as_millis(), error.to_string().replace('\n', " "))
        }
    }
}

#[tokio::main]
async fn main() {
    play("receive", receive()).await;
    play("ordered", ordered()).await;
    play("delayed", delayed()).await;
    play("transactions", transactions()).await;
    println!("DONE 4");
}
