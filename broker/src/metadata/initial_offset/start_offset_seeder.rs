//! Seeds offsets in a topic that is new on this broker, for the groups that already consume it on another broker name.
//! Retention then keeps their messages even before their consumers arrive here.
//!
//! Invariant: topic creation never fails because of another broker. An unresponsive broker is retried until it responds
//! once. Only RocketMQ's standard requests are sent, so the peer may run RocketMQ.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use daemon::Tasks;
use diagnostics::GroupsByTopic;
use parking_lot::Mutex;
use protocol::body::{ConsumerOffsetSerializeWrapper, GroupList, SubscriptionGroupWrapper, TopicConfig};
use protocol::header::QueryTopicConsumeByWhoRequestHeader;
use protocol::{RemotingCommand, RequestCode, topic};
use tokio::sync::Notify;

use super::peer_brokers::{PeerBrokers, PeerError};
use super::start_from::is_first_message_recent;
use crate::error::BrokerError;
use crate::metadata::consumer_group::{GroupWriter, is_system_group};
use crate::metadata::topic::TopicWriter;

/// How long topic creation waits for the offsets. A group without an offset starts a new queue at 0 for much longer.
const SEED_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const GROUP_BATCH_MAX: usize = 1_000;

/// Topic → the broker names already queried about it.
type NewTopics = BTreeMap<String, BTreeSet<String>>;

/// Fetches the groups of new topics from the other broker names.
#[derive(Debug)]
pub(crate) struct StartOffsetSeeder {
    topics: Arc<TopicWriter>,
    groups: Arc<GroupWriter>,
    peers: Arc<PeerBrokers>,
    /// At most one entry for each topic of this broker.
    pending: Mutex<NewTopics>,
    added: Notify,
}

impl StartOffsetSeeder {
    pub(crate) fn start(
        topics: Arc<TopicWriter>,
        groups: Arc<GroupWriter>,
        peers: Arc<PeerBrokers>,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let service =
            Arc::new(Self { topics, groups, peers, pending: Mutex::default(), added: Notify::new() });
        tasks.spawn_until_stopped("start offsets", Arc::clone(&service).retry_loop());
        service
    }

    /// The topics that these configurations would create or add queues to. Other changes need no seeding.
    pub(crate) fn new_or_enlarged_topics(&self, configs: &[TopicConfig]) -> Vec<String> {
        let grows = |config: &&TopicConfig| {
            let queues = i64::from(config.read_queue_nums.max(config.write_queue_nums));
            self.topics
                .table
                .get(&config.topic_name)
                .is_none_or(|existing| i64::from(existing.queues()) < queues)
        };
        configs.iter().filter(grows).map(|config| config.topic_name.clone()).collect()
    }

    /// Called after an administrator has created these topics or added queues.
    pub(crate) async fn seed(&self, names: Vec<String>) {
        let mut topics = self.fresh_topics(names);
        let _ = tokio::time::timeout(SEED_TIMEOUT, self.query_peers(&mut topics)).await;
        self.finish_later(topics);
    }

    /// Called after a send has created a topic. The send does not wait.
    pub(crate) fn seed_for_existing_groups(&self, name: String) {
        self.finish_later(self.fresh_topics(vec![name]));
    }

    /// The topics in which a group without an offset would still start at the first message. Adding queues to an old
    /// topic must not expose its old messages.
    fn fresh_topics(&self, mut names: Vec<String>) -> NewTopics {
        let TopicWriter { table, store, config, .. } = &*self.topics;
        let config = config.get();
        names.retain(|name| {
            let queues = table.get(name).map_or(0, |topic| topic.queues());
            let is_user_topic = !topic::is_system(name) && !topic::is_retry(name) && !topic::is_dlq(name);
            is_user_topic && (0..queues).all(|queue| is_first_message_recent(store, &config, name, queue))
        });
        names.into_iter().map(|name| (name, BTreeSet::new())).collect()
    }

    fn finish_later(&self, mut topics: NewTopics) {
        if !topics.is_empty() {
            self.pending.lock().append(&mut topics);
            self.added.notify_one();
        }
    }

