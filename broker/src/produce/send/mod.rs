//! Accepts messages from producers, of any protocol.
//!
//! Invariant: everything is validated before anything is stored. A message is rejected at once, or its outcome comes
//! from the log. Nothing here waits: the caller creates a missing topic and retries.

mod check;
pub(super) mod half_message;
mod light_queues;
pub(super) mod retry_merge;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Instant;

use bytes::BytesMut;
use protocol::body::{TopicConfig, TopicFilterType};
use protocol::header::SendMessageView;
use protocol::message::{MessageFields, MessageView, batch_messages, batch_with_utf8_properties};
use protocol::{RecallHandle, perm, properties, sys_flag, topic};
use runtime::Runtime;
use smallvec::SmallVec;
use store::{ConsumeQueue, DiskAdmissionClass, PutResult, PutStatus};

use super::dedup_window::DedupWindow;
use super::delivery_time;
use super::light_queues::LightQueueNames;
use super::producer_origin::ClientHash;
use super::send_properties::SendProperties;
use super::send_retries::{KeyHash, SendRetryTracker};
use super::writer::{DelayedDestination, MessageWriter, added_properties, append_common_properties};
use crate::clients::locks::OrderLocks;
use crate::config::queue_mapping::{QueueMapping, sends_to_logical_queue};
use crate::config::{Config, LiveConfig};
use crate::error::BrokerError;
use crate::log::{LogError, MessageAppend, OnAppended, on_appended_with_late_outcome};
use crate::metadata::consumer_group::GroupTable;
use crate::metadata::topic::{RegistrationBarrier, Topic, TopicTable};
use crate::request::{RECORD_BYTES_MAX, Request};
use crate::stats::{MessageType, PutSample, Stats};
use check::SendDestination;
use half_message::{begins_transaction, is_from_other_group};
use retry_merge::OpenTransactions;

/// The most messages of one batch: each costs a record of its own.
const BATCH_MESSAGES_MAX: usize = 16_384;

#[derive(Debug)]
pub(crate) struct SendService {
    pub(crate) writer: Arc<MessageWriter>,
    pub(crate) topics: Arc<TopicTable>,
    /// The state of the registration with the name servers.
    pub(crate) registration: Arc<RegistrationBarrier>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) locks: Arc<OrderLocks>,
    /// The clock by which `locks` expire.
    pub(crate) queue_lock_runtime: Runtime,
    pub(crate) stats: Arc<Stats>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) retries: Arc<SendRetryTracker>,
    pub(crate) dedup_window: Arc<DedupWindow>,
    pub(crate) transactions: Arc<dyn OpenTransactions>,
    /// Distributes messages without a queue over the queues.
    pub(crate) next_queue: AtomicU32,
}

/// A message, or a batch of them, as a producer sent it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IncomingMessage<'a> {
    pub(crate) header: &'a SendMessageView<'a>,
    /// The header's properties, already scanned.
    pub(crate) properties: SendProperties<'a>,
    pub(crate) body: &'a [u8],
    pub(crate) is_batch: bool,
    pub(crate) born_host: SocketAddr,
    /// The sender of a half message, if it is known.
    pub(crate) client: Option<ClientHash>,
    /// The most attempts of a retried message; `None` for the limit of its consumer group.
    pub(crate) retries_max: Option<i32>,
    pub(crate) received_at: Instant,
    /// The request that carried the message, if any.
    pub(crate) request: Option<&'a Request>,
}

/// Why nothing was stored.
#[derive(Debug)]
pub(crate) enum PrepareError {
    Refused(BrokerError),
    /// This topic has to be created first.
    NeedsTopic(TopicConfig),
}

impl PrepareError {
    /// The error for a caller that does not create topics.
    pub(super) fn into_error(self, topic: &str) -> BrokerError {
        match self {
            Self::Refused(error) => error,
            Self::NeedsTopic(_) => BrokerError::TopicUnknown { topic: topic.to_owned() },
        }
    }
}

