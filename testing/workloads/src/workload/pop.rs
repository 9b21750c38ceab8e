//! The *pop* workload: POP consumers that acknowledge most messages and skip some, and a topic that is deleted and
//! recreated while acks for the old one still arrive.

use std::time::Duration;

use tokio::time::Instant;

use super::broker_client::{BrokerClient, PoppedMessage};
use super::context::{BrokerSelector, WorkloadContext};
use super::log::prepare_group_and_topic;
use super::pacer::Pacer;
use super::queue::write;
use super::{BoxFuture, CompletedRun, Workload};
use crate::Rng;
use crate::check::log::Drain;
use crate::check::{Finding, pop};
use crate::history::{Call, Completion};
use crate::view::ClusterView;

const GROUP: &str = "JepsenPop";

/// Consumers of the group.
const CONSUMERS: u32 = 4;

/// No other consumer gets a message for so long.
const INVISIBLE_TIME: Duration = Duration::from_secs(6);

/// The longest delay between the broker's pop and the consumer's receipt.
const RESPONSE_DELAY_MAX: Duration = Duration::from_secs(2);

/// After the last fault, everything must be delivered within this.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Time between two topics of the same name.
const RECREATE_DELAY: Duration = Duration::from_millis(100);

/// The first history queue number for recreated topics. Each generation gets its own number.
const RECREATED_QUEUE_BASE: u32 = 1_000;

const MESSAGES_PER_GENERATION: u64 = 12;

#[derive(Debug)]
pub(super) struct PopWorkload;

impl Workload for PopWorkload {
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool> {
        prepare_group_and_topic(ctx.clone(), GROUP)
    }

    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
        let count = Pacer::worker_count(ctx.rate);
        let writers = super::box_workers(0..count, |worker| write(ctx.clone(), worker, count));
        let consumers = super::box_workers(0..CONSUMERS, |worker| consume(ctx.clone(), worker, false));
        let mut workers: Vec<_> = writers.chain(consumers).collect();
        workers.push(Box::pin(recreate_topics(ctx.clone())));
        workers
    }

    fn drain(&self, ctx: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>> {
        ctx.clone().drain_with(DRAIN_TIMEOUT, CONSUMERS, |ctx, worker| consume(ctx, 100 + worker, true))
    }

    fn drains_from_files(&self) -> bool {
        false
    }

    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding> {
        let rules = pop::PopRules::new(INVISIBLE_TIME - RESPONSE_DELAY_MAX);
        vec![pop::check(run.operations, &run.incidents, rules)]
    }
}

/// Pops and acknowledges messages. It skips one in ten, unless this is the drain.
async fn consume(ctx: WorkloadContext, worker: u32, is_drain: bool) {
    let rng = ctx.rng.fork(&format!("popper {worker}"));
    let mut consumer = PopConsumer::new(&ctx, worker % 2 == 1, &rng);
    let topic = ctx.cluster.topic.clone();
    while !ctx.is_stopped() {
        if is_drain {
            // The only worker that consumed this topic has stopped.
            let recreated = recreated_topic(&ctx);
            for (op, message) in &consumer.pop(&recreated).await {
                consumer.ack_or_skip(&recreated, 0, *op, message, false).await;
            }
        }
        let messages = consumer.pop(&topic).await;
        for (op, message) in &messages {
            let should_skip = !is_drain && consumer.rng.chance(10);
            consumer.ack_or_skip(&topic, 0, *op, message, should_skip).await;
        }
        if messages.is_empty() {
            ctx.pause(Duration::from_millis(30)).await;
        }
    }
}

/// One consumer that begins late, if at all, and pops hardly faster than the producers send.
pub(super) async fn consume_late(ctx: WorkloadContext) {
    let mut rng = ctx.rng.fork("late popper");
    let mut consumer = PopConsumer::new(&ctx, rng.chance(50), &rng);
    ctx.pause(Duration::from_millis(rng.between(2_000, 10_000))).await;
    while !ctx.is_stopped() {
        for (op, message) in &consumer.pop(&ctx.cluster.topic).await {
            let should_skip = rng.chance(10);
            consumer.ack_or_skip(&ctx.cluster.topic, 0, *op, message, should_skip).await;
        }
        ctx.pause(Duration::from_millis(100)).await;
    }
}

struct PopConsumer {
    ctx: WorkloadContext,
    client: BrokerClient,
    process: u32,
    selector: BrokerSelector,
    rng: Rng,
}

