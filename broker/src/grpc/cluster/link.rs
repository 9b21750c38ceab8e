//! A *link*: a gRPC endpoint's one connection to a remote broker, which carries the requests of all its clients.
//! `request/dispatcher/endpoint_link.rs` is the broker's end.
//!
//! Invariant: a dropped call is cancelled at the broker, and any messages that it already popped become visible again.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use auth::Credentials;
use grpc::messages::{Code, Status};
use net::Network;
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode, ResponseCode, broker_name};
use remoting::{ClientConfig, Connection, Handler, RemotingClient, RemotingError};
use runtime::Runtime;
use tokio::sync::oneshot;

use super::super::status::CallResult;
use crate::config::Config;
use crate::request::endpoint_link;
use crate::request::endpoint_link::HandshakeResult;
use crate::request::{Caller, ClientChannel, Request};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// The timeout of a handshake, and of the endpoint's own requests.
pub(super) const CONTROL_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The timeout of a client's request, in addition to its long-polling time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum LinkError {
    #[error("no name server lists an address for it")]
    NoAddress,
    #[error(transparent)]
    Unreachable(#[from] RemotingError),
    #[error("{address} is now the address of {found}")]
    OtherBroker { address: String, found: String },
    #[error(
        "{0} is not a Trireme broker; use RocketMQ's proxy for this topic, or move the topic off that broker"
    )]
    NotTrireme(String),
    #[error("{0} does not trust this endpoint; set the same innerClientAuthenticationCredentials on both")]
    Untrusted(String),
}

impl LinkError {
    /// Whether the broker is up, but unusable until an operator acts.
    pub(super) fn needs_operator(&self) -> bool {
        matches!(self, Self::NotTrireme(_) | Self::Untrusted(_))
    }
}

#[derive(Debug)]
pub(super) struct LinkDialer {
    client: RemotingClient,
    credentials: Option<Credentials>,
    pub(super) runtime: Runtime,
}

impl LinkDialer {
    pub(super) fn new(config: &Config, runtime: Runtime, network: &Network) -> Self {
        let limits = ClientConfig { connect_timeout: CONNECT_TIMEOUT, ..ClientConfig::default() };
        Self {
            client: RemotingClient::new(limits, network.among_members(), Arc::new(BrokerRequestHandler)),
            credentials: config.auth.credentials(),
            runtime,
        }
    }

    pub(super) async fn open(&self, broker: &Arc<str>, address: &str) -> Result<Arc<Link>, LinkError> {
        let connection = self.client.connect(address).await?;
        let existing = connection.attached::<Weak<Link>>().and_then(|link| Weak::upgrade(&link));
        if let Some(link) = existing {
            let found = link.broker.to_string();
            let is_same_broker = link.broker == *broker;
            return if is_same_broker {
                Ok(link)
            } else {
                Err(LinkError::OtherBroker { address: address.to_owned(), found })
            };
        }
        let handshake =
            endpoint_link::send_handshake(&connection, self.credentials.as_ref(), CONTROL_TIMEOUT).await;
        let address = address.to_owned();
        let checked = match handshake {
            Ok(HandshakeResult::Linked { broker: found, .. }) if found != **broker => {
                Err(LinkError::OtherBroker { address: address.clone(), found })
            }
            Ok(HandshakeResult::Linked { has_leader, .. }) => Ok(has_leader),
            Ok(HandshakeResult::Untrusted) => Err(LinkError::Untrusted(address.clone())),
            Ok(HandshakeResult::NotTrireme) => Err(LinkError::NotTrireme(address.clone())),
            Err(error) => Err(error.into()),
        };
        let has_leader = checked.inspect_err(|_| connection.close())?;
        let link = Arc::new(Link {
            broker: Arc::clone(broker),
            address,
            connection: Arc::clone(&connection),
            has_leader: AtomicBool::new(has_leader),
            has_responded: AtomicBool::new(false),
            next_call: AtomicI64::new(0),
            clients: Mutex::default(),
        });
        connection.attach(Arc::new(Arc::downgrade(&link)));
        Ok(link)
    }

