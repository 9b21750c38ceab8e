//! *delay*: messages that must stay hidden for a while, across every fault.

use std::time::Duration;

use super::field::{Field, Target};
use super::log::prepare_topic;
use super::pace::Pace;
use super::wire::Extra;
use super::{Boxed, Run, Workload, reader};
use crate::Dice;
use crate::check::Finding;
use crate::check::delay::{DelayRules, check};
use crate::check::log::Drain;
use crate::history::{Answer, Call, Ended};

/// The first levels of the run's `messageDelayLevel`, in milliseconds.
const LEVELS_MS: [u64; 3] = [1_000, 2_000, 5_000];

/// After the last fault, the last message is due this much later at most.
const DRAIN_WAITS: Duration = Duration::from_secs(60);

/// All members have one clock, whose timestamps are rounded to a millisecond.
const EARLY_US: u64 = 1_000;

/// The longest delay of a message that is delayed by time, in milliseconds.
const TIME_MAX_MS: u64 = 8_000;

/// The number of messages that a broker delivers before it saves its progress. They may be delivered again when it dies. Source:
/// `broker/src/timer`.
const TIMERS_BATCH: u64 = 2_048;

/// A classic broker saves the progress of its delay levels this often. Source: `flushDelayOffsetInterval`.
const LEVELS_SAVED_WITHIN_US: u64 = 10_000_000;

/// The next leader repeats deliveries before it delivers messages that are due this much later.
const REPEATED_WITHIN_US: u64 = 15_000_000;

#[derive(Debug)]
pub(super) struct DelayWorkload {
    pub(super) by: DelayedBy,
}

/// The property that sets a message's delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DelayedBy {
    /// RocketMQ's delay level.
    Level,
    /// TIMER_DELAY_MS.
    Time,
}

impl DelayedBy {
    /// Draws the next message's delay in milliseconds, and its properties.
    fn draw(self, choice: &mut Dice) -> (u64, Extra) {
        match self {
            Self::Level => {
                let level = usize::try_from(choice.below(LEVELS_MS.len() as u64)).unwrap_or(0);
                let delay_level = u32::try_from(level).unwrap_or(0) + 1;
                (LEVELS_MS[level], Extra { delay_level, ..Extra::default() })
            }
            Self::Time => {
                let delay_ms = 1 + choice.below(TIME_MAX_MS);
                (delay_ms, Extra { delay_ms, ..Extra::default() })
            }
        }
    }

    fn rules(self) -> DelayRules {
        let rules = DelayRules { early_us: EARLY_US, ..DelayRules::default() };
        match self {
            Self::Level => DelayRules { saved_within_us: LEVELS_SAVED_WITHIN_US, ..rules },
            Self::Time => DelayRules {
                repeats_max: Some(TIMERS_BATCH),
                repeated_within_us: Some(REPEATED_WITHIN_US),
                ..rules
            },
        }
    }
}

impl Workload for DelayWorkload {
    fn prepare(&self, field: &Field) -> Boxed<bool> {
        prepare_topic(field.clone())
    }

    fn lanes(&self, field: &Field) -> Vec<Boxed<()>> {
        let count = Pace::lanes(field.rate);
        let writers = super::lanes(0..count, |lane| write(field.clone(), self.by, lane, count));
        let listeners = super::lanes(0..field.cluster.queues, |queue| listen(field.clone(), queue));
        writers.chain(listeners).collect()
    }

    fn drain(&self, field: &Field) -> Boxed<Result<Vec<Drain>, String>> {
        let field = field.clone();
        Box::pin(async move {
            listen_until_all_are_seen(&field).await;
            Ok(Vec::new())
        })
    }

    fn reads_files(&self) -> bool {
        false
    }

    fn check(&self, run: Run<'_>) -> Vec<Finding> {
        vec![check(run.operations, &run.incidents, self.by.rules())]
    }
}

/// Follows all queues until every acknowledged value has been delivered, or the last message is overdue.
pub(super) async fn listen_until_all_are_seen(field: &Field) {
    field.run_until_all_are_seen(DRAIN_WAITS, field.cluster.queues, listen).await;
}

async fn write(field: Field, by: DelayedBy, lane: u32, lanes: u32) {
    let (wire, process) = (field.wire(), field.process());
    let dice = field.dice.fork(&format!("writer {lane}"));
    let mut pace = Pace::new(field.rate, lanes, lane, dice.fork("pace"));
    let mut target = Target::new(&field.cluster, lane % 4 == 1, dice.fork("target"));
    let mut choice = dice.fork("choice");
    let mut sequence = 0;
    while field.next_turn(&mut pace).await {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let queue = u32::try_from(choice.below(u64::from(field.cluster.queues))).unwrap_or(0);
        let (delay_ms, extra) = by.draw(&mut choice);
        let call = Call::SendDelayed { value, delay_ms };
        let ended = field
            .record(process, call, wire.send(target.next(), queue, value, field.body_bytes, extra))
            .await;
        if matches!(ended, Ended::Ok(_)) {
            field.acknowledged(value);
        }
        target.learn(&ended);
    }
}

/// Follows a queue; each message is a consumption.
pub(super) async fn listen(field: Field, queue: u32) {
    let process = field.process();
    let mut target = Target::new(&field.cluster, false, field.dice.fork(&format!("listener {queue}")));
    let recording = field.clone();
    let consume = move |items: &[(u64, u64)]| {
        for &(offset, value) in items {
            let op =
                recording.recorder.invoke(process, Call::Consume { consumer: process, queue, offset, value });
            recording.recorder.complete(process, op, &Ended::Ok(Answer::Done));
            recording.seen(value);
        }
    };
    let mut turns = 0_u32;
    let at = move || {
        // This reader ignores the results of its pulls, and changes its broker now and then instead.
        turns += 1;
        if turns.is_multiple_of(50) {
            target.turn();
        }
        target.next()
    };
    reader::follow(field, queue, at, consume).await;
}
