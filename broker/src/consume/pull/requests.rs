//! PULL_MESSAGE and LITE_PULL_MESSAGE.

use std::sync::Arc;

use protocol::RequestCode;
use protocol::body::EXPRESSION_TAG;
use protocol::header::PullMessageRequestHeader;
use protocol::sys_flag::pull as pull_sys_flag;

use super::PullService;
use super::response::PullResult;
use crate::clients::Clients;
use crate::error::BrokerError;
use crate::metadata::topic::addressed_lite_queue;
use crate::request::{Access, Caller, HandlerSpec, Reply, Request, Responder, Runner};

/// A follower serves messages that it already has: everything that it applied is committed.
pub(crate) fn handlers(puller: &Arc<PullService>) -> Vec<HandlerSpec> {
    let spec = |code| {
        let task_puller = Arc::clone(puller);
        let clients = Arc::clone(&puller.parts.clients);
        HandlerSpec::new(code, Access::Read, Runner::deferred(puller, pull))
            .served_by_followers_if(move |request| {
                resolve_header(&task_puller, request)
                    .is_ok_and(|header| task_puller.can_serve_locally(&header, &request.caller))
            })
            .amended_before_forwarding(move |request| add_member_filter(&clients, request))
            .held("suspendTimeoutMillis")
            .with_broker_name_check()
    };
    vec![spec(RequestCode::PullMessage), spec(RequestCode::LitePullMessage)]
}

/// Adds the member's filter to a forwarded pull during a filter change. Only the connection identifies the member, and
/// the leader does not have it.
fn add_member_filter(clients: &Clients, request: &mut Request) {
    if clients.has_filter_changes()
        && let Ok(header) = request.header::<PullMessageRequestHeader>()
        && header.sys_flag & pull_sys_flag::SUBSCRIPTION == 0
        && let Some(own) = clients.subscription_during_filter_change(
            &header.consumer_group,
            &header.topic,
            request.caller.connection_id(),
        )
    {
        let fields = &mut request.command.ext_fields;
        fields.insert_i64("sysFlag", i64::from(header.sys_flag | pull_sys_flag::SUBSCRIPTION));
        fields.insert("expressionType", own.data.expression_type.as_deref().unwrap_or(EXPRESSION_TAG));
        fields.insert("subscription", &own.data.sub_string);
    }
}

/// The header, with the id of the physical queue, or with the light queue of a lite topic.
fn resolve_header(puller: &PullService, request: &Request) -> Result<PullMessageRequestHeader, BrokerError> {
    let mut header: PullMessageRequestHeader = request.header()?;
    if let Some(queue) = addressed_lite_queue(&request.command, &header.topic)? {
        (header.topic, header.queue_id) = (queue.into(), 0);
    }
    header.queue_id = puller.parts.topics.resolve_queue(&request.command, &header.topic, header.queue_id)?;
    Ok(header)
}

fn pull(puller: &Arc<PullService>, request: Request, reply: Reply) {
    let mut header = match resolve_header(puller, &request) {
        Ok(header) => header,
        Err(error) => return reply.respond(Err(error)),
    };
    // A group's members must share one RocketMQ namespace. Only the leader enforces that: a follower may have admitted the
    // other one first, and then neither would get messages.
    if let Err(error) = puller.parts.clients.check_namespace(&header.consumer_group, &request.command)
        && puller.parts.log.is_leader()
    {
        return reply.respond(Err(error));
    }
    if request.may_be_stale() {
        // The consumer sends its offset again with the next pull.
        header.sys_flag &= !pull_sys_flag::COMMIT_OFFSET;
    }
    if RequestCode::LitePullMessage == request.command.code && !puller.parts.config.get().broker.lite_pull {
        return reply.respond(Err(BrokerError::LitePullDisabled));
    }
    puller.pull(header, Responder::new(request.caller, move |caller, result| respond(reply, caller, result)));
}

fn respond(mut reply: Reply, caller: &Caller, result: Result<PullResult, BrokerError>) {
    if caller.is_held() {
        reply.mark_held();
    }
    match result {
        Ok(result) => result.respond(reply),
        Err(error) => reply.respond(Err(error)),
    }
}
