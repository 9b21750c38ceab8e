//! Reads the `initCluster` directories and machine installations of earlier releases, and converts such a directory.
//!
//! The "records" are the checksums of generated files in `cluster.properties`, which reveal the operator's edits. Release
//! 0.7.0 recorded no versions and no per-value checksums, and 0.6.0 recorded nothing. A 0.6.0 file counts as unedited if
//! its lines without placeholders match a template of that release, and its other lines have the plan's values.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use daemon::Properties;

use super::certificates::{self, CA_PATH};
use super::directory::{ClusterDirectory, GeneratedFile, SECRET_MODE};
use super::files;
use super::merge::{FORMERLY_GENERATED, MergeBase, checksum, is_properties_file, trimmed_value};
use super::plan::{ClusterPlan, Machine, join_with};
use super::secrets::{self, EXAMPLE_FILE, PASSWORDS_FILE};
use super::stage::{Installation, MEMBER_KEYS, MERGE_BASES_DIR, OLD_COPY_ADVICE, install_path};
use super::tasks::{ApplyTask, ApplyTasks};
use super::users;
use crate::random::random_hex;

/// Release 0.7.0 kept the steps of a failed run here.
const POSTPONED_FILE: &str = ".postponed-steps";
/// A file in each machine's directory, with the checksums of what release 0.6.0 or 0.7.0 last generated there.
const LEGACY_CHECKSUMS_FILE: &str = ".adopted";
/// The prefixes of the 0.6.0 template lines that had a placeholder, separated by `|`.
const PLACEHOLDER_LINE_PREFIXES: &str = "# A replica of|# Copies the files|identity=|host=|hosts=|data=|stores=|virtual_ip=|ports=|\
    brokers=|brokerName=|namesrvAddr=|listenPort=|storePathRootDir=|dLegerGroup=|dLegerPeers=|preferredLeaderIds=|\
    raftGroupAddress=|metricsPromExporterPort=|initAuthenticationUser=|innerClient|export NAMESRV_ADDR=|export ENDPOINTS=|\
    export MQ_PASSWORD=|caFile=|secretKey:|MQBROKER_OPTIONS=|RequiresMountsFor=|ReadWritePaths=|tls.server.mode=|\
    virtual_router_id |priority |ip saddr |listen |bind |backend |server |use-server ";

/// The checksum of each template's [`fixed_lines`].
const TEMPLATE_CHECKSUMS: &str = "3488560cbdcf3a8b 450886e1ae30fbb6 8a0f8670dbf787e0 ef620afe4d34a826 ac7c24981ee16a2c \
    c44db5a1c114bfa7 e8446b7b784bedae f56880db55a4d01b c4e2985c9d7d30ce 015ed51d9da75d7d \
    4a0df4cd9d35a8c2 9cf44156b25a48de 113ef8128e41dfbb dc456e2cfe549977 a3f56c89f4874752";

/// The files whose settings or commands have changed since 0.6.0. An edited one needs a merge.
const OUTDATED_FILES: &str =
    "install|create-example|keepalived.conf|trireme-ready|haproxy.cfg|resets.nft|virtual-ip.nft";

/// Adds `group-numbers` to an old plan file, which has only the number of Raft groups.
pub(super) fn convert_plan(stored: &mut Properties) -> Result<()> {
    if stored.get("group-numbers").is_none() {
        let count: u8 = stored.get("groups").unwrap_or_default().parse().context("groups")?;
        stored.insert("group-numbers", join_with(0..count, ","));
    }
    Ok(())
}

/// Adds the files and records that the current release would have written for this plan.
pub(super) fn convert_directory(
    directory: &mut ClusterDirectory,
    plan: &ClusterPlan,
    records: &mut Properties,
) -> Result<()> {
    // The oldest directories have no files for the console.
    let passwords = directory.require(PASSWORDS_FILE)?;
    if Properties::parse(&passwords).context(PASSWORDS_FILE)?.get("operator").is_none() {
        let text = format!("{}\noperator={}\n", passwords.trim_end(), random_hex::<16>()?);
        directory.add(PASSWORDS_FILE, text, SECRET_MODE);
    }
    // Releases up to 0.8.0 wrote the password of `example` only into `env`, which the operator may have edited.
    let env = directory.read("application/env")?.unwrap_or_default();
    let is_generated =
        MergeBase::from_records(records, "application/env").is_some_and(|base| base.matches_text(&env));
    let line = env.split_inclusive('\n').find_map(|line| line.get(line.find("MQ_PASSWORD=")?..));
    if let Some(line) = line.filter(|_| is_generated && !directory.has(EXAMPLE_FILE)) {
        MergeBase::from_text(EXAMPLE_FILE, line).record(records, EXAMPLE_FILE);
        directory.add(EXAMPLE_FILE, line, SECRET_MODE);
    }
    if records.get("format").is_none() {
        complete_legacy_records(directory, plan, records)?;
    }
    Ok(())
}

