//! The link from a gRPC endpoint in another process to this broker: one remoting connection that carries the requests of many
//! clients (docs/adr/0041).
//!
//! Always true:
//! - Each client of a link is a [`ClientChannel`] of its own, with its own number and address. So registrations, limits and the
//!   broker's requests to a client work as they do for an endpoint in this process.
//! - This broker checks each client's signature against its own users. Where authentication is on, it accepts a link only from a
//!   peer that has proved that it knows the brokers' secret: such a signature does not cover the request.
//! - A link carries no administration on behalf of a client.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use auth::{Credentials, Proof};
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode};
use remoting::{Connection, RemotingError, connection_number};
use runtime::Runtime;

use super::caller::Caller;
use super::channel::{ClientChannel, OnAnswered};
use super::dispatch::Dispatch;
use super::link;
use super::reply::{Reply, success};
use super::row::Request;
use crate::error::BrokerError;
use crate::log::{BrokerLog, Leadership};

/// In READY: an endpoint opens a link, or checks that it is alive. In the response: the broker's name.
const HELLO: &str = "endpointLink";
/// In that response: the endpoint has to prove that it knows the brokers' secret.
const UNTRUSTED: &str = "untrusted";
/// In that response: the broker is no leader, and knows none to forward to.
const LEADERLESS: &str = "leaderless";
/// In requests of both directions: the endpoint's number for the client.
const CLIENT: &str = "linkClient";
/// The client's address.
const PEER: &str = "linkPeer";
/// The text that the client has signed, and the signature.
const SIGNED_TEXT: &str = "linkSigned";
const SIGNATURE: &str = "linkMac";
/// In a request that the broker may hold: its number. In GIVE_UP_CALL: the request that is cancelled; without it, the client has
/// disconnected.
const CALL: &str = "linkCall";

/// The most clients of one link.
const CLIENTS_MAX: usize = 200_000;

/// What is at the other end of a connection that an endpoint has opened.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Greeting {
    /// A broker that serves the link.
    Linked { broker: String, has_leader: bool },
    /// A broker with authentication that does not trust the connection.
    Untrusted,
    /// A broker that does not know READY, such as RocketMQ's.
    Foreign,
}

/// Opens a link, or checks that it is alive. `credentials` prove the link if the broker asks for that.
pub(crate) async fn greet(
    connection: &Arc<Connection>,
    credentials: Option<&Credentials>,
    within: Duration,
) -> Result<Greeting, RemotingError> {
    let hello = || connection.call(RemotingCommand::request(RequestCode::Ready).with_ext(HELLO, "1"), within);
    let mut response = hello().await?;
    if response.ext_fields.contains(UNTRUSTED)
        && let Some(credentials) = credentials
    {
        link::prove(connection, credentials).await?;
        response = hello().await?;
    }
    let fields = &response.ext_fields;
    Ok(match fields.get(HELLO) {
        Some(_) if fields.contains(UNTRUSTED) => Greeting::Untrusted,
        Some(name) => Greeting::Linked { broker: name.to_owned(), has_leader: !fields.contains(LEADERLESS) },
        None => Greeting::Foreign,
    })
}

/// A greeting that carries what a proxy has refused.
pub(crate) fn report(refusals: Vec<u8>) -> RemotingCommand {
    RemotingCommand::request(RequestCode::Ready).with_ext(HELLO, "1").with_body(refusals)
}

/// Whether a request is the greeting of an endpoint.
pub(super) fn is_greeting(command: &RemotingCommand) -> bool {
    command.code == RequestCode::Ready.number() && command.ext_fields.contains(HELLO)
}

/// Whether a broker can serve changes, itself or through its leader.
pub(crate) fn has_leader(log: &dyn BrokerLog) -> bool {
    log.has_lease() || matches!(*log.leadership().borrow(), Leadership::Follows { leader: Some(_), .. })
}

