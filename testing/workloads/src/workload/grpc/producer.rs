//! Producers that retry a failed send, as RocketMQ's 5.x clients do.

use grpc::messages::{ClientType, Encoding, Message, MessageType, Resource, SystemProperties, Timestamp};

use super::grpc_client::GrpcClient;
use super::session::Session;
use crate::history::{Call, Completion};
use crate::workload::context::WorkloadContext;
use crate::workload::pacer::Pacer;
use crate::workload::{BoxFuture, BrokerClient, body, box_workers};

/// How often a message is sent at most. Source: RocketMQ's 5.x clients, `ProducerBuilder.setMaxAttempts`.
const ATTEMPTS_MAX: usize = 3;

/// One message in this many has a message group, which an ordinary consumer group ignores.
const GROUPED_ONE_IN: u64 = 4;

/// Producers of messages with and without a message group.
pub(super) fn mixed_workers(ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
    let count = Pacer::worker_count(ctx.rate);
    let group = |value: u64| value.is_multiple_of(GROUPED_ONE_IN).then(|| format!("group {}", value % 16));
    let send = |value| Call::Send { queue: 0, value };
    box_workers(0..count, |worker| produce(ctx.clone(), worker, count, group, send)).collect()
}

/// Producers of one message group each.
pub(super) fn ordered_workers(ctx: &WorkloadContext) -> Vec<BoxFuture<()>> {
    let count = Pacer::worker_count(ctx.rate);
    let producer = |stream| {
        let group = move |_| Some(format!("group {stream}"));
        produce(ctx.clone(), stream, count, group, move |value| Call::SendOrdered { stream, value })
    };
    box_workers(0..count, producer).collect()
}

/// Sends unique values until the workers stop. `message_group` chooses each message's group, and `call` its record in
/// the history.
async fn produce(
    ctx: WorkloadContext,
    worker: u32,
    worker_count: u32,
    message_group: impl Fn(u64) -> Option<String>,
    call: impl Fn(u64) -> Call,
) {
    let process = ctx.new_process_id();
    let rng = ctx.rng.fork(&format!("producer {worker}"));
    let mut pacer = Pacer::new(ctx.rate, worker_count, worker, rng.fork("pace"));
    let id = format!("producer-{process}");
    let client = GrpcClient::new(&ctx.cluster, ctx.cluster.members(), id, rng.fork("balancer"));
    let _session = Session::start(&client, ClientType::Producer, &ctx.cluster.topic, None);
    let mut sequence = 0;
    while ctx.wait_for_next_op(&mut pacer).await {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let message = message(&ctx, value, message_group(value));
        let completion = ctx.record(process, call(value), send(&client, &message)).await;
        if matches!(completion, Completion::Ok(_)) {
            ctx.record_acked_send(value);
        }
    }
}

/// Sends a message to one endpoint after the other until one acknowledges it.
async fn send(client: &GrpcClient, message: &Message) -> Completion {
    let mut outcome = Completion::Fail("it was not sent".to_owned());
    for _ in 0..ATTEMPTS_MAX {
        match client.send(message.clone()).await {
            done @ Completion::Ok(_) => return done,
            // An attempt of unknown outcome may have stored the message, even if later ones are rejected.
            unknown @ Completion::Unknown(_) => outcome = unknown,
            refused @ Completion::Fail(_) if !matches!(outcome, Completion::Unknown(_)) => outcome = refused,
            Completion::Fail(_) => {}
        }
    }
    outcome
}

fn message(ctx: &WorkloadContext, value: u64, message_group: Option<String>) -> Message {
    let kind = if message_group.is_some() { MessageType::Fifo } else { MessageType::Normal };
    let system = SystemProperties {
        message_id: BrokerClient::unique_key(value),
        message_type: kind as i32,
        body_encoding: Encoding::Identity as i32,
        born_timestamp: Some(Timestamp::from_ms(ctx.cluster.runtime.unix_ms())),
        message_group,
        ..SystemProperties::default()
    };
    Message {
        topic: Some(Resource::named(&ctx.cluster.topic)),
        system_properties: Some(system),
        body: body::encode(value, ctx.body_bytes).into(),
        ..Message::default()
    }
}
