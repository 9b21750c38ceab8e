//! The store's periodic maintenance: checkpoints, retention, queue rebuilds, and *writing out* the in-memory units
//! (entries) of consume queues to their files. `light` is the index of the light queues (RocketMQ's LMQ).
//!
//! Invariant: a checkpoint is stored only after everything that it covers is durable, log first. A close, an operator's
//! request or a test may call a step directly; locks serialize that with the background work.

mod clean;
mod close;
pub(crate) mod disk_usage;
pub(crate) mod pressure;
mod unread_risk;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use disk::{DiskSpace, GroupFlush};
use parking_lot::Mutex;

use self::unread_risk::UnreadRisk;
use super::ends_snapshot::EndsSnapshot;
use super::retention::SpaceShortage;
use crate::commit_log::store_times::ClockRollbacks;
use crate::consume_queue::{ConsumeQueue, EncodedEnds, QueueEndsFile, WriteOutPlan};
use crate::error::{StoreError, ignore_disk_full};
use crate::index::IndexCheckpoint;
use crate::recovery::checkpoint::{Checkpoint, CheckpointFile};
use crate::recovery::queue_rebuild::QueueRebuild;
use crate::recovery::startup::{check_queue, first_store_time, trim_queue};
use crate::state::{LogEnd, StoreState};

/// More queues than this are not synced one by one: one sync of the whole file system takes less time.
const INDIVIDUAL_SYNCS_MAX: usize = 64;
/// How many queues' files are checked in one step after startup.
pub(crate) const CHECK_BATCH_QUEUES: usize = 250;

/// The two files that make up a checkpoint.
#[derive(Debug)]
pub(crate) struct CheckpointFiles {
    pub(crate) checkpoint: CheckpointFile,
    pub(crate) queue_ends: QueueEndsFile,
}

/// Why a checkpoint is stored. A complete close writes out all queues; a fast close stores short tails in the checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CheckpointKind {
    Running,
    CompleteClose,
    /// `has_no_stale_units`: no crash has left units past the end of a queue.
    FastClose {
        has_no_stale_units: bool,
    },
}

impl CheckpointKind {
    fn is_closed(self) -> bool {
        matches!(self, Self::CompleteClose | Self::FastClose { has_no_stale_units: true })
    }
}

#[derive(Debug)]
pub(crate) struct Maintenance {
    pub(super) state: Arc<StoreState>,
    /// `None` on a replica, where the Raft log (the log's "owner") writes and syncs the log.
    flush: Option<Arc<GroupFlush>>,
    files: CheckpointFiles,
    /// The last checkpoint that was stored.
    stored: Mutex<Checkpoint>,
    /// Counts checkpoints, so that each queue has its turn to be written out.
    turn: AtomicUsize,
    rebuild: Mutex<Option<QueueRebuild>>,
    is_fast_close: AtomicBool,
    shortage: Mutex<SpaceShortage>,
    unread_risk: Mutex<UnreadRisk>,
}

impl Maintenance {
    pub(crate) fn new(
        state: Arc<StoreState>,
        flush: Option<Arc<GroupFlush>>,
        files: CheckpointFiles,
        stored: Checkpoint,
    ) -> Self {
        Self {
            shortage: Mutex::new(SpaceShortage::new(state.now(), state.config.clean_interval)),
            state,
            flush,
            files,
            stored: Mutex::new(stored),
            turn: AtomicUsize::new(0),
            rebuild: Mutex::default(),
            unread_risk: Mutex::default(),
            is_fast_close: AtomicBool::new(false),
        }
    }

    pub(crate) fn write_out(&self) -> Result<(), StoreError> {
        self.write_out_large_queues(1)
    }

    pub(crate) fn write_out_large_queues(&self, units: usize) -> Result<(), StoreError> {
        self.state
            .queues
            .filter(|queue| queue.in_memory_units() >= units)
            .iter()
            .try_for_each(|queue| queue.write_out())
    }

