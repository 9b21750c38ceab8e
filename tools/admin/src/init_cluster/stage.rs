//! `stageFiles`: merges a machine's directory from `initCluster` with the files installed on that machine, into a staging
//! directory. The generated `install` script then moves the result into place.
//!
//! Invariant: an outdated directory stages nothing. After a merge conflict, only the proposed resolutions are staged: as
//! `FILE.new` beside the file, and as a record of what was offered.

use anyhow::{Context, bail, ensure};
use daemon::{Properties, decode_file};

use super::certificates::{self, CERTIFICATE_PATH, KEY_PATH};
use super::directory::{ClusterDirectory, SECRET_MODE};
use super::history::HISTORY_FILE;
use super::legacy_formats::{self, has_legacy_new_file};
use super::merge::{
    MergeBase, MergeResult, checksum, is_properties_file, merge, trimmed_value, with_values_from,
};
use super::users;
use crate::command_context::{Command, CommandContext};
use crate::options::{Opt, ParsedArgs};
use crate::warn;

/// Records which replica a machine is, and which version of the directory it has installed.
const INSTALLED_MARKER: &str = "etc/default/trireme-installed";
/// The generated files as of the last installation: the bases of the next merge.
pub(super) const MERGE_BASES_DIR: &str = "var/lib/trireme-install";
/// A leader adds every replica that its configuration lists, so these keys are updated only after a membership change.
pub(super) const MEMBER_KEYS: [&str; 2] = [PEERS_KEY, PREFERRED_LEADER_KEY];
const PEERS_KEY: &str = "dLegerPeers";
const PREFERRED_LEADER_KEY: &str = "preferredLeaderIds";
pub(super) const OLD_COPY_ADVICE: &str = "Use the newest copy of the directory. To renew the certificates from this copy, add \
    --certificates-only. If the newest copy is lost, see \"An old copy\" in docs/deploy/generated-files.md";

