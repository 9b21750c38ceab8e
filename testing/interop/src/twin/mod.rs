//! RocketMQ, a master and a Raft group get the same seeded sequences of requests. Every difference between the responses fails the row,
//! unless `testing/interop/twin/differences.txt` gives its reason.
//!
//! Always true: the three sides take each step before any takes the next, and each episode has topics and groups of its own.

mod known;
mod seen;
mod side;
mod steps;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use fastrand::Rng;

use self::known::Known;
use self::side::{MARKS, Side};
use self::steps::Step;
use crate::row::replicas_of;
use crate::rows::{Plan, Row};
use crate::server::Flavour;
use crate::stage::{BROKER_NAME, Stage, retrying};
use crate::table::{self, Check};
use crate::{Run, ports, wire};

pub(crate) const REFERENCE: Flavour = Flavour::Java("5.5.0");
const OURS: [&str; 2] = ["master", "group"];
/// Each has a thread, which plays its episodes.
const THEMES: [&str; 7] = ["pull", "admin", "pop", "fifo", "members", "retry", "names"];
const EPISODES_OF_THEME: u64 = 10;
const STEPS_OF_EPISODE: usize = 60;
/// How long a request that only reads is repeated while the sides differ: brokers register, and index, after they have responded.
const AGREE_WITHIN: Duration = Duration::from_secs(3);
/// Begins the names of an episode's second run. A name server's response in which only RocketMQ differs must do so in both.
const REPLAY: &str = "replay_";

/// The rows of `--with twin`.
pub(crate) fn rows() -> Vec<Row> {
    vec![Row::new("twin: a master, a group and 5.5.0 respond alike", "5.5.0", Plan::Twin)]
}

/// What the episodes of a run share.
struct Twin<'a> {
    run: &'a Run,
    steps: Vec<Step<'a>>,
    known: Known<'a>,
    /// The port of each side's name server, RocketMQ's first.
    ports: Vec<u16>,
}

/// What the episodes of a theme have found.
#[derive(Default)]
struct Tally {
    requests: usize,
    explained: usize,
    cut_short: usize,
    /// The first example of each kind of difference.
    unexplained: BTreeMap<String, String>,
    /// Every request, with RocketMQ's response code and the differences.
    transcript: String,
}

/// Plays the row, with one check for each theme.
pub(crate) fn play(
    run: &Run,
    row: &Row,
    stage: &mut Stage<'_>,
    checks: &mut Vec<Check>,
) -> anyhow::Result<()> {
    let read = |name| std::fs::read_to_string(run.root.join("testing/interop/twin").join(name));
    let (steps, known) = (read("steps.txt")?, read("differences.txt")?);
    let (steps, known) = (steps::parse(&steps)?, Known::parse(&known)?);
    // Each side has a name server, so that all have the same broker name.
    let (mut theirs, mut master) = (Stage::new(run)?, Stage::new(run)?);
    let ours = if run.reference { REFERENCE } else { Flavour::Ours };
    let ports = vec![
        start(&mut theirs, &REFERENCE, false)?,
        start(&mut master, &ours, false)?,
        start(stage, &ours, !run.reference)?,
    ];
    let (twin, began) = (&Twin { run, steps, known, ports }, Instant::now());
    let tallies = std::thread::scope(|scope| {
        let start = |theme: &'static str| scope.spawn(move || twin.theme(theme));
        // The name servers come last, and alone: RocketMQ's registrations for other themes overtake each other.
        let [together @ .., names] = THEMES;
        let mut tallies = Vec::from(together.map(start).map(|thread| thread.join()));
        tallies.push(start(names).join());
        tallies
    });
    for (theme, tally) in THEMES.into_iter().zip(tallies) {
        let Tally { requests, explained, cut_short, unexplained, transcript } =
            tally.map_err(|_| anyhow!("the theme {theme} panicked"))??;
        std::fs::write(stage.path().join(format!("{theme}.txt")), transcript)?;
        let check = Check {
            name: theme.to_owned(),
            broken: unexplained.into_values().collect(),
            saw: format!(
                "seed {}, {requests} requests, {explained} with a listed difference, {cut_short} episodes cut short",
                run.seed
            ),
            millis: began.elapsed().as_millis() as u64,
        };
        table::print_check(&row.name, &check);
        checks.push(check);
    }
    Ok(())
}

