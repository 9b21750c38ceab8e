//! The sizes of a broker's thread pools.

use std::sync::Arc;

use runtime::{BlockingPool, PoolLimits, Runtime};

use crate::error::BrokerError;

/// Threads for requests that may wait for a disk.
pub(super) const WORKER_THREADS: usize = 4;
/// Threads for the scans of tools.
pub(super) const SCAN_THREADS: usize = 2;
/// The most requests that wait for a thread of either pool.
pub(super) const QUEUED_MAX: usize = 10_000;
/// The most bytes of the requests that wait for a thread.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The fraction (1/4) of a queue that one connection may fill.
const CONNECTION_SHARE_DIVISOR: usize = 4;

pub(super) fn start_pool(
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