pub(crate) const COMMAND: Command = Command {
    name: "stageFiles",
    about: "Merge a machine's files from initCluster with the installed ones. The script install runs this command.",
    options: &[
        Opt::value("", "from", "the machine's directory").required(),
        Opt::value("", "out", "directory for the merged files").required(),
        Opt::value("", "root", "where the installed files are [default: /]"),
        Opt::flag("", "overwrite", "discard the changes that were made on the machine"),
        Opt::flag("", "members", "also update the members of the Raft groups"),
        Opt::flag("", "certificates-only", "update only the machine's certificate and key"),
        Opt::flag("", "accept-copy", "accept a directory that does not descend from the installed one"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

/// One run of `stageFiles`. `source` is the generated directory, and `machine` the root of the installed files.
pub(super) struct Installation<'a> {
    cli_args: &'a ParsedArgs,
    pub source: ClusterDirectory,
    pub machine: ClusterDirectory,
    /// The paths in `source`.
    pub files: Vec<String>,
    /// The versions that `source` descends from.
    history: Properties,
    /// The text of `INSTALLED_MARKER`.
    marker: Option<String>,
}

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let cli_args = ctx.args;
    let source = ClusterDirectory::new(cli_args.required("from"));
    let machine = ClusterDirectory::new(cli_args.value("root").unwrap_or("/"));
    let history = Properties::parse(&source.require(HISTORY_FILE)?)?;
    let files = source.installable_files(".")?;
    let installation =
        Installation { cli_args, marker: machine.read(INSTALLED_MARKER)?, source, machine, files, history };
    let mut staged = ClusterDirectory::new(cli_args.required("out"));
    staged.ensure_empty()?;
    if cli_args.has("certificates-only") {
        installation.stage_certificates(&mut staged).await?;
    } else {
        if !cli_args.has("accept-copy") {
            installation.check_not_outdated().await?;
        }
        certificates::check(&installation.source, &installation.source).await?;
        installation.stage_all(&mut staged)?;
    }
    staged.write()
}

impl Installation<'_> {
    async fn stage_certificates(&self, staged: &mut ClusterDirectory) -> anyhow::Result<()> {
        ensure!(
            self.marker.is_some(),
            "this machine has no installation, so it needs more than certificates"
        );
        certificates::check(&self.source, &self.machine).await.context(
            "this machine does not trust the new certificate: run initCluster with the current --certificates, then \
             apply --done all, and initCluster with them again",
        )?;
        let current = self.machine.read(CERTIFICATE_PATH)?.unwrap_or_default();
        let renewed = self.source.require(CERTIFICATE_PATH)?;
        for path in self.machine.list_files("etc/trireme")?.iter().filter(|path| path.ends_with(".conf")) {
            let settings = Properties::parse(&self.machine.require(path)?)?;
            let address =
                trimmed_value(&settings, "raftGroupAddress").and_then(|address| address.split_once(':'));
            let Some((host, _)) = address else { continue };
            ensure!(
                !certificates::is_missing_name(&renewed, host)
                    || certificates::is_missing_name(&current, host),
                "clients connect to {host}, which the new certificate does not name: give initCluster that --virtual-ip or \
                 --load-balancer"
            );
        }
        for path in [KEY_PATH, CERTIFICATE_PATH] {
            staged.add(path, self.source.require(path)?, SECRET_MODE);
        }
        Ok(())
    }

    async fn check_not_outdated(&self) -> anyhow::Result<()> {
        let cluster = format!("cluster {},", self.history.get("cluster").unwrap_or_default());
        let Some(marker) = self.marker.as_ref().filter(|marker| marker.starts_with(&cluster)) else {
            return Ok(());
        };
        let Some(installed) = marker.lines().find_map(|line| line.strip_prefix("version ")) else {
            return legacy_formats::check_not_outdated(self).await;
        };
        ensure!(
            self.history.get("versions").unwrap_or_default().split(' ').any(|version| version == installed),
            "this directory does not descend from the installed version {installed}, so it would undo later changes. \
             {OLD_COPY_ADVICE}"
        );
        Ok(())
    }

    fn stage_all(&self, staged: &mut ClusterDirectory) -> anyhow::Result<()> {
        let mut conflict_files = ClusterDirectory::new(self.cli_args.required("out"));
        let mut unmerged = String::new();
        for path in &self.files {
            let target = install_path(path);
            let desired = self.source.read_bytes(path)?.unwrap_or_default();
            // Compare the checksum too: a resolved FILE.new survives if the directory is copied over an older copy.
            ensure!(
                self.history.get(&format!("unmerged.{path}")) != Some(&*checksum(&decode_file(&desired)))
                    || self.source.read(&format!("{path}.new"))?.is_none(),
                "merge {path}.new into its file, and delete it. Then run mqadmin initCluster again"
            );
            if [".key", ".pem", "/mqadmin.properties"].iter().any(|end| path.ends_with(end)) {
                staged.add(target, desired, SECRET_MODE);
                continue;
            }
            let merged =
                self.merge_file(path, &desired).with_context(|| format!("cannot merge /{target}"))?;
            if path == users::MACHINE_COPY_PATH {
                users::check(&format!("/{target}"), &merged.bytes)?;
            }
            // The operator resolves a conflict by deleting FILE.new, whichever value the file has then.
            let offered_path = format!("{MERGE_BASES_DIR}/{path}.offered");
            let is_resolved = self.machine.read_bytes(&offered_path)?.as_ref() == Some(&desired)
                && !self.machine.has(&format!("{target}.new"));
            if merged.conflicts.is_empty() || is_resolved {
                staged.add(target, merged.bytes, SECRET_MODE);
                staged.add(format!("{MERGE_BASES_DIR}/{path}"), self.next_base(path, desired)?, SECRET_MODE);
            } else {
                unmerged += &format!(" /{target}.new ({})", merged.conflicts.join(", "));
                conflict_files.add(format!("{target}.new"), merged.proposed, SECRET_MODE);
                if !has_legacy_new_file(&self.machine, path) {
                    conflict_files.add(offered_path, desired, SECRET_MODE);
                }
            }
        }
        if !unmerged.is_empty() {
            conflict_files.write()?;
            bail!(
                "the directory and this machine have changed the same settings. Merge each FILE.new into its FILE, and \
                 delete it:{unmerged}"
            );
        }
        Ok(())
    }

    fn merge_file(&self, path: &str, desired: &[u8]) -> anyhow::Result<MergeResult> {
        let target = install_path(path);
        let whole_file =
            |bytes: &[u8]| MergeResult { bytes: bytes.to_vec(), conflicts: Vec::new(), proposed: Vec::new() };
        let mut local = self.machine.read_bytes(&target)?.unwrap_or_default();
        let incoming =
            if is_properties_file(path) { Properties::parse_bytes(desired)? } else { Properties::new() };
        if let Some(id) = unlisted_leader(&incoming, &incoming) {
            bail!(
                "{PREFERRED_LEADER_KEY} names {id}, which is not in {PEERS_KEY}, so the broker would not start. Correct that key in the directory, and \
                 run mqadmin initCluster again"
            );
        }
        if local.is_empty() || self.marker.is_none() || is_sample(&target, &local)? {
            return Ok(whole_file(desired));
        }
        let mut desired = desired.to_vec();
        if is_properties_file(path) {
            let current = Properties::parse_bytes(&local)?;
            if self.cli_args.has("members") {
                // Keep the machine's preferred leader, unless the directory has changed it or that replica has left.
                let has_leader_left = unlisted_leader(&current, &incoming).is_some();
                let is_same = |base: Properties| {
                    trimmed_value(&base, PREFERRED_LEADER_KEY)
                        == trimmed_value(&incoming, PREFERRED_LEADER_KEY)
                };
                let keeps_leader = !has_leader_left && self.base(path)?.is_some_and(is_same);
                local = with_values_from(
                    &local,
                    if keeps_leader { &[PEERS_KEY] } else { &MEMBER_KEYS },
                    &incoming,
                )?;
            } else if self.defers_membership_change(&current, &incoming) {
                desired = with_values_from(&desired, &MEMBER_KEYS, &current)?;
            }
        }
        if self.cli_args.has("overwrite") {
            return Ok(whole_file(&desired));
        }
        let copy = self.machine.read(&format!("{MERGE_BASES_DIR}/{path}"))?;
        let base = match copy.or(legacy_formats::copy_of_0_6(&self.source, path)?) {
            None if path == users::MACHINE_COPY_PATH => {
                return Ok(whole_file(&users::with_missing_users(&local, &desired)?));
            }
            None if path.starts_with("console/") => {
                warn(&format!("/{target} was written by hand, and is kept"));
                return Ok(whole_file(&local));
            }
            Some(text) if !has_legacy_new_file(&self.machine, path) => MergeBase::from_text(path, &text),
            _ => MergeBase::default(),
        };
        let merged = merge(path, &local, &base, &desired)?;
        // If the directory already has the console users edited on this machine, use its exact text. Otherwise the
        // file would count as edited forever.
        let is_adopted = path == users::MACHINE_COPY_PATH
            && !base.matches_text(&decode_file(&desired))
            && users::are_equivalent(&merged.bytes, &desired);
        Ok(if is_adopted { whole_file(&desired) } else { merged })
    }

    /// Whether new peers must wait for `--members`: the replica has a store, and its peers differ from the incoming ones.
    fn defers_membership_change(&self, current: &Properties, incoming: &Properties) -> bool {
        let has_log = |store: &str| self.machine.has(&format!("{}/commitlog", store.trim_start_matches('/')));
        trimmed_value(current, "storePathRootDir").is_some_and(has_log)
            && trimmed_value(current, PEERS_KEY) != trimmed_value(incoming, PEERS_KEY)
    }

    /// The merge base of a file: its generated settings at the last installation.
    pub fn base(&self, path: &str) -> anyhow::Result<Option<Properties>> {
        let text = self.machine.read(&format!("{MERGE_BASES_DIR}/{path}"))?;
        Ok(text.map(|text| Properties::parse(&text)).transpose()?)
    }

    /// The base of the next merge. It gets a new preferred leader only once the machine has applied it.
    fn next_base(&self, path: &str, desired: Vec<u8>) -> anyhow::Result<Vec<u8>> {
        let Some(local) = self.machine.read_bytes(&install_path(path))?.filter(|_| is_properties_file(path))
        else {
            return Ok(desired);
        };
        let (current, incoming) = (Properties::parse_bytes(&local)?, Properties::parse_bytes(&desired)?);
        if self.cli_args.has("members") || !self.defers_membership_change(&current, &incoming) {
            return Ok(desired);
        }
        with_values_from(&desired, &[PREFERRED_LEADER_KEY], &self.base(path)?.unwrap_or(current))
    }
}

