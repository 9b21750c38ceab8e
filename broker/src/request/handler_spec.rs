//! One row of the request table: all properties of a request code.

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

/// A request and its origin.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    /// The command as it was sent.
    pub(crate) command: RemotingCommand,
    /// Its client.
    pub(crate) caller: Caller,
    /// Decides what the client may do. A broker without authentication has none.
    pub(crate) guard: Option<Arc<dyn RequestGuard>>,
    /// How often a worker has run it before, and then waited for a download.
    pub(crate) download_retries: u8,
}

impl Request {
    /// The request's header.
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

    /// The request's body.
    pub(crate) fn body(&self) -> &bytes::Bytes {
        &self.command.body
    }

    /// The memory that it occupies.
    pub(crate) fn bytes(&self) -> usize {
        self.command.body.len() + self.command.ext_fields.bytes_held()
    }

    /// The evidence for who has sent it.
    pub(crate) fn proof(&self) -> Proof<'_> {
        self.caller.proof().unwrap_or(Proof::Request(&self.command))
    }

    /// A time in its header, in milliseconds; zero if it names none.
    pub(crate) fn duration_field(&self, field: &str) -> Duration {
        let ms = self.command.ext_fields.get(field).and_then(|ms| ms.parse().ok());
        Duration::from_millis(ms.unwrap_or(0))
    }

    /// The user that it names. The guard checks the signature.
    pub(crate) fn user(&self) -> &str {
        self.command.ext_fields.get(auth::ACCESS_KEY).unwrap_or_default()
    }

    /// Whether it waited on its way, so that the client may have sent a newer value since.
    pub(crate) fn may_be_stale(&self) -> bool {
        self.command.ext_fields.contains(trireme_fields::MAY_BE_STALE)
    }

    /// Checks that the client may read a stored message that the request names by its position. A handler that reads such a
    /// message calls this first: the topic of the message counts, not the one in the request.
    pub(crate) fn check_stored(&self, record: &[u8]) -> Result<(), BrokerError> {
        let Some(guard) = &self.guard else { return Ok(()) };
        guard.check_topic(self, topic_of(&MessageView::parse(record)?))
    }

    /// Checks that the client may send to a light queue.
    pub(crate) fn check_light_queue(&self, name: &str) -> Result<(), BrokerError> {
        self.guard.as_ref().map_or(Ok(()), |guard| guard.check_topic(self, name))
    }

    /// Whether another replica sends it to query this one's clients.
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

/// Whether a request changes anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// No: when the leader fails during the request, the next one gets it too.
    Read,
    /// Yes: when the leader fails during the request, its outcome is unknown.
    Change,
}

/// What a follower does with a request.
pub(crate) enum FollowerPolicy {
    /// It serves the request: the answer is about this process, or about bytes that are the same everywhere.
    Serves,
    /// It serves the request when the requested data is here and committed, otherwise the leader does.
    ServesIf(Box<dyn Fn(&Request) -> bool + Send + Sync>),
    /// The leader serves it.
    Forwards,
}

type AmendFn = Box<dyn Fn(&mut Request) + Send + Sync>;
type SyncHandler = Box<dyn Fn(&Request) -> HandlerResult + Send + Sync>;
type AsyncHandler = Box<dyn Fn(Request) -> BoxFuture<'static, HandlerResult> + Send + Sync>;
type DeferredHandler = Box<dyn Fn(Request, Reply) + Send + Sync>;

