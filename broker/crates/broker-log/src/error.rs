//! [`LogError`] for client requests, and [`OperationError`] for operations on the log as a whole.
//!
//! Invariant: after [`LogError::Unknown`] or [`LogError::Unfinished`] the request may have taken effect. After any
//! other error it has not and never will.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use disk::DiskError;
use protocol::MessageError;
use raft_log::{GroupError, SinkError};
use store::StoreError;
use store_dir::StoreRefusal;

use crate::GroupVersion;
use crate::state::StateError;

/// A failure of the log.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LogError {
    /// The request must go to the leader.
    #[error("not the leader; the request was not served")]
    NotLeader {
        /// `host:port` of the leader, if it is known.
        leader: Option<String>,
    },
    /// A master hit this error after it had started to write a table change.
    #[error("{0}; the outcome is unknown: fix the cause, and retry the request")]
    Unfinished(Box<LogError>),
    /// The request may have taken effect, or may still do so.
    #[error("{0}; the outcome is unknown")]
    Unknown(UnknownCause),
    /// The read barrier did not commit in time.
    #[error("{}; the request was not served", UnknownCause::CommitTimeout)]
    FenceTimeout,
    /// Too many requests are pending.
    #[error("[OVERLOAD]system busy, start flow control for a while")]
    Busy,
    /// A send has waited too long to be written.
    #[error(
        "the message was not stored, because it would not have been acknowledged in time: the broker is overloaded, or its disks are \
         slow. Send it again"
    )]
    Overloaded,
    /// The disk accepts no more messages.
    #[error(
        "the disk is full: messages are refused until space is freed. The limit is diskSpaceWarningLevelRatio"
    )]
    DiskFull,
    /// The Raft group needs a follower with a full disk for its quorum.
    #[error(
        "the disk is full on replica n{node}, and the Raft group has no majority without it: messages are refused. Run `mqadmin doctor`"
    )]
    FollowerFull {
        /// The follower's node id.
        node: u64,
    },
    /// The data does not fit into one entry or file of the log.
    #[error("{bytes} bytes exceed the log's limit of {bytes_max} for one append")]
    TooLarge {
        /// The size of the data.
        bytes: usize,
        /// The limit.
        bytes_max: u64,
    },
    /// A message, or a later copy such as a retry, would not fit into a segment of a Raft group.
    #[error(
        "a body of {bytes} bytes does not fit into a segment with its properties: mappedFileSizeCommitLog is {segment_bytes}. Send \
         smaller messages, or use a Raft group with larger segments"
    )]
    TooLargeForSegment {
        /// The size of the body.
        bytes: usize,
        /// The size of the group's segments.
        segment_bytes: u64,
    },
    /// The broker is shutting down.
    #[error("the broker is stopping")]
    Stopping,
    /// The store rejected the messages as invalid, or failed.
    #[error(transparent)]
    Store(StoreError),
    /// A metadata table could not be written to its file.
    #[error("{0}")]
    File(Arc<DiskError>),
    /// The Raft group's format version is too low: some replica may be unable to read the request's entries.
    #[error(
        "{feature} needs group version {needed}, and this Raft group has version {current}: upgrade every replica, then run mqadmin \
         finalizeUpgrade"
    )]
    GroupVersion {
        /// What was requested.
        feature: &'static str,
        /// The version that introduced it.
        needed: GroupVersion,
        /// The Raft group's version.
        current: GroupVersion,
    },
    /// A metadata change that cannot be decoded.
    #[error("{0}")]
    State(#[from] StateError),
}

/// Why the outcome of a request is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages document the variants")]
pub enum UnknownCause {
    #[error("leadership lost")]
    LeadershipLost,
    #[error(
        "timed out waiting for the log to commit: the broker is overloaded, or disks or replicas are slow or down"
    )]
    CommitTimeout,
    #[error("timed out waiting for the leader's response: the leader is overloaded or unreachable")]
    ForwardTimeout,
    #[error("the connection to the leader was lost")]
    LeaderDisconnected,
    #[error("timed out waiting for the timer service, which is overloaded")]
    TimerTimeout,
    #[error("the change is in effect on this broker, but the log has not accepted it yet")]
    NotLogged,
    #[error("the message was written, but not flushed")]
    NotFlushed,
    #[error("the request was interrupted")]
    Interrupted,
}

