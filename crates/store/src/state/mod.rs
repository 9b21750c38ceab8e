//! The state that all parts of a store share.
//!
//! *Pending* messages (delayed, awaiting a retry, or half) *pin* the log: retention deletes nothing from the first one on.

mod apply;
pub(crate) mod counters;
pub(crate) mod exposed_offsets;
pub(crate) mod group_commit;
mod pin;
mod raft_exposed_offsets;
pub(crate) mod read;

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use disk::{Disk, Segments};
use parking_lot::{Mutex, RwLock};
use runtime::Wake;

use self::counters::Counters;
use self::exposed_offsets::ExposedOffsets;
use crate::commit_log::store_times::{CLOCK_TOLERANCE_MS, ClockRollback, ClockRollbacks};
use crate::commit_log::{EntryVerifier, PageChecksums};
use crate::config::{FlushDiskType, ReadLimits, StoreConfig};
use crate::consume_queue::{ConsumeQueue, QueueEnd, QueueTable};
use crate::error::StoreError;
use crate::hooks::{LightArrival, StoreHooks};
use crate::index::KeyIndex;
use crate::light::{LightBatch, LightQueues};
use crate::maintenance::retention::RetentionConfig;
use crate::state::group_commit::GroupCommit;
use crate::state::read::cold_reads::ColdReads;
use crate::state::read::lookup::FirstMessageCache;
use crate::state::read::verified::RecentLogEnds;

/// Called with the position up to which slaves may read the log, each time it advances.
pub(crate) struct OnReadable(pub(crate) Box<dyn Fn(u64) + Send + Sync>);

impl std::fmt::Debug for OnReadable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OnReadable")
    }
}

/// Called when the disk needs space on a replica, where only the Raft log can delete segments.
pub(crate) struct OnDiskPressure(pub(crate) Box<dyn Fn() + Send + Sync>);

impl std::fmt::Debug for OnDiskPressure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OnDiskPressure")
    }
}

#[derive(Debug)]
pub(crate) struct StoreState {
    pub(crate) config: StoreConfig,
    pub(crate) hooks: StoreHooks,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) segments: Arc<Segments>,
    pub(crate) entry_verifier: EntryVerifier,
    pub(crate) page_checksums: PageChecksums,
    /// Recent reads that missed the page cache, for read-ahead.
    pub(crate) cold_reads: Mutex<ColdReads>,
    /// Tells which messages are so new that reads need not verify them.
    pub(crate) recent_log_ends: Mutex<RecentLogEnds>,
    pub(crate) queues: Arc<QueueTable>,
    /// RocketMQ's LMQ.
    pub(crate) light: LightQueues,
    pub(crate) index: Option<KeyIndex>,
    pub(crate) group_commit: GroupCommit,
    pub(crate) counters: Counters,
    /// Bounds on the offsets that consumers may have seen. `None` on a Raft replica: see `raft_exposed_offsets`.
    pub(crate) exposed: Option<ExposedOffsets>,
    /// Bytes of the log are written up to here.
    pub(crate) written: AtomicU64,
    /// The log is synced up to here.
    pub(crate) flushed: AtomicU64,
    /// On-demand syncs (`sync_log`) have reached this position, which may be ahead of `flushed`.
    pub(crate) synced: AtomicU64,
    /// Messages are visible up to here.
    pub(crate) applied: AtomicU64,
    /// The log start to which all queues were last trimmed, or to which startup trims them.
    pub(crate) trimmed_to: AtomicU64,
    /// The used percentage of the disk when it was found too full; 0 while it is not.
    pub(crate) disk_full_percent: AtomicU8,
    /// The position up to which retention would delete without pending messages; 0 while they pin nothing.
    pub(crate) pinned_before: AtomicU64,
    /// How far further retention passes could currently delete.
    pub(crate) retention_horizon: AtomicU64,
    /// The end of the expired segments while they may stay for unread messages; 0 while none may.
    pub(crate) retained_expired_end: AtomicU64,
    /// A slave may still have to copy the log from here on. It cannot fetch that from tiered storage.
    pub(crate) slaves_need_from: AtomicU64,
    /// Whether unread messages expire soon, on a disk that will soon need their space.
    pub(crate) is_unread_at_risk: AtomicBool,
    /// When the visible log reaches this position, retention runs without waiting for its periodic check.
    check_at: AtomicU64,
    pub(crate) maintenance_wake: Wake,
    pub(crate) on_disk_pressure: OnceLock<OnDiskPressure>,
    /// The position of the first pending message, as of the last check that found space scarce.
    pub(crate) last_known_pending_position: AtomicU64,
    pub(crate) read_limits: RwLock<ReadLimits>,
    pub(crate) retention: RwLock<RetentionConfig>,
    pub(crate) clock_rollbacks: RwLock<ClockRollbacks>,
    pub(crate) first_message: Mutex<FirstMessageCache>,
    /// The last checkpoint's position and queue ends, while a replica rebuilds all its queues.
    pub(crate) checkpoint_ends: Mutex<Option<(u64, Vec<QueueEnd>)>>,
    pub(crate) is_raft_log: AtomicBool,
    /// Whether the index has all messages; false during a rebuild.
    pub(crate) is_index_complete: AtomicBool,
    /// Queues whose files were not checked since the store opened.
    pub(crate) unchecked_queues: Mutex<Vec<Arc<ConsumeQueue>>>,
    pub(crate) readable: OnceLock<OnReadable>,
    /// On a slave: the position up to which dispatch has scanned the master's bytes.
    pub(crate) scanned_to: AtomicU64,
    /// The start of the last segment that was logged as partly unreadable.
    pub(crate) last_unreadable_segment: AtomicU64,
    /// One more than the highest position at which a read has skipped a corrupt message; 0 if none has.
    pub(crate) corrupt_before: AtomicU64,
    is_failed: AtomicBool,
    /// The position at which the master's segment size was found to differ; `u64::MAX` if it was not.
    size_mismatch_at: AtomicU64,
}

