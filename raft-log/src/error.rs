//! The errors of the log, and the outcomes of proposals that were not committed.

use std::io;
use std::path::PathBuf;

use disk::DiskError;
use thiserror::Error;

/// Why the log cannot be opened, or had to stop.
#[derive(Debug, Error)]
pub enum LogError {
    /// An operation on the disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A small control file could not be encoded or decoded.
    #[error("cannot {action} {what}: {reason}")]
    Codec {
        /// `encode` or `decode`.
        action: &'static str,
        /// The structure.
        what: &'static str,
        /// The codec's message.
        reason: String,
    },
    /// The configuration is invalid; lists every invalid value.
    #[error("invalid configuration: {}", .0.join("; "))]
    Config(Vec<String>),
    /// A running member has data, but failed authentication.
    #[error(
        "n{node} runs and has data, but has a different password: give both replicas the same \
         innerClientAuthenticationCredentials, or stop n{node}"
    )]
    MemberAuthFailed {
        /// The member.
        node: u64,
    },
    /// The directory belongs to another node or group, or has another layout.
    #[error("this log has {what} {found}, but the configuration says {expected}")]
    Mismatch {
        /// Which property differs.
        what: &'static str,
        /// What the manifest says.
        found: String,
        /// What the configuration says.
        expected: String,
    },
    /// The log holds entries, but its metadata file, which says where they start, is missing.
    #[error(
        "the commit log holds bytes at {position}, but its manifest {path} is missing: put the file back, or move this \
         store away, so that the replica copies the log of the others"
    )]
    ManifestLost {
        /// The manifest.
        path: PathBuf,
        /// The first of these bytes.
        position: u64,
    },
    /// A new group cannot be started from a store without entries.
    #[error("this store has never been in a group, so it cannot bootstrap a new one")]
    NoGroup,
    /// These bytes are not an entry.
    #[error("invalid log entry")]
    EntryUnreadable,
    /// An entry's checksum does not match its bytes.
    #[error("entry {index} at {position} does not match its checksum")]
    EntryChecksum {
        /// The entry's index, as far as it can be trusted.
        index: u64,
        /// The entry's position, as far as it can be trusted.
        position: u64,
    },
    /// Durable bytes cannot be read back. They are not truncated: `repair` fetches them from a peer.
    #[error(
        "the log is corrupt at {position}, below its durable end {durable}; it must be repaired from a peer"
    )]
    Corrupt {
        /// Where the first bad entry starts.
        position: u64,
        /// The end of the synced bytes.
        durable: u64,
    },
    /// An entry is corrupt, and no other member could have a copy.
    #[error(
        "the log is corrupt at {position}, and no other replica has a copy: restore a backup, or run mqbroker --beginNewGroup --salvage, \
         which keeps every intact entry, and lists what is lost"
    )]
    LastCopyCorrupt {
        /// Where the corruption starts.
        position: u64,
    },
    /// Entries were replaced by a snapshot that is missing.
    #[error("entries up to {purged} were replaced by a snapshot, but that snapshot is missing")]
    SnapshotMissing {
        /// The last replaced index.
        purged: u64,
    },
    /// A leader sent an entry that does not continue this log byte for byte.
    #[error(
        "entry {index} from the leader does not continue this log: {what} is {found}, expected {expected}"
    )]
    Diverged {
        /// The entry's index.
        index: u64,
        /// Which field differs.
        what: &'static str,
        /// What the entry says.
        found: u64,
        /// What this log expects.
        expected: u64,
    },
    /// A leader has other entries where this log has committed ones.
    #[error(
        "the leader would truncate this log from entry {from}, but entries up to {committed} are committed here: this replica does not belong to that group"
    )]
    CommittedConflict {
        /// The first entry that would be truncated.
        from: u64,
        /// The last committed one.
        committed: u64,
    },
    /// A flush failed, and what the disk persisted is unknown.
    #[error("the log could not be made durable: {0}")]
    Flush(String),
    /// openraft stopped by itself.
    #[error("raft stopped: {0}")]
    Raft(String),
    /// The `ApplySink` could not apply an entry or restore a snapshot.
    #[error("the state machine failed: {0}")]
    Sink(Box<dyn std::error::Error + Send + Sync>),
    /// The transport cannot be set up.
    #[error("cannot {action}: {source}")]
    Network {
        /// The operation.
        action: &'static str,
        /// The system's error.
        source: io::Error,
    },
}

