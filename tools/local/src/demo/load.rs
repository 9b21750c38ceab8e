//! The load of a demo: a producer with a fixed number of sends in flight, and a consumer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::sync::watch;
use tokio::task::JoinSet;
use trireme_client::{
    Client, ClientConfig, ConsumeFromWhere, ConsumeOutcome, ConsumerConfig, Message, Producer,
    ProducerConfig, PushConsumer,
};

use super::body::{self, BodyCheck};
use super::ledger::{Ledger, encode_location};
use super::run::DemoPlan;

/// The topic and group of all demos; bodies distinguish the runs.
pub(crate) const TOPIC: &str = "MqlocalDemo";
const GROUP: &str = "mqlocal-demo";
/// The timeout of one send, including retries: longer than an election.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Retries after an unknown outcome, as when a killed leader's responses are lost. The topic deduplicates them.
const RETRIES: u32 = 100;
/// Concurrent listener calls, and the messages per call.
const LISTENER_CONCURRENCY: usize = 4;
const CONSUME_BATCH_MAX: usize = 32;

/// The clock of a demo: microseconds since it started, never 0.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DemoClock(Instant);

impl DemoClock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now(self) -> u64 {
        u64::try_from(self.0.elapsed().as_micros()).unwrap_or(u64::MAX).max(1)
    }
}

/// A running load.
#[derive(Debug)]
pub(crate) struct DemoLoad {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) clock: DemoClock,
    client: Client,
    producer: Arc<Producer>,
    consumer: PushConsumer,
    workers: JoinSet<()>,
    /// The error of the first failed send.
    failure: watch::Receiver<Option<String>>,
}

/// The state shared by all send workers.
#[derive(Debug)]
struct SendContext {
    plan: DemoPlan,
    next: AtomicU64,
    producer: Arc<Producer>,
    ledger: Arc<Ledger>,
    clock: DemoClock,
    failure: watch::Sender<Option<String>>,
}

impl DemoLoad {
    /// Starts to consume and to send.
    pub(crate) async fn start(client_config: ClientConfig, plan: DemoPlan) -> anyhow::Result<Self> {
        let (ledger, clock) = (Arc::new(Ledger::new(plan.messages)), DemoClock::start());
        let client = Client::start(client_config)?;
        let consumer = start_consumer(&client, plan, &ledger, clock).await?;
        // Disable compression: the demo measures the broker.
        let config = ProducerConfig {
            send_timeout: SEND_TIMEOUT,
            retries: RETRIES,
            compress_bytes_min: usize::MAX,
            ..ProducerConfig::new(GROUP)
        };
        let producer = Arc::new(Producer::start(&client, config)?);
        let (failure, failure_receiver) = watch::channel(None);
        let context = Arc::new(SendContext {
            plan,
            next: AtomicU64::new(0),
            producer: producer.clone(),
            ledger: ledger.clone(),
            clock,
            failure,
        });
        let mut workers = JoinSet::new();
        for _ in 0..plan.in_flight {
            workers.spawn(send_loop(context.clone()));
        }
        Ok(Self { ledger, clock, client, producer, consumer, workers, failure: failure_receiver })
    }

    /// Whether every send has an outcome.
    pub(crate) fn has_finished_sending(&mut self) -> bool {
        while self.workers.try_join_next().is_some() {}
        self.workers.is_empty()
    }

    /// The error of the first failed send, if any.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Cancels the remaining sends, and stops the consumer and the producer.
    pub(crate) async fn stop(mut self) {
        self.workers.shutdown().await;
        self.consumer.stop().await;
        if let Some(producer) = Arc::into_inner(self.producer) {
            producer.stop().await;
        }
        self.client.stop().await;
    }
}

async fn start_consumer(
    client: &Client,
    plan: DemoPlan,
    ledger: &Arc<Ledger>,
    clock: DemoClock,
) -> anyhow::Result<PushConsumer> {
    let config = ConsumerConfig {
        from_where: ConsumeFromWhere::ConsumeFromFirstOffset,
        consume_batch_max: CONSUME_BATCH_MAX,
        concurrency: LISTENER_CONCURRENCY,
        ..ConsumerConfig::new(GROUP).subscribe(TOPIC, "*")
    };
    let ledger = ledger.clone();
    let listen = move |delivery: trireme_client::Delivery| {
        let now = clock.now();
        for message in delivery.iter() {
            match body::read(&message.body, plan.run_id, plan.messages, plan.size) {
                BodyCheck::Valid(number) => {
                    ledger.record_consumed(
                        number,
                        now,
                        encode_location(delivery.queue().queue_id, message.queue_offset),
                    );
                }
                BodyCheck::Corrupt => ledger.record_corrupt(),
                BodyCheck::OtherRun => {}
            }
        }
        std::future::ready(ConsumeOutcome::Success)
    };
    PushConsumer::start_concurrent(client, config, listen).await.context("starting the consumer")
}

/// Sends messages sequentially until all numbers are taken.
async fn send_loop(context: Arc<SendContext>) {
    loop {
        let number = context.next.fetch_add(1, Relaxed);
        if number >= context.plan.messages {
            return;
        }
        let message = Message::new(TOPIC, body::make(context.plan.run_id, number, context.plan.size));
        context.ledger.record_sent(number, context.clock.now());
        match context.producer.send(message).await {
            Ok(_) => context.ledger.record_acked(number, context.clock.now()),
            Err(error) => {
                context.ledger.record_unknown_outcome();
                context.failure.send_if_modified(|first| match first {
                    Some(_) => false,
                    None => {
                        *first = Some(error.to_string());
                        true
                    }
                });
            }
        }
    }
}
