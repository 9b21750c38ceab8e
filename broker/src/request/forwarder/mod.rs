//! Forwards a follower's requests to the leader, and relays the responses.
//!
//! Invariants:
//! - A request is forwarded at most one hop. If its receiver is not the leader, it returns the request, and the
//!   forwarding broker tries the next leader.
//! - While there is no leader, requests are queued ("parked"), bounded in number and time. So is a request that a leader
//!   accepted but could not append. A parked request whose client has gone is dropped.
//! - The leader is told when the client of a long-polling request has gone.
//! - A request is refused as not served only if no broker can have served it. Otherwise its outcome is reported as
//!   unknown, except that reads, pops and requests whose failure gets no response (see `SafeFailure`) are retried
//!   (docs/design/replication.md#planned-leader-changes).

mod leader_link;
mod stalled_leader;
mod unserved;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use auth::Credentials;
use disk::{Bug, planted};
use net::Network;
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};
use raft_log::BulkBudget;
use remoting::{Connection, RemotingClient, RemotingError};
use runtime::{Runtime, inherit_simulated_process};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::cancellation::{HeldCalls, send_cancel};
use super::client_signature::ClientSignature;
use super::handler_spec::{Access, ForwardPolicy, Request};
use super::handshake;
use super::parked_request::ParkedRequest;
use super::replica_client::peer_client;
use super::reply::{Reply, refusal};
use super::transit_times::{Timeliness, TransitTimes};
use crate::config::AuthKeys;
use crate::error::BrokerError;
use crate::log::raft::{BODY_BYTES_MAX, RaftReplica};
use crate::log::{BrokerLog, Leadership, LogError, UnknownCause};
use unserved::UnservedConnections;

/// How long a request waits for a leader. Clients time out after 3 s.
const PARK_TIMEOUT: Duration = Duration::from_millis(2_000);
/// The park timeout of a read whose client mishandles errors, and so gets none. Java closes its connection after 5 s.
const NO_ERROR_READ_PARK_TIMEOUT: Duration = Duration::from_millis(4_800);
/// How long a forwarded request waits here for this broker to lead. The broker that forwarded it waits too.
const FORWARDED_PARK_TIMEOUT: Duration = Duration::from_millis(500);
const PARKED_MAX: usize = 10_000;
const PARKED_BYTES_MAX: usize = 64 << 20;
/// How often parked requests are retried: a newly elected leader may have returned them.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
const RECONNECT_BACKOFF: Duration = Duration::from_millis(50);
/// How long a forwarded request may take, in addition to its long-polling time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const WARN_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
struct ParkedQueue {
    requests: VecDeque<ParkedRequest>,
    bytes: usize,
}

pub(crate) struct Forwarder {
    pub(super) log: Arc<dyn BrokerLog>,
    pub(super) client: RemotingClient,
    tasks: Handle,
    pub(super) runtime: Runtime,
    queue: Mutex<ParkedQueue>,
    /// Notified when a request is parked.
    parked_notify: Notify,
    /// The last unreachable leader, and the end of its reconnect backoff.
    unreachable: Mutex<Option<(String, Instant)>>,
    /// Held during the handshake with the leader, so that concurrent requests share one.
    handshake_lock: tokio::sync::Mutex<()>,
    /// When a forwarding failure was last logged.
    warned_at: Mutex<Option<Instant>>,
    /// Signs this broker's requests to the leader.
    pub(super) credentials: Option<Credentials>,
    /// Whether this broker authenticates its clients.
    checks_users: bool,
    forwarded_count: AtomicU64,
    /// The number of responses received from leaders.
    responses: AtomicU64,
    /// The long-polling requests that the leader may hold.
    pub(super) held_calls: HeldCalls,
    /// The client connections that get only "no leader".
    pub(super) unserved: UnservedConnections,
    transit_times: TransitTimes,
    /// Receives the round-trip times of sends, to throttle the reads of old data that share the network card.
    bulk_budget: Arc<BulkBudget>,
}

impl std::fmt::Debug for Forwarder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Forwarder").finish_non_exhaustive()
    }
}

