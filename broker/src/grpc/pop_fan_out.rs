//! Pops the messages of one receive from the broker names of its topic.
//!
//! Invariants:
//! - A receive covers every broker name of its topic, whichever one the client named: its route may be stale.
//! - A receive has at most one pop in flight, so it pops no message that the client will not get. With several broker
//!   names, pops do not wait; the receive long-polls all of them with NOTIFICATION, which pops nothing.
//! - A retried receive repeats its *attempt id*, which has one delivery across all broker names. So before a pop, a push
//!   consumer's receive checks whether an earlier try got messages.
//! - A group's receives start at each broker name in turn, so that a backlog on one does not starve the others.

use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::{Bug, planted};
use futures_util::StreamExt;
use futures_util::future::Either;
use futures_util::stream::FuturesUnordered;
use grpc::messages::Code;
use protocol::RemotingCommand;
use protocol::header::{NotificationResponseHeader, PopMessageRequestHeader};
use protocol::tags::java_hash;
use tokio::time::timeout;

use super::client::GrpcClient;
use super::cluster::{TopicRoute, Upstream};
use super::pop_request::PopRequest;
use super::status::{CallResult, is_transient, refused, response_header};

const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// The longest backoff after a broker name announces messages but has none for this receive.
const SPURIOUS_WAKEUP_BACKOFF_MAX: Duration = Duration::from_millis(50);
/// The timeout of the query whether a broker name has served an attempt id.
const REPLAY_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// The response that ends a receive, and the broker name that sent it.
pub(super) type PopResponse = (Arc<str>, RemotingCommand);

/// Pops from the broker names of a topic; `None` if no message arrives by `deadline`. A receive that names no broker
/// uses only the local brokers if they have the topic, like RocketMQ's proxy in local mode.
pub(super) async fn pop(
    client: &Arc<GrpcClient>,
    route: &TopicRoute,
    pop_request: &mut PopRequest,
    deadline: Instant,
    specifies_broker: bool,
) -> CallResult<Option<PopResponse>> {
    let popping = match &*route.entries {
        [only] => Either::Left(pop_from_only(client, &only.broker, pop_request, deadline)),
        // Without the box, the future of every receive would be larger.
        _ => {
            pop_request.header.poll_time = 0;
            Either::Right(Box::pin(pop_from_any(
                client,
                rotated_brokers(client, route, &pop_request.header, specifies_broker),
                pop_request,
                deadline,
            )))
        }
    };
    tokio::select! {
        biased;
        popped = popping => popped,
        () = client.shared.receives_interrupted() => refused(Code::MessageNotFound, "the endpoint is shutting down, or has no leader"),
    }
}

/// The readable broker names, in round-robin order.
fn rotated_brokers<'a>(
    client: &GrpcClient,
    route: &'a TopicRoute,
    header: &PopMessageRequestHeader,
    specifies_broker: bool,
) -> Vec<&'a Arc<Upstream>> {
    let readable = route.entries.iter().filter(|entry| entry.read_queues > 0);
    let mut brokers: Vec<_> = readable.map(|entry| &entry.broker).collect();
    if brokers.is_empty() {
        // Let a broker refuse the pop, with its reason.
        return vec![&route.entries[0].broker];
    }
    if !specifies_broker && brokers.iter().any(|broker| broker.replica().is_some()) {
        brokers.retain(|broker| broker.replica().is_some());
    }
    if planted(Bug::ReceiveFromOneName) {
        brokers.truncate(1);
    }
    // A simple consumer of an ordered group may repeat its attempt id too, and must then start at the same broker name.
    let rotation = match header.attempt_id.as_deref().filter(|id| header.order && !id.is_empty()) {
        Some(id) => java_hash(id) as u32 as usize,
        None => client.shared.round_robin.advance(&header.consumer_group, &header.topic),
    };
    let first = rotation % brokers.len();
    brokers.rotate_left(first);
    brokers
}

/// Long-polls a topic's only broker name. If the connection to it breaks, the pop is retried once, because clients pause for a
/// second after an error.
async fn pop_from_only(
    client: &Arc<GrpcClient>,
    broker: &Upstream,
    pop_request: &mut PopRequest,
    deadline: Instant,
) -> CallResult<Option<PopResponse>> {
    let mut is_first = true;
    loop {
        pop_request.header.poll_time = ms_until(client, deadline);
        match pop_from(client, broker, pop_request).await {
            Err(status)
                if is_first
                    && status.code == Code::InternalServerError as i32
                    && ms_until(client, deadline) > 0 =>
            {
                is_first = false
            }
            popped => return popped,
        }
    }
}

