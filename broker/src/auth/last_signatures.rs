//! GET_LAST_SIGNATURES: which clients still sign as a user, and with which password. A leader collects this from all
//! members of its group.
//!
//! Invariant: the response names each member that did not respond, so that a tool never wrongly concludes that a
//! password is unused.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use protocol::body::{Body, LastSignature, LastSignatures, PasswordKind};
use protocol::header::UserRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode, trireme_fields};

use super::AuthRequests;
use super::signature_history::SignatureRecord;
use crate::log::raft::RaftReplica;
use crate::request::{HandlerResult, Request, success};

const RESPONSE_TIMEOUT: Duration = Duration::from_millis(1_500);

pub(super) async fn get(requests: Arc<AuthRequests>, request: Request) -> HandlerResult {
    let header: UserRequestHeader = request.header()?;
    let mut all = local_signatures(&requests, header.username.as_deref());
    // The leader sets this field in its own queries, so that they do not fan out again.
    let collects = !request.command.ext_fields.contains(trireme_fields::LOCAL_CLIENTS_ONLY);
    let status = requests.log.replica().filter(|_| collects).map(RaftReplica::status).unwrap_or_default();
    let mut others = status.peers;
    others.retain(|peer| peer.node != status.node);
    let reports =
        join_all(others.iter().map(|peer| fetch_from_replica(&requests, &peer.broker_address, &header)))
            .await;
    for (peer, report) in others.iter().zip(reports) {
        match report {
            Some(report) => all.merge_follower(report),
            None => all.missing_brokers.push(format!("replica {} of {}", peer.node, all.broker_name)),
        }
    }
    Ok(success().with_body(all.encode()))
}

fn local_signatures(requests: &AuthRequests, user: Option<&str>) -> LastSignatures {
    let matches = |name: &str| user.is_none_or(|user| user == name);
    let now = requests.runtime.now();
    let mut signatures = Vec::new();
    if let Some(guard) = &requests.guard {
        for (username, SignatureRecord { key, client, at }) in guard.last_signatures(matches) {
            let Some(password) = guard.password_kind(&username, key) else { continue };
            signatures.push(LastSignature {
                age_ms: now.saturating_duration_since(at).as_millis() as i64,
                broker: requests.identity.advertised.to_string(),
                client: client.to_string(),
                password,
                username,
            });
        }
        // Signatures at name servers and on replication ports leave no record, so report this process's own old password.
        let user = guard.inner_user_with_former_password().filter(|user| matches(user));
        signatures.extend(user.map(|user| LastSignature {
            age_ms: 0,
            broker: requests.identity.advertised.to_string(),
            client: requests.identity.advertised.to_string(),
            password: PasswordKind::Former,
            username: user.to_owned(),
        }));
    }
    let is_master_or_slave = requests.log.replica().is_none();
    LastSignatures {
        broker_name: requests.identity.broker.to_string(),
        signatures,
        slave_count: is_master_or_slave.then(|| requests.log.ha_status().ha_connection_info.len() as i64),
        missing_brokers: Vec::new(),
        with_former_password: requests.users.with_former_password(matches),
    }
}

async fn fetch_from_replica(
    requests: &AuthRequests,
    address: &str,
    header: &UserRequestHeader,
) -> Option<LastSignatures> {
    // A new member has not announced its address yet.
    if address.is_empty() {
        return None;
    }
    let request = RemotingCommand::request_with(RequestCode::GetLastSignatures, header);
    let response = requests.replicas.call_one(address, request, RESPONSE_TIMEOUT).await?;
    // A replica that is catching up forwards the request.
    let is_direct =
        ResponseCode::Success == response.code && !response.ext_fields.contains(trireme_fields::FORWARDED_TO);
    LastSignatures::decode(&response.body).ok().filter(|_| is_direct)
}
