//! The life of a transaction, and the lives of all transactions of a broker: pure, time is an argument.
//!
//! ```text
//! Unseen ──► Open ◄──► Parked
//!              └────┬────┘
//!                Ending ──────────► Ended
//!                  ▲ │                ▲
//!     the sender's │ │ a checker's    │ after a minute
//!     own decision │ ▼ rollback       │
//!               Revocable ────────────┘
//! ```
//!
//! Only the leader has `Ending`, and returns to the earlier state if the log refuses the outcome.
//!
//! Always true: [`Halves`] decides whether a transaction is open, parked or ended, because files and snapshots have nothing else. A
//! state without further data takes one bit there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use super::halves::Halves;
use super::stand_ins::Heard;
use crate::error::BrokerError;

/// Receives the outcome of a request to end a transaction. Called on a thread of the log, so it must not block.
pub(super) type OnEnded = Box<dyn FnOnce(Result<EndedBy, BrokerError>) + Send>;

/// Which request has ended a transaction, for the one that gets this as its answer.
#[derive(Debug, Clone, Copy)]
pub(super) enum EndedBy {
    This,
    Another,
}

/// The state of one transaction.
pub(super) enum Life {
    /// The table has not followed the log up to its half message yet. A request can already end it.
    Unseen,
    /// The leader checks back with its producers.
    Open(Heard),
    /// It has had all its checks. A request can still end it, and an operator can open it again.
    Parked,
    /// Its outcome, or the copy that moves it, is on its way to the log.
    Ending(Box<Ending>),
    /// A checker has rolled it back. Until this time its sender can still end it.
    Revocable { until: Instant },
    /// It is committed, rolled back, moved or deleted.
    Ended,
}

/// An outcome on its way to the log.
pub(super) struct Ending {
    /// The state without that outcome. Only its data counts.
    otherwise: Life,
    requests: Requests,
}

/// The requests that wait for an outcome.
#[derive(Default)]
pub(super) struct Requests {
    /// The request that has begun it, until the log responds.
    pub(super) first: Option<OnEnded>,
    /// The later ones.
    pub(super) waiting: Vec<OnEnded>,
    /// Whether the first one answers a check.
    pub(super) answers_check: bool,
}

impl Life {
    fn without_ending(&self) -> &Self {
        if let Self::Ending(ending) = self { &ending.otherwise } else { self }
    }

    /// Whether [`Halves`] cannot express this state.
    fn has_data(&self) -> bool {
        match self {
            Self::Open(heard) => *heard != Heard::NOTHING,
            Self::Ending(_) | Self::Revocable { .. } => true,
            Self::Unseen | Self::Parked | Self::Ended => false,
        }
    }
}

/// The transactions of one broker, by the offsets of their half messages in the half queue.
#[derive(Default)]
pub(super) struct Lives {
    pub(super) halves: Halves,
    /// The states that have data.
    with_data: BTreeMap<u64, Life>,
    /// Those that have become revocable, in the order of the log.
    revocable: VecDeque<u64>,
    /// Those that are ending, if the log could not say whether it has the outcome.
    unknown: BTreeSet<u64>,
    /// Those that an operator has opened again, until their next checks are scheduled.
    pub(super) resumed: Vec<u64>,
    /// Those that are committed, until they are listed for a Java broker. A Raft group writes no such lists.
    pub(super) unlisted: Vec<u64>,
    /// No message after this position of the log has changed a transaction.
    pub(super) relevant_until: u64,
}

impl Lives {
    pub(super) fn of(&self, half: u64) -> &Life {
        match self.with_data.get(&half) {
            Some(ending @ Life::Ending(_)) => ending,
            _ => self.in_log(half),
        }
    }

