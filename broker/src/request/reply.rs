//! Sends handler results and errors back to the client.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use diagnostics::{RefusalKey, RefusalKind};
use protocol::{RemotingCommand, RequestCode, ResponseCode, SerializeType, frame};
use remoting::Connection;
use smallvec::SmallVec;

use super::caller::Caller;
use super::forwarder::Forwarder;
use super::handler_spec::{ForwardPolicy, Request};
use super::latency::{LatencyTimer, RpcLatency, RpcOutcome};
use super::refusal_cause::RefusalCause;
use super::refusal_kind;
use super::safe_failure::SafeFailure;
use crate::error::BrokerError;
use crate::log::{LogError, UnknownCause};
use crate::stats::{RefusalRecorder, RequestNames};

pub(crate) type HandlerResult = Result<RemotingCommand, BrokerError>;

pub(crate) fn success() -> RemotingCommand {
    RemotingCommand::response(ResponseCode::Success)
}

pub(crate) fn refusal(error: &BrokerError) -> RemotingCommand {
    let mut response = RemotingCommand::response(error.into()).with_remark(error.to_string());
    RefusalCause::add_to_response(error, &mut response);
    response
}

/// The handle for responding to a request, later and from any thread. It does not need the request, whose strings pin
/// the connection's read buffer.
///
/// Invariant: a request gets exactly one response, unless its [`SafeFailure`] withholds it. If a panicking handler drops
/// the reply, the connection is closed, so that the client need not wait for its timeout.
#[derive(Debug)]
pub(crate) struct Reply {
    target: ReplyTarget,
    client: SocketAddr,
    code: i32,
    is_oneway: bool,
    /// What replaces an error, for a client library that would mishandle it.
    failure: SafeFailure,
    /// Whether long polling held the request.
    is_long_polling: bool,
    /// Whether a former leader may have served the request.
    is_maybe_served: bool,
    timer: Option<LatencyTimer>,
    retry: Option<Box<LeaderRetry>>,
    /// Where a refusal is recorded.
    refusals: Option<Arc<RefusalRecorder>>,
    /// The topic, group and user that are recorded with a refusal.
    names: RequestNames,
}

enum ReplyTarget {
    /// To a client of the remoting protocol.
    Connection { connection: Arc<Connection>, opaque: i32, serialize_type: SerializeType },
    /// To the endpoint of another protocol, which returns whether the client still waits.
    Endpoint(Box<dyn FnOnce(RemotingCommand) -> bool + Send>),
    /// Nowhere: the sender expects no response, or already has it.
    Discard,
}

impl std::fmt::Debug for ReplyTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Connection { .. } => "Connection",
            Self::Endpoint(_) => "Endpoint",
            Self::Discard => "Nowhere",
        })
    }
}

/// A request retained until its outcome is known, so that another leader can retry what this broker's log refuses.
#[derive(Debug)]
struct LeaderRetry {
    forwarder: Arc<Forwarder>,
    request: Request,
    policy: ForwardPolicy,
    /// When this broker received the request, if long polling may hold it.
    held_since: Option<Instant>,
}

impl Reply {
    pub(super) fn to_connection(connection: &Arc<Connection>, request: &Request) -> Self {
        let RemotingCommand { opaque, serialize_type, .. } = request.command;
        let target = if request.command.is_oneway() {
            ReplyTarget::Discard
        } else {
            ReplyTarget::Connection { connection: Arc::clone(connection), opaque, serialize_type }
        };
        Self::new(target, request)
    }

    /// A reply to another protocol's endpoint. `done` gets the response, and returns whether the client still waits.
    pub(super) fn to_endpoint(
        request: &Request,
        done: impl FnOnce(RemotingCommand) -> bool + Send + 'static,
    ) -> Self {
        Self::new(ReplyTarget::Endpoint(Box::new(done)), request)
    }

    pub(crate) fn discard(request: &Request) -> Self {
        Self::new(ReplyTarget::Discard, request)
    }

    fn new(target: ReplyTarget, request: &Request) -> Self {
        Self {
            is_oneway: matches!(target, ReplyTarget::Discard),
            target,
            client: request.caller.address(),
            code: request.command.code,
            failure: SafeFailure::for_request(&request.command),
            is_long_polling: false,
            is_maybe_served: false,
            timer: None,
            retry: None,
            refusals: None,
            names: RequestNames::default(),
        }
    }

