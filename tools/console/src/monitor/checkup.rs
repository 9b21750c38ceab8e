//! Periodically runs the rules of `mqadmin doctor`, for the pages and the metrics. One run is a [`Checkup`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::console_users::ConsoleRole;
use admin::doctor::{
    ClusterSnapshot, DoctorOptions, Finding, FindingScope, Severity, collect, evaluate, headline,
};
use serde::Serialize;

use crate::console::Console;
use crate::monitor::{BrokerView, ClusterView, now_ms};

/// When leadership or reachability changes, the pause after a checkup is divided by at most this factor, so that a
/// flapping replica cannot eliminate the pause.
const CHANGE_SPEEDUP: u32 = 5;
/// The least time between two checkups, unless the replicas change.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// The pause is four times as long as a checkup, up to this.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// A checkup that starts this long after a replica's last response can tell whether the replica is down or was removed.
const LOSS_DETECTION_DELAY_MS: i64 = 30_000;
/// The most findings on one page.
const SHOWN_MAX: usize = 100;
/// The most duplicates that are listed under one finding.
const REPEATS_MAX: usize = 50;

/// One run of the doctor's rules.
#[derive(Debug)]
pub(crate) struct Checkup {
    /// The start time, in Unix milliseconds.
    pub at: i64,
    pub snapshot: ClusterSnapshot,
    /// The worst first.
    pub findings: Vec<Finding>,
}

/// The findings of a page.
#[derive(Debug, Default, Serialize)]
pub(crate) struct PageFindings {
    /// The most severe findings, up to `SHOWN_MAX`.
    findings: Vec<MergedFinding>,
    findings_omitted: usize,
    /// When the checkup started; `None` if there is no current one.
    checked: Option<i64>,
}

/// A finding with its duplicates at other brokers, replicas or queues.
#[derive(Debug, Serialize)]
struct MergedFinding {
    #[serde(flatten)]
    first: Finding,
    also: Vec<Finding>,
    /// The number of duplicates, including those omitted from `also`.
    repeats: usize,
}

/// An error or a warning in one sentence, for programs that read the overview.
#[derive(Debug, Serialize)]
pub(crate) struct Notice {
    is_bad: bool,
    text: String,
    /// The page with the details.
    link: String,
}

impl Checkup {
    /// The findings of the whole cluster.
    pub fn all(&self, role: ConsoleRole) -> PageFindings {
        self.for_page(&self.findings, role)
    }

    /// The cluster's state in one sentence, counting duplicate findings once. The broker poll detects an unresponsive
    /// replica before the doctor does, and the cluster is not called healthy in between.
    pub fn headline(&self, cluster: &ClusterView) -> String {
        let firsts: Vec<Finding> =
            merge_repeats(&self.findings).into_iter().map(|merged| merged.first).collect();
        let is_healthy = self.is_healthy();
        let mut unresponsive = 0;
        for broker in &cluster.brokers {
            // Count the replicas of a broker name that is down, even if this console has never seen them.
            let is_lost = self.snapshot.lost_brokers().any(|name| *name == broker.name);
            let missed =
                broker.replicas.iter().filter(|replica| !replica.is_alive || replica.missed_last_poll());
            unresponsive +=
                missed.filter(|replica| is_lost || self.at - replica.seen < LOSS_DETECTION_DELAY_MS).count();
        }
        match unresponsive {
            1 if is_healthy => "The cluster has 1 replica that does not respond.".to_owned(),
            2.. if is_healthy => format!("The cluster has {unresponsive} replicas that do not respond."),
            _ => headline("The cluster", &firsts),
        }
    }

    /// Whether there is no error and no warning.
    pub fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity == Severity::Note)
    }

    /// Whether a finding says that a broker name has no leader or master, although `cluster` shows one that responds.
    pub fn reports_stale_leader_loss(&self, cluster: &ClusterView) -> bool {
        let has_leader = |name: &String| {
            let broker = cluster.brokers.iter().find(|broker| broker.name == *name);
            broker.and_then(BrokerView::leader).is_some_and(|leader| leader.missed == 0)
        };
        let leaderless =
            self.findings.iter().filter(|finding| ["no-quorum", "no-master"].contains(&finding.rule));
        leaderless.filter_map(|finding| finding.broker.as_ref()).any(has_leader)
    }

    /// The findings at one broker name.
    pub fn for_broker(&self, broker: &str, role: ConsoleRole) -> PageFindings {
        self.for_page(self.findings.iter().filter(|finding| finding.broker.as_deref() == Some(broker)), role)
    }

    /// The findings about settings.
    pub fn for_settings(&self, role: ConsoleRole) -> PageFindings {
        self.for_page(self.findings.iter().filter(|finding| finding.rule.starts_with("setting")), role)
    }

    /// The worst finding about a consumer group.
    pub fn worst_for_group(&self, group: &str, role: ConsoleRole) -> Option<Finding> {
        let worst = self.findings.iter().find(|finding| finding.group.as_deref() == Some(group));
        worst.map(|finding| redact_for_role(finding, role))
    }

    /// The findings of a topic or a group. Notes about servers are left to the overview.
    pub fn for_scope(&self, scope: FindingScope<'_>, role: ConsoleRole) -> PageFindings {
        let mut selected = scope.select(&self.snapshot, &self.findings);
        selected.retain(|finding| {
            finding.topic.is_some() || finding.group.is_some() || finding.severity > Severity::Note
        });
        self.for_page(&selected, role)
    }

    fn for_page<'a>(&self, all: impl IntoIterator<Item = &'a Finding>, role: ConsoleRole) -> PageFindings {
        let all = Vec::from_iter(all.into_iter().map(|finding| redact_for_role(finding, role)));
        let mut findings = merge_repeats(&all);
        let findings_omitted = findings.len().saturating_sub(SHOWN_MAX);
        findings.truncate(SHOWN_MAX);
        PageFindings { findings, findings_omitted, checked: Some(self.at) }
    }
}

