//! RocketMQ's administration tool and ours must print the same about RocketMQ's servers and about ours in the same state.
//!
//! The scenario `tools-say` brings a cluster into that state, and writes the output of both tools for each command.
//! RocketMQ's tool on RocketMQ's servers is the reference for the other three combinations.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, ensure};

use crate::matrix::{BrokerTopology, MatrixRow, OUTPUT_REFERENCE, RowPlan};
use crate::report::{self, CheckResult};
use crate::row_runner::{drive, metrics_settings, replicas};
use crate::server::Flavour;
use crate::test_env::TestEnv;
use crate::{RunContext, metrics_page, ports};

/// Suffixes of the files with the output of the two tools.
const ROCKETMQ: &str = "theirs";
const TRIREME: &str = "ours";
/// Where the scenario leaves the metrics page.
const METRICS: &str = "metrics.txt";

/// The rows of `--with tools`.
pub(crate) fn rows() -> Vec<MatrixRow> {
    let row = |name, mode| MatrixRow::new(format!("tools: {name}"), "5.3.3", RowPlan::Tools { mode });
    vec![
        row("a master", BrokerTopology::Single),
        row("a master", BrokerTopology::Single).tls(),
        row("a master and its slave", BrokerTopology::Pair),
        row("a group", BrokerTopology::Group),
    ]
}

/// Brings RocketMQ's servers and ours into the same state, and compares what the tools print.
pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    mode: BrokerTopology,
) -> anyhow::Result<()> {
    let mut reference = TestEnv::new(run)?;
    reference.start_namesrv(OUTPUT_REFERENCE)?;
    let reference_mode = if mode == BrokerTopology::Group { BrokerTopology::Single } else { mode };
    start_brokers(&mut reference, &OUTPUT_REFERENCE, reference_mode)?;
    let trireme = row.effective_flavour(&Flavour::Trireme, run.reference);
    env.start_namesrv(trireme.clone())?;
    start_brokers(env, &trireme, mode)?;
    let reference_mode = run_tools(run, row, &mut reference, checks)?;
    let mut compared = compare(&reference_mode, &run_tools(run, row, env, checks)?)?;
    if !row.has_tls {
        compared.push(metrics_page::compare(&reference.path().join(METRICS), &env.path().join(METRICS))?);
    }
    // A group prints three lines where a master prints one.
    compared.retain(|check| mode != BrokerTopology::Group || !lists_replicas(&check.name));
    compared.iter().for_each(|check| report::print_check(&row.name, check));
    checks.extend(compared);
    Ok(())
}

/// Runs the tools; returns the directory with their output.
fn run_tools(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
) -> anyhow::Result<PathBuf> {
    let directory = env.path().join("said");
    let mqadmin = run.binaries.join("mqadmin").display().to_string();
    let options = [("said", directory.display().to_string()), ("mqadmin", mqadmin)];
    drive(run, row, env, checks, "tools", &["tools-say"], &options, 0)?;
    Ok(directory)
}

fn start_brokers(env: &mut TestEnv<'_>, flavour: &Flavour, mode: BrokerTopology) -> anyhow::Result<()> {
    let mut servers = if mode == BrokerTopology::Group {
        replicas(env, flavour, None)?
    } else {
        let port = ports::allocate()?;
        vec![env.broker("broker", flavour.clone(), port, &env.path().join("store"), &metrics_settings(port))]
    };
    if mode == BrokerTopology::Pair {
        let role = [("brokerRole", "SLAVE".to_owned()), ("brokerId", "1".to_owned())];
        let store = env.path().join("slave-store");
        servers.push(env.broker("slave", flavour.clone(), ports::allocate()?, &store, &role));
    }
    for server in &mut servers {
        // RocketMQ's tool reads traces from this topic, and its client does not create it.
        server.settings.set("traceTopicEnable", true);
    }
    if mode == BrokerTopology::Group {
        return env.add_all(servers);
    }
    // A slave of RocketMQ's that starts before its master may not know the master's topics.
    servers.into_iter().try_for_each(|server| env.add(server))
}

/// One check for each command.
fn compare(reference: &Path, trireme: &Path) -> anyhow::Result<Vec<CheckResult>> {
    let started = Instant::now();
    let (reference, trireme) = (read(reference)?, read(trireme)?);
    ensure!(!reference.is_empty(), "nothing was said");
    let check = |(command, by_tool): (&String, &BTreeMap<String, String>)| {
        let none = BTreeMap::new();
        let on_trireme = trireme.get(command).unwrap_or(&none);
        let violations = differences(by_tool, on_trireme);
        let millis = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        CheckResult { name: command.clone(), violations, details: String::new(), millis }
    };
    Ok(reference.iter().map(check).collect())
}

/// Whether a command lists every process of a broker name.
fn lists_replicas(command: &str) -> bool {
    ["clusterList", "topicRoute", "haStatus"].iter().any(|listing| command.starts_with(listing))
}

/// By command, then by tool.
fn read(directory: &Path) -> anyhow::Result<BTreeMap<String, BTreeMap<String, String>>> {
    let mut printed: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    for entry in std::fs::read_dir(directory).with_context(|| format!("reading {}", directory.display()))? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).context("a file name is not UTF-8")?;
        let (command, tool) =
            name.rsplit_once('.').context("a file name has no extension that names its tool")?;
        printed
            .entry(command.to_owned())
            .or_default()
            .insert(tool.to_owned(), std::fs::read_to_string(&path)?);
    }
    Ok(printed)
}

/// How the other three combinations differ from RocketMQ's tool on RocketMQ's servers.
fn differences(on_rocketmq: &BTreeMap<String, String>, on_trireme: &BTreeMap<String, String>) -> Vec<String> {
    let printed =
        |by_tool: &BTreeMap<String, String>, tool: &str| by_tool.get(tool).cloned().unwrap_or_default();
    let reference = printed(on_rocketmq, ROCKETMQ);
    let others = [
        ("RocketMQ's tool, our servers", printed(on_trireme, ROCKETMQ)),
        ("our tool, RocketMQ's servers", printed(on_rocketmq, TRIREME)),
        ("our tool, our servers", printed(on_trireme, TRIREME)),
    ];
    others
        .into_iter()
        .filter_map(|(label, other)| Some(format!("{label}: {}", difference(&reference, &other)?)))
        .collect()
}

/// The lines that only one output has.
fn difference(reference: &str, other: &str) -> Option<String> {
    let is_missing = |lines: &str, line: &&str| !lines.lines().any(|known| known == *line);
    let missing = reference.lines().filter(|line| is_missing(other, line)).map(|line| format!("- {line}"));
    let extra = other.lines().filter(|line| is_missing(reference, line)).map(|line| format!("+ {line}"));
    let lines: Vec<String> = missing.chain(extra).collect();
    (!lines.is_empty()).then(|| lines.join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_pair_of_tool_and_servers_is_compared_with_rocketmqs() {
        let printed = |rocketmq: &str, trireme: &str| {
            BTreeMap::from([
                (ROCKETMQ.to_owned(), rocketmq.to_owned()),
                (TRIREME.to_owned(), trireme.to_owned()),
            ])
        };
        assert!(differences(&printed("a\nb\n", "a\nb\n"), &printed("a\nb\n", "a\nb\n")).is_empty());
        assert_eq!(
            differences(&printed("a\nb\n", "a\nb\n"), &printed("a\nc\n", "a\nb\n")),
            ["RocketMQ's tool, our servers: - b | + c"]
        );
    }
}
