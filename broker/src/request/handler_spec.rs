//! The properties of a request code: its handler, where that runs, and how followers treat it.

use std::sync::Arc;
use std::time::Duration;

use auth::Proof;
use futures_util::future::BoxFuture;
use protocol::message::MessageView;
use protocol::{
    Header, HeaderError, RemotingCommand, RequestCode, broker_name, light_queue, properties, topic,
    trireme_fields,
};

use super::audit::DescribeFn;
use super::caller::Caller;
use super::guard::RequestGuard;
use super::reply::{HandlerResult, Reply};
use crate::error::BrokerError;

#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) command: RemotingCommand,
    pub(crate) caller: Caller,
    /// Decides what the client may do. A broker without authentication has none.
    pub(crate) guard: Option<Arc<dyn RequestGuard>>,
    /// How often the request was rerun after waiting for a download from the object store.
    pub(crate) download_retries: u8,
}

impl Request {
    pub(crate) fn header<H: Header>(&self) -> Result<H, HeaderError> {
        self.command.header()
    }

    /// A required field of a request that has no header type.
    pub(crate) fn field<T: std::str::FromStr>(&self, name: &'static str) -> Result<T, BrokerError> {
        let text = self.command.ext_fields.get(name);
        text.and_then(|text| text.parse().ok()).ok_or_else(|| BrokerError::Parameter {
            name,
            value: text.unwrap_or_default().chars().take(64).collect(),
            allowed: "a name, or a number that is not negative",
        })
    }

    pub(crate) fn body(&self) -> &bytes::Bytes {
        &self.command.body
    }

    pub(crate) fn bytes(&self) -> usize {
        self.command.body.len() + self.command.ext_fields.bytes_held()
    }

    /// The signature that authenticates the sender.
    pub(crate) fn proof(&self) -> Proof<'_> {
        self.caller.proof().unwrap_or(Proof::Request(&self.command))
    }

    /// Parses a header field in milliseconds; zero if absent.
    pub(crate) fn duration_field(&self, field: &str) -> Duration {
        let ms = self.command.ext_fields.get(field).and_then(|ms| ms.parse().ok());
        Duration::from_millis(ms.unwrap_or(0))
    }

    /// The user named in the request. The guard checks the signature.
    pub(crate) fn user(&self) -> &str {
        self.command.ext_fields.get(auth::ACCESS_KEY).unwrap_or_default()
    }

    /// Whether the request was delayed in transit, so that the client may have sent a newer value since.
    pub(crate) fn may_be_stale(&self) -> bool {
        self.command.ext_fields.contains(trireme_fields::MAY_BE_STALE)
    }

    /// Checks that the client may read a stored message that the request names by its position. A handler that reads such a
    /// message calls this first: the topic of the message counts, not the one in the request.
    pub(crate) fn check_stored_message_access(&self, record: &[u8]) -> Result<(), BrokerError> {
        let Some(guard) = &self.guard else { return Ok(()) };
        guard.check_topic(self, topic_of(&MessageView::parse(record)?))
    }

    /// Checks that the client may send to a light queue (RocketMQ's LMQ).
    pub(crate) fn check_light_queue_access(&self, name: &str) -> Result<(), BrokerError> {
        self.guard.as_ref().map_or(Ok(()), |guard| guard.check_topic(self, name))
    }

    /// Whether another replica sent the request, and wants only this replica's own clients.
    pub(super) fn is_from_replica(&self) -> bool {
        self.command.ext_fields.contains(trireme_fields::LOCAL_CLIENTS_ONLY)
    }
}

/// The topic of a message. A message that waits for its time, or for the end of its transaction, is stored in an internal topic,
/// and its properties name the real one.
fn topic_of<'a>(message: &MessageView<'a>) -> &'a str {
    const INTERNAL_TOPICS: [&str; 4] =
        [topic::SCHEDULE, topic::TIMER, topic::TRANSACTION_HALF, topic::TRANSACTION_CHECK_MAX_TIME];
    let real = message.property(properties::REAL_TOPIC).filter(|_| INTERNAL_TOPICS.contains(&message.topic));
    real.unwrap_or(message.topic)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Read-only: if the leader fails during the request, it is retried at the next one.
    Read,
    /// Mutating: if the leader fails during the request, the outcome is unknown.
    Change,
}

