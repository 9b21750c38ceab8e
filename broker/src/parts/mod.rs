//! All components ("parts") of one broker, created once in the order of their dependencies.
//!
//! A request handler gets only the parts that it needs. Only code that concerns the broker as a whole has access to all of them:
//! start and stop, administration, metrics, and the tests in this process.

mod auth;
mod base;
mod callbacks;
mod clients;
mod consume;
mod environment;
mod log_opening;
mod metadata;
pub(crate) mod migrations;
mod pools;
mod produce;
mod retention;
mod scheduled;
pub(crate) mod start_params;
mod tables;
mod transaction;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use protocol::body::HARuntimeInfo;
use raft_log::{BulkBudget, RaftLog};
use runtime::Runtime;
use store::MessageStore;
use store_dir::StoreId;

use self::auth::AuthParts;
use self::base::BaseParts;
use self::clients::ClientParts;
use self::consume::ConsumeParts;
use self::environment::Environment;
use self::log_opening::{LogParts, open_log};
pub use self::metadata::MetadataParts;
use self::pools::ThreadPools;
use self::produce::ProduceParts;
use self::retention::RetentionParts;
pub use self::scheduled::ScheduledParts;
use self::start_params::{StartParams, TestOverrides, save_store_identity};
pub use self::transaction::TransactionParts;
use crate::config::{Config, Identity, LiveConfig};
use crate::error::BrokerError;
use crate::feature::Features;
use crate::log::raft::{IntegrityStatus, RaftReplica};
use crate::log::{BrokerLog, LogPorts};
use crate::request::health::BrokerHealth;
use crate::stats::{RefusalRecorder, Stats};

/// The parts of one broker.
#[derive(Debug)]
pub struct BrokerParts {
    /// The current configuration.
    pub config: Arc<LiveConfig>,
    /// The configuration at startup, without later changes by administrators or the Raft group.
    pub(crate) startup_config: Arc<Config>,
    /// The values that an administrator has set, and that take effect at the next startup, by key.
    pub(crate) pending_settings: Mutex<BTreeMap<String, String>>,
    pub(crate) config_file: Option<PathBuf>,
    /// Names and addresses.
    pub identity: Identity,
    /// The id of a master's store; `None` for a slave and a Raft replica.
    pub(crate) store_id: Option<StoreId>,
    /// Time, threads and random numbers. On a replica, the wall clock is the one that its Raft group shares.
    pub(crate) runtime: Runtime,
    /// Reads messages.
    pub store: Arc<MessageStore>,
    /// Appends messages and changes.
    pub(crate) log: Arc<dyn BrokerLog>,
    pub(crate) features: Features,
    /// Statistics.
    pub stats: Arc<Stats>,
    pub(crate) refusals: Arc<RefusalRecorder>,
    pub(crate) metrics_address: OnceLock<SocketAddr>,
    pub(crate) health: Arc<BrokerHealth>,
    pub(crate) started_ms: i64,

    /// The network, the disk, and clocks that a test does not advance.
    pub(crate) env: Environment,
    /// Transactional messages.
    pub transaction: TransactionParts,
    pub(crate) clients: ClientParts,
    pub(crate) auth: AuthParts,
    pub(crate) consume: ConsumeParts,
    /// Messages with a delay level or a delivery time.
    pub scheduled: ScheduledParts,
    /// What keeps segments from being deleted, and tiered storage.
    pub(crate) retention: RetentionParts,
    pub(crate) pools: ThreadPools,
    /// Topics, consumer groups, offsets and shared settings.
    pub metadata: MetadataParts,
    pub(crate) produce: ProduceParts,
}

impl BrokerParts {
    /// Opens files and creates the parts. Must run on the runtime that serves connections.
    ///
    /// The simulator's history for a seed depends on the order in which the parts are created, even for those that only create a
    /// hash map: each map takes the thread's next hash key, which decides its iteration order.
    pub(crate) async fn open(
        start: StartParams,
        identity: Identity,
        ports: LogPorts,
        bulk_budget: Arc<BulkBudget>,
        overrides: TestOverrides,
    ) -> Result<Arc<Self>, BrokerError> {
        let base = BaseParts::open(start, identity, overrides)?;
        let opened = open_log(&base, ports, &bulk_budget).await?;
        // A promoted slave knows its light queues (LMQ) only in part, and completes them from tiered storage.
        base.tiered.restore_promoted_light_queues(&opened.store).await?;
        Ok(Arc::new(Self::assemble(base, opened, bulk_budget)))
    }

