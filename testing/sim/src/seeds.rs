//! Many runs, one for each seed, on all cores.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::num::NonZero;
use std::ops::Range;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::coverage::{BranchCoverage, parse_reached, reached_in_this_process};
use super::excuses::ExcuseCounts;
use super::print_line;
use anyhow::Context;
use disk::RareBranch;
use parking_lot::Mutex;
use sim::run::{RunOutcome, Scenario, run};
use sim::world::ClusterShape;

/// A run takes seconds. One that takes this long on a free processor has a task that never waits, so that simulated time stands still.
const RUN_TIMEOUT: Duration = Duration::from_secs(180);
/// In a biased search, one run in this many targets a rare branch.
const TARGETED_RUN_PERIOD: u64 = 4;
/// The most seeds that are examined for one targeted run.
const CANDIDATES_MAX: usize = 10_000;

/// The seeds to run.
#[derive(Debug, Clone)]
pub(crate) struct SeedSearch {
    /// The seed range.
    pub(crate) range: Range<u64>,
    /// Only seeds that have all of these: a workload, a kind of cluster, faults.
    pub(crate) only: Vec<String>,
    /// No run begins later than this.
    pub(crate) time_max: Duration,
    /// Whether the first finding ends the search.
    pub(crate) stops_at_first: bool,
    /// Whether some of the seeds are replaced by later ones that are likely to reach the rarest branch.
    pub(crate) is_biased: bool,
}

/// Seeds that no earlier run had: they begin at the current time in milliseconds.
pub(crate) fn new_seeds(count: u64) -> Range<u64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let first = u64::try_from(now.as_millis()).unwrap_or(0);
    first..first.saturating_add(count)
}

/// Executes the runs, prints their findings, and returns whether there were any.
pub(crate) fn run_all(seeds: &SeedSearch) -> anyhow::Result<bool> {
    let SeedSearch { range, only, time_max, stops_at_first, is_biased } = seeds;
    let program = std::env::current_exe().context("finding this program")?;
    let is_single_run = range.end == range.start.saturating_add(1);
    let (started, next) = (Instant::now(), AtomicU64::new(range.start));
    let (runs, found) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    let (coverage, next_candidate) = (Mutex::new(BranchCoverage::default()), AtomicU64::new(range.end));
    let excuses = Mutex::new(ExcuseCounts::default());
    let targeted_seed = || {
        let required = coverage.lock().next_target();
        let candidates = std::iter::repeat_with(|| next_candidate.fetch_add(1, Ordering::Relaxed));
        candidates.take(CANDIDATES_MAX).find(|seed| {
            let words = filter_words(&Scenario::from_seed(*seed));
            required.iter().all(|word| words.contains(*word))
        })
    };
    let work = || {
        while started.elapsed() < *time_max && !(*stops_at_first && found.load(Ordering::Relaxed) > 0) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= range.end {
                break;
            }
            let is_targeted = *is_biased && (seed - range.start + 1).is_multiple_of(TARGETED_RUN_PERIOD);
            let seed = is_targeted.then(targeted_seed).flatten().unwrap_or(seed);
            let scenario = Scenario::from_seed(seed);
            let words = filter_words(&scenario);
            if !only.iter().all(|word| words.contains(&word.to_lowercase())) {
                continue;
            }
            let RunReport { line, reached, excused } = if is_single_run {
                run_in_this_process(&scenario)
            } else {
                run_in_child_process(&program, seed)?
            };
            coverage.lock().add(&reached);
            excuses.lock().add(excused);
            runs.fetch_add(1, Ordering::Relaxed);
            if let Some(line) = line {
                found.fetch_add(1, Ordering::Relaxed);
                print_line(&line);
            }
        }
        anyhow::Ok(())
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("a worker ends"))
    })?;
    let (runs, found) = (runs.into_inner(), found.into_inner());
    // The search for a planted bug continues with the next range.
    anyhow::ensure!(
        runs > 0 || *stops_at_first,
        "no seed of {range:?} has {only:?}: correct --only, or widen the range"
    );
    let runs_per_hour = runs as f64 * 3_600.0 / started.elapsed().as_secs_f64();
    print_line(&excuses.into_inner().report());
    print_line(&coverage.into_inner().report());
    print_line(&format!("{runs} runs, {found} with findings, {runs_per_hour:.0} runs an hour"));
    Ok(found > 0)
}

/// What a search keeps of one run.
struct RunReport {
    /// The output line for the run's first finding.
    line: Option<String>,
    reached: Vec<RareBranch>,
    excused: ExcuseCounts,
}

fn run_in_this_process(scenario: &Scenario) -> RunReport {
    let RunOutcome { findings, excused, .. } = run_on_new_thread(scenario);
    let line = findings.first().map(|first| finding_line(scenario.seed, first));
    RunReport { line, reached: reached_in_this_process(), excused: ExcuseCounts(excused) }
}

