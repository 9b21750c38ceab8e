//! Sending a new message, and redelivering a stored one to one consumer group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin::concurrency::call_all;
use admin::message_history::{self, Redelivery};
use admin::{message_json, session};
use protocol::body::TopicRouteData;
use protocol::message_group::queue_of_group;
use protocol::{ResponseCode, perm, properties, topic};
use serde::{Deserialize, Serialize};
use trireme_client::{ClientError, Message, MessageQueue};

use crate::console::Console;
use crate::error::ConsoleError;
use crate::error_causes::known_cause;
use crate::pages::configuration::fetch_configuration;
use crate::pages::{messages, ranges};
use crate::response_cache::{BrokerDataGaps, RESPONSE_TIMEOUT};

/// The form for sending a message. Empty strings and zeros mean unset.
#[derive(Debug, Deserialize)]
pub(super) struct SendForm {
    topic: String,
    body: String,
    #[serde(default)]
    tag: String,
    #[serde(default)]
    keys: String,
    /// The application's properties.
    #[serde(default)]
    properties: BTreeMap<String, String>,
    /// The FIFO key.
    #[serde(default)]
    message_group: String,
    #[serde(default)]
    delay_level: u32,
    #[serde(default)]
    delay_seconds: u32,
}

#[derive(Debug, Serialize)]
pub(super) struct SendReceipt {
    id: String,
    #[serde(rename = "place")]
    offset_id: String,
    broker: String,
    queue: i32,
    offset: u64,
}

impl SendForm {
    fn into_message(self) -> Result<Message, ConsoleError> {
        let invalid = |reason: String| ConsoleError::InvalidMessage { reason };
        topic::validate(&self.topic)?;
        let kinds = [!self.message_group.is_empty(), self.delay_level > 0, self.delay_seconds > 0];
        if kinds.into_iter().filter(|is_set| *is_set).count() > 1 {
            return Err(invalid("set at most one of FIFO key, delay level and delay".to_owned()));
        }
        if let Some(name) = self.properties.keys().find(|name| message_json::is_system(name)) {
            return Err(invalid(format!("property name {name:?} is reserved for the system")));
        }
        let keys = self.keys.split_whitespace().collect::<Vec<_>>().join(" ");
        let system_properties = [
            (properties::TAGS, self.tag.trim()),
            (properties::KEYS, &keys),
            (properties::SHARDING_KEY, &self.message_group),
        ];
        let user_properties = self.properties.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let all: Vec<(&str, &str)> = system_properties
            .into_iter()
            .filter(|(_, value)| !value.is_empty())
            .chain(user_properties)
            .collect();
        for (name, value) in &all {
            message_json::check_property(name, value).map_err(|error| invalid(error.to_string()))?;
        }
        let message =
            Message { properties: all.into_iter().collect(), ..Message::new(self.topic, self.body) };
        Ok(match (self.delay_level, self.delay_seconds) {
            (0, 0) => message,
            (0, seconds) => message.with_delay(Duration::from_secs(seconds.into())),
            (level, _) => message.with_delay_level(level),
        })
    }
}

/// Sends a message to a topic that exists.
pub(super) async fn send(console: &Console, form: SendForm) -> Result<SendReceipt, ConsoleError> {
    let level = form.delay_level;
    let message = form.into_message()?;
    let route = writable_route(console, &message.topic).await?;
    check_not_lite(console, &message.topic).await?;
    if level > 0 {
        check_level(console, &route, level).await?;
    }
    let queue = match message.properties.get(properties::SHARDING_KEY) {
        Some(group) => Some(queue_for_message_group(console, &message.topic, group).await?),
        None => None,
    };
    let sent = console.send(message, queue.as_ref()).await.map_err(simplify_send_error)?;
    Ok(SendReceipt {
        id: sent.message_id().to_owned(),
        offset_id: sent.offset_message_ids.into_iter().next().unwrap_or_default(),
        broker: sent.queue.broker_name,
        queue: sent.queue.queue_id,
        offset: sent.queue_offset,
    })
}

/// Reduces a broker's refusal of a message to its reason.
fn simplify_send_error(error: ConsoleError) -> ConsoleError {
    match &error {
        ConsoleError::Client(ClientError::Refused { remark: Some(remark), .. })
            if known_cause(remark).is_none() =>
        {
            ConsoleError::InvalidMessage {
                reason: remark.trim_start_matches("timer message illegal, ").to_owned(),
            }
        }
        _ => error,
    }
}

