//! A differential test: RocketMQ, a Trireme master and a Raft group (the three "sides") get the same seeded request
//! sequences ("episodes"). Any difference in the responses fails the row, unless `testing/interop/twin/differences.txt`
//! explains it.
//!
//! Invariant: the sides run in lockstep, and each episode has its own topics and groups.

mod known_differences;
mod normalize;
mod side;
mod steps;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use fastrand::Rng;

use self::known_differences::KnownDifferences;
use self::side::{MARKER_TOPIC, Side};
use self::steps::StepTemplate;
use crate::matrix::{MatrixRow, RowPlan};
use crate::report::{self, CheckResult};
use crate::row_runner::named_replicas;
use crate::server::Flavour;
use crate::test_env::{BROKER_NAME, TestEnv, retrying};
use crate::{RunContext, ports, wire};

pub(crate) const REFERENCE: Flavour = Flavour::Java("5.5.1");
const TRIREME_SIDES: [&str; 2] = ["master", "group"];
/// The request mixes of `steps.txt`. Each runs its episodes on its own thread.
const THEMES: [&str; 7] = ["pull", "admin", "pop", "fifo", "members", "retry", "names"];
const EPISODES_OF_THEME: u64 = 10;
const STEPS_OF_EPISODE: usize = 60;
/// How long a read-only request is retried while the sides differ: brokers register and index asynchronously.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The name prefix of a replayed episode. A name server response in which only RocketMQ differs counts only if the
/// replay confirms it.
const REPLAY_PREFIX: &str = "replay_";

/// The rows of `--with twin`.
pub(crate) fn rows() -> Vec<MatrixRow> {
    vec![MatrixRow::new("twin: a master, a group and 5.5.1 respond alike", "5.5.1", RowPlan::Twin)]
}

/// What the episodes of a run share.
struct DifferentialTest<'a> {
    run: &'a RunContext,
    steps: Vec<StepTemplate<'a>>,
    known: KnownDifferences<'a>,
    /// The port of each side's name server, RocketMQ's first.
    ports: Vec<u16>,
}

/// What the episodes of a theme have found.
#[derive(Default)]
struct ThemeStats {
    requests: usize,
    explained: usize,
    cut_short: usize,
    /// The first example of each kind of difference.
    unexplained: BTreeMap<String, String>,
    /// Every request, with RocketMQ's response code and the differences.
    transcript: String,
}

/// Runs the row, with one check for each theme.
pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
) -> anyhow::Result<()> {
    let read = |name| std::fs::read_to_string(run.root.join("testing/interop/twin").join(name));
    let (steps, known) = (read("steps.txt")?, read("differences.txt")?);
    let (steps, known) = (steps::parse(&steps)?, KnownDifferences::parse(&known)?);
    // Each side has a name server, so that all have the same broker name.
    let (mut rocketmq, mut master) = (TestEnv::new(run)?, TestEnv::new(run)?);
    let trireme = if run.reference { REFERENCE } else { Flavour::Trireme };
    let ports = vec![
        start(&mut rocketmq, &REFERENCE, false)?,
        start(&mut master, &trireme, false)?,
        start(env, &trireme, !run.reference)?,
    ];
    let (twin, started) = (&DifferentialTest { run, steps, known, ports }, Instant::now());
    let all_stats = std::thread::scope(|scope| {
        let start = |theme: &'static str| scope.spawn(move || twin.run_theme(theme));
        // Run `names` last and alone: RocketMQ's registrations for other themes can be reordered.
        let [together @ .., names] = THEMES;
        let mut all_stats = Vec::from(together.map(start).map(|thread| thread.join()));
        all_stats.push(start(names).join());
        all_stats
    });
    for (theme, stats) in THEMES.into_iter().zip(all_stats) {
        let ThemeStats { requests, explained, cut_short, unexplained, transcript } =
            stats.map_err(|_| anyhow!("the theme {theme} panicked"))??;
        std::fs::write(env.path().join(format!("{theme}.txt")), transcript)?;
        let check = CheckResult {
            name: theme.to_owned(),
            violations: unexplained.into_values().collect(),
            details: format!(
                "seed {}, {requests} requests, {explained} with a listed difference, {cut_short} episodes cut short",
                run.seed
            ),
            millis: started.elapsed().as_millis() as u64,
        };
        report::print_check(&row.name, &check);
        checks.push(check);
    }
    Ok(())
}

/// Starts one side, and returns the port of its name server.
fn start(env: &mut TestEnv<'_>, flavour: &Flavour, is_group: bool) -> anyhow::Result<u16> {
    // Nothing comes due during a run, and a busy machine causes no election.
    let keys = [
        ("messageDelayLevel", &*["2h"; 18].join(" ")),
        ("transactionCheckInterval", "7200000"),
        ("transactionTimeOut", "7200000"),
        ("enablePropertyFilter", "true"),
        // RocketMQ's behaviour. By default, our pulls stop before a message that only another member's filter matches.
        ("filterChangeWaitSeconds", "0"),
        ("mappedFileSizeConsumeQueue", "6000"),
        ("raftElectionTimeoutMin", "4000"),
        ("raftElectionTimeoutMax", "6000"),
    ]
    .map(|(key, value)| (key, value.to_owned()));
    env.start_namesrv(flavour.clone())?;
    let mut servers = if is_group {
        named_replicas(env, flavour, BROKER_NAME, "", None, &keys)?
    } else {
        vec![env.broker("broker", flavour.clone(), ports::allocate()?, &env.path().join("store"), &keys)]
    };
    servers[0].jvm_options = &["-Dtls.server.mode=disabled"];
    env.add_all(servers)?;
    let leader = env.execute("leader")?;
    let port = env.server(&leader)?.port;
    retrying("a topic", || wire::create_topic(port, MARKER_TOPIC, ""))?;
    Ok(env.namesrv_port())
}