    /// Makes everything visible durable, and stores a checkpoint.
    pub(crate) fn checkpoint(&self) -> Result<(), StoreError> {
        if self.is_fast_close() {
            return Ok(());
        }
        self.store_checkpoint(&HashSet::new(), CheckpointKind::Running)
    }

    pub(crate) fn mark_open(&self) -> Result<(), StoreError> {
        let mut stored = self.stored.lock();
        if stored.is_closed {
            let next = Checkpoint { is_closed: false, ..stored.clone() };
            self.files.checkpoint.store(&next)?;
            *stored = next;
        }
        Ok(())
    }

    /// Stores a checkpoint without these topics' queues, whose files are about to be removed and must not be expected
    /// at startup.
    pub(crate) fn checkpoint_excluding_topics(&self, topics: &HashSet<&str>) -> Result<(), StoreError> {
        self.store_checkpoint(topics, CheckpointKind::Running)
    }

    /// Stores a checkpoint of an earlier snapshot, up to which the log's owner has synced.
    pub(crate) fn checkpoint_at(&self, snapshot: EndsSnapshot) -> Result<(), StoreError> {
        if self.is_fast_close() {
            return Ok(());
        }
        self.store_snapshot(&mut self.stored.lock(), snapshot, &HashSet::new(), CheckpointKind::Running)
    }

    /// Runs `change` with checkpoints blocked, then stores one unless the disk is full.
    pub(crate) fn change_and_checkpoint(
        &self,
        change: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut stored = self.stored.lock();
        change()?;
        let (snapshot, ()) = EndsSnapshot::capture(&self.state, || ());
        let done = self.store_snapshot(&mut stored, snapshot, &HashSet::new(), CheckpointKind::Running);
        ignore_disk_full(done, "a checkpoint")
    }

    fn store_checkpoint(&self, without: &HashSet<&str>, kind: CheckpointKind) -> Result<(), StoreError> {
        if self.flush.is_none() && self.state.flushed() < self.state.applied() {
            // The log's owner stores a checkpoint when it has synced the log.
            return Ok(());
        }
        let mut stored = self.stored.lock();
        let (snapshot, ()) = EndsSnapshot::capture(&self.state, || ());
        self.store_snapshot(&mut stored, snapshot, without, kind)
    }

