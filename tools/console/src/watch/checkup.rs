//! Runs the doctor's rules from time to time, for the headline, the pages and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::console_users::Role;
use admin::doctor::{Finding, Options, Scope, Severity, Snapshot, collect, examine, headline};
use serde::Serialize;

use crate::console::Console;
use crate::watch::{BrokerView, ClusterView, now_ms};

/// A change of the replicas shortens the pause after a checkup by up to this factor. A replica that flaps must not remove the pause.
const CHANGE_SPEEDUP: u32 = 5;
/// The least time between two checkups, unless the replicas change.
const PERIOD_MIN: Duration = Duration::from_secs(5);
/// The pause is four times as long as a checkup, up to this.
const PERIOD_MAX: Duration = Duration::from_secs(30);
/// A checkup that begins so long after a replica's last response knows whether that replica is missed, or was removed.
const JUDGED_AFTER_MS: i64 = 30_000;
/// The most findings on one page.
const SHOWN_MAX: usize = 100;
/// The most repetitions that are listed under one finding.
const ALSO_MAX: usize = 50;

/// One application of the rules.
#[derive(Debug)]
pub(crate) struct Checkup {
    /// When it began, in milliseconds since 1970.
    pub at: i64,
    pub snapshot: Snapshot,
    /// The worst first.
    pub findings: Vec<Finding>,
}

/// The findings of a page.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Findings {
    /// The worst of them.
    findings: Vec<Merged>,
    /// The number of the others.
    findings_omitted: usize,
    /// When their checkup began; `None` while they are unknown.
    checked: Option<i64>,
}

/// A finding, and the same one at other brokers, replicas or queues.
#[derive(Debug, Serialize)]
struct Merged {
    #[serde(flatten)]
    first: Finding,
    also: Vec<Finding>,
    /// The number of all repetitions, also of those that `also` leaves out.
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
    pub fn all(&self, role: Role) -> Findings {
        self.for_page(&self.findings, role)
    }

    /// The state of the cluster in one sentence. It counts what the pages show: a repeated finding once.
    /// The poll of the brokers misses a replica sooner than the doctor warns of it, and the cluster is not called healthy meanwhile.
    pub fn headline(&self, cluster: &ClusterView) -> String {
        let firsts: Vec<Finding> = merged(&self.findings).into_iter().map(|merged| merged.first).collect();
        let is_calm = self.is_calm();
        let mut silent = 0;
        for broker in &cluster.brokers {
            // A console that has just started has never seen the replicas of a lost name.
            let is_lost = self.snapshot.lost_brokers().any(|name| *name == broker.name);
            let missed = broker.replicas.iter().filter(|replica| !replica.is_alive || replica.is_late());
            silent += missed.filter(|replica| is_lost || self.at - replica.seen < JUDGED_AFTER_MS).count();
        }
        match silent {
            1 if is_calm => "The cluster has 1 replica that does not respond.".to_owned(),
            2.. if is_calm => format!("The cluster has {silent} replicas that do not respond."),
            _ => headline("The cluster", &firsts),
        }
    }

