//! A store's light queues (RocketMQ's LMQ): applies the log's events and assigns offsets.
//!
//! Units (index entries) collect in a [`Memtable`]. A [`Seal`] freezes it, and it is then written to a *run* file.
//!
//! Invariant: the queue ends are a function of the log. A message gets its stored offset, or its queue's end if that is
//! greater. One thread at a time extends the queues, in log order.

mod sealing;
pub(crate) mod unit_search;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::path::Path;
use std::sync::Arc;

use disk::{Bug, Disk, planted};
use parking_lot::{Mutex, RwLock};

use super::batch::{LightBatch, LightEvent};
use super::ends::{LightEnds, LightQueue};
use super::files::{LightFiles, LightManifest};
use super::memtable::Memtable;
use super::run::LightRun;
use crate::error::{StoreError, ignore_disk_full};
use sealing::{Seal, SealTrigger};
use unit_search::LinkCache;

/// A run is sealed at the next checkpoint when it has this many units: about 12 MB of memory.
pub(super) const RUN_UNITS: usize = 1 << 17;
/// A memtable of this size is written at once. Only a log replay gets that far ahead of the checkpoints.
const RUN_UNITS_MAX: usize = 4 * RUN_UNITS;
/// Limit on the encoded ends, which must fit into a Raft snapshot along with the rest of the replicated state.
const ENDS_BYTES_MAX: usize = 384 << 20;
/// Assigned offsets are not pruned below this count.
const ASSIGNED_MIN: usize = 1024;

/// All light queues.
#[derive(Debug)]
pub struct LightQueues {
    pub(super) files: LightFiles,
    /// The persisted manifest, if any. Locked by the thread that writes files, before `index`.
    pub(super) stored: Mutex<Option<LightManifest>>,
    pub(super) index: RwLock<LightIndex>,
    /// Which runs hold the units of queues whose consumers lag far behind.
    pub(super) link_cache: Mutex<LinkCache>,
    assigned: Mutex<AssignedOffsets>,
    pub(crate) covers_whole_log: bool,
}

#[derive(Debug)]
pub(super) struct LightIndex {
    pub(super) ends: LightEnds,
    pub(super) active: Memtable,
    /// Earlier memtables that are not written yet, oldest first.
    pub(super) unwritten: VecDeque<Arc<Memtable>>,
    pub(super) runs: BTreeMap<u32, LightRun>,
    /// Records before this position are in the index.
    pub(super) position: u64,
    /// The log position of the last seal, or of the first record until then. `None` in a store that never had a light queue.
    pub(super) sealed_at: Option<u64>,
    /// A seal that waits for its checkpoint.
    pub(super) seal: Option<Seal>,
    pub(super) due: SealTrigger,
    /// Whether the next seal must write all ends, because the files are no valid base for a delta.
    pub(super) needs_all_ends: bool,
    may_have_lost_ends: bool,
}

impl LightIndex {
    /// Starts a new memtable and returns the previous one.
    pub(super) fn rotate(&mut self) -> Arc<Memtable> {
        let next = Memtable::new(self.active.number + 1);
        let table = Arc::new(std::mem::replace(&mut self.active, next));
        self.unwritten.push_back(Arc::clone(&table));
        table
    }

    fn apply(&mut self, name: &str, event: &mut LightEvent) {
        match event {
            LightEvent::Message { unit, time_ms } => {
                let (number, position) = (self.active.number, unit.unit.physical_offset);
                let mut previous = 0;
                let name = self.ends.update(name, |queue| {
                    if queue.end == 0 {
                        (queue.first_position, queue.first) = (position, unit.offset);
                    }
                    unit.offset = unit.offset.max(queue.end);
                    (queue.end, queue.last_position, queue.last_time_ms) =
                        (unit.offset + 1, position, *time_ms);
                    queue.last_bytes = unit.unit.bytes;
                    previous = std::mem::replace(&mut queue.run, number);
                });
                self.active.push(name, previous, *unit);
            }
            LightEvent::Expiry { last_position } => {
                if self.ends.get(name).is_some_and(|queue| {
                    queue.last_position == *last_position || planted(Bug::LightExpiryUnconditional)
                }) {
                    self.ends.remove(name);
                    self.active.expire(name);
                }
            }
        }
    }
}

