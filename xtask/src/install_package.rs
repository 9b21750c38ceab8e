//! Checks that `cargo install` builds what the workspace tests.
//!
//! Its package, `deploy/cargo`, is outside the workspace, so it has a lock file and a release profile of its own.

use std::collections::BTreeSet;
use std::fs::read_to_string;
use std::path::Path;

/// Every difference between that package and the workspace.
pub(crate) fn violations(root: &Path) -> anyhow::Result<Vec<String>> {
    let read = |folder: &Path| -> anyhow::Result<Build> {
        Ok(Build {
            manifest: read_to_string(folder.join("Cargo.toml"))?,
            lock: read_to_string(folder.join("Cargo.lock"))?,
        })
    };
    Ok(differences(&read(root)?, &read(&root.join("deploy/cargo"))?))
}

/// The two files that decide what Cargo builds.
struct Build {
    manifest: String,
    lock: String,
}

impl Build {
    /// The name and version of each locked package.
    fn packages(&self) -> BTreeSet<(&str, &str)> {
        let entries = self.lock.split("[[package]]\n").skip(1);
        entries
            .filter_map(|entry| {
                let mut values = entry.split('"').skip(1).step_by(2);
                Some((values.next()?, values.next()?))
            })
            .collect()
    }

    /// The lines of the release profile's overrides, such as `store.codegen-units = 1`.
    fn overrides(&self) -> BTreeSet<&str> {
        let table = self.manifest.lines().skip_while(|line| *line != "[profile.release.package]").skip(1);
        table.take_while(|line| !line.is_empty()).filter(|line| !line.starts_with('#')).collect()
    }
}

fn differences(workspace: &Build, install: &Build) -> Vec<String> {
    let mut violations = Vec::new();
    let installed = install.packages();
    for (name, version) in installed.difference(&workspace.packages()) {
        if *name != "trireme" {
            violations.push(format!(
                "deploy/cargo/Cargo.lock has {name} {version}, and the workspace does not: copy Cargo.lock there, and run \
                 `cargo metadata` in that folder"
            ));
        }
    }
    let mut expected = workspace.overrides();
    expected.retain(|line| installed.iter().any(|(name, _)| line.split('.').next() == Some(name)));
    for line in expected.symmetric_difference(&install.overrides()) {
        violations.push(format!("`{line}` must be in both Cargo.toml and deploy/cargo/Cargo.toml"));
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(overrides: &str, packages: &[(&str, &str)]) -> Build {
        let entries = packages
            .iter()
            .map(|(name, version)| format!("[[package]]\nname = \"{name}\"\nversion = \"{version}\"\n\n"));
        Build { manifest: format!("[profile.release.package]\n{overrides}"), lock: entries.collect() }
    }

    #[test]
    fn another_version_or_another_override_is_a_violation() {
        let workspace = build("a.opt-level = 1\nsim.opt-level = 0\n", &[("a", "1.0.0"), ("sim", "1.0.0")]);
        let count = |install: Build| differences(&workspace, &install).len();
        assert_eq!(count(build("a.opt-level = 1\n", &[("a", "1.0.0"), ("trireme", "1.0.0")])), 0);
        assert_eq!(count(build("a.opt-level = 1\n", &[("a", "1.0.1")])), 1);
        assert_eq!(count(build("", &[("a", "1.0.0")])), 1);
    }
}
