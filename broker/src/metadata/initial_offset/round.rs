//! The requests that a topic's brokers exchange about a new consumer group. Each is a NOTIFICATION with the field
//! [`GROUP_START_STEP`].
//!
//! A *round* of them precedes the first response to the group: [`QUERY`], then [`MARK`] if no broker knows the group. A mark
//! is the log position from which the group will be owed messages. When the group then consumes, its [`StartFrom`] is announced.

use std::time::Duration;

use futures_util::future::join_all;
use protocol::header::NotificationRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use store::MessageStore;
use tokio::time::{Instant, timeout_at};

use super::peer_brokers::{PeerBrokers, PeerError};
use super::start_from::StartFrom;
use crate::request::success;

/// The field with [`QUERY`], [`MARK`], or the name of a [`StartFrom`].
pub(crate) const GROUP_START_STEP: &str = "groupBegin";
/// Queries whether a group has started. Read-only.
const QUERY: &str = "ask";
/// Sets the start mark of a group that is about to start.
pub(super) const MARK: &str = "mark";
/// In the response: the end of the log. [`MARK`] echoes it, so that a delayed request marks no later position.
pub(super) const LOG_END: &str = "groupMark";
/// In the response: whether the group has started on the responding broker.
const HAS_STARTED: &str = "groupHasBegun";
/// In the response: how many milliseconds ago it started, if that is known.
const AGE_MS: &str = "groupAgeMs";
/// In the response: release 0.11.0 ignores [`HAS_STARTED`] without this, and would skip messages during a rolling upgrade.
const SUPPORTS_ROUNDS: &str = "groupAsks";
/// How long a consumer waits for the other brokers. Remoting clients wait three seconds or more for their offset.
pub(super) const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// The part of [`ROUND_TIMEOUT`] for [`QUERY`].
const QUERY_TIMEOUT: Duration = Duration::from_millis(1_500);

#[derive(Debug, Default)]
pub(super) struct RoundResult {
    /// The addresses of the brokers that were sent [`MARK`].
    pub(super) marked: Vec<String>,
    /// Whether a broker or the name servers did not respond.
    pub(super) is_incomplete: bool,
    pub(super) has_started: bool,
    /// The start time by this broker's clock, if a peer knows it. The estimate errs on the early side.
    pub(super) started_ms: Option<i64>,
}

/// Makes the topic's other brokers set start marks for a group, unless it has started on one of them.
pub(super) async fn request_marks(
    peers: &PeerBrokers,
    store: &MessageStore,
    group: &str,
    topic: &str,
) -> RoundResult {
    let started_at = Instant::now();
    let route = peers.route_or_last_known(topic).await;
    let sent_ms = store.unix_ms();
    let mut calls = Vec::new();
    for address in route.addresses.values() {
        calls.push(timeout_at(started_at + QUERY_TIMEOUT, peers.call(address, request(group, topic, QUERY))));
    }
    let mut responses = RoundResult { is_incomplete: route.is_incomplete, ..RoundResult::default() };
    let mut ends = Vec::new();
    for (address, result) in route.addresses.values().zip(join_all(calls).await) {
        match result.unwrap_or(Err(PeerError::Unavailable)) {
            Ok(response) if response.ext_fields.get(HAS_STARTED) == Some("true") => {
                let age_ms = response.ext_fields.get(AGE_MS).and_then(|age| age.parse().ok());
                let started_ms = age_ms.map(|age_ms| sent_ms.saturating_sub(age_ms));
                responses.has_started = true;
                responses.started_ms = responses.started_ms.into_iter().chain(started_ms).min();
            }
            // RocketMQ's brokers set no marks, and report no end.
            Ok(response) => {
                ends.extend(response.ext_fields.get(LOG_END).map(|end| (address, end.to_owned())))
            }
            Err(PeerError::Refused(_)) => {}
            Err(PeerError::Unavailable) => responses.is_incomplete = true,
        }
    }
    // A mark for a group that has started would lie after messages that the group is owed.
    if !responses.has_started {
        let mut calls = Vec::new();
        for (address, end) in ends {
            responses.marked.push(address.clone());
            calls.push(peers.call(address, request(group, topic, MARK).with_ext(LOG_END, &end)));
        }
        let _late = timeout_at(started_at + ROUND_TIMEOUT, join_all(calls)).await;
    }
    responses
}

/// Announces that a group has started. A broker that misses this learns of the group when it catches up, or when a
/// consumer arrives.
pub(super) async fn announce(
    peers: &PeerBrokers,
    addresses: &[String],
    group: &str,
    topic: &str,
    start_from: StartFrom,
) {
    let mut calls = Vec::new();
    for address in addresses {
        calls.push(peers.call(address, request(group, topic, start_from.name())));
    }
    join_all(calls).await;
}

pub(super) fn response(has_started: bool, age_ms: Option<i64>, log_end: u64) -> RemotingCommand {
    let response =
        success().with_ext(HAS_STARTED, &has_started.to_string()).with_ext(SUPPORTS_ROUNDS, "true");
    let response = response.with_ext(LOG_END, &log_end.to_string());
    match age_ms {
        Some(age_ms) => response.with_ext(AGE_MS, &age_ms.to_string()),
        None => response,
    }
}

fn request(group: &str, topic: &str, step: &str) -> RemotingCommand {
    let header = NotificationRequestHeader {
        consumer_group: group.into(),
        topic: topic.into(),
        queue_id: -1,
        ..NotificationRequestHeader::default()
    };
    RemotingCommand::request_with(RequestCode::Notification, &header).with_ext(GROUP_START_STEP, step)
}
