//! Starts a replica's log, after repairing any corruption from its peers.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use config::{Config, FlushDiskType, RaftPeer, parse_node_id};
use disk::{Disk, Segments};
use net::{Listener, Network};
use raft_log::{
    BulkBudget, FatalHandler, FlushMode, GroupSecret, OnAuthFailure, RaftLog, RaftLogConfig, RecoveredLog,
    RepairStats, WaitDiagnostics, repair_while_serving,
};
use raft_rules::ReplicaFacts;
use runtime::Runtime;
use store::{MessageStore, PADDING_RECORD, StoredRecord};
use store_dir::{StoreFacts, marker};

use crate::raft::appending::size_limits::proposal_bytes_max;
use crate::raft::appending::stamper::QueueStamper;
use crate::raft::applying::applier::{Applier, ApplierSink};
use crate::raft::applying::state_file::StateFile;
use crate::raft::clock::group_clock::GroupClock;
use crate::raft::identity::broker_name_state::initial_report;
use crate::raft::replica_config::{configured_members, log_name};
use crate::raft::retention::log_start::LogStart;
use crate::raft::version::version_table::version_max;
use crate::state::VERSION_BYTES;
use crate::{OperationError, ReplicaError};

/// How often opening is retried after a repair that fetched nothing, as for a former master's record that no member has.
const REOPEN_ATTEMPTS_MAX: u32 = 64;

/// Opens a replica's segments. Missing or short files are padded, so that the repair finds them corrupt.
pub(in crate::raft) fn open_segments(
    config: &Config,
    disk: &Arc<dyn Disk>,
    facts: &StoreFacts,
) -> Result<Arc<Segments>, OperationError> {
    let (log, bytes) = (config.commit_log_dir(), config.store.commit_log_segment.0);
    if matches!(&facts.raft_log_info, Ok(Some(raft_log_info)) if raft_log_info.has_voted) {
        for start in Segments::fill_gaps(&**disk, &log, bytes)? {
            tracing::error!(start, "a segment of the commit log is missing or truncated");
        }
    }
    Ok(Arc::new(Segments::open(Arc::clone(disk), log, bytes)?))
}

/// Whether these bytes are an intact pre-Raft message at this position, or an imported store's padding record.
pub(in crate::raft) fn is_intact_record(bytes: &[u8], position: u64) -> bool {
    let is_intact = |record: StoredRecord<'_>| {
        record.bytes.len() == bytes.len()
            && record.physical_offset == position
            && record.is_intact()
            && !has_lost_page(record.properties, position + bytes.len() as u64)
    };
    bytes == PADDING_RECORD || StoredRecord::parse(bytes).is_some_and(is_intact)
}

/// Whether a page that starts in these properties, which end at `end`, is all 0xFF, which stands in for unreadable bytes. No
/// checksum covers the properties.
fn has_lost_page(properties: &[u8], end: u64) -> bool {
    const PAGE_BYTES: usize = 4096;
    let start = end - properties.len() as u64;
    let before = (start.next_multiple_of(PAGE_BYTES as u64) - start) as usize;
    let mut pages = properties.get(before..).unwrap_or_default().chunks(PAGE_BYTES);
    pages.any(|page| page.iter().all(|byte| *byte == 0xff))
}

/// The secret for peer authentication. A replica proves the password even before authentication is on, so that a
/// rolling restart can enable it.
fn group_secret(config: &Config, on_auth_failure: Option<OnAuthFailure>) -> GroupSecret {
    GroupSecret {
        passwords: config.auth.peer_passwords(),
        is_auth_required: config.peers_need_password(),
        on_auth_failure,
    }
}

pub(in crate::raft) struct LogStarter<'a> {
    pub(in crate::raft) config: &'a Config,
    pub(in crate::raft) disk: Arc<dyn Disk>,
    pub(in crate::raft) segments: Arc<Segments>,
    pub(in crate::raft) peers: Vec<RaftPeer>,
    pub(in crate::raft) me: RaftPeer,
    pub(in crate::raft) broker: &'a str,
    pub(in crate::raft) node_id: u64,
    /// The end of the pre-Raft messages in a converted master's store; otherwise 0.
    pub(in crate::raft) prefix_end: u64,
    pub(in crate::raft) is_import: bool,
    pub(in crate::raft) runtime: &'a Runtime,
    pub(in crate::raft) network: &'a Network,
    /// What this replica reports about itself to peers and operators, and where it publishes why it waits.
    pub(in crate::raft) facts: ReplicaFacts,
    pub(in crate::raft) wait_diagnostics: WaitDiagnostics,
    /// Throttles catch-up reads.
    pub(in crate::raft) bulk_budget: Arc<BulkBudget>,
    pub(in crate::raft) on_auth_failure: Option<OnAuthFailure>,
}

