//! Reads the blocks of objects, from the bucket or from the local copy of an object's index, and counts all requests.
//!
//! An object's *footer* points to one *pointer block* per section, which points to that section's blocks.
//!
//! Invariant: the local copies are only a cache. If one is missing or corrupt, the bucket is read instead.

pub(crate) mod index_copies;
pub(crate) mod pages;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bucket::{Bucket, BucketError};
use bytes::Bytes;
use disk::{Disk, OpenMode};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use crate::block::{Block, BlockHandle};
use crate::catalog::{SEGMENTS, SegmentObject};
use crate::error::TieredError;
use crate::layout::{QueueSummary, Section, parse_summary_key};

/// The limit on bytes per background request.
pub(crate) const REQUEST_BYTES_MAX: u64 = 8 << 20;
/// How many objects' queue directories or footers are read concurrently.
pub(crate) const READ_CONCURRENCY: usize = 16;

/// Counters of the requests to a bucket since startup.
#[derive(Debug, Default)]
pub struct BucketMetrics {
    /// All requests.
    pub requests: AtomicU64,
    /// Requests that failed, or returned corrupt bytes.
    pub failed: AtomicU64,
    /// The total duration of the requests.
    pub micros: AtomicU64,
    /// The bytes that were sent.
    pub uploaded: AtomicU64,
    /// The bytes that were received.
    pub downloaded: AtomicU64,
}

/// Access to one broker's objects.
#[derive(Debug)]
pub struct ObjectStore {
    pub(crate) bucket: Arc<dyn Bucket>,
    /// The disk and the directory of the local index copies.
    pub(crate) local: Option<(Arc<dyn Disk>, PathBuf)>,
    /// Objects of earlier segments have no local index copy.
    pub(crate) first_cached_segment: AtomicU64,
    /// Objects uploaded at this catalog revision or later have no local index copy.
    pub(crate) first_uncached_revision: AtomicU64,
    /// Whether a read has found a local index copy missing or corrupt.
    is_index_missing: AtomicBool,
    /// The requests so far.
    pub metrics: BucketMetrics,
}

impl ObjectStore {
    /// Wraps a bucket. `local` is the disk and the directory in which to cache the objects' indexes.
    pub fn new(bucket: Arc<dyn Bucket>, local: Option<(Arc<dyn Disk>, PathBuf)>) -> Self {
        let (first_cached_segment, is_index_missing, metrics) = Default::default();
        Self {
            bucket,
            local,
            first_cached_segment,
            first_uncached_revision: AtomicU64::new(u64::MAX),
            is_index_missing,
            metrics,
        }
    }

    /// The bucket's location, for operators.
    pub fn location(&self) -> &str {
        self.bucket.location()
    }

    /// The keys of all objects in the bucket, whether the catalog names them or not.
    pub async fn keys(&self) -> Result<Vec<String>, TieredError> {
        self.list(SEGMENTS).await
    }

    pub(crate) async fn list(&self, directory: &str) -> Result<Vec<String>, TieredError> {
        self.with_metrics(0, self.bucket.list(directory)).await
    }

    /// Writes an object with one request, and verifies it by reading it back.
    pub(crate) async fn put_and_verify(&self, key: &str, bytes: Bytes) -> Result<(), TieredError> {
        self.with_metrics(bytes.len(), self.bucket.put(key, bytes.clone())).await?;
        let is_stored = self.with_metrics(0, self.bucket.get(key, None)).await? == bytes;
        if is_stored { Ok(()) } else { Err(TieredError::Corrupt { object: self.display_name(key), at: 0 }) }
    }

    /// Deletes the object with this key.
    pub async fn delete(&self, key: &str) -> Result<(), TieredError> {
        self.with_metrics(0, self.bucket.delete(key)).await
    }

    /// Checks that the bucket has an object.
    pub async fn check_exists(&self, object: &SegmentObject) -> Result<(), TieredError> {
        self.download(object, &[object.footer]).await.map(drop)
    }

    /// Reads the footers of these objects. Returns the first one that fails.
    #[expect(clippy::result_large_err, reason = "one result for many downloads")]
    pub async fn check_all_exist(
        &self,
        objects: Vec<SegmentObject>,
    ) -> Result<(), (SegmentObject, TieredError)> {
        let check = |object: SegmentObject| async move {
            self.check_exists(&object).await.map_err(|error| (object, error))
        };
        stream::iter(objects).map(check).buffered(READ_CONCURRENCY).try_collect().await
    }

    /// The topic, queue id and summary of each consume queue in an object.
    pub async fn queue_summaries(
        &self,
        object: &SegmentObject,
    ) -> Result<Vec<(String, u32, QueueSummary)>, TieredError> {
        let mut summaries = Vec::new();
        let mut add = |key: &[u8], value: &[u8]| {
            let (topic, queue_id) = parse_summary_key(key);
            summaries.push((topic.to_owned(), queue_id, QueueSummary::decode(value)));
        };
        self.for_each_entry(object, Section::Queues, &mut add).await?;
        Ok(summaries)
    }

    pub(crate) async fn for_each_entry(
        &self,
        object: &SegmentObject,
        section: Section,
        visit: &mut (dyn FnMut(&[u8], &[u8]) + Send),
    ) -> Result<(), TieredError> {
        for range in self.block_ranges(object, section).await?.concat() {
            for block in self.load(object, &range).await? {
                (0..block.len()).for_each(|nth| visit(block.key(nth), block.value(nth)));
            }
        }
        Ok(())
    }

