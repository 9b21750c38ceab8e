//! Group commit for a log: requests that arrive during a sync share the next sync.
//!
//! Invariant: the callback gets increasing positions, each after a sync that covered it, and is never called again
//! after an error. Only one thread syncs at a time: the worker, or a caller of `flush`. `store` acknowledges SYNC_FLUSH
//! sends from the callback, and `raft-log` completes its appends there.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::{NextStep, Runtime, Wake, Work, Worker};

use crate::error::DiskError;
use crate::sync_latency::{SyncLatency, SyncLatencyTracker};

/// Larger syncs go to the worker, so that the writer can continue meanwhile.
const INLINE_SYNC_BYTES_MAX: u64 = 64 * 1024;

/// Syncs `from..to` of a log.
type SyncRange = Box<dyn FnMut(u64, u64) -> Result<(), DiskError> + Send>;
/// Called with the durable position, or with the error that stopped the flushing.
type SyncCallback = Box<dyn FnMut(Result<u64, DiskError>) + Send>;

/// Flushes one log. Dropping it syncs all recorded writes.
#[derive(Debug)]
pub struct GroupFlush {
    shared: Arc<FlushState>,
    wake: Wake,
    worker: Worker,
}

#[derive(Debug)]
struct FlushState {
    progress: Mutex<FlushProgress>,
    /// Held by the thread that syncs.
    syncer: Mutex<Syncer>,
    runtime: Runtime,
}

#[derive(Debug, Default)]
struct FlushProgress {
    written: u64,
    /// The highest position for which a sync was requested.
    requested: u64,
    synced: u64,
    /// While this is set, a request need not wake the worker: the syncing thread checks for requests before it stops.
    is_syncing: bool,
    is_failed: bool,
    latencies: SyncLatencyTracker,
}

struct Syncer {
    sync: SyncRange,
    on_synced: SyncCallback,
}

impl fmt::Debug for Syncer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Syncer")
    }
}

impl GroupFlush {
    /// Starts the worker `name` for a log that is durable up to `from`. Writes without a sync request are synced every
    /// `interval`.
    ///
    /// `on_synced` runs on the syncing thread, which may be a caller of `flush`. It must not call `flush` itself.
    pub fn start(
        runtime: &Runtime,
        name: &str,
        from: u64,
        interval: Option<Duration>,
        sync: impl FnMut(u64, u64) -> Result<(), DiskError> + Send + 'static,
        on_synced: impl FnMut(Result<u64, DiskError>) + Send + 'static,
    ) -> Result<Self, DiskError> {
        let progress =
            FlushProgress { written: from, requested: from, synced: from, ..FlushProgress::default() };
        let syncer = Syncer { sync: Box::new(sync), on_synced: Box::new(on_synced) };
        let (progress, syncer) = (Mutex::new(progress), Mutex::new(syncer));
        let shared = Arc::new(FlushState { progress, syncer, runtime: runtime.clone() });
        let wake = Wake::default();
        let due = interval.map(|interval| runtime.now() + interval);
        let work = FlushWork { shared: shared.clone(), interval, due };
        let worker = runtime
            .spawn(name, &wake, work)
            .map_err(|error| DiskError::io("start the flush thread", name.as_ref(), error))?;
        Ok(Self { shared, wake, worker })
    }

    /// Requests a sync up to `position`, without waiting. The `on_synced` callback reports the result.
    pub fn request(&self, position: u64) {
        let needs_wake = {
            let mut progress = self.shared.progress.lock();
            progress.written = progress.written.max(position);
            let is_new = position > progress.requested;
            progress.requested = progress.requested.max(position);
            if position > progress.synced {
                progress.latencies.record_request(|| self.shared.runtime.now());
            }
            is_new && !progress.is_syncing
        };
        if needs_wake {
            self.wake.wake();
        }
    }

    /// Records that the log was written up to `position`. The next request, or the interval, syncs it.
    pub fn record_written(&self, position: u64) {
        let mut progress = self.shared.progress.lock();
        progress.written = progress.written.max(position);
    }

    /// Whether a `flush` up to `position` would be fast: the worker is idle, few bytes are unsynced, and recent syncs
    /// were fast.
    pub fn is_fast(&self, position: u64) -> bool {
        let progress = self.shared.progress.lock();
        !progress.is_syncing
            && progress.requested <= progress.synced
            && position.saturating_sub(progress.synced) <= INLINE_SYNC_BYTES_MAX
            && progress.latencies.is_fast()
            && !self.shared.runtime.simulates_slow_workers()
    }

