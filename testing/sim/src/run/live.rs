//! Runs a cluster under load and faults, and judges what its clients saw.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use disk::Rare;
use parking_lot::Mutex;
use runtime::Runtime;
use runtime::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use workloads::Dice;
use workloads::check::log::Drain;
use workloads::check::loss::Promise;
use workloads::check::{self, Excuse, Finding, Incidents, Outage, leases};
use workloads::history::{Event, FaultNote, Recorder, pair};
use workloads::view::{ClusterView, Member, Probe};
use workloads::workload::{Field, Kind, Run, Workload, administer, check_administration, observe};

use super::added_topic::AddedTopic;
use super::backlog::Backlog;
use super::deletions::DeletionBound;
use super::deployment::Deployment;
use super::leaders::{self, Leaders};
use super::library::{Library, Seen};
use super::reuse::Reuse;
use super::scenario::Scenario;
use super::{aging, archive, digests, first_start, hash_keys, logs, outages, panics, stored, tiered};
use crate::fault::{FIRST_TOPIC, Fault, Injector, Planned};
use crate::world::{BEGIN_MS, Cluster, Shape, UNMOUNTED, is_own_end};

/// A cluster without faults must serve all clients within this time.
const SERVES_WITHIN: Duration = Duration::from_secs(60);
/// How long clients continue after the last fault.
const SETTLES: Duration = Duration::from_secs(20);
/// Time between two checks for processes that have ended and are started again.
const RESTARTS: Duration = Duration::from_millis(500);
/// Operations a second: a run has some thousand.
const RATE: u32 = 6;
/// The same with push consumers: each message wakes dozens of receives.
const PUSH_RATE: u32 = 2;
/// A factor for the pauses of clients, compared with real processes.
const CALM: u32 = 30;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The anomalies; empty for a run without any.
    pub findings: Vec<String>,
    /// How often the checkers used each excuse.
    pub excused: BTreeMap<Excuse, u64>,
    /// When leaders and masters were lost under the load.
    pub outages: Vec<Outage>,
    /// The operations of clients, their results, and the faults.
    pub history: Vec<Event>,
    /// What the clients of the library sent and consumed.
    pub of_library: Seen,
    /// Requests of clients.
    pub requests: usize,
    /// How long it took on the simulated clock.
    pub simulated: Duration,
}

/// Carries out a run on the calling thread. Only the first run of a process repeats exactly: tokio seeds its random
/// numbers from a counter of the process.
pub fn run(scenario: &Scenario) -> Outcome {
    let (mut outcome, panics) = simulate(scenario.seed, live(scenario));
    outcome.findings.extend(panics);
    outcome
}

/// Runs `work` on simulated time, on the calling thread, which must be new. Also returns the panics that tasks have had.
pub fn simulate<T>(seed: u64, work: impl Future<Output = T>) -> (T, Vec<String>) {
    panics::watch();
    hash_keys::draw_from(Dice::new(seed).fork("hash keys"));
    let mut tokio = tokio::runtime::Builder::new_current_thread();
    let tokio = tokio.enable_time().start_paused(true).build().expect("a runtime");
    let work = Box::pin(work);
    let result = tokio.block_on(async {
        logs::begin();
        work.await
    });
    drop(tokio);
    (result, panics::take())
}