impl<'a> LogStarter<'a> {
    /// Opens the segments, on the real disk or on a copy-on-write overlay. `facts` is the store's state when it was locked.
    pub(in crate::raft) fn open(
        config: &'a Config,
        broker: &'a str,
        disk: &Arc<dyn Disk>,
        facts: &StoreFacts,
        runtime: &'a Runtime,
        network: &'a Network,
    ) -> Result<Self, OperationError> {
        let (peers, me, node_id) = configured_members(&config.raft)?;
        let (segments, disk) = (open_segments(config, disk, facts)?, Arc::clone(disk));
        let is_import = facts.is_import;
        let (facts, waiting) = Default::default();
        Ok(Self {
            config,
            disk,
            segments,
            peers,
            me,
            broker,
            node_id,
            prefix_end: 0,
            is_import,
            runtime,
            network,
            facts,
            wait_diagnostics: waiting,
            bulk_budget: Arc::default(),
            on_auth_failure: None,
        })
    }

    /// Repairs a corrupt log before the store opens: the store would take a hole for the end, and truncate its queues.
    /// Returns `None` if the log is intact.
    pub(in crate::raft) async fn repair_if_corrupt(&self) -> Result<Option<RepairStats>, OperationError> {
        let config = self.repair_config();
        let find_corruption = || raft_log::find_corruption(&config, &self.disk, &self.segments);
        let mut found = find_corruption()?;
        if found.is_some_and(|(position, _)| self.accept_missing_first_segments(&config, position)) {
            found = find_corruption()?;
        }
        let Some((position, durable)) = found else { return Ok(None) };
        // A full disk may have prevented the snapshot that would let the log start here. Prepend blank segments for the
        // repair to fill.
        while (position + 1..self.segments.end()).contains(&self.segments.start()) {
            let blank = self.segments.stage(self.segments.start() - self.segments.segment_bytes());
            blank
                .and_then(|blank| self.segments.prepend(&blank))
                .map_err(|error| OperationError::Disk(Arc::new(error)))?;
        }
        tracing::warn!(
            position,
            durable,
            "the log has a corrupt entry that may have been acknowledged; fetching it from the peers"
        );
        let address = |peer: &RaftPeer| Some((parse_node_id(&peer.id)?, peer.address.clone()));
        let others = self.peers.iter().filter(|peer| peer.id != self.me.id);
        let others: Vec<(u64, String)> = others.filter_map(address).collect();
        let (disk, segments) = (Arc::clone(&self.disk), Arc::clone(&self.segments));
        let repaired = repair_while_serving(&config, disk, segments, &others, Some(self.listen()?)).await?;
        disk::record_coverage(disk::RareBranch::OfflineRepair);
        tracing::warn!(entries = repaired.entries, bytes = repaired.bytes, "the log is repaired");
        Ok(Some(repaired))
    }

    /// The log's configuration, with the applied position from the saved metadata.
    pub(in crate::raft) fn repair_config(&self) -> RaftLogConfig {
        let loaded = StateFile::new(Arc::clone(&self.disk), self.config).load().ok().flatten();
        let applied_end = loaded.and_then(|loaded| loaded.last().index.map(|_| loaded.last().position));
        RaftLogConfig { applied_end: applied_end.unwrap_or(0), ..self.log_config() }
    }

    /// Moves the log's start to its first segment, if the one with `position` was removed without the log's knowledge:
    /// by hand, or by the first release. The replica then fetches the missing segments from its group.
    pub(in crate::raft) fn accept_missing_first_segments(
        &self,
        config: &RaftLogConfig,
        position: u64,
    ) -> bool {
        let start = self.segments.start();
        if position >= start {
            return false;
        }
        tracing::error!(from = position, to = start, "the first segments of the log are gone from this disk");
        let expired = raft_log::expire_stopped_log(config, &self.disk, &self.segments, start);
        expired.inspect_err(|error| tracing::error!(%error, "failed to move the start of the log")).is_ok()
    }