    async fn retry_loop(self: Arc<Self>) {
        let mut topics = NewTopics::new();
        loop {
            if topics.is_empty() {
                self.added.notified().await;
            } else {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            topics.append(&mut self.pending.lock());
            self.query_peers(&mut topics).await;
        }
    }

    /// Queries the peers and removes the finished topics. Cancellation safe.
    async fn query_peers(&self, topics: &mut NewTopics) {
        topics.retain(|name, _| self.topics.table.get(name).is_some());
        if topics.is_empty() || !self.topics.log.is_leader() {
            return;
        }
        // A broker that is down is in no route, and may have any of the topics.
        let Some(lost) = self.peers.down_brokers().await else { return };
        let mut by_broker = BTreeMap::<String, (String, Vec<String>)>::new();
        for (name, queried) in &*topics {
            let Some(route) = self.peers.route(name).await else { return };
            for (broker, address) in
                route.addresses.into_iter().filter(|(broker, _)| !queried.contains(broker))
            {
                by_broker.entry(broker).or_insert_with(|| (address, Vec::new())).1.push(name.clone());
            }
        }
        let mut pending = BTreeSet::new();
        for (broker, (address, names)) in by_broker {
            match self.copy_groups(&address, &names).await {
                Ok(()) => {}
                Err(PeerError::Refused(reason)) => tracing::warn!(
                    broker, topics = ?names, reason,
                    "cannot create initial offsets for the consumer groups of another broker name; a stopped group may skip messages \
                     of these topics here. Run mqadmin addBroker for this broker"
                ),
                Err(PeerError::Unavailable) => {
                    pending.extend(names);
                    continue;
                }
            }
            for name in names {
                topics.entry(name).or_default().insert(broker.clone());
            }
        }
        topics.retain(|name, queried| pending.contains(name) || !lost.is_subset(queried));
    }

    /// Creates initial offsets for the groups that have offsets in these topics at another broker.
    async fn copy_groups(&self, address: &str, names: &[String]) -> Result<(), PeerError> {
        if !self.has_groups(address, names).await? {
            return Ok(());
        }
        let offsets: ConsumerOffsetSerializeWrapper = self
            .peers
            .fetch_body(address, RemotingCommand::request(RequestCode::GetAllConsumerOffset))
            .await?;
        let remote_groups: SubscriptionGroupWrapper = self
            .peers
            .fetch_body(address, RemotingCommand::request(RequestCode::GetAllSubscriptionGroupConfig))
            .await?;
        let mut groups = GroupsByTopic::new();
        let mut count = 0;
        for name in names {
            let prefix = format!("{name}@");
            let keys = offsets.offset_table.range(prefix.clone()..).map(|(key, _)| key);
            // A deleted group may keep its offsets.
            let consuming = keys.map_while(|key| key.strip_prefix(&prefix)).filter(|group| {
                remote_groups.subscription_group_table.contains_key(*group) && !is_system_group(group)
            });
            let queues = self.topics.table.get(name).map_or(0, |topic| topic.queues() as usize);
            for group in consuming {
                count += queues;
                if !self.topics.can_init_offsets(count, queues) {
                    return Err(PeerError::Refused(format!(
                        "{name} has too many groups for {queues} queues"
                    )));
                }
                groups.entry(name.clone()).or_default().insert(group.to_owned());
            }
        }
        if groups.is_empty() {
            return Ok(());
        }
        self.create_groups_and_offsets(&groups, remote_groups).await.map_err(|error| match error {
            BrokerError::Log(_) | BrokerError::AdminTopicUnknown { .. } => PeerError::Unavailable,
            other => PeerError::Refused(other.to_string()),
        })
    }

    /// Creates the groups without waiting for their heartbeats, because retention only considers groups that exist.
    async fn create_groups_and_offsets(
        &self,
        groups: &GroupsByTopic,
        remote_groups: SubscriptionGroupWrapper,
    ) -> Result<(), BrokerError> {
        let names: BTreeSet<&String> = groups.values().flatten().collect();
        let mut configs = remote_groups.subscription_group_table;
        configs.retain(|name, _| names.contains(name) && self.groups.check_auto_creation(name).is_ok());
        let configs: Vec<_> = configs.into_values().collect();
        for chunk in configs.chunks(GROUP_BATCH_MAX) {
            self.groups.create(chunk.to_vec()).await?;
        }
        self.topics.init_offsets(groups).await
    }

    /// Whether the peer has any group for these topics. This avoids fetching its whole offset table for a topic that is
    /// new everywhere.
    async fn has_groups(&self, address: &str, names: &[String]) -> Result<bool, PeerError> {
        for name in names {
            let header = QueryTopicConsumeByWhoRequestHeader { topic: name.as_str().into() };
            let request = RemotingCommand::request_with(RequestCode::QueryTopicConsumeByWho, &header);
            if !self.peers.fetch_body::<GroupList>(address, request).await?.group_list.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
