//! The doctor's rules: pure functions from a snapshot to findings. docs/reference/doctor.md lists them.

mod consumers;
mod disk_space;
mod filter_wait;
mod former_passwords;
mod grants;
mod group_address;
mod groups;
mod lag;
mod lite;
mod messages;
mod name_servers;
mod processes;
mod queue_limits;
mod raft_diagnosis;
mod refusals;
mod replication;
mod security;
mod settings;
mod standbys;
mod tiered;
mod topics;
mod unknown_settings;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use diagnostics::{ConsumerFacts, GroupProgress, UnknownSettings};
use protocol::topic;

use super::finding::{Finding, FindingSubject, Severity};
use super::formatting::{one_line, shell_quote};
use super::snapshot::{BrokerMetadata, BrokerSnapshot, ClusterSnapshot};
use crate::groups::is_system_group;

/// Options for evaluating the rules.
#[derive(Debug, Clone)]
pub struct DoctorOptions {
    /// How long a stall or an outage may last before it is a warning or an error. The rules' other time thresholds are
    /// multiples of it.
    pub patience: Duration,
    /// The name servers for `-n` in suggested commands, if these need the option.
    pub name_servers: Option<String>,
    /// The unrecognized settings of the console that evaluates the rules. They are passed in, because consoles cannot be
    /// queried.
    pub console_unknown_settings: UnknownSettings,
}

impl Default for DoctorOptions {
    fn default() -> Self {
        // Java's consumers wait 15 s in a pull and commit their offsets every 5 s.
        Self {
            patience: Duration::from_secs(20),
            name_servers: None,
            console_unknown_settings: UnknownSettings::new(),
        }
    }
}

impl DoctorOptions {
    pub(super) fn patience_ms(&self) -> i64 {
        i64::from(u32::try_from(self.patience.as_millis()).unwrap_or(u32::MAX))
    }
}

/// Returns all findings, the most severe first. Within a severity, causes precede their effects.
pub fn evaluate(snapshot: &ClusterSnapshot, options: &DoctorOptions) -> Vec<Finding> {
    let groups = consumer_groups(snapshot);
    let mut ctx =
        RuleContext { snapshot, groups: &groups, patience_ms: options.patience_ms(), findings: Vec::new() };
    // Order matters: causes precede their effects, and the modules `lag` and `refusals` consult earlier findings.
    name_servers::check(&mut ctx);
    raft_diagnosis::check(&mut ctx);
    replication::check(&mut ctx);
    standbys::check(&mut ctx);
    group_address::check(&mut ctx);
    tiered::check(&mut ctx);
    disk_space::check(&mut ctx);
    security::check(&mut ctx);
    former_passwords::check(&mut ctx);
    processes::check(&mut ctx);
    topics::check(&mut ctx);
    groups::check(&mut ctx);
    lite::check(&mut ctx);
    consumers::check(&mut ctx);
    lag::check(&mut ctx);
    messages::check(&mut ctx);
    settings::check(&mut ctx);
    unknown_settings::check(&mut ctx, &options.console_unknown_settings);
    refusals::check(&mut ctx);
    ctx.findings.iter_mut().for_each(|finding| finding.adapt_to_pods(snapshot.is_in_pod));
    finish(ctx.findings, options)
}

fn finish(mut findings: Vec<Finding>, options: &DoctorOptions) -> Vec<Finding> {
    // A stable sort keeps the order of the rules within each severity.
    findings.sort_by_key(|finding| Reverse(finding.severity));
    if let Some(name_servers) = &options.name_servers {
        let commands = findings.iter_mut().flat_map(|finding| &mut finding.commands);
        for command in commands.filter(|command| {
            command.trim_start_matches("# ").starts_with("mqadmin ") && !command.contains(" -n ")
        }) {
            *command += &one_line(&format!(" -n {}", shell_quote(name_servers)));
        }
    }
    findings
}

/// Restricts findings to a topic, a consumer group, or both.
#[derive(Debug, Clone, Copy, Default)]
pub struct FindingScope<'a> {
    /// The topic.
    pub topic: Option<&'a str>,
    /// The consumer group.
    pub group: Option<&'a str>,
}

