//! Sends messages: one, many, in order, by callback, one-way.

use std::sync::Arc;

use parking_lot::Mutex;
use protocol::body::MessageQueue;
use protocol::header::{RecallMessageRequestHeader, RecallMessageResponseHeader};
use protocol::{RecallHandle, RemotingCommand, RequestCode, properties, topic};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::config::ProducerConfig;
use crate::error::ClientError;
use crate::message::Message;
use crate::routes::REFRESH_INTERVAL_MIN;
use crate::sender::{FailedBrokers, MessageSender, SendTarget};

/// How far an accepted message got. None of these is an error: the message is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendStatus {
    /// As far as the broker promises.
    Ok,
    /// Stored, but the disk did not confirm in time.
    FlushDiskTimeout,
    /// Stored, but the slave did not confirm in time.
    FlushSlaveTimeout,
    /// Stored, but there is no slave.
    SlaveNotAvailable,
}

/// The result of sending a message, or a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SendResult {
    /// How far the message got.
    pub status: SendStatus,
    /// The ids that the client assigned, one a message.
    pub message_ids: Vec<String>,
    /// The ids that name the messages' positions, one a message.
    pub offset_message_ids: Vec<String>,
    /// The queue.
    pub queue: MessageQueue,
    /// The first message's offset in the queue.
    pub queue_offset: u64,
    /// The transaction's id.
    pub transaction_id: Option<String>,
    /// With this [`Producer::recall`] withdraws a message that waits for its delivery time.
    pub recall_handle: Option<String>,
}

impl SendResult {
    /// The id of the only message, or of the first.
    pub fn message_id(&self) -> &str {
        self.message_ids.first().map_or("", String::as_str)
    }
}

/// A producer. Shared by reference or `Arc`.
///
/// ```no_run
/// # use client::{Client, Message, Producer, ProducerConfig};
/// # async fn example(client: Client) -> Result<(), client::ClientError> {
/// let producer = Producer::start(&client, ProducerConfig::new("shop"))?;
/// let sent = producer.send(Message::new("Orders", "created")).await?;
/// println!("{} is at offset {}", sent.message_id(), sent.queue_offset);
/// producer.send_fifo(Message::new("Shipments", "packed"), "order-1").await?;
/// producer.stop().await;
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Producer {
    pub(crate) sender: Arc<MessageSender>,
    /// Sends by callback.
    sends: Mutex<JoinSet<()>>,
    permits: Arc<Semaphore>,
}

impl Producer {
    /// Starts a producer of the client.
    pub fn start(client: &Client, config: ProducerConfig) -> Result<Self, ClientError> {
        topic::validate_group(&config.group)?;
        let client = client.inner().clone();
        client.add_producer(&config.group);
        let permits = Arc::new(Semaphore::new(config.sends_max));
        Ok(Self { sender: Arc::new(MessageSender::new(client, config)), sends: Mutex::default(), permits })
    }

    /// Sends a message and waits until the broker has taken it. Looks for a new leader, or uses another broker name, until
    /// `send_timeout` has passed.
    ///
    /// # Errors
    ///
    /// The topic's name or the message's size is invalid, a broker refuses the message, or the time is spent. After a timeout or a
    /// closed connection, and if the call is cancelled, the message may be stored all the same.
    pub async fn send(&self, message: Message) -> Result<SendResult, ClientError> {
        let outgoing = self.sender.prepare(message)?;
        self.sender.deliver(&outgoing, SendTarget::Any).await
    }

    /// Sends a message to this queue.
    pub async fn send_to(&self, message: Message, queue: &MessageQueue) -> Result<SendResult, ClientError> {
        let outgoing = self.sender.prepare(message)?;
        self.sender.deliver(&outgoing, SendTarget::Queue(queue)).await
    }

    /// Sends a message to the queue that `select` names by its position. Messages for the same queue are consumed in
    /// the order of sending if each is awaited before the next is sent. The queues of an ordered topic include those of a
    /// broker name that is down, and a send to them fails.
    pub async fn send_ordered(
        &self,
        message: Message,
        select: impl FnOnce(&[MessageQueue]) -> usize,
    ) -> Result<SendResult, ClientError> {
        let queues_max = self.sender.config.default_topic_queue_nums;
        let route = self.sender.client.routes.route_to_send(&message.topic, queues_max).await?;
        let queues = route.queues_for_keys();
        let chosen = select(&queues);
        let Some(queue) = queues.get(chosen) else {
            return Err(ClientError::Selected { chosen, queues: queues.len() });
        };
        self.send_to(message, queue).await
    }

