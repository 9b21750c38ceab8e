//! CONSUMER_SEND_MSG_BACK: a message that a consumer failed to process goes to its group's retry topic with a growing
//! delay, or, after too many attempts, to the dead letter queue.
//!
//! Invariant: the copy is stored before the consumer gets the response and counts the original as consumed. Unlike in
//! RocketMQ, this needs no write permission on the broker or topic: the Go client has no other way to retry a message.

use std::sync::Arc;

use protocol::body::TopicConfig;
use protocol::header::ConsumerSendMsgBackRequestHeader;
use protocol::message::{MessageFields, MessageView};
use protocol::properties::{self as names, Properties};
use protocol::{RequestCode, perm, sys_flag, topic};
use runtime::BlockingPool;
use store::{DiskAdmissionClass, PutStatus, StoreError};

use super::light_queues::LIGHT_QUEUE_PROPERTIES;
use super::writer::MessageWriter;
use crate::error::BrokerError;
use crate::log::{await_append, fence};
use crate::metadata::consumer_group::{Group, GroupTable};
use crate::metadata::topic::{Topic, TopicWriter};
use crate::request::{
    Access, Caller, HandlerResult, HandlerSpec, Request, Runner, read_in_pool, signed, success,
};
use crate::stats::{StatName, Stats};

/// The delay level of the first retry. Source: RocketMQ `SendMessageProcessor`: 3 + reconsumeTimes.
const FIRST_RETRY_LEVEL: i32 = 3;
/// Clients of this version or later may set a message's retry limit.
const MAX_RECONSUME_VERSION: i32 = 121;
/// The dead letter queue of POP groups whose names yield no valid DLQ topic name.
const SHARED_DLQ_TOPIC: &str = "%DLQ%CID_RMQ_SYS_SHARED";
/// The property that names a dead letter's group in [`SHARED_DLQ_TOPIC`].
const ORIGIN_GROUP: &str = "ORIGIN_GROUP";

#[derive(Debug)]
pub(crate) struct SendBackService {
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) topics: Arc<TopicWriter>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) workers: Arc<BlockingPool>,
}

pub(super) fn handlers(service: &Arc<SendBackService>) -> Vec<HandlerSpec> {
    vec![
        HandlerSpec::new(RequestCode::ConsumerSendMsgBack, Access::Change, Runner::task(service, send_back))
            .with_broker_name_check(),
    ]
}

async fn send_back(service: Arc<SendBackService>, request: Request) -> HandlerResult {
    let mut header: ConsumerSendMsgBackRequestHeader = request.header()?;
    header.max_reconsume_times =
        header.max_reconsume_times.filter(|_| request.command.version >= MAX_RECONSUME_VERSION);
    service.send_back(&header, &request.caller, |record| request.check_stored_message_access(record)).await?;
    Ok(success())
}

impl SendBackService {
    /// Sends back the message at the log position in `header`. `authorize` checks it before anything is stored.
    pub(crate) async fn send_back(
        &self,
        header: &ConsumerSendMsgBackRequestHeader,
        caller: &Caller,
        authorize: impl FnOnce(&[u8]) -> Result<(), BrokerError>,
    ) -> Result<(), BrokerError> {
        let group = self.groups.get(&header.group);
        let group =
            group.ok_or_else(|| BrokerError::GroupUnknown { group: header.group.as_str().to_owned() })?;
        if group.config.retry_queue_nums <= 0 {
            // The group has retries switched off.
            return Ok(());
        }
        let missing = || BrokerError::MessageMissing { offset: header.offset };
        let offset = u64::try_from(header.offset).map_err(|_| missing())?;
        // The original may have to be read from the disk.
        let read = || {
            let store = Arc::clone(&self.writer.store);
            read_in_pool(&self.workers, caller.connection_id(), move || {
                store.local_or_tiered_message_at(offset)
            })
        };
        let mut record = read().await?;
        if record.is_none() {
            // A follower may have served the message before this leader applied it.
            fence(&*self.writer.log).await?;
            record = read().await?;
        }
        let record = record.ok_or_else(missing)?;
        authorize(&record)?;
        let original = MessageView::parse(&record)?;
        let retries_max = group.retry_limit(header.max_reconsume_times);
        let is_dead = original.reconsume_times >= retries_max || header.delay_level < 0;
        let target = self.topics.get_or_create(target_topic(header, &group, is_dead)?).await?;
        // Wait for the flush: the consumer holds its own offset, and would commit past the original even if a power cut
        // lost the copy.
        let returned = SentBackMessage { service: self, header, original: &original, is_dead, wait: true };
        returned.store(&target, DiskAdmissionClass::Delivery).await
    }

