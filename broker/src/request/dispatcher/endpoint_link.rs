//! The link from a gRPC endpoint in another process to this broker: one remoting connection that multiplexes many
//! clients (docs/adr/0041).
//!
//! Invariants:
//! - Each client of a link is a separate [`ClientChannel`], with its own id and address. So registrations, limits and
//!   requests to clients work as for an in-process endpoint.
//! - This broker checks each client's signature against its own users. Such a signature does not cover the request, so
//!   with authentication on, the endpoint must also prove that it knows the brokers' secret.
//! - A link carries no admin requests for clients.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use auth::{Credentials, Proof};
use data_encoding::HEXLOWER;
use parking_lot::Mutex;
use protocol::{RemotingCommand, RequestCode};
use remoting::{Connection, RemotingError, next_connection_id};
use runtime::Runtime;

use super::Dispatcher;
use crate::error::BrokerError;
use crate::log::{BrokerLog, Leadership};
use crate::request::caller::Caller;
use crate::request::channel::{ClientChannel, OnResponse};
use crate::request::handler_spec::Request;
use crate::request::handshake;
use crate::request::reply::{Reply, success};

/// A field of the request READY: an endpoint opens a link, or checks that it is alive. In the response: the broker's name.
const HELLO: &str = "endpointLink";
/// In the handshake response: the endpoint must prove that it knows the brokers' secret.
const UNTRUSTED: &str = "untrusted";
/// In the handshake response: the broker is not the leader, and knows none.
const LEADERLESS: &str = "leaderless";
/// In requests of both directions: the endpoint's id for the client.
const CLIENT: &str = "linkClient";
/// The client's address.
const PEER: &str = "linkPeer";
/// The text that the client has signed, and its signature.
const SIGNED_TEXT: &str = "linkSigned";
const SIGNATURE: &str = "linkMac";
/// In a request that the broker may hold: its call id. In GIVE_UP_CALL: the call to cancel; if absent, the client has
/// disconnected.
const CALL: &str = "linkCall";

const CLIENTS_MAX: usize = 200_000;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HandshakeResult {
    /// A broker that serves the link.
    Linked { broker: String, has_leader: bool },
    /// A broker with authentication that does not trust the connection.
    Untrusted,
    /// A broker that does not support links, such as RocketMQ's.
    NotTrireme,
}

/// Opens a link, or checks that it is alive. `credentials` authenticate it if the broker requires that.
pub(crate) async fn send_handshake(
    connection: &Arc<Connection>,
    credentials: Option<&Credentials>,
    timeout: Duration,
) -> Result<HandshakeResult, RemotingError> {
    let hello =
        || connection.call(RemotingCommand::request(RequestCode::Ready).with_ext(HELLO, "1"), timeout);
    let mut response = hello().await?;
    if response.ext_fields.contains(UNTRUSTED)
        && let Some(credentials) = credentials
    {
        handshake::authenticate(connection, credentials).await?;
        response = hello().await?;
    }
    let fields = &response.ext_fields;
    Ok(match fields.get(HELLO) {
        Some(_) if fields.contains(UNTRUSTED) => HandshakeResult::Untrusted,
        Some(name) => {
            HandshakeResult::Linked { broker: name.to_owned(), has_leader: !fields.contains(LEADERLESS) }
        }
        None => HandshakeResult::NotTrireme,
    })
}

/// A handshake request whose body reports the requests that an `mqproxy` has refused.
pub(crate) fn refusal_report(refusals: Vec<u8>) -> RemotingCommand {
    RemotingCommand::request(RequestCode::Ready).with_ext(HELLO, "1").with_body(refusals)
}

pub(in crate::request) fn is_hello(command: &RemotingCommand) -> bool {
    command.code == RequestCode::Ready.number() && command.ext_fields.contains(HELLO)
}

/// Whether a broker can serve changes, itself or through its leader.
pub(crate) fn has_leader(log: &dyn BrokerLog) -> bool {
    log.has_lease() || matches!(*log.leadership().borrow(), Leadership::Follower { leader: Some(_), .. })
}

