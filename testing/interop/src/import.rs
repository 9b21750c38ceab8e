//! Rows in which a RocketMQ cluster moves in with `mqbroker import`, by the steps of docs/migration.md.
//!
//! The scenario `move-in` keeps its clients running, and requests each step with `import <step>`.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use launcher::{Process, Settings};

use crate::row::play_scenarios;
use crate::rows::{Plan, Row};
use crate::server::{Flavour, Role, Server};
use crate::stage::{BROKER_NAME, Stage, retrying};
use crate::table::Check;
use crate::{Run, acl, import_pair, ports, wire};

const FINISHED: &str = "The import is finished. The log ends at ";
const HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
const CONTROLLER_KEYS: [&str; 3] = ["enableControllerMode", "controllerAddr", "allAckInSyncStateSet"];

/// The mode of the RocketMQ cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A master and its slave, with accounts. The third replica of the new group is a new machine.
    Pair,
    /// Three replicas.
    DLedger,
    /// The same. The leader is killed, loses the last units of some queues, and leads again: it assigns those offsets twice.
    CrashedDLedger,
    /// A master and a slave, whose controller runs in the name server. The third replica of the new group is a new machine.
    Controller,
    /// One broker with users.
    RocksDb,
}

pub(crate) fn rows() -> Vec<Row> {
    let row = |name, origin, version, client| {
        Row::new(format!("import: {name} {version}"), client, Plan::Import { origin, version })
    };
    vec![
        row("a pair with accounts,", Origin::Pair, "4.9.7", "4.9.8"),
        row("DLedger", Origin::DLedger, "4.9.7", "4.9.8"),
        row("DLedger", Origin::DLedger, "5.3.3", "5.5.0"),
        row("DLedger after a crash,", Origin::CrashedDLedger, "5.3.3", "5.5.0"),
        row("controller mode", Origin::Controller, "5.3.3", "5.5.0"),
        row("RocksDB", Origin::RocksDb, "5.5.0", "5.5.0"),
    ]
}

/// What the steps of a row share.
#[derive(Debug, Clone)]
pub(crate) struct Move {
    origin: Origin,
    java: Flavour,
    /// RocketMQ's brokers, with their settings.
    brokers: Vec<(String, Settings)>,
    /// The ports of the replicas n0, n1 and n2.
    pub(crate) ports: [u16; 3],
}

