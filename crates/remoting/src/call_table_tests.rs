//! Tests of the call table.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Wake;
use std::time::Duration;

use protocol::{RequestCode, ResponseCode};

use super::*;

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn response_with(opaque: i32) -> RemotingCommand {
    let mut request = RemotingCommand::request(RequestCode::HeartBeat);
    request.opaque = opaque;
    RemotingCommand::response(ResponseCode::Success).answers(&request)
}

fn closed() -> RemotingError {
    RemotingError::Closed { peer: ([127, 0, 0, 1], 1).into() }
}

fn second(n: u64) -> Instant {
    static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    *START.get_or_init(Instant::now) + Duration::from_secs(n)
}

fn register(calls: &mut CallTable, deadline: u64) -> i32 {
    calls.register(second(deadline), None).map_err(|(refused, _)| refused).unwrap()
}

#[test]
fn a_response_reaches_its_call_only_once() {
    let mut calls = CallTable::new(4);
    let count = Arc::new(WakeCounter::default());
    let waker = Waker::from(count.clone());
    let mut cx = Context::from_waker(&waker);
    let first = register(&mut calls, 3);
    let other = register(&mut calls, 3);
    assert!(calls.poll(other, &mut cx).is_pending());
    assert!(calls.poll(first, &mut cx).is_pending());
    calls.complete(response_with(other)).unwrap().run();
    assert!(calls.complete(response_with(other)).is_none());
    assert_eq!(count.0.load(Ordering::Relaxed), 1);
    assert!(calls.poll(first, &mut cx).is_pending());
    assert!(matches!(calls.poll(other, &mut cx), Poll::Ready(Ok(command)) if command.opaque == other));
    assert_eq!(calls.pending(), 1);
}

#[test]
fn a_late_response_never_reaches_the_call_that_reused_the_slot() {
    let mut calls = CallTable::new(1);
    let first = register(&mut calls, 1);
    calls.cancel(first);
    let again = register(&mut calls, 1);
    assert_ne!(first, again);
    assert!(calls.complete(response_with(first)).is_none());
    assert_eq!(calls.pending(), 1);
}

#[test]
fn the_table_refuses_more_than_its_limit_and_takes_calls_again_afterwards() {
    let mut calls = CallTable::new(2);
    let first = register(&mut calls, 1);
    register(&mut calls, 1);
    assert!(matches!(calls.register(second(1), None), Err((CallRejection::Full, None))));
    calls.cancel(first);
    assert!(calls.register(second(1), None).is_ok());
}

#[test]
fn calls_expire_at_their_own_deadline() {
    let mut calls = CallTable::new(8);
    let near = register(&mut calls, 1);
    let far = register(&mut calls, 5);
    let mut completions = Vec::new();
    calls.expire(second(0), closed, &mut completions);
    assert_eq!(calls.pending(), 2);
    calls.expire(second(2), closed, &mut completions);
    assert_eq!((calls.pending(), calls.next_deadline()), (1, Some(second(5))));
    let mut cx = Context::from_waker(Waker::noop());
    assert!(matches!(calls.poll(near, &mut cx), Poll::Ready(Err(RemotingError::Closed { .. }))));
    assert!(calls.poll(far, &mut cx).is_pending());
}

#[test]
fn closing_ends_every_call_at_once_and_refuses_new_ones() {
    let mut calls = CallTable::new(8);
    let count = Arc::new(AtomicUsize::new(0));
    for _ in 0..3 {
        let count = count.clone();
        let callback = move |result: CallResult| {
            assert!(result.is_err());
            count.fetch_add(1, Ordering::Relaxed);
        };
        assert!(calls.register(second(1), Some(Box::new(callback))).is_ok());
    }
    let mut completions = Vec::new();
    calls.close(closed, &mut completions);
    completions.into_iter().for_each(CallCompletion::run);
    assert_eq!(count.load(Ordering::Relaxed), 3);
    assert_eq!(calls.pending(), 0);
    assert!(matches!(calls.register(second(1), None), Err((CallRejection::Closed, None))));
}

#[test]
fn opaques_stay_positive_however_often_a_slot_is_reused() {
    let mut calls = CallTable::new(1);
    for _ in 0..70_000 {
        let opaque = register(&mut calls, 1);
        assert!(opaque >= 0);
        calls.cancel(opaque);
    }
}