    fn store_snapshot(
        &self,
        stored: &mut Checkpoint,
        snapshot: EndsSnapshot,
        without: &HashSet<&str>,
        kind: CheckpointKind,
    ) -> Result<(), StoreError> {
        let EndsSnapshot { log: LogEnd { position, last_record, timestamp }, log_start, .. } = snapshot;
        // Sync the log first: checkpointed units must not point to messages that a power cut can lose.
        if !self.flush_log(position)? {
            return Ok(());
        }
        let (queues, ends) = snapshot.queues_excluding_topics(without);
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let plan = match kind {
            CheckpointKind::Running => {
                WriteOutPlan::new(&queues, &ends, self.state.config.checkpoint_queues, turn)
            }
            // After a clean stop RocketMQ reads only the queue files, so write out every queue.
            CheckpointKind::CompleteClose => WriteOutPlan::new(&queues, &ends, usize::MAX, turn),
            CheckpointKind::FastClose { .. } => WriteOutPlan::for_fast_close(&queues, &ends),
        };
        let ends = EncodedEnds::new(position, &ends, &plan.units);
        let mut next = Checkpoint {
            timestamp,
            position: Some(position),
            last_record,
            queues: ends.queues,
            queue_ends: ends.crc,
            buffered_since: plan.oldest.map(|oldest| self.store_time(oldest).min(timestamp)),
            log_start,
            index: stored.index,
            is_raft_log: self.state.is_raft_log.load(Ordering::Acquire),
            is_corrupt: false,
            is_closed: kind.is_closed(),
            has_light_queues: self
                .state
                .light
                .before_checkpoint(position, stored.position.unwrap_or(0).max(log_start))?,
            is_light_indexed: self.state.light.covers_whole_log,
            clock_rollbacks: ClockRollbacks::new(self.state.clock_rollbacks.read().before(position)),
        };
        for queue in &plan.to_write {
            if kind == CheckpointKind::Running && self.is_fast_close() {
                // The close is waiting for this checkpoint and stores its own, so abandon this one.
                return Ok(());
            }
            queue.write_out()?;
        }
        // A queue can need a sync without a new message: a recovery may have removed files that the log contradicted.
        let unsynced = self.state.queues.filter(|queue| queue.is_unsynced());
        if next == *stored && unsynced.is_empty() && !self.is_index_unrecorded(stored) {
            return self.state.light.after_checkpoint(position);
        }
        self.sync(&unsynced)?;
        if let Some(index) = &self.state.index {
            let index_checkpoint = index.persist()?;
            // Record no index while it is incomplete, so that the next startup rebuilds it.
            let is_complete = self.state.is_index_complete.load(Ordering::Acquire);
            next.index = if is_complete { index_checkpoint } else { IndexCheckpoint::default() };
        }
        // Store the ends before the checkpoint that refers to them by checksum.
        if next.queue_ends != stored.queue_ends {
            self.files.queue_ends.store(&ends)?;
        }
        self.files.checkpoint.store(&next)?;
        *stored = next;
        // Deletions up to `position` are now durable, so those topics' files can go.
        self.state.queues.remove_deleted_topic_files(position);
        self.state.light.after_checkpoint(position)
    }

    /// Whether the index rebuild finished after the last checkpoint.
    fn is_index_unrecorded(&self, stored: &Checkpoint) -> bool {
        stored.index == IndexCheckpoint::default()
            && self.state.is_index_complete.load(Ordering::Acquire)
            && self.state.index.as_ref().is_some_and(|index| !index.is_empty())
    }

    /// The store time of the message at this position; 0 if it cannot be read.
    fn store_time(&self, position: u64) -> i64 {
        let segments = &self.state.segments;
        first_store_time(segments, position.max(segments.start())).ok().flatten().unwrap_or_default().max(0)
    }

    fn sync(&self, queues: &[Arc<ConsumeQueue>]) -> Result<(), StoreError> {
        if queues.len() <= INDIVIDUAL_SYNCS_MAX {
            return queues.iter().try_for_each(|queue| queue.sync());
        }
        self.sync_file_system(queues)
    }

    fn sync_file_system(&self, queues: &[Arc<ConsumeQueue>]) -> Result<(), StoreError> {
        queues.iter().for_each(|queue| queue.mark_synced());
        let directory = self.state.queues.directory();
        let synced = self.state.disk.sync_all(directory);
        if synced.is_err() {
            queues.iter().for_each(|queue| drop(queue.mark_corrupt()));
        }
        Ok(synced.map_err(|error| disk::DiskError::io("sync", directory, error))?)
    }

    /// Rebuilds corrupt queues from the log, until `deadline` at most.
    pub(crate) fn rebuild_queues(&self, deadline: Option<Instant>) -> Result<(), StoreError> {
        while deadline.is_none_or(|deadline| self.state.now() <= deadline) && self.rebuild_step()? {}
        Ok(())
    }

    /// Runs one rebuild step; false if no queue is corrupt or the log must be repaired first.
    pub(crate) fn rebuild_step(&self) -> Result<bool, StoreError> {
        let mut rebuild = self.rebuild.lock();
        // A failed attempt, for example on a full disk, is dropped, and the next one starts over.
        let Some(mut work) = rebuild.take().or_else(|| QueueRebuild::start(&self.state)) else {
            return Ok(false);
        };
        let advanced = work.advance();
        if matches!(advanced, Ok(true) | Err(StoreError::RepairPending { .. })) {
            *rebuild = Some(work);
        }
        match advanced {
            Err(StoreError::RepairPending { .. }) => Ok(false),
            advanced => advanced.map(|_| true),
        }
    }

