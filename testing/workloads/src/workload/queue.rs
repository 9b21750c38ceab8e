//! The *queue* workload: a group of pull consumers that join, leave, rebalance and commit offsets.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::allocation::allocate_queues;
use super::broker_client::{BrokerClient, MessageDelay};
use super::context::{BrokerSelector, WorkloadContext};
use super::log::prepare_group_and_topic;
use super::pacer::Pacer;
use super::{BoxFuture, CompletedRun, Workload};
use crate::Rng;
use crate::check::log::Drain;
use crate::check::{Finding, queue};
use crate::history::{Call, Completion, RegisterKey, Response};

const GROUP: &str = "JepsenConsumers";

/// Consumers of the group.
const CONSUMERS: u32 = 3;

/// How often a consumer sends a heartbeat and reads the group's members.
const REBALANCE_INTERVAL: Duration = Duration::from_millis(1_000);

const COMMIT_INTERVAL: Duration = Duration::from_millis(300);

/// A consumer lives about this long. Then it ends without unregistering, and another one begins.
const MEAN_LIFETIME: Duration = Duration::from_secs(15);

/// After the last fault, everything must be delivered within this.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(super) struct QueueWorkload;

impl Workload for QueueWorkload {
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool> {
        prepare_group_and_topic(ctx.clone(), GROUP)
    }

    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
        let count = Pacer::worker_count(ctx.rate);
        let writers = super::box_workers(0..count, |worker| write(ctx.clone(), worker, count));
        writers.chain(super::box_workers(0..CONSUMERS, |worker| consume(ctx.clone(), worker))).collect()
    }

    fn drain(&self, ctx: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>> {
        ctx.clone().drain_with(DRAIN_TIMEOUT, CONSUMERS, |ctx, worker| consume(ctx, 100 + worker))
    }

    fn drains_from_files(&self) -> bool {
        false
    }

    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding> {
        vec![queue::check(run.operations, &run.incidents)]
    }
}

/// Sends unique values to random queues, and records the acknowledged ones.
pub(super) async fn write(ctx: WorkloadContext, worker: u32, worker_count: u32) {
    let (client, process) = (ctx.new_client(), ctx.new_process_id());
    let rng = ctx.rng.fork(&format!("writer {worker}"));
    let mut pacer = Pacer::new(ctx.rate, worker_count, worker, rng.fork("pace"));
    let mut selector = BrokerSelector::new(&ctx.cluster, worker % 4 == 1, rng.fork("target"));
    let mut choices = rng.fork("queue");
    let mut sequence = 0;
    while ctx.wait_for_next_op(&mut pacer).await {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let queue = u32::try_from(choices.below(u64::from(ctx.cluster.queues))).unwrap_or(0);
        let send = client.send(selector.next(), queue, value, ctx.body_bytes, MessageDelay::default());
        let completion = ctx.record(process, Call::Send { queue, value }, send).await;
        if matches!(completion, Completion::Ok(_)) {
            ctx.record_acked_send(value);
        }
        selector.record_outcome(&completion);
    }
}

/// Runs short-lived consumers one after another.
async fn consume(ctx: WorkloadContext, worker: u32) {
    let mut rng = ctx.rng.fork(&format!("consumer {worker}"));
    let mut incarnation = 0;
    while !ctx.is_stopped() {
        incarnation += 1;
        let lifetime =
            MEAN_LIFETIME.mul_f64(0.5 + f64::from(u32::try_from(rng.below(1_000)).unwrap_or(0)) / 1_000.0);
        let name = format!("10.78.0.{worker}@{worker}#{incarnation}");
        let mut consumer = PullConsumer::new(&ctx, name, rng.fork("life"));
        consumer.run(Instant::now() + lifetime).await;
    }
}

/// One consumer, which exits without unregistering.
struct PullConsumer {
    ctx: WorkloadContext,
    client: BrokerClient,
    process: u32,
    name: String,
    selector: BrokerSelector,
    /// Next offset of each owned queue.
    owned: BTreeMap<u32, u64>,
    /// The last committed offset of each owned queue.
    committed: BTreeMap<u32, u64>,
}

impl PullConsumer {
    fn new(ctx: &WorkloadContext, name: String, rng: Rng) -> Self {
        Self {
            ctx: ctx.clone(),
            client: ctx.new_client(),
            process: ctx.new_process_id(),
            name,
            selector: BrokerSelector::new(&ctx.cluster, false, rng),
            owned: BTreeMap::new(),
            committed: BTreeMap::new(),
        }
    }

