//! Runs one row: starts its servers, drives the client, compares, and cleans up.

use std::time::Instant;

use crate::driver::{self, DriverTask};
use crate::fields::FieldTable;
use crate::matrix::{MatrixRow, NEUTRAL_NAMESRV, OUTPUT_REFERENCE, RowPlan, SampleSource, StopMode};
use crate::report::{self, CheckResult, RowResult};
use crate::server::{Flavour, Server};
use crate::test_env::{BROKER_NAME, TestEnv, metrics_port};
use crate::{
    RunContext, acl, check_migration, cluster, grpc, import, ports, proxy, rust_client, signed, sql92,
    streams, suite, tools, twin,
};

/// Messages and bytes of the load that a slave follows: more than two commit-log segments in all.
const REPLICA_LOAD: (u32, u32) = (900, 24_000);

/// Runs the row to completion. Errors become part of the result.
pub(crate) fn run_row(run: &RunContext, row: &MatrixRow) -> RowResult {
    let started = Instant::now();
    let mut checks = Vec::new();
    let error = match TestEnv::new(run) {
        Ok(mut env) => {
            let result = run_plan(run, row, &mut env, &mut checks);
            let violations = result.is_err() || checks.iter().any(|check| !check.violations.is_empty());
            let should_report = violations && run.lie.is_none();
            if should_report {
                report::print_line(&format!("{}\n{}", row.name, env.log_tails()));
            }
            if let Some(directory) = env.tear_down(should_report || run.keep) {
                report::print_line(&format!(
                    "the files of \"{}\" are kept in {}",
                    row.name,
                    directory.display()
                ));
            }
            result.err().map(|error| format!("{error:#}"))
        }
        Err(error) => Some(format!("{error:#}")),
    };
    RowResult { row: row.name.clone(), checks, error, elapsed: started.elapsed() }
}

fn run_plan(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
) -> anyhow::Result<()> {
    if row.has_tls {
        // The runner itself has no TLS, and queries the brokers of a pair for the ends of their logs.
        let is_queried = matches!(row.plan, RowPlan::Replica { .. });
        env.enable_tls(if is_queried { "permissive" } else { "enforcing" })?;
    }
    match &row.plan {
        RowPlan::Serve { namesrv, broker, concurrent, sequential } => {
            env.start_namesrv(row.effective_flavour(namesrv, run.reference))?;
            let store = env.path().join("store");
            let flavour = row.effective_flavour(broker, run.reference);
            // The driver checks less on a broker that is not ours.
            let rocketmq = [("theirs", "yes".to_owned())];
            let options = if flavour == Flavour::Trireme { &[][..] } else { &rocketmq };
            env.add(env.broker("broker", flavour, ports::allocate()?, &store, &[]))?;
            let groups = scenario_groups(run, concurrent, sequential);
            let execution = DriverTask::for_row(row, "i", &groups, options);
            checks.extend(driver::run_driver(run, &row.name, env, &execution)?);
            Ok(())
        }
        RowPlan::HandOver { brokers, end } => run_store_hand_over(run, row, env, checks, brokers, *end),
        RowPlan::Replica { master, slave } => run_replica(run, row, env, checks, master, slave),
        RowPlan::Migrate { from } => run_migrate(run, row, env, checks, from),
        RowPlan::Import { origin, version } => import::run_row(run, row, env, checks, *origin, version),
        RowPlan::Masters { samples, mode } => run_masters(run, row, env, checks, *samples, mode),
        RowPlan::Pair { scenarios } => run_pair(run, row, env, checks, scenarios),
        RowPlan::Group { flavour, scenarios } => run_group(run, row, env, checks, flavour, scenarios),
        RowPlan::Kills { has_second_name } => run_kills(run, row, env, checks, *has_second_name),
        RowPlan::Tools { mode } => tools::run_row(run, row, env, checks, *mode),
        RowPlan::Fields => run_fields(run, row, env, checks),
        RowPlan::Acl { version, requests } => {
            checks.push(acl::run_row(run, row, env, version, *requests)?);
            Ok(())
        }
        RowPlan::Signed { mode } => signed::run_row(run, row, env, checks, *mode),
        RowPlan::Filter { cases } => {
            checks.push(sql92::run_row(run, &row.name, env, *cases)?);
            Ok(())
        }
        RowPlan::Suite { mode, part } => suite::run_row(run, row, env, checks, *mode, *part),
        RowPlan::Proxy { mode } => proxy::run_row(run, row, env, checks, *mode),
        RowPlan::Grpc { mode, has_tls } => grpc::run_row(run, row, env, checks, *mode, *has_tls),
        RowPlan::Cluster(setup) => cluster::run_row(run, row, env, checks, setup),
        RowPlan::Streams(setup) => streams::run_row(run, row, env, checks, setup),
        RowPlan::RustClient { broker, mode } => rust_client::run_row(run, row, env, checks, broker, *mode),
        RowPlan::Twin => twin::run_row(run, row, env, checks),
        RowPlan::CheckMigration => check_migration::run_row(run, row, env, checks),
    }
}

