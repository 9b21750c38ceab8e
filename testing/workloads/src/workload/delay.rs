//! The *delay* and *timer* workloads: messages that must not be delivered before their due time, whatever the faults.

use std::time::Duration;

use super::broker_client::MessageDelay;
use super::context::{BrokerSelector, WorkloadContext};
use super::log::prepare_topic;
use super::pacer::Pacer;
use super::{BoxFuture, CompletedRun, Workload, reader};
use crate::Rng;
use crate::check::Finding;
use crate::check::delay::{DelayRules, check};
use crate::check::log::Drain;
use crate::history::{Call, Completion, Response};

/// The first levels of the run's `messageDelayLevel`, in milliseconds.
const LEVELS_MS: [u64; 3] = [1_000, 2_000, 5_000];

/// The time limit for delivering every message after the last fault.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// All members have one clock, whose timestamps are rounded to a millisecond.
const CLOCK_SKEW_US: u64 = 1_000;

/// The longest delay of a message that is delayed by time, in milliseconds.
const DELAY_MAX_MS: u64 = 8_000;

/// How many timer messages a broker delivers before it persists its progress, and so may redeliver after a crash.
/// Source: `broker/src/scheduled/timer`.
const TIMERS_BATCH: u64 = 2_048;

/// A classic broker saves the progress of its delay levels this often. Source: `flushDelayOffsetInterval`.
const LEVEL_SAVE_INTERVAL_US: u64 = 10_000_000;

/// The next leader repeats deliveries before it delivers messages that are due this much later.
const DUPLICATE_WINDOW_US: u64 = 15_000_000;

#[derive(Debug)]
pub(super) struct DelayWorkload {
    pub(super) kind: DelayKind,
}

/// The property that sets a message's delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DelayKind {
    /// RocketMQ's delay level.
    Level,
    /// TIMER_DELAY_MS.
    Time,
}

impl DelayKind {
    /// Draws the next message's delay in milliseconds, and its properties.
    fn random_delay(self, choices: &mut Rng) -> (u64, MessageDelay) {
        match self {
            Self::Level => {
                let level = usize::try_from(choices.below(LEVELS_MS.len() as u64)).unwrap_or(0);
                let delay_level = u32::try_from(level).unwrap_or(0) + 1;
                (LEVELS_MS[level], MessageDelay { delay_level, ..MessageDelay::default() })
            }
            Self::Time => {
                let delay_ms = 1 + choices.below(DELAY_MAX_MS);
                (delay_ms, MessageDelay { delay_ms, ..MessageDelay::default() })
            }
        }
    }

    fn rules(self) -> DelayRules {
        let rules = DelayRules { clock_skew_us: CLOCK_SKEW_US, ..DelayRules::default() };
        match self {
            Self::Level => DelayRules { save_interval_us: LEVEL_SAVE_INTERVAL_US, ..rules },
            Self::Time => DelayRules {
                duplicates_max: Some(TIMERS_BATCH),
                duplicate_window_us: Some(DUPLICATE_WINDOW_US),
                ..rules
            },
        }
    }
}

impl Workload for DelayWorkload {
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool> {
        prepare_topic(ctx.clone())
    }

    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
        let count = Pacer::worker_count(ctx.rate);
        let writers = super::box_workers(0..count, |worker| write(ctx.clone(), self.kind, worker, count));
        let listeners = super::box_workers(0..ctx.cluster.queues, |queue| listen(ctx.clone(), queue));
        writers.chain(listeners).collect()
    }

    fn drain(&self, ctx: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>> {
        let ctx = ctx.clone();
        Box::pin(async move {
            listen_until_drained(&ctx).await;
            Ok(Vec::new())
        })
    }

    fn drains_from_files(&self) -> bool {
        false
    }

    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding> {
        vec![check(run.operations, &run.incidents, self.kind.rules())]
    }
}

/// Follows all queues until every acknowledged value has been delivered, or the last message is overdue.
pub(super) async fn listen_until_drained(ctx: &WorkloadContext) {
    ctx.run_until_drained(DRAIN_TIMEOUT, ctx.cluster.queues, listen).await;
}

async fn write(ctx: WorkloadContext, kind: DelayKind, worker: u32, worker_count: u32) {
    let (client, process) = (ctx.new_client(), ctx.new_process_id());
    let rng = ctx.rng.fork(&format!("writer {worker}"));
    let mut pacer = Pacer::new(ctx.rate, worker_count, worker, rng.fork("pace"));
    let mut selector = BrokerSelector::new(&ctx.cluster, worker % 4 == 1, rng.fork("target"));
    let mut choices = rng.fork("choice");
    let mut sequence = 0;
    while ctx.wait_for_next_op(&mut pacer).await {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let queue = u32::try_from(choices.below(u64::from(ctx.cluster.queues))).unwrap_or(0);
        let (delay_ms, delay) = kind.random_delay(&mut choices);
        let call = Call::SendDelayed { value, delay_ms };
        let completion = ctx
            .record(process, call, client.send(selector.next(), queue, value, ctx.body_bytes, delay))
            .await;
        if matches!(completion, Completion::Ok(_)) {
            ctx.record_acked_send(value);
        }
        selector.record_outcome(&completion);
    }
}

/// Follows a queue; each message is a consumption.
pub(super) async fn listen(ctx: WorkloadContext, queue: u32) {
    let process = ctx.new_process_id();
    let mut selector = BrokerSelector::new(&ctx.cluster, false, ctx.rng.fork(&format!("listener {queue}")));
    let consumer_ctx = ctx.clone();
    let consume = move |items: &[(u64, u64)]| {
        for &(offset, value) in items {
            let op = consumer_ctx
                .recorder
                .invoke(process, Call::Consume { consumer: process, queue, offset, value });
            consumer_ctx.recorder.complete(process, op, &Completion::Ok(Response::Done));
            consumer_ctx.record_delivery(value);
        }
    };
    let mut pulls = 0_u32;
    let pick_broker = move || {
        // This closure does not see pull results, so it switches brokers periodically instead of on failure.
        pulls += 1;
        if pulls.is_multiple_of(50) {
            selector.switch();
        }
        selector.next()
    };
    reader::follow(ctx, queue, pick_broker, consume).await;
}
