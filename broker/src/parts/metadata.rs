//! Creates the broker's metadata tables and their writers.

use std::sync::Arc;

use store::MessageStore;

use super::base::BaseParts;
use super::tables::TableParts;
use crate::log::{BrokerLog, PendingCreations};
use crate::metadata::consumer_group::{GroupTable, GroupWriter};
use crate::metadata::consumer_offset::OffsetTable;
use crate::metadata::shared_config::SharedConfig;
use crate::metadata::topic::{RegistrationBarrier, TopicTable, TopicWriter};

/// Topics, consumer groups, offsets and shared settings.
#[derive(Debug)]
pub struct MetadataParts {
    /// Topics.
    pub topics: Arc<TopicTable>,
    /// Consumer groups.
    pub groups: Arc<GroupTable>,
    /// Consumer offsets.
    pub offsets: Arc<OffsetTable>,
    pub(crate) registration: Arc<RegistrationBarrier>,
    pub(crate) topic_writer: Arc<TopicWriter>,
    pub(crate) group_writer: Arc<GroupWriter>,
    /// The settings that the replicas of a Raft group share.
    pub(crate) shared_config: Arc<SharedConfig>,
}

impl MetadataParts {
    /// Also writes RocketMQ's file of static topic mappings, from the topics that the log has loaded.
    pub(super) fn new(base: &BaseParts, log: &Arc<dyn BrokerLog>, store: &Arc<MessageStore>) -> Self {
        let TableParts { mapping_file, topics, groups, offsets, shared_config, .. } = &base.tables;
        mapping_file.write(topics);
        let topic_writer = TopicWriter {
            mapping_file: Arc::clone(mapping_file),
            creations: PendingCreations::default(),
            table: Arc::clone(topics),
            offsets: Arc::clone(offsets),
            log: Arc::clone(log),
            store: Arc::clone(store),
            registration: Arc::clone(&base.registration),
            config: Arc::clone(&base.config),
            runtime: base.runtime.clone(),
        };
        let group_writer = GroupWriter {
            creations: PendingCreations::default(),
            table: Arc::clone(groups),
            log: Arc::clone(log),
            config: Arc::clone(&base.config),
            runtime: base.runtime.clone(),
        };
        Self {
            topics: Arc::clone(topics),
            groups: Arc::clone(groups),
            offsets: Arc::clone(offsets),
            registration: Arc::clone(&base.registration),
            topic_writer: Arc::new(topic_writer),
            group_writer: Arc::new(group_writer),
            shared_config: Arc::clone(shared_config),
        }
    }
}