impl Forwarder {
    /// Must be called on the runtime that serves connections.
    pub(crate) fn new(
        log: Arc<dyn BrokerLog>,
        bulk_budget: Arc<BulkBudget>,
        keys: &AuthKeys,
        runtime: Runtime,
        network: Network,
    ) -> Self {
        Self {
            log,
            client: peer_client(network),
            tasks: Handle::current(),
            transit_times: TransitTimes::new(runtime.now()),
            runtime,
            queue: Mutex::default(),
            parked_notify: Notify::new(),
            unreachable: Mutex::default(),
            handshake_lock: tokio::sync::Mutex::default(),
            warned_at: Mutex::default(),
            credentials: keys.credentials(),
            checks_users: keys.requires_authentication(),
            forwarded_count: AtomicU64::new(0),
            responses: AtomicU64::new(0),
            held_calls: HeldCalls::default(),
            unserved: UnservedConnections::default(),
            bulk_budget,
        }
    }

    /// Whether this replica leaves signature checks to its leader: it has no authentication, but the leader may.
    pub(super) fn forwards_signatures(&self) -> bool {
        !self.checks_users && self.credentials.is_some() && self.is_enabled()
    }

    /// The address that this replica announces. Only replicas forward.
    pub(super) fn own_address(&self) -> String {
        self.log.replica().map(|replica| replica.address().to_string()).unwrap_or_default()
    }

    pub(super) fn timeliness(&self, connection: u64, command: &RemotingCommand) -> Timeliness {
        self.transit_times.classify(connection, command, self.runtime.now())
    }

    pub(super) fn closed(&self, connection_id: u64) {
        self.transit_times.remove(connection_id);
        self.unserved.remove(connection_id);
        self.held_calls.cancel_abandoned(connection_id);
    }

    /// Whether another broker can take over as leader.
    pub(super) fn is_enabled(&self) -> bool {
        self.log.is_raft_replica()
    }

    /// The number of requests accepted for forwarding, except the periodic ones of gRPC endpoints.
    pub(crate) fn forwarded_count(&self) -> u64 {
        self.forwarded_count.load(Ordering::Relaxed)
    }