fn scenario_groups(run: &RunContext, concurrent: &[&str], sequential: &[&str]) -> Vec<String> {
    if let Some(expected) = &run.scenarios {
        return vec![expected.clone()];
    }
    let mut groups = vec![concurrent.join(",")];
    groups.extend(sequential.iter().map(|name| (*name).to_owned()));
    groups
}

/// Each broker writes a generation of messages to the shared store, and the next broker must serve it.
fn run_store_hand_over(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    brokers: &[Flavour; 3],
    end: StopMode,
) -> anyhow::Result<()> {
    env.start_namesrv(NEUTRAL_NAMESRV)?;
    let store = env.path().join("store");
    // Message ids hold the broker's port, so that all brokers of this store must have the same.
    let port = ports::allocate()?;
    let mut previous: Option<(usize, &Flavour)> = None;
    // The manual requires this setting if RocketMQ 4 may open the store: it reads only one resolved transaction per
    // record.
    let has_version_4 = brokers.contains(&Flavour::Java("4.9.7"));
    let keys = Vec::from_iter(has_version_4.then(|| ("transactionOpMsgMaxSize", "20".to_owned())));
    for (nth, flavour) in brokers.iter().enumerate() {
        let server = env.broker("broker", row.effective_flavour(flavour, run.reference), port, &store, &keys);
        env.add(server)?;
        if let Some((generation, writer)) = previous {
            let mut options = generation_options(env, generation, end, index_carries_over(writer, flavour));
            options.push(("early", yes_no(end == StopMode::Kill && loses_delays(flavour))));
            if row.effective_flavour(flavour, run.reference) != Flavour::Trireme {
                options.push(("theirs", yes_no(true)));
            }
            drive(
                run,
                row,
                env,
                checks,
                &generation_prefix(generation),
                &["store-check", "transactions-check"],
                &options,
                nth,
            )?;
        }
        if nth + 1 < brokers.len() {
            let mut options = generation_options(env, nth, end, true);
            options.push((
                "version-4",
                yes_no(row.effective_flavour(flavour, run.reference) == Flavour::Java("4.9.7")),
            ));
            let writing = ["store-write", "transactions-write"];
            drive(run, row, env, checks, &generation_prefix(nth), &writing, &options, nth)?;
        }
        env.execute(&format!("{} broker", end.word()))?;
        env.remove("broker");
        previous = Some((nth, flavour));
    }
    Ok(())
}

/// Whether `reader` can query by key what `writer` indexed. Our index has its own format, and RocketMQ does not reindex
/// messages before its checkpoint. Ours builds its index from any log.
fn index_carries_over(writer: &Flavour, reader: &Flavour) -> bool {
    *reader == Flavour::Trireme || *writer != Flavour::Trireme
}

/// Whether `reader` delivers delayed messages early after a crash. RocketMQ 4.9 rebuilds lost consume queue units with
/// the tag hash in place of the delivery time. A kill loses our last second of units, which are in memory; RocketMQ's
/// are in mapped pages and survive.
fn loses_delays(reader: &Flavour) -> bool {
    *reader == Flavour::Java("4.9.7")
}

fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

fn generation_prefix(generation: usize) -> String {
    format!("chapter{generation}")
}

fn generation_options<'a>(
    env: &TestEnv<'_>,
    generation: usize,
    end: StopMode,
    keys: bool,
) -> Vec<(&'a str, String)> {
    vec![
        ("manifest", env.path().join(format!("chapter{generation}.txt")).display().to_string()),
        ("stop", end.word().to_owned()),
        ("keys", yes_no(keys)),
    ]
}

