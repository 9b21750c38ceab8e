//! The version history of the directory that `initCluster` generates. A machine records the version that it installed, so
//! it can reject an outdated copy of the directory.
//!
//! Invariant: a run adds a version if the machines' files differ from the last run's in more than their certificates.

use anyhow::Result;
use daemon::Properties;

use super::directory::{ClusterDirectory, SECRET_MODE};
use super::merge::checksum;
use super::plan::ClusterPlan;
use super::update::DirectoryUpdate;

/// A file in each machine's directory, with the cluster's id, the versions, and the checksum of each file with a merge conflict.
pub(super) const HISTORY_FILE: &str = ".history";

/// Writes the version list into each machine's and balancer's directory, and into `update.records`, the bookkeeping that
/// is persisted for the next run. `last` is the previous run's bookkeeping.
pub(super) fn record(
    files: &mut ClusterDirectory,
    plan: &ClusterPlan,
    last: &Properties,
    update: &mut DirectoryUpdate,
) -> Result<()> {
    let mut contents = String::new();
    for host in plan.hosts() {
        for path in files.installable_files(host)?.iter().filter(|path| !path.ends_with("/server.pem")) {
            contents += &files.require(&format!("{host}/{path}"))?;
        }
    }
    let contents = checksum(&contents);
    let mut versions = last.get("versions").unwrap_or_default().to_owned();
    if last.get("contents") != Some(contents.as_str()) {
        versions = format!("{versions} {}", checksum(&format!("{versions}{contents}"))).trim().to_owned();
    }
    for host in plan.directories() {
        let mut history = Properties::from_iter([("cluster", &plan.id), ("versions", &versions)]);
        for (path, _) in &update.unmerged {
            if let Some(relative_path) = path.strip_prefix(&format!("{host}/")) {
                history.insert(format!("unmerged.{relative_path}"), checksum(&files.require(path)?));
            }
        }
        files.add(format!("{host}/{HISTORY_FILE}"), history.to_text(), SECRET_MODE);
    }
    update.records.insert("versions", versions);
    update.records.insert("contents", contents);
    Ok(())
}
