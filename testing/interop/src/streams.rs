//! Static topics: the jobs of `rocketmq-streams` and RocketMQ's `mqadmin`, before and after a broker has ended.

use crate::row::replicas_of;
use crate::rows::{Plan, Row};
use crate::server::Flavour;
use crate::stage::Stage;
use crate::suite::run_checks;
use crate::table::Check;
use crate::{Run, ports, prepare};

/// The version of the library.
pub(crate) const VERSION: &str = "1.1.1";
const JAVA: Flavour = Flavour::Java("5.5.0");

/// The brokers of a row. With several broker names, the ids of logical and physical queues differ.
#[derive(Debug, Clone)]
pub(crate) enum Setup {
    /// One master, which is restarted.
    Master,
    /// Raft groups with these names. A leader is killed.
    Groups(&'static [&'static str]),
    /// Two masters, and a broker of the other kind that takes over the store of the first.
    Replaced { from: Flavour, by: Flavour },
}

impl Setup {
    /// The brokers that it starts.
    pub(crate) fn flavours(&self) -> Vec<Flavour> {
        match self {
            Self::Master | Self::Groups(_) => vec![Flavour::Ours],
            Self::Replaced { from, by } => vec![from.clone(), by.clone()],
        }
    }
}

/// The rows of `--with streams`.
pub(crate) fn rows() -> Vec<Row> {
    let row = |name, setup| Row::new(format!("streams: {name}"), VERSION, Plan::Streams(setup));
    vec![
        row("a master", Setup::Master),
        row("a group", Setup::Groups(&["broker-a"])),
        row("two groups", Setup::Groups(&["broker-a", "broker-b"])),
        row("ours takes over from 5.5.0", Setup::Replaced { from: JAVA, by: Flavour::Ours }),
        row("5.5.0 takes over from ours", Setup::Replaced { from: Flavour::Ours, by: JAVA }),
    ]
}

/// Plays the row: a check for each step of `testing/interop/java/streams`.
pub(crate) fn play(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
    setup: &Setup,
) -> anyhow::Result<()> {
    let actual = |flavour| row.actual(flavour, run.reference);
    stage.start_namesrv(actual(&Flavour::Ours))?;
    let master = |stage: &Stage<'_>, server: &str, name: &str, flavour, port| {
        let store = stage.path().join(format!("store-{name}"));
        stage.broker(server, actual(flavour), port, &store, &[("brokerName", name.to_owned())])
    };
    let end = match setup {
        Setup::Master => {
            stage.add(master(stage, "a", "broker-a", &Flavour::Ours, ports::take()?))?;
            "restart"
        }
        Setup::Groups(names) => {
            for name in *names {
                let keys = [("brokerName", (*name).to_owned())];
                stage.add_all(replicas_of(stage, &actual(&Flavour::Ours), name, name, None, &keys)?)?;
            }
            "kill"
        }
        Setup::Replaced { from, by } => {
            let port = ports::take()?;
            stage.add(master(stage, "a", "broker-a", from, port))?;
            stage.add(master(stage, "b", "broker-b", &Flavour::Ours, ports::take()?))?;
            stage.keep(master(stage, "successor", "broker-a", by, port));
            "replace"
        }
    };
    let is_ours = setup.flavours().iter().all(|flavour| row.actual(flavour, run.reference) == Flavour::Ours);
    let mut java = prepare::java(stage.path(), stage.path(), "512m");
    java.arg(format!("-Djava.io.tmpdir={}", stage.path().display()))
        .arg("-cp")
        .arg(prepare::class_path(&run.root, &format!("streams-{VERSION}")))
        .args(["trireme.interop.Streams", &stage.namesrv(), if is_ours { "ours" } else { "theirs" }, end]);
    run_checks(run, row, stage, &mut java, "streams.log", checks)
}