/// Executes one run in a child process, because only the first run of a process is reproducible.
fn run_in_child_process(program: &Path, seed: u64) -> anyhow::Result<RunReport> {
    let mut command = Command::new(program);
    command.args(["--seeds", &format!("{seed}..{}", seed + 1)]).stdin(Stdio::null()).stderr(Stdio::inherit());
    // The process is short-lived, and memory that it returns to the system costs page faults later.
    command.env("MIMALLOC_PURGE_DELAY", "-1");
    let output = command.output().with_context(|| format!("running {}", program.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let found = text.lines().find(|line| line.starts_with("seed ")).map(str::to_owned);
    let has_crashed = found.is_none() && !output.status.success();
    let crash_line =
        || has_crashed.then(|| finding_line(seed, &format!("the simulation ended with {}", output.status)));
    Ok(RunReport {
        line: found.or_else(crash_line),
        reached: parse_reached(&text),
        excused: ExcuseCounts::parse(&text),
    })
}

fn finding_line(seed: u64, finding: &str) -> String {
    format!("seed {seed}: {finding} (repeat it: mqsim --seed {seed})")
}

/// The names of a scenario's workload, kind of cluster, flush mode and faults, and `library` and `reuse` if it has such clients.
fn filter_words(scenario: &Scenario) -> BTreeSet<String> {
    let name = |part: &dyn Debug| {
        let text = format!("{part:?}").to_lowercase();
        text.split('(').next().unwrap_or_default().to_owned()
    };
    let faults = scenario.faults.iter().map(|planned| name(&planned.fault));
    let faults = faults.chain(scenario.last_fault.iter().map(|fault| name(fault)));
    let faults = faults.chain(scenario.episodes.iter().map(|episode| name(episode)));
    let faults = faults.chain(scenario.liveness.iter().flat_map(|phase| {
        let words =
            ["liveness".to_owned(), name(&phase.outsider), name(&phase.names[0]), name(&phase.comeback)];
        let keeps = (!phase.deletes_early).then(|| "keepsall".to_owned());
        words.into_iter().chain(phase.tears.then(|| "torn".to_owned())).chain(keeps)
    }));
    let flush = if scenario.is_async { "async" } else { "sync" };
    let library = scenario.has_library.then_some("library");
    let others = [scenario.workload.name(), flush]
        .into_iter()
        .chain(library)
        .chain([if scenario.is_generated { "generated" } else { "open" }])
        .chain((scenario.shape == ClusterShape::Group(5)).then_some("five"))
        .chain(scenario.has_late_names.then_some("latenames"))
        .chain(scenario.threatens_copies.then_some("copies"))
        .chain(scenario.has_backlog.then_some("backlog"))
        .chain(scenario.has_reuse.then_some("reuse"))
        .chain(scenario.has_deployment.then_some("deployment"))
        .map(str::to_owned);
    faults.chain([name(&scenario.shape)]).chain(others).collect()
}

/// Each run gets a new thread, so that the standard library's thread-local state is new too.
pub(crate) fn run_on_new_thread(scenario: &Scenario) -> RunOutcome {
    with_watchdog(scenario.seed, || run(scenario))
}

/// Does the work of one run on a new thread. If it does not end, that is a finding, and this process ends.
pub(crate) fn with_watchdog<T: Send>(seed: u64, work: impl FnOnce() -> T + Send) -> T {
    let (running, ended) = mpsc::channel();
    std::thread::scope(|scope| {
        let started = Instant::now();
        let worker = scope.spawn(move || {
            let _ = running.send(std::fs::canonicalize("/proc/thread-self").ok());
            work()
        });
        let thread = ended.recv().ok().flatten();
        while ended.recv_timeout(Duration::from_secs(10)) == Err(RecvTimeoutError::Timeout) {
            let starved = thread.as_deref().and_then(time_waited_for_processor).unwrap_or_default();
            if started.elapsed() > RUN_TIMEOUT + starved {
                print_line(&finding_line(seed, "the run does not end: a task of a server never waits"));
                std::process::exit(1);
            }
        }
        worker.join().expect("a run ends")
    })
}

/// How long a thread was ready to run while other programs had the processors. `thread` is its directory in `/proc`.
fn time_waited_for_processor(thread: &Path) -> Option<Duration> {
    let fields = std::fs::read_to_string(thread.join("schedstat")).ok()?;
    fields.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_chosen_by_what_they_have() {
        let scenario = Scenario::from_seed(7);
        let words = filter_words(&scenario);
        assert!(words.contains(scenario.workload.name()), "{words:?}");
        let shapes = ["group", "groups", "single", "pair", "founding"];
        assert_eq!(shapes.into_iter().filter(|shape| words.contains(*shape)).count(), 1, "{words:?}");
        assert!(words.iter().all(|word| word.chars().all(char::is_alphabetic)), "{words:?}");
    }
}
