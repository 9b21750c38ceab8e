//! Hand-made register histories, and the cross-check with the slow model.

use proptest::prelude::*;

use super::*;
use crate::check::wgl::{TimedOp, Transition, linearizable};
use crate::check::{OutageKind, Verdict};
use crate::view::Mode;

fn key() -> RegisterKey {
    RegisterKey("k".to_owned())
}

fn write(value: u64, invoked: u64, returned: u64, outcome: OpOutcome) -> Operation {
    let call = Call::Write { key: key(), value };
    let response = (outcome == OpOutcome::Ok).then_some(Response::Done);
    Operation {
        op: value,
        process: 0,
        invoked,
        returned: Some(returned),
        outcome,
        call,
        response,
        error: None,
    }
}

fn read(value: Option<u64>, invoked: u64, returned: u64) -> Operation {
    let call = Call::Read { key: key() };
    let response = Some(Response::Value(value));
    Operation {
        op: 0,
        process: 1,
        invoked,
        returned: Some(returned),
        outcome: OpOutcome::Ok,
        call,
        response,
        error: None,
    }
}

fn verdict(operations: &[Operation]) -> Verdict {
    check(operations, &Incidents::none(Mode::Raft), SearchLimits::default()).verdict
}

#[test]
fn a_register_that_behaves_is_valid() {
    let run = [read(None, 1, 2), write(5, 3, 4, OpOutcome::Ok), read(Some(5), 5, 6)];
    assert_eq!(verdict(&run), Verdict::Valid);
}

#[test]
fn a_stale_read_is_invalid() {
    let run = [write(5, 1, 2, OpOutcome::Ok), write(6, 3, 4, OpOutcome::Ok), read(Some(5), 5, 6)];
    assert_eq!(verdict(&run), Verdict::Invalid);
    assert_eq!(verdict(&[write(5, 1, 2, OpOutcome::Ok), read(None, 3, 4)]), Verdict::Invalid);
}

#[test]
fn an_unknown_write_may_take_effect_or_not_but_not_come_and_go() {
    let unseen = [write(5, 1, 2, OpOutcome::Unknown), read(None, 3, 4), read(None, 5, 6)];
    assert_eq!(verdict(&unseen), Verdict::Valid);
    let late = [write(5, 1, 2, OpOutcome::Unknown), read(None, 3, 4), read(Some(5), 5, 6)];
    assert_eq!(verdict(&late), Verdict::Valid);
    let reverted = [write(5, 1, 2, OpOutcome::Unknown), read(Some(5), 3, 4), read(None, 5, 6)];
    assert_eq!(verdict(&reverted), Verdict::Invalid);
}

#[test]
fn a_refused_write_that_is_read_is_invalid() {
    assert_eq!(verdict(&[write(5, 1, 2, OpOutcome::Fail), read(Some(5), 3, 4)]), Verdict::Invalid);
    assert_eq!(verdict(&[read(Some(9), 3, 4)]), Verdict::Invalid);
    assert_eq!(verdict(&[read(Some(5), 1, 2), write(5, 3, 4, OpOutcome::Unknown)]), Verdict::Invalid);
}

fn is_valid_with(operations: &[Operation], kind: OutageKind, at: u64) -> bool {
    let mode = if kind == OutageKind::Failover { Mode::Raft } else { Mode::SingleSync };
    let incidents = Incidents::none(mode).with_outage(kind, at, at);
    check(operations, &incidents, SearchLimits::default()).verdict == Verdict::Valid
}

#[test]
fn an_offset_may_go_back_to_the_end_of_its_empty_queue_where_that_is_documented() {
    let run = |value| [write(5, 1, 2, OpOutcome::Ok), read(Some(value), 4, 5)];
    assert_eq!([0, 3, 6].map(|at| is_valid_with(&run(0), OutageKind::Restart, at)), [false, true, false]);
    assert!(!is_valid_with(&run(4), OutageKind::Crash, 3));
    assert!(!is_valid_with(&run(0), OutageKind::Failover, 3));
    assert_eq!(verdict(&run(0)), Verdict::Invalid);
}

