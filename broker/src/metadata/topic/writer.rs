//! Changes topics through the log, and waits for their registration at the name servers. `fence` is a read barrier that also
//! commits the buffered consumer offsets.

use std::sync::Arc;

use diagnostics::GroupsByTopic;
use disk::{Bug, planted};
use protocol::body::TopicConfig;
use protocol::{light_queue, topic};
use runtime::Runtime;
use store::MessageStore;

use super::attributes::dedup_window_ms;
use super::mapping_file::MappingFile;
use super::registration_barrier::RegistrationBarrier;
use super::table::{Topic, TopicChange, TopicTable};
use crate::config::LiveConfig;
use crate::config::queue_mapping::{self, MappingError, QueueMapping};
use crate::error::BrokerError;
use crate::log::{BrokerLog, PendingCreations, commit_changes, current_change_stamp, fence};
use crate::metadata::consumer_offset::{OffsetChange, OffsetTable};
use crate::request::signed;
use crate::state::{Change, ChangeStamp, TableId};

/// Every permission bit.
const PERM_MAX: i32 = 15;
/// The most initial offsets applied in one batch. Sends wait while a batch is applied.
const OFFSET_BATCH_MAX: usize = 16_384;
/// With more added queues, at most one batch of offsets is created: the count is probably a typo, and must not fill the table.
const NEW_QUEUES_MAX: usize = 1_024;

#[derive(Debug)]
pub(crate) struct TopicWriter {
    pub(crate) table: Arc<TopicTable>,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) log: Arc<dyn BrokerLog>,
    /// Lets concurrent creations of the same topics share one log entry.
    pub(crate) creations: PendingCreations,
    pub(crate) store: Arc<MessageStore>,
    pub(crate) registration: Arc<RegistrationBarrier>,
    pub(crate) mapping_file: Arc<MappingFile>,
    pub(crate) config: Arc<LiveConfig>,
    pub(crate) runtime: Runtime,
}

impl TopicWriter {
    /// The time and Raft term, for the table's next version.
    fn stamp(&self) -> ChangeStamp {
        current_change_stamp(&*self.log, &self.runtime)
    }

    /// Adds or replaces topics for an administrator; returns when the name servers know them.
    pub(crate) async fn put(&self, configs: Vec<TopicConfig>) -> Result<(), BrokerError> {
        configs.iter().try_for_each(|config| self.check(config))?;
        let names: Vec<String> = configs.iter().map(|config| config.topic_name.clone()).collect();
        if names.iter().any(|name| self.table.get(name).is_some()) {
            // The log may hold an unapplied deletion, followed by stale offsets: `stale_offset_removals` must see it.
            fence(&*self.log).await?;
            if self.log.is_leader() && self.init_added_queues(&configs).await? {
                // The offsets are durable before the queues exist.
                self.persist_offsets().await?;
            }
        }
        if !configs.is_empty() {
            let mut changes = self.stale_offset_removals(&configs);
            changes.push(
                TopicChange::Put { configs, stamp: self.stamp(), limit: Some(self.table.limit()) }.into(),
            );
            commit_changes(&*self.log, &changes).await?;
            self.registration.register().await;
        }
        // A full table ignores new topics.
        names
            .iter()
            .find(|name| self.table.get(name).is_none())
            .map_or(Ok(()), |name| Err(self.missing_topic_error(name)))
    }

    /// Starts the consuming groups at the first message of each added queue. A client would start at the end, and skip
    /// what was sent before it learned of the queue. Returns whether an offset was buffered.
    async fn init_added_queues(&self, configs: &[TopicConfig]) -> Result<bool, BrokerError> {
        let mut buffered = 0;
        for TopicConfig { topic_name: name, read_queue_nums, .. } in configs {
            let Some(existing) = self.table.get(name) else { continue };
            let added = existing.read_queues()..u32::try_from(*read_queue_nums).unwrap_or(0);
            if added.is_empty() {
                continue;
            }
            let groups = self.offsets.groups_of(name);
            if !self.can_init_offsets(buffered + groups.len() * added.len(), added.len()) {
                tracing::warn!(
                    topic = %name, groups = groups.len(), added = added.len(),
                    "too many groups and added queues to store their offsets; a group that is down now may start an added queue at \
                     its end. Add queues in smaller steps"
                );
                continue;
            }
            for group in &groups {
                for queue in added.clone() {
                    self.buffer_start_offset(group, name, queue, &mut buffered).await?;
                }
            }
        }
        Ok(buffered > 0)
    }

    /// Whether this many initial offsets may be created, for this many new queues of one topic.
    pub(crate) fn can_init_offsets(&self, offsets: usize, queues: usize) -> bool {
        offsets <= OFFSET_BATCH_MAX || (queues <= NEW_QUEUES_MAX && offsets <= self.offsets.spare_capacity())
    }

