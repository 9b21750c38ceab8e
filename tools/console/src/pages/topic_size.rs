//! Estimates the bytes of a topic's messages.
//!
//! No broker counts them, because all topics share one log. So the console reads the sizes in the consume queues: all
//! of them for a small topic, and evenly spread samples for a large one.

use admin::concurrency::call_all;
use protocol::body::{MessageQueue, QueryConsumeQueueResponseBody};
use protocol::header::QueryConsumeQueueRequestHeader;
use protocol::{RemotingCommand, RequestCode};
use serde::Serialize;

use crate::console::Console;
use crate::error::ConsoleError;
use crate::pages::topics::fetch_topic_stats;
use crate::response_cache::{BrokerDataGaps, RESPONSE_TIMEOUT};

/// The most requests for one estimate.
const SAMPLES_MAX: i64 = 32;
/// Messages in one sample.
const SAMPLE_SIZE: i64 = 256;

#[derive(Debug, Serialize)]
pub(super) struct TopicSize {
    /// What one replica stores, with headers and properties; `None` if no sample could be read.
    bytes: Option<i64>,
    /// Whether every message was counted.
    is_exact: bool,
}

/// A queue's min and max offset.
type OffsetRange = (i64, i64);

pub(super) async fn show(console: &Console, name: &str) -> Result<TopicSize, ConsoleError> {
    let list = console.metadata.topics_refreshed_if_missing(&console.session, name).await?;
    let unknown = || ConsoleError::NotFound { what: "topic", name: name.to_owned() };
    let brokers: Vec<String> = list.find(name).ok_or_else(unknown)?.configs.into_keys().collect();
    let (stats, late) = fetch_topic_stats(console, name, &brokers).await;
    let (mut queues, mut ranges) = (Vec::new(), Vec::new());
    for (broker, stats) in &stats {
        for (queue, offsets) in &stats.offset_table {
            queues.push(MessageQueue::new(name, broker, queue.queue_id));
            ranges.push((offsets.min_offset, offsets.max_offset.max(offsets.min_offset)));
        }
    }
    let (masters, queues) = (&console.metadata.masters(&console.session).await?, &queues);
    let responses = call_all(samples(&ranges), |(at, from, count): (usize, i64, i64)| async move {
        let header = QueryConsumeQueueRequestHeader {
            topic: Some(name.into()),
            queue_id: queues[at].queue_id,
            index: from,
            count: i32::try_from(count).ok()?,
            consumer_group: None,
        };
        let request = RemotingCommand::request_with(RequestCode::QueryConsumeQueue, &header);
        let address = masters.get(&queues[at].broker_name)?;
        let fetch = console.session.fetch_body::<QueryConsumeQueueResponseBody>(address, request);
        let body = tokio::time::timeout(RESPONSE_TIMEOUT, fetch).await.ok()?.ok()?;
        // For messages that only tiered storage has, a broker returns its first local ones instead.
        Some((body.queue_data?, from >= body.min_queue_index))
    });
    let (mut read, mut bytes, mut is_exact) = (0_i128, 0_i128, late == BrokerDataGaps::default());
    for (units, is_local) in responses.await.into_iter().flatten() {
        is_exact &= is_local;
        for unit in units {
            // RocketMQ pads the start of a consume queue file with units of size `i32::MAX`.
            bytes += if unit.physic_size == i32::MAX { 0 } else { i128::from(unit.physic_size) };
            read += 1;
        }
    }
    let total = i128::from(message_count(&ranges));
    let bytes = if total == 0 && is_exact { Some(0) } else { (bytes * total).checked_div(read) };
    Ok(TopicSize {
        bytes: bytes.and_then(|bytes| bytes.try_into().ok()),
        is_exact: is_exact && read == total,
    })
}

fn message_count(queues: &[OffsetRange]) -> i64 {
    queues.iter().map(|(min, max)| max - min).sum()
}

/// What to read: the index of a queue, the first offset, and the number of messages.
fn samples(queues: &[OffsetRange]) -> Vec<(usize, i64, i64)> {
    let sample = |at: usize, from: i64| (at, from, SAMPLE_SIZE.min(queues[at].1 - from));
    let needed: i64 = queues.iter().map(|(min, max)| (max - min + SAMPLE_SIZE - 1) / SAMPLE_SIZE).sum();
    let mut found = Vec::new();
    if needed <= SAMPLES_MAX {
        for (at, (min, max)) in queues.iter().enumerate() {
            found.extend(
                (*min..*max).filter(|from| (from - min) % SAMPLE_SIZE == 0).map(|from| sample(at, from)),
            );
        }
        return found;
    }
    // Sample at equal steps across the concatenated queues, so that all samples have the same weight.
    let (step, mut ahead) = ((message_count(queues) + SAMPLES_MAX - 1) / SAMPLES_MAX, 0);
    for (at, (min, max)) in queues.iter().enumerate() {
        while ahead < max - min {
            found.push(sample(at, min + ahead));
            ahead += step;
        }
        ahead -= max - min;
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_topic_is_read_whole_and_a_large_one_in_proportion_to_its_queues() {
        assert_eq!(samples(&[(5, 5), (10, 300), (0, 1)]), [(1, 10, 256), (1, 266, 34), (2, 0, 1)]);
        let large = samples(&[(0, 3_000_000), (7, 7), (500, 1_000_500)]);
        let samples_in = |queue| large.iter().filter(|(at, ..)| *at == queue).count();
        assert_eq!([0, 1, 2].map(samples_in), [24, 0, 8]);
        assert_eq!(samples(&[(0, 1); 10_000]).len(), 32);
    }
}
