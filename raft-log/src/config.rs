//! The configuration of a replicated log, which the broker passes in.

use std::collections::HashMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use ::net::Network;
use auth::PeerPasswords;
use raft_rules::{NameServerReport, ReplicaFacts};
use runtime::Runtime;

use crate::bulk::BulkBudget;
use crate::error::LogError;
use crate::fatal::FatalHandler;
use crate::storage::entry_header::{ENTRY_HEADER_BYTES, FILLER_BYTES};

/// The largest system command (metadata change), and the default limit for any proposal. Members of every release accept it.
pub const PROPOSAL_BYTES_DEFAULT: usize = 5 * 1024 * 1024;
/// The hard limit on an entry's size. Scans past corruption rely on it.
pub(crate) const ENTRY_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The smallest segment that holds the largest entry of the default configuration.
pub const SEGMENT_BYTES_MIN: u64 = (PROPOSAL_BYTES_DEFAULT + ENTRY_HEADER_BYTES + FILLER_BYTES) as u64;
use crate::storage::flush::FlushMode;
use crate::storage::manifest::ManifestSpec;
use crate::storage::segment_scanner::RecordValidator;
use crate::wait_diagnostics::WaitDiagnostics;

/// The configuration of a replicated log.
#[derive(Debug, Clone)]
pub struct RaftLogConfig {
    /// Time, threads and random numbers. Default: the machine's.
    pub runtime: Runtime,
    /// How addresses are reached. Default: TCP.
    pub network: Network,
    /// The Raft group's name; peers of another group are refused.
    pub group: String,
    /// The shared secret that authenticates members. Default: none.
    pub secret: GroupSecret,
    /// This node's id, unique in the group.
    pub node: u64,
    /// The address under which the others reach this node's listener.
    pub address: String,
    /// Overrides of the members' advertised addresses, for a node that reaches them through another network.
    pub peer_addresses: HashMap<u64, String>,
    /// Where votes, manifest and snapshots live; not the directory of the segments.
    pub directory: PathBuf,
    /// When an append is acknowledged.
    pub flush: FlushMode,
    /// How often ASYNC_FLUSH syncs. Default 500 ms, RocketMQ's `flushIntervalCommitLog`.
    pub flush_interval: Duration,
    /// The heartbeat interval. Default 50 ms.
    pub heartbeat: Duration,
    /// The minimum election timeout. Default 150 ms.
    pub election_min: Duration,
    /// The maximum election timeout, and the leader's lease. Default 300 ms.
    pub election_max: Duration,
    /// The most records in one entry. Default 1024.
    pub batch_records_max: u32,
    /// The most bytes in one entry, unless a single proposal is larger. Default 1 MiB.
    pub batch_bytes_max: usize,
    /// The largest proposal. Default 5 MiB: RocketMQ's `maxMessageSize` of 4 MiB plus headers. Also limits what this node accepts
    /// from a leader, so the broker must not propose more than every member allows.
    pub proposal_bytes_max: usize,
    /// The most proposals that wait to be appended. Default 20 000.
    pub queued_proposals_max: usize,
    /// The most bytes that wait to be appended. Default 64 MiB.
    pub queued_bytes_max: usize,
    /// How long a proposal may be queued if its proposer [has a deadline](crate::Ticket::has_deadline). Default one minute.
    pub wait_max: Duration,
    /// Lets queued system commands share an entry. Each starts with the same header of this size, which the entry
    /// stores once. Default: one entry per command.
    pub command_header_bytes: Option<usize>,
    /// The pause between two scrubs (checksum scans) of the whole log. Default one hour.
    pub scrub_interval: Duration,
    /// How fast the scrub reads. Default 4 MiB a second.
    pub scrub_bytes_per_second: u64,
    /// Where the messages stored before Raft end, and the entries start. 0 for an empty store; ignored after the first start.
    pub prefix_end: u64,
    /// Whether `mqbroker import` created the store. If empty, it then waits for the member that has the records. Default false.
    pub is_import: bool,
    /// How the records before `prefix_end` are checked, on every member. Without it they are neither checked nor repaired.
    pub record_validator: Option<RecordValidator>,
    /// The oldest position that the group should still have. A node that is missing unexpired segments from there on sends no
    /// snapshot: the receiver would drop its segments, which may be the last copy. Default `u64::MAX`.
    pub presumed_log_start: Arc<AtomicU64>,
    /// The end of the entries in the broker's persisted state, which were committed and durable. Default 0.
    pub applied_end: u64,
    /// Whether the log's threads run with higher priority than others, where that is allowed. Default true.
    pub has_high_priority: bool,
    /// The latest group (format) version that the broker reads; see [`RaftLog::fetch_version_max`](crate::RaftLog::fetch_version_max).
    /// Default 1.
    pub version_max: u32,
    /// The name servers' report until [`RaftLog::set_name_server_report`](crate::RaftLog::set_name_server_report) is called. Default:
    /// unknown.
    pub name_server_report: NameServerReport,
    /// The replica's names, address and directories, for the diagnosis of a log that does not run.
    pub facts: ReplicaFacts,
    /// Where a log that waits for a repair publishes its diagnostics.
    pub wait_diagnostics: WaitDiagnostics,
    /// The budget of the process for bulk reads. Default: one for this log alone.
    pub bulk_budget: Arc<BulkBudget>,
    /// Called on a fatal error.
    pub fatal: FatalHandler,
}

