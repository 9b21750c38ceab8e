//! Producers: bursts to one light queue, and messages that race with an expiry.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join_all, select};
use tokio::time::{Instant, sleep, sleep_until};

use super::RETRY_INTERVAL;
use super::requests::{PLAIN_QUEUE, UNREAD_QUEUE, lite_topic, parent};
use crate::Rng;
use crate::check::lite::layout::{EXPIRATION_MS, EXPIRING, EXPIRY_CHECK_MS, NON_EXPIRING, PLAIN};
use crate::history::{Call, Completion};
use crate::view::Member;
use crate::workload::broker_client::BrokerClient;
use crate::workload::context::{BrokerSelector, WorkloadContext};
use crate::workload::pacer::Pacer;

/// The number of workers that send bursts.
pub(super) const WORKERS: u32 = 2;
/// The most messages in a burst. They are sent concurrently, so that the leader assigns offsets after entries that it
/// has not yet applied.
const BURST_MAX: u64 = 4;
/// The approximate number of operations that a burst causes, by which the run's rate is divided.
const OPERATIONS_PER_BURST: u32 = 6;

/// Sends bursts to the non-expiring lite topics and to the plain light queue.
pub(super) async fn write(ctx: WorkloadContext, worker: u32) {
    let mut rng = ctx.rng.fork(&format!("lite writer {worker}"));
    let mut pacer = Pacer::new(ctx.rate / OPERATIONS_PER_BURST, WORKERS, worker, rng.fork("pace"));
    let mut producer = LiteProducer::new(&ctx, ctx.new_client(), worker % 2 == 1, &rng);
    while ctx.wait_for_next_op(&mut pacer).await {
        let queue = if rng.chance(15) { PLAIN } else { rng.below(NON_EXPIRING.end.into()) as u32 };
        producer.send(queue, rng.between(1, BURST_MAX)).await;
    }
}

/// Sends to each lite topic that expires at about the moment when the leader decides its expiry.
pub(super) async fn write_near_expiries(ctx: WorkloadContext) {
    let client = ctx.new_client();
    let workers = join_all(EXPIRING.map(|queue| race_expiry(&ctx, client.clone(), queue)));
    let mut stop = ctx.stop.clone();
    let stopped = async { drop(stop.wait_for(|stop| *stop).await) };
    select(pin!(workers), pin!(stopped)).await;
}

async fn race_expiry(ctx: &WorkloadContext, client: BrokerClient, queue: u32) {
    let mut rng = ctx.rng.fork(&format!("expiring {queue}"));
    let mut producer = LiteProducer::new(ctx, client, false, &rng);
    sleep(Duration::from_millis(rng.below(EXPIRATION_MS / 2))).await;
    loop {
        let started = Instant::now();
        let is_stored = producer.send(queue, 1).await.is_some();
        let pause_ms = match rng.below(100) {
            _ if !is_stored => rng.between(500, 5_000),
            // The offset of a message that follows soon shows whether the one before it was deleted.
            0..45 => rng.between(100, 3_000),
            45..90 => EXPIRATION_MS + rng.below(EXPIRY_CHECK_MS),
            _ => rng.between(EXPIRATION_MS - 3_000, EXPIRATION_MS + 3_000),
        };
        sleep_until(started + Duration::from_millis(pause_ms)).await;
    }
}

/// Sends to each queue until a message is acknowledged, and returns their values.
pub(super) async fn write_last(ctx: &WorkloadContext, queues: Vec<u32>) -> BTreeMap<u32, u64> {
    let mut producer = LiteProducer::new(ctx, ctx.new_client(), false, &ctx.rng.fork("last messages"));
    let mut values = BTreeMap::new();
    for queue in queues {
        let value = loop {
            match producer.send(queue, 1).await {
                Some(value) => break value,
                None => sleep(RETRY_INTERVAL).await,
            }
        };
        values.insert(queue, value);
    }
    values
}

struct LiteProducer<'a> {
    ctx: &'a WorkloadContext,
    client: BrokerClient,
    process: u32,
    selector: BrokerSelector,
    sequence: u64,
}

impl<'a> LiteProducer<'a> {
    fn new(ctx: &'a WorkloadContext, client: BrokerClient, is_random: bool, rng: &Rng) -> Self {
        let selector = BrokerSelector::new(&ctx.cluster, is_random, rng.fork("target"));
        Self { ctx, client, process: ctx.new_process_id(), selector, sequence: 0 }
    }

    /// Sends `count` messages concurrently. Returns the last value, if it was acknowledged.
    async fn send(&mut self, queue: u32, count: u64) -> Option<u64> {
        let first = u64::from(self.process) << 32 | self.sequence;
        self.sequence += count;
        let member = self.selector.next();
        let completion =
            join_all((first..first + count).map(|value| self.send_one(member, queue, value))).await;
        let last = completion.last()?;
        self.selector.record_outcome(last);
        matches!(last, Completion::Ok(_)).then_some(first + count - 1)
    }

    async fn send_one(&self, member: Member, queue: u32, value: u64) -> Completion {
        let WorkloadContext { cluster, body_bytes, .. } = self.ctx;
        let (topic, property) = match queue {
            PLAIN if value.is_multiple_of(3) => {
                (&*cluster.topic, format!("INNER_MULTI_DISPATCH\u{1}{UNREAD_QUEUE},{PLAIN_QUEUE}\u{2}"))
            }
            PLAIN => (&*cluster.topic, format!("INNER_MULTI_DISPATCH\u{1}{PLAIN_QUEUE}\u{2}")),
            _ => (parent(queue), format!("__LITE_TOPIC\u{1}{}\u{2}", lite_topic(queue))),
        };
        let send = self.client.send_to(member, topic, queue % cluster.queues, value, *body_bytes, &property);
        self.ctx.record(self.process, Call::Send { queue, value }, send).await
    }
}
