//! The state machine of a transaction, and the states of all transactions of a broker. No I/O; time is an argument.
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
//! A checker is a producer that responds to a transaction check. `Parked` is undecided, but gets no more checks. Only the
//! leader has `Ending`, and returns to the earlier state if the log rejects the outcome.
//!
//! Invariant: `HalfMessageSet` decides whether a transaction is open, parked or ended, because files and snapshots
//! store nothing else. A state without further data takes one bit there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use super::check_history::CheckHistory;
use super::half_message_set::HalfMessageSet;
use crate::error::BrokerError;

/// Receives the outcome of a request to end a transaction. Called on a thread of the log, so it must not block.
pub(super) type OnEnded = Box<dyn FnOnce(Result<EndedBy, BrokerError>) + Send>;

/// Whether the request that receives this ended the transaction, or another one did.
#[derive(Debug, Clone, Copy)]
pub(super) enum EndedBy {
    This,
    Another,
}

pub(super) enum TransactionState {
    /// The table has not applied the half message yet. A request can already end it.
    Unseen,
    /// The leader sends transaction checks for it.
    Open(CheckHistory),
    /// The check limit is reached. A request can still end it, and an operator can reopen it.
    Parked,
    /// An outcome, or the copy that moves the half message, is in flight.
    Ending(Box<PendingEnd>),
    /// A checker has rolled it back. Until this time its sender can still end it.
    Revocable { until: Instant },
    /// It is committed, rolled back, moved or deleted.
    Ended,
}

/// An outcome in flight.
pub(super) struct PendingEnd {
    /// The state to return to. Only its data counts: [`HalfMessageSet`] may have changed meanwhile.
    fallback: TransactionState,
    waiters: EndWaiters,
}

#[derive(Default)]
pub(super) struct EndWaiters {
    /// The request that appended the outcome, until the log responds.
    pub(super) first: Option<OnEnded>,
    /// The later requests.
    pub(super) others: Vec<OnEnded>,
    /// Whether the first request is a check response.
    pub(super) is_check_response: bool,
}

impl TransactionState {
    fn without_ending(&self) -> &Self {
        if let Self::Ending(ending) = self { &ending.fallback } else { self }
    }

    /// Whether [`HalfMessageSet`] cannot express this state.
    fn has_data(&self) -> bool {
        match self {
            Self::Open(history) => *history != CheckHistory::EMPTY,
            Self::Ending(_) | Self::Revocable { .. } => true,
            Self::Unseen | Self::Parked | Self::Ended => false,
        }
    }
}

/// The transactions of one broker, by the offsets of their half messages in the half queue.
#[derive(Default)]
pub(super) struct TransactionStates {
    pub(super) half_messages: HalfMessageSet,
    /// The states that `half_messages` cannot express.
    with_data: BTreeMap<u64, TransactionState>,
    /// The revocable transactions, in log order.
    revocable: VecDeque<u64>,
    /// Ending transactions whose append has an unknown outcome.
    unknown: BTreeSet<u64>,
    /// Transactions that an operator has reopened, until their next checks are scheduled.
    pub(super) resumed: Vec<u64>,
    /// Committed transactions not yet listed in an op message for a RocketMQ broker that takes over. A Raft group lists none.
    pub(super) commits_without_op_message: Vec<u64>,
    /// No message after this position of the log has changed a transaction.
    pub(super) last_change_position: u64,
}

impl TransactionStates {
    pub(super) fn get(&self, half: u64) -> &TransactionState {
        match self.with_data.get(&half) {
            Some(ending @ TransactionState::Ending(_)) => ending,
            _ => self.logged_state(half),
        }
    }

    /// The state, ignoring an in-flight outcome.
    fn logged_state(&self, half: u64) -> &TransactionState {
        let with_data = self.with_data.get(&half).map(TransactionState::without_ending);
        match with_data {
            Some(open @ TransactionState::Open(_)) if self.half_messages.is_open(half) => open,
            _ if self.half_messages.is_open(half) => const { &TransactionState::Open(CheckHistory::EMPTY) },
            _ if self.half_messages.is_parked(half) => const { &TransactionState::Parked },
            _ if half >= self.half_messages.next_offset() => const { &TransactionState::Unseen },
            Some(revocable @ TransactionState::Revocable { .. }) => revocable,
            _ => const { &TransactionState::Ended },
        }
    }

