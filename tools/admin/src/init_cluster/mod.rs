//! `initCluster`: writes the files of a secured cluster, without a network. Trireme's own.
//!
//! `revision` turns the options into a `plan`, which `plan_file` keeps. `secrets` and `certificates` hold what is random, and
//! `files` and `haproxy` the configuration that follows from those. `update` brings the `directory` up to date with `merge`, and
//! `history` records its versions. `tasks` keeps what is left to do, `steps` orders that, and `script` prints and saves it.
//! `stage` is the part of the script `install` that merges. Always true: all input is checked before the first file is written.

mod certificates;
mod directory;
mod files;
mod haproxy;
mod history;
mod merge;
mod plan;
mod plan_file;
mod release_0_6;
mod revision;
mod script;
mod secrets;
pub(crate) mod stage;
mod steps;
mod tasks;
mod update;
mod values;

use std::path::Path;

use anyhow::{Context, ensure};
use daemon::Properties;

use self::certificates::AuthorityChange;
use self::directory::{Directory, File};
use self::plan::{MachineSet, joined};
use self::plan_file::PLAN_FILE;
use self::secrets::Passwords;
use self::tasks::{PROGRESS_FILE, Task, Tasks};
use crate::call::{Call, Command};
use crate::options::Opt;
use crate::warn;

pub(crate) const COMMAND: Command = Command {
    name: "initCluster",
    about: "Write the files of a cluster with users and TLS. Run it again to renew the certificates, or to grow.",
    options: &[
        Opt::value("", "out", "directory for the files").required(),
        Opt::value("", "hosts", "three or five host names or IPv4 addresses, separated by commas"),
        Opt::value("", "group-hosts", "in a later run: new machines for another Raft group"),
        Opt::value("", "standby-hosts", "in a later run: the machines with standbys, at another site"),
        Opt::value("", "virtual-ip", "unused IPv4 address in the hosts' subnet, which keepalived moves"),
        Opt::value("", "load-balancer", "host of HAProxy or of a cloud's balancer, instead of a virtual IP"),
        Opt::value("", "groups", "number of Raft groups on the hosts, 1 to 3 [default: 1]"),
        Opt::value("", "remove-group", "in a later run: the name of a Raft group that is drained"),
        Opt::value("", "cluster-name", "name of the cluster [default: DefaultCluster]"),
        Opt::value(
            "",
            "broker-names",
            "name of each Raft group on the hosts [default: broker-a,broker-b,...]",
        ),
        Opt::value("", "zones", "zone of each host, separated by commas"),
        Opt::value("", "data-dir", "directory of the stores [default: /var/lib/trireme]"),
        Opt::value("", "certificates", "directory with your own ca.pem, HOST.pem and HOST.key"),
        Opt::flag("", "allow-plain-clients", "also serve clients without TLS, such as Go's remoting client"),
    ],
    run: |call| Box::pin(run(call)),
};

async fn run(call: Call<'_>) -> anyhow::Result<()> {
    let out = call.given.need("out");
    let mut directory = Directory::new(out)?;
    for key in COMMAND.options.iter().filter(|option| option.takes_value).map(Opt::key) {
        ensure!(call.given.value(key) != Some(""), "--{key} is empty: give it a value, or leave it out");
    }
    let invalid = || format!("{out}/{PLAN_FILE} is not valid");
    let stored =
        directory.read(PLAN_FILE)?.map(|text| Properties::parse(&text)).transpose().with_context(invalid)?;
    let former = stored.as_ref().map(plan_file::read).transpose().with_context(invalid)?;
    let former = former.as_ref();
    let (mut plan, passwords) = match former {
        Some(former) => (revision::later(former, call.given)?, Passwords::read(&mut directory)?),
        None => {
            directory.ensure_empty()?;
            (revision::first(call.given)?, Passwords::create(&mut directory)?)
        }
    };
    let mut tasks = Tasks::unfinished(&mut directory)?;
    tasks.restore_replicas(&mut plan)?;
    let (expiry, authority) = match call.given.value("certificates") {
        Some(source) => certificates::copy(&mut directory, &plan, former, Path::new(source)).await?,
        None => {
            if former.is_none() {
                certificates::create_authority(&mut directory, &plan)?;
            }
            (certificates::issue(&mut directory, &plan).await?, None)
        }
    };
    plan.has_own_certificates |=
        call.given.has("certificates") && authority != Some(AuthorityChange::TrustBoth);

    let former_passwords = passwords.last_written(&directory, former.unwrap_or(&plan).main_host())?;
    let former_files = former.map(|former| files::all(former, &former_passwords)).unwrap_or_default();
    let records = match (former, stored.unwrap_or_default()) {
        (Some(former), stored) if stored.get("format").is_none() => {
            history::adopt(&mut directory, former, stored, &former_files)?
        }
        (_, stored) => stored,
    };
    let mut update = update::update(&mut directory, &records, &former_files, files::all(&plan, &passwords))?;
    history::record(&mut directory, &plan, &records, &mut update)?;

    match former {
        Some(former) => tasks.add_changes(former, &plan, &update.changed),
        None => tasks.add_installation(&plan),
    }
    tasks.add(Task::Password("admin".to_owned()), passwords.admin != former_passwords.admin);
    tasks.add(Task::Password("broker".to_owned()), passwords.broker != former_passwords.broker);
    if let Some(change) = authority {
        // Each round replaces the files of the last. Only a directory in which `apply` is used knows whether they were installed.
        if let Some(last) = tasks.authority() {
            ensure!(
                !directory.has(PROGRESS_FILE),
                "the last round of changing the certificate authority is not finished: first run {out}/apply"
            );
            tasks.open.remove(&Task::Authority(last));
        }
        tasks.open.insert(Task::Authority(change));
    }
    let script = steps::script(out, &plan, &tasks, &directory);
    directory.add(tasks.file()?);
    directory.add(script.file(tasks.run));
    // The plan comes last, so that a run that is interrupted can be repeated. Its checksums could confirm a guessed password.
    directory.add(File::secret(PLAN_FILE, plan_file::text(&plan, &update.records)));
    directory.write()?;

    for zone in
        plan.sets.iter().filter(|set| !plan.is_standby(set)).filter_map(MachineSet::zone_with_majority)
    {
        warn(&format!("most hosts are in zone {zone}, so the cluster stops if that zone fails"));
    }
    writeln!(call.out, "The files are in {out}. The certificates are valid until {expiry}.")?;
    write!(call.out, "{}", script.printed())?;
    ensure!(
        update.unmerged.is_empty(),
        "you have edited settings that must change now. Before you take the steps above, merge each FILE.new into its FILE, and \
         delete it:{}",
        joined(update.unmerged.iter().map(|(path, keys)| format!(" {out}/{path}.new ({keys})")), "")
    );
    Ok(())
}
