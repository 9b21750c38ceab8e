//! *push* and *pushfifo*: push consumers of an ordinary or an ordered group. They work on some messages for longer than a lease, and end
//! while they hold messages: killed, with their machine, or closed by their application. A new consumer replaces each at once.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::consumer::InHand;
use super::push_consumer::{HELD_ALONE, PushConsumer};
use super::{fifo, prepare, producer, receive};
use crate::Dice;
use crate::check::log::Drain;
use crate::check::{Finding, leases};
use crate::workload::field::Field;
use crate::workload::{Boxed, Run, Workload, lanes};

const GROUP: &str = "JepsenPush";

/// Consumers of the group.
const CONSUMERS: u32 = 2;

/// After the last fault, everything must be consumed within this: a lease, and some time to spare.
const DRAIN_WAITS: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug)]
pub(in crate::workload) struct PushWorkload {
    pub(in crate::workload) is_ordered: bool,
}

impl Workload for PushWorkload {
    fn prepare(&self, field: &Field) -> Boxed<bool> {
        prepare(field.clone(), if self.is_ordered { "FIFO" } else { "MIXED" }, GROUP, self.is_ordered)
    }

    fn lanes(&self, field: &Field) -> Vec<Boxed<()>> {
        let mut all = if self.is_ordered { producer::of_groups(field) } else { producer::of_any(field) };
        all.extend(lanes(0..CONSUMERS, |lane| self.consume(field.clone(), lane, false)));
        all
    }

    fn drain(&self, field: &Field) -> Boxed<Result<Vec<Drain>, String>> {
        let workload = *self;
        field.clone().drain_by(DRAIN_WAITS, CONSUMERS, move |field, lane| workload.consume(field, lane, true))
    }

    fn reads_files(&self) -> bool {
        false
    }

    fn check(&self, run: Run<'_>) -> Vec<Finding> {
        let mut findings = vec![leases::check(run.operations, &run.incidents, self.is_ordered)];
        let check = if self.is_ordered { fifo::check } else { receive::check };
        findings.extend(check(&run, HELD_ALONE));
        findings
    }
}

impl PushWorkload {
    /// Runs one consumer after the other. That of the drain acknowledges everything at once, and stays.
    async fn consume(self, field: Field, lane: u32, is_end: bool) {
        let mut dice = field.dice.fork(&format!("push consumer {lane}, {is_end}"));
        let (mut stop, mut vanished) = (field.stop.clone(), JoinSet::new());
        while !field.stopped() {
            let mut consumer = PushConsumer::start(&field, GROUP, Dice::new(dice.roll()), !is_end);
            // A long life shows leases that heartbeats renew for a message that the consumer does not hold.
            let seconds = if dice.chance(60) { dice.between(5, 60) } else { dice.between(100, 400) };
            let listener = |messages| self.listen(messages, (!is_end).then_some(&mut dice));
            let is_stopped = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => true,
                () = sleep(Duration::from_secs(seconds)), if !is_end => false,
                () = consumer.consume(listener) => false,
            };
            match dice.below(3) {
                0 if !is_stopped => consumer.kill(),
                1 if !is_stopped => _ = vanished.spawn(consumer.vanish()),
                _ => consumer.terminate().await,
            }
        }
    }

    /// Works on the messages of one response: one after the other in an ordered group, or else side by side.
    fn listen(self, messages: Vec<InHand>, mut dice: Option<&mut Dice>) -> Boxed<()> {
        let work = |held: InHand| {
            let (time, retry_after) = dice.as_deref_mut().map(|dice| self.plan(dice)).unwrap_or_default();
            async move {
                sleep(time).await;
                match retry_after {
                    Some(pause) => held.hide(pause).await,
                    None => held.acknowledge().await,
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

    /// How long the listener works on a message, and when the message shall come again if the listener fails.
    fn plan(self, dice: &mut Dice) -> (Duration, Option<Duration>) {
        let luck = dice.below(1_000);
        let mut seconds = |from, to| Duration::from_secs(dice.between(from, to));
        match (self.is_ordered, luck) {
            // A slow message of an ordered group blocks its queue, and a failed one is retried by the client alone.
            (true, 0..4) | (false, 0..20) => (seconds(62, 80), None),
            (true, 4..100) | (false, 20..200) => (seconds(1, 8), None),
            (false, 200..250) => (Duration::ZERO, Some(seconds(1, 10))),
            _ => (Duration::ZERO, None),
        }
    }
}
