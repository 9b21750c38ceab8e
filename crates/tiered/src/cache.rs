//! The in-memory LRU cache for the blocks of uploaded objects, and the downloads that fill it.
//!
//! Invariant: cached blocks and downloads together stay within the budget. Concurrent reads of a block share one
//! download. A failure is cached briefly, so that retrying consumers do not flood an object store that is down.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use parking_lot::Mutex;
use runtime::Runtime;
use store::{PendingDownload, StoreError};
use tokio::sync::oneshot;

use crate::block::{Block, BlockHandle};
use crate::catalog::SegmentObject;
use crate::error::TieredError;
use crate::executor::TieredExecutor;
use crate::object_store::{ObjectStore, group_adjacent};

/// How long a failed download is not retried.
const FAILURE_BACKOFF: Duration = Duration::from_secs(1);
/// How long operators see the reason for a failed download.
const FAILURE_REPORT_TTL: Duration = Duration::from_secs(60);
/// The limit on block bytes per request.
const REQUEST_BYTES: u64 = 2 << 20;
/// The limit on concurrent requests.
const REQUESTS_MAX: usize = 256;

/// The id of an object, and a position in it.
type BlockId = (u64, u64);

#[derive(Debug)]
pub(crate) struct BlockCache {
    pub(crate) objects: Arc<ObjectStore>,
    pub(crate) executor: TieredExecutor,
    pub(crate) budget: u64,
    runtime: Runtime,
    state: Mutex<CacheState>,
}

#[derive(Debug, Default)]
struct CacheState {
    loading: HashMap<BlockId, PendingDownload>,
    loading_bytes: u64,
    requests: usize,
    loaded: HashMap<BlockId, CachedBlock>,
    loaded_bytes: u64,
    /// The loaded blocks, by their last use.
    lru: BTreeMap<u64, BlockId>,
    use_counter: u64,
    last_failure: Option<(Instant, String)>,
}

#[derive(Debug)]
struct CachedBlock {
    block: Result<Arc<Block>, String>,
    bytes: u64,
    last_use: u64,
    /// When it was last used, or failed.
    at: Instant,
}

#[derive(Debug, Clone, Copy)]
enum DownloadPurpose {
    /// A read waits for the block.
    Read,
    /// A read will probably need the blocks soon.
    Prefetch,
}

impl BlockCache {
    pub(crate) fn new(
        objects: Arc<ObjectStore>,
        executor: TieredExecutor,
        budget: u64,
        runtime: Runtime,
    ) -> Self {
        Self { objects, executor, budget, runtime, state: Mutex::default() }
    }

    /// Returns a block from memory or the local disk. Otherwise starts its download, and returns
    /// `StoreError::Downloading`.
    pub(crate) fn block(
        self: &Arc<Self>,
        object: &SegmentObject,
        handle: BlockHandle,
    ) -> Result<Arc<Block>, StoreError> {
        let (id, now) = ((object.id, handle.at), self.runtime.now());
        if let Some(found) = self.state.lock().find(id, now) {
            return found;
        }
        if let Some(block) = self.objects.local_block(object, handle).map(Arc::new) {
            self.state.lock().insert(id, memory_bytes(&handle), Ok(Arc::clone(&block)), now, self.budget);
            return Ok(block);
        }
        let mut state = self.state.lock();
        state.find(id, now).unwrap_or_else(|| {
            match self.start_download(&mut state, object, vec![handle], DownloadPurpose::Read) {
                Some(download) => Err(StoreError::Downloading(download)),
                None => Err(StoreError::Remote {
                    reason: "too many downloads are in progress; try again, or raise tieredStoreCacheBytes"
                        .to_owned(),
                }),
            }
        })
    }

    /// Starts to download the missing blocks, using at most half of the limits: the rest is reserved for waiting reads.
    pub(crate) fn prefetch(
        self: &Arc<Self>,
        object: &SegmentObject,
        handles: impl IntoIterator<Item = BlockHandle>,
    ) {
        let mut state = self.state.lock();
        let missing = handles.into_iter().filter(|handle| !state.has((object.id, handle.at)));
        for handles in group_adjacent(missing, REQUEST_BYTES) {
            self.start_download(&mut state, object, handles, DownloadPurpose::Prefetch);
        }
    }