    /// Signs a request of the endpoint itself.
    pub(super) fn sign(&self, command: &mut RemotingCommand) {
        self.credentials.iter().for_each(|credentials| credentials.sign(command));
    }

    pub(super) async fn stop(&self) {
        self.client.stop().await;
    }
}

#[derive(Debug)]
pub(super) struct Link {
    broker: Arc<str>,
    pub(super) address: String,
    pub(super) connection: Arc<Connection>,
    has_leader: AtomicBool,
    /// Whether a response has arrived since the last ping began.
    has_responded: AtomicBool,
    next_call: AtomicI64,
    /// The clients that have used the link, by connection id.
    clients: Mutex<BTreeMap<u64, Weak<dyn ClientChannel>>>,
}

type LinkResult = Result<RemotingCommand, RemotingError>;

impl Link {
    /// Whether the broker could serve writes at the last ping.
    pub(super) fn has_leader(&self) -> bool {
        self.has_leader.load(Relaxed)
    }

    /// Whether a response has arrived since the last ping began.
    pub(super) fn has_responded(&self) -> bool {
        self.has_responded.load(Relaxed)
    }

    pub(super) fn call(self: &Arc<Self>, mut command: RemotingCommand, caller: Caller) -> LinkCall {
        let connection_id = caller.connection_id();
        self.clients.lock().entry(connection_id).or_insert_with(|| Arc::downgrade(caller.channel()));
        let hold = hold_time(&command);
        let call = (!hold.is_zero()).then(|| self.next_call.fetch_add(1, Relaxed));
        let is_pop = RequestCode::PopMessage == command.code || RequestCode::PopLiteMessage == command.code;
        let pop = is_pop.then(|| {
            Arc::new(Request {
                command: command.clone(),
                caller: caller.clone(),
                guard: None,
                download_retries: 0,
            })
        });
        endpoint_link::add_client_fields(&mut command, &caller, call);
        let (sender, response) = oneshot::channel();
        let (link, popped) = (Arc::clone(self), pop.clone());
        self.connection.call_with(command, hold + RESPONSE_TIMEOUT, move |response| {
            if response.is_ok() {
                link.has_responded.store(true, Relaxed);
            }
            if let (Err(Ok(unread)), Some(pop)) = (sender.send(response), popped) {
                link.return_messages(&pop, &unread);
            }
        });
        LinkCall { link: Arc::clone(self), client: connection_id, call, pop, response }
    }

    /// Makes popped messages that reached no client visible again.
    fn return_messages(&self, pop: &Request, response: &RemotingCommand) {
        let commands = if RequestCode::PopLiteMessage == pop.command.code {
            crate::consume::lite::undo(pop, response)
        } else {
            crate::consume::pop::undo(pop, response)
        };
        for mut command in commands {
            endpoint_link::add_client_fields(&mut command, &pop.caller, None);
            // If the link is closed, their invisible time simply expires.
            let _ = self.connection.oneway(command);
        }
    }

    pub(super) fn client_closed(&self, connection_id: u64) {
        let was_known = self.clients.lock().remove(&connection_id).is_some();
        if was_known {
            // A link that is closed has disconnected all its clients.
            let _ = self.connection.oneway(endpoint_link::cancel_request(connection_id, None));
        }
    }

    /// Disconnects the clients that were dropped without being closed.
    pub(super) fn prune(&self) {
        let is_dropped = |(_, client): &(&u64, &Weak<dyn ClientChannel>)| client.strong_count() == 0;
        let dropped: Vec<u64> =
            self.clients.lock().iter().filter(is_dropped).map(|(connection_id, _)| *connection_id).collect();
        dropped.into_iter().for_each(|connection_id| self.client_closed(connection_id));
    }

