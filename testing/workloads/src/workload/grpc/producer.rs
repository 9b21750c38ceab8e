//! Producers that repeat a send without a successful answer, as RocketMQ's 5.x clients do.

use grpc::messages::{ClientType, Encoding, Message, MessageType, Resource, SystemProperties, Timestamp};

use super::caller::Caller;
use super::session::Session;
use crate::history::{Call, Ended};
use crate::workload::field::Field;
use crate::workload::pace::Pace;
use crate::workload::{Boxed, Wire, body, lanes};

/// How often a message is sent at most. Source: RocketMQ's 5.x clients, `ProducerBuilder.setMaxAttempts`.
const ATTEMPTS_MAX: usize = 3;

/// One message in this many has a message group, which an ordinary consumer group ignores.
const GROUPED_EVERY: u64 = 4;

/// Producers of messages with and without a message group.
pub(super) fn of_any(field: &Field) -> Vec<Boxed<()>> {
    let count = Pace::lanes(field.rate);
    let group = |value: u64| value.is_multiple_of(GROUPED_EVERY).then(|| format!("group {}", value % 16));
    let send = |value| Call::Send { queue: 0, value };
    lanes(0..count, |lane| produce(field.clone(), (lane, count), group, send)).collect()
}

/// Producers of one message group each.
pub(super) fn of_groups(field: &Field) -> Vec<Boxed<()>> {
    let count = Pace::lanes(field.rate);
    let producer = |stream| {
        let group = move |_| Some(format!("group {stream}"));
        produce(field.clone(), (stream, count), group, move |value| Call::SendOrdered { stream, value })
    };
    lanes(0..count, producer).collect()
}

/// Sends unique values until the lanes end. `message_group` chooses the group of each message, if it has one; `call` is what the history
/// says of it.
async fn produce(
    field: Field,
    (lane, lanes): (u32, u32),
    message_group: impl Fn(u64) -> Option<String>,
    call: impl Fn(u64) -> Call,
) {
    let process = field.process();
    let dice = field.dice.fork(&format!("producer {lane}"));
    let mut pace = Pace::new(field.rate, lanes, lane, dice.fork("pace"));
    let id = format!("producer-{process}");
    let caller = Caller::new(&field.cluster, field.cluster.members(), id, dice.fork("balancer"));
    let _session = Session::start(&caller, ClientType::Producer, &field.cluster.topic, None);
    let mut sequence = 0;
    while field.next_turn(&mut pace).await {
        let value = u64::from(process) << 32 | sequence;
        sequence += 1;
        let message = message(&field, value, message_group(value));
        let ended = field.record(process, call(value), send(&caller, &message)).await;
        if matches!(ended, Ended::Ok(_)) {
            field.acknowledged(value);
        }
    }
}

/// Sends a message to one endpoint after the other until one acknowledges it.
async fn send(caller: &Caller, message: &Message) -> Ended {
    let mut outcome = Ended::Fail("it was not sent".to_owned());
    for _ in 0..ATTEMPTS_MAX {
        match caller.send(message.clone()).await {
            done @ Ended::Ok(_) => return done,
            // An attempt of unknown outcome may have stored the message, whatever became of the others.
            unknown @ Ended::Unknown(_) => outcome = unknown,
            refused @ Ended::Fail(_) if !matches!(outcome, Ended::Unknown(_)) => outcome = refused,
            Ended::Fail(_) => {}
        }
    }
    outcome
}

fn message(field: &Field, value: u64, message_group: Option<String>) -> Message {
    let kind = if message_group.is_some() { MessageType::Fifo } else { MessageType::Normal };
    let system = SystemProperties {
        message_id: Wire::key(value),
        message_type: kind as i32,
        body_encoding: Encoding::Identity as i32,
        born_timestamp: Some(Timestamp::from_ms(field.cluster.runtime.unix_ms())),
        message_group,
        ..SystemProperties::default()
    };
    Message {
        topic: Some(Resource::named(&field.cluster.topic)),
        system_properties: Some(system),
        body: body::encode(value, field.body_bytes).into(),
        ..Message::default()
    }
}