    /// Gives groups the first offset of each queue of these topics in which they have none. Returns when the offsets are durable.
    pub(crate) async fn init_offsets(&self, groups: &GroupsByTopic) -> Result<(), BrokerError> {
        let mut buffered = 0;
        for (name, groups) in groups {
            let topic =
                self.table.get(name).ok_or_else(|| BrokerError::AdminTopicUnknown { topic: name.clone() })?;
            for group in groups {
                topic::validate_group(group)?;
                for queue in 0..topic.queues() {
                    self.offsets.check_capacity(group, name, queue)?;
                    self.buffer_start_offset(group, name, queue, &mut buffered).await?;
                }
            }
        }
        self.persist_offsets().await
    }

    /// Buffers a queue's first offset for a group that has none there. `buffered` counts the offsets of one request.
    async fn buffer_start_offset(
        &self,
        group: &str,
        topic: &str,
        queue: u32,
        buffered: &mut usize,
    ) -> Result<(), BrokerError> {
        self.offsets.buffer_if_absent(group, topic, queue, signed(self.store.min_offset(topic, queue)));
        *buffered += 1;
        if buffered.is_multiple_of(OFFSET_BATCH_MAX) {
            fence(&*self.log).await?;
            // Without Raft, `fence` returns at once, and other requests need this thread too.
            remoting::event_loop_tick::yield_now().await;
        }
        Ok(())
    }

    async fn persist_offsets(&self) -> Result<(), BrokerError> {
        fence(&*self.log).await?;
        let log = Arc::clone(&self.log);
        self.runtime.run_blocking(move || log.persist_tables(&[TableId::ConsumerOffsets])).await?;
        Ok(())
    }

    /// Creates or extends a static topic. An existing topic keeps its attributes.
    pub(crate) async fn put_static(
        &self,
        mut config: TopicConfig,
        mapping: QueueMapping,
        is_forced: bool,
    ) -> Result<(), BrokerError> {
        fence(&*self.log).await?;
        let existing = self.table.get(&config.topic_name);
        let count = || self.table.read().iter().filter(|topic| topic.mapping().is_some()).count();
        let queues = config.read_queue_nums.max(config.write_queue_nums);
        let mapping = match existing.as_ref().and_then(|topic| topic.mapping()) {
            _ if mapping.queues.values().any(|physical| *physical >= queues) => {
                Err(MappingError::Malformed("queueId"))
            }
            Some(existing) => mapping.after(existing, is_forced),
            None if count() >= queue_mapping::TOPICS_MAX => Err(MappingError::Topics),
            None => Ok(mapping),
        };
        let mapping = mapping.map_err(|source| BrokerError::static_topic(&config.topic_name, source))?;
        config.attributes = existing.map(|topic| topic.config.attributes.clone()).unwrap_or_default();
        mapping.store_in_topic(&mut config);
        self.put(vec![config]).await?;
        self.write_mapping_file().await;
        Ok(())
    }

    async fn write_mapping_file(&self) {
        let (file, topics) = (Arc::clone(&self.mapping_file), Arc::clone(&self.table));
        self.runtime.run_blocking(move || file.write(&topics)).await;
    }

    /// Creates the topics that are missing; returns when the name servers know them.
    pub(crate) async fn create(&self, mut configs: Vec<TopicConfig>) -> Result<(), BrokerError> {
        configs.retain(|config| self.table.get(&config.topic_name).is_none());
        if configs.is_empty() {
            return Ok(());
        }
        configs.iter().try_for_each(|config| self.check_not_light(&config.topic_name))?;
        let names = configs.iter().map(|config| config.topic_name.clone()).collect();
        let changes = || {
            let mut changes = self.stale_offset_removals(&configs);
            let limit = Some(self.table.limit());
            changes.push(TopicChange::Create { configs, stamp: self.stamp(), limit }.into());
            changes
        };
        self.creations.create(&*self.log, names, changes).await?;
        self.registration.register().await;
        Ok(())
    }

    /// A topic for the broker's own use, created if it is missing.
    pub(crate) async fn get_or_create(&self, config: TopicConfig) -> Result<Arc<Topic>, BrokerError> {
        let name = config.topic_name.clone();
        if let Some(topic) = self.table.get(&name) {
            return Ok(topic);
        }
        self.create(vec![config]).await?;
        self.table.get(&name).ok_or_else(|| self.missing_topic_error(&name))
    }

    pub(crate) fn check_deletion(&self, name: &str) -> Result<(), BrokerError> {
        topic::validate(name)?;
        self.check_system_topic(name)?;
        if self.store.light().get(name).is_some() {
            self.check_not_light(name)?;
        }
        Ok(())
    }

    /// Deletes a topic with its queues and offsets; returns after the registration at the name servers.
    ///
    /// The topic is deleted twice, with `purge` in between. The second deletion removes offsets that were in flight,
    /// and pending messages that became due before the purge.
    pub(crate) async fn delete(
        &self,
        name: &str,
        purge: impl Future<Output = Result<(), BrokerError>>,
    ) -> Result<(), BrokerError> {
        self.check_deletion(name)?;
        let was_static = self.table.get(name).is_some_and(|topic| topic.mapping().is_some());
        let deletion = self.deletion_changes(name);
        commit_changes(&*self.log, &deletion).await?;
        fence(&*self.log).await?;
        let purged = purge.await;
        commit_changes(&*self.log, &deletion).await?;
        if was_static {
            self.write_mapping_file().await;
        }
        self.registration.register().await;
        purged
    }

