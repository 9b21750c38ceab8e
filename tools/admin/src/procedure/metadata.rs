//! The metadata that `addBroker` copies, and the requests that create what the new broker name is missing.
//!
//! Invariant: nothing is deleted, and an existing topic keeps its queues.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use config::{SEND_LIMITS, SendLimits};
use daemon::{ConfigValue, Properties};
use diagnostics::GroupsByTopic;
use protocol::body::{
    Body, CreateTopicListRequestBody, FORBIDDEN_TO_READ, MessageQueue, MessageRequestModeSerializeWrapper,
    SetMessageRequestModeRequestBody, SubscriptionGroupConfig, SubscriptionGroupList, TopicConfig,
};
use protocol::header::UpdateGroupForbiddenRequestHeader;
use protocol::{RemotingCommand, RequestCode, topic};

use super::access::AccessMetadata;
use super::broker_kind::BrokerKind;
use super::copy_step::{CopyStep, differing_entries};
use super::other_brokers::BrokerState;
use super::{fetch_if_supported, join_commas, settings, update_setting_request};
use crate::error::AdminError;
use crate::offsets::commit_offset_request;
use crate::session::Session;
use crate::topics::{create_or_update_request, is_ordered, is_static, with_plus_prefixed_attributes};

/// The maximum number of topics or consumer groups in one request.
const BATCH_MAX: usize = 100;
pub(super) const SETTING_NOUN: &str = "setting";

pub(super) struct BrokerMetadata<'a> {
    state: &'a BrokerState,
    pub broker_kind: BrokerKind,
    pub access: AccessMetadata,
    /// The consume modes (pull or POP), each for one consumer group and topic.
    modes: Vec<SetMessageRequestModeRequestBody>,
}

pub(super) struct MissingMetadata {
    /// In execution order; no step is empty.
    pub steps: Vec<CopyStep>,
    /// Whether the steps add queues or offsets, so that the broker must stay closed to producers until they are done.
    pub adds_queues: bool,
    /// The groups, users and ACLs that the steps would change, if the broker already has application topics.
    pub overwritten: Vec<String>,
    pub notes: Vec<String>,
}

impl<'a> BrokerMetadata<'a> {
    pub async fn fetch(session: &Session, state: &'a BrokerState) -> Result<Self, AdminError> {
        let address = &state.address;
        let broker_kind = BrokerKind::detect(session, address).await?;
        let modes: Option<MessageRequestModeSerializeWrapper> = match broker_kind {
            BrokerKind::RocketMq4 => None,
            _ => fetch_if_supported(session, address, RequestCode::GetAllMessageRequestMode).await?,
        };
        let modes = modes.unwrap_or_default();
        Ok(Self {
            state,
            broker_kind,
            access: AccessMetadata::fetch(session, address, broker_kind, &state.settings).await?,
            modes: modes.message_request_mode_map.into_values().flat_map(BTreeMap::into_values).collect(),
        })
    }