/// How a request is served.
pub(crate) enum Runner {
    /// On the network thread, at once: for look-ups in memory.
    Inline(SyncHandler),
    /// On a worker thread: it may wait for a disk.
    Worker(SyncHandler),
    /// As a task of its own: it waits for the log, a name server or a client.
    Task(AsyncHandler),
    /// On the network thread. The handler answers itself, maybe later and from another thread.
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

/// The field that says for how many milliseconds the leader may hold a request until something happens.
pub(crate) type HoldField = &'static str;

/// Makes the requests that return to the leader what its answer gave to a client that has gone.
pub(crate) type UndoFn = fn(&Request, &RemotingCommand) -> Vec<RemotingCommand>;

/// Finds a broker name in a request that is another than the given one.
pub(crate) type BrokerNameCheck = fn(&Request, &str) -> Option<String>;

/// One request code.
pub(crate) struct HandlerSpec {
    pub(crate) code: RequestCode,
    pub(crate) access: Access,
    pub(crate) follower: FollowerPolicy,
    /// Adds what only this broker knows about the client, before the request goes to the leader.
    pub(crate) amend: Option<AmendFn>,
    /// Whether the answer must be the newest, because a client may already have seen a newer value. Before the leader reads, it
    /// makes sure that it still leads, and that everything acknowledged before is in force here.
    pub(crate) is_fenced: bool,
    /// Describes the request in the log, if an administrator changes something with it.
    pub(crate) audit: Option<DescribeFn>,
    /// For how long the leader may hold it.
    pub(crate) hold: Option<HoldField>,
    /// How to take back what an answer gave to a client that has gone.
    pub(crate) undo: Option<UndoFn>,
    /// Where it names the only broker that may serve it.
    pub(crate) name_check: Option<BrokerNameCheck>,
    /// Whether its handler gives the reply the request's names when it refuses. Otherwise they are copied for every request.
    pub(crate) copies_names_lazily: bool,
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

/// What the forwarder needs to know of a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct ForwardPolicy {
    pub(super) access: Access,
    pub(super) hold: Option<HoldField>,
    pub(super) undo: Option<UndoFn>,
    /// Whether the guard has admitted it. Until then it only waits, and gets no field that would break its signature.
    pub(super) is_admitted: bool,
}

impl ForwardPolicy {
    /// Whether the next leader gets the request when its answer is lost. What a lost answer gave its client is delivered again later,
    /// whether the client or this broker repeats the request.
    pub(super) fn is_retryable(&self) -> bool {
        self.access == Access::Read || self.undo.is_some()
    }
}

impl HandlerSpec {
    /// What the forwarder needs to know.
    pub(super) fn forward_policy(&self) -> ForwardPolicy {
        ForwardPolicy { access: self.access, hold: self.hold, undo: self.undo, is_admitted: true }
    }

    /// A request that only the leader serves. A read returns the newest value.
    pub(crate) fn new(code: RequestCode, access: Access, runner: Runner) -> Self {
        Self {
            code,
            access,
            follower: FollowerPolicy::Forwards,
            amend: None,
            is_fenced: access == Access::Read,
            audit: None,
            hold: None,
            undo: None,
            name_check: None,
            copies_names_lazily: false,
            runner,
        }
    }

    /// Every broker serves it: the answer is about this process, or about bytes that are the same everywhere.
    pub(crate) fn served_by_followers(self) -> Self {
        Self { follower: FollowerPolicy::Serves, is_fenced: false, ..self }
    }

    /// Every broker that has the requested data serves it.
    pub(crate) fn served_by_followers_if(
        self,
        has_data: impl Fn(&Request) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { follower: FollowerPolicy::ServesIf(Box::new(has_data)), is_fenced: false, ..self }
    }

    /// A follower changes the request with this function before it forwards it.
    pub(crate) fn amended_for_leader(self, amend: impl Fn(&mut Request) + Send + Sync + 'static) -> Self {
        Self { amend: Some(Box::new(amend)), ..self }
    }

    /// Its handler refuses with [`Reply::answer_to`], so that a request that succeeds copies no names.
    pub(crate) fn with_lazy_names(self) -> Self {
        Self { copies_names_lazily: true, ..self }
    }

    /// It changes state outside the log, such as a lock, which only a leader that still leads may do.
    pub(crate) fn fenced(self) -> Self {
        Self { is_fenced: true, ..self }
    }

    /// An administrator changes something with it, so the log records the user and the change. Not for handlers that answer
    /// themselves.
    pub(crate) fn audited(self, describe: DescribeFn) -> Self {
        Self { audit: Some(describe), ..self }
    }

    /// The leader may hold it for the time in this field, until something happens.
    pub(crate) fn held(self, hold: HoldField) -> Self {
        Self { hold: Some(hold), ..self }
    }

    /// Its answer gives the client something that is to be taken back if the client has gone.
    pub(crate) fn with_undo(self, undo: UndoFn) -> Self {
        Self { undo: Some(undo), ..self }
    }

    /// Only the broker name in its header may serve it. Not for sends: Java repeats an asynchronous one at another broker, with the
    /// name of the first. Nor for light queues, whose clients make the name up.
    pub(crate) fn check_broker_name(self) -> Self {
        self.check_broker_name_with(|request, broker| {
            let name = request.command.ext_fields.get(broker_name::FIELD)?;
            let is_light = || request.command.ext_fields.get("topic").is_some_and(light_queue::is_light);
            (broker_name::is_for_other_broker(name, broker) && !is_light()).then(|| name.to_owned())
        })
    }

    /// The same for a request that has the name elsewhere.
    pub(crate) fn check_broker_name_with(self, name_check: BrokerNameCheck) -> Self {
        Self { name_check: Some(name_check), ..self }
    }

    /// It reads state of this process, such as the connected clients: there is no newer answer elsewhere.
    pub(crate) fn unfenced(self) -> Self {
        Self { is_fenced: false, ..self }
    }

    /// The leader collects the answer from all replicas: each knows clients that the others do not.
    pub(crate) fn collected_by_leader(self) -> Self {
        self.served_by_followers_if(Request::is_from_replica)
    }
}
