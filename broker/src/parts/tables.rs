//! The replicated state ("tables") that the log loads when it opens, and the features that own some of it.

use std::sync::Arc;

use runtime::Runtime;
use store_dir::WritableStoreDir;

use super::migrations::drop_outdated_mappings;
use crate::clients::locks::OrderLocks;
use crate::config::{Config, Identity};
use crate::consume::lite::LiteFeature;
use crate::consume::pop::PopFeature;
use crate::consume::pull::LongPolling;
use crate::error::BrokerError;
use crate::feature::Features;
use crate::feature::clock_advance::ClockAdvance;
use crate::log::raft::{LogStart, ReplicaAddresses, VersionTable};
use crate::metadata::consumer_group::GroupTable;
use crate::metadata::consumer_offset::{OFFSETS_MAX, OffsetTable};
use crate::metadata::shared_config::SharedConfig;
use crate::metadata::topic::{MappingFile, TopicTable};
use crate::scheduled::delay::DelayFeature;
use crate::scheduled::timer::TimerFeature;
use crate::state::Table;
use crate::transaction::TransactionTable;

const LOCKS_MAX: usize = 1_000_000;

/// A broker's state in memory, apart from its users.
pub(super) struct TableParts {
    pub(super) mapping_file: Arc<MappingFile>,
    pub(super) topics: Arc<TopicTable>,
    pub(super) groups: Arc<GroupTable>,
    pub(super) offsets: Arc<OffsetTable>,
    pub(super) delay: Arc<DelayFeature>,
    /// The position before which the Raft group has deleted its log.
    pub(super) log_start: Arc<LogStart>,
    /// The replicas' client addresses.
    pub(super) addresses: Arc<ReplicaAddresses>,
    /// The format version that the Raft group uses.
    pub(super) version: Arc<VersionTable>,
    pub(super) locks: Arc<OrderLocks>,
    pub(super) transactions: Arc<TransactionTable>,
    pub(super) long_polling: Arc<LongPolling>,
    pub(super) timer: Arc<TimerFeature>,
    pub(super) shared_config: Arc<SharedConfig>,
    pub(super) pop: Arc<PopFeature>,
    /// The consumers of lite topics: light queues (RocketMQ's LMQ) below a parent topic.
    pub(super) lite: Arc<LiteFeature>,
}

impl TableParts {
    /// Reads the mappings of static topics. Everything else starts empty.
    pub(super) fn open(
        directory: &Arc<WritableStoreDir>,
        config: &Config,
        identity: &Identity,
        runtime: &Runtime,
        clock_advance: &ClockAdvance,
        memory_bytes: u64,
    ) -> Result<Self, BrokerError> {
        let settings = &config.broker;
        let mapping_file = Arc::new(MappingFile::new(directory, config, Arc::clone(&identity.broker)));
        let mappings =
            mapping_file.read(|mappings, topics| drop_outdated_mappings(directory, mappings, topics))?;
        let topics = Arc::new(TopicTable::with_mappings(settings.topics_max, mappings));
        let groups = Arc::new(GroupTable::new(settings.groups_max));
        let offsets = Arc::new(OffsetTable::new(OFFSETS_MAX));
        let delay = Arc::new(DelayFeature::new(config.delay_levels().max()));
        let log_start = Arc::new(LogStart::default());
        Ok(Self {
            addresses: Arc::new(ReplicaAddresses::new(Arc::clone(&log_start))),
            version: Arc::new(VersionTable::default()),
            locks: Arc::new(OrderLocks::new(LOCKS_MAX)),
            transactions: Arc::new(TransactionTable::new(runtime.clone(), clock_advance.clone())),
            long_polling: Arc::new(LongPolling::new(settings.held_pulls_max)),
            timer: Arc::new(TimerFeature::default()),
            shared_config: Arc::new(SharedConfig::default()),
            pop: Arc::new(PopFeature::new(&offsets, settings.held_pulls_max, memory_bytes, runtime)),
            lite: Arc::new(LiteFeature::new(&groups, runtime)),
            mapping_file,
            topics,
            groups,
            offsets,
            delay,
            log_start,
        })
    }

    /// All tables that the log persists, with those of the features last.
    pub(super) fn log_tables(&self, features: &Features) -> Vec<Arc<dyn Table>> {
        let mut tables: Vec<Arc<dyn Table>> = vec![
            Arc::clone(&self.topics) as _,
            Arc::clone(&self.groups) as _,
            Arc::clone(&self.offsets) as _,
            Arc::clone(&self.addresses) as _,
            Arc::clone(&self.version) as _,
            Arc::clone(&self.log_start) as _,
            Arc::clone(&self.locks) as _,
            Arc::clone(&self.shared_config) as _,
        ];
        tables.extend(features.iter().flat_map(|feature| feature.tables()));
        tables
    }
}
