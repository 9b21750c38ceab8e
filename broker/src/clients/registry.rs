//! The registry of clients. It does no I/O, is generic over the connection, and takes the time as an argument.
//!
//! Invariant: a closed or timed-out connection is in no group, and a group without members does not exist. Everything
//! that heartbeats can grow has a limit. Heartbeats write to the registry; pulls and sends read it.

use super::consumers::{ConsumerGroup, ConsumerSettings};
use super::copied_groups::CopiedGroups;
use super::departed_groups::{DepartedGroup, DepartedGroups};
use super::filters::known_filters::KnownFilters;
use super::filters::subscription::Subscription;
use super::filters::subscription_filter::SubscriptionFilter;
use super::filters::topic_filters::SeenMember;
use super::limits::subscription_bytes;
use super::members::{MemberFilters, comparable_subscriptions};
use super::producers::Producers;
use crate::error::BrokerError;
use crate::request::ClientChannel;
use protocol::body::{MessageModel, SubscriptionData};
use protocol::{LanguageCode, topic};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The group of the producer inside each consumer. Source: RocketMQ `MixAll.CLIENT_INNER_PRODUCER_GROUP`.
pub(crate) const CLIENT_INNER_PRODUCER: &str = "CLIENT_INNER_PRODUCER";

/// One client in one group.
#[derive(Debug, Clone)]
pub struct Client<C = Arc<dyn ClientChannel>> {
    /// The connection's id.
    pub connection_id: u64,
    /// The channel to the client.
    pub channel: C,
    /// `ip@instance`.
    pub client_id: Arc<str>,
    /// The user who signed its heartbeat; empty without authentication.
    pub user: Arc<str>,
    /// The client's namespace; empty if it has none.
    pub namespace: Arc<str>,
    /// The client's programming language.
    pub language: LanguageCode,
    /// The client's protocol version.
    pub version: i32,
    /// When it last sent a heartbeat.
    pub last_heartbeat: Instant,
    /// The last heartbeat in Unix milliseconds, for display.
    pub last_heartbeat_ms: i64,
}

/// The limits for what heartbeats can grow.
#[derive(Debug, Clone, Copy)]
pub struct RegistryLimits {
    /// Producer groups, and separately consumer groups.
    pub groups: usize,
    /// Groups of one connection.
    pub groups_per_connection: usize,
    /// Topics that one group subscribes to.
    pub topics_per_group: usize,
    /// Bytes of all subscriptions.
    pub bytes: usize,
    /// Bytes of the subscriptions from one connection.
    pub bytes_per_connection: usize,
}

impl Default for RegistryLimits {
    fn default() -> Self {
        Self {
            groups: 100_000,
            groups_per_connection: 4_096,
            topics_per_group: 4_096,
            bytes: 256 << 20,
            bytes_per_connection: 16 << 20,
        }
    }
}

/// The effect of a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegisterResult {
    /// No change.
    Unchanged,
    /// The group has a new member: its members must rebalance.
    Joined,
    /// The group's subscriptions changed: its members must rebalance.
    Changed,
    /// A limit was reached, and the client is not registered.
    LimitReached {
        /// What the limit counts.
        what: &'static str,
        /// The limit's value.
        max: usize,
    },
}

/// The result of a scan for idle clients.
#[derive(Debug)]
pub struct ExpiredClients<C> {
    /// Timed-out connections, which the caller must close.
    pub connections: Vec<C>,
    /// Consumer groups that lost a member.
    pub changed_groups: BTreeSet<String>,
}

#[derive(Debug, Default)]
struct Memberships {
    producers: HashSet<Box<str>>,
    /// For each group the bytes of the subscriptions in its last heartbeat.
    consumers: HashMap<Box<str>, usize>,
}

impl Memberships {
    /// The bytes of the connection's subscriptions, if those of `group` are replaced by `bytes`.
    fn bytes_after_update(&self, group: &str, bytes: usize) -> usize {
        let others = self.consumers.iter().filter(|(other, _)| ***other != *group);
        others.map(|(_, bytes)| bytes).sum::<usize>() + bytes
    }

    fn len(&self) -> usize {
        self.producers.len() + self.consumers.len()
    }
}

