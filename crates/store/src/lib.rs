//! Local message storage: commit log, consume queues, key index, checkpoints and retention. No networking and no Raft.
//!
//! A message takes three independent steps: the append assigns its offsets and writes it, the flush confirms it, and
//! dispatch makes it visible in its queue. Messages that consumers have seen never change, and an acknowledged message
//! is as durable as the flush mode promises. `broker` puts and reads; in Raft mode `raft-log` appends, and the store
//! only dispatches.

mod commit_log;
mod config;
mod consume_queue;
mod download;
mod error;
mod hooks;
mod index;
mod light;
mod maintenance;
mod pending;
pub(crate) mod read_request;
mod recovery;
mod remote;
mod state;
mod store;
mod unread;

pub use commit_log::dispatch::DispatchResult;
pub use commit_log::{
    LIGHT_DELETIONS_QUEUE, OnPut, PADDING_RECORD, Put, PutCallback, PutResult, PutSource, PutStatus,
    StoredRecord, find_corruption,
};
pub use config::{ConfigViolation, DELAY_LEVELS, FlushDiskType, ReadLimits, StoreConfig, parse_delay_levels};
pub use consume_queue::{ConsumeQueue, ConsumeQueueUnit, QueueOffsetAssigner, UNIT_BYTES};
pub use download::PendingDownload;
pub use error::StoreError;
pub use hooks::{Arrival, ArrivalListener, FatalHandler, LightArrival, NoopListener, StoreHooks};
pub use index::DeduplicationWindow;
pub use light::{LightEnds, LightQueue, LightQueues, ShardedMap, light_expiry_body};
pub use maintenance::ends_snapshot::EndsSnapshot;
pub use maintenance::expiry::ExpiryBounds;
pub use maintenance::periodic::disk_usage::{DiskLevel, DiskUsage};
pub use maintenance::periodic::pressure::DiskPressure;
pub use maintenance::retention::RetentionConfig;
pub use pending::{DiskAdmissionClass, PendingMessages, PinnedSegments, QueuePositions};
pub use read_request::{GetStatus, PropertiesFilter, ReadRequest, ReadResult, TagsFilter};
pub use recovery::log_mismatch::{LogMismatch, checkpoint_position, is_raft_log, log_extent, log_mismatch};
pub use remote::{PositionHint, RemoteLog, RemoteMessage, RemoteQueue};
pub use state::counters::{PUT_TIME_BOUNDS_MICROS, PutTimes, StoreStats};
pub use state::group_commit::ReplicationMode;
pub use state::read::cold_reads::READ_AHEAD_REQUESTS;
pub use state::read::key_scope::KeyScope;
pub use state::read::light_reader::LightMessage;
pub use state::read::lookup::{KeyQuery, KeyResult, TimeBoundary};
pub use store::MessageStore;
pub use store::offset_shifts::OffsetShifts;
pub use store::replicated::QueueEndsPolicy;
pub use store::segment_contents::QueueRange;
pub use unread::{LocalQueues, UnreadMessages};
