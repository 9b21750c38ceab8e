//! Sends the messages of `produce` in batches, to all queues at once.
//!
//! Always true: a queue has one request in flight, so retries keep the order. A message that a broker may refuse, because it is the
//! first or larger than all that were accepted, is the only one in flight.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use anyhow::Context;
use futures_util::stream::{self, StreamExt};
use protocol::body::MessageQueue;
use protocol::header::SendMessageRequestHeader;
use protocol::message::{BatchMessage, encode_batch_message};
use protocol::{BytesMut, RemotingCommand, RequestCode, ResponseCode, own_fields, properties, topic};

use super::input::Outgoing;
use super::placement::{Placement, Target};
use super::progress::Progress;
use crate::error::AdminError;
use crate::text::now_millis;
use crate::topic_brokers::{NEW_TOPIC_QUEUES, Retries, TopicBrokers};

/// The producer group of tools.
const GROUP: &str = "TOOLS_PRODUCER";
/// The most bytes of bodies and properties in one batch.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// How many queues have a request in flight.
const REQUESTS_MAX: usize = 32;

pub(super) struct Sender<'a> {
    brokers: &'a TopicBrokers<'a>,
    placement: RefCell<Placement>,
    progress: RefCell<Progress>,
    /// The longest body, and the longest properties, that a broker has accepted.
    accepted: Cell<(usize, usize)>,
    /// Shrinks when a broker refuses a batch.
    batch_bytes_max: Cell<usize>,
    has_failed: Cell<bool>,
}

impl<'a> Sender<'a> {
    pub fn new(brokers: &'a TopicBrokers<'a>, placement: Placement) -> Self {
        Self {
            brokers,
            placement: placement.into(),
            progress: RefCell::default(),
            accepted: Cell::default(),
            batch_bytes_max: BATCH_BYTES_MAX.into(),
            has_failed: Cell::default(),
        }
    }

    pub fn into_progress(self) -> Progress {
        self.progress.into_inner()
    }

    /// Sends these messages, and returns when all are acknowledged.
    pub async fn send(&self, messages: Vec<Outgoing>) -> anyhow::Result<()> {
        let mut together = Vec::new();
        for message in messages {
            let (body, properties) = (message.body.len(), message.properties.len());
            let (body_max, properties_max) = self.accepted.get();
            if body <= body_max && properties <= properties_max {
                together.push(message);
                continue;
            }
            self.send_together(std::mem::take(&mut together)).await?;
            self.send_together(vec![message]).await?;
            self.accepted.set((body.max(body_max), properties.max(properties_max)));
        }
        self.send_together(together).await
    }

    /// After a failure the requests in flight are awaited, so that their outcome is known.
    async fn send_together(&self, messages: Vec<Outgoing>) -> anyhow::Result<()> {
        let mut queues = BTreeMap::<Target, Vec<Outgoing>>::new();
        for message in messages {
            self.progress.borrow_mut().add_pending(message.line);
            queues.entry(self.placement.borrow_mut().target(&message)).or_default().push(message);
        }
        let sends = stream::iter(&queues).map(|(target, messages)| self.send_in_order(*target, messages));
        sends.buffer_unordered(REQUESTS_MAX).fold(Ok(()), async |first, next| first.and(next)).await
    }

    async fn send_in_order(&self, target: Target, mut messages: &[Outgoing]) -> anyhow::Result<()> {
        while !messages.is_empty() && !self.has_failed.get() {
            let (batch, rest) = messages.split_at(self.batch_len(messages));
            match self.deliver(target, batch).await {
                Ok(()) => messages = rest,
                // The broker's maxMessageSize also limits a batch.
                Err(error) if batch.len() > 1 && error.is(ResponseCode::MessageIllegal) => {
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
    fn batch_len(&self, messages: &[Outgoing]) -> usize {
        let mut bytes = 0;
        let fits = |message: &&Outgoing| {
            bytes += size(message);
            bytes <= self.batch_bytes_max.get()
                && message.sys_flag == 0
                && properties::get(&message.properties, properties::PRIORITY).is_none()
        };
        if topic::is_retry(self.brokers.topic) { 1 } else { messages.iter().take_while(fits).count().max(1) }
    }

    /// Sends one request until it is acknowledged. After an unknown outcome it stays with its broker name, which recognises the retry.
    async fn deliver(&self, mut target: Target, batch: &[Outgoing]) -> Result<(), AdminError> {
        let lines = || batch.iter().map(|message| message.line);
        let (retries, mut is_unknown) = (Retries::begin(), false);
        loop {
            let queue = self.placement.borrow().queue(target.queue).clone();
            self.progress.borrow_mut().set_unknown(lines(), true);
            let error = match self.attempt(&queue, batch, is_unknown).await {
                Ok(is_confirmed) => {
                    self.progress.borrow_mut().acknowledge(lines(), is_confirmed);
                    return Ok(());
                }
                Err(error) => error,
            };
            is_unknown |= match &error {
                AdminError::Remoting(error) => !error.is_unsent(),
                refusal => refusal.is(ResponseCode::SystemError),
            };
            self.progress.borrow_mut().set_unknown(lines(), is_unknown);
            self.brokers.prepare_retry(&retries, &queue.broker_name, error).await?;
            if target.is_movable && !is_unknown {
                target.queue = self.placement.borrow().alternative(target.queue);
            }
        }
    }

    /// Returns whether the stored messages got as far as the broker promises.
    async fn attempt(
        &self,
        queue: &MessageQueue,
        batch: &[Outgoing],
        is_retry: bool,
    ) -> Result<bool, AdminError> {
        use ResponseCode::{FlushDiskTimeout, FlushSlaveTimeout, SlaveNotAvailable, Success};
        let address = self.brokers.address(&queue.broker_name)?;
        let mut request = request(queue, batch)?;
        if is_retry {
            request = request.with_ext(own_fields::ID_PER_SEND, "1");
        }
        let response = self.brokers.session.exchange(&address, request).await?;
        match response.response_code() {
            Some(Success) => Ok(true),
            Some(FlushDiskTimeout | FlushSlaveTimeout | SlaveNotAvailable) => Ok(false),
            _ => Err(AdminError::refused(&address, response)),
        }
    }
}

fn size(message: &Outgoing) -> usize {
    message.body.len() + message.properties.len()
}

fn request(queue: &MessageQueue, batch: &[Outgoing]) -> Result<RemotingCommand, AdminError> {
    let header = |flag, sys_flag, properties: &str| SendMessageRequestHeader {
        producer_group: GROUP.into(),
        topic: queue.topic.as_str().into(),
        default_topic: topic::AUTO_CREATE.into(),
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
    // Of a static topic this tool knows the physical queues, not the logical ones.
    let request = |code, header| {
        RemotingCommand::request_with::<SendMessageRequestHeader>(code, &header).with_ext("lo", "false")
    };
    if let [one] = batch {
        let header = header(one.flag, one.sys_flag, &one.properties);
        return Ok(request(RequestCode::SendMessageV2, header).with_body(one.body.clone()));
    }
    let mut body = BytesMut::new();
    for Outgoing { flag, body: one, properties, .. } in batch {
        encode_batch_message(&BatchMessage { flag: *flag, body: one, properties }, &mut body)?;
    }
    Ok(request(RequestCode::SendBatchMessage, header(0, 0, "")).with_body(body.freeze()))
}
