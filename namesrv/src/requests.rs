//! Dispatches a name server's requests to their handlers.
//!
//! Invariant: a request that is not one-way gets exactly one response. A malformed or failed request is refused with a
//! code chosen in `error`.

use std::fmt::Display;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use auth::{ACCESS_KEY, AuthError};
use diagnostics::{LOST_BROKERS, RefusalKey, RefusalKind};
use net::{AllowedHosts, PeekedStream, RemoteHostRefused};
use protocol::trireme_fields::FORGOTTEN_BROKERS;
use protocol::{RemotingCommand, RequestCode, ResponseCode, topic, trireme_fields};
use remoting::{Connection, Handler};

use crate::error::RequestError;
use crate::state::NamesrvState;

mod admin;
mod brokers;
mod clients;
mod masters;
mod tool_connection;

pub use brokers::RAFT_GROUP;

/// The response to a request.
pub(crate) type RequestResult = Result<RemotingCommand, RequestError>;

/// A request and its connection.
pub(crate) struct NamesrvRequest<'a> {
    pub(crate) connection: &'a Arc<Connection>,
    pub(crate) command: &'a RemotingCommand,
    /// Whether it came through `externalListenPort`.
    pub(crate) is_external: bool,
}

/// Serves the requests of all connections on one port.
#[derive(Debug)]
pub(crate) struct RequestHandler {
    pub(crate) state: Arc<NamesrvState>,
    pub(crate) served_hosts: AllowedHosts,
    /// Whether the port is `externalListenPort`.
    pub(crate) is_external: bool,
}

impl RequestHandler {
    /// Refuses a remote host's requests. Closes the connection after a route query, because only then do Java clients
    /// try another name server.
    fn refuse(
        &self,
        connection: &Connection,
        requests: &mut Vec<RemotingCommand>,
        refusal: RemoteHostRefused,
    ) {
        let wants_route = requests.iter().any(|command| command.code == RequestCode::GetRouteInfoByTopic);
        for command in requests.drain(..) {
            self.state.counters.count_request(command.code);
            reply(&self.state, connection, &command, Err(refusal.into()));
        }
        if wants_route {
            connection.close();
        }
    }
}

impl Handler for RequestHandler {
    fn handle(&self, connection: &Arc<Connection>, requests: &mut Vec<RemotingCommand>) {
        if let Err(refusal) = connection.admission(&self.served_hosts) {
            return self.refuse(connection, requests, refusal);
        }
        for command in requests.drain(..) {
            self.state.counters.count_request(command.code);
            let request = NamesrvRequest { connection, command: &command, is_external: self.is_external };
            let response = dispatch(&self.state, &request);
            let is_change = |code| code == RequestCode::RegisterBroker || ADMIN_CHANGES.contains(&code);
            if command.request_code().is_some_and(is_change) {
                self.state.notify_table_change();
            }
            if let Some(response) = response {
                reply(&self.state, connection, &command, response);
            }
        }
    }

    fn is_member_request(&self, first: &RemotingCommand) -> bool {
        use RequestCode::{BrokerHeartbeat, QueryDataVersion, RegisterBroker, UnregisterBroker};
        matches!(
            first.request_code(),
            Some(RegisterBroker | UnregisterBroker | QueryDataVersion | BrokerHeartbeat)
        )
    }

    fn serve_http(&self, http_connection: PeekedStream) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        let reason = "a gRPC client has connected to a name server; give it a broker's grpcServerPort";
        self.refused(http_connection.peer(), &reason);
        None
    }

    fn refused(&self, peer: SocketAddr, reason: &dyn Display) {
        self.state.record_refusal(RefusalKey::CONNECTION, peer, reason);
    }

    fn closed(&self, connection: &Arc<Connection>) {
        self.state.connection_closed(connection);
    }
}

