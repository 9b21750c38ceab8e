//! Orderly consumption: one batch of a queue at a time, and only while this consumer holds the broker's lock. Failed
//! messages are retried before any later one.

use std::sync::Arc;
use std::time::Duration;

use protocol::message::MessageExt;

use super::Consumer;
use super::assigned_queue::AssignedQueue;
use super::concurrent::{call_listener, restore_original_topics};
use super::listener::{ConsumeOutcome, Delivery};
use super::rebalance::unlock_queue;
use super::send_back::DEAD_LETTER_LEVEL;

/// How often the worker checks its lock, which may expire without notice.
const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Consumes a queue until it is revoked, then releases its lock.
pub(crate) async fn consume_loop(consumer: Arc<Consumer>, assigned: Arc<AssignedQueue>) {
    while !assigned.is_dropped() && !consumer.is_stopping() {
        let messages = if consumer.may_consume(&assigned, consumer.client.runtime.now()) {
            assigned.state.lock().process_queue.take(consumer.config.consume_batch_max.max(1))
        } else {
            Vec::new()
        };
        if messages.is_empty() {
            let _ = tokio::time::timeout(LOCK_CHECK_INTERVAL, assigned.worker_wakeup.notified()).await;
            continue;
        }
        consume(&consumer, &assigned, restore_original_topics(messages)).await;
    }
    if consumer.needs_lock() {
        unlock_queue(&consumer, &assigned.queue).await;
    }
}

async fn consume(consumer: &Arc<Consumer>, assigned: &Arc<AssignedQueue>, messages: Vec<MessageExt>) {
    let listener = consumer.listener.as_ref().expect("a push consumer has a listener");
    let delivery = Delivery::new(messages, assigned.queue.clone());
    let outcome = call_listener(consumer, listener, delivery.clone()).await;
    match outcome {
        ConsumeOutcome::Success => {
            let offsets: Vec<u64> = delivery.iter().map(|message| message.queue_offset).collect();
            consumer.mark_consumed(assigned, offsets);
        }
        ConsumeOutcome::Later { .. } => {
            let to_retry = handle_failure(consumer, assigned, delivery.into_messages(), outcome).await;
            if !to_retry.is_empty() {
                assigned.state.lock().process_queue.requeue(to_retry);
                tokio::time::sleep(consumer.config.suspend).await;
            }
        }
    }
}

/// Returns the messages to retry. Dead-letters those that the listener rejected or that failed too often, so that the
/// queue can continue.
async fn handle_failure(
    consumer: &Consumer,
    assigned: &AssignedQueue,
    messages: Vec<MessageExt>,
    outcome: ConsumeOutcome,
) -> Vec<MessageExt> {
    let max = consumer.config.reconsume_times_max;
    let mut to_retry = Vec::new();
    for mut message in messages {
        let is_exhausted = max >= 0 && message.reconsume_times >= max;
        if outcome == ConsumeOutcome::DEAD_LETTER || is_exhausted {
            let sent = if is_exhausted {
                // The broker dead-letters a retry whose count exceeds `max`.
                consumer.send_to_retry_topic(&message, max).await
            } else {
                consumer.send_back(&message, &assigned.queue, DEAD_LETTER_LEVEL).await
            };
            match sent {
                Ok(()) => {
                    consumer.mark_consumed(assigned, [message.queue_offset]);
                    continue;
                }
                Err(error) => {
                    tracing::warn!(queue = ?assigned.queue, offset = message.queue_offset, %error, "failed to send a dead letter");
                }
            }
        }
        message.reconsume_times += 1;
        to_retry.push(message);
    }
    to_retry
}
