//! Checks that `cargo install` builds the library versions that the workspace tests.
//!
//! Its package, `deploy/cargo`, is outside the workspace, so it has a lock file of its own.

use std::collections::BTreeSet;
use std::fs::read_to_string;
use std::path::Path;

/// Every library that this package locks at another version than the workspace.
pub(crate) fn violations(root: &Path) -> anyhow::Result<Vec<String>> {
    let workspace_lock = read_to_string(root.join("Cargo.lock"))?;
    let install_lock = read_to_string(root.join("deploy/cargo/Cargo.lock"))?;
    Ok(differences(&workspace_lock, &install_lock))
}

/// The name and version of each package in a lock file.
fn packages(lock: &str) -> BTreeSet<(&str, &str)> {
    let entries = lock.split("[[package]]\n").skip(1);
    entries
        .filter_map(|entry| {
            let mut values = entry.split('"').skip(1).step_by(2);
            Some((values.next()?, values.next()?))
        })
        .collect()
}

fn differences(workspace_lock: &str, install_lock: &str) -> Vec<String> {
    let mut violations = Vec::new();
    for (name, version) in packages(install_lock).difference(&packages(workspace_lock)) {
        if *name != "trireme" {
            violations.push(format!(
                "deploy/cargo/Cargo.lock has {name} {version}, and the workspace does not: copy Cargo.lock there, and run \
                 `cargo metadata` in that folder"
            ));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lock(packages: &[(&str, &str)]) -> String {
        packages
            .iter()
            .map(|(name, version)| format!("[[package]]\nname = \"{name}\"\nversion = \"{version}\"\n\n"))
            .collect()
    }

    #[test]
    fn another_version_is_a_violation() {
        let workspace = lock(&[("a", "1.0.0"), ("sim", "1.0.0")]);
        let count = |install: String| differences(&workspace, &install).len();
        assert_eq!(count(lock(&[("a", "1.0.0"), ("trireme", "1.0.0")])), 0);
        assert_eq!(count(lock(&[("a", "1.0.1")])), 1);
    }
}
