//! Builds the objects of tiered storage: from a segment of the local log, or by rewriting an object without its expired
//! queues. `layout.rs` describes their format.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use protocol::light_queue;
use runtime::Runtime;
use store::{MessageStore, QueueRange, StoredRecord};

use crate::catalog::{Catalog, SegmentObject};
use crate::error::TieredError;
use crate::layout::{
    MessageAddress, QueueSummary, Section, light_store_time_ms, message_address, parse_summary_key,
    queue_number_of, summary_key,
};
use crate::object_store::ObjectStore;
use crate::writer::{ObjectWriter, SectionWriter};

/// How many message keys are sorted in memory and written as one section.
const KEYS_PER_SECTION: usize = 4 << 20;

/// Uploads the messages of a finished segment, and verifies the object. `object` gives the segment, revision and id.
/// `has_keys` says whether to index message keys.
pub async fn upload(
    objects: &ObjectStore,
    store: &Arc<MessageStore>,
    runtime: &Runtime,
    object: SegmentObject,
    has_keys: bool,
) -> Result<SegmentObject, TieredError> {
    let (shared_store, positions) = (Arc::clone(store), object.segment..object.end);
    let ranges = move || {
        shared_store
            .check_segment(positions.clone())
            .and_then(|()| shared_store.segment_queue_ranges(positions))
    };
    let ranges = runtime.run_blocking(ranges).await?;
    let mut sorter = SegmentSorter {
        writer: ObjectWriter::new(objects, object),
        has_keys,
        messages: Vec::new(),
        keys: Vec::new(),
        light_names: HashMap::new(),
        light: Vec::new(),
    };
    let written = sorter.write(store, &ranges).await;
    sorter.writer.finish(written).await
}

#[derive(Clone, Copy)]
struct WrittenMessage {
    position: u64,
    stored_ms: i64,
    address: MessageAddress,
}

/// Writes the messages of a segment queue by queue, and collects their index.
struct SegmentSorter<'a> {
    writer: ObjectWriter<'a>,
    has_keys: bool,
    messages: Vec<WrittenMessage>,
    /// A key's hash, and its message's index in `messages`.
    keys: Vec<(u64, u32)>,
    light_names: HashMap<Box<str>, u32>,
    /// The entries of light queues (RocketMQ's LMQ): queue number, index in `messages`, and offset in that queue.
    light: Vec<(u32, u32, u64)>,
}

