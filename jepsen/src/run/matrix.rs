//! Runs a list of tests and combines their verdicts.

use std::time::Duration;

use workloads::check::Verdict;
use workloads::view::Mode;
use workloads::workload::WorkloadKind;

use super::settings::{Nemesis, TestSettings};
use super::test::test;
use crate::error::{Error, Result};
use crate::nemesis::StopSignal;
use crate::report::print_line;

/// How long a matrix is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MatrixLength {
    /// Four minutes at most, for every change.
    Short,
    /// At least twenty configurations of five minutes, for every night.
    Nightly,
}

/// Mode, workload, nemesis, seconds, rate.
type Row = (Mode, WorkloadKind, &'static str, u64, u32);

/// Tests that need real processes, disks and networks. The simulator (`mqsim`) runs all workloads under more faults.
const SHORT: &[Row] = &[
    (Mode::Raft, WorkloadKind::Log, "pause-leader,partition-leader", 30, 1_000),
    (Mode::Raft, WorkloadKind::Log, "power-all,power-leader", 30, 1_000),
    (Mode::Raft, WorkloadKind::Log, "mix", 40, 500),
    (Mode::SingleSync, WorkloadKind::Log, "power-all,kill-all", 24, 500),
    (Mode::SingleAsync, WorkloadKind::Log, "kill-all", 16, 1_000),
];

/// Nemeses for upgrade tests. The kill makes the current release crash shortly before the previous release reads its
/// store.
const UPGRADES: &str = "rolling-upgrade,kill-leader,rolling-rollback";

const NIGHTLY: &[Row] = &[
    (Mode::Raft, WorkloadKind::Log, "kill-leader", 300, 2_000),
    (Mode::Raft, WorkloadKind::Log, "kill-leader,kill-follower,kill-majority,kill-all", 300, 2_000),
    (Mode::Raft, WorkloadKind::Log, "pause-leader,pause-follower,pause-majority,pause-all", 300, 2_000),
    (Mode::Raft, WorkloadKind::Log, "partition-halves,partition-leader,partition-single", 300, 2_000),
    (Mode::Raft, WorkloadKind::Log, "partition-oneway,partition-leader", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, "slow-links,slow-leader,lossy-links", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, "reset-storm,half-open,thin-links", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, "power-one,power-leader,power-two,power-all", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, "power-all", 300, 10_000),
    (Mode::Raft, WorkloadKind::Log, "wipe-follower,unmount-follower,stale-follower", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, "bitflip-follower,truncate-follower", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, "unreadable-follower", 300, 3_000),
    (Mode::Raft, WorkloadKind::Log, "fsync-eio-leader,fsync-eio-follower", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, "fsync-slow-leader,fsync-slow-follower", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, "disk-full-leader,disk-full-follower", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, "stop-leader,rolling-restart", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, UPGRADES, 300, 1_000),
    (Mode::Raft, WorkloadKind::Register, UPGRADES, 300, 400),
    (Mode::Raft, WorkloadKind::Queue, UPGRADES, 300, 500),
    (Mode::Raft, WorkloadKind::Delay, UPGRADES, 300, 300),
    (Mode::Raft, WorkloadKind::Timer, UPGRADES, 300, 500),
    (Mode::Raft, WorkloadKind::Order, UPGRADES, 300, 500),
    (Mode::Raft, WorkloadKind::Pop, UPGRADES, 300, 500),
    (Mode::Raft, WorkloadKind::Transaction, UPGRADES, 300, 500),
    (Mode::Raft, WorkloadKind::Receive, UPGRADES, 300, 300),
    (Mode::Raft, WorkloadKind::Fifo, UPGRADES, 300, 300),
    (Mode::Raft, WorkloadKind::Log, "replace-replica", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, "move-site", 300, 1_000),
    (Mode::Raft, WorkloadKind::Pop, "move-site", 300, 500),
    (Mode::Raft, WorkloadKind::Log, "retention-lag", 300, 2_000),
    (Mode::Raft, WorkloadKind::Log, "take-over,kill-leader,two-take-overs", 300, 500),
    (Mode::Bootstrapping, WorkloadKind::Log, "found-group,kill-leader,kill-all", 300, 2_000),
    (Mode::Raft, WorkloadKind::Log, "mix", 300, 1_000),
    (Mode::Raft, WorkloadKind::Register, "mix", 300, 400),
    (Mode::Raft, WorkloadKind::Timer, "kill-leader,power-all,partition-leader", 300, 1_000),
    (Mode::Raft, WorkloadKind::Pop, "mix", 300, 500),
    (Mode::Raft, WorkloadKind::Transaction, "mix", 300, 500),
    (Mode::RaftAsync, WorkloadKind::Log, "kill-all,power-one,power-all", 300, 5_000),
    (Mode::SingleSync, WorkloadKind::Log, "power-all,kill-all", 300, 2_000),
    (Mode::SingleAsync, WorkloadKind::Log, "power-all,kill-all", 300, 2_000),
    (Mode::AsyncMaster, WorkloadKind::Log, "kill-leader,kill-follower", 300, 1_000),
    (Mode::AsyncMaster, WorkloadKind::Log, "power-leader", 300, 1_000),
    (Mode::SyncMaster, WorkloadKind::Log, "kill-leader,kill-follower", 300, 1_000),
    (Mode::Raft, WorkloadKind::Log, "only-a-majority", 300, 200),
    (Mode::Raft, WorkloadKind::Log, "only-a-majority-equal-disks", 300, 200),
];

/// Nightly rows with the settings of `mqadmin initCluster`. Consumers of `queue` join and leave.
const GENERATED: &[Row] = &[(Mode::Raft, WorkloadKind::Queue, "mix", 300, 500)];

/// Runs a matrix. `base` supplies the settings that rows leave open, `only` filters rows by a substring of their name,
/// and `time` overrides their length.
pub async fn matrix(
    length: MatrixLength,
    base: &TestSettings,
    only: Option<&str>,
    time: Option<Duration>,
    stop: &StopSignal,
) -> Result<Verdict> {
    let (plain, generated) = match length {
        MatrixLength::Short => (SHORT, &[][..]),
        MatrixLength::Nightly => (NIGHTLY, GENERATED),
    };
    let rows = plain.iter().map(|row| (row, false)).chain(generated.iter().map(|row| (row, true)));
    let mut table = Vec::new();
    for (seed, (row, is_generated)) in (base.seed..).zip(rows) {
        let mut settings = TestSettings { is_generated, ..settings(row, seed, base)? };
        settings.time = time.unwrap_or(settings.time);
        if only.is_some_and(|only| !settings.name().contains(only)) {
            continue;
        }
        let (verdict, outcome) = match test(&settings, stop).await {
            Ok((verdict, directory)) => (verdict, directory.display().to_string()),
            Err(Error::Interrupted) => return Err(Error::Interrupted),
            // A failure of the harness is not a pass, and the other rows still run.
            Err(error) => (Verdict::Unknown, error.to_string()),
        };
        table.push((settings.name(), verdict, outcome));
    }
    for (name, verdict, outcome) in &table {
        print_line(&format!("{:<8} {name}  {outcome}", format!("{verdict:?}").to_lowercase()));
    }
    Ok(table.iter().map(|(_, verdict, _)| *verdict).max().unwrap_or(Verdict::Unknown))
}

fn settings(row: &Row, seed: u64, base: &TestSettings) -> Result<TestSettings> {
    let (mode, workload, nemesis, seconds, rate) = *row;
    let nemesis = Nemesis::parse(nemesis)?;
    Ok(TestSettings {
        mode,
        workload,
        nemesis,
        time: Duration::from_secs(seconds),
        rate,
        seed,
        ..base.clone()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time that a test takes outside its main phase: startup, settling, drain, shutdown and checks.
    const OVERHEAD_SECONDS: u64 = 16;

    #[test]
    fn matrices_are_as_long_as_they_promise_and_name_real_faults() {
        for (_, _, nemesis, _, _) in SHORT.iter().chain(NIGHTLY).chain(GENERATED) {
            Nemesis::parse(nemesis).unwrap();
        }
        assert!(SHORT.iter().map(|row| row.3 + OVERHEAD_SECONDS).sum::<u64>() <= 240);
        assert!(NIGHTLY.len() >= 20 && NIGHTLY.iter().all(|row| row.3 >= 300));
        let all: String = SHORT.iter().map(|row| row.2).collect();
        for kind in ["kill", "pause", "partition", "power"] {
            assert!(all.contains(kind));
        }
    }

    #[test]
    fn every_required_fault_of_a_row_fits_into_its_time() {
        for (_, _, nemesis, seconds, _) in SHORT.iter().chain(NIGHTLY).chain(GENERATED) {
            let nemesis = Nemesis::parse(nemesis).unwrap();
            for seed in 0..100 {
                let plan = nemesis.plan(Duration::from_secs(*seconds), seed);
                for name in nemesis.required() {
                    assert!(
                        plan.steps.iter().any(|step| step.kind.name() == name),
                        "{name} in {seconds} s, seed {seed}"
                    );
                }
                assert!(!plan.steps.is_empty());
            }
        }
    }
}
