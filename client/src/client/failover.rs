//! Finds the new leader of a broker name (its *successor*) without waiting for the periodic route refresh.
//!
//! Requests to a crashed leader fail, and a former leader marks its responses as forwarded. A frozen leader does
//! neither, so the client probes every leader with pending requests.
//!
//! Invariant: name servers are queried only after a failure or a probe timeout.

use std::sync::Arc;
use std::time::Duration;

use protocol::body::{Body, CheckClientRequestBody};
use protocol::{RemotingCommand, RequestCode};
use remoting::{Connection, RemotingClient, RemotingError};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::ClientInner;
use crate::error::ClientError;
use crate::retry::{Failure, RetryDecision, RetryPolicy, may_be_failover};
use crate::routes::{REFRESH_INTERVAL_MIN, Routes};

/// How often a leader with pending requests is probed.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// After this timeout the route is refreshed. The client disconnects only if the route names a successor, so a leader that is
/// merely slow costs two route requests a second.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a request is retried after its response was lost.
const UNKNOWN_OUTCOME_RETRIES_MAX: u32 = 5;

impl ClientInner {
    /// Sends an idempotent request to the leader of `broker`, retrying at its successors until `budget` is spent.
    pub(crate) async fn call_leader(
        &self,
        broker: &str,
        topic: &str,
        request: RemotingCommand,
        budget: Duration,
    ) -> Result<RemotingCommand, ClientError> {
        let started = Instant::now();
        let remaining = || budget.saturating_sub(started.elapsed());
        let policy = RetryPolicy { budget, unknown_retries_max: UNKNOWN_OUTCOME_RETRIES_MAX };
        let (mut attempts, mut unknowns) = (0, 0);
        loop {
            let attempt = async {
                self.call(&self.master_address(broker, topic).await?, request.clone(), remaining()).await
            };
            let error = match attempt.await {
                Err(error) if may_be_failover(&error) => error,
                outcome => return outcome,
            };
            let failure = Failure::of(&error);
            attempts += 1;
            // `Unknown`: the request may have taken effect.
            unknowns += u32::from(failure == Failure::Unknown);
            let RetryDecision::Retry(pause) = policy.decide(failure, attempts, unknowns, started.elapsed())
            else {
                return Err(error);
            };
            self.routes.pause_and_refresh(topic, pause, remaining()).await;
            if remaining().is_zero() {
                return Err(error);
            }
        }
    }

    /// Sends an idempotent request to `address`, and retries once if `broker` has another leader. Unlike
    /// [`Self::call_leader`], does not wait for an election.
    pub(crate) async fn call_with_failover(
        &self,
        broker: &str,
        topic: &str,
        address: &str,
        request: RemotingCommand,
        timeout: Duration,
    ) -> Result<RemotingCommand, ClientError> {
        match self.call(address, request.clone(), timeout).await {
            Err(error) if may_be_failover(&error) => {
                match self.find_successor(broker, topic, address, REFRESH_INTERVAL_MIN).await {
                    Some(successor) => self.call(&successor, request, timeout).await,
                    None => Err(error),
                }
            }
            outcome => outcome,
        }
    }

    /// The address of the leader of `broker`, if that differs from `failed`. Refreshes the route if necessary, at most once
    /// per `age_max`.
    pub(crate) async fn find_successor(
        &self,
        broker: &str,
        topic: &str,
        failed: &str,
        age_max: Duration,
    ) -> Option<String> {
        let other = || self.routes.master(broker).filter(|master| master != failed);
        if other().is_none()
            && let Err(error) = self.routes.refresh_rate_limited(topic, age_max).await
        {
            tracing::debug!(topic, %error, "failed to refresh a route");
        }
        other()
    }

    /// Backs off for `pause` after a request to the address `failed`. Returns early once `broker` has another leader.
    pub(crate) async fn wait_for_successor(&self, broker: &str, topic: &str, failed: &str, pause: Duration) {
        let (deadline, step) = (Instant::now() + pause, REFRESH_INTERVAL_MIN.max(pause / 4));
        while self.find_successor(broker, topic, failed, step).await.is_none() && Instant::now() < deadline {
            let due = Instant::now() + self.routes.time_until_refresh(topic, step);
            tokio::time::sleep_until(deadline.min(due)).await;
        }
    }
}

/// Probes current and former leaders with pending requests, until the client stops.
pub(crate) async fn probe_leaders(remoting: Arc<RemotingClient>, routes: Arc<Routes>) {
    let mut pause = PROBE_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        let mut probes = JoinSet::new();
        for (address, broker) in routes.leaders_in_use() {
            if let Some(connection) =
                remoting.connected(&address).filter(|connection| connection.pending_calls() > 0)
            {
                probes.spawn(probe(connection, routes.clone(), address, broker));
            }
        }
        // Probe an unresponsive leader again at once: its successor may be elected any moment.
        pause = if probes.join_all().await.contains(&ProbeResult::Unresponsive) {
            Duration::ZERO
        } else {
            PROBE_INTERVAL
        };
    }
}

#[derive(Debug, PartialEq, Eq)]
enum ProbeResult {
    Responsive,
    Unresponsive,
}

/// Probes a leader. If it is unresponsive and has a successor, closes the connection, so that pending requests are retried there.
async fn probe(
    connection: Arc<Connection>,
    routes: Arc<Routes>,
    address: String,
    broker: String,
) -> ProbeResult {
    if !is_unresponsive(&connection).await {
        return ProbeResult::Responsive;
    }
    routes.refresh_broker(&broker).await;
    if routes.master(&broker).is_some_and(|master| master != address) {
        tracing::info!(broker, address, "disconnecting from an unresponsive former leader");
        connection.close();
    }
    ProbeResult::Unresponsive
}

/// Whether a probe times out. A frozen broker also stops reading, so the connection may be too full to send one.
async fn is_unresponsive(connection: &Arc<Connection>) -> bool {
    // Every broker handles this request locally, and even an error response shows that it is alive.
    let body = CheckClientRequestBody::default().encode();
    let request = RemotingCommand::request(RequestCode::CheckClientConfig).with_body(body);
    let mut outcome = connection.call(request.clone(), PROBE_TIMEOUT).await;
    if outcome.as_ref().is_err_and(RemotingError::is_unsent) {
        tokio::time::sleep(PROBE_TIMEOUT).await;
        outcome = connection.call(request, PROBE_TIMEOUT).await;
    }
    outcome.is_err_and(|error| !matches!(error, RemotingError::Closed { .. }))
}