/// The connected clients.
#[derive(Debug)]
pub struct ClientRegistry<C = Arc<dyn ClientChannel>> {
    producers: Producers<C>,
    consumers: HashMap<Box<str>, ConsumerGroup<C>>,
    /// *Copies*: members known only from other replicas, which have sent no heartbeat here yet.
    pub(super) copied: CopiedGroups,
    departed: DepartedGroups,
    /// The filters of the consumers, also of those that have lost their connections.
    pub(super) filters: KnownFilters,
    connections: HashMap<u64, Memberships>,
    limits: RegistryLimits,
    /// Bytes of the subscriptions of all groups.
    bytes: usize,
    /// Bytes of the members' own filters. Together with `filters`, limited to half of `limits.bytes`.
    filter_bytes: usize,
}

impl<C: Clone> ClientRegistry<C> {
    /// An empty registry.
    pub fn new(limits: RegistryLimits) -> Self {
        Self {
            producers: Producers::default(),
            consumers: HashMap::new(),
            copied: CopiedGroups::default(),
            departed: DepartedGroups::default(),
            filters: KnownFilters::default(),
            connections: HashMap::new(),
            limits,
            bytes: 0,
            filter_bytes: 0,
        }
    }

    /// Registers a producer after a heartbeat.
    pub fn register_producer(&mut self, group: &str, client: &Client<C>) -> RegisterResult {
        let is_known_group = self.producers.groups.contains_key(group);
        if !is_known_group && self.producers.groups.len() >= self.limits.groups {
            return RegisterResult::LimitReached { what: "producer groups", max: self.limits.groups };
        }
        let memberships = self.connections.entry(client.connection_id).or_default();
        if !memberships.producers.contains(group) {
            if memberships.len() >= self.limits.groups_per_connection {
                return RegisterResult::LimitReached {
                    what: "groups of one connection",
                    max: self.limits.groups_per_connection,
                };
            }
            memberships.producers.insert(group.into());
        }
        if self.producers.put(group, client) { RegisterResult::Joined } else { RegisterResult::Unchanged }
    }

    /// Registers a consumer after a heartbeat.
    pub fn register_consumer(
        &mut self,
        group: &str,
        settings: ConsumerSettings,
        subscriptions: Vec<SubscriptionData>,
        client: &Client<C>,
    ) -> RegisterResult {
        let is_known_group = self.consumers.contains_key(group);
        if !is_known_group && self.consumers.len() >= self.limits.groups {
            return RegisterResult::LimitReached { what: "consumer groups", max: self.limits.groups };
        }
        if let Some(full) = self.exceeded_limit(group, &subscriptions) {
            return full;
        }
        let new_bytes = subscriptions.iter().map(subscription_bytes).sum();
        let memberships = self.connections.entry(client.connection_id).or_default();
        let is_member = memberships.consumers.contains_key(group);
        if !is_member && memberships.len() >= self.limits.groups_per_connection {
            return RegisterResult::LimitReached {
                what: "groups of one connection",
                max: self.limits.groups_per_connection,
            };
        }
        if memberships.bytes_after_update(group, new_bytes) > self.limits.bytes_per_connection {
            return RegisterResult::LimitReached {
                what: "bytes of subscriptions of one connection",
                max: self.limits.bytes_per_connection,
            };
        }
        memberships.consumers.insert(group.into(), new_bytes);
        let members = self.consumers.entry(group.into()).or_insert_with(|| ConsumerGroup::new(settings));
        let is_new = members.join(client, settings);
        let is_changed = self.replace_subscriptions(group, subscriptions);
        match (is_new, is_changed) {
            // The member was already listed as a copy, so no rebalance is needed.
            (true, _) if self.copied.remove(group, &client.client_id) => RegisterResult::Unchanged,
            (true, _) => RegisterResult::Joined,
            (false, true) => RegisterResult::Changed,
            (false, false) => RegisterResult::Unchanged,
        }
    }

    /// The limit of the group, or of all groups together, that these subscriptions would exceed.
    fn exceeded_limit(&self, group: &str, subscriptions: &[SubscriptionData]) -> Option<RegisterResult> {
        if subscriptions.len() > self.limits.topics_per_group {
            return Some(RegisterResult::LimitReached {
                what: "topics of one consumer group",
                max: self.limits.topics_per_group,
            });
        }
        let before = self.consumers.get(group).map_or(0, |group| group.bytes);
        let after: usize = subscriptions.iter().map(subscription_bytes).sum();
        let is_too_large = after > before && self.bytes - before + after > self.limits.bytes;
        is_too_large.then_some(RegisterResult::LimitReached {
            what: "bytes of all subscriptions",
            max: self.limits.bytes,
        })
    }

