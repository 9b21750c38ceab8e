//! Validates and sends messages: for producers, and for consumers that copy a failed message to their retry topic.
//!
//! One timeout covers all attempts of a send. After a failure the route is refreshed, another broker is preferred, and
//! [`RetryPolicy`] decides whether to try again. So the application does not notice a failover that ends within the timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use protocol::body::MessageQueue;
use protocol::header::{SendMessageRequestHeader, SendMessageResponseHeader};
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::{
    RemotingCommand, RequestCode, ResponseCode, Text, properties, sys_flag, topic, trireme_fields,
};

use crate::client::{ClientInner, refusal_error};
use crate::config::ProducerConfig;
use crate::error::ClientError;
use crate::message::Message;
use crate::producer::{SendResult, SendStatus};
use crate::retry::{Failure, FaultyBrokers, RetryDecision, RetryPolicy};
use crate::unique_key::UniqueKeyGenerator;

/// The zlib bits of the compression type. Source: RocketMQ 5.3.3 `MessageSysFlag.COMPRESSION_ZLIB_TYPE`.
const COMPRESSION_ZLIB: i32 = 3 << 8;

#[derive(Debug, Clone, Copy)]
pub(crate) enum SendTarget<'a> {
    Any,
    Queue(&'a MessageQueue),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendKind {
    Message,
    Batch,
    /// The half message of a transaction.
    Half,
    Request,
    Reply,
}

/// A message, or a batch, ready for any queue.
#[derive(Debug)]
pub(crate) struct OutgoingMessage {
    topic: Text,
    /// The template topic from which a broker auto-creates `topic`.
    default_topic: Text,
    properties: Text,
    body: Bytes,
    flag: i32,
    sys_flag: i32,
    born_timestamp: i64,
    message_ids: Vec<String>,
    kind: SendKind,
    /// Whether this producer generated all the ids, so that no other send has them.
    has_new_ids: bool,
    /// The retry count and its limit, for a message that a consumer sends to its retry topic.
    reconsume_times: Option<i32>,
    max_reconsume_times: Option<i32>,
}

impl OutgoingMessage {
    pub(crate) fn with_kind(mut self, kind: SendKind) -> Self {
        if kind == SendKind::Half {
            self.sys_flag |= sys_flag::TRANSACTION_PREPARED;
        }
        Self { kind, ..self }
    }

    pub(crate) fn with_default_topic(self, default_topic: &str) -> Self {
        Self { default_topic: default_topic.into(), ..self }
    }

    /// The id of the only message, or of the first.
    pub(crate) fn message_id(&self) -> &str {
        &self.message_ids[0]
    }
}

/// The broker names at which the attempts of one send have failed.
#[derive(Debug, Default)]
pub(crate) struct SendFailures {
    last: Option<String>,
    /// The broker names at which authentication or authorization failed. They are not retried.
    denied: Vec<String>,
}

impl SendFailures {
    fn add(&mut self, broker: String, error: &ClientError) {
        if error.is_denial() {
            self.denied.push(broker.clone());
        }
        self.last = Some(broker);
    }
}

/// Selects queues, and sends messages with retries.
#[derive(Debug)]
pub(crate) struct MessageSender {
    pub(crate) client: Arc<ClientInner>,
    pub(crate) config: ProducerConfig,
    keys: UniqueKeyGenerator,
    round_robin: AtomicUsize,
    faulty_brokers: Mutex<FaultyBrokers>,
}

impl MessageSender {
    pub(crate) fn new(client: Arc<ClientInner>, config: ProducerConfig) -> Self {
        let keys = UniqueKeyGenerator::new(client.ip, &client.runtime);
        Self { client, config, keys, round_robin: AtomicUsize::new(0), faulty_brokers: Mutex::default() }
    }

