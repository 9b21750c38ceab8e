//! RocketMQ's 5.x clients against the manual's installation, directly and through load balancers.
//!
//! Every acknowledged message reaches a simple and a push consumer, message groups stay in order, and every open
//! transaction is checked: with all machines, after one was killed, and after it has returned.

mod frontend;
mod history;
mod lite;
mod machines;
mod worker;
mod workload;

use std::process::Command;
use std::time::{Duration, Instant};

use self::frontend::Frontend;
use self::machines::{EXTRA_BROKER, Machines};
use self::worker::ClientWorker;
use self::workload::Workload;
use crate::grpc::{self, JAVA, NODE, PYTHON};
use crate::matrix::{MatrixRow, RowPlan};
use crate::report::{self, CheckResult};
use crate::server::Flavour;
use crate::test_env::TestEnv;
use crate::{RunContext, prepare};

/// A message whose delivery was lost returns within a minute. The rest allows for a busy machine.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(100);
/// The client for Python reopens its telemetry stream, on which checks arrive, only every five minutes.
const PYTHON_TELEMETRY_INTERVAL: Duration = Duration::from_secs(300);
/// The most violations that a check prints.
const SHOWN_MAX: usize = 12;

/// The parameters of a row.
#[derive(Debug, Clone)]
pub(crate) struct ClusterSetup {
    /// Without one, clients connect to the brokers.
    frontend: Option<Frontend>,
    /// RocketMQ's broker, as a fourth broker name. Topics with queues on it are refused, and all others are served.
    pub(crate) extra_broker: Option<Flavour>,
    kills_machine: bool,
    /// Whether the clients use lite topics, and nothing else.
    is_lite: bool,
}

impl ClusterSetup {
    /// The project in `testing/interop/java` that has the row's worker.
    pub(crate) fn java_project(&self) -> &'static str {
        if self.is_lite { "lite" } else { "simple" }
    }
}

/// The rows of `--with cluster`.
pub(crate) fn rows() -> Vec<MatrixRow> {
    let kill_row = |client, frontend| {
        row(client, ClusterSetup { frontend, extra_broker: None, kills_machine: true, is_lite: false })
    };
    let mut rows = Vec::new();
    for client in [PYTHON, JAVA, NODE] {
        rows.extend(
            [None, Some(Frontend::Nginx), Some(Frontend::HaProxy)].map(|frontend| kill_row(client, frontend)),
        );
    }
    rows.extend([kill_row(NODE, Some(Frontend::NginxTcp)), kill_row(JAVA, Some(Frontend::MqProxy))]);
    rows.push(row(
        JAVA,
        ClusterSetup {
            frontend: None,
            extra_broker: Some(Flavour::Java("5.5.1")),
            kills_machine: false,
            is_lite: false,
        },
    ));
    rows
}

/// The rows of `--with lite`.
pub(crate) fn lite_rows() -> Vec<MatrixRow> {
    let lite = |(client, frontend)| {
        row(client, ClusterSetup { frontend, extra_broker: None, kills_machine: true, is_lite: true })
    };
    [(PYTHON, None), (JAVA, Some(Frontend::Nginx)), (NODE, Some(Frontend::MqProxy))].map(lite).into()
}

/// The row of `--quick`. It kills no machine, because recovery may take a minute.
pub(crate) fn quick_row() -> MatrixRow {
    row(
        JAVA,
        ClusterSetup {
            frontend: Some(Frontend::Nginx),
            extra_broker: None,
            kills_machine: false,
            is_lite: false,
        },
    )
}

fn row(client: &'static str, setup: ClusterSetup) -> MatrixRow {
    let route = setup
        .frontend
        .map_or_else(|| "directly".to_owned(), |frontend| format!("through {}", frontend.name()));
    let extra = if setup.extra_broker.is_some() { ", with RocketMQ's broker" } else { "" };
    let fault = if setup.kills_machine { "a machine killed" } else { "no fault" };
    let kind = if setup.is_lite { "lite" } else { "cluster" };
    MatrixRow::new(
        format!("{kind}: client {client}, {route}{extra}, {fault}"),
        client,
        RowPlan::Cluster(setup),
    )
}

