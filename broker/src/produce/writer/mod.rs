//! Puts messages into the log, for all parts of the broker.
//!
//! Records are built in one buffer per thread, so that the body is copied once and nothing is allocated per message.

pub(super) mod light_deletion;
pub(super) mod purges;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

use bytes::BytesMut;
use protocol::message::{
    CHECKSUM_BYTES, ENTRY_HEADER_BYTES, FILLER_BYTES_MIN, MessageFields, MessageView, encode_record,
    encode_with_checksum, record_len,
};
use protocol::message_id::UniqueKey;
use protocol::{MessageError, light_queue, properties, topic};
use runtime::Runtime;
use store::{DiskAdmissionClass, MessageStore};

use super::delivery_time::timer_out_ms;
use super::light_queues::{LIGHT_QUEUE_PROPERTIES, LightQueueNames, accepted_light_queues};
use super::send_properties::SendProperties;
use super::space_reserve::SpaceReserve;
use crate::config::{Config, DelayLevels, Identity};
use crate::error::BrokerError;
use crate::feature::clock_advance::ClockAdvance;
use crate::log::{BrokerLog, LogError, MessageAppend, OnAppended};
use crate::metadata::topic::TopicTable;
use crate::request::{RECORD_BYTES_MAX, signed_id};
use purges::PurgeIndex;

/// The size of a buffer. Many messages share one allocation, and a message that waits for its flush pins no more than this.
const BUFFER_BYTES: usize = 64 << 10;

thread_local! {
    static BUFFER: RefCell<BytesMut> = RefCell::new(BytesMut::new());
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct DelayedDestination<'a> {
    pub(crate) topic: &'a str,
    pub(crate) queue: u32,
    /// When it is due; `None` for a message with a delay level.
    pub(crate) due_ms: Option<i64>,
}

/// The real topic and queue of a pending message in an internal topic.
pub(crate) fn real_topic_and_queue<'a>(message: &MessageView<'a>) -> Result<(&'a str, u32), BrokerError> {
    let queue = message.property(properties::REAL_QUEUE_ID).and_then(|queue| queue.parse().ok());
    match (message.property(properties::REAL_TOPIC), queue) {
        (Some(topic), Some(queue)) => Ok((topic, queue)),
        _ => {
            let (name, value, allowed) = (properties::REAL_TOPIC, String::new(), "the message's own topic");
            Err(BrokerError::Parameter { name, value, allowed })
        }
    }
}

#[derive(Debug)]
pub(crate) struct MessageWriter {
    pub(crate) store: Arc<MessageStore>,
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) identity: Identity,
    pub(crate) delay_levels: DelayLevels,
    pub(crate) runtime: Runtime,
    /// How far a test has set the wall clock of `runtime` ahead.
    pub(crate) clock_advance: ClockAdvance,
    /// The counter for broker-generated unique keys.
    pub(crate) unique_keys: AtomicU16,
    pub(crate) space_reserve: SpaceReserve,
    pub(crate) purges: Arc<PurgeIndex>,
}

impl MessageWriter {
    /// The store's address, which messages carry.
    pub(crate) fn store_host(&self) -> SocketAddr {
        self.log.replica().map_or(self.identity.address, |replica| replica.address())
    }

