//! Plays one row: sets its servers up, drives the client, compares, and cleans up.

use std::time::Instant;

use crate::driver::{self, Execution};
use crate::fields::FieldTable;
use crate::rows::{BYSTANDER, End, FIELDS_REFERENCE, Plan, Row, Samples};
use crate::server::{Flavour, Server};
use crate::stage::{BROKER_NAME, Stage, metrics_port};
use crate::table::{self, Check, Outcome};
use crate::{
    Run, acl, check_migration, cluster, grpc, import, ports, proxy, rust_client, signed, sql92, streams,
    suite, tools, twin,
};

/// Messages and bytes of the load that a slave follows: more than two commit-log segments in all.
const REPLICA_LOAD: (u32, u32) = (900, 24_000);

/// Plays the row to its end. Errors become part of the outcome.
pub(crate) fn play(run: &Run, row: &Row) -> Outcome {
    let began = Instant::now();
    let mut checks = Vec::new();
    let error = match Stage::new(run) {
        Ok(mut stage) => {
            let played = perform(run, row, &mut stage, &mut checks);
            let broken = played.is_err() || checks.iter().any(|check| !check.broken.is_empty());
            let shown = broken && run.lie.is_none();
            if shown {
                table::say(&format!("{}\n{}", row.name, stage.last_words()));
            }
            if let Some(kept) = stage.leave(shown || run.keep) {
                table::say(&format!("everything of \"{}\" is kept in {}", row.name, kept.display()));
            }
            played.err().map(|error| format!("{error:#}"))
        }
        Err(unset) => Some(format!("{unset:#}")),
    };
    Outcome { row: row.name.clone(), checks, error, took: began.elapsed() }
}

fn perform(run: &Run, row: &Row, stage: &mut Stage<'_>, checks: &mut Vec<Check>) -> anyhow::Result<()> {
    if row.has_tls {
        // The runner itself has no TLS, and queries the brokers of a pair for the ends of their logs.
        let is_asked = matches!(row.plan, Plan::Replica { .. });
        stage.speak_tls(if is_asked { "permissive" } else { "enforcing" })?;
    }
    match &row.plan {
        Plan::Serve { namesrv, broker, side_by_side, alone } => {
            stage.start_namesrv(row.actual(namesrv, run.reference))?;
            let store = stage.path().join("store");
            let flavour = row.actual(broker, run.reference);
            // The driver checks less on a broker that is not ours.
            let theirs = [("theirs", "yes".to_owned())];
            let options = if flavour == Flavour::Ours { &[][..] } else { &theirs };
            stage.add(stage.broker("broker", flavour, ports::take()?, &store, &[]))?;
            let groups = groups(run, side_by_side, alone);
            let execution = Execution::of(row, "i", &groups, options);
            checks.extend(driver::play(run, &row.name, stage, &execution)?);
            Ok(())
        }
        Plan::HandOver { brokers, end } => hand_over(run, row, stage, checks, brokers, *end),
        Plan::Replica { master, slave } => replica(run, row, stage, checks, master, slave),
        Plan::Migrate { from } => migrate(run, row, stage, checks, from),
        Plan::Import { origin, version } => import::play(run, row, stage, checks, (*origin, version)),
        Plan::Masters { samples, mode } => masters(run, row, stage, checks, *samples, mode),
        Plan::Pair { scenarios } => pair(run, row, stage, checks, scenarios),
        Plan::Group { flavour, scenarios } => group(run, row, stage, checks, flavour, scenarios),
        Plan::Kills { has_second_name } => kills(run, row, stage, checks, *has_second_name),
        Plan::Tools { mode } => tools::play(run, row, stage, checks, *mode),
        Plan::Fields => fields(run, row, stage, checks),
        Plan::Acl { version, requests } => {
            checks.push(acl::play(run, row, stage, version, *requests)?);
            Ok(())
        }
        Plan::Signed { mode } => signed::play(run, row, stage, checks, *mode),
        Plan::Filter { cases } => {
            checks.push(sql92::play(run, &row.name, stage, *cases)?);
            Ok(())
        }
        Plan::Suite { mode, part } => suite::play(run, row, stage, checks, *mode, *part),
        Plan::Proxy { mode } => proxy::play(run, row, stage, checks, *mode),
        Plan::Grpc { mode, has_tls } => grpc::play(run, row, stage, checks, (*mode, *has_tls)),
        Plan::Cluster(setup) => cluster::play(run, row, stage, checks, setup),
        Plan::Streams(setup) => streams::play(run, row, stage, checks, setup),
        Plan::RustClient { broker, mode } => rust_client::play(run, row, stage, checks, (broker, *mode)),
        Plan::Twin => twin::play(run, row, stage, checks),
        Plan::CheckMigration => check_migration::play(run, row, stage, checks),
    }
}

