//! The gRPC half of the availability probe: sends a message to one broker name through the applications' gRPC address,
//! and pulls it back.
//!
//! Invariant: the probe opens no telemetry stream, sends no heartbeat, and pulls by offset instead of receiving. So it
//! has no lag and no unacknowledged deliveries, and consoles do not take each other's messages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use auth::SigningKey;
use grpc::messages::pull_message_response::Content;
use grpc::messages::{
    self, Broker, Code, Message, MessageQueue, MessageType, PROBE_BROKER_PROPERTY, PullMessageRequest,
    PullMessageResponse, QueryRouteRequest, QueryRouteResponse, Resource, SendMessageRequest,
    SendMessageResponse, Status, SystemProperties,
};
use grpc::{Client, GrpcError, HTTP2};
use net::Network;
use parking_lot::Mutex;
use protocol::topic::{PROBE, PROBE_GROUP};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::results::ProbeOutcome;
use crate::config::ConsoleKeys;

/// How long a connection is kept without a successful round trip. RocketMQ's gRPC clients keep an unresponsive one for
/// minutes, so a quick reconnect would hide their outage. This is long enough for `AvailabilityAtRisk` to fire.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Makes round trips to all broker names over one long-lived connection, as an application does.
pub(super) struct GrpcProbe {
    network: Network,
    address: String,
    client_id: String,
    /// The user that signs the calls; empty if there is none.
    user: String,
    key: SigningKey,
    connection: Mutex<Arc<Connection>>,
    /// Whether an attempt has succeeded since the console started.
    has_succeeded: AtomicBool,
}

struct Connection {
    client: OnceCell<Client>,
    /// When a new connection replaces this one.
    expires_at: Mutex<Instant>,
}

impl GrpcProbe {
    /// `None` if `probeGrpcAddress` is empty.
    pub(super) fn new(keys: &ConsoleKeys, network: &Network, client_id: &str) -> Option<Self> {
        let address = keys.probe_grpc_address.trim();
        (!address.is_empty()).then(|| Self {
            // A load balancer that terminates TLS speaks HTTP/2 only to clients that request it.
            network: network.with_alpn(HTTP2),
            address: address.to_owned(),
            client_id: client_id.to_owned(),
            user: keys.access_key.clone(),
            key: SigningKey::new(keys.secret_key.text()),
            connection: Mutex::new(Connection::new()),
            has_succeeded: AtomicBool::new(false),
        })
    }

    /// Turns a failure into [`ProbeOutcome::NotYetServed`] until an attempt has succeeded. An address that has never served
    /// this console is no outage: the brokers may have gRPC turned off, or the load balancer may not forward its port.
    pub(super) fn ignore_failures_before_first_success(&self, outcome: ProbeOutcome) -> ProbeOutcome {
        if matches!(outcome, ProbeOutcome::Success(_)) {
            self.has_succeeded.store(true, Ordering::Relaxed);
        }
        match outcome {
            ProbeOutcome::Failure(problem) if !self.has_succeeded.load(Ordering::Relaxed) => {
                let problem = format!("probeGrpcAddress has not served this console yet: {problem}");
                ProbeOutcome::NotYetServed(problem)
            }
            outcome => outcome,
        }
    }

