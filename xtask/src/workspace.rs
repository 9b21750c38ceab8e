//! Where the crates are.

use std::path::{Path, PathBuf};

use anyhow::Context;

/// The directories that hold crates.
const PARENTS: &[&str] = &["", "crates", "broker/crates", "tools", "testing"];

/// The directory of every crate.
pub(crate) fn crates(root: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut crates = Vec::new();
    for parent in PARENTS.iter().map(|parent| root.join(parent)) {
        for entry in std::fs::read_dir(&parent).with_context(|| format!("reading {}", parent.display()))? {
            crates.push(entry?.path());
        }
    }
    crates.retain(|directory| directory.join("Cargo.toml").exists());
    Ok(crates)
}

/// The directory of one crate. It has the name of the package, without the prefix that some packages have.
pub(crate) fn directory(root: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let name = name.trim_start_matches("trireme-").trim_start_matches("web-");
    let found = crates(root)?.into_iter().find(|directory| directory.ends_with(name));
    found.with_context(|| format!("crate {name} not found"))
}