    pub(crate) async fn send_to_retry_topic(
        &self,
        message: Message,
        reconsume_times: i32,
        max_reconsume_times: Option<i32>,
    ) -> Result<SendResult, ClientError> {
        let outgoing = self.prepare(message)?;
        let outgoing =
            OutgoingMessage { reconsume_times: Some(reconsume_times), max_reconsume_times, ..outgoing };
        self.send_with_retries(&outgoing, SendTarget::Any).await
    }

    pub(crate) fn prepare(&self, mut message: Message) -> Result<OutgoingMessage, ClientError> {
        self.check(&message.topic, message.body.len())?;
        message.check_properties()?;
        let has_new_ids = !message.properties.contains(properties::UNIQ_KEY);
        let message_id = self.assign_id(&mut message);
        let (body, sys_flag) = self.compress(message.body);
        Ok(OutgoingMessage {
            topic: message.topic.into(),
            default_topic: Text::from_static(topic::AUTO_CREATE_TEMPLATE),
            properties: message.properties.to_text().into(),
            body,
            flag: message.flag,
            sys_flag,
            born_timestamp: self.client.runtime.unix_ms(),
            message_ids: vec![message_id],
            kind: SendKind::Message,
            has_new_ids,
            reconsume_times: None,
            max_reconsume_times: None,
        })
    }

    pub(crate) fn prepare_batch(&self, messages: Vec<Message>) -> Result<OutgoingMessage, ClientError> {
        let refuse = |reason| ClientError::Batch { reason };
        let Some(first) = messages.first() else { return Err(refuse("it is empty")) };
        let topic = first.topic.clone();
        if topic::is_retry(&topic) {
            return Err(refuse("retry topics do not accept batches"));
        }
        let has_new_ids = !messages.iter().any(|message| message.properties.contains(properties::UNIQ_KEY));
        let (mut body, mut message_ids) = (BytesMut::new(), Vec::with_capacity(messages.len()));
        for mut message in messages {
            if message.topic != topic {
                return Err(refuse("its messages have different topics"));
            }
            if message.is_delayed() {
                return Err(refuse("delayed messages cannot be batched"));
            }
            message.check_properties()?;
            message_ids.push(self.assign_id(&mut message));
            let text = message.properties.to_text();
            let entry = BatchMessage { flag: message.flag, body: &message.body, properties: &text };
            encode_batch_message(&entry, &mut body)?;
        }
        self.check(&topic, body.len())?;
        Ok(OutgoingMessage {
            topic: topic.into(),
            default_topic: Text::from_static(topic::AUTO_CREATE_TEMPLATE),
            properties: Text::new(),
            body: body.freeze(),
            flag: 0,
            sys_flag: 0,
            born_timestamp: self.client.runtime.unix_ms(),
            message_ids,
            kind: SendKind::Batch,
            has_new_ids,
            reconsume_times: None,
            max_reconsume_times: None,
        })
    }

    pub(crate) fn new_id(&self) -> String {
        self.keys.generate()
    }

    fn check(&self, topic: &str, len: usize) -> Result<(), ClientError> {
        topic::validate(topic)?;
        let max = self.config.message_bytes_max;
        if len > max { Err(ClientError::MessageSize { len, max }) } else { Ok(()) }
    }

    fn assign_id(&self, message: &mut Message) -> String {
        if let Some(existing) = message.properties.get(properties::UNIQ_KEY) {
            return existing.to_owned();
        }
        let id = self.keys.generate();
        message.properties.set(properties::UNIQ_KEY, id.clone());
        id
    }

    fn compress(&self, body: Bytes) -> (Bytes, i32) {
        if body.len() < self.config.compress_bytes_min {
            return (body, 0);
        }
        let compressed = protocol::message::compress(&body);
        if compressed.len() < body.len() {
            (compressed.into(), sys_flag::COMPRESSED | COMPRESSION_ZLIB)
        } else {
            (body, 0)
        }
    }

