//! Scrubs the log: rereads all of it slowly, and repairs corrupt entries.
//!
//! A pass over a large log outlasts many processes, so its progress is persisted. The check after a take-over (`--beginNewGroup`)
//! is one such pass, at the rate of bulk reads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::{Bug, planted};
use tokio::time::Instant;

use crate::error::LogError;
use crate::membership::replica::ReplicaState;
use crate::repair::online::{OnlineRepair, committed_end};
use crate::repair::{REPAIR_LOG_INTERVAL, REPAIR_RETRY_INTERVAL};
use crate::storage::log::decode_position;
use crate::storage::recovery::ScanCursor;
use crate::storage::slot_file::{OpenedSlotFile, SlotFile};

/// How much is read at a time. A sync may have to wait for it.
const STEP_BYTES: u64 = 1024 * 1024;
/// For this long after a start, the take-over check is no faster than the scrub: clients reconnect meanwhile, to a cold
/// cache.
const WARM_UP_PERIOD: Duration = Duration::from_secs(10);
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The persisted position of the pass. Without the file, each restart starts a new pass.
pub(crate) struct ScrubProgress {
    file: Option<SlotFile>,
    position: u64,
}

impl ScrubProgress {
    pub(crate) fn new(opened: Result<OpenedSlotFile, LogError>) -> Self {
        let opened = opened.ok().filter(|_| !planted(Bug::ScrubStartsOver));
        let (file, record) = opened.map(|opened| (opened.file, opened.record)).unzip();
        Self { file, position: decode_position(record.flatten().as_deref()) }
    }

    /// The write is not synced: after a power cut a little is read again.
    fn set(&mut self, position: u64) {
        if std::mem::replace(&mut self.position, position) != position
            && let Some(Err(error)) =
                self.file.as_mut().map(|file| file.write(&position.to_be_bytes(), false))
        {
            tracing::debug!(%error, "cannot save the scrub's progress");
        }
    }
}

pub(crate) async fn run(
    replica: Arc<ReplicaState>,
    repair: Arc<OnlineRepair>,
    mut progress: ScrubProgress,
    interval: Duration,
    bytes_per_second: u64,
) {
    let scrub = Scrubber { replica: &replica, repair: &repair, bytes_per_second };
    if let Some(opened) = replica.take_over_check.read() {
        scrub.check_log(ScrubProgress::new(opened)).await;
    }
    loop {
        match scrub.finish_pass(&mut progress).await {
            Ok(()) => progress.set(0),
            Err(error) => tracing::warn!(%error, "the scrub of the log did not finish"),
        }
        tokio::time::sleep(interval).await;
    }
}

struct Scrubber<'a> {
    replica: &'a ReplicaState,
    repair: &'a OnlineRepair,
    bytes_per_second: u64,
}

impl Scrubber<'_> {
    /// Reads to the end of what is committed and durable.
    async fn finish_pass(&self, progress: &mut ScrubProgress) -> Result<(), LogError> {
        let mut cursor = ScanCursor::at(progress.position);
        loop {
            let (next, read) = self.step(cursor).await?;
            cursor = next;
            if cursor.position >= self.limit() {
                return Ok(());
            }
            progress.set(cursor.position);
            tokio::time::sleep(self.pause(read)).await;
        }
    }

    /// Verifies what a take-over has not read, as fast as commits allow. Returns when all of it is intact.
    async fn check_log(&self, mut progress: ScrubProgress) {
        let replica = self.replica;
        let (started_at, end) = (Instant::now(), replica.log.end());
        let (mut cursor, mut next_log_time) = (ScanCursor::at(progress.position), started_at);
        while cursor.position < end || !self.repair.has_repaired_all() {
            let bytes_left = end.saturating_sub(cursor.position.max(replica.log.segments().start()));
            replica.take_over_check_bytes_left.store(bytes_left, Ordering::Relaxed);
            if Instant::now() >= next_log_time && bytes_left > 0 {
                next_log_time = Instant::now() + PROGRESS_LOG_INTERVAL;
                tracing::info!(
                    bytes_left,
                    "checking the log of the take-over; keep the superseded replicas running"
                );
            }
            // The log may not be committed up to its end yet.
            if cursor.position >= self.limit().min(end) {
                tokio::time::sleep(REPAIR_RETRY_INTERVAL).await;
                continue;
            }
            let read = match self.step(cursor).await {
                Ok((next, read)) => {
                    cursor = next;
                    read
                }
                Err(error) => {
                    tracing::warn!(%error, "the check of the log has failed, and is retried");
                    tokio::time::sleep(REPAIR_LOG_INTERVAL).await;
                    continue;
                }
            };
            // Save no progress past unrepaired corruption: a restart has to find it again.
            if self.repair.has_repaired_all() {
                progress.set(cursor.position);
            }
            match WARM_UP_PERIOD.checked_sub(started_at.elapsed()) {
                Some(remaining) if cursor.position < end => {
                    tokio::time::sleep(remaining.min(self.pause(read))).await
                }
                _ => replica.bulk_budget.acquire_for_copy(read as usize).await,
            }
        }
        tracing::info!("the log of the take-over is intact; the superseded replicas retire");
        if let Err(error) = replica.take_over_check.clear() {
            tracing::warn!(%error, "cannot remove the check's marker file; the next start checks the end of the log again");
        }
    }

    /// Checks the next entries. Returns where the pass continues, and about how many bytes it has read.
    async fn step(&self, mut cursor: ScanCursor) -> Result<(ScanCursor, u64), LogError> {
        let (replica, scanner) = (self.replica, self.replica.scanner());
        // Retention may remove the next part meanwhile, and a snapshot may replace it.
        if cursor.position < scanner.segments.start() {
            cursor = ScanCursor::at(scanner.segments.start());
        }
        let (from, to) = (cursor.position, self.limit().min(cursor.position + STEP_BYTES));
        cursor = replica.runtime.run_blocking(move || scanner.skip_intact_uncached(cursor, to)).await?;
        // The last entry of a step may be larger than a step. The cap excludes segment padding, which is not read.
        let read = (cursor.position - from).clamp(STEP_BYTES, 8 * STEP_BYTES);
        if cursor.position < to {
            // The repair checks the rest of the segment, and logs and retries what it cannot repair. It needs the
            // previous entry: another group's segment looks intact by itself.
            let _logged = self.repair.repair_segment(replica, cursor, BTreeSet::new()).await;
            cursor = ScanCursor::at(replica.scanner().segment_end(cursor.position));
        }
        Ok((cursor, read))
    }

    fn limit(&self) -> u64 {
        let log = &self.replica.log;
        committed_end(self.replica).min(log.durable()).min(log.segments().end())
    }

    fn pause(&self, read: u64) -> Duration {
        Duration::from_millis(read * 1_000 / self.bytes_per_second.max(1))
    }
}
