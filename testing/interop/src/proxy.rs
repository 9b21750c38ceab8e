//! RocketMQ's own proxy in front of our broker, for its 5.x client, which speaks gRPC.
//!
//! The proxy pops, acknowledges and renews for its clients with the requests of any remoting client.

use std::net::TcpStream;
use std::time::Duration;

use launcher::Process;

use crate::matrix::{BrokerTopology, MatrixRow, RowPlan};
use crate::report::CheckResult;
use crate::row_runner::replicas;
use crate::server::Flavour;
use crate::suite::run_checks;
use crate::test_env::TestEnv;
use crate::{RunContext, ports, prepare, wire};

/// The version of the proxy.
pub(crate) const VERSION: &str = "5.5.1";
/// The version of the client.
pub(crate) const CLIENT: &str = "5.0.7";

const TOPIC: &str = "SimpleTopic";
/// How long a JVM on a busy machine may take to be ready.
const WAIT_MAX: Duration = Duration::from_secs(90);

/// The rows of `--with proxy`.
pub(crate) fn rows() -> Vec<MatrixRow> {
    let row = |brokers, mode| {
        let name = format!("proxy: RocketMQ {VERSION}'s, client {CLIENT}, {brokers}");
        MatrixRow::new(name, CLIENT, RowPlan::Proxy { mode })
    };
    vec![row("a master", BrokerTopology::Single), row("a group", BrokerTopology::Group)]
}

/// Runs the row, with a check for each scenario of `testing/interop/java/simple`.
pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    mode: BrokerTopology,
) -> anyhow::Result<()> {
    let flavour = row.effective_flavour(&Flavour::Trireme, run.reference);
    env.start_namesrv(flavour.clone())?;
    if mode == BrokerTopology::Group {
        let servers = replicas(env, &flavour, None)?;
        env.add_all(servers)?;
    } else {
        let store = env.path().join("store");
        env.add(env.broker("broker", flavour, ports::allocate()?, &store, &[]))?;
    }
    let leader = env.execute("leader")?;
    wire::create_topic(env.server(&leader)?.port, TOPIC, "")?;
    let port = ports::allocate()?;
    let _proxy = start(run, env, port)?;
    let mut java = prepare::java(env.path(), env.path(), "512m");
    java.arg("-cp").arg(prepare::class_path(&run.root, &format!("simple-{CLIENT}"))).args([
        "trireme.interop.Simple",
        &format!("127.0.0.1:{port}"),
        TOPIC,
    ]);
    run_checks(run, row, env, &mut java, "simple.log", checks)
}

/// Starts the proxy and waits until it accepts connections.
fn start(run: &RunContext, env: &TestEnv<'_>, port: u16) -> anyhow::Result<Process> {
    let directory = env.path().join("proxy");
    std::fs::create_dir_all(&directory)?;
    let home = prepare::rocketmq_home(&directory)?;
    let file = directory.join("rmq-proxy.json");
    let keys = serde_json::json!({
        "rocketMQClusterName": "InteropCluster",
        "grpcServerPort": port,
        "remotingListenPort": port + 1,
    });
    std::fs::write(&file, keys.to_string())?;
    let mut command = prepare::java(&directory, &home, "512m");
    command
        .arg("-cp")
        .arg(prepare::class_path(&run.root, &format!("proxy-{VERSION}")))
        .args(["org.apache.rocketmq.proxy.ProxyStartup", "-pm", "cluster", "-n", &env.namesrv(), "-pc"])
        .arg(&file)
        .current_dir(&directory);
    let mut proxy = Process::new("the proxy", command, directory.join("output.txt"));
    proxy.start()?;
    proxy.wait_until_ready(WAIT_MAX, || TcpStream::connect(("127.0.0.1", port)).map(drop))?;
    Ok(proxy)
}