impl DifferentialTest<'_> {
    fn run_theme(&self, theme: &str) -> anyhow::Result<ThemeStats> {
        let mut stats = ThemeStats::default();
        let mut rng = Rng::with_seed(
            theme.bytes().fold(self.run.seed, |seed, byte| seed.rotate_left(8) ^ u64::from(byte)),
        );
        for number in 0..EPISODES_OF_THEME {
            self.run_episode(theme, &format!("{theme}{number}_"), rng.fork(), &mut stats)?;
        }
        Ok(stats)
    }

    /// The ports of each side's name server, and of its master or leader.
    fn leaders(&self) -> anyhow::Result<Vec<(u16, u16)>> {
        let leader = |port| wire::master_port(&wire::cluster_info(port)?).context("no id 0");
        self.ports.iter().map(|&port| Ok((port, retrying("a leader", || leader(port))?))).collect()
    }

    /// Runs one episode. It ends early if the sides' states diverge, or if a busy machine causes a leader change.
    fn run_episode(
        &self,
        theme: &str,
        prefix: &str,
        mut rng: Rng,
        stats: &mut ThemeStats,
    ) -> anyhow::Result<()> {
        let (leaders, at_start) = (self.leaders()?, rng.clone());
        let sides =
            leaders.iter().map(|&(namesrv, broker)| Side::connect(namesrv, broker, prefix, theme == "fifo"));
        let mut sides = sides.collect::<anyhow::Result<Vec<_>>>()?;
        let mut times = Vec::new();
        for (number, step) in
            steps::draw(&self.steps, theme, STEPS_OF_EPISODE, &mut rng).into_iter().enumerate()
        {
            times.push(time_between_steps()?);
            let (rng, step_id) = (rng.fork(), format!("{prefix}{number}"));
            let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
            let (request, differences) = loop {
                let results = sides.iter_mut().map(|side| side.execute(step, rng.clone(), &times));
                let mut results = results
                    .collect::<anyhow::Result<Vec<_>>>()
                    .with_context(|| format!("{step_id} {}", step.name))?;
                let (request, mut rocketmq) = results.remove(0);
                if self.run.lie.is_some() {
                    rocketmq.insert("code".to_owned(), "misread".to_owned());
                }
                let side_differences = |(side, (_, trireme))| {
                    normalize::differences(&rocketmq, &trireme)
                        .into_iter()
                        .map(move |line| (side, format!("{} {line}", step.name)))
                };
                let differences: Vec<(&str, String)> =
                    TRIREME_SIDES.into_iter().zip(results).flat_map(side_differences).collect();
                let is_explained =
                    differences.iter().all(|(side, line)| self.known.find(side, line).is_some());
                if !is_explained && self.leaders()? != leaders {
                    stats.cut_short += 1;
                    return Ok(());
                }
                if is_explained || !step.has("reads") || Instant::now() > deadline {
                    // RocketMQ registers changes asynchronously, so its name server may end up with a stale one.
                    let has_both = TRIREME_SIDES.iter().all(|trireme| {
                        differences
                            .iter()
                            .any(|(side, line)| side == trireme && self.known.find(side, line).is_none())
                    });
                    if step.has("at=namesrv") && has_both && !prefix.starts_with(REPLAY_PREFIX) {
                        return self.run_episode(theme, &format!("{REPLAY_PREFIX}{prefix}"), at_start, stats);
                    }
                    break (request, differences);
                }
                std::thread::sleep(CONVERGENCE_TIMEOUT / 30);
            };
            if request.is_empty() && differences.is_empty() {
                continue;
            }
            writeln!(stats.transcript, "{step_id} {} {request}", step.name)?;
            let (mut ends, mut is_explained) = (false, !differences.is_empty());
            for (side, line) in differences {
                writeln!(stats.transcript, "    {side}: {line}")?;
                if let Some(entry) = self.known.find(side, &line) {
                    ends |= entry.ends_episode;
                    continue;
                }
                (ends, is_explained) = (ends || (!step.has("reads") && line.contains(" code: ")), false);
                let kind = line
                    .split(": ")
                    .next()
                    .unwrap_or_default()
                    .replace(|letter: char| letter.is_ascii_digit(), "");
                stats.unexplained.entry(kind).or_insert_with(|| format!("{line} ({side}, step {step_id})"));
            }
            stats.requests += 1;
            stats.explained += usize::from(is_explained);
            if ends {
                stats.cut_short += 1;
                break;
            }
        }
        Ok(())
    }
}

/// A time that is after the store times of all earlier steps, and before those of the next.
fn time_between_steps() -> anyhow::Result<u128> {
    const TICK: Duration = Duration::from_millis(2);
    std::thread::sleep(TICK);
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    std::thread::sleep(TICK);
    Ok(now)
}
