//! The members and subscriptions of each consumer group.
//!
//! Invariant: a group exists only while it has a member. Its topics come from the last heartbeat, and for each topic
//! the filter with the highest version wins, as in RocketMQ. Unlike in RocketMQ, a filter is replaced once no member
//! uses it.

use super::filters::subscription::Subscription;
use super::filters::topic_filters::TopicFilters;
use super::members::{MemberFilters, MemberInfo, filter_text_of};
use super::registry::Client;
use protocol::body::{ConsumeFromWhere, ConsumeType, ConsumerRunningInfo, MessageModel, SubscriptionData};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// How a group consumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumerSettings {
    /// Push or pull.
    pub consume_type: ConsumeType,
    /// Clustering or broadcasting.
    pub message_model: MessageModel,
    /// Where a new group starts.
    pub consume_from_where: ConsumeFromWhere,
}

impl ConsumerSettings {
    /// Whether the consumers always start at the group's committed offsets. Only clustering push consumers do.
    pub(crate) fn starts_at_committed_offsets(self) -> bool {
        self.consume_type == ConsumeType::ConsumePassively && self.message_model == MessageModel::Clustering
    }
}

/// One group of consumers.
#[derive(Debug, Clone)]
pub struct ConsumerGroup<C> {
    /// How it consumes.
    pub settings: ConsumerSettings,
    /// The group's subscriptions, by topic.
    pub subscriptions: BTreeMap<Box<str>, Arc<Subscription>>,
    pub(crate) members: HashMap<u64, Client<C>>,
    /// Each member's own settings and filters. Like `members`, keyed by connection id.
    pub(super) member_info: BTreeMap<u64, MemberInfo>,
    /// The approximate memory of the subscriptions.
    pub(crate) bytes: usize,
}

impl<C: Clone> ConsumerGroup<C> {
    pub(crate) fn new(settings: ConsumerSettings) -> Self {
        Self {
            settings,
            subscriptions: BTreeMap::new(),
            members: HashMap::new(),
            member_info: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// The clients of the group.
    pub fn members(&self) -> impl Iterator<Item = &Client<C>> {
        self.members.values()
    }

    pub(crate) fn members_with_info(&self) -> impl Iterator<Item = (&Client<C>, &MemberInfo)> {
        self.member_info
            .iter()
            .filter_map(|(connection, member)| Some((self.members.get(connection)?, member)))
    }

    /// The ids of its clients, each once.
    pub fn client_ids(&self) -> BTreeSet<String> {
        self.members.values().map(|client| client.client_id.to_string()).collect()
    }

    /// The member with this id.
    pub fn find(&self, client_id: &str) -> Option<&Client<C>> {
        self.members.values().find(|client| &*client.client_id == client_id)
    }

    /// What tools get instead of an unreachable member's own running info. Source: RocketMQ `ConsumerRunningInfo`.
    pub(super) fn running_info(&self) -> ConsumerRunningInfo {
        ConsumerRunningInfo {
            properties: [("PROP_CONSUME_TYPE".to_owned(), self.settings.consume_type.name().to_owned())]
                .into(),
            subscription_set: self.subscriptions.values().map(|known| known.data.clone()).collect(),
            ..ConsumerRunningInfo::default()
        }
    }

    /// Adds or renews a member; returns whether it is new.
    pub(crate) fn join(&mut self, client: &Client<C>, settings: ConsumerSettings) -> bool {
        self.settings = settings;
        let new = || MemberInfo {
            joined_ms: client.last_heartbeat_ms,
            settings,
            filters: MemberFilters::default(),
        };
        self.member_info.entry(client.connection_id).or_insert_with(new).settings = settings;
        self.members.insert(client.connection_id, client.clone()).is_none()
    }

    /// Replaces each subscription whose filter no connected member uses with the members' newest one.
    pub(super) fn replace_unused_subscriptions<'a>(
        &mut self,
        filters_of: impl Fn(&str) -> Option<&'a TopicFilters>,
    ) {
        for (topic, subscription) in &mut self.subscriptions {
            if let Some(filters) = filters_of(topic)
                && !filters.is_used_by_connected_member(&filter_text_of(&subscription.data))
                && let Some(data) = filters.newest_connected_subscription()
            {
                self.bytes -= subscription.bytes;
                *subscription = Arc::new(Subscription::new(data));
                self.bytes += subscription.bytes;
            }
        }
    }

    /// Applies the subscriptions of a heartbeat; returns whether they changed.
    pub(crate) fn subscribe(&mut self, subscriptions: Vec<SubscriptionData>) -> bool {
        let mut changed = false;
        let mut topics: BTreeSet<Box<str>> = BTreeSet::new();
        for data in subscriptions {
            topics.insert(data.topic.as_str().into());
            let known = self.subscriptions.get(data.topic.as_str());
            let is_newer = known.is_none_or(|known| data.sub_version > known.data.sub_version);
            if !is_newer {
                continue;
            }
            changed |= known.is_none_or(|known| known.data.sub_string != data.sub_string);
            self.subscriptions.insert(data.topic.as_str().into(), Arc::new(Subscription::new(data)));
        }
        let before = self.subscriptions.len();
        self.subscriptions.retain(|topic, _| topics.contains(topic));
        self.bytes = self.subscriptions.values().map(|subscription| subscription.bytes).sum();
        changed | (self.subscriptions.len() != before)
    }
}