impl PageFindings {
    /// The errors and warnings among these findings.
    pub fn notices(&self) -> Vec<Notice> {
        let notice = |finding: &Finding| {
            let group = finding.group.as_ref().map(|group| format!("group/{group}"));
            let link = group.or_else(|| finding.topic.as_ref().map(|topic| format!("topic/{topic}")));
            let text = format!("{}: {}.", finding.subject, finding.summary);
            Notice { is_bad: finding.severity == Severity::Error, text, link: link.unwrap_or_default() }
        };
        let all = self.findings.iter().flat_map(|merged| [&merged.first].into_iter().chain(&merged.also));
        all.filter(|finding| finding.severity > Severity::Note).take(SHOWN_MAX).map(notice).collect()
    }
}

/// Hides the evidence from the `observer` role, because it may quote message tags or properties.
fn redact_for_role(finding: &Finding, role: ConsoleRole) -> Finding {
    let evidence = if role >= ConsoleRole::Reader { finding.evidence.clone() } else { Vec::new() };
    Finding { evidence, ..finding.clone() }
}

/// Merges findings that differ only in their broker name, replica, queue or numbers.
fn merge_repeats<'a>(all: impl IntoIterator<Item = &'a Finding>) -> Vec<MergedFinding> {
    let (mut groups, mut indexes) = (Vec::<MergedFinding>::new(), BTreeMap::new());
    for finding in all {
        let index = finding.broker.as_ref().map_or(groups.len(), |broker| {
            let is_fixed = |word: &&str| !word.contains(|character: char| character.is_ascii_digit());
            let summary =
                finding.summary.split(' ').filter(|word| word.trim_end_matches([',', ':']) != broker);
            let words: Vec<&str> = summary.filter(is_fixed).collect();
            let kind = (finding.severity, finding.rule, &finding.group, &finding.topic, words);
            *indexes.entry(kind).or_insert(groups.len())
        });
        match groups.get_mut(index) {
            Some(merged) => {
                merged.also.extend((merged.repeats < REPEATS_MAX).then(|| finding.clone()));
                merged.repeats += 1;
            }
            None => groups.push(MergedFinding { first: finding.clone(), also: Vec::new(), repeats: 0 }),
        }
    }
    groups
}

/// Checks the cluster until it is dropped.
pub(crate) async fn run(console: &Console) {
    let name_servers = console.session.name_servers().ok().map(|addresses| addresses.join(";"));
    let monitor = &console.monitor;
    let console_unknown_settings = monitor.unknown_settings.read().clone();
    let options = DoctorOptions { name_servers, console_unknown_settings, ..DoctorOptions::default() };
    loop {
        let (at, started, last) = (now_ms(), Instant::now(), monitor.last_checkup.read().clone());
        let snapshot = collect(&console.session, &options, last.as_ref().map(|last| &last.snapshot)).await;
        let findings = evaluate(&snapshot, &options);
        let pause = (started.elapsed() * 4).clamp(PAUSE_MIN, PAUSE_MAX);
        // A checkup's age counts from its start, and it is shown until the next one ends.
        monitor.checkup_cycle.set(started.elapsed() * 2 + pause);
        let checkup = Some(Arc::new(Checkup { at, snapshot, findings }));
        monitor.last_checkup.write().clone_from(&checkup);
        *monitor.checkup.write() = checkup;
        monitor.polled.notify_waiters();
        let change = async {
            tokio::time::sleep(pause / CHANGE_SPEEDUP).await;
            monitor.changed.notified().await;
        };
        tokio::select! {
            biased;
            () = monitor.page_activity.pause(at, monitor.page_activity.interval(pause)) => {}
            () = change => {}
        }
    }
}