impl From<BrokerError> for PrepareError {
    fn from(error: BrokerError) -> Self {
        Self::Refused(error)
    }
}

/// Messages that passed all checks, as records for the log.
pub(crate) struct PreparedSend {
    encoded: EncodedSend,
    consume_queue: Arc<ConsumeQueue>,
    message_type: MessageType,
    received_at: Instant,
    is_oneway: bool,
    /// Whether a retry gets the first attempt's result. Cached because all network threads contend for the configuration.
    is_mergeable: bool,
}

impl PreparedSend {
    /// The hash of the unique key; `None` if the producer gave the message none.
    pub(super) fn key(&self) -> Option<KeyHash> {
        self.encoded.key
    }

    /// The records, without their log positions.
    pub(super) fn records(&self) -> &[u8] {
        &self.encoded.records
    }

    /// The topic that the producer sent to.
    pub(super) fn topic(&self) -> &Arc<Topic> {
        &self.encoded.topic
    }

    /// Whether the topic's dedup window applies now. A half message is deduplicated at its commit.
    pub(super) fn is_deduplicated(&self) -> bool {
        self.topic().dedup_window_ms().is_some()
            && self.encoded.pending_topic != Some(topic::TRANSACTION_HALF)
    }

    /// Each message's unique key; `None` if it is exempt from the dedup window.
    pub(super) fn unique_keys(&self) -> SmallVec<Option<&str>, 1> {
        debug_assert!(self.encoded.dedup_exempt.is_sorted(), "the exempt indexes are in batch order");
        let has_key = |index: usize| self.encoded.dedup_exempt.binary_search(&index).is_err();
        let messages = MessageView::iter(self.records()).flatten().enumerate();
        messages
            .map(|(index, entry)| entry.property(properties::UNIQ_KEY).filter(|_| has_key(index)))
            .collect()
    }

    pub(super) fn retain(&mut self, mut should_retain: impl FnMut(usize) -> bool) {
        let mut retained = BytesMut::with_capacity(self.records().len());
        for (index, message) in MessageView::iter(self.records()).flatten().enumerate() {
            if should_retain(index) {
                retained.extend_from_slice(message.bytes);
            }
        }
        self.encoded.records = retained;
    }
}

/// A message that the log has accepted.
#[derive(Debug)]
pub(crate) struct SentMessage {
    /// The queue in the response, even if an internal topic stores the message for now.
    pub(crate) queue: u32,
    pub(crate) put: PutResult,
    /// The topic and due time of a timer message, which can be recalled.
    pub(crate) timer: Option<(Arc<Topic>, i64)>,
}

impl SentMessage {
    pub(super) fn is_ok_without_timer(&self) -> bool {
        self.put.status == PutStatus::Ok && self.timer.is_none()
    }
}

impl<'a> IncomingMessage<'a> {
    /// A message that this client has just sent. The header names its topic and queue, and the body is a batch if the header says
    /// so.
    pub(crate) fn new(
        header: &'a SendMessageView<'a>,
        body: &'a [u8],
        client: SocketAddr,
        received_at: Instant,
    ) -> Self {
        Self {
            header,
            properties: SendProperties::scan(header.properties.unwrap_or_default()),
            body,
            is_batch: header.is_batch(),
            born_host: client,
            client: None,
            retries_max: header.max_reconsume_times,
            received_at,
            request: None,
        }
    }

    /// The queue mapping, if the topic is static and the producer uses logical queue ids.
    pub(super) fn mapping<'t>(&self, topic: &'t Topic) -> Option<&'t Arc<QueueMapping>> {
        topic
            .mapping()
            .filter(|_| self.request.is_some_and(|request| sends_to_logical_queue(&request.command)))
    }
}

