//! Serves RELAY_HEARTBEAT and RELAY_COMMANDS, with which a gRPC endpoint reports its clients and fetches requests for them.

use std::sync::Arc;

use bytes::BytesMut;
use protocol::RequestCode;

use super::heartbeat::HeartbeatRequests;
use super::limits::check_heartbeat;
use super::relay::{ANNOUNCE, ClientEvent, ClientReport, RECONNECTED, endpoint_of};
use crate::request::{Access, HandlerResult, HandlerSpec, Request, Runner, success};

pub(super) fn handlers(service: &Arc<HeartbeatRequests>) -> Vec<HandlerSpec> {
    vec![
        HandlerSpec::new(RequestCode::RelayHeartbeat, Access::Change, Runner::task(service, heartbeat)),
        HandlerSpec::new(RequestCode::RelayCommands, Access::Read, Runner::task(service, commands))
            .without_read_barrier(),
    ]
}

async fn heartbeat(service: Arc<HeartbeatRequests>, request: Request) -> HandlerResult {
    let mut report = ClientReport::decode(&request.command)?;
    check_heartbeat(&report.data)?;
    if matches!(report.event, ClientEvent::Called | ClientEvent::StreamOpen) && service.log.is_leader() {
        // Tools find a group's brokers by the route of its retry topic.
        service.create_missing(&mut report.data).await?;
    }
    let has_reconnected = service.relayed.report(&request, report)?;
    Ok(if has_reconnected { success().with_ext(RECONNECTED, "true") } else { success() })
}

async fn commands(service: Arc<HeartbeatRequests>, request: Request) -> HandlerResult {
    let (mailboxes, endpoint) =
        (&service.relayed.mailboxes, endpoint_of(&request.command).unwrap_or_default());
    if !request.body().is_empty() {
        mailboxes.respond(endpoint, BytesMut::from(&request.body()[..]));
        return Ok(success());
    }
    Ok(match mailboxes.fetch(endpoint).await {
        Some(frames) => success().with_body(frames.freeze()),
        None => success().with_ext(ANNOUNCE, "true"),
    })
}