/// Removes release 0.7.0's file of postponed steps, and returns them as a task.
pub(super) fn take_postponed_steps(directory: &mut ClusterDirectory) -> Result<Option<ApplyTask>> {
    let steps = directory.read(POSTPONED_FILE)?;
    directory.remove(POSTPONED_FILE);
    Ok(steps.map(ApplyTask::Postponed))
}

/// Reconstructs the applied plan, which release 0.8.0 did not store, by undoing the pending tasks in `last`. Returns `last`
/// if the tasks are ambiguous: they do not say where a removed Raft group was, or which of several new machines replaces which.
pub(super) fn reconstruct_applied_plan(tasks: &ApplyTasks, last: &ClusterPlan) -> ClusterPlan {
    let (mut plan, mut retired) = (last.clone(), BTreeMap::new());
    for task in &tasks.open {
        match task {
            ApplyTask::AddGroup(name) => plan.groups.retain(|group| group.name != *name),
            ApplyTask::Retire { host, number, .. } => _ = retired.insert(*number, host.clone()),
            ApplyTask::Bootstrap | ApplyTask::RemoveGroup { .. } | ApplyTask::ExchangeSites => {
                return last.clone();
            }
            _ => {}
        }
    }
    let join = |group: &str, host: &str| ApplyTask::Join { group: group.into(), host: host.into() };
    let joins = |host: &str| plan.groups.iter().any(|group| tasks.has(&join(&group.name, host)));
    plan.sets.retain(|set| !set.hosts().all(joins) && plan.groups.iter().any(|group| set.has_group(group)));
    let new = plan.sets.iter_mut().flat_map(|set| &mut set.machines).find(|machine| joins(&machine.host));
    if let Some((machine, (number, host))) = new.zip(retired.pop_first()) {
        *machine = Machine { host, number };
    }
    if retired.is_empty() { plan } else { last.clone() }
}

/// Completes the records of release 0.6.0 or 0.7.0 from the current templates.
fn complete_legacy_records(
    directory: &mut ClusterDirectory,
    plan: &ClusterPlan,
    records: &mut Properties,
) -> Result<()> {
    let written = secrets::last_generated_passwords(directory, plan.admin_host(), &secrets::read(directory)?);
    let mut previous = files::generate(plan, &written, &ApplyTasks::default(), directory);
    previous.extend(
        plan.hosts().map(|host| users::generated(&format!("{host}/{}", users::MACHINE_COPY_PATH), &written)),
    );
    for file in previous.iter_mut().filter(|file| file.path.contains("/etc/trireme/broker-")) {
        file.text.extend(FORMERLY_GENERATED.map(|(key, value)| format!("{key}={value}\n")));
    }
    if MergeBase::recorded_paths(records).next().is_none() {
        *records = checksums_of_0_6(directory, plan, &previous)?;
    }
    previous
        .iter()
        .for_each(|file| MergeBase::from_text(&file.path, &file.text).record_values(records, &file.path));
    for host in plan.hosts() {
        let mut adopted = Properties::new();
        for file in &previous {
            if let Some(path) = file.path.strip_prefix(&format!("{host}/")) {
                MergeBase::from_text(path, &file.text).record(&mut adopted, path);
            }
        }
        directory.add(format!("{host}/{LEGACY_CHECKSUMS_FILE}"), adopted.to_text(), SECRET_MODE);
    }
    Ok(())
}

