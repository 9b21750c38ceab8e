//! Messages on one machine: commit log, consume queues, index, dispatch, checkpoint, retention. Knows no network, no Raft.
//!
//! A message takes three steps, each of which can stand alone: an append assigns its offsets and writes it, the flush
//! confirms it, dispatch makes it visible in its queue. Messages that consumers saw never change, and an acknowledged message
//! is kept as the flush mode promises. `broker` puts and reads; in Raft mode `raft-log` appends, and the store only
//! dispatches.

mod commit_log;
mod config;
mod consume_queue;
mod download;
mod error;
mod hooks;
mod index;
mod light;
mod maintenance;
mod read;
mod recovery;
mod remote;
mod state;
mod store;
mod unread;
mod waiting;

pub use commit_log::dispatch::Fit;
pub use commit_log::{
    Done, LIGHT_DELETIONS_QUEUE, OnPut, Put, PutResult, PutStatus, Record, Replication, Requester, SPACER,
    find_damage,
};
pub use config::{ConfigFault, DELAY_LEVELS, FlushDiskType, ReadLimits, StoreConfig, parse_delay_levels};
pub use consume_queue::{ConsumeQueue, ConsumeQueueUnit, QueueOffsetAssigner, UNIT_BYTES};
pub use download::Download;
pub use error::StoreError;
pub use hooks::{Arrival, ArrivalListener, Fatal, Hooks, LightArrival, NoListener};
pub use index::KeyWindow;
pub use light::{LightEnds, LightQueue, LightQueues, Shards, light_expiry_body};
pub use maintenance::disk_usage::{DiskLevel, DiskUsage};
pub use maintenance::expiry::Expiry;
pub use maintenance::moment::Moment;
pub use maintenance::periodic::pressure::DiskPressure;
pub use maintenance::retention::RetentionConfig;
pub use read::cold_reads::AHEAD_REQUESTS;
pub use read::key_scope::KeyScope;
pub use read::light_reader::LightMessage;
pub use read::lookup::{Boundary, KeyQuery, KeyResult};
pub use read::request::{GetStatus, PropertiesFilter, ReadRequest, ReadResult, TagsFilter};
pub use recovery::log_mismatch::{
    LogMismatch, checkpoint_position, is_log_of_group, log_extent, log_mismatch,
};
pub use remote::{PositionHint, RemoteLog, RemoteMessage, RemoteQueue};
pub use state::counters::{Figures, PUT_TIME_BOUNDS, PutTimes};
pub use store::MessageStore;
pub use store::replicated::KnownEnds;
pub use store::segment_contents::QueueRange;
pub use store::shifts::Shifts;
pub use unread::{LocalQueues, UnreadMessages};
pub use waiting::{Admission, PinnedSegments, QueuePositions, WaitingMessages};
