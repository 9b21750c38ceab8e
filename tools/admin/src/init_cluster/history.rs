//! The versions that a directory has had. A machine keeps the one that it has installed, and so recognises an old copy.
//!
//! Always true: a run adds a version if the machines' files differ from those of the last run in more than their certificates.

use daemon::Properties;

use super::directory::{Directory, File};
use super::merge::{Base, checksum};
use super::plan::{Plan, joined};
use super::release_0_6;
use super::update::Update;

/// In a machine's directory: the cluster's id, its versions, and the checksum of each file that awaits a merge.
pub(super) const HISTORY_FILE: &str = ".history";
/// In a machine's directory: what a release without versions had last generated there.
pub(super) const ADOPTED_FILE: &str = ".adopted";

/// Adds the versions to the records of this run, and gives them to each machine and balancer.
pub(super) fn record(
    directory: &mut Directory,
    plan: &Plan,
    stored: &Properties,
    update: &mut Update,
) -> anyhow::Result<()> {
    let mut contents = String::new();
    for host in plan.hosts() {
        for path in directory.machine_files(host)?.iter().filter(|path| !path.ends_with("/server.pem")) {
            contents += &directory.require(&format!("{host}/{path}"))?;
        }
    }
    let contents = checksum(&contents);
    let mut versions = stored.get("versions").unwrap_or_default().to_owned();
    if stored.get("contents") != Some(contents.as_str()) {
        versions =
            joined(versions.split_whitespace().chain([&*checksum(&format!("{versions}{contents}"))]), " ");
    }
    let balancers = plan.balancers();
    for host in plan.hosts().chain(balancers.iter().map(|(_, directory)| directory.as_str())) {
        let mut history = Properties::from_iter([("cluster", &plan.id), ("versions", &versions)]);
        for (path, _) in &update.unmerged {
            if let Some(own) = path.strip_prefix(&format!("{host}/")) {
                history.insert(format!("unmerged.{own}"), checksum(&directory.require(path)?));
            }
        }
        directory.add(File::secret(HISTORY_FILE, history.to_text()).within(host));
    }
    update.records.insert("versions", versions);
    update.records.insert("contents", contents);
    Ok(())
}

/// Completes the records of release 0.6.0 or 0.7.0. `former` has the files of its plan, whose keys have the same values today.
pub(super) fn adopt(
    directory: &mut Directory,
    plan: &Plan,
    mut records: Properties,
    former: &[File],
) -> anyhow::Result<Properties> {
    if !records.iter().any(|(key, _)| key.starts_with("checksum.")) {
        records = release_0_6::adopt(directory, plan, former)?;
    }
    for File { path, text, .. } in former {
        Base::of(path, text).record_values(&mut records, path);
    }
    for host in plan.hosts() {
        let mut adopted = Properties::new();
        for file in former {
            if let Some(path) = file.path.strip_prefix(&format!("{host}/")) {
                Base::of(path, &file.text).record(&mut adopted, path);
            }
        }
        directory.add(File::secret(ADOPTED_FILE, adopted.to_text()).within(host));
    }
    Ok(records)
}
