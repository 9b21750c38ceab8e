//! Heartbeat and NotifyClientTermination. Both go to every broker name.

use std::sync::Arc;

use futures_util::future::join;
use grpc::messages::{Code, HeartbeatRequest, Resource};
use protocol::body::ConsumerData;

use super::client::{ClientRoles, GrpcClient, fetches_explicitly};
use super::leases::report_to_all;
use super::lite::ConsumeSource;
use super::lite_subscription;
use super::status::CallResult;
use crate::clients::relay::ClientEvent;
use crate::consume::pop::LeaseAction;

/// Heartbeat. It renews a push consumer's leases, which keep its unacknowledged messages invisible.
pub(super) async fn handle_heartbeat(client: &Arc<GrpcClient>, request: HeartbeatRequest) -> CallResult<()> {
    client.record_namespace(request.group.as_ref());
    let (kind, group) = (request.client_type(), request.group.unwrap_or_default().name);
    if !group.is_empty() {
        client.add_group(&group)?;
        client.roles.lock().kind.get_or_insert(kind);
    }
    let renew = async {
        if !group.is_empty() && !fetches_explicitly(kind) {
            report_to_all(client, &group, ConsumeSource::for_client_type(kind), LeaseAction::Renew).await;
        }
    };
    let (reported, ()) = join(client.report(ClientEvent::Called, None), renew).await;
    if reported.as_ref().is_err_and(|status| status.code == Code::Forbidden as i32) {
        client.remove_group(&group);
    }
    reported
}

/// NotifyClientTermination. Other consumers get the client's messages at once.
pub(super) async fn terminate(client: &Arc<GrpcClient>, group: Option<Resource>) -> CallResult<()> {
    group
        .iter()
        .filter(|group| !group.name.is_empty())
        .try_for_each(|group| client.add_group(&group.name))?;
    let terminated_at = Some(client.shared.parts.runtime.now());
    client.roles.lock().terminated_at = terminated_at;
    let consumers = client.heartbeat_data().consumer_data_set;
    let release = async {
        for ConsumerData { group_name: group, .. } in consumers {
            let end_lite = lite_subscription::terminate(client, &group);
            join(report_to_all(client, &group, ConsumeSource::Queues, LeaseAction::Release), end_lite).await;
        }
    };
    let (reported, ()) = join(client.report(ClientEvent::Terminated, None), release).await;
    let mut roles = ClientRoles::new(&client.reservation);
    roles.terminated_at = terminated_at;
    *client.roles.lock() = roles;
    reported
}
