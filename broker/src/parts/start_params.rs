//! A broker's start parameters, and the locking of its store.

use std::path::PathBuf;
use std::sync::Arc;

use bucket::Bucket;
use disk::{Disk, RealDisk};
use net::Network;
use runtime::Runtime;
use store_dir::{LockedStoreDir, OpenPurpose, StoreId, StoreLifeStage, WritableStoreDir};

use crate::config::{Config, Identity};
use crate::error::BrokerError;
use crate::feature::clock_advance::ClockAdvance;
use crate::log::{self, OperationError};
use crate::store_config::store_config;

/// What a broker is started with.
#[derive(Debug, Clone)]
pub struct StartParams {
    /// The configuration.
    pub config: Config,
    /// The configuration file, if there is one.
    pub config_file: Option<PathBuf>,
    /// The files of the store.
    pub disk: Arc<dyn Disk>,
    /// The source of time, threads and random numbers.
    pub runtime: Runtime,
    /// Makes connections.
    pub network: Network,
    /// The memory of the machine or container. Brokers that start together divide it.
    pub memory_bytes: u64,
}

impl StartParams {
    /// Parameters with this machine's real disk, network and clock.
    pub fn new(config: Config) -> Self {
        Self {
            config,
            config_file: None,
            disk: Arc::new(RealDisk),
            runtime: Runtime::system(),
            network: Network::default(),
            memory_bytes: runtime::memory::limit(),
        }
    }

    /// Fills in a missing `brokerName` with the one saved in the store. The default is the host name, which changes when a
    /// container is recreated.
    pub(crate) fn with_saved_broker_name(mut self) -> Result<Self, BrokerError> {
        if self.config.broker.broker_name.is_empty() {
            let remembered = store_dir::saved_broker_name(&*self.disk, &self.config.root_dir());
            let remembered =
                remembered.map_err(|error| OperationError::from(store_dir::StoreRefusal::from(error)))?;
            self.config.broker.broker_name = remembered.unwrap_or_default();
        }
        Ok(self)
    }
}

/// What tests and simulations replace in a broker. The default replaces nothing.
#[derive(Default)]
pub(crate) struct TestOverrides {
    /// Advances the clock for store times, delays and timers.
    pub(crate) clock_advance: ClockAdvance,
    /// Replaces the bucket that the configuration names.
    pub(crate) bucket: Option<Arc<dyn Bucket>>,
}

/// Locks the store, and refuses one that this broker must not serve. No part opens a file before that.
pub(crate) fn lock_store(
    disk: &Arc<dyn Disk>,
    config: &Config,
    identity: &Identity,
) -> Result<Arc<WritableStoreDir>, BrokerError> {
    let mode = log::mode(config, identity)?;
    let directory = LockedStoreDir::lock(disk, store_config(config)).map_err(OperationError::from)?;
    // Trireme has neither imported nor run on this store, so it may be RocketMQ's, with data that it cannot read.
    if directory.facts().usage <= StoreLifeStage::Foreign {
        import::refuse_light_queues(&**disk, config)?;
        import::refuse_tiered_data(&**disk, config)?;
    }
    Ok(Arc::new(directory.own(OpenPurpose::Serve(&mode)).map_err(OperationError::from)?))
}

/// Saves the broker name in the store, and returns the store's id if it is a master's. The log must be open: a startup that
/// fails to open it must not rename the store.
pub(crate) fn save_store_identity(
    directory: &WritableStoreDir,
    config: &Config,
    identity: &Identity,
    runtime: &Runtime,
) -> Option<StoreId> {
    directory.save_broker_name(&identity.broker);
    if config.is_slave() {
        directory.clear_store_id();
    }
    let is_master = !config.raft.enabled && !config.is_slave();
    is_master.then(|| directory.load_or_create_id(|| runtime.random()))
}