    /// Compares this broker name with `sources`. `groups_by_topic` covers the whole cluster, and `omits_ordered_topics` omits
    /// ordered topics.
    pub fn missing(
        &self,
        sources: &[Self],
        groups_by_topic: &GroupsByTopic,
        omits_ordered_topics: bool,
    ) -> anyhow::Result<MissingMetadata> {
        let is_in_use = self.state.has_application_topics();
        let from_sources = Vec::from_iter(sources.iter().map(|source| &source.state.settings));
        let has_light_queues = |settings: &Properties| settings.get("enableLmq") == Some("true");
        ensure!(
            self.broker_kind == BrokerKind::Trireme
                || has_light_queues(&self.state.settings)
                || !from_sources.iter().copied().any(has_light_queues),
            "it would acknowledge messages for light queues, but not deliver them to any: give it enableLmq=true, like the others"
        );
        // Copy no settings to RocketMQ: its defaults differ, and so do the settings that it can change at run time.
        let keeps_settings = is_in_use || self.broker_kind != BrokerKind::Trireme;
        let settings::SettingDifferences { copied, mut notes } =
            settings::compare(&self.state.settings, &from_sources, keeps_settings);
        let settings = CopyStep {
            noun: SETTING_NOUN,
            names: copied.iter().map(|(key, value)| format!("{key}={value}")).collect(),
            requests: vec![
                RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(copied.to_text()),
            ],
        };
        let topics = self.topics_to_create(sources, omits_ordered_topics, &mut notes);
        let offsets = self.offset_step(sources, groups_by_topic, &topics)?;
        let adds_queues = !topics.is_empty() || !offsets.names.is_empty();
        let topics = self.topic_step(&topics, &mut notes);
        let from_sources = Vec::from_iter(sources.iter().map(|source| &source.access));
        let access = self.access.missing_steps(&from_sources, &mut notes)?;
        let groups = self.group_step(sources);
        let own_groups = &self.state.groups.subscription_group_table;
        let overwritten = (groups.names.iter().filter(|name| own_groups.contains_key(*name)))
            .chain(access.iter().flat_map(|step| &step.names).filter(|name| self.access.has(name)))
            .filter(|_| is_in_use)
            .cloned()
            .collect();
        let mut steps = Vec::from_iter(settings.unless_empty_or_unsupported(true, &mut notes));
        steps.extend(access);
        // Create groups before topics: consumers connect as soon as the topics exist.
        for (step, is_supported) in [
            (groups, true),
            (self.mode_step(sources), self.broker_kind != BrokerKind::RocketMq4),
            (self.forbidden_step(sources), self.broker_kind != BrokerKind::RocketMq4),
            (self.send_limit_step(sources), self.broker_kind == BrokerKind::Trireme),
            (topics, true),
            (offsets, true),
        ] {
            steps.extend(step.unless_empty_or_unsupported(is_supported, &mut notes));
        }
        Ok(MissingMetadata { steps, adds_queues, overwritten, notes })
    }

