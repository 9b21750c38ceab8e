//! The startup sequence of a replica.
//!
//! Invariant: every step runs under the store's lock, and none builds on the log before it is repaired and recovered.

use std::sync::Arc;

use config::{Config, Identity, LiveConfig, RaftPeer};
use disk::{Bug, DiskReserve, Segments, planted};
use net::Network;
use raft_log::{BulkBudget, RaftLog, RecoveredLog, WaitDiagnostics, belongs_to_group};
use runtime::Runtime;
use store::{MessageStore, StoreHooks};
use store_dir::{StoreProvenance, WritableStoreDir, marker};

use super::classic_store::{
    convert_classic_store, persist_classic_tables, warn_about_ignored_metadata_files,
};
use super::log_starter::{LogStarter, open_segments};
use crate::local::StateFiles;
use crate::raft::RaftReplica;
use crate::raft::appending::append_state::AppendState;
use crate::raft::applying::applier::Applier;
use crate::raft::applying::state_file::StateFile;
use crate::raft::clock::group_clock::GroupClock;
use crate::raft::identity::broker_name_state::BrokerNameState;
use crate::raft::leading::leader_state::LeaderState;
use crate::raft::leading::succession::SuccessionState;
use crate::raft::members::membership_lock::MembershipLock;
use crate::raft::members::replica_addresses::ReplicaAddresses;
use crate::raft::retention::log_start::LogStart;
use crate::raft::retention::retention_state::RetentionState;
use crate::raft::status::diagnosis::diagnostics_from_config;
use crate::raft::status::group_monitor::GroupMonitor;
use crate::raft::version::version_table::VersionTable;
use crate::state::Tables;
use crate::{BrokerLog, LogOwner, OperationError, ReplicaError, StoreKind};

pub(crate) struct ReplicaParts {
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) identity: Identity,
    pub(crate) directory: Arc<WritableStoreDir>,
    pub(crate) hooks: StoreHooks,
    pub(crate) tables: Arc<Tables>,
    pub(crate) addresses: Arc<ReplicaAddresses>,
    pub(crate) version: Arc<VersionTable>,
    pub(crate) log_start: Arc<LogStart>,
    pub(crate) clock: Arc<GroupClock>,
    pub(crate) owner: Arc<dyn LogOwner>,
    pub(crate) runtime: Runtime,
    pub(crate) network: Network,
    pub(crate) reserve: Arc<DiskReserve>,
    pub(crate) wait_diagnostics: WaitDiagnostics,
    pub(crate) bulk_budget: Arc<BulkBudget>,
}

struct StartedLog {
    node_id: u64,
    peers: Vec<RaftPeer>,
    segments: Arc<Segments>,
    log: Arc<RaftLog>,
    store: Arc<MessageStore>,
    applier: Arc<Applier>,
    applied_position_at_startup: u64,
}

impl RaftReplica {
    pub(crate) async fn open(parts: ReplicaParts) -> Result<Arc<Self>, OperationError> {
        let (config, directory) = (parts.config.get(), Arc::clone(&parts.directory));
        let (disk, facts) = (directory.disk(), directory.facts());

        let prefix_end = parts.adopt_classic_store(&config)?;
        // The log assigns the store times, so it uses the store's clock.
        let (broker, runtime) = (&parts.identity.broker, &parts.hooks.runtime);
        let owner = Arc::clone(&parts.owner);
        let starter = LogStarter {
            on_auth_failure: Some(Arc::new(move |peer, reason| owner.on_peer_auth_failure(peer, reason))),
            prefix_end,
            facts: diagnostics_from_config(&config, &parts.identity),
            wait_diagnostics: parts.wait_diagnostics.clone(),
            bulk_budget: Arc::clone(&parts.bulk_budget),
            ..LogStarter::open(&config, broker, disk, facts, runtime, &parts.network)?
        };
        starter.repair_if_corrupt().await?;
        let (recovered, store, applier) = starter.open_with_repair(|| parts.recover(&starter)).await?;
        parts.owner.store_opened(&store, StoreKind::Group { classic_until: prefix_end })?;

        let applied_position_at_startup = store.applied();
        let log = Arc::new(starter.start(recovered, &store, &applier, &parts.clock).await?);
        let LogStarter { node_id, peers, segments, .. } = starter;
        tracing::info!(group = config.raft.group, node = node_id, address = %parts.identity.address, "replica opened");
        let replica = parts.assemble(
            &config,
            StartedLog { node_id, peers, segments, log, store, applier, applied_position_at_startup },
        );
        if facts.is_import || facts.origin == StoreProvenance::Restored {
            replica.take_superseding_identity();
        }

        replica.warn_about_version_rollback();
        if let Err(error) = replica.check_membership().await {
            replica.close().await?;
            return Err(error);
        }
        Ok(replica)
    }
}