    /// The state without an outcome that is on its way.
    fn in_log(&self, half: u64) -> &Life {
        let with_data = self.with_data.get(&half).map(Life::without_ending);
        match with_data {
            Some(open @ Life::Open(_)) if self.halves.is_open(half) => open,
            _ if self.halves.is_open(half) => const { &Life::Open(Heard::NOTHING) },
            _ if self.halves.is_parked(half) => const { &Life::Parked },
            _ if half >= self.halves.next() => const { &Life::Unseen },
            Some(revocable @ Life::Revocable { .. }) => revocable,
            _ => const { &Life::Ended },
        }
    }

    /// Replaces the data of a state. An outcome that is on its way stays so.
    fn set(&mut self, half: u64, life: Life) {
        match self.with_data.get_mut(&half) {
            Some(Life::Ending(ending)) => ending.otherwise = life,
            _ if life.has_data() => drop(self.with_data.insert(half, life)),
            _ => drop(self.with_data.remove(&half)),
        }
    }

    /// Whether a checker, or else the sender, can end this transaction once no other outcome is on its way.
    pub(super) fn may_end(&self, half: u64, answers_check: bool) -> bool {
        match self.in_log(half) {
            Life::Unseen | Life::Open(_) | Life::Parked => true,
            Life::Revocable { .. } => !answers_check,
            Life::Ending(_) | Life::Ended => false,
        }
    }

    /// Changes what the leader has heard about a transaction, if that is open.
    pub(super) fn hear<R>(&mut self, half: u64, change: impl FnOnce(&mut Heard) -> R) -> Option<R> {
        let Life::Open(mut heard) = *self.in_log(half) else { return None };
        let result = change(&mut heard);
        self.set(half, Life::Open(heard));
        Some(result)
    }

    /// Forgets what this broker has heard while it was the leader.
    pub(super) fn forget_heard(&mut self) {
        let heard = self.with_data.iter().filter(|(_, life)| matches!(life.without_ending(), Life::Open(_)));
        for half in Vec::from_iter(heard.map(|(half, _)| *half)) {
            self.set(half, Life::Open(Heard::NOTHING));
        }
    }

    /// Ends the checks of a transaction, if it is open.
    pub(super) fn park(&mut self, half: u64) {
        self.halves.give_up(half);
        if self.halves.is_parked(half) {
            self.set(half, Life::Parked);
        }
    }

    /// Makes a transaction ending. It must not be ending yet.
    pub(super) fn begin_ending(&mut self, half: u64, requests: Requests) {
        let otherwise = self.with_data.remove(&half).unwrap_or(Life::Unseen);
        self.with_data.insert(half, Life::Ending(Box::new(Ending { otherwise, requests })));
    }

    /// Makes it ending until the log shows whether it has the outcome.
    pub(super) fn begin_unknown(&mut self, half: u64, answers_check: bool) {
        self.begin_ending(half, Requests { answers_check, ..Requests::default() });
        self.unknown.insert(half);
    }

    /// The requests that wait for the outcome of a transaction, if that is ending.
    pub(super) fn requests(&mut self, half: u64) -> Option<&mut Requests> {
        if let Life::Ending(ending) = self.with_data.get_mut(&half)? {
            Some(&mut ending.requests)
        } else {
            None
        }
    }

    /// Returns a transaction that is ending to the state that the log gives it.
    pub(super) fn stop_ending(&mut self, half: u64) -> Requests {
        self.unknown.remove(&half);
        let (life, requests) = match self.with_data.remove(&half) {
            Some(Life::Ending(ending)) => (ending.otherwise, ending.requests),
            other => (other.unwrap_or(Life::Unseen), Requests::default()),
        };
        self.set(half, life);
        requests
    }

    /// The transactions of which the log could not say whether it has their outcomes.
    pub(super) fn unknown(&self) -> &BTreeSet<u64> {
        &self.unknown
    }

    /// Follows an outcome in the log. Only a checker's rollback is revocable, and any other outcome makes such a rollback final.
    pub(super) fn ended(&mut self, half: u64, revocable_until: Option<Instant>) {
        self.halves.ended(half);
        self.set_revocable(half, revocable_until);
    }

