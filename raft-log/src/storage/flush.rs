//! Makes appended entries durable: at once in SYNC_FLUSH, in the background in ASYNC_FLUSH.
//!
//! Invariant: the durable watermark (the saved end of the synced bytes) never passes the last successful fdatasync; after a
//! failed one, nothing is ever reported as durable again.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use disk::{Bug, DiskError, GroupFlush, Segments, SyncLatency, planted};
use parking_lot::Mutex;
use runtime::Runtime;

use crate::stage_latencies::StageLatencies;
use crate::storage::slot_file::SlotFile;

/// ASYNC_FLUSH syncs early when this much is not synced yet: with more, the kernel would slow down the thread that appends.
const UNSYNCED_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// The durable watermark is itself synced when it has moved this far.
const WATERMARK_SYNC_BYTES: u64 = 64 * 1024 * 1024;

/// When this node acknowledges an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FlushMode {
    /// When it is in the page cache: survives the process, not the machine. RocketMQ's ASYNC_FLUSH.
    Async,
    /// When it is on the disk. RocketMQ's SYNC_FLUSH.
    Sync,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct FlushPolicy {
    pub(crate) mode: FlushMode,
    /// The time between syncs in ASYNC_FLUSH.
    pub(crate) interval: Duration,
}

/// Called with the log's durable end each time it has grown. An error is the last call.
pub(crate) type OnFlushed = Box<dyn FnMut(Result<u64, DiskError>) + Send>;

#[derive(Debug)]
pub(crate) struct Flusher {
    pub(super) mode: FlushMode,
    /// The flush thread, which serves many appends with one sync (group commit).
    group: GroupFlush,
    /// ASYNC_FLUSH: where the log ended at the last early request for a sync.
    requested: AtomicU64,
}

impl Flusher {
    /// Starts to flush a log that is durable up to `end`.
    pub(crate) fn start(
        runtime: &Runtime,
        policy: FlushPolicy,
        end: u64,
        segments: Arc<Segments>,
        durable_watermark: Arc<Mutex<SlotFile>>,
        latencies: Arc<StageLatencies>,
        on_flushed: OnFlushed,
    ) -> Result<Self, DiskError> {
        let (mut synced_watermark, clock) = (end, runtime.clone());
        let sync = move |from, to| {
            let started_at = clock.now();
            if !planted(Bug::EntryUnsynced) {
                segments.sync(from, to)?;
            }
            let syncs_watermark = segments.segment_start(to) != segments.segment_start(synced_watermark)
                || to > synced_watermark + WATERMARK_SYNC_BYTES;
            durable_watermark.lock().write(&to.to_be_bytes(), syncs_watermark)?;
            latencies.sync.record(clock.now() - started_at);
            synced_watermark = if syncs_watermark { to } else { synced_watermark.min(to) };
            Ok(())
        };
        let interval = (policy.mode == FlushMode::Async).then_some(policy.interval);
        let group = GroupFlush::start(runtime, "raft-flush", end, interval, sync, on_flushed)?;
        Ok(Self { mode: policy.mode, group, requested: AtomicU64::new(end) })
    }

    pub(crate) fn on_appended(&self, end: u64) {
        match self.mode {
            FlushMode::Sync => self.group.request(end),
            FlushMode::Async if end > self.requested.load(Ordering::Relaxed) + UNSYNCED_BYTES_MAX => {
                self.requested.store(end, Ordering::Relaxed);
                self.group.request(end);
            }
            FlushMode::Async => self.group.record_written(end),
        }
    }

    /// Like `on_appended`, for a writer that can sync itself. If this returns true, the writer must call
    /// `sync_appended`.
    pub(crate) fn on_appended_inline(&self, end: u64) -> bool {
        let is_sync_deferred = self.mode == FlushMode::Sync && self.group.is_fast(end);
        if is_sync_deferred {
            self.group.record_written(end)
        } else {
            self.on_appended(end)
        }
        is_sync_deferred
    }

    /// Syncs what was appended, or has the flush thread do so.
    pub(crate) fn sync_appended(&self) {
        self.group.flush_or_request();
    }

    /// The log is durable up to this position.
    pub(crate) fn synced(&self) -> u64 {
        self.group.synced()
    }

    pub(crate) fn sync_latency(&self) -> SyncLatency {
        self.group.latency()
    }

    /// Syncs everything before it returns.
    pub(crate) fn flush(&self) -> Result<u64, DiskError> {
        self.group.flush()
    }

    /// Resets after the flushed log was truncated to `end`.
    pub(crate) fn rewind(&self, end: u64) {
        self.group.rewind(end);
        self.requested.fetch_min(end, Ordering::Relaxed);
    }

    /// Resets after the whole log was replaced, and continues at `end`.
    pub(crate) fn restart_at(&self, end: u64) {
        self.group.restart_at(end);
        self.requested.store(end, Ordering::Relaxed);
    }
}
