//! *fifo*: message groups, each with one producer, and an ordered consumer group. A consumer answers for the messages of a delivery in their
//! order, and stops at the first one that it cannot finish.

use std::time::Duration;

use super::breaks::Breaks;
use super::simple_consumer::{HELD_ALONE, SimpleConsumer};
use super::{prepare, producer};
use crate::check::log::Drain;
use crate::check::{Finding, fifo, order, pop, repeats};
use crate::workload::field::Field;
use crate::workload::{Boxed, Run, Workload, lanes};

const GROUP: &str = "JepsenFifo";

/// Consumers of the group.
const CONSUMERS: u32 = 3;

/// For how long a consumer hides a message that takes long.
const HIDDEN: Duration = Duration::from_secs(15);

/// After the last fault, everything must be consumed within this. A delivery that its consumer left blocks its queue for [`HIDDEN`].
const DRAIN_WAITS: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(in crate::workload) struct FifoWorkload;

impl Workload for FifoWorkload {
    fn prepare(&self, field: &Field) -> Boxed<bool> {
        prepare(field.clone(), "FIFO", GROUP, true)
    }

    fn lanes(&self, field: &Field) -> Vec<Boxed<()>> {
        let mut all = producer::of_groups(field);
        all.extend(lanes(0..CONSUMERS, |lane| consume(field.clone(), lane, false)));
        all
    }

    fn drain(&self, field: &Field) -> Boxed<Result<Vec<Drain>, String>> {
        field.clone().consume_by(DRAIN_WAITS, CONSUMERS, |field, lane| consume(field, lane, true))
    }

    fn reads_files(&self) -> bool {
        false
    }

    fn check(&self, run: Run<'_>) -> Vec<Finding> {
        check(&run, HELD_ALONE)
    }
}

/// Judges a run with an ordered group whose consumers have each message to themselves for at least `held_alone`.
pub(super) fn check(run: &Run<'_>, held_alone: Duration) -> Vec<Finding> {
    let rules = pop::PopRules::new(held_alone);
    let rules = pop::PopRules {
        is_effect_known: true,
        has_names: true,
        is_delivery_logged: run.mode.is_raft(),
        is_ordered: true,
        ..rules
    };
    vec![
        order::check(run.operations),
        fifo::check(run.operations),
        pop::check(run.operations, &run.incidents, rules),
        repeats::check(run.operations, &run.incidents),
    ]
}

async fn consume(field: Field, lane: u32, is_end: bool) {
    let mut dice = field.dice.fork(&format!("fifo consumer {lane}, {is_end}"));
    let mut consumer = SimpleConsumer::start(&field, &field.cluster.topic, GROUP, dice.fork("balancer"))
        .with_breaks((!is_end).then(|| Breaks::new(dice.fork("breaks"))));
    while !field.stopped() {
        for held in consumer.receive().await {
            let luck = if is_end { 100 } else { dice.below(100) };
            if luck < 2 {
                break;
            }
            if luck < 6 {
                // The message takes longer than it is hidden.
                tokio::time::sleep(Duration::from_secs(dice.between(1, 6))).await;
                if !held.hide(HIDDEN).await {
                    break;
                }
                tokio::time::sleep(Duration::from_secs(dice.between(3, 12))).await;
            }
            if !held.acknowledge().await {
                break;
            }
        }
    }
}