    pub(crate) async fn send_with_retries(
        &self,
        outgoing: &OutgoingMessage,
        target: SendTarget<'_>,
    ) -> Result<SendResult, ClientError> {
        let runtime = &self.client.runtime;
        let started = runtime.now();
        let policy =
            RetryPolicy { budget: self.config.send_timeout, unknown_retries_max: self.config.retries };
        let (mut attempts, mut unknowns, mut failures) = (0, 0, SendFailures::default());
        let mut choice = self.queue_for(outgoing, target, &failures).await;
        loop {
            let remaining = policy.budget.saturating_sub(runtime.now() - started);
            let (broker, outcome) = self.attempt(outgoing, choice, attempts > 0, remaining).await;
            let error = match outcome {
                Ok(result) => return Ok(result),
                Err(error) => error,
            };
            attempts += 1;
            let failure = match target {
                // Try another broker name: its permissions may differ, and it stays writable while this one is being drained.
                SendTarget::Any if error.is_denial() && broker.is_some() => Failure::NotDone,
                _ => Failure::of(&error),
            };
            // `Unknown` failures may have stored the message; `NotDone` ones have not.
            unknowns += u32::from(failure == Failure::Unknown);
            if let Some(broker) = broker.filter(|_| failure != Failure::Final) {
                self.faulty_brokers.lock().record_failure(&broker, runtime.now());
                failures.add(broker, &error);
            }
            let final_error = |error| match attempts {
                1 => error,
                _ => ClientError::BudgetSpent { budget: policy.budget, attempts, last: Arc::new(error) },
            };
            let RetryDecision::Retry(pause) =
                policy.decide(failure, attempts, unknowns, runtime.now() - started)
            else {
                return Err(final_error(error));
            };
            tracing::debug!(topic = %outgoing.topic, attempts, %error, "retrying a send");
            let remaining = policy.budget.saturating_sub(runtime.now() - started);
            self.client.routes.pause_and_refresh(&outgoing.topic, pause, remaining).await;
            choice = self.queue_for(outgoing, target, &failures).await;
            // A broker name that denied the send is selected again only if no other is left.
            if choice.as_ref().is_ok_and(|queue| failures.denied.contains(&queue.broker_name)) {
                return Err(final_error(error));
            }
        }
    }

    async fn queue_for(
        &self,
        outgoing: &OutgoingMessage,
        target: SendTarget<'_>,
        failures: &SendFailures,
    ) -> Result<MessageQueue, ClientError> {
        match target {
            SendTarget::Queue(queue) => Ok(queue.clone()),
            SendTarget::Any => self.select_queue(outgoing, failures).await,
        }
    }

    /// Makes one attempt. Also returns the broker, if one was chosen.
    async fn attempt(
        &self,
        outgoing: &OutgoingMessage,
        choice: Result<MessageQueue, ClientError>,
        is_retry: bool,
        remaining: Duration,
    ) -> (Option<String>, Result<SendResult, ClientError>) {
        let queue = match choice {
            Ok(queue) => queue,
            Err(error) => return (None, Err(error)),
        };
        let broker = queue.broker_name.clone();
        let outcome = self.send_once(outgoing, queue, is_retry, remaining).await;
        if outcome.is_ok() {
            self.faulty_brokers.lock().record_success(&broker);
        }
        (Some(broker), outcome)
    }