pub(crate) enum FollowerPolicy {
    /// The follower serves it: the response concerns this process, or data that is identical on all replicas.
    Serves,
    /// The follower serves it if it has the committed data; otherwise the leader does.
    ServesIf(Box<dyn Fn(&Request) -> bool + Send + Sync>),
    /// The leader serves it.
    Forwards,
}

type AmendFn = Box<dyn Fn(&mut Request) + Send + Sync>;
type SyncHandler = Box<dyn Fn(&Request) -> HandlerResult + Send + Sync>;
type WorkerHandler = Box<dyn Fn(&Request) -> WorkerResult + Send + Sync>;
type AsyncHandler = Box<dyn Fn(Request) -> BoxFuture<'static, HandlerResult> + Send + Sync>;
type DeferredHandler = Box<dyn Fn(Request, Reply) + Send + Sync>;

pub(crate) type WorkerResult = Result<WorkerOutcome, BrokerError>;

/// How a handler on a worker thread ends.
pub(crate) enum WorkerOutcome {
    /// The worker thread sends this response.
    Response(RemotingCommand),
    /// The rest of the handler waits for the network, so it runs as a task.
    Task(BoxFuture<'static, HandlerResult>),
}

pub(crate) enum Runner {
    /// On the network thread, at once: for look-ups in memory.
    Inline(SyncHandler),
    /// On a worker thread: it may wait for a disk.
    Worker(WorkerHandler),
    /// As a task of its own: it waits for the log, a name server or a client.
    Task(AsyncHandler),
    /// On the network thread. The handler responds itself, possibly later and from another thread.
    Deferred(DeferredHandler),
}

impl Runner {
    pub(crate) fn inline<S>(service: &S, handler: fn(&S, &Request) -> HandlerResult) -> Self
    where
        S: Clone + Send + Sync + 'static,
    {
        let service = service.clone();
        Self::Inline(Box::new(move |request| handler(&service, request)))
    }

    pub(crate) fn worker<S>(service: &S, handler: fn(&S, &Request) -> HandlerResult) -> Self
    where
        S: Clone + Send + Sync + 'static,
    {
        let service = service.clone();
        Self::Worker(Box::new(move |request| handler(&service, request).map(WorkerOutcome::Response)))
    }

    /// Like [`Self::worker`], for a handler that may have to continue as a task.
    pub(crate) fn worker_then_task<S>(service: &S, handler: fn(&S, &Request) -> WorkerResult) -> Self
    where
        S: Clone + Send + Sync + 'static,
    {
        let service = service.clone();
        Self::Worker(Box::new(move |request| handler(&service, request)))
    }

    pub(crate) fn task<S, F>(service: &S, handler: fn(S, Request) -> F) -> Self
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = HandlerResult> + Send + 'static,
    {
        let service = service.clone();
        Self::Task(Box::new(move |request| Box::pin(handler(service.clone(), request))))
    }

    pub(crate) fn deferred<S>(service: &S, handler: fn(&S, Request, Reply)) -> Self
    where
        S: Clone + Send + Sync + 'static,
    {
        let service = service.clone();
        Self::Deferred(Box::new(move |request, reply| handler(&service, request, reply)))
    }
}

/// The header field with the long-polling time, in milliseconds.
pub(crate) type HoldField = &'static str;

/// Builds the requests that undo a response's effects at the leader, if its client has gone.
pub(crate) type UndoFn = fn(&Request, &RemotingCommand) -> Vec<RemotingCommand>;

/// Returns the broker name in a request if it differs from the given one.
pub(crate) type BrokerNameCheck = fn(&Request, &str) -> Option<String>;

pub(crate) struct HandlerSpec {
    pub(crate) code: RequestCode,
    pub(crate) access: Access,
    pub(crate) follower: FollowerPolicy,
    /// Adds what only this broker knows about the client, before the request goes to the leader.
    pub(crate) before_forwarding: Option<AmendFn>,
    /// Whether the response must be linearizable. Before it reads, the leader confirms that it still leads, and has
    /// applied everything acknowledged earlier.
    pub(crate) is_fenced: bool,
    pub(crate) audit: Option<DescribeFn>,
    /// Set for requests that long polling may hold.
    pub(crate) hold: Option<HoldField>,
    pub(crate) undo: Option<UndoFn>,
    pub(crate) broker_name_check: Option<BrokerNameCheck>,
    /// A refusal is recorded with the request's topic, group and user. Unless this is set, they are copied in advance.
    pub(crate) copies_names_only_on_refusal: bool,
    pub(crate) runner: Runner,
}

impl std::fmt::Debug for HandlerSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HandlerSpec")
            .field("code", &self.code)
            .field("access", &self.access)
            .finish_non_exhaustive()
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ForwardPolicy {
    pub(super) access: Access,
    pub(super) hold: Option<HoldField>,
    pub(super) undo: Option<UndoFn>,
    /// Whether the guard has admitted the request. Until then it waits unmodified, to keep its signature valid.
    pub(super) is_admitted: bool,
}

impl ForwardPolicy {
    /// Whether the request is retried at the next leader if its response is lost. Messages in a lost response are
    /// redelivered later, whoever retries.
    pub(super) fn is_retryable(&self) -> bool {
        self.access == Access::Read || self.undo.is_some()
    }
}

impl HandlerSpec {
    pub(super) fn forward_policy(&self) -> ForwardPolicy {
        ForwardPolicy { access: self.access, hold: self.hold, undo: self.undo, is_admitted: true }
    }

