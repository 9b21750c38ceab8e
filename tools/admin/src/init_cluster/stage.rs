//! `stageFiles`: works out the files that a machine gets from its directory. The script `install` then puts them into place.
//!
//! Always true: a directory that lacks a change which the machine has stages nothing. After a conflict, only offers are staged.

use anyhow::{Context, bail, ensure};
use daemon::{Properties, text_of_file};

use super::certificates::{self, CERTIFICATE, KEY};
use super::directory::{Directory, SECRET};
use super::history::HISTORY_FILE;
use super::merge::{Base, Merged, checksum, has_keys, merge, value, with_values};
use super::migrations::{self, has_earlier_offer};
use super::users;
use crate::call::{Call, Command};
use crate::options::{Given, Opt};
use crate::warn;

/// Says which replica a machine is, and which version of the directory it has.
const MARK: &str = "etc/default/trireme-installed";
/// The configuration files as the directory had them at the last installation.
pub(super) const BASES: &str = "var/lib/trireme-install";
/// A leader adds every replica that its file lists. So these keys follow a change of the Raft group, and never precede it.
pub(super) const MEMBER_KEYS: [&str; 2] = [PEERS, PREFERRED];
const PEERS: &str = "dLegerPeers";
const PREFERRED: &str = "preferredLeaderIds";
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
        Opt::flag("", "members", "also take the members of the Raft groups"),
        Opt::flag("", "certificates-only", "take only the machine's certificate and key"),
        Opt::flag("", "accept-copy", "take a directory that does not descend from the installed one"),
    ],
    run: |call| Box::pin(run(call)),
};

pub(super) struct Installation<'a> {
    given: &'a Given,
    pub source: Directory,
    pub machine: Directory,
    /// The paths in `source`.
    pub files: Vec<String>,
    history: Properties,
    mark: Option<String>,
}

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let given = call.given;
    let source = Directory::new(given.need("from"));
    let machine = Directory::new(given.value("root").unwrap_or("/"));
    let history = Properties::parse(&source.require(HISTORY_FILE)?)?;
    let files = source.machine_files(".")?;
    let installation = Installation { given, mark: machine.read(MARK)?, source, machine, files, history };
    let mut staged = Directory::new(given.need("out"));
    staged.ensure_empty()?;
    if given.has("certificates-only") {
        installation.stage_certificates(&mut staged).await?;
    } else {
        if !given.has("accept-copy") {
            installation.check_descent().await?;
        }
        certificates::check(&installation.source, &installation.source).await?;
        installation.stage_all(&mut staged)?;
    }
    staged.write()
}