    /// Replaces the subscriptions of an existing group; returns whether they changed.
    fn replace_subscriptions(&mut self, group: &str, subscriptions: Vec<SubscriptionData>) -> bool {
        let Some(members) = self.consumers.get_mut(group) else { return false };
        let before = members.bytes;
        let is_changed = members.subscribe(subscriptions);
        self.bytes = self.bytes - before + members.bytes;
        is_changed
    }

    /// The client id of a connection; `None` unless it is in a consumer group.
    pub fn consumer_id(&self, connection_id: u64) -> Option<Arc<str>> {
        let groups = &self.connections.get(&connection_id)?.consumers;
        let members = &self.consumers.get(groups.keys().next()?)?.members;
        members.get(&connection_id).map(|client| Arc::clone(&client.client_id))
    }

    /// Applies subscriptions that a client reported outside a heartbeat.
    pub fn subscribe(&mut self, group: &str, subscriptions: Vec<SubscriptionData>) {
        if self.exceeded_limit(group, &subscriptions).is_none() {
            self.replace_subscriptions(group, subscriptions);
        }
    }

    /// Records a member's own filters. Beyond the memory limit they are treated as unknown.
    pub(super) fn set_member_filters(
        &mut self,
        group: &str,
        connection_id: u64,
        subscriptions: &[SubscriptionData],
        now: Instant,
    ) {
        let subscriptions = comparable_subscriptions(group, subscriptions);
        let subscriptions =
            if self.has_capacity_for_filters(&subscriptions) { &subscriptions[..] } else { &[] };
        let Some(ConsumerGroup { members, member_info: local, .. }) = self.consumers.get_mut(group) else {
            return;
        };
        let mut filters = MemberFilters::from_subscriptions(subscriptions);
        // Members that join one after the other nearly always have the same filters, and one copy serves them all.
        if let Some((_, previous)) = local.range(..connection_id).next_back()
            && previous.filters == filters
        {
            filters = previous.filters.clone();
        }
        let Some((client, member)) = members.get(&connection_id).zip(local.get_mut(&connection_id)) else {
            return;
        };
        let before = std::mem::replace(&mut member.filters, filters);
        self.filter_bytes += member.filters.bytes();
        let by_topic: BTreeMap<_, _> = subscriptions.iter().map(|data| (&data.topic, data)).collect();
        for (topic, text) in &*member.filters.0 {
            self.filters
                .update(group, topic, |filters| filters.add(text, by_topic[topic], &client.client_id, now));
        }
        self.release_filters(group, &before, None);
    }

    pub(super) fn has_capacity_for_filters(&self, subscriptions: &[SubscriptionData]) -> bool {
        let new_bytes: usize = subscriptions.iter().map(subscription_bytes).sum();
        self.filter_bytes + self.filters.bytes + new_bytes <= self.limits.bytes / 2
    }

    /// Whether a group has members, and the last heartbeat says that they broadcast.
    pub(super) fn broadcasts(&self, group: &str) -> bool {
        let group = self.consumers.get(group);
        group.is_some_and(|group| group.settings.message_model == MessageModel::Broadcasting)
    }

    /// Releases a member's filters. `last_seen` is `None` if the member unregistered or replaced them.
    fn release_filters(
        &mut self,
        group: &str,
        member_filters: &MemberFilters,
        last_seen: Option<SeenMember<'_>>,
    ) {
        self.filter_bytes -= member_filters.bytes();
        for (topic, text) in &*member_filters.0 {
            self.filters.update(group, topic, |filters| filters.remove(text, last_seen));
        }
        if let Some(members) = self.consumers.get_mut(group) {
            self.bytes -= members.bytes;
            members.replace_unused_subscriptions(|name| {
                self.filters.get(group, name).filter(|_| !topic::is_retry(name))
            });
            self.bytes += members.bytes;
        }
    }

    /// Removes a producer from its group.
    pub fn unregister_producer(&mut self, group: &str, connection_id: u64) {
        self.producers.remove(group, connection_id);
        if let Some(memberships) = self.connections.get_mut(&connection_id) {
            memberships.producers.remove(group);
        }
    }

    /// Removes a consumer from its group; returns whether it was a member.
    pub fn unregister_consumer(&mut self, group: &str, connection_id: u64) -> bool {
        if let Some(memberships) = self.connections.get_mut(&connection_id) {
            memberships.consumers.remove(group);
        }
        self.leave(group, connection_id, None)
    }

