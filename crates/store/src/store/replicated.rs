//! The store's API for replication: between a master and its slaves, and in a Raft group.
//!
//! In Raft mode the log's *owner*, the Raft log, appends and flushes it, and calls the store to make messages visible.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;

use crate::commit_log::dispatch::DispatchResult;
use crate::commit_log::store_times::ClockRollbacks;
use crate::commit_log::{AppendRequest, AppendedBy, assign_light_offsets, fill_checksum};
use crate::consume_queue::{ConsumeQueue, QueueOffsetAssigner};
use crate::error::StoreError;
use crate::index::KeyIndex;
use crate::maintenance::ends_snapshot::EndsSnapshot;
use crate::maintenance::periodic::pressure::{DiskPressure, expired_before, segment_start_time};
use crate::pending::DiskAdmissionClass;
use crate::recovery::startup::restore_expired_queue_ends;
use crate::state::LogEnd;
use crate::state::group_commit::ReplicationMode;
use crate::store::MessageStore;

/// What `reset_queues` does with the ends of the old queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueEndsPolicy {
    /// Queues whose messages have all expired keep their ends, and `clear_deleted_topics` may follow.
    Retain,
    /// The old ends are dropped: the caller has ends from a snapshot.
    Discard,
}

impl MessageStore {
    /// Removes all queues and the index, so that `apply_log` rebuilds them from `position` on, where the log begins (Raft mode).
    pub fn reset_queues(&self, position: u64, ends: QueueEndsPolicy) -> Result<(), StoreError> {
        let state = &self.state;
        self.maintenance.change_and_checkpoint(|| {
            let previous = (ends == QueueEndsPolicy::Retain).then(|| {
                (
                    state.applied(),
                    state.queues.list().iter().map(|queue| queue.current_end()).collect::<Vec<_>>(),
                )
            });
            state.queues.topics().iter().try_for_each(|topic| state.queues.delete_topic(topic).map(drop))?;
            state.index.iter().try_for_each(KeyIndex::clear)?;
            state.light.reset(position, if ends == QueueEndsPolicy::Retain { position } else { 0 })?;
            state.entry_verifier.clear(&state.segments);
            state.restart_at(LogEnd { position, last_record: position, timestamp: 0 });
            state.trimmed_to.store(position, Ordering::Release);
            *state.clock_rollbacks.write() = ClockRollbacks::default();
            if let Some((known_at, ends)) = &previous {
                restore_expired_queue_ends(state, ends.clone(), *known_at)?;
            }
            *state.checkpoint_ends.lock() = previous;
            Ok(())
        })
    }

    /// Makes visible the records that the log's owner wrote at `position` (Raft mode). Fails only on disk errors, so
    /// that a bad entry cannot stop all replicas.
    pub fn apply(&self, position: u64, bytes: &[u8]) -> Result<DispatchResult, StoreError> {
        self.state.apply(position, bytes)
    }

    /// Dispatches a committed range of the log in bulk (Raft mode): after a snapshot, for messages that predate Raft mode,
    /// or to rebuild queues. `deleted_topics` returns the topics that a metadata entry deletes, or `None` if it is
    /// unreadable.
    pub fn apply_log(
        &self,
        from: u64,
        to: u64,
        deleted_topics: &dyn Fn(&[u8]) -> Option<Vec<String>>,
    ) -> Result<(), StoreError> {
        self.apply_checked_log(from, to, deleted_topics, &mut |_| true)
    }

    /// Like [`Self::apply_log`], but fails at the first position that `is_intact` rejects.
    pub fn apply_checked_log(
        &self,
        from: u64,
        to: u64,
        deleted_topics: &dyn Fn(&[u8]) -> Option<Vec<String>>,
        is_intact: &mut dyn FnMut(u64) -> bool,
    ) -> Result<(), StoreError> {
        self.state.apply_log(from, to, deleted_topics, is_intact)
    }