/// Runs the row, with a check for each state of the cluster. The first failure ends the row.
pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    setup: &ClusterSetup,
) -> anyhow::Result<()> {
    env.start_namesrv(Flavour::Trireme)?;
    let machines = Machines::start(env, setup.is_lite)?;
    let frontend =
        setup.frontend.map(|frontend| frontend.start(run, env, &machines.endpoints)).transpose()?;
    let ports = match &frontend {
        Some((_, port)) => std::slice::from_ref(port),
        // This client uses one address only, so it gets that of a machine that survives.
        None if row.client == NODE => &machines.endpoints[2..],
        None => &machines.endpoints,
    };
    let mut worker = ClientWorker::start(worker_command(run, row, env, setup, ports), env.path())?;

    let mut started = Instant::now();
    let mut record_check = |name: &str, details: String, mut violations: Vec<String>| {
        if violations.len() > SHOWN_MAX {
            let extra = violations.split_off(SHOWN_MAX).len();
            violations.push(format!("and {extra} more"));
        }
        let elapsed = std::mem::replace(&mut started, Instant::now()).elapsed();
        let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let check = CheckResult { name: name.to_owned(), violations, details, millis };
        report::print_check(&row.name, &check);
        checks.push(check);
        checks.iter().all(|check| check.violations.is_empty())
    };

    if setup.is_lite {
        // The client for Node.js has no simple lite consumer.
        return lite::run_row(env, &machines, worker, row.client != NODE, record_check);
    }
    if let Some(flavour) = &setup.extra_broker {
        machines.add_master(env, flavour.clone(), "MIXED")?;
        let reason = worker.execute("producer MIXED")?.err().unwrap_or_default();
        let is_explained = reason.contains(EXTRA_BROKER) && reason.contains("not a Trireme broker");
        let violations = (!is_explained).then(|| format!("no refusal names {EXTRA_BROKER} and the reason"));
        record_check("a topic with queues on RocketMQ's broker", reason, violations.into_iter().collect());
    }

    let mut workload = Workload::start(worker)?;
    workload.send_all_kinds()?;
    // All transactions on a broker name may have been rolled back.
    let violations =
        [workload.await_deliveries(DELIVERY_TIMEOUT)?, machines.unused_topics(&["NORMAL", "FIFO", "DELAY"])?]
            .concat();
    if !record_check("all machines", workload.history.summary(), violations) || !setup.kills_machine {
        return Ok(());
    }

    workload.send_all_kinds()?;
    workload.tolerates_failures = true;
    let victim = machines.victim(env)?;
    env.server(victim)?.kill()?;
    workload.send_all_kinds()?;
    let reconnection = if row.client == PYTHON { PYTHON_TELEMETRY_INTERVAL } else { Duration::ZERO };
    let violations = workload.await_deliveries(DELIVERY_TIMEOUT + reconnection)?;
    if !record_check("a machine killed", workload.history.summary(), violations) {
        return Ok(());
    }

    env.server(victim)?.start()?;
    workload.send_all_kinds()?;
    machines.await_preferred_leaders(env)?;
    workload.send_all_kinds()?;
    let violations = workload.await_deliveries(DELIVERY_TIMEOUT)?;
    record_check("the machine restarted", workload.history.summary(), violations);
    Ok(())
}

/// The worker of the row's client, with these ports as its endpoints.
fn worker_command(
    run: &RunContext,
    row: &MatrixRow,
    env: &TestEnv<'_>,
    setup: &ClusterSetup,
    ports: &[u16],
) -> Command {
    let endpoints = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(";");
    match row.client {
        PYTHON => grpc::script(&run.root, "python", "bin/python", "worker.py", &endpoints),
        NODE => grpc::script(&run.root, "node", "", "worker.js", &endpoints),
        version => {
            // TLS is this client's default. nginx would need a certificate of its own.
            let transport = if setup.frontend == Some(Frontend::Nginx) { "plain" } else { "tls" };
            let mut java = prepare::java(env.path(), env.path(), "256m");
            java.arg("-cp")
                .arg(prepare::class_path(&run.root, &format!("{}-{version}", setup.java_project())));
            java.args(["trireme.interop.Worker", &endpoints, transport]);
            java
        }
    }
}
