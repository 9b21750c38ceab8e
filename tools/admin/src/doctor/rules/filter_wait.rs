//! Explains a *filter wait*: while a consumer group's members have different filters, the broker holds each member before
//! a message that only another member's filter matches. The advice says which members to stop, and what the group then skips.

use std::collections::{BTreeMap, BTreeSet};

use diagnostics::FilterChange;
use protocol::topic::is_retry;

use super::ConsumerGroup;
use crate::doctor::finding::{Finding, Severity};
use crate::doctor::formatting::{format_duration, format_list};
use crate::doctor::snapshot::ClusterSnapshot;

/// The filter wait of one consumer group in one topic, on all brokers.
#[derive(Debug, Default)]
pub(super) struct FilterWait<'a> {
    pub(super) topic: &'a str,
    /// Member ids by filter. Empty for a filter whose members have left.
    members: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// For each filter, the time since its first member joined.
    joined_ms: BTreeMap<&'a str, Option<i64>>,
    /// The filters that are not a subset of another.
    widest: BTreeSet<&'a str>,
    /// The time until the wait first times out on a broker; `None` if it has no limit.
    remaining_ms: Option<i64>,
}

/// The topics, per broker, in which a group's members wait at messages that only another member's filter matches.
pub(super) fn filter_changes<'a>(snapshot: &'a ClusterSnapshot, name: &str) -> Vec<&'a FilterChange> {
    let all = snapshot.broker_metadata().flat_map(|(_, metadata)| &metadata.messages.filter_changes);
    all.filter(|change| change.group == name).collect()
}

impl<'a> FilterWait<'a> {
    /// A group's waits, except in its retry topic, where the cause is members with different topics.
    pub(super) fn for_group(
        snapshot: &'a ClusterSnapshot,
        name: &str,
        group: &ConsumerGroup<'a>,
    ) -> Vec<Self> {
        let mut waits = BTreeMap::<&str, Self>::new();
        for change in filter_changes(snapshot, name).into_iter().filter(|change| !is_retry(&change.topic)) {
            let wait = waits.entry(&change.topic).or_default();
            wait.topic = &change.topic;
            wait.remaining_ms = wait.remaining_ms.into_iter().chain(change.left_ms).min();
            for filter in &change.awaited {
                wait.widest.insert(filter);
                wait.members.entry(filter).or_default();
            }
            for (filter, ids) in &change.receivers {
                wait.members.entry(filter).or_default().extend(ids.iter().map(String::as_str));
            }
            for consumer in group.consumers.values().copied() {
                if let Some(filter) = consumer.subscriptions.get(&change.topic) {
                    wait.members.entry(filter).or_default().insert(&consumer.id);
                    let joined_ms = wait.joined_ms.entry(filter).or_default();
                    *joined_ms = consumer.joined_ms.max(*joined_ms);
                }
            }
        }
        waits.into_values().collect()
    }

    /// The wait ends by itself unless at least two filters have members.
    pub(super) fn severity(&self) -> Severity {
        if self.filters_with_members().count() > 1 { Severity::Error } else { Severity::Warning }
    }

    pub(super) fn explain(&self, finding: &mut Finding) {
        let topic = self.topic;
        let limit = match self.remaining_ms {
            Some(remaining_ms) => format!(
                "in {}, filterChangeWaitSeconds ends the wait, and the group skips such messages",
                format_duration(remaining_ms)
            ),
            None => "the wait has no limit".to_owned(),
        };
        finding.evidence(format!(
            "in {topic}, each member stops before a message that only other members' filters match; {limit}"
        ));
        for (filter, _) in self.members.iter().filter(|(_, ids)| ids.is_empty()) {
            finding.evidence(format!("no connected consumer has the filter \"{filter}\", which expires a minute after it was last seen"));
        }
        let Some(kept_filter) = self.filter_to_keep().filter(|_| self.severity() == Severity::Error) else {
            finding.advice("the group continues by itself, and then skips the messages that only such a filter matches. If it needs them, start a consumer with that filter now.");
            return;
        };
        let others =
            self.filters_with_members().filter(|(filter, _)| *filter != kept_filter).flat_map(|(_, ids)| ids);
        finding.evidence(format!(
            "members to stop: {}; their filter for {topic} is not \"{kept_filter}\"",
            format_list(others)
        ));
        if self.widest.iter().eq([&kept_filter]) {
            finding.advice(format!("finish the deployment, or stop these members: the remaining filter matches all of their messages. To remove a tag instead, stop {}; the group then skips that tag.", format_list(&self.members[kept_filter])));
        } else {
            finding.advice("finish the deployment, or stop these members; the group then skips the messages that only their filters match. If they are another service, first copy the offsets to a consumer group of its own, with mqadmin cloneGroupOffset.");
        }
    }

    /// The widest filter with the most members; in a tie, the one that joined first.
    fn filter_to_keep(&self) -> Option<&'a str> {
        let best = self.filters_with_members().max_by_key(|(filter, ids)| {
            (self.widest.contains(filter), ids.len(), self.joined_ms.get(filter).copied())
        });
        best.map(|(filter, _)| filter)
    }

    fn filters_with_members(&self) -> impl Iterator<Item = (&'a str, &BTreeSet<&'a str>)> {
        self.members.iter().filter(|(_, ids)| !ids.is_empty()).map(|(filter, ids)| (*filter, ids))
    }
}