    /// Runs `open`, which may read old messages. If it fails on unreadable or corrupt bytes, repairs them and retries.
    pub(in crate::raft) async fn open_with_repair<T>(
        &self,
        open: impl Fn() -> Result<T, OperationError>,
    ) -> Result<T, OperationError> {
        let mut attempts = 0;
        loop {
            let opened = open();
            if opened.is_ok() || attempts == REOPEN_ATTEMPTS_MAX {
                return opened;
            }
            let Some(repaired) = self.repair_if_corrupt().await? else { return opened };
            attempts += u32::from(repaired.bytes == 0);
        }
    }

    /// Finds the end of the log, and completes what a crash interrupted.
    pub(in crate::raft) fn recover(&self, log_start: &LogStart) -> Result<RecoveredLog, OperationError> {
        let config = RaftLogConfig {
            presumed_log_start: Arc::clone(&log_start.presumed),
            name_server_report: initial_report(&self.config.name_servers()),
            ..self.log_config()
        };
        let recovered = RecoveredLog::open(config, Arc::clone(&self.disk), Arc::clone(&self.segments));
        Ok(recovered?)
    }

    pub(in crate::raft) async fn start(
        &self,
        recovered: RecoveredLog,
        store: &Arc<MessageStore>,
        applier: &Arc<Applier>,
        clock: &Arc<GroupClock>,
    ) -> Result<RaftLog, OperationError> {
        let stamper = Box::new(QueueStamper::new(store, Arc::clone(clock)));
        let sink = Box::new(ApplierSink::new(Arc::clone(applier)));
        let log = RaftLog::start_recovered(recovered, self.listen()?, stamper, sink).await;
        Ok(log?)
    }

    pub(in crate::raft) fn log_config(&self) -> RaftLogConfig {
        let keys = &self.config.raft;
        let fatal =
            FatalHandler::new(|error| daemon::fatal(format_args!("the replicated log failed: {error}")));
        let flush = match self.config.store.flush_disk_type {
            FlushDiskType::SyncFlush => FlushMode::Sync,
            FlushDiskType::AsyncFlush => FlushMode::Async,
        };
        let address = |peer: &RaftPeer| Some((parse_node_id(&peer.id)?, peer.address.clone()));
        let (name, directory) = (log_name(keys, self.broker), self.config.root_dir().join(marker::RAFT));
        RaftLogConfig {
            runtime: self.runtime.clone(),
            network: self.network.clone(),
            peer_addresses: self.peers.iter().filter_map(address).collect(),
            secret: group_secret(self.config, self.on_auth_failure.clone()),
            prefix_end: self.prefix_end,
            is_import: self.is_import,
            facts: self.facts.clone(),
            wait_diagnostics: self.wait_diagnostics.clone(),
            bulk_budget: Arc::clone(&self.bulk_budget),
            record_validator: Some(is_intact_record),
            proposal_bytes_max: proposal_bytes_max(self.segments.segment_bytes()),
            wait_max: disk::SEND_WAIT_MAX,
            command_header_bytes: Some(VERSION_BYTES),
            version_max: version_max(keys).0,
            flush_interval: self.config.store.flush_interval.duration(),
            scrub_bytes_per_second: keys.scrub_bytes_per_second
                / self.config.brokers_in_process.max(1) as u64,
            heartbeat: keys.heartbeat.duration(),
            election_min: keys.election_min.duration(),
            election_max: keys.election_max.duration(),
            ..RaftLogConfig::new(name, self.node_id, &self.me.address, directory, flush, fatal)
        }
    }

    /// Binds the Raft port. The configured address is how others reach this replica; it listens on the broker's bind address.
    fn listen(&self) -> Result<Listener, OperationError> {
        let bind = self.config.broker.bind_address.trim();
        let ip: IpAddr = bind.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let port = self.me.address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let port: u16 = port.ok_or_else(|| ReplicaError::NoPort { address: self.me.address.clone() })?;
        let address = SocketAddr::new(ip, port);
        let allowed_hosts = self.config.protection().allowed_hosts(self.network);
        let bound = self.network.bind(address).map(|listener| listener.with_allowed_hosts(allowed_hosts));
        bound.map_err(Arc::new).map_err(|source| match source.kind() {
            ErrorKind::AddrInUse => {
                ReplicaError::PortInUse { address, id: self.me.id.clone(), source }.into()
            }
            _ => OperationError::Bind { address, source },
        })
    }
}
