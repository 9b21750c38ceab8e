//! Answers: the result of a handler, the response for an error, and the way back to the client.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use diagnostics::{RefusalKind, Refused};
use protocol::{RemotingCommand, RequestCode, ResponseCode, SerializeType, frame};
use remoting::Connection;
use smallvec::SmallVec;

use super::caller::Caller;
use super::cause::Cause;
use super::forward::Forwarder;
use super::latency::{Outcome, RpcLatency, Timer};
use super::refusal_kind;
use super::row::{Request, Terms};
use super::safe_failure::SafeFailure;
use crate::error::BrokerError;
use crate::log::{LogError, UnknownCause};
use crate::stats::{RecentRefusals, RequestNames};

/// The result of a handler.
pub(crate) type Answer = Result<RemotingCommand, BrokerError>;

/// A plain success.
pub(crate) fn success() -> RemotingCommand {
    RemotingCommand::response(ResponseCode::Success)
}

/// The response for an error.
pub(crate) fn refusal(error: &BrokerError) -> RemotingCommand {
    let mut response = RemotingCommand::response(error.into()).with_remark(error.to_string());
    Cause::add(error, &mut response);
    response
}

/// The way back to the sender of a request. It can answer later, from any thread, without keeping the request, whose
/// texts pin the connection's read buffer.
///
/// Always true: a request is answered once, unless silence is its safe way to fail. A reply that is dropped without an answer,
/// because its handler panicked, closes the connection: its client would wait until its timeout.
#[derive(Debug)]
pub(crate) struct Reply {
    way: Way,
    client: SocketAddr,
    code: i32,
    is_oneway: bool,
    failure: SafeFailure,
    /// Whether the request was held until something happened.
    is_long_polling: bool,
    /// Whether a former leader may have served the request.
    is_perhaps_served: bool,
    timer: Option<Timer>,
    again: Option<Box<Again>>,
    /// Where a refusal is recorded.
    refusals: Option<Arc<RecentRefusals>>,
    /// Under which names. A failure of the broker itself needs none.
    names: RequestNames,
}

/// Where an answer goes.
enum Way {
    /// To a client of the remoting protocol.
    Connection { connection: Arc<Connection>, opaque: i32, serialize_type: SerializeType },
    /// To the endpoint of another protocol, which returns whether the client still waits.
    Endpoint(Box<dyn FnOnce(RemotingCommand) -> bool + Send>),
    /// Nowhere: the sender expects no answer, or has got it.
    Nowhere,
}

impl std::fmt::Debug for Way {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Connection { .. } => "Connection",
            Self::Endpoint(_) => "Endpoint",
            Self::Nowhere => "Nowhere",
        })
    }
}

/// In a group the request itself is kept until its outcome is known: another broker may do what this one's log refuses.
#[derive(Debug)]
struct Again {
    forwarder: Arc<Forwarder>,
    request: Request,
    terms: Terms,
    /// Since when this broker has had the request, if it may hold it.
    held_since: Option<Instant>,
}

impl Reply {
    /// The way back to the client that sent a request over this connection.
    pub(super) fn over(connection: &Arc<Connection>, request: &Request) -> Self {
        let RemotingCommand { opaque, serialize_type, .. } = request.command;
        let way = if request.command.is_oneway() {
            Way::Nowhere
        } else {
            Way::Connection { connection: Arc::clone(connection), opaque, serialize_type }
        };
        Self::new(way, request)
    }

    /// The way back to the endpoint of another protocol: `done` gets the answer, and returns whether the client still waits.
    pub(super) fn to_endpoint(
        request: &Request,
        done: impl FnOnce(RemotingCommand) -> bool + Send + 'static,
    ) -> Self {
        Self::new(Way::Endpoint(Box::new(done)), request)
    }

    /// The reply to a request whose client expects no answer, or has got it.
    pub(crate) fn nowhere(request: &Request) -> Self {
        Self::new(Way::Nowhere, request)
    }

