//! The start of a replica, step by step.
//!
//! Always true: every step runs under the lock of the store, and none builds on a log that is not repaired and recovered.

use std::sync::Arc;

use config::{Config, Identity, LiveConfig, RaftPeer};
use disk::{Bug, Reserve, Segments, planted};
use net::Network;
use raft_log::{BulkBudget, RaftLog, RecoveredLog, Waiting, is_of_group};
use runtime::Runtime;
use store::{Hooks, MessageStore};
use store_dir::{Origin, OwnedStore, mark};

use super::classic_store::{inherit, keep_classic_tables, warn_of_copied_tables};
use super::start_log::{LogParts, open_segments};
use crate::local::StateFiles;
use crate::raft::appending::appends::Appends;
use crate::raft::applying::apply::Applier;
use crate::raft::applying::state_file::StateFile;
use crate::raft::clock::group_clock::GroupClock;
use crate::raft::identity::naming::Naming;
use crate::raft::leading::leader_state::LeaderState;
use crate::raft::leading::succession::Succession;
use crate::raft::members::change_lock::ChangeLock;
use crate::raft::members::replica_addresses::ReplicaAddresses;
use crate::raft::replica::RaftReplica;
use crate::raft::retention::log_start::LogStart;
use crate::raft::retention::retention_state::RetentionState;
use crate::raft::status::diagnosis::configured_facts;
use crate::raft::status::group_record::GroupRecord;
use crate::raft::version::version_table::VersionTable;
use crate::state::Tables;
use crate::{BrokerLog, LogOwner, OperationError, ReplicaError, StoreOrigin};

/// What a replica is made of.
pub(crate) struct ReplicaParts {
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) identity: Identity,
    pub(crate) directory: Arc<OwnedStore>,
    pub(crate) hooks: Hooks,
    pub(crate) tables: Arc<Tables>,
    pub(crate) addresses: Arc<ReplicaAddresses>,
    pub(crate) version: Arc<VersionTable>,
    pub(crate) log_start: Arc<LogStart>,
    pub(crate) clock: Arc<GroupClock>,
    pub(crate) owner: Arc<dyn LogOwner>,
    pub(crate) runtime: Runtime,
    pub(crate) network: Network,
    pub(crate) reserve: Arc<Reserve>,
    pub(crate) waiting: Waiting,
    pub(crate) bulk_budget: Arc<BulkBudget>,
}

/// A log that runs, and what is derived from it.
struct Started {
    number: u64,
    peers: Vec<RaftPeer>,
    segments: Arc<Segments>,
    log: Arc<RaftLog>,
    store: Arc<MessageStore>,
    applier: Arc<Applier>,
    opened_at: u64,
}

impl RaftReplica {
    /// Opens the log, and the store on it.
    pub(crate) async fn open(parts: ReplicaParts) -> Result<Arc<Self>, OperationError> {
        let (config, directory) = (parts.config.get(), Arc::clone(&parts.directory));
        let (disk, facts) = (directory.disk(), directory.facts());

        let prefix_end = parts.adopt_classic_store(&config)?;
        // The log stamps the messages, so it has the store's clock.
        let (broker, runtime) = (&parts.identity.broker, &parts.hooks.runtime);
        let owner = Arc::clone(&parts.owner);
        let stopped = LogParts {
            on_unproven: Some(Arc::new(move |peer, reason| owner.peer_refused(peer, reason))),
            prefix_end,
            facts: configured_facts(&config, &parts.identity),
            waiting: parts.waiting.clone(),
            bulk_budget: Arc::clone(&parts.bulk_budget),
            ..LogParts::open(&config, broker, disk, facts, runtime, &parts.network)?
        };
        stopped.repair_if_damaged().await?;
        let (recovered, store, applier) = stopped.open_repaired(|| parts.recover(&stopped)).await?;
        parts.owner.store_opened(&store, StoreOrigin::Group { classic_until: prefix_end })?;

        let opened_at = store.applied();
        let log = Arc::new(stopped.start(recovered, &store, &applier, &parts.clock).await?);
        let LogParts { number, peers, segments, .. } = stopped;
        tracing::info!(group = config.raft.group, node = number, address = %parts.identity.address, "replica opened");
        let replica =
            parts.assemble(&config, Started { number, peers, segments, log, store, applier, opened_at });
        if facts.is_import || facts.origin == Origin::Restored {
            replica.begin_with_replacement();
        }

        replica.warn_of_version();
        if let Err(error) = replica.check_place().await {
            replica.close().await?;
            return Err(error);
        }
        Ok(replica)
    }
}

impl ReplicaParts {
    /// Prepares a store that belongs to no group yet. Returns where its classic log ends; 0 for any other store.
    fn adopt_classic_store(&self, config: &Config) -> Result<u64, OperationError> {
        let (disk, facts) = (self.directory.disk(), self.directory.facts());
        // The log records which group it belongs to; the existence of the directory proves nothing.
        if facts.has_raft_directory
            && (planted(Bug::DirectoryMeansGroup)
                || is_of_group(&facts.root.join(mark::RAFT), disk, &open_segments(config, disk, facts)?)?)
        {
            return Ok(0);
        }
        let end = inherit(config, &self.directory, &self.hooks, &self.tables, &*self.owner)?;
        if end == 0 {
            warn_of_copied_tables(config, &**disk);
        }
        Ok(end)
    }

    /// Recovers the log, then the queues, then the tables: each relies on those before it.
    fn recover(
        &self,
        stopped: &LogParts<'_>,
    ) -> Result<(RecoveredLog, Arc<MessageStore>, Arc<Applier>), OperationError> {
        let LogParts { config, disk, segments, .. } = stopped;
        let (tables, owner) = (Arc::clone(&self.tables), Arc::clone(&self.owner));
        let recovered = stopped.recover(&self.log_start)?;
        let store = self.directory.open_store_on(segments, self.hooks.clone())?;
        let mut file = StateFile::new(Arc::clone(disk), config);
        if let Some(end) = recovered.classic_end()
            && !planted(Bug::ClassicTablesUnsaved)
            && file.load()?.is_none()
        {
            // A release that kept the classic tables in memory was killed before it saved them.
            StateFiles::open(Arc::clone(disk), config, Arc::clone(&tables), Arc::clone(&store))?;
            keep_classic_tables(config, disk, &tables, end)?;
        }
        let applier =
            Applier::open(Arc::clone(&store), Arc::clone(segments), tables, file, owner, Some(&recovered));
        let applier = applier.map_err(ReplicaError::of_state)?;
        recovered.check_applied(applier.continues_behind().unwrap_or(0))?;
        Ok((recovered, store, applier))
    }

    fn assemble(self, config: &Config, started: Started) -> Arc<RaftReplica> {
        let Started { number, peers, segments, log, store, applier, opened_at } = started;
        Arc::new(RaftReplica {
            appends: Appends::new(Arc::clone(&log), opened_at, self.runtime.now()),
            applier,
            clock: self.clock,
            naming: Naming::new(config.name_servers()),
            state: Arc::new(LeaderState::new()),
            succession: Succession::new(),
            member_change: ChangeLock::default(),
            retention: RetentionState::new(self.directory.facts().is_rescue),
            record: GroupRecord::new(self.waiting),
            name: config.raft.group.clone(),
            number,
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