    /// Sends a message of a FIFO message group, to the queue to which RocketMQ's 5.x clients send that group. Messages of a group
    /// are consumed in the order of sending if each is awaited before the next is sent, and the consumer is ordered:
    /// [`PopConfig::ordered`](crate::PopConfig::ordered) or [`PushConsumer::start_orderly`](crate::PushConsumer::start_orderly).
    ///
    /// # Errors
    ///
    /// As for [`Producer::send`], but the topic must exist, and the send never turns to another broker name: it fails
    /// while the group's broker name is down.
    pub async fn send_fifo(&self, message: Message, message_group: &str) -> Result<SendResult, ClientError> {
        let topic = &message.topic;
        topic::validate(topic)?;
        let queue = self.sender.client.routes.queue_of_group(topic, message_group).await?;
        self.send_to(message.with_property(properties::SHARDING_KEY, message_group), &queue).await
    }

    /// Sends a message; `done` is called with the result.
    pub fn send_async(
        &self,
        message: Message,
        done: impl FnOnce(Result<SendResult, ClientError>) + Send + 'static,
    ) -> Result<(), ClientError> {
        let limit = self.sender.config.sends_max;
        let permit =
            self.permits.clone().try_acquire_owned().map_err(|_| ClientError::TooManySends { limit })?;
        let outgoing = self.sender.prepare(message)?;
        let sender = self.sender.clone();
        let mut sends = self.sends.lock();
        while sends.try_join_next().is_some() {}
        sends.spawn(async move {
            let outcome = sender.deliver(&outgoing, SendTarget::Any).await;
            drop(permit);
            done(outcome);
        });
        Ok(())
    }

    /// Sends a message one-way, without a result.
    pub async fn send_oneway(&self, message: Message) -> Result<(), ClientError> {
        let outgoing = self.sender.prepare(message)?;
        let queue = self.sender.select_queue(&outgoing, &FailedBrokers::default()).await?;
        let request = self.sender.build_request(&outgoing, &queue);
        let (client, names) = (&self.sender.client, (queue.broker_name.as_str(), queue.topic.as_str()));
        let address = client.master_address(names.0, names.1).await?;
        let Err(error) = client.remoting.oneway(&address, request.clone()).await else { return Ok(()) };
        let successor = client.find_successor(names, &address, REFRESH_INTERVAL_MIN).await.ok_or(error)?;
        Ok(client.remoting.oneway(&successor, request).await?)
    }

    /// Sends messages of one topic as one: they get neighbouring offsets in one queue, or none is stored.
    pub async fn send_batch(&self, messages: Vec<Message>) -> Result<SendResult, ClientError> {
        let outgoing = self.sender.prepare_batch(messages)?;
        self.sender.deliver(&outgoing, SendTarget::Any).await
    }

    /// Withdraws a message that waits for its delivery time, and returns its id. No consumer gets it then.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(producer: client::Producer) -> Result<(), client::ClientError> {
    /// let reminder = client::Message::new("Reminders", "pay").with_delay(Duration::from_secs(1800));
    /// if let Some(handle) = producer.send(reminder).await?.recall_handle {
    ///     producer.recall("Reminders", &handle).await?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The handle is invalid, the delivery time has come, the broker has `recallMessageEnable=false`, or no leader responds within
    /// `send_timeout`.
    pub async fn recall(&self, topic: &str, recall_handle: &str) -> Result<String, ClientError> {
        let handle = RecallHandle::decode(recall_handle).ok_or(ClientError::RecallHandle)?;
        let header = RecallMessageRequestHeader {
            producer_group: Some(self.sender.config.group.as_str().into()),
            topic: topic.into(),
            recall_handle: recall_handle.into(),
        };
        let request = RemotingCommand::request_with(RequestCode::RecallMessage, &header);
        let budget = self.sender.config.send_timeout;
        let response = self.sender.client.call_leader((&handle.broker_name, topic), request, budget).await?;
        let header: RecallMessageResponseHeader = response
            .header()
            .map_err(|source| ClientError::Header { peer: handle.broker_name.to_string(), source })?;
        Ok(header.msg_id.into())
    }

    /// The topic's writable queues.
    pub async fn queues(&self, topic: &str) -> Result<Vec<MessageQueue>, ClientError> {
        let route = self
            .sender
            .client
            .routes
            .route_to_send(topic, self.sender.config.default_topic_queue_nums)
            .await?;
        Ok(route.writable.clone())
    }

    /// Waits for the sends by callback and leaves the group.
    pub async fn stop(self) {
        let mut sends = std::mem::take(&mut *self.sends.lock());
        while sends.join_next().await.is_some() {}
        self.sender.client.remove_producer(&self.sender.config.group);
        self.sender.client.unregister(Some(&self.sender.config.group), None).await;
    }
}
