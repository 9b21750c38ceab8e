//! Concurrent, unordered consumption. Failed messages are sent back to the broker, which redelivers them later.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use protocol::body::MessageModel;
use protocol::message::MessageExt;
use protocol::{properties, topic};

use super::Consumer;
use super::assigned_queue::AssignedQueue;
use super::listener::{ConsumeOutcome, Delivery, Listener};
use super::send_back::DEAD_LETTER_LEVEL;

/// The delay before retrying locally a message that could not be sent back. Source: RocketMQ 5.3.3
/// `ConsumeMessageConcurrentlyService.submitConsumeRequestLater`.
const LOCAL_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The loop of one worker task: passes batches from any assigned queue to the listener.
pub(crate) async fn consume_loop(consumer: Arc<Consumer>) {
    while let Some(assigned) = consumer.ready_queues.next().await {
        let messages = assigned.state.lock().process_queue.take(consumer.config.consume_batch_max.max(1));
        if messages.is_empty() || assigned.is_dropped() {
            continue;
        }
        consume(&consumer, &assigned, messages).await;
    }
}

async fn consume(consumer: &Arc<Consumer>, assigned: &Arc<AssignedQueue>, messages: Vec<MessageExt>) {
    let listener = consumer.listener.as_ref().expect("a push consumer has a listener");
    let delivery = Delivery::new(restore_original_topics(messages), assigned.queue.clone());
    let outcome = call_listener(consumer, listener, delivery.clone()).await;
    if assigned.is_dropped() {
        // The queue was revoked meanwhile. Its new owner consumes these messages again.
        return;
    }
    let offsets: Vec<u64> = delivery.iter().map(|message| message.queue_offset).collect();
    match outcome {
        ConsumeOutcome::Success => consumer.mark_consumed(assigned, offsets),
        ConsumeOutcome::DEAD_LETTER => {
            send_back_all(consumer, assigned, delivery.into_messages(), DEAD_LETTER_LEVEL).await;
        }
        ConsumeOutcome::Later { .. } if consumer.config.model == MessageModel::Broadcasting => {
            tracing::warn!(queue = ?assigned.queue, ?offsets, "failed to consume broadcast messages; they are not retried");
            consumer.mark_consumed(assigned, offsets);
        }
        ConsumeOutcome::Later { delay_level } => {
            send_back_all(consumer, assigned, delivery.into_messages(), delay_level).await;
        }
    }
}

/// Calls the listener; a panic or a timeout counts as a failure.
pub(crate) async fn call_listener(
    consumer: &Consumer,
    listener: &Listener,
    delivery: Delivery,
) -> ConsumeOutcome {
    let count = delivery.len() as u64;
    let call = AssertUnwindSafe(listener.call(delivery)).catch_unwind();
    let outcome = match tokio::time::timeout(consumer.config.consume_timeout, call).await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) | Err(_) => ConsumeOutcome::LATER,
    };
    let counter = if outcome == ConsumeOutcome::Success { &consumer.consumed } else { &consumer.failed };
    counter.fetch_add(count, Ordering::Relaxed);
    outcome
}

async fn send_back_all(
    consumer: &Arc<Consumer>,
    assigned: &Arc<AssignedQueue>,
    messages: Vec<MessageExt>,
    delay_level: i32,
) {
    let (mut done, mut unsent) = (Vec::new(), Vec::new());
    for message in messages {
        match consumer.send_back(&message, &assigned.queue, delay_level).await {
            Ok(()) => done.push(message.queue_offset),
            Err(error) => {
                tracing::warn!(queue = ?assigned.queue, offset = message.queue_offset, %error, "failed to send a message back for a retry");
                unsent.push(message);
            }
        }
    }
    consumer.mark_consumed(assigned, done);
    if !unsent.is_empty() {
        let (this, assigned) = (consumer.clone(), assigned.clone());
        consumer.spawn_background(async move {
            tokio::time::sleep(LOCAL_RETRY_DELAY).await;
            assigned.state.lock().process_queue.requeue(unsent);
            this.ready_queues.push(&assigned, 1);
        });
    }
}

/// Restores the original topic of retried messages, which arrive under the group's retry topic.
pub(crate) fn restore_original_topics(mut messages: Vec<MessageExt>) -> Vec<MessageExt> {
    for message in &mut messages {
        if topic::is_retry(&message.topic)
            && let Some(origin) = message.properties.get(properties::RETRY_TOPIC)
        {
            message.topic = origin.to_owned();
        }
    }
    messages
}
