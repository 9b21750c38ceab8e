//! The broker names that one receive takes its messages from.
//!
//! Always true:
//! - A receive covers every broker name of its topic, whichever one the client has named: a client's route may be old.
//! - Only one pop of a receive is in flight, so no message is taken that the client will not get. With several broker names it does
//!   not wait: the receive waits with NOTIFICATION, which takes nothing, at all of them at once.
//! - An attempt id has one delivery among all broker names: before a pop, a push consumer's receive asks whether another copy of it has
//!   got messages.
//! - A group's receives begin at each broker name in turn, so that a backlog on one does not starve the others.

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
use super::pop::Pop;
use super::status::{Outcome, header_of, is_transient, refused};

/// The pause before a broker name that has failed is asked again.
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// The longest pause before a broker name is asked again that announces messages and has none for this receive.
const FALSE_ALARM_PAUSE_MAX: Duration = Duration::from_millis(50);
/// How long a broker name may take to say whether it has served an attempt id.
const REPETITION_WITHIN: Duration = Duration::from_millis(500);

/// The response that ends a receive, and the broker name that gave it.
pub(super) type Popped = (Arc<str>, RemotingCommand);

/// Pops from the broker names of a topic; `None` if none has a message until `until`. A receive that names no broker is not made
/// from a route: it is for the brokers of this process if they have the topic, as with RocketMQ's proxy in local mode.
pub(super) async fn pop(
    client: &Arc<GrpcClient>,
    route: &TopicRoute,
    asked: &mut Pop,
    (until, names_broker): (Instant, bool),
) -> Outcome<Option<Popped>> {
    let popping = match &*route.entries {
        [only] => Either::Left(pop_from_only(client, &only.broker, asked, until)),
        // Without the box, the future of every receive would be larger.
        _ => {
            asked.header.poll_time = 0;
            Either::Right(Box::pin(pop_from_any(
                client,
                in_turn(client, route, &asked.header, names_broker),
                asked,
                until,
            )))
        }
    };
    tokio::select! {
        biased;
        popped = popping => popped,
        () = client.shared.ends_receives() => refused(Code::MessageNotFound, "the endpoint is shutting down, or has no leader"),
    }
}

/// The readable broker names, beginning with the one whose turn it is.
fn in_turn<'a>(
    client: &GrpcClient,
    route: &'a TopicRoute,
    header: &PopMessageRequestHeader,
    names_broker: bool,
) -> Vec<&'a Arc<Upstream>> {
    let readable = route.entries.iter().filter(|entry| entry.read_queues > 0);
    let mut brokers: Vec<_> = readable.map(|entry| &entry.broker).collect();
    if brokers.is_empty() {
        // Its refusal has the reason.
        return vec![&route.entries[0].broker];
    }
    if !names_broker && brokers.iter().any(|broker| broker.replica().is_some()) {
        brokers.retain(|broker| broker.replica().is_some());
    }
    if planted(Bug::ReceiveFromOneName) {
        brokers.truncate(1);
    }
    // A simple consumer of an ordered group may repeat its attempt id too, and then begins at the same broker name.
    let turn = match header.attempt_id.as_deref().filter(|id| header.order && !id.is_empty()) {
        Some(id) => java_hash(id) as u32 as usize,
        None => client.shared.turns.next(&header.consumer_group, &header.topic),
    };
    let first = turn % brokers.len();
    brokers.rotate_left(first);
    brokers
}

