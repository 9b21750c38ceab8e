//! The commands with which docs/migration.md moves a RocketMQ master and its slave, with accounts, into a Raft group.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use launcher::Process;

use crate::import::{Move, finished_at, outcome};
use crate::server::{Flavour, Server};
use crate::stage::{DELAY_LEVELS, Stage, retrying};
use crate::{acl, prepare, wire};

/// Settings of the master that are not the defaults, and that the group must have too.
const KEPT: [(&str, &str); 3] =
    [("fileReservedTime", "720"), ("flushDiskType", "SYNC_FLUSH"), ("aclEnable", "true")];

/// The settings of the master `n0` or its slave `n1`. Writes their accounts.
pub(crate) fn keys(stage: &Stage<'_>, number: usize) -> anyhow::Result<Vec<(&'static str, String)>> {
    accounts(stage, &format!("n{number}"))?;
    let role = [
        ("brokerId", &*number.to_string()),
        ("brokerRole", if number == 0 { "SYNC_MASTER" } else { "SLAVE" }),
    ];
    // The scenario's long delay outlasts the rehearsals and the move.
    let levels = DELAY_LEVELS.replace("12s", "90s");
    Ok(KEPT
        .into_iter()
        .chain(role)
        .chain([("messageDelayLevel", &*levels)])
        .map(|(key, value)| (key, value.to_owned()))
        .collect())
}

/// Writes the file where RocketMQ reads it, and returns the keys that a replica needs for it.
fn accounts(stage: &Stage<'_>, name: &str) -> anyhow::Result<Vec<(&'static str, String)>> {
    acl::one_account(&prepare::rocketmq_home(&stage.path().join(name))?.join("conf"))
}

/// Moves the pair. Returns how much was imported.
pub(crate) fn switch(stage: &mut Stage<'_>, plan: &Move) -> anyhow::Result<String> {
    let (_, said) = mqadmin(stage, &["checkMigration"])?;
    ensure!(said.contains("Blockers: 0. Not checked: 0.") && said.contains("mqbroker import"), "{said}");

    let directory = stage.path().to_owned();
    let file = |name: &str| directory.join(name).join("trireme.conf");
    let keys = [keys(stage, 2)?, crate::import::common_keys().to_vec()].concat();
    stage.keep(stage.broker("n2", Flavour::Ours, plan.ports[2], &directory.join("store-n2"), &keys));
    let names = ["n0", "n1", "n2"];
    for name in names {
        let added = [plan.raft_keys(name), accounts(stage, name)?].concat();
        stage.server(name)?.settings.set_all(&added).write(&file(name))?;
    }
    let program = stage.server("n0")?.binaries().join("mqbroker");
    let import = |file: &Path, options: &[&str]| {
        let mut command = Command::new(&program);
        command.args(["import", "-c"]).arg(file).args(options);
        command
    };

    // A file that forgets the master's settings is not ready.
    let mut forgetful = stage.server("n0")?.settings.clone();
    KEPT[..2].iter().for_each(|(key, _)| forgetful.remove(key));
    forgetful.write(&file("forgetful"))?;
    let (is_ready, said) = outcome(&mut import(&file("forgetful"), &[]))?;
    ensure!(
        !is_ready && KEPT[..2].iter().all(|(key, value)| said.contains(&format!("{key}={value}"))),
        "{said}"
    );

    let mut follow =
        Process::new("--follow", import(&file("n0"), &["--follow"]), directory.join("follow.log"));
    follow.start()?;
    let rehearsed = retrying("the rehearsal", || {
        let said = follow.last_lines(100);
        ensure!(said.contains("The move is ready."), "{said}");
        Ok(said)
    })?;
    ensure!(
        rehearsed.contains("1 accounts and the white list") && !rehearsed.contains("Warning"),
        "{rehearsed}"
    );
    stage.obey("stop n0")?;
    stage.obey("stop n1")?;
    ensure!(follow.wait(Duration::MAX)?.is_some_and(|status| status.success()), "{}", follow.last_lines(5));
    let (_, finished) = outcome(&mut import(&file("n0"), &[]))?;
    let position = finished_at(&finished)?;
    let files = std::fs::read_dir(directory.join("store-n0.trireme/commitlog"))?.count();
    ensure!(files >= 3, "the log has only {files} files");
    let (is_done, said) = outcome(&mut import(&file("n1"), &["--join", position]))?;
    ensure!(is_done, "the slave cannot join: {said}");

    let mut servers: Vec<Server> = names.iter().filter_map(|name| stage.take(name)).collect();
    servers.iter_mut().for_each(|server| server.flavour = Flavour::Ours);
    stage.add_all(servers)?;
    let master = stage.server("n0")?.address();
    retrying("three voters", || {
        let (_, said) = mqadmin(stage, &["raftStatus", "-b", &master])?;
        let voters = said.lines().filter(|line| line.split_whitespace().nth(3) == Some("yes"));
        ensure!(voters.count() == names.len(), "{said}");
        Ok(())
    })?;
    for port in plan.ports {
        let refusal = wire::create_topic(port, "Unsigned", "")
            .err()
            .context("a client without an account is served")?;
        ensure!(refusal.to_string().contains("AclException"), "{refusal}");
        let said =
            mqadmin(stage, &["getBrokerConfig", "-b", &format!("127.0.0.1:{port}")])?.1.replace(' ', "");
        ensure!(KEPT.iter().all(|(key, value)| said.contains(&format!("{key}={value}"))), "{said}");
    }
    Ok(format!("imported {files} files, up to {position}"))
}

/// Runs our tool with the administrator's account.
fn mqadmin(stage: &mut Stage<'_>, words: &[&str]) -> anyhow::Result<(bool, String)> {
    let home = prepare::rocketmq_home(&stage.path().join("tools"))?;
    let (name, secret) = acl::ADMINISTRATOR.split_once(':').context("a name and a password")?;
    std::fs::write(home.join("conf/tools.yml"), format!("accessKey: {name}\nsecretKey: {secret}\n"))?;
    let mut command = Command::new(stage.server("n0")?.binaries().join("mqadmin"));
    outcome(command.env("ROCKETMQ_HOME", home).args(words).args(["-n", &stage.namesrv()]))
}