/// Runs scenarios on the row's `nth` broker. A failed check ends the row.
#[expect(
    clippy::too_many_arguments,
    reason = "the arguments describe one run: the client, the scenarios and the options"
)]
pub(crate) fn drive(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    prefix: &str,
    scenarios: &[&str],
    options: &[(&str, String)],
    nth: usize,
) -> anyhow::Result<()> {
    let mut done = Vec::new();
    run_scenarios(run, row, env, &mut done, prefix, scenarios, options)?;
    for check in &mut done {
        check.name = format!("{} by broker {}", check.name, nth + 1);
    }
    let violations = done.iter().any(|check| !check.violations.is_empty());
    checks.extend(done);
    anyhow::ensure!(
        !violations || run.lie.is_some(),
        "the rest of this row depends on the step that just failed"
    );
    Ok(())
}

/// A slave follows from the start, is stopped for a while, and catches up. Then both logs must have the same bytes, and the slave serves.
fn run_replica(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    master: &Flavour,
    slave: &Flavour,
) -> anyhow::Result<()> {
    env.start_namesrv(NEUTRAL_NAMESRV)?;
    let (master_store, slave_store) = (env.path().join("store"), env.path().join("slave-store"));
    let read = ("slaveReadEnable", "true".to_owned());
    let broker = env.broker(
        "broker",
        row.effective_flavour(master, run.reference),
        ports::allocate()?,
        &master_store,
        std::slice::from_ref(&read),
    );
    env.add(broker)?;
    let extra = [read, ("brokerRole", "SLAVE".to_owned()), ("brokerId", "1".to_owned())];
    let broker = env.broker(
        "slave",
        row.effective_flavour(slave, run.reference),
        ports::allocate()?,
        &slave_store,
        &extra,
    );
    env.add(broker)?;
    let (count, size) = REPLICA_LOAD;
    let options = [("count", count.to_string()), ("size", size.to_string())];
    let load = ["load"];
    drive(run, row, env, checks, "while-there", &load, &options, 0)?;
    checks.push(check_same_logs(row, env, "broker", "slave", "logs, followed from the start"));
    env.execute("stop slave")?;
    drive(run, row, env, checks, "while-away", &load, &options, 1)?;
    env.execute("start slave")?;
    checks.push(check_same_logs(row, env, "broker", "slave", "logs, after the slave was away"));
    drive(run, row, env, checks, "serves", &["slave-serves"], &[], 2)?;
    checks.push(check_same_logs(row, env, "broker", "slave", "logs, after the master was away"));
    Ok(())
}

fn check_same_logs(
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    master: &str,
    slave: &str,
    name: &str,
) -> CheckResult {
    let started = Instant::now();
    let (violations, details) = match env.await_same_logs(master, slave) {
        Ok(bytes) => (Vec::new(), format!("{bytes} bytes")),
        Err(error) => (vec![format!("{error:#}")], String::new()),
    };
    let millis = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
    let check = CheckResult { name: name.to_owned(), violations, details, millis };
    report::print_check(&row.name, &check);
    check
}

/// The recipe of docs/deploy/move-in.md: a slave of ours joins a master under load, catches up, takes its place under its
/// name and port, and at last its store becomes the first replica of a group.
fn run_migrate(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    from: &Flavour,
) -> anyhow::Result<()> {
    env.start_namesrv(NEUTRAL_NAMESRV)?;
    let (old_store, store) = (env.path().join("old-store"), env.path().join("store"));
    // Message ids hold the broker's port, so that the broker that takes over must have the same.
    let port = ports::allocate()?;
    env.add(env.broker("broker", row.effective_flavour(from, run.reference), port, &old_store, &[]))?;
    let written = generation_options(env, 0, StopMode::Stop, true);
    drive(run, row, env, checks, &generation_prefix(0), &["store-write"], &written, 0)?;
    let trireme = row.effective_flavour(&Flavour::Trireme, run.reference);
    let role = [("brokerRole", "SLAVE".to_owned()), ("brokerId", "1".to_owned())];
    let mut slave = env.broker("slave", trireme.clone(), ports::allocate()?, &store, &role);
    let (count, size) = REPLICA_LOAD;
    let load = [("count", count.to_string()), ("size", size.to_string())];
    let joined = std::thread::scope(|scope| {
        let joining = scope.spawn(move || slave.start().map(|()| slave));
        drive(run, row, env, checks, "joining", &["load"], &load, 0)?;
        joining.join().unwrap_or_else(|_| anyhow::bail!("the slave's starter panicked"))
    })?;
    env.register(joined);
    checks.push(check_same_logs(row, env, "broker", "slave", "logs, joined under load"));
    let prefix = generation_prefix(0);
    let committed = committed_sum(&env.path().join("chapter0.txt"))?;
    env.execute(&format!("wait-offsets-on-disk slave {prefix}-store-t@{prefix}-store-g {committed}"))?;
    for name in ["broker", "slave"] {
        env.execute(&format!("stop {name}"))?;
        env.remove(name);
    }
    env.add(env.broker("broker", trireme.clone(), port, &store, &[]))?;
    drive(run, row, env, checks, &prefix, &["store-check"], &written, 1)?;
    let written = generation_options(env, 1, StopMode::Stop, true);
    drive(run, row, env, checks, &generation_prefix(1), &["store-write"], &written, 1)?;
    env.execute("stop broker")?;
    env.remove("broker");
    let servers = replicas(env, &trireme, Some(ExistingBroker { port, store: &store }))?;
    env.add_all(servers)?;
    drive(run, row, env, checks, &generation_prefix(1), &["store-check"], &written, 2)
}