/// Returns the port of the name server.
fn start(stage: &mut Stage<'_>, flavour: &Flavour, is_group: bool) -> anyhow::Result<u16> {
    // Nothing comes due during a run, and a busy machine causes no election.
    let keys = [
        ("messageDelayLevel", &*["2h"; 18].join(" ")),
        ("transactionCheckInterval", "7200000"),
        ("transactionTimeOut", "7200000"),
        ("enablePropertyFilter", "true"),
        ("mappedFileSizeConsumeQueue", "6000"),
        ("raftElectionTimeoutMin", "4000"),
        ("raftElectionTimeoutMax", "6000"),
    ]
    .map(|(key, value)| (key, value.to_owned()));
    stage.start_namesrv(flavour.clone())?;
    let mut servers = if is_group {
        replicas_of(stage, flavour, BROKER_NAME, "", None, &keys)?
    } else {
        vec![stage.broker("broker", flavour.clone(), ports::take()?, &stage.path().join("store"), &keys)]
    };
    servers[0].jvm_options = &["-Dtls.server.mode=disabled"];
    stage.add_all(servers)?;
    let leader = stage.obey("leader")?;
    let port = stage.server(&leader)?.port;
    retrying("a topic", || wire::create_topic(port, MARKS, ""))?;
    Ok(stage.namesrv_port())
}

impl Twin<'_> {
    fn theme(&self, theme: &str) -> anyhow::Result<Tally> {
        let mut tally = Tally::default();
        let mut random = Rng::with_seed(
            theme.bytes().fold(self.run.seed, |seed, byte| seed.rotate_left(8) ^ u64::from(byte)),
        );
        for number in 0..EPISODES_OF_THEME {
            self.episode(theme, &format!("{theme}{number}_"), random.fork(), &mut tally)?;
        }
        Ok(tally)
    }

    /// The ports of each side's name server, and of its master or leader.
    fn leaders(&self) -> anyhow::Result<Vec<(u16, u16)>> {
        let leader = |port| wire::master_port(&wire::cluster_info(port)?).context("no id 0");
        self.ports.iter().map(|&port| Ok((port, retrying("a leader", || leader(port))?))).collect()
    }

    /// It ends at a difference after which the sides have different states, and when a leader that a busy machine stalls hands over.
    fn episode(&self, theme: &str, prefix: &str, mut random: Rng, tally: &mut Tally) -> anyhow::Result<()> {
        let (leaders, at_start) = (self.leaders()?, random.clone());
        let sides = leaders.iter().map(|ports| Side::connect(*ports, prefix, theme == "fifo"));
        let mut sides = sides.collect::<anyhow::Result<Vec<_>>>()?;
        let mut times = Vec::new();
        for (number, step) in
            steps::draw(&self.steps, theme, STEPS_OF_EPISODE, &mut random).into_iter().enumerate()
        {
            times.push(time_between_steps()?);
            let (random, place) = (random.fork(), format!("{prefix}{number}"));
            let deadline = Instant::now() + AGREE_WITHIN;
            let (request, found) = loop {
                let taken = sides.iter_mut().map(|side| side.take(step, random.clone(), &times));
                let mut taken = taken
                    .collect::<anyhow::Result<Vec<_>>>()
                    .with_context(|| format!("{place} {}", step.name))?;
                let (request, mut theirs) = taken.remove(0);
                if self.run.lie.is_some() {
                    theirs.insert("code".to_owned(), "misread".to_owned());
                }
                let of_side = |(side, (_, ours))| {
                    seen::differences(&theirs, &ours)
                        .into_iter()
                        .map(move |line| (side, format!("{} {line}", step.name)))
                };
                let found: Vec<(&str, String)> = OURS.into_iter().zip(taken).flat_map(of_side).collect();
                let is_explained = found.iter().all(|(side, line)| self.known.find(side, line).is_some());
                if !is_explained && self.leaders()? != leaders {
                    tally.cut_short += 1;
                    return Ok(());
                }
                if is_explained || !step.has("reads") || Instant::now() > deadline {
                    // RocketMQ registers a change in the background, and its name server may be left with the one before.
                    let has_both = OURS.iter().all(|ours| {
                        found.iter().any(|(side, line)| side == ours && self.known.find(side, line).is_none())
                    });
                    if step.has("at=namesrv") && has_both && !prefix.starts_with(REPLAY) {
                        return self.episode(theme, &format!("{REPLAY}{prefix}"), at_start, tally);
                    }
                    break (request, found);
                }
                std::thread::sleep(AGREE_WITHIN / 30);
            };
            if request.is_empty() && found.is_empty() {
                continue;
            }
            writeln!(tally.transcript, "{place} {} {request}", step.name)?;
            let (mut ends, mut is_explained) = (false, !found.is_empty());
            for (side, line) in found {
                writeln!(tally.transcript, "    {side}: {line}")?;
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
                tally.unexplained.entry(kind).or_insert_with(|| format!("{line} ({side}, step {place})"));
            }
            tally.requests += 1;
            tally.explained += usize::from(is_explained);
            if ends {
                tally.cut_short += 1;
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
