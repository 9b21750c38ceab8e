//! Repeats one run, and writes its history and logs.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Context;
use sim::run::{Scenario, ServerLogs, run, shorten};

use super::excuses::ExcuseCounts;
use super::print_line;
use super::seeds::{run_on_new_thread, with_watchdog};

/// The run to repeat, and the directory for the results.
#[derive(Debug)]
pub(crate) struct RepeatOptions {
    pub(crate) seed: u64,
    /// Only these faults of the seed, by their numbers.
    pub(crate) faults: Option<Vec<u32>>,
    /// Whether to minimise the faults while the finding persists.
    pub(crate) should_shorten: bool,
    pub(crate) results: PathBuf,
}

/// Executes one run and writes its history and logs. Returns whether it had a finding.
pub(crate) fn repeat(
    RepeatOptions { seed, faults, should_shorten, results }: &RepeatOptions,
) -> anyhow::Result<bool> {
    let mut scenario = Scenario::from_seed(*seed);
    if let Some(only) = faults {
        scenario.faults.retain(|fault| only.contains(&fault.number));
    }
    if *should_shorten {
        scenario = shorten(scenario, |scenario| run_on_new_thread(scenario).findings);
    }
    let started = Instant::now();
    let (outcome, logs) = with_watchdog(*seed, || ServerLogs::capture(|| run(&scenario)));
    let elapsed = started.elapsed();
    let directory = results.join(format!("seed-{seed}"));
    std::fs::create_dir_all(&directory).with_context(|| format!("making {}", directory.display()))?;
    workloads::history::write(&directory.join("history.jsonl"), &outcome.history)?;
    for (server, log) in &logs {
        write(&directory.join(format!("{server}.log")), log)?;
    }
    let numbers: Vec<String> = scenario.faults.iter().map(|fault| fault.number.to_string()).collect();
    let faults: Vec<String> = scenario.faults.iter().map(|fault| format!("  {fault:?}")).collect();
    print_line(&format!(
        "{:?} with the workload {}, and these faults:",
        scenario.shape,
        scenario.workload.name()
    ));
    print_line(&faults.join("\n"));
    scenario.liveness.iter().for_each(|phase| print_line(&format!("  {phase:?}")));
    outcome.outages.iter().for_each(|outage| print_line(&format!("  {outage:?}")));
    print_line(&ExcuseCounts(outcome.excused).report());
    outcome.findings.iter().for_each(|finding| print_line(&format!("finding: {finding}")));
    print_line(&format!(
        "{} requests in {:?} of simulated time took {elapsed:?}",
        outcome.requests, outcome.simulated
    ));
    print_line(&format!("history and logs: {}", directory.display()));
    print_line(&format!("again: mqsim --seed {seed} --faults {}", numbers.join(",")));
    Ok(!outcome.findings.is_empty())
}

fn write(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    std::fs::write(path, bytes).with_context(|| format!("writing {}", path.display()))
}