    /// A request that only the leader serves. A read returns the newest value.
    pub(crate) fn new(code: RequestCode, access: Access, runner: Runner) -> Self {
        Self {
            code,
            access,
            follower: FollowerPolicy::Forwards,
            before_forwarding: None,
            is_fenced: access == Access::Read,
            audit: None,
            hold: None,
            undo: None,
            broker_name_check: None,
            copies_names_only_on_refusal: false,
            runner,
        }
    }

    /// Every broker serves the request: the response concerns this process, or data that is identical on all replicas.
    pub(crate) fn served_by_followers(self) -> Self {
        Self { follower: FollowerPolicy::Serves, is_fenced: false, ..self }
    }

    pub(crate) fn served_by_followers_if(
        self,
        has_data: impl Fn(&Request) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { follower: FollowerPolicy::ServesIf(Box::new(has_data)), is_fenced: false, ..self }
    }

    pub(crate) fn amended_before_forwarding(
        self,
        before_forwarding: impl Fn(&mut Request) + Send + Sync + 'static,
    ) -> Self {
        Self { before_forwarding: Some(Box::new(before_forwarding)), ..self }
    }

    /// Declares that the handler refuses with [`Reply::respond_to`], so that only a refusal copies topic, group and user.
    pub(crate) fn copying_names_only_on_refusal(self) -> Self {
        Self { copies_names_only_on_refusal: true, ..self }
    }

    /// Requires a fence (see [`Self::is_fenced`]), for requests that change state outside the log, such as a lock.
    pub(crate) fn with_read_barrier(self) -> Self {
        Self { is_fenced: true, ..self }
    }

    /// Writes the user and the change to the audit log. Not supported for deferred handlers.
    pub(crate) fn audited(self, describe: DescribeFn) -> Self {
        Self { audit: Some(describe), ..self }
    }

    /// Declares that long polling may hold the request for the time in this header field.
    pub(crate) fn held(self, hold: HoldField) -> Self {
        Self { hold: Some(hold), ..self }
    }

    pub(crate) fn with_undo(self, undo: UndoFn) -> Self {
        Self { undo: Some(undo), ..self }
    }

    /// Only the broker named in the header may serve the request. Not for sends: Java retries an asynchronous send at
    /// another broker under the first one's name. Light queues are exempt, because their clients invent the name.
    pub(crate) fn with_broker_name_check(self) -> Self {
        self.with_custom_broker_name_check(|request, broker| {
            let name = request.command.ext_fields.get(broker_name::FIELD)?;
            let is_light = || request.command.ext_fields.get("topic").is_some_and(light_queue::is_light);
            (broker_name::is_for_other_broker(name, broker) && !is_light()).then(|| name.to_owned())
        })
    }

    /// Like [`Self::with_broker_name_check`], for a request that has the broker name outside that header field.
    pub(crate) fn with_custom_broker_name_check(self, broker_name_check: BrokerNameCheck) -> Self {
        Self { broker_name_check: Some(broker_name_check), ..self }
    }

    /// Skips the fence, for reads of process-local state such as connected clients.
    pub(crate) fn without_read_barrier(self) -> Self {
        Self { is_fenced: false, ..self }
    }

    /// The leader collects the response from all replicas, because each knows different clients.
    pub(crate) fn gathered_from_replicas_by_leader(self) -> Self {
        self.served_by_followers_if(Request::is_from_replica)
    }
}
