//! Persists the light queues (RocketMQ's LMQ). A [`Seal`] freezes the memtable and the queue ends at a checkpoint's
//! position. After that checkpoint, the memtable is written to a *run* (an index file).
//!
//! Invariant: the files are never ahead of the checkpoint, and normally within its segment, so that the log still has
//! what they are missing.

use std::sync::Arc;

use super::{LightQueues, RUN_UNITS};
use crate::error::StoreError;
use crate::light::ends::{LightEnds, encode};
use crate::light::files::LightManifest;
use crate::light::memtable::Memtable;
use crate::light::run::LightRun;

/// Approximate limit on the log that crash recovery replays.
const UNSEALED_BYTES_MAX: u64 = 256 << 20;
/// All ends are rewritten when there are this many delta files, or they outgrow the base file.
const ENDS_FILES_MAX: usize = 256;

/// When the next seal is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::light) enum SealTrigger {
    /// When the memtable or the log has grown enough.
    ByGrowth,
    /// At the next checkpoint.
    Now,
}

/// The light queues at one position of the log.
#[derive(Debug, Clone)]
pub(in crate::light) struct Seal {
    position: u64,
    ends: LightEnds,
    /// What changed since the previous seal.
    table: Arc<Memtable>,
    needs_all_ends: bool,
}

impl LightQueues {
    pub(crate) fn persist_at_next_checkpoint(&self) {
        self.index.write().due = SealTrigger::Now;
    }

    /// Takes a seal if one is due. The visible log ends at `position`, in the segment that begins at `segment`, and does not grow
    /// meanwhile.
    pub(crate) fn seal_if_due(&self, position: u64, segment: u64) {
        let mut index = self.index.write();
        let Some(sealed_at) = index.sealed_at.filter(|_| index.seal.is_none()) else { return };
        let has_grown = index.active.events >= RUN_UNITS
            || sealed_at < segment
            || sealed_at + UNSEALED_BYTES_MAX <= position;
        if has_grown || index.due == SealTrigger::Now {
            let (table, ends) = (index.rotate(), index.ends.clone());
            let needs_all_ends = std::mem::take(&mut index.needs_all_ends);
            index.seal = Some(Seal { position, ends, table, needs_all_ends });
            (index.sealed_at, index.due) = (Some(position), SealTrigger::ByGrowth);
        }
    }

    /// Called before a checkpoint at `position` replaces the one at `last`. Returns whether the store has light queue files.
    pub(crate) fn before_checkpoint(&self, position: u64, last: u64) -> Result<bool, StoreError> {
        let mut stored = self.stored.lock();
        let is_first = {
            let index = self.index.read();
            let needs_all =
                index.needs_all_ends || index.seal.as_ref().is_some_and(|seal| seal.needs_all_ends);
            match index.sealed_at {
                Some(_) => stored.is_none() && !needs_all,
                None => return Ok(false),
            }
        };
        if is_first {
            // No light queue existed at the last checkpoint. Without this file startup would read the whole log.
            let manifest = LightManifest { position: last.min(position), ..LightManifest::default() };
            self.files.write_manifest(&manifest)?;
            *stored = Some(manifest);
        }
        Ok(true)
    }

    /// Called when a checkpoint at `position` is durable: writes the seal that it covers.
    pub(crate) fn after_checkpoint(&self, position: u64) -> Result<(), StoreError> {
        let mut stored = self.stored.lock();
        let seal = self.index.read().seal.clone();
        let Some(seal) = seal.filter(|seal| seal.position <= position) else { return Ok(()) };
        self.write_runs(&stored)?;
        let number = seal.table.number;
        let mut ends = stored.as_ref().map(|stored| stored.ends.clone()).unwrap_or_default();
        let sizes = || ends.iter().map(|(_, bytes)| *bytes);
        let is_long =
            ends.len() >= ENDS_FILES_MAX || sizes().skip(1).sum::<u64>() > sizes().next().unwrap_or(0);
        let mut encoded = Vec::new();
        if seal.needs_all_ends || is_long {
            ends.clear();
            encoded.reserve(seal.ends.bytes());
            seal.ends.iter().for_each(|(name, queue)| encode(name, queue, &mut encoded));
        } else {
            for name in seal.table.queues.keys() {
                encode(name, &seal.ends.get(name).copied().unwrap_or_default(), &mut encoded);
            }
        }
        if !encoded.is_empty() {
            ends.push((number, encoded.len() as u64));
            self.files.write_ends(number, encoded)?;
        }
        let runs = self.index.read().runs.range(..=number).map(|(_, run)| *run).collect();
        let manifest = LightManifest { position: seal.position, number, ends, runs };
        self.files.write_manifest(&manifest)?;
        self.index.write().seal = None;
        self.remove_unused(stored.insert(manifest));
        Ok(())
    }

    /// Writes the memtables before the active one. The caller has locked the manifest.
    pub(in crate::light) fn write_runs(&self, _stored: &Option<LightManifest>) -> Result<(), StoreError> {
        loop {
            let Some(table) = self.index.read().unwritten.front().cloned() else { return Ok(()) };
            let run = LightRun::from_memtable(&table);
            run.iter().try_for_each(|run| self.files.write_run(run, &table))?;
            let mut index = self.index.write();
            index.runs.extend(run.map(|run| (run.number, run)));
            debug_assert!(
                index.unwritten.front().is_some_and(|front| Arc::ptr_eq(front, &table)),
                "only the thread that has locked the manifest removes memtables"
            );
            index.unwritten.pop_front();
        }
    }

    /// Rewrites a corrupt run with the messages that `read` finds in the log.
    pub(crate) fn rebuild_run(
        &self,
        run: LightRun,
        read: impl FnOnce(&mut Memtable) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut table = Memtable::new(run.number);
        read(&mut table)?;
        let _stored = self.stored.lock();
        // Retention or a snapshot may have removed the run meanwhile.
        if self.index.read().runs.get(&run.number) != Some(&run) {
            return Ok(());
        }
        self.files.write_run(&run, &table)
    }

    /// Deletes the runs whose messages all lie before `log_start`.
    pub(crate) fn trim(&self, log_start: u64) {
        let stored = self.stored.lock();
        let mut index = self.index.write();
        let before = index.runs.len();
        index.runs.retain(|_, run| run.to > log_start);
        let has_fewer = index.runs.len() < before;
        drop(index);
        if let Some(manifest) = stored.as_ref().filter(|_| has_fewer) {
            self.remove_unused(manifest);
        }
    }

    fn remove_unused(&self, manifest: &LightManifest) {
        let runs: Vec<u32> = self.index.read().runs.keys().copied().collect();
        self.files.remove_unreferenced(manifest, runs.into_iter());
    }
}