impl SendService {
    pub(crate) fn prepare(
        &self,
        config: &Config,
        message: &IncomingMessage<'_>,
    ) -> Result<PreparedSend, PrepareError> {
        let encoded = self.encode(config, message)?;
        let bytes = encoded.records.len();
        if !message.is_batch && bytes > RECORD_BYTES_MAX {
            return Err(BrokerError::RecordTooLong { bytes, max: RECORD_BYTES_MAX }.into());
        }
        let stored_topic = encoded.pending_topic.unwrap_or_else(|| encoded.topic.name());
        let consume_queue =
            self.writer.store.queue(stored_topic, encoded.stored_queue).map_err(BrokerError::from)?;
        let message_type = message.properties.message_type();
        let is_mergeable = config.broker.merge_repeated_sends;
        let is_oneway = message.request.is_none_or(|request| request.command.is_oneway());
        Ok(PreparedSend {
            encoded,
            consume_queue,
            message_type,
            received_at: message.received_at,
            is_oneway,
            is_mergeable,
        })
    }

    /// Passes messages to the log. `done` gets their outcome on a thread of the log, so it must not block. After a timeout
    /// ([`LogError::Unknown`]), `done` may return a callback for the late outcome.
    pub(crate) fn put(
        self: &Arc<Self>,
        prepared: PreparedSend,
        done: impl FnOnce(&Arc<Self>, Result<SentMessage, LogError>) -> Option<OnAppended> + Send + 'static,
    ) {
        let PreparedSend { encoded, consume_queue, message_type, received_at, is_oneway, .. } = prepared;
        let EncodedSend { topic, queue, due_ms, records, source_retry_topic, .. } = encoded;
        // Orderly consumers return a failed message with a send, and so do the others when their send-back has failed.
        let is_sent_back = source_retry_topic.is_some() || topic::is_retry(topic.name());
        let admission = if is_sent_back { DiskAdmissionClass::Delivery } else { DiskAdmissionClass::Send };
        let has_waiting_producer = !is_oneway && !is_sent_back;
        let (sender, bytes) = (Arc::clone(self), records.len() as u64);
        let done = on_appended_with_late_outcome(move |outcome| {
            let outcome = outcome.map(|put| {
                let messages = put.physical_offsets.len() as u64;
                let took = sender.writer.runtime.now().saturating_duration_since(received_at);
                let sample = PutSample { queue, message_type, messages, bytes, took };
                sender.stats.count_put(&topic.counters, topic.name(), topic.queues(), sample);
                if let Some(retry_topic) = &source_retry_topic {
                    let (topic, prefix) = (retry_topic.name(), topic::RETRY_PREFIX);
                    sender.stats.count_dead_letter(topic, topic.strip_prefix(prefix).unwrap_or(topic));
                }
                SentMessage { queue, put, timer: due_ms.map(|due_ms| (topic, due_ms)) }
            });
            done(&sender, outcome)
        });
        // Ignore WAIT=false: Spring's older starters set it on every message by mistake.
        self.writer.append(MessageAppend {
            queue: consume_queue,
            records,
            wait: true,
            has_waiting_producer,
            admission,
            done,
        });
    }

    fn encode(&self, config: &Config, message: &IncomingMessage<'_>) -> Result<EncodedSend, PrepareError> {
        let (topic, queue) = self.check(config, message)?;
        if message.is_batch {
            return Ok(self.encode_batch(config, message, topic, queue)?);
        }
        if begins_transaction(message) {
            return Ok(self.encode_half(config, message, topic, queue)?);
        }
        match self.destination(message, &topic)? {
            SendDestination::AsSent => {
                Ok(self.encode_one(config, message, topic, queue, message.properties)?)
            }
            SendDestination::DeadLetters(name) => {
                let Some(dead_letter_topic) = self.topics.get(&name) else {
                    return Err(PrepareError::NeedsTopic(TopicConfig::new(
                        name,
                        1,
                        1,
                        perm::READ | perm::WRITE,
                    )));
                };
                let text = message.header.properties.unwrap_or_default();
                let mut text = properties::without(text, &[properties::DELAY]);
                // Source: RocketMQ `SendMessageProcessor.handleRetryAndDLQ`.
                properties::append(&mut text, properties::DELAY, "-1");
                let encoded =
                    self.encode_one(config, message, dead_letter_topic, 0, SendProperties::scan(&text))?;
                Ok(EncodedSend { source_retry_topic: Some(topic), ..encoded })
            }
        }
    }

