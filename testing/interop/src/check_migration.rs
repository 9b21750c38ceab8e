//! Tests `mqadmin checkMigration` on a RocketMQ cluster that has one broker name in each mode.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Instant;

use anyhow::Context;
use serde_json::Value;

use crate::matrix::{MatrixRow, RowPlan};
use crate::report::{self, CheckResult};
use crate::server::Flavour;
use crate::test_env::{TestEnv, retrying};
use crate::{RunContext, ports, wire};

/// The name server, which is the controller too.
pub(crate) const NAMESRV: Flavour = Flavour::Java("5.3.3");

/// Each broker is named after its mode.
pub(crate) const BROKERS: [(&str, Flavour); 4] = [
    ("classic", Flavour::Java("4.9.7")),
    ("DLedger", Flavour::Java("5.3.3")),
    ("controller", Flavour::Java("5.3.3")),
    ("RocksDB", Flavour::Java("5.5.1")),
];

/// The keys that [`TestEnv`] sets for every broker, and that have no effect in Trireme.
const IGNORED: [&str; 4] =
    ["maxHashSlotNum", "maxIndexNum", "osPageCacheBusyTimeOutMills", "waitTimeMillsInSendQueue"];

/// The rows of `--with check`.
pub(crate) fn rows() -> Vec<MatrixRow> {
    vec![MatrixRow::new(
        "check: checkMigration, a broker of RocketMQ in each mode",
        "5.5.1",
        RowPlan::CheckMigration,
    )]
}

pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
) -> anyhow::Result<()> {
    start(env)?;
    let port = env.server("RocksDB")?.port;
    // Four JVMs that have just started respond slowly.
    for (topic, attributes) in
        [("Compacted", "+cleanup.policy=COMPACTION"), ("Ordered", "+message.type=FIFO")]
    {
        retrying("a topic", || wire::create_topic(port, topic, attributes))?;
    }
    let all_topics = || retrying("the topics", || wire::topics(port));
    let topics = all_topics()?;
    let started = Instant::now();
    let mut check = |name: &str, actual: String, expected: String| {
        let violations =
            (actual != expected || run.lie.is_some()).then(|| format!("expected {expected}, found {actual}"));
        let millis = started.elapsed().as_millis() as u64;
        let check = CheckResult {
            name: name.to_owned(),
            violations: violations.into_iter().collect(),
            details: actual,
            millis,
        };
        report::print_check(&row.name, &check);
        checks.push(check);
    };

    let (code, lines) = report(run, env)?;
    check("exit-code", format!("{code:?}"), "Some(2)".to_owned());
    for (name, flavour) in BROKERS {
        let mode = lines.iter().find(|line| line["brokerName"] == name && line["mode"].is_string());
        check(
            &format!("{name}-mode"),
            mode.map_or("none", |line| text(line, "mode")).to_owned(),
            name.to_owned(),
        );
        let mut expected: BTreeSet<_> = IGNORED.iter().map(|key| format!("difference {key}")).collect();
        if flavour != Flavour::Java("4.9.7") {
            expected.insert("difference mappedFileSizeTimerLog".to_owned());
        }
        expected.extend(match name {
            "classic" => Some("blocker rejectPullConsumerEnable".to_owned()),
            "RocksDB" => Some("blocker Compacted".to_owned()),
            _ => None,
        });
        check(&format!("{name}-findings"), format!("{:?}", findings(&lines, name)), format!("{expected:?}"));
    }
    check("nothing-changed", (all_topics()? == topics).to_string(), true.to_string());

    env.execute("pause classic")?;
    let (_, lines) = report(run, env)?;
    check("a-silent-broker", format!("{:?}", findings(&lines, "classic")), r#"{"unchecked the"}"#.to_owned());
    Ok(())
}

fn start(env: &mut TestEnv<'_>) -> anyhow::Result<()> {
    let controller = format!("127.0.0.1:{}", ports::allocate()?);
    env.start_namesrv_with(
        NAMESRV,
        &[
            ("enableControllerInNamesrv", "true".to_owned()),
            ("controllerDLegerGroup", "controller".to_owned()),
            ("controllerDLegerPeers", format!("n0-{controller}")),
            ("controllerDLegerSelfId", "n0".to_owned()),
            ("controllerStorePath", env.path().join("store-of-controller").display().to_string()),
            ("mappedFileSize", (1 << 20).to_string()),
        ],
    )?;
    for (name, flavour) in BROKERS {
        let port = ports::allocate()?;
        let mut keys = match name {
            "classic" => vec![("rejectPullConsumerEnable", "true".to_owned())],
            "DLedger" => launcher::replica_keys(name, "n0", &ports::peers(&[port])).to_vec(),
            "controller" => {
                vec![("enableControllerMode", "true".to_owned()), ("controllerAddr", controller.clone())]
            }
            _ => vec![("storeType", "defaultRocksDB".to_owned())],
        };
        keys.push(("brokerName", name.to_owned()));
        let store = env.path().join(format!("store-{name}"));
        env.add(env.broker(name, flavour, port, &store, &keys))?;
        retrying("a master", || {
            let info = wire::cluster_info(env.namesrv_port())?.replace('"', "");
            info.contains(&format!("0:127.0.0.1:{port}")).then_some(()).context("no id 0 yet")
        })?;
    }
    Ok(())
}

/// The exit code and the lines of `--json`.
fn report(run: &RunContext, env: &TestEnv<'_>) -> anyhow::Result<(Option<i32>, Vec<Value>)> {
    let mut command = Command::new(run.binaries.join("mqadmin"));
    let output = command
        .args(["checkMigration", "--json", "-n", &env.namesrv()])
        .output()
        .context("running mqadmin")?;
    std::fs::write(env.path().join("report.json"), &output.stdout)?;
    let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter().collect::<Result<_, _>>()?;
    Ok((output.status.code(), lines))
}

/// The level and the first word of each finding more severe than `note`.
fn findings(lines: &[Value], broker: &str) -> BTreeSet<String> {
    let own = lines
        .iter()
        .filter(|line| line["brokerName"] == broker && line["level"].is_string() && line["level"] != "note");
    let first_word = |line| text(line, "message").split([' ', '=', ':']).next().unwrap_or_default();
    own.map(|line| format!("{} {}", text(line, "level"), first_word(line))).collect()
}

fn text<'a>(line: &'a Value, member: &str) -> &'a str {
    line[member].as_str().unwrap_or_default()
}
