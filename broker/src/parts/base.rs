//! The first stage of startup: locks the store, and creates the components that do not need the log.

use std::path::PathBuf;
use std::sync::Arc;

use runtime::Runtime;
use store_dir::WritableStoreDir;

use super::auth::AuthSources;
use super::environment::Environment;
use super::pools::ThreadPools;
use super::start_params::{StartParams, TestOverrides, lock_store};
use super::tables::TableParts;
use crate::config::{BrokerRole, DelayLevels, Identity, LiveConfig};
use crate::error::BrokerError;
use crate::feature::Features;
use crate::log::raft::GroupClock;
use crate::metadata::topic::RegistrationBarrier;
use crate::produce::SendRetryFeature;
use crate::retention::tiered::TieredFeature;
use crate::transaction::TransactionFeature;

/// The parts that exist before the log is open. Fields are in reverse order of creation, so that a failed start unlocks
/// the store last.
pub(super) struct BaseParts {
    /// POP, timers, transactions and the like, as hooks for the log and the store.
    pub(super) features: Features,
    pub(super) tiered: Arc<TieredFeature>,
    pub(super) retry_dedup: Arc<SendRetryFeature>,
    pub(super) config: Arc<LiveConfig>,
    pub(super) delay_levels: DelayLevels,
    pub(super) pools: ThreadPools,
    /// Triggers and awaits registrations at the name servers.
    pub(super) registration: Arc<RegistrationBarrier>,
    pub(super) auth: AuthSources,
    pub(super) tables: TableParts,
    pub(super) runtime: Runtime,
    pub(super) env: Environment,
    /// The machine's wall clock, unless that differs from the Raft group's median time.
    pub(super) clock: Arc<GroupClock>,
    pub(super) directory: Arc<WritableStoreDir>,
    pub(super) config_file: Option<PathBuf>,
    pub(super) identity: Identity,
}

impl BaseParts {
    pub(super) fn open(
        start: StartParams,
        identity: Identity,
        overrides: TestOverrides,
    ) -> Result<Self, BrokerError> {
        let StartParams { config, config_file, disk, runtime: machine_runtime, network, memory_bytes } =
            start;
        let TestOverrides { clock_advance, bucket } = overrides;
        let directory = lock_store(&disk, &config, &identity)?;
        let disk = Arc::clone(directory.disk());
        let clock = Arc::new(GroupClock::new(Arc::clone(machine_runtime.clock())));
        let queue_lock_runtime = machine_runtime.with_derived_clock(Arc::clone(&clock) as _);
        let runtime = clock_advance.wrap_runtime(&queue_lock_runtime);

        let tables =
            TableParts::open(&directory, &config, &identity, &runtime, &clock_advance, memory_bytes)?;
        let auth = AuthSources::open(&config, config_file.as_deref(), &disk, &runtime)?;
        let registration = Arc::new(RegistrationBarrier::new(&config.name_servers()));
        let pools = ThreadPools::start(&runtime, &config)?;

        let is_slave = config.store.broker_role == BrokerRole::Slave;
        let delay_levels = config.delay_levels();
        let config = Arc::new(LiveConfig::new(config));
        let retry_dedup = Arc::new(SendRetryFeature {
            retries: Arc::default(),
            is_test_broker: clock_advance.is_test_clock(),
            config: Arc::clone(&config),
            runtime: runtime.clone(),
        });
        let tiered = Arc::new(TieredFeature::open(&config, &identity, bucket, &directory, &runtime)?);
        Ok(Self {
            features: features(&tables, &retry_dedup, &tiered, &auth, is_slave),
            env: Environment { machine_runtime, queue_lock_runtime, clock_advance, network, disk },
            tiered,
            retry_dedup,
            config,
            delay_levels,
            pools,
            registration,
            auth,
            tables,
            runtime,
            clock,
            directory,
            config_file,
            identity,
        })
    }
}

/// All features, in the order in which the broker calls them.
fn features(
    tables: &TableParts,
    retry_dedup: &Arc<SendRetryFeature>,
    tiered: &Arc<TieredFeature>,
    auth: &AuthSources,
    is_slave: bool,
) -> Features {
    Arc::new([
        Arc::clone(&tables.long_polling) as _,
        Arc::clone(retry_dedup) as _,
        Arc::clone(&tables.pop) as _,
        Arc::clone(&tables.lite) as _,
        Arc::clone(&tables.delay) as _,
        Arc::clone(&tables.timer) as _,
        Arc::clone(tiered) as _,
        Arc::new(TransactionFeature {
            table: Arc::clone(&tables.transactions),
            offsets: Arc::clone(&tables.offsets),
            is_slave,
        }),
        Arc::new(auth.feature()),
    ])
}
