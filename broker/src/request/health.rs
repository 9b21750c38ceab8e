//! A broker's health as reported to load balancers and probes (docs/adr/0091). `lifecycle` supplies the status.
//!
//! Invariant: a broker whose readiness was not checked recently neither disconnects clients nor delays its shutdown.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use daemon::health_check::{HealthProbe, ProbeResult};
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

/// How long after a readiness check a load balancer is assumed present. AWS checks every 30 s by default.
const CHECK_TTL: Duration = Duration::from_secs(35);
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a readiness check waits for a follower that is just connecting to a new leader.
const LEADER_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a partitioned replica keeps a connection that gets only "no leader". It cannot tell whether another replica
/// would do better, and some clients need half a minute to recover from a disconnection.
pub(crate) const UNSERVED_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Readiness {
    /// It should get no new clients, but may still forward for those that it has.
    #[default]
    Unready,
    /// It has had no leader for longer than an election takes.
    Disconnected,
    Ready,
    /// It is ready, and leads.
    Leading,
}

/// The health of one broker, or of `mqproxy`.
#[derive(Debug, Default)]
pub(crate) struct BrokerHealth {
    state: Mutex<HealthState>,
    probe_requested: Notify,
    probe_passed: Notify,
    leader_connected: Notify,
}

#[derive(Debug, Default)]
struct HealthState {
    readiness: Readiness,
    is_closing: bool,
    has_probe: bool,
    /// Whether this is a replica that cannot forward requests to a leader.
    is_leader_disconnected: bool,
    /// For each drain time, when a readiness check last requested it. A drain time is how long the load balancer needs to
    /// notice a failing check: whole seconds, up to 30.
    drains: BTreeMap<Duration, Instant>,
}

impl BrokerHealth {
    pub(crate) fn set(&self, readiness: Readiness) {
        self.state.lock().readiness = readiness;
    }

    pub(crate) fn set_leader_connected(&self, is_leader_connected: bool) {
        self.state.lock().is_leader_disconnected = !is_leader_connected;
        if is_leader_connected {
            self.leader_connected.notify_waiters();
        }
    }

    /// Whether this broker has the connection to its leader, or needs none. Waits a moment for it.
    pub(crate) async fn is_leader_connected(&self) -> bool {
        let leader_connected = self.leader_connected.notified();
        let is_leader_disconnected = self.state.lock().is_leader_disconnected;
        !is_leader_disconnected || timeout(LEADER_CONNECT_TIMEOUT, leader_connected).await.is_ok()
    }

    /// Fails readiness checks from now on. Returns the time at which every balancer will have noticed.
    pub(crate) fn close(&self) -> Instant {
        self.state.lock().is_closing = true;
        Instant::now() + self.drain_time().unwrap_or_default()
    }

    /// Whether a planned stop is about to close the ports.
    pub(crate) fn is_closing(&self) -> bool {
        self.state.lock().is_closing
    }

    /// Whether a balancer has checked the readiness recently.
    pub(crate) fn has_balancer(&self) -> bool {
        self.drain_time().is_some()
    }

    /// Whether this replica is partitioned, and a load balancer would move its clients to another one.
    pub(crate) fn should_move_clients_away(&self) -> bool {
        self.has_balancer() && self.state.lock().readiness == Readiness::Disconnected
    }

    /// Runs `probe` for liveness checks, one at a time, so that probes do not pile up behind a lock that hangs. Never returns.
    pub(crate) async fn serve_probes<F: Future<Output = ()>>(&self, probe: impl Fn() -> F) {
        self.state.lock().has_probe = true;
        loop {
            self.probe_requested.notified().await;
            probe().await;
            self.probe_passed.notify_waiters();
        }
    }

    /// The longest drain time that a recent check has requested.
    fn drain_time(&self) -> Option<Duration> {
        let state = self.state.lock();
        state.drains.iter().rev().find(|(_, at)| at.elapsed() < CHECK_TTL).map(|(drain, _)| *drain)
    }

    fn status(&self) -> ProbeResult {
        let state = self.state.lock();
        match state.readiness {
            _ if state.is_closing => Err("stopping"),
            Readiness::Unready | Readiness::Disconnected => Err("not ready"),
            Readiness::Ready => Ok("ready"),
            Readiness::Leading => Ok("ready, leader"),
        }
    }
}

impl HealthProbe for BrokerHealth {
    fn readiness(&self, drain: Duration) -> ProbeResult {
        self.state.lock().drains.insert(drain, Instant::now());
        self.status()
    }

    fn liveness(&self) -> BoxFuture<'_, ProbeResult> {
        Box::pin(async move {
            // A starting broker has nothing to probe yet, and a closing one may have stopped the probe's task.
            let has_probe = self.state.lock().has_probe;
            if has_probe && !self.is_closing() {
                let passed = self.probe_passed.notified();
                self.probe_requested.notify_one();
                timeout(LIVENESS_TIMEOUT, passed).await.map_err(|_| "stalled")?;
            }
            Ok("alive")
        })
    }
}

/// The health of all brokers of a process. One ready broker makes it ready, so that a Raft group without a leader does not take gRPC
/// away from the others.
#[derive(Debug, Default)]
pub(crate) struct ProcessHealth(pub(crate) Vec<Arc<BrokerHealth>>);

impl ProcessHealth {
    pub(crate) fn is_ready(&self) -> bool {
        self.0.iter().any(|health| health.status().is_ok())
    }

    pub(crate) fn should_move_clients_away(&self) -> bool {
        !self.is_ready() && self.0.iter().any(|health| health.should_move_clients_away())
    }
}

impl HealthProbe for ProcessHealth {
    fn readiness(&self, drain: Duration) -> ProbeResult {
        // Every broker records the check, because any of them may be the last to stop.
        let ready = self.0.iter().filter(|health| health.readiness(drain).is_ok()).count();
        if ready > 0 { Ok("ready") } else { Err("not ready") }
    }

    fn liveness(&self) -> BoxFuture<'_, ProbeResult> {
        let statuses = join_all(self.0.iter().map(|health| health.liveness()));
        Box::pin(async move { statuses.await.into_iter().find(Result::is_err).unwrap_or(Ok("alive")) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_process_is_alive_while_it_starts_and_not_while_a_probe_hangs() {
        let process = ProcessHealth(vec![Arc::default(), Arc::default()]);
        assert_eq!(process.liveness().await, Ok("alive"));
        tokio::select! {
            biased;
            () = process.0[1].serve_probes(std::future::pending::<()>) => unreachable!(),
            status = process.liveness() => assert_eq!(status, Err("stalled")),
        }
    }
}
