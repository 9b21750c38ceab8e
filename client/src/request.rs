//! Request and reply: a message whose producer waits until a consumer has answered it through the broker.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use protocol::header::ReplyMessageRequestHeader;
use protocol::message::{MessageExt, MessageFields, encode_record, patch_record};
use protocol::{MessageError, properties, topic};
use tokio::sync::oneshot;

use crate::error::Error;
use crate::message::Message;
use crate::producer::Producer;
use crate::sender::{SendKind, SendTarget};

impl Producer {
    /// Sends a message, and waits until a consumer has answered it with [`Producer::reply`] or its counterpart in another client.
    /// Returns the first reply.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(producer: client::Producer) -> Result<(), client::Error> {
    /// let reply = producer.request(client::Message::new("Prices", "apple"), Duration::from_secs(5)).await?;
    /// println!("{}", String::from_utf8_lossy(&reply.body));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The send fails as [`Producer::send`] does, or [`Error::NoReply`] after `timeout`, which includes the send. Neither that nor
    /// cancelling the call withdraws the request.
    pub async fn request(&self, message: Message, timeout: Duration) -> Result<MessageExt, Error> {
        let (sender, topic) = (&self.sender, message.topic.clone());
        let (pending, reply) = sender.client.replies().register(sender.new_id());
        let message = message
            .with_property(properties::CORRELATION_ID, &pending.correlation_id)
            .with_property(properties::REPLY_TO_CLIENT, &sender.client.id)
            .with_property(properties::TTL, &timeout.as_millis().to_string());
        let outgoing = sender.prepare(message)?.with_kind(SendKind::Request);
        let exchange = async {
            self.find_reply_brokers(&topic).await;
            sender.deliver(&outgoing, SendTarget::Any).await?;
            Ok::<_, Error>(reply.await.ok())
        };
        let reply = tokio::time::timeout(timeout, exchange).await.unwrap_or(Ok(None))?;
        reply.ok_or(Error::NoReply { topic, timeout })
    }

    /// Answers a message that was sent with [`Producer::request`] or its counterpart in another client.
    ///
    /// # Errors
    ///
    /// [`Error::NotARequest`], or the send fails as [`Producer::send`] does. The broker refuses a reply whose requester has gone.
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
        self.sender.deliver(&outgoing, SendTarget::Any).await?;
        Ok(())
    }

    /// Reads the routes of the reply topics. A reply may go to any broker of the cluster, so all of them need heartbeats.
    async fn find_reply_brokers(&self, topic: &str) {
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

/// The requests of a client that wait for replies, by correlation id.
#[derive(Debug, Default)]
pub(crate) struct PendingReplies(Mutex<BTreeMap<String, oneshot::Sender<MessageExt>>>);

/// A request's entry in [`PendingReplies`], which is removed when this is dropped.
struct PendingReplyGuard<'a> {
    replies: &'a PendingReplies,
    correlation_id: String,
}

impl PendingReplies {
    fn register(&self, correlation_id: String) -> (PendingReplyGuard<'_>, oneshot::Receiver<MessageExt>) {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().insert(correlation_id.clone(), sender);
        (PendingReplyGuard { replies: self, correlation_id }, receiver)
    }

    /// Passes a reply that `broker` has pushed to its request. A late or repeated one is dropped.
    pub(crate) fn receive(
        &self,
        header: &ReplyMessageRequestHeader,
        body: &[u8],
        broker: SocketAddr,
    ) -> Result<(), MessageError> {
        let born_host = header.born_host.parse().unwrap_or(broker);
        let store_host = header.store_host.parse().unwrap_or(broker);
        let mut fields = MessageFields::new(&header.topic, header.queue_id, body, born_host, store_host);
        fields.properties = header.properties.as_deref().unwrap_or_default();
        (fields.sys_flag, fields.flag) = (header.sys_flag, header.flag);
        fields.born_timestamp = header.born_timestamp;
        // Decoding a record expands its body.
        let mut record = BytesMut::new();
        encode_record(&fields, &mut record)?;
        patch_record(&mut record, 0, 0, header.store_timestamp);
        let reply = MessageExt::decode(&record.freeze())?;
        let waiter = reply.properties.get(properties::CORRELATION_ID).and_then(|id| self.0.lock().remove(id));
        if let Some(waiter) = waiter {
            // The request may have timed out just now.
            let _ = waiter.send(reply);
        }
        Ok(())
    }
}

impl Drop for PendingReplyGuard<'_> {
    fn drop(&mut self) {
        self.replies.0.lock().remove(&self.correlation_id);
    }
}
