//! A bounded thread pool for jobs that may block on a disk.
//!
//! Invariants:
//! - Each job has an *owner*, such as a connection id. Owners are served round-robin, so one with many jobs delays only itself.
//! - Queued jobs are bounded: in number per owner, and in number and bytes overall.
//! - A rejected job has not started, and its input is returned.
//! - A panic ends only its job. A job that must not be left half done calls [`critical`](crate::critical).

use std::collections::{HashMap, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::runtime::Runtime;
use crate::wake::Wake;
use crate::work::{NextStep, Work, Worker};

type Job = Box<dyn FnOnce() + Send>;

/// The owner's or the pool's limit is reached, or the pool is stopping.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PoolFull;

/// How many threads a pool has, and how many jobs may wait for them.
#[derive(Debug, Clone, Copy)]
pub struct PoolLimits {
    /// The number of threads.
    pub threads: usize,
    /// Queued jobs, of all owners together.
    pub jobs_max: usize,
    /// Queued jobs per owner.
    pub jobs_per_owner_max: usize,
    /// Bytes held by all queued jobs. An empty queue accepts a job of any size.
    pub bytes_max: usize,
}

/// A thread pool with a bounded, fair queue.
#[derive(Debug)]
pub struct BlockingPool {
    shared: Arc<PoolState>,
    workers: Vec<Worker>,
}

struct PoolState {
    limits: PoolLimits,
    queue: Mutex<JobQueue>,
    wakes: Vec<Wake>,
}

#[derive(Default)]
struct JobQueue {
    /// The owners that have jobs, in round-robin order.
    turns: VecDeque<u64>,
    /// By owner, its jobs with their sizes in bytes.
    jobs: HashMap<u64, VecDeque<(usize, Job)>>,
    queued: usize,
    bytes: usize,
    /// The indexes of the sleeping threads.
    idle: Vec<usize>,
    is_stopping: bool,
}

impl std::fmt::Debug for PoolState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PoolState").field("waiting", &self.queue.lock().queued).finish_non_exhaustive()
    }
}

impl BlockingPool {
    /// Starts the threads, named after `name`. In a simulation they are tasks.
    pub fn start(runtime: &Runtime, name: &str, limits: PoolLimits) -> io::Result<Self> {
        let wakes: Vec<Wake> = (0..limits.threads).map(|_| Wake::default()).collect();
        let shared = Arc::new(PoolState { limits, queue: Mutex::default(), wakes });
        let start = |number: usize| {
            let work = PoolThread { number, shared: shared.clone() };
            runtime.spawn(&format!("{name}-{number}"), &shared.wakes[number], work)
        };
        let workers = (0..limits.threads).map(start).collect::<io::Result<_>>()?;
        Ok(Self { shared, workers })
    }

    /// Queues `work(input)`, which holds `bytes` while queued. Returns `input` if the pool is full.
    pub fn try_submit<W: Send + 'static>(
        &self,
        owner: u64,
        bytes: usize,
        input: W,
        work: impl FnOnce(W) + Send + 'static,
    ) -> Result<(), W> {
        let idle = {
            let mut queue = self.shared.queue.lock();
            if !queue.has_capacity(owner, bytes, &self.shared.limits) {
                return Err(input);
            }
            queue.push(owner, bytes, Box::new(move || work(input)));
            queue.idle.pop()
        };
        if let Some(number) = idle {
            self.shared.wakes[number].wake();
        }
        Ok(())
    }

    /// Runs `work` in the pool, and waits for its result.
    pub async fn run<T: Send + 'static>(
        &self,
        owner: u64,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PoolFull> {
        let (sender, receiver) = oneshot::channel();
        // The caller may have gone away meanwhile.
        self.try_submit(owner, bytes, sender, |sender| drop(sender.send(work()))).map_err(|_| PoolFull)?;
        receiver.await.map_err(|_| PoolFull)
    }

    /// The number of waiting jobs.
    pub fn queued(&self) -> usize {
        self.shared.queue.lock().queued
    }

    /// The limit of waiting jobs.
    pub fn queued_max(&self) -> usize {
        self.shared.limits.jobs_max
    }

    /// Rejects new jobs, finishes the queued ones, and stops the threads.
    pub fn stop(&self) {
        self.shared.queue.lock().is_stopping = true;
        self.workers.iter().for_each(Worker::stop);
        // Run the jobs that the threads did not start.
        while let Some(job) = self.shared.take() {
            run(job);
        }
    }
}

