//! *receive*: consumers of any message that acknowledge each, hide what takes long, leave some alone, and give some up. Their receipt handles
//! are used at any endpoint, up to half a minute after the delivery.

use std::time::Duration;

use tokio::time::Instant;

use super::consumer::InFlightMessage;
use super::simple_consumer::{EXCLUSIVE_TIME, SimpleConsumer};
use super::{prepare, producer};
use crate::check::log::Drain;
use crate::check::{Finding, duplicates, pop};
use crate::workload::context::WorkloadContext;
use crate::workload::{BoxFuture, CompletedRun, Workload, box_workers};

const GROUP: &str = "JepsenReceivers";
/// The group that consumes the dead letters of [`GROUP`].
const DLQ_GROUP: &str = "JepsenUndertakers";

/// Consumers of the group.
const CONSUMERS: u32 = 3;

/// For how long a consumer hides a message that takes long.
const EXTENDED_INVISIBLE_TIME: Duration = Duration::from_secs(20);

/// After the last fault, everything must be consumed within this: a message that was hidden just before comes again after a third of it.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(in crate::workload) struct ReceiveWorkload;

impl Workload for ReceiveWorkload {
    fn prepare(&self, ctx: &WorkloadContext) -> BoxFuture<bool> {
        prepare(ctx.clone(), "MIXED", GROUP, false)
    }

    fn workers(&self, ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
        let mut all = producer::mixed_workers(ctx);
        all.extend(box_workers(0..=CONSUMERS, |worker| consume(ctx.clone(), worker, false)));
        all
    }

    fn drain(&self, ctx: &WorkloadContext) -> BoxFuture<Result<Vec<Drain>, String>> {
        ctx.clone()
            .drain_strictly_with(DRAIN_TIMEOUT, CONSUMERS + 1, |ctx, worker| consume(ctx, worker, true))
    }

    fn drains_from_files(&self) -> bool {
        false
    }

    fn check(&self, run: CompletedRun<'_>) -> Vec<Finding> {
        check(&run, EXCLUSIVE_TIME)
    }
}

/// Judges a run with an ordinary group whose consumers have each message to themselves for at least `held_alone`.
pub(super) fn check(run: &CompletedRun<'_>, exclusive_time: Duration) -> Vec<Finding> {
    let rules = pop::PopRules::new(exclusive_time);
    let rules = pop::PopRules { rejects_stale_acks: true, has_broker_names: true, ..rules };
    vec![pop::check(run.operations, &run.incidents, rules), duplicates::check(run.operations, &run.incidents)]
}

/// What a consumer still does with a message that it has in hand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Acknowledge,
    Forward,
    /// Hides it for longer, and acknowledges it so much later.
    Hide(Duration),
    /// Wants it again after a second.
    Nack,
}

/// Receives messages and answers for them. The last lane consumes the dead letters.
async fn consume(ctx: WorkloadContext, worker: u32, is_drain: bool) {
    let mut rng = ctx.rng.fork(&format!("receiver {worker}, {is_drain}"));
    let is_dlq_consumer = worker == CONSUMERS;
    let mut consumer = if is_dlq_consumer {
        SimpleConsumer::start(&ctx, &format!("%DLQ%{GROUP}"), DLQ_GROUP, rng.fork("balancer"))
    } else {
        SimpleConsumer::start(&ctx, &ctx.cluster.topic, GROUP, rng.fork("balancer"))
    };
    let mut in_flight: Vec<(Instant, Action, InFlightMessage)> = Vec::new();
    while !ctx.is_stopped() {
        for message in consumer.receive().await {
            if is_drain || is_dlq_consumer {
                message.acknowledge().await;
                continue;
            }
            if let Some((after, action)) = plan(&mut rng) {
                in_flight.push((Instant::now() + after, action, message));
            }
        }
        let now = Instant::now();
        let due: Vec<_> = in_flight.extract_if(.., |(at, ..)| *at <= now).collect();
        for (_, action, message) in due {
            match action {
                Action::Acknowledge => _ = message.acknowledge().await,
                Action::Forward => message.forward().await,
                Action::Hide(rest) if message.hide(EXTENDED_INVISIBLE_TIME).await => {
                    in_flight.push((Instant::now() + rest, Action::Acknowledge, message));
                }
                Action::Hide(_) => {}
                Action::Nack => _ = message.hide(Duration::from_secs(1)).await,
            }
        }
    }
}

/// What a consumer does with a message, and after which time; `None` leaves it alone.
fn plan(rng: &mut crate::Rng) -> Option<(Duration, Action)> {
    let seconds = |rng: &mut crate::Rng, from, to| Duration::from_millis(rng.between(from, to) * 1_000);
    Some(match rng.below(100) {
        0..60 => (Duration::ZERO, Action::Acknowledge),
        60..65 => (Duration::ZERO, Action::Forward),
        65..70 => (Duration::ZERO, Action::Nack),
        // Some of these come too late.
        70..80 => (seconds(rng, 3, 12), Action::Acknowledge),
        80..95 => (seconds(rng, 1, 7), Action::Hide(seconds(rng, 5, 18))),
        _ => return None,
    })
}