    fn encode_one(
        &self,
        config: &Config,
        message: &IncomingMessage<'_>,
        topic: Arc<Topic>,
        queue: u32,
        mut scanned: SendProperties<'_>,
    ) -> Result<EncodedSend, BrokerError> {
        let light = self.light_queues(config, &topic, message.request, &mut scanned)?;
        let scanned = &scanned;
        let level = self.writer.delay_levels.clamp(scanned.delay_level);
        let clock = || (self.writer.runtime.unix_ms(), self.writer.clock_advance.ms());
        let due_ms = delivery_time::due_ms(scanned, &config.store, clock)?;
        let is_delayed = level.is_some() || due_ms.is_some();
        let delayed = is_delayed.then(|| DelayedDestination { topic: topic.name(), queue, due_ms });
        let mut more = added_properties(&self.writer, config, scanned, delayed);
        if let Some(light) = light {
            self.check_light_quota(config, light.iter())?;
            if is_delayed { light.prepend_to(&mut more) } else { light.append_to(&mut more) }
        }
        let rewritten = scanned.rewritten(level);
        let (stored_topic, stored_queue) = match due_ms {
            Some(_) => (topic::TIMER, 0),
            None => self.writer.storage_queue(level, topic.name(), queue),
        };
        let fields = MessageFields {
            properties: rewritten.as_deref().unwrap_or_else(|| scanned.text()),
            broker_properties: &more,
            ..self.fields(message, &topic, stored_topic, stored_queue, message.body)
        };
        let records = self.writer.build_records(&[fields])?;
        let pending_topic = due_ms.map(|_| topic::TIMER).or_else(|| level.map(|_| topic::SCHEDULE));
        let key = scanned.unique_key.map(KeyHash::new);
        let dedup_exempt = if is_dedup_exempt(&topic, scanned) { vec![0] } else { Vec::new() };
        Ok(EncodedSend {
            topic,
            queue,
            pending_topic,
            stored_queue,
            due_ms,
            records,
            source_retry_topic: None,
            key,
            dedup_exempt,
        })
    }

    /// Encodes each message of a batch as its own record, in one append.
    fn encode_batch(
        &self,
        config: &Config,
        message: &IncomingMessage<'_>,
        topic: Arc<Topic>,
        queue: u32,
    ) -> Result<EncodedSend, BrokerError> {
        if topic::is_retry(topic.name()) {
            return Err(BrokerError::BatchIllegal { what: "messages for a retry topic" });
        }
        let utf8_batch;
        let messages: Vec<_> = match batch_messages(message.body).collect() {
            // RocketMQ stores such bytes as they are. A replica of an earlier release could not read that record.
            Err(protocol::MessageError::Text { .. }) => {
                utf8_batch = batch_with_utf8_properties(message.body)?;
                batch_messages(&utf8_batch).collect::<Result<_, _>>()?
            }
            read => read?,
        };
        if messages.is_empty() || messages.len() > BATCH_MESSAGES_MAX {
            return Err(BrokerError::BatchIllegal { what: "zero or more than 16384 messages" });
        }
        let (mut key, mut dedup_exempt, mut light) = (None, Vec::new(), Vec::new());
        let mut added = Vec::with_capacity(messages.len());
        // Most messages get only these properties, and share them.
        let mut common = String::new();
        append_common_properties(&self.writer, config, &mut common);
        for entry in &messages {
            let mut scanned = SendProperties::scan(entry.properties);
            if scanned.is_transaction && !is_from_other_group(&scanned, message.header.producer_group) {
                return Err(BrokerError::BatchIllegal { what: "transactional messages" });
            }
            if scanned.delay_level > 0 || scanned.delivery_time.is_some() {
                return Err(BrokerError::BatchIllegal { what: "delayed messages" });
            }
            if added.is_empty() {
                key = scanned.unique_key.map(KeyHash::new);
            }
            if is_dedup_exempt(&topic, &scanned) {
                dedup_exempt.push(added.len());
            }
            let mut more = match scanned.unique_key {
                Some(_) => Cow::Borrowed(common.as_str()),
                None => Cow::Owned(added_properties(&self.writer, config, &scanned, None)),
            };
            if let Some(queues) = self.light_queues(config, &topic, message.request, &mut scanned)? {
                queues.append_to(more.to_mut());
                light.push(queues);
            }
            added.push((scanned.rewritten(None), more));
        }
        if !light.is_empty() {
            self.check_light_quota(config, light.iter().flat_map(LightQueueNames::iter))?;
        }
        let batch_fields = self.fields(message, &topic, topic.name(), queue, &[]);
        let fields = messages.iter().zip(&added).map(|(entry, (rewritten, more))| MessageFields {
            flag: entry.flag,
            body: entry.body,
            properties: rewritten.as_deref().unwrap_or(entry.properties),
            broker_properties: more,
            ..batch_fields
        });
        let records = self.writer.build_records(&fields.collect::<Vec<_>>())?;
        Ok(EncodedSend {
            topic,
            queue,
            pending_topic: None,
            stored_queue: queue,
            due_ms: None,
            records,
            source_retry_topic: None,
            key,
            dedup_exempt,
        })
    }