/// The sum of the committed offsets in a generation's manifest.
fn committed_sum(manifest: &std::path::Path) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(manifest)?;
    let offsets = text.lines().filter_map(|line| line.strip_prefix("o\t")?.split('\t').nth(1));
    Ok(offsets.map(str::parse::<u64>).sum::<Result<u64, _>>()?)
}

/// Brokers from the sample files of a mode; each master comes before its slave.
fn run_masters(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    samples: SampleSource,
    mode: &str,
) -> anyhow::Result<()> {
    let trireme = row.effective_flavour(&Flavour::Trireme, run.reference);
    env.start_namesrv(trireme.clone())?;
    let directory = run.root.join(samples.directory()).join(mode);
    let mut pairs = Vec::new();
    for master in ["broker-a", "broker-b"] {
        let slave = format!("{master}-s");
        for name in [master, &slave] {
            let sample = directory.join(format!("{name}.properties"));
            if sample.exists() {
                env.add(env.broker_from_sample(name, trireme.clone(), &sample, ports::allocate()?)?)?;
            }
        }
        if env.server(&slave).is_ok() {
            pairs.push((master, slave));
        }
    }
    let options = [("slaves", yes_no(!pairs.is_empty())), ("sync", yes_no(mode.ends_with("-sync")))];
    run_scenarios(run, row, env, checks, "m", &["master-away"], &options)?;
    // `--lie` falsifies messages, not files, so these checks could not fail.
    let comparable = if run.lie.is_none() { pairs } else { Vec::new() };
    for (master, slave) in comparable {
        checks.push(check_same_logs(row, env, master, &slave, &format!("logs of {master} and its slave")));
    }
    Ok(())
}

/// The same messages to our broker and to RocketMQ's, each with a name server of its own, so that both see the same names.
fn run_fields(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
) -> anyhow::Result<()> {
    let mut other = TestEnv::new(run)?;
    let under_test = if run.reference { OUTPUT_REFERENCE } else { Flavour::Trireme };
    let trireme = collect_fields(run, row, env, checks, under_test)?;
    let rocketmq = collect_fields(run, row, &mut other, checks, OUTPUT_REFERENCE)?;
    let compared = trireme.compare(&rocketmq);
    let details = format!("{} fields compared\n{}", compared.fields, compared.explained);
    let name = "every field".to_owned();
    let check = CheckResult {
        name,
        violations: compared.unexplained,
        details: details.trim_end().to_owned(),
        millis: 0,
    };
    report::print_check(&row.name, &check);
    checks.push(check);
    Ok(())
}

fn collect_fields(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    flavour: Flavour,
) -> anyhow::Result<FieldTable> {
    env.start_namesrv(OUTPUT_REFERENCE)?;
    let store = env.path().join("store");
    env.add(env.broker("broker", flavour, ports::allocate()?, &store, &[]))?;
    let file = env.path().join("fields.txt");
    let options = [("fields", file.display().to_string())];
    drive(run, row, env, checks, "f", &["fields"], &options, 0)?;
    FieldTable::parse(&std::fs::read_to_string(&file)?)
}

