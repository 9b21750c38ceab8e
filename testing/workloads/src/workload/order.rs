//! The *order* workload: streams of values with one writer and one queue each, consumed by the holder of the queue's
//! lock.

use std::time::Duration;

use tokio::time::Instant;

use super::broker_client::{BrokerClient, MessageDelay};
use super::context::{BrokerSelector, WorkloadContext};
use super::log::prepare_group_and_topic;
use super::pacer::Pacer;
use super::{BoxFuture, CompletedRun, Workload};
use crate::Rng;
use crate::check::log::Drain;
use crate::check::{Finding, order};
use crate::history::{Call, Completion, Response};

const GROUP: &str = "JepsenOrderly";

/// Consumers that compete for the locks.
const CONSUMERS: u32 = 2;

/// How long a consumer keeps its locks before it releases them for the others.
const LOCK_HOLD_TIME: Duration = Duration::from_secs(4);

/// Locks are renewed this often; they expire after a minute.
const LOCK_RENEW_INTERVAL: Duration = Duration::from_secs(1);

/// After the last fault, everything must be delivered within this; longer than the lease of a lost lock.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug)]
pub(super) struct OrderWorkload;

impl Workload for OrderWorkload {
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool> {
        prepare_group_and_topic(ctx.clone(), GROUP)
    }

    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
        let streams = Pacer::worker_count(ctx.rate).min(32);
        let writers = super::box_workers(0..streams, |stream| write(ctx.clone(), stream, streams));
        writers.chain(super::box_workers(0..CONSUMERS, |worker| consume(ctx.clone(), worker))).collect()
    }

    fn drain(&self, ctx: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>> {
        ctx.clone().drain_with(DRAIN_TIMEOUT, CONSUMERS, |ctx, worker| consume(ctx, 100 + worker))
    }

    fn drains_from_files(&self) -> bool {
        false
    }

    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding> {
        vec![order::check(run.operations), order::check_locks(run.operations, &run.incidents)]
    }
}

/// Writes one stream, with one send in flight at a time. A value of unknown outcome is never resent, so the stream
/// stays in order whether or not it was stored.
async fn write(ctx: WorkloadContext, stream: u32, streams: u32) {
    let (client, process) = (ctx.new_client(), ctx.new_process_id());
    let rng = ctx.rng.fork(&format!("stream {stream}"));
    let mut pacer = Pacer::new(ctx.rate, streams, stream, rng.fork("pace"));
    let mut selector = BrokerSelector::new(&ctx.cluster, stream % 4 == 1, rng.fork("target"));
    let queue = stream % ctx.cluster.queues;
    let mut sequence = 0;
    while ctx.wait_for_next_op(&mut pacer).await {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let send = client.send(selector.next(), queue, value, ctx.body_bytes, MessageDelay::default());
        let completion = ctx.record(process, Call::SendOrdered { stream, value }, send).await;
        if matches!(completion, Completion::Ok(_)) {
            ctx.record_acked_send(value);
        }
        selector.record_outcome(&completion);
    }
}

async fn consume(ctx: WorkloadContext, worker: u32) {
    let mut rng = ctx.rng.fork(&format!("orderly {worker}"));
    let mut session = 0;
    while !ctx.is_stopped() {
        session += 1;
        let name = format!("10.78.1.{worker}@{worker}#{session}");
        let mut consumer = OrderlyConsumer {
            client: ctx.new_client(),
            process: ctx.new_process_id(),
            selector: BrokerSelector::new(&ctx.cluster, false, rng.fork("turn")),
            ctx: ctx.clone(),
            name,
        };
        consumer.run_session(&mut rng).await;
    }
}

struct OrderlyConsumer {
    ctx: WorkloadContext,
    client: BrokerClient,
    process: u32,
    name: String,
    selector: BrokerSelector,
}

impl OrderlyConsumer {
    /// Locks as many queues as it can, consumes for a while, and releases them.
    async fn run_session(&mut self, rng: &mut Rng) {
        let queues: Vec<u32> = (0..self.ctx.cluster.queues).filter(|_| rng.chance(60)).collect();
        let until = Instant::now() + LOCK_HOLD_TIME;
        while Instant::now() < until && !self.ctx.is_stopped() {
            let member = self.selector.next();
            let held = match self.client.heartbeat(member, &self.name, GROUP).await {
                Completion::Ok(_) => self.client.lock(member, &self.name, GROUP, &queues).await,
                Completion::Fail(_) | Completion::Unknown(_) => None,
            };
            let Some(held) = held else {
                self.selector.switch();
                self.ctx.pause(Duration::from_millis(200)).await;
                continue;
            };
            let record_lock = |&queue: &u32| self.ctx.recorder.invoke(self.process, Call::Lock { queue });
            let locks: Vec<u64> = held.iter().map(record_lock).collect();
            let renew_at = Instant::now() + LOCK_RENEW_INTERVAL;
            while Instant::now() < renew_at && !self.ctx.is_stopped() {
                let mut idle = true;
                for queue in &held {
                    idle &= !self.consume_batch(*queue).await;
                }
                if idle {
                    self.ctx.pause(Duration::from_millis(50)).await;
                }
            }
            for op in locks {
                self.ctx.recorder.complete(self.process, op, &Completion::Ok(Response::Done));
            }
        }
        self.client.unlock(self.selector.next(), &self.name, GROUP, &queues).await;
    }

    /// Reads the group's offset, consumes one batch, and commits. Returns whether there were messages.
    async fn consume_batch(&mut self, queue: u32) -> bool {
        let member = self.selector.next();
        let next = match self.client.query_offset(member, GROUP, queue).await {
            Completion::Ok(Response::Value(offset)) => offset.unwrap_or(0),
            _ => {
                self.selector.switch();
                return false;
            }
        };
        let Completion::Ok(Response::Batch { items, .. }) =
            self.client.pull(member, GROUP, queue, next).await
        else {
            return false;
        };
        for &(offset, value) in &items {
            let call = Call::Consume { consumer: self.process, queue, offset, value };
            let op = self.ctx.recorder.invoke(self.process, call);
            self.ctx.recorder.complete(self.process, op, &Completion::Ok(Response::Done));
            self.ctx.record_delivery(value);
        }
        if let Some((last, _)) = items.last() {
            let _ = self.client.commit(member, GROUP, queue, last + 1).await;
        }
        !items.is_empty()
    }
}