    pub(super) fn fields<'f>(
        &self,
        message: &IncomingMessage<'_>,
        topic: &Topic,
        stored_topic: &'f str,
        queue: u32,
        body: &'f [u8],
    ) -> MessageFields<'f> {
        let header = message.header;
        let multi_tags = match topic.config.topic_filter_type {
            TopicFilterType::MultiTag => sys_flag::MULTI_TAGS,
            TopicFilterType::SingleTag => 0,
        };
        MessageFields {
            flag: header.flag,
            sys_flag: sys_flag::with_transaction(header.sys_flag, sys_flag::TRANSACTION_NOT) | multi_tags,
            born_timestamp: header.born_timestamp,
            reconsume_times: header.reconsume_times.unwrap_or(0),
            ..self.writer.fields(stored_topic, queue, body, message.born_host)
        }
    }

    /// The handle with which a producer recalls a timer message; `None` for any other message.
    pub(crate) fn recall_handle(&self, sent: &SentMessage, unique_key: &str) -> Option<String> {
        let (topic, due_ms) = sent.timer.as_ref()?;
        let handle = RecallHandle {
            topic: topic.name().to_owned(),
            broker_name: self.writer.identity.broker.to_string(),
            deliver_ms: *due_ms,
            unique_key: unique_key.to_owned(),
        };
        Some(handle.encode())
    }
}

/// Whether the message is exempt from its topic's dedup window: the broker generates its key, or it deletes a timer,
/// whose key it may carry.
fn is_dedup_exempt(topic: &Topic, sent: &SendProperties<'_>) -> bool {
    topic.dedup_window_ms().is_some() && (sent.unique_key.is_none_or(str::is_empty) || sent.deletes_timer)
}

/// Records that are ready for the log.
struct EncodedSend {
    /// The destination topic, whose counters include the messages.
    pub(super) topic: Arc<Topic>,
    /// The destination queue.
    pub(super) queue: u32,
    /// The internal topic that stores the records until they are due or committed, if any.
    pending_topic: Option<&'static str>,
    /// The queue that stores the records now.
    stored_queue: u32,
    /// The delivery time that the message waits for.
    pub(super) due_ms: Option<i64>,
    records: BytesMut,
    /// The retry topic of a message that goes to the dead letter queue instead.
    source_retry_topic: Option<Arc<Topic>>,
    /// The hash of the unique key; for a batch, that of its first message.
    pub(super) key: Option<KeyHash>,
    /// The indexes of the messages exempt from the dedup window.
    dedup_exempt: Vec<usize>,
}
