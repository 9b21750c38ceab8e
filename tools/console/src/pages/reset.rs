//! Resets a consumer group's offsets, and previews the effect.
//!
//! Invariant: a reset has roughly the previewed effect, or does nothing. "To latest" skips no message that arrived
//! after the preview.

use std::collections::BTreeMap;

use admin::AdminError;
use admin::concurrency::call_all;
use admin::reset::{self, END_OF_QUEUE_TIMESTAMP, OffsetReset};
use protocol::body::QuerySubscriptionResponseBody;
use protocol::{RemotingCommand, RequestCode};
use serde::{Deserialize, Serialize};

use crate::console::Console;
use crate::error::ConsoleError;
use crate::error_causes::describe;
use crate::http::QueryString;
use crate::pages::changes::is_growth_tolerable;
use crate::pages::down_brokers;
use crate::response_cache::BrokerDataGaps;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ResetEffect {
    /// Messages that the group receives again.
    again: u64,
    /// Messages that the group never receives.
    skipped: u64,
    /// Messages that the group receives from queues in which it has no offset yet.
    #[serde(default)]
    first: u64,
    queues: Vec<QueueResetRow>,
}

/// The reset of one queue.
#[derive(Debug, Serialize, Deserialize)]
struct QueueResetRow {
    broker: String,
    id: i32,
    /// The group's current offset; -1 if it has none.
    now: i64,
    /// The offset after the reset.
    then: i64,
    #[serde(default)]
    first: u64,
}

/// What a reset would do.
#[derive(Debug, Serialize)]
pub(super) struct PreviewResponse {
    #[serde(flatten)]
    effect: ResetEffect,
    /// The group's filter, if a broker knows it. The counts include filtered-out messages.
    filter: Option<String>,
    /// The broker names that the reset would miss.
    late: BrokerDataGaps,
}

/// A broker name, with its address and its part of a reset.
struct BrokerPreview {
    broker: String,
    address: String,
    preview: reset::ResetPreview,
}

impl ResetEffect {
    fn add(&mut self, preview: &reset::ResetPreview) {
        self.again += preview.redelivered();
        self.skipped += preview.skipped();
        self.first += preview.first_deliveries();
        self.queues.extend(preview.queues.iter().map(|step| QueueResetRow {
            broker: step.queue.broker_name.clone(),
            id: step.queue.queue_id,
            now: step.current.unwrap_or(-1),
            then: step.new,
            first: step.first_deliveries(),
        }));
    }

    fn from_parts(parts: &[BrokerPreview]) -> Self {
        let mut effect = Self::default();
        parts.iter().for_each(|part| effect.add(&part.preview));
        effect
    }

    /// Whether confirming this effect also covers `current`.
    fn covers(&self, current: &Self) -> bool {
        let covers = |shown, current| current == 0 || (shown > 0 && is_growth_tolerable(shown, current));
        covers(self.again, current.again) && covers(self.skipped, current.skipped)
    }
}

/// The effect of a reset to `time`; -1 is the end of each queue.
pub(super) async fn preview(console: &Console, query: &QueryString) -> Result<PreviewResponse, ConsoleError> {
    let (group, topic) = (query.require("group")?, query.require("topic")?);
    let timestamp =
        timestamp_of(query.number("time")?.ok_or(ConsoleError::InvalidParameter { name: "time" })?);
    let down = down_brokers_with_topic(console, topic).await;
    let parts = preview_brokers(
        console,
        &OffsetReset { group, topic, timestamp, is_force: true, cluster: None },
        &down,
    )
    .await?;
    let filters = call_all(&parts, |part| fetch_filter(console, &part.address, group, topic)).await;
    let filter = filters.into_iter().flatten().next();
    Ok(PreviewResponse {
        effect: ResetEffect::from_parts(&parts),
        filter,
        late: BrokerDataGaps::missing(&down),
    })
}

/// The group's filter for a topic, as one broker knows it.
async fn fetch_filter(console: &Console, address: &str, group: &str, topic: &str) -> Option<String> {
    let request = RemotingCommand::request(RequestCode::QuerySubscriptionByConsumer);
    let request = request.with_ext("group", group).with_ext("topic", topic);
    let body: QuerySubscriptionResponseBody = console.session.fetch_body(address, request).await.ok()?;
    match body.subscription_data {
        Some(subscription) => Some(subscription.sub_string),
        None => fetch_last_filter(console, address, group, topic).await,
    }
}

/// The filter that a group had when its last member left. `GetMessageStates` returns it for any offset; RocketMQ
/// refuses that request.
async fn fetch_last_filter(console: &Console, address: &str, group: &str, topic: &str) -> Option<String> {
    let request = RemotingCommand::request(RequestCode::GetMessageStates)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic)
        .with_ext("queueId", "0")
        .with_ext("queueOffset", "0");
    let response = console.session.call(address, request).await.ok()?;
    let state: serde_json::Value = serde_json::from_slice(&response.body).ok()?;
    state["subscription"]["expression"].as_str().map(str::to_owned)
}

