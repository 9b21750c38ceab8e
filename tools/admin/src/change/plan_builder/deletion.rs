//! Plans the deletion of a topic, a consumer group, or a group's offsets in a topic, with all dependent data.
//!
//! Invariant: every broker name gets the requests, even if it does not list the resource. An interrupted deletion may
//! have removed the configuration, but not the pending (delayed or half) messages or the route.

use std::collections::BTreeMap;

use config::LimitScope;
use daemon::suggestion;
use protocol::header::{
    CloneGroupOffsetRequestHeader, DeleteSubscriptionGroupRequestHeader, DeleteTopicRequestHeader,
};
use protocol::{RemotingCommand, RequestCode, light_queue, topic};

use super::PlanBuilder;
use crate::change::ResourceKind;
use crate::change::cluster_state::BrokerResourceState;
use crate::change::error::ChangeError;
use crate::change::impact::ChangeRisk;
use crate::change::plan::ChangeVerb;

impl PlanBuilder<'_> {
    pub(in crate::change) fn delete_topic(&mut self, name: &str) -> Result<(), ChangeError> {
        self.check_not_system_topic(name)?;
        // A light queue (LMQ) is not in the topic table. With a `denial`, that table could not be read.
        let has_resource =
            |state: &BrokerResourceState| state.topics.contains_key(name) || light_queue::is_light(name);
        self.record_deletion(&ResourceKind::Topic.label(name), has_resource);
        for (index, state) in self.states.iter().enumerate() {
            if has_resource(state) || state.denial.is_some() {
                self.risks
                    .push(ChangeRisk::DeletedTopic { topic: name.to_owned(), master: state.master.clone() });
            }
            self.remove_send_limit(index, LimitScope::Topic, name);
        }
        self.purge_pop_retry_topics(|_, topic| topic == name);
        self.purge(name);
        Ok(())
    }

    pub(in crate::change) fn delete_group(
        &mut self,
        name: &str,
        keeps_offsets: bool,
    ) -> Result<(), ChangeError> {
        self.check_not_system_group(name)?;
        self.record_deletion(&ResourceKind::Group.label(name), |state| state.groups.contains_key(name));
        if !self.is_strict()
            && self.states.iter().all(|state| state.denial.is_none() && !state.groups.contains_key(name))
        {
            let existing = self.states.iter().flat_map(|state| state.groups.keys().map(String::as_str));
            self.warn(format!("consumer group {name} does not exist{}", suggestion::hint(name, existing)));
        }
        let group_topics = [topic::retry_topic(name), topic::dlq_topic(name)];
        let header =
            DeleteSubscriptionGroupRequestHeader { group_name: name.into(), clean_offset: !keeps_offsets };
        for (state, broker_requests) in self.states.iter().zip(&mut self.broker_requests) {
            let has_topic = group_topics.iter().any(|topic| state.topics.contains_key(topic));
            if state.groups.contains_key(name) || has_topic || state.denial.is_some() {
                self.risks
                    .push(ChangeRisk::DeletedGroup { group: name.to_owned(), master: state.master.clone() });
            }
            // Delete the group first, so that no consumer recreates its retry topic.
            broker_requests
                .push(RemotingCommand::request_with(RequestCode::DeleteSubscriptionGroup, &header));
        }
        // The dead letter topic of a system group may have the messages of other groups.
        if name.starts_with(topic::SYSTEM_GROUP_PREFIX) || (keeps_offsets && self.targets.is_single_broker) {
            return Ok(());
        }
        for topic in group_topics.into_iter().filter(|topic| topic::validate(topic).is_ok()) {
            self.purge(&topic);
        }
        self.purge_pop_retry_topics(|group, _| group == name);
        Ok(())
    }

    pub(in crate::change) fn delete_offsets(&mut self, group: &str, topic: &str) -> Result<(), ChangeError> {
        self.check_not_system_group(group)?;
        self.record_deletion(&offsets_label(group, topic), |_| true);
        let header = CloneGroupOffsetRequestHeader {
            src_group: group.into(),
            dest_group: group.into(),
            topic: Some(topic.into()),
            ..CloneGroupOffsetRequestHeader::default()
        };
        let request = RemotingCommand::request_with(RequestCode::CloneGroupOffset, &header);
        for (state, broker_requests) in self.states.iter().zip(&mut self.broker_requests) {
            let (group, topic) = (group.to_owned(), topic.to_owned());
            self.risks.push(ChangeRisk::DeletedOffsets { group, topic, master: state.master.clone() });
            broker_requests.push(request.clone().with_ext("forget", "true"));
        }
        Ok(())
    }

    pub(in crate::change) fn record_deletion(
        &mut self,
        resource: &str,
        has_resource: impl Fn(&BrokerResourceState) -> bool,
    ) {
        for (index, _) in self.states.iter().enumerate().filter(|(_, state)| has_resource(state)) {
            self.record(ChangeVerb::Delete, resource, Vec::new(), index);
        }
    }

    /// Deletes a topic with its pending messages and key index entries. Brokers go before name servers, or they would
    /// register it again.
    fn purge(&mut self, topic: &str) {
        let header = DeleteTopicRequestHeader { topic: topic.into() };
        let request = RemotingCommand::request_with(RequestCode::DeleteTopicInBroker, &header)
            .with_ext("purge", "true");
        self.broker_requests.iter_mut().for_each(|broker_requests| broker_requests.push(request.clone()));
        // The name servers cannot delete the route of a single broker name.
        if !self.targets.is_single_broker {
            self.name_servers.deleted.push(topic.to_owned());
        }
    }

    /// Deletes RocketMQ's POP retry topics for which `is_match(group, topic)` holds. No lag includes their messages.
    fn purge_pop_retry_topics(&mut self, is_match: impl Fn(&str, &str) -> bool) {
        let retry_topics = self.pop_retry_topics.get_or_init(|| find_pop_retry_topics(self.states));
        let matching = retry_topics.iter().filter(|(_, (group, topic))| is_match(group, topic));
        for name in Vec::from_iter(matching.map(|(name, _)| *name)) {
            for state in self.states.iter().filter(|state| state.topics.contains_key(name)) {
                self.risks
                    .push(ChangeRisk::DeletedTopic { topic: name.to_owned(), master: state.master.clone() });
            }
            self.purge(name);
        }
    }
}