/// Called with a peer's address and the reason when its authentication fails.
pub type OnAuthFailure = Arc<dyn Fn(SocketAddr, &dyn fmt::Display) + Send + Sync>;

/// The shared secret that authenticates members. Members without one accept each other.
#[derive(Clone, Default)]
pub struct GroupSecret {
    /// The passwords that this node signs with and accepts.
    pub passwords: PeerPasswords,
    /// Whether unauthenticated peers are refused.
    pub is_auth_required: bool,
    /// Reports an authentication failure.
    pub on_auth_failure: Option<OnAuthFailure>,
}

impl fmt::Debug for GroupSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupSecret")
            .field("is_auth_required", &self.is_auth_required)
            .finish_non_exhaustive()
    }
}

impl RaftLogConfig {
    /// A configuration with the defaults of `conf/raft-3n`, except for the flush mode.
    pub fn new(
        group: impl Into<String>,
        node: u64,
        address: impl Into<String>,
        directory: PathBuf,
        flush: FlushMode,
        fatal: FatalHandler,
    ) -> Self {
        Self {
            runtime: Runtime::system(),
            network: Network::Tcp,
            group: group.into(),
            secret: GroupSecret::default(),
            node,
            address: address.into(),
            peer_addresses: HashMap::new(),
            directory,
            flush,
            flush_interval: Duration::from_millis(500),
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(300),
            batch_records_max: 1024,
            batch_bytes_max: 1024 * 1024,
            proposal_bytes_max: PROPOSAL_BYTES_DEFAULT,
            queued_proposals_max: 20_000,
            queued_bytes_max: 64 * 1024 * 1024,
            wait_max: Duration::from_secs(60),
            command_header_bytes: None,
            scrub_bytes_per_second: 4 << 20,
            scrub_interval: Duration::from_secs(3600),
            prefix_end: 0,
            is_import: false,
            record_validator: None,
            presumed_log_start: Arc::new(AtomicU64::new(u64::MAX)),
            applied_end: 0,
            has_high_priority: true,
            version_max: 1,
            facts: ReplicaFacts::default(),
            wait_diagnostics: WaitDiagnostics::default(),
            name_server_report: NameServerReport::Unknown,
            bulk_budget: Arc::default(),
            fatal,
        }
    }

    /// More batches in flight mean smaller entries and less throughput; with fewer, the disk idles while the followers
    /// respond.
    pub(crate) fn batches_in_flight(&self) -> usize {
        match self.flush {
            FlushMode::Async => 2,
            FlushMode::Sync => 4,
        }
    }

    /// What the log's metadata file must say.
    pub(crate) fn manifest_spec(&self, segment_bytes: u64) -> ManifestSpec {
        ManifestSpec {
            group: self.group.clone(),
            node: self.node,
            segment_bytes,
            prefix_end: self.prefix_end,
        }
    }

    /// Reports all invalid values at once.
    pub(crate) fn validate(&self, segment_bytes: u64) -> Result<(), LogError> {
        let mut errors = Vec::new();
        let mut check = |is_invalid: bool, text: &str| {
            if is_invalid {
                errors.push(text.to_owned());
            }
        };
        check(self.group.is_empty(), "the group has no name");
        check(self.election_min <= self.heartbeat, "election_min must be longer than heartbeat");
        check(self.election_max <= self.election_min, "election_max must be longer than election_min");
        check(self.heartbeat.is_zero(), "heartbeat must not be zero");
        check(self.batch_records_max == 0, "batch_records_max must not be zero");
        check(self.queued_proposals_max == 0, "queued_proposals_max must not be zero");
        let largest = self.proposal_bytes_max.max(self.batch_bytes_max) + ENTRY_HEADER_BYTES + FILLER_BYTES;
        check(largest as u64 > segment_bytes, "the largest entry does not fit into a segment");
        check(largest as u64 > ENTRY_BYTES_MAX, "the largest entry must not exceed 16 MiB");
        if errors.is_empty() { Ok(()) } else { Err(LogError::Config(errors)) }
    }
}