/// The requests by which an administrator changes something.
const ADMIN_CHANGES: [RequestCode; 8] = [
    RequestCode::PutKvConfig,
    RequestCode::DeleteKvConfig,
    RequestCode::UpdateNamesrvConfig,
    RequestCode::DeleteTopicInNamesrv,
    RequestCode::RegisterTopicInNamesrv,
    RequestCode::WipeWritePermOfBroker,
    RequestCode::AddWritePermOfBroker,
    RequestCode::ForgetBroker,
];

/// A longer description of a change is truncated.
const AUDIT_CHARS_MAX: usize = 1_024;

/// Logs one line for each change: the user, its address and the request. A refusal has a line of its own.
fn audit(connection: &Connection, command: &RemotingCommand) {
    let Some(code) = command.request_code().filter(|code| ADMIN_CHANGES.contains(code)) else { return };
    let user = command.ext_fields.get(ACCESS_KEY).unwrap_or_default();
    // The credentials of the client are no part of the change.
    let fields = command.ext_fields.iter();
    let fields = fields.filter(|(name, _)| !["AccessKey", "Signature", "SecurityToken"].contains(name));
    let what: Vec<String> = fields.map(|(name, value)| format!("{name}={value}")).collect();
    let what: String = what.join(" ").chars().take(AUDIT_CHARS_MAX).collect();
    tracing::info!(target: "audit", user, client = %connection.peer(), request = code.name(), what, "requested");
}

/// Serves a request. `None` means that the response is deferred until a file is written or a master is probed.
fn dispatch(state: &Arc<NamesrvState>, request: &NamesrvRequest<'_>) -> Option<RequestResult> {
    let command = request.command;
    let code = command.request_code();
    if let Some(Err(refusal)) = code.map(|code| state.guard.check(code, request, state.runtime.now())) {
        let (user, client) =
            (command.ext_fields.get(ACCESS_KEY).unwrap_or_default(), request.connection.peer());
        if !matches!(refusal, AuthError::TooManyAttempts) {
            tracing::warn!(target: "audit", user, %client, code = command.code, reason = %refusal, "request refused");
        }
        return Some(Err(refusal.into()));
    }
    audit(request.connection, command);
    Some(match code {
        Some(RequestCode::GetRouteInfoByTopic) => {
            if !request.is_external {
                state.reachability.check(state, request.connection);
            }
            clients::route(state, request)
        }
        Some(RequestCode::RegisterBroker) => return masters::register(state, request, None),
        Some(RequestCode::UnregisterBroker) => brokers::unregister(state, command),
        Some(RequestCode::BrokerHeartbeat) => brokers::heartbeat(state, command),
        Some(RequestCode::QueryDataVersion) => brokers::query_data_version(state, request),
        Some(RequestCode::GetBrokerMemberGroup) => brokers::member_group(state, command),
        Some(RequestCode::GetBrokerClusterInfo) => clients::cluster_info(state, request),
        Some(RequestCode::GetAllTopicListFromNameServer) => clients::all_topics(state),
        Some(RequestCode::GetTopicsByCluster) => clients::topics_of_cluster(state, command),
        Some(RequestCode::GetSystemTopicListFromNs) => clients::system_topics(state, request),
        Some(
            code @ (RequestCode::GetUnitTopicList
            | RequestCode::GetHasUnitSubTopicList
            | RequestCode::GetHasUnitSubUnunitTopicList),
        ) => clients::unit_topics(state, code),
        Some(RequestCode::DeleteTopicInNamesrv) => admin::delete_topic(state, command),
        Some(RequestCode::RegisterTopicInNamesrv) => admin::register_topic(state, command),
        Some(RequestCode::WipeWritePermOfBroker) => admin::wipe_write_perm(state, command),
        Some(RequestCode::AddWritePermOfBroker) => admin::add_write_perm(state, command),
        Some(RequestCode::ForgetBroker) => return admin::forget_broker(state, request).err().map(Err),
        Some(RequestCode::GetKvConfig) => admin::get_kv(state, command),
        Some(RequestCode::GetKvListByNamespace) => admin::list_kv(state, command),
        Some(RequestCode::GetNamesrvConfig) => Ok(admin::get_config(state)),
        Some(RequestCode::PutKvConfig) => return admin::put_kv(state, request).err().map(Err),
        Some(RequestCode::DeleteKvConfig) => return admin::delete_kv(state, request).err().map(Err),
        Some(RequestCode::UpdateNamesrvConfig) => return admin::update_config(state, request).err().map(Err),
        Some(_) | None => Err(RequestError::CodeUnknown(command.code)),
    })
}

