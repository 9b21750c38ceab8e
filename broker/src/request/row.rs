//! One row of the request table: all properties of a request code.

use std::sync::Arc;
use std::time::Duration;

use auth::Proof;
use futures_util::future::BoxFuture;
use protocol::{Header, HeaderError, RemotingCommand, RequestCode, broker_name, light, own_fields};

use super::audit::Describe;
use super::caller::Caller;
use super::guard::Guard;
use super::reply::{Answer, Reply};
use crate::error::BrokerError;

/// A request and its origin.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    /// The command as it was sent.
    pub(crate) command: RemotingCommand,
    /// Its client.
    pub(crate) caller: Caller,
    /// Decides what the client may do. A broker without authentication has none.
    pub(crate) guard: Option<Arc<dyn Guard>>,
    /// How often a worker has run it before, and then waited for a download.
    pub(crate) repeats: u8,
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
    pub(crate) fn time(&self, field: &str) -> Duration {
        let ms = self.command.ext_fields.get(field).and_then(|ms| ms.parse().ok());
        Duration::from_millis(ms.unwrap_or(0))
    }

    /// The user that it names. The guard checks the signature.
    pub(crate) fn user(&self) -> &str {
        self.command.ext_fields.get(auth::ACCESS_KEY).unwrap_or_default()
    }

    /// Whether it waited on its way, so that the client may have sent a newer value since.
    pub(crate) fn may_be_old(&self) -> bool {
        self.command.ext_fields.contains(own_fields::MAY_BE_OLD)
    }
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
pub(crate) enum Follower {
    /// It serves the request: the answer is about this process, or about bytes that are the same everywhere.
    Serves,
    /// It serves the request when the requested data is here and committed, otherwise the leader does.
    ServesIf(Box<dyn Fn(&Request) -> bool + Send + Sync>),
    /// The leader serves it.
    Forwards,
}

type Amending = Box<dyn Fn(&mut Request) + Send + Sync>;
type Answering = Box<dyn Fn(&Request) -> Answer + Send + Sync>;
type Waiting = Box<dyn Fn(Request) -> BoxFuture<'static, Answer> + Send + Sync>;
type Replying = Box<dyn Fn(Request, Reply) + Send + Sync>;

/// How a request is served.
pub(crate) enum Run {
    /// On the network thread, at once: for look-ups in memory.
    Here(Answering),
    /// On a worker thread: it may wait for a disk.
    Worker(Answering),
    /// As a task of its own: it waits for the log, a name server or a client.
    Waits(Waiting),
    /// On the network thread. The handler answers itself, maybe later and from another thread.
    Replies(Replying),
}

impl Run {
    pub(crate) fn here<S>(served_by: &S, handler: fn(&S, &Request) -> Answer) -> Self
    where
        S: Clone + Send + Sync + 'static,
    {
        let served_by = served_by.clone();
        Self::Here(Box::new(move |request| handler(&served_by, request)))
    }

    pub(crate) fn worker<S>(served_by: &S, handler: fn(&S, &Request) -> Answer) -> Self
    where
        S: Clone + Send + Sync + 'static,
    {
        let served_by = served_by.clone();
        Self::Worker(Box::new(move |request| handler(&served_by, request)))
    }

    pub(crate) fn waits<S, F>(served_by: &S, handler: fn(S, Request) -> F) -> Self
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = Answer> + Send + 'static,
    {
        let served_by = served_by.clone();
        Self::Waits(Box::new(move |request| Box::pin(handler(served_by.clone(), request))))
    }

    pub(crate) fn replies<S>(served_by: &S, handler: fn(&S, Request, Reply)) -> Self
    where
        S: Clone + Send + Sync + 'static,
    {
        let served_by = served_by.clone();
        Self::Replies(Box::new(move |request, reply| handler(&served_by, request, reply)))
    }
}

/// The field that says for how many milliseconds the leader may hold a request until something happens.
pub(crate) type Hold = &'static str;

/// Makes the requests that return to the leader what its answer gave to a client that has gone.
pub(crate) type TakeBack = fn(&Request, &RemotingCommand) -> Vec<RemotingCommand>;

/// Finds a broker name in a request that is another than the given one.
pub(crate) type Addressee = fn(&Request, &str) -> Option<String>;

