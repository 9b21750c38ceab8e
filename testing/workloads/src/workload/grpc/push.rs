//! The *push* and *pushfifo* workloads: push consumers of an ordinary or an ordered group. They process some messages
//! for longer than a lease, and end while holding messages: by a kill, a host failure or a graceful close. Each is
//! replaced at once.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::consumer::InFlightMessage;
use super::push_consumer::{EXCLUSIVE_TIME, PushConsumer};
use super::{fifo, prepare, producer, receive};
use crate::Rng;
use crate::check::log::Drain;
use crate::check::{Finding, leases};
use crate::workload::context::WorkloadContext;
use crate::workload::{BoxFuture, CompletedRun, Workload, box_workers};

const GROUP: &str = "JepsenPush";

/// Consumers of the group.
const CONSUMERS: u32 = 2;

/// After the last fault, everything must be consumed within this: a lease, and some time to spare.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug)]
pub(in crate::workload) struct PushWorkload {
    pub(in crate::workload) is_ordered: bool,
}

impl Workload for PushWorkload {
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool> {
        prepare(ctx.clone(), if self.is_ordered { "FIFO" } else { "MIXED" }, GROUP, self.is_ordered)
    }

    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
        let mut all =
            if self.is_ordered { producer::ordered_workers(ctx) } else { producer::mixed_workers(ctx) };
        all.extend(box_workers(0..CONSUMERS, |worker| self.consume(ctx.clone(), worker, false)));
        all
    }

    fn drain(&self, ctx: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>> {
        let workload = *self;
        ctx.clone()
            .drain_with(DRAIN_TIMEOUT, CONSUMERS, move |ctx, worker| workload.consume(ctx, worker, true))
    }

    fn drains_from_files(&self) -> bool {
        false
    }

    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding> {
        let mut findings = vec![leases::check(run.operations, &run.incidents, self.is_ordered)];
        let check = if self.is_ordered { fifo::check } else { receive::check };
        findings.extend(check(&run, EXCLUSIVE_TIME));
        findings
    }
}

impl PushWorkload {
    /// Runs consumers one after another. The drain's consumer acknowledges everything at once, and is never replaced.
    async fn consume(self, ctx: WorkloadContext, worker: u32, is_drain: bool) {
        let mut rng = ctx.rng.fork(&format!("push consumer {worker}, {is_drain}"));
        let (mut stop, mut lost_hosts) = (ctx.stop.clone(), JoinSet::new());
        while !ctx.is_stopped() {
            let mut consumer = PushConsumer::start(&ctx, GROUP, Rng::new(rng.next_u64()), !is_drain);
            // A long-lived consumer exposes leases that its heartbeats renew for messages that it does not hold.
            let seconds = if rng.chance(60) { rng.between(5, 60) } else { rng.between(100, 400) };
            let listener = |messages| self.listen(messages, (!is_drain).then_some(&mut rng));
            let is_stopped = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => true,
                () = sleep(Duration::from_secs(seconds)), if !is_drain => false,
                () = consumer.consume(listener) => false,
            };
            match rng.below(3) {
                0 if !is_stopped => consumer.kill(),
                1 if !is_stopped => _ = lost_hosts.spawn(consumer.lose_host()),
                _ => consumer.terminate().await,
            }
        }
    }

    /// Processes the messages of one response: sequentially in an ordered group, otherwise concurrently.
    fn listen(self, messages: Vec<InFlightMessage>, mut rng: Option<&mut Rng>) -> BoxFuture<()> {
        let work = |message: InFlightMessage| {
            let (time, retry_after) = rng.as_deref_mut().map(|rng| self.plan(rng)).unwrap_or_default();
            async move {
                sleep(time).await;
                match retry_after {
                    Some(pause) => message.hide(pause).await,
                    None => message.acknowledge().await,
                }
            }
        };
        let all: Vec<_> = messages.into_iter().map(work).collect();
        Box::pin(async move {
            if self.is_ordered {
                for one in all {
                    one.await;
                }
            } else {
                join_all(all).await;
            }
        })
    }

    /// A random processing time, and the retry delay if processing is to fail.
    fn plan(self, rng: &mut Rng) -> (Duration, Option<Duration>) {
        let roll = rng.below(1_000);
        let mut seconds = |from, to| Duration::from_secs(rng.between(from, to));
        match (self.is_ordered, roll) {
            // A slow message of an ordered group blocks its queue, and a failed one is retried by the client alone.
            (true, 0..4) | (false, 0..20) => (seconds(62, 80), None),
            (true, 4..100) | (false, 20..200) => (seconds(1, 8), None),
            (false, 200..250) => (Duration::ZERO, Some(seconds(1, 10))),
            _ => (Duration::ZERO, None),
        }
    }
}
