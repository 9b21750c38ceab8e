//! The console users of an `initCluster` directory: one master file in `secrets`, and a copy in each machine's directory.
//!
//! Invariant: an edit of any copy is merged into the master file, and after a run all copies equal it. The rollout script
//! `apply` keeps them equal when it copies back edits made on a machine.

use anyhow::{Result, anyhow, ensure};
use daemon::Properties;

use super::directory::{ClusterDirectory, GeneratedFile, SECRET_MODE};
use super::files::render;
use super::merge::{MergeBase, merge, trimmed_value, with_values_from};
use super::plan::ClusterPlan;
use super::secrets::Passwords;
use crate::console_users::parse;

pub(super) const USERS_FILE: &str = "secrets/console-users.properties";
/// The path of the copy within a machine's directory.
pub(super) const MACHINE_COPY_PATH: &str = "console/console-users.properties";
/// The text last distributed to the copies, which distinguishes an edited copy from an outdated one.
const LAST_DISTRIBUTED_FILE: &str = "secrets/.console-users-copied";

pub(super) fn generated(path: &str, passwords: &Passwords) -> GeneratedFile {
    let operator = ("operator", passwords.get("operator").unwrap_or_default());
    GeneratedFile::new(
        path,
        render(include_str!("templates/console-users.properties"), &[operator]),
        SECRET_MODE,
    )
}

/// Merges the copies' edits into the master file. Releases up to 0.10.0 had only the copies, each with its own merge
/// base.
pub(super) fn merge_copies(
    directory: &mut ClusterDirectory,
    last: &ClusterPlan,
    passwords: &Passwords,
    records: &mut Properties,
) -> Result<()> {
    let generated = generated(USERS_FILE, passwords).text;
    if MergeBase::from_records(records, USERS_FILE).is_none() {
        MergeBase::from_text(USERS_FILE, &generated).record(records, USERS_FILE);
    }
    let copied = directory.read(LAST_DISTRIBUTED_FILE)?;
    let existing = directory.read_bytes(USERS_FILE)?.or(directory.read_bytes(LAST_DISTRIBUTED_FILE)?);
    let mut users = existing.unwrap_or_else(|| generated.into_bytes());
    for path in last.hosts().map(|host| format!("{host}/{MACHINE_COPY_PATH}")) {
        let recorded = MergeBase::remove_record(records, &path);
        let base =
            copied.as_ref().map(|text| MergeBase::from_text(&path, text)).or(recorded).unwrap_or_default();
        let Some(local) = directory.read_bytes(&path)? else { continue };
        if !base.matches_text(&daemon::decode_file(&local)) {
            check(&path, &local)?;
        }
        let merged = merge(&path, &local, &base, &users)?;
        ensure!(
            merged.conflicts.is_empty(),
            "the line for {} in {path} conflicts with a change since the last run in {USERS_FILE}, another machine's copy or \
             passwords.properties: make them agree, because all consoles have the same users",
            merged.conflicts.join(", ")
        );
        users = merged.bytes;
    }
    directory.add(USERS_FILE, users, SECRET_MODE);
    Ok(())
}

/// Gives each machine of the plan a copy of the file, and removes the copies of the machines that have left.
pub(super) fn distribute(
    directory: &mut ClusterDirectory,
    plan: &ClusterPlan,
    last: Option<&ClusterPlan>,
) -> Result<()> {
    let users = directory.read_bytes(USERS_FILE)?.unwrap_or_default();
    check(USERS_FILE, &users)?;
    for host in last.into_iter().flat_map(ClusterPlan::hosts).filter(|host| plan.set_of_host(host).is_none())
    {
        directory.remove(format!("{host}/{MACHINE_COPY_PATH}"));
    }
    for host in plan.hosts() {
        directory.add(format!("{host}/{MACHINE_COPY_PATH}"), users.clone(), SECRET_MODE);
    }
    directory.add(LAST_DISTRIBUTED_FILE, users, SECRET_MODE);
    Ok(())
}

/// Validates a users file. A running console ignores an invalid one, but no console starts with it.
pub(super) fn check(path: &str, users: &[u8]) -> Result<()> {
    parse(users).map(drop).map_err(|reason| anyhow!("no console would start with {path}: {reason}"))
}

/// Adds the `desired` users that are missing from a hand-written file.
pub(super) fn with_missing_users(local: &[u8], desired: &[u8]) -> Result<Vec<u8>> {
    let (current, desired) = (Properties::parse_bytes(local)?, Properties::parse_bytes(desired)?);
    let names = desired.iter().map(|(name, _)| name);
    with_values_from(
        local,
        &Vec::from_iter(names.filter(|name| trimmed_value(&current, name).is_none())),
        &desired,
    )
}

/// Whether two files differ only in their comments, whitespace and order.
pub(super) fn are_equivalent(left: &[u8], right: &[u8]) -> bool {
    parse(left).is_ok_and(|users| parse(right) == Ok(users))
}