impl LogError {
    /// Whether the error is permanent, so that a retry would fail too.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::TooLarge { .. } | Self::TooLargeForSegment { .. } => true,
            Self::Store(error) => matches!(
                error,
                StoreError::InvalidRecords { .. }
                    | StoreError::ZeroRunInProperties { .. }
                    | StoreError::InvalidTopicName { .. }
                    | StoreError::QueueDeleted { .. }
            ),
            _ => false,
        }
    }
}

impl From<StoreError> for LogError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Busy { .. } => Self::Busy,
            StoreError::Overloaded => Self::Overloaded,
            StoreError::DiskFull { .. } => Self::DiskFull,
            StoreError::ShuttingDown => Self::Stopping,
            StoreError::Unconfirmed => Self::Unknown(UnknownCause::NotFlushed),
            StoreError::TooLarge { bytes, segment_bytes } => {
                Self::TooLarge { bytes, bytes_max: segment_bytes }
            }
            other => Self::Store(other),
        }
    }
}

/// Why the log could not be opened, started or closed, or why an admin operation failed.
#[derive(Debug, Clone, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages document the variants and their fields")]
pub enum OperationError {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Message(#[from] MessageError),
    #[error("{0}")]
    Disk(Arc<DiskError>),
    #[error("{source}: {reason}")]
    TableFile { source: Arc<DiskError>, reason: String },
    #[error("cannot create the directory {}: {source}", path.display())]
    ConfigDirectory { path: PathBuf, source: Arc<std::io::Error> },
    #[error("cannot listen on {address}: {source}")]
    Bind { address: SocketAddr, source: Arc<std::io::Error> },
    #[error("cannot start the threads of {what}: {source}")]
    Threads { what: &'static str, source: Arc<std::io::Error> },
    #[error(transparent)]
    Refused(#[from] StoreRefusal),
    #[error("raft: {0}")]
    Raft(#[from] ReplicaError),
}

/// The failures that only a replica of a Raft group has.
#[derive(Debug, Clone, thiserror::Error)]
#[expect(missing_docs, reason = "the error messages document the variants and their fields")]
pub enum ReplicaError {
    #[error(transparent)]
    Log(Arc<raft_log::LogError>),
    #[error(transparent)]
    Group(Arc<GroupError>),
    /// The tables or queues that are derived from the log could not be loaded, changed or saved.
    #[error(transparent)]
    State(Arc<dyn std::error::Error + Send + Sync>),

    // the configuration
    #[error("this broker is not a replica of a Raft group: enableDLegerCommitLog is false")]
    NotAReplica,
    #[error("dLegerPeers is {value}; expected {allowed}")]
    Peers { value: String, allowed: String },
    #[error("dLegerSelfId {id} is not among dLegerPeers")]
    NotAPeer { id: String },
    #[error("dLegerSelfId {id} has no number")]
    IdWithoutNumber { id: String },
    #[error("{address} has no port")]
    NoPort { address: String },
    #[error(
        "cannot listen on {address}: {source}. It is the port of {id} in dLegerPeers: does another replica on this machine have \
         dLegerSelfId={id}, too?"
    )]
    PortInUse { address: SocketAddr, id: String, source: Arc<std::io::Error> },
    #[error(
        "dLegerSelfId={own} is wrong in this replica's configuration: the address of {other} in dLegerPeers leads to this replica. Set \
         dLegerSelfId={other}, or correct dLegerPeers"
    )]
    AtOtherAddress { own: String, other: String },
    #[error(
        "dLegerSelfId={own} is wrong in this replica's configuration: the address of {own} in dLegerPeers leads to another replica with \
         the same id. Use the id that has this machine's address, or correct dLegerPeers"
    )]
    IdTaken { own: String },
    #[error(
        "the largest entry does not fit into a segment: mappedFileSizeCommitLog is {bytes}, and a Raft group needs at least \
         {bytes_min}. A store with smaller segments can run as a classic master"
    )]
    SegmentTooSmall { bytes: u64, bytes_min: u64 },

    // versions and members
    #[error(
        "the group stays at version {current}: every member must respond. Start or remove the unreachable one: {source}"
    )]
    UpgradeMemberUnreachable { current: GroupVersion, source: Arc<GroupError> },
    #[error("the group stays at version {current}: {source}")]
    UpgradeAuthFailed { current: GroupVersion, source: Arc<GroupError> },
    #[error("the group stays at version {current}: {}", too_old_message(*node, *version, GroupVersion::LATEST))]
    UpgradeMemberTooOld { current: GroupVersion, node: u64, version: GroupVersion },
    #[error("{}", too_old_message(*node, *version, GroupVersion::V8))]
    MemberTooOld { node: u64, version: GroupVersion },
    #[error("only {responding} of {voters} voters respond: start the others with this release")]
    NoMajorityToUpgrade { responding: usize, voters: usize },
    #[error(
        "n{node} is a standby and has not caught up yet: it copies the log, {}. mqadmin raftStatus shows its progress",
        progress_text(*remaining_bytes, *log_bytes)
    )]
    StandbyCatchingUp { node: u64, remaining_bytes: Option<u64>, log_bytes: u64 },
    #[error(
        "n{node} is a member and has no vote yet: it copies the log, {}. It votes when it has caught up; mqadmin raftStatus shows \
         its progress",
        progress_text(*remaining_bytes, *log_bytes)
    )]
    LearnerCatchingUp { node: u64, remaining_bytes: Option<u64>, log_bytes: u64 },

    // retention
    #[error(
        "deleting segments needs a majority, and only {responding} of {voters} voters respond: start the others"
    )]
    NoMajorityToDelete { responding: usize, voters: usize },
    #[error(
        "this replica is missing {bytes} bytes of its group's log, and they would exceed its disk usage limits: free up space, or \
         grow the disk"
    )]
    NoSpaceToBackfill { bytes: u64 },
    #[error(
        "this replica cannot serve: it is missing the log from {from} to {to}, and no reachable member has all of it. Start the \
         other members, or restore the files. To accept the loss of those messages, run mqbroker --beginNewGroup"
    )]
    NoMemberToBackfill { from: u64, to: u64 },
}

impl ReplicaError {
    pub(crate) fn from_state_error(error: impl Into<SinkError>) -> Self {
        Self::State(Arc::from(error.into()))
    }
}

pub(crate) fn too_old_message(node: u64, version: GroupVersion, needed: GroupVersion) -> String {
    format!(
        "n{node} reads group versions up to {version}, not {needed}: upgrade it, or remove raftGroupVersionMax from its \
         configuration and restart it"
    )
}

fn progress_text(remaining_bytes: Option<u64>, log_bytes: u64) -> String {
    remaining_bytes
        .map_or_else(|| format!("{log_bytes} bytes in total"), |left| format!("{left} bytes are left"))
}

impl From<raft_log::LogError> for OperationError {
    fn from(error: raft_log::LogError) -> Self {
        ReplicaError::Log(Arc::new(error)).into()
    }
}

impl From<DiskError> for OperationError {
    fn from(error: DiskError) -> Self {
        Self::Disk(Arc::new(error))
    }
}

impl From<GroupError> for OperationError {
    fn from(error: GroupError) -> Self {
        match error {
            GroupError::NotLeader { .. } => Self::Log(LogError::NotLeader { leader: None }),
            other => ReplicaError::Group(Arc::new(other)).into(),
        }
    }
}
