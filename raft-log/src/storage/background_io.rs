//! Disk work that must not block the consensus thread: the next segment, snapshots at segment boundaries, and recovery
//! checkpoints (which let a start skip durable entries).

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use runtime::{NextStep, Runtime, Wake, Work, Worker};

use crate::storage::log::LocalLog;
use crate::storage::snapshots::{SnapshotStore, UnencodedSnapshot};

/// How many jobs may wait. There is about one for each segment. A job beyond the limit is dropped, which costs little: a
/// start reads more of the log, or retention finds no snapshot at one boundary and takes the next.
const QUEUED_JOBS_MAX: usize = 64;

/// How soon a full disk is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
enum BackgroundJob {
    PrepareSegment(u64),
    SaveBoundarySnapshot(UnencodedSnapshot),
    SaveCheckpoints,
}

#[derive(Debug, Default)]
struct JobQueue {
    jobs: VecDeque<BackgroundJob>,
    /// The end of the log, if the next segment found no space. Not subject to the job limit: without this retry the log
    /// would refuse entries forever.
    disk_full_at: Option<u64>,
}

impl JobQueue {
    fn pop(&mut self) -> Option<BackgroundJob> {
        self.disk_full_at.take().map(BackgroundJob::PrepareSegment).or_else(|| self.jobs.pop_front())
    }
}

/// Hands jobs to a dedicated thread. Dropping this discards the queued jobs.
#[derive(Debug)]
pub(crate) struct BackgroundIo {
    queue: Arc<Mutex<JobQueue>>,
    has_space: Arc<AtomicBool>,
    worker: Worker,
}

impl BackgroundIo {
    pub(crate) fn start(
        runtime: &Runtime,
        log: Arc<LocalLog>,
        snapshots: Arc<SnapshotStore>,
    ) -> io::Result<Self> {
        let queue: Arc<Mutex<JobQueue>> = Arc::default();
        let has_space = Arc::new(AtomicBool::new(true));
        let jobs =
            JobRunner { queue: queue.clone(), log, snapshots, has_space: has_space.clone(), retry: None };
        let worker = runtime.spawn("raft-background", &Wake::default(), jobs)?;
        Ok(Self { queue, has_space, worker })
    }

    /// Creates the segment after the one that holds `position`.
    pub(crate) fn prepare_segment(&self, position: u64) {
        self.add(BackgroundJob::PrepareSegment(position));
    }

    /// Records that the disk is full at `position`, the end of the log. The background thread retries until there is
    /// space.
    pub(crate) fn record_disk_full(&self, position: u64) {
        self.has_space.store(false, Ordering::Relaxed);
        self.queue.lock().disk_full_at = Some(position);
        self.worker.wake();
    }

    pub(crate) fn save_boundary_snapshot(&self, snapshot: UnencodedSnapshot) {
        self.add(BackgroundJob::SaveBoundarySnapshot(snapshot));
    }

    pub(crate) fn save_checkpoints(&self) {
        self.add(BackgroundJob::SaveCheckpoints);
    }

    /// Whether the disk had space for the next segment.
    pub(crate) fn has_space(&self) -> bool {
        self.has_space.load(Ordering::Relaxed)
    }

    fn add(&self, job: BackgroundJob) {
        {
            let mut queue = self.queue.lock();
            if queue.jobs.len() >= QUEUED_JOBS_MAX {
                return;
            }
            queue.jobs.push_back(job);
        }
        self.worker.wake();
    }
}

struct JobRunner {
    queue: Arc<Mutex<JobQueue>>,
    log: Arc<LocalLog>,
    snapshots: Arc<SnapshotStore>,
    has_space: Arc<AtomicBool>,
    /// A position whose next segment could not be created, and when to try again.
    retry: Option<(u64, Instant)>,
}

impl Work for JobRunner {
    fn step(&mut self, now: Instant) -> NextStep {
        let job = self.queue.lock().pop();
        match (job, self.retry) {
            (Some(job), _) => {
                self.run(job, now);
                NextStep::Now
            }
            (None, Some((position, at))) if at <= now => {
                self.prepare_segment(position, now);
                NextStep::Now
            }
            (None, Some((_, at))) => NextStep::At(at),
            (None, None) => NextStep::OnWake,
        }
    }
}

impl JobRunner {
    fn run(&mut self, job: BackgroundJob, now: Instant) {
        match job {
            BackgroundJob::PrepareSegment(position) => self.prepare_segment(position, now),
            BackgroundJob::SaveBoundarySnapshot(snapshot) => {
                let saved =
                    snapshot.encode().and_then(|snapshot| self.snapshots.save_boundary_snapshot(&snapshot));
                if let Err(error) = saved {
                    tracing::warn!(%error, "no snapshot was saved at this segment boundary; retention will use the next one");
                }
            }
            BackgroundJob::SaveCheckpoints => {
                if let Err(error) = self.log.save_checkpoints() {
                    tracing::warn!(%error, "no recovery checkpoint was saved; the next start reads more of the log");
                }
            }
        }
    }

    fn prepare_segment(&mut self, position: u64, now: Instant) {
        let outcome = self.log.segments().prepare_next(position);
        if let Err(error) = &outcome
            && self.retry.is_none()
        {
            tracing::error!(%error, "failed to create the next segment; proposals are refused until that succeeds");
        }
        self.retry = outcome.is_err().then_some((position, now + RETRY_INTERVAL));
        self.has_space.store(self.retry.is_none(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use disk::Disk;
    use doubles::MemDisk;

    use super::*;
    use crate::storage::flush::FlushMode;
    use crate::test_replica::TestReplica;

    #[tokio::test(start_paused = true)]
    async fn a_full_disk_is_tried_again_however_many_jobs_wait() {
        let replica = TestReplica::new(1);
        replica.write_log(BTreeMap::new(), 3);
        let log = Arc::new(replica.open(FlushMode::Sync).unwrap());
        let disk: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let snapshots = Arc::new(SnapshotStore::open(disk, "/raft/snapshots".into(), false).unwrap());
        // In a simulation no job begins before the test waits.
        let background = BackgroundIo::start(&Runtime::simulated(1, 0), log.clone(), snapshots).unwrap();
        (0..=QUEUED_JOBS_MAX).for_each(|_| background.save_checkpoints());
        background.record_disk_full(log.end());
        assert!(!background.has_space());
        tokio::time::sleep(RETRY_INTERVAL * 2).await;
        assert!(background.has_space());
    }
}
