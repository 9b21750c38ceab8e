//! Consumers that receive messages and acknowledge each with a call of its own, as RocketMQ's clients do.

use anyhow::bail;
use grpc::messages::receive_message_response::Content;
use grpc::messages::{
    AckMessageEntry, AckMessageRequest, AckMessageResponse, ClientType, Code, Duration, Message,
    ReceiveMessageRequest, ReceiveMessageResponse, Resource,
};

use super::TargetOptions;
use super::client::{self, CallTag, Client, all_messages, is_ok};
use super::connection::CallResponse;
use super::rounds::{self, RoundDriver};
use crate::load::LoadResult;

/// Consumes until the measurement ends. A latency is the time from a call to receive until the last of its messages is acknowledged.
pub(super) async fn run(target: &TargetOptions, group: &str, batch: i32) -> anyhow::Result<LoadResult> {
    let mut clients = Vec::new();
    for _ in 0..target.connections {
        let (client, queue) = client::consumer(target, group, ClientType::SimpleConsumer).await?;
        let group = Some(Resource::named(group));
        let receive = ReceiveMessageRequest {
            group: group.clone(),
            message_queue: Some(queue),
            filter_expression: Some(all_messages()),
            batch_size: batch,
            invisible_duration: Some(Duration::from_ms(60_000)),
            auto_renew: false,
            long_polling_timeout: Some(Duration::from_ms(5_000)),
            attempt_id: None,
        };
        let acknowledge =
            AckMessageRequest { group, topic: Some(Resource::named(&target.topic)), entries: Vec::new() };
        clients.push((client, Consumer { receive, acknowledge, in_flight: 0, acknowledged: 0, refused: 0 }));
    }
    rounds::run(target, clients, (1, batch.unsigned_abs())).await
}

struct Consumer {
    receive: ReceiveMessageRequest,
    acknowledge: AckMessageRequest,
    /// This round's acks: in flight, succeeded, and refused.
    in_flight: u64,
    acknowledged: u64,
    refused: u64,
}

impl RoundDriver for Consumer {
    fn start_round(&mut self, client: &mut Client, tag: CallTag) {
        (self.acknowledged, self.refused) = (0, 0);
        client.call("ReceiveMessage", &self.receive, tag);
    }

    fn on_response(
        &mut self,
        client: &mut Client,
        mut response: CallResponse<CallTag>,
    ) -> anyhow::Result<Option<(u64, u64)>> {
        if self.in_flight > 0 {
            let is_served = is_ok(response.single_message::<AckMessageResponse>()?.status.as_ref());
            self.acknowledged += u64::from(is_served);
            self.refused += u64::from(!is_served);
            self.in_flight -= 1;
        }
        while let Some(part) = response.next::<ReceiveMessageResponse>()? {
            match part.content {
                Some(Content::Message(message)) => self.acknowledge(client, *message, response.tag),
                Some(Content::Status(status))
                    if !status.is_ok() && status.code != Code::MessageNotFound as i32 =>
                {
                    bail!("a receive was refused: {status:?}")
                }
                _ => {}
            }
        }
        Ok((self.in_flight == 0).then_some((self.acknowledged, self.refused)))
    }
}

impl Consumer {
    fn acknowledge(&mut self, client: &mut Client, message: Message, tag: CallTag) {
        let system = message.system_properties.unwrap_or_default();
        let receipt_handle = system.receipt_handle.unwrap_or_default();
        self.acknowledge.entries =
            vec![AckMessageEntry { message_id: system.message_id, receipt_handle, lite_topic: None }];
        client.call("AckMessage", &self.acknowledge, tag);
        self.in_flight += 1;
    }
}
