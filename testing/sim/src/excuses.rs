//! How often the checkers of runs have used each excuse.

use std::collections::BTreeMap;

use workloads::check::Excuse;

const REPORT_PREFIX: &str = "excuses, with their uses:";

/// The uses of each excuse.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ExcuseCounts(pub(crate) BTreeMap<Excuse, u64>);

impl ExcuseCounts {
    /// Reads the report in the output of another process.
    pub(crate) fn parse(output: &str) -> Self {
        let line = output.lines().find_map(|line| line.strip_prefix(REPORT_PREFIX)).unwrap_or_default();
        let uses = line.split(' ').filter_map(|part| part.split_once('=')?.1.parse().ok());
        Self(Excuse::ALL.iter().copied().zip(uses).collect())
    }

    pub(crate) fn add(&mut self, other: Self) {
        other.0.into_iter().for_each(|(excuse, uses)| *self.0.entry(excuse).or_default() += uses);
    }

    /// One line with every excuse and its count. An excuse that many runs never use may be unnecessary.
    pub(crate) fn report(&self) -> String {
        let part = |excuse| format!(" {excuse:?}={}", self.0.get(excuse).unwrap_or(&0));
        format!("{REPORT_PREFIX}{}", Excuse::ALL.iter().map(part).collect::<String>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reports_of_runs_add_up() {
        let mut excuses = ExcuseCounts([(Excuse::LocksLost, 21)].into());
        excuses.add(ExcuseCounts::parse(&format!("seeds 1..2\n{}\n1 runs", excuses.report())));
        let report = excuses.report();
        assert!(report.contains(" LocksLost=42") && report.contains(" PowerCut=0"), "{report}");
    }
}
