//! Rows that migrate a RocketMQ cluster with `mqbroker import`, following docs/deploy/move-in.md.
//!
//! The scenario `move-in` keeps its clients running, and requests each step with `import <step>`.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use launcher::{Process, ServerSettings};

use crate::matrix::{MatrixRow, RowPlan};
use crate::report::CheckResult;
use crate::row_runner::run_scenarios;
use crate::server::{Flavour, Server, ServerRole};
use crate::test_env::{BROKER_NAME, TestEnv, retrying};
use crate::{RunContext, acl, import_pair, ports, wire};

const FINISHED: &str = "The import is finished. The log ends at ";
const HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
const CONTROLLER_KEYS: [&str; 3] = ["enableControllerMode", "controllerAddr", "allAckInSyncStateSet"];

/// The mode of the RocketMQ cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SourceMode {
    /// A master and its slave, with accounts. The third replica of the new group is a new machine.
    Pair,
    /// Three replicas.
    DLedger,
    /// Three replicas. The leader is killed, loses the last units of some queues, and leads again, so it assigns those
    /// offsets twice.
    CrashedDLedger,
    /// A master and a slave, whose controller runs in the name server. The third replica of the new group is a new machine.
    Controller,
    /// One broker with users.
    RocksDb,
}

pub(crate) fn rows() -> Vec<MatrixRow> {
    let row = |name, origin, version, client| {
        MatrixRow::new(format!("import: {name} {version}"), client, RowPlan::Import { origin, version })
    };
    vec![
        row("a pair with accounts,", SourceMode::Pair, "4.9.7", "4.9.8"),
        row("DLedger", SourceMode::DLedger, "4.9.7", "4.9.8"),
        row("DLedger", SourceMode::DLedger, "5.3.3", "5.5.1"),
        row("DLedger after a crash,", SourceMode::CrashedDLedger, "5.3.3", "5.5.1"),
        row("controller mode", SourceMode::Controller, "5.3.3", "5.5.1"),
        row("RocksDB", SourceMode::RocksDb, "5.5.1", "5.5.1"),
    ]
}

/// What the steps of a row share.
#[derive(Debug, Clone)]
pub(crate) struct Migration {
    origin: SourceMode,
    java: Flavour,
    /// RocketMQ's brokers, with their settings.
    brokers: Vec<(String, ServerSettings)>,
    /// The ports of the replicas n0, n1 and n2.
    pub(crate) ports: [u16; 3],
}

impl Migration {
    fn names(&self) -> Vec<String> {
        self.brokers.iter().map(|(name, _)| name.clone()).collect()
    }

    pub(crate) fn raft_keys(&self, name: &str) -> Vec<(&'static str, String)> {
        launcher::replica_keys(BROKER_NAME, name, &ports::peers(&self.ports)).to_vec()
    }
}

