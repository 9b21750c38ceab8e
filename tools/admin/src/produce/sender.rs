//! Sends the messages of `produce` in batches, to all queues concurrently.
//!
//! Invariants: a queue has at most one request in flight, so retries keep the order. The first message, and any larger
//! than all accepted so far, is sent alone, because a broker may reject it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use anyhow::Context;
use futures_util::stream::{self, StreamExt};
use protocol::body::MessageQueue;
use protocol::header::SendMessageRequestHeader;
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::{BytesMut, RemotingCommand, RequestCode, ResponseCode, properties, topic, trireme_fields};

use super::input::OutgoingMessage;
use super::progress::SendProgress;
use super::queue_selector::{QueueSelector, QueueTarget};
use crate::error::AdminError;
use crate::text::now_millis;
use crate::topic_brokers::{NEW_TOPIC_QUEUES, RetryTimer, TopicBrokers};

const GROUP: &str = "TOOLS_PRODUCER";
/// The limit on bodies plus properties in one batch.
const BATCH_BYTES_MAX: usize = 256 << 10;
const SEND_CONCURRENCY: usize = 32;

pub(super) struct BatchSender<'a> {
    brokers: &'a TopicBrokers<'a>,
    selector: RefCell<QueueSelector>,
    progress: RefCell<SendProgress>,
    /// The longest body, and the longest properties, that a broker has accepted.
    accepted_sizes_max: Cell<(usize, usize)>,
    /// Shrinks when a broker refuses a batch.
    batch_bytes_max: Cell<usize>,
    has_failed: Cell<bool>,
}

impl<'a> BatchSender<'a> {
    pub fn new(brokers: &'a TopicBrokers<'a>, selector: QueueSelector) -> Self {
        Self {
            brokers,
            selector: selector.into(),
            progress: RefCell::default(),
            accepted_sizes_max: Cell::default(),
            batch_bytes_max: BATCH_BYTES_MAX.into(),
            has_failed: Cell::default(),
        }
    }

    pub fn into_progress(self) -> SendProgress {
        self.progress.into_inner()
    }

    /// Returns when all are acknowledged.
    pub async fn send(&self, messages: Vec<OutgoingMessage>) -> anyhow::Result<()> {
        let mut concurrent = Vec::new();
        for message in messages {
            let (body, properties) = (message.body.len(), message.properties.len());
            let (body_max, properties_max) = self.accepted_sizes_max.get();
            if body <= body_max && properties <= properties_max {
                concurrent.push(message);
                continue;
            }
            self.send_concurrently(std::mem::take(&mut concurrent)).await?;
            self.send_concurrently(vec![message]).await?;
            self.accepted_sizes_max.set((body.max(body_max), properties.max(properties_max)));
        }
        self.send_concurrently(concurrent).await
    }

    /// Sends to all queues. After a failure, still awaits the requests in flight to learn their outcome.
    async fn send_concurrently(&self, messages: Vec<OutgoingMessage>) -> anyhow::Result<()> {
        let mut queues = BTreeMap::<QueueTarget, Vec<OutgoingMessage>>::new();
        for message in messages {
            self.progress.borrow_mut().add_pending(message.line);
            queues.entry(self.selector.borrow_mut().select(&message)).or_default().push(message);
        }
        let sends = stream::iter(&queues).map(|(target, messages)| self.send_in_order(*target, messages));
        sends.buffer_unordered(SEND_CONCURRENCY).fold(Ok(()), async |first, next| first.and(next)).await
    }

    async fn send_in_order(
        &self,
        target: QueueTarget,
        mut messages: &[OutgoingMessage],
    ) -> anyhow::Result<()> {
        while !messages.is_empty() && !self.has_failed.get() {
            let (batch, rest) = messages.split_at(self.batch_len(messages));
            match self.deliver(target, batch).await {
                Ok(()) => messages = rest,
                // The broker's maxMessageSize also limits a batch.
                Err(error) if batch.len() > 1 && error.has_code(ResponseCode::MessageIllegal) => {
                    self.batch_bytes_max.set(batch.iter().map(size).sum::<usize>() / 2);
                }
                Err(error) => {
                    self.has_failed.set(true);
                    return Err(error).with_context(|| format!("line {}", batch[0].line));
                }
            }
        }
        Ok(())
    }

