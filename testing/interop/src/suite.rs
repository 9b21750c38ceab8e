//! RocketMQ's own integration tests, as Apache publishes them, against servers of ours.
//!
//! `testing/interop/java/suite` stands in for the class that would start RocketMQ's servers inside the tests, and connects them to ours. It lists
//! the tests that are left out, with the reasons.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};

use crate::matrix::{BrokerTopology, MatrixRow, SuitePart};
use crate::report::{self, CheckResult};
use crate::row_runner::named_replicas;
use crate::server::Flavour;
use crate::test_env::TestEnv;
use crate::{RunContext, ports, prepare};

/// The version of RocketMQ whose tests run: the latest for which Maven Central has `rocketmq-test`.
pub(crate) const VERSION: &str = "5.5.0";

/// RocketMQ's own delay levels: its tests wait for them.
const DELAY_LEVELS: &str = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h";

/// Runs the row, with a check for each test. Each of three broker names is a master or a Raft group.
pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    mode: BrokerTopology,
    part: SuitePart,
) -> anyhow::Result<()> {
    let flavour = row.effective_flavour(&Flavour::Trireme, run.reference);
    env.start_namesrv(flavour.clone())?;
    let mut brokers = Vec::new();
    for name in ["broker-a", "broker-b", "broker-c"] {
        let servers = match mode {
            BrokerTopology::Group => {
                named_replicas(env, &flavour, name, &format!("{name}-"), None, &settings(name))?
            }
            BrokerTopology::Single | BrokerTopology::Pair => {
                let store = env.path().join(format!("store-{name}"));
                vec![env.broker(name, flavour.clone(), ports::allocate()?, &store, &settings(name))]
            }
        };
        // Any replica will do: it forwards leader-only requests.
        brokers.extend(servers.first().map(|server| format!("{name}:{}", server.port)));
        env.add_all(servers)?;
    }
    let namesrv = env.namesrv();
    let port = namesrv.rsplit_once(':').map_or("", |(_, port)| port);
    let mut java = prepare::java(env.path(), env.path(), "1g");
    java.arg(format!("-Dnamesrv={port}"))
        .arg(format!("-Dbrokers={}", brokers.join(",")))
        .arg(format!("-Dpart={}/{}", part.number, part.count))
        .arg("-cp")
        .arg(prepare::class_path(&run.root, &format!("suite-{VERSION}")))
        .arg("trireme.interop.Suite")
        .args(run.scenarios.iter().flat_map(|words| words.split(',')));
    run_checks(run, row, env, &mut java, "suite.log", checks)
}

/// What RocketMQ's tests expect of a broker.
fn settings(name: &str) -> [(&'static str, String); 4] {
    [
        ("brokerName", name.to_owned()),
        ("messageDelayLevel", DELAY_LEVELS.to_owned()),
        ("enablePropertyFilter", "true".to_owned()),
        ("useServerSideResetOffset", "true".to_owned()),
    ]
}

/// Runs a client program that prints a line for each check, and then `DONE`. A line `ASK …` is a request to
/// [`TestEnv::execute`], whose response goes to the program's standard input. Standard error goes to the file `log` in
/// the row's directory.
pub(crate) fn run_checks(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    java: &mut Command,
    log: &str,
    checks: &mut Vec<CheckResult>,
) -> anyhow::Result<()> {
    let log = env.path().join(log);
    let java = java.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log)?);
    let mut child = java.spawn().context("starting java")?;
    let mut stdin = child.stdin.take().context("java hears nothing")?;
    let stdout = child.stdout.take().context("java printed nothing")?;
    let (mut is_done, mut has_none) = (false, false);
    for line in BufReader::new(stdout).lines() {
        let line = line?;
        is_done |= line.starts_with("DONE ");
        // The selected tests may all be in other shards.
        has_none |= run.scenarios.is_some() && line == "DONE 0 classes";
        if let Some(request) = line.strip_prefix("ASK ") {
            let response =
                env.execute(request).unwrap_or_else(|error| format!("!{error:#}").replace('\n', " "));
            writeln!(stdin, "{response}")?;
        }
        if let Some(check) = parse_check(&line, run.lie.is_some()) {
            report::print_check(&row.name, &check);
            checks.push(check);
        }
    }
    let status = child.wait()?;
    let is_complete = is_done && (has_none || !checks.is_empty());
    ensure!(is_complete, "java ended with {status} before its last check, see {}", log.display());
    Ok(())
}

/// Parses a line about a test: OK or FAILED, its name, how long it took, and why it failed.
fn parse_check(line: &str, is_lying: bool) -> Option<CheckResult> {
    let (status, rest) = line.split_once(' ')?;
    let violations = match status {
        "OK" if !is_lying => Vec::new(),
        "OK" => vec!["a driver that lies".to_owned()],
        "FAILED" => vec![rest.splitn(3, ' ').nth(2).unwrap_or("no reason given").to_owned()],
        _ => return None,
    };
    let mut words = rest.split(' ');
    let name = words.next()?.to_owned();
    Some(CheckResult { name, violations, details: String::new(), millis: words.next()?.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_the_suite_is_read() {
        let passed = parse_check("OK tls.TlsIT.testSendAndConsume 120", false).unwrap();
        assert_eq!(
            (passed.name.as_str(), passed.millis, passed.violations.len()),
            ("tls.TlsIT.testSendAndConsume", 120, 0)
        );
        let failed = parse_check("FAILED a.B.c 7 it was late", false).unwrap();
        assert_eq!(failed.violations, ["it was late"]);
        assert!(parse_check("12:30 INFO of some library", false).is_none());
    }
}
