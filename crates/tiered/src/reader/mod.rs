//! Reads messages that are older than the local log from the object store.
//!
//! Invariant: a read returns a queue's next message, or fails. Offsets are skipped only if the catalog or an object's
//! queue directory shows that they have no message, or none that matches the filter.

mod by_key;
mod gaps;
mod index;
mod queue_reads;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use disk::{Bug, planted};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use runtime::Runtime;
use store::{PositionHint, RemoteLog, RemoteMessage, RemoteQueue, StoreError, StoredRecord};
use tokio::sync::Semaphore;

use self::gaps::QueueGaps;
pub(crate) use self::gaps::SummaryKey;
use self::index::ObjectIndex;
use crate::cache::BlockCache;
use crate::catalog::{Catalog, SegmentObject};
use crate::executor::TieredExecutor;
use crate::layout::Section;
use crate::object_store::ObjectStore;
use crate::read_ahead::ReadCursors;

/// How many searches may prefetch queue directories at once, so that most downloads are left for waiting reads.
const DIRECTORY_SCANS_MAX: usize = 2;

/// Whether tiered storage is currently enabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TieredMode {
    /// Local segments are retained until they are uploaded, and objects are read.
    Enabled,
    /// Local segments do not wait for an upload. Objects are read if a bucket is configured, and ignored otherwise.
    Disabled,
}

/// The limits of reads.
#[derive(Debug, Clone, Copy, Default)]
pub struct TieredReaderConfig {
    /// The memory limit of the block cache.
    pub cache_bytes: u64,
    /// How far to download ahead of one consumer at most.
    pub read_ahead_bytes: u64,
    /// Blocks that are unused for this long are evicted.
    pub idle_timeout: Duration,
}

/// The catalog of one broker, and the reads of its objects.
pub struct TieredReader {
    catalog: RwLock<Catalog>,
    /// Whether the catalog is non-empty, so that brokers without tiered storage take no lock.
    is_used: AtomicBool,
    /// Up to where the log is uploaded according to the catalog on the disk.
    durable_end: AtomicU64,
    /// Up to where this process has verified that the objects of its local log are readable.
    verified_end: AtomicU64,
    /// Absent if no bucket is configured. Reads of objects fail then.
    cache: Option<Arc<BlockCache>>,
    cursors: Mutex<ReadCursors>,
    /// Taken and replaced under the lock of the catalog.
    gaps: Mutex<Arc<QueueGaps>>,
    directory_scans: Arc<Semaphore>,
    config: TieredReaderConfig,
    mode: Box<dyn Fn() -> TieredMode + Send + Sync>,
    runtime: Runtime,
}

impl fmt::Debug for TieredReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TieredReader").field("config", &self.config).finish_non_exhaustive()
    }
}

impl TieredReader {
    /// A reader with an empty catalog.
    pub fn new(
        bucket: Option<(Arc<ObjectStore>, TieredExecutor)>,
        config: TieredReaderConfig,
        mode: impl Fn() -> TieredMode + Send + Sync + 'static,
        runtime: Runtime,
    ) -> Self {
        let cache = bucket.map(|(objects, executor)| {
            BlockCache::new(objects, executor, config.cache_bytes, runtime.clone())
        });
        let (catalog, is_used, durable_end, verified_end, cursors) = Default::default();
        Self {
            catalog,
            is_used,
            durable_end,
            verified_end,
            cache: cache.map(Arc::new),
            cursors,
            gaps: Mutex::default(),
            directory_scans: Arc::new(Semaphore::new(DIRECTORY_SCANS_MAX)),
            config,
            mode: Box::new(mode),
            runtime,
        }
    }