    /// After `apply_log` has rebuilt all queues, empties those of topics deleted before the last checkpoint (Raft
    /// mode). A Raft log may begin with a former master's log, which records no deletions.
    pub fn clear_deleted_topics(&self) -> Result<(), StoreError> {
        let Some((position, ends)) = self.state.checkpoint_ends.lock().take() else { return Ok(()) };
        let with_messages = ends.iter().filter(|end| end.end > 0);
        let retained: HashSet<(&str, u32)> = with_messages.map(|end| (&*end.topic, end.queue_id)).collect();
        let is_deleted = |queue: &ConsumeQueue| {
            queue.max_offset() > 0
                && queue.log_end() <= position
                && !retained.contains(&(&**queue.topic(), queue.queue_id()))
        };
        self.state.queues.filter(is_deleted).iter().try_for_each(|queue| queue.restart_at(0))
    }

    /// Advances the applied position past entries without messages (Raft mode).
    pub fn skip_to(&self, position: u64) {
        self.state.skip_to(position);
    }

    /// Counts a put that the log's owner has stored, with its messages and bytes (Raft mode).
    pub fn count_put(&self, messages: usize, bytes: usize, started_at: Instant) {
        self.state.counters.record_stored(messages as u64, bytes as u64);
        self.state.counters.record_completed(self.state.now().saturating_duration_since(started_at));
    }

    /// Counts a put that the log's owner has not stored (Raft mode).
    pub fn count_rejected(&self) {
        self.state.counters.record_rejected();
    }

    /// Records that the log's owner deleted `files` segments, of which `early` had not expired (Raft mode).
    pub fn report_deleted(&self, files: usize, early: usize) {
        self.state.report_deleted(files, early);
    }

    /// Records that the log, and what its owner derives from it, is durable up to `position` (Raft mode). Checkpoints
    /// go no further.
    pub fn on_log_flushed(&self, position: u64) {
        self.state.flushed.fetch_max(position, Ordering::AcqRel);
    }

    /// Captures where the log and the queues end, for `checkpoint_at` (Raft mode). Calls `stop` just before, for the
    /// owner to pause applying entries, and returns its result.
    pub fn snapshot_ends<T>(&self, stop: impl FnOnce() -> T) -> (EndsSnapshot, T) {
        EndsSnapshot::capture(&self.state, stop)
    }

    /// Stores a checkpoint of `snapshot` if `on_log_flushed` has reached it (Raft mode). An earlier snapshot is needed because
    /// under load the current end is never durable.
    pub fn checkpoint_at(&self, snapshot: EndsSnapshot) -> Result<(), StoreError> {
        self.maintenance.checkpoint_at(snapshot)
    }

    /// Lets the coming `close` buffer the queues' newest units (entries) in its checkpoint if there are very many queues to
    /// write. No other checkpoint is stored until then. RocketMQ and old releases cannot read buffered units.
    pub fn request_fast_close(&self) {
        self.maintenance.request_fast_close();
    }

    /// Assigns the offsets of appended messages, for the leader (Raft mode).
    pub fn offset_assigner(&self) -> QueueOffsetAssigner {
        QueueOffsetAssigner::new(self.state.queues.clone())
    }

    /// Fills in the light queue (LMQ) offsets and the checksum of one record that the leader appends at `position` (Raft mode).
    #[inline]
    pub fn fill_light_offsets_and_checksum(&self, record: &mut [u8], position: u64) {
        assign_light_offsets(&self.state, record, position);
        fill_checksum(record, position);
    }

    /// Discards offsets that were assigned but not applied: every queue resumes after its last visible message (Raft
    /// mode).
    pub fn clear_assigned_offsets(&self) {
        self.offset_assigner().reset();
        self.state.light.clear_assigned();
    }

    /// Measures the disk for retention (Raft mode). It may wait for the disk.
    pub fn disk_pressure(&self) -> Result<DiskPressure, StoreError> {
        self.maintenance.pressure()
    }