    /// Copies differing groups as well as missing ones, because a consumer may have auto-created its group with
    /// defaults.
    fn group_step(&self, sources: &[Self]) -> CopyStep {
        let all = sources.iter().flat_map(|source| source.state.groups.subscription_group_table.values());
        let own = self.state.groups.subscription_group_table.values();
        let is_same = |own: &_, other: &_| match self.broker_kind {
            BrokerKind::RocketMq4 => rocketmq4_fields(own) == rocketmq4_fields(other),
            _ => own == other,
        };
        let outdated = differing_entries(own, all, |group| group.group_name.clone(), is_same);
        if self.broker_kind != BrokerKind::Trireme {
            // Only later RocketMQ releases accept a list. Each attribute needs a `+` or `-` prefix.
            let entries = outdated.into_iter().map(|(name, group)| {
                let own = self.state.groups.subscription_group_table.get(&name);
                let removed = own.into_iter().flat_map(|own| own.attributes.keys());
                let removed = removed.filter(|key| !group.attributes.contains_key(*key));
                let attributes =
                    (group.attributes.iter().map(|(key, value)| (format!("+{key}"), value.clone())))
                        .chain(removed.map(|key| (format!("-{key}"), String::new())));
                let group = SubscriptionGroupConfig { attributes: attributes.collect(), ..group.clone() };
                (
                    name,
                    RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroup)
                        .with_body(group.encode()),
                )
            });
            return CopyStep::new("group", entries);
        }
        let (names, configs): (Vec<_>, Vec<_>) = outdated.into_iter().unzip();
        let requests = configs.chunks(BATCH_MAX).map(|batch| {
            let body = SubscriptionGroupList { group_config_list: batch.iter().copied().cloned().collect() };
            RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroupList)
                .with_body(body.encode())
        });
        CopyStep { noun: "group", names, requests: requests.collect() }
    }

    fn mode_step(&self, sources: &[Self]) -> CopyStep {
        let all = sources.iter().flat_map(|source| &source.modes);
        let outdated = differing_entries(
            &self.modes,
            all,
            |mode| format!("{} in {}", mode.consumer_group, mode.topic),
            PartialEq::eq,
        );
        let request = RemotingCommand::request(RequestCode::SetMessageRequestMode);
        CopyStep::new(
            "consume mode",
            outdated.into_iter().map(|(name, mode)| (name, request.clone().with_body(mode.encode()))),
        )
    }

    /// The pairs of a group and a topic that it may not read.
    fn forbidden_pairs(&self) -> BTreeSet<(&str, &str)> {
        let groups = self.state.groups.forbidden_table.iter().flatten();
        let pairs =
            groups.flat_map(|(group, topics)| topics.iter().map(move |(name, bits)| (group, name, bits)));
        pairs
            .filter(|(.., bits)| *bits & FORBIDDEN_TO_READ != 0)
            .map(|(group, name, _)| (group.as_str(), name.as_str()))
            .collect()
    }

    fn forbidden_step(&self, sources: &[Self]) -> CopyStep {
        let (all, own) =
            (BTreeSet::from_iter(sources.iter().flat_map(Self::forbidden_pairs)), self.forbidden_pairs());
        let entries = all.difference(&own).map(|&(group, name)| {
            let header = UpdateGroupForbiddenRequestHeader {
                group: group.into(),
                topic: name.into(),
                readable: Some(false),
            };
            (
                format!("{group} in {name}"),
                RemotingCommand::request_with(RequestCode::UpdateAndGetGroupForbidden, &header),
            )
        });
        CopyStep::new("forbidden subscription", entries)
    }

    fn send_limits(&self) -> SendLimits {
        self.state.settings.get(SEND_LIMITS).and_then(SendLimits::parse).unwrap_or_default()
    }

    /// Copies only missing limits: this broker's machines may be larger or smaller than the others.
    fn send_limit_step(&self, sources: &[Self]) -> CopyStep {
        let (mut limits, mut names) = (self.send_limits(), Vec::new());
        for limit in sources.iter().flat_map(|source| source.send_limits().all().to_vec()) {
            if limits.get(limit.scope, &limit.name).is_none() {
                names.push(format!("{} {}", limit.scope.name(), limit.name));
                limits = limits.with(limit);
            }
        }
        CopyStep {
            noun: "send limit",
            names,
            requests: vec![update_setting_request(SEND_LIMITS, limits.print())],
        }
    }

    /// The topics to create. Retry topics are among them, because tools find a group's brokers through that topic's route.
    fn topics_to_create<'s>(
        &self,
        sources: &'s [Self],
        omits_ordered_topics: bool,
        notes: &mut Vec<String>,
    ) -> BTreeMap<&'s str, &'s TopicConfig> {
        let mut all = BTreeMap::<&str, Vec<&TopicConfig>>::new();
        for (name, config) in sources.iter().flat_map(|source| &source.state.topics) {
            // RocketMQ's retry topics for POP can have a name that no request may create.
            let is_pop_retry = topic::is_retry(name) && topic::validate(name).is_err();
            if !topic::is_dlq(name) && !is_pop_retry && !self.state.topics.contains_key(name) {
                all.entry(name).or_default().push(config);
            }
        }
        let (mut topics, mut ordered) = (BTreeMap::new(), Vec::new());
        for (name, configs) in all {
            match configs[..] {
                [first, ..] if is_static(first) => notes.push(format!("the static topic {name} is left out")),
                [only] if is_ordered(only) && only.write_queue_nums == 1 => {
                    notes.push(format!("the ordered topic {name} is left out: its single queue keeps all its messages in order"));
                }
                _ if omits_ordered_topics && configs.iter().any(|config| is_ordered(config)) => {
                    notes
                        .push(format!("the ordered topic {name} is left out: its keys stay in their queues"));
                }
                _ => {
                    ordered.extend(is_ordered(configs[0]).then_some(name));
                    topics.insert(name, configs[0]);
                }
            }
        }
        if !ordered.is_empty() {
            notes.push(format!(
                "the keys of these topics move to other queues, which can break their order: {}",
                join_commas(ordered)
            ));
        }
        topics
    }

    fn topic_step(&self, topics: &BTreeMap<&str, &TopicConfig>, notes: &mut Vec<String>) -> CopyStep {
        let mut configs = Vec::from_iter(topics.values().map(|&config| config.clone()));
        for config in configs.iter_mut().filter(|_| self.broker_kind != BrokerKind::Trireme) {
            if config.attributes.remove(topic::DEDUP_WINDOW).is_some() {
                notes.push(format!(
                    "RocketMQ has no {}, so it stores repeated sends to {}",
                    topic::DEDUP_WINDOW,
                    config.topic_name
                ));
            }
        }
        let configs = Vec::from_iter(configs.into_iter().map(with_plus_prefixed_attributes));
        let list = |batch: &[TopicConfig]| {
            let body = CreateTopicListRequestBody { topic_config_list: batch.to_vec() };
            RemotingCommand::request(RequestCode::UpdateAndCreateTopicList).with_body(body.encode())
        };
        let requests = match self.broker_kind {
            BrokerKind::Trireme => configs.chunks(BATCH_MAX).map(list).collect(),
            _ => configs.iter().map(create_or_update_request).collect(),
        };
        CopyStep { noun: "topic", names: topics.keys().map(|&name| name.to_owned()).collect(), requests }
    }

    /// Creates initial offsets. Without one, a group may start at a queue's end, and skip what was sent before its
    /// consumers arrived.
    fn offset_step(
        &self,
        sources: &[Self],
        groups_by_topic: &GroupsByTopic,
        created: &BTreeMap<&str, &TopicConfig>,
    ) -> serde_json::Result<CopyStep> {
        // RocketMQ refuses offsets for an unknown group.
        let accepts_offsets = |group: &&String| {
            let has = |one: &Self| one.state.groups.subscription_group_table.contains_key(*group);
            self.broker_kind == BrokerKind::Trireme || has(self) || sources.iter().any(has)
        };
        let mut missing = Vec::new();
        for (name, groups) in groups_by_topic {
            let new = created.get(name.as_str()).copied();
            let Some(config) = self.state.topics.get(name).or(new) else { continue };
            for group in groups.iter().filter(accepts_offsets) {
                let existing = self.state.offsets.get(&format!("{name}@{group}"));
                let queues = 0..config.read_queue_nums.max(config.write_queue_nums);
                let queues = Vec::from_iter(
                    queues.filter(|id| existing.is_none_or(|existing| !existing.contains_key(id))),
                );
                missing.extend((!queues.is_empty()).then_some((name, group, queues)));
            }
        }
        let mut requests = Vec::new();
        if self.broker_kind == BrokerKind::Trireme {
            for batch in missing.chunks(BATCH_MAX) {
                let mut body = GroupsByTopic::new();
                for &(name, group, _) in batch {
                    body.entry(name.clone()).or_default().insert(group.clone());
                }
                let request = RemotingCommand::request(RequestCode::InitConsumerOffsets);
                requests.push(request.with_body(serde_json::to_vec(&body)?));
            }
        } else {
            // Commit offset 0. If that has expired, RocketMQ moves the consumer to the first retained message.
            for (name, group, queues) in &missing {
                requests.extend(
                    queues
                        .iter()
                        .map(|id| commit_offset_request(group, &MessageQueue::new(*name, "", *id), 0)),
                );
            }
        }
        let names = missing.iter().map(|(name, group, _)| format!("{group} in {name}")).collect();
        Ok(CopyStep { noun: "start offset", names, requests })
    }
}

/// The fields of a group that RocketMQ 4 stores. Source: RocketMQ 4.9.7 `SubscriptionGroupConfig`.
fn rocketmq4_fields(group: &SubscriptionGroupConfig) -> SubscriptionGroupConfig {
    SubscriptionGroupConfig {
        broker_id: group.broker_id,
        consume_broadcast_enable: group.consume_broadcast_enable,
        consume_enable: group.consume_enable,
        consume_from_min_enable: group.consume_from_min_enable,
        notify_consumer_ids_changed_enable: group.notify_consumer_ids_changed_enable,
        retry_max_times: group.retry_max_times,
        retry_queue_nums: group.retry_queue_nums,
        which_broker_when_consume_slowly: group.which_broker_when_consume_slowly,
        ..SubscriptionGroupConfig::new(&group.group_name)
    }
}
