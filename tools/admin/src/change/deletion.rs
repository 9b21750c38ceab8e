//! Plans the deletion of a topic or consumer group, with all that belongs to it, and that of a group's offsets in a topic.
//!
//! Always true: every broker name gets the requests, also one that does not list the resource. A deletion that failed halfway may
//! have removed the configuration, and not yet the waiting messages or the route.

use std::collections::BTreeMap;

use config::Limited;
use daemon::suggestion;
use protocol::header::{
    CloneGroupOffsetRequestHeader, DeleteSubscriptionGroupRequestHeader, DeleteTopicRequestHeader,
};
use protocol::{RemotingCommand, RequestCode, light, topic};

use super::Kind;
use super::draft::Draft;
use super::error::ChangeError;
use super::holdings::Holdings;
use super::plan::Verb;
use super::usage::Risk;

impl Draft<'_> {
    pub(super) fn delete_topic(&mut self, name: &str) -> Result<(), ChangeError> {
        self.check_not_system_topic(name)?;
        // No table lists a light queue.
        let has = |own: &Holdings| own.topics.contains_key(name) || light::is_light(name);
        self.record_deletion(&Kind::Topic.what(name), has);
        for (at, own) in self.holdings.iter().enumerate() {
            if has(own) || own.denial.is_some() {
                self.risks.push(Risk::DeletedTopic { topic: name.to_owned(), master: own.master.clone() });
            }
            self.remove_send_limit(at, Limited::Topic, name);
        }
        self.purge_pop_retries(|_, topic| topic == name);
        self.purge(name);
        Ok(())
    }

    pub(super) fn delete_group(&mut self, name: &str, keeps_offsets: bool) -> Result<(), ChangeError> {
        self.check_not_system_group(name)?;
        self.record_deletion(&Kind::Group.what(name), |own| own.groups.contains_key(name));
        if !self.is_strict()
            && self.holdings.iter().all(|own| own.denial.is_none() && !own.groups.contains_key(name))
        {
            let known = self.holdings.iter().flat_map(|own| own.groups.keys().map(String::as_str));
            self.warn(format!("consumer group {name} does not exist{}", suggestion::hint(name, known)));
        }
        let own_topics = [topic::retry_topic(name), topic::dlq_topic(name)];
        let header =
            DeleteSubscriptionGroupRequestHeader { group_name: name.into(), clean_offset: !keeps_offsets };
        for (own, work) in self.holdings.iter().zip(&mut self.work) {
            let has_topic = own_topics.iter().any(|topic| own.topics.contains_key(topic));
            if own.groups.contains_key(name) || has_topic || own.denial.is_some() {
                self.risks.push(Risk::DeletedGroup { group: name.to_owned(), master: own.master.clone() });
            }
            // The group goes first, so that no consumer creates its retry topic again.
            work.push(RemotingCommand::request_with(RequestCode::DeleteSubscriptionGroup, &header));
        }
        // The dead letter topic of a system group may have the messages of other groups.
        if name.starts_with(topic::SYSTEM_GROUP_PREFIX) || (keeps_offsets && self.targets.is_single) {
            return Ok(());
        }
        for topic in own_topics.into_iter().filter(|topic| topic::validate(topic).is_ok()) {
            self.purge(&topic);
        }
        self.purge_pop_retries(|group, _| group == name);
        Ok(())
    }

    pub(super) fn delete_offsets(&mut self, group: &str, topic: &str) -> Result<(), ChangeError> {
        self.check_not_system_group(group)?;
        self.record_deletion(&position_of(group, topic), |_| true);
        let header = CloneGroupOffsetRequestHeader {
            src_group: group.into(),
            dest_group: group.into(),
            topic: Some(topic.into()),
            ..CloneGroupOffsetRequestHeader::default()
        };
        let request = RemotingCommand::request_with(RequestCode::CloneGroupOffset, &header);
        for (own, work) in self.holdings.iter().zip(&mut self.work) {
            let (group, topic) = (group.to_owned(), topic.to_owned());
            self.risks.push(Risk::DeletedOffsets { group, topic, master: own.master.clone() });
            work.push(request.clone().with_ext("forget", "true"));
        }
        Ok(())
    }

    /// Records a deletion at the broker names that have the resource.
    pub(super) fn record_deletion(&mut self, what: &str, has: impl Fn(&Holdings) -> bool) {
        for (at, _) in self.holdings.iter().enumerate().filter(|(_, own)| has(own)) {
            self.record(Verb::Delete, what, Vec::new(), at);
        }
    }

    /// Deletes a topic with its waiting messages and its hits by key: from the brokers first, or they would register it again.
    fn purge(&mut self, topic: &str) {
        let header = DeleteTopicRequestHeader { topic: topic.into() };
        let request = RemotingCommand::request_with(RequestCode::DeleteTopicInBroker, &header)
            .with_ext("purge", "true");
        self.work.iter_mut().for_each(|work| work.push(request.clone()));
        // The name servers cannot delete the route of a single broker name.
        if !self.targets.is_single {
            self.name_servers.deleted.push(topic.to_owned());
        }
    }

    /// Deletes RocketMQ's retry topics for POP whose group and topic are meant. No lag counts their messages.
    fn purge_pop_retries(&mut self, is_meant: impl Fn(&str, &str) -> bool) {
        let all = self.pop_retries.get_or_init(|| pop_retries(self.holdings));
        let meant = all.iter().filter(|(_, (group, topic))| is_meant(group, topic));
        for name in Vec::from_iter(meant.map(|(name, _)| *name)) {
            for own in self.holdings.iter().filter(|own| own.topics.contains_key(name)) {
                self.risks.push(Risk::DeletedTopic { topic: name.to_owned(), master: own.master.clone() });
            }
            self.purge(name);
        }
    }
}

/// How plans name the offsets of a group in a topic.
pub(super) fn position_of(group: &str, topic: &str) -> String {
    format!("the position of {} in {}", Kind::Group.what(group), Kind::Topic.what(topic))
}

/// RocketMQ's retry topics for POP, `%RETRY%group_topic`, each with its group and topic.
pub(super) type PopRetries<'a> = BTreeMap<&'a str, (&'a str, &'a str)>;

/// One that could belong to another consumer group is left out.
fn pop_retries(holdings: &[Holdings]) -> PopRetries<'_> {
    let has_group = |name: &str| holdings.iter().any(|own| own.groups.contains_key(name));
    let has_topic = |name: &str| holdings.iter().any(|own| own.topics.contains_key(name));
    let mut all = PopRetries::new();
    for name in holdings.iter().flat_map(|own| own.topics.keys()) {
        let Some(both) = name.strip_prefix(topic::RETRY_PREFIX).filter(|both| !has_group(both)) else {
            continue;
        };
        let splits = both.match_indices('_').map(|(at, _)| (&both[..at], &both[at + 1..]));
        if let [only] =
            Vec::from_iter(splits.filter(|(group, topic)| has_group(group) && has_topic(topic)))[..]
        {
            all.insert(name, only);
        }
    }
    all
}
