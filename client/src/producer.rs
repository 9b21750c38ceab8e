//! The producer: single, batched, ordered, asynchronous and one-way sends.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::body::MessageQueue;
use protocol::header::{RecallMessageRequestHeader, RecallMessageResponseHeader};
use protocol::message::MessageExt;
use protocol::{RecallHandle, RemotingCommand, RequestCode, properties, topic};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::client::Client;
use crate::config::ProducerConfig;
use crate::error::{ClientError, Error};
use crate::message::Message;
use crate::routes::REFRESH_INTERVAL_MIN;
use crate::sender::{MessageSender, SendFailures, SendKind, SendTarget};

/// How durably an accepted message is stored. No variant is an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendStatus {
    /// Stored with the broker's configured durability.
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
    /// How durably the message is stored.
    pub status: SendStatus,
    /// The client-assigned ids, one per message.
    pub message_ids: Vec<String>,
    /// The broker-assigned ids, one per message. Each encodes the broker's address and a position in its commit log.
    pub offset_message_ids: Vec<String>,
    /// The queue.
    pub queue: MessageQueue,
    /// The first message's offset in the queue.
    pub queue_offset: u64,
    /// The transaction's id.
    pub transaction_id: Option<String>,
    /// The handle with which [`Producer::recall`] withdraws a scheduled message.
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
/// # use trireme_client::{Client, Message, Producer, ProducerConfig};
/// # async fn example(client: Client) -> Result<(), trireme_client::ClientError> {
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
    /// The asynchronous sends in flight.
    sends: Mutex<JoinSet<()>>,
    permits: Arc<Semaphore>,
}

impl Producer {
    /// Starts a producer on `client`.
    pub fn start(client: &Client, config: ProducerConfig) -> Result<Self, ClientError> {
        topic::validate_group(&config.group)?;
        let client = client.inner().clone();
        client.add_producer(&config.group);
        let permits = Arc::new(Semaphore::new(config.sends_max));
        Ok(Self { sender: Arc::new(MessageSender::new(client, config)), sends: Mutex::default(), permits })
    }

    /// Sends a message, and waits for the broker's acknowledgement. Retries at a new leader or another broker name
    /// until `send_timeout`.
    ///
    /// # Errors
    ///
    /// The topic name or the message size is invalid, a broker refuses the message, or the send times out. After a
    /// timeout, a closed connection or a cancellation, the message may still have been stored.
    pub async fn send(&self, message: Message) -> Result<SendResult, ClientError> {
        let outgoing = self.sender.prepare(message)?;
        self.sender.send_with_retries(&outgoing, SendTarget::Any).await
    }

    /// Sends a message to this queue.
    pub async fn send_to(&self, message: Message, queue: &MessageQueue) -> Result<SendResult, ClientError> {
        let outgoing = self.sender.prepare(message)?;
        self.sender.send_with_retries(&outgoing, SendTarget::Queue(queue)).await
    }

    /// Sends a message to the queue whose index `select` returns. Messages for one queue are consumed in send order if
    /// each send is awaited before the next. An ordered topic's queues include those of broker names that are down, and
    /// sends to them fail.
    pub async fn send_ordered(
        &self,
        message: Message,
        select: impl FnOnce(&[MessageQueue]) -> usize,
    ) -> Result<SendResult, ClientError> {
        let queues_max = self.sender.config.default_topic_queue_nums;
        let route = self.sender.client.routes.route_to_send(&message.topic, queues_max).await?;
        let queues = route.sharding_queues();
        let chosen = select(&queues);
        let Some(queue) = queues.get(chosen) else {
            return Err(ClientError::Selected { chosen, queues: queues.len() });
        };
        self.send_to(message, queue).await
    }

