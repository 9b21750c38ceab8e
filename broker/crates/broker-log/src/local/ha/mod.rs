//! Classic replication: a master streams its commit log to slaves over RocketMQ's HA protocol.
//!
//! The bytes of the log travel verbatim, so that a Java slave can follow our master and our slave a Java master. There is no
//! failover here: a Raft group provides that.

mod admission;
mod connected_slaves;
mod expected_slaves;
mod frame;
mod log;
mod log_match_check;
mod master;
mod master_queue_ends;
mod offset_reporter;
mod proof;
mod repair;
mod role;
mod slave;
mod slave_hosts;
mod start;
mod state_sync;
mod status;
mod sync_master_watermark;

pub(super) use expected_slaves::load_slave_count;
pub(crate) use role::HaRole;
pub use role::SlaveRole;
pub(super) use start::HaService;
pub(crate) use start::bind;
pub(super) use status::runtime_info;
