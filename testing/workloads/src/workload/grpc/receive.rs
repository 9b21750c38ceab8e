//! The *receive* workload: simple consumers that acknowledge, extend, abandon or dead-letter messages. They use receipt
//! handles at any endpoint, up to half a minute after the delivery.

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

/// The invisible time that a consumer requests for a slow message.
const EXTENDED_INVISIBLE_TIME: Duration = Duration::from_secs(20);

/// The time limit for consuming everything after the last fault: three times the extended invisible time.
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

/// Checks a run with an ordinary group whose deliveries are exclusive for at least `exclusive_time`.
pub(super) fn check(run: &CompletedRun<'_>, exclusive_time: Duration) -> Vec<Finding> {
    let rules = pop::PopRules::new(exclusive_time);
    let rules = pop::PopRules { rejects_stale_acks: true, has_broker_names: true, ..rules };
    vec![pop::check(run.operations, &run.incidents, rules), duplicates::check(run.operations, &run.incidents)]
}

/// What a consumer does next with a message that it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Acknowledge,
    Forward,
    /// Extends the invisible time, and acknowledges after this delay.
    Hide(Duration),
    /// Requests a redelivery after a second.
    Nack,
}

/// Receives and settles messages. The last worker consumes the dead letters.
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

/// A random action for a message, and the delay before it; `None` abandons the message.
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
