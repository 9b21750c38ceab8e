//! Validates a message before it is accepted, and decides whether to auto-create its topic.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use protocol::body::TopicConfig;
use protocol::properties::PROPERTIES_BYTES_MAX;
use protocol::{perm, properties, sys_flag, topic};

use super::{IncomingMessage, PrepareError, SendService};
use crate::config::Config;
use crate::error::BrokerError;
use crate::metadata::topic::{Topic, inherit};
use crate::stats::StatName;

/// The destination of a retried message.
pub(super) enum SendDestination {
    /// The topic that it was sent to.
    AsSent,
    /// This dead letter topic: the message exhausted its attempts.
    DeadLetters(String),
}

impl SendService {
    /// The topic and queue of a message, if it may be accepted.
    pub(super) fn check(
        &self,
        config: &Config,
        message: &IncomingMessage<'_>,
    ) -> Result<(Arc<Topic>, u32), PrepareError> {
        let header = message.header;
        let from_ms = config.broker.accept_sends_after;
        if from_ms > 0 && self.writer.runtime.unix_ms() < from_ms {
            return Err(BrokerError::SendsNotYetAccepted { from_ms }.into());
        }
        if self.registration.is_broker_name_taken() {
            return Err(BrokerError::NameTaken.into());
        }
        topic::validate(header.topic).map_err(BrokerError::from)?;
        if topic::is_not_allowed_to_send(header.topic) {
            return Err(BrokerError::TopicNotSendable { topic: header.topic.into() }.into());
        }
        let Some(topic) = self.topics.get(header.topic) else {
            return Err(self.missing_topic(config, message));
        };
        if !perm::is_writable(config.broker.broker_permission) && topic.config.order {
            return Err(BrokerError::BrokerNotWritable { topic: header.topic.into() }.into());
        }
        let queue = match queue_for_priority(&topic, header.properties) {
            Some(queue) => queue,
            None if header.queue_id >= 0 && message.mapping(&topic).is_some() => {
                self.choose_queue(&topic, topic.physical_queue(header.queue_id)?)?
            }
            None => self.choose_queue(&topic, header.queue_id)?,
        };
        check_size(config, message)?;
        if let Some(replica) = self.writer.log.replica() {
            replica.check_body_size(message.body.len()).map_err(BrokerError::from)?;
        }
        Ok((topic, queue))
    }

    /// The topic to create, or the refusal. Retry topics and the consoles' `topic::PROBE` are always created. Others inherit
    /// from the default topic, if allowed.
    fn missing_topic(&self, config: &Config, message: &IncomingMessage<'_>) -> PrepareError {
        let header = message.header;
        let unit = if header.unit_mode == Some(true) { sys_flag::topic::UNIT } else { 0 };
        if topic::is_retry(header.topic) || header.topic == topic::PROBE {
            let sys_flag = if unit != 0 { sys_flag::topic::UNIT_SUBSCRIPTION } else { 0 };
            let created = TopicConfig::new(header.topic, 1, 1, perm::READ | perm::WRITE);
            return PrepareError::NeedsTopic(TopicConfig { topic_sys_flag: sys_flag, ..created });
        }
        let may_inherit =
            config.broker.auto_create_topic || header.default_topic != topic::AUTO_CREATE_TEMPLATE;
        let default = self.topics.get(header.default_topic).filter(|_| may_inherit);
        let created = default.and_then(|default| {
            inherit(header.topic, &default.config, header.default_topic_queue_nums, unit)
        });
        created.map_or_else(
            || BrokerError::TopicUnknown { topic: header.topic.to_owned() }.into(),
            PrepareError::NeedsTopic,
        )
    }

    /// Messages without a queue are distributed over all of them.
    fn choose_queue(&self, topic: &Topic, requested: i32) -> Result<u32, BrokerError> {
        let illegal = || BrokerError::QueueIllegal {
            topic: topic.name().to_owned(),
            queue: requested,
            queues: topic.queues(),
        };
        match u32::try_from(requested) {
            Ok(queue) if queue < topic.queues() => Ok(queue),
            Ok(_) => Err(illegal()),
            Err(_) => {
                let counter = self.next_queue.fetch_add(1, Relaxed);
                let Some(mapping) = topic.mapping() else {
                    return counter.checked_rem(topic.write_queues()).ok_or_else(illegal);
                };
                // Consumers of a static topic read only the queues that a logical queue maps to.
                let nth = (counter as usize).checked_rem(mapping.queues.len());
                let physical = nth.and_then(|nth| mapping.queues.values().nth(nth));
                physical.and_then(|id| u32::try_from(*id).ok()).ok_or_else(illegal)
            }
        }
    }

    /// A message that a consumer sends to its retry topic goes to the dead letter queue once it has exhausted its attempts.
    pub(super) fn destination(
        &self,
        message: &IncomingMessage<'_>,
        topic: &Topic,
    ) -> Result<SendDestination, BrokerError> {
        let Some(group) = topic.name().strip_prefix(topic::RETRY_PREFIX) else {
            return Ok(SendDestination::AsSent);
        };
        let retry_group = self.groups.get(group);
        let retry_group = retry_group.ok_or_else(|| BrokerError::GroupUnknown { group: group.to_owned() })?;
        let retries_max = retry_group.retry_limit(message.retries_max);
        let retried = message.header.reconsume_times.unwrap_or(0);
        // An orderly consumer has already retried locally, so what it sends back is a dead letter.
        let is_orderly = || self.locks.has_live_locks(group, self.queue_lock_runtime.unix_ms());
        if retried > retries_max || (message.header.reconsume_times.is_some() && is_orderly()) {
            self.stats.by_name.add(StatName::DlqPutNums, &format!("{}@{group}", topic.name()), 1);
            return Ok(SendDestination::DeadLetters(topic::dlq_topic(group)));
        }
        Ok(SendDestination::AsSent)
    }
}

/// The queue of a message with a priority, if its topic has priorities: the last queue has the most urgent messages. Source:
/// RocketMQ 5.5.0 `SendMessageProcessor`.
fn queue_for_priority(topic: &Topic, properties: Option<&str>) -> Option<u32> {
    let last = topic.write_queues().checked_sub(1).filter(|_| topic.has_priorities())?;
    let priority: i64 = properties::get(properties?, properties::PRIORITY)?.parse().ok()?;
    Some(u32::try_from(priority.max(0)).unwrap_or(last).min(last))
}

fn check_size(config: &Config, message: &IncomingMessage<'_>) -> Result<(), BrokerError> {
    let max = config.store.max_message_size.0;
    if message.body.len() as u64 > max {
        return Err(BrokerError::BodyTooLong { bytes: message.body.len(), max });
    }
    let bytes = message.header.properties.map_or(0, str::len);
    if bytes > PROPERTIES_BYTES_MAX {
        return Err(BrokerError::PropertiesTooLong { bytes, max: PROPERTIES_BYTES_MAX });
    }
    Ok(())
}