/// Fails if a broker does not respond: without its offsets the preview would report that nothing is skipped.
async fn preview_brokers(
    console: &Console,
    reset: &OffsetReset<'_>,
    down: &[String],
) -> Result<Vec<BrokerPreview>, ConsoleError> {
    let mut brokers = console.session.brokers_of_topic(reset.topic).await?;
    brokers.retain(|broker, _| !down.contains(broker));
    let parts = call_all(brokers, |(broker, address)| async move {
        match reset.preview(&console.session, &address, None, None).await {
            Ok(preview) => Ok(BrokerPreview { broker, address, preview }),
            Err(error) => Err(ConsoleError::for_broker(&broker, error)),
        }
    });
    parts.await.into_iter().collect()
}

/// The broker names that are down, except those whose cached topic list does not have `topic`.
async fn down_brokers_with_topic(console: &Console, topic: &str) -> Vec<String> {
    let mut down = down_brokers(console).await;
    if let Ok(list) = console.metadata.topics(&console.session).await
        && let Some(known) = list.find(topic)
    {
        down.retain(|broker| known.configs.contains_key(broker) || !list.late.contains(broker));
    }
    down
}

/// Clamps a negative time, such as local midnight of 1 January 1970 east of Greenwich, to 0. `END_OF_QUEUE_TIMESTAMP` is kept.
fn timestamp_of(time: i64) -> i64 {
    if time == END_OF_QUEUE_TIMESTAMP { END_OF_QUEUE_TIMESTAMP } else { time.max(0) }
}

#[derive(Debug, Deserialize)]
pub(super) struct ResetRequest {
    group: String,
    topic: String,
    time: i64,
    /// The preview that the user has confirmed.
    #[serde(default)]
    shown: ResetEffect,
}

/// Resets the group at every broker name that is up, and returns the effect. Returns `None` and resets nothing if the
/// effect differs from the preview.
pub(super) async fn reset(
    console: &Console,
    request: ResetRequest,
) -> Result<Option<ResetEffect>, ConsoleError> {
    let timestamp = timestamp_of(request.time);
    let reset = OffsetReset {
        group: &request.group,
        topic: &request.topic,
        timestamp,
        is_force: true,
        cluster: None,
    };
    let mut missed = down_brokers_with_topic(console, &request.topic).await;
    let mut parts = preview_brokers(console, &reset, &missed).await?;
    let is_known = timestamp != END_OF_QUEUE_TIMESTAMP || clamp_to_previewed_ends(&mut parts, &request.shown);
    if !is_known || !request.shown.covers(&ResetEffect::from_parts(&parts)) {
        return Ok(None);
    }
    let (mut done, mut reason) = (ResetEffect::default(), "a broker name is down".to_owned());
    for part in &parts {
        match apply(console, &reset, part).await {
            Ok(()) => done.add(&part.preview),
            // Nothing was reset yet, and a retry would be refused too.
            Err(error) if done.queues.is_empty() && missed.is_empty() && !error.is_unavailable() => {
                return Err(error.into());
            }
            Err(error) => {
                reason = describe(&error);
                missed.push(part.broker.clone());
            }
        }
    }
    if missed.is_empty() {
        Ok(Some(done))
    } else {
        Err(ConsoleError::ResetIncomplete { queues: done.queues.len(), missed, reason })
    }
}

/// Caps each new offset at the previewed end, or at the consumer's offset if that is later. Returns whether the preview
/// had all queues.
fn clamp_to_previewed_ends(parts: &mut [BrokerPreview], shown: &ResetEffect) -> bool {
    let ends =
        BTreeMap::from_iter(shown.queues.iter().map(|step| ((step.broker.as_str(), step.id), step.then)));
    for step in parts.iter_mut().flat_map(|part| &mut part.preview.queues) {
        let Some(end) = ends.get(&(step.queue.broker_name.as_str(), step.queue.queue_id)) else {
            return false;
        };
        step.new = step.new.min(step.current.unwrap_or(0).max(*end));
    }
    true
}

async fn apply(
    console: &Console,
    reset: &OffsetReset<'_>,
    BrokerPreview { broker, address, preview }: &BrokerPreview,
) -> Result<(), AdminError> {
    let session = &console.session;
    if reset.timestamp != END_OF_QUEUE_TIMESTAMP || preview.queues.is_empty() {
        return reset.reset_queues_at_broker(session, Some(broker)).await.map(drop);
    }
    // Skip queues with nothing to reset: their consumer keeps running, and would be rewound.
    let moved = preview.queues.iter().filter(|step| step.current != Some(step.new) || step.skipped() > 0);
    let moved = Vec::from_iter(moved.map(|step| (step.queue.queue_id, step.new)));
    let outcomes =
        call_all(moved, |(id, offset)| reset.reset_queue(session, address, id, Some(offset))).await;
    outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sentinel_for_the_end_skips_messages() {
        assert_eq!(
            [-28_800_000, END_OF_QUEUE_TIMESTAMP, 5].map(timestamp_of),
            [0, END_OF_QUEUE_TIMESTAMP, 5]
        );
    }

    #[test]
    fn a_confirmation_covers_neither_a_new_effect_nor_a_much_larger_one() {
        let effect = |(again, skipped)| ResetEffect { again, skipped, ..ResetEffect::default() };
        let covers = |shown, current| effect(shown).covers(&effect(current));
        assert!(covers((5, 0), (9, 0)) && covers((5_000, 3), (7_000, 0)));
        assert!(!covers((5, 0), (305, 0)) && !covers((5, 0), (5, 1)));
    }
}