    /// Checks the files of some queues that were not checked since startup; false if none are left.
    pub(crate) fn check_queue_batch(&self, count: usize) -> bool {
        let batch: Vec<_> = {
            let mut unchecked = self.state.unchecked_queues.lock();
            let left = unchecked.len().saturating_sub(count);
            unchecked.drain(left..).collect()
        };
        for queue in batch.iter().filter(|queue| !queue.is_deleted()) {
            let result = check_queue(&self.state.segments, queue).and_then(|()| queue.zero_stale_units());
            if let Err(error) = result
                && !queue.is_corrupt()
            {
                tracing::error!(%error, topic = %queue.topic(), queue_id = queue.queue_id(), "cannot read a consume queue's files");
            }
        }
        !batch.is_empty()
    }

    /// Bytes that became visible since the last checkpoint.
    pub(crate) fn uncheckpointed_bytes(&self) -> u64 {
        self.state.applied().saturating_sub(self.checkpoint_position())
    }

    /// Everything before this position is covered by the last checkpoint.
    fn checkpoint_position(&self) -> u64 {
        self.stored.lock().position.unwrap_or_default()
    }

    /// Makes the log durable up to `position`. False if the Raft log has not yet reported that position as
    /// durable.
    fn flush_log(&self, position: u64) -> Result<bool, StoreError> {
        match &self.flush {
            Some(flush) => Ok(flush.flush()? >= position),
            None => Ok(self.state.flushed() >= position),
        }
    }

    /// Deletes the segments before `position`, and trims the queues and the index.
    pub(crate) fn drop_before(&self, position: u64) -> Result<usize, StoreError> {
        let state = &self.state;
        let dropped = state.segments.drop_before(position)?;
        if dropped.is_empty() {
            return Ok(0);
        }
        self.trim(state.segments.start())?;
        // With an older checkpoint, startup would mistake the deleted messages for lost ones.
        ignore_disk_full(self.checkpoint(), "a checkpoint")?;
        Ok(dropped.len())
    }

    /// Removes from queues and index everything before `start`.
    pub(crate) fn trim(&self, start: u64) -> Result<(), StoreError> {
        self.free_dropped_if_low_on_space()?;
        for queue in self.state.queues.list().iter() {
            if self.is_fast_close() {
                // The next startup trims each queue when it checks its files.
                return Ok(());
            }
            trim_queue(&self.state.segments, queue)?;
        }
        self.state.light.trim(start);
        self.state.page_checksums.trim(start);
        self.state.trimmed_to.store(start, Ordering::Release);
        self.trim_index(start)
    }

    pub(crate) fn trim_index(&self, start: u64) -> Result<(), StoreError> {
        self.state.clock_rollbacks.write().trim(start);
        if let Some(index) = &self.state.index {
            index.trim(start)?;
        }
        Ok(())
    }

    /// Preallocates the next segment once the current one is half full, so that no append waits for it.
    pub(crate) fn prepare_segment(&self) -> Result<(), StoreError> {
        let position = self.state.written();
        let segments = &self.state.segments;
        if self.flush.is_some() && position % segments.segment_bytes() > segments.segment_bytes() / 2 {
            segments.prepare_next(position)?;
        }
        Ok(())
    }

    pub(crate) fn log_space(&self) -> Result<DiskSpace, StoreError> {
        let path = self.state.segments.directory();
        Ok(self.state.disk.space(path).map_err(|error| disk::DiskError::io("measure", path, error))?)
    }

    pub(crate) fn queue_space(&self) -> Result<DiskSpace, StoreError> {
        let path = self.state.queues.directory();
        Ok(self.state.disk.space(path).map_err(|error| disk::DiskError::io("measure", path, error))?)
    }
}
