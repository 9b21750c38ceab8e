//! `initCluster`: generates the files of a secured cluster, offline. Not in RocketMQ.
//!
//! - `planner` turns the options into a `plan`, which `plan_file` persists.
//! - `secrets` and `certificates` create passwords and keys; `files` and `haproxy` render the configuration.
//! - `update` merges that into the `directory` with `merge`, and `history` records the versions.
//! - `users` keeps the consoles' users in sync.
//! - `tasks` diffs the plan against the applied one, `steps` orders the result, and `script` prints it and saves it as
//!   `apply`, the script that rolls the changes out through SSH.
//! - `stage` merges the files on a machine, for the generated `install` script.
//! - `legacy_formats` reads what earlier releases wrote.
//!
//! Invariant: all input is validated before the first file is written.

mod certificates;
mod directory;
mod files;
mod haproxy;
mod history;
mod legacy_formats;
mod merge;
mod option_values;
mod plan;
mod plan_file;
mod planner;
mod script;
mod secrets;
pub(crate) mod stage;
mod steps;
mod tasks;
mod update;
mod users;

use std::path::Path;

use anyhow::{Context, ensure};
use daemon::Properties;

use self::certificates::{CA_PATH, CERTIFICATE_PATH, CaRotationPhase, KEY_PATH};
use self::directory::{ClusterDirectory, SCRIPT_MODE, SECRET_MODE};
use self::plan::{ClusterPlan, MachineSet, join_with};
use self::plan_file::PLAN_FILE;
use self::planner::Planner;
use self::tasks::{ApplyTasks, TASKS_FILE, checksums};
use crate::command_context::{Command, CommandContext};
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
        Opt::flag("", "call-off", "in a later run: cancel the changes that apply has not started"),
        Opt::value("", "cluster-name", "name of the cluster [default: DefaultCluster]"),
        Opt::value("", "broker-names", "name of each Raft group [default: broker-a,broker-b,...]"),
        Opt::value("", "zones", "zone of each host, separated by commas"),
        Opt::value("", "data-dir", "directory of the stores [default: /var/lib/trireme]"),
        Opt::value("", "certificates", "directory with your own ca.pem, HOST.pem and HOST.key"),
        Opt::flag("", "allow-plain-clients", "also serve clients without TLS, such as Go's remoting client"),
    ],
    run: |ctx| Box::pin(run(ctx)),
};

async fn run(ctx: CommandContext<'_>) -> anyhow::Result<()> {
    let cli_args = ctx.args;
    let out = cli_args.required("out");
    ensure!(
        !cli_args.has("n"),
        "-n cannot be used, because a generated cluster has its own name servers: docs/deploy/move-in.md says how a generated \
         cluster joins a running one"
    );
    for key in COMMAND.options.iter().filter(|option| option.takes_value).map(Opt::key) {
        ensure!(cli_args.value(key) != Some(""), "--{key} is empty: give it a value, or leave it out");
    }
    let mut directory = ClusterDirectory::new(out);
    let invalid = || format!("{out}/{PLAN_FILE} is not valid");
    let text = directory.read(PLAN_FILE)?;
    let mut records = Properties::parse(text.as_deref().unwrap_or_default()).with_context(invalid)?;
    let last = text.map(|_| plan_file::read(&mut records)).transpose().with_context(invalid)?;
    let last = last.as_ref();
    match last {
        Some(last) => legacy_formats::convert_directory(&mut directory, last, &mut records)?,
        None => {
            directory.ensure_empty()?;
            secrets::create(&mut directory)?;
        }
    }
    let passwords = secrets::read(&directory)?;
    let mut tasks = ApplyTasks::default();
    if let Some(last) = last {
        // Checksum the passwords that the last run generated files with, so that a later edit in `secrets` becomes a task.
        let written = secrets::last_generated_passwords(&directory, last.admin_host(), &passwords);
        let written = checksums(&records, &written, &directory);
        tasks = ApplyTasks::read(&mut directory, last, written)?;
        users::merge_copies(&mut directory, last, &passwords, &mut records)?;
    }
    let applied = &tasks.applied;
    let mut plan = Planner { cli_args, applied, tasks: &tasks }.plan(last)?;
    let planned = last.map(|last| tasks.changes(last)).unwrap_or_default();
    // Clean up machines that were planned but never applied. `update` removes only files with a recorded checksum.
    let used = [applied.directories(), plan.directories()].concat();
    for unused in
        last.map(ClusterPlan::directories).unwrap_or_default().iter().filter(|name| !used.contains(name))
    {
        let unrecorded = [CA_PATH, CERTIFICATE_PATH, KEY_PATH, history::HISTORY_FILE];
        unrecorded.iter().for_each(|path| directory.remove(format!("{unused}/{path}")));
    }
    let (expiry, ca_phase) = match cli_args.value("certificates") {
        Some(source) => certificates::copy_supplied(&mut directory, &plan, last, Path::new(source)).await?,
        None => (certificates::issue(&mut directory, &plan, last.is_none()).await?, None),
    };
    // In the first phase of a CA rotation, the machines still have their former certificates.
    plan.has_own_certificates |= cli_args.has("certificates") && ca_phase != Some(CaRotationPhase::TrustBoth);
    let desired = files::generate(&plan, &passwords, &tasks, &directory);
    let mut update = update::update(&mut directory, &records, desired)?;
    users::distribute(&mut directory, &plan, last)?;
    history::record(&mut directory, &plan, &records, &mut update)?;
    let can_proceed = tasks.derive(&plan, &checksums(&update.records, &passwords, &directory), ca_phase);
    ensure!(
        can_proceed,
        "the previous phase of the certificate authority's rotation is not finished: first run {out}/apply"
    );
    let script = steps::build_script(out, &plan, &tasks, &directory);
    directory.add(TASKS_FILE, serde_json::to_string(&tasks)?, SECRET_MODE);
    directory.add("apply", script.apply_script(tasks.run), SCRIPT_MODE);
    // Write the plan last, so that an interrupted run can be repeated. It is a secret file: its checksums could confirm a
    // guessed password.
    directory.add(PLAN_FILE, plan_file::text(&plan, &update.records), SECRET_MODE);
    directory.write()?;

    for zone in plan.voting_sets().filter_map(MachineSet::zone_with_majority) {
        warn(&format!("most hosts are in zone {zone}, so the cluster stops if that zone fails"));
    }
    writeln!(ctx.out, "The files are in {out}. The certificates are valid until {expiry}.")?;
    let changes = tasks.changes(&plan);
    for change in planned.difference(&changes) {
        writeln!(ctx.out, "The {change} is called off. If you have made that change by hand, repeat it.")?;
    }
    for change in changes.iter().filter(|_| cli_args.has("call-off")) {
        writeln!(ctx.out, "The {change} stays. To revert it, give the former option or password.")?;
    }
    write!(ctx.out, "{}", script.text())?;
    ensure!(
        update.unmerged.is_empty(),
        "you have edited settings that must change now. Before you take the steps above, merge each FILE.new into its FILE, and \
         delete it:{}",
        join_with(update.unmerged.iter().map(|(path, keys)| format!(" {out}/{path}.new ({keys})")), "")
    );
    Ok(())
}