fn groups(run: &Run, side_by_side: &[&str], alone: &[&str]) -> Vec<String> {
    if let Some(wanted) = &run.scenarios {
        return vec![wanted.clone()];
    }
    let mut groups = vec![side_by_side.join(",")];
    groups.extend(alone.iter().map(|name| (*name).to_owned()));
    groups
}

/// Each broker stores its own chapter of messages, and must serve all chapters before it.
fn hand_over(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    brokers: &[Flavour; 3],
    end: End,
) -> anyhow::Result<()> {
    stage.start_namesrv(BYSTANDER)?;
    let store = stage.path().join("store");
    // Message ids hold the broker's port, so that all brokers of this store must have the same.
    let port = ports::take()?;
    let mut previous: Option<(usize, &Flavour)> = None;
    // The manual asks for this setting where RocketMQ 4 may open the store: it reads one ended transaction from each record.
    let has_version_4 = brokers.contains(&Flavour::Java("4.9.7"));
    let keys = Vec::from_iter(has_version_4.then(|| ("transactionOpMsgMaxSize", "20".to_owned())));
    for (nth, flavour) in brokers.iter().enumerate() {
        let server = stage.broker("broker", row.actual(flavour, run.reference), port, &store, &keys);
        stage.add(server)?;
        if let Some((chapter, writer)) = previous {
            let mut options = chapter_options(stage, chapter, end, index_carries_over(writer, flavour));
            options.push(("early", yes(end == End::Kill && forgets_delays(flavour))));
            if row.actual(flavour, run.reference) != Flavour::Ours {
                options.push(("theirs", yes(true)));
            }
            drive(
                run,
                row,
                stage,
                checks,
                &chapter_prefix(chapter),
                &["store-check", "transactions-check"],
                &options,
                nth,
            )?;
        }
        if nth + 1 < brokers.len() {
            let mut options = chapter_options(stage, nth, end, true);
            options.push(("version-4", yes(row.actual(flavour, run.reference) == Flavour::Java("4.9.7"))));
            let writing = ["store-write", "transactions-write"];
            drive(run, row, stage, checks, &chapter_prefix(nth), &writing, &options, nth)?;
        }
        stage.obey(&format!("{} broker", end.word()))?;
        stage.remove("broker");
        previous = Some((nth, flavour));
    }
    Ok(())
}

/// Whether the reader finds by key what the writer indexed. Our index has a format of its own, and RocketMQ's broker does not dispatch
/// messages again that its checkpoint calls dispatched; ours builds its index from any log.
fn index_carries_over(writer: &Flavour, reader: &Flavour) -> bool {
    *reader == Flavour::Ours || *writer != Flavour::Ours
}

/// RocketMQ 4.9 rebuilds the units of delayed messages that a crash took with the hash of their tags where the time of
/// their delivery belongs, and so delivers them at once. (Ours keeps the units of the last second in memory, its own
/// broker keeps them in mapped pages, which survive a kill.)
fn forgets_delays(reader: &Flavour) -> bool {
    *reader == Flavour::Java("4.9.7")
}

fn yes(yes: bool) -> String {
    if yes { "yes" } else { "no" }.to_owned()
}

fn chapter_prefix(chapter: usize) -> String {
    format!("chapter{chapter}")
}

fn chapter_options<'a>(stage: &Stage<'_>, chapter: usize, end: End, keys: bool) -> Vec<(&'a str, String)> {
    vec![
        ("manifest", stage.path().join(format!("chapter{chapter}.txt")).display().to_string()),
        ("stop", end.word().to_owned()),
        ("keys", yes(keys)),
    ]
}

