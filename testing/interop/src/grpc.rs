//! RocketMQ's 5.x clients, which speak gRPC, against our brokers without a proxy.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;

use crate::matrix::{BrokerTopology, MatrixRow, RowPlan};
use crate::report::CheckResult;
use crate::row_runner::replicas;
use crate::server::Flavour;
use crate::suite::run_checks;
use crate::test_env::TestEnv;
use crate::{RunContext, ports, prepare, wire};

/// RocketMQ's client for Python, and its package.
pub(crate) const PYTHON: &str = "for Python 5.1.2";
const PYTHON_PACKAGE: &str = "rocketmq-python-client==5.1.2";
/// RocketMQ's client for Node.js. `scripts/package.json` names its package.
pub(crate) const NODE: &str = "for Node.js 1.0.8";
/// RocketMQ's client for Rust. `rust/Cargo.toml` names its package.
pub(crate) const RUST: &str = "for Rust 5.0.0";
/// RocketMQ's client for Java.
pub(crate) const JAVA: &str = "5.2.2";
/// The oldest Java client tested; it has no message priorities.
const OLD_JAVA: &str = "5.0.7";

/// The topics of the scenarios, with their message types.
const TOPICS: [(&str, &str); 6] = [
    ("GrpcNormal", "NORMAL"),
    ("GrpcFifo", "FIFO"),
    ("GrpcDelay", "DELAY"),
    ("GrpcTransaction", "TRANSACTION"),
    ("GrpcPriority", "PRIORITY"),
    ("GrpcKill", "NORMAL"),
];
const ORDERED_GROUP: &str = "grpc-fifo";

const SCENARIOS: [&str; 5] = ["receive", "push", "ordered", "delayed", "transactions"];

/// The rows of `--with grpc`.
pub(crate) fn rows() -> Vec<MatrixRow> {
    let row = |client, brokers, mode, has_tls| {
        let over = if has_tls { "TLS" } else { "plain text" };
        MatrixRow::new(
            format!("grpc: client {client}, {brokers}, {over}"),
            client,
            RowPlan::Grpc { mode, has_tls },
        )
    };
    vec![
        row(JAVA, "a master", BrokerTopology::Single, true),
        row(OLD_JAVA, "a master", BrokerTopology::Single, false),
        row(JAVA, "a group", BrokerTopology::Group, false),
        row(PYTHON, "a group", BrokerTopology::Group, false),
        row(NODE, "a master", BrokerTopology::Single, false),
        row(RUST, "a group", BrokerTopology::Group, false),
    ]
}

/// Runs the row, with a check for each scenario of the client's program.
pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    mode: BrokerTopology,
    has_tls: bool,
) -> anyhow::Result<()> {
    env.start_namesrv(Flavour::Trireme)?;
    let servers = if mode == BrokerTopology::Group {
        replicas(env, &Flavour::Trireme, None)?
    } else {
        let store = env.path().join("store");
        vec![env.broker("broker", Flavour::Trireme, ports::allocate()?, &store, &[])]
    };
    // Every port of a broker speaks gRPC. The client has the addresses of all replicas, and any of them serves it.
    let endpoints: Vec<String> = servers.iter().map(|server| server.address()).collect();
    env.add_all(servers)?;
    let leader = env.execute("leader")?;
    let port = env.server(&leader)?.port;
    for (topic, kind) in TOPICS {
        wire::create_topic(port, topic, &format!("+message.type={kind}"))?;
    }
    wire::create_group(port, ORDERED_GROUP, true)?;
    let all = endpoints.join(";");
    let mut scenarios = SCENARIOS.to_vec();
    scenarios.extend((row.client != OLD_JAVA).then_some("priorities"));
    // The leadership transfer comes first, because it needs all replicas.
    scenarios.extend(["hand-over", "leader-kill"].iter().filter(|_| mode == BrokerTopology::Group));
    let mut client = match row.client {
        PYTHON => {
            let mut python = script(&run.root, "python", "bin/python", "client.py", &all);
            python.args(scenarios);
            python
        }
        // These use one address only.
        NODE => script(&run.root, "node", "", "client.js", &endpoints[0]),
        RUST => {
            let mut rust = Command::new(packages(&run.root, "rust").join("debug/rust-client"));
            rust.arg(&endpoints[0]);
            rust
        }
        version => {
            let mut java = prepare::java(env.path(), env.path(), "512m");
            java.arg("-cp")
                .arg(prepare::class_path(&run.root, &format!("simple-{version}")))
                .args(["trireme.interop.Direct", &all, if has_tls { "tls" } else { "plain" }])
                .args(scenarios);
            java
        }
    };
    // These clients keep logs in the user's home.
    client.env("HOME", env.path());
    run_checks(run, row, env, &mut client, "client.log", checks)
}

/// A program of `testing/interop/scripts`, with the interpreter and the packages of its language.
pub(crate) fn script(root: &Path, language: &str, interpreter: &str, name: &str, endpoints: &str) -> Command {
    let packages = packages(root, language);
    let interpreter =
        if interpreter.is_empty() { PathBuf::from(language) } else { packages.join(interpreter) };
    let mut command = Command::new(interpreter);
    command
        .env("NODE_PATH", packages.join("node_modules"))
        .arg(root.join("testing/interop/scripts").join(name))
        .arg(endpoints);
    command
}

fn packages(root: &Path, language: &str) -> PathBuf {
    root.join("testing/interop/java/target").join(language)
}

/// Installs what a client needs, unless that was done.
pub(crate) fn install(root: &Path, client: &str) -> anyhow::Result<()> {
    if client == RUST {
        let mut cargo = Command::new("cargo");
        cargo
            .args(["build", "--locked", "--manifest-path"])
            .arg(root.join("testing/interop/rust/Cargo.toml"));
        return prepare::run_checked(cargo.arg("--target-dir").arg(packages(root, "rust")));
    }
    let (language, tool) = if client == PYTHON { ("python", "python3") } else { ("node", "npm") };
    let packages = packages(root, language);
    let marker = packages.join(".made");
    if marker.exists() {
        return Ok(());
    }
    crate::report::print_line(&format!("installing RocketMQ's client {client} …"));
    std::fs::create_dir_all(&packages).with_context(|| format!("creating {}", packages.display()))?;
    if client == PYTHON {
        prepare::run_checked(Command::new(tool).args(["-m", "venv"]).arg(&packages))?;
        prepare::run_checked(Command::new(packages.join("bin/pip")).args([
            "install",
            "--quiet",
            PYTHON_PACKAGE,
        ]))?;
    } else {
        for name in ["package.json", "package-lock.json"] {
            std::fs::copy(root.join("testing/interop/scripts").join(name), packages.join(name))?;
        }
        prepare::run_checked(
            Command::new(tool).args(["ci", "--omit=dev", "--ignore-scripts"]).current_dir(&packages),
        )?;
    }
    std::fs::write(&marker, client).with_context(|| format!("writing {}", marker.display()))
}
