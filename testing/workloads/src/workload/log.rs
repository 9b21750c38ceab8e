//! *log*: writers send unique values to many queues, readers follow every queue at the master and at the others, tails are asked for
//! everywhere; in the end every replica's copy is read completely.

use std::time::Duration;

use super::field::{Field, Target};
use super::pace::Pace;
use super::wire::Extra;
use super::{Boxed, Run, Workload, reader};
use crate::check::log::{Drain, LogHistory, LogRules};
use crate::check::{Finding, log, loss};
use crate::history::{Call, Ended};
use crate::view::Member;

/// Lanes that ask for tails, and how often each does.
const TAIL_LANES: u32 = 2;
const TAILS_A_SECOND: u32 = 40;

/// One lane in this many takes a random broker each time: followers must serve too.
const WANDERER_EVERY: u32 = 4;

/// The time between two sends to each broker, and so the precision with which recovery is measured.
const PULSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct LogWorkload;

impl Workload for LogWorkload {
    fn prepare(&self, field: &Field) -> Boxed<bool> {
        prepare_topic(field.clone())
    }

    fn lanes(&self, field: &Field) -> Vec<Boxed<()>> {
        let mut lanes: Vec<Boxed<()>> = Vec::new();
        let count = Pace::lanes(field.rate);
        lanes.extend(super::lanes(0..count, |lane| write(field.clone(), lane, count)));
        if field.cluster.mode.is_raft() {
            lanes.extend(super::lanes(field.cluster.members(), |member| pulse(field.clone(), member)));
        }
        lanes.extend(super::lanes(0..TAIL_LANES, |lane| ask_tails(field.clone(), lane)));
        for queue in 0..field.cluster.queues {
            let mut target =
                Target::new(&field.cluster, queue % 2 == 1, field.dice.fork(&format!("reader {queue}")));
            let at = move || target.next();
            lanes.push(Box::pin(reader::follow(field.clone(), queue, at, |_| {})));
        }
        lanes
    }

    fn drain(&self, field: &Field) -> Boxed<Result<Vec<Drain>, String>> {
        let field = field.clone();
        Box::pin(async move {
            let mut drains = reader::drain(&field, "consumer", 0).await?;
            if field.cluster.mode.is_raft() {
                for member in field.cluster.members().filter(|member| *member != 0) {
                    drains.extend(reader::drain(&field, &format!("consumer at n{member}"), member).await?);
                }
            }
            Ok(drains)
        })
    }

    fn reads_files(&self) -> bool {
        true
    }

    fn check(&self, run: Run<'_>) -> Vec<Finding> {
        let rules = LogRules { retention: run.retention, exact_tails: true, ..run.gaps() };
        let history = LogHistory::from_operations(run.operations, run.drains);
        let (history, documented) = loss::excuse(history, run.promise, &loss::power_cuts(&run.incidents));
        vec![log::check(&history, rules), documented]
    }
}

/// Creates the run's topic, for every workload that sends.
pub(super) fn prepare_topic(field: Field) -> Boxed<bool> {
    Box::pin(async move {
        let Some(leader) = field.probe.leader().await else { return false };
        field.probe.make_topic(leader, &field.cluster.topic, field.cluster.queues).await
    })
}

/// Makes a consumer group, and then the run's topic.
pub(super) fn prepare_group_and_topic(field: Field, group: &'static str) -> Boxed<bool> {
    Box::pin(async move {
        let Some(leader) = field.probe.leader().await else { return false };
        let made = field.wire().make_group(leader, group).await;
        matches!(made, Ended::Ok(_)) && prepare_topic(field).await
    })
}

async fn write(field: Field, lane: u32, lanes: u32) {
    let (wire, process) = (field.wire(), field.process());
    let dice = field.dice.fork(&format!("writer {lane}"));
    let mut pace = Pace::new(field.rate, lanes, lane, dice.fork("pace"));
    let mut target = Target::new(&field.cluster, lane % WANDERER_EVERY == 1, dice.fork("target"));
    let mut choice = dice.fork("queue");
    let mut sequence = 0;
    while field.next_turn(&mut pace).await {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let queue = u32::try_from(choice.below(u64::from(field.cluster.queues))).unwrap_or(0);
        let send = wire.send(target.next(), queue, value, field.body_bytes, Extra::default());
        target.learn(&field.record(process, Call::Send { queue, value }, send).await);
    }
}

/// One send to one broker every [`PULSE`], whether or not the ones before were answered: the first success after a fault is the time of
/// recovery, even while lanes still wait.
async fn pulse(field: Field, member: Member) {
    let (wire, process) = (field.wire(), field.process());
    let mut choice = field.dice.fork(&format!("pulse {member}"));
    let mut sends = tokio::task::JoinSet::new();
    let mut sequence = 0;
    while !field.stopped() {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let queue = u32::try_from(choice.below(u64::from(field.cluster.queues))).unwrap_or(0);
        let (wire, sending) = (wire.clone(), field.clone());
        sends.spawn(async move {
            let send = wire.send(member, queue, value, sending.body_bytes, Extra::default());
            sending.record(process, Call::Send { queue, value }, send).await;
        });
        while sends.try_join_next().is_some() {}
        field.rest(PULSE).await;
    }
    while sends.join_next().await.is_some() {}
}

async fn ask_tails(field: Field, lane: u32) {
    let (wire, process) = (field.wire(), field.process());
    let dice = field.dice.fork(&format!("tail {lane}"));
    let mut pace = Pace::new(TAILS_A_SECOND / field.calm, 1, 0, dice.fork("pace"));
    let mut target = Target::new(&field.cluster, lane.is_multiple_of(2), dice.fork("target"));
    let mut choice = dice.fork("queue");
    while field.next_turn(&mut pace).await {
        let queue = u32::try_from(choice.below(u64::from(field.cluster.queues))).unwrap_or(0);
        let node = target.next();
        target.learn(&field.record(process, Call::Tail { queue, node }, wire.tail(node, queue)).await);
    }
}
