//! Transactional messages: a half message that consumers see only after its commit.
//!
//! Invariant: this client commits or rolls back only what the application has decided. A dropped transaction or a
//! failed check leaves the half message undecided, and the broker checks again.

use std::sync::Arc;

use protocol::header::EndTransactionRequestHeader;
use protocol::message::MessageExt;
use protocol::message_id::OffsetMessageId;
use protocol::{RemotingCommand, RequestCode, properties, topic, trireme_fields};

use crate::client::Client;
use crate::config::ProducerConfig;
use crate::consumer::assigned_queue::signed_offset;
use crate::error::{ClientError, Error};
use crate::message::Message;
use crate::producer::SendResult;
use crate::sender::{MessageSender, SendKind, SendTarget};
use crate::transaction_checker::{CheckSuspension, Decision, TransactionChecker};

/// A producer whose messages reach consumers only if the application's own transaction succeeds.
///
/// The broker sends a *transaction check* if a transaction has not ended after some seconds, for instance because its process
/// died. If the sender is gone, any producer of the group may get the check, so each must decide from shared state, such as a
/// database.
///
/// ```no_run
/// # use trireme_client::{Client, Decision, Message, ProducerConfig, TransactionProducer};
/// # async fn decision_in_database(order: Option<&str>) -> Decision { Decision::Unknown }
/// # async fn store_order(order: &str) -> bool { true }
/// # async fn example(client: Client) -> Result<(), trireme_client::Error> {
/// let config = ProducerConfig::new("shop");
/// let producer = TransactionProducer::start(&client, config, &["Orders"], |half| async move {
///     decision_in_database(half.keys().next()).await
/// })
/// .await?;
///
/// let transaction = producer.begin(Message::new("Orders", "paid").with_keys(&["order-1"])).await?;
/// if store_order("order-1").await { transaction.commit().await? } else { transaction.rollback().await? }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct TransactionProducer {
    sender: Arc<MessageSender>,
    checker: Arc<TransactionChecker>,
}

impl TransactionProducer {
    /// Starts a producer, and registers it at the brokers of `topics`, so that it can get checks even before its first send.
    ///
    /// `check` decides about a half message. It is not called while the application holds the message's [`Transaction`]. A call
    /// that panics or takes more than a minute counts as [`Decision::Unknown`].
    ///
    /// # Errors
    ///
    /// A name is invalid, a topic has no route, or this client already has a transaction producer of the group.
    pub async fn start<F, C>(
        client: &Client,
        config: ProducerConfig,
        topics: &[&str],
        check: C,
    ) -> Result<Self, Error>
    where
        C: Fn(MessageExt) -> F + Send + Sync + 'static,
        F: Future<Output = Decision> + Send + 'static,
    {
        let client = client.inner();
        topic::validate_group(&config.group).map_err(ClientError::from)?;
        for topic in topics {
            topic::validate(topic).map_err(ClientError::from)?;
            client.routes.route_to_send(topic, config.default_topic_queue_nums).await?;
        }
        let checker = Arc::new(TransactionChecker::new(check));
        if !client.add_transaction_producer(&config.group, checker.clone()) {
            return Err(Error::GroupInUse { group: config.group });
        }
        let producer = Self { sender: Arc::new(MessageSender::new(client.clone(), config)), checker };
        client.heartbeat.send().await;
        Ok(producer)
    }

    /// Sends a half message. Begin the application's transaction after this returns.
    ///
    /// # Errors
    ///
    /// The message is delayed, or the send fails as [`Producer::send`](crate::Producer::send) does. The half message
    /// may still have been stored. The broker then sends a check for it, as it does for a duplicate stored by a retry.
    pub async fn begin(&self, message: Message) -> Result<Transaction, Error> {
        if message.is_delayed() {
            return Err(Error::DelayedTransaction);
        }
        let message = message
            .with_property(properties::TRANSACTION_PREPARED, "true")
            .with_property(properties::PRODUCER_GROUP, &self.sender.config.group);
        let outgoing = self.sender.prepare(message)?.with_kind(SendKind::Half);
        let suspension = self.checker.suspend_checks(outgoing.message_id());
        let sent = self.sender.send_with_retries(&outgoing, SendTarget::Any).await?;
        let offset_id = sent.offset_message_ids.first().map_or("", String::as_str);
        let physical_offset = OffsetMessageId::parse(offset_id).map_err(ClientError::from)?.physical_offset;
        Ok(Transaction { sender: self.sender.clone(), sent, physical_offset, _suspension: suspension })
    }

    /// Leaves the group, as dropping does, and waits for the brokers' responses. Open transactions can still be ended.
    pub async fn stop(self) {
        let sender = self.sender.clone();
        drop(self);
        if !sender.client.has_producer(&sender.config.group) {
            sender.client.unregister(Some(&sender.config.group), None).await;
        }
    }
}

impl Drop for TransactionProducer {
    fn drop(&mut self) {
        self.checker.stop();
        self.sender.client.remove_transaction_producer(&self.sender.config.group);
    }
}

/// A half message that waits for the application's decision. If this is dropped, the broker sends a transaction check.
#[derive(Debug)]
#[must_use = "without a commit or a rollback the message waits for a transaction check"]
pub struct Transaction {
    sender: Arc<MessageSender>,
    sent: SendResult,
    physical_offset: u64,
    _suspension: CheckSuspension,
}

impl Transaction {
    /// The result of sending the half message. Its offset is not the one that consumers will see.
    pub fn sent(&self) -> &SendResult {
        &self.sent
    }

    /// Delivers the message to consumers. Retries through a failover for up to the producer's `send_timeout`.
    ///
    /// # Errors
    ///
    /// [`Error::AlreadyDecided`] if a check has rolled the transaction back; RocketMQ's brokers do not report that. After
    /// any other error or a cancellation, the outcome is unknown: the broker sends a check unless it received the commit.
    pub async fn commit(self) -> Result<(), Error> {
        self.end(Decision::Commit).await
    }

    /// Discards the message.
    ///
    /// # Errors
    ///
    /// As for [`Transaction::commit`].
    pub async fn rollback(self) -> Result<(), Error> {
        self.end(Decision::Rollback).await
    }

    async fn end(self, decision: Decision) -> Result<(), Error> {
        let (sent, config) = (&self.sent, &self.sender.config);
        let header = EndTransactionRequestHeader {
            topic: Some(sent.queue.topic.as_str().into()),
            producer_group: config.group.as_str().into(),
            tran_state_table_offset: signed_offset(sent.queue_offset),
            commit_log_offset: signed_offset(self.physical_offset),
            commit_or_rollback: decision.sys_flag(),
            from_transaction_check: false,
            msg_id: sent.message_id().into(),
            transaction_id: sent.transaction_id.as_deref().map(Into::into),
        };
        let request = RemotingCommand::request_with(RequestCode::EndTransaction, &header);
        let response = self
            .sender
            .client
            .call_leader(&sent.queue.broker_name, &sent.queue.topic, request, config.send_timeout)
            .await?;
        // Trireme's brokers set this if the transaction has already ended the other way.
        if response.ext_fields.contains(trireme_fields::WITHOUT_EFFECT) {
            return Err(Error::AlreadyDecided { message_id: sent.message_id().to_owned() });
        }
        Ok(())
    }
}
