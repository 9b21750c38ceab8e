//! Runs a cluster under load and faults, and checks what its clients saw.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use disk::RareBranch;
use parking_lot::Mutex;
use runtime::Runtime;
use runtime::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use workloads::Rng;
use workloads::check::log::Drain;
use workloads::check::loss::Durability;
use workloads::check::{self, Excuse, Finding, Incidents, Outage, leases};
use workloads::history::{Event, FaultRecord, Recorder, pair_events};
use workloads::view::{ClusterView, Member, Probe};
use workloads::workload::{
    CompletedRun, Workload, WorkloadContext, WorkloadKind, administer, check_administration, observe,
};

use super::added_topic::AddedTopicClients;
use super::backlog::BacklogGroup;
use super::deletion_bound::DeletionBound;
use super::deployment::FilterDeployment;
use super::key_reuse::KeyReuse;
use super::leader_monitor::{self, LeaderMonitor};
use super::library_clients::{LibraryClients, LibraryHistory};
use super::scenario::Scenario;
use super::{
    aging, digests, first_start, hash_keys, logs, outages, panics, stored_logs, tiered, tiered_restore,
};
use crate::fault::{FILLER_TOPIC, Fault, FaultInjector, Planned};
use crate::world::{ClusterShape, START_TIME_MS, SimCluster, UNMOUNTED, is_self_exit};

/// A cluster without faults must serve all clients within this time.
const SERVE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long clients continue after the last fault.
const SETTLE_TIME: Duration = Duration::from_secs(20);
/// Time between two checks for processes that have ended and are started again.
const RESTART_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Operations per second. A run has a few thousand.
const RATE: u32 = 6;
/// The rate with push consumers, where each message wakes dozens of receives.
const PUSH_RATE: u32 = 2;
/// A factor for the pauses of clients, compared with real processes.
const PAUSE_FACTOR: u32 = 30;

/// The result of a run.
#[derive(Debug)]
pub struct RunOutcome {
    /// The anomalies; empty for a run without any.
    pub findings: Vec<String>,
    /// How often the checkers used each excuse.
    pub excused: BTreeMap<Excuse, u64>,
    /// When leaders and masters were lost under the load.
    pub outages: Vec<Outage>,
    /// The operations of clients, their results, and the faults.
    pub history: Vec<Event>,
    /// What the clients of the library sent and consumed.
    pub library_history: LibraryHistory,
    /// Requests of clients.
    pub requests: usize,
    /// How long it took on the simulated clock.
    pub simulated: Duration,
}

/// Executes a run on the calling thread. Only the first run of a process is exactly reproducible, because tokio seeds
/// its random numbers from a per-process counter.
pub fn run(scenario: &Scenario) -> RunOutcome {
    let (mut outcome, panics) = simulate(scenario.seed, run_scenario(scenario));
    outcome.findings.extend(panics);
    outcome
}

/// Runs `work` on simulated time, on the calling thread, which must be new. Also returns the panics that tasks have had.
pub fn simulate<T>(seed: u64, work: impl Future<Output = T>) -> (T, Vec<String>) {
    panics::install_hook();
    hash_keys::seed_from(Rng::new(seed).fork("hash keys"));
    let mut tokio = tokio::runtime::Builder::new_current_thread();
    let tokio = tokio.enable_time().start_paused(true).build().expect("a runtime");
    let work = Box::pin(work);
    let result = tokio.block_on(async {
        logs::start_clock();
        work.await
    });
    drop(tokio);
    (result, panics::take())
}