    /// Removes a closed connection, whose client was last seen at `seen_at`. Returns the consumer groups that lost a member.
    pub fn remove_connection(&mut self, connection_id: u64, seen_at: Instant) -> BTreeSet<String> {
        let Some(memberships) = self.connections.remove(&connection_id) else { return BTreeSet::new() };
        for group in &memberships.producers {
            self.producers.remove(group, connection_id);
        }
        let left =
            memberships.consumers.into_keys().filter(|group| self.leave(group, connection_id, Some(seen_at)));
        left.map(String::from).collect()
    }

    /// Removes the clients that sent no heartbeat for longer than `idle_timeout`.
    pub fn expire(&mut self, now: Instant, idle_timeout: Duration) -> ExpiredClients<C> {
        let is_idle =
            |client: &Client<C>| now.saturating_duration_since(client.last_heartbeat) > idle_timeout;
        let producers = self.producers.groups.values().flat_map(HashMap::values);
        let consumers = self.consumers.values().flat_map(|group| group.members.values());
        let idle: HashMap<u64, Client<C>> = producers
            .chain(consumers)
            .filter(|client| is_idle(client))
            .map(|client| (client.connection_id, client.clone()))
            .collect();
        let mut changed_groups = BTreeSet::new();
        for client in idle.values() {
            changed_groups.append(&mut self.remove_connection(client.connection_id, client.last_heartbeat));
        }
        ExpiredClients {
            connections: idle.into_values().map(|client| client.channel).collect(),
            changed_groups,
        }
    }

    /// A consumer group; `None` if it has no members.
    pub fn consumer_group(&self, group: &str) -> Option<&ConsumerGroup<C>> {
        self.consumers.get(group)
    }

    /// All consumer groups that have members, with their names.
    pub fn consumer_groups(&self) -> impl Iterator<Item = (&str, &ConsumerGroup<C>)> {
        self.consumers.iter().map(|(name, group)| (&**name, group))
    }

    /// The settings of a group, and its subscription to a topic.
    pub fn subscription(
        &self,
        group: &str,
        topic: &str,
    ) -> Option<(ConsumerSettings, Option<Arc<Subscription>>)> {
        let local = self.consumers.get(group).map(|group| (group.settings, group.subscriptions.get(topic)));
        let copied = self.copied.get(group).map(|group| (group.settings, group.subscriptions.get(topic)));
        let newest = copied
            .into_iter()
            .chain(local)
            .max_by_key(|(_, known)| known.map(|known| known.data.sub_version));
        newest.map(|(settings, subscription)| (settings, subscription.cloned()))
    }

    /// The ids of the members that share a group's queues, copies included, in order.
    pub(crate) fn member_ids(&self, group: &str) -> Vec<String> {
        let mut ids = self.consumers.get(group).map(ConsumerGroup::client_ids).unwrap_or_default();
        let copied = self.copied.get(group).into_iter().flat_map(|group| group.members());
        ids.extend(copied.map(|member| member.client_id.clone()));
        ids.into_iter().collect()
    }

    /// Like [`Self::subscription`]; for a group without members, as it was when the last one left.
    pub(crate) fn last_subscription(
        &self,
        group: &str,
        topic: &str,
    ) -> Option<(ConsumerSettings, Option<Arc<Subscription>>)> {
        self.subscription(group, topic).or_else(|| {
            let departed = self.departed.get(group)?;
            Some((departed.settings, departed.subscriptions.get(topic).cloned()))
        })
    }

    /// A group's last filter for a topic, unless its members disagree about it.
    pub(crate) fn agreed_filter(&self, group: &str, topic: &str) -> Option<Arc<SubscriptionFilter>> {
        if self.filters.get(group, topic).is_some_and(|filters| filters.disagreeing_since().is_some()) {
            return None;
        }
        self.last_subscription(group, topic)?.1?.filter.clone().ok()
    }

    /// A group's filters that need message properties, by topic.
    pub fn property_filters(&self, group: &str) -> BTreeMap<Box<str>, Arc<SubscriptionFilter>> {
        let subscriptions = self.consumers.get(group).into_iter().flat_map(|group| &group.subscriptions);
        let filters = subscriptions.filter_map(|(topic, subscription)| {
            let filter = subscription.filter.as_ref().ok().filter(|filter| filter.needs_whole_message())?;
            Some((topic.clone(), Arc::clone(filter)))
        });
        filters.collect()
    }

