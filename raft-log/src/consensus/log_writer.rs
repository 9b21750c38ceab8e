//! Writes planned appends to the segments, on the log's thread or on the write thread, and reports them to openraft.
//!
//! Invariant: appends reach the log in the order of their plans, and none does after one has failed.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use disk::{Bug, planted};
use openraft::storage::IOFlushed;
use tokio::sync::mpsc;

use crate::consensus::async_runtime::spawn;
use crate::consensus::flush_callbacks::FlushCallbacks;
use crate::consensus::stages::Stage;
use crate::consensus::types::TypeConfig;
use crate::error::LogError;
use crate::membership::replica::ReplicaState;
use crate::storage::append_plan::AppendPlan;
use crate::storage::pending_writes::PendingWrite;

/// How often a write to a full disk is repeated.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct PlannedAppend {
    pub(super) plan: AppendPlan,
    pub(super) callback: IOFlushed<TypeConfig>,
    /// Whether the log's thread may sync the entries itself, as a follower's does.
    pub(super) may_sync_inline: bool,
    pub(super) started_at: Instant,
}

pub(super) struct LogWriter {
    replica: Arc<ReplicaState>,
    callbacks: Arc<FlushCallbacks>,
    stage: Stage,
    /// Needs no limit of its own: a leader limits its entries in flight, and a follower the requests that await a response.
    queue: mpsc::UnboundedSender<PlannedAppend>,
}

impl LogWriter {
    pub(super) fn start(replica: Arc<ReplicaState>, callbacks: Arc<FlushCallbacks>, stage: Stage) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        stage.spawn(write_queued(replica.clone(), callbacks.clone(), queued));
        Self { replica, callbacks, stage, queue }
    }

    /// Writes the append, or queues it for the write thread.
    pub(super) async fn submit(&self, append: PlannedAppend) -> io::Result<()> {
        let (pending, span) = (&self.replica.pending_writes, append.plan.span());
        let first_index = append.plan.first_index();
        if pending.is_empty() && !self.stage.should_hand_off(first_index, (span.end - span.start) as usize) {
            return write(&self.replica, &self.callbacks, append).await;
        }
        pending.push(PendingWrite { first_index, end: append.plan.end(), queued_at: append.started_at });
        // A deferred sync on the write thread could still be running when the log's thread truncates the log.
        let append = PlannedAppend { may_sync_inline: false, ..append };
        self.queue.send(append).map_err(|_| io::Error::other("the write thread has stopped"))
    }
}

async fn write_queued(
    replica: Arc<ReplicaState>,
    callbacks: Arc<FlushCallbacks>,
    mut queued: mpsc::UnboundedReceiver<PlannedAppend>,
) {
    while let Some(append) = queued.recv().await {
        if write(&replica, &callbacks, append).await.is_err() {
            return replica.pending_writes.fail();
        }
        replica.pending_writes.complete_oldest();
    }
}

async fn write(replica: &ReplicaState, callbacks: &FlushCallbacks, append: PlannedAppend) -> io::Result<()> {
    let PlannedAppend { plan, callback, may_sync_inline, started_at } = append;
    let log = &replica.log;
    if let Err(error) = retry_while_disk_full(replica, || log.write(&plan)).await {
        callback.io_completed(Err(io::Error::other(error.to_string())));
        return Err(error);
    }
    log.latencies.write.record(replica.runtime.now() - started_at);
    let written = |end| callbacks.on_written(end, callback);
    // `commit` only makes the entries part of the local log; it is no Raft commit.
    if !may_sync_inline {
        log.commit(plan, written);
    } else if log.commit_leaving_sync(plan, written) {
        // Sync on this thread once all received entries are appended. A follower cannot respond before the sync anyway, and
        // the flush thread would cost two wake-ups (docs/adr/0054).
        let log = log.clone();
        spawn(async move {
            tokio::task::yield_now().await;
            log.sync_appended();
        });
    }
    Ok(())
}

/// Retries `work` until the disk has space, because any storage error is fatal to openraft. Meanwhile this replica
/// neither votes nor leads.
pub(super) async fn retry_while_disk_full(
    replica: &ReplicaState,
    work: impl Fn() -> Result<(), LogError>,
) -> io::Result<()> {
    let mut is_logged = false;
    loop {
        match work() {
            Err(error) if error.is_full() && !planted(Bug::FullDiskIsFatal) => {
                if !std::mem::replace(&mut is_logged, true) {
                    tracing::error!(%error, "the disk is full; replication resumes when space is freed");
                }
                tokio::time::sleep(DISK_FULL_RETRY_INTERVAL).await;
            }
            done => return replica.fatal.stop_on_error(done),
        }
    }
}
