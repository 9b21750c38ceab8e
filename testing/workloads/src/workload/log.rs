//! The *log* workload: writers send unique values to many queues, readers follow every queue at leader and followers,
//! and tail reads query max offsets. At the end, every replica is read completely.

use std::time::Duration;

use super::broker_client::MessageDelay;
use super::context::{BrokerSelector, WorkloadContext};
use super::pacer::Pacer;
use super::{BoxFuture, CompletedRun, Workload, reader};
use crate::check::log::{Drain, LogHistory, LogRules};
use crate::check::{Finding, log, loss};
use crate::history::{Call, Completion};
use crate::view::Member;

/// The number of workers that query max offsets.
const TAIL_WORKERS: u32 = 2;
const TAIL_READS_PER_SECOND: u32 = 40;

/// One worker in this many picks a random broker for each send, since followers must serve too.
const RANDOM_BROKER_ONE_IN: u32 = 4;

/// The time between two sends to each broker, and so the precision with which recovery is measured.
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct LogWorkload;

impl Workload for LogWorkload {
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool> {
        prepare_topic(ctx.clone())
    }

    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
        let mut workers: Vec<BoxFuture<()>> = Vec::new();
        let count = Pacer::worker_count(ctx.rate);
        workers.extend(super::box_workers(0..count, |worker| write(ctx.clone(), worker, count)));
        if ctx.cluster.mode.is_raft() {
            workers.extend(super::box_workers(ctx.cluster.members(), |member| {
                probe_recovery(ctx.clone(), member)
            }));
        }
        workers.extend(super::box_workers(0..TAIL_WORKERS, |worker| read_tails(ctx.clone(), worker)));
        for queue in 0..ctx.cluster.queues {
            let mut selector =
                BrokerSelector::new(&ctx.cluster, queue % 2 == 1, ctx.rng.fork(&format!("reader {queue}")));
            let pick_broker = move || selector.next();
            workers.push(Box::pin(reader::follow(ctx.clone(), queue, pick_broker, |_| {})));
        }
        workers
    }

    fn drain(&self, ctx: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>> {
        let ctx = ctx.clone();
        Box::pin(async move {
            let mut drains = reader::drain(&ctx, "consumer", 0).await?;
            if ctx.cluster.mode.is_raft() {
                for member in ctx.cluster.members().filter(|member| *member != 0) {
                    drains.extend(reader::drain(&ctx, &format!("consumer at n{member}"), member).await?);
                }
            }
            Ok(drains)
        })
    }

    fn drains_from_files(&self) -> bool {
        true
    }

    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding> {
        let rules = LogRules { retention: run.retention, linearizable_tails: true, ..run.gap_rules() };
        let history = LogHistory::from_operations(run.operations, run.drains);
        let (history, loss_finding) =
            loss::excuse_losses(history, run.durability, &loss::power_cuts(&run.incidents));
        vec![log::check(&history, rules), loss_finding]
    }
}

/// Creates the run's topic, for every workload that sends.
pub(super) fn prepare_topic(ctx: WorkloadContext) -> BoxFuture<bool> {
    Box::pin(async move {
        let Some(leader) = ctx.probe.leader().await else { return false };
        ctx.probe.create_topic(leader, &ctx.cluster.topic, ctx.cluster.queues).await
    })
}

/// Creates a consumer group, and then the run's topic.
pub(super) fn prepare_group_and_topic(ctx: WorkloadContext, group: &'static str) -> BoxFuture<bool> {
    Box::pin(async move {
        let Some(leader) = ctx.probe.leader().await else { return false };
        let created = ctx.new_client().create_group(leader, group).await;
        matches!(created, Completion::Ok(_)) && prepare_topic(ctx).await
    })
}

async fn write(ctx: WorkloadContext, worker: u32, worker_count: u32) {
    let (client, process) = (ctx.new_client(), ctx.new_process_id());
    let rng = ctx.rng.fork(&format!("writer {worker}"));
    let mut pacer = Pacer::new(ctx.rate, worker_count, worker, rng.fork("pace"));
    let mut selector =
        BrokerSelector::new(&ctx.cluster, worker % RANDOM_BROKER_ONE_IN == 1, rng.fork("target"));
    let mut choices = rng.fork("queue");
    let mut sequence = 0;
    while ctx.wait_for_next_op(&mut pacer).await {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let queue = u32::try_from(choices.below(u64::from(ctx.cluster.queues))).unwrap_or(0);
        let send = client.send(selector.next(), queue, value, ctx.body_bytes, MessageDelay::default());
        selector.record_outcome(&ctx.record(process, Call::Send { queue, value }, send).await);
    }
}

/// Sends to one broker every [`PROBE_INTERVAL`] without waiting for responses, so that recovery is measured precisely
/// even while other workers wait for timeouts.
async fn probe_recovery(ctx: WorkloadContext, member: Member) {
    let (client, process) = (ctx.new_client(), ctx.new_process_id());
    let mut choices = ctx.rng.fork(&format!("pulse {member}"));
    let mut sends = tokio::task::JoinSet::new();
    let mut sequence = 0;
    while !ctx.is_stopped() {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let queue = u32::try_from(choices.below(u64::from(ctx.cluster.queues))).unwrap_or(0);
        let (client, send_ctx) = (client.clone(), ctx.clone());
        sends.spawn(async move {
            let send = client.send(member, queue, value, send_ctx.body_bytes, MessageDelay::default());
            send_ctx.record(process, Call::Send { queue, value }, send).await;
        });
        while sends.try_join_next().is_some() {}
        ctx.pause(PROBE_INTERVAL).await;
    }
    while sends.join_next().await.is_some() {}
}

async fn read_tails(ctx: WorkloadContext, worker: u32) {
    let (client, process) = (ctx.new_client(), ctx.new_process_id());
    let rng = ctx.rng.fork(&format!("tail {worker}"));
    let mut pacer = Pacer::new(TAIL_READS_PER_SECOND / ctx.pause_factor, 1, 0, rng.fork("pace"));
    let mut selector = BrokerSelector::new(&ctx.cluster, worker.is_multiple_of(2), rng.fork("target"));
    let mut choices = rng.fork("queue");
    while ctx.wait_for_next_op(&mut pacer).await {
        let queue = u32::try_from(choices.below(u64::from(ctx.cluster.queues))).unwrap_or(0);
        let node = selector.next();
        selector.record_outcome(
            &ctx.record(process, Call::Tail { queue, node }, client.max_offset(node, queue)).await,
        );
    }
}
