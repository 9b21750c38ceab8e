//! A follower forwards a request to the leader, and returns the leader's answer.
//!
//! Always true:
//! - A forwarded request is never forwarded again. When its receiver does not lead after all, the request goes back, and the
//!   broker that forwarded it asks the next leader.
//! - While there is no leader, requests wait, in limited number and for a limited time. So does a request that a leader accepted
//!   and could no longer put into the log. A request whose client has gone meanwhile is dropped.
//! - The leader learns when the client of a request that it may hold has gone.
//! - "Not served" is answered only while no broker can have served the request. Afterwards the outcome is reported as unknown,
//!   except for reads, pops and requests that fail silently, which are repeated (docs/adr/0007).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use auth::Credentials;
use disk::{Bug, planted};
use net::Network;
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode, ResponseCode, own_fields};
use raft_log::BulkBudget;
use remoting::{Connection, RemotingClient, RemotingError};
use runtime::{Runtime, of_process};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::client_signature::ClientSignature;
use super::given_up::{HeldCalls, give_up_at};
use super::link;
use super::other_replicas::client_of_replicas;
use super::parked::Parked;
use super::reply::{Reply, refusal};
use super::row::{Access, Request, Terms};
use super::travel_times::{Arrival, TravelTimes};
use super::unserved::Unserved;
use crate::config::AuthKeys;
use crate::error::BrokerError;
use crate::log::raft::{BODY_BYTES_MAX, RaftReplica};
use crate::log::{BrokerLog, Leadership, LogError, UnknownCause};

/// How long a request waits for a leader: clients give up after 3 s.
const PARKED_FOR: Duration = Duration::from_millis(2_000);
/// How long a read waits whose failure gets no response. Java gives up after 5 s, and then closes its connection.
const SILENT_READ_PARKED_FOR: Duration = Duration::from_millis(4_800);
/// How long a forwarded request waits here for this broker to lead. The broker that forwarded it waits too.
const FORWARDED_PARKED_FOR: Duration = Duration::from_millis(500);
/// The most requests that wait for a leader.
const PARKED_MAX: usize = 10_000;
/// The most bytes of these requests.
const PARKED_BYTES_MAX: usize = 64 << 20;
/// How often waiting requests are tried again: a newly elected leader may have returned them.
const TRY_AGAIN: Duration = Duration::from_millis(10);
/// How long no new connection is opened to a leader that could not be reached, however many requests wait for it.
const UNREACHABLE_FOR: Duration = Duration::from_millis(50);
/// How long a forwarded request may take, if the leader does not hold it.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How often the log repeats that forwarding fails.
const WARN_EVERY: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Waiting {
    parked: VecDeque<Parked>,
    bytes: usize,
}