    /// The groups whose members subscribe to a topic.
    pub fn subscribed_groups(&self, topic: &str) -> BTreeSet<String> {
        let groups = self.consumers.iter().filter(|(_, group)| group.subscriptions.contains_key(topic));
        groups.map(|(name, _)| name.to_string()).collect()
    }

    /// The producers of a group.
    pub fn producers_in_group(&self, group: &str) -> Vec<Client<C>> {
        self.producers.groups.get(group).into_iter().flat_map(HashMap::values).cloned().collect()
    }

    /// The client id of a connection; `None` unless it is in this producer group.
    pub(crate) fn producer_id(&self, group: &str, connection_id: u64) -> Option<&str> {
        Some(&self.producers.groups.get(group)?.get(&connection_id)?.client_id)
    }

    /// The groups that have a producer.
    pub fn producer_groups(&self) -> Vec<String> {
        self.producers.groups.keys().map(|group| group.to_string()).collect()
    }

    /// Whether any application has a producer. The producers inside consumers, for messages that they send back, do not count.
    pub fn has_producers(&self) -> bool {
        self.producers.groups.keys().any(|group| &**group != CLIENT_INNER_PRODUCER)
    }

    /// The number of producers, without those inside consumers. A connection counts once per group.
    pub fn producer_count(&self) -> usize {
        let groups = self.producers.groups.iter().filter(|(group, _)| &***group != CLIENT_INNER_PRODUCER);
        groups.map(|(_, members)| members.len()).sum()
    }

    /// The producer with this id, whatever its group.
    pub fn producer(&self, client_id: &str) -> Option<&Client<C>> {
        let mut producers = self.producers.groups.values().flat_map(HashMap::values);
        producers.find(|client| &*client.client_id == client_id)
    }

    /// All producers by group.
    pub fn all_producers(&self) -> BTreeMap<String, Vec<Client<C>>> {
        let groups = self.producers.groups.iter();
        groups.map(|(group, members)| (group.to_string(), members.values().cloned().collect())).collect()
    }

    /// The numbers of producer groups and of consumer groups that have members.
    pub fn group_counts(&self) -> (usize, usize) {
        (self.producers.groups.len(), self.consumers.len())
    }

    /// Removes a consumer, and returns whether it was a member. `seen_at` is `None` if it unregistered.
    fn leave(&mut self, group: &str, connection_id: u64, seen_at: Option<Instant>) -> bool {
        let Some(members) = self.consumers.get_mut(group) else { return false };
        let Some(client) = members.members.remove(&connection_id) else { return false };
        if let Some(member) = members.member_info.remove(&connection_id) {
            let seen_at = seen_at.filter(|_| member.settings.message_model != MessageModel::Broadcasting);
            self.release_filters(
                group,
                &member.filters,
                seen_at.map(|at| SeenMember { client_id: &client.client_id, at }),
            );
        }
        if let Some(members) = self.consumers.get_mut(group).filter(|group| group.members.is_empty()) {
            self.bytes -= members.bytes;
            let (settings, bytes) = (members.settings, members.bytes);
            let subscriptions = std::mem::take(&mut members.subscriptions);
            self.departed.add(DepartedGroup { name: group.into(), settings, subscriptions, bytes });
            self.consumers.remove(group);
        }
        true
    }

    /// Refuses a consumer whose group has members of another namespace. Broadcasting groups are exempt.
    pub(super) fn check_namespace(&self, group: &str, namespace: &str) -> Result<(), BrokerError> {
        let Some(known) = self.consumer_group(group).filter(|_| !namespace.is_empty()) else { return Ok(()) };
        if known.settings.message_model == MessageModel::Broadcasting {
            return Ok(());
        }
        match known.members().find(|member| !member.namespace.is_empty()) {
            Some(member) if *member.namespace != *namespace => Err(BrokerError::NamespaceDiffers {
                group: group.to_owned(),
                own: namespace.to_owned(),
                other: member.namespace.to_string(),
            }),
            _ => Ok(()),
        }
    }

    /// The filter text from a connection's heartbeats.
    pub(super) fn member_filter_text(&self, group: &str, topic: &str, connection_id: u64) -> Option<&str> {
        self.consumer_group(group)?.member_info.get(&connection_id)?.filters.0.get(topic).map(String::as_str)
    }
}

#[cfg(test)]
#[path = "registry_tests.rs"]
mod tests;