impl Move {
    fn names(&self) -> Vec<String> {
        self.brokers.iter().map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn raft_keys(&self, name: &str) -> Vec<(&'static str, String)> {
        launcher::replica_keys(BROKER_NAME, name, &ports::peers(&self.ports)).to_vec()
    }
}

/// RocketMQ ignores the first key.
pub(crate) fn common_keys() -> [(&'static str, String); 2] {
    [("grpcServerPort", "0".to_owned()), ("mappedFileSizeCommitLog", (8 << 20).to_string())]
}

pub(crate) fn play(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    (origin, version): (Origin, &'static str),
) -> anyhow::Result<()> {
    let ports = [ports::take()?, ports::take()?, ports::take()?];
    let mut plan = Move { origin, java: Flavour::Java(version), brokers: Vec::new(), ports };
    let controller = format!("127.0.0.1:{}", stage.namesrv_port() + 2);
    if origin == Origin::Controller {
        let keys = [
            ("enableControllerInNamesrv", "true".to_owned()),
            ("controllerDLegerGroup", "controller".to_owned()),
            ("controllerDLegerPeers", format!("n0-{controller}")),
            ("controllerDLegerSelfId", "n0".to_owned()),
            ("controllerStorePath", stage.path().join("controller").display().to_string()),
            ("mappedFileSize", (1 << 20).to_string()),
        ];
        stage.start_namesrv_with(plan.java.clone(), &keys)?;
    } else {
        stage.start_namesrv(Flavour::Ours)?;
    }
    let count = match origin {
        Origin::DLedger | Origin::CrashedDLedger => 3,
        Origin::Pair | Origin::Controller => 2,
        Origin::RocksDb => 1,
    };
    let mut servers = Vec::new();
    for (n, port) in ports.into_iter().enumerate().take(count) {
        let name = format!("n{n}");
        let mut keys = match origin {
            Origin::Pair => import_pair::keys(stage, n)?,
            Origin::DLedger => plan.raft_keys(&name),
            Origin::CrashedDLedger => {
                [plan.raft_keys(&name), vec![("preferredLeaderId", "n0".to_owned())]].concat()
            }
            Origin::Controller => {
                CONTROLLER_KEYS.into_iter().zip(["true", &controller, "true"].map(str::to_owned)).collect()
            }
            Origin::RocksDb => [acl::users(), vec![("storeType", "defaultRocksDB".to_owned())]].concat(),
        };
        keys.extend(common_keys());
        let mut server =
            stage.broker(&name, plan.java.clone(), port, &stage.path().join(format!("store-{name}")), &keys);
        // Otherwise each port of a broker makes a key pair, which takes most of its start: minutes on a busy machine.
        server.jvm_options = &["-Dtls.server.mode=disabled"];
        plan.brokers.push((name, server.settings.clone()));
        servers.push(server);
    }
    stage.add_all(servers)?;
    stage.moving = Some(plan.clone());
    let yes = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
    let mut options = vec![
        ("replicas", yes(count > 1)),
        ("pair", yes(origin == Origin::Pair)),
        ("crashes", yes(origin == Origin::CrashedDLedger)),
        ("timers", yes(version.starts_with('5'))),
        ("poll-ms", "1000".to_owned()),
    ];
    options.extend(
        matches!(origin, Origin::Pair | Origin::RocksDb).then(|| ("user", acl::ADMINISTRATOR.to_owned())),
    );
    play_scenarios(run, row, stage, checks, "v", &["move-in"], &options)?;
    if origin == Origin::CrashedDLedger {
        return Ok(());
    }
    ensure!(checks.iter().all(|check| check.broken.is_empty()), "the way back stands on what just broke");
    go_back(stage, &plan)?;
    play_scenarios(run, row, stage, checks, "v", &["move-back"], &options)?;
    // The controller's keys end a start in any case.
    if origin != Origin::Controller {
        let leader = stage.obey("leader")?;
        let server = stage.server(&leader)?;
        let output = Command::new(run.binaries.join("mqbroker"))
            .arg("-p")
            .arg("-c")
            .arg(server.config_file())
            .output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(said.contains("since the import"), "a start on the outdated import is not refused: {said}");
    }
    Ok(())
}

/// Executes a step for the scenario.
pub(crate) fn obey(stage: &mut Stage<'_>, step: &str) -> anyhow::Result<String> {
    let plan = stage.moving.clone().context("this row imports nothing")?;
    let leader = stage.obey("leader")?;
    match step {
        "wait-in-sync" if plan.origin == Origin::Controller => {
            retrying("two brokers in the SyncStateSet", || {
                let in_sync = wire::sync_state_set(stage.namesrv_port() + 2, BROKER_NAME)?;
                ensure!(in_sync.contains("[1,2]"), "the controller says {in_sync}");
                Ok(())
            })?
        }
        "wait-in-sync" => {
            let reached = retrying("an entry of the leader", || committed_index(stage.server(&leader)?))?;
            for name in plan.names() {
                retrying("a follower to catch up", || {
                    ensure!(committed_index(stage.server(&name)?)? >= reached, "{name} lags");
                    Ok(())
                })?;
            }
        }
        "crash" => {
            let server = stage.server(&leader)?;
            server.kill()?;
            lose_last_units(&server.store)?;
        }
        "pre-copy" => drop(killed_until_done(stage.server(&leader)?, "Caught up")?),
        "move" if plan.origin == Origin::Pair => return import_pair::switch(stage, &plan),
        "lose-founder" if plan.origin == Origin::Pair => stage.server("n0")?.kill()?,
        "move" => return switch(stage, &plan, &leader),
        "lose-founder" => {
            // Only a voter becomes the leader, and both replicas become voters together.
            retrying("a replica that has copied the log", || stage.obey(&format!("hand-over {leader}")))?;
            stage.server(&leader)?.kill()?;
        }
        _ => bail!("an import has no step {step}"),
    }
    Ok(String::new())
}

/// Stops RocketMQ, finishes the import, and starts our brokers with the same files. Returns how long the parts took.
fn switch(stage: &mut Stage<'_>, plan: &Move, leader: &str) -> anyhow::Result<String> {
    let mut follow = Process::new("--follow", import(stage.server(leader)?), stage.path().join("follow.log"));
    follow.command.arg("--follow");
    let mut lines = BufReader::new(follow.start_piped()?.1).lines().map_while(Result::ok);
    ensure!(
        lines.any(|line| line.starts_with("Caught up")),
        "--follow ended before it had caught up; see follow.log"
    );
    let others: Vec<String> = plan.names().into_iter().filter(|name| name != leader).collect();
    if let Some(first) = others.first() {
        stage.server(first)?.stop()?;
        let (is_done, said) = outcome(&mut import(stage.server(first)?))?;
        // If no send has succeeded since the stop, the logs are still equal.
        let refusals: &[&str] = match plan.origin {
            Origin::Controller => &["is the master"],
            _ => &["has a newer log", "can accept messages without this one"],
        };
        ensure!(
            !is_done && refusals.iter().any(|refusal| said.contains(refusal)),
            "the import of a replica that lags is not refused: {said}"
        );
    }
    let began = Instant::now();
    stage.server(leader)?.stop()?;
    let stopped = began.elapsed();
    let is_done = follow.wait(Duration::MAX)?.is_some_and(|status| status.success());
    ensure!(is_done, "--follow failed after {:?}; see follow.log", lines.last());
    let (said, kills) = killed_until_done(stage.server(leader)?, FINISHED)?;
    ensure!(!said.contains("Warning"), "{said}");
    let shifted: Vec<&str> = said
        .lines()
        .filter_map(|line| line.split_once(" twice."))
        .filter_map(|(start, _)| start.rsplit(' ').next())
        .collect();
    ensure!(
        !shifted.is_empty() || plan.origin != Origin::CrashedDLedger,
        "RocketMQ assigned no offset twice: {said}"
    );
    let position = finished_at(&said)?;
    for name in &others {
        stage.server(name)?.kill()?;
        let (is_done, said) = outcome(import(stage.server(name)?).args(["--join", position]))?;
        ensure!(is_done, "{name} cannot join: {said}");
    }
    let imported = began.elapsed();
    let mut servers: Vec<Server> = plan.names().iter().filter_map(|name| stage.take(name)).collect();
    if plan.origin == Origin::Controller {
        servers.push(stage.broker(
            "n2",
            Flavour::Ours,
            plan.ports[2],
            &stage.path().join("store-n2"),
            &common_keys(),
        ));
    }
    for server in &mut servers {
        server.flavour = Flavour::Ours;
        if plan.origin == Origin::Controller {
            CONTROLLER_KEYS.into_iter().for_each(|key| server.settings.remove(key));
            server.settings.set_all(&plan.raft_keys(&server.name));
        }
    }
    stage.add_all(servers)?;
    Ok(format!(
        "RocketMQ stopped in {stopped:.1?}, imported up to {position} with {kills} kills in {:.1?}, started in {:.1?}, \
         offsets assigned twice in {shifted:?}",
        imported - stopped,
        began.elapsed() - imported
    ))
}

/// Where the log ends, from the output of the last step.
pub(crate) fn finished_at(said: &str) -> anyhow::Result<&str> {
    let position = said.split_once(FINISHED).and_then(|(_, rest)| rest.split_once('.'));
    Ok(position.with_context(|| format!("the import is not finished: {said}"))?.0)
}

/// Kills our brokers, and starts RocketMQ with its old files.
fn go_back(stage: &mut Stage<'_>, plan: &Move) -> anyhow::Result<()> {
    let ours: Vec<String> = stage
        .servers()
        .filter(|server| server.role == Role::Broker)
        .map(|server| server.name.clone())
        .collect();
    let mut servers: Vec<Server> = ours.iter().filter_map(|name| stage.take(name)).collect();
    servers.iter_mut().try_for_each(Server::kill)?;
    servers.truncate(plan.brokers.len());
    for (server, (_, settings)) in servers.iter_mut().zip(&plan.brokers) {
        (server.flavour, server.settings) = (plan.java.clone(), settings.clone());
    }
    stage.add_all(servers)
}

/// Clears the last two units of the queues of half messages and of popped ones. A kill alone has that effect only now and then.
fn lose_last_units(store: &Path) -> anyhow::Result<()> {
    const UNIT_BYTES: usize = 20;
    // With this file RocketMQ would rebuild the queues from the whole of so short a log.
    std::fs::remove_file(store.join("abort"))?;
    for topic in std::fs::read_dir(store.join("consumequeue"))? {
        let topic = topic?;
        let name = topic.file_name().to_string_lossy().into_owned();
        if name != HALF_TOPIC && (!name.ends_with("popped") || name.starts_with('%')) {
            continue;
        }
        for queue in std::fs::read_dir(topic.path())? {
            let path = queue?.path().join("0".repeat(20));
            let mut units = std::fs::read(&path)?;
            let count =
                units.chunks(UNIT_BYTES).take_while(|unit| unit.iter().any(|byte| *byte != 0)).count();
            units[count.saturating_sub(2).max(count.min(1)) * UNIT_BYTES..count * UNIT_BYTES].fill(0);
            std::fs::write(&path, units)?;
        }
    }
    Ok(())
}

/// From DLedger's checkpoint.
fn committed_index(server: &Server) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(server.store.join(format!("dledger-{}/checkpoint", server.name)))?;
    Ok(text.lines().find_map(|line| line.strip_prefix("committedIndex=")).context("no index")?.parse()?)
}

fn import(server: &Server) -> Command {
    let mut command = Command::new(server.binaries().join("mqbroker"));
    command.arg("import").arg("-c").arg(server.config_file());
    command
}

/// Whether the command succeeded, and what it printed.
pub(crate) fn outcome(command: &mut Command) -> anyhow::Result<(bool, String)> {
    let output = command.output()?;
    Ok((
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    ))
}

/// Runs the import again and again, and kills each run a little later than the one before, until one ends by itself and has
/// printed `wanted`. Returns its output, and the number of kills.
fn killed_until_done(server: &Server, wanted: &str) -> anyhow::Result<(String, u32)> {
    let (mut after, mut kills) = (Duration::from_millis(5), 0);
    loop {
        let mut child = import(server).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        std::thread::sleep(after);
        child.kill()?;
        let output = child.wait_with_output()?;
        if output.status.code().is_some() {
            let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            ensure!(output.status.success() && said.contains(wanted), "after {kills} kills: {said}");
            return Ok((said, kills));
        }
        (after, kills) = (after.mul_f64(1.2), kills + 1);
    }
}
