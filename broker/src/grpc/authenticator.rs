//! Verifies a client's signature at the brokers.
//!
//! The gRPC endpoint stores no users; each broker name has its own. The endpoint sends CHECK_CLIENT_CONFIG on the client's
//! behalf, which needs a signature but no permission, and which every replica serves. So local and remote brokers apply
//! their usual rules, and write the audit log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use auth::LoginThrottle;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use grpc::CallContext;
use grpc::messages::Code;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::{RemotingError, next_connection_id};
use runtime::Runtime;

use super::cluster::ClusterView;
use super::credentials::CallCredentials;
use super::known_clients::KnownClients;
use super::status::{CallResult, refused, status_from_response};
use crate::clients::AUTHENTICATE_ONLY_FIELD;
use crate::config::Config;
use crate::request::{ClientChannel, OnResponse};

/// The timeout of a check at a remote broker.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The request code under which `authenticationWhitelist` exempts each method.
const METHODS: [(&str, RequestCode); 17] = [
    ("QueryRoute", RequestCode::GetRouteInfoByTopic),
    ("QueryAssignment", RequestCode::QueryAssignment),
    ("Heartbeat", RequestCode::HeartBeat),
    ("Telemetry", RequestCode::HeartBeat),
    ("NotifyClientTermination", RequestCode::UnregisterClient),
    ("SendMessage", RequestCode::SendMessageV2),
    ("RecallMessage", RequestCode::RecallMessage),
    ("EndTransaction", RequestCode::EndTransaction),
    ("ReceiveMessage", RequestCode::PopMessage),
    ("AckMessage", RequestCode::AckMessage),
    ("ChangeInvisibleDuration", RequestCode::ChangeMessageInvisibleTime),
    ("ForwardMessageToDeadLetterQueue", RequestCode::ForwardToDeadLetters),
    ("PullMessage", RequestCode::PullMessage),
    ("UpdateOffset", RequestCode::UpdateConsumerOffset),
    ("GetOffset", RequestCode::QueryConsumerOffset),
    ("QueryOffset", RequestCode::GetMaxOffset),
    ("SyncLiteSubscription", RequestCode::LiteSubscriptionCtl),
];

/// What the connections of an endpoint share to authenticate their calls.
#[derive(Debug)]
pub(super) struct Authenticator {
    cluster: Arc<ClusterView>,
    /// The broker names of this process.
    local: Vec<Arc<str>>,
    /// Whether the endpoint's own configuration requires authentication. If so, a broker without it cannot admit a client.
    requires_user: bool,
    exempt_methods: Vec<&'static str>,
    throttle: LoginThrottle,
    pub(super) clients: KnownClients,
    pub(super) runtime: Runtime,
}

impl Authenticator {
    /// `None` if authentication is off: a local broker has it disabled, or `mqproxy` is not configured for it.
    pub(super) fn new(cluster: &Arc<ClusterView>, config: &Config, runtime: &Runtime) -> Option<Arc<Self>> {
        let local: Vec<_> =
            cluster.local_brokers().map(|broker| Arc::clone(&broker.parts.identity.broker)).collect();
        let requires_user = config.auth.requires_authentication()
            && cluster.local_brokers().all(|broker| broker.parts.config.get().auth.requires_authentication());
        // With the brokers' credentials, `mqproxy` can reach brokers that require authentication, whatever its own setting.
        let follows_brokers = local.is_empty() && config.auth.credentials().is_some();
        let is_listed = |code: RequestCode| {
            config
                .auth
                .authentication_whitelist
                .split(',')
                .any(|listed| listed.trim().parse::<i32>() == Ok(code.number()))
        };
        (requires_user || follows_brokers).then(|| {
            Arc::new(Self {
                cluster: Arc::clone(cluster),
                local,
                requires_user,
                exempt_methods: METHODS
                    .iter()
                    .filter(|(_, code)| is_listed(*code))
                    .map(|(name, _)| *name)
                    .collect(),
                throttle: LoginThrottle::default(),
                clients: KnownClients::default(),
                runtime: runtime.clone(),
            })
        })
    }

    pub(super) fn is_exempt(&self, call: &CallContext) -> bool {
        call.method().is_some_and(|method| self.exempt_methods.contains(&method))
    }