/// The topic's current route. Fails if the topic does not exist, because the producer would create it.
async fn writable_route(console: &Console, topic: &str) -> Result<Arc<TopicRouteData>, ConsoleError> {
    let route = match ranges::route(console, topic, &mut BrokerDataGaps::default()).await {
        Err(error) if error.has_code(ResponseCode::TopicNotExist) => {
            return Err(ConsoleError::NotFound { what: "topic", name: topic.to_owned() });
        }
        route => route?,
    };
    if !route.queue_datas.iter().any(|data| perm::is_writable(data.perm) && data.write_queue_nums > 0) {
        let reason = format!("topic {topic} has no writable queue on a broker that is up");
        return Err(ConsoleError::InvalidMessage { reason });
    }
    Ok(route)
}

/// Refuses a topic of type LITE. Its consumers read only its lite topics, so none would get this message.
async fn check_not_lite(console: &Console, name: &str) -> Result<(), ConsoleError> {
    let known = console
        .metadata
        .topics_refreshed_if_missing(&console.session, name)
        .await
        .ok()
        .and_then(|list| list.find(name));
    let mut kinds = known
        .iter()
        .flat_map(|known| known.configs.values())
        .filter_map(|config| config.attributes.get(topic::MESSAGE_TYPE));
    if kinds.any(|kind| kind == "LITE") {
        let reason =
            format!("topic {name} is a parent of lite topics, and the console cannot send to a lite topic");
        return Err(ConsoleError::InvalidMessage { reason });
    }
    Ok(())
}

/// Refuses a delay level that a broker of the route does not have. That broker would silently use its highest level.
async fn check_level(console: &Console, route: &TopicRouteData, level: u32) -> Result<(), ConsoleError> {
    let counts = call_all(session::broker_addresses(route), |(broker, address)| async move {
        let settings = tokio::time::timeout(RESPONSE_TIMEOUT, fetch_configuration(console, &address))
            .await
            .ok()?
            .ok()?;
        Some((settings.get("messageDelayLevel")?.split_whitespace().count(), broker))
    });
    match counts.await.into_iter().flatten().min() {
        Some((count, broker)) if count < level as usize => {
            let reason = format!("the delay level must be at most {count} on {broker}, got {level}");
            Err(ConsoleError::InvalidMessage { reason })
        }
        _ => Ok(()),
    }
}

/// The queue that 5.x clients choose for this message group.
async fn queue_for_message_group(
    console: &Console,
    topic: &str,
    group: &str,
) -> Result<MessageQueue, ConsoleError> {
    let mut brokers = console.session.route_with_down_queues(topic).await?.queue_datas;
    brokers.retain(|data| perm::is_writable(data.perm));
    brokers.sort_by(|one, other| one.broker_name.cmp(&other.broker_name));
    let queues: Vec<(&str, i32)> = brokers
        .iter()
        .flat_map(|data| (0..data.write_queue_nums).map(|id| (data.broker_name.as_str(), id)))
        .collect();
    let queue = queues.get(queue_of_group(group, queues.len() as u32) as usize);
    let (broker, id) = queue.ok_or_else(|| ConsoleError::InvalidMessage {
        reason: format!("topic {topic} has no writable queue"),
    })?;
    Ok(MessageQueue::new(topic, *broker, *id))
}

/// A request to redeliver a stored message to one group.
#[derive(Debug, Deserialize)]
pub(super) struct RedeliverRequest {
    topic: String,
    id: String,
    group: String,
}

#[derive(Debug, Serialize)]
pub(super) struct RedeliverResponse {
    /// Why the message may not arrive.
    warning: Option<String>,
}

pub(super) async fn redeliver(
    console: &Console,
    request: RedeliverRequest,
) -> Result<RedeliverResponse, ConsoleError> {
    topic::validate_group(&request.group)?;
    let _permit = console.message_read_permits.acquire().await;
    let found = messages::require(console, &request.topic, &request.id, None).await?;
    let warning = match message_history::redeliver(&console.session, &found, &request.group).await? {
        Redelivery::Done => None,
        Redelivery::Send { copy, warning } => console.send(copy, None).await.map(|_| warning)?,
    };
    Ok(RedeliverResponse { warning })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_would_be_stored_as_another_is_refused() {
        for (fields, reason) in [
            (r#""properties":{"DELAY":"3"}"#, "reserved"),
            (r#""properties":{"a":""}"#, "empty"),
            (r#""tag":"a\u0002DELAY\u00013""#, "U+0002"),
            (r#""message_group":"k","delay_level":1"#, "at most one"),
        ] {
            let form: SendForm =
                serde_json::from_str(&format!(r#"{{"topic":"T","body":"b",{fields}}}"#)).unwrap();
            let error = form.into_message().unwrap_err().to_string();
            assert!(error.contains(reason), "{fields}: {error}");
        }
    }
}
