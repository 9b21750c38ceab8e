//! Tests static topics with `rocketmq-streams` jobs and RocketMQ's `mqadmin`, before and after a broker stops.

use crate::matrix::{MatrixRow, RowPlan};
use crate::report::CheckResult;
use crate::row_runner::named_replicas;
use crate::server::Flavour;
use crate::suite::run_checks;
use crate::test_env::TestEnv;
use crate::{RunContext, ports, prepare};

/// The version of the library.
pub(crate) const VERSION: &str = "1.1.1";
const JAVA: Flavour = Flavour::Java("5.5.1");

/// The brokers of a row. With several broker names, the ids of logical and physical queues differ.
#[derive(Debug, Clone)]
pub(crate) enum StreamsSetup {
    /// One master, which is restarted.
    Master,
    /// Raft groups with these names. A leader is killed.
    Groups(&'static [&'static str]),
    /// Two masters, and a broker of the other kind that takes over the store of the first.
    Replaced { from: Flavour, by: Flavour },
}

impl StreamsSetup {
    /// The brokers that it starts.
    pub(crate) fn flavours(&self) -> Vec<Flavour> {
        match self {
            Self::Master | Self::Groups(_) => vec![Flavour::Trireme],
            Self::Replaced { from, by } => vec![from.clone(), by.clone()],
        }
    }
}

/// The rows of `--with streams`.
pub(crate) fn rows() -> Vec<MatrixRow> {
    let row = |name, setup| MatrixRow::new(format!("streams: {name}"), VERSION, RowPlan::Streams(setup));
    vec![
        row("a master", StreamsSetup::Master),
        row("a group", StreamsSetup::Groups(&["broker-a"])),
        row("two groups", StreamsSetup::Groups(&["broker-a", "broker-b"])),
        row("ours takes over from 5.5.1", StreamsSetup::Replaced { from: JAVA, by: Flavour::Trireme }),
        row("5.5.1 takes over from ours", StreamsSetup::Replaced { from: Flavour::Trireme, by: JAVA }),
    ]
}

/// Runs the row, with a check for each step of `testing/interop/java/streams`.
pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    setup: &StreamsSetup,
) -> anyhow::Result<()> {
    let actual = |flavour| row.effective_flavour(flavour, run.reference);
    env.start_namesrv(actual(&Flavour::Trireme))?;
    let master = |env: &TestEnv<'_>, server: &str, name: &str, flavour, port| {
        let store = env.path().join(format!("store-{name}"));
        env.broker(server, actual(flavour), port, &store, &[("brokerName", name.to_owned())])
    };
    let end = match setup {
        StreamsSetup::Master => {
            env.add(master(env, "a", "broker-a", &Flavour::Trireme, ports::allocate()?))?;
            "restart"
        }
        StreamsSetup::Groups(names) => {
            for name in *names {
                let keys = [("brokerName", (*name).to_owned())];
                env.add_all(named_replicas(env, &actual(&Flavour::Trireme), name, name, None, &keys)?)?;
            }
            "kill"
        }
        StreamsSetup::Replaced { from, by } => {
            let port = ports::allocate()?;
            env.add(master(env, "a", "broker-a", from, port))?;
            env.add(master(env, "b", "broker-b", &Flavour::Trireme, ports::allocate()?))?;
            env.register(master(env, "successor", "broker-a", by, port));
            "replace"
        }
    };
    let is_trireme = setup
        .flavours()
        .iter()
        .all(|flavour| row.effective_flavour(flavour, run.reference) == Flavour::Trireme);
    let mut java = prepare::java(env.path(), env.path(), "512m");
    java.arg(format!("-Djava.io.tmpdir={}", env.path().display()))
        .arg("-cp")
        .arg(prepare::class_path(&run.root, &format!("streams-{VERSION}")))
        .args(["trireme.interop.Streams", &env.namesrv(), if is_trireme { "ours" } else { "theirs" }, end]);
    run_checks(run, row, env, &mut java, "streams.log", checks)
}