/// Rejects an outdated copy of the directory on a machine that has recorded no version. A copy is outdated if it still has
/// an originally generated value that a later installation has changed.
pub(super) async fn check_not_outdated(installation: &Installation<'_>) -> Result<()> {
    let Installation { source, machine, files, .. } = installation;
    let adopted = Properties::parse(&source.read(LEGACY_CHECKSUMS_FILE)?.unwrap_or_default())?;
    for path in files.iter().filter(|path| is_properties_file(path)) {
        let Some(generated) = MergeBase::from_records(&adopted, path) else { continue };
        let mut desired = Properties::from_iter(FORMERLY_GENERATED);
        Properties::parse(&source.require(path)?)?.iter().for_each(|(key, value)| desired.insert(key, value));
        let last = installation.base(path)?.unwrap_or_default();
        for (key, _) in last.iter().filter(|(key, _)| !MEMBER_KEYS.contains(key)) {
            ensure!(
                trimmed_value(&last, key) == trimmed_value(&desired, key)
                    || !generated.matches_value(key, trimmed_value(&desired, key)),
                "this directory would undo a later change of {key} in /{}. {OLD_COPY_ADVICE}",
                install_path(path)
            );
        }
    }
    ensure!(
        certificates::check(machine, source).await.is_ok()
            || certificates::check(machine, machine).await.is_err(),
        "this directory would undo a later change of /{CA_PATH}. {OLD_COPY_ADVICE}"
    );
    Ok(())
}

/// Whether release 0.7.0 left a `FILE.new`, the proposed resolution of a merge conflict, on the machine. That release
/// recorded the proposal as installed, so the merge base is unknown.
pub(super) fn has_legacy_new_file(machine: &ClusterDirectory, path: &str) -> bool {
    machine.has(&format!("{}.new", install_path(path)))
        && !machine.has(&format!("{MERGE_BASES_DIR}/{path}.offered"))
}

/// The file as release 0.6.0 has installed it. That release kept no copies on the machine.
pub(super) fn copy_of_0_6(source: &ClusterDirectory, path: &str) -> Result<Option<String>> {
    source.read(&format!(".0.6.0/{path}"))
}

/// Returns the checksums that release 0.6.0 would have recorded. `previous` is the plan rendered with the current
/// templates.
///
/// Also copies the existing files into each host's directory as merge bases, because that release's `install` kept none.
fn checksums_of_0_6(
    directory: &mut ClusterDirectory,
    plan: &ClusterPlan,
    previous: &[GeneratedFile],
) -> Result<Properties> {
    let mut checksums = Properties::new();
    for file in previous {
        let Some(existing) = directory.read(&file.path)? else { continue };
        if is_unedited(&existing, file) {
            MergeBase::from_text(&file.path, &existing).record(&mut checksums, &file.path);
        } else if !OUTDATED_FILES.split('|').any(|name| file.path.ends_with(name)) {
            MergeBase::from_text(&file.path, &file.text).record(&mut checksums, &file.path);
        }
        let Some((host, path)) = file.path.split_once('/') else { continue };
        let copy = format!("{host}/.0.6.0/{path}");
        if plan.set_of_host(host).is_some() && path.contains('/') && directory.read(&copy)?.is_none() {
            directory.add(copy, existing, SECRET_MODE);
        }
    }
    Ok(checksums)
}

fn is_unedited(existing: &str, current: &GeneratedFile) -> bool {
    // A script's values only repeat the plan, and the current scripts have other variables.
    let is_script = existing.starts_with("#!");
    let mut values =
        existing.lines().filter(|line| placeholder_line_prefix(line).is_some() && !line.starts_with('#'));
    TEMPLATE_CHECKSUMS.contains(&checksum(&fixed_lines(existing)))
        && (is_script
            || values.all(|line| current.text.lines().any(|desired| has_same_values(line, desired))))
}

/// Compares a line from 0.6.0 with a current one, ignoring HAProxy's changed server options.
fn has_same_values(line: &str, current: &str) -> bool {
    match placeholder_line_prefix(line) {
        Some("server ") => {
            format!("{current} ").starts_with(&format!("{} ", line.trim_end_matches(" no-check")))
        }
        _ => line == current || line == "backend brokers",
    }
}

/// Reduces a file to its template's skeleton: a line with a placeholder is cut to its prefix, and kept only once.
fn fixed_lines(text: &str) -> String {
    let mut lines = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        match placeholder_line_prefix(line) {
            Some(start) if lines.contains(&start) => {}
            start => lines.push(start.unwrap_or(line)),
        }
    }
    lines.join("\n")
}

fn placeholder_line_prefix(line: &str) -> Option<&'static str> {
    let line = line.trim_start();
    let is_virtual_ip = line.starts_with(|first: char| first.is_ascii_digit());
    PLACEHOLDER_LINE_PREFIXES
        .split('|')
        .find(|start| line.starts_with(start))
        .or_else(|| is_virtual_ip.then_some(""))
}