impl StoreState {
    pub(crate) fn new(
        config: StoreConfig,
        hooks: StoreHooks,
        disk: Arc<dyn Disk>,
        segments: Arc<Segments>,
        (queues, light): (QueueTable, LightQueues),
        index: Option<KeyIndex>,
        end: LogEnd,
    ) -> Self {
        Self {
            read_limits: RwLock::new(config.read.clone()),
            retention: RwLock::new(config.retention.clone()),
            clock_rollbacks: RwLock::default(),
            first_message: Mutex::default(),
            checkpoint_ends: Mutex::default(),
            is_raft_log: AtomicBool::new(false),
            is_index_complete: AtomicBool::new(true),
            unchecked_queues: Mutex::default(),
            trimmed_to: AtomicU64::new(segments.start()),
            entry_verifier: EntryVerifier::new(&segments),
            page_checksums: PageChecksums::new(Arc::clone(&disk), Arc::clone(&segments), &config.root),
            cold_reads: Mutex::default(),
            recent_log_ends: Mutex::default(),
            config,
            disk,
            segments,
            queues: Arc::new(queues),
            light,
            index,
            exposed: None,
            group_commit: GroupCommit::new(end),
            counters: Counters::new(hooks.runtime.now()),
            hooks,
            written: AtomicU64::new(end.position),
            flushed: AtomicU64::new(end.position),
            synced: AtomicU64::new(0),
            applied: AtomicU64::new(end.position),
            disk_full_percent: AtomicU8::new(0),
            pinned_before: AtomicU64::new(0),
            retention_horizon: AtomicU64::new(0),
            retained_expired_end: AtomicU64::new(0),
            slaves_need_from: AtomicU64::new(u64::MAX),
            is_unread_at_risk: AtomicBool::new(false),
            check_at: AtomicU64::new(u64::MAX),
            maintenance_wake: Wake::default(),
            on_disk_pressure: OnceLock::new(),
            last_known_pending_position: AtomicU64::new(0),
            readable: OnceLock::new(),
            scanned_to: AtomicU64::new(0),
            last_unreadable_segment: AtomicU64::new(u64::MAX),
            corrupt_before: AtomicU64::new(0),
            is_failed: AtomicBool::new(false),
            size_mismatch_at: AtomicU64::new(u64::MAX),
        }
    }

    /// Stops accepting bytes from a master with another segment size, detected at `position`. Earlier messages stay
    /// readable. A restart truncates the rest and requests it again.
    pub(crate) fn reject_master_bytes_from(&self, position: u64) {
        if self.size_mismatch_at.swap(position, Ordering::AcqRel) == u64::MAX {
            tracing::error!("{}", self.segment_size_mismatch_error(position));
        }
    }

    pub(crate) fn segment_size_mismatch_error(&self, position: u64) -> StoreError {
        StoreError::SegmentSizeMismatch { position, segment_bytes: self.segments.segment_bytes() }
    }

