//! A producer for the commands that send messages, and its results as RocketMQ shows them.

use std::time::{Duration, Instant};

use net::Resolver;
use trireme_client::{
    Client, ClientError, Message, MessageQueue, Producer, ProducerConfig, SendResult, SendStatus,
};

use crate::error::AdminError;
use crate::offsets::queue_text;
use crate::output::JsonObject;
use crate::session::Session;

/// The timeout for listing the brokers, whose host names are resolved in advance.
const BROKER_LIST_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct ToolProducer {
    client: Client,
    producer: Producer,
}

impl ToolProducer {
    pub async fn start(session: &Session, group: &str) -> anyhow::Result<Self> {
        // Resolve host names first: DNS may take longer than a send's timeout. The producer reports name server
        // failures.
        Resolver::System.await_first_lookups(session.name_servers()?).await;
        if let Ok(Ok(brokers)) = tokio::time::timeout(BROKER_LIST_TIMEOUT, session.registered_brokers()).await
        {
            let addresses: Vec<String> =
                brokers.into_values().flat_map(|broker| broker.broker_addrs.into_values()).collect();
            Resolver::System.await_first_lookups(&addresses).await;
        }
        let client = Client::start(session.client_config()?)?;
        let producer = Producer::start(&client, ProducerConfig::new(group))?;
        Ok(Self { client, producer })
    }

    /// The topic's queues that can be sent to.
    pub async fn queues(&self, topic: &str) -> Result<Vec<MessageQueue>, ClientError> {
        self.producer.queues(topic).await
    }

    /// Sends a message, to this queue if one is named, and measures how long it took.
    pub async fn send(
        &self,
        message: Message,
        queue: Option<&MessageQueue>,
    ) -> (Result<SendResult, ClientError>, Duration) {
        let started_at = Instant::now();
        let sent = match queue {
            Some(queue) => self.producer.send_to(message, queue).await,
            None => self.producer.send(message).await,
        };
        (sent, started_at.elapsed())
    }

    /// Leaves the group and closes the connections.
    pub async fn stop(self) {
        self.producer.stop().await;
        self.client.stop().await;
    }
}

/// Records an authentication or authorization failure in the session, for a command that otherwise only counts failed sends.
pub(crate) fn record_denial(session: &Session, error: &ClientError) {
    match error {
        ClientError::Refused { peer, code, remark } => {
            let remark = remark.clone().unwrap_or_default();
            if auth::is_denial(*code, &remark) {
                session.record_denial(AdminError::Refused { peer: peer.clone(), code: *code, remark });
            }
        }
        ClientError::BudgetSpent { last, .. } => record_denial(session, last),
        _ => {}
    }
}

pub(crate) fn status_name(status: SendStatus) -> &'static str {
    match status {
        SendStatus::Ok => "SEND_OK",
        SendStatus::FlushDiskTimeout => "FLUSH_DISK_TIMEOUT",
        SendStatus::FlushSlaveTimeout => "FLUSH_SLAVE_TIMEOUT",
        SendStatus::SlaveNotAvailable => "SLAVE_NOT_AVAILABLE",
    }
}

pub(crate) fn result_text(sent: &SendResult) -> String {
    format!(
        "SendResult [sendStatus={}, msgId={}, offsetMsgId={}, messageQueue={}, queueOffset={}, recallHandle=null]",
        status_name(sent.status),
        sent.message_id(),
        sent.offset_message_ids.first().map_or("null", String::as_str),
        queue_text(&sent.queue),
        sent.queue_offset,
    )
}

pub(crate) fn to_json_object(sent: &SendResult) -> JsonObject {
    JsonObject::from_body(&sent.queue)
        .text("sendStatus", status_name(sent.status))
        .text("msgId", sent.message_id())
        .text("offsetMsgId", sent.offset_message_ids.first().map_or("", String::as_str))
        .value("queueOffset", &i64::try_from(sent.queue_offset).unwrap_or(i64::MAX))
}

pub(crate) fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by RocketMQ 5.3.3 for `mqadmin sendMsgStatus`.
    #[test]
    fn a_result_is_shown_as_rocketmqs() {
        let sent = SendResult {
            status: SendStatus::Ok,
            message_ids: vec!["ID".to_owned()],
            offset_message_ids: vec!["OFF".to_owned()],
            queue: MessageQueue::new("broker-a", "broker-a", 0),
            queue_offset: 1,
            transaction_id: None,
            recall_handle: None,
        };
        assert_eq!(
            result_text(&sent),
            "SendResult [sendStatus=SEND_OK, msgId=ID, offsetMsgId=OFF, messageQueue=MessageQueue \
             [topic=broker-a, brokerName=broker-a, queueId=0], queueOffset=1, recallHandle=null]"
        );
    }
}