async fn live(scenario: &Scenario) -> Outcome {
    let began = Instant::now();
    let dice = Dice::new(scenario.seed);
    let chance = Runtime::simulated(dice.fork("world").roll(), BEGIN_MS);
    let mut cluster = Cluster::new(scenario.shape, scenario.name_servers, scenario.keys(), &chance);
    if scenario.is_generated {
        cluster.use_generated_settings();
    }
    if scenario.has_late_names {
        first_start::hide_names(&cluster);
    }
    if scenario.workload == Kind::Tiered {
        tiered::let_settings_differ(&mut cluster, dice.fork("own settings"));
    }
    cluster.start_all();
    let view = Arc::new(cluster.view(&chance));
    let cluster = Arc::new(Mutex::new(cluster));
    let (recorder, recorded) = Recorder::in_memory();
    let sampled: Arc<Mutex<Sampled>> = Arc::default();
    let keeping = tokio::spawn(keep_up(Arc::clone(&cluster), Arc::clone(&view), Arc::clone(&sampled)));
    let mut of_first_start = Vec::new();
    if scenario.has_late_names {
        of_first_start = first_start::run(&cluster, &chance, dice.fork("first start")).await;
    }
    if scenario.is_generated {
        of_first_start.extend(create_filler_topic(&view).await.err());
    }
    let groups = scenario.shape.groups().filter(|_| scenario.shape.is_raft());
    let leaders = Arc::new(Mutex::new(groups.map(|_| Leaders::default()).collect::<Vec<_>>()));
    let watching = tokio::spawn(leaders::watch(Arc::clone(&cluster), recorder.clone(), Arc::clone(&leaders)));
    let is_tiered = scenario.workload == Kind::Tiered;
    let emptying = (is_tiered && scenario.shape == Shape::Pair)
        .then(|| tokio::spawn(tiered::empty_lagging_slave(Arc::clone(&cluster))));

    let (mut witness, mut added) = (None, None);
    if scenario.threatens_copies {
        let created = AddedTopic::new(&view, dice.fork("added topic"));
        added = tokio::time::timeout(SERVES_WITHIN, created).await.ok();
        witness =
            tokio::time::timeout(SERVES_WITHIN, aging::age(&cluster, &view, dice.fork("age"))).await.ok();
    }
    let mut backlog = None;
    if scenario.has_backlog {
        let begun = Backlog::begin(&cluster, &view, scenario.workload == Kind::Lite, dice.fork("weekend"));
        backlog = tokio::time::timeout(SERVES_WITHIN, begun).await.ok();
    }
    let witnessing = witness.as_ref().map(|witness| witness.start(&dice.fork("witness")));
    let adding = added.as_ref().map(AddedTopic::start);
    let workload = scenario.workload.make();
    let views = scenario.shape.groups().map(|group| cluster.lock().view_of(group, &chance));
    let library = scenario.has_library.then(|| Library::start(views.collect()));
    let reuse = scenario.has_reuse.then(|| Reuse::start(Arc::clone(&view), dice.fork("reusing program")));
    let deployment =
        scenario.has_deployment.then(|| Deployment::start(Arc::clone(&view), dice.fork("deployed programs")));
    let votes_before = Rare::VoteWithoutEntries.count();
    let loading = load(scenario, &cluster, &view, &recorder, workload.as_ref(), &dice);
    let (drained, outages) = outages::during(&cluster, &recorder, loading).await;
    // Such a voter cannot know whether the other disks have lost the same entries.
    let leaves_out = Rare::VoteWithoutEntries.count() > votes_before
        && scenario.faults.iter().any(|planned| planned.fault.loses_bytes());
    let of_library = match library {
        Some(library) => library.finish().await,
        None => Default::default(),
    };
    let has_damage = scenario.faults.iter().any(|planned| planned.fault == Fault::DamagedLogs);
    let of_reuse = match reuse {
        Some(reuse) => reuse.finish(has_damage).await,
        None => Vec::new(),
    };
    let of_deployment = match deployment {
        Some(deployment) => deployment.finish().await,
        None => Vec::new(),
    };
    drop((witnessing, adding));
    let mut of_copies = Vec::new();
    if let Some((witness, added)) = witness.zip(added) {
        of_copies.extend(aging::check_deleted(&cluster, 0, SERVES_WITHIN).await.err());
        of_copies.extend(witness.finish().await);
        of_copies.extend(added.finish(SERVES_WITHIN).await.err());
    } else if let Some(backlog) = backlog {
        of_copies.extend(backlog.finish(&cluster, SERVES_WITHIN).await.err());
    } else if scenario.threatens_copies || scenario.has_backlog {
        of_copies.push("a new cluster does not fill its segments".to_owned());
    }
    let mut of_episodes = Vec::new();
    for episode in &scenario.episodes {
        let since = recorder.now();
        let before = episode.has_generations().then(|| leaders.lock().clone());
        of_episodes.extend(episode.run(&cluster, &view, &dice).await);
        if let Some(before) = before {
            *leaders.lock() = before.into_iter().map(Leaders::in_next_generation).collect();
        }
        leaders.lock().iter_mut().for_each(|leaders| leaders.excuse_since(since));
    }
    let of_bucket = if is_tiered { tiered::check(&cluster).await.err() } else { None };
    // Only the scrub finds damage in what no consumer reads, and a pass may begin an hour later.
    cluster.lock().undo_damage();
    let mut stored = Vec::new();
    for group in scenario.shape.groups() {
        stored.push(stored::compare(&cluster, group, SERVES_WITHIN).await);
    }
    let unconfirmed = digests::unconfirmed(&cluster, SERVES_WITHIN).await;
    let last_finding = match scenario.last_fault.filter(|_| drained.is_ok()) {
        Some(fault) => fault.strike(&cluster, &view, dice.fork("last strength")).await.err(),
        None => None,
    };
    let mut of_archive = None;
    if is_tiered && drained.is_ok() && of_bucket.is_none() {
        let since = recorder.now();
        of_archive = archive::run(&cluster, &view).await.err();
        leaders.lock().iter_mut().for_each(|leaders| leaders.excuse_since(since));
    }
    let mut of_liveness = None;
    if let Some(liveness) = scenario.liveness.filter(|_| drained.is_ok()) {
        let since = recorder.now();
        of_liveness = liveness.run(&cluster, &view, dice.fork("liveness phase")).await.err();
        leaders.lock().iter_mut().for_each(|leaders| leaders.excuse_since(since));
    }
    keeping.abort();
    watching.abort();
    emptying.into_iter().for_each(|emptying| emptying.abort());
    let history = recorded.take();
    let Sampled { ends, diverged, deletions } = std::mem::take(&mut *sampled.lock());
    let of_ends = ends
        .into_iter()
        .filter(|((_, reason), _)| !is_due(reason, &scenario.faults))
        .map(|((machine, reason), times)| format!("the process of {machine} ended {times} times: {reason}"));
    let mut findings = Vec::from_iter(of_first_start.into_iter().chain(of_ends));
    findings.extend(deletions.into_values().filter_map(|bound| bound.finding));
    findings.extend(of_copies);
    let judged = judge(&history, &outages, drained, workload.as_ref(), &view, scenario, leaves_out);
    let mut judged = judged.map_err(|why| findings.push(why)).unwrap_or_default();
    let has_failed_restore = Rare::FailedRestore.count() > 0 && has_failed_sync(&scenario.faults);
    judged.push(digests::judge(&diverged, has_failed_restore));
    let mut excused = BTreeMap::new();
    for (excuse, times) in judged.iter().flat_map(|finding| &finding.excused) {
        *excused.entry(*excuse).or_default() += times;
    }
    findings.extend(judged.iter().chain(&stored).flat_map(Finding::failures));
    findings.extend(unconfirmed);
    findings.extend(of_library.findings());
    findings.extend(leaders.lock().iter().flat_map(|leaders| leaders.findings(&history)));
    findings.extend(last_finding);
    findings.extend(of_episodes);
    findings.extend(of_reuse);
    findings.extend(of_deployment);
    findings.extend(of_bucket.or(of_archive));
    findings.extend(of_liveness.map(|finding| format!("liveness: {finding}")));
    let requests = history.iter().filter(|event| event.call.is_some()).count() + of_library.sends.len();
    // The tasks of the machines have to end before the runtime.
    cluster.lock().machines().for_each(|machine| machine.kill());
    tokio::time::sleep(Duration::from_millis(1)).await;
    Outcome { findings, excused, outages, history, of_library, requests, simulated: began.elapsed() }
}

