//! Allowed imports between crates: the levels of the design, checked against the manifests.

use std::path::Path;

use anyhow::Context;

/// Each crate, its level, and, where the design restricts them further, the only crates that it may import.
const CRATES: &[(&str, u8, Option<&[&str]>)] = &[
    ("protocol", 0, Some(&[])),
    ("filter", 0, Some(&[])),
    ("diagnostics", 0, Some(&[])),
    ("raft-rules", 0, Some(&[])),
    ("runtime", 0, Some(&[])),
    ("net", 0, Some(&[])),
    ("trireme-testkit", 0, Some(&[])),
    ("launcher", 0, Some(&[])),
    ("commit-id", 0, Some(&[])),
    ("auth", 1, Some(&["protocol"])),
    ("disk", 1, Some(&["runtime"])),
    ("daemon", 1, Some(&["commit-id", "runtime", "net"])),
    ("raft-log", 2, Some(&["auth", "disk", "net", "raft-rules", "runtime"])),
    ("store", 2, Some(&["disk", "protocol", "runtime"])),
    ("progress", 2, Some(&["disk"])),
    ("timer", 2, Some(&["disk", "runtime"])),
    ("remoting", 2, Some(&["auth", "net", "protocol", "runtime"])),
    ("grpc", 2, Some(&["net", "runtime"])),
    ("bucket", 2, Some(&["disk", "net", "runtime"])),
    ("tiered", 3, Some(&["bucket", "disk", "protocol", "runtime", "store"])),
    ("store-dir", 3, Some(&["disk", "raft-log", "store"])),
    ("config", 3, Some(&["auth", "bucket", "daemon", "net", "protocol", "remoting"])),
    (
        "broker-log",
        4,
        Some(&[
            "auth",
            "config",
            "daemon",
            "disk",
            "net",
            "protocol",
            "raft-log",
            "raft-rules",
            "remoting",
            "runtime",
            "store",
            "store-dir",
        ]),
    ),
    ("import", 4, Some(&["config", "daemon", "disk", "protocol", "runtime", "store", "store-dir"])),
    ("broker", 5, None),
    ("namesrv", 4, None),
    ("trireme-client", 5, None),
    ("local", 8, None),
    ("web-console", 7, None),
    ("admin", 6, None),
    ("bench", 6, None),
    ("workloads", 6, None),
    ("sim", 7, None),
    ("jepsen", 7, None),
    ("loads", 7, None),
    ("interop", 6, None),
    ("xtask", 6, Some(&[])),
];

/// Libraries that only one crate may depend on.
const EXCLUSIVE_DEPENDENCIES: &[(&str, &str)] =
    &[("openraft", "raft-log"), ("bincode", "raft-log"), ("memmap2", "disk")];

/// A message for each import that the design does not allow.
pub(crate) fn violations(root: &Path) -> anyhow::Result<Vec<String>> {
    let mut violations = Vec::new();
    for (crate_name, _, _) in CRATES {
        let manifest = crate::workspace::directory(root, crate_name)?.join("Cargo.toml");
        let text =
            std::fs::read_to_string(&manifest).with_context(|| format!("reading {}", manifest.display()))?;
        for import in imports(&text) {
            violations.extend(violation(crate_name, &import));
        }
    }
    Ok(violations)
}

/// The names on the left side of every dependency table of a manifest.
fn imports(manifest: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut inside = false;
    for line in manifest.lines().map(str::trim) {
        if let Some(table) = line.strip_prefix('[') {
            let table = table.trim_end_matches(']');
            inside = table.ends_with("dependencies");
            if let Some((head, name)) = table.rsplit_once('.')
                && head.ends_with("dependencies")
            {
                names.push(name.to_owned());
            }
        } else if inside && !line.starts_with('#') {
            let name = line.split(['=', '.', ' ']).next().unwrap_or_default();
            if !name.is_empty() {
                names.push(name.to_owned());
            }
        }
    }
    names
}

fn violation(crate_name: &str, import: &str) -> Option<String> {
    if let Some((_, owner)) = EXCLUSIVE_DEPENDENCIES.iter().find(|(library, _)| import.starts_with(library))
        && *owner != crate_name
    {
        return Some(format!("{crate_name} imports {import}, which only {owner} may name"));
    }
    let (_, level, allowed) = CRATES.iter().find(|(name, _, _)| *name == crate_name)?;
    let (_, import_level, _) = CRATES.iter().find(|(name, _, _)| *name == import)?;
    let is_allowed = allowed.map_or(import_level < level, |allowed| allowed.contains(&import));
    (!is_allowed)
        .then(|| format!("{crate_name} (level {level}) may not import {import} (level {import_level})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edge_that_points_upwards_is_a_violation() {
        assert!(violation("store", "broker").is_some());
        assert!(violation("store", "raft-log").is_some());
        assert!(violation("broker", "trireme-client").is_some());
        assert!(violation("broker", "openraft").is_some());
        assert!(violation("broker", "store").is_none());
        assert!(violation("raft-log", "openraft-rt").is_none());
        assert!(violation("store", "bytes").is_none());
    }

    #[test]
    fn every_way_to_write_a_dependency_is_seen() {
        let manifest = "[package]\nname = \"x\"\n[dependencies]\na.workspace = true\nb = \"1\"\n# c = 1\n\
                        [dev-dependencies]\nd = { path = \"../d\" }\n[dependencies.e]\nversion = \"1\"\n[lints]\nworkspace = true\n";
        assert_eq!(imports(manifest), ["a", "b", "d", "e"]);
    }
}
