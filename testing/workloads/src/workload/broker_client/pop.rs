//! The requests of a consumer that pops.

use std::time::Duration;

use protocol::{RemotingCommand, RequestCode};

use super::{BrokerClient, SUCCESS};
use crate::history::Completion;
use crate::stored::{self, StoredMessage};
use crate::view::Member;

const POLLING_TIMEOUT: i32 = 210;

/// A popped message.
#[derive(Clone, Debug)]
pub struct PoppedMessage {
    /// The queue id.
    pub queue: u32,
    /// The queue offset.
    pub offset: u64,
    /// The value in the body.
    pub value: u64,
    /// The receipt handle of this delivery.
    pub receipt: String,
}

impl BrokerClient {
    /// Pops messages from any queue, without long polling; `None` if the request failed.
    pub async fn pop(
        &self,
        member: Member,
        topic: &str,
        group: &str,
        invisible: Duration,
    ) -> Option<Vec<PoppedMessage>> {
        let request = RemotingCommand::request(RequestCode::PopMessage)
            .with_ext("consumerGroup", group)
            .with_ext("topic", topic)
            .with_ext("queueId", "-1")
            .with_ext("maxMsgNums", "32")
            .with_ext("invisibleTime", &invisible.as_millis().to_string())
            .with_ext("pollTime", "0")
            .with_ext("bornTime", "0")
            .with_ext("initMode", "0");
        let response = self.call(member, request).await.ok()?;
        if response.code == POLLING_TIMEOUT {
            return Some(Vec::new());
        }
        let popped = response.ext_fields.get("popTime").filter(|_| response.code == SUCCESS)?;
        let popped = |message: StoredMessage| {
            let StoredMessage { queue, offset, value, .. } = message;
            PoppedMessage { queue, offset, value, receipt: self.receipt(queue, offset, popped, invisible) }
        };
        Some(stored::records(&response.body)?.into_iter().map(popped).collect())
    }

    fn receipt(&self, queue: u32, offset: u64, popped: &str, invisible: Duration) -> String {
        format!(
            "{offset} {popped} {} 0 0 {} {queue} {offset}",
            invisible.as_millis(),
            self.cluster.broker_name
        )
    }

    /// Changes a message's invisible time. Returns the message with its new receipt.
    pub async fn hide(
        &self,
        member: Member,
        group: &str,
        message: &PoppedMessage,
        time: Duration,
    ) -> Option<PoppedMessage> {
        let request =
            receipt_request(RequestCode::ChangeMessageInvisibleTime, &self.cluster.topic, group, message);
        let request = request.with_ext("invisibleTime", &time.as_millis().to_string());
        let response = self.call(member, request).await.ok().filter(|response| response.code == SUCCESS)?;
        let receipt = self.receipt(message.queue, message.offset, response.ext_fields.get("popTime")?, time);
        Some(PoppedMessage { receipt, ..*message })
    }

    /// Acknowledges a message.
    pub async fn acknowledge(
        &self,
        member: Member,
        topic: &str,
        group: &str,
        message: &PoppedMessage,
    ) -> Completion {
        self.call_for_ack(member, receipt_request(RequestCode::AckMessage, topic, group, message)).await
    }

    /// Forwards a message to the dead letter queue.
    pub async fn dead_letter(
        &self,
        member: Member,
        topic: &str,
        group: &str,
        message: &PoppedMessage,
    ) -> Completion {
        self.call_for_ack(member, receipt_request(RequestCode::ForwardToDeadLetters, topic, group, message))
            .await
    }
}

/// A request about a popped message.
fn receipt_request(code: RequestCode, topic: &str, group: &str, message: &PoppedMessage) -> RemotingCommand {
    RemotingCommand::request(code)
        .with_ext("consumerGroup", group)
        .with_ext("topic", topic)
        .with_ext("queueId", &message.queue.to_string())
        .with_ext("extraInfo", &message.receipt)
        .with_ext("offset", &message.offset.to_string())
}