/// Drives the client on the nth broker of a row; a broken check ends the row.
#[expect(
    clippy::too_many_arguments,
    reason = "the words of one sentence: who drives what with which options"
)]
pub(crate) fn drive(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    prefix: &str,
    scenarios: &[&str],
    options: &[(&str, String)],
    nth: usize,
) -> anyhow::Result<()> {
    let mut done = Vec::new();
    play_scenarios(run, row, stage, &mut done, prefix, scenarios, options)?;
    for check in &mut done {
        check.name = format!("{} by broker {}", check.name, nth + 1);
    }
    let broken = done.iter().any(|check| !check.broken.is_empty());
    checks.extend(done);
    anyhow::ensure!(!broken || run.lie.is_some(), "the rest of this row stands on what just broke");
    Ok(())
}

/// A slave follows from the start, is stopped for a while, and catches up. Then both logs must have the same bytes, and the slave serves.
fn replica(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    master: &Flavour,
    slave: &Flavour,
) -> anyhow::Result<()> {
    stage.start_namesrv(BYSTANDER)?;
    let (master_store, slave_store) = (stage.path().join("store"), stage.path().join("slave-store"));
    let read = ("slaveReadEnable", "true".to_owned());
    let broker = stage.broker(
        "broker",
        row.actual(master, run.reference),
        ports::take()?,
        &master_store,
        std::slice::from_ref(&read),
    );
    stage.add(broker)?;
    let more = [read, ("brokerRole", "SLAVE".to_owned()), ("brokerId", "1".to_owned())];
    let broker = stage.broker("slave", row.actual(slave, run.reference), ports::take()?, &slave_store, &more);
    stage.add(broker)?;
    let (count, size) = REPLICA_LOAD;
    let options = [("count", count.to_string()), ("size", size.to_string())];
    let load = ["load"];
    drive(run, row, stage, checks, "while-there", &load, &options, 0)?;
    checks.push(same_logs(row, stage, ("broker", "slave"), "logs, followed from the start"));
    stage.obey("stop slave")?;
    drive(run, row, stage, checks, "while-away", &load, &options, 1)?;
    stage.obey("start slave")?;
    checks.push(same_logs(row, stage, ("broker", "slave"), "logs, after the slave was away"));
    drive(run, row, stage, checks, "serves", &["slave-serves"], &[], 2)?;
    checks.push(same_logs(row, stage, ("broker", "slave"), "logs, after the master was away"));
    Ok(())
}

fn same_logs(row: &Row, stage: &mut Stage<'_>, (master, slave): (&str, &str), name: &str) -> Check {
    let began = Instant::now();
    let (broken, saw) = match stage.same_logs(master, slave) {
        Ok(bytes) => (Vec::new(), format!("{bytes} bytes")),
        Err(error) => (vec![format!("{error:#}")], String::new()),
    };
    let millis = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    let check = Check { name: name.to_owned(), broken, saw, millis };
    table::print_check(&row.name, &check);
    check
}

/// The recipe of docs/migration.md: a slave of ours joins a master under load, catches up, takes its place under its name
/// and port, and at last its store becomes the first replica of a group.
fn migrate(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    from: &Flavour,
) -> anyhow::Result<()> {
    stage.start_namesrv(BYSTANDER)?;
    let (old_store, store) = (stage.path().join("old-store"), stage.path().join("store"));
    // Message ids hold the broker's port, so that the broker that takes over must have the same.
    let port = ports::take()?;
    stage.add(stage.broker("broker", row.actual(from, run.reference), port, &old_store, &[]))?;
    let written = chapter_options(stage, 0, End::Stop, true);
    drive(run, row, stage, checks, &chapter_prefix(0), &["store-write"], &written, 0)?;
    let ours = row.actual(&Flavour::Ours, run.reference);
    let role = [("brokerRole", "SLAVE".to_owned()), ("brokerId", "1".to_owned())];
    let mut slave = stage.broker("slave", ours.clone(), ports::take()?, &store, &role);
    let (count, size) = REPLICA_LOAD;
    let load = [("count", count.to_string()), ("size", size.to_string())];
    let joined = std::thread::scope(|scope| {
        let joining = scope.spawn(move || slave.start().map(|()| slave));
        drive(run, row, stage, checks, "joining", &["load"], &load, 0)?;
        joining.join().unwrap_or_else(|_| anyhow::bail!("the slave's starter panicked"))
    })?;
    stage.keep(joined);
    checks.push(same_logs(row, stage, ("broker", "slave"), "logs, joined under load"));
    let prefix = chapter_prefix(0);
    let committed = committed_sum(&stage.path().join("chapter0.txt"))?;
    stage.obey(&format!("wait-offsets-on-disk slave {prefix}-store-t@{prefix}-store-g {committed}"))?;
    for name in ["broker", "slave"] {
        stage.obey(&format!("stop {name}"))?;
        stage.remove(name);
    }
    stage.add(stage.broker("broker", ours.clone(), port, &store, &[]))?;
    drive(run, row, stage, checks, &prefix, &["store-check"], &written, 1)?;
    let written = chapter_options(stage, 1, End::Stop, true);
    drive(run, row, stage, checks, &chapter_prefix(1), &["store-write"], &written, 1)?;
    stage.obey("stop broker")?;
    stage.remove("broker");
    let servers = replicas(stage, &ours, Some((port, &store)))?;
    stage.add_all(servers)?;
    drive(run, row, stage, checks, &chapter_prefix(1), &["store-check"], &written, 2)
}