pub(in crate::change) fn offsets_label(group: &str, topic: &str) -> String {
    format!("the position of {} in {}", ResourceKind::Group.label(group), ResourceKind::Topic.label(topic))
}

/// RocketMQ's retry topics for POP, `%RETRY%group_topic`, each with its group and topic.
pub(in crate::change) type PopRetryTopics<'a> = BTreeMap<&'a str, (&'a str, &'a str)>;

/// Finds the POP retry topics, skipping names that could belong to more than one group.
fn find_pop_retry_topics(states: &[BrokerResourceState]) -> PopRetryTopics<'_> {
    let has_group = |name: &str| states.iter().any(|state| state.groups.contains_key(name));
    let has_topic = |name: &str| states.iter().any(|state| state.topics.contains_key(name));
    let mut retry_topics = PopRetryTopics::new();
    for name in states.iter().flat_map(|state| state.topics.keys()) {
        let Some(suffix) = name.strip_prefix(topic::RETRY_PREFIX).filter(|suffix| !has_group(suffix)) else {
            continue;
        };
        let splits = suffix.match_indices('_').map(|(index, _)| (&suffix[..index], &suffix[index + 1..]));
        if let [only] =
            Vec::from_iter(splits.filter(|(group, topic)| has_group(group) && has_topic(topic)))[..]
        {
            retry_topics.insert(name, only);
        }
    }
    retry_topics
}