impl PoolState {
    fn take(&self) -> Option<Job> {
        self.queue.lock().take()
    }
}

impl JobQueue {
    fn has_capacity(&self, owner: u64, bytes: usize, limits: &PoolLimits) -> bool {
        let owner_jobs = self.jobs.get(&owner).map_or(0, VecDeque::len);
        !self.is_stopping
            && self.queued < limits.jobs_max
            && owner_jobs < limits.jobs_per_owner_max
            && (self.queued == 0 || self.bytes.saturating_add(bytes) <= limits.bytes_max)
    }

    fn push(&mut self, owner: u64, bytes: usize, job: Job) {
        let owner_jobs = self.jobs.entry(owner).or_default();
        if owner_jobs.is_empty() {
            self.turns.push_back(owner);
        }
        owner_jobs.push_back((bytes, job));
        self.queued += 1;
        self.bytes += bytes;
    }

    fn take(&mut self) -> Option<Job> {
        let owner = self.turns.pop_front()?;
        let owner_jobs = self.jobs.get_mut(&owner)?;
        let (bytes, job) = owner_jobs.pop_front()?;
        if owner_jobs.is_empty() {
            self.jobs.remove(&owner);
        } else {
            self.turns.push_back(owner);
        }
        self.queued -= 1;
        self.bytes -= bytes;
        Some(job)
    }
}

/// Runs a job, and catches its panic. A waiting caller notices the panic, because unwinding drops the job's result sender.
fn run(job: Job) {
    if catch_unwind(AssertUnwindSafe(job)).is_err() {
        tracing::error!("a job panicked; its request gets no response");
    }
}

struct PoolThread {
    number: usize,
    shared: Arc<PoolState>,
}

impl Work for PoolThread {
    fn step(&mut self, _now: Instant) -> NextStep {
        let job = {
            let mut queue = self.shared.queue.lock();
            let job = queue.take();
            if job.is_none() && !queue.idle.contains(&self.number) {
                queue.idle.push(self.number);
            }
            job
        };
        match job {
            Some(job) => {
                run(job);
                NextStep::Now
            }
            None => NextStep::OnWake,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: PoolLimits =
        PoolLimits { threads: 1, jobs_max: 100, jobs_per_owner_max: 3, bytes_max: 1_000 };

    #[test]
    fn owners_take_turns_and_a_full_share_blocks_no_other() {
        let mut queue = JobQueue::default();
        let order = Arc::new(Mutex::new(Vec::new()));
        let job = |name: &'static str| -> Job {
            let order = order.clone();
            Box::new(move || order.lock().push(name))
        };
        for name in ["a1", "a2", "a3"] {
            assert!(queue.has_capacity(1, 0, &LIMITS));
            queue.push(1, 0, job(name));
        }
        assert!(!queue.has_capacity(1, 0, &LIMITS), "the first owner's share is full");
        assert!(queue.has_capacity(2, 0, &LIMITS));
        queue.push(2, 0, job("b1"));
        while let Some(job) = queue.take() {
            job();
        }
        assert_eq!(*order.lock(), ["a1", "b1", "a2", "a3"]);
        assert_eq!((queue.queued, queue.bytes, queue.jobs.len()), (0, 0, 0));
    }

    #[test]
    fn queued_bytes_are_bounded_but_a_single_large_job_is_accepted() {
        let mut queue = JobQueue::default();
        assert!(queue.has_capacity(1, 5_000, &LIMITS));
        queue.push(1, 5_000, Box::new(|| {}));
        assert!(!queue.has_capacity(2, 1, &LIMITS));
    }

    #[test]
    fn queued_jobs_run_when_the_pool_stops() {
        let pool = BlockingPool::start(&Runtime::system(), "pool", LIMITS).unwrap();
        let (sender, receiver) = std::sync::mpsc::channel();
        for number in 0..3 {
            let sender = sender.clone();
            assert!(pool.try_submit(number, 0, sender, move |sender| sender.send(number).unwrap()).is_ok());
        }
        pool.stop();
        drop(sender);
        assert_eq!(receiver.iter().count(), 3);
        assert!(pool.try_submit(1, 0, (), |()| {}).is_err());
    }
}
