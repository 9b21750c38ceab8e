//! Checks that every cargo command resolves the same features, so that the tests of one crate reuse what
//! `cargo test --workspace` has compiled.
//!
//! Cargo unifies the features of the packages that a command selects. `testing/features` enables those that would
//! otherwise differ.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

/// A message for each narrower command that would recompile a crate.
pub(crate) fn violations(root: &Path) -> anyhow::Result<Vec<String>> {
    let workspace_builds = builds(root, &["--workspace"], WITH_TESTS)?;
    let mut violations = BTreeSet::new();
    let mut compare = |command: &str, own: BTreeSet<String>| {
        let differing =
            own.difference(&workspace_builds).map(|build| violation(command, build, &workspace_builds));
        violations.extend(differing.take(1));
    };
    compare("cargo run", builds(root, &[], WITHOUT_TESTS)?);
    compare("cargo run -p xtask", builds(root, &["-p", "xtask"], WITHOUT_TESTS)?);
    for member in cargo_tree(root, &["--workspace", "--depth", "0", "--format", "{p}"])?.lines() {
        if let Some(name) = member.split_whitespace().next() {
            compare(&format!("cargo test -p {name}"), builds(root, &["-p", name], WITH_TESTS)?);
        }
    }
    Ok(violations.into_iter().collect())
}

const WITH_TESTS: &str = "normal,build,dev";
const WITHOUT_TESTS: &str = "normal,build";

fn violation(command: &str, build: &str, workspace_builds: &BTreeSet<String>) -> String {
    let package = build.split_inclusive('[').next().unwrap_or(build);
    let workspace_features = workspace_builds.iter().filter(|other| other.starts_with(package));
    let workspace_features =
        Vec::from_iter(workspace_features.map(|other| &other[package.len() - 1..])).join(" or ");
    format!(
        "`{command}` compiles {build}, and the workspace has the features {workspace_features}: add them to testing/features, and make that \
         a dev-dependency of the crate"
    )
}

/// The packages that a command compiles, each with its features.
fn builds(root: &Path, selection: &[&str], edges: &str) -> anyhow::Result<BTreeSet<String>> {
    let tree = cargo_tree(root, &[selection, &["--edges", edges, "--format", "{p} [{f}]"]].concat())?;
    Ok(tree
        .lines()
        .filter(|line| !line.is_empty())
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect())
}

fn cargo_tree(root: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo
        .current_dir(root)
        .args(["tree", "--locked", "--color", "never", "--prefix", "none"])
        .args(arguments);
    let output = cargo.output().context("cannot run cargo tree")?;
    ensure!(output.status.success(), "cargo tree failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