impl SegmentSorter<'_> {
    async fn write(&mut self, store: &MessageStore, ranges: &[QueueRange]) -> Result<(), TieredError> {
        let (mut section, mut summaries) = (SectionWriter::new(Section::Messages), Vec::new());
        for (number, range) in (0..).zip(ranges) {
            let mut summary = QueueSummary::new(number);
            self.write_queue(store, range, &mut section, &mut summary).await?;
            summaries
                .extend((summary.count > 0).then(|| (summary_key(&range.topic, range.queue_id), summary)));
        }
        // Reads silently skip deleted messages, so check that the segment still exists.
        if store.commit_log_min() > self.writer.object.segment {
            return Err(TieredError::Deleted { segment: self.writer.object.segment });
        }
        self.writer.end_section(section).await?;
        self.write_keys().await?;
        let light_summaries = self.write_light().await?;
        self.messages.sort_unstable_by_key(|message| message.position);
        let mut section = SectionWriter::new(Section::Positions);
        for message in &self.messages {
            self.writer.add(&mut section, &message.position.to_be_bytes(), &message.address, 0).await?;
        }
        self.writer.end_section(section).await?;
        let times = || self.messages.iter().map(|message| message.stored_ms);
        (self.writer.object.first_ms, self.writer.object.last_ms) =
            (times().min().unwrap_or(0), times().max().unwrap_or(0));
        self.writer.start_index();
        for (section, mut summaries) in
            [(Section::Queues, summaries), (Section::LightQueues, light_summaries)]
        {
            summaries.sort_unstable_by(|one, other| one.0.cmp(&other.0));
            let mut section = SectionWriter::new(section);
            for (key, summary) in summaries {
                self.writer.add(&mut section, &key, &summary.encode(), 0).await?;
            }
            self.writer.end_section(section).await?;
        }
        Ok(())
    }

    async fn write_queue(
        &mut self,
        store: &MessageStore,
        range: &QueueRange,
        section: &mut SectionWriter,
        summary: &mut QueueSummary,
    ) -> Result<(), TieredError> {
        let SegmentObject { segment, end, .. } = self.writer.object;
        let mut from = range.offsets.start;
        while from < range.offsets.end {
            let read = store.read_range(range, from)?;
            if read.next_begin_offset <= from {
                return Err(TieredError::Deleted { segment });
            }
            for slice in &read.slices {
                let mut rest = &slice[..];
                while !rest.is_empty() {
                    let record = StoredRecord::parse(rest)
                        .ok_or(store::StoreError::RecordCorrupt { position: segment })?;
                    rest = &rest[record.bytes.len()..];
                    if record.queue_offset >= range.offsets.end {
                        break;
                    } else if !(segment..end).contains(&record.physical_offset) {
                        // The topic was deleted and recreated, and this record belongs to the new one.
                        return Err(TieredError::Deleted { segment });
                    }
                    self.write_message(&record, section, summary).await?;
                }
            }
            from = read.next_begin_offset;
        }
        Ok(())
    }

    async fn write_message(
        &mut self,
        record: &StoredRecord<'_>,
        section: &mut SectionWriter,
        summary: &mut QueueSummary,
    ) -> Result<(), TieredError> {
        let (position, stored_ms) = (record.physical_offset, record.store_timestamp);
        let (number, address) =
            (self.messages.len() as u32, message_address(summary.number, record.queue_offset));
        summary.add(record.queue_offset, position, stored_ms);
        summary.record_size_and_tag(record.bytes.len(), record.tags_code());
        self.messages.push(WrittenMessage { position, stored_ms, address });
        if self.has_keys {
            record.for_each_key(|hash| self.keys.push((hash, number)));
        }
        for (name, offset) in light_queue::queue_offsets(record.properties, position).into_iter().flatten() {
            let next = self.light_names.len() as u32;
            let name = self.light_names.get(name).copied().unwrap_or_else(|| {
                self.light_names.insert(name.into(), next);
                next
            });
            self.light.push((name, number, offset));
        }
        self.writer.add(section, &address, record.bytes, summary.last_ms).await?;
        if self.keys.len() >= KEYS_PER_SECTION { self.write_keys().await } else { Ok(()) }
    }

    async fn write_keys(&mut self) -> Result<(), TieredError> {
        let messages = &self.messages;
        self.keys.sort_unstable_by_key(|(hash, number)| (*hash, messages[*number as usize].position));
        self.keys.dedup();
        let mut section = SectionWriter::new(Section::Keys);
        for (hash, number) in std::mem::take(&mut self.keys) {
            let WrittenMessage { position, address, .. } = messages[number as usize];
            let key = [hash.to_be_bytes(), position.to_be_bytes()];
            self.writer.add(&mut section, key.as_flattened(), &address, 0).await?;
        }
        self.writer.end_section(section).await
    }

    /// Writes the entries of light queues, and returns their summaries.
    async fn write_light(&mut self) -> Result<Vec<(Vec<u8>, QueueSummary)>, TieredError> {
        let (messages, mut light) = (&self.messages, std::mem::take(&mut self.light));
        light.sort_unstable_by_key(|(name, number, _)| (*name, messages[*number as usize].position));
        let (mut section, mut summaries) = (SectionWriter::new(Section::Light), Vec::new());
        for queue in light.chunk_by(|one, next| one.0 == next.0) {
            // If the offsets restart, the queue expired there, so only the last run is live.
            let live = queue.chunk_by(|one, next| one.2 < next.2).next_back().unwrap_or_default();
            debug_assert!(
                queue[0].0 as usize == summaries.len(),
                "a light queue's number indexes its summary"
            );
            let mut summary = QueueSummary::new(queue[0].0);
            for (_, number, offset) in live {
                let message = messages[*number as usize];
                summary.add(*offset, message.position, message.stored_ms);
                let value = [&message.address[..], &message.stored_ms.to_be_bytes()].concat();
                self.writer
                    .add(&mut section, &message_address(summary.number, *offset), &value, summary.last_ms)
                    .await?;
            }
            summaries.push((Vec::new(), summary));
        }
        self.writer.end_section(section).await?;
        for (name, number) in std::mem::take(&mut self.light_names) {
            summaries[number as usize].0 = summary_key(&name, 0);
        }
        Ok(summaries)
    }
}

/// Uploads a copy of an object without its expired and deleted queues, under the catalog's revision and `id`.
pub async fn rewrite(
    objects: &ObjectStore,
    catalog: &Catalog,
    old: &SegmentObject,
    id: u64,
) -> Result<SegmentObject, TieredError> {
    let mut summaries = objects.queue_summaries(old).await?;
    summaries.retain(|(topic, queue_id, _)| catalog.is_live(topic, *queue_id, old));
    let live: HashSet<u32> = summaries.into_iter().map(|(.., summary)| summary.number).collect();
    let mut writer = ObjectWriter::new(objects, SegmentObject { revision: catalog.revision, id, ..*old });
    let mut live_light = HashSet::new();
    // Returns the store time of an entry to retain (0 in sections without times), or `None` to drop the entry.
    let mut retained_time = |section, key: &[u8], value: &[u8]| match section {
        Section::Messages if live.contains(&queue_number_of(key)) => {
            Some(StoredRecord::parse(value).map_or(0, |record| record.store_timestamp))
        }
        Section::Light if live.contains(&queue_number_of(value)) => {
            live_light.insert(queue_number_of(key));
            Some(light_store_time_ms(value))
        }
        Section::Messages | Section::Light => None,
        Section::Keys | Section::Positions => live.contains(&queue_number_of(value)).then_some(0),
        Section::Queues => {
            let (topic, queue_id) = parse_summary_key(key);
            catalog.is_live(topic, queue_id, old).then_some(0)
        }
        Section::LightQueues => live_light.contains(&QueueSummary::decode(value).number).then_some(0),
    };
    let copy = async {
        for kind in Section::ALL {
            if kind == Section::Queues {
                writer.start_index();
            }
            for ranges in objects.block_ranges(old, kind).await? {
                let mut section = SectionWriter::new(kind);
                for range in ranges {
                    for block in objects.load(old, &range).await? {
                        for nth in 0..block.len() {
                            let (key, value) = (block.key(nth), block.value(nth));
                            if let Some(stored_ms) = retained_time(kind, key, value) {
                                writer.add(&mut section, key, value, stored_ms).await?;
                            }
                        }
                    }
                }
                writer.end_section(section).await?;
            }
        }
        Ok(())
    };
    let written = copy.await;
    writer.finish(written).await
}