    /// Sends `body` to a broker name, and returns the body of the message at the acknowledged offset. Retries through a
    /// failover until `deadline`, but leaves it to the caller to cancel a call that hangs.
    pub(super) async fn round_trip(
        &self,
        broker: &str,
        body: &str,
        deadline: Instant,
    ) -> Result<Vec<u8>, Status> {
        loop {
            match self.try_round_trip(broker, body, deadline).await {
                Err(status) if !is_denial(&status) && Instant::now() + RETRY_BACKOFF < deadline => {
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
                result => return result,
            }
        }
    }

    async fn try_round_trip(&self, broker: &str, body: &str, deadline: Instant) -> Result<Vec<u8>, Status> {
        let connection = self.current_connection();
        let calls = async {
            let client = connection.client.get_or_try_init(|| self.connect()).await?;
            match send(client, broker, body).await? {
                Ok(offset) => pull(client, broker, offset, deadline).await,
                Err(status) => Ok(Err(status)),
            }
        };
        match calls.await {
            Ok(result) => result.inspect(|_| connection.expire_after(RECONNECT_TIMEOUT)),
            Err(error) => {
                connection.expire_after(Duration::ZERO);
                Err(Status::new(Code::InternalServerError, format!("{}: {error}", self.address)))
            }
        }
    }

    fn current_connection(&self) -> Arc<Connection> {
        let mut connection = self.connection.lock();
        let has_expired = *connection.expires_at.lock() <= Instant::now();
        if has_expired {
            *connection = Connection::new();
        }
        Arc::clone(&connection)
    }

    async fn connect(&self) -> Result<Client, GrpcError> {
        let client = Client::connect(&self.network, &self.address, &self.client_id).await?;
        Ok(if self.user.is_empty() {
            client
        } else {
            client.with_user(&self.user, |text| self.key.mac(text))
        })
    }
}

impl Connection {
    fn new() -> Arc<Self> {
        Arc::new(Self { client: OnceCell::new(), expires_at: Mutex::new(Instant::now() + RECONNECT_TIMEOUT) })
    }

