//! The facade of the crate: one store of messages on one machine.
//!
//! The broker opens it, stores messages (each request is a [`Put`]), reads them, and closes it. Opening recovers it;
//! dropping it without closing is like a crash.

mod key_lookup;
mod light;
pub(crate) mod offset_shifts;
mod open;
mod power_cuts;
mod queue_reads;
mod remote_reads;
mod repair;
pub(crate) mod replicated;
mod retention;
pub(crate) mod segment_contents;
mod unacknowledged;
mod workers;

use std::collections::{BTreeMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use disk::{Bug, DiskError, DiskLock, GroupFlush, RareBranch, planted, record_coverage};
use parking_lot::Mutex;
use runtime::Worker;

use crate::commit_log::{
    self, AppendQueue, AppendRequest, AppendedBy, CommitLogAppender, FlushMarker, LogReader, Put, PutSource,
};
use crate::config::ReadLimits;
use crate::consume_queue::{CONSECUTIVE_HOLES_MAX, ConsumeQueue};
use crate::error::{StoreError, ignore_disk_full};
use crate::maintenance::periodic::Maintenance;
use crate::maintenance::retention::RetentionConfig;
use crate::pending::DiskAdmissionClass;
use crate::state::counters::StoreStats;
use crate::state::read::key_scope::KeyScope;
use crate::state::read::lookup::{KeyQuery, KeyResult};
use crate::state::{OnReadable, StoreState};

/// A local message store.
#[derive(Debug)]
pub struct MessageStore {
    pub(crate) state: Arc<StoreState>,
    pub(crate) maintenance: Arc<Maintenance>,
    /// `None` on a replica, where the Raft log writes the commit log.
    pub(crate) writer: Option<LogWriter>,
    open: Mutex<Option<OpenResources>>,
    /// Whether the last run ended without a close.
    is_after_crash: bool,
}

/// The append queue and the flusher of a store that writes its own log.
#[derive(Debug)]
pub(crate) struct LogWriter {
    queue: Arc<AppendQueue<CommitLogAppender>>,
    flush: Arc<GroupFlush>,
}

#[derive(Debug)]
struct OpenResources {
    workers: Vec<Worker>,
    /// Frees the space of deleted segments. Stops last: it may have gigabytes to free, and must not delay the last flush.
    release: Option<Worker>,
    /// The marker file that a clean close removes.
    abort: PathBuf,
    _lock: DiskLock,
}

impl MessageStore {
    /// Stops cleanly: every accepted put is completed and synced. Idempotent.
    pub fn close(&self) -> Result<(), StoreError> {
        let Some(open) = self.open.lock().take() else { return Ok(()) };
        if let Some(writer) = &self.writer {
            commit_log::close(&writer.queue);
        }
        open.workers.iter().for_each(Worker::stop);
        if self.state.is_failed() {
            return Err(StoreError::Failed);
        }
        if let Some(writer) = &self.writer {
            writer.flush.flush()?;
        }
        self.state.release_unreplicated();
        self.maintenance.close()?;
        let (disk, root) = (&self.state.disk, &self.state.config.root);
        if self.writer.is_some() && self.maintenance.is_fast_close() {
            // A fast close leaves queue files incomplete. Keep `abort`: RocketMQ completes them only after a crash.
            tracing::info!(
                "closed without writing all consume queues; before RocketMQ opens this store, start and stop it with \
                 flushConsumeQueuesPerCheckpoint=100000000"
            );
            return Ok(());
        }
        FlushMarker::take(&**disk, root)?;
        disk.remove(&open.abort).map_err(|error| DiskError::io("remove", &open.abort, error))?;
        disk.sync_dir(root).map_err(|error| DiskError::io("sync", root, error))?;
        Ok(())
    }

    /// Gets or creates a queue.
    pub fn queue(&self, topic: &str, queue_id: u32) -> Result<Arc<ConsumeQueue>, StoreError> {
        self.state.queues.get_or_create(topic, queue_id)
    }

    /// The queue, if it exists.
    pub fn find_queue(&self, topic: &str, queue_id: u32) -> Option<Arc<ConsumeQueue>> {
        self.state.queues.find(topic, queue_id)
    }

    /// The queues of a topic, ordered by id.
    pub fn queues_of(&self, topic: &str) -> Vec<Arc<ConsumeQueue>> {
        self.state.queues.topic_queues(topic)
    }

    /// The topics that have queues.
    pub fn topics(&self) -> Vec<Arc<str>> {
        self.state.queues.topics()
    }

    /// Whether the topic has queues.
    pub fn has_topic(&self, topic: &str) -> bool {
        !self.queues_of(topic).is_empty()
    }

    /// Stores messages. `done` is called exactly once for a put that is accepted, and never for one that is rejected here.
    pub fn put(&self, put: Put) -> Result<(), StoreError> {
        self.try_put(put, AppendedBy::AppendThread, DiskAdmissionClass::Send, PutSource::Producer)
            .map_err(|(error, _)| error)
    }

    /// Like `put`, but does not wake the append thread. The caller must call `append_inline` after its last put.
    pub fn put_deferred(&self, put: Put) -> Result<(), StoreError> {
        self.try_put(put, AppendedBy::Caller, DiskAdmissionClass::Send, PutSource::Producer)
            .map_err(|(error, _)| error)
    }

    /// Appends the queued puts on this thread, unless another thread is appending. Must not be called from an
    /// `ArrivalListener` or a `PutCallback`.
    pub fn append_inline(&self) {
        if let Some(writer) = &self.writer {
            commit_log::append_inline(&writer.queue);
        }
    }

    /// Stores messages; `done` gets every outcome, including a rejection. With `is_inline`, the caller must call
    /// `append_inline` soon.
    pub fn put_with_admission(
        &self,
        admission: DiskAdmissionClass,
        source: PutSource,
        put: Put,
        is_inline: bool,
    ) {
        let appended_by = if is_inline { AppendedBy::Caller } else { AppendedBy::AppendThread };
        if let Err((error, request)) = self.try_put(put, appended_by, admission, source) {
            request.reject(error);
        }
    }

    fn try_put(
        &self,
        put: Put,
        appended_by: AppendedBy,
        admission: DiskAdmissionClass,
        source: PutSource,
    ) -> Result<(), (StoreError, AppendRequest)> {
        let request = AppendRequest::Put { put, source, started_at: self.state.now() };
        let outcome = match (self.rejection_error(admission), &self.writer) {
            (Some(error), _) => Err((error, request)),
            (None, None) => Err((StoreError::ExternalWriter, request)),
            (None, Some(writer)) => writer.queue.push(request, appended_by),
        };
        if outcome.is_err() {
            self.state.counters.record_rejected();
        }
        outcome
    }

    pub(crate) fn push(&self, request: AppendRequest, appended_by: AppendedBy) -> Result<(), StoreError> {
        let Some(writer) = &self.writer else { return Err(StoreError::ExternalWriter) };
        writer.queue.push(request, appended_by).map_err(|(error, _)| error)
    }

    /// The log is visible up to this position.
    pub fn applied(&self) -> u64 {
        self.state.applied()
    }

    /// The first byte of the log on this disk.
    pub fn commit_log_min(&self) -> u64 {
        self.state.segments.start()
    }

    /// The end of the log.
    pub fn commit_log_max(&self) -> u64 {
        self.state.written()
    }

    /// The log is on the disk up to here.
    pub fn flushed(&self) -> u64 {
        self.state.flushed()
    }

    /// Waits until everything that is in the log now is on the disk, whatever the flush mode. Only for a store that
    /// writes its log itself.
    pub fn flush(&self) -> Result<(), StoreError> {
        if let Some(writer) = &self.writer {
            writer.flush.flush()?;
        }
        Ok(())
    }

    /// Registers a callback for each advance of [`Self::readable`]. It runs on the store's threads and blocks them.
    /// Only the first registration counts.
    pub fn on_readable_by_slaves(&self, readable: impl Fn(u64) + Send + Sync + 'static) {
        if self.state.readable.set(OnReadable(Box::new(readable))).is_ok() {
            self.state.notify_readable_by_slaves();
        }
    }

    /// The position up to which slaves may read the log: the written end, or with SYNC_FLUSH the synced end, so that no slave
    /// has bytes that its master could lose in a power cut.
    pub fn readable(&self) -> u64 {
        self.state.confirmed()
    }

    /// The size of a segment of the commit log.
    pub fn segment_bytes(&self) -> u64 {
        self.state.segments.segment_bytes()
    }

    /// The visible message at a physical offset, as stored. One that is corrupt beyond repair counts as missing.
    pub fn message_at(&self, physical_offset: u64) -> Result<Option<Bytes>, StoreError> {
        self.state.message_at(physical_offset)
    }

    /// Patches a message's logical offset (its actual offset in the queue) into the record, which may store another one.
    pub fn with_logical_offset(&self, message: Bytes) -> Result<Bytes, StoreError> {
        self.state.with_logical_offset(message)
    }

    /// The logical queue offset of the message at a physical offset.
    pub fn logical_offset_of(
        &self,
        queue: &ConsumeQueue,
        physical_offset: u64,
    ) -> Result<Option<u64>, StoreError> {
        self.state.logical_offset_of(queue, physical_offset)
    }

    /// Calls `visit` for each visible message from `from` on, which must be a record boundary. Skips what retention
    /// deletes meanwhile, and fails at corruption that another replica can repair.
    pub fn messages_since(&self, from: u64, visit: &mut dyn FnMut(&[u8])) -> Result<(), StoreError> {
        // Verify the first entry here: the walk may start inside it, and checks only entries that it enters.
        self.message_at(from)?;
        self.walk_since(from, LogReader::repair_or_skip_corrupt, visit)
    }

    /// Like [`Self::messages_since`], but skips all corruption.
    pub fn intact_messages_since(&self, from: u64, visit: &mut dyn FnMut(&[u8])) -> Result<(), StoreError> {
        self.walk_since(from, LogReader::skip_corrupt, visit)
    }

    fn walk_since<'a>(
        &'a self,
        mut from: u64,
        corruption_policy: fn(LogReader<'a>) -> LogReader<'a>,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Result<(), StoreError> {
        let (segments, limit) = (&self.state.segments, self.applied());
        loop {
            let mut reader = corruption_policy(LogReader::new(segments, from.max(segments.start()), limit));
            let walked = reader.walk(&mut |record| {
                visit(record.bytes);
                Ok(true)
            });
            from = reader.position();
            if from >= segments.start() {
                return walked;
            }
        }
    }

    /// The position and record of the last visible message, if any.
    pub fn last_message(&self) -> Result<Option<(u64, Bytes)>, StoreError> {
        let at = self.state.group_commit.end().last_record;
        Ok(self.state.message_at(at)?.map(|message| (at, message)))
    }

    /// The store time of the log's first retained message.
    pub fn earliest_log_time(&self) -> Result<Option<i64>, StoreError> {
        self.state.earliest_log_time()
    }

    /// Messages by key, newest first, as stored.
    pub fn query(&self, query: &KeyQuery<'_>) -> Result<KeyResult, StoreError> {
        self.query_scoped(query, &KeyScope::ALL)
    }

    /// Like [`Self::query`], but may omit messages outside `scope`.
    pub fn query_scoped(&self, query: &KeyQuery<'_>, scope: &KeyScope) -> Result<KeyResult, StoreError> {
        self.state.query(query, None, scope)
    }

    /// Deletes a topic's queues; its messages stay in the log until they expire. In-flight puts are rejected. On a Raft
    /// replica, they instead go to recreated queues, and the files stay until a checkpoint covers the
    /// deletion, which a power cut could still undo.
    pub fn delete_topic(&self, topic: &str) -> Result<(), StoreError> {
        self.delete_topics(&[topic])
    }

    /// Like [`Self::delete_topic`] for several topics, with one checkpoint before and one after all of them.
    pub fn delete_topics(&self, topics: &[&str]) -> Result<(), StoreError> {
        let deleting: HashSet<&str> = topics.iter().copied().filter(|topic| self.has_topic(topic)).collect();
        if deleting.is_empty() {
            return Ok(());
        }
        if self.writer.is_none() {
            topics
                .iter()
                .for_each(|topic| self.state.queues.delete_topic_keeping_files(topic, self.applied()));
            if planted(Bug::DeletionBeforeEntry) {
                self.state.queues.remove_deleted_topic_files(u64::MAX);
            }
            return Ok(());
        }
        // A failed sync is fatal: a later checkpoint would retry it and trust data that the disk may have dropped.
        let fail_unless_full = |error: &StoreError| {
            if !error.is_full() {
                self.state.fail(error);
            }
        };
        ignore_disk_full(self.maintenance.checkpoint_excluding_topics(&deleting), "a checkpoint")
            .inspect_err(fail_unless_full)?;
        if let Some(exposed) = &self.state.exposed {
            ignore_disk_full(exposed.remove_topics(&deleting), "the offset bounds")
                .inspect_err(fail_unless_full)?;
        }
        let delete = |topic: &&str| self.state.queues.delete_topic(topic).map(drop);
        // One topic's failure must not block the others.
        let deleted: Vec<_> = topics.iter().filter(|topic| deleting.contains(*topic)).map(delete).collect();
        // A recovery that begins at this checkpoint does not read the topics' messages again, which would bring the queues back.
        let stored = self.maintenance.checkpoint().inspect_err(fail_unless_full);
        deleted.into_iter().chain([stored]).collect()
    }

    /// All queues.
    pub fn queues(&self) -> Vec<Arc<ConsumeQueue>> {
        self.state.queues.filter(|_| true)
    }

    /// Sets the queues' max offsets from a Raft snapshot. The log alone cannot tell them: messages may have expired, and those of
    /// deleted topics may still be in it. Queues that are not in the snapshot are deleted.
    pub fn set_queue_ends(&self, ends: &BTreeMap<String, BTreeMap<u32, i64>>) -> Result<(), StoreError> {
        for topic in self.topics().iter().filter(|topic| !ends.contains_key(&***topic)) {
            self.state.queues.delete_topic(topic)?;
        }
        for (topic, queues) in ends {
            queues.keys().try_for_each(|&queue_id| self.queue(topic, queue_id).map(drop))?;
        }
        for queue in self.queues() {
            let (topic, queue_id) = (queue.topic(), queue.queue_id());
            let end = ends.get(&**topic).and_then(|ends| ends.get(&queue_id)).copied();
            let end = end.and_then(|end| u64::try_from(end).ok()).unwrap_or_default();
            let found = queue.max_offset();
            if found == end {
                continue;
            }
            if found == 0 {
                record_coverage(RareBranch::ExpiredQueueRestored);
            } else {
                tracing::info!(%topic, queue_id, found, end, "correcting the queue's max offset");
            }
            // A store that was a master's or slave's may have lost a queue's last messages. Retain the earlier ones.
            let keeps_messages = found > 0 && found < end && end - found <= CONSECUTIVE_HOLES_MAX;
            if keeps_messages { queue.skip_to(end) } else { queue.clear_and_set_end(end) }?;
        }
        Ok(())
    }

    /// Deletes the queues of all topics for which `is_used` is false, and returns these topics.
    pub fn delete_unused_topics(&self, is_used: &dyn Fn(&str) -> bool) -> Result<Vec<Arc<str>>, StoreError> {
        let unused: Vec<_> = self.topics().into_iter().filter(|topic| !is_used(topic)).collect();
        self.delete_topics(&unused.iter().map(|topic| &**topic).collect::<Vec<_>>())?;
        Ok(unused)
    }

    /// Runs the periodic disk check now: accepts or rejects sends, and deletes expired segments (at any hour if
    /// `is_manual`). Returns how many were deleted.
    pub fn clean(&self, is_manual: bool) -> Result<usize, StoreError> {
        self.maintenance.clean(is_manual)
    }

    /// Writes the consume queues' in-memory entries to their files, as maintenance does periodically.
    pub fn write_out_queues(&self) -> Result<(), StoreError> {
        self.maintenance.write_out()
    }

    /// Makes everything visible durable and stores a checkpoint, as maintenance does periodically.
    pub fn checkpoint(&self) -> Result<(), StoreError> {
        self.maintenance.checkpoint()
    }

    /// Rebuilds corrupt queues from the log, as maintenance does periodically.
    pub fn rebuild_queues(&self) -> Result<(), StoreError> {
        self.maintenance.rebuild_queues(None)
    }

    /// Times out the puts that are overdue at `now`, as a background thread does periodically.
    pub fn time_out_puts(&self, now: Instant) {
        self.state.time_out_puts(now);
    }

    /// Whether messages are rejected because the disk is full.
    pub fn is_disk_full(&self) -> bool {
        self.state.disk_full_percent.load(Ordering::Acquire) > 0
    }

    /// The last position in the log at which a read has skipped a corrupt message since the startup.
    pub fn last_corrupt_position(&self) -> Option<u64> {
        let position = self.state.corrupt_before.load(Ordering::Relaxed).checked_sub(1)?;
        (position >= self.commit_log_min()).then_some(position)
    }

    /// The store's metrics.
    pub fn stats(&self) -> Result<StoreStats, StoreError> {
        let state = &self.state;
        let space = self.maintenance.log_space()?;
        let written = state.written();
        Ok(StoreStats {
            dispatch_lag_bytes: written.saturating_sub(state.applied()),
            flush_lag_bytes: written.saturating_sub(state.flushed()),
            commit_log_min: state.segments.start(),
            commit_log_max: written,
            commit_log_disk_ratio: space.used_ratio(),
            consume_queue_disk_ratio: self.maintenance.queue_space()?.used_ratio(),
            disk_used: space.used,
            disk_total: space.total,
            disk_available: space.available,
            puts_waiting: self.writer.as_ref().map_or(0, |writer| writer.queue.len())
                + state.group_commit.pending_sends(),
            ..state.counters.stats(state.now())
        })
    }

    /// How long the current append has been running. Above `osPageCacheBusyTimeOutMills` the broker rejects sends.
    pub fn current_append_duration(&self) -> std::time::Duration {
        self.state.counters.current_append_duration(self.state.now())
    }

    /// Changes the read limits and the retention settings.
    pub fn reconfigure(&self, read: ReadLimits, retention: RetentionConfig) {
        *self.state.read_limits.write() = read;
        *self.state.retention.write() = retention;
    }
}

impl Drop for MessageStore {
    /// Only stops the background threads; `close` shuts the store down cleanly.
    fn drop(&mut self) {
        let Some(open) = self.open.get_mut().take() else { return };
        if let Some(writer) = &self.writer {
            for request in writer.queue.abandon() {
                request.reject(StoreError::ShuttingDown);
            }
        }
        drop(open);
    }
}
