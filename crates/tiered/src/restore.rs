//! Reads from a bucket what a broker needs to resume after losing all its disks.

use std::collections::BTreeMap;
use std::sync::Arc;

use bucket::Bucket;
use futures_util::future::join_all;
use store::LightQueue;

use crate::catalog::SegmentObject;
use crate::error::TieredError;
use crate::layout::{QueueSummary, Section, parse_summary_key};
use crate::manifest::{ManifestName, TieredManifest};
use crate::object_list::ObjectList;
use crate::object_store::ObjectStore;

/// The file of the catalog (the list of uploaded objects), under `config/`.
pub const CATALOG_FILE: &str = "tiered.json";
/// How many objects are read at a time. Each needs a few small requests, so round trips dominate a restore.
const READ_CONCURRENCY: usize = 16;

/// The state of a broker at the end of its last uploaded segment.
#[derive(Debug, Default)]
pub struct RestoredState {
    /// The text of each metadata table, including the catalog, by file name. The tables may be newer than the messages.
    pub files: BTreeMap<String, Vec<u8>>,
    /// Where the log resumes.
    pub log_end: u64,
    /// The size of a segment.
    pub segment_bytes: u64,
    /// The broker's default retention; `u64::MAX` for no limit.
    pub reserved_hours: u64,
    /// The store time of the last message; 0 without any.
    pub last_stored_ms: i64,
    /// Topic → queue → the offset of its next message.
    pub queue_ends: BTreeMap<String, BTreeMap<u32, i64>>,
    /// The light queues (RocketMQ's LMQ), by name.
    pub light: BTreeMap<String, RestoredLightQueue>,
    /// The keys of objects that the bucket has lost. The restored catalog drops them from its inline list, but not from
    /// the pages that list older objects.
    pub lost: Vec<String>,
}

/// A light queue, as [`LightQueue`] describes it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RestoredLightQueue {
    /// The offset of the first message.
    pub first: u64,
    /// The offset of the next message.
    pub end: u64,
    /// The log position of the first message.
    pub start_position: u64,
    /// The log position of the last message.
    pub last_position: u64,
    /// The store time of the last message.
    pub last_time_ms: i64,
}

impl RestoredLightQueue {
    /// The queue for the store.
    pub fn queue(&self) -> LightQueue {
        let mut queue = LightQueue::default();
        (queue.first_position, queue.first, queue.end) = (self.start_position, self.first, self.end);
        (queue.last_position, queue.last_time_ms) = (self.last_position, self.last_time_ms);
        queue
    }
}

impl RestoredState {
    /// Adds the light queues of these objects, and records the lost objects.
    pub async fn add_objects(&mut self, objects: &ObjectStore, list: &ObjectList) -> Result<(), TieredError> {
        self.add_with_progress(objects, list, |_, _| {}).await
    }

    async fn add_with_progress(
        &mut self,
        objects: &ObjectStore,
        list: &ObjectList,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<(), TieredError> {
        let (mut done, total) = (0, list.count());
        for part in list.pages_and_tail(0..u64::MAX) {
            let listed = objects.load_listed_objects(&part).await?;
            for chunk in listed.chunks(READ_CONCURRENCY) {
                let reads = Vec::from_iter(chunk.iter().map(|object| light_queues(objects, object)));
                let read = join_all(reads).await;
                for (object, queues) in chunk.iter().zip(read) {
                    match queues {
                        Ok(queues) => self.add(object, queues),
                        Err(error) if error.is_missing() => self.lost.push(object.key()),
                        Err(error) => return Err(error),
                    }
                }
                done += chunk.len() as u64;
                progress(done, total);
            }
        }
        Ok(())
    }

    /// Adds the next object of the log.
    fn add(&mut self, object: &SegmentObject, queues: Vec<(String, RestoredLightQueue)>) {
        self.last_stored_ms = self.last_stored_ms.max(object.last_ms);
        for (name, new) in queues {
            let known = self.light.entry(name).or_insert(new);
            // If the offsets restart, this is a new queue with the same name.
            *known = if known.end <= new.first {
                RestoredLightQueue { first: known.first, start_position: known.start_position, ..new }
            } else {
                new
            };
        }
    }
}

async fn light_queues(
    objects: &ObjectStore,
    object: &SegmentObject,
) -> Result<Vec<(String, RestoredLightQueue)>, TieredError> {
    let mut queues = Vec::new();
    let mut collect_queue = |key: &[u8], value: &[u8]| {
        let QueueSummary { first, end, first_position: start_position, last_position, last_ms, .. } =
            QueueSummary::decode(value);
        let queue = RestoredLightQueue { first, end, start_position, last_position, last_time_ms: last_ms };
        queues.push((parse_summary_key(key).0.to_owned(), queue));
    };
    objects.for_each_entry(object, Section::LightQueues, &mut collect_queue).await?;
    Ok(queues)
}

/// Reads the newest manifest (snapshot of the metadata), and the light queues of all of its objects.
pub async fn read(bucket: &Arc<dyn Bucket>) -> Result<RestoredState, TieredError> {
    read_with_progress(bucket, |_, _| {}).await
}

/// Like [`read()`], and calls `progress` with the number of objects read and their total.
pub async fn read_with_progress(
    bucket: &Arc<dyn Bucket>,
    progress: impl FnMut(u64, u64),
) -> Result<RestoredState, TieredError> {
    let objects = ObjectStore::new(Arc::clone(bucket), None);
    let newest = ManifestName::list(&objects).await?.pop();
    let newest = newest.ok_or_else(|| TieredError::NoManifest { location: objects.location().to_owned() })?;
    let TieredManifest { segment_bytes, reserved_hours, mut catalog, files, .. } =
        TieredManifest::read(&objects, newest).await?;
    let mut restored =
        RestoredState { log_end: catalog.end, segment_bytes, reserved_hours, ..RestoredState::default() };
    for (topic, starts) in &catalog.queues {
        let ends = starts.iter().map(|(queue_id, start)| (*queue_id, start.end.cast_signed()));
        restored.queue_ends.insert(topic.clone(), ends.collect());
    }
    restored.add_with_progress(&objects, &catalog.objects, progress).await?;
    // Identity 0 makes the catalog read-only, because the lost broker may still be running.
    catalog.identity = 0;
    Arc::make_mut(&mut catalog.objects.tail).retain(|object| !restored.lost.contains(&object.key()));
    restored.files = files.into_iter().map(|(name, text)| (name, text.into_bytes())).collect();
    let catalog = serde_json::to_vec(&catalog).expect("all map keys are strings or numbers");
    restored.files.insert(CATALOG_FILE.to_owned(), catalog);
    Ok(restored)
}
