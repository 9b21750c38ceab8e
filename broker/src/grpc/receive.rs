//! ReceiveMessage: validates the call, pops messages from the brokers, and streams them to the consumer.
//!
//! Invariant: a client gets a status first, then only messages that match its filter, which the brokers apply.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{FutureExt, StreamExt, stream};
use grpc::messages::receive_message_response::Content;
use grpc::messages::{Code, ReceiveMessageRequest, ReceiveMessageResponse, Status, Timestamp};
use grpc::{CallContext, MessageStream, ReadReceipt};
use protocol::body::EXPRESSION_TAG;
use protocol::header::PopMessageRequestHeader;
use protocol::tags::java_hash;
use runtime::inherit_simulated_process;
use tokio::task::JoinHandle;

use super::acknowledge::check_invisible_time;
use super::client::{GrpcClient, REGISTRATION_WAIT_MAX};
use super::cluster::TopicRoute;
use super::delivery::Delivery;
use super::filter::{ParsedFilter, is_for_topic};
use super::lease_confirmations::{DeliveryContext, FIRST_LEASE, LeaseConfirmations};
use super::lite::ConsumeSource;
use super::long_polling::{default_polling_time, polling_time, to_std_duration};
use super::name_checks::{check_group, check_topic};
use super::pop_request::PopRequest;
use super::refusals::CallInfo;
use super::settings::BATCH_MAX;
use super::status::{CallResult, refused};
use super::{leases, pop_fan_out};
use crate::clients::relay::ClientEvent;
use crate::consume::pop::{ProxiedCall, SUPERSEDED_FIELD};

/// The minimum invisible time of a receive. Source: RocketMQ 5.5.0 `ProxyConfig`.
const INVISIBLE_MS_MIN: i64 = 10_000;
/// Delays an empty response that a retry with the same attempt id would get again immediately.
const SAME_ATTEMPT_DELAY: Duration = Duration::from_secs(1);

/// Delays the empty response to a simple consumer while receives are refused, because it retries immediately.
const REFUSED_RECEIVE_DELAY: Duration = Duration::from_millis(500);
/// How long after NotifyClientTermination a push consumer's new receives count as abandoned.
const TERMINATION_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// A validated ReceiveMessage request.
struct ReceiveCall {
    pop: PopRequest,
    filter: ParsedFilter,
    /// `None` unless the client is a push consumer.
    delivery_confirmations: Option<Arc<LeaseConfirmations>>,
    read_receipt: Option<ReadReceipt>,
    started_at: Instant,
    polling: Duration,
    /// Whether the request names a broker, from a route or an assignment.
    specifies_broker: bool,
    _activity_guard: Arc<()>,
}

/// ReceiveMessage. Most calls are long polls, so the future is kept small.
pub(super) fn receive(
    delivery_confirmations: &Arc<LeaseConfirmations>,
    client: Arc<GrpcClient>,
    call: &CallContext,
    request: ReceiveMessageRequest,
) -> MessageStream<ReceiveMessageResponse> {
    let queue = request.message_queue.as_ref();
    let endpoints = queue.and_then(|queue| queue.broker.as_ref()?.endpoints.as_ref());
    let client =
        leases::client_for_receive(client, endpoints.map_or(0, |endpoints| endpoints.addresses.len()));
    let topic = queue.and_then(|queue| queue.topic.as_ref());
    let call_info = CallInfo::new("RECEIVE_MESSAGE", topic, request.group.as_ref());
    let call_info = call_info
        .record_if_refused(&client, parse_request(delivery_confirmations, &client, call, request))
        .map(Box::new);
    let responding = async move {
        let delivery = match call_info {
            Ok(call_info) => pop(&client, call_info).await,
            Err(status) => Err(status),
        };
        response_stream(delivery, client.shared.parts.runtime.unix_ms())
    };
    let contents = responding.flatten_stream();
    contents.map(|content| ReceiveMessageResponse { content: Some(content) }).boxed()
}

/// Streams the status, the messages, and the delivery timestamp.
fn response_stream(delivery: CallResult<Delivery>, now_ms: i64) -> MessageStream<Content> {
    match delivery {
        Ok(delivery) => {
            stream::iter([Content::Status(Status::ok())]).chain(delivery.into_stream(now_ms)).boxed()
        }
        Err(status) => {
            stream::iter([Content::Status(status), Content::DeliveryTimestamp(Timestamp::from_ms(now_ms))])
                .boxed()
        }
    }
}