    /// Sends this broker's own request to the leader; `None` if no leader is known, or it does not respond.
    pub(crate) async fn call_leader(&self, mut command: RemotingCommand) -> Option<RemotingCommand> {
        let leadership = self.log.leadership().borrow().clone();
        let Leadership::Follower { leader: Some(address), .. } = leadership else { return None };
        command.ext_fields.insert(trireme_fields::FORWARDED_BY, &self.own_address());
        command.ext_fields.insert(trireme_fields::BORN_HOST, &self.own_address());
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut command);
        }
        self.client.call(&address, command, RESPONSE_TIMEOUT).await.ok()
    }

    /// Forwards or parks a request. `deadline` is set if the request has already waited for a leader.
    pub(super) fn forward(
        self: &Arc<Self>,
        request: Request,
        reply: Reply,
        policy: ForwardPolicy,
        deadline: Option<Instant>,
    ) {
        let bytes = request.command.body.len();
        if bytes > BODY_BYTES_MAX {
            // With the fields that this broker adds, the request might not fit into a frame.
            return reply.respond(Err(LogError::TooLarge { bytes, bytes_max: BODY_BYTES_MAX as u64 }.into()));
        }
        let first_deadline = || {
            self.forwarded_count
                .fetch_add(u64::from(!is_periodic_endpoint_request(&request)), Ordering::Relaxed);
            let was_forwarded = request.command.ext_fields.contains(trireme_fields::FORWARDED_BY);
            let wait = match policy.access {
                _ if was_forwarded => FORWARDED_PARK_TIMEOUT,
                Access::Read if reply.withholds_errors() => NO_ERROR_READ_PARK_TIMEOUT,
                _ => PARK_TIMEOUT,
            };
            self.runtime.now() + wait
        };
        let deadline = deadline.unwrap_or_else(first_deadline);
        self.send_or_park(ParkedRequest { request, reply, policy, deadline });
    }

    /// Whether a client's request with this deadline has spent half of its wait for a leader.
    pub(super) fn has_waited_half_timeout(&self, deadline: Instant) -> bool {
        deadline <= self.runtime.now() + PARK_TIMEOUT / 2
    }

    /// Whether another broker may be able to serve a request that this broker's log refused with this error.
    pub(super) fn can_retry_elsewhere(&self, error: &BrokerError) -> bool {
        matches!(error, BrokerError::Log(error) if self.log.can_retry_elsewhere(error))
    }

    /// Retries, at the current leader, a request that the log refused before storing any of it. That leader may be this
    /// broker. Retries end at a deadline carried in the request. `held_time` is how long this broker has held it.
    pub(super) fn retry_at_leader(
        self: &Arc<Self>,
        mut request: Request,
        reply: Reply,
        policy: ForwardPolicy,
        held_time: Duration,
    ) {
        let now_ms = self.runtime.unix_ms();
        let fields = &mut request.command.ext_fields;
        let retry_until_ms =
            fields.get(trireme_fields::RETRY_DEADLINE).and_then(|deadline| deadline.parse().ok());
        let retry_until_ms = retry_until_ms.unwrap_or_else(|| {
            let until_ms = now_ms + PARK_TIMEOUT.as_millis() as i64;
            fields.insert_i64(trireme_fields::RETRY_DEADLINE, until_ms);
            until_ms
        });
        let remaining =
            Duration::from_millis(u64::try_from(retry_until_ms - now_ms).unwrap_or(0)).min(PARK_TIMEOUT);
        let mut parked = ParkedRequest { request, reply, policy, deadline: self.runtime.now() + remaining };
        parked.shorten_hold(held_time);
        parked.reply = parked.reply.with_leader_retry(self, &parked.request, policy);
        // A forwarded request goes back to its forwarder, which waits just as long and knows the leader just as well.
        if remaining.is_zero() || parked.was_forwarded() { refuse(parked) } else { self.send_or_park(parked) }
    }

    /// Passes parked requests to `serve` once there is a leader, and refuses expired ones. Never returns.
    pub(super) async fn serve_parked(self: Arc<Self>, serve: impl Fn(ParkedRequest)) {
        let mut leadership = self.log.leadership();
        loop {
            if self.queue.lock().requests.is_empty() {
                self.parked_notify.notified().await;
            }
            self.refuse_expired();
            if !matches!(*leadership.borrow_and_update(), Leadership::Leaderless { .. }) {
                self.release_parked(&serve);
            }
            // Usually a change of leaders ends the wait.
            let _ = tokio::time::timeout(RETRY_INTERVAL, leadership.changed()).await;
        }
    }

    pub(super) fn release_parked(&self, serve: impl Fn(ParkedRequest)) {
        let parked = std::mem::take(&mut *self.queue.lock()).requests;
        parked.into_iter().filter_map(ParkedRequest::unless_cancelled).for_each(serve);
    }

    fn refuse_expired(&self) {
        let now = self.runtime.now();
        let expired = {
            let mut queue = self.queue.lock();
            let (expired, remaining): (VecDeque<_>, VecDeque<_>) =
                std::mem::take(&mut queue.requests).into_iter().partition(|parked| parked.deadline <= now);
            queue.bytes = remaining.iter().map(ParkedRequest::bytes).sum();
            queue.requests = remaining;
            expired
        };
        expired.into_iter().for_each(|parked| self.expire(parked));
    }

    fn expire(&self, parked: ParkedRequest) {
        if !parked.was_forwarded() {
            self.warn_of_failure();
            self.unserved.record_refused(&parked.request);
        }
        refuse(parked);
    }

    /// Logs that a request has failed although the group has a leader.
    fn warn_of_failure(&self) {
        let leadership = self.log.leadership().borrow().clone();
        let Leadership::Follower { leader: Some(leader), .. } = leadership else { return };
        let now = self.runtime.now();
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| now >= at + WARN_INTERVAL) {
            *warned_at = Some(now);
            tracing::warn!(
                leader,
                "cannot forward requests to the leader; check its brokerIP1 and the firewall, or run mqadmin doctor"
            );
        }
    }

    fn send_or_park(self: &Arc<Self>, parked: ParkedRequest) {
        let leadership = self.log.leadership().borrow().clone();
        match leadership {
            _ if !parked.policy.is_admitted => self.park(parked),
            // One hop at most: the broker that forwarded the request retries it at the next leader.
            Leadership::Follower { .. } if parked.was_forwarded() => refuse(parked),
            Leadership::Follower { leader: Some(address), .. } if address != self.own_address() => {
                self.send(address, parked);
            }
            _ => self.park(parked),
        }
    }

    fn park(&self, mut parked: ParkedRequest) {
        if parked.deadline <= self.runtime.now() {
            return self.expire(parked);
        }
        // Before admission, an added field would invalidate the client's signature.
        if parked.policy.is_admitted {
            parked.request.command.ext_fields.insert(trireme_fields::MAY_BE_STALE, "true");
        }
        let mut queue = self.queue.lock();
        if queue.requests.len() >= PARKED_MAX || queue.bytes + parked.bytes() > PARKED_BYTES_MAX {
            drop(queue);
            return parked.reply.respond(Err(BrokerError::Log(LogError::Busy)));
        }
        queue.bytes += parked.bytes();
        queue.requests.push_back(parked);
        drop(queue);
        self.parked_notify.notify_one();
    }

    /// Sends over the open connection, or connects first. While the leader cannot be reached, the request waits as if there were
    /// none.
    fn send(self: &Arc<Self>, address: String, parked: ParkedRequest) {
        if let Some(leader) = self.client.connected(&address).filter(|leader| handshake::is_ready(leader)) {
            return self.send_to(&leader, parked);
        }
        let now = self.runtime.now();
        let is_backing_off = |entry: &(String, Instant)| entry.0 == address && entry.1 > now;
        if self.unreachable.lock().as_ref().is_some_and(is_backing_off) {
            return self.park(parked);
        }
        let this = Arc::clone(self);
        self.tasks.spawn(inherit_simulated_process(async move {
            let leader = tokio::select! {
                biased;
                () = this.wait_until_leader_replaced(&address) => return this.park(parked),
                leader = this.connect(&address) => leader,
            };
            match leader {
                Ok(leader) => this.send_to(&leader, parked),
                Err(error) => {
                    tracing::debug!(address, %error, "the leader cannot be reached");
                    *this.unreachable.lock() = Some((address, this.runtime.now() + RECONNECT_BACKOFF));
                    this.park(parked);
                }
            }
        }));
    }

    /// Returns a connection to the leader whose handshake is complete.
    async fn connect(&self, address: &str) -> Result<Arc<Connection>, RemotingError> {
        let leader = self.client.connect(address).await?;
        let _handshake_guard = self.handshake_lock.lock().await;
        // Closing makes the requests queued on the lock fail at once.
        let handshake_result =
            handshake::perform(&leader, self.credentials.as_ref(), !self.checks_users).await;
        handshake_result.inspect_err(|_| leader.close())?;
        Ok(leader)
    }

    fn send_to(self: &Arc<Self>, leader: &Arc<Connection>, parked: ParkedRequest) {
        let Some(parked) = parked.unless_cancelled() else { return };
        // Only the copy gets the forwarding fields: after a refusal the original may still be served here, or forwarded
        // elsewhere.
        let mut command = parked.request.command.clone();
        command.ext_fields.insert(trireme_fields::FORWARDED_BY, &self.own_address());
        command.ext_fields.insert(trireme_fields::BORN_HOST, &parked.request.caller.address().to_string());
        if self.log.replica().is_some_and(RaftReplica::is_recovering_from_stall) {
            command.ext_fields.insert(trireme_fields::MAY_BE_STALE, "true");
        }
        self.transit_times.stamp(&mut command, self.runtime.now());
        let (hold, sent_at) = (parked.hold_time(), self.runtime.now());
        let caller = (!hold.is_zero() && !parked.reply.is_oneway()).then(|| parked.request.caller.clone());
        let held_call = caller.as_ref().map(|caller| self.held_calls.add(caller, leader));
        if let Some(call) = held_call {
            command.ext_fields.insert_i64(trireme_fields::LONG_POLL_ID, call);
        }
        // Attach last: the leader must be able to revert every changed field to verify the signature.
        if !self.checks_users && handshake::leader_checks_signatures(leader) {
            ClientSignature::attach(&parked.request.caller, &mut command);
        }
        if parked.reply.is_oneway() {
            let _ = leader.oneway(command);
            return;
        }
        let (this, connection) = (Arc::clone(self), Arc::clone(leader));
        let responses = self.responses.load(Ordering::Relaxed);
        leader.call_with(command, RESPONSE_TIMEOUT + hold, move |result| {
            match &result {
                Ok(_) => _ = this.responses.fetch_add(1, Ordering::Relaxed),
                // No response at all since this call: a firewall may have dropped the connection's state.
                Err(RemotingError::Timeout { .. }) if this.responses.load(Ordering::Relaxed) == responses => {
                    this.warn_of_failure();
                    connection.close();
                }
                Err(_) => {}
            }
            held_call
                .into_iter()
                .for_each(|call| this.held_calls.remove(parked.request.caller.connection_id(), call));
            if let Ok(response) = &result
                && parked.request.caller.is_cancelled()
            {
                this.undo_response(&parked, response, &connection);
            }
            this.handle_response(parked, sent_at, result, &connection.peer().to_string());
        });
        // If the client left before the call was sent, the leader ignored the cancellation. Send it again.
        if let Some((caller, call)) = caller.zip(held_call)
            && caller.is_cancelled()
        {
            send_cancel(leader, call);
        }
    }

    /// Undoes the leader's deliveries to a client that has gone, so that other clients can pop the messages.
    fn undo_response(&self, parked: &ParkedRequest, response: &RemotingCommand, leader: &Connection) {
        let ParkedRequest { request, policy, .. } = parked;
        for mut command in policy.undo.map(|undo_fn| undo_fn(request, response)).unwrap_or_default() {
            command.ext_fields.insert(trireme_fields::FORWARDED_BY, &self.own_address());
            command.ext_fields.insert(trireme_fields::BORN_HOST, &request.caller.address().to_string());
            if let Some(user) = request.command.ext_fields.get(auth::ACCESS_KEY) {
                command.ext_fields.insert(auth::ACCESS_KEY, user);
            }
            let _ = leader.oneway(command);
        }
    }

    fn handle_response(
        self: &Arc<Self>,
        mut parked: ParkedRequest,
        sent_at: Instant,
        result: Result<RemotingCommand, RemotingError>,
        leader_address: &str,
    ) {
        let repeat =
            |parked: ParkedRequest| self.park(parked.after_time_at_leader(self.runtime.now() - sent_at));
        match result {
            Ok(response) if response.ext_fields.contains(trireme_fields::NOT_LEADER) => repeat(parked),
            Ok(mut response) => {
                if is_send(&parked.request) && ResponseCode::Success == response.code {
                    self.bulk_budget
                        .record_forwarded_send(self.runtime.now() - sent_at, parked.request.body().len());
                }
                response.ext_fields.insert(trireme_fields::FORWARDED_TO, leader_address);
                parked.reply.respond(Ok(response));
            }
            Err(RemotingError::TooManyCalls { .. } | RemotingError::PeerSlow { .. }) => {
                parked.reply.respond(Err(BrokerError::Log(LogError::Busy)));
            }
            Err(error) => {
                tracing::debug!(%error, "the leader did not respond to a forwarded request");
                // `planted` is false except in builds with deliberate bugs, which the fault tests must catch.
                if planted(Bug::AppendTwice) {
                    return self
                        .park(ParkedRequest { deadline: self.runtime.now() + PARK_TIMEOUT, ..parked });
                }
                // The leader may have executed the request. Retry only if that is harmless, or the client would retry anyway.
                let may_be_repeated = parked.policy.is_retryable() || parked.reply.withholds_errors();
                if may_be_repeated && matches!(error, RemotingError::Closed { .. }) {
                    if parked.policy.access == Access::Change {
                        parked.reply.mark_maybe_served();
                    }
                    return repeat(parked);
                }
                let cause = match error {
                    RemotingError::Timeout { .. } => UnknownCause::ForwardTimeout,
                    _ => UnknownCause::LeaderDisconnected,
                };
                parked.reply.respond(Err(LogError::Unknown(cause).into()));
            }
        }
    }
}

fn is_send(request: &Request) -> bool {
    use RequestCode::{SendBatchMessage, SendMessage, SendMessageV2};
    matches!(request.command.request_code(), Some(SendMessage | SendMessageV2 | SendBatchMessage))
}

/// Whether a gRPC endpoint sends this request even while its clients are idle. A planned stop must not wait for these.
fn is_periodic_endpoint_request(request: &Request) -> bool {
    use RequestCode::{HeldMessages, LiteLeases, RelayCommands, RelayHeartbeat};
    matches!(request.command.request_code(), Some(HeldMessages | LiteLeases | RelayCommands | RelayHeartbeat))
}

/// Refuses a request that found no leader in time. The request has had no effect.
pub(super) fn refuse(parked: ParkedRequest) {
    let mut response = refusal(&BrokerError::Log(LogError::NotLeader { leader: None }));
    if parked.was_forwarded() {
        response.ext_fields.insert(trireme_fields::NOT_LEADER, "true");
    }
    parked.reply.respond(Ok(response));
}
