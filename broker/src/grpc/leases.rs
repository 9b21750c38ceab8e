//! Tells the leaders to confirm, renew or end *leases*, which keep a push consumer's messages invisible while it sends
//! heartbeats (`consume/pop/leases.rs`). Also returns messages that reached no client.

use std::sync::Arc;
use std::time::Duration;

use progress::ReceiptHandle;
use protocol::header::{HeldMessagesRequestHeader, LiteLeasesRequestHeader};
use protocol::{LanguageCode, RemotingCommand, RequestCode};
use runtime::inherit_simulated_process;

use super::client::{GrpcClient, fetches_explicitly};
use super::lite::ConsumeSource;
use super::status::CallResult;
use crate::consume::pop::{DeliveredMessage, LeaseAction, VIA_FIELD};

/// Clients that reuse their attempt id after any failure, and so get a lost response again. Node.js identifies as HTTP.
const ATTEMPT_REUSING_CLIENTS: [LanguageCode; 3] =
    [LanguageCode::Python, LanguageCode::Http, LanguageCode::Cpp];
/// The delay before a revocation, in which every endpoint can confirm what it wrote before the connection broke.
const REVOKE_DELAY: Duration = Duration::from_secs(3);

/// The client that owns the leases of a receive which lists `addresses` endpoint addresses. They stay tied to its
/// `proxy_connection` only if it never reuses attempt ids, and its heartbeats are sure to use that connection. Node.js
/// heartbeats do not, nor do Go's and Rust's with several addresses.
pub(super) fn client_for_receive(client: Arc<GrpcClient>, addresses: usize) -> Arc<GrpcClient> {
    if client.proxy_connection.is_none()
        || (addresses <= 1 && !ATTEMPT_REUSING_CLIENTS.contains(&client.language))
    {
        return client;
    }
    GrpcClient::new(client.credentials.clone(), None, Arc::clone(&client.state))
}

/// Revokes the latest leases after a telemetry stream ends or is replaced. Behind nginx, this suggests that the
/// client's connection broke, perhaps losing a response that nginx had read.
pub(super) fn revoke_latest_leases(client: &Arc<GrpcClient>) {
    let Some(kind) = client.roles.lock().kind.filter(|kind| !fetches_explicitly(*kind)) else { return };
    if !client.is_behind_nginx
        || ATTEMPT_REUSING_CLIENTS.contains(&client.language)
        || *client.shared.stopping.borrow()
    {
        return;
    }
    let client = Arc::clone(client);
    tokio::spawn(inherit_simulated_process(async move {
        tokio::time::sleep(REVOKE_DELAY).await;
        for consumer in client.heartbeat_data().consumer_data_set {
            report_to_all(
                &client,
                &consumer.group_name,
                ConsumeSource::for_client_type(kind),
                LeaseAction::Revoke,
            )
            .await;
        }
    }));
}

/// Reports a lease action to every broker name. Where that fails, messages keep their invisible time.
pub(super) async fn report_to_all(
    client: &Arc<GrpcClient>,
    group: &str,
    source: ConsumeSource,
    action: LeaseAction,
) {
    let report_one =
        |broker: Arc<str>| async move { report(client, &broker, group, source, action, "", &[]).await };
    let _ = client.broadcast(report_one).await;
}

/// Reports a lease action to one broker name. Some actions apply to `handles` in `topic`.
pub(super) async fn report(
    client: &Arc<GrpcClient>,
    broker: &str,
    group: &str,
    source: ConsumeSource,
    action: LeaseAction,
    topic: &str,
    handles: &[String],
) -> CallResult<()> {
    let send = |mut request: RemotingCommand| {
        client
            .proxy_connection
            .into_iter()
            .for_each(|proxy_connection| request.ext_fields.insert_i64(VIA_FIELD, proxy_connection.into()));
        client.call_checked(broker, request)
    };
    if source == ConsumeSource::LiteTopics {
        return send(lite_request(&client.id, group, action, handles)).await.map(drop);
    }
    let messages: Vec<_> =
        handles.iter().filter_map(|handle| DeliveredMessage::from_handle(topic, handle)).collect();
    let owner = client.lease_owner();
    let header = HeldMessagesRequestHeader { consumer_group: group.into(), held_by: owner.as_str().into() };
    let request = RemotingCommand::request_with(RequestCode::HeldMessages, &header);
    let request = request
        .with_ext(LeaseAction::FIELD, action.name())
        .with_body(DeliveredMessage::encode_all(&messages));
    send(request).await.map(drop)
}

/// LITE_LEASES for the deliveries that these handles belong to.
fn lite_request(client_id: &str, group: &str, action: LeaseAction, handles: &[String]) -> RemotingCommand {
    let header = LiteLeasesRequestHeader {
        client_id: client_id.into(),
        consumer_group: group.into(),
        lease_action: action.name().into(),
    };
    let line =
        |receipt: ReceiptHandle<'_>| Some(format!("{} {}\n", receipt.id.popped_ms, receipt.lite_topic?));
    let mut lines: Vec<String> =
        handles.iter().filter_map(|handle| line(ReceiptHandle::parse(handle)?)).collect();
    lines.dedup();
    RemotingCommand::request_with(RequestCode::LiteLeases, &header).with_body(lines.concat().into_bytes())
}