    pub(super) fn set_refusal_recorder(&mut self, refusals: &Arc<RefusalRecorder>) {
        self.refusals = Some(Arc::clone(refusals));
    }

    /// Copies the request's topic, group and user for the record of a refusal.
    pub(crate) fn copy_names_for_refusal(&mut self, request: &Request) {
        let field = |name| request.command.ext_fields.get_bytes(name);
        // SEND_MESSAGE_V2 has one-letter field names; `b` is the topic.
        let (topic, group) = match field("b") {
            Some(topic) => (Some(topic), None),
            None => (field("topic"), field("consumerGroup").or_else(|| field("group"))),
        };
        let user = request.caller.user().as_bytes();
        self.names = RequestNames::new(topic.unwrap_or_default(), group.unwrap_or_default(), user);
    }

    /// Like [`Self::respond`], but copies the request's names if it is refused.
    pub(crate) fn respond_to(mut self, request: &Request, result: HandlerResult) {
        if result.is_err() {
            self.copy_names_for_refusal(request);
        }
        self.respond(result);
    }

    /// Records a refusal. [`Self::respond`] does this for every refusal that it sends.
    pub(crate) fn record_refusal(&self, kind: RefusalKind, code: &'static str, reason: &dyn Display) {
        self.record(kind, code, &[], reason);
    }

    fn record(
        &self,
        kind: RefusalKind,
        code: &'static str,
        missing: &[(String, String)],
        reason: &dyn Display,
    ) {
        if let Some(refusals) = &self.refusals {
            let request = RequestCode::try_from(self.code).map_or("UNKNOWN", |code| code.name());
            refusals.record(
                RefusalKey { missing, ..self.names.refused(kind, request, code) },
                self.client,
                reason,
            );
        }
    }

    /// Drops the copy of the request that was retained for a retry at another leader. An error then goes to the client.
    pub(crate) fn drop_retry_copy(&mut self) {
        self.retry = None;
    }

    pub(super) fn with_latency_timer(mut self, latency: &Arc<RpcLatency>) -> Self {
        self.timer = Some(latency.start_timer());
        self
    }

    pub(crate) fn mark_held(&mut self) {
        self.is_long_polling = true;
    }

    /// Records that a former leader may have served the request, so that a later refusal reports an unknown outcome.
    pub(super) fn mark_maybe_served(&mut self) {
        self.is_maybe_served = true;
    }

    fn end_timer(&mut self, response: i32) {
        if let Some(timer) = self.timer.take() {
            let Self { is_long_polling, is_oneway, .. } = *self;
            timer.end(self.code, RpcOutcome { response, is_long_polling, is_oneway });
        }
    }

    /// Retains the request for a retry at the current leader, in case the log refuses it before storing anything.
    pub(super) fn with_leader_retry(
        mut self,
        forwarder: &Arc<Forwarder>,
        request: &Request,
        policy: ForwardPolicy,
    ) -> Self {
        let (forwarder, request) = (Arc::clone(forwarder), request.clone());
        let held_since = policy.hold.map(|_| forwarder.runtime.now());
        self.retry = Some(Box::new(LeaderRetry { forwarder, request, policy, held_since }));
        self
    }

    /// Whether a failure gets no response. The client then repeats the request after its timeout, whatever the outcome was.
    pub(super) fn withholds_errors(&self) -> bool {
        self.failure == SafeFailure::Silence
    }

    pub(crate) fn is_oneway(&self) -> bool {
        self.is_oneway
    }

    pub(crate) fn is_for_endpoint(&self) -> bool {
        matches!(self.target, ReplyTarget::Endpoint(_))
    }

    /// Sends the response, or retries at the current leader if the error allows that.
    pub(crate) fn respond(mut self, result: HandlerResult) {
        let error = match result {
            Ok(command) => {
                self.try_respond(command);
                return;
            }
            Err(error) => error,
        };
        if let Some(retry) = self.retry.take()
            && retry.forwarder.can_retry_elsewhere(&error)
        {
            let LeaderRetry { forwarder, request, policy, held_since } = *retry;
            let held_time = held_since.map(|since| forwarder.runtime.now() - since).unwrap_or_default();
            return forwarder.retry_at_leader(request, self, policy, held_time);
        }
        self.log_refusal(&error);
        if let Some(kind) = refusal_kind::for_error(self.code, &error) {
            let missing =
                if let BrokerError::Auth(error) = &error { error.missing_permissions() } else { &[] };
            self.record(kind, ResponseCode::from(&error).name(), missing, &error);
        }
        self.send(refusal(&error));
    }

