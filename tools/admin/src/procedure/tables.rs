//! The tables that a new broker name copies, and the requests that give it what it lacks.
//!
//! Always true: nothing is deleted, and a topic that the new name has keeps its queues.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use config::{SEND_LIMITS, SendLimits};
use daemon::{Properties, Value};
use diagnostics::GroupsByTopic;
use protocol::body::{
    AclInfo, Body, CreateTopicListRequestBody, FORBIDDEN_TO_READ, GetBrokerClusterAclConfigResponseBody,
    MessageRequestModeSerializeWrapper, SetMessageRequestModeRequestBody, SubscriptionGroupList, TopicConfig,
    UserInfo,
};
use protocol::header::UpdateGroupForbiddenRequestHeader;
use protocol::{RemotingCommand, RequestCode, ResponseCode, topic};

use super::neighbours::{Holdings, is_static};
use super::{joined, setting, settings};
use crate::command::{acls, users};
use crate::error::AdminError;
use crate::session::{Session, read_body};
use crate::topics::{added_attributes, is_ordered};

/// The most topics or groups of one request.
const BATCH_MAX: usize = 100;
/// The noun of the step that copies settings.
pub(super) const SETTING: &str = "setting";

/// All tables of one broker name.
pub(super) struct Tables<'a> {
    holdings: &'a Holdings,
    pub settings: Properties,
    users: Vec<UserInfo>,
    acls: Vec<AclInfo>,
    /// The access keys of RocketMQ 4's accounts.
    accounts: BTreeSet<String>,
    modes: Vec<SetMessageRequestModeRequestBody>,
}

/// What is copied of one table.
pub(super) struct Step {
    /// What one entry is called.
    pub noun: &'static str,
    pub names: Vec<String>,
    pub requests: Vec<RemotingCommand>,
}

impl Step {
    fn of(noun: &'static str, entries: impl Iterator<Item = (String, RemotingCommand)>) -> Self {
        let (names, requests) = entries.unzip();
        Self { noun, names, requests }
    }
}

/// What a broker name lacks.
pub(super) struct Missing {
    /// In the order in which they are carried out; none is empty.
    pub steps: Vec<Step>,
    /// Whether producers must stay away until all steps are done.
    pub has_queues: bool,
    /// The groups, users and ACLs that the steps change at a name which has topics of applications.
    pub overwritten: Vec<String>,
    pub notes: Vec<String>,
}

/// A table that RocketMQ 4 lacks, or whose body is left out when it is empty.
async fn optional<B: Body + Default>(
    session: &Session,
    address: &str,
    code: RequestCode,
) -> Result<B, AdminError> {
    match session.ask(address, RemotingCommand::request(code)).await {
        Ok(response) if !response.body.is_empty() => read_body(address, &response),
        Err(error) if !error.is(ResponseCode::RequestCodeNotSupported) => Err(error),
        _ => Ok(B::default()),
    }
}

impl<'a> Tables<'a> {
    pub async fn of(session: &Session, holdings: &'a Holdings) -> Result<Self, AdminError> {
        let address = &holdings.address;
        let settings = session.settings_of(address).await?;
        let accounts: GetBrokerClusterAclConfigResponseBody = match settings.get("aclEnable") {
            Some("true") => optional(session, address, RequestCode::GetBrokerClusterAclConfig).await?,
            _ => GetBrokerClusterAclConfigResponseBody::default(),
        };
        let modes: MessageRequestModeSerializeWrapper =
            optional(session, address, RequestCode::GetAllMessageRequestMode).await?;
        Ok(Self {
            holdings,
            settings,
            users: optional(session, address, RequestCode::AuthListUser).await?,
            acls: optional(session, address, RequestCode::AuthListAcl).await?,
            accounts: accounts.plain_access_configs.into_iter().map(|account| account.access_key).collect(),
            modes: modes.message_request_mode_map.into_values().flat_map(BTreeMap::into_values).collect(),
        })
    }