    /// Says whether the outcome of an ended transaction is revocable, and until when.
    pub(super) fn set_revocable(&mut self, half: u64, until: Option<Instant>) {
        self.revocable.extend(until.map(|_| half));
        self.set(half, until.map_or(Life::Ended, |until| Life::Revocable { until }));
    }

    fn revocable_until(&self, half: u64) -> Option<Instant> {
        if let Life::Revocable { until } = self.with_data.get(&half)?.without_ending() {
            Some(*until)
        } else {
            None
        }
    }

    /// Makes the oldest revocable rollbacks final while `is_over` accepts their times.
    pub(super) fn make_final(&mut self, is_over: impl Fn(Instant) -> bool) {
        while let Some(&half) = self.revocable.front() {
            match self.revocable_until(half) {
                Some(until) if is_over(until) => self.set(half, Life::Ended),
                Some(_) => return,
                None => {}
            }
            self.revocable.pop_front();
        }
    }

    /// The number of rollbacks that are revocable beyond this time.
    pub(super) fn revocable_beyond(&self, time: Instant) -> usize {
        self.revocable.iter().filter(|half| self.revocable_until(**half) > Some(time)).count()
    }

    /// The first revocable transaction from `offset` on, unless `other` comes before it.
    pub(super) fn first_revocable_or(&self, offset: u64, other: Option<u64>) -> Option<u64> {
        let mut halves = self.with_data.range(offset..other.unwrap_or(u64::MAX)).map(|(half, _)| *half);
        halves.find(|half| self.revocable_until(*half).is_some()).or(other)
    }

    /// Ends the transactions before this offset: the log has deleted their half messages.
    pub(super) fn forget_before(&mut self, offset: u64) {
        self.halves.forget_before(offset);
        for half in Vec::from_iter(self.with_data.range(..offset).map(|(half, _)| *half)) {
            self.set(half, Life::Ended);
        }
    }
}

impl std::fmt::Debug for Lives {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Lives")
            .field("halves", &self.halves.counts())
            .field("with_data", &self.with_data.len())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_transaction_passes_through_every_state_and_leaves_no_data() {
        let (mut lives, until) = (Lives::default(), Instant::now());
        assert!(matches!(lives.of(0), Life::Unseen));
        lives.halves.arrived(0);
        lives.hear(0, Heard::unknown);
        lives.park(0);
        assert!(matches!(lives.of(0), Life::Parked) && lives.hear(0, Heard::unknown).is_none());
        lives.halves.resume(0);
        assert!(matches!(lives.of(0), Life::Open(Heard::NOTHING)));
        lives.begin_ending(0, Requests::default());
        lives.ended(0, Some(until));
        assert!(matches!(lives.of(0), Life::Ending(_)));
        lives.stop_ending(0);
        lives.make_final(|end| end <= until - Duration::from_millis(1));
        assert!(lives.may_end(0, false) && !lives.may_end(0, true));
        assert_eq!(lives.first_revocable_or(0, Some(7)), Some(0));
        lives.make_final(|end| end <= until);
        assert!(matches!(lives.of(0), Life::Ended));
        assert!(lives.with_data.is_empty() && lives.revocable.is_empty());
    }

    #[test]
    fn a_refused_outcome_leaves_the_state_that_the_log_has_given_meanwhile() {
        let (mut lives, until) = (Lives::default(), Instant::now());
        lives.halves.arrived(2);
        lives.hear(0, Heard::unknown);
        lives.ended(2, Some(until));
        (0..3).for_each(|half| lives.begin_ending(half, Requests::default()));
        lives.park(1);
        lives.make_final(|_| true);
        (0..3).for_each(|half| drop(lives.stop_ending(half)));
        assert!(matches!(lives.of(0), Life::Open(heard) if *heard != Heard::NOTHING));
        assert!(matches!((lives.of(1), lives.of(2)), (Life::Parked, Life::Ended)));
        lives.forget_before(1);
        assert!(lives.with_data.is_empty());
    }
}
