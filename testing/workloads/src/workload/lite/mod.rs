//! The *lite* workload: lite topics under two parents, one with expiry; shared, exclusive, wildcard and push groups;
//! and a plain light queue.
//!
//! The brokers need [`broker_keys`](crate::check::lite::layout::broker_keys).

mod consumer;
mod producer;
mod reader;
mod requests;

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::timeout;

use super::context::WorkloadContext;
use super::log::prepare_topic;
use super::{BoxFuture, CompletedRun, Workload, box_workers};
use crate::check::lite::layout::{EXPIRING, GROUPS, INHERITED_LEASE_MS, NON_EXPIRING, PLAIN};
use crate::check::log::Drain;
use crate::check::{Finding, lite};
use crate::history::Completion;

/// The drain ends within this time, so that none of its messages expires.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(55);
/// The extra drain time for push consumers, since a lease outlasts its consumer. Their lite topics do not expire.
const LEASE_DRAIN_TIMEOUT: Duration = Duration::from_secs(90);
/// The pause before the drain repeats a request.
const RETRY_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug)]
pub(super) struct LiteWorkload;

impl Workload for LiteWorkload {
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool> {
        let ctx = ctx.clone();
        Box::pin(async move {
            let Some(leader) = ctx.probe.leader().await else { return false };
            let client = ctx.new_client();
            for request in requests::create_requests(&ctx.cluster) {
                if !matches!(client.execute(leader, request).await, Completion::Ok(_)) {
                    return false;
                }
            }
            prepare_topic(ctx).await
        })
    }

    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
        let clients =
            (0..GROUPS.len()).flat_map(|group| (0..GROUPS[group].clients).map(move |worker| (group, worker)));
        let mut all: Vec<_> =
            box_workers(0..producer::WORKERS, |worker| producer::write(ctx.clone(), worker)).collect();
        all.push(Box::pin(producer::write_near_expiries(ctx.clone())));
        all.extend(box_workers(clients, |(group, worker)| consumer::consume(ctx.clone(), group, worker)));
        all.push(Box::pin(reader::follow(ctx.clone())));
        all.extend(box_workers(ctx.cluster.members(), |member| reader::watch_log_start(ctx.clone(), member)));
        all
    }

    fn drain(&self, ctx: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>> {
        let ctx = ctx.clone();
        Box::pin(async move {
            let (mut unfinished, mut last) = (None, BTreeMap::new());
            let _ = timeout(DRAIN_TIMEOUT, drain(&ctx, &mut last, &mut unfinished)).await;
            for group in (0..GROUPS.len()).filter(|_| !last.is_empty()) {
                if GROUPS[group].is_push {
                    drain_leased(&ctx, group, &last).await;
                }
                if timeout(DRAIN_TIMEOUT, reader::read_dead_letters(&ctx, group)).await.is_err() {
                    unfinished = Some("the dead letters were not read");
                }
            }
            for member in ctx.cluster.members() {
                reader::record_log_start(&ctx, &ctx.new_client(), ctx.new_process_id(), member).await;
            }
            // The checker reports the messages that a group is missing.
            unfinished.map_or_else(
                || Ok(Vec::new()),
                |unfinished| Err(format!("{unfinished} within {DRAIN_TIMEOUT:?}")),
            )
        })
    }

    fn drains_from_files(&self) -> bool {
        false
    }

    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding> {
        vec![lite::check(run.operations, &run.incidents)]
    }
}

/// Sends a last message to each queue, and reads up to it in each group and at each replica. `unfinished` describes the
/// step in progress, for the timeout error.
async fn drain(ctx: &WorkloadContext, last: &mut BTreeMap<u32, u64>, unfinished: &mut Option<&'static str>) {
    *unfinished = Some("the last messages were not acknowledged");
    *last = producer::write_last(ctx, NON_EXPIRING.chain(EXPIRING).chain([PLAIN]).collect()).await;
    *unfinished = Some("the plain light queue was not read to its end");
    let last = &*last;
    let groups =
        (0..GROUPS.len()).filter(|group| !GROUPS[*group].is_push).map(|group| drain_group(ctx, group, last));
    let pulls = async {
        for member in ctx.cluster.members().filter(|member| *member == 0 || ctx.cluster.mode.is_raft()) {
            reader::read_up_to(ctx, member, last[&PLAIN]).await;
        }
        *unfinished = None;
    };
    join(join_all(groups), pulls).await;
}

/// Drains a push group, with extra time only if the term changes: the preferred leader may return during the drain, and
/// a new leader restarts every lease.
async fn drain_leased(ctx: &WorkloadContext, group: usize, last: &BTreeMap<u32, u64>) {
    let mut drained = pin!(drain_group(ctx, group, last));
    let (term, in_time) = join(latest_term(ctx), timeout(LEASE_DRAIN_TIMEOUT, &mut drained)).await;
    if in_time.is_err() && term.is_some() && latest_term(ctx).await > term {
        let _ = timeout(Duration::from_millis(INHERITED_LEASE_MS), drained).await;
    }
}

async fn latest_term(ctx: &WorkloadContext) -> Option<u64> {
    ctx.probe.replica_states().await.into_iter().map(|(_, state)| state.term).max()
}

async fn drain_group(ctx: &WorkloadContext, group: usize, last: &BTreeMap<u32, u64>) {
    let values = GROUPS[group].queues.clone().map(|queue| last[&queue]).collect();
    consumer::consume_up_to(ctx, group, values).await;
}