/// Settings for both implementations. RocketMQ ignores `grpcServerPort`.
pub(crate) fn common_keys() -> [(&'static str, String); 2] {
    [("grpcServerPort", "0".to_owned()), ("mappedFileSizeCommitLog", (8 << 20).to_string())]
}

pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    origin: SourceMode,
    version: &'static str,
) -> anyhow::Result<()> {
    let ports = [ports::allocate()?, ports::allocate()?, ports::allocate()?];
    let mut migration = Migration { origin, java: Flavour::Java(version), brokers: Vec::new(), ports };
    let controller = format!("127.0.0.1:{}", env.namesrv_port() + 2);
    if origin == SourceMode::Controller {
        let keys = [
            ("enableControllerInNamesrv", "true".to_owned()),
            ("controllerDLegerGroup", "controller".to_owned()),
            ("controllerDLegerPeers", format!("n0-{controller}")),
            ("controllerDLegerSelfId", "n0".to_owned()),
            ("controllerStorePath", env.path().join("controller").display().to_string()),
            ("mappedFileSize", (1 << 20).to_string()),
        ];
        env.start_namesrv_with(migration.java.clone(), &keys)?;
    } else {
        env.start_namesrv(Flavour::Trireme)?;
    }
    let count = match origin {
        SourceMode::DLedger | SourceMode::CrashedDLedger => 3,
        SourceMode::Pair | SourceMode::Controller => 2,
        SourceMode::RocksDb => 1,
    };
    let mut servers = Vec::new();
    for (n, port) in ports.into_iter().enumerate().take(count) {
        let name = format!("n{n}");
        let mut keys = match origin {
            SourceMode::Pair => import_pair::keys(env, n)?,
            SourceMode::DLedger => migration.raft_keys(&name),
            SourceMode::CrashedDLedger => {
                [migration.raft_keys(&name), vec![("preferredLeaderId", "n0".to_owned())]].concat()
            }
            SourceMode::Controller => {
                CONTROLLER_KEYS.into_iter().zip(["true", &controller, "true"].map(str::to_owned)).collect()
            }
            SourceMode::RocksDb => {
                [acl::user_settings(), vec![("storeType", "defaultRocksDB".to_owned())]].concat()
            }
        };
        keys.extend(common_keys());
        let mut server =
            env.broker(&name, migration.java.clone(), port, &env.path().join(format!("store-{name}")), &keys);
        // Otherwise each broker port generates a key pair at startup, which takes minutes on a busy machine.
        server.jvm_options = &["-Dtls.server.mode=disabled"];
        migration.brokers.push((name, server.settings.clone()));
        servers.push(server);
    }
    env.add_all(servers)?;
    env.migration = Some(migration.clone());
    let yes = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
    let mut options = vec![
        ("replicas", yes(count > 1)),
        ("pair", yes(origin == SourceMode::Pair)),
        ("crashes", yes(origin == SourceMode::CrashedDLedger)),
        ("timers", yes(version.starts_with('5'))),
        ("poll-ms", "1000".to_owned()),
    ];
    options.extend(
        matches!(origin, SourceMode::Pair | SourceMode::RocksDb)
            .then(|| ("user", acl::ADMINISTRATOR.to_owned())),
    );
    run_scenarios(run, row, env, checks, "v", &["move-in"], &options)?;
    if origin == SourceMode::CrashedDLedger {
        return Ok(());
    }
    ensure!(
        checks.iter().all(|check| check.violations.is_empty()),
        "the rollback depends on the step that just failed"
    );
    roll_back(env, &migration)?;
    run_scenarios(run, row, env, checks, "v", &["move-back"], &options)?;
    // Our broker refuses to start with the controller's keys anyway.
    if origin != SourceMode::Controller {
        let leader = env.execute("leader")?;
        let server = env.server(&leader)?;
        let output = Command::new(run.binaries.join("mqbroker"))
            .arg("-p")
            .arg("-c")
            .arg(server.config_file())
            .output()?;
        let printed = String::from_utf8_lossy(&output.stderr);
        ensure!(
            printed.contains("since the import"),
            "a start on the outdated import is not refused: {printed}"
        );
    }
    Ok(())
}

/// Executes a step for the scenario.
pub(crate) fn execute_step(env: &mut TestEnv<'_>, step: &str) -> anyhow::Result<String> {
    let migration = env.migration.clone().context("this row imports nothing")?;
    let leader = env.execute("leader")?;
    match step {
        "wait-in-sync" if migration.origin == SourceMode::Controller => {
            retrying("two brokers in the SyncStateSet", || {
                let in_sync = wire::sync_state_set(env.namesrv_port() + 2, BROKER_NAME)?;
                ensure!(in_sync.contains("[1,2]"), "the controller reports {in_sync}");
                Ok(())
            })?
        }
        "wait-in-sync" => {
            let reached = retrying("an entry of the leader", || committed_index(env.server(&leader)?))?;
            for name in migration.names() {
                retrying("a follower to catch up", || {
                    ensure!(committed_index(env.server(&name)?)? >= reached, "{name} lags");
                    Ok(())
                })?;
            }
        }
        "crash" => {
            let server = env.server(&leader)?;
            server.kill()?;
            lose_last_units(&server.store)?;
        }
        "pre-copy" => drop(import_with_kills(env.server(&leader)?, "Caught up")?),
        "move" if migration.origin == SourceMode::Pair => return import_pair::cut_over(env, &migration),
        "lose-founder" if migration.origin == SourceMode::Pair => env.server("n0")?.kill()?,
        "move" => return cut_over(env, &migration, &leader),
        "lose-founder" => {
            // Only a voter becomes the leader, and both replicas become voters together.
            retrying("a replica that has copied the log", || env.execute(&format!("hand-over {leader}")))?;
            env.server(&leader)?.kill()?;
        }
        _ => bail!("an import has no step {step}"),
    }
    Ok(String::new())
}

