//! The clients of one broker: registers them, expires them, and notifies the members of a consumer group when they have to
//! rebalance. A starting replica also *copies* the other replicas' members, as placeholders until their heartbeats arrive.

mod filter_changes;
mod filter_record;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{RwLock, RwLockReadGuard};
use progress::GroupMessageModel;
use protocol::body::{Body, ConsumerData, ConsumerRunningInfo, HeartbeatData, MessageModel};
use protocol::header::{
    GetConsumerRunningInfoRequestHeader, NotifyConsumerIdsChangedRequestHeader,
    NotifyUnsubscribeLiteRequestHeader,
};
use protocol::{LanguageCode, RemotingCommand, RequestCode};
use runtime::Runtime;
use tokio::sync::{oneshot, watch};

use self::filter_changes::FilterChanges;
pub(crate) use self::filter_changes::FilterSource;
use self::filter_record::FilterRecordState;
use super::consumers::{ConsumerGroup, ConsumerSettings};
use super::copied_groups::PeerMemberList;
use super::lite_channels::LiteChannels;
use super::members::filter_text_of;
use super::namespaces::namespace_of;
use super::registry::{Client, ClientRegistry, RegisterResult, RegistryLimits};
use crate::config::LiveConfig;
use crate::error::BrokerError;
use crate::metadata::consumer_group::GroupTable;
use crate::metadata::consumer_offset::OffsetTable;
use crate::metadata::shared_config::SharedConfig;
use crate::request::{Caller, ClientChannel, ReplicaClient};
use crate::stats::{StatName, Stats};

const SUBSCRIPTIONS_TIMEOUT: Duration = Duration::from_secs(1);
/// A GET_CONSUMER_RUNNING_INFO field, set by a leader: selects the member by address instead of client id.
pub(super) const MEMBER_ADDRESS: &str = "memberAddress";
/// The client id, in the response to a [`MEMBER_ADDRESS`] request.
pub(super) const MEMBER_ID: &str = "memberId";
/// How long a request waits for a starting replica to copy its peers' consumers.
const COPY_TIMEOUT: Duration = Duration::from_millis(1_500);

#[derive(Debug)]
pub(crate) struct Clients {
    registry: RwLock<ClientRegistry>,
    /// False on a replica until it has copied its peers' consumers.
    has_copied: watch::Sender<bool>,
    lite_channels: LiteChannels,
    filter_changes: FilterChanges,
    filter_record: FilterRecordState,
    groups: Arc<GroupTable>,
    shared_config: Arc<SharedConfig>,
    config: Arc<LiveConfig>,
    stats: Arc<Stats>,
    runtime: Runtime,
}

#[derive(Debug)]
pub(crate) struct HeartbeatSender {
    pub(crate) channel: Arc<dyn ClientChannel>,
    pub(crate) user: Arc<str>,
    pub(crate) namespace: Arc<str>,
    pub(crate) language: LanguageCode,
    pub(crate) version: i32,
}

impl Clients {
    /// The message model of a request's sender, according to heartbeats.
    pub(crate) fn message_model(&self, group: &str, caller: &Caller) -> GroupMessageModel {
        let registry = self.read();
        // Forwarded requests of many clients share one connection.
        let client_id = || registry.consumer_id(caller.connection_id()).filter(|_| !caller.is_forwarded());
        match registry.consumer_group(group).map(|group| group.settings) {
            None => GroupMessageModel::Unknown,
            Some(settings) if settings.message_model == MessageModel::Broadcasting => {
                GroupMessageModel::Broadcasting(client_id().map(|id| id.to_string()))
            }
            Some(_) => GroupMessageModel::Clustering,
        }
    }

