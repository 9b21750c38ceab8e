//! AUTH_DELETE_USER. Any replica may lead next, so the leader first queries each one whether its files would recreate
//! the user.
//!
//! Invariant: an unresponsive replica does not block the deletion, but is named in the response.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use protocol::header::UserRequestHeader;
use protocol::trireme_fields::CONFIGURED_BY;
use protocol::{RemotingCommand, RequestCode};

use super::configured_users::remedy;
use super::{AuthRequests, PolicyChange, UserChange};
use crate::error::BrokerError;
use crate::log::commit_changes;
use crate::log::raft::RaftReplica;
use crate::request::{HandlerResult, Request, success};

/// How long another replica may take. RocketMQ's tools wait at least 3 s for the leader.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Deletes a user and its policies, unless a file would create the user again.
pub(super) async fn delete(requests: &AuthRequests, user: String) -> HandlerResult {
    let refusal = |address: &str, key: &str| BrokerError::UserWouldBeRecreated {
        user: user.clone(),
        source_key: format!("{key} at {address}"),
        remedy: remedy(key),
    };
    let configured = Arc::clone(&requests.configured);
    let name = user.clone();
    if let Some(key) = requests.runtime.run_blocking(move || configured.source_key(&name)).await {
        return Err(refusal(&requests.identity.advertised, key));
    }
    let status = requests.log.replica().map(RaftReplica::status).unwrap_or_default();
    let mut others = status.peers;
    others.retain(|peer| peer.node != status.node);
    let keys =
        join_all(others.iter().map(|peer| fetch_source_key(requests, &peer.broker_address, &user))).await;
    let mut unchecked = Vec::new();
    for (peer, key) in others.iter().zip(keys) {
        match key.as_deref() {
            Some("") => {}
            Some(key) => return Err(refusal(&peer.broker_address, key)),
            None => unchecked.push(format!("replica {}", peer.node)),
        }
    }
    let changes =
        [UserChange::Delete { username: user.clone() }.into(), PolicyChange::Delete { user }.into()];
    commit_changes(&*requests.log, &changes).await?;
    if unchecked.is_empty() {
        return Ok(success());
    }
    Ok(success().with_remark(format!(
        "the user is deleted, but the files of {} could not be checked. If initAuthenticationUser or migrateAuthFromV1Enabled \
         names the user there, it returns with its old password: correct those files before that replica starts or leads",
        unchecked.join(", ")
    )))
}

/// Whether this AUTH_GET_USER is a leader's query for the configuration key that would create the user.
pub(super) fn is_source_key_query(request: &Request) -> bool {
    request.command.ext_fields.contains(CONFIGURED_BY)
}

pub(super) fn source_key_response(requests: &AuthRequests, user: &str) -> RemotingCommand {
    success().with_ext(CONFIGURED_BY, requests.configured.source_key(user).unwrap_or_default())
}

/// Queries another replica for the key that would create the user; `None` if it did not respond with one.
async fn fetch_source_key(requests: &AuthRequests, address: &str, user: &str) -> Option<String> {
    // A new member has not announced its address yet.
    if address.is_empty() {
        return None;
    }
    let header = UserRequestHeader { username: Some(user.into()) };
    let request =
        RemotingCommand::request_with(RequestCode::AuthGetUser, &header).with_ext(CONFIGURED_BY, "true");
    let fields = requests.replicas.call_one(address, request, RESPONSE_TIMEOUT).await?.ext_fields;
    fields.get(CONFIGURED_BY).map(str::to_owned)
}