async fn pop_from_any(
    client: &Arc<GrpcClient>,
    brokers: Vec<&Arc<Upstream>>,
    pop_request: &PopRequest,
    deadline: Instant,
) -> CallResult<Option<PopResponse>> {
    let ready: Vec<_> = brokers.iter().copied().filter(|broker| broker.is_ready()).collect();
    if let Some(earlier) = find_earlier_delivery(client, &brokers, pop_request).await {
        return pop_from(client, earlier, pop_request).await;
    }
    let (mut has_response, mut failure, mut refusal) = (false, None, None);
    for broker in if ready.is_empty() { &brokers } else { &ready } {
        match pop_from(client, broker, pop_request).await {
            Ok(None) => has_response = true,
            Ok(found) => return Ok(found),
            Err(status) if is_transient(&status) => failure = Some(status),
            Err(status) => refusal = Some(status),
        }
    }
    // A broker name that is down is no error while others serve. One that refuses the consumer is.
    if let Some(status) = refusal.or_else(|| failure.filter(|_| !has_response)) {
        return Err(status);
    }
    let watch =
        |broker, misses, delay| wait_for_messages(client, broker, misses, pop_request, delay, deadline);
    let mut watched: FuturesUnordered<_> =
        brokers.iter().map(|broker| watch(*broker, 0, Duration::ZERO)).collect();
    let remaining = || deadline.saturating_duration_since(client.shared.parts.runtime.now());
    while !remaining().is_zero()
        && let Ok(Some((broker, misses))) = timeout(remaining(), watched.next()).await
        // After a pause of this process, the client may have timed out.
        && !remaining().is_zero()
    {
        if let Some(earlier) = find_earlier_delivery(client, &brokers, pop_request).await {
            return pop_from(client, earlier, pop_request).await;
        }
        let delay = match pop_from(client, broker, pop_request).await {
            // Usually another consumer was faster.
            Ok(None) => (Duration::from_millis(1) * misses).min(SPURIOUS_WAKEUP_BACKOFF_MAX),
            Ok(found) => return Ok(found),
            Err(status) if is_transient(&status) => RETRY_BACKOFF,
            Err(status) => return Err(status),
        };
        watched.push(watch(broker, misses + 1, delay));
    }
    match find_earlier_delivery(client, &brokers, pop_request).await {
        Some(earlier) => pop_from(client, earlier, pop_request).await,
        None => Ok(None),
    }
}

/// The broker name that has already served this receive's attempt id.
async fn find_earlier_delivery<'a>(
    client: &Arc<GrpcClient>,
    brokers: &[&'a Arc<Upstream>],
    pop_request: &PopRequest,
) -> Option<&'a Arc<Upstream>> {
    let request = pop_request.replay_request(client)?;
    let mut responses = FuturesUnordered::new();
    for &broker in brokers.iter().filter(|broker| broker.is_ready()) {
        let response = timeout(REPLAY_CHECK_TIMEOUT, client.call(broker.name(), request.clone()));
        responses.push(async move {
            pop_request.final_response(response.await.ok()?.ok()?, broker.name()).ok()?.map(|_| broker)
        });
    }
    while let Some(served_by) = responses.next().await {
        if served_by.is_some() {
            return served_by;
        }
    }
    None
}

/// Returns once `broker` has messages for the group. Passes `misses`, its count of fruitless pops, through to the caller.
async fn wait_for_messages<'a>(
    client: &Arc<GrpcClient>,
    broker: &'a Arc<Upstream>,
    misses: u32,
    pop_request: &PopRequest,
    mut delay: Duration,
    deadline: Instant,
) -> (&'a Arc<Upstream>, u32) {
    loop {
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let response = client
            .call_checked(broker.name(), pop_request.notification(client, ms_until(client, deadline)))
            .await;
        delay = match response.and_then(|response| response_header::<NotificationResponseHeader>(&response)) {
            // The broker cannot hold more long polls, so poll it at intervals.
            Ok(NotificationResponseHeader { has_msg: false, polling_full: true }) => RETRY_BACKOFF,
            Ok(NotificationResponseHeader { has_msg: false, .. }) => SPURIOUS_WAKEUP_BACKOFF_MAX,
            Ok(_) => return (broker, misses),
            Err(_) => RETRY_BACKOFF,
        };
    }
}

async fn pop_from(
    client: &Arc<GrpcClient>,
    broker: &Upstream,
    pop_request: &PopRequest,
) -> CallResult<Option<PopResponse>> {
    let response = client.call(broker.name(), pop_request.request(client)).await?;
    Ok(pop_request
        .final_response(response, broker.name())?
        .map(|response| (Arc::clone(broker.name()), response)))
}

fn ms_until(client: &GrpcClient, deadline: Instant) -> i64 {
    let remaining = deadline.saturating_duration_since(client.shared.parts.runtime.now());
    i64::try_from(remaining.as_millis()).unwrap_or(0)
}