#[test]
fn a_crash_sets_an_offset_back_once_and_by_its_last_seconds_only() {
    let run =
        [write(5, 1, 2, OpOutcome::Ok), write(6, 3, 4, OpOutcome::Ok), read(Some(5), 9_000_000, 9_000_001)];
    assert_eq!([6_000_004, 6_000_005].map(|at| is_valid_with(&run, OutageKind::Crash, at)), [true, false]);
    assert!(!is_valid_with(&run, OutageKind::Restart, 5) && !is_valid_with(&run, OutageKind::Failover, 5));
    let survived = [&run[..], &[read(Some(6), 7, 8)]].concat();
    assert!(!is_valid_with(&survived, OutageKind::Crash, 5));
}

#[test]
fn a_crash_undoes_no_change_of_a_topic_that_a_client_has_seen() {
    let is_valid = |seen, last| {
        let mut run = [
            write(5, 1, 2, OpOutcome::Ok),
            write(6, 3, 4, OpOutcome::Unknown),
            read(Some(seen), 6, 7),
            read(Some(last), 9_000_000, 9_000_001),
        ];
        for operation in &mut run {
            if let Call::Write { key, .. } | Call::Read { key } = &mut operation.call {
                *key = RegisterKey::queues("TopicA");
            }
        }
        is_valid_with(&run, OutageKind::Crash, 8)
    };
    assert!(is_valid(5, 5) && is_valid(6, 6));
    assert!(!is_valid(6, 5));
}

#[test]
fn a_search_that_is_too_long_is_unknown_and_not_a_pass() {
    let run: Vec<_> = (0..20).map(|value| write(value, 2 * value, 2 * value + 1, OpOutcome::Ok)).collect();
    let limits = SearchLimits { operations_max: 10, timeout: Duration::from_secs(1) };
    assert_eq!(check(&run, &Incidents::none(Mode::Raft), limits).verdict, Verdict::Unknown);
    assert_eq!(verdict(&[]), Verdict::Unknown);
}

#[test]
fn many_unknown_writes_do_not_make_the_search_explode() {
    let mut run = Vec::new();
    for value in 0..400 {
        let at = 10 * value;
        let outcome = if value % 3 == 0 { OpOutcome::Unknown } else { OpOutcome::Ok };
        run.push(write(value, at, at + 3, outcome));
        run.push(read(Some(value), at + 4, at + 6));
    }
    assert_eq!(verdict(&run), Verdict::Valid);
}

impl Transition<Option<u64>> for RegisterOp {
    fn apply(&self, state: &Option<u64>) -> Option<Option<u64>> {
        match self {
            Self::Write(value) => Some(Some(*value)),
            Self::Read(value) => (value == state).then_some(*state),
            Self::Restart | Self::ReadOld(_) => None,
        }
    }
}

fn model_accepts(operations: &[Operation]) -> bool {
    let mut timed = Vec::new();
    for operation in operations {
        let step = match (&operation.call, &operation.response) {
            (Call::Write { value, .. }, _) => RegisterOp::Write(*value),
            (_, Some(Response::Value(value))) => RegisterOp::Read(*value),
            _ => continue,
        };
        match operation.outcome {
            OpOutcome::Fail => {}
            OpOutcome::Unknown => timed.push(TimedOp { invoked: operation.invoked, returned: None, step }),
            OpOutcome::Ok => {
                timed.push(TimedOp { invoked: operation.invoked, returned: operation.returned, step })
            }
        }
    }
    linearizable(&timed, &None, &|_: &Option<u64>| true)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn the_search_and_the_slow_model_agree(script in prop::collection::vec((0_u8..8, 0_u64..30, 1_u64..12, 0_u64..5), 1..7)) {
        let mut run = Vec::new();
        for (index, (kind, invoked, length, value)) in (0_u64..).zip(script) {
            let (invoked, returned) = (2 * invoked, 2 * (invoked + length) + 1);
            run.push(match kind {
                0..=2 => write(index, invoked, returned, OpOutcome::Ok),
                3 => write(index, invoked, returned, OpOutcome::Unknown),
                4 => write(index, invoked, returned, OpOutcome::Fail),
                5 => read(None, invoked, returned),
                _ => read(Some(value), invoked, returned),
            });
        }
        prop_assert_eq!(verdict(&run) != Verdict::Invalid, model_accepts(&run), "{:?}", run);
    }
}
