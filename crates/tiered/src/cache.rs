//! The blocks in memory, and the downloads that bring them there.
//!
//! Always true: blocks and downloads together stay within the budget. A block is downloaded once, however many reads wait for it, and a
//! failure is the answer to all reads for a moment, so that consumers which repeat theirs do not flood a store that is down.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use parking_lot::Mutex;
use runtime::Runtime;
use store::{Download, StoreError};
use tokio::sync::oneshot;

use crate::block::{Block, Handle};
use crate::catalog::Object;
use crate::error::TieredError;
use crate::objects::{Objects, adjacent};
use crate::threads::Threads;

/// For so long a failed download is not repeated.
const FAILED_FOR: Duration = Duration::from_secs(1);
/// For so long operators see its reason.
const REPORTED_FOR: Duration = Duration::from_secs(60);
/// The most bytes of blocks that one request brings. Several requests run at a time.
const REQUEST_BYTES: u64 = 2 << 20;
/// The most requests at a time.
const REQUESTS_MAX: usize = 256;

/// The id of an object, and a position in it.
type BlockId = (u64, u64);

#[derive(Debug)]
pub(crate) struct Cache {
    pub(crate) objects: Arc<Objects>,
    pub(crate) threads: Threads,
    pub(crate) budget: u64,
    runtime: Runtime,
    slots: Mutex<Slots>,
}

#[derive(Debug, Default)]
struct Slots {
    loading: HashMap<BlockId, Download>,
    loading_bytes: u64,
    requests: usize,
    loaded: HashMap<BlockId, Loaded>,
    loaded_bytes: u64,
    /// The loaded blocks, by their last use.
    by_use: BTreeMap<u64, BlockId>,
    uses: u64,
    last_failure: Option<(Instant, String)>,
}

#[derive(Debug)]
struct Loaded {
    block: Result<Arc<Block>, String>,
    bytes: u64,
    last_use: u64,
    /// When it was last used, or failed.
    at: Instant,
}

/// Why blocks are downloaded.
#[derive(Debug, Clone, Copy)]
enum Purpose {
    /// A read waits for the block.
    Read,
    /// A read will probably need the blocks soon.
    Prefetch,
}

impl Cache {
    pub(crate) fn new(objects: Arc<Objects>, threads: Threads, budget: u64, runtime: Runtime) -> Self {
        Self { objects, threads, budget, runtime, slots: Mutex::default() }
    }

    /// A block from memory or the local disk; or else its download.
    pub(crate) fn block(self: &Arc<Self>, object: &Object, handle: Handle) -> Result<Arc<Block>, StoreError> {
        let (id, now) = ((object.id, handle.at), self.runtime.now());
        if let Some(found) = self.slots.lock().find(id, now) {
            return found;
        }
        if let Some(block) = self.objects.local_block(object, handle).map(Arc::new) {
            self.slots.lock().insert(id, memory_of(&handle), Ok(Arc::clone(&block)), now, self.budget);
            return Ok(block);
        }
        let mut slots = self.slots.lock();
        slots.find(id, now).unwrap_or_else(|| {
            match self.start(&mut slots, object, vec![handle], Purpose::Read) {
                Some(download) => Err(StoreError::Downloading(download)),
                None => Err(StoreError::Remote {
                    reason: "too many downloads are in progress; try again, or raise tieredStoreCacheBytes"
                        .to_owned(),
                }),
            }
        })
    }

    /// Starts downloads of the blocks that are not here, as far as half of the limits go: the rest is for reads that wait.
    pub(crate) fn prefetch(self: &Arc<Self>, object: &Object, handles: impl IntoIterator<Item = Handle>) {
        let mut slots = self.slots.lock();
        let lacking = handles.into_iter().filter(|handle| !slots.has((object.id, handle.at)));
        for handles in adjacent(lacking, REQUEST_BYTES) {
            self.start(&mut slots, object, handles, Purpose::Prefetch);
        }
    }