/// Offsets assigned but possibly not yet applied. Per queue: the next offset and the last message's position.
#[derive(Debug, Default)]
struct AssignedOffsets {
    queues: HashMap<Box<str>, (u64, u64)>,
    len_after_prune: usize,
}

impl LightQueues {
    /// Loads the files. `is_expected` means that the checkpoint says they exist.
    pub(crate) fn open(disk: Arc<dyn Disk>, root: &Path, is_expected: bool) -> (Self, LightLoadResult) {
        let files = LightFiles::new(disk, root);
        let is_used = is_expected || files.exist();
        let (stored, ends) = is_used.then(|| files.load()).flatten().unzip();
        let LightManifest { position, number, runs, .. } = stored.clone().unwrap_or_default();
        let loaded = match stored {
            Some(_) => LightLoadResult::UpTo(position),
            None if is_used => LightLoadResult::Corrupt,
            None => LightLoadResult::Unused,
        };
        let index = LightIndex {
            ends: ends.unwrap_or_default(),
            active: Memtable::new(number + 1),
            unwritten: VecDeque::new(),
            runs: runs.into_iter().map(|run| (run.number, run)).collect(),
            position,
            sealed_at: is_used.then_some(position),
            seal: None,
            due: SealTrigger::ByGrowth,
            needs_all_ends: false,
            may_have_lost_ends: false,
        };
        let (stored, index) = (Mutex::new(stored), RwLock::new(index));
        let (link_cache, assigned) = Default::default();
        (Self { files, stored, index, link_cache, assigned, covers_whole_log: false }, loaded)
    }

    /// The queue with this name.
    pub fn get(&self, name: &str) -> Option<LightQueue> {
        self.index.read().ends.get(name).copied()
    }

    /// The number of queues.
    pub fn len(&self) -> usize {
        self.index.read().ends.len()
    }

    /// Whether there is no queue.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the queue ends have reached their size limit, so that no queue should be added.
    pub fn is_full(&self) -> bool {
        self.index.read().ends.bytes() >= ENDS_BYTES_MAX
    }

    /// The number of lite topics (light queues below a parent topic) of `parent`.
    pub fn lite_topic_count(&self, parent: &str) -> usize {
        self.index.read().ends.parents().get(parent).copied().unwrap_or(0)
    }

    /// A copy-on-write snapshot of all queues. While it lives, each changed shard takes its memory twice.
    pub fn snapshot(&self) -> LightEnds {
        self.index.read().ends.clone()
    }

    /// Runs `inspect` under a lock that blocks dispatch, so keep it short.
    pub fn with_queue_ends<T>(&self, inspect: impl FnOnce(&LightEnds) -> T) -> T {
        inspect(&self.index.read().ends)
    }

    /// Whether startup may have lost a queue's end, and so may reissue offsets that consumers have seen.
    pub fn may_have_lost_ends(&self) -> bool {
        self.index.read().may_have_lost_ends
    }

    /// Fails if the log may have a message that an earlier release left out of these queues: a reader would skip it, and a writer
    /// would assign its offset again.
    pub fn check_covers_whole_log(&self) -> Result<(), crate::StoreError> {
        if self.covers_whole_log { Ok(()) } else { Err(crate::StoreError::LightUnindexed) }
    }

    pub(crate) fn mark_ends_lost(&self) {
        self.index.write().may_have_lost_ends = true;
    }

    /// Whether the store has ever had a light queue.
    pub(crate) fn is_used(&self) -> bool {
        self.index.read().sealed_at.is_some()
    }

