//! A broker's thread pools, and their sizes.

use std::sync::Arc;

use runtime::{BlockingPool, PoolLimits, Runtime};

use crate::config::Config;
use crate::error::BrokerError;

const WORKER_THREADS: usize = 4;
const SCAN_THREADS: usize = 2;
/// The most requests that wait for a thread of either pool.
const QUEUED_MAX: usize = 10_000;
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The fraction (1/4) of a queue that one connection may fill.
const CONNECTION_SHARE_DIVISOR: usize = 4;

#[derive(Debug)]
pub(crate) struct ThreadPools {
    /// For requests that may wait for a disk.
    pub(crate) workers: Arc<BlockingPool>,
    /// For pulls that may wait for a disk, so that a slow disk delays nothing else.
    pub(crate) cold_reads: Arc<BlockingPool>,
    /// For the requests of tools that read all waiting messages or many queues, so that they delay no consumer.
    pub(crate) scans: Arc<BlockingPool>,
}

impl ThreadPools {
    pub(super) fn start(runtime: &Runtime, config: &Config) -> Result<Self, BrokerError> {
        let settings = &config.broker;
        Ok(Self {
            workers: start_pool(runtime, "worker", WORKER_THREADS, QUEUED_MAX)?,
            cold_reads: start_pool(
                runtime,
                "cold-read",
                settings.cold_read_threads,
                settings.cold_reads_max,
            )?,
            scans: start_pool(runtime, "scan", SCAN_THREADS, QUEUED_MAX)?,
        })
    }
}

fn start_pool(
    runtime: &Runtime,
    name: &'static str,
    threads: usize,
    jobs_max: usize,
) -> Result<Arc<BlockingPool>, BrokerError> {
    let limits = PoolLimits {
        threads,
        jobs_max,
        jobs_per_owner_max: (jobs_max / CONNECTION_SHARE_DIVISOR).max(1),
        bytes_max: QUEUED_BYTES_MAX,
    };
    let failed = |source| BrokerError::Threads { what: name, source: Arc::new(source) };
    Ok(Arc::new(BlockingPool::start(runtime, name, limits).map_err(failed)?))
}