    /// Deletes the queues of topics without a configuration; returns the names of these topics.
    pub(crate) async fn delete_unused(&self) -> Result<Vec<String>, BrokerError> {
        let mut unused: Vec<String> = self.store.topics().iter().map(|name| name.to_string()).collect();
        // Keep two internal topics: one records the expired light queues (LMQ) and purged topics, and the other has copies of
        // popped messages that await redelivery.
        let retained = [protocol::light_queue::EXPIRY_TOPIC, protocol::topic::POPPED_MESSAGE_COPIES];
        unused.retain(|name| self.table.get(name).is_none() && !retained.contains(&name.as_str()));
        for name in &unused {
            commit_changes(&*self.log, &self.deletion_changes(name)).await?;
        }
        Ok(unused)
    }

    /// Removes offsets left from deleted topics of the same names. A leader that crashes during a deletion may leave
    /// offsets logged after its first step, and consumers would skip new messages below them. In-flight messages may
    /// have recreated the queues too. Only a promoted slave can have the queues and offsets of a live topic without its
    /// configuration, so without Raft the offsets of existing queues stay.
    fn stale_offset_removals(&self, configs: &[TopicConfig]) -> Vec<Change> {
        // `planted` is false except in builds with deliberate bugs, which the fault tests must catch.
        let is_replica = self.log.is_raft_replica() && !planted(Bug::OffsetOutlivesTopic);
        let is_new =
            |name: &String| self.table.get(name).is_none() && (is_replica || !self.store.has_topic(name));
        let names = configs.iter().map(|config| config.topic_name.clone()).filter(is_new);
        names.map(|topic| OffsetChange::RemoveTopic { topic }.into()).collect()
    }

    fn deletion_changes(&self, name: &str) -> [Change; 2] {
        let topic = name.to_owned();
        [
            TopicChange::Delete { topic: topic.clone(), stamp: self.stamp() }.into(),
            OffsetChange::RemoveTopic { topic }.into(),
        ]
    }

    fn check(&self, config: &TopicConfig) -> Result<(), BrokerError> {
        topic::validate(&config.topic_name)?;
        self.check_system_topic(&config.topic_name)?;
        self.check_not_light(&config.topic_name)?;
        for (name, value) in
            [("readQueueNums", config.read_queue_nums), ("writeQueueNums", config.write_queue_nums)]
        {
            if !(0..=topic::QUEUES_MAX).contains(&value) {
                return Err(BrokerError::Parameter { name, value: value.to_string(), allowed: "0 to 65536" });
            }
        }
        if !(0..=PERM_MAX).contains(&config.perm) {
            let value = config.perm.to_string();
            return Err(BrokerError::Parameter { name: "perm", value, allowed: "2 write, 4 read, 6 both" });
        }
        self.check_dedup_window(config)
    }

    fn check_dedup_window(&self, config: &TopicConfig) -> Result<(), BrokerError> {
        let (name, window_ms) = (&config.topic_name, dedup_window_ms(&config.attributes));
        let before_ms = self.table.get(name).and_then(|topic| topic.dedup_window_ms());
        let Some(window_ms) = window_ms.filter(|_| window_ms != before_ms) else { return Ok(()) };
        let reason = if topic::is_retry(name) || topic::is_dlq(name) || topic::is_system(name) {
            "retry, dead letter and system topics repeat unique keys on purpose, and cannot have a dedup window"
        } else if !self.config.get().store.index {
            "a dedup window needs the key index; set messageIndexEnable=true"
        } else {
            return Ok(());
        };
        let attribute = format!("{}={}", topic::DEDUP_WINDOW, window_ms / 1_000);
        Err(BrokerError::Attribute { attribute, reason: reason.to_owned() })
    }

    fn check_system_topic(&self, name: &str) -> Result<(), BrokerError> {
        if self.config.get().broker.validate_system_topic && topic::is_system(name) {
            return Err(BrokerError::SystemTopic { topic: name.to_owned() });
        }
        Ok(())
    }

    fn missing_topic_error(&self, topic: &str) -> BrokerError {
        let max = self.table.limit();
        match self.table.read().len() >= max {
            true => BrokerError::LimitReached { what: "topics", max },
            false => BrokerError::TopicUnknown { topic: topic.to_owned() },
        }
    }

    /// A topic of the table, or a light queue.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<Topic>> {
        self.table.get_or_light(name, &self.store, &self.config)
    }

    /// Refuses to create a topic that would hide a light queue (LMQ), or to delete a lite topic.
    fn check_not_light(&self, name: &str) -> Result<(), BrokerError> {
        if light_queue::is_light(name) && self.find(name).is_some_and(|topic| topic.is_light()) {
            let allowed = "a name without %LMQ%: a light queue needs no creation, and a lite topic expires";
            return Err(BrokerError::Parameter { name: "topic", value: name.to_owned(), allowed });
        }
        Ok(())
    }
}