    /// The catalog. Applying log entries blocks while the guard is held.
    pub fn catalog(&self) -> RwLockReadGuard<'_, Catalog> {
        self.catalog.read()
    }

    /// Changes the catalog.
    pub fn change<T>(&self, change: impl FnOnce(&mut Catalog) -> T) -> T {
        let mut catalog = self.catalog.write();
        let earlier = catalog.objects.clone();
        let result = change(&mut catalog);
        if catalog.objects.appended_objects(&earlier).is_none() {
            *self.gaps.lock() = Arc::default();
        }
        self.is_used.store(catalog.revision > 0 || catalog.end > 0, Ordering::Release);
        self.durable_end.fetch_min(catalog.end, Ordering::AcqRel);
        self.verified_end.fetch_min(catalog.end, Ordering::AcqRel);
        result
    }

    /// Records that a durable catalog covers the log up to `end`. Retention deletes only below both this and
    /// [`Self::verified_end`].
    pub fn set_durable_end(&self, end: u64) {
        let catalog = self.catalog.read();
        self.durable_end.store(end.min(catalog.end), Ordering::Release);
    }

    /// Records that this process has verified that the uploaded objects up to `end` are readable.
    pub fn set_verified_end(&self, end: u64) {
        let catalog = self.catalog.read();
        self.verified_end.store(end.min(catalog.end), Ordering::Release);
    }

    /// The log position up to which this process has verified that the uploaded objects are readable.
    pub fn verified_end(&self) -> u64 {
        self.verified_end.load(Ordering::Acquire)
    }

    /// The bucket and its threads, if one is configured.
    pub fn bucket(&self) -> Option<(&Arc<ObjectStore>, &TieredExecutor)> {
        self.cache.as_ref().map(|cache| (&cache.objects, &cache.executor))
    }

    /// Frees the memory of consumers that have stopped.
    pub fn expire(&self) {
        self.cursors.lock().expire(self.config.idle_timeout, self.runtime.now());
        self.cache.iter().for_each(|cache| cache.expire(self.config.idle_timeout));
    }

    /// The memory that cached blocks and downloads use.
    pub fn cache_bytes(&self) -> u64 {
        self.cache.as_ref().map_or(0, |cache| cache.bytes())
    }

    /// Why a download failed in the last minute.
    pub fn last_failure(&self) -> Option<String> {
        self.cache.as_ref()?.last_failure()
    }

    /// Whether reads extend to tiered storage. If not, [`Self::query`] finds nothing.
    pub fn serves_reads(&self) -> bool {
        self.is_used.load(Ordering::Acquire) && (self.cache.is_some() || (self.mode)() == TieredMode::Enabled)
    }

    fn index(&self) -> Result<ObjectIndex<'_>, StoreError> {
        let reason = "this broker has no object store configured; set messageStorePlugIn and the object store's settings as on \
                      the broker that uploaded the messages, or abandon them with tieredStorageLevel=DISABLE";
        self.cache.as_ref().map(ObjectIndex).ok_or_else(|| StoreError::Remote { reason: reason.to_owned() })
    }

    /// The message at an address, unless it has expired or its topic was deleted.
    fn live_message(&self, object: &SegmentObject, address: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let record = self.index()?.message(object, address)?;
        let is_live =
            |record: StoredRecord<'_>| self.catalog().is_live(record.topic_text(), record.queue_id, object);
        Ok(StoredRecord::parse(&record).is_some_and(is_live).then_some(record))
    }
}

impl RemoteLog for TieredReader {
    fn retain_from(&self) -> u64 {
        let is_on = self.cache.is_some() || self.is_used.load(Ordering::Acquire);
        let retains_segments =
            is_on && (self.mode)() == TieredMode::Enabled && !planted(Bug::DeletedBeforeUpload);
        if retains_segments {
            self.durable_end.load(Ordering::Acquire).min(self.verified_end())
        } else {
            u64::MAX
        }
    }

    fn first_unverified_upload(&self) -> u64 {
        Some(self.retain_from()).filter(|from| *from < self.catalog().end).unwrap_or(u64::MAX)
    }

    fn start(&self) -> Option<u64> {
        self.serves_reads().then(|| self.catalog().objects.start()).flatten()
    }

    fn min_offset(&self, topic: &str, queue_id: u32) -> Option<u64> {
        self.catalog().span_of(topic, queue_id).map(|start| start.min)
    }

    fn read(
        &self,
        queue: RemoteQueue<'_>,
        position_hint: PositionHint<'_>,
        from: u64,
        count: usize,
        tag_filter: Option<&dyn Fn(i64) -> bool>,
        take: &mut dyn FnMut(RemoteMessage) -> bool,
    ) -> Result<(), StoreError> {
        self.queue(queue, position_hint)?.read(from, count, tag_filter, take)
    }

    fn offset_by_time(
        &self,
        queue: RemoteQueue<'_>,
        position_hint: PositionHint<'_>,
        is_before: &dyn Fn(i64) -> bool,
    ) -> Result<Option<u64>, StoreError> {
        self.queue(queue, position_hint)?.offset_by_time(is_before)
    }

    fn store_time(
        &self,
        queue: RemoteQueue<'_>,
        position_hint: PositionHint<'_>,
        offset: u64,
    ) -> Result<Option<i64>, StoreError> {
        self.queue(queue, position_hint)?.store_time(offset)
    }

    fn message_at(&self, position: u64) -> Result<Option<Bytes>, StoreError> {
        let objects = self.catalog().objects.clone();
        if !self.serves_reads() || objects.start().is_none_or(|start| position < start) {
            return Ok(None);
        }
        let object = self.index()?.next_object(&objects, position)?;
        let Some(object) = &object.filter(|object| object.segment <= position) else { return Ok(None) };
        let address = self.index()?.get(object, Section::Positions, &position.to_be_bytes())?;
        address.map_or(Ok(None), |address| self.live_message(object, &address))
    }
}
