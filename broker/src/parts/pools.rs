//! The sizes of a broker's thread pools.

use std::sync::Arc;

use runtime::{Pool, PoolLimits, Runtime};

use crate::error::BrokerError;

/// Threads for requests that may wait for a disk.
pub(super) const WORKER_THREADS: usize = 4;
/// Threads for the scans of tools.
pub(super) const SCAN_THREADS: usize = 2;
/// The most requests that wait for a thread of either pool.
pub(super) const WAITING_MAX: usize = 10_000;
/// The most bytes of the requests that wait for a thread.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The fraction (1/4) of a queue that one connection may fill.
const PART_OF_ONE: usize = 4;

pub(super) fn pool(
    runtime: &Runtime,
    name: &'static str,
    threads: usize,
    jobs_max: usize,
) -> Result<Arc<Pool>, BrokerError> {
    let limits = PoolLimits {
        threads,
        jobs_max,
        jobs_of_owner_max: (jobs_max / PART_OF_ONE).max(1),
        bytes_max: WAITING_BYTES_MAX,
    };
    let failed = |source| BrokerError::Threads { what: name, source: Arc::new(source) };
    Ok(Arc::new(Pool::start(runtime, name, limits).map_err(failed)?))
}
