//! Queries the Raft group's other replicas for what only they know, such as their connected clients.
//!
//! Invariant: a queried replica responds for itself and queries no other. A replica that times out is omitted.

use std::sync::Arc;
use std::time::Duration;

use auth::Credentials;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use net::Network;
use protocol::{RemotingCommand, ResponseCode, trireme_fields};
use remoting::{ClientConfig, DiscardingHandler, RemotingClient};

use super::handler_spec::Request;
use crate::config::Config;
use crate::log::BrokerLog;
use crate::log::raft::RaftReplica;

pub(crate) struct ReplicaClient {
    log: Arc<dyn BrokerLog>,
    client: RemotingClient,
    /// Signs this broker's requests. Another replica may check users although this one does not.
    credentials: Option<Credentials>,
}

impl std::fmt::Debug for ReplicaClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicaClient").finish_non_exhaustive()
    }
}

impl ReplicaClient {
    pub(crate) fn new(log: Arc<dyn BrokerLog>, config: &Config, network: &Network) -> Self {
        let credentials = config.auth.credentials();
        Self { log, client: peer_client(network.among_members()), credentials }
    }

    /// Like [`Self::new`], for a change requested by a client. A replica without authentication must not sign such a change with
    /// its own credentials.
    pub(crate) fn for_client_change(log: Arc<dyn BrokerLog>, config: &Config, network: &Network) -> Self {
        Self { credentials: config.auth.required_credentials(), ..Self::new(log, config, network) }
    }

    /// Sends a request to all other replicas, and returns the successful responses.
    pub(crate) async fn call_all(
        &self,
        request: &Request,
        command: RemotingCommand,
        timeout: Duration,
    ) -> Vec<RemotingCommand> {
        if request.is_from_replica() {
            return Vec::new();
        }
        let (command, others) = (
            self.mark_local_only(command),
            self.log.replica().map(RaftReplica::peer_client_addresses).unwrap_or_default(),
        );
        let calls = others.iter().map(|address| self.client.call(address, command.clone(), timeout));
        let responses = join_all(calls).await.into_iter().flatten();
        responses.filter(|response| response.response_code() == Some(ResponseCode::Success)).collect()
    }

    /// Sends a request to all other replicas and standbys, and returns the first successful response.
    pub(crate) async fn call_any(
        &self,
        command: RemotingCommand,
        timeout: Duration,
    ) -> Option<RemotingCommand> {
        let (command, others) = (
            self.mark_local_only(command),
            self.log.replica().map(RaftReplica::peer_and_standby_addresses).unwrap_or_default(),
        );
        let mut calls: FuturesUnordered<_> =
            others.iter().map(|address| self.client.call(address, command.clone(), timeout)).collect();
        while let Some(response) = calls.next().await {
            if let Ok(response) = response
                && ResponseCode::Success == response.code
            {
                return Some(response);
            }
        }
        None
    }

    /// Calls one replica; `None` if it does not respond in time.
    pub(crate) async fn call_one(
        &self,
        address: &str,
        command: RemotingCommand,
        timeout: Duration,
    ) -> Option<RemotingCommand> {
        let call = self.client.call(address, self.mark_local_only(command), timeout);
        tokio::time::timeout(timeout, call).await.ok()?.ok()
    }

    fn mark_local_only(&self, mut command: RemotingCommand) -> RemotingCommand {
        command.ext_fields.insert(trireme_fields::LOCAL_CLIENTS_ONLY, "true");
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut command);
        }
        command
    }

    /// Forwards a request to one replica, as a follower at `own_address` would. The error is the reason why it failed.
    pub(crate) async fn forward(
        &self,
        address: &str,
        own_address: &str,
        mut command: RemotingCommand,
        timeout: Duration,
    ) -> Result<RemotingCommand, String> {
        command.ext_fields.insert(trireme_fields::FORWARDED_BY, own_address);
        command.ext_fields.insert(trireme_fields::BORN_HOST, own_address);
        if let Some(credentials) = &self.credentials {
            credentials.sign(&mut command);
        }
        match self.client.call(address, command, timeout).await {
            Ok(response) if response.response_code() == Some(ResponseCode::Success) => Ok(response),
            Ok(response) => Err(response.remark.unwrap_or_default()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// A client with a short connect timeout, for replicas that may be down.
pub(super) fn peer_client(network: Network) -> RemotingClient {
    let config = ClientConfig { connect_timeout: Duration::from_millis(500), ..ClientConfig::default() };
    RemotingClient::new(config, network, Arc::new(DiscardingHandler))
}