    /// Checks that the broker is alive, and closes the link otherwise: a machine that loses power closes no connection.
    pub(super) async fn ping(&self) {
        self.has_responded.store(false, Relaxed);
        match endpoint_link::send_handshake(&self.connection, None, CONTROL_TIMEOUT).await {
            Ok(HandshakeResult::Linked { has_leader, .. }) => self.has_leader.store(has_leader, Relaxed),
            // The broker is alive; the ping is queued behind other requests.
            Err(_) if self.has_responded() => {}
            Ok(_) | Err(_) => self.connection.close(),
        }
    }

    /// The client that a request from the broker is addressed to.
    fn target_client(&self, request: &RemotingCommand) -> Option<Arc<dyn ClientChannel>> {
        let connection_id = endpoint_link::linked_client_id(request)?;
        self.clients.lock().get(&connection_id)?.upgrade()
    }
}

/// How long the broker may hold a long poll; zero for other requests.
fn hold_time(command: &RemotingCommand) -> Duration {
    let field = match command.request_code() {
        Some(RequestCode::PopMessage | RequestCode::PopLiteMessage | RequestCode::Notification) => "pollTime",
        Some(RequestCode::PullMessage) => "suspendTimeoutMillis",
        _ => return Duration::ZERO,
    };
    Duration::from_millis(command.ext_fields.get(field).and_then(|ms| ms.parse().ok()).unwrap_or(0))
}

/// A request whose response has not been read.
pub(super) struct LinkCall {
    link: Arc<Link>,
    client: u64,
    /// The call number, used to cancel a long poll.
    call: Option<i64>,
    /// The request, if it is a pop.
    pop: Option<Arc<Request>>,
    response: oneshot::Receiver<LinkResult>,
}

impl Future for LinkCall {
    type Output = CallResult<RemotingCommand>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(Pin::new(&mut self.response).poll(cx)).unwrap_or(Err(RemotingError::Stopped));
        (self.call, self.pop) = (None, None);
        Poll::Ready(response.map_err(|error| {
            let code = match error {
                RemotingError::TooManyCalls { .. } | RemotingError::PeerSlow { .. } => Code::TooManyRequests,
                RemotingError::Timeout { .. } => Code::ProxyTimeout,
                _ => Code::InternalServerError,
            };
            Status::new(code, format!("broker {}: {error}", self.link.broker))
        }))
    }
}

impl Drop for LinkCall {
    fn drop(&mut self) {
        if self.call.is_some() {
            // If the cancellation is lost, the response finds no receiver and its messages are returned.
            let _ = self.link.connection.oneway(endpoint_link::cancel_request(self.client, self.call));
        }
        if let Some(pop) = &self.pop {
            self.response.close();
            if let Ok(Ok(unread)) = self.response.try_recv() {
                self.link.return_messages(pop, &unread);
            }
        }
    }
}

/// Passes the brokers' requests, such as transaction checks, on to their clients.
struct BrokerRequestHandler;

impl Handler for BrokerRequestHandler {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        let link = connection.attached::<Weak<Link>>().and_then(|link| Weak::upgrade(&link));
        for mut request in requests.drain(..) {
            let client = link.as_ref().and_then(|link| {
                request.ext_fields.insert(broker_name::FIELD, &link.broker);
                link.target_client(&request)
            });
            if request.is_oneway() {
                // The broker resends requests that had no effect.
                let _ = client.map(|client| client.send_oneway(request));
                continue;
            }
            let (connection, opaque) = (Arc::clone(connection), request.opaque);
            let respond = move |response: LinkResult| {
                let failure = |error: RemotingError| {
                    RemotingCommand::response(ResponseCode::SystemError).with_remark(error.to_string())
                };
                connection.send(RemotingCommand { opaque, ..response.unwrap_or_else(failure) });
            };
            match client {
                Some(client) => client.call(request, RESPONSE_TIMEOUT, Box::new(respond)),
                None => {
                    let response = RemotingCommand::response(ResponseCode::ConsumerNotOnline);
                    respond(Ok(response.with_remark("the client is not connected to this gRPC endpoint")));
                }
            }
        }
    }
}