/// Stops RocketMQ, finishes the import, and starts our brokers with the same files. Returns how long the parts took.
fn cut_over(env: &mut TestEnv<'_>, migration: &Migration, leader: &str) -> anyhow::Result<String> {
    let mut follow = Process::new("--follow", import(env.server(leader)?), env.path().join("follow.log"));
    follow.command.arg("--follow");
    let mut lines = BufReader::new(follow.start_piped()?.1).lines().map_while(Result::ok);
    ensure!(
        lines.any(|line| line.starts_with("Caught up")),
        "--follow ended before it had caught up; see follow.log"
    );
    let others: Vec<String> = migration.names().into_iter().filter(|name| name != leader).collect();
    if let Some(first) = others.first() {
        env.server(first)?.stop()?;
        let (is_done, printed) = run_and_capture(&mut import(env.server(first)?))?;
        // If no send has succeeded since the stop, the logs are still equal.
        let refusals: &[&str] = match migration.origin {
            SourceMode::Controller => &["is the master"],
            _ => &["has a newer log", "can accept messages without this one"],
        };
        ensure!(
            !is_done && refusals.iter().any(|refusal| printed.contains(refusal)),
            "the import of a replica that lags is not refused: {printed}"
        );
    }
    let started = Instant::now();
    env.server(leader)?.stop()?;
    let stopped = started.elapsed();
    let is_done = follow.wait(Duration::MAX)?.is_some_and(|status| status.success());
    ensure!(is_done, "--follow failed after {:?}; see follow.log", lines.last());
    let (printed, kills) = import_with_kills(env.server(leader)?, FINISHED)?;
    ensure!(!printed.contains("Warning"), "{printed}");
    let shifted: Vec<&str> = printed
        .lines()
        .filter_map(|line| line.split_once(" twice."))
        .filter_map(|(start, _)| start.rsplit(' ').next())
        .collect();
    ensure!(
        !shifted.is_empty() || migration.origin != SourceMode::CrashedDLedger,
        "RocketMQ assigned no offset twice: {printed}"
    );
    let position = finished_at(&printed)?;
    for name in &others {
        env.server(name)?.kill()?;
        let (is_done, printed) = run_and_capture(import(env.server(name)?).args(["--join", position]))?;
        ensure!(is_done, "{name} cannot join: {printed}");
    }
    let imported = started.elapsed();
    let mut servers: Vec<Server> = migration.names().iter().filter_map(|name| env.detach(name)).collect();
    if migration.origin == SourceMode::Controller {
        servers.push(env.broker(
            "n2",
            Flavour::Trireme,
            migration.ports[2],
            &env.path().join("store-n2"),
            &common_keys(),
        ));
    }
    for server in &mut servers {
        server.flavour = Flavour::Trireme;
        if migration.origin == SourceMode::Controller {
            CONTROLLER_KEYS.into_iter().for_each(|key| server.settings.remove(key));
            server.settings.set_all(&migration.raft_keys(&server.name));
        }
    }
    env.add_all(servers)?;
    Ok(format!(
        "RocketMQ stopped in {stopped:.1?}, imported up to {position} with {kills} kills in {:.1?}, started in {:.1?}, \
         offsets assigned twice in {shifted:?}",
        imported - stopped,
        started.elapsed() - imported
    ))
}

/// Where the log ends, from the output of the last step.
pub(crate) fn finished_at(printed: &str) -> anyhow::Result<&str> {
    let position = printed.split_once(FINISHED).and_then(|(_, rest)| rest.split_once('.'));
    Ok(position.with_context(|| format!("the import is not finished: {printed}"))?.0)
}

/// Kills our brokers, and starts RocketMQ with its old files.
fn roll_back(env: &mut TestEnv<'_>, migration: &Migration) -> anyhow::Result<()> {
    let trireme: Vec<String> = env
        .servers()
        .filter(|server| server.role == ServerRole::Broker)
        .map(|server| server.name.clone())
        .collect();
    let mut servers: Vec<Server> = trireme.iter().filter_map(|name| env.detach(name)).collect();
    servers.iter_mut().try_for_each(Server::kill)?;
    servers.truncate(migration.brokers.len());
    for (server, (_, settings)) in servers.iter_mut().zip(&migration.brokers) {
        (server.flavour, server.settings) = (migration.java.clone(), settings.clone());
    }
    env.add_all(servers)
}

/// Zeroes the last two units in the queues of half messages and of popped messages. A kill alone does that only
/// occasionally.
fn lose_last_units(store: &Path) -> anyhow::Result<()> {
    const UNIT_BYTES: usize = 20;
    // With this file, RocketMQ would rebuild the queues from all of such a short log.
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

/// Reads the commit index from DLedger's checkpoint.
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
pub(crate) fn run_and_capture(command: &mut Command) -> anyhow::Result<(bool, String)> {
    let output = command.output()?;
    Ok((
        output.status.success(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    ))
}

/// Runs the import repeatedly, killing each run a little later, until one finishes and prints `expected`. Returns its
/// output and the number of kills.
fn import_with_kills(server: &Server, expected: &str) -> anyhow::Result<(String, u32)> {
    let (mut delay, mut kills) = (Duration::from_millis(5), 0);
    loop {
        let mut child = import(server).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        std::thread::sleep(delay);
        child.kill()?;
        let output = child.wait_with_output()?;
        if output.status.code().is_some() {
            let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            ensure!(output.status.success() && printed.contains(expected), "after {kills} kills: {printed}");
            return Ok((printed, kills));
        }
        (delay, kills) = (delay.mul_f64(1.2), kills + 1);
    }
}
