//! Checks the light queues (RocketMQ's LMQ) that a producer names for a message. A lite topic is one under a parent topic.

use std::collections::HashSet;

use protocol::properties::INNER_MULTI_DISPATCH;
use protocol::{light_queue, topic};

use super::SendService;
use crate::config::Config;
use crate::error::BrokerError;
use crate::metadata::consumer_group::require_light_queues;
use crate::metadata::topic::Topic;
use crate::produce::light_queues::{LightQueueNames, light_queues_max};
use crate::produce::send_properties::SendProperties;
use crate::request::Request;

impl SendService {
    /// The light queues of a message for this topic. Drops the producer's list from `sent` if it is replaced or not
    /// allowed.
    pub(in crate::produce) fn light_queues(
        &self,
        config: &Config,
        topic: &Topic,
        request: Option<&Request>,
        sent: &mut SendProperties<'_>,
    ) -> Result<Option<LightQueueNames>, BrokerError> {
        let (lite_topic, listed) = (sent.lite_topic, sent.light_queues);
        if (lite_topic.is_none() && listed.is_none()) || topic::is_system(topic.name()) {
            return Ok(None);
        }
        if topic::is_retry(topic.name()) || topic::is_dlq(topic.name()) {
            sent.drop_light_queues();
            return Ok(None);
        }
        if let Err(error) = require_light_queues(config) {
            // With light queues disabled these are ordinary properties, as in RocketMQ.
            let is_off = matches!(error, BrokerError::LightQueuesDisabled);
            return if is_off && !(lite_topic.is_some() && topic.is_lite()) { Ok(None) } else { Err(error) };
        }
        self.writer.store.light().check_covers_whole_log()?;
        sent.drop_light_queues();
        let listed = listed.unwrap_or_default().split(',').filter(|name| !name.is_empty());
        let joined = match lite_topic {
            Some(name) => lite_queue(topic, name, listed)?,
            None => self.validate_listed_queues(listed, request)?,
        };
        Ok((!joined.is_empty()).then_some(LightQueueNames(joined)))
    }

    fn validate_listed_queues<'n>(
        &self,
        listed: impl Iterator<Item = &'n str>,
        request: Option<&Request>,
    ) -> Result<String, BrokerError> {
        let mut seen = HashSet::new();
        let distinct: Vec<&str> = listed.filter(|name| seen.insert(*name)).collect();
        if distinct.len() > light_queue::QUEUES_PER_MESSAGE_MAX {
            return Err(invalid_list_error(&format!("{} light queues", distinct.len()), "at most 1000"));
        }
        for name in &distinct {
            if name.starts_with(light_queue::LITE_PREFIX) {
                return Err(invalid_list_error(
                    name,
                    "a light queue; for a lite topic, set __LITE_TOPIC and send to its parent",
                ));
            }
            self.topics.check_light_name(name, &self.writer.store)?;
            request.map_or(Ok(()), |request| request.check_light_queue_access(name))?;
        }
        Ok(distinct.join(","))
    }

    /// Rejects a send that would exceed the light queue quota. In-flight, delayed and half messages are not counted.
    pub(super) fn check_light_quota<'n>(
        &self,
        config: &Config,
        queues: impl Iterator<Item = &'n str> + Clone,
    ) -> Result<(), BrokerError> {
        let max = light_queues_max(config);
        let store = &self.writer.store;
        let max = if store.light().is_full() { store.light().len() } else { max };
        let free_slots = max.saturating_sub(store.light().len());
        if queues.clone().count() <= free_slots {
            return Ok(());
        }
        let new: HashSet<&str> = queues.filter(|name| store.light().get(name).is_none()).collect();
        if new.len() <= free_slots { Ok(()) } else { Err(BrokerError::LightQueueQuotaExceeded { max }) }
    }
}

/// The light queue of a lite message. A resent message still lists its old queue, which is replaced.
fn lite_queue<'n>(
    parent: &Topic,
    name: &str,
    mut listed: impl Iterator<Item = &'n str>,
) -> Result<String, BrokerError> {
    light_queue::validate_lite_topic(name)?;
    if !parent.is_lite() {
        let allowed = "a topic with message.type=LITE, because the message has a lite topic";
        return Err(BrokerError::Parameter { name: "topic", value: parent.name().to_owned(), allowed });
    }
    match listed.find(|queue| !queue.starts_with(light_queue::LITE_PREFIX)) {
        Some(other) => Err(invalid_list_error(other, "none, because the message has a lite topic")),
        None => Ok(light_queue::queue_of(parent.name(), name)),
    }
}

fn invalid_list_error(value: &str, allowed: &'static str) -> BrokerError {
    BrokerError::Parameter { name: INNER_MULTI_DISPATCH, value: value.chars().take(80).collect(), allowed }
}