impl LogError {
    /// Whether the disk is full: the log is intact, and a retry may succeed.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, Self::Disk(error) if error.is_full())
    }

    pub(crate) fn into_io(self) -> io::Error {
        io::Error::other(self)
    }
}

/// Why an administrative request to the Raft group failed.
#[derive(Debug, Error)]
pub enum GroupError {
    /// This node does not lead.
    #[error("not the leader; the leader is {leader:?}")]
    NotLeader {
        /// The leader, as far as known.
        leader: Option<u64>,
    },
    /// The group has members already.
    #[error("the group exists already")]
    AlreadyFormed,
    /// Too few members responded to bootstrap a group.
    #[error("{present} of {members} members are reachable, {needed} are needed to form the group")]
    TooFewMembers {
        /// How many responded, this node included.
        present: usize,
        /// How many the group will have.
        members: usize,
        /// How many must respond.
        needed: usize,
    },
    /// A member holds messages stored without Raft, which would be lost if another node bootstrapped the group.
    #[error("node {node} holds records of its own: it must be the one that forms the group")]
    HasRecords {
        /// The node.
        node: u64,
    },
    /// A member waits for the one that imported RocketMQ's messages, so only that one may bootstrap the group.
    #[error(
        "node {node} ran mqbroker import --join, and waits for the imported store: start the replica that has it"
    )]
    AwaitsImport {
        /// The node.
        node: u64,
    },
    /// A member that had records or committed entries does not respond.
    #[error(
        "node {node} had data when it was last seen, and does not respond: start it. If its data is lost, start it with an empty \
         store, or empty the stores of the other nodes"
    )]
    MemberWithDataAbsent {
        /// The node.
        node: u64,
    },
    /// The group may exist elsewhere.
    #[error("the name servers have not responded yet, or know of messages under this broker name")]
    MayExistElsewhere,
    /// A peer did not respond.
    #[error("node {node} at {address} is unreachable: {reason}")]
    PeerUnreachable {
        /// The node.
        node: u64,
        /// The peer's address.
        address: String,
        /// The reason.
        reason: String,
    },
    /// A running peer has a different secret.
    #[error(
        "n{node} at {address} has a different password: give all replicas the same innerClientAuthenticationCredentials, or \
         stop n{node}"
    )]
    PeerAuthFailed {
        /// The node.
        node: u64,
        /// The peer's address.
        address: String,
    },
    /// No member supplied a copy of a corrupt entry. The text has their responses.
    #[error("{0}")]
    Unrepaired(String),
    /// The corrupt range has expired on all other members.
    #[error("the other members have deleted everything before {before}")]
    Deleted {
        /// The earliest log start among the members.
        before: u64,
    },
    /// A node's release cannot read the group's log. The broker supplies the text.
    #[error("{0}")]
    TooOld(String),
    /// A membership change is invalid. The text says why.
    #[error("{0}")]
    Invalid(String),
    /// openraft refused, for instance because another change is in progress.
    #[error("refused: {0}")]
    Refused(String),
    /// The change was not done in time; it may still happen.
    #[error("timed out")]
    TimedOut,
    /// The log is stopping or stopped.
    #[error("the log is stopped")]
    Stopped,
    /// The local log or disk failed.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Why a proposal was not committed here.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ProposeError {
    /// Not appended, and never will be: this node is not the leader, or is not ready yet.
    #[error("not the leader; the leader is {leader:?}")]
    NotLeader {
        /// The leader, as far as known.
        leader: Option<u64>,
    },
    /// Not appended: the proposal queue is full.
    #[error("too many proposals are pending")]
    Busy,
    /// Not appended: it would not have committed before the proposer's deadline.
    #[error("the proposal has waited too long")]
    Expired,
    /// Not appended: it exceeds the entry size limit.
    #[error("{bytes} bytes are more than an entry may hold ({bytes_max})")]
    TooLarge {
        /// The proposal's size.
        bytes: usize,
        /// The largest size.
        bytes_max: usize,
    },
    /// Not appended: there is no space for another segment.
    #[error("no disk space for another segment")]
    DiskFull,
    /// Not appended: the log is stopping.
    #[error("the log is stopping")]
    Stopping,
    /// Appended, but this node lost leadership: the entry may or may not be committed.
    #[error("leadership lost while the entry was in flight")]
    Unknown,
}
