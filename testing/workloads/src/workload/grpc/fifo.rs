//! The *fifo* workload: message groups with one producer each, and an ordered consumer group. A consumer acknowledges a
//! delivery's messages in order, and stops at the first that it cannot finish.

use std::time::Duration;

use super::connection_faults::ConnectionFaults;
use super::simple_consumer::{EXCLUSIVE_TIME, SimpleConsumer};
use super::{prepare, producer};
use crate::check::log::Drain;
use crate::check::{Finding, duplicates, fifo, order, pop};
use crate::workload::context::WorkloadContext;
use crate::workload::{BoxFuture, CompletedRun, Workload, box_workers};

const GROUP: &str = "JepsenFifo";

/// Consumers of the group.
const CONSUMERS: u32 = 3;

/// The invisible time that a consumer requests for a slow message.
const EXTENDED_INVISIBLE_TIME: Duration = Duration::from_secs(15);

/// The time limit for consuming everything after the last fault. An abandoned delivery blocks its queue for
/// [`EXTENDED_INVISIBLE_TIME`].
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(in crate::workload) struct FifoWorkload;

impl Workload for FifoWorkload {
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool> {
        prepare(ctx.clone(), "FIFO", GROUP, true)
    }

    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
        let mut all = producer::ordered_workers(ctx);
        all.extend(box_workers(0..CONSUMERS, |worker| consume(ctx.clone(), worker, false)));
        all
    }

    fn drain(&self, ctx: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>> {
        ctx.clone().drain_strictly_with(DRAIN_TIMEOUT, CONSUMERS, |ctx, worker| consume(ctx, worker, true))
    }

    fn drains_from_files(&self) -> bool {
        false
    }

    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding> {
        check(&run, EXCLUSIVE_TIME)
    }
}

/// Checks a run with an ordered group whose deliveries are exclusive for at least `exclusive_time`.
pub(super) fn check(run: &CompletedRun<'_>, exclusive_time: Duration) -> Vec<Finding> {
    let rules = pop::PopRules::new(exclusive_time);
    let rules = pop::PopRules {
        rejects_stale_acks: true,
        has_broker_names: true,
        is_delivery_logged: run.mode.is_raft(),
        is_ordered: true,
        ..rules
    };
    vec![
        order::check(run.operations),
        fifo::check(run.operations),
        pop::check(run.operations, &run.incidents, rules),
        duplicates::check(run.operations, &run.incidents),
    ]
}

async fn consume(ctx: WorkloadContext, worker: u32, is_drain: bool) {
    let mut rng = ctx.rng.fork(&format!("fifo consumer {worker}, {is_drain}"));
    let mut consumer = SimpleConsumer::start(&ctx, &ctx.cluster.topic, GROUP, rng.fork("balancer"))
        .with_faults((!is_drain).then(|| ConnectionFaults::new(rng.fork("breaks"))));
    while !ctx.is_stopped() {
        for message in consumer.receive().await {
            let roll = if is_drain { 100 } else { rng.below(100) };
            if roll < 2 {
                break;
            }
            if roll < 6 {
                // Processing outlasts the original invisible time.
                tokio::time::sleep(Duration::from_secs(rng.between(1, 6))).await;
                if !message.hide(EXTENDED_INVISIBLE_TIME).await {
                    break;
                }
                tokio::time::sleep(Duration::from_secs(rng.between(3, 12))).await;
            }
            if !message.acknowledge().await {
                break;
            }
        }
    }
}
