//! How many runs reach each rare branch of the product (`disk::RareBranch`), and which seeds are likely to reach it.

use std::collections::BTreeMap;

use disk::RareBranch;

/// The prefix of the report line that lists the reached branches.
const REACHED_PREFIX: &str = "rare branches, with the runs that reached them:";

/// The number of runs that have reached each branch.
#[derive(Debug, Default)]
pub(crate) struct BranchCoverage {
    runs: BTreeMap<RareBranch, u64>,
    /// How many seeds were chosen for each branch.
    targeted: BTreeMap<RareBranch, u64>,
}

impl BranchCoverage {
    /// Counts a run that has reached these branches.
    pub(crate) fn add(&mut self, branches: &[RareBranch]) {
        branches.iter().for_each(|branch| *self.runs.entry(*branch).or_default() += 1);
    }

    /// The `--only` words for a seed aimed at the least-reached branch. Attempts count as hits, so that an unreachable
    /// branch does not take every targeted run.
    pub(crate) fn next_target(&mut self) -> &'static [&'static str] {
        let count = |branch: &&RareBranch| {
            [&self.runs, &self.targeted].iter().filter_map(|counts| counts.get(branch)).sum::<u64>()
        };
        let known = RareBranch::ALL.iter().filter(|branch| !filter_words_for(**branch).is_empty());
        let Some(&rarest) = known.min_by_key(count) else { return &[] };
        *self.targeted.entry(rarest).or_default() += 1;
        filter_words_for(rarest)
    }

    /// Two lines: the branches that were reached, and those that were not.
    pub(crate) fn report(&self) -> String {
        let reached: String = self.runs.iter().map(|(branch, runs)| format!(" {branch:?}={runs}")).collect();
        let never = RareBranch::ALL.iter().filter(|branch| !self.runs.contains_key(branch));
        let never: Vec<String> = never.map(|branch| format!("{branch:?}")).collect();
        let never = if never.is_empty() { "none".to_owned() } else { never.join(" ") };
        format!("{REACHED_PREFIX}{reached}\nrare branches never reached: {never}")
    }
}

/// The branches that this process has reached.
pub(crate) fn reached_in_this_process() -> Vec<RareBranch> {
    RareBranch::ALL.iter().copied().filter(|branch| branch.count() > 0).collect()
}

/// Parses the reached branches from another process's output.
pub(crate) fn parse_reached(output: &str) -> Vec<RareBranch> {
    let line = output.lines().find_map(|line| line.strip_prefix(REACHED_PREFIX)).unwrap_or_default();
    RareBranch::ALL.iter().copied().filter(|branch| line.contains(&format!(" {branch:?}="))).collect()
}

/// The `--only` words that select seeds likely to reach `branch`.
fn filter_words_for(branch: RareBranch) -> &'static [&'static str] {
    const WORDS: &[(RareBranch, &[&str])] = &[
        (RareBranch::SnapshotInstall, &["leftbehind"]),
        (RareBranch::StartFromSnapshot, &["leftbehind", "killinstart"]),
        (RareBranch::QueuesAheadOfTables, &["staletables"]),
        (RareBranch::ReplayAcrossSegments, &["snapshotfromreplay"]),
        (RareBranch::AllQueuesRebuild, &["group", "queuefileslost"]),
        (RareBranch::QueueRebuild, &["single", "queuefileslost"]),
        (RareBranch::ExpiredQueueRestored, &["leftbehind", "queuefileslost"]),
        (RareBranch::IndexRebuild, &["queuefileslost"]),
        (RareBranch::OfflineRepair, &["group", "flippedbit"]),
        (RareBranch::OnlineRepair, &["group", "unreadable"]),
        (RareBranch::LogTruncation, &["group", "leaderalone"]),
        (RareBranch::VoteWithoutEntries, &["damagedend"]),
    ];
    WORDS.iter().find(|(candidate, _)| *candidate == branch).map_or(&[], |(_, words)| words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_names_the_reached_branches_and_the_others() {
        let mut coverage = BranchCoverage::default();
        let branches = [RareBranch::SnapshotInstall, RareBranch::QueueRebuild];
        coverage.add(&branches);
        let report = coverage.report();
        assert_eq!(parse_reached(&report), branches);
        let never = report.lines().last().unwrap();
        assert!(never.contains("OfflineRepair") && !never.contains("SnapshotInstall"), "{never}");
    }

    #[test]
    fn seeds_target_the_rarest_branches_in_turn() {
        let mut coverage = BranchCoverage::default();
        let missing = [RareBranch::QueueRebuild, RareBranch::OnlineRepair];
        let others: Vec<RareBranch> =
            RareBranch::ALL.iter().copied().filter(|branch| !missing.contains(branch)).collect();
        coverage.add(&others);
        assert_eq!([coverage.next_target(), coverage.next_target()], missing.map(filter_words_for));
    }
}
