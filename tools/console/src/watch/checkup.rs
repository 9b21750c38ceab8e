//! Runs the doctor's rules from time to time, for the headline, the pages and the metrics.

use std::sync::Arc;
use std::time::{Duration, Instant};

use admin::doctor::{Finding, Options, Scope, Severity, Snapshot, collect, examine};
use serde::Serialize;

use crate::console::Console;
use crate::watch::now_ms;

/// The least time between two checkups.
const PERIOD_MIN: Duration = Duration::from_secs(5);
/// The pause is four times as long as a checkup, up to this.
const PERIOD_MAX: Duration = Duration::from_secs(30);
/// The most findings on one page.
const SHOWN_MAX: usize = 100;

/// One application of the rules.
#[derive(Debug)]
pub(crate) struct Checkup {
    pub snapshot: Snapshot,
    /// The worst first.
    pub findings: Vec<Finding>,
}

/// The findings of a page.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Findings {
    /// The worst of them.
    findings: Vec<Finding>,
    /// The number of the others.
    findings_omitted: usize,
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
    pub fn all(&self) -> Findings {
        Findings::of(&self.findings)
    }

    /// The findings of a topic or a group. Notes about servers are left to the overview.
    pub fn of(&self, scope: Scope<'_>) -> Findings {
        let mut selected = scope.select(&self.snapshot, &self.findings);
        selected.retain(|finding| {
            finding.topic.is_some() || finding.group.is_some() || finding.severity > Severity::Note
        });
        Findings::of(&selected)
    }
}

impl Findings {
    fn of(all: &[Finding]) -> Self {
        let findings: Vec<Finding> = all.iter().take(SHOWN_MAX).cloned().collect();
        Self { findings_omitted: all.len() - findings.len(), findings }
    }

    /// Their errors and warnings.
    pub fn notices(&self) -> Vec<Notice> {
        let notice = |finding: &Finding| {
            let group = finding.group.as_ref().map(|group| format!("group/{group}"));
            let link = group.or_else(|| finding.topic.as_ref().map(|topic| format!("topic/{topic}")));
            let text = format!("{}: {}.", finding.subject, finding.summary);
            Notice { is_bad: finding.severity == Severity::Error, text, link: link.unwrap_or_default() }
        };
        self.findings.iter().filter(|finding| finding.severity > Severity::Note).map(notice).collect()
    }
}

/// Checks the cluster until it is dropped.
pub(crate) async fn watch(console: &Console) {
    let name_servers = console.session.name_servers().ok().map(|addresses| addresses.join(";"));
    let options = Options { name_servers, ..Options::default() };
    loop {
        let (began, last) = (Instant::now(), console.watched.checkup.read().clone());
        let snapshot = collect(&console.session, &options, last.as_ref().map(|last| &last.snapshot)).await;
        let findings = examine(&snapshot, &options);
        *console.watched.checkup.write() = Some(Arc::new(Checkup { snapshot, findings }));
        let pause = (began.elapsed() * 4).min(PERIOD_MAX);
        tokio::time::sleep(pause.max(PERIOD_MIN).max(console.watched.period(now_ms()))).await;
    }
}
