//! The rules: pure functions from a snapshot to findings. docs/reference/doctor.md lists them.

mod consumers;
mod disk_space;
mod filter_wait;
mod fixes;
mod former_passwords;
mod grants;
mod group_address;
mod groups;
mod lag;
mod lite;
mod machines;
mod messages;
mod name_servers;
mod queue_limits;
mod refusals;
mod replication;
mod security;
mod settings;
mod standbys;
mod tiered;
mod topics;
mod unknown_settings;
mod waits;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use diagnostics::{Consumer, Progress, UnknownSettings};
use protocol::topic;

use super::finding::{Finding, Severity, Subject};
use super::snapshot::{Broker, Snapshot, Tables};
use super::words::{one_line, quoted};
use crate::groups::is_system_group;

/// How the rules judge.
#[derive(Debug, Clone)]
pub struct Options {
    /// How long a stall or an outage may last before it is more than a note. The rules' other times are multiples of it.
    pub patience: Duration,
    /// The name servers for `-n` in suggested commands, if these need the option.
    pub name_servers: Option<String>,
    /// The unknown settings of the console that applies the rules. No request can reach a console to fetch them.
    pub console_unknown_settings: UnknownSettings,
}

impl Default for Options {
    fn default() -> Self {
        // Java's consumers wait 15 s in a pull and commit their offsets every 5 s.
        Self {
            patience: Duration::from_secs(20),
            name_servers: None,
            console_unknown_settings: UnknownSettings::new(),
        }
    }
}

impl Options {
    pub(super) fn patience_ms(&self) -> i64 {
        i64::from(u32::try_from(self.patience.as_millis()).unwrap_or(u32::MAX))
    }
}

/// All findings, the worst first. Among equals, causes stand before their effects.
pub fn examine(snapshot: &Snapshot, options: &Options) -> Vec<Finding> {
    let groups = groups_of(snapshot);
    let mut exam =
        Exam { snapshot, groups: &groups, patience_ms: options.patience_ms(), findings: Vec::new() };
    name_servers::check(&mut exam);
    waits::check(&mut exam);
    replication::check(&mut exam);
    standbys::check(&mut exam);
    group_address::check(&mut exam);
    tiered::check(&mut exam);
    disk_space::check(&mut exam);
    security::check(&mut exam);
    former_passwords::check(&mut exam);
    machines::check(&mut exam);
    topics::check(&mut exam);
    groups::check(&mut exam);
    lite::check(&mut exam);
    consumers::check(&mut exam);
    lag::check(&mut exam);
    messages::check(&mut exam);
    settings::check(&mut exam);
    unknown_settings::check(&mut exam, &options.console_unknown_settings);
    refusals::check(&mut exam);
    exam.findings.iter_mut().for_each(|finding| finding.adapt_to_pods(snapshot.is_in_pod));
    finish(exam.findings, options)
}

fn finish(mut findings: Vec<Finding>, options: &Options) -> Vec<Finding> {
    findings.sort_by_key(|finding| Reverse(finding.severity));
    if let Some(name_servers) = &options.name_servers {
        let commands = findings.iter_mut().flat_map(|finding| &mut finding.commands);
        for command in commands.filter(|command| {
            command.trim_start_matches("# ").starts_with("mqadmin ") && !command.contains(" -n ")
        }) {
            *command += &one_line(&format!(" -n {}", quoted(name_servers)));
        }
    }
    findings
}

/// A topic, a group, or a group in a topic.
#[derive(Debug, Clone, Copy, Default)]
pub struct Scope<'a> {
    /// The topic.
    pub topic: Option<&'a str>,
    /// The consumer group.
    pub group: Option<&'a str>,
}

