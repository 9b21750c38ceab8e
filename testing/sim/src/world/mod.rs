//! The simulated world: machines that can be killed, cut off and started again, and the network between them.
//!
//! The servers are the product, unchanged. Everything runs on one thread and on simulated time, and depends only on the seed.

mod cluster;
mod corruption;
mod group;
mod machine;
mod process_disk;
mod program;

pub use cluster::{
    BUCKET_LATENCY, ClusterShape, ELECTION_TIMEOUT_MAX, SEGMENT_BYTES, START_TIME_MS, SimCluster,
};
pub use corruption::{BLOCK_BYTES, read_range};
pub use group::BrokerGroup;
pub use machine::{Machine, StartCounts, address, host_name, is_self_exit};
pub use program::{ConfigKeys, ServerProgram, StoreDirectory, UNMOUNTED};
