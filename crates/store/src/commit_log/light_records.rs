//! Assigns light queue offsets to appended records, and extracts light queue events (messages and expiries) from the log.
//!
//! A light queue is RocketMQ's LMQ: a cheap extra queue that a message is in besides its topic's queue. A lite topic is a
//! light queue below a parent topic.

use disk::Segments;
use protocol::light_queue;

use super::log_reader::LogReader;
use super::record::StoredRecord;
use crate::consume_queue::ConsumeQueueUnit;
use crate::error::StoreError;
use crate::light::LightBatch;
use crate::state::StoreState;

/// The queue of `light_queue::EXPIRY_TOPIC` that records deletions of light queues other than lite topics. Once it has a
/// record, new light queues start above all earlier offsets. The broker appends an empty record first, so that this holds
/// before any queue is deleted.
pub const LIGHT_DELETIONS_QUEUE: u32 = 1;
/// Every record is longer, so no queue's offsets grow faster than the log's position divided by this.
const RECORD_BYTES_MIN: u64 = 64;
/// Events per batch in a log scan.
const WALK_BATCH_EVENTS: usize = 1024;

/// Fills in the light queue offsets of the record at `position`. Returns whether it has placeholders for any.
#[inline]
pub(crate) fn assign_light_offsets(state: &StoreState, record: &mut [u8], position: u64) -> bool {
    if !light_queue::has_offset_placeholders(record) {
        return false;
    }
    let properties_at =
        record.len() - StoredRecord::parse(record).map_or(0, |record| record.properties.len());
    light_queue::fill_placeholders(&mut record[properties_at..], position, |name| {
        state.light.assign(name, position, || first_offset(state, name, position))
    });
    true
}

/// The first offset of a new light queue. After a deletion it lies above every offset used so far, so that a consumer with a
/// stale offset skips nothing in a recreated queue. Lite topics always start at 0.
fn first_offset(state: &StoreState, name: &str, position: u64) -> u64 {
    let deletions = || state.queues.find(light_queue::EXPIRY_TOPIC, LIGHT_DELETIONS_QUEUE);
    let is_raised = !name.starts_with(light_queue::LITE_PREFIX)
        && deletions().is_some_and(|queue| queue.max_offset() > 0);
    if is_raised { position / RECORD_BYTES_MIN } else { 0 }
}

/// Adds a record's light queue events to `batch`. Calls `tags_code` only if the record is in a light queue.
#[inline]
pub(crate) fn add_light_events(
    batch: &mut LightBatch,
    record: &StoredRecord<'_>,
    tags_code: impl FnOnce() -> i64,
) {
    let physical_offset = record.physical_offset;
    let Some(light_offsets) = light_queue::queue_offsets(record.properties, physical_offset) else { return };
    if record.topic == light_queue::EXPIRY_TOPIC.as_bytes() {
        return batch.add_expiries(physical_offset, record.body);
    }
    let tags_code = tags_code();
    let unit = ConsumeQueueUnit { physical_offset, bytes: record.bytes.len() as u32, tags_code };
    for (name, offset) in light_offsets.filter(|_| record.has_consume_queue_entry()) {
        batch.add_message(name, offset.min(light_queue::OFFSET_MAX), unit, record.store_timestamp);
    }
}

pub(crate) fn add_light_events_of_records(batch: &mut LightBatch, mut records: &[u8]) {
    while let Some(record) = StoredRecord::parse(records) {
        add_light_events(batch, &record, || record.tags_code());
        records = &records[record.bytes.len()..];
    }
}

/// Passes the light queue events in `from..to` to `on_batch`. Fails at corruption that another replica can repair, and
/// returns whether it skipped any other corruption.
pub(crate) fn scan_light_events(
    segments: &Segments,
    from: u64,
    to: u64,
    mut on_batch: impl FnMut(&mut LightBatch) -> Result<(), StoreError>,
) -> Result<bool, StoreError> {
    let mut batch = LightBatch::default();
    let mut reader =
        LogReader::new(segments, from.max(segments.start()).min(to), to).repair_or_skip_corrupt();
    reader.walk(&mut |record| {
        add_light_events(&mut batch, record, || record.tags_code());
        if batch.len() >= WALK_BATCH_EVENTS {
            on_batch(&mut batch)?;
            batch.clear();
        }
        Ok(true)
    })?;
    on_batch(&mut batch).map(|()| reader.has_seen_corruption())
}
