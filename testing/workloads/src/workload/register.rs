//! The *register* workload: consumer offsets and a topic's queue count as linearizable registers.
//!
//! Registers are replaced by new ones after a while, to bound the length of each search.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::context::{BrokerSelector, WorkloadContext};
use super::log::prepare_topic;
use super::pacer::Pacer;
use super::{BoxFuture, CompletedRun, Workload};
use crate::check::Finding;
use crate::check::log::Drain;
use crate::check::register::{SearchLimits, check};
use crate::history::{Call, Completion, RegisterKey, Response};

/// With more workers, the search takes too long.
const WORKERS: u32 = 6;

/// Operations a second at most, whatever the run's rate is.
const RATE_MAX: u32 = 400;

/// Operations on one register before the workers move to the next.
const OPS_PER_REGISTER: u64 = 600;

/// How many reads a worker does after a failed operation before it writes again.
const READS_AFTER_FAILURE: u32 = 2;

/// How many registers are in use at once.
const ACTIVE_REGISTERS: u64 = 4;

#[derive(Debug)]
pub(super) struct RegisterWorkload;

impl Workload for RegisterWorkload {
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool> {
        prepare_topic(ctx.clone())
    }

    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
        let shared = Arc::new(SharedCounters::default());
        super::box_workers(0..WORKERS, |worker| run_worker(ctx.clone(), shared.clone(), worker)).collect()
    }

    fn drain(&self, _field: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn drains_from_files(&self) -> bool {
        false
    }

    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding> {
        vec![check(run.operations, &run.incidents, SearchLimits::default())]
    }
}

#[derive(Debug, Default)]
struct SharedCounters {
    operations: AtomicU64,
    values: AtomicU64,
}

async fn run_worker(ctx: WorkloadContext, shared: Arc<SharedCounters>, worker: u32) {
    let (client, process) = (ctx.new_client(), ctx.new_process_id());
    let rng = ctx.rng.fork(&format!("register {worker}"));
    let mut pacer = Pacer::new(ctx.rate.min(RATE_MAX), WORKERS, worker, rng.fork("pace"));
    let mut selector = BrokerSelector::new(&ctx.cluster, worker % 3 == 1, rng.fork("target"));
    let mut choices = rng.fork("choice");
    let mut created_groups = std::collections::BTreeSet::new();
    let mut reads_left = 0_u32;
    while ctx.wait_for_next_op(&mut pacer).await {
        let epoch = shared.operations.fetch_add(1, Ordering::Relaxed) / (OPS_PER_REGISTER * ACTIVE_REGISTERS);
        // A value that a crash lost shows only in a read before the next write.
        let number = if reads_left > 0 { u64::from(worker) } else { choices.below(ACTIVE_REGISTERS) };
        let register = Register::new(epoch, number % ACTIVE_REGISTERS);
        // The group must exist before its offset can. Creating it is not a register operation.
        if let Register::Offset { group, .. } = &register
            && !created_groups.contains(group)
        {
            if let Completion::Ok(Response::Done) = client.create_group(selector.next(), group).await {
                created_groups.insert(group.clone());
            } else {
                selector.switch();
            }
            continue;
        }
        let (key, node) = (register.key(), selector.next());
        let completion = if choices.chance(50) && reads_left == 0 {
            let value = register.value(shared.values.fetch_add(1, Ordering::Relaxed) + 1);
            let call = Call::Write { key, value };
            match &register {
                Register::Offset { group, queue } => {
                    ctx.record(process, call, client.commit(node, group, *queue, value)).await
                }
                Register::Topic { topic } => {
                    ctx.record(process, call, client.set_topic(node, topic, value)).await
                }
            }
        } else {
            let call = Call::Read { key };
            match &register {
                Register::Offset { group, queue } => {
                    ctx.record(process, call, client.query_offset(node, group, *queue)).await
                }
                Register::Topic { topic } => ctx.record(process, call, client.get_topic(node, topic)).await,
            }
        };
        reads_left = if matches!(completion, Completion::Ok(_)) {
            reads_left.saturating_sub(1)
        } else {
            READS_AFTER_FAILURE
        };
        selector.record_outcome(&completion);
    }
}

/// One register of the cluster.
#[derive(Debug)]
enum Register {
    Offset { group: String, queue: u32 },
    Topic { topic: String },
}

impl Register {
    fn new(epoch: u64, number: u64) -> Self {
        match number {
            0 => Self::Topic { topic: format!("JepsenRegister-{epoch}") },
            queue => Self::Offset {
                group: format!("JepsenRegister-{epoch}"),
                queue: u32::try_from(queue).unwrap_or(0),
            },
        }
    }

    fn key(&self) -> RegisterKey {
        match self {
            Self::Offset { group, queue } => RegisterKey::offset(group, *queue),
            Self::Topic { topic } => RegisterKey::queues(topic),
        }
    }

    /// Offsets may be any number. A topic may not have ten thousand queues, so its values repeat, but not within the life of one topic,
    /// which is [`OPS_PER_REGISTER`] times [`ACTIVE_REGISTERS`] operations.
    fn value(&self, value: u64) -> u64 {
        match self {
            Self::Offset { .. } => value,
            Self::Topic { .. } => (value % (2 * OPS_PER_REGISTER * ACTIVE_REGISTERS)) + 1,
        }
    }
}