    /// Replaces a state's data, keeping any in-flight outcome.
    fn set(&mut self, half: u64, state: TransactionState) {
        debug_assert!(!matches!(state, TransactionState::Ending(_)), "only start_ending enters Ending");
        match self.with_data.get_mut(&half) {
            Some(TransactionState::Ending(ending)) => ending.fallback = state,
            _ if state.has_data() => drop(self.with_data.insert(half, state)),
            _ => drop(self.with_data.remove(&half)),
        }
    }

    /// Whether a request can end this transaction once no other outcome is in flight.
    pub(super) fn may_end(&self, half: u64, is_check_response: bool) -> bool {
        match self.logged_state(half) {
            TransactionState::Unseen | TransactionState::Open(_) | TransactionState::Parked => true,
            TransactionState::Revocable { .. } => !is_check_response,
            TransactionState::Ending(_) | TransactionState::Ended => false,
        }
    }

    /// Updates a transaction's check history, if it is open.
    pub(super) fn update_history<R>(
        &mut self,
        half: u64,
        change: impl FnOnce(&mut CheckHistory) -> R,
    ) -> Option<R> {
        let TransactionState::Open(mut history) = *self.logged_state(half) else { return None };
        let result = change(&mut history);
        self.set(half, TransactionState::Open(history));
        Some(result)
    }

    pub(super) fn clear_histories(&mut self) {
        let open = self
            .with_data
            .iter()
            .filter(|(_, state)| matches!(state.without_ending(), TransactionState::Open(_)));
        for half in Vec::from_iter(open.map(|(half, _)| *half)) {
            self.set(half, TransactionState::Open(CheckHistory::EMPTY));
        }
    }

    pub(super) fn park(&mut self, half: u64) {
        self.half_messages.park(half);
        if self.half_messages.is_parked(half) {
            self.set(half, TransactionState::Parked);
        }
    }

    /// Enters `Ending`. The transaction must not be in that state yet.
    pub(super) fn start_ending(&mut self, half: u64, waiters: EndWaiters) {
        let fallback = self.with_data.remove(&half).unwrap_or(TransactionState::Unseen);
        debug_assert!(!matches!(fallback, TransactionState::Ending(_)), "at most one outcome is in flight");
        self.with_data.insert(half, TransactionState::Ending(Box::new(PendingEnd { fallback, waiters })));
    }

    /// Enters `Ending` until an append with an unknown outcome is resolved.
    pub(super) fn start_unknown_outcome(&mut self, half: u64, is_check_response: bool) {
        debug_assert!(
            self.may_end(half, is_check_response),
            "an outcome is unknown only until the log has it"
        );
        self.start_ending(half, EndWaiters { is_check_response, ..EndWaiters::default() });
        self.unknown.insert(half);
    }

    /// The requests that wait for the outcome of a transaction, if that is ending.
    pub(super) fn waiters(&mut self, half: u64) -> Option<&mut EndWaiters> {
        if let TransactionState::Ending(ending) = self.with_data.get_mut(&half)? {
            Some(&mut ending.waiters)
        } else {
            None
        }
    }

    /// Leaves `Ending` for the state that the log implies, and returns the waiting requests.
    pub(super) fn stop_ending(&mut self, half: u64) -> EndWaiters {
        let was_unknown = self.unknown.remove(&half);
        debug_assert!(
            !was_unknown || matches!(self.get(half), TransactionState::Ending(_)),
            "a transaction with an unknown outcome is ending"
        );
        let (state, waiters) = match self.with_data.remove(&half) {
            Some(TransactionState::Ending(ending)) => (ending.fallback, ending.waiters),
            other => (other.unwrap_or(TransactionState::Unseen), EndWaiters::default()),
        };
        debug_assert!(
            !was_unknown || waiters.first.is_none(),
            "the first request got its response when the outcome became unknown"
        );
        self.set(half, state);
        waiters
    }

    pub(super) fn unknown(&self) -> &BTreeSet<u64> {
        &self.unknown
    }

    /// Applies a logged outcome. Only a checker's rollback is revocable, and any other outcome makes such a rollback
    /// final.
    pub(super) fn record_end(&mut self, half: u64, revocable_until: Option<Instant>) {
        self.half_messages.record_end(half);
        self.set_revocable(half, revocable_until);
    }

