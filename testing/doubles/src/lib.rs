//! Test doubles for a disk, an object store and a hostile client, and the sampling of test cases. No shipped
//! code depends on this crate.

pub mod hostile;
mod mem_disk;
mod memory_bucket;
mod sampling;

pub use mem_disk::MemDisk;
pub use memory_bucket::{Fault, HookPhase, MemoryBucket, Operation};
pub use sampling::{EXHAUSTIVE_VARIABLE, sample};