    /// Records a failed login. Returns whether the host is throttled for this user.
    pub(super) fn record_failure(&self, credentials: &CallCredentials, peer: SocketAddr) -> bool {
        self.throttle
            .record_failure(peer.ip().to_canonical(), &credentials.access_key, self.runtime.now())
            .is_some()
    }

    /// Succeeds if any broker accepts the credentials. Tries one broker first, then all others concurrently.
    pub(super) async fn authenticate(
        &self,
        credentials: &CallCredentials,
        peer: SocketAddr,
    ) -> CallResult<()> {
        let has_users = |name: &str| self.cluster.find(name).is_some_and(|local| local.replica().is_some());
        let first = match self.local.iter().find(|name| has_users(name)) {
            Some(local) => Some(Arc::clone(local)),
            None => self.brokers().await.into_iter().next(),
        };
        let Some(first) = first else {
            return refused(Code::InternalServerError, "no broker is reachable to authenticate the user");
        };
        let Err(mut refusal) = self.check_at_broker(&first, credentials, peer).await else { return Ok(()) };
        let others = self.brokers().await;
        let mut results = FuturesUnordered::new();
        for name in &others {
            if *name != first {
                results.push(self.check_at_broker(name, credentials, peer));
            }
        }
        while let Some(result) = results.next().await {
            let Err(status) = result else { return Ok(()) };
            // Prefer a broker's rejection to a connection error.
            if refusal.code != Code::Unauthorized as i32 {
                refusal = status;
            }
        }
        Err(refusal)
    }

    /// The reachable broker names, ready ones first.
    async fn brokers(&self) -> Vec<Arc<str>> {
        let mut brokers = self.cluster.reachable_brokers().await;
        brokers.sort_by_cached_key(|broker| !broker.is_ready());
        brokers.iter().map(|broker| Arc::clone(broker.name())).collect()
    }

    async fn check_at_broker(
        &self,
        broker: &str,
        credentials: &CallCredentials,
        peer: SocketAddr,
    ) -> CallResult<()> {
        let guard = CheckGuard { cluster: &self.cluster, connection_id: next_connection_id() };
        let caller = credentials.caller(Arc::new(CheckChannel { connection_id: guard.connection_id, peer }));
        let request = RemotingCommand::request(RequestCode::CheckClientConfig)
            .with_ext(AUTHENTICATE_ONLY_FIELD, "true");
        let response = self.cluster.call(broker, request, caller);
        let Ok(response) = tokio::time::timeout(RESPONSE_TIMEOUT, response).await else {
            return refused(
                Code::ProxyTimeout,
                format!("broker {broker} did not authenticate the user in time"),
            );
        };
        let response = response?;
        if ResponseCode::Success != response.code {
            return Err(status_from_response(&response));
        }
        if self.requires_user && !response.ext_fields.contains(AUTHENTICATE_ONLY_FIELD) {
            let text =
                format!("broker {broker} cannot authenticate users; set authenticationEnabled=true there");
            return refused(Code::InternalServerError, text);
        }
        Ok(())
    }
}

/// Disconnects a [`CheckChannel`] from the brokers when its check ends.
struct CheckGuard<'a> {
    cluster: &'a ClusterView,
    connection_id: u64,
}

impl Drop for CheckGuard<'_> {
    fn drop(&mut self) {
        self.cluster.client_closed(self.connection_id);
    }
}

/// A temporary client for one check, so that a broker that throttles it after a failure delays no other call.
#[derive(Debug)]
struct CheckChannel {
    connection_id: u64,
    peer: SocketAddr,
}

impl ClientChannel for CheckChannel {
    fn id(&self) -> u64 {
        self.connection_id
    }

    fn peer(&self) -> SocketAddr {
        self.peer
    }

    fn is_closed(&self) -> bool {
        false
    }

    fn close(&self) {}

    fn send_oneway(&self, _: RemotingCommand) -> Result<(), RemotingError> {
        Err(RemotingError::Stopped)
    }

    fn call(&self, _: RemotingCommand, _: Duration, done: OnResponse) {
        done(Err(RemotingError::Stopped));
    }
}