/// Long-polls a topic's only broker name. A pop whose link breaks is repeated once over the next link: after an error, clients pause
/// for a second.
async fn pop_from_only(
    client: &Arc<GrpcClient>,
    broker: &Upstream,
    asked: &mut Pop,
    until: Instant,
) -> Outcome<Option<Popped>> {
    let mut is_first = true;
    loop {
        asked.header.poll_time = ms_until(client, until);
        match pop_from(client, broker, asked).await {
            Err(status)
                if is_first
                    && status.code == Code::InternalServerError as i32
                    && ms_until(client, until) > 0 =>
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
    asked: &Pop,
    until: Instant,
) -> Outcome<Option<Popped>> {
    let ready: Vec<_> = brokers.iter().copied().filter(|broker| broker.is_ready()).collect();
    if let Some(earlier) = served_by(client, &brokers, asked).await {
        return pop_from(client, earlier, asked).await;
    }
    let (mut has_answer, mut failure, mut refusal) = (false, None, None);
    for broker in if ready.is_empty() { &brokers } else { &ready } {
        match pop_from(client, broker, asked).await {
            Ok(None) => has_answer = true,
            Ok(found) => return Ok(found),
            Err(status) if is_transient(&status) => failure = Some(status),
            Err(status) => refusal = Some(status),
        }
    }
    // A broker name that is down is no error while others serve. One that refuses the consumer is.
    if let Some(status) = refusal.or_else(|| failure.filter(|_| !has_answer)) {
        return Err(status);
    }
    let watch = |broker, misses, pause| announces(client, (broker, misses), asked, (pause, until));
    let mut watched: FuturesUnordered<_> =
        brokers.iter().map(|broker| watch(*broker, 0, Duration::ZERO)).collect();
    let left = || until.saturating_duration_since(client.shared.parts.runtime.now());
    while !left().is_zero()
        && let Ok(Some((broker, misses))) = timeout(left(), watched.next()).await
        // After a pause of this process the client may have given the call up.
        && !left().is_zero()
    {
        if let Some(earlier) = served_by(client, &brokers, asked).await {
            return pop_from(client, earlier, asked).await;
        }
        let pause = match pop_from(client, broker, asked).await {
            // Usually another consumer was faster.
            Ok(None) => (Duration::from_millis(1) * misses).min(FALSE_ALARM_PAUSE_MAX),
            Ok(found) => return Ok(found),
            Err(status) if is_transient(&status) => RETRY_AFTER,
            Err(status) => return Err(status),
        };
        watched.push(watch(broker, misses + 1, pause));
    }
    match served_by(client, &brokers, asked).await {
        Some(earlier) => pop_from(client, earlier, asked).await,
        None => Ok(None),
    }
}

/// The broker name at which another copy of the receive has got messages.
async fn served_by<'a>(
    client: &Arc<GrpcClient>,
    brokers: &[&'a Arc<Upstream>],
    asked: &Pop,
) -> Option<&'a Arc<Upstream>> {
    let request = asked.repetition(client)?;
    let mut responses = FuturesUnordered::new();
    for &broker in brokers.iter().filter(|broker| broker.is_ready()) {
        let response = timeout(REPETITION_WITHIN, client.ask(broker.name(), request.clone()));
        responses.push(async move {
            asked.found(response.await.ok()?.ok()?, broker.name()).ok()?.map(|_| broker)
        });
    }
    while let Some(served_by) = responses.next().await {
        if served_by.is_some() {
            return served_by;
        }
    }
    None
}

/// Returns `watched` once its broker name has messages for the group.
async fn announces<'a>(
    client: &Arc<GrpcClient>,
    watched: (&'a Arc<Upstream>, u32),
    asked: &Pop,
    (mut pause, until): (Duration, Instant),
) -> (&'a Arc<Upstream>, u32) {
    loop {
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        let response =
            client.order(watched.0.name(), asked.notification(client, ms_until(client, until))).await;
        pause = match response.and_then(|response| header_of::<NotificationResponseHeader>(&response)) {
            // A broker that can hold no more requests is polled.
            Ok(NotificationResponseHeader { has_msg: false, polling_full: true }) => RETRY_AFTER,
            Ok(NotificationResponseHeader { has_msg: false, .. }) => FALSE_ALARM_PAUSE_MAX,
            Ok(_) => return watched,
            Err(_) => RETRY_AFTER,
        };
    }
}

/// Sends a pop to one broker name.
async fn pop_from(client: &Arc<GrpcClient>, broker: &Upstream, asked: &Pop) -> Outcome<Option<Popped>> {
    let response = client.ask(broker.name(), asked.request(client)).await?;
    Ok(asked.found(response, broker.name())?.map(|response| (Arc::clone(broker.name()), response)))
}

fn ms_until(client: &GrpcClient, until: Instant) -> i64 {
    let left = until.saturating_duration_since(client.shared.parts.runtime.now());
    i64::try_from(left.as_millis()).unwrap_or(0)
}
