//! The handshake with which a follower authenticates to its leader, once per connection, before forwarding.
//!
//! Invariant: a follower without client authentication authenticates only to a leader that has agreed to check its
//! clients' signatures. Any other leader would trust every user name that it forwards.

use std::sync::Arc;
use std::time::Duration;

use auth::{Credentials, ProofPayload};
use data_encoding::BASE64;
use protocol::header::TrustedLinkHeader;
use protocol::trireme_fields::FORWARDS_SIGNATURES;
use protocol::{RemotingCommand, RequestCode, ResponseCode};
use remoting::{Connection, RemotingError};

use super::dispatcher::endpoint_link;
use super::reply::success;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct HandshakeDone {
    leader_checks_signatures: bool,
}

pub(super) fn leader_checks_signatures(connection: &Connection) -> bool {
    connection.attached::<HandshakeDone>().is_some_and(|done| done.leader_checks_signatures)
}

/// Offers to forward clients' signatures. Also serves as a ping: it needs no user, and a network thread responds to it.
pub(super) fn signature_offer() -> RemotingCommand {
    RemotingCommand::request(RequestCode::Ready).with_ext(FORWARDS_SIGNATURES, "true")
}

pub(super) fn is_signature_offer(command: &RemotingCommand) -> bool {
    command.code == RequestCode::Ready.number()
        && command.ext_fields.contains(FORWARDS_SIGNATURES)
        && !command.is_oneway()
}

pub(super) fn response_to_signature_offer(checks_users: bool) -> RemotingCommand {
    if checks_users { success().with_ext(FORWARDS_SIGNATURES, "true") } else { success() }
}

pub(super) fn is_ready(connection: &Connection) -> bool {
    connection.attached::<HandshakeDone>().is_some()
}

/// Whether the response to this request decides how its connection is used from then on.
pub(super) fn is_handshake(command: &RemotingCommand) -> bool {
    command.code == RequestCode::TrustedLink.number()
        || is_signature_offer(command)
        || endpoint_link::is_hello(command)
}

/// Prepares a connection for forwarding. `forwards_signatures` says that this broker checks no users itself.
pub(super) async fn perform(
    connection: &Arc<Connection>,
    credentials: Option<&Credentials>,
    forwards_signatures: bool,
) -> Result<(), RemotingError> {
    if is_ready(connection) {
        return Ok(());
    }
    let Some(credentials) = credentials else {
        // Ping first: an idle connection may be dead, and a request that is not yet sent can still be refused with certainty.
        connection.call(signature_offer(), RESPONSE_TIMEOUT).await?;
        connection.attach(Arc::new(HandshakeDone { leader_checks_signatures: false }));
        return Ok(());
    };
    let leader_checks_signatures = forwards_signatures
        && connection
            .call(signature_offer(), RESPONSE_TIMEOUT)
            .await?
            .ext_fields
            .contains(FORWARDS_SIGNATURES);
    if leader_checks_signatures || !forwards_signatures {
        authenticate(connection, credentials).await?;
    }
    connection.attach(Arc::new(HandshakeDone { leader_checks_signatures }));
    Ok(())
}

/// Signs the other broker's challenge. If that broker rejects the proof, it refuses the later requests, with the reason.
pub(super) async fn authenticate(
    connection: &Arc<Connection>,
    credentials: &Credentials,
) -> Result<(), RemotingError> {
    let challenge_response =
        connection.call(RemotingCommand::request(RequestCode::TrustedLink), RESPONSE_TIMEOUT).await?;
    if ResponseCode::RequestCodeNotSupported == challenge_response.code {
        // That broker checks no users.
        return Ok(());
    }
    let challenge = challenge_response.header::<TrustedLinkHeader>().ok().and_then(|header| header.challenge);
    let challenge = challenge.unwrap_or_default();
    let proof = Some(BASE64.encode(&ProofPayload::Forwarding(&challenge).sign(credentials)).into());
    let request = RemotingCommand::request_with(
        RequestCode::TrustedLink,
        &TrustedLinkHeader { challenge: None, proof },
    );
    let response = connection.call(request, RESPONSE_TIMEOUT).await?;
    if ResponseCode::Success != response.code {
        let reason = response.remark.unwrap_or_default();
        tracing::warn!(
            leader = %connection.peer(), reason,
            "the leader rejected this broker's credentials: check that innerClientAuthenticationCredentials is the same on all brokers"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use net::{MemoryNetwork, Network};
    use remoting::{ClientConfig, DiscardingHandler, Handler, RemotingClient, Server, ServerConfig};

    use super::*;
    use crate::request::listeners::ConnectionRouter;

    const ADDRESS: &str = "10.0.0.1:10911";

    fn serve(broker: impl Handler) -> (Server, RemotingClient) {
        let network = Network::Memory { network: MemoryNetwork::new(1), host: [10, 0, 0, 1].into() };
        let server = Server::bind(ServerConfig::new(ADDRESS.parse().unwrap()), &network, Arc::new(broker));
        (server.unwrap(), RemotingClient::new(ClientConfig::default(), network, Arc::new(DiscardingHandler)))
    }

    #[tokio::test(start_paused = true)]
    async fn a_starting_broker_closes_the_connection_of_a_handshake_and_refuses_other_requests() {
        let (_server, client) = serve(ConnectionRouter::default());
        let ready = || RemotingCommand::request(RequestCode::Ready);
        let proof = RemotingCommand::request(RequestCode::TrustedLink);
        for handshake in
            [proof, ready().with_ext(FORWARDS_SIGNATURES, "true"), endpoint_link::refusal_report(Vec::new())]
        {
            let connection = client.connect(ADDRESS).await.unwrap();
            let refused = connection.call(ready(), RESPONSE_TIMEOUT).await.unwrap();
            assert_eq!(refused.response_code(), Some(ResponseCode::ServiceNotAvailable));
            let closed = connection.call(handshake, RESPONSE_TIMEOUT).await;
            assert_matches!(closed, Err(RemotingError::Closed { .. }));
        }
    }
}