impl Scope<'_> {
    /// The findings that concern this scope: its own, those of the topics that the group consumes or the groups that consume the topic,
    /// and those of the servers.
    pub fn select(&self, snapshot: &Snapshot, findings: &[Finding]) -> Vec<Finding> {
        let groups = groups_of(snapshot);
        let consumes =
            |group: &str, topic: &str| groups.get(group).is_some_and(|known| known.topics().contains(topic));
        let concerns = |finding: &&Finding| {
            let (group, topic) =
                (finding.group.as_deref(), finding.topic.as_deref().filter(|name| !topic::is_retry(name)));
            let fits_topic = self.topic.is_none_or(|wanted| match topic {
                Some(topic) => topic == wanted,
                None => group.is_none_or(|group| self.group == Some(group) || consumes(group, wanted)),
            });
            let fits_group = self.group.is_none_or(|wanted| match group {
                Some(group) => group == wanted,
                None => topic.is_none_or(|topic| self.topic == Some(topic) || consumes(wanted, topic)),
            });
            fits_topic && fits_group
        };
        findings.iter().filter(concerns).cloned().collect()
    }

    /// All findings of this scope, with those that matter only to an operator who asks about it, such as that it does not exist.
    pub fn examine(&self, snapshot: &Snapshot, options: &Options) -> Vec<Finding> {
        let groups = groups_of(snapshot);
        let mut exam =
            Exam { snapshot, groups: &groups, patience_ms: options.patience_ms(), findings: Vec::new() };
        if snapshot.served().next().is_some() {
            self.topic.into_iter().for_each(|topic| topics::check_asked(&mut exam, topic));
            self.group.into_iter().for_each(|group| groups::check_asked(&mut exam, group));
        }
        exam.findings.extend(self.select(snapshot, &examine(snapshot, options)));
        finish(exam.findings, options)
    }
}

/// One application of the rules.
struct Exam<'a> {
    snapshot: &'a Snapshot,
    groups: &'a Groups<'a>,
    patience_ms: i64,
    findings: Vec<Finding>,
}

impl Exam<'_> {
    fn add(
        &mut self,
        severity: Severity,
        rule: &'static str,
        subject: Subject<'_>,
        summary: impl Display,
    ) -> &mut Finding {
        self.findings.push(Finding::new(severity, rule, subject, summary));
        self.findings.last_mut().expect("it was just added")
    }

    /// Whether the broker restarted so recently that clients may not have registered again: they send heartbeats every 30 s.
    fn is_settling(&self, broker: &Broker) -> bool {
        broker.restarted_within(self.patience_ms * 9 / 4)
    }
}

/// The groups of applications that have consumers, offsets or a parent topic, by name.
type Groups<'a> = BTreeMap<&'a str, Group<'a>>;

/// One consumer group, on all brokers.
#[derive(Default)]
struct Group<'a> {
    /// By client id.
    consumers: BTreeMap<&'a str, &'a Consumer>,
    /// By topic.
    progress: BTreeMap<&'a str, Vec<(&'a Broker, &'a Tables, &'a Progress)>>,
    /// The topic that a lite group is bound to.
    parent: Option<&'a str>,
}

impl<'a> Group<'a> {
    /// The topics that its consumers subscribe to.
    fn subscribed(&self) -> BTreeSet<&'a str> {
        self.consumers
            .values()
            .flat_map(|consumer| consumer.subscriptions.keys().map(String::as_str))
            .collect()
    }

    /// The same, and those in which it has offsets or lite topics, without its retry topic.
    fn topics(&self) -> BTreeSet<&'a str> {
        let mut topics = self.subscribed();
        topics.extend(self.progress.keys().filter(|name| !topic::is_retry(name)));
        topics.extend(self.parent);
        topics
    }

    /// Whether any consumer gets messages of any queue, rather than having queues of its own.
    fn pops(&self) -> bool {
        self.consumers.values().any(|consumer| consumer.is_grpc)
            || self.progress.values().flatten().any(|(_, _, progress)| progress.is_pop)
    }
}

fn groups_of(snapshot: &Snapshot) -> Groups<'_> {
    let mut groups = Groups::new();
    let of_leaders = snapshot.served().flat_map(|(_, tables)| &tables.consumers);
    for (name, consumers) in of_leaders.chain(snapshot.diagnosed().flat_map(|(.., known)| &known.consumers)) {
        for consumer in consumers {
            let known = groups.entry(name).or_default().consumers.entry(&consumer.id).or_insert(consumer);
            if known.subscriptions.is_empty() {
                *known = consumer;
            }
        }
    }
    for (broker, tables) in snapshot.served() {
        for (name, parent) in lite::bound_groups(tables) {
            groups.entry(name).or_default().parent = Some(parent);
        }
        for progress in &tables.messages.progress {
            let of_topic = groups.entry(&progress.group).or_default().progress.entry(&progress.topic);
            of_topic.or_default().push((broker, tables, progress));
        }
    }
    groups.retain(|name, _| !is_system_group(name));
    groups
}

#[cfg(test)]
mod tests;
