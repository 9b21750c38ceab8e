//! At most one outcome of a half message gets into the log, and every request for it is answered.

use std::sync::mpsc;

use super::*;
use crate::log::{LogError, UnknownCause};

fn table(halves: u64) -> TransactionTable {
    let table = TransactionTable::default();
    table.with_halves(|known| known.arrived(halves - 1));
    table
}

/// Begins to end a half message; the receiver gets whether that succeeded.
fn begin(table: &TransactionTable, offset: u64) -> (&'static str, mpsc::Receiver<bool>) {
    let (sender, receiver) = mpsc::channel();
    let is_first = table.begin(offset, false, Box::new(move |outcome| _ = sender.send(outcome.is_ok())));
    let what = match table.lives.lock().requests(offset) {
        Some(_) if is_first => "first",
        Some(_) => "waits",
        None => "ended",
    };
    (what, receiver)
}

const UNKNOWN: Result<(), BrokerError> =
    Err(BrokerError::Log(LogError::Unknown(UnknownCause::CommitTimeout)));

#[test]
fn of_two_requests_one_gets_into_the_log_and_both_are_answered() {
    let table = table(3);
    let (first, second) = (begin(&table, 1), begin(&table, 1));
    assert_eq!((first.0, second.0), ("first", "waits"));
    assert!(!table.is_asked_about(1) && table.is_asked_about(0));
    table.ended(1);
    table.end(1, Outcome::Kept, &Ok(()));
    assert_eq!((first.1.recv(), second.1.recv()), (Ok(true), Ok(true)));
    assert_eq!(begin(&table, 1).0, "ended");
}

#[test]
fn what_the_log_refuses_can_be_tried_again() {
    let table = table(1);
    let first = begin(&table, 0);
    table.end(0, Outcome::Refused, &Err(LogError::Busy.into()));
    assert_eq!(first.1.recv(), Ok(false));
    assert_eq!(begin(&table, 0).0, "first");
}

#[test]
fn an_unknown_outcome_keeps_everybody_else_out_until_the_log_has_shown_what_it_has() {
    let table = table(2);
    let (shown, lost) = (begin(&table, 0), begin(&table, 1));
    for offset in [0, 1] {
        table.end(offset, Outcome::Unknown, &UNKNOWN);
    }
    assert_eq!((shown.1.recv(), lost.1.recv()), (Ok(false), Ok(false)));
    let again = [begin(&table, 0), begin(&table, 1)];
    assert_eq!((again[0].0, again[1].0), ("waits", "waits"));
    let mut unknown = table.unknown();
    unknown.sort_unstable();
    assert_eq!(unknown, [0, 1]);
    table.ended(0);
    assert_eq!(again[0].1.recv(), Ok(true));
    table.settle(&unknown);
    assert_eq!(again[1].1.recv(), Ok(false), "it was not in the log, and may be tried again");
    assert_eq!((begin(&table, 0).0, begin(&table, 1).0), ("ended", "first"));
}

#[test]
fn an_outcome_that_the_log_shows_before_it_says_so_leaves_nothing_behind() {
    let table = table(1);
    let first = begin(&table, 0);
    table.ended(0);
    table.end(0, Outcome::Unknown, &UNKNOWN);
    assert_eq!(first.1.recv(), Ok(false));
    assert!(table.unknown().is_empty());
    assert_eq!(begin(&table, 0).0, "ended");
}

#[test]
fn a_replica_that_takes_over_a_snapshot_knows_the_same() {
    let before = table(5);
    before.ended(3);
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
        table.caught_up(position);
        table.snapshot()
    });
    assert_eq!(early, late);
}

#[test]
fn a_request_that_waits_for_an_outcome_goes_to_the_next_leader() {
    let table = table(1);
    let first = begin(&table, 0);
    table.end(0, Outcome::Unknown, &UNKNOWN);
    let (sender, receiver) = mpsc::channel();
    let is_first = table.begin(0, false, Box::new(move |outcome| sender.send(outcome).unwrap()));
    assert!(!is_first && receiver.try_recv().is_err());
    table.leadership_lost();
    assert_eq!(first.1.recv(), Ok(false));
    assert!(matches!(receiver.recv(), Ok(Err(BrokerError::Log(LogError::NotLeader { .. })))));
    assert!(table.unknown().is_empty());
}