    fn expire_after(&self, time: Duration) {
        *self.expires_at.lock() = Instant::now() + time;
    }
}

/// Whether the endpoint refuses the probe for a reason that does not apply to applications: the console's user, the
/// probe's system topic (during an upgrade), or a RocketMQ broker that has that topic too (during a migration).
pub(super) fn is_denial(status: &Status) -> bool {
    match Code::try_from(status.code) {
        Ok(Code::Unauthorized | Code::Forbidden | Code::IllegalTopic) => true,
        // The same code reports that a broker does not trust the endpoint, which is an outage.
        Ok(Code::Unsupported) => status.message.contains("is not a Trireme broker"),
        _ => false,
    }
}

/// The outer error is the connection's, and the inner one the endpoint's refusal.
type CallResult<T> = Result<Result<T, Status>, GrpcError>;

/// Returns the offset of the stored message.
async fn send(client: &Client, broker: &str, body: &str) -> CallResult<i64> {
    let message = Message {
        topic: Some(Resource::named(PROBE)),
        user_properties: [(PROBE_BROKER_PROPERTY.to_owned(), broker.to_owned())].into(),
        system_properties: Some(SystemProperties {
            message_id: body.to_owned(),
            message_type: MessageType::Normal as i32,
            ..SystemProperties::default()
        }),
        body: body.to_owned().into(),
    };
    let response: SendMessageResponse =
        client.call("SendMessage", &SendMessageRequest { messages: vec![message] }).await?;
    let status = response.status.unwrap_or_default();
    if status.code == Code::TopicNotFound as i32 {
        // The remoting probe creates the topic on a new broker name. A route query makes the endpoint refresh its cache.
        let request = QueryRouteRequest { topic: Some(Resource::named(PROBE)), endpoints: None };
        client.call::<QueryRouteResponse>("QueryRoute", &request).await?;
    }
    Ok(response.entries.first().filter(|_| status.is_ok()).map(|entry| entry.offset).ok_or(status))
}

/// Returns the body of the message at `offset`.
async fn pull(client: &Client, broker: &str, offset: i64, deadline: Instant) -> CallResult<Vec<u8>> {
    let remaining_ms = deadline.saturating_duration_since(Instant::now()).as_millis();
    let request = PullMessageRequest {
        group: Some(Resource::named(PROBE_GROUP)),
        message_queue: Some(MessageQueue {
            topic: Some(Resource::named(PROBE)),
            broker: Some(Broker { name: broker.to_owned(), ..Broker::default() }),
            ..MessageQueue::default()
        }),
        offset,
        batch_size: 1,
        filter_expression: None,
        // Let the broker hold the pull, because it may acknowledge a message before consumers can see it.
        long_polling_timeout: i64::try_from(remaining_ms).ok().map(messages::Duration::from_ms),
    };
    let responses = client.server_streaming::<PullMessageResponse>("PullMessage", &request).await?;
    for response in responses.collect_all().await? {
        match response.content {
            Some(Content::Status(status)) if !status.is_ok() => return Ok(Err(status)),
            Some(Content::Message(message)) => return Ok(Ok(message.body.to_vec())),
            _ => {}
        }
    }
    Ok(Err(Status::new(Code::MessageNotFound, format!("no message is stored at offset {offset}"))))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::Ipv4Addr;

    use net::{ClientTls, MemoryNetwork, Tls};
    use tokio::io::AsyncReadExt;

    use super::*;

    const ADDRESS: &str = "10.0.0.1:8081";

    fn memory_network() -> Network {
        Network::Memory { network: MemoryNetwork::new(7), host: Ipv4Addr::new(10, 0, 0, 1).into() }
    }

    fn probe_on(network: &Network) -> GrpcProbe {
        let keys = ConsoleKeys { probe_grpc_address: ADDRESS.to_owned(), ..ConsoleKeys::default() };
        GrpcProbe::new(&keys, network, "console").unwrap()
    }

    #[test]
    fn a_failure_is_an_outage_only_after_the_first_success() {
        let probe = probe_on(&memory_network());
        let failure = || ProbeOutcome::Failure("refused".to_owned());
        assert_matches!(probe.ignore_failures_before_first_success(failure()), ProbeOutcome::NotYetServed(_));
        probe.ignore_failures_before_first_success(ProbeOutcome::Success(Duration::ZERO));
        assert_eq!(probe.ignore_failures_before_first_success(failure()), failure());
    }

    #[tokio::test(start_paused = true)]
    async fn the_tls_handshake_requests_http2() {
        let network = memory_network();
        let listener = network.bind(ADDRESS.parse().unwrap()).unwrap();
        let tls = Tls { server: None, client: Some(ClientTls::trusting_everybody()) };
        let probe = probe_on(&network.with_tls(tls, Tls::default()));
        let read_client_hello = async {
            let (mut reader, _writer) = listener.accept().await.unwrap().into_split();
            // A TLS record has a type, a version and a length. Source: RFC 8446, 5.1.
            reader.read_exact(&mut [0; 3]).await.unwrap();
            let mut hello = vec![0; usize::from(reader.read_u16().await.unwrap())];
            reader.read_exact(&mut hello).await.unwrap();
            hello
        };
        let (_, hello) = tokio::join!(probe.connect(), read_client_hello);
        assert!(hello.windows(5).any(|bytes| bytes == b"\x00\x03\x02h2"), "{hello:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_connection_is_kept_long_enough_to_alert_and_then_replaced() {
        let network = memory_network();
        let listener = network.bind(ADDRESS.parse().unwrap()).unwrap();
        let probe = probe_on(&network);
        let (started, mut accepted) = (Instant::now(), Vec::new());
        let attempts = async {
            for _ in 0..45 {
                let deadline = Instant::now() + Duration::from_secs(1);
                let attempt =
                    tokio::time::timeout_at(deadline, probe.round_trip("broker-a", "body", deadline));
                assert!(attempt.await.is_err());
            }
        };
        let accept = async {
            while let Ok(stream) = listener.accept().await {
                accepted.push((started.elapsed().as_secs(), stream));
            }
        };
        tokio::select! {
            biased;
            () = attempts => {}
            () = accept => panic!("the listener failed"),
        }
        assert_eq!(Vec::from_iter(accepted.iter().map(|(seconds, _)| *seconds)), [0, 30]);
    }

    #[test]
    fn only_a_refusal_that_applications_get_too_is_an_outage() {
        let is_denied = |code, text| is_denial(&Status::new(code, text));
        assert!(is_denied(Code::Unauthorized, "") && is_denied(Code::IllegalTopic, ""));
        assert!(is_denied(Code::Unsupported, "mq0:10911 is not a Trireme broker; use RocketMQ's proxy"));
        assert!(!is_denied(Code::Unsupported, "mq0:10911 does not trust this endpoint"));
        assert!(!is_denied(Code::TopicNotFound, "") && !is_denied(Code::InternalServerError, ""));
    }
}