    /// Whether it has found no error and no warning.
    pub fn is_calm(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity == Severity::Note)
    }

    /// Whether it reports that a broker name has no leader or master, although one has responded to this poll.
    pub fn misses_a_leader_of(&self, cluster: &ClusterView) -> bool {
        let has_leader = |name: &String| {
            let broker = cluster.brokers.iter().find(|broker| broker.name == *name);
            broker.and_then(BrokerView::leader).is_some_and(|leader| leader.missed == 0)
        };
        let leaderless =
            self.findings.iter().filter(|finding| ["no-quorum", "no-master"].contains(&finding.rule));
        leaderless.filter_map(|finding| finding.broker.as_ref()).any(has_leader)
    }

    /// The findings at one broker name.
    pub fn of_broker(&self, broker: &str, role: Role) -> Findings {
        self.for_page(self.findings.iter().filter(|finding| finding.broker.as_deref() == Some(broker)), role)
    }

    /// The findings about settings.
    pub fn of_settings(&self, role: Role) -> Findings {
        self.for_page(self.findings.iter().filter(|finding| finding.rule.starts_with("setting")), role)
    }

    /// The worst finding about a consumer group.
    pub fn worst_of_group(&self, group: &str, role: Role) -> Option<Finding> {
        let worst = self.findings.iter().find(|finding| finding.group.as_deref() == Some(group));
        worst.map(|finding| shown(finding, role))
    }

    /// The findings of a topic or a group. Notes about servers are left to the overview.
    pub fn of(&self, scope: Scope<'_>, role: Role) -> Findings {
        let mut selected = scope.select(&self.snapshot, &self.findings);
        selected.retain(|finding| {
            finding.topic.is_some() || finding.group.is_some() || finding.severity > Severity::Note
        });
        self.for_page(&selected, role)
    }

    fn for_page<'a>(&self, all: impl IntoIterator<Item = &'a Finding>, role: Role) -> Findings {
        let all = Vec::from_iter(all.into_iter().map(|finding| shown(finding, role)));
        let mut findings = merged(&all);
        let findings_omitted = findings.len().saturating_sub(SHOWN_MAX);
        findings.truncate(SHOWN_MAX);
        Findings { findings, findings_omitted, checked: Some(self.at) }
    }
}

impl Findings {
    /// Their errors and warnings.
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

/// A finding as a user with this role sees it. Evidence may quote the tags of messages, or a property for which a send was refused.
fn shown(finding: &Finding, role: Role) -> Finding {
    let evidence = if role >= Role::Reader { finding.evidence.clone() } else { Vec::new() };
    Finding { evidence, ..finding.clone() }
}

/// Joins the findings that differ only in their broker name, replica or queue, and in their numbers.
fn merged<'a>(all: impl IntoIterator<Item = &'a Finding>) -> Vec<Merged> {
    let (mut found, mut places) = (Vec::<Merged>::new(), BTreeMap::new());
    for finding in all {
        let place = finding.broker.as_ref().map_or(found.len(), |broker| {
            let is_fixed = |word: &&str| !word.contains(|sign: char| sign.is_ascii_digit());
            let summary =
                finding.summary.split(' ').filter(|word| word.trim_end_matches([',', ':']) != broker);
            let words: Vec<&str> = summary.filter(is_fixed).collect();
            let kind = (finding.severity, finding.rule, &finding.group, &finding.topic, words);
            *places.entry(kind).or_insert(found.len())
        });
        match found.get_mut(place) {
            Some(merged) => {
                merged.also.extend((merged.repeats < ALSO_MAX).then(|| finding.clone()));
                merged.repeats += 1;
            }
            None => found.push(Merged { first: finding.clone(), also: Vec::new(), repeats: 0 }),
        }
    }
    found
}

/// Checks the cluster until it is dropped.
pub(crate) async fn watch(console: &Console) {
    let name_servers = console.session.name_servers().ok().map(|addresses| addresses.join(";"));
    let watched = &console.watched;
    let console_unknown_settings = watched.unknown_settings.read().clone();
    let options = Options { name_servers, console_unknown_settings, ..Options::default() };
    loop {
        let (at, began, last) = (now_ms(), Instant::now(), watched.last_checkup.read().clone());
        let snapshot = collect(&console.session, &options, last.as_ref().map(|last| &last.snapshot)).await;
        let findings = examine(&snapshot, &options);
        let pause = (began.elapsed() * 4).clamp(PERIOD_MIN, PERIOD_MAX);
        // Its age counts from its beginning, and it is shown until the next one ends.
        watched.checkup_pace.set(began.elapsed() * 2 + pause);
        let checkup = Some(Arc::new(Checkup { at, snapshot, findings }));
        watched.last_checkup.write().clone_from(&checkup);
        *watched.checkup.write() = checkup;
        watched.polled.notify_waiters();
        let change = async {
            tokio::time::sleep(pause / CHANGE_SPEEDUP).await;
            watched.changed.notified().await;
        };
        tokio::select! {
            biased;
            () = watched.attention.pause(at, watched.attention.period(pause)) => {}
            () = change => {}
        }
    }
}