    pub(crate) fn expire(&self, idle_timeout: Duration) {
        let (now, mut state) = (self.runtime.now(), self.state.lock());
        while let Some(id) = state.oldest().filter(|id| state.loaded[id].at + idle_timeout <= now) {
            state.remove(id);
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        let state = self.state.lock();
        state.loaded_bytes + state.loading_bytes
    }

    /// Why a download failed recently.
    pub(crate) fn last_failure(&self) -> Option<String> {
        let failure = self.state.lock().last_failure.clone();
        failure.filter(|(at, _)| self.runtime.now() < *at + FAILURE_REPORT_TTL).map(|(_, reason)| reason)
    }

    /// Starts one request, unless the downloads would exceed the limits for this purpose.
    fn start_download(
        self: &Arc<Self>,
        state: &mut CacheState,
        object: &SegmentObject,
        handles: Vec<BlockHandle>,
        purpose: DownloadPurpose,
    ) -> Option<PendingDownload> {
        // A download also holds the compressed bytes.
        let bytes: u64 = handles.iter().map(|handle| memory_bytes(handle) + u64::from(handle.bytes)).sum();
        let fits = |bytes_max, requests_max| {
            state.loading_bytes + bytes <= bytes_max && state.requests < requests_max
        };
        let may_start = match purpose {
            DownloadPurpose::Read => state.requests == 0 || fits(self.budget, REQUESTS_MAX),
            DownloadPurpose::Prefetch => fits(self.budget / 2, REQUESTS_MAX / 2),
        };
        if !may_start {
            return None;
        }
        let (end, ended) = oneshot::channel::<()>();
        let download = PendingDownload::new(ended.map(drop).shared());
        state.loading.extend(handles.iter().map(|handle| ((object.id, handle.at), download.clone())));
        (state.loading_bytes, state.requests) = (state.loading_bytes + bytes, state.requests + 1);
        state.evict_to_budget(self.budget);
        let (cache, object) = (Arc::clone(self), *object);
        self.executor.spawn(async move {
            let blocks = cache.objects.download(&object, &handles).await;
            cache.finish_download(&object, &handles, bytes, blocks);
            drop(end);
        });
        Some(download)
    }

    fn finish_download(
        &self,
        object: &SegmentObject,
        handles: &[BlockHandle],
        bytes: u64,
        blocks: Result<Vec<Block>, TieredError>,
    ) {
        let now = self.runtime.now();
        let blocks: Vec<_> = match blocks {
            Ok(blocks) => blocks.into_iter().map(|block| Ok(Arc::new(block))).collect(),
            Err(error) => {
                if self.last_failure().is_none() {
                    tracing::error!(%error, "failed to read old messages from the object store");
                }
                self.state.lock().last_failure = Some((now, error.to_string()));
                vec![Err(error.to_string()); handles.len()]
            }
        };
        let mut state = self.state.lock();
        debug_assert!(
            state.requests > 0 && state.loading_bytes >= bytes,
            "a download is counted from its start until it finishes"
        );
        (state.loading_bytes, state.requests) = (state.loading_bytes - bytes, state.requests - 1);
        for (handle, block) in handles.iter().zip(blocks) {
            state.loading.remove(&(object.id, handle.at));
            state.insert((object.id, handle.at), memory_bytes(handle), block, now, self.budget);
        }
    }
}

/// Estimates the memory of a cached block: its bytes, an eighth for its entry offsets, and the cache's bookkeeping.
fn memory_bytes(handle: &BlockHandle) -> u64 {
    u64::from(handle.raw_bytes) * 9 / 8 + 256
}

impl CacheState {
    fn has(&self, id: BlockId) -> bool {
        self.loading.contains_key(&id) || self.loaded.contains_key(&id)
    }

    fn find(&mut self, id: BlockId, now: Instant) -> Option<Result<Arc<Block>, StoreError>> {
        let Some(loaded) = self.loaded.get_mut(&id) else {
            return self.loading.get(&id).map(|download| Err(StoreError::Downloading(download.clone())));
        };
        match loaded.block.clone() {
            Ok(block) => {
                self.use_counter += 1;
                self.lru.remove(&loaded.last_use);
                self.lru.insert(self.use_counter, id);
                (loaded.last_use, loaded.at) = (self.use_counter, now);
                Some(Ok(block))
            }
            Err(reason) if now < loaded.at + FAILURE_BACKOFF => Some(Err(StoreError::Remote { reason })),
            Err(_) => {
                self.remove(id);
                None
            }
        }
    }

    fn insert(
        &mut self,
        id: BlockId,
        bytes: u64,
        block: Result<Arc<Block>, String>,
        at: Instant,
        budget: u64,
    ) {
        self.remove(id);
        self.loaded_bytes += bytes;
        self.evict_to_budget(budget);
        self.use_counter += 1;
        self.lru.insert(self.use_counter, id);
        self.loaded.insert(id, CachedBlock { block, bytes, last_use: self.use_counter, at });
    }

    fn evict_to_budget(&mut self, budget: u64) {
        while let Some(id) = self.oldest().filter(|_| self.loaded_bytes + self.loading_bytes > budget) {
            self.remove(id);
        }
    }

    fn oldest(&self) -> Option<BlockId> {
        debug_assert!(self.lru.len() == self.loaded.len(), "`lru` lists each loaded block once");
        self.lru.first_key_value().map(|(_, id)| *id)
    }

    fn remove(&mut self, id: BlockId) {
        if let Some(loaded) = self.loaded.remove(&id) {
            self.lru.remove(&loaded.last_use);
            self.loaded_bytes -= loaded.bytes;
        }
    }
}