    /// Compares this broker name with the others. `consuming` are the groups of each topic in the whole cluster.
    pub fn missing(
        &self,
        sources: &[Self],
        consuming: &GroupsByTopic,
        keeps_order: bool,
    ) -> anyhow::Result<Missing> {
        let accounts =
            BTreeSet::from_iter(sources.iter().flat_map(|source| source.accounts.difference(&self.accounts)));
        ensure!(
            accounts.is_empty(),
            "it lacks the accounts {}, whose secrets no request returns: give it aclEnable=true and the plain_acl.yml of the others",
            joined(&accounts)
        );
        let is_in_use =
            self.holdings.topics.keys().any(|name| !topic::is_retry(name) && !topic::is_dlq(name));
        let theirs = Vec::from_iter(sources.iter().map(|source| &source.settings));
        let settings::Differences { copied, mut notes } =
            settings::compare(&self.settings, &theirs, is_in_use);
        let settings = Step {
            noun: SETTING,
            names: copied.iter().map(|(key, value)| format!("{key}={value}")).collect(),
            requests: vec![
                RemotingCommand::request(RequestCode::UpdateBrokerConfig).with_body(copied.to_text()),
            ],
        };
        let topics = self.topics(sources, keeps_order, &mut notes);
        let has_topic = |name: &str| self.holdings.topics.contains_key(name) || topics.contains_key(name);
        let offsets = self.offsets(consuming.iter().filter(|(name, _)| has_topic(name)))?;
        let has_queues = !topics.is_empty() || !offsets.names.is_empty();
        let configs = Vec::from_iter(topics.values().map(|&config| added_attributes(config.clone())));
        let requests = configs.chunks(BATCH_MAX).map(|batch| {
            let body = CreateTopicListRequestBody { topic_config_list: batch.to_vec() };
            RemotingCommand::request(RequestCode::UpdateAndCreateTopicList).with_body(body.encode())
        });
        let topics = Step {
            noun: "topic",
            names: topics.keys().map(|&name| name.to_owned()).collect(),
            requests: requests.collect(),
        };
        // Consumers come as soon as the topics exist.
        let (users, acls, groups) = (self.users(sources)?, self.acls(sources), self.groups(sources));
        let own_groups = &self.holdings.groups.subscription_group_table;
        let overwritten = (groups.names.iter().filter(|name| own_groups.contains_key(*name)))
            .chain(users.names.iter().filter(|name| self.users.iter().any(|own| own.username == **name)))
            .chain(
                acls.names
                    .iter()
                    .filter(|name| self.acls.iter().any(|own| own.subject.as_ref() == Some(*name))),
            )
            .filter(|_| is_in_use)
            .cloned()
            .collect();
        let steps = [
            settings,
            users,
            acls,
            groups,
            self.modes(sources),
            self.bans(sources),
            self.limits(sources),
            topics,
            offsets,
        ];
        Ok(Missing {
            steps: steps.into_iter().filter(|step| !step.names.is_empty()).collect(),
            has_queues,
            overwritten,
            notes,
        })
    }

    fn users(&self, sources: &[Self]) -> anyhow::Result<Step> {
        let is_same = |own: &UserInfo, other: &UserInfo| {
            // Only a super user gets passwords.
            let passwords = own.password.as_ref().zip(other.password.as_ref());
            (&own.user_type, &own.user_status) == (&other.user_type, &other.user_status)
                && passwords.is_none_or(|(own, other)| own == other)
        };
        let all = sources.iter().flat_map(|source| &source.users);
        let mut entries = Vec::new();
        for (name, user) in differing(&self.users, all, |user| user.username.clone(), is_same) {
            let is_there = self.users.iter().any(|own| own.username == name);
            if !is_there && user.password.is_none() {
                bail!(
                    "it lacks the user {name}, and a broker returns passwords only to a super user, with authenticationEnabled=true: \
                     put one into tools.yml, or run mqadmin createUser -b {} -u {name}",
                    self.holdings.address
                );
            }
            let code = if is_there { RequestCode::AuthUpdateUser } else { RequestCode::AuthCreateUser };
            entries.push((name, users::request(code, user)));
        }
        Ok(Step::of("user", entries.into_iter()))
    }

    fn acls(&self, sources: &[Self]) -> Step {
        let all = sources.iter().flat_map(|source| &source.acls);
        let found = differing(&self.acls, all, |acl| acl.subject.clone().unwrap_or_default(), PartialEq::eq);
        Step::of(
            "ACL",
            found.into_iter().map(|(name, acl)| (name, acls::request(RequestCode::AuthUpdateAcl, acl))),
        )
    }

    /// A consumer may have had its group created with the defaults already, so one that differs is copied too.
    fn groups(&self, sources: &[Self]) -> Step {
        let all = sources.iter().flat_map(|source| source.holdings.groups.subscription_group_table.values());
        let own = self.holdings.groups.subscription_group_table.values();
        let (names, configs): (Vec<_>, Vec<_>) =
            differing(own, all, |group| group.group_name.clone(), PartialEq::eq).into_iter().unzip();
        let requests = configs.chunks(BATCH_MAX).map(|batch| {
            let body = SubscriptionGroupList { group_config_list: batch.iter().copied().cloned().collect() };
            RemotingCommand::request(RequestCode::UpdateAndCreateSubscriptionGroupList)
                .with_body(body.encode())
        });
        Step { noun: "group", names, requests: requests.collect() }
    }