/// Creates the topic with which faults fill segments. With the generated settings, a send creates no topic.
async fn create_filler_topic(view: &Arc<ClusterView>) -> Result<(), String> {
    let probe = Probe::new(Arc::clone(view));
    let created = async {
        while !probe.make_topic(0, FIRST_TOPIC, 1).await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(SERVES_WITHIN, created)
        .await
        .map_err(|_| "a new cluster creates no topic".to_owned())
}

/// The whole load, from the first topic to the last message. The error names what the cluster did not do in time.
async fn load(
    scenario: &Scenario,
    cluster: &Arc<Mutex<Cluster>>,
    view: &Arc<ClusterView>,
    recorder: &Recorder,
    workload: &dyn Workload,
    dice: &Dice,
) -> Result<Vec<Drain>, String> {
    let (stop, stopped) = watch::channel(false);
    let mut field = Field::new(Arc::clone(view), recorder.clone(), dice.fork("workload"), stopped);
    let (rate, settles) = if scenario.workload.is_push() {
        (PUSH_RATE, SETTLES + leases::CALM_NEEDED)
    } else {
        (RATE, SETTLES)
    };
    (field.rate, field.calm, field.body_bytes) = (rate, CALM, scenario.body_bytes);
    let view_of = |group| Arc::new(cluster.lock().view_of(group, &view.runtime));
    field.other_names = scenario.shape.groups().skip(1).map(view_of).collect();
    let prepared = async {
        while !workload.prepare(&field).await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(SERVES_WITHIN, prepared)
        .await
        .map_err(|_| "a new cluster does not serve".to_owned())?;
    let mut lanes = JoinSet::new();
    workload.lanes(&field).into_iter().for_each(|lane| _ = lanes.spawn(lane));
    view.members()
        .filter(|_| view.mode.is_raft())
        .for_each(|member| _ = lanes.spawn(observe(field.clone(), member)));
    if scenario.is_administered {
        lanes.spawn(administer(field.clone()));
    }
    Injector::new(cluster, view, recorder, &mut dice.fork("sick")).run(&scenario.faults).await;
    tokio::time::sleep(settles).await;
    let _ = stop.send(true);
    while lanes.join_next().await.is_some() {}
    if scenario.workload == Kind::Tiered {
        tiered::catch_up(cluster).await?;
    }
    workload.drain(&field).await.map_err(|why| format!("the messages cannot be read at the end: {why}"))
}

/// The findings of the checkers of histories.
fn judge(
    history: &[Event],
    outages: &[Outage],
    drained: Result<Vec<Drain>, String>,
    workload: &dyn Workload,
    view: &ClusterView,
    scenario: &Scenario,
    leaves_out: bool,
) -> Result<Vec<Finding>, String> {
    let (operations, faults) = pair(history.iter().cloned()).map_err(|error| error.to_string())?;
    let incidents = Incidents::new(view.mode, &faults, outages.to_vec());
    let run = Run {
        mode: view.mode,
        operations: &operations,
        faults: &faults,
        incidents: incidents.clone(),
        drains: drained?,
        promise: Promise::KeepsAll,
        retention: scenario.expires,
        leaves_out,
    };
    let mut findings = workload.check(run);
    findings.push(check::availability::check(&operations, &faults).1);
    findings.push(check_administration(&operations, &incidents));
    if view.mode.is_raft() {
        findings.push(check::terms::check(&operations, &replaced(&faults)));
    }
    // With tiered storage the slave may have been emptied.
    if scenario.shape == Shape::Pair && scenario.workload != Kind::Tiered {
        findings.push(check::copies::check(&operations, &faults, true));
    }
    Ok(findings)
}

/// The members whose disks were replaced. Their terms were lost with the disks.
fn replaced(faults: &[(u64, FaultNote)]) -> BTreeSet<Member> {
    let names = [Fault::Replace, Fault::Emptied, Fault::VolumeMissing].map(|fault| format!("{fault:?}"));
    let notes = faults.iter().filter(|(_, note)| names.contains(&note.nemesis));
    notes.flat_map(|(_, note)| note.nodes.iter().copied()).collect()
}

/// What the periodic looks at the servers have found.
#[derive(Default)]
struct Sampled {
    /// How often the processes of each server ended by themselves, and why.
    ends: BTreeMap<(String, String), u32>,
    diverged: BTreeSet<String>,
    /// By the number of the Raft group.
    deletions: BTreeMap<u8, DeletionBound>,
}

/// Whether a process has to end for this reason: its disk failed a sync, or it refuses to start without a directory.
fn is_due(reason: &str, faults: &[Planned]) -> bool {
    // The log's thread may get the error of an earlier flush.
    let is_failed_sync = reason.contains("os error 5") || reason.contains("an earlier flush failed");
    is_failed_sync && has_failed_sync(faults)
        || reason.contains(UNMOUNTED) && reason.contains("mount its volume")
}

fn has_failed_sync(faults: &[Planned]) -> bool {
    faults.iter().any(|planned| matches!(planned.fault, Fault::FailedSync(_)))
}

/// Samples the servers, and restarts processes that have ended, as a service manager does.
async fn keep_up(cluster: Arc<Mutex<Cluster>>, view: Arc<ClusterView>, sampled: Arc<Mutex<Sampled>>) {
    loop {
        tokio::time::sleep(RESTARTS).await;
        let mut cluster = cluster.lock();
        let mut sampled = sampled.lock();
        digests::note_diverged(&cluster, &mut sampled.diverged);
        for group in cluster.shape().groups().filter(|_| cluster.shape().is_raft()) {
            sampled.deletions.entry(group.0).or_default().sample(&cluster, group, view.runtime.unix_ms());
        }
        for (machine, reason) in cluster.restart_ended() {
            if is_own_end(&reason) {
                *sampled.ends.entry((machine, reason)).or_default() += 1;
            }
        }
    }
}
