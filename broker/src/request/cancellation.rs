//! Cancels forwarded long-polling requests at the leader.
//!
//! The leader has no connection to the client of a forwarded request, so it could deliver a message to a consumer that
//! has gone. The follower therefore adds a call id to each request that long polling may hold, and sends GIVE_UP_CALL
//! with that id when the client stops waiting.

use std::collections::HashMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode, trireme_fields};
use remoting::Connection;

use super::caller::{Caller, CancelFlag};
use super::handler_spec::{Access, HandlerSpec, Request, Runner};
use super::reply::{HandlerResult, success};

/// The leader's cancel flags for held calls, by follower connection and call id.
#[derive(Debug, Default)]
pub(crate) struct Cancellations {
    flags: Mutex<HashMap<(u64, i64), Weak<CancelFlag>>>,
}

/// From this size on, the flags of finished calls are pruned.
const PRUNE_THRESHOLD: usize = 1_024;

impl Cancellations {
    pub(super) fn register(&self, connection: u64, call: i64) -> Arc<CancelFlag> {
        let flag = Arc::new(CancelFlag::default());
        let mut flags = self.flags.lock();
        if flags.len() >= PRUNE_THRESHOLD && flags.len() == flags.capacity() {
            flags.retain(|_, flag| flag.strong_count() > 0);
        }
        flags.insert((connection, call), Arc::downgrade(&flag));
        flag
    }

    pub(super) fn remove_connection(&self, connection: u64) {
        let mut flags = self.flags.lock();
        if !flags.is_empty() {
            flags.retain(|(owner, _), _| *owner != connection);
        }
    }

    pub(super) fn cancel(&self, connection: u64, call: i64) {
        if let Some(flag) = self.flags.lock().remove(&(connection, call)).and_then(|flag| flag.upgrade()) {
            flag.set();
        }
    }
}

/// The handler of GIVE_UP_CALL. A connection can cancel only its own calls.
pub(super) fn handlers(cancellations: &Arc<Cancellations>) -> Vec<HandlerSpec> {
    vec![
        HandlerSpec::new(
            RequestCode::GiveUpCall,
            Access::Change,
            Runner::inline(cancellations, handle_cancel),
        )
        .served_by_followers(),
    ]
}

fn handle_cancel(cancellations: &Arc<Cancellations>, request: &Request) -> HandlerResult {
    let call =
        request.command.ext_fields.get(trireme_fields::LONG_POLL_ID).and_then(|call| call.parse().ok());
    call.into_iter().for_each(|call| cancellations.cancel(request.caller.connection_id(), call));
    Ok(success())
}

/// A follower's calls that the leader may hold, by client connection id.
#[derive(Debug, Default)]
pub(super) struct HeldCalls {
    calls: Mutex<HashMap<u64, Vec<HeldCall>>>,
    next_id: AtomicI64,
}

#[derive(Debug)]
struct HeldCall {
    number: i64,
    caller: Caller,
    leader: Arc<Connection>,
}

impl HeldCalls {
    pub(super) fn add(&self, caller: &Caller, leader: &Arc<Connection>) -> i64 {
        let number = self.next_id.fetch_add(1, Ordering::Relaxed);
        let call = HeldCall { number, caller: caller.clone(), leader: Arc::clone(leader) };
        self.calls.lock().entry(caller.connection_id()).or_default().push(call);
        number
    }

    /// One caller for each client connection that has a held call.
    pub(super) fn callers(&self) -> Vec<Caller> {
        self.calls.lock().values().filter_map(|calls| Some(calls.first()?.caller.clone())).collect()
    }

    pub(super) fn remove(&self, caller: u64, number: i64) {
        self.remove_if(caller, |call| call.number == number);
    }

    /// Cancels this connection's calls whose clients no longer wait.
    pub(super) fn cancel_abandoned(&self, caller: u64) {
        for call in self.remove_if(caller, |call| call.caller.is_cancelled()) {
            send_cancel(&call.leader, call.number);
        }
    }

    fn remove_if(&self, caller: u64, is_selected: impl Fn(&HeldCall) -> bool) -> Vec<HeldCall> {
        let mut calls = self.calls.lock();
        let Some(caller_calls) = calls.get_mut(&caller) else { return Vec::new() };
        let taken = caller_calls.extract_if(.., |call| is_selected(call)).collect();
        if caller_calls.is_empty() {
            calls.remove(&caller);
        }
        taken
    }
}

/// Best effort: if this is lost, the leader's response finds no client, and its deliveries are undone.
pub(super) fn send_cancel(leader: &Connection, call: i64) {
    let command = RemotingCommand::request(RequestCode::GiveUpCall);
    let _ = leader.oneway(command.with_ext(trireme_fields::LONG_POLL_ID, &call.to_string()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_cancels_only_its_own_calls_and_ended_calls_are_pruned() {
        let cancellations = Cancellations::default();
        let (own, other) = (cancellations.register(1, 7), cancellations.register(2, 7));
        cancellations.cancel(1, 7);
        cancellations.cancel(1, 8);
        assert!(own.is_set() && !other.is_set());
        for call in 0..100_000 {
            drop(cancellations.register(1, call));
        }
        assert!(cancellations.flags.lock().len() < 4 * PRUNE_THRESHOLD);
        cancellations.remove_connection(1);
        assert_eq!(cancellations.flags.lock().len(), 1);
    }
}