    /// The end of the expired segments, up to `limit`; 0 without any (Raft mode). It reads the disk.
    pub fn expired_before(&self, limit: u64) -> u64 {
        expired_before(&self.state, limit)
    }

    /// The time from which retention counts the age of the segment with this position; `None` for the last segment, or if the
    /// log cannot be read.
    pub fn segment_finished_ms(&self, position: u64) -> Option<i64> {
        let next = self.state.segments.segment_start(position).checked_add(self.segment_bytes())?;
        if next < self.state.applied() { segment_start_time(&self.state.segments, next) } else { None }
    }

    /// The time of the clock that gives messages their store times, in milliseconds since 1970.
    pub fn unix_ms(&self) -> i64 {
        self.state.hooks.runtime.unix_ms()
    }

    /// The store time of the last visible message; 0 if it is not known.
    pub fn last_store_time(&self) -> i64 {
        self.state.group_commit.end().timestamp
    }

    /// Removes from queues and index what the log's owner has deleted (Raft mode).
    pub fn trim_to_log(&self) -> Result<(), StoreError> {
        self.maintenance.trim(self.state.segments.start())
    }

    /// Stores a master's bytes unchanged, back to back at the end of the log (slave mode). `done` gets the log's new end, which
    /// may include later bytes. The bytes may end anywhere: messages become visible when they are complete. An empty log
    /// may begin at the start of any segment, because a master sends a new slave only its newest segment.
    pub fn append_raw(
        &self,
        position: u64,
        parts: Vec<Bytes>,
        done: Box<dyn FnOnce(Result<u64, StoreError>) + Send>,
    ) -> Result<(), StoreError> {
        if let Some(position) = self.state.size_mismatch_at() {
            return Err(self.state.segment_size_mismatch_error(position));
        }
        // If delayed or half messages pin this log, accept bytes even on a nearly full disk: only the master's copies
        // of them can unpin it.
        match self.rejection_error(if self.pinned_before().is_some() {
            DiskAdmissionClass::Move
        } else {
            DiskAdmissionClass::Send
        }) {
            Some(error) => Err(error),
            None => self.push(AppendRequest::Raw { position, parts, done }, AppendedBy::AppendThread),
        }
    }

    /// Persists where the master's queues end (slave mode), even if this log is missing their messages. If this store later
    /// becomes a master, it reissues no offset that consumers saw on the old one.
    pub fn record_master_queue_ends(
        &self,
        ends: impl IntoIterator<Item = (Arc<str>, u32, u64)>,
    ) -> Result<(), StoreError> {
        let ends = ends.into_iter().map(|(topic, queue_id, end)| ((topic, queue_id), end)).collect();
        self.state
            .exposed
            .as_ref()
            .map_or(Ok(()), |exposed| exposed.record_master_queue_ends(ends, &self.state.queues))
    }

    /// Raw log bytes for slaves: at most `len_max`, within one segment and up to [`Self::readable`]; empty at the end.
    /// Unreadable ranges are sent as corrupt bytes, which the slave skips.
    pub fn read_log(&self, position: u64, len_max: usize) -> Result<Bytes, StoreError> {
        let segment_bytes = self.state.segments.segment_bytes();
        let segment_left = segment_bytes - position % segment_bytes;
        let left = self.state.confirmed().saturating_sub(position).min(segment_left);
        let len = len_max.min(usize::try_from(left).unwrap_or(usize::MAX));
        Ok(self.state.segments.read_best_effort(position, len)?)
    }

    /// Whether puts wait for a slave from now on. `Awaited` resets the slave's acknowledged position to 0.
    pub fn set_replication(&self, replication: ReplicationMode) {
        self.state.set_replication(replication);
    }

    /// Records a slave's ack up to `position`, and completes the puts that waited for it.
    pub fn on_replicated(&self, position: u64) {
        self.state.on_replicated(position);
    }
}