async fn run_scenario(scenario: &Scenario) -> RunOutcome {
    let started = Instant::now();
    let rng = Rng::new(scenario.seed);
    let runtime = Runtime::simulated(rng.fork("world").next_u64(), START_TIME_MS);
    let mut cluster = SimCluster::new(scenario.shape, scenario.name_servers, scenario.keys(), &runtime);
    if scenario.is_generated {
        cluster.use_generated_settings();
    }
    if scenario.has_late_names {
        first_start::hide_names(&cluster);
    }
    if scenario.workload == WorkloadKind::Tiered {
        tiered::vary_settings(&mut cluster, rng.fork("own settings"));
    }
    cluster.start_all();
    let view = Arc::new(cluster.view(&runtime));
    let cluster = Arc::new(Mutex::new(cluster));
    let (recorder, recorded) = Recorder::in_memory();
    let samples: Arc<Mutex<ServerSamples>> = Arc::default();
    let supervisor = tokio::spawn(supervise(Arc::clone(&cluster), Arc::clone(&view), Arc::clone(&samples)));
    let mut first_start_findings = Vec::new();
    if scenario.has_late_names {
        first_start_findings = first_start::run(&cluster, &runtime, rng.fork("first start")).await;
    }
    if scenario.is_generated {
        first_start_findings.extend(create_filler_topic(&view).await.err());
    }
    let groups = scenario.shape.groups().filter(|_| scenario.shape.is_raft());
    let monitors = Arc::new(Mutex::new(groups.map(|_| LeaderMonitor::default()).collect::<Vec<_>>()));
    let leader_watch =
        tokio::spawn(leader_monitor::watch(Arc::clone(&cluster), recorder.clone(), Arc::clone(&monitors)));
    let is_tiered = scenario.workload == WorkloadKind::Tiered;
    let emptying = (is_tiered && scenario.shape == ClusterShape::Pair)
        .then(|| tokio::spawn(tiered::empty_lagging_slave(Arc::clone(&cluster))));

    let (mut integrity_client, mut added) = (None, None);
    if scenario.threatens_copies {
        let created = AddedTopicClients::new(&view, rng.fork("added topic"));
        added = tokio::time::timeout(SERVE_TIMEOUT, created).await.ok();
        integrity_client =
            tokio::time::timeout(SERVE_TIMEOUT, aging::age_segments(&cluster, &view, rng.fork("age")))
                .await
                .ok();
    }
    let mut backlog = None;
    if scenario.has_backlog {
        let starting = BacklogGroup::start(
            &cluster,
            &view,
            scenario.workload == WorkloadKind::Lite,
            rng.fork("weekend"),
        );
        backlog = tokio::time::timeout(SERVE_TIMEOUT, starting).await.ok();
    }
    let integrity_tasks =
        integrity_client.as_ref().map(|integrity_client| integrity_client.start(&rng.fork("witness")));
    let added_topic_tasks = added.as_ref().map(AddedTopicClients::start);
    let workload = scenario.workload.build();
    let views = scenario.shape.groups().map(|group| cluster.lock().view_of(group, &runtime));
    let library = scenario.has_library.then(|| LibraryClients::start(views.collect()));
    let reuse = scenario.has_reuse.then(|| KeyReuse::start(Arc::clone(&view), rng.fork("reusing program")));
    let deployment = scenario
        .has_deployment
        .then(|| FilterDeployment::start(Arc::clone(&view), rng.fork("deployed programs")));
    let votes_before = RareBranch::VoteWithoutEntries.count();
    let loading = run_workload(scenario, &cluster, &view, &recorder, workload.as_ref(), &rng);
    let (drained, outages) = outages::record_during(&cluster, &recorder, loading).await;
    // A replica that voted with entries missing cannot know whether the other disks lost them too.
    let allows_gaps = RareBranch::VoteWithoutEntries.count() > votes_before
        && scenario.faults.iter().any(|planned| planned.fault.loses_bytes());
    let library_history = match library {
        Some(library) => library.finish().await,
        None => Default::default(),
    };
    let has_corruption = scenario.faults.iter().any(|planned| planned.fault == Fault::DamagedLogs);
    let reuse_findings = match reuse {
        Some(reuse) => reuse.finish(has_corruption).await,
        None => Vec::new(),
    };
    let deployment_findings = match deployment {
        Some(deployment) => deployment.finish().await,
        None => Vec::new(),
    };
    drop((integrity_tasks, added_topic_tasks));
    let mut copy_findings = Vec::new();
    if let Some((integrity_client, added)) = integrity_client.zip(added) {
        copy_findings.extend(aging::check_deleted(&cluster, 0, SERVE_TIMEOUT).await.err());
        copy_findings.extend(integrity_client.finish().await);
        copy_findings.extend(added.finish(SERVE_TIMEOUT).await.err());
    } else if let Some(backlog) = backlog {
        copy_findings.extend(backlog.finish(&cluster, SERVE_TIMEOUT).await.err());
    } else if scenario.threatens_copies || scenario.has_backlog {
        copy_findings.push("a new cluster does not fill its segments".to_owned());
    }
    let mut episode_findings = Vec::new();
    for episode in &scenario.episodes {
        let since = recorder.now();
        let before = episode.has_generations().then(|| monitors.lock().clone());
        episode_findings.extend(episode.run(&cluster, &view, &rng).await);
        if let Some(before) = before {
            *monitors.lock() = before.into_iter().map(LeaderMonitor::in_next_generation).collect();
        }
        monitors.lock().iter_mut().for_each(|monitors| monitors.excuse_since(since));
    }
    let bucket_finding = if is_tiered { tiered::check(&cluster).await.err() } else { None };
    // Only the scrub finds corruption in data that no consumer reads, and it may start an hour later.
    cluster.lock().undo_corruption();
    let mut stored = Vec::new();
    for group in scenario.shape.groups() {
        stored.push(stored_logs::compare(&cluster, group, SERVE_TIMEOUT).await);
    }
    let unconfirmed = digests::unconfirmed(&cluster, SERVE_TIMEOUT).await;
    let last_finding = match scenario.last_fault.filter(|_| drained.is_ok()) {
        Some(fault) => fault.inject(&cluster, &view, rng.fork("last strength")).await.err(),
        None => None,
    };
    let mut restore_finding = None;
    if is_tiered && drained.is_ok() && bucket_finding.is_none() {
        let since = recorder.now();
        restore_finding = tiered_restore::run(&cluster, &view).await.err();
        monitors.lock().iter_mut().for_each(|monitors| monitors.excuse_since(since));
    }
    let mut liveness_finding = None;
    if let Some(liveness) = scenario.liveness.filter(|_| drained.is_ok()) {
        let since = recorder.now();
        liveness_finding = liveness.run(&cluster, &view, rng.fork("liveness phase")).await.err();
        monitors.lock().iter_mut().for_each(|monitors| monitors.excuse_since(since));
    }
    supervisor.abort();
    leader_watch.abort();
    emptying.into_iter().for_each(|emptying| emptying.abort());
    let history = recorded.take();
    let ServerSamples { exits, diverged, deletions } = std::mem::take(&mut *samples.lock());
    let exit_findings = exits
        .into_iter()
        .filter(|((_, reason), _)| !is_expected_exit(reason, &scenario.faults))
        .map(|((machine, reason), times)| format!("the process of {machine} ended {times} times: {reason}"));
    let mut findings = Vec::from_iter(first_start_findings.into_iter().chain(exit_findings));
    findings.extend(deletions.into_values().filter_map(|bound| bound.finding));
    findings.extend(copy_findings);
    let checked = check_history(&history, &outages, drained, workload.as_ref(), &view, scenario, allows_gaps);
    let mut checked = checked.map_err(|reason| findings.push(reason)).unwrap_or_default();
    let has_failed_restore = RareBranch::FailedRestore.count() > 0 && has_failed_sync(&scenario.faults);
    checked.push(digests::check(&diverged, has_failed_restore));
    let mut excused = BTreeMap::new();
    for (excuse, times) in checked.iter().flat_map(|finding| &finding.excused) {
        *excused.entry(*excuse).or_default() += times;
    }
    findings.extend(checked.iter().chain(&stored).flat_map(Finding::failures));
    findings.extend(unconfirmed);
    findings.extend(library_history.findings());
    findings.extend(monitors.lock().iter().flat_map(|monitors| monitors.findings(&history)));
    findings.extend(last_finding);
    findings.extend(episode_findings);
    findings.extend(reuse_findings);
    findings.extend(deployment_findings);
    findings.extend(bucket_finding.or(restore_finding));
    findings.extend(liveness_finding.map(|finding| format!("liveness: {finding}")));
    let requests = history.iter().filter(|event| event.call.is_some()).count() + library_history.sends.len();
    // The tasks of the machines have to end before the runtime.
    cluster.lock().machines().for_each(|machine| machine.kill());
    tokio::time::sleep(Duration::from_millis(1)).await;
    RunOutcome {
        findings,
        excused,
        outages,
        history,
        library_history,
        requests,
        simulated: started.elapsed(),
    }
}