/// Adds the client to a request that an endpoint sends over a link. `call` numbers a request that can be cancelled.
pub(crate) fn name_client(command: &mut RemotingCommand, caller: &Caller, call: Option<i64>) {
    let fields = &mut command.ext_fields;
    fields.insert_i64(CLIENT, caller.number() as i64);
    fields.insert(PEER, &caller.address().to_string());
    call.into_iter().for_each(|call| fields.insert_i64(CALL, call));
    if !caller.user().is_empty() {
        fields.insert(auth::ACCESS_KEY, caller.user());
    }
    if let Some(Proof::Mac { text, mac }) = caller.proof() {
        fields.insert(SIGNED_TEXT, &HEXLOWER.encode(text));
        fields.insert(SIGNATURE, &HEXLOWER.encode(mac));
    }
}

/// The oneway request that cancels a client's call, or without a call says that the client has disconnected.
pub(crate) fn cancellation(client: u64, call: Option<i64>) -> RemotingCommand {
    let mut command = RemotingCommand::request(RequestCode::GiveUpCall);
    command.ext_fields.insert_i64(CLIENT, client as i64);
    call.into_iter().for_each(|call| command.ext_fields.insert_i64(CALL, call));
    command
}

/// The endpoint's number for the client that a request is from, or for.
pub(crate) fn client_of(command: &RemotingCommand) -> Option<u64> {
    command.ext_fields.get(CLIENT)?.parse().ok()
}

/// The clients of one link, by the endpoint's numbers.
#[derive(Debug, Default)]
pub(super) struct LinkedClients(Mutex<BTreeMap<u64, Arc<LinkedClient>>>);

/// One client of an endpoint in another process.
#[derive(Debug)]
struct LinkedClient {
    connection: Arc<Connection>,
    /// The endpoint's number for it, and this process's.
    remote_number: u64,
    number: u64,
    peer: SocketAddr,
    is_closed: AtomicBool,
    rests_until: Mutex<Option<Instant>>,
    runtime: Runtime,
}

impl Dispatch {
    /// Answers the greeting of an endpoint. From then on the connection is a link, if it is trusted or need not be.
    pub(super) fn greeted(&self, connection: &Arc<Connection>, greeting: &RemotingCommand) {
        let mut response = success().with_ext(HELLO, &self.parts.broker);
        if self.parts.guard.as_ref().and_then(|guard| guard.trusts(connection.id())) == Some(false) {
            response.ext_fields.insert(UNTRUSTED, "true");
        } else if connection.attached::<LinkedClients>().is_none() {
            connection.attach(Arc::<LinkedClients>::default());
        } else if !greeting.body.is_empty() {
            self.parts.refusals.keep_report(connection.id(), connection.peer(), &greeting.body);
        }
        if !has_leader(&*self.parts.log) {
            response.ext_fields.insert(LEADERLESS, "true");
        }
        if !greeting.is_oneway() {
            connection.send(response.answers(greeting));
        }
    }

    /// Serves a request of the client that the endpoint knows by `remote_number`.
    pub(super) fn serve_linked(
        &self,
        (connection, clients): (&Arc<Connection>, &LinkedClients),
        remote_number: u64,
        mut command: RemotingCommand,
    ) {
        let call = command.ext_fields.get(CALL).and_then(|call| call.parse().ok());
        if command.code == RequestCode::GiveUpCall.number() && command.is_oneway() {
            return self.cancel_linked((connection, clients), remote_number, call);
        }
        let caller = self.linked_caller((connection, clients), remote_number, &command);
        // A follower forwards the request, and its leader knows nothing of this link.
        for field in [CLIENT, PEER, CALL, SIGNED_TEXT, SIGNATURE] {
            command.ext_fields.remove(field);
        }
        let (caller, refusal) = match (caller, call) {
            (Ok(caller), Some(call)) => (caller.until(self.given_up.mark(connection.id(), call)), None),
            (Ok(caller), None) => (caller, None),
            (Err(error), _) => (Caller::new(Arc::clone(connection) as _, ""), Some(error)),
        };
        let request = Request { command, caller, guard: self.parts.guard.clone(), repeats: 0 };
        let reply = Reply::over(connection, &request);
        match refusal {
            None => self.serve(request, reply),
            Some(error) => reply.answer(Err(error)),
        }
    }