    /// For each section of this kind: its blocks, in groups that one request reads.
    pub(crate) async fn block_ranges(
        &self,
        object: &SegmentObject,
        section: Section,
    ) -> Result<Vec<Vec<Vec<BlockHandle>>>, TieredError> {
        let mut sections = Vec::new();
        let footer = self.load(object, &[object.footer]).await?.remove(0);
        for pointers in section_pointers(&footer, section) {
            let pointers = self.load(object, &[pointers]).await?.remove(0);
            sections.push(group_adjacent(
                (0..pointers.len()).map(|nth| pointers.pointer(nth).0),
                REQUEST_BYTES_MAX,
            ));
        }
        Ok(sections)
    }

    /// Reads adjacent blocks.
    pub(crate) async fn load(
        &self,
        object: &SegmentObject,
        handles: &[BlockHandle],
    ) -> Result<Vec<Block>, TieredError> {
        match handles.iter().map(|handle| self.local_block(object, *handle)).collect() {
            Some(blocks) => Ok(blocks),
            None => self.download(object, handles).await,
        }
    }

    /// Reads adjacent blocks from the bucket, with one request.
    pub(crate) async fn download(
        &self,
        object: &SegmentObject,
        handles: &[BlockHandle],
    ) -> Result<Vec<Block>, TieredError> {
        debug_assert!(
            handles.windows(2).all(|two| two[0].end() == two[1].at),
            "one request reads only adjacent blocks"
        );
        let (from, to) = (handles[0].at, handles[handles.len() - 1].end());
        let stored = self.get(object, from..to).await?;
        let decode = |handle: &BlockHandle| {
            let bytes = &stored[(handle.at - from) as usize..][..handle.bytes as usize];
            Block::decode(*handle, bytes).ok_or_else(|| self.corruption_error(object, handle.at))
        };
        handles.iter().map(decode).collect()
    }

    /// Reads exactly this range.
    pub(crate) async fn get(&self, object: &SegmentObject, range: Range<u64>) -> Result<Bytes, TieredError> {
        let bytes = self.with_metrics(0, self.bucket.get(&object.key(), Some(range.clone()))).await?;
        self.metrics.downloaded.fetch_add(bytes.len() as u64, Relaxed);
        if bytes.len() as u64 == range.end - range.start {
            Ok(bytes)
        } else {
            Err(self.corruption_error(object, range.start))
        }
    }

    pub(crate) fn corruption_error(&self, object: &SegmentObject, at: u64) -> TieredError {
        self.metrics.failed.fetch_add(1, Relaxed);
        TieredError::Corrupt { object: self.display_name(&object.key()), at }
    }

    pub(crate) fn display_name(&self, key: &str) -> String {
        format!("{}/{key}", self.location().trim_end_matches('/'))
    }

    /// Runs a request that uploads `bytes`, and updates the metrics.
    pub(crate) async fn with_metrics<T>(
        &self,
        bytes: usize,
        request: impl Future<Output = Result<T, BucketError>>,
    ) -> Result<T, TieredError> {
        let started = Instant::now();
        let outcome = request.await;
        let BucketMetrics { requests, failed, micros, uploaded, .. } = &self.metrics;
        requests.fetch_add(1, Relaxed);
        micros.fetch_add(u64::try_from(started.elapsed().as_micros()).unwrap_or(0), Relaxed);
        if outcome.is_ok() {
            uploaded.fetch_add(bytes as u64, Relaxed)
        } else {
            failed.fetch_add(1, Relaxed)
        };
        Ok(outcome?)
    }

    /// A block of an object's index, if the local disk has it.
    pub(crate) fn local_block(&self, object: &SegmentObject, handle: BlockHandle) -> Option<Block> {
        let is_copied = object.segment >= self.first_cached_segment.load(Relaxed)
            && object.revision < self.first_uncached_revision.load(Relaxed);
        let (disk, directory) = self.local.as_ref().filter(|_| is_copied && !object.is_page)?;
        let at = handle.at.checked_sub(object.index_at)?;
        let (path, mut stored) = (directory.join(object.name()), vec![0; handle.bytes as usize]);
        let read = disk.open(&path, OpenMode::Read).and_then(|file| file.read_at(at, &mut stored));
        let block = read.ok().and_then(|_| Block::decode(handle, &stored));
        if block.is_none() {
            let _missing = disk.remove(&path);
            self.is_index_missing.store(true, Relaxed);
        }
        block
    }

    /// Whether a read has found a local index copy missing or corrupt since the last call.
    pub fn take_index_copy_missing(&self) -> bool {
        self.is_index_missing.swap(false, Relaxed)
    }
}

/// The pointer blocks of all sections of one kind.
pub(crate) fn section_pointers(footer: &Block, section: Section) -> impl Iterator<Item = BlockHandle> {
    (0..footer.len()).filter(move |nth| footer.key(*nth) == [section as u8]).map(|nth| footer.pointer(nth).0)
}

/// Groups adjacent blocks, up to `bytes_max` uncompressed bytes per group.
pub(crate) fn group_adjacent(
    handles: impl IntoIterator<Item = BlockHandle>,
    bytes_max: u64,
) -> Vec<Vec<BlockHandle>> {
    let (mut groups, mut bytes) = (Vec::<Vec<BlockHandle>>::new(), 0);
    for handle in handles {
        bytes += u64::from(handle.raw_bytes);
        match groups.last_mut() {
            Some(group) if bytes <= bytes_max && group[group.len() - 1].end() == handle.at => {
                group.push(handle)
            }
            _ => {
                groups.push(vec![handle]);
                bytes = u64::from(handle.raw_bytes);
            }
        }
    }
    groups
}