fn parse_request(
    delivery_confirmations: &Arc<LeaseConfirmations>,
    client: &GrpcClient,
    call: &CallContext,
    request: ReceiveMessageRequest,
) -> CallResult<ReceiveCall> {
    client.record_namespace(request.group.as_ref());
    let group = request.group.unwrap_or_default().name;
    check_group(&group)?;
    let queue = request.message_queue.unwrap_or_default();
    let broker = queue.broker.unwrap_or_default().name;
    let runtime = &client.shared.parts.runtime;
    let proxied = (request.auto_renew && call.is_from_nginx()).then(|| ProxiedCall {
        assignment: u64::from(java_hash(&broker) as u32) << u32::BITS | u64::from(queue.id as u32),
        number: runtime.random(),
        started_at: runtime.now(),
    });
    let topic = queue.topic.unwrap_or_default().name;
    check_topic(&topic)?;
    let invisible_ms = if request.auto_renew {
        FIRST_LEASE.as_millis() as i64
    } else {
        request.invisible_duration.map_or(0, |duration| duration.ms())
    };
    check_invisible_time(invisible_ms, INVISIBLE_MS_MIN)?;
    let filter = ParsedFilter::from_expression(request.filter_expression)?;
    let timeout = call.timeout();
    let default_polling = || default_polling_time(timeout, client.roles.lock().request_timeout);
    let polling =
        polling_time(request.long_polling_timeout.map_or_else(default_polling, to_std_duration), timeout);
    let header = PopMessageRequestHeader {
        consumer_group: group.into(),
        topic: topic.into(),
        // All queues: a client has one call per queue, and messages must not wait for their queue's call.
        queue_id: -1,
        max_msg_nums: request.batch_size.clamp(1, BATCH_MAX),
        invisible_time: invisible_ms,
        poll_time: 0,
        born_time: 0,
        // RocketMQ's `ConsumeInitMode.MAX`: a new group starts at the end, unless the topic is new too.
        init_mode: 1,
        exp_type: Some(filter.kind.into()),
        exp: Some(filter.expression.as_str().into()),
        // This replica may not have the group yet, so the leader also orders the pop if the group is ordered there.
        order_of_group: Some(true),
        order: false,
        attempt_id: request.attempt_id.map(Into::into),
        held_by: request.auto_renew.then(|| client.lease_owner().into()),
    };
    Ok(ReceiveCall {
        pop: PopRequest { header, source: ConsumeSource::Queues, proxied },
        filter,
        delivery_confirmations: request.auto_renew.then(|| Arc::clone(delivery_confirmations)),
        read_receipt: call.read_receipt().filter(|_| request.auto_renew),
        started_at: runtime.now(),
        polling,
        specifies_broker: !broker.is_empty(),
        _activity_guard: client.activity.track_receive(),
    })
}

/// Pops until there are messages for the client, or its polling time is over.
async fn pop(client: &Arc<GrpcClient>, mut receive: Box<ReceiveCall>) -> CallResult<Delivery> {
    let shared = &client.shared;
    let polling_max = shared
        .parts
        .push_long_poll_max
        .filter(|_| receive.delivery_confirmations.is_some())
        .unwrap_or(Duration::MAX);
    let deadline = shared.parts.runtime.now() + receive.polling.min(polling_max);
    let route = shared.cluster.route(&receive.pop.header.topic).await?;
    choose_source(client, &route, &mut receive).await?;
    if let Some(reporting) = report_new_filter(client, &receive) {
        // A broker name that takes longer gets the filter later, from this report or a heartbeat.
        drop(Box::pin(tokio::time::timeout(REGISTRATION_WAIT_MAX, reporting)).await);
    }
    loop {
        if *shared.refuses_receives.borrow() {
            if receive.delivery_confirmations.is_some() {
                // After an error, a push consumer retries in a second, and so notices if its address has moved to another host.
                return refused(Code::InternalServerError, "the endpoint is shutting down; receive again");
            }
            let delay = REFUSED_RECEIVE_DELAY.min(receive.polling);
            Box::pin(tokio::time::sleep(delay)).await;
            break;
        }
        let popped =
            pop_fan_out::pop(client, &route, &mut receive.pop, deadline, receive.specifies_broker).await?;
        let Some((broker, response)) = popped else { break };
        let messages = receive.pop.messages(&response, &broker);
        let (group, topic) = (receive.pop.header.consumer_group.as_str(), receive.pop.header.topic.as_str());
        if !messages.is_empty() {
            let is_abandoned = is_abandoned(client, &receive);
            let context = DeliveryContext {
                client: Arc::clone(client),
                broker,
                group: group.to_owned(),
                topic: topic.to_owned(),
                source: receive.pop.source,
                popped_at: shared.parts.runtime.now(),
                read_receipt: receive.read_receipt,
            };
            let delivery_confirmations =
                receive.delivery_confirmations.filter(|_| !response.ext_fields.contains(SUPERSEDED_FIELD));
            let delivery =
                Delivery::new(context, messages, receive.pop.header.invisible_time, delivery_confirmations);
            // Dropping a delivery returns its messages without counting an attempt.
            return if is_abandoned {
                refused(Code::MessageNotFound, "the client has shut down")
            } else {
                Ok(delivery)
            };
        }
        if receive.pop.header.attempt_id.is_some() {
            // The same attempt id would get the same response, and Java's client sends it again at once.
            let delay =
                SAME_ATTEMPT_DELAY.min(deadline.saturating_duration_since(shared.parts.runtime.now()));
            Box::pin(tokio::time::sleep(delay)).await;
            break;
        }
    }
    refused(Code::MessageNotFound, "no new message")
}

