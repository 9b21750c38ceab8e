//! Estimates how many messages of a queue's backlog have certain tags, from the hashes in its consume queue.
//!
//! A queue is divided into spans that grow with their distance from its end. Each span is sampled once per scrape and
//! shared by all groups, so reads depend neither on the number of groups nor much on their lag. The spans grow slowly,
//! because tags come in bursts that a sample may miss.
//!
//! Invariant: an estimate is 0 only if no message matches, so that an autoscaler never wrongly stops the last consumer.
//! Messages that cannot be sampled count as matches.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use store::{ConsumeQueue, MessageStore};

/// The length of the span at a queue's end.
const FIRST_SPAN: u64 = 64;
/// The length of an older span is its distance from the queue's end, divided by this.
const DISTANCE_DIVISOR: u64 = 4;
/// The most consume queue entries (units) that are read per span. The last 1,024 messages of a queue are counted exactly.
const SAMPLE_UNITS_MAX: u64 = 256;
/// The most units that are read per scrape. Each takes 16 bytes until the metrics page is written.
const PAGE_UNITS_MAX: u64 = 2 << 20;

#[derive(Default)]
pub(super) struct TagSamples {
    queues: HashMap<(Arc<str>, u32), QueueSamples>,
    units_read: u64,
}

struct QueueSamples {
    /// The queue's end when it was first sampled.
    end: u64,
    /// From the end backwards, as far as a group has needed them.
    spans: Vec<SampledSpan>,
}

struct SampledSpan {
    offsets: Range<u64>,
    /// The sample reaches from here to the span's end.
    sampled_from: u64,
    /// The tag hash and the offset of each sampled message, sorted.
    sample: Vec<(i64, u64)>,
}

impl TagSamples {
    /// Estimates how many messages from an offset to the queue's end have one of these tag hashes. `None` for an unknown queue.
    pub(super) fn count(
        &mut self,
        store: &MessageStore,
        topic: &str,
        queue: u32,
        from: u64,
        tags: &[i64],
    ) -> Option<u64> {
        let queue = store.find_queue(topic, queue)?;
        let key = (Arc::clone(queue.topic()), queue.queue_id());
        let new = || QueueSamples { end: queue.max_offset(), spans: Vec::new() };
        let QueueSamples { end, spans } = self.queues.entry(key).or_insert_with(new);
        let mut covered_from = spans.last().map_or(*end, |span| span.offsets.start);
        while covered_from > from {
            let length = ((*end - covered_from) / DISTANCE_DIVISOR).max(FIRST_SPAN);
            let offsets = covered_from.saturating_sub(length)..covered_from;
            covered_from = offsets.start;
            let span =
                SampledSpan::read(&queue, offsets, SAMPLE_UNITS_MAX.min(PAGE_UNITS_MAX - self.units_read));
            self.units_read += span.offsets.end - span.sampled_from;
            spans.push(span);
        }
        let newer = queue.max_offset().saturating_sub(from.max(*end));
        Some(newer + estimate(spans, from, tags))
    }
}

/// The matching messages of these spans from an offset on.
fn estimate(spans: &[SampledSpan], from: u64, tags: &[i64]) -> u64 {
    let spans = &spans[..spans.partition_point(|span| span.offsets.end > from)];
    let has_unsampled = spans.iter().any(|span| span.sampled_from > from.max(span.offsets.start));
    spans.iter().map(|span| span.count(from, tags)).sum::<u64>().max(u64::from(has_unsampled))
}

impl SampledSpan {
    fn read(queue: &ConsumeQueue, offsets: Range<u64>, units_max: u64) -> Self {
        let first = offsets.end.saturating_sub(units_max).max(queue.min_offset());
        let first = first.clamp(offsets.start, offsets.end);
        match read_sample(queue, first..offsets.end) {
            Some(sample) => Self { offsets, sampled_from: first, sample },
            None => Self { sampled_from: offsets.end, offsets, sample: Vec::new() },
        }
    }

    fn count(&self, from: u64, tags: &[i64]) -> u64 {
        let from = from.clamp(self.offsets.start, self.offsets.end);
        let before = |tag: i64, offset: u64| self.sample.partition_point(|unit| *unit < (tag, offset)) as u64;
        let matching: u64 = tags.iter().map(|tag| before(*tag, u64::MAX) - before(*tag, from)).sum();
        let length = self.offsets.end - from;
        match self.offsets.end - self.sampled_from {
            sampled if sampled >= length => matching,
            0 => length,
            sampled => matching.saturating_mul(length) / sampled,
        }
    }
}

/// `None` if a unit cannot be read.
fn read_sample(queue: &ConsumeQueue, offsets: Range<u64>) -> Option<Vec<(i64, u64)>> {
    let count = usize::try_from(offsets.end - offsets.start).ok()?;
    let mut units = Vec::with_capacity(count);
    while units.len() < count {
        let read_count = units.len();
        queue.units(offsets.start + read_count as u64, count - read_count, &mut units).ok()?;
        if units.len() == read_count || units[read_count..].iter().any(store::ConsumeQueueUnit::is_unwritten)
        {
            return None;
        }
    }
    let messages = units.iter().zip(offsets).filter(|(unit, _)| unit.is_message());
    let mut sample: Vec<_> = messages.map(|(unit, offset)| (unit.tags_code, offset)).collect();
    sample.sort_unstable();
    Some(sample)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_is_zero_only_if_every_message_was_seen() {
        let spans = [
            SampledSpan { offsets: 100..200, sampled_from: 190, sample: vec![(7, 191), (7, 195)] },
            SampledSpan { offsets: 0..100, sampled_from: 90, sample: Vec::new() },
        ];
        assert_eq!([0, 190, 192, 200].map(|from| estimate(&spans, from, &[7])), [20, 2, 1, 0]);
        assert_eq!([0, 100, 190].map(|from| estimate(&spans, from, &[8])), [1, 1, 0]);
        let unread = SampledSpan { offsets: 0..100, sampled_from: 100, sample: Vec::new() };
        assert_eq!(unread.count(40, &[7]), 60);
    }
}