/// Runs these scenarios with the row's client against the servers of `env`.
pub(crate) fn run_scenarios(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    prefix: &str,
    scenarios: &[&str],
    options: &[(&str, String)],
) -> anyhow::Result<()> {
    let groups: Vec<String> = scenarios.iter().map(|name| (*name).to_owned()).collect();
    let execution = DriverTask::for_row(row, prefix, &groups, options);
    checks.extend(driver::run_driver(run, &row.name, env, &execution)?);
    Ok(())
}

/// One Raft group whose leaders die.
fn run_kills(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    has_second_name: bool,
) -> anyhow::Result<()> {
    let trireme = row.effective_flavour(&Flavour::Trireme, run.reference);
    let second_name = [("raftGroupSecondNameEnable", has_second_name.to_string())];
    env.start_namesrv_with(trireme.clone(), &second_name)?;
    let servers = replicas(env, &trireme, None)?;
    env.add_all(servers)?;
    let options = [("second-name", yes_no(has_second_name))];
    run_scenarios(run, row, env, checks, "k", &["sends-during-kills"], &options)
}

/// A master that acknowledges a message only when its slave has it too.
fn run_pair(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    scenarios: &[&str],
) -> anyhow::Result<()> {
    let trireme = row.effective_flavour(&Flavour::Trireme, run.reference);
    env.start_namesrv(trireme.clone())?;
    let (store, slave_store) = (env.path().join("store"), env.path().join("slave-store"));
    let role = |role: &str, id: u8| [("brokerRole", role.to_owned()), ("brokerId", id.to_string())];
    env.add(env.broker("broker", trireme.clone(), ports::allocate()?, &store, &role("SYNC_MASTER", 0)))?;
    env.add(env.broker("slave", trireme, ports::allocate()?, &slave_store, &role("SLAVE", 1)))?;
    run_scenarios(run, row, env, checks, "p", scenarios, &[("mode", "pair".to_owned())])
}

/// Three replicas, configured with DLedger's own keys.
fn run_group(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    flavour: &Flavour,
    scenarios: &[&str],
) -> anyhow::Result<()> {
    env.start_namesrv(row.effective_flavour(flavour, run.reference))?;
    let servers = replicas(env, &row.effective_flavour(flavour, run.reference), None)?;
    env.add_all(servers)?;
    run_scenarios(run, row, env, checks, "g", scenarios, &[])
}

/// The settings that enable a broker's metrics page.
pub(crate) fn metrics_settings(port: u16) -> [(&'static str, String); 2] {
    [("metricsExporterType", "PROM".to_owned()), ("metricsPromExporterPort", metrics_port(port).to_string())]
}

/// The port and the store that a replica takes over from an earlier broker.
#[derive(Clone, Copy)]
pub(crate) struct ExistingBroker<'a> {
    port: u16,
    store: &'a std::path::Path,
}

/// Three replicas; the first may have a port and a store already.
pub(crate) fn replicas(
    env: &TestEnv<'_>,
    flavour: &Flavour,
    first: Option<ExistingBroker<'_>>,
) -> anyhow::Result<Vec<Server>> {
    named_replicas(env, flavour, BROKER_NAME, "", first, &[])
}

/// The replicas of a broker name. Their servers are named `prefix` plus n0 to n2.
pub(crate) fn named_replicas(
    env: &TestEnv<'_>,
    flavour: &Flavour,
    name: &str,
    prefix: &str,
    first: Option<ExistingBroker<'_>>,
    extra: &[(&'static str, String)],
) -> anyhow::Result<Vec<Server>> {
    let known = first.map(|existing| existing.port);
    let ports = [known.map_or_else(ports::allocate, Ok)?, ports::allocate()?, ports::allocate()?];
    let peers = ports::peers(&ports);
    let mut servers: Vec<Server> = Vec::new();
    for (n, port) in ports.into_iter().enumerate() {
        let server = format!("{prefix}n{n}");
        let own = env.path().join(format!("store-{server}"));
        let store = first.filter(|_| n == 0).map_or(own.as_path(), |existing| existing.store);
        let group_keys = launcher::replica_keys(name, &format!("n{n}"), &peers);
        let threads = [("sendMessageThreadPoolNums", "4".to_owned())];
        let all = [&group_keys[..], &threads, &metrics_settings(port), extra].concat();
        servers.push(env.broker(&server, flavour.clone(), port, store, &all));
    }
    Ok(servers)
}
