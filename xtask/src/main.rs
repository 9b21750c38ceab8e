//! Checks the coding rules that can be automated. Run as `cargo run -p xtask -- COMMAND`:
//! - `check` fails on an import that points upwards, between crates or between the modules of one, on a file without a
//!   `//!` header, on a word that marks unfinished work, and if `cargo install` would build differently from the
//!   workspace. `cargo test --workspace` runs the same checks.
//! - `features` fails if a command with `-p` would recompile a library.
//! - `promises target/debug` checks that libraries and programs are compatible with the last release.
//! - `record-promises target/debug` records their current interface as the new baseline, for a release.
//! - `public-items trireme_client` prints a library's public API.

mod features;
mod folders;
mod imports;
mod install_package;
mod planted;
mod promises;
mod recording;
mod skipped_tests;
mod sources;
mod workspace;

use std::path::{Path, PathBuf};

use anyhow::Context;

fn main() -> anyhow::Result<()> {
    let command = std::env::args().nth(1).unwrap_or_default();
    let programs = || std::env::args_os().nth(2).context("the directory of the programs is missing");
    match command.as_str() {
        "check" => check(&root()),
        "features" => report(&features::violations(&root())?),
        "promises" => promises::check(&root(), Path::new(&programs()?)),
        "record-promises" => recording::record(&root(), Path::new(&programs()?)),
        "public-items" => promises::print(&root(), &std::env::args().skip(2).collect::<Vec<_>>()),
        other => anyhow::bail!(
            "unknown command {other:?}; there are: check, features, promises, record-promises, public-items"
        ),
    }
}

fn check(root: &Path) -> anyhow::Result<()> {
    let mut violations = imports::violations(root)?;
    violations.extend(folders::violations(root)?);
    violations.extend(sources::violations(root)?);
    violations.extend(skipped_tests::violations(root)?);
    violations.extend(planted::violations(root)?);
    violations.extend(install_package::violations(root)?);
    report(&violations)
}

fn report(violations: &[String]) -> anyhow::Result<()> {
    if violations.is_empty() {
        return Ok(());
    }
    anyhow::bail!("{} violations:\n  {}", violations.len(), violations.join("\n  "))
}

/// The workspace this binary was built from.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_workspace_passes_all_checks() {
        check(&root()).unwrap();
    }
}