    fn linked_caller(
        &self,
        (connection, clients): (&Arc<Connection>, &LinkedClients),
        remote_number: u64,
        command: &RemotingCommand,
    ) -> Result<Caller, BrokerError> {
        if command.request_code().is_none_or(auth::is_administration) {
            return Err(BrokerError::CodeUnsupported(command.code));
        }
        let fields = &command.ext_fields;
        let mut clients = clients.0.lock();
        let known = clients.get(&remote_number).filter(|client| !client.is_closed()).cloned();
        if known.is_none() && clients.len() >= CLIENTS_MAX {
            return Err(BrokerError::TableFull { what: "clients of one gRPC endpoint", max: CLIENTS_MAX });
        }
        let client = known.unwrap_or_else(|| {
            let client = Arc::new(LinkedClient {
                connection: Arc::clone(connection),
                remote_number,
                number: connection_number(),
                peer: fields
                    .get(PEER)
                    .and_then(|peer| peer.parse().ok())
                    .unwrap_or_else(|| connection.peer()),
                is_closed: AtomicBool::new(false),
                rests_until: Mutex::default(),
                runtime: self.parts.runtime.clone(),
            });
            clients.insert(remote_number, Arc::clone(&client));
            client
        });
        drop(clients);
        if self.parts.guard.is_none() && !self.parts.forwarder.passes_signatures() {
            return Ok(Caller::new(client, ""));
        }
        // Always with a signed text: without one, the guard would look for a signature of the request.
        let bytes =
            |field| fields.get_bytes(field).and_then(|hex| HEXLOWER.decode(hex).ok()).unwrap_or_default();
        let caller = Caller::new(client, fields.get(auth::ACCESS_KEY).unwrap_or_default());
        Ok(caller.signed(&bytes(SIGNED_TEXT), &bytes(SIGNATURE)))
    }

    fn cancel_linked(
        &self,
        (connection, clients): (&Arc<Connection>, &LinkedClients),
        remote_number: u64,
        call: Option<i64>,
    ) {
        let Some(call) = call else {
            let client = clients.0.lock().remove(&remote_number);
            return client.iter().for_each(|client| self.disconnected(client));
        };
        self.given_up.set(connection.id(), call);
        let number = clients.0.lock().get(&remote_number).map(|client| client.number);
        number.into_iter().for_each(|number| self.parts.forwarder.held.give_up(number));
    }

    /// Disconnects the clients of a connection that was closed, if it was a link.
    pub(super) fn link_closed(&self, connection: &Connection) {
        let Some(clients) = connection.attached::<LinkedClients>() else { return };
        self.parts.refusals.forget_report(connection.id());
        let clients = std::mem::take(&mut *clients.0.lock());
        clients.values().for_each(|client| self.disconnected(client));
    }

    fn disconnected(&self, client: &LinkedClient) {
        client.close();
        self.client_closed(client.number);
    }
}

impl LinkedClient {
    fn addressed(&self, mut command: RemotingCommand) -> RemotingCommand {
        command.ext_fields.insert_i64(CLIENT, self.remote_number as i64);
        command
    }
}

impl ClientChannel for LinkedClient {
    fn id(&self) -> u64 {
        self.number
    }

    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn socket_peer(&self) -> SocketAddr {
        self.connection.peer()
    }

    fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed) || self.connection.is_closed()
    }

    /// The link stays open for its other clients. This one's next request makes it known again.
    fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    fn reserve(&self, bytes: usize) -> Option<remoting::Reservation> {
        ClientChannel::reserve(&*self.connection, bytes)
    }

    fn send_oneway(&self, command: RemotingCommand) -> Result<(), RemotingError> {
        self.connection.oneway(self.addressed(command))
    }

    fn ask(&self, command: RemotingCommand, within: Duration, done: OnAnswered) {
        self.connection.call_with(self.addressed(command), within, done);
    }

    fn rebalances(&self) -> bool {
        false
    }

    fn rest(&self, duration: Duration) {
        *self.rests_until.lock() = Some(self.runtime.now() + duration);
    }

    fn rests(&self) -> bool {
        self.rests_until.lock().is_some_and(|until| until > self.runtime.now())
    }
}