    /// Sends the response, and returns whether the client still waits for it.
    pub(crate) fn try_respond(self, command: RemotingCommand) -> bool {
        if let Some((kind, code)) = refusal_kind::for_response(self.code, &command) {
            self.record_refusal(kind, code, &command.remark.as_deref().unwrap_or_default());
        }
        self.send(command)
    }

    fn send(mut self, mut command: RemotingCommand) -> bool {
        let is_unserved =
            ResponseCode::ServiceNotAvailable == command.code || ResponseCode::SystemBusy == command.code;
        if self.is_maybe_served && is_unserved {
            command = refusal(&BrokerError::Log(LogError::Unknown(UnknownCause::LeaderDisconnected)));
        }
        self.end_timer(command.code);
        match self.take_target() {
            ReplyTarget::Connection { connection, opaque, serialize_type } => {
                let is_open = !connection.is_closed();
                self.failure.respond(&connection, RemotingCommand { opaque, serialize_type, ..command });
                is_open
            }
            ReplyTarget::Endpoint(done) => done(command),
            ReplyTarget::Discard => true,
        }
    }

    /// Responds with a body that already consists of slices.
    pub(crate) fn respond_slices(mut self, head: RemotingCommand, body: Vec<Bytes>, body_bytes: usize) {
        self.end_timer(head.code);
        match self.take_target() {
            ReplyTarget::Connection { connection, opaque, serialize_type } => {
                let head = RemotingCommand { opaque, serialize_type, ..head };
                let mut encoded = BytesMut::with_capacity(512);
                let fits = frame::encode_head(&head, body_bytes, &mut encoded);
                let body = if fits { body } else { Vec::new() };
                connection.send_slices(encoded.freeze(), SmallVec::from_vec(body));
            }
            ReplyTarget::Endpoint(done) => _ = done(head.with_body(body.concat())),
            ReplyTarget::Discard => {}
        }
    }

    /// Refuses the request if its caller has cancelled, unless it is oneway.
    pub(super) fn unless_cancelled(self, caller: &Caller) -> Option<Self> {
        if self.is_oneway || !caller.is_cancelled() {
            return Some(self);
        }
        self.respond(Err(BrokerError::Cancelled));
        None
    }

    /// For a JSON remoting client, responds with the frame that `encode` writes for the request's `opaque`, and returns
    /// whether the client is still connected. Otherwise returns the reply unused.
    #[expect(
        clippy::result_large_err,
        reason = "the caller moves the reply on, and a box would cost an allocation"
    )]
    pub(crate) fn respond_encoded(mut self, encode: impl FnOnce(i32, &mut BytesMut)) -> Result<bool, Self> {
        let ReplyTarget::Connection { opaque, serialize_type: SerializeType::Json, .. } = self.target else {
            return Err(self);
        };
        self.end_timer(ResponseCode::Success.number());
        let ReplyTarget::Connection { connection, .. } = self.take_target() else { return Ok(true) };
        Ok(connection.send_encoded(|out| encode(opaque, out)))
    }

    fn take_target(&mut self) -> ReplyTarget {
        std::mem::replace(&mut self.target, ReplyTarget::Discard)
    }

    /// A client's mistake is logged for debugging only; a fault of the broker is a warning.
    fn log_refusal(&self, error: &BrokerError) {
        let (peer, code) = (self.client, self.code);
        if error.is_fault() {
            tracing::warn!(%peer, code, %error, "request failed");
        } else {
            tracing::debug!(%peer, code, %error, "request refused");
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        // An endpoint notices by itself that its callback was dropped.
        if let ReplyTarget::Connection { connection, .. } = &self.target
            && !connection.is_closed()
        {
            let (peer, code) = (connection.peer(), self.code);
            tracing::error!(%peer, code, "a request was dropped without a response; closing its connection");
            connection.close();
        }
    }
}