    fn new(way: Way, request: &Request) -> Self {
        Self {
            is_oneway: matches!(way, Way::Nowhere),
            way,
            client: request.caller.address(),
            code: request.command.code,
            failure: SafeFailure::of(&request.command),
            is_long_polling: false,
            is_perhaps_served: false,
            timer: None,
            again: None,
            refusals: None,
            names: RequestNames::default(),
        }
    }

    /// Has a refusal of the request recorded.
    pub(super) fn record_refusal_in(&mut self, refusals: &Arc<RecentRefusals>) {
        self.refusals = Some(Arc::clone(refusals));
    }

    /// Copies the request's topic, group and user for the record of a refusal.
    pub(crate) fn keep_names(&mut self, request: &Request) {
        let field = |name| request.command.ext_fields.get_bytes(name);
        // Sends have short field names.
        let (topic, group) = match field("b") {
            Some(topic) => (Some(topic), None),
            None => (field("topic"), field("consumerGroup").or_else(|| field("group"))),
        };
        let user = request.caller.user().as_bytes();
        self.names = RequestNames::new(topic.unwrap_or_default(), group.unwrap_or_default(), user);
    }

    /// Sends the answer to a request that is still at hand. Only a refusal copies its names.
    pub(crate) fn answer_to(mut self, request: &Request, answer: Answer) {
        if answer.is_err() {
            self.keep_names(request);
        }
        self.answer(answer);
    }