    /// The queue that stores a message: its own, or that of its level while it is delayed.
    pub(crate) fn storage_queue<'a>(&self, level: Option<u32>, topic: &'a str, queue: u32) -> (&'a str, u32) {
        level.map_or((topic, queue), |level| (topic::SCHEDULE, DelayLevels::queue(level)))
    }

    /// Appends a message, without light queues. `done` receives the outcome, unless this returns an error. With `wait`, the
    /// outcome waits for the configured flush and slave.
    pub(crate) fn append_message(
        &self,
        message: &MessageFields<'_>,
        wait: bool,
        done: OnAppended,
    ) -> Result<(), BrokerError> {
        self.append_with_admission(DiskAdmissionClass::Send, message, wait, done)
    }

    /// Like [`Self::append_message`], with the class that says how full the disk may be.
    pub(crate) fn append_with_admission(
        &self,
        admission: DiskAdmissionClass,
        message: &MessageFields<'_>,
        wait: bool,
        done: OnAppended,
    ) -> Result<(), BrokerError> {
        // Strip light queue properties: a copy's original may be from a release that did not filter them.
        if light_queue::has_offset_placeholders(message.properties.as_bytes())
            && message.topic != light_queue::EXPIRY_TOPIC
        {
            let properties = &properties::without(message.properties, &light_queue::BROKER_PROPERTIES);
            return self.append_unchanged(admission, &MessageFields { properties, ..*message }, wait, done);
        }
        self.append_unchanged(admission, message, wait, done)
    }

    fn append_unchanged(
        &self,
        admission: DiskAdmissionClass,
        message: &MessageFields<'_>,
        wait: bool,
        done: OnAppended,
    ) -> Result<(), BrokerError> {
        let records = self.build_records(std::slice::from_ref(message))?;
        let queue = self.store.queue(message.topic, u32::try_from(message.queue_id).unwrap_or(0))?;
        self.append(MessageAppend { queue, records, wait, has_waiting_producer: false, admission, done });
        Ok(())
    }

    /// Builds the records of one append in this thread's buffer, and splits them off.
    pub(super) fn build_records(&self, messages: &[MessageFields<'_>]) -> Result<BytesMut, MessageError> {
        let bytes = messages.iter().map(record_len).sum::<Result<usize, _>>()?;
        let bytes_with_checksums = bytes + messages.len() * CHECKSUM_BYTES;
        let checksums_fit = self.is_within_limits(bytes_with_checksums);
        BUFFER.with_borrow_mut(|buffer| {
            // Get the space for all records first: a buffer that grows in the middle of a batch copies the earlier ones again.
            if !buffer.try_reclaim(bytes_with_checksums) {
                *buffer = BytesMut::with_capacity(bytes_with_checksums.max(BUFFER_BYTES));
            }
            let encode = if checksums_fit { encode_with_checksum } else { encode_record };
            let built = messages.iter().try_for_each(|message| encode(message, buffer).map(drop));
            let records = buffer.split();
            built.map(|()| records)
        })
    }

    /// Whether one append of this size is within all limits. Checksums that would exceed them are omitted.
    fn is_within_limits(&self, bytes: usize) -> bool {
        bytes <= RECORD_BYTES_MAX
            && (ENTRY_HEADER_BYTES + bytes + FILLER_BYTES_MIN) as u64 <= self.store.segment_bytes()
    }

    /// Appends records, unless they would use the space reserved for pending messages.
    pub(super) fn append(&self, append: MessageAppend) {
        match self.space_reserve.admit(&self.store, append.admission) {
            Some(admission) => self.log.append(MessageAppend { admission, ..append }),
            None => append.done.complete(Err(LogError::DiskFull)),
        }
    }

    /// The most bytes of due messages in one batch. A batch frees space only when all of it is stored, so it must leave the space
    /// that retention needs to move pending messages.
    pub(crate) fn due_batch_bytes_max(&self) -> usize {
        (self.store.segment_bytes() / 8) as usize
    }

    /// The queue to which a delayed or half message is delivered. Its topic may have shrunk meanwhile.
    ///
    /// Warns once about an unknown topic: a promoted slave may be missing the newest topics. Their messages are
    /// delivered once the topics are created.
    pub(crate) fn delivery_queue(&self, topics: &TopicTable, topic: &str, queue: u32) -> u32 {
        if let Some(known) = topics.get(topic) {
            return known.queue_after_shrinking(queue);
        }
        if self.store.max_offset(topic, queue) == 0 {
            tracing::warn!(
                topic,
                queue,
                "a delayed message has an unknown topic: create the topic, or delete the message with cleanUnusedTopic"
            );
        }
        queue
    }

    pub(crate) fn fields<'a>(
        &self,
        topic: &'a str,
        queue: u32,
        body: &'a [u8],
        born_host: SocketAddr,
    ) -> MessageFields<'a> {
        MessageFields::new(topic, signed_id(queue), body, born_host, self.store_host())
    }

    /// The fields of a copy of a stored message for another queue, with these properties.
    pub(crate) fn copy_fields<'a>(
        &self,
        original: &MessageView<'a>,
        properties: &'a str,
        topic: &'a str,
        queue: u32,
    ) -> MessageFields<'a> {
        MessageFields {
            properties,
            ..MessageFields::from_stored(original, topic, signed_id(queue), self.store_host())
        }
    }

    /// A unique key for a message whose producer set none.
    fn unique_key(&self) -> String {
        const MONTH_MS: i64 = 31 * 24 * 60 * 60 * 1000;
        let address = self.identity.address;
        let key = UniqueKey {
            ip: address.ip(),
            pid: std::process::id() as u16,
            loader_hash: u32::from(address.port()),
            month_millis: u32::try_from(self.runtime.unix_ms().rem_euclid(MONTH_MS)).unwrap_or(0),
            counter: self.unique_keys.fetch_add(1, Relaxed),
        };
        key.text()
    }

    /// Delivers a pending message to its real topic, and to the light queues that it was accepted for.
    pub(crate) fn append_delivered(
        &self,
        admission: DiskAdmissionClass,
        message: &MessageFields<'_>,
        wait: bool,
        done: OnAppended,
    ) -> Result<(), BrokerError> {
        // Only if the position is still a placeholder of dashes: an earlier release copied real ones into retries.
        let is_due = |_: &&str| {
            properties::get(message.properties, light_queue::POSITION_PROPERTY)
                .is_some_and(|at| at.starts_with('-'))
        };
        let Some(queues) = accepted_light_queues(message.properties).filter(is_due) else {
            return self.append_with_admission(admission, message, wait, done);
        };
        if let Err(error) = self.store.light().check_covers_whole_log() {
            // Report through `done`, so that the append is retried; returning an error would drop the message.
            done.complete(Err(error.into()));
            return Ok(());
        }
        // Earlier releases did not validate these properties.
        let is_valid = queues.split(',').all(|name| light_queue::validate(name).is_ok());
        let mut text = properties::without(message.properties, &LIGHT_QUEUE_PROPERTIES);
        text.push_str(message.broker_properties);
        if is_valid {
            LightQueueNames(queues.to_owned()).append_to(&mut text);
        } else {
            tracing::error!(
                topic = message.topic,
                queues,
                "delivering a message only to its topic: its light queues are invalid"
            );
        }
        self.append_unchanged(
            admission,
            &MessageFields { properties: &text, broker_properties: "", ..*message },
            wait,
            done,
        )
    }
}