    /// Syncs all recorded writes: on the calling thread if that [is fast](Self::is_fast), otherwise on the worker.
    pub fn flush_or_request(&self) {
        let written = self.shared.progress.lock().written;
        if self.is_fast(written) {
            // The callback gets the error.
            let _ = self.flush();
        } else {
            self.request(written);
        }
    }

    /// The position up to which the log is durable.
    pub fn synced(&self) -> u64 {
        self.shared.progress.lock().synced
    }

    /// The current sync latency.
    pub fn latency(&self) -> SyncLatency {
        self.shared.progress.lock().latencies.latency(self.shared.runtime.now())
    }

    /// Syncs all recorded writes and runs the callback, on the calling thread. First waits for a running sync.
    pub fn flush(&self) -> Result<u64, DiskError> {
        let synced = self.shared.sync_written(&mut self.shared.syncer.lock())?;
        if self.shared.has_request() {
            // A request that arrived during this thread's sync did not wake the worker.
            self.wake.wake();
        }
        Ok(synced)
    }

    /// Records that the log was truncated to `position`, so that new bytes there are synced again. Only the writer may
    /// call this, after `flush`.
    pub fn rewind(&self, position: u64) {
        let _syncer = self.shared.syncer.lock();
        let mut progress = self.shared.progress.lock();
        progress.written = progress.written.min(position);
        progress.requested = progress.requested.min(position);
        progress.synced = progress.synced.min(position);
        progress.latencies.cancel_request();
    }

    /// Records that the whole log was replaced and continues at `position`. Only the writer may call this.
    pub fn restart_at(&self, position: u64) {
        let _syncer = self.shared.syncer.lock();
        let mut progress = self.shared.progress.lock();
        progress.written = position;
        progress.requested = position;
        progress.synced = position;
        progress.latencies.cancel_request();
    }
}

impl Drop for GroupFlush {
    fn drop(&mut self) {
        self.worker.stop();
        // The lock is held only when the callback itself drops the flush: then this thread is in the middle of a sync.
        if let Some(mut syncer) = self.shared.syncer.try_lock() {
            // The callback gets the error.
            let _ = self.shared.sync_written(&mut syncer);
        }
    }
}

impl FlushState {
    /// Whether a caller waits for a sync.
    fn has_request(&self) -> bool {
        let progress = self.progress.lock();
        progress.requested > progress.synced && !progress.is_failed
    }

    /// Syncs all recorded writes and calls the callback. Returns the durable position.
    fn sync_written(&self, syncer: &mut Syncer) -> Result<u64, DiskError> {
        let (from, to) = {
            let mut progress = self.progress.lock();
            if progress.is_failed {
                return Err(DiskError::FlushFailed);
            }
            debug_assert!(progress.requested <= progress.written, "a request covers only written bytes");
            if progress.written <= progress.synced {
                return Ok(progress.synced);
            }
            progress.is_syncing = true;
            let bytes = progress.written - progress.synced;
            progress.latencies.record_start(bytes, || self.runtime.now());
            (progress.synced, progress.written)
        };
        // Sync without the `progress` lock, so that writers can request the next sync meanwhile.
        let result = (syncer.sync)(from, to);
        let is_failed = result.is_err();
        {
            let mut progress = self.progress.lock();
            debug_assert_eq!(progress.synced, from, "only the syncing thread moves the durable position");
            // A failure is permanent: the kernel may have marked the pages clean, so a retry could falsely succeed.
            progress.is_failed = is_failed;
            progress.synced = if is_failed { from } else { to };
            progress.latencies.record_end(self.runtime.now());
        }
        (syncer.on_synced)(result.map(|()| to));
        self.progress.lock().is_syncing = false;
        if is_failed { Err(DiskError::FlushFailed) } else { Ok(to) }
    }
}

/// The worker's loop: syncs at once on a request, and otherwise once per interval.
struct FlushWork {
    shared: Arc<FlushState>,
    interval: Option<Duration>,
    /// When the next periodic sync is due.
    due: Option<Instant>,
}

impl Work for FlushWork {
    fn step(&mut self, now: Instant) -> NextStep {
        if !self.shared.has_request() && self.due.is_none_or(|due| now < due) {
            return self.due.map_or(NextStep::OnWake, NextStep::At);
        }
        if self.shared.sync_written(&mut self.shared.syncer.lock()).is_err() {
            return NextStep::Done;
        }
        self.due = self.interval.map(|interval| self.shared.runtime.now() + interval);
        NextStep::Now
    }
}

#[cfg(test)]
#[path = "group_flush_tests.rs"]
mod tests;
