//! The other replicas of the group, which are asked for what only they know: the clients that are connected to them alone.
//!
//! Always true: a replica that is asked answers for itself, and asks no other one. One that does not answer in time is left out.

use std::sync::Arc;
use std::time::Duration;

use auth::Credentials;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use net::Network;
use protocol::{RemotingCommand, ResponseCode, own_fields};
use remoting::{ClientConfig, NoRequests, RemotingClient};

use super::row::{Request, Row};
use crate::config::Config;
use crate::log::BrokerLog;
use crate::log::raft::RaftReplica;

/// The way to the other replicas.
pub(crate) struct OtherReplicas {
    log: Arc<dyn BrokerLog>,
    client: RemotingClient,
    /// Signs this broker's requests. Another replica may check users although this one does not.
    credentials: Option<Credentials>,
}

impl std::fmt::Debug for OtherReplicas {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OtherReplicas").finish_non_exhaustive()
    }
}

impl OtherReplicas {
    pub(crate) fn new(log: Arc<dyn BrokerLog>, config: &Config, network: &Network) -> Self {
        let credentials = config.auth.credentials();
        Self { log, client: client_of_replicas(network.among_members()), credentials }
    }

    /// The same for a change that a client asks for. A replica that checks no users must not sign it as the brokers' user.
    pub(crate) fn for_client(log: Arc<dyn BrokerLog>, config: &Config, network: &Network) -> Self {
        Self { credentials: config.auth.needed_credentials(), ..Self::new(log, config, network) }
    }

    /// Passes a request on to all of them, and returns the successful answers.
    pub(crate) async fn ask(
        &self,
        request: &Request,
        command: RemotingCommand,
        within: Duration,
    ) -> Vec<RemotingCommand> {
        if is_of_replica(request) {
            return Vec::new();
        }
        let (command, others) = (
            self.about_own_clients(command),
            self.log.replica().map(RaftReplica::others).unwrap_or_default(),
        );
        let asked = others.iter().map(|address| self.client.call(address, command.clone(), within));
        let answers = join_all(asked).await.into_iter().flatten();
        answers.filter(|answer| answer.response_code() == Some(ResponseCode::Success)).collect()
    }

    /// Sends a request to all of them and to the standbys, and returns the first successful response.
    pub(crate) async fn ask_any(
        &self,
        command: RemotingCommand,
        within: Duration,
    ) -> Option<RemotingCommand> {
        let (command, others) = (
            self.about_own_clients(command),
            self.log.replica().map(RaftReplica::others_and_standbys).unwrap_or_default(),
        );
        let mut asked: FuturesUnordered<_> =
            others.iter().map(|address| self.client.call(address, command.clone(), within)).collect();
        while let Some(answer) = asked.next().await {
            if let Ok(answer) = answer
                && ResponseCode::Success == answer.code
            {
                return Some(answer);
            }
        }
        None
    }

    /// Asks one of them; `None` if it does not answer in time.
    pub(crate) async fn ask_one(
        &self,
        address: &str,
        command: RemotingCommand,
        within: Duration,
    ) -> Option<RemotingCommand> {
        let call = self.client.call(address, self.about_own_clients(command), within);
        tokio::time::timeout(within, call).await.ok()?.ok()
    }

    fn about_own_clients(&self, mut command: RemotingCommand) -> RemotingCommand {
        command.ext_fields.insert(own_fields::OWN_CLIENTS, "true");
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut command);
        }
        command
    }

    /// Passes a request on to one replica, as a follower at `own_address` forwards one. The error is the reason why it failed.
    pub(crate) async fn pass_on(
        &self,
        address: &str,
        own_address: &str,
        mut command: RemotingCommand,
        within: Duration,
    ) -> Result<RemotingCommand, String> {
        command.ext_fields.insert(own_fields::FORWARDED_BY, own_address);
        command.ext_fields.insert(own_fields::BORN_HOST, own_address);
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut command);
        }
        match self.client.call(address, command, within).await {
            Ok(answer) if answer.response_code() == Some(ResponseCode::Success) => Ok(answer),
            Ok(answer) => Err(answer.remark.unwrap_or_default()),
            Err(error) => Err(error.to_string()),
        }
    }
}

impl Row {
    /// The leader collects the answer from all replicas: each knows clients that the others do not.
    pub(crate) fn collected(self) -> Self {
        self.served_by_followers_if(is_of_replica)
    }
}

/// A client that does not wait long for a replica that is gone.
pub(super) fn client_of_replicas(network: Network) -> RemotingClient {
    let config = ClientConfig { connect_timeout: Duration::from_millis(500), ..ClientConfig::default() };
    RemotingClient::new(config, network, Arc::new(NoRequests))
}

/// Whether another replica asks for this one's clients.
fn is_of_replica(request: &Request) -> bool {
    request.command.ext_fields.contains(own_fields::OWN_CLIENTS)
}