    /// Copies a message that exhausted its attempts to the dead letter queue of its group.
    pub(crate) async fn store_in_dead_letter_queue(
        &self,
        group: &Group,
        record: &[u8],
        admission: DiskAdmissionClass,
    ) -> Result<(), BrokerError> {
        let original = MessageView::parse(record)?;
        let header = ConsumerSendMsgBackRequestHeader {
            group: group.config.group_name.as_str().into(),
            offset: signed(original.physical_offset),
            ..ConsumerSendMsgBackRequestHeader::default()
        };
        let config = TopicConfig::new(dead_letter_topic(&header.group), 1, 1, perm::READ | perm::WRITE);
        let target = self.topics.get_or_create(config).await?;
        // No need to wait: the original stays unacked, and the POP state reaches the disk only after the log.
        let returned = SentBackMessage {
            service: self,
            header: &header,
            original: &original,
            is_dead: true,
            wait: false,
        };
        returned.store(&target, admission).await
    }
}

/// The dead letter topic of a POP group.
pub(crate) fn dead_letter_topic(group: &str) -> String {
    let own = topic::dlq_topic(group);
    if topic::validate(&own).is_ok() { own } else { SHARED_DLQ_TOPIC.to_owned() }
}

/// The retry or dead letter topic. Fails if the group's name is too long for the prefix; the consumer then keeps the
/// message.
fn target_topic(
    header: &ConsumerSendMsgBackRequestHeader,
    group: &Group,
    is_dead: bool,
) -> Result<TopicConfig, BrokerError> {
    let read_write = perm::READ | perm::WRITE;
    let name = if is_dead { topic::dlq_topic(&header.group) } else { topic::retry_topic(&header.group) };
    topic::validate(&name)?;
    if is_dead {
        return Ok(TopicConfig::new(name, 1, 1, read_write));
    }
    let topic_sys_flag = if header.unit_mode { sys_flag::topic::UNIT_SUBSCRIPTION } else { 0 };
    let queues = group.retry_queues();
    Ok(TopicConfig { topic_sys_flag, ..TopicConfig::new(name, queues, queues, read_write) })
}

struct SentBackMessage<'a> {
    service: &'a SendBackService,
    header: &'a ConsumerSendMsgBackRequestHeader,
    original: &'a MessageView<'a>,
    is_dead: bool,
    /// Whether to wait for the flush, and up to a second for the slave.
    wait: bool,
}

impl SentBackMessage<'_> {
    async fn store(&self, target: &Topic, admission: DiskAdmissionClass) -> Result<(), BrokerError> {
        let (writer, original) = (&self.service.writer, self.original);
        let queue = original.queue_offset.checked_rem(u64::from(target.write_queues())).unwrap_or(0) as u32;
        let level = if self.is_dead { None } else { writer.delay_levels.clamp(self.requested_level()) };
        let properties = self.properties(target, queue, level).to_text();
        let (stored_topic, stored_queue) = writer.storage_queue(level, target.name(), queue);
        let message = MessageFields {
            reconsume_times: original.reconsume_times.saturating_add(1),
            ..writer.copy_fields(original, &properties, stored_topic, stored_queue)
        };
        let put =
            await_append(|done| writer.append_with_admission(admission, &message, self.wait, done)).await?;
        // After an error the consumer resends the message. So a missing slave is not an error: each attempt would store
        // another copy.
        if put.status == PutStatus::FlushDiskTimeout {
            return Err(StoreError::Unconfirmed.into());
        }
        self.record_stats();
        Ok(())
    }

    fn requested_level(&self) -> i32 {
        match self.header.delay_level {
            0 => FIRST_RETRY_LEVEL.saturating_add(self.original.reconsume_times),
            level => level,
        }
    }

    /// Sets the properties as RocketMQ's `AbstractSendMessageProcessor.consumerSendMsgBack` does: a dead letter keeps
    /// those of its last retry.
    fn properties(&self, target: &Topic, queue: u32, level: Option<u32>) -> Properties {
        let original = self.original;
        let mut properties = Properties::parse(&original.all_properties());
        for name in LIGHT_QUEUE_PROPERTIES {
            properties.remove(name);
        }
        if !properties.contains(names::RETRY_TOPIC) {
            properties.set(names::RETRY_TOPIC, original.topic);
        }
        let origin = match properties.get(names::ORIGIN_MESSAGE_ID) {
            Some(known) => known.to_owned(),
            None => original.offset_message_id().text(),
        };
        properties.set(names::ORIGIN_MESSAGE_ID, origin);
        if target.name() == SHARED_DLQ_TOPIC {
            properties.set(ORIGIN_GROUP, self.header.group.as_str());
        }
        properties.set(names::WAIT, "false");
        properties.set(names::DELAY, level.unwrap_or(0).to_string());
        if level.is_some() {
            properties.set(names::REAL_TOPIC, target.name());
            properties.set(names::REAL_QUEUE_ID, queue.to_string());
            // The delay now comes from the level, not from the time for which the message was first sent.
            for timer in [names::TIMER_DELIVER_MS, names::TIMER_DELAY_SEC, names::TIMER_DELAY_MS] {
                properties.remove(timer);
            }
        }
        properties
    }

    fn record_stats(&self) {
        let stats = &self.service.stats;
        let group = self.header.group.as_str();
        let origin = self.header.origin_topic.as_deref().unwrap_or(self.original.topic);
        stats.by_name.add(StatName::SendBackPutNums, &format!("{origin}@{group}"), 1);
        if self.is_dead {
            stats.count_dead_letter(self.original.topic, group);
        }
    }
}