    /// Frees the blocks that were not used for so long.
    pub(crate) fn expire(&self, unused: Duration) {
        let (now, mut slots) = (self.runtime.now(), self.slots.lock());
        while let Some(id) = slots.oldest().filter(|id| slots.loaded[id].at + unused <= now) {
            slots.remove(id);
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        let slots = self.slots.lock();
        slots.loaded_bytes + slots.loading_bytes
    }

    /// Why a download failed recently.
    pub(crate) fn last_failure(&self) -> Option<String> {
        let failure = self.slots.lock().last_failure.clone();
        failure.filter(|(at, _)| self.runtime.now() < *at + REPORTED_FOR).map(|(_, reason)| reason)
    }

    /// Starts one request, unless the downloads would exceed the limits for this purpose.
    fn start(
        self: &Arc<Self>,
        slots: &mut Slots,
        object: &Object,
        handles: Vec<Handle>,
        purpose: Purpose,
    ) -> Option<Download> {
        // A download holds the stored bytes too.
        let bytes: u64 = handles.iter().map(|handle| memory_of(handle) + u64::from(handle.bytes)).sum();
        let fits = |bytes_max, requests_max| {
            slots.loading_bytes + bytes <= bytes_max && slots.requests < requests_max
        };
        let may_start = match purpose {
            Purpose::Read => slots.requests == 0 || fits(self.budget, REQUESTS_MAX),
            Purpose::Prefetch => fits(self.budget / 2, REQUESTS_MAX / 2),
        };
        if !may_start {
            return None;
        }
        let (end, ended) = oneshot::channel::<()>();
        let download = Download::new(ended.map(drop).shared());
        slots.loading.extend(handles.iter().map(|handle| ((object.id, handle.at), download.clone())));
        (slots.loading_bytes, slots.requests) = (slots.loading_bytes + bytes, slots.requests + 1);
        slots.make_room(self.budget);
        let (cache, object) = (Arc::clone(self), *object);
        self.threads.spawn(async move {
            let blocks = cache.objects.download(&object, &handles).await;
            cache.end(&object, &handles, bytes, blocks);
            drop(end);
        });
        Some(download)
    }

    fn end(&self, object: &Object, handles: &[Handle], bytes: u64, blocks: Result<Vec<Block>, TieredError>) {
        let now = self.runtime.now();
        let blocks: Vec<_> = match blocks {
            Ok(blocks) => blocks.into_iter().map(|block| Ok(Arc::new(block))).collect(),
            Err(error) => {
                if self.last_failure().is_none() {
                    tracing::error!(%error, "failed to read old messages from the object store");
                }
                self.slots.lock().last_failure = Some((now, error.to_string()));
                vec![Err(error.to_string()); handles.len()]
            }
        };
        let mut slots = self.slots.lock();
        (slots.loading_bytes, slots.requests) = (slots.loading_bytes - bytes, slots.requests - 1);
        for (handle, block) in handles.iter().zip(blocks) {
            slots.loading.remove(&(object.id, handle.at));
            slots.insert((object.id, handle.at), memory_of(handle), block, now, self.budget);
        }
    }
}

/// The memory of a block, with its list of entries and its slot.
fn memory_of(handle: &Handle) -> u64 {
    u64::from(handle.raw_bytes) * 9 / 8 + 256
}

impl Slots {
    fn has(&self, id: BlockId) -> bool {
        self.loading.contains_key(&id) || self.loaded.contains_key(&id)
    }

    fn find(&mut self, id: BlockId, now: Instant) -> Option<Result<Arc<Block>, StoreError>> {
        let Some(loaded) = self.loaded.get_mut(&id) else {
            return self.loading.get(&id).map(|download| Err(StoreError::Downloading(download.clone())));
        };
        match loaded.block.clone() {
            Ok(block) => {
                self.uses += 1;
                self.by_use.remove(&loaded.last_use);
                self.by_use.insert(self.uses, id);
                (loaded.last_use, loaded.at) = (self.uses, now);
                Some(Ok(block))
            }
            Err(reason) if now < loaded.at + FAILED_FOR => Some(Err(StoreError::Remote { reason })),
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
        self.make_room(budget);
        self.uses += 1;
        self.by_use.insert(self.uses, id);
        self.loaded.insert(id, Loaded { block, bytes, last_use: self.uses, at });
    }

    fn make_room(&mut self, budget: u64) {
        while let Some(id) = self.oldest().filter(|_| self.loaded_bytes + self.loading_bytes > budget) {
            self.remove(id);
        }
    }

    fn oldest(&self) -> Option<BlockId> {
        self.by_use.first_key_value().map(|(_, id)| *id)
    }

    fn remove(&mut self, id: BlockId) {
        if let Some(loaded) = self.loaded.remove(&id) {
            self.by_use.remove(&loaded.last_use);
            self.loaded_bytes -= loaded.bytes;
        }
    }
}
