//! Repeats one run, and writes its history and logs.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Context;
use sim::run::{Logs, Scenario, run, shorten};

use super::excuses::Excuses;
use super::say;
use super::seeds::{on_own_thread, watched};

/// The run to repeat, and the directory for the results.
#[derive(Debug)]
pub(crate) struct Repeat {
    pub(crate) seed: u64,
    /// Only these faults of the seed, by their numbers.
    pub(crate) faults: Option<Vec<u32>>,
    /// Whether faults are left out as long as the run still finds something.
    pub(crate) shortens: bool,
    pub(crate) results: PathBuf,
}

/// Carries out one run and writes its history and logs. Returns whether it found something.
pub(crate) fn repeat(Repeat { seed, faults, shortens, results }: &Repeat) -> anyhow::Result<bool> {
    let mut scenario = Scenario::of(*seed);
    if let Some(only) = faults {
        scenario.faults.retain(|fault| only.contains(&fault.number));
    }
    if *shortens {
        scenario = shorten(scenario, |scenario| on_own_thread(scenario).findings);
    }
    let began = Instant::now();
    let (outcome, logs) = watched(*seed, || Logs::of(|| run(&scenario)));
    let took = began.elapsed();
    let directory = results.join(format!("seed-{seed}"));
    std::fs::create_dir_all(&directory).with_context(|| format!("making {}", directory.display()))?;
    workloads::history::write(&directory.join("history.jsonl"), &outcome.history)?;
    for (server, log) in &logs {
        write(&directory.join(format!("{server}.log")), log)?;
    }
    let numbers: Vec<String> = scenario.faults.iter().map(|fault| fault.number.to_string()).collect();
    let faults: Vec<String> = scenario.faults.iter().map(|fault| format!("  {fault:?}")).collect();
    say(&format!("{:?} with the workload {}, and these faults:", scenario.shape, scenario.workload.name()));
    say(&faults.join("\n"));
    scenario.liveness.iter().for_each(|phase| say(&format!("  {phase:?}")));
    outcome.outages.iter().for_each(|outage| say(&format!("  {outage:?}")));
    say(&Excuses(outcome.excused).report());
    outcome.findings.iter().for_each(|finding| say(&format!("finding: {finding}")));
    say(&format!("{} requests in {:?} of simulated time took {took:?}", outcome.requests, outcome.simulated));
    say(&format!("history and logs: {}", directory.display()));
    say(&format!("again: mqsim --seed {seed} --faults {}", numbers.join(",")));
    Ok(!outcome.findings.is_empty())
}

fn write(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    std::fs::write(path, bytes).with_context(|| format!("writing {}", path.display()))
}
