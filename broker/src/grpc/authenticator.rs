//! Asks the brokers whether a signature is that of one of their users.
//!
//! The endpoint has no users of its own, and each broker name has its own table. It sends CHECK_CLIENT_CONFIG in the client's name,
//! which needs a signature and no permission, and which every replica serves. So brokers in this process and in others decide by the
//! same rules as for any request, and write the audit log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use auth::Attempts;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use grpc::Call;
use grpc::messages::Code;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::{RemotingError, connection_number};
use runtime::Runtime;

use super::authorization::Claim;
use super::cluster::Cluster;
use super::known_clients::KnownClients;
use super::status::{Outcome, refused, status_of_answer};
use crate::client::AUTHENTICATE;
use crate::config::Config;
use crate::request::{ClientChannel, OnAnswered};

/// How long a broker in another process may take.
const RESPONSE_WITHIN: Duration = Duration::from_secs(1);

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
    cluster: Arc<Cluster>,
    /// The broker names of this process.
    local: Vec<Arc<str>>,
    /// Whether the endpoint's own configuration asks for users. A broker that accepts everyone does not count then.
    requires_user: bool,
    exempt_methods: Vec<&'static str>,
    attempts: Attempts,
    pub(super) clients: KnownClients,
    pub(super) runtime: Runtime,
}

impl Authenticator {
    /// `None` if clients need no user: a broker of this process has no authentication, or a proxy has no setting for it.
    pub(super) fn new(cluster: &Arc<Cluster>, config: &Config, runtime: &Runtime) -> Option<Arc<Self>> {
        let local: Vec<_> =
            cluster.local_brokers().map(|broker| Arc::clone(&broker.parts.identity.broker)).collect();
        let requires_user = config.auth.is_closed()
            && cluster.local_brokers().all(|broker| broker.parts.config.get().auth.is_closed());
        // With the brokers' credentials a proxy can reach brokers that ask for users, whatever else its configuration says.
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
                attempts: Attempts::default(),
                clients: KnownClients::default(),
                runtime: runtime.clone(),
            })
        })
    }

    /// Whether the method of a call needs no user.
    pub(super) fn is_exempt(&self, call: &Call) -> bool {
        call.method().is_some_and(|method| self.exempt_methods.contains(&method))
    }

    /// Counts a wrong user or signature. Returns whether the host has failed too often under this name.
    pub(super) fn note_guess(&self, claim: &Claim, peer: SocketAddr) -> bool {
        self.attempts.note(peer.ip().to_canonical(), &claim.access_key, self.runtime.now()).is_some()
    }

    /// Succeeds if a broker accepts the claim. Usually the first one does, and only then are the others not asked.
    pub(super) async fn authenticate(&self, claim: &Claim, peer: SocketAddr) -> Outcome<()> {
        let has_users = |name: &str| self.cluster.find(name).is_some_and(|local| local.replica().is_some());
        let first = match self.local.iter().find(|name| has_users(name)) {
            Some(local) => Some(Arc::clone(local)),
            None => self.brokers().await.into_iter().next(),
        };
        let Some(first) = first else {
            return refused(Code::InternalServerError, "no broker can be reached to check the user");
        };
        let Err(mut refusal) = self.ask(&first, claim, peer).await else { return Ok(()) };
        let others = self.brokers().await;
        let mut outcomes = FuturesUnordered::new();
        for name in &others {
            if *name != first {
                outcomes.push(self.ask(name, claim, peer));
            }
        }
        while let Some(outcome) = outcomes.next().await {
            let Err(status) = outcome else { return Ok(()) };
            // A broker's verdict says more than the failure to reach another.
            if refusal.code != Code::Unauthorized as i32 {
                refusal = status;
            }
        }
        Err(refusal)
    }

    /// The broker names that are not down, those that are ready first.
    async fn brokers(&self) -> Vec<Arc<str>> {
        let mut brokers = self.cluster.reachable().await;
        brokers.sort_by_cached_key(|broker| !broker.is_ready());
        brokers.iter().map(|broker| Arc::clone(broker.name())).collect()
    }

    async fn ask(&self, broker: &str, claim: &Claim, peer: SocketAddr) -> Outcome<()> {
        let visit = Visit { cluster: &self.cluster, number: connection_number() };
        let caller = claim.caller(Arc::new(Applicant { number: visit.number, peer }));
        let request = RemotingCommand::request(RequestCode::CheckClientConfig).with_ext(AUTHENTICATE, "true");
        let response = self.cluster.call(broker, request, caller);
        let Ok(response) = tokio::time::timeout(RESPONSE_WITHIN, response).await else {
            return refused(Code::ProxyTimeout, format!("broker {broker} did not check the user in time"));
        };
        let response = response?;
        if ResponseCode::Success != response.code {
            return Err(status_of_answer(&response));
        }
        if self.requires_user && !response.ext_fields.contains(AUTHENTICATE) {
            let text = format!("broker {broker} cannot check users; set authenticationEnabled=true there");
            return refused(Code::InternalServerError, text);
        }
        Ok(())
    }
}

/// Has the brokers forget an [`Applicant`] when its check has ended.
struct Visit<'a> {
    cluster: &'a Cluster,
    number: u64,
}

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        self.cluster.client_closed(self.number);
    }
}

/// A client for the time of one check. A broker that slows it down after a failure slows down no other call.
#[derive(Debug)]
struct Applicant {
    number: u64,
    peer: SocketAddr,
}

impl ClientChannel for Applicant {
    fn id(&self) -> u64 {
        self.number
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

    fn ask(&self, _: RemotingCommand, _: Duration, done: OnAnswered) {
        done(Err(RemotingError::Stopped));
    }
}