    /// Sends a message to the queue that its FIFO message group hashes to, as RocketMQ's 5.x clients do. Messages of a group
    /// are consumed in send order if each send is awaited before the next, and the consumer is ordered:
    /// [`PopConfig::ordered`](crate::PopConfig::ordered) or [`PushConsumer::start_orderly`](crate::PushConsumer::start_orderly).
    ///
    /// # Errors
    ///
    /// As for [`Producer::send`], but the topic must exist, and the send never fails over to another broker name: it
    /// fails while the broker name of the message group's queue is down.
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
            let outcome = sender.send_with_retries(&outgoing, SendTarget::Any).await;
            drop(permit);
            done(outcome);
        });
        Ok(())
    }

    /// Sends a message one-way, without a result.
    pub async fn send_oneway(&self, message: Message) -> Result<(), ClientError> {
        let outgoing = self.sender.prepare(message)?;
        let queue = self.sender.select_queue(&outgoing, &SendFailures::default()).await?;
        let request = self.sender.build_request(&outgoing, &queue);
        let client = &self.sender.client;
        let address = client.master_address(&queue.broker_name, &queue.topic).await?;
        let Err(error) = client.remoting.oneway(&address, request.clone()).await else { return Ok(()) };
        let successor = client
            .find_successor(&queue.broker_name, &queue.topic, &address, REFRESH_INTERVAL_MIN)
            .await
            .ok_or(error)?;
        Ok(client.remoting.oneway(&successor, request).await?)
    }

    /// Sends messages of one topic atomically: they get consecutive offsets in one queue, or none is stored.
    pub async fn send_batch(&self, messages: Vec<Message>) -> Result<SendResult, ClientError> {
        let outgoing = self.sender.prepare_batch(messages)?;
        self.sender.send_with_retries(&outgoing, SendTarget::Any).await
    }

    /// Withdraws a message that waits for its delivery time, so that no consumer gets it. Returns its id.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(producer: trireme_client::Producer) -> Result<(), trireme_client::ClientError> {
    /// let reminder = trireme_client::Message::new("Reminders", "pay").with_delay(Duration::from_secs(1800));
    /// if let Some(handle) = producer.send(reminder).await?.recall_handle {
    ///     producer.recall("Reminders", &handle).await?;
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The handle is invalid, the delivery time has come, the broker has `recallMessageEnable=false`, or no leader responds
    /// within `send_timeout`.
    pub async fn recall(&self, topic: &str, recall_handle: &str) -> Result<String, ClientError> {
        let handle = RecallHandle::decode(recall_handle).ok_or(ClientError::RecallHandle)?;
        let header = RecallMessageRequestHeader {
            producer_group: Some(self.sender.config.group.as_str().into()),
            topic: topic.into(),
            recall_handle: recall_handle.into(),
        };
        let request = RemotingCommand::request_with(RequestCode::RecallMessage, &header);
        let budget = self.sender.config.send_timeout;
        let response = self.sender.client.call_leader(&handle.broker_name, topic, request, budget).await?;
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

    /// Waits for the asynchronous sends, and leaves the producer group.
    pub async fn stop(self) {
        let mut sends = std::mem::take(&mut *self.sends.lock());
        while sends.join_next().await.is_some() {}
        self.sender.client.remove_producer(&self.sender.config.group);
        self.sender.client.unregister(Some(&self.sender.config.group), None).await;
    }

    /// Sends a message and waits for a consumer to call [`Producer::reply`] or its counterpart in another client.
    /// Returns the first reply.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(producer: trireme_client::Producer) -> Result<(), trireme_client::Error> {
    /// let reply = producer.request(trireme_client::Message::new("Prices", "apple"), Duration::from_secs(5)).await?;
    /// println!("{}", String::from_utf8_lossy(&reply.body));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The send fails as [`Producer::send`] does, or [`Error::NoReply`] after `timeout`, which includes the send. Neither a
    /// timeout nor a cancellation withdraws the request.
    pub async fn request(&self, message: Message, timeout: Duration) -> Result<MessageExt, Error> {
        let (sender, topic) = (&self.sender, message.topic.clone());
        let (pending, reply) = sender.client.replies().register(sender.new_id());
        let message = message
            .with_property(properties::CORRELATION_ID, &pending.correlation_id)
            .with_property(properties::REPLY_TO_CLIENT, &sender.client.id)
            .with_property(properties::TTL, &timeout.as_millis().to_string());
        let outgoing = sender.prepare(message)?.with_kind(SendKind::Request);
        let exchange = async {
            self.fetch_reply_routes(&topic).await;
            sender.send_with_retries(&outgoing, SendTarget::Any).await?;
            Ok::<_, Error>(reply.await.ok())
        };
        let reply = tokio::time::timeout(timeout, exchange).await.unwrap_or(Ok(None))?;
        reply.ok_or(Error::NoReply { topic, timeout })
    }

    /// Replies to a message that was sent with [`Producer::request`] or its counterpart in another client.
    ///
    /// # Errors
    ///
    /// [`Error::NotARequest`], or the send fails as [`Producer::send`] does. The broker refuses a reply whose requester
    /// has disconnected.
    pub async fn reply(&self, request: &MessageExt, body: impl Into<Bytes>) -> Result<(), Error> {
        let required = |name| {
            let missing = || Error::NotARequest { message_id: request.message_id(), property: name };
            request.properties.get(name).ok_or_else(missing)
        };
        let mut reply = Message::new(reply_topic(required(properties::CLUSTER)?), body)
            .with_property(properties::MSG_TYPE, "reply")
            .with_property(properties::CORRELATION_ID, required(properties::CORRELATION_ID)?)
            .with_property(properties::REPLY_TO_CLIENT, required(properties::REPLY_TO_CLIENT)?);
        if let Some(ttl) = request.properties.get(properties::TTL) {
            reply.properties.set(properties::TTL, ttl);
        }
        let outgoing = self.sender.prepare(reply)?.with_kind(SendKind::Reply);
        self.sender.send_with_retries(&outgoing, SendTarget::Any).await?;
        Ok(())
    }

    /// Caches the routes of the reply topics, so that all their brokers get heartbeats: a reply may arrive through any of them.
    async fn fetch_reply_routes(&self, topic: &str) {
        let routes = &self.sender.client.routes;
        // The send reports a missing route.
        let Ok(route) = routes.route_to_send(topic, self.sender.config.default_topic_queue_nums).await else {
            return;
        };
        for broker in &route.data.broker_datas {
            if let Err(error) = routes.route(&reply_topic(&broker.cluster)).await {
                tracing::debug!(cluster = broker.cluster, %error, "no route for replies");
            }
        }
    }
}

fn reply_topic(cluster: &str) -> String {
    format!("{cluster}_{}", topic::REPLY_SUFFIX)
}