impl ReplicaParts {
    /// Prepares a store that belongs to no group yet. Returns the end of a former master's log; 0 for any other store.
    fn adopt_classic_store(&self, config: &Config) -> Result<u64, OperationError> {
        let (disk, facts) = (self.directory.disk(), self.directory.facts());
        // The log records which group it belongs to; the existence of the directory proves nothing.
        if facts.has_raft_directory
            && (planted(Bug::RaftDirectoryImpliesReplica)
                || belongs_to_group(
                    &facts.root.join(marker::RAFT),
                    disk,
                    &open_segments(config, disk, facts)?,
                )?)
        {
            return Ok(0);
        }
        let end = convert_classic_store(config, &self.directory, &self.hooks, &self.tables, &*self.owner)?;
        if end == 0 {
            warn_about_ignored_metadata_files(config, &**disk);
        }
        Ok(end)
    }

    /// Recovers the log, then the queues, then the tables: each relies on those before it.
    fn recover(
        &self,
        starter: &LogStarter<'_>,
    ) -> Result<(RecoveredLog, Arc<MessageStore>, Arc<Applier>), OperationError> {
        let LogStarter { config, disk, segments, .. } = starter;
        let (tables, owner) = (Arc::clone(&self.tables), Arc::clone(&self.owner));
        let recovered = starter.recover(&self.log_start)?;
        let store = self.directory.open_store_on_segments(segments, self.hooks.clone())?;
        let mut file = StateFile::new(Arc::clone(disk), config);
        if let Some(end) = recovered.classic_store_end()
            && !planted(Bug::ClassicMetadataNotPersisted)
            && file.load()?.is_none()
        {
            // A release that kept the classic tables in memory was killed before it saved them.
            StateFiles::open(Arc::clone(disk), config, Arc::clone(&tables), Arc::clone(&store))?;
            persist_classic_tables(config, disk, &tables, end)?;
        }
        let applier =
            Applier::open(Arc::clone(&store), Arc::clone(segments), tables, file, owner, Some(&recovered));
        let applier = applier.map_err(ReplicaError::from_state_error)?;
        recovered.verify_startup_entries(applier.applied_index().unwrap_or(0))?;
        Ok((recovered, store, applier))
    }

    fn assemble(self, config: &Config, started: StartedLog) -> Arc<RaftReplica> {
        let StartedLog { node_id, peers, segments, log, store, applier, applied_position_at_startup } =
            started;
        Arc::new(RaftReplica {
            append_state: AppendState::new(Arc::clone(&log), applied_position_at_startup, self.runtime.now()),
            applier,
            clock: self.clock,
            name_ownership: BrokerNameState::new(config.name_servers()),
            leader_state: Arc::new(LeaderState::new()),
            succession: SuccessionState::new(),
            membership_lock: MembershipLock::default(),
            retention: RetentionState::new(self.directory.facts().is_rescue),
            monitor: GroupMonitor::new(self.wait_diagnostics),
            group_name: config.raft.group.clone(),
            node_id,
            peers,
            config: self.config,
            address: self.identity.address.into(),
            identity: self.identity,
            runtime: self.runtime,
            network: self.network,
            owner: self.owner,
            directory: self.directory,
            log,
            segments,
            store,
            reserve: self.reserve,
            addresses: self.addresses,
            version: self.version,
            log_start: self.log_start,
        })
    }
}
