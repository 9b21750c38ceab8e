//! Tracks the DNS lookups of each host name, and caches the last answer.
//!
//! Invariant: only a later successful lookup replaces a cached answer. While DNS reports that the name does not exist,
//! connections do not use the answer: the address may have been reassigned.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The maximum number of cached names.
const NAMES_MAX: usize = 4096;
/// The maximum number of lookups in flight for one name.
const PENDING_MAX: usize = 8;
/// If a lookup takes longer, its DNS query was probably lost, and the next caller starts another lookup.
const QUERY_LOSS_TIMEOUT: Duration = Duration::from_secs(1);
/// The minimum wait for a fresh answer before falling back to the cached one. Far below a Raft election timeout.
const FALLBACK_DELAY_MIN: Duration = Duration::from_millis(25);
/// The error kind for a negative DNS answer.
pub(super) const NO_SUCH_NAME: io::ErrorKind = io::ErrorKind::HostUnreachable;

/// The addresses of a name, with port 0. Unlike `IpAddr`, `SocketAddr` keeps the IPv6 scope.
pub(super) type DnsAnswer = io::Result<Vec<SocketAddr>>;

#[derive(Debug, Default)]
pub(super) struct DnsCache(BTreeMap<String, Arc<NameLookups>>);

impl DnsCache {
    /// Returns the lookups of `name`. A full cache evicts the least recently looked-up name.
    pub(super) fn get_or_insert(&mut self, name: &str) -> Arc<NameLookups> {
        if self.0.len() >= NAMES_MAX && !self.0.contains_key(name) {
            let oldest = self.0.iter().min_by_key(|(_, lookups)| lookups.state.lock().started_at);
            let oldest = oldest.expect("a full cache has an entry").0.clone();
            self.0.remove(&oldest);
        }
        Arc::clone(self.0.entry(name.to_owned()).or_default())
    }
}

#[derive(Debug, Default)]
pub(super) struct NameLookups {
    state: Mutex<LookupState>,
    finished: Notify,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct DnsLookup {
    /// The sequence number for this name, from 1.
    number: u64,
    started_at: Instant,
}

#[derive(Debug, Default)]
struct LookupState {
    /// The sequence numbers of the latest lookups to start, finish and succeed.
    last_started: u64,
    last_finished: u64,
    last_succeeded: u64,
    /// The number of the latest lookup that has ended with [`NO_SUCH_NAME`].
    last_not_found: u64,
    started_at: Option<Instant>,
    pending: usize,
    addresses: Vec<SocketAddr>,
    failure: Option<io::Error>,
    /// The latency of the last successful lookup that was faster than [`QUERY_LOSS_TIMEOUT`].
    usual_latency: Duration,
}

impl NameLookups {
    /// Returns the latest lookup if it is younger than `age_max` or still in flight. Otherwise passes a new one to
    /// `run`, which must [finish](Self::finish) it.
    pub(super) fn join_or_start(&self, age_max: Duration, run: impl FnOnce(DnsLookup)) -> DnsLookup {
        let mut state = self.state.lock();
        if let Some(started_at) = state.started_at {
            let age = started_at.elapsed();
            let is_in_flight = state.last_finished < state.last_started && age < QUERY_LOSS_TIMEOUT;
            if age < age_max || is_in_flight || state.pending >= PENDING_MAX {
                return DnsLookup { number: state.last_started, started_at };
            }
        }
        let lookup = state.start_lookup();
        drop(state);
        run(lookup);
        lookup
    }

    /// Runs a lookup on this thread, unless the latest one has succeeded and is younger than `age_max`.
    pub(super) fn run_blocking(&self, age_max: Duration, look_up: impl FnOnce() -> DnsAnswer) {
        let mut state = self.state.lock();
        if state.last_succeeded == state.last_started
            && state.started_at.is_some_and(|at| at.elapsed() < age_max)
        {
            return;
        }
        let lookup = state.start_lookup();
        drop(state);
        self.finish(lookup, look_up());
    }

    pub(super) fn finish(&self, lookup: DnsLookup, answer: DnsAnswer) {
        let mut state = self.state.lock();
        state.pending -= 1;
        state.last_finished = state.last_finished.max(lookup.number);
        match answer {
            Ok(addresses) if lookup.number > state.last_succeeded => {
                state.last_succeeded = lookup.number;
                state.addresses = addresses;
                let took = lookup.started_at.elapsed();
                if took < QUERY_LOSS_TIMEOUT {
                    state.usual_latency = took;
                }
            }
            Ok(_) => {}
            Err(error) => {
                if error.kind() == NO_SUCH_NAME {
                    state.last_not_found = state.last_not_found.max(lookup.number);
                }
                state.failure = Some(error);
            }
        }
        drop(state);
        self.finished.notify_waiters();
    }

    /// The cached addresses, even if DNS has since reported that the name does not exist.
    pub(super) fn last_addresses(&self) -> Vec<SocketAddr> {
        self.state.lock().addresses.clone()
    }

    /// The cached addresses, or the error if none are usable.
    pub(super) fn last_answer(&self) -> DnsAnswer {
        let state = self.state.lock();
        match &state.failure {
            Some(error) if state.last_succeeded <= state.last_not_found => {
                Err(io::Error::new(error.kind(), error.to_string()))
            }
            _ => Ok(state.addresses.clone()),
        }
    }

    /// Whether `lookup` or a later one has succeeded.
    pub(super) fn has_succeeded(&self, lookup: DnsLookup) -> bool {
        self.state.lock().last_succeeded >= lookup.number
    }

    pub(super) async fn wait_for_success(&self, lookup: DnsLookup) {
        self.wait_until(|state| state.last_succeeded >= lookup.number).await;
    }

    pub(super) async fn wait_for_first_lookup(&self) {
        self.wait_until(|state| state.last_finished > 0).await;
    }

    /// Waits until `lookup` has finished, or any usable answer is cached.
    pub(super) async fn wait_for_any_answer(&self, lookup: DnsLookup) {
        self.wait_until(|state| {
            state.last_finished >= lookup.number || state.last_succeeded > state.last_not_found
        })
        .await;
    }

    /// Waits until this lookup has ended, or has taken much longer than usual.
    pub(super) async fn wait_until_finished_or_late(&self, lookup: DnsLookup) {
        let late_at = lookup.started_at + FALLBACK_DELAY_MIN + self.state.lock().usual_latency * 2;
        let _ =
            tokio::time::timeout_at(late_at, self.wait_until(|state| state.last_finished >= lookup.number))
                .await;
    }

    async fn wait_until(&self, condition: impl Fn(&LookupState) -> bool) {
        loop {
            let finished = self.finished.notified();
            if condition(&self.state.lock()) {
                return;
            }
            finished.await;
        }
    }
}

impl LookupState {
    fn start_lookup(&mut self) -> DnsLookup {
        self.last_started += 1;
        self.pending += 1;
        DnsLookup { number: self.last_started, started_at: *self.started_at.insert(Instant::now()) }
    }
}
