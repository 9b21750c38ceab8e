//! `mqload client`: sends or consumes a fixed number of messages through the Rust client, as an application would.
//!
//! A load fails unless each message was acknowledged or received. Its time includes the start of the producer or
//! consumer.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bench::frames::GROUP;
use bytes::Bytes;
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use trireme_client::{
    Client, ClientConfig, ConsumeFromWhere, ConsumeOutcome, ConsumerConfig, Decision, Delivery, Message,
    MessageExt, PopConfig, PopConsumer, Producer, ProducerConfig, PullConsumer, PushConsumer, SendStatus,
    TransactionProducer,
};

/// The messages of a batch, and of a pop.
const BATCH: usize = 32;
const LOAD_TIMEOUT: Duration = Duration::from_secs(60);

/// What the client does.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Options {
    /// Consumers join a new group, and read the messages written by `send`.
    load: ClientLoadKind,
    /// Name servers, HOST:PORT;HOST:PORT.
    #[arg(long)]
    namesrv: String,
    /// Topic; it must exist.
    #[arg(long, default_value = "BENCH")]
    topic: String,
    /// Messages to send or to receive.
    #[arg(long, default_value_t = 100_000)]
    messages: usize,
    /// Message body in bytes.
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// Messages in flight.
    #[arg(long, default_value_t = 256)]
    in_flight: usize,
    /// Compress large bodies, as the client does by default.
    #[arg(long)]
    compress: bool,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum ClientLoadKind {
    Send,
    Batch,
    Transaction,
    Push,
    Orderly,
    Poll,
    /// Waits for a commit after every 1,000 messages.
    PollAndCommit,
    Pop,
}

/// Runs the load, and prints one line.
pub(crate) async fn run(options: &Options) -> anyhow::Result<()> {
    let client = Client::start(ClientConfig::new(&options.namesrv))?;
    let started = Instant::now();
    let load = async {
        match options.load {
            ClientLoadKind::Send | ClientLoadKind::Batch => send(&client, options).await,
            ClientLoadKind::Transaction => transact(&client, options).await,
            ClientLoadKind::Push | ClientLoadKind::Orderly => listen(&client, options).await,
            ClientLoadKind::Poll | ClientLoadKind::PollAndCommit => poll(&client, options).await,
            ClientLoadKind::Pop => pop(&client, options).await,
        }
    };
    tokio::time::timeout(LOAD_TIMEOUT, Box::pin(load))
        .await
        .context("the load did not end within a minute")??;
    let rate = options.messages as f64 / started.elapsed().as_secs_f64();
    println!("client {:?}  {} x {} B  {rate:>9.0} msg/s", options.load, options.messages, options.size);
    Ok(())
}

impl Options {
    /// Lines of JSON, which zlib shrinks about as much as an application's.
    fn body(&self) -> Bytes {
        let line = |number: u32| {
            let customer = number.wrapping_mul(2_654_435_761);
            format!("{{\"order\":{number},\"customer\":\"{customer:08x}\",\"cents\":{}}}\n", customer % 9973)
        };
        (0..).flat_map(|number| line(number).into_bytes()).take(self.size).collect()
    }

    fn producer(&self) -> ProducerConfig {
        let config = ProducerConfig::new(GROUP);
        if self.compress { config } else { ProducerConfig { compress_bytes_min: usize::MAX, ..config } }
    }

    fn consumer(&self) -> ConsumerConfig {
        ConsumerConfig {
            from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
            auto_commit: self.load != ClientLoadKind::PollAndCommit,
            ..ConsumerConfig::new(new_group()).subscribe(&self.topic, "*")
        }
    }
}

fn new_group() -> String {
    format!("BENCH_CLIENT_{}", std::process::id())
}

async fn send(client: &Client, options: &Options) -> anyhow::Result<()> {
    let (producer, body) = (&Producer::start(client, options.producer())?, options.body());
    let message = &|| Message::new(&options.topic, body.clone());
    let batch = if options.load == ClientLoadKind::Batch { BATCH } else { 1 };
    let send_from = |first: usize| async move {
        let sent = match batch.min(options.messages - first) {
            1 => producer.send(message()).await?,
            count => producer.send_batch((0..count).map(|_| message()).collect()).await?,
        };
        ensure!(sent.status == SendStatus::Ok, "a send ended with {:?}", sent.status);
        Ok(())
    };
    let firsts = stream::iter((0..options.messages).step_by(batch)).map(Ok);
    firsts.try_for_each_concurrent(options.in_flight.div_ceil(batch), send_from).await
}

async fn transact(client: &Client, options: &Options) -> anyhow::Result<()> {
    let (topics, body) = ([options.topic.as_str()], &options.body());
    let check = |_| async { Decision::Unknown };
    let producer = &TransactionProducer::start(client, options.producer(), &topics, check).await?;
    let commit_one = |_| async move {
        let transaction = producer.begin(Message::new(&options.topic, body.clone())).await?;
        Ok(transaction.commit().await?)
    };
    stream::iter(0..options.messages).map(Ok).try_for_each_concurrent(options.in_flight, commit_one).await
}

/// The distinct messages of the expected size that a consumer has received.
struct ReceivedSet {
    positions: HashSet<(i32, u64)>,
    messages: usize,
    size: usize,
}

impl ReceivedSet {
    fn new(options: &Options) -> Self {
        let Options { messages, size, .. } = *options;
        Self { positions: HashSet::with_capacity(messages), messages, size }
    }

    fn record(&mut self, message: &MessageExt) {
        if message.body.len() == self.size {
            self.positions.insert((message.queue_id, message.queue_offset));
        }
    }

    fn has_all(&self) -> bool {
        self.positions.len() >= self.messages
    }
}

async fn listen(client: &Client, options: &Options) -> anyhow::Result<()> {
    let (received, ended) = (Mutex::new(ReceivedSet::new(options)), Arc::new(Notify::new()));
    let end = Arc::clone(&ended);
    let listener = move |delivery: Delivery| {
        let mut received = received.lock();
        delivery.iter().for_each(|message| received.record(message));
        if received.has_all() {
            end.notify_one();
        }
        std::future::ready(ConsumeOutcome::Success)
    };
    let consumer = match options.load {
        ClientLoadKind::Orderly => PushConsumer::start_orderly(client, options.consumer(), listener).await?,
        _ => PushConsumer::start_concurrent(client, options.consumer(), listener).await?,
    };
    ended.notified().await;
    consumer.stop().await;
    Ok(())
}

async fn poll(client: &Client, options: &Options) -> anyhow::Result<()> {
    let consumer = PullConsumer::start(client, options.consumer()).await?;
    let (mut received, mut committed) = (ReceivedSet::new(options), 0);
    while !received.has_all() {
        consumer.try_poll(LOAD_TIMEOUT).await?.iter().for_each(|message| received.record(message));
        if options.load == ClientLoadKind::PollAndCommit && received.positions.len() >= committed + 1000 {
            consumer.try_commit().await?;
            committed = received.positions.len();
        }
    }
    consumer.stop().await;
    Ok(())
}

async fn pop(client: &Client, options: &Options) -> anyhow::Result<()> {
    let mut consumer = PopConsumer::start(client, PopConfig::new(new_group(), &options.topic)).await?;
    let mut received = ReceivedSet::new(options);
    while !received.has_all() {
        let messages = consumer.receive(BATCH, LOAD_TIMEOUT).await?;
        try_join_all(messages.iter().map(|message| message.ack())).await?;
        messages.iter().for_each(|message| received.record(message));
    }
    Ok(())
}