/// A preferred leader of `preferring` that is not among the peers of `listing`.
fn unlisted_leader<'a>(preferring: &'a Properties, listing: &Properties) -> Option<&'a str> {
    let peers = trimmed_value(listing, PEERS_KEY)?;
    let is_listed = |id: &str| peers.split(';').any(|peer| peer.trim().split('-').next() == Some(id));
    trimmed_value(preferring, PREFERRED_LEADER_KEY)?
        .split([';', ','])
        .map(str::trim)
        .find(|id| !id.is_empty() && !is_listed(id))
}

pub(super) fn install_path(path: &str) -> String {
    path.strip_prefix("console/").map_or_else(|| path.to_owned(), |name| format!("etc/trireme/{name}"))
}

/// Whether the file is the package's sample, which has no users. Reinstalling a purged package restores the sample.
fn is_sample(target: &str, bytes: &[u8]) -> anyhow::Result<bool> {
    let keys = match target {
        "etc/trireme/namesrv.conf" => ["initAuthenticationUser", "innerClientAuthenticationCredentials"],
        "etc/trireme/console.conf" => ["accessKey", "usersFile"],
        _ => return Ok(false),
    };
    let settings = Properties::parse_bytes(bytes)?;
    Ok(keys.iter().all(|key| settings.get(key).is_none()))
}