    async fn send_once(
        &self,
        outgoing: &OutgoingMessage,
        queue: MessageQueue,
        is_retry: bool,
        remaining: Duration,
    ) -> Result<SendResult, ClientError> {
        let address = self.client.master_address(&queue.broker_name, &queue.topic).await?;
        if outgoing.kind == SendKind::Request {
            // The broker pushes a reply only to a producer that it knows.
            self.client.heartbeat.register_producers(&address).await;
        }
        let mut request = self.build_request(outgoing, &queue);
        // These ids are unique to this send, so the broker may treat a stored message with them as its duplicate.
        if is_retry && outgoing.has_new_ids {
            request.ext_fields.insert(trireme_fields::ID_PER_SEND, "1");
        }
        let response = self.client.remoting.call(&address, request, remaining).await?;
        self.client.routes.mark_stale_if_forwarded(&response);
        let status = match response.response_code() {
            Some(ResponseCode::Success) => SendStatus::Ok,
            Some(ResponseCode::FlushDiskTimeout) => SendStatus::FlushDiskTimeout,
            Some(ResponseCode::FlushSlaveTimeout) => SendStatus::FlushSlaveTimeout,
            Some(ResponseCode::SlaveNotAvailable) => SendStatus::SlaveNotAvailable,
            _ => return Err(refusal_error(&address, response)),
        };
        let header: SendMessageResponseHeader =
            response.header().map_err(|source| ClientError::Header { peer: address, source })?;
        Ok(SendResult {
            status,
            message_ids: outgoing.message_ids.clone(),
            offset_message_ids: header.msg_id.split(',').map(str::to_owned).collect(),
            queue: MessageQueue { queue_id: header.queue_id, ..queue },
            queue_offset: u64::try_from(header.queue_offset).unwrap_or_default(),
            transaction_id: header.transaction_id.map(String::from),
            recall_handle: header.recall_handle.map(String::from),
        })
    }

    /// The next queue in round-robin order, preferring brokers that have not just failed.
    pub(crate) async fn select_queue(
        &self,
        outgoing: &OutgoingMessage,
        failures: &SendFailures,
    ) -> Result<MessageQueue, ClientError> {
        let queues_max = self.config.default_topic_queue_nums;
        let route = self.client.routes.route_to_send(&outgoing.topic, queues_max).await?;
        let queues = &route.writable;
        if queues.is_empty() {
            return Err(ClientError::NoQueue { topic: outgoing.topic.to_string(), what: "writable" });
        }
        let round_robin = self.round_robin.fetch_add(1, Ordering::Relaxed);
        let candidates =
            || (0..queues.len()).map(|step| &queues[(round_robin % queues.len() + step) % queues.len()]);
        let now = self.client.runtime.now();
        let faulty_brokers = self.faulty_brokers.lock();
        let is_allowed = |queue: &&MessageQueue| !failures.denied.contains(&queue.broker_name);
        let is_other =
            |queue: &&MessageQueue| is_allowed(queue) && failures.last.as_ref() != Some(&queue.broker_name);
        // Relax the preferences step by step: not avoided, not the last to fail, not denied, and then any.
        let queue = candidates()
            .find(|queue| is_other(queue) && !faulty_brokers.is_avoided(&queue.broker_name, now))
            .or_else(|| candidates().find(is_other))
            .or_else(|| candidates().find(is_allowed))
            .or_else(|| candidates().next());
        Ok(queue.expect("the route has queues").clone())
    }

    pub(crate) fn build_request(&self, outgoing: &OutgoingMessage, queue: &MessageQueue) -> RemotingCommand {
        let header = SendMessageRequestHeader {
            producer_group: self.config.group.as_str().into(),
            topic: outgoing.topic.clone(),
            default_topic: outgoing.default_topic.clone(),
            default_topic_queue_nums: self.config.default_topic_queue_nums,
            queue_id: queue.queue_id,
            sys_flag: outgoing.sys_flag,
            born_timestamp: outgoing.born_timestamp,
            flag: outgoing.flag,
            properties: Some(outgoing.properties.clone()),
            reconsume_times: Some(outgoing.reconsume_times.unwrap_or_default()),
            unit_mode: Some(false),
            max_reconsume_times: outgoing.max_reconsume_times,
            batch: Some(outgoing.kind == SendKind::Batch),
            broker_name: Some(queue.broker_name.as_str().into()),
        };
        let code = match outgoing.kind {
            SendKind::Batch => RequestCode::SendBatchMessage,
            SendKind::Reply => RequestCode::SendReplyMessageV2,
            SendKind::Message | SendKind::Half | SendKind::Request => RequestCode::SendMessageV2,
        };
        // `lo=false`: for a static topic, this client addresses physical queues, not logical ones.
        RemotingCommand::request_with(code, &header).with_ext("lo", "false").with_body(outgoing.body.clone())
    }
}