/// Sends the response, unless the request is one-way.
fn reply(state: &NamesrvState, connection: &Connection, command: &RemotingCommand, response: RequestResult) {
    // Include `TopicUnknown`: `mqadmin forgetBroker` may have removed the topic's only broker name.
    let is_served = matches!(response, Ok(_) | Err(RequestError::TopicUnknown { .. }));
    let mut response = response.unwrap_or_else(|refusal| refused(state, connection, command, &refusal));
    if is_served
        && command.ext_fields.contains(FORGOTTEN_BROKERS)
        && let Some(names) = state.forgotten.lock().to_json()
    {
        response.ext_fields.insert(FORGOTTEN_BROKERS, &names);
    }
    if is_served
        && command.ext_fields.contains(LOST_BROKERS)
        && command.request_code() == Some(RequestCode::GetRouteInfoByTopic)
    {
        let lost = clients::lost_brokers(state, command.ext_fields.get("topic"));
        response.ext_fields.insert(LOST_BROKERS, &lost);
    }
    if !command.is_oneway() {
        connection.send(response.answers(command));
    }
}

fn refused(
    state: &NamesrvState,
    connection: &Connection,
    command: &RemotingCommand,
    refusal: &RequestError,
) -> RemotingCommand {
    let code = ResponseCode::from(refusal);
    state.counters.count_refusal(code);
    record_refusal(state, connection, command, refusal);
    // A lookup that finds nothing is routine: clients poll for topics, and tools for KV entries. `AllowedHosts` logs
    // remote hosts itself.
    let is_not_found = matches!(code, ResponseCode::TopicNotExist | ResponseCode::QueryNotFound);
    if !is_not_found && !matches!(refusal, RequestError::OtherMachine(_)) {
        tracing::info!(peer = %connection.peer(), request = command.code, "refused: {refusal}");
    }
    let response = RemotingCommand::response(code).with_remark(refusal.to_string());
    match refusal {
        RequestError::NameTaken { .. } => response.with_ext(trireme_fields::NAME_TAKEN, "true"),
        _ => response,
    }
}

/// Records a refusal that an operator should see. Any client may read the record, so it names no user.
fn record_refusal(
    state: &NamesrvState,
    connection: &Connection,
    command: &RemotingCommand,
    refusal: &RequestError,
) {
    let (kind, topic, reason): (_, _, &dyn Display) = match refusal {
        RequestError::TopicUnknown { topic } if !topic::is_optional(topic) => {
            (RefusalKind::UnknownTopic, topic.as_str(), &"no broker has registered the topic")
        }
        RequestError::OtherMachine(_) => (RefusalKind::OtherMachine, "", refusal),
        RequestError::CodeUnknown(_) => (RefusalKind::Unsupported, "", refusal),
        RequestError::Auth(_) => {
            (RefusalKind::Disallowed, "", &"the credentials are missing or insufficient")
        }
        RequestError::LimitExceeded | RequestError::BodyCrc => (RefusalKind::Registration, "", refusal),
        _ => return,
    };
    let request = command.request_code().map_or("UNKNOWN", |code| code.name());
    let refused = RefusalKey {
        kind,
        request,
        code: ResponseCode::from(refusal).name(),
        topic,
        ..RefusalKey::default()
    };
    state.record_refusal(refused, connection.peer(), reason);
}

fn success() -> RemotingCommand {
    RemotingCommand::response(ResponseCode::Success)
}
