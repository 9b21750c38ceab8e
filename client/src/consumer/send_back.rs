//! Returns a failed message to the broker for a retry: with CONSUMER_SEND_MSG_BACK, or else by sending a copy.

use std::time::Duration;

use protocol::body::MessageQueue;
use protocol::header::ConsumerSendMsgBackRequestHeader;
use protocol::message::MessageExt;
use protocol::{RemotingCommand, RequestCode, properties, topic};

use super::Consumer;
use super::assigned_queue::signed_offset;
use crate::error::ClientError;
use crate::message::Message;

/// Source: RocketMQ 5.3.3 `DefaultMQPushConsumerImpl.sendMessageBack`.
const SEND_BACK_TIMEOUT: Duration = Duration::from_secs(5);

/// Retries before a message is dead-lettered. Source: RocketMQ 5.3.3 `getMaxReconsumeTimes`.
const RECONSUME_TIMES_MAX: i32 = 16;

/// The delay level of a first retry: 10 s. Source: RocketMQ 5.3.3 `DefaultMQPushConsumerImpl`.
const FIRST_DELAY_LEVEL: i32 = 3;

/// The delay level that makes a broker dead-letter the message. Source: RocketMQ 5.3.3 `ConsumeConcurrentlyContext`.
pub(crate) const DEAD_LETTER_LEVEL: i32 = -1;

impl Consumer {
    /// Sends a message back for redelivery through the group's retry topic. A negative level dead-letters it.
    pub(crate) async fn send_back(
        &self,
        message: &MessageExt,
        queue: &MessageQueue,
        delay_level: i32,
    ) -> Result<(), ClientError> {
        match self.request_send_back(message, queue, delay_level).await {
            Ok(()) => Ok(()),
            Err(error) => {
                tracing::debug!(?queue, %error, "send-back failed; sending a copy to the retry topic");
                let reconsume_times_max = if delay_level < 0 { 0 } else { self.reconsume_times_max() };
                self.send_to_retry_topic(message, reconsume_times_max).await
            }
        }
    }

    async fn request_send_back(
        &self,
        message: &MessageExt,
        queue: &MessageQueue,
        delay_level: i32,
    ) -> Result<(), ClientError> {
        let address = self.client.master_address(&queue.broker_name, &queue.topic).await?;
        let request = build_request(self.group(), message, delay_level, Some(self.reconsume_times_max()));
        self.client
            .call_with_failover(&queue.broker_name, &queue.topic, &address, request, SEND_BACK_TIMEOUT)
            .await?;
        Ok(())
    }

    /// Sends a copy to the group's retry topic. The broker dead-letters it if its retries exceed `reconsume_times_max`.
    pub(crate) async fn send_to_retry_topic(
        &self,
        message: &MessageExt,
        reconsume_times_max: i32,
    ) -> Result<(), ClientError> {
        let reconsume_times = message.reconsume_times.saturating_add(1);
        let mut copy = Message::new(topic::retry_topic(self.group()), message.body.clone());
        copy.flag = message.flag;
        copy.properties = message.properties.clone();
        // The copy needs its own id.
        copy.properties.remove(properties::UNIQ_KEY);
        if !copy.properties.contains(properties::RETRY_TOPIC) {
            copy.properties.set(properties::RETRY_TOPIC, message.topic.as_str());
        }
        if !copy.properties.contains(properties::ORIGIN_MESSAGE_ID) {
            copy.properties.set(properties::ORIGIN_MESSAGE_ID, message.message_id());
        }
        let level = FIRST_DELAY_LEVEL.saturating_add(message.reconsume_times);
        copy.properties.set(properties::DELAY, level.to_string());
        self.sender.send_to_retry_topic(copy, reconsume_times, Some(reconsume_times_max)).await?;
        Ok(())
    }

    fn reconsume_times_max(&self) -> i32 {
        let configured = self.config.reconsume_times_max;
        if configured < 0 { RECONSUME_TIMES_MAX } else { configured }
    }
}

/// Builds a CONSUMER_SEND_MSG_BACK. The broker copies the message to the retry topic, or dead-letters it at a negative level.
pub(crate) fn build_request(
    group: &str,
    message: &MessageExt,
    delay_level: i32,
    max_reconsume_times: Option<i32>,
) -> RemotingCommand {
    let header = ConsumerSendMsgBackRequestHeader {
        offset: signed_offset(message.physical_offset),
        group: group.into(),
        delay_level,
        origin_msg_id: Some(message.message_id().into()),
        origin_topic: Some(message.topic.as_str().into()),
        unit_mode: false,
        max_reconsume_times,
    };
    RemotingCommand::request_with(RequestCode::ConsumerSendMsgBack, &header)
}