    /// Whether all members of a group broadcast. An empty group counts if its last member did, unless the group has
    /// committed offsets in the topic: that member may have been a stray client.
    pub(crate) fn is_broadcasting(&self, group: &str, topic: &str, offsets: &OffsetTable) -> bool {
        let broadcasts = |settings: ConsumerSettings| settings.message_model == MessageModel::Broadcasting;
        let registry = self.read();
        if let Some(members) = registry.consumer_group(group) {
            return members.members_with_info().all(|(_, member)| broadcasts(member.settings));
        }
        let last = registry.last_subscription(group, topic);
        drop(registry);
        last.is_some_and(|(settings, _)| broadcasts(settings))
            && offsets.queue_offsets(group, topic).is_empty()
    }

    pub(crate) fn new(
        groups: Arc<GroupTable>,
        shared_config: Arc<SharedConfig>,
        config: Arc<LiveConfig>,
        stats: Arc<Stats>,
        runtime: Runtime,
    ) -> Self {
        let limits = RegistryLimits { groups: config.get().broker.groups_max, ..RegistryLimits::default() };
        let has_copied = watch::Sender::new(!config.get().raft.enabled);
        Self {
            registry: RwLock::new(ClientRegistry::new(limits)),
            has_copied,
            lite_channels: LiteChannels::default(),
            filter_changes: FilterChanges::default(),
            filter_record: FilterRecordState::default(),
            groups,
            shared_config,
            config,
            stats,
            runtime,
        }
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, ClientRegistry> {
        self.registry.read()
    }

    /// Keeps one connection per client id, if the Raft group has a shared (load balancer) address: a client may then connect
    /// both through it and directly. Otherwise a duplicate id means two clients, and operators need to see both.
    pub(crate) fn dedup_by_client_id<T>(&self, connections: &mut Vec<T>, id: impl Fn(&T) -> &str) {
        if self.config.get().has_shared_client_address() {
            let mut seen = BTreeSet::new();
            connections.retain(|connection| seen.insert(id(connection).to_owned()));
        }
    }

    /// Fails on a replica that has yet to copy its peers' consumers. A partial list of members would give a queue two consumers.
    pub(crate) fn check_peer_members_copied(&self) -> Result<(), BrokerError> {
        let what = "is still copying the members of consumer groups from its peers";
        if *self.has_copied.borrow() { Ok(()) } else { Err(BrokerError::NotReady { what }) }
    }

    /// Like [`Self::check_peer_members_copied`], but first waits up to [`COPY_TIMEOUT`].
    pub(crate) async fn wait_for_consumers_of_peers(&self) -> Result<(), BrokerError> {
        let mut has_copied = self.has_copied.subscribe();
        drop(tokio::time::timeout(COPY_TIMEOUT, has_copied.wait_for(|has| *has)).await);
        self.check_peer_members_copied()
    }

    /// Records that every peer was queried once.
    pub(super) fn mark_peer_members_copied(&self) {
        self.has_copied.send_replace(true);
    }

    /// Called when a replica starts, so that members which join here are never copied.
    pub(super) fn prepare_peer_copy(&self) {
        self.registry.write().copied.track_joins();
    }

    pub(super) fn apply_peer_list(&self, group: &str, peer: &str, mut peer_list: PeerMemberList) {
        let mut registry = self.registry.write();
        let connected = registry.consumer_group(group).map(ConsumerGroup::client_ids).unwrap_or_default();
        if let Some(copied) = registry.copied.get(group) {
            // The filter of a connected member must not replace that of the copies, where it would outlive its member.
            peer_list.list.subscription_table.retain(|topic, data| {
                let text = filter_text_of(data);
                let replaces = copied
                    .subscriptions
                    .get(topic.as_str())
                    .is_some_and(|known| filter_text_of(&known.data) != text);
                !(replaces
                    && registry
                        .filters
                        .get(group, topic)
                        .is_some_and(|filters| filters.is_used_by_connected_member(&text)))
            });
        }
        let has_left = registry.copied.apply(group, peer, peer_list, connected, self.runtime.now());
        if registry.copied.get(group).is_some_and(|copied| copied.is_changing_filter) {
            self.filter_changes.mark_changed();
        }
        drop(registry);
        if has_left {
            self.notify_members(group);
        }
    }

    /// Removes the copy of a member that unregistered. The peers may only have copies too, and would keep confirming
    /// each other's.
    pub(super) fn remove_copied_member(&self, group: &str, client_id: &str) {
        let was_copied = self.registry.write().copied.remove(group, client_id);
        if was_copied {
            self.notify_members(group);
        }
    }

    /// Keeps a group's copied members alive. A request has no client id, so on a connection without heartbeats it may come
    /// from any of them.
    pub(crate) fn record_member_activity(&self, group: &str, caller: &Caller) {
        let registry = self.read();
        let may_be_copied =
            registry.copied.get(group).is_some() && registry.consumer_id(caller.connection_id()).is_none();
        drop(registry);
        if may_be_copied {
            self.registry.write().copied.record_member_activity(group, caller.address(), self.runtime.now());
        }
    }

    /// Removes the copies of members that were killed, or whose clients never unregister.
    pub(super) fn remove_idle_copied_members(&self) {
        let changed = self.registry.write().copied.remove_idle(self.runtime.now());
        for group in &changed {
            tracing::info!(
                group,
                "a consumer left its group: it has not reconnected since the replicas restarted"
            );
            self.notify_members(group);
        }
    }

    /// Removes all copies, leaving the clients that send heartbeats here.
    pub(super) fn remove_all_copied_members(&self) {
        self.mark_peer_members_copied();
        let copied = std::mem::take(&mut self.registry.write().copied);
        copied.names().iter().for_each(|group| self.notify_members(group));
    }

    /// Registers a client after a heartbeat. Followers and slaves notify the members too: the master may be down, and the leader
    /// has no connection to a copied member.
    pub(crate) fn register(&self, sender: HeartbeatSender, data: HeartbeatData) -> Result<(), BrokerError> {
        let client = Client {
            connection_id: sender.channel.id(),
            channel: sender.channel,
            client_id: data.client_id.as_str().into(),
            user: sender.user,
            namespace: sender.namespace,
            language: sender.language,
            version: sender.version,
            last_heartbeat: self.runtime.now(),
            last_heartbeat_ms: self.runtime.unix_ms(),
        };
        let result = self.register_groups(data, &client);
        if client.channel.is_closed() {
            // The connection closed during this call, perhaps after `on_closed` ran. Clean up even if the heartbeat was
            // refused: the client may have joined some groups.
            self.on_closed(client.connection_id);
        }
        result
    }

    fn register_groups(&self, data: HeartbeatData, client: &Client) -> Result<(), BrokerError> {
        let mut result = Ok(());
        for consumer in data.consumer_data_set {
            // A refusal in one group must not keep the client out of its others.
            let registered = self.register_consumer(consumer, client);
            result = result.and(registered);
        }
        for producer in data.producer_data_set {
            match self.registry.write().register_producer(&producer.group_name, client) {
                RegisterResult::Unchanged => {}
                RegisterResult::Joined | RegisterResult::Changed => {
                    self.stats.by_name.add(StatName::ProducerRegisterTime, &producer.group_name, 1)
                }
                RegisterResult::LimitReached { what, max } => {
                    return Err(BrokerError::LimitReached { what, max });
                }
            }
        }
        result
    }

    fn register_consumer(&self, consumer: ConsumerData, client: &Client) -> Result<(), BrokerError> {
        let settings = ConsumerSettings {
            consume_type: consumer.consume_type,
            message_model: consumer.message_model,
            consume_from_where: consumer.consume_from_where,
        };
        let group = consumer.group_name;
        // The heartbeat relayed for a gRPC consumer, which never rebalances, may carry the group's subscriptions, not its own.
        let own_subscriptions = client.channel.rebalances().then(|| consumer.subscription_data_set.clone());
        let mut registry = self.registry.write();
        registry.check_namespace(&group, &client.namespace)?;
        let result = registry.register_consumer(&group, settings, consumer.subscription_data_set, client);
        drop(registry);
        if let Some(own_subscriptions) =
            own_subscriptions.filter(|_| !matches!(result, RegisterResult::LimitReached { .. }))
        {
            self.set_member_filters(&group, client.connection_id, &own_subscriptions);
        }
        match result {
            RegisterResult::Unchanged => {}
            RegisterResult::LimitReached { what, max } => {
                return Err(BrokerError::LimitReached { what, max });
            }
            RegisterResult::Joined | RegisterResult::Changed => {
                if result == RegisterResult::Joined {
                    let (client, peer) = (&*client.client_id, client.channel.peer());
                    tracing::info!(group, client, %peer, "a consumer joined its group");
                }
                self.stats.by_name.add(StatName::ConsumerRegisterTime, &group, 1);
                if settings.message_model != MessageModel::Broadcasting {
                    self.notify_members(&group);
                }
            }
        }
        Ok(())
    }

    /// Fetches a client's subscriptions. Used when they are newer than its last heartbeat, because the next one may
    /// take 30 s.
    pub(crate) async fn fetch_subscriptions(&self, group: &str, caller: &Caller, replicas: &ReplicaClient) {
        let header =
            GetConsumerRunningInfoRequestHeader { consumer_group: group.into(), ..Default::default() };
        let command = RemotingCommand::request_with(RequestCode::GetConsumerRunningInfo, &header);
        let response = if caller.is_forwarded() {
            // Only the follower has the connection of this request.
            let command = command.with_ext(MEMBER_ADDRESS, &caller.address().to_string());
            replicas.call_any(command, SUBSCRIPTIONS_TIMEOUT).await
        } else {
            let (sender, receiver) = oneshot::channel();
            caller.channel().call(
                command,
                SUBSCRIPTIONS_TIMEOUT,
                Box::new(move |result| drop(sender.send(result))),
            );
            receiver.await.ok().and_then(Result::ok)
        };
        let Some(info) =
            response.as_ref().and_then(|response| ConsumerRunningInfo::decode(&response.body).ok())
        else {
            tracing::debug!(group, peer = %caller.address(), "a consumer did not report its subscriptions");
            return;
        };
        // A follower's client sends its heartbeats here on a different connection.
        let heartbeat_connection = response.filter(|_| caller.is_forwarded()).and_then(|response| {
            Some(self.read().consumer_group(group)?.find(response.ext_fields.get(MEMBER_ID)?)?.connection_id)
        });
        self.set_member_filters(
            group,
            heartbeat_connection.unwrap_or_else(|| caller.connection_id()),
            &info.subscription_set,
        );
        self.registry.write().subscribe(group, info.subscription_set);
    }

    /// Applies a gRPC consumer's subscriptions to its group, or fills in the group's if the report has none. Only the
    /// endpoint with the consumer's telemetry stream knows them.
    pub(super) fn merge_relayed_subscriptions(&self, consumer: &mut ConsumerData) {
        let ConsumerData { group_name, subscription_data_set: subscriptions, .. } = consumer;
        if !subscriptions.is_empty() {
            self.registry.write().subscribe(group_name, subscriptions.clone());
        } else if let Some(group) = self.read().consumer_group(group_name) {
            subscriptions.extend(group.subscriptions.values().map(|known| known.data.clone()));
        }
    }

    pub(crate) fn unregister(
        &self,
        connection_id: u64,
        producer_group: Option<&str>,
        consumer_group: Option<&str>,
    ) {
        if let Some(group) = producer_group {
            self.registry.write().unregister_producer(group, connection_id);
        }
        if let Some(group) = consumer_group {
            let (client, has_left) = {
                let mut registry = self.registry.write();
                (registry.consumer_id(connection_id), registry.unregister_consumer(group, connection_id))
            };
            self.remove_client_filters(group, client.as_deref().unwrap_or_default());
            if has_left {
                tracing::info!(group, client = client.as_deref(), "a consumer left its group");
                self.notify_members(group);
            }
        }
    }

    /// Removes the client of a closed connection from all of its groups.
    pub(crate) fn on_closed(&self, connection_id: u64) {
        let (client, changed) = {
            let mut registry = self.registry.write();
            (
                registry.consumer_id(connection_id),
                registry.remove_connection(connection_id, self.runtime.now()),
            )
        };
        for group in &changed {
            let client = client.as_deref();
            tracing::info!(group, client, "a consumer left its group: its connection is closed");
            self.notify_members(group);
        }
    }

    /// Removes the clients whose heartbeats have timed out, and closes their connections.
    pub(crate) fn expire(&self) {
        self.expire_filter_changes();
        self.lite_channels.expire(self.runtime.now());
        let idle_timeout = self.config.get().broker.channel_expired_timeout.duration();
        let expired = self.registry.write().expire(self.runtime.now(), idle_timeout);
        for channel in expired.connections {
            tracing::info!(peer = %channel.peer(), "closing a client that sends no heartbeats");
            channel.close();
        }
        for group in &expired.changed_groups {
            tracing::info!(group, "a consumer left its group: it sent no heartbeats");
            self.notify_members(group);
        }
    }

    /// Records the connection of a LITE_SUBSCRIPTION_CTL, if it is a remoting client's own. The id's length is already checked.
    pub(crate) fn record_lite_consumer(&self, client_id: &str, caller: &Caller) {
        if caller.channel().rebalances() && !caller.is_forwarded() {
            self.lite_channels.insert(client_id, caller.channel(), self.runtime.now());
        }
    }

    /// Tells a consumer, if reachable, that another one has taken over this lite topic. Does not wait.
    pub(crate) fn notify_unsubscribe_lite(&self, group: &str, client_id: &str, lite_topic: &str) {
        let channel = self
            .lite_channels
            .get(client_id)
            .filter(|channel| !channel.is_closed())
            .or_else(|| Some(Arc::clone(&self.read().consumer_group(group)?.find(client_id)?.channel)));
        let header = NotifyUnsubscribeLiteRequestHeader {
            client_id: client_id.into(),
            consumer_group: group.into(),
            lite_topic: lite_topic.into(),
        };
        let command = RemotingCommand::request_with(RequestCode::NotifyUnsubscribeLite, &header);
        if channel.is_none_or(|channel| channel.send_oneway(command).is_err()) {
            tracing::debug!(
                group,
                client = client_id,
                lite_topic,
                "failed to notify a consumer of its eviction"
            );
        }
    }

    /// Tells the members of a group to rebalance, unless the group's or the broker's configuration disables that.
    fn notify_members(&self, group: &str) {
        // A slave has no entry for a group created since its master went down.
        let is_enabled =
            self.groups.get(group).is_none_or(|group| group.config.notify_consumer_ids_changed_enable);
        if !is_enabled || !self.config.get().broker.notify_consumer_ids {
            return;
        }
        let channels: Vec<_> = {
            let registry = self.read();
            let members = registry.consumer_group(group).into_iter().flat_map(ConsumerGroup::members);
            members.map(|member| &member.channel).filter(|channel| channel.rebalances()).cloned().collect()
        };
        let header = NotifyConsumerIdsChangedRequestHeader { consumer_group: group.into() };
        let mut notified = BTreeSet::new();
        for channel in channels {
            let command = RemotingCommand::request_with(RequestCode::NotifyConsumerIdsChanged, &header);
            if notified.insert(channel.id())
                && let Err(error) = channel.send_oneway(command)
            {
                tracing::debug!(peer = %channel.peer(), %error, "failed to notify a consumer of a change in its group");
            }
        }
    }

    /// Refuses a consumer's request if its group has members of another namespace. Lock-free without a namespace.
    pub(crate) fn check_namespace(&self, group: &str, command: &RemotingCommand) -> Result<(), BrokerError> {
        match namespace_of(command) {
            "" => Ok(()),
            namespace => self.read().check_namespace(group, namespace),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::SocketAddr;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use protocol::body::SubscriptionGroupConfig;
    use remoting::RemotingError;

    use super::*;
    use crate::config::Config;
    use crate::metadata::consumer_group::GroupChange;
    use crate::request::OnResponse;
    use crate::state::{Change, ChangeStamp, Table};

    /// A connection that counts what the broker sends.
    #[derive(Debug, Default)]
    struct FakeChannel {
        connection_id: u64,
        is_closed: bool,
        rebalances: bool,
        notified: AtomicUsize,
    }

    impl ClientChannel for FakeChannel {
        fn id(&self) -> u64 {
            self.connection_id
        }
        fn peer(&self) -> SocketAddr {
            SocketAddr::from(([10, 0, 0, 1], 1))
        }
        fn is_closed(&self) -> bool {
            self.is_closed
        }
        fn close(&self) {}
        fn send_oneway(&self, _command: RemotingCommand) -> Result<(), RemotingError> {
            self.notified.fetch_add(1, Relaxed);
            Ok(())
        }
        fn call(&self, _command: RemotingCommand, _timeout: Duration, _done: OnResponse) {}
        fn rebalances(&self) -> bool {
            self.rebalances
        }
    }

    /// The clients of a broker that has the group `G` and a limit of one consumer group.
    fn clients() -> Clients {
        let groups = GroupTable::new(9);
        let configs = vec![SubscriptionGroupConfig::new("G")];
        let created = GroupChange::Create { configs, stamp: ChangeStamp { at_ms: 5, term: 0 }, limit: None };
        groups.apply(&Change::from(created).bytes).unwrap();
        let mut config = Config::default();
        config.broker.groups_max = 1;
        let (config, stats) = (Arc::new(LiveConfig::new(config)), Arc::new(Stats::new("c")));
        Clients::new(Arc::new(groups), Arc::default(), config, stats, Runtime::simulated(1, 5))
    }

    fn register(clients: &Clients, member: &Arc<FakeChannel>, groups: &[&str]) -> Result<(), BrokerError> {
        let consumer =
            |name: &&str| ConsumerData { group_name: (*name).to_owned(), ..ConsumerData::default() };
        let data = HeartbeatData {
            client_id: format!("c{}", member.connection_id),
            consumer_data_set: groups.iter().map(consumer).collect(),
            ..HeartbeatData::default()
        };
        let channel = Arc::clone(member) as _;
        clients.register(
            HeartbeatSender {
                channel,
                user: "".into(),
                namespace: "".into(),
                language: LanguageCode::Java,
                version: 479,
            },
            data,
        )
    }

    #[test]
    fn a_refused_heartbeat_of_a_closed_connection_leaves_no_member() {
        let clients = clients();
        let closed = Arc::new(FakeChannel { connection_id: 7, is_closed: true, ..FakeChannel::default() });
        let result = register(&clients, &closed, &["G", "one too many"]);
        assert_matches!(result, Err(BrokerError::LimitReached { .. }));
        assert!(clients.read().consumer_group("G").is_none());
    }

    #[test]
    fn a_new_member_is_announced_only_to_clients_that_rebalance() {
        let clients = clients();
        let members: Vec<_> = (0..4)
            .map(|connection_id| {
                Arc::new(FakeChannel {
                    connection_id,
                    rebalances: connection_id % 2 == 0,
                    ..FakeChannel::default()
                })
            })
            .collect();
        for member in &members {
            register(&clients, member, &["G"]).unwrap();
        }
        let notified: Vec<_> = members.iter().map(|member| member.notified.load(Relaxed)).collect();
        assert_eq!(notified, [4, 0, 2, 0]);
    }
}