/// How many messages the group of a chapter had consumed, by its manifest.
fn committed_sum(manifest: &std::path::Path) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(manifest)?;
    let offsets = text.lines().filter_map(|line| line.strip_prefix("o\t")?.split('\t').nth(1));
    Ok(offsets.map(str::parse::<u64>).sum::<Result<u64, _>>()?)
}

/// Brokers from the sample files of a mode; each master comes before its slave.
fn masters(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    samples: Samples,
    mode: &str,
) -> anyhow::Result<()> {
    let ours = row.actual(&Flavour::Ours, run.reference);
    stage.start_namesrv(ours.clone())?;
    let directory = run.root.join(samples.directory()).join(mode);
    let mut pairs = Vec::new();
    for master in ["broker-a", "broker-b"] {
        let slave = format!("{master}-s");
        for name in [master, &slave] {
            let sample = directory.join(format!("{name}.properties"));
            if sample.exists() {
                stage.add(stage.sampled(name, ours.clone(), &sample, ports::take()?)?)?;
            }
        }
        if stage.server(&slave).is_ok() {
            pairs.push((master, slave));
        }
    }
    let options = [("slaves", yes(!pairs.is_empty())), ("sync", yes(mode.ends_with("-sync")))];
    play_scenarios(run, row, stage, checks, "m", &["master-away"], &options)?;
    // The driver misreads messages, not files.
    let comparable = if run.lie.is_none() { pairs } else { Vec::new() };
    for (master, slave) in comparable {
        checks.push(same_logs(row, stage, (master, &slave), &format!("logs of {master} and its slave")));
    }
    Ok(())
}

/// The same messages to our broker and to RocketMQ's, each with a name server of its own, so that both see the same names.
fn fields(run: &Run, row: &Row, stage: &mut Stage<'_>, checks: &mut Vec<Check>) -> anyhow::Result<()> {
    let mut other = Stage::new(run)?;
    let judged = if run.reference { FIELDS_REFERENCE } else { Flavour::Ours };
    let ours = fields_of(run, row, stage, checks, judged)?;
    let theirs = fields_of(run, row, &mut other, checks, FIELDS_REFERENCE)?;
    let compared = ours.compare(&theirs);
    let saw = format!("{} fields compared\n{}", compared.fields, compared.explained);
    let name = "every field".to_owned();
    let check = Check { name, broken: compared.unexplained, saw: saw.trim_end().to_owned(), millis: 0 };
    table::print_check(&row.name, &check);
    checks.push(check);
    Ok(())
}

fn fields_of(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    flavour: Flavour,
) -> anyhow::Result<FieldTable> {
    stage.start_namesrv(BYSTANDER)?;
    let store = stage.path().join("store");
    stage.add(stage.broker("broker", flavour, ports::take()?, &store, &[]))?;
    let file = stage.path().join("fields.txt");
    let options = [("fields", file.display().to_string())];
    drive(run, row, stage, checks, "f", &["fields"], &options, 0)?;
    FieldTable::parse(&std::fs::read_to_string(&file)?)
}

