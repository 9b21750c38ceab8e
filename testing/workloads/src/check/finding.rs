//! The finding of a checker.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Excuse;

/// The three verdicts. Only the first is a pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Every guarantee held, and every required fault happened.
    Valid,
    /// The history does not show whether the guarantees held.
    Unknown,
    /// A guarantee was violated.
    Invalid,
}

/// The most details, and the most remarks, in a finding. The first detail of each kind is always stored, and counts are
/// never capped.
const DETAILS_MAX: usize = 40;

/// One checker's verdict with its reasons.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Which checker.
    pub checker: String,
    /// Its verdict.
    pub verdict: Verdict,
    /// Counts of what was checked and of what was wrong, by name.
    #[serde(rename = "figures")]
    pub metrics: BTreeMap<String, u64>,
    /// Descriptions of the first anomalies and inconclusive results.
    pub details: Vec<String>,
    /// The first observations that violate no guarantee.
    #[serde(default)]
    pub remarks: Vec<String>,
    /// How often each excuse was used.
    #[serde(default)]
    pub excused: BTreeMap<Excuse, u64>,
}

impl Finding {
    /// A finding that is valid until an anomaly or an inconclusive result is added.
    pub fn new(checker: &str) -> Self {
        Self {
            checker: checker.to_owned(),
            verdict: Verdict::Valid,
            metrics: BTreeMap::new(),
            details: Vec::new(),
            remarks: Vec::new(),
            excused: BTreeMap::new(),
        }
    }

    /// Sets a metric.
    pub fn set_metric(&mut self, name: &str, value: u64) {
        self.metrics.insert(name.to_owned(), value);
    }

    /// Increments a metric.
    pub fn increment(&mut self, name: &str) {
        *self.metrics.entry(name.to_owned()).or_insert(0) += 1;
    }

    /// Records a violated guarantee, which makes the verdict invalid.
    pub fn add_anomaly(&mut self, kind: &str, detail: impl FnOnce() -> String) {
        self.verdict = Verdict::Invalid;
        self.increment(kind);
        self.add_detail(kind, detail);
    }

    /// Adds a reason why the verdict is unknown.
    pub fn add_inconclusive(&mut self, kind: &str, detail: impl FnOnce() -> String) {
        self.verdict = self.verdict.max(Verdict::Unknown);
        self.increment(kind);
        self.add_detail(kind, detail);
    }

    /// Adds a remark, which does not affect the verdict.
    pub fn add_remark(&mut self, kind: &str, detail: impl FnOnce() -> String) {
        self.increment(kind);
        if self.remarks.len() < DETAILS_MAX {
            self.remarks.push(format!("{kind}: {}", detail()));
        }
    }

    /// Counts one more use of an excuse.
    pub fn record_excuse(&mut self, excuse: Excuse) {
        *self.excused.entry(excuse).or_default() += 1;
    }

    /// Records a violation: as a remark if it has an excuse, otherwise as an anomaly.
    pub fn add_violation(&mut self, excuse: Option<Excuse>, kind: &str, detail: impl FnOnce() -> String) {
        if let Some(excuse) = excuse {
            self.record_excuse(excuse);
            self.add_remark(&format!("{kind} (as documented)"), detail);
        } else {
            self.add_anomaly(kind, detail);
        }
    }

    /// How many anomalies of a kind there were.
    pub fn count_of(&self, kind: &str) -> u64 {
        self.metrics.get(kind).copied().unwrap_or(0)
    }

    /// Why the run fails, as sentences. Empty exactly if the verdict is valid.
    pub fn failures(&self) -> Vec<String> {
        match self.verdict {
            Verdict::Valid => Vec::new(),
            verdict if self.details.is_empty() => vec![format!("{}: {verdict:?}", self.checker)],
            _ => self.details.iter().map(|detail| format!("{}: {detail}", self.checker)).collect(),
        }
    }

    fn add_detail(&mut self, kind: &str, detail: impl FnOnce() -> String) {
        if self.details.len() < DETAILS_MAX || self.count_of(kind) == 1 {
            self.details.push(format!("{kind}: {}", detail()));
        }
    }
}

/// The worst verdict of all; unknown if there is none.
pub fn overall(findings: &[Finding]) -> Verdict {
    findings.iter().map(|finding| finding.verdict).max().unwrap_or(Verdict::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_verdict_wins_and_nothing_checked_is_unknown() {
        assert_eq!(overall(&[]), Verdict::Unknown);
        let valid = Finding::new("a");
        let mut unknown = Finding::new("b");
        unknown.add_inconclusive("timeout", || "too long".to_owned());
        let mut invalid = Finding::new("c");
        invalid.add_anomaly("lost", || "1".to_owned());
        assert_eq!(overall(std::slice::from_ref(&valid)), Verdict::Valid);
        assert_eq!(overall(&[valid.clone(), unknown.clone()]), Verdict::Unknown);
        assert_eq!(overall(&[unknown, invalid, valid]), Verdict::Invalid);
    }

    #[test]
    fn details_are_capped_and_counts_are_complete() {
        let mut finding = Finding::new("a");
        for index in 0..1_000 {
            finding.add_anomaly("lost", || index.to_string());
        }
        assert_eq!(finding.count_of("lost"), 1_000);
        assert_eq!(finding.details.len(), DETAILS_MAX);
    }

    #[test]
    fn an_anomaly_is_reported_however_many_remarks_precede_it() {
        let mut finding = Finding::new("a");
        (0..100).for_each(|_| finding.add_violation(Some(Excuse::NoSlave), "twice", String::new));
        assert_eq!(finding.failures(), [""; 0]);
        assert_eq!(finding.excused, [(Excuse::NoSlave, 100)].into());
        finding.add_violation(None, "twice", || "7".to_owned());
        assert_eq!(finding.failures(), ["a: twice: 7"]);
        (0..100).for_each(|_| finding.add_inconclusive("timeout", String::new));
        finding.add_anomaly("lost", || "8".to_owned());
        assert_eq!(finding.failures().last().unwrap(), "a: lost: 8");
        finding.details.clear();
        assert_eq!(finding.failures(), ["a: Invalid"]);
    }
}
