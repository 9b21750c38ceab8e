//! The subscription filters of all consumer groups. They are stored apart from the members, because a filter outlives its
//! members' connections. Members *disagree* while they have different filters for a topic.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use protocol::topic;

use super::topic_filters::{RecordedFilter, TopicFilters};

/// The *filter record*, which a leader persists and its successor *inherits*: the differing filters, by group and topic.
pub(in crate::clients) type RecordedFilters = BTreeMap<String, BTreeMap<String, Vec<RecordedFilter>>>;

#[derive(Debug, Default)]
pub(in crate::clients) struct KnownFilters {
    groups: BTreeMap<String, BTreeMap<String, TopicFilters>>,
    /// The groups and topics whose members disagree, or did so recently.
    changed: BTreeSet<(String, String)>,
    /// Whether the filter record may need rewriting.
    pub(in crate::clients) is_dirty: bool,
    /// The approximate memory.
    pub(in crate::clients) bytes: usize,
}

impl KnownFilters {
    pub(in crate::clients) fn get(&self, group: &str, topic: &str) -> Option<&TopicFilters> {
        self.groups.get(group)?.get(topic)
    }

    fn group_filters(&self, group: &str) -> impl Iterator<Item = (&String, &TopicFilters)> {
        self.groups.get(group).into_iter().flatten()
    }

    /// A group's filters, without that of its retry topic, which differs whenever the members have different topics.
    pub(in crate::clients) fn application_filters(&self, group: &str) -> impl Iterator<Item = &TopicFilters> {
        self.group_filters(group).filter(|(name, _)| !topic::is_retry(name)).map(|(_, filters)| filters)
    }

    /// The group, topic and filters wherever members disagree, or did so recently.
    pub(in crate::clients) fn changed(&self) -> impl Iterator<Item = (&str, &str, &TopicFilters)> {
        self.changed.iter().filter_map(|(group, topic)| Some((&**group, &**topic, self.get(group, topic)?)))
    }

    pub(in crate::clients) fn has_filter_change(&self) -> bool {
        !self.changed.is_empty()
    }

    pub(in crate::clients) fn update(
        &mut self,
        group: &str,
        topic: &str,
        update: impl FnOnce(&mut TopicFilters),
    ) {
        let topics = self.groups.entry(group.to_owned()).or_default();
        let filters = topics.entry(topic.to_owned()).or_default();
        let had_changed = filters.has_filter_change();
        let revision = filters.revision();
        self.bytes -= filters.bytes();
        update(filters);
        self.bytes += filters.bytes();
        let has_filter_change = filters.has_filter_change() && !filters.is_empty();
        self.is_dirty |= has_filter_change && filters.revision() != revision;
        if has_filter_change && !had_changed {
            self.changed.insert((group.to_owned(), topic.to_owned()));
        } else if had_changed && !has_filter_change {
            self.changed.remove(&(group.to_owned(), topic.to_owned()));
        }
        if filters.is_empty() {
            topics.remove(topic);
        }
        if topics.is_empty() {
            self.groups.remove(group);
        }
    }

    pub(in crate::clients) fn remove_client(&mut self, group: &str, client: &str) {
        for topic in Vec::from_iter(self.group_filters(group).map(|(topic, _)| topic.clone())) {
            self.update(group, &topic, |filters| filters.remove_client(client));
        }
    }

    pub(in crate::clients) fn to_record(&self) -> RecordedFilters {
        let mut record = RecordedFilters::new();
        for (group, topic, filters) in self.changed() {
            if let Some(recorded) = filters.to_record() {
                record.entry(group.to_owned()).or_default().insert(topic.to_owned(), recorded);
            }
        }
        record
    }

    pub(in crate::clients) fn inherit(&mut self, record: &RecordedFilters, now: Instant) {
        self.clear_inherited(now, |group, topic| {
            record.get(group).is_none_or(|topics| !topics.contains_key(topic))
        });
        for (group, topics) in record {
            for (topic, recorded) in topics.iter().filter(|(_, recorded)| recorded.len() > 1) {
                self.update(group, topic, |filters| filters.inherit(topic, recorded, now));
            }
        }
    }

    /// Drops the inherited filters of the selected groups and topics, leaving the filters that clients have reported
    /// here.
    pub(in crate::clients) fn clear_inherited(
        &mut self,
        now: Instant,
        is_selected: impl Fn(&str, &str) -> bool,
    ) {
        for (group, topic) in self.changed.clone().iter().filter(|(group, topic)| is_selected(group, topic)) {
            self.update(group, topic, |filters| filters.inherit(topic, &[], now));
        }
    }

    /// Expires the filters of the groups whose members disagree.
    pub(in crate::clients) fn expire_changed(&mut self, now: Instant) {
        for (group, topic) in self.changed.clone() {
            self.update(&group, &topic, |filters| filters.expire(now));
        }
    }

    /// Expires the filters of the groups whose members agree.
    pub(in crate::clients) fn expire_unchanged(&mut self, now: Instant) {
        self.groups.retain(|_, topics| {
            topics.retain(|_, filters| {
                if !filters.has_filter_change() {
                    self.bytes -= filters.bytes();
                    filters.expire(now);
                    self.bytes += filters.bytes();
                }
                !filters.is_empty()
            });
            !topics.is_empty()
        });
    }
}
