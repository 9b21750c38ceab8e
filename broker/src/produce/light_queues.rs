//! The light queues of a sent message (docs/adr/0050-light-queues.md).
//!
//! A message gets what `light::reserve` appends when it is accepted. If it has to wait, for its time or its commit, other properties
//! follow, so that it is in no light queue yet; its delivery moves them to the end. Always true: the decision is made once, at the
//! send, and no text from a client ends a record.

use std::collections::HashSet;

use protocol::message::{MessageFields, MessageView};
use protocol::properties::{self as names, INNER_MULTI_DISPATCH, INNER_MULTI_QUEUE_OFFSET};
use protocol::{light_queue, topic};
use smallvec::SmallVec;
use store::AdmissionClass;

use super::send::SendService;
use super::send_properties::SendProperties;
use super::writer::MessageWriter;
use crate::config::Config;
use crate::error::BrokerError;
use crate::log::OnAppended;
use crate::metadata::consumer_group::require_light_queues;
use crate::metadata::topic::Topic;
use crate::request::Request;

/// The most light queues of a broker without `enableLmqQuota`.
const QUEUES_MAX: usize = 10_000_000;
/// The properties that `light::reserve` appends.
pub(super) const RESERVED_PROPERTIES: [&str; 3] =
    [INNER_MULTI_DISPATCH, INNER_MULTI_QUEUE_OFFSET, light_queue::POSITION_PROPERTY];

/// The most light queues that a broker may have.
pub(crate) fn light_queues_max(config: &Config) -> usize {
    if config.broker.lmq_quota { config.broker.light_queues_max } else { QUEUES_MAX }
}

/// The light queues of one message: valid, distinct, and joined by commas.
#[derive(Debug)]
pub(super) struct LightQueueNames(String);

impl LightQueueNames {
    pub(super) fn iter(&self) -> impl Iterator<Item = &str> + Clone {
        self.0.split(',')
    }

    /// Adds them to the properties that the broker appends, for a message that goes straight to its topic.
    pub(super) fn append_to(&self, added: &mut String) {
        light_queue::reserve(added, &self.iter().collect::<SmallVec<&str, 4>>());
    }

    /// The same for a message that waits. It takes the room that it needs later, so its delivery cannot fail for lack of it.
    pub(super) fn prepend_to(&self, added: &mut String) {
        let mut reserved = String::new();
        self.append_to(&mut reserved);
        added.insert_str(0, &reserved);
    }
}

impl SendService {
    /// The light queues of a message for this topic. Where it gets some, or must not keep any, `sent` loses the producer's list.
    pub(super) fn light_queues(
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
            // Without the keys these are properties like any other, as in RocketMQ.
            let is_off = matches!(error, BrokerError::LightQueuesDisabled);
            return if is_off && !(lite_topic.is_some() && topic.is_lite()) { Ok(None) } else { Err(error) };
        }
        self.writer.store.light().check_indexed()?;
        sent.drop_light_queues();
        let listed = listed.unwrap_or_default().split(',').filter(|name| !name.is_empty());
        let joined = match lite_topic {
            Some(name) => lite_queue(topic, name, listed)?,
            None => self.plain_queues(listed, request)?,
        };
        Ok((!joined.is_empty()).then_some(LightQueueNames(joined)))
    }

    fn plain_queues<'n>(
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
                    "no lite topic: set __LITE_TOPIC, and send to its parent",
                ));
            }
            self.topics.check_light_name(name, &self.writer.store)?;
            request.map_or(Ok(()), |request| request.check_light_queue(name))?;
        }
        Ok(distinct.join(","))
    }

    /// Refuses a send that would make more light queues than are allowed. Messages in flight, and those that wait, do not count.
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
        if new.len() <= free_slots { Ok(()) } else { Err(BrokerError::LightQuota { max }) }
    }
}

/// The light queue of a lite message. One that was consumed and is sent again still lists its old one, which is replaced.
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

/// The light queues that a record is in, will be in, or was copied from. A list that was stored while light queues were disabled does
/// not count.
pub(super) fn light_queues_of<'a>(message: &MessageView<'a>) -> Option<&'a str> {
    accepted_queues(message.properties)
}

fn accepted_queues(text: &str) -> Option<&str> {
    if !text.contains(light_queue::POSITION_PROPERTY) {
        return None;
    }
    names::get(text, light_queue::POSITION_PROPERTY).and_then(|_| names::get(text, INNER_MULTI_DISPATCH))
}

impl MessageWriter {
    /// Puts a message that has waited into its own topic, and into the light queues that it was accepted for.
    pub(crate) fn append_delivered(
        &self,
        admission: AdmissionClass,
        message: &MessageFields<'_>,
        wait: bool,
        done: OnAppended,
    ) -> Result<(), BrokerError> {
        // A retry that an earlier release has copied from a light message has a position already.
        let is_due = |_: &&str| {
            names::get(message.properties, light_queue::POSITION_PROPERTY)
                .is_some_and(|at| at.starts_with('-'))
        };
        let Some(queues) = accepted_queues(message.properties).filter(is_due) else {
            return self.append_as(admission, message, wait, done);
        };
        if let Err(error) = self.store.light().check_indexed() {
            // A failed append is tried again; an error of this function would end the message.
            done.complete(Err(error.into()));
            return Ok(());
        }
        // An earlier release stored any properties.
        let is_valid = queues.split(',').all(|name| light_queue::validate(name).is_ok());
        let mut text = names::without(message.properties, &RESERVED_PROPERTIES);
        text.push_str(message.more_properties);
        if is_valid {
            LightQueueNames(queues.to_owned()).append_to(&mut text);
        } else {
            tracing::error!(
                topic = message.topic,
                queues,
                "delivering a message to its topic alone: its light queues are invalid"
            );
        }
        self.append_unchanged(
            admission,
            &MessageFields { properties: &text, more_properties: "", ..*message },
            wait,
            done,
        )
    }
}
