//! The load: lanes that send one message after the other through our own client, and remember which ones were acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bench::gap_tracker::AckGapTracker;
use tokio::task::JoinHandle;
use trireme_client::{Client, ClientConfig, Message, Producer, ProducerConfig};

use super::WAIT_MAX;

/// The topic of all messages.
pub(crate) const TOPIC: &str = "FAILOVER";

/// An acknowledged message: the place that its acknowledgement names, and its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AckedMessage {
    pub(crate) queue: i32,
    pub(crate) offset: u64,
    pub(crate) worker: u32,
    pub(crate) number: u32,
}

/// Lanes under way.
pub(crate) struct BackgroundLoad {
    client: Client,
    is_stopped: Arc<AtomicBool>,
    started: Instant,
    gaps: Arc<AckGapTracker>,
    count: Arc<AtomicU64>,
    workers: Vec<JoinHandle<Vec<AckedMessage>>>,
}

/// A message whose body has its lane and number.
pub(crate) fn message(topic: &str, worker: u32, number: u32, size: usize) -> Message {
    let mut body = vec![b'x'; size.max(8)];
    body[..4].copy_from_slice(&worker.to_be_bytes());
    body[4..8].copy_from_slice(&number.to_be_bytes());
    Message::new(topic, body)
}

/// Sends one message that belongs to no lane, again while the group is too busy to answer in time.
pub(crate) async fn connect(producer: &Producer) -> anyhow::Result<()> {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        match producer.send(message(TOPIC, u32::MAX, 0, 16)).await {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() > deadline => return Err(error.into()),
            Err(_) => {}
        }
    }
}

impl BackgroundLoad {
    /// Starts so many lanes; they send until [`BackgroundLoad::stop`], also after sends have failed. With `has_own_keys` the lanes set the
    /// unique keys, so that only a dedup window can recognise a retry.
    pub(crate) async fn start(
        namesrv: &str,
        workers: usize,
        size: usize,
        has_own_keys: bool,
    ) -> anyhow::Result<Self> {
        let client = Client::start(ClientConfig::new(namesrv))?;
        // Compression would shrink bodies of one letter to almost nothing.
        let config =
            ProducerConfig { compress_bytes_min: usize::MAX, ..ProducerConfig::new("FAILOVER_LOAD") };
        let producer = Arc::new(Producer::start(&client, config)?);
        // Creates the topic before many lanes need it at once.
        connect(&producer).await?;
        let is_stopped = Arc::new(AtomicBool::new(false));
        let started = Instant::now();
        let gaps = Arc::new(AckGapTracker::default());
        let count = Arc::new(AtomicU64::new(0));
        let worker = |worker: u32| {
            let count = count.clone();
            let (producer, is_stopped, gaps) = (producer.clone(), is_stopped.clone(), gaps.clone());
            tokio::spawn(async move {
                let mut acked = Vec::new();
                for number in 0.. {
                    if is_stopped.load(Ordering::Relaxed) {
                        break;
                    }
                    let mut message = message(TOPIC, worker, number, size);
                    if has_own_keys {
                        message = message.with_unique_key(&format!("{worker}-{number}"));
                    }
                    if let Ok(sent) = producer.send(message).await {
                        count.fetch_add(1, Ordering::Relaxed);
                        gaps.record_ack(micros_since(started));
                        let queue = sent.queue.queue_id;
                        acked.push(AckedMessage { queue, offset: sent.queue_offset, worker, number });
                    }
                }
                acked
            })
        };
        let workers = (0..workers as u32).map(worker).collect();
        Ok(Self { client, is_stopped, started, gaps, count, workers })
    }

    /// Waits until so many messages are acknowledged.
    pub(crate) async fn await_acknowledged(&self, messages: u64) -> anyhow::Result<()> {
        let mut last = (0, Instant::now());
        loop {
            match self.count.load(Ordering::Relaxed) {
                count if count >= messages => return Ok(()),
                count if count > last.0 => last = (count, Instant::now()),
                _ => anyhow::ensure!(
                    last.1.elapsed() < WAIT_MAX,
                    "no message was acknowledged for {WAIT_MAX:?}"
                ),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Starts to measure the longest time without an acknowledgement.
    pub(crate) fn reset_longest_gap(&self) {
        self.gaps.reset();
    }

    /// The longest time without an acknowledgement, the current one included.
    pub(crate) fn longest_gap(&self) -> Duration {
        self.gaps.record_ack(micros_since(self.started));
        Duration::from_micros(self.gaps.longest())
    }

    /// Ends the lanes. Returns the acknowledged messages in the order of queues and offsets.
    pub(crate) async fn stop(self) -> anyhow::Result<Vec<AckedMessage>> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for worker in self.workers {
            all.append(&mut worker.await?);
        }
        self.client.stop().await;
        all.sort_unstable();
        Ok(all)
    }
}

fn micros_since(started: Instant) -> u64 {
    started.elapsed().as_micros() as u64
}