/// The properties that the broker adds to a producer's message.
pub(crate) fn added_properties(
    writer: &MessageWriter,
    config: &Config,
    sent: &SendProperties<'_>,
    delayed: Option<DelayedDestination<'_>>,
) -> String {
    // The properties of a lite message fit without a second allocation.
    let mut added = String::with_capacity(320);
    if sent.unique_key.is_none() {
        properties::append(&mut added, properties::UNIQ_KEY, &writer.unique_key());
    }
    append_common_properties(writer, config, &mut added);
    if let Some(destination) = delayed {
        properties::append(&mut added, properties::REAL_TOPIC, destination.topic);
        properties::append(&mut added, properties::REAL_QUEUE_ID, &destination.queue.to_string());
        if let Some(due_ms) = destination.due_ms {
            properties::append(&mut added, properties::TIMER_OUT_MS, &timer_out_ms(due_ms).to_string());
        }
    }
    added
}

/// Appends the properties that the broker adds to every producer's message.
pub(super) fn append_common_properties(writer: &MessageWriter, config: &Config, added: &mut String) {
    properties::append(added, properties::MSG_REGION, &config.broker.region_id);
    properties::append(added, properties::TRACE_ON, if config.broker.trace_on { "true" } else { "false" });
    properties::append(added, properties::CLUSTER, &writer.identity.cluster);
}