impl FindingScope<'_> {
    /// Selects the findings of this scope: its own, those of the group's topics or the topic's groups, and those of the
    /// servers.
    pub fn select(&self, snapshot: &ClusterSnapshot, findings: &[Finding]) -> Vec<Finding> {
        let groups = consumer_groups(snapshot);
        let consumes = |group: &str, topic: &str| {
            groups.get(group).is_some_and(|consumer_group| consumer_group.topics().contains(topic))
        };
        let is_in_scope = |finding: &&Finding| {
            let (group, topic) =
                (finding.group.as_deref(), finding.topic.as_deref().filter(|name| !topic::is_retry(name)));
            let matches_topic = self.topic.is_none_or(|selected| match topic {
                Some(topic) => topic == selected,
                None => group.is_none_or(|group| self.group == Some(group) || consumes(group, selected)),
            });
            let matches_group = self.group.is_none_or(|selected| match group {
                Some(group) => group == selected,
                None => topic.is_none_or(|topic| self.topic == Some(topic) || consumes(selected, topic)),
            });
            matches_topic && matches_group
        };
        findings.iter().filter(is_in_scope).cloned().collect()
    }

    /// Returns this scope's findings, plus those that matter only when it is named explicitly, such as that it does not
    /// exist.
    pub fn evaluate(&self, snapshot: &ClusterSnapshot, options: &DoctorOptions) -> Vec<Finding> {
        let groups = consumer_groups(snapshot);
        let mut ctx = RuleContext {
            snapshot,
            groups: &groups,
            patience_ms: options.patience_ms(),
            findings: Vec::new(),
        };
        if snapshot.broker_metadata().next().is_some() {
            self.topic.into_iter().for_each(|topic| topics::check_named_by_operator(&mut ctx, topic));
            self.group.into_iter().for_each(|group| groups::check_named_by_operator(&mut ctx, group));
        }
        ctx.findings.extend(self.select(snapshot, &evaluate(snapshot, options)));
        finish(ctx.findings, options)
    }
}

struct RuleContext<'a> {
    snapshot: &'a ClusterSnapshot,
    groups: &'a ConsumerGroups<'a>,
    patience_ms: i64,
    findings: Vec<Finding>,
}

impl RuleContext<'_> {
    fn add(
        &mut self,
        severity: Severity,
        rule: &'static str,
        subject: FindingSubject<'_>,
        summary: impl Display,
    ) -> &mut Finding {
        self.findings.push(Finding::new(severity, rule, subject, summary));
        self.findings.last_mut().expect("the finding was just added")
    }

    /// Whether the broker restarted so recently that clients may not have registered again: they send heartbeats every 30 s.
    fn recently_restarted(&self, broker: &BrokerSnapshot) -> bool {
        broker.restarted_within(self.patience_ms * 9 / 4)
    }
}

/// The non-system consumer groups that have consumers, offsets or a parent topic, by name.
type ConsumerGroups<'a> = BTreeMap<&'a str, ConsumerGroup<'a>>;

#[derive(Default)]
struct ConsumerGroup<'a> {
    /// By client id.
    consumers: BTreeMap<&'a str, &'a ConsumerFacts>,
    /// By topic: the group's offsets on each broker.
    progress: BTreeMap<&'a str, Vec<(&'a BrokerSnapshot, &'a BrokerMetadata, &'a GroupProgress)>>,
    /// The parent topic, if the group consumes lite topics.
    parent: Option<&'a str>,
}

impl<'a> ConsumerGroup<'a> {
    fn subscribed_topics(&self) -> BTreeSet<&'a str> {
        self.consumers
            .values()
            .flat_map(|consumer| consumer.subscriptions.keys().map(String::as_str))
            .collect()
    }

    /// The subscribed topics, plus those in which the group has offsets or lite topics, except its retry topic.
    fn topics(&self) -> BTreeSet<&'a str> {
        let mut topics = self.subscribed_topics();
        topics.extend(self.progress.keys().filter(|name| !topic::is_retry(name)));
        topics.extend(self.parent);
        topics
    }

    /// Whether any consumer uses POP instead of assigned queues.
    fn uses_pop(&self) -> bool {
        self.consumers.values().any(|consumer| consumer.is_grpc)
            || self.progress.values().flatten().any(|(_, _, progress)| progress.is_pop)
    }
}

fn consumer_groups(snapshot: &ClusterSnapshot) -> ConsumerGroups<'_> {
    let mut groups = ConsumerGroups::new();
    let leader_consumers = snapshot.broker_metadata().flat_map(|(_, metadata)| &metadata.consumers);
    for (name, consumers) in
        leader_consumers.chain(snapshot.process_diagnostics().flat_map(|(.., entry)| &entry.consumers))
    {
        for consumer in consumers {
            let entry = groups.entry(name).or_default().consumers.entry(&consumer.id).or_insert(consumer);
            if entry.subscriptions.is_empty() {
                *entry = consumer;
            }
        }
    }
    for (broker, metadata) in snapshot.broker_metadata() {
        for (name, parent) in lite::lite_groups_with_parents(metadata) {
            groups.entry(name).or_default().parent = Some(parent);
        }
        for progress in &metadata.messages.progress {
            let topic_progress = groups.entry(&progress.group).or_default().progress.entry(&progress.topic);
            topic_progress.or_default().push((broker, metadata, progress));
        }
    }
    groups.retain(|name, _| !is_system_group(name));
    groups
}

#[cfg(test)]
mod tests;