    /// How many of these messages go into the next request. Compression and priority are attributes of a whole request.
    fn batch_len(&self, messages: &[OutgoingMessage]) -> usize {
        let mut bytes = 0;
        let fits = |message: &&OutgoingMessage| {
            bytes += size(message);
            bytes <= self.batch_bytes_max.get()
                && message.sys_flag == 0
                && properties::get(&message.properties, properties::PRIORITY).is_none()
        };
        if topic::is_retry(self.brokers.topic) { 1 } else { messages.iter().take_while(fits).count().max(1) }
    }

    /// Retries a request until it is acknowledged. After an unknown outcome it stays with the same broker name, which
    /// can deduplicate it.
    async fn deliver(&self, mut target: QueueTarget, batch: &[OutgoingMessage]) -> Result<(), AdminError> {
        let lines = || batch.iter().map(|message| message.line);
        let (timer, mut is_unknown) = (RetryTimer::start(), false);
        loop {
            let queue = self.selector.borrow().queue(target.queue).clone();
            self.progress.borrow_mut().set_outcome_unknown(lines(), true);
            let error = match self.attempt(&queue, batch, is_unknown).await {
                Ok(is_confirmed) => {
                    self.progress.borrow_mut().acknowledge(lines(), is_confirmed);
                    return Ok(());
                }
                Err(error) => error,
            };
            is_unknown |= match &error {
                AdminError::Remoting(error) => !error.is_unsent(),
                refusal => refusal.has_code(ResponseCode::SystemError),
            };
            self.progress.borrow_mut().set_outcome_unknown(lines(), is_unknown);
            self.brokers.prepare_retry(&timer, &queue.broker_name, error).await?;
            if target.may_fail_over && !is_unknown {
                target.queue = self.selector.borrow().failover_queue(target.queue);
            }
        }
    }

    /// Sends once. Returns `false` if the batch is stored, but its flush or replication is unconfirmed.
    async fn attempt(
        &self,
        queue: &MessageQueue,
        batch: &[OutgoingMessage],
        is_retry: bool,
    ) -> Result<bool, AdminError> {
        use ResponseCode::{FlushDiskTimeout, FlushSlaveTimeout, SlaveNotAvailable, Success};
        let address = self.brokers.address(&queue.broker_name)?;
        let mut request = request(queue, batch)?;
        if is_retry {
            // Lets the broker drop a message whose unique key it has stored.
            request = request.with_ext(trireme_fields::ID_PER_SEND, "1");
        }
        let response = self.brokers.session.call_allowing_error_code(&address, request).await?;
        match response.response_code() {
            Some(Success) => Ok(true),
            Some(FlushDiskTimeout | FlushSlaveTimeout | SlaveNotAvailable) => Ok(false),
            _ => Err(AdminError::refused(&address, response)),
        }
    }
}

fn size(message: &OutgoingMessage) -> usize {
    message.body.len() + message.properties.len()
}

fn request(queue: &MessageQueue, batch: &[OutgoingMessage]) -> Result<RemotingCommand, AdminError> {
    let header = |flag, sys_flag, properties: &str| SendMessageRequestHeader {
        producer_group: GROUP.into(),
        topic: queue.topic.as_str().into(),
        default_topic: topic::AUTO_CREATE_TEMPLATE.into(),
        default_topic_queue_nums: NEW_TOPIC_QUEUES,
        queue_id: queue.queue_id,
        sys_flag,
        born_timestamp: now_millis(),
        flag,
        properties: Some(properties.into()),
        reconsume_times: None,
        unit_mode: Some(false),
        max_reconsume_times: None,
        batch: Some(batch.len() > 1),
        broker_name: Some(queue.broker_name.as_str().into()),
    };
    // For a static topic, these queue ids are physical, not logical.
    let request = |code, header| {
        RemotingCommand::request_with::<SendMessageRequestHeader>(code, &header).with_ext("lo", "false")
    };
    if let [message] = batch {
        let header = header(message.flag, message.sys_flag, &message.properties);
        return Ok(request(RequestCode::SendMessageV2, header).with_body(message.body.clone()));
    }
    let mut body = BytesMut::new();
    for OutgoingMessage { flag, body: message, properties, .. } in batch {
        encode_batch_message(&BatchMessage { flag: *flag, body: message, properties }, &mut body)?;
    }
    Ok(request(RequestCode::SendBatchMessage, header(0, 0, "")).with_body(body.freeze()))
}
