//! Tracks remoting connections that get only "no leader" responses (docs/adr/0091). `lifecycle::readiness` decides when
//! to reset them, so that their clients reconnect through the load balancer.
//!
//! Invariant: a heartbeat counts neither as served nor as refused.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use protocol::RequestCode;
use tokio::time::Instant;

use super::Forwarder;
use crate::request::caller::Caller;
use crate::request::channel::ClientChannel;
use crate::request::handler_spec::Request;
use crate::request::health::UNSERVED_TIMEOUT;

/// When a connection first got "no leader", and the connection.
type RefusedSince = (Instant, Arc<dyn ClientChannel>);

/// The connections whose requests have found no leader since one was last served.
#[derive(Debug, Default)]
pub(in crate::request) struct UnservedConnections {
    /// Lets served requests skip the lock.
    has_any: AtomicBool,
    /// By connection id.
    connections: Mutex<BTreeMap<u64, RefusedSince>>,
}

impl UnservedConnections {
    pub(in crate::request) fn record_refused(&self, request: &Request) {
        if RequestCode::HeartBeat != request.command.code {
            self.add(&request.caller);
        }
    }

    /// Records a request that this broker serves itself.
    pub(in crate::request) fn record_served(&self, request: &Request) {
        if self.has_any.load(Relaxed) && RequestCode::HeartBeat != request.command.code {
            self.remove(request.caller.connection_id());
        }
    }

    pub(in crate::request) fn remove(&self, connection: u64) {
        self.connections.lock().remove(&connection);
    }

    fn add(&self, caller: &Caller) {
        if !caller.is_cancelled() {
            let mut connections = self.connections.lock();
            connections
                .entry(caller.connection_id())
                .or_insert_with(|| (Instant::now(), Arc::clone(caller.channel())));
            self.has_any.store(true, Relaxed);
        }
    }
}

impl Forwarder {
    /// Called while this replica has contact with a leader.
    pub(crate) fn clear_unserved(&self) {
        let mut connections = self.unserved.connections.lock();
        connections.clear();
        self.unserved.has_any.store(false, Relaxed);
    }

    /// Resets the connections that have been unserved for too long. Called repeatedly while this replica is
    /// partitioned.
    pub(crate) fn reset_unserved(&self) {
        // The lost leader will not respond to the long polls that it holds, and they fail only after their polling time.
        self.held_calls.callers().iter().for_each(|caller| self.unserved.add(caller));
        let is_overdue = |_: &u64, (since, _): &mut (Instant, _)| since.elapsed() >= UNSERVED_TIMEOUT;
        let overdue: Vec<_> = self.unserved.connections.lock().extract_if(.., is_overdue).collect();
        overdue.into_iter().for_each(|(_, (_, channel))| channel.reset());
    }
}
