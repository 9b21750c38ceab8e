//! At most one outcome of a half message gets into the log, and every request for it gets a response.

use std::assert_matches;
use std::sync::mpsc;

use super::*;
use crate::log::{LogError, UnknownCause};

fn table(count: u64) -> TransactionTable {
    let table = TransactionTable::default();
    table.with_half_messages(|set| set.record_arrival(count - 1));
    table
}

/// Begins to end a half message; the receiver gets whether that succeeded.
fn start_end(table: &TransactionTable, offset: u64) -> (&'static str, mpsc::Receiver<bool>) {
    let (sender, receiver) = mpsc::channel();
    let is_first = table.start_end(offset, false, Box::new(move |outcome| _ = sender.send(outcome.is_ok())));
    let what = match table.states.lock().waiters(offset) {
        Some(_) if is_first => "first",
        Some(_) => "waits",
        None => "ended",
    };
    (what, receiver)
}

const UNKNOWN: Result<(), BrokerError> =
    Err(BrokerError::Log(LogError::Unknown(UnknownCause::CommitTimeout)));

#[test]
fn of_two_requests_one_gets_into_the_log_and_both_get_a_response() {
    let table = table(3);
    let (first, second) = (start_end(&table, 1), start_end(&table, 1));
    assert_eq!((first.0, second.0), ("first", "waits"));
    assert!(!table.needs_check(1) && table.needs_check(0));
    table.record_end(1);
    table.finish_end(1, AppendOutcome::Stored, &Ok(()));
    assert_eq!((first.1.recv(), second.1.recv()), (Ok(true), Ok(true)));
    assert_eq!(start_end(&table, 1).0, "ended");
}

#[test]
fn an_outcome_that_the_log_refuses_can_be_retried() {
    let table = table(1);
    let first = start_end(&table, 0);
    table.finish_end(0, AppendOutcome::Refused, &Err(LogError::Busy.into()));
    assert_eq!(first.1.recv(), Ok(false));
    assert_eq!(start_end(&table, 0).0, "first");
}

#[test]
fn an_unknown_outcome_blocks_other_requests_until_the_log_resolves_it() {
    let table = table(2);
    let (logged, lost) = (start_end(&table, 0), start_end(&table, 1));
    for offset in [0, 1] {
        table.finish_end(offset, AppendOutcome::Unknown, &UNKNOWN);
    }
    assert_eq!((logged.1.recv(), lost.1.recv()), (Ok(false), Ok(false)));
    let again = [start_end(&table, 0), start_end(&table, 1)];
    assert_eq!((again[0].0, again[1].0), ("waits", "waits"));
    let mut unknown = table.timed_out_outcomes();
    unknown.sort_unstable();
    assert_eq!(unknown, [0, 1]);
    table.record_end(0);
    assert_eq!(again[0].1.recv(), Ok(true));
    table.resolve_timed_out_outcomes(&unknown);
    assert_eq!(again[1].1.recv(), Ok(false), "it was not in the log, and may be tried again");
    assert_eq!((start_end(&table, 0).0, start_end(&table, 1).0), ("ended", "first"));
}

#[test]
fn an_outcome_that_is_applied_before_its_append_returns_leaves_no_state() {
    let table = table(1);
    let first = start_end(&table, 0);
    table.record_end(0);
    table.finish_end(0, AppendOutcome::Unknown, &UNKNOWN);
    assert_eq!(first.1.recv(), Ok(false));
    assert!(table.timed_out_outcomes().is_empty());
    assert_eq!(start_end(&table, 0).0, "ended");
}

#[test]
fn a_replica_that_restores_a_snapshot_has_the_same_state() {
    let before = table(5);
    before.record_end(3);
    before.apply(&Change::from(TransactionChange::GiveUp { halves: vec![0, 3] }).bytes).unwrap();
    before.apply(&Change::from(TransactionChange::Forget { before: 2 }).bytes).unwrap();
    let after = TransactionTable::default();
    after.restore(&before.snapshot()).unwrap();
    assert_eq!(after.snapshot(), before.snapshot());
    assert_eq!(after.open_from(0, 9), [2, 4]);
    let inherited = TransactionTable::default();
    // An earlier release put this into the log of a group that it formed on a classic store.
    let change = TransactionChange::Inherit { halves: before.snapshot() };
    inherited.apply(&Change::from(change).bytes).unwrap();
    assert_eq!(inherited.open_from(0, 9), [2, 4]);
    assert!(after.restore(b"something else").is_err());
}

#[test]
fn a_snapshot_does_not_depend_on_where_the_replica_started() {
    let [early, late] = [100, 9_000].map(|position| {
        let table = table(5);
        table.mark_caught_up(position);
        table.snapshot()
    });
    assert_eq!(early, late);
}

#[test]
fn a_request_that_waits_for_an_outcome_goes_to_the_next_leader() {
    let table = table(1);
    let first = start_end(&table, 0);
    table.finish_end(0, AppendOutcome::Unknown, &UNKNOWN);
    let (sender, receiver) = mpsc::channel();
    let is_first = table.start_end(0, false, Box::new(move |outcome| sender.send(outcome).unwrap()));
    assert!(!is_first && receiver.try_recv().is_err());
    table.leadership_lost();
    assert_eq!(first.1.recv(), Ok(false));
    assert_matches!(receiver.recv(), Ok(Err(BrokerError::Log(LogError::NotLeader { .. }))));
    assert!(table.timed_out_outcomes().is_empty());
}
