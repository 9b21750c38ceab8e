//! *receive*: consumers of any message that acknowledge each, hide what takes long, leave some alone, and give some up. Their receipt handles
//! are used at any endpoint, up to half a minute after the delivery.

use std::time::Duration;

use tokio::time::Instant;

use super::consumer::InHand;
use super::simple_consumer::{HELD_ALONE, SimpleConsumer};
use super::{prepare, producer};
use crate::check::log::Drain;
use crate::check::{Finding, pop, repeats};
use crate::workload::field::Field;
use crate::workload::{Boxed, Run, Workload, lanes};

const GROUP: &str = "JepsenReceivers";
/// The group that consumes the dead letters of [`GROUP`].
const UNDERTAKERS: &str = "JepsenUndertakers";

/// Consumers of the group.
const CONSUMERS: u32 = 3;

/// For how long a consumer hides a message that takes long.
const HIDDEN: Duration = Duration::from_secs(20);

/// After the last fault, everything must be consumed within this: a message that was hidden just before comes again after a third of it.
const DRAIN_WAITS: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(in crate::workload) struct ReceiveWorkload;

impl Workload for ReceiveWorkload {
    fn prepare(&self, field: &Field) -> Boxed<bool> {
        prepare(field.clone(), "MIXED", GROUP, false)
    }

    fn lanes(&self, field: &Field) -> Vec<Boxed<()>> {
        let mut all = producer::of_any(field);
        all.extend(lanes(0..=CONSUMERS, |lane| consume(field.clone(), lane, false)));
        all
    }

    fn drain(&self, field: &Field) -> Boxed<Result<Vec<Drain>, String>> {
        field.clone().consume_by(DRAIN_WAITS, CONSUMERS + 1, |field, lane| consume(field, lane, true))
    }

    fn reads_files(&self) -> bool {
        false
    }

    fn check(&self, run: Run<'_>) -> Vec<Finding> {
        check(&run, HELD_ALONE)
    }
}

/// Judges a run with an ordinary group whose consumers have each message to themselves for at least `held_alone`.
pub(super) fn check(run: &Run<'_>, held_alone: Duration) -> Vec<Finding> {
    let rules = pop::PopRules::new(held_alone);
    let rules = pop::PopRules { is_effect_known: true, has_names: true, ..rules };
    vec![pop::check(run.operations, &run.incidents, rules), repeats::check(run.operations, &run.incidents)]
}

/// What a consumer still does with a message that it has in hand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Acknowledge,
    Forward,
    /// Hides it for longer, and acknowledges it so much later.
    Hide(Duration),
    /// Wants it again after a second.
    GiveBack,
}

/// Receives messages and answers for them. The last lane consumes the dead letters.
async fn consume(field: Field, lane: u32, is_end: bool) {
    let mut dice = field.dice.fork(&format!("receiver {lane}, {is_end}"));
    let is_undertaker = lane == CONSUMERS;
    let mut consumer = if is_undertaker {
        SimpleConsumer::start(&field, &format!("%DLQ%{GROUP}"), UNDERTAKERS, dice.fork("balancer"))
    } else {
        SimpleConsumer::start(&field, &field.cluster.topic, GROUP, dice.fork("balancer"))
    };
    let mut in_hand: Vec<(Instant, Step, InHand)> = Vec::new();
    while !field.stopped() {
        for held in consumer.receive().await {
            if is_end || is_undertaker {
                held.acknowledge().await;
                continue;
            }
            if let Some((after, step)) = plan(&mut dice) {
                in_hand.push((Instant::now() + after, step, held));
            }
        }
        let now = Instant::now();
        let due: Vec<_> = in_hand.extract_if(.., |(at, ..)| *at <= now).collect();
        for (_, step, held) in due {
            match step {
                Step::Acknowledge => _ = held.acknowledge().await,
                Step::Forward => held.forward().await,
                Step::Hide(rest) if held.hide(HIDDEN).await => {
                    in_hand.push((Instant::now() + rest, Step::Acknowledge, held));
                }
                Step::Hide(_) => {}
                Step::GiveBack => _ = held.hide(Duration::from_secs(1)).await,
            }
        }
    }
}

/// What a consumer does with a message, and after which time; `None` leaves it alone.
fn plan(dice: &mut crate::Dice) -> Option<(Duration, Step)> {
    let seconds = |dice: &mut crate::Dice, from, to| Duration::from_millis(dice.between(from, to) * 1_000);
    Some(match dice.below(100) {
        0..60 => (Duration::ZERO, Step::Acknowledge),
        60..65 => (Duration::ZERO, Step::Forward),
        65..70 => (Duration::ZERO, Step::GiveBack),
        // Some of these come too late.
        70..80 => (seconds(dice, 3, 12), Step::Acknowledge),
        80..95 => (seconds(dice, 1, 7), Step::Hide(seconds(dice, 5, 18))),
        _ => return None,
    })
}
