//! *order*: streams of values, one writer and one queue each. The consumer that holds the queue's lock consumes them.

use std::time::Duration;

use tokio::time::Instant;

use super::field::{Field, Target};
use super::log::prepare_group_and_topic;
use super::pace::Pace;
use super::wire::{Extra, Wire};
use super::{Boxed, Run, Workload};
use crate::Dice;
use crate::check::log::Drain;
use crate::check::{Finding, order};
use crate::history::{Answer, Call, Ended};

const GROUP: &str = "JepsenOrderly";

/// Consumers that compete for the locks.
const CONSUMERS: u32 = 2;

/// How long a consumer keeps its locks before it releases them for the others.
const TURN: Duration = Duration::from_secs(4);

/// Locks are renewed this often; a broker forgets them after a minute.
const RENEWS: Duration = Duration::from_secs(1);

/// After the last fault, everything must be delivered within this; longer than the lease of a lost lock.
const DRAIN_WAITS: Duration = Duration::from_secs(90);

#[derive(Debug)]
pub(super) struct OrderWorkload;

impl Workload for OrderWorkload {
    fn prepare(&self, field: &Field) -> Boxed<bool> {
        prepare_group_and_topic(field.clone(), GROUP)
    }

    fn lanes(&self, field: &Field) -> Vec<Boxed<()>> {
        let streams = Pace::lanes(field.rate).min(32);
        let writers = super::lanes(0..streams, |stream| write(field.clone(), stream, streams));
        writers.chain(super::lanes(0..CONSUMERS, |lane| consume(field.clone(), lane))).collect()
    }

    fn drain(&self, field: &Field) -> Boxed<Result<Vec<Drain>, String>> {
        field.clone().drain_by(DRAIN_WAITS, CONSUMERS, |field, lane| consume(field, 100 + lane))
    }

    fn reads_files(&self) -> bool {
        false
    }

    fn check(&self, run: Run<'_>) -> Vec<Finding> {
        vec![order::check(run.operations), order::check_locks(run.operations, &run.incidents)]
    }
}

/// One writer: the next value is sent only after the one before it was answered. A value of unknown outcome is never sent again, so the
/// stream stays in order whether it was stored or not.
async fn write(field: Field, stream: u32, streams: u32) {
    let (wire, process) = (field.wire(), field.process());
    let dice = field.dice.fork(&format!("stream {stream}"));
    let mut pace = Pace::new(field.rate, streams, stream, dice.fork("pace"));
    let mut target = Target::new(&field.cluster, stream % 4 == 1, dice.fork("target"));
    let queue = stream % field.cluster.queues;
    let mut sequence = 0;
    while field.next_turn(&mut pace).await {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let send = wire.send(target.next(), queue, value, field.body_bytes, Extra::default());
        let ended = field.record(process, Call::SendOrdered { stream, value }, send).await;
        if matches!(ended, Ended::Ok(_)) {
            field.acknowledged(value);
        }
        target.learn(&ended);
    }
}

async fn consume(field: Field, lane: u32) {
    let mut dice = field.dice.fork(&format!("orderly {lane}"));
    let mut turns = 0;
    while !field.stopped() {
        turns += 1;
        let name = format!("10.78.1.{lane}@{lane}#{turns}");
        let mut consumer = Orderly {
            wire: field.wire(),
            process: field.process(),
            target: Target::new(&field.cluster, false, dice.fork("turn")),
            field: field.clone(),
            name,
        };
        consumer.turn(&mut dice).await;
    }
}

struct Orderly {
    field: Field,
    wire: Wire,
    process: u32,
    name: String,
    target: Target,
}

impl Orderly {
    /// Locks as many queues as it can, consumes for a while, and releases them.
    async fn turn(&mut self, dice: &mut Dice) {
        let wanted: Vec<u32> = (0..self.field.cluster.queues).filter(|_| dice.chance(60)).collect();
        let until = Instant::now() + TURN;
        while Instant::now() < until && !self.field.stopped() {
            let member = self.target.next();
            let held = match self.wire.heartbeat(member, &self.name, GROUP).await {
                Ended::Ok(_) => self.wire.lock(member, &self.name, GROUP, &wanted).await,
                Ended::Fail(_) | Ended::Unknown(_) => None,
            };
            let Some(held) = held else {
                self.target.turn();
                self.field.rest(Duration::from_millis(200)).await;
                continue;
            };
            let rely = |&queue: &u32| self.field.recorder.invoke(self.process, Call::Lock { queue });
            let locks: Vec<u64> = held.iter().map(rely).collect();
            let renew_at = Instant::now() + RENEWS;
            while Instant::now() < renew_at && !self.field.stopped() {
                let mut idle = true;
                for queue in &held {
                    idle &= !self.step(*queue).await;
                }
                if idle {
                    self.field.rest(Duration::from_millis(50)).await;
                }
            }
            for op in locks {
                self.field.recorder.complete(self.process, op, &Ended::Ok(Answer::Done));
            }
        }
        self.wire.unlock(self.target.next(), &self.name, GROUP, &wanted).await;
    }

    /// Reads the group's offset, consumes one batch, and commits. Returns whether there were messages.
    async fn step(&mut self, queue: u32) -> bool {
        let member = self.target.next();
        let next = match self.wire.committed(member, GROUP, queue).await {
            Ended::Ok(Answer::Value(offset)) => offset.unwrap_or(0),
            _ => {
                self.target.turn();
                return false;
            }
        };
        let Ended::Ok(Answer::Batch { items, .. }) = self.wire.pull(member, GROUP, queue, next).await else {
            return false;
        };
        for &(offset, value) in &items {
            let call = Call::Consume { consumer: self.process, queue, offset, value };
            let op = self.field.recorder.invoke(self.process, call);
            self.field.recorder.complete(self.process, op, &Ended::Ok(Answer::Done));
            self.field.seen(value);
        }
        if let Some((last, _)) = items.last() {
            let _ = self.wire.commit(member, GROUP, queue, last + 1).await;
        }
        !items.is_empty()
    }
}
