//! Builds this program and tests with planted bugs, in a separate target directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

/// The profile that the simulator is built with.
const PROFILE: &str = "sim";

/// Builds `mqsim` with planted bugs; returns where it is.
pub(super) fn build() -> anyhow::Result<PathBuf> {
    let status =
        cargo("build")?.args(["--profile", PROFILE, "-p", "sim"]).status().context("running cargo")?;
    ensure!(status.success(), "the simulator with planted bugs was not built");
    Ok(target_dir()?.join(PROFILE).join("mqsim"))
}

/// `cargo test` with planted bugs. The two packages give all tests the same features, so that they share their libraries.
pub(super) fn cargo_test() -> anyhow::Result<Command> {
    let mut command = cargo("test")?;
    command.args(["-p", "features", "-p", "local"]);
    // A bug may show with only some of a test's seeds.
    command.env(doubles::EXHAUSTIVE_VARIABLE, "1");
    // A bug may show as a test that never ends.
    command.args(["--config", "target.'cfg(unix)'.runner = ['timeout', '300']"]);
    Ok(command)
}

/// A command of cargo that builds with planted bugs.
fn cargo(subcommand: &str) -> anyhow::Result<Command> {
    let mut command = Command::new(std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned()));
    command.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    command.args([subcommand, "--quiet", "--features", "disk/planted-bugs"]);
    command.arg("--target-dir").arg(target_dir()?);
    Ok(command)
}

fn target_dir() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe().context("finding this program")?;
    // The program is at `<target>/<profile>/mqsim`.
    Ok(own.ancestors().nth(2).context("this program is not in a target folder")?.join("planted"))
}