/// Creates the topic with which faults fill segments. With the generated settings, a send creates no topic.
async fn create_filler_topic(view: &Arc<ClusterView>) -> Result<(), String> {
    let probe = Probe::new(Arc::clone(view));
    let created = async {
        while !probe.create_topic(0, FILLER_TOPIC, 1).await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(SERVE_TIMEOUT, created)
        .await
        .map_err(|_| "a new cluster creates no topic".to_owned())
}

/// Runs the workload under faults, and drains it. The error names what the cluster did not do in time.
async fn run_workload(
    scenario: &Scenario,
    cluster: &Arc<Mutex<SimCluster>>,
    view: &Arc<ClusterView>,
    recorder: &Recorder,
    workload: &dyn Workload,
    rng: &Rng,
) -> Result<Vec<Drain>, String> {
    let (stop, stopped) = watch::channel(false);
    let mut ctx = WorkloadContext::new(Arc::clone(view), recorder.clone(), rng.fork("workload"), stopped);
    let (rate, settle_time) = if scenario.workload.is_push() {
        (PUSH_RATE, SETTLE_TIME + leases::QUIET_PERIOD_MIN)
    } else {
        (RATE, SETTLE_TIME)
    };
    (ctx.rate, ctx.pause_factor, ctx.body_bytes) = (rate, PAUSE_FACTOR, scenario.body_bytes);
    let view_of = |group| Arc::new(cluster.lock().view_of(group, &view.runtime));
    ctx.other_broker_names = scenario.shape.groups().skip(1).map(view_of).collect();
    let prepared = async {
        while !workload.prepare(&ctx).await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(SERVE_TIMEOUT, prepared)
        .await
        .map_err(|_| "a new cluster does not serve".to_owned())?;
    let mut workers = JoinSet::new();
    workload.workers(&ctx).into_iter().for_each(|worker| _ = workers.spawn(worker));
    view.members()
        .filter(|_| view.mode.is_raft())
        .for_each(|member| _ = workers.spawn(observe(ctx.clone(), member)));
    if scenario.is_administered {
        workers.spawn(administer(ctx.clone()));
    }
    FaultInjector::new(cluster, view, recorder, &mut rng.fork("sick")).run(&scenario.faults).await;
    tokio::time::sleep(settle_time).await;
    let _ = stop.send(true);
    while workers.join_next().await.is_some() {}
    if scenario.workload == WorkloadKind::Tiered {
        tiered::wait_for_uploads(cluster).await?;
    }
    workload.drain(&ctx).await.map_err(|reason| format!("the messages cannot be read at the end: {reason}"))
}

/// The findings of the checkers of histories.
fn check_history(
    history: &[Event],
    outages: &[Outage],
    drained: Result<Vec<Drain>, String>,
    workload: &dyn Workload,
    view: &ClusterView,
    scenario: &Scenario,
    allows_gaps: bool,
) -> Result<Vec<Finding>, String> {
    let (operations, faults) = pair_events(history.iter().cloned()).map_err(|error| error.to_string())?;
    let incidents = Incidents::new(view.mode, &faults, outages.to_vec());
    let run = CompletedRun {
        mode: view.mode,
        operations: &operations,
        faults: &faults,
        incidents: incidents.clone(),
        drains: drained?,
        durability: Durability::NoLoss,
        retention: scenario.expires,
        allows_gaps,
    };
    let mut findings = workload.check(run);
    findings.push(check::availability::check(&operations, &faults).1);
    findings.push(check_administration(&operations, &incidents));
    if view.mode.is_raft() {
        findings.push(check::terms::check(&operations, &replaced_members(&faults)));
    }
    // With tiered storage the slave may have been emptied.
    if scenario.shape == ClusterShape::Pair && scenario.workload != WorkloadKind::Tiered {
        findings.push(check::copies::check(&operations, &faults, true));
    }
    Ok(findings)
}

/// The members whose disks were replaced. Their terms were lost with the disks.
fn replaced_members(faults: &[(u64, FaultRecord)]) -> BTreeSet<Member> {
    let names = [Fault::Replace, Fault::Emptied, Fault::VolumeMissing].map(|fault| format!("{fault:?}"));
    let records = faults.iter().filter(|(_, record)| names.contains(&record.nemesis));
    records.flat_map(|(_, record)| record.nodes.iter().copied()).collect()
}

/// What periodic sampling of the servers has found.
#[derive(Default)]
struct ServerSamples {
    /// How often the processes of each server ended by themselves, and why.
    exits: BTreeMap<(String, String), u32>,
    diverged: BTreeSet<String>,
    /// By the number of the Raft group.
    deletions: BTreeMap<u8, DeletionBound>,
}

/// Whether a process must exit for this reason: a failed sync, or a missing directory at startup.
fn is_expected_exit(reason: &str, faults: &[Planned]) -> bool {
    // The log's thread may get the error of an earlier flush.
    let is_failed_sync = reason.contains("os error 5") || reason.contains("an earlier flush failed");
    is_failed_sync && has_failed_sync(faults)
        || reason.contains(UNMOUNTED) && reason.contains("mount its volume")
}

fn has_failed_sync(faults: &[Planned]) -> bool {
    faults.iter().any(|planned| matches!(planned.fault, Fault::FailedSync(_)))
}

/// Samples the servers, and restarts processes that have ended, as a service manager does.
async fn supervise(
    cluster: Arc<Mutex<SimCluster>>,
    view: Arc<ClusterView>,
    samples: Arc<Mutex<ServerSamples>>,
) {
    loop {
        tokio::time::sleep(RESTART_CHECK_INTERVAL).await;
        let mut cluster = cluster.lock();
        let mut samples = samples.lock();
        digests::record_diverged(&cluster, &mut samples.diverged);
        for group in cluster.shape().groups().filter(|_| cluster.shape().is_raft()) {
            samples.deletions.entry(group.0).or_default().sample(&cluster, group, view.runtime.unix_ms());
        }
        for (machine, reason) in cluster.restart_exited() {
            if is_self_exit(&reason) {
                *samples.exits.entry((machine, reason)).or_default() += 1;
            }
        }
    }
}