/// Adds the client's identity to a request that an endpoint sends over a link. `call` is the id of a cancellable request.
pub(crate) fn add_client_fields(command: &mut RemotingCommand, caller: &Caller, call: Option<i64>) {
    let fields = &mut command.ext_fields;
    fields.insert_i64(CLIENT, caller.connection_id() as i64);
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
pub(crate) fn cancel_request(client: u64, call: Option<i64>) -> RemotingCommand {
    let mut command = RemotingCommand::request(RequestCode::GiveUpCall);
    command.ext_fields.insert_i64(CLIENT, client as i64);
    call.into_iter().for_each(|call| command.ext_fields.insert_i64(CALL, call));
    command
}

pub(crate) fn linked_client_id(command: &RemotingCommand) -> Option<u64> {
    command.ext_fields.get(CLIENT)?.parse().ok()
}

#[derive(Debug, Default)]
pub(super) struct LinkedClients(Mutex<BTreeMap<u64, Arc<LinkedClient>>>);

/// One client of an endpoint in another process.
#[derive(Debug)]
struct LinkedClient {
    connection: Arc<Connection>,
    /// The endpoint's id for the client; `id` is the local one.
    remote_id: u64,
    id: u64,
    peer: SocketAddr,
    is_closed: AtomicBool,
    throttled_until: Mutex<Option<Instant>>,
    runtime: Runtime,
}

impl Dispatcher {
    /// Responds to an endpoint's handshake. The connection becomes a link if it is trusted, or if authentication is
    /// off.
    pub(super) fn handle_hello(&self, connection: &Arc<Connection>, hello: &RemotingCommand) {
        let mut response = success().with_ext(HELLO, &self.parts.broker);
        if self.parts.guard.as_ref().and_then(|guard| guard.is_trusted_peer(connection.id())) == Some(false) {
            response.ext_fields.insert(UNTRUSTED, "true");
        } else if connection.attached::<LinkedClients>().is_none() {
            connection.attach(Arc::<LinkedClients>::default());
        } else if !hello.body.is_empty() {
            self.parts.refusals.store_report(connection.id(), connection.peer(), &hello.body);
        }
        if !has_leader(&*self.parts.log) {
            response.ext_fields.insert(LEADERLESS, "true");
        }
        if !hello.is_oneway() {
            connection.send(response.answers(hello));
        }
    }

    pub(super) fn serve_linked(
        &self,
        connection: &Arc<Connection>,
        clients: &LinkedClients,
        remote_id: u64,
        mut command: RemotingCommand,
    ) {
        let call = command.ext_fields.get(CALL).and_then(|call| call.parse().ok());
        if command.code == RequestCode::GiveUpCall.number() && command.is_oneway() {
            return self.cancel_linked(connection, clients, remote_id, call);
        }
        let caller = self.linked_caller(connection, clients, remote_id, &command);
        // Remove the link's fields: a follower may forward the request, and its leader knows nothing of this link.
        for field in [CLIENT, PEER, CALL, SIGNED_TEXT, SIGNATURE] {
            command.ext_fields.remove(field);
        }
        let (caller, refusal) = match (caller, call) {
            (Ok(caller), Some(call)) => {
                (caller.with_cancel_flag(self.cancellations.register(connection.id(), call)), None)
            }
            (Ok(caller), None) => (caller, None),
            (Err(error), _) => (Caller::new(Arc::clone(connection) as _, ""), Some(error)),
        };
        let request = Request { command, caller, guard: self.parts.guard.clone(), download_retries: 0 };
        let reply = Reply::to_connection(connection, &request);
        match refusal {
            None => self.serve(request, reply),
            Some(error) => reply.respond(Err(error)),
        }
    }

    fn linked_caller(
        &self,
        connection: &Arc<Connection>,
        clients: &LinkedClients,
        remote_id: u64,
        command: &RemotingCommand,
    ) -> Result<Caller, BrokerError> {
        if command.request_code().is_none_or(auth::is_admin_request) {
            return Err(BrokerError::CodeUnsupported(command.code));
        }
        let fields = &command.ext_fields;
        let mut clients = clients.0.lock();
        let existing = clients.get(&remote_id).filter(|client| !client.is_closed()).cloned();
        if existing.is_none() && clients.len() >= CLIENTS_MAX {
            return Err(BrokerError::LimitReached { what: "clients of one gRPC endpoint", max: CLIENTS_MAX });
        }
        let client = existing.unwrap_or_else(|| {
            let client = Arc::new(LinkedClient {
                connection: Arc::clone(connection),
                remote_id,
                id: next_connection_id(),
                peer: fields
                    .get(PEER)
                    .and_then(|peer| peer.parse().ok())
                    .unwrap_or_else(|| connection.peer()),
                is_closed: AtomicBool::new(false),
                throttled_until: Mutex::default(),
                runtime: self.parts.runtime.clone(),
            });
            clients.insert(remote_id, Arc::clone(&client));
            client
        });
        drop(clients);
        // No signature is needed unless this broker's auth guard or its leader's checks it.
        if self.parts.guard.is_none() && !self.parts.forwarder.forwards_signatures() {
            return Ok(Caller::new(client, ""));
        }
        // Always attach a signed text: without one, the guard would look for a signature of the request.
        let bytes =
            |field| fields.get_bytes(field).and_then(|hex| HEXLOWER.decode(hex).ok()).unwrap_or_default();
        let caller = Caller::new(client, fields.get(auth::ACCESS_KEY).unwrap_or_default());
        Ok(caller.with_signed_text(&bytes(SIGNED_TEXT), &bytes(SIGNATURE)))
    }

    fn cancel_linked(
        &self,
        connection: &Arc<Connection>,
        clients: &LinkedClients,
        remote_id: u64,
        call: Option<i64>,
    ) {
        let Some(call) = call else {
            let client = clients.0.lock().remove(&remote_id);
            return client.iter().for_each(|client| self.disconnect(client));
        };
        self.cancellations.cancel(connection.id(), call);
        let connection_id = clients.0.lock().get(&remote_id).map(|client| client.id);
        connection_id
            .into_iter()
            .for_each(|connection_id| self.parts.forwarder.held_calls.cancel_abandoned(connection_id));
    }

    /// Disconnects the clients of a connection that was closed, if it was a link.
    pub(super) fn link_closed(&self, connection: &Connection) {
        let Some(clients) = connection.attached::<LinkedClients>() else { return };
        self.parts.refusals.remove_report(connection.id());
        let clients = std::mem::take(&mut *clients.0.lock());
        clients.values().for_each(|client| self.disconnect(client));
    }

    fn disconnect(&self, client: &LinkedClient) {
        client.close();
        self.client_closed(client.id);
    }
}

impl LinkedClient {
    fn with_client_field(&self, mut command: RemotingCommand) -> RemotingCommand {
        command.ext_fields.insert_i64(CLIENT, self.remote_id as i64);
        command
    }
}

impl ClientChannel for LinkedClient {
    fn id(&self) -> u64 {
        self.id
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

    /// The link stays open for other clients. This client's next request registers it again.
    fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    fn reserve(&self, bytes: usize) -> Option<remoting::ResponseReservation> {
        ClientChannel::reserve(&*self.connection, bytes)
    }

    fn send_oneway(&self, command: RemotingCommand) -> Result<(), RemotingError> {
        self.connection.oneway(self.with_client_field(command))
    }

    fn call(&self, command: RemotingCommand, timeout: Duration, done: OnResponse) {
        self.connection.call_with(self.with_client_field(command), timeout, done);
    }

    fn rebalances(&self) -> bool {
        false
    }

    fn throttle(&self, duration: Duration) {
        *self.throttled_until.lock() = Some(self.runtime.now() + duration);
    }

    fn is_throttled(&self) -> bool {
        self.throttled_until.lock().is_some_and(|until| until > self.runtime.now())
    }
}