/// One request code.
pub(crate) struct Row {
    pub(crate) code: RequestCode,
    pub(crate) access: Access,
    pub(crate) follower: Follower,
    /// Adds what only this broker knows about the client, before the request goes to the leader.
    pub(crate) amend: Option<Amending>,
    /// Whether the answer must be the newest, because a client may already have seen a newer value. Before the leader reads, it
    /// makes sure that it still leads, and that everything acknowledged before is in force here.
    pub(crate) is_fenced: bool,
    /// Describes the request in the log, if an administrator changes something with it.
    pub(crate) audit: Option<Describe>,
    /// For how long the leader may hold it.
    pub(crate) hold: Option<Hold>,
    /// How to take back what an answer gave to a client that has gone.
    pub(crate) take_back: Option<TakeBack>,
    /// Where it names the only broker that may serve it.
    pub(crate) addressee: Option<Addressee>,
    /// Whether its handler gives the reply the request's names when it refuses. Otherwise they are copied for every request.
    pub(crate) names_refusals: bool,
    pub(crate) run: Run,
}

impl std::fmt::Debug for Row {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Row").field("code", &self.code).field("access", &self.access).finish_non_exhaustive()
    }
}

/// What the forwarder needs to know of a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Terms {
    pub(super) access: Access,
    pub(super) hold: Option<Hold>,
    pub(super) take_back: Option<TakeBack>,
    /// Whether the guard has admitted it. Until then it only waits, and gets no field that would break its signature.
    pub(super) is_admitted: bool,
}

impl Terms {
    /// Whether the next leader gets the request when its answer is lost. What a lost answer gave its client is delivered again later,
    /// whether the client or this broker repeats the request.
    pub(super) fn may_be_repeated(&self) -> bool {
        self.access == Access::Read || self.take_back.is_some()
    }
}

impl Row {
    /// What the forwarder needs to know.
    pub(super) fn terms(&self) -> Terms {
        Terms { access: self.access, hold: self.hold, take_back: self.take_back, is_admitted: true }
    }

    /// A request that only the leader serves. A read returns the newest value.
    pub(crate) fn new(code: RequestCode, access: Access, run: Run) -> Self {
        Self {
            code,
            access,
            follower: Follower::Forwards,
            amend: None,
            is_fenced: access == Access::Read,
            audit: None,
            hold: None,
            take_back: None,
            addressee: None,
            names_refusals: false,
            run,
        }
    }

    /// Every broker serves it: the answer is about this process, or about bytes that are the same everywhere.
    pub(crate) fn served_by_followers(self) -> Self {
        Self { follower: Follower::Serves, is_fenced: false, ..self }
    }

    /// Every broker that has the requested data serves it.
    pub(crate) fn served_by_followers_if(
        self,
        has_it: impl Fn(&Request) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { follower: Follower::ServesIf(Box::new(has_it)), is_fenced: false, ..self }
    }

    /// A follower changes the request with this function before it forwards it.
    pub(crate) fn amended_for_leader(self, amend: impl Fn(&mut Request) + Send + Sync + 'static) -> Self {
        Self { amend: Some(Box::new(amend)), ..self }
    }

    /// Its handler refuses with [`Reply::answer_to`], so that a request that succeeds copies no names.
    pub(crate) fn naming_refusals(self) -> Self {
        Self { names_refusals: true, ..self }
    }

    /// It changes state outside the log, such as a lock, which only a leader that still leads may do.
    pub(crate) fn fenced(self) -> Self {
        Self { is_fenced: true, ..self }
    }

    /// An administrator changes something with it, so the log records the user and the change. Not for handlers that answer
    /// themselves.
    pub(crate) fn audited(self, describe: Describe) -> Self {
        Self { audit: Some(describe), ..self }
    }

    /// The leader may hold it for the time in this field, until something happens.
    pub(crate) fn held(self, hold: Hold) -> Self {
        Self { hold: Some(hold), ..self }
    }

    /// Its answer gives the client something that is to be taken back if the client has gone.
    pub(crate) fn taken_back(self, take_back: TakeBack) -> Self {
        Self { take_back: Some(take_back), ..self }
    }

    /// Only the broker name in its header may serve it. Not for sends: Java repeats an asynchronous one at another broker, with the
    /// name of the first. Nor for light queues, whose clients make the name up.
    pub(crate) fn addressed(self) -> Self {
        self.addressed_by(|request, broker| {
            let name = request.command.ext_fields.get(broker_name::FIELD)?;
            let is_light = || request.command.ext_fields.get("topic").is_some_and(light::is_light);
            (broker_name::is_other(name, broker) && !is_light()).then(|| name.to_owned())
        })
    }

    /// The same for a request that has the name elsewhere.
    pub(crate) fn addressed_by(self, addressee: Addressee) -> Self {
        Self { addressee: Some(addressee), ..self }
    }

    /// It reads state of this process, such as the connected clients: there is no newer answer elsewhere.
    pub(crate) fn unfenced(self) -> Self {
        Self { is_fenced: false, ..self }
    }
}