    fn modes(&self, sources: &[Self]) -> Step {
        let all = sources.iter().flat_map(|source| &source.modes);
        let found = differing(
            &self.modes,
            all,
            |mode| format!("{} in {}", mode.consumer_group, mode.topic),
            PartialEq::eq,
        );
        let request = RemotingCommand::request(RequestCode::SetMessageRequestMode);
        Step::of(
            "consume mode",
            found.into_iter().map(|(name, mode)| (name, request.clone().with_body(mode.encode()))),
        )
    }

    /// The pairs of a group and a topic that it may not read.
    fn banned(&self) -> BTreeSet<(&str, &str)> {
        let groups = self.holdings.groups.forbidden_table.iter().flatten();
        let pairs =
            groups.flat_map(|(group, topics)| topics.iter().map(move |(name, bits)| (group, name, bits)));
        pairs
            .filter(|(.., bits)| *bits & FORBIDDEN_TO_READ != 0)
            .map(|(group, name, _)| (group.as_str(), name.as_str()))
            .collect()
    }

    fn bans(&self, sources: &[Self]) -> Step {
        let (all, own) = (BTreeSet::from_iter(sources.iter().flat_map(Self::banned)), self.banned());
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
        Step::of("forbidden subscription", entries)
    }

    fn send_limits(&self) -> SendLimits {
        self.settings.get(SEND_LIMITS).and_then(SendLimits::parse).unwrap_or_default()
    }

    /// A limit that it has stays: its machines may be larger or smaller than the others.
    fn limits(&self, sources: &[Self]) -> Step {
        let (mut limits, mut names) = (self.send_limits(), Vec::new());
        for limit in sources.iter().flat_map(|source| source.send_limits().all().to_vec()) {
            if limits.get(limit.of, &limit.name).is_none() {
                names.push(format!("{} {}", limit.of.name(), limit.name));
                limits = limits.with(limit);
            }
        }
        Step { noun: "send limit", names, requests: vec![setting(SEND_LIMITS, limits.print())] }
    }

    /// The topics to create. Retry topics are among them, because tools find a group's brokers by these.
    fn topics<'s>(
        &self,
        sources: &'s [Self],
        keeps_order: bool,
        notes: &mut Vec<String>,
    ) -> BTreeMap<&'s str, &'s TopicConfig> {
        let mut all = BTreeMap::<&str, Vec<&TopicConfig>>::new();
        for (name, config) in sources.iter().flat_map(|source| &source.holdings.topics) {
            if !topic::is_dlq(name) && !self.holdings.topics.contains_key(name) {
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
                _ if keeps_order && configs.iter().any(|config| is_ordered(config)) => {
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
                joined(ordered)
            ));
        }
        topics
    }

    /// Without an offset a group may begin a queue at its end, and skip what was sent before its consumers came.
    fn offsets<'c>(
        &self,
        consuming: impl Iterator<Item = (&'c String, &'c BTreeSet<String>)>,
    ) -> serde_json::Result<Step> {
        let mut missing = Vec::new();
        for (name, groups) in consuming {
            let queues = self
                .holdings
                .topics
                .get(name)
                .map_or(i32::MAX, |config| config.read_queue_nums.max(config.write_queue_nums));
            let known = |group: &String| self.holdings.offsets.get(&format!("{name}@{group}"));
            let is_complete = |group: &String| {
                (0..queues).all(|queue| known(group).is_some_and(|known| known.contains_key(&queue)))
            };
            missing.extend(groups.iter().filter(|group| !is_complete(group)).map(|group| (name, group)));
        }
        let mut requests = Vec::new();
        for batch in missing.chunks(BATCH_MAX) {
            let mut body = GroupsByTopic::new();
            for &(name, group) in batch {
                body.entry(name.clone()).or_default().insert(group.clone());
            }
            requests.push(
                RemotingCommand::request(RequestCode::InitConsumerOffsets)
                    .with_body(serde_json::to_vec(&body)?),
            );
        }
        let names = missing.iter().map(|(name, group)| format!("{group} in {name}")).collect();
        Ok(Step { noun: "start offset", names, requests })
    }
}

/// By name, the first entry of the others where the own one is missing, or is like none of theirs.
fn differing<'t, T: 't>(
    own: impl IntoIterator<Item = &'t T>,
    others: impl Iterator<Item = &'t T>,
    name_of: impl Fn(&T) -> String,
    is_same: impl Fn(&T, &T) -> bool,
) -> BTreeMap<String, &'t T> {
    let own: BTreeMap<String, &T> = own.into_iter().map(|entry| (name_of(entry), entry)).collect();
    let mut all = BTreeMap::<String, Vec<&T>>::new();
    others.for_each(|entry| all.entry(name_of(entry)).or_default().push(entry));
    all.retain(|name, entries| {
        own.get(name).is_none_or(|own| !entries.iter().any(|entry| is_same(own, entry)))
    });
    all.into_iter().map(|(name, entries)| (name, entries[0])).collect()
}