    async fn run(&mut self, until: Instant) {
        let (mut rebalance_at, mut commit_at) = (Instant::now(), Instant::now() + COMMIT_INTERVAL);
        while Instant::now() < until && !self.ctx.is_stopped() {
            if Instant::now() >= rebalance_at {
                self.rebalance().await;
                rebalance_at = Instant::now() + REBALANCE_INTERVAL;
            }
            let mut idle = true;
            for queue in self.owned.keys().copied().collect::<Vec<_>>() {
                idle &= !self.pull(queue).await;
            }
            if Instant::now() >= commit_at {
                self.commit().await;
                commit_at = Instant::now() + COMMIT_INTERVAL;
            }
            if idle {
                self.ctx.pause(Duration::from_millis(30)).await;
            }
        }
        // Half of the consumers end without committing their last offsets.
        if self.process.is_multiple_of(2) {
            self.commit().await;
        }
    }

    async fn rebalance(&mut self) {
        let member = self.selector.next();
        if !matches!(self.client.heartbeat(member, &self.name, GROUP).await, Completion::Ok(_)) {
            self.selector.switch();
            return;
        }
        let Some(members) = self.client.group_members(member, GROUP).await else { return };
        let assigned = allocate_queues(&members, &self.name, self.ctx.cluster.queues);
        let revoked: Vec<u32> =
            self.owned.keys().copied().filter(|queue| !assigned.contains(queue)).collect();
        for queue in revoked {
            self.commit_queue(queue).await;
            self.owned.remove(&queue);
            self.committed.remove(&queue);
        }
        for queue in assigned {
            if !self.owned.contains_key(&queue) {
                self.acquire_queue(queue).await;
            }
        }
    }

    /// A new owner begins at the group's offset.
    async fn acquire_queue(&mut self, queue: u32) {
        let member = self.selector.next();
        let query = self.client.query_offset(member, GROUP, queue);
        let completion = self.ctx.record(self.process, Call::Read { key: key(queue) }, query).await;
        match completion {
            Completion::Ok(Response::Value(offset)) => {
                self.owned.insert(queue, offset.unwrap_or(0));
            }
            _ => self.selector.switch(),
        }
    }

    /// Pulls and "consumes" once. Returns whether there were messages.
    async fn pull(&mut self, queue: u32) -> bool {
        let Some(next) = self.owned.get(&queue).copied() else { return false };
        let completion = self.client.pull(self.selector.next(), GROUP, queue, next).await;
        let Completion::Ok(Response::Batch { items, .. }) = completion else {
            self.selector.switch();
            return false;
        };
        for &(offset, value) in &items {
            let call = Call::Consume { consumer: self.process, queue, offset, value };
            let op = self.ctx.recorder.invoke(self.process, call);
            self.ctx.recorder.complete(self.process, op, &Completion::Ok(Response::Done));
            self.ctx.record_delivery(value);
            self.owned.insert(queue, offset + 1);
        }
        !items.is_empty()
    }

    async fn commit(&mut self) {
        for queue in self.owned.keys().copied().collect::<Vec<_>>() {
            self.commit_queue(queue).await;
        }
    }

    async fn commit_queue(&mut self, queue: u32) {
        let Some(offset) = self.owned.get(&queue).copied() else { return };
        if self.committed.get(&queue) == Some(&offset) {
            return;
        }
        let call = Call::Write { key: key(queue), value: offset };
        // Two consumers in three commit one-way, as RocketMQ's do.
        let (member, waits) = (self.selector.next(), self.process.is_multiple_of(3));
        let completion = if waits {
            self.ctx.record(self.process, call, self.client.commit(member, GROUP, queue, offset)).await
        } else {
            self.ctx.record(self.process, call, self.client.commit_oneway(member, GROUP, queue, offset)).await
        };
        let is_sent = match completion {
            Completion::Ok(_) => true,
            // A consumer that does not wait never learns the outcome.
            Completion::Unknown(_) => !waits,
            Completion::Fail(_) => false,
        };
        if is_sent {
            self.committed.insert(queue, offset);
        } else {
            self.selector.switch();
        }
    }
}

fn key(queue: u32) -> RegisterKey {
    RegisterKey(format!("offset of queue {queue}"))
}