impl Installation<'_> {
    async fn stage_certificates(&self, staged: &mut Directory) -> anyhow::Result<()> {
        ensure!(self.mark.is_some(), "this machine has no installation, so it needs more than certificates");
        certificates::check(&self.source, &self.machine).await.context(
            "this machine does not trust the new certificate: run initCluster with the present --certificates, then \
             apply --done all, and initCluster with them again",
        )?;
        let present = self.machine.read(CERTIFICATE)?.unwrap_or_default();
        let renewed = self.source.require(CERTIFICATE)?;
        for path in self.machine.paths_in("etc/trireme")?.iter().filter(|path| path.ends_with(".conf")) {
            let settings = Properties::parse(&self.machine.require(path)?)?;
            let address = value(&settings, "raftGroupAddress").and_then(|address| address.split_once(':'));
            let Some((host, _)) = address else { continue };
            ensure!(
                !certificates::lacks_name(&renewed, host) || certificates::lacks_name(&present, host),
                "clients connect to {host}, which the new certificate does not name: give initCluster that --virtual-ip or \
                 --load-balancer"
            );
        }
        for path in [KEY, CERTIFICATE] {
            staged.add(path, self.source.require(path)?, SECRET);
        }
        Ok(())
    }

    async fn check_descent(&self) -> anyhow::Result<()> {
        let cluster = format!("cluster {},", self.history.get("cluster").unwrap_or_default());
        let Some(mark) = self.mark.as_ref().filter(|mark| mark.starts_with(&cluster)) else { return Ok(()) };
        let Some(installed) = mark.lines().find_map(|line| line.strip_prefix("version ")) else {
            return migrations::check_descent(self).await;
        };
        ensure!(
            self.history.get("versions").unwrap_or_default().split(' ').any(|known| known == installed),
            "this directory does not descend from the installed version {installed}, so it would undo later changes. \
             {OLD_COPY_ADVICE}"
        );
        Ok(())
    }

    fn stage_all(&self, staged: &mut Directory) -> anyhow::Result<()> {
        let mut offers = Directory::new(self.given.need("out"));
        let mut unmerged = String::new();
        for path in &self.files {
            let target = target_of(path);
            let wanted = self.source.read_bytes(path)?.unwrap_or_default();
            // A copy over an earlier copy keeps a FILE.new that the operator has deleted.
            ensure!(
                self.history.get(&format!("unmerged.{path}")) != Some(&*checksum(&text_of_file(&wanted)))
                    || self.source.read(&format!("{path}.new"))?.is_none(),
                "merge {path}.new into its file, and delete it. Then run mqadmin initCluster again"
            );
            if [".key", ".pem", "/mqadmin.properties"].iter().any(|end| path.ends_with(end)) {
                staged.add(target, wanted, SECRET);
                continue;
            }
            let merged = self.merged(path, &wanted).with_context(|| format!("cannot merge /{target}"))?;
            if path == users::COPY {
                users::check(&format!("/{target}"), &merged.bytes)?;
            }
            // The operator ends a conflict by deleting FILE.new, whichever value the file has then.
            let offered = format!("{BASES}/{path}.offered");
            let is_decided = self.machine.read_bytes(&offered)?.as_ref() == Some(&wanted)
                && !self.machine.has(&format!("{target}.new"));
            if merged.conflicts.is_empty() || is_decided {
                staged.add(target, merged.bytes, SECRET);
                staged.add(format!("{BASES}/{path}"), self.next_base(path, wanted)?, SECRET);
            } else {
                unmerged += &format!(" /{target}.new ({})", merged.conflicts.join(", "));
                offers.add(format!("{target}.new"), merged.offer, SECRET);
                if !has_earlier_offer(&self.machine, path) {
                    offers.add(offered, wanted, SECRET);
                }
            }
        }
        if !unmerged.is_empty() {
            offers.write()?;
            bail!(
                "the directory and this machine have changed the same settings. Merge each FILE.new into its FILE, and \
                 delete it:{unmerged}"
            );
        }
        Ok(())
    }

    fn merged(&self, path: &str, wanted: &[u8]) -> anyhow::Result<Merged> {
        let target = target_of(path);
        let whole = |bytes: &[u8]| Merged { bytes: bytes.to_vec(), conflicts: Vec::new(), offer: Vec::new() };
        let mut own = self.machine.read_bytes(&target)?.unwrap_or_default();
        let offered = if has_keys(path) { Properties::parse_bytes(wanted)? } else { Properties::new() };
        if let Some(id) = unlisted_leader(&offered, &offered) {
            bail!(
                "{PREFERRED} names {id}, which {PEERS} lacks, so the broker would not start. Correct that key in the directory, and \
                 run mqadmin initCluster again"
            );
        }
        if own.is_empty() || self.mark.is_none() || is_sample(&target, &own)? {
            return Ok(whole(wanted));
        }
        let mut wanted = wanted.to_vec();
        if has_keys(path) {
            let present = Properties::parse_bytes(&own)?;
            if self.given.has("members") {
                // The machine keeps a preferred leader of its own, unless the directory has a new one or that replica has left.
                let is_gone = unlisted_leader(&present, &offered).is_some();
                let is_same = |base: Properties| value(&base, PREFERRED) == value(&offered, PREFERRED);
                let keeps_leader = !is_gone && self.base(path)?.is_some_and(is_same);
                own = with_values(&own, if keeps_leader { &[PEERS] } else { &MEMBER_KEYS }, &offered)?;
            } else if self.holds_members_back(&present, &offered) {
                wanted = with_values(&wanted, &MEMBER_KEYS, &present)?;
            }
        }
        if self.given.has("overwrite") {
            return Ok(whole(&wanted));
        }
        let copy = self.machine.read(&format!("{BASES}/{path}"))?;
        let base = match copy.or(migrations::copy_of_0_6(&self.source, path)?) {
            None if path == users::COPY => return Ok(whole(&users::completed(&own, &wanted)?)),
            None if path.starts_with("console/") => {
                warn(&format!("/{target} was written by hand, and is kept"));
                return Ok(whole(&own));
            }
            Some(text) if !has_earlier_offer(&self.machine, path) => Base::of(path, &text),
            _ => Base::default(),
        };
        let merged = merge(path, &own, &base, &wanted)?;
        // The directory has taken this machine's users over. With another text, the file would count as edited for good.
        let is_taken_over = path == users::COPY
            && !base.has_text(&text_of_file(&wanted))
            && users::agree(&merged.bytes, &wanted);
        Ok(if is_taken_over { whole(&wanted) } else { merged })
    }

    /// Whether the replica has a store, and its Raft group has yet to get the offered peers.
    fn holds_members_back(&self, present: &Properties, offered: &Properties) -> bool {
        let has_log = |store: &str| self.machine.has(&format!("{}/commitlog", store.trim_start_matches('/')));
        value(present, "storePathRootDir").is_some_and(has_log)
            && value(present, PEERS) != value(offered, PEERS)
    }

    /// The settings that the directory had at the last installation.
    pub fn base(&self, path: &str) -> anyhow::Result<Option<Properties>> {
        let text = self.machine.read(&format!("{BASES}/{path}"))?;
        Ok(text.map(|text| Properties::parse(&text)).transpose()?)
    }

    /// The base of the next merge. It has a new preferred leader only when the machine has taken it.
    fn next_base(&self, path: &str, wanted: Vec<u8>) -> anyhow::Result<Vec<u8>> {
        let Some(own) = self.machine.read_bytes(&target_of(path))?.filter(|_| has_keys(path)) else {
            return Ok(wanted);
        };
        let (present, offered) = (Properties::parse_bytes(&own)?, Properties::parse_bytes(&wanted)?);
        if self.given.has("members") || !self.holds_members_back(&present, &offered) {
            return Ok(wanted);
        }
        with_values(&wanted, &[PREFERRED], &self.base(path)?.unwrap_or(present))
    }
}

/// A preferred leader of `preferring` that is none of the peers of `listing`.
fn unlisted_leader<'a>(preferring: &'a Properties, listing: &Properties) -> Option<&'a str> {
    let peers = value(listing, PEERS)?;
    let is_listed = |id: &str| peers.split(';').any(|peer| peer.trim().split('-').next() == Some(id));
    value(preferring, PREFERRED)?.split([';', ',']).map(str::trim).find(|id| !id.is_empty() && !is_listed(id))
}

pub(super) fn target_of(path: &str) -> String {
    path.strip_prefix("console/").map_or_else(|| path.to_owned(), |name| format!("etc/trireme/{name}"))
}

/// The package's samples have no users. They return when the package is purged and installed again.
fn is_sample(target: &str, bytes: &[u8]) -> anyhow::Result<bool> {
    let keys = match target {
        "etc/trireme/namesrv.conf" => ["initAuthenticationUser", "innerClientAuthenticationCredentials"],
        "etc/trireme/console.conf" => ["accessKey", "usersFile"],
        _ => return Ok(false),
    };
    let settings = Properties::parse_bytes(bytes)?;
    Ok(keys.iter().all(|key| settings.get(key).is_none()))
}
