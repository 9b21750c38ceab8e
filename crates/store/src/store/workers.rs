//! Starts a store's background threads.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use disk::{DiskError, GroupFlush};
use runtime::Wake;

use super::{LogWriter, MessageStore};
use crate::commit_log::{AppendQueue, AppendWork, CommitLogAppender, FlushMarker};
use crate::config::FlushDiskType;
use crate::error::StoreError;
use crate::maintenance::schedule::{MaintenanceWork, TimeoutWork};
use crate::recovery::index_rebuild::IndexRebuild;
use crate::state::{LogEnd, StoreState};

impl MessageStore {
    /// Starts all threads except the flush thread, which [`start_writer`] starts.
    pub(super) fn start_workers(&self, rebuild: Option<IndexRebuild>) -> Result<(), StoreError> {
        let mut open = self.open.lock();
        let Some(open) = open.as_mut() else { return Ok(()) };
        let state = &self.state;
        let runtime = &state.hooks.runtime;
        let failed = |name| move |_| StoreError::Thread { name };
        let queue = self.writer.as_ref().map(|writer| writer.queue.clone());
        if let Some(queue) = &queue {
            let name = "store-append";
            let worker = runtime.spawn(name, queue.waker(), AppendWork(queue.clone()));
            open.workers.push(worker.map_err(failed(name))?);
        }
        if let Some(rebuild) = rebuild {
            let name = "store-index";
            open.workers.push(runtime.spawn(name, &Wake::default(), rebuild).map_err(failed(name))?);
        }
        if !state.config.maintenance_paused {
            let name = "store-maintain";
            let maintenance = MaintenanceWork::new(state.clone(), self.maintenance.clone(), runtime.now());
            open.workers
                .push(runtime.spawn(name, &state.maintenance_wake, maintenance).map_err(failed(name))?);
            let name = "store-timeouts";
            let time_out_puts = TimeoutWork::new(state.clone(), queue);
            open.workers.push(runtime.spawn(name, &Wake::default(), time_out_puts).map_err(failed(name))?);
            let name = "store-release";
            open.release = Some(state.segments.spawn_space_reclaimer(runtime, name).map_err(failed(name))?);
        }
        Ok(())
    }
}

/// Starts the flush thread and creates the appender at `end`.
pub(super) fn start_writer(state: &Arc<StoreState>, end: LogEnd) -> Result<LogWriter, StoreError> {
    let interval = match state.config.flush {
        FlushDiskType::Async => (!state.config.maintenance_paused).then_some(state.config.flush_interval),
        FlushDiskType::Sync => None,
    };
    let (sync_state, synced_state) = (state.clone(), state.clone());
    let sync = move |from, to| {
        sync_state.on_sync_start(to);
        sync_state.segments.sync(from, to)
    };
    // The marker file tells crash recovery how far the log was synced.
    let mut marker = FlushMarker::new(state.disk.clone(), &state.config.root, state.segments.segment_bytes());
    let synced = move |result: Result<u64, DiskError>| match result {
        Ok(position) => {
            synced_state.flushed.store(position, Ordering::Release);
            if synced_state.config.flush == FlushDiskType::Sync {
                synced_state.notify_readable_by_slaves();
            }
            synced_state.apply_confirmed_batches();
            marker.record(position);
        }
        Err(error) => synced_state.fail(&error.into()),
    };
    let flush = GroupFlush::start(&state.hooks.runtime, "store-flush", end.position, interval, sync, synced)?;
    let flush = Arc::new(flush);
    let appender = CommitLogAppender::new(state.clone(), flush.clone(), end);
    let queue = Arc::new(AppendQueue::new(appender, state.config.puts_max, state.config.put_bytes_max));
    state.group_commit.queue.get_or_init(|| Arc::downgrade(&queue));
    Ok(LogWriter { queue, flush })
}
