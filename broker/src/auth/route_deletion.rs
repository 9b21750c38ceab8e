//! Relays a super user's topic deletion to the name servers. They do not know the brokers' users, so the broker checks
//! the user and signs the request itself.
//!
//! Invariant: the broker signs only for an authenticated super user, and only the fields that the deletion needs.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use net::Network;
use protocol::header::{DeleteKVConfigRequestHeader, DeleteTopicFromNamesrvRequestHeader};
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::{DiscardingHandler, RemotingClient};

use super::AuthRequests;
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::request::{HandlerResult, Request, success};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct NameServerRelay {
    client: RemotingClient,
    config: Arc<LiveConfig>,
    network: Network,
}

impl NameServerRelay {
    pub(crate) fn new(config: Arc<LiveConfig>, network: Network) -> Self {
        let client =
            RemotingClient::new(config.get().client_config(), network.clone(), Arc::new(DiscardingHandler));
        Self { client, config, network }
    }

    /// Sends a request to all name servers. Succeeds only if each does.
    async fn call_all(&self, command: RemotingCommand) -> RemotingCommand {
        let servers = self.config.get().resolve_name_servers(&self.network).await;
        let calls = servers.iter().map(|server| self.client.call(server, command.clone(), RESPONSE_TIMEOUT));
        for (server, result) in servers.iter().zip(join_all(calls).await) {
            let reason = match result {
                Ok(response) if ResponseCode::Success == response.code => continue,
                Ok(response) => response.remark.unwrap_or_default(),
                Err(error) => error.to_string(),
            };
            let remark = format!("name server {server} did not accept this broker's request: {reason}");
            return RemotingCommand::response(ResponseCode::SystemError).with_remark(remark);
        }
        success()
    }
}

/// DELETE_TOPIC_IN_NAMESRV, and the DELETE_KV_CONFIG that removes an ordered topic's configuration.
pub(super) async fn relay(requests: Arc<AuthRequests>, request: Request) -> HandlerResult {
    if !requests.is_super(&request) {
        return Err(BrokerError::AuthRequest {
            reason: "only a super user can delete a topic at the name servers",
        });
    }
    let command = if RequestCode::DeleteKvConfig == request.command.code {
        let header: DeleteKVConfigRequestHeader = request.header()?;
        RemotingCommand::request_with(RequestCode::DeleteKvConfig, &header)
    } else {
        let header: DeleteTopicFromNamesrvRequestHeader = request.header()?;
        RemotingCommand::request_with(RequestCode::DeleteTopicInNamesrv, &header)
    };
    Ok(requests.name_servers.call_all(command).await)
}