/// Whether a push consumer has shut down and left this receive open, as Python's does. The receive would pop the
/// messages that the consumer just released.
fn is_abandoned(client: &GrpcClient, receive: &ReceiveCall) -> bool {
    receive.delivery_confirmations.is_some()
        && client
            .roles
            .lock()
            .terminated_at
            .is_some_and(|at| receive.started_at < at + TERMINATION_GRACE_PERIOD)
}

/// Stores a receive's filter and reports it to all broker names; `None` if no report is sent. A client that subscribes
/// after startup updates its settings only minutes later. If the settings are missing, heartbeats report the filter.
fn report_new_filter(client: &Arc<GrpcClient>, receive: &ReceiveCall) -> Option<JoinHandle<()>> {
    let topic = receive.pop.header.topic.as_str();
    let mut roles = client.roles.lock();
    let group = receive.pop.header.consumer_group.as_str();
    if receive.pop.source == ConsumeSource::LiteTopics {
        return None;
    }
    let Some(subscriptions) = roles.subscriptions(group) else {
        roles.receive_filters.record(group, topic, &receive.filter, client.shared.parts.runtime.now());
        return None;
    };
    let entry = subscriptions.iter().find(|entry| is_for_topic(entry, topic));
    let known = entry.and_then(|entry| entry.expression.as_ref());
    if known.is_some_and(|known| receive.filter.equals(known)) {
        return None;
    }
    let previous = entry.map(|entry| entry.expression.clone().unwrap_or_default());
    roles.set_filter(topic, Some(receive.filter.to_expression())).ok()?;
    drop(roles);
    let client = Arc::clone(client);
    let topic = topic.to_owned();
    Some(tokio::spawn(inherit_simulated_process(async move {
        if client.report(ClientEvent::Called, None).await.is_err() {
            // Every heartbeat would name a filter or topic that the brokers refuse. The next receive tries again.
            let _ = client.roles.lock().set_filter(&topic, previous);
        }
    })))
}

/// Sets a receive's source and ordering from its group.
async fn choose_source(client: &GrpcClient, route: &TopicRoute, receive: &mut ReceiveCall) -> CallResult<()> {
    let name = receive.pop.header.consumer_group.as_str();
    let group = client.shared.cluster.cached_group_for_route(name, route);
    receive.pop.source = ConsumeSource::for_receive(client, name, group.as_deref(), route).await?;
    match receive.pop.source {
        ConsumeSource::Queues => {
            receive.pop.header.order = group.is_some_and(|group| group.config.consume_message_orderly)
        }
        ConsumeSource::LiteTopics if receive.filter.kind != EXPRESSION_TAG => {
            return refused(
                Code::IllegalFilterExpression,
                "a lite consumer cannot filter by SQL92; use tags",
            );
        }
        // Each lite topic is an ordered queue, and any broker name may have one of the client's.
        ConsumeSource::LiteTopics => (receive.pop.header.order, receive.specifies_broker) = (true, true),
    }
    Ok(())
}
