//! gRPC producers, each with one connection and a fixed limit of sends in flight.

use std::fmt::Write;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use grpc::messages::{
    Digest, DigestType, Encoding, EndTransactionRequest, Message, MessageType, Resource, SendMessageRequest,
    SendMessageResponse, SystemProperties, Timestamp, TransactionResolution, TransactionSource,
};

use super::TargetOptions;
use super::client::{self, CallTag, Client, is_ok};
use super::connection::CallResponse;
use super::rounds::{self, RoundDriver};
use crate::load::LoadResult;

/// The messages. The topic must be of their type.
#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct MessageOptions {
    /// Message body in bytes.
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// Send FIFO messages, to so many message groups in turn.
    #[arg(long, group = "type", value_parser = clap::value_parser!(u64).range(1..))]
    message_groups: Option<u64>,
    /// Send messages that are delivered so many milliseconds after the load began.
    #[arg(long, group = "type")]
    delay_ms: Option<u32>,
    /// Send each message as a transaction, which counts when its commit is acknowledged.
    #[arg(long, group = "type")]
    transactions: bool,
}

impl MessageOptions {
    fn message_type(&self) -> MessageType {
        match self {
            Self { message_groups: Some(_), .. } => MessageType::Fifo,
            Self { delay_ms: Some(_), .. } => MessageType::Delay,
            Self { transactions: true, .. } => MessageType::Transaction,
            _ => MessageType::Normal,
        }
    }
}

/// Sends until the measurement ends.
pub(super) async fn run(
    target: &TargetOptions,
    shape: &MessageOptions,
    in_flight: usize,
) -> anyhow::Result<LoadResult> {
    let body = Bytes::from(vec![b'x'; shape.size]);
    let now_ms = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?;
    let system = SystemProperties {
        message_type: shape.message_type() as i32,
        delivery_timestamp: shape.delay_ms.map(|delay| Timestamp::from_ms(now_ms + i64::from(delay))),
        // As Java's clients write it.
        body_digest: Some(Digest {
            r#type: DigestType::Crc32 as i32,
            checksum: format!("{:X}", crc32fast::hash(&body)),
        }),
        body_encoding: Encoding::Identity as i32,
        born_host: "mqload".to_owned(),
        ..SystemProperties::default()
    };
    let topic = Some(Resource::named(&target.topic));
    let message = Message { topic, body, system_properties: Some(system), ..Message::default() };
    let mut clients = Vec::new();
    for number in 0..target.connections {
        let request = SendMessageRequest { messages: vec![message.clone()] };
        let prefix = format!("01{:08X}{number:08X}", std::process::id());
        clients.push((client::producer(target).await?, Producer { request, shape: *shape, prefix, sent: 0 }));
    }
    rounds::run(target, clients, (in_flight, 1)).await
}

struct Producer {
    request: SendMessageRequest,
    shape: MessageOptions,
    /// The prefix of this producer's message ids, which have 34 characters like Java's.
    prefix: String,
    sent: u64,
}

impl RoundDriver for Producer {
    fn start_round(&mut self, client: &mut Client, tag: CallTag) {
        self.sent += 1;
        if let Some(system) = &mut self.request.messages[0].system_properties {
            system.message_id.clone_from(&self.prefix);
            // Writing to a `String` cannot fail.
            write!(system.message_id, "{:016X}", self.sent).unwrap_or_default();
            system.message_group = self.shape.message_groups.map(|groups| (self.sent % groups).to_string());
        }
        client.call("SendMessage", &self.request, tag);
    }

    fn on_response(
        &mut self,
        client: &mut Client,
        mut response: CallResponse<CallTag>,
    ) -> anyhow::Result<Option<(u64, u64)>> {
        // A commit's response decodes as a send response without entries.
        let mut send_response = response.single_message::<SendMessageResponse>()?;
        let is_stored = is_ok(send_response.status.as_ref());
        if let Some(half) = send_response.entries.pop().filter(|_| is_stored && self.shape.transactions) {
            let commit = EndTransactionRequest {
                topic: self.request.messages[0].topic.clone(),
                message_id: half.message_id,
                transaction_id: half.transaction_id,
                resolution: TransactionResolution::Commit as i32,
                source: TransactionSource::Client as i32,
                trace_context: String::new(),
            };
            client.call("EndTransaction", &commit, response.tag);
            return Ok(None);
        }
        Ok(Some((u64::from(is_stored), u64::from(!is_stored))))
    }
}