/// Plays these scenarios with the row's client on the servers of the stage.
pub(crate) fn play_scenarios(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    prefix: &str,
    scenarios: &[&str],
    options: &[(&str, String)],
) -> anyhow::Result<()> {
    let groups: Vec<String> = scenarios.iter().map(|name| (*name).to_owned()).collect();
    let execution = Execution::of(row, prefix, &groups, options);
    checks.extend(driver::play(run, &row.name, stage, &execution)?);
    Ok(())
}

/// One Raft group whose leaders die.
fn kills(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    has_second_name: bool,
) -> anyhow::Result<()> {
    let ours = row.actual(&Flavour::Ours, run.reference);
    let second_name = [("raftGroupSecondNameEnable", has_second_name.to_string())];
    stage.start_namesrv_with(ours.clone(), &second_name)?;
    let servers = replicas(stage, &ours, None)?;
    stage.add_all(servers)?;
    let options = [("second-name", yes(has_second_name))];
    play_scenarios(run, row, stage, checks, "k", &["sends-during-kills"], &options)
}

/// A master that acknowledges a message only when its slave has it too.
fn pair(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    scenarios: &[&str],
) -> anyhow::Result<()> {
    let ours = row.actual(&Flavour::Ours, run.reference);
    stage.start_namesrv(ours.clone())?;
    let (store, slave_store) = (stage.path().join("store"), stage.path().join("slave-store"));
    let role = |role: &str, id: u8| [("brokerRole", role.to_owned()), ("brokerId", id.to_string())];
    stage.add(stage.broker("broker", ours.clone(), ports::take()?, &store, &role("SYNC_MASTER", 0)))?;
    stage.add(stage.broker("slave", ours, ports::take()?, &slave_store, &role("SLAVE", 1)))?;
    play_scenarios(run, row, stage, checks, "p", scenarios, &[("mode", "pair".to_owned())])
}

/// Three replicas, configured with DLedger's own keys.
fn group(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    flavour: &Flavour,
    scenarios: &[&str],
) -> anyhow::Result<()> {
    stage.start_namesrv(row.actual(flavour, run.reference))?;
    let servers = replicas(stage, &row.actual(flavour, run.reference), None)?;
    stage.add_all(servers)?;
    play_scenarios(run, row, stage, checks, "g", scenarios, &[])
}

/// Settings of a broker that serves its figures.
pub(crate) fn with_metrics(port: u16) -> [(&'static str, String); 2] {
    [("metricsExporterType", "PROM".to_owned()), ("metricsPromExporterPort", metrics_port(port).to_string())]
}

/// Three replicas; the first may have a port and a store already.
pub(crate) fn replicas(
    stage: &Stage<'_>,
    flavour: &Flavour,
    first: Option<(u16, &std::path::Path)>,
) -> anyhow::Result<Vec<Server>> {
    replicas_of(stage, flavour, BROKER_NAME, "", first, &[])
}

/// The replicas of a broker name. Their servers are called n0 to n2 behind `prefix`.
pub(crate) fn replicas_of(
    stage: &Stage<'_>,
    flavour: &Flavour,
    name: &str,
    prefix: &str,
    first: Option<(u16, &std::path::Path)>,
    more: &[(&'static str, String)],
) -> anyhow::Result<Vec<Server>> {
    let known = first.map(|(port, _)| port);
    let ports = [known.map_or_else(ports::take, Ok)?, ports::take()?, ports::take()?];
    let peers = ports::peers(&ports);
    let mut servers: Vec<Server> = Vec::new();
    for (n, port) in ports.into_iter().enumerate() {
        let server = format!("{prefix}n{n}");
        let own = stage.path().join(format!("store-{server}"));
        let store = first.filter(|_| n == 0).map_or(own.as_path(), |(_, store)| store);
        let of_group = launcher::replica_keys(name, &format!("n{n}"), &peers);
        let threads = [("sendMessageThreadPoolNums", "4".to_owned())];
        let all = [&of_group[..], &threads, &with_metrics(port), more].concat();
        servers.push(stage.broker(&server, flavour.clone(), port, store, &all));
    }
    Ok(servers)
}