/// Forwards requests to the leader.
pub(crate) struct Forwarder {
    pub(super) log: Arc<dyn BrokerLog>,
    pub(super) client: RemotingClient,
    tasks: Handle,
    pub(super) runtime: Runtime,
    waiting: Mutex<Waiting>,
    /// Notified when a request begins to wait.
    parked: Notify,
    /// The leader that could not be reached last, and until when no new connection to it is opened.
    unreachable: Mutex<Option<(String, Instant)>>,
    /// Held while this broker proves itself to the leader, so that the requests that wait share one proof.
    proving: tokio::sync::Mutex<()>,
    /// When the log last said that forwarding fails.
    warned_at: Mutex<Option<Instant>>,
    /// Signs this broker's requests to the leader.
    pub(super) credentials: Option<Credentials>,
    checks_users: bool,
    /// The number of requests that another broker had to answer.
    forwarded: AtomicU64,
    /// The number of the leaders' responses.
    answers: AtomicU64,
    /// The requests that the leader may hold.
    pub(super) held: HeldCalls,
    pub(super) unserved: Unserved,
    times: TravelTimes,
    /// Gets the round trips of sends, which share the network card with this follower's bulk reads.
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
            client: client_of_replicas(network),
            tasks: Handle::current(),
            times: TravelTimes::new(runtime.now()),
            runtime,
            waiting: Mutex::default(),
            parked: Notify::new(),
            unreachable: Mutex::default(),
            proving: tokio::sync::Mutex::default(),
            warned_at: Mutex::default(),
            credentials: keys.credentials(),
            checks_users: keys.is_closed(),
            forwarded: AtomicU64::new(0),
            answers: AtomicU64::new(0),
            held: HeldCalls::default(),
            unserved: Unserved::default(),
            bulk_budget,
        }
    }

    /// Whether this replica checks no users, and may have a leader that does.
    pub(super) fn passes_signatures(&self) -> bool {
        !self.checks_users && self.credentials.is_some() && self.is_in_use()
    }

    /// The address that this replica announces. Only replicas forward.
    pub(super) fn own_address(&self) -> String {
        self.log.replica().map(|replica| replica.address().to_string()).unwrap_or_default()
    }

    /// Whether a request that another broker forwarded was held up on its way.
    pub(super) fn arrival(&self, connection: u64, command: &RemotingCommand) -> Arrival {
        self.times.arrival(connection, command, self.runtime.now())
    }

    /// Forgets a connection that was closed.
    pub(super) fn closed(&self, number: u64) {
        self.times.forget(number);
        self.unserved.remove(number);
        self.held.give_up(number);
    }

    /// Whether another broker can take over as leader.
    pub(super) fn is_in_use(&self) -> bool {
        self.log.has_peers()
    }

    /// The number of requests that another broker had to answer.
    pub(crate) fn forwarded(&self) -> u64 {
        self.forwarded.load(Ordering::Relaxed)
    }

    /// Sends the leader a request of this broker itself; `None` when no leader is known, or it does not answer.
    pub(crate) async fn ask_leader(&self, mut command: RemotingCommand) -> Option<RemotingCommand> {
        let leadership = self.log.leadership().borrow().clone();
        let Leadership::Follows { leader: Some(address), .. } = leadership else { return None };
        command.ext_fields.insert(own_fields::FORWARDED_BY, &self.own_address());
        command.ext_fields.insert(own_fields::BORN_HOST, &self.own_address());
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut command);
        }
        self.client.call(&address, command, ANSWER_WITHIN).await.ok()
    }

    /// Accepts a request of a client or of another broker, which will be answered. `until` is the deadline of a request that has
    /// already waited for a leader.
    pub(super) fn forward(
        self: &Arc<Self>,
        request: Request,
        reply: Reply,
        terms: Terms,
        until: Option<Instant>,
    ) {
        let bytes = request.command.body.len();
        if bytes > BODY_BYTES_MAX {
            // With the fields that this broker adds, the request might not fit into a frame.
            return reply.answer(Err(LogError::TooLarge { bytes, bytes_max: BODY_BYTES_MAX as u64 }.into()));
        }
        let first_until = || {
            self.forwarded.fetch_add(u64::from(!is_bookkeeping(&request)), Ordering::Relaxed);
            let was_forwarded = request.command.ext_fields.contains(own_fields::FORWARDED_BY);
            let wait = match terms.access {
                _ if was_forwarded => FORWARDED_PARKED_FOR,
                Access::Read if reply.fails_silently() => SILENT_READ_PARKED_FOR,
                _ => PARKED_FOR,
            };
            self.runtime.now() + wait
        };
        let until = until.unwrap_or_else(first_until);
        self.send_or_park(Parked { request, reply, terms, until });
    }

    /// Whether a client's request with this deadline has spent half of its wait for a leader.
    pub(super) fn is_half_over(&self, until: Instant) -> bool {
        until <= self.runtime.now() + PARKED_FOR / 2
    }

    /// Whether another broker may do what this one's log refused with this error.
    pub(super) fn may_go_elsewhere(&self, error: &BrokerError) -> bool {
        matches!(error, BrokerError::Log(error) if self.log.may_go_elsewhere(error))
    }

    /// Accepts a request that the log refused before it kept anything of it: the current leader gets it, which may be this
    /// broker. A request that comes back again and again is refused in the end. This broker has `held` it for so long.
    pub(super) fn take_back(
        self: &Arc<Self>,
        mut request: Request,
        reply: Reply,
        terms: Terms,
        held: Duration,
    ) {
        let now_ms = self.runtime.unix_ms();
        let fields = &mut request.command.ext_fields;
        let tried_until = fields.get(own_fields::TRIED_UNTIL).and_then(|until| until.parse().ok());
        let tried_until = tried_until.unwrap_or_else(|| {
            let until_ms = now_ms + PARKED_FOR.as_millis() as i64;
            fields.insert_i64(own_fields::TRIED_UNTIL, until_ms);
            until_ms
        });
        let left = Duration::from_millis(u64::try_from(tried_until - now_ms).unwrap_or(0)).min(PARKED_FOR);
        let mut parked = Parked { request, reply, terms, until: self.runtime.now() + left };
        parked.shorten_hold(held);
        parked.reply = parked.reply.or_elsewhere(self, &parked.request, terms);
        // The broker that forwarded it waits just as long, and knows the leader as well as this one does.
        if left.is_zero() || parked.was_forwarded() { refuse(parked) } else { self.send_or_park(parked) }
    }

    /// Passes waiting requests to `serve` as soon as there is a leader, and refuses those that have waited too long. Never
    /// returns.
    pub(super) async fn serve_parked(self: Arc<Self>, serve: impl Fn(Parked)) {
        let mut leadership = self.log.leadership();
        loop {
            if self.waiting.lock().parked.is_empty() {
                self.parked.notified().await;
            }
            self.refuse_expired();
            if !matches!(*leadership.borrow_and_update(), Leadership::Leaderless { .. }) {
                self.release_parked(&serve);
            }
            // Usually a change of leaders ends the wait.
            let _ = tokio::time::timeout(TRY_AGAIN, leadership.changed()).await;
        }
    }

    /// Passes the requests that wait now to `serve`.
    pub(super) fn release_parked(&self, serve: impl Fn(Parked)) {
        let parked = std::mem::take(&mut *self.waiting.lock()).parked;
        parked.into_iter().filter_map(Parked::wanted).for_each(serve);
    }

    fn refuse_expired(&self) {
        let now = self.runtime.now();
        let expired = {
            let mut waiting = self.waiting.lock();
            let (expired, left): (VecDeque<_>, VecDeque<_>) =
                std::mem::take(&mut waiting.parked).into_iter().partition(|parked| parked.until <= now);
            waiting.bytes = left.iter().map(Parked::bytes).sum();
            waiting.parked = left;
            expired
        };
        expired.into_iter().for_each(|parked| self.expire(parked));
    }

    /// Refuses a request that has waited for too long.
    fn expire(&self, parked: Parked) {
        if !parked.was_forwarded() {
            self.warn_of_failure();
            self.unserved.note_refused(&parked.request);
        }
        refuse(parked);
    }

    /// Logs that a request has failed although the group has a leader.
    fn warn_of_failure(&self) {
        let leadership = self.log.leadership().borrow().clone();
        let Leadership::Follows { leader: Some(leader), .. } = leadership else { return };
        let now = self.runtime.now();
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| now >= at + WARN_EVERY) {
            *warned_at = Some(now);
            tracing::warn!(
                leader,
                "cannot forward requests to the leader; check its brokerIP1 and the firewall, or run mqadmin doctor"
            );
        }
    }

    fn send_or_park(self: &Arc<Self>, parked: Parked) {
        let leadership = self.log.leadership().borrow().clone();
        match leadership {
            _ if !parked.terms.is_admitted => self.park(parked),
            Leadership::Follows { .. } if parked.was_forwarded() => refuse(parked),
            Leadership::Follows { leader: Some(address), .. } if address != self.own_address() => {
                self.send(address, parked);
            }
            _ => self.park(parked),
        }
    }

    fn park(&self, mut parked: Parked) {
        if parked.until <= self.runtime.now() {
            return self.expire(parked);
        }
        if parked.terms.is_admitted {
            parked.request.command.ext_fields.insert(own_fields::MAY_BE_OLD, "true");
        }
        let mut waiting = self.waiting.lock();
        if waiting.parked.len() >= PARKED_MAX || waiting.bytes + parked.bytes() > PARKED_BYTES_MAX {
            drop(waiting);
            return parked.reply.answer(Err(BrokerError::Log(LogError::Busy)));
        }
        waiting.bytes += parked.bytes();
        waiting.parked.push_back(parked);
        drop(waiting);
        self.parked.notify_one();
    }

    /// Sends over the open connection, or connects first. While the leader cannot be reached, the request waits as if there were
    /// none.
    fn send(self: &Arc<Self>, address: String, parked: Parked) {
        if let Some(leader) = self.client.connected(&address).filter(|leader| link::is_ready(leader)) {
            return self.send_to(&leader, parked);
        }
        let now = self.runtime.now();
        let is_left_alone = |known: &(String, Instant)| known.0 == address && known.1 > now;
        if self.unreachable.lock().as_ref().is_some_and(is_left_alone) {
            return self.park(parked);
        }
        let there = Arc::clone(self);
        self.tasks.spawn(of_process(async move {
            let leader = tokio::select! {
                biased;
                () = there.until_replaced(&address) => return there.park(parked),
                leader = there.connect(&address) => leader,
            };
            match leader {
                Ok(leader) => there.send_to(&leader, parked),
                Err(error) => {
                    tracing::debug!(address, %error, "the leader cannot be reached");
                    *there.unreachable.lock() = Some((address, there.runtime.now() + UNREACHABLE_FOR));
                    there.park(parked);
                }
            }
        }));
    }

    /// The connection to the leader, on which this broker has proved that it belongs to the group.
    async fn connect(&self, address: &str) -> Result<Arc<Connection>, RemotingError> {
        let leader = self.client.connect(address).await?;
        let _proving = self.proving.lock().await;
        // The close makes the requests that wait behind this one fail at once.
        let shown = link::show(&leader, self.credentials.as_ref(), !self.checks_users).await;
        shown.inspect_err(|_| leader.close())?;
        Ok(leader)
    }

    fn send_to(self: &Arc<Self>, leader: &Arc<Connection>, parked: Parked) {
        let Some(parked) = parked.wanted() else { return };
        // Only the request that is sent gets the marks: after a refusal the original may still be served here, or forwarded to
        // another broker.
        let mut command = parked.request.command.clone();
        command.ext_fields.insert(own_fields::FORWARDED_BY, &self.own_address());
        command.ext_fields.insert(own_fields::BORN_HOST, &parked.request.caller.address().to_string());
        if self.log.replica().is_some_and(RaftReplica::may_read_late) {
            command.ext_fields.insert(own_fields::MAY_BE_OLD, "true");
        }
        self.times.stamp(&mut command, self.runtime.now());
        let (hold, sent_at) = (parked.hold(), self.runtime.now());
        let caller = (!hold.is_zero() && !parked.reply.is_oneway()).then(|| parked.request.caller.clone());
        let held = caller.as_ref().map(|caller| self.held.add(caller, leader));
        if let Some(call) = held {
            command.ext_fields.insert_i64(own_fields::HELD_CALL, call);
        }
        if !self.checks_users && link::leader_checks_signatures(leader) {
            ClientSignature::pass_on(&parked.request.caller, &mut command);
        }
        if parked.reply.is_oneway() {
            let _ = leader.oneway(command);
            return;
        }
        let (there, back) = (Arc::clone(self), Arc::clone(leader));
        let answers = self.answers.load(Ordering::Relaxed);
        leader.call_with(command, ANSWER_WITHIN + hold, move |outcome| {
            match &outcome {
                Ok(_) => _ = there.answers.fetch_add(1, Ordering::Relaxed),
                // A firewall may have forgotten this one connection.
                Err(RemotingError::Timeout { .. }) if there.answers.load(Ordering::Relaxed) == answers => {
                    there.warn_of_failure();
                    back.close();
                }
                Err(_) => {}
            }
            held.into_iter().for_each(|call| there.held.remove(parked.request.caller.number(), call));
            if let Ok(answer) = &outcome
                && parked.request.caller.is_gone()
            {
                there.give_back(&parked, answer, &back);
            }
            there.answered(parked, sent_at, outcome, &back.peer().to_string());
        });
        // The client may have gone before the call was sent: then the leader did not know the call yet.
        if let Some((caller, call)) = caller.zip(held)
            && caller.is_gone()
        {
            give_up_at(leader, call);
        }
    }

    /// Returns what the leader gave to a client that has gone meanwhile, so that other clients can have it.
    fn give_back(&self, parked: &Parked, answer: &RemotingCommand, leader: &Connection) {
        let Parked { request, terms, .. } = parked;
        for mut command in terms.take_back.map(|take_back| take_back(request, answer)).unwrap_or_default() {
            command.ext_fields.insert(own_fields::FORWARDED_BY, &self.own_address());
            command.ext_fields.insert(own_fields::BORN_HOST, &request.caller.address().to_string());
            if let Some(user) = request.command.ext_fields.get(auth::ACCESS_KEY) {
                command.ext_fields.insert(auth::ACCESS_KEY, user);
            }
            let _ = leader.oneway(command);
        }
    }

    fn answered(
        self: &Arc<Self>,
        mut parked: Parked,
        sent_at: Instant,
        outcome: Result<RemotingCommand, RemotingError>,
        leader_address: &str,
    ) {
        let repeat = |parked: Parked| self.park(parked.after_hold(self.runtime.now() - sent_at));
        match outcome {
            Ok(answer) if answer.ext_fields.contains(own_fields::NOT_LEADER) => repeat(parked),
            Ok(mut answer) => {
                if is_send(&parked.request) && ResponseCode::Success == answer.code {
                    self.bulk_budget
                        .note_forwarded_send(self.runtime.now() - sent_at, parked.request.body().len());
                }
                answer.ext_fields.insert(own_fields::FORWARDED_TO, leader_address);
                parked.reply.answer(Ok(answer));
            }
            Err(RemotingError::TooManyCalls { .. } | RemotingError::PeerSlow { .. }) => {
                parked.reply.answer(Err(BrokerError::Log(LogError::Busy)));
            }
            Err(error) => {
                tracing::debug!(%error, "the leader did not answer a forwarded request");
                if planted(Bug::AppendTwice) {
                    return self.park(Parked { until: self.runtime.now() + PARKED_FOR, ..parked });
                }
                let may_be_repeated = parked.terms.may_be_repeated() || parked.reply.fails_silently();
                if may_be_repeated && matches!(error, RemotingError::Closed { .. }) {
                    if parked.terms.access == Access::Change {
                        parked.reply.note_perhaps_served();
                    }
                    return repeat(parked);
                }
                let cause = match error {
                    RemotingError::Timeout { .. } => UnknownCause::ForwardTimeout,
                    _ => UnknownCause::LeaderDisconnected,
                };
                parked.reply.answer(Err(LogError::Unknown(cause).into()));
            }
        }
    }
}

fn is_send(request: &Request) -> bool {
    use RequestCode::{SendBatchMessage, SendMessage, SendMessageV2};
    matches!(request.command.request_code(), Some(SendMessage | SendMessageV2 | SendBatchMessage))
}

/// Whether a gRPC endpoint sends this request even while its clients are idle. A planned stop must not wait for these to end.
fn is_bookkeeping(request: &Request) -> bool {
    use RequestCode::{HeldMessages, LiteLeases, RelayCommands, RelayHeartbeat};
    matches!(request.command.request_code(), Some(HeldMessages | LiteLeases | RelayCommands | RelayHeartbeat))
}

/// Refuses a request that found no leader in time. Nothing was done for it.
pub(super) fn refuse(parked: Parked) {
    let mut answer = refusal(&BrokerError::Log(LogError::NotLeader { leader: None }));
    if parked.was_forwarded() {
        answer.ext_fields.insert(own_fields::NOT_LEADER, "true");
    }
    parked.reply.answer(Ok(answer));
}
