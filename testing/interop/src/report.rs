//! The output of a run: a line for each finished check, and a table at the end.

use std::io::Write;
use std::time::Duration;

/// The result of one check.
#[derive(Debug)]
pub(crate) struct CheckResult {
    /// The scenario or comparison.
    pub(crate) name: String,
    /// Empty if the check passed.
    pub(crate) violations: Vec<String>,
    /// Measurements to print.
    pub(crate) details: String,
    /// How long it took.
    pub(crate) millis: u64,
}

/// The result of one row.
#[derive(Debug)]
pub(crate) struct RowResult {
    pub(crate) row: String,
    pub(crate) checks: Vec<CheckResult>,
    /// The error that aborted the row, if any.
    pub(crate) error: Option<String>,
    /// How long it took.
    pub(crate) elapsed: Duration,
}

impl RowResult {
    fn failed(&self) -> usize {
        self.checks.iter().filter(|check| !check.violations.is_empty()).count()
            + usize::from(self.error.is_some())
    }
}

/// Prints a line at once.
pub(crate) fn print_line(line: &str) {
    // A closed output is no reason to stop testing.
    let _ = writeln!(std::io::stdout().lock(), "{line}");
}

/// Prints the result of one check.
pub(crate) fn print_check(row: &str, check: &CheckResult) {
    let status = if check.violations.is_empty() { "ok  " } else { "FAIL" };
    let seconds = Duration::from_millis(check.millis).as_secs_f64();
    print_line(&format!("{status} {row} · {} ({seconds:.1} s) {}", check.name, check.details));
    for violation in &check.violations {
        print_line(&format!("       {violation}"));
    }
}

/// Prints the table; returns whether the run passed. With `--lie`, passing means that every check failed.
pub(crate) fn print_summary(outcomes: &[RowResult], elapsed: Duration, lied: bool) -> bool {
    print_line("");
    let width = outcomes.iter().map(|outcome| outcome.row.chars().count()).max().unwrap_or(0);
    let (mut passed, mut failed) = (0, 0);
    for outcome in outcomes {
        let bad = outcome.failed();
        let all = outcome.checks.len() + usize::from(outcome.error.is_some());
        passed += all - bad;
        failed += bad;
        let status = if bad == if lied { all } else { 0 } { "PASS" } else { "FAIL" };
        let pad = " ".repeat(width - outcome.row.chars().count());
        let seconds = outcome.elapsed.as_secs_f64();
        let good = if lied { bad } else { all - bad };
        print_line(&format!("{status}  {}{pad}  {good:>3} of {all:>3}  {seconds:>6.1} s", outcome.row));
        for check in outcome.checks.iter().filter(|check| check.violations.is_empty() == lied) {
            print_line(&format!(
                "        {}: {}",
                check.name,
                if lied { "did not notice the lie" } else { &check.violations[0] }
            ));
        }
        if let Some(error) = &outcome.error {
            print_line(&format!("        {error}"));
        }
    }
    print_line(&format!("\n{:.0} s in all", elapsed.as_secs_f64()));
    if lied {
        // With `--lie`, a scenario passes by detecting the falsification.
        (passed, failed) = (failed, passed);
    }
    print_line(&format!("{passed} passed, {failed} failed"));
    failed == 0 && passed > 0
}
