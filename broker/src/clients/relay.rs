//! The relay protocol between an *endpoint* (a broker's or proxy's gRPC server) and a broker name's leader, for clients that
//! have no connection to that leader.
//!
//! - RELAY_HEARTBEAT reports an event of one client. Its body is a HEART_BEAT body with what the endpoint knows.
//! - RELAY_COMMANDS without a body fetches the leader's requests for the endpoint's telemetry streams, as concatenated
//!   frames. With a body, it returns the responses in the same format.

use protocol::body::{Body, HeartbeatData};
use protocol::{RemotingCommand, RequestCode};
use serde::{Deserialize, Serialize};

use crate::error::BrokerError;

/// In both requests: the endpoint's random id. It is a secret: it gives access to the commands for the endpoint's clients.
pub(crate) const ENDPOINT: &str = "endpoint";
/// In the response to RELAY_COMMANDS: the leader may not know the endpoint's streams, and the endpoint must announce them again.
pub(crate) const ANNOUNCE: &str = "announce";
/// In the response to RELAY_HEARTBEAT: the reported stream replaces one that still seemed open.
pub(crate) const RECONNECTED: &str = "reconnected";
/// In a command: the target client's id. In a pop: the receiving client's id.
pub(crate) const CLIENT: &str = "relayClient";
/// In a command: the target client's user.
pub(crate) const USER: &str = "relayUser";
const EVENT: &str = "event";
/// In RELAY_HEARTBEAT: the client's [`ReceivedFilter`]s, as JSON.
const RECEIVED: &str = "receivedFilters";
/// In RELAY_HEARTBEAT and in a command: when the telemetry stream was opened, in Unix milliseconds.
pub(crate) const STREAM_OPENED: &str = "streamOpened";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientEvent {
    /// The client made a call, so it is alive.
    Called,
    /// The telemetry stream is still open. This does not prove liveness: a load balancer may keep a dead client's
    /// stream open.
    StreamOpen,
    /// The telemetry stream has ended.
    StreamClosed,
    /// The client has shut down.
    Terminated,
}

impl ClientEvent {
    const ALL: [Self; 4] = [Self::Called, Self::StreamOpen, Self::StreamClosed, Self::Terminated];

    fn name(self) -> &'static str {
        match self {
            Self::Called => "called",
            Self::StreamOpen => "streamOpen",
            Self::StreamClosed => "streamClosed",
            Self::Terminated => "terminated",
        }
    }
}

/// Identifies a telemetry stream and its endpoint. A newer stream compares greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamLocation {
    pub(crate) opened_ms: i64,
    pub(crate) endpoint: u128,
}

/// The filter of a ReceiveMessage call, reported while the endpoint does not know the client's subscriptions.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReceivedFilter {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) kind: String,
    pub(crate) expression: String,
}

/// The content of a RELAY_HEARTBEAT request.
#[derive(Debug, Clone)]
pub(crate) struct ClientReport {
    pub(crate) event: ClientEvent,
    /// Set if the event concerns a stream.
    pub(crate) stream: Option<StreamLocation>,
    pub(crate) data: HeartbeatData,
    pub(crate) received: Vec<ReceivedFilter>,
}

impl ClientReport {
    pub(crate) fn encode(&self) -> RemotingCommand {
        let command =
            RemotingCommand::request(RequestCode::RelayHeartbeat).with_ext(EVENT, self.event.name());
        let mut command = command.with_body(self.data.encode());
        if let Some(StreamLocation { opened_ms, endpoint }) = self.stream {
            command.ext_fields.insert(ENDPOINT, &endpoint.to_string());
            command.ext_fields.insert_i64(STREAM_OPENED, opened_ms);
        }
        if !self.received.is_empty() {
            command.ext_fields.insert(
                RECEIVED,
                &serde_json::to_string(&self.received).expect("filters contain only strings"),
            );
        }
        command
    }

    pub(super) fn decode(command: &RemotingCommand) -> Result<Self, BrokerError> {
        let name = command.ext_fields.get(EVENT).unwrap_or_default();
        let event = ClientEvent::ALL.into_iter().find(|event| event.name() == name);
        let event = event.ok_or_else(|| BrokerError::Parameter {
            name: EVENT,
            value: name.chars().take(64).collect(),
            allowed: "called, streamOpen, streamClosed or terminated",
        })?;
        let opened_ms = command.ext_fields.get(STREAM_OPENED).and_then(|ms| ms.parse().ok());
        let stream = opened_ms.zip(endpoint_of(command));
        let stream = stream.map(|(opened_ms, endpoint)| StreamLocation { opened_ms, endpoint });
        let received = command.ext_fields.get(RECEIVED).and_then(|text| serde_json::from_str(text).ok());
        Ok(Self {
            event,
            stream,
            data: HeartbeatData::decode(&command.body)?,
            received: received.unwrap_or_default(),
        })
    }
}

pub(super) fn endpoint_of(command: &RemotingCommand) -> Option<u128> {
    command.ext_fields.get(ENDPOINT)?.parse().ok()
}