impl PopConsumer {
    fn new(ctx: &WorkloadContext, is_random: bool, rng: &Rng) -> Self {
        Self {
            client: ctx.new_client(),
            process: ctx.new_process_id(),
            selector: BrokerSelector::new(&ctx.cluster, is_random, rng.fork("target")),
            rng: rng.fork("leaves"),
            ctx: ctx.clone(),
        }
    }

    async fn pop(&mut self, topic: &str) -> Vec<(u64, PoppedMessage)> {
        let member = self.selector.next();
        let Some(messages) = self.client.pop(member, topic, GROUP, INVISIBLE_TIME).await else {
            self.selector.switch();
            return Vec::new();
        };
        // The consumer holds a message from its pop to its acknowledgement.
        let mut held = Vec::with_capacity(messages.len());
        for message in messages {
            let PoppedMessage { queue, offset, value, .. } = message;
            let queue = if *topic == *self.ctx.cluster.topic {
                queue
            } else {
                RECREATED_QUEUE_BASE + generation(value)
            };
            let call = Call::Consume { consumer: self.process, queue, offset, value };
            held.push((self.ctx.recorder.invoke(self.process, call), message));
        }
        held
    }

    /// Acknowledges a message, or skips it, so that another consumer gets it.
    async fn ack_or_skip(
        &mut self,
        topic: &str,
        retries: u32,
        op: u64,
        message: &PoppedMessage,
        should_skip: bool,
    ) {
        let mut completion = Completion::Fail("it was left alone".to_owned());
        if !should_skip {
            completion = self.client.acknowledge(self.selector.next(), topic, GROUP, message).await;
            for _ in 0..retries {
                if matches!(completion, Completion::Ok(_)) {
                    break;
                }
                self.selector.switch();
                completion = self.client.acknowledge(self.selector.next(), topic, GROUP, message).await;
            }
        }
        if matches!(completion, Completion::Ok(_)) {
            self.ctx.record_delivery(message.value);
        } else {
            self.selector.switch();
        }
        self.ctx.recorder.complete(self.process, op, &completion);
    }
}

/// The generation of the recreated topic to which a value was sent.
fn generation(value: u64) -> u32 {
    u32::try_from((value & 0xffff_ffff) / MESSAGES_PER_GENERATION).unwrap_or(0)
}

fn recreated_topic(ctx: &WorkloadContext) -> String {
    format!("{}{}", ctx.cluster.topic, ClusterView::RECREATED_SUFFIX)
}

/// Repeatedly deletes and recreates one topic. Acks for the previous generation's messages are sent again in the next,
/// where they must have no effect.
async fn recreate_topics(ctx: WorkloadContext) {
    let topic = recreated_topic(&ctx);
    let rng = ctx.rng.fork("made again");
    let mut consumer = PopConsumer::new(&ctx, false, &rng);
    let (mut sequence, mut late) = (0, Vec::new());
    while !ctx.is_stopped() {
        let member = consumer.selector.next();
        if !matches!(consumer.client.set_topic(member, &topic, 1).await, Completion::Ok(_)) {
            consumer.selector.switch();
            ctx.pause(Duration::from_millis(100)).await;
            continue;
        }
        let mut missing = Vec::new();
        for _ in 0..MESSAGES_PER_GENERATION {
            let value = u64::from(consumer.process) << 32 | sequence;
            let queue = RECREATED_QUEUE_BASE + generation(value);
            sequence += 1;
            let send =
                consumer.client.send_to(consumer.selector.next(), &topic, 0, value, ctx.body_bytes, "");
            let completion = ctx.record(consumer.process, Call::Send { queue, value }, send).await;
            if matches!(completion, Completion::Ok(_)) {
                missing.push(value);
                ctx.record_acked_send(value);
            }
            consumer.selector.record_outcome(&completion);
        }
        for message in late.drain(..) {
            let _ = consumer.client.acknowledge(consumer.selector.next(), &topic, GROUP, &message).await;
        }
        // Delete the topic only after consuming every message, so that a missing one proves a lost delivery.
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while !missing.is_empty() && Instant::now() < deadline && !ctx.is_stopped() {
            let messages = consumer.pop(&topic).await;
            for (op, message) in &messages {
                missing.retain(|value| *value != message.value);
                consumer.ack_or_skip(&topic, 3, *op, message, false).await;
                late.push(message.clone());
            }
            if messages.is_empty() {
                tokio::time::sleep(Duration::from_millis(30)).await;
            }
        }
        if ctx.is_stopped() {
            return;
        }
        if !matches!(consumer.client.delete_topic(consumer.selector.next(), &topic).await, Completion::Ok(_))
        {
            // The topic may still exist. Then the next messages follow these.
            consumer.selector.switch();
        }
        ctx.pause(RECREATE_DELAY).await;
    }
}
