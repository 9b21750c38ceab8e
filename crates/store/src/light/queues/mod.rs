//! The light queues of a store: takes the events of the log, and assigns offsets.
//!
//! Always true: the ends are a function of the log. A message takes the offset that it bears, or the end of its queue if that is
//! greater. One thread at a time extends the queues, in the order of the log.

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

/// A run is sealed at the next checkpoint when it has so many units: about 12 MB of memory.
pub(super) const RUN_UNITS: usize = 1 << 17;
/// With so many it is written at once. Only a replay of the log gets that far ahead of the checkpoints.
const RUN_UNITS_MAX: usize = 4 * RUN_UNITS;
/// The most bytes of all ends. A Raft snapshot has them, and the subscriptions, within its limit.
const ENDS_BYTES_MAX: usize = 384 << 20;
/// Assigned offsets are not searched for applied ones while they are fewer.
const ASSIGNED_MIN: usize = 1024;

/// All light queues.
#[derive(Debug)]
pub struct LightQueues {
    pub(super) files: LightFiles,
    /// What the files hold; `None` without a manifest. Locked by the thread that writes files, before `index`.
    pub(super) stored: Mutex<Option<LightManifest>>,
    pub(super) index: RwLock<LightIndex>,
    pub(super) link_cache: Mutex<LinkCache>,
    assigned: Mutex<AssignedOffsets>,
    pub(crate) is_indexed: bool,
}

#[derive(Debug)]
pub(super) struct LightIndex {
    pub(super) ends: LightEnds,
    pub(super) active: Memtable,
    /// Those before the active one that are not written yet, oldest first.
    pub(super) unwritten: VecDeque<Arc<Memtable>>,
    pub(super) runs: BTreeMap<u32, LightRun>,
    /// Records before this position are in the index.
    pub(super) position: u64,
    /// Where the last seal was; before the first one, where the first record was. `None` in a store that never had a light queue.
    pub(super) sealed_at: Option<u64>,
    /// A seal that waits for its checkpoint.
    pub(super) seal: Option<Seal>,
    pub(super) due: SealTrigger,
    /// Whether the files do not lead to the active memtable, so that the next seal writes all ends.
    pub(super) needs_all_ends: bool,
    /// See [`LightQueues::may_have_lost_ends`].
    may_have_lost_ends: bool,
}

impl LightIndex {
    /// Begins the next memtable, and returns the last.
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
                    queue.last_position == *last_position || planted(Bug::LightExpiryBlind)
                }) {
                    self.ends.remove(name);
                    self.active.expire(name);
                }
            }
        }
    }
}

/// The offsets of messages that are appended, and may not be applied yet: the next offset, and the position of the last message.
#[derive(Debug, Default)]
struct AssignedOffsets {
    queues: HashMap<Box<str>, (u64, u64)>,
    /// How many were left when the applied ones were last removed.
    len_after_prune: usize,
}

impl LightQueues {
    /// Loads the files. `is_expected` says that the checkpoint knows of some.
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
        (Self { files, stored, index, link_cache, assigned, is_indexed: false }, loaded)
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

    /// Whether the names take so much room that no queue should be added.
    pub fn is_full(&self) -> bool {
        self.index.read().ends.bytes() >= ENDS_BYTES_MAX
    }

    /// The number of lite topics of a parent.
    pub fn lite_topic_count(&self, parent: &str) -> usize {
        self.index.read().ends.parents().get(parent).copied().unwrap_or(0)
    }

    /// All queues as they are now. While the result lives, each part that changes takes its memory twice.
    pub fn snapshot(&self) -> LightEnds {
        self.index.read().ends.clone()
    }

    /// Looks at the queues, briefly: no message becomes visible meanwhile.
    pub fn with_ends<T>(&self, inspect: impl FnOnce(&LightEnds) -> T) -> T {
        inspect(&self.index.read().ends)
    }

    /// Whether this start may have lost the end of a queue, so that it gives out offsets again that consumers have passed.
    pub fn may_have_lost_ends(&self) -> bool {
        self.index.read().may_have_lost_ends
    }

    /// Fails if the log may have a message that an earlier release left out of these queues: a reader would skip it, and a writer
    /// would assign its offset again.
    pub fn check_indexed(&self) -> Result<(), crate::StoreError> {
        if self.is_indexed { Ok(()) } else { Err(crate::StoreError::LightUnindexed) }
    }

    pub(crate) fn mark_ends_lost(&self) {
        self.index.write().may_have_lost_ends = true;
    }

    /// Whether the store has ever had a light queue.
    pub(crate) fn is_used(&self) -> bool {
        self.index.read().sealed_at.is_some()
    }

    /// Takes the next events of the log. Each message in the batch gets the offset that it has now.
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
        // The units stay in memory until the disk has room. Messages are refused long before that is too much.
        ignore_disk_full(self.write_runs(&self.stored.lock()), "units of light queues")
    }

    /// Takes the next offset of a queue, for the message at `position`. If that is not written, the offset may stay without a message.
    /// A new queue begins at `first`.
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

    /// Forgets the offsets that were assigned and not applied.
    pub(crate) fn clear_assigned(&self) {
        *self.assigned.lock() = AssignedOffsets::default();
    }

    /// Begins again with the log at `position`. Only the queues whose last message lies before `kept_before` stay.
    pub(crate) fn reset(&self, position: u64, retain_before: u64) -> Result<(), StoreError> {
        let mut stored = self.stored.lock();
        // One from before the log stays until there is another: no start continues from it, but the next one needs its ends too.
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

    /// Takes the ends of a snapshot at `position`, after the log up to there was read: it also has queues whose messages are deleted.
    pub(crate) fn restore(&self, mut ends: LightEnds, position: u64) -> Result<(), StoreError> {
        if ends.is_empty() && !self.is_used() {
            return Ok(());
        }
        let mut stored = self.stored.lock();
        self.files.remove_manifest()?;
        *stored = None;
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

/// What a start finds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LightLoadResult {
    /// The store never had a light queue.
    Unused,
    /// The files have the log up to this position.
    UpTo(u64),
    /// Files are missing or damaged.
    Corrupt,
}