    fn assemble(base: BaseParts, opened: LogParts, bulk_budget: Arc<BulkBudget>) -> Self {
        let LogParts { log, store, callbacks, refusals, retention } = opened;
        let stats = Arc::new(Stats::new(&base.identity.cluster));
        let auth = AuthParts::new(&base, &log);
        callbacks.guard.get_or_init(|| auth.guard.as_ref().map(Arc::downgrade).unwrap_or_default());
        let connected = clients::connected_clients(&base, &stats);
        let writer = produce::message_writer(&base, &log, &store);
        let transaction = TransactionParts::new(&base, &writer, &connected, &auth);
        let metadata = MetadataParts::new(&base, &log, &store);
        Self {
            store_id: save_store_identity(
                &base.directory,
                &base.config.get(),
                &base.identity,
                &base.env.machine_runtime,
            ),
            startup_config: base.config.get(),
            pending_settings: Mutex::default(),
            produce: ProduceParts::new(&base, writer),
            consume: ConsumeParts::new(&base, &log, bulk_budget),
            metrics_address: OnceLock::new(),
            health: Arc::default(),
            started_ms: base.runtime.unix_ms(),
            clients: ClientParts::new(&base, connected),
            scheduled: ScheduledParts::new(&base),
            config: base.config,
            config_file: base.config_file,
            identity: base.identity,
            runtime: base.runtime,
            features: base.features,
            env: base.env,
            pools: base.pools,
            store,
            log,
            stats,
            refusals,
            transaction,
            auth,
            retention,
            metadata,
        }
    }

    /// The address of the metrics page, if it is served.
    pub fn metrics_address(&self) -> Option<SocketAddr> {
        self.metrics_address.get().copied()
    }

    /// What is in the object store; `None` unless tiered storage is configured, or was used.
    pub fn tiered_status(&self) -> Option<diagnostics::TieredFacts> {
        self.retention.tiered.status(&self.store)
    }

    /// The number of pulls that wait for a message.
    pub fn held_pulls(&self) -> usize {
        self.consume.long_polling.len()
    }

    /// The slaves that follow this broker, or the master that it follows.
    pub fn ha_status(&self) -> HARuntimeInfo {
        self.log.ha_status()
    }

    /// How often this slave refused to follow a master whose log differs from its own.
    pub fn masters_refused(&self) -> u64 {
        self.log.slave().map_or(0, crate::log::SlaveRole::masters_refused)
    }

    /// How often this replica has given up its leadership because it was unhealthy, by reason.
    pub fn health_transfers_by_reason(&self) -> Vec<(&'static str, u64)> {
        self.log.replica().into_iter().flat_map(RaftReplica::health_transfers_by_reason).collect()
    }

    /// How often this replica has started a leadership transfer to a preferred leader.
    pub fn preferred_transfers(&self) -> u64 {
        self.log.replica().map_or(0, RaftReplica::preferred_transfers)
    }

    /// Whether this replica's state has diverged from its Raft group's.
    pub fn integrity(&self) -> Option<IntegrityStatus> {
        self.log.replica().map(RaftReplica::integrity)
    }

    /// Whether this broker serves the requests that only a leader or a master may serve.
    pub fn has_lease(&self) -> bool {
        self.log.has_lease()
    }

    /// The follower whose full disk makes this leader refuse sends.
    pub fn full_follower(&self) -> Option<u64> {
        self.log.replica()?.follower_without_space(store::DiskAdmissionClass::Send)
    }

    /// The replicated log of a member of a Raft group.
    pub fn raft_log(&self) -> Option<Arc<RaftLog>> {
        self.log.replica().map(RaftReplica::raft_log)
    }
}
