//! Follows a new leader without waiting for the periodic refresh of routes.
//!
//! A leader that died fails its requests, and a leader that handed over marks its responses. A frozen one does neither,
//! so the client probes every leader at which requests wait.
//!
//! Always true: the client asks the name servers only after a failure or an unanswered probe.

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

/// How often a leader at which requests wait is probed.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// After this silence the name servers are asked. A leader is left only for a successor, so a slow one costs two route requests a second.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How often a request is repeated after its response was lost.
const UNKNOWN_OUTCOME_RETRIES_MAX: u32 = 5;

impl ClientInner {
    /// Sends a request that may be repeated to the leader of `broker`, and to its successors until `budget` is spent.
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

    /// Sends a request that may be repeated to `address`, and once more if that fails and `broker` has another leader.
    /// Unlike [`Self::call_leader`] it does not wait for an election.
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

    /// The leader of `broker` if it is not `failed`, by a route that is at most `age_max` old.
    pub(crate) async fn find_successor(
        &self,
        broker: &str,
        topic: &str,
        failed: &str,
        age_max: Duration,
    ) -> Option<String> {
        let other = || self.routes.master(broker).filter(|master| master != failed);
        if other().is_none()
            && let Err(error) = self.routes.refresh_older_than(topic, age_max).await
        {
            tracing::debug!(topic, %error, "route not refreshed");
        }
        other()
    }

    /// Pauses after a request to the leader at `failed` failed, but only until `broker` has another leader.
    pub(crate) async fn wait_for_successor(&self, broker: &str, topic: &str, failed: &str, pause: Duration) {
        let (deadline, step) = (Instant::now() + pause, REFRESH_INTERVAL_MIN.max(pause / 4));
        while self.find_successor(broker, topic, failed, step).await.is_none() && Instant::now() < deadline {
            let due = Instant::now() + self.routes.refresh_due_in(topic, step);
            tokio::time::sleep_until(deadline.min(due)).await;
        }
    }
}

/// Probes the present and former leaders at which requests wait, until the client stops.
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
        // A leader that is silent is probed again at once: its successor may be elected any moment.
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

/// Closes the connection to a leader that is silent and has a successor. Its requests then fail, and are repeated there.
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
        tracing::info!(broker, address, "leaving a former leader that does not respond");
        connection.close();
    }
    ProbeResult::Unresponsive
}

/// Whether a broker leaves a probe unanswered. A frozen one also stops reading, and then the connection may be too full for a probe.
async fn is_unresponsive(connection: &Arc<Connection>) -> bool {
    // Every broker answers this by itself, and a refusal is a sign of life too.
    let body = CheckClientRequestBody::default().encode();
    let request = RemotingCommand::request(RequestCode::CheckClientConfig).with_body(body);
    let mut outcome = connection.call(request.clone(), PROBE_TIMEOUT).await;
    if outcome.as_ref().is_err_and(RemotingError::is_unsent) {
        tokio::time::sleep(PROBE_TIMEOUT).await;
        outcome = connection.call(request, PROBE_TIMEOUT).await;
    }
    outcome.is_err_and(|error| !matches!(error, RemotingError::Closed { .. }))
}