    /// Records a refusal. [`Self::answer`] does this for every refusal that it sends.
    pub(crate) fn note_refusal(&self, kind: RefusalKind, code: &'static str, reason: &dyn Display) {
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
            refusals.note(
                Refused { missing, ..self.names.refused(kind, request, code) },
                self.client,
                reason,
            );
        }
    }

    /// Releases the request, which will be refused here.
    pub(crate) fn release_request(&mut self) {
        self.again = None;
    }

    /// Begins to measure how long the answer takes.
    pub(super) fn timed(mut self, latency: &Arc<RpcLatency>) -> Self {
        self.timer = Some(latency.begin());
        self
    }

    /// Notes that the request was held until something happened.
    pub(crate) fn note_held(&mut self) {
        self.is_long_polling = true;
    }

    /// Notes that a former leader may have served the request. No later refusal then says that nothing has happened.
    pub(super) fn note_perhaps_served(&mut self) {
        self.is_perhaps_served = true;
    }

    fn end_timer(&mut self, response: i32) {
        if let Some(timer) = self.timer.take() {
            let Self { is_long_polling, is_oneway, .. } = *self;
            timer.end(self.code, Outcome { response, is_long_polling, is_oneway });
        }
    }

    /// Keeps the request: if the log refuses it before anything of it was kept, it goes to the current leader.
    pub(super) fn or_elsewhere(
        mut self,
        forwarder: &Arc<Forwarder>,
        request: &Request,
        terms: Terms,
    ) -> Self {
        let (forwarder, request) = (Arc::clone(forwarder), request.clone());
        let held_since = terms.hold.map(|_| forwarder.runtime.now());
        self.again = Some(Box::new(Again { forwarder, request, terms, held_since }));
        self
    }

    /// Whether a failure gets no response. The client then repeats the request, whatever has become of it.
    pub(super) fn fails_silently(&self) -> bool {
        self.failure == SafeFailure::Silence
    }

    /// Whether the client expects no answer.
    pub(crate) fn is_oneway(&self) -> bool {
        self.is_oneway
    }

    /// Whether the endpoint of another protocol reads the answer, and no client.
    pub(crate) fn is_for_endpoint(&self) -> bool {
        matches!(self.way, Way::Endpoint(_))
    }

    /// Sends the answer.
    pub(crate) fn answer(mut self, answer: Answer) {
        let error = match answer {
            Ok(command) => {
                self.answer_waiting(command);
                return;
            }
            Err(error) => error,
        };
        if let Some(again) = self.again.take()
            && again.forwarder.may_go_elsewhere(&error)
        {
            let Again { forwarder, request, terms, held_since } = *again;
            let held = held_since.map(|since| forwarder.runtime.now() - since).unwrap_or_default();
            return forwarder.take_back(request, self, terms, held);
        }
        self.log_refusal(&error);
        if let Some(kind) = refusal_kind::of_error(self.code, &error) {
            let missing =
                if let BrokerError::Auth(error) = &error { error.missing_permissions() } else { &[] };
            self.record(kind, ResponseCode::from(&error).name(), missing, &error);
        }
        self.send(refusal(&error));
    }

    /// Sends the answer, and returns whether the client still waits for it.
    pub(crate) fn answer_waiting(self, command: RemotingCommand) -> bool {
        if let Some((kind, code)) = refusal_kind::of_response(self.code, &command) {
            self.note_refusal(kind, code, &command.remark.as_deref().unwrap_or_default());
        }
        self.send(command)
    }

    fn send(mut self, mut command: RemotingCommand) -> bool {
        let is_unserved =
            ResponseCode::ServiceNotAvailable == command.code || ResponseCode::SystemBusy == command.code;
        if self.is_perhaps_served && is_unserved {
            command = refusal(&BrokerError::Log(LogError::Unknown(UnknownCause::LeaderDisconnected)));
        }
        self.end_timer(command.code);
        match self.take_way() {
            Way::Connection { connection, opaque, serialize_type } => {
                let waits = !connection.is_closed();
                self.failure.respond(&connection, RemotingCommand { opaque, serialize_type, ..command });
                waits
            }
            Way::Endpoint(done) => done(command),
            Way::Nowhere => true,
        }
    }

    /// Answers with a body that already consists of slices.
    pub(crate) fn answer_slices(mut self, head: RemotingCommand, body: Vec<Bytes>, body_bytes: usize) {
        self.end_timer(head.code);
        match self.take_way() {
            Way::Connection { connection, opaque, serialize_type } => {
                let head = RemotingCommand { opaque, serialize_type, ..head };
                let mut encoded = BytesMut::with_capacity(512);
                let fits = frame::encode_head(&head, body_bytes, &mut encoded);
                let body = if fits { body } else { Vec::new() };
                connection.send_slices(encoded.freeze(), SmallVec::from_vec(body));
            }
            Way::Endpoint(done) => _ = done(head.with_body(body.concat())),
            Way::Nowhere => {}
        }
    }

    /// Refuses the request if its caller waited for an answer, and has gone.
    pub(super) fn unless_given_up(self, caller: &Caller) -> Option<Self> {
        if self.is_oneway || !caller.is_gone() {
            return Some(self);
        }
        self.answer(Err(BrokerError::CallerGone));
        None
    }

    /// Answers with a whole frame that `encode` writes for the request's number, if the answer is JSON, and returns whether the
    /// client is still there. Otherwise returns the reply unused.
    #[expect(
        clippy::result_large_err,
        reason = "the caller moves the reply on, and a box would cost an allocation"
    )]
    pub(crate) fn answer_encoded(mut self, encode: impl FnOnce(i32, &mut BytesMut)) -> Result<bool, Self> {
        let Way::Connection { opaque, serialize_type: SerializeType::Json, .. } = self.way else {
            return Err(self);
        };
        self.end_timer(ResponseCode::Success.number());
        let Way::Connection { connection, .. } = self.take_way() else { return Ok(true) };
        Ok(connection.send_encoded(|out| encode(opaque, out)))
    }

    fn take_way(&mut self) -> Way {
        std::mem::replace(&mut self.way, Way::Nowhere)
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
        // An endpoint sees that its function is gone.
        if let Way::Connection { connection, .. } = &self.way
            && !connection.is_closed()
        {
            let (peer, code) = (connection.peer(), self.code);
            tracing::error!(%peer, code, "a request was dropped without a response; closing its connection");
            connection.close();
        }
    }
}