    /// Sets whether an ended transaction's outcome is revocable, and until when.
    pub(super) fn set_revocable(&mut self, half: u64, until: Option<Instant>) {
        self.revocable.extend(until.map(|_| half));
        self.set(half, until.map_or(TransactionState::Ended, |until| TransactionState::Revocable { until }));
    }

    fn revocable_until(&self, half: u64) -> Option<Instant> {
        if let TransactionState::Revocable { until } = self.with_data.get(&half)?.without_ending() {
            Some(*until)
        } else {
            None
        }
    }

    /// Finalizes the oldest revocable rollbacks while `is_expired` holds for their deadlines.
    pub(super) fn finalize_rollbacks(&mut self, is_expired: impl Fn(Instant) -> bool) {
        while let Some(&half) = self.revocable.front() {
            match self.revocable_until(half) {
                Some(until) if is_expired(until) => self.set(half, TransactionState::Ended),
                Some(_) => return,
                None => {}
            }
            self.revocable.pop_front();
        }
    }

    /// The number of rollbacks that are revocable beyond this time.
    pub(super) fn count_revocable_after(&self, time: Instant) -> usize {
        self.revocable.iter().filter(|half| self.revocable_until(**half) > Some(time)).count()
    }

    /// The lower of `other` and the first revocable transaction from `offset` on.
    pub(super) fn min_with_first_revocable(&self, offset: u64, other: Option<u64>) -> Option<u64> {
        let mut offsets = self.with_data.range(offset..other.unwrap_or(u64::MAX)).map(|(half, _)| *half);
        offsets.find(|half| self.revocable_until(*half).is_some()).or(other)
    }

    /// Ends the transactions before this offset: the log has deleted their half messages.
    pub(super) fn remove_before(&mut self, offset: u64) {
        self.half_messages.remove_before(offset);
        for half in Vec::from_iter(self.with_data.range(..offset).map(|(half, _)| *half)) {
            self.set(half, TransactionState::Ended);
        }
    }
}

impl std::fmt::Debug for TransactionStates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransactionStates")
            .field("half_messages", &self.half_messages.counts())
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
        let (mut states, until) = (TransactionStates::default(), Instant::now());
        assert!(matches!(states.get(0), TransactionState::Unseen));
        states.half_messages.record_arrival(0);
        states.update_history(0, CheckHistory::record_unknown);
        states.park(0);
        assert!(
            matches!(states.get(0), TransactionState::Parked)
                && states.update_history(0, CheckHistory::record_unknown).is_none()
        );
        states.half_messages.resume(0);
        assert!(matches!(states.get(0), TransactionState::Open(CheckHistory::EMPTY)));
        states.start_ending(0, EndWaiters::default());
        states.record_end(0, Some(until));
        assert!(matches!(states.get(0), TransactionState::Ending(_)));
        states.stop_ending(0);
        states.finalize_rollbacks(|end| end <= until - Duration::from_millis(1));
        assert!(states.may_end(0, false) && !states.may_end(0, true));
        assert_eq!(states.min_with_first_revocable(0, Some(7)), Some(0));
        states.finalize_rollbacks(|end| end <= until);
        assert!(matches!(states.get(0), TransactionState::Ended));
        assert!(states.with_data.is_empty() && states.revocable.is_empty());
    }

    #[test]
    fn a_refused_outcome_leaves_the_state_that_the_log_has_given_meanwhile() {
        let (mut states, until) = (TransactionStates::default(), Instant::now());
        states.half_messages.record_arrival(2);
        states.update_history(0, CheckHistory::record_unknown);
        states.record_end(2, Some(until));
        (0..3).for_each(|half| states.start_ending(half, EndWaiters::default()));
        states.park(1);
        states.finalize_rollbacks(|_| true);
        (0..3).for_each(|half| drop(states.stop_ending(half)));
        assert!(matches!(states.get(0), TransactionState::Open(history) if *history != CheckHistory::EMPTY));
        assert!(matches!(
            (states.get(1), states.get(2)),
            (TransactionState::Parked, TransactionState::Ended)
        ));
        states.remove_before(1);
        assert!(states.with_data.is_empty());
    }
}
