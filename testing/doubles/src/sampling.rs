//! Shortens loops over seeds, crash points and combinations, unless the run is exhaustive.
//!
//! `cargo test` runs a fixed sample of such cases. `.ci/run`, `.ci/nightly` and `mqsim planted` run all of them.

use std::iter::StepBy;

/// The environment variable that makes a test run exhaustive if its value is `1`.
pub const EXHAUSTIVE_VARIABLE: &str = "TRIREME_TEST_EXHAUSTIVE";

/// Yields all `cases` in an exhaustive run. Otherwise yields the first case, and then every `stride`-th.
///
/// If a test derives a parameter as `seed % n`, choose a stride that has no factor in common with `n`.
pub fn sample<I: IntoIterator>(stride: usize, cases: I) -> StepBy<I::IntoIter> {
    let is_exhaustive = std::env::var_os(EXHAUSTIVE_VARIABLE).is_some_and(|value| value == "1");
    cases.into_iter().step_by(if is_exhaustive { 1 } else { stride })
}