    /// Applies the log's next events, and updates each message in `batch` with the offset that it got.
    pub(crate) fn extend(&self, batch: &mut LightBatch) -> Result<(), StoreError> {
        if batch.len() == 0 {
            return Ok(());
        }
        let mut index = self.index.write();
        let known = index.position;
        for (name, position, event) in batch.events().filter(|(_, position, _)| *position >= known) {
            index.sealed_at.get_or_insert(position);
            index.position = position + 1;
            index.apply(name, event);
        }
        if index.active.events < RUN_UNITS_MAX {
            return Ok(());
        }
        index.rotate();
        (index.needs_all_ends, index.due) = (true, SealTrigger::Now);
        drop(index);
        // On a full disk the units stay in memory. Sends are rejected long before that grows too large.
        ignore_disk_full(self.write_runs(&self.stored.lock()), "light queue entries")
    }

    /// Assigns a queue's next offset to the message at `position`. A failed write may leave a hole. A new queue starts
    /// at `first`.
    pub(crate) fn assign(&self, name: &str, position: u64, first: impl FnOnce() -> u64) -> u64 {
        let (end, applied) = {
            let index = self.index.read();
            (index.ends.get(name).map(|queue| queue.end), index.position)
        };
        let mut assigned = self.assigned.lock();
        if assigned.queues.len() >= ASSIGNED_MIN + 2 * assigned.len_after_prune {
            assigned.queues.retain(|_, (_, position)| *position >= applied);
            assigned.len_after_prune = assigned.queues.len();
        }
        let last = assigned.queues.entry(name.into()).or_default();
        let is_pending = last.0 > 0 && last.1 >= applied && !planted(Bug::LightOffsetReused);
        let offset = end.max(is_pending.then_some(last.0)).unwrap_or_else(first);
        *last = (offset + 1, position);
        offset
    }

    /// Discards offsets that were assigned but not applied.
    pub(crate) fn clear_assigned(&self) {
        *self.assigned.lock() = AssignedOffsets::default();
    }

    /// Restarts the index at `position`, keeping only queues whose last message lies before `retain_before`.
    pub(crate) fn reset(&self, position: u64, retain_before: u64) -> Result<(), StoreError> {
        let mut stored = self.stored.lock();
        // Keep a manifest that predates the log until it is replaced: startup cannot resume from it, but needs its
        // ends.
        if stored.take().is_none_or(|stored| stored.position >= position) {
            self.files.remove_manifest()?;
        }
        let mut index = self.index.write();
        let before = std::mem::take(&mut index.ends);
        for (name, queue) in before.iter().filter(|(_, queue)| queue.last_position < retain_before) {
            index.ends.update(name, |retained| *retained = LightQueue { run: 0, ..*queue });
        }
        index.active = Memtable::new(index.active.number + 1);
        index.unwritten.clear();
        index.runs.clear();
        (index.position, index.seal) = (position, None);
        if index.sealed_at.is_some() {
            (index.sealed_at, index.needs_all_ends, index.due) = (Some(position), true, SealTrigger::Now);
        }
        drop(index);
        *self.link_cache.lock() = LinkCache::default();
        self.clear_assigned();
        Ok(())
    }

    /// Installs a snapshot's ends after the log was read up to `position`. They include queues whose messages are
    /// deleted.
    pub(crate) fn restore(&self, mut ends: LightEnds, position: u64) -> Result<(), StoreError> {
        if ends.is_empty() && !self.is_used() {
            return Ok(());
        }
        let mut stored = self.stored.lock();
        self.files.remove_manifest()?;
        *stored = None;
        // Run numbers are local to this store, so take them from the queues that were just rebuilt.
        for (name, found) in self.snapshot().iter() {
            if ends.get(name).is_some() {
                ends.update(name, |queue| queue.run = found.run);
            }
        }
        let mut index = self.index.write();
        (index.ends, index.position, index.seal) = (ends, position, None);
        (index.sealed_at, index.needs_all_ends, index.due) = (Some(position), true, SealTrigger::Now);
        Ok(())
    }
}

/// The state of the light queue files at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LightLoadResult {
    /// The store never had a light queue.
    Unused,
    /// The files cover the log up to this position.
    UpTo(u64),
    /// Files are missing or corrupt.
    Corrupt,
}