    /// The position at which the master's segment size was found to differ, if it was.
    pub(crate) fn size_mismatch_at(&self) -> Option<u64> {
        Some(self.size_mismatch_at.load(Ordering::Acquire)).filter(|position| *position != u64::MAX)
    }

    /// Resets all positions to `end`: after recovery, or when the log or the queues start over.
    pub(crate) fn restart_at(&self, end: LogEnd) {
        self.group_commit.restart_at(end);
        for position in [&self.written, &self.flushed, &self.applied] {
            position.store(end.position, Ordering::Release);
        }
    }

    /// The log's end after `message`, which follows `before`. Records a clock rollback, if any.
    pub(crate) fn advance_log_end(&self, before: &LogEnd, message: &LogEnd) -> LogEnd {
        let (last, time) = (before.timestamp, message.timestamp);
        if time >= last - CLOCK_TOLERANCE_MS {
            return LogEnd { timestamp: time.max(last), ..*message };
        }
        let position = message.last_record;
        tracing::warn!(position, last, time, "the clock was set back");
        self.clock_rollbacks.write().add(ClockRollback { position, time });
        *message
    }

    /// Counts and logs that `files` segments of the log are deleted, of which `early` had not expired.
    pub(crate) fn report_deleted(&self, files: usize, early: usize) {
        let start = self.segments.start();
        let early = early.min(files);
        if early > 0 && self.hooks.remote.as_ref().is_some_and(|remote| remote.retain_from() != u64::MAX) {
            return tracing::info!(
                files,
                start,
                "retention deleted uploaded segments, because the disk needs their space"
            );
        }
        self.counters.record_deleted_early(early as u64);
        if early > 0 {
            tracing::warn!(
                files,
                early,
                start,
                "the disk is full: the oldest messages are deleted before they expire (fileReservedTime)"
            );
        } else {
            tracing::info!(files, start, "retention deleted expired segments");
        }
    }

    /// Messages may become visible up to this position.
    pub(crate) fn confirmed(&self) -> u64 {
        match self.config.flush {
            FlushDiskType::Async => self.written.load(Ordering::Acquire),
            FlushDiskType::Sync => self.flushed.load(Ordering::Acquire),
        }
    }

    /// Notifies the threads that send the log to slaves that more of it is confirmed. Called before dispatch, so that
    /// slaves get the bytes as early as possible.
    pub(crate) fn notify_readable_by_slaves(&self) {
        if let Some(readable) = self.readable.get() {
            (readable.0)(self.confirmed());
        }
    }

    pub(crate) fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    pub(crate) fn flushed(&self) -> u64 {
        self.flushed.load(Ordering::Acquire)
    }

    pub(crate) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Makes messages visible up to this position.
    pub(crate) fn set_applied(&self, position: u64) {
        self.applied.store(position, Ordering::Release);
        if position >= self.check_at.load(Ordering::Relaxed) {
            self.maintenance_wake.wake();
        }
    }

    pub(crate) fn request_retention_check(&self) {
        self.check_at.store(0, Ordering::Relaxed);
        self.maintenance_wake.wake();
    }

    /// Whether a retention check was requested since the last call, or the log has entered another segment.
    pub(crate) fn take_retention_check_request(&self) -> bool {
        let applied = self.applied();
        let next = self.segments.segment_start(applied) + self.segments.segment_bytes();
        applied >= self.check_at.swap(next, Ordering::Relaxed)
    }

    pub(crate) fn now(&self) -> Instant {
        self.hooks.runtime.now()
    }

    pub(crate) fn is_failed(&self) -> bool {
        self.is_failed.load(Ordering::Acquire)
    }

    /// Handles a disk failure: fails everything that waits, and ends the process.
    pub(crate) fn fail(&self, error: &StoreError) {
        if self.is_failed.swap(true, Ordering::AcqRel) {
            return;
        }
        tracing::error!(%error, "the store failed");
        self.group_commit.fail();
        (self.hooks.fatal)(error);
    }

    pub(crate) fn notify_light_arrivals(&self, batch: &LightBatch) {
        for (queue, unit) in batch.messages() {
            let (queue_offset, tags_code) = (unit.offset, unit.unit.tags_code);
            self.hooks.listener.on_light_arrival(&LightArrival { queue, queue_offset, tags_code });
        }
    }
}

/// Where the visible log ends, at a record boundary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogEnd {
    pub(crate) position: u64,
    /// Where the last record before it begins; the end itself when there is none.
    pub(crate) last_record: u64,
    /// The last record's store time.
    pub(crate) timestamp: i64,
}
